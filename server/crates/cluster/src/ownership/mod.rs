//! The protocol by which nodes agree on a slot's owner and replicas: one pure function, [`step`].
//!
//! `docs/ownership.md` states what must hold, and explains the protocol. The node, the simulation and the model checker
//! all run this function.
//!
//! | a node's state | when | its next state |
//! |---|---|---|
//! | follower | the owner dies | orphan |
//! | orphan | the slot has a live owner again | follower |
//! | orphan | this node has the best data, or all agree that no data is left | owner |
//! | follower | a handoff arrives | owner |
//! | owner | it hands the slot off, and the replicas have caught up | follower |
//! | owner | another node owns the slot, too | dispute |
//! | dispute | this node wins, or the rival is dead | owner |
//! | dispute | the rival admits this node as a replica, or dismisses its data | follower |
//!
//! | module | holds |
//! |---|---|
//! | `follower` | rows of other owners, handoffs that arrive, and the failover |
//! | `owner` | replicas, the confirmation of claims, and handoffs |
//! | `dispute` | two owners of one slot, and nodes that come back with data |
//! | `sent_changes` | change lists that must survive the death of the owner that merged them |
//! | `model` | the model checker |

mod dispute;
mod follower;
mod owner;
mod sent_changes;

use std::sync::Arc;

use rondache_protocol::{
    bus::{
        changes::{ChangeList, SENT_CHANGES_MAX},
        identity::Identity,
        replicate::SlotPosition,
    },
    time::ComponentTime,
};
use serde::{Deserialize, Serialize};

use self::{
    owner::{OwnerState, ParkReason},
    sent_changes::SentChangeList,
};
use crate::{
    member::Standing,
    proof::{FreshnessEvidence, FreshnessProof, Verdict, Witnesses, judge_freshness},
    storage::{Data, EpochStartData, Event, HeldData, Order, Storage},
    table::{Row, supersedes},
};

/// The initial retry interval of an unanswered `Message::Ask`. The interval then doubles.
const ASK_RETRY_MS_MIN: u32 = 100;
/// The longest retry interval of an unanswered `Message::Ask`.
const ASK_RETRY_MS_MAX: u32 = 1_000;
/// The longest that a handoff pauses a slot while the replicas catch up. If a network round trip takes longer than
/// this, handoffs always fail.
const CATCH_UP_TIMEOUT_MS: u32 = 400;
/// How long a node waits for another node's answer before it proceeds without the answer.
const ANSWER_TIMEOUT_MS: u32 = 800;
/// How long to wait for a node that is in a row but not in the view, because it may have just joined. After this time
/// it counts as forgotten.
const UNKNOWN_NODE_WAIT_MS: u32 = 5_000;
/// After several nodes were frozen together, how long a slot waits for a silent member, which may still be frozen.
const FROZEN_MEMBER_WAIT_MS: u32 = 5_000;
/// How long a whole database waits for its unreachable owner or replicas before it starts empty, under
/// [`PartitionPolicy::Available`].
const WHOLE_DATABASE_WAIT_MS: u32 = 30_000;

/// The behaviour of a node without a quorum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PartitionPolicy {
    /// The node serves, and takes slots over provisionally.
    #[default]
    Available,
    /// The node refuses writes and takes no slot over.
    Majority,
}

/// The inputs of a step besides the slot's own state: members, policy and local data.
pub struct Context<'a> {
    /// This node.
    pub me: Identity,
    /// The time on a monotonic clock. Only the ages of changes depend on it: timeouts come as [`Input::Timer`].
    pub now: ComponentTime,
    /// Returns a node's standing, such as alive, missing or gone.
    pub standing: &'a dyn Fn(&Identity) -> Standing,
    /// The other live members.
    pub others: &'a [Identity],
    /// How many members make a quorum.
    pub quorum: usize,
    /// Whether any member is dead, and has neither left nor been replaced or forgotten.
    pub misses_members: bool,
    /// The behaviour without a quorum.
    pub policy: PartitionPolicy,
    /// How many replicas a slot should have.
    pub replicas: usize,
    /// How many replicas must confirm a write (`write-acks`).
    pub write_acks: usize,
    /// Whether this node has announced its departure, and so accepts no slot.
    pub has_departed: bool,
    /// Which members have sent their slot table rows since this node was last frozen.
    pub witnesses: &'a Witnesses,
    /// Whether this node is the planned owner, which starts the slot empty if no holder is left.
    pub is_planned_owner: bool,
    /// Whether the row's owner has said that this node lags, and that writes may go on without it.
    pub is_lagging: bool,
    /// Whether the slot holds a whole database.
    pub is_whole_database: bool,
    /// The state of this node's data of the slot. `None`: the slot's shard is busy.
    pub held: Option<HeldData>,
}

impl Context<'_> {
    fn has_quorum(&self) -> bool {
        self.others.len() + 1 >= self.quorum
    }

    /// How to start a slot whose data may be outdated. Only a whole database is kept: it may hold job queues, which
    /// cannot be reloaded from the origin.
    fn start_mode_for_unproven_data(&self) -> EpochStartData {
        if self.is_whole_database { EpochStartData::WholeDatabase } else { EpochStartData::Empty }
    }

    fn is_alive(&self, node: &Identity) -> bool {
        (self.standing)(node) == Standing::Alive
    }
}

/// A node's report on a slot: its row, and the state of its data.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Report {
    /// The sender's row of the slot.
    pub row: Row,
    /// The state of the sender's data.
    pub held: HeldData,
    /// Whether the sender considers the row's owner dead.
    pub is_orphan: bool,
    /// The row's learners (nodes with data that is not in sync) that the sender considers alive.
    pub live_learners: Vec<Identity>,
    /// The sender's change list, in two cases. A sender whose data differs from the owner's sends it to be brought up
    /// to date. A sender that gave the list to an earlier owner sends it again, because that owner may have died before
    /// it replicated the changes.
    pub changes: Option<Arc<ChangeList>>,
}

/// A message about one slot. Any may be lost: a node repeats its question until it has the answer.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Message {
    /// Carries the sender's report, and requests the receiver's report.
    Ask(Report),
    /// The reply to [`Message::Ask`].
    Answer(Report),
    /// The row's owner tells the receiver to discard its data. If a position is given, the owner has merged the
    /// receiver's change list up to there. A receiver that is no longer at that position keeps its data, because it may
    /// have changes that the owner has not seen.
    Dismiss(Row, Option<SlotPosition>),
}

impl Message {
    /// The sender's row.
    pub fn row(&self) -> &Row {
        match self {
            Self::Ask(report) | Self::Answer(report) => &report.row,
            Self::Dismiss(row, _) => row,
        }
    }

    /// The sender's changes, if it has sent them.
    pub fn changes(&self) -> Option<&ChangeList> {
        match self {
            Self::Ask(report) | Self::Answer(report) => report.changes.as_deref(),
            Self::Dismiss(..) => None,
        }
    }
}

/// Something that happens to a slot.
#[derive(Clone, Debug)]
pub enum Input {
    /// A node has sent this row.
    Row(Identity, Row),
    /// A node has sent a message. If the message has a change list, the third field is this node's own list.
    Message(Identity, Message, Option<ChangeList>),
    /// The storage reports an event.
    Event(Event),
    /// The members or the placement have changed.
    Members,
    /// This node was frozen for so long that other nodes may have taken over its slots.
    Thaw,
    /// This many ms have passed since [`Output::Wake`]. 0 means a routine check, not a timer.
    Timer(u32),
    /// Start a replica on the given node, which the row must not name. Needs [`Slot::is_serving`].
    Replicate(Identity),
    /// Keep only these of the row's replicas, in this order. Needs [`Slot::is_serving`].
    Keep(Vec<Identity>),
    /// Hand the slot off to this replica. Needs [`Slot::is_serving`].
    HandOff(Identity),
}

/// An action for the caller of `step`. The caller must execute all storage orders first, and let no client command run
/// between them. Otherwise a read could return a key that a later order deletes as stale.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Pass an order to the storage.
    Order(Order),
    /// Send [`Message::Ask`] with [`Slot::report`].
    Ask(Identity),
    /// Send [`Message::Answer`] with [`Slot::report`].
    Answer(Identity),
    /// Send this message.
    Send(Identity, Message),
    /// Send the row to all members.
    Broadcast,
    /// Pass [`Input::Timer`] after this many ms. It replaces an earlier timer.
    Wake(u32),
    /// The node is slow. Pause new replicas and handoffs to it.
    Avoid(Identity),
    /// Report that this many acknowledged writes of a rival owner are undone.
    Undone(u64),
}

/// The state of a slot on one node, besides its row.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Slot {
    role: Role,
    /// How long the slot has been waiting for other nodes, for example for a failover or a handoff.
    waited_ms: u32,
    has_timer: bool,
    lacks_proof: bool,
    /// Whether the slot was waiting for another node when this node froze. If so, `Event::Admitted` may be from before
    /// the freeze, and does not show that the data is current.
    was_waiting_at_freeze: bool,
    /// Whether this replica, after a freeze, knows of a rival of its owner: it has ignored a takeover
    /// (`is_takeover_from_live_owner`), or its owner has just won a dispute. The rival may have executed writes, so
    /// this replica's data may be stale.
    has_seen_rival: bool,
    sent_changes: Option<Box<SentChangeList>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
enum Role {
    /// The row's owner is alive.
    #[default]
    Follower,
    /// The row's owner is not alive. Lists the nodes that also consider it dead, each with the state of its data.
    Orphan(Vec<(Identity, HeldData)>),
    Owner(Box<OwnerState>),
}

impl Slot {
    /// Makes this node the first owner of a slot, with the keys that it has. Returns the order for the storage.
    pub fn become_first_owner(&mut self, row: &Row) -> Order {
        self.role = Role::Owner(Box::default());
        Order::Own { epoch: row.epoch, start: EpochStartData::Continued, replicas: Vec::new() }
    }

    fn owner_state(&self) -> Option<&OwnerState> {
        match &self.role {
            Role::Owner(owner) => Some(owner),
            Role::Follower | Role::Orphan(_) => None,
        }
    }

    /// Whether this node owns the slot.
    pub fn is_owner(&self) -> bool {
        self.owner_state().is_some()
    }

    /// Whether this node owns the slot and executes its commands.
    pub fn is_serving(&self) -> bool {
        self.owner_state().is_some_and(|owner| owner.wait.is_none())
    }

    /// Whether this node has parked the slot (paused its commands) for a handoff.
    pub fn is_handing_off(&self) -> bool {
        matches!(self.owner_state(), Some(OwnerState { wait: Some(ParkReason::Transfer { theirs: None, .. }), .. }))
    }

    /// Whether this owner's slot is still parked after a freeze, and has waited at least `FROZEN_MEMBER_WAIT_MS` for
    /// members to confirm that its data is current.
    pub fn lacks_witnesses(&self) -> bool {
        self.lacks_proof && self.is_owner() && !self.is_serving() && self.waited_ms >= FROZEN_MEMBER_WAIT_MS
    }

    fn knows_rival(&self) -> bool {
        matches!(
            self.owner_state(),
            Some(OwnerState { wait: Some(ParkReason::Dispute(_) | ParkReason::Changes(_)), .. })
        )
    }

    /// Whether this node owns the slot, but has parked it until a dispute with a rival owner is settled.
    pub fn is_disputed(&self) -> bool {
        self.owner_state().is_some_and(|owner| owner.rival().is_some())
    }

    /// Whether the data is from before a freeze, and is not yet proven to be current.
    pub fn is_unproven_after_freeze(&self) -> bool {
        self.lacks_proof
    }

    /// Whether the slot has no live owner.
    pub(crate) fn is_orphan(&self) -> bool {
        matches!(self.role, Role::Orphan(_))
    }

    /// Whether the slot is waiting for another node.
    pub fn awaits_other_nodes(&self) -> bool {
        self.has_timer
    }

    /// Whether the slot still waits for nodes that gossip has not reported yet, rather than treating them as gone.
    pub(crate) fn still_waits_for_unknown_nodes(&self) -> bool {
        self.waited_ms < UNKNOWN_NODE_WAIT_MS
    }

    /// Whether the members have confirmed this owner's claim, and the removal of any replicas that it has lost.
    pub fn is_settled(&self, row: &Row) -> bool {
        let has_lost = row.learners.iter().any(|learner| !self.copy_targets().contains(learner));
        !has_lost && self.owner_state().is_some_and(|owner| row.claim.provisional == 0 || owner.is_confirmed)
    }

    /// The nodes that this owner is copying the slot to.
    pub fn copy_targets(&self) -> &[Identity] {
        self.owner_state().map_or(&[], |owner| &owner.filling)
    }

    /// Builds this node's report for the node `to`. Remembers any change list in the report, so that it can be resent
    /// to a later owner. Returns `None` if the slot's shard is busy.
    pub fn report(
        &mut self,
        row: &Row,
        to: Identity,
        storage: &dyn Storage,
        now: ComponentTime,
        is_alive: impl Fn(&Identity) -> bool,
    ) -> Option<Report> {
        let held = storage.local_data_state(row.slot)?;
        let wants_in = match self.owner_state() {
            Some(owner) => held.data == Data::Own && owner.rival().is_some_and(|rival| rival.owner == to),
            None => held.data == Data::Behind && row.owner == to,
        };

        let changes = if wants_in {
            let list = storage.change_list(row.slot, SENT_CHANGES_MAX)?;
            self.sent_changes = SentChangeList::keep(&list, to, now);
            Some(Arc::new(list))
        } else {
            self.changes_owed_to(to).filter(|_| row.owner == to).map(|sent| sent.list_at(now))
        };

        let live_learners = row.learners.iter().copied().filter(is_alive).collect();
        Some(Report { row: row.clone(), held, is_orphan: self.is_orphan(), live_learners, changes })
    }
}

/// Applies an input to a slot and its row. Reads no clock and does no I/O. The row only ever changes into one that
/// `supersedes` it.
///
/// # Panics
/// The input needs a state that the slot does not have. No message can cause that.
pub fn step(slot: &mut Slot, row: &mut Row, input: Input, context: &Context<'_>) -> Vec<Output> {
    let mut step =
        Step { slot, row, context, data: context.held.map(|held| held.data), is_admitted: false, out: Vec::new() };
    step.handle_input(input);
    step.advance();
    step.out
}

/// One call of [`step`].
struct Step<'a> {
    slot: &'a mut Slot,
    row: &'a mut Row,
    context: &'a Context<'a>,
    /// The state that this node's data of the slot will have once the storage has executed the orders in `out`.
    data: Option<Data>,
    /// Whether this step has reconciled the data with another live owner, so that it counts as current after a freeze.
    is_admitted: bool,
    out: Vec<Output>,
}

impl Step<'_> {
    fn handle_input(&mut self, input: Input) {
        match input {
            Input::Row(from, row) => self.on_row(from, row),
            Input::Message(from, Message::Ask(report), mine) => {
                self.on_report(from, report, mine);
                self.out.push(Output::Answer(from));
            }
            Input::Message(from, Message::Answer(report), mine) => self.on_report(from, report, mine),
            Input::Message(from, Message::Dismiss(row, at), _) => self.on_dismissed(from, row, at),
            Input::Event(Event::Admitted(row)) => self.on_admitted(row),
            Input::Event(Event::Synced { epoch, to }) if self.is_owner_in_epoch(epoch) => self.on_synced(to),
            Input::Event(Event::Lost { epoch, to }) if self.is_owner_in_epoch(epoch) => self.mark_out_of_sync(to),
            Input::Event(Event::CaughtUp { epoch, to }) if self.is_owner_in_epoch(epoch) => self.on_caught_up(to),
            // An outdated event: the slot's state has changed since the storage sent it.
            Input::Event(_) => {}
            Input::Timer(0) => self.ask_owner_about_stray_copy(),
            Input::Thaw => {
                self.slot.lacks_proof = true;
                self.slot.was_waiting_at_freeze = self.slot.awaits_other_nodes();
            }
            Input::Members => self.on_members_changed(),
            Input::Timer(elapsed_ms) => {
                self.slot.waited_ms = self.slot.waited_ms.saturating_add(elapsed_ms).min(WHOLE_DATABASE_WAIT_MS);
                self.slot.has_timer = false;
            }
            Input::Replicate(to) => self.start_replica(to),
            Input::Keep(replicas) => self.keep_only_replicas(replicas),
            Input::HandOff(to) => self.park_for_transfer(to, None),
        }
    }

    /// Makes all state transitions that are possible now. If the slot then still waits for other nodes, asks them and
    /// sets the retry timer.
    fn advance(&mut self) {
        if !self.slot.is_owner() {
            self.advance_follower();
        }
        if self.slot.is_owner() {
            self.advance_owner();
            if !self.slot.is_owner() {
                self.advance_follower();
            }
        }

        self.slot.lacks_proof &=
            self.data != Some(Data::Nothing) && !matches!(self.freshness_verdict(), Verdict::Serve(_));
        self.drop_sent_changes_if_safe();
        self.slot.has_seen_rival &= self.slot.lacks_proof;
        self.slot.was_waiting_at_freeze &= self.slot.lacks_proof;

        match if self.slot.is_owner() { self.nodes_awaited_as_owner() } else { self.nodes_awaited_as_follower() } {
            None => self.restart_wait(),
            Some(_) if self.slot.has_timer => {}
            Some(nodes) => {
                self.out.extend(nodes.into_iter().map(Output::Ask));
                // Retry less often after a freeze: all slots ask at once then, and early retries would only delay the
                // replies.
                let repeat_ms_min = if self.slot.lacks_proof { ANSWER_TIMEOUT_MS / 2 } else { ASK_RETRY_MS_MIN };
                self.out.push(Output::Wake(self.slot.waited_ms.clamp(repeat_ms_min, ASK_RETRY_MS_MAX)));
                self.slot.has_timer = true;
            }
        }
    }

    /// Decides whether this node's data is current enough to serve. It always is, unless this node was frozen.
    fn freshness_verdict(&self) -> Verdict {
        if !self.slot.lacks_proof {
            return Verdict::Serve(FreshnessProof::InSync);
        }
        let is_in_sync = match self.slot.is_owner() {
            true => !self.slot.knows_rival(),
            false => self.data == Some(Data::Whole) && self.row.replicas.contains(&self.context.me),
        };
        let is_in_sync = is_in_sync && !self.slot.has_seen_rival;
        judge_freshness(FreshnessEvidence::Thawed {
            context: self.context,
            row: self.row,
            is_in_sync,
            is_admitted: self.is_admitted,
            may_wait: self.slot.waited_ms < FROZEN_MEMBER_WAIT_MS,
        })
    }

    /// Handles a row that another node has sent.
    fn on_row(&mut self, from: Identity, row: Row) {
        if self.slot.is_owner() {
            if from == row.owner && supersedes(self.row, &row) {
                self.await_changes_after_freeze(from);
            }
            self.on_row_as_owner(row);
        } else if supersedes(&row, self.row)
            && (from == self.owner_replaced_by(&row) || !self.is_takeover_from_live_owner(&row))
        {
            if let Some(start) = self.takeover_instead_of_empty_claim(&row) {
                self.fail_over(Vec::new(), start);
                self.on_row_as_owner(row);
            } else {
                self.adopt_row(row);
            }
        } else if supersedes(&row, self.row) && row.owner == self.context.me && row.version == 0 {
            // Decline this handoff. The sender is leaving, and offers this node a slot that it took over by failover.
            // But this node still sees the previous owner alive. Only the sender can settle with that owner which of
            // the two keeps the slot.
            self.adopt_row(row.with_owner_resigned());
            self.out.push(Output::Broadcast);
        } else if supersedes(&row, self.row) {
            self.slot.has_seen_rival = true;
        }
    }

    fn on_report(&mut self, from: Identity, report: Report, mine: Option<ChangeList>) {
        self.on_row(from, report.row.clone());
        match &mut self.slot.role {
            Role::Follower => {}
            Role::Orphan(agreeing) => {
                agreeing.retain(|(node, _)| *node != from);
                agreeing.extend((report.is_orphan && report.row == *self.row).then_some((from, report.held)));
            }
            Role::Owner(_) => {
                self.on_report_as_owner(from, &report);
                self.dismiss_unwanted_replica(from, &report);

                // Ignore a report that may be from before this node's freeze. The sender will repeat it.
                if self.freshness_verdict() == Verdict::Wait {
                    return;
                }

                self.on_rival_report(from, &report, mine.is_some() && self.context.is_alive(&from));
                if let Some((theirs, mine)) = report.changes.zip(mine) {
                    match theirs.is_without_data() {
                        false => self.admit_returning_node(from, &report.row, theirs, &mine),
                        true => self.merge_resent_changes(from, theirs, &mine),
                    }
                }
            }
        }
    }

    fn on_members_changed(&mut self) {
        self.slot.has_timer = false;
        if self.slot.is_owner() {
            self.clear_claim_votes();
        } else {
            self.tell_storage_to_follow_owner();
        }
    }

    fn is_owner_in_epoch(&self, epoch: u64) -> bool {
        self.slot.is_owner() && self.row.epoch == epoch
    }

    /// Whether the node is alive, dead or gone. An unknown node counts as gone after `UNKNOWN_NODE_WAIT_MS`.
    fn standing(&self, node: &Identity) -> Standing {
        match (self.context.standing)(node) {
            Standing::Unknown if !self.slot.still_waits_for_unknown_nodes() => Standing::Gone,
            standing => standing,
        }
    }

    fn push_storage_order(&mut self, order: Order) {
        self.out.push(Output::Order(order));
    }

    /// Resets the slot's waiting time and retry timer, so that the next `Message::Ask` is sent at once.
    fn restart_wait(&mut self) {
        self.slot.waited_ms = 0;
        self.slot.has_timer = false;
    }

    fn set_role(&mut self, role: Role) {
        self.slot.role = role;
        self.restart_wait();
    }
}

#[cfg(test)]
mod tests {
    use rondache_protocol::bus::changes::{Change, Kind};

    use super::*;
    use crate::{simulation::info, table::Claim};

    #[test]
    fn handoff_of_a_contested_claim_is_declined() {
        let [me, owner, claimant] = [1, 2, 3].map(|id| info(id, 1).identity);
        let mut row = Row::first(0, owner, Claim::firm(1));
        let handoff = Row { version: 0, replicas: vec![claimant], ..Row::first(0, me, row.claim.next_provisional()) };
        let input = Input::Row(claimant, handoff.clone());
        let outputs = step_among_three(&mut Slot::default(), &mut row, input);
        assert_eq!((row, outputs.contains(&Output::Broadcast)), (handoff.with_owner_resigned(), true));
    }

    #[test]
    fn sent_changes_are_kept_until_their_receiver_has_a_replica() {
        let [owner, third] = [2, 3].map(|id| info(id, 1).identity);
        let changes = vec![Change { hash: 1, seq: 1, age_ms: 0, db: 0, kind: Kind::Replace }];
        let sent_changes =
            SentChangeList::keep(&ChangeList { changes, ..ChangeList::default() }, owner, ComponentTime::ZERO);
        let mut slot = Slot { sent_changes, ..Slot::default() };
        for replicas in [vec![], vec![third]] {
            let mut row = Row { replicas, ..Row::first(0, owner, Claim::firm(1)) };
            step_among_three(&mut slot, &mut row, Input::Members);
            assert_eq!(slot.changes_owed_to(third).is_some(), row.replicas.is_empty());
        }
    }

    /// Makes a step at node 1, which has no data, and sees nodes 2 and 3 alive.
    fn step_among_three(slot: &mut Slot, row: &mut Row, input: Input) -> Vec<Output> {
        let [me, others @ ..] = [1, 2, 3].map(|id| info(id, 1).identity);
        let context = Context {
            me,
            now: ComponentTime::ZERO,
            standing: &|node| if node.generation == 0 { Standing::Gone } else { Standing::Alive },
            others: &others,
            quorum: 2,
            misses_members: false,
            policy: PartitionPolicy::Available,
            replicas: 1,
            write_acks: 0,
            has_departed: false,
            witnesses: &Witnesses::default(),
            is_planned_owner: false,
            is_lagging: false,
            is_whole_database: false,
            held: Some(HeldData::default()),
        };
        step(slot, row, input, &context)
    }
}
