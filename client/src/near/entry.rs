//! The entries of the near cache, and a way to find them that costs no more than the lookup.
//!
//! moka's `get` records each read: it puts a pointer to the entry into a queue, and later moves the entry within its
//! LRU list. That touches more cache lines than the lookup itself. `contains_key` records nothing, but does not return
//! the value.
//!
//! Therefore the stored key contains a pointer to its entry. When moka compares the sought key with the stored one, the
//! sought key copies this pointer. Only some reads of a popular entry are reported to moka with `get`.

use std::{
    borrow::Borrow,
    cell::Cell,
    hash::{Hash, Hasher},
    sync::{
        Arc, Weak,
        atomic::{AtomicU32, Ordering},
    },
};

use bytes::Bytes;
use moka::Equivalent;
use tokio::time::Instant;

use super::keeper::NearNode;

/// The first reads of an entry are reported to moka, and after that one in this many. moka's TinyLFU counts only to 15,
/// so more reports are useless. With too few, it would evict popular entries.
const READS_TOLD: u32 = 16;

/// A value that was read from a node, or `None` if the key does not exist.
#[derive(Debug)]
pub(super) struct NearEntry {
    pub(super) value: Option<Bytes>,
    pub(super) node: Arc<NearNode>,
    pub(super) epoch: u64,
    pub(super) until: Instant,
    /// The approximate number of reads. Concurrent reads may count as one.
    reads: AtomicU32,
}

impl NearEntry {
    pub(super) fn new(value: Option<Bytes>, node: Arc<NearNode>, epoch: u64, until: Instant) -> Self {
        Self { value, node, epoch, until, reads: AtomicU32::new(0) }
    }

    /// Counts a read. Returns whether to report it to moka.
    #[inline]
    pub(super) fn is_read_told(&self) -> bool {
        let reads = self.reads.load(Ordering::Relaxed);
        self.reads.store(reads.wrapping_add(1), Ordering::Relaxed);
        reads < READS_TOLD || reads.is_multiple_of(READS_TOLD)
    }
}

/// A key in moka, with a pointer to its entry.
#[derive(Debug)]
pub(super) struct StoredKey {
    pub(super) key: Bytes,
    /// Weak, because moka keeps keys for a while after their entries are gone. They must not keep the values alive.
    entry: Weak<NearEntry>,
}

impl StoredKey {
    pub(super) fn new(key: Bytes, entry: &Arc<NearEntry>) -> Self {
        Self { key, entry: Arc::downgrade(entry) }
    }
}

impl PartialEq for StoredKey {
    fn eq(&self, other: &Self) -> bool {
        self.key == other.key
    }
}

impl Eq for StoredKey {}

impl Hash for StoredKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.key.hash(state);
    }
}

impl Borrow<[u8]> for StoredKey {
    fn borrow(&self) -> &[u8] {
        &self.key
    }
}

/// A key for a lookup. It copies the entry pointer of the stored key that it is equal to.
pub(super) struct SoughtKey<'a> {
    key: &'a [u8],
    found: Cell<Option<Arc<NearEntry>>>,
}

impl<'a> SoughtKey<'a> {
    #[inline]
    pub(super) fn new(key: &'a [u8]) -> Self {
        Self { key, found: Cell::new(None) }
    }

    /// Returns the entry of the stored key that it was equal to.
    #[inline]
    pub(super) fn into_entry(self) -> Option<Arc<NearEntry>> {
        self.found.into_inner()
    }
}

impl Hash for SoughtKey<'_> {
    #[inline]
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.key.hash(state);
    }
}

impl Equivalent<StoredKey> for SoughtKey<'_> {
    #[inline]
    fn equivalent(&self, stored: &StoredKey) -> bool {
        let is_equal = self.key == &stored.key[..];
        if is_equal {
            self.found.set(stored.entry.upgrade());
        }
        is_equal
    }
}
