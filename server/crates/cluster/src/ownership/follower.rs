//! A slot that another node owns: its rows, a handoff to this node, and the failover when the owner is dead.
//!
//! With more replicas than `write-acks`, the only surviving replica may lack an acknowledged write. It cannot know
//! that, so it serves what it has.

use std::cmp::Reverse;

use rondache_protocol::bus::identity::Identity;

use super::{ANSWER_TIMEOUT_MS, Output, PartitionPolicy, Role, Step, WHOLE_DATABASE_WAIT_MS};
use crate::{
    member::Standing,
    proof::{StalenessReason, Verdict},
    storage::{Data, EpochStartData, HeldData, Order},
    table::{Claim, Row, epoch_counter},
};

impl Step<'_> {
    /// Whether `row` is an unconfirmed takeover of a slot whose owner this node still sees alive. The node that took
    /// over may have been cut off, and only believed the owner dead. So this node keeps following the old owner, until
    /// that owner concedes by sending `row` itself.
    pub(super) fn is_takeover_from_live_owner(&self, row: &Row) -> bool {
        let known = &*self.row;
        let may_be_handoff = row.claim == known.claim && epoch_counter(row.epoch) > epoch_counter(known.epoch);
        let is_claim = row.claim.firm == known.claim.firm && !may_be_handoff;

        let owner = self.owner_replaced_by(row);
        is_claim && row.owner != owner && owner != self.context.me && self.context.is_alive(&owner)
    }

    /// The node whose data `row` would replace. A node that starts a slot empty, although it was to get it by a
    /// handoff, has missed that handoff: the keys are still at the former owner.
    pub(super) fn owner_replaced_by(&self, row: &Row) -> Identity {
        let known = &*self.row;
        let begins_empty = row.claim.is_empty && !known.claim.is_empty;
        let has_missed_handoff = begins_empty && known.version == 0 && row.owner == known.owner;
        known.replicas.first().copied().filter(|_| has_missed_handoff).unwrap_or(known.owner)
    }

    /// Keeps a slot from starting empty while this node still has its keys. If `row` is such an empty start, and no
    /// quorum has confirmed it, this node should take over instead. Returns which data this node then keeps, or `None`
    /// to accept `row`.
    pub(super) fn takeover_instead_of_empty_claim(&self, row: &Row) -> Option<EpochStartData> {
        let known = self.row.claim;
        let me = self.context.me;
        let begins_empty = row.claim.is_empty && !known.is_empty && row.claim.firm == known.firm;
        let has_data = self.data.is_some_and(|data| self.is_failover_candidate(&me, data));
        let may_be_old = self.slot.lacks_proof || self.context.is_lagging;
        let start = if may_be_old { self.context.start_mode_for_unproven_data() } else { EpochStartData::Failover };
        (begins_empty && has_data && start != EpochStartData::Empty && self.may_fail_over()).then_some(start)
    }

    /// Replaces the slot's row with a newer one. If that drops this node as a replica, marks the local data as behind.
    pub(super) fn adopt_row(&mut self, row: Row) {
        let me = self.context.me;
        let before = std::mem::replace(self.row, row);
        if self.row.claim != before.claim {
            // An owner that wins a dispute sends its row before the rival's deletions. Its claim is firm only after them.
            self.slot.has_seen_rival = (self.row.owner, self.row.claim.firm) == (before.owner, before.claim.firm);
        }

        let has_new_epoch = before.epoch != self.row.epoch;
        if has_new_epoch {
            self.set_role(Role::Follower);
        } else if let Role::Orphan(agreeing) = &mut self.slot.role {
            agreeing.clear();
        }
        if has_new_epoch || before.has_holder(&me) || self.row.has_holder(&me) {
            self.slot.has_timer = false;
            self.tell_storage_to_follow_owner();
        }

        if self.data == Some(Data::Whole) && before.replicas.contains(&me) && !self.must_stay_in_sync() {
            self.data = Some(Data::Behind);
        }
    }

    /// Whether the row names this node as a replica, or as the new owner in a handoff.
    fn must_stay_in_sync(&self) -> bool {
        self.row.replicas.contains(&self.context.me) || self.row.owner == self.context.me
    }

    pub(super) fn tell_storage_to_follow_owner(&mut self) {
        self.tell_storage_to_follow_owner_as(self.must_stay_in_sync());
    }

    pub(super) fn tell_storage_to_follow_owner_as(&mut self, is_replica: bool) {
        let is_dead = !matches!(self.standing(&self.row.owner), Standing::Alive | Standing::Unknown);
        let owner = (!is_dead).then_some(self.row.owner);
        // Raise the epoch to reject the dead owner's stream. A replica that agrees to a failover must not acknowledge
        // further writes, because the new owner would lack them.
        let epoch = self.row.epoch.saturating_add((is_dead && is_replica).into());
        self.push_storage_order(Order::Follow { epoch, owner, is_replica });
    }

    pub(super) fn advance_follower(&mut self) {
        if self.row.owner == self.context.me {
            self.accept_handoff();
        }
        match (&self.slot.role, self.context.is_alive(&self.row.owner)) {
            (Role::Follower, false) => self.set_role(Role::Orphan(Vec::new())),
            (Role::Orphan(_), true) => self.set_role(Role::Follower),
            _ => {}
        }
        if let Some(held) = self.context.held.filter(|_| self.slot.is_orphan() && self.may_fail_over()) {
            self.try_failover(HeldData { data: self.data.unwrap_or(held.data), ..held });
        }
    }

    /// Accepts a handoff. The former owner has sent the row only after this node had applied all effects. If the data
    /// is gone since, this node resigns, and the replicas take the slot over as from a dead owner.
    fn accept_handoff(&mut self) {
        let Some(held) = self.context.held else { return };
        let is_next = epoch_counter(held.at.epoch) + 1 == epoch_counter(self.row.epoch);
        if self.data == Some(Data::Whole) && is_next && self.row.version == 0 && !self.context.has_departed {
            self.become_owner(Row { version: 1, ..self.row.clone() }, EpochStartData::Continued);
        } else {
            self.adopt_row(self.row.with_owner_resigned());
            self.out.push(Output::Broadcast);
        }
    }

    fn may_fail_over(&self) -> bool {
        let may_write = self.context.policy == PartitionPolicy::Available || self.context.has_quorum();
        may_write && !self.context.has_departed && self.standing(&self.row.owner) != Standing::Unknown
    }

    /// Whether a node may take the slot over with this data. A node that is not in the row may lack any number of
    /// acknowledged writes, so its data is never served.
    fn is_failover_candidate(&self, node: &Identity, data: Data) -> bool {
        data != Data::Nothing && self.row.has_holder(node)
    }

    /// The live nodes to ask before a failover. If this node has usable data, it asks the other holders in the row. If
    /// it has none but is the planned owner, it asks all members before it starts the slot empty. In all other
    /// cases the list is empty.
    fn nodes_to_ask(&self) -> Vec<Identity> {
        let is_candidate = self.data.is_some_and(|data| self.is_failover_candidate(&self.context.me, data));
        let is_asked =
            |node: &&Identity| if is_candidate { self.row.has_holder(node) } else { self.context.is_planned_owner };
        self.context.others.iter().filter(is_asked).copied().collect()
    }

    fn nodes_agreeing_owner_is_dead(&self) -> &[(Identity, HeldData)] {
        match &self.slot.role {
            Role::Orphan(agreeing) => agreeing,
            Role::Follower | Role::Owner(_) => &[],
        }
    }

    /// Whether a live node has already taken the slot over, and its effects have arrived before its row. With them this
    /// node seems to have the best data, and would take the slot over a second time.
    fn has_effects_of_live_successor(&self, mine: HeldData) -> bool {
        self.row.replicas.iter().any(|node| {
            *node != self.context.me && self.context.is_alive(node) && self.row.is_next_epoch(mine.at.epoch, *node)
        })
    }

    fn try_failover(&mut self, mine: HeldData) {
        if self.has_effects_of_live_successor(mine) {
            return;
        }

        let me = self.context.me;
        let have_all_agreed = self
            .nodes_to_ask()
            .iter()
            .all(|node| self.nodes_agreeing_owner_is_dead().iter().any(|(from, _)| from == node));

        let is_in_sync =
            |node: &Identity, held: &HeldData| held.data == Data::Whole && self.row.replicas.contains(node);
        let live = self.nodes_agreeing_owner_is_dead().iter().copied().filter(|(node, _)| self.context.is_alive(node));
        let candidates = live.chain([(me, mine)]).filter(|(node, held)| self.is_failover_candidate(node, held.data));
        let place = |node: &Identity| self.row.holders().position(|holder| holder == node);
        let best = candidates.max_by_key(|(node, held)| (is_in_sync(node, held), held.at.seq, Reverse(place(node))));

        let has_heard_enough = have_all_agreed || self.slot.waited_ms >= ANSWER_TIMEOUT_MS;
        let is_lagging = self.context.is_lagging;
        let verdict = if is_lagging { Verdict::Flush(StalenessReason::ServedSince) } else { self.freshness_verdict() };
        let keeps_all_keys = is_in_sync(&me, &mine) && matches!(verdict, Verdict::Serve(_));
        let may_go_on = has_heard_enough && (keeps_all_keys || !self.must_wait_for_missing_holder(false));

        match best.map(|(best, _)| (best == me && may_go_on, verdict)) {
            Some((true, Verdict::Flush(_))) => self.fail_over(Vec::new(), self.context.start_mode_for_unproven_data()),
            Some((true, Verdict::Serve(_))) => {
                let is_same = |node: &Identity| {
                    is_in_sync(&me, &mine) && self.nodes_agreeing_owner_is_dead().contains(&(*node, mine))
                };
                self.fail_over(self.row.replicas.iter().copied().filter(is_same).collect(), EpochStartData::Failover);
            }
            None if self.context.is_planned_owner && have_all_agreed && !self.must_wait_for_missing_holder(true) => {
                self.fail_over(Vec::new(), EpochStartData::Empty);
            }
            _ => {}
        }
    }

    /// Whether the failover waits for an unreachable owner or replica, which may return with more data than the live
    /// nodes have. `is_empty` means that the slot would otherwise start without data.
    fn must_wait_for_missing_holder(&self, is_empty: bool) -> bool {
        let is_patient = is_empty && self.context.is_whole_database && self.slot.waited_ms < WHOLE_DATABASE_WAIT_MS;
        let in_sync = std::iter::once(&self.row.owner).chain(&self.row.replicas);
        in_sync.map(|holder| self.standing(holder)).any(|standing| match standing {
            Standing::Unknown => true,
            Standing::Missing | Standing::Ended if self.context.policy == PartitionPolicy::Majority => true,
            Standing::Missing => is_patient,
            Standing::Alive | Standing::Ended | Standing::Gone => false,
        })
    }

    /// Takes the slot over. The claim is provisional even if this node sees a quorum. This node may just have been cut
    /// off: it then declares the members dead one by one, and may see the owner dead while the rest still seem alive.
    pub(super) fn fail_over(&mut self, replicas: Vec<Identity>, start: EpochStartData) {
        let me = self.context.me;
        let before = &*self.row;
        let is_learner = |node: &Identity| *node != me && !replicas.contains(node) && start == EpochStartData::Failover;
        let learners = before.holders().skip(1).copied().filter(is_learner).collect();
        let is_empty = before.claim.is_empty || start == EpochStartData::Empty;
        let claim = Claim { is_empty, ..before.claim.next_provisional() };
        let epoch = before.next_epoch(self.context.held.unwrap_or_default().at.epoch, me);
        self.become_owner(Row { slot: before.slot, epoch, version: 1, claim, owner: me, replicas, learners }, start);
    }

    /// If this node has a copy of the slot but is not in its row, asks the owner whether to keep the copy. The owner
    /// may have aborted the copying, and a frozen node can miss the only message about that.
    pub(super) fn ask_owner_about_stray_copy(&mut self) {
        let is_fed = matches!(self.data, Some(Data::Part | Data::Whole));
        if is_fed && !self.row.has_holder(&self.context.me) && self.context.is_alive(&self.row.owner) {
            self.out.push(Output::Ask(self.row.owner));
        }
    }

    /// The nodes to ask for their state of the slot. With an empty list the slot waits without asking, and only the
    /// retry timer is set. `None`: the slot waits for nothing.
    pub(super) fn nodes_awaited_as_follower(&self) -> Option<Vec<Identity>> {
        let me = self.context.me;
        let row = &*self.row;
        if self.slot.is_orphan() {
            return Some(if self.may_fail_over() { self.nodes_to_ask() } else { Vec::new() });
        }
        if row.owner == me {
            return Some(Vec::new());
        }

        let has_handed_off = row.version == 0 && row.replicas.first() == Some(&me);
        let is_led_away = || self.context.held.is_some_and(|held| held.at.epoch > row.epoch);
        let is_amiss = match self.data {
            Some(Data::Behind) => true,
            Some(Data::Nothing) => row.has_holder(&me),
            Some(Data::Part | Data::Whole) => row.replicas.contains(&me) && is_led_away(),
            Some(Data::Own) | None => false,
        };
        (has_handed_off || is_amiss || self.slot.changes_owed_to(row.owner).is_some()).then(|| vec![row.owner])
    }
}
