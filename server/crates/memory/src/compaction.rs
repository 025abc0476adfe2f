//! Decides what the store's compactor has to do, and publishes how far it is.
//!
//! ```text
//! keys, of the limit:      0 ───────────── 70 % ────────── 80 % ─────────── 100 %
//! compressed are:              nothing        replicas' strings   all strings   and keys are evicted
//! ```
//! All strings are also compressed once the kept keys use 80 % of their share. `defrag` says when blocks are moved.
//!
//! If the compactor falls behind, the node holds fewer keys, and its process is larger for a while. Slot transfers,
//! imports and the loading of a snapshot wait for it. Clients do not, but for the cases in `ceiling` and `kept`.

use std::{
    sync::{
        OnceLock,
        atomic::{
            AtomicBool, AtomicU64,
            Ordering::{Acquire, Relaxed, Release},
        },
    },
    thread::Thread,
    time::Duration,
};

use rondache_config::settings::Settings;
use rondache_protocol::time::BootTime;
use rondache_store::{
    Store,
    compact::{CompactionTask, CompactionWork, Compactor, CompressionScope, DefragHints, NoDefragHints},
};
use rondache_system::{os, quota::Priority};

use super::{
    Memory,
    defrag::{Defragmentation, Heap},
};

const COMPRESS_REPLICAS_FROM_PERCENT: u64 = 70;
const COMPRESS_ALL_FROM_PERCENT: u64 = 80;
/// Compression goes on until the keys are this far below its threshold, because each new start walks the store.
const COMPRESSION_HYSTERESIS_PERCENT: u64 = 2;

/// From this percentage of the memory limit on, slot transfers to this node pause so that compression can catch up.
const PAUSE_TRANSFERS_FROM_PERCENT: u64 = 85;
/// Compression has caught up if no more than this many written bytes wait for it.
const BACKLOG_BYTES_MAX: u64 = 512 * 1024;
/// Slot transfers to this node wait at most this long for compression. If the node is still full afterwards, client
/// writes are the cause, and eviction is unavoidable.
const TRANSFER_PAUSE_MS_MAX: u64 = 3_000;

/// The gaps are measured again when the resident memory that is not allocated has changed by this much. A measurement
/// takes some 100 µs.
const REMEASURE_AFTER_BYTES: u64 = 512 * 1024;

/// The compactor's state and counters, for other threads.
#[derive(Debug, Default)]
pub struct CompactionStatus {
    /// Whether compression may still make room. `false` without a compactor.
    pub(crate) may_free_memory: AtomicBool,
    /// Whether strings may be plain that the queue of written keys does not name.
    has_unqueued_strings: AtomicBool,
    /// Whether a slot transfer was paused since the compactor's last report.
    has_paused_transfer: AtomicBool,
    /// Whether slot transfers to this node have waited too long for compression to free memory, and so resume.
    has_pause_timed_out: AtomicBool,
    /// Whether blocks are being moved out of half-empty pages.
    is_defragmenting: AtomicBool,
    /// Whether that is going to free much memory.
    pub(crate) closes_large_gaps: AtomicBool,
    /// Whether a write or the loading of a snapshot has waited since the compactor last asked for its priority.
    is_awaited: AtomicBool,
    thread: OnceLock<Thread>,
    /// Incremented each time the compactor has updated the flags above. A waiting thread watches it to know that the
    /// flags were set after its wait began.
    reports: AtomicU64,
    visited_entries: AtomicU64,
    moved_blocks: AtomicU64,
    busy_us: AtomicU64,
}

impl CompactionStatus {
    /// Says whether compression may make room, until the compactor has chosen its first task.
    pub fn expect_compression(&self, compresses: bool) {
        self.may_free_memory.store(compresses, Relaxed);
    }

    /// Whether compression may still make room.
    pub fn may_free_memory(&self) -> bool {
        self.may_free_memory.load(Relaxed)
    }

    /// Makes the calling thread the one that is woken when there is much to compress.
    pub fn register_current_thread(&self) {
        self.thread.get_or_init(std::thread::current);
    }

    pub(crate) fn wake(&self) {
        self.thread.get().inspect(|thread| thread.unpark());
    }

    /// Wakes the compactor for a caller that waits for it, and raises its priority under a CPU quota.
    pub(crate) fn urge(&self) {
        self.is_awaited.store(true, Relaxed);
        self.wake();
    }

    /// Whether blocks are being moved out of half-empty pages.
    pub fn is_defragmenting(&self) -> bool {
        self.is_defragmenting.load(Relaxed)
    }

    /// Counts work of the compactor that took `worked`.
    pub fn count_work(&self, work: CompactionWork, worked: Duration) {
        self.visited_entries.fetch_add(work.visited, Relaxed);
        self.moved_blocks.fetch_add(work.moved, Relaxed);
        self.busy_us.fetch_add(worked.as_micros() as u64, Relaxed);
    }

    /// How often the compactor has looked at an entry since the start.
    pub fn visited_entries(&self) -> u64 {
        self.visited_entries.load(Relaxed)
    }

    /// The allocations that defragmentation has moved since the start.
    pub fn moved_blocks(&self) -> u64 {
        self.moved_blocks.load(Relaxed)
    }

    /// The compactor's working time since the start.
    pub fn busy_ms(&self) -> u64 {
        self.busy_us.load(Relaxed) / 1000
    }
}

impl Memory {
    /// The process's allocator. `None` if the node is embedded in another program.
    pub fn process_allocator(&self) -> Option<&'static dyn super::Allocator> {
        self.allocator.get().copied()
    }

    /// Whether slot transfers to this node and imports should pause until compression has made room.
    pub fn is_compression_behind(&self, store: &Store) -> bool {
        let state = &self.compaction;
        let is_behind = !state.has_pause_timed_out.load(Relaxed) && self.is_full_of_plain_strings(store);
        if is_behind {
            state.has_paused_transfer.store(true, Relaxed);
            state.wake();
        }
        is_behind
    }

    fn is_full_of_plain_strings(&self, store: &Store) -> bool {
        let limit_bytes = self.limit_bytes.load(Relaxed);
        limit_bytes > 0
            && (self.compaction.has_unqueued_strings.load(Relaxed)
                || store.compression_backlog_bytes() > BACKLOG_BYTES_MAX)
            && self.current_usage().dataset_bytes() * 100 / limit_bytes >= PAUSE_TRANSFERS_FROM_PERCENT
    }

    /// Blocks until there is room, or until the compactor finds nothing more to compress, for about ten seconds at
    /// most. Returns whether there is room.
    pub fn await_compression(&self) -> bool {
        const POLLS_MAX: usize = 10_000;
        /// The compactor reports before and after its work, so two reports may not cover the caller's writes yet.
        const OUTDATED_REPORTS: u64 = 2;
        let state = &self.compaction;
        let outdated = state.reports.load(Acquire) + OUTDATED_REPORTS;
        let may_free_memory = || state.reports.load(Acquire) <= outdated || state.may_free_memory();

        for _ in (0..POLLS_MAX).take_while(|_| self.headroom_bytes() == 0 && may_free_memory()) {
            state.urge();
            std::thread::sleep(Duration::from_millis(1));
        }
        self.headroom_bytes() > 0
    }

    /// The bytes that can be allocated without an eviction.
    pub fn headroom_bytes(&self) -> u64 {
        match self.limit_bytes.load(Relaxed) {
            0 => u64::MAX,
            bytes if self.pressure.has_incoming_streams() => bytes - super::pressure::eviction_margin_bytes(bytes),
            bytes => bytes,
        }
        .saturating_sub(self.current_usage().dataset_bytes())
    }
}

/// Looks up the allocator on each call, because it may be set after the compactor has started.
impl DefragHints for Memory {
    fn is_sparse(&self, block: *const u8) -> bool {
        self.process_allocator().is_some_and(|pages| pages.is_sparse(block))
    }

    fn use_arena_of(&self, block: *const u8) {
        self.process_allocator().map_or(&NoDefragHints as &dyn DefragHints, |pages| pages).use_arena_of(block);
    }
}

/// Chooses the compactor's tasks.
pub struct CompactionPolicy<'n> {
    memory: &'n Memory,
    store: &'n Store,
    scope: CompressionScope,
    defragmentation: Defragmentation,
    /// The last measurement of the gaps, and the resident memory that was not allocated at that time.
    gap_bytes: u64,
    unallocated_bytes: u64,
    /// Since when the node has been so full that slot transfers to it should wait for compression.
    behind_since: Option<BootTime>,
}

impl<'n> CompactionPolicy<'n> {
    /// The policy of a node that does not compress yet.
    pub fn new(memory: &'n Memory, store: &'n Store) -> Self {
        Self {
            memory,
            store,
            scope: CompressionScope::None,
            defragmentation: Defragmentation::Off,
            gap_bytes: 0,
            unallocated_bytes: 0,
            behind_since: None,
        }
    }

    /// Chooses the next task. `work` is what the compactor has done for the last one.
    pub fn plan(&mut self, settings: &Settings, work: CompactionWork, now: BootTime) -> CompactionTask {
        let memory = self.memory;
        let limit_bytes = Some(memory.limit.lock().bytes()).filter(|&bytes| bytes > 0).unwrap_or(u64::MAX);
        let key_bytes = memory.current_usage().dataset_bytes();
        self.scope = self.choose_scope(settings, key_bytes * 100 / limit_bytes);

        if memory.process_allocator().is_some() {
            self.measure_gaps(work);
            let heap = Heap { key_bytes, gap_bytes: self.gap_bytes, limit_bytes };
            self.defragmentation = self.defragmentation.next(heap, work, now);
            memory.compaction.closes_large_gaps.store(self.defragmentation.is_running() && heap.is_sparse(), Relaxed);
        }

        let defragments = self.defragmentation.is_running();
        memory.compaction.is_defragmenting.store(defragments, Relaxed);
        if defragments {
            memory.update_cap_from_rss();
        }
        CompactionTask { strings: self.scope, defragments, limit_bytes }
    }

    fn choose_scope(&self, settings: &Settings, percent: u64) -> CompressionScope {
        let bias = |scope| if self.scope >= scope { COMPRESSION_HYSTERESIS_PERCENT } else { 0 };
        let highest_percent = percent.max(self.memory.kept_percent(settings));

        if !settings.compresses {
            CompressionScope::None
        } else if highest_percent + bias(CompressionScope::All) >= COMPRESS_ALL_FROM_PERCENT {
            CompressionScope::All
        } else if percent + bias(CompressionScope::OfReplicas) >= COMPRESS_REPLICAS_FROM_PERCENT
            && self.memory.pressure.has_incoming_streams()
        {
            CompressionScope::OfReplicas
        } else {
            CompressionScope::None
        }
    }

    /// Measures the gaps if they may have changed.
    fn measure_gaps(&mut self, work: CompactionWork) {
        let unallocated_bytes = os::private_bytes().unwrap_or(0).saturating_sub(self.memory.used_bytes());
        let is_due = match self.defragmentation.is_running() {
            true => work.passes > 0,
            false => unallocated_bytes.abs_diff(self.unallocated_bytes) > REMEASURE_AFTER_BYTES,
        };

        if is_due {
            self.unallocated_bytes = unallocated_bytes;
            self.gap_bytes = super::fragmented_bytes().unwrap_or(0);
        }
    }

    /// The compactor's priority under a CPU quota, for its next task. Its work is required for large gaps, and while
    /// anything waits for it: a write, the loading of a snapshot, or a limit that stays raised as long as compression
    /// makes progress.
    pub fn take_priority(&self) -> Priority {
        let memory = self.memory;
        let closes_large_gaps = memory.compaction.closes_large_gaps.load(Relaxed);
        let is_awaited = memory.compaction.is_awaited.swap(false, Relaxed) || memory.slows_writes();
        let is_limit_raised = memory.limit_bytes.load(Relaxed) > memory.limit.lock().bytes() + BACKLOG_BYTES_MAX;

        if closes_large_gaps && memory.is_near_ceiling() {
            Priority::Urgent
        } else if closes_large_gaps || is_awaited || is_limit_raised {
            Priority::Required
        } else {
            Priority::Optional
        }
    }

    /// Whether the compactor has more to do than the latest few writes.
    pub fn is_behind(&self, compactor: &Compactor<'_>) -> bool {
        self.defragmentation.is_running()
            || compactor.is_searching()
            || self.store.compression_backlog_bytes() > BACKLOG_BYTES_MAX
    }

    /// Publishes whether compression has work left, and resumes slot transfers that need not wait any longer.
    pub fn report(&mut self, compactor: &Compactor<'_>, settings: &Settings, now: BootTime) {
        let memory = self.memory;
        let state = &memory.compaction;
        let has_wider_scope = settings.compresses && self.scope < CompressionScope::All;
        state.may_free_memory.store(has_wider_scope || compactor.has_strings_to_compress(), Relaxed);
        state.has_unqueued_strings.store(has_wider_scope || compactor.is_searching(), Relaxed);
        state.reports.fetch_add(1, Release);

        // A pause does not time out while the keys exceed the limit. Compression or eviction will end that.
        let is_behind = memory.is_full_of_plain_strings(self.store);
        self.behind_since = is_behind.then(|| self.behind_since.unwrap_or(now));
        let has_timed_out = self.behind_since.is_some_and(|since| now >= since + TRANSFER_PAUSE_MS_MAX)
            && memory.current_usage().dataset_bytes() <= memory.limit.lock().bytes() / 100 * 101;
        state.has_pause_timed_out.store(has_timed_out, Relaxed);

        if (!is_behind || has_timed_out) && state.has_paused_transfer.swap(false, Relaxed) {
            memory.pressure.resend_eviction_demand();
        }
    }
}
