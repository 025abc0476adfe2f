//! A node joins, leaves in an orderly way, or dies, under load.

use std::{
    fmt,
    time::{Duration, Instant},
};

use rondache_test_kit::process::ClusterProcess;

use crate::{
    load,
    open_loop::{OpenLoop, Schedule, WindowStats},
    wire::WireError,
};

/// The change of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// A node joins.
    Join,
    /// A node leaves on SIGTERM.
    Leave,
    /// A node is killed.
    Kill,
}

/// The parameters of the scenario.
#[derive(Clone, Debug)]
pub struct Plan {
    /// How the cluster changes.
    pub change: Change,
    /// The number of nodes, including the node that joins, leaves or dies. At least four.
    pub nodes: usize,
    /// The load during the change. Its keys are written before.
    pub schedule: Schedule,
    /// How many replies to measure before the change, as a baseline. Half as many are measured after it.
    pub before: u64,
    /// Additional arguments of every node.
    pub arguments: Vec<String>,
}

impl Plan {
    /// A change with `rate` requests per second, all of them writes.
    pub fn new(change: Change, keys: u64, rate: u64) -> Self {
        let schedule =
            Schedule { rate, connections: 8, writes_percent: 100, prefix: "key".to_owned(), keys, value_len: 64 };
        Self { change, nodes: 4, schedule, before: 4 * rate, arguments: Vec::new() }
    }
}

/// The result.
#[derive(Debug)]
pub struct Report {
    /// The clients' results before the change.
    pub before: WindowStats,
    /// The clients' results during the change.
    pub during: WindowStats,
    /// The clients' results after the change.
    pub after: WindowStats,
    /// The duration of the change, until no slots were moving.
    pub took: Duration,
    /// How long after SIGTERM the leaving process has ended.
    pub left_after: Option<Duration>,
    /// Requests per second during the change.
    pub rate: u64,
    /// Missing keys at the end.
    pub keys_lost: u64,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "took                     {:?}", self.took)?;
        if let Some(left_after) = self.left_after {
            writeln!(f, "process ended after      {left_after:?}")?;
        }
        writeln!(f, "requests a second        {}", self.rate)?;

        for (name, window) in [("before", &self.before), ("during", &self.during), ("after", &self.after)] {
            let p50 = window.percentile(50.0);
            let p99 = window.percentile(99.0);
            let most = window.percentile(100.0);
            writeln!(
                f,
                "{name:<9} p50 {p50:?}, p99 {p99:?}, most {most:?}, errors {}, misses {}",
                window.errors, window.misses
            )?;
            if let Some(error) = &window.first_error {
                writeln!(f, "          {error}")?;
            }
        }

        let ratio = self.during.percentile(99.0).as_secs_f64() / self.before.percentile(99.0).as_secs_f64();
        writeln!(f, "p99 during / before      {ratio:.2}")?;
        write!(f, "keys lost                {}", self.keys_lost)
    }
}

/// Runs the change under load.
///
/// # Errors
/// A node that should serve does not.
pub async fn run(plan: &Plan) -> Result<Report, WireError> {
    let arguments: Vec<_> = plan.arguments.iter().map(String::as_str).collect();
    let last = plan.nodes - 1;
    let count = plan.nodes - usize::from(plan.change == Change::Join);
    let mut cluster = tokio::task::block_in_place(|| ClusterProcess::start(count, &arguments));
    let addrs = cluster.addrs(&[0, 1, 2]);

    let Schedule { keys, value_len, .. } = plan.schedule;
    load::fill(addrs[0], "key", keys, value_len).await?;
    load::fill(addrs[0], "still", keys / 10, value_len).await?;

    let clients = OpenLoop::start(&addrs, &plan.schedule).await?;
    // Do not measure the first connections and the first use of buffers.
    clients.wait_for_replies(plan.before / 4).await;
    let _ = clients.take_window();
    clients.wait_for_replies(plan.before).await;
    let before = clients.take_window();

    let began = Instant::now();
    let sent = clients.sent();
    let left_after = tokio::task::block_in_place(|| match plan.change {
        Change::Join => {
            cluster.add();
            cluster.wait_settled(plan.nodes);
            None
        }
        Change::Leave => {
            cluster.nodes[last].terminate();
            cluster.nodes[last].wait();
            let left_after = began.elapsed();
            cluster.wait_settled(last);
            Some(left_after)
        }
        Change::Kill => {
            cluster.nodes[last].kill();
            cluster.wait_settled(last);
            None
        }
    });

    let took = began.elapsed();
    let during = clients.take_window();
    let rate = ((clients.sent() - sent) as f64 / took.as_secs_f64()) as u64;

    clients.wait_for_replies(plan.before / 2).await;
    let after = clients.finish().await;
    let keys_lost = load::count_missing_or_changed(addrs[1], "still", keys / 10, value_len).await?;
    Ok(Report { before, during, after, took, left_after, rate, keys_lost })
}
