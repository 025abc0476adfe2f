//! A shard: the slots that share one lock.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use parking_lot::{Mutex, MutexGuard};
use rondache_protocol::{
    slot::{Database, WholeDatabases},
    time::UnixTime,
};

use super::{
    SLOTS_PER_SHARD,
    entry::{EntryBox, EntryRef, Value},
    evict::Evictor,
    object::Object,
    prefetch::prefetch_read,
    replicate::{ShardSlotStates, ShardSlots, SlotsPrefetchHint},
    shield::records::LoadRecords,
    snapshot::UnsavedKeys,
    stampedes::LatestMiss,
    table::{Location, Table, TablePrefetchHint},
    waiters::{Waiters, WatchFlag},
};
use crate::types::hashing::KeyedMap;

/// One database's keys in one shard.
#[repr(C)]
pub struct Db {
    pub table: Table,
    /// Keys with a deadline.
    pub(crate) volatile: usize,
    /// A lower bound of the deadlines in this table, which lets the expiry sweep skip the table.
    /// It leaves out the keys that `revisit_at` covers. `UnixTime::MAX` if there are none.
    pub(crate) deadline_min: UnixTime,
    /// The progress of the expiry sweep in this table. `None` if no sweep is running.
    pub(crate) sweep: Option<ExpirySweepProgress>,
    /// Hashes whose fields have deadlines, if there are any.
    pub(crate) field_deadlines: Option<Box<FieldDeadlines>>,
    /// The number of keys of each of the shard's slots.
    pub(crate) slot_keys: [u32; SLOTS_PER_SHARD],
    /// The database, which determines how keys map to slots.
    pub(crate) database: Database,
    /// When the first of the keys that the last sweep has seen in its lookahead becomes due or expires.
    pub(crate) revisit_at: UnixTime,
    /// When the last sweep began.
    pub(crate) swept_at: UnixTime,
}

/// The progress of an unfinished expiry sweep. It is stored in the `Db`, so that SWAPDB moves it with the keys.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ExpirySweepProgress {
    /// The next position to examine.
    pub(crate) position: u32,
    /// The earliest deadline among the keys that this sweep has examined and not removed.
    pub(crate) remaining_deadline_min: UnixTime,
    /// The table's lower bound when this sweep began. An earlier sweep has already seen the keys that expired
    /// before this time.
    pub(crate) from: UnixTime,
    /// When the previous sweep began. It has reported the keys that were due by then.
    pub(crate) previous_at: UnixTime,
}

/// The hashes of one table that have fields with a deadline.
///
/// Bound: one entry per such hash. The entry is removed with its key.
#[derive(Debug)]
pub(crate) struct FieldDeadlines {
    /// For each hash a lower bound of its fields' deadlines.
    pub(crate) by_key: BTreeMap<Arc<[u8]>, UnixTime>,
    /// The entries of `by_key`, ordered by time. Both are trees, because a whole database can have too many hashes for
    /// a linear search or a rehash.
    pub(crate) by_time: BTreeSet<(UnixTime, Arc<[u8]>)>,
    /// A lower bound of all values in `by_key`.
    pub(crate) earliest: UnixTime,
}

impl Db {
    /// The memory of the keys and their table in bytes. Beyond a few hundred keys it is estimated from a sample.
    pub fn estimate_bytes(&self, rng: &mut fastrand::Rng) -> usize {
        const SAMPLES: usize = 256;
        let len = self.table.len();
        if len <= SAMPLES {
            return self.entries().map(|entry| entry.memory_usage()).sum();
        }
        let sample = (0..SAMPLES).filter_map(|_| self.table.random_location(rng.u64(..)));
        let bytes: usize = sample.map(|place| self.table.entry(place).memory_usage()).sum();
        bytes / SAMPLES * len + self.table.memory_usage()
    }

    pub(crate) fn new(database: Database, seed: u64, stagger: u32) -> Self {
        Self {
            table: Table::new(seed, stagger, database.whole_slot().is_some()),
            database,
            volatile: 0,
            deadline_min: UnixTime::MAX,
            revisit_at: UnixTime::MAX,
            swept_at: UnixTime::ZERO,
            sweep: None,
            field_deadlines: None,
            slot_keys: [0; SLOTS_PER_SHARD],
        }
    }

    /// The entry of a key, even if it has expired.
    pub(crate) fn get(&self, key: &[u8]) -> Option<EntryRef<'_>> {
        self.table.find(self.table.hash(key), key).map(|place| self.table.entry(place))
    }

    /// The number of keys in some of the slots.
    pub fn len_in_slots(&self, slots: ShardSlots) -> usize {
        if slots.is_all() {
            return self.table.len();
        }
        slots.indexes().map(|slot| self.slot_keys[slot] as usize).sum()
    }

    /// Adds an entry that was taken out of a table. Its key must belong to this shard, and must not exist.
    pub(crate) fn insert_moved_entry(&mut self, entry: EntryBox, evictor: &Evictor) {
        let key = entry.as_ref().key();
        let deadline = entry.as_ref().deadline();
        if let Value::Object(Object::Hash(fields)) = entry.as_ref().value()
            && let Some(field_deadline) = fields.earliest_deadline()
        {
            self.note_field_deadline(key, field_deadline);
        }

        let hash = self.table.hash(key);
        let slot = self.database.slot_of(key);
        self.track_deadline_change(None, deadline);
        *self.slot_key_count_mut(slot) += 1;

        let shard = usize::from(slot) % super::SHARDS;
        let meta = if evictor.is_on() { evictor.admit(shard, hash, deadline.is_some()) } else { 0 };
        self.table.insert(hash, entry, meta);
    }

    pub(crate) fn track_deadline_change(&mut self, old: Option<UnixTime>, new: Option<UnixTime>) {
        if old.is_some() {
            self.volatile -= 1;
        }
        if let Some(deadline) = new {
            self.volatile += 1;
            self.deadline_min = self.deadline_min.min(deadline);
        }
    }

    /// Records that a field of the hash at `key` expires at `deadline`.
    pub(crate) fn note_field_deadline(&mut self, key: &[u8], deadline: UnixTime) {
        let noted = self.field_deadlines.get_or_insert_with(|| {
            Box::new(FieldDeadlines { by_key: BTreeMap::new(), by_time: BTreeSet::new(), earliest: UnixTime::MAX })
        });
        noted.earliest = noted.earliest.min(deadline);

        let key = match noted.by_key.get_key_value(key) {
            Some((_, earliest)) if *earliest <= deadline => return,
            Some((key, earliest)) => {
                noted.by_time.remove(&(*earliest, key.clone()));
                key.clone()
            }
            None => Arc::from(key),
        };
        noted.by_time.insert((deadline, key.clone()));
        noted.by_key.insert(key, deadline);
    }

    /// Removes the field deadlines of a key that was deleted or replaced.
    #[inline]
    pub(crate) fn forget_field_deadlines(&mut self, key: &[u8]) {
        if let Some(noted) = &mut self.field_deadlines
            && let Some((key, deadline)) = noted.by_key.remove_entry(key)
        {
            noted.by_time.remove(&(deadline, key));
            if noted.by_key.is_empty() {
                self.field_deadlines = None;
            }
        }
    }

    /// Whether a key or a hash field of this table needs the sweep at `now`.
    pub(crate) fn needs_sweep(&self, now: UnixTime, lookahead_ms: u64) -> bool {
        self.needs_key_sweep(now, lookahead_ms)
            || self.field_deadlines.as_ref().is_some_and(|noted| noted.earliest <= now)
    }

    /// Whether a key may have expired, become due, or come within `lookahead_ms` of its deadline. Also true while a
    /// sweep is unfinished.
    pub(crate) fn needs_key_sweep(&self, now: UnixTime, lookahead_ms: u64) -> bool {
        // Without a rest, each write with a short TTL would cause a sweep.
        const REST_MS_MAX: u64 = 1000;
        let has_rested = || now.abs_diff(self.swept_at) >= REST_MS_MAX.min(lookahead_ms / 4);
        let has_work = || {
            self.deadline_min.min(self.revisit_at) <= now || (self.deadline_min <= now + lookahead_ms && has_rested())
        };

        self.sweep.is_some() || (self.volatile > 0 && has_work())
    }

    /// The number of keys in a slot of this shard.
    pub(crate) fn slot_key_count(&self, slot: u16) -> u32 {
        self.slot_keys[slot as usize / super::SHARDS]
    }

    pub(crate) fn slot_key_count_mut(&mut self, slot: u16) -> &mut u32 {
        &mut self.slot_keys[slot as usize / super::SHARDS]
    }
}

/// The position of eviction's clock hand within a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClockHand {
    pub(crate) db: usize,
    pub(crate) bucket: usize,
    /// The position within the bucket. Without it, each eviction would restart at the bucket's first key, and lower the
    /// access counters of the same keys again.
    pub(crate) lane: usize,
}

/// The flags of clients that watch a key, by database and key.
pub(crate) type Watchers = KeyedMap<(usize, Box<[u8]>), Vec<WatchFlag>>;

/// The content of a shard, which its lock guards. The order of the fields matters: everything that each command reads,
/// up to the main table's array, is in the two cache lines that `ShardCell::prefetch` loads.
#[repr(C)]
pub struct Shard {
    /// Clients that WATCH a key. Their flags are raised when it changes.
    pub watchers: Option<Box<Watchers>>,
    /// Clients blocked on a key.
    pub waiters: Option<Box<Waiters>>,
    /// The replication state of the slots, if the node was ever in a cluster.
    pub(crate) slots: Option<Box<ShardSlotStates>>,
    main: Db,
    /// Databases from 1 on. Each is created at its first write.
    others: Vec<Option<Box<Db>>>,
    seed: u64,
    stagger: u32,
    /// The position of eviction's clock hand.
    pub(crate) hand: ClockHand,
    /// The shield's records of keys that clients are loading from the origin, or have just changed.
    pub(crate) loads: Option<Box<LoadRecords>>,
    /// The keys that a running snapshot still needs.
    pub(crate) unsaved: Option<Box<UnsavedKeys>>,
}

impl Shard {
    #[inline]
    pub fn db(&self, db: usize) -> Option<&Db> {
        if db == 0 { Some(&self.main) } else { self.others.get(db - 1)?.as_deref() }
    }

    /// The database with this number.
    pub(crate) fn database(&self, db: usize) -> Database {
        self.main.database.sibling_database(db)
    }

    /// The seed of the tables' hash function.
    pub(crate) fn seed(&self) -> u64 {
        self.seed
    }

    /// Resets the lower bounds of the deadlines, so that the next sweep examines all keys. Call it when this node
    /// becomes a slot's owner. Earlier sweeps have skipped that slot's keys, so the bounds may not cover them.
    pub(crate) fn forget_deadline_bounds(&mut self) {
        for db in std::iter::once(&mut self.main).chain(self.others.iter_mut().flatten().map(|db| &mut **db)) {
            if db.volatile > 0 {
                db.deadline_min = UnixTime::ZERO;
            }
            if let Some(noted) = &mut db.field_deadlines {
                noted.earliest = UnixTime::ZERO;
            }
        }
    }

    /// Changes the hash seed. The tables must be empty. The old ones are moved to `replaced`.
    pub(crate) fn reseed(&mut self, seed: u64, whole: WholeDatabases, replaced: &mut Vec<Db>) {
        self.seed = seed;
        replaced.push(std::mem::replace(&mut self.main, Db::new(whole.database(0), seed, self.stagger)));
        replaced.extend(self.others.drain(..).flatten().map(|db| *db));
    }

    /// Borrows a database mutably, and creates it if it does not exist.
    #[inline]
    pub(crate) fn db_mut(&mut self, db: usize) -> &mut Db {
        if db == 0 { &mut self.main } else { self.other_db_mut(db) }
    }

    fn other_db_mut(&mut self, db: usize) -> &mut Db {
        if self.others.len() < db {
            self.others.resize_with(db, || None);
        }
        self.others[db - 1]
            .get_or_insert_with(|| Box::new(Db::new(self.main.database.sibling_database(db), self.seed, self.stagger)))
    }

    /// One more than the highest index of a database that was created in this shard.
    pub fn db_count(&self) -> usize {
        1 + self.others.len()
    }

    /// Keys in all databases, including expired ones.
    pub(crate) fn len(&self) -> usize {
        (0..self.db_count()).filter_map(|db| self.db(db)).map(|db| db.table.len()).sum()
    }

    /// Finds a key that is in S3-FIFO's small queue of new keys. That queue stores only a part of each key's hash.
    pub(crate) fn find_in_small_queue(&self, partial_hash: u64) -> Option<(usize, Location)> {
        (0..self.db_count()).find_map(|db| {
            Some((db, self.db(db)?.table.find_by_tag_and_meta(partial_hash, super::bucket::META_IN_SMALL_QUEUE)?))
        })
    }

    /// Swaps two databases. Neither may be a whole database (all keys in one slot), because keys would then belong in
    /// another shard.
    pub(crate) fn swap_dbs(&mut self, a: usize, b: usize) {
        let fresh = Db::new(self.database(a), self.seed, self.stagger);
        let of_a = std::mem::replace(self.db_mut(a), fresh);
        let of_b = std::mem::replace(self.db_mut(b), of_a);
        *self.db_mut(a) = of_b;
    }

    /// Empties a database, and returns its content. The caller frees it after releasing the lock.
    pub(crate) fn take_db(&mut self, db: usize) -> Option<Db> {
        self.db(db)?;
        let fresh = Db::new(self.database(db), self.seed, self.stagger);
        Some(std::mem::replace(self.db_mut(db), fresh))
    }
}

/// A shard with its lock, on cache lines of its own.
#[repr(C, align(128))]
pub(crate) struct ShardCell {
    pub(crate) slots_hint: SlotsPrefetchHint,
    /// The stampede detector. It is stored next to the lock, because each command loads that cache line anyway.
    pub(crate) latest_miss: LatestMiss,
    /// Guards everything in the shard. Lock order: shards by ascending index, then the observer's own locks.
    shard: Mutex<Shard>,
}

impl ShardCell {
    pub(crate) fn new(seed: u64, stagger: u32) -> Self {
        Self {
            slots_hint: SlotsPrefetchHint::default(),
            latest_miss: LatestMiss::default(),
            shard: Mutex::new(Shard {
                main: Db::new(Database::default(), seed, stagger),
                others: Vec::new(),
                seed,
                stagger,
                hand: ClockHand::default(),
                watchers: None,
                waiters: None,
                slots: None,
                loads: None,
                unsaved: None,
            }),
        }
    }

    /// Locks the shard with `lock`, which decides how to wait for the mutex. `None`: `lock` gave up. `hint` must belong
    /// to this shard.
    #[inline]
    pub(crate) fn lock<'s>(
        &'s self,
        hint: &'s TablePrefetchHint,
        lock: impl FnOnce(&'s Mutex<Shard>) -> Option<MutexGuard<'s, Shard>>,
    ) -> Option<ShardGuard<'s>> {
        lock(&self.shard).map(|shard| ShardGuard { hint, slots_hint: &self.slots_hint, shard })
    }

    /// Prefetches the cache lines with the lock and with the fields that every command reads.
    #[inline]
    pub(crate) fn prefetch(&self) {
        let address = std::ptr::from_ref(self).addr();
        prefetch_read(address);
        prefetch_read(address + 64);
    }
}

/// A locked shard. Dropping it updates the addresses that other threads use to prefetch without the lock.
pub struct ShardGuard<'s> {
    hint: &'s TablePrefetchHint,
    slots_hint: &'s SlotsPrefetchHint,
    shard: MutexGuard<'s, Shard>,
}

impl ShardGuard<'_> {
    /// Updates the address of database 0's table, which other threads prefetch without the lock. After replacing that
    /// table, call this before the old one is changed or freed, unless the shard is unlocked first.
    #[inline]
    pub(crate) fn publish_table_hint(&mut self) {
        self.shard.main.table.publish_for_prefetch(self.hint);
    }
}

impl std::ops::Deref for ShardGuard<'_> {
    type Target = Shard;
    #[inline]
    fn deref(&self) -> &Shard {
        &self.shard
    }
}

impl std::ops::DerefMut for ShardGuard<'_> {
    #[inline]
    fn deref_mut(&mut self) -> &mut Shard {
        &mut self.shard
    }
}

impl Drop for ShardGuard<'_> {
    #[inline]
    fn drop(&mut self) {
        self.publish_table_hint();
        self.slots_hint.publish(self.shard.slots.as_deref());
    }
}
