//! The prefixes that were invalidated recently.
//!
//! The memory of a key does not contain its name, so an INVALIDATE cannot find the loads that it concerns. Instead each
//! command that uses the memory of a key first checks the invalidations since its last use.

use std::{
    collections::VecDeque,
    sync::atomic::{AtomicU16, Ordering},
};

use parking_lot::RwLock;

use super::load::{Load, Moment};

/// The largest number of prefixes. A key whose memory has missed more counts as invalidated.
const PREFIXES_MAX: usize = 1024;

/// Of a longer prefix only this many bytes count.
const PREFIX_LEN_MAX: usize = 256;

#[derive(Debug)]
struct Prefix {
    db: usize,
    bytes: Box<[u8]>,
    at: Moment,
}

/// The last invalidations of this node.
#[derive(Debug, Default)]
pub(crate) struct InvalidatedPrefixes {
    /// Counts the invalidations, and starts again at its end. Changes only while `prefixes` is locked.
    last: AtomicU16,
    /// From the newest on. Lock order: after a shard.
    prefixes: RwLock<VecDeque<Prefix>>,
}

impl InvalidatedPrefixes {
    /// Records that an invalidation begins.
    pub(crate) fn add(&self, db: usize, prefix: &[u8], at: Moment) {
        let mut prefixes = self.prefixes.write();
        prefixes.truncate(PREFIXES_MAX - 1);
        prefixes.push_front(Prefix { db, bytes: prefix[..prefix.len().min(PREFIX_LEN_MAX)].into(), at });
        self.last.fetch_add(1, Ordering::Release);
    }

    /// The memory of a key that had none: see [`Load::new`].
    pub(crate) fn new_load(&self, random: u32) -> Load {
        let mut load = Load::new(random);
        load.invalidation = self.last.load(Ordering::Acquire);
        load
    }

    /// Records a change of the key if an invalidation has covered it since the last call.
    pub(crate) fn apply(&self, load: &mut Load, db: usize, key: &[u8], lease_ms: u32) {
        if load.invalidation == self.last.load(Ordering::Acquire) {
            return;
        }
        let prefixes = self.prefixes.read();
        let last = self.last.load(Ordering::Acquire);
        let missed = usize::from(last.wrapping_sub(std::mem::replace(&mut load.invalidation, last)));
        let covers = |prefix: &&Prefix| missed > PREFIXES_MAX || prefix.db == db && key.starts_with(&prefix.bytes);
        if let Some(prefix) = prefixes.iter().take(missed).find(covers) {
            load.note_change(lease_ms, prefix.at);
        }
    }
}
