//! Several nodes in this process that know each other, without the coordinators that assign slots.

use std::{
    net::{Ipv4Addr, SocketAddr, TcpListener},
    sync::Arc,
    thread,
};

use rondache_cluster::member::Addrs;
use rondache_peers::{
    bus::forwarding::PlainDial,
    routing::{Peer, PeerIndex, Route},
};
use rondache_protocol::{
    slot::{SLOTS, slot_of},
    time::UnixTime,
};
use rondache_server::{Node, RunningNode, Settings};
use rondache_test_kit::wire::Wire;

/// Settings without TTL jitter, and with ports that the system chooses.
pub(crate) fn settings() -> Settings {
    let listen = vec![SocketAddr::from((Ipv4Addr::LOCALHOST, 0))];
    Settings { listen, threads: 2, ttl_jitter_percent: 0, ..Settings::default() }
}

/// Nodes that forward each other's requests.
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<RunningNode>,
}

impl Cluster {
    /// Starts nodes that share the slots evenly. The first node owns the first slots.
    pub(crate) fn start(count: usize) -> Self {
        Self::start_with(count, |_| {})
    }

    /// As [`Cluster::start`], with changed settings.
    pub(crate) fn start_with(count: usize, change: impl Fn(&mut Settings)) -> Self {
        let mut nodes = Vec::new();
        let mut buses = Vec::new();
        for _ in 0..count {
            let mut settings = settings();
            change(&mut settings);
            let node = Node::start(settings).expect("loopback has ports");
            // Dial without a handshake, which the test's bus listeners do not support.
            node.node().cluster.forwarding.set_dialler(Arc::new(PlainDial));

            let bus = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("loopback has ports");
            buses.push(bus.local_addr().expect("a bound socket"));
            let workers = node.workers().clone();
            thread::spawn(move || {
                for stream in bus.incoming().map_while(Result::ok) {
                    workers.serve_peer(stream);
                }
            });
            nodes.push(node);
        }

        let cluster = Self { nodes };
        for at in 0..count {
            for other in (0..count).filter(|other| *other != at) {
                let index = cluster.routing(at).put_peer(cluster.peer(other, buses[other]));
                assert_eq!(index, Some(cluster.peer_index(at, other)));
            }
        }

        for slot in 0..SLOTS {
            cluster.assign_slot(slot, cluster.initial_owner(slot));
        }

        // A node that still owned all slots would conclude that its peers have left.
        for at in 0..count {
            cluster.routing(at).set_clustered(true);
        }
        cluster
    }

    /// The owner of a slot at the start.
    fn initial_owner(&self, slot: u16) -> usize {
        usize::from(slot) * self.nodes.len() / usize::from(SLOTS)
    }

    pub(crate) fn routing(&self, at: usize) -> &rondache_peers::routing::Routing {
        &self.nodes[at].node().cluster.routing
    }

    fn peer(&self, at: usize, bus: SocketAddr) -> Peer {
        let client = self.nodes[at].addr();
        let addrs = Addrs { client, redirect: client, replica: client, bus, admin: client, tls: None };
        Peer { identity: self.nodes[at].node().cluster.identity, addrs, hostname: None, is_dead: false }
    }

    /// The index of node `other` among the peers of node `at`.
    fn peer_index(&self, at: usize, other: usize) -> PeerIndex {
        PeerIndex(if other < at { other } else { other - 1 } as u16)
    }

    /// Makes a node the owner of a slot, as all nodes see it.
    pub(crate) fn assign_slot(&self, slot: u16, owner: usize) {
        for at in 0..self.nodes.len() {
            self.set_owner_at_node(at, slot, owner);
        }
    }

    /// Sets the owner of a slot, as one node sees it.
    pub(crate) fn set_owner_at_node(&self, at: usize, slot: u16, owner: usize) {
        let route = if at == owner { Route::Mine } else { Route::Peer(self.peer_index(at, owner)) };
        self.set_route(at, slot, route);
    }

    /// Sets where node `at` sends the requests for a slot.
    pub(crate) fn set_route(&self, at: usize, slot: u16, route: Route) {
        self.nodes[at].node().store.with_slot_control(slot, |control| {
            if route == Route::Mine {
                _ = control.unpark()
            } else {
                control.park(UnixTime::ZERO)
            }
            self.routing(at).set(slot, route, false);
        });
        self.routing(at).notify_routes_changed();
    }

    /// Waits until a command is blocked at a node.
    pub(crate) fn wait_for_blocked(&self, at: usize) {
        while self.nodes[at].node().blocked.is_empty() {
            thread::sleep(std::time::Duration::from_millis(1));
        }
    }

    /// A connection to a node.
    pub(crate) fn connect(&self, at: usize) -> Wire {
        Wire::connect(self.nodes[at].addr())
    }

    /// A key in a slot that `owner` owned at the start. Different numbers give different keys.
    pub(crate) fn key_owned_by(&self, owner: usize, number: usize) -> String {
        let owns = |key: &String| self.initial_owner(slot_of(key.as_bytes())) == owner;
        (0..).map(|index| format!("key:{index}")).filter(owns).nth(number).expect("there are enough keys")
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.nodes.iter().for_each(RunningNode::shutdown);
    }
}
