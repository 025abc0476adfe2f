//! Eviction: which key is removed when memory is short.
//!
//! The default follows S3-FIFO (Yang et al., *FIFO queues are all you need for cache eviction*, SOSP 2023), adapted to
//! a table with three spare bits per entry:
//! - A new key enters the *small queue*, a `ring` of eight-byte records for about 12 % of the entries. When it reaches
//!   the head, it joins *main* if it was read since. Otherwise it is evicted, and its fingerprint is remembered in the
//!   `ghost`.
//! - *Main* has no queue. A *hand* moves over the table's buckets like that of a clock. It decrements frequencies, and
//!   evicts a key whose frequency is zero.
//! - A new key that the ghost remembers joins main at once.
//!
//! A hit touches only the bucket that the lookup has loaded anyway. The state is divided into four *domains* with
//! separate locks. A key's hash selects its ring and ghost, and each decision uses the fuller of two random rings. A
//! key's shard selects its hand, and each hand evicts in proportion to its keys (`census`). A very large shard has a
//! hand of its own.
//!
//! The parameters come from replays of four real traces at eight cache sizes, compared with exact LRU, Valkey's sampled
//! LRU and LFU, ARC, SIEVE, W-TinyLFU and exact S3-FIFO. They showed:
//! - It is best to promote at the first hit, and with frequency 0. A real queue for main costs 8 bytes per entry, and
//!   was *worse*: it helps that a promoted key has a random position relative to the hand.
//! - A small queue of 5 % fails on loops (21.6 % hits instead of 33.3 % on a ledger trace). 10 to 20 % are equally
//!   good.
//! - Four domains are as good as one if each decision takes the fuller of two random ones. Sixteen lose 1.5 points in
//!   small caches.
//! - Evicting the least recently used of several candidates was worse than evicting the first.
//!
//! The policies with Redis's names ([`sampled`]) evict the worst key of a sample, as Redis does.

pub(crate) mod census;
mod ghost;
pub mod kept;
mod ring;
mod s3fifo;
pub mod sampled;
#[cfg(test)]
mod tests;

use std::sync::atomic::{
    AtomicBool, AtomicUsize,
    Ordering::{Acquire, Relaxed, Release},
};

use crossbeam_utils::CachePadded;
use parking_lot::Mutex;
use rondache_protocol::bus::identity::Identity;

use self::{
    census::{BUCKETS_PER_LOCK_MAX, CachedCensus},
    ghost::Ghost,
    kept::EvictionExemptions,
    ring::{Record, Ring},
};
use super::{
    DATABASES, SHARDS, Store,
    bucket::{META_FREQUENCY, META_IN_SMALL_QUEUE},
    entry::EntryRef,
};

/// The command that replicates an eviction. A client's deletion is replicated as DEL, so replicas can tell them apart.
pub const EVICTION_EFFECT: &[u8] = b"UNLINK";

/// The number of independently locked parts of the eviction state.
const LOCK_DOMAINS: usize = 4;
/// The small queue's share of the entries, in percent.
pub(crate) const SMALL_QUEUE_PERCENT: usize = 12;
/// While there is no need to evict, the small queue may hold this percentage of the entries.
pub(crate) const SMALL_QUEUE_PERCENT_MAX: usize = 50;
/// `trim_small_queue` never shortens S3-FIFO's small queue below this length.
const SMALL_QUEUE_LEN_MIN: usize = 64;
/// The largest number of keys that one batch moves from the small queue to main, which limits the delay of a batch.
const MOVED_TO_MAIN_PER_BATCH_MAX: usize = 256;
/// The initial frequency of a new key that was evicted recently, according to the ghost queue.
pub(crate) const FREQUENCY_GHOST_HIT: u8 = 1;

/// The number of evicted keys that S3-FIFO's ghost queue remembers, relative to the number of stored keys.
pub(crate) const GHOST_RATIO: f64 = 0.9;

/// Which keys may be evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Any key.
    All,
    /// Keys with a TTL.
    Volatile,
}

/// The keys that an eviction policy may choose from. They are always in slots that this node owns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Candidates<'k> {
    /// Whether only keys with a TTL may be evicted.
    pub scope: Scope,
    /// If set, only keys of slots that are replicated to the given node may be evicted.
    pub replica: Option<Identity>,
    /// The kept keys, which must not be evicted.
    pub keep: &'k EvictionExemptions,
}

#[cfg(any(test, feature = "testing"))]
impl Candidates<'static> {
    /// Every key of this node's slots.
    pub const ALL: Self =
        Self { scope: Scope::All, replica: None, keep: &EvictionExemptions { databases: 0, prefixes: Vec::new() } };
}

/// A part of the eviction state with a lock of its own. A domain holds the queues for some keys, chosen by their hash.
/// It also counts the entries of some shards, and moves a clock hand over them: shard *s* belongs to domain *s* mod
/// [`LOCK_DOMAINS`]. So a key and its shard may belong to different domains.
#[derive(Debug, Default)]
struct EvictionDomain {
    /// Guards the queues. Lock order: after a shard. No other lock is taken while it is held.
    queues: Mutex<Queues>,
    /// The length of this domain's small queue.
    ring_len: AtomicUsize,
    /// The number of entries in the domain's shards.
    entries: AtomicUsize,
    /// The shard that the clock hand points at, as an index among this domain's shards.
    hand: AtomicUsize,
}

#[derive(Debug, Default)]
struct Queues {
    ring: Ring,
    ghost: Ghost,
}

/// The store's eviction state. It is used only while `maxmemory` is set.
#[derive(Debug, Default)]
pub(crate) struct Evictor {
    is_on: AtomicBool,
    volatile_only: AtomicBool,
    domains: [CachePadded<EvictionDomain>; LOCK_DOMAINS],
    /// The cached candidate counts, at most one per kind of candidates. No other lock is taken while this one is held.
    censuses: Mutex<Vec<CachedCensus>>,
    /// The evictions that still prefer the small queue, because main was searched in vain.
    main_skips_left: AtomicUsize,
    /// Whether a string or a hash without a TTL was ever evicted.
    has_evicted_data: AtomicBool,
}

impl Evictor {
    /// Whether eviction is on, so that new keys enter its queues and accesses are counted.
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
    }

    /// Records a new key. Returns the eviction state to store in its bucket. The key's shard must be locked.
    pub(super) fn admit(&self, shard: usize, hash: u64, is_volatile: bool) -> u8 {
        self.domains[shard % LOCK_DOMAINS].entries.fetch_add(1, Relaxed);
        if !is_volatile && self.volatile_only.load(Relaxed) {
            return 0;
        }
        let domain = self.domain_of(hash);
        let mut queues = domain.queues.lock();
        if queues.ghost.take(hash) {
            return FREQUENCY_GHOST_HIT;
        }
        queues.ring.push(Record::new(shard, hash));
        domain.ring_len.store(queues.ring.len(), Relaxed);
        META_IN_SMALL_QUEUE
    }

    /// Lowers the entry count after keys were removed. Their records stay in the small queue until they reach its head.
    pub(super) fn note_keys_removed(&self, shard: usize, count: usize) {
        let entries = &self.domains[shard % LOCK_DOMAINS].entries;
        // Saturate: while eviction is being turned on, a key may be removed before `set_evicting` has counted its
        // shard.
        let _ = entries.fetch_update(Relaxed, Relaxed, |len| Some(len.saturating_sub(count)));
    }

    pub(super) fn note_evicted_value(&self, entry: EntryRef<'_>) {
        if !self.has_evicted_data.load(Relaxed) && entry.deadline().is_none() {
            self.has_evicted_data.store(true, Relaxed);
        }
    }

    fn small_queue_len(&self) -> usize {
        self.domains.iter().map(|domain| domain.ring_len.load(Relaxed)).sum()
    }

    fn entries(&self) -> usize {
        self.domains.iter().map(|domain| domain.entries.load(Relaxed)).sum()
    }

    fn pop_small_queue(&self, domain: usize) -> Option<Record> {
        let domain = &self.domains[domain];
        let mut queues = domain.queues.lock();
        let record = queues.ring.pop();
        domain.ring_len.store(queues.ring.len(), Relaxed);
        record
    }

    fn add_to_ghost_queue(&self, hash: u64) {
        self.domain_of(hash).queues.lock().ghost.put(hash, self.entries() / LOCK_DOMAINS);
    }

    /// The eviction domain whose small queue and ghost queue hold a key. It is chosen by bits of the hash that neither
    /// the hash table nor the ghost queue uses.
    fn domain_of(&self, hash: u64) -> &EvictionDomain {
        &self.domains[(hash >> 24) as usize % LOCK_DOMAINS]
    }

    /// Picks two random domains, and returns the one with the longer small queue.
    fn fuller_of_two_random_domains(&self, random: u64) -> usize {
        let a = random as usize % LOCK_DOMAINS;
        let b = (random >> 32) as usize % LOCK_DOMAINS;
        std::cmp::max_by_key(a, b, |&domain| self.domains[domain].ring_len.load(Relaxed))
    }
}

impl Store {
    /// Whether a string or a hash without a TTL was evicted since the start. Such keys often cannot be reloaded
    /// from an origin.
    pub fn has_evicted_non_cache_data(&self) -> bool {
        self.evictor.has_evicted_data.load(Relaxed)
    }

    /// Turns eviction on or off, when `maxmemory` is set or cleared. Existing keys count as part of the main queue.
    pub fn set_evicting(&self, on: bool, scope: Scope) {
        self.evictor.volatile_only.store(scope == Scope::Volatile, Relaxed);
        if self.evictor.is_on.swap(on, Release) == on {
            return;
        }

        for domain in &self.evictor.domains {
            *domain.queues.lock() = Queues::default();
            domain.ring_len.store(0, Relaxed);
            domain.entries.store(0, Relaxed);
        }

        if on {
            for shard in 0..SHARDS {
                (0..DATABASES).for_each(|db| self.clear_eviction_bits(shard, db));
                self.evictor.domains[shard % LOCK_DOMAINS].entries.fetch_add(self.lock(shard).len(), Relaxed);
            }
        }
    }

    /// Resets the eviction state of a table's keys, in steps.
    fn clear_eviction_bits(&self, shard: usize, db: usize) {
        for from in (0..).step_by(BUCKETS_PER_LOCK_MAX) {
            let guard = self.lock(shard);
            let Some(content) = guard.db(db).filter(|content| from < content.table.bucket_count()) else { return };
            for at in (from..content.table.bucket_count()).take(BUCKETS_PER_LOCK_MAX) {
                let bucket = content.table.bucket(at);
                bucket.occupied().for_each(|lane| bucket.set_meta(lane, 0));
            }
        }
    }

    /// Moves the oldest new keys to the main queue if the small queue is too long, which happens while memory fills. No
    /// shard may be locked by the caller. Returns whether more keys need moving.
    pub fn trim_small_queue(&self) -> bool {
        let evictor = &self.evictor;
        // Do not lock while a script is over its time limit: this thread may be running that script, and would
        // deadlock.
        if !evictor.is_on.load(Acquire) || self.is_script_overdue() {
            return false;
        }

        for _ in 0..MOVED_TO_MAIN_PER_BATCH_MAX {
            let len_max = (evictor.entries() * SMALL_QUEUE_PERCENT_MAX / 100).max(SMALL_QUEUE_LEN_MIN);
            if evictor.small_queue_len() <= len_max {
                return false;
            }

            let fullest = (0..LOCK_DOMAINS).max_by_key(|&domain| evictor.domains[domain].ring_len.load(Relaxed));
            let Some(record) = fullest.and_then(|domain| evictor.pop_small_queue(domain)) else { return false };
            let mut shard = self.lock(record.shard());
            if let Some((db, place)) = shard.find_in_small_queue(record.partial_hash()) {
                let bucket = shard.db_mut(db).table.bucket(place.bucket);
                bucket.set_meta(place.lane, bucket.meta(place.lane) & META_FREQUENCY);
            }
        }
        true
    }
}
