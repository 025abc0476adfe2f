//! A worker's links to the other nodes, and the batches of its connections that wait for them.
//!
//! All of this belongs to one worker thread: nothing is locked, and no other thread is woken. Connections append frames
//! to a link's queue. The link's task runs after them, and sends the whole queue with one write. The logic is
//! separate from the sockets: it only sees bytes.

mod merging;
#[cfg(test)]
mod tests;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use hashbrown::HashMap;
use rondache_memory::Memory;
use rondache_peers::routing::{PeerIndex, Route, Routing};
use rondache_protocol::{
    bus::{
        forward::{self, ForwardEncoder, LoadWaitMode, Reply, Status, kind},
        frame::{self, UnfinishedFrame},
        identity::WriteId,
    },
    command::Merge,
};
use rondache_request::{encode::FRAME_LEN_MAX, failure::ForwardFailure, keys::SlotSet};
use rondache_store::keyspace::WrittenSlot;
use rondache_system::clock;
use smallvec::SmallVec;
use tokio::sync::Notify;

use self::merging::{FrameMergedReads, MergedReadStats, ShareableReads};
use super::{
    LINK_QUEUE_BYTES_MAX, PARKED_BYTES_MAX,
    batch::{Kind, RemoteBatch, RemoteRequest, State, Target},
};

/// A worker's connections to other nodes, for remote requests.
#[derive(Debug)]
pub struct Links {
    origin: u64,
    next_write_number: u64,
    /// Requests with a lower write id number are never retried. New write ids carry this bound, so that owners can
    /// forget the stored replies. Batches that may block indefinitely are exempt from it.
    settled_write_number: u64,
    links: Vec<Link>,
    batch_cells: Vec<BatchCell>,
    free: Vec<u32>,
    #[expect(clippy::vec_box, reason = "the boxes themselves are what is reused")]
    spare: Vec<Box<RemoteBatch>>,
    decided: SlotDecisions,
    /// The bytes of all requests that wait for a retry, for example because their slot has no reachable owner.
    parked_bytes: usize,
    /// Peers whose links need a task.
    to_start: Vec<PeerIndex>,
    /// Maps a client's id to the nodes that hold state for it, such as a WATCH or a blocked command.
    holders: HashMap<u64, Vec<PeerIndex>>,
    /// Whether the worker's timer task (`run_timer`) has been started.
    pub(crate) has_timer: bool,
    /// When the timer task runs next.
    next_tick: Instant,
    /// Wakes the timer task before `next_tick`.
    earlier_tick: Arc<Notify>,
    peers_version: u64,
    /// The memory of the links' queues when it was last counted.
    counted_bytes: usize,
    merged: MergedReadStats,
}

impl Links {
    /// Creates links without connections. `origin` is a random number that no other worker in the cluster has.
    pub(crate) fn new(origin: u64) -> Self {
        Self {
            origin,
            next_write_number: 1,
            settled_write_number: 1,
            links: Vec::new(),
            batch_cells: Vec::new(),
            free: Vec::new(),
            spare: Vec::new(),
            decided: SlotDecisions::default(),
            parked_bytes: 0,
            to_start: Vec::new(),
            holders: HashMap::new(),
            has_timer: false,
            next_tick: clock::instant(),
            earlier_tick: Arc::default(),
            peers_version: u64::MAX,
            counted_bytes: 0,
            merged: MergedReadStats::default(),
        }
    }

    /// The origin id, which identifies this worker in its write ids.
    pub(crate) fn origin(&self) -> u64 {
        self.origin
    }

    /// Takes the peers whose links have something to do but no task.
    pub fn take_peers_needing_task(&mut self) -> Vec<PeerIndex> {
        std::mem::take(&mut self.to_start)
    }

    fn link(&mut self, peer: PeerIndex) -> &mut Link {
        let index = usize::from(peer.0);
        if self.links.len() <= index {
            self.links.resize_with(index + 1, Link::default);
        }
        &mut self.links[index]
    }

    /// Releases the state that other nodes keep for a client.
    pub(crate) fn release_client_state(&mut self, client: u64) {
        let payload = client.to_le_bytes();
        for peer in self.holders.remove(&client).unwrap_or_default() {
            self.send_to_state_holder(peer, kind::RELEASE, &payload);
        }
    }

    /// Ends a client's leases at all other nodes.
    pub(crate) fn end_leases_of(&mut self, client: u64) {
        for peer in (0..self.links.len() as u16).map(PeerIndex) {
            self.send_to_state_holder(peer, kind::ENDED, &client.to_le_bytes());
        }
    }

    /// Unblocks a client at the nodes where it is blocked.
    pub(crate) fn unblock(&mut self, client: u64, with_error: bool) {
        let mut payload = client.to_le_bytes().to_vec();
        payload.push(u8::from(with_error));
        for peer in self.holders.get(&client).cloned().unwrap_or_default() {
            self.send_to_state_holder(peer, kind::UNBLOCK, &payload);
        }
    }

    /// Makes the reads of this batch stop waiting for values that other clients are loading from the origin.
    pub(crate) fn end_load_wait(&mut self, key: RemoteBatchKey, client: u64) {
        let mut payload = client.to_le_bytes().to_vec();
        payload.push(0);
        let Some(remote) = self.batch_mut(key) else { return };
        let blocked = remote
            .items
            .first()
            .filter(|item| item.request_options.patience == LoadWaitMode::Blocks)
            .map(|item| item.state);
        remote.end_read_wait();
        if let Some(State::Sent { peer, .. }) = blocked {
            self.send_to_state_holder(peer, kind::UNBLOCK, &payload);
        }
    }

    /// Sends a message to a node that holds state for a client, such as a WATCH. Sends nothing if the link is down,
    /// because the node drops that state when the connection ends.
    fn send_to_state_holder(&mut self, peer: PeerIndex, kind: u8, payload: &[u8]) {
        let link = self.link(peer);
        if link.state == LinkState::Running {
            put_small_frame(&mut link.out, kind, payload);
            link.update_total_queued_bytes();
            link.wake();
        }
    }

    /// Wakes the link's task, or requests its start.
    fn wake_or_start(&mut self, peer: PeerIndex) {
        let link = self.link(peer);
        if link.state == LinkState::Running {
            link.wake();
        } else {
            link.state = LinkState::Running;
            self.to_start.push(peer);
        }
    }

    /// Queues frames that get no reply. Returns `false` if the link is full or down; the frames are lost then.
    pub(crate) fn enqueue_one_way(&mut self, peer: PeerIndex, frames: &[u8]) -> bool {
        let link = self.link(peer);
        let is_down = link.is_dead || matches!(link.state, LinkState::Down(until) if clock::instant() < until);
        if is_down || link.out.len() + frames.len() > LINK_QUEUE_BYTES_MAX {
            return false;
        }
        link.out.extend_from_slice(frames);
        link.update_total_queued_bytes();
        self.wake_or_start(peer);
        true
    }

    /// Asks a peer to start or to stop reporting changes of its keys. If the request cannot be sent now, the caller has
    /// to repeat it.
    pub fn set_invalidation_subscription(&mut self, peer: PeerIndex, wants: bool) {
        if self.link(peer).reports_changes == wants {
            return;
        }
        let mut ask = Vec::new();
        put_small_frame(&mut ask, kind::TRACK, &[u8::from(wants)]);
        if self.enqueue_one_way(peer, &ask) {
            self.link(peer).reports_changes = wants;
        }
    }

    /// Counts the send queues' capacity beyond `QUEUE_BYTES_KEPT` as in-flight memory: temporary buffers, for which no
    /// keys are evicted.
    pub(crate) fn count_memory(&mut self, memory: &Memory) {
        let bytes = self.links.iter().map(|link| link.out.capacity()).sum::<usize>().saturating_sub(QUEUE_BYTES_KEPT);
        if bytes != self.counted_bytes {
            memory.note_in_flight_buffer_resized(std::mem::replace(&mut self.counted_bytes, bytes), bytes);
        }
    }

    /// Whether [`Links::count_memory`] currently counts any bytes.
    pub(crate) fn has_counted_memory(&self) -> bool {
        self.counted_bytes > 0
    }

    /// The bytes that wait to be sent to a peer.
    pub fn queued(&mut self, peer: PeerIndex) -> &[u8] {
        &self.link(peer).out
    }

    /// Removes from the queue the `len` bytes that the socket has accepted. Wakes the batches that wait for room, once
    /// the queue is less than half full.
    pub fn consume_sent_bytes(&mut self, peer: PeerIndex, len: usize) {
        let link = self.link(peer);
        link.written += len as u64;
        link.leaders.clear();
        if len == link.out.len() {
            link.out.clear();
            link.out.shrink_to(QUEUE_BYTES_KEPT);
        } else {
            link.out.drain(..len);
        }

        if link.out.len() < LINK_QUEUE_BYTES_MAX / 2 && !link.wants_room.is_empty() {
            for key in std::mem::take(&mut link.wants_room) {
                if let Some(remote) = self.batch_mut(key) {
                    remote.schedule.retry_at = None;
                    remote.wake();
                }
            }
        }
    }

    /// Registers the link's task to be woken when there is something to send. Returns `false` if the link must end.
    pub fn register_link_waker(&mut self, peer: PeerIndex, waker: &std::task::Waker) -> bool {
        let link = self.link(peer);
        match &mut link.waker {
            Some(current) => current.clone_from(waker),
            empty => *empty = Some(waker.clone()),
        }
        !link.is_dead
    }
}

/// Appends a frame whose payload is so short that it cannot exceed the frame length limit.
fn put_small_frame(out: &mut Vec<u8>, kind: u8, payload: &[u8]) {
    let begun = frame::begin(out, kind, 0);
    out.extend_from_slice(payload);
    let _ = frame::finish(out, begun, FRAME_LEN_MAX);
}

/// The state of a link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum LinkState {
    /// Not used yet, or recovered from a failure.
    #[default]
    Idle,
    /// The link's task runs: it connects, or is connected.
    Running,
    /// The peer could not be reached, or the connection ended. No new attempt before that time.
    Down(Instant),
}

/// The queue to one peer.
///
/// Bound: [`LINK_QUEUE_BYTES_MAX`] in `out`. While it is full, connections that want to use it wait and read
/// nothing more.
#[derive(Debug, Default)]
struct Link {
    state: LinkState,
    /// Frames that the socket has not taken yet.
    out: Vec<u8>,
    /// Bytes that were ever queued.
    queued: u64,
    /// The part of `queued` that the socket has accepted.
    written: u64,
    /// Maps the id of each frame that awaits a reply to its end offset in the link's byte stream.
    in_flight: HashMap<u64, u64>,
    leaders: ShareableReads,
    /// Reads that were not sent because an identical read was queued, by the id of the frame whose reply they will
    /// copy.
    merged_reads: HashMap<u64, FrameMergedReads>,
    waker: Option<std::task::Waker>,
    /// Batches that wait for room in `out`.
    wants_room: Vec<RemoteBatchKey>,
    is_dead: bool,
    /// Whether the peer was asked, over the current connection, to report changed keys for client-side caching.
    reports_changes: bool,
    /// Since when requests have waited without any reply from the peer.
    silent_since: Option<Instant>,
}

impl Link {
    /// Updates `queued` after bytes were appended to `out`.
    fn update_total_queued_bytes(&mut self) {
        self.queued = self.written + self.out.len() as u64;
    }

    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

/// Identifies one of a worker's waiting batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RemoteBatchKey {
    index: u32,
    generation: u32,
}

/// The total buffer capacity that a worker's idle links keep for reuse when their send queues are shrunk.
const QUEUE_BYTES_KEPT: usize = 1024 * 1024;

const BATCH_INDEX_BITS: u32 = 24;
const FRAME_NUMBER_BITS: u32 = 16;

impl RemoteBatchKey {
    /// The id of this batch's frame with the number `frame`.
    fn frame_id(self, frame: u16) -> u64 {
        u64::from(self.generation) << (BATCH_INDEX_BITS + FRAME_NUMBER_BITS)
            | u64::from(frame) << BATCH_INDEX_BITS
            | u64::from(self.index)
    }

    /// The batch of a frame, and the frame's number within it.
    fn from_frame_id(id: u64) -> (Self, u16) {
        let index = (id & ((1 << BATCH_INDEX_BITS) - 1)) as u32;
        (
            Self { index, generation: (id >> (BATCH_INDEX_BITS + FRAME_NUMBER_BITS)) as u32 },
            (id >> BATCH_INDEX_BITS) as u16,
        )
    }

    fn next_generation(self) -> u32 {
        (self.generation + 1) & ((1 << (64 - BATCH_INDEX_BITS - FRAME_NUMBER_BITS)) - 1)
    }
}

/// An entry for a waiting batch. The generation distinguishes it from batches that used the entry before.
#[derive(Debug, Default)]
struct BatchCell {
    generation: u32,
    remote: Option<Box<RemoteBatch>>,
    /// The lowest write id number that this batch may still retry. `None` for a batch that may block indefinitely. Its
    /// number would hold back `settled_write_number`, and owners would have to keep the replies of all later writes.
    write_number_min: Option<u64>,
}

/// How many unused [`RemoteBatch`]s are kept for later batches.
const SPARE_BATCHES_MAX: usize = 64;

impl Links {
    /// Returns an empty [`RemoteBatch`], a recycled one if possible.
    #[inline]
    pub(crate) fn take_spare_batch(&mut self) -> Box<RemoteBatch> {
        self.spare.pop().unwrap_or_default()
    }

    /// Takes back a [`RemoteBatch`] that is unused or has ended.
    #[inline]
    pub fn recycle_batch(&mut self, mut remote: Box<RemoteBatch>) {
        let was_used = !remote.is_empty() || !remote.requests.is_empty() || !remote.local.is_empty();
        if was_used {
            remote.reset();
        }
        if self.spare.len() < SPARE_BATCHES_MAX {
            self.spare.push(remote);
        }
    }

    /// Registers a waiting batch, so that replies find it.
    pub(crate) fn insert(&mut self, remote: Box<RemoteBatch>) -> RemoteBatchKey {
        let index = self.free.pop().unwrap_or_else(|| {
            self.batch_cells.push(BatchCell::default());
            (self.batch_cells.len() - 1) as u32
        });
        let place = &mut self.batch_cells[index as usize];
        place.write_number_min = (!remote.may_outlast_request_deadline()).then_some(self.next_write_number);
        place.remote = Some(remote);
        RemoteBatchKey { index, generation: place.generation }
    }

    /// The batch with that key, if it still waits.
    pub fn batch_mut(&mut self, key: RemoteBatchKey) -> Option<&mut RemoteBatch> {
        let place = self.batch_cells.get_mut(key.index as usize)?;
        if place.generation == key.generation { place.remote.as_deref_mut() } else { None }
    }

    /// Removes a batch. Replies for it are ignored from now on.
    pub fn remove(&mut self, key: RemoteBatchKey) -> Option<Box<RemoteBatch>> {
        let place = self.batch_cells.get_mut(key.index as usize)?;
        if place.generation != key.generation {
            return None;
        }
        let mut remote = place.remote.take()?;
        place.generation = key.next_generation();
        place.write_number_min = None;
        self.free.push(key.index);
        // Zero the batch's `parked_bytes`, so that they are not subtracted again when the batch is reused.
        self.parked_bytes -= std::mem::take(&mut remote.schedule.parked_bytes);
        Some(remote)
    }

    /// Takes a batch out to work on it. [`Links::check_in_batch`] must follow.
    pub(crate) fn check_out_batch(&mut self, key: RemoteBatchKey) -> Option<Box<RemoteBatch>> {
        let place = self.batch_cells.get_mut(key.index as usize)?;
        if place.generation == key.generation { place.remote.take() } else { None }
    }

    /// Puts a borrowed batch back.
    pub(crate) fn check_in_batch(&mut self, key: RemoteBatchKey, remote: Box<RemoteBatch>) {
        if let Some(place) = self.batch_cells.get_mut(key.index as usize) {
            place.remote = Some(remote);
        }
    }

    /// How many batches wait.
    pub(crate) fn waiting_batch_count(&self) -> usize {
        self.batch_cells.len() - self.free.len()
    }
}

/// Where a request goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RoutingDecision {
    /// The request waits.
    Hold,
    /// The request fails: the owner is dead, and no replica takes over.
    Down,
    /// The replica that was chosen for this read cannot be reached.
    Unreachable,
    /// The request runs on this node.
    Here,
    /// The request is sent to this peer.
    Peer(PeerIndex),
}

/// Where each slot's requests go during one `dispatch` call. `slots` quickly rules out slots without a decision, which
/// is the usual case, so `list` is rarely searched.
#[derive(Debug, Default)]
pub(crate) struct SlotDecisions {
    slots: SlotSet,
    list: Vec<(u16, RoutingDecision)>,
}

impl SlotDecisions {
    /// The decision for a slot.
    pub(crate) fn get(&self, slot: u16) -> Option<RoutingDecision> {
        if !self.slots.contains(slot) {
            return None;
        }
        self.list.iter().rev().find(|(of, _)| *of == slot).map(|(_, decision)| *decision)
    }

    /// Stores where the slot's requests go. Overrides any earlier decision for that slot.
    pub(crate) fn set(&mut self, slot: u16, decision: RoutingDecision) {
        self.slots.insert(slot);
        self.list.push((slot, decision));
    }

    /// Removes all decisions.
    pub(crate) fn clear(&mut self) {
        self.slots.clear();
        self.list.clear();
    }
}

/// If a peer runs a long script and has not replied on a link for this long, new requests for it fail with `BUSY`.
const BUSY_PEER_SILENCE_MAX: Duration = Duration::from_millis(100);

/// A frame that is being written.
struct OpenFrame {
    peer: PeerIndex,
    number: u16,
    begun: UnfinishedFrame,
    encoder: ForwardEncoder,
    /// The next free request number.
    next: u64,
    id: u64,
    /// The number of its requests.
    len: usize,
}

impl Links {
    /// Sends the waiting requests to the nodes that their routes name. The indexes of requests for this node's store
    /// are added to `local_indexes`. Requests whose slot has no reachable owner keep waiting, or fail if there will be no
    /// failover.
    ///
    /// Requests for one slot never overtake each other: the first that has to wait delays the others.
    pub(crate) fn dispatch(
        &mut self,
        key: RemoteBatchKey,
        routing: &Routing,
        now: Instant,
        local_indexes: &mut Vec<usize>,
    ) {
        let Some(mut remote) = self.check_out_batch(key) else { return };
        remote.schedule.retry_at = None;
        // Read the change counter before the routes, so that a concurrent route change is not missed.
        remote.schedule.seen_route_changes = routing.change_count();

        self.decided.clear();
        let mut frames = SmallVec::<[OpenFrame; 2]>::new();
        let mut is_held_up = false;
        // The slots in which a read awaits a copy of another read's reply. Later requests for these slots must not
        // overtake the waiting read.
        let mut following = SmallVec::<[u16; 4]>::new();

        for index in 0..remote.items.len() {
            let item = &mut remote.items[index];
            item.seen = (item.target == Target::Owner).then(|| routing.route(item.slot));
            match item.state {
                State::Held | State::Done { .. } | State::Failed(_) => continue,
                // One entry for each slot keeps the search in `decided` short.
                State::Sent { .. } if self.decided.get(item.slot) == Some(RoutingDecision::Hold) => continue,
                State::Sent { .. } => {
                    self.decided.set(item.slot, RoutingDecision::Hold);
                    continue;
                }
                State::Waiting => {}
            }

            let mut decision = self.decide_route(key, &remote.items[index], routing, now);
            if decision == RoutingDecision::Unreachable {
                remote.retarget_to_owner(index);
                decision = self.decide_route(key, &remote.items[index], routing, now);
            }

            match decision {
                _ if remote.items[index].was_lost_at_two_dead_peers(routing) => {
                    remote.fail_if_unsent(index, ForwardFailure::TwoOwnersDied);
                }
                // Fail with BUSY if a script holds up the peer. Still send SCRIPT KILL (`Merge::AnyOk`): a separate
                // control message ends the script, and then the peer replies.
                RoutingDecision::Peer(peer)
                    if self.is_peer_blocked_by_script(peer, routing, now)
                        && !remote.gathers.iter().any(|gather| gather.merge == Merge::AnyOk) =>
                {
                    remote.fail_if_unsent(index, ForwardFailure::Busy);
                }
                RoutingDecision::Hold | RoutingDecision::Unreachable => is_held_up = true,
                RoutingDecision::Down => remote.fail_if_unsent(index, ForwardFailure::Down),
                RoutingDecision::Here => {
                    // Assign a write id for a local attempt too, so that the next owner can recognise a retry.
                    let item = &mut remote.items[index];
                    if item.number == 0 {
                        item.number = self.reserve_write_numbers(key, 1);
                    }
                    local_indexes.push(index);
                }
                RoutingDecision::Peer(peer) => {
                    let item = &remote.items[index];
                    let link = &mut self.links[usize::from(peer.0)];
                    let slot = item.slot;
                    let request = remote.requests.get(item.request.clone()).unwrap_or_default();
                    match item
                        .mergeable_as
                        .and_then(|_| link.find_identical_queued_read(slot, request, &item.request_options))
                    {
                        Some(place) => {
                            let frame = link.attach_to_queued_read(key, &mut remote, place);
                            remote.items[index].state = State::Sent { peer, frame };
                            following.push(slot);
                        }
                        None if !following.is_empty() && following.contains(&slot) => {
                            self.decided.set(slot, RoutingDecision::Hold);
                            is_held_up = true;

                            // Each further merged read of this slot could cost the batch another round trip.
                            let behind = remote.items[index..].iter_mut().filter(|item| item.slot == slot);
                            behind.for_each(|item| item.mergeable_as = None);
                        }
                        None => self.append_request_to_frame(key, &mut remote, index, peer, &mut frames, now),
                    }
                }
            }
        }

        self.finish_frames(&mut remote, frames);
        if is_held_up {
            self.park_batch(&mut remote, now);
        }
        self.check_in_batch(key, remote);
    }

    /// Whether a script at a peer seems to hold up the worker that serves this link.
    fn is_peer_blocked_by_script(&mut self, peer: PeerIndex, routing: &Routing, now: Instant) -> bool {
        self.link(peer).silent_since.is_some_and(|since| now > since + BUSY_PEER_SILENCE_MAX)
            && routing.has_busy_script(peer)
    }

    /// Decides where a request goes now. Within one dispatch all requests of a slot get the same decision.
    fn decide_route(
        &mut self,
        key: RemoteBatchKey,
        item: &RemoteRequest,
        routing: &Routing,
        now: Instant,
    ) -> RoutingDecision {
        let is_for = |decision: RoutingDecision, peer: PeerIndex| decision == RoutingDecision::Peer(peer);
        match (item.target, self.decided.get(item.slot)) {
            (Target::Here, _) => return RoutingDecision::Here,
            (Target::Node(peer), _) => return self.route_to_peer_or_hold(key, peer, now),
            (Target::Replica(peer), None) => {
                let decision = self.route_to_peer_or_hold(key, peer, now);
                if decision == RoutingDecision::Hold {
                    return RoutingDecision::Unreachable;
                }
                self.decided.set(item.slot, decision);
                return decision;
            }
            // Hold the request if an earlier one for its slot waits or went to another node, so that they stay in
            // order.
            (Target::Replica(peer), Some(decision)) => {
                return if is_for(decision, peer) { decision } else { RoutingDecision::Hold };
            }
            (Target::Owner, Some(decision @ RoutingDecision::Peer(peer))) => {
                return if routing.route(item.slot) == Route::Peer(peer) { decision } else { RoutingDecision::Hold };
            }
            (Target::Owner, Some(decision)) => return decision,
            (Target::Owner, None) => {}
        }

        let decision = match routing.route(item.slot) {
            Route::Mine => RoutingDecision::Here,
            Route::Parked => RoutingDecision::Hold,
            Route::Down => RoutingDecision::Down,
            Route::Peer(peer) => self.route_to_peer_or_hold(key, peer, now),
        };
        self.decided.set(item.slot, decision);
        decision
    }

    fn route_to_peer_or_hold(&mut self, key: RemoteBatchKey, peer: PeerIndex, now: Instant) -> RoutingDecision {
        let link = self.link(peer);
        let is_full = link.out.len() >= LINK_QUEUE_BYTES_MAX;
        if is_full && !link.wants_room.contains(&key) {
            link.wants_room.push(key);
        }
        match link.state {
            _ if is_full || link.is_dead => RoutingDecision::Hold,
            LinkState::Down(until) if now < until => RoutingDecision::Hold,
            _ => RoutingDecision::Peer(peer),
        }
    }

    fn append_request_to_frame(
        &mut self,
        key: RemoteBatchKey,
        remote: &mut RemoteBatch,
        index: usize,
        peer: PeerIndex,
        frames: &mut SmallVec<[OpenFrame; 2]>,
        now: Instant,
    ) {
        let at = match frames.iter().position(|frame| frame.peer == peer) {
            Some(at) => at,
            None => {
                frames.push(self.open_frame(key, remote, peer));
                frames.len() - 1
            }
        };
        let frame = &mut frames[at];

        let request_options = remote.options_of_attempt(&remote.items[index], now);
        let item = &mut remote.items[index];
        if item.number == 0 {
            item.number = frame.next;
            frame.next += 1;
        }

        if item.request_options.client != 0 {
            let holders = self.holders.entry(item.request_options.client).or_default();
            if !holders.contains(&peer) {
                holders.push(peer);
            }
        }

        item.request_options = request_options;
        item.state = State::Sent { peer, frame: frame.number };
        let link = &mut self.links[usize::from(peer.0)];
        link.silent_since.get_or_insert(now);
        let request = remote.requests.get(item.request.clone()).unwrap_or_default();
        frame.encoder.push_request(&mut link.out, item.request_options, item.number, request);

        let shared_len = if item.mergeable_as.take().is_some() { request.len() } else { 0 };
        link.leaders.record_latest_request(
            item.slot,
            link.out.len() - shared_len..link.out.len(),
            &item.request_options,
            (frame.id, frame.len),
        );
        frame.len += 1;
    }

    /// Reserves `len` consecutive write id numbers for a batch, and returns the first.
    fn reserve_write_numbers(&mut self, key: RemoteBatchKey, len: usize) -> u64 {
        let counts = self.next_write_number..self.next_write_number + len as u64;
        self.next_write_number = counts.end;
        match self.batch_cells[key.index as usize].write_number_min {
            Some(_) => WriteId::number_with_retry_window(counts, self.settled_write_number),
            None => counts.start,
        }
    }

    fn open_frame(&mut self, key: RemoteBatchKey, remote: &mut RemoteBatch, peer: PeerIndex) -> OpenFrame {
        // Reserve write id numbers for all requests of the batch, so that the numbers in one frame are consecutive.
        let origin = self.origin;
        let next = self.reserve_write_numbers(key, remote.items.len());
        let number = remote.schedule.take_frame_number();
        let id = key.frame_id(number);

        let link = self.link(peer);
        if let Some(preface) = remote.preface(Target::Node(peer)) {
            let begun = frame::begin(&mut link.out, kind::PREFACE, 0);
            preface.encode(&mut link.out);
            // Cannot fail: a preface is smaller than 3 KB.
            let _ = frame::finish(&mut link.out, begun, FRAME_LEN_MAX);
        }

        let begun = frame::begin(&mut link.out, kind::FORWARD, 0);
        let encoder = ForwardEncoder::begin(&mut link.out, id, origin);
        OpenFrame { peer, number, begun, encoder, next, id, len: 0 }
    }

    fn finish_frames(&mut self, remote: &mut RemoteBatch, frames: SmallVec<[OpenFrame; 2]>) {
        for OpenFrame { peer, number, begun, encoder, id, .. } in frames {
            let link = self.link(peer);
            encoder.finish(&mut link.out);
            if frame::finish(&mut link.out, begun, FRAME_LEN_MAX).is_err() {
                link.requeue_merged_reads(id, remote);
                // The frame was too long and is dropped, but its `PREFACE` frame may already be queued. Override that
                // with an empty `PREFACE`, or the peer would apply it to the next frame.
                put_small_frame(&mut link.out, kind::PREFACE, &[]);
                remote.fail_frame(number, ForwardFailure::TooLong);
                continue;
            }

            link.update_total_queued_bytes();
            let end = link.queued;
            link.in_flight.insert(id, end);
            self.wake_or_start(peer);
        }
    }
}

/// The backoff before reconnecting to a peer that could not be reached.
const RECONNECT_PAUSE: Duration = Duration::from_millis(50);

/// A peer's reply is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BadReply {
    #[error(transparent)]
    Malformed(#[from] forward::ForwardError),
    #[error("a reply to nothing that was asked")]
    Unasked,
    #[error("another number of replies than of requests")]
    WrongCount,
}

/// Summary of the replies in a frame.
#[derive(Clone, Copy, Debug, Default)]
struct ReplySummary {
    has_progress: bool,
    /// A request must be sent to another owner.
    is_refused: bool,
    lacks_replicas: bool,
}

/// Assigns a frame's replies to the requests that were sent in it. `None`: the batch has no such requests any more.
fn assign_replies(
    remote: &mut RemoteBatch,
    reply: &Reply<'_>,
    peer: PeerIndex,
    frame: u16,
    now: Instant,
) -> Result<Option<ReplySummary>, BadReply> {
    let mut from = remote.replies.len();
    remote.replies.extend_from_slice(reply.bytes());

    let mut items = reply.statuses_and_lens();
    let mut has_any = false;
    let mut answered = ReplySummary::default();
    let mut lost = Vec::new();
    for index in 0..remote.items.len() {
        let item = &mut remote.items[index];
        if !matches!(item.state, State::Sent { frame: of, peer: to } if of == frame && to == peer) {
            continue;
        }

        let (status, len) = items.next().ok_or(BadReply::WrongCount)?;
        has_any = true;
        match status {
            // An earlier write of this frame to the same slot got `Status::Lost`: the slot moved before the replicas
            // confirmed it. That write is retried. Retry this request too, so that it still runs after the write.
            Status::Done | Status::Leased | Status::Unconfirmed if !lost.is_empty() && lost.contains(&item.slot) => {
                remote.retry(index)
            }
            Status::Done | Status::Leased => {
                answered.has_progress = true;
                remote.set_request_state(index, State::Done { from, len });
                if status == Status::Leased {
                    remote.end_read_wait();
                }
            }
            Status::Pending | Status::Paused => remote.requeue_pending_request(index, status, now),
            Status::Unknown => remote.set_request_state(index, State::Failed(ForwardFailure::OutcomeUnknown)),
            Status::Unconfirmed => remote.set_request_state(index, State::Failed(ForwardFailure::Unconfirmed)),
            Status::Lost => {
                answered.is_refused = true;
                lost.push(item.slot);
                remote.retry(index);
            }
            Status::NotMine | Status::Moved => {
                answered.is_refused = true;
                item.lacks_replicas = false;
                remote.retarget_to_owner(index);
                remote.set_request_state(index, State::Waiting);
            }
            Status::TooFewReplicas => {
                answered.lacks_replicas = true;
                item.lacks_replicas = true;
                remote.set_request_state(index, State::Waiting);
            }
            Status::Later => remote.set_request_state(index, State::Waiting),
        }
        from += len;
    }

    match items.next() {
        None => Ok(Some(answered)),
        Some(_) if has_any => Err(BadReply::WrongCount),
        // No request awaits this frame, as with a late reply to an earlier poll of a WAIT. Ignore it.
        Some(_) => Ok(None),
    }
}

impl Links {
    /// Handles a reply frame from a peer.
    ///
    /// # Errors
    /// The reply does not match the request. The link cannot be trusted any more.
    pub(crate) fn on_reply_frame(&mut self, peer: PeerIndex, payload: &[u8], now: Instant) -> Result<(), BadReply> {
        let reply = Reply::decode(payload)?;
        let link = self.link(peer);
        if link.in_flight.remove(&reply.id).is_none() {
            return Err(BadReply::Unasked);
        }

        link.silent_since = None;
        if !link.merged_reads.is_empty() {
            self.reply_to_merged_reads(peer, reply.id, Some(&reply));
        }

        let (key, frame) = RemoteBatchKey::from_frame_id(reply.id);
        // Ignore the reply if its batch has ended, because the client has left or the deadline has passed.
        let Some(remote) = self.batch_mut(key) else { return Ok(()) };
        let Some(answered) = assign_replies(remote, &reply, peer, frame, now)? else { return Ok(()) };

        let ReplySummary { has_progress, is_refused, lacks_replicas } = answered;
        if lacks_replicas {
            // The slot has too few replicas. Creating one may take a full copy of the slot, so waiting requests could
            // pile up. `back_off_batch` counts them against `PARKED_BYTES_MAX`, and fails them beyond that limit.
            self.back_off_batch(key, now);
            self.batch_mut(key).into_iter().for_each(RemoteBatch::wake);
        } else if remote.schedule.pause.is_some() {
            remote.wake();
        } else if remote.has_unsent_requests() {
            if is_refused || !has_progress {
                let at = schedule_retry(remote, now);
                remote.wake();
                self.tick_no_later_than(at);
            } else {
                remote.schedule.retry_at = None;
                remote.wake();
            }
        } else if remote.unresolved == 0 {
            remote.wake();
        }
        Ok(())
    }

    /// Stores the replication positions that an owner reports for a frame's writes. A later WAIT needs them.
    ///
    /// # Errors
    /// The payload is invalid.
    pub(crate) fn on_write_positions_frame(&mut self, payload: &[u8]) -> Result<(), BadReply> {
        let (id, written) = forward::decode_written(payload)?;
        if let Some(remote) = self.batch_mut(RemoteBatchKey::from_frame_id(id).0) {
            remote.written.extend(written.map(|(slot, at)| WrittenSlot { slot, at }));
        }
        Ok(())
    }

    /// Stores the rewritten form of a request that is blocked at a peer, for a retry at the next owner.
    ///
    /// # Errors
    /// The payload is invalid.
    pub(crate) fn on_rewritten_request_frame(&mut self, peer: PeerIndex, payload: &[u8]) -> Result<(), BadReply> {
        let (id, request) = forward::decode_rewritten(payload)?;
        let (key, frame) = RemoteBatchKey::from_frame_id(id);
        if let Some(remote) = self.batch_mut(key).filter(|remote| remote.is_blocked_at_peer(peer, frame)) {
            remote.replace_request_bytes(request);
        }
        Ok(())
    }

    /// Stores the queue position of a request that is blocked at a peer, for a retry at the next owner.
    ///
    /// # Errors
    /// The payload is invalid.
    pub(crate) fn on_queue_position_frame(&mut self, payload: &[u8]) -> Result<(), BadReply> {
        let (id, turn) = forward::decode_turn(payload)?;
        if let Some(RemoteBatch { kind: Kind::Blocking(blocking), .. }) =
            self.batch_mut(RemoteBatchKey::from_frame_id(id).0)
        {
            blocking.turn = turn;
        }
        Ok(())
    }

    /// Handles a connection to a peer that broke or could not be opened. Its requests without a reply go back to their
    /// batches. Returns whether the peer had been asked to report changes of its keys.
    pub fn on_link_lost(&mut self, peer: PeerIndex, now: Instant) -> bool {
        let link = self.link(peer);
        let followed = std::mem::take(&mut link.reports_changes);
        link.state = LinkState::Down(now + RECONNECT_PAUSE);
        link.out.clear();
        link.leaders.clear();
        link.waker = None;
        link.silent_since = None;

        let written = link.written;
        let lost: Vec<_> = link.in_flight.drain().collect();
        let wants_room = std::mem::take(&mut link.wants_room);
        link.queued = written;

        for (id, end) in lost {
            self.reply_to_merged_reads(peer, id, None);
            let (key, frame) = RemoteBatchKey::from_frame_id(id);
            if let Some(remote) = self.batch_mut(key) {
                remote.requeue_lost_frame(frame, end <= written);
                remote.schedule.retry_at = None;
                remote.wake();
            }
        }

        for key in wants_room {
            self.batch_mut(key).into_iter().for_each(RemoteBatch::wake);
        }
        followed
    }
}

/// The pause before a rejected request is sent again, unless its route changes earlier. It doubles per attempt, up to
/// [`RETRY_PAUSE_MAX`]. A handoff takes a few milliseconds.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(2);
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(160);

/// How often the timer task checks the deadlines while requests wait.
const TICK_WITH_WAITING_REQUESTS: Duration = Duration::from_millis(10);
/// How often the timer task runs while no request waits.
pub(super) const TICK_IDLE: Duration = Duration::from_millis(50);

/// Schedules the next attempt with exponential backoff, and returns its time.
fn schedule_retry(remote: &mut RemoteBatch, now: Instant) -> Instant {
    let pause = RETRY_PAUSE_MIN * 2_u32.saturating_pow(remote.schedule.tries.min(8));
    let at = now + pause.min(RETRY_PAUSE_MAX);
    remote.schedule.retry_at = Some(at);
    remote.schedule.tries += 1;
    at
}

impl Links {
    /// Schedules a batch's next attempt after a backoff. Fails its waiting requests instead if too many bytes wait.
    pub(crate) fn back_off_batch(&mut self, key: RemoteBatchKey, now: Instant) {
        if let Some(mut remote) = self.check_out_batch(key) {
            self.park_batch(&mut remote, now);
            self.check_in_batch(key, remote);
        }
    }

    /// Schedules a retry of requests that got `Status::Pending`, such as reads that wait for another client's load.
    /// Restarts the deadline, because the owner is alive and limits that wait itself.
    pub(crate) fn schedule_pending_retry(&mut self, key: RemoteBatchKey, now: Instant, patience: Duration) {
        let Some(remote) = self.batch_mut(key) else { return };
        let Some(pause) = remote.schedule.pause.take() else { return };
        remote.schedule.deadline = Some(now + patience);
        if remote.waiting_reads().is_none_or(|reads| !reads.is_over) {
            let at = *remote.schedule.retry_at.get_or_insert(now + pause);
            self.tick_no_later_than(at);
        }
    }

    /// Drops a polling command's previous requests, and schedules its next poll for `at`. Returns its batch.
    pub(crate) fn schedule_next_poll(&mut self, key: RemoteBatchKey, at: Instant) -> Option<&mut RemoteBatch> {
        self.tick_no_later_than(at);
        let mut remote = self.check_out_batch(key)?;
        self.parked_bytes -= std::mem::take(&mut remote.schedule.parked_bytes);
        remote.items.clear();
        remote.gathers.clear();
        remote.requests.clear();
        remote.replies.clear();
        remote.schedule.retry_at = Some(at);
        remote.schedule.tries = 0;
        self.check_in_batch(key, remote);
        self.batch_mut(key)
    }

    /// Parks requests that could not be sent, until a route changes or the backoff ends. Fails them instead if that
    /// would exceed `PARKED_BYTES_MAX`.
    fn park_batch(&mut self, remote: &mut RemoteBatch, now: Instant) {
        // Count only the bytes added since the batch was last parked: a cross-slot transaction adds requests as it
        // runs.
        let new_bytes = remote.requests.len().saturating_sub(remote.schedule.parked_bytes);
        if new_bytes > 0 {
            if self.parked_bytes + new_bytes > PARKED_BYTES_MAX {
                return remote.fail_all_unsent(ForwardFailure::TooManyWaitingRequests);
            }
            remote.schedule.parked_bytes += new_bytes;
            self.parked_bytes += new_bytes;
        }
        let at = schedule_retry(remote, now);
        self.tick_no_later_than(at);
    }

    /// Makes the timer task run no later than `at`.
    fn tick_no_later_than(&mut self, at: Instant) {
        if at < self.next_tick {
            self.next_tick = at;
            self.earlier_tick.notify_one();
        }
    }

    /// Returns the signal that wakes the timer task if it has to run before [`Links::next_tick`].
    pub(crate) fn early_tick_notifier(&self) -> Arc<Notify> {
        self.earlier_tick.clone()
    }

    /// When the timer task has to call [`Links::tick`] next.
    pub(crate) fn next_tick(&self) -> Instant {
        self.next_tick
    }

    /// Wakes the batches whose retry or deadline is due, or whose slots' routes have changed. Also connects to new
    /// peers, ends links to dead ones, shrinks idle queues, and updates the lowest write id that may still be retried.
    pub fn tick(&mut self, routing: &Routing, now: Instant) {
        self.update_peers(routing);
        let kept_bytes = QUEUE_BYTES_KEPT / self.links.len().max(4);
        self.links.iter_mut().filter(|link| link.out.is_empty()).for_each(|link| link.out.shrink_to(kept_bytes));

        self.settled_write_number =
            self.batch_cells.iter().filter_map(|place| place.write_number_min).min().unwrap_or(self.next_write_number);
        self.next_tick = now + if self.waiting_batch_count() > 0 { TICK_WITH_WAITING_REQUESTS } else { TICK_IDLE };

        for remote in self.batch_cells.iter_mut().filter_map(|place| place.remote.as_deref_mut()) {
            let is_late = routing.should_stop_waiting(remote.schedule.deadline, now);
            match remote.schedule.retry_at {
                Some(at) if at > now => self.next_tick = self.next_tick.min(at),
                Some(_) if remote.has_unsent_requests() => remote.wake(),
                _ => {}
            }
            if is_late || remote.has_new_route(routing) || remote.has_ready_message() {
                remote.wake();
            }
        }
    }

    /// Ends links to dead peers. Connects to new peers now, so that no request has to wait for that.
    fn update_peers(&mut self, routing: &Routing) {
        let version = routing.peers_version();
        if version == std::mem::replace(&mut self.peers_version, version) {
            return;
        }

        for (index, peer) in (0..).map(PeerIndex).zip(routing.peers().iter()) {
            let is_new = usize::from(index.0) >= self.links.len();
            let link = self.link(index);
            link.is_dead = peer.is_dead;
            if peer.is_dead {
                link.wake();
            } else if is_new {
                link.state = LinkState::Running;
                self.to_start.push(index);
            }
        }
    }
}
