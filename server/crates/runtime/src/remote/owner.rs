//! The owner's end of a link: runs the requests that an entry node sends, on this node's store, and replies.
//!
//! Requests can wait at either end of a link while a node is held up, and their clients can give up meanwhile. So if a
//! link was silent during such a time, the owner rejects its requests until it is drained. The entry node sends those
//! that are still wanted again, and no client gets an error for it.

use std::{
    convert::Infallible,
    io,
    net::{Ipv4Addr, SocketAddr},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::{Duration, Instant},
};

use bytes::{Buf, BytesMut};
use hashbrown::HashMap;
use rondache_commands::executor::batch::{BatchEnd, REPLY_FLUSH_THRESHOLD_BYTES};
use rondache_connections::{
    client::{Client, Clients},
    hub::late::{DeferredFrameQueue, write_invalidation},
};
use rondache_memory::budget::InFlightCharge;
use rondache_node::{
    Node,
    session::{Session, Watch, caller::Caller, transaction::end_watch},
    state::blocked::BlockedHandle,
};
use rondache_peers::{
    bus::stream::{BusStream, DetachedStream},
    routing::PeerIndex,
};
use rondache_protocol::{
    bus::{
        forward::{
            self, ChannelKind, ForwardFrame, Invalidation, Preface, Publish, ReplyEncoder, RequestGroup,
            RequestOptions, Status, kind,
        },
        frame::{self, Frame},
    },
    time::{BootTime, UnixTime},
};
use rondache_request::encode::FRAME_LEN_MAX;
use rondache_store::waiters::Ticket;
use rondache_system::clock;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::AsyncWrite;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{
    late,
    socket::{FrameReassembler, handle_owner_frame, has_input},
    worker::{Worker, with_worker},
};

/// The idle time before TCP keepalive probes start. They detect a peer that closed the link while the network was down.
const KEEPALIVE: Duration = Duration::from_secs(30);

/// Once the replies to one socket read reach this size, the remaining frames are rejected, and the entry node sends
/// them again.
const REPLY_BYTES_PER_READ_MAX: usize = 4 * 1024 * 1024;

/// After a longer silence, a link's requests may have waited for long. This is far more than the pause before a retry.
const USUAL_SILENCE_MS_MAX: u64 = 1_000;

/// The time slice for delivering published messages, after which other tasks run.
const PUBLISH_TIME_SLICE: Duration = Duration::from_micros(500);

/// A connection over which another node sends requests. Dropped with its socket.
pub(crate) struct PeerConnection {
    stream: BusStream,
    inbox: FrameReassembler,
    serving: LinkServer,
    /// Replies that the socket has not taken yet. While there are any, nothing more is read.
    unsent: BytesMut,
    /// Pub/sub messages from the last socket read that are not delivered yet. While there are any, nothing more is
    /// read.
    published: Vec<Box<[u8]>>,
    charge: InFlightCharge,
}

/// The state that the requests of a link run with. It knows only frames, no sockets.
pub struct LinkServer {
    node: Arc<Node>,
    /// The shared session for requests that need no state of their client.
    session: Session,
    /// The keys that clients watch at this node, by the clients' ids.
    ///
    /// Bound: the entry node's clients that watch keys, which `maxclients` limits.
    watches: HashMap<u64, Watch>,
    /// The handle of the current frame's request, if that request has blocked.
    blocked: Option<BlockedHandle>,
    /// The blocked commands, by the client's id. Each has a guard that ends its wait when dropped.
    waiting: HashMap<u64, (DropGuard, Ticket)>,
    /// The queue for invalidations and delayed replies.
    pub late: Arc<DeferredFrameQueue>,
    /// When the last frame with requests was handled. 0: there was none.
    last_frame_at: BootTime,
    /// Whether requests are rejected until [`Self::note_drained`].
    may_have_backlog: bool,
}

impl PeerConnection {
    pub(crate) fn new(stream: DetachedStream, node: &Arc<Node>) -> io::Result<Self> {
        let stream = stream.attach()?;
        let socket = stream.socket();
        let keepalive = TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE / 3).with_retries(3);
        SockRef::from(socket).set_tcp_keepalive(&keepalive)?;

        let client = node.clients.create_unregistered(socket.peer_addr()?, socket.local_addr()?, clock::unix_time());
        Ok(Self {
            stream,
            inbox: FrameReassembler::new(node),
            serving: LinkServer::new(node, client),
            unsent: BytesMut::new(),
            published: Vec::new(),
            charge: node.memory.charge(0),
        })
    }

    /// Serves the peer until either side ends the connection.
    pub(crate) async fn run(mut self) {
        let Err(error) = self.serve().await;
        self.serving.node.hub.tracking.remove_subscribed_node(&self.serving.late);
        self.serving.node.hub.announcements.remove_link(&self.serving.late);
        for client in Vec::from_iter(self.serving.waiting.keys().chain(self.serving.watches.keys()).copied()) {
            self.serving.release(client);
        }
        if error.kind() != io::ErrorKind::UnexpectedEof {
            tracing::debug!(%error, "a link from another node ended");
        }
    }

    async fn serve(&mut self) -> io::Result<Infallible> {
        loop {
            let mut began = std::future::poll_fn(|cx| with_worker(|worker| self.poll(cx, worker))).await?;
            for message in std::mem::take(&mut self.published) {
                if began.elapsed() >= PUBLISH_TIME_SLICE {
                    tokio::task::yield_now().await;
                    began = Instant::now();
                }
                deliver_published_message(&self.serving.node, &message)?;
            }
            self.charge.set_if_large(self.unsent.capacity());
            tokio::task::yield_now().await;
        }
    }

    /// Runs the requests that have arrived, and replies with one write. Returns `Ready` if the link has failed, or if
    /// published messages have arrived: then with the start of their time slice.
    fn poll(&mut self, cx: &mut Context<'_>, worker: &mut Worker) -> Poll<io::Result<Instant>> {
        let mut scratch = std::mem::take(&mut worker.read_buf);
        let mut out = std::mem::take(&mut worker.out);
        out.clear();
        let end = self.poll_with(cx, worker, &mut scratch, &mut out);
        if out.capacity() > REPLY_BYTES_PER_READ_MAX {
            out = Vec::new();
            self.serving.node.memory.note_reply_buffer_size(0);
        }
        worker.read_buf = scratch;
        worker.out = out;
        end
    }

    fn poll_with(
        &mut self,
        cx: &mut Context<'_>,
        worker: &mut Worker,
        scratch: &mut [u8],
        out: &mut Vec<u8>,
    ) -> Poll<io::Result<Instant>> {
        loop {
            if std::task::ready!(self.poll_send_unsent(cx)).is_err() {
                return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
            }

            let serving = &mut self.serving;
            serving.late.drain_and_register_waker(cx, out);
            let mut slice_began = None;
            let read = self.inbox.poll_read(cx, &mut self.stream, scratch, |frame| {
                if frame.kind != kind::PUBLISH {
                    return serving.handle_frame(worker, frame, out);
                }

                let has_time = slice_began.get_or_insert_with(Instant::now).elapsed() < PUBLISH_TIME_SLICE;
                if has_time && self.published.is_empty() {
                    return deliver_published_message(&serving.node, frame.payload);
                }
                self.published.push(frame.payload.into());
                Ok(())
            });

            let has_drained_backlog = serving.may_have_backlog
                && read.is_pending()
                && self.inbox.is_empty()
                && !has_input(self.stream.socket());
            if has_drained_backlog {
                serving.note_drained();
            }

            match read {
                Poll::Pending if out.is_empty() => return Poll::Pending,
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                Poll::Pending | Poll::Ready(Ok(())) => {}
            }

            serving.node.hub.tracking.flush_bcast_invalidations();
            if !out.is_empty() {
                let sent = match Pin::new(&mut self.stream).poll_write(cx, out) {
                    Poll::Ready(sent) => sent?,
                    Poll::Pending => 0,
                };
                self.unsent.extend_from_slice(out.get(sent..).unwrap_or_default());
                self.charge.set_if_large(self.unsent.capacity());
                out.clear();
            }

            if let Some(began) = slice_began {
                // Charge only the first message to the memory budget. The later ones are small, because they all fitted
                // into one socket read.
                self.charge
                    .set_if_large(self.unsent.capacity() + self.published.first().map_or(0, |first| first.len()));
                return Poll::Ready(Ok(began));
            }
        }
    }

    fn poll_send_unsent(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.unsent.is_empty() {
            return Pin::new(&mut self.stream).poll_flush(cx);
        }

        while !self.unsent.is_empty() {
            let sent = std::task::ready!(Pin::new(&mut self.stream).poll_write(cx, &self.unsent))?;
            if sent == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.unsent.advance(sent);
        }

        self.unsent = BytesMut::new();
        self.charge.set(0);
        Pin::new(&mut self.stream).poll_flush(cx)
    }
}

impl LinkServer {
    /// Serves a link that the list of clients shows as `client`.
    pub fn new(node: &Arc<Node>, client: Arc<Client>) -> Self {
        Self {
            node: node.clone(),
            session: Session::new(client, Caller::Link),
            watches: HashMap::new(),
            blocked: None,
            waiting: HashMap::new(),
            late: Arc::default(),
            last_frame_at: BootTime::ZERO,
            may_have_backlog: false,
        }
    }

    /// Records that all bytes which have arrived on the link are handled.
    pub fn note_drained(&mut self) {
        self.may_have_backlog = false;
    }

    /// Records the arrival of a frame with requests, and returns whether they may run.
    fn admit_frame(&mut self) -> bool {
        let guard = &self.node.cluster.guard;
        // If one of the requests stalls the node, the writes behind it are late.
        self.session.input_since = guard.away_until();

        let now = clock::boot_time();
        let is_open = guard.may_run_requests(now);
        let previous_at = std::mem::replace(&mut self.last_frame_at, now);
        let was_silent = now > previous_at + USUAL_SILENCE_MS_MAX;
        self.may_have_backlog |= was_silent && (!is_open || guard.was_disrupted_since(previous_at));

        is_open && !self.may_have_backlog
    }

    /// Handles a frame and appends the replies that are available now.
    ///
    /// # Errors
    /// The frame is invalid, and the link must end.
    pub fn handle_frame(&mut self, worker: &mut Worker, frame: Frame<'_>, out: &mut Vec<u8>) -> io::Result<()> {
        match frame.kind {
            kind::FORWARD => {
                let forward = ForwardFrame::decode(frame.payload).map_err(io::Error::other)?;
                let result = self.run_frame(worker, &forward, out);
                self.session.remote.preface = None;
                result
            }
            kind::PREFACE => {
                self.session.remote.preface = Preface::decode(frame.payload).ok().map(Arc::new);
                Ok(())
            }
            kind::RELEASE => {
                forward::decode_release(frame.payload).map(|id| self.release(id)).map_err(io::Error::other)
            }
            kind::ENDED => forward::decode_release(frame.payload)
                .map(|id| self.node.store.end_leases_of(id))
                .map_err(io::Error::other),
            kind::PUBLISH => deliver_published_message(&self.node, frame.payload),
            kind::ASK_COUNTS => {
                self.node.hub.announcements.on_asked(&self.late);
                Ok(())
            }
            kind::TRACK => {
                let tracking = &self.node.hub.tracking;
                if forward::decode_track(frame.payload).map_err(io::Error::other)? {
                    tracking.add_subscribed_node(&self.late);
                    // Confirm the start of change reports only after registering, so that no later change goes
                    // unreported.
                    write_invalidation(Invalidation::Begun, out);
                } else {
                    tracking.remove_subscribed_node(&self.late);
                }
                Ok(())
            }
            kind::UNBLOCK => {
                let (client, with_error) = forward::decode_unblock(frame.payload).map_err(io::Error::other)?;
                self.node.blocked.unblock(&self.node.stats, client, with_error);
                Ok(())
            }
            // Ignore unknown frames, which a newer peer may send.
            _ => Ok(()),
        }
    }

    fn run_frame(&mut self, worker: &mut Worker, forward: &ForwardFrame<'_>, out: &mut Vec<u8>) -> io::Result<()> {
        let count = forward.reply_count().map_err(io::Error::other)?;
        worker.runner.settings.refresh(&self.node.settings);
        worker.runner.tools.scratch.clear();
        if !self.admit_frame() || out.len() > REPLY_BYTES_PER_READ_MAX {
            return reply_retry_later(forward.id, count, out);
        }

        let start = out.len();
        let begun = frame::begin(out, kind::REPLY, 0);
        let mut encoder = ReplyEncoder::begin(out, forward.id, count);
        let full_at = out.len() + REPLY_FLUSH_THRESHOLD_BYTES;
        for group in forward.groups() {
            let group = group.map_err(io::Error::other)?;
            if !self.run_group(worker, &group, full_at, &mut encoder, out)? {
                if let Some(blocked) = self.blocked.take() {
                    if count == 1 {
                        out.truncate(start);
                        late::append_blocked_state_frames(forward.id, &blocked, out);
                        self.spawn_reply_when_unblocked(forward.id, &group.request_options, blocked);
                        return Ok(());
                    }
                    // Cancel the blocked request: it is invalid, because a blocking request must be alone in its frame.
                    blocked.abandon(&self.node);
                }
                break;
            }
        }
        encoder.finish(out, Status::Later);

        let mut written = Vec::new();
        late::append_write_positions_frame(forward.id, &worker.runner.tools.scratch.written, &mut written);
        if !worker.runner.tools.scratch.unacked.is_empty() && out.len() - start <= FRAME_LEN_MAX {
            let payload = out.split_off(start + frame::HEADER_LEN);
            out.truncate(start);
            out.append(&mut written);
            let unacked = std::mem::take(&mut worker.runner.tools.scratch.unacked);
            tokio::spawn(late::reply_after_replica_acks(self.node.clone(), payload, unacked, self.late.clone()));
            return Ok(());
        }

        if frame::finish(out, begun, FRAME_LEN_MAX).is_err() {
            return write_reply_too_long_errors(forward.id, count, out);
        }
        if !written.is_empty() {
            // Send the write positions before the replies, because the entry node may finish the batch as soon as it
            // has the replies.
            out.splice(start..start, written);
        }
        Ok(())
    }

    /// Ends a client's blocked command and its watch.
    fn release(&mut self, client: u64) {
        let waiting = self.waiting.remove(&client);
        self.cancel_blocked_client(waiting);
        self.watches.remove(&client).into_iter().for_each(|watch| end_watch(watch, &mut self.node.keyspace()));
    }

    fn cancel_blocked_client(&self, waiting: Option<(DropGuard, Ticket)>) {
        if let Some((_, ticket)) = waiting {
            // Unblock immediately. Otherwise the link's next request could push an element, and the abandoned command
            // would pop it.
            self.node.blocked.unblock_ticket(&self.node.stats, ticket, true);
        }
    }

    /// Spawns a task that replies to frame `id` when its blocked request ends. Such a frame has only that request.
    fn spawn_reply_when_unblocked(&mut self, id: u64, request_options: &RequestOptions, blocked: BlockedHandle) {
        let ended = CancellationToken::new();
        // Register the wait so that it can be cancelled. A read that waits for a load has no client id, and ends soon
        // anyway.
        if request_options.client != 0 {
            let before = self.waiting.insert(request_options.client, (ended.clone().drop_guard(), blocked.ticket));
            self.cancel_blocked_client(before);
        }
        tokio::spawn(late::reply_when_unblocked(self.node.clone(), id, blocked, ended, self.late.clone()));
    }

    /// Runs a group of requests. Returns `false` if the rest of the frame must wait.
    fn run_group(
        &mut self,
        worker: &mut Worker,
        group: &RequestGroup<'_>,
        full_at: usize,
        encoder: &mut ReplyEncoder,
        out: &mut Vec<u8>,
    ) -> io::Result<bool> {
        let request_options = &group.request_options;
        if request_options.is_unit && out.len() >= full_at {
            return Ok(false);
        }

        let client = request_options.client;
        let mut own = None;
        let mut held = None;
        let session = if client == 0 {
            self.session.adopt_request_options(request_options);
            self.session.login.user = None;
            &mut self.session
        } else {
            held = self.watches.remove(&client);
            let own =
                own.insert(Session::for_request(Clients::of_other_node(client, &self.session.client), request_options));
            own.input_since = self.session.input_since;
            own.remote.preface.clone_from(&self.session.remote.preface);
            own
        };

        let unacked_before = worker.runner.tools.scratch.unacked.len();
        let end = worker.run_group(&self.node, (session, &mut held), group, (out, full_at));
        if let Some(watch) = held {
            self.watches.insert(client, watch);
        }

        // Convert each unacknowledged write's request index from within this group to within the whole frame.
        for write in &mut worker.runner.tools.scratch.unacked[unacked_before..] {
            let nth = if group.request_options.is_unit { 0 } else { write.nth.unwrap_or(0) };
            write.nth = Some(encoder.reply_count() + nth);
        }

        encoder.end_replies(out, &worker.ends);
        match end {
            BatchEnd::Close => return Err(io::Error::other("a peer's requests are malformed")),
            BatchEnd::Blocked(blocked) => self.blocked = Some(blocked),
            BatchEnd::Before(_) => return Ok(false),
            BatchEnd::Drained | BatchEnd::Flush => {}
        }
        Ok(worker.ends.len() == usize::from(group.count))
    }
}

/// Sends a message that was published at another node to this node's subscribers.
fn deliver_published_message(node: &Node, payload: &[u8]) -> io::Result<()> {
    let Publish { kind, channel, message } = Publish::decode(payload).map_err(io::Error::other)?;
    let channels = &node.hub.channels;
    match kind {
        ChannelKind::Plain => channels.publish(channel, message),
        ChannelKind::Shard => channels.publish_to_shard_channel(channel, message),
        ChannelKind::Event => channels.publish_event_of_peer(channel, message),
    };
    Ok(())
}

/// Replies that nothing was run. The entry node sends the requests again after a pause.
fn reply_retry_later(id: u64, count: usize, out: &mut Vec<u8>) -> io::Result<()> {
    let begun = frame::begin(out, kind::REPLY, 0);
    ReplyEncoder::begin(out, id, count).finish(out, Status::Later);
    frame::finish(out, begun, FRAME_LEN_MAX).map_err(io::Error::other)
}

/// Appends a reply frame with an error for each request, because the real replies do not fit into a frame.
fn write_reply_too_long_errors(id: u64, count: usize, out: &mut Vec<u8>) -> io::Result<()> {
    let begun = frame::begin(out, kind::REPLY, 0);
    let mut encoder = ReplyEncoder::begin(out, id, count);
    for _ in 0..count {
        out.extend_from_slice(b"-ERR the reply is too long to be sent between nodes\r\n");
        encoder.end_reply(out, Status::Done);
    }
    encoder.finish(out, Status::Done);
    frame::finish(out, begun, FRAME_LEN_MAX).map_err(io::Error::other)
}

/// One end of a link without a socket, to which tests and fuzz targets can pass arbitrary frames.
pub struct SocketlessLink {
    node: Arc<Node>,
    worker: Worker,
    serving: LinkServer,
}

impl SocketlessLink {
    /// A link without any traffic yet.
    pub fn new(node: &Arc<Node>) -> Self {
        let nowhere = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let client = node.clients.create_unregistered(nowhere, nowhere, UnixTime::ZERO);
        Self { node: node.clone(), worker: Worker::without_sockets(node), serving: LinkServer::new(node, client) }
    }

    /// Handles a frame with requests for this node's slots. Returns the frames that it sends back.
    ///
    /// # Errors
    /// The frame is invalid, and the link must end.
    pub fn handle_request_frame(&mut self, kind: u8, payload: &[u8]) -> io::Result<Vec<u8>> {
        let mut out = Vec::new();
        self.serving.handle_frame(&mut self.worker, Frame { kind, flags: 0, payload }, &mut out)?;
        Ok(out)
    }

    /// Handles a frame with replies to requests of this node's clients.
    ///
    /// # Errors
    /// The frame is invalid, and the link must end.
    pub fn handle_reply_frame(&mut self, kind: u8, payload: &[u8]) -> io::Result<()> {
        let frame = Frame { kind, flags: 0, payload };
        handle_owner_frame(&self.node, &mut self.worker.links, PeerIndex(0), frame, Instant::now())
    }
}

#[cfg(test)]
mod tests {
    use rondache_config::settings::Settings;
    use rondache_protocol::bus::forward::{ForwardEncoder, Reply};

    use super::*;

    /// Sends one request to a node as another node would. Returns the status and the length of the reply.
    fn send_forwarded_request(node: &Arc<Node>, request_options: RequestOptions, request: &[u8]) -> (Status, usize) {
        let addr = std::net::SocketAddr::from(([127, 0, 0, 1], 1));
        let mut serving = LinkServer::new(node, node.clients.create_unregistered(addr, addr, UnixTime::ZERO));
        let mut payload = Vec::new();
        let mut out = Vec::new();
        let mut encoder = ForwardEncoder::begin(&mut payload, 1, 2);
        encoder.push_request(&mut payload, request_options, 3, request);
        encoder.finish(&mut payload);
        let frame = Frame { kind: kind::FORWARD, flags: 0, payload: &payload };
        serving.handle_frame(&mut Worker::without_sockets(node), frame, &mut out).unwrap();
        let (reply, _) = frame::decode(&out, FRAME_LEN_MAX).unwrap().unwrap();
        Reply::decode(reply.payload).unwrap().statuses_and_lens().next().unwrap()
    }

    #[tokio::test]
    async fn retry_of_a_blocked_pop_gets_the_element_that_its_first_attempt_has_taken() {
        let node = Node::new(Settings::default());
        node.cluster.routing.set_clustered(true);
        node.store.init_slot_states();
        node.store.set_records_effects(true);
        let mut wire = SocketlessLink::new(&node);

        let mut send = |number, is_retry, request: &[u8]| {
            let mut payload = Vec::new();
            let mut encoder = ForwardEncoder::begin(&mut payload, number, 2);
            encoder.push_request(
                &mut payload,
                RequestOptions { is_retry, ..RequestOptions::default() },
                number,
                request,
            );
            encoder.finish(&mut payload);
            wire.handle_request_frame(kind::FORWARD, &payload).unwrap()
        };

        let pop = b"*3\r\n$5\r\nBLPOP\r\n$1\r\nq\r\n$1\r\n0\r\n";
        assert_eq!(frame::decode(&send(1, false, pop), FRAME_LEN_MAX).unwrap().unwrap().0.kind, kind::TURN);
        send(2, false, b"*3\r\n$5\r\nRPUSH\r\n$1\r\nq\r\n$3\r\njob\r\n");
        assert!(send(1, true, pop).windows(3).any(|bytes| bytes == b"job"));
    }

    #[test]
    fn retry_that_is_rejected_without_a_quorum_has_an_unknown_outcome() {
        let set: &[u8] = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n";
        let transaction = [b"*1\r\n$5\r\nMULTI\r\n", set, b"*1\r\n$4\r\nEXEC\r\n"].concat();
        let node = Node::new(Settings::default());
        node.cluster.routing.set_refuses_writes(true);

        for (request, is_unit) in [(set, false), (&transaction, true)] {
            let answer = |is_retry| {
                send_forwarded_request(
                    &node,
                    RequestOptions { is_unit, is_retry, ..RequestOptions::default() },
                    request,
                )
            };

            let (status, error_len) = answer(false);
            assert!(status == Status::Done && error_len > 0, "{status:?}");
            assert_eq!(answer(true), (Status::Unknown, 0));
        }
    }
}
