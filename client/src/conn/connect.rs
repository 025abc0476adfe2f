//! Connects to a node, and performs the handshake.

use rondache_protocol::resp::{decoder::ReplyDecoder, value::Value};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::TcpStream,
};

use crate::{
    Cmd,
    config::{LinkConfig, seed::HostPort},
    error::{LinkError, ServerError},
    runtime::timeout_while_running,
};

/// A TCP or TLS stream.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

/// A connection after the handshake. `rest` has the bytes that were read beyond the handshake's replies.
pub(crate) struct EstablishedStream<S> {
    pub(crate) stream: S,
    pub(crate) decoder: ReplyDecoder,
    pub(crate) rest: Vec<u8>,
}

/// A connection without or with TLS.
pub(crate) enum Connected {
    Plain(EstablishedStream<TcpStream>),
    #[cfg(feature = "tls")]
    Tls(Box<EstablishedStream<tokio_rustls::client::TlsStream<TcpStream>>>),
}

/// Connects. TLS and the handshake included, this takes at most `connect_timeout`.
pub(crate) async fn connect(addr: &HostPort, link: &LinkConfig) -> Result<Connected, LinkError> {
    let limit = link.connect_timeout;
    timeout_while_running(limit, connect_without_timeout(addr, link))
        .await
        .unwrap_or(Err(LinkError::ConnectTimeout(limit)))
}

async fn connect_without_timeout(addr: &HostPort, link: &LinkConfig) -> Result<Connected, LinkError> {
    let greeting = handshake_commands(link).await?;
    let stream = TcpStream::connect((&*addr.host, addr.port)).await?;
    // Disable Nagle's algorithm: the client batches requests itself.
    stream.set_nodelay(true)?;
    #[cfg(feature = "tls")]
    if link.tls {
        let stream = super::tls::handshake(addr, link, stream).await?;
        return perform_handshake(stream, link, &greeting).await.map(|greeted| Connected::Tls(Box::new(greeted)));
    }
    perform_handshake(stream, link, &greeting).await.map(Connected::Plain)
}

/// Sends all commands of the handshake in one write, and checks the replies.
async fn perform_handshake<S: Stream>(
    mut stream: S,
    link: &LinkConfig,
    greeting: &[(Cmd, bool)],
) -> Result<EstablishedStream<S>, LinkError> {
    let mut out = Vec::new();
    greeting.iter().for_each(|(cmd, _)| cmd.encode_to(&mut out));
    stream.write_all(&out).await?;

    let mut decoder = ReplyDecoder::new(link.limits.clone());
    let mut rest = Vec::new();
    let mut id = None;
    for (_, must_succeed) in greeting {
        let reply = read_reply(&mut stream, &mut decoder, &mut rest).await?;
        match reply.as_error() {
            Some(text) if *must_succeed => return Err(LinkError::Refused(ServerError::parse(text))),
            _ => id = id.or_else(|| cluster_id_in(&reply)),
        }
    }

    let id = id.unwrap_or_default();
    let mut pinned = link.cluster_id.lock();
    if !pinned.is_empty() && *pinned != id {
        return Err(LinkError::OtherCluster);
    }
    *pinned = id;
    Ok(EstablishedStream { stream, decoder, rest })
}

/// Returns the request for a node's cluster id. It needs no permission. Redis and Valkey reply with an error.
pub(crate) fn cluster_id_request() -> Cmd {
    Cmd::new("HELLO").arg(3).arg("SHARED").arg("CLUSTERID")
}

/// Extracts the cluster id from the reply to `HELLO … CLUSTERID`. It is empty if the node has not joined a cluster yet.
pub(crate) fn cluster_id_in(reply: &Value) -> Option<String> {
    let Value::Map(fields) = reply else { return None };
    let (_, id) = fields.iter().find(|(name, _)| name.as_bytes() == Some(b"cluster_id"))?;
    Some(String::from_utf8_lossy(id.as_bytes()?).into_owned())
}

/// Returns the commands of the handshake. Each has a flag that says whether it must succeed.
async fn handshake_commands(link: &LinkConfig) -> Result<Vec<(Cmd, bool)>, LinkError> {
    let mut hello = Cmd::new("HELLO").arg(3);
    if let Some(credentials) = &link.credentials {
        let (username, password) = credentials().await?;
        hello = hello.arg("AUTH").arg(username).arg(password);
    } else if let Some(password) = &link.password {
        hello = hello.arg("AUTH").arg(link.username.as_deref().unwrap_or("default")).arg(password);
    }
    if let Some(name) = &link.name {
        hello = hello.arg("SETNAME").arg(name);
    }

    let info = |what: &str, value: &str| Cmd::new("CLIENT").arg("SETINFO").arg(what).arg(value);
    let mut commands = vec![
        (hello, true),
        (cluster_id_request(), false),
        // The library's name and version only show in CLIENT LIST, so an error from an older server is ignored.
        (info("LIB-NAME", "rondache-client"), false),
        (info("LIB-VER", env!("CARGO_PKG_VERSION")), false),
        // `topology` asks for a push message when slots move. `shared` says that many callers use this connection, so
        // the node must not block a read while another client loads the key from the origin. Other servers may reply
        // with an error, which is ignored.
        (Cmd::new("CLIENT").arg("CAPA").arg("topology").arg("shared"), false),
    ];

    if link.db != 0 {
        commands.push((Cmd::new("SELECT").arg(link.db), true));
    }
    if link.reads_replicas {
        // Ignore an error: a server without a cluster rejects READONLY, and does not need it.
        commands.push((Cmd::new("READONLY"), false));
    }
    for observer in &link.observers {
        commands.extend(observer.setup_commands().into_iter().map(|cmd| (cmd, true)));
    }
    Ok(commands)
}

/// Reads one reply. Push messages before it are dropped.
async fn read_reply<S: Stream>(
    stream: &mut S,
    decoder: &mut ReplyDecoder,
    rest: &mut Vec<u8>,
) -> Result<Value, LinkError> {
    const READ_LEN: usize = 4096;
    loop {
        let decoded = decoder.decode(rest)?;
        rest.drain(..decoded.consumed);
        match decoded.value {
            Some(Value::Push(_)) => continue,
            Some(value) => return Ok(value),
            None => {}
        }

        let mut chunk = [0; READ_LEN];
        match stream.read(&mut chunk).await? {
            0 => return Err(LinkError::ClosedByPeer),
            len => rest.extend_from_slice(chunk.get(..len).unwrap_or_default()),
        }
    }
}
