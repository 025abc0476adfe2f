//! Limits retries and hedged reads to a share of the regular requests.
//!
//! Retries and hedges help against single failures, but make an overload worse. If every request fails and is retried
//! three times, the load is four times as high. Here each regular request adds to a budget, and each additional request
//! takes from it. So the total is at most `1 + share` times the regular traffic. The idea comes from Finagle's retry
//! budget.

use std::sync::atomic::{AtomicU64, Ordering};

/// The budget counts thousandths of a request, so that a share of 0.1 % is exact.
const UNITS_PER_REQUEST: u64 = 1000;

/// The limits of a budget for retries or hedges.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct BudgetConfig {
    /// The number of additional requests per regular request, from 0 to 1. 0.1 allows one in ten.
    pub(crate) share: f64,
    /// The greatest number of additional requests that can be saved up. The budget starts full, so that a client's
    /// first requests can be retried too.
    pub(crate) burst: u32,
}

impl BudgetConfig {
    /// The budget for hedged reads: 5 % of the reads, and bursts of 20.
    pub(crate) const HEDGE: Self = Self { share: 0.05, burst: 20 };
}

/// A token bucket. Regular requests fill it, and retries or hedged reads take from it.
///
/// The bucket is usually full. Then regular requests only read it, so that threads do not compete for the cache line.
#[derive(Debug)]
pub(crate) struct ExtraRequestBudget {
    balance_milli: AtomicU64,
    deposit_milli: u64,
    limit_milli: u64,
}

impl ExtraRequestBudget {
    /// Creates a full budget. The share is limited to the range from 0 to 1. NaN counts as 0.
    #[must_use]
    pub(crate) fn new(config: BudgetConfig) -> Self {
        let limit_milli = u64::from(config.burst) * UNITS_PER_REQUEST;
        let share = if config.share.is_nan() { 0.0 } else { config.share.clamp(0.0, 1.0) };
        Self {
            balance_milli: AtomicU64::new(limit_milli),
            deposit_milli: (share * UNITS_PER_REQUEST as f64) as u64,
            limit_milli,
        }
    }

    /// Counts a regular request, which adds its share to the budget.
    pub(crate) fn deposit(&self) {
        let balance_milli = self.balance_milli.load(Ordering::Relaxed);
        if balance_milli < self.limit_milli {
            let add = |balance: u64| Some((balance + self.deposit_milli).min(self.limit_milli));
            let _ = self.balance_milli.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add);
        }
    }

    /// Pays for one retry or hedged read. Returns `false` if the budget is empty; the request must not be sent then.
    #[must_use]
    pub(crate) fn try_spend(&self) -> bool {
        let take = |balance: u64| balance.checked_sub(UNITS_PER_REQUEST);
        self.balance_milli.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok()
    }

    /// Returns how many retries or hedged reads the budget allows now.
    #[must_use]
    pub(crate) fn available(&self) -> u64 {
        self.balance_milli.load(Ordering::Relaxed) / UNITS_PER_REQUEST
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_new_budget_allows_its_burst_and_no_more() {
        let budget = ExtraRequestBudget::new(BudgetConfig { share: 0.1, burst: 3 });
        assert_eq!((0..5).filter(|_| budget.try_spend()).count(), 3);
    }

    #[test]
    fn ten_requests_earn_one_retry_at_a_tenth() {
        let budget = ExtraRequestBudget::new(BudgetConfig { share: 0.1, burst: 1 });
        assert!(budget.try_spend());
        (0..9).for_each(|_| budget.deposit());
        assert!(!budget.try_spend());
        budget.deposit();
        assert!(budget.try_spend());
    }

    #[test]
    fn a_share_that_is_no_number_earns_nothing() {
        let budget = ExtraRequestBudget::new(BudgetConfig { share: f64::NAN, burst: 0 });
        (0..1000).for_each(|_| budget.deposit());
        assert!(!budget.try_spend());
    }

    proptest! {
        #[test]
        fn extra_requests_never_exceed_the_share_and_the_burst(
            share in 0.0..1.0f64, burst in 0u32..50, is_regular in prop::collection::vec(any::<bool>(), 0..2000)
        ) {
            let budget = ExtraRequestBudget::new(BudgetConfig { share, burst });
            let mut regular = 0u32;
            let mut extra = 0u32;

            for is_regular in is_regular {
                if is_regular {
                    budget.deposit();
                    regular += 1;
                } else if budget.try_spend() {
                    extra += 1;
                }
                prop_assert!(f64::from(extra) <= f64::from(burst) + share * f64::from(regular) + 1e-9);
            }
        }
    }
}
