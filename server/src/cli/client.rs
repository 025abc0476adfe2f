//! A small RESP client for the command-line tools: one connection, one request at a time.

use std::{
    fmt,
    io::{self, Read, Write},
    net::{TcpStream, ToSocketAddrs},
    os::unix::net::UnixStream,
    path::Path,
    sync::Arc,
    time::Duration,
};

use rondache_protocol::resp::{
    decoder::{DecodeError, ReplyDecoder},
    value::Value,
};
use tokio_rustls::rustls::{
    ClientConfig, ClientConnection, RootCertStore, StreamOwned,
    crypto::ring,
    pki_types::{
        CertificateDer, PrivateKeyDer, ServerName,
        pem::{self, PemObject},
    },
};

use super::{DEMO_PORT, Target, TargetTls};
use crate::cluster::status::ClusterStatus;

/// The timeout for connecting and for each reply.
const PATIENCE: Duration = Duration::from_secs(5);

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
    #[error("{node} answers: {refusal}")]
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
        /// The difference.
        problem: String,
    },
}

impl ClientError {
    /// Whether the node could not be reached.
    #[must_use]
    pub(crate) fn is_unreachable(&self) -> bool {
        matches!(self, Self::Unreachable { .. })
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
    unread: Vec<u8>,
}

impl Client {
    /// Connects, and authenticates if there is a password.
    ///
    /// # Errors
    /// The node cannot be reached, or refuses the password.
    pub fn connect(target: &Target) -> Result<Self, ClientError> {
        let unreachable = |source| ClientError::Unreachable { node: target.node.clone(), source };
        let mut stream = dial(&target.node).map_err(unreachable)?;
        if let Some(tls) = &target.tls {
            stream = Box::new(StreamOwned::new(begin_tls(&target.node, tls).map_err(unreachable)?, stream));
        }
        let mut client =
            Self { node: target.node.clone(), stream, decoder: ReplyDecoder::default(), unread: Vec::new() };
        if let Some(password) = &target.password {
            match &target.user {
                Some(user) => client.ask(&["AUTH", user, password])?,
                None => client.ask(&["AUTH", password])?,
            };
        }
        Ok(client)
    }

    /// As [`Client::connect`]. If no node was named and none runs at the default address, connects to a demo. Also
    /// returns the target that was reached.
    ///
    /// # Errors
    /// The error for the given target.
    pub fn find(target: &Target) -> Result<(Self, Target), ClientError> {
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
    pub fn ask(&mut self, words: &[&str]) -> Result<Value, ClientError> {
        let mut request = format!("*{}\r\n", words.len()).into_bytes();
        for word in words {
            request.extend_from_slice(format!("${}\r\n{word}\r\n", word.len()).as_bytes());
        }
        let node = self.node.clone();
        let unreachable = |source| ClientError::Unreachable { node: node.clone(), source };
        self.stream.write_all(&request).map_err(unreachable)?;
        loop {
            let decoded = self.decoder.decode(&self.unread).map_err(|error: DecodeError| self.not_a_node(error))?;
            self.unread.drain(..decoded.consumed);
            match decoded.value {
                Some(Value::Error(refusal)) => {
                    return Err(ClientError::Refused { node, refusal: String::from_utf8_lossy(&refusal).into_owned() });
                }
                Some(value) => return Ok(value),
                None => {}
            }
            let mut buf = [0; 16 * 1024];
            match self.stream.read(&mut buf).map_err(unreachable)? {
                0 => return Err(unreachable(io::ErrorKind::UnexpectedEof.into())),
                len => self.unread.extend_from_slice(&buf[..len]),
            }
        }
    }

    /// The cluster's status as the node knows it.
    ///
    /// # Errors
    /// As [`Client::ask`], or the reply has an unknown format.
    pub fn status(&mut self) -> Result<ClusterStatus, ClientError> {
        let reply = self.ask(&["RONDACHE", "STATUS"])?;
        let Some(json) = reply.as_bytes() else { return Err(self.not_a_node("an answer of another kind")) };
        serde_json::from_slice(json).map_err(|error| self.not_a_node(error))
    }

    fn not_a_node(&self, problem: impl std::fmt::Display) -> ClientError {
        ClientError::NotANode { node: self.node.clone(), problem: problem.to_string() }
    }
}

fn begin_tls(node: &str, tls: &TargetTls) -> io::Result<ClientConnection> {
    let unreadable = |path: &Path, error: pem::Error| io::Error::other(format!("{}: {error}", path.display()));
    let certificates = |path: &Path| -> io::Result<Vec<CertificateDer<'static>>> {
        CertificateDer::pem_file_iter(path).and_then(Iterator::collect).map_err(|error| unreadable(path, error))
    };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates(&tls.authorities)?);
    let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
    let builder =
        builder.with_safe_default_protocol_versions().map_err(io::Error::other)?.with_root_certificates(roots);
    let config = match &tls.identity {
        None => builder.with_no_client_auth(),
        Some((chain, key)) => {
            let key = PrivateKeyDer::from_pem_file(key).map_err(|error| unreadable(key, error))?;
            builder.with_client_auth_cert(certificates(chain)?, key).map_err(io::Error::other)?
        }
    };
    let host = node.rsplit_once(':').map_or(node, |(host, _)| host).trim_matches(['[', ']']);
    let name = ServerName::try_from(tls.name.as_deref().unwrap_or(host).to_owned()).map_err(io::Error::other)?;
    ClientConnection::new(Arc::new(config), name).map_err(io::Error::other)
}

fn dial(node: &str) -> io::Result<Box<dyn Stream>> {
    if node.contains('/') {
        let stream = UnixStream::connect(node)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.set_write_timeout(Some(PATIENCE))?;
        return Ok(Box::new(stream));
    }
    let mut last = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    for addr in node.to_socket_addrs()? {
        match TcpStream::connect_timeout(&addr, PATIENCE) {
            Ok(stream) => {
                stream.set_read_timeout(Some(PATIENCE))?;
                stream.set_write_timeout(Some(PATIENCE))?;
                return Ok(Box::new(stream));
            }
            Err(error) => last = error,
        }
    }
    Err(last)
}
