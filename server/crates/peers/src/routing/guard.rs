//! The frozen-node guard. A node that was stopped for so long that others may have declared it dead must not serve
//! requests before it knows whether it still owns its slots.
//!
//! The cluster's thread sends heartbeats. Before a worker executes a batch, it checks the age of the last heartbeat, by
//! a clock that also runs while the machine sleeps. If it is too old, requests wait until the coordinator has
//! checked the slots after the end of that gap.
//!
//! A write that has waited through a long gap is *late*, and never runs. Its client may have timed out, repeated it at
//! another node, and deleted the key since. No socket says when its bytes arrived, so each source of requests keeps a
//! lower bound, which it raises to [`FreezeGuard::away_until`] whenever it finds no input waiting:
//!
//! ```text
//!               away until here ┐       ┌ the connection has no input waiting
//! ───────░░░░░░░░░░░░░░░░░░░░░░░┴───────┴─────────►
//!           SET: late             SET: late   SET: runs
//! ```

use std::sync::atomic::{AtomicU64, Ordering};

use rondache_protocol::time::{AtomicBootTime, BootTime};
use tokio::sync::Notify;

/// Milliseconds between two heartbeats of the cluster's thread.
pub const HEARTBEAT_INTERVAL_MS: u64 = 100;

/// An arrival time that is late even if the node was never away.
pub const ALWAYS_LATE: BootTime = BootTime::ZERO;

/// A script that has exceeded `busy-reply-threshold` makes the writes behind it late, if it has also run for this long.
/// The node goes on gossiping meanwhile, so there may be no gap.
pub const HARMLESS_SCRIPT_MS_MAX: u64 = 2_500;

/// Holds back requests after this node was frozen, until it has checked that it still owns its slots.
#[derive(Debug)]
pub struct FreezeGuard {
    /// The highest allowed age of a heartbeat in ms. 0: the guard is off, as on a single node.
    gap_max_ms: AtomicU64,
    /// The time of the last heartbeat, by the boot-time clock in ms.
    beat_at: AtomicBootTime,
    /// When the heartbeats last resumed after a freeze. Requests wait until `checked_at` has caught up with this, which
    /// means that slot ownership was checked again.
    gap_end: AtomicBootTime,
    checked_at: AtomicBootTime,
    opened: Notify,
    /// When the latest long freeze (over twice `gap_max_ms`) began: the time of the last heartbeat before it.
    /// `reported_gap_started_at` is the start of the last long freeze that `take_long_gap` has reported.
    long_gap_started_at: AtomicBootTime,
    reported_gap_started_at: AtomicBootTime,
    away_until: AtomicBootTime,
    returned: Notify,
    /// When some member last seemed to be held up.
    disrupted_at: AtomicBootTime,
}

impl Default for FreezeGuard {
    fn default() -> Self {
        Self {
            gap_max_ms: AtomicU64::new(0),
            beat_at: AtomicBootTime::new(BootTime::ZERO),
            gap_end: AtomicBootTime::new(BootTime::ZERO),
            checked_at: AtomicBootTime::new(BootTime::ZERO),
            opened: Notify::new(),
            long_gap_started_at: AtomicBootTime::new(BootTime::ZERO),
            reported_gap_started_at: AtomicBootTime::new(BootTime::ZERO),
            away_until: AtomicBootTime::new(ALWAYS_LATE + 1),
            returned: Notify::new(),
            disrupted_at: AtomicBootTime::new(BootTime::ZERO),
        }
    }
}

impl FreezeGuard {
    /// Turns the guard on. From now on, requests are held back after more than `gap_max_ms` without a heartbeat.
    pub fn arm(&self, gap_max_ms: u64, now: BootTime) {
        // Reset the heartbeat only if the guard was off. Otherwise a call right after a freeze would hide that freeze.
        if self.gap_max_ms.load(Ordering::Acquire) == 0 {
            self.beat_at.store(now, Ordering::Relaxed);
        }
        self.gap_max_ms.store(gap_max_ms.max(1), Ordering::Release);
    }

    /// Turns the guard off, because no other node is left that could serve this node's slots or clients.
    pub fn disarm(&self) {
        self.gap_max_ms.store(0, Ordering::Release);
    }

    /// Whether requests may run at `now`.
    #[inline]
    pub fn may_run_requests(&self, now: BootTime) -> bool {
        self.gap_max_ms.load(Ordering::Acquire) == 0
            || !self.is_heartbeat_overdue(now)
                && self.gap_end.load(Ordering::Acquire) <= self.checked_at.load(Ordering::Acquire)
    }

    /// When the latest freeze (a gap in the heartbeats) ended. Returns the current time while the heartbeat is still
    /// overdue, and 0 if there was no freeze.
    pub fn gap_end(&self, now: BootTime) -> BootTime {
        if self.is_heartbeat_overdue(now) { now } else { self.gap_end.load(Ordering::Acquire) }
    }

    /// Records a heartbeat of the cluster's thread. Returns whether the writes that are waiting have become late.
    pub fn record_heartbeat(&self, now: BootTime) -> bool {
        let was_away = self.record_absence(now);

        // Store the heartbeat last. Otherwise another thread could see a fresh heartbeat before the freeze is recorded.
        self.long_gap_started_at.store(self.long_gap_start(now), Ordering::Release);
        self.gap_end.store(self.gap_end(now), Ordering::Release);
        self.beat_at.store(now, Ordering::Release);
        was_away
    }

    /// Records that the node is away, if it is, and returns that. A check of the slots that lasts as long as a long gap
    /// counts, too, because requests wait for it. Only the cluster's thread may call this.
    pub fn record_absence(&self, now: BootTime) -> bool {
        let gap_end = self.gap_end.load(Ordering::Acquire);
        let is_checking = gap_end > self.checked_at.load(Ordering::Acquire);
        let is_check_long = is_checking && self.is_long_gap(gap_end.max(self.away_until()), now);

        let is_away = is_check_long || self.is_long_gap(self.beat_at.load(Ordering::Acquire), now);
        if is_away {
            self.away_until.store(now, Ordering::Release);
            self.record_disruption(now);
            self.returned.notify_waiters();
        }
        is_away
    }

    /// The latest time at which the node is known to have been away. Writes that may have arrived earlier are late.
    #[inline]
    pub fn away_until(&self) -> BootTime {
        self.away_until.load(Ordering::Acquire)
    }

    /// Whether the node was away after `since`, also if its heartbeats have not resumed yet.
    #[inline]
    pub fn was_away_since(&self, since: BootTime, now: BootTime) -> bool {
        self.is_long_gap(self.beat_at.load(Ordering::Acquire), now) || since < self.away_until()
    }

    /// Waits until [`Self::away_until`] differs from `seen`.
    pub async fn wait_for_absence(&self, seen: BootTime) {
        let returned = self.returned.notified();
        if self.away_until() == seen {
            returned.await;
        }
    }

    /// Records that some member seems to be held up, so that remote requests may be waiting at either end of a link.
    pub fn record_disruption(&self, now: BootTime) {
        self.disrupted_at.fetch_max(now, Ordering::AcqRel);
    }

    /// Whether this node or another member has seemed to be held up after `since`.
    pub fn was_disrupted_since(&self, since: BootTime) -> bool {
        since < self.disrupted_at.load(Ordering::Acquire)
    }

    /// Returns `true` once for each long freeze: a gap of more than twice `gap_max_ms` between heartbeats. Other
    /// members may have declared this node dead meanwhile. The freeze is also detected before the heartbeats resume.
    pub fn take_long_gap(&self, now: BootTime) -> bool {
        let from = self.long_gap_start(now);
        self.reported_gap_started_at.fetch_max(from, Ordering::AcqRel) < from
    }

    /// When the latest long gap began. 0: there was none.
    pub fn long_gap_start(&self, now: BootTime) -> BootTime {
        let beat_at = self.beat_at.load(Ordering::Acquire);
        if self.is_long_gap(beat_at, now) { beat_at } else { self.long_gap_started_at.load(Ordering::Acquire) }
    }

    #[inline]
    fn is_long_gap(&self, from: BootTime, to: BootTime) -> bool {
        let gap_max_ms = self.gap_max_ms.load(Ordering::Acquire);
        gap_max_ms > 0 && to > from + 2 * gap_max_ms
    }

    /// Lets requests run again, once the node has checked its slots after the freeze that ended at `gap_end`. If
    /// there was a later freeze, requests keep waiting. Call it on every tick, except while the slots are being
    /// checked.
    pub fn reopen_after_gap(&self, gap_end: BootTime) {
        self.checked_at.store(gap_end, Ordering::Release);
        self.opened.notify_waiters();
    }

    /// Waits until requests may run.
    pub async fn wait_open(&self) {
        while !self.may_run_requests(rondache_system::clock::boot_time()) {
            self.opened.notified().await;
        }
    }

    /// Whether the last beat is so old that the node may have been failed over.
    #[inline]
    fn is_heartbeat_overdue(&self, now: BootTime) -> bool {
        let gap_max_ms = self.gap_max_ms.load(Ordering::Acquire);
        gap_max_ms > 0 && now.ms_since(self.beat_at.load(Ordering::Acquire)) > gap_max_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at_ms(ms: u64) -> BootTime {
        BootTime::from_ms(ms)
    }

    #[test]
    fn guard_of_a_single_node_is_always_open() {
        let guard = FreezeGuard::default();
        assert!(guard.may_run_requests(BootTime::ZERO) && guard.may_run_requests(at_ms(1_000_000)));
    }

    #[test]
    fn worker_that_runs_first_after_a_freeze_closes_the_guard() {
        let guard = FreezeGuard::default();
        guard.arm(1200, at_ms(10_000));
        assert!(guard.may_run_requests(at_ms(11_200)));
        assert!(!guard.may_run_requests(at_ms(11_201)));
        guard.record_heartbeat(at_ms(11_202));
        assert!(!guard.may_run_requests(at_ms(11_203)), "a fresh beat alone opens nothing");
        guard.reopen_after_gap(guard.gap_end(at_ms(11_203)));
        assert!(guard.may_run_requests(at_ms(11_204)));
    }

    #[test]
    fn long_gap_is_taken_once_whether_the_heartbeat_comes_first_or_not() {
        let guard = FreezeGuard::default();
        guard.arm(600, at_ms(10_000));
        assert!(!guard.take_long_gap(at_ms(11_200)) && guard.take_long_gap(at_ms(15_000)));
        guard.record_heartbeat(at_ms(15_001));
        assert!(!guard.take_long_gap(at_ms(15_002)));
        guard.record_heartbeat(at_ms(20_000));
        assert!(guard.take_long_gap(at_ms(20_001)) && !guard.take_long_gap(at_ms(20_002)));
    }

    #[test]
    fn only_a_long_gap_makes_writes_late() {
        let guard = FreezeGuard::default();
        guard.arm(600, at_ms(10_000));
        let since = guard.away_until();

        assert!(!guard.record_heartbeat(at_ms(11_200)));
        guard.reopen_after_gap(at_ms(11_200));
        assert!(!guard.was_away_since(since, at_ms(11_300)));

        assert!(guard.was_away_since(since, at_ms(15_000)), "the heartbeat has not resumed yet");
        assert!(guard.record_heartbeat(at_ms(15_000)));
        assert!(guard.was_away_since(since, at_ms(15_001)));
        assert!(!guard.was_away_since(guard.away_until(), at_ms(15_001)));
    }

    #[test]
    fn long_check_of_the_slots_makes_writes_late_again() {
        let guard = FreezeGuard::default();
        guard.arm(600, at_ms(10_000));

        let absences = (15_000..18_000).step_by(100).map(at_ms).filter(|now| guard.record_heartbeat(*now));
        assert_eq!(Vec::from_iter(absences), [15_000, 16_300, 17_600].map(at_ms));
    }

    #[test]
    fn last_member_is_never_away() {
        let guard = FreezeGuard::default();
        guard.arm(600, at_ms(10_000));
        guard.disarm();
        assert!(!guard.record_heartbeat(at_ms(20_000)) && guard.may_run_requests(at_ms(20_000)));
    }

    #[test]
    fn view_change_after_a_freeze_does_not_hide_the_gap() {
        let guard = FreezeGuard::default();
        guard.arm(1200, at_ms(10_000));
        guard.arm(1200, at_ms(20_000));
        assert!(!guard.may_run_requests(at_ms(20_000)));
    }

    #[test]
    fn check_after_an_earlier_gap_does_not_open_the_guard() {
        let guard = FreezeGuard::default();
        guard.arm(1200, at_ms(10_000));
        guard.record_heartbeat(at_ms(15_000));
        guard.record_heartbeat(at_ms(20_000));
        guard.reopen_after_gap(at_ms(15_000));
        assert!(!guard.may_run_requests(at_ms(20_000)));
    }
}
