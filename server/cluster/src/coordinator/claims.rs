//! Provisional claims: a node has taken a slot over from an owner that it takes for dead.
//!
//! **Confirmation.** Once there is a quorum, and every living member has confirmed the claim, it is firm.
//!
//! **Conflicts.** A node that was cut off may have taken slots from living owners. After the partition has healed, two
//! nodes own one slot, and one of them gives it up. When the former owner sees the claim, it holds the slot's commands
//! back and asks for the slot. It gets the slot back, unless only the other node has executed writes since. A firm
//! claim of a later epoch wins without a conflict.
//!
//! The former owner may learn of the claim from a third node before it sees the claimant alive. Then it waits for the
//! claimant. If the claimant stays away, the former owner takes the slot back.

use std::collections::{BTreeMap, BTreeSet};

use rondache_protocol::bus::identity::Identity;

use super::{
    Coordinator, Io,
    failover::OwnerState,
    message::{CoordinatorMessage, Reclaimed, SLOTS_PER_MESSAGE_MAX},
    settings::PartitionPolicy,
    state::{Change, Open, Wait},
};
use crate::{
    plane::{Claim, Follow, Position, Row, Start},
    table::{
        exchange::{BATCH_ROWS_MAX, RowBatch},
        supersedes,
    },
};

/// The longest duration of a round in which not all members confirm.
const ROUND_MS: u64 = 1_000;

/// When the members are asked to confirm this node's provisional claims.
#[derive(Debug, Default)]
pub(super) struct Confirm {
    due_ms: u64,
    round: u64,
    asked: Option<Asked>,
}

/// A round under way.
#[derive(Debug)]
struct Asked {
    rows: Vec<Row>,
    unanswered: BTreeSet<Identity>,
    until_ms: u64,
}

impl Confirm {
    /// Brings the next round forward, because there are new claims that the members are likely to confirm.
    pub(super) fn hurry(&mut self, due_ms: u64) {
        self.due_ms = self.due_ms.min(due_ms);
    }

    /// Starts over after a change of members, because earlier confirmations no longer count.
    pub(super) fn restart(&mut self, due_ms: u64) {
        self.asked = None;
        self.due_ms = due_ms;
    }
}

impl Coordinator {
    pub(super) fn tick_confirm(&mut self, io: &mut Io<'_>) {
        if self.states.count(Open::Provisional) == 0 || !self.has_quorum || io.now_ms < self.confirm.due_ms {
            return;
        }
        if self.confirm.asked.as_ref().is_some_and(|asked| io.now_ms < asked.until_ms) {
            return;
        }
        let provisional = self.states.all(Open::Provisional).into_iter();
        let slots = provisional.filter(|slot| !self.states.is(*slot, Open::Conflict));
        let rows: Vec<Row> = slots.take(BATCH_ROWS_MAX).filter_map(|slot| self.table.row(slot)).collect();
        if rows.is_empty() {
            return;
        }
        let members = self.view.live().map(super::identity_of).filter(|member| *member != self.me);
        let unanswered: BTreeSet<Identity> = members.collect();
        self.confirm.round += 1;
        for peer in &unanswered {
            for rows in RowBatch::of(rows.iter().cloned()) {
                io.send(*peer, CoordinatorMessage::Confirm { round: self.confirm.round, rows });
            }
        }
        self.confirm.asked = Some(Asked { rows, unanswered, until_ms: io.now_ms + ROUND_MS });
        self.make_firm(io);
    }

    pub(super) fn on_confirm(&mut self, io: &mut Io<'_>, from: Identity, round: u64, rows: &RowBatch) {
        rows.rows().for_each(|row| self.learn(io, from, row));
        let is_other = |row: &Row| self.table.row(row.slot).as_ref() != Some(row);
        let others: Vec<u16> = rows.rows().filter(is_other).map(|row| row.slot).collect();
        if others.is_empty() {
            io.send(from, CoordinatorMessage::Confirmed { round });
        }
        for rows in self.table.batches(others) {
            io.send(from, CoordinatorMessage::Rows(rows));
        }
    }

    pub(super) fn on_confirmed(&mut self, io: &mut Io<'_>, from: Identity, round: u64) {
        if let Some(asked) = self.confirm.asked.as_mut().filter(|_| round == self.confirm.round) {
            asked.unanswered.remove(&from);
            self.make_firm(io);
            self.tick_confirm(io);
        }
    }

    /// Whether this node may have to give back a slot that it took over. As long as that is so, confirmations by the
    /// slot's replicas do not count. Without a quorum no claim becomes firm. If the policy allows writes nevertheless,
    /// replicas do count until there is a quorum again.
    pub(super) fn is_in_doubt(&self, slot: u16) -> bool {
        self.states.fork(slot).is_some() && (self.has_quorum || self.settings.policy == PartitionPolicy::Majority)
    }

    /// Updates the data plane after the quorum was lost or regained.
    pub(super) fn update_doubts(&mut self, io: &mut Io<'_>) {
        for slot in self.states.all(Open::Provisional) {
            io.plane.set_in_doubt(slot, self.is_in_doubt(slot));
        }
    }

    /// Makes the round's claims firm if all members have confirmed them.
    fn make_firm(&mut self, io: &mut Io<'_>) {
        let Some(asked) = self.confirm.asked.take_if(|asked| asked.unanswered.is_empty()) else { return };
        for row in asked.rows {
            let slot = row.slot;
            if self.table.row(slot).as_ref() != Some(&row) || self.states.is(slot, Open::Conflict) {
                continue;
            }
            let claim = Claim { firm_epoch: row.epoch, provisional: 0 };
            self.table.merge(&Row { claim, version: row.version + 1, ..row });
            self.change(io, slot, Change::Confirm);
            self.changed.insert(slot);
            self.reconcile.consider(slot);
        }
    }
}

/// Where a provisional failover began.
#[derive(Debug)]
pub(super) struct Fork {
    /// The former owner.
    pub(super) from: Identity,
    /// The slot's count of effects at that moment; `None`: the slot did not begin with that owner's data.
    pub(super) base_seq: Option<u64>,
}

/// Another node's claim to an own slot.
#[derive(Debug)]
pub(super) struct Conflict {
    theirs: Row,
    since_ms: u64,
    is_sent: bool,
}

impl Coordinator {
    /// Handles a claim that wins over this node's by the order of rows. Holds the slot's commands back, and asks the
    /// claimant for the slot.
    pub(super) fn conflict(&mut self, io: &mut Io<'_>, mine: &Row, theirs: Row) {
        let slot = mine.slot;
        if let Some(conflict) = self.states.conflict(slot) {
            if supersedes(&theirs, &conflict.theirs) {
                conflict.is_sent &= conflict.theirs.owner == theirs.owner;
                conflict.theirs = theirs;
            }
            return;
        }
        self.stop_copying(io, slot);
        let conflict = Conflict { theirs, since_ms: io.now_ms, is_sent: false };
        self.change(io, slot, Change::Wait(Wait::Conflict(conflict)));
    }

    /// Asks for disputed slots as soon as the other owner is seen alive, with one message per owner.
    pub(super) fn send_reclaims(&mut self, io: &mut Io<'_>) {
        let mut claims: BTreeMap<Identity, Vec<Reclaimed>> = BTreeMap::new();
        for slot in self.states.all(Open::Conflict) {
            let unsent =
                self.states.conflict(slot).filter(|conflict| !conflict.is_sent).map(|conflict| conflict.theirs.owner);
            let Some(owner) = unsent.filter(|owner| self.owner_state(owner) != OwnerState::Gone) else { continue };
            let (Some(held), Some(claim)) = (io.plane.held(slot), self.table.claim(slot)) else { continue };
            let position = Position { epoch: self.table.epoch(slot), ..held.position() };
            if let Some(conflict) = self.states.conflict(slot) {
                (conflict.is_sent, conflict.since_ms) = (true, io.now_ms);
            }
            claims.entry(owner).or_default().push(Reclaimed { slot, claim, position });
        }
        for (owner, claims) in claims {
            for claims in claims.chunks(SLOTS_PER_MESSAGE_MAX) {
                io.send(owner, CoordinatorMessage::Reclaim(claims.to_vec()));
            }
        }
    }

    /// Ends conflicts that got no answer. This node then serves the slot again. If the other owner is dead, that is
    /// final. Otherwise the other owner's next row starts a new conflict.
    pub(super) fn tick_conflicts(&mut self, io: &mut Io<'_>) {
        self.send_reclaims(io);
        let conflict_ms = self.settings.conflict_ms;
        for slot in self.states.all(Open::Conflict) {
            let conflict = self.states.conflict(slot).filter(|conflict| io.now_ms >= conflict.since_ms + conflict_ms);
            let over = conflict.map(|conflict| conflict.theirs.clone()).zip(self.table.row(slot));
            match over {
                Some((theirs, mine)) if self.owner_state(&theirs.owner) == OwnerState::Gone => {
                    self.take_back(io, &mine, &theirs);
                }
                Some(_) => self.change(io, slot, Change::Run),
                None => {}
            }
        }
    }

    /// Handles the request of a former owner for slots that this node took from it.
    pub(super) fn on_reclaim(&mut self, io: &mut Io<'_>, from: Identity, claims: &[Reclaimed]) {
        let (mut kept, mut others) = (Vec::new(), Vec::new());
        for theirs in claims.iter().take(SLOTS_PER_MESSAGE_MAX) {
            let Some(mine) = self.table.row(theirs.slot) else { continue };
            if mine.owner != self.me {
                others.push(theirs.slot);
            } else if self.must_give_back(io, &mine, from, theirs) {
                self.give_back(io, &mine, from, theirs.position.epoch);
                others.push(theirs.slot);
            } else {
                kept.push(theirs.slot);
            }
        }
        for rows in self.table.batches(others) {
            io.send(from, CoordinatorMessage::Rows(rows));
        }
        for rows in self.table.batches(kept) {
            io.send(from, CoordinatorMessage::Kept(rows));
        }
    }

    /// Handles the answer that the other owner keeps the slot.
    pub(super) fn on_kept(&mut self, io: &mut Io<'_>, theirs: Row) {
        let slot = theirs.slot;
        let mine = self.table.row(slot);
        let wins = mine.as_ref().is_some_and(|mine| supersedes(&theirs, mine));
        if wins && self.owns(slot) && theirs.owner != self.me {
            self.accept(io, mine.as_ref(), theirs);
        } else if self.states.is(slot, Open::Conflict) {
            self.change(io, slot, Change::Run);
        }
    }

    fn must_give_back(&self, io: &Io<'_>, mine: &Row, to: Identity, theirs: &Reclaimed) -> bool {
        if !self.owns(mine.slot) {
            return true;
        }
        if mine.claim.firm_epoch != theirs.claim.firm_epoch || mine.claim.provisional <= theirs.claim.provisional {
            return false;
        }
        // A slot that did not begin with that owner's data goes back in any case.
        let Some(fork) = self.states.fork(mine.slot) else { return false };
        let Some(base_seq) = fork.base_seq.filter(|_| fork.from == to) else { return true };
        let has_written = io.plane.held(mine.slot).is_none_or(|held| held.position().seq > base_seq);
        // A spare may count more effects than the owner: those of a claim that has lost.
        let have_they = theirs.position.seq != base_seq;
        have_they || !has_written
    }

    fn give_back(&mut self, io: &mut Io<'_>, mine: &Row, to: Identity, their_epoch: u64) {
        let slot = mine.slot;
        let epoch = mine.epoch.max(their_epoch).saturating_add(1);
        let row = Row { slot, epoch, version: 0, claim: next_claim(mine), owner: to, replicas: Vec::new() };
        if self.owns(slot) {
            self.failovers.lost += 1;
        }
        self.table.merge(&row);
        // Keep the data: if the new owner dies now, it may be all that is left of the slot.
        self.change(io, slot, Change::Follow(Follow::Spare));
        // Other members accept this only from the former owner: see `is_disputed`.
        self.changed.insert(slot);
        self.check_owner(io, slot);
    }

    /// Becomes the owner for good, because the node that had taken the slot is dead.
    fn take_back(&mut self, io: &mut Io<'_>, mine: &Row, theirs: &Row) {
        let epoch = mine.epoch.max(theirs.epoch).saturating_add(1);
        let row = Row { epoch, version: 1, claim: next_claim(theirs), ..mine.clone() };
        self.own(io, row, Start::Warm, None);
    }
}

/// The claim that ends a conflict. It wins over both claims, but loses to a firm one that was made in the meantime.
fn next_claim(row: &Row) -> Claim {
    Claim { provisional: row.claim.provisional.saturating_add(1), ..row.claim }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        coordinator::{
            message::Outgoing,
            placement::BalancedPlacer,
            settings::Settings,
            testing::{AcceptingPlane, see},
        },
        member::Health,
        simulation::info,
    };

    const SLOT: u16 = 3;

    /// Member 1 was cut off. It sees member 3 again, and learns from it that member 2 has taken its slot.
    struct Owner {
        coordinator: Coordinator,
        plane: AcceptingPlane,
        now_ms: u64,
    }

    impl Owner {
        fn back() -> Self {
            let settings = Settings { slots: 8, ..Settings::default() };
            let coordinator = Coordinator::new(info(1, 1).identity, settings, Box::new(BalancedPlacer), 1);
            let mut owner = Self { coordinator, plane: AcceptingPlane::default(), now_ms: 1 };
            owner.run(Coordinator::found);
            owner.plane.owned.clear();
            owner.see(Health::Dead);
            let (claimant, other) = (info(2, 1).identity, info(3, 1).identity);
            let claim = Claim { firm_epoch: 1, provisional: 1 };
            let theirs = Row { slot: SLOT, epoch: 2, version: 1, claim, owner: claimant, replicas: vec![other] };
            owner.run(|coordinator, io| coordinator.learn(io, other, theirs));
            owner
        }

        fn run(&mut self, act: impl FnOnce(&mut Coordinator, &mut Io<'_>)) -> Vec<Outgoing> {
            let mut out = Vec::new();
            act(&mut self.coordinator, &mut Io { now_ms: self.now_ms, plane: &mut self.plane, out: &mut out });
            out
        }

        /// Gives the owner a view in which the node that has taken the slot has this health.
        fn see(&mut self, claimant: Health) {
            let view = see([(&info(1, 1), Health::Alive), (&info(2, 1), claimant), (&info(3, 1), Health::Alive)]);
            self.run(|coordinator, io| coordinator.view_changed(io, view));
        }

        fn tick_in(&mut self, ms: u64) -> Vec<Outgoing> {
            self.now_ms += ms;
            self.run(Coordinator::tick)
        }
    }

    fn asks(out: &[Outgoing]) -> bool {
        out.iter().any(|sent| matches!(sent.message, CoordinatorMessage::Reclaim(_)))
    }

    #[test]
    fn owner_waits_for_unknown_claimant_and_then_asks_for_its_slot() {
        let mut owner = Owner::back();
        assert!(!asks(&owner.tick_in(400)));
        owner.see(Health::Alive);
        assert!(asks(&owner.tick_in(20)));
        owner.tick_in(400);
        assert_eq!(owner.plane.owned, [], "he has time to answer");
    }

    #[test]
    fn owner_takes_its_slot_back_from_claimant_that_stays_away() {
        let mut owner = Owner::back();
        owner.tick_in(400);
        assert_eq!(owner.plane.owned, []);
        owner.tick_in(200);
        assert_eq!(owner.plane.owned, [(SLOT, 3)]);
    }

    /// After a partition, each side receives the other's rows long before it sees the other alive. Meanwhile both keep
    /// the slot by ever later rows.
    #[test]
    fn claimant_gives_slot_back_to_owner_that_has_written_even_after_several_conflicts() {
        let (me, owner) = (info(1, 1), info(2, 1));
        let settings = Settings { slots: 8, ..Settings::default() };
        let mut claimant = Coordinator::new(me.identity, settings, Box::new(BalancedPlacer), 1);
        let (mut plane, mut out) = (AcceptingPlane::default(), Vec::new());
        plane.position = Position { epoch: 1, seq: 7 };
        let mut io = Io { now_ms: 1, plane: &mut plane, out: &mut out };
        let firm = Claim { firm_epoch: 1, provisional: 0 };
        let before =
            Row { slot: SLOT, epoch: 1, version: 1, claim: firm, owner: owner.identity, replicas: vec![me.identity] };
        claimant.see(see([(&me, Health::Alive), (&owner, Health::Dead)]));
        claimant.learn(&mut io, owner.identity, before.clone());
        claimant.fail_over(&mut io, &before, Start::Warm, Vec::new());
        let claim = Claim { provisional: 2, ..firm };
        claimant.learn(&mut io, owner.identity, Row { epoch: 3, claim, replicas: Vec::new(), ..before });
        io.now_ms += claimant.settings.conflict_ms;
        claimant.tick_conflicts(&mut io);
        let mine = claimant.table.row(SLOT).expect("it has taken it");
        assert!(claimant.owns(SLOT) && mine.claim.provisional > claim.provisional, "{mine:?}");
        let theirs = |seq| Reclaimed { slot: SLOT, claim, position: Position { epoch: 3, seq } };
        assert!(claimant.must_give_back(&io, &mine, owner.identity, &theirs(8)));
    }
}
