//! Binds the node's listening sockets.

use std::{
    io,
    net::{SocketAddr, TcpListener},
    os::fd::{AsFd, OwnedFd},
    path::Path,
};

use rondache_config::{ports::ClientPorts, settings::Settings};
use rondache_node::session::caller::PortKind;
use rondache_peers::thread as cluster_thread;
use rondache_system::socket;

use super::start::StartError;
use crate::net::listener::{self, Port};

/// The listening sockets for clients and for the admin port.
pub(super) struct Sockets {
    pub(super) clients: Vec<Port>,
    pub(super) admin: Vec<TcpListener>,
}

impl Sockets {
    /// Listens on all addresses in the settings, also for other nodes. Where the system has chosen a port, the settings
    /// contain it afterwards.
    pub(super) fn bind(settings: &mut Settings) -> Result<(Self, cluster_thread::Sockets), StartError> {
        let plain = settings.plain_ports();
        let tls = settings.tls_ports();
        if plain.main.is_empty() && tls.main.is_empty() && settings.unix_socket.is_empty() {
            return Err(StartError::NoClientPort);
        }

        let backlog = settings.tcp_backlog;
        let mut clients = Vec::new();
        let mut bind_clients = |ports: ClientPorts, uses_tls| {
            let mut bind_port = |addrs: Vec<SocketAddr>, purpose| {
                let (sockets, addrs) =
                    bind(&addrs, backlog, |addr, source| client_port_bind_error(addr, purpose, uses_tls, source))?;
                clients.extend(sockets.into_iter().map(|socket| Port { socket: socket.into(), purpose, uses_tls }));
                Ok::<_, StartError>(addrs)
            };
            let main = bind_port(ports.main, PortKind::Main)?;
            let redirect = bind_port(ports.redirect, PortKind::Redirect)?;
            Ok::<_, StartError>(ClientPorts { main, redirect, replica: bind_port(ports.replica, PortKind::Replica)? })
        };

        let plain = bind_clients(plain, false)?;
        let tls = bind_clients(tls, true)?;

        let purpose = PortKind::Sentinel;
        let uses_tls = !tls.main.is_empty();
        let (sentinel, _) = bind(&settings.sentinel_addrs(), backlog, |addr, source| {
            client_port_bind_error(addr, purpose, uses_tls, source)
        })?;
        clients.extend(sentinel.into_iter().map(|socket| Port { socket: socket.into(), purpose, uses_tls }));
        clients.extend(bind_unix(settings)?);

        let (admin, admin_addrs) = bind(&settings.admin_addrs(), backlog, |addr, source| StartError::BindOtherPort {
            addr,
            purpose: "admin HTTP",
            flag: "admin-listen",
            source,
        })?;
        let (bus, bus_addr) = bind_bus(settings)?;

        // Write the bound addresses back only after all binds, because the default ports above are derived from these
        // settings.
        if settings.has_plain_port {
            settings.listen = plain.main;
        }
        settings.cluster.redirect_listen = plain.redirect;
        settings.cluster.replica_listen = plain.replica;
        settings.tls.listen = tls.main;
        settings.tls.redirect_listen = tls.redirect;
        settings.tls.replica_listen = tls.replica;
        settings.cluster.admin_listen = admin_addrs;
        settings.cluster.bus_listen = vec![bus_addr];

        Ok((Self { clients, admin }, bus))
    }

    /// Duplicates the sockets that stay open until the final snapshot is saved: the admin port, and the main port of a
    /// standalone Redis replacement. A new process cannot bind these ports, so it cannot start before the snapshot is
    /// complete. Tools can wait for them to close. A cluster's client ports must close at once.
    pub(super) fn ports_held_until_saved(&self, settings: &Settings) -> Vec<OwnedFd> {
        let is_main = |port: &&Port| port.purpose == PortKind::Main && settings.is_standalone_redis();
        let main = self.clients.iter().filter(is_main).map(|port| port.socket.as_fd());
        let admin = self.admin.iter().filter(|_| settings.cluster.has_own_process).map(AsFd::as_fd);
        main.chain(admin).filter_map(|socket| socket.try_clone_to_owned().ok()).collect()
    }
}

/// The error for a client port on which the node cannot listen.
fn client_port_bind_error(addr: SocketAddr, purpose: PortKind, uses_tls: bool, source: io::Error) -> StartError {
    let (purpose, flag) = match (purpose, uses_tls) {
        (PortKind::Main, _) => return StartError::Bind { addr, source },
        (PortKind::Redirect, false) => ("cluster clients", "redirect-listen"),
        (PortKind::Redirect, true) => ("cluster clients with TLS", "tls-redirect-listen"),
        (PortKind::Replica, false) => ("reads from replicas", "replica-listen"),
        (PortKind::Replica, true) => ("reads from replicas with TLS", "tls-replica-listen"),
        (PortKind::Sentinel, _) => ("clients of Sentinel", "sentinel-port"),
    };
    StartError::BindOtherPort { addr, purpose, flag, source }
}

/// Listens on the addresses. Returns the sockets with their real addresses.
fn bind(
    addrs: &[SocketAddr],
    backlog: i32,
    refused: impl Fn(SocketAddr, io::Error) -> StartError,
) -> Result<(Vec<TcpListener>, Vec<SocketAddr>), StartError> {
    let mut sockets = Vec::new();
    let mut real = Vec::new();
    for addr in addrs {
        let refused = |source| refused(*addr, source);
        let socket = socket::bind(*addr, backlog).map_err(refused)?;
        real.push(socket.local_addr().map_err(refused)?);
        sockets.push(socket);
    }
    Ok((sockets, real))
}

fn bind_unix(settings: &Settings) -> Result<Option<Port>, StartError> {
    let path = &settings.unix_socket;
    if path.is_empty() {
        return Ok(None);
    }
    let socket = listener::bind_unix(Path::new(path), settings.unix_socket_mode, settings.tcp_backlog)
        .map_err(|source| StartError::BindUnix { path: path.clone(), source })?;
    Ok(Some(Port { socket, purpose: PortKind::Main, uses_tls: false }))
}

/// Listens for other nodes. Only the first address is used.
fn bind_bus(settings: &Settings) -> Result<(cluster_thread::Sockets, SocketAddr), StartError> {
    let addr = settings.bus_addrs().first().copied().unwrap_or_else(|| SocketAddr::from(([127, 0, 0, 1], 0)));
    let refused = |source| StartError::BindOtherPort { addr, purpose: "other nodes", flag: "bus-listen", source };
    let sockets = cluster_thread::bind(addr).map_err(refused)?;
    let addr = sockets.addr().map_err(refused)?;
    Ok((sockets, addr))
}
