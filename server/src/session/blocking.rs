//! Blocking commands, such as BLPOP.
//!
//! 1. A command that finds nothing joins the queue of each of its keys while their shards are still locked, so that no
//!    change can be missed.
//! 2. When a later command changes such a key, the thread that executed it runs the waiting commands again, in order of
//!    arrival. It does so before its client's next command.
//! 3. Before a waiting command is run or ended, its state must be locked. So a timeout and a change can never both send
//!    a reply.
//! 4. After the reply, the blocked client's own task leaves the queues. So the thread that sends the reply needs no
//!    shard for that.
//!
//! A read that waits for another client's load (`store::shield`) is blocked in the same way, but only as long as its
//! client sends nothing more.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use dashmap::DashMap;
use parking_lot::Mutex;
use rondache_protocol::{
    command::{self, Flags, Group},
    resp::{
        request::{RequestLimits, RequestParser, Step},
        writer::{ReplyWriter, RespVersion},
    },
};
use rondache_store::{
    keyspace::{Keyspace, Written, shielded::ReadingClient},
    object::Kind,
    shield::tally::Wait,
    waiters::{Ticket, Waiter},
};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep_until},
};

use super::{
    ReplyMode, Session,
    caller::Caller,
    client::Client,
    execute::{Executor, Tools},
};
use crate::{
    cluster::replication::withheld::Withheld,
    command::{
        CommandError,
        args::{Args, OwnedArgs},
        block_args,
        ctx::{self, BlockSpec, TimeoutReply},
        registry::{self, Command},
    },
    node::Node,
};

/// A blocked command.
#[derive(Debug)]
struct Waiting {
    client: Arc<Client>,
    db: usize,
    resp: RespVersion,
    command: u16,
    args: OwnedArgs,
    /// Whether the arguments differ from those that the client has sent.
    is_resolved: bool,
    keys: Vec<Box<[u8]>>,
    /// Whether the command also runs again when a key is deleted or gets another type.
    needs_keys: bool,
    on_timeout: TimeoutReply,
    /// The reader, for the shield.
    reader: ReadingClient,
    /// Set if the command waits for another client's load.
    load: Option<Wait>,
    /// Taken by the thread that sends the reply. Lock order: before any shard, never while one is locked.
    answer: Mutex<Option<oneshot::Sender<Answer>>>,
}

/// All blocked commands of the node.
///
/// Bound: one per connection. `maxclients` limits the connections.
#[derive(Default)]
pub struct BlockedCommands {
    next_ticket: AtomicU64,
    by_ticket: DashMap<Ticket, Arc<Waiting>>,
    by_client: DashMap<u64, Ticket>,
}

/// The result for a blocked client.
#[derive(Debug, Default)]
pub(crate) struct Answer {
    pub(crate) reply: Vec<u8>,
    /// The command's writes that replicas must acknowledge before the reply is sent.
    pub(crate) withheld: Vec<Withheld>,
    /// The command's writes, for WAIT.
    pub(crate) written: Vec<Written>,
}

/// The connection's handle of its blocked command.
#[derive(Debug)]
pub struct Blocked {
    ticket: Ticket,
    waiting: Arc<Waiting>,
    /// Whether the client wants no reply (CLIENT REPLY).
    pub is_silent: bool,
    /// Resolves to the reply.
    pub(crate) reply: oneshot::Receiver<Answer>,
    /// The time to wait in ms. `None`: for ever.
    pub timeout_ms: Option<u64>,
}

impl BlockedCommands {
    /// The number of blocked commands.
    #[must_use]
    pub fn len(&self) -> usize {
        self.by_ticket.len()
    }

    /// Whether there is none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_ticket.is_empty()
    }

    /// How many keys the commands wait for, and how many of these must exist for a command to go on waiting.
    #[must_use]
    pub fn count_keys(&self) -> (usize, usize) {
        let all: Vec<Arc<Waiting>> = self.by_ticket.iter().map(|entry| entry.value().clone()).collect();
        let mut needed: HashMap<(usize, &[u8]), bool> = HashMap::new();
        for waiting in &all {
            for key in &waiting.keys {
                *needed.entry((waiting.db, key)).or_default() |= waiting.needs_keys;
            }
        }
        (needed.len(), needed.values().filter(|is_needed| **is_needed).count())
    }

    /// Ends a client's wait (CLIENT UNBLOCK), either like its timeout or with an error. Returns `false` if the client
    /// is not blocked, or is being served at this moment.
    pub fn unblock(&self, client_id: u64, with_error: bool) -> bool {
        let Some((ticket, waiting)) = self.of_client(client_id) else { return false };
        self.end(ticket, &waiting, |reply| {
            if with_error {
                reply.error("UNBLOCKED client unblocked via CLIENT UNBLOCK");
            } else {
                waiting.on_timeout.write(reply);
            }
        })
    }

    /// Ends a client's wait if `refusal` returns an error for the command, which it gets with its arguments and its
    /// database.
    pub(crate) fn end_if_refused(
        &self,
        client_id: u64,
        refusal: impl FnOnce(&'static Command, &Args<'_>, usize) -> Option<CommandError>,
    ) {
        if let Some((ticket, waiting)) = self.of_client(client_id)
            && let Some(command) = registry::by_index(waiting.command)
            && let Some(error) = refusal(command, &waiting.args.as_args(), waiting.db)
        {
            self.end(ticket, &waiting, |reply| reply.error(error.to_string()));
        }
    }

    fn of_client(&self, client_id: u64) -> Option<(Ticket, Arc<Waiting>)> {
        let ticket = self.by_client.get(&client_id).map(|entry| *entry.value())?;
        Some((ticket, self.waiting(ticket)?))
    }

    /// Ends a wait with a reply. Returns `false` if the client is being served at this moment.
    fn end(&self, ticket: Ticket, waiting: &Waiting, write: impl FnOnce(&mut ReplyWriter<'_>)) -> bool {
        // The caller may be in a transaction and hold shards that the serving thread waits for. So never wait here.
        let Some(sender) = waiting.answer.try_lock().and_then(|mut answer| answer.take()) else { return false };
        self.answer(ticket, waiting, sender, Answer::default(), write);
        true
    }

    fn waiting(&self, ticket: Ticket) -> Option<Arc<Waiting>> {
        self.by_ticket.get(&ticket).map(|entry| entry.value().clone())
    }

    /// Sends `answer`, and what `write` appends to it, to a blocked client. The caller has taken its `sender`.
    fn answer(
        &self,
        ticket: Ticket,
        waiting: &Waiting,
        sender: oneshot::Sender<Answer>,
        mut answer: Answer,
        write: impl FnOnce(&mut ReplyWriter<'_>),
    ) {
        // The client may block again as soon as it has the reply, so remove everything before.
        self.by_ticket.remove(&ticket);
        self.by_client.remove(&waiting.client.id);
        waiting.client.facts.lock().is_blocked = false;
        write(&mut ReplyWriter::new(&mut answer.reply, waiting.resp));
        // The send fails if the connection has ended, and then no reply is needed.
        let _ = sender.send(answer);
    }
}

/// How the wait of a blocked command has ended. The command has left the queues of its keys.
#[derive(Debug)]
pub(crate) enum Unblocked {
    /// It has a reply, which may be that of its timeout.
    Answered(Answer),
    /// The slot of one of its keys has moved. The command must be sent to the new owner.
    Moved,
    /// The thread that ran the command has panicked.
    Lost,
}

impl Blocked {
    /// Waits for the end of a wait that started at `began`. The future may be dropped, and be created again.
    pub(crate) async fn wait(&mut self, node: &Node, began: Instant) -> Unblocked {
        let mut deadline = self.timeout_ms.and_then(|timeout_ms| began.checked_add(Duration::from_millis(timeout_ms)));
        loop {
            let seen = node.cluster.routing.changes();
            if !self.is_here(node) && self.withdraw(node) {
                return Unblocked::Moved;
            }
            tokio::select! {
                biased;
                answer = &mut self.reply => {
                    self.leave(node);
                    return answer.map_or(Unblocked::Lost, Unblocked::Answered);
                }
                () = sleep_until(deadline.unwrap_or(began)), if deadline.is_some() => {
                    deadline = None;
                    self.time_out(node);
                }
                () = node.cluster.routing.wait_beyond(seen) => {}
            }
        }
    }

    /// Whether another thread is running the command again, or has sent the reply. Messages that the command has caused
    /// may already be in the mailbox then, but the reply must be sent first.
    #[must_use]
    pub fn is_being_served(&self) -> bool {
        self.waiting.answer.try_lock().is_none_or(|answer| answer.is_none())
    }

    /// Ends the wait with the timeout's reply, unless another reply is on its way.
    pub fn time_out(&self, node: &Node) {
        self.end(node, |reply| self.waiting.on_timeout.write(reply));
    }

    /// Ends the wait because the connection has ended.
    pub fn abandon(&self, node: &Node) {
        self.end(node, |_| {});
        self.leave(node);
    }

    fn end(&self, node: &Node, write: impl FnOnce(&mut ReplyWriter<'_>)) {
        let sender = self.waiting.answer.lock().take();
        if let Some(sender) = sender {
            node.blocked.answer(self.ticket, &self.waiting, sender, Answer::default(), write);
        }
    }

    /// Whether anything that the client sends ends the wait.
    #[must_use]
    pub fn yields_to_input(&self) -> bool {
        self.waiting.load.is_some()
    }

    /// The id of the blocked client.
    #[must_use]
    pub fn client_id(&self) -> u64 {
        self.waiting.client.id
    }

    /// Whether this node owns the slots of all keys that the command waits for.
    #[must_use]
    pub fn is_here(&self, node: &Node) -> bool {
        let routing = &node.cluster.routing;
        let db = node.store.database(self.waiting.db);
        !routing.is_clustered() || self.waiting.keys.iter().all(|key| routing.is_mine(db.slot_of(key)))
    }

    /// Withdraws the command without a reply, because one of its keys now belongs to another node. Returns `false` if a
    /// reply is on its way.
    #[must_use]
    pub fn withdraw(&self, node: &Node) -> bool {
        if self.waiting.answer.lock().take().is_none() {
            return false;
        }
        node.blocked.by_ticket.remove(&self.ticket);
        node.blocked.by_client.remove(&self.waiting.client.id);
        self.waiting.client.facts.lock().is_blocked = false;
        self.leave(node);
        true
    }

    /// Whether another node must get the command as [`Blocked::request`] encodes it, and not as the client has sent it.
    #[must_use]
    pub fn is_resolved(&self) -> bool {
        self.waiting.is_resolved
    }

    /// Encodes the command as a request with the remaining time as its timeout.
    #[must_use]
    pub fn request(&self, rest_ms: Option<u64>) -> Vec<u8> {
        if self.yields_to_input() {
            let mut request = Vec::new();
            crate::remote::entry::write_request(self.waiting.args.as_args().from(0), &mut request);
            return request;
        }
        request_with_timeout(self.waiting.command, &self.waiting.args.as_args(), rest_ms)
    }

    /// Leaves the queues of the keys. Called after the reply.
    pub fn leave(&self, node: &Node) {
        for bytes in &self.waiting.keys {
            let mut shard = node.store.lock(node.store.key(self.waiting.db, bytes).shard());
            if let Some(waiters) = &mut shard.waiters {
                waiters.leave(self.waiting.db, bytes, self.ticket);
                if waiters.is_empty() {
                    shard.waiters = None;
                }
            }
        }
    }
}

/// Encodes a blocking command as a request with another timeout. `None`: for ever.
fn request_with_timeout(command: u16, args: &Args<'_>, timeout_ms: Option<u64>) -> Vec<u8> {
    let spec = command::spec(command);
    let at = spec.timeout_at(args.len(), |index| args.get(index));
    let timeout = block_args::timeout_text(spec, timeout_ms);
    let words = args.from(0).enumerate().map(|(index, word)| if Some(index) == at { timeout.as_bytes() } else { word });
    let mut request = Vec::new();
    crate::remote::entry::write_request(words, &mut request);
    request
}

/// The same request with another timeout. `None`: it is no valid request.
pub(crate) fn with_timeout(request: &[u8], timeout_ms: u64) -> Option<Vec<u8>> {
    let mut ranges = Vec::new();
    let parsed = RequestParser::new(RequestLimits::default()).next(request, 0, &mut ranges);
    let Ok(Step::Request { .. }) = parsed else { return None };
    let args = Args::new(request, &ranges);
    Some(request_with_timeout(command::lookup(args.get(0))?, &args, Some(timeout_ms)))
}

/// Adds a command that found nothing to the queues of its keys. Their shards are still locked.
pub(super) fn enroll(
    executor: &mut Executor<'_, '_>,
    session: &Session,
    args: &Args<'_>,
    command: u16,
    spec: BlockSpec,
) -> Blocked {
    let blocked = &executor.node.blocked;
    let ticket = blocked.next_ticket.fetch_add(1, Ordering::Relaxed);
    let (sender, reply) = oneshot::channel();
    let client = match executor.caller == Caller::Link {
        // The reader needs a client of its own, by which its wait can be ended.
        true => executor.node.clients.standing_in(executor.ks.reader.id, &session.client),
        false => session.client.clone(),
    };
    let waiting = Arc::new(Waiting {
        client,
        db: session.db,
        resp: session.resp,
        command,
        is_resolved: spec.resolved.is_some(),
        args: spec.resolved.unwrap_or_else(|| args.to_owned()),
        keys: spec.keys,
        needs_keys: spec.needs_keys,
        on_timeout: spec.on_timeout,
        reader: executor.ks.reader,
        load: spec.load,
        answer: Mutex::new(Some(sender)),
    });
    // Commands that only read do not take anything away from those behind them.
    let takes = command::spec(command).flags.contains(Flags::WRITE);
    waiting.client.facts.lock().is_blocked = true;
    blocked.by_ticket.insert(ticket, waiting.clone());
    blocked.by_client.insert(waiting.client.id, ticket);
    for bytes in &waiting.keys {
        let shard = executor.ks.key(bytes).shard();
        executor.ks.shard_mut(shard).waiters.get_or_insert_default().join(session.db, bytes, Waiter { ticket, takes });
    }
    let is_silent = matches!(session.reply_mode, ReplyMode::Off | ReplyMode::Skipping);
    Blocked { ticket, waiting, is_silent, reply, timeout_ms: spec.timeout_ms }
}

/// Answers the commands that wait for keys which the node has removed by itself: they had expired, or were evicted.
pub(crate) fn serve_removed<'s>(node: &'s Node, ks: &mut Keyspace<'s>) {
    if !ks.has_ready() {
        return;
    }
    let settings = node.settings.load();
    let mut tools = Tools::new(fastrand::u64(..));
    let mut executor = Executor::alone(node, &settings, ks, &mut tools);
    // The key may exist again, and then the commands do what they always do.
    executor.is_clustered = node.cluster.routing.is_clustered();
    executor.guards_writes = super::acks::must_guard_writes(node, &settings);
    serve_ready(&mut executor);
}

/// Runs the commands that wait for keys which the last command has changed. They may change further keys.
pub(super) fn serve_ready(executor: &mut Executor<'_, '_>) {
    executor.ks.release();
    // The waiting commands do not belong to the running remote request.
    let forwarded = executor.ks.forwarded.take();
    // The previous commands may have taken long. Keys that they have written may have expired since.
    executor.ks.circumstances.now_ms += executor.timer.lap_ms();
    while executor.ks.has_ready() {
        for (db, bytes) in executor.ks.take_ready() {
            serve_key(executor, db, &bytes);
        }
        executor.ks.offer_free_lease();
    }
    executor.ks.forwarded = forwarded;
}

fn serve_key(executor: &mut Executor<'_, '_>, db: usize, bytes: &[u8]) {
    let shard = executor.node.store.key(db, bytes).shard();
    let line = executor
        .ks
        .with_shard(shard, |shard| shard.waiters.as_ref().map(|waiters| waiters.line(db, bytes)))
        .unwrap_or_default();
    let blocked = &executor.node.blocked;
    let mut is_gone = false;
    for ticket in line {
        let Some(waiting) = blocked.waiting(ticket).filter(|waiting| !is_gone || waiting.needs_keys) else { continue };
        let mut answer = waiting.answer.lock();
        if answer.is_none() {
            continue;
        }
        match run_again(executor, &waiting, bytes) {
            Served::Answered(answered) => {
                if let Some(sender) = answer.take() {
                    blocked.answer(ticket, &waiting, sender, answered, |_| {});
                }
            }
            Served::WaitsOn => {}
            Served::NothingLeft => is_gone = true,
        }
    }
}

/// The result of running a waiting command again.
enum Served {
    /// Its reply.
    Answered(Answer),
    /// It still finds nothing.
    WaitsOn,
    /// The key does not exist any more, so most of the following clients in the queue would find nothing either.
    NothingLeft,
}

/// Runs a waiting command again, because the key `bytes` has changed.
fn run_again(executor: &mut Executor<'_, '_>, waiting: &Waiting, bytes: &[u8]) -> Served {
    let Some(command) = registry::by_index(waiting.command) else { return Served::WaitsOn };
    let args = waiting.args.as_args();
    let mut shards = Vec::new();
    let db = executor.node.store.database(waiting.db);
    super::keys::add_shards(db, command.spec, &args, &mut shards);
    executor.ks.hold_many(&mut shards);
    let circumstances = executor.ks.circumstances;
    executor.ks.circumstances.db = waiting.db;
    executor.ks.circumstances.client_id = waiting.client.id;
    let reader = std::mem::replace(&mut executor.ks.reader, waiting.reader);
    // The slot may have moved to another owner since the change.
    let is_here = !executor.is_clustered || executor.node.cluster.routing.is_mine(db.slot_of(bytes));
    let served = match executor.ks.kind(&executor.ks.key(bytes)) {
        _ if !is_here => Served::WaitsOn,
        _ if waiting.needs_keys => call_again(executor, waiting, command, &args),
        None => Served::NothingLeft,
        // A value of another type does not end the wait.
        Some(kind) if awaited_kind(command.spec.group).is_some_and(|awaited| awaited != kind) => Served::WaitsOn,
        Some(_) => call_again(executor, waiting, command, &args),
    };
    executor.ks.circumstances = circumstances;
    executor.ks.reader = reader;
    executor.ks.release();
    served
}

/// The type of value that the blocking commands of a group wait for.
const fn awaited_kind(group: Group) -> Option<Kind> {
    match group {
        Group::List => Some(Kind::List),
        Group::SortedSet => Some(Kind::ZSet),
        Group::Stream => Some(Kind::Stream),
        _ => None,
    }
}

fn call_again(executor: &mut Executor<'_, '_>, waiting: &Waiting, command: &Command, args: &Args<'_>) -> Served {
    let mut session = Session::new(waiting.client.clone(), Caller::Node);
    (session.db, session.resp) = (waiting.db, waiting.resp);
    let mut reply = Vec::new();
    executor.ks.forget_written();
    match executor.call(&mut session, command, args, ctx::HashedKeys::default(), ctx::Waiting::Served, &mut reply) {
        (Ok(()), Some(_)) => Served::WaitsOn,
        (Ok(()), None) => {
            // The unblocked client waits for the replicas' acknowledgement. The client whose command unblocked it does
            // not.
            let own = executor.withheld.len();
            let written = executor.ks.written().to_vec();
            if executor.guards_writes {
                executor.withhold(0..reply.len(), false);
            }
            Served::Answered(Answer { reply, withheld: executor.withheld.split_off(own), written })
        }
        (Err(error), _) => {
            executor.stats.count_failure(command.index, &error);
            reply.clear();
            ReplyWriter::new(&mut reply, waiting.resp).error(error.to_string());
            Served::Answered(Answer { reply, ..Answer::default() })
        }
    }
}
