//! The prefixes that were invalidated recently.
//!
//! A key's load record does not contain the key's name, so INVALIDATE cannot find the affected loads. Instead, each
//! command that uses a record first checks the invalidations since the record's last use.

use std::{
    collections::VecDeque,
    sync::atomic::{AtomicU16, Ordering},
};

use parking_lot::RwLock;

use super::{
    load::{LoadRecord, WrappingTime},
    rules::RuleTimes,
};

/// How many prefixes of recent INVALIDATE commands are remembered. If a load record has missed more invalidations than
/// this, one of the forgotten ones may cover its key, so the key is treated as invalidated.
const PREFIXES_MAX: usize = 1024;

/// Longer prefixes are truncated to this many bytes.
const PREFIX_LEN_MAX: usize = 256;

#[derive(Debug)]
struct InvalidatedPrefix {
    db: usize,
    bytes: Box<[u8]>,
    at_ms: u64,
}

/// The last invalidations of this node.
#[derive(Debug, Default)]
pub(crate) struct InvalidatedPrefixes {
    /// A wrapping count of the invalidations. Changes only while `prefixes` is locked.
    last: AtomicU16,
    /// The prefixes, newest first. Lock order: after a shard.
    prefixes: RwLock<VecDeque<InvalidatedPrefix>>,
}

impl InvalidatedPrefixes {
    /// Records that an invalidation begins.
    pub(crate) fn add(&self, db: usize, prefix: &[u8], at_ms: u64) {
        let mut prefixes = self.prefixes.write();
        prefixes.truncate(PREFIXES_MAX - 1);
        prefixes.push_front(InvalidatedPrefix { db, bytes: prefix[..prefix.len().min(PREFIX_LEN_MAX)].into(), at_ms });
        self.last.fetch_add(1, Ordering::Release);
    }

    /// Creates a load record: see [`LoadRecord::new`]. Invalidations within the last `LAG` will still be applied to it.
    pub(crate) fn new_load_record(&self, random: u32, lag_ms: u32, now_ms: u64) -> LoadRecord {
        let mut load = LoadRecord::new(random);
        load.invalidation = self.last.load(Ordering::Acquire);
        if lag_ms > 0 {
            let recent = self.prefixes.read().partition_point(|prefix| prefix.at_ms + u64::from(lag_ms) > now_ms);
            let missed = recent + usize::from(recent == PREFIXES_MAX);
            load.invalidation = load.invalidation.wrapping_sub(missed as u16);
        }
        load
    }

    /// Marks the key as changed in `load` if an INVALIDATE that the record has not seen yet covers the key.
    pub(crate) fn apply_missed_invalidations(&self, load: &mut LoadRecord, db: usize, key: &[u8], times: RuleTimes) {
        if load.invalidation == self.last.load(Ordering::Acquire) {
            return;
        }
        let prefixes = self.prefixes.read();
        let last = self.last.load(Ordering::Acquire);
        let missed = usize::from(last.wrapping_sub(std::mem::replace(&mut load.invalidation, last)));
        let covers =
            |prefix: &&InvalidatedPrefix| missed > PREFIXES_MAX || prefix.db == db && key.starts_with(&prefix.bytes);
        if let Some(prefix) = prefixes.iter().take(missed).find(covers) {
            load.note_change(times, WrappingTime::from_unix_ms(prefix.at_ms));
        }
    }
}
