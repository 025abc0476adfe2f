//! The frozen-node guard. A node that was stopped for so long that others may have declared it dead must not serve
//! requests before it knows whether it still owns its slots.
//!
//! The cluster's thread sends heartbeats. Before a worker executes a batch, it checks the age of the last heartbeat, by
//! a clock that also runs while the machine sleeps. If it is too old, requests wait until the coordinator has
//! checked the slots after the end of that gap.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Notify;

/// Milliseconds between two heartbeats of the cluster's thread.
pub const HEARTBEAT_INTERVAL_MS: u64 = 100;

/// Holds back requests after this node was frozen, until it has checked that it still owns its slots.
#[derive(Debug, Default)]
pub struct FreezeGuard {
    /// The highest allowed age of a heartbeat in ms. 0: the guard is off, as on a single node.
    gap_max_ms: AtomicU64,
    /// The time of the last heartbeat, by the boot-time clock in ms.
    beat_ms: AtomicU64,
    /// When the heartbeats last resumed after a freeze. Requests wait until `checked_ms` has caught up with this, which
    /// means that slot ownership was checked again.
    gap_end_ms: AtomicU64,
    checked_ms: AtomicU64,
    opened: Notify,
    /// When the latest long freeze (over twice `gap_max_ms`) began: the time of the last heartbeat before it.
    /// `reported_gap_started_ms` is the start of the last long freeze that `take_long_gap` has reported.
    long_gap_started_ms: AtomicU64,
    reported_gap_started_ms: AtomicU64,
}

impl FreezeGuard {
    /// Turns the guard on. From now on, requests are held back after more than `gap_max_ms` without a heartbeat.
    pub fn arm(&self, gap_max_ms: u64, now_boot_ms: u64) {
        // Reset the heartbeat only if the guard was off. Otherwise a call right after a freeze would hide that freeze.
        if self.gap_max_ms.load(Ordering::Acquire) == 0 {
            self.beat_ms.store(now_boot_ms, Ordering::Relaxed);
        }
        self.gap_max_ms.store(gap_max_ms.max(1), Ordering::Release);
    }

    /// Whether requests may run at `now_boot_ms`.
    #[inline]
    #[must_use]
    pub fn may_run_requests(&self, now_boot_ms: u64) -> bool {
        self.gap_max_ms.load(Ordering::Acquire) == 0
            || !self.is_heartbeat_overdue(now_boot_ms)
                && self.gap_end_ms.load(Ordering::Acquire) <= self.checked_ms.load(Ordering::Acquire)
    }

    /// When the latest freeze (a gap in the heartbeats) ended. Returns the current time while the heartbeat is still
    /// overdue, and 0 if there was no freeze.
    #[must_use]
    pub fn gap_end_ms(&self, now_boot_ms: u64) -> u64 {
        if self.is_heartbeat_overdue(now_boot_ms) { now_boot_ms } else { self.gap_end_ms.load(Ordering::Acquire) }
    }

    /// Records a heartbeat of the cluster's thread.
    pub fn record_heartbeat(&self, now_boot_ms: u64) {
        // Store the heartbeat last. Otherwise another thread could see a fresh heartbeat before the freeze is recorded.
        self.long_gap_started_ms.store(self.long_gap_start_ms(now_boot_ms), Ordering::Release);
        self.gap_end_ms.store(self.gap_end_ms(now_boot_ms), Ordering::Release);
        self.beat_ms.store(now_boot_ms, Ordering::Release);
    }

    /// Returns `true` once for each long freeze: a gap of more than twice `gap_max_ms` between heartbeats. Other
    /// members may have declared this node dead meanwhile. The freeze is also detected before the heartbeats resume.
    #[must_use]
    pub fn take_long_gap(&self, now_boot_ms: u64) -> bool {
        let from_ms = self.long_gap_start_ms(now_boot_ms);
        self.reported_gap_started_ms.fetch_max(from_ms, Ordering::AcqRel) < from_ms
    }

    fn long_gap_start_ms(&self, now_boot_ms: u64) -> u64 {
        let (gap_max_ms, beat_ms) = (self.gap_max_ms.load(Ordering::Acquire), self.beat_ms.load(Ordering::Acquire));
        let is_in_gap = gap_max_ms > 0 && now_boot_ms > beat_ms + 2 * gap_max_ms;
        if is_in_gap { beat_ms } else { self.long_gap_started_ms.load(Ordering::Acquire) }
    }

    /// Lets requests run again, once the node has checked its slots after the freeze that ended at `gap_end_ms`. If
    /// there was a later freeze, requests keep waiting. Call it on every tick, except while the slots are being
    /// checked.
    pub fn reopen_after_gap(&self, gap_end_ms: u64) {
        self.checked_ms.store(gap_end_ms, Ordering::Release);
        self.opened.notify_waiters();
    }

    /// Waits until requests may run.
    pub async fn wait_open(&self) {
        while !self.may_run_requests(rondache_system::clock::boot_ms()) {
            self.opened.notified().await;
        }
    }

    /// Whether the last beat is so old that the node may have been failed over.
    #[inline]
    fn is_heartbeat_overdue(&self, now_boot_ms: u64) -> bool {
        let gap_max_ms = self.gap_max_ms.load(Ordering::Acquire);
        gap_max_ms > 0 && now_boot_ms.saturating_sub(self.beat_ms.load(Ordering::Acquire)) > gap_max_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guard_of_a_single_node_is_always_open() {
        let guard = FreezeGuard::default();
        assert!(guard.may_run_requests(0) && guard.may_run_requests(1_000_000));
    }

    #[test]
    fn worker_that_runs_first_after_a_freeze_closes_the_guard() {
        let guard = FreezeGuard::default();
        guard.arm(1200, 10_000);
        assert!(guard.may_run_requests(11_200));
        assert!(!guard.may_run_requests(11_201));
        guard.record_heartbeat(11_202);
        assert!(!guard.may_run_requests(11_203), "a fresh beat alone opens nothing");
        guard.reopen_after_gap(guard.gap_end_ms(11_203));
        assert!(guard.may_run_requests(11_204));
    }

    #[test]
    fn long_gap_is_taken_once_whether_the_heartbeat_comes_first_or_not() {
        let guard = FreezeGuard::default();
        guard.arm(600, 10_000);
        assert!(!guard.take_long_gap(11_200) && guard.take_long_gap(15_000));
        guard.record_heartbeat(15_001);
        assert!(!guard.take_long_gap(15_002));
        guard.record_heartbeat(20_000);
        assert!(guard.take_long_gap(20_001) && !guard.take_long_gap(20_002));
    }

    #[test]
    fn view_change_after_a_freeze_does_not_hide_the_gap() {
        let guard = FreezeGuard::default();
        guard.arm(1200, 10_000);
        guard.arm(1200, 20_000);
        assert!(!guard.may_run_requests(20_000));
    }

    #[test]
    fn check_after_an_earlier_gap_does_not_open_the_guard() {
        let guard = FreezeGuard::default();
        guard.arm(1200, 10_000);
        guard.record_heartbeat(15_000);
        guard.record_heartbeat(20_000);
        guard.reopen_after_gap(15_000);
        assert!(!guard.may_run_requests(20_000));
    }
}
