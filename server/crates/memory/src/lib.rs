//! Measures the node's memory, and makes room when it reaches its limit.
//!
//! | module | holds |
//! |---|---|
//! | `meters` | how much memory the node's threads have allocated |
//! | `limit` | how much they may allocate |
//! | `budget` | admits the memory that is in flight, for which no key is evicted |
//! | `kept` | limits the keys that are never evicted |
//! | `ceiling` | keeps the process below its container's limit |
//! | `pressure` | divides eviction between the node's own keys and its replicas |
//! | `compaction` | when strings are compressed |
//! | `defrag` | when blocks are moved |
//! | `freeing` | frees flushed keys and large collections in the background |
//! | `waits` | how long writes have waited for any of this |
//!
//! A write makes room for itself: it evicts keys until the node is within its limit. If the limit fell by a large
//! amount, the next write would have to evict very many keys. So the limit falls in small steps, and after each step
//! the control thread evicts keys (`lifecycle/evicting.rs`).

pub mod budget;
mod ceiling;
pub mod compaction;
mod defrag;
mod freeing;
mod kept;
mod limit;
mod meters;
pub mod pressure;
pub mod waits;

use std::sync::{
    OnceLock,
    atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
};

use parking_lot::Mutex;
use rondache_common::sample::SHRINK_SIMULATION_BYTES_MIN;
use rondache_config::settings::{EvictionPolicy, Settings};
use rondache_protocol::{
    bus::identity::Identity,
    resp::writer::{ReplyWriter, RespVersion},
    time::AtomicBootTime,
};
use rondache_store::{
    Store,
    compact::DefragHints,
    evict::{Candidates, Scope, sampled::Criterion},
    keyspace::Keyspace,
};
use rondache_system::{clock, os};
use tikv_jemalloc_ctl::{epoch, stats};

use self::{
    ceiling::RssCeiling, compaction::CompactionStatus, freeing::LazyFree, limit::Limit, meters::Meters,
    pressure::Pressure,
};

/// The number of keys that a sampled policy compares for each eviction.
const EVICTION_SAMPLES: usize = 16;

/// A write increments [`Memory::eviction_progress`] each time it has evicted this many keys.
const EVICTIONS_PER_PROGRESS_REPORT: u64 = 1024;

/// A lowered memory limit takes effect in steps of this size, or of twice this size on a node that holds replicas.
const LIMIT_STEP_BYTES: u64 = 256 * 1024;

/// [`Memory::raise_limit_to_defer_eviction`] raises the effective limit by at most the limit divided by this.
const DEFERRED_EVICTION_DIVISOR: u64 = 32;

/// Ticks that compression gets to make room before a lowered limit evicts keys.
const COMPRESSION_GRACE_TICKS: u64 = 10;
/// Replaces `COMPRESSION_GRACE_TICKS` after an operator has lowered `maxmemory`. It is longer, because the compactor
/// may first have to train a dictionary, and its thread has a low priority.
const LOWERED_MAXMEMORY_GRACE_TICKS: u64 = 100;

/// The most that [`Memory::raise_limit_for_uncompressed_keys`] adds to the limit for copied values that are not
/// compressed yet.
const UNCOMPRESSED_ALLOWANCE_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// The allocator of a process that belongs to one node.
pub trait Allocator: DefragHints + Sync + std::fmt::Debug {
    /// Returns free pages to the system: those that have been free for a moment, or all.
    fn return_free_pages(&self, returns_all: bool);
    /// Disables the calling thread's allocation cache, which would hand a freed block straight back to the thread.
    fn bypass_thread_cache(&self);
}

/// The node's memory.
#[derive(Debug, Default)]
pub struct Memory {
    meters: Meters,
    budget: budget::InFlightBudget,
    kept: kept::KeptKeysUsage,
    freeing: LazyFree,
    pressure: Pressure,
    ceiling: RssCeiling,
    limit: Mutex<Limit>,
    /// The effective limit. 0: no limit. Only written while `limit` is locked.
    limit_bytes: AtomicU64,
    /// Ticks left for compression to make room before a lowered `maxmemory` evicts keys.
    grace_ticks: AtomicU64,
    /// The limit for the buffers of all clients together. 0: no limit.
    client_bytes_max: AtomicU64,
    evicts: AtomicBool,
    /// Whether the last attempt to evict a key has failed.
    lacks_victims: AtomicBool,
    /// No eviction is attempted until this time: see [`Memory::evict_with_backoff`].
    evict_backoff_until: AtomicBootTime,
    /// Incremented while a single write evicts very many keys, so that the worker does not look stalled.
    eviction_progress: AtomicU64,
    /// The highest measured use, for INFO.
    peak_bytes: AtomicU64,
    /// The process's allocator. Not set if the node is embedded in another program.
    allocator: OnceLock<&'static dyn Allocator>,
    /// The state of compression and defragmentation.
    pub compaction: CompactionStatus,
    /// The waits of writes for background work.
    pub waits: waits::WriteWaits,
}

impl Memory {
    /// A number that grows while a single write evicts very many keys.
    pub fn eviction_progress(&self) -> u64 {
        self.eviction_progress.load(Relaxed)
    }

    /// The highest memory use at any tick so far, or the current use if that is higher.
    pub fn peak_bytes(&self) -> u64 {
        let used_bytes = self.used_bytes();
        self.peak_bytes.fetch_max(used_bytes, Relaxed).max(used_bytes)
    }

    /// Applies `maxmemory`, its policy and `maxmemory-clients`. Called at the start, and after changes of the settings.
    /// If the policy evicts, a limit below the current use takes effect in steps: see `lower_limit_one_step`.
    pub fn apply_settings(&self, store: &Store, settings: &Settings) {
        self.client_bytes_max.store(settings.client_buffers_bytes_max(), Relaxed);
        self.set_in_flight_budget(settings);

        {
            let mut limit = self.limit.lock();
            limit.set_maxmemory(settings.maxmemory_bytes);
            let wanted = limit.bytes();
            let used = self.current_usage().dataset_bytes();
            let evicts = settings.maxmemory_policy != EvictionPolicy::NoEviction;
            self.evicts.store(evicts && wanted > 0, Relaxed);

            let now = match self.limit_bytes.load(Relaxed) {
                _ if wanted == 0 || !evicts => wanted,
                0 => wanted.max(used),
                before => wanted.max(used.min(before)),
            };
            if now == wanted {
                limit.finish_lowering();
            }
            self.limit_bytes.store(now, Relaxed);
            self.grace_ticks.store(LOWERED_MAXMEMORY_GRACE_TICKS, Relaxed);
        }

        let scope = match settings.maxmemory_policy {
            EvictionPolicy::AllKeysS3Fifo => Some(Scope::All),
            EvictionPolicy::VolatileS3Fifo => Some(Scope::Volatile),
            _ => None,
        };
        store.set_evicting(scope.is_some() && settings.maxmemory_bytes > 0, scope.unwrap_or(Scope::All));
    }

    /// For `rondache advise`: the room for keys if `maxmemory` were multiplied by `factor`, divided by the memory that
    /// the keys use now. `empty_bytes` is the node's memory use without keys.
    ///
    /// Without `maxmemory` the result is infinite. Exception: if `factor` is below 1 and the node uses at least
    /// `SHRINK_SIMULATION_BYTES_MIN`, the current use stands in for `maxmemory`.
    pub fn relative_capacity_if_scaled_by(&self, factor: f64, empty_bytes: u64) -> f64 {
        let used = self.current_usage().dataset_bytes() as f64;
        let limit = self.limit.lock().bytes_if_scaled_by(factor).unwrap_or(
            if factor < 1.0 && used >= SHRINK_SIMULATION_BYTES_MIN as f64 { used * factor } else { f64::INFINITY },
        );
        (limit - empty_bytes as f64).max(0.0) / (used - empty_bytes as f64).max(1.0)
    }

    /// Whether `maxmemory` is set.
    #[inline]
    pub fn is_limited(&self) -> bool {
        self.limit_bytes.load(Relaxed) != 0
    }

    /// Whether there is a limit, and a policy that evicts.
    pub fn evicts(&self) -> bool {
        self.evicts.load(Relaxed)
    }

    /// Whether a write may use more memory.
    #[inline]
    pub fn has_room(&self) -> bool {
        let limit_bytes = self.limit_bytes.load(Relaxed);
        limit_bytes == 0 || self.key_bytes() <= limit_bytes
    }

    /// Whether the keys use more than `limit + limit / part`.
    pub fn exceeds_limit_by_one_nth(&self, part: u64) -> bool {
        let limit_bytes = self.limit_bytes.load(Relaxed);
        limit_bytes != 0 && self.current_usage().dataset_bytes() > limit_bytes + limit_bytes / part
    }

    /// Whether there is no room, and [`Memory::make_room`] has failed. Lack of room alone is not enough: a node that
    /// can evict also exceeds its limit briefly.
    pub fn is_exhausted(&self) -> bool {
        self.lacks_victims.load(Relaxed) && !self.has_room()
    }

    /// Whether the clients' buffers exceed `maxmemory-clients`.
    #[inline]
    pub fn clients_exceed_limit(&self) -> bool {
        let bytes_max = self.client_bytes_max.load(Relaxed);
        bytes_max != 0 && self.client_bytes() > bytes_max
    }

    /// Returns a size-limited writer for a command's reply. `may_remove`: the reply may hold the last copy of data that
    /// the command has removed. It may then take `REPLY_BYTES_BEYOND_DATASET_MAX`, even in a nearly full container.
    #[inline]
    pub fn reply_writer<'a>(&'a self, out: &'a mut Vec<u8>, version: RespVersion, may_remove: bool) -> ReplyWriter<'a> {
        let allowed = if may_remove { budget::REPLY_BYTES_BEYOND_DATASET_MAX } else { budget::SMALL_BUFFER_BYTES_MAX };
        ReplyWriter::new(out, version).with_len_limit(allowed, Some(self))
    }

    /// Whether the running batch has allocated too much. All of these must hold: the node is now beyond its memory
    /// limit, the batch has allocated more than `MEDIUM_REQUEST_BYTES_MAX`, and that amount exceeds either `bytes` or
    /// twice `buffer_len_max`.
    pub fn has_batch_overrun_limit(&self, bytes: u64) -> bool {
        let limit_bytes = self.limit_bytes.load(Relaxed);
        let grown = self.meters.unpublished_growth_bytes();
        limit_bytes != 0
            && grown > budget::MEDIUM_REQUEST_BYTES_MAX as u64
            && (grown > bytes || grown / 2 > self.buffer_len_max() as u64)
            && self.meters.sum().dataset_bytes() + grown > limit_bytes
    }

    /// Whether keys must be evicted before the next write. `false` while flushed keys are being freed, because that
    /// will make room.
    pub(crate) fn must_evict(&self) -> bool {
        !self.has_room() && !self.freeing.has_pending_keys()
    }

    /// Evicts keys until there is room. Returns whether the write may proceed. It may also proceed without room if
    /// flushed keys are about to be freed, or if the owners of this node's replicas will evict. `ks` must not hold a
    /// shard.
    pub fn make_room(&self, ks: &mut Keyspace<'_>, settings: &Settings, rng: &mut fastrand::Rng) -> bool {
        if self.has_room() {
            return true;
        }

        self.note_written(self.key_bytes().saturating_sub(self.limit_bytes.load(Relaxed)));
        for count in (1_u64..).take_while(|_| !self.has_room()) {
            if count.is_multiple_of(EVICTIONS_PER_PROGRESS_REPORT) {
                self.eviction_progress.fetch_add(1, Relaxed);
                self.raise_limit_to_defer_eviction();
            }
            if self.await_freeing() {
                continue;
            }

            let has_failed = !self.evict_with_backoff(ks, settings, rng);
            if has_failed && ks.store().abort_snapshot_holding_flushed_keys() && !self.exceeds_limit_by_one_nth(8) {
                return true;
            }
            if has_failed
                && self.pressure.has_incoming_streams()
                && eviction_scope(settings.maxmemory_policy) == Some(Scope::All)
            {
                // This node has no key of its own to evict. But the owners of the slots that it replicates are about to
                // evict, so let the write proceed.
                return true;
            }

            if self.lacks_victims.load(Relaxed) != has_failed {
                self.lacks_victims.store(has_failed, Relaxed);
            }
            if has_failed {
                return false;
            }
            self.pressure.note_evicted_by_write();
        }

        true
    }

    /// Raises the effective limit after a large allocation, so that a single write does not have to evict for all of
    /// it. The limit then falls in steps. One such allocation is S3-FIFO's record of evicted keys (the ghost), which
    /// takes about 1 % of the memory at the first eviction.
    fn raise_limit_to_defer_eviction(&self) {
        let limit = self.limit.lock();
        let used = self.current_usage().dataset_bytes();
        if used > self.limit_bytes.load(Relaxed) + 4 * LIMIT_STEP_BYTES && !limit.is_capped_by_container() {
            self.limit_bytes.fetch_max(used.min(limit.bytes() + limit.bytes() / DEFERRED_EVICTION_DIVISOR), Relaxed);
        }
    }

    /// Tries to evict one key, and returns whether it did. If the setting `keep` exempts all keys by their prefixes, a
    /// search scans the whole store in vain. So the next search is delayed after a failure: failed searches take at
    /// most 10 % of the time.
    fn evict_with_backoff(&self, ks: &mut Keyspace<'_>, settings: &Settings, rng: &mut fastrand::Rng) -> bool {
        if settings.keep.prefixes.is_empty() {
            return evict_one(ks, settings, None, rng);
        }
        let began_at = clock::boot_time();
        let has_evicted = began_at >= self.evict_backoff_until.load(Relaxed) && evict_one(ks, settings, None, rng);
        if !has_evicted {
            self.evict_backoff_until.fetch_max(began_at + 10 * (clock::boot_time() - began_at), Relaxed);
        }
        has_evicted
    }

    /// Records the current memory use as the empty node's baseline, which does not count against a small `maxmemory`.
    pub fn record_baseline(&self) {
        let mut limit = self.limit.lock();
        limit.set_baseline_bytes(self.current_usage().dataset_bytes());
        self.limit_bytes.store(limit.bytes(), Relaxed);
    }

    /// Called if the process belongs to this node alone, so that the node may manage its pages.
    pub fn manage_process_memory(&self, allocator: &'static dyn Allocator) {
        os::container_memory_limit_bytes().into_iter().for_each(|bytes| self.ceiling.init_from_container_limit(bytes));
        self.allocator.get_or_init(|| allocator);
    }

    /// Measures the used and the resident memory. Called every 100 ms, unless the node is idle.
    pub fn tick(&self) {
        let held = self.current_usage();
        self.peak_bytes.fetch_max(held.total, Relaxed);
        if let Some(allocator) = self.allocator.get() {
            allocator.return_free_pages(false);
        }
        self.update_cap_from_rss();
        self.tick_pressure();

        let Some(gap_bytes) = self.is_limited().then(fragmented_bytes).flatten() else { return };
        let mut limit = self.limit.lock();
        limit.tick_rebalance_bonus(held.dataset_bytes() + 2 * pressure::eviction_margin_bytes(held.dataset_bytes()));
        limit.record_resident(held.dataset_bytes() + gap_bytes, self.compaction.is_defragmenting());
        // Only raise the effective limit here. `lower_limit_one_step` lowers it, in small steps.
        self.limit_bytes.fetch_max(limit.bytes(), Relaxed);
    }

    /// Whether further ticks are going to change the limit in force.
    pub fn has_pending_limit_change(&self) -> bool {
        let limit = self.limit.lock();
        self.is_limited() && (limit.has_timed_adjustment() || self.limit_bytes.load(Relaxed) > limit.bytes())
    }

    /// Extends the temporary raise of the limit. Called for each change of a slot, so that the raise lasts until the
    /// cluster has settled.
    pub fn prolong_rebalance_bonus(&self) {
        self.limit.lock().prolong_rebalance_bonus();
    }

    /// Raises the limit temporarily, so that no keys are evicted for the memory needed to compare and copy slots.
    /// Called when members join or leave, after this process was frozen, and when slot copies arrive.
    pub fn grant_rebalance_bonus(&self) {
        if self.evicts() {
            let mut limit = self.limit.lock();
            limit.grant_rebalance_bonus(self.current_usage().dataset_bytes());
            self.limit_bytes.fetch_max(limit.bytes(), Relaxed);
        }
    }

    /// Raises the effective limit for copied or loaded keys, which arrive uncompressed, so that they cause no
    /// evictions. The limit falls again as they are compressed. Does nothing if this node has no compressed values.
    pub fn raise_limit_for_uncompressed_keys(&self, store: &Store) {
        let limit = self.limit.lock();
        let now = self.limit_bytes.load(Relaxed);
        let needed = self.current_usage().dataset_bytes() + 2 * pressure::eviction_margin_bytes(now);
        let next = needed.min(limit.bytes() + UNCOMPRESSED_ALLOWANCE_BYTES_MAX);
        if self.evicts() && next > now && store.savings().values > 0 && !limit.is_capped_by_container() {
            self.limit_bytes.store(next, Relaxed);
            self.grace_ticks.fetch_max(COMPRESSION_GRACE_TICKS, Relaxed);
        }
    }

    /// Records that compression has saved `bytes`, and lowers a raised limit by the room that it has made. As long as
    /// compression makes progress, no key is evicted for a lower `maxmemory`.
    pub fn note_compressed(&self, bytes: u64) {
        self.kept.note_compressed(bytes);

        let limit = self.limit.lock();
        let now = self.limit_bytes.load(Relaxed);
        let margin = if self.pressure.has_incoming_streams() { 2 * pressure::eviction_margin_bytes(now) } else { 0 };
        let next = (self.current_usage().dataset_bytes() + margin).max(limit.bytes());
        if next < now {
            self.limit_bytes.store(next, Relaxed);
            self.grace_ticks.fetch_max(COMPRESSION_GRACE_TICKS, Relaxed);
        }
    }

    /// Lowers the effective limit by one step towards its target, unless compression may still make room. If it returns
    /// `true`, the caller must evict down to the new limit and call again. Always returns `false` on a node that holds
    /// replicas, where `relieve_pressure` does the evicting.
    pub fn lower_limit_one_step(&self) -> bool {
        let mut limit = self.limit.lock();
        let wanted = limit.bytes();
        let now = self.limit_bytes.load(Relaxed);
        if now <= wanted || limit.is_capped_by_container() {
            self.grace_ticks.fetch_min(COMPRESSION_GRACE_TICKS, Relaxed);
        }
        if now <= wanted {
            limit.finish_lowering();
            return false;
        }

        if self.compaction.may_free_memory.load(Relaxed)
            && self.grace_ticks.fetch_update(Relaxed, Relaxed, |left| left.checked_sub(1)).is_ok()
        {
            return false;
        }

        if self.pressure.has_incoming_streams() {
            // This node cannot evict the keys that it holds as a replica. It asks their owners, and they need time. So
            // lower the limit only once per tick, and by only half of `margin`, the headroom for replicated writes.
            let margin = pressure::eviction_margin_bytes(now);
            let used = self.current_usage().dataset_bytes();
            let next = now.min(used + margin).saturating_sub(margin / 2);
            // Do not set the limit more than two `LIMIT_STEP_BYTES` below the current use, because a local write evicts
            // until the node is within the limit. On a large node `margin / 2` is more than the owners can free in one
            // tick, so that one write would have to evict very many keys.
            let next = next.max(now.min(used).saturating_sub(2 * LIMIT_STEP_BYTES));
            self.limit_bytes.store(next.max(wanted), Relaxed);
            return false;
        }

        let next = now.min(self.current_usage().dataset_bytes()).saturating_sub(LIMIT_STEP_BYTES).max(wanted);
        self.limit_bytes.store(next, Relaxed);
        true
    }
}

/// The free bytes in the allocator's pages that are in use.
fn fragmented_bytes() -> Option<u64> {
    epoch::advance().ok()?;
    Some(stats::active::read().ok()?.saturating_sub(stats::allocated::read().ok()?) as u64)
}

/// The keys that a policy may evict. `None`: it evicts nothing.
fn eviction_scope(policy: EvictionPolicy) -> Option<Scope> {
    use EvictionPolicy::*;
    match policy {
        NoEviction => None,
        AllKeysS3Fifo | AllKeysLru | AllKeysLfu | AllKeysRandom => Some(Scope::All),
        VolatileS3Fifo | VolatileLru | VolatileLfu | VolatileRandom | VolatileTtl => Some(Scope::Volatile),
    }
}

/// Evicts one key by the policy, and returns whether it found one. With `replica`, only keys that this replica holds
/// are candidates.
fn evict_one(ks: &mut Keyspace<'_>, settings: &Settings, replica: Option<Identity>, rng: &mut fastrand::Rng) -> bool {
    use EvictionPolicy::*;
    let Some(scope) = eviction_scope(settings.maxmemory_policy) else { return false };
    let candidates = Candidates { scope, replica, keep: &settings.keep };
    let (criterion, samples) = match settings.maxmemory_policy {
        NoEviction => return false,
        AllKeysS3Fifo | VolatileS3Fifo => return ks.evict_s3fifo(candidates, rng),
        AllKeysLru | VolatileLru => (Criterion::Idle, EVICTION_SAMPLES),
        AllKeysLfu | VolatileLfu => (Criterion::Rare(settings.lfu_decay_minutes), EVICTION_SAMPLES),
        AllKeysRandom | VolatileRandom => (Criterion::Random, 1),
        VolatileTtl => (Criterion::Deadline, EVICTION_SAMPLES),
    };
    ks.evict_sampled(candidates, criterion, samples, rng)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lowered_maxmemory_waits_long_for_a_compactor_that_makes_no_progress() {
        let memory = Memory::default();
        let store = Store::new(0);
        let settings = Settings { maxmemory_bytes: 40 << 20, ..Settings::default() };
        memory.compaction.may_free_memory.store(true, Relaxed);
        let ticks_until_eviction = || {
            memory.limit_bytes.store(100 << 20, Relaxed);
            (0..1000).find(|_| memory.lower_limit_one_step())
        };
        memory.apply_settings(&store, &settings);
        assert_eq!(ticks_until_eviction(), Some(LOWERED_MAXMEMORY_GRACE_TICKS));

        memory.apply_settings(&store, &settings);
        assert!(!memory.lower_limit_one_step(), "the limit is reached");
        assert_eq!(ticks_until_eviction(), Some(COMPRESSION_GRACE_TICKS));
    }
}
