//! A TCP connection that never blocks.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::time::Duration;

use mio::net::TcpStream;

use crate::net::poller::Poller;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A socket, and the bytes that it has not accepted yet.
#[derive(Debug)]
pub(crate) struct Stream {
    socket: TcpStream,
    unsent: VecDeque<u8>,
}

impl Stream {
    /// Connects, which is the only step that blocks. `poller` reports the connection as `id`.
    pub(crate) fn connect(addr: SocketAddr, poller: &Poller, id: usize) -> io::Result<Self> {
        let socket = std::net::TcpStream::connect_timeout(&addr, CONNECT_TIMEOUT)?;
        socket.set_nonblocking(true)?;

        Self::new(TcpStream::from_std(socket), poller, id)
    }

    pub(crate) fn new(mut socket: TcpStream, poller: &Poller, id: usize) -> io::Result<Self> {
        socket.set_nodelay(true)?;
        poller.watch(&mut socket, id)?;

        Ok(Self { socket, unsent: VecDeque::new() })
    }

    /// Adds bytes for the next [`Stream::flush`].
    pub(crate) fn queue(&mut self, bytes: &[u8]) {
        self.unsent.extend(bytes);
    }

    /// Sends as much as the socket accepts.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        while !self.unsent.is_empty() {
            match self.socket.write(self.unsent.as_slices().0) {
                Ok(len) => drop(self.unsent.drain(..len)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }

        Ok(())
    }

    /// Returns the next bytes, or `None` if none have arrived. The end of the stream is an error.
    pub(crate) fn read<'a>(&mut self, buffer: &'a mut [u8]) -> io::Result<Option<&'a [u8]>> {
        match self.socket.read(buffer) {
            Ok(0) => Err(ErrorKind::UnexpectedEof.into()),
            Ok(len) => Ok(Some(&buffer[..len])),
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
            Err(error) => Err(error),
        }
    }
}
