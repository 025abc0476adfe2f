//! Several faults in a row, without load. No key that was written before may be lost.

use std::{fmt, net::SocketAddr, time::Duration};

use rondache_test_kit::process::ClusterProcess;

use super::let_pass;
use crate::{load, wire::WireError};

const KEYS: u64 = 20_000;
const VALUE_LEN: usize = 64;
/// The time between the last write and the first fault, in which all replicas receive the keys.
const SETTLE: Duration = Duration::from_millis(1_500);

/// The sequence of faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Faults {
    /// One of five nodes freezes for about two seconds, continues for a moment, and is killed.
    Falter,
    /// Of four nodes one after the other is killed, until one is left. Between two deaths there is time to replicate
    /// the slots again.
    Dwindle,
}

/// The result of the scenario.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// For each round, the number of keys that were missing or changed at its end.
    pub keys_lost: Vec<u64>,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let losing = self.keys_lost.iter().filter(|lost| **lost > 0).count();
        write!(f, "{losing} of {} rounds lost keys; of {KEYS}: {:?}", self.keys_lost.len(), self.keys_lost)
    }
}

/// Runs the scenario `rounds` times, each time with a new cluster.
///
/// # Errors
/// A node that should serve requests does not.
pub async fn run(faults: Faults, rounds: u32) -> Result<Report, WireError> {
    let mut report = Report::default();
    for round in 0..rounds {
        report.keys_lost.push(match faults {
            Faults::Falter => falter(round).await?,
            Faults::Dwindle => dwindle().await?,
        });
    }
    Ok(report)
}

async fn start(nodes: usize) -> Result<ClusterProcess, WireError> {
    let cluster = tokio::task::block_in_place(|| ClusterProcess::start(nodes, &["--write-acks", "1"]));
    load::fill(cluster.nodes[0].addr(), "old", KEYS, VALUE_LEN).await?;
    let_pass(SETTLE).await;
    Ok(cluster)
}

async fn count_lost(addr: SocketAddr) -> Result<u64, WireError> {
    load::count_wrong(addr, "old", KEYS, VALUE_LEN).await
}

/// The durations differ from round to round, so that the node dies at different stages of its failover and return.
async fn falter(round: u32) -> Result<u64, WireError> {
    let mut cluster = start(5).await?;
    let last = cluster.nodes.len() - 1;
    cluster.nodes[last].freeze();
    let_pass(Duration::from_millis(1_900 + u64::from(round) * 370 % 1_100)).await;
    cluster.nodes[last].thaw();
    let_pass(Duration::from_millis(100 + u64::from(round) * 130 % 400)).await;
    cluster.nodes[last].kill();
    tokio::task::block_in_place(|| cluster.wait_settled(last));
    count_lost(cluster.nodes[0].addr()).await
}

/// The survivors have replicated their slots again after this time without a change of members.
const REPLICATED_AFTER: Duration = Duration::from_secs(9);

async fn dwindle() -> Result<u64, WireError> {
    let mut cluster = start(4).await?;
    for last in (1..cluster.nodes.len()).rev() {
        cluster.nodes[last].kill();
        let_pass(REPLICATED_AFTER).await;
    }
    count_lost(cluster.nodes[0].addr()).await
}
