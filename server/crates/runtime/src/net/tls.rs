//! A client's TCP connection with TLS.
//!
//! ```text
//! read:   socket ──► BUFFER ──► decrypt ──► the caller's buffer
//!                      └ the start of a record: `received`    └ what does not fit: `decrypted`
//! write:  the caller's bytes ──► encrypt ──► BUFFER ──► socket
//!                                                         └ what it does not accept: `unsent`
//! ```
//! All connections of a thread share one buffer, so an idle connection needs no memory for its own.

use std::{
    cell::RefCell,
    fmt,
    io::{self, IoSlice},
    os::fd::AsFd,
    sync::Arc,
    task::{Context, Poll},
};

use parking_lot::Mutex;
use rustix::net::{RecvFlags, recv};
use tokio::{io::Interest, net::TcpStream, sync::Semaphore};
use tokio_rustls::rustls::{
    Error, ServerConfig,
    pki_types::CertificateDer,
    server::{ServerConnectionData, UnbufferedServerConnection},
    unbuffered::{ConnectionState, EncodeError, UnbufferedStatus, WriteTraffic},
};

use super::transport::clear_readiness;

/// The most bytes that are encrypted before they are sent. That is four records of the largest size.
const PLAINTEXT_CHUNK_LEN: usize = 64 * 1024;

/// The size of the thread's buffer: one chunk of plaintext plus TLS overhead. Each record adds up to 40 bytes. Each
/// slice of a write begins a new record, and there are 64 slices at most.
const BUFFER_LEN: usize = PLAINTEXT_CHUNK_LEN + 4096;

thread_local! {
    static BUFFER: RefCell<Box<[u8]>> = RefCell::new(vec![0; BUFFER_LEN].into_boxed_slice());
}

/// A connection with TLS.
///
/// The lock is never contended, because only one thread uses the stream: in the connection's task, or in
/// [`standin`](crate::net::standin) while a script holds up that task.
pub(crate) struct TlsStream {
    socket: TcpStream,
    state: Mutex<State>,
}

struct State {
    connection: UnbufferedServerConnection,
    /// Received bytes that are not a complete record yet.
    ///
    /// Bound: the longest message of a handshake that rustls accepts, 64 KB.
    received: Vec<u8>,
    /// Decrypted bytes that the caller had no room for.
    ///
    /// Bound: the length of the thread's buffer. Nothing more is received before they are read.
    decrypted: Vec<u8>,
    /// Encrypted bytes that the socket has not accepted yet.
    ///
    /// Bound: the length of the thread's buffer. Nothing more is encrypted before they are sent.
    unsent: Vec<u8>,
    /// How many plaintext bytes `unsent` contains. They count as written when all of `unsent` is sent.
    unsent_plain: usize,
    /// Whether the client has sent its last byte.
    has_ended: bool,
    /// Whether the client has broken the protocol. rustls must not be called any more.
    is_broken: bool,
}

impl fmt::Debug for TlsStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsStream").field("socket", &self.socket).finish_non_exhaustive()
    }
}

impl TlsStream {
    /// A connection that begins with a handshake.
    pub(crate) fn new(socket: TcpStream, config: Arc<ServerConfig>) -> io::Result<Self> {
        Ok(Self { socket, state: Mutex::new(State::new(config)?) })
    }

    /// The client's certificate, which the handshake has verified.
    pub(crate) fn peer_certificate(&self) -> Option<CertificateDer<'static>> {
        self.state.lock().connection.peer_certificates()?.first().cloned()
    }

    pub(crate) fn socket(&self) -> &TcpStream {
        &self.socket
    }

    /// Performs the handshake. Before each costly step it takes the thread's only permit from `turns`, and yields to
    /// other tasks. So a flood of handshakes does not delay connected clients.
    pub(crate) async fn handshake(&self, turns: &Semaphore) -> io::Result<()> {
        loop {
            match self.flush() {
                Ok(()) if !self.state.lock().connection.is_handshaking() => return Ok(()),
                Ok(()) => self.socket.readable().await?,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.socket.writable().await?;
                    continue;
                }
                Err(error) => return Err(error),
            }

            let turn = turns.acquire().await.map_err(io::Error::other)?;
            tokio::task::yield_now().await;
            let received = self.state.lock().receive(&self.socket, |buf| self.socket.try_read(buf), 0, &mut |_| {});
            drop(turn);

            match received {
                Ok(()) if self.state.lock().has_ended => return Err(io::ErrorKind::UnexpectedEof.into()),
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
                Ok(()) | Err(_) => {}
            }
        }
    }

    /// Whether a read returns at once, without the socket: there are decrypted bytes, or the input has ended.
    pub(crate) fn is_readable(&self) -> bool {
        let state = self.state.lock();
        state.has_ended || !state.decrypted.is_empty()
    }

    pub(crate) fn poll_readable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.is_readable() { Poll::Ready(Ok(())) } else { self.socket.poll_read_ready(cx) }
    }

    /// Reads up to `room` bytes, and passes them to `put` in one or more pieces.
    pub(crate) fn try_read(&self, room: usize, mut put: impl FnMut(&[u8])) -> io::Result<usize> {
        self.state.lock().read(&self.socket, |buf| self.socket.try_read(buf), room, &mut put)
    }

    /// Copies decrypted input without consuming it. Bypasses Tokio, so it also works while a script blocks the runtime.
    pub(crate) fn peek(&self, buf: &mut [u8]) -> io::Result<usize> {
        let state = &mut *self.state.lock();
        if state.connection.is_handshaking() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        if state.decrypted.is_empty() {
            let receive = |buf: &mut [u8]| Ok(recv(self.socket.as_fd(), buf, RecvFlags::DONTWAIT)?.0);
            // Pass a `room` of 0, so that all bytes stay in `decrypted`.
            state.receive(&self.socket, receive, 0, &mut |_| {})?;
        }
        let len = buf.len().min(state.decrypted.len());
        buf[..len].copy_from_slice(&state.decrypted[..len]);
        Ok(len)
    }

    /// Writes what the socket accepts at once. After `WouldBlock`, or if only some bytes were written, the next call
    /// must begin with the first byte that was not written: it may be encrypted already.
    pub(crate) fn try_write(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let state = &mut *self.state.lock();
        let len: usize = slices.iter().map(|slice| slice.len()).sum();
        let mut written = 0;
        loop {
            match state.flush(&self.socket) {
                Ok(()) => written += std::mem::take(&mut state.unsent_plain),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock && written > 0 => return Ok(written),
                Err(error) => return Err(error),
            }

            if written >= len {
                return Ok(len);
            }
            BUFFER.with_borrow_mut(|buffer| state.encrypt(&self.socket, slices, written, buffer))?;
        }
    }

    /// Sends what is already encrypted.
    fn flush(&self) -> io::Result<()> {
        self.state.lock().flush(&self.socket)
    }
}

/// Passes bytes to a new connection without a socket, one piece for each read, until they cause an error. Returns the
/// decrypted bytes. For fuzzing.
pub fn decrypt_pieces<'a>(config: Arc<ServerConfig>, mut pieces: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let Ok(mut state) = State::new(config) else { return Vec::new() };
    let _ = pieces.try_for_each(|mut piece| state.decrypt(|buf| io::Read::read(&mut piece, buf), 0, &mut |_| {}));
    state.decrypted
}

impl State {
    fn new(config: Arc<ServerConfig>) -> io::Result<Self> {
        Ok(Self {
            connection: UnbufferedServerConnection::new(config).map_err(io::Error::other)?,
            received: Vec::new(),
            decrypted: Vec::new(),
            unsent: Vec::new(),
            unsent_plain: 0,
            has_ended: false,
            is_broken: false,
        })
    }

    fn read(
        &mut self,
        socket: &TcpStream,
        mut receive: impl FnMut(&mut [u8]) -> io::Result<usize>,
        room: usize,
        put: &mut impl FnMut(&[u8]),
    ) -> io::Result<usize> {
        if !self.decrypted.is_empty() {
            let len = room.min(self.decrypted.len());
            put(&self.decrypted[..len]);
            self.decrypted.drain(..len);
            if self.decrypted.is_empty() {
                self.decrypted = Vec::new();
            }
            return Ok(len);
        }

        let mut len = 0;
        while len == 0 && !self.has_ended {
            let mut count = |bytes: &[u8]| {
                len += bytes.len();
                put(bytes);
            };
            self.receive(socket, &mut receive, room, &mut count)?;
        }
        Ok(len)
    }

    /// Reads from the socket once, and decrypts the complete records. Up to `room` decrypted bytes go to `put`, the
    /// rest to `decrypted`.
    fn receive(
        &mut self,
        socket: &TcpStream,
        mut receive: impl FnMut(&mut [u8]) -> io::Result<usize>,
        room: usize,
        put: &mut impl FnMut(&[u8]),
    ) -> io::Result<()> {
        let receive = |buf: &mut [u8]| {
            let len = receive(buf)?;
            if len < buf.len() {
                clear_readiness(socket, Interest::READABLE);
            }
            Ok(len)
        };

        let result = self.decrypt(receive, room, put);
        // Send pending handshake messages or alerts. If the socket is full, they are sent later.
        let _ = self.flush(socket);
        result
    }

    /// Gets bytes from `receive` once, and decrypts the complete records. Up to `room` bytes go to `put`, the rest to
    /// `decrypted`.
    fn decrypt(
        &mut self,
        receive: impl FnOnce(&mut [u8]) -> io::Result<usize>,
        mut room: usize,
        put: &mut impl FnMut(&[u8]),
    ) -> io::Result<()> {
        if self.has_ended {
            return Ok(());
        }

        BUFFER.with_borrow_mut(|buffer| {
            let begun = self.received.len().min(buffer.len());
            buffer[..begun].copy_from_slice(&self.received[..begun]);
            let len = receive(&mut buffer[begun..])?;
            if len == 0 {
                // Many clients close without `close_notify`. That is harmless, because RESP's framing detects
                // truncation.
                self.has_ended = true;
                return Ok(());
            }

            let records = &mut buffer[..begun + len];
            let mut kept = std::mem::take(&mut self.decrypted);
            let done = self.process(records, &mut |bytes| {
                let (now, later) = bytes.split_at(bytes.len().min(room));
                if !now.is_empty() {
                    put(now);
                }
                room -= now.len();
                kept.extend_from_slice(later);
            });
            self.decrypted = kept;

            let rest = &records[done?..];
            self.received.clear();
            self.received.extend_from_slice(rest);
            if rest.is_empty() {
                self.received = Vec::new();
            }
            Ok(())
        })
    }

    /// Lets rustls process received records. Returns the number of consumed bytes.
    fn process(&mut self, records: &mut [u8], put: &mut impl FnMut(&[u8])) -> io::Result<usize> {
        let mut done = 0;
        loop {
            let UnbufferedStatus { mut discard, state } = self.connection.process_tls_records(&mut records[done..]);
            match state {
                Ok(ConnectionState::ReadTraffic(mut traffic)) => {
                    while let Some(record) = traffic.next_record() {
                        let record = record.map_err(invalid_data_error)?;
                        discard += record.discard;
                        put(record.payload);
                    }
                }
                Ok(ConnectionState::EncodeTlsData(mut message)) => {
                    append_handshake_message(&mut self.unsent, |room| message.encode(room))?;
                }
                // Report the message as sent: it is already in `unsent`, which goes out before anything else.
                Ok(ConnectionState::TransmitTlsData(sent)) => sent.done(),
                Ok(ConnectionState::PeerClosed | ConnectionState::Closed) => {
                    self.has_ended = true;
                    return Ok(done + discard);
                }
                Ok(ConnectionState::BlockedHandshake | ConnectionState::WriteTraffic(_)) => return Ok(done + discard),
                // The remaining states belong to TLS early data, which is not enabled.
                Ok(_) => return Err(io::ErrorKind::InvalidData.into()),
                Err(error) => {
                    self.encode_alert();
                    self.has_ended = true;
                    self.is_broken = true;
                    return Err(invalid_data_error(error));
                }
            }
            done += discard;
        }
    }

    /// After an error, encodes the TLS alert for the client.
    fn encode_alert(&mut self) {
        while self.connection.wants_write() {
            // No input is needed to get the alert: rustls reads no record while it has messages to send.
            let status = self.connection.process_tls_records(&mut []);
            let Ok(ConnectionState::EncodeTlsData(mut message)) = status.state else { return };
            if append_handshake_message(&mut self.unsent, |room| message.encode(room)).is_err() {
                return;
            }
        }
    }

    /// Returns the rustls handle that encrypts output. `None`: nothing more can be sent.
    fn writer(&mut self) -> Option<WriteTraffic<'_, ServerConnectionData>> {
        if self.is_broken {
            return None;
        }
        // This call only fetches the handle. It consumes no input, because `received` holds no complete record.
        match self.connection.process_tls_records(&mut self.received).state {
            Ok(ConnectionState::WriteTraffic(traffic)) => Some(traffic),
            _ => None,
        }
    }

    /// Encrypts and sends one chunk of `slices`, starting at byte `from`. Bytes that the socket does not accept are
    /// stored in `unsent`, which must be empty before the call.
    fn encrypt(
        &mut self,
        socket: &TcpStream,
        slices: &[IoSlice<'_>],
        from: usize,
        buffer: &mut [u8],
    ) -> io::Result<()> {
        let Some(mut traffic) = self.writer() else { return Err(io::ErrorKind::BrokenPipe.into()) };

        let mut skipped = from;
        let mut plain = 0;
        let mut len = 0;
        for slice in slices {
            let begin = skipped.min(slice.len());
            skipped -= begin;
            let bytes = &slice[begin..slice.len().min(begin + PLAINTEXT_CHUNK_LEN - plain)];
            if !bytes.is_empty() {
                len += traffic.encrypt(bytes, &mut buffer[len..]).map_err(io::Error::other)?;
                plain += bytes.len();
            }
        }

        let sent = match socket.try_write(&buffer[..len]) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
            sent => sent?,
        };
        if sent < len {
            clear_readiness(socket, Interest::WRITABLE);
            self.unsent = buffer[sent..len].to_vec();
        }

        self.unsent_plain = plain;
        Ok(())
    }

    /// Sends `unsent`.
    fn flush(&mut self, socket: &TcpStream) -> io::Result<()> {
        while !self.unsent.is_empty() {
            let sent = socket.try_write(&self.unsent)?;
            if sent < self.unsent.len() {
                clear_readiness(socket, Interest::WRITABLE);
            }
            self.unsent.drain(..sent);
        }
        self.unsent = Vec::new();
        Ok(())
    }
}

impl Drop for TlsStream {
    /// Sends `close_notify`. Without it the client would have to assume that the stream was truncated.
    fn drop(&mut self) {
        let state = self.state.get_mut();
        if !state.unsent.is_empty() || state.connection.is_handshaking() {
            return;
        }
        let mut message = [0; 64];
        if let Some(mut traffic) = state.writer()
            && let Ok(len) = traffic.queue_close_notify(&mut message)
        {
            // Best effort: the connection ends anyway.
            let _ = self.socket.try_write(&message[..len]);
        }
    }
}

/// Appends a message of the handshake to the bytes that wait to be sent.
fn append_handshake_message(
    unsent: &mut Vec<u8>,
    mut encode: impl FnMut(&mut [u8]) -> Result<usize, EncodeError>,
) -> io::Result<()> {
    let from = unsent.len();
    // Encode into an empty buffer first: the error reports the required size.
    if let Err(EncodeError::InsufficientSize(needed)) = encode(&mut []) {
        unsent.resize(from + needed.required_size, 0);
        encode(&mut unsent[from..]).map_err(io::Error::other)?;
    }
    Ok(())
}

fn invalid_data_error(error: Error) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
