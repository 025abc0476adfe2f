//! How the workers connect their links to other nodes.

use std::{future::Future, io, pin::Pin, sync::Arc};

use parking_lot::RwLock;

use super::stream::BusStream;
use crate::routing::Peer;

/// Holds the dialler with which all workers open their links to other nodes.
pub struct SharedDialler {
    /// Set once, when the bus has started.
    dialler: RwLock<Arc<dyn Dial>>,
}

impl Default for SharedDialler {
    fn default() -> Self {
        Self { dialler: RwLock::new(Arc::new(PlainDial)) }
    }
}

impl std::fmt::Debug for SharedDialler {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Forwarding")
    }
}

impl SharedDialler {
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
pub type DialFuture = Pin<Box<dyn Future<Output = io::Result<BusStream>> + Send>>;

/// Opens connections that carry requests to a peer. Called on worker threads.
pub trait Dial: Send + Sync {
    /// Connects to the peer's bus.
    fn dial(&self, peer: Peer) -> DialFuture;
}

/// Connects without a handshake, for tests of the frames on a link.
#[derive(Clone, Copy, Debug, Default)]
pub struct PlainDial;

impl Dial for PlainDial {
    fn dial(&self, peer: Peer) -> DialFuture {
        Box::pin(async move {
            let stream = tokio::net::TcpStream::connect(peer.addrs.bus).await?;
            stream.set_nodelay(true)?;
            Ok(BusStream::new(stream, None))
        })
    }
}
