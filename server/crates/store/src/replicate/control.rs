//! Changes this node's role in a slot. All of it happens under the lock of the slot's shard.

use std::{sync::Arc, time::Instant};

use rondache_protocol::{
    bus::{
        changes::{ChangeList, HISTORY_EPOCHS_MAX},
        identity::Identity,
        replicate::{
            PartialCopy, SlotCopyStart, SlotPosition, put_caught_up, put_changes, put_digest, put_drop_replica,
            put_epoch_start, put_slot_copy_start,
        },
    },
    time::{BootTime, UnixTime},
};

use super::{
    FillStage, LinkExtras, ReplicaLink, ReplicaLinks, Role, ShardSlotStates, ShardSlots, SlotState,
    append::SendersToWake,
    content::DroppedKeys,
    filling::{FillCursor, FillStep},
    outgoing::{Outgoing, StreamEvent},
};
use crate::{
    DATABASES, SHARDS, Store,
    shard::{Shard, ShardGuard},
    shield::load::WrappingTime,
};

/// A handle for changing a slot's replication state while its shard is locked.
pub struct SlotControl<'a> {
    pub(super) slot: u16,
    pub(super) shard: &'a mut Shard,
    pub(super) store: &'a Store,
    pub(super) dropped: &'a mut DroppedKeys,
    pub(super) wakes: &'a mut SendersToWake,
}

/// A replica that fell out of sync: the slot's epoch, and the replica's node.
pub(crate) type LostReplica = (u64, Identity);

impl Store {
    /// Locks a slot's shard and calls `change`. After unlocking, frees the removed keys and wakes the streams' senders.
    pub fn with_slot_control<R>(&self, slot: u16, change: impl FnOnce(&mut SlotControl<'_>) -> R) -> R {
        self.with_locked_slot_control(slot, self.lock(usize::from(slot) % SHARDS), change)
    }

    /// Locks a slot's shard and calls `change`. Returns `None` if another thread still holds the lock at `until`.
    pub fn try_with_slot_control<R>(
        &self,
        slot: u16,
        until: Instant,
        change: impl FnOnce(&mut SlotControl<'_>) -> R,
    ) -> Option<R> {
        let guard = self.lock_until(usize::from(slot) % SHARDS, until)?;
        Some(self.with_locked_slot_control(slot, guard, change))
    }

    fn with_locked_slot_control<R>(
        &self,
        slot: u16,
        mut guard: ShardGuard<'_>,
        change: impl FnOnce(&mut SlotControl<'_>) -> R,
    ) -> R {
        let mut dropped = DroppedKeys::default();
        let mut wakes = SendersToWake::default();
        let shard = &mut *guard;
        let result = change(&mut SlotControl { slot, shard, store: self, dropped: &mut dropped, wakes: &mut wakes });
        drop(guard);

        if let Some(dispose) = self.disposer.get() {
            dispose(dropped.into());
        }
        result
    }
}

impl SlotControl<'_> {
    pub(super) fn slots(&mut self) -> &mut ShardSlotStates {
        self.shard.slots.get_or_insert_default()
    }

    pub(super) fn state(&mut self) -> &mut SlotState {
        let slot = self.slot;
        self.slots().state_mut(slot)
    }

    pub(super) fn set_role(&mut self, role: Role) {
        let slot = self.slot;
        if role != Role::Nothing && ShardSlots(self.slots().discarded).has(slot) {
            self.sweep_discarded_slots();
        }
        self.slots().set_role(slot, role);
    }

    /// This node's role in the slot. A node that was never in a cluster is the owner.
    pub fn role(&mut self) -> Role {
        self.state().role
    }

    /// The slot's replication position on this node.
    pub fn position(&mut self) -> SlotPosition {
        self.state().at
    }

    /// Deletes the slot's keys and the replies kept for retries, and aborts the transactions that watch one of the
    /// keys.
    pub(super) fn drop_content(&mut self) {
        let slot = self.slot;
        self.slots().recent.forget_slot(slot);
        self.drop_slot_keys(None);
    }

    /// Deletes the slot's keys in one database, or in all.
    pub(super) fn drop_slot_keys(&mut self, db: Option<usize>) {
        self.drop_slots(ShardSlots::single(self.slot), db);
    }

    /// Deletes the leftover keys of all slots of this shard that were discarded earlier.
    pub fn sweep_discarded_slots(&mut self) {
        if let Some(slots) = self.shard.slots.as_mut().filter(|slots| slots.discarded != 0) {
            let discarded = ShardSlots(std::mem::take(&mut slots.discarded));
            self.drop_slots(discarded, None);
        }
    }

    fn drop_slots(&mut self, set: ShardSlots, db: Option<usize>) {
        let before = self.dropped.len;
        self.shard.invalidate_watches_in_slots(set);
        self.shard.drop_slots(set, db, self.dropped);
        self.store.evictor.note_keys_removed(usize::from(self.slot) % SHARDS, self.dropped.len - before);
    }

    /// Deletes the slot's keys in all databases that are spread over slots. The slot must have no replicas.
    pub fn drop_keys_outside_whole_database(&mut self) {
        for db in 0..DATABASES {
            if self.shard.database(db).whole_slot().is_none() {
                self.drop_slot_keys(Some(db));
            }
        }
        self.note_unlisted_key_drop();
    }

    /// Records that keys were dropped without an entry in the change list. Advances the sequence number, and marks the
    /// list as incomplete up to there. A node with older data then needs a full copy instead of a partial resync.
    fn note_unlisted_key_drop(&mut self) {
        let state = self.state();
        state.set_dropped_at(state.at.seq);
        state.at.seq += 1;
        state.changes_complete_after = state.at.seq;
    }

    /// Sets whether this node's ownership is provisional. While it is, its replicas do not count towards
    /// acknowledgements.
    pub fn set_provisional(&mut self, is_provisional: bool) {
        self.state().is_provisional = is_provisional;
    }

    /// Makes this node the slot's owner in a new epoch. Keeps the slot's keys if `is_warm`, and otherwise starts empty.
    /// `replicas` are the streams to those replicas that are at the same replication position as this node.
    pub fn become_owner(&mut self, epoch: u64, is_warm: bool, replicas: &[Arc<Outgoing>], now: UnixTime) {
        let slot = self.slot;
        let role = self.role();
        let before = self.position();
        let was_owner = matches!(role, Role::Owner | Role::Parked);

        if !is_warm {
            // Drop the keys, but keep the change list: another node may not have these changes yet.
            self.drop_content();
        }
        if was_owner {
            self.set_sealed(false)
        } else {
            self.confirm_all_effects()
        }

        let state = self.state();
        state.begin_epoch(epoch);
        state.epoch_min = epoch;
        if role == Role::Filling || !is_warm {
            self.note_unlisted_key_drop();
        }

        let mut unwanted = std::mem::take(&mut self.state().replicas);
        unwanted.retain(|link| replicas.iter().all(|outgoing| outgoing.to != link.replica_identity()));
        self.notify_removed_replicas(unwanted, before.epoch, now);

        self.set_role(Role::Owner);
        self.shard.forget_deadline_bounds();
        if !was_owner {
            // Clients may still be loading keys that they missed at the former owner. Tell the shield, which has no
            // records of those loads.
            self.shard.loads.get_or_insert_default().note_untracked_activity(WrappingTime::from_unix(now));
        }

        for outgoing in replicas {
            let mut link = new_link(outgoing, FillStage::Complete);
            if link.append(now, self.wakes, |buf| put_epoch_start(buf, slot, epoch, before)) {
                link.start_position = link.last;
                link.is_listed = true;
                self.state().replicas.push(link);
            } else {
                outgoing.push_event(StreamEvent::Lost { slot, epoch });
            }
        }
    }

    /// Starts to follow another owner. `is_replica` says whether the new slot table row lists this node as a replica.
    /// If this node owned the slot, this is a handoff. Returns whether this node is now an in-sync replica.
    pub fn follow_new_owner(&mut self, epoch: u64, is_replica: bool, now: UnixTime) -> bool {
        self.shard.invalidate_watches_in_slots(ShardSlots::single(self.slot));
        let state = self.state();
        let own_epoch = state.at.epoch;
        let mut unlisted = std::mem::take(&mut state.replicas);
        unlisted.retain(|link| !link.is_listed);
        self.notify_removed_replicas(unlisted, own_epoch, now);

        let state = self.state();
        // A new replica that is not yet in the slot table keeps replicating until its owner sends a message to stop.
        let is_coming = !state.is_listed && state.at.epoch >= epoch;
        state.epoch_min = epoch;
        state.is_listed |= is_replica;

        match state.role {
            Role::Parked if is_replica => {
                state.note_handoff();
                self.set_role(Role::Replica);
            }
            Role::Owner | Role::Parked => self.set_role(Role::Behind),
            Role::Replica | Role::Filling if !is_replica && !is_coming => _ = self.stop_replicating(false),
            _ => {}
        }

        if self.role() != Role::Behind {
            self.set_sealed(false);
        }
        is_replica && self.role() == Role::Replica
    }

    /// Drops the data of a slot that another node owns. In a large shard the keys are not deleted yet, because finding
    /// them means reading the whole shard. [`SlotControl::sweep_discarded_slots`] later deletes those of several slots
    /// in one pass.
    pub fn discard_data(&mut self) {
        const IMMEDIATE_SWEEP_KEYS_MAX: usize = 1024;

        if !matches!(self.role(), Role::Owner | Role::Parked | Role::Nothing) {
            let slot = self.slot;
            let slots = self.slots();
            slots.recent.forget_slot(slot);
            slots.discarded |= ShardSlots::single(slot).0;
            if self.shard.len() <= IMMEDIATE_SWEEP_KEYS_MAX {
                self.sweep_discarded_slots();
            }

            self.forget_changes();
            self.set_sealed(false);
            self.set_role(Role::Nothing);
        }
    }

    /// Drops the keys that were loaded from a snapshot, unless this node has got a role in the slot since.
    pub fn drop_unused_snapshot_keys(&mut self) {
        if self.role() == Role::Nothing {
            self.drop_content();
        }
    }

    /// Registers a new replica, whose keys are then sent in chunks. Returns `Some(false)` if it is already being
    /// filled, and `None` if this node is not the owner or the stream is full.
    pub fn begin_fill(&mut self, outgoing: &Arc<Outgoing>, now: UnixTime) -> Option<bool> {
        let is_under_way = |link: &ReplicaLink| {
            link.replica_identity() == outgoing.to && link.stage != FillStage::Complete && !link.is_lost()
        };
        if self.state().replicas.iter().any(is_under_way) {
            return Some(false);
        }
        self.add_link(outgoing, None, now).then_some(true)
    }

    /// Starts a partial resync: the rejoining node will be sent only the keys in which it differs. `row` is passed on
    /// to that node. Returns `false` if the change lists do not cover the difference, or the stream is full.
    pub fn begin_partial_resync(
        &mut self,
        outgoing: &Arc<Outgoing>,
        theirs: &ChangeList,
        row: &[u8],
        now: UnixTime,
    ) -> bool {
        // Pass 0 as the time, because the comparison ignores the changes' ages.
        let mine = self.changes(usize::MAX, BootTime::ZERO);
        let Some(differences) = mine.differing_keys(theirs) else { return false };
        let mut keys: Vec<(u8, u32)> = differences.map(|(db, hash)| (db, (hash >> 32) as u32)).collect();
        keys.sort_unstable();
        keys.dedup();

        // Start a new frame. The rejoining node may still refuse earlier records of the slot, and a refusal names only
        // the frame. If the resync began in that same frame, the refusal would cancel it.
        outgoing.close_frame();
        self.add_link(outgoing, Some(PartialCopy { from: theirs.at, keys, row }), now)
    }

    fn add_link(&mut self, outgoing: &Arc<Outgoing>, rejoin: Option<PartialCopy<'_>>, now: UnixTime) -> bool {
        let slot = self.slot;
        let state = self.state();
        if !matches!(state.role, Role::Owner | Role::Parked) {
            return false;
        }

        state.replicas.retain(|link| link.replica_identity() != outgoing.to);
        let mut link = new_link(outgoing, FillStage::Filling(FillCursor::default()));
        link.extras = rejoin.as_ref().map(|rejoin| {
            let lacking = rejoin.keys.iter().map(|&(db, position)| FillCursor { db: db.into(), position }).collect();
            Box::new(LinkExtras { lacking: Some(lacking), ..LinkExtras::default() })
        });

        let fill =
            SlotCopyStart { slot, at: state.at, history: state.history(), dropped_at: state.dropped_at(), rejoin };
        let is_sent = link.append(now, self.wakes, |buf| put_slot_copy_start(buf, &fill));
        if is_sent {
            link.start_position = link.last;
            self.state().replicas.push(link);
        }
        is_sent
    }

    /// Sends the next part of the slot to a replica that is being filled.
    pub fn send_fill_chunk(&mut self, to: Identity, now: UnixTime, boot_time: BootTime) -> FillStep {
        let slot = self.slot;
        let limits = &self.store.changes;
        let changes = |shard: &mut Shard| shard.changes_for_replica(slot, limits);
        let step = self.shard.fill_chunk(slot, to, changes, now, boot_time, self.wakes);
        if matches!(step, FillStep::Done(_)) {
            self.advance_seq_to_cover_changes(now);
        }
        step
    }

    /// Stops replicating the slot to `to`, and notifies that node.
    pub fn stop_replica(&mut self, to: Identity, now: UnixTime) {
        let state = self.state();
        let epoch = state.at.epoch;
        let (stopped, kept) =
            std::mem::take(&mut state.replicas).into_iter().partition(|link| link.replica_identity() == to);
        state.replicas = kept;
        self.notify_removed_replicas(stopped, epoch, now);
    }

    /// Notifies former replicas that they get no further effects. A replica that is not yet in the slot table cannot
    /// learn this from a table update.
    fn notify_removed_replicas(&mut self, links: ReplicaLinks, epoch: u64, now: UnixTime) {
        let slot = self.slot;
        for link in links {
            link.outgoing.cancel_slot_events(slot);
            new_link(&link.outgoing, FillStage::Complete)
                .append(now, self.wakes, |buf| put_drop_replica(buf, slot, epoch));
        }
    }

    /// Records that the slot table lists a replica.
    pub fn mark_replica_listed(&mut self, to: Identity) {
        self.state()
            .replicas
            .iter_mut()
            .filter(|link| link.replica_identity() == to)
            .for_each(|link| link.is_listed = true);
    }

    /// Removes the replica on `to` after it refused a record in the frame at `position`, and returns it. `None`: there
    /// is no such replica, or it was added after that frame.
    ///
    /// Also tells `to` to stop replicating, because it may still consider itself a replica. After the refused record,
    /// the same frame may have started a new copy of the slot, which `to` has accepted.
    pub fn remove_refusing_replica(&mut self, to: Identity, position: u64, now: UnixTime) -> Option<LostReplica> {
        let state = self.state();
        let at =
            state.replicas.iter().position(|link| link.replica_identity() == to && link.start_position <= position)?;
        let epoch = state.at.epoch;
        let lost = state.replicas.swap_remove(at);
        self.notify_removed_replicas(ReplicaLinks::from_iter([lost]), epoch, now);
        Some((epoch, to))
    }

    /// Removes the replicas whose streams have overflowed or are closed, and appends them to `lost`.
    pub fn remove_lost_replicas(&mut self, lost: &mut Vec<LostReplica>) {
        let Some(slots) = self.shard.slots.as_deref_mut() else { return };
        let state = slots.state_mut(self.slot);
        let epoch = state.at.epoch;
        state.replicas.retain(|link| {
            let is_lost = link.is_lost() || link.outgoing.is_closed();
            if is_lost {
                lost.push((epoch, link.replica_identity()));
            }
            !is_lost
        });
    }

    /// Parks the slot: its commands wait. Each replica gets the change list, and reports when it has applied all effects.
    pub fn park(&mut self, now: UnixTime) {
        if !matches!(self.role(), Role::Owner | Role::Parked) {
            return;
        }

        self.advance_seq_to_cover_changes(now);
        self.set_role(Role::Parked);

        let slot = self.slot;
        let epoch = self.state().at.epoch;
        let listed = self.shard.changes_for_replica(slot, &self.store.changes);
        let put = |buf: &mut Vec<u8>| {
            put_changes(buf, slot, epoch, &listed.changes);
            put_caught_up(buf, slot);
        };

        let mut replicas = std::mem::take(&mut self.state().replicas);
        for link in replicas.iter_mut().filter(|link| link.stage == FillStage::Complete) {
            if link.append(now, self.wakes, put) {
                link.outgoing.queue_event_on_ack(link.last, StreamEvent::CaughtUp { slot, epoch });
            }
        }
        self.state().replicas = replicas;
    }

    /// Parks the slot until a competing owner either accepts this node as a replica or gives the slot up. No further
    /// write is confirmed to a client.
    pub fn yield_to_rival(&mut self) {
        if matches!(self.role(), Role::Owner | Role::Parked) {
            self.set_role(Role::Parked);
            self.set_sealed(true);
        }
    }

    /// Resumes a parked slot. Returns `false` if it was not parked.
    pub fn unpark(&mut self) -> bool {
        let slot = self.slot;
        let state = self.state();
        if state.role != Role::Parked {
            return false;
        }
        state.replicas.iter().for_each(|link| link.outgoing.cancel_caught_up_event(slot));
        self.set_role(Role::Owner);
        true
    }

    /// Whether this node made the write at `written` as the slot's owner, and then handed the slot over. The new owner
    /// had the write by then.
    pub fn was_write_handed_off(&mut self, written: SlotPosition) -> bool {
        let handed_off = self.state().last_handoff_position();
        handed_off.epoch == written.epoch && handed_off.seq >= written.seq
    }

    /// Sends the slot's digest to its complete replicas, which compare it with their own. Does nothing if this node is
    /// not serving the slot, or the slot is too large to digest.
    pub fn send_digest_to_replicas(&mut self, now: UnixTime) {
        let slot = self.slot;
        let state = self.state();
        if state.role != Role::Owner || state.complete_replicas().next().is_none() {
            return;
        }

        let at = state.at;
        let Some(digest) = self.shard.digest_slot(slot) else { return };

        let mut replicas = std::mem::take(&mut self.state().replicas);
        for link in replicas.iter_mut().filter(|link| link.stage == FillStage::Complete) {
            // If the stream has overflowed, the replica is lost anyway.
            link.append(now, self.wakes, |buf| put_digest(buf, slot, at, digest));
        }
        self.state().replicas = replicas;
    }

    /// Whether this node owns the slot, and the write at a position is part of the slot's present content.
    pub fn owns_and_contains_write(&mut self, written: SlotPosition) -> bool {
        let state = self.state();
        matches!(state.role, Role::Owner | Role::Parked) && state.contains_write(written)
    }

    /// The number of replicas that could take the slot over and have acknowledged the write at `written`. With `None`,
    /// they must have acknowledged all of the slot's writes.
    ///
    /// A write that was lost has no replica. That is not checked for the epoch 0, and cannot be checked for an epoch
    /// that the slot's history has forgotten.
    pub fn confirming_replica_count(&mut self, written: Option<SlotPosition>) -> usize {
        if let Some(at) = written.filter(|at| at.epoch > 0 && !self.owns_and_contains_write(*at))
            && self.state().history().0.get(HISTORY_EPOCHS_MAX - 1).is_none_or(|oldest| oldest.epoch <= at.epoch)
        {
            return 0;
        }

        let state = self.state();
        let seq = written.map(|at| at.seq.min(state.at.seq));
        let slot_seq = state.at.seq;
        if state.is_provisional {
            return 0;
        }

        let listed = state.replicas.iter_mut().filter(|link| link.stage == FillStage::Complete && link.is_listed);
        listed.filter_map(|link| link.has_confirmed(seq, slot_seq).then_some(())).count()
    }

    /// The streams of the slot's complete replicas, whether or not the slot table lists them.
    pub fn replica_streams(&mut self) -> Vec<Arc<Outgoing>> {
        self.state().complete_replicas().map(|link| link.outgoing.clone()).collect()
    }

    /// The streams of the replicas that could take the slot over, each with the position up to which it must be
    /// acknowledged to include an earlier write.
    ///
    /// `known` has the write's positions so far. They stay, or a slow replica of a busy slot would never reach its
    /// target. A replica that was added since must acknowledge everything that has been written.
    pub fn required_ack_positions(&mut self, known: &[(Arc<Outgoing>, u64)]) -> Vec<(Arc<Outgoing>, u64)> {
        let required_of = |link: &ReplicaLink| {
            let of_stream = known.iter().find(|(outgoing, _)| Arc::ptr_eq(outgoing, &link.outgoing));
            match of_stream {
                Some(&(_, position)) if position > link.start_position => position,
                _ => link.last,
            }
        };

        self.state().listed_replicas().map(|link| (link.outgoing.clone(), required_of(link))).collect()
    }

    /// Whether this stream carries the slot's effects.
    pub fn is_replicated_by(&mut self, outgoing: &Arc<Outgoing>) -> bool {
        self.state().replicas.iter().any(|link| Arc::ptr_eq(&link.outgoing, outgoing) && !link.is_lost())
    }
}

fn new_link(outgoing: &Arc<Outgoing>, stage: FillStage) -> ReplicaLink {
    ReplicaLink {
        outgoing: outgoing.clone(),
        generation: outgoing.overflow_count(),
        stage,
        start_position: 0,
        last: 0,
        is_listed: false,
        extras: None,
    }
}
