//! Placements: which nodes should own and replicate each slot, and when the oldest member publishes a new placement.

use std::{collections::BTreeSet, sync::OnceLock};

use rondache_protocol::{bus::identity::Identity, time::ComponentTime};
use serde::{Deserialize, Serialize};

use super::{Coordinator, Io, message::CoordinatorMessage};
use crate::{
    member::{MemberInfo, Standing},
    ownership::Input,
    placement::{Candidate, Holders, memory, place},
    table::SlotTable,
};

/// Makes placements. It must be a pure function, and should leave a slot where it is as long as the load allows.
pub trait Placer: Send {
    /// Returns for each slot its owner and then its replicas, the most preferred first. `members` are the living ones,
    /// ordered by node id. A leaving member gets nothing.
    fn place(&self, members: &[&MemberInfo], table: &SlotTable, replicas: usize) -> Vec<Vec<Identity>>;
}

/// The planned owner and replicas of every slot. A wrong placement harms only the balance, never correctness.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    number: u64,
    publisher: Identity,
    nodes: Vec<Identity>,
    runs: Vec<SlotRun>,
    #[serde(skip)]
    run_of_slot: SlotToRunIndex,
}

/// A lookup table from slot to its index in `Placement::runs`, built on first use. It is derived data, so it is neither
/// serialized nor compared.
#[derive(Clone, Debug, Default)]
struct SlotToRunIndex(OnceLock<Box<[u16]>>);

impl PartialEq for SlotToRunIndex {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for SlotToRunIndex {}

/// Neighbouring slots with the same nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct SlotRun {
    /// The slot after the last one of the run.
    end: u16,
    /// Indexes into [`Placement::nodes`], the owner's first.
    nodes: Vec<u16>,
}

impl Placement {
    /// Creates a placement from the result of a [`Placer`].
    pub fn new(number: u64, publisher: Identity, slots: &[Vec<Identity>]) -> Self {
        let mut names = BTreeSet::<Identity>::new();
        names.extend(slots.iter().flatten());
        let names = Vec::from_iter(names);

        let mut runs: Vec<SlotRun> = Vec::new();
        for (end, nodes) in (1u16..).zip(slots) {
            let nodes: Vec<u16> =
                nodes.iter().filter_map(|node| names.binary_search(node).ok()).map(|at| at as u16).collect();
            match runs.last_mut() {
                Some(last) if last.nodes == nodes => last.end = end,
                _ => runs.push(SlotRun { end, nodes }),
            }
        }

        Self { number, publisher, nodes: names, runs, run_of_slot: SlotToRunIndex::default() }
    }

    /// The sequence number, which grows with each published placement.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// The member that made the placement.
    pub fn publisher(&self) -> Identity {
        self.publisher
    }

    /// The rank of the placement. Of two placements, the one with the higher rank is followed.
    pub fn rank(&self) -> (u64, Identity) {
        (self.number, self.publisher)
    }

    /// The slot's planned owner and replicas, most preferred first.
    pub fn nodes(&self, slot: u16) -> impl Iterator<Item = Identity> {
        self.node_indexes(slot).iter().filter_map(|place| self.nodes.get(usize::from(*place)).copied())
    }

    /// The slot's nodes as indexes into [`Placement::all_nodes`].
    pub(super) fn node_indexes(&self, slot: u16) -> &[u16] {
        let run_of_slot = self.run_of_slot.0.get_or_init(|| {
            let mut run_of_slot = Vec::new();
            // A placement from another node may be invalid. A `SlotRun` whose `end` does not increase gets no slots.
            for (at, run) in (0u16..).zip(&self.runs) {
                run_of_slot.resize(run_of_slot.len().max(usize::from(run.end)), at);
            }
            run_of_slot.into()
        });
        let run = run_of_slot.get(usize::from(slot)).and_then(|at| self.runs.get(usize::from(*at)));
        run.map_or(&[], |run| &run.nodes)
    }

    /// All nodes in the placement, sorted by identity.
    pub(super) fn all_nodes(&self) -> &[Identity] {
        &self.nodes
    }

    /// The slot's planned owner.
    pub fn owner(&self, slot: u16) -> Option<Identity> {
        self.nodes(slot).next()
    }

    /// Whether the node is the planned owner or a planned replica of any slot.
    pub fn includes_node(&self, node: &Identity) -> bool {
        self.nodes.binary_search(node).is_ok()
    }

    /// Whether both placements name the same nodes for each slot.
    fn has_same_assignment(&self, other: &Self) -> bool {
        self.nodes == other.nodes && self.runs == other.runs
    }
}

/// Makes the placements of real nodes, by [`crate::placement`]: a slot stays where it is as long as the load is even.
#[derive(Clone, Copy, Debug, Default)]
pub struct BalancedPlacer;

impl Placer for BalancedPlacer {
    fn place(&self, members: &[&MemberInfo], table: &SlotTable, replicas: usize) -> Vec<Vec<Identity>> {
        let present = |slot| table.owner(slot).into_iter().chain(table.replicas(slot)).collect();
        let division = memory::plan_by_memory(members, present, replicas);

        let candidate = |(info, weight): (&&MemberInfo, u32)| Candidate {
            identity: info.identity,
            weight,
            zone: info.zone.clone(),
            is_leaving: info.is_leaving,
        };
        let nodes: Vec<Candidate> = members.iter().zip(division.weights).map(candidate).collect();
        let rows = (0..table.slots()).filter_map(|slot| table.row(slot));
        let placement = place(&nodes, &Holders::of_rows(rows), replicas);

        let holders = |slot| {
            if let Some((_, holders)) = division.whole_databases.iter().find(|(of, _)| *of == slot) {
                return holders.clone();
            }

            // Allocate the exact size: with `Vec`'s default growth, the lists of all slots would take 2 MiB.
            let mut holders = Vec::with_capacity(placement.holders(slot).count());
            holders.extend(placement.holders(slot));
            holders
        };
        (0..table.slots()).map(holders).collect()
    }
}

/// When the oldest member makes the next placement.
#[derive(Debug, Default)]
pub(super) struct PublishSchedule {
    due_at: Option<ComponentTime>,
    /// Until this time, rebalancing waits for a new placement if the current one omits a live member.
    awaited_until: ComponentTime,
    check_due_at: ComponentTime,
    /// How many slots had another owner than the planned one at the last check.
    misplaced_slots: usize,
}

impl PublishSchedule {
    pub(super) fn schedule_at(&mut self, due_at: ComponentTime) {
        self.due_at = Some(due_at);
    }

    /// Before `until`, rebalancing pauses while the placement omits a live member, because a corrected placement is
    /// expected. A leaving node hands its slots off regardless.
    pub(super) fn expect_new_placement(&mut self, until: ComponentTime) {
        self.awaited_until = until;
    }
}

impl Coordinator {
    /// Publishes a placement if one is due, this node is the oldest member, and every slot's owner is known. Also
    /// checks from time to time whether rebalancing is stuck.
    pub(super) fn tick_publishing(&mut self, io: &mut Io<'_>) {
        if io.now >= self.publishing.check_due_at {
            self.publishing.check_due_at = io.now + self.settings.placement_check_ms;
            self.replan_if_stuck(io.now);
        }
        let is_mine = self.view.oldest().is_some_and(|oldest| oldest.info.identity == self.me);
        let is_due = self.publishing.due_at.is_some_and(|due_at| io.now >= due_at);
        if is_due && is_mine && self.table.is_complete() && !self.awaits_unknown_owners() {
            self.publishing.due_at = None;
            self.publish(io);
        }
    }

    /// Whether slots belong to members that are not in the view yet. A new placement would treat them as dead.
    fn awaits_unknown_owners(&self) -> bool {
        let mut owners =
            self.slots.unsettled_slots().filter_map(|slot| Some((self.slots.get(slot), self.table.owner(slot)?)));
        owners.any(|(state, owner)| {
            self.members.standing(&owner) == Standing::Unknown && state.still_waits_for_unknown_nodes()
        })
    }

    /// Whether slots should not move yet, because the placement leaves out a live member. That happens after a
    /// partition: the newest placement wins, and it may come from a side that could not see all members. The wait ends
    /// at `awaited_until`.
    pub(super) fn awaits_placement(&self, now: ComponentTime) -> bool {
        let Some(placement) = self.placement.as_ref().filter(|_| now < self.publishing.awaited_until) else {
            return false;
        };
        let counts = |info: &MemberInfo| !info.is_leaving && info.weight > 0;
        self.view.live().any(|member| counts(&member.info) && !placement.includes_node(&member.info.identity))
    }

    /// Adopts `placement` if it is newer than the current one. If another node published it, also schedules a new
    /// placement, because that node may have seen fewer members. Every node schedules one, but only the oldest member
    /// publishes it.
    pub(super) fn adopt_placement_if_newer(&mut self, io: &mut Io<'_>, placement: Placement) {
        let now = io.now;
        if self.placement.as_ref().is_none_or(|mine| placement.rank() > mine.rank()) {
            if placement.publisher() != self.me {
                self.publishing.schedule_at(now + self.settings.placement_debounce_ms);
            }
            if !placement.includes_node(&self.me) {
                // The placement omits this node, perhaps because its publisher was briefly cut off. Wait for a
                // corrected one.
                self.publishing.expect_new_placement(now + self.settings.placement_wait_ms);
            }

            self.placement = Some(placement);
            self.enqueue_all_owned_slots();
            let orphans: Vec<u16> =
                self.slots.unsettled_slots().filter(|slot| self.slots.get(*slot).is_orphan()).collect();
            orphans.into_iter().for_each(|slot| self.apply_slot_input(io, slot, Input::Members));
        }
    }

    fn publish(&mut self, io: &mut Io<'_>) {
        let members: Vec<&MemberInfo> = self.view.live().map(|member| &member.info).collect();
        let slots = self.placer.place(&members, &self.table, self.settings.replicas);
        let number = self.placement.as_ref().map_or(0, Placement::number) + 1;
        let placement = Placement::new(number, self.me, &slots);
        if self.placement.as_ref().is_some_and(|before| before.has_same_assignment(&placement)) {
            return;
        }
        io.broadcast(CoordinatorMessage::Placement(placement.clone()));
        self.adopt_placement_if_newer(io, placement);
    }

    /// Schedules a new placement if rebalancing is stuck: the number of slots with the wrong owner is above 0, and has
    /// not changed since the last check.
    fn replan_if_stuck(&mut self, now: ComponentTime) {
        let misplaced_slots = self.placement_diff().slots_to_move();
        if misplaced_slots > 0 && misplaced_slots == self.publishing.misplaced_slots {
            self.publishing.schedule_at(now);
        }
        self.publishing.misplaced_slots = misplaced_slots;
    }
}

#[cfg(test)]
mod tests {
    use rondache_protocol::bus::identity::NodeId;

    use super::*;

    #[test]
    fn placement_returns_for_each_slot_what_the_placer_returned() {
        let node = |id| Identity { generation: 1, id: NodeId(id) };
        let slots = [vec![node(3), node(1)], vec![node(3), node(1)], vec![], vec![node(2)]];
        let placement = Placement::new(1, node(1), &slots);
        assert_eq!(placement.runs.len(), 3);
        for (slot, nodes) in (0u16..).zip(&slots) {
            assert_eq!(placement.nodes(slot).collect::<Vec<_>>(), *nodes);
        }
        assert_eq!(placement.owner(4), None);
    }
}
