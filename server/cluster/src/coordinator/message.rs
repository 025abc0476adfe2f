//! The messages between coordinators. Any of them may be lost. Those that matter are repeated.

use rondache_protocol::bus::identity::Identity;
use serde::{Deserialize, Serialize};

use super::{
    super::{
        plane::{Claim, Held, Position},
        table::exchange::RowBatch,
    },
    placement::Placement,
};

/// The largest number of slots in one message.
pub const SLOTS_PER_MESSAGE_MAX: usize = 4096;

/// A message from one coordinator to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CoordinatorMessage {
    /// Rows that changed, or that the receiver seems to lack.
    Rows(RowBatch),
    /// Digests of the sender's table and placement.
    Digest(TableDigest),
    /// All rows of some ranges. The receiver sends back what is newer there, as [`Self::Rows`].
    Ranges(Ranges),
    /// A placement.
    Placement(Placement),
    /// Asks for the receiver's data of these slots, whose owner is dead.
    Compare(Question),
    /// The answer to [`Self::Compare`].
    Compared(Answer),
    /// The receiver has the latest data of these slots, whose owner is dead, and should take them over.
    Take(Vec<SlotEpoch>),
    /// The receiver's rows name the sender as a replica of these slots, but it holds none.
    NotSynced(Vec<SlotEpoch>),
    /// The sender is alive, and the receiver took these slots from it provisionally. Which of the two keeps them? The
    /// answer is [`Self::Kept`], or [`Self::Rows`] that give slots back.
    Reclaim(Vec<Reclaimed>),
    /// Slots that the sender keeps.
    Kept(RowBatch),
    /// The sender's provisional claims. Does the receiver know better ones?
    Confirm {
        /// Counts the sender's rounds.
        round: u64,
        /// The claims.
        rows: RowBatch,
    },
    /// The receiver's claims of that round are the best that the sender knows.
    Confirmed {
        /// The round.
        round: u64,
    },
    /// Has the receiver answered all earlier messages of the sender?
    Fence {
        /// Counts the sender's rounds.
        round: u64,
    },
    /// The answer to [`Self::Fence`]. Earlier questions have been answered before.
    Fenced {
        /// The round.
        round: u64,
    },
    /// The sender refuses the receiver's effects of the slot, because it has followed a claim of this later epoch.
    Ahead(SlotEpoch),
}

/// Digests of a table and a placement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableDigest {
    /// One per range of slots.
    pub ranges: Vec<u64>,
    /// [`Placement::rank`], if there is a placement.
    pub placement: Option<(u64, Identity)>,
}

/// All rows of some ranges.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ranges {
    /// The ranges.
    pub ranges: Vec<u8>,
    /// Their rows.
    pub rows: Vec<RowBatch>,
}

/// A slot in the epoch of one owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotEpoch {
    /// The slot.
    pub slot: u16,
    /// The owner's epoch.
    pub epoch: u64,
}

/// Which nodes are asked what they hold of a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Scope {
    /// The replicas in the slot's row.
    Replicas,
    /// All members, because no replica is left.
    Members,
}

/// See [`CoordinatorMessage::Compare`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Question {
    /// The dead owner.
    pub gone: Identity,
    /// Which other nodes are asked.
    pub scope: Scope,
    /// Its slots.
    pub slots: Vec<SlotEpoch>,
}

/// See [`CoordinatorMessage::Compared`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    /// The dead owner.
    pub gone: Identity,
    /// As in the question.
    pub scope: Scope,
    /// The sender's data. If a slot is missing here, the question has to be repeated for it.
    pub held: Vec<(u16, Held)>,
}

/// See [`CoordinatorMessage::Reclaim`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reclaimed {
    /// The slot.
    pub slot: u16,
    /// The sender's claim.
    pub claim: Claim,
    /// The sender's epoch and count of effects.
    pub position: Position,
}

/// The receivers of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum To {
    /// One member, in this generation.
    One(Identity),
    /// All live members except the sender.
    All,
}

/// A message to be sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outgoing {
    /// The receivers.
    pub to: To,
    /// The message.
    pub message: CoordinatorMessage,
}
