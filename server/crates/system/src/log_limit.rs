//! Limits log lines about misbehaving peers: one a minute for each source and kind of problem. So a peer cannot fill
//! the disk with log lines.

use std::{collections::HashMap, hash::Hash, net::IpAddr, time::Duration};

/// The shortest time between two log lines about the same kind of problem from the same address.
const LOG_REPEAT_INTERVAL: Duration = Duration::from_secs(60);

/// The most pairs of address and kind of problem that the rate limiter tracks. Further pairs are not logged.
const RATE_LIMITED_SOURCES_MAX: usize = 1024;

/// Rate-limits log lines by source address and kind of problem. `K` is the kind of problem. There must be few kinds.
#[derive(Debug)]
pub struct LogRateLimiter<K> {
    logged_ms: HashMap<(IpAddr, K), u64>,
}

impl<K> Default for LogRateLimiter<K> {
    fn default() -> Self {
        Self { logged_ms: HashMap::new() }
    }
}

impl<K: Copy + Eq + Hash> LogRateLimiter<K> {
    /// Returns whether to log a problem of `source` now. If so, suppresses that kind of problem from that source for
    /// `LOG_REPEAT_INTERVAL`. `now_ms` may come from any monotonic clock.
    pub fn may_log(&mut self, source: IpAddr, kind: K, now_ms: u64) -> bool {
        let source = (source, kind);
        let silence_ms = LOG_REPEAT_INTERVAL.as_millis() as u64;
        if self.logged_ms.len() >= RATE_LIMITED_SOURCES_MAX {
            self.logged_ms.retain(|_, at_ms| now_ms.saturating_sub(*at_ms) < silence_ms);
        }
        let known = self.logged_ms.get(&source).copied();
        let is_due = known.is_none_or(|at_ms| now_ms.saturating_sub(at_ms) >= silence_ms);
        let may = is_due && (known.is_some() || self.logged_ms.len() < RATE_LIMITED_SOURCES_MAX);
        if may {
            self.logged_ms.insert(source, now_ms);
        }
        may
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn source_is_logged_once_a_minute() {
        let mut quiet = LogRateLimiter::default();
        let source = IpAddr::V4(Ipv4Addr::LOCALHOST);
        assert!(quiet.may_log(source, (), 1000));
        assert!(!quiet.may_log(source, (), 60_999));
        assert!(quiet.may_log(source, (), 61_000));
    }

    #[test]
    fn other_kinds_of_the_same_source_are_logged() {
        let mut quiet = LogRateLimiter::default();
        let source = IpAddr::V4(Ipv4Addr::LOCALHOST);
        assert!(quiet.may_log(source, "garbage", 0));
        assert!(quiet.may_log(source, "another secret", 1));
        assert!(!quiet.may_log(source, "garbage", 2));
    }

    #[test]
    fn sources_beyond_the_limit_are_not_logged_until_others_expire() {
        let mut quiet = LogRateLimiter::default();
        let source = |index: u32| IpAddr::V4(Ipv4Addr::from_bits(index));
        for index in 0..RATE_LIMITED_SOURCES_MAX as u32 {
            assert!(quiet.may_log(source(index), (), 0));
        }
        assert!(!quiet.may_log(source(5000), (), 1));
        assert!(quiet.may_log(source(5000), (), 60_000));
    }
}
