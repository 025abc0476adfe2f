//! A client's connection: reads requests, executes them, and writes replies.
//!
//! 1. `poll_turn` reads into the worker's buffer, which stays in the processor's cache. The connection itself needs
//!    memory only while a request is incomplete.
//! 2. [`batch`](crate::session::batch) executes the complete requests.
//! 3. The replies are sent with one write. A long string is not copied into them, but sent from the store's memory.
//! 4. What the socket does not accept is kept. Until it is sent, no further request of this connection is executed, so
//!    a client that does not read its replies cannot use more and more memory.
//!
//! `handshake` begins a connection with TLS. `receiving` handles long arguments, and `waiting` blocked commands.

mod handshake;
mod receiving;
mod waiting;

use std::{
    future::poll_fn,
    io,
    sync::{Arc, atomic::Ordering},
    task::{Context, Poll},
    time::{Duration, Instant},
};

use bytes::BufMut;
use rondache_protocol::resp::request::{RequestLimits, RequestParser};
use rondache_store::keyspace::{Circumstances, Keyspace};

use self::{
    receiving::{COPIED_LEN_MAX, FIRST_READ_LEN, IncomingArg},
    waiting::READ_WHILE_BLOCKED_MAX,
};
use super::{housekeeping, listener::Accepted, standin, transport::Transport, unsent::Unsent};
use crate::{
    acl::{call::Call, log::Context as Where},
    clients::{client::Client, mailbox::CloseReason, session::Session, transaction::forget_watch},
    command::registry,
    config::settings::OutputLimit,
    node::{
        Node,
        blocked::{Blocked, UNBLOCKED},
        withheld::{self, Withheld},
    },
    remote::{
        batch::RemoteBatch,
        entry::{Entry, Progress},
        links::RemoteBatchKey,
        socket::start_tasks,
        worker::{READ_BUF_LEN, Worker, with_worker},
    },
    request::{
        args::{Args, LongArg},
        keys::Slots,
    },
    session::batch::{BatchEnd, BatchMode, Input},
    system::clock,
};

/// If a connection's own read buffer is larger than this, it is freed when it is empty.
const PENDING_KEPT_MAX: usize = 16 * 1024;

/// If a worker's reply buffer is larger than this, it is freed after the turn.
const OUT_KEPT_MAX: usize = 4 * 1024 * 1024;

/// A client's connection.
pub(crate) struct Connection {
    node: Arc<Node>,
    /// Shared with [`standin`], which reads from it only while this thread runs a script.
    transport: Arc<Transport>,
    session: Session,
    parser: RequestParser,
    /// Received bytes that were not executed yet: an incomplete request, or requests after a blocked command.
    pending: Vec<u8>,
    /// A long argument of the first request in `pending`.
    long_arg: Option<LongArg>,
    /// A long argument that is being received.
    incoming: Option<IncomingArg>,
    /// Whether the last request had a long argument.
    had_long_arg: bool,
    /// Replies that the socket has not accepted yet. Until they are sent, nothing more is executed.
    unsent: Unsent,
    /// Whether `pending` may hold complete requests.
    has_more: bool,
    /// The part of its buffers that is counted as clients' memory.
    counted_bytes: usize,
    /// Whether the node is shutting down. Then only replies are still sent.
    is_draining: bool,
    /// The next step when the remote requests that the connection waits for have their replies.
    after_remote: Turn,
}

/// The next step after a turn.
enum Turn {
    Wait,
    Write,
    Block(Blocked),
    /// Wait, because CLIENT PAUSE delays the next command.
    Pause,
    /// Wait for this time, and run the next command again.
    Pending(Duration),
    /// Wait, because the process was frozen. The node must first find out whether it still owns its slots.
    Frozen,
    /// Wait for the replies of other nodes. Then do what [`Connection::after_remote`] says.
    Elsewhere(RemoteBatchKey),
    End,
}

impl Connection {
    pub(crate) fn new(accepted: Accepted, node: &Arc<Node>) -> io::Result<Self> {
        let (purpose, uses_tls) = (accepted.purpose, accepted.uses_tls);
        let (peer, local) = accepted.addrs()?;
        let transport = Arc::new(accepted.into_transport(node)?);
        let client = node.clients.admit(peer, local, transport.fd(), clock::unix_ms());
        standin::admit(&client, &transport);
        let settings = node.settings.load();
        if let Transport::Unix(_) = &*transport {
            client.facts.lock().unix_socket = Some(settings.unix_socket.as_str().into());
        }
        // A client of the Unix socket learns the ports that exist.
        client.uses_tls.store(uses_tls || !settings.has_plain_port, Ordering::Relaxed);
        let session = Session::connected(client, purpose, &settings.users);
        session.client.is_redirecting.store(session.caller.is_redirected(), Ordering::Relaxed);
        Ok(Self {
            node: node.clone(),
            transport,
            session,
            parser: RequestParser::new(RequestLimits::default()),
            pending: Vec::new(),
            long_arg: None,
            incoming: None,
            had_long_arg: false,
            unsent: Unsent::default(),
            has_more: false,
            counted_bytes: 0,
            is_draining: false,
            after_remote: Turn::Wait,
        })
    }

    /// Serves the client until one side closes the connection.
    pub(crate) async fn run(mut self) {
        if self.shake_hands().await {
            self.serve().await;
        }
        with_worker(|worker| self.close(worker));
    }

    async fn serve(&mut self) {
        loop {
            self.session.client.awaits_replies.store(false, Ordering::Relaxed);
            let mut turn = poll_fn(|cx| with_worker(|worker| self.poll_turn(cx, worker))).await;
            self.session.client.awaits_replies.store(true, Ordering::Relaxed);
            if let Turn::Elsewhere(remote) = turn {
                if !self.wait_elsewhere(remote).await {
                    break;
                }
                turn = std::mem::replace(&mut self.after_remote, Turn::Wait);
            }
            match turn {
                Turn::Wait | Turn::Elsewhere(_) => {}
                Turn::Write => {
                    if !self.write_unsent().await {
                        break;
                    }
                }
                Turn::Block(blocked) => {
                    if !self.write_unsent().await || !self.wait_blocked(blocked).await {
                        break;
                    }
                }
                Turn::Pause => {
                    if !self.write_unsent().await || !self.wait_paused().await {
                        break;
                    }
                }
                Turn::Pending(pause) => {
                    if !self.write_unsent().await {
                        break;
                    }
                    self.wait_pending(pause).await;
                }
                Turn::Frozen => self.node.cluster.guard.wait_open().await,
                Turn::End => {
                    self.write_unsent().await;
                    break;
                }
            }
        }
    }

    /// One turn: takes messages, reads once, executes the complete requests, and sends the replies. Pending if there is
    /// neither input nor a message.
    fn poll_turn(&mut self, cx: &mut Context<'_>, worker: &mut Worker) -> Poll<Turn> {
        let mut out = std::mem::take(&mut worker.out);
        let mut read_buf = std::mem::take(&mut worker.read_buf);
        out.clear();
        let turn = self.poll_turn_into(cx, worker, &mut read_buf, &mut out);
        if out.capacity() > OUT_KEPT_MAX {
            out = Vec::with_capacity(READ_BUF_LEN);
        }
        self.node.memory.count_reply_buffer(out.capacity());
        (worker.out, worker.read_buf) = (out, read_buf);
        self.note_buffers();
        turn
    }

    fn poll_turn_into(
        &mut self,
        cx: &mut Context<'_>,
        worker: &mut Worker,
        read_buf: &mut [u8],
        out: &mut Vec<u8>,
    ) -> Poll<Turn> {
        if let Some(reason) = self.take_mail(out) {
            return Poll::Ready(self.finish(worker, reason, out));
        }
        let turn = self.read_and_execute(cx, worker, read_buf, out);
        self.node.hub.tracking.flush();
        if let Poll::Ready(Turn::Elsewhere(remote)) = turn {
            // The replies of this node wait for those of other nodes.
            worker.links.remote(remote).into_iter().for_each(|remote| std::mem::swap(&mut remote.local, out));
            return turn;
        }
        // Messages that the commands have caused follow their replies.
        if let Some(reason) = self.take_mail(out) {
            return Poll::Ready(self.finish(worker, reason, out));
        }
        if !out.is_empty() && (self.is_over_limit(worker, out.len()) || !self.send(worker, out)) {
            self.unsent.clear();
            worker.runner.long.iter_mut().for_each(|long| long.truncate(0));
            return Poll::Ready(Turn::End);
        }
        match turn {
            Poll::Ready(Turn::Wait) | Poll::Pending if !self.unsent.is_empty() => Poll::Ready(Turn::Write),
            // There are more messages than are taken at once.
            Poll::Pending if self.session.client.mailbox.is_filled() => Poll::Ready(Turn::Wait),
            // The registered waker is always that of this task, and stays until it is used.
            Poll::Pending if self.session.client.mailbox.is_armed() => Poll::Pending,
            Poll::Pending if self.session.client.mailbox.register(cx.waker()) => Poll::Ready(Turn::Wait),
            ready => ready,
        }
    }

    fn read_and_execute(
        &mut self,
        cx: &mut Context<'_>,
        worker: &mut Worker,
        read_buf: &mut [u8],
        out: &mut Vec<u8>,
    ) -> Poll<Turn> {
        if self.has_more {
            self.has_more = false;
            return Poll::Ready(self.execute_pending(worker, out));
        }
        if self.incoming.is_some() {
            return self.receive_arg(cx, worker, read_buf, out);
        }
        let is_fresh = self.pending.is_empty();
        // What comes with TLS is copied in any case.
        let has_direct_reads = !matches!(*self.transport, Transport::Tls(_));
        let read_buf = if self.had_long_arg && has_direct_reads { &mut read_buf[..FIRST_READ_LEN] } else { read_buf };
        let read = if is_fresh { self.poll_read_into(cx, read_buf) } else { self.poll_read_more(cx) };
        let len = match std::task::ready!(read) {
            Ok(0) | Err(_) => return Poll::Ready(Turn::End),
            Ok(len) => len,
        };
        self.count_received(worker, len);
        if !is_fresh {
            return Poll::Ready(self.execute_pending(worker, out));
        }
        let mut from = 0;
        let turn = self.execute(worker, &read_buf[..len], &mut from, out);
        self.keep(worker, &read_buf[from..len]);
        // The argument has arrived at once, and was copied. The next one will be received without a copy.
        self.had_long_arg |= from == len && len > COPIED_LEN_MAX && worker.runner.batch.is_one_long(COPIED_LEN_MAX);
        Poll::Ready(turn)
    }

    fn count_received(&self, worker: &Worker, len: usize) {
        worker.runner.stats.reads.add(1);
        worker.runner.stats.bytes_in.add(len as u64);
        Client::add(&self.session.client.bytes_in, len as u64);
    }

    fn poll_read_into(&mut self, cx: &mut Context<'_>, mut buf: &mut [u8]) -> Poll<io::Result<usize>> {
        loop {
            std::task::ready!(self.transport.poll_readable(cx))?;
            match self.transport.try_read(&mut buf) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                read => return Poll::Ready(read),
            }
        }
    }

    fn execute_pending(&mut self, worker: &mut Worker, out: &mut Vec<u8>) -> Turn {
        let mut pending = std::mem::take(&mut self.pending);
        let mut from = 0;
        worker.runner.batch.long = self.long_arg.take();
        let turn = self.execute(worker, &pending, &mut from, out);
        self.long_arg = worker.runner.batch.long.take().filter(|_| from == 0);
        if self.cuts_long_arg(worker) {
            self.keep(worker, &pending[from..]);
        } else {
            pending.drain(..from);
            if pending.is_empty() && pending.capacity() > PENDING_KEPT_MAX {
                pending = Vec::new();
            }
            self.pending = pending;
        }
        if self.pending.len() > worker.runner.settings.query_buffer_len_max {
            tracing::warn!(client = self.session.client.id, "closing a client that reached the query buffer limit");
            return Turn::End;
        }
        turn
    }

    /// Reads more bytes of an incomplete request. The size of the read follows from what the request is known to need.
    fn poll_read_more(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        // An announced length alone gets little memory. The steps grow with the received bytes.
        let step_max = self.pending.len().clamp(READ_BUF_LEN, 16 * READ_BUF_LEN);
        let step = self.parser.bytes_wanted().clamp(READ_BUF_LEN / 4, step_max);
        self.pending.reserve(step);
        let room = (self.pending.capacity() - self.pending.len()).min(16 * READ_BUF_LEN);
        loop {
            std::task::ready!(self.transport.poll_readable(cx))?;
            match self.transport.try_read(&mut (&mut self.pending).limit(room)) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                read => return Poll::Ready(read),
            }
        }
    }

    fn execute(&mut self, worker: &mut Worker, buf: &[u8], from: &mut usize, out: &mut Vec<u8>) -> Turn {
        // If a command is held up by a script, the stand-in must not answer the requests behind it.
        self.session.client.awaits_replies.store(true, Ordering::Relaxed);
        worker.runner.settings.refresh(&self.node.settings);
        self.session.follow(&worker.runner.settings.users);
        standin::catch_up(&self.node, &mut self.session);
        self.session.client.active_ms.store(clock::unix_ms(), Ordering::Relaxed);
        self.parser.set_limits(self.session.request_limits(&worker.runner.settings));
        if self.node.cluster.routing.is_clustered() {
            return self.execute_clustered(worker, buf, from, out);
        }
        let input = Input { parser: &mut self.parser, buf, from };
        let end = worker.runner.run(&self.node, &mut self.session, input, out, BatchMode::Alone);
        self.turn_after(end)
    }

    fn turn_after(&mut self, end: Option<BatchEnd>) -> Turn {
        self.has_more = !matches!(end, Some(BatchEnd::Drained | BatchEnd::Close) | None);
        match end {
            Some(BatchEnd::Drained | BatchEnd::Flush) => Turn::Wait,
            Some(BatchEnd::Blocked(blocked)) => Turn::Block(blocked),
            Some(BatchEnd::Paused) => Turn::Pause,
            Some(BatchEnd::Pending(pause)) => Turn::Pending(pause),
            Some(BatchEnd::Close) | None => Turn::End,
        }
    }

    fn take_mail(&mut self, out: &mut Vec<u8>) -> Option<CloseReason> {
        if !self.session.client.mailbox.is_filled() {
            return None;
        }
        self.session.client.mailbox.take(out)
    }

    fn finish(&mut self, worker: &mut Worker, reason: CloseReason, out: &[u8]) -> Turn {
        tracing::debug!(client = self.session.client.id, ?reason, "closing a connection");
        self.unsent.append(out, worker.runner.long.as_mut());
        if reason == CloseReason::Shutdown {
            // Commands that were executed get their replies. The worker waits for that, up to a limit.
            self.is_draining = true;
            return Turn::End;
        }
        if reason != CloseReason::OutputLimit {
            // The socket accepts most of a last message at once. The connection is closed anyway.
            let _ = self.unsent.send(&self.transport);
        }
        self.unsent.clear();
        Turn::End
    }

    /// Sends what the socket accepts at once, and keeps the rest. Returns `false` if the connection is closed.
    fn send(&mut self, worker: &mut Worker, out: &[u8]) -> bool {
        let has_long = worker.runner.long.as_ref().is_some_and(|long| !long.is_empty());
        let had_unsent = !self.unsent.is_empty();
        if had_unsent || has_long {
            self.unsent.append(out, worker.runner.long.as_mut());
        }
        if had_unsent {
            return true;
        }
        let sent = if has_long { self.unsent.send(&self.transport) } else { self.transport.try_write(out) };
        let sent = match sent {
            Ok(sent) => sent,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
            Err(_) => return false,
        };
        self.count_sent(worker, sent);
        if !has_long {
            self.unsent.extend(&out[sent..]);
        }
        true
    }

    fn count_sent(&self, worker: &Worker, sent: usize) {
        worker.runner.stats.writes.add(1);
        worker.runner.stats.bytes_out.add(sent as u64);
        Client::add(&self.session.client.bytes_out, sent as u64);
    }

    /// Whether `len` more bytes would exceed the client's output limit. If so, none of them are sent.
    fn is_over_limit(&self, worker: &Worker, len: usize) -> bool {
        let client = &self.session.client;
        let limits = &worker.runner.settings.output_limits;
        if self.session.is_plain && limits.normal == OutputLimit::default() {
            return false;
        }
        let long = worker.runner.long.as_ref().map_or(0, |long| long.bytes());
        client.mailbox.set_unsent(self.unsent.len() + len + long);
        client.mailbox.enforce(client.output_limit(limits))
    }

    /// Updates the sizes of the buffers for CLIENT LIST and the limits.
    fn note_buffers(&mut self) {
        self.count_buffers(self.unsent.len() + self.pending.capacity());
        let client = &self.session.client;
        client.mailbox.set_unsent(self.unsent.len());
        let long = self.incoming.as_ref().map_or(0, |arg| arg.string.received());
        let query = (self.pending.len() + long, self.pending.capacity() + long);
        for (known, now) in [(&client.query.0, query.0), (&client.query.1, query.1)] {
            if known.load(Ordering::Relaxed) != now {
                known.store(now, Ordering::Relaxed);
            }
        }
    }

    /// Counts this connection's buffers as clients' memory. No keys are evicted for it.
    fn count_buffers(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.counted_bytes, bytes);
        if bytes != before {
            self.node.memory.count_client_buffers(before, bytes);
        }
        if bytes > before && self.node.memory.clients_have_too_much() {
            housekeeping::enforce(&self.node);
        }
    }

    /// Waits until everything is sent. Returns `false` if the connection is closed, or must be.
    async fn write_unsent(&mut self) -> bool {
        while !self.unsent.is_empty() {
            let is_writable = poll_fn(|cx| {
                if self.is_draining {
                    return self.transport.poll_writable(cx).map(|ready| ready.is_ok());
                }
                // Register first, then check. Otherwise an order to close in between would be missed.
                self.session.client.mailbox.register(cx.waker());
                if self.session.client.mailbox.is_closing() {
                    return Poll::Ready(false);
                }
                self.transport.poll_writable(cx).map(|ready| ready.is_ok())
            })
            .await;
            if !is_writable {
                return false;
            }
            match self.unsent.send(&self.transport) {
                Ok(len) => {
                    self.session.client.mailbox.set_unsent(self.unsent.len());
                    with_worker(|worker| self.count_sent(worker, len));
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(_) => return false,
            }
        }
        self.unsent.clear();
        true
    }

    /// Removes the client's state at other nodes and in the store.
    fn close(&mut self, worker: &mut Worker) {
        if self.session.is_held_elsewhere {
            worker.links.release(self.session.client.id);
        }
        let circumstances = Circumstances { db: 0, now_ms: clock::unix_ms(), client_id: 0, touch: false };
        let mut ks = Keyspace::new(&self.node.store, &self.node.hub, circumstances);
        crate::clients::transaction::forget_watch(&mut self.session, &mut ks);
    }
}

impl Drop for Connection {
    /// Removes all registrations of the connection. As a destructor it also runs after a panic, so that the connection
    /// does not count against `maxclients` for ever.
    fn drop(&mut self) {
        self.count_buffers(0);
        self.session.client.end_wait_elsewhere();
        self.session.client.mailbox.shut();
        standin::forget(&self.session.client);
        self.node.hub.forget(&mut self.session);
        self.node.clients.remove(self.session.client.id);
    }
}

/// An event while a connection waits for its remote requests.
enum Event {
    /// The replies were sent. `false`: the connection is closed.
    Done(bool),
    /// This node's own writes must first be acknowledged by replicas.
    Confirm(Vec<Withheld>),
    /// The first replies must be sent.
    Partial,
    /// The wait of a blocking command must end, with an error or like its timeout.
    Unblock(bool),
    /// The client has sent something, or there is a message for it.
    Input,
}

/// How a connection waits for its remote requests.
#[derive(Default)]
struct RemoteWait {
    is_blocking: bool,
    /// See [`RemoteBatch::reads`].
    yields_to_input: bool,
    /// Whether the owner was told that the client is killed.
    is_killed: bool,
}

impl RemoteWait {
    fn of(remote: &RemoteBatch) -> Self {
        Self { is_blocking: remote.may_take_long(), yields_to_input: remote.reads.is_some(), is_killed: false }
    }
}

impl Connection {
    /// Executes a batch on a node that is in a cluster.
    fn execute_clustered(&mut self, worker: &mut Worker, buf: &[u8], from: &mut usize, out: &mut Vec<u8>) -> Turn {
        if !self.node.cluster.guard.may_run(clock::boot_ms()) {
            // The process was frozen. The node must first find out whether it still owns its slots.
            (self.has_more, self.after_remote) = (true, Turn::Wait);
            self.parser.restart();
            return Turn::Frozen;
        }
        let mut entry = Entry::new(&self.node, &mut self.session, worker);
        let (end, remote) = entry.collect(&mut self.parser, buf, from, out, Instant::now);
        let turn = self.turn_after(end);
        let Some(remote) = remote else {
            self.release_if_done(worker);
            return turn;
        };
        self.after_remote = turn;
        Turn::Elsewhere(remote)
    }

    /// Waits until every request of the batch has its reply, and sends the replies. Returns `false` if the connection
    /// is closed.
    async fn wait_elsewhere(&mut self, key: RemoteBatchKey) -> bool {
        let client = self.session.client.clone();
        let mut wait =
            with_worker(|worker| worker.links.remote(key).map(|remote| RemoteWait::of(remote))).unwrap_or_default();
        if wait.is_blocking {
            client.begin_wait_elsewhere();
        }
        let is_alive = loop {
            let may_read = self.pending.len() < READ_WHILE_BLOCKED_MAX;
            let event = poll_fn(|cx| with_worker(|worker| self.poll_event(cx, worker, key, &mut wait, may_read))).await;
            let goes_on = match event {
                Event::Done(is_alive) => break is_alive,
                Event::Confirm(mut withheld) => {
                    withheld::wait(&self.node, &mut withheld, withheld::patience(&self.node)).await;
                    with_worker(|worker| {
                        worker.links.remote(key).into_iter().for_each(|remote| remote.reject_unconfirmed(&withheld))
                    });
                    true
                }
                Event::Partial => self.send_ready(key).await,
                Event::Unblock(with_error) => {
                    with_worker(|worker| match worker.links.remote(key) {
                        Some(remote) if remote.wait.is_some() => remote.end_wait(with_error),
                        Some(remote) if remote.first_ready.is_some() => remote.stop_probing(with_error),
                        _ => worker.links.unblock(client.id, with_error),
                    });
                    true
                }
                Event::Input => self.take_input_while_blocked(may_read).await,
            };
            if !goes_on {
                break false;
            }
        };
        with_worker(|worker| drop(worker.links.remove(key)));
        is_alive && (self.unsent.is_empty() || self.write_unsent().await) && !self.session.closes
    }

    fn poll_event(
        &mut self,
        cx: &mut Context<'_>,
        worker: &mut Worker,
        key: RemoteBatchKey,
        wait: &mut RemoteWait,
        may_read: bool,
    ) -> Poll<Event> {
        let client = &self.session.client;
        // Register first, then check. Otherwise an event in between would be missed.
        let has_mail = wait.is_blocking && client.mailbox.register(cx.waker());
        if has_mail && client.mailbox.is_killed() {
            // The connection stays until the owner has ended the wait, so that an element which it has taken meanwhile
            // still reaches the client.
            if worker.links.remote(key).is_none_or(|remote| remote.has_waiting()) {
                return Poll::Ready(Event::Done(false));
            }
            if !std::mem::replace(&mut wait.is_killed, true) {
                return Poll::Ready(Event::Unblock(true));
            }
            return self.poll_remote(cx, worker, key);
        }
        if let ready @ Poll::Ready(_) = self.poll_remote(cx, worker, key) {
            return ready;
        }
        if wait.yields_to_input && self.transport.poll_more(cx).is_ready() {
            wait.yields_to_input = false;
            worker.links.hurry(key, self.session.client.id);
            cx.waker().wake_by_ref();
        }
        if !wait.is_blocking {
            return Poll::Pending;
        }
        if let Some(with_error) = self.session.client.take_unblock() {
            return Poll::Ready(Event::Unblock(with_error));
        }
        if self.is_denied_now(worker, key) {
            return Poll::Ready(Event::Unblock(true));
        }
        let has_input = has_mail || may_read && self.transport.poll_readable(cx).is_ready();
        if has_input { Poll::Ready(Event::Input) } else { Poll::Pending }
    }

    /// Sends the first replies of a batch. The time that the client takes for them does not count against the deadline.
    async fn send_ready(&mut self, key: RemoteBatchKey) -> bool {
        let began = Instant::now();
        let is_sent = with_worker(|worker| {
            let mut out = Vec::new();
            worker.links.remote(key).into_iter().for_each(|remote| remote.take_ready(&mut out));
            !self.is_over_limit(worker, out.len()) && self.send(worker, &out)
        });
        self.note_buffers();
        let is_sent = is_sent && self.write_unsent().await;
        with_worker(|worker| {
            let deadline = worker.links.remote(key).and_then(|remote| remote.deadline.as_mut());
            deadline.into_iter().for_each(|deadline| *deadline += began.elapsed());
        });
        is_sent
    }

    /// Whether the client's user has just lost the permission for the command that waits at another node.
    fn is_denied_now(&mut self, worker: &mut Worker, key: RemoteBatchKey) -> bool {
        worker.runner.settings.refresh(&self.node.settings);
        if !self.session.follow(&worker.runner.settings.users) {
            return false;
        }
        let (Some(user), Some(remote)) = (&self.session.user, worker.links.remote(key)) else { return false };
        // A command that may block is the only one of its batch.
        let (request, mut ranges) = (remote.requests.as_slice(), Vec::new());
        let parsed = RequestParser::new(RequestLimits::default()).next(request, 0, &mut ranges);
        let args = remote.first_ready.as_ref().map_or(Args::new(request, &ranges), |waiting| waiting.args());
        let Some((_, command)) = registry::by_name(args.get(0)).filter(|_| parsed.is_ok()) else { return false };
        let call = Call::new(command.index, &args, self.session.db);
        let Err(denial) = user.check(&call) else { return false };
        self.node.note_denial(&self.session.client, user, &call, denial, Where::TopLevel, call.shown());
        true
    }

    fn poll_remote(&mut self, cx: &mut Context<'_>, worker: &mut Worker, key: RemoteBatchKey) -> Poll<Event> {
        let node = self.node.clone();
        let mut entry = Entry::new(&node, &mut self.session, worker);
        let progress = entry.go_on(key, Instant::now());
        if let Some(blocked) = entry.came_home.take() {
            self.after_remote = Turn::Block(blocked);
        }
        start_tasks(&node, worker);
        match progress {
            Progress::Gone => Poll::Ready(Event::Done(false)),
            Progress::Written(withheld) => Poll::Ready(Event::Confirm(withheld)),
            Progress::Partial => Poll::Ready(Event::Partial),
            Progress::Through => Poll::Ready(Event::Done(self.finish_remote(worker, key))),
            Progress::Waiting => {
                match worker.links.remote(key).map(|remote| &mut remote.waker) {
                    Some(Some(waker)) => waker.clone_from(cx.waker()),
                    Some(none) => *none = Some(cx.waker().clone()),
                    None => {}
                }
                Poll::Pending
            }
        }
    }

    /// Sends the replies of a complete batch.
    fn finish_remote(&mut self, worker: &mut Worker, key: RemoteBatchKey) -> bool {
        let Some(remote) = worker.links.remove(key) else { return false };
        let mut out = std::mem::take(&mut worker.out);
        out.clear();
        let is_straight = remote.is_straight();
        if !is_straight {
            remote.assemble(&mut out);
        }
        let mut replies = if is_straight { remote.replies.as_slice() } else { &out };
        if self.session.client.mailbox.is_killed() {
            replies = replies.strip_suffix(UNBLOCKED).unwrap_or(replies);
        }
        if remote.keeps_watch {
            self.forget_watch();
        }
        if let Some(db) = remote.selected_db() {
            self.session.db = db;
            self.session.client.facts.lock().db = db;
        }
        self.session.note_written(&remote.written);
        // Before the reply is sent. After it the client may block again, and a CLIENT UNBLOCK must then end that new
        // wait.
        self.session.client.end_wait_elsewhere();
        let is_sent = replies.is_empty() || !self.is_over_limit(worker, replies.len()) && self.send(worker, replies);
        if !is_sent {
            self.unsent.clear();
        }
        if out.capacity() <= OUT_KEPT_MAX {
            worker.out = out;
        }
        self.note_buffers();
        worker.links.give_back(remote);
        self.release_if_done(worker);
        is_sent
    }

    /// Ends the watch after its transaction.
    fn forget_watch(&mut self) {
        let circumstances = Circumstances {
            db: self.session.db,
            now_ms: clock::unix_ms(),
            client_id: self.session.client.id,
            touch: false,
        };
        let mut ks = Keyspace::new(&self.node.store, &self.node.hub, circumstances);
        forget_watch(&mut self.session, &mut ks);
    }

    /// Notifies other nodes if the client has no more state there.
    fn release_if_done(&mut self, worker: &mut Worker) {
        if self.session.is_held_elsewhere && self.session.watched_elsewhere == Slots::None {
            self.session.is_held_elsewhere = false;
            worker.links.release(self.session.client.id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{clients::caller::PortKind, config::settings::Settings};

    #[tokio::test]
    async fn connection_is_unregistered_after_a_panic() {
        let node = Node::new(Settings::default());
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        client.set_nonblocking(true).unwrap();
        let peer = client.local_addr().ok();
        let accepted = Accepted { socket: client.into(), peer, purpose: PortKind::Main, uses_tls: false };
        let connection = Connection::new(accepted, &node).unwrap();
        assert_eq!(node.clients.len(), 1);
        let task = tokio::spawn(async move {
            let _connection = connection;
            panic!("as a bug would");
        });
        assert!(task.await.is_err());
        assert_eq!(node.clients.len(), 0);
    }
}
