//! Detects workers that make no progress, and a process that keeps being held up.
//!
//! ```text
//! worker 0 … n ── beats, commands ──► Progress ◄── looks ── StallWatch, on the cluster thread
//! ```
//! A worker whose command does not end serves no client. Neither does a worker that waits for a shard which such a
//! command has locked. Gossip has its own thread, and would continue to report a healthy node. So the cluster thread
//! stops while a worker is stalled. To the other nodes this looks like a frozen process, and they fail its slots over.
//! When the worker continues, the frozen-node guard prevents this node from serving slots that it has lost.
//!
//! A process that stops again and again, but never for long, would stay a member and hold up every client. It
//! *withdraws* in the same way, until it has run well for a while. A handoff would need the slow node's own time.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    thread,
    time::Duration,
};

use crossbeam_utils::CachePadded;
use parking_lot::Mutex;
use rondache_peers::{problems::ONGOING_PROBLEM_TTL, routing::guard::HEARTBEAT_INTERVAL_MS};
use rondache_protocol::time::{AtomicBootTime, BootTime};
use rondache_system::clock;

use super::Node;
use crate::report::stats::WorkerStats;

/// A worker counts as stalled after this many times `suspicion-timeout` without progress: 3.6 s in all by default. The
/// wait is this long because a command on a big key may take seconds. A failover would cost more than waiting, because
/// all slots would have to be copied back to the node.
const STALL_TIMEOUT_FACTOR: u64 = 3;

/// A worker counts as unresponsive if its runtime has not run the heartbeat timer for this long.
const UNRESPONSIVE_AFTER_MS: u64 = 3 * HEARTBEAT_INTERVAL_MS;

/// A gap between two heartbeats adds its length beyond this to the node's delay.
const USUAL_GAP_MS_MAX: u64 = 2 * HEARTBEAT_INTERVAL_MS;
/// The most that one gap adds, so that a single freeze makes no node slow.
const DELAY_PER_GAP_MS_MAX: u64 = 800;
/// A punctual heartbeat takes this much off the delay. The largest delay is gone after 10 s.
const RECOVERY_PER_BEAT_MS: u64 = 25;
/// The delays of [`Pace::Slow`] and [`Pace::TooSlow`]. Between the two, all members learn which of them are slow.
const SLOW_DELAY_MS: u64 = 1_000;
const DELAY_MS_MAX: u64 = 2_500;

/// How much the process has been held up lately.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pace {
    /// Hardly, or only once.
    Normal,
    /// Repeatedly.
    Slow,
    /// For most of some seconds.
    TooSlow,
}

/// The signs of life of one worker.
#[derive(Debug)]
struct WatchedWorker {
    stats: Arc<CachePadded<WorkerStats>>,
    beat_at: Arc<AtomicBootTime>,
}

/// The progress of all workers.
#[derive(Debug, Default)]
pub struct WorkerProgress {
    workers: Mutex<Vec<WatchedWorker>>,
    /// For how long a worker has been stalled, in ms. 0: no worker is stalled.
    stalled_ms: AtomicU64,
    /// Heartbeats of long-running scripts: see [`WorkerProgress::note_killable_script`].
    script_beats: AtomicU64,
    /// The time of the last [`WorkerProgress::record_pace`]. 0: there was none.
    paced_at: AtomicBootTime,
    /// A leaky bucket of the time for which the process was held up.
    delay_ms: AtomicU64,
    is_withdrawn: AtomicBool,
}

impl WorkerProgress {
    /// Watches a worker, which stores the time of each heartbeat in `beat_at`.
    pub fn register_worker(&self, stats: Arc<CachePadded<WorkerStats>>, beat_at: Arc<AtomicBootTime>) {
        self.workers.lock().push(WatchedWorker { stats, beat_at });
    }

    /// Measures how much the process was held up. One thread must call it every [`HEARTBEAT_INTERVAL_MS`].
    pub fn record_pace(&self, now: BootTime) {
        let before = self.paced_at.swap(now, Relaxed);
        let delay_ms = self.delay_ms.load(Relaxed);
        let delay_ms = match now.ms_since(before + USUAL_GAP_MS_MAX) {
            late_ms @ 1.. if before > BootTime::ZERO => {
                (delay_ms + late_ms.min(DELAY_PER_GAP_MS_MAX)).min(DELAY_MS_MAX)
            }
            _ => delay_ms.saturating_sub(RECOVERY_PER_BEAT_MS),
        };
        self.delay_ms.store(delay_ms, Relaxed);
        self.is_withdrawn.fetch_and(delay_ms > 0, Relaxed);
    }

    /// How much the process has been held up lately.
    pub fn pace(&self) -> Pace {
        match self.delay_ms.load(Relaxed) {
            ..SLOW_DELAY_MS => Pace::Normal,
            SLOW_DELAY_MS..DELAY_MS_MAX => Pace::Slow,
            _ => Pace::TooSlow,
        }
    }

    /// Makes the node stop gossiping and serving, until it has run well for a while.
    pub fn withdraw(&self) {
        self.is_withdrawn.store(true, Relaxed);
    }

    /// Records that a long script still runs, and that operators will be able to kill it. Meanwhile no worker counts as
    /// stalled, because any of them may only be waiting for the script's shards.
    pub fn note_killable_script(&self) {
        self.script_beats.fetch_add(1, Relaxed);
    }

    /// For how long a worker has been stalled. `None`: all make progress.
    pub fn stall_duration(&self) -> Option<Duration> {
        Some(self.stalled_ms.load(Relaxed)).filter(|ms| *ms > 0).map(Duration::from_millis)
    }
}

impl Node {
    /// Whether a worker has missed its last heartbeats. It misses none while the node is idle.
    pub fn is_worker_unresponsive(&self, beat_at: &AtomicBootTime, now: BootTime) -> bool {
        let silent_ms = now.ms_since(beat_at.load(Relaxed));
        silent_ms.min(self.activity.awake_ms(now)) > UNRESPONSIVE_AFTER_MS
    }

    /// Whether neither the process nor one of its workers is being held up.
    pub fn runs_well(&self, now: BootTime) -> bool {
        let is_unresponsive = |worker: &WatchedWorker| self.is_worker_unresponsive(&worker.beat_at, now);

        self.progress.pace() == Pace::Normal
            && self.cluster.guard.may_run_requests(now)
            && !self.progress.workers.lock().iter().any(is_unresponsive)
    }

    /// Whether the node takes no part in its cluster, because it is too slow. It takes part again in order to leave.
    pub fn is_withdrawn(&self) -> bool {
        self.progress.is_withdrawn.load(Relaxed) && !self.cluster.control.is_leaving() && !self.shutdown.is_cancelled()
    }

    /// Measures the node's pace. While the node is withdrawn, blocks the calling thread and all its tasks.
    pub fn block_while_withdrawn(&self) {
        self.progress.record_pace(clock::boot_time());
        while self.is_withdrawn() {
            self.cluster.problems.raise(
                ONGOING_PROBLEM_TTL,
                "this node is much slower than the other members, so it serves nothing and they take its slots"
                    .to_owned(),
                "check its machine for swapping and a lack of CPU time; it returns when it has run well for 10 s",
            );
            thread::sleep(Duration::from_millis(HEARTBEAT_INTERVAL_MS));
            self.progress.record_pace(clock::boot_time());
        }
    }
}

/// Increments a heartbeat counter, which shows that a worker's runtime executes its tasks. Runs on that worker until it
/// ends.
pub async fn run_worker_heartbeat(node: Arc<Node>, stats: Arc<CachePadded<WorkerStats>>, beat_at: Arc<AtomicBootTime>) {
    node.progress.register_worker(stats.clone(), beat_at.clone());
    let mut ticks = node.activity.ticks(Duration::from_millis(HEARTBEAT_INTERVAL_MS));
    loop {
        ticks.tick().await;
        stats.beats.add(1);
        beat_at.store(clock::boot_time(), Relaxed);
    }
}

/// Finds stalled workers.
///
/// It counts its own calls instead of reading a clock. So no worker counts as stalled because the whole process was
/// frozen, or the machine asleep.
#[derive(Debug, Default)]
pub struct StallWatch {
    /// For each worker: its beats and commands at the last check, and the number of checks since they last changed.
    seen: Vec<([u64; 2], u64)>,
}

impl StallWatch {
    /// Checks all workers. Must be called every [`HEARTBEAT_INTERVAL_MS`]. Returns whether one is stalled.
    fn check_for_stall(&mut self, progress: &WorkerProgress, evictions: u64, suspicion_ms: u64) -> bool {
        let workers = progress.workers.lock();
        self.seen.resize(workers.len(), ([0; 2], 0));

        let mut looks_max = 0;
        for (WatchedWorker { stats, .. }, (seen, looks)) in workers.iter().zip(&mut self.seen) {
            // Executed commands count as progress, too: under load, a worker's heartbeat timer may fire late.
            let now = [stats.beats.get() + progress.script_beats.load(Relaxed) + evictions, stats.executed.get()];
            *looks = if now == *seen { *looks + 1 } else { 0 };
            *seen = now;
            looks_max = looks_max.max(*looks);
        }

        let still_ms = looks_max * HEARTBEAT_INTERVAL_MS;
        let is_stalled = still_ms > STALL_TIMEOUT_FACTOR * suspicion_ms;
        progress.stalled_ms.store(if is_stalled { still_ms } else { 0 }, Relaxed);
        is_stalled
    }

    /// Checks the workers. While one is stalled, blocks the calling thread and all its tasks. That stops gossip, so
    /// that other members take over this node's slots. Never blocks if the `replicas` setting is 0.
    pub fn block_while_stalled(&mut self, node: &Node) {
        // Skip the check while the node is idle, because worker heartbeats then slow to one a second. A missed one
        // wakes the node, and the checks resume.
        if node.activity.is_idle() {
            return self.seen.clear();
        }

        let settings = node.settings.load();
        let suspicion_ms = settings.cluster.suspicion_ms;
        // During shutdown the workers stop their heartbeats, which is not a stall.
        let mut is_stalled = || {
            !node.shutdown.is_cancelled()
                && self.check_for_stall(&node.progress, node.memory.eviction_progress(), suspicion_ms)
        };

        // Without replicas, keep gossiping despite a stall: a failover would lose this node's keys.
        if !is_stalled() || settings.cluster.replicas == 0 {
            return;
        }

        tracing::error!(
            "a worker has made no progress for {} ms: this node stops gossiping, so that other members take over its \
             slots; SLOWLOG will name the command",
            STALL_TIMEOUT_FACTOR * suspicion_ms
        );
        while is_stalled() {
            // The worker continues before this thread does, and must then refuse the writes behind its slow command.
            node.cluster.guard.record_absence(clock::boot_time());
            thread::sleep(Duration::from_millis(HEARTBEAT_INTERVAL_MS));
        }
        tracing::warn!("the worker makes progress again, and the node continues");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SUSPICION_MS: u64 = 1000;
    const CHECKS_BEFORE_STALL: u64 = STALL_TIMEOUT_FACTOR * SUSPICION_MS / HEARTBEAT_INTERVAL_MS;

    #[test]
    fn stalled_worker_is_detected_until_it_continues() {
        let workers: [Arc<CachePadded<WorkerStats>>; 2] = Default::default();
        let progress = WorkerProgress::default();
        workers.iter().for_each(|stats| progress.register_worker(stats.clone(), Arc::default()));
        let mut watch = StallWatch::default();
        let mut look = |beating: &[usize]| {
            beating.iter().for_each(|worker| workers[*worker].beats.add(1));
            watch.check_for_stall(&progress, 0, SUSPICION_MS)
        };

        assert!(!look(&[0, 1]));
        for _ in 0..CHECKS_BEFORE_STALL {
            assert!(!look(&[0]));
            assert_eq!(progress.stall_duration(), None);
        }

        assert!(look(&[0]));
        assert_eq!(
            progress.stall_duration(),
            Some(Duration::from_millis((CHECKS_BEFORE_STALL + 1) * HEARTBEAT_INTERVAL_MS))
        );

        workers[1].executed.add(1);
        assert!(!look(&[0]), "a command ran");
        assert_eq!(progress.stall_duration(), None);
    }
}
