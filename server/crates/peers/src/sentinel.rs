//! The member that Sentinel's clients get as their master. It follows from the slot table, so all nodes name the same.

use rondache_cluster::member::NamedAddr;
use rondache_common::DATABASES;
use rondache_config::{cluster::PartitionPolicy, settings::Settings};
use rondache_status::{ClusterStatus, MemberState, MemberStatus};

/// A member, and the address of its main port, which is given to Sentinel clients.
pub type MemberWithAddr<'s> = (&'s MemberStatus, NamedAddr);

/// The members that clients may use, with the master first. Empty while the node looks for its cluster, or is cut off.
///
/// The master is the owner of the first whole database, or else of slot 0. As soon as that owner is dead or leaving, a
/// replica or another member takes its place, because any node serves all keys.
pub fn usable_members_master_first<'s>(status: &'s ClusterStatus, settings: &Settings) -> Vec<MemberWithAddr<'s>> {
    let awaits_former_members = !status.has_majority && status.ranges.iter().all(|range| range.owner.is_none());
    if status.is_searching_for_cluster() || awaits_former_members || is_cut_off(status, settings) {
        return Vec::new();
    }

    let slot = (0..DATABASES).find_map(|db| settings.cluster.whole_databases.database(db).whole_slot()).unwrap_or(0);
    let range = status.ranges.iter().find(|range| slot <= range.last);
    let holders = || range.into_iter().flat_map(|range| range.owner.iter().chain(&range.replicas));

    let is_usable = |member: &MemberStatus| !member.state.is_gone() && member.state != MemberState::Leaving;
    let mut members = Vec::from_iter(status.known_members().filter(|(_, member)| is_usable(member)));
    members.sort_by_key(|(place, _)| holders().position(|holder| holder == place).unwrap_or(usize::MAX));

    let uses_tls = !settings.tls_ports().main.is_empty();
    members
        .into_iter()
        .filter_map(|(_, member)| Some((member, member.named(member.addrs.for_clients(uses_tls)?.main))))
        .collect()
}

/// How many members a failover needs.
pub fn quorum(status: &ClusterStatus, settings: &Settings) -> usize {
    match settings.cluster.partition_policy {
        PartitionPolicy::Available => 1,
        PartitionPolicy::Majority => status.known_members().count() / 2 + 1,
    }
}

/// A node that is cut off declares the others dead one by one. After the first, suspects do not count any more.
/// Otherwise it would call all subscribers to itself just before it loses its quorum.
fn is_cut_off(status: &ClusterStatus, settings: &Settings) -> bool {
    let count = |state| status.members.iter().filter(|member| member.state == state).count();
    let dead = count(MemberState::Dead);
    let suspect = count(MemberState::Suspect);
    let is_in_doubt =
        dead > 0 && suspect > 0 && status.known_members().count() - dead - suspect < quorum(status, settings);
    settings.cluster.partition_policy == PartitionPolicy::Majority && (!status.has_majority || is_in_doubt)
}
