//! All nodes of a cluster are killed, and started again with the same command lines, in every order. The command line
//! of the first node names no seed.

use std::{
    fmt,
    time::{Duration, Instant},
};

use rondache_test_kit::process::{NodeProcess, wait_until_slot_tables_agree};

/// The orders of the starts. Nodes 1 and 2 have the same command line, so only the place of node 0 matters. Each order
/// is used twice: one node after the other, and all at once.
const START_ORDERS: [[usize; 3]; 3] = [[0, 1, 2], [2, 0, 1], [1, 2, 0]];

/// The result of one restart.
#[derive(Clone, Debug)]
pub struct RestartResult {
    /// The order of the starts.
    pub order: [usize; 3],
    /// Whether each node was ready before the next was started.
    pub is_one_by_one: bool,
    /// The time from the last node's start until all nodes agreed on one cluster.
    pub agreed_after: Duration,
    /// Whether the cluster has the same id as before.
    pub is_same: bool,
}

/// The results of all restarts.
#[derive(Clone, Debug, Default)]
pub struct Report(pub Vec<RestartResult>);

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for RestartResult { order, is_one_by_one, agreed_after, is_same } in &self.0 {
            let how = if *is_one_by_one { "one by one" } else { "at once" };
            let which = if *is_same { "the same cluster" } else { "ANOTHER CLUSTER" };
            writeln!(f, "{order:?} {how:<10}  {which} after {agreed_after:?}")?;
        }
        Ok(())
    }
}

/// Runs the scenario.
///
/// # Panics
/// The nodes do not come to form one cluster.
pub fn run() -> Report {
    let first = NodeProcess::start(&[]);
    let join = ["--join".to_owned(), first.addr().to_string()];
    let arguments = [&[][..], &join, &join];
    let mut nodes = vec![first, NodeProcess::start(&join), NodeProcess::start(&join)];
    wait_until_slot_tables_agree(&mut nodes);
    let id = nodes[0].cluster_id();

    let mut report = Report::default();
    for order in START_ORDERS {
        for is_one_by_one in [true, false] {
            nodes.iter_mut().for_each(NodeProcess::kill);
            for node in order {
                nodes[node].start_again(arguments[node]);
                if is_one_by_one {
                    nodes[node].wait_ready();
                }
            }

            let began = Instant::now();
            wait_until_slot_tables_agree(&mut nodes);
            let is_same = id.is_some() && nodes.iter().all(|node| node.cluster_id() == id);
            report.0.push(RestartResult { order, is_one_by_one, agreed_after: began.elapsed(), is_same });
        }
    }
    report
}
