//! The settings of a node as a member of a cluster: its addresses, its seeds, and how the cluster behaves.

use std::{
    fmt,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

use rondache_common::options::Retention;
use rondache_protocol::{
    bus::hello::{Refusal, VERSIONS},
    slot::WholeDatabases,
    time::BootTime,
};

use crate::{secret_file::SecretFile, settings::Settings};

/// The longest `request-deadline`. Owners keep the replies of writes for longer than the deadline, so this bound limits
/// their memory.
pub(crate) const REQUEST_DEADLINE_MAX_MS: u64 = 60_000;

/// Within this time, in ms, an entry node detects the loss of an owner.
pub const FAILURE_DETECTION_MAX_MS: u64 = 5000;

/// Whether a node without a quorum serves writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PartitionPolicy {
    /// Both sides of a partition serve writes. When the partition heals, each slot keeps only one side's owner.
    #[default]
    Available,
    /// A node without a quorum refuses writes.
    Majority,
}

/// Which node executes reads that arrive at the main port.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadFrom {
    /// The owner. A read sees every acknowledged write.
    #[default]
    Owner,
    /// A replica that is in sync, if there is one.
    Replica,
    /// The entry node if it owns or replicates the slot, else a node in its zone, else the owner.
    Nearest,
}

/// The settings of a node as a member of a cluster.
#[derive(Clone)]
pub struct ClusterSettings {
    /// The parameters that were set explicitly, even if to their default values.
    pub configured: Vec<&'static str>,
    /// `redirect-listen`; empty: the addresses of `listen` with port + 1000.
    pub redirect_listen: Vec<SocketAddr>,
    /// `replica-listen`; empty: the addresses of `listen` with port + 3000.
    pub replica_listen: Vec<SocketAddr>,
    /// `bus-listen`; empty: the addresses of `listen` with port + 10000.
    pub bus_listen: Vec<SocketAddr>,
    /// `admin-listen`; empty: the addresses of `listen` with port + 2000.
    pub admin_listen: Vec<SocketAddr>,
    /// `advertise`: host name or address by which others reach this node; empty: the first address of `listen`.
    pub advertise: String,
    /// The main port given in `advertise`. The other advertised ports are shifted by the same amount as the main port.
    pub advertised_port: Option<u16>,
    /// The bus port in `advertise`, which overrides the usual offset.
    pub advertised_bus_port: Option<u16>,
    /// The IP address that other nodes and clients should use for this node, if one was found at startup. It comes from
    /// `advertise`. For a node that listens on all interfaces, it is the address that other nodes see.
    pub advertised_ip: Option<IpAddr>,
    /// `join`: the seeds, as `HOST:PORT` of their main ports. One that answers is sufficient.
    pub join: Vec<String>,
    /// `expect-nodes`: a first start waits until it has found this many nodes, itself included. A restart has
    /// its own default.
    pub nodes_expected: usize,
    /// `new-cluster`: whether the node forgets the cluster that it was in before.
    pub is_new: bool,
    /// `whole-databases`: the databases that each keep all their keys in one slot. The node that starts a cluster
    /// chooses them.
    pub whole_databases: WholeDatabases,
    /// `sentinel-port`. 0: none.
    pub sentinel_port: u16,
    /// `sentinel-name`
    pub sentinel_name: String,
    /// Whether the node runs as the `rondache` binary, and is not embedded in a service. Only then does it keep files
    /// in `dir`, watch its container's memory limit, and restart itself to merge into another cluster.
    pub has_own_process: bool,
    /// `node-name`
    pub node_name: String,
    /// `cluster-name`. Nodes with different names never join each other.
    pub name: String,
    /// `cluster-secret-file`: where the secret was read from, if it was.
    pub secret_file: SecretFile,
    /// `cluster-secret`; empty: none.
    pub secret: String,
    /// Whether the node has made up `secret` at its start, so that no other node can join.
    pub is_secret_random: bool,
    /// `cluster-second-secret`; empty: none.
    pub second_secret: String,
    /// `replicas`: replicas of each slot, not counting its owner.
    pub replicas: usize,
    /// `write-acks`: the number of replicas that must have a write before the client gets its reply.
    pub write_acks: usize,
    /// `partition-policy`
    pub partition_policy: PartitionPolicy,
    /// `weight`: the node's relative share of the slots, in hundredths. 0: it owns no slots. `None` (`auto`): in
    /// proportion to `maxmemory` if all members have one, else a weight of 1.
    pub weight: Option<u32>,
    /// `zone`; empty: none.
    pub zone: String,
    /// `read-from`
    pub read_from: ReadFrom,
    /// `rebalance-bandwidth`: bytes a second that a node sends to move slots. 0: no limit.
    pub rebalance_bytes_per_s: u64,
    /// `request-deadline`: how long a request may wait for its slot's owner, in ms.
    pub request_deadline_ms: u64,
    /// `probe-interval`: time between two probes of other members, in ms.
    pub probe_interval_ms: u64,
    /// `suspicion-timeout`: how long a suspect member has to refute its death, in ms.
    pub suspicion_ms: u64,
    /// `forget-after`: how long a dead member still counts as a known member when the quorum is computed, in ms. It
    /// stops counting earlier if a new member takes its place. 0: no time limit.
    pub forget_after_ms: u64,
    /// `upgrade-delay`: how long all members must run a newer release before the cluster version rises. `None`: it
    /// never rises.
    pub upgrade_delay_ms: Option<u64>,
    /// The cluster version, from the catalog. 0: not known yet.
    pub version: u16,
    /// The lowest and the highest cluster version that this binary supports.
    pub versions: (u16, u16),
}

impl fmt::Debug for ClusterSettings {
    /// Prints no fields, so that the cluster secret cannot end up in a log.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterSettings").finish_non_exhaustive()
    }
}

impl Default for ClusterSettings {
    fn default() -> Self {
        Self {
            configured: Vec::new(),
            redirect_listen: Vec::new(),
            replica_listen: Vec::new(),
            bus_listen: Vec::new(),
            admin_listen: Vec::new(),
            advertise: String::new(),
            advertised_port: None,
            advertised_bus_port: None,
            advertised_ip: None,
            join: Vec::new(),
            nodes_expected: 1,
            is_new: false,
            whole_databases: WholeDatabases::default(),
            sentinel_port: 0,
            sentinel_name: "mymaster".to_owned(),
            has_own_process: false,
            node_name: String::new(),
            name: "rondache".to_owned(),
            secret_file: SecretFile::default(),
            secret: String::new(),
            is_secret_random: false,
            second_secret: String::new(),
            replicas: 1,
            write_acks: 0,
            partition_policy: PartitionPolicy::Available,
            weight: None,
            zone: String::new(),
            read_from: ReadFrom::Owner,
            rebalance_bytes_per_s: 64 * 1024 * 1024,
            request_deadline_ms: 5000,
            probe_interval_ms: 300,
            suspicion_ms: 1200,
            forget_after_ms: 10 * 60 * 1000,
            upgrade_delay_ms: Some(60 * 60 * 1000),
            version: 0,
            versions: (VERSIONS.0, VERSIONS.1 + u16::from(cfg!(feature = "next-version"))),
        }
    }
}

impl ClusterSettings {
    /// How long owners remember write ids, so that a retry does not run twice. It must exceed the sum of two times: how
    /// long an entry node may retry a request, and how long it takes to detect the owner's death.
    pub fn write_id_retention(&self, now: BootTime) -> Retention {
        Retention { now, kept_ms: 2 * self.request_deadline_ms + 2 * FAILURE_DETECTION_MAX_MS }
    }
}

impl ClusterSettings {
    /// Checks that a running node can go from the secrets of `before` to these without losing its cluster.
    ///
    /// # Errors
    /// The change would cut the node off. The text says what to do instead.
    pub fn check_secret_change_from(&self, before: &Self) -> Result<(), &'static str> {
        let is_swap = self.secret == before.second_secret && self.second_secret == before.secret;
        if self.secret.is_empty() != before.secret.is_empty() {
            Err("a running node can neither get its first secret nor lose its last one")
        } else if self.secret != before.secret && !is_swap {
            Err("first make the new secret the cluster-second-secret of all nodes, then swap the two in one step")
        } else {
            Ok(())
        }
    }
}

impl Settings {
    /// Whether only clients on this machine may connect: `protected-mode` is on, and the default user needs no
    /// password. The cluster's settings do not matter here.
    pub fn is_protected_mode_active(&self) -> bool {
        self.protected_mode && self.users.default_user().allows_login_without_password()
    }

    /// Whether a node at `peer` may be a member of the same cluster. Applies to both directions, to connections and to
    /// datagrams. If there is a secret, the node must also prove that it knows it.
    ///
    /// # Errors
    /// The node is not admitted. The refusal names the missing setting.
    pub fn check_peer_allowed(&self, peer: IpAddr) -> Result<(), Refusal> {
        if !self.cluster.secret.is_empty() {
            Ok(())
        } else if !self.users.allow_everything_without_login() {
            // Refuse peers if clients need a login but nodes need no secret: anyone could join as a member and read
            // every key.
            Err(Refusal::PasswordWithoutSecret)
        } else if peer.to_canonical().is_loopback() {
            Ok(())
        } else {
            Err(Refusal::NoSecret)
        }
    }

    /// The name for humans: `node-name`, or else the host's name with the main port.
    pub fn node_name(&self) -> String {
        if !self.cluster.node_name.is_empty() {
            return self.cluster.node_name.clone();
        }
        let system = rustix::system::uname();
        let host = system.nodename().to_str().ok().filter(|host| !host.is_empty()).unwrap_or("node");
        let port = self.main_addrs().first().map_or(0, SocketAddr::port);
        format!("{host}:{port}")
    }

    /// Chooses from `addrs`, all addresses of this node, the one that a client can reach. `local` is the IP address
    /// that the client has connected to.
    pub fn addr_reachable_by_client(&self, addrs: &[SocketAddr], local: IpAddr) -> SocketAddr {
        let listens =
            |addr: &&SocketAddr| addr.ip() == local || addr.ip().is_unspecified() && addr.is_ipv4() == local.is_ipv4();
        match addrs.iter().find(listens) {
            // Without `advertise`, return the IP address that the client has connected to, which is known to work for
            // it.
            Some(addr) if self.cluster.advertise.is_empty() => SocketAddr::new(local, addr.port()),
            _ => self.advertised_addr(addrs.first().copied().unwrap_or_else(|| SocketAddr::new(local, 0))),
        }
    }

    /// The address to advertise for the listening address `addr`. It uses the advertised IP that was found at startup.
    /// If none was found, an unspecified address becomes loopback.
    pub fn advertised_addr(&self, addr: SocketAddr) -> SocketAddr {
        let is_named = !self.cluster.advertise.is_empty();
        if let Some(ip) = self.cluster.advertised_ip.filter(|_| is_named || addr.ip().is_unspecified()) {
            return SocketAddr::new(ip, self.advertised_port(addr));
        }
        loopback_if_unspecified(addr)
    }

    /// The host in `advertise`, unless it is an IP address.
    pub fn advertised_hostname(&self) -> Option<&str> {
        Some(self.cluster.advertise.as_str()).filter(|host| !host.is_empty() && host.parse::<IpAddr>().is_err())
    }

    fn advertised_port(&self, addr: SocketAddr) -> u16 {
        let Some(outer) = self.cluster.advertised_port.filter(|_| addr.port() != 0) else { return addr.port() };
        let inner = self.main_addrs().first().map_or(outer, SocketAddr::port);
        let bus_port = self.cluster.advertised_bus_port.filter(|_| self.bus_addrs().contains(&addr));
        bus_port.unwrap_or(addr.port().wrapping_sub(inner).wrapping_add(outer))
    }
}

/// The address, or loopback if it stands for all interfaces.
pub fn loopback_if_unspecified(addr: SocketAddr) -> SocketAddr {
    let ip = match addr.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    SocketAddr::new(ip, addr.port())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings_listening_on(addr: &str) -> Settings {
        Settings { listen: vec![addr.parse().unwrap()], ..Settings::default() }
    }

    #[test]
    fn client_ports_accept_other_machines_only_with_password_or_explicit_no() {
        let mut settings = Settings::default();
        settings.cluster.secret = "s".to_owned();
        settings.cluster.join = vec!["a:1".to_owned()];
        assert!(settings.is_protected_mode_active());
        settings.protected_mode = false;
        assert!(!settings.is_protected_mode_active());
        settings.protected_mode = true;
        settings.set_password("p").unwrap();
        assert!(!settings.is_protected_mode_active());
    }

    #[test]
    fn nodes_need_the_secret_except_on_one_machine_without_a_password() {
        let here = IpAddr::from([127, 0, 0, 1]);
        let faraway = IpAddr::from([10, 0, 0, 1]);
        let mut settings = Settings { protected_mode: false, ..Settings::default() };
        settings.cluster.join = vec!["a:1".to_owned()];
        assert_eq!(
            (settings.check_peer_allowed(here), settings.check_peer_allowed(faraway)),
            (Ok(()), Err(Refusal::NoSecret))
        );

        settings.set_password("p").unwrap();
        for peer in [here, faraway] {
            assert_eq!(settings.check_peer_allowed(peer), Err(Refusal::PasswordWithoutSecret));
        }

        settings.cluster.secret = "s".to_owned();
        assert_eq!((settings.check_peer_allowed(here), settings.check_peer_allowed(faraway)), (Ok(()), Ok(())));
    }

    #[test]
    fn advertised_ports_keep_their_distances() {
        let mut settings = settings_listening_on("0.0.0.0:6379");
        settings.cluster.advertise = "host".to_owned();
        settings.cluster.advertised_ip = Some([10, 1, 2, 3].into());
        settings.cluster.advertised_port = Some(7001);
        let ports = |settings: &Settings| {
            [6379, 7379, 16379].map(|port| settings.advertised_addr(([0, 0, 0, 0], port).into()).port())
        };
        assert_eq!(ports(&settings), [7001, 8001, 17001]);
        settings.cluster.advertised_bus_port = Some(30_000);
        assert_eq!(ports(&settings), [7001, 8001, 30_000]);
    }

    #[test]
    fn advertised_address_replaces_the_host_but_not_the_port() {
        let mut settings = settings_listening_on("0.0.0.0:7001");
        let addr = settings.listen[0];
        assert_eq!(settings.advertised_addr(addr), "127.0.0.1:7001".parse().unwrap());
        settings.cluster.advertised_ip = Some(IpAddr::from([10, 1, 2, 3]));
        assert_eq!(settings.advertised_addr(addr), "10.1.2.3:7001".parse().unwrap());
        let one = "127.0.0.1:7001".parse().unwrap();
        assert_eq!(settings.advertised_addr(one), one, "where it listens is an address");
        settings.cluster.advertise = "host".to_owned();
        assert_eq!(settings.advertised_addr(one), "10.1.2.3:7001".parse().unwrap());
    }
}
