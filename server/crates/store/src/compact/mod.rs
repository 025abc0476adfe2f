//! Compaction: one walk over all entries compresses strings, and moves blocks out of pages that are partly empty.
//!
//! | module | holds |
//! |---|---|
//! | `families` | which dictionary a string gets, and when one is trained |
//! | `train` | the trainer |
//! | `hot` | which strings are read often, and stay plain |
//!
//! ```text
//! lock ─ copy some strings, move blocks ─ unlock ─ compress ─ lock ─ replace those that are unchanged ─ unlock
//! ```
//! Only an entry's block changes. Its place in the table, its rank for eviction, its watchers and its replicas do not.
//!
//! A packed hash takes part as the string of its flat form.
//!
//! A page is free only when all of its blocks have left it. A walk in hash order would free pages only at its very end,
//! and the process would grow until then. So the address space is divided into [`ADDRESS_STRIPES`] *stripes*. A *pass*
//! over the store handles the entries of one stripe, and a *round* is one pass for each stripe. Buckets hold the
//! entries' addresses, so a pass skips other entries without loading them.
//!
//! Links between nodes carry plain values, so nodes need not agree on dictionaries. A receiver that has to compress
//! asks its senders to pause.

mod families;
pub(crate) mod hot;
#[cfg(test)]
mod tests;
mod train;

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use smallvec::SmallVec;

use self::{
    families::{COMPRESSED_PERCENT_MAX, CompressionFamilies, FamilyId, StringAction},
    hot::{CompressedRead, HotKeys, ReadReportQueue},
};
use crate::{
    SHARDS, Store,
    bucket::LANES,
    compressed::{COMPRESSED_LEN_MAX, Compressed, Dictionary, PLAIN_LEN_MAX, Totals},
    entry::{EntryBox, EntryRef, Value},
    object::{Kind, Object},
    prefetch::prefetch_read,
    shard::Shard,
    string::StringRef,
    table::{Location, Table},
    types::flat::{self, TRAILER_LEN},
};

/// The shortest string that is compressed.
const COMPRESSIBLE_LEN_MIN: usize = 128;

/// The address space is divided into this many interleaved parts (stripes). Compaction walks the store once for each,
/// so that one stripe's pages become free before the next is touched.
pub const ADDRESS_STRIPES: usize = 16;
/// Each 2 MiB of the address space is cut into 16 ranges of 2^17 bytes (128 KiB). A stripe is the same range in every
/// 2 MiB, so it is a fair sample of the entries. One pass compacts one stripe. A range is several times as long as the
/// allocator's slabs (the groups of pages that hold small blocks), so most slabs lie in one stripe.
const STRIPE_BITS: u32 = 17;
/// The maximum number of buckets that one step examines.
const STEP_BUCKETS: usize = 128;
/// A step ends at the next bucket once it has copied or moved this many bytes.
const STEP_BYTES: usize = 8 * 1024;
/// Hot strings that were decompressed again may use the memory limit divided by this.
const HOT_STRING_MEMORY_DIVISOR: u64 = 16;

/// The allocator, as far as compaction needs it.
pub trait DefragHints {
    /// Whether moving the block helps to free its page.
    fn is_sparse(&self, block: *const u8) -> bool;
    /// Makes the calling thread allocate from the arena that holds `block`, so that new blocks fill that arena's gaps.
    fn use_arena_of(&self, block: *const u8);
}

/// A fallback for allocators without page statistics. It never asks to move a block.
pub struct NoDefragHints;

impl DefragHints for NoDefragHints {
    fn is_sparse(&self, _: *const u8) -> bool {
        false
    }

    fn use_arena_of(&self, _: *const u8) {}
}

/// The strings to compress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompressionScope {
    /// No strings.
    None,
    /// Strings that the node holds as a replica, which clients seldom read.
    OfReplicas,
    /// All strings.
    All,
}

/// What the compaction walk should do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompactionTask {
    /// The strings to compress.
    pub strings: CompressionScope,
    /// Whether to move blocks out of sparse pages.
    pub defragments: bool,
    /// The node's memory limit. Dictionaries, and hot strings that stay uncompressed, may each use a fraction of it.
    pub limit_bytes: u64,
}

/// The result of a step.
#[derive(Clone, Copy, Debug, Default)]
pub struct StepStats {
    /// The bytes of the entries that were looked at.
    pub visited_bytes: u64,
    /// The bytes that compression has freed.
    pub saved_bytes: u64,
    /// The number of blocks that defragmentation has moved.
    pub moved: u64,
    /// The total size of the moved blocks.
    pub moved_bytes: u64,
    /// The bytes that were sampled for a dictionary.
    pub sampled_bytes: u64,
    /// Whether this step completed a pass over all shards.
    pub ends_pass: bool,
}

/// The sums over a store's compressed strings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Savings {
    /// The number of compressed strings, those of replicas included.
    pub values: u64,
    /// The total length of the strings before compression.
    pub plain_bytes: u64,
    /// The total length of the strings after compression.
    pub stored_bytes: u64,
    /// The number of dictionaries.
    pub dictionaries: u64,
}

impl Savings {
    /// The bytes that compression saves.
    #[must_use]
    pub fn saved_bytes(&self) -> u64 {
        self.plain_bytes.saturating_sub(self.stored_bytes)
    }
}

/// The state that commands share with the compactor.
#[derive(Debug, Default)]
pub(crate) struct Shared {
    totals: Arc<Totals>,
    pub(crate) reports: ReadReportQueue,
    flushes: AtomicU64,
}

impl Shared {
    /// Called by FLUSHALL for each shard, while that shard is locked. Makes the compactor discard its dictionaries.
    pub(crate) fn note_flush(&self) {
        self.flushes.fetch_add(1, Relaxed);
    }
}

impl Store {
    /// The present savings of compression.
    #[must_use]
    pub fn savings(&self) -> Savings {
        let totals = &self.compaction.totals;
        Savings {
            values: totals.values.load(Relaxed),
            plain_bytes: totals.plain_bytes.load(Relaxed),
            stored_bytes: totals.stored_bytes.load(Relaxed),
            dictionaries: totals.dictionaries.load(Relaxed),
        }
    }
}

/// The position of the walk. If a table is resized meanwhile, some of its entries wait for the next round.
#[derive(Clone, Copy, Debug, Default)]
struct Cursor {
    stripe: usize,
    shard: usize,
    db: usize,
    bucket: usize,
}

/// A string that was copied out of the store. The ranges are in the compactor's buffers.
struct CopiedString {
    name: FamilyId,
    key: Range<usize>,
    plain: Range<usize>,
    encoded: Option<(Arc<Dictionary>, Range<usize>)>,
}

/// Compacts a store in small steps. A store has at most one.
pub struct Compactor<'s> {
    store: &'s Store,
    pages: &'s dyn DefragHints,
    cursor: Cursor,
    families: CompressionFamilies,
    hot: HotKeys,
    /// The value of [`Shared::flushes`] at the last check. If it changes, the dictionaries are discarded.
    flushes: u64,
}

/// The strings of one step.
#[derive(Default)]
struct Batch {
    strings: Vec<CopiedString>,
    plain: Vec<u8>,
    encoded: Vec<u8>,
}

impl<'s> Compactor<'s> {
    /// A compactor without dictionaries.
    #[must_use]
    pub fn new(store: &'s Store, pages: &'s dyn DefragHints) -> Self {
        let (cursor, families, hot) = Default::default();
        Self { store, pages, cursor, families, hot, flushes: 0 }
    }

    /// Drops dictionaries that are no longer needed, and makes hot strings plain as far as `room_bytes` allows. To be
    /// called several times a second, also while there is no task. `now_ms` is any clock that never goes back.
    pub fn maintain(&mut self, task: CompactionTask, mut room_bytes: u64, now_ms: u64) {
        self.reset_if_flushed();
        self.families.drop_unused(now_ms);
        if task.strings == CompressionScope::None {
            self.families.drop_sample();
        }
        for read in self.hot.take_hot(&self.store.compaction.reports, now_ms) {
            let allowed_bytes =
                (task.limit_bytes / HOT_STRING_MEMORY_DIVISOR).saturating_sub(self.hot.plain_bytes).min(room_bytes);
            if let Some(len) = self.decompress_hot_string(read, allowed_bytes) {
                self.hot.keep_uncompressed(read.hash, len, now_ms);
                room_bytes -= len as u64;
            }
        }
    }

    /// Walks a few buckets, which takes some 50 µs. A step that trains a dictionary takes some 10 ms, without a lock.
    pub fn step(&mut self, task: CompactionTask, now_ms: u64) -> StepStats {
        let (Cursor { shard, db, .. }, mut batch, mut work) = (self.cursor, Batch::default(), StepStats::default());
        self.visit_next_buckets(task, now_ms, &mut batch, &mut work);
        if !batch.strings.is_empty() {
            work.saved_bytes = self.compress(batch, shard, db);
        }
        let ends_round = work.ends_pass && self.cursor.stripe == 0;
        if self.families.is_sample_full() || ends_round {
            self.families.train(&self.store.compaction.totals, task.limit_bytes, now_ms);
        }
        work
    }

    /// The memory of the strings that were collected for the next training. At most about 1 MiB.
    #[must_use]
    pub fn sample_bytes(&self) -> usize {
        self.families.sample_bytes()
    }

    /// Compresses strings that were copied from one table, and stores them. Returns the bytes that this saves.
    fn compress(&mut self, mut batch: Batch, shard: usize, db: usize) -> u64 {
        for copied in &mut batch.strings {
            let (plain, from) = (&batch.plain[copied.plain.clone()], batch.encoded.len());
            let dictionary = self.families.encode(copied.name, plain, &mut batch.encoded);
            copied.encoded = dictionary.map(|dictionary| (dictionary, from..batch.encoded.len()));
        }
        let mut shard = self.store.lock(shard);
        if self.reset_if_flushed() {
            return 0;
        }
        batch
            .strings
            .iter()
            .filter_map(|copied| self.replace_if_unchanged(&mut shard.db_mut(db).table, &batch, copied))
            .sum()
    }

    /// Discards the dictionaries if there was a FLUSHALL since the last call. Returns whether there was one.
    fn reset_if_flushed(&mut self) -> bool {
        let flushes = self.store.compaction.flushes.load(Relaxed);
        let has_flushed = std::mem::replace(&mut self.flushes, flushes) != flushes;
        if has_flushed {
            self.families.reset();
        }
        has_flushed
    }

    /// Looks at the entries of the next buckets, and advances the cursor.
    fn visit_next_buckets(&mut self, task: CompactionTask, now_ms: u64, batch: &mut Batch, work: &mut StepStats) {
        let mut shard = self.store.lock(self.cursor.shard);
        self.reset_if_flushed();
        let (Cursor { db, stripe, .. }, owned) = (self.cursor, shard.owned_slots());
        let count = shard.db(db).filter(|content| content.table.len() > 0).map_or(0, |db| db.table.bucket_count());
        let buckets = self.cursor.bucket..count.min(self.cursor.bucket + STEP_BUCKETS);
        self.cursor.bucket = buckets.end;
        let places =
            shard.db(db).map(|content| locations_in_stripe(&content.table, buckets, stripe)).unwrap_or_default();
        for (at, &place) in places.iter().enumerate() {
            if batch.plain.len() + work.moved_bytes as usize >= STEP_BYTES && places[at - 1].bucket != place.bucket {
                self.cursor.bucket = place.bucket;
                break;
            }
            let content = shard.db_mut(db);
            let entry = content.table.entry(place);
            let trailer = &mut [0; TRAILER_LEN];
            work.visited_bytes +=
                string_or_packed_hash(entry, trailer).map_or(entry.block_size(), |_| entry.memory_usage()) as u64;
            let is_wanted = || match task.strings {
                CompressionScope::None => false,
                CompressionScope::OfReplicas => !owned.has_key(content.database, entry.key()),
                CompressionScope::All => true,
            };
            let string = compression_candidate(entry, trailer)
                .filter(|_| is_wanted() && !self.hot.stays_uncompressed(|| content.table.hash(entry.key())));
            let is_copied =
                string.is_some_and(|string| self.add_to_sample_or_batch(entry.key(), string, now_ms, batch, work));
            if task.defragments && !is_copied {
                self.defragment(&mut content.table, place, work);
            }
        }
        if self.cursor.bucket >= count {
            self.advance_to_next_table(&shard, work);
        }
    }

    fn advance_to_next_table(&mut self, shard: &Shard, work: &mut StepStats) {
        let cursor = &mut self.cursor;
        (cursor.db, cursor.bucket) =
            ((cursor.db + 1..shard.db_count()).find(|&db| shard.db(db).is_some()).unwrap_or(0), 0);
        if cursor.db == 0 {
            cursor.shard = (cursor.shard + 1) % SHARDS;
            work.ends_pass = cursor.shard == 0;
            cursor.stripe = (cursor.stripe + usize::from(work.ends_pass)) % ADDRESS_STRIPES;
        }
    }

    /// Copies a string into the training sample or the compression batch, depending on its family. Returns whether it
    /// went into the batch.
    fn add_to_sample_or_batch(
        &mut self,
        key: &[u8],
        string: StringRef<'_>,
        now_ms: u64,
        batch: &mut Batch,
        work: &mut StepStats,
    ) -> bool {
        let name = FamilyId::of(key, string.len());
        let usage = self.families.action_for(name, now_ms);
        if usage == StringAction::Sample {
            self.families.add_to_sample(name, &string.joined());
            work.sampled_bytes += string.len() as u64;
        }
        // A string that is already compressed gets here only if its dictionary was retired (`is_withdrawn`). If its
        // family has no new dictionary, add it to the batch anyway, so that it is stored uncompressed.
        let is_taken = usage == StringAction::Compress
            || usage == StringAction::Nothing && matches!(string, StringRef::Compressed(_));
        if is_taken {
            let (start, middle) = (batch.plain.len(), batch.plain.len() + key.len());
            batch.plain.extend_from_slice(key);
            string.append_to(&mut batch.plain);
            batch.strings.push(CopiedString {
                name,
                key: start..middle,
                plain: middle..batch.plain.len(),
                encoded: None,
            });
        }
        is_taken
    }

    /// Stores the compressed form, unless the string has changed since it was copied. Returns the bytes that it saves.
    fn replace_if_unchanged(&self, table: &mut Table, batch: &Batch, copied: &CopiedString) -> Option<u64> {
        let (key, plain) = (&batch.plain[copied.key.clone()], &batch.plain[copied.plain.clone()]);
        let place = table.find(table.hash(key), key)?;
        let old = table.entry(place);
        compression_candidate(old, &mut [0; TRAILER_LEN]).filter(|string| string.equals(plain))?;
        let len_max = (plain.len() * COMPRESSED_PERCENT_MAX / 100).min(COMPRESSED_LEN_MAX);
        self.pages.use_arena_of(old.address());
        let new = match copied.encoded.as_ref().filter(|(_, form)| form.len() <= len_max) {
            Some((dictionary, form)) => {
                EntryBox::compressed(old, Compressed { dictionary, form: &batch.encoded[form.clone()] })
            }
            None if old.is_compressed() => EntryBox::uncompressed(old),
            None => {
                old.mark_raw();
                return None;
            }
        };
        let saved_bytes = old.memory_usage().saturating_sub(new.as_ref().memory_usage());
        drop(table.replace(place, new));
        Some(saved_bytes as u64)
    }

    fn defragment(&self, table: &mut Table, place: Location, work: &mut StepStats) {
        let must_move = |block, len: usize| {
            let is_sparse = self.pages.is_sparse(block);
            if is_sparse {
                self.pages.use_arena_of(block);
                (work.moved, work.moved_bytes) = (work.moved + 1, work.moved_bytes + len as u64);
            }
            is_sparse
        };
        table.update(place, |entry| (entry.relocate(must_move), ()));
    }

    /// Decompresses a hot string in the store. Returns its length, or `None` if it is no longer compressed or exceeds
    /// `len_max`.
    fn decompress_hot_string(&self, read: CompressedRead, len_max: u64) -> Option<usize> {
        let mut shard = self.store.lock(read.shard.into());
        let (table, mut new) = (&mut shard.db_mut(read.db.into()).table, None);
        table.scan((read.hash >> 32) as u32, |entry| {
            if let Some(string) = entry.as_compressed()
                && table.hash(entry.key()) == read.hash
                && string.len() as u64 <= len_max
            {
                self.pages.use_arena_of(entry.address());
                new = Some((EntryBox::uncompressed(entry), string.len()));
            }
        });
        let (new, len) = new?;
        drop(table.replace(table.find(read.hash, new.as_ref().key())?, new));
        Some(len)
    }
}

/// Finds and prefetches the entries of `buckets` whose addresses lie in `stripe` (see `STRIPE_BITS`).
fn locations_in_stripe(table: &Table, buckets: Range<usize>, stripe: usize) -> SmallVec<[Location; 128]> {
    let mut places = SmallVec::new();
    for index in buckets {
        let bucket = table.bucket(index);
        for lane in 0..LANES {
            let address = bucket.address(lane);
            if (address >> STRIPE_BITS) % ADDRESS_STRIPES == stripe && address != 0 {
                prefetch_read(address);
                places.push(Location { bucket: index, lane });
            }
        }
    }
    places
}

/// The entry's string, or its packed hash serialised as a string. `trailer` is a buffer for the hash's last bytes.
fn string_or_packed_hash<'a>(entry: EntryRef<'a>, trailer: &'a mut [u8; TRAILER_LEN]) -> Option<StringRef<'a>> {
    match entry.value() {
        Value::Flat(flat) if flat.kind() == Kind::Hash => entry.stored_representation().as_string(),
        Value::Object(Object::Hash(hash)) => {
            let (_, count, elements) = hash.as_packed()?;
            *trailer = flat::encode_trailer(count, 0);
            Some(StringRef::Split(elements, trailer))
        }
        value => value.as_string(),
    }
}

/// The entry's string, if it may be compressed, or has to be compressed anew.
fn compression_candidate<'a>(entry: EntryRef<'a>, trailer: &'a mut [u8; TRAILER_LEN]) -> Option<StringRef<'a>> {
    string_or_packed_hash(entry, trailer).filter(|string| match string {
        StringRef::Compressed(compressed) => compressed.dictionary.is_withdrawn.load(Relaxed),
        _ => !entry.is_raw() && (COMPRESSIBLE_LEN_MIN..=PLAIN_LEN_MAX).contains(&string.len()),
    })
}
