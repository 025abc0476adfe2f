//! Compaction: compresses strings, and moves blocks out of pages that are partly empty.
//!
//! | module | holds |
//! |---|---|
//! | `written` | the queue of written keys |
//! | `families` | which dictionary a string gets, and when one is trained |
//! | `train` | the trainer |
//! | `hot` | which strings are read often, and stay plain |
//!
//! ```text
//! written keys, hot keys that have cooled ─┐
//! the walk over the store ─────────────────┴─► lock, copy ─► compress ─► lock, replace the string if it is unchanged
//! ```
//! Compression follows the writes, so its cost does not depend on the size of the store. The walk defragments, and finds
//! the strings that the queue cannot name: when more strings come into scope, after an overflow of the queue, and for a
//! new dictionary.
//!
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
pub(crate) mod written;

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use rondache_protocol::time::BootTime;
use smallvec::SmallVec;

use self::{
    families::{COMPRESSED_PERCENT_MAX, CompressionFamilies, FamilyId, StringAction},
    hot::{HotKeys, ReadReportQueue},
    written::{KeyHandle, WrittenKeys},
};
use crate::{
    SHARDS, Store,
    bucket::LANES,
    compressed::{COMPRESSED_LEN_MAX, Compressed, PLAIN_LEN_MAX, Totals},
    entry::{EntryBox, EntryRef, Value},
    object::{Kind, Object},
    prefetch::prefetch_read,
    shard::Shard,
    string::StringRef,
    table::{Location, Table},
    types::flat::{self, TRAILER_LEN},
};

/// The shortest string that is compressed.
pub(crate) const COMPRESSIBLE_LEN_MIN: usize = 128;

/// The address space is divided into this many interleaved parts (stripes). Compaction walks the store once for each,
/// so that one stripe's pages become free before the next is touched.
pub const ADDRESS_STRIPES: usize = 16;
/// Each 2 MiB of the address space is cut into 16 ranges of 2^17 bytes (128 KiB). A stripe is the same range in every
/// 2 MiB, so it is a fair sample of the entries. One pass compacts one stripe. A range is several times as long as the
/// allocator's slabs (the groups of pages that hold small blocks), so most slabs lie in one stripe.
const STRIPE_BITS: u32 = 17;
/// The maximum number of buckets that one step examines.
const STEP_BUCKETS: usize = 128;
/// A step ends at the next bucket once it has moved this many bytes.
const STEP_BYTES: u64 = 8 * 1024;
/// The walk is about as efficient as the queue while at least one in this many entries is to be compressed.
const EFFICIENT_WALK_ONE_IN: usize = 16;
/// Hot strings that were decompressed again may use the memory limit divided by this.
const HOT_STRING_MEMORY_DIVISOR: u64 = 16;
/// A dictionary is trained on an incomplete sample once the strings that wait for it use the memory limit divided by
/// this. Long strings could otherwise fill the node before they fill the sample.
const WAITING_STRING_MEMORY_DIVISOR: u64 = 32;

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

/// The strings to compress. Each scope includes the ones before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum CompressionScope {
    /// No strings.
    #[default]
    None,
    /// Strings that the node holds as a replica, which clients seldom read.
    OfReplicas,
    /// All strings.
    All,
}

/// What the compactor should do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompactionTask {
    /// The strings to compress.
    pub strings: CompressionScope,
    /// Whether to move blocks out of sparse pages.
    pub defragments: bool,
    /// The node's memory limit. Dictionaries, and hot strings that stay uncompressed, may each use a fraction of it.
    pub limit_bytes: u64,
}

/// Counts the compactor's work.
#[derive(Clone, Copy, Debug, Default)]
pub struct CompactionWork {
    /// The number of entries that were looked at.
    pub visited: u64,
    /// The bytes that compression has freed.
    pub saved_bytes: u64,
    /// The number of blocks that defragmentation has moved.
    pub moved: u64,
    /// The total size of the moved blocks.
    pub moved_bytes: u64,
    /// The number of passes over all shards that have ended.
    pub passes: u64,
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
    pub fn saved_bytes(&self) -> u64 {
        self.plain_bytes.saturating_sub(self.stored_bytes)
    }
}

/// The state that commands share with the compactor.
#[derive(Debug, Default)]
pub(crate) struct Shared {
    totals: Arc<Totals>,
    pub(crate) reports: ReadReportQueue,
    pub(crate) written: WrittenKeys,
    flushes: AtomicU64,
}

impl Shared {
    /// Called by FLUSHALL for each shard, while that shard is locked. Makes the compactor discard its dictionaries.
    pub(crate) fn note_flush(&self) {
        self.flushes.fetch_add(1, Relaxed);
    }
}

impl Store {
    /// The length of the written values that wait for compression, in bytes.
    pub fn compression_backlog_bytes(&self) -> u64 {
        self.compaction.written.backlog_bytes()
    }

    /// The present savings of compression.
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

/// The position of the walk. If a table is resized meanwhile, the walk may miss a few of its entries.
#[derive(Clone, Copy, Debug, Default)]
struct Cursor {
    stripe: usize,
    shard: usize,
    db: usize,
    bucket: usize,
    /// The entries that this pass has looked at, and those among them that were to be compressed.
    visited: usize,
    found: usize,
}

/// Compacts a store in small steps. A store has at most one.
pub struct Compactor<'s> {
    store: &'s Store,
    pages: &'s dyn DefragHints,
    task: CompactionTask,
    now: BootTime,
    /// The keys to compress. Bound: one load of the queue of written keys, one sample, and the hot keys.
    pending: Vec<KeyHandle>,
    /// The position in the queue of written keys up to which they were moved to `pending`.
    taken_up_to: u64,
    cursor: Cursor,
    /// The keys that the walk has found to compress. Bound: the entries of [`STEP_BUCKETS`].
    found: Vec<KeyHandle>,
    /// The passes that are left until the walk has seen each string that the queue has not named.
    search_passes_left: usize,
    families: CompressionFamilies,
    hot: HotKeys,
    /// Hot keys whose strings wait for room to become plain. Bound: one load of the queue of reads.
    newly_hot: Vec<KeyHandle>,
    /// The value of [`Shared::flushes`] at the last check. If it changes, the dictionaries are discarded.
    flushes: u64,
    /// The string that is being compressed, before and after.
    plain: Vec<u8>,
    encoded: Vec<u8>,
    work: CompactionWork,
}

impl<'s> Compactor<'s> {
    /// A compactor without a task and without dictionaries.
    pub fn new(store: &'s Store, pages: &'s dyn DefragHints) -> Self {
        Self {
            store,
            pages,
            task: CompactionTask::default(),
            now: BootTime::ZERO,
            pending: Vec::new(),
            taken_up_to: 0,
            cursor: Cursor::default(),
            found: Vec::new(),
            search_passes_left: 0,
            families: CompressionFamilies::default(),
            hot: HotKeys::default(),
            newly_hot: Vec::new(),
            flushes: 0,
            plain: Vec::new(),
            encoded: Vec::new(),
            work: CompactionWork::default(),
        }
    }

    /// Sets the task for the next steps, takes the written keys, and drops dictionaries that are no longer needed. To
    /// be called many times a second, also while there is nothing to do.
    pub fn assign(&mut self, task: CompactionTask, now: BootTime) {
        let written = &self.store.compaction.written;
        let compresses = task.strings != CompressionScope::None;
        written.set_memory_limit(compresses.then_some(task.limit_bytes));
        if written.take_overflow() || task.strings > self.task.strings {
            self.begin_search();
        }
        self.task = task;
        self.now = now;

        self.reset_if_flushed();
        self.families.drop_unused(now);

        // Hot strings that are plain already need no room, and must be known before they are compressed again.
        self.newly_hot = self.hot.take_hot(&self.store.compaction.reports, now);
        self.decompress_hot_strings(0);

        if self.pending.is_empty() {
            self.taken_up_to = written.end();
            self.pending = written.take();
            self.pending.extend(std::iter::from_fn(|| self.hot.pop_cooled(now)));
        }

        if !compresses {
            self.families.drop_sample();
            self.pending = Vec::new();
            self.search_passes_left = 0;
        }
        if !self.has_strings_to_compress() {
            written.mark_done(self.taken_up_to);
            self.plain = Vec::new();
            self.encoded = Vec::new();
        }
    }

    /// Whether a step has anything to do.
    pub fn has_work(&self) -> bool {
        self.task.defragments || self.has_strings_to_compress()
    }

    /// Whether a pass has ended since the last [`Compactor::take_work`].
    pub fn has_ended_pass(&self) -> bool {
        self.work.passes > 0
    }

    /// Whether compression has work left. Keys that were written since [`Compactor::assign`] do not count.
    pub fn has_strings_to_compress(&self) -> bool {
        !self.pending.is_empty() || !self.found.is_empty() || self.is_searching()
    }

    /// Whether the walk is looking for strings to compress.
    pub fn is_searching(&self) -> bool {
        self.search_passes_left > 0
    }

    /// Whether the walk should get all the time. If writes come faster than they are compressed, most new keys are
    /// evicted soon. The walk finds the keys that stay, so its work saves more.
    pub fn prefers_walk(&self) -> bool {
        self.is_searching() && self.cursor.found * EFFICIENT_WALK_ONE_IN > self.cursor.visited
    }

    /// Compresses one written string. Returns `false` if there was none.
    ///
    /// This step and [`Compactor::walk`] take some 20 µs for each kilobyte of the string. A step that trains a dictionary
    /// takes some 10 ms, without a lock.
    pub fn compress_written(&mut self) -> bool {
        let Some(key) = self.pending.pop() else { return false };
        self.work.visited += 1;
        self.compress(key);
        if self.pending.is_empty() {
            self.store.compaction.written.mark_done(self.taken_up_to);
        }

        let waiting_bytes_max = self.task.limit_bytes / WAITING_STRING_MEMORY_DIVISOR;
        if !self.has_strings_to_compress() && self.families.waiting_bytes() > waiting_bytes_max {
            self.train();
        }
        true
    }

    /// Examines a few buckets, or compresses one string from them. Returns `false` if there is no reason to walk, and
    /// at the end of a pass.
    pub fn walk(&mut self) -> bool {
        if let Some(key) = self.found.pop() {
            self.compress(key);
        } else if self.cursor.shard == SHARDS {
            self.end_pass();
            return false;
        } else if self.task.defragments || self.is_searching() {
            self.visit_next_buckets();
        } else {
            return false;
        }
        true
    }

    /// Makes the strings plain that have become hot, as far as `room_bytes` allows.
    pub fn decompress_hot_strings(&mut self, mut room_bytes: u64) {
        for key in std::mem::take(&mut self.newly_hot) {
            match self.decompress(key, &mut room_bytes) {
                Some(len) => self.hot.keep_uncompressed(key, len, self.now),
                None => self.newly_hot.push(key),
            }
        }
    }

    /// Returns the work since the last call.
    pub fn take_work(&mut self) -> CompactionWork {
        std::mem::take(&mut self.work)
    }

    /// The memory of the strings that were collected for the next training. At most about 1 MiB.
    pub fn sample_bytes(&self) -> usize {
        self.families.sample_bytes()
    }

    /// Makes the walk look at each string once more: the rest of this pass, and then a round.
    fn begin_search(&mut self) {
        self.search_passes_left = 1 + ADDRESS_STRIPES;
    }

    fn train(&mut self) {
        let totals = &self.store.compaction.totals;
        let Some(training) = self.families.train(totals, self.task.limit_bytes, self.now) else { return };

        if training.has_new_dictionary {
            self.begin_search();
        } else {
            self.pending.extend(training.sampled_keys);
        }
    }

    /// Discards the dictionaries if there was a FLUSHALL since the last call. Returns whether there was one.
    fn reset_if_flushed(&mut self) -> bool {
        let flushes = self.store.compaction.flushes.load(Relaxed);
        let has_flushed = std::mem::replace(&mut self.flushes, flushes) != flushes;
        if has_flushed {
            self.families.reset();
            self.begin_search();
        }
        has_flushed
    }

    /// Compresses the key's string or samples it, if it still needs that.
    fn compress(&mut self, key: KeyHandle) {
        match self.copy_string(key) {
            Some((family, StringAction::Sample)) => {
                self.families.add_to_sample(key, family, &self.plain);
                if self.families.is_sample_full() {
                    self.train();
                }
            }
            Some((family, _)) => self.work.saved_bytes += self.encode_and_replace(key, family).unwrap_or(0),
            None => {}
        }
    }

    /// Copies the key's string to `self.plain`, unless there is nothing to do with it.
    fn copy_string(&mut self, key: KeyHandle) -> Option<(FamilyId, StringAction)> {
        let shard = self.store.lock(key.shard.into());
        self.reset_if_flushed();
        let table = &shard.db(key.db.into())?.table;
        let entry = table.entry(table.find_by_hash(key.hash)?);
        let choice = self.choose_action(&shard, key, entry)?;

        self.plain.clear();
        string_or_packed_hash(entry, &mut [0; TRAILER_LEN])?.append_to(&mut self.plain);
        Some(choice)
    }

    /// The family of an entry's string, and what to do with the string. `None`: it stays as it is.
    fn choose_action(&self, shard: &Shard, key: KeyHandle, entry: EntryRef<'_>) -> Option<(FamilyId, StringAction)> {
        let len = compressible_len(entry)?;
        let is_in_scope = match self.task.strings {
            CompressionScope::None => false,
            CompressionScope::OfReplicas => !shard.owned_slots().has_key(shard.database(key.db.into()), entry.key()),
            CompressionScope::All => true,
        };
        if !is_in_scope || self.hot.stays_uncompressed(key) {
            return None;
        }

        // A compressed string gets here only if its dictionary was withdrawn. Without a new one it becomes plain.
        let family = FamilyId::of(entry.key(), len);
        let action = self.families.action_for(key, family, self.now);
        (action != StringAction::Nothing || entry.is_compressed()).then_some((family, action))
    }

    /// Compresses `self.plain`, and stores the result unless the key's string has changed since it was copied. Returns
    /// the bytes that this saves.
    fn encode_and_replace(&mut self, key: KeyHandle, family: FamilyId) -> Option<u64> {
        self.encoded.clear();
        let dictionary = self.families.encode(family, &self.plain, &mut self.encoded);
        let len_max = (self.plain.len() * COMPRESSED_PERCENT_MAX / 100).min(COMPRESSED_LEN_MAX);

        let mut shard = self.store.lock(key.shard.into());
        if self.reset_if_flushed() {
            return None;
        }
        let table = &mut shard.db_mut(key.db.into()).table;
        let place = table.find_by_hash(key.hash)?;
        let old = table.entry(place);
        compression_candidate(old, &mut [0; TRAILER_LEN]).filter(|string| string.equals(&self.plain))?;

        self.pages.use_arena_of(old.address());
        let new = match dictionary.as_ref().filter(|_| self.encoded.len() <= len_max) {
            Some(dictionary) => EntryBox::compressed(old, Compressed { dictionary, form: &self.encoded }),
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

    /// Makes a hot string plain, and subtracts that from `room_bytes`. Returns its length, or `None` if it is gone or
    /// does not fit.
    fn decompress(&self, key: KeyHandle, room_bytes: &mut u64) -> Option<usize> {
        let mut shard = self.store.lock(key.shard.into());
        let table = &mut shard.db_mut(key.db.into()).table;
        let place = table.find_by_hash(key.hash)?;
        let entry = table.entry(place);

        let len = string_or_packed_hash(entry, &mut [0; TRAILER_LEN])?.len();
        if self.hot.plain_bytes + len as u64 > self.task.limit_bytes / HOT_STRING_MEMORY_DIVISOR {
            return None;
        }

        if entry.is_compressed() {
            *room_bytes = room_bytes.checked_sub(len as u64)?;
            self.pages.use_arena_of(entry.address());
            drop(table.replace(place, EntryBox::uncompressed(entry)));
        }
        Some(len)
    }

    /// Looks at the entries of the next buckets, and advances the cursor.
    fn visit_next_buckets(&mut self) {
        let Cursor { stripe, shard, db, bucket, .. } = self.cursor;
        let mut shard = self.store.lock(shard);
        let table = shard.db(db).map(|content| &content.table).filter(|table| table.len() > 0);
        let bucket_count = table.map_or(0, Table::bucket_count);
        let end = bucket_count.min(bucket + STEP_BUCKETS);
        let places = table.map(|table| locations_in_stripe(table, bucket..end, stripe)).unwrap_or_default();

        let moved_bytes_max = self.work.moved_bytes + STEP_BYTES;
        for of_bucket in places.chunk_by(|a, b| a.bucket == b.bucket) {
            if self.work.moved_bytes >= moved_bytes_max {
                self.cursor.bucket = of_bucket[0].bucket;
                return;
            }
            of_bucket.iter().for_each(|&place| self.visit(&mut shard, place));
        }

        self.cursor.bucket = end;
        if end == bucket_count {
            self.advance_to_next_table(&shard);
        }
    }

    fn visit(&mut self, shard: &mut Shard, place: Location) {
        self.work.visited += 1;
        self.cursor.visited += 1;
        let Some(content) = shard.db(self.cursor.db) else { return };
        let entry = content.table.entry(place);

        if compressible_len(entry).is_some() {
            let hash = content.table.hash(entry.key());
            let key = KeyHandle { shard: self.cursor.shard as u16, db: self.cursor.db as u8, hash };
            let action = self.choose_action(shard, key, entry).map(|(_, action)| action);
            self.found.extend(action.map(|_| key));
            if action == Some(StringAction::Compress) {
                self.cursor.found += 1;
                // Compression gives the entry a new block anyway.
                return;
            }
        }

        if self.task.defragments {
            self.defragment(&mut shard.db_mut(self.cursor.db).table, place);
        }
    }

    fn advance_to_next_table(&mut self, shard: &Shard) {
        let next_db = (self.cursor.db + 1..shard.db_count()).find(|&db| shard.db(db).is_some());
        self.cursor.shard += usize::from(next_db.is_none());
        self.cursor.db = next_db.unwrap_or(0);
        self.cursor.bucket = 0;
    }

    fn end_pass(&mut self) {
        self.work.passes += 1;
        self.cursor = Cursor { stripe: (self.cursor.stripe + 1) % ADDRESS_STRIPES, ..Cursor::default() };

        let ends_search = self.search_passes_left == 1;
        self.search_passes_left = self.search_passes_left.saturating_sub(1);
        if ends_search {
            // The store has no further strings for the sample.
            self.train();
        }
    }

    fn defragment(&mut self, table: &mut Table, place: Location) {
        let must_move = |block, len: usize| {
            let is_sparse = self.pages.is_sparse(block);
            if is_sparse {
                self.pages.use_arena_of(block);
                self.work.moved += 1;
                self.work.moved_bytes += len as u64;
            }
            is_sparse
        };
        table.update(place, |entry| (entry.relocate(must_move), ()));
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

/// The length of the entry's [`compression_candidate`].
pub(crate) fn compressible_len(entry: EntryRef<'_>) -> Option<usize> {
    compression_candidate(entry, &mut [0; TRAILER_LEN]).map(|string| string.len())
}

/// The entry's string, if it may be compressed, or has to be compressed anew.
fn compression_candidate<'a>(entry: EntryRef<'a>, trailer: &'a mut [u8; TRAILER_LEN]) -> Option<StringRef<'a>> {
    string_or_packed_hash(entry, trailer).filter(|string| match string {
        StringRef::Compressed(compressed) => compressed.dictionary.is_withdrawn.load(Relaxed),
        _ => !entry.is_raw() && (COMPRESSIBLE_LEN_MIN..=PLAIN_LEN_MAX).contains(&string.len()),
    })
}
