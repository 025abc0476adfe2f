//! The protocol by which nodes agree on a slot's owner and replicas: one pure function, [`step`].
//!
//! `docs/ownership.md` states what must hold, and explains the protocol. The node, the simulation and the model checker
//! all run this function.
//!
//! ```text
//!             owner dead                  best holder, or all agree that none is left
//!  Follower ◄────────────► Orphan ────────────────────────────────────────────────► Owner
//!   ▲ ▲ └──────────────────────────── a handoff arrives ───────────────────────────► │ ▲
//!   │ └──────────────────────────────── Transfer: the replicas have caught up ◄──────┤ │ it wins, or
//!   └───── admitted or dismissed ────── Dispute: another node owns the slot, too ◄───┘─┘ the rival is dead
//! ```
//!
//! | module | holds |
//! |---|---|
//! | `follower` | rows of other owners, handoffs that arrive, and the failover |
//! | `owner` | replicas, the confirmation of claims, and handoffs |
//! | `dispute` | two owners of one slot, and nodes that come back with data |
//! | `model` | the model checker |

mod dispute;
mod follower;
#[cfg(test)]
mod model;
mod owner;

use std::sync::Arc;

use rondache_protocol::bus::{
    changes::{ChangeList, SENT_CHANGES_MAX},
    identity::Identity,
    replicate::SlotPosition,
};
use serde::{Deserialize, Serialize};

use self::owner::{Owner, Wait};
use crate::{
    member::Standing,
    proof::{Facts, Proof, Verdict, Witnesses, prove},
    storage::{Data, Event, Held, Order, Start, Storage},
    table::{Row, supersedes},
};

/// Questions are repeated after this time, and then after twice as long each time …
const REPEAT_MS_MIN: u32 = 100;
/// … up to this.
const REPEAT_MS_MAX: u32 = 1_000;
/// How long a slot's commands wait for replicas to catch up. No handoff succeeds over a longer round trip.
const CATCH_UP_MS: u32 = 400;
/// How long a node waits for another one that should answer, before it goes on without it.
const ANSWER_MS: u32 = 800;
/// How long a node that a row names may be unknown. It may have joined a moment ago. After that it counts as forgotten.
const UNKNOWN_MS: u32 = 5_000;
/// How long a whole database waits for holders that may only be cut off, under [`PartitionPolicy::Available`].
const WHOLE_DATABASE_MS: u32 = 30_000;

/// The behaviour of a node without a quorum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PartitionPolicy {
    /// It serves, and takes slots over provisionally.
    #[default]
    Available,
    /// It refuses writes and takes no slot over.
    Majority,
}

/// The inputs of a step besides the slot's own state: members, policy and local data.
pub struct Context<'a> {
    /// This node.
    pub me: Identity,
    /// Whether a node is alive.
    pub standing: &'a dyn Fn(&Identity) -> Standing,
    /// The other live members.
    pub others: &'a [Identity],
    /// How many members make a quorum.
    pub quorum: usize,
    /// Whether a member is dead, and neither replaced nor forgotten.
    pub misses_members: bool,
    /// The behaviour without a quorum.
    pub policy: PartitionPolicy,
    /// Whether this node has announced its end, and so accepts no slot.
    pub has_departed: bool,
    /// The members' answers since this node's last freeze.
    pub witnesses: &'a Witnesses,
    /// Whether this node begins the slot empty if no holder is left. That is the owner in the placement.
    pub is_heir: bool,
    /// Whether the slot holds a whole database.
    pub is_whole_database: bool,
    /// This node's data. `None`: it cannot be looked at now.
    pub held: Option<Held>,
}

impl Context<'_> {
    fn has_quorum(&self) -> bool {
        self.others.len() + 1 >= self.quorum
    }

    /// The start for data that may be outdated. Only a whole database is kept, because its jobs are nowhere else.
    fn start_without_proof(&self) -> Start {
        if self.is_whole_database { Start::WholeDatabase } else { Start::Empty }
    }

    fn is_alive(&self, node: &Identity) -> bool {
        (self.standing)(node) == Standing::Alive
    }
}

/// A node's report on a slot: its row, and the state of its data.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Report {
    /// The row that it follows, or its own.
    pub row: Row,
    /// Its data.
    pub held: Held,
    /// Whether it takes the row's owner for dead.
    pub is_orphan: bool,
    /// The row's learners that it takes for alive.
    pub live_learners: Vec<Identity>,
    /// Its changes, if it wants the receiver to take it in.
    pub changes: Option<Arc<ChangeList>>,
}

/// A message about one slot. Any may be lost: a node repeats its question until it has the answer.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Message {
    /// The sender's report. It wants the receiver's.
    Ask(Report),
    /// The reply to [`Message::Ask`].
    Answer(Report),
    /// The owner of the row does not need the receiver's data, or, with a position, its data at that position.
    Dismiss(Row, Option<SlotPosition>),
}

impl Message {
    /// The sender's row.
    #[must_use]
    pub fn row(&self) -> &Row {
        match self {
            Self::Ask(report) | Self::Answer(report) => &report.row,
            Self::Dismiss(row, _) => row,
        }
    }

    /// The sender's changes, if it has sent them.
    #[must_use]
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
    /// A node has sent a message. If that has changes, so has the input: this node's own.
    Message(Identity, Message, Option<ChangeList>),
    /// The storage reports an event.
    Event(Event),
    /// The members or the placement have changed.
    Members,
    /// This node was frozen for so long that others may have gone on without it.
    Thaw,
    /// This many ms have passed since [`Output::Wake`]. With 0, the slot is only looked at.
    Timer(u32),
    /// Make a replica on this node, which the row does not name. Needs [`Slot::is_serving`].
    Replicate(Identity),
    /// Keep only these of the row's replicas, in this order. Needs [`Slot::is_serving`].
    Keep(Vec<Identity>),
    /// Hand the slot off to this replica. Needs [`Slot::is_serving`].
    HandOff(Identity),
}

/// Something that the caller has to do, in the order given.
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
    /// The node is slow. Give it nothing new for a moment.
    Avoid(Identity),
}

/// The state of a slot on one node, besides its row.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Slot {
    role: Role,
    /// For how long the present wait has lasted.
    waited_ms: u32,
    has_timer: bool,
    lacks_proof: bool,
    /// Whether a question was open when the node froze. An admission may then be older than the gap.
    was_open_at_freeze: bool,
    /// Whether a replica without a proof has seen a claim against its owner, which the owner has not outbid yet.
    has_seen_rival: bool,
}

// A node has 16384 of them, and they count against `maxmemory`.
const _: () = assert!(size_of::<Slot>() <= 32);

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
enum Role {
    /// The row's owner is alive.
    #[default]
    Follower,
    /// It is not. These nodes agree, and hold this.
    Orphan(Vec<(Identity, Held)>),
    Owner(Box<Owner>),
}

impl Slot {
    /// Makes this node the first owner of a slot, with the keys that it has.
    pub fn found(&mut self, row: &Row) -> Order {
        self.role = Role::Owner(Box::default());
        Order::Own { epoch: row.epoch, start: Start::Continued, replicas: Vec::new() }
    }

    fn owner(&self) -> Option<&Owner> {
        match &self.role {
            Role::Owner(owner) => Some(owner),
            Role::Follower | Role::Orphan(_) => None,
        }
    }

    /// Whether this node owns the slot.
    #[must_use]
    pub fn is_owner(&self) -> bool {
        self.owner().is_some()
    }

    /// Whether it owns the slot, and the slot's commands do not wait.
    #[must_use]
    pub fn is_serving(&self) -> bool {
        self.owner().is_some_and(|owner| owner.wait.is_none())
    }

    /// Whether it has parked the slot for a handoff.
    #[must_use]
    pub fn is_handing_off(&self) -> bool {
        matches!(self.owner(), Some(Owner { wait: Some(Wait::Transfer { theirs: None, .. }), .. }))
    }

    /// Whether it owns the slot, and knows of another owner.
    #[must_use]
    pub fn is_disputed(&self) -> bool {
        self.owner().is_some_and(|owner| owner.rival().is_some())
    }

    /// Whether the data is from before a freeze, and has no proof yet.
    #[must_use]
    pub fn lacks_proof(&self) -> bool {
        self.lacks_proof
    }

    /// Whether the slot has no live owner.
    #[must_use]
    pub fn is_orphan(&self) -> bool {
        matches!(self.role, Role::Orphan(_))
    }

    /// Whether this node waits for something of another one.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.has_timer
    }

    /// Whether a node that is not in the view may still turn out to be a new member.
    #[must_use]
    pub fn may_meet_unknown(&self) -> bool {
        self.waited_ms < UNKNOWN_MS
    }

    /// Whether the members have confirmed this owner's claim, and that the replicas which it has lost are out.
    #[must_use]
    pub fn is_settled(&self, row: &Row) -> bool {
        let has_lost = row.learners.iter().any(|learner| !self.filling().contains(learner));
        !has_lost && self.owner().is_some_and(|owner| row.claim.provisional == 0 || owner.is_confirmed)
    }

    /// The nodes that this owner is filling.
    #[must_use]
    pub fn filling(&self) -> &[Identity] {
        self.owner().map_or(&[], |owner| &owner.filling)
    }

    /// This node's report for another one. `None`: the data cannot be looked at now.
    pub fn report(
        &self,
        row: &Row,
        to: Identity,
        storage: &dyn Storage,
        is_alive: impl Fn(&Identity) -> bool,
    ) -> Option<Report> {
        let held = storage.held(row.slot)?;
        let wants_in = match self.owner() {
            Some(owner) => held.data == Data::Own && owner.rival().is_some_and(|rival| rival.owner == to),
            None => held.data == Data::Behind && row.owner == to,
        };
        let changes = if wants_in { Some(Arc::new(storage.changes(row.slot, SENT_CHANGES_MAX)?)) } else { None };
        let live_learners = row.learners.iter().copied().filter(is_alive).collect();
        Some(Report { row: row.clone(), held, is_orphan: self.is_orphan(), live_learners, changes })
    }
}

/// Applies an input to a slot and its row. Reads no clock and does no I/O. The row only ever changes into one that
/// [`supersedes`] it.
///
/// # Panics
/// The input needs a state that the slot does not have. No message can cause that.
pub fn step(slot: &mut Slot, row: &mut Row, input: Input, context: &Context<'_>) -> Vec<Output> {
    let mut step =
        Step { slot, row, context, data: context.held.map(|held| held.data), is_admitted: false, out: Vec::new() };
    step.take(input);
    step.advance();
    step.out
}

/// One call of [`step`].
struct Step<'a> {
    slot: &'a mut Slot,
    row: &'a mut Row,
    context: &'a Context<'a>,
    /// The state of the data once the orders so far are carried out.
    data: Option<Data>,
    /// See [`Proof::Admitted`].
    is_admitted: bool,
    out: Vec<Output>,
}

impl Step<'_> {
    fn take(&mut self, input: Input) {
        match input {
            Input::Row(from, row) => self.learn(from, row),
            Input::Message(from, Message::Ask(report), mine) => {
                self.on_report(from, report, mine);
                self.out.push(Output::Answer(from));
            }
            Input::Message(from, Message::Answer(report), mine) => self.on_report(from, report, mine),
            Input::Message(from, Message::Dismiss(row, at), _) => self.on_dismissed(from, row, at),
            Input::Event(Event::Admitted(row)) => self.on_admitted(row),
            Input::Event(Event::Synced { epoch, to }) if self.owns_in(epoch) => self.on_synced(to),
            Input::Event(Event::Lost { epoch, to }) if self.owns_in(epoch) => self.lose(to),
            Input::Event(Event::CaughtUp { epoch, to }) if self.owns_in(epoch) => self.on_caught_up(to),
            // The slot has moved on since the storage sent it.
            Input::Event(_) => {}
            Input::Timer(0) => self.report_unnamed_data(),
            Input::Thaw => (self.slot.lacks_proof, self.slot.was_open_at_freeze) = (true, self.slot.is_open()),
            Input::Members => self.on_members(),
            Input::Timer(elapsed_ms) => {
                self.slot.waited_ms = self.slot.waited_ms.saturating_add(elapsed_ms).min(WHOLE_DATABASE_MS);
                self.slot.has_timer = false;
            }
            Input::Replicate(to) => self.replicate(to),
            Input::Keep(replicas) => self.keep(replicas),
            Input::HandOff(to) => self.park(to, None),
        }
    }

    /// Does all that can be done now. If something is left that depends on other nodes, asks them, and sets the timer.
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
        self.slot.lacks_proof &= self.data != Some(Data::Nothing) && !matches!(self.verdict(), Verdict::Serve(_));
        self.slot.has_seen_rival &= self.slot.lacks_proof;
        self.slot.was_open_at_freeze &= self.slot.lacks_proof;
        match if self.slot.is_owner() { self.awaited_by_owner() } else { self.awaited_by_follower() } {
            None => self.restart_wait(),
            Some(_) if self.slot.has_timer => {}
            Some(nodes) => {
                self.out.extend(nodes.into_iter().map(Output::Ask));
                // After a freeze all slots ask at once, and early repeats would only delay the answers.
                let repeat_ms_min = if self.slot.lacks_proof { ANSWER_MS / 2 } else { REPEAT_MS_MIN };
                self.out.push(Output::Wake(self.slot.waited_ms.clamp(repeat_ms_min, REPEAT_MS_MAX)));
                self.slot.has_timer = true;
            }
        }
    }

    /// Whether this node may serve its data, if the row lets it.
    fn verdict(&self) -> Verdict {
        if !self.slot.lacks_proof {
            return Verdict::Serve(Proof::InSync);
        }
        let is_in_sync = match self.slot.is_owner() {
            true => !self.slot.is_disputed(),
            false => self.data == Some(Data::Whole) && self.row.replicas.contains(&self.context.me),
        };
        let is_in_sync = is_in_sync && !self.slot.has_seen_rival;
        prove(Facts::Thawed { context: self.context, row: self.row, is_in_sync, is_admitted: self.is_admitted })
    }

    /// Handles a row that another node has sent.
    fn learn(&mut self, from: Identity, row: Row) {
        if self.slot.is_owner() {
            self.learn_as_owner(row);
        } else if supersedes(&row, self.row) && (from == self.row.owner || !self.is_contested(&row)) {
            if let Some(start) = self.start_instead_of(&row) {
                self.fail_over(Vec::new(), start);
                self.learn_as_owner(row);
            } else {
                self.follow(row);
            }
        } else if supersedes(&row, self.row) && row.owner == self.context.me && row.version == 0 {
            // A claimant that leaves has handed its contested claim to this node. Only that one can settle it.
            self.follow(row.resigned());
            self.out.push(Output::Broadcast);
        } else if supersedes(&row, self.row) {
            self.slot.has_seen_rival = true;
        }
    }

    fn on_report(&mut self, from: Identity, report: Report, mine: Option<ChangeList>) {
        self.learn(from, report.row.clone());
        match &mut self.slot.role {
            Role::Follower => {}
            Role::Orphan(agreeing) => {
                agreeing.retain(|(node, _)| *node != from);
                agreeing.extend((report.is_orphan && report.row == *self.row).then_some((from, report.held)));
            }
            Role::Owner(_) => {
                self.note_answer(from, &report);
                self.dismiss_unwanted(from, &report);
                // The report may be from before this node's freeze. Its sender repeats it.
                if self.verdict() == Verdict::Wait {
                    return;
                }
                self.on_rival_report(from, &report);
                if let Some((theirs, mine)) = report.changes.zip(mine) {
                    self.take_in(from, &report.row, theirs, &mine);
                }
            }
        }
    }

    fn on_members(&mut self) {
        self.slot.has_timer = false;
        if self.slot.is_owner() {
            self.forget_answers();
        } else {
            self.order_follow();
        }
    }

    fn owns_in(&self, epoch: u64) -> bool {
        self.slot.is_owner() && self.row.epoch == epoch
    }

    /// The node's standing. A node that has been unknown for long is gone.
    fn standing(&self, node: &Identity) -> Standing {
        match (self.context.standing)(node) {
            Standing::Unknown if !self.slot.may_meet_unknown() => Standing::Gone,
            standing => standing,
        }
    }

    fn order(&mut self, order: Order) {
        self.out.push(Output::Order(order));
    }

    /// Begins another wait: its questions are asked at once.
    fn restart_wait(&mut self) {
        (self.slot.waited_ms, self.slot.has_timer) = (0, false);
    }

    fn set_role(&mut self, role: Role) {
        self.slot.role = role;
        self.restart_wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{simulation::info, table::Claim};

    #[test]
    fn handoff_of_a_contested_claim_is_declined() {
        let [me, owner, claimant] = [1, 2, 3].map(|id| info(id, 1).identity);
        let mut row = Row::first(0, owner, Claim::firm(1));
        let handoff = Row { version: 0, replicas: vec![claimant], ..Row::first(0, me, row.claim.raised()) };
        let context = Context {
            me,
            standing: &|node| if node.generation == 0 { Standing::Gone } else { Standing::Alive },
            others: &[owner, claimant],
            quorum: 2,
            misses_members: false,
            policy: PartitionPolicy::Available,
            has_departed: false,
            witnesses: &Witnesses::default(),
            is_heir: false,
            is_whole_database: false,
            held: Some(Held::default()),
        };
        let outputs = step(&mut Slot::default(), &mut row, Input::Row(claimant, handoff.clone()), &context);
        assert_eq!((row, outputs.contains(&Output::Broadcast)), (handoff.resigned(), true));
    }
}
