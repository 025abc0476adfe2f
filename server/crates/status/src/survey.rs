//! What members report for the console and for `rondache advise`: a few figures all the time, and details when asked.

use rondache_advice::NodeObservation;
use rondache_common::sample::{Expirations, Family, HotKey};
use rondache_protocol::time::UnixTime;
use serde::{Deserialize, Serialize};

use super::problems::Problem;

/// A member's traffic in the last seconds. It is part of each of its reports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecentTraffic {
    /// The interval that the counts cover.
    pub elapsed_ms: u64,
    /// Executed commands.
    pub commands: u64,
    /// Reads that found their key.
    pub hits: u64,
    /// Reads that did not find their key.
    pub misses: u64,
    /// Loads from the origin that the shield has prevented.
    pub loads_saved: u64,
    /// Evicted keys.
    pub evictions: u64,
    /// The member's part of the loads a second at the peak of the largest coming avalanche. 0: it expects none.
    pub avalanche_loads_per_s: u64,
    /// The median and the 99th percentile of the commands' execution times. `None`: none was timed.
    pub latency_ns: Option<[u64; 2]>,
    /// What the member has measured on its sample of the keys.
    pub observed: NodeObservation,
}

/// A query for the console's data between members, or its reply.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum SurveyMessage {
    /// Asks for [`SurveyMessage::Details`].
    Ask,
    /// The sender's details.
    Details(Box<MemberDetails>),
    /// Asks a key's owner to reply with [`SurveyMessage::Found`]. The fields are the question's id, the database and
    /// the key.
    LookUp(u64, u8, Vec<u8>),
    /// The question's id, and the key's type, TTL and size. `None`: the key does not exist.
    Found(u64, Option<KeyFacts>),
}

/// The data that a member contributes to the console.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MemberDetails {
    /// The member's name.
    pub name: String,
    /// What the member has measured on its sample of the keys.
    pub observed: NodeObservation,
    /// The member's families of keys.
    pub families: Vec<Family>,
    /// The coming expirations of the member's cached values.
    pub expirations: Vec<Expirations>,
    /// The member's most read keys.
    pub hot_keys: Vec<HotKey>,
    /// The member's counters for each rule of the shield.
    pub rules: Vec<RuleCounts>,
    /// The member's latest slow commands.
    pub slow: Vec<SlowCommand>,
    /// A line for each working invalidator whose reports the member owns.
    pub invalidators: Vec<String>,
    /// Its current problems.
    pub problems: Vec<Problem>,
}

/// The counters of a rule of the shield: see [`rondache_common::shield::tally::Report`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuleCounts {
    /// The rule's prefix.
    pub prefix: String,
    /// Reads that found their key.
    pub hits: u64,
    /// Loads from the origin.
    pub loads: u64,
    /// Loads that the shield has prevented.
    pub saved: u64,
    /// Nil replies without a lease.
    pub unleased: u64,
    /// Reads that wait now.
    pub waiting: u64,
    /// The median load time.
    pub load_p50_ms: u64,
}

impl RuleCounts {
    /// Adds another member's counters. Of the median load times it keeps the higher one.
    pub fn add(&mut self, other: &Self) {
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
pub struct SlowCommand {
    /// When the command ran.
    #[serde(rename = "at_ms")]
    pub time: UnixTime,
    /// How long the command took.
    pub duration_us: u64,
    /// The command, as the console shows it.
    pub command: String,
    /// The command's first key.
    pub key: Option<Vec<u8>>,
}

/// A key, without its value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyFacts {
    /// The key's type, as TYPE names it.
    pub kind: String,
    /// The time until the key expires. `None`: the key has no TTL.
    pub ttl_ms: Option<u64>,
    /// The key's size, as MEMORY USAGE reports it.
    pub bytes: u64,
}
