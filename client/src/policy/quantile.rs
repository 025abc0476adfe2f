//! Estimates a quantile of recent latencies in constant memory.

use std::time::Duration;

/// Each power of two is split into 2^3 buckets, so the quantile is off by at most an eighth.
const SUB_BUCKET_BITS: u32 = 3;
const SUB_BUCKETS: usize = 1 << SUB_BUCKET_BITS;
/// The histogram distinguishes latencies up to 2²⁶ µs, about a minute.
const LATENCY_US_LOG2_MAX: usize = 26;
const BUCKETS: usize = SUB_BUCKETS * (LATENCY_US_LOG2_MAX - 1);
/// At this many samples all counts are halved, so that old samples lose weight.
const SAMPLES_BEFORE_DECAY: u32 = 4096;
/// The quantile is computed once per this many samples.
const SAMPLES_PER_RECOMPUTE: u32 = 32;

/// A histogram of latencies whose old samples lose weight, and one quantile of it.
#[derive(Clone, Debug)]
pub(crate) struct DecayingQuantile {
    counts: Box<[u32; BUCKETS]>,
    samples: u32,
    quantile: f64,
    since_computed: u32,
    answer: Option<Duration>,
}

impl DecayingQuantile {
    /// Creates an estimator for a quantile from 0 to 1, for example 0.95.
    #[must_use]
    pub(crate) fn new(quantile: f64) -> Self {
        let quantile = if quantile.is_nan() { 1.0 } else { quantile.clamp(0.0, 1.0) };
        Self { counts: Box::new([0; BUCKETS]), samples: 0, quantile, since_computed: 0, answer: None }
    }

    /// Adds a latency.
    pub(crate) fn record(&mut self, latency: Duration) {
        let bucket = bucket_of(u64::try_from(latency.as_micros()).unwrap_or(u64::MAX));
        self.counts[bucket] += 1;
        self.samples += 1;
        self.since_computed += 1;
        if self.samples >= SAMPLES_BEFORE_DECAY {
            self.counts.iter_mut().for_each(|count| *count /= 2);
            self.samples = self.counts.iter().sum();
        }
        if self.since_computed >= SAMPLES_PER_RECOMPUTE {
            self.since_computed = 0;
            self.answer = self.compute();
        }
    }

    /// Returns the quantile, or `None` before there are enough samples.
    #[must_use]
    pub(crate) fn value(&self) -> Option<Duration> {
        self.answer
    }

    fn compute(&self) -> Option<Duration> {
        let rank = (f64::from(self.samples) * self.quantile).ceil().max(1.0) as u32;
        let mut seen = 0;
        let bucket = self.counts.iter().position(|count| {
            seen += count;
            seen >= rank
        })?;
        Some(Duration::from_micros(upper_end_us(bucket)))
    }
}

/// Returns the bucket of a latency. Values below `SUB_BUCKETS` have a bucket each. Above that, each power of two is
/// split into that many buckets.
fn bucket_of(us: u64) -> usize {
    let step = SUB_BUCKETS as u64;
    if us < step {
        return us as usize;
    }
    let power = us.ilog2();
    let within = (us >> (power - SUB_BUCKET_BITS)) & (step - 1);
    let bucket = (power - SUB_BUCKET_BITS + 1) as usize * SUB_BUCKETS + within as usize;
    bucket.min(BUCKETS - 1)
}

/// Returns the greatest latency in a bucket. Rounding the quantile up avoids sending reads to a second node too early.
fn upper_end_us(bucket: usize) -> u64 {
    let power = bucket / SUB_BUCKETS;
    let within = (bucket % SUB_BUCKETS) as u64;
    if power == 0 {
        return within;
    }
    ((SUB_BUCKETS as u64 + within + 1) << (power - 1)) - 1
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn too_few_samples_give_no_answer() {
        let mut quantile = DecayingQuantile::new(0.95);
        (1..SAMPLES_PER_RECOMPUTE).for_each(|_| quantile.record(Duration::from_micros(100)));
        assert_eq!(quantile.value(), None);
        quantile.record(Duration::from_micros(100));
        assert!(quantile.value().is_some());
    }

    #[test]
    fn the_quantile_is_right_within_an_eighth() {
        let mut quantile = DecayingQuantile::new(0.9);
        (0..4000u64).for_each(|n| quantile.record(Duration::from_micros(1 + n % 1000)));
        let answer_us = quantile.value().unwrap_or_default().as_micros();
        assert!((900..=1013).contains(&answer_us), "{answer_us} µs");
    }

    #[test]
    fn old_latencies_fade() {
        let mut quantile = DecayingQuantile::new(0.5);
        (0..4000).for_each(|_| quantile.record(Duration::from_millis(50)));
        (0..8000).for_each(|_| quantile.record(Duration::from_micros(200)));
        assert!(quantile.value().unwrap_or_default() < Duration::from_millis(1));
    }

    #[test]
    fn the_longest_latencies_share_the_last_bucket() {
        assert_eq!(bucket_of(u64::MAX), BUCKETS - 1);
        let mut quantile = DecayingQuantile::new(1.0);
        (0..SAMPLES_PER_RECOMPUTE).for_each(|_| quantile.record(Duration::MAX));
        assert!(quantile.value().is_some());
    }

    proptest! {
        #[test]
        fn a_bucket_holds_what_falls_into_it(us in 0u64..1 << 25) {
            let bucket = bucket_of(us);
            prop_assert!(us <= upper_end_us(bucket));
            prop_assert!(bucket == 0 || us > upper_end_us(bucket - 1));
        }
    }
}
