//! `rondache-bench soak`: three full nodes in cgroups, under a cache-aside load for an hour.
//!
//! The run has twelve cycles. In each, the values go through three phases of different sizes.
//!
//! ```text
//! cycle   0   1   2   3          4      5       6   7   8   9   10                11
//!             early   snapshot   join   leave           late    rolling restart
//! ```
//!
//! Each phase of the late cycles is compared with the same phase of the early ones. The restart comes last, because it
//! would hide a leak.

mod drift;
mod traffic;

use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};

use clap::{Args, value_parser};

use self::drift::Reading;
use self::traffic::{PHASES, Traffic};
use crate::commands::cache_aside::Target;
use crate::commands::servers::{RONDACHE_NAME, parse_bytes};
use crate::error::Result;
use crate::load::database::Database;
use crate::load::open_loop::{Clients, Window};
use crate::output::{self, Format, print_line};
use crate::proc::cgroup::Limits;
use crate::proc::deployment::{Conditions, Deployment, Topology};
use crate::proc::{ServerSpec, guard, usage};

const NODES: usize = 3;
const CONNECTIONS: usize = 48;
const CYCLES: u32 = 12;
const EARLY_CYCLES: Range<usize> = 1..3;
const LATE_CYCLES: Range<usize> = 8..10;
const WINDOWS_PER_PHASE: usize = 10;
const WINDOWS_PER_CYCLE: usize = WINDOWS_PER_PHASE * PHASES.len();
const LINE_INTERVAL: Duration = Duration::from_secs(60);

/// The cycle at whose start an event is due, its name, and its action.
type Event = (u32, &'static str, fn(&mut Deployment) -> Result<()>);

const EVENTS: [Event; 5] = [
    (3, "snapshot", take_snapshot),
    (4, "join of a fourth node", |cluster| cluster.join(1)),
    (5, "leave of the fourth node", Deployment::leave),
    (10, "rolling restart", Deployment::roll),
    (CYCLES, "last check", |cluster| cluster.check_alive()),
];

/// Arguments of `soak`.
#[derive(Debug, Clone, Args)]
pub struct SoakArgs {
    /// This project's server
    #[arg(long, default_value = "target/dist/rondache")]
    rondache: PathBuf,
    /// A file with a JSON object on each line, as from `benches/scripts/values.py packages`
    #[arg(long, value_name = "FILE")]
    values: PathBuf,
    /// The length of the run. In a few minutes the cache reaches no steady state, and may seem to drift
    #[arg(long, default_value_t = 60, value_parser = value_parser!(u64).range(1..))]
    minutes: u64,
    /// Reads a second
    #[arg(long, default_value_t = 1500, value_parser = value_parser!(u32).range(1..))]
    rate: u32,
    /// Fill the cache first with this many reads, in pipelines
    #[arg(long, default_value_t = 300_000, value_name = "READS")]
    warm_up: usize,
    /// The CPU quota of each node
    #[arg(long, default_value_t = 0.5, value_name = "CORES")]
    cpu_quota: f64,
    /// The limit of each node's memory cgroup, from which the node derives its `maxmemory`
    #[arg(long, default_value = "128mb", value_name = "SIZE", value_parser = parse_bytes)]
    memory_limit: u64,
    /// Keep the nodes' logs in this folder
    #[arg(long, default_value = "target/soak", value_name = "FOLDER")]
    logs: PathBuf,
}

/// Runs the subcommand.
///
/// # Errors
/// A node is killed or ends, an event fails, a value is wrong, or a figure drifts.
pub fn run(args: &SoakArgs) -> Result<()> {
    let database = &Database::open(&args.values)?;
    let mut cluster = start_cluster(args)?;
    let clients =
        Clients { addrs: cluster.entries().to_vec(), connections: CONNECTIONS, depth: 1, rate: args.rate.into() };
    print_line(&format!("nodes at {:?}, logs in {}", clients.addrs, args.logs.display()))?;

    let mut one_cycle = Traffic::new(0, args.warm_up);
    let warmed_up = Target::started(&cluster).warm_up(&clients, database, &mut one_cycle, args.warm_up);
    cluster.check_alive().and(warmed_up)?;

    let cycle = Duration::from_secs(60 * args.minutes) / CYCLES;
    let interval = cycle / WINDOWS_PER_CYCLE as u32;
    let is_over = AtomicBool::new(false);
    let items = Traffic::new(1, (cycle * args.rate).as_secs() as usize).take_while(|_| !is_over.load(Relaxed));
    let (sender, windows) = mpsc::channel();

    let readings = std::thread::scope(|scope| {
        let load = scope.spawn(move || clients.run(database, items, interval, |window| drop(sender.send(window))));
        let observer = scope.spawn(|| observe(windows));

        let operated = operate(&mut cluster, cycle, || observer.is_finished());
        is_over.store(true, Relaxed);

        operated.and(crate::join(load)).and(crate::join(observer))
    })?;

    let (table, verdict) = drift::judge(&readings);
    output::print(&[table], Format::Text)?;
    verdict?;

    print_line("passed: no kill by the kernel, no wrong value, no drift")
}

fn start_cluster(args: &SoakArgs) -> Result<Deployment> {
    let spec = ServerSpec::new(RONDACHE_NAME, args.rondache.clone(), vec!["--dir=.".to_owned()]);
    let conditions = Conditions {
        limits: Limits { cpu_cores: Some(args.cpu_quota), memory_bytes: Some(args.memory_limit) },
        logs: Some(args.logs.clone()),
        ..Conditions::default()
    };

    Deployment::start(&spec, &Topology::Cluster(NODES), &conditions)
}

/// Runs the events at their times, and watches the nodes between them.
fn operate(cluster: &mut Deployment, cycle: Duration, has_load_failed: impl Fn() -> bool) -> Result<()> {
    let start = Instant::now();

    for (due_cycle, name, action) in EVENTS {
        while start.elapsed() < cycle * due_cycle {
            std::thread::sleep(Duration::from_millis(250));
            cluster.check_alive()?;
            if has_load_failed() {
                return Ok(());
            }
        }

        let evicted_keys = cluster.servers().map(|node| node.client()?.info_number("stats", "evicted_keys"));
        let evicted_keys: Vec<u64> = evicted_keys.collect::<Result<_>>()?;
        let throttled = cluster.throttled_periods();
        print_line(&format!("{name} begins; so far {evicted_keys:?} evicted keys, {throttled} throttled periods"))?;

        let began = Instant::now();
        action(cluster)?;
        print_line(&format!("{name} took {:.1} s", began.elapsed().as_secs_f64()))?;
    }

    Ok(())
}

fn take_snapshot(cluster: &mut Deployment) -> Result<()> {
    for node in cluster.servers() {
        node.client()?.call_ok(&["BGSAVE"])?;
        cluster.wait_for_info("persistence", &["rdb_bgsave_in_progress:0", "rdb_last_bgsave_status:ok"])?;
    }

    Ok(())
}

/// Takes a reading for each window, and prints a line a minute. Ends at the first wrong value.
fn observe(windows: Receiver<Window>) -> Result<Vec<Reading>> {
    let mut readings = Vec::new();
    let mut since_line = Window::default();
    let mut elapsed = Duration::ZERO;

    for window in windows {
        window.check_values()?;

        // A node that is being restarted has no memory.
        let memories = guard::pids().into_iter().filter_map(|pid| usage::memory(pid).ok());
        let resident_mib: Vec<f64> = memories.map(|memory| memory.rss_bytes as f64 / f64::from(1 << 20)).collect();
        readings.push(Reading {
            resident_mib: resident_mib.iter().copied().fold(0.0, f64::max),
            p99_ms: window.reads.latencies.quantile_us(0.99) / 1e3,
            errors: window.reads.error_count(),
        });

        elapsed += window.reads.elapsed;
        since_line.add(&window);
        if since_line.reads.elapsed + window.reads.elapsed / 2 >= LINE_INTERVAL {
            print_minute(elapsed, &std::mem::take(&mut since_line), &resident_mib)?;
        }
    }

    print_line(&format!("errors after the last full minute: {}", since_line.reads.errors_text()))?;
    Ok(readings)
}

fn print_minute(elapsed: Duration, window: &Window, resident_mib: &[f64]) -> Result<()> {
    let [p50, p99, p999] = [0.5, 0.99, 0.999].map(|quantile| window.reads.latencies.quantile_us(quantile) / 1e3);

    print_line(&format!(
        "minute {:2.0}: {:.0} reads/s, {:.1} % hits, p50 {p50:.2} p99 {p99:.2} p99.9 {p999:.2} ms, \
         RSS {resident_mib:.1?} MiB, errors: {}",
        elapsed.as_secs_f64() / 60.0,
        window.reads.throughput(),
        window.hit_percent(),
        window.reads.errors_text(),
    ))
}
