//! Decides when the compactor moves blocks out of half-empty pages.
//!
//! Eviction frees no page while a single block of it stays in use. The free space in such pages is the *gaps*.
//!
//! ```text
//!        gaps above 4 % of the keys on a full node, or above an eighth on any
//! Off ────────────────────────────────────────────────────────────────────────► Running
//!  ▲  ◄──────────────────── a pass ends with gaps below 2 % ─────────────────────  │
//!  └── after 10 s, or 2 % more gaps ── Stuck ◄── passes that neither move nor free ─┘
//! ```
//! A run ends only with a pass, because a page is free only when its last block has left.

use rondache_protocol::time::BootTime;
use rondache_store::compact::{ADDRESS_STRIPES, CompactionWork};

/// A full node defragments from this share of gaps on, in percent of the keys' memory, down to the second share.
pub(crate) const START_GAP_PERCENT: u64 = 4;
const STOP_GAP_PERCENT: u64 = 2;
/// These gaps are tolerated in addition, because each size class of the allocator has a few partly filled pages.
pub(crate) const UNAVOIDABLE_GAP_BYTES: u64 = 2 * 1024 * 1024;

/// Any node defragments if the gaps exceed these bytes plus the keys' memory divided by this.
const SPARSE_FROM_BYTES: u64 = 6 * 1024 * 1024;
const SPARSE_FROM_DIVISOR: u64 = 8;

/// A pass is fruitless if it neither moves nor frees as many bytes as its stripe's gaps divided by this.
const FRUITLESS_DIVISOR: u64 = 16;
/// The gaps count as stuck after this many fruitless passes in a row, and are then tolerated for this long.
const FRUITLESS_PASSES_MAX: u8 = 3;
const RETRY_DELAY_MS: u64 = 10_000;

/// The memory at one moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Heap {
    pub(crate) key_bytes: u64,
    pub(crate) gap_bytes: u64,
    /// The limit of the keys. `u64::MAX`: none.
    pub(crate) limit_bytes: u64,
}

impl Heap {
    fn percent_of_keys(self, percent: u64) -> u64 {
        self.key_bytes / 100 * percent
    }

    fn needs_defragmentation(self) -> bool {
        let headroom_bytes = self.limit_bytes.saturating_sub(self.key_bytes);
        let gaps_beyond_limit = self.gap_bytes.saturating_sub(headroom_bytes);

        gaps_beyond_limit > UNAVOIDABLE_GAP_BYTES + self.percent_of_keys(START_GAP_PERCENT) || self.is_sparse()
    }

    /// Whether the gaps are large beside the keys.
    pub(crate) fn is_sparse(self) -> bool {
        self.gap_bytes > SPARSE_FROM_BYTES + self.key_bytes / SPARSE_FROM_DIVISOR
    }
}

/// The state of defragmentation.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Defragmentation {
    #[default]
    Off,
    Running(Pass),
    /// These gaps are between blocks that cannot be moved, such as those of large collections.
    Stuck {
        gap_bytes: u64,
        until: BootTime,
    },
}

/// The running pass.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pass {
    gap_bytes_before: u64,
    moved_bytes: u64,
    fruitless_before: u8,
}

impl Defragmentation {
    pub(crate) fn is_running(self) -> bool {
        matches!(self, Self::Running(_))
    }

    /// The state after the compactor has done `work`.
    pub(crate) fn next(self, heap: Heap, work: CompactionWork, now: BootTime) -> Self {
        match self {
            Self::Running(mut pass) => {
                pass.moved_bytes += work.moved_bytes;
                if work.passes == 0 { Self::Running(pass) } else { Self::after_pass(pass, heap, now) }
            }
            Self::Stuck { gap_bytes, until }
                if now < until && heap.gap_bytes <= gap_bytes + heap.percent_of_keys(STOP_GAP_PERCENT) =>
            {
                self
            }
            _ if heap.needs_defragmentation() => Self::begin_pass(heap, 0),
            _ => Self::Off,
        }
    }

    fn begin_pass(heap: Heap, fruitless_before: u8) -> Self {
        Self::Running(Pass { gap_bytes_before: heap.gap_bytes, moved_bytes: 0, fruitless_before })
    }

    fn after_pass(pass: Pass, heap: Heap, now: BootTime) -> Self {
        let freed_bytes = pass.gap_bytes_before.saturating_sub(heap.gap_bytes);
        let gain_bytes_min = heap.gap_bytes / ADDRESS_STRIPES as u64 / FRUITLESS_DIVISOR;
        let fruitless = if freed_bytes.max(pass.moved_bytes) < gain_bytes_min { pass.fruitless_before + 1 } else { 0 };

        if heap.gap_bytes <= UNAVOIDABLE_GAP_BYTES + heap.percent_of_keys(STOP_GAP_PERCENT) {
            Self::Off
        } else if fruitless == FRUITLESS_PASSES_MAX {
            Self::Stuck { gap_bytes: heap.gap_bytes, until: now + RETRY_DELAY_MS }
        } else {
            Self::begin_pass(heap, fruitless)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn heap(key_mib: u64, gap_mib: u64) -> Heap {
        Heap { key_bytes: key_mib * MIB, gap_bytes: gap_mib * MIB, limit_bytes: 200 * MIB }
    }

    fn work(passes: u64, moved_bytes: u64) -> CompactionWork {
        CompactionWork { passes, moved_bytes, ..CompactionWork::default() }
    }

    #[test]
    fn small_gaps_matter_only_on_a_full_node() {
        let starts = |heap| Defragmentation::Off.next(heap, work(0, 0), BootTime::ZERO).is_running();
        assert!(!starts(heap(200, 9)) && starts(heap(200, 11)));
        assert!(!starts(heap(160, 25)) && starts(heap(160, 27)));
    }

    #[test]
    fn run_ends_well_below_its_start_and_only_with_a_pass() {
        let running = Defragmentation::Off.next(heap(200, 11), work(0, 0), BootTime::ZERO);
        assert!(running.next(heap(200, 7), work(1, MIB), BootTime::ZERO).is_running());
        assert!(running.next(heap(200, 5), work(0, MIB), BootTime::ZERO).is_running());
        assert!(!running.next(heap(200, 5), work(1, MIB), BootTime::ZERO).is_running());
    }

    #[test]
    fn stuck_gaps_are_tolerated_until_they_grow_or_time_has_passed() {
        let after_passes = |moved_bytes| {
            (0..10)
                .fold(Defragmentation::Off, |state, _| state.next(heap(200, 25), work(1, moved_bytes), BootTime::ZERO))
        };
        assert!(after_passes(MIB).is_running());

        let stuck = after_passes(1000);
        assert!(!stuck.next(heap(200, 28), work(0, 0), BootTime::from_ms(RETRY_DELAY_MS - 1)).is_running());
        assert!(stuck.next(heap(200, 30), work(0, 0), BootTime::ZERO).is_running());
        assert!(stuck.next(heap(200, 25), work(0, 0), BootTime::from_ms(RETRY_DELAY_MS)).is_running());
    }
}
