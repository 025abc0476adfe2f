//! A snapshot of the keys at one moment, which is taken while clients write, and without a fork.
//!
//! ```text
//! shard:  ──── saved ────│──── not saved yet ────
//!                      cursor        ▲
//!                                    └ a write saves the key's old value first, and the cursor then skips the key
//! ```
//! The walk holds one shard for a few buckets at a time. A large collection takes several steps. Flushed keys stay in
//! memory until they are saved. Keys that expire or are evicted before the walk reaches them are not saved.
//!
//! A fork could double the node's memory, and would stop all threads while it copies the page tables. All shards are
//! saved as of the same moment, so a job that a script moves between two lists is in exactly one of them.

use std::sync::atomic::Ordering::Relaxed;

use rondache_protocol::time::UnixTime;

use crate::{
    DATABASES, SHARDS, Store,
    entry::EntryBox,
    key::Key,
    keyspace::Keyspace,
    rdb::{Format, file::RecordBuffer},
    replicate::ShardSlots,
    shard::Shard,
    snapshot::{UnsavedKeys, key_fingerprint, put_entry_unless_expired},
};

/// The maximum number of buckets that one step reads.
const BUCKETS_PER_STEP: usize = 16;
/// A step ends once it has encoded this many bytes. Its last bucket may exceed the limit.
const BYTES_PER_STEP: usize = 32 * 1024;

/// A snapshot that is being taken. A store has at most one at a time.
pub struct Snapshot<'s> {
    store: &'s Store,
    shard: usize,
    format_and_time: (Format, UnixTime),
    /// Whether the last step has ended inside of a large collection.
    is_inside_value: bool,
    /// The number of keys in each database, expired ones included.
    pub sizes: [usize; DATABASES],
    /// Whether any hash has fields with deadlines.
    pub has_field_deadlines: bool,
}

/// The snapshot could not preserve its point-in-time view. It has to be taken again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "SWAPDB has interrupted the snapshot, or there was no memory for the old values of keys that have changed meanwhile"
)]
pub struct SnapshotAborted;

impl<'s> Keyspace<'s> {
    /// Begins a snapshot of the slots that are `wanted`. Locks all shards for a moment. The snapshot is aborted later
    /// if a client changes a value that is not saved yet and is larger than `copied_bytes_max`.
    pub fn begin_snapshot(
        &mut self,
        format: Format,
        copied_bytes_max: usize,
        wanted: impl Fn(u16) -> bool,
    ) -> Snapshot<'s> {
        let store = self.store();
        let format_and_time = (format, self.now());
        let mut snapshot = Snapshot {
            store,
            shard: 0,
            format_and_time,
            is_inside_value: false,
            sizes: [0; DATABASES],
            has_field_deadlines: false,
        };

        let unsaved_of =
            |shard| Box::new(UnsavedKeys::new(ShardSlots::filtered(shard, &wanted), format_and_time, copied_bytes_max));
        let unsaved: Vec<_> = (0..SHARDS).map(unsaved_of).collect();

        self.hold_all();
        for (index, unsaved) in unsaved.into_iter().enumerate() {
            let shard = self.shard_mut(index);
            for (db, content) in (0..shard.db_count()).filter_map(|db| Some((db, shard.db(db)?))) {
                snapshot.sizes[db] += content.len_in_slots(unsaved.slots);
                snapshot.has_field_deadlines |= content.field_deadlines.is_some();
            }
            shard.unsaved = Some(unsaved);
        }

        store.snapshot.is_aborted.store(false, Relaxed);
        store.snapshot.holds_flushed.store(false, Relaxed);
        store.snapshot.is_on.store(true, Relaxed);
        self.release();
        snapshot
    }

    /// Called before a key is changed or created: saves its present value if the snapshot still needs it. Aborts the
    /// snapshot if the value is too large to copy.
    #[cold]
    pub(crate) fn snapshot_before_write(&mut self, key: &Key<'_>) {
        let db = self.command_context.db;
        let running = &self.store().snapshot;
        let shard = self.shard_mut(key.shard());
        shard.snapshot_large_values_before_write(db, Some(key.bytes));

        if shard.unsaved.as_mut().is_some_and(|unsaved| unsaved.claim_for_saving(db, key.slot, key.hash))
            && let (Some(entry), Some(unsaved)) = (self.peek_including_expired(key), &self.shard(key.shard()).unsaved)
        {
            if let Some(compressed) = entry.as_compressed() {
                running.compressed_ahead.lock().push((db, EntryBox::compressed(entry, compressed)));
            } else if entry.memory_usage() > unsaved.copied_bytes_max {
                running.abort();
            } else {
                put_entry_unless_expired(&mut running.ahead.lock(), db, entry, unsaved.format_and_time);
            }
        }
    }
}

impl Snapshot<'_> {
    /// Appends the next keys to `records`. Returns `false` when the walk has ended. Call
    /// [`Snapshot::take_saved_old_values`] even after the last step.
    ///
    /// # Errors
    /// The snapshot was aborted, and has to be taken again.
    pub fn step(&mut self, records: &mut RecordBuffer) -> Result<bool, SnapshotAborted> {
        let saved_ahead = self.store.snapshot.compressed_ahead.lock().pop_if(|_| !self.is_inside_value);
        if let Some((db, entry)) = saved_ahead {
            put_entry_unless_expired(records, db, entry.as_ref(), self.format_and_time);
            return Ok(true);
        }

        if self.shard == SHARDS {
            return Ok(false);
        }

        let mut shard = self.store.lock(self.shard);
        if self.store.snapshot.is_aborted.load(Relaxed) {
            return Err(SnapshotAborted);
        }

        let mut unsaved = shard.unsaved.take_if(|unsaved| !unsaved.has_failed).ok_or(SnapshotAborted)?;
        let pieces = std::mem::take(&mut unsaved.pieces_ahead);
        let removed = unsaved.removed.pop_if(|_| unsaved.large.is_empty());
        let has_more = pieces.bytes_len() > 0 || removed.is_some() || shard.save_next_chunk(&mut unsaved, records);
        self.is_inside_value = unsaved.next_piece > 0;
        if has_more {
            shard.unsaved = Some(unsaved);
        }

        // Unlock now, so that flushed tables are freed outside the lock.
        drop(shard);
        records.append(&pieces);
        removed
            .into_iter()
            .for_each(|(db, entry)| put_entry_unless_expired(records, db, entry.as_ref(), self.format_and_time));

        self.shard += usize::from(!has_more);
        Ok(true)
    }

    /// Moves into `empty` the old values of keys that were changed before the snapshot reached them. Does nothing while
    /// a large collection is only partly saved, because no other record may come between its pieces.
    pub fn take_saved_old_values(&self, empty: &mut RecordBuffer) {
        if !self.is_inside_value {
            std::mem::swap(&mut *self.store.snapshot.ahead.lock(), empty);
        }
    }
}

impl Drop for Snapshot<'_> {
    fn drop(&mut self) {
        (self.shard..SHARDS).map(|shard| self.store.lock(shard).unsaved.take()).for_each(drop);
        self.store.snapshot.is_on.store(false, Relaxed);
        drop(std::mem::take(&mut *self.store.snapshot.ahead.lock()));
        drop(std::mem::take(&mut *self.store.snapshot.compressed_ahead.lock()));
    }
}

impl Store {
    /// Aborts the running snapshot if it holds flushed keys, to free their memory. Returns whether it did.
    pub fn abort_snapshot_holding_flushed_keys(&self) -> bool {
        let holds_some = self.snapshot.is_on() && self.snapshot.holds_flushed.load(Relaxed);
        if holds_some {
            self.snapshot.abort();
        }
        holds_some
    }
}

impl Shard {
    /// Saves a piece of a large collection, or advances the cursor. Returns `false` if all keys are saved.
    fn save_next_chunk(&self, unsaved: &mut UnsavedKeys, records: &mut RecordBuffer) -> bool {
        let len_max = records.bytes_len() + BYTES_PER_STEP;
        for _ in 0..BUCKETS_PER_STEP {
            if records.bytes_len() >= len_max || self.save_large_collection_piece(unsaved, records) {
                break;
            }

            let (db, position) = unsaved.cursor;
            let mut large = Vec::new();
            if db >= self.db_count() {
                return false;
            }

            let content = unsaved.flushed_table(db).or(self.db(db));
            let next = content.filter(|content| content.len_in_slots(unsaved.slots) > 0).and_then(|content| {
                content.table.scan(position, |entry| {
                    let is_written = || unsaved.written.contains(&key_fingerprint(db, content.table.hash(entry.key())));
                    if unsaved.slots.has_key(content.database, entry.key())
                        && (unsaved.written.is_empty() || !is_written())
                    {
                        match entry.value().as_large_collection() {
                            Some(_) => large.push((db, entry.key().into())),
                            None => put_entry_unless_expired(records, db, entry, unsaved.format_and_time),
                        }
                    }
                })
            });
            unsaved.cursor = next.map_or((db + 1, 0), |position| (db, position));
            unsaved.large = large;
        }
        true
    }

    /// Saves the next piece of a queued large collection. Returns `false` if none is queued.
    fn save_large_collection_piece(&self, unsaved: &mut UnsavedKeys, records: &mut RecordBuffer) -> bool {
        let Some((db, key)) = unsaved.large.last() else { return false };
        let entry = unsaved.flushed_table(*db).or(self.db(*db)).and_then(|content| content.get(key));
        let next = entry
            .and_then(|entry| records.push_collection_piece(*db, entry, unsaved.format_and_time.0, unsaved.next_piece));
        unsaved.next_piece = next.unwrap_or(0);
        unsaved.large.pop_if(|_| next.is_none());
        true
    }

    /// Call before a key is changed or removed (`None`: any key of the database). If the snapshot has queued the key as
    /// a large collection, saves all queued collections now. The snapshot fails if they are too large to copy.
    #[cold]
    pub(crate) fn snapshot_large_values_before_write(&mut self, db: usize, key: Option<&[u8]>) {
        let is_meant = |(of, large): &(usize, Box<[u8]>)| *of == db && key.is_none_or(|key| *key == **large);
        if let Some(mut unsaved) = self.unsaved.take_if(|unsaved| unsaved.large.iter().any(is_meant)) {
            let mut pieces = RecordBuffer::default();
            while !unsaved.has_failed && self.save_large_collection_piece(&mut unsaved, &mut pieces) {
                unsaved.has_failed = pieces.bytes_len() > unsaved.copied_bytes_max;
            }
            unsaved.pieces_ahead = pieces;
            self.unsaved = Some(unsaved);
        }
    }

    /// Makes room for keys that are about to be loaded. They may come in the order of their hashes, and would crowd
    /// into the first buckets of a table that is still small.
    pub fn reserve(&mut self, db: usize, keys: usize) {
        self.db_mut(db).table.reserve(keys);
    }

    /// Makes room for the next key to load, in case the shard gets more keys than were [reserved](Shard::reserve). One
    /// hash tag can put most keys of a database into one shard.
    pub fn make_room_for(&mut self, db: usize, key: &Key<'_>) {
        self.db_mut(db).table.grow_if_crowded(key.hash);
    }

    /// Frees the capacity from [`Shard::reserve`] that was not used.
    pub fn shrink_tables(&mut self) {
        for db in 0..self.db_count() {
            if self.db(db).is_some() {
                self.db_mut(db).table.shrink_if_sparse();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::{
        keyspace::{CommandContext, Ttl},
        observer::NoObserver,
        rdb::{
            RestoredValue,
            file::{self, FileError, Record, Writer},
        },
        types::limits::EncodingLimits,
    };

    type ValuesByDbAndKey = BTreeMap<(usize, Vec<u8>), Vec<u8>>;

    fn write_at_random(ks: &mut Keyspace<'_>, rng: &mut fastrand::Rng, content: &mut ValuesByDbAndKey) {
        // Database 9 has all its keys in one shard, so walking that shard takes many steps.
        let db = [0, 1, 9][rng.usize(..3)];
        let name = format!("k{}", rng.u32(..9000)).into_bytes();
        ks.select_db(db);

        if rng.u16(..4000) == 0 {
            drop(ks.flush(Some(db), &mut crate::slots::SlotMask::all()));
            ks.release();
            return content.retain(|(of, _), _| *of != db);
        }

        let key = ks.key(&name);
        ks.hold_shard(key.shard());
        if rng.u8(..4) == 0 {
            ks.remove(&key);
            content.remove(&(db, name));
        } else {
            let value = format!("v{}", rng.u64(..)).into_bytes();
            ks.put_string(&key, &value, Ttl::Clear);
            content.insert((db, name), value);
        }
        ks.release();
    }

    #[test]
    fn snapshot_has_each_key_once_as_it_was_at_the_beginning() {
        let store = Store::new(1);
        let mut rng = fastrand::Rng::with_seed(7);
        let mut content = ValuesByDbAndKey::new();
        let mut ks = Keyspace::new(&store, &NoObserver, CommandContext::background_at(UnixTime::from_ms(1)));
        for _ in 0..2 {
            (0..10_000).for_each(|_| write_at_random(&mut ks, &mut rng, &mut content));
            let wanted = content.clone();

            let mut snapshot = ks.begin_snapshot(Format::Redis, usize::MAX, |_| true);
            let mut writer = Writer::begin(Vec::new(), None).unwrap();
            let mut records = RecordBuffer::default();
            while snapshot.step(&mut records).unwrap() {
                (0..30).for_each(|_| write_at_random(&mut ks, &mut rng, &mut content));
            }
            writer.write(&mut records).unwrap();
            snapshot.take_saved_old_values(&mut records);
            writer.write(&mut records).unwrap();

            let mut saved = ValuesByDbAndKey::new();
            file::read(&mut &writer.finish().unwrap()[..], &EncodingLimits::default(), |record| {
                let Record::Key { db, key, value: RestoredValue::String(value), .. } = record else {
                    panic!("{record:?}")
                };
                assert_eq!(saved.insert((db, key.to_vec()), value.to_vec()), None);
                Ok::<_, FileError>(())
            })
            .unwrap();
            assert!(saved == wanted && saved != content);
        }
    }

    #[test]
    fn swapped_databases_end_the_snapshot() {
        let store = Store::new(1);
        let mut ks = Keyspace::new(&store, &NoObserver, CommandContext::background_at(UnixTime::from_ms(1)));
        let mut snapshot = ks.begin_snapshot(Format::Redis, usize::MAX, |_| true);
        ks.swap_databases(0, 1);
        ks.release();
        assert_eq!(snapshot.step(&mut RecordBuffer::default()), Err(SnapshotAborted));
    }
}
