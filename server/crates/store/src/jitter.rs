//! TTL jitter: spreads the deadlines of keys that were written together.
//!
//! If an application fills its cache at once and with one TTL, all keys expire at once, and the origin has to serve the
//! whole load again. Shortening each TTL by a random share spreads the reloads over time. A TTL is never lengthened,
//! because its writer relies on the limit.
//!
//! Jitter is applied once, before the effect is recorded, so that all replicas have the same deadline.

use crate::{
    entry::{EntryRef, Marks},
    object::Kind,
    util::number,
};

/// Shorter values get jitter only if the operator has named their keys. They may be markers, counters or locks, whose
/// writer relies on the whole TTL.
pub const JITTERED_VALUE_LEN_MIN: usize = 512;

/// Whether an entry has the form of a cached value: a hash, or a string that is no lock and no counter.
pub fn may_be_cached_value(entry: EntryRef<'_>) -> bool {
    const INTEGER_LEN_MAX: usize = 20;
    let has_form = match entry.value().as_string() {
        Some(string) => string.len() > INTEGER_LEN_MAX || number::parse_i64(&string.joined()).is_none(),
        None => entry.value().kind() == Kind::Hash,
    };
    has_form && !entry.marks().contains(Marks::NEVER_DUE)
}

/// How relative TTLs are shortened: by `ttl-jitter` or a rule's `JITTER`, and `ttl-jitter-min`.
#[derive(Clone, Copy, Debug)]
pub struct Jitter {
    /// The largest share, in percent, by which a TTL is shortened; 0 turns jitter off. More than 100 counts as 100.
    pub percent: u8,
    /// Shorter TTLs are not changed (ms), because they usually belong to locks and rate limits.
    pub ttl_ms_min: u64,
}

impl Jitter {
    /// Shortens `ttl_ms` by a random share. `random` must be uniformly distributed over all 64-bit words. The result is
    /// at least 1 ms.
    pub fn shorten(&self, ttl_ms: u64, random: u64) -> u64 {
        if ttl_ms < self.ttl_ms_min || ttl_ms <= 1 {
            return ttl_ms;
        }
        let cut_ms_max = u128::from(ttl_ms) * u128::from(self.percent.min(100)) / 100;
        // Scale `random` to `0..=cut_ms_max` without a division, by taking the high half of the product.
        let cut_ms = (u128::from(random) * (cut_ms_max + 1)) >> 64;
        // The cut is at most the TTL, so the cast is lossless.
        (ttl_ms - cut_ms as u64).max(1)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SECOND_MS: u64 = 1000;

    fn jitter(percent: u8) -> Jitter {
        Jitter { percent, ttl_ms_min: 10 * SECOND_MS }
    }

    #[test]
    fn jitter_covers_the_whole_range() {
        assert_eq!(jitter(10).shorten(100 * SECOND_MS, 0), 100 * SECOND_MS);
        assert_eq!(jitter(10).shorten(100 * SECOND_MS, u64::MAX), 90 * SECOND_MS);
    }

    #[test]
    fn jitter_is_uniform() {
        let mut rng = fastrand::Rng::with_seed(7);
        let mut tenths = [0u32; 10];
        for _ in 0..100_000 {
            let cut_ms = 100_000 - jitter(10).shorten(100_000, rng.u64(..));
            tenths[(cut_ms as usize / 1000).min(9)] += 1;
        }
        assert!(tenths.iter().all(|&count| (9_600..10_400).contains(&count)), "{tenths:?}");
    }

    #[test]
    fn ttls_below_the_minimum_are_left_alone() {
        assert_eq!(jitter(50).shorten(10 * SECOND_MS - 1, u64::MAX), 10 * SECOND_MS - 1);
        assert_eq!(jitter(50).shorten(10 * SECOND_MS, u64::MAX), 5 * SECOND_MS);
    }

    #[test]
    fn zero_percent_turns_it_off() {
        assert_eq!(jitter(0).shorten(u64::MAX, u64::MAX), u64::MAX);
    }

    proptest! {
        #[test]
        fn ttl_is_never_lengthened_nor_cut_too_much(percent: u8, ttl_ms in 1u64.., random: u64) {
            let jitter = Jitter { percent, ttl_ms_min: 0 };
            let left_ms = jitter.shorten(ttl_ms, random);
            let kept = u128::from(100 - percent.min(100));
            prop_assert!(left_ms >= 1 && left_ms <= ttl_ms);
            prop_assert!(u128::from(left_ms) * 100 >= u128::from(ttl_ms) * kept);
        }
    }
}
