//! Decides what the store's compactor has to do, and how much processor time it gets.
//!
//! ```text
//! keys, of the limit:      0 ───────────── 70 % ────────── 80 % ─────────── 100 %
//! compressed are:              nothing        replicas' strings   all strings   and keys are evicted
//! ```
//! All strings are also compressed once the kept keys use 80 % of their share.
//!
//! Blocks are moved while the process is larger than `maxmemory` allows. If it still grows, clients that send much have to
//! wait for that: eviction frees no page while a single block of it stays in use. Blocks are also moved, and no client
//! waits, if the gaps are large beside the keys.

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
use rondache_store::{
    SHARDS,
    compact::{ADDRESS_STRIPES, CompactionTask, CompressionScope, DefragHints, NoDefragHints, StepStats},
};
use rondache_system::os;

use super::Memory;

const COMPRESS_REPLICAS_FROM_PERCENT: u64 = 70;
const COMPRESS_ALL_FROM_PERCENT: u64 = 80;
/// From this percentage of the memory limit on, slot transfers to this node pause so that compression can catch up.
const PAUSE_TRANSFERS_FROM_PERCENT: u64 = 85;
/// Slot transfers to this node wait at most this long for compression. If the node is still full afterwards, client
/// writes are the cause, and eviction is unavoidable.
const TRANSFER_PAUSE_MS_MAX: u64 = 3_000;

/// Whatever `maxmemory` is, defragmentation begins if the gaps exceed these bytes plus the keys' memory divided by this.
const SPARSE_FROM_BYTES: u64 = 6 * 1024 * 1024;
const SPARSE_FROM_DIVISOR: u64 = 8;
/// These gaps are measured at most this often, and only if the keys' memory has changed.
const SPARSE_CHECK_INTERVAL_MS: u64 = 1_000;
/// Smaller gaps are closed only while resident memory exceeds this percentage of `maxmemory`.
const DEFRAGMENT_FROM_PERCENT: u64 = 102;
/// Defragmentation runs only if the free space inside used pages exceeds 1 % of `maxmemory` plus this many bytes. Some
/// is unavoidable: each size class has a few partly filled pages.
const FRAGMENTED_BYTES_MIN: u64 = 2 * 1024 * 1024;
/// Clients that send much data are throttled while resident memory exceeds this percentage of `maxmemory`.
const THROTTLE_FROM_PERCENT: u64 = 105;
/// A connection that receives fewer bytes than this at a time is never paused to let defragmentation catch up.
pub const THROTTLED_READ_BYTES_MIN: u64 = 4096;
/// The longest pause of a throttled connection.
const THROTTLE_MS_MAX: usize = 20;
/// Fragmentation is measured again once resident memory has grown by more than this many bytes.
const RSS_GROWTH_SLACK_BYTES: u64 = 1024 * 1024;
/// Huge pages are turned off if resident memory exceeds allocations plus fragmentation by this much plus 1/32 of
/// `maxmemory`.
const UNEXPLAINED_RSS_BYTES_MAX: u64 = 12 * 1024 * 1024;
/// Defragmentation may scan this many more bytes for each byte it moves: moving one small block can free many pages.
const SCAN_CREDIT_PER_MOVED_BYTE: u64 = 1000;
/// The most bytes that defragmentation scans without moving a block. It then gives up, and tolerates the remaining
/// fragmentation for `DEFRAG_RETRY_DELAY_MS`.
const DEFRAG_SCAN_CREDIT_BYTES_MAX: u64 = 64 * 1024 * 1024;
const DEFRAG_STEP_BASE_COST_MAX: u64 = 16 * 1024;
const DEFRAG_RETRY_DELAY_MS: u64 = 10_000;

/// The compactor slows down when its scans gain nothing. Its *credit* is the number of bytes that it may still scan at
/// full speed, at most one pass over the store. Each byte that it saves, or samples for a compression dictionary, adds
/// this much credit.
const SCAN_CREDIT_PER_SAVED_BYTE: u64 = 40;
/// Compression may scan the whole store again when the keys' memory has grown by the memory limit divided by this.
const RESCAN_GROWTH_DIVISOR: u64 = 64;
/// Each step of the compactor uses up at least this much scan credit, even if it visits nothing.
const STEP_COST_BYTES_MIN: u64 = 64;
/// When its scans no longer save memory, the compactor sleeps this many times as long as it has worked.
const NO_GAIN_SLEEP_FACTOR: u32 = 200;
/// The longest sleep. A cap is needed because the measured working time includes preemption by other threads.
const SLEEP_MAX: Duration = Duration::from_millis(200);
/// The compactor may use one core per this many worker threads, and at most one core.
const WORKERS_PER_COMPACTOR_CORE: u32 = 2;

/// The compactor's state and counters, for other threads.
#[derive(Debug, Default)]
pub struct CompactionStatus {
    /// Whether compression may still make room. `false` without a compactor.
    pub(crate) may_free_memory: AtomicBool,
    /// Whether slot transfers to this node have waited too long for compression to free memory, and so resume.
    has_pause_timed_out: AtomicBool,
    /// Whether blocks are being moved out of half-empty pages.
    is_defragmenting: AtomicBool,
    /// Whether the process grows faster than it is defragmented.
    throttles_clients: AtomicBool,
    /// The compactor's thread. It is unparked when keys are evicted, because the process may be growing.
    pub(crate) thread: OnceLock<Thread>,
    /// Incremented each time the compactor has chosen a task and updated the flags above. A waiting thread watches it
    /// to know that the flags were set after its wait began.
    decisions: AtomicU64,
    /// The number of allocations that defragmentation has moved since the start.
    moved_blocks: AtomicU64,
    /// The compactor's working time since the start.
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

    /// Makes the calling thread the one that is woken when keys are evicted.
    pub fn register_current_thread(&self) {
        self.thread.get_or_init(std::thread::current);
    }

    /// Whether blocks are being moved out of half-empty pages.
    pub fn is_defragmenting(&self) -> bool {
        self.is_defragmenting.load(Relaxed)
    }

    /// Counts allocations that defragmentation has moved.
    pub fn count_moved_blocks(&self, blocks: u64) {
        self.moved_blocks.fetch_add(blocks, Relaxed);
    }

    /// The allocations that defragmentation has moved since the start.
    pub fn moved_blocks(&self) -> u64 {
        self.moved_blocks.load(Relaxed)
    }

    /// Counts working time of the compactor.
    pub fn count_work(&self, worked: Duration) {
        self.busy_us.fetch_add(worked.as_micros() as u64, Relaxed);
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

    /// Whether clients that send much have to call [`Memory::await_defragmentation`].
    #[inline]
    pub(crate) fn throttles_clients(&self) -> bool {
        self.compaction.throttles_clients.load(Relaxed)
    }

    /// Waits until the compactor has caught up with the growth of the process, for about `THROTTLE_MS_MAX` at most.
    pub async fn await_defragmentation(&self) {
        for _ in (0..THROTTLE_MS_MAX).take_while(|_| self.throttles_clients()) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    /// Whether slot transfers to this node should pause until compression has made room. If the node is nearly full,
    /// wakes the compactor, which may not have seen the latest writes.
    pub fn is_compression_behind(&self) -> bool {
        let (state, limit_bytes) = (&self.compaction, self.limit_bytes.load(Relaxed));
        let is_full =
            limit_bytes > 0 && self.current_usage().dataset_bytes() * 100 / limit_bytes >= PAUSE_TRANSFERS_FROM_PERCENT;
        state.thread.get().filter(|_| is_full).inspect(|thread| thread.unpark());
        is_full && state.may_free_memory.load(Relaxed) && !state.has_pause_timed_out.load(Relaxed)
    }

    /// Blocks until there is room, or until the compactor finds nothing more to compress, for about ten seconds at
    /// most. Returns whether there is room.
    pub fn await_compression(&self) -> bool {
        const POLLS_MAX: usize = 10_000;
        let (state, asked_at) = (&self.compaction, self.compaction.decisions.load(Acquire));
        let may_free_memory = || state.decisions.load(Acquire) < asked_at + 2 || state.may_free_memory.load(Relaxed);
        for _ in (0..POLLS_MAX).take_while(|_| self.headroom_bytes() == 0 && may_free_memory()) {
            state.thread.get().inspect(|thread| thread.unpark());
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

/// Decides what the compactor does next and how fast, based on the gains of its recent work.
#[derive(Debug, Default)]
pub struct CompactionPolicy {
    /// How many more bytes the compactor may scan at full speed without saving any by compression.
    compress_credit: u64,
    /// The lowest memory use of the keys since `compress_credit` was refilled. Enough growth from here refills it
    /// again, if compression has saved memory meanwhile (`has_saved`).
    key_bytes_min: u64,
    has_saved: bool,
    /// How many more bytes the compactor may scan without moving a block. `None`: it is not defragmenting.
    move_credit: Option<u64>,
    /// Resident memory when fragmentation was last found acceptable.
    accepted_resident_bytes: u64,
    /// Fragmented bytes that could not be reclaimed, and until when they are tolerated (ms).
    tolerated_gaps: (u64, u64),
    /// Since when the node has been so full that slot transfers to it should wait for compression.
    behind_since_ms: Option<u64>,
    /// When the gaps were last compared with the keys' memory, and that memory.
    sparse_checked: (u64, u64),
    /// Whether defragmentation has begun for that comparison.
    is_sparse: bool,
}

/// The bytes scanned in one pass over a full node, plus a margin.
fn full_scan_bytes(limit_bytes: u64) -> u64 {
    limit_bytes.saturating_add(limit_bytes / 8 + (ADDRESS_STRIPES * SHARDS) as u64 * STEP_COST_BYTES_MIN)
}

impl CompactionPolicy {
    /// Chooses the compactor's next task, and publishes its state. Also pauses or resumes slot transfers, and lowers
    /// the effective limit after compression or to leave room for defragmentation.
    pub fn plan_next_task(&mut self, memory: &Memory, settings: &Settings, now_ms: u64) -> CompactionTask {
        let (held, state) = (memory.current_usage(), &memory.compaction);
        let (limit_bytes, is_capped) = {
            let limit = memory.limit.lock();
            (Some(limit.bytes()).filter(|&bytes| bytes > 0).unwrap_or(u64::MAX), limit.is_capped_by_container())
        };
        let percent = held.dataset_bytes() * 100 / limit_bytes;
        let strings = match percent {
            _ if !settings.compresses => CompressionScope::None,
            _ if percent.max(memory.kept_percent(settings)) >= COMPRESS_ALL_FROM_PERCENT => CompressionScope::All,
            COMPRESS_REPLICAS_FROM_PERCENT.. if memory.pressure.has_incoming_streams() => CompressionScope::OfReplicas,
            _ => CompressionScope::None,
        };
        self.key_bytes_min = self.key_bytes_min.min(held.dataset_bytes());
        let has_grown =
            self.has_saved && held.dataset_bytes() > self.key_bytes_min + limit_bytes / RESCAN_GROWTH_DIVISOR;
        // New strings may be compressible, so grant credit for another full pass.
        let has_room = percent < COMPRESS_REPLICAS_FROM_PERCENT && strings != CompressionScope::All;
        if memory.kept.has_waiting_write.swap(false, Relaxed) || has_grown || has_room {
            (self.compress_credit, self.key_bytes_min, self.has_saved) =
                (full_scan_bytes(limit_bytes), held.dataset_bytes(), false);
        }
        state
            .may_free_memory
            .store(settings.compresses && (strings != CompressionScope::All || self.compress_credit > 0), Relaxed);

        let is_saving = strings == CompressionScope::All && self.compress_credit > 0;
        let is_behind = is_saving && percent >= PAUSE_TRANSFERS_FROM_PERCENT;
        let was_paused = self.behind_since_ms.is_some() && !state.has_pause_timed_out.load(Relaxed);
        self.behind_since_ms = is_behind.then(|| self.behind_since_ms.unwrap_or(now_ms));
        // Do not time out the pause of slot transfers while the keys exceed the memory limit. Compression or eviction
        // will bring them back under the limit.
        let has_pause_timed_out =
            percent <= 100 && self.behind_since_ms.is_some_and(|since_ms| now_ms >= since_ms + TRANSFER_PAUSE_MS_MAX);
        state.has_pause_timed_out.store(has_pause_timed_out, Relaxed);
        if was_paused != (is_behind && !has_pause_timed_out) {
            memory.pressure.resend_eviction_demand();
        }
        if is_saving {
            memory.lower_limit_after_compression();
        }

        let is_measured = settings.maxmemory_bytes > 0 && memory.process_allocator().is_some();
        let process_bytes = is_measured.then(os::private_bytes).flatten().unwrap_or(0);
        // In a nearly full container, the reduced limit applies instead of `maxmemory`.
        let allowed = if is_capped { limit_bytes } else { settings.maxmemory_bytes };
        let process_bytes = process_bytes.saturating_sub(held.total - held.dataset_bytes());
        let gaps = || {
            let gap_bytes = super::fragmented_bytes()?;
            if process_bytes > held.dataset_bytes() + gap_bytes + allowed / 32 + UNEXPLAINED_RSS_BYTES_MAX {
                // More memory is resident than keys and fragmentation explain. The kernel makes freed pages resident
                // again when it forms huge pages, so turn huge pages off.
                memory.forbid_huge_pages();
            }
            Some(gap_bytes)
        };
        let is_large = process_bytes > allowed / 100 * DEFRAGMENT_FROM_PERCENT;
        self.is_sparse = !is_large
            && (self.is_sparse && self.move_credit.is_some()
                || self.has_turned_sparse(memory, held.dataset_bytes(), now_ms));
        let throttles_clients = if self.is_sparse {
            self.close_gaps(
                super::fragmented_bytes().unwrap_or(0),
                held.dataset_bytes().max(SPARSE_FROM_BYTES),
                now_ms,
            );
            false
        } else {
            self.plan_defragmentation(process_bytes, allowed, gaps, now_ms)
        };
        state.throttles_clients.store(throttles_clients, Relaxed);
        // Lower the memory limit to give defragmentation room. That evicts keys, so let compression finish first.
        if throttles_clients && !state.may_free_memory.load(Relaxed) {
            memory.limit.lock().hold_defrag_reserve();
        }
        state.is_defragmenting.store(self.move_credit.is_some(), Relaxed);
        state.decisions.fetch_add(1, Release);
        CompactionTask { strings, defragments: self.move_credit.is_some(), limit_bytes }
    }

    /// Whether a measurement is due, and finds gaps that are large beside the keys' memory.
    fn has_turned_sparse(&mut self, memory: &Memory, key_bytes: u64, now_ms: u64) -> bool {
        let (checked_ms, checked_bytes) = self.sparse_checked;
        let has_changed = key_bytes.abs_diff(checked_bytes) > RSS_GROWTH_SLACK_BYTES / 4;
        if !has_changed || now_ms < checked_ms + SPARSE_CHECK_INTERVAL_MS || memory.process_allocator().is_none() {
            return false;
        }
        self.sparse_checked = (now_ms, key_bytes);
        let gap_bytes = super::fragmented_bytes().unwrap_or(0);
        if gap_bytes > key_bytes {
            memory.suspend_huge_pages_until(key_bytes + gap_bytes / 2);
        }
        gap_bytes > SPARSE_FROM_BYTES + key_bytes / SPARSE_FROM_DIVISOR
    }

    /// Decides whether to defragment. Returns whether to throttle clients. Measuring fragmentation takes some 50 µs.
    fn plan_defragmentation(
        &mut self,
        process_bytes: u64,
        allowed_bytes: u64,
        gaps: impl FnOnce() -> Option<u64>,
        now_ms: u64,
    ) -> bool {
        if self.tolerated_gaps.0 > 0 && now_ms >= self.tolerated_gaps.1 {
            (self.tolerated_gaps, self.accepted_resident_bytes) = Default::default();
        }
        self.accepted_resident_bytes = self.accepted_resident_bytes.min(process_bytes + RSS_GROWTH_SLACK_BYTES);
        let is_grown =
            self.move_credit.is_some() || process_bytes > self.accepted_resident_bytes + RSS_GROWTH_SLACK_BYTES;
        let is_large = is_grown && process_bytes > allowed_bytes / 100 * DEFRAGMENT_FROM_PERCENT;
        let Some(gap_bytes) = is_large.then(gaps).flatten() else {
            self.move_credit = None;
            return false;
        };
        let excess_bytes = self.close_gaps(gap_bytes, allowed_bytes, now_ms);
        if excess_bytes == 0 {
            self.accepted_resident_bytes = process_bytes;
        }
        excess_bytes > RSS_GROWTH_SLACK_BYTES && process_bytes > allowed_bytes / 100 * THROTTLE_FROM_PERCENT
    }

    /// Begins, continues or ends the moving of blocks. Returns by how many bytes the gaps are too large.
    fn close_gaps(&mut self, gap_bytes: u64, allowed_bytes: u64, now_ms: u64) -> u64 {
        if self.move_credit == Some(0) {
            self.tolerated_gaps = (gap_bytes + RSS_GROWTH_SLACK_BYTES, now_ms + DEFRAG_RETRY_DELAY_MS);
        }
        let gap_bytes_max = (allowed_bytes / 100 + FRAGMENTED_BYTES_MIN).max(self.tolerated_gaps.0);
        let credit = self.move_credit.unwrap_or(DEFRAG_SCAN_CREDIT_BYTES_MAX.min(allowed_bytes));
        self.move_credit = (gap_bytes > gap_bytes_max).then_some(credit);
        gap_bytes.saturating_sub(gap_bytes_max)
    }

    /// Updates how many more bytes the compactor may scan: scanning uses credit up, saving or moving bytes earns more.
    pub fn update_scan_credits(&mut self, task: CompactionTask, work: &StepStats) {
        // Charge a minimum, because scanning an empty hash table takes time, too.
        let spent = work.visited_bytes.max(STEP_COST_BYTES_MIN);
        let earned = (work.saved_bytes + work.sampled_bytes) * SCAN_CREDIT_PER_SAVED_BYTE;
        self.compress_credit =
            self.compress_credit.saturating_add(earned).saturating_sub(spent).min(full_scan_bytes(task.limit_bytes));
        self.has_saved |= work.saved_bytes > 0;
        if let Some(credit) = &mut self.move_credit {
            // `visited_bytes` counts only a few bytes for a collection, so its scan would use up almost no credit.
            // Charge a minimum per step, so that a full pass over collections also costs about `limit_bytes`.
            let spent =
                spent.max((task.limit_bytes / (ADDRESS_STRIPES * SHARDS) as u64).min(DEFRAG_STEP_BASE_COST_MAX));
            *credit = (*credit + work.moved_bytes * SCAN_CREDIT_PER_MOVED_BYTE)
                .saturating_sub(spent)
                .min(DEFRAG_SCAN_CREDIT_BYTES_MAX);
        }
    }

    /// Ends full-speed scanning for compression. Called when the compactor has scanned all strings.
    pub fn clear_compression_credit(&mut self) {
        self.compress_credit = 0;
    }

    /// How long to rest after work that took `worked`, on a node with `threads` workers.
    pub fn sleep_after_work(&self, task: CompactionTask, worked: Duration, threads: usize) -> Duration {
        let threads = threads.clamp(1, WORKERS_PER_COMPACTOR_CORE as usize) as u32;
        let is_worthwhile = self.compress_credit > 0 || task.defragments;
        if is_worthwhile {
            worked * (WORKERS_PER_COMPACTOR_CORE - threads) / threads
        } else {
            worked * NO_GAIN_SLEEP_FACTOR
        }
        .min(SLEEP_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const TASK: CompactionTask =
        CompactionTask { strings: CompressionScope::All, defragments: false, limit_bytes: 200 * MIB };

    /// Whether the policy defragments, and whether it slows clients, at a limit of 200 MiB.
    fn defragments_and_throttles(
        policy: &mut CompactionPolicy,
        process_mib: u64,
        gap_mib: u64,
        now_ms: u64,
    ) -> (bool, bool) {
        let slows = policy.plan_defragmentation(process_mib * MIB, 200 * MIB, || Some(gap_mib * MIB), now_ms);
        (policy.move_credit.is_some(), slows)
    }

    #[test]
    fn only_gaps_of_a_large_process_are_closed() {
        for (process_mib, gap_mib, wanted) in
            [(150, 50, (false, false)), (220, 3, (false, false)), (208, 7, (true, false)), (214, 9, (true, true))]
        {
            assert_eq!(defragments_and_throttles(&mut CompactionPolicy::default(), process_mib, gap_mib, 0), wanted);
        }
    }

    #[test]
    fn stuck_gaps_slow_no_client_and_are_retried_later() {
        let mut policy = CompactionPolicy::default();
        assert_eq!(defragments_and_throttles(&mut policy, 230, 25, 0), (true, true));
        policy.update_scan_credits(
            TASK,
            &StepStats { visited_bytes: DEFRAG_SCAN_CREDIT_BYTES_MAX, ..StepStats::default() },
        );
        assert_eq!(defragments_and_throttles(&mut policy, 230, 25, 100), (false, false));
        assert_eq!(defragments_and_throttles(&mut policy, 230, 25, DEFRAG_RETRY_DELAY_MS), (false, false));
        assert_eq!(defragments_and_throttles(&mut policy, 230, 25, 100 + DEFRAG_RETRY_DELAY_MS), (true, true));
    }

    #[test]
    fn walk_keeps_to_its_budget_and_nearly_stops_without_gains() {
        let (mut policy, worked) = (CompactionPolicy::default(), Duration::from_micros(500));
        assert_eq!(policy.sleep_after_work(TASK, worked, 2), worked * NO_GAIN_SLEEP_FACTOR);
        policy.update_scan_credits(TASK, &StepStats { visited_bytes: 8000, saved_bytes: 500, ..StepStats::default() });
        assert_eq!(
            [1, 2, 64].map(|threads| policy.sleep_after_work(TASK, worked, threads)),
            [worked, Duration::ZERO, Duration::ZERO]
        );
    }
}
