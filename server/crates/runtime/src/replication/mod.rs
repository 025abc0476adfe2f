//! Replication: how an owner's writes reach its replicas, how replicas are made, and how slots change hands.
//!
//! | module | holds |
//! |---|---|
//! | [`storage`] | carries out the coordinator's orders on the store and the routes |
//! | [`apply`] | the replica's side: applies a stream's records |
//! | `inbound` | the state of a peer's stream, kept between two connections |
//! | `ahead` | prefetches memory for the next records |
//! | [`mover`] | makes replicas, slot by slot |
//! | `lag` | decides when a replica that is behind is dropped |
//! | `link` | carries a stream over a connection |
//! | `shedding` | eviction for a replica that is short of memory |
//!
//! Records wait in [`Outgoing`] streams; see [`rondache_store::replicate`]. Only `link` does I/O.

mod ahead;
pub mod apply;
mod inbound;
mod lag;
pub(crate) mod link;
pub mod mover;
mod shedding;
pub mod storage;
#[cfg(test)]
mod tests;
mod window;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{Arc, atomic::Ordering::Relaxed},
};

use parking_lot::{Condvar, Mutex, RwLock};
use rondache_cluster::storage::Event;
use rondache_node::Node;
use rondache_peers::status::ReplicationCount;
use rondache_peers::{problems, status::ReplicationStats};
use rondache_protocol::{
    bus::{
        identity::Identity,
        replicate::{Ack, Acks, Refusal, ReplicateError, SlotPosition},
    },
    time::UnixTime,
};
use rondache_store::{
    SHARDS,
    replicate::outgoing::{DiscardCause, Outgoing, StreamEvent, StreamLag},
};
use rondache_system::clock;
use tokio::sync::mpsc;

use self::{
    inbound::Inbound,
    lag::{LagMonitor, LagSample},
};

/// The state of each incoming stream, by its owner and its number.
type InboundStreams = BTreeMap<(Identity, u16), Arc<Mutex<Inbound>>>;

/// A node's replication state: the streams to the replicas of its slots, and the streams from other owners.
pub struct Replication {
    pub(crate) node: Arc<Node>,
    /// How many streams this node opens to each peer. A slot's stream number is its shard modulo this count.
    stream_count: u16,
    /// One list of streams per peer that holds a replica. The order is deterministic, so that a simulation can be
    /// repeated. Bound: the number of peers.
    outgoing: RwLock<BTreeMap<Identity, Arc<[Arc<Outgoing>]>>>,
    /// New streams, for the task that connects them. One message per stream and peer.
    opened: mpsc::UnboundedSender<Arc<Outgoing>>,
    /// Events for the coordinator. Bound: a few per slot and replica.
    events: mpsc::UnboundedSender<(u16, Event)>,
    /// The state of the streams from other nodes. Bound: the peers and their streams.
    inbound: Mutex<InboundStreams>,
    /// The queue of slots to copy to new replicas. At most one per slot and peer.
    fills: Mutex<VecDeque<(u16, Identity)>>,
    /// The full copies that the coordinator has ordered, and that have not begun. Each is also in `fills`, whose other
    /// entries only continue a copy. An entry changes only while its slot's shard is locked.
    ordered_fills: Mutex<BTreeSet<(u16, Identity)>>,
    fills_changed: Condvar,
    lags: Mutex<LagMonitor>,
    /// Streams that were closed or have overflowed, and whose replicas are still registered in the store.
    losses: Mutex<StreamFailures>,
    /// Set once the store has the cluster's hash seed and whole databases. Incoming streams wait for that, because a
    /// store with keys cannot change its seed. With a seed of its own, this node would not recognize the keys in other
    /// nodes' change lists, and would keep their stale values after a partition.
    pub(crate) is_store_seeded: tokio::sync::SetOnce<()>,
    /// The node's counters.
    pub stats: Arc<ReplicationStats>,
}

/// Stream failures that [`Replication::check_for_lost_replicas`] has to handle.
#[derive(Debug, Default)]
struct StreamFailures {
    has_overflowed: bool,
    /// The streams to peers that have died. Bound: emptied at each periodic check of the mover.
    closed: Vec<Arc<Outgoing>>,
}

/// The outputs of a [`Replication`].
pub struct ReplicationReceivers {
    /// Events for the coordinator.
    pub events: mpsc::UnboundedReceiver<(u16, Event)>,
    /// New streams that need a connection: see `link::send`.
    pub opened: mpsc::UnboundedReceiver<Arc<Outgoing>>,
}

impl Replication {
    /// Creates a node's replication state, without any replicas yet. `stream_count`: how many streams the node opens to
    /// each peer. The caller passes the number of workers.
    pub fn new(node: Arc<Node>, stream_count: u16) -> (Arc<Self>, ReplicationReceivers) {
        let (events, events_out) = mpsc::unbounded_channel();
        let (opened, opened_out) = mpsc::unbounded_channel();
        let stats = node.cluster.replication_stats.clone();

        let replication = Self {
            node,
            stream_count: stream_count.max(1),
            outgoing: RwLock::default(),
            opened,
            events,
            inbound: Mutex::default(),
            fills: Mutex::default(),
            ordered_fills: Mutex::default(),
            fills_changed: Condvar::new(),
            lags: Mutex::default(),
            losses: Mutex::default(),
            is_store_seeded: tokio::sync::SetOnce::new(),
            stats,
        };
        (Arc::new(replication), ReplicationReceivers { events: events_out, opened: opened_out })
    }

    /// Returns the stream to a peer that carries a slot. The first call for a peer creates its streams.
    pub(crate) fn get_or_open_stream(&self, to: Identity, slot: u16) -> Arc<Outgoing> {
        let index = usize::from(slot) % SHARDS % usize::from(self.stream_count);
        if let Some(streams) = self.outgoing.read().get(&to) {
            return streams[index].clone();
        }

        let mut outgoing = self.outgoing.write();
        let streams = outgoing.entry(to).or_insert_with(|| {
            let streams: Arc<[Arc<Outgoing>]> = (0..self.stream_count)
                .map(|stream| Outgoing::new(to, stream, self.node.memory.backlog().clone()))
                .collect();
            for stream in streams.iter() {
                // This fails only while the node shuts down.
                let _ = self.opened.send(stream.clone());
            }
            streams
        });
        streams[index].clone()
    }

    /// How many streams this node opens to each peer.
    pub(crate) fn stream_count(&self) -> u16 {
        self.stream_count
    }

    /// All streams to other nodes.
    pub fn streams(&self) -> Vec<Arc<Outgoing>> {
        self.outgoing.read().values().flat_map(|streams| streams.iter().cloned()).collect()
    }

    /// The records and bytes in all streams that are not acknowledged, and the longest delay of any stream.
    pub(crate) fn lag(&self, now: UnixTime) -> StreamLag {
        let lags = self.streams().into_iter().map(|stream| stream.lag(now));
        lags.fold(StreamLag::default(), |worst, lag| StreamLag {
            records: worst.records + lag.records,
            bytes: worst.bytes + lag.bytes,
            ms: worst.ms.max(lag.ms),
        })
    }

    /// Closes the streams to a dead peer, so that the replicas on it count as lost. Also ends the streams from that
    /// peer.
    pub(crate) fn close_streams_of_peer(&self, peer: &Identity) {
        let streams = self.outgoing.write().remove(peer);
        for (_, inbound) in self.inbound.lock().iter().filter(|((from, _), _)| from == peer) {
            inbound.lock().on_peer_declared_dead();
        }
        for stream in streams.iter().flat_map(|streams| streams.iter()) {
            stream.close();
        }
        if let Some(streams) = streams {
            self.losses.lock().closed.extend(streams.iter().cloned());
            self.fills_changed.notify_one();
        }
    }

    /// Sends a stream's events to the coordinator.
    pub fn report_stream_events(&self, outgoing: &Outgoing) {
        let to = outgoing.to;
        for event in outgoing.take_events() {
            match event {
                StreamEvent::Synced { slot, epoch } => self.report_event(slot, Event::Synced { epoch, to }),
                StreamEvent::CaughtUp { slot, epoch } => self.report_event(slot, Event::CaughtUp { epoch, to }),
                StreamEvent::Lost { slot, epoch } => self.report_event(slot, Event::Lost { epoch, to }),
            }
        }
    }

    /// Counts a slot's event in the statistics, and sends it to the coordinator.
    pub(crate) fn report_event(&self, slot: u16, event: Event) {
        match event {
            Event::Synced { .. } => self.stats.add(ReplicationCount::CopiesSynced, 1),
            Event::Lost { .. } => self.stats.add(ReplicationCount::CopiesLost, 1),
            _ => {}
        }
        // This fails only while the node shuts down.
        let _ = self.events.send((slot, event));
    }

    /// Closes the streams to dead peers. Records whether a replica is out of memory, lags or has overflowed its stream,
    /// and sends the streams' events to the coordinator. Call it several times a second.
    pub fn tick(&self) {
        // Close streams to dead peers on every tick, because a delayed order of the coordinator can create new streams
        // to a peer that is already dead.
        let routing = &self.node.cluster.routing;
        let peer_of = |to: &Identity| routing.index_of(to).and_then(|index| routing.peer(index));
        let peers: Vec<_> = self.outgoing.read().keys().filter_map(peer_of).collect();
        peers.iter().filter(|peer| peer.is_dead).for_each(|peer| self.close_streams_of_peer(&peer.identity));

        let streams = self.streams();
        self.node.memory.set_has_replica_out_of_memory(streams.iter().any(|stream| stream.is_replica_full()));
        self.check_lag();

        for stream in streams {
            if let Some(cause) = stream.take_discard_cause() {
                self.losses.lock().has_overflowed = true;
                if cause == DiscardCause::Overflow {
                    self.report_dropped_replicas(&stream.to);
                }
            }
            self.report_stream_events(&stream);
        }
    }

    fn report_dropped_replicas(&self, on: &Identity) {
        let routing = &self.node.cluster.routing;
        if let Some(peer) = routing.index_of(on).and_then(|index| routing.peer(index)).filter(|peer| !peer.is_dead) {
            self.node.cluster.problems.raise(
                problems::ONE_TIME_PROBLEM_TTL,
                format!("replicas on {} fell too far behind, and were dropped to be made again", peer.addrs.client),
                "give the link or that node more capacity",
            );
        }
    }

    /// Sends heartbeats on idle streams. Call it about once a second.
    pub(crate) fn send_heartbeats(&self, now: UnixTime) {
        self.streams().iter().for_each(|stream| stream.send_heartbeat_if_idle(now));
    }

    /// Finds the replicas that were lost because their peer died or their stream overflowed, and reports them as lost.
    /// May wait for a shard's lock.
    pub(crate) fn check_for_lost_replicas(&self, slots: u16) {
        let losses = std::mem::take(&mut *self.losses.lock());
        if losses.has_overflowed || !losses.closed.is_empty() {
            self.remove_and_report_lost_replicas(slots);
        }
        // A write that finds a stream closed removes the replica itself, and queues a `Lost` event in the stream.
        // Report these events here, because a closed stream has no connection that would forward them.
        for stream in losses.closed {
            for event in stream.take_events() {
                if let StreamEvent::Lost { slot, epoch } = event {
                    self.report_event(slot, Event::Lost { epoch, to: stream.to });
                }
            }
        }
    }

    /// Drops replicas that were started but never listed in the slot table, and whose owner no longer feeds them. Call
    /// it about once a second.
    pub(crate) fn drop_abandoned_replicas(&self) {
        let mut abandoned = Vec::new();
        self.inbound.lock().retain(|_, stream| {
            // Skip a locked stream: it is applying a frame, so its owner is still connected.
            let Some(mut stream) = stream.try_lock() else { return true };
            abandoned.append(&mut stream.take_abandoned_replicas());
            !stream.can_be_dropped()
        });

        let routing = &self.node.cluster.routing;
        for (slot, epoch) in abandoned {
            self.node.stay_awake();
            self.node.store.with_slot_control(slot, |control| {
                if control.stop_replicating_epoch(epoch, false) {
                    routing.clear_is_replica(slot);
                    tracing::debug!(
                        slot,
                        epoch,
                        "a copy that was begun and never listed is dropped: its owner did not come back"
                    );
                }
            });
        }
    }

    fn remove_and_report_lost_replicas(&self, slots: u16) {
        let mut lost = Vec::new();
        for slot in 0..slots {
            self.node.store.with_slot_control(slot, |control| control.remove_lost_replicas(&mut lost));
            for (epoch, to) in lost.drain(..) {
                self.report_event(slot, Event::Lost { epoch, to });
            }
        }
    }

    /// Handles a replica's acknowledgements, refusals and requests to evict keys.
    ///
    /// # Errors
    /// The frame is malformed. The caller must close the connection.
    pub fn on_acks(&self, outgoing: &Outgoing, frame: &[u8]) -> Result<(), ReplicateError> {
        for ack in Acks::new(frame) {
            match ack? {
                Ack::Applied { position } => outgoing.acknowledge(position),
                Ack::Refused { slot, position, at, reason } => self.on_refused(outgoing, slot, position, (at, reason)),
                Ack::Shed { share, is_full, is_behind } => {
                    outgoing.is_replica_compressing.store(is_behind, Relaxed);
                    self.evict_for_replica(outgoing, share, is_full);
                }
            }
        }
        self.report_stream_events(outgoing);
        Ok(())
    }

    /// Handles a replica's first frame on a connection. That frame has the replica's earlier refusals, and the position
    /// of the last record frame that it has applied. Returns whether that position was present. If so, all record
    /// frames after the position are sent again.
    ///
    /// # Errors
    /// The frame is malformed. The caller must close the connection.
    pub fn resume_stream_from_acks(&self, outgoing: &Outgoing, frame: &[u8]) -> Result<bool, ReplicateError> {
        let mut has_resumed = false;
        for ack in Acks::new(frame) {
            match ack? {
                Ack::Applied { position } => {
                    outgoing.resume(position);
                    outgoing.set_replica_full(false);
                    has_resumed = true;
                }
                Ack::Refused { slot, position, at, reason } => self.on_refused(outgoing, slot, position, (at, reason)),
                // Ignore an eviction request here. The replica repeats it if it stays short of memory.
                Ack::Shed { .. } => {}
            }
        }

        self.report_stream_events(outgoing);
        Ok(has_resumed)
    }

    /// Gives up a replica that has refused a record. Call it before handling the acknowledgement of that frame, which
    /// would otherwise confirm the refused write.
    fn on_refused(&self, outgoing: &Outgoing, slot: u16, position: u64, (at, reason): (SlotPosition, Refusal)) {
        outgoing.note_refused(slot, position);
        let lost = self.node.store.with_slot_control(slot, |control| {
            control.remove_refusing_replica(outgoing.to, position, clock::unix_time())
        });
        if let Some((epoch, to)) = lost {
            tracing::debug!(slot, epoch, ?to, ?reason, ?at, "a replica refused what it was sent");
            self.report_event(slot, Event::Lost { epoch, to });
        }
    }

    /// Sends digests of these slots to their replicas, which compare them with their own data.
    pub(crate) fn send_slot_digests(&self, slots: impl IntoIterator<Item = u16>, now: UnixTime) {
        for slot in slots {
            self.node.store.with_slot_control(slot, |control| control.send_digest_to_replicas(now));
        }
    }
}

impl Replication {
    /// Checks how far each peer is behind, and which of them lose their replicas.
    fn check_lag(&self) {
        let unix_time = clock::unix_time();
        let samples = Vec::from_iter(
            self.outgoing.read().iter().map(|(peer, streams)| (*peer, LagSample::of(streams, unix_time))),
        );

        if let [(only_peer, sample)] = &samples[..]
            && !sample.is_prompt()
        {
            self.open_streams_to_peer_other_than(only_peer);
        }

        let has_lagging_replica = samples.iter().any(|(_, sample)| sample.is_lagging);
        self.node.cluster.awaited.set_has_lagging_replica(has_lagging_replica);
        if has_lagging_replica {
            // An idle node would not notice that its own worker is the cause.
            self.node.stay_awake();
        }

        let now = clock::boot_time();
        let runs_well = self.node.runs_well(now);
        let dropped = self.lags.lock().update(&samples, runs_well, now);
        dropped.iter().for_each(|peer| self.report_dropped_replicas(peer));
    }

    /// An owner whose replicas are all on one peer cannot tell that peer's fault from its own. Streams to a second
    /// peer show it, although they carry only heartbeats.
    fn open_streams_to_peer_other_than(&self, only_peer: &Identity) {
        let peers = self.node.cluster.routing.peers();
        if let Some(second) = peers.iter().find(|peer| !peer.is_dead && peer.identity != *only_peer) {
            self.get_or_open_stream(second.identity, 0);
        }
    }

    /// If writes are held up: the peers that are about to lose their replicas.
    pub(crate) fn peers_holding_up_writes(&self) -> Vec<Identity> {
        self.lags.lock().holding_up_writes()
    }

    /// The peers that must have no replicas of this node's slots for now.
    pub fn unreachable_peers(&self) -> Vec<Identity> {
        self.lags.lock().on_probation()
    }
}
