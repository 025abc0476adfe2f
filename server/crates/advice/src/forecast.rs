//! Forecasts avalanches: many cached values that expire together, and that clients will then load.
//!
//! ```text
//! expirations  ·   ·  ·   ·█████·  ·   ·    an avalanche: far more keys expire than their TTLs and writes make usual
//! loads         ·   ·   ·   ▄▆█▇▅▃▂·   ·    each key is loaded at its next read
//! ```
//! Under steady traffic the time until a key's next read has the same distribution as the time since its last one (the
//! forward and backward recurrence times; Cox, *Renewal Theory*, 1962). So each sampled key that is read stands for one
//! load, at its deadline plus such an idle time. A family's rate of hits would not do: one hot key has many hits, and
//! causes one load.

use std::{collections::BTreeMap, ops::RangeInclusive};

use rondache_common::sample::{Expirations, ExpiringKey};
use rondache_protocol::time::UnixTime;
use serde::{Deserialize, Serialize};

use crate::{Recommendation, ReportContext, remedies};

/// A lower peak of loads in the cluster is no avalanche.
pub(crate) const LOADS_PER_S_MIN: f64 = 1000.0;
/// In an avalanche, keys expire and are loaded at least this many times as fast as usual.
const USUAL_RATE_FACTOR: f64 = 2.0;
/// An avalanche has at least this many sampled keys beyond that rate, so that chance makes none.
const SURPLUS_SAMPLES_MIN: f64 = 20.0;
/// A peak is an average over a second or more, and over this many samples if there are enough.
const PEAK_SAMPLES: usize = 150;
/// A family has a part in an avalanche only with at least this many sampled keys that are read.
const FAMILY_SAMPLES_MIN: usize = 8;
const CHART_STEPS: u64 = 120;

/// The coming expirations of cached values in the whole cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Forecast {
    /// The chart. It is empty if no cached value expires within about a day.
    pub(crate) steps: Vec<Step>,
    /// The largest avalanche of each family, the highest peak first.
    pub avalanches: Vec<Avalanche>,
}

/// A point of the chart. Its rates are averages, but at least those of an avalanche in it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Step {
    #[serde(rename = "at_ms")]
    time: UnixTime,
    keys_per_s: f64,
    loads_per_s: f64,
}

/// Cached values that expire together.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Avalanche {
    /// The family's prefix. It is empty for keys of several families, or of one that the user may not see.
    pub(crate) prefix: String,
    pub(crate) keys: u64,
    /// When the first and the last of these keys expire.
    #[serde(rename = "from_ms")]
    pub(crate) from: UnixTime,
    #[serde(rename = "until_ms")]
    pub(crate) until: UnixTime,
    /// The peak of the loads.
    pub(crate) loads_per_s: u64,
    /// The family's loads without the avalanche.
    #[serde(skip)]
    pub(crate) other_loads_per_s: f64,
    /// The keys' median TTL.
    pub(crate) ttl_ms: u64,
    #[serde(skip)]
    pub(crate) can_load_early: bool,
    /// The families that cause it, as far as they have a prefix and the user may see them.
    #[serde(skip)]
    pub(crate) causes: Vec<Cause>,
    /// The warning, and what to do.
    pub advice: Vec<Recommendation>,
}

/// One family's part in an avalanche.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Cause {
    pub(crate) prefix: String,
    pub(crate) keys: f64,
    /// The keys' median TTL.
    pub(crate) ttl_ms: u64,
    /// The family's part of the peak.
    pub(crate) loads_per_s: f64,
}

/// A sampled key, which stands for `weight` keys.
#[derive(Clone, Copy)]
struct Sample {
    key: ExpiringKey,
    weight: f64,
    load_at: Option<UnixTime>,
}

/// The samples of some families, in the order of their deadlines.
struct Timeline {
    samples: Vec<Sample>,
    writes_per_s: f64,
}

impl Timeline {
    fn new(parts: &[&Expirations]) -> Self {
        let mut samples = Vec::new();
        for part in parts {
            // Give each key the idle time of its neighbour in the sample, which is a random key. Its own may depend on
            // its deadline, as when keys are read in the order in which they were written.
            let mut idle_ms = part.keys.iter().filter_map(|key| key.idle_ms).cycle().skip(1);
            samples.extend(part.keys.iter().map(|&key| {
                let load_at = key.idle_ms.and_then(|_| idle_ms.next()).map(|ms| key.due_at + u64::from(ms));
                Sample { key, weight: part.weight.into(), load_at }
            }));
        }
        samples.sort_by_key(|sample| sample.key.due_at);
        Self { samples, writes_per_s: parts.iter().map(|part| f64::from(part.writes_per_s)).sum() }
    }

    /// The time in which the most keys that are read expire beyond `rate_per_s`, by Kadane's search for the maximum
    /// subarray.
    fn densest_span(&self, rate_per_s: f64) -> Option<RangeInclusive<UnixTime>> {
        let mut best = None;
        let mut best_surplus = SURPLUS_SAMPLES_MIN;
        let mut surplus = 0.0;
        let mut from = UnixTime::ZERO;
        let mut last = UnixTime::ZERO;

        for Sample { key, weight, .. } in self.samples.iter().filter(|sample| sample.load_at.is_some()) {
            surplus -= rate_per_s / weight * (key.due_at - last) as f64 / 1000.0;
            if surplus <= 0.0 {
                surplus = 0.0;
                from = key.due_at;
            }
            surplus += 1.0;
            last = key.due_at;
            if surplus >= best_surplus {
                best = Some(from..=last);
                best_surplus = surplus;
            }
        }

        best
    }

    fn largest_avalanche(&self, loads_per_s_min: f64) -> Option<Avalanche> {
        let usual_per_s = steady_loads_per_s(&self.samples).max(self.writes_per_s);
        let rate_min = loads_per_s_min.max(USUAL_RATE_FACTOR * usual_per_s);
        let span = self.densest_span(rate_min)?;

        let (mut inside, outside): (Vec<_>, Vec<_>) = self.samples.iter().partition(|it| span.contains(&it.key.due_at));
        let loads_per_s = peak_loads_per_s(&inside);
        inside.sort_by_key(|sample| sample.key.ttl_ms);

        (loads_per_s >= rate_min).then(|| Avalanche {
            keys: inside.iter().map(|sample| sample.weight).sum::<f64>() as u64,
            from: *span.start(),
            until: *span.end(),
            loads_per_s: loads_per_s as u64,
            other_loads_per_s: steady_loads_per_s(&outside).max(self.writes_per_s),
            ttl_ms: inside[inside.len() / 2].key.ttl_ms.into(),
            can_load_early: inside.iter().filter(|sample| !sample.key.can_load_early).count() * 100 < inside.len(),
            ..Avalanche::default()
        })
    }

    /// The samples that expire in an avalanche.
    fn samples_in(&self, avalanche: &Avalanche) -> &[Sample] {
        let first = self.samples.partition_point(|it| it.key.due_at < avalanche.from);
        let end = self.samples.partition_point(|it| it.key.due_at <= avalanche.until);
        &self.samples[first..end]
    }

    /// This family's part in an avalanche of `all_loads`. `None`: its keys expire hardly faster than at any other time.
    fn part_in(&self, avalanche: &Avalanche, all_loads: f64, prefix: &str) -> Option<Cause> {
        let inside = self.samples_in(avalanche);
        let loads = expected_loads(inside);

        let span_s = (avalanche.until - avalanche.from).max(1000) as f64 / 1000.0;
        let is_unusual = loads >= USUAL_RATE_FACTOR * steady_loads_per_s(&self.samples) * span_s;
        let has_enough_samples = inside.iter().filter(|it| it.load_at.is_some()).count() >= FAMILY_SAMPLES_MIN;
        if !is_unusual || !has_enough_samples {
            return None;
        }

        let mut ttls_ms = Vec::from_iter(inside.iter().map(|it| it.key.ttl_ms));
        ttls_ms.sort_unstable();
        Some(Cause {
            prefix: prefix.to_owned(),
            keys: inside.iter().map(|it| it.weight).sum(),
            ttl_ms: ttls_ms[ttls_ms.len() / 2].into(),
            loads_per_s: avalanche.loads_per_s as f64 * loads / all_loads,
        })
    }

    fn chart(&self, avalanches: &[Avalanche], now: UnixTime) -> Vec<Step> {
        let last = avalanches.iter().map(|avalanche| avalanche.until).max();
        let Some(last) = last.or(self.samples.last().map(|sample| sample.key.due_at)) else { return Vec::new() };

        // Leave room for the loads that follow the last expiration.
        let step_s = (last.ms_since(now) * 5 / 4).div_ceil(CHART_STEPS * 1000).max(1);
        let first = now.as_secs() / step_s;
        let mut steps = Vec::from_iter(
            (first..=first + CHART_STEPS)
                .map(|at| Step { time: UnixTime::from_ms(at * step_s * 1000), ..Step::default() }),
        );

        let mut change = |time: UnixTime, change: &dyn Fn(&mut Step)| {
            steps.get_mut((time.as_secs() / step_s).saturating_sub(first) as usize).map(change);
        };
        for Sample { key, weight, load_at } in &self.samples {
            change(key.due_at, &|step| step.keys_per_s += weight / step_s as f64);
            load_at.iter().for_each(|time| change(*time, &|step| step.loads_per_s += weight / step_s as f64));
        }

        for Avalanche { keys, from, until, .. } in avalanches {
            let keys_per_s = (keys * 1000 / (*until - *from).max(1000)) as f64;
            change(*from, &|step| step.keys_per_s = step.keys_per_s.max(keys_per_s));
            change(*until, &|step| step.loads_per_s = step.loads_per_s.max(loads_per_s_at(avalanches, *until) as f64));
        }

        steps
    }
}

/// The sum of the peaks of the avalanches that are under way within a second of `time`.
fn loads_per_s_at(avalanches: &[Avalanche], time: UnixTime) -> u64 {
    avalanches.iter().filter(|it| (it.from..it.until + 1000).contains(&time)).map(|it| it.loads_per_s).sum()
}

fn expected_loads(samples: &[Sample]) -> f64 {
    samples.iter().filter(|it| it.load_at.is_some()).map(|it| it.weight).sum()
}

/// The loads that these keys would cause if their deadlines were spread evenly.
fn steady_loads_per_s(samples: &[Sample]) -> f64 {
    let cycle_ms = |key: ExpiringKey| Some(f64::from(key.ttl_ms.max(1)) + f64::from(key.idle_ms?));
    samples.iter().filter_map(|sample| Some(sample.weight * 1000.0 / cycle_ms(sample.key)?)).sum()
}

fn peak_loads_per_s(samples: &[Sample]) -> f64 {
    let loads = || samples.iter().filter_map(|sample| Some((sample.load_at?, sample.weight)));
    let mut times = Vec::from_iter(loads().map(|(time, _)| time));
    times.sort_unstable();
    let weight = loads().map(|(_, weight)| weight).sum::<f64>() / times.len() as f64;
    let len_min = PEAK_SAMPLES.min(times.len().div_ceil(2));
    let rate_from = |(first, &from): (usize, &UnixTime)| {
        let len = times[first..].partition_point(|time| *time < from + 1000).max(len_min);
        Some(len as f64 * weight * 1000.0 / (*times.get(first + len - 1)? - from).max(1000) as f64)
    };
    times.iter().enumerate().filter_map(rate_from).fold(0.0, f64::max)
}

/// The largest avalanche that some families make together. `parts` must be sorted by prefix.
fn avalanche_of(parts: &[&Expirations], loads_per_s_min: f64) -> Option<Avalanche> {
    let timeline = Timeline::new(parts);
    let avalanche = timeline.largest_avalanche(loads_per_s_min)?;
    let all_loads = expected_loads(timeline.samples_in(&avalanche));

    let causes = parts
        .chunk_by(|a, b| a.prefix == b.prefix)
        .filter(|family| !family[0].prefix.is_empty())
        .filter_map(|family| Timeline::new(family).part_in(&avalanche, all_loads, &family[0].prefix))
        .collect();
    Some(Avalanche { causes, ..avalanche })
}

/// Returns the timeline of all cached values, and the avalanches, the highest peak first.
fn find_avalanches<'a>(
    parts: impl Iterator<Item = &'a Expirations>,
    loads_per_s_min: f64,
) -> (Timeline, Vec<Avalanche>) {
    let parts = Vec::from_iter(parts);
    let mut families = BTreeMap::<&str, Vec<&Expirations>>::new();
    parts.iter().for_each(|part| families.entry(&part.prefix).or_default().push(part));

    let mut avalanches = Vec::new();
    let mut calm = Vec::new();
    for (prefix, parts) in families {
        match avalanche_of(&parts, loads_per_s_min) {
            Some(avalanche) => avalanches.push(Avalanche { prefix: prefix.to_owned(), ..avalanche }),
            None => calm.extend(parts.into_iter().filter(|part| !part.has_load_limit)),
        }
    }

    // Families that are harmless alone may expire together.
    avalanches.extend(avalanche_of(&calm, loads_per_s_min));
    avalanches.sort_by_key(|avalanche| std::cmp::Reverse(avalanche.loads_per_s));
    (Timeline::new(&parts), avalanches)
}

impl Forecast {
    /// Makes the forecast from the expirations of all members.
    pub fn new<'a>(parts: impl Iterator<Item = &'a Expirations>, context: &ReportContext<'_>) -> Self {
        let (all, mut avalanches) = find_avalanches(parts, LOADS_PER_S_MIN);
        let steps = all.chart(&avalanches, context.now);

        let may_see = |prefix: &str| (context.may_see)(&format!("{prefix}*"));
        for avalanche in &mut avalanches {
            if !may_see(&avalanche.prefix) {
                avalanche.prefix.clear();
            }
            avalanche.causes.retain(|cause| may_see(&cause.prefix));
            avalanche.advice = remedies::advise(avalanche, context);
        }
        Self { steps, avalanches }
    }

    /// The peak of the loads a second in the coming avalanches of one among `nodes` nodes, or 0 if there is none.
    pub fn peak_of_one_node(parts: &[Expirations], nodes: usize) -> u64 {
        let (_, all) = find_avalanches(parts.iter(), LOADS_PER_S_MIN / nodes as f64);
        all.iter().map(|avalanche| loads_per_s_at(&all, avalanche.until)).max().unwrap_or(0)
    }
}
