//! The remote requests of one client's batch, and their replies.
//!
//! ```text
//! local replies   +OK   :1  ·        $1 a  ·  ·
//! items                     ▲ peer 2       ▲  ▲ peer 1 (two in one frame)
//! ```
//! Requests that ran on this node leave their replies in one buffer, `local`. Each remote request (`RemoteRequest`)
//! knows at which position of that buffer its own reply belongs. When every item has a reply,
//! [`RemoteBatch::assemble_replies`] merges them in the order of the requests.
//!
//! A plain batch needs nothing more. Every other `Kind` has a module with its state and logic.

pub(crate) mod all_slots;
pub(crate) mod blocking;
pub(crate) mod first_ready;
mod messages;
pub(crate) mod rename;
#[cfg(test)]
mod tests;
pub(crate) mod transaction;
pub(crate) mod wait;

use std::{
    net::SocketAddr,
    ops::Range,
    time::{Duration, Instant},
};

use rondache_commands::executor::batch::retry_backoff;
use rondache_node::state::unacked::UnackedWrite;
use rondache_peers::routing::{PeerIndex, Route, Routing};
use rondache_protocol::{
    bus::forward::{LoadWaitMode, Preface, RequestOptions, Status},
    resp::writer::{ReplyWriter, RespVersion},
};
use rondache_request::failure::ForwardFailure;
use rondache_store::keyspace::WrittenSlot;
use rondache_system::clock;

use self::{
    all_slots::AllSlots,
    blocking::Blocking,
    first_ready::CrossSlotBlockingPop,
    rename::CrossSlotRename,
    transaction::{CrossSlotTransaction, Transaction},
    wait::WaitCommandState,
};
use super::merge::SplitCommand;

/// The remote requests of one batch.
///
/// Bound: the number of requests by the length of a batch, and their bytes by the client's query buffer limit.
#[derive(Debug, Default)]
pub struct RemoteBatch {
    /// The requests as the client sent them.
    pub(crate) requests: Vec<u8>,
    pub(crate) items: Vec<RemoteRequest>,
    /// Replies of requests that ran on this node.
    pub local: Vec<u8>,
    /// The replies to the remote requests in `items`.
    pub(crate) replies: Vec<u8>,
    pub(crate) gathers: Vec<SplitCommand>,
    pub(crate) transactions: Vec<CrossSlotTransaction>,
    /// The number of requests that have neither a reply nor a failure, without held messages.
    pub(crate) unresolved: usize,
    /// The number of requests in [`State::Held`].
    pub(crate) held_messages: usize,
    /// Writes that ran on this node, and that replicas must confirm before any reply is sent. A write's `nth` field, if
    /// set, is the index of its request in `items`.
    pub(crate) unacked: Vec<UnackedWrite>,
    /// The replication position of each written slot, for a later WAIT.
    pub(crate) written: Vec<WrittenSlot>,
    /// The size limit for `replies`. It is computed only once they exceed [`BUFFERED_REPLY_BYTES_MAX`].
    pub(crate) replies_len_max: Option<usize>,
    pub(crate) schedule: RetrySchedule,
    pub(crate) kind: Kind,
    /// Whether a request may enter its owner's slow log.
    pub(crate) may_enter_slow_log: bool,
    /// The client's address and name, if they are sent to the owners for their command logs.
    pub(crate) client: Option<(SocketAddr, String)>,
}

/// The timing of a batch's attempts, retries and deadline.
#[derive(Debug)]
pub(crate) struct RetrySchedule {
    /// When the requests arrived. A retry's age counts from here. If a blocked command loses its owner, this moves
    /// forward to the earliest time at which that owner may have failed.
    pub(crate) began: Instant,
    /// The end of all attempts. `None`: no limit (blocking commands).
    pub(crate) deadline: Option<Instant>,
    /// Whether the deadline was already extended. If writes wait for missing replicas until the deadline, they fail.
    /// The deadline is then extended once, so that the reads queued behind these writes can still run.
    pub(crate) is_extended: bool,
    /// When rejected requests are sent again, unless routes change earlier.
    pub(crate) retry_at: Option<Instant>,
    /// The pause before the next attempt. Set if an owner has replied `Status::Pending`, which means "ask again later".
    pub(crate) pause: Option<Duration>,
    /// How many times requests were rejected or lost. Determines the pause before the next attempt.
    pub(crate) tries: u32,
    /// Frames sent so far.
    pub(crate) frames: u16,
    /// `Routing::change_count` when requests were last dispatched. Another value means that routes have changed since.
    pub(crate) seen_route_changes: u64,
    /// The request bytes that this batch has added to `Links::parked_bytes`, the total that waits for slot owners.
    pub(crate) parked_bytes: usize,
    pub(crate) waker: Option<std::task::Waker>,
}

impl RetrySchedule {
    /// The schedule of requests that have arrived at `began`.
    pub(crate) fn new(began: Instant, deadline: Option<Instant>) -> Self {
        let retry_at = None;
        let pause = None;
        let waker = None;
        Self {
            began,
            deadline,
            is_extended: false,
            retry_at,
            pause,
            tries: 0,
            frames: 0,
            seen_route_changes: 0,
            parked_bytes: 0,
            waker,
        }
    }

    pub(crate) fn take_frame_number(&mut self) -> u16 {
        let next = self.frames.wrapping_add(1);
        std::mem::replace(&mut self.frames, next)
    }
}

impl Default for RetrySchedule {
    fn default() -> Self {
        Self::new(clock::instant(), None)
    }
}

/// The type of a batch. Every kind except `Plain` is a single command with its own logic.
#[derive(Debug)]
pub(crate) enum Kind {
    /// Ordinary requests, which need one round trip each.
    Plain(PlainBatchState),
    /// A command that may block at its owner.
    Blocking(Blocking),
    /// The command WATCH. `is_first`: the client has watched no keys at other nodes before.
    Watch { is_first: bool },
    /// The command WAIT, which polls the owners.
    Wait(WaitCommandState),
    /// A command that waits for keys of several slots.
    FirstReady(Box<CrossSlotBlockingPop>),
    /// A RENAME across slots.
    Rename(Box<CrossSlotRename>),
    /// A command that runs on all nodes, such as SCRIPT LOAD.
    Everywhere,
    /// A command on all keys, such as KEYS or FLUSHALL.
    AllSlots(Box<AllSlots>),
    /// A transaction that has several stages, watched keys, a SELECT, or a part without keys.
    Transaction(Transaction),
}

impl Default for Kind {
    fn default() -> Self {
        Self::Plain(PlainBatchState::default())
    }
}

/// The state of [`Kind::Plain`].
#[derive(Debug, Default)]
pub(crate) struct PlainBatchState {
    /// Set if reads of the batch may wait for other clients to load their keys. Any input from the client ends that
    /// wait.
    pub(crate) reads: Option<WaitingReads>,
}

/// The state of a batch's reads that may wait for other clients to load their keys.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WaitingReads {
    /// How long the client had already waited for other clients' loads before this batch began.
    pub(crate) waited_before_ms: u32,
    /// Whether an owner has made one of the reads wait for another client's load.
    pub(crate) has_waited: bool,
    /// Whether the reads must not wait any longer.
    pub(crate) is_over: bool,
}

/// Once more reply bytes than this are buffered, the replies that are ready go to the client before further requests
/// are sent.
pub(crate) const BUFFERED_REPLY_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Buffers that grew beyond this are freed when the batch has ended.
const BUFFER_KEPT_MAX: usize = 256 * 1024;

impl RemoteBatch {
    /// Whether there are no remote requests.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Adds a request. `write` appends its bytes.
    pub(crate) fn push(&mut self, new_request: NewRequest, gather: Option<u16>, write: impl FnOnce(&mut Vec<u8>)) {
        let from = self.requests.len();
        write(&mut self.requests);

        let NewRequest { slot, target, request_options, is_write, is_blocking, is_silent, lacks_replicas, at } =
            new_request;
        self.unresolved += 1;
        self.items.push(RemoteRequest {
            request: from..self.requests.len(),
            slot,
            target,
            request_options,
            number: 0,
            state: State::Waiting,
            seen: None,
            may_have_run: false,
            mergeable_as: None,
            lost_at: [None; 2],
            is_write,
            is_blocking,
            is_silent,
            lacks_replicas,
            gather,
            at,
        });
    }

    /// Sets a request's state. A request that is done or failed stays as it is.
    pub(crate) fn set_request_state(&mut self, index: usize, state: State) {
        let Some(item) = self.items.get_mut(index) else { return };
        if matches!(item.state, State::Waiting | State::Sent { .. }) {
            item.state = state;
            if matches!(state, State::Done { .. } | State::Failed(_)) {
                self.unresolved -= 1;
            }
        }
    }

    /// The context that is sent to `node` ahead of its requests, if any: a blocking command's position among blocked
    /// clients, the client's address, and the slots that `node` must cover for a command on all keys.
    pub(crate) fn preface(&self, node: Target) -> Option<Preface> {
        let (turn, slots) = match &self.kind {
            Kind::AllSlots(walk) => (0, walk.shares.iter().find(|(of, _)| *of == node)?.1.as_bytes().to_vec()),
            Kind::Blocking(blocking) => (blocking.turn, Vec::new()),
            _ if self.client.is_none() || node == Target::Here => return None,
            _ => (0, Vec::new()),
        };
        Some(Preface { turn, client: self.client.clone(), slots })
    }

    /// Fails the unsent requests that are addressed to dead nodes. For a command on all nodes or all keys, removes
    /// these requests instead, so that the command continues without the dead nodes.
    pub(crate) fn drop_dead_targets(&mut self, is_dead: impl Fn(PeerIndex) -> bool) {
        for index in (0..self.items.len()).rev() {
            let item = &self.items[index];
            if matches!((item.state, item.target), (State::Waiting, Target::Node(peer)) if is_dead(peer)) {
                self.set_request_state(index, State::Failed(ForwardFailure::BetweenOwners));
                if matches!(self.kind, Kind::Everywhere | Kind::AllSlots(_) | Kind::Rename(_)) {
                    self.items.remove(index);
                    self.gathers[0].parts -= 1;
                    self.unacked
                        .iter_mut()
                        .flat_map(|write| &mut write.nth)
                        .for_each(|nth| *nth -= usize::from(*nth > index));
                }
            }
        }
    }

    /// The state of the batch's reads that may wait for other clients' loads. `None`: it has no such reads.
    pub(crate) fn waiting_reads(&self) -> Option<WaitingReads> {
        if let Kind::Plain(plain) = &self.kind { plain.reads } else { None }
    }

    fn waiting_reads_mut(&mut self) -> Option<&mut WaitingReads> {
        if let Kind::Plain(plain) = &mut self.kind { plain.reads.as_mut() } else { None }
    }

    /// Handles a request that its owner cannot complete yet. Sets the pause before it is sent again.
    pub(crate) fn requeue_pending_request(&mut self, index: usize, status: Status, now: Instant) {
        self.set_request_state(index, State::Waiting);
        let is_read = self.items.get(index).is_some_and(|item| item.request_options.reader != 0);
        self.waiting_reads_mut().into_iter().for_each(|reads| reads.has_waited |= is_read);
        let waited_ms = if is_read { self.load_waited_ms(now) } else { 0 };
        self.schedule.pause = Some(retry_backoff(if status == Status::Paused { self.age_ms(now) } else { waited_ms }));
    }

    /// The options with which a request is sent or run now.
    #[inline]
    pub(crate) fn options_of_attempt(&self, item: &RemoteRequest, now: Instant) -> RequestOptions {
        let age_ms = match item.request_options.reader {
            _ if item.may_have_run => self.age_ms(now),
            0 => 0,
            _ => self.load_waited_ms(now),
        };
        RequestOptions { is_retry: item.may_have_run, age_ms, ..item.request_options }
    }

    /// How long the reads have waited for other clients' loads (ms).
    pub(crate) fn load_waited_ms(&self, now: Instant) -> u32 {
        self.waiting_reads()
            .map_or(0, |reads| reads.waited_before_ms + if reads.has_waited { self.age_ms(now).max(1) } else { 0 })
    }

    /// Whether a read has had to wait for a load, or may be blocked at its owner, which does not report that.
    pub(crate) fn may_be_waiting_for_load(&self) -> bool {
        let may_block = self.items.first().is_some_and(|item| item.request_options.patience == LoadWaitMode::Blocks);
        may_block || self.waiting_reads().is_some_and(|reads| reads.has_waited)
    }

    /// The time since the requests arrived (ms).
    pub(crate) fn age_ms(&self, now: Instant) -> u32 {
        u32::try_from(now.saturating_duration_since(self.schedule.began).as_millis()).unwrap_or(u32::MAX)
    }

    /// Stops the reads from waiting for other clients' loads: this client must load a key itself, or has sent more
    /// requests.
    pub(crate) fn end_read_wait(&mut self) {
        let Some(reads) = self.waiting_reads_mut().filter(|reads| !reads.is_over) else { return };
        reads.is_over = true;
        self.schedule.retry_at = None;
        self.items.iter_mut().for_each(|item| item.request_options.patience = LoadWaitMode::None);
    }

    /// Marks the requests of a lost frame as waiting again. `was_sent`: the peer may have executed them.
    pub(crate) fn requeue_lost_frame(&mut self, frame: u16, was_sent: bool) {
        for item in &mut self.items {
            if let State::Sent { frame: of, peer } = item.state
                && of == frame
            {
                if was_sent && !item.is_blocking && item.lost_at[0] != Some(peer) {
                    item.lost_at = [Some(peer), item.lost_at[0]];
                }
                item.state = State::Waiting;
                item.may_have_run |= was_sent && item.is_write;
            }
        }
    }

    /// Whether a request waits to be sent, or to run here.
    pub(crate) fn has_unsent_requests(&self) -> bool {
        self.unresolved > 0 && self.items.iter().any(|item| item.state == State::Waiting)
    }

    /// Whether a request was sent, and has no reply yet.
    pub(crate) fn has_requests_in_flight(&self) -> bool {
        self.items.iter().any(|item| matches!(item.state, State::Sent { .. }))
    }

    /// Whether a request may be sent before its pause is over, because its slot's route has changed since the last
    /// attempt.
    pub(crate) fn has_new_route(&self, routing: &Routing) -> bool {
        let is_new = |item: &RemoteRequest| {
            let route = routing.route(item.slot);
            item.seen != Some(route) && route != Route::Parked
        };
        self.schedule.seen_route_changes != routing.change_count()
            && self
                .items
                .iter()
                .any(|item| item.state == State::Waiting && item.target == Target::Owner && is_new(item))
    }

    /// Whether the batch may wait for longer than `request-deadline`.
    pub(crate) fn may_outlast_request_deadline(&self) -> bool {
        matches!(self.kind, Kind::Blocking(_) | Kind::Wait(_) | Kind::FirstReady(_))
    }

    /// Redirects a read to the slot's owner, because the replica cannot serve it.
    pub(crate) fn retarget_to_owner(&mut self, index: usize) {
        if let Some(item) = self.items.get_mut(index)
            && matches!(item.target, Target::Replica(_))
        {
            item.target = Target::Owner;
            item.request_options.reads_replica = false;
        }
    }

    /// Records whether the request waits at its owner for missing replicas.
    pub(crate) fn set_lacks_replicas(&mut self, index: usize, lacks_replicas: bool) {
        if let Some(item) = self.items.get_mut(index) {
            item.lacks_replicas = lacks_replicas;
        }
    }

    /// Wakes the waiting connection.
    pub(crate) fn wake(&mut self) {
        if let Some(waker) = self.schedule.waker.take() {
            waker.wake();
        }
    }

    /// Clears everything for the next batch.
    pub(crate) fn reset(&mut self) {
        for buffer in [&mut self.requests, &mut self.local, &mut self.replies] {
            buffer.clear();
            buffer.shrink_to(BUFFER_KEPT_MAX);
        }

        self.items.clear();
        self.items.shrink_to(1024);
        self.gathers.clear();
        self.transactions.clear();
        self.held_messages = 0;
        self.unacked.clear();
        self.written.clear();

        self.may_enter_slow_log = false;
        self.client = None;
        self.unresolved = 0;
        self.replies_len_max = None;
        self.kind = Kind::default();
        self.schedule = RetrySchedule::new(self.schedule.began, None);
    }

    /// The memory of its buffers in bytes.
    pub(crate) fn memory_usage(&self) -> usize {
        let items = self.items.capacity() * size_of::<RemoteRequest>();
        self.requests.capacity() + self.local.capacity() + self.replies.capacity() + items
    }
}

/// The placeholder in `slot` for a request that is addressed to a node rather than to a slot's owner.
pub(crate) const NO_SLOT: u16 = u16::MAX;

/// Where a request goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    /// To the owner of its slot at the time of sending.
    Owner,
    /// To this replica of its slot. If it cannot serve the request: to the owner.
    Replica(PeerIndex),
    /// To this node, as part of a command that runs on all nodes.
    Here,
    /// To one peer, as part of a command that runs on all nodes.
    Node(PeerIndex),
}

/// The state of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    /// To be sent, or run here, as soon as its slot has an owner.
    Waiting,
    /// A message that is published once the requests before it have ended.
    Held,
    /// Sent, without a reply yet.
    Sent {
        /// The receiver.
        peer: PeerIndex,
        /// The number of the frame within its batch.
        frame: u16,
    },
    /// The request's reply is in [`RemoteBatch::replies`].
    Done {
        /// Start of the reply.
        from: usize,
        /// Length of the reply.
        len: usize,
    },
    /// The request has failed, and the client gets this error.
    Failed(ForwardFailure),
}

/// One remote request.
#[derive(Clone, Debug)]
pub(crate) struct RemoteRequest {
    /// The request's bytes in [`RemoteBatch::requests`].
    pub(crate) request: Range<usize>,
    pub(crate) slot: u16,
    pub(crate) target: Target,
    pub(crate) request_options: RequestOptions,
    /// The sequence number in the request's write id. Assigned when the request is first sent or run.
    pub(crate) number: u64,
    pub(crate) state: State,
    /// The slot's route at the last attempt. The request is retried before its backoff ends only if the route has
    /// changed.
    pub(crate) seen: Option<Route>,
    /// Whether a node that did not reply may have executed the request.
    pub(crate) may_have_run: bool,
    /// The command's index in the command table. Set only if this read may share one reply with identical reads, and
    /// only until its first attempt.
    pub(crate) mergeable_as: Option<u16>,
    /// The last two peers that received the request and did not reply: see `was_lost_at_two_dead_peers`. Not recorded
    /// for a blocking request, during whose long wait any number of owners may die.
    pub(crate) lost_at: [Option<PeerIndex>; 2],
    /// Whether the request can change data.
    pub(crate) is_write: bool,
    /// Whether the request may block at its owner for longer than any deadline.
    pub(crate) is_blocking: bool,
    /// Whether the client wants no reply.
    pub(crate) is_silent: bool,
    /// Whether the request waits because its slot has too few replicas.
    pub(crate) lacks_replicas: bool,
    /// The index in [`RemoteBatch::gathers`] of the split command that the request belongs to. For a transaction's
    /// unit, the index in [`RemoteBatch::transactions`].
    pub(crate) gather: Option<u16>,
    /// The position in [`RemoteBatch::local`] where its reply belongs.
    pub(crate) at: usize,
}

impl RemoteRequest {
    /// Whether both requests are parts of one split command or transaction.
    fn shares_reply_with(&self, other: &Self) -> bool {
        self.gather.is_some()
            && self.gather == other.gather
            && self.request_options.is_unit == other.request_options.is_unit
    }

    /// Whether two nodes have died while handling this request. The request may have crashed them, so it is not sent to
    /// a third.
    pub(crate) fn was_lost_at_two_dead_peers(&self, routing: &Routing) -> bool {
        let is_dead = |peer| routing.peer(peer).is_some_and(|peer| peer.is_dead);
        matches!(self.lost_at, [Some(last), Some(before)] if is_dead(last) && is_dead(before))
    }
}

/// The properties of a request that is added to a batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NewRequest {
    pub(crate) slot: u16,
    pub(crate) target: Target,
    pub(crate) request_options: RequestOptions,
    pub(crate) is_write: bool,
    pub(crate) is_blocking: bool,
    pub(crate) is_silent: bool,
    pub(crate) lacks_replicas: bool,
    /// The offset in the batch's local replies at which this request's reply belongs.
    pub(crate) at: usize,
}

impl RemoteBatch {
    /// Fails the writes whose slots have too few replicas, and all other waiting writes to those slots. Returns whether
    /// reads were queued behind them, and can run now.
    pub(crate) fn fail_writes_lacking_replicas(&mut self) -> bool {
        let lacking = |item: &&RemoteRequest| item.state == State::Waiting && item.lacks_replicas;
        let slots: Vec<u16> = self.items.iter().filter(lacking).map(|item| item.slot).collect();

        let mut is_freed = false;
        for index in 0..self.items.len() {
            let item = &self.items[index];
            if item.state != State::Waiting || !slots.contains(&item.slot) {
                continue;
            }
            match item.is_write {
                true => self.fail_if_unsent(index, ForwardFailure::TooFewReplicas),
                false => is_freed = true,
            }
        }
        is_freed
    }

    /// Fails all requests that are neither done nor failed. `timeout_failure` chooses the error for a request that was
    /// certainly not executed.
    pub(crate) fn fail_all_unresolved(&mut self, timeout_failure: impl Fn(&RemoteRequest) -> ForwardFailure) {
        for index in 0..self.items.len() {
            let item = &self.items[index];
            let failure = match item.state {
                State::Sent { .. } if item.is_write => ForwardFailure::OutcomeUnknown,
                State::Sent { .. } => ForwardFailure::Unreachable,
                State::Waiting if item.may_have_run => ForwardFailure::OutcomeUnknown,
                State::Waiting => timeout_failure(item),
                State::Held | State::Done { .. } | State::Failed(_) => continue,
            };
            self.set_request_state(index, State::Failed(failure));
        }
    }

    /// Fails the writes that wait to be sent, because this node was away since they arrived. A blocking command goes on
    /// waiting.
    #[cold]
    pub(crate) fn fail_late_writes(&mut self) {
        if self.may_outlast_request_deadline() {
            return;
        }

        for index in 0..self.items.len() {
            if self.items[index].is_write {
                self.fail_if_unsent(index, ForwardFailure::Late);
            }
        }
    }

    /// Fails the reads that were sent to peers at which a script runs for too long.
    pub(crate) fn fail_reads_at_busy_peers(&mut self, routing: &Routing) {
        for index in 0..self.items.len() {
            let item = &self.items[index];
            if !item.is_write && matches!(item.state, State::Sent { peer, .. } if routing.has_busy_script(peer)) {
                self.set_request_state(index, State::Failed(ForwardFailure::Busy));
            }
        }
    }

    /// Fails the requests that wait to be sent. Requests that were sent still get their replies.
    pub(crate) fn fail_all_unsent(&mut self, why: ForwardFailure) {
        (0..self.items.len()).for_each(|index| self.fail_if_unsent(index, why));
    }

    /// Fails a request that waits to be sent. The error is `why`, or `OutcomeUnknown` if an earlier attempt may have
    /// run.
    pub(crate) fn fail_if_unsent(&mut self, index: usize, why: ForwardFailure) {
        let Some(item) = self.items.get(index).filter(|item| item.state == State::Waiting) else { return };
        let failure = if item.may_have_run { ForwardFailure::OutcomeUnknown } else { why };
        self.set_request_state(index, State::Failed(failure));
    }

    /// Fails the requests of a frame that cannot be sent.
    pub(crate) fn fail_frame(&mut self, frame: u16, why: ForwardFailure) {
        let is_in = |item: &RemoteRequest| matches!(item.state, State::Sent { frame: of, .. } if of == frame);
        let items: Vec<usize> = (0..self.items.len()).filter(|index| is_in(&self.items[*index])).collect();
        self.requeue_lost_frame(frame, false);
        items.into_iter().for_each(|index| self.fail_if_unsent(index, why));
    }

    /// Marks a request for a retry, because its slot moved before the replicas confirmed it. The new owner recognises
    /// the write id. A request that is addressed to a node rather than to a slot fails with `OutcomeUnknown` instead.
    pub(crate) fn retry(&mut self, index: usize) {
        let Some(item) = self.items.get_mut(index) else { return };
        if item.slot == NO_SLOT {
            return self.set_request_state(index, State::Failed(ForwardFailure::OutcomeUnknown));
        }
        if matches!(item.state, State::Done { .. } | State::Failed(_)) {
            self.unresolved += 1;
        }
        item.state = State::Waiting;
        item.may_have_run |= item.is_write;
    }

    /// Handles local writes that the replicas have not confirmed. A write with a write id is retried if its slot has
    /// moved. Every other unconfirmed write gets an error reply.
    pub fn retry_or_fail_unconfirmed_writes(&mut self, unconfirmed: &[UnackedWrite]) {
        let mut lost = Vec::new();
        for write in unconfirmed {
            let Some((nth, item)) = write.nth.and_then(|nth| Some((nth, self.items.get_mut(nth)?))) else { continue };
            if write.is_lost {
                lost.push(nth);
            }
            item.state = State::Failed(write.failure());
        }
        self.retry_requests_of_moved_slots(lost);
        self.fail_unconfirmed_local_writes(unconfirmed);
    }

    /// Retries the requests at the indexes `lost`, which ran here but whose slots moved before the replicas confirmed
    /// them. Later reads of the same slots are repeated, too.
    fn retry_requests_of_moved_slots(&mut self, mut lost: Vec<usize>) {
        lost.sort_unstable();
        for index in &lost {
            let slot = self.items[*index].slot;
            let behind =
                |at: &usize| self.items[*at].slot == slot && matches!(self.items[*at].state, State::Done { .. });
            let behind: Vec<usize> = (index + 1..self.items.len()).filter(behind).collect();

            // Retry only if no later write to this slot has succeeded. Such a write ran at another owner, and the retry
            // would run after it, out of order.
            if slot != NO_SLOT && !behind.iter().any(|at| self.items[*at].is_write) {
                self.retry(*index);
                behind.into_iter().for_each(|at| self.retry(at));
            }
        }
    }

    /// Replaces the replies of unconfirmed writes in `local` with errors. These writes have no write id, so they cannot
    /// safely be retried at another owner.
    fn fail_unconfirmed_local_writes(&mut self, unconfirmed: &[UnackedWrite]) {
        let local = unconfirmed.iter().filter(|write| write.nth.is_none() && !write.reply.is_empty());
        let mut ranges: Vec<_> = local.map(|write| (write.reply.clone(), write.failure())).collect();
        ranges.sort_unstable_by_key(|(range, _)| range.start);
        // Replace each reply only once, although a command that wrote to several slots has an entry for each.
        ranges.dedup_by(|(one, _), (other, _)| one == other);

        // Replace from back to front, so that the earlier ranges stay valid.
        for (range, failure) in ranges.into_iter().rev() {
            let mut error = Vec::new();
            write_failure(failure, false, &mut error);
            for item in self.items.iter_mut().filter(|item| item.at >= range.end) {
                item.at = item.at - range.len() + error.len();
            }
            self.local.splice(range, error);
        }
    }
}

/// Writes a failure as an error reply.
pub fn write_failure(failure: ForwardFailure, is_resp3: bool, out: &mut Vec<u8>) {
    let version = if is_resp3 { RespVersion::V3 } else { RespVersion::V2 };
    ReplyWriter::new(out, version).error(failure.to_string());
}

impl RemoteBatch {
    /// Appends all replies to `out`, in the order of the requests.
    pub fn assemble_replies(&self, out: &mut Vec<u8>) {
        let copied = self.write_leading_replies(self.items.len(), out);
        out.extend_from_slice(self.local.get(copied..).unwrap_or_default());
    }

    /// Fails reads, the last one first, until `fits` accepts the length of the remaining replies. Each owner has only
    /// limited its own part of them.
    #[cold]
    pub(crate) fn drop_reads_until(&mut self, fits: impl Fn(usize) -> bool) {
        let mut bytes = self.replies.len();
        let bytes_max = (0..=bytes).rev().step_by(BUFFERED_REPLY_BYTES_MAX).find(|bytes| fits(*bytes)).unwrap_or(0);
        // A message was published, so it keeps its reply.
        let is_message = |item: &RemoteRequest| item.target == Target::Here && item.gather.is_none();

        for item in self.items.iter_mut().rev().filter(|item| !item.is_write && !is_message(item)) {
            if let State::Done { len, .. } = item.state
                && bytes > bytes_max
            {
                item.state = State::Failed(ForwardFailure::ReplyTooLarge);
                bytes = bytes.saturating_sub(len);
            }
        }
    }

    /// The number of leading requests whose replies can be sent while later requests are still open.
    pub(crate) fn ready_prefix_len(&self) -> usize {
        let is_open = |item: &RemoteRequest| !matches!(item.state, State::Done { .. } | State::Failed(_));
        let Some(open) = self.items.iter().find(|item| is_open(item)).filter(|_| self.unacked.is_empty()) else {
            return 0;
        };

        self.items.iter().take_while(|item| !is_open(item) && !item.shares_reply_with(open)).count()
    }

    /// Moves the replies of the first `ready_prefix_len` requests to `out`, and removes these requests.
    pub(crate) fn take_ready_replies(&mut self, out: &mut Vec<u8>) {
        let len = self.ready_prefix_len();
        let copied = self.write_leading_replies(len, out);
        self.local.drain(..copied);
        self.items.drain(..len);

        let replies = std::mem::take(&mut self.replies);
        for item in &mut self.items {
            item.at -= copied;
            if let State::Done { from, len } = &mut item.state {
                let reply = &replies[*from..*from + *len];
                *from = self.replies.len();
                self.replies.extend_from_slice(reply);
            }
        }
    }

    /// Appends the replies of the first `len` requests, and the local ones between them. Returns how many bytes of
    /// [`RemoteBatch::local`] were written.
    fn write_leading_replies(&self, len: usize, out: &mut Vec<u8>) -> usize {
        let mut copied = 0;
        let mut index = 0;
        while let Some(item) = self.items[..len].get(index) {
            out.extend_from_slice(self.local.get(copied..item.at).unwrap_or_default());
            copied = item.at;

            match item.gather.map(usize::from) {
                Some(transaction) if item.request_options.is_unit => {
                    let transaction = &self.transactions[transaction];
                    if !item.is_silent {
                        transaction.write_exec_reply(self, index, out);
                    }
                    index += transaction.started_units;
                }
                Some(gather) if gather < self.gathers.len() => {
                    let gather = &self.gathers[gather];
                    if !item.is_silent {
                        gather.write(self, index, out);
                    }
                    index += gather.parts.max(1);
                }
                _ => {
                    if !item.is_silent {
                        self.write_reply(item, out);
                    }
                    index += 1;
                }
            }
        }

        copied
    }

    /// Whether [`RemoteBatch::replies`] already equals what [`RemoteBatch::assemble_replies`] would write.
    pub(crate) fn are_replies_in_order(&self) -> bool {
        let mut end = 0;
        self.local.is_empty()
            && self.gathers.is_empty()
            && self.transactions.is_empty()
            && self.items.iter().all(|item| match item.state {
                State::Done { from, len } if from == end && !item.is_silent => {
                    end += len;
                    true
                }
                _ => false,
            })
            && end == self.replies.len()
    }

    fn write_reply(&self, item: &RemoteRequest, out: &mut Vec<u8>) {
        match item.state {
            State::Done { from, len } => out.extend_from_slice(self.replies.get(from..from + len).unwrap_or_default()),
            State::Failed(failure) => write_failure(failure, item.request_options.is_resp3, out),
            // Not reached: replies are written only once every request is done or failed.
            State::Waiting | State::Held | State::Sent { .. } => {
                write_failure(ForwardFailure::OutcomeUnknown, false, out)
            }
        }
    }

    /// The reply to a request, or its failure.
    pub(crate) fn reply(&self, index: usize) -> Result<&[u8], ForwardFailure> {
        match self.items.get(index).map(|item| item.state) {
            Some(State::Done { from, len }) => Ok(self.replies.get(from..from + len).unwrap_or_default()),
            Some(State::Failed(failure)) => Err(failure),
            _ => Err(ForwardFailure::OutcomeUnknown),
        }
    }
}
