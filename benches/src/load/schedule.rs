//! When a closed loop ends.

use std::time::Duration;

/// The end of a run: after a time or a number of requests.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum StopCondition {
    /// After this many requests.
    Requests(u64),
    /// After this time.
    After(Duration),
}

/// Hands out the requests of a run, until it ends.
#[derive(Debug, Clone)]
pub struct Schedule {
    stop: StopCondition,
    issued: u64,
}

impl Schedule {
    /// A schedule that has issued no request yet.
    pub fn new(stop: StopCondition) -> Self {
        Self { stop, issued: 0 }
    }

    /// Returns how many of `wanted` requests the stop condition still allows, and counts them as issued.
    pub fn take_requests(&mut self, wanted: u64, now_ns: u64) -> u64 {
        let allowed = match self.stop {
            StopCondition::Requests(total) => wanted.min(total - self.issued.min(total)),
            StopCondition::After(limit) if now_ns < limit.as_nanos() as u64 => wanted,
            StopCondition::After(_) => 0,
        };
        self.issued += allowed;
        allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_loop_hands_out_exactly_its_requests() {
        let mut schedule = Schedule::new(StopCondition::Requests(10));
        assert_eq!(schedule.take_requests(6, 0), 6);
        assert_eq!(schedule.take_requests(6, 0), 4);
        assert_eq!(schedule.take_requests(6, 0), 0);
    }

    #[test]
    fn a_timed_loop_stops_at_its_time() {
        let mut schedule = Schedule::new(StopCondition::After(Duration::from_secs(1)));
        assert_eq!(schedule.take_requests(5, 999_999_999), 5);
        assert_eq!(schedule.take_requests(5, 1_000_000_000), 0);
    }
}
