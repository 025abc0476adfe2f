//! `rondache status`: shows a cluster on the terminal.

use std::{
    io::{self, IsTerminal, Write},
    thread,
    time::Duration,
};

use crate::{
    Target,
    client::{Client, ClientError},
    render,
};

/// Time between two updates with `--watch`.
const INTERVAL: Duration = Duration::from_secs(1);

/// Options of `rondache status`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatusOptions {
    /// The node to ask.
    pub target: Target,
    /// Whether to update until interrupted.
    pub(crate) watches: bool,
    /// Whether to wait until every slot has its owner and its replicas.
    pub waits: bool,
    /// Whether to print JSON.
    pub(crate) is_json: bool,
}

/// Prints the cluster's status.
///
/// # Errors
/// The node cannot be reached.
pub fn run(options: &StatusOptions) -> Result<(), ClientError> {
    if options.waits {
        wait_until_healthy(&options.target)?;
    }
    let (mut client, _) = Client::find(&options.target)?;
    loop {
        let status = client.status()?;
        let text = match options.is_json {
            true => serde_json::to_string(&status).unwrap_or_default() + "\n",
            false => render::status(&status),
        };
        let mut out = io::stdout().lock();
        let begin = if options.watches && !options.is_json && out.is_terminal() { "\x1b[H\x1b[2J" } else { "" };
        // The output was closed: stop without an error.
        if write!(out, "{begin}{text}").and_then(|()| out.flush()).is_err() || !options.watches {
            return Ok(());
        }
        drop(out);
        thread::sleep(INTERVAL);
    }
}

/// Also waits for a node that has just been started, and does not listen yet or is loading.
fn wait_until_healthy(target: &Target) -> Result<(), ClientError> {
    let trouble = || match Client::find(target).and_then(|(mut client, _)| client.status()) {
        Err(error) if error.is_passing() => Ok(Some(error.to_string())),
        asked => asked.map(|status| status.trouble()),
    };
    let mut told = String::new();
    while let Some(trouble) = trouble()? {
        if trouble != told {
            let _ = writeln!(io::stderr(), "waiting: {trouble}");
            told = trouble;
        }
        thread::sleep(INTERVAL);
    }
    Ok(())
}
