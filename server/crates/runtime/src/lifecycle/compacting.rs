//! The thread that compresses strings and defragments memory. `memory/src/compaction.rs` has its policy.

use std::{
    io,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use rondache_memory::compaction::CompactionPolicy;
use rondache_node::Node;
use rondache_store::compact::{ADDRESS_STRIPES, Compactor, CompressionScope};
use rondache_system::{clock, os};

/// The thread works for this long at a time, and then decides again whether to compress or defragment.
const TIME_SLICE: Duration = Duration::from_micros(500);
/// The longest sleep before the compactor checks for work. Evictions wake it earlier.
const IDLE_INTERVAL: Duration = Duration::from_millis(40);
/// The interval at which free pages are returned to the system while the compactor moves memory blocks or samples
/// strings.
const PURGE_INTERVAL: Duration = Duration::from_millis(5);

/// Starts the thread, which ends with the node.
pub(super) fn spawn(node: &Arc<Node>) -> io::Result<thread::JoinHandle<()>> {
    let (node, memory) = (node.clone(), node.memory.clone());
    memory.compaction.expect_compression(node.settings.load().compresses);
    memory.spawn_metered_thread("compactor", move || run(&node))
}

fn run(node: &Node) {
    os::lower_thread_priority();
    let (memory, state) = (&*node.memory, &node.memory.compaction);
    state.register_current_thread();
    let (mut compactor, mut policy) = (Compactor::new(&node.store, memory), CompactionPolicy::default());
    // `calm_passes` counts the compactor's passes since the data last changed. A pass covers only a part of the
    // entries, and `ADDRESS_STRIPES` passes cover all. Compression stops once all were covered twice: first to sample
    // them for dictionaries, then to compress them. More passes would gain nothing.
    let (mut seen, mut calm_passes) = (None, 0);
    let (mut rested_at, mut purged_at, mut has_freed) = (Instant::now(), Instant::now(), false);
    let mut sample = node.memory.charge(0);
    while !node.shutdown.is_cancelled() {
        let (settings, now_ms) = (node.settings.load(), clock::boot_ms());
        if let Some(allocator) = memory.process_allocator() {
            allocator.bypass_thread_cache();
            if has_freed && purged_at.elapsed() >= PURGE_INTERVAL {
                allocator.return_free_pages(true);
                (purged_at, has_freed) = (Instant::now(), false);
            }
        }
        let task = policy.plan_next_task(memory, &settings, now_ms);
        compactor.maintain(task, memory.headroom_bytes(), now_ms);
        sample.set(compactor.sample_bytes());
        let activity = (task.strings, node.stats.sum(|worker| worker.changes.get()), memory.used_bytes() >> 18);
        if seen.replace(activity) != Some(activity) {
            calm_passes = 0;
        }
        let is_compressing = task.strings != CompressionScope::None && calm_passes <= 2 * ADDRESS_STRIPES;
        if !is_compressing && task.strings == CompressionScope::All {
            policy.clear_compression_credit();
        }
        let began = Instant::now();
        let rest = match rested_at.saturating_duration_since(began) {
            _ if !is_compressing && !task.defragments => Duration::MAX,
            // The policy asks for a long sleep if compression has freed no memory. Skip it if there is memory to
            // defragment.
            rest if task.defragments && rest > IDLE_INTERVAL / 4 => Duration::ZERO,
            rest => rest,
        };
        if rest != Duration::MAX {
            node.stay_awake();
        } else if node.activity.park_if_idle() {
            continue;
        }
        if !rest.is_zero() {
            thread::park_timeout(rest.min(IDLE_INTERVAL));
            continue;
        }
        while began.elapsed() < TIME_SLICE {
            let work = compactor.step(task, now_ms);
            policy.update_scan_credits(task, &work);
            calm_passes += usize::from(work.ends_pass);
            has_freed |= work.moved + work.sampled_bytes > 0;
            memory.note_compressed(work.saved_bytes);
            state.count_moved_blocks(work.moved);
        }
        sample.set(compactor.sample_bytes());
        let worked = began.elapsed();
        state.count_work(worked);
        rested_at = began + worked + policy.sleep_after_work(task, worked, settings.threads);
    }
}
