//! Serves the clients of a worker that is held up by a script that has exceeded `busy-reply-threshold`. The worker
//! either runs the script, or waits for its shards.
//!
//! A worker's thread runs one task at a time. Without this module, an endless script would block all connections of such
//! threads, and none of them could send SCRIPT KILL. The script's instruction hook and the wait for a shard call [`serve_idle_clients`]
//! regularly. It executes commands that are allowed meanwhile, such as SCRIPT KILL, and rejects others with a BUSY error.
//! Connections that are in the middle of a request have to wait. In a cluster their clients may turn to another node
//! meanwhile, so their waiting writes are refused afterwards.
//!
//! Only a connection's own task can change its session. So the steps of a transaction are recorded here, and the task
//! [catches up](sync_session) before its next command.

use std::{
    cell::{Cell, RefCell},
    sync::{Arc, atomic::Ordering::Relaxed},
};

use hashbrown::HashMap;
use rondache_commands::{
    executor::batch::{BatchMode, Input},
    handlers::registry,
};
use rondache_connections::{client::Client, mailbox::CloseReason};
use rondache_node::{
    Node,
    session::{
        Session,
        transaction::{self, Transaction},
    },
};
use rondache_peers::routing::guard::HARMLESS_SCRIPT_MS_MAX;
use rondache_protocol::{
    command::{ConnectionEffect, Flags, Group},
    resp::{
        request::{ParseStep, RequestLimits, RequestParser},
        writer::{ReplyWriter, RespVersion},
    },
    time::AtomicBootTime,
};
use rondache_request::{
    args::{Args, OwnedArgs},
    keys::subcommand_or_own_spec,
};
use rondache_system::clock;

use super::transport::Transport;
use crate::remote::worker::Worker;

/// The number of bytes that are read of a client's requests at a time.
const PEEKED_LEN: usize = 4096;

/// The bits of [`Client::missed_steps`]: what happened to a client's connection while a script held up its
/// worker. `sync_session` applies them in this order.
mod step {
    pub(super) const TRANSACTION_ENDED: u8 = 1;
    pub(super) const TRANSACTION_OPENED: u8 = 1 << 1;
    pub(super) const TRANSACTION_FAILED: u8 = 1 << 2;
    pub(super) const INPUT_WAITED: u8 = 1 << 3;
}

/// A client and its socket.
type ClientSocket = (Arc<Client>, Arc<Transport>);

thread_local! {
    /// The connections of this thread's worker.
    static SOCKETS: RefCell<HashMap<u64, ClientSocket>> = RefCell::default();
    /// The worker's node. [`serve_idle_clients`] takes it out while it runs, which prevents re-entry.
    static NODE: Cell<Option<Arc<Node>>> = const { Cell::new(None) };
    /// The time of the worker's last heartbeat.
    static BEAT_AT: RefCell<Arc<AtomicBootTime>> = RefCell::default();
    /// A second worker state, for commands that run while a script occupies the regular one. Created on first use.
    static WORKER: RefCell<Option<Worker>> = const { RefCell::new(None) };
}

/// Sets up this thread to serve its connections while a script blocks it.
pub(super) fn install_busy_script_handler(node: &Arc<Node>, beat_at: Arc<AtomicBootTime>) {
    BEAT_AT.set(beat_at);
    NODE.set(Some(node.clone()));
    node.store.set_busy_script_hook(serve_idle_clients);
}

/// Registers a connection of this thread, so that it can get replies while a script holds up the thread.
pub(super) fn register_connection(client: &Arc<Client>, transport: &Arc<Transport>) {
    SOCKETS.with_borrow_mut(|sockets| sockets.insert(client.id, (client.clone(), transport.clone())));
}

/// Removes a connection of this thread. Does nothing if the thread's local data is already destroyed.
pub(super) fn unregister_connection(client: &Client) {
    let _ = SOCKETS.try_with(|sockets| sockets.borrow_mut().remove(&client.id));
}

/// Updates the session with what has happened to its connection while a script held up the worker.
#[inline]
pub(super) fn sync_session(node: &Node, session: &mut Session) {
    if session.client.missed_steps() != 0 {
        apply_missed_steps(node, session);
    }
}

#[cold]
fn apply_missed_steps(node: &Node, session: &mut Session) {
    let steps = session.client.take_missed_steps();
    if steps & step::TRANSACTION_ENDED != 0 {
        transaction::end(session, &mut node.keyspace());
    }
    if steps & step::TRANSACTION_OPENED != 0 {
        transaction::begin(session);
    }
    if let Some(open) = &mut session.transaction {
        open.is_broken |= steps & step::TRANSACTION_FAILED != 0;
    }
    if steps & step::INPUT_WAITED != 0 {
        session.mark_input_as_late();
    }
}

/// Whether a request has got its reply while a script holds up the worker.
enum ReplyStatus {
    /// The request has got a reply.
    Given,
    /// The request waits until its connection's own task runs again.
    None,
}

/// While a script holds up this thread, replies to new requests of its clients that have no command in progress.
fn serve_idle_clients() {
    let Some(node) = NODE.take() else { return };
    let idle: Vec<_> = SOCKETS.with_borrow(|sockets| {
        sockets.values().filter(|(client, _)| client.is_idle() && !client.mailbox.is_closing()).cloned().collect()
    });
    for (client, transport) in idle {
        serve_during_busy_script(&node, &client, &transport);
    }

    let held_up_ms = clock::boot_time().ms_since(BEAT_AT.with_borrow(|beat_at| beat_at.load(Relaxed)));
    if held_up_ms > HARMLESS_SCRIPT_MS_MAX && !node.cluster.routing.is_alone() {
        SOCKETS.with_borrow(|sockets| sockets.values().for_each(|(client, _)| mark_input_as_late(client)));
    }
    NODE.set(Some(node));
}

/// Wakes the connection, too: if no input waits when the worker continues, the client's next write must run.
fn mark_input_as_late(client: &Client) {
    let steps = client.missed_steps();
    if steps & step::INPUT_WAITED == 0 {
        client.note_missed_steps(steps | step::INPUT_WAITED);
        client.mailbox.wake_without_message();
    }
}

fn serve_during_busy_script(node: &Node, client: &Arc<Client>, transport: &Transport) {
    let mut buf = [0; PEEKED_LEN];
    let Ok(len) = transport.peek(&mut buf) else { return };

    let mut parser = RequestParser::new(RequestLimits::default());
    let mut ranges = Vec::new();
    let mut served = 0;
    let mut out = Vec::new();

    loop {
        let words;
        let (args, end) = match parser.next(&buf[..len], served, &mut ranges) {
            Ok(ParseStep::Request { argc: 1.., end }) => (Args::new(&buf, &ranges), end),
            Ok(ParseStep::Inline { args, end }) if !args.is_empty() => {
                words = OwnedArgs::from_parts(args);
                (words.as_args(), end)
            }
            _ => break,
        };

        if let ReplyStatus::None = reply_during_busy_script(node, client, &buf[served..end], &args, &mut out) {
            break;
        }
        served = end;
        ranges.clear();
    }

    if served > 0 {
        // Removes the served requests from the socket. Only this thread reads from it, so they are the bytes that were
        // peeked.
        let _ = transport.take_peeked(&mut buf[..served]);
        // Close the connection after a partial write: the rest is not buffered, so later replies would be out of step.
        if transport.write_directly(&out).ok() != Some(out.len()) {
            client.mailbox.close(CloseReason::OutputLimit);
        }
    }
}

fn reply_during_busy_script(
    node: &Node,
    client: &Arc<Client>,
    request: &[u8],
    args: &Args<'_>,
    out: &mut Vec<u8>,
) -> ReplyStatus {
    let version = if client.is_resp3() { RespVersion::V3 } else { RespVersion::V2 };
    let command =
        node.settings.load().command_index(args.get(0)).and_then(registry::by_index).map(|command| command.spec);
    let flags = command.map_or(Flags::empty(), |spec| spec.flags | subcommand_or_own_spec(spec, args).flags);
    let effect = command.map_or(ConnectionEffect::None, |spec| spec.connection);
    let was_open = client.facts().queued.is_some();
    let is_for_operators =
        command.is_some_and(|spec| spec.group == Group::Scripting || spec.flags.contains(Flags::ADMIN));

    let refusal = node.scripts.busy.shard_busy_error();
    if was_open && effect == ConnectionEffect::Executes {
        client.facts().queued = None;
        ReplyWriter::new(out, version).error(format!("EXECABORT Transaction discarded because of: {refusal}"));
    } else if !flags.contains(Flags::ALLOW_BUSY) {
        ReplyWriter::new(out, version).error(refusal.to_string());
    } else if effect == ConnectionEffect::Queues || is_for_operators && !was_open {
        let mut session = Session::stand_in_for_client(client.clone(), &node.settings.load().users);
        session.resp = version;
        session.transaction = was_open.then(Box::<Transaction>::default);
        session.update_is_plain();
        execute_request(node, &mut session, request, out);
    } else {
        // Postpone the command until the script has ended. The command needs the connection's session, which is not
        // accessible here.
        return ReplyStatus::None;
    }

    let before = client.missed_steps();
    let steps = match (was_open, client.facts().queued.is_some()) {
        (false, false) => before,
        (false, true) => before | step::TRANSACTION_OPENED,
        // The transaction is still open, so this command was refused: nothing is queued while a script holds up the
        // worker. EXEC must therefore abort.
        (true, true) => before | step::TRANSACTION_FAILED,
        (true, false) => step::TRANSACTION_ENDED,
    };
    client.note_missed_steps(steps);
    ReplyStatus::Given
}

fn execute_request(node: &Node, session: &mut Session, request: &[u8], out: &mut Vec<u8>) {
    let mut parser = RequestParser::new(RequestLimits::default());
    WORKER.with_borrow_mut(|worker| {
        let worker = worker.get_or_insert_with(|| Worker::without_sockets(node));
        let input = Input { parser: &mut parser, buf: request, from: &mut 0 };
        worker.runner.run(node, session, input, out, BatchMode::Alone);
    });
}
