//! `rondache call`, `admit`, `leave`, `stop`, `forget` and `weight`.

use std::{
    net::TcpStream,
    thread,
    time::{Duration, Instant},
};

use rondache_protocol::resp::value::Value;
use rondache_status::MemberStatus;

use crate::{
    Target,
    client::{Client, ClientError},
    output::{counted, print, print_sentences},
};

/// Time between two status requests to a node that leaves.
const STATUS_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A command for a running node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AdminCommand {
    /// Send any command, and print the reply.
    Call {
        /// The node that is asked.
        target: Target,
        /// The command and its arguments.
        words: Vec<String>,
        /// Whether each live member gets the command.
        is_for_all: bool,
    },
    /// Let a second node join, although clients use commands that a cluster refuses.
    Admit(Target),
    /// Hand all slots over, then exit. The tool waits for this long at most.
    Leave(Target, Duration),
    /// Stop all members. The tool waits for this long at most.
    Stop(Target, Duration),
    /// Remove these dead members from the cluster, so that it no longer waits for them.
    Forget {
        /// The node that is asked.
        target: Target,
        /// The members' names, addresses or ids.
        members: Vec<String>,
        /// Whether the node forgets the members even without a quorum.
        is_forced: bool,
    },
    /// Set the node's weight. Without a value, print it.
    Weight(Target, Option<String>),
}

/// Sends the command and prints the result.
///
/// # Errors
/// The node cannot be reached, refuses, or does not end in time.
pub fn run(order: &AdminCommand) -> Result<(), ClientError> {
    match order {
        AdminCommand::Call { target, words, is_for_all: true } => call_all(target, words),
        AdminCommand::Call { target, words, .. } => print(&(call(target, words)? + "\n")).map_err(ClientError::Output),
        AdminCommand::Admit(target) => {
            Client::connect(target)?.query(&["RONDACHE", "ADMIT"])?;
            print_line("a second node may join within five minutes");
            Ok(())
        }
        AdminCommand::Leave(target, timeout) => leave(target, *timeout),
        AdminCommand::Stop(target, timeout) => stop(target, *timeout),
        AdminCommand::Forget { target, members, is_forced } => {
            let words: Vec<&str> = ["RONDACHE", "FORGET"]
                .into_iter()
                .chain(is_forced.then_some("FORCE"))
                .chain(members.iter().map(String::as_str))
                .collect();
            Client::connect(target)?.query(&words)?;
            print_line(&format!(
                "forgotten: the dead members named {}; slots that waited for these may begin empty",
                members.join(", ")
            ));
            Ok(())
        }
        AdminCommand::Weight(target, None) => {
            let reply = Client::connect(target)?.query(&["RONDACHE", "WEIGHT"])?;
            print(&(String::from_utf8_lossy(reply.as_bytes().unwrap_or_default()) + "\n")).map_err(ClientError::Output)
        }
        AdminCommand::Weight(target, Some(weight)) => {
            Client::connect(target)?.query(&["RONDACHE", "WEIGHT", weight])?;
            print_line(&format!("{} has the weight {weight} now, and slots begin to move", target.node));
            Ok(())
        }
    }
}

fn call(target: &Target, words: &[String]) -> Result<String, ClientError> {
    fn show(reply: &Value) -> String {
        match reply {
            Value::Array(items) => Vec::from_iter(items.iter().map(show)).join("\n"),
            Value::Integer(number) => number.to_string(),
            _ => String::from_utf8_lossy(reply.as_bytes().or(reply.as_error()).unwrap_or(b"(nil)")).into_owned(),
        }
    }
    Ok(show(&Client::connect(target)?.query(&Vec::from_iter(words.iter().map(String::as_str)))?))
}

/// Sends a command to each live member, also after it has failed at one. Sends nothing unless the flags for TLS fit all.
fn call_all(target: &Target, words: &[String]) -> Result<(), ClientError> {
    let status = Client::connect(target)?.status()?;
    let mut failed = Vec::new();
    let members = status.members.iter().filter(|member| !member.state.is_gone());
    let target_of = |member| if status.me() == Some(member) { Ok(target.clone()) } else { target.at_member(member) };
    let targets: Vec<Target> = members.clone().map(target_of).collect::<Result<_, _>>()?;
    for (member, target) in members.zip(targets) {
        let reply = call(&target, words).map_err(|error| error.to_string());
        failed.extend(reply.is_err().then_some(member.name.as_str()));
        print_line(&format!("{}: {}", member.name, reply.unwrap_or_else(|error| error).replace('\n', "\n  ")));
    }
    if failed.is_empty() { Ok(()) } else { Err(ClientError::Incomplete(failed.join(", "))) }
}

/// Tells the node to leave, and waits until it has exited.
fn leave(target: &Target, timeout: Duration) -> Result<(), ClientError> {
    let mut client = Client::connect(target)?;
    client.query(&["RONDACHE", "LEAVE"])?;

    let began = Instant::now();
    let mut told = None;
    loop {
        if began.elapsed() >= timeout {
            return Err(ClientError::TimedOut(format!("{} is still leaving", target.node)));
        }

        let left = match client.status() {
            Ok(status) => status.me().map_or(0, |me| me.slots_owned + me.slots_copied),
            Err(error) if error.is_io_timeout() => continue,
            // The node has exited, as intended.
            Err(error) if error.is_unreachable() => break,
            Err(error) => return Err(error),
        };

        if told != Some(left) {
            print_line(&format!("{} hands its slots over: {left} left", target.node));
            told = Some(left);
        }
        thread::sleep(STATUS_POLL_INTERVAL);
    }

    print_line(&format!("{} has left", target.node));
    Ok(())
}

/// Tells all members to stop, and waits until they have exited. A node closes its admin port last.
fn stop(target: &Target, timeout: Duration) -> Result<(), ClientError> {
    let mut client = Client::connect(target)?;
    let mut running = client.status()?.members;
    running.retain(|member| !member.state.is_gone());
    let is_running =
        |member: &MemberStatus| TcpStream::connect_timeout(&member.addrs.admin, STATUS_POLL_INTERVAL).is_ok();
    let count = running.len() as u64;
    let are_visible = running.iter().all(is_running);

    // Ignore a broken connection: the only node of a cluster may exit before it replies.
    client
        .query(&["RONDACHE", "STOP"])
        .map(drop)
        .or_else(|error| if error.is_unreachable() { Ok(()) } else { Err(error) })?;

    let began = Instant::now();
    let mut told = None::<Instant>;
    while !running.is_empty() {
        let names = Vec::from_iter(running.iter().map(|member| member.name.as_str())).join(", ");
        if began.elapsed() >= timeout {
            return Err(ClientError::TimedOut(format!("still stopping: {names}")));
        }

        if told.is_none_or(|at| at.elapsed() >= 10 * STATUS_POLL_INTERVAL) {
            told = Some(Instant::now());
            print_line(&format!("stopping: {names}"));
        }

        thread::sleep(STATUS_POLL_INTERVAL);
        running.retain(is_running);
    }

    print_line(&match are_visible {
        true => format!(
            "{} stopped; the log of each says whether it has saved its keys",
            counted(count, "node has", "nodes have")
        ),
        false => format!(
            "{} told to stop; some may still be saving, because their admin ports cannot be reached",
            counted(count, "node was", "nodes were")
        ),
    });
    Ok(())
}

fn print_line(line: &str) {
    // Ignore a closed output: the command has taken effect anyway.
    let _ = print_sentences(&format!("{line}\n"));
}
