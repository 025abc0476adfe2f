//! Builds the status for users and operators from the coordinator's table and placement.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use hashbrown::HashMap;
use rondache_cluster::{
    coordinator::{Coordinator, placement::Placement, progress::Progress},
    member::{Health, Member, NamedAddr, Standing, View},
    placement::memory,
    table::epoch_counter,
};
use rondache_node::Node;
use rondache_peers::{catalog::Catalog, problems, sentinel};
use rondache_protocol::{bus::identity::Identity, slot::SLOTS, time::UnixTime};
use rondache_status::{ClusterStatus, FailoverCounts, LinkStatus, MemberState, MemberStatus, Rebalancing, SlotRange};
use rondache_system::clock;

use super::{reports::Reports, zones};
use crate::replication::Replication;

/// The minimum interval between two status updates.
const INTERVAL_MIN: Duration = Duration::from_millis(200);
/// The maximum interval between two status updates, so that the reported lag stays current.
const INTERVAL_MAX: Duration = Duration::from_secs(1);

/// Builds the status periodically, and keeps state between updates.
#[derive(Debug, Default)]
pub(super) struct StatusPublisher {
    built_at: Option<Instant>,
    /// What the last status was built from: the slot table's digest, the view's version and the placement's number.
    shown_versions: (u64, u64, u64),
    slots: SlotSummary,
    has_been_warm: bool,
    /// The master that was last reported to clients of the sentinel port.
    master: Option<NamedAddr>,
    rebalancing: Option<RebalanceStart>,
    /// When each member was first seen.
    first_seen_at: HashMap<Identity, UnixTime>,
    /// The number of slots without an owner at the last status update. `stable_orphan_count` is the last such number that
    /// two updates in a row have seen. A warning is logged only when `stable_orphan_count` grows.
    orphans_seen: usize,
    stable_orphan_count: usize,
}

/// A running rebalancing.
#[derive(Clone, Copy, Debug)]
struct RebalanceStart {
    at: Instant,
    slots: u32,
    placement: u64,
}

/// Counts and ranges that are computed from the whole slot table, and cached between status updates.
#[derive(Debug, Default)]
struct SlotSummary {
    ranges: Vec<SlotRange>,
    /// The slot counts of each member, in the order of the view.
    shares: Vec<SlotCounts>,
    epoch_max: u64,
    /// Slots whose owner or replicas are not the planned ones.
    left: u32,
    progress: Progress,
    /// Whether no slot is moving or lacks a holder. If so, no new scan is needed until the table or the members change.
    are_settled: bool,
}

/// The slot counts of one member.
#[derive(Clone, Copy, Debug, Default)]
struct SlotCounts {
    owned: u32,
    planned: u32,
    copied: u32,
}

impl StatusPublisher {
    /// Publishes a new status if one is due. Also gives the store the number of owners, and sends `+switch-master` to
    /// the clients of the sentinel port if their master has changed.
    pub(super) fn publish(
        &mut self,
        node: &Arc<Node>,
        view: &View,
        coordinator: &Coordinator,
        (replication, reports): (&Replication, &Reports),
        cluster_id: String,
    ) {
        let age = self.built_at.map_or(INTERVAL_MAX, |built_at| built_at.elapsed());
        // A single node owns its slots one tick before it stops replying LOADING, and must not seem healthy meanwhile.
        let is_about_to_serve = node.snapshots.is_loading() && coordinator.table().is_complete();
        if age < INTERVAL_MIN || is_about_to_serve {
            return;
        }

        let shown_versions =
            (coordinator.table().digest(), view.version, coordinator.placement().map_or(0, Placement::number));
        if shown_versions == self.shown_versions && age < INTERVAL_MAX {
            return;
        }

        let is_known = shown_versions == self.shown_versions && self.slots.are_settled;
        self.shown_versions = shown_versions;
        self.built_at = Some(Instant::now());
        if !is_known {
            self.slots = SlotSummary::from_slot_table(view, coordinator);
        }

        self.log_unowned_slots();
        if coordinator.lacks_witnesses() {
            node.cluster.problems.raise(
                problems::ONGOING_PROBLEM_TTL,
                "after a freeze, slots wait for other members, and their commands fail".to_owned(),
                "start those members or repair their network; if they have ended for good, forget them",
            );
        }

        // No slot moves without a quorum, so an owner would wait in vain for the rest of its share.
        let serves_without_quorum = !view.has_quorum() && coordinator.may_write() && self.slots.progress.owned > 0;
        self.has_been_warm |= serves_without_quorum && coordinator.table().is_complete();

        let status = self.build_status(node, view, (replication, reports), cluster_id);
        zones::report_crowded_zones(&status, &node.cluster.problems);

        // The store divides cluster-wide limits by the number of owners.
        node.store.set_owner_count(status.members.iter().filter(|member| member.slots_owned > 0).count() as u32);

        let settings = node.settings.load();
        let master = sentinel::usable_members_master_first(&status, &settings).first().map(|(_, addr)| addr.clone());
        node.cluster.status.publish(status);

        if let Some(new) = master
            && let Some(old) = self.master.replace(new.clone()).filter(|old| *old != new)
        {
            let message = format!(
                "{} {} {} {} {}",
                settings.cluster.sentinel_name,
                old.host(),
                old.port(),
                new.host(),
                new.port()
            );
            node.hub.sentinel_channels.publish(b"+switch-master", message.as_bytes());
        }
    }

    /// Logs the number of slots without an owner, if it has grown and then stopped changing.
    fn log_unowned_slots(&mut self) {
        let orphans = self.slots.progress.orphans;
        if std::mem::replace(&mut self.orphans_seen, orphans) == orphans
            && std::mem::replace(&mut self.stable_orphan_count, orphans) < orphans
        {
            tracing::warn!(
                slots = orphans,
                "slots wait for dead members, and their commands fail; see 'rondache status'"
            );
        }
    }

    fn build_status(
        &mut self,
        node: &Arc<Node>,
        view: &View,
        (replication, reports): (&Replication, &Reports),
        cluster_id: String,
    ) -> ClusterStatus {
        let now = clock::unix_time();
        let settings = node.settings.load();
        let alone = node.cluster.standalone_status(&settings);
        if view.members.is_empty() {
            // The node is still looking for its cluster.
            return ClusterStatus { is_warm: false, is_settled: false, ..alone };
        }

        let progress = self.slots.progress;
        let rebalancing = self.update_rebalancing_progress(node, progress.copying, progress.owned + progress.copied);

        let places = member_indexes(view);
        self.first_seen_at.retain(|identity, _| places.contains_key(identity));
        let live: Vec<_> = view.live().map(|member| &member.info).collect();
        let weights: HashMap<_, _> =
            live.iter().map(|info| info.identity).zip(memory::effective_weights(&live)).collect();

        let mut members: Vec<MemberStatus> = Vec::new();
        for ((member, standing), share) in view.standings().zip(&self.slots.shares) {
            self.first_seen_at.entry(member.info.identity).or_insert(now);
            let mut shown = MemberStatus {
                id: member.info.identity.id.to_string(),
                generation: member.info.identity.generation,
                name: member.info.name.clone(),
                release: member.info.release.map(|number| number.to_string()).join("."),
                cluster_version_max: member.info.protocol.1,
                addrs: member.info.addrs,
                hostname: member.info.hostname.clone(),
                state: state(member, standing == Standing::Gone || has_successor(view, member), *share),
                weight: weights.get(&member.info.identity).copied().unwrap_or(member.info.weight),
                zone: member.info.zone.clone(),
                slots_owned: share.owned,
                slots_planned: share.planned,
                slots_copied: share.copied,
                keys: None,
                reads: None,
                memory_bytes: None,
                memory_bytes_max: None,
                saved_bytes: None,
                lag_ms: None,
                clock_skew_ms: None,
                pulse: None,
            };
            reports.fill_member_status(&member.info.identity, &mut shown);
            members.push(shown);
        }

        let takeovers = progress.failovers;
        self.has_been_warm |= progress.is_warm;
        ClusterStatus {
            cluster_id,
            cluster_version: node.settings.load().cluster.version,
            upgrade_delay_ms: node.settings.load().cluster.upgrade_delay_ms,
            myself: places.get(&node.cluster.identity).copied().unwrap_or_default(),
            is_clustered: node.cluster.routing.is_clustered(),
            has_majority: view.has_quorum(),
            is_warm: self.has_been_warm && node.cluster.catalog.read(Catalog::is_initialized),
            is_settled: self.slots.are_settled,
            live_members: view.live().count() as u32,
            epoch: self.slots.epoch_max,
            view_version: view.version,
            plan_version: progress.placement,
            members,
            ranges: self.slots.ranges.clone(),
            rebalancing,
            takeovers: FailoverCounts {
                firm: takeovers.firm,
                provisional: takeovers.provisional,
                cold: takeovers.cold,
            },
            headroom_bytes: reports.headroom_bytes(view),
            links: self.links(replication, node.cluster.identity, view, now),
            ..alone
        }
    }

    /// Estimates the progress of a rebalancing, and logs its end. `copying` and `held` count the slots that this node
    /// is copying, and that it owns or replicates.
    fn update_rebalancing_progress(&mut self, node: &Node, copying: usize, held: usize) -> Rebalancing {
        let slots_left = self.slots.left;
        if slots_left == 0 {
            if let Some(begun) = self.rebalancing.take() {
                let took_ms = begun.at.elapsed().as_millis() as u64;
                tracing::info!(slots = begun.slots, took_ms, "rebalancing is complete");
            }
            return Rebalancing::default();
        }

        let placement = self.shown_versions.2;
        let begun = self.rebalancing.get_or_insert(RebalanceStart { at: Instant::now(), slots: slots_left, placement });
        // Restart the total of slots to move when a new placement arrives. The old total may be far too high: until
        // there is a placement for the current members, all slots count as still to move.
        let is_same = std::mem::replace(&mut begun.placement, placement) == placement;
        begun.slots = if is_same { begun.slots.max(slots_left) } else { slots_left };
        let slots_done = begun.slots - slots_left;

        // Slots are assumed to have about the same size.
        let key_bytes = node.memory.used_bytes().saturating_sub(node.startup_bytes());
        let slot_bytes = key_bytes.checked_div(held as u64).unwrap_or(0);
        let bytes_done = slot_bytes * u64::from(slots_done);
        Rebalancing {
            slots_left,
            slots_moving: copying as u32,
            slots_done,
            bytes_done,
            bytes_left: slot_bytes * u64::from(slots_left),
            bytes_per_s: (bytes_done as f64 / begun.at.elapsed().as_secs_f64().max(0.1)) as u64,
        }
    }

    fn links(&self, replication: &Replication, me: Identity, view: &View, now: UnixTime) -> Vec<LinkStatus> {
        let mut waiting: HashMap<Identity, u64> = HashMap::new();
        for stream in replication.streams() {
            *waiting.entry(stream.to).or_default() += stream.lag(now).bytes as u64;
        }
        let others = view.live().map(|member| member.info.identity).filter(|identity| *identity != me);
        let link = |identity: Identity| LinkStatus {
            node: identity.id.to_string(),
            is_outgoing: true,
            since: self.first_seen_at.get(&identity).copied().unwrap_or(now),
            waiting_bytes: waiting.get(&identity).copied().unwrap_or(0),
        };
        others.map(link).collect()
    }
}

impl SlotSummary {
    fn from_slot_table(view: &View, coordinator: &Coordinator) -> Self {
        let places = member_indexes(view);
        let mut shares = vec![SlotCounts::default(); places.len()];
        let ranges = ranges(coordinator, &places, &mut shares);
        let left = slots_left_to_rebalance(coordinator, view);
        let progress = coordinator.progress();
        Self {
            ranges,
            shares,
            epoch_max: (0..SLOTS).map(|slot| epoch_counter(coordinator.table().epoch(slot))).max().unwrap_or(0),
            left,
            are_settled: progress.is_warm && left == 0 && progress.open == 0,
            progress,
        }
    }
}

/// Maps each member to its index in the status.
fn member_indexes(view: &View) -> HashMap<Identity, u16> {
    view.members.values().map(|member| member.info.identity).zip(0..).collect()
}

/// Which members own and replicate each range of slots. Also counts the slots of each member.
fn ranges(coordinator: &Coordinator, places: &HashMap<Identity, u16>, shares: &mut [SlotCounts]) -> Vec<SlotRange> {
    let survey = coordinator.placement_diff();
    let places: Vec<Option<u16>> = survey.nodes().iter().map(|node| places.get(node).copied()).collect();
    let place_of = |node: u32| places.get(node as usize).copied().flatten();

    let mut ranges: Vec<SlotRange> = Vec::new();
    let mut replicas: Vec<u16> = Vec::new();
    for slot in 0..SLOTS {
        let mut nodes = survey.current_holders(slot);
        let owner = nodes.next().and_then(place_of);
        replicas.clear();
        replicas.extend(nodes.filter_map(place_of));

        if let Some(owner) = owner {
            shares[usize::from(owner)].owned += 1;
        }
        replicas.iter().for_each(|copy| shares[usize::from(*copy)].copied += 1);

        match ranges.last_mut() {
            Some(range) if range.owner == owner && range.replicas == replicas => range.last = slot,
            _ => ranges.push(SlotRange { first: slot, last: slot, owner, replicas: replicas.clone() }),
        }

        let planned = survey.planned_holders(slot).chain(survey.current_holders(slot)).next();
        if let Some(place) = planned.and_then(place_of) {
            shares[usize::from(place)].planned += 1;
        }
    }

    ranges
}

/// Counts the slots whose owner or replicas differ from the placement. All slots count while there is no placement for
/// the current members.
fn slots_left_to_rebalance(coordinator: &Coordinator, view: &View) -> u32 {
    let table = coordinator.table();
    let Some(placement) = coordinator.placement() else {
        let unowned = (0..SLOTS).filter(|slot| table.owner(*slot).is_none()).count() as u32;
        return if view.live().count() > 1 { u32::from(SLOTS) } else { unowned };
    };
    let counts = |info: &rondache_cluster::member::MemberInfo| !info.is_leaving && info.weight > 0;
    if view.live().any(|member| counts(&member.info) && !placement.includes_node(&member.info.identity)) {
        // The placement does not include a new member yet, so count all slots as still to move.
        return u32::from(SLOTS);
    }
    coordinator.placement_diff().slots_left() as u32
}

/// Whether this member is dead, and a newer node has replaced it, even one that is dead by now.
fn has_successor(view: &View, member: &Member) -> bool {
    !member.may_serve() && view.members.values().any(|other| other.info.replaces(&member.info))
}

/// The member's state for the status. `is_replaced`: another member has taken the place of this dead one.
fn state(member: &Member, is_replaced: bool, share: SlotCounts) -> MemberState {
    let is_leaving = member.info.is_leaving;
    match member.health {
        Health::Dead | Health::Ended if (is_leaving || is_replaced) && share.owned == 0 => MemberState::Left,
        Health::Dead | Health::Ended => MemberState::Dead,
        _ if is_leaving => MemberState::Leaving,
        Health::Suspect => MemberState::Suspect,
        Health::Alive if share.owned < share.planned && share.owned == 0 => MemberState::Joining,
        Health::Alive => MemberState::Active,
    }
}

#[cfg(test)]
mod tests {
    use rondache_cluster::{member::MemberInfo, simulation::info};

    use super::*;

    const ONE_OWNED_SLOT: SlotCounts = SlotCounts { owned: 1, planned: 0, copied: 0 };

    fn dead(is_leaving: bool) -> Member {
        Member { info: MemberInfo { is_leaving, ..info(1, 1) }, health: Health::Dead }
    }

    #[test]
    fn member_that_handed_over_all_slots_before_it_ended_has_left() {
        assert_eq!(state(&dead(true), false, SlotCounts::default()), MemberState::Left);
        assert_eq!(state(&dead(true), false, ONE_OWNED_SLOT), MemberState::Dead);
        assert_eq!(state(&dead(false), false, SlotCounts::default()), MemberState::Dead);
    }

    #[test]
    fn of_dead_runs_with_one_dir_only_the_latest_has_no_successor() {
        let run = |id| Member { info: MemberInfo { dir_id: Some(7), ..info(id, id as u64) }, health: Health::Dead };
        let view = View { version: 1, members: [1, 2, 3].map(|id| (run(id).info.identity.id, run(id))).into() };
        assert_eq!([1, 2, 3].map(|id| has_successor(&view, &run(id))), [true, true, false]);
    }

    #[test]
    fn replaced_dead_member_is_shown_as_dead_while_it_owns_slots() {
        assert_eq!(state(&dead(false), true, ONE_OWNED_SLOT), MemberState::Dead);
        assert_eq!(state(&dead(false), true, SlotCounts::default()), MemberState::Left);
    }
}
