//! Decoded values in the memory of this process.
//!
//! A value and its invalidation can arrive in any order. So a reader notes the key's generation before it reads, each
//! invalidation increments the generation, and the value is kept only if the generation is unchanged.

use std::{
    hash::{BuildHasher, Hasher},
    sync::Arc,
};

use bytes::Bytes;
use moka::{policy::EvictionPolicy, sync::Cache};
use parking_lot::Mutex;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The number of invalidation counters. Keys share them by hash, and a collision costs only an extra read from a node.
const GENERATION_COUNTERS: usize = 256;

pub(super) struct LocalMemory<T> {
    /// Each entry with its weight.
    entries: Cache<Bytes, (Arc<T>, u32), KeyHasherBuilder>,
    /// Counts invalidations, by key hash. A reader notes the count before it asks a node, and caches the reply only if
    /// the count is unchanged. A key's counter stays locked while its entry is added or removed.
    generations: Box<[Mutex<u64>]>,
}

impl<T: Send + Sync + 'static> LocalMemory<T> {
    pub(super) fn new(weight_max: u64, policy: EvictionPolicy) -> Self {
        let entries = Cache::builder()
            .max_capacity(weight_max)
            .eviction_policy(policy)
            .weigher(|_, (_, weight): &(_, u32)| *weight);
        Self {
            entries: entries.build_with_hasher(KeyHasherBuilder::new()),
            generations: (0..GENERATION_COUNTERS).map(|_| Mutex::new(0)).collect(),
        }
    }

    #[inline]
    pub(super) fn get(&self, name: &[u8]) -> Option<Arc<T>> {
        self.entries.get(name).map(|(entry, _)| entry)
    }

    pub(super) fn generation(&self, name: &[u8]) -> u64 {
        *self.generation_counter(name).lock()
    }

    /// Adds an entry if `is_valid` accepts the key's current invalidation count. No invalidation can run in between.
    pub(super) fn insert_if(&self, name: &Bytes, entry: T, weight: u32, is_valid: impl FnOnce(u64) -> bool) {
        let generation = self.generation_counter(name).lock();
        if is_valid(*generation) {
            self.entries.insert(name.clone(), (Arc::new(entry), weight));
        }
    }

    pub(super) fn invalidate(&self, name: &[u8]) {
        let mut generation = self.generation_counter(name).lock();
        *generation += 1;
        self.entries.invalidate(name);
    }

    pub(super) fn invalidate_all(&self) {
        self.generations.iter().for_each(|generation| *generation.lock() += 1);
        // Moka's own `invalidate_all` goes by clock readings, and two of those can be equal.
        self.entries.iter().for_each(|(name, _)| self.entries.invalidate(&name[..]));
    }

    fn generation_counter(&self, name: &[u8]) -> &Mutex<u64> {
        &self.generations[xxh3_64(name) as usize % GENERATION_COUNTERS]
    }
}

/// Creates hashers with the same seed.
#[derive(Clone, Copy, Debug)]
struct KeyHasherBuilder {
    seed: u64,
}

impl KeyHasherBuilder {
    fn new() -> Self {
        Self { seed: fastrand::u64(..) }
    }
}

impl BuildHasher for KeyHasherBuilder {
    type Hasher = KeyHasher;

    fn build_hasher(&self) -> KeyHasher {
        KeyHasher(self.seed)
    }
}

/// Hashes a key that is written in one piece, such as a byte string.
struct KeyHasher(u64);

impl Hasher for KeyHasher {
    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        self.0 = xxh3_64_with_seed(bytes, self.0);
    }

    /// Ignores the length that a slice writes first. The hash of the bytes depends on it already.
    fn write_usize(&mut self, _: usize) {}

    fn finish(&self) -> u64 {
        self.0
    }
}
