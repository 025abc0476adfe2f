//! The entries of the near cache and their invalidation, without the network.

use std::{
    collections::HashMap,
    hash::{BuildHasher, Hasher},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use moka::{Expiry, sync::Cache};
use parking_lot::RwLock;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{
    config::NearConfig,
    entry::{NearEntry, SoughtKey, StoredKey},
    fills::Fills,
    keeper::NearNode,
};
use crate::metrics::cache::NearCounters;

/// The memory of an entry in bytes, in addition to its key and value. Measured from moka's data structures.
const ENTRY_OVERHEAD: usize = 200;

/// Removes entries from moka when their TTL has passed.
struct EntryExpiry;

impl Expiry<StoredKey, Arc<NearEntry>> for EntryExpiry {
    fn expire_after_create(&self, _: &StoredKey, entry: &Arc<NearEntry>, _: std::time::Instant) -> Option<Duration> {
        Some(entry.until.saturating_duration_since(Instant::now()))
    }

    fn expire_after_update(
        &self,
        key: &StoredKey,
        entry: &Arc<NearEntry>,
        at: std::time::Instant,
        _: Option<Duration>,
    ) -> Option<Duration> {
        self.expire_after_create(key, entry, at)
    }
}

/// The entries, and the nodes that they were read from.
pub(super) struct NearStore {
    pub(super) config: NearConfig,
    pub(super) counters: NearCounters,
    entries: Cache<StoredKey, Arc<NearEntry>, KeyHash>,
    fills: Fills,
    /// The known nodes. Locked only for a lookup.
    nodes: RwLock<HashMap<Arc<str>, Arc<NearNode>>>,
}

impl NearStore {
    pub(super) fn new(config: NearConfig) -> Self {
        let weigher = |key: &StoredKey, entry: &Arc<NearEntry>| {
            let bytes = key.key.len() + entry.value.as_ref().map_or(0, Bytes::len) + ENTRY_OVERHEAD;
            u32::try_from(bytes).unwrap_or(u32::MAX)
        };
        let entries = Cache::builder()
            .max_capacity(config.bytes_max)
            .weigher(weigher)
            .expire_after(EntryExpiry)
            .build_with_hasher(KeyHash::new());
        Self { config, counters: NearCounters::default(), entries, fills: Fills::new(), nodes: RwLock::default() }
    }

    /// Returns the value of a key if a valid entry is in memory. `Some(None)` means that the key does not exist.
    #[inline]
    pub(super) fn get(&self, key: &[u8], now: Instant) -> Option<Option<Bytes>> {
        let sought = SoughtKey::new(key);
        let entry = if self.entries.contains_key(&sought) { sought.into_entry() } else { None };
        let Some(entry) = entry else {
            // Reports the miss to moka, which decides by popularity what to keep.
            return self.entries.get(key).and_then(|entry| self.answer(&entry, now));
        };
        let answer = self.answer(&entry, now)?;
        if entry.is_read_told() {
            drop(self.entries.get(key));
        }
        Some(answer)
    }

    /// Returns the value of an entry if it is still valid.
    #[inline]
    fn answer(&self, entry: &NearEntry, now: Instant) -> Option<Option<Bytes>> {
        if entry.epoch != entry.node.epoch() || now >= entry.until {
            return None;
        }
        if !entry.node.is_trusted(now, self.config.max_staleness) {
            self.counters.doubts.increment();
            return None;
        }
        Some(entry.value.clone())
    }

    /// Returns the node with this name, and adds it if it is new.
    pub(super) fn node(&self, name: &Arc<str>) -> Arc<NearNode> {
        if let Some(node) = self.nodes.read().get(name) {
            return Arc::clone(node);
        }
        Arc::clone(
            self.nodes.write().entry(Arc::clone(name)).or_insert_with(|| Arc::new(NearNode::new(Instant::now()))),
        )
    }

    /// Starts a fetch. The request must be sent after this call.
    pub(super) fn begin<'a>(&'a self, key: &'a Bytes, node: &Arc<NearNode>) -> Fetch<'a> {
        let (token, epoch) = (self.fills.begin(key), node.epoch());
        Fetch { store: self, key, node: Arc::clone(node), token, epoch, sent_at: Instant::now() }
    }

    /// Drops a key. Called when a node reports a change, and when this process writes the key.
    pub(super) fn invalidate(&self, key: &[u8]) {
        self.fills.invalidate(key, || self.entries.invalidate(key));
    }

    /// Drops all entries that were read from this node.
    pub(super) fn drop_node(&self, name: &str) {
        if let Some(node) = self.nodes.read().get(name) {
            node.drop_all();
            self.counters.drops.increment();
        }
    }

    /// Drops all entries.
    pub(super) fn drop_all(&self) {
        self.nodes.read().values().for_each(|node| node.drop_all());
        self.counters.drops.increment();
        self.entries.invalidate_all();
    }

    /// Returns the approximate number of entries and their bytes. Dropped entries may be included for a while.
    pub(super) fn size(&self) -> (u64, u64) {
        (self.entries.entry_count(), self.entries.weighted_size())
    }

    /// Runs moka's pending maintenance, so that [`size`](Self::size) is exact.
    #[cfg(test)]
    pub(super) fn tidy(&self) {
        self.entries.run_pending_tasks();
    }
}

/// A running fetch. Dropping it ends it.
pub(super) struct Fetch<'a> {
    store: &'a NearStore,
    key: &'a Bytes,
    node: Arc<NearNode>,
    token: u64,
    epoch: u64,
    sent_at: Instant,
}

impl Fetch<'_> {
    /// Stores the fetched value until the key expires, unless the key has changed during the fetch.
    pub(super) fn answered(self, value: Option<&Bytes>, lives_for: Option<Duration>) {
        let config = &self.store.config;
        self.node.verify(self.sent_at, self.epoch);
        if value.is_some_and(|value| value.len() > config.value_len_max) {
            return;
        }
        let ttl = config.entry_ttl(fastrand::f64()).min(lives_for.unwrap_or(Duration::MAX));
        // The TTL counts from the moment of sending, because the node read the key's TTL later.
        let Some(until) = self.sent_at.checked_add(ttl) else {
            return;
        };
        // Copied, because the reply may be a small part of a large read buffer, which it would keep alive.
        let value = value.map(|value| Bytes::copy_from_slice(value));
        let entry = Arc::new(NearEntry::new(value, Arc::clone(&self.node), self.epoch, until));
        let keep = || {
            if self.epoch == self.node.epoch() {
                // moka may keep the old key together with a new entry. The old key would point to the old entry.
                self.store.entries.invalidate(&self.key[..]);
                self.store.entries.insert(StoredKey::new(self.key.clone(), &entry), entry);
            }
        };
        if !self.store.fills.keep(self.key, self.token, keep) {
            self.store.counters.races.increment();
        }
    }
}

impl Drop for Fetch<'_> {
    fn drop(&mut self) {
        self.store.fills.end(self.key, self.token);
    }
}

/// Creates hashers with the same seed.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeyHash {
    seed: u64,
}

impl KeyHash {
    pub(super) fn new() -> Self {
        Self { seed: fastrand::u64(..) }
    }
}

impl BuildHasher for KeyHash {
    type Hasher = KeyHasher;

    fn build_hasher(&self) -> KeyHasher {
        KeyHasher(self.seed)
    }
}

/// Hashes a key that is written in one piece, such as a byte string.
pub(super) struct KeyHasher(u64);

impl Hasher for KeyHasher {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = xxh3_64_with_seed(bytes, self.0);
    }

    /// Ignores the length that a slice writes first. The hash of the bytes depends on it already.
    fn write_usize(&mut self, _: usize) {}

    fn finish(&self) -> u64 {
        self.0
    }
}
