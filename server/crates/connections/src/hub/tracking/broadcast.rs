//! CLIENT TRACKING … BCAST: clients that get an invalidation for every change of a key with one of their prefixes.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
};

use hashbrown::HashMap;
use parking_lot::Mutex;
use rondache_config::settings::OutputLimit;
use rondache_protocol::resp::writer::{ReplyWriter, RespVersion};
use rondache_store::types::hashing::KeyedMap;

use super::{
    ChangeSource,
    tracker::{InvalidatedKeys, Tracker},
};

/// When this many changed keys of one prefix are collected, they are sent without waiting for the end of the batch.
const PENDING_KEYS_MAX: usize = 1024;

/// Prefixes with their clients.
///
/// Changed keys are collected until the end of the batch that has changed them, and are then sent in one message per
/// client and prefix.
#[derive(Debug, Default)]
pub(super) struct BcastPrefixes {
    len: AtomicUsize,
    has_pending: AtomicBool,
    /// One lock for all prefixes, because a key is compared with each of them.
    prefixes: Mutex<BTreeMap<Box<[u8]>, TrackedPrefix>>,
}

#[derive(Debug, Default)]
struct TrackedPrefix {
    trackers: HashMap<u64, Arc<Tracker>>,
    /// The changed keys that are not sent yet, and who has changed each.
    changed: KeyedMap<Box<[u8]>, ChangeSource>,
}

impl BcastPrefixes {
    /// Adds a client to a prefix. Replaces an earlier tracker of the same client.
    pub(super) fn add(&self, prefix: &[u8], tracker: &Arc<Tracker>) {
        let mut prefixes = self.prefixes.lock();
        prefixes.entry(prefix.into()).or_default().trackers.insert(tracker.client.id, tracker.clone());
        self.len.store(prefixes.len(), Ordering::Relaxed);
    }

    /// Removes a client from a prefix.
    pub(super) fn remove(&self, prefix: &[u8], client_id: u64) {
        let mut prefixes = self.prefixes.lock();
        if let Some(entry) = prefixes.get_mut(prefix) {
            entry.trackers.remove(&client_id);
            if entry.trackers.is_empty() {
                prefixes.remove(prefix);
            }
        }
        self.len.store(prefixes.len(), Ordering::Relaxed);
    }

    /// The number of prefixes.
    pub(super) fn len(&self) -> usize {
        self.len.load(Ordering::Relaxed)
    }

    /// Records a change of `key` under each matching prefix. Sends a prefix's keys if they reach `PENDING_KEYS_MAX`.
    pub(super) fn record_change(&self, key: &[u8], change: ChangeSource, limit: &OutputLimit) {
        if self.len() == 0 {
            return;
        }

        for (prefix, entry) in self.prefixes.lock().iter_mut() {
            if key.starts_with(prefix) {
                // If different clients have changed the key, record no writer. Otherwise a NOLOOP client would skip the
                // invalidation as its own, and miss the other client's change.
                let known = entry.changed.entry(key.into()).or_insert(change);
                known.origin = if known.origin == change.origin { change.origin } else { 0 };
                known.is_local |= change.is_local;
                self.has_pending.store(true, Ordering::Release);
                if entry.changed.len() >= PENDING_KEYS_MAX {
                    entry.send_invalidations(limit);
                }
            }
        }
    }

    /// Whether [`BcastPrefixes::flush`] has something to send.
    #[inline]
    pub(super) fn has_pending(&self) -> bool {
        self.has_pending.load(Ordering::Acquire)
    }

    /// Sends the recorded changes.
    pub(super) fn flush(&self, limit: &OutputLimit) {
        let mut prefixes = self.prefixes.lock();
        self.has_pending.store(false, Ordering::Release);
        prefixes.values_mut().for_each(|entry| entry.send_invalidations(limit));
    }
}

impl TrackedPrefix {
    fn send_invalidations(&mut self, limit: &OutputLimit) {
        if self.changed.is_empty() {
            return;
        }

        let changed = std::mem::take(&mut self.changed);
        let all = encode_keys(changed.keys());
        for (id, tracker) in &self.trackers {
            let is_told = |change: &ChangeSource| {
                (change.is_local || !tracker.gets_local_changes_only)
                    && !(tracker.options.noloop && change.origin == *id)
            };
            if changed.values().all(is_told) {
                tracker.send(InvalidatedKeys::Keys(&all), limit);
                continue;
            }

            let others: Vec<_> = changed.iter().filter(|(_, change)| is_told(change)).map(|(key, _)| key).collect();
            if !others.is_empty() {
                tracker.send(InvalidatedKeys::Keys(&encode_keys(others.into_iter())), limit);
            }
        }
    }
}

/// Encodes an array of keys, which is the same in both protocol versions.
fn encode_keys<'a>(keys: impl ExactSizeIterator<Item = &'a Box<[u8]>>) -> Vec<u8> {
    let mut buf = Vec::new();
    let mut reply = ReplyWriter::new(&mut buf, RespVersion::V3);
    reply.array(keys.len());
    keys.for_each(|key| reply.bulk(key));
    buf
}
