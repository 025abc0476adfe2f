//! This node as a member of its cluster: what it knows of the others, and its connections to them.
//!
//! | module | holds |
//! |---|---|
//! | [`applications`] | the applications that a node recognises, and their remedies |
//! | [`bus`] | connections between nodes |
//! | [`catalog`] | settings, users, rules and code that all nodes share |
//! | `control_requests` | requests of operators to the cluster layer |
//! | [`flushes`] | the flushes of this node's clients that are under way |
//! | [`meter`] | how the cluster thread's memory is counted |
//! | [`obstacles`] | the commands of clients that a cluster refuses |
//! | [`prerequisites`] | the settings that keep other nodes from joining |
//! | [`problems`] | what is wrong with this node, and the remedies |
//! | [`routing`] | the node that executes each slot's commands, as the workers look it up |
//! | [`saved`] | the file by which a restarted node finds its cluster |
//! | [`sentinel`] | the member that Sentinel's clients get as their master |
//! | [`shared_catalog`] | the catalog as threads share it, and its messages |
//! | [`status`] | the latest status for users and operators, and counters |
//! | [`thread`] | the thread that gossips, serves the bus port and runs the control links |

pub mod applications;
pub mod bus;
pub mod catalog;
pub(crate) mod control_requests;
pub mod flushes;
pub mod meter;
pub mod obstacles;
pub mod prerequisites;
pub mod problems;
pub mod routing;
pub mod saved;
pub mod sentinel;
pub mod shared_catalog;
pub mod status;
pub mod thread;
pub mod version;

use std::{net::SocketAddr, sync::Arc};

use parking_lot::Mutex;
use rondache_cluster::member::{Addrs, ClientAddrs, WEIGHT_ONE};
use rondache_config::{cluster::loopback_if_unspecified, settings::Settings};
use rondache_protocol::{
    bus::identity::{Identity, NodeId},
    time::UnixTime,
};
use rondache_status::{ClusterStatus, KeysByDatabase};

use self::{
    bus::forwarding::SharedDialler,
    catalog::Catalog,
    control_requests::ControlRequests,
    problems::Problems,
    routing::{Routing, awaited::SlotsAwaitingReplicas, guard::FreezeGuard, read_routes::ReadRoutes},
    shared_catalog::SharedCatalog,
    status::{GossipStats, ReplicationStats, StatusCell},
};

/// The cluster state that all threads of a node share. A single node is a cluster of one.
#[derive(Debug)]
pub struct Cluster {
    /// This node and its generation.
    pub identity: Identity,
    /// Which node executes each slot's commands.
    pub routing: Routing,
    /// Which replicas serve reads.
    pub read_routes: ReadRoutes,
    /// Holds back requests after this node was frozen, until it knows that it still owns its slots.
    pub guard: FreezeGuard,
    /// The latest cluster status for users and operators.
    pub status: StatusCell,
    /// Requests of operators to the cluster layer.
    pub control: ControlRequests,
    /// The cluster's settings, users, rules and code.
    pub catalog: Arc<SharedCatalog>,
    /// The dialler with which workers open their links to other nodes.
    pub forwarding: SharedDialler,
    /// Slots whose writes wait for replicas.
    pub awaited: SlotsAwaitingReplicas,
    /// The flushes of this node's clients that are under way.
    pub flushes: flushes::RunningFlushes,
    /// The sum of the keys that the other members have last reported.
    pub keys_of_others: Mutex<KeysByDatabase>,
    /// What is wrong with this node.
    pub problems: Arc<Problems>,
    /// Counters of the cluster thread.
    pub gossip_stats: Arc<GossipStats>,
    /// Counters of replication.
    pub replication_stats: Arc<ReplicationStats>,
}

impl Cluster {
    /// A cluster of this node alone, which owns every slot. `started_at` is its generation.
    pub fn new(id: NodeId, started_at: UnixTime, settings: &Settings) -> Self {
        let mut catalog = Catalog::new(id, settings, started_at);
        if settings.cluster.join.is_empty() {
            catalog.fill_from_own_settings();
        }
        Self {
            identity: Identity { generation: started_at.as_ms(), id },
            routing: Routing::default(),
            read_routes: ReadRoutes::default(),
            guard: FreezeGuard::default(),
            status: StatusCell::default(),
            control: ControlRequests::default(),
            catalog: Arc::new(SharedCatalog::new(catalog)),
            forwarding: SharedDialler::default(),
            awaited: SlotsAwaitingReplicas::default(),
            flushes: flushes::RunningFlushes::default(),
            keys_of_others: Mutex::default(),
            problems: Arc::default(),
            gossip_stats: Arc::default(),
            replication_stats: Arc::default(),
        }
    }

    /// The cluster's state as this node knows it.
    pub fn status(&self, settings: &Settings) -> Arc<ClusterStatus> {
        self.status.latest().unwrap_or_else(|| Arc::new(self.standalone_status(settings)))
    }

    /// The status of this node as a cluster of one.
    pub fn standalone_status(&self, settings: &Settings) -> ClusterStatus {
        let name = settings.cluster.name.clone();
        let mut status = ClusterStatus::standalone(&self.identity, settings.node_name(), own_addrs(settings), name);
        status.replicas = settings.cluster.replicas;
        status.cluster_version = settings.cluster.version;
        status.write_acks = settings.cluster.write_acks;
        status.problems = self.problems.list();
        let growth = || self.problems.obstacles.growth(settings, !self.routing.is_clustered());
        status.growth = self.routing.is_alone().then(growth);
        for me in &mut status.members {
            me.weight = settings.cluster.weight.unwrap_or(WEIGHT_ONE);
            me.zone = settings.cluster.zone.clone();
            me.hostname = settings.advertised_hostname().map(str::to_owned);
        }
        status
    }

    /// Whether this node may execute writes. `false` if it has no quorum and `partition-policy` is `majority`.
    #[inline]
    pub fn may_write(&self) -> bool {
        !self.routing.refuses_writes()
    }
}

/// The addresses of a node with these settings: the first address of each kind, as it is advertised. Without a cluster
/// secret only nodes on the same machine can be members. A bus port that listens on all addresses is then advertised
/// with the loopback address, unless an address to advertise is configured.
pub fn own_addrs(settings: &Settings) -> Addrs {
    let nowhere = SocketAddr::from(([127, 0, 0, 1], 0));
    let first = |addrs: &[SocketAddr]| settings.advertised_addr(addrs.first().copied().unwrap_or(nowhere));
    let bus = settings.bus_addrs().first().copied().unwrap_or(nowhere);
    let is_local = settings.cluster.secret.is_empty() && settings.cluster.advertise.is_empty();
    let plain = settings.plain_ports();
    let tls = settings.tls_ports();
    let with_tls = ClientAddrs { main: first(&tls.main), redirect: first(&tls.redirect), replica: first(&tls.replica) };

    Addrs {
        client: first(&settings.main_addrs()),
        redirect: first(&plain.redirect),
        replica: first(&plain.replica),
        bus: if is_local { loopback_if_unspecified(bus) } else { settings.advertised_addr(bus) },
        admin: first(&settings.admin_addrs()),
        tls: (!tls.main.is_empty()).then_some(with_tls),
    }
}
