//! Load from the Rust client, and its results.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use rondache_client::{Client, ClientError};
use rondache_test_kit::process::SETTLE_TIMEOUT;
use tokio::{task::JoinSet, time::MissedTickBehavior};

const TASKS: u32 = 16;
/// The pause between two calls of a task. It keeps the CPUs from saturating, which would dominate the measured latency.
const CALL_INTERVAL: Duration = Duration::from_millis(8);
const KEYS: u32 = 500;
/// The least number of calls before and after an event.
const CALLS_PER_PHASE: u64 = 20 * TASKS as u64;

/// Tasks that write and read until they are stopped.
pub(crate) struct Load {
    tasks: JoinSet<CallStats>,
    done: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
}

/// The tasks' results.
#[derive(Default)]
pub(crate) struct CallStats {
    pub(crate) calls: u64,
    pub(crate) slowest: Duration,
    pub(crate) errors: Vec<ClientError>,
}

impl Load {
    pub(crate) fn start(client: &Client) -> Self {
        let done = Arc::new(AtomicU64::new(0));
        let stop = Arc::new(AtomicBool::new(false));
        let mut tasks = JoinSet::new();
        for task in 0..TASKS {
            tasks.spawn(write_and_read_until_stopped(client.clone(), task, done.clone(), stop.clone()));
        }
        Self { tasks, done, stop }
    }

    /// Waits until the tasks together have made more than `CALLS_PER_PHASE` further calls.
    pub(crate) async fn wait_for_more_calls(&self) {
        let before = self.done.load(Ordering::Relaxed);
        wait_until("calls", || self.done.load(Ordering::Relaxed) > before + CALLS_PER_PHASE).await;
    }

    pub(crate) async fn stop(mut self) -> CallStats {
        self.stop.store(true, Ordering::Relaxed);
        let mut all = CallStats::default();
        while let Some(seen) = self.tasks.join_next().await {
            let seen = seen.expect("a task ended well");
            all.calls += seen.calls;
            all.slowest = all.slowest.max(seen.slowest);
            all.errors.extend(seen.errors);
        }
        eprintln!("{all}");
        all
    }
}

impl CallStats {
    pub(crate) fn assert_no_errors(&self) {
        assert!(self.errors.is_empty(), "{self}, the first: {:?}", self.errors.first());
    }
}

impl fmt::Display for CallStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} calls, the slowest {:?}, {} errors", self.calls, self.slowest, self.errors.len())
    }
}

/// Writes and reads its own keys until it is stopped.
async fn write_and_read_until_stopped(
    client: Client,
    task: u32,
    done: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
) -> CallStats {
    let mut seen = CallStats::default();
    let mut step = 0;
    let mut pace = tokio::time::interval(CALL_INTERVAL);
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);

    while !stop.load(Ordering::Relaxed) {
        pace.tick().await;
        let key = format!("{task}:{}", step % KEYS);
        let begun = Instant::now();
        let outcome = if step.is_multiple_of(2) {
            client.set(&key, step).await
        } else {
            client.get::<Option<u32>>(&key).await.map(drop)
        };

        seen.slowest = seen.slowest.max(begun.elapsed());
        seen.calls += 1;
        seen.errors.extend(outcome.err());
        step += 1;
        done.fetch_add(1, Ordering::Relaxed);
    }
    seen
}

/// Waits until `holds` returns true, by polling.
pub(crate) async fn wait_until(what: &str, holds: impl Fn() -> bool) {
    let began = Instant::now();
    let mut looks = tokio::time::interval(Duration::from_millis(10));
    while !holds() {
        assert!(began.elapsed() < SETTLE_TIMEOUT, "waited in vain for {what}");
        looks.tick().await;
    }
}
