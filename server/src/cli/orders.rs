//! `rondache leave`, `rondache forget` and `rondache weight`.

use std::{
    io::{self, Write},
    thread,
    time::Duration,
};

use super::{
    Target,
    client::{Client, ClientError},
};

/// Time between two status requests to a node that leaves.
const INTERVAL: Duration = Duration::from_millis(500);

/// A command for a running node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Order {
    /// Hand all slots over, then exit.
    Leave(Target),
    /// Stop counting these dead members.
    Forget {
        /// The node that is asked.
        target: Target,
        /// Their names, addresses or ids.
        members: Vec<String>,
        /// Whether the node does it without a quorum, too.
        is_forced: bool,
    },
    /// Set the node's weight. Without a value, print it.
    Weight(Target, Option<String>),
}

/// Sends the command and prints the result.
///
/// # Errors
/// The node cannot be reached, or refuses.
pub fn run(order: &Order) -> Result<(), ClientError> {
    match order {
        Order::Leave(target) => leave(target),
        Order::Forget { target, members, is_forced } => {
            let words: Vec<&str> = ["RONDACHE", "FORGET"]
                .into_iter()
                .chain(is_forced.then_some("FORCE"))
                .chain(members.iter().map(String::as_str))
                .collect();
            Client::connect(target)?.ask(&words)?;
            say(&format!("forgotten: {}; slots that only these held begin empty", members.join(", ")));
            Ok(())
        }
        Order::Weight(target, None) => {
            let reply = Client::connect(target)?.ask(&["RONDACHE", "WEIGHT"])?;
            say(&String::from_utf8_lossy(reply.as_bytes().unwrap_or_default()));
            Ok(())
        }
        Order::Weight(target, Some(weight)) => {
            Client::connect(target)?.ask(&["RONDACHE", "WEIGHT", weight])?;
            say(&format!("{} has the weight {weight} now; 'rondache status' shows what moves", target.node));
            Ok(())
        }
    }
}

/// Tells the node to leave, and waits until it has exited.
fn leave(target: &Target) -> Result<(), ClientError> {
    let mut client = Client::connect(target)?;
    client.ask(&["RONDACHE", "LEAVE"])?;
    let mut told = None;
    loop {
        let left = match client.status() {
            Ok(status) => status.me().map_or(0, |me| me.slots_owned + me.slots_copied),
            // The node has exited, as intended.
            Err(error) if error.is_unreachable() => break,
            Err(error) => return Err(error),
        };
        if told != Some(left) {
            say(&format!("{} hands its slots over: {left} left", target.node));
            told = Some(left);
        }
        thread::sleep(INTERVAL);
    }
    say(&format!("{} has left", target.node));
    Ok(())
}

fn say(line: &str) {
    // If the output is closed, the command still stands.
    let _ = writeln!(io::stdout(), "{line}");
}
