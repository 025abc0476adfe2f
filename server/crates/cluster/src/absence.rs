//! What a restarted node can tell about former members that have not come back.
//!
//! Gossip calls them all dead. But such a member may have ended, or may be serving behind a broken network. The replies
//! at its address and at the seeds are the only evidence.

use std::{collections::BTreeSet, net::SocketAddr};

use crate::member::{MemberInfo, View};

/// What a member has found when it last asked its seeds and its former members.
#[derive(Clone, Debug, Default)]
pub struct AddressSurvey {
    /// The seeds' bus addresses. `None`: a name was not resolved.
    pub seeds: Option<Vec<SocketAddr>>,
    /// Whether `join` is a single name, as with service discovery.
    pub is_one_name: bool,
    /// The addresses at which no other member runs: they refuse connections, or another program replies.
    pub unused: BTreeSet<SocketAddr>,
}

impl AddressSurvey {
    /// Whether the member's process has ended, unless it has moved to another address.
    pub fn has_ended(&self, member: &MemberInfo) -> bool {
        self.unused.contains(&member.addrs.bus)
    }

    /// Whether the member ran on the same machine as `me`, and has ended.
    pub fn has_ended_beside(&self, member: &MemberInfo, me: &MemberInfo) -> bool {
        let ip = member.addrs.bus.ip();
        if member.addrs.bus == me.addrs.bus {
            // A container may get the former address of a member that runs on another machine.
            return ip.is_loopback();
        }

        (ip.is_loopback() || ip == me.addrs.bus.ip()) && self.has_ended(member)
    }

    /// Whether the `absent` members were shut down, and are not the other side of a partition. Two sides that forget
    /// each other both trim their change lists, and deleted keys come back when they meet.
    pub fn rules_out_partition(&self, absent: &[&MemberInfo], view: &View) -> bool {
        let Some(seeds) = &self.seeds else { return false };
        let live = view.bus_addrs_except(&[]);
        if !seeds.iter().all(|seed| live.contains(seed) || self.unused.contains(seed)) {
            return false;
        }

        // The addresses of removed machines are silent, but the seeds no longer list them. A list of seeds may always
        // have been partial, as with seeds for each site. So it counts only with a quorum, which the other side lacks.
        let are_seeds_trusted = self.is_one_name || view.has_quorum();
        let are_delisted = are_seeds_trusted && live.iter().all(|addr| seeds.contains(addr));
        are_delisted || absent.iter().all(|member| self.has_ended(member))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        member::{Health, Member},
        simulation::info,
    };

    fn addr(host: u8) -> SocketAddr {
        ([10, 0, 0, host], 16379).into()
    }

    fn member_on(host: u8) -> MemberInfo {
        let mut member = MemberInfo { is_name_configured: false, dir_id: None, ..info(host.into(), 1) };
        member.addrs.bus = addr(host);
        member
    }

    /// Of six members, the first `live` are back.
    fn may_forget(live: u8, seeds: &[u8], is_one_name: bool, unused: &[u8]) -> bool {
        let member =
            |host| Member { info: member_on(host), health: if host <= live { Health::Alive } else { Health::Dead } };
        let view = View { version: 1, members: (1..=6).map(member).map(|it| (it.info.identity.id, it)).collect() };
        let absent = Vec::from_iter(view.members.values().filter(|it| !it.may_serve()).map(|it| &it.info));

        let seeds = Some(seeds.iter().copied().map(addr).collect());
        let unused = unused.iter().copied().map(addr).collect();
        AddressSurvey { seeds, is_one_name, unused }.rules_out_partition(&absent, &view)
    }

    #[test]
    fn members_that_refuse_connections_or_are_delisted_may_be_forgotten() {
        assert!(may_forget(3, &[], false, &[4, 5, 6]));
        assert!(may_forget(4, &[1, 2, 3, 4], false, &[]));
        assert!(may_forget(2, &[1, 2], true, &[]));
    }

    #[test]
    fn silent_members_may_be_the_other_side_of_a_partition() {
        assert!(!may_forget(3, &[], false, &[4, 5]));
        assert!(!may_forget(3, &[1, 2, 3, 4, 5, 6], true, &[]));
        assert!(!may_forget(3, &[1], true, &[]));
        assert!(!may_forget(3, &[1, 2, 3], false, &[]));
    }
}
