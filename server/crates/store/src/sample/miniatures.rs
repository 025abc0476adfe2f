//! Small models of the cache at several sizes, which get the requests of the sampled keys (Waldspurger et al., *Cache
//! modeling and optimization using miniature simulations*, ATC 2017). They evict as [`crate::evict`] does, and hold no
//! values.
//!
//! They assume that a client loads and stores a key after a miss:
//! - If only a miniature misses, it stores the key at once, with its last size and TTL.
//! - If the real cache misses, the writes that follow reach only the miniatures that have missed, too.
//!
//! A miniature's capacity is a multiple of the bytes that the real cache holds *of the sampled keys*. That covers
//! replicas, compression and the allocator's gaps, and most of the sample's own error.

use std::collections::VecDeque;

use hashbrown::HashTable;
pub use rondache_common::sample::{SIMULATED_SIZES, UNLIMITED_SIZE_INDEX};
use rondache_protocol::time::UnixTime;

use super::families::MissCause;
use crate::{
    DATABASES,
    bucket::META_FREQUENCY,
    evict::{FREQUENCY_GHOST_HIT, GHOST_RATIO, SMALL_QUEUE_PERCENT, SMALL_QUEUE_PERCENT_MAX},
};

/// A set of miniatures (simulated cache sizes), with one bit for each.
type MiniatureMask = u8;
const ALL_MINIATURES: MiniatureMask = MiniatureMask::MAX;
const LIMITED_MINIATURES: MiniatureMask = ALL_MINIATURES & !(1 << UNLIMITED_SIZE_INDEX);

/// At most one record in this many may belong to a key that the real cache holds. The rest are for keys that only the
/// larger simulated caches hold.
const RECORDS_PER_STORED_KEY: usize = 5;
/// The most records that are examined to find one that can be reused for a new key.
const VICTIM_SEARCH_LEN_MAX: usize = 256;
/// Longer TTLs are capped to this (12 days), because the simulation's 32-bit times wrap.
const TTL_MS_MAX: u64 = 1 << 30;

/// How the simulated caches evict. Redis's policies are approximated: LFU by S3-FIFO, and LRU by a clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// Whether new keys enter S3-FIFO's small queue, from which they are evicted first.
    pub has_small_queue: bool,
    /// The cap of a key's access counter, 0 to 3: the number of clock rounds that it can survive without another
    /// access.
    pub frequency_max: u8,
    /// Whether keys without a TTL are never evicted.
    pub is_volatile_only: bool,
}

impl Default for Policy {
    fn default() -> Self {
        Self { has_small_queue: true, frequency_max: META_FREQUENCY, is_volatile_only: false }
    }
}

/// A key's hash, with its database in the lowest bits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct KeyId(u64);

impl KeyId {
    pub(super) const fn new(hash: u64, db: usize) -> Self {
        Self(hash - hash % DATABASES as u64 + db as u64)
    }

    pub(super) const fn hash(self) -> u64 {
        self.0
    }

    pub(super) const fn db(self) -> usize {
        self.0 as usize % DATABASES
    }

    /// Rehashes the id for the index, because the highest bits of all sampled hashes are zero.
    const fn index_hash(self) -> u64 {
        self.0.rotate_right(DATABASES.ilog2()).wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }
}

/// A key's size and deadline in the real cache.
#[derive(Clone, Copy, Debug)]
pub(super) struct SizeAndDeadline {
    pub(super) bytes: u32,
    pub(super) deadline: Option<UnixTime>,
}

/// The facts about a sampled key that its family's statistics need.
pub(super) struct SampledKey {
    pub(super) family: u8,
    pub(super) bytes: u32,
    /// 0: the key has no TTL.
    pub(super) ttl_ms: u32,
    /// The low bits of the Unix time of the key's last hit.
    pub(super) read_ms: Option<u32>,
}

#[derive(Clone, Debug, Default)]
struct SampledKeyRecord {
    id: KeyId,
    bytes: u32,
    /// The key's TTL, or 0 if it has none.
    ttl_ms: u32,
    /// The low bits of the deadline in the real cache.
    deadline_ms: u32,
    /// The time of the last hit in the real cache. 0: there was none.
    read_ms: u32,
    /// For each simulated cache: the key's deadline while that cache holds it. After eviction: the key's position in
    /// the ghost queue, where S3-FIFO remembers recently evicted keys.
    times: [u32; SIMULATED_SIZES],
    frequencies: [u8; SIMULATED_SIZES],
    /// Bit sets of the simulated caches that hold the key (`present`), that have it in their main queue (`promoted`),
    /// and that have it in their ghost queue (`ghosts`).
    present: MiniatureMask,
    promoted: MiniatureMask,
    ghosts: MiniatureMask,
    /// The simulated caches whose small or main queue contains this record's index. A removed key stays queued until it
    /// reaches the queue's head.
    in_small: MiniatureMask,
    in_main: MiniatureMask,
    /// The simulated caches to which the key's next write applies. After a miss in the real cache, the client loads and
    /// stores the key. A simulated cache that had a hit would not have caused that write, so it is left out.
    loading: MiniatureMask,
    family: u8,
    /// Why the key is missing even from the simulated cache of unlimited size.
    cause: MissCause,
    /// Whether the real cache has the key.
    is_stored: bool,
    /// Whether the key was used since the search for a free record last came by.
    is_recent: bool,
    /// The number of scans of the real cache since the key was last seen there.
    scans_since_seen: u8,
}

#[derive(Debug)]
struct Miniature {
    room_bytes: u64,
    used_bytes: u64,
    len: usize,
    /// The small and the main queue, as indexes of records. Bound: a queue holds each record at most once.
    small: VecDeque<u16>,
    main: VecDeque<u16>,
    /// Counts the keys that have entered the ghost queue.
    ghost_end: u32,
}

/// Simulations of the cache at several sizes. They share one record for each sampled key.
#[derive(Debug)]
pub(super) struct Miniatures {
    records: Vec<SampledKeyRecord>,
    index: HashTable<u16>,
    /// The indexes of unused records.
    free: Vec<u16>,
    len_max: usize,
    /// The next record to replace.
    hand: usize,
    sizes: [Miniature; SIMULATED_SIZES],
    policy: Policy,
    /// The number and the bytes of the sampled keys that the real cache holds.
    stored_len: usize,
    stored_bytes: u64,
    rng: fastrand::Rng,
}

/// The indexes of the miniatures in a set.
pub(super) fn miniature_indexes(mut sizes: MiniatureMask) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let size = (sizes != 0).then(|| sizes.trailing_zeros() as usize % SIMULATED_SIZES)?;
        sizes &= sizes - 1;
        Some(size)
    })
}

impl Default for Miniatures {
    fn default() -> Self {
        let small = VecDeque::new;
        let main = VecDeque::new;
        let empty =
            |_| Miniature { room_bytes: u64::MAX, used_bytes: 0, len: 0, small: small(), main: main(), ghost_end: 0 };
        Self {
            records: Vec::new(),
            index: HashTable::new(),
            free: Vec::new(),
            len_max: super::KEYS_MIN as usize,
            hand: 0,
            sizes: std::array::from_fn(empty),
            policy: Policy::default(),
            stored_len: 0,
            stored_bytes: 0,
            rng: fastrand::Rng::with_seed(0),
        }
    }
}

/// Management of the records.
impl Miniatures {
    /// Sets the maximum number of records. Resets the simulation if there are already more.
    pub(super) fn set_records_max(&mut self, len_max: usize) {
        if len_max < self.records.len() {
            *self = Self::default();
        }
        self.len_max = len_max;
    }

    /// Whether stored keys use too many of the records, so that the sample has to shrink.
    pub(super) fn should_shrink_sample(&self) -> bool {
        self.stored_len * RECORDS_PER_STORED_KEY > self.len_max
    }

    /// Whether the sample uses so few records that it could double.
    pub(super) fn can_double_sample(&self) -> bool {
        self.stored_len * RECORDS_PER_STORED_KEY * 3 < self.len_max
    }

    pub(super) fn stored_len(&self) -> usize {
        self.stored_len
    }

    /// The share of the stored bytes that is in the chosen databases.
    pub(super) fn stored_share(&self, is_chosen: impl Fn(usize) -> bool) -> f64 {
        let chosen = self.records.iter().filter(|record| record.is_stored && is_chosen(record.id.db()));
        chosen.map(|record| u64::from(record.bytes)).sum::<u64>() as f64 / self.stored_bytes.max(1) as f64
    }

    pub(super) fn stored_keys(&self) -> impl Iterator<Item = SampledKey> {
        (0..self.records.len()).filter_map(|at| self.stored_key(at))
    }

    pub(super) fn stored_key(&self, at: usize) -> Option<SampledKey> {
        let SampledKeyRecord { is_stored, family, bytes, ttl_ms, read_ms, .. } = self.records[at];
        is_stored.then_some(SampledKey { family, bytes, ttl_ms, read_ms: (read_ms != 0).then_some(read_ms) })
    }

    pub(super) fn family_indexes(&self) -> impl Iterator<Item = u8> {
        self.records.iter().map(|record| record.family)
    }

    pub(super) fn merge_families(&mut self, merged: &[u8], into: u8) {
        self.records
            .iter_mut()
            .filter(|record| merged.contains(&record.family))
            .for_each(|record| record.family = into);
    }

    #[inline]
    pub(super) fn find(&self, id: KeyId) -> Option<usize> {
        self.index.find(id.index_hash(), |at| self.records[usize::from(*at)].id == id).map(|at| usize::from(*at))
    }

    /// Creates a record for a key that is in no simulated cache yet. Returns `None` if no record can be reused.
    pub(super) fn add(&mut self, id: KeyId, family: u8) -> Option<usize> {
        if self.free.is_empty() && self.records.len() < self.len_max {
            if self.records.len() == self.records.capacity() {
                self.records.reserve_exact(
                    self.records.len().max(VICTIM_SEARCH_LEN_MAX).min(self.len_max - self.records.len()),
                );
            }
            self.free.push(self.records.len() as u16);
            self.records.push(SampledKeyRecord::default());
        } else if self.free.is_empty() {
            let oldest = (0..VICTIM_SEARCH_LEN_MAX).find_map(|_| {
                self.hand = (self.hand + 1) % self.records.len();
                let record = &mut self.records[self.hand];
                let is_needed = std::mem::take(&mut record.is_recent)
                    || record.is_stored
                    || record.present & LIMITED_MINIATURES != 0;
                (!is_needed).then_some(self.hand)
            });
            self.free_record(oldest?);
        }

        let at = self.free.pop()?;
        let record = &mut self.records[usize::from(at)];
        record.id = id;
        record.family = family;
        record.loading = ALL_MINIATURES;
        record.is_recent = true;
        self.index.insert_unique(id.index_hash(), at, |at| self.records[usize::from(*at)].id.index_hash());
        Some(at.into())
    }

    fn free_record(&mut self, at: usize) {
        self.simulate_delete(at);
        let SampledKeyRecord { id, in_small, in_main, .. } = self.records[at];
        if let Ok(entry) = self.index.find_entry(id.index_hash(), |known| usize::from(*known) == at) {
            entry.remove();
            self.free.push(at as u16);
        }
        self.records[at] = SampledKeyRecord { in_small, in_main, ..SampledKeyRecord::default() };
    }

    /// Multiplies the simulated caches' capacities by `factor`, after the sample has grown or shrunk by that much.
    /// Forgets the keys for which `stays` returns false.
    pub(super) fn scale_capacities(&mut self, factor: f64, stays: impl Fn(KeyId) -> bool) {
        for at in 0..self.records.len() {
            if !stays(self.records[at].id) {
                self.free_record(at);
            }
        }
        for miniature in self.sizes.iter_mut().filter(|miniature| miniature.room_bytes != u64::MAX) {
            miniature.room_bytes = (miniature.room_bytes as f64 * factor) as u64;
        }
    }

    /// Sets the eviction policy, and each simulated cache's capacity: its factor in `rooms` times the bytes of the
    /// sampled keys in the real cache. Evicts keys that do not fit.
    pub(super) fn configure(&mut self, policy: Policy, rooms: &[f64; SIMULATED_SIZES]) {
        self.policy = policy;
        for size in miniature_indexes(LIMITED_MINIATURES) {
            let is_known = self.stored_bytes > 0 && rooms[size].is_finite();
            self.sizes[size].room_bytes =
                if is_known { (self.stored_bytes as f64 * rooms[size]) as u64 } else { u64::MAX };
            self.make_room(size, 0);
        }
    }

    #[cfg(test)]
    pub(super) fn memory_usage(&self) -> usize {
        let queued: usize =
            self.sizes.iter().map(|miniature| miniature.small.capacity() + miniature.main.capacity()).sum();
        self.records.capacity() * size_of::<SampledKeyRecord>()
            + self.index.allocation_size()
            + 2 * (queued + self.free.capacity())
    }
}

/// Applies the real cache's reads, writes and deletions to the simulated caches.
impl Miniatures {
    /// Simulates a read of the key. `found` is set if the real cache hit. Returns the simulated caches that missed.
    #[inline]
    pub(super) fn simulate_read(
        &mut self,
        at: usize,
        found: Option<impl FnOnce() -> SizeAndDeadline>,
        touch: bool,
        now: UnixTime,
    ) -> MiniatureMask {
        let is_hit = found.is_some();
        match found {
            Some(found) => self.mark_stored(at, found, now),
            None => self.mark_not_stored(at),
        }

        self.remove_if_expired(at, now);
        if touch {
            self.touch(at, ALL_MINIATURES);
        }

        let record = &mut self.records[at];
        let missed = !record.present;
        record.is_recent = true;
        record.loading = missed;
        if is_hit {
            record.read_ms = now.as_ms() as u32;
            record.loading = ALL_MINIATURES;
            let deadline_ms = (now.as_ms() as u32).wrapping_add(record.ttl_ms);
            miniature_indexes(missed).for_each(|size| self.admit(at, size, deadline_ms));
        }
        missed
    }

    /// The family of a key that the real cache has just missed, and the reason.
    pub(super) fn family_and_miss_cause(&self, at: usize) -> (u8, MissCause) {
        let record = &self.records[at];
        (record.family, if record.present & 1 << UNLIMITED_SIZE_INDEX != 0 { MissCause::Evicted } else { record.cause })
    }

    /// Records that the real cache holds the key. If that was not known, simulates a write of the key.
    #[inline]
    pub(super) fn mark_stored(&mut self, at: usize, found: impl FnOnce() -> SizeAndDeadline, now: UnixTime) {
        self.records[at].scans_since_seen = 0;
        if !self.records[at].is_stored {
            self.simulate_write(at, found(), false, now);
        }
    }

    /// Simulates a write of the key. It counts as an access if `touch` is set.
    pub(super) fn simulate_write(
        &mut self,
        at: usize,
        SizeAndDeadline { bytes, deadline }: SizeAndDeadline,
        touch: bool,
        now: UnixTime,
    ) {
        self.remove_if_expired(at, now);

        let ttl_ms = deadline.map_or(0, |deadline| deadline.ms_since(now).clamp(1, TTL_MS_MAX) as u32);
        let ends_ms = (now.as_ms() as u32).wrapping_add(ttl_ms);
        let deadline_ms = deadline.map_or(0, UnixTime::as_ms) as u32;

        let record = &mut self.records[at];
        let was_stored = std::mem::replace(&mut record.is_stored, true);
        let old_bytes = std::mem::replace(&mut record.bytes, bytes);
        let reached = record.loading;
        self.stored_len += usize::from(!was_stored);
        self.stored_bytes = self.stored_bytes + u64::from(bytes) - if was_stored { old_bytes.into() } else { 0 };

        if !was_stored || record.deadline_ms != deadline_ms {
            record.ttl_ms = ttl_ms;
            record.deadline_ms = deadline_ms;
            miniature_indexes(reached & record.present).for_each(|size| record.times[size] = ends_ms);
        }

        record.is_recent = true;
        record.scans_since_seen = 0;
        let present = record.present;
        let unqueued = record.promoted & !record.in_main;
        self.touch(at, if touch { reached } else { 0 });
        miniature_indexes(unqueued & LIMITED_MINIATURES).for_each(|size| self.promote(at, size));

        for size in miniature_indexes(if bytes == old_bytes { 0 } else { present }) {
            self.sizes[size].used_bytes = self.sizes[size].used_bytes + u64::from(bytes) - u64::from(old_bytes);
            self.make_room(size, 0);
        }
        miniature_indexes(reached & !present).for_each(|size| self.admit(at, size, ends_ms));
    }

    /// Records that the real cache has evicted or expired the key.
    pub(super) fn mark_not_stored(&mut self, at: usize) {
        let record = &mut self.records[at];
        record.loading = ALL_MINIATURES;
        if std::mem::take(&mut record.is_stored) {
            self.stored_len -= 1;
            self.stored_bytes -= u64::from(record.bytes);
        }
    }

    /// Simulates a client's deletion of the key.
    pub(super) fn simulate_delete(&mut self, at: usize) {
        self.mark_not_stored(at);
        self.remove(at, ALL_MINIATURES, MissCause::Deleted);
    }

    pub(super) fn delete_matching(&mut self, is_deleted: impl Fn(KeyId) -> bool) {
        for at in 0..self.records.len() {
            if self.records[at].present != 0 && is_deleted(self.records[at].id) {
                self.simulate_delete(at);
            }
        }
    }

    /// Call after a scan of the real cache. Forgets the keys that two scans in a row have not found, such as those of
    /// moved slots. One scan is not enough, because a key may be written just after the scan has passed it.
    pub(super) fn end_key_scan(&mut self) {
        for at in 0..self.records.len() {
            let record = &mut self.records[at];
            record.scans_since_seen = record.scans_since_seen.saturating_add(1);
            if record.is_stored && record.scans_since_seen > 2 {
                self.free_record(at);
            }
        }
    }

    pub(super) fn remove_all_expired(&mut self, now: UnixTime) {
        (0..self.records.len()).for_each(|at| self.remove_if_expired(at, now));
    }

    #[inline]
    fn remove_if_expired(&mut self, at: usize, now: UnixTime) {
        let record = &self.records[at];
        if record.ttl_ms != 0 && record.present != 0 {
            let is_over = |size: usize| record.times[size].wrapping_sub(now.as_ms() as u32).cast_signed() <= 0;
            let over = (0..SIMULATED_SIZES).fold(0, |over, size| over | MiniatureMask::from(is_over(size)) << size);
            if over & record.present != 0 {
                self.remove(at, over, MissCause::Expired);
            }
        }
    }
}

/// Eviction.
impl Miniatures {
    #[inline]
    fn touch(&mut self, at: usize, sizes: MiniatureMask) {
        for (size, frequency) in self.records[at].frequencies.iter_mut().enumerate() {
            *frequency = (*frequency + (sizes >> size & 1)).min(self.policy.frequency_max);
        }
    }

    fn remove(&mut self, at: usize, sizes: MiniatureMask, cause: MissCause) {
        let record = &mut self.records[at];
        for size in miniature_indexes(sizes & record.present) {
            self.sizes[size].len -= 1;
            self.sizes[size].used_bytes -= u64::from(record.bytes);
        }
        if sizes & record.present & 1 << UNLIMITED_SIZE_INDEX != 0 {
            record.cause = cause;
        }
        record.present &= !sizes;
        record.promoted &= !sizes;
    }

    fn admit(&mut self, at: usize, size: usize, deadline_ms: u32) {
        self.make_room(size, self.records[at].bytes.into());
        let record = &mut self.records[at];
        let miniature = &mut self.sizes[size];
        let bit = 1 << size;

        let age = miniature.ghost_end.wrapping_sub(std::mem::replace(&mut record.times[size], deadline_ms));
        let is_remembered = record.ghosts & bit != 0 && f64::from(age) < miniature.len as f64 * GHOST_RATIO;
        record.present |= bit;
        record.ghosts &= !bit;
        record.frequencies[size] = if is_remembered { FREQUENCY_GHOST_HIT } else { 0 };
        miniature.len += 1;
        miniature.used_bytes += u64::from(record.bytes);

        if size == UNLIMITED_SIZE_INDEX {
            return;
        }
        if is_remembered || !self.policy.has_small_queue {
            return self.promote(at, size);
        }

        if record.in_small & bit == 0 {
            record.in_small |= bit;
            miniature.small.push_back(at as u16);
        }
        if miniature.small.len() * 100 > miniature.len * SMALL_QUEUE_PERCENT_MAX + 100
            && let Some(oldest) = self.pop_small(size)
        {
            self.promote(oldest, size);
        }
    }

    fn is_evictable(&self, at: usize) -> bool {
        !self.policy.is_volatile_only || self.records[at].ttl_ms != 0
    }

    /// Moves a key to the main queue, unless it cannot be evicted. Under S3-FIFO it gets a random position. That mimics
    /// the real cache, where a promoted key lies at a random distance from eviction's clock hand. Under other policies
    /// the key goes to the end.
    fn promote(&mut self, at: usize, size: usize) {
        let is_evictable = self.is_evictable(at);
        let record = &mut self.records[at];
        let main = &mut self.sizes[size].main;
        let bit = 1 << size;
        record.promoted |= bit;
        if is_evictable && record.in_main & bit == 0 {
            record.in_main |= bit;
            main.insert(
                if self.policy.has_small_queue { self.rng.usize(..=main.len()) } else { main.len() },
                at as u16,
            );
        }
    }

    /// Pops the oldest record index from the small queue. `None` if there is none, or its key was removed or promoted.
    fn pop_small(&mut self, size: usize) -> Option<usize> {
        let at = usize::from(self.sizes[size].small.pop_front()?);
        let record = &mut self.records[at];
        let bit = 1 << size;
        record.in_small &= !bit;
        (record.present & !record.promoted & bit != 0).then_some(at)
    }

    /// Evicts keys until `bytes` more fit, or none is left to evict.
    fn make_room(&mut self, size: usize, bytes: u64) {
        let bit = 1 << size;
        while self.sizes[size].used_bytes + bytes > self.sizes[size].room_bytes {
            let miniature = &mut self.sizes[size];
            let is_small_due = miniature.small.len() * 100 > miniature.len * SMALL_QUEUE_PERCENT;
            if let Some(at) = miniature.main.pop_front_if(|_| !is_small_due).map(usize::from) {
                let is_candidate = self.records[at].promoted & bit != 0 && self.is_evictable(at);
                if is_candidate && self.records[at].frequencies[size] > 0 {
                    self.records[at].frequencies[size] -= 1;
                    self.sizes[size].main.push_back(at as u16);
                    continue;
                }

                self.records[at].in_main &= !bit;
                self.remove(at, if is_candidate { bit } else { 0 }, MissCause::Evicted);
            } else if miniature.small.is_empty() {
                return;
            } else if let Some(at) = self.pop_small(size) {
                if std::mem::take(&mut self.records[at].frequencies[size]) > 0 || !self.is_evictable(at) {
                    self.promote(at, size);
                    continue;
                }

                self.remove(at, bit, MissCause::Evicted);
                let record = &mut self.records[at];
                let miniature = &mut self.sizes[size];
                miniature.ghost_end = miniature.ghost_end.wrapping_add(1);
                record.ghosts |= bit;
                record.times[size] = miniature.ghost_end;
            }
        }
    }
}
