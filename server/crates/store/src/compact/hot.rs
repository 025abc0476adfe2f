//! Finds the compressed strings that are read often, and remembers which ones are to stay plain.
//!
//! Readers report a sample of their reads of compressed strings. A key that is reported several times within a second
//! becomes plain for a minute. Reads of plain strings are not watched, so they cost nothing more. If the key is still
//! in use after that minute, it is found again within a few dozen reads.
//!
//! Compressing only the cold strings would not work: a fresh value looks as much in use as a hot one.

use std::collections::VecDeque;

use hashbrown::{HashMap, HashSet};
use parking_lot::Mutex;
use rondache_protocol::time::BootTime;

use super::written::KeyHandle;

/// One in this many reads of compressed strings is reported to the compactor, which decompresses hot strings.
pub(crate) const READS_PER_REPORT: u64 = 8;
/// The maximum number of queued reports. Further ones are dropped until the compactor takes the queue.
const REPORTS_MAX: usize = 1024;
/// A key is hot, and gets decompressed, after this many sampled reads within `WINDOW_MS`: about 20 reads per second.
const REPORTS_UNTIL_HOT: u8 = 3;
const WINDOW_MS: u64 = 1_000;
/// The read counts are reset before `WINDOW_MS` has passed if they would cover more than this many keys.
const WINDOW_KEYS_MAX: usize = 14_000;
const KEEP_UNCOMPRESSED_MS: u64 = 60_000;

/// The reads that the compactor has not seen yet. No lock is taken under this one. Bound: [`REPORTS_MAX`].
#[derive(Debug, Default)]
pub(crate) struct ReadReportQueue(Mutex<Vec<KeyHandle>>);

impl ReadReportQueue {
    /// Queues a report. Drops it if the queue is locked or full, so that a read never waits.
    pub(crate) fn add(&self, read: KeyHandle) {
        if let Some(mut reads) = self.0.try_lock().filter(|reads| reads.len() < REPORTS_MAX) {
            reads.push(read);
        }
    }

    /// Queues as many reports as make the key hot.
    pub(crate) fn add_as_hot(&self, key: KeyHandle) {
        (0..REPORTS_UNTIL_HOT).for_each(|_| self.add(key));
    }
}

/// Tracks frequently read keys by their hashes.
#[derive(Default)]
pub(super) struct HotKeys {
    /// The number of reported reads of each key in the current window.
    counts: HashMap<u64, u8>,
    window_end: BootTime,
    plain: HashSet<u64>,
    /// Each key in `plain`, the time until which its value stays uncompressed (ms), and the value's length. Bound: the
    /// caller limits `plain_bytes`.
    plain_until: VecDeque<(KeyHandle, BootTime, u32)>,
    pub(super) plain_bytes: u64,
}

impl HotKeys {
    /// Drains the queue of sampled reads, and counts them by key. Returns the reads whose keys have just become hot.
    pub(super) fn take_hot(&mut self, reports: &ReadReportQueue, now: BootTime) -> Vec<KeyHandle> {
        let mut reads = std::mem::take(&mut *reports.0.lock());
        if now >= self.window_end || self.counts.len() + reads.len() > WINDOW_KEYS_MAX {
            self.counts = HashMap::new();
            self.window_end = now + WINDOW_MS;
        }
        reads.retain(|read| {
            let count = self.counts.entry(read.hash).or_default();
            *count = (*count + 1) % REPORTS_UNTIL_HOT;
            *count == 0
        });
        reads
    }

    /// Removes and returns a key whose minute is over.
    pub(super) fn pop_cooled(&mut self, now: BootTime) -> Option<KeyHandle> {
        let (key, _, len) = self.plain_until.pop_front_if(|(_, end, _)| *end <= now)?;
        self.plain.remove(&key.hash);
        self.plain_bytes -= u64::from(len);
        Some(key)
    }

    pub(super) fn keep_uncompressed(&mut self, key: KeyHandle, len: usize, now: BootTime) {
        if self.plain.insert(key.hash) {
            self.plain_until.push_back((key, now + KEEP_UNCOMPRESSED_MS, len as u32));
            self.plain_bytes += len as u64;
        }
    }

    pub(super) fn stays_uncompressed(&self, key: KeyHandle) -> bool {
        self.plain.contains(&key.hash)
    }
}
