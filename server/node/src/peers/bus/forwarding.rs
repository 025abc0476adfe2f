//! How the workers connect their links to other nodes.

use std::{future::Future, io, pin::Pin, sync::Arc};

use parking_lot::RwLock;

use super::stream::BusStream;
use crate::peers::routing::Peer;

/// The forwarding state that all workers share.
pub struct Forwarding {
    /// Set once, when the bus has started.
    dialler: RwLock<Arc<dyn Dial>>,
}

impl Default for Forwarding {
    fn default() -> Self {
        Self { dialler: RwLock::new(Arc::new(PlainDial)) }
    }
}

impl std::fmt::Debug for Forwarding {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Forwarding")
    }
}

impl Forwarding {
    /// Sets how links connect from now on.
    pub fn set_dialler(&self, dialler: Arc<dyn Dial>) {
        *self.dialler.write() = dialler;
    }

    /// Returns the dialler for new links.
    pub fn dialler(&self) -> Arc<dyn Dial> {
        self.dialler.read().clone()
    }
}

/// A connection attempt. Its result is authenticated and ready for frames.
pub type Dialled = Pin<Box<dyn Future<Output = io::Result<BusStream>> + Send>>;

/// Opens connections that carry requests to a peer. Called on worker threads.
pub trait Dial: Send + Sync {
    /// Connects to the peer's bus.
    fn dial(&self, peer: Peer) -> Dialled;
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
