//! Messages for the subscribers of other nodes: PUBLISH, SPUBLISH and keyspace events.
//!
//! ```text
//! any thread ─► queue ─► one task ─┬─► a peer's task ─► its own connection ─► the peer delivers, in turns
//!                                  └─► …
//! ```
//! No request shares these connections, so none waits behind messages. A peer reads only as fast as it delivers, and that
//! slows the publishers. Messages are delivered at most once: those for a peer that cannot be reached are counted as lost.

use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use rondache_connections::hub::broadcasts::{EncodedMessages, QUEUE_BYTES_MAX};
use rondache_memory::budget::InFlightCharge;
use rondache_node::Node;
use rondache_peers::{bus::stream::BusStream, problems, routing::PeerIndex};
use rondache_system::os;
use socket2::SockRef;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::mpsc,
};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{
    socket::{connect, spawn_link_tasks},
    worker::with_worker,
};

/// How often the task checks whether there are other nodes, and the pause after a connection has failed.
const PEER_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A connection breaks if the peer reads nothing for this long. The timeout is long, because a busy peer's TCP window
/// opens only occasionally.
const SEND_STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The size of the socket's send buffer. It is small, because a backlog there would delay every client's messages.
const SEND_BUFFER_BYTES: usize = 256 * 1024;

/// A batch of published messages, shared by the queues of all peers.
struct SharedMessages {
    messages: EncodedMessages,
    node: Arc<Node>,
    _charge: InFlightCharge,
}

impl Drop for SharedMessages {
    fn drop(&mut self) {
        self.node.hub.broadcasts.note_sent(&self.messages);
    }
}

/// An entry in a peer's queue. Its messages count as lost if it is dropped unsent.
struct QueuedMessages {
    parcel: Arc<SharedMessages>,
    queue_bytes: Arc<AtomicUsize>,
    is_sent: bool,
}

impl Drop for QueuedMessages {
    fn drop(&mut self) {
        let SharedMessages { messages, node, .. } = &*self.parcel;
        self.queue_bytes.fetch_sub(messages.frames.len(), Relaxed);
        if !self.is_sent {
            node.hub.broadcasts.count_lost(messages.count);
        }
    }
}

/// The queue to a live peer. Its task ends when this is dropped.
struct PeerQueue {
    /// Bound: [`QUEUE_BYTES_MAX`] and one more batch of messages.
    queue: mpsc::UnboundedSender<QueuedMessages>,
    bytes: Arc<AtomicUsize>,
    _task: DropGuard,
}

impl PeerQueue {
    fn open(node: Arc<Node>, peer: PeerIndex) -> Self {
        let (queue, mut queued) = mpsc::unbounded_channel();
        let task = CancellationToken::new();
        tokio::spawn(task.clone().run_until_cancelled_owned(async move {
            while let Some(first) = queued.recv().await {
                let Err(error) = connect_and_send_queue(&node, peer, first, &mut queued).await else { continue };
                tracing::debug!(%error, peer = peer.0, "published messages cannot be sent to another node");
                while queued.try_recv().is_ok() {}
                tokio::time::sleep(PEER_CHECK_INTERVAL).await;
            }
        }));
        Self { queue, bytes: Arc::default(), _task: task.drop_guard() }
    }

    /// Queues messages for the peer. Returns `false` if the queue is full. They count as lost then.
    fn push(&self, parcel: &Arc<SharedMessages>) -> bool {
        let before = self.bytes.fetch_add(parcel.messages.frames.len(), Relaxed);
        let queued = QueuedMessages { parcel: parcel.clone(), queue_bytes: self.bytes.clone(), is_sent: false };
        before <= QUEUE_BYTES_MAX && self.queue.send(queued).is_ok()
    }
}

/// Sends a peer's queue over one connection, until the connection ends.
async fn connect_and_send_queue(
    node: &Node,
    peer: PeerIndex,
    first: QueuedMessages,
    more: &mut mpsc::UnboundedReceiver<QueuedMessages>,
) -> io::Result<()> {
    // With `SEND_STALL_TIMEOUT`, a broken path would swallow messages for that long. A second connection stays idle
    // and keeps the usual timeouts: it breaks soon if the path does, but not if the peer is only busy.
    let (stream, mut idle) = tokio::try_join!(connect(node, peer), connect(node, peer))?;
    tokio::select! {
        sent = send_queue(stream, first, more) => sent,
        _ = idle.read_u8() => Ok(()),
    }
}

async fn send_queue(
    mut stream: BusStream,
    first: QueuedMessages,
    more: &mut mpsc::UnboundedReceiver<QueuedMessages>,
) -> io::Result<()> {
    let socket = SockRef::from(stream.socket());
    os::set_user_timeout(&socket, SEND_STALL_TIMEOUT).and(socket.set_send_buffer_size(SEND_BUFFER_BYTES))?;

    let mut next = Some(first);
    while let Some(mut queued) = next {
        stream.write_all(&queued.parcel.messages.frames).await?;
        stream.flush().await?;
        queued.is_sent = true;
        drop(queued);

        next = tokio::select! {
            biased;
            // The peer never sends on this connection, so a completed read means that it was closed.
            _ = stream.read_u8() => None,
            next = more.recv() => next,
        };
    }
    Ok(())
}

/// Sends published messages to all live peers. While clients use tracking, also asks the peers to report changes of
/// their keys. Runs as long as its worker.
pub(crate) async fn run(node: Arc<Node>) {
    let broadcasts = &node.hub.broadcasts;
    let tracking = &node.hub.tracking;
    let mut was_tracking = false;
    let mut outlets = BTreeMap::<u16, PeerQueue>::new();
    let mut ticks = node.activity.ticks(PEER_CHECK_INTERVAL);

    loop {
        tokio::select! {
            () = broadcasts.wait_for_message() => {}
            () = tracking.wait_tracking_enabled() => {}
            () = ticks.tick() => {}
        }

        broadcasts.set_has_peers(node.cluster.routing.is_clustered());
        let messages = broadcasts.take();
        let tracks = tracking.client_count() > 0;
        let peers = node.cluster.routing.peers();
        let is_live = |index: &u16| peers.get(usize::from(*index)).is_some_and(|peer| !peer.is_dead);
        let live = || (0..peers.len() as u16).filter(is_live).map(PeerIndex);
        outlets.retain(|index, _| is_live(index));

        if messages.count > 0 {
            broadcasts.count_lost(messages.dropped);
            let mut has_room = messages.dropped == 0;
            let _charge = node.memory.charge(messages.frames.capacity());
            let parcel = Arc::new(SharedMessages { messages, node: node.clone(), _charge });
            for peer in live() {
                has_room &= outlets.entry(peer.0).or_insert_with(|| PeerQueue::open(node.clone(), peer)).push(&parcel);
            }

            if !has_room {
                node.cluster.problems.raise(
                    problems::ONE_TIME_PROBLEM_TTL,
                    "published messages were dropped, because another node takes them too slowly".to_owned(),
                    "subscribe to fewer patterns, or publish fewer keyspace events; pubsub_lost_messages in INFO counts them",
                );
            }
        }

        if std::mem::replace(&mut was_tracking, tracks) || tracks {
            with_worker(|worker| {
                live().for_each(|peer| worker.links.set_invalidation_subscription(peer, tracks));
                spawn_link_tasks(&node, worker);
            });
        }
    }
}
