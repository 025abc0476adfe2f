//! A node dies or freezes, while clients of the others work.

use std::{fmt, time::Duration};

use rondache_test_kit::process::{ClusterProcess, wait_until_slot_tables_agree};

use super::let_time_pass;
use crate::{
    load::{self, ClientResults, Load},
    wire::WireError,
};

/// How the node fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureKind {
    /// The node's process is killed.
    Killed,
    /// The node's process is stopped, with all sockets open.
    Frozen,
}

/// The parameters of the scenario.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// How the node fails.
    pub end: FailureKind,
    /// The nodes' `write-acks` setting: how many replicas must acknowledge a write.
    pub write_acks: u32,
    /// The number of keys that are written and replicated before the failure.
    pub keys: u64,
    /// The number of clients per surviving node.
    pub clients: usize,
    /// How many replies the scenario waits for before the failure, and again after the failover.
    pub answers: u64,
}

impl Default for Plan {
    fn default() -> Self {
        Self { end: FailureKind::Killed, write_acks: 0, keys: 100_000, clients: 20, answers: 20_000 }
    }
}

/// The result.
#[derive(Debug)]
pub struct Report {
    /// The results of the survivors' clients.
    pub seen: ClientResults,
    /// The number of keys that were written more than a second before the failure, and are missing or changed.
    pub keys_lost: u64,
    /// Writes that were acknowledged during the event, and then lost. There must be none with `write-acks 1`.
    pub differences: Vec<String>,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.seen)?;
        writeln!(f, "older keys lost          {}", self.keys_lost)?;
        write!(f, "acknowledged changes lost {}", self.differences.len())?;
        self.seen.write_details(f, &self.differences)
    }
}

/// Runs the scenario with three nodes.
///
/// # Errors
/// A node that should serve requests does not.
pub async fn run(plan: &Plan) -> Result<Report, WireError> {
    let acks = plan.write_acks.to_string();
    let mut cluster = tokio::task::block_in_place(|| ClusterProcess::start(3, &["--write-acks", &acks]));
    let survivors = cluster.addrs(&[0, 1]);

    load::fill(survivors[0], "old", plan.keys, 64).await?;
    // Wait over a second, so that these keys must survive. Only writes of the last second may be lost.
    let_time_pass(Duration::from_millis(1100)).await;

    let clients = Load::start(&survivors, plan.clients);
    clients.wait_for_replies(plan.answers).await;

    match plan.end {
        FailureKind::Killed => cluster.nodes[2].kill(),
        FailureKind::Frozen => cluster.nodes[2].freeze(),
    }
    tokio::task::block_in_place(|| cluster.nodes[..2].iter_mut().for_each(|node| node.wait_settled(2)));
    clients.wait_for_replies(plan.answers).await;

    if plan.end == FailureKind::Frozen {
        cluster.nodes[2].thaw();
        tokio::task::block_in_place(|| wait_until_slot_tables_agree(&mut cluster.nodes));
        clients.wait_for_replies(plan.answers).await;
    }

    let seen = clients.finish().await;
    let keys_lost = load::count_missing_or_changed(survivors[1], "old", plan.keys, 64).await?;
    let differences = load::mismatches_with_acknowledged(survivors[0], &seen).await?;
    Ok(Report { seen, keys_lost, differences })
}
