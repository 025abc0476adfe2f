//! Connections to a member that this node cannot reach itself, through a third node that reaches both.
//!
//! ```text
//! a ── handshake: pass on to b ──► c ── connects ──► b
//! a ◄──────────── handshake, then the connection's data ────────────► b
//! ```
//! Node `c` only copies bytes. Nodes `a` and `b` run the usual handshake through it, so their data is encrypted end to
//! end.

use std::{io, net::SocketAddr, time::Duration};

use rondache_protocol::bus::{
    hello::{Peer, Purpose},
    identity::Identity,
};
use rondache_system::os;
use socket2::SockRef;
use tokio::{
    io::copy_bidirectional_with_sizes,
    net::TcpStream,
    time::{sleep, timeout},
};

use super::{
    credentials::Credentials,
    dial::{DialError, connect, dial, shake_hands, shake_hands_with_relay},
    paths::ConnectOutcome,
    stream::BusStream,
};

/// The head start of the direct connection. After this time a relay is tried in parallel.
const DIRECT_DIAL_HEAD_START: Duration = Duration::from_millis(250);
/// The maximum number of relays that are tried, one after the other.
const RELAYS_TRIED_MAX: usize = 2;
/// How much longer the relays may take after the direct connection has failed.
const RELAY_DIAL_TIMEOUT: Duration = Duration::from_millis(700);

/// A connection through a third node is closed after this time. The next one may be direct again.
const RELAY_LIFETIME_MAX: Duration = Duration::from_secs(60);
/// The buffer for each direction, in bytes.
const BUFFER_LEN: usize = 16 * 1024;

/// Connects to a member, directly or through one of `others`, which are the bus addresses of other members. The
/// result is also reported to `Credentials::paths`.
///
/// # Errors
/// The error of the direct connection, as for `dial`.
pub async fn dial_member(
    addr: SocketAddr,
    credentials: &Credentials,
    purpose: Purpose,
    to: Identity,
    others: Vec<SocketAddr>,
) -> Result<(BusStream, Peer), DialError> {
    let mut attempt = DialAttemptGuard { credentials, to, path: Some(ConnectOutcome::Silent) };
    let connected;
    (attempt.path, connected) = dial_direct_or_relayed(addr, credentials, purpose, to, others).await;
    connected
}

/// A connection attempt. It reports its result when dropped, so a cancelled attempt is reported too.
struct DialAttemptGuard<'a> {
    credentials: &'a Credentials,
    to: Identity,
    path: Option<ConnectOutcome>,
}

impl Drop for DialAttemptGuard<'_> {
    fn drop(&mut self) {
        self.path.into_iter().for_each(|path| self.credentials.paths.push(self.to, path));
    }
}

/// Connects to a member directly, or through one of `others` if that is slow or fails. Unlike `dial_member`, it returns
/// the `ConnectOutcome` instead of reporting it to failure detection. The outcome is `None` if either side rejected the
/// handshake.
pub(crate) async fn dial_direct_or_relayed(
    addr: SocketAddr,
    credentials: &Credentials,
    purpose: Purpose,
    to: Identity,
    mut others: Vec<SocketAddr>,
) -> (Option<ConnectOutcome>, Result<(BusStream, Peer), DialError>) {
    let has_others = !others.is_empty();
    let detour = async {
        sleep(DIRECT_DIAL_HEAD_START).await;
        // A frozen relay uses up the whole attempt, so the next attempt must be able to begin with another one.
        fastrand::shuffle(&mut others);
        for via in others.into_iter().take(RELAYS_TRIED_MAX) {
            match dial_through(via, credentials, purpose, to).await {
                Ok(connected) => return connected,
                Err(error) => tracing::debug!(?to, %via, %error, "no way to a member through another"),
            }
        }
        std::future::pending().await
    };

    let direct = dial(addr, credentials, purpose, Some(to));
    tokio::pin!(direct, detour);
    let connected = tokio::select! {
        connected = &mut direct => connected,
        connected = &mut detour => return (Some(ConnectOutcome::Relayed), Ok(connected)),
    };

    let path = match &connected {
        Ok(_) => Some(ConnectOutcome::Direct),
        Err(error) if error.is_network_error() => Some(ConnectOutcome::Silent),
        Err(error) => error.proves_peer_is_gone().then_some(ConnectOutcome::Refused),
    };

    if has_others
        && path == Some(ConnectOutcome::Silent)
        && let Ok(connected) = timeout(RELAY_DIAL_TIMEOUT, detour).await
    {
        return (Some(ConnectOutcome::Relayed), Ok(connected));
    }
    (path, connected)
}

async fn dial_through(
    via: SocketAddr,
    credentials: &Credentials,
    purpose: Purpose,
    to: Identity,
) -> Result<(BusStream, Peer), DialError> {
    let mut stream = connect(via, credentials).await?;
    shake_hands_with_relay(&mut stream, credentials, to).await?;
    shake_hands(stream, credentials, purpose, Some(to)).await
}

/// Connects to a member for a node that cannot reach it, and copies bytes between the two until they close, or for
/// `RELAY_LIFETIME_MAX` at most.
///
/// # Errors
/// The member cannot be reached from here either, or a connection broke.
pub async fn relay_connection(
    mut asker: TcpStream,
    to: SocketAddr,
    credentials: &Credentials,
) -> Result<(), DialError> {
    let mut onward = connect(to, credentials).await?;
    for stream in [&asker, &onward] {
        // Closes with RST, so that the kernel drops undelivered bytes. Otherwise a request could arrive long after its
        // sender has retried it at another node.
        SockRef::from(stream).set_linger(Some(Duration::ZERO))?;
    }
    let copying = copy_bidirectional_with_sizes(&mut asker, &mut onward, BUFFER_LEN, BUFFER_LEN);
    match timeout(RELAY_LIFETIME_MAX, copying).await {
        Ok(Err(error)) => Err(error.into()),
        Ok(Ok(_)) | Err(_) => Ok(()),
    }
}

/// Sets TCP timeouts, so that a connection breaks soon after its peer has become unreachable. By default the system
/// retries for a quarter of an hour.
pub(super) fn set_tcp_timeouts(stream: &TcpStream) -> io::Result<()> {
    /// The connection breaks if the peer's kernel acknowledges no data for this long. A frozen peer process does not
    /// trigger this, because its kernel still acknowledges.
    const TCP_USER_TIMEOUT: Duration = Duration::from_secs(2);
    /// The interval of keepalive probes on an idle connection.
    const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
    let socket = SockRef::from(stream);
    let probes = socket2::TcpKeepalive::new().with_time(KEEPALIVE_INTERVAL).with_interval(KEEPALIVE_INTERVAL);
    socket.set_tcp_keepalive(&probes)?;
    os::set_user_timeout(&socket, TCP_USER_TIMEOUT)
}
