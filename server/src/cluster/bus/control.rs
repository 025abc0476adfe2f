//! The messages of the control plane.
//!
//! Messages may be lost when a link breaks, and the link never repeats them. The sender repeats important messages, and
//! regular comparisons of the states make up for the others. Messages on one link keep their order.

use rondache_cluster::{
    coordinator::message::CoordinatorMessage,
    member::MemberInfo,
    membership::{
        exchange::{Entry, Exchange},
        seal::DatagramKey,
    },
};
use rondache_protocol::bus::{
    codec::{self, CodecError, MESSAGE_LEN_MAX},
    frame::{self, FrameError, KINDS_FROM},
    hello::Refusal,
    identity::Identity,
};
use serde::{Deserialize, Serialize};

use super::credentials::ClusterFacts;
use crate::{
    cluster::{settings::SettingsMessage, status::Report},
    script::busy::Kind,
};

/// The kind of the frames that carry a [`Control`].
pub const CONTROL_KIND: u8 = KINDS_FROM;
/// The kind of the frames that carry a [`Question`] or an [`Answer`].
pub const QUESTION_KIND: u8 = KINDS_FROM + 1;

/// Messages between members. New variants are added at the end: an older node drops what it does not know.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Control {
    /// Push-pull of the membership.
    Members(Exchange),
    /// Coordinators: which node owns which slot.
    Coordinator(CoordinatorMessage),
    /// Cluster settings that have changed, or all of them.
    Settings(SettingsMessage),
    /// A digest of the sender's cluster settings. A receiver with other settings replies with all of its own.
    SettingsDigest(u64),
    /// The state of the sender: keys, memory, lag.
    Report(Report),
    /// The datagram keys that the sender knows.
    DatagramKeys(Vec<DatagramKey>),
    /// SCRIPT KILL or FUNCTION KILL.
    Kill(Kind),
}

/// A question on a connection of its own. It may be the node's first connection to the cluster, or one after the others
/// have declared it dead.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Question {
    /// Asks to join the cluster.
    Join(Box<MemberInfo>),
    /// Whether the receiver currently sees this node, in this generation, as alive. The handshake on a new connection
    /// makes sure that the answer is not an old one.
    IsAlive(Identity),
}

/// The answer to a [`Question`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Answer {
    /// The node has joined.
    Welcome {
        /// The cluster.
        facts: ClusterFacts,
        /// The key with which the answering member encrypts its datagrams.
        datagram_key: DatagramKey,
        /// Its members, the answering one included.
        members: Vec<Entry>,
    },
    /// The answering node is not in a cluster itself.
    NoCluster,
    /// The address of the joining node is not admitted.
    Refused(Refusal),
    /// Whether the node is alive.
    IsAlive(bool),
}

/// Why a message could not be sent or read.
#[derive(Debug, thiserror::Error)]
pub enum MessageError {
    /// It cannot be encoded or decoded, or is too long.
    #[error(transparent)]
    Codec(#[from] CodecError),
    /// It is too long for a frame.
    #[error(transparent)]
    Frame(#[from] FrameError),
}

/// The message as a frame.
///
/// # Errors
/// It is too long.
pub fn to_frame<T: Serialize>(kind: u8, message: &T) -> Result<Vec<u8>, MessageError> {
    let payload = codec::encode(message)?;
    let mut bytes = Vec::with_capacity(frame::HEADER_LEN + payload.len());
    frame::encode(&mut bytes, kind, 0, &payload, MESSAGE_LEN_MAX)?;
    Ok(bytes)
}
