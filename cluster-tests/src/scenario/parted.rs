//! Two of four nodes cannot reach each other. The other two nodes can reach both.

use std::{
    fmt,
    time::{Duration, Instant},
};

use rondache_test_kit::process::{NodeProcess, wait_until_slot_tables_agree};

use super::{find_key_owned_by, let_time_pass, machines};
use crate::{
    load::{self, ClientResults, Load},
    netns::Network,
    wire::{Conn, WireError},
};

const MACHINES: usize = 4;
const KEYS: u64 = 5_000;
/// The number of replies before the two nodes are disconnected, and again after they are reconnected.
const REPLIES_PER_PHASE: u64 = 5_000;
/// The timeout in seconds of a BLPOP whose entry node cannot reach the key's owner.
const BLPOP_TIMEOUT_S: &str = "0.5";

/// The result of the scenario.
#[derive(Debug)]
pub struct Report {
    /// The results of all nodes' clients.
    pub seen: ClientResults,
    /// How long each BLPOP took. It was sent to one of the two disconnected nodes, for a key that the other owns.
    pub waited: Vec<Duration>,
    /// The number of keys that were written before the link was cut, and are missing or changed at the end.
    pub keys_lost: u64,
    /// Acknowledged writes that were lost.
    pub differences: Vec<String>,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.seen)?;
        writeln!(f, "BLPOP with a timeout of {BLPOP_TIMEOUT_S} s took {:?}", self.waited)?;
        writeln!(f, "older keys lost          {}", self.keys_lost)?;
        write!(f, "acknowledged changes lost {}", self.differences.len())?;
        self.seen.write_details(f, &self.differences)
    }
}

/// Runs the scenario.
///
/// # Errors
/// The namespaces cannot be created, or a node that should serve requests does not.
pub async fn run(parted_for: Duration, clients: usize) -> Result<Report, WireError> {
    let network = Network::new(MACHINES)?;
    let mut nodes = tokio::task::block_in_place(|| machines::start(&network, MACHINES, &["--write-acks", "1"]));
    let addrs: Vec<_> = nodes.iter().map(NodeProcess::addr).collect();
    load::fill(addrs[0], "old", KEYS, 64).await?;
    let key = find_key_owned_by(&nodes[1]).await?;

    let clients = Load::start(&addrs, clients);
    clients.wait_for_replies(REPLIES_PER_PHASE).await;

    network.cut_link(0, 1)?;
    let parted = Instant::now();
    let mut conn = Conn::open(addrs[0]).await?;
    let mut waited = Vec::new();
    while parted.elapsed() < parted_for {
        let began = Instant::now();
        conn.call(&[b"BLPOP", key.as_bytes(), BLPOP_TIMEOUT_S.as_bytes()]).await?;
        waited.push(began.elapsed());
        let_time_pass(Duration::from_secs(1)).await;
    }

    network.restore_link(0, 1)?;
    tokio::task::block_in_place(|| wait_until_slot_tables_agree(&mut nodes));
    clients.wait_for_replies(REPLIES_PER_PHASE).await;

    let seen = clients.finish().await;
    let keys_lost = load::count_missing_or_changed(addrs[1], "old", KEYS, 64).await?;
    let differences = load::mismatches_with_acknowledged(addrs[2], &seen).await?;
    Ok(Report { seen, waited, keys_lost, differences })
}
