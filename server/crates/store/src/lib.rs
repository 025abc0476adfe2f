//! The store: all keys of a node, in shards with short locks.
//!
//! ```text
//! Store ── 1024 × ShardCell ── lock ── Shard ── Db 0 … 15 ── Table ── Bucket (one cache line) ── entry (one block)
//!              └ TablePrefetchHint: read without the lock, for prefetching only
//! Keyspace: the shards that one command has locked, and all access to keys
//! ```
//! The store's only I/O is to read a large value from a socket into its final place. Callers pass time and random
//! numbers as arguments, so that tests and simulations control both.
//!
//! All keys of a slot are in one shard. So a shard's lock orders the writes to a slot, and their effects.
//!
//! Unsafe code is limited to `entry`, `table`, `incoming`, `prefetch` and the call of the trainer in `compact`.

pub(crate) mod bucket;
pub mod compact;
mod compressed;
pub mod databases;
pub mod entry;
pub mod evict;
pub mod expire;
pub mod incoming;
pub mod jitter;
pub mod key;
pub mod keyspace;
pub mod lfu;
pub mod object;
pub mod observer;
pub(crate) mod prefetch;
pub mod rdb;
pub mod replicate;
pub mod sample;
pub mod scan;
pub(crate) mod shard;
pub mod shield;
pub mod slots;
pub mod snapshot;
pub(crate) mod stampedes;
pub mod string;
mod sync;
pub(crate) mod table;
pub mod types;
pub mod util;
pub mod waiters;

use std::sync::{
    OnceLock,
    atomic::{AtomicBool, AtomicU16, AtomicU32, AtomicU64, Ordering},
};

use rondache_common::size_class;
pub use rondache_common::{DATABASES, SHARDS};
use rondache_protocol::slot::{Database, WholeDatabases};

use self::{
    databases::Flushed,
    key::Key,
    shard::{ShardCell, ShardGuard},
    table::TablePrefetchHint,
};

/// Slots that share a shard.
pub(crate) const SLOTS_PER_SHARD: usize = rondache_protocol::slot::SLOTS as usize / SHARDS;

/// A callback that frees removed keys in the background, so that no client waits.
pub type Disposer = Box<dyn Fn(Flushed) + Send + Sync>;

/// How often a thread that waits for a shard checks whether a script holds shards for too long.
const BUSY_CHECK_INTERVAL: std::time::Duration = std::time::Duration::from_millis(10);

/// All keys of a node.
pub struct Store {
    shards: Box<[ShardCell]>,
    /// For each shard, the address of its hash table, for prefetching without the lock. These are stored apart from the
    /// locks and rarely written, so they stay in the caches of all cores.
    hints: Box<[TablePrefetchHint; SHARDS]>,
    /// The seed of the tables' hash function. Changes only while the store is empty: see [`Store::reseed`].
    seed: AtomicU64,
    /// The bits of [`WholeDatabases`]. They change together with the seed.
    whole: AtomicU16,
    disposer: OnceLock<Disposer>,
    records_effects: AtomicBool,
    /// Whether a script holds shards for too long.
    is_overdue: AtomicBool,
    /// How often a thread has waited a whole [`BUSY_CHECK_INTERVAL`] for a command's shard.
    long_shard_waits: AtomicU64,
    stand_in: OnceLock<fn()>,
    /// Whether any client has used FETCH.
    has_tokens: AtomicBool,
    /// Connections that have ended lately, and may have held leases.
    ended_holders: parking_lot::Mutex<std::collections::VecDeque<u32>>,
    enlarged_shards: shield::records::EnlargedShardCounter,
    invalidated: shield::prefixes::InvalidatedPrefixes,
    /// The number of nodes that share the slots, for limits that apply to the whole cluster.
    owners: AtomicU32,
    pub(crate) evictor: evict::Evictor,
    pub(crate) sampler: sample::Sampler,
    pub(crate) compaction: compact::Shared,
    pub(crate) snapshot: snapshot::RunningSnapshot,
    pub(crate) changes: replicate::changes::SharedChangeListState,
}

impl Store {
    /// An empty store. `seed` is the key of every table's hash function. Clients must not be able to predict it. All
    /// nodes of a cluster must have the same, so that a SCAN cursor has the same meaning on each of them.
    pub fn new(seed: u64) -> Self {
        let shards = (0..SHARDS as u32).map(|index| ShardCell::new(seed, index)).collect();
        Self {
            shards,
            hints: Box::new(std::array::from_fn(|_| TablePrefetchHint::default())),
            seed: AtomicU64::new(seed),
            whole: AtomicU16::new(WholeDatabases::default().bits()),
            disposer: OnceLock::new(),
            records_effects: AtomicBool::new(false),
            is_overdue: AtomicBool::new(false),
            long_shard_waits: AtomicU64::new(0),
            stand_in: OnceLock::new(),
            has_tokens: AtomicBool::new(false),
            ended_holders: Default::default(),
            invalidated: Default::default(),
            enlarged_shards: shield::records::EnlargedShardCounter::default(),
            owners: AtomicU32::new(1),
            evictor: evict::Evictor::default(),
            sampler: sample::Sampler::default(),
            compaction: Default::default(),
            snapshot: Default::default(),
            changes: Default::default(),
        }
    }

    /// Computes hash and slot of a key.
    #[inline]
    pub fn key<'a>(&self, db: usize, bytes: &'a [u8]) -> Key<'a> {
        Key::new(self.database(db), bytes, self.seed())
    }

    /// The database with this number.
    #[inline]
    pub fn database(&self, db: usize) -> Database {
        WholeDatabases::from_bits(self.whole.load(Ordering::Relaxed)).database(db)
    }

    /// Sets the callback that frees large values and dropped slots in the background. Without it, the thread that
    /// removes the keys frees them.
    pub fn set_disposer(&self, disposer: Disposer) {
        self.disposer.get_or_init(|| disposer);
    }

    /// The seed of the tables' hash function.
    #[inline]
    pub fn seed(&self) -> u64 {
        self.seed.load(Ordering::Relaxed)
    }

    /// Sets the hash seed and the whole databases of the cluster that the node joins. Returns `false`, and changes
    /// nothing, if the store is not empty.
    ///
    /// Keys whose hash was computed before must not be looked up afterwards. To guarantee that, the caller parks every
    /// slot first.
    pub fn reseed(&self, seed: u64, whole: WholeDatabases) -> bool {
        let mut guards: Vec<ShardGuard<'_>> = (0..SHARDS).map(|shard| self.lock(shard)).collect();
        let mut replaced = Vec::new();
        if guards.iter().any(|shard| shard.len() > 0) {
            return false;
        }

        self.seed.store(seed, Ordering::Relaxed);
        self.whole.store(whole.bits(), Ordering::Relaxed);
        guards.iter_mut().for_each(|shard| shard.reseed(seed, whole, &mut replaced));

        // Unlock before freeing the old tables: lock-free prefetches may read them until unlocking has published the
        // new tables' addresses.
        drop(guards);
        drop(replaced);
        true
    }

    /// Starts to load the shard and the bucket of `key`, before a command looks it up.
    #[inline]
    pub fn prefetch_bucket(&self, key: &Key<'_>) {
        self.shards[key.shard()].prefetch();
        self.hints[key.shard()].prefetch_bucket(key.hash);
    }

    /// Prefetches the replication state of a slot, before a command writes to it.
    #[inline]
    pub fn prefetch_slot(&self, slot: u16) {
        if self.records_effects() {
            self.shards[usize::from(slot) % SHARDS].slots_hint.prefetch(slot);
        }
    }

    /// Prefetches the entry of a key. Its bucket must have been prefetched before.
    #[inline]
    pub fn prefetch_entry(&self, hash: u64, shard: usize, pinned: &sync::Guard) {
        self.hints[shard].prefetch_entry(hash, pinned);
    }

    /// Turns the recording of effects on or off.
    pub fn set_records_effects(&self, on: bool) {
        self.records_effects.store(on, Ordering::Release);
    }

    #[inline]
    pub(crate) fn records_effects(&self) -> bool {
        self.records_effects.load(Ordering::Relaxed)
    }

    /// Sets whether a script has held its shards for too long. While it has, commands that wait for a shard may fail
    /// with `BUSY`.
    pub fn set_script_overdue(&self, is_overdue: bool) {
        self.is_overdue.store(is_overdue, Ordering::Relaxed);
    }

    /// Sets the function that does urgent work while a script is over its time limit. It must not lock a shard.
    pub fn set_busy_script_hook(&self, stand_in: fn()) {
        self.stand_in.get_or_init(|| stand_in);
    }

    /// Runs the hook for urgent work, such as replying `BUSY`, if a script is over its time limit. It is for threads
    /// that the script holds up: the one that runs the script, and those that wait for the script's shards.
    pub fn run_busy_script_hook(&self) {
        if let Some(stand_in) = self.stand_in.get().filter(|_| self.is_script_overdue()) {
            stand_in();
        }
    }

    pub(crate) fn is_script_overdue(&self) -> bool {
        self.is_overdue.load(Ordering::Relaxed)
    }

    /// Sets the number of nodes that share the slots.
    pub fn set_owner_count(&self, owners: u32) {
        self.owners.store(owners.max(1), Ordering::Relaxed);
    }

    /// The number of nodes that own slots; at least 1.
    pub fn owner_count(&self) -> u32 {
        self.owners.load(Ordering::Relaxed)
    }

    /// This node's share of a cluster-wide limit. 0 (no limit) stays 0.
    pub(crate) fn local_share_of_limit(&self, limit: u32) -> u32 {
        limit.div_ceil(self.owner_count())
    }

    /// The time that commands have waited for locked shards. Each wait is rounded down to a multiple of 10 ms.
    pub fn shard_wait_time(&self) -> std::time::Duration {
        BUSY_CHECK_INTERVAL.mul_f64(self.long_shard_waits.load(Ordering::Relaxed) as f64)
    }

    /// Locks a shard. `None` if it is still locked at `deadline`.
    pub fn lock_until(&self, shard: usize, deadline: std::time::Instant) -> Option<ShardGuard<'_>> {
        self.shards[shard].lock(&self.hints[shard], |mutex| mutex.try_lock_until(deadline))
    }

    /// Locks a shard. Returns `None` if the lock does not become free within `patience`.
    pub(crate) fn lock_for(&self, shard: usize, patience: std::time::Duration) -> Option<ShardGuard<'_>> {
        self.shards[shard].lock(&self.hints[shard], |mutex| mutex.try_lock_for(patience))
    }

    /// Locks a shard without waiting. Returns `None` if the lock is already held.
    #[inline]
    pub(crate) fn try_lock(&self, shard: usize) -> Option<ShardGuard<'_>> {
        self.shards[shard].lock(&self.hints[shard], |mutex| mutex.try_lock())
    }

    /// Locks a shard.
    #[inline]
    pub fn lock(&self, shard: usize) -> ShardGuard<'_> {
        self.try_lock(shard).unwrap_or_else(|| self.wait_for_shard(shard))
    }

    #[cold]
    fn wait_for_shard(&self, shard: usize) -> ShardGuard<'_> {
        loop {
            if let Some(guard) = self.lock_for(shard, BUSY_CHECK_INTERVAL) {
                return guard;
            }
            self.run_busy_script_hook();
        }
    }
}
