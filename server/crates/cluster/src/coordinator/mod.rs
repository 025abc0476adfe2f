//! Decides which node owns and which nodes replicate each slot.
//!
//! The coordinator does no I/O and reads no clock. Time, views, messages and events are handed in; messages and orders
//! come out. So a whole cluster of coordinators runs in a deterministic simulation.
//!
//! ```text
//!     view ──┐                        ┌── orders ──────────────────────────────────────────► storage
//!  messages ─┼──► Coordinator ────────┤
//!    events ─┘  table, placement      └── rows, digests, placements, questions ────────────► other coordinators
//! ```
//!
//! | module | holds |
//! |---|---|
//! | `slots` | runs [`crate::ownership::step`] for each slot |
//! | `exchange` | compares the slot table with those of other members |
//! | `empty_slots` | whether slots that began empty have lost their keys |
//! | `thaw` | after a freeze, asks all members for their rows |
//! | [`placement`] | which nodes should own and replicate each slot, and when that is decided anew |
//! | `reconcile` | the owner's work: replicas are made and dropped, and slots handed off, until they are as planned |
//! | [`progress`] | table and placement side by side; figures for operators |
//! | [`message`] | the messages between coordinators |
//! | [`settings`] | the durations and limits of all this |

mod empty_slots;
mod exchange;
pub mod message;
pub mod placement;
pub mod progress;
mod reconcile;
pub mod settings;
mod slots;
mod thaw;

use std::{collections::BTreeSet, sync::Arc};

use hashbrown::HashMap;
use rondache_protocol::{
    bus::identity::{Identity, NodeId},
    time::ComponentTime,
};

use self::{
    message::{CoordinatorMessage, Outgoing, Recipients},
    placement::{Placement, Placer},
    progress::Failovers,
    settings::Settings,
};
use crate::{
    member::{Health, MemberInfo, Standing, View},
    ownership::{Input, PartitionPolicy},
    storage::{Event, Order, Storage},
    table::{Claim, Row, SlotTable},
};

/// Facts about the members, derived from a view once for all slots.
#[derive(Debug, Default, PartialEq, Eq)]
struct MembershipSummary {
    /// Each member's generation (its start time), and whether it is alive, dead or gone.
    standings: HashMap<NodeId, (u64, Standing)>,
    /// The live members except this node.
    others: Vec<Identity>,
    quorum: usize,
    misses_members: bool,
}

impl MembershipSummary {
    fn of(view: &View, me: Identity) -> Self {
        let counted = view.quorum_population();
        let live = view.live().map(|member| member.info.identity);
        let others: Vec<Identity> = live.filter(|member| *member != me).collect();
        let standings = view.standings().map(|(member, standing)| (member.info.identity, standing));
        let standings = standings.map(|(node, standing)| (node.id, (node.generation, standing))).collect();
        Self { standings, quorum: counted / 2 + 1, misses_members: counted > others.len() + 1, others }
    }

    fn standing(&self, node: &Identity) -> Standing {
        match self.standings.get(&node.id) {
            Some((generation, standing)) if *generation == node.generation => *standing,
            Some((generation, _)) if *generation > node.generation => Standing::Gone,
            _ => Standing::Unknown,
        }
    }

    fn has_quorum(&self) -> bool {
        (1..=self.others.len() + 1).contains(&self.quorum)
    }
}

/// The time, the storage and the outbox that a coordinator uses while it handles one input.
pub struct Io<'a> {
    /// The time on this node's monotonic clock.
    pub now: ComponentTime,
    /// The storage.
    pub storage: &'a mut dyn Storage,
    /// Messages to be sent.
    pub out: &'a mut Vec<Outgoing>,
}

impl Io<'_> {
    fn send(&mut self, to: Identity, message: CoordinatorMessage) {
        self.out.push(Outgoing { to: Recipients::One(to), message });
    }

    fn broadcast(&mut self, message: CoordinatorMessage) {
        self.out.push(Outgoing { to: Recipients::All, message });
    }
}

/// How a slot gets its first owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FirstClaimKind {
    /// The cluster is new.
    First,
    /// The whole cluster restarts, and the slot starts empty. If a member that kept running also claims the slot, that
    /// member wins.
    Again,
    /// The cluster restarts, and the slot has the keys of a snapshot. The claim wins over the claim of an empty slot.
    Restored,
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
    members: MembershipSummary,
    table: SlotTable,
    slots: slots::SlotStates,
    placement: Option<Placement>,
    publishing: placement::PublishSchedule,
    /// When tables are exchanged next.
    exchange_due_at: ComponentTime,
    thaw: thaw::FreezeRecovery,
    reconcile: reconcile::ReconcileState,
    is_leaving: bool,
    /// Whether this node has announced that it is gone. From then on it accepts no slot.
    has_departed: bool,
    failovers: Failovers,
    /// The slots that began empty here, and may still get their keys back.
    empty_slots: BTreeSet<u16>,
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
    pub fn new(me: Identity, settings: Settings, placer: Box<dyn Placer>, seed: u64) -> Self {
        Self {
            me,
            placer,
            random: fastrand::Rng::with_seed(seed),
            view: Arc::default(),
            members: MembershipSummary::default(),
            table: SlotTable::new(settings.slots),
            slots: slots::SlotStates::new(settings.slots),
            placement: None,
            publishing: placement::PublishSchedule::default(),
            exchange_due_at: ComponentTime::ZERO,
            thaw: thaw::FreezeRecovery::default(),
            reconcile: reconcile::ReconcileState::default(),
            is_leaving: false,
            has_departed: false,
            failovers: Failovers::default(),
            empty_slots: BTreeSet::new(),
            settings,
        }
    }

    /// Starts as a node that is about to join. Its requests wait until it knows the owners.
    pub fn start_as_joiner(&mut self, io: &mut Io<'_>) {
        for slot in 0..self.settings.slots {
            io.storage.execute_order(slot, Order::Follow { epoch: 0, owner: None, is_replica: false });
            io.storage.execute_order(slot, Order::Discard);
        }
    }

    /// Makes this node the first owner of each of `slots` that has no row yet. The slots keep their local keys.
    pub fn claim_vacant(&mut self, io: &mut Io<'_>, slots: impl Iterator<Item = u16>, founding: FirstClaimKind) {
        let claim = match founding {
            FirstClaimKind::First => Claim::firm(1),
            FirstClaimKind::Again | FirstClaimKind::Restored => {
                Claim { firm: 0, provisional: 1, is_empty: founding == FirstClaimKind::Again }
            }
        };
        for slot in slots {
            if self.table.owner(slot).is_none() {
                self.claim_new_slot(io, &Row::first(slot, self.me, claim));
            }
        }
        self.enqueue_all_owned_slots();
    }

    /// Replaces the view of the members, which must contain this node, and schedules a new placement. If a member has
    /// joined, died or left, also runs the ownership protocol for the affected slots.
    pub fn view_changed(&mut self, io: &mut Io<'_>, view: Arc<View>) {
        let before = std::mem::replace(&mut self.members, MembershipSummary::of(&view, self.me));
        let view_before = std::mem::replace(&mut self.view, view);
        self.publishing.schedule_at(io.now + self.settings.placement_debounce_ms);

        // A member that was forgotten returns as one that leaves, until its own info arrives.
        let is_back = view_before.live().any(|it| it.info.is_leaving && self.may_receive_slots(&it.info.identity));
        if self.members == before && !is_back {
            return;
        }

        self.delay_replicas_without_quorum(io.now);
        self.publishing.expect_new_placement(io.now + self.settings.placement_wait_ms);
        if self.members.others.iter().any(|node| !before.others.contains(node)) {
            self.thaw.restart_witness_wait(io.now);
        }

        self.send_digest_to_new_members(io, &view_before);
        let is_changed = |node: &&Identity| before.standing(node) != self.members.standing(node);
        let changed: Vec<Identity> = self.table.nodes().iter().filter(is_changed).copied().collect();
        self.notify_member_change(io, |node| changed.contains(node));

        self.enqueue_all_owned_slots();
        self.flush(io);
    }

    /// Handles a message from another member's coordinator.
    pub fn on_message(&mut self, io: &mut Io<'_>, from: Identity, message: CoordinatorMessage) {
        match message {
            CoordinatorMessage::Rows(rows) => rows.rows().for_each(|row| self.on_row(io, from, row)),
            CoordinatorMessage::Digest(digest) => self.on_digest(io, from, &digest),
            CoordinatorMessage::Ranges(ranges) => self.on_ranges(io, from, &ranges),
            CoordinatorMessage::Placement(placement) => self.adopt_placement_if_newer(io, placement),
            CoordinatorMessage::Slots(messages) => {
                messages.into_iter().for_each(|message| self.on_slot_message(io, from, message));
            }
            CoordinatorMessage::Fence { round } => self.on_fence(io, from, round),
            CoordinatorMessage::Fenced { round } => self.on_fence_reply(io, from, round),
        }
    }

    /// Handles an event of the storage.
    pub fn on_storage_event(&mut self, io: &mut Io<'_>, slot: u16, event: Event) {
        self.apply_slot_input(io, slot, Input::Event(event));
    }

    /// Runs timers and periodic work. Call it every 10 to 50 ms: changed rows are broadcast then.
    pub fn tick(&mut self, io: &mut Io<'_>) {
        self.tick_thaw(io);
        self.tick_slots(io);
        self.tick_reachability(io);
        self.tick_reconcile(io);
        self.tick_publishing(io);
        self.tick_exchange(io);
        self.flush(io);
    }

    /// Whether the coordinator needs frequent ticks. Once this has been false for some seconds, one tick a second is
    /// enough.
    pub fn has_work(&self) -> bool {
        self.slots.has_work() || self.reconcile.has_work() || !self.table.is_complete() || !self.is_stable()
    }

    /// Whether [`Coordinator::flush`] should be called before the next tick, because requests may wait for it.
    pub fn needs_flush(&self) -> bool {
        self.slots.is_urgent
    }

    /// Whether the cluster is calm enough to drop the older entries of this node's change lists. A node that was away
    /// would need these entries to find its stale keys. So no member may be suspect or missing, this node must not be
    /// recovering from a freeze, and slots may wait only for handoffs.
    pub fn is_stable(&self) -> bool {
        let is_well = self.view.live().all(|member| member.health == Health::Alive);
        is_well
            && !self.members.misses_members
            && !self.is_thawing()
            && self.slots.unsettled_slots().all(|slot| self.is_moving(slot))
    }

    /// Whether the slot is being handed off, or its handoff has not been accepted yet.
    fn is_moving(&self, slot: u16) -> bool {
        self.slots.get(slot).is_handing_off() || self.table.row(slot).is_some_and(|row| row.version == 0)
    }

    /// Whether a handoff of this node has begun, and is not accepted yet.
    pub fn is_handing_off(&self) -> bool {
        self.slots.unsettled_slots().any(|slot| self.is_moving(slot))
    }

    /// Whether this node owns the slot, but another node claims it too and the conflict is not resolved yet.
    pub fn is_disputed(&self, slot: u16) -> bool {
        self.slots.get(slot).is_disputed()
    }

    /// Hands all slots off, as fast as other members can take them. The caller must also announce that this node is
    /// leaving, by setting [`super::member::MemberInfo::is_leaving`].
    pub fn begin_leaving(&mut self, io: &mut Io<'_>) {
        self.is_leaving = true;
        self.enqueue_all_owned_slots();
        self.tick(io);
    }

    /// The number of slots that still need this node after [`Coordinator::begin_leaving`]: the slots that it owns or is
    /// a replica of. Without a quorum, or without another member that can hold slots, no node can replace it as a
    /// replica. A slot that it is only a replica of then counts only while that slot is being handed off. The number
    /// may never reach 0, for example if no member can take slots, so the caller needs a timeout.
    pub fn count_slots_blocking_leave(&self) -> usize {
        let is_replica = |slot| self.table.replicas(slot).any(|replica| replica == self.me);
        let is_replaced = self.members.has_quorum() && self.count_other_eligible_members() > 0;
        let is_needed = |slot: &u16| is_replica(*slot) && (is_replaced || self.is_moving(*slot));
        self.owned_slot_count() + (0..self.settings.slots).filter(is_needed).count()
    }

    /// Stops accepting slots. Call it before announcing this node's departure. If a handoff to this node is in
    /// progress, the former owner is still a replica and takes the slot back.
    pub fn stop_accepting_slots(&mut self) {
        self.has_departed = true;
    }

    /// Whether writes may be executed and slots of dead owners taken over. Under [`PartitionPolicy::Majority`] that
    /// needs a quorum.
    pub fn may_write(&self) -> bool {
        self.settings.policy == PartitionPolicy::Available || self.members.has_quorum()
    }

    /// How many replicas each slot can have with the present members. Without a quorum it is 0. The exception is
    /// `PartitionPolicy::Available`, which allows replicas again `no_quorum_delay_ms` after the last change of members.
    pub fn achievable_replica_count(&self) -> usize {
        if !self.members.has_quorum() && !self.is_replicating_without_quorum() {
            return 0;
        }
        self.count_other_eligible_members().min(self.settings.replicas)
    }

    /// The number of other live members that can hold slots: they have a weight, and are not leaving.
    fn count_other_eligible_members(&self) -> usize {
        let holds = |info: &MemberInfo| info.identity != self.me && !info.is_leaving && info.weight > 0;
        self.view.live().filter(|member| holds(&member.info)).count()
    }

    /// Makes the missing replicas of these slots first, because writes wait for them.
    pub fn prioritize_replication(&mut self, io: &mut Io<'_>, slots: &[u16]) {
        self.reconcile_now(io, slots);
    }

    /// This node's identity.
    pub fn me(&self) -> Identity {
        self.me
    }

    /// The slot table.
    pub fn table(&self) -> &SlotTable {
        &self.table
    }

    /// The placement that this node works towards.
    pub fn placement(&self) -> Option<&Placement> {
        self.placement.as_ref()
    }

    /// Sets how many replicas each slot should have, and schedules a new placement.
    pub fn set_replicas_per_slot(&mut self, now: ComponentTime, replicas: usize) {
        self.settings.replicas = replicas;
        self.publishing.schedule_at(now);
    }

    /// Sets how many handoffs may begin per tick in the whole cluster. With 0, only a leaving node begins any.
    pub fn set_handoffs_max(&mut self, handoffs_max: usize) {
        self.settings.handoffs_max = handoffs_max;
    }

    /// Sets which slots hold whole databases.
    pub fn set_whole_database_slots(&mut self, slots: Vec<u16>) {
        self.settings.whole_slots = slots;
    }

    /// Sets what happens without a quorum, and how many replicas must confirm a write.
    pub fn set_write_policy(&mut self, policy: PartitionPolicy, write_acks: usize) {
        self.settings.policy = policy;
        self.settings.write_acks = write_acks;
    }

    fn owns(&self, slot: u16) -> bool {
        self.slots.get(slot).is_owner()
    }

    /// Whether the member can be given slots and replicas.
    fn may_receive_slots(&self, node: &Identity) -> bool {
        self.view.get(node).is_some_and(|member| member.may_serve() && !member.info.is_leaving)
    }
}
