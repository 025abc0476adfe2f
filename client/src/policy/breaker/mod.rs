//! A circuit breaker, which stops requests to a node that does not reply.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::{Duration, Instant},
};

use parking_lot::Mutex;

/// The number of time buckets in the sliding window of the error rate. Old requests leave the window one bucket at a
/// time.
const WINDOW_BUCKETS: usize = 10;

/// The thresholds and times at which a circuit breaker opens and closes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct BreakerConfig {
    /// The breaker opens after this many failures in a row.
    pub(crate) consecutive_failures: u32,
    /// The breaker also opens if this share of the requests in the window has failed.
    pub(crate) error_rate: f64,
    /// `error_rate` applies only if the window contains at least this many requests.
    pub(crate) requests_min: u32,
    /// The length of the window for the error rate.
    pub(crate) window: Duration,
    /// How long the breaker stays open at first. The time doubles whenever the probes fail, up to `open_longest`.
    pub(crate) open_first: Duration,
    /// The longest time that the breaker stays open.
    pub(crate) open_longest: Duration,
    /// How many requests a half-open breaker allows at the same time. The same number must succeed to close it.
    pub(crate) probes: u32,
    /// After this time without a result a probe counts as lost, and another one is allowed.
    pub(crate) probe_timeout: Duration,
}

impl Default for BreakerConfig {
    fn default() -> Self {
        Self {
            consecutive_failures: 5,
            error_rate: 0.5,
            requests_min: 20,
            window: Duration::from_secs(10),
            open_first: Duration::from_millis(250),
            open_longest: Duration::from_secs(10),
            probes: 3,
            probe_timeout: Duration::from_secs(1),
        }
    }
}

/// A breaker's decision on a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    /// Send the request.
    Pass,
    /// Send the request. Its result decides whether the breaker closes. Prefer an idempotent request.
    Probe,
    /// Do not send the request. Ask again after this time.
    Refuse {
        /// How long the breaker stays open.
        retry_after: Duration,
    },
}

/// The state of a breaker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BreakerState {
    /// All requests are allowed.
    Closed,
    /// No requests are allowed.
    Open,
    /// A few requests are allowed as probes.
    HalfOpen,
}

/// A circuit breaker for one node. It tests recovery by letting a few ordinary requests through (*probes*).
#[derive(Debug)]
pub(crate) struct CircuitBreaker {
    config: BreakerConfig,
    /// Whether the breaker is closed. In this usual case a request takes no lock.
    is_closed: AtomicBool,
    /// Whether the breaker is closed and the window has no failures. In this usual case recording a success takes no
    /// lock.
    is_closed_without_failures: AtomicBool,
    /// The state and its counters. Held for nanoseconds, and never together with another lock.
    inner: Mutex<Inner>,
}

#[derive(Debug)]
struct Inner {
    phase: Phase,
    consecutive_failures: u32,
    /// How many times the breaker has opened since it was last closed. This decides how long it stays open.
    times_opened: u32,
    window: ErrorRateWindow,
}

#[derive(Debug)]
enum Phase {
    Closed,
    Open { until: Instant },
    HalfOpen { in_flight: u32, succeeded: u32, last_sent: Instant },
}

impl CircuitBreaker {
    /// Creates a closed breaker.
    #[must_use]
    pub(crate) fn new(config: BreakerConfig, now: Instant) -> Self {
        let window = ErrorRateWindow::new(config.window, now);
        let inner = Inner { phase: Phase::Closed, consecutive_failures: 0, times_opened: 0, window };
        Self {
            config,
            is_closed: AtomicBool::new(true),
            is_closed_without_failures: AtomicBool::new(true),
            inner: Mutex::new(inner),
        }
    }

    /// Whether the breaker is closed. Takes no lock, so the result may be slightly outdated.
    #[inline]
    pub(crate) fn is_closed_relaxed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    /// Whether the breaker is closed and its window has no failures. The caller may then skip `record_success`. Takes
    /// no lock.
    #[inline]
    pub(crate) fn has_no_recent_failures(&self) -> bool {
        self.is_closed_without_failures.load(Ordering::Relaxed)
    }

    /// Decides whether a request may be sent to the node. After [`Admission::Pass`] and [`Admission::Probe`] the caller
    /// should record the result. A probe without a result is replaced after [`BreakerConfig::probe_timeout`].
    pub(crate) fn admit(&self, now: Instant) -> Admission {
        if self.is_closed.load(Ordering::Relaxed) {
            return Admission::Pass;
        }
        let mut inner = self.inner.lock();
        match &mut inner.phase {
            Phase::Closed => Admission::Pass,
            Phase::Open { until } if now < *until => Admission::Refuse { retry_after: *until - now },
            Phase::Open { .. } => {
                inner.phase = Phase::HalfOpen { in_flight: 1, succeeded: 0, last_sent: now };
                Admission::Probe
            }
            Phase::HalfOpen { in_flight, succeeded, last_sent } => {
                let lost_at = *last_sent + self.config.probe_timeout;
                if now >= lost_at {
                    *in_flight = 0;
                }
                if *in_flight + *succeeded < self.config.probes.max(1) {
                    *in_flight += 1;
                    *last_sent = now;
                    return Admission::Probe;
                }
                Admission::Refuse { retry_after: lost_at.saturating_duration_since(now) }
            }
        }
    }

    /// Records that the node has replied, and returns whether this closed the breaker. An error reply, such as a wrong
    /// type, counts as a success too.
    pub(crate) fn record_success(&self, now: Instant) -> bool {
        let mut inner = self.inner.lock();
        inner.consecutive_failures = 0;
        match &mut inner.phase {
            Phase::Closed => {
                inner.window.record(true, now);
                if inner.window.requests_and_failures().1 == 0 {
                    self.is_closed_without_failures.store(true, Ordering::Relaxed);
                }
            }
            // Ignore a late reply to a request that was sent before the breaker opened.
            Phase::Open { .. } => {}
            Phase::HalfOpen { in_flight, succeeded, .. } => {
                *in_flight = in_flight.saturating_sub(1);
                *succeeded += 1;
                if *succeeded >= self.config.probes {
                    inner.phase = Phase::Closed;
                    inner.times_opened = 0;
                    inner.window = ErrorRateWindow::new(self.config.window, now);
                    self.is_closed.store(true, Ordering::Relaxed);
                    return true;
                }
            }
        }
        false
    }

    /// Records that the node has not replied in time. Returns `true` only if the breaker was closed and this failure
    /// opened it.
    pub(crate) fn record_failure(&self, now: Instant, rng: &mut fastrand::Rng) -> bool {
        let mut inner = self.inner.lock();
        self.is_closed_without_failures.store(false, Ordering::Relaxed);
        match inner.phase {
            Phase::Closed => {
                inner.consecutive_failures += 1;
                inner.window.record(false, now);
                if self.should_open(&inner) {
                    self.open(&mut inner, now, rng);
                    return true;
                }
            }
            // These requests were sent before the breaker opened. Their failures are not counted.
            Phase::Open { .. } => {}
            Phase::HalfOpen { .. } => self.open(&mut inner, now, rng),
        }
        false
    }

    /// Returns the state at `now`. An open breaker counts as half open once its open period has ended.
    #[must_use]
    pub(crate) fn state(&self, now: Instant) -> BreakerState {
        match self.inner.lock().phase {
            Phase::Closed => BreakerState::Closed,
            Phase::Open { until } if now < until => BreakerState::Open,
            Phase::Open { .. } | Phase::HalfOpen { .. } => BreakerState::HalfOpen,
        }
    }

    fn should_open(&self, inner: &Inner) -> bool {
        let (requests, failures) = inner.window.requests_and_failures();
        let is_rate_high = requests >= self.config.requests_min.max(1)
            && f64::from(failures) >= self.config.error_rate * f64::from(requests);
        is_rate_high || inner.consecutive_failures >= self.config.consecutive_failures.max(1)
    }

    fn open(&self, inner: &mut Inner, now: Instant, rng: &mut fastrand::Rng) {
        let factor = 1u32.checked_shl(inner.times_opened).unwrap_or(u32::MAX);
        let open_for =
            self.config.open_first.checked_mul(factor).unwrap_or(Duration::MAX).min(self.config.open_longest);
        // Jitter of up to a quarter, so that clients do not all probe the node at the same moment.
        let open_for = open_for.mul_f64(0.75 + 0.25 * rng.f64());
        inner.times_opened = inner.times_opened.saturating_add(1);
        inner.consecutive_failures = 0;
        inner.phase = Phase::Open { until: now + open_for };
        self.is_closed.store(false, Ordering::Relaxed);
    }
}

/// Counts requests and failures over a sliding window, in a ring of time buckets.
#[derive(Debug)]
struct ErrorRateWindow {
    part_length: Duration,
    parts: [(u32, u32); WINDOW_BUCKETS],
    at: usize,
    at_began: Instant,
}

impl ErrorRateWindow {
    fn new(length: Duration, now: Instant) -> Self {
        let part_length = (length / WINDOW_BUCKETS as u32).max(Duration::from_micros(1));
        Self { part_length, parts: [(0, 0); WINDOW_BUCKETS], at: 0, at_began: now }
    }

    fn record(&mut self, is_success: bool, now: Instant) {
        let passed = now.saturating_duration_since(self.at_began).as_nanos() / self.part_length.as_nanos();
        if passed >= WINDOW_BUCKETS as u128 {
            *self = Self { parts: [(0, 0); WINDOW_BUCKETS], at_began: now, ..*self };
        } else {
            for _ in 0..passed {
                self.at = (self.at + 1) % WINDOW_BUCKETS;
                self.parts[self.at] = (0, 0);
                self.at_began += self.part_length;
            }
        }
        let (requests, failures) = &mut self.parts[self.at];
        *requests = requests.saturating_add(1);
        *failures = failures.saturating_add(u32::from(!is_success));
    }

    fn requests_and_failures(&self) -> (u32, u32) {
        self.parts.iter().fold((0, 0), |(requests, failures), part| {
            (requests.saturating_add(part.0), failures.saturating_add(part.1))
        })
    }
}

#[cfg(test)]
mod tests;
