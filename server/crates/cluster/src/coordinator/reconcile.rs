//! The owner's part of rebalancing: brings its slots to the state that the placement wants.
//!
//! Only the owner changes a slot. It starts the planned replicas, a limited number per node at a time. Replicas that
//! are not planned stay until the planned ones are in sync. If another node should own the slot, the owner first makes
//! a replica there and then hands the slot off. The new owner does the rest.
//!
//! Normally a slot gets the planned replicas. If this node cannot reach a planned member, another one takes its place.
//! Without a quorum, the survivors also make replicas, but only some seconds after the last change of members.

use std::collections::{BTreeMap, BTreeSet};

use rondache_protocol::{bus::identity::Identity, time::ComponentTime};

use super::{Coordinator, Io, slots::SlotSet};
use crate::{
    ownership::{Input, PartitionPolicy},
    storage::Event,
    table::{HOLDERS_MAX, Row},
};

/// The interval at which this node recomputes its share of the cluster's handoff budget.
const HANDOFF_BUDGET_INTERVAL_MS: u64 = 200;
/// The lower bound of an owner's budget of handoffs per tick.
const HANDOFFS_PER_TICK_MIN: usize = 4;
/// An owner begins no further handoff while this many of its slots are parked (paused for a handoff).
const PARKED_SLOTS_MAX: usize = 768;

/// The state of this owner's rebalancing work.
#[derive(Debug, Default)]
pub(super) struct ReconcileState {
    /// Own slots that are queued for comparison with the placement. A slot that waits for its copy to another node to
    /// finish is not in this queue.
    todo: SlotSet,
    cursor: u16,
    /// How many replicas are being made on each node.
    copies_per_peer: BTreeMap<Identity, usize>,
    /// Nodes that get no new replicas or handoffs until the given time: a replica on them has just failed, or they have
    /// just handed this node a slot that would otherwise go straight back.
    paused_until: BTreeMap<Identity, ComponentTime>,
    /// The number of handoffs begun in this tick. The limit is per tick, because a limit on concurrent handoffs would
    /// make their rate depend on the round-trip time.
    handoffs_begun: usize,
    /// How many handoffs may begin per tick. Recomputed at `handoff_budget_due_at`.
    handoffs_max: usize,
    handoff_budget_due_at: ComponentTime,
    /// Living members that this node cannot reach, or not fast enough for its writes.
    unreachable: BTreeSet<Identity>,
    /// When survivors without a quorum start to make replicas, unless the members change before.
    replicate_without_quorum_at: ComponentTime,
    /// Whether replicas are made without a quorum: the policy is `Available`, and `replicate_without_quorum_at` has passed.
    copies_without_quorum: bool,
}

impl ReconcileState {
    pub(super) fn has_work(&self) -> bool {
        !self.todo.is_empty()
    }

    /// Queues the slot, so that a later tick compares it with the placement.
    pub(super) fn enqueue(&mut self, slot: u16) {
        self.todo.insert(slot);
    }

    /// How many replicas are being made.
    pub(super) fn copies_in_progress(&self) -> usize {
        self.copies_per_peer.values().sum()
    }

    pub(super) fn pause(&mut self, peer: Identity, until: ComponentTime) {
        self.paused_until.insert(peer, until);
    }

    fn is_paused(&self, peer: &Identity, now: ComponentTime) -> bool {
        self.paused_until.get(peer).is_some_and(|until| now < *until)
    }

    /// Updates the count of running copies per node, when one slot's copy targets change from `before` to `after`.
    pub(super) fn update_copies_per_peer(&mut self, before: &[Identity], after: &[Identity]) {
        after.iter().for_each(|to| *self.copies_per_peer.entry(*to).or_default() += 1);
        for to in before {
            if self.copies_per_peer.get_mut(to).is_some_and(|count| std::mem::replace(count, *count - 1) == 1) {
                self.copies_per_peer.remove(to);
            }
        }
    }
}

impl Coordinator {
    /// Queues all own slots to be compared with the placement.
    pub(super) fn enqueue_all_owned_slots(&mut self) {
        for slot in 0..self.settings.slots {
            if self.owns(slot) {
                self.reconcile.enqueue(slot);
            }
        }
    }

    pub(super) fn tick_reconcile(&mut self, io: &mut Io<'_>) {
        self.reconcile.paused_until.retain(|_, until| io.now < *until);
        self.reconcile.handoffs_begun = 0;
        if self.reconcile.todo.is_empty() || (self.awaits_placement(io.now) && !self.is_leaving) {
            return;
        }

        if io.now >= self.reconcile.handoff_budget_due_at {
            self.reconcile.handoffs_max = self.handoff_budget_per_tick();
            self.reconcile.handoff_budget_due_at = io.now + HANDOFF_BUDGET_INTERVAL_MS;
        }

        let slots = self.reconcile.todo.list_wrapping_from(self.reconcile.cursor, self.settings.steps_per_tick_max);
        for slot in slots {
            self.reconcile.cursor = slot.wrapping_add(1);
            let filling = self.slots.get(slot).copy_targets().len();
            self.reconcile_if_queued(io, slot);
            if self.slots.get(slot).copy_targets().len() > filling {
                self.slots_of_shard(slot).for_each(|other| self.reconcile_if_queued(io, other));
            }
        }
    }

    /// Moves these slots one step towards the placement now, ahead of the queue. Skips slots that are not queued.
    pub(super) fn reconcile_now(&mut self, io: &mut Io<'_>, slots: &[u16]) {
        slots.iter().take(self.settings.steps_per_tick_max).for_each(|slot| self.reconcile_if_queued(io, *slot));
    }

    fn slots_of_shard(&self, slot: u16) -> impl Iterator<Item = u16> + use<> {
        (slot % self.settings.shards..self.settings.slots).step_by(self.settings.shards.into())
    }

    fn reconcile_if_queued(&mut self, io: &mut Io<'_>, slot: u16) {
        if !self.reconcile.todo.contains(slot) || self.is_next_step_throttled(io.now, slot) {
            return;
        }
        self.reconcile.todo.remove(slot);
        if !self.reconcile_slot(io, slot) {
            self.reconcile.todo.insert(slot);
        }
    }

    /// Whether the limits on copies and handoffs block the slot's next step. During rebalancing that is true of most
    /// slots, and each tick checks them all, so this cheap check comes first.
    fn is_next_step_throttled(&self, now: ComponentTime, slot: u16) -> bool {
        let is_as_usual = !self.is_leaving && self.owns(slot) && !self.may_ignore_placement();
        let Some(placement) = self.placement.as_ref().filter(|_| is_as_usual) else { return false };
        let mut planned = placement.nodes(slot);
        let Some(owner) = planned.next() else { return false };

        let is_replica = |node: &Identity| self.table.replicas(slot).any(|replica| replica == *node);
        if owner == self.me {
            let mut missing = planned.filter(|node| !is_replica(node)).peekable();
            missing.peek().is_some() && missing.all(|node| self.must_wait_to_copy(now, slot, &node))
        } else if is_replica(&owner) {
            self.is_handoff_limit_reached() || self.reconcile.is_paused(&owner, now)
        } else {
            self.must_wait_to_copy(now, slot, &owner)
        }
    }

    /// Whether copying the slot to `to` has not begun, and cannot begin now.
    fn must_wait_to_copy(&self, now: ComponentTime, slot: u16, to: &Identity) -> bool {
        !self.slots.get(slot).copy_targets().contains(to) && !self.can_start_copy_to(now, slot, to)
    }

    /// Whether another replica can be started on the node now.
    fn can_start_copy_to(&self, now: ComponentTime, slot: u16, to: &Identity) -> bool {
        let under_way = self.reconcile.copies_per_peer.get(to).copied().unwrap_or_default();
        let shares_a_copy = || self.slots_of_shard(slot).any(|other| self.slots.get(other).copy_targets().contains(to));
        (under_way < self.settings.copying_per_peer_max || shares_a_copy()) && !self.reconcile.is_paused(to, now)
    }

    /// Whether this tick's budget of handoffs is spent, or too many slots are parked.
    fn is_handoff_limit_reached(&self) -> bool {
        self.reconcile.handoffs_begun >= self.reconcile.handoffs_max || self.slots.handoffs >= PARKED_SLOTS_MAX
    }

    /// How many handoffs this node may begin per tick: the cluster's limit, divided among the owners with slots to
    /// move.
    fn handoff_budget_per_tick(&self) -> usize {
        if self.settings.handoffs_max == 0 && !self.is_leaving {
            return 0;
        }
        let owners = if self.is_leaving { 1 } else { self.placement_diff().owners_with_slots_to_move().max(1) };
        (self.settings.handoffs_max / owners).max(HANDOFFS_PER_TICK_MIN)
    }

    /// Keeps this node from handing a slot straight back: pauses handoffs to the former owner if this node's placement
    /// still assigns the slot to that node. This happens if the former owner is leaving, or follows a later placement
    /// that this node does not know yet.
    pub(super) fn pause_handoffs_to_former_owner(&mut self, now: ComponentTime, row: &Row) {
        let planned = self.placement.as_ref().and_then(|placement| placement.owner(row.slot));
        if let Some(former_owner) = planned.filter(|planned| row.replicas.first() == Some(planned)) {
            self.reconcile.pause(former_owner, now + self.settings.hand_back_pause_ms);
        }
    }

    /// Whether the slot may be moved and replicated now. That needs a quorum that has confirmed the row.
    fn may_rebalance(&self, row: &Row) -> bool {
        self.members.has_quorum() && self.slots.get(row.slot).is_settled(row)
    }

    /// Moves a slot one step towards the placement. Returns `false` if the step must be retried later.
    fn reconcile_slot(&mut self, io: &mut Io<'_>, slot: u16) -> bool {
        let Some(row) = self.table.row(slot).filter(|_| self.slots.get(slot).is_serving()) else { return true };
        // After a freeze, wait until the data is known to be current. Otherwise outdated keys could spread to other
        // nodes.
        if self.slots.get(slot).is_unproven_after_freeze() {
            return false;
        }
        let mut fed = row.replicas.iter().chain(self.slots.get(slot).copy_targets());
        if let Some(to) = fed.find(|node| self.is_unreachable(node)).copied() {
            self.apply_slot_input(io, slot, Input::Event(Event::Lost { epoch: row.epoch, to }));
            return false;
        }
        self.step_towards_placement(io, row)
    }

    fn step_towards_placement(&mut self, io: &mut Io<'_>, row: Row) -> bool {
        let nodes: Vec<Identity> =
            self.placement.as_ref().map(|placement| placement.nodes(row.slot).collect()).unwrap_or_default();
        if self.is_leaving {
            return self.hand_off_for_leave(io, &row, &nodes);
        }

        match nodes.first() {
            Some(owner) if self.may_rebalance(&row) => {
                if *owner == self.me || self.is_unreachable(owner) {
                    let wanted = self.wanted_replicas(&row, &nodes);
                    self.reconcile_replicas(io, row, &wanted)
                } else {
                    !self.may_receive_slots(owner) || self.hand_off(io, &row, *owner)
                }
            }
            Some(_) if self.is_replicating_without_quorum() => {
                let wanted = self.wanted_replicas(&row, &nodes);
                let lacks = wanted.len().saturating_sub(row.replicas.len());
                let missing = wanted.into_iter().filter(|node| !row.replicas.contains(node)).take(lacks);
                self.start_replicas(io, &row, missing.collect())
            }
            _ => true,
        }
    }

    /// Starts replicas on the `missing` nodes, except on dead or leaving ones. Returns `false` if one must be retried.
    fn start_replicas(&mut self, io: &mut Io<'_>, row: &Row, missing: Vec<Identity>) -> bool {
        let able: Vec<Identity> = missing.into_iter().filter(|to| self.may_receive_slots(to)).collect();
        let mut are_under_way = true;
        for to in able {
            let Some(row) = self.table.row(row.slot) else { break };
            are_under_way &= self.start_replica(io, &row, to);
        }
        are_under_way
    }

    /// Handles a slot that this node keeps. Starts the `wanted` replicas that are missing. If none is missing, drops
    /// all other replicas, unless too few would remain. Returns `false` if the step must be retried later.
    fn reconcile_replicas(&mut self, io: &mut Io<'_>, row: Row, wanted: &[Identity]) -> bool {
        let missing: Vec<Identity> = wanted.iter().copied().filter(|node| !row.replicas.contains(node)).collect();
        if !missing.is_empty() {
            return self.start_replicas(io, &row, missing);
        }
        // Keep the replicas if the placement plans fewer than the present members allow. The node that published it may
        // have been cut off, and seen too few members.
        let filling = self.slots.get(row.slot).copy_targets().len();
        let is_enough = wanted.len() >= (row.replicas.len() + filling).min(self.achievable_replica_count());
        if is_enough && (row.replicas != wanted || filling > 0) {
            self.apply_slot_input(io, row.slot, Input::Keep(wanted.to_vec()));
        }
        true
    }

    /// Hands a slot of this leaving node off. Prefers a replica, then a planned holder, then any member. Returns
    /// `false` if the step must be retried later.
    fn hand_off_for_leave(&mut self, io: &mut Io<'_>, row: &Row, nodes: &[Identity]) -> bool {
        let planned = nodes.iter().find(|node| **node != self.me && self.may_receive_slots(node)).copied();
        let in_sync = row.replicas.iter().find(|replica| self.may_receive_slots(replica)).copied();
        let any_member = || {
            let others: Vec<Identity> =
                self.members.others.iter().copied().filter(|node| self.may_receive_slots(node)).collect();
            others.get(usize::from(row.slot) % others.len().max(1)).copied()
        };
        let new_owner = planned.filter(|node| row.replicas.contains(node)).or(in_sync).or(planned).or_else(any_member);
        new_owner.is_some_and(|new_owner| self.hand_off(io, row, new_owner))
    }

    /// Begins the handoff if `new_owner` is a replica. Otherwise only starts a replica there, and a later step hands
    /// the slot off. Returns `false` if the step must be retried later.
    fn hand_off(&mut self, io: &mut Io<'_>, row: &Row, new_owner: Identity) -> bool {
        if !row.replicas.contains(&new_owner) {
            return self.start_replica(io, row, new_owner);
        }
        if self.is_handoff_limit_reached() || self.reconcile.is_paused(&new_owner, io.now) {
            return false;
        }
        // Wait for learners (nodes catching up to become replicas), which would have to start over after a handoff.
        if self.is_leaving || row.learners.is_empty() {
            self.reconcile.handoffs_begun += 1;
            self.apply_slot_input(io, row.slot, Input::HandOff(new_owner));
        }
        true
    }

    /// Starts a replica on `to`. Returns `false` if that must be retried: `to` is paused or at its limit of copies, or
    /// the slot is already on `HOLDERS_MAX` nodes. In the last case, drops one unplanned replica.
    fn start_replica(&mut self, io: &mut Io<'_>, row: &Row, to: Identity) -> bool {
        let filling = self.slots.get(row.slot).copy_targets();
        // Start no copy if one to `to` is running, or if the row already lists `to`. A listed node that lags fetches
        // the missed keys itself.
        if filling.contains(&to) || row.has_holder(&to) {
            return true;
        }
        if 1 + row.replicas.len() + filling.len() >= HOLDERS_MAX {
            self.drop_unplanned_replica(io, row);
            return false;
        }

        let has_room = self.can_start_copy_to(io.now, row.slot, &to);
        if has_room {
            self.apply_slot_input(io, row.slot, Input::Replicate(to));
        }
        has_room
    }

    /// Drops one replica that the placement does not want, so that the slot's row has room for a planned one.
    fn drop_unplanned_replica(&mut self, io: &mut Io<'_>, row: &Row) {
        let is_planned = |node: &Identity| self.placement.iter().any(|plan| plan.nodes(row.slot).any(|n| n == *node));
        if let Some(unplanned) = row.replicas.iter().rfind(|replica| !is_planned(replica)) {
            let kept = row.replicas.iter().filter(|replica| *replica != unplanned).copied().collect();
            self.apply_slot_input(io, row.slot, Input::Keep(kept));
        }
    }

    /// Restarts the delay after which replicas are made without a quorum. Call it when the members change, or the
    /// quorum returns.
    pub(super) fn delay_replicas_without_quorum(&mut self, now: ComponentTime) {
        self.reconcile.replicate_without_quorum_at = now + self.settings.no_quorum_delay_ms;
        self.reconcile.copies_without_quorum = false;
    }

    /// Updates which members are unreachable, and whether replicas are made without a quorum. After a change, queues
    /// all own slots to be compared with the placement.
    pub(super) fn tick_reachability(&mut self, io: &mut Io<'_>) {
        let unreachable: BTreeSet<Identity> =
            io.storage.unreachable_members().into_iter().filter(|member| self.view.is_alive(member)).collect();
        let may_copy =
            self.settings.policy == PartitionPolicy::Available && io.now >= self.reconcile.replicate_without_quorum_at;
        let copies_without_quorum = !self.members.has_quorum() && may_copy;
        if unreachable != self.reconcile.unreachable || copies_without_quorum != self.reconcile.copies_without_quorum {
            self.reconcile.unreachable = unreachable;
            self.reconcile.copies_without_quorum = copies_without_quorum;
            self.enqueue_all_owned_slots();
        }
    }

    /// Whether replicas are made without a quorum, so that the data survives the next death. No slot moves and no
    /// replica is dropped meanwhile.
    pub(super) fn is_replicating_without_quorum(&self) -> bool {
        self.reconcile.copies_without_quorum
    }

    pub(super) fn is_unreachable(&self, member: &Identity) -> bool {
        self.reconcile.unreachable.contains(member)
    }

    /// Whether replicas may deviate from the placement: a member is unreachable, or replicas are made without a quorum.
    fn may_ignore_placement(&self) -> bool {
        self.reconcile.copies_without_quorum || !self.reconcile.unreachable.is_empty()
    }

    /// The replicas that an own slot should have: the `planned` nodes, with a substitute for each unreachable one.
    fn wanted_replicas(&self, row: &Row, planned: &[Identity]) -> Vec<Identity> {
        let others = planned.iter().copied().filter(|node| *node != self.me);
        let mut wanted: Vec<Identity> = others.take(planned.len().saturating_sub(1)).collect();
        let count = wanted.len();
        wanted.retain(|node| !self.is_unreachable(node));

        if wanted.len() < count {
            let can_stand_in =
                |node: &Identity| self.may_receive_slots(node) && !self.is_unreachable(node) && !wanted.contains(node);
            let mut stand_ins: Vec<Identity> = self.members.others.iter().copied().filter(can_stand_in).collect();
            let turn = usize::from(row.slot) % stand_ins.len().max(1);
            stand_ins.rotate_left(turn);
            // Prefer members that already hold a replica.
            stand_ins.sort_by_key(|node| !row.replicas.contains(node));
            wanted.extend(stand_ins.into_iter().take(count - wanted.len()));
        }
        wanted
    }
}
