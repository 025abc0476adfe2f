//! Keeps the scripts and functions the same on all nodes.
//!
//! SCRIPT LOAD, FUNCTION LOAD and similar commands run on every node that owns slots. A node misses them if it joins
//! later or cannot be reached. So each node regularly compares its scripts and functions with those of another node:
//!
//! ```text
//! SCRIPT SYNC <state> ──► null: no difference
//!                     ◄── [state, libraries in the format of FUNCTION DUMP, text of a script, …]
//! ```

use std::{
    future::poll_fn,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    task::Poll,
    time::{Duration, Instant},
};

use rondache_protocol::{
    bus::forward::Manner,
    resp::{
        decoder::{ReplyDecoder, ReplyLimits},
        value::Value,
    },
};

use super::{
    batch::{NO_SLOT, NewRequest, Target},
    entry::{Entry, Progress},
    links::RemoteBatchKey,
    socket::start_tasks,
    worker::with_worker,
};
use crate::{
    clients::{caller::Caller, session::Session},
    cluster::routing::PeerIndex,
    command::scripting::sharing,
    node::Node,
    request::encode::write_request,
    system::clock,
};

/// The time between two comparisons.
const INTERVAL: Duration = Duration::from_secs(1);

/// How long to wait for the reply.
const PATIENCE: Duration = Duration::from_secs(5);

/// Compares with one node after the other, until the worker ends.
pub(crate) async fn run(node: Arc<Node>) {
    let nowhere = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let mut session = Session::new(node.clients.unlisted(nowhere, nowhere, clock::unix_ms()), Caller::Node);
    let mut turn = 0_usize;
    loop {
        tokio::time::sleep(INTERVAL).await;
        if !node.cluster.routing.is_clustered() {
            continue;
        }
        let peers = node.cluster.routing.peers();
        let alive: Vec<usize> = (0..peers.len()).filter(|index| !peers[*index].is_dead).collect();
        turn = turn.wrapping_add(1);
        let Some(peer) = alive.get(turn % alive.len().max(1)) else { continue };
        let state = sharing::shared_state(&node);
        let key = with_worker(|worker| {
            let mut remote = worker.links.lend();
            let request = NewRequest {
                slot: NO_SLOT,
                target: Target::Node(PeerIndex(*peer as u16)),
                manner: Manner::default(),
                is_write: false,
                is_blocking: false,
                is_silent: false,
                lacks_copies: false,
                at: 0,
            };
            let words: [&[u8]; 3] = [b"SCRIPT", b"SYNC", state.as_bytes()];
            remote.push(request, None, |requests| write_request(words.into_iter(), requests));
            remote.began = Instant::now();
            remote.deadline = Some(remote.began + PATIENCE);
            worker.links.insert(remote)
        });
        if let Some(reply) = answer(&node, &mut session, key).await {
            take_over(&node, reply);
        }
    }
}

/// Waits for the reply to the batch's only request. Returns `None` if there is no reply.
async fn answer(node: &Arc<Node>, session: &mut Session, key: RemoteBatchKey) -> Option<Vec<u8>> {
    poll_fn(|cx| {
        with_worker(|worker| {
            let progress = Entry::new(node, session, worker).go_on(key, Instant::now());
            start_tasks(node, worker);
            match progress {
                Progress::Gone => Poll::Ready(None),
                Progress::Waiting => {
                    worker.links.remote(key).into_iter().for_each(|remote| remote.waker = Some(cx.waker().clone()));
                    Poll::Pending
                }
                Progress::Through | Progress::Written(_) => {
                    let Some(remote) = worker.links.remove(key) else { return Poll::Ready(None) };
                    let reply = remote.reply(0).ok().map(<[u8]>::to_vec);
                    worker.links.give_back(remote);
                    Poll::Ready(reply)
                }
            }
        })
    })
    .await
}

fn take_over(node: &Node, reply: Vec<u8>) {
    let decoded = ReplyDecoder::new(ReplyLimits::default()).decode(&reply);
    let Ok(Some(Value::Array(parts))) = decoded.map(|decoded| decoded.value) else { return };
    let parts: Vec<&[u8]> = parts.iter().filter_map(Value::as_bytes).collect();
    if let [state, libraries, texts @ ..] = parts.as_slice()
        && let Err(error) = sharing::take_over(node, state, libraries, texts)
    {
        tracing::warn!(%error, "the scripts and functions of another node could not be taken over");
    }
}
