//! A connection between nodes after its handshake: encrypted if the cluster has a secret.
//!
//! It is read and written like any socket, and must be flushed after writing. The buffer for encrypted bytes belongs to
//! the thread. A connection has buffers of its own only while a record is incomplete, or while its socket or its reader
//! has no room.

use std::{
    cell::RefCell,
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
};

use rondache_protocol::bus::record::{self, PAYLOAD_LEN_MAX, RECORD_LEN_MAX, RecordCipher};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf},
    net::TcpStream,
};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

/// Encrypted bytes that are read at once.
const READ_LEN: usize = 2 * RECORD_LEN_MAX;

thread_local! {
    /// A scratch buffer for encrypted bytes during one read or write.
    static CIPHERTEXT_BUFFER: RefCell<Box<[u8]>> = RefCell::new(vec![0; READ_LEN].into_boxed_slice());
}

/// A connection between nodes.
#[derive(Debug)]
pub struct BusStream {
    tcp: TcpStream,
    /// `None`: not encrypted.
    cipher: Option<Box<Cipher>>,
    sent_bytes: Arc<AtomicU64>,
}

/// A [`BusStream`] that moves from one thread's runtime to another.
#[derive(Debug)]
pub struct DetachedStream {
    tcp: std::net::TcpStream,
    cipher: Option<Box<Cipher>>,
    sent_bytes: Arc<AtomicU64>,
}

#[derive(Debug)]
struct Cipher {
    records: RecordCipher,
    /// Completes when the cluster secret used in the handshake is removed from the settings. Reads then fail.
    revoked: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
    /// Received bytes that are not decrypted yet, because their record is incomplete or the caller's buffer was full.
    /// At most [`READ_LEN`].
    received: Vec<u8>,
    /// The decrypted rest of a record that is longer than the reader's whole buffer.
    opened: Vec<u8>,
    /// Encrypted bytes that the socket has not taken yet. At most one record. Nothing more is accepted until they are
    /// sent.
    unsent: Vec<u8>,
}

impl BusStream {
    /// A connection whose further bytes are encrypted by `records`, if given.
    pub fn new(tcp: TcpStream, records: Option<RecordCipher>) -> Self {
        let cipher = |records| {
            Box::new(Cipher { records, revoked: None, received: Vec::new(), opened: Vec::new(), unsent: Vec::new() })
        };
        Self { tcp, cipher: records.map(cipher), sent_bytes: Arc::default() }
    }

    /// Adds the bytes that are written from now on to this counter.
    pub(super) fn with_sent_bytes_counter(self, sent_bytes: Arc<AtomicU64>) -> Self {
        Self { sent_bytes, ..self }
    }

    /// Lets all reads of an encrypted connection fail from the moment that `revocation` is cancelled.
    pub(super) fn with_revocation(mut self, revocation: CancellationToken) -> Self {
        if let Some(cipher) = &mut self.cipher {
            cipher.revoked = Some(Box::pin(revocation.cancelled_owned()));
        }
        self
    }

    /// The socket, for its options and addresses.
    pub fn socket(&self) -> &TcpStream {
        &self.tcp
    }

    /// Sends all of these bytes.
    ///
    /// # Errors
    /// The connection broke.
    pub async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.write_all(bytes).await?;
        self.flush().await
    }

    /// Removes the connection from this runtime.
    ///
    /// # Errors
    /// The system's error.
    pub(crate) fn detach(self) -> io::Result<DetachedStream> {
        Ok(DetachedStream { tcp: self.tcp.into_std()?, cipher: self.cipher, sent_bytes: self.sent_bytes })
    }
}

impl DetachedStream {
    /// Adds the socket to this thread's runtime, without encryption. For connections that this node only passes on.
    ///
    /// # Errors
    /// The system's error.
    pub fn attach_as_raw_tcp(self) -> io::Result<TcpStream> {
        self.tcp.set_nonblocking(true)?;
        TcpStream::from_std(self.tcp)
    }

    /// Adds the connection to this thread's runtime.
    ///
    /// # Errors
    /// The system's error.
    pub fn attach(self) -> io::Result<BusStream> {
        self.tcp.set_nonblocking(true)?;
        Ok(BusStream { tcp: TcpStream::from_std(self.tcp)?, cipher: self.cipher, sent_bytes: self.sent_bytes })
    }
}

/// Wraps a socket without encryption.
impl From<std::net::TcpStream> for DetachedStream {
    fn from(tcp: std::net::TcpStream) -> Self {
        Self { tcp, cipher: None, sent_bytes: Arc::default() }
    }
}

impl AsyncRead for BusStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { tcp, cipher, .. } = self.get_mut();
        match cipher {
            None => Pin::new(tcp).poll_read(cx, buf),
            Some(cipher) => cipher.poll_read(cx, tcp, buf),
        }
    }
}

impl AsyncWrite for BusStream {
    /// On an encrypted connection, accepted bytes may wait here until [`AsyncWrite::poll_flush`].
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let Self { tcp, cipher, sent_bytes } = self.get_mut();
        let len = ready!(match cipher {
            None => Pin::new(tcp).poll_write(cx, bytes),
            Some(cipher) => cipher.poll_write(cx, tcp, bytes),
        })?;
        sent_bytes.fetch_add(len as u64, Relaxed);
        Poll::Ready(Ok(len))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { tcp, cipher, .. } = self.get_mut();
        // A TCP socket has nothing to flush.
        cipher.as_mut().map_or(Poll::Ready(Ok(())), |cipher| cipher.poll_flush_unsent(cx, tcp))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.as_mut().poll_flush(cx))?;
        Pin::new(&mut self.get_mut().tcp).poll_shutdown(cx)
    }
}

impl Cipher {
    fn poll_read(&mut self, cx: &mut Context<'_>, tcp: &mut TcpStream, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.revoked.as_mut().is_some_and(|revoked| revoked.as_mut().poll(cx).is_ready()) {
            return Poll::Ready(Err(io::Error::other("the connection's secret is no longer valid")));
        }

        let room = buf.remaining();
        self.drain_plaintext_into(buf);
        if record::first_complete_record(&self.received).is_some() {
            let received = std::mem::take(&mut self.received);
            let used = self.decrypt_records(&received, buf, room)?;
            self.received.extend_from_slice(&received[used..]);
        }

        while buf.remaining() == room && room > 0 {
            let has_ended =
                ready!(CIPHERTEXT_BUFFER.with_borrow_mut(|sealed| self.poll_receive(cx, tcp, sealed, buf)))?;
            if has_ended {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Reads once and decrypts complete records. Returns whether the connection has ended.
    fn poll_receive(
        &mut self,
        cx: &mut Context<'_>,
        tcp: &mut TcpStream,
        sealed: &mut [u8],
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<bool>> {
        let before = self.received.len();
        // Read no more than the caller's buffer holds, but allow one full record. A surplus would have to be copied to
        // `received`.
        let len_max = buf.remaining().clamp(RECORD_LEN_MAX, sealed.len());
        if before >= len_max {
            // The incomplete record is already as long as the longest valid one.
            return Poll::Ready(Err(io::Error::other(record::BadRecord)));
        }

        sealed[..before].copy_from_slice(&self.received);
        let mut read = ReadBuf::new(&mut sealed[before..len_max]);
        ready!(Pin::new(tcp).poll_read(cx, &mut read))?;
        let len = before + read.filled().len();
        if len == before {
            let is_cut_short = before > 0;
            return Poll::Ready(if is_cut_short { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(true) });
        }

        let room = buf.remaining();
        let used = self.decrypt_records(&sealed[..len], buf, room)?;
        self.received.clear();
        if used < len {
            self.received.extend_from_slice(&sealed[used..len]);
        } else {
            self.received = Vec::new();
        }
        Poll::Ready(Ok(false))
    }

    /// Decrypts as many complete records of `sealed` as fit into `buf`. Returns how many bytes of `sealed` it has
    /// consumed. `room` is the free space that `buf` had when the read began.
    fn decrypt_records(&mut self, sealed: &[u8], buf: &mut ReadBuf<'_>, room: usize) -> io::Result<usize> {
        let mut used = 0;
        while let Some(record) = record::first_complete_record(&sealed[used..]) {
            let is_empty = buf.remaining() == room;
            let opened = if record::payload_len(record) <= buf.remaining() {
                let into = buf.initialize_unfilled_to(record.len().min(buf.remaining()));
                self.records.open(record, into).map(|len| buf.advance(len))
            } else if is_empty {
                self.opened.resize(record.len(), 0);
                let opened = self.records.open(record, &mut self.opened);
                self.opened.truncate(*opened.as_ref().unwrap_or(&0));
                self.drain_plaintext_into(buf);
                opened.map(drop)
            } else {
                break;
            };

            match opened {
                Ok(()) => used += record.len(),
                Err(error) if is_empty => return Err(io::Error::other(error)),
                // Return the valid records first. The next call reports the bad record.
                Err(_) => break,
            }
        }
        Ok(used)
    }

    fn drain_plaintext_into(&mut self, buf: &mut ReadBuf<'_>) {
        let len = self.opened.len().min(buf.remaining());
        buf.put_slice(&self.opened[..len]);
        self.opened.drain(..len);
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, tcp: &mut TcpStream, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_flush_unsent(cx, tcp))?;
        CIPHERTEXT_BUFFER.with_borrow_mut(|sealed| {
            let mut taken = 0;
            while taken < bytes.len() {
                let payload = &bytes[taken..bytes.len().min(taken + PAYLOAD_LEN_MAX)];
                let len = self.records.seal(payload, sealed).map_err(io::Error::other)?;
                taken += payload.len();

                let sent = match Pin::new(&mut *tcp).poll_write(cx, &sealed[..len]) {
                    Poll::Ready(sent) => sent?,
                    Poll::Pending => 0,
                };
                if sent < len {
                    self.unsent.extend_from_slice(&sealed[sent..len]);
                    break;
                }
            }
            Poll::Ready(Ok(taken))
        })
    }

    fn poll_flush_unsent(&mut self, cx: &mut Context<'_>, tcp: &mut TcpStream) -> Poll<io::Result<()>> {
        if self.unsent.is_empty() {
            return Poll::Ready(Ok(()));
        }
        while !self.unsent.is_empty() {
            let sent = ready!(Pin::new(&mut *tcp).poll_write(cx, &self.unsent))?;
            if sent == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.unsent.drain(..sent);
        }
        self.unsent = Vec::new();
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use rondache_protocol::bus::{
        frame,
        hello::{Accepter, Dialer, HELLO_LEN_MAX, LocalCredentials, Purpose, VERSIONS},
        identity::{ClusterId, Identity, NodeId},
        secret::ClusterKey,
    };
    use tokio::{io::AsyncReadExt, net::TcpListener};

    use super::*;

    /// The ciphers for the two ends of a connection.
    fn ciphers() -> [Option<RecordCipher>; 2] {
        let local = |id| LocalCredentials {
            identity: Identity { generation: 1, id: NodeId(id) },
            cluster: Some(ClusterId(1)),
            versions: VERSIONS,
            key: ClusterKey::new("shop", "secret"),
        };

        fn parse(bytes: &[u8]) -> frame::Frame<'_> {
            frame::decode(bytes, HELLO_LEN_MAX).unwrap().unwrap().0
        }

        let (accepter, greeting) = Accepter::start(local(1)).unwrap();
        let dialer = Dialer::new(local(2), Purpose::Control, None);
        let (asking, hello) = dialer.on_frame(parse(&greeting)).unwrap();
        let (_, answer, accepting) = accepter.on_frame(parse(&hello)).unwrap().admit().unwrap();
        let (_, dialling) = asking.on_frame(parse(&answer)).unwrap();
        [accepting, dialling]
    }

    async fn encrypted_stream_pair() -> (BusStream, BusStream) {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let dialled = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (accepted, _) = listener.accept().await.unwrap();
        let [accepting, dialling] = ciphers();
        (BusStream::new(accepted, accepting), BusStream::new(dialled, dialling))
    }

    #[tokio::test]
    async fn reads_return_what_was_written_at_any_sizes() {
        let (mut writer, mut reader) = encrypted_stream_pair().await;
        let mut rng = fastrand::Rng::with_seed(1);
        let all: Vec<u8> = (0..3_000_000).map(|_| rng.u8(..)).collect();

        let sent = all.clone();
        let writing = tokio::spawn(async move {
            let mut rest = &sent[..];
            while !rest.is_empty() {
                let (now, later) = rest.split_at(rng.usize(1..=400_000).min(rest.len()));
                writer.send(now).await.unwrap();
                rest = later;
            }
        });

        let mut got = Vec::new();
        let mut sizes = [1, 100, 4096, 65_536, 300_000].into_iter().cycle();
        while got.len() < all.len() {
            let mut buf = vec![0; sizes.next().unwrap()];
            let len = reader.read(&mut buf).await.unwrap();
            assert!(len > 0, "it ended after {} bytes", got.len());
            got.extend_from_slice(&buf[..len]);
        }

        assert!(got == all);
        writing.await.unwrap();
        assert_eq!(reader.read(&mut [0; 9]).await.unwrap(), 0, "an end is an end");
    }

    #[tokio::test]
    async fn modified_or_repeated_record_ends_the_connection() {
        for is_repeated in [false, true] {
            let (writer, mut reader) = encrypted_stream_pair().await;
            let BusStream { mut tcp, cipher, .. } = writer;
            let mut sealed = vec![0; RECORD_LEN_MAX];
            let len = cipher.unwrap().records.seal(b"FLUSHALL", &mut sealed).unwrap();
            assert!(!sealed.windows(8).any(|part| part == b"FLUSHALL"));
            sealed[len - 1] ^= u8::from(!is_repeated);
            tcp.write_all(&sealed[..len].repeat(2)).await.unwrap();
            let mut got = Vec::new();
            let end = reader.read_to_end(&mut got).await;
            assert!(end.is_err() && got.len() == if is_repeated { 8 } else { 0 }, "{got:?}");
        }
    }
}
