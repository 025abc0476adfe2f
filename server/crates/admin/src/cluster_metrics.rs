//! Metrics of the cluster, as this node sees it.

use std::{collections::BTreeMap, fmt};

use rondache_peers::{
    Cluster,
    status::{GossipCount, ReplicationCount},
};
use rondache_status::{ClusterStatus, MemberState};

use crate::exposition::MetricsWriter;

pub(crate) fn write(out: &mut MetricsWriter<'_>, status: &ClusterStatus) -> fmt::Result {
    const STATES: [MemberState; 6] = [
        MemberState::Joining,
        MemberState::Active,
        MemberState::Leaving,
        MemberState::Suspect,
        MemberState::Dead,
        MemberState::Left,
    ];

    let members =
        STATES.map(|state| (state.name(), status.members.iter().filter(|member| member.state == state).count()));
    out.gauge("cluster_version", "The cluster version. 0: not known yet.", u32::from(status.cluster_version))?;
    out.gauges("cluster_members", "Members by their state.", "state", members)?;
    out.gauge(
        "cluster_quorum",
        "Whether the node sees more than half of the members.",
        u32::from(status.has_majority && !status.is_searching_for_cluster()),
    )?;
    out.gauge("cluster_warm", "Whether the node has received its share of the slots.", u32::from(status.is_warm))?;

    out.gauge("cluster_epoch", "The highest epoch of any slot.", status.epoch)?;
    out.gauge("cluster_slots_served", "Slots that a live node owns.", status.slots_served())?;
    out.gauge("cluster_slots_short_of_replicas", "Slots that lack a replica.", status.slots_short_of_replicas())?;
    write_slot_and_member_gauges(out, status)?;
    write_rebalancing_gauges(out, status)?;

    let takeovers = status.takeovers;
    let kinds = [("firm", takeovers.firm), ("provisional", takeovers.provisional), ("cold", takeovers.cold)];
    out.counters("cluster_takeovers", "Slots of dead nodes that this node took over.", "kind", kinds)?;
    if let Some(headroom) = status.headroom_bytes {
        out.gauge("cluster_headroom_bytes", "Memory that would be left if the largest node died.", headroom)?;
    }
    Ok(())
}

/// Counters of this node's work for the cluster.
pub(crate) fn write_cluster_counters(out: &mut MetricsWriter<'_>, cluster: &Cluster) -> fmt::Result {
    let gossip = &cluster.gossip_stats;
    let copies = &cluster.replication_stats;

    let datagrams = [
        ("sent", gossip.get(GossipCount::DatagramsSent)),
        ("received", gossip.get(GossipCount::DatagramsReceived)),
        ("refused", gossip.get(GossipCount::DatagramsRefused)),
        ("senseless", gossip.get(GossipCount::DatagramsMalformed)),
    ];
    out.counters("gossip_datagrams", "Datagrams of gossip.", "what", datagrams)?;
    out.counter("gossip_sent_bytes", "Bytes of datagrams sent.", gossip.get(GossipCount::BytesSent))?;

    let zones = [
        ("same_zone", gossip.get(GossipCount::BytesInZone)),
        ("other_zone", gossip.get(GossipCount::BytesToOtherZones)),
    ];
    out.counters("bus_sent_bytes", "Bytes sent to other nodes by TCP, before encryption.", "to", zones)?;

    out.counter("gossip_refuted_deaths", "False news of this node's death.", gossip.get(GossipCount::RefutedDeaths))?;
    let dropped = gossip.get(GossipCount::ControlDropped);
    out.counter("cluster_messages_dropped", "Messages dropped because the cluster layer was behind.", dropped)?;

    let fates = [
        ("begun", copies.get(ReplicationCount::CopiesBegun)),
        ("synced", copies.get(ReplicationCount::CopiesSynced)),
        ("lost", copies.get(ReplicationCount::CopiesLost)),
        ("diverged", copies.get(ReplicationCount::Diverged)),
    ];
    out.counters("replication_copies", "Copies of slots, by what became of them.", "what", fates)?;
    out.counter(
        "replication_copied_bytes",
        "Bytes of slots that were copied.",
        copies.get(ReplicationCount::CopiedBytes),
    )?;

    let outdated = copies.get(ReplicationCount::OutdatedKeys);
    out.counter(
        "outdated_keys",
        "Keys that were deleted because the other side of a partition changed them.",
        outdated,
    )?;

    let effects =
        [("applied", copies.get(ReplicationCount::Applied)), ("refused", copies.get(ReplicationCount::Refused))];
    out.counters("replication_effects", "Effects of other owners that came here.", "what", effects)
}

fn write_slot_and_member_gauges(out: &mut MetricsWriter<'_>, status: &ClusterStatus) -> fmt::Result {
    let Some(me) = status.me() else { return Ok(()) };
    out.gauge("cluster_slots_owned", "Slots that the node owns.", me.slots_owned)?;
    out.gauge("cluster_slots_planned", "Slots that the placement gives the node.", me.slots_planned)?;
    out.gauge("cluster_slots_copied", "Slots that the node replicates.", me.slots_copied)?;

    let known = |of: fn(&rondache_status::MemberStatus) -> Option<f64>| {
        // Keep one value per name: members may share a name, but each time series needs unique labels.
        status
            .members
            .iter()
            .filter_map(move |member| Some((member.name.as_str(), of(member)?)))
            .collect::<BTreeMap<_, _>>()
    };

    let lag = known(|member| member.lag_ms.map(|ms| ms as f64 / 1000.0));
    out.gauges("replication_lag_seconds", "How far the replicas of a member's slots are behind.", "member", lag)?;
    let skew = known(|member| member.clock_skew_ms.map(|ms| ms as f64 / 1000.0));
    out.gauges("clock_skew_seconds", "How far a member's clock is ahead of this node's.", "member", skew)
}

fn write_rebalancing_gauges(out: &mut MetricsWriter<'_>, status: &ClusterStatus) -> fmt::Result {
    let moving = &status.rebalancing;
    out.gauge("rebalance_slots_left", "Slots that are not yet where the placement wants them.", moving.slots_left)?;
    out.gauge("rebalance_slots_moving", "Slots that are being copied.", moving.slots_moving)?;
    out.gauge("rebalance_left_bytes", "Bytes estimated to be left.", moving.bytes_left)?;
    out.gauge("rebalance_bytes_per_second", "Bytes moved lately, a second.", moving.bytes_per_s)
}
