//! Measures the load of a node: its requests in flight and its latency.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use super::{DecayingQuantile, Ewma};

/// After this time without a sample, a node's average latency has halved.
const LATENCY_HALF_LIFE: Duration = Duration::from_secs(2);
/// The value of `quantile_ns` until there are enough samples.
const UNKNOWN_LATENCY_NS: u64 = u64::MAX;

/// The load and latency of one node, shared by all tasks that send to it.
#[derive(Debug)]
pub(crate) struct NodeLoad {
    outstanding: AtomicU32,
    /// The latency quantile beyond which a read is also sent to a second node. A lock-free copy from `estimators`.
    quantile_ns: AtomicU64,
    /// Held for nanoseconds, and never together with another lock.
    estimators: Mutex<Estimators>,
}

#[derive(Debug)]
struct Estimators {
    average_ns: Ewma,
    quantile: DecayingQuantile,
}

impl NodeLoad {
    /// Starts without samples. `hedge_quantile` is the latency quantile beyond which a read may also be sent to a
    /// second node.
    #[must_use]
    pub(crate) fn new(hedge_quantile: f64) -> Self {
        let estimators =
            Estimators { average_ns: Ewma::new(LATENCY_HALF_LIFE), quantile: DecayingQuantile::new(hedge_quantile) };
        Self {
            outstanding: AtomicU32::new(0),
            quantile_ns: AtomicU64::new(UNKNOWN_LATENCY_NS),
            estimators: Mutex::new(estimators),
        }
    }

    /// Counts a request as in flight until the returned guard is dropped.
    #[must_use]
    pub(crate) fn begin_request(self: &Arc<Self>) -> InFlight {
        self.outstanding.fetch_add(1, Ordering::Relaxed);
        InFlight { load: Arc::clone(self) }
    }

    /// Records the latency of a reply.
    pub(crate) fn record(&self, latency: Duration, now: Instant) {
        let latency_ns = u64::try_from(latency.as_nanos()).unwrap_or(UNKNOWN_LATENCY_NS - 1);
        let mut estimators = self.estimators.lock();
        estimators.average_ns.record(latency_ns as f64, now);
        estimators.quantile.record(latency);
        if let Some(quantile) = estimators.quantile.value() {
            self.quantile_ns
                .store(u64::try_from(quantile.as_nanos()).unwrap_or(UNKNOWN_LATENCY_NS - 1), Ordering::Relaxed);
        }
    }

    /// Returns the number of requests in flight.
    #[must_use]
    pub(crate) fn outstanding(&self) -> u32 {
        self.outstanding.load(Ordering::Relaxed)
    }

    /// Returns the average latency. It decays while no replies arrive, so that a once slow node gets requests again.
    #[must_use]
    pub(crate) fn latency_at(&self, now: Instant) -> Option<Duration> {
        let average_ns = self.estimators.lock().average_ns.value_at(now)?;
        Some(Duration::from_nanos(average_ns as u64))
    }

    /// Returns the latency quantile beyond which a read is hedged, or `None` before there are enough replies.
    #[must_use]
    pub(crate) fn latency_quantile(&self) -> Option<Duration> {
        let quantile_ns = self.quantile_ns.load(Ordering::Relaxed);
        (quantile_ns != UNKNOWN_LATENCY_NS).then(|| Duration::from_nanos(quantile_ns))
    }
}

/// Counts a request in `NodeLoad::outstanding` until it is dropped.
#[derive(Debug)]
pub(crate) struct InFlight {
    load: Arc<NodeLoad>,
}

impl InFlight {
    /// Records the latency of the reply, and ends the request.
    pub(crate) fn record_reply(self, latency: Duration, now: Instant) {
        self.load.record(latency, now);
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.load.outstanding.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cancelled_request_is_no_longer_in_flight() {
        let load = Arc::new(NodeLoad::new(0.95));
        let first = load.begin_request();
        let second = load.begin_request();
        assert_eq!(load.outstanding(), 2);
        drop(first);
        second.record_reply(Duration::from_micros(80), Instant::now());
        assert_eq!(load.outstanding(), 0);
    }

    #[test]
    fn latency_is_unknown_until_the_first_answer() {
        let load = Arc::new(NodeLoad::new(0.95));
        let now = Instant::now();
        assert_eq!((load.latency_at(now), load.latency_quantile()), (None, None));
        load.begin_request().record_reply(Duration::from_micros(80), now);
        assert_eq!(load.latency_at(now), Some(Duration::from_micros(80)));
    }

    #[test]
    fn a_node_that_was_slow_looks_better_with_time() {
        let load = NodeLoad::new(0.95);
        let now = Instant::now();
        load.record(Duration::from_millis(100), now);
        let later = load.latency_at(now + 4 * LATENCY_HALF_LIFE).unwrap_or_default();
        assert!(later < Duration::from_millis(7), "{later:?}");
    }
}
