//! The hash table of one database in one shard.
//!
//! A table is usually one [`BucketArray`]. A resize moves all of its entries while the shard is locked, which is quick
//! for a 1024th of the keys. A whole database has all of its keys in one table, though. So that table is divided into
//! [`PARTS`] arrays by the upper bits of the hash, and each is resized alone. The parts are in hash order, so a scan's
//! position means the same in both forms.

mod array;
#[cfg(test)]
mod race_tests;

use std::sync::LazyLock;

use self::array::{BucketArray, hash_within_part};
pub(crate) use self::array::{EntryGuard, Location, TablePrefetchHint, hash_key};
use super::{
    bucket::Bucket,
    entry::{EntryBox, EntryRef},
};

/// Under loom, thousands of parts would be too slow.
const PART_BITS: u32 = if cfg!(loom) { 1 } else { 12 };
/// The number of arrays in a divided table. With ten million keys, each holds about 2,400.
const PARTS: usize = 1 << PART_BITS;
/// A whole database's table is divided into parts when it exceeds this many entries.
const UNDIVIDED_LEN_MAX: usize = 2048;
/// A divided table with fewer entries than this becomes one array again.
const DIVIDED_LEN_MIN: usize = 512;

/// An empty placeholder for bucket indexes beyond the end of a part that is smaller than the largest one.
static EMPTY_BUCKET: LazyLock<Bucket> = LazyLock::new(Bucket::default);

/// The entries of one database in one shard.
#[repr(C)]
pub struct Table {
    parts: Option<Box<Parts>>,
    /// The array of an undivided table. It is empty while the table is divided.
    single: BucketArray,
    /// The number of entries beyond which `single` is divided into `PARTS` arrays. `usize::MAX`: never.
    undivided_len_max: usize,
}

/// The arrays of a divided table. Bucket `b` of part `p` has the index `p × stride + b` in the table.
struct Parts {
    arrays: Box<[BucketArray]>,
    /// The number of buckets of the largest part.
    stride: usize,
    len: usize,
}

impl Table {
    /// An empty table. `stagger` may be any number. It varies the load factor at which tables grow.
    pub(crate) fn new(seed: u64, stagger: u32, may_divide: bool) -> Self {
        let undivided_len_max = if may_divide { UNDIVIDED_LEN_MAX } else { usize::MAX };
        Self { parts: None, single: BucketArray::new(seed, stagger), undivided_len_max }
    }

    pub fn len(&self) -> usize {
        self.parts.as_ref().map_or(self.single.len(), |parts| parts.len)
    }

    pub(crate) fn bucket_count(&self) -> usize {
        self.parts.as_ref().map_or(self.single.bucket_count(), |parts| parts.stride * PARTS)
    }

    /// Heap bytes of the buckets.
    pub(crate) fn memory_usage(&self) -> usize {
        let parts = self.parts.iter().flat_map(|parts| &parts.arrays);
        self.single.memory_usage() + parts.map(|part| size_of::<BucketArray>() + part.memory_usage()).sum::<usize>()
    }

    #[inline]
    pub(crate) fn hash(&self, key: &[u8]) -> u64 {
        self.single.hash(key)
    }

    /// The position of `key`, whose hash is `hash`.
    #[inline]
    pub(crate) fn find(&self, hash: u64, key: &[u8]) -> Option<Location> {
        match &self.parts {
            None => self.single.find(hash, key),
            Some(parts) => parts.search_in_part(hash, |part, hash| part.find(hash, key)),
        }
    }

    /// Finds an entry from `hash` alone, without comparing keys: by its home bucket and its tag (one byte of the hash).
    /// Considers only entries whose eviction state contains the bits of `mark`.
    pub(crate) fn find_by_tag_and_meta(&self, hash: u64, mark: u8) -> Option<Location> {
        match &self.parts {
            None => self.single.find_by_tag_and_meta(hash, mark),
            Some(parts) => parts.search_in_part(hash, |part, hash| part.find_by_tag_and_meta(hash, mark)),
        }
    }

    /// Finds an entry whose key has this hash.
    pub(crate) fn find_by_hash(&self, hash: u64) -> Option<Location> {
        match &self.parts {
            None => self.single.find_by_hash(hash),
            Some(parts) => parts.search_in_part(hash, BucketArray::find_by_hash),
        }
    }

    #[inline]
    pub(crate) fn bucket(&self, index: usize) -> &Bucket {
        let (array, Location { bucket, .. }) = self.array_containing(Location { bucket: index, lane: 0 });
        if bucket < array.bucket_count() { array.bucket(bucket) } else { &EMPTY_BUCKET }
    }

    /// The entry at an occupied position.
    #[inline]
    pub(crate) fn entry(&self, place: Location) -> EntryRef<'_> {
        let (array, place) = self.array_containing(place);
        array.entry(place)
    }

    /// The entry at an occupied position, for changes in place.
    #[inline]
    pub(crate) fn entry_mut(&mut self, place: Location) -> EntryGuard<'_> {
        let (array, place) = self.array_containing_mut(place);
        array.entry_mut(place)
    }

    /// Changes the entry at an occupied position. `change` may return another entry with the same key.
    pub(crate) fn update<R>(&mut self, place: Location, change: impl FnOnce(EntryBox) -> (EntryBox, R)) -> R {
        let (array, place) = self.array_containing_mut(place);
        array.update(place, change)
    }

    /// Replaces the entry at an occupied position by another with the same key, and returns the old one.
    pub(crate) fn replace(&mut self, place: Location, entry: EntryBox) -> EntryBox {
        let (array, place) = self.array_containing_mut(place);
        array.replace(place, entry)
    }

    /// Adds an entry whose key is not in the table.
    pub(crate) fn insert(&mut self, hash: u64, entry: EntryBox, meta: u8) -> Location {
        if self.single.len() >= self.undivided_len_max {
            self.divide_into_parts();
        }
        match &mut self.parts {
            None => self.single.insert(hash, entry, meta),
            Some(parts) => parts.insert(hash, entry, meta),
        }
    }

    /// Makes room for `len` entries. Does nothing in a table that may be divided, whose parts stay small.
    pub(crate) fn reserve(&mut self, len: usize) {
        if self.undivided_len_max == usize::MAX {
            self.single.reserve(len);
        }
    }

    /// Grows if many entries crowd around `hash`. Does nothing in a table that may be divided.
    pub(crate) fn grow_if_crowded(&mut self, hash: u64) {
        if self.undivided_len_max == usize::MAX {
            self.single.grow_if_crowded(hash);
        }
    }

    /// Removes the entry at an occupied position.
    pub(crate) fn remove(&mut self, hash: u64, place: Location) -> EntryBox {
        match &mut self.parts {
            None => self.single.remove(hash, place),
            Some(parts) => parts.remove(hash, place),
        }
    }

    /// Removes all entries, and passes each to `take`.
    pub(crate) fn drain(&mut self, mut take: impl FnMut(EntryBox)) {
        self.single.drain(|entry, _| take(entry));
        for mut part in self.parts.take().into_iter().flat_map(|parts| parts.arrays) {
            part.drain(|entry, _| take(entry));
        }
    }

    /// Frees the entries, and calls `after_part` after each array.
    pub(crate) fn free_part_by_part(self, mut after_part: impl FnMut()) {
        for array in self.parts.into_iter().flat_map(|parts| parts.arrays).chain([self.single]) {
            drop(array);
            after_part();
        }
    }

    /// Shrinks the table if it is far too large for its entries.
    pub(crate) fn shrink_if_sparse(&mut self) {
        if self.parts.as_ref().is_some_and(|parts| parts.len < DIVIDED_LEN_MIN) {
            self.merge_parts();
        }
        self.single.shrink_if_sparse();
    }

    /// Calls `visit` for the entries of one bucket whose hash is at or after `position`, and returns the next position.
    /// `None` at the end of the table.
    pub(crate) fn scan(&self, position: u32, visit: impl FnMut(EntryRef<'_>)) -> Option<u32> {
        const POSITIONS_PER_PART: u32 = 1 << (u32::BITS - PART_BITS);
        let Some(parts) = &self.parts else { return self.single.scan(position, visit) };
        let part = position / POSITIONS_PER_PART;
        let next = parts.arrays[part as usize].scan(position << PART_BITS, visit);
        (part * POSITIONS_PER_PART).checked_add(next.map_or(POSITIONS_PER_PART, |next| next.div_ceil(PARTS as u32)))
    }

    /// An entry that is chosen by a random number. All entries have nearly the same probability.
    pub(crate) fn random_location(&self, random: u64) -> Option<Location> {
        let Some(parts) = &self.parts else { return self.single.random_location(random) };
        let mut in_each_part = (0..PARTS as u64).map(|step| random.wrapping_add(step << (u64::BITS - PART_BITS)));
        in_each_part.find_map(|random| parts.search_in_part(random, BucketArray::random_location))
    }

    /// Stores the bucket array's address in `hint`, for lock-free prefetching. A divided table is not prefetched.
    #[inline]
    pub(crate) fn publish_for_prefetch(&mut self, hint: &TablePrefetchHint) {
        hint.publish(&mut self.single);
    }

    /// Returns the array that contains a table position, and the position within that array.
    #[inline]
    fn array_containing(&self, place: Location) -> (&BucketArray, Location) {
        let Some(parts) = &self.parts else { return (&self.single, place) };
        let (part, place) = parts.locate(place);
        (&parts.arrays[part], place)
    }

    #[inline]
    fn array_containing_mut(&mut self, place: Location) -> (&mut BucketArray, Location) {
        let Some(parts) = &mut self.parts else { return (&mut self.single, place) };
        let (part, place) = parts.locate(place);
        (&mut parts.arrays[part], place)
    }

    #[cold]
    fn divide_into_parts(&mut self) {
        let arrays = (0..PARTS as u32).map(|index| self.single.new_empty_part(PART_BITS, index)).collect();
        let mut parts = Box::new(Parts { arrays, stride: 1, len: 0 });
        // Empty the array instead of freeing it. Prefetching threads may read it until `TablePrefetchHint` points to
        // another array.
        let seed = self.single.seed;
        self.single.drain(|entry, meta| {
            parts.insert(hash_key(entry.as_ref().key(), seed), entry, meta);
        });
        self.single.shrink_if_sparse();
        self.parts = Some(parts);
    }

    #[cold]
    fn merge_parts(&mut self) {
        for mut part in self.parts.take().into_iter().flat_map(|parts| parts.arrays) {
            part.drain(|entry, meta| {
                self.single.insert(self.single.hash(entry.as_ref().key()), entry, meta);
            });
        }
    }
}

impl Parts {
    /// Splits a table position into the index of its array and the position within that array.
    fn locate(&self, place: Location) -> (usize, Location) {
        (place.bucket / self.stride, Location { bucket: place.bucket % self.stride, ..place })
    }

    /// Calls `search` with the array that `hash` selects, and converts its result to a position in the table.
    #[inline(never)]
    fn search_in_part(
        &self,
        hash: u64,
        search: impl FnOnce(&BucketArray, u64) -> Option<Location>,
    ) -> Option<Location> {
        let place = search(&self.arrays[part_of(hash)], hash_within_part(hash, PART_BITS))?;
        Some(Location { bucket: part_of(hash) * self.stride + place.bucket, ..place })
    }

    fn insert(&mut self, hash: u64, entry: EntryBox, meta: u8) -> Location {
        let part = &mut self.arrays[part_of(hash)];
        let place = part.insert(hash_within_part(hash, PART_BITS), entry, meta);
        self.stride = self.stride.max(part.bucket_count());
        self.len += 1;
        Location { bucket: part_of(hash) * self.stride + place.bucket, ..place }
    }

    fn remove(&mut self, hash: u64, place: Location) -> EntryBox {
        let (part, place) = self.locate(place);
        let part = &mut self.arrays[part];
        let was_largest = part.bucket_count() == self.stride;
        let entry = part.remove(hash_within_part(hash, PART_BITS), place);
        part.shrink_if_sparse();
        if was_largest && part.bucket_count() < self.stride {
            self.stride = self.arrays.iter().map(BucketArray::bucket_count).max().unwrap_or(1);
        }
        self.len -= 1;
        entry
    }
}

fn part_of(hash: u64) -> usize {
    (hash >> (u64::BITS - PART_BITS)) as usize
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;
    use crate::entry::Payload;

    fn add(table: &mut Table, numbers: Range<u32>) {
        for key in numbers.map(u32::to_le_bytes) {
            let place = table.insert(table.hash(&key), EntryBox::new(&key, Payload::Bytes(b""), None, 0), 0);
            assert_eq!(table.entry(place).key(), key);
        }
    }

    fn remove(table: &mut Table, numbers: Range<u32>) {
        for key in numbers.map(u32::to_le_bytes) {
            let hash = table.hash(&key);
            assert_eq!(table.remove(hash, table.find(hash, &key).expect("it was added")).as_ref().key(), key);
            table.shrink_if_sparse();
        }
    }

    #[test]
    fn scan_returns_each_key_once_while_the_table_is_divided_and_united() {
        const PERMANENT_KEYS: u32 = 400;
        let mut table = Table::new(1, 0, true);
        add(&mut table, 0..PERMANENT_KEYS);

        let mut seen = Vec::new();
        let mut next = Some(0);
        for quarter in 1..=4_u64 {
            while let Some(position) = next.filter(|position| u64::from(*position) < quarter << 30) {
                next = table.scan(position, |entry| seen.push(u32::from_le_bytes(entry.key().try_into().unwrap())));
            }

            let grows = quarter % 2 == 1;
            if grows {
                add(&mut table, PERMANENT_KEYS..100_000)
            } else {
                remove(&mut table, PERMANENT_KEYS..100_000)
            }
            assert_eq!(table.parts.is_some(), grows);
        }

        seen.retain(|number| *number < PERMANENT_KEYS);
        seen.sort_unstable();
        assert_eq!(seen, Vec::from_iter(0..PERMANENT_KEYS));
    }

    #[test]
    fn buckets_of_a_divided_table_hold_all_entries() {
        let mut table = Table::new(1, 0, true);
        add(&mut table, 0..100_000);
        remove(&mut table, 0..90_000);
        let counted: usize = (0..table.bucket_count()).map(|at| table.bucket(at).occupied().count()).sum();
        assert_eq!((counted, table.len()), (10_000, 10_000));
        assert_eq!(table.random_location(u64::MAX).map(|place| table.entry(place).key().len()), Some(4));
    }
}
