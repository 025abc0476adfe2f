//! A small RESP client for the command-line tools: one blocking connection.

use std::{
    fmt,
    io::{self, Read, Write},
    net::{TcpStream, ToSocketAddrs},
    os::unix::net::UnixStream,
    time::{Duration, Instant},
};

use bytes::{Buf, BytesMut};
use rondache_protocol::resp::{
    client::push_request,
    decoder::{DecodeError, ReplyDecoder},
    value::Value,
};
use rondache_status::ClusterStatus;
use tokio_rustls::rustls::StreamOwned;

use crate::{DEMO_PORT, Target, tls::begin_tls};

/// The timeout for connecting and for each reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// The socket's timeout. Calls with a longer timeout retry in a loop.
const SOCKET_TIMEOUT: Duration = Duration::from_millis(50);
/// The number of bytes per read from the socket.
const READ_LEN: usize = 64 * 1024;
/// The longest raw line that is read without the RESP decoder, such as the reply to PSYNC.
const LINE_LEN_MAX: usize = 1024;

const NOAUTH_HINT: &str = " Give a node's password by --password-file or --password, and another server's in its URL";

/// Whether an error reply is transient, so that the same request may succeed later.
pub(crate) fn is_transient(error: &[u8]) -> bool {
    let codes = ["TRYAGAIN", "CLUSTERDOWN", "UNKNOWN", "LOADING", "BUSY ", "NOREPLICAS", "MASTERDOWN", "NOMASTERLINK"];
    codes.iter().any(|code| error.starts_with(code.as_bytes()))
}

/// Encoded requests.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    bytes: Vec<u8>,
    len: usize,
}

impl Requests {
    pub(crate) fn single(words: &[&[u8]]) -> Self {
        let mut requests = Self::default();
        requests.push(words);
        requests
    }

    pub(crate) fn push(&mut self, words: &[&[u8]]) {
        push_request(&mut self.bytes, words);
        self.len += 1;
    }

    pub(crate) fn byte_len(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }
}

/// Why a request to a node failed.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The node cannot be reached, or closed the connection.
    #[error("{node}: {source}")]
    Unreachable {
        /// The node.
        node: String,
        /// The cause.
        source: io::Error,
    },
    /// The node returned an error.
    #[error("{node} answers: {refusal}{}", if refusal.starts_with("NOAUTH") { NOAUTH_HINT } else { "" })]
    Refused {
        /// The node.
        node: String,
        /// The error's text.
        refusal: String,
    },
    /// The reply is not one of a Rondache node.
    #[error("{node} does not answer as a Rondache node: {problem}")]
    NotANode {
        /// The node.
        node: String,
        /// How the reply differs from the expected one.
        problem: String,
    },
    /// A member has only ports with TLS, or only ports without, and the tool's flags are for the other kind.
    #[error("{node} can be asked only {}", if *needs_tls { "with --tls --cacert FILE" } else { "without --tls" })]
    OtherKindOfPort {
        /// The member's main port.
        node: String,
        /// Whether that port has TLS.
        needs_tls: bool,
    },
    /// The node is still looking for its cluster.
    #[error("this node is not in a cluster yet; its log says what it has found at its seeds")]
    NoCluster,
    /// The node sees half of the members at most.
    #[error("this node has no quorum")]
    NoQuorum,
    /// Some members have not executed a command.
    #[error("not done at {0}")]
    Incomplete(String),
    /// A tool's `--timeout` has passed. The text says what the tool was still waiting for.
    #[error("--timeout has passed: {0}")]
    TimedOut(String),
    /// The tool's result cannot be written.
    #[error("standard output: {0}")]
    Output(#[source] io::Error),
}

impl ClientError {
    /// Whether the node could not be reached.
    pub(crate) fn is_unreachable(&self) -> bool {
        matches!(self, Self::Unreachable { .. })
    }

    /// Whether the wait for the node timed out, as opposed to a refused or closed connection.
    pub(crate) fn is_io_timeout(&self) -> bool {
        matches!(self, Self::Unreachable { source, .. } if source.kind() == io::ErrorKind::TimedOut)
    }

    /// Whether another attempt may succeed.
    pub(crate) fn is_transient(&self) -> bool {
        self.is_unreachable() || matches!(self, Self::Refused { refusal, .. } if is_transient(refusal.as_bytes()))
    }
}

/// TCP, TLS, or a Unix socket.
trait Stream: Read + Write + fmt::Debug + Send {}
impl<S: Read + Write + fmt::Debug + Send> Stream for S {}

/// A connection to a node.
#[derive(Debug)]
pub struct Client {
    node: String,
    stream: Box<dyn Stream>,
    decoder: ReplyDecoder,
    unread: BytesMut,
    /// How many bytes of the next value the decoder has consumed.
    value_len: u64,
    patience: Duration,
}

impl Client {
    /// Connects, and authenticates if there is a password.
    ///
    /// # Errors
    /// The node cannot be reached, or refuses the password.
    pub fn connect(target: &Target) -> Result<Self, ClientError> {
        let unreachable = |source| ClientError::Unreachable { node: target.node.clone(), source };
        let with_remedy = |error: io::Error| match target.is_default {
            true => io::Error::new(error.kind(), format!("{error}; --node HOST:PORT names another node")),
            false => error,
        };
        let mut stream = dial(&target.node).map_err(with_remedy).map_err(unreachable)?;
        if let Some(tls) = &target.tls {
            stream = Box::new(StreamOwned::new(begin_tls(&target.node, tls).map_err(unreachable)?, stream));
        }

        let mut client = Self {
            node: target.node.clone(),
            stream,
            decoder: ReplyDecoder::default(),
            unread: BytesMut::new(),
            value_len: 0,
            patience: REPLY_TIMEOUT,
        };

        let password = match (&target.password, &target.fallback_password) {
            (None, Some(fallback)) if target.user.is_some() || client.needs_login()? => Some(fallback),
            (password, _) => password.as_ref(),
        };
        if let Some(password) = password {
            match &target.user {
                Some(user) => client.query(&["AUTH", user, password])?,
                None => client.query(&["AUTH", password])?,
            };
        }

        Ok(client)
    }

    fn needs_login(&mut self) -> Result<bool, ClientError> {
        self.send(&Requests::single(&[b"PING"]))?;
        Ok(self.receive()?.as_error().is_some_and(|error| error.starts_with(b"NOAUTH")))
    }

    /// Connects like [`Client::connect`]. If `--node` was not given and the default address is unreachable, tries the
    /// ports of `rondache demo`. Also returns the target that was reached.
    ///
    /// # Errors
    /// If no attempt succeeds, the error from connecting to `target`.
    pub(crate) fn connect_or_find_demo(target: &Target) -> Result<(Self, Target), ClientError> {
        let connect = |target: Target| Self::connect(&target).map(|client| (client, target));
        connect(target.clone()).or_else(|error| match target.is_default && error.is_unreachable() {
            true => (DEMO_PORT..DEMO_PORT + 3).find_map(|port| connect(Target::of_demo(port)).ok()).ok_or(error),
            false => Err(error),
        })
    }

    /// Sends a command and returns its reply.
    ///
    /// # Errors
    /// The connection broke, or the reply is an error.
    pub fn query(&mut self, words: &[&str]) -> Result<Value, ClientError> {
        self.send(&Requests::single(&Vec::from_iter(words.iter().map(|word| word.as_bytes()))))?;
        self.receive_success().map_err(|error| match &error {
            ClientError::Refused { refusal, .. }
                if words[0] == "RONDACHE" && refusal.starts_with("ERR unknown command") =>
            {
                let name = self.server_name().unwrap_or_else(|| "another server".to_owned());
                self.not_a_node_error(format_args!("it is {name}; --node HOST:PORT names a node"))
            }
            _ => error,
        })
    }

    /// Such as `Valkey 9.1.0`.
    fn server_name(&mut self) -> Option<String> {
        let info = String::from_utf8_lossy(self.query(&["INFO", "server"]).ok()?.as_bytes()?).into_owned();
        if info.contains("redis_mode:sentinel") {
            return Some("a sentinel port".to_owned());
        }
        ["Valkey", "Dragonfly", "Redis"].into_iter().find_map(|name| {
            let field = format!("{}_version:", name.to_lowercase());
            Some(format!("{name} {}", info.lines().find_map(|line| line.strip_prefix(&field))?))
        })
    }

    /// Sends the requests as one pipeline, and returns their replies.
    ///
    /// # Errors
    /// The connection broke, or a reply is an error. Later replies stay unread, so the client must be dropped then.
    pub fn query_all<'a, const WORDS: usize>(
        &mut self,
        requests: impl Iterator<Item = [&'a str; WORDS]>,
    ) -> Result<Vec<Value>, ClientError> {
        let mut pipeline = Requests::default();
        requests.for_each(|words| pipeline.push(&words.map(str::as_bytes)));
        self.send(&pipeline)?;
        (0..pipeline.len()).map(|_| self.receive_success()).collect()
    }

    fn receive_success(&mut self) -> Result<Value, ClientError> {
        match self.receive()? {
            Value::Error(refusal) => Err(ClientError::Refused {
                node: self.node.clone(),
                refusal: String::from_utf8_lossy(&refusal).into_owned(),
            }),
            value => Ok(value),
        }
    }

    /// Sets how long to wait for the server before a call times out.
    pub(crate) fn with_timeout(self, patience: Duration) -> Self {
        Self { patience, ..self }
    }

    pub(crate) fn unreachable_error(&self, source: io::Error) -> ClientError {
        ClientError::Unreachable { node: self.node.clone(), source }
    }

    /// Retries `call` while it would block or is interrupted. Fails with `TimedOut` after `patience`.
    fn retry_until_timeout<T>(
        &mut self,
        patience: Duration,
        mut call: impl FnMut(&mut dyn Stream) -> io::Result<T>,
    ) -> io::Result<T> {
        let began = Instant::now();
        loop {
            match call(&mut *self.stream) {
                Err(error) if [io::ErrorKind::WouldBlock, io::ErrorKind::Interrupted].contains(&error.kind()) => {}
                result => return result,
            }
            if began.elapsed() >= patience {
                return Err(io::ErrorKind::TimedOut.into());
            }
        }
    }

    pub(crate) fn send(&mut self, requests: &Requests) -> Result<(), ClientError> {
        let mut rest = &requests.bytes[..];
        while !rest.is_empty() {
            let written = self.retry_until_timeout(self.patience, |stream| stream.write(rest));
            rest = &rest[written.map_err(|error| self.unreachable_error(error))?..];
        }
        self.retry_until_timeout(self.patience, |stream| stream.flush()).map_err(|error| self.unreachable_error(error))
    }

    fn fill_read_buffer(&mut self, patience: Duration) -> io::Result<()> {
        let mut buf = [0; READ_LEN];
        match self.retry_until_timeout(patience, |stream| stream.read(&mut buf))? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            len => self.unread.extend_from_slice(&buf[..len]),
        }
        Ok(())
    }

    /// Reads from the socket into the input buffer, waiting at most `SOCKET_TIMEOUT`. Finding no data is not an error.
    pub(crate) fn read_available(&mut self) -> Result<(), ClientError> {
        match self.fill_read_buffer(Duration::ZERO) {
            Err(error) if error.kind() != io::ErrorKind::TimedOut => Err(self.unreachable_error(error)),
            _ => Ok(()),
        }
    }

    /// The next value with its length in bytes, if it has arrived whole.
    pub(crate) fn take_value(&mut self) -> Result<Option<(Value, u64)>, ClientError> {
        let decoded = self.decoder.decode(&self.unread).map_err(|error: DecodeError| self.not_a_node_error(error))?;
        self.unread.advance(decoded.consumed);
        self.value_len += decoded.consumed as u64;
        Ok(decoded.value.map(|value| (value, std::mem::take(&mut self.value_len))))
    }

    /// Waits for the next value, which may be an error.
    pub(crate) fn receive(&mut self) -> Result<Value, ClientError> {
        loop {
            if let Some((value, _)) = self.take_value()? {
                return Ok(value);
            }
            self.fill_read_buffer(self.patience).map_err(|error| self.unreachable_error(error))?;
        }
    }

    /// Waits for a line, and returns it without the line ending.
    pub(crate) fn read_line(&mut self) -> Result<String, ClientError> {
        loop {
            if let Some(end) = memchr::memchr(b'\n', &self.unread) {
                return Ok(String::from_utf8_lossy(self.unread.split_to(end + 1).trim_ascii_end()).into_owned());
            }
            if self.unread.len() > LINE_LEN_MAX {
                return Err(self.not_a_node_error("a line without an end"));
            }
            self.fill_read_buffer(self.patience).map_err(|error| self.unreachable_error(error))?;
        }
    }

    /// Puts bytes that were read through [`Read`] back at the front of the input buffer, to be read again.
    pub(crate) fn put_back(&mut self, bytes: &[u8]) {
        self.unread = BytesMut::from(&[bytes, &self.unread].concat()[..]);
    }

    /// The cluster's status as the node knows it.
    ///
    /// # Errors
    /// The request fails, or the reply has an unknown format.
    pub fn status(&mut self) -> Result<ClusterStatus, ClientError> {
        self.query_json("STATUS")
    }

    /// The reply to a subcommand of RONDACHE that returns JSON.
    pub(crate) fn query_json<T: serde::de::DeserializeOwned>(&mut self, subcommand: &str) -> Result<T, ClientError> {
        let reply = self.query(&["RONDACHE", subcommand])?;
        let Some(json) = reply.as_bytes() else { return Err(self.not_a_node_error("an answer of another kind")) };
        serde_json::from_slice(json).map_err(|error| self.not_a_node_error(error))
    }

    fn not_a_node_error(&self, problem: impl std::fmt::Display) -> ClientError {
        // An alert of TLS begins with this byte.
        let problem =
            problem.to_string().replace("byte 0x15", "byte 0x15, as from a port that needs --tls --cacert FILE");
        ClientError::NotANode { node: self.node.clone(), problem }
    }
}

impl Read for Client {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        if self.unread.is_empty() {
            return self.retry_until_timeout(self.patience, |stream| stream.read(buf));
        }
        let len = self.unread.len().min(buf.len());
        self.unread.copy_to_slice(&mut buf[..len]);
        Ok(len)
    }
}

fn dial(node: &str) -> io::Result<Box<dyn Stream>> {
    if node.contains('/') {
        let stream = UnixStream::connect(node)?;
        stream.set_read_timeout(Some(SOCKET_TIMEOUT))?;
        stream.set_write_timeout(Some(SOCKET_TIMEOUT))?;
        return Ok(Box::new(stream));
    }

    let mut last = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    for addr in node.to_socket_addrs()? {
        match TcpStream::connect_timeout(&addr, REPLY_TIMEOUT) {
            Ok(stream) => {
                stream.set_read_timeout(Some(SOCKET_TIMEOUT))?;
                stream.set_write_timeout(Some(SOCKET_TIMEOUT))?;
                stream.set_nodelay(true)?;
                return Ok(Box::new(stream));
            }
            Err(error) => last = error,
        }
    }
    Err(last)
}
