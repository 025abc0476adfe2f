//! Messages for the subscribers of other nodes: PUBLISH, SPUBLISH and keyspace events.
//!
//! Publishing only appends to a queue, from any thread, also while shards are locked. One task sends the queue to all
//! live peers over the links of its worker. Nothing waits for a peer: a message that a full or broken link cannot take
//! is lost for that peer, because channel messages are delivered at most once.

use std::{sync::Arc, time::Duration};

use rondache_node::{Node, peers::routing::PeerIndex};

use super::{socket::start_tasks, worker::with_worker};

/// How often the task checks whether there are other nodes. A new cluster sends messages after this time at the latest.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// Sends published messages to all live peers. While clients use tracking, also asks the peers to report changes of
/// their keys. Runs as long as its worker.
pub(crate) async fn run(node: Arc<Node>) {
    let (broadcasts, tracking) = (&node.hub.broadcasts, &node.hub.tracking);
    let mut was_tracking = false;
    loop {
        tokio::select! {
            () = broadcasts.wait_filled() => {}
            () = tracking.wait_begun() => {}
            () = tokio::time::sleep(LOOK_INTERVAL) => {}
        }
        broadcasts.set_on(node.cluster.routing.is_clustered());
        let frames = broadcasts.take();
        let tracks = tracking.clients() > 0;
        if frames.is_empty() && !tracks && !was_tracking {
            continue;
        }
        was_tracking = tracks;
        let peers = node.cluster.routing.peers();
        with_worker(|worker| {
            for (index, _) in peers.iter().enumerate().filter(|(_, peer)| !peer.is_dead) {
                worker.links.follow(PeerIndex(index as u16), tracks);
                if frames.is_empty() {
                    continue;
                }
                if !worker.links.send(PeerIndex(index as u16), &frames) {
                    broadcasts.count_lost();
                }
            }
            start_tasks(&node, worker);
        });
    }
}
