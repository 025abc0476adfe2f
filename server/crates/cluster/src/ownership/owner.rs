//! An own slot: its replicas, the confirmation of its claim, and its handoff.
//!
//! A lost replica stays in the slot's row until a quorum agrees. Otherwise an owner that is cut off for a moment, and
//! then dies, would have disqualified the only other node with the data.

use std::sync::Arc;

use rondache_protocol::bus::{changes::ChangeList, identity::Identity, replicate::SlotPosition};

use super::{ANSWER_TIMEOUT_MS, CATCH_UP_TIMEOUT_MS, Message, Output, PartitionPolicy, Report, Role, Step};
use crate::{
    member::Standing,
    proof::Verdict,
    storage::{Data, EpochStartData, Order},
    table::{Claim, HOLDERS_MAX, Row},
};

/// The state of a slot that this node owns.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct OwnerState {
    /// Why the slot's commands wait.
    pub(super) wait: Option<ParkReason>,
    /// The nodes that the slot is being copied to, and that are not replicas yet.
    pub(super) filling: Vec<Identity>,
    /// The members' votes on this node's claim (`true`: agrees). Cleared when the members change or a replica is lost.
    answers: Vec<(Identity, bool)>,
    /// Whether a quorum has agreed to the claim, but the claim was left provisional so that a missing member can win
    /// the slot back with its data. See `stays_provisional`.
    pub(super) is_confirmed: bool,
    /// Whether this node has taken the slot over, and the members have not agreed yet.
    is_claimant: bool,
    /// The value of the last [`Order::Doubt`] in this epoch: whether the storage ignores replicas' acknowledgements.
    doubt: Option<bool>,
    /// For each node that came back with data, the position up to which its changes were merged.
    pub(super) merged: Vec<(Identity, SlotPosition)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum ParkReason {
    /// The slot is parked until the replicas in `behind` have applied all effects. Without `theirs` this is a handoff
    /// to `to`. With `theirs`, `to` has returned with that change list, and may start to catch up only when the
    /// replicas have the deletions that the list caused.
    Transfer { to: Identity, theirs: Option<Arc<ChangeList>>, behind: Vec<Identity> },
    /// Another node claims the slot with this row. The slot is parked until the two have settled which one keeps it.
    Dispute(Row),
    /// The data is from before a freeze, and no quorum has answered yet to prove it current.
    Proof,
    /// The data is from before a freeze, and this rival owner, whose row ranks lower, has not sent its change list yet.
    Changes(Identity),
}

impl OwnerState {
    pub(super) fn rival(&self) -> Option<&Row> {
        match &self.wait {
            Some(ParkReason::Dispute(rival)) => Some(rival),
            _ => None,
        }
    }
}

impl Step<'_> {
    pub(super) fn owner_state_mut(&mut self) -> &mut OwnerState {
        let Role::Owner(owner) = &mut self.slot.role else { panic!("slot {} is not owned", self.row.slot) };
        owner
    }

    /// Makes this node the owner in a new epoch, and broadcasts the row.
    pub(super) fn become_owner(&mut self, row: Row, start: EpochStartData) {
        let before = self.slot.owner_state().cloned().unwrap_or_default();
        let is_claimant = before.is_claimant || start != EpochStartData::Continued;
        self.set_role(Role::Owner(Box::new(OwnerState {
            is_claimant,
            merged: before.merged,
            ..OwnerState::default()
        })));

        let sent = self.slot.sent_changes.take().filter(|_| !self.data.is_some_and(Data::has_own_changes));
        *self.row = row;
        self.data = Some(Data::Own);
        self.slot.lacks_proof &= start == EpochStartData::Continued;
        self.update_whether_acks_count();

        self.push_storage_order(Order::Own { epoch: self.row.epoch, start, replicas: self.row.replicas.clone() });
        self.out.extend(sent.map(|sent| Output::Order(Order::Merge(sent.list_at(self.context.now)))));
        self.out.push(Output::Broadcast);
    }

    /// Tells the storage whether to ignore replicas' acknowledgements. They are ignored after a failover or the loss of
    /// a replica, until a quorum confirms that change. Until then the former owner or the lost replica could still win
    /// the slot, and writes that it lacks would be lost although they were acknowledged. Exception: acknowledgements
    /// count if there is no quorum and the partition policy allows writes anyway.
    fn update_whether_acks_count(&mut self) {
        let can_be_confirmed = self.context.has_quorum() || self.context.policy == PartitionPolicy::Majority;
        let is_in_doubt = can_be_confirmed && (self.owner_state_mut().is_claimant || !self.idle_learners().is_empty());
        if self.owner_state_mut().doubt.replace(is_in_doubt) != Some(is_in_doubt) {
            self.push_storage_order(Order::Doubt(is_in_doubt));
        }
    }

    pub(super) fn change_row(&mut self, change: impl FnOnce(&mut Row)) {
        change(self.row);
        self.row.version = self.row.version.saturating_add(1);
        self.out.push(Output::Broadcast);
    }

    /// Removes a node from the row.
    pub(super) fn remove_from_row(&mut self, node: Identity) {
        if self.row.has_holder(&node) {
            self.change_row(|row| {
                row.replicas.retain(|replica| *replica != node);
                row.learners.retain(|learner| *learner != node);
            });
        }
    }

    /// Sends the node no further effects.
    pub(super) fn stop_replicating_to(&mut self, node: Identity) {
        let owner = self.owner_state_mut();
        owner.filling.retain(|to| *to != node);
        if let Some(ParkReason::Transfer { behind, .. }) = &mut owner.wait {
            behind.retain(|replica| *replica != node);
        }
        self.push_storage_order(Order::Stop(node));
    }

    /// Stops replicating to a node that is out of sync. A replica stays in the row as a learner until a quorum agrees
    /// to remove it. This owner may be the node that is cut off, and the learner must then be able to take over.
    pub(super) fn mark_out_of_sync(&mut self, node: Identity) {
        let is_replica = self.row.replicas.contains(&node);
        if !is_replica && !self.slot.copy_targets().contains(&node) {
            return;
        }

        self.stop_replicating_to(node);
        self.out.push(Output::Avoid(node));
        if is_replica {
            self.remove_from_row(node);
            self.row.learners.push(node);
        }

        if self.row.has_holder(&node) {
            self.clear_claim_votes();
            self.slot.has_timer = false;
        }
    }

    /// Makes room in the row for one more node, if necessary by removing a former replica that no longer gets effects.
    /// Returns whether there is room.
    pub(super) fn make_room_in_row(&mut self) -> bool {
        let unnamed = self.slot.copy_targets().iter().filter(|node| !self.row.has_holder(node)).count();
        if self.row.holders().count() + unnamed < HOLDERS_MAX {
            return true;
        }
        self.idle_learners().first().map(|learner| self.remove_from_row(*learner)).is_some()
    }

    fn idle_learners(&self) -> Vec<Identity> {
        self.row.learners.iter().copied().filter(|learner| !self.slot.copy_targets().contains(learner)).collect()
    }

    pub(super) fn start_replica(&mut self, to: Identity) {
        assert!(self.slot.is_serving() && !self.row.has_holder(&to) && !self.slot.copy_targets().contains(&to));
        if self.make_room_in_row() {
            self.owner_state_mut().filling.push(to);
            self.push_storage_order(Order::Fill(to));
        }
    }

    pub(super) fn on_synced(&mut self, to: Identity) {
        if self.slot.copy_targets().contains(&to) {
            self.remove_from_row(to);
            self.change_row(|row| row.replicas.push(to));
            self.push_storage_order(Order::List(to));

            let owner = self.owner_state_mut();
            owner.filling.retain(|node| *node != to);
            // Send `Park` again, so that the new replica reports `CaughtUp`, too. The first `Park` did not cover it,
            // because the slot was still being copied to it.
            if let Some(ParkReason::Transfer { behind, .. }) = &mut owner.wait {
                behind.push(to);
                self.push_storage_order(Order::Park);
            }
        }
    }

    pub(super) fn keep_only_replicas(&mut self, replicas: Vec<Identity>) {
        assert!(self.slot.is_serving() && replicas.iter().all(|replica| self.row.replicas.contains(replica)));
        let fed = self.row.replicas.iter().chain(self.slot.copy_targets());
        let dropped: Vec<Identity> = fed.copied().filter(|node| !replicas.contains(node)).collect();
        for node in &dropped {
            self.stop_replicating_to(*node);
            self.remove_from_row(*node);
        }
        if self.row.replicas != replicas {
            self.change_row(|row| row.replicas = replicas);
        }
        self.out.extend(dropped.into_iter().map(|node| Output::Send(node, Message::Dismiss(self.row.clone(), None))));
    }

    /// Parks the slot until the replicas have all effects. Without `theirs`, the slot is then handed off to `to`. With
    /// `theirs`, `to` has returned with that change list, and then starts to catch up.
    pub(super) fn park_for_transfer(&mut self, to: Identity, theirs: Option<Arc<ChangeList>>) {
        assert!(self.slot.is_serving() && (theirs.is_some() || self.row.replicas.contains(&to)));
        let behind = self.row.replicas.clone();
        self.owner_state_mut().wait = Some(ParkReason::Transfer { to, theirs, behind });
        self.restart_wait();
        self.push_storage_order(Order::Park);
    }

    pub(super) fn on_caught_up(&mut self, replica: Identity) {
        if let Some(ParkReason::Transfer { behind, .. }) = &mut self.owner_state_mut().wait {
            behind.retain(|node| *node != replica);
        }
    }

    /// After a freeze, resumes, parks or flushes an own slot, depending on whether its data is known to be current. The
    /// slot is not parked while live members have yet to reply, because all of this node's requests wait then anyway.
    fn apply_freshness_verdict(&mut self) {
        let is_parked = self.owner_state_mut().wait == Some(ParkReason::Proof);
        match self.freshness_verdict() {
            Verdict::Serve(_) if is_parked => {
                self.owner_state_mut().wait = None;
                self.push_storage_order(Order::Unpark);
            }
            Verdict::Wait if !is_parked && !self.context.witnesses.has_pending_answers(self.context.others) => {
                self.owner_state_mut().wait = Some(ParkReason::Proof);
                self.push_storage_order(Order::Park);
            }
            Verdict::Flush(_) => self.resume_in_new_epoch(&self.row.clone()),
            Verdict::Serve(_) | Verdict::Wait => {}
        }
    }

    pub(super) fn advance_owner(&mut self) {
        if !self.slot.knows_rival() {
            self.apply_freshness_verdict();
        }

        let fed: Vec<Identity> = self.row.replicas.iter().chain(self.slot.copy_targets()).copied().collect();
        let is_dead = |node: &Identity| !matches!(self.standing(node), Standing::Alive | Standing::Unknown);
        let dead: Vec<Identity> = fed.into_iter().filter(is_dead).collect();
        dead.iter().for_each(|node| self.mark_out_of_sync(*node));

        match self.owner_state_mut().wait.clone() {
            Some(ParkReason::Transfer { to, theirs, behind })
                if behind.is_empty() || self.slot.waited_ms >= CATCH_UP_TIMEOUT_MS =>
            {
                self.end_transfer(to, theirs, &behind);
            }
            Some(ParkReason::Dispute(rival)) => self.advance_dispute(rival),
            Some(ParkReason::Changes(rival)) if self.should_give_up_on_rival(&rival) => self.apply_freshness_verdict(),
            Some(ParkReason::Transfer { .. } | ParkReason::Proof | ParkReason::Changes(_)) | None => {}
        }

        if self.slot.is_serving()
            && self.needs_confirmation()
            && self.quorum_agrees_to_claim()
            && self.freshness_verdict() != Verdict::Wait
        {
            self.confirm_claim();
        }

        if self.slot.is_owner() {
            self.update_whether_acks_count();
        }
    }

    fn end_transfer(&mut self, to: Identity, theirs: Option<Arc<ChangeList>>, behind: &[Identity]) {
        let may_hand_off = theirs.is_none() && self.row.replicas.contains(&to) && !behind.contains(&to);
        if may_hand_off || theirs.is_some() {
            behind.iter().for_each(|replica| self.mark_out_of_sync(*replica));
        }
        if may_hand_off {
            return self.hand_off(to);
        }

        self.owner_state_mut().wait = None;
        self.restart_wait();
        self.push_storage_order(Order::Unpark);

        match theirs {
            Some(theirs) => {
                self.record_merged(to, theirs.at);
                // Ask the returning node for its change list again. On the reply, `admit_returning_node` starts its
                // catch-up.
                self.out.push(Output::Ask(to));
            }
            None => self.out.push(Output::Avoid(to)),
        }
    }

    /// Hands the slot off. The row has version 0 until the new owner accepts it, and this node resends the row until
    /// then.
    fn hand_off(&mut self, to: Identity) {
        self.slot.copy_targets().to_vec().into_iter().for_each(|node| self.stop_replicating_to(node));
        let me = self.context.me;
        let before = self.row.clone();
        let replicas = [me].into_iter().chain(before.replicas.iter().copied().filter(|node| *node != to)).collect();
        *self.row = Row { epoch: before.next_epoch(0, me), version: 0, owner: to, replicas, ..before };
        self.set_role(Role::Follower);
        self.data = Some(Data::Whole);
        self.tell_storage_to_follow_owner();
    }

    pub(super) fn clear_claim_votes(&mut self) {
        self.owner_state_mut().answers.clear();
    }

    pub(super) fn on_report_as_owner(&mut self, from: Identity, report: &Report) {
        let is_current = report.row == *self.row;
        let is_in_sync = report.held.data == Data::Whole && report.held.at.epoch <= self.row.epoch;
        if is_current && !is_in_sync && self.row.replicas.contains(&from) {
            self.mark_out_of_sync(from);
        }
        if is_current && report.held.data == Data::Nothing && self.idle_learners().contains(&from) {
            self.remove_from_row(from);
        }

        if self.needs_confirmation() {
            let follows = (report.row.claim, report.row.epoch) == (self.row.claim, self.row.epoch) && !report.is_orphan;
            // Count the vote as no if the sender sees a former replica alive that this node considers dead. Just after
            // a partition this node may not have found that replica again, and `confirm_claim` would remove it from the
            // row.
            let agrees = follows && report.live_learners.iter().all(|learner| self.context.is_alive(learner));
            // Count the vote as no while this node recovers from a freeze, so that the sender is asked again later.
            // During the recovery this node ignores former replicas that ask to rejoin. If the vote passed now,
            // `confirm_claim` would remove those replicas from the row before they could rejoin.
            let agrees = agrees && self.freshness_verdict() != Verdict::Wait;

            let answers = &mut self.owner_state_mut().answers;
            answers.retain(|(node, _)| *node != from);
            answers.push((from, agrees));
        }
    }

    /// Tells `from` to discard its copy of the slot if it expects effects that this owner no longer sends to it.
    pub(super) fn dismiss_unwanted_replica(&mut self, from: Identity, report: &Report) {
        let is_wanted = self.row.has_holder(&from) || self.slot.copy_targets().contains(&from);
        if report.row == *self.row && matches!(report.held.data, Data::Part | Data::Whole) && !is_wanted {
            self.out.push(Output::Send(from, Message::Dismiss(self.row.clone(), None)));
        }
    }

    /// Whether the claim stays provisional, so that a missing member can win the slot back with its data. This applies
    /// if the slot began empty, and either holds a whole database or was claimed at a cluster restart.
    fn stays_provisional(&self) -> bool {
        let claim = self.row.claim;
        claim.is_empty && self.context.misses_members && (self.context.is_whole_database || claim.firm == 0)
    }

    fn needs_confirmation(&self) -> bool {
        let is_final = self.row.claim.provisional == 0 || self.stays_provisional();
        self.context.has_quorum() && !(is_final && self.slot.is_settled(self.row))
    }

    fn claim_vote_of(&self, node: &Identity) -> Option<bool> {
        self.slot.owner_state()?.answers.iter().find(|(from, _)| from == node).map(|(_, agrees)| *agrees)
    }

    /// Whether the members agree to the claim: a quorum agrees, and no member objects. Silent members are awaited for
    /// `ANSWER_TIMEOUT_MS`.
    fn quorum_agrees_to_claim(&self) -> bool {
        let count = |answer| self.context.others.iter().filter(|node| self.claim_vote_of(node) == answer).count();
        let is_complete = count(None) == 0 || self.slot.waited_ms >= ANSWER_TIMEOUT_MS;
        is_complete && count(Some(false)) == 0 && count(Some(true)) + 1 >= self.context.quorum
    }

    /// Once a quorum agrees, removes the lost replicas from the row, and makes the claim firm unless
    /// `stays_provisional` holds. A firm claim wins over any failover that those replicas could still attempt.
    fn confirm_claim(&mut self) {
        self.idle_learners().into_iter().for_each(|learner| self.remove_from_row(learner));
        let yields = self.stays_provisional();
        if !yields {
            self.change_row(|row| row.claim = Claim::firm(row.claim.firm.saturating_add(1)));
        }
        let owner = self.owner_state_mut();
        owner.is_confirmed = yields;
        owner.is_claimant = false;
        owner.answers = Vec::new();
    }

    /// The nodes to ask for their state of the slot. With an empty list the slot waits without asking, and only the
    /// retry timer is set. `None`: the slot waits for nothing.
    pub(super) fn nodes_awaited_as_owner(&self) -> Option<Vec<Identity>> {
        let is_unknown = |node: &Identity| self.standing(node) == Standing::Unknown;
        match self.slot.owner_state().and_then(|owner| owner.wait.as_ref()) {
            Some(ParkReason::Transfer { .. } | ParkReason::Proof) => Some(Vec::new()),
            Some(ParkReason::Dispute(rival)) => {
                Some([rival.owner].into_iter().filter(|to| self.context.is_alive(to)).collect())
            }
            Some(ParkReason::Changes(rival)) => Some(vec![*rival]),
            None if self.needs_confirmation() => Some(
                self.context.others.iter().copied().filter(|node| self.claim_vote_of(node) != Some(true)).collect(),
            ),
            None => self.row.replicas.iter().chain(self.slot.copy_targets()).any(is_unknown).then(Vec::new),
        }
    }
}
