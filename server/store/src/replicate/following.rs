//! The replica's side: how the records of the owner's stream change a slot's state.

use rondache_protocol::bus::replicate::{Refusal, SlotPosition, Write};

use super::{Role, control::SlotControl, recent::Retention};
use crate::shard::Shard;

impl Shard {
    /// Checks that an effect is the next one of the slot, and records its position. After an error the effect must not
    /// be applied, and the node is no longer a replica.
    #[inline]
    pub fn accept_effect(
        &mut self,
        slot: u16,
        at: SlotPosition,
        retention: Retention,
        write: Option<&Write<'_>>,
    ) -> Result<(), Refusal> {
        let slots = self.slots.as_deref_mut().ok_or(Refusal::NoCopy)?;
        let state = slots.state_mut(slot);
        if at.epoch != state.at.epoch || at.epoch < state.epoch_min {
            let has_replica = !matches!(state.role, Role::Nothing | Role::Spare);
            return Err(if has_replica { Refusal::Epoch } else { Refusal::NoCopy });
        }
        match state.role {
            Role::Replica if at.seq == state.at.seq + 1 => {}
            // Effects on keys that were not sent yet are left out, and one effect may become several deletions. So
            // positions may be skipped or repeated.
            Role::Filling if at.seq >= state.at.seq => {}
            Role::Replica | Role::Filling => return Err(Refusal::Gap),
            Role::Owner | Role::Parked => return Err(Refusal::Epoch),
            Role::Nothing | Role::Spare => return Err(Refusal::NoCopy),
        }
        state.at.seq = at.seq;
        if let Some(write) = write {
            slots.recent.put(slot, retention, write);
        }
        Ok(())
    }

    /// Checks that a key may be added to a replica that is being filled.
    pub fn accept_entry(&mut self, slot: u16, epoch: u64) -> Result<(), Refusal> {
        let state = self.slots.as_deref_mut().map(|slots| slots.state_mut(slot)).ok_or(Refusal::NoCopy)?;
        match state.role {
            Role::Filling if epoch == state.at.epoch => Ok(()),
            Role::Owner | Role::Parked => Err(Refusal::Epoch),
            _ => Err(Refusal::NoCopy),
        }
    }
}

impl SlotControl<'_> {
    /// Starts a new replica. Deletes the slot's present content.
    pub fn fill_begins(&mut self, at: SlotPosition) -> Result<(), Refusal> {
        let state = self.state();
        if matches!(state.role, Role::Owner | Role::Parked) || at.epoch < state.epoch_min {
            return Err(Refusal::Epoch);
        }
        match self.role() {
            // Kept until the replica is complete.
            Role::Replica | Role::Spare => self.set_aside(),
            _ => self.drop_content(),
        }
        let state = self.state();
        state.at = at;
        state.epoch_min = at.epoch;
        state.is_listed = false;
        self.set_role(Role::Filling);
        Ok(())
    }

    /// Completes the replica: it has everything now.
    pub fn fill_ends(&mut self, at: SlotPosition) -> Result<(), Refusal> {
        let state = self.state();
        if state.role != Role::Filling || state.at.epoch != at.epoch {
            return Err(Refusal::NoCopy);
        }
        if at.seq < state.at.seq {
            return Err(Refusal::Gap);
        }
        state.at = at;
        state.note_start();
        self.drop_aside();
        self.set_role(Role::Replica);
        Ok(())
    }

    /// A new owner starts its epoch at the position `before`. The replica must have the same position.
    pub fn lead(&mut self, epoch: u64, before: SlotPosition) -> Result<(), Refusal> {
        let state = self.state();
        if state.role != Role::Replica {
            let is_owner = matches!(state.role, Role::Owner | Role::Parked);
            return Err(if is_owner { Refusal::Epoch } else { Refusal::NoCopy });
        }
        if epoch <= state.at.epoch || epoch < state.epoch_min {
            return Err(Refusal::Epoch);
        }
        if state.at != before {
            return Err(Refusal::Gap);
        }
        state.at.epoch = epoch;
        state.epoch_min = epoch;
        state.note_start();
        Ok(())
    }

    /// Checks that this replica may become the owner in `epoch`.
    pub fn accept_handoff(&mut self, epoch: u64) -> Result<(), Refusal> {
        let state = self.state();
        match state.role {
            Role::Replica if epoch > state.at.epoch && epoch >= state.epoch_min => Ok(()),
            Role::Replica | Role::Owner | Role::Parked => Err(Refusal::Epoch),
            _ => Err(Refusal::NoCopy),
        }
    }

    /// Empties one database of the slot, or all, as the owner has done.
    pub fn flushed(&mut self, at: SlotPosition, db: Option<usize>) -> Result<(), Refusal> {
        self.shard.accept_effect(self.slot, at, Retention::default(), None)?;
        self.drop_databases(db);
        self.drop_aside();
        Ok(())
    }

    /// The latest epoch of the slot that this node knows. Records of earlier ones are refused.
    pub fn epoch_min(&mut self) -> u64 {
        let state = self.state();
        state.at.epoch.max(state.epoch_min)
    }

    /// Stops following the slot's owner. Does nothing if this node owns the slot. Keeps the data of a complete replica
    /// as a spare, unless it `is_wrong`. Returns the replica's position, and whether there was one.
    pub fn abandon(&mut self, is_wrong: bool) -> (SlotPosition, bool) {
        let (role, at) = (self.role(), self.position());
        let is_replica = matches!(role, Role::Replica | Role::Filling);
        if is_replica && role == Role::Replica && !is_wrong {
            self.set_role(Role::Spare);
        } else if is_replica && !(role == Role::Filling && self.put_back()) {
            self.drop_content();
            self.set_role(Role::Nothing);
        }
        (at, is_replica)
    }

    /// Abandons a replica of this epoch. Unless `listed` is set, only one that the slot table does not list. Returns
    /// whether there was one.
    pub fn abandon_replica(&mut self, epoch: u64, listed: bool) -> bool {
        let state = self.state();
        state.at.epoch == epoch && (listed || !state.is_listed) && self.abandon(false).1
    }

    /// Compares the replica's content with its owner's digest at the same position.
    pub fn matches(&mut self, at: SlotPosition, digest: u128) -> Result<(), Refusal> {
        let state = self.state();
        if state.role != Role::Replica || state.at.epoch != at.epoch {
            return Err(Refusal::NoCopy);
        }
        if state.at.seq != at.seq {
            return Err(Refusal::Gap);
        }
        if self.shard.digest_slot(self.slot) == digest { Ok(()) } else { Err(Refusal::Diverged) }
    }

    /// Remembers a remote write whose effect the replica does not need.
    pub fn note_write(&mut self, epoch: u64, retention: Retention, write: &Write<'_>) {
        let slot = self.slot;
        if self.state().at.epoch == epoch {
            self.slots().recent.put(slot, retention, write);
        }
    }
}
