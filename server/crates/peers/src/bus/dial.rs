//! Opening a connection to a node.

use std::{
    io,
    mem::{Discriminant, discriminant},
    net::SocketAddr,
    time::Duration,
};

use rondache_cluster::member::MemberInfo;
use rondache_protocol::bus::{
    frame::{Frame, HEADER_LEN, Header},
    hello::{Dialer, HELLO_LEN_MAX, HelloError, Peer, Purpose, Refusal},
    identity::Identity,
    record::RecordCipher,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

use super::{
    control::{Answer, QUESTION_FRAME_KIND, Question, to_frame},
    credentials::Credentials,
    listener::MessageReader,
    relay::set_tcp_timeouts,
    stream::BusStream,
};

/// Timeout for establishing the TCP connection.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for a handshake.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout for the answer to a question.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout for checking that a node is reachable at its advertised address. It is below `ANSWER_TIMEOUT`, because the
/// answer to a join waits for the check.
const ADDRESS_CHECK_TIMEOUT: Duration = Duration::from_millis(1500);

/// Why a connection could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    /// The system could not connect.
    #[error("cannot connect: {0}")]
    Connect(#[source] io::Error),
    /// The connection broke during the handshake.
    #[error("the connection broke during the handshake: {0}")]
    Broken(#[from] io::Error),
    /// The peer takes too long.
    #[error("no answer in time")]
    Timeout,
    /// One side rejects the other.
    #[error(transparent)]
    Hello(#[from] HelloError),
}

impl DialError {
    /// Whether the error is temporary, because one of the two nodes is still joining a cluster.
    pub(crate) fn is_caused_by_joining(&self) -> bool {
        matches!(
            self,
            Self::Hello(
                HelloError::Refused(Refusal::NoCluster | Refusal::UnknownIdentity)
                    | HelloError::Refusing(Refusal::NoCluster | Refusal::UnknownIdentity)
            )
        )
    }

    /// The kind of refusal, without its details. `None`: it is not a refusal.
    pub(crate) fn refusal_kind(&self) -> Option<Discriminant<Refusal>> {
        match self {
            Self::Hello(HelloError::Refusing(refusal) | HelloError::Refused(refusal)) => Some(discriminant(refusal)),
            _ => None,
        }
    }

    /// Whether the network between both nodes may be the cause.
    pub(crate) fn is_network_error(&self) -> bool {
        matches!(self, Self::Connect(_) | Self::Broken(_) | Self::Timeout) && !self.proves_peer_is_gone()
    }

    /// Whether this proves that the expected node is not at that address: nothing listens there, or another node does.
    pub(crate) fn proves_peer_is_gone(&self) -> bool {
        match self {
            Self::Connect(error) => error.kind() == io::ErrorKind::ConnectionRefused,
            Self::Hello(HelloError::Refusing(Refusal::Itself | Refusal::OtherIdentity { .. })) => true,
            _ => false,
        }
    }
}

/// Connects and runs the handshake. If `expected` is given, only this node is accepted at the other end.
///
/// # Errors
/// Nothing listens there, it is the wrong node, one side rejects the other, or the address is not admitted.
pub(crate) async fn dial(
    addr: SocketAddr,
    credentials: &Credentials,
    purpose: Purpose,
    expected: Option<Identity>,
) -> Result<(BusStream, Peer), DialError> {
    let stream = connect(addr, credentials).await?;
    shake_hands(stream, credentials, purpose, expected).await
}

/// Opens a TCP connection, if the settings allow peers at that address.
pub(super) async fn connect(addr: SocketAddr, credentials: &Credentials) -> Result<TcpStream, DialError> {
    credentials.check_peer_allowed(addr.ip()).map_err(HelloError::Refusing)?;
    let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(addr)).await.map_err(|_| DialError::Timeout)?;
    let stream = connected.map_err(DialError::Connect)?;
    set_socket_options(&stream);
    Ok(stream)
}

/// Sets the options of a socket between nodes.
pub(super) fn set_socket_options(stream: &TcpStream) {
    if let Err(error) = stream.set_nodelay(true).and_then(|()| set_tcp_timeouts(stream)) {
        // The connection also works without these options.
        tracing::debug!(%error, "a connection between nodes does without some of its options");
    }
}

/// The dialing side of the handshake.
pub(super) async fn shake_hands(
    mut stream: TcpStream,
    credentials: &Credentials,
    purpose: Purpose,
    expected: Option<Identity>,
) -> Result<(BusStream, Peer), DialError> {
    let local = credentials.handshake_params();
    let revocation = credentials.revocation_token(&local.key).map_err(HelloError::Refusing)?;
    let dialer = Dialer::new(local, purpose, expected);

    // Only a known member gets more time. Otherwise a frozen seed would hold up each round of a node's search for its
    // cluster.
    let limit = if expected.is_some() { credentials.extend_timeout(HANDSHAKE_TIMEOUT) } else { HANDSHAKE_TIMEOUT };
    let (peer, records) =
        timeout(limit, exchange_handshake_frames(&mut stream, dialer)).await.map_err(|_| DialError::Timeout)??;

    Ok((
        BusStream::new(stream, records)
            .with_revocation(revocation)
            .with_sent_bytes_counter(credentials.traffic.new_counter(peer.identity)),
        peer,
    ))
}

/// Asks the node at the other end of `stream`, by a handshake, to act as a relay. Afterwards the stream carries bytes
/// to and from the member `to`.
pub(super) async fn shake_hands_with_relay(
    stream: &mut TcpStream,
    credentials: &Credentials,
    to: Identity,
) -> Result<(), DialError> {
    let dialer = Dialer::new(credentials.handshake_params(), Purpose::Relay { to }, None);
    timeout(HANDSHAKE_TIMEOUT, exchange_handshake_frames(stream, dialer)).await.map_err(|_| DialError::Timeout)??;
    Ok(())
}

async fn exchange_handshake_frames(
    stream: &mut TcpStream,
    dialer: Dialer,
) -> Result<(Peer, Option<RecordCipher>), DialError> {
    let greeted = handle_handshake_frame(stream, |frame| dialer.on_frame(frame)).await;
    if let Err(DialError::Hello(HelloError::Refusing(refusal))) = &greeted {
        send_refusal_and_close(stream, refusal).await;
    }
    let (asking, hello) = greeted?;
    stream.write_all(&hello).await?;
    handle_handshake_frame(stream, |frame| asking.on_frame(frame)).await
}

/// Asks one question on a connection of its own.
///
/// # Errors
/// There is no connection, or no answer.
pub async fn ask(
    addr: SocketAddr,
    credentials: &Credentials,
    expected: Option<Identity>,
    question: &Question,
) -> Result<(Peer, Answer), DialError> {
    let (mut stream, peer) = dial(addr, credentials, Purpose::Ask, expected).await?;
    let answered = timeout(ANSWER_TIMEOUT, async {
        let frame = to_frame(QUESTION_FRAME_KIND, question).map_err(io::Error::other)?;
        stream.send(&frame).await?;
        match MessageReader::new(QUESTION_FRAME_KIND).next(&mut stream).await? {
            Some(Some(answer)) => Ok(answer),
            _ => Err(io::Error::from(io::ErrorKind::UnexpectedEof)),
        }
    });
    Ok((peer, answered.await.map_err(|_| DialError::Timeout)??))
}

/// Sends a question that gets no answer, on a connection of its own.
///
/// # Errors
/// There is no connection.
pub(crate) async fn send_one_way(
    addr: SocketAddr,
    credentials: &Credentials,
    question: &Question,
) -> Result<(), DialError> {
    let (mut stream, _) = dial(addr, credentials, Purpose::Ask, None).await?;
    let frame = to_frame(QUESTION_FRAME_KIND, question).map_err(io::Error::other)?;
    Ok(timeout(ANSWER_TIMEOUT, stream.send(&frame)).await.map_err(|_| DialError::Timeout)??)
}

/// Checks that a node can be reached at the address that it advertises.
///
/// # Errors
/// The node cannot be reached there. The text has the cause and the remedy.
pub(crate) async fn check_advertised_addr(info: &MemberInfo, credentials: &Credentials) -> Result<(), String> {
    let name = &info.name;
    let addr = info.addrs.bus;
    let dialled = timeout(ADDRESS_CHECK_TIMEOUT, dial(addr, credentials, Purpose::Ask, Some(info.identity))).await;
    let reason = match dialled.unwrap_or(Err(DialError::Timeout)) {
        Ok(_) => return Ok(()),
        Err(DialError::Hello(HelloError::Refusing(Refusal::Itself | Refusal::OtherIdentity { .. }))) => {
            "another node has that address".to_owned()
        }
        Err(error) => error.to_string(),
    };

    Err(format!(
        "{name} advertises {addr} for other nodes, but cannot be reached there ({reason}): let {name} listen \
         on an address that they reach (--listen, or bind), and open that port; behind NAT use --advertise HOST[:PORT]"
    ))
}

/// Reads a frame of a handshake and passes it to `take`.
pub(super) async fn handle_handshake_frame<T>(
    stream: &mut TcpStream,
    take: impl FnOnce(Frame<'_>) -> Result<T, HelloError>,
) -> Result<T, DialError> {
    let not_rondache = HelloError::Refusing(Refusal::NotRondache);
    let Some((header, payload)) = read_frame(stream).await? else { return Err(not_rondache.into()) };
    match header.verify_checksum(&payload) {
        Ok(frame) => Ok(take(frame)?),
        Err(_) => Err(not_rondache.into()),
    }
}

/// Sends the peer the reason for the refusal.
pub(super) async fn send_refusal_and_close(stream: &mut TcpStream, refusal: &Refusal) {
    let _ = stream.write_all(&refusal.to_frame()).await;
    let _ = stream.shutdown().await;
}

/// Reads exactly one frame, so that the bytes after it are left for the next reader. `None`: it is not a frame of a
/// handshake.
async fn read_frame(stream: &mut TcpStream) -> io::Result<Option<(Header, Vec<u8>)>> {
    let mut header = [0; HEADER_LEN];
    stream.read_exact(&mut header).await?;
    let Ok(header) = Header::decode(&header, HELLO_LEN_MAX) else {
        return Ok(None);
    };
    let mut payload = vec![0; header.len];
    stream.read_exact(&mut payload).await?;
    Ok(Some((header, payload)))
}
