//! The replica's side: how the records of the owner's stream change a slot's state.

use rondache_protocol::bus::{
    changes::{ALL_DATABASES, FULL_FLUSH_HASH, Kind},
    replicate::{Refusal, SlotCopyStart, SlotPosition, WriteWithReply},
};

use super::{Role, changes::ChangeEntry, control::SlotControl, recent::Retention};
use crate::shard::Shard;

impl Shard {
    /// Checks that an effect is the slot's next one, records its position, and remembers `write` for retries. After an
    /// error the caller must not apply the effect. This function never changes the node's role.
    #[inline]
    pub fn accept_effect(
        &mut self,
        slot: u16,
        at: SlotPosition,
        retention: Retention,
        write: Option<&WriteWithReply<'_>>,
    ) -> Result<(), Refusal> {
        let slots = self.slots.as_deref_mut().ok_or(Refusal::NoReplica)?;
        let state = slots.state_mut(slot);
        if at.epoch != state.at.epoch || at.epoch < state.epoch_min {
            let has_replica = !matches!(state.role, Role::Nothing | Role::Behind);
            return Err(if has_replica { Refusal::Epoch } else { Refusal::NoReplica });
        }

        match state.role {
            Role::Replica if at.seq == state.at.seq + 1 => {}
            // During the initial copy, accept skipped or repeated sequence numbers: the owner omits effects on keys
            // that it has not sent yet, and may turn one effect into several deletions.
            Role::Filling if at.seq >= state.at.seq => {}
            Role::Replica | Role::Filling => return Err(Refusal::Gap),
            Role::Owner | Role::Parked => return Err(Refusal::Epoch),
            Role::Nothing | Role::Behind => return Err(Refusal::NoReplica),
        }

        state.at.seq = at.seq;
        if let Some(write) = write {
            slots.recent.put(slot, retention, write);
        }
        Ok(())
    }

    /// Checks that a key may be added to a replica that is being filled.
    pub fn accept_entry(&mut self, slot: u16, epoch: u64) -> Result<(), Refusal> {
        let state = self.slots.as_deref_mut().map(|slots| slots.state_mut(slot)).ok_or(Refusal::NoReplica)?;
        match state.role {
            Role::Filling if epoch == state.at.epoch => Ok(()),
            Role::Owner | Role::Parked => Err(Refusal::Epoch),
            _ => Err(Refusal::NoReplica),
        }
    }
}

impl SlotControl<'_> {
    /// Starts to receive a copy of the slot. A full copy deletes all of the slot's local keys, a partial resync only
    /// those that differ. A replica accepts a full copy only if the sender is the known owner (`is_owners`).
    ///
    /// A node with outdated data (`Role::Behind`) accepts only a partial resync. A full copy would erase its change
    /// list, which the owner has to see first.
    pub fn on_fill_begin(&mut self, fill: &SlotCopyStart<'_>, is_owners: bool) -> Result<(), Refusal> {
        let slot = self.slot;
        let state = self.state();
        let may_begin = match (&fill.rejoin, state.role) {
            (Some(rejoin), Role::Parked | Role::Replica | Role::Behind) => rejoin.from == state.at,
            (None, Role::Replica | Role::Filling) => is_owners && fill.at.epoch >= state.epoch_min,
            (None, Role::Nothing) => fill.at.epoch >= state.epoch_min,
            _ => false,
        };
        if !may_begin {
            return Err(Refusal::Epoch);
        }

        state.replicas.clear();
        state.set_history(fill.at, &fill.history);
        state.set_dropped_at(fill.dropped_at);
        state.epoch_min = state.epoch_min.min(fill.at.epoch);
        state.is_listed = false;
        self.set_role(Role::Filling);
        self.forget_changes();

        let Some(rejoin) = &fill.rejoin else {
            self.drop_content();
            return Ok(());
        };

        self.slots().recent.forget_slot(slot);
        for of_db in rejoin.keys.chunk_by(|one, other| one.0 == other.0) {
            let mut keys = Vec::new();
            of_db.iter().for_each(|at| {
                self.shard.visit_keys_with_hash_prefix(slot, *at, |entry| keys.push(entry.key().into()))
            });
            self.drop_keys(of_db[0].0.into(), &keys);
        }
        Ok(())
    }

    /// Marks the initial copy as complete, so that this node becomes an in-sync replica of the slot.
    pub fn on_fill_end(&mut self, at: SlotPosition) -> Result<(), Refusal> {
        let state = self.state();
        if state.role != Role::Filling || state.at.epoch != at.epoch {
            return Err(Refusal::NoReplica);
        }
        if at.seq < state.at.seq {
            return Err(Refusal::Gap);
        }
        state.at = at;
        state.changes_complete_after = at.seq;
        self.set_role(Role::Replica);
        Ok(())
    }

    /// Handles a new owner that starts its epoch at the position `before`. The replica must have the same position.
    pub fn on_new_owner_epoch(&mut self, epoch: u64, before: SlotPosition) -> Result<(), Refusal> {
        let state = self.state();
        if state.role != Role::Replica {
            let is_owner = matches!(state.role, Role::Owner | Role::Parked);
            return Err(if is_owner { Refusal::Epoch } else { Refusal::NoReplica });
        }
        if epoch <= state.at.epoch || epoch < state.epoch_min {
            return Err(Refusal::Epoch);
        }
        if state.at != before {
            return Err(Refusal::Gap);
        }

        state.begin_epoch(epoch);
        Ok(())
    }

    /// Empties one database of the slot, or all, as the owner has done.
    pub fn on_flush(&mut self, at: SlotPosition, db: Option<usize>) -> Result<(), Refusal> {
        self.shard.accept_effect(self.slot, at, Retention::default(), None)?;
        self.drop_slot_keys(db);
        if db.is_none() {
            self.store.compaction.note_flush();
        }

        let slot = self.slot;
        let changed_at = self.store.changes.now();
        let db = db.map_or(ALL_DATABASES, |db| db as u8);
        self.shard.add_to_change_list(
            ChangeEntry { hash: FULL_FLUSH_HASH, seq: at.seq, changed_at, slot, db, kind: Kind::Flush },
            &self.store.changes,
        );
        Ok(())
    }

    /// Whether this node accepts replication records of `epoch` for the slot.
    pub fn follows_epoch(&mut self, epoch: u64) -> bool {
        let state = self.state();
        epoch == state.at.epoch && epoch >= state.epoch_min
    }

    /// Stops replicating the slot. Discards the data if it is incomplete or `is_wrong`. Returns the slot's position,
    /// and whether this node was a replica, complete or not. If it was not, nothing changes.
    pub fn stop_replicating(&mut self, is_wrong: bool) -> (SlotPosition, bool) {
        let role = self.role();
        let at = self.position();
        match role {
            Role::Replica if !is_wrong => self.set_role(Role::Behind),
            Role::Replica | Role::Filling => self.discard_data(),
            _ => return (at, false),
        }
        (at, true)
    }

    /// Stops replicating the slot if this node's data is at `epoch`. Returns whether it stopped. `listed` says whether
    /// to stop even if the slot table lists this node as a replica.
    pub fn stop_replicating_epoch(&mut self, epoch: u64, listed: bool) -> bool {
        let state = self.state();
        state.at.epoch == epoch && (listed || !state.is_listed) && self.stop_replicating(false).1
    }

    /// Compares the replica's content with its owner's digest at the same position. A slot that is too
    /// large to digest counts as equal.
    pub fn verify_digest(&mut self, at: SlotPosition, digest: u128) -> Result<(), Refusal> {
        let state = self.state();
        if state.role != Role::Replica || state.at.epoch != at.epoch {
            return Err(Refusal::NoReplica);
        }
        if state.at.seq != at.seq {
            return Err(Refusal::Gap);
        }
        if self.shard.digest_slot(self.slot).is_none_or(|own| own == digest) { Ok(()) } else { Err(Refusal::Diverged) }
    }

    /// Remembers a remote write's id and reply for retries, when the replica gets no effect for that write.
    pub fn remember_write(&mut self, epoch: u64, retention: Retention, write: &WriteWithReply<'_>) {
        let slot = self.slot;
        if self.state().at.epoch == epoch {
            self.slots().recent.import(slot, retention, write);
        }
    }
}
