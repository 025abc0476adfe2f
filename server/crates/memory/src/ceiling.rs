//! Keeps the process below its container's memory limit.
//!
//! `maxmemory` bounds what is allocated, but the kernel kills for what is resident. When values change their size, new
//! ones need new pages while the old pages are still partly in use. That can double the resident memory within a second,
//! which is faster than `limit` reacts. So near the container's limit the keys may only grow by what is left below it:
//!
//! ```text
//! cap = memory of the keys + ceiling − resident memory
//! ```
//!
//! The threads that write measure this themselves, after every [`MEASURE_INTERVAL_BYTES`]. A replica cannot evict its
//! owner's keys. If the process has used up half of the reserve above the ceiling, it drops the slots whose effects
//! need memory.
//!
//! Evictions free few pages, so a cap alone would evict most keys. Above the ceiling, writes are therefore slowed while
//! the compactor frees pages. Each attempt of a write is deferred by chance, and more likely if it is large, as in random
//! early detection (Floyd and Jacobson, 1993). That needs no state, so it works alike for a client's own requests and for
//! remote ones, and a heavy writer cannot starve a light one.

use std::sync::{
    OnceLock,
    atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
};

use rondache_system::os;

use super::Memory;

/// The reserve between the ceiling and the container's limit: the limit divided by this, but at least
/// `RESERVE_BYTES_MIN`. It covers the program's code, sockets, and data that arrives between two measurements.
const CONTAINER_TO_RESERVE_RATIO: u64 = 16;
const RESERVE_BYTES_MIN: u64 = 40 * 1024 * 1024;
/// Resident memory is measured again after this many bytes were written.
const MEASURE_INTERVAL_BYTES: u64 = 1024 * 1024;
/// A slowed write is deferred once for this many of its bytes on average, and at most this often on average.
const BYTES_PER_DEFERRAL: usize = 16 * 1024;
const MEAN_DEFERRALS_MAX: usize = 8;

/// The ceiling for resident memory, and the growth since the last measurement.
#[derive(Debug, Default)]
pub(super) struct RssCeiling {
    /// The ceiling for resident memory, and the reserve between it and the container's limit, in bytes. Not set outside
    /// a container, or if the node is embedded in another program.
    bytes_and_reserve: OnceLock<(u64, u64)>,
    is_exceeded: AtomicBool,
    is_near_oom_kill: AtomicBool,
    /// The keys' memory when resident memory was last measured. `written_bytes` counts the bytes written since.
    key_bytes_at_last_measurement: AtomicU64,
    written_bytes: AtomicU64,
}

impl RssCeiling {
    pub(super) fn container_bytes(&self) -> Option<u64> {
        self.bytes_and_reserve.get().map(|(ceiling, reserve)| ceiling + reserve)
    }

    pub(super) fn init_from_container_limit(&self, container_bytes: u64) {
        let reserve = (container_bytes / CONTAINER_TO_RESERVE_RATIO).max(RESERVE_BYTES_MIN).min(container_bytes / 4);
        self.bytes_and_reserve.get_or_init(|| (container_bytes - reserve, reserve));
    }
}

impl Memory {
    /// Counts new data. `bytes` is how far the keys exceed the memory limit when a write needs room, or how much an
    /// owner has replicated to this node. After every `MEASURE_INTERVAL_BYTES`, measures resident memory and wakes the
    /// compactor. If the temporary raise of the limit for rebalancing has expired, also takes back a part of it.
    pub fn note_written(&self, bytes: u64) {
        let ceiling = &self.ceiling;
        let has_grown = || {
            ceiling.bytes_and_reserve.get().is_some()
                && self.key_bytes() >= ceiling.key_bytes_at_last_measurement.load(Relaxed) + MEASURE_INTERVAL_BYTES
        };
        if self.is_limited()
            && (ceiling.written_bytes.fetch_add(bytes, Relaxed) + bytes >= MEASURE_INTERVAL_BYTES || has_grown())
        {
            self.limit.lock().shrink_expired_bonus(ceiling.written_bytes.swap(0, Relaxed) / 2);
            self.compaction.wake();
            self.update_cap_from_rss();
        }
    }

    /// Called when a buffer was resized. A large buffer leaves free pages that the allocator cannot always reuse. Near
    /// the ceiling this returns those pages to the system at once.
    #[inline]
    pub(super) fn on_buffer_resized(&self, before: usize, now: usize) {
        if before.abs_diff(now) as u64 >= MEASURE_INTERVAL_BYTES
            && let Some(allocator) = self.allocator.get()
            && self.is_near_ceiling()
        {
            allocator.return_free_pages(true);
        }
    }

    /// Measures whether the process is above its ceiling, or less than one reserve below it.
    pub(super) fn is_near_ceiling(&self) -> bool {
        let Some((ceiling, reserve)) = self.ceiling.bytes_and_reserve.get() else { return false };
        os::private_bytes().is_some_and(|resident| resident > ceiling - reserve)
    }

    /// Whether the process can grow by `bytes` now. Always `true` without a container or without `maxmemory`.
    pub fn has_container_room_for(&self, bytes: usize) -> bool {
        let Some((ceiling, reserve)) = self.ceiling.bytes_and_reserve.get().filter(|_| self.is_limited()) else {
            return true;
        };
        let resident_max = (ceiling + reserve / 2).saturating_sub(bytes as u64);
        let fits = || os::private_bytes().is_none_or(|resident| resident <= resident_max);
        fits() || self.allocator.get().inspect(|allocator| allocator.return_free_pages(true)).is_some() && fits()
    }

    /// Whether the process is above its ceiling, and defragmentation is about to end that.
    #[inline]
    pub fn slows_writes(&self) -> bool {
        self.ceiling.is_exceeded.load(Relaxed) && self.compaction.is_defragmenting() && self.is_limited()
    }

    /// Draws whether a write of `len` bytes has to be tried again later. Call it only if [`Memory::slows_writes`].
    #[cold]
    pub fn defers_write(&self, len: usize, rng: &mut fastrand::Rng) -> bool {
        let len = len.min(MEAN_DEFERRALS_MAX * BYTES_PER_DEFERRAL);
        let is_deferred = rng.usize(..len + BYTES_PER_DEFERRAL) < len;
        if is_deferred {
            self.waits.container_limit.count_deferral();
        }
        is_deferred
    }

    /// Whether the process is so close to its container's memory limit that replicated writes must not add data.
    #[inline]
    pub fn is_near_oom_kill(&self) -> bool {
        self.ceiling.is_near_oom_kill.load(Relaxed) && self.is_limited()
    }

    /// Measures resident memory, and updates `is_near_oom_kill` and the cap on the keys' memory. A lower cap applies at
    /// once. If resident memory is above the ceiling, first returns free pages to the system.
    pub(super) fn update_cap_from_rss(&self) {
        let Some(&(ceiling, reserve)) = self.ceiling.bytes_and_reserve.get().filter(|_| self.is_limited()) else {
            return;
        };

        // Skip this measurement if the lock is busy. Another thread is measuring now, or a later write will.
        let Some(mut limit) = self.limit.try_lock() else { return };
        let Some(mut resident) = os::private_bytes() else { return };
        if let Some(allocator) = self.allocator.get().filter(|_| resident > ceiling) {
            allocator.return_free_pages(true);
            resident = os::private_bytes().unwrap_or(resident);
        }

        self.ceiling.is_exceeded.store(resident > ceiling, Relaxed);
        self.ceiling.is_near_oom_kill.store(resident > ceiling + reserve / 2, Relaxed);
        let held = self.current_usage();
        self.ceiling.key_bytes_at_last_measurement.store(held.dataset_bytes(), Relaxed);

        // A buffer that changes hands is counted twice for a moment, so the keys may have anything between these two
        // amounts. A cap from the lower one would outlast that moment, and evict as much as the buffer holds.
        let used = self.limit_bytes.load(Relaxed).clamp(held.dataset_bytes(), held.total);
        // Evict nothing yet for memory that is about to be free. Slowed writes may use a part of the reserve meanwhile.
        let advance = if self.compaction.closes_large_gaps.load(Relaxed) { reserve / 4 } else { 0 };
        let cap = (used + ceiling + advance).saturating_sub(resident).max(ceiling / CONTAINER_TO_RESERVE_RATIO);
        limit.set_container_cap(cap);

        let in_force = self.limit_bytes.load(Relaxed).max(limit.bytes());
        self.limit_bytes.store(if limit.bytes() == 0 { 0 } else { in_force.min(cap) }, Relaxed);
    }

    /// Whether the node may hold fewer keys than `maxmemory` allows, because of its container's limit.
    pub fn is_capped_by_container(&self) -> bool {
        self.limit.lock().is_capped_by_container()
    }
}
