//! The policies with Redis's names: evict the worst key of a sample. See <https://valkey.io/topics/lru-cache/>.

use rondache_protocol::time::UnixTime;

use super::{
    Candidates,
    census::{BUCKETS_PER_LOCK_MAX, CandidateFilter, RANDOM_SHARD_ATTEMPTS_MAX},
};
use crate::{
    entry::{ACCESS_MAX, EntryRef},
    keyspace::Keyspace,
    lfu,
    shard::Shard,
    table::Location,
};

/// The criterion for the worst key of a sample.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Criterion {
    /// The longest time since its last access.
    Idle,
    /// The lowest access frequency. The field is `lfu-decay-time` in minutes.
    Rare(u32),
    /// The nearest deadline.
    Deadline,
    /// No ranking: the first key that is found is evicted.
    Random,
}

impl Keyspace<'_> {
    /// Evicts the worst of about `samples` keys. Returns `false` if there is none to evict. First unlocks all shards,
    /// and leaves none locked.
    pub fn evict_sampled(
        &mut self,
        candidates: Candidates<'_>,
        criterion: Criterion,
        samples: usize,
        rng: &mut fastrand::Rng,
    ) -> bool {
        let census = self.eviction_census(candidates);
        let now = self.now();

        for _ in 0..RANDOM_SHARD_ATTEMPTS_MAX {
            let Some(shard) = census.weighted_random_shard(rng) else { break };
            self.hold_shard(shard);
            let locked = self.shard(shard);
            let sample = sample(locked, CandidateFilter::new(locked, candidates), samples, rng);
            let worst = sample.max_by_key(|&(_, _, entry)| eviction_score(entry, criterion, now));
            let victim = worst.map(|(db, place, _)| (db, place));
            if self.evict_and_unlock(shard, victim) {
                return true;
            }
        }

        self.evict_any(candidates, rng)
    }
}

/// About `len` candidates of a shard. Each database contributes in proportion to its candidates.
fn sample<'s>(
    shard: &'s Shard,
    filter: CandidateFilter<'_>,
    len: usize,
    rng: &mut fastrand::Rng,
) -> impl Iterator<Item = (usize, Location, EntryRef<'s>)> {
    let databases = (0..shard.db_count()).filter_map(|db| Some((db, shard.db(db)?)));
    let total = databases.clone().map(|database| filter.estimated_candidates(database)).sum::<usize>().max(1);
    databases.flat_map(move |(db, content)| {
        let candidates = filter.estimated_candidates((db, content));
        let count = content.table.bucket_count();
        let first = rng.usize(..count);
        let buckets = (first..count).chain(0..first).take((BUCKETS_PER_LOCK_MAX * candidates).div_ceil(total));
        let places =
            filter.candidate_locations((db, content), buckets).take((len * candidates + rng.usize(..total)) / total);
        places.map(move |place| (db, place, content.table.entry(place)))
    })
}

fn eviction_score(entry: EntryRef<'_>, criterion: Criterion, now: UnixTime) -> u64 {
    match criterion {
        Criterion::Idle => u64::from((now.as_secs() as u32).wrapping_sub(entry.access_clock()) & ACCESS_MAX),
        Criterion::Rare(decay_minutes) => {
            u64::from(255 - lfu::decayed_count(entry.access_clock(), now.as_mins() as u32, decay_minutes))
        }
        Criterion::Deadline => UnixTime::MAX - entry.deadline().unwrap_or(UnixTime::MAX),
        Criterion::Random => 0,
    }
}
