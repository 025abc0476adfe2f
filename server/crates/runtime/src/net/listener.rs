//! Accepts connections and distributes them to the workers.

use std::{
    fs,
    io::{self, ErrorKind},
    net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream},
    os::{
        fd::AsRawFd,
        unix::{
            fs::{FileTypeExt, PermissionsExt},
            net::UnixStream,
        },
    },
    path::Path,
    sync::Arc,
    time::Duration,
};

use rondache_node::{Node, session::caller::PortKind};
use rondache_peers::catalog::Catalog;
use rondache_protocol::time::BootTime;
use rondache_system::limits;
use socket2::{Domain, SockAddr, SockRef, Socket, TcpKeepalive, Type};
use tokio::net::{TcpListener, UnixListener};

use super::{tls::TlsStream, transport::Transport, worker::Workers};

/// The reply to clients of other machines in protected mode. Clients check its first word.
const PROTECTED_MODE_ERROR: &str = "-DENIED Rondache runs in protected mode: it has no password, so only clients on its own machine may \
connect. To let others in, do one of these: 1) set a password, with the variable RONDACHE_REQUIREPASS, with --requirepass, or with \
'CONFIG SET requirepass ...' from the machine itself; 2) turn protected mode off, with --protected-mode no, or with 'CONFIG \
SET protected-mode no' from the machine itself, once you are sure that only friends can reach this port.\r\n";

/// The reply while the node has not joined its cluster yet. Clients recognise `LOADING` as a temporary error.
const JOINING_CLUSTER_ERROR: &str =
    "-LOADING Rondache is joining its cluster and does not know the cluster's users yet\r\n";

/// The pause after `accept` has failed, usually because the process has no free file descriptor.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Binds a Unix socket. `mode`: the permissions of its file, or 0 for those that the umask leaves.
///
/// # Errors
/// Another process uses the path, or its directory cannot be written.
pub(crate) fn bind_unix(path: &Path, mode: u32, backlog: i32) -> io::Result<Socket> {
    let is_socket = fs::symlink_metadata(path).is_ok_and(|metadata| metadata.file_type().is_socket());
    if is_socket && UnixStream::connect(path).is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused) {
        // The socket file is left over from a process that has ended.
        fs::remove_file(path)?;
    }

    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    socket.bind(&SockAddr::unix(path)?)?;
    if mode != 0 {
        // Set the permissions before `listen`, while no client can connect yet.
        fs::set_permissions(path, fs::Permissions::from_mode(mode))?;
    }

    socket.listen(backlog)?;
    Ok(socket)
}

/// A port for clients, or the Unix socket.
#[derive(Debug)]
pub(crate) struct Port {
    pub(crate) socket: Socket,
    pub(crate) purpose: PortKind,
    pub(crate) uses_tls: bool,
}

/// A listening socket in the runtime of this thread.
enum Listener {
    Tcp(TcpListener),
    Unix(UnixListener),
}

impl Listener {
    fn new(socket: Socket) -> io::Result<Self> {
        match socket.local_addr()?.domain() {
            Domain::UNIX => UnixListener::from_std(socket.into()).map(Self::Unix),
            _ => TcpListener::from_std(socket.into()).map(Self::Tcp),
        }
    }

    /// Returns the socket of the next client, with its address if it has one.
    async fn accept(&self) -> io::Result<(Socket, Option<SocketAddr>)> {
        match self {
            Self::Tcp(listener) => {
                let (stream, peer) = listener.accept().await?;
                Ok((stream.into_std()?.into(), Some(peer)))
            }
            Self::Unix(listener) => Ok((listener.accept().await?.0.into_std()?.into(), None)),
        }
    }

    /// As [`Self::accept`], but returns `None` if no client waits at this very moment.
    fn accept_waiting(&self) -> Option<io::Result<(Socket, Option<SocketAddr>)>> {
        let listener = match self {
            Self::Tcp(listener) => SockRef::from(listener),
            Self::Unix(listener) => SockRef::from(listener),
        };

        match listener.accept() {
            Ok((socket, peer)) => Some(socket.set_nonblocking(true).map(|()| (socket, peer.as_socket()))),
            Err(error) if error.kind() == ErrorKind::WouldBlock => None,
            Err(error) => Some(Err(error)),
        }
    }
}

/// Accepts connections until the node shuts down.
pub(crate) async fn run_accept_loop(port: Port, node: Arc<Node>, workers: Workers) -> io::Result<()> {
    let Port { socket, purpose, uses_tls } = port;
    let listener = Listener::new(socket)?;
    let files_max = limits::open_files_max_for_clients();
    let guard = &node.cluster.guard;
    let mut waiting_since = guard.away_until();

    loop {
        // After an absence of the node, the clients in the accept queue may have sent late writes.
        let away_until = guard.away_until();
        let has_backlog = waiting_since < away_until && !node.shutdown.is_cancelled();
        let accepted = if has_backlog && let Some(accepted) = listener.accept_waiting() {
            accepted
        } else {
            waiting_since = away_until;
            tokio::select! {
                biased;
                () = node.shutdown.cancelled() => return Ok(()),
                accepted = listener.accept() => accepted,
                () = guard.wait_for_absence(away_until) => continue,
            }
        };

        match accepted {
            Ok((socket, peer)) => {
                // The kernel assigns the lowest free descriptor, so at least this many files are open.
                let lacks_files = socket.as_raw_fd() as usize >= files_max;
                if let Some(refusal) = refusal_at_accept(&node, peer, uses_tls, lacks_files) {
                    node.stats.count_refused_connection();
                    // Best effort: the socket's empty buffer has room for one line.
                    let _ = socket.send(refusal.as_bytes());
                    continue;
                }
                node.stats.count_connection();
                set_options(&socket, node.settings.load().tcp_keepalive_s);
                workers.serve_client(&node, Accepted { socket, peer, purpose, uses_tls, waiting_since }).await;
            }
            Err(error) => {
                tracing::warn!(%error, "could not accept a connection");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

/// Returns the error for a client that is refused right after `accept`. A TLS client cannot read an error yet: it is
/// closed silently if the node is full, and the other checks wait until after its handshake.
fn refusal_at_accept(node: &Node, peer: Option<SocketAddr>, uses_tls: bool, lacks_files: bool) -> Option<&'static str> {
    let is_full = lacks_files || node.clients.len() >= node.settings.load().clients_max;
    if uses_tls {
        return is_full.then_some("");
    }
    if is_full {
        return Some("-ERR max number of clients reached\r\n");
    }
    connection_refusal(node, peer.map_or(Ipv4Addr::LOCALHOST.into(), |peer| peer.ip()))
}

/// The error reply for a client that may not connect, or `None` if it may.
pub(super) fn connection_refusal(node: &Node, peer: IpAddr) -> Option<&'static str> {
    let settings = node.settings.load();
    if settings.is_protected_mode_active() && !peer.to_canonical().is_loopback() {
        return Some(PROTECTED_MODE_ERROR);
    }
    // Refuse clients until the cluster's users are known. A client that connected now would need no password, and would
    // stay logged in.
    if !settings.cluster.secret.is_empty() && !node.cluster.catalog.read(Catalog::is_initialized) {
        return Some(JOINING_CLUSTER_ERROR);
    }
    None
}

fn set_options(socket: &Socket, keepalive_s: u64) {
    // If an option cannot be set, as with a Unix socket, serve the client anyway.
    let _ = socket.set_tcp_nodelay(true);
    // Linux refuses a longer time, and would use its default.
    let keepalive_s = keepalive_s.min(32_767);
    if keepalive_s > 0 {
        let keepalive = TcpKeepalive::new()
            .with_time(Duration::from_secs(keepalive_s))
            .with_interval(Duration::from_secs((keepalive_s / 3).max(1)))
            .with_retries(3);
        let _ = socket.set_tcp_keepalive(&keepalive);
    }
}

/// An accepted connection.
#[derive(Debug)]
pub(crate) struct Accepted {
    pub(crate) socket: Socket,
    /// The client's address. `None`: the client uses the Unix socket.
    pub(crate) peer: Option<SocketAddr>,
    pub(crate) purpose: PortKind,
    /// Whether the connection begins with a TLS handshake.
    pub(crate) uses_tls: bool,
    /// The client has not connected before this time.
    pub(crate) waiting_since: BootTime,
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
