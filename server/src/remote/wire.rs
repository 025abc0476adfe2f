//! Both ends of a forward link without a socket: frames go in, frames come out. For tests that send invalid frames.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Instant,
};

use rondache_protocol::bus::frame::Frame;

use super::{owner::Serving, socket};
use crate::{cluster::routing::PeerIndex, net::worker::Worker, node::Node};

/// A link between a node and a peer that may send anything.
pub struct Wire {
    node: Arc<Node>,
    worker: Worker,
    serving: Serving,
}

impl Wire {
    /// A link without any traffic yet.
    #[must_use]
    pub fn new(node: &Arc<Node>) -> Self {
        let nowhere = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let client = node.clients.unlisted(nowhere, nowhere, 0);
        Self { node: node.clone(), worker: Worker::without_sockets(node), serving: Serving::new(node, client) }
    }

    /// Handles a frame with requests for this node's slots. Returns the frames that it sends back.
    ///
    /// # Errors
    /// The frame is invalid, and the link must end.
    pub fn take_requests(&mut self, kind: u8, payload: &[u8]) -> io::Result<Vec<u8>> {
        let mut out = Vec::new();
        self.serving.take_frame(&mut self.worker, Frame { kind, flags: 0, payload }, &mut out)?;
        Ok(out)
    }

    /// Handles a frame with replies to requests of this node's clients.
    ///
    /// # Errors
    /// The frame is invalid, and the link must end.
    pub fn take_replies(&mut self, kind: u8, payload: &[u8]) -> io::Result<()> {
        let frame = Frame { kind, flags: 0, payload };
        socket::take_frame(&self.node, &mut self.worker.links, PeerIndex(0), frame, Instant::now())
    }
}
