//! Functions that the examples share: they find or start nodes, and format the results.
#![allow(dead_code, reason = "each example uses some of it")]

use std::{
    net::{Ipv4Addr, SocketAddr},
    process::ExitCode,
    time::Duration,
};

use rondache_client::{Client, ClientBuilder};
use rondache_server::{Node, RunningNode, Settings};

pub(crate) type Error = Box<dyn std::error::Error + Send + Sync>;

/// The nodes that the example uses: those of `--nodes host:port,…`, or one in this process.
pub(crate) struct Nodes {
    addrs: Vec<String>,
    own: Option<RunningNode>,
}

impl Nodes {
    /// # Errors
    /// Fails if `--nodes` has no addresses, or if a node in this process cannot listen.
    pub(crate) fn from_args_or_start() -> Result<Self, Error> {
        if let Some(addrs) = option_value("--nodes")? {
            return Ok(Self { addrs: addrs.split(',').map(str::to_owned).collect(), own: None });
        }
        // The operating system chooses all ports.
        let listen = vec![SocketAddr::from((Ipv4Addr::LOCALHOST, 0))];
        let settings = Settings { listen, threads: 1, ..Settings::default() };
        let own = Node::start(settings)?;
        Ok(Self { addrs: vec![own.addr().to_string()], own: Some(own) })
    }

    pub(crate) fn client_builder(&self) -> ClientBuilder {
        Client::builder().seeds(&self.addrs)
    }

    pub(crate) fn describe(&self) -> String {
        match self.own {
            Some(_) => format!("a node in this process ({})", self.addrs.join(", ")),
            None => self.addrs.join(", "),
        }
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        if let Some(node) = self.own.take() {
            node.shutdown();
            node.wait();
        }
    }
}

/// Runs an example. `options` are its options besides `--help`. Prints an error if the example fails.
pub(crate) async fn run(options: &[&str], example: impl Future<Output = Result<(), Error>>) -> ExitCode {
    let usage = || options.iter().map(|name| format!(" [{name} …]")).collect::<String>();
    for word in std::env::args().skip(1).filter(|word| word.starts_with('-')) {
        if !options.contains(&word.as_str()) {
            eprintln!("options:{} (the example's first lines explain them)", usage());
            return if word == "--help" || word == "-h" { ExitCode::SUCCESS } else { ExitCode::FAILURE };
        }
    }

    match example.await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Returns the value of a command line option, or `None` if the option is missing.
///
/// # Errors
/// Fails if the option has no value.
pub(crate) fn option_value(name: &str) -> Result<Option<String>, Error> {
    let mut args = std::env::args().skip(1).skip_while(|arg| arg != name);
    match (args.next(), args.next()) {
        (Some(_), Some(value)) => Ok(Some(value)),
        (Some(_), None) => Err(format!("{name} needs a value").into()),
        (None, _) => Ok(None),
    }
}

/// Returns the quantiles of `durations` for these shares, from 0 to 1. Sorts `durations`.
pub(crate) fn quantiles<const N: usize>(durations: &mut [Duration], shares: [f64; N]) -> [Duration; N] {
    durations.sort_unstable();
    let last = durations.len().saturating_sub(1);
    shares.map(|share| durations.get((last as f64 * share) as usize).copied().unwrap_or_default())
}
