//! Tracks blocked commands, such as BLPOP, and unblocks them. `executor/blocking.rs` describes the steps.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use dashmap::DashMap;
use parking_lot::Mutex;
use rondache_connections::client::Client;
use rondache_protocol::{
    bus::forward::RequestOptions,
    command::{self, Flags},
    resp::writer::{ReplyWriter, RespVersion},
};
use rondache_request::{
    args::{Args, OwnedArgs},
    encode::request_with_timeout,
    error::CommandError,
    keys::{first_slot_of, for_each_slot},
    timeout::TimeoutReply,
};
use rondache_store::{
    keyspace::{CommandContext, Keyspace, WrittenSlot},
    shield::tally::WaitGuard,
    waiters::{Ticket, Waiter},
};
use tokio::{sync::oneshot, time::Instant};
use tokio_util::sync::CancellationToken;

use super::{Node, timer::sleep_until, unacked::UnackedWrite};
use crate::report::stats::Stats;

/// The reply after CLIENT UNBLOCK … ERROR.
pub const UNBLOCKED_ERROR: &[u8] = b"-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n";

/// A blocked command.
#[derive(Debug)]
pub struct BlockedCommand {
    /// The client that waits.
    pub client: Arc<Client>,
    /// The context in which the command first ran. Its write id lets a retried remote request find the reply.
    pub command_context: CommandContext,
    /// The command's position among blocked clients: see [`BlockedCommands::assign_queue_position`].
    pub turn: u64,
    /// The state of the client's connection.
    pub request_options: RequestOptions,
    /// The command's index in the table.
    pub command: u16,
    /// The request, which runs again when a key changes.
    pub args: OwnedArgs,
    /// Whether the arguments differ from those that the client has sent.
    pub has_rewritten_args: bool,
    /// The keys that it waits for.
    pub keys: Vec<Box<[u8]>>,
    /// Whether the command also runs again when a key is deleted or gets another type.
    pub wakes_on_delete: bool,
    /// The reply if no key is ready in time.
    pub on_timeout: TimeoutReply,
    /// Set if the command waits for another client to load its key from the origin.
    pub load: Option<WaitGuard>,
    /// Cancelling this token ends the wait as if it had timed out. It has no effect on a wait without a timeout.
    pub until: Option<CancellationToken>,
    /// Set when a retry has replaced this command, because the link that carried it broke.
    pub is_replaced: AtomicBool,
    /// Taken by the thread that sends the reply. Lock order: before any shard, never while one is locked.
    pub answer: Mutex<Option<oneshot::Sender<BlockedReply>>>,
}

impl BlockedCommand {
    /// Whether this node owns the slots of all keys of the command, including BLMOVE's destination.
    pub fn are_keys_local(&self, node: &Node) -> bool {
        let db = node.store.database(self.command_context.db);
        let mut is_local = true;
        for_each_slot(db, command::spec(self.command), &self.args.as_args(), |slot| {
            is_local &= node.cluster.routing.is_mine(slot)
        });
        is_local
    }

    fn write_timeout(&self, stats: &Stats, reply: &mut ReplyWriter<'_>) {
        if let Some(wait) = &self.load
            && self.on_timeout == TimeoutReply::Null
        {
            wait.count_nil(rondache_system::clock::unix_time());
            stats.count_outside_batch(|stats| stats.misses.add(1));
        }
        self.on_timeout.write(reply);
    }
}

/// All blocked commands of the node.
///
/// Bound: one per connection. `maxclients` limits the connections.
#[derive(Default)]
pub struct BlockedCommands {
    next_ticket: AtomicU64,
    /// The highest queue position (`turn`) assigned so far.
    last_queue_position: AtomicU64,
    by_ticket: DashMap<Ticket, Arc<BlockedCommand>>,
    by_client: DashMap<u64, Ticket>,
}

/// The result for a blocked client.
#[derive(Debug, Default)]
pub struct BlockedReply {
    /// The encoded reply.
    pub reply: Vec<u8>,
    /// The command's writes that replicas must acknowledge before the reply is sent.
    pub unacked: Vec<UnackedWrite>,
    /// The command's writes, for WAIT.
    pub written: Vec<WrittenSlot>,
    /// How many push messages had been queued for the client when the command ran. They must precede the reply.
    pub messages_before: u64,
}

/// The connection's handle of its blocked command.
#[derive(Debug)]
pub struct BlockedHandle {
    /// Identifies this wait.
    pub ticket: Ticket,
    waiting: Arc<BlockedCommand>,
    /// Whether the client wants no reply (CLIENT REPLY).
    pub is_silent: bool,
    /// Resolves to the reply.
    pub reply: oneshot::Receiver<BlockedReply>,
    /// The time to wait in ms. `None`: for ever.
    pub timeout_ms: Option<u64>,
}

impl BlockedCommands {
    /// Returns the queue position for a command that blocks: `earlier` if the slot's previous owner has assigned one,
    /// or else the end of the queue. Positions are timestamps. So after a slot has moved, a command that blocked at the
    /// previous owner stays ahead of newer commands, even if it arrives here after them.
    pub fn assign_queue_position(&self, earlier: u64) -> u64 {
        self.last_queue_position.fetch_max(earlier.max(rondache_system::clock::unix_us()), Ordering::Relaxed);
        let next = self.last_queue_position.fetch_add(1, Ordering::Relaxed).wrapping_add(1);
        if earlier == 0 { next } else { earlier }
    }

    /// Blocks a command, and adds it to the queues of its keys. Their shards must be locked.
    pub fn add(
        &self,
        ks: &mut Keyspace<'_>,
        waiting: BlockedCommand,
        is_silent: bool,
        timeout_ms: Option<u64>,
    ) -> BlockedHandle {
        let ticket = self.next_ticket.fetch_add(1, Ordering::Relaxed);
        let (sender, reply) = oneshot::channel();
        let waiting = Arc::new(BlockedCommand { answer: Mutex::new(Some(sender)), ..waiting });

        // A read-only command consumes no element, so the waiters behind it can still be served.
        let takes = command::spec(waiting.command).flags.contains(Flags::WRITE);
        waiting.client.facts().is_blocked = true;
        self.by_ticket.insert(ticket, waiting.clone());
        self.by_client.insert(waiting.client.id, ticket);

        for bytes in &waiting.keys {
            let shard = ks.key(bytes).shard();
            ks.shard_mut(shard).waiters.get_or_insert_default().enqueue(
                waiting.command_context.db,
                bytes,
                Waiter { ticket, turn: waiting.turn, takes },
            );
        }
        BlockedHandle { ticket, waiting, is_silent, reply, timeout_ms }
    }

    /// Marks earlier attempts of `retry` (same write id) as replaced, so that they pop no element. The shards of
    /// `retry`'s keys must be locked.
    pub fn supersede_earlier_attempts(&self, ks: &mut Keyspace<'_>, retry: &BlockedCommand) {
        let Some(key) = retry.keys.first() else { return };
        let shard = ks.key(key).shard();
        let line =
            ks.shard_mut(shard).waiters.as_ref().map(|waiters| waiters.queued_tickets(retry.command_context.db, key));
        let earlier = line.into_iter().flatten().filter_map(|ticket| self.find_by_ticket(ticket));
        earlier
            .filter(|first| first.command_context.write_id == retry.command_context.write_id)
            .for_each(|first| first.is_replaced.store(true, Ordering::Relaxed));
    }

    /// The number of blocked commands.
    pub fn len(&self) -> usize {
        self.by_ticket.len()
    }

    /// Whether no command is blocked.
    pub fn is_empty(&self) -> bool {
        self.by_ticket.is_empty()
    }

    /// Returns the number of distinct keys that commands wait for, and the number of those whose deletion wakes a
    /// command.
    pub fn count_keys(&self) -> (usize, usize) {
        let all: Vec<Arc<BlockedCommand>> = self.by_ticket.iter().map(|entry| entry.value().clone()).collect();
        let mut needed: HashMap<(usize, &[u8]), bool> = HashMap::new();
        for waiting in &all {
            for key in &waiting.keys {
                *needed.entry((waiting.command_context.db, key)).or_default() |= waiting.wakes_on_delete;
            }
        }
        (needed.len(), needed.values().filter(|is_needed| **is_needed).count())
    }

    /// Ends a client's wait (CLIENT UNBLOCK), either like its timeout or with an error. Returns `false` if the client
    /// is not blocked, or is being served at this moment.
    pub fn unblock(&self, stats: &Stats, client_id: u64, with_error: bool) -> bool {
        self.find_by_client_id(client_id).is_some_and(|(ticket, _)| self.unblock_ticket(stats, ticket, with_error))
    }

    /// Like [`Self::unblock`], but never ends a later wait of the same client.
    pub fn unblock_ticket(&self, stats: &Stats, ticket: Ticket, with_error: bool) -> bool {
        let Some(waiting) = self.find_by_ticket(ticket) else { return false };
        self.try_unblock_with_reply(ticket, &waiting, |reply| {
            stats.count_outside_batch(|stats| stats.count_call(waiting.command));
            if with_error {
                reply.raw(UNBLOCKED_ERROR);
            } else {
                waiting.write_timeout(stats, reply);
            }
        })
    }

    /// Unblocks a client with the error that `refusal` returns, if any. `refusal` gets the command, its arguments and
    /// its database.
    pub(crate) fn unblock_if_refused(
        &self,
        stats: &Stats,
        client_id: u64,
        refusal: impl FnOnce(u16, &Args<'_>, usize) -> Option<CommandError>,
    ) {
        if let Some((ticket, waiting)) = self.find_by_client_id(client_id)
            && let Some(error) = refusal(waiting.command, &waiting.args.as_args(), waiting.command_context.db)
        {
            self.try_unblock_with_reply(ticket, &waiting, |reply| {
                stats.count_outside_batch(|stats| stats.count_rejection(Some(waiting.command), &error));
                reply.error(error.to_string());
            });
        }
    }

    fn find_by_client_id(&self, client_id: u64) -> Option<(Ticket, Arc<BlockedCommand>)> {
        let ticket = self.by_client.get(&client_id).map(|entry| *entry.value())?;
        Some((ticket, self.find_by_ticket(ticket)?))
    }

    /// Ends a wait with a reply. Returns `false` if the client is being served at this moment.
    fn try_unblock_with_reply(
        &self,
        ticket: Ticket,
        waiting: &BlockedCommand,
        write: impl FnOnce(&mut ReplyWriter<'_>),
    ) -> bool {
        // Use `try_lock` to avoid a deadlock: the lock's holder may wait for shards that the caller's transaction
        // holds.
        let Some(sender) = waiting.answer.try_lock().and_then(|mut answer| answer.take()) else { return false };
        self.unregister_and_reply(ticket, waiting, sender, BlockedReply::default(), write);
        true
    }

    /// The command with this ticket, if it still waits.
    pub fn find_by_ticket(&self, ticket: Ticket) -> Option<Arc<BlockedCommand>> {
        self.by_ticket.get(&ticket).map(|entry| entry.value().clone())
    }

    fn unregister(&self, ticket: Ticket, waiting: &BlockedCommand) {
        self.by_ticket.remove(&ticket);
        // After a broken link, the client may already wait again through the next one.
        self.by_client.remove_if(&waiting.client.id, |_, latest| *latest == ticket);
        waiting.client.facts().is_blocked = false;
    }

    /// Unregisters a blocked command, lets `write` append to the reply in `answer`, and sends that to the client. The
    /// caller has taken `sender` out of `waiting.answer`.
    pub fn unregister_and_reply(
        &self,
        ticket: Ticket,
        waiting: &BlockedCommand,
        sender: oneshot::Sender<BlockedReply>,
        mut answer: BlockedReply,
        write: impl FnOnce(&mut ReplyWriter<'_>),
    ) {
        // Unregister before replying, because the client may block again as soon as it has the reply.
        self.unregister(ticket, waiting);
        let version = if waiting.request_options.is_resp3 { RespVersion::V3 } else { RespVersion::V2 };
        write(&mut ReplyWriter::new(&mut answer.reply, version));
        // The send fails if the connection has ended, and then no reply is needed.
        let _ = sender.send(answer);
    }
}

/// How the wait of a blocked command has ended. The command has left the queues of its keys.
#[derive(Debug)]
pub enum Unblocked {
    /// The command has a reply, possibly the timeout reply.
    Answered(BlockedReply),
    /// The slot of one of its keys has moved. The command must be sent to the new owner.
    Moved,
    /// The thread that ran the command has panicked.
    Lost,
}

impl BlockedHandle {
    /// Waits until the command is unblocked. Its timeout counts from `began`. The future may be dropped and created
    /// again.
    pub async fn wait(&mut self, node: &Node, began: Instant) -> Unblocked {
        let mut deadline = self.timeout_ms.and_then(|timeout_ms| began.checked_add(Duration::from_millis(timeout_ms)));
        let until = self.waiting.until.clone().unwrap_or_default();
        loop {
            let seen = node.cluster.routing.change_count();
            if !self.are_keys_local(node) && self.withdraw(node) {
                return Unblocked::Moved;
            }

            tokio::select! {
                biased;
                answer = &mut self.reply => {
                    self.leave_wait_queues(node);
                    return answer.map_or(Unblocked::Lost, Unblocked::Answered);
                }
                _ = until.run_until_cancelled(sleep_until(deadline.unwrap_or(began))), if deadline.is_some() => {
                    deadline = None;
                    self.time_out(node);
                }
                () = node.cluster.routing.wait_for_change(seen) => {}
            }
        }
    }

    /// Whether another thread is running the command again, or has produced its reply. The client's mailbox may then
    /// hold push messages that the command has caused. They must not be sent before the reply.
    pub fn is_being_served(&self) -> bool {
        self.waiting.answer.try_lock().is_none_or(|answer| answer.is_none())
    }

    /// Ends the wait with the timeout's reply, unless another reply is on its way.
    pub fn time_out(&self, node: &Node) {
        self.unblock_with_reply(node, |reply| {
            node.stats.count_outside_batch(|stats| stats.count_call(self.waiting.command));
            self.waiting.write_timeout(&node.stats, reply);
        });
    }

    /// Ends the wait because the connection has ended.
    pub fn abandon(&self, node: &Node) {
        self.unblock_with_reply(node, |_| {});
        self.leave_wait_queues(node);
    }

    fn unblock_with_reply(&self, node: &Node, write: impl FnOnce(&mut ReplyWriter<'_>)) {
        let sender = self.waiting.answer.lock().take();
        if let Some(sender) = sender {
            node.blocked.unregister_and_reply(self.ticket, &self.waiting, sender, BlockedReply::default(), write);
        }
    }

    /// Whether further input from the client unblocks the command. True for a read that waits for another client to
    /// load its key from the origin.
    pub fn ends_on_client_input(&self) -> bool {
        self.waiting.load.is_some()
    }

    /// The command's position among blocked clients. It is passed to the next owner if the slot moves.
    pub fn queue_position(&self) -> u64 {
        self.waiting.turn
    }

    /// Whether this node owns the slots of all keys of the command.
    pub fn are_keys_local(&self, node: &Node) -> bool {
        !node.cluster.routing.is_clustered() || self.waiting.are_keys_local(node)
    }

    /// The slot of the command's first key.
    pub fn first_slot(&self, node: &Node) -> Option<u16> {
        let waiting = &self.waiting;
        let db = node.store.database(waiting.command_context.db);
        first_slot_of(db, command::spec(waiting.command), &waiting.args.as_args(), &Default::default())
    }

    /// Withdraws the command without a reply, because one of its keys now belongs to another node. Returns `false` if a
    /// reply is on its way.
    pub fn withdraw(&self, node: &Node) -> bool {
        if self.waiting.answer.lock().take().is_none() {
            return false;
        }
        node.blocked.unregister(self.ticket, &self.waiting);
        self.leave_wait_queues(node);
        true
    }

    /// Whether another node must get the command as [`BlockedHandle::encode_request`] encodes it, and not as the client
    /// has sent it.
    pub fn has_rewritten_args(&self) -> bool {
        self.waiting.has_rewritten_args
    }

    /// Encodes the command as a request with `rest_ms` as its timeout. A read that waits for a load is encoded
    /// unchanged.
    pub fn encode_request(&self, rest_ms: Option<u64>) -> Vec<u8> {
        if self.ends_on_client_input() {
            let mut request = Vec::new();
            rondache_request::encode::write_request(self.waiting.args.as_args().from(0), &mut request);
            return request;
        }
        request_with_timeout(self.waiting.command, &self.waiting.args.as_args(), rest_ms)
    }

    /// Removes the command from the wait queues of its keys. Called after the reply.
    pub fn leave_wait_queues(&self, node: &Node) {
        for bytes in &self.waiting.keys {
            let mut shard = node.store.lock(node.store.key(self.waiting.command_context.db, bytes).shard());
            if let Some(waiters) = &mut shard.waiters {
                waiters.remove_waiter(self.waiting.command_context.db, bytes, self.ticket);
                if waiters.is_empty() {
                    shard.waiters = None;
                }
            }
        }
    }
}
