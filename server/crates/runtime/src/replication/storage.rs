//! Carries out the coordinator's orders: changes the state of slots in the store, and their routes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use rondache_cluster::storage::{Data, EpochStartData, Event, HeldData, Order, Storage};
use rondache_node::state::activity::IDLE_ROUND_MS;
use rondache_peers::{routing::Route, status::ReplicationCount};
use rondache_protocol::{
    bus::{
        changes::{ALL_DATABASES, ChangeList, FULL_FLUSH_HASH},
        codec,
        identity::Identity,
    },
    time::{BootTime, UnixTime},
};
use rondache_store::replicate::{Role, control::SlotControl, filling::FillStep, outgoing::Outgoing};
use rondache_system::clock;

use super::Replication;

/// How long an order of the coordinator waits for a shard's lock before it is deferred. Most commands hold one for
/// microseconds.
const LOCK_TIMEOUT: Duration = Duration::from_micros(500);

/// In a healthy cluster, a change stays in the change list for this long after the replicas have it. Suppose a member
/// has just been cut off: it will need the change when it returns. Gossip suspects that member within this time, and
/// from then on the list is not trimmed.
const CHANGE_LIST_RETENTION_MS: u64 = 1_000;
/// Change lists are trimmed only once the cluster has been healthy for this long. So a member that returns from a
/// partition has time to request the lists.
const STABLE_BEFORE_TRIM_MS: u64 = 5_000;
/// The change lists may use `maxmemory` divided by this.
const CHANGE_LIST_MAXMEMORY_DIVISOR: u64 = 32;
/// The memory that the change lists may use if `maxmemory` is not set.
const CHANGE_LIST_DEFAULT_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Carries out the coordinator's orders on the node's store.
pub struct NodeStorage {
    replication: Arc<Replication>,
    /// The clock (unix ms).
    unix_clock: fn() -> UnixTime,
    /// Whether routes have changed since the waiting requests were last woken.
    has_new_routes: bool,
    /// Whether a slot's data has changed without a command since the last `publish_routes`. Client-side caches must
    /// then be invalidated.
    must_invalidate_clients: bool,
    /// When [`NodeStorage::maintain_change_lists`] was last called.
    last_upkeep_at: BootTime,
    /// The same moment as Unix time.
    last_upkeep_unix_time: UnixTime,
    /// Since when the cluster has been healthy.
    healthy_since: BootTime,
    /// Changes before this time are dropped from the change lists.
    kept_from: BootTime,
    /// The coordinator's orders that were deferred because the slot's shard was locked, oldest first. Bound: a few per
    /// slot, because a node whose shard stays locked soon counts as dead ([`rondache_node::state::progress`]).
    deferred_orders: BTreeMap<u16, Vec<Order>>,
    /// The slots whose new owner has not accepted the handoff yet, as far as this node knows.
    pending_handoffs: BTreeSet<u16>,
    /// The number of keys that were deleted as a precaution, because a change list had overflowed.
    pub(crate) doubtful_keys: u64,
}

impl NodeStorage {
    /// The storage of a node.
    pub fn new(replication: Arc<Replication>) -> Self {
        Self::with_clock(replication, clock::unix_time)
    }

    /// The storage of a node, which reads the Unix time from `unix_clock`.
    pub(crate) fn with_clock(replication: Arc<Replication>, unix_clock: fn() -> UnixTime) -> Self {
        Self {
            replication,
            unix_clock,
            has_new_routes: false,
            must_invalidate_clients: false,
            last_upkeep_at: BootTime::ZERO,
            last_upkeep_unix_time: UnixTime::ZERO,
            healthy_since: BootTime::ZERO,
            kept_from: BootTime::ZERO,
            deferred_orders: BTreeMap::new(),
            pending_handoffs: BTreeSet::new(),
            doubtful_keys: 0,
        }
    }

    /// Wakes the requests that wait for changed routes, and invalidates client-side caches if they may be stale. Call
    /// it once after a batch of orders, because doing so for every slot would cost too much.
    pub(crate) fn publish_routes(&mut self) {
        if std::mem::take(&mut self.has_new_routes) {
            self.replication.node.cluster.routing.notify_routes_changed();
        }
        if std::mem::take(&mut self.must_invalidate_clients) {
            self.replication.node.hub.tracking.invalidate_after_unreported_changes();
        }
    }

    /// Whether all orders so far are carried out.
    pub(crate) fn has_no_deferred_orders(&self) -> bool {
        self.deferred_orders.is_empty()
    }

    /// Retries the coordinator's orders that were deferred because their shard was locked. Call it on every tick, or
    /// more often.
    pub(crate) fn retry_deferred(&mut self) {
        for (slot, orders) in std::mem::take(&mut self.deferred_orders) {
            self.execute_or_defer(slot, orders);
        }
    }

    /// Carries out the orders under one lock of the slot's shard, or defers them if the shard stays locked. The slot's
    /// route is updated under the same lock, so that it always matches the slot's role in the store.
    fn execute_or_defer(&mut self, slot: u16, orders: Vec<Order>) {
        let replication = self.replication.clone();
        let cluster = &replication.node.cluster;
        let now = (self.unix_clock)();

        let route_of = |order: &Order| match order {
            Order::Follow { epoch, owner, .. } => self.route_to(*owner, *epoch),
            _ => Route::Parked,
        };
        let streams_of = |order: &Order| -> Vec<Arc<Outgoing>> {
            match order {
                Order::Own { replicas, .. } => {
                    replicas.iter().map(|to| replication.get_or_open_stream(*to, slot)).collect()
                }
                Order::Admit { to, .. } => vec![replication.get_or_open_stream(*to, slot)],
                _ => Vec::new(),
            }
        };
        let prepared = Vec::from_iter(orders.iter().map(|order| (order, route_of(order), streams_of(order))));

        let mut doubtful_keys = 0;
        let mut must_invalidate_clients = false;
        let parked = self.try_with_slot_control(slot, |control| {
            for (order, route, streams) in prepared {
                match order {
                    Order::Doubt(is_in_doubt) => control.set_provisional(*is_in_doubt),
                    Order::Own { epoch, start, .. } => {
                        must_invalidate_clients |=
                            *start != EpochStartData::Continued || control.role() == Role::Filling;
                        control.become_owner(*epoch, *start != EpochStartData::Empty, &streams, now);
                        if *start == EpochStartData::WholeDatabase {
                            control.drop_keys_outside_whole_database();
                        }
                    }
                    Order::Follow { epoch, is_replica, .. } => {
                        must_invalidate_clients |= control.is_sealed();
                        cluster.routing.set(slot, route, control.follow_new_owner(*epoch, *is_replica, now));
                    }
                    Order::Discard => {
                        control.discard_data();
                        cluster.routing.clear_is_replica(slot);
                    }
                    Order::Fill(to) => replication.order_slot_copy(slot, *to),
                    Order::Merge(theirs) => {
                        let deleted = control.merge_peer_changes(theirs, now, clock::boot_time());
                        replication.stats.add(ReplicationCount::OutdatedKeys, deleted as u64);
                        must_invalidate_clients |= deleted > 0;
                        if theirs
                            .changes
                            .iter()
                            .any(|change| change.db == ALL_DATABASES && change.hash != FULL_FLUSH_HASH)
                        {
                            doubtful_keys += deleted as u64;
                        }
                    }
                    Order::Admit { to, theirs, row } => {
                        let is_begun = codec::encode(row)
                            .is_ok_and(|row| control.begin_partial_resync(&streams[0], theirs, &row, now));
                        match is_begun.then(|| control.send_fill_chunk(*to, now, clock::boot_time())) {
                            Some(FillStep::More(_)) => replication.enqueue_slot_copy(slot, *to),
                            Some(FillStep::Done(_) | FillStep::Gone) => {}
                            None => replication.report_event(slot, Event::Lost { epoch: row.epoch, to: *to }),
                        }
                    }
                    Order::List(to) => control.mark_replica_listed(*to),
                    Order::Stop(to) => {
                        replication.cancel_queued_slot_copy(slot, to);
                        control.stop_replica(*to, now);
                    }
                    Order::Park => control.park(now),
                    Order::Unpark => _ = control.unpark(),
                    Order::Yield => control.yield_to_rival(),
                }
            }

            match control.role() {
                Role::Owner => cluster.routing.set(slot, Route::Mine, false),
                Role::Parked => cluster.routing.set(slot, Route::Parked, false),
                _ => {}
            }
            if orders.contains(&Order::Park) { control.replica_streams() } else { Vec::new() }
        });

        let Some(parked) = parked else {
            self.deferred_orders.insert(slot, orders);
            return self.update_in_transit(slot);
        };
        self.update_in_transit(slot);

        // After parking a slot, report at once which replicas have all its effects, so that the handoff can proceed.
        parked.iter().for_each(|outgoing| replication.report_stream_events(outgoing));

        self.doubtful_keys += doubtful_keys;
        self.must_invalidate_clients |= must_invalidate_clients;
        for order in &orders {
            self.has_new_routes |= matches!(order, Order::Own { .. } | Order::Follow { .. } | Order::Unpark);
            if matches!(order, Order::Own { .. } | Order::Follow { .. } | Order::List(_) | Order::Doubt(false)) {
                // This order may have changed the slot's owner or replicas, so clear the slot's "writes wait for
                // replicas" flag. Writes that still lack replicas set the flag again.
                cluster.awaited.remove(slot);
            }
        }
    }

    /// Keeps clients from being redirected by a route that is ahead of the new owner, or behind this node's own table.
    /// With deferred orders this node may have announced that it owns the slot, while its route names the old owner.
    fn update_in_transit(&mut self, slot: u16) {
        let is_in_transit = self.pending_handoffs.contains(&slot) || self.deferred_orders.contains_key(&slot);
        self.has_new_routes |= self.replication.node.cluster.routing.set_in_transit(slot, is_in_transit);
    }

    /// Changes the slot's state in the store. Returns `None` if the slot's shard stays locked.
    fn try_with_slot_control<R>(&self, slot: u16, change: impl FnOnce(&mut SlotControl<'_>) -> R) -> Option<R> {
        // Do not wait for the lock if an order is already deferred. Many shards may be locked then, and the waits for
        // them would add up.
        let patience = if self.deferred_orders.is_empty() { LOCK_TIMEOUT } else { Duration::ZERO };
        self.replication.node.store.try_with_slot_control(slot, Instant::now() + patience, change)
    }

    /// Reads the slot's state in the store. `None` if the slot has deferred orders, or its shard stays locked.
    fn try_read_slot_state<R>(&self, slot: u16, read: impl FnOnce(&mut SlotControl<'_>) -> R) -> Option<R> {
        if self.deferred_orders.contains_key(&slot) { None } else { self.try_with_slot_control(slot, read) }
    }

    /// Sets the clock and the limits of the change lists. Call it with every tick. `is_stable`: the cluster is healthy,
    /// so old changes may be dropped.
    pub(crate) fn maintain_change_lists(&mut self, is_stable: bool) {
        let node = &self.replication.node;
        let now = clock::boot_time();
        let pause_ms = if node.activity.is_idle() { IDLE_ROUND_MS } else { 0 };
        let unix_time = (self.unix_clock)();

        // After a freeze `is_stable` may be outdated. After a step of the clock the replicas' lag may seem too small.
        let was_frozen = now > self.last_upkeep_at + pause_ms + CHANGE_LIST_RETENTION_MS;
        let was_clock_set_back = unix_time < self.last_upkeep_unix_time;
        if !is_stable || was_frozen || was_clock_set_back {
            self.healthy_since = now;
        }
        self.last_upkeep_at = now;
        self.last_upkeep_unix_time = unix_time;

        if now >= self.healthy_since + STABLE_BEFORE_TRIM_MS {
            let lag_ms = self.replication.lag(unix_time).ms;
            self.kept_from = now.saturating_sub(lag_ms + CHANGE_LIST_RETENTION_MS).max(self.kept_from);
        }
        let settings = node.settings.load();
        let bytes_max = match settings.maxmemory_bytes {
            0 => CHANGE_LIST_DEFAULT_BYTES_MAX,
            limit => limit / CHANGE_LIST_MAXMEMORY_DIVISOR,
        };
        node.store.changes().configure(bytes_max as usize, settings.cluster.write_acks > 0);
        node.store.changes().tick(now, self.kept_from);
    }

    fn route_to(&self, owner: Option<Identity>, epoch: u64) -> Route {
        match owner {
            Some(owner) => self.replication.node.cluster.routing.index_of(&owner).map_or(Route::Parked, Route::Peer),
            // Epoch 0: this node does not know any owner of the slot yet.
            None if epoch == 0 => Route::Parked,
            None => Route::Down,
        }
    }
}

impl Storage for NodeStorage {
    fn execute_orders(&mut self, slot: u16, orders: Vec<Order>) {
        let node = &self.replication.node;
        node.stay_awake();
        if node.cluster.routing.is_clustered() {
            node.store.set_records_effects(true);
            node.memory.prolong_rebalance_bonus();
        }
        match self.deferred_orders.get_mut(&slot) {
            Some(deferred_orders) => deferred_orders.extend(orders),
            None => self.execute_or_defer(slot, orders),
        }
    }

    fn set_handoff_pending(&mut self, slot: u16, is_pending: bool) {
        if is_pending {
            self.pending_handoffs.insert(slot);
        } else {
            self.pending_handoffs.remove(&slot);
        }
        self.update_in_transit(slot);
    }

    fn local_data_state(&self, slot: u16) -> Option<HeldData> {
        self.try_read_slot_state(slot, |control| {
            let data = match control.role() {
                Role::Owner | Role::Parked => Data::Own,
                Role::Replica => Data::Whole,
                Role::Filling => Data::Part,
                Role::Behind => Data::Behind,
                Role::Nothing => return HeldData::default(),
            };
            HeldData { data, at: control.position() }
        })
    }

    fn change_list(&self, slot: u16, len_max: usize) -> Option<ChangeList> {
        self.try_read_slot_state(slot, |control| control.changes(len_max, clock::boot_time()))
    }

    fn unreachable_members(&self) -> Vec<Identity> {
        self.replication.unreachable_peers()
    }
}

impl Replication {
    /// Reports a replica that could not be started: this node does not own the slot, or the stream overflows.
    pub(super) fn report_unstarted_replica(&self, slot: u16, to: Identity) {
        let epoch = self.node.store.with_slot_control(slot, |control| control.position()).epoch;
        self.report_event(slot, Event::Lost { epoch, to });
    }
}
