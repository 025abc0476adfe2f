//! The prefixes that were invalidated recently.
//!
//! A key's load record does not contain the key's name, so INVALIDATE cannot find the affected loads. Instead, each
//! command that uses a record first checks the invalidations since the record's last use.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::atomic::{AtomicU32, Ordering},
};

use parking_lot::RwLock;
use rondache_protocol::time::UnixTime;

use super::{
    load::{LoadRecord, WrappingTime},
    rules::RuleTimes,
};

/// How many prefixes of recent INVALIDATE commands are remembered exactly.
const PREFIXES_MAX: usize = 1024;

/// How many prefixes cover all older invalidations. It exceeds the number of databases, so two can always be merged.
const MERGED_PREFIXES_MAX: usize = 128;

/// Longer prefixes are truncated to this many bytes.
const PREFIX_LEN_MAX: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Prefix {
    db: usize,
    bytes: Box<[u8]>,
}

impl Prefix {
    fn covers(&self, db: usize, key: &[u8]) -> bool {
        self.db == db && key.starts_with(&self.bytes)
    }

    fn common_len(&self, other: &Self) -> usize {
        self.bytes.iter().zip(other.bytes.iter()).take_while(|(left, right)| left == right).count()
    }
}

/// The order is that of the numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Invalidation {
    /// How many invalidations came before this one.
    number: u64,
    time: UnixTime,
}

#[derive(Debug, Default)]
struct History {
    count: u64,
    /// Newest first.
    recent: VecDeque<(Prefix, Invalidation)>,
    /// Covers every prefix that has left `recent`, with an invalidation that is at least as new.
    merged: BTreeMap<Prefix, Invalidation>,
}

impl History {
    fn push(&mut self, prefix: Prefix, time: UnixTime) {
        if self.recent.len() == PREFIXES_MAX
            && let Some((oldest, invalidation)) = self.recent.pop_back()
        {
            self.merged.insert(oldest, invalidation);
        }
        if self.merged.len() > MERGED_PREFIXES_MAX {
            self.merge_most_similar();
        }

        self.recent.push_front((prefix, Invalidation { number: self.count, time }));
        self.count += 1;
    }

    /// Replaces the most similar prefixes by their common part. So a flood of invalidations below one prefix does not
    /// void the loads of all other keys.
    fn merge_most_similar(&mut self) {
        let neighbours = self.merged.keys().zip(self.merged.keys().skip(1));
        let closest =
            neighbours.filter(|(left, right)| left.db == right.db).max_by_key(|(left, right)| left.common_len(right));
        let Some((left, right)) = closest else { return };
        let common = Prefix { db: left.db, bytes: left.bytes[..left.common_len(right)].into() };

        let mut newest = self.merged[left];
        self.merged.retain(|prefix, invalidation| {
            let is_covered = common.covers(prefix.db, &prefix.bytes);
            if is_covered {
                newest = newest.max(*invalidation);
            }
            !is_covered
        });
        self.merged.insert(common, newest);
    }

    /// The number from which a record must apply invalidations to see all those of the last `lag_ms`.
    fn first_number_within(&self, lag_ms: u32, now: UnixTime) -> u64 {
        let is_within = |invalidation: &Invalidation| invalidation.time + u64::from(lag_ms) > now;
        let recent = self.recent.partition_point(|(_, invalidation)| is_within(invalidation));
        let first_recent = self.count - recent as u64;
        if recent < PREFIXES_MAX {
            return first_recent;
        }

        self.merged.values().copied().filter(is_within).min().map_or(first_recent, |first| first.number)
    }

    /// The newest of the last `missed` invalidations that covers the key.
    fn newest_covering(&self, missed: u32, db: usize, key: &[u8]) -> Option<Invalidation> {
        let recent = self.recent.iter().take(missed as usize).find(|(prefix, _)| prefix.covers(db, key));
        if recent.is_some() || missed as usize <= PREFIXES_MAX {
            return recent.map(|(_, invalidation)| *invalidation);
        }

        let covering = self.merged.iter().filter(|(prefix, _)| prefix.covers(db, key));
        let newest = covering.map(|(_, invalidation)| *invalidation).max()?;
        (self.count - newest.number <= u64::from(missed)).then_some(newest)
    }
}

/// The last invalidations of this node.
#[derive(Debug, Default)]
pub(crate) struct InvalidatedPrefixes {
    /// The low bits of the history's count. Changes only while `history` is locked.
    last: AtomicU32,
    /// Lock order: after a shard.
    history: RwLock<History>,
}

impl InvalidatedPrefixes {
    /// Records that an invalidation begins.
    pub(crate) fn add(&self, db: usize, prefix: &[u8], time: UnixTime) {
        let mut history = self.history.write();
        history.push(Prefix { db, bytes: prefix[..prefix.len().min(PREFIX_LEN_MAX)].into() }, time);
        self.last.store(history.count as u32, Ordering::Release);
    }

    /// Creates a load record: see [`LoadRecord::new`]. Invalidations within the last `LAG` will still be applied to it.
    pub(crate) fn new_load_record(&self, random: u32, lag_ms: u32, now: UnixTime) -> LoadRecord {
        let mut load = LoadRecord::new(random);
        load.invalidation = if lag_ms > 0 {
            self.history.read().first_number_within(lag_ms, now) as u32
        } else {
            self.last.load(Ordering::Acquire)
        };
        load
    }

    /// Marks the key as changed in `load` if an INVALIDATE that the record has not seen yet covers the key.
    pub(crate) fn apply_missed_invalidations(&self, load: &mut LoadRecord, db: usize, key: &[u8], times: RuleTimes) {
        if load.invalidation == self.last.load(Ordering::Acquire) {
            return;
        }

        let history = self.history.read();
        let last = history.count as u32;
        let missed = last.wrapping_sub(std::mem::replace(&mut load.invalidation, last));

        if let Some(invalidation) = history.newest_covering(missed, db, key) {
            load.note_change(times, WrappingTime::from_unix(invalidation.time));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_of_invalidations_loses_none_and_spares_other_prefixes() {
        let mut history = History::default();
        history.push(Prefix { db: 0, bytes: Box::default() }, UnixTime::ZERO);
        let flood: Vec<_> = (0..2000).map(|number| format!("app:{number}:")).collect();
        for prefix in &flood {
            history.push(Prefix { db: 0, bytes: prefix.as_bytes().into() }, UnixTime::from_ms(9000));
        }
        assert!(history.merged.len() <= MERGED_PREFIXES_MAX);

        let within_lag = (history.count - history.first_number_within(5000, UnixTime::from_ms(9000))) as u32;
        for (since, key) in (1..).zip(flood.iter().rev()) {
            assert!(history.newest_covering(within_lag.min(since), 0, key.as_bytes()).is_some(), "{key}");
        }

        assert!(history.newest_covering(2000, 0, b"page:1").is_none());
        assert!(history.newest_covering(2001, 0, b"page:1").is_some());
    }
}
