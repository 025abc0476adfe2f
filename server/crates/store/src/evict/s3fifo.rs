//! Evicts one key by S3-FIFO. See the [module above](super).

use std::sync::atomic::Ordering::Relaxed;

use super::{
    Candidates, LOCK_DOMAINS, SMALL_QUEUE_PERCENT,
    census::{CandidateFilter, Census, RANDOM_SHARD_ATTEMPTS_MAX},
};
use crate::{
    SHARDS,
    bucket::{META_FREQUENCY, META_IN_SMALL_QUEUE},
    keyspace::Keyspace,
    shard::{ClockHand, Db, Shard},
    table::Location,
};

/// Limits the search in the main queue. The clock hand spares keys with a frequency above zero. After sparing this
/// many, it evicts the least used key among the buckets of its current step.
const SPARED_KEYS_MAX: usize = 128;
/// The largest number of records of the small queue that one call examines.
const SMALL_QUEUE_POPS_MAX: usize = 4096;
/// The maximum number of steps that a clock hand takes without a victim, before eviction picks a new random shard.
const CLOCK_HAND_STEPS_MAX: usize = 32;
/// Main may hold nothing but kept keys. A search then takes milliseconds, so this many evictions go by before the next.
const MAIN_SKIPS_AFTER_VAIN_SEARCH: usize = 1024;
/// A shard gets its own clock hand if it has more than this many times the evictable keys of an average shard. The
/// average is rounded up.
const LARGE_SHARD_FACTOR: usize = 64;

/// Whether the shard is so large that it is swept separately. The clock hand that many shards share would otherwise
/// stay in it for long, and evict from no other shard meanwhile.
fn needs_own_clock_hand(census: &Census, shard: usize) -> bool {
    census.candidates_in_shard(shard) > LARGE_SHARD_FACTOR * census.candidate_count().div_ceil(SHARDS)
}

impl Keyspace<'_> {
    /// Evicts one key. Returns `false` if there is none to evict. First unlocks all shards, and leaves none locked.
    pub fn evict_s3fifo(&mut self, candidates: Candidates<'_>, rng: &mut fastrand::Rng) -> bool {
        self.release();
        let evictor = &self.store().evictor;
        let skips_main = evictor.main_skips_left.fetch_update(Relaxed, Relaxed, |left| left.checked_sub(1)).is_ok();
        let small_percent = if skips_main { 0 } else { SMALL_QUEUE_PERCENT };
        let is_small_due = || evictor.small_queue_len() * 100 > small_percent * evictor.entries();
        if self.evict_from_small_queue_while(is_small_due, candidates, rng)
            || self.evict_from_main_queue(candidates, rng)
        {
            return true;
        }

        if !candidates.keep.prefixes.is_empty() {
            evictor.main_skips_left.store(MAIN_SKIPS_AFTER_VAIN_SEARCH, Relaxed);
        }
        self.evict_from_small_queue_while(|| evictor.small_queue_len() > 0, candidates, rng)
            || self.evict_any(candidates, rng)
    }

    fn evict_from_small_queue_while(
        &mut self,
        holds: impl Fn() -> bool,
        candidates: Candidates<'_>,
        rng: &mut fastrand::Rng,
    ) -> bool {
        (0..SMALL_QUEUE_POPS_MAX).take_while(|_| holds()).any(|_| self.evict_from_small_queue(candidates, rng))
    }

    /// Takes the oldest key from a small queue. Moves it to the main queue if it was used or may not be evicted, and
    /// otherwise evicts it. Returns whether a key was evicted.
    fn evict_from_small_queue(&mut self, candidates: Candidates<'_>, rng: &mut fastrand::Rng) -> bool {
        let evictor = &self.store().evictor;
        let Some(record) = evictor.pop_small_queue(evictor.fuller_of_two_random_domains(rng.u64(..))) else {
            return false;
        };

        let shard = record.shard();
        self.hold_shard(shard);
        let filter = CandidateFilter::new(self.shard(shard), candidates);
        let found = self.shard(shard).find_in_small_queue(record.partial_hash());
        let evicted = found.and_then(|(db, place)| {
            let content = self.shard(shard).db(db)?;
            let bucket = content.table.bucket(place.bucket);
            let is_used = bucket.meta(place.lane) & META_FREQUENCY > 0;
            if is_used || !filter.accepts((db, content), place) {
                bucket.set_meta(place.lane, 0);
                return None;
            }
            Some(self.evict_at(shard, db, place))
        });

        self.release();
        if let Some(hash) = evicted {
            evictor.add_to_ghost_queue(hash);
        }
        evicted.is_some()
    }

    /// Evicts from the main queue: draws a random candidate's shard and advances its clock hand, until a key is
    /// evicted.
    fn evict_from_main_queue(&mut self, candidates: Candidates<'_>, rng: &mut fastrand::Rng) -> bool {
        let census = self.eviction_census(candidates);
        let mut seen = 0;
        (0..RANDOM_SHARD_ATTEMPTS_MAX).map_while(|_| census.weighted_random_shard(rng)).any(|shard| {
            if !needs_own_clock_hand(&census, shard) {
                return self.advance_domain_clock_hand(shard % LOCK_DOMAINS, &census, candidates, &mut seen);
            }
            self.hold_shard(shard);
            let victim = self.shard_mut(shard).advance_clock_hand(candidates, &mut seen);
            self.evict_and_unlock(shard, victim)
        })
    }

    /// Advances the clock hand that the shards of `domain` share. Returns whether it has evicted a key.
    fn advance_domain_clock_hand(
        &mut self,
        domain: usize,
        census: &Census,
        candidates: Candidates<'_>,
        seen: &mut usize,
    ) -> bool {
        let hand = &self.store().evictor.domains[domain].hand;
        let shard_at = |position: usize| (position * LOCK_DOMAINS + domain) % SHARDS;
        let is_visited = |shard: usize| census.candidates_in_shard(shard) > 0 && !needs_own_clock_hand(census, shard);

        (0..CLOCK_HAND_STEPS_MAX).any(|_| {
            let from = hand.load(Relaxed);
            let Some(at) = (from..from + SHARDS / LOCK_DOMAINS).find(|&at| is_visited(shard_at(at))) else {
                return false;
            };

            let shard = shard_at(at);
            self.hold_shard(shard);
            let victim = self.shard_mut(shard).advance_clock_hand(candidates, seen);
            let has_ended = victim.is_none() && self.shard(shard).hand == ClockHand::default();

            // Save the hand's new position, unless another thread has moved it in the meantime.
            let _ = hand.compare_exchange(from, (at + usize::from(has_ended)) % SHARDS, Relaxed, Relaxed);
            self.evict_and_unlock(shard, victim)
        })
    }
}

impl Shard {
    /// Moves the shard's clock hand over the next few buckets, until it finds a key to evict. Returns that key's
    /// database and location. The hand wraps after the last bucket. `seen` counts the candidates that were spared.
    fn advance_clock_hand(&mut self, candidates: Candidates<'_>, seen: &mut usize) -> Option<(usize, Location)> {
        let filter = CandidateFilter::new(self, candidates);
        for db in self.hand.db..self.db_count() {
            let Some(content) = self.db(db) else { continue };
            let from = if db == self.hand.db { self.hand } else { ClockHand::default() };
            let buckets = filter.next_bucket_range((db, content), from.bucket);
            if buckets.is_empty() {
                continue;
            }

            let next = ClockHand { db, bucket: buckets.end, lane: 0 };
            let mut last = next;
            let places = filter
                .candidate_locations((db, content), buckets)
                .filter(|at| (at.bucket, at.lane) >= (from.bucket, from.lane));
            let victim = age_until_victim(
                content,
                places.inspect(|at| last = ClockHand { db, bucket: at.bucket, lane: at.lane + 1 }),
                seen,
            );

            self.hand = if victim.is_some() { last } else { next };
            return victim.map(|place| (db, place));
        }

        self.hand = ClockHand::default();
        None
    }
}

/// Decrements the frequencies of keys in the main queue until it finds one to evict, and returns that key's location.
fn age_until_victim(content: &Db, places: impl Iterator<Item = Location>, seen: &mut usize) -> Option<Location> {
    let mut least: Option<(u8, Location)> = None;
    for place in places {
        let bucket = content.table.bucket(place.bucket);
        let meta = bucket.meta(place.lane);
        if meta & META_IN_SMALL_QUEUE != 0 {
            continue;
        }

        let frequency = meta & META_FREQUENCY;
        if frequency == 0 {
            return Some(place);
        }

        bucket.set_meta(place.lane, frequency - 1);
        if least.is_none_or(|(least, _)| frequency < least) {
            least = Some((frequency, place));
        }

        *seen += 1;
        if *seen >= SPARED_KEYS_MAX {
            return least.map(|(_, place)| place);
        }
    }
    None
}
