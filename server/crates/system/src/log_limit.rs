//! Limits log lines about misbehaving peers: one a minute for each source and kind of problem. So a peer cannot fill
//! the disk with log lines.

use std::{collections::HashMap, hash::Hash, net::IpAddr, time::Duration};

use rondache_protocol::time::Time;

/// The shortest time between two log lines about the same kind of problem from the same address.
const LOG_REPEAT_INTERVAL: Duration = Duration::from_secs(60);

/// The most pairs of address and kind of problem that the rate limiter tracks. Further pairs are not logged.
const RATE_LIMITED_SOURCES_MAX: usize = 1024;

/// Rate-limits log lines by source address and kind of problem. `K` is the kind of problem. There must be few kinds.
/// The clock `C` must never go back.
#[derive(Debug)]
pub struct LogRateLimiter<K, C> {
    logged_at: HashMap<(IpAddr, K), Time<C>>,
}

impl<K, C> Default for LogRateLimiter<K, C> {
    fn default() -> Self {
        Self { logged_at: HashMap::new() }
    }
}

impl<K: Copy + Eq + Hash, C: Copy> LogRateLimiter<K, C> {
    /// Returns whether to log a problem of `source` now. If so, suppresses that kind of problem from that source for
    /// `LOG_REPEAT_INTERVAL`.
    pub fn may_log(&mut self, source: IpAddr, kind: K, now: Time<C>) -> bool {
        let source = (source, kind);
        let silence_ms = LOG_REPEAT_INTERVAL.as_millis() as u64;
        if self.logged_at.len() >= RATE_LIMITED_SOURCES_MAX {
            self.logged_at.retain(|_, time| now.ms_since(*time) < silence_ms);
        }
        let known = self.logged_at.get(&source).copied();
        let is_due = known.is_none_or(|time| now.ms_since(time) >= silence_ms);
        let may = is_due && (known.is_some() || self.logged_at.len() < RATE_LIMITED_SOURCES_MAX);
        if may {
            self.logged_at.insert(source, now);
        }
        may
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use rondache_protocol::time::BootTime;

    use super::*;

    const fn at_ms(ms: u64) -> BootTime {
        BootTime::from_ms(ms)
    }

    #[test]
    fn source_is_logged_once_a_minute() {
        let mut quiet = LogRateLimiter::default();
        let source = IpAddr::V4(Ipv4Addr::LOCALHOST);
        assert!(quiet.may_log(source, (), at_ms(1000)));
        assert!(!quiet.may_log(source, (), at_ms(60_999)));
        assert!(quiet.may_log(source, (), at_ms(61_000)));
    }

    #[test]
    fn other_kinds_of_the_same_source_are_logged() {
        let mut quiet = LogRateLimiter::default();
        let source = IpAddr::V4(Ipv4Addr::LOCALHOST);
        assert!(quiet.may_log(source, "garbage", at_ms(0)));
        assert!(quiet.may_log(source, "another secret", at_ms(1)));
        assert!(!quiet.may_log(source, "garbage", at_ms(2)));
    }

    #[test]
    fn sources_beyond_the_limit_are_not_logged_until_others_expire() {
        let mut quiet = LogRateLimiter::default();
        let source = |index: u32| IpAddr::V4(Ipv4Addr::from_bits(index));
        for index in 0..RATE_LIMITED_SOURCES_MAX as u32 {
            assert!(quiet.may_log(source(index), (), at_ms(0)));
        }
        assert!(!quiet.may_log(source(5000), (), at_ms(1)));
        assert!(quiet.may_log(source(5000), (), at_ms(60_000)));
    }
}
