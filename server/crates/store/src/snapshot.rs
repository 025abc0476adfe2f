//! The state of a running snapshot, in the store and in each shard. `crate::keyspace::snapshot` takes it.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use hashbrown::HashSet;
use parking_lot::Mutex;
use rondache_protocol::time::UnixTime;

use crate::{
    entry::{EntryBox, EntryRef, Marks},
    rdb::{Format, file::RecordBuffer},
    replicate::ShardSlots,
    shard::Db,
};

/// The name of the RDB auxiliary field that stores the shield's flags ([`Marks`]) for the next key, as one byte.
pub const MARKS_FIELD: &str = "rondache-marks";

/// The store's part of the running snapshot.
#[derive(Default)]
pub(crate) struct RunningSnapshot {
    /// Whether a snapshot is running. It is set while all shards are locked, so no write can miss it.
    pub(crate) is_on: AtomicBool,
    pub(crate) is_aborted: AtomicBool,
    /// Whether the snapshot holds keys that a client has flushed.
    pub(crate) holds_flushed: AtomicBool,
    /// The old values of keys that were changed before the snapshot reached them. No lock is taken under this one.
    /// Bound: each key once; the snapshot empties the buffer at every step.
    pub(crate) ahead: Mutex<RecordBuffer>,
    /// As `ahead`, for compressed strings, with their databases. They stay compressed here, because uncompressed they
    /// could need many times the node's memory.
    pub(crate) compressed_ahead: Mutex<Vec<(usize, EntryBox)>>,
}

impl RunningSnapshot {
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
    }

    /// Makes the snapshot fail.
    pub(crate) fn abort(&self) {
        self.is_aborted.store(true, Relaxed);
    }
}

/// The keys of a shard that the snapshot still needs.
pub(crate) struct UnsavedKeys {
    pub(crate) slots: ShardSlots,
    /// The database and table position at which the snapshot continues. Keys before it have been visited.
    pub(crate) cursor: (usize, u32),
    /// The keys beyond the cursor that were written since the snapshot began, by [`key_fingerprint`].
    pub(crate) written: HashSet<u64>,
    /// The format, and when the snapshot began.
    pub(crate) format_and_time: (Format, UnixTime),
    /// The tables that were flushed since the snapshot began, with their databases. The snapshot reads these tables
    /// instead of the ones that replaced them.
    pub(crate) flushed: Vec<(usize, Db)>,
    /// The flushed entries of tables in which only some slots were flushed, with their databases.
    pub(crate) removed: Vec<(usize, EntryBox)>,
    /// The large collections in the bucket that the snapshot read last, as (database, key). They are saved in pieces,
    /// beginning with the last one in this vector.
    pub(crate) large: Vec<(usize, Box<[u8]>)>,
    /// Where the next piece of the last collection in `large` begins.
    pub(crate) next_piece: usize,
    /// The remaining pieces of the collections in `large`, saved early because a write was about to change one.
    pub(crate) pieces_ahead: RecordBuffer,
    /// If a write changes a value of more bytes than this, the snapshot fails, because there is no memory for a copy.
    pub(crate) copied_bytes_max: usize,
    pub(crate) has_failed: bool,
}

impl UnsavedKeys {
    pub(crate) fn new(slots: ShardSlots, format_and_time: (Format, UnixTime), copied_bytes_max: usize) -> Self {
        let (cursor, written, flushed, removed, large, next_piece, pieces_ahead) = Default::default();
        Self {
            slots,
            cursor,
            written,
            format_and_time,
            flushed,
            removed,
            large,
            next_piece,
            pieces_ahead,
            copied_bytes_max,
            has_failed: false,
        }
    }

    pub(crate) fn flushed_table(&self, db: usize) -> Option<&Db> {
        self.flushed.iter().find(|(of, _)| *of == db).map(|(_, content)| content)
    }

    /// Returns whether the snapshot still needs a key. If so, the caller must save the key, because the snapshot's scan
    /// will now skip it.
    pub(crate) fn claim_for_saving(&mut self, db: usize, slot: u16, hash: u64) -> bool {
        self.slots.has(slot)
            && (db, (hash >> 32) as u32) >= self.cursor
            && self.flushed_table(db).is_none()
            && self.written.insert(key_fingerprint(db, hash))
    }
}

pub(crate) fn key_fingerprint(db: usize, hash: u64) -> u64 {
    hash ^ db as u64
}

/// Appends an entry in `format`, unless it had already expired when the snapshot began (`began_at`).
pub(crate) fn put_entry_unless_expired(
    records: &mut RecordBuffer,
    db: usize,
    entry: EntryRef<'_>,
    (format, began_at): (Format, UnixTime),
) {
    if entry.deadline().is_some_and(|deadline| deadline <= began_at) {
        return;
    }
    if !entry.marks().is_empty() && entry.value().as_string().is_some() {
        records.push_aux(MARKS_FIELD, &[entry.marks().bits()]);
    }
    records.push_key(db, entry.key(), entry.deadline(), entry.value(), (format, began_at));
}

/// Decodes the shield's flags for a key from the value of a [`MARKS_FIELD`].
pub fn decode_marks(value: &[u8]) -> Marks {
    Marks::from_bits_truncate(value.first().copied().unwrap_or(0))
}
