//! One array of a table: open addressing over cache-line buckets.
//!
//! A key's home bucket is `hash_high × buckets / 2³²`, so the buckets are in hash order. This has two advantages. A
//! table can have any size, so it grows by a quarter instead of doubling, which wastes little memory. And a scan's
//! cursor is a position in the space of hashes, which stays valid when the table is resized.
//!
//! If an entry's home bucket is full, the entry goes to the next bucket with room. Each bucket that it has passed
//! counts it as an overflow. Removing the entry decrements these counts, so there are no tombstones. (After F14, but
//! with linear probing, because the CPU has usually loaded the next line already.)
//!
//! **Crowding.** Keys that are loaded or deleted in hash order cover only a part of the hashes for a while. An array
//! that is sized by their number has too few buckets in that part, and each operation would probe most of the entries.
//! So such an array grows early, and shrinks late.
//!
//! **Reads without the lock.** The prefetch pass of a batch reads buckets without the shard's lock. For that, each
//! shard publishes the array of its main table in one word ([`TablePrefetchHint`]). What is read there is only ever
//! prefetched. After a resize, the new array is published first, and then the old one is freed through crossbeam's
//! epochs.
#![allow(unsafe_code)]

use std::{
    ptr::{self, NonNull},
    sync::atomic::Ordering,
};

use crate::{
    bucket::{Bucket, LANES},
    entry::{EntryBox, EntryRef},
    prefetch::prefetch_read,
    sync::{self, AtomicU64},
};

/// Load factors are fixed-point numbers, in which this value means 100 % full.
const LOAD_FACTOR_SCALE: usize = 16 * crate::SHARDS;

/// A table with at most this many entries may shrink even if they crowd into a few buckets. Probing this many entries
/// is quick, even if all have the same home bucket.
const HARMLESS_CROWD_LEN_MAX: usize = 1024;

/// The position of an entry. Valid until the next insertion or removal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Location {
    pub(crate) bucket: usize,
    pub(crate) lane: usize,
}

#[repr(C)]
pub(crate) struct BucketArray {
    buckets: Box<[Bucket]>,
    size: SizeClass,
    len: usize,
    /// The table grows beyond this many entries.
    len_max: usize,
    /// The array from before a resize. It is kept because other threads may prefetch from it, without the lock, until
    /// the new array's address is stored in the [`TablePrefetchHint`].
    replaced: Box<[Bucket]>,
    /// The load factor at which this table grows, in parts of `LOAD_FACTOR_SCALE`. It differs between tables, so that
    /// they do not all grow at the same moment.
    load_max: u32,
    /// The number of upper hash bits that select this array among the parts of a table. 0: the table is not divided.
    part_bits: u32,
    pub(super) seed: u64,
}

/// A table's number of buckets, encoded in one byte so that it fits next to the array's address. The sizes are 1 to 4,
/// and then four steps per doubling: 4, 5, 6, 7, 8, 10, 12, 14, 16 and so on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SizeClass(u8);

impl SizeClass {
    /// The smallest class with room for `buckets` buckets.
    fn for_buckets(buckets: usize) -> Self {
        (0..=u8::MAX >> 1).map(Self).find(|class| class.bucket_count() >= buckets).unwrap_or(Self(u8::MAX >> 1))
    }

    const fn bucket_count(self) -> usize {
        if self.0 < 4 { self.0 as usize + 1 } else { (4 + (self.0 as usize & 3)) << (self.0 as usize / 4 - 1) }
    }
}

impl BucketArray {
    /// An empty table. `stagger` may be any number. It varies the load factor at which tables grow.
    pub(crate) fn new(seed: u64, stagger: u32) -> Self {
        // The maximum load factor is between 14/16 and 15/16. It differs by shard, so tables do not all grow at once.
        let load_max = (LOAD_FACTOR_SCALE / 16 * 14 + stagger as usize % (LOAD_FACTOR_SCALE / 16)) as u32;
        Self::with_size(SizeClass(0), seed, load_max)
    }

    /// An empty array with the same hash function, as the part `index` of a table with `1 << part_bits` parts.
    pub(super) fn new_empty_part(&self, part_bits: u32, index: u32) -> Self {
        let mut part = Self::new(self.seed, index);
        part.part_bits = part_bits;
        part
    }

    fn with_size(size: SizeClass, seed: u64, load_max: u32) -> Self {
        let slots = size.bucket_count() * LANES;
        Self {
            buckets: (0..size.bucket_count()).map(|_| Bucket::default()).collect(),
            replaced: Box::default(),
            size,
            len: 0,
            // Every table keeps at least one lane (the place of one entry) empty. Except in the smallest tables, the
            // load factor already ensures that.
            len_max: (slots * load_max as usize / LOAD_FACTOR_SCALE).min(slots - 1),
            load_max,
            part_bits: 0,
            seed,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn bucket_count(&self) -> usize {
        self.buckets.len()
    }

    /// Heap bytes of the bucket array.
    pub(crate) fn memory_usage(&self) -> usize {
        self.buckets.len() * size_of::<Bucket>()
    }

    #[inline]
    pub(crate) fn hash(&self, key: &[u8]) -> u64 {
        hash_within_part(hash_key(key, self.seed), self.part_bits)
    }

    /// The position of `key`, whose hash is `hash`.
    #[inline]
    pub(crate) fn find(&self, hash: u64, key: &[u8]) -> Option<Location> {
        let tag = Bucket::tag_of(hash);
        let mut at = home_bucket_index(hash, self.buckets.len());
        for _ in 0..self.buckets.len() {
            let bucket = &self.buckets[at];
            for lane in bucket.matches(tag) {
                let place = Location { bucket: at, lane };
                // Prefetch the entry's second cache line, too, because the value usually reaches into it.
                prefetch_read(bucket.address(lane) + 64);
                if self.entry(place).key() == key {
                    return Some(place);
                }
            }

            if !bucket.overflowed() {
                return None;
            }
            at = self.next_bucket_index(at);
        }
        None
    }

    /// Finds an entry from `hash` alone, without comparing keys: by its home bucket and its tag (one byte of the hash).
    /// Considers only entries whose eviction state contains the bits of `mark`.
    pub(crate) fn find_by_tag_and_meta(&self, hash: u64, mark: u8) -> Option<Location> {
        self.find_by_tag(hash, |place| self.buckets[place.bucket].meta(place.lane) & mark == mark)
    }

    /// Finds an entry whose key has this hash.
    pub(crate) fn find_by_hash(&self, hash: u64) -> Option<Location> {
        self.find_by_tag(hash, |place| self.hash(self.entry(place).key()) == hash)
    }

    #[inline]
    fn find_by_tag(&self, hash: u64, is_wanted: impl Fn(Location) -> bool) -> Option<Location> {
        let mut at = home_bucket_index(hash, self.buckets.len());
        for _ in 0..self.buckets.len() {
            let bucket = &self.buckets[at];
            let mut places = bucket.matches(Bucket::tag_of(hash)).map(|lane| Location { bucket: at, lane });
            if let Some(place) = places.find(|&place| is_wanted(place)) {
                return Some(place);
            }

            if !bucket.overflowed() {
                return None;
            }
            at = self.next_bucket_index(at);
        }
        None
    }

    #[inline]
    pub(crate) fn bucket(&self, index: usize) -> &Bucket {
        &self.buckets[index]
    }

    /// The entry at an occupied position.
    #[inline]
    pub(crate) fn entry(&self, place: Location) -> EntryRef<'_> {
        // SAFETY: an occupied lane holds the address of an entry that this table owns; it is freed or changed only
        // through `&mut self`, which the returned borrow excludes.
        unsafe { EntryRef::from_raw(self.entry_ptr(place)) }
    }

    /// Changes the entry at an occupied position. `change` may return another entry with the same key.
    pub(crate) fn update<R>(&mut self, place: Location, change: impl FnOnce(EntryBox) -> (EntryBox, R)) -> R {
        let block = self.entry_ptr(place);
        let bucket = &self.buckets[place.bucket];
        let tag = bucket.tag(place.lane);
        let meta = bucket.meta(place.lane);
        bucket.clear(place.lane);
        // SAFETY: the lane held the address of an entry that this table owned. The lane is empty now, so the entry has
        // no other owner, and a panic in `change` cannot leave a dangling address.
        let owned = unsafe { EntryBox::from_raw(block) };
        let (owned, result) = change(owned);
        bucket.set(place.lane, tag, expose_address(owned.into_raw()), meta);
        result
    }

    /// The entry at an occupied position, for changes in place.
    #[inline]
    pub(crate) fn entry_mut(&mut self, place: Location) -> EntryGuard<'_> {
        // SAFETY: the guard borrows the table mutably, so nothing else reaches the entry. The guard never drops the
        // entry.
        let entry = std::mem::ManuallyDrop::new(unsafe { EntryBox::from_raw(self.entry_ptr(place)) });
        EntryGuard { entry, table: std::marker::PhantomData }
    }

    /// Replaces the entry at an occupied position by another with the same key, and returns the old one.
    pub(crate) fn replace(&mut self, place: Location, entry: EntryBox) -> EntryBox {
        // SAFETY: the old entry leaves the table before the new address is stored.
        let old = unsafe { EntryBox::from_raw(self.entry_ptr(place)) };
        self.buckets[place.bucket].set_address(place.lane, expose_address(entry.into_raw()));
        old
    }

    /// Adds an entry whose key is not in the table. Grows the table if it is full.
    pub(crate) fn insert(&mut self, hash: u64, entry: EntryBox, meta: u8) -> Location {
        if self.len >= self.len_max {
            self.resize(SizeClass(self.size.0 + 1));
        }

        let mut at = home_bucket_index(hash, self.buckets.len());
        loop {
            let bucket = &self.buckets[at];
            if let Some(lane) = bucket.empty_lane() {
                bucket.set(lane, Bucket::tag_of(hash), expose_address(entry.into_raw()), meta);
                self.len += 1;
                return Location { bucket: at, lane };
            }
            bucket.increment_overflow();
            at = self.next_bucket_index(at);
        }
    }

    /// Makes room for `len` entries.
    pub(super) fn reserve(&mut self, len: usize) {
        if len > self.len_max {
            self.resize(SizeClass::for_buckets(len * LOAD_FACTOR_SCALE / self.load_max as usize / LANES + 1));
        }
    }

    /// Grows by one size class if the home bucket of `hash` is crowded.
    pub(super) fn grow_if_crowded(&mut self, hash: u64) {
        /// Growth stops at this much capacity per entry, because keys with equal hashes stay crowded at any size.
        const ROOM_PER_ENTRY_MAX: usize = 4096;
        let home = &self.buckets[home_bucket_index(hash, self.buckets.len())];
        if home.is_overflow_saturated() && self.len_max < self.len * ROOM_PER_ENTRY_MAX {
            self.resize(SizeClass(self.size.0 + 1));
        }
    }

    /// Removes the entry at an occupied position.
    pub(crate) fn remove(&mut self, hash: u64, place: Location) -> EntryBox {
        // SAFETY: the lane is cleared at once, so the address is owned by the returned box alone.
        let owned = unsafe { EntryBox::from_raw(self.entry_ptr(place)) };
        self.buckets[place.bucket].clear(place.lane);
        let mut at = home_bucket_index(hash, self.buckets.len());
        while at != place.bucket {
            self.buckets[at].decrement_overflow();
            at = self.next_bucket_index(at);
        }
        self.len -= 1;
        owned
    }

    /// Removes all entries, and passes each to `take` with its eviction state.
    pub(super) fn drain(&mut self, mut take: impl FnMut(EntryBox, u8)) {
        for bucket in 0..self.buckets.len() {
            for lane in self.buckets[bucket].occupied() {
                let place = Location { bucket, lane };
                let meta = self.buckets[bucket].meta(lane);
                take(self.remove(self.hash(self.entry(place).key()), place), meta);
            }
        }
    }

    /// Shrinks the table if it is far too large for its entries.
    pub(crate) fn shrink_if_sparse(&mut self) {
        if self.size.0 > 0 && self.len * 2 < self.len_max {
            let slots_wanted = (self.len + 1) * LOAD_FACTOR_SCALE / self.load_max as usize * 5 / 4;
            let size = SizeClass::for_buckets(slots_wanted / LANES + 1);
            if size < self.size && (self.len <= HARMLESS_CROWD_LEN_MAX || !self.has_dense_end()) {
                self.resize(size);
            }
        }
    }

    /// Whether the last or the first buckets are much fuller than the average, as they are while keys are deleted or
    /// added in hash order.
    #[cold]
    fn has_dense_end(&self) -> bool {
        const END_BUCKETS: usize = 64;
        /// The first or last buckets may hold this many extra entries by chance, however low the average is.
        const TOLERATED_EXTRA_ENTRIES: usize = 20;
        // Tolerate a quarter more entries than the average, because a shrunken array has that much spare room.
        let len_max = self.len * END_BUCKETS / self.buckets.len() * 5 / 4 + TOLERATED_EXTRA_ENTRIES;
        let mut ends = self.buckets.rchunks(END_BUCKETS).take(1).chain(self.buckets.chunks(END_BUCKETS).take(1));
        ends.any(|end| end.iter().map(|bucket| bucket.occupied().count()).sum::<usize>() > len_max)
    }

    /// Calls `visit` for the entries of one bucket whose hash is at or after `position`, and returns the next position.
    /// `None` at the end of the table.
    pub(crate) fn scan(&self, position: u32, mut visit: impl FnMut(EntryRef<'_>)) -> Option<u32> {
        /// Entries are prefetched this many buckets ahead, because each key must be read.
        const PREFETCH_AHEAD_BUCKETS: usize = 2;

        let count = self.buckets.len();
        let home_bucket = home_bucket_index(u64::from(position) << 32, count);
        if let Some(bucket) = self.buckets.get(home_bucket + PREFETCH_AHEAD_BUCKETS) {
            bucket.occupied().for_each(|lane| prefetch_read(bucket.address(lane)));
        }

        let mut at = home_bucket;
        for _ in 0..count {
            let bucket = &self.buckets[at];
            for lane in bucket.occupied() {
                let entry = self.entry(Location { bucket: at, lane });
                let hash = self.hash(entry.key());
                if home_bucket_index(hash, count) == home_bucket && (hash >> 32) as u32 >= position {
                    visit(entry);
                }
            }

            if !bucket.overflowed() {
                break;
            }
            at = self.next_bucket_index(at);
        }

        let next = ((home_bucket as u64 + 1) << 32).div_ceil(count as u64);
        u32::try_from(next).ok()
    }

    /// An entry that is chosen by a random number. All entries have nearly the same probability.
    pub(crate) fn random_location(&self, random: u64) -> Option<Location> {
        if self.len == 0 {
            return None;
        }

        let mut at = home_bucket_index(random, self.buckets.len());
        loop {
            let occupied = self.buckets[at].occupied();
            let count = occupied.count();
            if count > 0 {
                let lane = occupied.into_iter().nth(random as u32 as usize % count)?;
                return Some(Location { bucket: at, lane });
            }
            at = self.next_bucket_index(at);
        }
    }

    /// The array's address and size for [`TablePrefetchHint`].
    pub(crate) fn packed_address_and_size(&self) -> u64 {
        let address = self.buckets.as_ptr().expose_provenance() as u64;
        address | u64::from(self.size.0) << 48
    }

    fn next_bucket_index(&self, at: usize) -> usize {
        if at + 1 == self.buckets.len() { 0 } else { at + 1 }
    }

    #[inline]
    fn entry_ptr(&self, place: Location) -> NonNull<u8> {
        let address = self.buckets[place.bucket].address(place.lane);
        NonNull::new(ptr::with_exposed_provenance_mut(address)).expect("an occupied lane")
    }

    /// Moves all entries to an array of another size. Entries are prefetched some buckets ahead, because each key must
    /// be read to compute its new home.
    fn resize(&mut self, size: SizeClass) {
        const PREFETCH_AHEAD_BUCKETS: usize = 4;

        let mut grown = Self::with_size(size, self.seed, self.load_max);
        for at in 0..self.buckets.len() {
            if let Some(bucket) = self.buckets.get(at + PREFETCH_AHEAD_BUCKETS) {
                bucket.occupied().for_each(|lane| prefetch_read(bucket.address(lane)));
            }

            let bucket = &self.buckets[at];
            for lane in bucket.occupied() {
                let place = Location { bucket: at, lane };
                let hash = self.hash(self.entry(place).key());
                // SAFETY: each entry moves once; the old array is emptied of ownership below without dropping entries.
                let owned = unsafe { EntryBox::from_raw(self.entry_ptr(place)) };
                grown.insert(hash, owned, bucket.meta(lane));
            }
        }

        self.len = grown.len;
        self.len_max = grown.len_max;
        self.size = grown.size;
        grown.len = 0;

        let old = std::mem::replace(&mut self.buckets, std::mem::take(&mut grown.buckets));
        if self.part_bits > 0 {
            // Free the old array at once. Lock-free prefetching never reads the arrays of a divided table.
            drop(old);
        } else if self.replaced.is_empty() {
            self.replaced = old;
        } else {
            // The `TablePrefetchHint` was not updated after an earlier resize, so it may still point to `replaced`,
            // which must stay. It never pointed to `old`, so `old` need not be kept.
            free_after_epoch(old);
        }
    }
}

impl Drop for BucketArray {
    fn drop(&mut self) {
        for at in 0..self.buckets.len() {
            for lane in self.buckets[at].occupied() {
                // SAFETY: the table owns the entries of its occupied lanes and is going away itself.
                drop(unsafe { EntryBox::from_raw(self.entry_ptr(Location { bucket: at, lane })) });
            }
        }
        if self.part_bits == 0 {
            free_after_epoch(std::mem::take(&mut self.buckets));
            free_after_epoch(std::mem::take(&mut self.replaced));
        }
    }
}

/// A mutably borrowed entry. It stays in the table.
pub(crate) struct EntryGuard<'t> {
    entry: std::mem::ManuallyDrop<EntryBox>,
    table: std::marker::PhantomData<&'t mut BucketArray>,
}

impl std::ops::Deref for EntryGuard<'_> {
    type Target = EntryBox;
    fn deref(&self) -> &EntryBox {
        &self.entry
    }
}

impl<'t> EntryGuard<'t> {
    /// Converts the guard into a mutable reference to the entry's collection.
    pub(crate) fn into_object_mut(mut self) -> Option<&'t mut crate::object::Object> {
        // SAFETY: the object lives in the entry's block, which the table (borrowed mutably for 't) keeps.
        self.entry.object_mut().map(|object| unsafe { &mut *ptr::from_mut(object) })
    }

    /// Converts the guard into a mutable reference to the bytes of the entry's string.
    pub(crate) fn into_bytes_mut(mut self) -> Option<&'t mut [u8]> {
        // SAFETY: the bytes live in the entry's block or in its vector, which the table (borrowed for 't) keeps.
        unsafe {
            if let Some(bytes) = self.entry.embedded_mut() {
                return Some(&mut *ptr::from_mut(bytes));
            }
            self.entry.long_string_mut().map(|bytes| &mut *ptr::from_mut(bytes.as_mut_slice()))
        }
    }
}

impl std::ops::DerefMut for EntryGuard<'_> {
    fn deref_mut(&mut self) -> &mut EntryBox {
        &mut self.entry
    }
}

/// The address of a shard's main table. The prefetch pass reads it without the shard's lock.
#[derive(Default)]
pub(crate) struct TablePrefetchHint(AtomicU64);

impl TablePrefetchHint {
    /// Points prefetching threads to the table's current array, and frees the previous one once they are done with it.
    #[inline]
    pub(crate) fn publish(&self, table: &mut BucketArray) {
        let hint = table.packed_address_and_size();
        if self.0.load(Ordering::Relaxed) != hint {
            self.0.store(hint, Ordering::Release);
            free_after_epoch(std::mem::take(&mut table.replaced));
        }
    }

    /// Prefetches the home bucket of `hash`, and the next one, to which entries overflow.
    #[inline]
    pub(crate) fn prefetch_bucket(&self, hash: u64) {
        if let Some((array, count)) = self.address_and_bucket_count() {
            let address = array + home_bucket_index(hash, count) * size_of::<Bucket>();
            prefetch_read(address);
            prefetch_read(address + size_of::<Bucket>());
        }
    }

    /// Prefetches the entries with a matching tag in the home bucket of `hash` or the next one.
    ///
    /// `_pinned` keeps the array from being freed during the call.
    #[inline]
    pub(crate) fn prefetch_entry(&self, hash: u64, _pinned: &sync::Guard) {
        let Some((array, count)) = self.address_and_bucket_count() else { return };
        let at = home_bucket_index(hash, count);

        // SAFETY: the table published the array with its length. A replaced array is freed only when all threads that
        // were pinned at that time have unpinned, and this thread is pinned. The array's fields are atomics. Addresses
        // that are read here are only prefetched.
        let buckets = unsafe { std::slice::from_raw_parts(ptr::with_exposed_provenance::<Bucket>(array), count) };
        for bucket in &buckets[at..(at + 2).min(count)] {
            let mut has_match = false;
            for lane in bucket.matches(Bucket::tag_of(hash)) {
                let address = bucket.address(lane);
                prefetch_read(address);
                prefetch_read(address.wrapping_add(64));
                has_match = true;
            }
            if has_match || !bucket.overflowed() {
                return;
            }
        }
    }

    #[inline]
    fn address_and_bucket_count(&self) -> Option<(usize, usize)> {
        let hint = self.0.load(Ordering::Acquire);
        (hint != 0).then(|| ((hint & ((1 << 48) - 1)) as usize, SizeClass((hint >> 48) as u8).bucket_count()))
    }
}

/// Frees a bucket array when no thread can read it any more for a prefetch. Its entries must have been moved.
fn free_after_epoch(buckets: Box<[Bucket]>) {
    if buckets.is_empty() {
        return;
    }
    let pinned = sync::pin();
    // SAFETY: the array is no longer published (the shard publishes the new one first, and retires a table only after
    // it has put another in its place), so only threads that were pinned before this call can still read it.
    unsafe { pinned.defer_unchecked(move || drop(buckets)) };
    pinned.flush();
}

#[inline]
fn home_bucket_index(hash: u64, buckets: usize) -> usize {
    (((hash >> 32) * buckets as u64) >> 32) as usize
}

/// Shifts out the top `part_bits`, which select one array of a divided table. The hash's lower 32 bits are unchanged.
#[inline]
pub(super) fn hash_within_part(hash: u64, part_bits: u32) -> u64 {
    (hash >> 32) << (32 + part_bits) | hash & u64::from(u32::MAX)
}

fn expose_address(block: NonNull<u8>) -> usize {
    block.as_ptr().expose_provenance()
}

/// The hash of a key under the store's seed (XXH3, 64 bits).
#[inline]
pub(crate) fn hash_key(key: &[u8], seed: u64) -> u64 {
    xxhash_rust::xxh3::xxh3_64_with_seed(key, seed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::Payload;

    #[test]
    fn large_tables_of_different_shards_grow_at_different_lengths() {
        let len_max = |shard| {
            BucketArray::with_size(SizeClass::for_buckets(2000), 1, BucketArray::new(1, shard).load_max).len_max
        };
        assert!((0..crate::SHARDS as u32).map(len_max).is_sorted_by(|a, b| a < b));
    }

    fn keys_in_hash_order() -> Vec<(u64, [u8; 4])> {
        let mut keys: Vec<_> = (0..20_000).map(u32::to_le_bytes).map(|key| (hash_key(&key, 1), key)).collect();
        keys.sort_unstable();
        keys
    }

    fn load(table: &mut BucketArray, hash: u64, key: &[u8]) -> Location {
        table.grow_if_crowded(hash);
        table.insert(hash, EntryBox::new(key, Payload::Bytes(b""), None, 0), 0)
    }

    fn assert_near_home(table: &BucketArray, hash: u64, place: Location) {
        let count = table.bucket_count();
        let distance = (place.bucket + count - home_bucket_index(hash, count)) % count;
        assert!(distance * LANES <= HARMLESS_CROWD_LEN_MAX, "{distance} buckets from home with {} entries", table.len);
    }

    #[test]
    fn keys_that_are_loaded_in_hash_order_stay_near_their_home() {
        let mut table = BucketArray::new(1, 0);
        for (hash, key) in keys_in_hash_order() {
            let place = load(&mut table, hash, &key);
            assert_near_home(&table, hash, place);
        }
        assert!(table.len_max < table.len * 3 / 2);
    }

    #[test]
    fn keys_that_are_deleted_in_hash_order_stay_near_their_home() {
        let ascending = keys_in_hash_order();
        for order in [ascending.clone(), ascending.iter().copied().rev().collect()] {
            let mut table = BucketArray::new(1, 0);
            table.reserve(order.len());
            for (hash, key) in &ascending {
                load(&mut table, *hash, key);
            }

            for (hash, key) in order {
                let place = table.find(hash, &key).expect("it was added");
                assert_near_home(&table, hash, place);
                drop(table.remove(hash, place));
                table.shrink_if_sparse();
            }
            assert_eq!(table.bucket_count(), 1);
        }
    }

    #[test]
    fn evenly_filled_table_shrinks_at_once() {
        let mut table = BucketArray::new(1, 0);
        table.reserve(200_000);
        for (hash, key) in keys_in_hash_order() {
            load(&mut table, hash, &key);
        }
        table.shrink_if_sparse();
        assert!(table.len_max < table.len * 2);
    }

    #[test]
    fn published_array_is_kept_until_the_next_publication() {
        let mut table = BucketArray::new(1, 0);
        let hint = TablePrefetchHint::default();
        hint.publish(&mut table);
        let (published, count) = hint.address_and_bucket_count().expect("a published array");
        for number in 0..1000_u32 {
            let key = number.to_le_bytes();
            table.insert(hash_key(&key, 1), EntryBox::new(&key, Payload::Bytes(b""), None, 0), 0);
        }
        assert!(table.bucket_count() > 4 * count);
        assert_eq!(table.replaced.as_ptr().addr(), published);
        hint.publish(&mut table);
        assert!(table.replaced.is_empty());
    }
}
