//! Clients of simulated nodes. Each client runs one command, transaction or pipeline at a time, through the real
//! session and the real remote requests, and records the replies.

mod ask;
mod history;
pub(super) mod look_aside;
mod queues;
pub(super) mod sessions;

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use rondache_commands::executor::batch::BatchEnd;
use rondache_node::{
    session::Session,
    state::{blocked::BlockedHandle, unacked, unacked::UnackedWrite},
};
use rondache_protocol::{
    bus::identity::Identity,
    resp::request::{RequestLimits, RequestParser},
    time::ComponentTime,
};
use rondache_system::clock;

use self::ask::{Call, ClientRequest};
pub(super) use self::{
    ask::{CheckedKey, Role, hash_tag_of, list_key_of, number_in_read_reply, parse_replies},
    history::{History, MinorityReply, SeenError, TtlWrite},
    queues::QUEUE_SLOTS,
};
use super::{
    node::{Now, SimNode, bus_addr},
    world::Options,
};
use rondache_runtime::remote::{
    batch::write_failure,
    entry::{EntryNode, Progress},
    links::RemoteBatchKey,
};

/// The pause between two commands of a client.
const PAUSE_MS: u64 = 20;

type ReplicaAckFuture = Pin<Box<dyn Future<Output = Vec<UnackedWrite>>>>;

/// Decides what clients send, and checks or records the replies.
pub(super) trait Application {
    /// The next requests of an idle client, if it has any.
    fn next(
        &mut self,
        role: Role,
        random: &mut fastrand::Rng,
        options: &Options,
        host: usize,
        now: Now,
    ) -> Option<Call>;

    fn take_replies(&mut self, call: &Call, replies: &[u8], now: Now);
}

impl Application for History {
    fn next(
        &mut self,
        role: Role,
        random: &mut fastrand::Rng,
        options: &Options,
        host: usize,
        now: Now,
    ) -> Option<Call> {
        let asks = self.random_requests(role, random, options);
        (!asks.is_empty()).then(|| self.new_call(role, asks, host, now))
    }

    fn take_replies(&mut self, call: &Call, replies: &[u8], now: Now) {
        self.record_call_replies(call, replies, now);
    }
}

enum State {
    Idle {
        until: ComponentTime,
    },
    /// The command has yet to run (again), because its node was frozen or its slot has moved.
    Held(Call),
    /// The command is blocked at its entry node, since this time.
    Blocked(Call, BlockedHandle, ComponentTime),
    /// The command has this reply, which waits until replicas confirm the write.
    Unblocked(Call, Vec<u8>, ReplicaAckFuture),
    Waiting(Call, RemoteBatchKey),
    Confirming(Call, RemoteBatchKey, ReplicaAckFuture),
}

impl State {
    fn call(&self) -> Option<&Call> {
        match self {
            Self::Idle { .. } => None,
            Self::Held(call)
            | Self::Blocked(call, ..)
            | Self::Unblocked(call, ..)
            | Self::Waiting(call, _)
            | Self::Confirming(call, ..) => Some(call),
        }
    }
}

/// A connection to a node.
struct Connection {
    host: usize,
    node_identity: Identity,
    session: Session,
}

impl Connection {
    /// Call it when the client sends. All its earlier requests have their replies, so no older input waits.
    fn note_new_input(&mut self, node: &SimNode) {
        self.session.input_since = node.node.cluster.guard.away_until();
    }
}

pub(super) struct Client {
    role: Role,
    connection: Option<Connection>,
    state: State,
    /// Whether the application has turned to another node. This one still has the request.
    pub(super) has_given_up: bool,
}

impl Client {
    pub(super) fn new(role: Role, now: Now) -> Self {
        Self { role, connection: None, state: State::Idle { until: now.time }, has_given_up: false }
    }

    /// The host that the client is connected to.
    pub(super) fn host(&self) -> Option<usize> {
        self.connection.as_ref().map(|connection| connection.host)
    }

    /// Whether the client waits for no reply, and may connect to another node.
    pub(super) fn is_idle(&self) -> bool {
        matches!(self.state, State::Idle { .. })
    }

    pub(super) fn may_give_up(&self) -> bool {
        matches!(self.role, Role::Plain(_)) && !self.has_given_up
    }

    /// Whether the client has given up, and its node is done with the request.
    pub(super) fn is_gone(&self) -> bool {
        self.has_given_up && self.is_idle()
    }

    pub(super) fn waited_ms(&self, now: Now) -> u64 {
        self.state.call().map_or(0, |call| now.time - call.called_at)
    }

    /// If the client is idle, sends requests that stay in the socket until the node reads again.
    pub(super) fn send_unread(
        &mut self,
        node: &SimNode,
        history: &mut History,
        now: Now,
        random: &mut fastrand::Rng,
        options: &Options,
    ) {
        if let Some(host) = self.host().filter(|_| self.is_idle())
            && let Some(call) = history.next(self.role, random, options, host, now)
        {
            self.connection.iter_mut().for_each(|connection| connection.note_new_input(node));
            self.state = State::Held(call);
        }
    }

    /// Returns a client that repeats the requests at another node. The first node keeps them, even if the client
    /// `closes` the connection: a node reads what was sent before the end.
    pub(super) fn give_up(
        &mut self,
        closes: bool,
        (host, node): (usize, &SimNode),
        history: &mut History,
        now: Now,
    ) -> Self {
        self.has_given_up = true;
        let call = self.state.call().expect("a client that waits");
        history.closed_calls.extend(closes.then_some(call.client));

        // The checks of lists and of deadlines need each value to be written once.
        let may_repeat = |ask: &&ClientRequest| !matches!(ask, ClientRequest::Push(..) | ClientRequest::SetWithTtl(..));
        let asks = Vec::from_iter(call.asks.iter().filter(may_repeat).cloned());

        let mut successor = Self::new(self.role, now);
        successor.connect(host, node, history);
        if !asks.is_empty() {
            successor.state = State::Held(history.new_call(self.role, asks, host, now));
        }
        successor
    }

    pub(super) fn connect(&mut self, host: usize, node: &SimNode, history: &mut History) {
        let client = node.node.clients.register(bus_addr(host), bus_addr(host), -1, clock::unix_time());
        let mut session = Session::logged_in(client);
        if self.role == Role::Caching {
            node.run_in_session(&mut session, "HELLO 3");
            assert_eq!(node.run_in_session(&mut session, "CLIENT TRACKING ON").as_bytes(), Some(&b"OK"[..]));
            history.cache.clear();
        }
        self.connection.insert(Connection { host, node_identity: node.identity, session }).note_new_input(node);
    }

    /// Applies the invalidations that have arrived, unless the client awaits a reply. A real connection also holds
    /// invalidations back during that wait.
    pub(super) fn process_invalidations(&mut self, history: &mut History) {
        if let Some(connection) = self.connection.as_ref().filter(|_| self.is_idle() && self.role == Role::Caching) {
            let mut mail = Vec::new();
            assert!(connection.session.client.mailbox.take(&mut mail).is_none());
            history.note_invalidations(parse_replies(&mail));
        }
    }

    /// Drops the connection. A command in progress stays unanswered.
    pub(super) fn disconnect(&mut self, history: &mut History, now: Now) {
        self.connection = None;
        let state = std::mem::replace(&mut self.state, State::Idle { until: now.time + PAUSE_MS });
        match state {
            State::Waiting(call, _)
            | State::Confirming(call, ..)
            | State::Blocked(call, ..)
            | State::Unblocked(call, ..) => history.record_unanswered_call(&call, now),
            // Nothing to record: the node has not executed a command.
            State::Idle { .. } | State::Held(_) => {}
        }
    }

    /// Continues the client's command, or sends a new one.
    pub(super) fn make_progress(
        &mut self,
        node: &mut SimNode,
        application: &mut dyn Application,
        now: Now,
        random: &mut fastrand::Rng,
        options: &Options,
    ) {
        let Some(mut connection) = self.connection.take() else { return };
        assert_eq!(connection.node_identity, node.identity, "clients of a life end with it");

        let state = std::mem::replace(&mut self.state, State::Idle { until: now.time });
        self.state = match state {
            State::Idle { until } if now.time < until => State::Idle { until },
            State::Idle { .. } => match application.next(self.role, random, options, connection.host, now) {
                Some(call) => {
                    connection.note_new_input(node);
                    self.execute_call(call, &mut connection, node, application, now)
                }
                None => State::Idle { until: now.time },
            },
            // Models `wait_blocked` of a real connection: the command times out, gets its reply, or follows its slot.
            State::Blocked(call, mut blocked, since) => {
                if blocked.timeout_ms.is_some_and(|timeout_ms| now.time >= since + timeout_ms) {
                    blocked.time_out(&node.node);
                }
                if let Ok(answer) = blocked.reply.try_recv() {
                    blocked.leave_wait_queues(&node.node);
                    State::Unblocked(call, answer.reply, replica_ack_future(node, answer.unacked))
                } else if !blocked.are_keys_local(&node.node) && blocked.withdraw(&node.node) {
                    State::Held(call)
                } else {
                    State::Blocked(call, blocked, since)
                }
            }
            State::Unblocked(call, mut reply, mut confirming) => {
                match confirming.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                    Poll::Pending => State::Unblocked(call, reply, confirming),
                    Poll::Ready(unconfirmed) => {
                        if let Some(write) = unconfirmed.first() {
                            reply.clear();
                            write_failure(write.failure(), false, &mut reply);
                        }
                        application.take_replies(&call, &reply, now);
                        State::Idle { until: now.time + PAUSE_MS }
                    }
                }
            }
            State::Held(call) => self.execute_call(call, &mut connection, node, application, now),
            State::Waiting(call, key) => self.drive_remote(call, key, &mut connection, node, application, now),
            State::Confirming(call, key, mut confirming) => {
                match confirming.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                    Poll::Pending => State::Confirming(call, key, confirming),
                    Poll::Ready(unconfirmed) => {
                        if let Some(remote) = node.worker.links.batch_mut(key) {
                            remote.retry_or_fail_unconfirmed_writes(&unconfirmed);
                        }
                        self.drive_remote(call, key, &mut connection, node, application, now)
                    }
                }
            }
        };

        self.connection = Some(connection);
    }

    /// Runs a command in the same way as a real connection.
    fn execute_call(
        &mut self,
        call: Call,
        connection: &mut Connection,
        node: &mut SimNode,
        application: &mut dyn Application,
        now: Now,
    ) -> State {
        if !node.node.cluster.guard.may_run_requests(clock::boot_time()) {
            return State::Held(call);
        }

        let mut out = Vec::new();
        let mut parser = RequestParser::new(RequestLimits::default());
        let mut entry = EntryNode::new(&node.node, &mut connection.session, &mut node.worker);
        let (end, remote) =
            entry.execute_and_collect_remote(&mut parser, &call.request(), &mut 0, &mut out, || now.instant);
        assert!(!matches!(end, BatchEnd::Close), "a command has panicked");
        if let BatchEnd::Blocked(blocked) = end {
            return State::Blocked(call, blocked, now.time);
        }

        match remote {
            None => {
                application.take_replies(&call, &out, now);
                State::Idle { until: now.time + PAUSE_MS }
            }
            Some(key) => {
                if let Some(remote) = node.worker.links.batch_mut(key) {
                    std::mem::swap(&mut remote.local, &mut out);
                    remote.limit_to_first_slots(node.slots);
                }
                self.drive_remote(call, key, connection, node, application, now)
            }
        }
    }

    fn drive_remote(
        &mut self,
        call: Call,
        key: RemoteBatchKey,
        connection: &mut Connection,
        node: &mut SimNode,
        application: &mut dyn Application,
        now: Now,
    ) -> State {
        let mut entry = EntryNode::new(&node.node, &mut connection.session, &mut node.worker);
        let progress = entry.make_progress(key, now.instant);
        let blocked_locally = entry.blocked_locally;

        match progress {
            Progress::Waiting => State::Waiting(call, key),
            Progress::Yield => unreachable!("simulated requests take no time"),
            Progress::Partial => unreachable!("simulated values are short"),
            Progress::Written(unacked) => State::Confirming(call, key, replica_ack_future(node, unacked)),
            Progress::Complete => {
                let remote = node.worker.links.remove(key).expect("nobody else ends it");
                let mut out = Vec::new();
                remote.assemble_replies(&mut out);
                node.worker.links.recycle_batch(remote);

                if let Some(blocked) = blocked_locally {
                    return State::Blocked(call, blocked, now.time);
                }
                application.take_replies(&call, &out, now);
                State::Idle { until: now.time + PAUSE_MS }
            }
        }
    }
}

/// Waits for the replicas. Returns the writes that they have not confirmed.
fn replica_ack_future(node: &SimNode, mut unacked: Vec<UnackedWrite>) -> ReplicaAckFuture {
    let node = Arc::clone(&node.node);
    Box::pin(async move {
        unacked::wait_for_replica_acks(&node, &mut unacked, unacked::replica_ack_timeout(&node)).await;
        unacked
    })
}
