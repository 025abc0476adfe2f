//! The messages between coordinators. Any of them may be lost. Those that matter are repeated.

use rondache_protocol::bus::identity::Identity;
use serde::{Deserialize, Serialize};

use super::placement::Placement;
use crate::{ownership::Message, table::exchange::RowBatch};

/// A batch of [`CoordinatorMessage::Slots`] ends when it has this many changes.
pub const CHANGES_PER_BATCH_MAX: usize = 64 * 1024;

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
    /// Messages about single slots.
    Slots(Vec<Message>),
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
