//! What members report for the console and for `rondache advise`: a few figures all the time, and details when asked.

use rondache_store::sample::{Family, HotKey};
use serde::{Deserialize, Serialize};

use super::problems::Problem;
use crate::advice::Observed;

/// A member's traffic in the last seconds. It is part of each of its reports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pulse {
    /// The time in which the next four were counted.
    pub(crate) elapsed_ms: u64,
    pub(crate) commands: u64,
    pub(crate) hits: u64,
    pub(crate) misses: u64,
    pub(crate) loads_saved: u64,
    /// The median and the 99th percentile of the commands' execution times. `None`: none was timed.
    pub(crate) latency_ns: Option<[u64; 2]>,
    pub(crate) observed: Observed,
}

/// A question, or its answer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum SurveyMessage {
    /// Asks for [`SurveyMessage::Details`].
    Ask,
    /// The sender's details.
    Details(Box<Details>),
    /// Asks the owner of a key for [`SurveyMessage::Found`]: the question's id, the database and the key.
    LookUp(u64, u8, Vec<u8>),
    /// The question's id, and the key if it exists.
    Found(u64, Option<KeyFacts>),
}

/// All that a member knows for the console.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Details {
    pub(crate) name: String,
    pub(crate) observed: Observed,
    pub(crate) families: Vec<Family>,
    pub(crate) hot_keys: Vec<HotKey>,
    pub(crate) rules: Vec<RuleCounts>,
    pub(crate) slow: Vec<SlowCommand>,
    pub(crate) problems: Vec<Problem>,
}

/// The counters of a rule of the shield: see [`rondache_store::shield::tally::Report`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RuleCounts {
    pub(crate) prefix: String,
    pub(crate) hits: u64,
    pub(crate) loads: u64,
    pub(crate) saved: u64,
    pub(crate) unleased: u64,
    pub(crate) waiting: u64,
    pub(crate) load_p50_ms: u64,
}

impl RuleCounts {
    /// Adds another member's counters.
    pub(crate) fn add(&mut self, other: &Self) {
        self.prefix.clone_from(&other.prefix);
        self.hits += other.hits;
        self.loads += other.loads;
        self.saved += other.saved;
        self.unleased += other.unleased;
        self.waiting += other.waiting;
        self.load_p50_ms = self.load_p50_ms.max(other.load_p50_ms);
    }
}

/// An entry of the slow log, without values.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SlowCommand {
    pub(crate) at_ms: u64,
    pub(crate) duration_us: u64,
    pub(crate) command: String,
    /// Its first key.
    pub(crate) key: Option<Vec<u8>>,
}

/// A key, without its value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyFacts {
    pub(crate) kind: String,
    pub(crate) ttl_ms: Option<u64>,
    /// As MEMORY USAGE counts them.
    pub(crate) bytes: u64,
}
