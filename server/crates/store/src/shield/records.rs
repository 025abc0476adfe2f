//! The keys of a shard that are being loaded, or were changed a moment ago.

use std::{
    hash::{BuildHasher, Hasher},
    sync::Arc,
};

use hashbrown::{HashMap, hash_map::Entry};

use super::{
    load::{DELETE_TO_COMMIT_GRACE_MS, LoadRecord, WrappingTime},
    rules::{LAG_MS_MAX, LEASE_MS_MAX, Rule, RuleTimes},
};
use crate::key::Key;

/// The maximum number of load records per shard. That is 1 million for the whole store, or 50 to 100 MB.
const RECORDS_PER_SHARD_MAX: usize = 1024;

/// A higher limit that a few shards may use, because all keys of a hash tag or a whole database share one shard. This
/// many records take 6 MB.
const ENLARGED_SHARD_RECORDS_MAX: usize = 7 << 14;
const ENLARGED_SHARDS_MAX: usize = 16;

/// Counts the shards that use the higher limit `ENLARGED_SHARD_RECORDS_MAX`. Each holds a clone, so the reference count
/// is the counter.
#[derive(Clone, Debug, Default)]
pub(crate) struct EnlargedShardCounter(Arc<()>);

/// Below this many records, insertions do not clean up expired ones. Only the sweep does.
const RECORDS_FOR_CLEANUP_MIN: usize = 64;

/// Insertions clean up expired records at most this often (ms).
const CLEAN_INTERVAL_MS: u32 = 100;

/// An identity hasher: the map's keys are already hashes.
#[derive(Clone, Copy, Debug, Default)]
struct IdentityHashBuilder;

#[derive(Clone, Copy, Debug, Default)]
struct IdentityHasher(u64);

impl BuildHasher for IdentityHashBuilder {
    type Hasher = IdentityHasher;

    fn build_hasher(&self) -> IdentityHasher {
        IdentityHasher(0)
    }
}

impl Hasher for IdentityHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, _: &[u8]) {}

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }
}

/// The id of a key's load record: the key's hash mixed with its database. On a collision the shield confuses two keys
/// for a few seconds, which costs at most one load.
pub(crate) fn record_id(db: usize, key: &Key<'_>) -> u64 {
    key.hash ^ (db as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// The shield's load records for the keys of one shard.
///
/// Bound: `RECORDS_PER_SHARD_MAX`, or `ENLARGED_SHARD_RECORDS_MAX`.
#[derive(Debug, Default)]
pub(crate) struct LoadRecords {
    by_key: HashMap<u64, LoadRecord, IdentityHashBuilder>,
    /// The longest `LEASE` of the keys (ms). After this time no recorded load can still be running.
    lease_ms: u32,
    /// The number of records that triggers the next cleanup.
    clean_at: usize,
    /// When the last cleanup ran.
    cleaned_at: WrappingTime,
    /// When loads last went untracked, because the table was full or another node owned the keys. Those loads may still
    /// be running.
    untracked_at: Option<WrappingTime>,
    /// When keys without a record may last have changed. Only rules with a `LAG` need that.
    untracked_change_at: Option<WrappingTime>,
    wide: Option<EnlargedShardCounter>,
}

impl LoadRecords {
    fn records_max(&self) -> usize {
        if self.wide.is_some() { ENLARGED_SHARD_RECORDS_MAX } else { RECORDS_PER_SHARD_MAX }
    }

    /// Raises a full shard's limit to `ENLARGED_SHARD_RECORDS_MAX`, unless too many shards already use that limit.
    pub(crate) fn enlarge_if_full(&mut self, shards: &EnlargedShardCounter) {
        if self.wide.is_none() && self.by_key.len() >= RECORDS_PER_SHARD_MAX {
            // The limit has 1 added, because the store itself also holds a reference.
            self.wide = Some(shards.clone()).filter(|shards| Arc::strong_count(&shards.0) <= ENLARGED_SHARDS_MAX + 1);
        }
    }

    /// Returns a key's load record, and creates it if needed. If there is no room, returns `None`, and records that
    /// loads and changes of this shard have gone untracked.
    pub(crate) fn get_or_add(
        &mut self,
        name: u64,
        rule: &Rule,
        new: impl FnOnce() -> LoadRecord,
        now: WrappingTime,
    ) -> Option<&mut LoadRecord> {
        self.lease_ms = self.lease_ms.max(rule.effective_times().lease_ms).max(DELETE_TO_COMMIT_GRACE_MS);
        if self.by_key.len() >= self.clean_at.max(RECORDS_FOR_CLEANUP_MIN)
            && !self.cleaned_at.is_within(CLEAN_INTERVAL_MS, now)
        {
            self.clean(now);
        }

        let is_full = self.by_key.len() >= self.records_max();
        match self.by_key.entry(name) {
            Entry::Occupied(known) => Some(known.into_mut()),
            Entry::Vacant(_) if is_full => {
                self.untracked_at = Some(now);
                self.untracked_change_at = Some(now);
                None
            }
            Entry::Vacant(place) => Some(place.insert(new())),
        }
    }

    /// Returns a key's load record.
    pub(crate) fn get(&mut self, name: u64) -> Option<&mut LoadRecord> {
        self.by_key.get_mut(&name)
    }

    /// How much longer loads that have no record here may be running (ms): see `untracked_at`. Until then every SET
    /// counts as possibly outdated.
    pub(crate) fn untracked_load_doubt_ms(&self, times: RuleTimes, now: WrappingTime) -> u32 {
        self.untracked_at
            .map_or(0, |untracked_at| untracked_at.left_ms(times.lease_ms, now))
            .max(self.untracked_change_doubt_ms(times, now))
    }

    /// Suppose a key without a load record has changed. For `LAG` the origin may still return its stale value, and a
    /// load that reads it may take another `LEASE`. Returns how much of that time is left (ms). Meanwhile loaded values
    /// may be outdated, even with a valid token. 0 without a `LAG`.
    pub(crate) fn untracked_change_doubt_ms(&self, times: RuleTimes, now: WrappingTime) -> u32 {
        let change = self.untracked_change_at.filter(|_| times.lag_ms > 0);
        change.map_or(0, |change| change.left_ms(times.lag_ms + times.lease_ms, now))
    }

    /// Records that another node has served some of the shard's keys, so this node may have missed loads and writes.
    /// Invalidates all tokens.
    pub(crate) fn note_untracked_activity(&mut self, now: WrappingTime) {
        self.untracked_at = Some(now);
        self.untracked_change_at = Some(now);
        self.by_key.values_mut().for_each(LoadRecord::invalidate_tokens);
    }

    /// Records that all keys were deleted.
    pub(crate) fn note_flush(&mut self, now: WrappingTime) {
        let times = RuleTimes { lease_ms: self.lease_ms, ..RuleTimes::default() };
        self.by_key.values_mut().for_each(|load| load.note_change(times, now));
        self.untracked_change_at = Some(now);
    }

    /// Runs [`LoadRecords::clean`] unless it ran within the last `LEASE`. Returns `true` only if it ran and left no
    /// state. The expiry sweep calls this regularly. Otherwise a record could stay for weeks, until its
    /// [`WrappingTime`] wraps and looks recent again.
    pub(crate) fn clean_if_due(&mut self, now: WrappingTime) -> bool {
        !self.cleaned_at.is_within(self.lease_ms, now) && self.clean(now)
    }

    /// Removes the records that are no longer needed. If the table is at least half full, it also drops cached absences
    /// and loads once they are older than `LEASE`. If the table is full, it also drops the records that only remember a
    /// change until its `LAG` has passed. Returns whether no state is left, so that the caller can drop `self`.
    pub(crate) fn clean(&mut self, now: WrappingTime) -> bool {
        // Records older than a `LEASE` are still useful for late SETs and cached absences. Keep them only while the
        // table is less than half full, to leave room for new loads.
        let lease_ms = self.lease_ms;
        let has_room = self.by_key.len() < self.records_max() / 2;
        let is_useful = |load: &LoadRecord| {
            load.has_recent_activity(2 * lease_ms, now)
                || load.has_pending_load(LEASE_MS_MAX, now)
                || load.is_absent_at_origin(now)
        };

        let is_full = self.by_key.len() >= self.records_max();
        self.by_key.retain(|_, load| match load.ms_until_change_visible(now) {
            _ if load.has_recent_activity(lease_ms, now) => true,
            0 => has_room && is_useful(load),
            // Drop the record and remember only that some key changed. Otherwise a mass deletion would leave no room
            // for leases until its `LAG` is over.
            left_ms if is_full && left_ms > DELETE_TO_COMMIT_GRACE_MS => {
                self.untracked_change_at = Some(now);
                false
            }
            _ => true,
        });

        if self.by_key.len() < RECORDS_PER_SHARD_MAX {
            self.wide = None;
        }
        self.clean_at = (2 * self.by_key.len()).min(self.records_max());
        self.cleaned_at = now;

        self.untracked_at = self.untracked_at.filter(|untracked_at| untracked_at.is_within(LEASE_MS_MAX, now));
        self.untracked_change_at = self.untracked_change_at.filter(|at| at.is_within(LAG_MS_MAX + LEASE_MS_MAX, now));
        self.by_key.shrink_to(self.clean_at);
        self.by_key.is_empty() && self.untracked_change_at.is_none()
    }
}

#[cfg(test)]
mod tests {
    use rondache_protocol::time::UnixTime;

    use super::{super::rules::Rules, *};

    const TIMES: RuleTimes = RuleTimes { lease_ms: 3000, wait_ms: 0, lag_ms: 0 };
    const TIMES_WITH_LAG: RuleTimes = RuleTimes { lag_ms: 100_000, ..TIMES };

    fn at(ms: u64) -> WrappingTime {
        WrappingTime::from_unix(UnixTime::from_ms(ms))
    }

    fn add<'l>(loads: &'l mut LoadRecords, name: &str, ms: u64) -> Option<&'l mut LoadRecord> {
        let name = record_id(0, &Key::new(Default::default(), name.as_bytes(), 7));
        loads.get_or_add(name, Rules::default().rule_for_fetch(0, b""), LoadRecord::default, at(ms))
    }

    #[test]
    fn too_many_keys_leave_a_gap_until_their_loads_have_ended() {
        let mut loads = LoadRecords::default();
        let add = |loads: &mut LoadRecords, name: String, ms| {
            add(loads, &name, ms)?.note_get_miss(at(ms), at(ms));
            Some(())
        };

        for index in 0..RECORDS_PER_SHARD_MAX {
            assert_eq!(add(&mut loads, format!("k{index}"), 1000), Some(()));
        }

        assert_eq!((loads.untracked_load_doubt_ms(TIMES, at(1000)), add(&mut loads, "late".into(), 2000)), (0, None));
        assert_eq!(loads.untracked_load_doubt_ms(TIMES, at(2500)), 2500);

        assert_eq!(add(&mut loads, "late".into(), 7000), Some(()));
        assert!(!loads.clean(at(7000)) && loads.by_key.len() == 1);
        assert!(loads.clean(at(700_000)));
    }

    #[test]
    fn unknown_changes_leave_a_gap_of_lag_and_lease() {
        let overflow = |loads: &mut LoadRecords, now: WrappingTime| {
            for index in 0..RECORDS_PER_SHARD_MAX {
                add(loads, &index.to_string(), 500).unwrap().note_change(TIMES_WITH_LAG, now);
            }
            assert!(add(loads, "loaded", 1000).is_some(), "changes make room for loads");
        };
        let causes: [fn(&mut LoadRecords, WrappingTime); 3] =
            [LoadRecords::note_untracked_activity, LoadRecords::note_flush, overflow];

        for cause in causes {
            let mut loads = LoadRecords::default();
            let later = at(101_000);
            cause(&mut loads, at(1000));
            assert!(!loads.clean(later));
            assert_eq!(
                [loads.untracked_load_doubt_ms(TIMES_WITH_LAG, later), loads.untracked_load_doubt_ms(TIMES, later)],
                [3000, 0]
            );
        }
    }

    /// As many keys as fit, which are known to be absent for an hour.
    fn full_of_absent_keys() -> LoadRecords {
        let mut loads = LoadRecords::default();
        for index in 0..RECORDS_PER_SHARD_MAX {
            add(&mut loads, &index.to_string(), 1000).unwrap().note_absent_at_origin(at(3_600_000));
        }
        loads
    }

    #[test]
    fn absence_is_forgotten_when_another_node_has_served_the_key() {
        let mut loads = full_of_absent_keys();
        let now = at(2000);
        loads.note_untracked_activity(now);
        assert!(!loads.by_key.values().any(|load| load.is_absent_at_origin(now)));
    }

    #[test]
    fn absent_keys_make_room_for_loads() {
        assert!(add(&mut full_of_absent_keys(), "new", 10_000).is_some());
    }

    #[test]
    fn only_a_few_shards_are_wide_at_a_time() {
        let shards = EnlargedShardCounter::default();
        let mut all: Vec<LoadRecords> = (0..=ENLARGED_SHARDS_MAX).map(|_| full_of_absent_keys()).collect();
        all.iter_mut().for_each(|loads| loads.enlarge_if_full(&shards));
        assert_eq!(
            all.iter().position(|loads| loads.records_max() == RECORDS_PER_SHARD_MAX),
            Some(ENLARGED_SHARDS_MAX)
        );
        all[0].clean(at(4_000_000));
        all[ENLARGED_SHARDS_MAX].enlarge_if_full(&shards);
        assert_eq!(all[ENLARGED_SHARDS_MAX].records_max(), ENLARGED_SHARD_RECORDS_MAX);
    }
}
