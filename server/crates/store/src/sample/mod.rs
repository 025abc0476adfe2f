//! Samples keys and reads, so that a node can estimate its hit ratio and predict it for other cache sizes.
//!
//! ```text
//! keys whose hash is below a threshold ─► miniatures ─► misses at other sizes, and why keys miss ─┐
//! every n-th read ──────────────────────► hot keys, hits and misses ──────────────────────────────┼─► for each family
//! each shard's latest missing key ──────► stampedes ──────────────────────────────────────────────┘
//! ```
//! A sample by hash has all requests of its keys, which a model of eviction needs. But one hot key inside or outside of it
//! would distort any count of hits. So those come from a sample of the reads.
//!
//! Both samples shrink when the traffic grows. A command never waits for them: while their lock is taken, it records
//! nothing. [`Store::reconcile_sample_with_keys`] repairs what that leaves out, and finds the keys that come and go with their
//! slots.
//!
//! The command's own thread runs the miniatures. A queue to another thread would need more memory than the whole
//! sample.

mod evicted;
mod expirations;
mod families;
mod hot;
mod miniatures;
mod tables;
#[cfg(test)]
mod tests;

use std::{
    sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use crossbeam_utils::CachePadded;
use parking_lot::Mutex;
pub use rondache_common::sample::{Expirations, SimulatedMisses};
use rondache_protocol::time::UnixTime;

use self::{
    evicted::EvictedCollections,
    families::Families,
    hot::HotKeys,
    miniatures::{KeyId, Miniatures, SizeAndDeadline},
};
pub use self::{
    evicted::{EvictedPrefix, MemoryShare},
    expirations::KeyPurpose,
    families::{Family, MissCause},
    hot::{HOT_KEY_LEN_MAX, HOT_KEYS_MAX, HotKey},
    miniatures::{Policy, SIMULATED_SIZES, UNLIMITED_SIZE_INDEX},
};
use crate::{
    SHARDS, Store,
    entry::{EntryRef, Marks, Value},
    key::Key,
    keyspace::{ExpiryRole, Keyspace},
    observer::EventClass,
    stampedes::LatestMiss,
    string::StringRef,
};

/// The time between two calls of [`Sampler::tick`] while there is traffic.
pub const TICK: Duration = Duration::from_millis(100);

/// At most a twelfth of the keys are sampled, because reading a sampled key costs about 400 extra instructions.
const HASH_THRESHOLD_MAX: u32 = u32::MAX / 12;
/// The key sample is halved if its keys get more requests than this in one tick.
const EVENTS_PER_TICK_MAX: u32 = 10_000;
/// The key sample grows no sooner than this after its last resize, because newly sampled keys have no access history.
const GROWTH_PAUSE_MS: u64 = 60_000;
/// The read sampling rate is halved after this many sampled reads in one tick, and doubled if a tick has only a quarter
/// as many.
const TARGET_SAMPLED_READS_PER_TICK: u32 = 16;

/// The samples may use `maxmemory` divided by this.
const MAXMEMORY_TO_SAMPLE_BYTES_RATIO: u64 = 100;
/// The memory for the statistics of key prefixes (families) and of hot keys. It does not depend on the number of
/// sampled keys.
const FIXED_OVERHEAD_BYTES: u64 = 48 * 1024;
const BYTES_PER_SAMPLED_KEY: u64 = 104;
/// The bounds for the number of sampled keys, including keys that are no longer stored.
const KEYS_MIN: u64 = 256;
const KEYS_MAX: u64 = 16 * 1024;

/// The scan for sampled keys reads at most this many buckets before it releases the shard's lock.
const BUCKETS_PER_LOCK: usize = 32;
const KEY_SCAN_LOCK_TIMEOUT: Duration = Duration::from_millis(100);

/// How every object of Java's serialisation begins.
const JAVA_STREAM_HEADER: &[u8] = b"\xac\xed\x00\x05";

/// A node's samples.
#[derive(Debug)]
pub struct Sampler {
    /// A key is sampled if the upper 32 bits of its hash are below this. So sampled keys are at the beginning of every
    /// table.
    threshold: AtomicU32,
    /// One read in `read_mask + 1` is sampled. That number is a power of two.
    read_mask: AtomicU64,
    /// Lock order: after a shard. No other lock is taken while it is held.
    state: CachePadded<Mutex<SamplerState>>,
    evicted: EvictedCollections,
    has_java_keys: AtomicBool,
}

#[derive(Debug, Default)]
struct SamplerState {
    miniatures: Miniatures,
    families: Families,
    hot: HotKeys,
    /// The misses at each simulated cache size, scaled to all keys: in the present period, and in the one before.
    misses: [[f64; SIMULATED_SIZES]; 2],
    /// Since the last tick: requests for sampled keys, and sampled reads.
    events: u32,
    reads: u32,
    resized_at: UnixTime,
}

/// The settings and the time that the node passes to its sampler at each tick.
#[derive(Clone, Copy, Debug)]
pub struct SamplerInputs {
    /// `maxmemory`. 0: no limit.
    pub limit_bytes: u64,
    /// The capacity of each simulated cache, as a multiple of the memory that the keys use now. It may be infinite.
    pub rooms: [f64; SIMULATED_SIZES],
    /// How keys are evicted.
    pub policy: Policy,
    /// The present time.
    pub now: UnixTime,
}

impl Default for Sampler {
    fn default() -> Self {
        Self {
            threshold: HASH_THRESHOLD_MAX.into(),
            read_mask: 0.into(),
            state: CachePadded::default(),
            evicted: EvictedCollections::default(),
            has_java_keys: false.into(),
        }
    }
}

impl Sampler {
    #[inline]
    fn is_sampled(&self, hash: u64) -> bool {
        ((hash >> 32) as u32) < self.threshold.load(Relaxed)
    }

    fn keys_per_sampled_key(&self) -> f64 {
        f64::from(u32::MAX) / f64::from(self.threshold.load(Relaxed))
    }

    /// Adapts the sampling rates and the simulated caches to the node's settings and traffic.
    pub fn tick(&self, conditions: &SamplerInputs) {
        let state = &mut *self.state.lock();
        let events = std::mem::take(&mut state.events);
        let reads = std::mem::take(&mut state.reads);

        let keys_max = match conditions.limit_bytes {
            0 => KEYS_MAX,
            bytes => ((bytes / MAXMEMORY_TO_SAMPLE_BYTES_RATIO).saturating_sub(FIXED_OVERHEAD_BYTES)
                / BYTES_PER_SAMPLED_KEY)
                .clamp(KEYS_MIN, KEYS_MAX),
        };
        state.miniatures.set_records_max(keys_max as usize);

        let threshold = self.threshold.load(Relaxed);
        if events > EVENTS_PER_TICK_MAX {
            self.resize_key_sample(state, threshold / 2, conditions.now);
        } else if events < EVENTS_PER_TICK_MAX / 4
            && state.miniatures.can_double_sample()
            && threshold < HASH_THRESHOLD_MAX
            && conditions.now.abs_diff(state.resized_at) > GROWTH_PAUSE_MS
        {
            self.resize_key_sample(state, HASH_THRESHOLD_MAX.min(2 * threshold), conditions.now);
        }

        if reads < TARGET_SAMPLED_READS_PER_TICK / 4 {
            self.read_mask.store(self.read_mask.load(Relaxed) >> if reads == 0 { 3 } else { 1 }, Relaxed);
        }

        if events > 0 {
            state.miniatures.remove_all_expired(conditions.now);
        }
        state.miniatures.configure(conditions.policy, &conditions.rooms);
        state.hot.rotate_window_if_due(conditions.now);
    }

    fn resize_key_sample(&self, state: &mut SamplerState, threshold: u32, now: UnixTime) {
        let before = self.threshold.swap(threshold.max(1), Relaxed);
        state
            .miniatures
            .scale_capacities(f64::from(threshold.max(1)) / f64::from(before), |id| self.is_sampled(id.hash()));
        state.resized_at = now;
    }

    /// Begins a new period, and drops the counts of the older one. Reports cover the present and the previous period.
    pub fn begin_period(&self) {
        let state = &mut *self.state.lock();
        state.misses = [[0.0; SIMULATED_SIZES], state.misses[0]];
        state.families.begin_period(state.miniatures.family_indexes());
    }

    /// Returns the simulated misses for each cache size.
    pub fn simulated_misses(&self) -> SimulatedMisses {
        let state = self.state.lock();
        SimulatedMisses {
            misses: std::array::from_fn(|size| (state.misses[0][size] + state.misses[1][size]) as u64),
            keys: state.miniatures.stored_len() as u64,
            weight: self.keys_per_sampled_key().round() as u64,
        }
    }

    /// Estimated statistics for each key prefix among the keys that this node owns.
    pub fn families(&self) -> Vec<Family> {
        let state = self.state.lock();
        state.families.report(state.miniatures.stored_keys(), self.keys_per_sampled_key())
    }

    /// Whether the latest scan has found keys whose names are serialised Java objects.
    pub fn has_java_keys(&self) -> bool {
        self.has_java_keys.load(Relaxed)
    }

    /// The keys that were read most in the last seconds.
    pub fn hot_keys(&self) -> Vec<HotKey> {
        self.state.lock().hot.report()
    }

    /// Adds `reads` to a key's hot-key count. It is for reads that bypass this store, such as merged remote reads.
    pub fn count_hot_key_reads(&self, db: usize, key: &Key<'_>, reads: u64) {
        if let Some(mut state) = self.state.try_lock() {
            state.hot.count_reads(KeyId::new(key.hash, db), key.bytes, reads);
        }
    }

    /// Forgets which keys were read so far.
    pub fn forget_hot_keys(&self) {
        self.state.lock().hot.clear();
    }

    /// Records that a database, or all of them, were emptied.
    pub(crate) fn note_flush(&self, db: Option<usize>) {
        self.state.lock().miniatures.delete_matching(|id| db.is_none_or(|db| db == id.db()));
    }

    /// Returns the index of a sampled key's record, and creates the record if needed. That may shrink the sample.
    /// `None`: the key is no longer in the sample, or no record is free.
    fn find_or_add_record(&self, state: &mut SamplerState, id: KeyId, key: &[u8], now: UnixTime) -> Option<usize> {
        if let Some(at) = state.miniatures.find(id) {
            return Some(at);
        }
        while state.miniatures.should_shrink_sample() && self.threshold.load(Relaxed) > 1 {
            self.resize_key_sample(state, self.threshold.load(Relaxed) / 4 * 3, now);
        }
        let family = self.is_sampled(id.hash()).then(|| state.family_of(key, false))?;
        state.miniatures.add(id, family)
    }
}

impl SamplerState {
    fn family_of(&mut self, key: &[u8], may_displace: bool) -> u8 {
        self.families.find_or_add(key, may_displace, |merged, into| self.miniatures.merge_families(merged, into))
    }
}

/// The memory that an entry uses.
#[inline]
fn stored_bytes(entry: EntryRef<'_>) -> usize {
    /// The size of a collection with more elements than this is estimated, because measuring it would take too long.
    const MEASURED_LEN_MAX: usize = 4096;
    const ESTIMATED_ELEMENT_BYTES: usize = 64;

    match entry.stored_representation() {
        Value::Object(object) if object.len() > MEASURED_LEN_MAX => object.len() * ESTIMATED_ELEMENT_BYTES,
        _ => entry.memory_usage(),
    }
}

/// An entry's size and deadline. The size is uncompressed, because the capacity of the simulated caches already
/// accounts for compression.
fn size_and_deadline(entry: EntryRef<'_>) -> SizeAndDeadline {
    /// The hash table's overhead per entry.
    const TABLE_OVERHEAD_BYTES: usize = 12;
    let bytes = match entry.stored_representation() {
        Value::String(StringRef::Compressed(string)) => entry.key().len() + string.len() + TABLE_OVERHEAD_BYTES,
        _ => stored_bytes(entry),
    };
    SizeAndDeadline {
        bytes: u32::try_from(bytes + TABLE_OVERHEAD_BYTES).unwrap_or(u32::MAX),
        deadline: entry.deadline(),
    }
}

impl Keyspace<'_> {
    /// Records a read if it is in the sample of reads, or its key is in the sample of keys. `count` selects every n-th
    /// read for the sample of reads. It is the keyspace's read counter plus a random offset.
    #[inline]
    pub(crate) fn sample_read(&self, key: &Key<'_>, found: Option<EntryRef<'_>>, touch: bool, count: u64) {
        let sampler = &self.store().sampler;
        let is_drawn = count & sampler.read_mask.load(Relaxed) == 0;
        if is_drawn || sampler.is_sampled(key.hash) {
            self.record_read(key, found, touch, is_drawn);
        }
    }

    /// Records a miss for the detection of stampedes, and in the samples if the read or its key is sampled.
    pub(crate) fn sample_miss(&self, key: &Key<'_>, touch: bool, count: u64) {
        let is_repeated = self.store().latest_miss(key).note_miss(key.hash, self.now());
        // Do not sample a protected key's miss if the key was just missed before. This client waits for the first
        // client's load and then reads again, and that read is counted.
        if !(is_repeated && self.is_protected(key)) {
            self.sample_read(key, None, touch, count);
        }
    }

    /// Records the load of a key that still has a value. It is a miss at every size: no larger cache would have saved it.
    pub(crate) fn sample_reload(&self, key: &Key<'_>, count: u64) {
        let sampler = &self.store().sampler;
        let read_mask = sampler.read_mask.load(Relaxed);
        let is_drawn = count & read_mask == 0;
        let cause = sampler.is_sampled(key.hash).then(|| self.cause_of_reload(key));
        if !is_drawn && cause.is_none() {
            return;
        }

        let Some(mut state) = sampler.state.try_lock() else { return };
        let family = state.family_of(key.bytes, is_drawn);
        if is_drawn {
            state.families.count_reads(family, false, read_mask + 1);
        }
        if let Some(cause) = cause {
            let weight = sampler.keys_per_sampled_key();
            state.misses[0].iter_mut().for_each(|misses| *misses += weight);
            state.families.count_miss_cause(family, cause, weight as u64);
        }
    }

    fn cause_of_reload(&self, key: &Key<'_>) -> MissCause {
        let is_invalidated = self.peek(key).is_none_or(|entry| {
            entry.marks().contains(Marks::IN_DOUBT) || tables::is_far_from_expiry(entry, self.now())
        });
        if is_invalidated { MissCause::Deleted } else { MissCause::Expired }
    }

    fn is_protected(&self, key: &Key<'_>) -> bool {
        self.options.rules.is_some_and(|rules| rules.protecting_rule(self.command_context.db, key.bytes).is_some())
    }

    #[inline(never)]
    fn record_read(&self, key: &Key<'_>, found: Option<EntryRef<'_>>, touch: bool, is_drawn: bool) {
        let sampler = &self.store().sampler;
        let command_context = &self.command_context;
        let Some(mut state) = sampler.state.try_lock().filter(|_| command_context.client_id != 0) else { return };
        let state = &mut *state;
        let id = KeyId::new(key.hash, command_context.db);

        if is_drawn {
            let weight = sampler.read_mask.load(Relaxed) + 1;
            let family = state.family_of(key.bytes, true);
            state.families.count_reads(family, found.is_some(), weight);
            state.hot.count_reads(id, key.bytes, weight);
            state.reads += 1;
            if state.reads.is_multiple_of(TARGET_SAMPLED_READS_PER_TICK) {
                sampler.read_mask.store(2 * weight.min(1 << 30) - 1, Relaxed);
            }
        }

        if !sampler.is_sampled(key.hash) || command_context.role != ExpiryRole::Owner {
            return;
        }

        state.events = state.events.saturating_add(1);
        let Some(at) = sampler.find_or_add_record(state, id, key.bytes, command_context.now) else { return };
        let missed = state.miniatures.simulate_read(
            at,
            found.map(|entry| move || size_and_deadline(entry)),
            touch,
            command_context.now,
        );

        if missed != 0 {
            let weight = sampler.keys_per_sampled_key();
            miniatures::miniature_indexes(missed).for_each(|size| state.misses[0][size] += weight);
        }
        if found.is_none() {
            let (family, cause) = state.miniatures.family_and_miss_cause(at);
            state.families.count_miss_cause(family, cause, sampler.keys_per_sampled_key() as u64);
        }
    }

    /// Records a write or a removal of a sampled key. Also counts a stampede if a SET of any key reveals one.
    #[inline]
    pub(crate) fn sample_change(&self, key: &Key<'_>, class: EventClass, event: &str) {
        let latest_miss = self.store().latest_miss(key);
        if latest_miss.matches_hash(key.hash) && event == "set" && latest_miss.note_load(self.now()) {
            self.record_stampede(key);
        }
        if self.store().sampler.is_sampled(key.hash) && self.command_context.role == ExpiryRole::Owner {
            self.record_change(key, class);
        }
    }

    #[cold]
    fn record_stampede(&self, key: &Key<'_>) {
        if let Some(rule) = self.rule_of(key) {
            rule.tally.symptoms.note_stampede(self.now());
        }

        if let Some(mut state) =
            self.store().sampler.state.try_lock().filter(|_| self.command_context.role == ExpiryRole::Owner)
        {
            let family = state.family_of(key.bytes, true);
            state.families.count_stampede(family);
        }
    }

    #[inline(never)]
    fn record_change(&self, key: &Key<'_>, class: EventClass) {
        let sampler = &self.store().sampler;
        let now = self.now();
        let found = self.peek_including_expired(key).map(size_and_deadline);
        let Some(mut state) = sampler.state.try_lock() else { return };
        let state = &mut *state;
        let id = KeyId::new(key.hash, self.command_context.db);
        state.events = state.events.saturating_add(1);

        if let Some(found) = found {
            if let Some(at) = sampler.find_or_add_record(state, id, key.bytes, now) {
                state.miniatures.simulate_write(at, found, true, now);
            }
        } else if let Some(at) = state.miniatures.find(id) {
            // Apply only a client's deletion to the simulated caches. They evict and expire keys on their own.
            match class.intersects(EventClass::EVICTED | EventClass::EXPIRED) && self.command_context.client_id == 0 {
                true => state.miniatures.mark_not_stored(at),
                false => state.miniatures.simulate_delete(at),
            }
        }
    }
}

impl Store {
    /// The sampler of keys and reads.
    pub fn sampler(&self) -> &Sampler {
        &self.sampler
    }

    #[inline]
    fn latest_miss(&self, key: &Key<'_>) -> &LatestMiss {
        &self.shards[key.shard()].latest_miss
    }

    /// Estimates the share of the owned keys' bytes that is in whole databases, from 0 to 1.
    pub fn share_of_whole_databases(&self) -> f64 {
        self.sampler.state.lock().miniatures.stored_share(|db| self.database(db).whole_slot().is_some())
    }

    /// Corrects the sample by scanning the keys that the node owns. The sample misses changes when its lock is busy,
    /// and when slots move. Gives up if a long command holds a shard. The caller must not hold any shard.
    pub fn reconcile_sample_with_keys(&self, now: UnixTime) {
        let mut has_java_keys = false;
        let is_complete = self.scan_sampled_keys(&mut |db, hash, entry| {
            has_java_keys |= entry.key().starts_with(JAVA_STREAM_HEADER);

            let found = size_and_deadline(entry);
            let state = &mut *self.sampler.state.lock();
            if let Some(at) = self.sampler.find_or_add_record(state, KeyId::new(hash, db), entry.key(), now) {
                state.miniatures.mark_stored(at, || found, now);
            }
        });
        if is_complete {
            self.sampler.has_java_keys.store(has_java_keys, Relaxed);
            self.sampler.state.lock().miniatures.end_key_scan();
        }
    }

    /// Visits each sampled key that the node owns, with its database and hash. Returns `false` if it has left out a
    /// shard that a long command holds, and all later ones.
    fn scan_sampled_keys(&self, visit: &mut dyn FnMut(usize, u64, EntryRef<'_>)) -> bool {
        for shard in 0..SHARDS {
            let mut next = Some((0, 0));
            while let Some(from) = next {
                let Some(locked) = self.lock_for(shard, KEY_SCAN_LOCK_TIMEOUT) else { return false };
                next = self.scan_sampled_keys_step(&locked, from, visit);
            }
        }
        true
    }

    /// Visits the sampled keys in a few buckets of database `from`, starting at `position`. Returns the database and
    /// position at which to continue, or `None` if the shard is done.
    fn scan_sampled_keys_step(
        &self,
        shard: &crate::shard::Shard,
        (from, mut position): (usize, u32),
        visit: &mut dyn FnMut(usize, u64, EntryRef<'_>),
    ) -> Option<(usize, u32)> {
        let sampler = &self.sampler;
        let owned = shard.owned_slots();
        let has_keys = |db: &usize| shard.db(*db).is_some_and(|content| content.len_in_slots(owned) > 0);
        let db = (from..shard.db_count()).find(has_keys)?;
        if db != from {
            position = 0;
        }

        let content = shard.db(db)?;
        for _ in 0..BUCKETS_PER_LOCK {
            let next = content.table.scan(position, |entry| {
                let hash = content.table.hash(entry.key());
                if sampler.is_sampled(hash) && owned.has_key(content.database, entry.key()) {
                    visit(db, hash, entry);
                }
            });
            match next.filter(|next| sampler.is_sampled(u64::from(*next) << 32)) {
                Some(next) => position = next,
                None => return Some((db + 1, 0)),
            }
        }
        Some((db, position))
    }
}
