//! What the sample of a node's keys has measured.

use rondache_protocol::time::UnixTime;
use serde::{Deserialize, Serialize};

/// The number of miniatures, which are the simulated cache sizes.
pub const SIMULATED_SIZES: usize = 8;

/// The index of the simulated cache of unlimited size, which never evicts.
pub const UNLIMITED_SIZE_INDEX: usize = SIMULATED_SIZES - 1;

/// Without `maxmemory`, smaller cache sizes are simulated only if the node uses at least this much memory.
pub const SHRINK_SIMULATION_BYTES_MIN: u64 = 64 * 1024 * 1024;

/// The result of simulating other cache sizes, scaled to all keys of the node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SimulatedMisses {
    /// The misses at each size.
    pub misses: [u64; SIMULATED_SIZES],
    /// The number of stored keys in the sample.
    pub keys: u64,
    /// The number of real keys that each sampled key represents.
    pub weight: u64,
}

/// A key that is read often.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HotKey {
    /// The key's database.
    pub db: usize,
    /// The key's name.
    pub name: Vec<u8>,
    /// The estimated reads per second.
    pub reads_per_s: u64,
}

/// Estimates for the keys with one prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Family {
    /// The keys' common prefix. It is empty for the catch-all family.
    pub prefix: String,
    /// The number of stored keys.
    pub keys: u64,
    /// The keys' memory in bytes, without compression and replicas.
    pub bytes: u64,
    /// The keys that never expire.
    pub keys_without_ttl: u64,
    /// The keys that were not read since they were first stored, or came to this node.
    pub keys_never_read: u64,
    /// The reads that found their key.
    pub hits: u64,
    /// The reads that did not find their key.
    pub misses: u64,
    /// The misses of the sampled keys for each `MissCause`. Only their proportions count.
    pub causes: [u64; 4],
    /// How many times several clients have loaded the same key at once.
    pub stampedes: u64,
}

impl Family {
    /// Adds the figures of another node or family.
    pub fn add(&mut self, other: &Self) {
        self.keys += other.keys;
        self.bytes += other.bytes;
        self.keys_without_ttl += other.keys_without_ttl;
        self.keys_never_read += other.keys_never_read;
        self.hits += other.hits;
        self.misses += other.misses;
        self.causes = std::array::from_fn(|cause| self.causes[cause] + other.causes[cause]);
        self.stampedes += other.stampedes;
    }
}

/// The coming expirations of one family's cached values at one node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Expirations {
    /// The family's prefix.
    pub prefix: String,
    /// The number of real keys that each sampled key represents.
    pub weight: u32,
    /// How many of the family's keys got a deadline each second, just before its last read.
    pub writes_per_s: u32,
    /// Whether the family also has sessions or the like, which a rule would harm.
    pub has_exempt_keys: bool,
    /// Whether a rule limits the family's loads.
    pub has_load_limit: bool,
    /// The sampled keys.
    pub keys: Vec<ExpiringKey>,
}

/// A sampled key with a deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpiringKey {
    /// When the key expires, or becomes due under its rule.
    #[serde(rename = "due_ms")]
    pub due_at: UnixTime,
    /// The TTL that the key was given.
    pub ttl_ms: u32,
    /// The time from the key's last read to that of its family. `None`: no client is expected to load the key.
    pub idle_ms: Option<u32>,
    /// Whether a rule's `EARLY` applies to the key.
    pub can_load_early: bool,
}
