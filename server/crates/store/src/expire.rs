//! The active expiry sweep: frees keys and hash fields that have expired and are no longer accessed.
//!
//! Reads hide an expired key, and writes delete it first. The sweep removes those that nobody accesses. Each table
//! stores a lower bound of its deadlines, so a table without expired keys costs one comparison. Other tables are swept
//! in chunks, and their shard is unlocked between two chunks. The sweep computes the next lower bound, and shrinks the
//! table at its end.
//!
//! A client with a local cache reads a key again only after an invalidation, so it would never get the shield's lease.
//! While clients track keys, the sweep therefore looks ahead by the longest `EARLY`. It invalidates a protected key once
//! when it becomes due, and again when it becomes stale.
//!
//! Keys of slots that another node owns are not removed here but by that node's effects. When this node becomes the
//! owner, the bounds are reset and computed again.

use std::{mem::replace, sync::Arc};

use rondache_protocol::time::UnixTime;

use super::{
    SHARDS,
    key::Key,
    keyspace::{
        ExpiryRole, Keyspace,
        shielded::{due_time, removal_time},
    },
    object::{CollectionType, Object},
    observer::EventClass,
    shard::ExpirySweepProgress,
    shield::{load::WrappingTime, rules::Rules},
};
use crate::types::{bytestr::ByteStr, hash::Hash};

/// The buckets that the expiry sweep examines under one lock. That takes well below 50 µs, even if all keys expired.
const BUCKETS_PER_CHUNK: usize = 16;
/// One step (chunk) of the expiry sweep removes expired fields from at most this many hashes.
const HASHES_PER_CHUNK_MAX: usize = 4;
/// One step (chunk) of the expiry sweep removes at most this many fields from each hash.
const CHUNK_FIELDS_PER_HASH_MAX: usize = 32;

/// After this many chunks the sweep moves on to the next shard. A shard with a whole (single-slot) database may always
/// have expired keys, and must not starve the others.
const CHUNKS_PER_SHARD_VISIT_MAX: usize = 2048;

/// How often a round also frees old write ids and changes. That costs several cache misses in each shard, and a shard
/// that gets writes drops them by itself.
const TRIM_INTERVAL_MS: u64 = 900;

/// A deadline at most this far ahead sets [`SweepResult::expires_soon`].
pub const EXPIRES_SOON_MS: u64 = 2_500;

/// The result of one step of the expiry sweep.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SweepResult {
    /// The number of examined keys.
    pub visited: usize,
    /// The number of removed keys and fields.
    pub expired: usize,
    /// Whether this shard may have more expired keys or fields.
    pub has_more: bool,
    /// Whether something in this shard may have expired, or may expire within [`EXPIRES_SOON_MS`].
    pub expires_soon: bool,
    /// Whether this completed the last shard of a round.
    pub ends_round: bool,
}

/// Sweeps all shards, again and again.
#[derive(Debug, Default)]
pub struct Sweeper {
    shard: usize,
    /// The chunks that were swept in this shard during the present round.
    chunks: usize,
    /// The expired keys of a chunk: their concatenated names, and their lengths.
    due: (Vec<u8>, Vec<usize>),
    /// When the last round that trims has begun, and whether that is the present round.
    trimmed_at: UnixTime,
    is_trimming: bool,
}

impl Sweeper {
    /// Sweeps one chunk. `ks` has no locked shard, before and after.
    pub fn step(&mut self, ks: &mut Keyspace<'_>) -> SweepResult {
        if (self.shard, self.chunks) == (0, 0) {
            self.is_trimming = ks.now().abs_diff(self.trimmed_at) >= TRIM_INTERVAL_MS;
            self.trimmed_at = if self.is_trimming { ks.now() } else { self.trimmed_at };
        }

        // Skip a locked shard, so that a long command does not delay the sweep of the other shards.
        let mut swept = if ks.try_hold_shard(self.shard) { self.sweep_shard(ks) } else { SweepResult::default() };
        ks.release();

        self.chunks += 1;
        if !swept.has_more || self.chunks == CHUNKS_PER_SHARD_VISIT_MAX {
            self.chunks = 0;
            self.shard = (self.shard + 1) % SHARDS;
            swept.ends_round = self.shard == 0;
        }
        swept
    }

    fn sweep_shard(&mut self, ks: &mut Keyspace<'_>) -> SweepResult {
        let now = ks.now();
        let mut swept = SweepResult::default();
        let loads = &mut ks.shard_mut(self.shard).loads;
        if loads.as_mut().is_some_and(|loads| loads.clean_if_due(WrappingTime::from_unix(now))) {
            *loads = None;
        }
        let retention = ks.options.retention;
        let limits = ks.store().changes();
        if self.is_trimming
            && let Some(slots) = &mut ks.shard_mut(self.shard).slots
        {
            slots.recent.trim(retention);
            slots.trim_changes(limits);
        }
        if ks.command_context.role == ExpiryRole::Replica {
            return swept;
        }

        let lookahead_ms = ks.sweep_lookahead_ms();
        for db in 0..ks.shard(self.shard).db_count() {
            let shard = ks.shard(self.shard);
            let soon = shard
                .db(db)
                .filter(|db| db.needs_sweep(now + EXPIRES_SOON_MS, lookahead_ms) && !shard.owned_slots().is_empty());
            swept.expires_soon |= soon.is_some();
            if !soon.is_some_and(|db| db.needs_sweep(now, lookahead_ms)) {
                continue;
            }
            if swept.visited > 0 {
                swept.has_more = true;
                break;
            }
            ks.command_context.db = db;
            self.sweep_keys(ks, db, &mut swept);
            self.sweep_fields(ks, db, &mut swept);
            swept.has_more = ks.shard(self.shard).db(db).is_some_and(|db| db.needs_sweep(now, lookahead_ms));
        }
        swept
    }

    /// Examines some buckets of a table with expired keys.
    fn sweep_keys(&mut self, ks: &mut Keyspace<'_>, db: usize, swept: &mut SweepResult) {
        let now = ks.now();
        let (due, due_lens) = &mut self.due;
        due.clear();
        due_lens.clear();

        let owned = ks.shard(self.shard).owned_slots();
        let rules = ks.options.rules;
        let lookahead_ms = ks.sweep_lookahead_ms();
        let tracking = Some(ks.observer).filter(|_| ks.interest.is_tracking());
        let database = ks.shard_mut(self.shard).db_mut(db);
        if !database.needs_key_sweep(now, lookahead_ms) {
            return;
        }

        // A new sweep resets `deadline_min`, which then covers only the deadlines that commands set meanwhile. The
        // sweep finds the earliest of the other deadlines, and merges it in when it ends.
        let mut sweep = database.sweep.take().unwrap_or_else(|| ExpirySweepProgress {
            position: 0,
            remaining_deadline_min: UnixTime::MAX,
            from: replace(&mut database.deadline_min, UnixTime::MAX)
                .min(replace(&mut database.revisit_at, UnixTime::MAX)),
            previous_at: replace(&mut database.swept_at, now),
        });

        let mut next = Some(sweep.position);
        for _ in 0..BUCKETS_PER_CHUNK {
            let Some(position) = next else { break };
            next = database.table.scan(position, |entry| {
                swept.visited += 1;
                if !owned.has_key(database.database, entry.key()) {
                    return;
                }

                let has_expired = entry.deadline().is_some_and(|deadline| deadline <= now);
                match if has_expired { removal_time(rules, db, entry) } else { entry.deadline() } {
                    Some(deadline) if deadline <= now => {
                        due.extend_from_slice(entry.key());
                        due_lens.push(entry.key().len());
                    }
                    Some(deadline) => {
                        let mut needs_reload = has_expired && entry.deadline() >= Some(sweep.from);

                        if deadline > now + lookahead_ms {
                            sweep.remaining_deadline_min = sweep.remaining_deadline_min.min(deadline);
                        } else {
                            let hash = database.table.hash(entry.key());
                            let due_at = rules.and_then(|rules| due_time(rules, db, entry, hash));
                            let coming = due_at.filter(|due_at| *due_at > database.swept_at);

                            needs_reload |= coming.is_none() && due_at > Some(sweep.previous_at);
                            database.revisit_at = database.revisit_at.min(coming.unwrap_or(deadline));
                        }

                        if let Some(observer) = tracking.filter(|_| needs_reload) {
                            observer.on_key_invalidated(0, db, entry.key());
                        }
                    }
                    None => {}
                }
            });
        }

        let mut rest = due.as_slice();
        for len in due_lens.iter() {
            let (bytes, behind) = rest.split_at(*len);
            rest = behind;
            let key = ks.key(bytes);
            let place = ks.db_mut(&key).table.find(key.hash, bytes);
            if let Some(place) = place {
                ks.remove_expired_at(&key, place);
            }
        }
        swept.expired += due_lens.len();

        let database = ks.shard_mut(self.shard).db_mut(db);
        match next {
            Some(position) => {
                sweep.position = position;
                database.sweep = Some(sweep);
            }
            None => {
                database.deadline_min = database.deadline_min.min(sweep.remaining_deadline_min);
                database.table.shrink_if_sparse();
            }
        }
    }

    /// Removes expired fields of some hashes.
    fn sweep_fields(&mut self, ks: &mut Keyspace<'_>, db: usize, swept: &mut SweepResult) {
        let now = ks.now();
        let owned = ks.shard(self.shard).owned_slots();
        let database = ks.database();
        let Some(noted) = &mut ks.shard_mut(self.shard).db_mut(db).field_deadlines else { return };
        if noted.earliest > now {
            return;
        }
        if database.whole_slot().is_some() && !owned.has_key(database, b"") {
            noted.earliest = UnixTime::MAX;
            return;
        }

        let later = (now + 1, Arc::default());
        let due = noted.by_time.range(..&later).map(|(_, key)| key).filter(|key| owned.has_key(database, key));
        let due: Vec<Arc<[u8]>> = due.take(HASHES_PER_CHUNK_MAX).cloned().collect();
        if due.len() < HASHES_PER_CHUNK_MAX {
            noted.earliest = noted.by_time.range(later..).next().map_or(UnixTime::MAX, |(deadline, _)| *deadline);
        }

        for bytes in due {
            swept.visited += 1;
            let key = ks.key(&bytes);
            let now = ks.now();
            swept.expired += ks.expire_fields(&key, |hash| hash.take_expired(now, CHUNK_FIELDS_PER_HASH_MAX));
        }
    }
}

impl Keyspace<'_> {
    /// How long before its deadline the sweep must see a key, so that local caches learn when it becomes due.
    fn sweep_lookahead_ms(&self) -> u64 {
        self.options.rules.filter(|_| self.interest.is_tracking()).map_or(0, Rules::due_window_ms)
    }

    /// Lets `take` remove expired fields of a hash, and then removes the hash if it is empty. Returns the number of
    /// removed fields.
    pub fn expire_fields(&mut self, key: &Key<'_>, take: impl FnOnce(&mut Hash) -> Vec<ByteStr>) -> usize {
        self.db_mut(key).forget_field_deadlines(key.bytes);
        let Some(place) = self.locate_for_write(key) else { return 0 };
        let object = self.db_mut(key).table.entry_mut(place).into_object_mut();
        let Some(Object::Hash(hash)) = object else { return 0 };

        let fields = take(hash);
        if let Some(deadline) = hash.earliest_deadline() {
            self.note_field_deadline(key, deadline);
        }
        if fields.is_empty() {
            return 0;
        }

        self.counts.expired_fields += fields.len() as u64;
        let mut effect: Vec<&[u8]> = vec![b"HDEL", key.bytes];
        effect.extend(fields.iter().map(|field| field.as_bytes()));
        self.record_background_effect(key, &effect);
        self.notify_change(key, EventClass::HASH, "hexpired");

        let is_empty = self.peek(key).is_some_and(|entry| match entry.value() {
            super::entry::Value::Object(object) => Hash::from_object(object).is_some_and(CollectionType::is_empty),
            _ => false,
        });
        if is_empty && self.remove(key) {
            // Replicate a DEL. On a replica, HDEL would find only expired fields and leave an empty hash behind.
            self.record_background_effect(key, &[b"DEL", key.bytes]);
            self.notify_change(key, EventClass::GENERIC, "del");
        }

        fields.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Store,
        keyspace::{CommandContext, Ttl},
        observer::NoObserver,
        types::limits::EncodingLimits,
    };

    const fn at_ms(ms: u64) -> UnixTime {
        UnixTime::from_ms(ms)
    }

    fn keyspace(store: &Store, now: UnixTime) -> Keyspace<'_> {
        Keyspace::new(store, &NoObserver, CommandContext { touch: true, ..CommandContext::background_at(now) })
    }

    fn put(ks: &mut Keyspace<'_>, name: &str, deadline: UnixTime) {
        let key = ks.key(name.as_bytes());
        ks.hold_shard(key.shard());
        ks.put_string(&key, b"v", Ttl::At(deadline));
        ks.release();
    }

    /// Returns the numbers of visited keys, and of removed keys and fields.
    fn sweep_all_shards(sweeper: &mut Sweeper, ks: &mut Keyspace<'_>) -> (usize, usize) {
        let mut sum = (0, 0);
        loop {
            let swept = sweeper.step(ks);
            sum = (sum.0 + swept.visited, sum.1 + swept.expired);
            if swept.ends_round {
                return sum;
            }
        }
    }

    #[test]
    fn round_removes_exactly_the_expired_keys() {
        let store = Store::new(3);
        let mut ks = keyspace(&store, at_ms(1000));
        for index in 0..5000_u64 {
            put(&mut ks, &format!("{{tag}}{index}"), at_ms(2000 + index % 2));
            put(&mut ks, &format!("key{index}"), at_ms(2000 + index % 2));
        }

        let mut sweeper = Sweeper::default();
        assert_eq!(sweep_all_shards(&mut sweeper, &mut ks), (0, 0));

        ks.command_context.now = at_ms(2000);
        assert_eq!(sweep_all_shards(&mut sweeper, &mut ks).1, 5000);
        assert_eq!(sweep_all_shards(&mut sweeper, &mut ks), (0, 0), "the bounds are exact again");

        ks.command_context.now = at_ms(2001);
        assert_eq!(sweep_all_shards(&mut sweeper, &mut ks).1, 5000);
        assert!(ks.is_empty());

        let shard = ks.key(b"{tag}").shard();
        assert_eq!(ks.with_shard(shard, |shard| shard.db(0).unwrap().table.bucket_count()), 1);
    }

    #[test]
    fn deadline_that_is_set_during_a_sweep_is_not_missed() {
        let store = Store::new(3);
        let mut ks = keyspace(&store, at_ms(1000));
        (0..3000).for_each(|index| put(&mut ks, &format!("{{tag}}{index}"), at_ms(2000)));
        ks.command_context.now = at_ms(2000);
        let mut sweeper = Sweeper { shard: ks.key(b"{tag}").shard(), ..Sweeper::default() };
        assert!(sweeper.step(&mut ks).has_more);
        (0..50).for_each(|index| put(&mut ks, &format!("{{tag}}late{index}"), at_ms(2500)));
        sweep_all_shards(&mut sweeper, &mut ks);
        assert_eq!(ks.len(), 50);
        ks.command_context.now = at_ms(2500);
        sweep_all_shards(&mut sweeper, &mut ks);
        assert!(ks.is_empty());
    }

    #[test]
    fn expired_fields_are_removed_and_empty_hashes_deleted() {
        let store = Store::new(3);
        let mut ks = keyspace(&store, at_ms(1000));
        let key = ks.key(b"h");

        let mut hash = Hash::default();
        let limits = EncodingLimits::default();
        for (field, deadline) in [(b"a", at_ms(1500)), (b"b", at_ms(1600))] {
            hash.insert(field, b"v", at_ms(1000), &limits);
            hash.set_deadline(field, deadline, at_ms(1000));
        }

        ks.hold_shard(key.shard());
        ks.put_object(&key, hash.into_object(), Ttl::Clear);
        ks.release();

        let mut sweeper = Sweeper::default();
        ks.command_context.now = at_ms(1500);
        assert_eq!(sweep_all_shards(&mut sweeper, &mut ks).1, 1);
        assert_eq!(ks.len(), 1);

        ks.command_context.now = at_ms(1600);
        assert_eq!(sweep_all_shards(&mut sweeper, &mut ks).1, 1);
        assert!(ks.is_empty());
    }

    #[test]
    fn replica_does_not_expire_keys() {
        let store = Store::new(3);
        let mut ks = keyspace(&store, at_ms(1000));
        put(&mut ks, "a", at_ms(1001));
        ks.command_context.now = at_ms(2000);
        ks.command_context.role = ExpiryRole::Replica;
        sweep_all_shards(&mut Sweeper::default(), &mut ks);
        assert_eq!(ks.len(), 1);
    }
}
