//! The addresses at which a node listens. Those that are not set explicitly are derived from the main port.

use std::{
    fmt,
    net::{Ipv6Addr, SocketAddr},
    str::FromStr,
};

use crate::settings::Settings;

/// The default redirect port is this far above the main port.
const REDIRECT_OFFSET: u16 = 1000;
/// The default replica port is this far above the main port.
const REPLICA_OFFSET: u16 = 3000;
/// The default admin port is this far above the main port.
const ADMIN_OFFSET: u16 = 2000;
/// The default bus port is this far above the main port.
pub const BUS_OFFSET: u16 = 10_000;

/// A node as operators name it: `HOST`, `HOST:PORT`, or `HOST:PORT@BUSPORT` as in `CLUSTER NODES`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Endpoint {
    /// A name or an address, without brackets.
    pub host: String,
    /// The main port.
    pub port: Option<u16>,
    /// The port for nodes.
    pub bus_port: Option<u16>,
}

impl FromStr for Endpoint {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let read_port = |port: &str| match port.parse::<u16>() {
            Ok(port @ 1..) => Ok(port),
            _ => Err(format!("'{text}' has no valid port: expected HOST:PORT with a port from 1 to 65535")),
        };

        let (place, bus_port) = text.rsplit_once('@').map_or((text, None), |(place, port)| (place, Some(port)));
        let is_bare = place.parse::<Ipv6Addr>().is_ok() || place.ends_with(']');
        let (host, port) =
            place.rsplit_once(':').filter(|_| !is_bare).map_or((place, None), |(host, port)| (host, Some(port)));
        let host = host.trim_start_matches('[').trim_end_matches(']');
        if host.is_empty() || host.contains(':') && host.parse::<Ipv6Addr>().is_err() {
            return Err(format!("'{text}' names no host: expected HOST:PORT, the address for clients of a node"));
        }

        Ok(Self {
            host: host.to_owned(),
            port: port.map(read_port).transpose()?,
            bus_port: bus_port.map(read_port).transpose()?,
        })
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.port {
            Some(port) if self.host.contains(':') => write!(f, "[{}]:{port}", self.host)?,
            Some(port) => write!(f, "{}:{port}", self.host)?,
            None => f.write_str(&self.host)?,
        }
        self.bus_port.map_or(Ok(()), |port| write!(f, "@{port}"))
    }
}

/// A set of client ports. A node has up to two sets: one without TLS and one with TLS.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientPorts {
    /// For any client and any key.
    pub main: Vec<SocketAddr>,
    /// For cluster clients, which follow redirections.
    pub redirect: Vec<SocketAddr>,
    /// For cluster clients that read from this node's replicas.
    pub replica: Vec<SocketAddr>,
}

impl ClientPorts {
    fn new(main: Vec<SocketAddr>, redirect: &[SocketAddr], replica: &[SocketAddr]) -> Self {
        if main.is_empty() {
            return Self::default();
        }
        let redirect = configured_or_derived_addrs(redirect, &main, REDIRECT_OFFSET);
        let replica = configured_or_derived_addrs(replica, &main, REPLICA_OFFSET);
        Self { main, redirect, replica }
    }
}

impl Settings {
    /// The addresses for clients without TLS.
    pub fn plain_ports(&self) -> ClientPorts {
        let main = if self.has_plain_port { self.listen.clone() } else { Vec::new() };
        ClientPorts::new(main, &self.cluster.redirect_listen, &self.cluster.replica_listen)
    }

    /// The addresses for clients with TLS.
    pub fn tls_ports(&self) -> ClientPorts {
        let main = match self.tls.port {
            _ if !self.tls.listen.is_empty() => self.tls.listen.clone(),
            0 => Vec::new(),
            port => self.listen.iter().map(|addr| SocketAddr::new(addr.ip(), port)).collect(),
        };
        ClientPorts::new(main, &self.tls.redirect_listen, &self.tls.replica_listen)
    }

    /// The addresses for clients that use TLS, or for those that do not.
    pub fn client_ports(&self, uses_tls: bool) -> ClientPorts {
        if uses_tls { self.tls_ports() } else { self.plain_ports() }
    }

    /// The main port: the one without TLS, if there is one. The ports for nodes and operators are derived from it.
    pub fn main_addrs(&self) -> Vec<SocketAddr> {
        if self.has_plain_port { self.listen.clone() } else { self.tls_ports().main }
    }

    /// The addresses for other nodes: connections, and gossip datagrams.
    pub fn bus_addrs(&self) -> Vec<SocketAddr> {
        configured_or_derived_addrs(&self.cluster.bus_listen, &self.main_addrs(), BUS_OFFSET)
    }

    /// The addresses for clients of Sentinel. They use TLS if the node has any port with TLS.
    pub fn sentinel_addrs(&self) -> Vec<SocketAddr> {
        let main = self.client_ports(!self.tls_ports().main.is_empty()).main;
        let port = self.cluster.sentinel_port;
        main.iter().filter(|_| port != 0).map(|addr| SocketAddr::new(addr.ip(), port)).collect()
    }

    /// The addresses of the admin HTTP server.
    pub fn admin_addrs(&self) -> Vec<SocketAddr> {
        configured_or_derived_addrs(&self.cluster.admin_listen, &self.main_addrs(), ADMIN_OFFSET)
    }
}

/// Returns `given`, or if that is empty, the `main` addresses with `offset` added to each port.
fn configured_or_derived_addrs(given: &[SocketAddr], main: &[SocketAddr], offset: u16) -> Vec<SocketAddr> {
    if !given.is_empty() {
        return given.to_vec();
    }
    let beside = |addr: &SocketAddr| {
        let port = match addr.port() {
            0 => 0,
            // If the sum exceeds 65535, use any free port. The log shows it, and members learn it by gossip.
            port => port.checked_add(offset).unwrap_or(0),
        };
        SocketAddr::new(addr.ip(), port)
    };
    main.iter().map(beside).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addrs(texts: &[&str]) -> Vec<SocketAddr> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    fn settings_listening_on(addr: &str) -> Settings {
        Settings { listen: addrs(&[addr]), ..Settings::default() }
    }

    #[test]
    fn other_ports_follow_from_the_main_port() {
        let settings = settings_listening_on("127.0.0.1:7001");
        let ports = settings.plain_ports();
        assert_eq!(ports.redirect, addrs(&["127.0.0.1:8001"]));
        assert_eq!(ports.replica, addrs(&["127.0.0.1:10001"]));
        assert_eq!(settings.admin_addrs(), addrs(&["127.0.0.1:9001"]));
        assert_eq!(settings.bus_addrs(), addrs(&["127.0.0.1:17001"]));
        assert_eq!(settings.tls_ports(), ClientPorts::default());
    }

    #[test]
    fn free_port_is_used_if_the_offset_port_does_not_exist() {
        assert_eq!(settings_listening_on("127.0.0.1:0").plain_ports().redirect, addrs(&["127.0.0.1:0"]));
        assert_eq!(settings_listening_on("[::1]:60000").bus_addrs(), addrs(&["[::1]:0"]));
    }

    #[test]
    fn explicit_address_is_kept() {
        let mut settings = settings_listening_on("127.0.0.1:7001");
        settings.cluster.redirect_listen = addrs(&["127.0.0.1:5"]);
        assert_eq!(settings.plain_ports().redirect, addrs(&["127.0.0.1:5"]));
    }

    #[test]
    fn tls_port_has_the_addresses_of_the_plain_port() {
        let mut settings = settings_listening_on("10.0.0.1:7001");
        settings.tls.port = 7100;
        let ports = settings.tls_ports();
        assert_eq!((ports.main, ports.redirect), (addrs(&["10.0.0.1:7100"]), addrs(&["10.0.0.1:8100"])));
        assert_eq!(settings.bus_addrs(), addrs(&["10.0.0.1:17001"]));
        settings.tls.listen = addrs(&["10.0.0.2:7200"]);
        assert_eq!(settings.tls_ports().replica, addrs(&["10.0.0.2:10200"]));
    }

    #[test]
    fn without_a_plain_port_no_client_port_is_plain() {
        let mut settings = Settings { has_plain_port: false, ..settings_listening_on("10.0.0.1:7001") };
        settings.cluster.redirect_listen = addrs(&["10.0.0.1:5"]);
        settings.tls.port = 7100;
        assert_eq!(settings.plain_ports(), ClientPorts::default());
        assert_eq!(settings.bus_addrs(), addrs(&["10.0.0.1:17100"]));
    }
}
