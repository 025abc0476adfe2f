//! One of three nodes hangs in a command that has locked every shard. Its slots must fail over, although its gossip
//! thread is still running.

use std::{
    fmt,
    time::{Duration, Instant},
};

use rondache_test_kit::process::ClusterProcess;

use crate::{
    load,
    wire::{Conn, WireError, push_request},
};

const NODES: usize = 3;
const KEYS: u64 = 300;
const VALUE_LEN: usize = 16;
/// How many seconds the stalling command holds its locks.
const STALL_DURATION_S: &str = "25";

/// The result of the scenario.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// How long after the start of the command every key was readable through the other nodes.
    pub reachable_after: Duration,
    /// Keys that were missing or changed after the failover.
    pub keys_lost: u64,
    /// The status code and the body of the stalled node's `/livez`.
    pub livez: (u16, String),
    /// How long after the start of the command the node was a member again and owned its share.
    pub back_after: Duration,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "all keys reachable after {:?}, {} lost", self.reachable_after, self.keys_lost)?;
        writeln!(f, "/livez of the stalled node: {} {}", self.livez.0, self.livez.1.trim_end())?;
        write!(f, "back with its share after {:?}", self.back_after)
    }
}

/// Runs the scenario.
///
/// # Errors
/// A node that should serve requests does not.
pub async fn run() -> Result<Report, WireError> {
    let arguments = ["--enable-debug-command", "local", "--write-acks", "1"];
    let mut cluster = tokio::task::block_in_place(|| ClusterProcess::start(NODES, &arguments));
    load::fill(cluster.nodes[1].addr(), "k", KEYS, VALUE_LEN).await?;

    let mut stalled = Conn::open(cluster.nodes[0].addr()).await?;
    let began = Instant::now();
    let transaction: [&[&[u8]]; 3] = [&[b"MULTI"], &[b"DEBUG", b"SLEEP", STALL_DURATION_S.as_bytes()], &[b"EXEC"]];
    stalled.send(|out| transaction.iter().for_each(|words| push_request(out, words))).await?;

    let mut report = Report::default();
    for node in 1..NODES {
        report.keys_lost += count_lost_once_readable(cluster.nodes[node].addr()).await?;
    }
    report.reachable_after = began.elapsed();
    report.livez = tokio::task::block_in_place(|| cluster.nodes[0].admin_get("/livez"))?;

    tokio::task::block_in_place(|| cluster.wait_settled(NODES));
    report.back_after = began.elapsed();
    Ok(report)
}

/// Reads all keys until there is a reply for each. Returns the number of lost ones.
async fn count_lost_once_readable(addr: std::net::SocketAddr) -> Result<u64, WireError> {
    loop {
        match load::count_missing_or_changed(addr, "k", KEYS, VALUE_LEN).await {
            // Retry: until the failover, requests for the stalled node's keys time out with an error.
            Err(WireError::Refused(_)) => {}
            counted => return counted,
        }
    }
}
