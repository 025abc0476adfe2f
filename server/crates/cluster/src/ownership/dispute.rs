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

use super::{ANSWER_TIMEOUT_MS, Message, Output, PartitionPolicy, Report, Role, Step, owner::ParkReason};
use crate::{
    member::Standing,
    proof::Verdict,
    storage::{Data, EpochStartData, Order},
    table::{Claim, Row, supersedes},
};

impl Step<'_> {
    fn rival(&self) -> Option<&Row> {
        self.slot.owner_state()?.rival()
    }

    pub(super) fn on_row_as_owner(&mut self, row: Row) {
        // A higher-ranked row that names this node as owner is a delayed handoff: this node has already taken the slot
        // by failover. Decline the handoff.
        let is_late_handoff = row.owner == self.context.me && supersedes(&row, self.row);
        let row = if is_late_handoff { row.with_owner_resigned() } else { row };
        if row.owner != self.context.me && supersedes(&row, self.rival().unwrap_or(self.row)) {
            self.begin_dispute(row);
        }
    }

    /// After a freeze, parks the slot if another member claims it, even with a lower-ranked row. That rival has served
    /// clients meanwhile, so this node needs the rival's changes first.
    pub(super) fn await_changes_after_freeze(&mut self, rival: Identity) {
        let witnesses = self.context.witnesses;
        let was_awake = witnesses.known_before.contains(&rival) && !witnesses.also_frozen.contains(&rival);
        if self.slot.lacks_proof && was_awake && !self.slot.knows_rival() {
            self.owner_state_mut().wait = Some(ParkReason::Changes(rival));
            self.restart_wait();
            self.push_storage_order(Order::Park);
        }
    }

    fn begin_dispute(&mut self, rival: Row) {
        if self.rival().is_none_or(|known| known.owner != rival.owner) {
            self.restart_wait();
        }
        if self.rival().is_none() {
            self.push_storage_order(Order::Yield);
        }
        self.owner_state_mut().wait = Some(ParkReason::Dispute(rival));
    }

    /// Whether to stop waiting for a rival owner because it is dead. This node waits `ANSWER_TIMEOUT_MS` first, because
    /// a live rival may still look dead just after a partition.
    pub(super) fn should_give_up_on_rival(&self, rival: &Identity) -> bool {
        match self.standing(rival) {
            Standing::Alive | Standing::Unknown => false,
            // Keep waiting for the rival, which may return with its keys. This node was frozen, so its own keys may be
            // outdated. Without the rival it would have to drop them, and start the slot empty.
            Standing::Missing if self.slot.lacks_proof && self.context.policy == PartitionPolicy::Majority => false,
            Standing::Missing | Standing::Ended | Standing::Gone => self.slot.waited_ms >= ANSWER_TIMEOUT_MS,
        }
    }

    /// Ends the dispute if the rival owner is dead.
    pub(super) fn advance_dispute(&mut self, rival: Row) {
        if !self.should_give_up_on_rival(&rival.owner) || self.freshness_verdict() == Verdict::Wait {
            return;
        }
        // If a quorum has confirmed the rival's claim, this node's data is known to be behind.
        if rival.claim.firm > self.row.claim.firm {
            self.concede_to_rival(rival)
        } else {
            self.resume_in_new_epoch(&rival)
        }
    }

    /// Resumes serving if the rival has given up its claim, or has sent the changes that this node awaits.
    pub(super) fn on_rival_report(&mut self, from: Identity, report: &Report, can_merge: bool) {
        let is_answer = if report.changes.is_some() { can_merge } else { report.row.owner != from };
        if is_answer && let Some(wait) = self.owner_state_mut().wait.take_if(|wait| *wait == ParkReason::Changes(from))
        {
            match self.freshness_verdict() {
                Verdict::Wait => self.owner_state_mut().wait = Some(wait),
                Verdict::Serve(_) | Verdict::Flush(_) => self.push_storage_order(Order::Unpark),
            }
        }
        let rival = self.rival().filter(|rival| rival.owner == from && supersedes(self.row, rival));
        if let Some(rival) = rival.filter(|_| report.row.owner == self.context.me).cloned() {
            self.resume_in_new_epoch(&rival);
        }
    }

    /// Serves the slot again in a new epoch, with a row that outranks `rival`. If the data may be outdated after a
    /// freeze, drops the replicas and all keys except those of a whole database.
    pub(super) fn resume_in_new_epoch(&mut self, rival: &Row) {
        let provisional = self.row.claim.max(rival.claim).next_provisional().provisional;
        let claim = Claim { provisional, ..self.row.claim };
        let epoch = self.row.next_epoch(0, self.context.me);
        let row = Row { epoch, version: 1, claim, ..self.row.clone() };

        self.slot.copy_targets().to_vec().into_iter().for_each(|node| self.stop_replicating_to(node));
        self.is_admitted = rival.owner != row.owner && self.context.is_alive(&rival.owner);
        if !matches!(self.freshness_verdict(), Verdict::Serve(_)) {
            let start = self.context.start_mode_for_unproven_data();
            let claim = Claim { is_empty: claim.is_empty || start == EpochStartData::Empty, ..claim };
            self.become_owner(Row { claim, replicas: Vec::new(), learners: Vec::new(), ..row }, start);
        } else {
            self.become_owner(row, EpochStartData::Continued);
        }
    }

    /// Gives the slot up to the rival, and broadcasts the rival's row. The broadcast is needed: nodes that see this
    /// node alive accept an unconfirmed takeover only from this node. See [`Step::is_takeover_from_live_owner`].
    fn concede_to_rival(&mut self, rival: Row) {
        self.slot.copy_targets().to_vec().into_iter().for_each(|node| self.stop_replicating_to(node));
        *self.row = rival;
        self.set_role(Role::Follower);
        self.tell_storage_to_follow_owner_as(false);
        self.data = self.data.map(|data| if data == Data::Own { Data::Behind } else { data });
        self.out.push(Output::Broadcast);
    }

    pub(super) fn on_admitted(&mut self, row: Row) {
        self.is_admitted = !self.slot.was_waiting_at_freeze;
        match self.rival().is_some() && supersedes(&row, self.row) {
            true => self.concede_to_rival(row),
            false => self.on_row(row.owner, row),
        }
    }

    pub(super) fn on_dismissed(&mut self, from: Identity, row: Row, at: Option<SlotPosition>) {
        self.on_changes_merged(from, at);
        let is_as_reported = self.context.held.is_some_and(|held| Some(held.at) == at);
        if is_as_reported && self.rival().is_some() && row.owner == from && supersedes(&row, self.row) {
            self.concede_to_rival(row.clone());
        } else {
            self.on_row(from, row.clone());
        }
        let is_meant = if at.is_some() { is_as_reported && self.data == Some(Data::Behind) } else { row == *self.row };
        if is_meant && !self.slot.is_owner() && self.row.owner == from {
            self.push_storage_order(Order::Discard);
            self.data = Some(Data::Nothing);
        }
    }

    /// Handles the node `from`, which returns with data, its `row` and its change list `theirs`. Deletes the local keys
    /// that its changes made stale. `from` then catches up as a learner, or must discard its data. Exception: if `from`
    /// claims the slot too, and has the higher `dispute_rank`, this node parks the slot and asks to become the learner.
    pub(super) fn admit_returning_node(
        &mut self,
        from: Identity,
        row: &Row,
        theirs: Arc<ChangeList>,
        mine: &ChangeList,
    ) {
        if !self.context.is_alive(&from) {
            return;
        }

        let is_rival = row.owner == from;
        let has_yielded = is_rival && supersedes(row, self.row);
        if let Some(rival) = self.rival().filter(|rival| has_yielded && rival.claim.firm == self.row.claim.firm) {
            self.resume_in_new_epoch(&rival.clone());
        }
        if !self.slot.is_serving() {
            return;
        }

        let is_fed = self.row.replicas.contains(&from) || self.slot.copy_targets().contains(&from);
        if self.owner_state_mut().merged.contains(&(from, theirs.at)) {
            // Ignore a repeated request if the node already receives this slot's data.
            if is_fed && self.row.has_holder(&from) {
                return;
            }
        } else if is_rival && !has_yielded && dispute_rank(row, &theirs, mine) > dispute_rank(self.row, mine, &theirs) {
            return self.begin_dispute(row.clone());
        } else if is_rival {
            self.out.push(Output::Undone(theirs.writes_missing_from(mine).saturating_sub(theirs.unconfirmed)));
        }

        self.mark_out_of_sync(from);
        if !self.merge_changes(from, &theirs, mine) {
            return;
        }

        if mine.differing_keys(&theirs).is_some() && (self.row.has_holder(&from) || self.make_room_in_row()) {
            self.remove_from_row(from);
            self.change_row(|row| row.learners.push(from));
            self.owner_state_mut().filling.push(from);
            self.push_storage_order(Order::Admit { to: from, theirs, row: self.row.clone() });
        } else {
            self.remove_from_row(from);
            self.out.push(Output::Send(from, Message::Dismiss(self.row.clone(), Some(theirs.at))));
        }
    }

    /// Deletes the keys that the changes of `from` have outdated. Returns `false` if the replicas have yet to confirm
    /// the deletions. The slot is then parked until they do, and afterwards this node asks `from` for its list again.
    pub(super) fn merge_changes(&mut self, from: Identity, theirs: &Arc<ChangeList>, mine: &ChangeList) -> bool {
        let is_new = !self.owner_state_mut().merged.contains(&(from, theirs.at));
        if is_new && theirs.changes_missing_from(mine).any(|change| change.kind.outdates_earlier_value()) {
            self.push_storage_order(Order::Merge(theirs.clone()));
            if !self.row.replicas.is_empty() {
                self.park_for_transfer(from, Some(theirs.clone()));
                return false;
            }
        }
        self.record_merged(from, theirs.at);
        true
    }

    /// Records that the node's changes up to `at` are merged, and that the replicas have the resulting deletions.
    pub(super) fn record_merged(&mut self, node: Identity, at: SlotPosition) {
        let merged = &mut self.owner_state_mut().merged;
        merged.retain(|(known, _)| *known != node);
        merged.push((node, at));
    }
}

/// Ranks two rival owners; the stronger keeps the slot. The criteria, in order: confirmed by a quorum more recently,
/// did not start empty, more client writes, a later client write, has owned the slot longer.
fn dispute_rank(row: &Row, changes: &ChangeList, other: &ChangeList) -> impl Ord + use<> {
    let ages_ms =
        changes.changes_missing_from(other).filter(|change| change.kind != Kind::Lapse).map(|change| change.age_ms);
    let writes = changes.writes_missing_from(other);
    (row.claim.firm, !row.claim.is_empty, writes, Reverse((ages_ms.min(), row.claim.provisional)))
}
