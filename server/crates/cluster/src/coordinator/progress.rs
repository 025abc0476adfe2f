//! The progress of rebalancing: compares the slot table with the placement, and computes figures for operators.

use rondache_protocol::bus::identity::Identity;

use super::{Coordinator, placement::Placement};
use crate::{storage::EpochStartData, table::SlotTable};

/// The slot table and the placement side by side, for walks over all slots.
///
/// The table and the placement each number the nodes in their own way. This type maps both to indexes into
/// [`PlacementDiff::nodes`] once, and its methods use those indexes. A walk then compares small numbers, and costs a
/// few nanoseconds per slot.
#[derive(Debug)]
pub struct PlacementDiff<'a> {
    table: &'a SlotTable,
    placement: Option<&'a Placement>,
    /// The nodes of the table, then those that only the placement names.
    nodes: Vec<Identity>,
    /// For each node of the placement its index in `nodes`.
    node_indexes: Vec<u32>,
}

impl PlacementDiff<'_> {
    /// The nodes that the table or the placement names.
    pub fn nodes(&self) -> &[Identity] {
        &self.nodes
    }

    /// The planned owner and then the planned replicas.
    pub fn planned_holders(&self, slot: u16) -> impl Iterator<Item = u32> {
        let node_indexes = self.placement.map_or(&[][..], |placement| placement.node_indexes(slot));
        node_indexes.iter().filter_map(|place| self.node_indexes.get(usize::from(*place)).copied())
    }

    /// The owner and then the replicas.
    pub fn current_holders(&self, slot: u16) -> impl Iterator<Item = u32> {
        self.table.node_indexes(slot).map(u32::from)
    }

    /// Whether the placement wants another owner for the slot.
    pub(crate) fn needs_other_owner(&self, slot: u16) -> bool {
        self.planned_holders(slot).next().is_some_and(|planned| self.current_holders(slot).next() != Some(planned))
    }

    /// Whether the slot's replicas are the planned ones.
    pub(crate) fn are_replicas_as_planned(&self, slot: u16) -> bool {
        self.planned_holders(slot).skip(1).eq(self.current_holders(slot).skip(1))
    }

    /// Whether the slot's owner and replicas are the planned ones.
    pub(crate) fn is_as_planned(&self, slot: u16) -> bool {
        self.planned_holders(slot).eq(self.current_holders(slot))
    }

    /// The number of slots whose owner or replicas are not the planned ones.
    pub fn slots_left(&self) -> usize {
        (0..self.table.slots()).filter(|slot| !self.is_as_planned(*slot)).count()
    }

    /// The number of slots for which the placement wants another owner.
    pub(crate) fn slots_to_move(&self) -> usize {
        (0..self.table.slots()).filter(|slot| self.needs_other_owner(*slot)).count()
    }

    /// The number of owners that have to hand off at least one slot.
    pub(crate) fn owners_with_slots_to_move(&self) -> usize {
        let mut gives = vec![false; self.nodes.len()];
        for slot in (0..self.table.slots()).filter(|slot| self.needs_other_owner(*slot)) {
            if let Some(owner) = self.current_holders(slot).next() {
                gives[owner as usize] = true;
            }
        }
        gives.into_iter().filter(|gives| *gives).count()
    }
}

impl Coordinator {
    /// Returns a comparison of the present table with the placement.
    pub fn placement_diff(&self) -> PlacementDiff<'_> {
        let mut nodes = self.table.nodes().to_vec();
        let mut place_of = |node: &Identity| {
            let known = nodes.iter().position(|known| known == node);
            known.unwrap_or_else(|| {
                nodes.push(*node);
                nodes.len() - 1
            }) as u32
        };
        let node_indexes = self.placement.iter().flat_map(Placement::all_nodes).map(&mut place_of).collect();
        PlacementDiff { table: &self.table, placement: self.placement.as_ref(), nodes, node_indexes }
    }
}

/// Failovers by this node since its start, in slots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Failovers {
    /// Slots taken over with a quorum.
    pub firm: u64,
    /// Slots taken over without a quorum.
    pub provisional: u64,
    /// Slots that started empty, with or without a quorum.
    pub cold: u64,
    /// Slots that started empty, and whose keys no member has brought back.
    pub emptied: u64,
    /// Slots taken over with the possibly outdated keys of a whole database. These keys are kept because they may be
    /// job queues, which cannot be reloaded from the origin.
    pub unproven: u64,
    /// Slots that this node gave up because another claim was better.
    pub lost: u64,
    /// The acknowledged writes of other owners that have given a slot up to this node.
    pub undone_writes: u64,
}

impl Failovers {
    pub(super) fn record(&mut self, has_quorum: bool, start: EpochStartData) {
        let count = if has_quorum { &mut self.firm } else { &mut self.provisional };
        *count += u64::from(start != EpochStartData::Continued);
        self.cold += u64::from(start == EpochStartData::Empty);
        self.unproven += u64::from(start == EpochStartData::WholeDatabase);
    }
}

/// The state of a node's slots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Slots that this node owns.
    pub owned: usize,
    /// Slots of which this node holds a replica in sync.
    pub copied: usize,
    /// Own slots that another node should own.
    pub moving_out: usize,
    /// Slots that this node should own and does not own yet.
    pub moving_in: usize,
    /// Replicas that this node is making.
    pub copying: usize,
    /// Own slots whose replicas are not the planned ones.
    pub short_of_replicas: usize,
    /// Slots without an owner.
    pub orphans: usize,
    /// Slots whose ownership protocol waits for another node, for example in a failover or a handoff.
    pub open: usize,
    /// Failovers since the start.
    pub failovers: Failovers,
    /// The number of the present placement. 0: there is none.
    pub placement: u64,
    /// Whether this node knows all slots and owns all that it should own.
    pub is_warm: bool,
}

impl Coordinator {
    /// How many slots this node owns.
    pub(crate) fn owned_slot_count(&self) -> usize {
        self.slots.owned
    }

    /// The failovers since the start.
    pub fn failovers(&self) -> Failovers {
        self.failovers
    }

    /// The state of this node's slots. This walks over all slots, so do not call it in every tick.
    pub fn progress(&self) -> Progress {
        let mut progress = Progress {
            copying: self.reconcile.copies_in_progress(),
            orphans: self.slots.unsettled_slots().filter(|slot| self.slots.get(*slot).is_orphan()).count(),
            open: self.slots.unsettled_slots().count(),
            failovers: self.failovers,
            placement: self.placement.as_ref().map_or(0, |placement| placement.number()),
            ..Progress::default()
        };

        let survey = self.placement_diff();
        let me = survey.nodes().iter().position(|node| *node == self.me).map(|place| place as u32);
        for slot in 0..self.settings.slots {
            if self.owns(slot) {
                progress.owned += 1;
                progress.moving_out += usize::from(survey.needs_other_owner(slot));
                progress.short_of_replicas += usize::from(!survey.are_replicas_as_planned(slot));
            }
            progress.copied += usize::from(survey.current_holders(slot).skip(1).any(|replica| Some(replica) == me));
            let planned = survey.planned_holders(slot).next();
            progress.moving_in += usize::from(planned.is_some() && planned == me && !self.owns(slot));
        }

        progress.is_warm = self.table.is_complete() && progress.moving_in == 0 && self.knows_own_share(progress.owned);
        progress
    }

    /// Whether this node's share of the slots is known: it owns slots, the placement names it, or its weight is 0.
    fn knows_own_share(&self, owned: usize) -> bool {
        let is_planned = || self.placement.as_ref().is_some_and(|placement| placement.includes_node(&self.me));
        let gets_none = || self.view.get(&self.me).is_some_and(|me| me.info.weight == 0);
        owned > 0 || is_planned() || gets_none()
    }
}

#[cfg(test)]
mod tests {
    use rondache_protocol::bus::identity::NodeId;

    use super::*;
    use crate::{
        coordinator::{placement::BalancedPlacer, settings::Settings},
        table::{Claim, Row},
    };

    fn node(id: u128) -> Identity {
        Identity { generation: 1, id: NodeId(id) }
    }

    fn coordinator(rows: &[&[u128]], placement: &[&[u128]]) -> Coordinator {
        let settings = Settings { slots: rows.len() as u16, ..Settings::default() };
        let mut coordinator = Coordinator::new(node(1), settings, Box::new(BalancedPlacer), 1);
        for (slot, nodes) in (0..).zip(rows) {
            let mut nodes = nodes.iter().copied().map(node);
            let owner = nodes.next().unwrap();
            let replicas = nodes.collect();
            coordinator.table.merge(&Row { replicas, ..Row::first(slot, owner, Claim::firm(1)) });
        }
        let placement: Vec<Vec<Identity>> =
            placement.iter().map(|nodes| nodes.iter().copied().map(node).collect()).collect();
        coordinator.placement = Some(Placement::new(1, node(1), &placement));
        coordinator
    }

    #[test]
    fn a_slot_moves_where_its_owner_differs_and_is_left_where_any_holder_does() {
        let rows: [&[u128]; 4] = [&[1, 2], &[1, 2], &[2, 1], &[2, 1]];
        let coordinator = coordinator(&rows, &[&[1, 2], &[2, 1], &[2, 3], &[3, 2]]);
        let survey = coordinator.placement_diff();
        assert_eq!([0, 1, 2, 3].map(|slot| survey.is_as_planned(slot)), [true, false, false, false]);
        assert_eq!([0, 1, 2, 3].map(|slot| survey.needs_other_owner(slot)), [false, true, false, true]);
        assert_eq!((survey.slots_left(), survey.slots_to_move(), survey.owners_with_slots_to_move()), (3, 2, 2));
    }

    #[test]
    fn nothing_has_to_move_without_a_placement() {
        let mut coordinator = coordinator(&[&[1], &[2]], &[&[2], &[1]]);
        coordinator.placement = None;
        assert_eq!(
            (coordinator.placement_diff().slots_to_move(), coordinator.placement_diff().owners_with_slots_to_move()),
            (0, 0)
        );
    }
}
