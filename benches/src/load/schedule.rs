//! When requests are sent and when a run ends.

use std::time::Duration;

/// The end of a run: after a time or a number of requests.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum StopCondition {
    /// After this many requests.
    Requests(u64),
    /// After this time.
    After(Duration),
}

/// Hands out the requests of a run: as fast as replies come (closed loop), or at fixed times (open loop).
#[derive(Debug, Clone)]
pub struct Schedule {
    stop: StopCondition,
    /// Nanoseconds between requests, if they are sent at a fixed rate.
    interval_ns: Option<f64>,
    issued: u64,
}

impl Schedule {
    /// With a `rate` (requests per second), requests get fixed send times. Without one, they follow the replies.
    pub fn new(stop: StopCondition, rate: Option<f64>) -> Self {
        Self { stop, interval_ns: rate.map(|rate| 1e9 / rate.max(1e-3)), issued: 0 }
    }

    /// Whether requests have scheduled times.
    pub fn is_open_loop(&self) -> bool {
        self.interval_ns.is_some()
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

    /// The scheduled send time of the next request. `None` if the run is over or has no fixed rate.
    pub fn next_due_ns(&self) -> Option<u64> {
        let due_ns = (self.issued as f64 * self.interval_ns?) as u64;
        let left = match self.stop {
            StopCondition::Requests(total) => self.issued < total,
            StopCondition::After(limit) => due_ns < limit.as_nanos() as u64,
        };
        left.then_some(due_ns)
    }

    /// Marks the request at [`Schedule::next_due_ns`] as issued.
    pub fn advance(&mut self) {
        self.issued += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_loop_hands_out_exactly_its_requests() {
        let mut schedule = Schedule::new(StopCondition::Requests(10), None);
        assert_eq!(schedule.take_requests(6, 0), 6);
        assert_eq!(schedule.take_requests(6, 0), 4);
        assert_eq!(schedule.take_requests(6, 0), 0);
    }

    #[test]
    fn a_timed_loop_stops_at_its_time() {
        let mut schedule = Schedule::new(StopCondition::After(Duration::from_secs(1)), None);
        assert_eq!(schedule.take_requests(5, 999_999_999), 5);
        assert_eq!(schedule.take_requests(5, 1_000_000_000), 0);
    }

    #[test]
    fn open_loop_keeps_its_fixed_times_when_it_is_late() {
        let mut schedule = Schedule::new(StopCondition::After(Duration::from_secs(1)), Some(4.0));
        let mut times = Vec::new();
        while let Some(due_ns) = schedule.next_due_ns() {
            times.push(due_ns / 1_000_000);
            schedule.advance();
        }
        assert_eq!(times, [0, 250, 500, 750]);
    }
}
