//! Failover: slots whose owner is dead get a new one.
//!
//! 1. If one replica is alive, it takes the slot over at once. Several replicas first compare how far they have come.
//!    Each asks the others once for all slots of the dead owner. All of them decide by the same rule, so usually they
//!    agree without further messages. A node that does not answer in time is left out.
//! 2. Without a replica, all members are asked for what they still hold of the slot. A node that has lost a slot or
//!    given it back keeps the data as a *spare* until the slot has a replica again.
//! 3. Only if no member holds anything, the planned owner begins the slot empty.
//!
//! A slot is also an orphan if it was handed off to this node and the handoff never arrived. Then its former owner is a
//! replica and has the latest data.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use rondache_protocol::bus::identity::Identity;

use super::{
    Coordinator, Io,
    claims::Fork,
    message::{Answer, CoordinatorMessage, Question, SLOTS_PER_MESSAGE_MAX, Scope, SlotEpoch},
    state::{Change, Lead, Open},
};
use crate::plane::{Claim, Held, Row, Start};

/// How often an orphan is checked while other nodes have to act.
const CHECK_AGAIN_MS: u64 = 100;
/// How long the best replica has for the failover before the replicas compare again.
const FAILOVER_WAIT_MS: u64 = 500;
/// How often unanswered questions are repeated.
const ASK_AGAIN_MS: u64 = 100;
/// After this many comparisons this node no longer waits for others. It becomes the owner of a slot whose handoff did
/// not arrive, and it starts a slot empty even if some members have not answered.
const TRIES_MAX: u32 = 3;

/// A slot without an owner, and when to act on it.
#[derive(Clone, Debug)]
pub(super) struct Orphan {
    since_ms: u64,
    due_ms: u64,
    /// Whether the owner is known to be dead. `false` if this node has not met the owner yet, or waits for a handoff.
    pub(super) is_gone: bool,
    /// How often the slot's holders were compared.
    tries: u32,
}

/// Whether the owner in a row can do its work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OwnerState {
    Serving,
    Gone,
    /// The view does not contain it: it has just joined, or it was forgotten.
    Unknown,
}

/// The next step for an orphan.
enum Next {
    Done,
    /// Compare what these nodes hold.
    Compare(Scope),
    /// Check again after this many ms.
    Later(u64),
}

impl Orphan {
    fn new(since_ms: u64, due_ms: u64) -> Self {
        Self { since_ms, due_ms, is_gone: false, tries: 0 }
    }
}

impl Coordinator {
    pub(super) fn owner_state(&self, owner: &Identity) -> OwnerState {
        match self.view.members.get(&owner.id) {
            Some(member) if member.info.identity == *owner => {
                if member.may_serve() {
                    OwnerState::Serving
                } else {
                    OwnerState::Gone
                }
            }
            Some(member) if member.info.identity.generation > owner.generation => OwnerState::Gone,
            _ => OwnerState::Unknown,
        }
    }

    /// After a change of the view, finds the slots whose owner died or came back.
    pub(super) fn check_owners(&mut self, io: &mut Io<'_>) {
        self.stop_copying_to_the_dead(io);
        let mut states: BTreeMap<Identity, OwnerState> = BTreeMap::new();
        let mut slots = Vec::new();
        for (slot, owner) in self.table.owners() {
            let state = *states.entry(owner).or_insert_with(|| self.owner_state(&owner));
            if state != OwnerState::Serving || self.states.is(slot, Open::Orphan) {
                slots.push(slot);
            }
        }
        slots.into_iter().for_each(|slot| self.check_owner(io, slot));
    }

    /// Updates the slot's state if its owner is missing or is back.
    pub(super) fn check_owner(&mut self, io: &mut Io<'_>, slot: u16) {
        let Some(owner) = self.table.owner(slot) else { return };
        let now_ms = io.now_ms;
        if self.owns(slot) {
            return;
        }
        let known = self.states.orphan(slot).cloned();
        let state = if owner == self.me { OwnerState::Unknown } else { self.owner_state(&owner) };
        let lead = match (state, known) {
            (OwnerState::Serving, Some(_)) => Lead::Serving,
            (OwnerState::Gone, known) if known.as_ref().is_none_or(|orphan| !orphan.is_gone) => {
                let orphan = known.unwrap_or(Orphan::new(now_ms, now_ms));
                Lead::Missing(Box::new(Orphan { is_gone: true, due_ms: orphan.due_ms.min(now_ms), ..orphan }))
            }
            (OwnerState::Unknown, None) => {
                let wait_ms =
                    if owner == self.me { self.settings.handoff_wait_ms } else { self.settings.unknown_member_ms };
                Lead::Missing(Box::new(Orphan::new(now_ms, now_ms + wait_ms)))
            }
            _ => return,
        };
        self.change(io, slot, Change::Lead(lead));
    }

    /// Does the next step for each orphan that is due.
    pub(super) fn take_orphans(&mut self, io: &mut Io<'_>) {
        if self.has_departed {
            return;
        }
        let mut due = self.states.all(Open::Orphan);
        due.retain(|slot| self.states.orphan(*slot).is_some_and(|orphan| orphan.due_ms <= io.now_ms));
        let mut to_compare: BTreeMap<(Identity, Scope), Vec<Row>> = BTreeMap::new();
        for slot in due {
            let Some(row) = self.table.row(slot) else { continue };
            match self.next_step(io, &row) {
                Next::Done => {}
                Next::Compare(scope) => to_compare.entry((row.owner, scope)).or_default().push(row),
                Next::Later(wait_ms) => self.check_again_at(slot, io.now_ms + wait_ms),
            }
        }
        for ((gone, scope), rows) in to_compare {
            self.begin_compare(io, gone, scope, &rows);
        }
    }

    /// Whether slots belong to members that are not in the view yet. A new placement would treat them as dead.
    pub(super) fn awaits_unknown_owners(&mut self, now_ms: u64) -> bool {
        let mut young = self.states.all(Open::Orphan);
        let since_ms = now_ms.saturating_sub(self.settings.unknown_member_ms);
        young.retain(|slot| self.states.orphan(*slot).is_some_and(|orphan| orphan.since_ms > since_ms));
        let mut owners = young.into_iter().filter_map(|slot| self.table.owner(slot));
        owners.any(|owner| owner != self.me && self.owner_state(&owner) == OwnerState::Unknown)
    }

    /// Whether the slot has had no owner for so long that unknown members count as dead.
    fn has_waited_for_unknown_members(&mut self, now_ms: u64, slot: u16) -> bool {
        let unknown_member_ms = self.settings.unknown_member_ms;
        self.states.orphan(slot).is_none_or(|orphan| now_ms >= orphan.since_ms + unknown_member_ms)
    }

    fn check_again_at(&mut self, slot: u16, due_ms: u64) {
        if let Some(orphan) = self.states.orphan(slot) {
            orphan.due_ms = due_ms;
        }
    }

    /// The living replicas in a row, without this node.
    fn other_live_replicas(&self, row: &Row) -> Vec<Identity> {
        row.replicas.iter().copied().filter(|replica| *replica != self.me && self.view.is_alive(replica)).collect()
    }

    fn next_step(&mut self, io: &mut Io<'_>, row: &Row) -> Next {
        if !self.may_write() {
            return Next::Later(CHECK_AGAIN_MS);
        }
        let others = self.other_live_replicas(row);
        let is_candidate = row.owner == self.me || row.replicas.contains(&self.me);
        let Some(held) = self.held(io, row.slot) else { return Next::Later(CHECK_AGAIN_MS) };
        let is_held = matches!(io.plane.held(row.slot), Some(Held::Replica(_)));
        if row.owner == self.me && !is_held && !others.is_empty() {
            let at = SlotEpoch { slot: row.slot, epoch: row.epoch };
            io.send(others[0], CoordinatorMessage::Take(vec![at]));
            return Next::Later(FAILOVER_WAIT_MS);
        }
        if is_candidate && !others.is_empty() {
            return Next::Compare(Scope::Replicas);
        }
        if is_candidate && is_held {
            self.fail_over(io, row, Start::Warm, Vec::new());
            return Next::Done;
        }
        let cold_wait_ms = self.settings.cold_wait_ms;
        let has_waited = self.states.orphan(row.slot).is_some_and(|orphan| io.now_ms >= orphan.since_ms + cold_wait_ms);
        let is_planned = || self.placement.as_ref().and_then(|placement| placement.owner(row.slot)) == Some(self.me);
        let has_part = is_candidate || held != Held::Nothing || is_planned();
        if others.is_empty() && has_part && (is_candidate || has_waited) {
            return Next::Compare(Scope::Members);
        }
        Next::Later(CHECK_AGAIN_MS)
    }

    /// Takes a slot over from its dead owner. `in_sync`: the replicas that have exactly the same data as this node.
    ///
    /// The claim is provisional at first, even with a quorum: a node that is being cut off loses the other members one
    /// by one and still sees a quorum after the first. The members confirm the claim within milliseconds
    /// ([`super::claims`]).
    pub(super) fn fail_over(&mut self, io: &mut Io<'_>, before: &Row, start: Start, in_sync: Vec<Identity>) {
        let slot = before.slot;
        let epoch = before.epoch.saturating_add(1);
        let claim = Claim { provisional: before.claim.provisional.saturating_add(1), ..before.claim };
        let base_seq = match self.held(io, slot).filter(|_| start == Start::Warm) {
            Some(Held::Replica(at)) => Some(at.seq),
            // A spare may have other effects than the owner, and just as many. A node that is cut off must not rely on it.
            Some(Held::Spare(at)) if self.has_quorum => Some(at.seq),
            _ => None,
        };
        let fork = Some(Fork { from: before.owner, base_seq });
        if self.has_quorum {
            self.confirm.hurry(io.now_ms);
        }
        self.failovers.count(self.has_quorum, start);
        self.own(io, Row { slot, epoch, version: 1, claim, owner: self.me, replicas: in_sync }, start, fork);
    }
}

/// A comparison under way.
#[derive(Debug)]
pub(super) struct Compare {
    until_ms: u64,
    ask_again_ms: u64,
    /// The slots, each with its epoch.
    slots: BTreeMap<u16, u64>,
    /// The slots about which each member has not answered yet.
    unanswered: BTreeMap<Identity, BTreeSet<u16>>,
    found: BTreeMap<u16, Vec<(Identity, Held)>>,
}

impl Compare {
    fn ask(&self, io: &mut Io<'_>, gone: Identity, scope: Scope) {
        for (peer, slots) in &self.unanswered {
            let slots: Vec<SlotEpoch> =
                slots.iter().map(|slot| SlotEpoch { slot: *slot, epoch: self.slots[slot] }).collect();
            for slots in slots.chunks(SLOTS_PER_MESSAGE_MAX) {
                io.send(*peer, CoordinatorMessage::Compare(Question { gone, scope, slots: slots.to_vec() }));
            }
        }
    }

    /// Whether all members have answered about the slot.
    fn is_complete(&self, slot: u16) -> bool {
        !self.unanswered.values().any(|slots| slots.contains(&slot))
    }
}

/// The result of a comparison for one slot.
enum Outcome {
    /// Nothing is left to do here: the slot has an owner, or another node acts.
    Done,
    /// This member has the latest data.
    Best(Identity),
    /// No replica has any data: ask all members.
    Search,
}

impl Coordinator {
    /// Asks other nodes what they hold of a dead owner's slots.
    fn begin_compare(&mut self, io: &mut Io<'_>, gone: Identity, scope: Scope, rows: &[Row]) {
        if let Some(under_way) = self.compares.get(&(gone, scope)) {
            let due_ms = under_way.until_ms;
            rows.iter().for_each(|row| self.check_again_at(row.slot, due_ms));
            return;
        }
        let mut compare = Compare {
            until_ms: io.now_ms + self.settings.compare_ms,
            ask_again_ms: io.now_ms + ASK_AGAIN_MS,
            slots: rows.iter().map(|row| (row.slot, row.epoch)).collect(),
            unanswered: BTreeMap::new(),
            found: BTreeMap::new(),
        };
        let members: Vec<Identity> = self.view.live().map(super::identity_of).filter(|to| *to != self.me).collect();
        for row in rows {
            let asked = if scope == Scope::Replicas { self.other_live_replicas(row) } else { members.clone() };
            for peer in asked {
                compare.unanswered.entry(peer).or_default().insert(row.slot);
            }
            self.check_again_at(row.slot, compare.until_ms + FAILOVER_WAIT_MS);
        }
        compare.ask(io, gone, scope);
        let is_alone = compare.unanswered.is_empty();
        self.compares.insert((gone, scope), compare);
        if is_alone {
            self.finish_compare(io, gone, scope);
        }
    }

    /// Replies with what this node holds of the slots, and sends the rows that are newer here.
    pub(super) fn on_compare(&mut self, io: &mut Io<'_>, from: Identity, question: &Question) {
        let mut held = Vec::new();
        let mut newer = Vec::new();
        for at in question.slots.iter().take(SLOTS_PER_MESSAGE_MAX) {
            if self.table.epoch(at.slot) > at.epoch || self.owns(at.slot) {
                newer.push(at.slot);
            }
            held.extend(self.held(io, at.slot).map(|held| (at.slot, held)));
        }
        for rows in self.table.batches(newer) {
            io.send(from, CoordinatorMessage::Rows(rows));
        }
        let Question { gone, scope, .. } = *question;
        io.send(from, CoordinatorMessage::Compared(Answer { gone, scope, held }));
    }

    pub(super) fn on_compared(&mut self, io: &mut Io<'_>, from: Identity, answer: &Answer) {
        let Answer { gone, scope, ref held } = *answer;
        let Some(compare) = self.compares.get_mut(&(gone, scope)) else { return };
        let Some(unanswered) = compare.unanswered.get_mut(&from) else { return };
        for (slot, held) in held {
            if unanswered.remove(slot) && *held != Held::Nothing {
                compare.found.entry(*slot).or_default().push((from, *held));
            }
        }
        if unanswered.is_empty() {
            compare.unanswered.remove(&from);
        }
        if compare.unanswered.is_empty() {
            self.finish_compare(io, gone, scope);
        }
    }

    pub(super) fn tick_compares(&mut self, io: &mut Io<'_>) {
        let mut finished = Vec::new();
        for ((gone, scope), compare) in &mut self.compares {
            compare.unanswered.retain(|peer, _| self.view.is_alive(peer));
            if compare.unanswered.is_empty() || io.now_ms >= compare.until_ms {
                finished.push((*gone, *scope));
            } else if io.now_ms >= compare.ask_again_ms {
                compare.ask_again_ms = io.now_ms + ASK_AGAIN_MS;
                compare.ask(io, *gone, *scope);
            }
        }
        finished.into_iter().for_each(|(gone, scope)| self.finish_compare(io, gone, scope));
    }

    /// Takes over slots of which this node has the latest data, as another member found.
    pub(super) fn on_take(&mut self, io: &mut Io<'_>, from: Identity, slots: &[SlotEpoch]) {
        for at in slots.iter().take(SLOTS_PER_MESSAGE_MAX) {
            let Some(row) = self.table.row(at.slot).filter(|row| row.epoch == at.epoch) else { continue };
            let is_orphan = row.owner == from || self.owner_state(&row.owner) == OwnerState::Gone;
            if is_orphan && self.held(io, at.slot).is_some_and(|held| held != Held::Nothing) {
                self.fail_over(io, &row, Start::Warm, Vec::new());
            }
        }
    }

    /// This node's data of a slot that it does not own. A replica that is not listed in the slot's row counts as a
    /// spare. Returns `None` if the data plane does.
    fn held(&self, io: &Io<'_>, slot: u16) -> Option<Held> {
        Some(match io.plane.held(slot)? {
            _ if self.owns(slot) => Held::Nothing,
            Held::Replica(at) if !self.states.is_replica(slot) => Held::Spare(at),
            held => held,
        })
    }

    fn finish_compare(&mut self, io: &mut Io<'_>, gone: Identity, scope: Scope) {
        let Some(mut compare) = self.compares.remove(&(gone, scope)) else { return };
        let mut orders: BTreeMap<Identity, Vec<SlotEpoch>> = BTreeMap::new();
        let mut to_search = Vec::new();
        let cold_before = self.failovers.cold;
        for (slot, epoch) in std::mem::take(&mut compare.slots) {
            let Some(row) = self.table.row(slot).filter(|row| row.epoch == epoch) else { continue };
            let held = self.held(io, slot);
            let Some(orphan) = self.states.orphan(slot) else { continue };
            let Some(mine) = held else {
                orphan.due_ms = io.now_ms + CHECK_AGAIN_MS;
                continue;
            };
            orphan.tries += 1;
            orphan.due_ms = io.now_ms + FAILOVER_WAIT_MS;
            let tries = orphan.tries;
            // Another replica has already taken the slot over and sends its effects to this node. Its row will arrive
            // soon, unless that new owner has died, too.
            let follows_new_owner = matches!(io.plane.held(slot), Some(Held::Replica(at)) if at.epoch > epoch);
            if follows_new_owner && tries == 1 {
                continue;
            }
            let found = compare.found.remove(&slot).unwrap_or_default();
            let is_complete = compare.is_complete(slot) || tries >= TRIES_MAX;
            match self.decide(io, &row, (mine, found), (scope, is_complete), tries) {
                Outcome::Best(best) if tries > 1 || row.owner == self.me || scope == Scope::Members => {
                    orders.entry(best).or_default().push(SlotEpoch { slot, epoch });
                }
                Outcome::Search => to_search.push(row),
                Outcome::Best(_) | Outcome::Done => {}
            }
        }
        for (best, slots) in orders {
            io.send(best, CoordinatorMessage::Take(slots));
        }
        if self.failovers.cold > cold_before {
            let slots = self.failovers.cold - cold_before;
            tracing::warn!(slots, former_owner = ?gone, "slots begin empty: no living member holds anything of them");
        }
        if !to_search.is_empty() {
            self.begin_compare(io, gone, Scope::Members, &to_search);
        }
    }

    /// Takes the slot over if this node has the latest data. Otherwise returns the member that has it.
    fn decide(
        &mut self,
        io: &mut Io<'_>,
        row: &Row,
        (mine, found): (Held, Vec<(Identity, Held)>),
        (scope, is_complete): (Scope, bool),
        tries: u32,
    ) -> Outcome {
        let is_stuck = row.owner == self.me && tries >= TRIES_MAX;
        // Among equal holders the former owner comes first, then the replicas in the row's order.
        let place = |node: &Identity| {
            let at = row.replicas.iter().position(|replica| replica == node).map(|at| at + 1);
            at.unwrap_or(if row.owner == *node { 0 } else { usize::MAX })
        };
        let own = Some((self.me, mine)).filter(|_| mine != Held::Nothing);
        let best = found.iter().copied().chain(own).max_by_key(|(node, held)| (*held, Reverse(place(node)), *node));
        match best {
            Some((best, _)) if best != self.me && !is_stuck => Outcome::Best(best),
            Some(_) if mine != Held::Nothing => {
                let is_equal =
                    |replica: &Identity| matches!(mine, Held::Replica(_)) && found.contains(&(*replica, mine));
                let in_sync = row.replicas.iter().copied().filter(is_equal).collect();
                self.fail_over(io, row, Start::Warm, in_sync);
                Outcome::Done
            }
            None if scope == Scope::Replicas => Outcome::Search,
            Some(_) | None => {
                if is_complete && self.begins_empty(io.now_ms, row) {
                    self.fail_over(io, row, Start::Cold, Vec::new());
                }
                Outcome::Done
            }
        }
    }

    /// Whether this node has to start the slot empty, because no member holds any data of it. This is the task of the
    /// planned owner or, without one, of the first living replica. It waits as long as a replica may be a member that
    /// this node has not met yet.
    fn begins_empty(&mut self, now_ms: u64, row: &Row) -> bool {
        let is_unknown = |replica: &Identity| *replica != self.me && self.owner_state(replica) == OwnerState::Unknown;
        if row.replicas.iter().any(is_unknown) && !self.has_waited_for_unknown_members(now_ms, row.slot) {
            return false;
        }
        let planned = self
            .placement
            .as_ref()
            .and_then(|placement| placement.owner(row.slot))
            .filter(|node| self.may_receive(node));
        let first = row.replicas.iter().copied().find(|replica| *replica == self.me || self.view.is_alive(replica));
        row.owner == self.me || planned.or(first) == Some(self.me)
    }
}

#[cfg(test)]
mod tests {
    use rondache_protocol::bus::identity::NodeId;

    use super::*;
    use crate::{
        coordinator::{
            placement::BalancedPlacer,
            settings::Settings,
            testing::{AcceptingPlane, see},
        },
        member::{Health, MemberInfo},
        plane::Position,
        simulation::info,
    };

    const SLOT: u16 = 3;
    const STANDS: Position = Position { epoch: 1, seq: 7 };

    /// A node that replicates a slot, with a data plane that records its orders.
    struct Replica {
        coordinator: Coordinator,
        plane: AcceptingPlane,
        now_ms: u64,
    }

    fn members() -> [MemberInfo; 3] {
        [info(1, 1), info(2, 1), info(3, 1)]
    }

    fn id(member: u128) -> Identity {
        Identity { generation: 1, id: NodeId(member) }
    }

    /// The slot's row: 2 owns it.
    fn row(replicas: [u128; 2]) -> Row {
        let claim = Claim { firm_epoch: 1, provisional: 0 };
        Row { slot: SLOT, epoch: 1, version: 1, claim, owner: id(2), replicas: replicas.map(id).to_vec() }
    }

    impl Replica {
        /// Member 1. It knows the slot's row, and sees all members alive.
        fn new(known: Row) -> Self {
            let settings = Settings { slots: 8, ..Settings::default() };
            let coordinator = Coordinator::new(id(1), settings, Box::new(BalancedPlacer), 1);
            let plane = AcceptingPlane { position: STANDS, ..AcceptingPlane::default() };
            let mut replica = Self { coordinator, plane, now_ms: 1 };
            replica.see(Health::Alive);
            replica.run(|coordinator, io| coordinator.learn(io, id(2), known));
            replica
        }

        fn run(&mut self, act: impl FnOnce(&mut Coordinator, &mut Io<'_>)) {
            let (now_ms, out) = (self.now_ms, &mut Vec::new());
            act(&mut self.coordinator, &mut Io { now_ms, plane: &mut self.plane, out });
        }

        /// Gives the node a view in which the slot's owner has this health.
        fn see(&mut self, owner: Health) {
            let [me, other, third] = members();
            let view = see([(&me, Health::Alive), (&other, owner), (&third, Health::Alive)]);
            self.run(|coordinator, io| coordinator.view_changed(io, view));
        }

        fn tick_in(&mut self, ms: u64) {
            self.now_ms += ms;
            self.run(Coordinator::tick);
        }
    }

    #[test]
    fn replica_already_following_new_owner_does_not_start_failover() {
        let mut replica = Replica::new(row([3, 1]));
        replica.see(Health::Dead);
        replica.plane.position.epoch = 2;
        let answer = Answer { gone: id(2), scope: Scope::Replicas, held: vec![(SLOT, Held::Replica(STANDS))] };
        let answer = CoordinatorMessage::Compared(answer);
        replica.run(|coordinator, io| coordinator.message(io, id(3), answer.clone()));
        assert_eq!(replica.plane.owned, []);
        replica.tick_in(2 * FAILOVER_WAIT_MS);
        replica.run(|coordinator, io| coordinator.message(io, id(3), answer));
        assert_eq!(replica.plane.owned, [(SLOT, 2)], "that owner is gone, too: no row of it has come");
    }
}
