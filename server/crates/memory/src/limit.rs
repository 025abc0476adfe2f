//! Derives the effective memory limit from `maxmemory` and from fragmentation.
//!
//! The memory that the threads have allocated is known exactly, but the process uses more: a page stays resident as
//! long as any block in it is in use, and after evictions many pages are half empty. Usually new entries fill the gaps.
//! Where they do not, for example because values become larger, the compactor closes them. For gaps that it cannot
//! close, the limit is lowered by the excess.
//!
//! ```text
//! resident   = allocated + gaps
//! excess     = resident − tolerated, smoothed
//! limit      = maxmemory + allowance − 2 × excess
//! ```
//!
//! Evicting scattered keys frees few pages. If the limit fell because of that, it would never stop falling. So the
//! excess depends on resident memory only, which evictions hardly change. And when `maxmemory` is lowered, the memory
//! that is resident at that moment is tolerated.
//!
//! When members come or go, a node needs some megabytes to compare and copy slots, spread over many threads and small
//! blocks. A *bonus* raises the limit for that time. Afterwards the unused part of the bonus is removed at once, and
//! the rest as writes arrive. So a membership change alone evicts nothing.

use super::defrag::{START_GAP_PERCENT, UNAVOIDABLE_GAP_BYTES};

/// Resident memory up to this percentage of `maxmemory` is *tolerated*: it does not lower the effective limit.
const TOLERATED_RSS_PERCENT: u64 = 100 + START_GAP_PERCENT;

/// Up to this many bytes of an empty node's memory do not count against a small `maxmemory`.
const EXEMPT_BASELINE_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// Below this `maxmemory`, an empty node's own memory would take a large share, so it is not counted in full.
const SMALL_MAXMEMORY_BYTES: u64 = 24 * 1024 * 1024;

/// The limit never falls below this percentage of `maxmemory`.
const LIMIT_FLOOR_PERCENT: u64 = 70;

/// The amount by which resident memory exceeds its tolerated size is averaged over about this many measurements.
const SMOOTHING_TICKS: u64 = 16;

/// The limit is raised by this much when members join or leave, because comparing and copying slots needs memory. The
/// raise lasts for `REBALANCE_BONUS_TICKS` ticks after the last change of a slot.
const REBALANCE_BONUS_BYTES: u64 = 8 * 1024 * 1024;
const REBALANCE_BONUS_TICKS: u32 = 30;

/// Computes the effective memory limit.
#[derive(Debug, Default)]
pub(super) struct Limit {
    /// `maxmemory`. 0: no limit.
    maxmemory_bytes: u64,
    /// The part of the empty node's memory that does not count against a small `maxmemory`.
    empty_bytes: u64,
    resident_bytes: u64,
    tolerated_bytes: u64,
    excess_bytes: u64,
    /// Whether the node is still evicting for a lowered `maxmemory`. Meanwhile the limit is not raised for rebalancing,
    /// because keys that should be evicted would occupy the extra memory.
    is_lowering_limit: bool,
    bonus_bytes: u64,
    bonus_ticks: u32,
    /// The cap that follows from the container's limit: see `ceiling`.
    cap_bytes: Option<u64>,
}

impl Limit {
    /// Sets the memory of the node before it has any keys.
    pub(super) fn set_baseline_bytes(&mut self, bytes: u64) {
        self.empty_bytes = bytes.min(EXEMPT_BASELINE_BYTES_MAX);
        self.tolerated_bytes = self.tolerated_bytes.max(self.tolerated_bytes_min());
    }

    /// Sets `maxmemory`. A new value resets the limit's adjustments for fragmentation and rebalancing. The memory that
    /// is resident at that moment is tolerated: it does not lower the effective limit. Evictions free few pages, so
    /// after `maxmemory` is lowered, the process stays large. That would otherwise count as fragmentation, and push the
    /// limit below the new `maxmemory`.
    pub(super) fn set_maxmemory(&mut self, bytes: u64) {
        if bytes != self.maxmemory_bytes {
            self.is_lowering_limit = self.maxmemory_bytes == 0 || bytes < self.maxmemory_bytes;
            self.maxmemory_bytes = bytes;
            self.excess_bytes = 0;
            self.bonus_bytes = 0;
            self.tolerated_bytes = self.resident_bytes.max(self.tolerated_bytes_min());
        }
    }

    /// Updates the moving average of resident memory beyond the tolerated size. Called once per tick. The average
    /// does not grow for gaps that are being closed, however slowly.
    pub(super) fn record_resident(&mut self, resident_bytes: u64, is_defragmenting: bool) {
        self.resident_bytes = resident_bytes;
        // When resident memory falls, lower the tolerated size with it. Leave 1/32 for small fluctuations.
        let lowered = self.tolerated_bytes.min(resident_bytes + resident_bytes / 32);
        self.tolerated_bytes = lowered.max(self.tolerated_bytes_min());
        let excess = resident_bytes.saturating_sub(self.tolerated_bytes);
        let excess = if is_defragmenting { excess.min(self.excess_bytes) } else { excess };
        self.excess_bytes = (self.excess_bytes * (SMOOTHING_TICKS - 1) + excess) / SMOOTHING_TICKS;
    }

    /// Raises the limit by `REBALANCE_BONUS_BYTES` if the node is more than three quarters full, unless it is still
    /// evicting for a lowered `maxmemory`.
    pub(super) fn grant_rebalance_bonus(&mut self, used_bytes: u64) {
        if used_bytes > self.maxmemory_bytes / 4 * 3 && !self.is_lowering_limit {
            self.bonus_bytes = REBALANCE_BONUS_BYTES;
            self.bonus_ticks = REBALANCE_BONUS_TICKS;
        }
    }

    /// Records that the effective limit, which falls in steps, has reached its target.
    pub(super) fn finish_lowering(&mut self) {
        self.is_lowering_limit = false;
    }

    pub(super) fn prolong_rebalance_bonus(&mut self) {
        if self.bonus_ticks > 0 {
            self.bonus_ticks = REBALANCE_BONUS_TICKS;
        }
    }

    /// Whether the limit is temporarily raised for rebalancing.
    pub(super) fn has_timed_adjustment(&self) -> bool {
        self.bonus_ticks > 0
    }

    /// Counts down how long the limit stays raised for rebalancing. Afterwards, takes back the unused extra memory.
    pub(super) fn tick_rebalance_bonus(&mut self, needed_bytes: u64) {
        self.bonus_ticks = self.bonus_ticks.saturating_sub(1);
        self.shrink_expired_bonus(self.uncapped_bytes().saturating_sub(needed_bytes));
    }

    pub(super) fn shrink_expired_bonus(&mut self, bytes: u64) {
        if self.bonus_ticks == 0 {
            self.bonus_bytes = self.bonus_bytes.saturating_sub(bytes).min(REBALANCE_BONUS_BYTES / 2);
        }
    }

    pub(super) fn set_container_cap(&mut self, bytes: u64) {
        self.cap_bytes = Some(bytes);
    }

    pub(super) fn is_capped_by_container(&self) -> bool {
        self.bytes() < self.uncapped_bytes()
    }

    /// The limit for the threads' allocated memory. 0: no limit.
    pub(super) fn bytes(&self) -> u64 {
        self.uncapped_bytes().min(self.cap_bytes.unwrap_or(u64::MAX))
    }

    /// `maxmemory` minus the memory that the empty node uses. `None`: no limit.
    pub(super) fn bytes_for_keys(&self) -> Option<u64> {
        let bytes = Some(self.maxmemory_bytes).filter(|bytes| *bytes > 0)?;
        Some((bytes + self.exempt_baseline_bytes(bytes)).saturating_sub(self.empty_bytes))
    }

    fn uncapped_bytes(&self) -> u64 {
        if self.maxmemory_bytes == 0 {
            return 0;
        }
        let least = self.maxmemory_bytes / 100 * LIMIT_FLOOR_PERCENT;
        self.maxmemory_bytes.saturating_sub(2 * self.excess_bytes).max(least)
            + self.exempt_baseline_bytes(self.maxmemory_bytes)
            + self.bonus_bytes
    }

    /// The limit if `maxmemory` were multiplied by a factor. `None`: no limit.
    pub(super) fn bytes_if_scaled_by(&self, factor: f64) -> Option<f64> {
        let nominal = |bytes: f64| bytes + self.exempt_baseline_bytes(bytes as u64) as f64;
        let maxmemory = Some(self.maxmemory_bytes as f64).filter(|bytes| *bytes > 0.0)?;
        Some(self.bytes() as f64 * nominal(maxmemory * factor) / nominal(maxmemory))
    }

    /// How much of the empty node's own memory does not count against a small `maxmemory`. This exemption shrinks
    /// gradually, to 0 when `maxmemory` reaches `SMALL_MAXMEMORY_BYTES`. If it ended abruptly there, raising
    /// `maxmemory` a little could lower the effective limit.
    fn exempt_baseline_bytes(&self, maxmemory_bytes: u64) -> u64 {
        self.empty_bytes.min(SMALL_MAXMEMORY_BYTES.saturating_sub(maxmemory_bytes))
    }

    /// The amount of resident memory up to which the limit is never lowered for fragmentation.
    fn tolerated_bytes_min(&self) -> u64 {
        self.maxmemory_bytes / 100 * TOLERATED_RSS_PERCENT + self.empty_bytes + self.bonus_bytes + UNAVOIDABLE_GAP_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn limit(maxmemory: u64) -> Limit {
        let mut limit = Limit::default();
        limit.set_baseline_bytes(6 * MIB);
        limit.set_maxmemory(maxmemory);
        limit
    }

    #[test]
    fn usual_fragmentation_leaves_the_limit_alone() {
        let mut limit = limit(100 * MIB);
        for resident in [20, 60, 100, 108, 109, 107] {
            limit.record_resident(resident * MIB, false);
            assert_eq!(limit.bytes(), 100 * MIB);
        }
    }

    #[test]
    fn a_lower_maxmemory_asks_for_no_more_than_the_difference() {
        let mut limit = limit(100 * MIB);
        limit.record_resident(110 * MIB, false);
        limit.set_maxmemory(50 * MIB);
        // Evictions free few pages at first. New entries fill the gaps, and older pages become empty.
        for resident in (60..=110).rev() {
            limit.record_resident(resident * MIB, false);
            assert_eq!(limit.bytes(), 50 * MIB);
        }
        // Memory that was returned to the system is not tolerated again.
        (0..100).for_each(|_| limit.record_resident(70 * MIB, false));
        assert!(limit.bytes() < 45 * MIB);
    }

    #[test]
    fn bonus_waits_until_a_first_or_lower_limit_is_reached() {
        for before in [0, 100 * MIB] {
            let mut limit = limit(before);
            limit.set_maxmemory(50 * MIB);
            limit.grant_rebalance_bonus(90 * MIB);
            assert_eq!(limit.bytes(), 50 * MIB);
            limit.finish_lowering();
            limit.grant_rebalance_bonus(50 * MIB);
            assert_eq!(limit.bytes(), 50 * MIB + REBALANCE_BONUS_BYTES);
        }
    }

    #[test]
    fn excess_lowers_the_limit_slowly_and_within_bounds() {
        let mut limit = limit(100 * MIB);
        // 10 MiB more than tolerated.
        limit.record_resident(120 * MIB, false);
        assert!((98 * MIB..100 * MIB).contains(&limit.bytes()));
        (0..200).for_each(|_| limit.record_resident(120 * MIB, false));
        assert!((79 * MIB..82 * MIB).contains(&limit.bytes()), "{}", limit.bytes());
        (0..200).for_each(|_| limit.record_resident(500 * MIB, false));
        assert_eq!(limit.bytes(), 70 * MIB);
        (0..500).for_each(|_| limit.record_resident(100 * MIB, false));
        assert!(limit.bytes() > 99 * MIB);
    }

    #[test]
    fn gaps_that_are_being_closed_cost_no_keys() {
        let mut limit = limit(100 * MIB);
        (0..200).for_each(|_| limit.record_resident(200 * MIB, true));
        assert_eq!(limit.bytes(), 100 * MIB);
    }

    #[test]
    fn empty_node_counts_only_against_large_limits() {
        assert_eq!([1, 20, 22, 24, 32].map(|mib| limit(mib * MIB).bytes() / MIB), [5, 24, 24, 24, 32]);
    }

    #[test]
    fn without_maxmemory_there_is_no_limit() {
        let mut limit = limit(0);
        limit.record_resident(1000 * MIB, false);
        assert_eq!(limit.bytes(), 0);
    }
}
