//! A client's connection: TCP, TCP with TLS, or a Unix socket.
//!
//! All methods work with `&self`, because [`standin`](super::standin) shares the connection with its own task.

use std::{
    io::{self, IoSlice},
    os::fd::{AsFd, AsRawFd, BorrowedFd},
    task::{Context, Poll},
};

use bytes::BufMut;
use rondache_store::incoming::IncomingString;
use rondache_system::os;
use rustix::{
    io::Errno,
    net::{RecvFlags, recv, send},
};
use socket2::SockRef;
use tokio::{
    io::Interest,
    net::{TcpStream, UnixStream},
};

use super::tls::TlsStream;
use crate::remote::socket::has_input;

/// A client's connection.
#[derive(Debug)]
pub(crate) enum Transport {
    Tcp(TcpStream),
    Unix(UnixStream),
    Tls(Box<TlsStream>),
}

/// Clears tokio's readiness flag after a short read or write, which shows that the socket is drained or full. This
/// saves a system call that would only return `WouldBlock`.
pub(super) fn clear_readiness(stream: &TcpStream, interest: Interest) {
    let _ = stream.try_io(interest, || Err::<(), _>(io::ErrorKind::WouldBlock.into()));
}

impl Transport {
    /// Ready if a read may return something.
    pub(super) fn poll_readable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Tcp(stream) => stream.poll_read_ready(cx),
            Self::Unix(stream) => stream.poll_read_ready(cx),
            Self::Tls(stream) => stream.poll_readable(cx),
        }
    }

    /// Ready when the client has sent something, or has closed its side of the connection. Reads nothing.
    pub(super) fn poll_input_or_eof(&self, cx: &mut Context<'_>) -> Poll<()> {
        if matches!(self, Self::Tls(stream) if stream.is_readable()) {
            return Poll::Ready(());
        }
        while self.poll_readable(cx).is_ready() {
            if has_input(self) {
                return Poll::Ready(());
            }
            self.clear_readiness(Interest::READABLE);
        }
        Poll::Pending
    }

    /// Whether everything that the client has sent is read, at this very moment.
    pub(super) fn is_drained(&self) -> bool {
        !matches!(self, Self::Tls(stream) if stream.is_readable()) && !has_input(self)
    }

    /// Whether the client has closed its side of the connection, and everything before that is read.
    pub(super) fn is_at_end(&self) -> bool {
        match recv(self.as_fd(), &mut [0_u8], RecvFlags::PEEK | RecvFlags::DONTWAIT) {
            Ok((len, _)) => len == 0,
            Err(error) => error != Errno::AGAIN,
        }
    }

    /// Ready if a write may accept something.
    pub(super) fn poll_writable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Tcp(stream) => stream.poll_write_ready(cx),
            Self::Unix(stream) => stream.poll_write_ready(cx),
            Self::Tls(stream) => stream.socket().poll_write_ready(cx),
        }
    }

    /// Reads once. 0: the client has closed the connection.
    pub(super) fn try_read(&self, buf: &mut impl BufMut) -> io::Result<usize> {
        let room = buf.chunk_mut().len();
        let len = match self {
            Self::Tcp(stream) => stream.try_read_buf(buf)?,
            Self::Unix(stream) => stream.try_read_buf(buf)?,
            Self::Tls(stream) => return stream.try_read(room, |bytes| buf.put_slice(bytes)),
        };
        if (1..room).contains(&len) {
            self.clear_readiness(Interest::READABLE);
        }
        Ok(len)
    }

    /// Reads once. Returns 0 if the client has closed the connection. Plain TCP calls `recv` directly, without tokio
    /// and libc: their code is usually out of the CPU cache after a system call, and would slow down unpipelined
    /// requests.
    #[inline]
    pub(super) fn try_read_into(&self, mut buf: &mut [u8]) -> io::Result<usize> {
        let Self::Tcp(stream) = self else { return self.try_read(&mut buf) };
        let read = recv(stream, &mut *buf, RecvFlags::empty()).map(|(len, _)| len);
        if read.map_or_else(|error| error == Errno::AGAIN, |len| (1..buf.len()).contains(&len)) {
            clear_readiness(stream, Interest::READABLE);
        }
        Ok(read?)
    }

    /// Reads once. Fills `string` first, and puts further bytes into `behind`. Returns the total number of bytes.
    pub(super) fn try_read_long_arg(&self, string: &mut IncomingString, mut behind: &mut [u8]) -> io::Result<usize> {
        let mut receive = |socket: &SockRef<'_>| string.receive(socket, behind);
        let (len, may_have_more) = match self {
            Self::Tcp(stream) => stream.try_io(Interest::READABLE, || receive(&SockRef::from(stream)))?,
            Self::Unix(stream) => stream.try_io(Interest::READABLE, || receive(&SockRef::from(stream)))?,
            Self::Tls(stream) => {
                let room = string.missing_len() + behind.len();
                return stream.try_read(room, |bytes| behind.put_slice(&bytes[string.append(bytes)..]));
            }
        };

        if len > 0 && !may_have_more {
            self.clear_readiness(Interest::READABLE);
        }
        Ok(len)
    }

    /// Writes what the client accepts at once. The next call must begin with the first byte that was not written.
    #[inline]
    pub(super) fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        let len = match self {
            Self::Tcp(stream) => {
                stream.try_io(Interest::WRITABLE, || Ok(send(stream, bytes, os::NONBLOCKING_SEND_FLAGS)?))?
            }
            Self::Unix(stream) => stream.try_write(bytes)?,
            Self::Tls(stream) => return stream.try_write(&[IoSlice::new(bytes)]),
        };
        if len < bytes.len() {
            self.clear_readiness(Interest::WRITABLE);
        }
        Ok(len)
    }

    /// Writes as much of up to 64 slices as the socket accepts at once. Returns the number of bytes.
    pub(super) fn try_write_vectored(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let len = match self {
            Self::Tcp(stream) => stream.try_write_vectored(slices)?,
            Self::Unix(stream) => stream.try_write_vectored(slices)?,
            Self::Tls(stream) => return stream.try_write(slices),
        };
        if len < slices.iter().map(|slice| slice.len()).sum() {
            self.clear_readiness(Interest::WRITABLE);
        }
        Ok(len)
    }

    /// Copies received bytes without consuming them. Works also while the thread's runtime does not run.
    pub(super) fn peek(&self, buf: &mut [u8]) -> io::Result<usize> {
        if let Self::Tls(stream) = self {
            return stream.peek(buf);
        }
        Ok(recv(self.as_fd(), buf, RecvFlags::PEEK | RecvFlags::DONTWAIT)?.0)
    }

    /// Reads bytes that [`Transport::peek`] has returned.
    pub(super) fn take_peeked(&self, mut buf: &mut [u8]) -> io::Result<usize> {
        if let Self::Tls(stream) = self {
            return stream.try_read(buf.len(), |bytes| buf.put_slice(bytes));
        }
        Ok(recv(self.as_fd(), buf, RecvFlags::DONTWAIT)?.0)
    }

    /// Writes what the socket accepts at once. Without TLS it bypasses the runtime, because a blocked runtime may not
    /// have noticed that a new socket is writable.
    pub(super) fn write_directly(&self, bytes: &[u8]) -> io::Result<usize> {
        if let Self::Tls(_) = self {
            return self.try_write(bytes);
        }
        Ok(send(self.as_fd(), bytes, os::NONBLOCKING_SEND_FLAGS)?)
    }

    /// The number of the file descriptor, for CLIENT LIST.
    pub(super) fn fd(&self) -> i32 {
        self.as_fd().as_raw_fd()
    }

    fn clear_readiness(&self, interest: Interest) {
        match self {
            Self::Tcp(stream) => clear_readiness(stream, interest),
            Self::Unix(stream) => {
                let _ = stream.try_io(interest, || Err::<(), _>(io::ErrorKind::WouldBlock.into()));
            }
            Self::Tls(stream) => clear_readiness(stream.socket(), interest),
        }
    }
}

impl AsFd for Transport {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Self::Tcp(stream) => stream.as_fd(),
            Self::Unix(stream) => stream.as_fd(),
            Self::Tls(stream) => stream.socket().as_fd(),
        }
    }
}
