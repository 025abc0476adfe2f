//! The frozen-node guard. A node that was stopped for so long that others may have declared it dead must not serve
//! requests before it knows whether it still owns its slots.
//!
//! The cluster's thread sends heartbeats. Before a worker executes a batch, it checks the age of the last heartbeat, by
//! a clock that also runs while the machine sleeps. If it is too old, requests wait until the coordinator has
//! checked the slots after the end of that gap.
//!
//! A write that has waited through a long gap is *late*, and never runs. Its client may have timed out, repeated it at
//! another node, and deleted the key since. No socket says when its bytes arrived, so each source of requests keeps a
//! lower bound, which it raises to [`FreezeGuard::away_until_ms`] whenever it finds no input waiting:
//!
//! ```text
//!               away until here ┐       ┌ the connection has no input waiting
//! ───────░░░░░░░░░░░░░░░░░░░░░░░┴───────┴─────────►
//!           SET: late             SET: late   SET: runs
//! ```

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Notify;

/// Milliseconds between two heartbeats of the cluster's thread.
pub const HEARTBEAT_INTERVAL_MS: u64 = 100;

/// An arrival time that is late even if the node was never away.
pub const ALWAYS_LATE_MS: u64 = 0;

/// A script that has exceeded `busy-reply-threshold` makes the writes behind it late, if it has also run for this long.
/// The node goes on gossiping meanwhile, so there may be no gap.
pub const HARMLESS_SCRIPT_MS_MAX: u64 = 2_500;

/// Holds back requests after this node was frozen, until it has checked that it still owns its slots.
#[derive(Debug)]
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
    away_until_ms: AtomicU64,
    returned: Notify,
    /// When some member last seemed to be held up.
    disrupted_ms: AtomicU64,
}

impl Default for FreezeGuard {
    fn default() -> Self {
        Self {
            gap_max_ms: AtomicU64::new(0),
            beat_ms: AtomicU64::new(0),
            gap_end_ms: AtomicU64::new(0),
            checked_ms: AtomicU64::new(0),
            opened: Notify::new(),
            long_gap_started_ms: AtomicU64::new(0),
            reported_gap_started_ms: AtomicU64::new(0),
            away_until_ms: AtomicU64::new(ALWAYS_LATE_MS + 1),
            returned: Notify::new(),
            disrupted_ms: AtomicU64::new(0),
        }
    }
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

    /// Turns the guard off, because no other node is left that could serve this node's slots or clients.
    pub fn disarm(&self) {
        self.gap_max_ms.store(0, Ordering::Release);
    }

    /// Whether requests may run at `now_boot_ms`.
    #[inline]
    pub fn may_run_requests(&self, now_boot_ms: u64) -> bool {
        self.gap_max_ms.load(Ordering::Acquire) == 0
            || !self.is_heartbeat_overdue(now_boot_ms)
                && self.gap_end_ms.load(Ordering::Acquire) <= self.checked_ms.load(Ordering::Acquire)
    }

    /// When the latest freeze (a gap in the heartbeats) ended. Returns the current time while the heartbeat is still
    /// overdue, and 0 if there was no freeze.
    pub fn gap_end_ms(&self, now_boot_ms: u64) -> u64 {
        if self.is_heartbeat_overdue(now_boot_ms) { now_boot_ms } else { self.gap_end_ms.load(Ordering::Acquire) }
    }

    /// Records a heartbeat of the cluster's thread. Returns whether the writes that are waiting have become late.
    pub fn record_heartbeat(&self, now_boot_ms: u64) -> bool {
        let was_away = self.record_absence(now_boot_ms);

        // Store the heartbeat last. Otherwise another thread could see a fresh heartbeat before the freeze is recorded.
        self.long_gap_started_ms.store(self.long_gap_start_ms(now_boot_ms), Ordering::Release);
        self.gap_end_ms.store(self.gap_end_ms(now_boot_ms), Ordering::Release);
        self.beat_ms.store(now_boot_ms, Ordering::Release);
        was_away
    }

    /// Records that the node is away, if it is, and returns that. A check of the slots that lasts as long as a long gap
    /// counts, too, because requests wait for it. Only the cluster's thread may call this.
    pub fn record_absence(&self, now_boot_ms: u64) -> bool {
        let gap_end_ms = self.gap_end_ms.load(Ordering::Acquire);
        let is_checking = gap_end_ms > self.checked_ms.load(Ordering::Acquire);
        let is_check_long = is_checking && self.is_long_gap(gap_end_ms.max(self.away_until_ms()), now_boot_ms);

        let is_away = is_check_long || self.is_long_gap(self.beat_ms.load(Ordering::Acquire), now_boot_ms);
        if is_away {
            self.away_until_ms.store(now_boot_ms, Ordering::Release);
            self.record_disruption(now_boot_ms);
            self.returned.notify_waiters();
        }
        is_away
    }

    /// The latest time at which the node is known to have been away. Writes that may have arrived earlier are late.
    #[inline]
    pub fn away_until_ms(&self) -> u64 {
        self.away_until_ms.load(Ordering::Acquire)
    }

    /// Whether the node was away after `since_ms`, also if its heartbeats have not resumed yet.
    #[inline]
    pub fn was_away_since(&self, since_ms: u64, now_boot_ms: u64) -> bool {
        self.is_long_gap(self.beat_ms.load(Ordering::Acquire), now_boot_ms) || since_ms < self.away_until_ms()
    }

    /// Waits until [`Self::away_until_ms`] differs from `seen_ms`.
    pub async fn wait_for_absence(&self, seen_ms: u64) {
        let returned = self.returned.notified();
        if self.away_until_ms() == seen_ms {
            returned.await;
        }
    }

    /// Records that some member seems to be held up, so that remote requests may be waiting at either end of a link.
    pub fn record_disruption(&self, now_boot_ms: u64) {
        self.disrupted_ms.fetch_max(now_boot_ms, Ordering::AcqRel);
    }

    /// Whether this node or another member has seemed to be held up after `since_ms`.
    pub fn was_disrupted_since(&self, since_ms: u64) -> bool {
        since_ms < self.disrupted_ms.load(Ordering::Acquire)
    }

    /// Returns `true` once for each long freeze: a gap of more than twice `gap_max_ms` between heartbeats. Other
    /// members may have declared this node dead meanwhile. The freeze is also detected before the heartbeats resume.
    pub fn take_long_gap(&self, now_boot_ms: u64) -> bool {
        let from_ms = self.long_gap_start_ms(now_boot_ms);
        self.reported_gap_started_ms.fetch_max(from_ms, Ordering::AcqRel) < from_ms
    }

    /// When the latest long gap began. 0: there was none.
    pub fn long_gap_start_ms(&self, now_boot_ms: u64) -> u64 {
        let beat_ms = self.beat_ms.load(Ordering::Acquire);
        if self.is_long_gap(beat_ms, now_boot_ms) { beat_ms } else { self.long_gap_started_ms.load(Ordering::Acquire) }
    }

    #[inline]
    fn is_long_gap(&self, from_ms: u64, to_ms: u64) -> bool {
        let gap_max_ms = self.gap_max_ms.load(Ordering::Acquire);
        gap_max_ms > 0 && to_ms > from_ms + 2 * gap_max_ms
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
    fn only_a_long_gap_makes_writes_late() {
        let guard = FreezeGuard::default();
        guard.arm(600, 10_000);
        let since_ms = guard.away_until_ms();

        assert!(!guard.record_heartbeat(11_200));
        guard.reopen_after_gap(11_200);
        assert!(!guard.was_away_since(since_ms, 11_300));

        assert!(guard.was_away_since(since_ms, 15_000), "the heartbeat has not resumed yet");
        assert!(guard.record_heartbeat(15_000));
        assert!(guard.was_away_since(since_ms, 15_001));
        assert!(!guard.was_away_since(guard.away_until_ms(), 15_001));
    }

    #[test]
    fn long_check_of_the_slots_makes_writes_late_again() {
        let guard = FreezeGuard::default();
        guard.arm(600, 10_000);

        let absences = (15_000..18_000).step_by(100).filter(|now_ms| guard.record_heartbeat(*now_ms));
        assert_eq!(Vec::from_iter(absences), [15_000, 16_300, 17_600]);
    }

    #[test]
    fn last_member_is_never_away() {
        let guard = FreezeGuard::default();
        guard.arm(600, 10_000);
        guard.disarm();
        assert!(!guard.record_heartbeat(20_000) && guard.may_run_requests(20_000));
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
