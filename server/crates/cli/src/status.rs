//! `rondache status`: shows a cluster on the terminal.

use std::{
    io::{self, IsTerminal, Write},
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use crate::{
    Target,
    client::{Client, ClientError},
    render,
};

/// Time between two updates with `--watch`.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// How long `--wait` waits for a reply even if `--timeout` leaves less time.
const REPLY_TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// Options of `rondache status`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatusOptions {
    /// The node to ask.
    pub target: Target,
    /// Whether to update until interrupted.
    pub(crate) watches: bool,
    /// How long to wait until every slot has its owner and its replicas. `None`: any state is shown at once.
    pub(crate) wait: Option<Duration>,
    /// Whether to print JSON.
    pub(crate) is_json: bool,
}

/// Prints the cluster's status.
///
/// # Errors
/// The node cannot be reached, is in no cluster or has no quorum, or `--wait` timed out.
pub fn run(options: &StatusOptions) -> Result<(), ClientError> {
    if let Some(timeout) = options.wait {
        wait_until_healthy(&options.target, timeout)?;
    }

    let (mut client, target) = Client::connect_or_find_demo(&options.target)?;
    loop {
        let status = client.status()?;
        let text = match options.is_json {
            true => serde_json::to_string(&status).unwrap_or_default() + "\n",
            false if status.is_searching_for_cluster() && !options.watches => return Err(ClientError::NoCluster),
            false => render::status(&status, &target),
        };

        let mut out = io::stdout().lock();
        let begin = if options.watches && !options.is_json && out.is_terminal() { "\x1b[H\x1b[2J" } else { "" };
        match write!(out, "{begin}{text}").and_then(|()| out.flush()) {
            Ok(()) if options.watches => {}
            // A reader that has gone, as with `| head`, is no error.
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => return Err(ClientError::Output(error)),
            _ if status.is_searching_for_cluster() => return Err(ClientError::NoCluster),
            _ => return status.has_majority.then_some(()).ok_or(ClientError::NoQuorum),
        }

        drop(out);
        thread::sleep(REFRESH_INTERVAL);
    }
}

/// Polls until the cluster is healthy. Retries transient errors, because the node may still be starting.
fn wait_until_healthy(target: &Target, timeout: Duration) -> Result<(), ClientError> {
    let began = Instant::now();
    let mut told = String::new();
    let time_left = || timeout.saturating_sub(began.elapsed());

    while let Some(trouble) = unhealthy_reason(target, time_left().max(REPLY_TIMEOUT_MIN))? {
        if began.elapsed() >= timeout {
            return Err(ClientError::TimedOut(format!("{trouble}; 'rondache doctor' may know why")));
        }

        if trouble != told {
            let _ = writeln!(io::stderr(), "waiting: {trouble}");
            told = trouble;
        }
        thread::sleep(REFRESH_INTERVAL.min(time_left()));
    }
    Ok(())
}

/// Asks the node once why the cluster is unhealthy. `None`: it is healthy. Uses a thread, so that `timeout` covers all
/// steps: resolving, connecting, login and the reply.
fn unhealthy_reason(target: &Target, timeout: Duration) -> Result<Option<String>, ClientError> {
    let (sender, reply) = mpsc::sync_channel(1);
    let asked = target.clone();
    thread::spawn(move || {
        let _ = sender.send(Client::connect_or_find_demo(&asked).and_then(|(mut client, _)| client.status()));
    });
    match reply.recv_timeout(timeout) {
        Ok(Err(error)) if error.is_transient() => Ok(Some(error.to_string())),
        Ok(status) => Ok(status?.unhealthy_reason()),
        Err(_) => Ok(Some(format!("{} has not replied", target.node))),
    }
}
