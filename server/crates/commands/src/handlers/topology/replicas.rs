//! How nodes are presented as replicas to cluster clients.
//!
//! The replicas of an owner's slots are spread over several nodes, and each of these nodes owns slots, too. So a
//! cluster client sees every node as two servers with different ids: a master at the redirect port, and a replica at
//! the replica port.
//!
//! `CLUSTER SLOTS` lists the replicas of each run of slots. `CLUSTER NODES` and `CLUSTER SHARDS` can only express
//! replicas of all slots of a master. There a node is listed as the replica of an owner that it replicates completely.
//! That is the case with two nodes, or with many `replicas`.

use std::collections::BTreeMap;

use rondache_cluster::member::NamedAddr;
use rondache_status::{ClusterStatus, MemberStatus};

use super::slots;
use crate::handlers::ctx::Ctx;

/// The id of a member's replica port: 40 hex digits that differ from every node's and shard's id.
pub(super) fn replica_port_id(member: &MemberStatus) -> String {
    format!("{}00000002", member.id.get(..32).unwrap_or_default())
}

/// In Redis Cluster a replica has one master, so this chooses at most one owner to show for each member. The member
/// must replicate all of that owner's slots. Returns pairs of member indexes: (replica, owner). If every node
/// replicates all others, every owner gets one replica.
pub(super) fn full_replica_owner_pairs(status: &ClusterStatus) -> Vec<(u16, u16)> {
    let mut copied_by: BTreeMap<u16, Vec<u16>> = BTreeMap::new();
    for range in &status.ranges {
        let Some(owner) = range.owner else { continue };
        copied_by
            .entry(owner)
            .and_modify(|places| places.retain(|place| range.replicas.contains(place)))
            .or_insert_with(|| range.replicas.clone());
    }

    let count = status.members.len();
    let mut found: Vec<(u16, u16)> = Vec::new();
    for (place, _) in status.known_members().filter(|(_, member)| !member.state.is_gone()) {
        let owners = copied_by.iter().filter(|(_, places)| places.contains(&place)).map(|(owner, _)| *owner);
        let replicas_of = |owner: u16| found.iter().filter(|(_, known)| *known == owner).count();
        let steps_to = |owner: u16| (usize::from(owner) + count - usize::from(place)) % count;
        if let Some(owner) = owners.min_by_key(|owner| (replicas_of(*owner), steps_to(*owner))) {
            found.push((place, owner));
        }
    }
    found
}

/// For a client at the replica port: the master that `CLUSTER NODES` shows for this node. `None`: this node is shown as
/// a master.
pub(in crate::handlers) fn reported_master_addr(ctx: &Ctx<'_, '_>, status: &ClusterStatus) -> Option<NamedAddr> {
    if !ctx.session.caller.is_on_replica_port() {
        return None;
    }
    let (_, owner) = full_replica_owner_pairs(status).into_iter().find(|(place, _)| *place == status.myself)?;
    Some(slots::redirect_port_addr(ctx, status, owner, status.member(owner)?))
}

#[cfg(test)]
mod tests {
    use rondache_status::three_nodes;

    use super::*;
    use crate::executor::harness::Harness;

    #[test]
    fn node_is_listed_as_replica_of_an_owner_that_it_replicates_completely() {
        let mut status = three_nodes();
        assert_eq!(full_replica_owner_pairs(&status), [(0, 2), (1, 0), (2, 1)]);
        let mut half = status.ranges[0].clone();
        status.ranges[0].last = 99;
        half.first = 100;
        half.replicas = vec![2];
        status.ranges.insert(1, half);
        assert_eq!(full_replica_owner_pairs(&status), [(0, 2), (2, 1)], "nobody has all of the first node's slots");
    }

    #[test]
    fn every_owner_has_a_replica_if_all_nodes_replicate_all_slots() {
        let mut status = three_nodes();
        status.ranges[0].replicas = vec![1, 2];
        status.ranges[1].replicas = vec![0, 2];
        status.ranges[2].replicas = vec![0, 1];
        assert_eq!(full_replica_owner_pairs(&status), [(0, 1), (1, 2), (2, 0)]);
    }

    #[test]
    fn replica_port_reports_the_role_of_a_replica() {
        let mut harness = Harness::on_redirect_port().on_replica_port();
        assert!(harness.run("ROLE").starts_with("*3|$6|master|"), "a node that is alone replicates nothing");
        harness.node().cluster.status.publish(three_nodes());
        assert_eq!(harness.run_flattened("ROLE"), "slave 127.0.0.1 :8003 connected :0");
        let info = harness.run("INFO replication");
        assert!(info.contains("role:slave|master_host:127.0.0.1|master_port:8003|master_link_status:up|"), "{info}");
        let id = harness.run_flattened("CLUSTER MYID");
        assert!(harness.run_flattened("CLUSTER NODES").contains(&format!("{id} 127.0.0.1:9379@17001 myself,slave ")));
    }
}
