//! Warns of slots that the failure of one zone would empty. The placement puts an even load before zones.

use std::collections::{BTreeMap, BTreeSet};

use rondache_peers::problems::{ONGOING_PROBLEM_TTL, Problems};
use rondache_protocol::slot::SLOTS;
use rondache_status::{ClusterStatus, SlotRange};

/// Raises a problem for each zone that has all holders of at least 1 % of the slots. A cluster within one zone, or
/// without replicas, is not meant to outlast a zone.
pub(super) fn report_crowded_zones(status: &ClusterStatus, problems: &Problems) {
    let holders = status.members.iter().filter(|member| !member.state.is_gone() && member.weight > 0);
    let zones = BTreeSet::from_iter(holders.map(|member| &member.zone));
    if zones.len() < 2 || !status.is_settled {
        return;
    }

    let mut slots_by_zone: BTreeMap<&str, u32> = BTreeMap::new();
    for range in &status.ranges {
        if let Some(zone) = only_zone_of(range, status) {
            *slots_by_zone.entry(zone).or_default() += range.len();
        }
    }

    for (zone, slots) in slots_by_zone {
        let percent = slots * 100 / u32::from(SLOTS);
        if percent > 0 {
            problems.raise(
                ONGOING_PROBLEM_TTL,
                format!("{percent} % of the slots have their owner and all replicas in zone {zone}, and lose their keys if it fails"),
                &format!("add nodes in other zones, until zone {zone} has at most half of the total weight"),
            );
        }
    }
}

fn only_zone_of<'s>(range: &SlotRange, status: &'s ClusterStatus) -> Option<&'s str> {
    let zone_of = |place: u16| status.member(place).map(|member| member.zone.as_str());
    let zone = zone_of(range.owner?).filter(|zone| !zone.is_empty() && !range.replicas.is_empty())?;
    range.replicas.iter().all(|replica| zone_of(*replica) == Some(zone)).then_some(zone)
}
