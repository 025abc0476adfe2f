//! The latency monitor: events that took at least `latency-monitor-threshold`, by kind.

use std::collections::{BTreeMap, VecDeque};

use parking_lot::Mutex;

/// The number of samples that are kept per kind. The oldest is removed first.
pub(crate) const SAMPLES_MAX: usize = 160;

/// The time and duration of an event. For each second only the longest is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sample {
    /// Unix time in seconds.
    pub time_s: u64,
    /// The event's duration.
    pub ms: u64,
}

/// The events of one kind.
#[derive(Clone, Debug, Default)]
pub struct EventHistory {
    /// Oldest first.
    pub samples: VecDeque<Sample>,
    /// The longest duration so far.
    pub max_ms: u64,
    /// The sum of all durations so far.
    pub sum_ms: u64,
    /// The number of events so far.
    pub count: u64,
}

/// Slow events by kind. Bound: there is a fixed set of kinds, and `SAMPLES_MAX` samples for each.
#[derive(Debug, Default)]
pub struct LatencyMonitor {
    /// Locked only after something was slow.
    events: Mutex<BTreeMap<&'static str, EventHistory>>,
}

impl LatencyMonitor {
    /// Adds a sample.
    pub fn add(&self, kind: &'static str, time_s: u64, ms: u64) {
        let mut events = self.events.lock();
        let event = events.entry(kind).or_default();
        event.max_ms = event.max_ms.max(ms);
        event.sum_ms += ms;
        event.count += 1;

        match event.samples.back_mut() {
            Some(last) if last.time_s == time_s => last.ms = last.ms.max(ms),
            _ => {
                if event.samples.len() == SAMPLES_MAX {
                    event.samples.pop_front();
                }
                event.samples.push_back(Sample { time_s, ms });
            }
        }
    }

    /// All kinds with samples.
    pub fn all(&self) -> Vec<(&'static str, EventHistory)> {
        self.events.lock().iter().map(|(kind, event)| (*kind, event.clone())).collect()
    }

    /// The events of one kind.
    pub fn get(&self, kind: &str) -> Option<EventHistory> {
        self.events.lock().get(kind).cloned()
    }

    /// Removes the samples of some kinds, or of all if none is given. Returns the number of removed kinds.
    pub fn reset<'a>(&self, kinds: impl ExactSizeIterator<Item = &'a [u8]>) -> usize {
        let mut events = self.events.lock();
        if kinds.len() == 0 {
            return std::mem::take(&mut *events).len();
        }
        kinds.filter(|kind| std::str::from_utf8(kind).is_ok_and(|kind| events.remove(kind).is_some())).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn within_a_second_the_longest_is_kept() {
        let monitor = LatencyMonitor::default();
        for (time_s, ms) in [(1, 5), (1, 9), (1, 7), (2, 3)] {
            monitor.add("command", time_s, ms);
        }
        let event = monitor.get("command").unwrap();
        assert_eq!(event.samples, [Sample { time_s: 1, ms: 9 }, Sample { time_s: 2, ms: 3 }]);
        assert_eq!((event.max_ms, event.count), (9, 4));
    }

    #[test]
    fn the_oldest_sample_goes_first() {
        let monitor = LatencyMonitor::default();
        for time_s in 0..200 {
            monitor.add("command", time_s, 1);
        }
        let event = monitor.get("command").unwrap();
        assert_eq!((event.samples.len(), event.samples[0].time_s), (SAMPLES_MAX, 40));
    }

    #[test]
    fn a_reset_counts_what_it_forgot() {
        let monitor = LatencyMonitor::default();
        monitor.add("command", 1, 1);
        monitor.add("fast-command", 1, 1);
        assert_eq!(monitor.reset([&b"nothing"[..]].into_iter()), 0);
        assert_eq!(monitor.reset([&b"command"[..]].into_iter()), 1);
        assert_eq!(monitor.reset([].into_iter()), 1);
    }
}
