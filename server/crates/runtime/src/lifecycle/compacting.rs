//! The thread that compresses strings and defragments memory. `memory/src/compaction.rs` has its policy.
//!
//! ```text
//! ┌─► plan ─► for 10 ms: written keys, rest, the walk, rest … ─► hot strings ─► sleep, if all is done ─┐
//! └────────────────────────────────────────────────────────────────────────────────────────────────────┘
//! ```

use std::{
    io,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use rondache_memory::{budget::InFlightCharge, compaction::CompactionPolicy};
use rondache_node::Node;
use rondache_store::compact::{CompactionWork, Compactor};
use rondache_system::{
    clock, os,
    quota::{self, Priority},
};

/// The thread works for this long at a time. A worker on the same core may have to wait for the end of a slice.
const TIME_SLICE: Duration = Duration::from_micros(300);
/// The time between two plans while there is work.
const PLAN_INTERVAL: Duration = Duration::from_millis(10);
/// The sleep when all is done. Written keys gather meanwhile, and are then compressed while the dictionary is in the
/// CPU's cache. Each written megabyte ends the sleep.
const IDLE_INTERVAL: Duration = Duration::from_millis(40);

/// Starts the thread, which ends with the node.
pub(super) fn spawn(node: &Arc<Node>) -> io::Result<thread::JoinHandle<()>> {
    let node = node.clone();
    let memory = node.memory.clone();
    memory.compaction.expect_compression(node.settings.load().compresses);
    memory.spawn_metered_thread("compactor", move || CompactorThread::new(&node).run())
}

struct CompactorThread<'n> {
    node: &'n Node,
    compactor: Compactor<'n>,
    policy: CompactionPolicy<'n>,
    /// Counts the sample for a dictionary as memory in flight, so that no key is evicted for it.
    sample: InFlightCharge,
    /// The working time since the last plan.
    worked: Duration,
}

impl<'n> CompactorThread<'n> {
    fn new(node: &'n Node) -> Self {
        Self {
            node,
            compactor: Compactor::new(&node.store, &*node.memory),
            policy: CompactionPolicy::new(&node.memory, &node.store),
            sample: node.memory.charge(0),
            worked: Duration::ZERO,
        }
    }

    fn run(mut self) {
        let node = self.node;
        os::lower_thread_priority();
        node.memory.compaction.register_current_thread();

        let mut work = CompactionWork::default();
        while !node.shutdown.is_cancelled() {
            node.memory.process_allocator().inspect(|allocator| allocator.bypass_thread_cache());
            let settings = node.settings.load();
            let now = clock::boot_time();
            let task = self.policy.plan(&settings, work, now);
            self.compactor.assign(task, now);
            self.policy.report(&self.compactor, &settings, now);

            if self.compactor.has_work() {
                node.stay_awake();
                self.work_until_next_plan();
            }
            work = self.finish_work();
            self.policy.report(&self.compactor, &settings, now);

            if !self.compactor.has_work() && !node.activity.park_if_idle() {
                thread::park_timeout(IDLE_INTERVAL);
            }
        }
    }

    /// Takes turns between the written keys and the walk, until a plan is due or a pass has ended.
    fn work_until_next_plan(&mut self) {
        let priority = self.policy.take_priority();
        let began = Instant::now();

        while began.elapsed() < PLAN_INTERVAL && self.compactor.has_work() && !self.compactor.has_ended_pass() {
            if !self.compactor.prefers_walk() {
                self.run_time_slice(Compactor::compress_written, priority);
            }
            self.run_time_slice(Compactor::walk, priority);
        }
    }

    /// Repeats `step` until it returns `false` or the slice is over, and then rests.
    fn run_time_slice(&mut self, step: fn(&mut Compactor<'n>) -> bool, priority: Priority) {
        let began = Instant::now();
        if !step(&mut self.compactor) {
            return;
        }
        while began.elapsed() < TIME_SLICE && step(&mut self.compactor) {}
        let worked = began.elapsed();
        self.worked += worked;
        self.publish_memory();

        // Leave the workers half of this core, unless there is much to do and they have other cores.
        let may_hurry = self.node.settings.load().threads > 1 && self.policy.is_behind(&self.compactor);
        let for_workers = if may_hurry { Duration::ZERO } else { worked.min(PLAN_INTERVAL) };
        thread::sleep(quota::rest_after(worked, priority).max(for_workers));
    }

    /// Puts the freed memory to use. Returns the work since the last plan.
    fn finish_work(&mut self) -> CompactionWork {
        let memory = &self.node.memory;
        let work = self.compactor.take_work();
        memory.compaction.count_work(work, std::mem::take(&mut self.worked));

        if work.saved_bytes > 0 {
            memory.note_compressed(work.saved_bytes);
        }
        if work.moved > 0 {
            memory.process_allocator().inspect(|allocator| allocator.return_free_pages(true));
        }

        self.compactor.decompress_hot_strings(memory.headroom_bytes());
        self.publish_memory();
        work
    }

    fn publish_memory(&mut self) {
        self.sample.set(self.compactor.sample_bytes());
        self.node.memory.publish_thread_usage();
    }
}
