//! A hash table that is also an array. Each member has an index, so one can be picked at random in constant time, and a
//! scan's cursor is a plain number.
//!
//! ```text
//! index:  sorted words of (hash fragment, slot)    8 bytes a member, ~0.55–0.8 full
//! slots:  entry entry entry …                      in order of insertion; removal moves the last one into the hole
//! ```

mod index;
#[cfg(test)]
mod tests;

use index::HashIndex;

use super::{bytestr::ByteStr, hashing::MemberHasher};

/// A probe distance this long indicates a hash-flooding attack. Among a billion ordinary members the longest is a few
/// hundred.
const PROBE_DISTANCE_MAX: usize = 1024;

/// An entry of the table, which is found by a byte string that it contains.
pub(crate) trait Entry {
    /// The key, which must not change while the entry is in a table.
    fn key(&self) -> &[u8];

    /// Bytes that the entry owns on the heap.
    fn heap_bytes(&self) -> usize;
}

impl Entry for ByteStr {
    #[inline]
    fn key(&self) -> &[u8] {
        self.as_bytes()
    }

    fn heap_bytes(&self) -> usize {
        Self::heap_bytes(self)
    }
}

/// Entries that are found by their key, and also by an index from 0 to `len() - 1`.
#[derive(Clone, Debug)]
pub(crate) struct IndexedTable<E> {
    slots: SegmentedVec<E>,
    index: HashIndex,
    hash: MemberHasher,
}

/// The result of a removal.
#[derive(Debug)]
pub(crate) struct Removed<E> {
    /// The entry that was removed.
    pub entry: E,
    /// Its former index.
    pub index: usize,
    /// The former index of the entry that was moved to `index`. `None` if the removed entry was the last.
    pub moved_from: Option<usize>,
}

impl<E: Entry> Default for IndexedTable<E> {
    fn default() -> Self {
        Self::new()
    }
}

impl<E: Entry> IndexedTable<E> {
    /// An empty table.
    pub(crate) fn new() -> Self {
        Self::with_capacity(0)
    }

    /// An empty table that takes `capacity` entries without growing its index.
    pub(crate) fn with_capacity(capacity: usize) -> Self {
        Self { slots: SegmentedVec::new(), index: HashIndex::with_capacity(capacity), hash: MemberHasher::default() }
    }

    /// Number of entries.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.slots.len()
    }

    /// Index of `key`.
    #[inline]
    pub(crate) fn find(&self, key: &[u8]) -> Option<usize> {
        self.find_hashed(self.hash_fragment_of(key), key)
    }

    #[inline]
    fn hash_fragment_of(&self, key: &[u8]) -> u32 {
        // Avoid `u32::MAX`, which marks a free position in the index.
        ((self.hash.hash_member(key) >> 32) as u32).min(u32::MAX - 1)
    }

    #[inline]
    fn find_hashed(&self, fragment: u32, key: &[u8]) -> Option<usize> {
        self.index.find(fragment, |slot| self.slots.get(slot).is_some_and(|entry| entry.key() == key))
    }

    /// Whether `key` is present.
    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.find(key).is_some()
    }

    /// The entry at `index`.
    #[inline]
    pub(crate) fn at(&self, index: usize) -> Option<&E> {
        self.slots.get(index)
    }

    /// The entry at `index`. Its key must not be changed.
    #[inline]
    pub(crate) fn at_mut(&mut self, index: usize) -> Option<&mut E> {
        self.slots.get_mut(index)
    }

    /// The index of `key`, and whether it is new. If there is no such entry, the one that `make` returns is inserted.
    ///
    /// # Panics
    /// If the table already holds 2³² − 1 entries.
    #[inline]
    pub(crate) fn find_or_insert_with(&mut self, key: &[u8], make: impl FnOnce() -> E) -> (usize, bool) {
        let fragment = self.hash_fragment_of(key);
        if let Some(index) = self.find_hashed(fragment, key) {
            return (index, false);
        }

        let index = self.slots.len();
        assert!(index < u32::MAX as usize, "a collection holds at most 2^32 - 1 members");
        let entry = make();
        debug_assert_eq!(entry.key(), key);
        let passed = self.index.insert(fragment, index as u32);
        self.slots.push(entry);

        if passed > PROBE_DISTANCE_MAX && self.hash == MemberHasher::Fast {
            self.switch_to_siphash();
        }
        (index, true)
    }

    /// Rebuilds the index with a hash function whose collisions cannot be chosen.
    #[cold]
    fn switch_to_siphash(&mut self) {
        self.hash = MemberHasher::Strong;
        let mut index = HashIndex::with_capacity(self.len());
        for (slot, entry) in (0..).zip(self.slots.iter()) {
            index.insert(self.hash_fragment_of(entry.key()), slot);
        }
        self.index = index;
    }

    /// Removes `key`. The last entry takes its index.
    pub(crate) fn swap_remove(&mut self, key: &[u8]) -> Option<Removed<E>> {
        self.swap_remove_at(self.find(key)?)
    }

    /// Removes the entry at `index`. The last entry takes its place.
    pub(crate) fn swap_remove_at(&mut self, index: usize) -> Option<Removed<E>> {
        let fragment = self.hash_fragment_of(self.slots.get(index)?.key());
        self.index.remove(fragment, index as u32);
        let last = self.slots.len() - 1;
        if index != last
            && let Some(moved) = self.slots.get(last)
        {
            let fragment = self.hash_fragment_of(moved.key());
            self.index.update_slot(fragment, last as u32, index as u32);
        }
        let entry = self.slots.swap_remove(index)?;
        Some(Removed { entry, index, moved_from: (index != last).then_some(last) })
    }

    /// Visits up to `count` entries (at least one), and returns the cursor for the next call. Cursor 0 starts a scan,
    /// and is returned at its end.
    ///
    /// The cursor is the number of entries that remain. Entries are visited from the last to the first. A removal moves
    /// the last entry to a lower index, so an entry may be visited twice, but one that exists from the first call to
    /// the last is never missed.
    pub(crate) fn scan(&self, cursor: u64, count: usize, mut visit: impl FnMut(usize, &E)) -> u64 {
        let len = self.len();
        let from = if cursor == 0 { len } else { usize::try_from(cursor).unwrap_or(len).min(len) };
        let to = from.saturating_sub(count.max(1));
        for index in (to..from).rev() {
            if let Some(entry) = self.at(index) {
                visit(index, entry);
            }
        }
        to as u64
    }

    /// Heap bytes owned. Exact for small tables. For large ones the entries' share is estimated from a sample.
    pub(crate) fn memory_usage(&self) -> usize {
        let stride = (self.len() / MEMORY_SAMPLE_LEN).max(1);
        let sample = (0..self.len()).step_by(stride).filter_map(|index| self.at(index));
        let (count, bytes) = sample.fold((0, 0), |(count, bytes), entry| (count + 1, bytes + entry.heap_bytes()));
        let inside = bytes * self.len() / count.max(1);
        self.slots.memory_usage() + self.index.memory_usage() + inside
    }
}

/// The number of entries that `memory_usage` samples: enough for a good mean, few enough for a short pause.
const MEMORY_SAMPLE_LEN: usize = 512;

/// The base-2 logarithm of the number of entries in a piece.
const PIECE_BITS: usize = 10;
const ENTRIES_PER_PIECE: usize = 1 << PIECE_BITS;

/// An array in pieces of fixed size. Growing never copies more than one piece, and at most one piece is partly unused.
#[derive(Clone, Debug)]
struct SegmentedVec<T> {
    /// All pieces but the last are full; none is empty.
    pieces: Vec<Vec<T>>,
}

impl<T> SegmentedVec<T> {
    const fn new() -> Self {
        Self { pieces: Vec::new() }
    }

    #[inline]
    fn len(&self) -> usize {
        self.pieces.last().map_or(0, |last| ((self.pieces.len() - 1) << PIECE_BITS) + last.len())
    }

    #[inline]
    fn get(&self, index: usize) -> Option<&T> {
        self.pieces.get(index >> PIECE_BITS)?.get(index % ENTRIES_PER_PIECE)
    }

    #[inline]
    fn get_mut(&mut self, index: usize) -> Option<&mut T> {
        self.pieces.get_mut(index >> PIECE_BITS)?.get_mut(index % ENTRIES_PER_PIECE)
    }

    #[inline]
    fn push(&mut self, value: T) {
        match self.pieces.last_mut() {
            Some(last) if last.len() < ENTRIES_PER_PIECE => {
                if last.len() == last.capacity() {
                    last.reserve_exact((last.len() / 2).clamp(1, ENTRIES_PER_PIECE - last.len()));
                }
                last.push(value);
            }
            _ => {
                // Start with room for one entry: even a hash with a single field is a table if that field has a TTL.
                let first_room = if self.pieces.is_empty() { 1 } else { ENTRIES_PER_PIECE / 8 };
                self.pieces.reserve_exact(usize::from(self.pieces.is_empty()));
                let mut piece = Vec::with_capacity(first_room);
                piece.push(value);
                self.pieces.push(piece);
            }
        }
    }

    fn pop(&mut self) -> Option<T> {
        let last = self.pieces.last_mut()?;
        let value = last.pop();
        if last.is_empty() {
            self.pieces.pop();
        }
        value
    }

    /// Removes the entry at `index` and moves the last one there.
    fn swap_remove(&mut self, index: usize) -> Option<T> {
        if index >= self.len() {
            return None;
        }
        let last = self.pop()?;
        match self.get_mut(index) {
            Some(place) => Some(std::mem::replace(place, last)),
            None => Some(last),
        }
    }

    fn iter(&self) -> impl Iterator<Item = &T> {
        self.pieces.iter().flatten()
    }

    fn memory_usage(&self) -> usize {
        let pieces: usize = self.pieces.iter().map(|piece| piece.capacity() * size_of::<T>()).sum();
        pieces + self.pieces.capacity() * size_of::<Vec<T>>()
    }
}
