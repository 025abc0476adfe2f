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

use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;
use rondache_config::settings::Settings;
use rondache_connections::client::Clients;
use rondache_node::{
    Node,
    session::{ReplyMode, Session, caller::Caller},
    state::blocked::{BlockedCommand, BlockedHandle, BlockedReply},
};
use rondache_protocol::{command::Group, resp::writer::ReplyWriter};
use rondache_request::{args::Args, keys::HashedKeys};
use rondache_store::{
    keyspace::{CommandContext, Keyspace},
    object::Kind,
};
use rondache_system::clock;

use super::execute::{Executor, ThreadResources};
use crate::handlers::{
    ctx::{self, BlockSpec, Command},
    registry,
};

/// Adds a command that found nothing to the queues of its keys. Their shards are still locked.
pub(super) fn block_on_keys(
    executor: &mut Executor<'_, '_>,
    session: &Session,
    args: &Args<'_>,
    command: u16,
    spec: BlockSpec,
) -> BlockedHandle {
    let client = match executor.conditions.caller == Caller::Link {
        // Many remote clients share one link. Give this one its own client entry, so that its wait can be ended
        // individually.
        true => Clients::of_other_node(executor.ks.command_context().reader.id, &session.client),
        false => session.client.clone(),
    };

    let waiting = BlockedCommand {
        command_context: CommandContext { client_id: client.id, ..*executor.ks.command_context() },
        client,
        turn: executor.node.blocked.assign_queue_position(session.previous_queue_position()),
        request_options: session.request_options(),
        command,
        has_rewritten_args: spec.resolved.is_some(),
        args: spec.resolved.unwrap_or_else(|| args.to_owned_args()),
        keys: spec.keys,
        wakes_on_delete: spec.wakes_on_delete,
        on_timeout: spec.on_timeout,
        load: spec.load,
        until: spec.until,
        is_replaced: false.into(),
        answer: Mutex::default(),
    };

    if executor.retry_age_ms().is_some() {
        executor.node.blocked.supersede_earlier_attempts(executor.ks, &waiting);
    }

    let is_silent = matches!(session.modes.reply_mode, ReplyMode::Off | ReplyMode::Skipping);
    executor.node.blocked.add(executor.ks, waiting, is_silent, spec.timeout_ms)
}

/// Serves blocked commands after background work has removed their keys, or has offered a waiting client a lease.
pub fn serve_blocked_after_background_work<'s>(node: &'s Node, ks: &mut Keyspace<'s>) {
    if !ks.has_ready_keys() {
        return;
    }
    let settings = node.settings.load();
    let mut tools = ThreadResources::new(fastrand::u64(..));
    let mut executor = Executor::new(node, &settings, ks, &mut tools);
    // Enable the ownership and replica checks, because an unblocked command may write. For example, BLPOP pops an
    // element if another client has created its list again meanwhile.
    executor.conditions.is_clustered = node.cluster.routing.is_clustered();
    executor.conditions.guards_writes = super::acks::writes_need_replication_checks(node, &settings);
    serve_clients_of_ready_keys(&mut executor);
}

/// Runs the commands that wait for keys which the last command has changed. They may change further keys.
pub(super) fn serve_clients_of_ready_keys(executor: &mut Executor<'_, '_>) {
    executor.ks.release();
    // Advance the time by what the previous commands took, so that keys which expired meanwhile are not served.
    executor.ks.begin_command(CommandContext::background_at(executor.ks.now() + executor.timer.lap_ms()));
    while executor.ks.has_ready_keys() {
        for (db, bytes) in executor.ks.take_ready_keys() {
            serve_clients_blocked_on(executor, db, &bytes);
        }
        executor.ks.offer_free_lease();
    }
}

fn serve_clients_blocked_on(executor: &mut Executor<'_, '_>, db: usize, bytes: &[u8]) {
    let shard = executor.node.store.key(db, bytes).shard();
    let line = executor
        .ks
        .with_shard(shard, |shard| shard.waiters.as_ref().map(|waiters| waiters.queued_tickets(db, bytes)))
        .unwrap_or_default();

    let blocked = &executor.node.blocked;
    let mut is_gone = false;
    for ticket in line {
        let Some(waiting) = blocked.find_by_ticket(ticket).filter(|waiting| !is_gone || waiting.wakes_on_delete) else {
            continue;
        };
        let mut answer = waiting.answer.lock();
        // A killed client must not consume an element, even if its task has not left the queue yet.
        if answer.is_none() || waiting.client.mailbox.is_closing() {
            continue;
        }

        match retry_blocked_command(executor, &waiting, bytes) {
            RetryOutcome::Answered(answered) => {
                executor.stats.count_call(waiting.command);
                if let Some(sender) = answer.take() {
                    blocked.unregister_and_reply(ticket, &waiting, sender, answered, |_| {});
                }
            }
            RetryOutcome::StillBlocked => {}
            RetryOutcome::NothingLeft => is_gone = true,
        }
    }
}

/// The result of running a waiting command again.
enum RetryOutcome {
    /// The command has completed with this reply.
    Answered(BlockedReply),
    /// The command still finds nothing, and stays blocked.
    StillBlocked,
    /// The key does not exist any more, so most of the following clients in the queue would find nothing either.
    NothingLeft,
}

/// Runs a waiting command again, because the key `bytes` has changed.
fn retry_blocked_command(executor: &mut Executor<'_, '_>, waiting: &BlockedCommand, bytes: &[u8]) -> RetryOutcome {
    let Some(command) = registry::by_index(waiting.command) else { return RetryOutcome::StillBlocked };
    let args = waiting.args.as_args();

    let mut shards = Vec::new();
    let db = executor.node.store.database(waiting.command_context.db);
    rondache_request::keys::append_shards_of_keys(db, command.spec, &args, &mut shards);
    executor.ks.hold_shards(&mut shards);

    executor.ks.begin_command(CommandContext {
        now: executor.ks.now(),
        role: executor.conditions.role,
        ..waiting.command_context
    });

    // The slot may have moved to another owner since the change.
    let is_here = !executor.conditions.is_clustered || waiting.are_keys_local(executor.node);
    let served = match executor.ks.kind(&executor.ks.key(bytes)) {
        _ if !is_here || waiting.is_replaced.load(Relaxed) => RetryOutcome::StillBlocked,
        _ if waiting.wakes_on_delete => rerun_handler(executor, waiting, command, &args),
        None => RetryOutcome::NothingLeft,
        // A value of another type does not end the wait.
        Some(kind) if awaited_kind(command.spec.group).is_some_and(|awaited| awaited != kind) => {
            RetryOutcome::StillBlocked
        }
        Some(_) => rerun_handler(executor, waiting, command, &args),
    };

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

fn rerun_handler(
    executor: &mut Executor<'_, '_>,
    waiting: &BlockedCommand,
    command: &Command,
    args: &Args<'_>,
) -> RetryOutcome {
    let mut session = Session::for_request(waiting.client.clone(), &waiting.request_options);
    let mut reply = Vec::new();
    let messages_before = waiting.client.mailbox.received_count();

    executor.ks.clear_written_slots();
    let called = executor.call_handler(
        &mut session,
        command,
        args,
        HashedKeys::default(),
        ctx::BlockingContext::Served,
        &mut reply,
    );

    match called {
        (Ok(()), Some(_)) => RetryOutcome::StillBlocked,
        (Ok(()), None) => {
            // The unblocked client waits for the replicas' acknowledgement. The client whose command unblocked it does
            // not.
            let own = executor.scratch.unacked.len();
            let written = executor.ks.written_slots().to_vec();
            if executor.conditions.guards_writes {
                executor.hold_reply_for_acks(0..reply.len(), false);
            }
            RetryOutcome::Answered(BlockedReply {
                reply,
                unacked: executor.scratch.unacked.split_off(own),
                written,
                messages_before,
            })
        }
        (Err(error), _) => {
            executor.stats.count_failure(command.index, &error);
            reply.clear();
            ReplyWriter::new(&mut reply, session.resp).error(error.to_string());
            RetryOutcome::Answered(BlockedReply { reply, messages_before, ..BlockedReply::default() })
        }
    }
}

/// Runs `evict` outside any command, and then serves blocked clients and sends invalidations. Returns `None` without
/// running it unless [`Node::may_remove_keys`] holds.
pub fn with_background_keyspace<R>(
    node: &Node,
    evict: impl FnOnce(&mut Keyspace<'_>, &Settings, &mut fastrand::Rng) -> R,
) -> Option<R> {
    let now = clock::unix_time();
    if !node.may_remove_keys(now) {
        return None;
    }

    node.stay_awake();
    let mut ks = Keyspace::new(&node.store, &node.hub, CommandContext::background_at(now));
    let result = evict(&mut ks, &node.settings.load(), &mut fastrand::Rng::new());

    serve_blocked_after_background_work(node, &mut ks);
    node.stats.count_outside_batch(|stats| stats.add_keyspace_counts(&ks.take_counts()));
    node.hub.tracking.flush_bcast_invalidations();
    Some(result)
}
