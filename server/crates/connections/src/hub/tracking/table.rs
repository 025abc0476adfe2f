//! Records which clients may have cached which keys.

use std::{
    hash::BuildHasher,
    sync::atomic::{AtomicU64, AtomicUsize, Ordering},
};

use crossbeam_utils::CachePadded;
use parking_lot::Mutex;
use rondache_store::types::hashing::{KeyedHashBuilder, KeyedMap};

/// The number of separately locked partitions of the table, a power of two. It is large, so that threads seldom contend
/// and scanning one partition is quick.
pub(super) const PARTITION_COUNT: usize = 256;

/// The byte budget for all key names is this times `tracking-table-max-keys`, but at least [`KEY_BYTES_BUDGET_MIN`].
const BUDGET_BYTES_PER_KEY: usize = 128;
const KEY_BYTES_BUDGET_MIN: usize = 16 * 1024 * 1024;

type Partition = KeyedMap<Box<[u8]>, Vec<Reader>>;

/// A client that has read a key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reader {
    pub(super) id: u64,
    /// The table's generation at the client's first read since its last invalidation, or [`INVALIDATED`].
    generation: u64,
}

/// Marks a reader that has had an invalidation, and stays in the table for the key's next change. Sweeps skip it.
const INVALIDATED: u64 = u64::MAX;

/// Recorded keys, with the ids of the clients that have read them.
///
/// Not a concurrent map, because a full table must be able to remove arbitrary keys. Bound: `tracking-table-max-keys`,
/// which [`super::Tracking`] enforces.
#[derive(Debug)]
pub(super) struct Table {
    parts: Box<[CachePadded<Mutex<Partition>>]>,
    keys: AtomicUsize,
    items: AtomicUsize,
    /// The sum of the keys' lengths.
    bytes: AtomicUsize,
    /// Counts the times that changes were missed. Reads of earlier generations may be stale.
    generation: AtomicU64,
}

impl Default for Table {
    fn default() -> Self {
        Self {
            parts: (0..PARTITION_COUNT).map(|_| CachePadded::default()).collect(),
            keys: AtomicUsize::new(0),
            items: AtomicUsize::new(0),
            bytes: AtomicUsize::new(0),
            generation: AtomicU64::new(0),
        }
    }
}

impl Table {
    fn partition_of(&self, key: &[u8]) -> &Mutex<Partition> {
        // Choose the part by the middle bits of the hash, because the part's own map uses the low bits.
        &self.parts[(KeyedHashBuilder.hash_one(key) >> 32) as usize % PARTITION_COUNT]
    }

    /// Records that a client has read a key.
    pub(super) fn insert(&self, key: &[u8], client_id: u64) {
        let mut part = self.partition_of(key).lock();
        let reader = Reader { id: client_id, generation: self.generation.load(Ordering::Relaxed) };

        match part.get_mut(key) {
            Some(readers) => {
                if let Some(known) = readers.iter_mut().find(|known| known.id == client_id) {
                    // The older read still counts: it may have been of another field or database.
                    known.generation = known.generation.min(reader.generation);
                    return;
                }
                readers.push(reader);
            }
            None => {
                part.insert(key.into(), vec![reader]);
                self.keys.fetch_add(1, Ordering::Relaxed);
                self.bytes.fetch_add(key.len(), Ordering::Relaxed);
            }
        }
        self.items.fetch_add(1, Ordering::Relaxed);
    }

    /// Removes a key, and returns its readers. `None`: the key was not recorded.
    pub(super) fn remove(&self, key: &[u8]) -> Option<Vec<Reader>> {
        if self.keys.load(Ordering::Relaxed) == 0 {
            return None;
        }
        let readers = self.partition_of(key).lock().remove(key)?;
        self.subtract_from_counters(Some(key), readers.len());
        Some(readers)
    }

    /// Like [`Table::remove`], but a reader stays in the table if this is the first invalidation since its read.
    pub(super) fn remove_or_keep_once(&self, key: &[u8]) -> Option<Vec<Reader>> {
        if self.key_count() == 0 {
            return None;
        }

        let mut part = self.partition_of(key).lock();
        let kept = part.get_mut(key)?;
        let readers = kept.clone();
        kept.retain_mut(|reader| std::mem::replace(&mut reader.generation, INVALIDATED) != INVALIDATED);

        self.subtract_from_counters(kept.is_empty().then_some(key), readers.len() - kept.len());
        if kept.is_empty() {
            part.remove(key);
        }
        Some(readers)
    }

    /// Makes [`Table::sweep_partition`] treat all reads so far as stale.
    pub(super) fn begin_generation(&self) {
        self.generation.fetch_add(1, Ordering::Relaxed);
    }

    /// Calls `invalidate` with the client and the key of each stale read in a partition. If it returns `false`, the
    /// read stays stale. Returns the partition's number of pairs of a key and a client.
    pub(super) fn sweep_partition(&self, index: usize, mut invalidate: impl FnMut(u64, &[u8]) -> bool) -> usize {
        let generation = self.generation.load(Ordering::Relaxed);
        let mut pair_count = 0;

        for (key, readers) in self.parts[index].lock().iter_mut() {
            pair_count += readers.len();
            for reader in readers {
                if reader.generation < generation && invalidate(reader.id, key) {
                    reader.generation = INVALIDATED;
                }
            }
        }
        pair_count
    }

    /// Removes an arbitrary key, searching the parts from index `from`. Returns the key and its readers, or `None`
    /// if the table is empty.
    pub(super) fn remove_any(&self, from: usize) -> Option<(Box<[u8]>, Vec<Reader>)> {
        for offset in 0..PARTITION_COUNT {
            let mut part = self.parts[(from + offset) % PARTITION_COUNT].lock();
            let Some(key) = part.keys().next().cloned() else { continue };
            let readers = part.remove(&key)?;
            self.subtract_from_counters(Some(&key), readers.len());
            return Some((key, readers));
        }
        None
    }

    /// Removes the clients for which `is_live` returns false, part by part.
    pub(super) fn retain_clients(&self, is_live: impl Fn(u64) -> bool) {
        for part in &self.parts {
            let mut part = part.lock();
            part.retain(|key, readers| {
                let before = readers.len();
                readers.retain(|reader| is_live(reader.id));
                self.subtract_from_counters(readers.is_empty().then_some(key), before - readers.len());
                !readers.is_empty()
            });
            part.shrink_to_fit();
        }
    }

    /// Removes everything.
    pub(super) fn clear(&self) {
        for part in &self.parts {
            let part = std::mem::take(&mut *part.lock());
            part.iter().for_each(|(key, readers)| self.subtract_from_counters(Some(key), readers.len()));
        }
    }

    fn subtract_from_counters(&self, key: Option<&[u8]>, items: usize) {
        if let Some(key) = key {
            self.keys.fetch_sub(1, Ordering::Relaxed);
            self.bytes.fetch_sub(key.len(), Ordering::Relaxed);
        }
        self.items.fetch_sub(items, Ordering::Relaxed);
    }

    /// The number of keys.
    pub(super) fn key_count(&self) -> usize {
        self.keys.load(Ordering::Relaxed)
    }

    /// Whether the table has more than `keys_max` keys, or their names exceed the byte budget for `keys_max` keys.
    pub(super) fn exceeds(&self, keys_max: usize) -> bool {
        let bytes_max = keys_max.saturating_mul(BUDGET_BYTES_PER_KEY).max(KEY_BYTES_BUDGET_MIN);
        self.key_count() > keys_max || self.bytes.load(Ordering::Relaxed) > bytes_max
    }

    /// The number of pairs of a key and a client.
    pub(super) fn key_client_pair_count(&self) -> usize {
        self.items.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(readers: Vec<Reader>) -> Vec<u64> {
        readers.iter().map(|reader| reader.id).collect()
    }

    #[test]
    fn sweep_invalidates_each_earlier_read_once() {
        let table = Table::default();
        table.insert(b"k", 1);
        table.begin_generation();
        table.insert(b"k", 1);
        table.insert(b"k", 2);

        let mut invalidated = Vec::new();
        for index in (0..PARTITION_COUNT).chain(0..PARTITION_COUNT) {
            table.sweep_partition(index, |id, _| {
                invalidated.push(id);
                true
            });
        }

        assert_eq!(invalidated, [1]);
        assert_eq!(table.remove(b"k").map(ids), Some(vec![1, 2]));
    }

    #[test]
    fn key_is_recorded_once_per_client() {
        let table = Table::default();
        table.insert(b"k", 1);
        table.insert(b"k", 1);
        table.insert(b"k", 2);
        assert_eq!((table.key_count(), table.key_client_pair_count()), (1, 2));
        assert_eq!(table.remove(b"k").map(ids), Some(vec![1, 2]));
        assert_eq!(table.remove(b"k").map(ids), None);
        assert_eq!((table.key_count(), table.key_client_pair_count()), (0, 0));
    }

    #[test]
    fn keys_without_clients_are_removed() {
        let table = Table::default();
        table.insert(b"a", 1);
        table.insert(b"b", 1);
        table.insert(b"b", 2);
        table.retain_clients(|id| id == 2);
        assert_eq!((table.key_count(), table.key_client_pair_count()), (1, 1));
        assert_eq!(table.remove(b"b").map(ids), Some(vec![2]));
    }

    #[test]
    fn remove_any_finds_a_key_from_any_start() {
        let table = Table::default();
        table.insert(b"only", 7);
        let (key, readers) = table.remove_any(123).unwrap();
        assert_eq!((&*key, ids(readers)), (&b"only"[..], vec![7]));
        assert!(table.remove_any(123).is_none());
    }
}
