//! Fetches the other nodes' [numbers of subscribers](rondache_connections::hub::counts), over one connection to each.
//!
//! A peer's counts last as long as that connection. No published messages share it, so an UNSUBSCRIBE never waits
//! behind them. A node of 0.3 neither asks nor replies: its subscribers are not counted, and no client waits for it.

use std::{collections::BTreeMap, convert::Infallible, future::poll_fn, io, sync::Arc, time::Duration};

use rondache_node::Node;
use rondache_peers::{bus::stream::BusStream, routing::PeerIndex};
use rondache_protocol::bus::{
    forward::kind,
    frame::{self, Frame},
};
use tokio::io::AsyncWriteExt;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{
    socket::{FrameReassembler, connect},
    worker::with_worker,
};

/// The pause after a connection has failed. It doubles while no new one succeeds.
const RECONNECT_PAUSE_MIN: Duration = Duration::from_millis(50);
const RECONNECT_PAUSE_MAX: Duration = Duration::from_secs(1);

/// Announces this node's subscribers, and follows those of all live peers. Runs as long as its worker.
pub(crate) async fn run(node: Arc<Node>) {
    tokio::join!(node.hub.announcements.run(), follow_live_peers(&node));
}

async fn follow_live_peers(node: &Arc<Node>) {
    let routing = &node.cluster.routing;
    let mut tasks = BTreeMap::<u16, DropGuard>::new();

    loop {
        let seen = routing.change_count();
        for (index, peer) in (0..=u16::MAX).zip(routing.peers().iter()) {
            if peer.is_dead {
                tasks.remove(&index);
            } else {
                tasks.entry(index).or_insert_with(|| spawn_follower(node.clone(), PeerIndex(index)));
            }
        }

        routing.wait_for_change(seen).await;
    }
}

/// Follows a peer's counts until the returned guard is dropped.
fn spawn_follower(node: Arc<Node>, peer: PeerIndex) -> DropGuard {
    let task = CancellationToken::new();
    let guard = task.clone().drop_guard();

    tokio::spawn(async move {
        task.run_until_cancelled(follow(&node, peer)).await;
        node.hub.peer_counts.remove_peer(peer.0);
    });
    guard
}

async fn follow(node: &Arc<Node>, peer: PeerIndex) {
    let mut pause = RECONNECT_PAUSE_MIN;

    loop {
        if let Ok(stream) = connect(node, peer).await {
            let Err(error) = receive_counts(node, peer, stream).await;
            tracing::debug!(%error, peer = peer.0, "the subscribers of another node are no longer counted");
            node.hub.peer_counts.remove_peer(peer.0);
            pause = RECONNECT_PAUSE_MIN;
        }

        tokio::time::sleep(pause).await;
        pause = RECONNECT_PAUSE_MAX.min(2 * pause);
    }
}

async fn receive_counts(node: &Arc<Node>, peer: PeerIndex, mut stream: BusStream) -> io::Result<Infallible> {
    let mut inbox = FrameReassembler::new(node);
    let mut ask = Vec::new();
    let begun = frame::begin(&mut ask, kind::ASK_COUNTS, 0);
    frame::finish(&mut ask, begun, 0).map_err(io::Error::other)?;

    loop {
        stream.write_all(&ask).await?;
        stream.flush().await?;

        let mut has_counts = false;
        while !has_counts {
            let mut apply = |frame: Frame<'_>| match frame.kind {
                kind::COUNTS => {
                    has_counts = true;
                    node.hub.peer_counts.apply(peer.0, frame.payload).map_err(io::Error::other)
                }
                // Ignore unknown frames, which a newer peer may send.
                _ => Ok(()),
            };
            poll_fn(|cx| with_worker(|worker| inbox.poll_read(cx, &mut stream, &mut worker.read_buf, &mut apply)))
                .await?;
        }
    }
}
