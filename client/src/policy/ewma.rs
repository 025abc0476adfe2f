//! A moving average that depends on the age of the samples.

use std::time::{Duration, Instant};

/// An exponentially weighted moving average. The weight of a sample halves with each half-life, independent of the
/// number of samples.
///
/// The average follows an increase at once and a decrease slowly ("peak" EWMA), so that the client avoids a node as
/// soon as it becomes slow.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ewma {
    half_life_s: f64,
    state: Option<(f64, Instant)>,
}

impl Ewma {
    /// Creates an average without samples. With a half-life of zero, the average is the last sample.
    #[must_use]
    pub(crate) fn new(half_life: Duration) -> Self {
        Self { half_life_s: half_life.as_secs_f64(), state: None }
    }

    /// Adds a sample. A time before that of the last sample is treated as equal to it.
    pub(crate) fn record(&mut self, sample: f64, now: Instant) {
        let Some((average, then)) = self.state else {
            self.state = Some((sample, now));
            return;
        };
        let age_s = now.saturating_duration_since(then).as_secs_f64();
        let kept = if self.half_life_s > 0.0 { (-age_s / self.half_life_s).exp2() } else { 0.0 };
        // Give the new sample a weight of at least 5 %, even if no time has passed since the last one.
        let kept = kept.min(0.95);
        let average = if sample > average { sample } else { average * kept + sample * (1.0 - kept) };
        self.state = Some((average, now.max(then)));
    }

    /// Returns the average, or `None` before the first sample.
    #[cfg(test)]
    pub(crate) fn value(&self) -> Option<f64> {
        self.state.map(|(average, _)| average)
    }

    /// Returns the average at `now`. It decays while no samples arrive, so that a once slow node gets requests again.
    #[must_use]
    pub(crate) fn value_at(&self, now: Instant) -> Option<f64> {
        let (average, then) = self.state?;
        let age_s = now.saturating_duration_since(then).as_secs_f64();
        if self.half_life_s > 0.0 { Some(average * (-age_s / self.half_life_s).exp2()) } else { Some(average) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_rise_counts_at_once() {
        let start = Instant::now();
        let mut ewma = Ewma::new(SECOND);
        ewma.record(1.0, start);
        ewma.record(10.0, start);
        assert_eq!(ewma.value(), Some(10.0));
    }

    #[test]
    fn a_fall_counts_by_half_after_a_half_life() {
        let start = Instant::now();
        let mut ewma = Ewma::new(SECOND);
        ewma.record(10.0, start);
        ewma.record(2.0, start + SECOND);
        assert!((ewma.value().unwrap_or_default() - 6.0).abs() < 1e-9);
    }

    #[test]
    fn silence_lets_the_average_fade() {
        let start = Instant::now();
        let mut ewma = Ewma::new(SECOND);
        assert_eq!(ewma.value_at(start), None);
        ewma.record(8.0, start);
        assert!((ewma.value_at(start + 3 * SECOND).unwrap_or_default() - 1.0).abs() < 1e-9);
    }

    #[test]
    fn a_clock_that_steps_back_does_no_harm() {
        let start = Instant::now() + SECOND;
        let mut ewma = Ewma::new(SECOND);
        ewma.record(4.0, start);
        ewma.record(2.0, start - SECOND);
        assert!(ewma.value().is_some_and(|average| (2.0..=4.0).contains(&average)));
    }
}
