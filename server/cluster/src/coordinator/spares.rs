//! Spares: data that this node keeps of slots that it no longer owns or replicates.
//!
//! A spare is needed until the slot has a replica elsewhere, because the owner may be a node that has just come back and
//! dies again. [`super::failover`] uses the spares.

use std::collections::BTreeMap;

use super::{Coordinator, Io, failover::OwnerState};
use crate::plane::{Follow, Held, Row};

/// A spare is dropped after the slot has not needed it for this long. A row may name a replica that holds nothing. By
/// then the owner has corrected that row, or the owner's death has been detected.
const SPARE_UNUSED_MS: u64 = 5_000;

/// The spares that will be dropped.
#[derive(Debug, Default)]
pub(super) struct Spares {
    /// For each spare that is not needed, since when.
    useless_since_ms: BTreeMap<u16, u64>,
}

impl Coordinator {
    /// Whether the slot may need this node's spare: it has no other replica, and should have one.
    pub(super) fn needs_spare(&self, now_ms: u64, row: &Row) -> bool {
        let is_copied = row.replicas.iter().any(|replica| *replica != self.me && self.view.is_alive(replica));
        let holders = || std::iter::once(row.owner).chain(row.replicas.iter().copied());
        // The row may name this node as a replica although it has only the spare. The owner does not know that yet, and
        // may die before it does. The row's other replicas may have only spares, too.
        if row.replicas.contains(&self.me) {
            return true;
        }
        let is_as_planned = || self.placement.as_ref().is_some_and(|placement| placement.nodes(row.slot).eq(holders()));
        // A node that was cut off plans no replicas. Its placement may win for a moment after the partition.
        let could_replicate = self.settings.replicas > 0
            && self.view.get(&self.me).is_some_and(|me| !me.info.is_leaving && me.info.weight > 0);
        let is_enough = is_copied || (!could_replicate && is_as_planned() && !self.awaits_placement(now_ms));
        !is_enough || row.owner == self.me || self.owner_state(&row.owner) != OwnerState::Serving
    }

    /// Drops this node's spare of a slot once it is not needed.
    pub(super) fn check_spare(&mut self, io: &mut Io<'_>, slot: u16) {
        let spare = Some(slot).filter(|slot| !self.owns(*slot) && matches!(io.plane.held(*slot), Some(Held::Spare(_))));
        let useless = spare.and_then(|slot| self.table.row(slot)).filter(|row| !self.needs_spare(io.now_ms, row));
        let Some(row) = useless else {
            self.spares.useless_since_ms.remove(&slot);
            return;
        };
        let since_ms = *self.spares.useless_since_ms.entry(slot).or_insert(io.now_ms);
        if io.now_ms >= since_ms + SPARE_UNUSED_MS {
            self.spares.useless_since_ms.remove(&slot);
            io.plane.follow(slot, row.epoch, Some(row.owner), Follow::Forward);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        coordinator::{
            placement::BalancedPlacer,
            settings::Settings,
            testing::{AcceptingPlane, see},
        },
        member::Health::{Alive, Dead},
        plane::{Claim, Position},
        simulation::info,
    };

    const SLOT: u16 = 3;

    /// Runs a node for ten seconds. It has a spare of a slot whose row names another node as the replica.
    fn is_spare_dropped(death_detected_ms: Option<u64>) -> bool {
        let [me, owner, replica] = [1, 2, 3].map(|id| info(id, 1));
        let settings = Settings { slots: 8, ..Settings::default() };
        let mut node = Coordinator::new(me.identity, settings, Box::new(BalancedPlacer), 1);
        let position = Position { epoch: 1, seq: 7 };
        let mut plane = AcceptingPlane { position, is_spare: true, ..AcceptingPlane::default() };
        let mut io = Io { now_ms: 1, plane: &mut plane, out: &mut Vec::new() };
        node.view_changed(&mut io, see([(&me, Alive), (&owner, Alive), (&replica, Alive)]));
        let (claim, replicas) = (Claim { firm_epoch: 1, provisional: 2 }, vec![replica.identity]);
        let row = Row { slot: SLOT, epoch: 3, version: 1, claim, owner: owner.identity, replicas };
        node.learn(&mut io, owner.identity, row);
        for now_ms in (100..10_000).step_by(100) {
            io.now_ms = now_ms;
            if Some(now_ms) == death_detected_ms {
                node.view_changed(&mut io, see([(&me, Alive), (&owner, Dead), (&replica, Alive)]));
            }
            node.tick(&mut io);
        }
        plane.dropped.contains(&SLOT)
    }

    #[test]
    fn spare_is_dropped_while_owner_and_replica_live() {
        assert!(is_spare_dropped(None));
    }

    #[test]
    fn spare_outlasts_the_detection_of_the_owners_death() {
        assert!(!is_spare_dropped(Some(3_500)));
    }
}
