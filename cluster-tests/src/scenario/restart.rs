//! A rolling restart: each node is stopped and started again in turn, while clients of the others work.

use std::{
    fmt,
    time::{Duration, Instant},
};

use rondache_test_kit::process::ClusterProcess;

use crate::{
    load::{self, ClientResults, Load},
    wire::WireError,
};

const NODES: usize = 3;
const VALUE_LEN: usize = 64;

/// The parameters of the scenario.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// The number of keys that are written before the first restart.
    pub keys: u64,
    /// The number of clients at each of the two other nodes.
    pub clients: usize,
    /// How many replies the scenario waits for before a node is stopped, and again after it has returned.
    pub answers: u64,
}

impl Default for Plan {
    fn default() -> Self {
        Self { keys: 100_000, clients: 20, answers: 20_000 }
    }
}

/// The result.
#[derive(Debug, Default)]
pub struct Report {
    /// The clients' results during all restarts.
    pub seen: ClientResults,
    /// For each node, how long it took to leave.
    pub left_after: Vec<Duration>,
    /// For each node, how long after SIGTERM it had returned and owned its share.
    pub back_after: Vec<Duration>,
    /// The number of keys that were written before the first restart, and are missing or changed at the end.
    pub keys_lost: u64,
    /// Acknowledged writes that were lost.
    pub differences: Vec<String>,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.seen)?;
        writeln!(f, "processes ended after    {:?}", self.left_after)?;
        writeln!(f, "back with their share    {:?}", self.back_after)?;
        writeln!(f, "older keys lost          {}", self.keys_lost)?;
        write!(f, "acknowledged changes lost {}", self.differences.len())?;
        self.seen.write_details(f, &self.differences)
    }
}

/// Restarts all three nodes in turn. The next one follows when the previous one has returned and owns its share.
///
/// # Errors
/// A node that should serve requests does not.
pub async fn run(plan: &Plan) -> Result<Report, WireError> {
    let mut cluster = tokio::task::block_in_place(|| ClusterProcess::start(NODES, &[]));
    load::fill(cluster.nodes[0].addr(), "old", plan.keys, VALUE_LEN).await?;

    let mut report = Report::default();
    for restarted in 0..NODES {
        let staying: Vec<usize> = (0..NODES).filter(|node| *node != restarted).collect();
        let clients = Load::start_with_key_prefix(&format!("{restarted}-"), &cluster.addrs(&staying), plan.clients);
        clients.wait_for_replies(plan.answers).await;

        let began = Instant::now();
        tokio::task::block_in_place(|| {
            cluster.nodes[restarted].terminate();
            cluster.nodes[restarted].wait();
            report.left_after.push(began.elapsed());
            cluster.restart(restarted);
            cluster.wait_settled(NODES);
        });
        report.back_after.push(began.elapsed());

        clients.wait_for_replies(plan.answers).await;
        report.seen.add(clients.finish().await);
    }

    // Read through the node that was restarted last. This also checks that it has learnt the slots' owners.
    let addr = cluster.nodes[NODES - 1].addr();
    report.keys_lost = load::count_missing_or_changed(addr, "old", plan.keys, VALUE_LEN).await?;
    report.differences = load::mismatches_with_acknowledged(addr, &report.seen).await?;
    Ok(report)
}
