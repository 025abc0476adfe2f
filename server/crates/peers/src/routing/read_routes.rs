//! For each slot, the replica that serves reads if `read-from` is not `owner`. It is only a hint: a node that has no
//! replica in sync rejects the read, and the owner gets it.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use rondache_cluster::{member::View, table::SlotTable};
use rondache_config::cluster::ReadFrom;
use rondache_protocol::{bus::identity::Identity, slot::SLOTS};

use super::{PeerIndex, Routing};
use crate::Cluster;

/// The value for slots whose owner serves the reads.
const READ_FROM_OWNER: u32 = 0;

/// Where reads go for slots that this node neither owns nor replicates.
#[derive(Debug)]
pub struct ReadRoutes(Box<[AtomicU32]>);

impl Default for ReadRoutes {
    fn default() -> Self {
        Self((0..SLOTS).map(|_| AtomicU32::new(READ_FROM_OWNER)).collect())
    }
}

impl ReadRoutes {
    /// The peer that serves reads of the slot. `None`: its owner.
    #[inline]
    pub fn peer(&self, slot: u16) -> Option<PeerIndex> {
        let word = self.0.get(usize::from(slot)).map_or(READ_FROM_OWNER, |word| word.load(Relaxed));
        u16::try_from(word.checked_sub(1)?).ok().map(PeerIndex)
    }

    fn set(&self, slot: u16, peer: Option<PeerIndex>) {
        if let Some(word) = self.0.get(usize::from(slot)) {
            word.store(peer.map_or(READ_FROM_OWNER, |peer| u32::from(peer.0) + 1), Relaxed);
        }
    }

    /// Chooses the replica that serves each slot's reads. Called when the slot table, the members or `read-from`
    /// change.
    pub(crate) fn recompute(
        &self,
        (table, view): (&SlotTable, &View),
        routing: &Routing,
        me: &Identity,
        from: ReadFrom,
    ) {
        let zone_of = |node: &Identity| view.get(node).map_or("", |member| member.info.zone.as_str());
        let my_zone = zone_of(me);
        let is_near = |node: &Identity| !my_zone.is_empty() && zone_of(node) == my_zone;

        for slot in 0..table.slots() {
            let replicas: Vec<Identity> = table.replicas(slot).filter(|replica| view.is_alive(replica)).collect();
            let owner = table.owner(slot);
            let is_here = replicas.contains(me) || owner == Some(*me);
            let chosen = match from {
                _ if is_here => None,
                ReadFrom::Owner => None,
                ReadFrom::Nearest if owner.as_ref().is_some_and(is_near) => None,
                ReadFrom::Nearest => pick_by_slot(slot, replicas.iter().filter(|replica| is_near(replica))),
                ReadFrom::Replica => pick_by_slot(slot, replicas.iter().filter(|replica| is_near(replica)))
                    .or_else(|| pick_by_slot(slot, replicas.iter())),
            };
            self.set(slot, chosen.and_then(|node| routing.index_of(&node)));
        }
    }
}

/// The inputs from which the read routes were last computed: the slot table's digest, the view's version, and
/// `read-from`.
#[derive(Debug, Default)]
pub struct ReadRouteInputs(u64, u64, ReadFrom);

impl ReadRouteInputs {
    /// Recomputes the read routes if the slot table, the view or `read-from` has changed.
    pub fn recompute_routes_if_changed(
        &mut self,
        cluster: &Cluster,
        sources: (&SlotTable, &View),
        read_from: ReadFrom,
    ) {
        let (table, view) = sources;
        let chosen_by = match read_from {
            // Only owners serve reads, so ignore changes of the table and the view.
            ReadFrom::Owner => (0, 0, read_from),
            _ => (table.digest(), view.version, read_from),
        };
        if chosen_by != (self.0, self.1, self.2) {
            *self = Self(chosen_by.0, chosen_by.1, chosen_by.2);
            cluster.read_routes.recompute(sources, &cluster.routing, &cluster.identity, read_from);
        }
    }
}

/// Picks one of the nodes by slot number, to spread the load.
fn pick_by_slot<'a>(slot: u16, nodes: impl Iterator<Item = &'a Identity> + Clone) -> Option<Identity> {
    let count = nodes.clone().count();
    nodes.copied().nth(usize::from(slot) % count.max(1))
}

#[cfg(test)]
mod tests {
    use rondache_cluster::{
        member::{Addrs, Health, Member, MemberInfo, WEIGHT_ONE},
        table::{Claim, Row},
    };
    use rondache_protocol::bus::identity::NodeId;

    use super::*;
    use crate::routing::Peer;

    const fn node(id: u128) -> Identity {
        Identity { generation: 1, id: NodeId(id) }
    }

    fn addrs() -> Addrs {
        let addr = ([127, 0, 0, 1], 7000).into();
        Addrs { client: addr, redirect: addr, replica: addr, bus: addr, admin: addr, tls: None }
    }

    fn view(zones: &[(u128, &str)]) -> View {
        let mut view = View::default();
        for (id, zone) in zones {
            let info = MemberInfo {
                is_name_configured: false,
                identity: node(*id),
                version: 1,
                name: String::new(),
                addrs: addrs(),
                weight: WEIGHT_ONE,
                capacity: Default::default(),
                dir_id: None,
                zone: (*zone).to_owned(),
                is_leaving: false,
                is_slow: false,
                hostname: None,
                lagging: Default::default(),
                protocol: (2, 2),
                release: [0; 3],
            };
            view.members.insert(NodeId(*id), Member { info, health: Health::Alive });
        }
        view
    }

    /// The node that serves reads of slot 0, which node 2 owns and nodes 3 and 4 replicate.
    fn chosen_read_replica(me: u128, zones: &[(u128, &str)], from: ReadFrom) -> Option<u128> {
        let routing = Routing::default();
        let routes = ReadRoutes::default();
        let view = view(zones);
        for id in 1..=4 {
            routing.put_peer(Peer { identity: node(id), addrs: addrs(), hostname: None, is_dead: false });
        }
        let mut table = SlotTable::new(SLOTS);

        let row = Row { replicas: vec![node(3), node(4)], ..Row::first(0, node(2), Claim::firm(1)) };
        table.merge(&row);
        routes.recompute((&table, &view), &routing, &node(me), from);
        routes.peer(0).and_then(|peer| routing.peer(peer)).map(|peer| peer.identity.id.0)
    }

    #[test]
    fn replica_in_the_same_zone_is_preferred() {
        let alike = [(1, ""), (2, ""), (3, ""), (4, "")];
        assert_eq!(chosen_read_replica(1, &alike, ReadFrom::Replica), Some(3));
        assert_eq!(chosen_read_replica(1, &[(1, "b"), (2, "b"), (3, "a"), (4, "b")], ReadFrom::Replica), Some(4));
        assert_eq!(
            chosen_read_replica(1, &[(1, ""), (2, ""), (4, "")], ReadFrom::Replica),
            Some(4),
            "the dead are left out"
        );
        assert_eq!(chosen_read_replica(3, &alike, ReadFrom::Replica), None, "its own copy is read here");
        assert_eq!(chosen_read_replica(1, &alike, ReadFrom::Owner), None);
    }

    #[test]
    fn nearest_node_is_in_the_same_zone_or_the_owner() {
        assert_eq!(chosen_read_replica(1, &[(1, "a"), (2, "b"), (3, "b"), (4, "a")], ReadFrom::Nearest), Some(4));
        assert_eq!(chosen_read_replica(1, &[(1, "a"), (2, "a"), (3, "b"), (4, "a")], ReadFrom::Nearest), None);
        assert_eq!(chosen_read_replica(1, &[(1, "a"), (2, "b"), (3, "b"), (4, "b")], ReadFrom::Nearest), None);
        assert_eq!(
            chosen_read_replica(1, &[(1, ""), (2, ""), (3, ""), (4, "")], ReadFrom::Nearest),
            None,
            "no zone is not the same"
        );
    }
}
