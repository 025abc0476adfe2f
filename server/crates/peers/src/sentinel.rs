//! The member that Sentinel's clients get as their master. It follows from the slot table, so all nodes name the same.

use std::net::SocketAddr;

use rondache_config::settings::Settings;
use rondache_status::{ClusterStatus, MemberState, MemberStatus};
use rondache_vocabulary::DATABASES;

/// A member, and the address of its main port, which is given to Sentinel clients.
pub type MemberWithAddr<'s> = (&'s MemberStatus, SocketAddr);

/// The members that clients may use, with the master first. Empty while the node looks for its cluster.
///
/// The master is the owner of the first whole database, or else of slot 0. As soon as that owner is dead or leaving, a
/// replica or another member takes its place, because any node serves all keys.
#[must_use]
pub fn usable_members_master_first<'s>(status: &'s ClusterStatus, settings: &Settings) -> Vec<MemberWithAddr<'s>> {
    let slot = (0..DATABASES).find_map(|db| settings.cluster.whole_databases.database(db).whole_slot()).unwrap_or(0);
    let range = status.ranges.iter().find(|range| slot <= range.last);
    let holders = || range.into_iter().flat_map(|range| range.owner.iter().chain(&range.replicas));
    let is_usable = |member: &MemberStatus| !member.state.is_gone() && member.state != MemberState::Leaving;
    let mut members = Vec::from_iter(
        status.known_members().filter(|(_, member)| is_usable(member) && !status.is_searching_for_cluster()),
    );
    members.sort_by_key(|(place, _)| holders().position(|holder| holder == place).unwrap_or(usize::MAX));
    let uses_tls = !settings.tls_ports().main.is_empty();
    members.into_iter().filter_map(|(_, member)| Some((member, member.addrs.for_clients(uses_tls)?.main))).collect()
}
