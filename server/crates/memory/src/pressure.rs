//! Divides eviction between a node's own keys and those that it holds as a replica.
//!
//! Only an owner may evict. If a full node evicted just its own keys, the replicas would displace them. So a node with
//! replicas starts a little below its limit, and has the same *share* of all its keys evicted:
//!
//! ```text
//! share = excess / used memory − the share that the owners have not deleted yet
//!    ├─► this node evicts that share of its own keys
//!    └─► Ack::Shed on every incoming stream ─► each owner evicts that share ─► UNLINK effects arrive
//! ```
//!
//! Keys then live equally long on every owner. The margin below the limit absorbs the writes that arrive meanwhile. If
//! the policy lets an owner evict nothing, it refuses writes to the slots of a full replica.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;
use rondache_config::settings::Settings;
use rondache_protocol::bus::{identity::Identity, replicate::EVICTION_SHARE_ALL};
use rondache_store::{
    evict::{Candidates, Scope},
    keyspace::Keyspace,
};
use tokio::sync::watch;

use super::{Memory, evict_one, eviction_scope};

/// A node with replicas starts to evict this far below its limit, in percent.
const EVICTION_MARGIN_PERCENT: u64 = 2;
/// An eviction round starts only if at least this fraction of the keys must go, or this many keys. Requests wait
/// while a worker evicts, so rounds stay short on a large node, too.
const EVICTION_SHARE_MIN: f64 = 0.001;
const EVICTIONS_PER_ROUND_MIN: f64 = 128.0;
/// The largest fraction of keys that is evicted in one round.
const EVICTION_SHARE_MAX: f64 = 0.05;
/// The maximum number of keys that are evicted in one round. It limits how long a worker is busy evicting.
const EVICTIONS_PER_ROUND_MAX: f64 = 4096.0;
/// Each tick multiplies `PendingEvictions::awaited` by this. Some evictions that this node has requested never happen:
/// the owner may have died, or have no key to evict. Without the decay they would stay expected forever, and this node
/// would request too few new ones.
const EXPECTED_EVICTIONS_DECAY_PER_TICK: f64 = 0.95;
/// An owner that evicts for a full replica normally picks keys which that replica holds. From this percentage of its
/// own limit on, the owner chooses among all its keys, because it would soon have to evict anyway.
const NEARLY_FULL_PERCENT: u64 = 90;

/// A request to evict keys, which a node that is short of memory sends to the owners of the slots that it replicates.
#[derive(Clone, Copy, Debug, Default)]
pub struct EvictionDemand {
    /// The sum of all fractions of keys that this node has asked owners to evict. Each replication stream sends its
    /// owner the increase since its last message. [`EVICTION_SHARE_ALL`] means 100 %.
    pub shares: u64,
    /// Whether the node has no room for further writes.
    pub is_full: bool,
}

/// Divides eviction between this node and the owners of the slots that it replicates. Only an owner may evict a key.
#[derive(Debug, Default)]
pub(super) struct Pressure {
    /// The current eviction request. Each incoming replication stream has a receiver.
    demand: watch::Sender<EvictionDemand>,
    /// No other lock is taken while it is held.
    pending_evictions: Mutex<PendingEvictions>,
    /// How many keys local writes had to evict since the last eviction round. They count towards this node's share.
    evicted_by_writes: AtomicU64,
    has_replica_out_of_memory: AtomicBool,
}

/// Evictions that were decided and have not happened yet, in keys.
#[derive(Debug, Default)]
struct PendingEvictions {
    /// Evictions expected from other owners.
    awaited: f64,
    /// Evictions that this node still has to make. Negative if its writes have evicted more than their share.
    own: f64,
}

impl PendingEvictions {
    /// Starts an eviction round to free the fraction `excess` of the memory. `held_keys` counts `own_keys` and the keys
    /// held as a replica. Returns the fraction of all held keys to evict, and how many of its own keys this node must
    /// evict. `None`: the evictions already expected from owners leave too little to do.
    fn start_round(&mut self, excess: f64, own_keys: f64, held_keys: f64) -> Option<(f64, usize)> {
        let share_max = EVICTION_SHARE_MAX.min(EVICTIONS_PER_ROUND_MAX / held_keys);
        let share = (excess - self.awaited / held_keys).min(share_max);
        if share < EVICTION_SHARE_MIN.min(EVICTIONS_PER_ROUND_MIN / held_keys) {
            return None;
        }
        self.awaited += share * (held_keys - own_keys);
        self.own = self.own.max(-own_keys / 4.0) + share * own_keys;
        let count = self.own.max(0.0).floor();
        self.own -= count;
        Some((share, count as usize))
    }
}

impl Pressure {
    /// Whether this node has incoming replication streams.
    pub(super) fn has_incoming_streams(&self) -> bool {
        self.demand.receiver_count() > 0
    }

    /// Wakes each incoming stream, so that it sends this node's memory state to its owner.
    pub(super) fn resend_eviction_demand(&self) {
        self.demand.send_modify(|_| {});
    }

    pub(super) fn note_evicted_by_write(&self) {
        if self.has_incoming_streams() {
            self.evicted_by_writes.fetch_add(1, Relaxed);
        }
    }
}

/// The headroom below the limit that absorbs replicated writes.
pub(super) fn eviction_margin_bytes(limit_bytes: u64) -> u64 {
    limit_bytes / 100 * EVICTION_MARGIN_PERCENT
}

impl Memory {
    /// Registers an incoming replication stream. The stream must call [`Memory::relieve_pressure`] after it has applied
    /// records, and whenever the returned receiver reports a change.
    pub fn subscribe_to_eviction_demand(&self) -> watch::Receiver<EvictionDemand> {
        self.pressure.demand.subscribe()
    }

    /// Records that the owners of replicated slots have evicted `keys` keys, so that this node no longer expects those
    /// evictions.
    pub fn note_deleted_by_owners(&self, keys: usize) {
        if keys > 0 && self.is_limited() {
            let mut pending_evictions = self.pressure.pending_evictions.lock();
            pending_evictions.awaited = (pending_evictions.awaited - keys as f64).max(0.0);
        }
    }

    /// The fraction of the used memory that must be freed to get `eviction_margin_bytes` below the limit. `None`: the
    /// node is already that far below, or memory is being freed in the background.
    fn excess_fraction(&self) -> Option<f64> {
        let limit_bytes = Some(self.limit_bytes.load(Relaxed)).filter(|&bytes| bytes > 0)?;
        let used_bytes = self.current_usage().dataset_bytes();
        let excess_bytes = used_bytes.checked_sub(limit_bytes - eviction_margin_bytes(limit_bytes))?;
        (!self.freeing.has_pending_keys()).then(|| excess_bytes as f64 / used_bytes as f64)
    }

    /// Reduces the number of evictions still expected from owners. While memory is short, also wakes the incoming
    /// replication streams, so that even idle ones call `relieve_pressure`.
    pub(super) fn tick_pressure(&self) {
        self.pressure.pending_evictions.lock().awaited *= EXPECTED_EVICTIONS_DECAY_PER_TICK;
        let is_short = self.excess_fraction().is_some();
        self.pressure.demand.send_if_modified(|demand| is_short || demand.is_full);
    }

    /// Whether [`Memory::relieve_pressure`] has something to do.
    pub fn is_under_pressure(&self) -> bool {
        self.excess_fraction().is_some() || self.pressure.demand.borrow().is_full
    }

    /// If memory is short, evicts a fraction of this node's own keys. Asks the owners of the slots that it replicates
    /// to evict the same fraction, and reports to them whether this node is full.
    pub fn relieve_pressure(&self, ks: &mut Keyspace<'_>, settings: &Settings, rng: &mut fastrand::Rng) {
        let (share, is_full) = match eviction_scope(settings.maxmemory_policy) {
            Some(scope) => (self.run_eviction_round(scope, ks, settings, rng), self.must_evict()),
            None => (None, self.excess_fraction().is_some()),
        };
        self.pressure.demand.send_if_modified(|demand| {
            demand.shares += (share.unwrap_or(0.0) * f64::from(EVICTION_SHARE_ALL)) as u64;
            std::mem::replace(&mut demand.is_full, is_full) != is_full || share.is_some()
        });
    }

    /// Evicts this node's own part of one round. Returns the fraction of keys that the owners must evict, or `None` if
    /// no round is needed.
    fn run_eviction_round(
        &self,
        scope: Scope,
        ks: &mut Keyspace<'_>,
        settings: &Settings,
        rng: &mut fastrand::Rng,
    ) -> Option<f64> {
        let census = ks.eviction_census(Candidates { scope, replica: None, keep: &settings.keep });
        let excess = self.excess_fraction().filter(|_| census.held_keys > census.keys)?;
        let (share, count) = {
            let mut pending_evictions = self.pressure.pending_evictions.lock();
            pending_evictions.own -= self.pressure.evicted_by_writes.swap(0, Relaxed) as f64;
            pending_evictions.start_round(excess, census.keys as f64, census.held_keys as f64)?
        };

        (0..count).all(|_| self.evict_with_backoff(ks, settings, rng));
        Some(share)
    }

    /// Evicts the fraction `share` of the keys that `replica` holds for this node. If this node is nearly full too,
    /// evicts that fraction of all its own keys. Returns `true` if this node is less than half full or has no limit:
    /// the operator should then be warned that it evicts despite ample room.
    pub fn evict_for_replica(
        &self,
        ks: &mut Keyspace<'_>,
        settings: &Settings,
        replica: Identity,
        share: f64,
        rng: &mut fastrand::Rng,
    ) -> bool {
        let Some(scope) = eviction_scope(settings.maxmemory_policy) else { return false };

        // If this node has free memory, evict only from the slots of the full replica. Otherwise choose among all keys,
        // which finds better victims.
        let limit_bytes = self.limit_bytes.load(Relaxed);
        let has_room =
            limit_bytes == 0 || self.current_usage().dataset_bytes() < limit_bytes / 100 * NEARLY_FULL_PERCENT;
        let replica = has_room.then_some(replica);
        let keys = ks.eviction_census(Candidates { scope, replica, keep: &settings.keep }).keys;

        // Round up or down at random, so that the count is right on average even if the share is less than one key.
        let count = (share * keys as f64 + rng.f64()) as usize;
        (0..count).all(|_| evict_one(ks, settings, replica, rng));
        limit_bytes == 0 || self.current_usage().dataset_bytes() < limit_bytes / 2
    }

    /// Whether a replica of this node's slots is out of memory, and this node can evict none of that replica's keys.
    #[inline]
    pub fn has_replica_out_of_memory(&self) -> bool {
        self.pressure.has_replica_out_of_memory.load(Relaxed)
    }

    /// Records whether a replica is out of memory, and this node can evict none of that replica's keys.
    pub fn set_has_replica_out_of_memory(&self, has_one: bool) {
        self.pressure.has_replica_out_of_memory.store(has_one, Relaxed);
    }
}

/// Whether the eviction policy lets this node evict keys that `replica` holds.
pub fn can_evict_for_replica(ks: &mut Keyspace<'_>, settings: &Settings, replica: Identity) -> bool {
    eviction_scope(settings.maxmemory_policy).is_some_and(|scope| {
        scope == Scope::All || ks.has_candidate(Candidates { scope, replica: Some(replica), keep: &settings.keep })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steady_writes_cause_short_rounds_however_many_keys_there_are() {
        for held_keys in [1e5, 1e6, 1e8] {
            let round_after = |writes: u32| {
                PendingEvictions::default().start_round(f64::from(writes) / held_keys, held_keys / 2.0, held_keys)
            };
            let (_, evictions) = (1..10_000).find_map(round_after).unwrap();
            assert!((40..=64).contains(&evictions), "{evictions} of {held_keys}");
        }
    }
}
