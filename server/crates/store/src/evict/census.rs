//! Counts the candidates for eviction in each shard, so that a shard is chosen by its number of keys.
//!
//! Shards differ greatly: a node owns only some slots, and one slot can hold millions of keys. Counting locks every
//! shard once, so a census is reused for a moment.

use std::{ops::Range, sync::Arc};

use rondache_protocol::{bus::identity::Identity, time::UnixTime};

use super::{Candidates, Scope, kept::EvictionExemptions};
use crate::{
    SHARDS, Store,
    keyspace::Keyspace,
    replicate::ShardSlots,
    shard::{Db, Shard},
    table::Location,
};

/// The per-shard counts of evictable keys (the census) are reused for this long.
const CENSUS_AGE_MAX_MS: u64 = 100;
/// A census (the cached counts of evictable keys) may be reused this many times, however few keys it has counted. For
/// many keys the limit is a quarter of their number, because each use may evict one and so outdate the counts.
const USES_BEFORE_RECOUNT_MIN: usize = 32;
/// The largest number of buckets that eviction examines while it holds a shard's lock once.
pub(super) const BUCKETS_PER_LOCK_MAX: usize = 128;
/// After this many random shards without a victim, all shards are searched in order.
pub(super) const RANDOM_SHARD_ATTEMPTS_MAX: usize = 64;

/// The number of eviction candidates in each shard at one moment.
#[derive(Debug)]
pub struct Census {
    /// The number of all keys in the slots from which candidates are taken, with or without a TTL.
    pub keys: usize,
    /// All keys of the node, those of replicas included.
    pub held_keys: usize,
    /// Prefix sums: for each shard, the number of candidates in it and in all lower shards.
    sums: Vec<usize>,
}

impl Census {
    fn take(store: &Store, candidates: Candidates<'_>) -> Self {
        let mut census = Self { keys: 0, held_keys: 0, sums: Vec::with_capacity(SHARDS) };
        for index in 0..SHARDS {
            let shard = store.lock(index);
            let filter = CandidateFilter::new(&shard, candidates);
            let mut sum = census.candidate_count();
            for (db, content) in (0..shard.db_count()).filter_map(|db| Some((db, shard.db(db)?))) {
                census.keys += content.len_in_slots(filter.slots);
                census.held_keys += content.table.len();
                sum += filter.estimated_candidates((db, content));
            }
            census.sums.push(sum);
        }
        census
    }

    /// The number of candidates.
    pub(super) fn candidate_count(&self) -> usize {
        self.sums.last().copied().unwrap_or(0)
    }

    /// The number of candidates in a shard.
    pub(super) fn candidates_in_shard(&self, shard: usize) -> usize {
        self.sums[shard] - shard.checked_sub(1).map_or(0, |lower| self.sums[lower])
    }

    /// Picks a random shard, weighted by its number of evictable keys.
    pub(super) fn weighted_random_shard(&self, rng: &mut fastrand::Rng) -> Option<usize> {
        let nth = rng.choice(0..self.candidate_count())?;
        Some(self.sums.partition_point(|&sum| sum <= nth))
    }
}

/// Cached per-shard counts of evictable keys, with limits on how long and how often they are reused.
#[derive(Debug)]
pub(super) struct CachedCensus {
    of: (Scope, Option<Identity>),
    taken_at: UnixTime,
    uses_left: usize,
    census: Arc<Census>,
}

impl CachedCensus {
    fn is_valid(&self, now: UnixTime) -> bool {
        self.uses_left > 0 && self.taken_at.abs_diff(now) <= CENSUS_AGE_MAX_MS
    }
}

/// Decides which keys of a locked shard may be evicted.
#[derive(Clone, Copy)]
pub(super) struct CandidateFilter<'k> {
    keep: &'k EvictionExemptions,
    scope: Scope,
    slots: ShardSlots,
}

impl<'k> CandidateFilter<'k> {
    pub(super) fn new(shard: &Shard, candidates: Candidates<'k>) -> Self {
        let replicated = |replica| shard.slots_replicated_by(replica);
        Self {
            keep: candidates.keep,
            scope: candidates.scope,
            slots: candidates.replica.map_or(shard.owned_slots(), replicated),
        }
    }

    /// The number of evictable keys in a database. It is only an upper bound under a `volatile-*` policy, or if some
    /// prefixes are exempt from eviction.
    pub(super) fn estimated_candidates(self, (db, content): (usize, &Db)) -> usize {
        match self.scope {
            _ if self.keep.exempts_database(db) => 0,
            Scope::All => content.len_in_slots(self.slots),
            Scope::Volatile => content.len_in_slots(self.slots).min(content.volatile),
        }
    }

    pub(super) fn accepts(self, (db, content): (usize, &Db), place: Location) -> bool {
        let entry = content.table.entry(place);
        (self.scope == Scope::All || entry.deadline().is_some())
            && self.slots.has_key(content.database, entry.key())
            && !self.keep.has(db, entry.key())
    }

    /// The candidates in some buckets of a database.
    pub(super) fn candidate_locations(
        self,
        (db, content): (usize, &Db),
        buckets: impl Iterator<Item = usize>,
    ) -> impl Iterator<Item = Location> {
        buckets
            .flat_map(|bucket| content.table.bucket(bucket).occupied().map(move |lane| Location { bucket, lane }))
            .filter(move |&place| self.accepts((db, content), place))
    }

    /// The buckets from `from` on that may be examined under one lock. Empty if the database has no candidate.
    pub(super) fn next_bucket_range(self, (db, content): (usize, &Db), from: usize) -> Range<usize> {
        let end = if self.estimated_candidates((db, content)) == 0 { 0 } else { content.table.bucket_count() };
        from..end.min(from + BUCKETS_PER_LOCK_MAX)
    }
}

impl Keyspace<'_> {
    /// Returns the number of evictable keys in each shard, from a recent count if there is one. Releases all shards.
    pub fn eviction_census(&mut self, candidates: Candidates<'_>) -> Arc<Census> {
        self.release();
        let store = self.store();
        let now = self.now();
        let of = (candidates.scope, candidates.replica);

        for recent in store.evictor.censuses.lock().iter_mut() {
            if recent.of == of && recent.is_valid(now) {
                recent.uses_left -= 1;
                return recent.census.clone();
            }
        }

        let census = Arc::new(Census::take(store, candidates));
        let uses_left = (census.candidate_count() / 4).max(USES_BEFORE_RECOUNT_MIN);
        let mut censuses = store.evictor.censuses.lock();
        censuses.retain(|recent| recent.of != of && recent.is_valid(now));
        censuses.push(CachedCensus { of, taken_at: now, uses_left, census: census.clone() });
        census
    }

    /// Whether there is a key to evict. Releases all shards.
    pub fn has_candidate(&mut self, candidates: Candidates<'_>) -> bool {
        let found = (0..SHARDS).any(|shard| self.find_candidate(shard, candidates).is_some());
        self.release();
        found
    }

    /// Searches all shards and evicts the first evictable key. Without this fallback, outdated per-shard counts could
    /// cause an OOM error.
    pub(super) fn evict_any(&mut self, candidates: Candidates<'_>, rng: &mut fastrand::Rng) -> bool {
        let first = rng.usize(..SHARDS);
        (first..SHARDS).chain(0..first).any(|shard| {
            let victim = self.find_candidate(shard, candidates);
            self.evict_and_unlock(shard, victim)
        })
    }

    /// Evicts `victim`, if any, and unlocks its shard. Returns whether a key was evicted.
    pub(super) fn evict_and_unlock(&mut self, shard: usize, victim: Option<(usize, Location)>) -> bool {
        if let Some((db, place)) = victim {
            self.evict_at(shard, db, place);
        }
        self.release();
        victim.is_some()
    }

    /// Searches a shard for an evictable key, and returns its database and location. Unlocks the shard between batches
    /// of buckets, but returns with the shard locked.
    fn find_candidate(&mut self, shard: usize, candidates: Candidates<'_>) -> Option<(usize, Location)> {
        self.hold_shard(shard);
        for db in 0..self.shard(shard).db_count() {
            let mut from = 0;
            while let Some(content) = self.shard(shard).db(db) {
                let filter = CandidateFilter::new(self.shard(shard), candidates);
                let buckets = filter.next_bucket_range((db, content), from);
                if buckets.is_empty() {
                    break;
                }

                from = buckets.end;
                if let Some(place) = filter.candidate_locations((db, content), buckets).next() {
                    return Some((db, place));
                }

                self.release();
                self.hold_shard(shard);
            }
        }
        None
    }
}
