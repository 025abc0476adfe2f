//! Turns the samples of all members into a prediction for other sizes of the cluster, a forecast of avalanches, and
//! advice.
//!
//! [`rondache_common::sample`] simulates caches of other sizes on a sample of the keys. Only the *change* in misses is
//! taken from it, and added to the real misses, because the sample's own hit ratio depends on which hot keys it happens
//! to contain.
//!
//! The change is a difference, not a ratio. With a ratio, one hot key that is always missing would promise gains that
//! no size brings.

mod command;
mod forecast;
mod quoting;
mod remedies;
mod sentences;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use rondache_common::{
    sample::{self, SHRINK_SIMULATION_BYTES_MIN, SIMULATED_SIZES, SimulatedMisses},
    shield::rules::{Options, Rules},
};
use rondache_protocol::time::UnixTime;
use serde::{Deserialize, Serialize};

pub use self::{
    command::AdvisedCommand,
    forecast::{Avalanche, Forecast},
    quoting::{ESCAPED_FLAG, show_name, unescape},
    sentences::{format_bytes, format_count, format_percent, suggests_other_than_cached_values},
};

/// The minimum number of reads for a prediction.
const PREDICTION_READS_MIN: u64 = 10_000;
/// The minimum number of sampled keys for a prediction, once the cache evicts.
const SAMPLED_KEYS_MIN: u64 = 24;
/// A predicted change in misses is scaled by the ratio of real to simulated misses at the current size. This caps that
/// ratio. A higher ratio comes from a hot key that always misses, at any cache size.
const CALIBRATION_FACTOR_MAX: f64 = 1.33;
/// No prediction is made if the simulated misses exceed the real ones by more than `reads / MODEL_ERROR_DIVISOR`. The
/// simulation is then a poor model of the cache, as for Redis's sampled LRU when keys are read in a loop.
const MODEL_ERROR_DIVISOR: u64 = 5;
/// The maximum number of key families (keys with a common prefix) in a report.
const FAMILIES_MAX: usize = 100;

/// A hypothetical size of the cluster. A cache of each size is simulated on a sample of the keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ScenarioSize {
    /// A quarter of the memory.
    Quarter,
    /// Half of the memory.
    Half,
    /// One node fewer.
    OneFewer,
    /// The current size.
    Now,
    /// One more node.
    OneMore,
    /// Two more nodes.
    TwoMore,
    /// Twice the memory.
    Double,
    /// Room for all keys.
    Unlimited,
}

impl ScenarioSize {
    /// All sizes, in the order in which `SimulatedMisses` stores their results.
    pub const ALL: [Self; SIMULATED_SIZES] = [
        Self::Quarter,
        Self::Half,
        Self::OneFewer,
        Self::Now,
        Self::OneMore,
        Self::TwoMore,
        Self::Double,
        Self::Unlimited,
    ];

    /// Its name in JSON and metrics.
    pub const fn name(self) -> &'static str {
        ["quarter", "half", "one_fewer", "now", "one_more", "two_more", "double", "unlimited"][self as usize]
    }

    /// The factor by which this scenario multiplies each node's `maxmemory`.
    pub const fn memory_factor(self) -> f64 {
        match self {
            Self::Quarter => 0.25,
            Self::Half => 0.5,
            Self::Double => 2.0,
            Self::Unlimited => f64::INFINITY,
            Self::OneFewer | Self::Now | Self::OneMore | Self::TwoMore => 1.0,
        }
    }
}

const _: () = assert!(ScenarioSize::Unlimited as usize == sample::UNLIMITED_SIZE_INDEX);

/// The number of nodes that hold keys, and the configured number of replicas per slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClusterShape {
    /// The nodes that hold keys.
    pub nodes: usize,
    /// The setting `replicas`.
    pub replicas: usize,
}

impl ClusterShape {
    const fn node_count_at(self, size: ScenarioSize) -> usize {
        match size {
            ScenarioSize::OneFewer => self.nodes.saturating_sub(1),
            ScenarioSize::OneMore => self.nodes + 1,
            ScenarioSize::TwoMore => self.nodes + 2,
            _ => self.nodes,
        }
    }

    /// The cluster's capacity for keys with the node count of `size`, relative to its current capacity. Until the
    /// cluster has `replicas + 1` nodes, a new node adds only replicas and no capacity.
    fn relative_capacity(self, size: ScenarioSize) -> f64 {
        let room = |nodes: usize| (nodes as f64 / (self.replicas + 1) as f64).max(1.0);
        room(self.node_count_at(size)) / room(self.nodes)
    }

    /// The room for one node's present keys with the node count of `size`, relative to their current room.
    /// `whole_share` of their bytes is in whole databases, which do not spread over more nodes.
    pub fn relative_room(self, size: ScenarioSize, whole_share: f64) -> f64 {
        let capacity = self.relative_capacity(size);
        capacity.min(1.0 / (whole_share + (1.0 - whole_share) / capacity))
    }
}

/// What a node has counted and simulated since its size last changed, for at most an hour.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeObservation {
    /// The time that the counts cover.
    pub window_ms: u64,
    /// Reads that found their key.
    pub hits: u64,
    /// Reads that did not find their key.
    pub misses: u64,
    /// Evicted keys.
    pub evicted: u64,
    /// The misses at other sizes.
    pub simulated: SimulatedMisses,
    /// The node's memory in use, including buffers.
    pub used_bytes: u64,
    /// `maxmemory`. 0: no limit.
    pub limit_bytes: u64,
    /// Whether the node's `maxmemory-policy` allows eviction.
    pub evicts: bool,
    /// Whether the policy may also evict keys without a TTL.
    pub evicts_all: bool,
}

/// The prediction for one cluster size.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Scenario {
    /// The size.
    pub name: ScenarioSize,
    /// The size in words.
    pub label: String,
    /// The memory for keys at this size, relative to the current size. `None`: no limit.
    pub(crate) capacity: Option<f64>,
    /// The predicted share of reads that find their key, from 0 to 1.
    pub hit_ratio: f64,
    /// The predicted misses, each of which is a load from the origin.
    pub loads_per_s: f64,
}

/// Why keys miss, as shares of the misses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct MissCauses {
    pub(crate) evicted: f64,
    pub(crate) expired: f64,
    pub(crate) deleted: f64,
    pub(crate) never_stored: f64,
    /// Misses in key families that have no sampled key.
    pub(crate) unknown: f64,
}

impl MissCauses {
    /// Attributes each family's misses to causes, in the proportions measured for its sampled keys.
    fn from_families<'a>(families: impl Iterator<Item = &'a sample::Family>) -> Self {
        let mut sums = [0.0; 5];
        for family in families {
            match family.causes.iter().sum::<u64>() {
                0 => sums[4] += family.misses as f64,
                all => (0..4).for_each(|at| sums[at] += family.misses as f64 * family.causes[at] as f64 / all as f64),
            }
        }
        let all = sums.iter().sum::<f64>().max(f64::MIN_POSITIVE);
        let [evicted, expired, deleted, never_stored, unknown] = sums.map(|sum| sum / all);
        Self { evicted, expired, deleted, never_stored, unknown }
    }

    /// The shares with their names.
    pub const fn labeled_shares(self) -> [(&'static str, f64); 5] {
        let Self { evicted, expired, deleted, never_stored, unknown } = self;
        [
            ("evicted", evicted),
            ("expired", expired),
            ("deleted", deleted),
            ("never stored", never_stored),
            ("unknown", unknown),
        ]
    }
}

/// Estimates for the keys with one prefix, in the whole cluster. See [`sample::Family`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct KeyFamilyStats {
    /// The prefix followed by `*`.
    pub name: String,
    /// The stored keys, estimated from the sample.
    pub keys: u64,
    /// The memory that the family's keys use.
    pub bytes: u64,
    /// Reads that found their key.
    pub hits: u64,
    /// Reads that did not find their key.
    pub misses: u64,
    /// Stored keys that never expire.
    pub keys_without_ttl: u64,
    /// Stored keys that no client has read.
    pub keys_never_read: u64,
    /// How many times several clients loaded the same missing key.
    pub stampedes: u64,
    pub(crate) causes: MissCauses,
    pub(crate) is_shielded: bool,
}

/// How urgent a piece of advice is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Nothing needs to be done.
    Ok,
    /// An operator should look at it.
    Warn,
    /// Clients are affected.
    Bad,
}

/// One piece of advice.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recommendation {
    pub(crate) level: Severity,
    /// One or more whole sentences.
    pub text: String,
    /// The command that carries out the advice.
    pub command: Option<AdvisedCommand>,
}

/// The report of `rondache advise`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Advice {
    /// The time that the counts cover.
    pub window_s: u64,
    /// The number of reads during `window_s`.
    pub reads: u64,
    /// The number of live nodes that hold keys.
    pub nodes: usize,
    pub(crate) replicas: usize,
    /// The sum of the nodes' `maxmemory`. Equals `used_bytes` unless `is_limited`.
    pub memory_bytes: u64,
    /// The memory that the nodes use.
    pub used_bytes: u64,
    /// Whether every node has a `maxmemory`.
    pub is_limited: bool,
    pub(crate) evicted_keys: u64,
    #[serde(skip)]
    evicts_all: bool,
    /// The share of reads that found their key. `None` without reads.
    pub hit_ratio: Option<f64>,
    pub(crate) loads_per_s: f64,
    /// The reason why no prediction was possible, if `scenarios` is empty.
    pub lacking: Option<String>,
    /// The predictions for each size.
    pub scenarios: Vec<Scenario>,
    /// Why keys were missing.
    pub causes: MissCauses,
    /// The families of keys that the user may see.
    pub families: Vec<KeyFamilyStats>,
    /// The number of key families that the user may not see.
    pub hidden_families: usize,
    /// The coming expirations and avalanches.
    pub forecast: Forecast,
    /// The conclusions, in words.
    pub advice: Vec<Recommendation>,
    /// The names of the members whose samples are missing.
    pub silent_members: Vec<String>,
    /// A line for each working invalidator.
    pub invalidators: Vec<String>,
}

/// The context that is needed to write a report for one user.
pub struct ReportContext<'a> {
    /// Whether the user may see the key family with this name.
    pub may_see: &'a dyn Fn(&str) -> bool,
    /// The rules of the shield.
    pub rules: &'a Rules,
    /// Prints a rule's options for `SHIELD SET`, each after a blank.
    pub show_options: fn(&Options) -> String,
    /// The jitter of the keys with this prefix, if the settings name them.
    pub jitter_percent: &'a dyn Fn(&str) -> Option<u8>,
    /// The prefixes that are kept, or exempt from jitter.
    pub exempt_prefixes: Vec<&'a [u8]>,
    /// The setting `ttl-jitter`.
    pub ttl_jitter_percent: u8,
    /// The setting `ttl-jitter-min`.
    pub ttl_jitter_min_ms: u64,
    /// The families that have sessions, markers or counters, or whose names suggest that. A final `*` stands for
    /// such keys among a family's other keys.
    pub sensitive_prefixes: Vec<&'a str>,
    /// The Unix time.
    pub now: UnixTime,
    /// The flags of one more node.
    pub join_flags: Vec<String>,
    /// Further instructions for the joining node. Each sentence starts with a space.
    pub join_hint: &'a str,
}

impl Advice {
    /// Predicts the hit ratio at each size, or sets `lacking` to the reason why it cannot. The key families and the
    /// advice texts stay empty.
    pub fn predict(shape: ClusterShape, members: &[NodeObservation]) -> Self {
        let sum = |of: fn(&NodeObservation) -> u64| members.iter().map(of).fold(0, u64::saturating_add);
        let hits = sum(|it| it.hits);
        let reads = sum(|it| it.hits.saturating_add(it.misses));
        let is_limited = members.iter().all(|member| member.limit_bytes > 0);
        let mut advice = Self {
            window_s: members.iter().map(|member| member.window_ms / 1000).max().unwrap_or(0),
            reads,
            nodes: shape.nodes,
            replicas: shape.replicas,
            memory_bytes: if is_limited { sum(|it| it.limit_bytes) } else { sum(|it| it.used_bytes) },
            used_bytes: sum(|it| it.used_bytes),
            is_limited,
            evicted_keys: sum(|it| it.evicted),
            evicts_all: members.iter().all(|member| member.evicts_all),
            hit_ratio: (reads > 0).then(|| hits as f64 / reads as f64),
            loads_per_s: members.iter().map(|it| it.misses as f64 * 1000.0 / it.window_ms.max(1000) as f64).sum(),
            ..Self::default()
        };

        if reads < PREDICTION_READS_MIN {
            let seen = format_count(reads);
            let wanted = format_count(PREDICTION_READS_MIN);
            advice.lacking =
                Some(format!("Not enough data yet: {seen} of {wanted} reads since the size last changed."));
        } else if advice.evicted_keys > 0 && sum(|it| it.simulated.keys) < SAMPLED_KEYS_MIN {
            advice.lacking = Some("Not enough data yet: the cache holds too few keys for a sample.".to_owned());
        } else if sum(|it| it.simulated.misses[ScenarioSize::Now as usize]).saturating_sub(reads - hits)
            > reads / MODEL_ERROR_DIVISOR
        {
            advice.lacking = Some("No prediction: the sample misses far more often than the real cache.".to_owned());
        } else {
            advice.scenarios = advice.predict_scenarios(shape, members);
        }

        advice
    }

    fn predict_scenarios(&self, shape: ClusterShape, members: &[NodeObservation]) -> Vec<Scenario> {
        let sum = |of: &dyn Fn(&NodeObservation) -> u64| members.iter().map(|member| of(member) as f64).sum::<f64>();
        let simulated = |size: ScenarioSize| sum(&|member| member.simulated.misses[size as usize]);
        let reads = self.reads as f64;
        let misses = sum(&|member| member.misses);
        let now = simulated(ScenarioSize::Now);
        let calibration = ((misses + 1.0) / (now + 1.0)).clamp(1.0 / CALIBRATION_FACTOR_MAX, CALIBRATION_FACTOR_MAX);
        let reads_per_s: f64 =
            members.iter().map(|it| (it.hits as f64 + it.misses as f64) * 1000.0 / it.window_ms.max(1000) as f64).sum();

        let capacity = |size: ScenarioSize| size.memory_factor() * shape.relative_capacity(size);
        let exists = |size: &ScenarioSize| match size {
            ScenarioSize::Now => true,
            // Predict no other sizes if a node cannot evict: when full it refuses writes, which is not simulated.
            _ if !members.iter().all(|member| member.evicts) => false,
            ScenarioSize::Quarter | ScenarioSize::Half => {
                members.iter().all(|it| it.limit_bytes > 0 || it.used_bytes >= SHRINK_SIMULATION_BYTES_MIN)
            }
            _ => self.is_limited && shape.node_count_at(*size) > 0,
        };
        let sizes = ScenarioSize::ALL.into_iter().filter(exists);

        // Predict no gain from growing if nothing was evicted and under 80 % of the memory is used. The simulation can
        // show a false gain then: after a failover it evicts keys that the real cache keeps.
        let has_spare_room = self.evicted_keys == 0 && self.used_bytes / 4 < self.memory_bytes / 5;
        let change = |size: ScenarioSize| calibration * (simulated(size) - now);

        let scenario = |size: ScenarioSize| {
            // Sampling noise must not make a larger cache look worse than a smaller one. So a larger cache gets the
            // best result of all sizes from the current one to `size`, and a smaller cache gets the worst.
            let is_between =
                |other: &ScenarioSize| (capacity(*other) - 1.0) * (capacity(size) - capacity(*other)) > 0.0;
            // For a whole database, more nodes do not bring what more memory does.
            let is_comparable = |other: &ScenarioSize| other.memory_factor() <= size.memory_factor().max(1.0);
            let nearer = sizes.clone().filter(is_between).filter(is_comparable).chain([size]).map(change);
            let change = match capacity(size).total_cmp(&1.0) {
                std::cmp::Ordering::Less => nearer.fold(0.0, f64::max),
                std::cmp::Ordering::Greater if !has_spare_room => nearer.fold(0.0, f64::min),
                _ => 0.0,
            };

            let miss_ratio = ((misses + change) / reads).clamp(0.0, 1.0);
            Scenario {
                name: size,
                label: sentences::scenario_label(size, shape.node_count_at(size)),
                capacity: Some(capacity(size)).filter(|capacity| capacity.is_finite()),
                hit_ratio: 1.0 - miss_ratio,
                loads_per_s: miss_ratio * reads_per_s,
            }
        };

        let mut scenarios: Vec<Scenario> = sizes.clone().map(scenario).collect();
        scenarios.sort_by(|a, b| capacity(a.name).total_cmp(&capacity(b.name)));
        scenarios
    }

    /// Merges the key families of all members into the report, and writes the advice texts.
    pub fn add_families_and_advice<'a>(
        &mut self,
        families: impl Iterator<Item = &'a sample::Family>,
        reader: &ReportContext<'_>,
    ) {
        let mut merged = BTreeMap::<&str, sample::Family>::new();
        families.for_each(|family| merged.entry(&family.prefix).or_default().add(family));
        self.causes = MissCauses::from_families(merged.values());

        // Scale the sampled hits and misses up to the real totals.
        let hits = self.hit_ratio.unwrap_or(0.0) * self.reads as f64;
        let scale =
            |real: f64, of: fn(&sample::Family) -> u64| real / merged.values().map(of).sum::<u64>().max(1) as f64;
        let per_hit = scale(hits, |it| it.hits);
        let per_miss = scale(self.reads as f64 - hits, |it| it.misses);

        let family = |(prefix, family): (&&str, &sample::Family)| KeyFamilyStats {
            name: format!("{prefix}*"),
            keys: family.keys,
            bytes: family.bytes,
            hits: (family.hits as f64 * per_hit).round() as u64,
            misses: (family.misses as f64 * per_miss).round() as u64,
            keys_without_ttl: family.keys_without_ttl,
            keys_never_read: family.keys_never_read,
            stampedes: family.stampedes,
            causes: MissCauses::from_families([family].into_iter()),
            is_shielded: reader.rules.protecting_rule(0, prefix.as_bytes()).is_some(),
        };
        self.families = merged.iter().map(family).filter(|it| it.name == "*" || (reader.may_see)(&it.name)).collect();
        self.hidden_families = merged.len() - self.families.len();
        self.families.sort_by_key(|family| std::cmp::Reverse((family.bytes, family.hits + family.misses)));

        let bytes = merged.values().map(|family| family.bytes).sum();
        self.advice = sentences::all_recommendations(self, bytes, reader);
        self.families.truncate(FAMILIES_MAX);
    }

    fn scenario_for(&self, size: ScenarioSize) -> Option<&Scenario> {
        self.scenarios.iter().find(|scenario| scenario.name == size)
    }
}
