//! Nodes that come back with data: a second owner of the slot, or a replica that is behind.
//!
//! ```text
//!  loser                                     winner
//!  lets its requests wait
//!        ── Ask, with its changes ─────────► deletes the keys that they outdate
//!                                            waits until its replicas have the deletions
//!        ◄── the keys that differ (Admit) ── names it as a learner, and then as a replica
//!        ◄── or: Dismiss ─────────────────── if the lists do not show which keys differ
//! ```
//!
//! Of two owners, the one with the lower-ranked row asks first. The second owner decides: it admits the first as a
//! learner, or yields and asks to be admitted itself. The loser keeps its keys until the winner replies, and serves
//! them again if the winner dies. The exception is a loser that was frozen: it knows that its data is behind, and
//! starts the slot empty.

use std::{cmp::Reverse, sync::Arc};

use rondache_protocol::bus::{
    changes::{ChangeList, Kind},
    identity::Identity,
    replicate::SlotPosition,
};

use super::{ANSWER_TIMEOUT_MS, Message, Output, Report, Role, Step, owner::Wait};
use crate::{
    member::Standing,
    proof::Verdict,
    storage::{Data, Order, Start},
    table::{Claim, Row, supersedes},
};

impl Step<'_> {
    fn rival(&self) -> Option<&Row> {
        self.slot.owner()?.rival()
    }

    pub(super) fn learn_as_owner(&mut self, row: Row) {
        // A better row with this node as owner is a delayed handoff: this node has already taken the slot by failover.
        // Decline the handoff.
        let is_late_handoff = row.owner == self.context.me && supersedes(&row, self.row);
        let row = if is_late_handoff { row.resigned() } else { row };
        if row.owner != self.context.me && supersedes(&row, self.rival().unwrap_or(self.row)) {
            self.dispute(row);
        }
    }

    fn dispute(&mut self, rival: Row) {
        if self.rival().is_none_or(|known| known.owner != rival.owner) {
            self.restart_wait();
        }
        if self.rival().is_none() {
            self.order(Order::Yield);
        }
        self.owner().wait = Some(Wait::Dispute(rival));
    }

    /// Ends the dispute if the rival owner is dead. Waits `ANSWER_TIMEOUT_MS` first, because a live rival may still look dead
    /// just after a partition.
    pub(super) fn advance_dispute(&mut self, rival: Row) {
        let is_dead = !matches!(self.standing(&rival.owner), Standing::Alive | Standing::Unknown);
        if !is_dead || self.slot.waited_ms < ANSWER_TIMEOUT_MS || self.verdict() == Verdict::Wait {
            return;
        }
        // If a quorum has confirmed the rival's claim, this node's data is known to be behind.
        if rival.claim.firm > self.row.claim.firm { self.give_up(rival) } else { self.resume(&rival) }
    }

    /// Resumes serving if this node has yielded to a rival, but the rival now reports this node as the owner.
    pub(super) fn on_rival_report(&mut self, from: Identity, report: &Report) {
        let rival = self.rival().filter(|rival| rival.owner == from && supersedes(self.row, rival));
        if let Some(rival) = rival.filter(|_| report.row.owner == self.context.me).cloned() {
            self.resume(&rival);
        }
    }

    /// Serves the slot again in a new epoch, which voids any decision that the rival has made meanwhile. If the data is
    /// unproven after a freeze, drops the replicas and all keys except those of a whole database.
    pub(super) fn resume(&mut self, rival: &Row) {
        let provisional = self.row.claim.max(rival.claim).raised().provisional;
        let (claim, epoch) = (Claim { provisional, ..self.row.claim }, self.row.next_epoch(0, self.context.me));
        let row = Row { epoch, version: 1, claim, ..self.row.clone() };
        self.slot.filling().to_vec().into_iter().for_each(|node| self.stop(node));
        self.is_admitted = rival.owner != row.owner && self.context.is_alive(&rival.owner);
        if !matches!(self.verdict(), Verdict::Serve(_)) {
            let start = self.context.start_without_proof();
            let claim = Claim { is_empty: claim.is_empty || start == Start::Empty, ..claim };
            self.own(Row { claim, replicas: Vec::new(), learners: Vec::new(), ..row }, start);
        } else {
            self.own(row, Start::Continued);
        }
    }

    /// Gives the slot up to the rival, and broadcasts the rival's row. Other nodes accept that row only from this node:
    /// see [`Step::is_contested`].
    fn give_up(&mut self, rival: Row) {
        self.slot.filling().to_vec().into_iter().for_each(|node| self.stop(node));
        *self.row = rival;
        self.set_role(Role::Follower);
        self.order_following(false);
        self.data = self.data.map(|data| if data == Data::Own { Data::Behind } else { data });
        self.out.push(Output::Broadcast);
    }

    pub(super) fn on_admitted(&mut self, row: Row) {
        self.is_admitted = !self.slot.was_open_at_freeze;
        match self.rival().is_some() && supersedes(&row, self.row) {
            true => self.give_up(row),
            false => self.learn(row.owner, row),
        }
    }

    pub(super) fn on_dismissed(&mut self, from: Identity, row: Row, at: Option<SlotPosition>) {
        let is_as_reported = self.context.held.is_some_and(|held| Some(held.at) == at);
        if is_as_reported && self.rival().is_some() && row.owner == from && supersedes(&row, self.row) {
            self.give_up(row.clone());
        } else {
            self.learn(from, row.clone());
        }
        let is_meant = if at.is_some() { is_as_reported && self.data == Some(Data::Behind) } else { row == *self.row };
        if is_meant && !self.slot.is_owner() && self.row.owner == from {
            self.order(Order::Discard);
            self.data = Some(Data::Nothing);
        }
    }

    /// Handles a node that returns with data. Deletes the keys that its changes outdate, then admits it as a learner or
    /// dismisses it. If `row` names it as owner, it is a rival, and this node yields if the rival is stronger.
    pub(super) fn admit_returning_node(
        &mut self,
        from: Identity,
        row: &Row,
        theirs: Arc<ChangeList>,
        mine: &ChangeList,
    ) {
        let is_rival = row.owner == from;
        let has_yielded = is_rival && supersedes(row, self.row);
        if let Some(rival) = self.rival().filter(|rival| has_yielded && rival.claim.firm == self.row.claim.firm) {
            self.resume(&rival.clone());
        }
        if !self.slot.is_serving() || !self.context.is_alive(&from) {
            return;
        }
        let is_fed = self.row.replicas.contains(&from) || self.slot.filling().contains(&from);
        if self.owner().merged.contains(&(from, theirs.at)) {
            // A duplicate request: the node is already being admitted.
            if is_fed && self.row.names(&from) {
                return;
            }
        } else if is_rival && !has_yielded && strength(row, &theirs, mine) > strength(self.row, mine, &theirs) {
            return self.dispute(row.clone());
        } else if theirs.beyond(mine).any(|change| change.kind.outdates()) {
            self.lose(from);
            self.order(Order::Merge(theirs.clone()));
            if !self.row.replicas.is_empty() {
                return self.park(from, Some(theirs));
            }
        }
        self.lose(from);
        self.record_merged(from, theirs.at);
        if mine.differences(&theirs).is_some() && (self.row.names(&from) || self.make_room()) {
            self.remove_from_row(from);
            self.change_row(|row| row.learners.push(from));
            self.owner().filling.push(from);
            self.order(Order::Admit { to: from, theirs, row: self.row.clone() });
        } else {
            self.remove_from_row(from);
            self.out.push(Output::Send(from, Message::Dismiss(self.row.clone(), Some(theirs.at))));
        }
    }

    /// Records that the node's changes up to `at` are merged, and that the replicas have the resulting deletions.
    pub(super) fn record_merged(&mut self, node: Identity, at: SlotPosition) {
        let merged = &mut self.owner().merged;
        merged.retain(|(known, _)| *known != node);
        merged.push((node, at));
    }
}

/// Ranks two rival owners; the stronger keeps the slot. The criteria, in order: confirmed by a quorum more recently,
/// did not start empty, more client writes, a later client write, has owned the slot longer.
fn strength(row: &Row, changes: &ChangeList, other: &ChangeList) -> impl Ord + use<> {
    let ages_ms = || changes.beyond(other).filter(|change| change.kind != Kind::Lapse).map(|change| change.age_ms);
    (row.claim.firm, !row.claim.is_empty, ages_ms().count(), Reverse((ages_ms().min(), row.claim.provisional)))
}
