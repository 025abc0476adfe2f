//! Rows of other nodes: how they arrive, which of them win, and what they change on this node.
//!
//! Owners broadcast their rows. Broadcasts may get lost, so each node also compares its table with that of a random
//! member from time to time.

use std::collections::{BTreeMap, BTreeSet};

use rondache_protocol::bus::identity::Identity;

use super::{
    Coordinator, Io,
    claims::Fork,
    failover::OwnerState,
    message::{CoordinatorMessage, Ranges, SLOTS_PER_MESSAGE_MAX, SlotEpoch, TableDigest},
    placement::Placement,
    state::{Change, Lead, Open},
};
use crate::{
    member::{Member, View},
    plane::{Follow, Held, Row, Start},
    table::{Merged, exchange::RANGES, supersedes},
};

/// How many slots are checked in each tick. So every slot is checked every few seconds.
const CHECKED_PER_TICK: u16 = 64;
/// How often this node asks for tables as long as it does not know all slots.
const DIGEST_HURRY_MS: u64 = 200;
/// With how many new members a node exchanges tables at once. All nodes do that, so a few are enough.
const NEW_MEMBERS_MAX: usize = 3;
/// The number of ranges of rows in one message.
const RANGES_PER_MESSAGE: usize = 8;

impl Coordinator {
    /// Handles a row that another node sent.
    pub(super) fn learn(&mut self, io: &mut Io<'_>, from: Identity, row: Row) {
        let slot = row.slot;
        if slot >= self.settings.slots {
            return;
        }
        let before = self.table.row(slot);
        if let Some(before) = &before
            && !supersedes(&row, before)
        {
            if self.owns(slot) && row.owner != self.me && row.epoch >= before.epoch {
                self.raise_epoch(io, before, row.epoch);
            }
            return;
        }
        match &before {
            Some(mine) if self.owns(slot) && row.owner != self.me && mine.claim.firm_epoch == row.claim.firm_epoch => {
                self.conflict(io, mine, row);
            }
            Some(known) if from != known.owner && self.is_disputed(known, &row) => {
                if row.replicas.contains(&self.me) {
                    // The claimant's stream has moved this replica to its epoch, and the owner may never see the claim.
                    self.superseded.note(&row);
                }
            }
            Some(known) if from != known.owner && self.is_given_back(known, &row) => {}
            _ => self.accept(io, before.as_ref(), row),
        }
    }

    /// Whether the row is a provisional claim to a slot whose owner is alive. The two nodes settle this between them
    /// (see [`super::claims`]). Until the owner itself sends a row by which it has lost, the other nodes remain its
    /// replicas and do not confirm the claim. The claimant may have been cut off, and may have begun the slot empty.
    fn is_disputed(&self, known: &Row, row: &Row) -> bool {
        let is_weaker = row.claim.firm_epoch == known.claim.firm_epoch && row.claim.provisional > 0;
        let is_others = row.owner != known.owner && row.owner != self.me && known.owner != self.me;
        is_weaker && is_others && self.owner_state(&known.owner) == OwnerState::Serving
    }

    /// Whether the row gives a slot back to the known owner. Such a row names no replicas, because its sender does not
    /// know them. The present ones are kept until the owner sends its own row.
    fn is_given_back(&self, known: &Row, row: &Row) -> bool {
        row.version == 0 && row.owner == known.owner && row.owner != self.me
    }

    /// Puts a winning row into the table, and does what follows from it on this node.
    pub(super) fn accept(&mut self, io: &mut Io<'_>, before: Option<&Row>, row: Row) {
        let slot = row.slot;
        if row.owner == self.me && self.owns(slot) {
            return self.resume(io, before, row);
        }
        if self.table.merge(&row) != Merged::Newer {
            return;
        }
        if row.owner == self.me {
            return self.check_owner(io, slot);
        }
        if let Some(before) = before.filter(|before| before.owner != row.owner && before.epoch >= row.epoch) {
            self.superseded.note(before);
        }
        self.failovers.lost += u64::from(self.owns(slot));
        self.follow(io, before, &row);
        if row.claim.provisional > 0 && before.is_some_and(|before| before.owner == self.me) {
            // Other members accept this only from the former owner: see `is_disputed`.
            self.changed.insert(slot);
        }
    }

    /// Follows a row that names another owner.
    fn follow(&mut self, io: &mut Io<'_>, before: Option<&Row>, row: &Row) {
        let (slot, had_replica) = (row.slot, self.states.is_replica(row.slot));
        let is_named = row.replicas.contains(&self.me);
        // A former owner's data may differ from the new owner's.
        let holds = !self.owns(slot) && !self.lacks(io, slot);
        if is_named && !holds {
            self.not_synced.insert(slot);
        }
        let follow = if is_named && holds {
            Follow::Replica
        } else if had_replica && !is_named && !self.needs_spare(io.now_ms, row) {
            // After a planned move the old data is not needed, and would only use memory.
            Follow::Forward
        } else {
            Follow::Spare
        };
        let is_new = before.is_none_or(|before| before.owner != row.owner || before.epoch != row.epoch);
        // Rows that this node has missed may have dropped its replica. Then the present one is new, and not listed yet.
        let may_be_new_replica =
            follow == Follow::Replica && before.is_some_and(|before| row.version.saturating_sub(before.version) > 1);
        if is_new || may_be_new_replica || had_replica != (follow == Follow::Replica) {
            self.change(io, slot, Change::Follow(follow));
        } else if self.states.is(slot, Open::HandedOff) {
            self.change(io, slot, Change::Lead(Lead::Serving));
        }
        self.check_owner(io, slot);
    }

    /// Whether this node certainly holds no replica of the slot.
    fn lacks(&self, io: &Io<'_>, slot: u16) -> bool {
        io.plane.held(slot).is_some_and(|held| !matches!(held, Held::Replica(_)))
    }

    /// Checks the next slots: whether this node lacks a replica for which a row names it, whether it keeps data that is
    /// not needed any more, and whether it is in a later epoch than the owner.
    pub(super) fn tick_checks(&mut self, io: &mut Io<'_>) {
        let slots = self.settings.slots;
        for _ in 0..CHECKED_PER_TICK.min(slots) {
            self.checked_slot = if self.checked_slot + 1 < slots { self.checked_slot + 1 } else { 0 };
            let slot = self.checked_slot;
            if self.table.replicas(slot).any(|replica| replica == self.me) && self.lacks(io, slot) {
                self.not_synced.insert(slot);
            }
            self.check_spare(io, slot);
            self.check_epoch(io, slot);
        }
        self.send_not_synced(io);
    }

    /// Reports to owners the slots for which their rows name this node although it holds no replica.
    pub(super) fn send_not_synced(&mut self, io: &mut Io<'_>) {
        let mut by_owner: BTreeMap<Identity, Vec<SlotEpoch>> = BTreeMap::new();
        for slot in std::mem::take(&mut self.not_synced) {
            let row = self.table.row(slot).filter(|row| row.replicas.contains(&self.me));
            if let Some(row) = row.filter(|_| self.lacks(io, slot)) {
                by_owner.entry(row.owner).or_default().push(SlotEpoch { slot, epoch: row.epoch });
            }
        }
        for (owner, slots) in by_owner {
            for slots in slots.chunks(SLOTS_PER_MESSAGE_MAX) {
                io.send(owner, CoordinatorMessage::NotSynced(slots.to_vec()));
            }
        }
    }

    /// Handles such a report from another node. Replicas that are still being made are not in the rows, and stay.
    pub(super) fn on_not_synced(&mut self, io: &mut Io<'_>, from: Identity, slots: &[SlotEpoch]) {
        for at in slots.iter().take(SLOTS_PER_MESSAGE_MAX) {
            if self.own_row(at.slot, at.epoch).is_some_and(|row| row.replicas.contains(&from)) {
                self.replica_lost(io, at.slot, at.epoch, from);
            }
        }
    }

    /// Makes this node the owner by a row that it made or received in a handoff, or keeps it the owner in a later
    /// epoch. `fork` is set if it took the slot from another owner.
    pub(super) fn own(&mut self, io: &mut Io<'_>, row: Row, start: Start, fork: Option<Fork>) {
        let slot = row.slot;
        if self.table.merge(&row) == Merged::Stale {
            return;
        }
        self.change(io, slot, Change::Own { start, fork });
        self.reconcile.consider(slot);
        self.changed.insert(slot);
        self.has_new_owner = true;
    }

    /// Changes the replicas in a row of this node.
    pub(super) fn change_replicas(&mut self, mut row: Row, replicas: Vec<Identity>) {
        row.version += 1;
        row.replicas = replicas;
        self.changed.insert(row.slot);
        self.reconcile.consider(row.slot);
        self.table.merge(&row);
    }

    /// Continues as the owner after another node gave the slot back.
    fn resume(&mut self, io: &mut Io<'_>, before: Option<&Row>, row: Row) {
        let replicas = before.map(|before| before.replicas.clone()).unwrap_or_default();
        // The late handoff of a frozen owner may have an earlier epoch. Followers would refuse that epoch's effects.
        let later = before.map(|before| before.epoch).filter(|epoch| *epoch > row.epoch);
        let epoch = later.map_or(row.epoch, |epoch| epoch.saturating_add(1));
        self.own(io, Row { epoch, version: row.version + 1, replicas, ..row }, Start::Warm, None);
    }
}

/// When tables are exchanged next.
#[derive(Debug, Default)]
pub(super) struct TableExchange {
    due_ms: u64,
    /// Counts the calls of [`Coordinator::fence`].
    round: u64,
    /// Members that have not answered the latest one.
    unfenced: BTreeSet<Identity>,
}

impl Coordinator {
    /// Exchanges tables with a random member from time to time.
    pub(super) fn tick_exchange(&mut self, io: &mut Io<'_>) {
        if io.now_ms < self.exchange.due_ms {
            return;
        }
        let wait_ms = if self.table.is_complete() { self.settings.digest_ms } else { DIGEST_HURRY_MS };
        self.exchange.due_ms = io.now_ms + wait_ms;
        let others: Vec<Identity> =
            self.view.live().map(super::identity_of).filter(|member| *member != self.me).collect();
        if !others.is_empty() {
            let peer = others[self.random.usize(..others.len())];
            self.send_digest(io, peer);
        }
    }

    /// Exchanges tables with members that are new or back.
    pub(super) fn exchange_with_new(&mut self, io: &mut Io<'_>, before: &View) {
        let is_new = |member: &&Member| member.info.identity != self.me && !before.is_alive(&member.info.identity);
        let new: Vec<Identity> = self.view.live().filter(is_new).map(super::identity_of).collect();
        for peer in self.random.choose_multiple(new, NEW_MEMBERS_MAX) {
            self.send_digest(io, peer);
        }
    }

    pub(super) fn on_digest(&mut self, io: &mut Io<'_>, from: Identity, theirs: &TableDigest) {
        if let Some(placement) =
            self.placement.as_ref().filter(|placement| theirs.placement.is_none_or(|rank| placement.rank() > rank))
        {
            io.send(from, CoordinatorMessage::Placement(placement.clone()));
        }
        if theirs.ranges.len() != RANGES {
            return;
        }
        let mine = self.table.digests();
        let differing: Vec<u8> = (0..RANGES).filter(|at| mine[*at] != theirs.ranges[*at]).map(|at| at as u8).collect();
        for ranges in differing.chunks(RANGES_PER_MESSAGE) {
            let slots = ranges.iter().flat_map(|range| self.table.range(usize::from(*range)));
            let rows = self.table.batches(slots);
            io.send(from, CoordinatorMessage::Ranges(Ranges { ranges: ranges.to_vec(), rows }));
        }
    }

    pub(super) fn on_ranges(&mut self, io: &mut Io<'_>, from: Identity, theirs: &Ranges) {
        let mut received = vec![None; usize::from(self.settings.slots)];
        for row in theirs.rows.iter().take(RANGES).flat_map(|rows| rows.rows()) {
            if let Some(place) = received.get_mut(usize::from(row.slot)) {
                *place = Some(row.clone());
                self.learn(io, from, row);
            }
        }
        let is_same = |slot: &u16| received[usize::from(*slot)].as_ref() == self.table.row(*slot).as_ref();
        let ranges = theirs.ranges.iter().take(RANGES).map(|range| self.table.range(usize::from(*range)));
        let newer: Vec<u16> = ranges.flatten().filter(|slot| !is_same(slot)).collect();
        for rows in self.table.batches(newer) {
            io.send(from, CoordinatorMessage::Rows(rows));
        }
    }

    /// Compares tables with every living member. This is needed after a freeze, because others may have taken over this
    /// node's slots. Once [`Coordinator::unfenced`] returns 0, this node knows all rows that they know.
    pub fn fence(&mut self, io: &mut Io<'_>) {
        self.exchange.round += 1;
        let me = self.me;
        self.exchange.unfenced = self.view.live().map(super::identity_of).filter(|member| *member != me).collect();
        for peer in self.exchange.unfenced.clone() {
            self.send_digest(io, peer);
            io.send(peer, CoordinatorMessage::Fence { round: self.exchange.round });
        }
    }

    /// How many living members have not answered the latest [`Coordinator::fence`].
    #[must_use]
    pub fn unfenced(&self) -> usize {
        self.exchange.unfenced.iter().filter(|peer| self.view.is_alive(peer)).count()
    }

    pub(super) fn on_fenced(&mut self, from: Identity, round: u64) {
        if round == self.exchange.round {
            self.exchange.unfenced.remove(&from);
        }
    }

    fn send_digest(&self, io: &mut Io<'_>, to: Identity) {
        let (ranges, placement) = (self.table.digests().to_vec(), self.placement.as_ref().map(Placement::rank));
        io.send(to, CoordinatorMessage::Digest(TableDigest { ranges, placement }));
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
        member::Health,
        plane::Claim,
        simulation::info,
    };

    #[test]
    fn node_that_did_not_receive_its_handoff_broadcasts_the_failover_of_the_slot() {
        let (me, former_owner) = (info(1, 1), info(2, 1));
        let settings = Settings { slots: 8, ..Settings::default() };
        let mut new_owner = Coordinator::new(me.identity, settings, Box::new(BalancedPlacer), 1);
        let (mut plane, mut out) = (AcceptingPlane::default(), Vec::new());
        let mut io = Io { now_ms: 1, plane: &mut plane, out: &mut out };
        new_owner.view_changed(&mut io, see([(&me, Health::Alive), (&former_owner, Health::Alive)]));
        let row = |epoch, provisional, owner, replicas| {
            let claim = Claim { firm_epoch: 2, provisional };
            Row { slot: 3, epoch, version: u32::from(provisional > 0), claim, owner, replicas }
        };
        new_owner.learn(&mut io, former_owner.identity, row(2, 0, me.identity, vec![former_owner.identity]));
        assert!(!new_owner.changed.contains(&3), "there is nothing to send before the handoff has arrived");
        new_owner.learn(&mut io, former_owner.identity, row(3, 1, former_owner.identity, Vec::new()));
        assert!(new_owner.changed.contains(&3));
    }
}
