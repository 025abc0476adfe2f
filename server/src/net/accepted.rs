//! A client's connection on its way from the listener to a worker.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr, TcpStream},
    os::unix::net::UnixStream,
};

use socket2::Socket;

use super::{tls::stream::TlsStream, transport::Transport};
use crate::{node::Node, session::caller::PortKind};

/// An accepted connection.
#[derive(Debug)]
pub struct Accepted {
    pub(crate) socket: Socket,
    /// The client's address. `None`: the client uses the Unix socket.
    pub(crate) peer: Option<SocketAddr>,
    pub(crate) purpose: PortKind,
    /// Whether the connection begins with a TLS handshake.
    pub(crate) uses_tls: bool,
}

impl Accepted {
    /// The client's address and the node's. For the Unix socket both are loopback, because the client is on this machine.
    pub(super) fn addrs(&self) -> io::Result<(SocketAddr, SocketAddr)> {
        let here = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let Some(peer) = self.peer else { return Ok((here, here)) };
        Ok((peer, self.socket.local_addr()?.as_socket().unwrap_or(here)))
    }

    /// Adds the socket to the runtime of this thread.
    pub(super) fn into_transport(self, node: &Node) -> io::Result<Transport> {
        if self.peer.is_none() {
            return tokio::net::UnixStream::from_std(UnixStream::from(self.socket)).map(Transport::Unix);
        }
        let stream = tokio::net::TcpStream::from_std(TcpStream::from(self.socket))?;
        if !self.uses_tls {
            return Ok(Transport::Tcp(stream));
        }
        let config = node.tls.config().ok_or_else(|| io::Error::other("TLS is not configured"))?;
        Ok(Transport::Tls(Box::new(TlsStream::new(stream, config)?)))
    }
}
