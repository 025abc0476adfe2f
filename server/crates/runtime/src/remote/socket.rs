//! The tasks behind a worker's links: one for the socket of each link, and one timer for all waiting batches.

use std::{
    cell::Cell,
    io,
    os::fd::AsFd,
    pin::Pin,
    sync::{Arc, Weak},
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use rondache_commands::executor::room::evict_in_steps;
use rondache_memory::budget::{InFlightCharge, MEDIUM_REQUEST_BYTES_MAX};
use rondache_node::Node;
use rondache_peers::{
    bus::{
        credentials::Credentials,
        forwarding::{Dial, DialFuture},
        relay::dial_member,
        stream::BusStream,
    },
    routing::{Peer, PeerIndex},
};
use rondache_protocol::bus::{
    forward::{Invalidation, Reply, kind},
    frame::{self, Frame, Header, SkippedFrame},
    hello::Purpose,
};
use rondache_request::{encode::FRAME_LEN_MAX, error::CommandError};
use rustix::{
    io::Errno,
    net::{RecvFlags, recv},
};
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{
    links::Links,
    worker::{Worker, with_worker},
};

/// Timeout for connecting, the handshake included. `Credentials::extend_timeout` applies.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1000);

/// The largest number of socket reads in a row before other tasks of the worker run.
const READS_BEFORE_YIELD: usize = 8;

/// Starts the tasks that the worker's links need.
pub(crate) fn spawn_link_tasks(node: &Arc<Node>, worker: &mut Worker) {
    for peer in worker.links.take_peers_needing_task() {
        tokio::spawn(run_peer_link(node.clone(), peer));
    }
    if !std::mem::replace(&mut worker.links.has_timer, true) {
        tokio::spawn(run_timer(node.clone()));
    }
}

/// Connects to a peer and sends the worker's queue to it until the connection ends. Requests without a reply then go
/// back to their batches.
async fn run_peer_link(node: Arc<Node>, peer: PeerIndex) {
    if let Err(error) = connect_and_serve(&node, peer).await {
        tracing::debug!(%error, peer = peer.0, "a link to another node ended");
    }
    if with_worker(|worker| worker.links.on_link_lost(peer, Instant::now())) {
        // The link carried invalidations for client-side caching, and some may be lost. So invalidate the clients'
        // caches.
        node.hub.tracking.invalidate_after_missed_changes();
    }
}

/// Opens a connection to a peer, where [`owner`](super::owner) serves it.
pub(super) async fn connect(node: &Node, peer: PeerIndex) -> io::Result<BusStream> {
    let known = node.cluster.routing.peer(peer).ok_or(io::ErrorKind::NotFound)?;
    let stream = node.cluster.forwarding.dialler().dial(known).await?;
    reset_on_close(stream.socket())?;
    Ok(stream)
}

async fn connect_and_serve(node: &Arc<Node>, peer: PeerIndex) -> io::Result<()> {
    // A frozen peer can be declared dead during the handshake. Its requests then go to the next owner at once.
    let peer_is_dead = std::future::poll_fn(|cx| {
        if with_worker(|worker| worker.links.register_link_waker(peer, cx.waker())) {
            Poll::Pending
        } else {
            Poll::Ready(())
        }
    });
    let stream = tokio::select! {
        stream = connect(node, peer) => stream?,
        () = peer_is_dead => return Err(io::ErrorKind::HostUnreachable.into()),
    };

    let mut socket =
        Socket { node: node.clone(), peer, stream, inbox: FrameReassembler::new(node), has_yielded: false };
    loop {
        std::future::poll_fn(|cx| with_worker(|worker| socket.poll(cx, worker))).await?;
        tokio::task::yield_now().await;
    }
}

/// Closes with RST, so that the kernel drops what the peer has not received. Otherwise it would retry for minutes, and
/// after a partition has healed the peer would execute a request long after it was sent to another node.
fn reset_on_close(stream: &impl AsFd) -> io::Result<()> {
    SockRef::from(stream).set_linger(Some(Duration::ZERO))
}

/// Whether bytes, or the end of the connection, wait in a socket. This asks the kernel, because the runtime's readiness
/// is outdated after a thread was held up.
pub(crate) fn has_input(socket: &impl AsFd) -> bool {
    !matches!(recv(socket, &mut [0_u8], RecvFlags::PEEK | RecvFlags::DONTWAIT), Err(Errno::AGAIN))
}

struct Socket {
    node: Arc<Node>,
    peer: PeerIndex,
    stream: BusStream,
    inbox: FrameReassembler,
    /// Whether the queued frames have already waited for further ones.
    has_yielded: bool,
}

impl Socket {
    /// Handles received frames, then sends what is queued. Returns an error if the link must end.
    ///
    /// A write wakes the peer, which costs more than a request. So if several batches wait, this first returns `Ok`:
    /// the worker must read its ready sockets once more, and their requests join the write.
    fn poll(&mut self, cx: &mut Context<'_>, worker: &mut Worker) -> Poll<io::Result<()>> {
        let node = &self.node;
        let peer = self.peer;

        let mut reads = 0;
        let mut now = None;
        loop {
            let links = &mut worker.links;
            let scratch = &mut worker.read_buf;
            let read = self.inbox.poll_read(cx, &mut self.stream, scratch, |frame| {
                handle_owner_frame(node, links, peer, frame, *now.get_or_insert_with(Instant::now))
            });
            match read {
                Poll::Pending => break,
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                Poll::Ready(Ok(())) => node.hub.tracking.flush_bcast_invalidations(),
            }

            reads += 1;
            if reads == READS_BEFORE_YIELD {
                cx.waker().wake_by_ref();
                break;
            }
        }

        self.has_yielded =
            !self.has_yielded && worker.links.waiting_batch_count() > 1 && !worker.links.queued(peer).is_empty();
        if self.has_yielded {
            return Poll::Ready(Ok(()));
        }

        loop {
            let queued = worker.links.queued(peer);
            if queued.is_empty() {
                break;
            }
            match Pin::new(&mut self.stream).poll_write(cx, queued) {
                Poll::Pending => break,
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                Poll::Ready(Ok(0)) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Poll::Ready(Ok(len)) => worker.links.consume_sent_bytes(peer, len),
            }
        }

        if !worker.links.queued(peer).is_empty() || worker.links.has_counted_memory() {
            worker.links.count_memory(&node.memory);
        }
        if let Poll::Ready(Err(error)) = Pin::new(&mut self.stream).poll_flush(cx) {
            return Poll::Ready(Err(error));
        }

        if worker.links.register_link_waker(peer, cx.waker()) {
            Poll::Pending
        } else {
            Poll::Ready(Err(io::ErrorKind::HostUnreachable.into()))
        }
    }
}

/// Handles a frame from a peer.
///
/// # Errors
/// The frame is invalid, and the link must end.
pub fn handle_owner_frame(
    node: &Arc<Node>,
    links: &mut Links,
    peer: PeerIndex,
    frame: Frame<'_>,
    now: Instant,
) -> io::Result<()> {
    match frame.kind {
        kind::REPLY => links.on_reply_frame(peer, frame.payload, now).map_err(io::Error::other),
        kind::WRITTEN => links.on_write_positions_frame(frame.payload).map_err(io::Error::other),
        kind::REWRITTEN => links.on_rewritten_request_frame(peer, frame.payload).map_err(io::Error::other),
        kind::TURN => links.on_queue_position_frame(frame.payload).map_err(io::Error::other),
        kind::INVALIDATE => {
            let tracking = &node.hub.tracking;
            match Invalidation::decode(frame.payload).map_err(io::Error::other)? {
                Invalidation::Key(writer, key) => tracking.invalidate_remote_change(writer, key),
                Invalidation::ReadBy(reader, key) => _ = tracking.record_read_if_local_client(reader, key),
                Invalidation::All => tracking.invalidate_after_remote_flush(),
                // The peer reports changes only from now on, so invalidate the values that clients have cached before.
                Invalidation::Begun => tracking.invalidate_after_missed_changes(),
            }
            Ok(())
        }
        // Ignore unknown frames, which a newer peer may send.
        _ => Ok(()),
    }
}

/// A buffer for an incomplete frame shrinks to this size once the frame is complete.
const FRAME_BUFFER_RETAINED_MAX: usize = 256 * 1024;

thread_local! {
    /// A spare buffer for incomplete frames, shared by the thread's links. There may be too many links to keep one
    /// each.
    static SPARE_FRAME_BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// The bounds of the read size for the rest of an incomplete frame. The size grows with the bytes received, because the
/// announced length cannot be trusted.
const READ_SIZE_MIN: usize = 64 * 1024;
const READ_SIZE_MAX: usize = 1024 * 1024;

/// The received part of an incomplete frame.
pub(super) struct FrameReassembler {
    pending: Vec<u8>,
    /// A reply frame for which there is no memory. `pending` has the payload that replaces it.
    skipped: Option<SkippedFrame>,
    charge: InFlightCharge,
    node: Arc<Node>,
}

impl FrameReassembler {
    pub(super) fn new(node: &Arc<Node>) -> Self {
        Self { pending: Vec::new(), skipped: None, charge: node.memory.charge(0), node: node.clone() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Reads once and passes the complete frames to `each`. Most reads go into `scratch`, and bytes are copied only if
    /// a frame is incomplete.
    pub(super) fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        stream: &mut BusStream,
        scratch: &mut [u8],
        mut each: impl FnMut(Frame<'_>) -> io::Result<()>,
    ) -> Poll<io::Result<()>> {
        if self.pending.is_empty() {
            let len = ready!(poll_read_some(cx, stream, scratch))?;
            let bytes = scratch.get(..len).unwrap_or_default();
            let used = for_each_complete_frame(bytes, each)?;
            if used < len {
                self.pending = SPARE_FRAME_BUFFER.take();
                self.pending.extend_from_slice(&bytes[used..]);
            }
            return Poll::Ready(Ok(()));
        }

        if let Some(skipped) = &mut self.skipped {
            let room = skipped.missing_len.min(scratch.len());
            let len = ready!(poll_read_some(cx, stream, &mut scratch[..room]))?;
            skipped.skip(&scratch[..len]).map_err(io::Error::other)?;
            if self.skipped.take_if(|skipped| skipped.missing_len == 0).is_some() {
                each(Frame { kind: kind::REPLY, flags: 0, payload: &std::mem::take(&mut self.pending) })?;
            }
            return Poll::Ready(Ok(()));
        }

        let before = self.pending.len();
        self.pending.resize(before + before.clamp(READ_SIZE_MIN, READ_SIZE_MAX), 0);
        self.charge.set_if_large(self.pending.capacity());
        let read = poll_read_some(cx, stream, self.pending.get_mut(before..).unwrap_or_default());
        let len = if let Poll::Ready(Ok(len)) = &read { *len } else { 0 };
        self.pending.truncate(before + len);
        ready!(read)?;

        let used = for_each_complete_frame(&self.pending, each)?;
        self.pending.drain(..used);
        if used > 0 {
            self.pending.shrink_to(FRAME_BUFFER_RETAINED_MAX);
            evict_in_steps(&self.node, used);
            self.charge.set_if_large(self.pending.capacity());
        }

        if self.pending.is_empty() {
            SPARE_FRAME_BUFFER.set(std::mem::take(&mut self.pending));
        } else if self.pending.len() > MEDIUM_REQUEST_BYTES_MAX {
            self.skipped = self.skip_reply_without_room();
        }
        Poll::Ready(Ok(()))
    }

    /// Gives up an incomplete reply frame unless its rest and one copy of it fit into the container. An owner limits a
    /// reply only by its own memory, and all owners may reply at once.
    #[cold]
    fn skip_reply_without_room(&mut self) -> Option<SkippedFrame> {
        let (header, beginning) = self.pending.split_first_chunk()?;
        let header = Header::decode(header, FRAME_LEN_MAX).ok()?;

        // Other buffers may be copied at the same moment: the batch's earlier replies move when this one is appended.
        let memory = &self.node.memory;
        let others = (memory.in_flight_bytes() as usize).saturating_sub(self.charge.bytes());
        let needed = 2 * header.len - beginning.len() + others.min(memory.buffer_len_max());
        if header.kind != kind::REPLY || memory.has_container_room_for(needed) {
            return None;
        }

        let mut skipped = SkippedFrame::new(header);
        skipped.skip(beginning).ok()?;
        self.pending = Reply::complete_with(beginning, format!("-{}\r\n", CommandError::ReplyTooLarge).as_bytes())?;
        self.charge.set(0);
        Some(skipped)
    }
}

fn poll_read_some(cx: &mut Context<'_>, stream: &mut BusStream, buf: &mut [u8]) -> Poll<io::Result<usize>> {
    let mut buf = ReadBuf::new(buf);
    ready!(Pin::new(stream).poll_read(cx, &mut buf))?;
    let len = buf.filled().len();
    Poll::Ready(if len == 0 { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(len) })
}

/// Passes the complete frames to `each`. Returns the number of their bytes.
///
/// # Errors
/// The bytes are not a frame, or `each` rejects it.
pub fn for_each_complete_frame(bytes: &[u8], mut each: impl FnMut(Frame<'_>) -> io::Result<()>) -> io::Result<usize> {
    let mut used = 0;
    while let Some((frame, len)) =
        frame::decode(bytes.get(used..).unwrap_or_default(), FRAME_LEN_MAX).map_err(io::Error::other)?
    {
        each(frame)?;
        used += len;
    }
    Ok(used)
}

/// Wakes waiting batches at their deadlines, after their pauses, and when the routes of their slots have changed. Runs
/// as long as its worker.
async fn run_timer(node: Arc<Node>) {
    let routing = &node.cluster.routing;
    let earlier_tick = with_worker(|worker| worker.links.early_tick_notifier());
    let mut ticks = node.activity.ticks(super::links::TICK_IDLE);

    loop {
        let seen = routing.change_count();
        let next_tick = with_worker(|worker| {
            worker.links.tick(routing, Instant::now());
            worker.links.count_memory(&node.memory);
            worker.links.flush_merged_read_stats(&node.store, &worker.runner.tools.stats);
            spawn_link_tasks(&node, worker);
            worker.links.next_tick()
        });

        let is_idle = node.activity.is_idle() && with_worker(|worker| worker.links.waiting_batch_count() == 0);
        tokio::select! {
            () = routing.wait_for_change(seen) => {}
            () = earlier_tick.notified() => {}
            () = tokio::time::sleep_until(next_tick.into()), if !is_idle => {}
            () = ticks.tick(), if is_idle => {}
        }
    }
}

/// Connects with the handshake of the bus: both sides prove that they know the cluster's secret, and the peer proves
/// its identity.
#[derive(Clone, Debug)]
pub(crate) struct BusDial {
    /// This node's credentials for every handshake.
    pub(crate) credentials: Arc<Credentials>,
    /// Provides the addresses of other members, through which a peer may be reached. Weak, because the node holds this
    /// value.
    pub node: Weak<Node>,
}

impl Dial for BusDial {
    fn dial(&self, peer: Peer) -> DialFuture {
        let credentials = self.credentials.clone();
        let node = self.node.upgrade();
        let others = node.map(|node| node.cluster.routing.bus_addrs_except(&peer.identity)).unwrap_or_default();
        Box::pin(async move {
            let dialling = dial_member(peer.addrs.bus, &credentials, Purpose::Forward, peer.identity, others);
            let dialled = tokio::time::timeout(credentials.extend_timeout(CONNECT_TIMEOUT), dialling).await?;
            let (stream, _) = dialled.map_err(io::Error::other)?;
            Ok(stream)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::{
        io::{ErrorKind, Read},
        net::{TcpListener, TcpStream},
    };

    use super::*;

    #[test]
    fn closed_link_drops_undelivered_bytes() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let link = TcpStream::connect(listener.local_addr().expect("an address")).expect("a connection");
        let (mut peer, _) = listener.accept().expect("the same connection");
        reset_on_close(&link).expect("a socket's option");
        drop(link);
        let end = peer.read(&mut [0]).expect_err("no orderly end, for which the kernel would go on trying");
        assert_eq!(end.kind(), ErrorKind::ConnectionReset);
    }
}
