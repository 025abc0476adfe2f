//! Follows the slots that began empty, until it is known whether their keys are lost. It only serves reports.
//!
//! A node that is cut off begins slots empty, too. It gives them up when it is back, and no key is lost.

use super::Coordinator;
use crate::{member::Standing, table::Row};

impl Coordinator {
    /// Follows slots that a restart has begun empty. Those of failovers are followed without this call.
    pub fn follow_empty_slots(&mut self, slots: impl Iterator<Item = u16>) {
        self.empty_slots.extend(slots);
    }

    /// The number of slots that began empty, and whose keys an unreachable member may bring back.
    pub fn undecided_empty_slots(&self) -> usize {
        self.empty_slots.len()
    }

    /// Counts the slots whose keys will not come back in `Failovers::emptied`. With `gives_up` all of them count.
    pub fn decide_empty_slots(&mut self, gives_up: bool) {
        let may_member_return = self.members.standings.values().any(|(_, standing)| *standing == Standing::Missing);
        let is_lost = |row: Row| {
            // A member that has just returned with the keys objects to the claim.
            let state = self.slots.get(row.slot);
            let awaits_votes = self.members.has_quorum() && state.is_owner() && !state.is_settled(&row);
            let may_yield = row.claim.is_empty && (may_member_return || awaits_votes);
            !may_yield && !state.is_disputed()
        };

        let before = self.empty_slots.len();
        self.empty_slots.retain(|slot| !gives_up && !self.table.row(*slot).is_some_and(is_lost));
        self.failovers.emptied += (before - self.empty_slots.len()) as u64;
    }

    /// Notes that this node has given the slot of `own` up to `winner`. The winner has the keys, or reports its own
    /// empty beginning, unless it has its data from this node.
    pub(super) fn note_lost_claim(&mut self, own: &Row, winner: &Row) {
        self.failovers.lost += 1;
        if !own.has_holder(&winner.owner) {
            self.empty_slots.remove(&own.slot);
        }
    }
}
