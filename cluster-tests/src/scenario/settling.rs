//! How long small changes take in a cluster without load.

use std::{
    fmt,
    time::{Duration, Instant},
};

use rondache_test_kit::process::{ClusterProcess, wait_agreed};
use tokio::task::block_in_place;

use crate::{load, wire::WireError};

const KEYS: u64 = 100_000;

/// The result.
#[derive(Debug)]
pub struct Report {
    /// From the start of three empty nodes until they agree, and nothing moves.
    pub start: Duration,
    /// The same for a fourth node that joins them when they have keys.
    pub join: Duration,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "three empty nodes        {:?}\na join with {KEYS} keys  {:?}", self.start, self.join)
    }
}

/// Runs the scenario.
///
/// # Errors
/// A node does not serve requests.
pub async fn run() -> Result<Report, WireError> {
    let began = Instant::now();
    let mut cluster = block_in_place(|| ClusterProcess::start(3, &[]));
    block_in_place(|| wait_agreed(&mut cluster.nodes));
    let start = began.elapsed();
    load::fill(cluster.nodes[0].addr(), "old", KEYS, 64).await?;
    let began = Instant::now();
    cluster.add();
    block_in_place(|| wait_agreed(&mut cluster.nodes));
    Ok(Report { start, join: began.elapsed() })
}
