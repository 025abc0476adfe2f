//! A client's connection: reads requests, executes them, and writes replies.
//!
//! 1. `poll_serve_batch` reads into the worker's buffer, which stays in the CPU's cache. The connection itself needs
//!    memory only while a request is incomplete.
//! 2. [`batch`](rondache_commands::executor::batch) executes the complete requests.
//! 3. The replies are sent with one write. A long string is not copied into them, but sent from the store's memory.
//! 4. What the socket does not accept is kept. Until it is sent, no further request of this connection is executed, so
//!    a client that does not read its replies cannot use more and more memory.
//!
//! `handshake` begins a connection with TLS. `admission` and `receiving` handle large requests, `remote` requests for
//! other nodes, `sending` full sockets, `waiting` commands that are blocked or delayed, and `backlog` requests from
//! before a freeze.

mod admission;
mod backlog;
mod handshake;
mod receiving;
mod remote;
mod sending;
mod waiting;

use std::{
    collections::VecDeque,
    future::poll_fn,
    io,
    sync::Arc,
    task::{Context, Poll},
    time::Instant,
};

use bytes::BufMut;
use rondache_commands::executor::{
    batch::{BatchEnd, BatchMode, DelayReason, Input},
    room::evict_in_steps,
};
use rondache_config::settings::OutputLimit;
use rondache_connections::{hub::broadcasts::take_published_bytes, mailbox::CloseReason};
use rondache_memory::budget::{InFlightCharge, SMALL_BUFFER_BYTES_MAX};
use rondache_node::{
    Node,
    session::{Session, transaction::forget_watch},
};
use rondache_protocol::resp::request::{RequestLimits, RequestParser};
use rondache_request::{args::LongArg, error::CommandError};
use rondache_system::clock;

use self::receiving::{COPIED_ARG_LEN_MAX, IncomingArg, READ_LEN_AFTER_LONG_ARG};
use super::{housekeeping, listener::Accepted, standin, transport::Transport, unsent::Unsent};
use crate::remote::{
    entry::EntryNode,
    links::RemoteBatchKey,
    worker::{READ_BUF_LEN, Worker, with_worker},
};

/// If a connection's own read buffer is larger than this, it is freed when it is empty.
const READ_BUFFER_RETAINED_MAX: usize = 16 * 1024;

/// If a worker's reply buffer is larger than this, it is freed after the batch.
const REPLY_BUFFER_RETAINED_MAX: usize = 4 * 1024 * 1024;

/// After reading this many bytes at once, a connection with more input lets the others run first.
const YIELD_AFTER_READ_BYTES: u64 = 4096;

/// After publishing this many bytes, a client waits for the other nodes to catch up.
const PUBLISH_THROTTLE_BYTES: usize = 32 * 1024;

/// A client's connection.
pub(crate) struct Connection {
    node: Arc<Node>,
    /// The socket. Shared with [`standin`], which replies `BUSY` on it while a long script holds up this thread.
    transport: Arc<Transport>,
    session: Session,
    parser: RequestParser,
    /// Received bytes that were not executed yet: an incomplete request, or requests after a blocked command.
    pending: Vec<u8>,
    /// Input after `pending` that was read while the client took no replies, in chunks of `READ_BUF_LEN`. Bound:
    /// `client-query-buffer-limit`, and the budget for memory in flight.
    read_ahead: VecDeque<Vec<u8>>,
    /// A long argument of the first request in `pending`. It was received into separate blocks, to avoid a copy.
    long_arg: Option<LongArg>,
    /// A long argument that is being received.
    incoming: Option<IncomingArg>,
    /// Whether the last request had a long argument.
    had_long_arg: bool,
    /// Replies that the socket has not accepted yet. Until they are sent, nothing more is executed.
    unsent: Unsent,
    /// Whether `pending` may hold complete requests.
    has_more: bool,
    /// The size of this connection's buffers, as last counted in the clients' memory.
    counted_bytes: usize,
    /// Whether the node is shutting down. Then only replies are still sent.
    is_draining: bool,
    /// The remote requests of the last batch. Their replies are awaited before anything else.
    remote: Option<RemoteBatchKey>,
    /// Counts the buffers of the remote requests as in-flight memory.
    remote_charge: InFlightCharge,
    /// Set while the incomplete request is read beyond the memory budget.
    over_budget_read: Option<Box<admission::OverBudgetRead>>,
    /// The error for a refused request. Set while the rest of that request is read and discarded.
    refusal: Option<CommandError>,
    /// The bytes that this client has published to other nodes since it last waited for them to catch up.
    published_bytes: usize,
    /// Set while input from before a freeze is read.
    backlog: Option<Box<backlog::Backlog>>,
}

impl Connection {
    pub(crate) fn new(accepted: Accepted, node: &Arc<Node>) -> io::Result<Self> {
        let Accepted { purpose, uses_tls, waiting_since, .. } = accepted;
        let (peer, local) = accepted.addrs()?;
        let transport = Arc::new(accepted.into_transport(node)?);
        let client = node.clients.register(peer, local, transport.fd(), clock::unix_time());
        standin::register_connection(&client, &transport);

        let settings = node.settings.load();
        if let Transport::Unix(_) = &*transport {
            client.facts().unix_socket = Some(settings.unix_socket.as_str().into());
        }
        // `uses_tls` selects whether the client is given the nodes' TLS ports or their plain ports. If there is no
        // plain port, even a client on the Unix socket gets the TLS ports.
        client.publish_uses_tls(uses_tls || !settings.has_plain_port);

        let mut session = Session::for_new_connection(client, purpose, &settings.users);
        session.input_since = waiting_since;
        session.client.publish_is_redirecting(session.caller.is_redirected());

        Ok(Self {
            node: node.clone(),
            transport,
            session,
            parser: RequestParser::new(RequestLimits::default()),
            pending: Vec::new(),
            read_ahead: VecDeque::new(),
            long_arg: None,
            incoming: None,
            had_long_arg: false,
            unsent: Unsent::default(),
            has_more: false,
            counted_bytes: 0,
            is_draining: false,
            remote: None,
            remote_charge: node.memory.charge(0),
            over_budget_read: None,
            refusal: None,
            published_bytes: 0,
            backlog: None,
        })
    }

    /// Serves the client until one side closes the connection.
    pub(crate) async fn run(mut self) {
        if self.complete_tls_handshake().await {
            self.serve().await;
        }
        with_worker(|worker| self.release_client_state(worker));
    }

    async fn serve(&mut self) {
        loop {
            self.session.client.publish_awaits_replies(false);
            let received_before = self.session.client.received_bytes();
            let mut end = match self.pending.is_empty() {
                true => poll_fn(|cx| with_worker(|worker| self.poll_serve_batch(cx, worker))).await,
                false => Box::pin(self.resume_request_within_budget()).await,
            };

            self.session.client.publish_awaits_replies(true);
            if let Some(key) = self.remote.take()
                && !self.wait_for_remote(key, &mut end).await
            {
                return self.abandon_if_blocked(&end);
            }
            if !self.unsent.is_empty() && !self.write_unsent().await {
                return self.abandon_if_blocked(&end);
            }

            let goes_on = match end {
                BatchEnd::Drained | BatchEnd::Flush => true,
                BatchEnd::Blocked(blocked) => self.wait_blocked(blocked).await,
                BatchEnd::Before(delay) => self.wait_before_next_command(delay).await,
                BatchEnd::Close => false,
            };
            if !goes_on {
                return;
            }

            let received = self.session.client.received_bytes() - received_before;
            let is_heavy = received >= YIELD_AFTER_READ_BYTES
                || self.published_bytes >= PUBLISH_THROTTLE_BYTES
                || !self.read_ahead.is_empty();
            if is_heavy {
                Box::pin(self.throttle_heavy_client()).await;
            }
        }
    }

    /// Continues reading an incomplete request, once the memory budget admits it.
    async fn resume_request_within_budget(&mut self) -> BatchEnd {
        if !self.wait_for_read_budget().await {
            return BatchEnd::Close;
        }

        let is_reading_over_budget = self.over_budget_read.is_some();
        let turn = poll_fn(|cx| with_worker(|worker| self.poll_serve_batch(cx, worker)));
        if !is_reading_over_budget {
            return turn.await;
        }

        let end = tokio::time::timeout(admission::CHECK_INTERVAL, turn).await.unwrap_or(BatchEnd::Drained);
        // Release the right to exceed the memory budget, because the connection is about to wait for something other
        // than input.
        self.over_budget_read.take_if(|_| self.has_more || !self.unsent.is_empty());
        end
    }

    /// Slows a client that sends or publishes much, so that other clients need not wait.
    async fn throttle_heavy_client(&mut self) {
        if self.published_bytes >= PUBLISH_THROTTLE_BYTES {
            self.published_bytes = 0;
            self.node.shutdown.run_until_cancelled(self.node.hub.broadcasts.wait_for_backlog_to_drain()).await;
        }
        if !self.pending.is_empty() || !self.read_ahead.is_empty() {
            // Yield, because this client probably has more input and would monopolise the worker.
            tokio::task::yield_now().await;
        }
    }

    /// Takes the client's push messages, reads once, executes the complete requests, and sends the replies. Pending if
    /// there is neither input nor a message.
    fn poll_serve_batch(&mut self, cx: &mut Context<'_>, worker: &mut Worker) -> Poll<BatchEnd> {
        let mut out = std::mem::take(&mut worker.out);
        let mut read_buf = std::mem::take(&mut worker.read_buf);
        out.clear();
        let turn = self.poll_serve_batch_with_buffers(cx, worker, &mut read_buf, &mut out);
        if out.capacity() > REPLY_BUFFER_RETAINED_MAX {
            out = Vec::with_capacity(READ_BUF_LEN);
        }
        self.update_buffer_stats();
        self.node.memory.note_reply_buffer_size(out.capacity());
        worker.out = out;
        worker.read_buf = read_buf;
        turn
    }

    fn poll_serve_batch_with_buffers(
        &mut self,
        cx: &mut Context<'_>,
        worker: &mut Worker,
        read_buf: &mut [u8],
        out: &mut Vec<u8>,
    ) -> Poll<BatchEnd> {
        if let Some(reason) = self.drain_mailbox(out) {
            return Poll::Ready(self.begin_close(worker, reason, out));
        }

        let turn = self.read_and_execute(cx, worker, read_buf, out);
        self.node.hub.tracking.flush_bcast_invalidations();

        if let Some(remote) = self.remote {
            // Hold back the local replies until the remote replies have arrived, to keep the order.
            worker.links.batch_mut(remote).into_iter().for_each(|remote| {
                std::mem::swap(&mut remote.local, out);
                self.remote_charge.set_if_large(remote.memory_usage());
            });
            return turn;
        }

        self.end_backlog_if_drained();
        // Append the push messages that the commands have caused, after their replies.
        if let Some(reason) = self.drain_mailbox(out) {
            _ = turn.map(|end| self.abandon_if_blocked(&end));
            return Poll::Ready(self.begin_close(worker, reason, out));
        }

        let must_close =
            !out.is_empty() && (self.close_if_over_output_limit(worker, out.len()) || !self.send(worker, out));
        if must_close {
            self.unsent.clear();
            worker.runner.long.iter_mut().for_each(|long| long.truncate(0));
            _ = turn.map(|end| self.abandon_if_blocked(&end));
            return Poll::Ready(BatchEnd::Close);
        }

        match turn {
            Poll::Pending if !self.unsent.is_empty() => Poll::Ready(BatchEnd::Drained),
            // The mailbox still has push messages. Return `Ready`, so that the caller polls again at once.
            Poll::Pending if self.session.client.mailbox.has_pending() => Poll::Ready(BatchEnd::Drained),
            // No need to register again: the mailbox keeps this task's waker until it wakes the task.
            Poll::Pending if self.session.client.mailbox.has_waker() => Poll::Pending,
            Poll::Pending if self.session.client.mailbox.register_waker(cx.waker()) => Poll::Ready(BatchEnd::Drained),
            ready => ready,
        }
    }

    fn read_and_execute(
        &mut self,
        cx: &mut Context<'_>,
        worker: &mut Worker,
        read_buf: &mut [u8],
        out: &mut Vec<u8>,
    ) -> Poll<BatchEnd> {
        if self.has_more {
            self.has_more = false;
            return Poll::Ready(self.execute_pending(worker, out));
        }
        if !self.read_ahead.is_empty() {
            return Poll::Ready(self.execute_read_ahead(worker, out));
        }
        if self.incoming.is_some() {
            return self.receive_arg(cx, worker, read_buf, out);
        }

        let is_fresh = self.pending.is_empty();
        // After a long argument, read only a little, so that the next one can go straight into its own blocks. With TLS
        // that saves nothing, because the input is copied anyway.
        let has_direct_reads = !matches!(*self.transport, Transport::Tls(_));
        let read_buf =
            if self.had_long_arg && has_direct_reads { &mut read_buf[..READ_LEN_AFTER_LONG_ARG] } else { read_buf };
        let read = if is_fresh { self.poll_read_into(cx, read_buf) } else { self.poll_read_more(cx) };
        let len = match std::task::ready!(read) {
            Ok(0) | Err(_) => return Poll::Ready(BatchEnd::Close),
            Ok(len) => len,
        };
        self.count_received(worker, len);

        if !is_fresh {
            return Poll::Ready(self.execute_pending(worker, out));
        }

        let mut from = 0;
        let turn = self.execute(worker, &read_buf[..len], &mut from, out);
        self.buffer_unexecuted_input(worker, &read_buf[from..len]);
        // If a long argument came whole in this read and had to be copied, shorten the next read to avoid another copy.
        self.had_long_arg |=
            from == len && len > COPIED_ARG_LEN_MAX && worker.runner.batch.is_single_long_request(COPIED_ARG_LEN_MAX);
        Poll::Ready(turn)
    }

    /// Cancels the batch's blocked command, if any. Call this if the connection closes before it starts to wait for
    /// that command. Otherwise the command would still pop an element, which no client would get.
    fn abandon_if_blocked(&self, end: &BatchEnd) {
        if let BatchEnd::Blocked(blocked) = end {
            blocked.abandon(&self.node);
        }
    }

    fn count_received(&self, worker: &Worker, len: usize) {
        worker.runner.tools.stats.reads.add(1);
        worker.runner.tools.stats.bytes_in.add(len as u64);
        self.session.client.count_received(len as u64);
    }

    fn poll_read_into(&mut self, cx: &mut Context<'_>, buf: &mut [u8]) -> Poll<io::Result<usize>> {
        loop {
            std::task::ready!(self.transport.poll_readable(cx))?;
            match self.transport.try_read_into(buf) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                read => return Poll::Ready(read),
            }
        }
    }

    fn execute_pending(&mut self, worker: &mut Worker, out: &mut Vec<u8>) -> BatchEnd {
        if self.refusal.is_some() {
            return self.discard_refused_request(out);
        }

        self.update_buffer_stats();
        let mut pending = std::mem::take(&mut self.pending);
        let mut from = 0;
        worker.runner.batch.long = self.long_arg.take();
        let turn = self.execute(worker, &pending, &mut from, out);
        self.long_arg = worker.runner.batch.long.take().filter(|_| from == 0);

        if self.ends_in_long_arg(worker) {
            self.buffer_unexecuted_input(worker, &pending[from..]);
        } else {
            pending.drain(..from);
            if pending.is_empty() && pending.capacity() > READ_BUFFER_RETAINED_MAX {
                pending = Vec::new();
            } else if from > 0 {
                pending.shrink_to(SMALL_BUFFER_BYTES_MAX);
            }
            self.pending = pending;
        }

        if let Some(overdraft) = self.over_budget_read.take_if(|_| from > 0) {
            // Count the request as queued first. Otherwise the next one would find the queues empty, and follow at once.
            self.recount_buffer_memory();
            drop(overdraft);
        }

        if self.pending.len() > worker.runner.settings.query_buffer_len_max {
            tracing::warn!(client = self.session.client.id, "closing a client that reached the query buffer limit");
            return BatchEnd::Close;
        }
        turn
    }

    /// Reads more bytes of an incomplete request. The size of the read follows from what the request is known to need.
    fn poll_read_more(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        // Grow the buffer with the bytes received, so that a client cannot allocate memory by only announcing a length.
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

    fn execute(&mut self, worker: &mut Worker, buf: &[u8], from: &mut usize, out: &mut Vec<u8>) -> BatchEnd {
        // Mark the client as awaiting replies. Otherwise, while a script holds up these commands, `standin` could reply
        // `BUSY` to its later requests out of order.
        self.session.client.publish_awaits_replies(true);
        worker.runner.settings.refresh(&self.node.settings);
        self.session.reload_user_if_acl_changed(&worker.runner.settings.users);
        standin::sync_session(&self.node, &mut self.session);
        self.parser.set_limits(self.session.request_limits(&worker.runner.settings));

        let end = if !self.node.cluster.routing.is_clustered() {
            let input = Input { parser: &mut self.parser, buf, from };
            worker.runner.run(&self.node, &mut self.session, input, out, BatchMode::Alone)
        } else if self.node.cluster.guard.may_run_requests(clock::boot_time()) {
            self.check_for_hang_up_if_late();
            take_published_bytes();
            let (end, remote) = EntryNode::new(&self.node, &mut self.session, worker).execute_and_collect_remote(
                &mut self.parser,
                buf,
                from,
                out,
                Instant::now,
            );
            self.remote = remote;
            self.published_bytes += take_published_bytes();
            if self.remote.is_none() {
                self.release_unused_remote_state(worker);
            }
            end
        } else {
            self.parser.restart();
            BatchEnd::Before(DelayReason::Thaw)
        };

        self.has_more = !matches!(end, BatchEnd::Drained | BatchEnd::Close);
        end
    }

    /// Appends the client's push messages to `out`. Returns the reason if the connection must be closed.
    fn drain_mailbox(&mut self, out: &mut Vec<u8>) -> Option<CloseReason> {
        if !self.session.client.mailbox.has_pending() {
            return None;
        }
        self.session.client.mailbox.take(out)
    }

    fn begin_close(&mut self, worker: &mut Worker, reason: CloseReason, out: &[u8]) -> BatchEnd {
        tracing::debug!(client = self.session.client.id, ?reason, "closing a connection");
        self.unsent.append(out, worker.runner.long.as_mut());
        if reason == CloseReason::Shutdown {
            // Still send the replies of the executed commands. The worker waits for that until the shutdown timeout.
            self.is_draining = true;
            return BatchEnd::Close;
        }

        if reason != CloseReason::OutputLimit {
            // Best effort: try once to send the remaining output before closing.
            let _ = self.unsent.send(&self.transport);
        }
        self.unsent.clear();
        BatchEnd::Close
    }

    /// Sends what the socket accepts at once, and keeps the rest: a large one by taking `out`. Returns `false` if the
    /// connection is closed.
    fn send(&mut self, worker: &mut Worker, out: &mut Vec<u8>) -> bool {
        let has_long = worker.runner.long.as_ref().is_some_and(|long| !long.is_empty());
        let must_wait = !self.unsent.is_empty() || self.session.pushes.is_withdrawing;
        if must_wait || has_long {
            self.unsent.append(out, worker.runner.long.as_mut());
        }
        if must_wait {
            return true;
        }

        let sent = if has_long { self.unsent.send(&self.transport) } else { self.transport.try_write(out) };
        let sent = match sent {
            Ok(sent) => sent,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
            Err(_) => return false,
        };
        self.count_sent(worker, sent);

        match if has_long { 0 } else { out.len() - sent } {
            0 => {}
            1..REPLY_BUFFER_RETAINED_MAX => self.unsent.extend(&out[sent..]),
            _ => self.unsent = Unsent::rest_of(std::mem::take(out), sent),
        }
        true
    }

    fn count_sent(&self, worker: &Worker, sent: usize) {
        worker.runner.tools.stats.writes.add(1);
        worker.runner.tools.stats.bytes_out.add(sent as u64);
        self.session.client.count_sent(sent as u64);
    }

    /// Whether `len` more bytes would exceed the client's output limit. If so, the client is marked for closing, and
    /// the caller must send none of them.
    fn close_if_over_output_limit(&self, worker: &Worker, len: usize) -> bool {
        let client = &self.session.client;
        let limits = &worker.runner.settings.output_limits;
        if self.session.is_plain && limits.normal == OutputLimit::default() {
            return false;
        }
        let long = worker.runner.long.as_ref().map_or(0, |long| long.total_bytes());
        client.mailbox.set_unsent_bytes(self.unsent.len() + len + long);
        client.mailbox.close_if_over_limit(client.output_limit(limits))
    }

    /// Updates the sizes of the buffers for CLIENT LIST and the limits.
    #[inline]
    fn update_buffer_stats(&mut self) {
        self.session.client.mailbox.set_unsent_bytes(self.unsent.len());
        // No need to check `long_arg` and `incoming`: while either is set, the start of its request is in `pending`.
        if self.counted_bytes > 0
            || self.pending.capacity() > 0
            || !self.unsent.is_empty()
            || self.session.transaction.is_some()
        {
            self.recount_buffer_memory();
        }
    }

    fn recount_buffer_memory(&mut self) {
        let bytes = self.unsent.memory_usage()
            + self.pending.capacity()
            + self.read_ahead.len() * READ_BUF_LEN
            + self.incoming.as_ref().map_or(0, |arg| arg.string.memory_usage())
            + self.long_arg.as_ref().map_or(0, LongArg::memory_usage)
            + self.session.transaction.as_ref().map_or(0, |open| open.bytes());
        if bytes < self.counted_bytes {
            evict_in_steps(&self.node, self.counted_bytes - bytes);
        }
        self.set_charged_buffer_bytes(bytes);

        let client = &self.session.client;
        let long = self.incoming.as_ref().map_or(0, |arg| arg.string.received_len());
        let apart = long + self.read_ahead.len() * READ_BUF_LEN;
        let query = (self.pending.len() + apart, self.pending.capacity() + apart);
        client.note_query_buffer(query.0, query.1);
    }

    /// Reports the size of this connection's buffers to the node's memory accounting. Client buffers do not cause key
    /// eviction. Instead, clients are closed if their buffers together exceed the limit.
    fn set_charged_buffer_bytes(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.counted_bytes, bytes);
        if bytes != before {
            self.node.memory.note_client_buffers_resized(before, bytes);
        }
        if bytes > before && self.node.memory.clients_exceed_limit() {
            housekeeping::enforce_client_memory_limit(&self.node, Some(&self.session.client));
        }
    }

    /// Removes the client's state at other nodes and in the store.
    fn release_client_state(&mut self, worker: &mut Worker) {
        // A multiplexed connection lasts as long as its process. Other clients may load, and FILL on a new connection.
        if self.session.modes.is_shared {
            self.node.store.end_leases_of(self.session.client.id);
            worker.links.end_leases_of(self.session.client.id);
        }
        if self.session.remote.is_held {
            worker.links.release_client_state(self.session.client.id);
        }
        forget_watch(&mut self.session, &mut self.node.keyspace());
    }
}

impl Drop for Connection {
    /// Removes all registrations of the connection. As a destructor it also runs after a panic, so that the connection
    /// does not count against `maxclients` for ever.
    fn drop(&mut self) {
        self.pending = Vec::new();
        self.read_ahead = VecDeque::new();
        self.incoming = None;
        self.long_arg = None;
        self.unsent = Unsent::default();
        self.session.transaction = None;
        self.set_charged_buffer_bytes(0);
        self.session.client.end_remote_wait();
        self.session.client.mailbox.mark_disconnected();
        standin::unregister_connection(&self.session.client);
        self.session.unregister(&self.node.hub);
        self.node.clients.remove(self.session.client.id);
    }
}

#[cfg(test)]
mod tests {
    use rondache_config::settings::Settings;
    use rondache_node::session::caller::PortKind;
    use rondache_protocol::time::BootTime;

    use super::*;

    #[tokio::test]
    async fn connection_is_unregistered_after_a_panic() {
        let node = Node::new(Settings::default());
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        client.set_nonblocking(true).unwrap();
        let peer = client.local_addr().ok();
        let accepted = Accepted {
            socket: client.into(),
            peer,
            purpose: PortKind::Main,
            uses_tls: false,
            waiting_since: BootTime::ZERO,
        };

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
