//! The node that executes each slot's commands, as the workers look it up: one relaxed load per command.
//!
//! **Invariant: a slot's route changes only while its shard is locked.** So a command that holds the shard and finds
//! that the slot is this node's own can rely on that until it releases the shard.
//!
//! | module | holds |
//! |---|---|
//! | [`guard`] | keeps a node that was frozen from serving slots that it may have lost |
//! | [`read_routes`] | which replicas serve reads |

pub(crate) mod awaited;
pub mod guard;
pub mod read_routes;

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering},
    },
    time::Instant,
};

use parking_lot::RwLock;
use rondache_cluster::member::Addrs;
use rondache_protocol::{bus::identity::Identity, slot::SLOTS};
use tokio::sync::Notify;

/// Which node executes a slot's commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// This node.
    Mine,
    /// Another node, by its index for [`Routing::peer`].
    Peer(PeerIndex),
    /// No node at the moment: the slot is changing its owner. Requests wait.
    Parked,
    /// No node, and waiting does not help: the slot's owner is dead, and no failover is allowed
    /// (`Routing::refuses_writes`). Requests fail.
    Down,
}

/// The index of a peer in this node's list of peers. It stays the same as long as this node runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PeerIndex(pub u16);

/// Another node and its addresses. A node that has restarted (a new generation) is a new peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The node and its generation.
    pub identity: Identity,
    /// The peer's addresses.
    pub addrs: Addrs,
    /// The name that clients get in place of the IP address.
    pub hostname: Option<Arc<str>>,
    /// Whether gossip has declared the peer dead. Nothing is sent to a dead peer.
    pub is_dead: bool,
}

const ROUTE_MINE: u32 = 0;
const ROUTE_PARKED: u32 = 1;
/// The slot's owner is dead, and no node executes its commands.
const ROUTE_OWNER_DEAD: u32 = 2;
const ROUTE_PEER_BASE: u32 = 3;
/// This bit of an encoded route is set if this node is an in-sync replica of the slot.
const IS_REPLICA_BIT: u32 = 1 << 31;

/// The routes of all slots, and the peers that they refer to.
///
/// Bound: one peer per generation of a node that this node has known.
#[derive(Debug)]
pub struct Routing {
    words: Box<[AtomicU32]>,
    /// Kept apart from `words`, because it must change while another thread holds the slot's shard.
    in_transit: Box<[AtomicBool]>,
    /// Written only by the cluster layer.
    peers: RwLock<Arc<Vec<Peer>>>,
    peers_version: AtomicU64,
    /// The peers at which a script runs for too long. Lock order: before `peers`.
    busy: RwLock<Vec<Identity>>,
    is_clustered: AtomicBool,
    is_alone: AtomicBool,
    refuses_writes: AtomicBool,
    is_closed: AtomicBool,
    changes: AtomicU64,
    changed: Notify,
}

impl Default for Routing {
    /// A single node owns every slot.
    fn default() -> Self {
        Self {
            words: (0..SLOTS).map(|_| AtomicU32::new(ROUTE_MINE)).collect(),
            in_transit: (0..SLOTS).map(|_| AtomicBool::new(false)).collect(),
            peers: RwLock::default(),
            peers_version: AtomicU64::new(0),
            busy: RwLock::default(),
            is_clustered: AtomicBool::new(false),
            is_alone: AtomicBool::new(true),
            refuses_writes: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
            changes: AtomicU64::new(0),
            changed: Notify::new(),
        }
    }
}

impl Routing {
    /// The node that executes the slot's commands.
    #[inline]
    pub fn route(&self, slot: u16) -> Route {
        match self.words[usize::from(slot)].load(Ordering::Relaxed) & !IS_REPLICA_BIT {
            ROUTE_MINE => Route::Mine,
            ROUTE_PARKED => Route::Parked,
            ROUTE_OWNER_DEAD if self.refuses_writes() => Route::Down,
            // A replica is about to become the owner.
            ROUTE_OWNER_DEAD => Route::Parked,
            word => Route::Peer(PeerIndex((word - ROUTE_PEER_BASE) as u16)),
        }
    }

    /// Whether this node executes the slot's commands.
    #[inline]
    pub fn is_mine(&self, slot: u16) -> bool {
        self.words[usize::from(slot)].load(Ordering::Relaxed) & !IS_REPLICA_BIT == ROUTE_MINE
    }

    /// Whether this node is an in-sync replica of the slot.
    #[inline]
    pub fn is_replica(&self, slot: u16) -> bool {
        self.words[usize::from(slot)].load(Ordering::Relaxed) & IS_REPLICA_BIT != 0
    }

    /// Changes a slot's route. Pass [`Route::Down`] if the slot's owner is dead. While failover is allowed, `route`
    /// returns [`Route::Parked`] for such a slot. The caller has locked the slot's shard, and calls
    /// [`Routing::notify_routes_changed`] after the last change.
    pub fn set(&self, slot: u16, route: Route, is_replica: bool) {
        let word = match route {
            Route::Mine => ROUTE_MINE,
            Route::Parked => ROUTE_PARKED,
            Route::Down => ROUTE_OWNER_DEAD,
            Route::Peer(PeerIndex(index)) => ROUTE_PEER_BASE + u32::from(index),
        };
        self.words[usize::from(slot)].store(word | if is_replica { IS_REPLICA_BIT } else { 0 }, Ordering::Relaxed);
    }

    /// Whether the node that the slot's route names may not serve the slot yet, or not any more. That node could send a
    /// redirected client back here.
    pub fn is_in_transit(&self, slot: u16) -> bool {
        self.in_transit[usize::from(slot)].load(Ordering::Relaxed)
    }

    /// Sets [`Self::is_in_transit`], and returns whether it has changed.
    pub fn set_in_transit(&self, slot: u16, is_in_transit: bool) -> bool {
        self.in_transit[usize::from(slot)].swap(is_in_transit, Ordering::Relaxed) != is_in_transit
    }

    /// Waits until the slot is neither parked nor in transit.
    pub async fn wait_until_settled(&self, slot: u16) {
        loop {
            let seen = self.change_count();
            if self.route(slot) != Route::Parked && !self.is_in_transit(slot) {
                return;
            }
            self.wait_for_change(seen).await;
        }
    }

    /// Records that this node has no complete replica of the slot any more. The caller holds the slot's shard.
    pub fn clear_is_replica(&self, slot: u16) {
        self.words[usize::from(slot)].fetch_and(!IS_REPLICA_BIT, Ordering::Relaxed);
    }

    /// Whether this node rejects writes and does not take over slots: `partition-policy` is `majority`, and it has no
    /// quorum.
    #[inline]
    pub(crate) fn refuses_writes(&self) -> bool {
        self.refuses_writes.load(Ordering::Relaxed)
    }

    /// Sets `Routing::refuses_writes`, and wakes requests that wait for dead owners if it has changed.
    pub fn set_refuses_writes(&self, refuses_writes: bool) {
        if self.refuses_writes.swap(refuses_writes, Ordering::Relaxed) != refuses_writes {
            self.notify_routes_changed();
        }
    }

    /// Records that the whole cluster has stopped, so that no request needs to wait for an owner any more.
    pub fn mark_cluster_stopped(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
        self.notify_routes_changed();
    }

    /// Whether a waiting request has to give up: its deadline has passed, or the whole cluster has stopped. Always
    /// `false` without a deadline.
    pub fn should_stop_waiting(&self, deadline: Option<Instant>, now: Instant) -> bool {
        deadline.is_some_and(|deadline| deadline <= now || self.is_closed.load(Ordering::Relaxed))
    }

    /// Wakes the requests that wait for a slot's next owner.
    pub fn notify_routes_changed(&self) {
        self.changes.fetch_add(1, Ordering::Release);
        self.changed.notify_waiters();
    }

    /// The number of published route changes so far. Pass it to [`Routing::wait_for_change`].
    pub fn change_count(&self) -> u64 {
        self.changes.load(Ordering::Acquire)
    }

    /// Waits for a change after `seen`, which [`Routing::change_count`] returned.
    pub async fn wait_for_change(&self, seen: u64) {
        loop {
            let changed = self.changed.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            if self.change_count() != seen {
                return;
            }
            changed.await;
        }
    }

    /// Whether this node has ever known another member. From then on requests are routed by their slots.
    #[inline]
    pub fn is_clustered(&self) -> bool {
        self.is_clustered.load(Ordering::Relaxed)
    }

    /// Sets whether the node has other members.
    pub fn set_clustered(&self, is_clustered: bool) {
        self.is_clustered.store(is_clustered, Ordering::Release);
        self.set_alone(!is_clustered);
    }

    /// Whether this node is the only member, so that a command may use any keys. Otherwise a command may use several
    /// slots only if it can be split by slot, as MGET can.
    #[inline]
    pub fn is_alone(&self) -> bool {
        self.is_alone.load(Ordering::Relaxed)
    }

    /// Sets [`Self::is_alone`]. It must be `false` before a slot is copied or parked.
    pub fn set_alone(&self, is_alone: bool) {
        self.is_alone.store(is_alone, Ordering::Release);
    }

    /// Sets the peers at which a script runs for too long.
    pub fn set_peers_with_busy_script<'a>(&self, peers: impl Iterator<Item = &'a Identity>) {
        *self.busy.write() = peers.copied().collect();
    }

    /// Whether a script runs for too long at a peer.
    pub fn has_busy_script(&self, peer: PeerIndex) -> bool {
        let busy = self.busy.read();
        !busy.is_empty() && self.peer(peer).is_some_and(|peer| busy.contains(&peer.identity))
    }

    /// The peer with that index.
    pub fn peer(&self, index: PeerIndex) -> Option<Peer> {
        self.peers.read().get(usize::from(index.0)).cloned()
    }

    /// All peers by index, dead ones included.
    pub fn peers(&self) -> Arc<Vec<Peer>> {
        self.peers.read().clone()
    }

    /// The bus addresses of all live peers except `left_out`.
    pub fn bus_addrs_except(&self, left_out: &Identity) -> Vec<SocketAddr> {
        let peers = self.peers.read();
        let others = peers.iter().filter(|peer| !peer.is_dead && peer.identity != *left_out);
        others.map(|peer| peer.addrs.bus).collect()
    }

    /// Whether any other node is alive.
    pub fn has_live_peers(&self) -> bool {
        self.peers.read().iter().any(|peer| !peer.is_dead)
    }

    /// A number that grows with each change of [`Routing::peers`].
    pub fn peers_version(&self) -> u64 {
        self.peers_version.load(Ordering::Acquire)
    }

    /// The index of the peer with this node id and generation, if it is known.
    pub fn index_of(&self, identity: &Identity) -> Option<PeerIndex> {
        let found = self.peers.read().iter().position(|peer| peer.identity == *identity)?;
        u16::try_from(found).ok().map(PeerIndex)
    }

    /// Adds or updates a peer and returns its index. `None`: there are too many.
    pub fn put_peer(&self, peer: Peer) -> Option<PeerIndex> {
        let mut peers = self.peers.write();
        let found = peers.iter().position(|known| known.identity == peer.identity);
        let at = found.unwrap_or(peers.len());
        let index = u16::try_from(at).ok()?;
        let list = Arc::make_mut(&mut peers);
        match list.get_mut(at) {
            Some(known) => *known = peer,
            None => list.push(peer),
        }
        self.peers_version.fetch_add(1, Ordering::Release);
        Some(PeerIndex(index))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_node_owns_every_slot() {
        let routing = Routing::default();
        assert!((0..SLOTS).all(|slot| routing.route(slot) == Route::Mine && !routing.is_replica(slot)));
    }

    #[test]
    fn route_does_not_depend_on_the_replica_bit() {
        let routing = Routing::default();
        for (is_replica, route) in [(true, Route::Peer(PeerIndex(7))), (false, Route::Parked), (false, Route::Mine)] {
            routing.set(5, route, is_replica);
            assert_eq!((routing.route(5), routing.is_replica(5)), (route, is_replica));
            assert_eq!(routing.is_mine(5), route == Route::Mine);
        }
    }

    #[test]
    fn slot_of_a_dead_owner_is_down_only_while_failover_is_not_allowed() {
        let routing = Routing::default();
        routing.set(5, Route::Down, true);
        assert_eq!((routing.route(5), routing.is_replica(5)), (Route::Parked, true));
        let seen = routing.change_count();
        routing.set_refuses_writes(true);
        assert_eq!((routing.route(5), routing.is_replica(5)), (Route::Down, true));
        assert_ne!(routing.change_count(), seen, "who waits is told");
        assert_eq!(routing.route(6), Route::Mine, "what it owns it still serves");
        routing.set_refuses_writes(false);
        assert_eq!(routing.route(5), Route::Parked);
    }
}
