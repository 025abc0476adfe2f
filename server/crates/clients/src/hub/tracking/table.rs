//! Records which clients may have cached which keys.

use std::{
    hash::BuildHasher,
    sync::atomic::{AtomicUsize, Ordering},
};

use crossbeam_utils::CachePadded;
use parking_lot::Mutex;
use rondache_store::types::hashing::{KeyedHashBuilder, KeyedMap};

/// The number of separately locked partitions of the table, a power of two. It is large, so that threads seldom contend
/// and scanning one partition is quick.
const PARTITION_COUNT: usize = 256;

/// The byte budget for all key names is this times `tracking-table-max-keys`, but at least [`KEY_BYTES_BUDGET_MIN`].
const BUDGET_BYTES_PER_KEY: usize = 128;
const KEY_BYTES_BUDGET_MIN: usize = 16 * 1024 * 1024;

type Partition = KeyedMap<Box<[u8]>, Vec<u64>>;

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
}

impl Default for Table {
    fn default() -> Self {
        Self {
            parts: (0..PARTITION_COUNT).map(|_| CachePadded::default()).collect(),
            keys: AtomicUsize::new(0),
            items: AtomicUsize::new(0),
            bytes: AtomicUsize::new(0),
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
        match part.get_mut(key) {
            Some(ids) if ids.contains(&client_id) => return,
            Some(ids) => ids.push(client_id),
            None => {
                part.insert(key.into(), vec![client_id]);
                self.keys.fetch_add(1, Ordering::Relaxed);
                self.bytes.fetch_add(key.len(), Ordering::Relaxed);
            }
        }
        self.items.fetch_add(1, Ordering::Relaxed);
    }

    /// Removes a key, and returns the ids of the clients that have read it. `None`: the key was not recorded.
    pub(super) fn remove(&self, key: &[u8]) -> Option<Vec<u64>> {
        if self.keys.load(Ordering::Relaxed) == 0 {
            return None;
        }
        let ids = self.partition_of(key).lock().remove(key)?;
        self.subtract_from_counters(Some(key), ids.len());
        Some(ids)
    }

    /// Removes an arbitrary key, searching the parts from index `from`. Returns the key and its clients' ids, or `None`
    /// if the table is empty.
    pub(super) fn remove_any(&self, from: usize) -> Option<(Box<[u8]>, Vec<u64>)> {
        for offset in 0..PARTITION_COUNT {
            let mut part = self.parts[(from + offset) % PARTITION_COUNT].lock();
            let Some(key) = part.keys().next().cloned() else { continue };
            let ids = part.remove(&key)?;
            self.subtract_from_counters(Some(&key), ids.len());
            return Some((key, ids));
        }
        None
    }

    /// Removes the clients for which `is_live` returns false, part by part.
    pub(super) fn retain_clients(&self, is_live: impl Fn(u64) -> bool) {
        for part in &self.parts {
            let mut part = part.lock();
            part.retain(|key, ids| {
                let before = ids.len();
                ids.retain(|&id| is_live(id));
                self.subtract_from_counters(ids.is_empty().then_some(key), before - ids.len());
                !ids.is_empty()
            });
            part.shrink_to_fit();
        }
    }

    /// Removes everything.
    pub(super) fn clear(&self) {
        for part in &self.parts {
            let part = std::mem::take(&mut *part.lock());
            part.iter().for_each(|(key, ids)| self.subtract_from_counters(Some(key), ids.len()));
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

    #[test]
    fn key_is_recorded_once_per_client() {
        let table = Table::default();
        table.insert(b"k", 1);
        table.insert(b"k", 1);
        table.insert(b"k", 2);
        assert_eq!((table.key_count(), table.key_client_pair_count()), (1, 2));
        assert_eq!(table.remove(b"k"), Some(vec![1, 2]));
        assert_eq!(table.remove(b"k"), None);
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
        assert_eq!(table.remove(b"b"), Some(vec![2]));
    }

    #[test]
    fn remove_any_finds_a_key_from_any_start() {
        let table = Table::default();
        table.insert(b"only", 7);
        assert_eq!(table.remove_any(123), Some((Box::from(&b"only"[..]), vec![7])));
        assert_eq!(table.remove_any(123), None);
    }
}
