//! Clients saturate every CPU, and no node may be considered dead.

use std::{
    fmt, io,
    num::NonZero,
    thread::available_parallelism,
    time::{Duration, Instant},
};

use rondache_test_kit::process::{ClusterProcess, NodeProcess};

use super::let_time_pass;
use crate::{
    flood::{Flood, FloodStats},
    wire::WireError,
};

const NODES: usize = 3;
/// Clients per node and CPU.
const CLIENTS_PER_PROCESSOR: usize = 4;

/// Counters that grow when nodes suspect each other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SuspicionCounters {
    /// How many times a node's view of the members changed. A suspicion counts twice: when it begins, and when it ends.
    pub view_changes: u64,
    /// Failovers of slots.
    pub takeovers: u64,
    /// The largest number of ownership changes of a slot.
    pub epochs: u64,
}

impl SuspicionCounters {
    /// Reads the counters of all nodes. View changes and failovers are summed, and the highest epoch is kept.
    fn read_from(nodes: &[NodeProcess]) -> io::Result<Self> {
        let mut all = Self::default();
        for node in nodes {
            let (_, body) = node.admin_get("/cluster")?;
            let status: serde_json::Value = serde_json::from_str(&body)?;
            let number = |value: &serde_json::Value| {
                value.as_u64().ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "no such figure in /cluster"))
            };

            all.view_changes += number(&status["view_version"])?;
            let takeovers = &status["takeovers"];
            all.takeovers += number(&takeovers["firm"])? + number(&takeovers["provisional"])?;
            all.epochs = all.epochs.max(number(&status["epoch"])?);
        }
        Ok(all)
    }

    fn since(self, before: Self) -> Self {
        Self {
            view_changes: self.view_changes - before.view_changes,
            takeovers: self.takeovers - before.takeovers,
            epochs: self.epochs - before.epochs,
        }
    }
}

/// The result.
#[derive(Debug)]
pub struct Report {
    /// The duration of the load.
    pub lasted: Duration,
    /// The percentage of CPU time that was used.
    pub busy_percent: f64,
    /// The clients' results.
    pub clients: FloodStats,
    /// How many suspicions and failovers the load has caused.
    pub suspicion_counters: SuspicionCounters,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "lasted                   {:?}", self.lasted)?;
        writeln!(f, "CPUs busy                {:.1} %", self.busy_percent)?;
        writeln!(f, "requests a second        {:.0}", self.clients.answered as f64 / self.lasted.as_secs_f64())?;
        writeln!(f, "errors                   {}", self.clients.errors)?;
        writeln!(f, "slots taken over         {}", self.suspicion_counters.takeovers)?;
        writeln!(f, "epochs begun             {}", self.suspicion_counters.epochs)?;
        write!(f, "suspicions and their ends {}", self.suspicion_counters.view_changes)?;
        self.clients.first_error.iter().try_for_each(|error| write!(f, "\n  {error}"))
    }
}

/// Saturates all CPUs for this duration, through every node of a cluster of three.
///
/// # Errors
/// The figures of a node or of the system cannot be read.
pub async fn run(lasting: Duration) -> Result<Report, WireError> {
    let cluster = tokio::task::block_in_place(|| ClusterProcess::start(NODES, &[]));
    let processors = available_parallelism().map_or(1, NonZero::get);
    let before = SuspicionCounters::read_from(&cluster.nodes)?;

    let began = Instant::now();
    let used = ProcessorTime::now()?;
    let clients = Flood::start(&cluster.addrs(&[0, 1, 2]), CLIENTS_PER_PROCESSOR * processors);
    let_time_pass(lasting).await;
    let busy_percent = ProcessorTime::now()?.busy_percent_since(&used);
    let clients = clients.finish().await;
    let lasted = began.elapsed();

    // A false suspicion takes seconds to have an effect. Wait, so that suspicions which began under the load are
    // counted.
    let_time_pass(Duration::from_secs(3)).await;
    let suspicion_counters = SuspicionCounters::read_from(&cluster.nodes)?.since(before);
    Ok(Report { lasted, busy_percent, clients, suspicion_counters })
}

/// The time of all CPUs since the system's start, in ticks.
struct ProcessorTime {
    idle: u64,
    all: u64,
}

impl ProcessorTime {
    fn now() -> io::Result<Self> {
        let stat = std::fs::read_to_string("/proc/stat")?;
        let ticks = stat.lines().next().unwrap_or_default().split_whitespace().skip(1);
        // Skip the guest columns of /proc/stat: user time already includes them.
        let ticks: Vec<u64> = ticks.take(8).filter_map(|ticks| ticks.parse().ok()).collect();
        // The fourth value is idle time, the fifth is time spent waiting for disks.
        let idle = ticks.iter().skip(3).take(2).sum();
        Ok(Self { idle, all: ticks.iter().sum() })
    }

    fn busy_percent_since(&self, before: &Self) -> f64 {
        let idle = self.idle - before.idle;
        let all = self.all - before.all;
        100.0 - 100.0 * idle as f64 / all.max(1) as f64
    }
}
