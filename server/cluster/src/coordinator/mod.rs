//! Decides which node owns and which nodes replicate each slot.
//!
//! The coordinator does no I/O and reads no clock. Time, views, messages and events are handed in; messages and orders
//! come out. So a whole cluster of coordinators runs in a deterministic simulation.
//!
//! ```text
//!     view ──┐                        ┌── own / follow / start_replica / park / hand_off ──► data plane
//!  messages ─┼──► Coordinator ────────┤
//!    events ─┘  table, placement      └── rows, digests, placements, questions ────────────► other coordinators
//! ```
//!
//! | module | holds |
//! |---|---|
//! | `state` | what this node does with each slot: one state per slot |
//! | `rows` | rows of other nodes: how they arrive, which win, and what they change here |
//! | [`placement`] | which nodes should own and replicate each slot, and when that is decided anew |
//! | `reconcile` | the owner's work: replicas are made and dropped until they are as planned |
//! | `handoff` | a slot goes from a living owner to a replica |
//! | `failover` | a slot whose owner is dead gets a new one |
//! | `claims` | provisional claims: a quorum confirms them, or the slot goes back to its former owner |
//! | `epochs` | an owner moves past the epoch of a claim that has lost |
//! | `spares` | how long a node keeps the data of a slot that it has lost |
//! | [`progress`] | table and placement side by side; figures for operators |
//! | [`message`] | the messages between coordinators |
//! | [`settings`] | the durations and limits of all this |

mod claims;
mod epochs;
mod failover;
mod handoff;
pub mod message;
pub mod placement;
pub mod progress;
mod reconcile;
mod rows;
pub mod settings;
#[cfg(test)]
mod simulation;
mod spares;
mod state;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use rondache_protocol::bus::identity::Identity;

use self::{
    message::{CoordinatorMessage, Outgoing, To},
    placement::{Placement, Placer},
    progress::Failovers,
    settings::{PartitionPolicy, Settings},
    state::Open,
};
use super::{
    member::{MemberInfo, View},
    plane::{Claim, DataPlane, Follow, PlaneEvent, Row, Start},
    table::SlotTable,
};

/// The surroundings of a coordinator while it handles one input.
pub struct Io<'a> {
    /// The time, by a clock of this node that never goes back.
    pub now_ms: u64,
    /// The data plane.
    pub plane: &'a mut dyn DataPlane,
    /// Messages to be sent.
    pub out: &'a mut Vec<Outgoing>,
}

impl Io<'_> {
    fn send(&mut self, to: Identity, message: CoordinatorMessage) {
        self.out.push(Outgoing { to: To::One(to), message });
    }

    fn broadcast(&mut self, message: CoordinatorMessage) {
        self.out.push(Outgoing { to: To::All, message });
    }
}

/// One node's coordinator.
///
/// Every input is quick. Only a new view, a new placement and the first exchange of tables walk over all slots.
pub struct Coordinator {
    me: Identity,
    settings: Settings,
    placer: Box<dyn Placer>,
    /// Chooses the members with which tables are exchanged.
    random: fastrand::Rng,
    view: Arc<View>,
    /// Whether the view has a quorum. Kept here because it is needed for every slot.
    has_quorum: bool,
    table: SlotTable,
    states: state::SlotStates,
    placement: Option<Placement>,
    publishing: placement::Publishing,
    exchange: rows::TableExchange,
    reconcile: reconcile::Reconcile,
    /// Comparisons under way, by the dead owner and by the group of nodes that is asked.
    compares: BTreeMap<(Identity, message::Scope), failover::Compare>,
    confirm: claims::Confirm,
    superseded: epochs::Superseded,
    ahead: epochs::Ahead,
    /// Slots whose rows this node has changed and not broadcast yet.
    changed: BTreeSet<u16>,
    /// Slots whose row names this node as a replica although it holds none.
    not_synced: BTreeSet<u16>,
    spares: spares::Spares,
    /// The slot that was checked last for `not_synced`, `spares` and `ahead`.
    checked_slot: u16,
    /// Whether this node has become the owner of a slot in [`Self::changed`] since the last broadcast.
    has_new_owner: bool,
    is_leaving: bool,
    /// Whether this node has announced that it is gone. From then on it accepts no slot.
    has_departed: bool,
    failovers: Failovers,
}

impl std::fmt::Debug for Coordinator {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let placement = self.placement.as_ref().map(Placement::number);
        f.debug_struct("Coordinator").field("me", &self.me).field("plan", &placement).finish_non_exhaustive()
    }
}

impl Coordinator {
    /// A coordinator that knows no member and no slot. `seed` must be random. Otherwise all nodes would choose the same
    /// member to exchange tables with.
    #[must_use]
    pub fn new(me: Identity, settings: Settings, placer: Box<dyn Placer>, seed: u64) -> Self {
        Self {
            me,
            placer,
            random: fastrand::Rng::with_seed(seed),
            view: Arc::default(),
            has_quorum: false,
            table: SlotTable::new(settings.slots),
            states: state::SlotStates::new(settings.slots),
            placement: None,
            publishing: placement::Publishing::default(),
            exchange: rows::TableExchange::default(),
            reconcile: reconcile::Reconcile::default(),
            compares: BTreeMap::new(),
            confirm: claims::Confirm::default(),
            superseded: epochs::Superseded::default(),
            ahead: epochs::Ahead::default(),
            changed: BTreeSet::new(),
            not_synced: BTreeSet::new(),
            spares: spares::Spares::default(),
            checked_slot: 0,
            has_new_owner: false,
            is_leaving: false,
            has_departed: false,
            failovers: Failovers::default(),
            settings,
        }
    }

    /// Starts as a node that is about to join. Its requests wait until it knows the owners.
    pub fn join(&mut self, io: &mut Io<'_>) {
        for slot in 0..self.settings.slots {
            io.plane.follow(slot, 0, None, Follow::Forward);
        }
    }

    /// Starts as the first node of a new cluster, which owns every slot.
    pub fn found(&mut self, io: &mut Io<'_>) {
        self.own_all(io, Claim { firm_epoch: 1, provisional: 0 });
    }

    /// Restarts an existing cluster if no other member can be reached. This node owns every slot, with claims that lose
    /// to those of any living member.
    pub fn found_again(&mut self, io: &mut Io<'_>) {
        self.own_all(io, Claim { firm_epoch: 0, provisional: 1 });
    }

    fn own_all(&mut self, io: &mut Io<'_>, claim: Claim) {
        for slot in 0..self.settings.slots {
            let row = Row { slot, epoch: 1, version: 1, claim, owner: self.me, replicas: Vec::new() };
            self.own(io, row, Start::Warm, None);
        }
        self.flush(io);
    }

    /// Takes a new view of the members, which must contain this node.
    pub fn view_changed(&mut self, io: &mut Io<'_>, view: Arc<View>) {
        let had_quorum = self.has_quorum;
        let before = self.see(view);
        if self.has_quorum != had_quorum {
            self.update_doubts(io);
        }
        self.publishing.put_off(io.now_ms + self.settings.placement_debounce_ms);
        let has_same_members = before.live().map(identity_of).eq(self.view.live().map(identity_of));
        // A dead member that turns out to have left on purpose no longer counts, so there may be a quorum now.
        let has_same_count = before.members.len() == self.view.members.len() && had_quorum == self.has_quorum;
        if has_same_members && has_same_count {
            return;
        }
        self.put_off_replicas_without_quorum(io.now_ms);
        self.confirm.restart(io.now_ms + self.settings.confirm_wait_ms);
        self.publishing.await_another(io.now_ms + self.settings.placement_wait_ms);
        self.exchange_with_new(io, &before);
        self.check_owners(io);
        self.take_orphans(io);
        self.reconsider_all();
        self.flush(io);
    }

    /// Replaces the view and returns the previous one.
    fn see(&mut self, view: Arc<View>) -> Arc<View> {
        self.has_quorum = view.has_quorum();
        std::mem::replace(&mut self.view, view)
    }

    /// Handles a message from another member's coordinator.
    pub fn message(&mut self, io: &mut Io<'_>, from: Identity, message: CoordinatorMessage) {
        match message {
            CoordinatorMessage::Rows(rows) => rows.rows().for_each(|row| self.learn(io, from, row)),
            CoordinatorMessage::Digest(digest) => self.on_digest(io, from, &digest),
            CoordinatorMessage::Ranges(ranges) => self.on_ranges(io, from, &ranges),
            CoordinatorMessage::Placement(placement) => self.learn_placement(io.now_ms, placement),
            CoordinatorMessage::Compare(question) => self.on_compare(io, from, &question),
            CoordinatorMessage::Compared(answer) => self.on_compared(io, from, &answer),
            CoordinatorMessage::Take(slots) => self.on_take(io, from, &slots),
            CoordinatorMessage::NotSynced(slots) => self.on_not_synced(io, from, &slots),
            CoordinatorMessage::Reclaim(claims) => self.on_reclaim(io, from, &claims),
            CoordinatorMessage::Kept(rows) => rows.rows().for_each(|row| self.on_kept(io, row)),
            CoordinatorMessage::Confirm { round, rows } => self.on_confirm(io, from, round, &rows),
            CoordinatorMessage::Confirmed { round } => self.on_confirmed(io, from, round),
            CoordinatorMessage::Fence { round } => io.send(from, CoordinatorMessage::Fenced { round }),
            CoordinatorMessage::Fenced { round } => self.on_fenced(from, round),
            CoordinatorMessage::Ahead(at) => self.on_ahead(io, at),
        }
        self.send_reclaims(io);
        self.send_not_synced(io);
    }

    /// Handles an event of the data plane.
    pub fn plane_event(&mut self, io: &mut Io<'_>, event: PlaneEvent) {
        match event {
            PlaneEvent::ReplicaSynced { slot, epoch, to } => self.replica_synced(io, slot, epoch, to),
            PlaneEvent::ReplicaLost { slot, epoch, to } => self.replica_lost(io, slot, epoch, to),
            PlaneEvent::CaughtUp { slot, epoch, replica } => self.caught_up(io, slot, epoch, replica),
            PlaneEvent::HandoffArrived { row } => self.receive_handoff(io, row),
        }
    }

    /// Does what is due. Call it every 10 to 50 ms: changed rows are broadcast then.
    pub fn tick(&mut self, io: &mut Io<'_>) {
        self.tick_conflicts(io);
        self.tick_compares(io);
        self.take_orphans(io);
        self.tick_handoffs(io);
        self.tick_members(io);
        self.tick_reconcile(io);
        self.tick_publishing(io);
        self.tick_confirm(io);
        self.tick_exchange(io);
        self.tick_checks(io);
        self.tick_superseded(io);
        self.flush(io);
    }

    /// Whether this node has become the owner of slots and has not broadcast that yet. Requests may wait for the
    /// broadcast.
    #[must_use]
    pub fn has_new_owner(&self) -> bool {
        self.has_new_owner
    }

    /// Broadcasts changed rows without waiting for the next [`Coordinator::tick`].
    pub fn announce(&mut self, io: &mut Io<'_>) {
        self.flush(io);
    }

    /// Hands all slots off, as fast as other members can take them. The caller also tells the members, by
    /// [`super::member::MemberInfo::is_leaving`].
    pub fn leave(&mut self, io: &mut Io<'_>) {
        self.is_leaving = true;
        self.reconsider_all();
        self.tick(io);
    }

    /// Whether this node may stop after [`Coordinator::leave`]: it owns nothing and the new owners have announced
    /// themselves, or there is no other member. This may never happen, for example if no member can take slots. So the
    /// caller limits how long it waits.
    #[must_use]
    pub fn has_left(&self) -> bool {
        let is_idle = [Open::Handoff, Open::HandedOff].into_iter().all(|open| self.states.count(open) == 0);
        self.is_leaving && is_idle && (self.owned() == 0 || !self.has_others())
    }

    /// Call this before the members are told that the node is gone. From then on it accepts no slot. If an owner is
    /// handing one off to it, that owner remains a replica and takes the slot back.
    pub fn depart(&mut self) {
        self.has_departed = true;
    }

    /// Whether writes may be executed and slots of dead owners taken over. Under [`PartitionPolicy::Majority`] that
    /// needs a quorum.
    #[must_use]
    pub fn may_write(&self) -> bool {
        self.settings.policy == PartitionPolicy::Available || self.has_quorum
    }

    /// How many replicas each slot can have with the present members. Returns 0 as long as no replicas are made:
    /// without a quorum, until some seconds have passed since the last change of members.
    #[must_use]
    pub fn replicas_possible(&self) -> usize {
        if !self.has_quorum && !self.replicas_without_quorum() {
            return 0;
        }
        let holds = |info: &MemberInfo| info.identity != self.me && !info.is_leaving && info.weight > 0;
        self.view.live().filter(|member| holds(&member.info)).count().min(self.settings.replicas)
    }

    /// Makes the missing replicas of these slots first, because writes wait for them.
    pub fn replicate_first(&mut self, io: &mut Io<'_>, slots: &[u16]) {
        self.reconcile_first(io, slots);
    }

    /// This node's identity.
    #[must_use]
    pub fn me(&self) -> Identity {
        self.me
    }

    /// The slot table.
    #[must_use]
    pub fn table(&self) -> &SlotTable {
        &self.table
    }

    /// The placement that this node works towards.
    #[must_use]
    pub fn placement(&self) -> Option<&Placement> {
        self.placement.as_ref()
    }

    /// Sets how many replicas each slot should have.
    pub fn set_replicas(&mut self, now_ms: u64, replicas: usize) {
        self.settings.replicas = replicas;
        self.publishing.put_off(now_ms);
    }

    /// Sets how many slots may be parked at once.
    pub fn set_handoffs_max(&mut self, handoffs_max: usize) {
        self.settings.handoffs_max = handoffs_max;
    }

    /// Sets what happens without a quorum.
    pub fn set_policy(&mut self, policy: PartitionPolicy) {
        self.settings.policy = policy;
    }

    fn owns(&self, slot: u16) -> bool {
        self.states.owns(slot)
    }

    /// Whether any other member is alive.
    fn has_others(&self) -> bool {
        self.view.live().any(|member| member.info.identity != self.me)
    }

    /// Whether the member can be given slots and replicas.
    fn may_receive(&self, node: &Identity) -> bool {
        self.view.get(node).is_some_and(|member| member.may_serve() && !member.info.is_leaving)
    }

    /// Broadcasts the rows that this node changed.
    fn flush(&mut self, io: &mut Io<'_>) {
        self.has_new_owner = false;
        for rows in self.table.batches(std::mem::take(&mut self.changed)) {
            io.broadcast(CoordinatorMessage::Rows(rows));
        }
    }
}

fn identity_of(member: &super::member::Member) -> Identity {
    member.info.identity
}

/// A data plane that accepts every order, and views, for unit tests.
#[cfg(test)]
mod testing {
    use std::sync::Arc;

    use rondache_protocol::bus::identity::Identity;

    use crate::{
        member::{Health, Member, MemberInfo, View},
        plane::{DataPlane, Follow, Held, Position, Row, Start},
    };

    /// Accepts every order, and records some.
    #[derive(Debug, Default)]
    pub(super) struct AcceptingPlane {
        /// The position of every slot.
        pub(super) position: Position,
        /// Whether its data is a spare, not a replica.
        pub(super) is_spare: bool,
        /// The slots whose data it was ordered to drop.
        pub(super) dropped: Vec<u16>,
        /// The slots that it was ordered to own, with their epochs.
        pub(super) owned: Vec<(u16, u64)>,
        /// The replicas that it was ordered to make.
        pub(super) copying: Vec<(u16, Identity)>,
    }

    impl DataPlane for AcceptingPlane {
        fn own(&mut self, slot: u16, epoch: u64, _: Start, _: &[Identity]) {
            self.owned.push((slot, epoch));
        }

        fn follow(&mut self, slot: u16, _: u64, _: Option<Identity>, follow: Follow) {
            self.dropped.extend((follow == Follow::Forward).then_some(slot));
        }

        fn start_replica(&mut self, slot: u16, to: Identity) {
            self.copying.push((slot, to));
        }

        fn stop_replica(&mut self, _: u16, _: Identity) {}
        fn park(&mut self, _: u16) {}
        fn unpark(&mut self, _: u16) {}
        fn hand_off(&mut self, _: &Row) {}

        fn held(&self, _: u16) -> Option<Held> {
            Some(match self.position {
                Position { epoch: 0, .. } => Held::Nothing,
                at if self.is_spare => Held::Spare(at),
                at => Held::Replica(at),
            })
        }
    }

    /// A view with these members.
    pub(super) fn see<const N: usize>(members: [(&MemberInfo, Health); N]) -> Arc<View> {
        let members = members.map(|(info, health)| (info.identity.id, Member { info: info.clone(), health }));
        Arc::new(View { version: 1, members: members.into() })
    }
}
