//! The wait before the next attempt: exponential back-off with jitter.

use std::time::Duration;

/// Exponential back-off with full jitter.
///
/// The wait before retry *n* is random, from zero to `first × 2ⁿ`, and at most `longest`. It is fully random, so that
/// clients that failed together do not retry together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Backoff {
    /// The longest wait before the first retry.
    pub(crate) first: Duration,
    /// The longest wait before any retry.
    pub(crate) longest: Duration,
}

impl Default for Backoff {
    /// 10 ms, doubled with each retry, at most 1 s. A failover takes about a second, and clients should notice its end
    /// soon.
    fn default() -> Self {
        Self { first: Duration::from_millis(10), longest: Duration::from_secs(1) }
    }
}

impl Backoff {
    /// Returns the longest possible wait before a retry. The first retry has number 0.
    #[must_use]
    pub(crate) fn max_delay(&self, retry: u32) -> Duration {
        let factor = 1u32.checked_shl(retry).unwrap_or(u32::MAX);
        self.first.checked_mul(factor).unwrap_or(Duration::MAX).min(self.longest)
    }

    /// Returns a random wait before a retry. The first retry has number 0.
    #[must_use]
    pub(crate) fn delay(&self, retry: u32, rng: &mut fastrand::Rng) -> Duration {
        self.max_delay(retry).mul_f64(rng.f64())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_ceiling_doubles_until_the_longest_wait() {
        let backoff = Backoff { first: Duration::from_millis(10), longest: Duration::from_millis(50) };
        let ceilings: Vec<u128> = (0..5).map(|retry| backoff.max_delay(retry).as_millis()).collect();
        assert_eq!(ceilings, [10, 20, 40, 50, 50]);
    }

    #[test]
    fn clients_that_failed_together_come_back_apart() {
        let mut rng = fastrand::Rng::with_seed(1);
        let delays: Vec<Duration> = (0..1000).map(|_| Backoff::default().delay(3, &mut rng)).collect();
        let early = delays.iter().filter(|delay| **delay < Duration::from_millis(40)).count();
        assert!((400..600).contains(&early), "{early} of 1000 in the first half");
    }

    proptest! {
        #[test]
        fn no_wait_exceeds_the_ceiling(retry: u32, seed: u64, first_ms in 0u64..10_000, longest_ms in 0u64..100_000) {
            let backoff =
                Backoff { first: Duration::from_millis(first_ms), longest: Duration::from_millis(longest_ms) };
            let delay = backoff.delay(retry, &mut fastrand::Rng::with_seed(seed));
            prop_assert!(delay <= backoff.max_delay(retry));
            prop_assert!(delay <= backoff.longest);
        }
    }
}
