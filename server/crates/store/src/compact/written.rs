//! The queue of written keys, which feeds compression.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};

use crossbeam_utils::CachePadded;
use parking_lot::Mutex;

/// The queue has this many parts with separate locks, so that workers seldom meet.
const PARTS: usize = 4;
/// The queue takes one key for this many bytes of the memory limit, so it uses at most 0.2 % of that.
const LIMIT_BYTES_PER_KEY: u64 = 8 * 1024;
/// The bounds of the queue's capacity.
const KEYS_MIN: u64 = 8 * 1024;
const KEYS_MAX: u64 = 64 * 1024;

/// Finds a key without its name, also after its table was resized.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct KeyHandle {
    pub(crate) shard: u16,
    pub(crate) db: u8,
    pub(crate) hash: u64,
}

/// The keys with a new value that the compactor has not seen yet.
#[derive(Debug, Default)]
pub(crate) struct WrittenKeys {
    /// The capacity of each part. 0: the queue is closed, because nothing is being compressed.
    part_len_max: AtomicUsize,
    has_overflowed: AtomicBool,
    /// The length of all values whose keys were ever queued, and of those that the compactor has dealt with.
    queued_bytes: CachePadded<AtomicU64>,
    done_bytes: AtomicU64,
    /// Lock order: after a shard. No other lock is taken under these. Bound: [`KEYS_MAX`] in all.
    parts: [CachePadded<Mutex<Vec<KeyHandle>>>; PARTS],
}

impl WrittenKeys {
    /// Whether writes have to queue their keys.
    #[inline]
    pub(crate) fn is_open(&self) -> bool {
        self.part_len_max.load(Relaxed) > 0
    }

    /// Opens the queue with a capacity that suits the memory limit, or closes it for `None`.
    pub(super) fn set_memory_limit(&self, limit_bytes: Option<u64>) {
        let keys = limit_bytes.map_or(0, |bytes| (bytes / LIMIT_BYTES_PER_KEY).clamp(KEYS_MIN, KEYS_MAX));
        self.part_len_max.store(keys as usize / PARTS, Relaxed);
    }

    /// Queues a key with a value of `len` bytes. A full queue drops the key and records the overflow, so a write never
    /// waits for compression.
    pub(crate) fn push(&self, key: KeyHandle, len: usize) {
        let mut part = self.parts[key.hash as usize % PARTS].lock();
        if part.len() < self.part_len_max.load(Relaxed) {
            part.push(key);
            self.queued_bytes.fetch_add(len as u64, Relaxed);
        } else if !self.has_overflowed.load(Relaxed) {
            self.has_overflowed.store(true, Relaxed);
        }
    }

    /// Empties the queue. Returns each key once, however often it was written.
    pub(super) fn take(&self) -> Vec<KeyHandle> {
        let mut keys = self.parts.each_ref().map(|part| std::mem::take(&mut *part.lock())).concat();
        keys.sort_unstable();
        keys.dedup();
        keys
    }

    /// The position of the queue's end, for [`WrittenKeys::mark_done`].
    pub(super) fn end(&self) -> u64 {
        self.queued_bytes.load(Relaxed)
    }

    /// Records that all keys before `position` are compressed.
    pub(super) fn mark_done(&self, position: u64) {
        self.done_bytes.store(position, Relaxed);
    }

    pub(super) fn backlog_bytes(&self) -> u64 {
        self.end().saturating_sub(self.done_bytes.load(Relaxed))
    }

    /// Whether a key was dropped since the last call.
    pub(super) fn take_overflow(&self) -> bool {
        self.has_overflowed.swap(false, Relaxed)
    }
}
