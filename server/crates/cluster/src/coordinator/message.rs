//! The messages between coordinators. Any of them may be lost. Senders repeat the messages that the protocol depends
//! on.

use rondache_protocol::bus::identity::Identity;
use serde::{Deserialize, Serialize};

use super::placement::Placement;
use crate::{ownership::Message, table::exchange::RowBatch};

/// A [`CoordinatorMessage::Slots`] batch is full once its messages' change lists have this many entries in total.
pub(crate) const CHANGES_PER_BATCH_MAX: usize = 64 * 1024;

/// A message from one coordinator to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CoordinatorMessage {
    /// Rows that changed, or that the receiver seems to lack.
    Rows(RowBatch),
    /// Digests of the sender's table and placement.
    Digest(TableDigest),
    /// All rows of some slot ranges. The receiver replies with its own newer rows of these ranges, as [`Self::Rows`].
    Ranges(Ranges),
    /// A placement.
    Placement(Placement),
    /// Messages about single slots.
    Slots(Vec<Message>),
    /// A barrier that a node sends when it continues after a freeze (a pause of its process). The reply shows that the
    /// receiver has processed all earlier messages of the sender.
    Fence {
        /// A sequence number, which the reply repeats.
        round: u64,
    },
    /// The reply to [`Self::Fence`]. It follows the replies to all earlier messages.
    Fenced {
        /// The sequence number of the fence.
        round: u64,
    },
}

/// Digests of a table and a placement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableDigest {
    /// One digest for each range of slots.
    pub ranges: Vec<u64>,
    /// [`Placement::rank`], if there is a placement.
    pub placement: Option<(u64, Identity)>,
}

/// All rows of some ranges.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ranges {
    /// The indexes of the slot ranges.
    pub ranges: Vec<u8>,
    /// The sender's rows in these ranges.
    pub rows: Vec<RowBatch>,
}

/// The receivers of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Recipients {
    /// One member. The identity includes the generation, so it names one run of that member's process.
    One(Identity),
    /// All live members except the sender.
    All,
}

/// A message to be sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outgoing {
    /// The receivers.
    pub to: Recipients,
    /// The message.
    pub message: CoordinatorMessage,
}
