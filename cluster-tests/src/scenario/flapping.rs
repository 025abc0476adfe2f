//! The network of one of three nodes fails several times in a row, with `write-acks 0`. Clients of the other nodes write
//! new keys meanwhile.

use std::{
    fmt,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use rondache_test_kit::process::{NodeProcess, wait_agreed};
use tokio::task::JoinSet;

use super::{isolation::start, let_pass};
use crate::{
    load,
    netns::Network,
    wire::{Conn, WireError},
};

const OLD_KEYS: u64 = 20_000;
const VALUE_LEN: usize = 64;
const CLIENTS: usize = 16;
/// The pause between two writes of a client.
const PAUSE: Duration = Duration::from_millis(5);
/// How long the members are watched after the last cut, and how often.
const WATCHED: Duration = Duration::from_secs(10);
const LOOK_INTERVAL: Duration = Duration::from_millis(200);

/// The result.
#[derive(Debug)]
pub struct Report {
    /// Keys from before the first cut that are missing or changed at the end.
    pub keys_lost: u64,
    /// The number of acknowledged writes.
    pub written: usize,
    /// For each of them that is lost: the time between its reply and the start of the nearest cut.
    pub lost: Vec<Duration>,
    /// For how long after the last cut any node considered a member suspect or dead.
    pub suspect_for: Duration,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "older keys lost           {}", self.keys_lost)?;
        writeln!(f, "acknowledged writes lost  {} of {}", self.lost.len(), self.written)?;
        writeln!(f, "furthest from a cut       {:?}", self.lost.iter().max().copied().unwrap_or_default())?;
        write!(f, "members were suspect for  {:?}", self.suspect_for)
    }
}

/// Runs the scenario. The durations differ from cut to cut, so that the cuts meet different stages of the failover.
///
/// # Errors
/// The namespaces cannot be created, or a node that should serve requests does not.
pub async fn run(cuts: u64) -> Result<Report, WireError> {
    let network = Network::new(3)?;
    let mut nodes = tokio::task::block_in_place(|| start(&network, 3, &[]));
    let addrs: Vec<_> = nodes.iter().map(NodeProcess::addr).collect();
    load::fill(addrs[0], "old", OLD_KEYS, VALUE_LEN).await?;
    let is_over = Arc::new(AtomicBool::new(false));
    let clients: JoinSet<_> = (0..CLIENTS).map(|client| write(addrs[client % 2], client, is_over.clone())).collect();
    let_pass(Duration::from_millis(1_500)).await;
    let mut cut_at = Vec::new();
    for cut in 0..cuts {
        let_pass(Duration::from_millis(100 + cut * 730 % 2_500)).await;
        network.pull_cable(2)?;
        cut_at.push(Instant::now());
        let_pass(Duration::from_millis(1_700 + cut * 370 % 1_300)).await;
        network.plug_cable(2)?;
    }
    let suspect_for = watch_members(&addrs).await;
    is_over.store(true, Relaxed);
    tokio::task::block_in_place(|| wait_agreed(&mut nodes));
    let (mut conn, mut written, mut lost) = (Conn::open(addrs[0]).await?, 0, Vec::new());
    for writes in clients.join_all().await {
        for (key, at) in writes? {
            written += 1;
            if conn.call(&[b"GET", key.as_bytes()]).await?.as_bytes() != Some(b"new") {
                lost.push(cut_at.iter().map(|cut| at.max(*cut) - at.min(*cut)).min().unwrap_or(Duration::MAX));
            }
        }
    }
    let keys_lost = load::count_wrong(addrs[1], "old", OLD_KEYS, VALUE_LEN).await?;
    Ok(Report { keys_lost, written, lost, suspect_for })
}

/// Writes new keys. Returns those that were acknowledged, each with the time of its reply.
async fn write(addr: SocketAddr, client: usize, is_over: Arc<AtomicBool>) -> Result<Vec<(String, Instant)>, WireError> {
    let (mut conn, mut written) = (Conn::open(addr).await?, Vec::new());
    while !is_over.load(Relaxed) {
        let key = format!("new:{client}:{}", written.len());
        if conn.call(&[b"SET", key.as_bytes(), b"new"]).await?.as_error().is_none() {
            written.push((key, Instant::now()));
        }
        let_pass(PAUSE).await;
    }
    Ok(written)
}

/// Returns the time from which all nodes have seen all members alive.
async fn watch_members(addrs: &[SocketAddr]) -> Duration {
    let (began, mut suspect_for) = (Instant::now(), Duration::ZERO);
    while began.elapsed() < WATCHED {
        for addr in addrs {
            if !sees_all_alive(*addr).await.unwrap_or(false) {
                suspect_for = began.elapsed() + LOOK_INTERVAL;
            }
        }
        let_pass(LOOK_INTERVAL).await;
    }
    suspect_for
}

async fn sees_all_alive(addr: SocketAddr) -> Result<bool, WireError> {
    let redirect = SocketAddr::new(addr.ip(), addr.port() + rondache_test_kit::ports::REDIRECT_OFFSET);
    let reply = Conn::open(redirect).await?.call(&[b"CLUSTER", b"NODES"]).await?;
    Ok(reply.as_bytes().is_some_and(|lines| !String::from_utf8_lossy(lines).contains(",fail")))
}
