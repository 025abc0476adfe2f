//! A node joins by a host name that first resolves to an address without a node, and later to another one.

use std::time::{Duration, Instant};

use super::machines::{PORT, start_node_on_machine};
use crate::{netns::Network, wire::WireError};

const SEED_HOST_NAME: &str = "cache.test";

/// The result.
#[derive(Debug)]
pub struct Report {
    /// The log line in which the joining node reports that it is not in a cluster yet.
    pub told: String,
    /// The time from the DNS change until both nodes owned their shares of the slots.
    pub joined_after: Duration,
}

/// Runs the scenario.
///
/// # Errors
/// The namespaces cannot be created.
///
/// # Panics
/// If the node does not log that it is looking for the cluster, or does not join it.
pub fn run() -> Result<Report, WireError> {
    let network = Network::new(2)?;
    let mut first = start_node_on_machine(&network, 0, None, &[]);
    first.wait_ready();

    network.set_hosts_entry(1, SEED_HOST_NAME, &[network.unused_addr()])?;
    let mut second = start_node_on_machine(&network, 1, Some(&format!("{SEED_HOST_NAME}:{PORT}")), &[]);
    let mut told = String::new();
    second.wait_until("tells that it is in no cluster", |node| {
        let log = node.log_tail();
        told = log.lines().find(|line| line.contains("not in a cluster yet")).unwrap_or_default().to_owned();
        !told.is_empty()
    });

    network.set_hosts_entry(1, SEED_HOST_NAME, &[network.addr(0)])?;
    let changed = Instant::now();
    first.wait_settled(2);
    second.wait_settled(2);
    Ok(Report { told, joined_after: changed.elapsed() })
}
