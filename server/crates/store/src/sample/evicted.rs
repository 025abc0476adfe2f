//! Remembers the prefixes whose sets, sorted sets, lists and streams were evicted.
//!
//! Applications add to such a key without reading it. So its eviction causes no miss and no load: the next write starts
//! a new key, and the earlier elements are gone unnoticed. Every such eviction is recorded, because the sample would
//! miss a single queue.

use parking_lot::Mutex;
use rondache_protocol::time::UnixTime;

use super::families::{family_prefix, parent_prefix};
use crate::{Store, entry::EntryRef, object::Kind};

/// A further prefix replaces the one whose last eviction is the oldest.
const PREFIXES_MAX: usize = 32;
/// This many prefixes with a common parent, such as `tag:red:` and `tag:blue:`, are replaced by that parent.
const SIBLINGS_TO_MERGE: usize = 8;
/// The longest key without a family that serves as its own prefix.
const NAME_LEN_MAX: usize = 40;
/// How long a prefix is reported after its last eviction.
const REPORTED_FOR_MS: u64 = 3_600_000;

/// Evicted collections of one type and prefix.
#[derive(Clone, Debug)]
pub struct EvictedPrefix {
    /// It is empty for keys without a family.
    pub prefix: String,
    /// The keys' type.
    pub kind: Kind,
    /// The keys' database.
    pub db: usize,
    is_merged: bool,
    last_at: UnixTime,
}

/// The memory of the keys with a prefix, as a share of that of all owned keys.
#[derive(Clone, Copy, Debug, Default)]
pub struct MemoryShare {
    /// The share of all types.
    pub all: f64,
    /// The share of strings and hashes.
    pub values: f64,
}

/// Lock order: after a shard. No other lock is taken while this one is held.
#[derive(Debug, Default)]
pub(crate) struct EvictedCollections(Mutex<Vec<EvictedPrefix>>);

fn is_string_or_hash(entry: EntryRef<'_>) -> bool {
    matches!(entry.value().kind(), Kind::String | Kind::Hash)
}

/// The key's family, or the whole key if it is a plain name such as `celery`.
fn prefix_of(key: &[u8]) -> &str {
    let is_letter = |byte: &u8| byte.is_ascii_alphabetic() || b"_-{}".contains(byte);
    let is_name = key.len() <= NAME_LEN_MAX && key.iter().all(is_letter);
    if is_name { str::from_utf8(key).unwrap_or_default() } else { family_prefix(key) }
}

impl EvictedCollections {
    #[inline(never)]
    fn record(&self, db: usize, key: &[u8], kind: Kind, now: UnixTime) {
        let prefix = prefix_of(key);
        let is_alike = |it: &EvictedPrefix| it.kind == kind && it.db == db;
        let covers_key = |it: &EvictedPrefix| it.prefix == prefix || it.is_merged && prefix.starts_with(&it.prefix);
        let is_below = |it: &EvictedPrefix, parent: &str| is_alike(it) && it.prefix.starts_with(parent);

        let mut known = self.0.lock();
        if let Some(found) = known.iter_mut().find(|it| is_alike(it) && covers_key(it)) {
            found.last_at = now;
            return;
        }

        let crowded_parent = std::iter::successors(Some(parent_prefix(prefix)), |it| Some(parent_prefix(it)))
            .take_while(|parent| !parent.is_empty())
            .find(|parent| known.iter().filter(|it| is_below(it, parent)).count() + 1 >= SIBLINGS_TO_MERGE);
        if let Some(parent) = crowded_parent {
            known.retain(|it| !is_below(it, parent));
        } else if known.len() == PREFIXES_MAX {
            known.sort_unstable_by_key(|it| std::cmp::Reverse(it.last_at));
            known.pop();
        }

        let prefix = crowded_parent.unwrap_or(prefix).to_owned();
        known.push(EvictedPrefix { prefix, kind, db, is_merged: crowded_parent.is_some(), last_at: now });
    }
}

impl Store {
    /// Records an evicted key if it may have been more than a cached value.
    #[inline]
    pub(crate) fn note_eviction(&self, db: usize, entry: EntryRef<'_>, now: UnixTime) {
        if is_string_or_hash(entry) {
            self.evictor.note_evicted_value(entry);
        } else {
            self.sampler.evicted.record(db, entry.key(), entry.value().kind(), now);
        }
    }

    /// The prefixes whose collections were evicted in the last hour.
    pub fn evicted_prefixes(&self, now: UnixTime) -> Vec<EvictedPrefix> {
        self.sampler.evicted.0.lock().iter().filter(|it| now < it.last_at + REPORTED_FOR_MS).cloned().collect()
    }

    /// Estimates the memory of each prefix from the sample. `None`: a long command holds a shard. The caller must not
    /// hold any.
    pub fn memory_shares(&self, prefixes: &[&str]) -> Option<Vec<MemoryShare>> {
        let mut total_bytes = 0;
        let mut sums = vec![(0, 0); prefixes.len()];
        let is_complete = self.scan_sampled_keys(&mut |_, _, entry| {
            let bytes = super::stored_bytes(entry);
            total_bytes += bytes;

            for (prefix, (all, values)) in prefixes.iter().zip(&mut sums) {
                if entry.key().starts_with(prefix.as_bytes()) {
                    *all += bytes;
                    *values += if is_string_or_hash(entry) { bytes } else { 0 };
                }
            }
        });

        let share = |bytes: usize| bytes as f64 / usize::max(total_bytes, 1) as f64;
        let shares = sums.into_iter().map(|(all, values)| MemoryShare { all: share(all), values: share(values) });
        is_complete.then(|| shares.collect())
    }
}
