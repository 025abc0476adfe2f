//! Operations on all keys of a database: sizes, FLUSHALL, SWAPDB.

use std::sync::atomic::Ordering::Relaxed;

use rondache_protocol::{
    bus::changes::{ALL_DATABASES, FULL_FLUSH_HASH, Kind},
    time::UnixTime,
};

use super::{
    DATABASES, SHARDS,
    entry::EntryBox,
    keyspace::{Keyspace, shielded::removal_time},
    replicate::{ShardSlots, append_flush, changes::ChangeEntry, content::DroppedKeys},
    shard::{Db, Shard},
    shield::{load::WrappingTime, rules::Rules},
    slots::SlotMask,
    waiters::WatchFlag,
};

/// [`Flushed::free`] frees this many single entries at a time.
const ENTRIES_FREED_PER_BATCH: usize = 1024;

/// Freeing more keys than this counts as slow, and is left to a background thread.
const KEYS_FREED_INLINE_MAX: usize = 10_000;

/// Flushed keys or deleted large collections that are not freed yet. Dropping this value frees them and may take long,
/// so drop it where no client has to wait.
#[must_use = "dropping the keys takes time"]
pub struct Flushed {
    databases: Vec<Db>,
    entries: Vec<EntryBox>,
}

impl From<DroppedKeys> for Flushed {
    fn from(DroppedKeys { databases, entries, .. }: DroppedKeys) -> Self {
        Self { databases, entries }
    }
}

impl std::fmt::Debug for Flushed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Flushed({} keys)", self.len())
    }
}

impl Flushed {
    pub(crate) fn of_entry(entry: EntryBox) -> Self {
        Self { databases: Vec::new(), entries: vec![entry] }
    }

    /// Whether there are many keys, or a large collection.
    pub fn is_slow_to_free(&self) -> bool {
        let has_large = |db: &Db| {
            let mut next = Some(0);
            let mut is_found = false;
            while let Some(position) = next {
                next = db.table.scan(position, |entry| is_found |= entry.value().is_slow_to_free());
            }
            is_found
        };
        self.len() > KEYS_FREED_INLINE_MAX
            || self.entries.iter().any(|entry| entry.as_ref().value().is_slow_to_free())
            || self.databases.iter().filter(|db| db.table.len() > 0).any(has_large)
    }

    /// The number of keys to free.
    pub fn len(&self) -> usize {
        self.databases.iter().map(|db| db.table.len()).sum::<usize>() + self.entries.len()
    }

    /// Frees the keys in parts, and calls `after_part` after each.
    pub fn free(self, mut after_part: impl FnMut()) {
        for db in self.databases {
            db.table.free_part_by_part(&mut after_part);
        }
        let mut entries = self.entries;
        while !entries.is_empty() {
            entries.truncate(entries.len().saturating_sub(ENTRIES_FREED_PER_BATCH));
            after_part();
        }
    }

    /// Whether nothing was removed.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// The size of a database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DbSize {
    /// The number of keys, including expired ones that are still in memory.
    pub keys: usize,
    /// The number of keys with a deadline.
    pub volatile: usize,
    /// The number of hashes that have fields with a deadline.
    pub hashes_with_field_deadlines: usize,
    /// Bytes of the tables, without keys and values.
    pub table_bytes: usize,
}

impl DbSize {
    /// All keys, those with a deadline, and the hashes that have fields with a deadline.
    pub fn key_counts(self) -> [u64; 3] {
        [self.keys, self.volatile, self.hashes_with_field_deadlines].map(|count| count as u64)
    }

    /// Adds a shard's part of the database, without the slots that this node only replicates.
    pub fn add(&mut self, db: &Db, served: ShardSlots) {
        self.table_bytes += db.table.memory_usage();
        let len = db.table.len();
        let keys = db.len_in_slots(served);
        if keys == 0 {
            return;
        }
        self.keys += keys;
        // Keys with a TTL and hashes with field deadlines are not counted per slot. So both counts are estimates if the
        // shard also holds replicas of other nodes' slots.
        let share = |count: usize| if keys == len { count } else { count * keys / len };
        self.volatile += share(db.volatile);
        self.hashes_with_field_deadlines += share(db.field_deadlines.as_ref().map_or(0, |noted| noted.by_key.len()));
    }
}

impl Keyspace<'_> {
    /// The number of keys in the selected database, including expired ones that are still in memory.
    pub fn len(&mut self) -> usize {
        self.db_size(self.command_context.db).keys
    }

    /// Whether the selected database is empty.
    pub fn is_empty(&mut self) -> bool {
        self.len() == 0
    }

    /// The size of a database, for the slots that this node owns.
    pub(crate) fn db_size(&mut self, db: usize) -> DbSize {
        let mut size = DbSize::default();
        self.for_each_shard_of_db(Some(db), |_, shard| {
            if let Some(db) = shard.db(db) {
                size.add(db, shard.served_slots());
            }
        });
        size
    }

    /// The size of each database, in one pass.
    pub fn db_sizes(&mut self) -> [DbSize; DATABASES] {
        let mut sizes = [DbSize::default(); DATABASES];
        self.for_each_shard(|_, shard| {
            for (db, size) in sizes.iter_mut().enumerate() {
                if let Some(db) = shard.db(db) {
                    size.add(db, shard.served_slots());
                }
            }
        });
        sizes
    }

    /// Empties `db` (`None`: all databases) in the slots of `mask` that this node owns. Aborts transactions that watch
    /// a removed key, invalidates client-side caches, and has clients that are blocked on such a key checked again.
    pub fn flush(&mut self, db: Option<usize>, mask: &mut SlotMask) -> Flushed {
        let mut dropped = DroppedKeys::default();
        let now = self.now();
        let has_lag = self.options.rules.is_some_and(Rules::has_lag);
        let evictor = &self.store().evictor;
        let compaction = &self.store().compaction;
        let mut wakes = std::mem::take(&mut self.effects.wakes);
        let mut ready = Vec::new();

        // A whole (single-slot) database needs no special flush effect. Its one shard stays locked during the command,
        // so the flush is replicated like any other command. That also keeps it in order within a transaction.
        let is_whole = db.is_some_and(|db| self.store().database(db).whole_slot().is_some());
        let limits = self.store().changes();
        let changed_at = self.change_time();
        let is_listed = self.records_effects();

        self.for_each_shard_of_db(db, |shard_index, shard| {
            let slots = mask.retain_owned_in_shard(shard_index, shard);
            if db.is_none() {
                compaction.note_flush();
            }
            if slots.is_empty() {
                return;
            }

            if has_lag || shard.loads.is_some() {
                shard.loads.get_or_insert_default().note_flush(WrappingTime::from_unix(now));
            }
            for index in db.map_or(0..shard.db_count(), |db| db..db + 1) {
                invalidate_watches(shard, |shard, of, key| {
                    of == index && slots.has_key(shard.database(index), key) && has_entry(shard, index, key)
                });
                let awaited = shard.waiters.as_ref().map(|waiters| waiters.awaited_keys(index)).unwrap_or_default();
                let dropped = awaited
                    .into_iter()
                    .filter(|key| slots.has_key(shard.database(index), key) && has_entry(shard, index, key));
                ready.extend(dropped.map(|key| (index, key)));
            }

            let before = dropped.len;
            shard.drop_slots(slots, db, &mut dropped);
            evictor.note_keys_removed(shard_index, dropped.len - before);

            let only = db.and_then(|db| shard.database(db).whole_slot());
            for slot in slots.indexes().map(|index| (index * SHARDS + shard_index) as u16) {
                if is_listed && only.is_none_or(|only| only == slot) {
                    let seq = shard.position(slot).seq + 1;
                    let db = db.map_or(ALL_DATABASES, |db| db as u8);
                    shard.add_to_change_list(
                        ChangeEntry { hash: FULL_FLUSH_HASH, seq, changed_at, slot, db, kind: Kind::Flush },
                        limits,
                    );
                }
            }

            if !is_whole {
                append_flush(shard, (shard_index, slots), db, now, &mut wakes);
            }
        });

        self.store().sampler.note_flush(db);
        self.store().snapshot.holds_flushed.fetch_or(dropped.len > 0, Relaxed);
        self.effects.wakes = wakes;
        self.ready.append(&mut ready);
        if self.interest.is_tracking() {
            self.observer.on_all_invalidated(self.command_context.client_id, db);
        }
        self.counts.changes += dropped.len as u64;
        dropped.into()
    }

    /// Swaps two databases. If a key exists in either of them, transactions that watch it are aborted, and clients that
    /// are blocked on it are checked again.
    pub fn swap_databases(&mut self, a: usize, b: usize) {
        if a == b {
            return;
        }

        self.hold_all();
        self.store().snapshot.abort();
        let now = self.now();
        [a, b].into_iter().for_each(|db| self.store().invalidated.add(db, b"", now));

        self.notify_watchers_and_waiters([a, b], has_entry);
        if self.store().database(a) == self.store().database(b) {
            self.for_each_shard(|_, shard| shard.swap_dbs(a, b));
        } else {
            self.swap_keys(a, b);
        }

        let rules = self.options.rules;
        self.notify_watchers_and_waiters([a, b], |shard, db, key| has_unexpired_key(shard, db, key, rules, now));
        self.counts.changes += 1;
        if self.interest.is_tracking() {
            self.observer.on_all_invalidated(self.command_context.client_id, None);
        }
    }

    /// Notifies the clients that watch or are blocked on a key of these databases, for each key for which `exists`
    /// returns true.
    fn notify_watchers_and_waiters(&mut self, dbs: [usize; 2], exists: impl Fn(&Shard, usize, &[u8]) -> bool) {
        let mut ready = Vec::new();
        self.for_each_shard(|_, shard| {
            invalidate_watches(shard, |shard, db, key| dbs.contains(&db) && exists(shard, db, key));
            for db in dbs {
                let awaited = shard.waiters.as_ref().map(|waiters| waiters.awaited_keys(db)).unwrap_or_default();
                ready.extend(awaited.into_iter().filter(|key| exists(shard, db, key)).map(|key| (db, key)));
            }
        });
        self.ready.append(&mut ready);
    }

    /// Swaps two databases key by key, because the keys change their slots. All shards must be locked.
    fn swap_keys(&mut self, a: usize, b: usize) {
        let store = self.store();
        let mut taken = Vec::new();
        for (from, to) in [(a, b), (b, a)] {
            self.for_each_shard_of_db(Some(from), |index, shard| {
                if let Some(content) = shard.take_db(from) {
                    store.evictor.note_keys_removed(index, content.table.len());
                    taken.push((content, to));
                }
            });
        }

        for (mut content, to) in taken {
            content.table.drain(|entry| {
                let shard = store.key(to, entry.as_ref().key()).shard();
                self.shard_mut(shard).db_mut(to).insert_moved_entry(entry, &store.evictor);
            });
        }
    }
}

/// Whether a key is in a database of this shard, even if it has expired. Removing a watched key must abort EXEC even
/// then: WATCH deletes a key that has already expired, so this one was alive at some time during the watch.
fn has_entry(shard: &Shard, db: usize, key: &[u8]) -> bool {
    shard.db(db).is_some_and(|db| db.get(key).is_some())
}

/// Whether a key is in a database of this shard and has not expired.
fn has_unexpired_key(shard: &Shard, db: usize, key: &[u8], rules: Option<&Rules>, now: UnixTime) -> bool {
    let entry = shard.db(db).and_then(|content| content.get(key));
    entry.is_some_and(|entry| removal_time(rules, db, entry).is_none_or(|end| end > now))
}

impl Shard {
    /// Aborts the transactions that watch a key of these slots.
    pub(crate) fn invalidate_watches_in_slots(&mut self, slots: ShardSlots) {
        invalidate_watches(self, |shard, db, key| slots.has_key(shard.database(db), key));
    }
}

/// Aborts the transactions that watch keys of this shard for which `changes` returns true.
fn invalidate_watches(shard: &mut Shard, changes: impl Fn(&Shard, usize, &[u8]) -> bool) {
    let Some(mut watchers) = shard.watchers.take() else { return };
    watchers.retain(|(db, key), flags| {
        let changes = changes(shard, *db, key);
        if changes {
            flags.iter().for_each(WatchFlag::raise);
        }
        !changes
    });
    if !watchers.is_empty() {
        shard.watchers = Some(watchers);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Store,
        keyspace::{CommandContext, Ttl},
        observer::NoObserver,
    };

    fn keyspace(store: &Store) -> Keyspace<'_> {
        Keyspace::new(
            store,
            &NoObserver,
            CommandContext { touch: true, ..CommandContext::background_at(UnixTime::from_ms(1000)) },
        )
    }

    fn put(ks: &mut Keyspace<'_>, db: usize, name: &str) {
        ks.command_context.db = db;
        let key = ks.key(name.as_bytes());
        ks.hold_shard(key.shard());
        ks.put_string(&key, name.as_bytes(), Ttl::At(UnixTime::from_ms(5000)));
        ks.release();
    }

    #[test]
    fn a_flush_empties_one_database_or_all() {
        let store = Store::new(1);
        let mut ks = keyspace(&store);
        (0..100).for_each(|index| put(&mut ks, index % 3, &index.to_string()));
        assert_eq!(ks.flush(Some(1), &mut SlotMask::all()).len(), 33);
        assert_eq!((ks.db_size(0).keys, ks.db_size(1).keys, ks.db_size(2).volatile), (34, 0, 33));
        assert_eq!(ks.flush(None, &mut SlotMask::all()).len(), 67);
        // A flush leaves empty tables behind, so ignore their memory.
        let nothing = |size: DbSize| DbSize { table_bytes: 0, ..size } == DbSize::default();
        assert!(nothing(ks.db_size(0)) && nothing(ks.db_size(2)));
    }

    #[test]
    fn swapping_databases_works_while_all_shards_are_locked() {
        let store = Store::new(1);
        let mut ks = keyspace(&store);
        put(&mut ks, 0, "a");
        put(&mut ks, 3, "b");
        put(&mut ks, 3, "c");
        ks.hold_all();
        ks.swap_databases(0, 3);
        ks.release();
        assert_eq!((ks.db_size(0).keys, ks.db_size(3).keys), (2, 1));
    }

    #[test]
    fn flush_changes_a_watched_key_only_if_it_existed() {
        let store = Store::new(1);
        let mut ks = keyspace(&store);
        put(&mut ks, 0, "there");

        let there = WatchFlag::default();
        let missing = WatchFlag::default();
        for (name, flag) in [("there", &there), ("missing", &missing)] {
            let shard = ks.key(name.as_bytes()).shard();
            ks.with_shard(shard, |shard| {
                shard.watchers.get_or_insert_default().insert((0, name.as_bytes().into()), vec![flag.clone()]);
            });
        }

        drop(ks.flush(None, &mut SlotMask::all()));
        assert_eq!((there.is_raised(), missing.is_raised()), (true, false));
    }
}
