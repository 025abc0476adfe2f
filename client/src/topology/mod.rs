//! The client's copy of the slot table, and how it is updated.
//!
//! A *topology* is a snapshot with the owner and the replicas of each slot. Calls read it without waiting. A background
//! task replaces it, and redirections correct single slots in place until then.
//!
//! Rondache nodes have two client ports. The *redirect port*, which CLUSTER SLOTS lists, is used for commands to the
//! owner. The *main port* serves every key. Main ports are used as *entries*: for commands without keys, and if an
//! owner cannot be reached.

mod parse;
mod refresher;
mod registry;

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU16, AtomicUsize, Ordering},
};

use rondache_protocol::slot::SLOTS;

pub(crate) use parse::{ListedNode, SlotRange, parse_slot_ranges};
pub(crate) use refresher::RefreshTrigger;
pub(crate) use registry::NodeRegistry;

use crate::config::seed::HostPort;
use crate::conn::Conn;
use crate::metrics::commands::NodeMetrics;
use crate::policy::NodeLoad;

/// A node with its multiplexed connections.
pub(crate) struct NodeLink {
    pub(crate) addr: HostPort,
    conns: Box<[Conn]>,
    /// A separate connection for requests that would delay others: large ones, and cache invalidations. It is
    /// established on first use.
    side_conn: Conn,
    next: AtomicUsize,
    /// Whether a slot table has ever named this address.
    was_listed: AtomicBool,
    pub(crate) metrics: NodeMetrics,
    /// The node's latency and reads in flight, for choosing among replicas. Not updated with `ReadPolicy::OwnerOnly`.
    pub(crate) load: Arc<NodeLoad>,
}

impl NodeLink {
    pub(crate) fn new(addr: HostPort, conns: Box<[Conn]>, side_conn: Conn, hedge_quantile: f64) -> Self {
        Self {
            addr,
            conns,
            side_conn,
            next: AtomicUsize::new(0),
            was_listed: AtomicBool::new(false),
            metrics: NodeMetrics::default(),
            load: Arc::new(NodeLoad::new(hedge_quantile)),
        }
    }

    /// Returns the connection for the next request. Several connections are used in turn.
    #[inline]
    pub(crate) fn conn(&self) -> &Conn {
        match &*self.conns {
            [only] => only,
            conns => &conns[self.next.fetch_add(1, Ordering::Relaxed) % conns.len()],
        }
    }

    pub(crate) fn side_conn(&self) -> &Conn {
        &self.side_conn
    }

    pub(crate) fn name(&self) -> Arc<str> {
        self.conns.first().map_or_else(|| "?".into(), |conn| conn.name().clone())
    }

    /// Whether requests fail at once, because the last attempts to connect failed recently.
    pub(crate) fn is_down(&self) -> bool {
        self.conns.iter().all(Conn::is_backing_off)
    }

    /// Whether the last attempt to connect has failed for each connection in `conns`.
    fn last_connects_failed(&self) -> bool {
        self.conns.iter().all(Conn::last_connect_failed)
    }

    /// Whether the node is known to reply. Until then another node should serve its requests.
    #[inline]
    pub(crate) fn is_responsive(&self) -> bool {
        self.conns.iter().all(Conn::is_responsive)
    }

    pub(crate) fn note_timeout(&self) {
        self.conns.iter().for_each(Conn::note_timeout);
    }

    pub(crate) fn was_in_slot_table(&self) -> bool {
        self.was_listed.load(Ordering::Relaxed)
    }

    pub(crate) fn is_up(&self) -> bool {
        self.conns.iter().any(Conn::is_up)
    }

    /// Returns the number of requests that wait for the node's replies.
    pub(crate) fn in_flight(&self) -> usize {
        self.conns.iter().chain([&self.side_conn]).map(Conn::in_flight).sum()
    }

    pub(crate) fn close(&self) {
        self.conns.iter().chain([&self.side_conn]).for_each(Conn::close);
    }
}

/// A node that can serve a read.
#[derive(Clone, Copy)]
pub(crate) struct ReadNode<'a> {
    pub(crate) link: &'a Arc<NodeLink>,
    pub(crate) traits: &'a ListedNode,
    pub(crate) is_owner: bool,
}

/// Marks a slot without an owner in `Topology::owners`.
const NO_OWNER: u16 = u16::MAX;

/// A snapshot of the slot table.
pub(crate) struct Topology {
    /// All owners and replicas.
    pub(crate) nodes: Vec<Arc<NodeLink>>,
    /// The details of each node, in the order of `nodes`.
    traits: Vec<ListedNode>,
    /// For each slot the owner's index in `nodes`.
    owners: Box<[AtomicU16]>,
    /// For each slot the index of its group of replicas in `replicas`.
    replicas_of: Box<[u16]>,
    replicas: Vec<Box<[u16]>>,
    /// The nodes for commands without keys, and for commands whose owner cannot be reached.
    pub(crate) entries: Vec<Arc<NodeLink>>,
    next_entry: AtomicUsize,
    /// Whether the nodes form a cluster.
    pub(crate) is_cluster: bool,
    /// Whether the nodes in `entries` forward commands to the owner, as Rondache's main ports do, instead of replying
    /// MOVED.
    pub(crate) entry_nodes_forward: bool,
}

impl Topology {
    /// Creates the topology of a server without a cluster: one node that owns all slots. `others` serve the same keys,
    /// and are used if that node fails.
    pub(crate) fn single(node: Arc<NodeLink>, others: Vec<Arc<NodeLink>>) -> Self {
        Self {
            nodes: vec![node.clone()],
            traits: vec![ListedNode { addr: node.addr.clone(), main_port: None, zone: None, weight: 1.0 }],
            owners: (0..SLOTS).map(|_| AtomicU16::new(0)).collect(),
            replicas_of: vec![0; usize::from(SLOTS)].into(),
            replicas: vec![Box::default()],
            entry_nodes_forward: !others.is_empty(),
            entries: [node].into_iter().chain(others).collect(),
            next_entry: AtomicUsize::new(0),
            is_cluster: false,
        }
    }

    /// Creates a topology from the reply of CLUSTER SLOTS.
    pub(crate) fn cluster(
        ranges: &[SlotRange],
        entries: Vec<Arc<NodeLink>>,
        entry_nodes_forward: bool,
        mut link: impl FnMut(&HostPort) -> Arc<NodeLink>,
    ) -> Self {
        let mut nodes: Vec<Arc<NodeLink>> = Vec::new();
        let mut traits: Vec<ListedNode> = Vec::new();

        // Returns a node's index in `nodes`, and adds the node if it is new. CLUSTER SLOTS lists a Rondache node under
        // two ports: a writable one where it is the owner, and a read-only one where it is a replica. Owners are added
        // first, so that the writable port is kept.
        let mut place = |listed: &ListedNode| {
            let is_same = |known: &ListedNode| {
                known.addr == listed.addr || known.main_port.is_some() && known.main_addr() == listed.main_addr()
            };
            let found = traits.iter().position(is_same).unwrap_or_else(|| {
                nodes.push(link(&listed.addr));
                traits.push(listed.clone());
                nodes.len() - 1
            });
            u16::try_from(found).unwrap_or(NO_OWNER)
        };
        for range in ranges {
            place(&range.owner);
        }

        let owners: Box<[AtomicU16]> = (0..SLOTS).map(|_| AtomicU16::new(NO_OWNER)).collect();
        let mut replicas_of = vec![0u16; usize::from(SLOTS)];
        let mut replicas: Vec<Box<[u16]>> = vec![Box::default()];
        for range in ranges {
            let owner = place(&range.owner);
            let group: Box<[u16]> = range.replicas.iter().map(&mut place).collect();
            let group_place = replicas.iter().position(|known| *known == group).unwrap_or_else(|| {
                replicas.push(group);
                replicas.len() - 1
            });

            let span = usize::from(range.first)..=usize::from(range.last);
            owners.get(span.clone()).unwrap_or_default().iter().for_each(|slot| slot.store(owner, Ordering::Relaxed));
            let group_place = u16::try_from(group_place).unwrap_or(0);
            replicas_of.get_mut(span).unwrap_or_default().fill(group_place);
        }

        nodes.iter().for_each(|node| node.was_listed.store(true, Ordering::Relaxed));
        let next_entry = AtomicUsize::new(fastrand::usize(..1 << 16));
        let replicas_of = replicas_of.into();
        Self {
            nodes,
            traits,
            owners,
            replicas_of,
            replicas,
            entries,
            next_entry,
            is_cluster: true,
            entry_nodes_forward,
        }
    }

    /// Returns the owner of a slot.
    #[inline]
    pub(crate) fn owner(&self, slot: u16) -> Option<&Arc<NodeLink>> {
        let place = self.owners.get(usize::from(slot))?.load(Ordering::Relaxed);
        self.nodes.get(usize::from(place))
    }

    /// Returns the indexes in `nodes` of a slot's replicas.
    fn replicas(&self, slot: u16) -> impl Iterator<Item = u16> {
        let group = self.replicas_of.get(usize::from(slot)).and_then(|place| self.replicas.get(usize::from(*place)));
        group.into_iter().flatten().copied()
    }

    /// Returns the nodes that can serve reads of a slot, beginning with the owner.
    pub(crate) fn read_nodes(&self, slot: u16) -> impl Iterator<Item = ReadNode<'_>> {
        let owner = self.owners.get(usize::from(slot)).map(|place| place.load(Ordering::Relaxed));
        let replicas = self.replicas(slot).filter(move |place| Some(*place) != owner);
        let owner = owner.map(|place| (place, true));
        owner.into_iter().chain(replicas.map(|place| (place, false))).filter_map(|(place, is_owner)| {
            let link = self.nodes.get(usize::from(place))?;
            let traits = self.traits.get(usize::from(place))?;
            Some(ReadNode { link, traits, is_owner })
        })
    }

    /// Maps a node's address in CLUSTER SLOTS to that of its main port, which serves every key.
    pub(crate) fn main_addr_of(&self, listed: &HostPort) -> Option<HostPort> {
        let place = self.nodes.iter().position(|node| node.addr == *listed)?;
        self.traits.get(place)?.main_addr()
    }

    /// Changes a slot's owner after MOVED. Does nothing if the new owner is unknown; the next refresh will add it.
    pub(crate) fn set_owner(&self, slot: u16, owner: &HostPort) {
        let found = self.nodes.iter().position(|node| node.addr == *owner);
        let place = found.and_then(|place| u16::try_from(place).ok());
        if let (Some(place), Some(slot)) = (place, self.owners.get(usize::from(slot))) {
            slot.store(place, Ordering::Relaxed);
        }
    }

    /// Picks an entry node by round robin. Prefers nodes that are known to reply, then those without a recent failure.
    /// Returns `avoid` only if no other node is as good.
    pub(crate) fn next_entry_node(&self, avoid: Option<&HostPort>) -> Option<&Arc<NodeLink>> {
        let candidates = if self.entries.is_empty() { &self.nodes } else { &self.entries };
        let start = self.next_entry.fetch_add(1, Ordering::Relaxed);
        let in_turn = || {
            let count = candidates.len();
            (0..count).filter_map(move |step| candidates.get((start.wrapping_add(step)) % count))
        };
        let wanted = |link: &&Arc<NodeLink>| avoid.is_none_or(|avoid| link.addr != *avoid);

        // Often only the seed's main port is connected. While the seed dies, that port can still take a write, which
        // must not be resent. So a node that replies at its redirect port is better than `avoid`.
        let replies_elsewhere = |link: &NodeLink| {
            let mut nodes = self.nodes.iter().zip(&self.traits);
            nodes.any(|(node, listed)| node.is_responsive() && listed.main_addr().as_ref() == Some(&link.addr))
        };

        in_turn()
            .find(|link| wanted(link) && link.is_up() && link.is_responsive())
            .or_else(|| in_turn().find(|link| wanted(link) && link.is_responsive()))
            .or_else(|| in_turn().find(|link| wanted(link) && !link.is_down() && replies_elsewhere(link)))
            .or_else(|| in_turn().find(|link| self.entry_nodes_forward && link.is_responsive()))
            .or_else(|| in_turn().find(|link| wanted(link) && !link.is_down()))
            .or_else(|| in_turn().find(wanted))
            .or_else(|| in_turn().next())
    }

    /// Whether the last attempts to connect have failed for all nodes.
    pub(crate) fn are_all_nodes_unreachable(&self) -> bool {
        self.entries.iter().chain(&self.nodes).all(|link| link.last_connects_failed())
    }

    /// Returns all nodes that own slots, in the order of their slots.
    pub(crate) fn all_owners(&self) -> Vec<Arc<NodeLink>> {
        let mut owners: Vec<Arc<NodeLink>> = Vec::new();
        let mut seen = vec![false; self.nodes.len()];
        for slot in &self.owners {
            let place = usize::from(slot.load(Ordering::Relaxed));
            if let (Some(seen), Some(node)) = (seen.get_mut(place), self.nodes.get(place))
                && !std::mem::replace(seen, true)
            {
                owners.push(node.clone());
            }
        }
        owners
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed_node(port: u16, main_port: u16) -> ListedNode {
        let addr = HostPort { host: "a".into(), port };
        ListedNode { addr, main_port: Some(main_port), zone: None, weight: 1.0 }
    }

    #[tokio::test]
    async fn main_port_of_a_failed_owner_is_used_only_if_no_other_node_replies() {
        let range = |at| SlotRange { first: at, last: at, owner: listed_node(8000 + at, 7000 + at), replicas: vec![] };
        for (replying, expected) in [(&[7000, 8001][..], 7001), (&[7000], 7000)] {
            let link = |addr: &HostPort| {
                let conn = || Conn::new(addr.clone(), Arc::default(), Arc::default());
                // A link counts as responsive unless it has a connection that has not replied yet.
                let conns = (!replying.contains(&addr.port)).then(conn).into_iter().collect();
                Arc::new(NodeLink::new(addr.clone(), conns, conn(), 0.5))
            };
            let mains = [7000, 7001].map(|port| HostPort::new("a", port));
            let topology = Topology::cluster(&[range(0), range(1)], mains.iter().map(link).collect(), true, link);
            assert_eq!(topology.next_entry_node(mains.first()).map(|link| link.addr.port), Some(expected));
        }
    }

    #[test]
    fn a_node_is_reached_at_its_owners_port_also_where_it_is_a_replica() {
        // The first node is listed as a replica before it is listed as an owner. The third one owns nothing.
        let ranges = [
            SlotRange { first: 0, last: 9, owner: listed_node(8002, 7002), replicas: vec![listed_node(10_001, 7001)] },
            SlotRange {
                first: 10,
                last: 19,
                owner: listed_node(8001, 7001),
                replicas: vec![listed_node(10_003, 7003)],
            },
        ];
        let conn = |addr: &HostPort| Conn::new(addr.clone(), Arc::default(), Arc::default());
        let link = |addr: &HostPort| Arc::new(NodeLink::new(addr.clone(), Box::default(), conn(addr), 0.5));
        let topology = Topology::cluster(&ranges, Vec::new(), true, link);

        let readers = |slot| topology.read_nodes(slot).map(|reader| reader.link.addr.port).collect::<Vec<_>>();
        assert_eq!((readers(0), readers(10)), (vec![8002, 8001], vec![8001, 10_003]));
    }
}
