//! How a link connects.

use std::{
    future::Future,
    io,
    pin::Pin,
    sync::{Arc, Weak},
};

use rondache_protocol::bus::hello::Purpose;

use crate::{
    cluster::{
        bus::{credentials::Credentials, relay::dial_member, stream::BusStream},
        routing::Peer,
    },
    node::Node,
};

/// A connection attempt. Its result is authenticated and ready for frames.
pub type Dialled = Pin<Box<dyn Future<Output = io::Result<BusStream>> + Send>>;

/// Opens connections that carry requests to a peer. Called on worker threads.
pub trait Dial: Send + Sync {
    /// Connects to the peer's bus.
    fn dial(&self, peer: Peer) -> Dialled;
}

/// Connects with the handshake of the bus: both sides prove that they know the cluster's secret, and the peer proves
/// its identity.
#[derive(Clone, Debug)]
pub struct BusDial {
    /// This node's credentials for every handshake.
    pub credentials: Arc<Credentials>,
    /// Provides the addresses of other members, through which a peer may be reached. Weak, because the node holds this
    /// value.
    pub node: Weak<Node>,
}

impl Dial for BusDial {
    fn dial(&self, peer: Peer) -> Dialled {
        let credentials = self.credentials.clone();
        let node = self.node.upgrade();
        let others = node.map(|node| node.cluster.routing.bus_addrs_but(&peer.identity)).unwrap_or_default();
        Box::pin(async move {
            let dialled = dial_member(peer.addrs.bus, &credentials, Purpose::Forward, peer.identity, others).await;
            let (stream, _) = dialled.map_err(io::Error::other)?;
            Ok(stream)
        })
    }
}

/// Connects without a handshake, for tests of the frames on a link.
#[derive(Clone, Copy, Debug, Default)]
pub struct PlainDial;

impl Dial for PlainDial {
    fn dial(&self, peer: Peer) -> Dialled {
        Box::pin(async move {
            let stream = tokio::net::TcpStream::connect(peer.addrs.bus).await?;
            stream.set_nodelay(true)?;
            Ok(BusStream::new(stream, None))
        })
    }
}
