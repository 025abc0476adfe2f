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
//! The threads that write measure this themselves, after every [`STEP_BYTES`]. A replica cannot evict its owner's keys.
//! If the process has used up half of the reserve above the ceiling, it drops the slots whose effects need memory.

use std::sync::{
    OnceLock,
    atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
};

use rondache_system::os;

use super::Memory;

/// The reserve between the ceiling and the container's limit: the limit divided by this, but at least
/// `RESERVE_BYTES_MIN`. It covers the program's code, sockets, and data that arrives between two measurements.
const RESERVE_DIVISOR: u64 = 16;
const RESERVE_BYTES_MIN: u64 = 40 * 1024 * 1024;
/// The bytes that may be written between two measurements.
const STEP_BYTES: u64 = 1024 * 1024;

/// The ceiling for resident memory, and the growth since the last measurement.
#[derive(Debug, Default)]
pub(super) struct Ceiling {
    /// The ceiling, and the reserve above it, in bytes. Not set if the node has no container, or shares its process.
    bytes_and_reserve: OnceLock<(u64, u64)>,
    is_near_oom_kill: AtomicBool,
    /// The memory of the keys at the last measurement, and the bytes that were written since.
    measured_at_bytes: AtomicU64,
    written_bytes: AtomicU64,
}

impl Ceiling {
    pub(super) fn container_bytes(&self) -> Option<u64> {
        self.bytes_and_reserve.get().map(|(ceiling, reserve)| ceiling + reserve)
    }

    pub(super) fn fit(&self, container_bytes: u64) {
        let reserve = (container_bytes / RESERVE_DIVISOR).max(RESERVE_BYTES_MIN).min(container_bytes / 4);
        self.bytes_and_reserve.get_or_init(|| (container_bytes - reserve, reserve));
    }
}

impl Memory {
    /// Counts bytes that were written beyond the limit or received from an owner. After every `STEP_BYTES` it measures
    /// resident memory, wakes the compactor, and reduces an expired bonus (see `limit`).
    pub fn note_written(&self, bytes: u64) {
        let ceiling = &self.ceiling;
        let has_grown = || {
            ceiling.bytes_and_reserve.get().is_some()
                && self.key_bytes() >= ceiling.measured_at_bytes.load(Relaxed) + STEP_BYTES
        };
        if self.is_limited() && (ceiling.written_bytes.fetch_add(bytes, Relaxed) + bytes >= STEP_BYTES || has_grown()) {
            self.limit.lock().repay_bonus(ceiling.written_bytes.swap(0, Relaxed) / 2);
            self.compaction.thread.get().inspect(|thread| thread.unpark());
            self.measure_ceiling();
        }
    }

    /// Called when a buffer was resized. A large buffer leaves free pages that the allocator cannot always reuse. Near
    /// the ceiling this returns those pages to the system at once, and turns huge pages off.
    #[inline]
    pub(super) fn note_resized(&self, before: usize, now: usize) {
        if before.abs_diff(now) as u64 >= STEP_BYTES
            && let Some((allocator, (ceiling, reserve))) =
                self.allocator.get().zip(self.ceiling.bytes_and_reserve.get())
            && os::private_bytes().is_some_and(|resident| resident > ceiling - reserve)
        {
            os::allow_huge_pages(false);
            allocator.return_free_pages(true);
        }
    }

    /// Whether replicas must not grow, because the kernel would soon kill the process.
    #[inline]
    pub fn is_near_oom_kill(&self) -> bool {
        self.ceiling.is_near_oom_kill.load(Relaxed) && self.is_limited()
    }

    /// Measures resident memory, and updates `is_near_oom_kill` and the cap on the keys' memory. A lower cap applies at
    /// once. Above the ceiling it first turns huge pages off, and returns free pages to the system.
    pub(super) fn measure_ceiling(&self) {
        let Some(&(ceiling, reserve)) = self.ceiling.bytes_and_reserve.get().filter(|_| self.is_limited()) else {
            return;
        };
        // Another thread is measuring, or will at the next step.
        let Some(mut limit) = self.limit.try_lock() else { return };
        let Some(mut resident) = os::private_bytes() else { return };
        if let Some(allocator) = self.allocator.get().filter(|_| resident > ceiling) {
            // A huge page is resident as a whole, also if only a part of it is in use.
            os::allow_huge_pages(false);
            allocator.return_free_pages(true);
            resident = os::private_bytes().unwrap_or(resident);
        }
        self.ceiling.is_near_oom_kill.store(resident > ceiling + reserve / 2, Relaxed);
        let used = self.held().by_keys();
        self.ceiling.measured_at_bytes.store(used, Relaxed);
        let cap = (used + ceiling).saturating_sub(resident).max(ceiling / RESERVE_DIVISOR);
        limit.set_cap(cap);
        let in_force = self.limit_bytes.load(Relaxed).max(limit.bytes());
        self.limit_bytes.store(if limit.bytes() == 0 { 0 } else { in_force.min(cap) }, Relaxed);
    }

    /// Whether the node may hold fewer keys than `maxmemory` allows, because of its container's limit.
    pub fn is_capped(&self) -> bool {
        self.limit.lock().is_capped()
    }
}
