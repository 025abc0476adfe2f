//! Counts the time in which writes have waited for background work.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use rondache_system::clock;

/// A deferred write is tried again after a millisecond, which timers round up.
const RETRY_DELAY_NS: u64 = 2_000_000;

/// The waits of writes, by their cause.
#[derive(Debug, Default)]
pub struct WriteWaits {
    /// For defragmentation, near the container's memory limit.
    pub container_limit: WaitTime,
    /// For the compression of kept keys, which are at their limit.
    pub kept_keys: WaitTime,
    /// For the memory of removed keys, on a full node.
    pub freeing: WaitTime,
}

/// The time in which at least one write has waited.
#[derive(Debug, Default)]
pub struct WaitTime {
    total_ns: AtomicU64,
    /// The end of the latest wait. Waits that overlap count once.
    counted_until_ns: AtomicU64,
}

impl WaitTime {
    /// The time since the node's start.
    pub fn total(&self) -> Duration {
        Duration::from_nanos(self.total_ns.load(Relaxed))
    }

    /// Counts a wait between two values of [`clock::monotonic_ns`].
    pub(crate) fn count(&self, from_ns: u64, until_ns: u64) {
        let counted_until_ns = self.counted_until_ns.fetch_max(until_ns, Relaxed);
        self.total_ns.fetch_add(until_ns.saturating_sub(from_ns.max(counted_until_ns)), Relaxed);
    }

    /// Counts the wait of a write from now until its next attempt.
    pub(crate) fn count_deferral(&self) {
        let now_ns = clock::monotonic_ns();
        self.count(now_ns, now_ns + RETRY_DELAY_NS);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_waits_count_once() {
        let time = WaitTime::default();
        for (from_ns, until_ns) in [(100, 110), (105, 120), (106, 108), (200, 203)] {
            time.count(from_ns, until_ns);
        }
        assert_eq!(time.total(), Duration::from_nanos(23));
    }
}
