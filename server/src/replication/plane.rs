//! Carries out the coordinator's orders: changes the state of slots in the store, and their routes.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use rondache_cluster::plane::{Claim, DataPlane, Follow, Held, PlaneEvent, Position, Row, Start};
use rondache_protocol::bus::{identity::Identity, replicate};
use rondache_store::replicate::{Role, control::SlotControl, outgoing::Outgoing};

use super::Replication;
use crate::{cluster::routing::Route, system::clock};

/// How long an order waits for its slot's shard. Nearly all commands hold a shard for microseconds.
const LOCK_PATIENCE: Duration = Duration::from_micros(500);

/// The data plane on the node's store.
pub struct Plane {
    replication: Arc<Replication>,
    /// The clock (unix ms).
    now_ms: fn() -> u64,
    /// Whether routes have changed since the waiting requests were last woken.
    has_new_routes: bool,
    /// Orders that found their slot's shard locked, by slot and in their order. Bound: a few per slot, because a node
    /// whose shard stays locked soon counts as dead ([`crate::node::progress`]).
    late: BTreeMap<u16, VecDeque<Order>>,
}

/// An order for one slot.
#[derive(Debug)]
enum Order {
    SetInDoubt(bool),
    Own { epoch: u64, start: Start, replicas: Vec<Identity> },
    Follow { epoch: u64, owner: Option<Identity>, follow: Follow },
    StopReplica(Identity),
    ListReplica(Identity),
    Park,
    Unpark,
    HandOff(Row),
}

impl Plane {
    /// The data plane of a node.
    #[must_use]
    pub fn new(replication: Arc<Replication>) -> Self {
        Self::with_clock(replication, clock::unix_ms)
    }

    /// The same with another clock.
    #[must_use]
    pub fn with_clock(replication: Arc<Replication>, now_ms: fn() -> u64) -> Self {
        Self { replication, now_ms, has_new_routes: false, late: BTreeMap::new() }
    }

    /// Wakes the requests that wait for changed routes. Call it after each batch of orders. Waking interrupts every
    /// worker, which is too expensive for each single slot.
    pub fn publish_routes(&mut self) {
        if std::mem::take(&mut self.has_new_routes) {
            self.replication.node.cluster.routing.publish();
        }
    }

    /// Carries out late orders whose shards are free now. Call it at least with every tick.
    pub fn carry_out_late(&mut self) {
        for (slot, mut orders) in std::mem::take(&mut self.late) {
            while let Some(order) = orders.front() {
                if !self.carry_out(slot, order) {
                    self.late.insert(slot, orders);
                    break;
                }
                orders.pop_front();
            }
        }
    }

    fn order(&mut self, slot: u16, order: Order) {
        if let Some(late) = self.late.get_mut(&slot) {
            late.push_back(order);
        } else if !self.carry_out(slot, &order) {
            self.late.insert(slot, VecDeque::from([order]));
        }
    }

    /// Carries out an order. Returns `false` if the slot's shard stays locked. The route follows from the slot's role
    /// in the store, and both change under the shard's lock.
    fn carry_out(&mut self, slot: u16, order: &Order) -> bool {
        let replication = self.replication.clone();
        let (cluster, now_ms) = (&replication.node.cluster, (self.now_ms)());
        let followed = match order {
            Order::Follow { epoch, owner, follow } => Some((self.route_to(*owner, *epoch), *follow == Follow::Replica)),
            _ => None,
        };
        let streams: Vec<Arc<Outgoing>> = match order {
            Order::Own { replicas, .. } => replicas.iter().map(|to| replication.outgoing(*to, slot)).collect(),
            _ => Vec::new(),
        };
        let done = self.try_control(slot, |control| {
            let epoch = control.position().epoch;
            let mut lost = None;
            match order {
                Order::SetInDoubt(is_in_doubt) => control.set_in_doubt(*is_in_doubt),
                Order::Own { epoch, start, .. } => control.own(*epoch, *start == Start::Warm, &streams, now_ms),
                Order::Follow { epoch, follow, .. } => _ = control.follow(*epoch, role_of(*follow), now_ms),
                Order::StopReplica(to) => control.stop_replica(*to, now_ms),
                Order::ListReplica(to) => control.list_replica(*to),
                Order::Park => control.park(now_ms),
                Order::Unpark => _ = control.unpark(),
                // If the stream to the new owner has just failed, report the replica as lost.
                Order::HandOff(row) if !control.hand_off(&row_to_wire(row), now_ms) => lost = Some(row.owner),
                Order::HandOff(_) => {}
            }
            match (control.role(), followed) {
                (Role::Owner, _) => cluster.routing.set(slot, Route::Mine, false),
                (Role::Parked, _) => cluster.routing.set(slot, Route::Parked, false),
                (role, Some((route, is_listed))) => {
                    cluster.routing.set(slot, route, is_listed && role == Role::Replica);
                }
                (_, None) => {}
            }
            (lost.map(|to| PlaneEvent::ReplicaLost { slot, epoch, to }), control.streams())
        });
        let Some((lost, streams)) = done else { return false };
        lost.into_iter().for_each(|event| replication.tell(event));
        if matches!(order, Order::Park) {
            // Replicas that have applied all effects already are reported at once.
            streams.iter().for_each(|outgoing| replication.forward_events(outgoing));
        }
        self.has_new_routes |= matches!(order, Order::Own { .. } | Order::Follow { .. } | Order::Unpark);
        if !matches!(order, Order::SetInDoubt(true) | Order::StopReplica(_) | Order::Park | Order::Unpark) {
            // Writes that wait for replicas check the slot again.
            cluster.awaited.remove(slot);
        }
        true
    }

    /// Changes the slot's state in the store. Returns `None` if the slot's shard stays locked.
    fn try_control<R>(&self, slot: u16, change: impl FnOnce(&mut SlotControl<'_>) -> R) -> Option<R> {
        // If orders are late already, do not wait: other shards may be locked, too, and the waits would add up.
        let patience = if self.late.is_empty() { LOCK_PATIENCE } else { Duration::ZERO };
        self.replication.node.store.try_control(slot, Instant::now() + patience, change)
    }

    /// Starts to count effects. Must run before the first order that may give a slot replicas.
    fn begin(&self) {
        let node = &self.replication.node;
        if node.cluster.routing.is_clustered() {
            node.store.record_effects(true);
        }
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

impl DataPlane for Plane {
    fn set_in_doubt(&mut self, slot: u16, is_in_doubt: bool) {
        self.order(slot, Order::SetInDoubt(is_in_doubt));
    }

    fn own(&mut self, slot: u16, epoch: u64, start: Start, replicas: &[Identity]) {
        self.begin();
        if !replicas.is_empty() {
            self.replication.node.store.record_effects(true);
        }
        self.order(slot, Order::Own { epoch, start, replicas: replicas.to_vec() });
    }

    fn follow(&mut self, slot: u16, epoch: u64, owner: Option<Identity>, follow: Follow) {
        self.begin();
        self.order(slot, Order::Follow { epoch, owner, follow });
    }

    fn start_replica(&mut self, slot: u16, to: Identity) {
        self.replication.node.store.record_effects(true);
        self.replication.enqueue_fill(slot, to);
    }

    fn stop_replica(&mut self, slot: u16, to: Identity) {
        self.replication.cancel_fill(slot, &to);
        self.order(slot, Order::StopReplica(to));
    }

    fn list_replica(&mut self, slot: u16, to: Identity) {
        self.order(slot, Order::ListReplica(to));
    }

    fn park(&mut self, slot: u16) {
        self.order(slot, Order::Park);
    }

    fn unpark(&mut self, slot: u16) {
        self.order(slot, Order::Unpark);
    }

    fn hand_off(&mut self, row: &Row) {
        self.order(row.slot, Order::HandOff(row.clone()));
    }

    fn unreachable(&self) -> Vec<Identity> {
        self.replication.unreachable()
    }

    #[expect(clippy::redundant_closure_for_method_calls, reason = "the method is not generic over its lifetime")]
    fn epoch_min(&self, slot: u16) -> Option<u64> {
        self.try_control(slot, |control| control.epoch_min())
    }

    fn held(&self, slot: u16) -> Option<Held> {
        if self.late.contains_key(&slot) {
            return None;
        }
        let (role, at) = self.try_control(slot, |control| match control.role() {
            // If the replica is not completed, the data from before is restored.
            Role::Filling => (Role::Spare, control.aside().unwrap_or_default()),
            role => (role, control.position()),
        })?;
        let at = Position { epoch: at.epoch, seq: at.seq };
        Some(match role {
            _ if at.epoch == 0 => Held::Nothing,
            Role::Owner | Role::Parked | Role::Replica => Held::Replica(at),
            Role::Spare => Held::Spare(at),
            Role::Filling | Role::Nothing => Held::Nothing,
        })
    }
}

/// The slot's role in the store.
fn role_of(follow: Follow) -> Role {
    match follow {
        Follow::Replica => Role::Replica,
        Follow::Spare => Role::Spare,
        Follow::Forward => Role::Nothing,
    }
}

/// Converts a row to the form in which a handoff carries it.
fn row_to_wire(row: &Row) -> replicate::Row {
    replicate::Row {
        slot: row.slot,
        epoch: row.epoch,
        version: row.version,
        firm_epoch: row.claim.firm_epoch,
        provisional: row.claim.provisional,
        owner: row.owner,
        replicas: row.replicas.clone(),
    }
}

/// Converts a received row to the slot table's form.
pub(super) fn row_from_wire(row: replicate::Row) -> Row {
    Row {
        slot: row.slot,
        epoch: row.epoch,
        version: row.version,
        claim: Claim { firm_epoch: row.firm_epoch, provisional: row.provisional },
        owner: row.owner,
        replicas: row.replicas,
    }
}

impl Replication {
    /// Reports a replica that could not be started: this node does not own the slot, or the stream overflows.
    pub(super) fn lost_before_it_began(&self, slot: u16, to: Identity) {
        let epoch = self.node.store.control(slot, |control| control.position()).epoch;
        self.tell(PlaneEvent::ReplicaLost { slot, epoch, to });
    }
}
