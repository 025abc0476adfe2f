//! The options for loading a value and keeping it.

use std::time::Duration;

/// The options of a load. All but the TTL have defaults.
///
/// ```text
/// loaded                   end of the TTL                              dropped
///   │  ttl (less jitter)       │  stale_while_revalidate / stale_if_error  │
///   ├──────────────────────────┼───────────────────────────────────────────┤
///   │  hit       … refreshed   │  old value returned,                      │  miss
///   │              early       │  new one loaded in the background         │
/// ```
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct LoadOptions {
    /// How long a value is valid after it was loaded.
    pub ttl: Duration,
    /// The greatest share of the TTL, from 0 to 1, by which it is randomly shortened, so that values which were loaded
    /// together do not expire together. Default 0.1.
    pub jitter: f64,
    /// How early values are refreshed before the TTL ends: the factor beta of XFetch. Greater values refresh earlier.
    /// Default 1. 0 turns early refreshes off.
    pub early_refresh: f64,
    /// How long after the TTL the old value is still returned while the new one is loaded in the background. Default: a
    /// tenth of the TTL.
    pub stale_while_revalidate: Duration,
    /// How long after the TTL the old value is still returned if the load fails or is shed. Default: the TTL.
    pub stale_if_error: Duration,
    /// How long the cache remembers that there is no value. Default: a tenth of the TTL. Zero turns this off.
    pub negative_ttl: Duration,
    /// How long a load may take, including the wait for a permit. Default 10 s.
    pub load_timeout: Duration,
    /// How long a call may take: reading the cache, waiting for another process, and loading. After that the call
    /// returns the old value if [`stale_if_error`](Self::stale_if_error) allows it, and otherwise fails. The load
    /// continues for later callers. If a key changes while another process loads it, a call takes the time of two loads.
    /// Default 10 s.
    pub deadline: Duration,
    /// Makes only one process load a key while the others wait for the value. The lease also keeps a process from
    /// storing a value that another one has changed or invalidated during the load. Default: on. It costs one more round
    /// trip per load.
    pub lease: Option<LeaseOptions>,
    /// The version of the value's type. Increase it when the type changes: values with another version count as
    /// missing. Default 0.
    pub schema: u16,
}

/// How a process waits while another one loads a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LeaseOptions {
    /// How long a process has to load the value before another one may load it, too. The server's `LEASE` applies
    /// if it is shorter. Default 5 s.
    pub wait: Duration,
    /// The interval at which the process checks whether the value is there. Default 20 ms.
    pub poll: Duration,
}

impl Default for LeaseOptions {
    fn default() -> Self {
        Self { wait: Duration::from_secs(5), poll: Duration::from_millis(20) }
    }
}

impl LeaseOptions {
    /// Sets [`wait`](Self::wait).
    #[must_use]
    pub fn with_wait(mut self, wait: Duration) -> Self {
        self.wait = wait;
        self
    }

    /// Sets [`poll`](Self::poll).
    #[must_use]
    pub fn with_poll(mut self, poll: Duration) -> Self {
        self.poll = poll;
        self
    }
}

impl LoadOptions {
    /// Returns the default options for this TTL.
    #[must_use]
    pub fn new(ttl: Duration) -> Self {
        Self {
            ttl,
            jitter: 0.1,
            early_refresh: 1.0,
            stale_while_revalidate: ttl / 10,
            stale_if_error: ttl,
            negative_ttl: ttl / 10,
            load_timeout: Duration::from_secs(10),
            deadline: Duration::from_secs(10),
            lease: Some(LeaseOptions::default()),
            schema: 0,
        }
    }

    /// Returns options without any protection: no jitter, no early refresh, no old or missing values, no lease. Use
    /// them for comparisons, or to turn on only some of the protections.
    #[must_use]
    pub fn plain(ttl: Duration) -> Self {
        Self {
            jitter: 0.0,
            early_refresh: 0.0,
            stale_while_revalidate: Duration::ZERO,
            stale_if_error: Duration::ZERO,
            negative_ttl: Duration::ZERO,
            lease: None,
            ..Self::new(ttl)
        }
    }

    /// Sets [`jitter`](Self::jitter).
    #[must_use]
    pub fn with_jitter(mut self, share: f64) -> Self {
        self.jitter = share;
        self
    }

    /// Sets [`early_refresh`](Self::early_refresh).
    #[must_use]
    pub fn with_early_refresh(mut self, beta: f64) -> Self {
        self.early_refresh = beta;
        self
    }

    /// Sets [`stale_while_revalidate`](Self::stale_while_revalidate).
    #[must_use]
    pub fn with_stale_while_revalidate(mut self, window: Duration) -> Self {
        self.stale_while_revalidate = window;
        self
    }

    /// Sets [`stale_if_error`](Self::stale_if_error).
    #[must_use]
    pub fn with_stale_if_error(mut self, window: Duration) -> Self {
        self.stale_if_error = window;
        self
    }

    /// Sets [`negative_ttl`](Self::negative_ttl).
    #[must_use]
    pub fn with_negative_ttl(mut self, ttl: Duration) -> Self {
        self.negative_ttl = ttl;
        self
    }

    /// Sets [`load_timeout`](Self::load_timeout).
    #[must_use]
    pub fn with_load_timeout(mut self, timeout: Duration) -> Self {
        self.load_timeout = timeout;
        self
    }

    /// Sets [`deadline`](Self::deadline).
    #[must_use]
    pub fn with_deadline(mut self, deadline: Duration) -> Self {
        self.deadline = deadline;
        self
    }

    /// Sets [`lease`](Self::lease).
    #[must_use]
    pub fn with_lease(mut self, lease: LeaseOptions) -> Self {
        self.lease = Some(lease);
        self
    }

    /// Turns off [`lease`](Self::lease).
    #[must_use]
    pub fn without_lease(mut self) -> Self {
        self.lease = None;
        self
    }

    /// Sets [`schema`](Self::schema).
    #[must_use]
    pub fn with_schema(mut self, schema: u16) -> Self {
        self.schema = schema;
        self
    }

    /// Returns the TTL of a value that is loaded now. `draw` is a random number from 0 to 1. Jitter only shortens the
    /// TTL.
    pub(crate) fn fresh_for(&self, is_absent: bool, draw: f64) -> Duration {
        let ttl = if is_absent { self.negative_ttl } else { self.ttl };
        let jitter = if self.jitter.is_nan() { 0.0 } else { self.jitter.clamp(0.0, 1.0) };
        ttl.mul_f64(1.0 - jitter * draw.clamp(0.0, 1.0))
    }

    /// Returns how long a value is kept after its TTL. That there is no value can change at any time, so it is never
    /// returned after its TTL.
    pub(crate) fn kept_for(&self, is_absent: bool) -> Duration {
        if is_absent { Duration::ZERO } else { self.stale_while_revalidate.max(self.stale_if_error) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn jitter_spreads_deadlines_over_a_tenth() {
        let options = LoadOptions::new(Duration::from_secs(100));
        assert_eq!(options.fresh_for(false, 0.0), Duration::from_secs(100));
        assert_eq!(options.fresh_for(false, 1.0), Duration::from_secs(90));
    }

    proptest! {
        #[test]
        fn jitter_never_lengthens_a_ttl(ttl_ms in 0u64..1 << 40, jitter: f64, draw: f64) {
            let options = LoadOptions::new(Duration::from_millis(ttl_ms)).with_jitter(jitter);
            prop_assume!(!draw.is_nan());
            prop_assert!(options.fresh_for(false, draw) <= options.ttl + Duration::from_micros(1));
        }
    }
}
