//! Hedged reads: a read that takes unusually long is sent to a second node, and the first reply wins.

use std::{future::Future, pin::pin, time::Duration};

use super::{BudgetConfig, ExtraRequestBudget, NodeLoad};

/// When a read is also sent to a second node.
///
/// By default this happens when the read takes longer than 95 % of the node's recent reads, but not before 1 ms and at
/// the latest after 100 ms. At most 5 % of the reads are sent twice.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct HedgeConfig {
    pub(crate) quantile: f64,
    pub(crate) delay_min: Duration,
    pub(crate) delay_max: Duration,
    pub(crate) budget: BudgetConfig,
}

impl HedgeConfig {
    /// Sets the latency quantile after which a read is also sent to a second node. With the default, 0.95, the read
    /// must take longer than 95 % of the node's recent reads. From 0.5 to below 1.
    #[must_use]
    pub fn with_quantile(mut self, quantile: f64) -> Self {
        self.quantile = quantile;
        self
    }

    /// Sets the shortest and the longest wait before a read is sent again. The shortest wait prevents hedges due to
    /// network jitter. Default 1 ms and 100 ms.
    #[must_use]
    pub fn with_delays(mut self, min: Duration, max: Duration) -> Self {
        self.delay_min = min;
        self.delay_max = max;
        self
    }

    /// Sets the greatest share of the reads that are sent twice, and how many may be sent twice in a burst. Default
    /// 0.05 and 20.
    #[must_use]
    pub fn with_budget(mut self, share: f64, burst: u32) -> Self {
        self.budget = BudgetConfig { share, burst };
        self
    }
}

impl Default for HedgeConfig {
    fn default() -> Self {
        Self {
            quantile: 0.95,
            delay_min: Duration::from_millis(1),
            delay_max: Duration::from_millis(100),
            budget: BudgetConfig::HEDGE,
        }
    }
}

/// Decides which reads are hedged. It must not be used for writes, because they would be executed twice.
#[derive(Debug)]
pub(crate) struct Hedger {
    config: HedgeConfig,
    budget: ExtraRequestBudget,
}

/// Which of the two requests of a hedged read returned the result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RaceWinner<T> {
    /// The first request.
    First(T),
    /// The second request, which went to another node.
    Hedge(T),
}

impl<T> RaceWinner<T> {
    /// Returns the result, whichever of the two requests has won.
    pub(crate) fn into_inner(self) -> T {
        match self {
            Self::First(answer) | Self::Hedge(answer) => answer,
        }
    }
}

impl Hedger {
    /// Creates a hedger with a full budget.
    #[must_use]
    pub(crate) fn new(config: HedgeConfig) -> Self {
        Self { config, budget: ExtraRequestBudget::new(config.budget) }
    }

    /// Returns how long to wait for this node before hedging, or `None` if too few reads were measured.
    #[must_use]
    pub(crate) fn delay(&self, load: &NodeLoad) -> Option<Duration> {
        let quantile = load.latency_quantile()?;
        Some(quantile.max(self.config.delay_min).min(self.config.delay_max))
    }

    /// Runs `read`. If it takes longer than `delay` and the budget allows it, runs `hedge` too. The first success wins,
    /// and the other request is dropped. If both fail, returns the error of `read`.
    ///
    /// `hedge` returns `None` if there is no second node. That does not use up the budget.
    pub(crate) async fn race<T, E, H>(
        &self,
        delay: Option<Duration>,
        read: impl Future<Output = Result<T, E>>,
        hedge: impl FnOnce() -> Option<H>,
    ) -> RaceWinner<Result<T, E>>
    where
        H: Future<Output = Result<T, E>>,
    {
        self.budget.deposit();
        let Some(delay) = delay else {
            return RaceWinner::First(read.await);
        };

        let mut read = pin!(read);
        tokio::select! {
            biased;
            answer = &mut read => return RaceWinner::First(answer),
            () = tokio::time::sleep(delay) => {}
        }

        if self.budget.available() == 0 {
            return RaceWinner::First(read.await);
        }
        let Some(hedge) = hedge().filter(|_| self.budget.try_spend()) else {
            return RaceWinner::First(read.await);
        };

        let mut hedge = pin!(hedge);
        tokio::select! {
            biased;
            answer = &mut read => match answer {
                Ok(answer) => RaceWinner::First(Ok(answer)),
                Err(error) => RaceWinner::Hedge(hedge.await.map_err(|_| error)),
            },
            answer = &mut hedge => match answer {
                Ok(answer) => RaceWinner::Hedge(Ok(answer)),
                Err(_) => RaceWinner::First(read.await),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{sync::Arc, time::Instant};
    use tokio::time::sleep;

    const MS: Duration = Duration::from_millis(1);

    async fn reply_after(delay: Duration, answer: Result<u8, u8>) -> Result<u8, u8> {
        sleep(delay).await;
        answer
    }

    fn hedger(burst: u32) -> Hedger {
        let budget = BudgetConfig { share: 0.05, burst };
        Hedger::new(HedgeConfig { budget, ..HedgeConfig::default() })
    }

    #[tokio::test(start_paused = true)]
    async fn a_quick_read_is_not_hedged() {
        let read = reply_after(MS, Ok(1));
        let hedger = hedger(1);
        let raced = hedger.race(Some(5 * MS), read, || -> Option<std::future::Ready<Result<u8, u8>>> {
            panic!("hedged a quick read")
        });
        assert_eq!(raced.await, RaceWinner::First(Ok(1)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_read_is_answered_by_its_hedge() {
        let hedger = hedger(1);
        let raced = hedger.race(Some(5 * MS), reply_after(1000 * MS, Ok(1)), || Some(reply_after(MS, Ok(2))));
        assert_eq!(raced.await, RaceWinner::Hedge(Ok(2)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_hedge_that_fails_leaves_the_read_its_time() {
        let hedger = hedger(1);
        let raced = hedger.race(Some(5 * MS), reply_after(100 * MS, Ok(1)), || Some(reply_after(MS, Err(9))));
        assert_eq!(raced.await, RaceWinner::First(Ok(1)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_read_that_fails_late_is_saved_by_its_hedge() {
        let hedger = hedger(1);
        let raced = hedger.race(Some(5 * MS), reply_after(6 * MS, Err(9)), || Some(reply_after(100 * MS, Ok(2))));
        assert_eq!(raced.await, RaceWinner::Hedge(Ok(2)));
    }

    #[tokio::test(start_paused = true)]
    async fn when_both_fail_the_reads_own_error_is_answered() {
        let hedger = hedger(1);
        let raced = hedger.race(Some(5 * MS), reply_after(6 * MS, Err(1)), || Some(reply_after(100 * MS, Err(2))));
        assert_eq!(raced.await.into_inner(), Err(1));
    }

    #[tokio::test(start_paused = true)]
    async fn an_empty_budget_ends_hedging() {
        let hedger = hedger(2);
        let mut hedged = 0;
        for _ in 0..10 {
            let raced = hedger.race(Some(MS), reply_after(10 * MS, Ok(1)), || Some(reply_after(MS, Ok(2)))).await;
            hedged += u32::from(matches!(raced, RaceWinner::Hedge(_)));
        }
        assert_eq!(hedged, 2);
    }

    #[test]
    fn the_delay_is_the_nodes_own_quantile_within_bounds() {
        let hedger = hedger(1);
        let load = Arc::new(NodeLoad::new(0.95));
        assert_eq!(hedger.delay(&load), None);
        (0..64).for_each(|_| load.record(Duration::from_micros(90), Instant::now()));
        assert_eq!(hedger.delay(&load), Some(MS));
        (0..1000).for_each(|_| load.record(20 * MS, Instant::now()));
        assert!(hedger.delay(&load).is_some_and(|delay| delay >= 20 * MS && delay < 24 * MS));
    }
}
