//! Replication streams and forward links on the workers. Each stream's socket is served by one worker at both ends.

use std::sync::Arc;

use rondache_peers::bus::{
    credentials::Credentials,
    dial::DialError,
    listener::OnStream,
    relay,
    stream::{BusStream, DetachedStream},
};
use rondache_protocol::bus::{
    hello::{Peer, Purpose},
    identity::Identity,
};
use rondache_store::replicate::outgoing::Outgoing;
use tokio::sync::{Semaphore, mpsc};

use crate::{
    net::worker::Workers,
    replication::{Replication, link},
};

/// How many connections of other nodes this node relays at once.
const RELAYED_CONNECTIONS_MAX: usize = 256;

/// Passes the streams that arrive at the bus port to the workers.
pub(super) fn incoming_stream_handler(replication: &Arc<Replication>, workers: &Workers) -> OnStream {
    let replication = replication.clone();
    let workers = workers.clone();
    let passed_on = Arc::new(Semaphore::new(RELAYED_CONNECTIONS_MAX));

    Arc::new(move |peer: Peer, stream: DetachedStream, credentials: &Arc<Credentials>| match peer.purpose {
        Purpose::Replicate { stream: number, session, .. } => {
            let receiving = receive(replication.clone(), peer.identity, (number, session), stream);
            let replication = replication.clone();
            let workers = workers.clone();
            tokio::spawn(async move {
                replication.is_store_seeded.wait().await;
                workers.spawn(usize::from(number), receiving).await;
            });
        }
        Purpose::Relay { to } => {
            let Ok(permit) = passed_on.clone().try_acquire_owned() else {
                return tracing::debug!(peer = ?peer.identity, "this node passes on too many connections already");
            };

            let passing_on = relay_connection(replication.clone(), stream, to, credentials.clone());
            let workers = workers.clone();
            let with_permit = async move {
                passing_on.await;
                drop(permit);
            };
            tokio::spawn(async move { workers.spawn(fastrand::usize(..), with_permit).await });
        }
        _ => {
            if !workers.serve_peer(stream) {
                tracing::debug!(peer = ?peer.identity, "no worker has room for another node's requests");
            }
        }
    })
}

/// Relays a connection to the member `to`, which the dialing node cannot reach directly.
async fn relay_connection(
    replication: Arc<Replication>,
    stream: DetachedStream,
    to: Identity,
    credentials: Arc<Credentials>,
) {
    let routing = &replication.node.cluster.routing;
    let shutdown = replication.node.shutdown.clone();
    let member = routing.index_of(&to).and_then(|index| routing.peer(index)).filter(|peer| !peer.is_dead);
    let Some(member) = member else { return };

    let passing_on =
        async { relay::relay_connection(stream.attach_as_raw_tcp()?, member.addrs.bus, &credentials).await };
    tokio::select! {
        ended = passing_on => if let Err(error) = ended {
            tracing::debug!(?to, %error, "a connection that was passed on ended");
        },
        () = shutdown.cancelled() => {}
    }
}

async fn receive(replication: Arc<Replication>, from: Identity, (number, session): (u16, u64), stream: DetachedStream) {
    let shutdown = replication.node.shutdown.clone();
    let receiving = async { link::receive(&replication, from, (number, session), stream.attach()?).await };
    tokio::select! {
        ended = receiving => if let Err(error) = ended {
            tracing::debug!(?from, stream = number, %error, "a replication stream's connection ended");
        },
        () = shutdown.cancelled() => {}
    }
}

/// Starts a sender task on a worker for each new outgoing replication stream, until the node shuts down.
pub(super) async fn spawn_stream_senders(
    replication: Arc<Replication>,
    credentials: Arc<Credentials>,
    workers: Workers,
    mut opened: mpsc::UnboundedReceiver<Arc<Outgoing>>,
) {
    while let Some(outgoing) = opened.recv().await {
        let turn = usize::from(outgoing.stream);
        let replication = replication.clone();
        let credentials = credentials.clone();
        workers
            .spawn(
                turn,
                link::send_with_reconnect(replication.clone(), outgoing, move |outgoing| {
                    connect(replication.clone(), credentials.clone(), outgoing)
                }),
            )
            .await;
    }
}

/// Connects a stream to its replica.
async fn connect(
    replication: Arc<Replication>,
    credentials: Arc<Credentials>,
    outgoing: Arc<Outgoing>,
) -> Result<BusStream, DialError> {
    let routing = &replication.node.cluster.routing;
    let peer = routing.index_of(&outgoing.to).and_then(|index| routing.peer(index));
    let Some(peer) = peer else { return Err(DialError::Timeout) };

    let purpose = Purpose::Replicate {
        stream: outgoing.stream,
        streams: replication.stream_count(),
        session: outgoing.session,
        first: 0,
    };

    let others = routing.bus_addrs_except(&outgoing.to);
    let dialled = relay::dial_member(peer.addrs.bus, &credentials, purpose, outgoing.to, others);
    dialled.await.map(|(stream, _)| stream)
}
