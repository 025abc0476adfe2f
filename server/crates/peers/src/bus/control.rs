//! The messages of the cluster layer.
//!
//! Messages may be lost when a link breaks, and the link never repeats them. The sender repeats important messages, and
//! regular state comparisons (anti-entropy) repair other losses. Messages on one link keep their order.

use std::cmp::Reverse;

use rondache_cluster::{
    coordinator::message::CoordinatorMessage,
    member::MemberInfo,
    membership::{
        exchange::{Exchange, MemberRecord},
        seal::DatagramKey,
    },
    restart::RestartMessage,
};
use rondache_protocol::bus::{
    changes::Change,
    codec::{self, CodecError, MESSAGE_LEN_MAX},
    frame::{self, FIRST_POST_HANDSHAKE_KIND, FrameError},
    hello::VERSIONS,
    identity::{ClusterId, Identity},
};
use rondache_request::busy::Kind;
use rondache_status::{MemberReport, survey::SurveyMessage};
use serde::{Deserialize, Serialize};

use super::credentials::ClusterFacts;
use crate::{shared_catalog::CatalogMessage, version};

/// The kind of the frames that carry a [`Control`].
pub const CONTROL_FRAME_KIND: u8 = FIRST_POST_HANDSHAKE_KIND;
/// The kind of the frames that carry a [`Question`] or an [`Answer`].
pub const QUESTION_FRAME_KIND: u8 = FIRST_POST_HANDSHAKE_KIND + 1;

/// Messages between members. CONTRIBUTING.md says how to add one.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Control {
    /// A push-pull exchange of the member list.
    Members(Exchange),
    /// A message between coordinators about slot ownership.
    Coordinator(CoordinatorMessage),
    /// Settings, users, rules and code.
    Catalog(CatalogMessage),
    /// The state of the sender: keys, memory, lag.
    Report(Box<MemberReport>),
    /// The encryption keys for gossip datagrams that the sender knows.
    DatagramKeys(Vec<DatagramKey>),
    /// SCRIPT KILL or FUNCTION KILL.
    Kill(Kind),
    /// A script runs for too long at the sender. The message is repeated until the script ends.
    Busy,
    /// The copy of a gossip datagram, for networks that do not carry UDP.
    Datagram(Vec<u8>),
    /// The sender cannot connect to the named member, and asks the receiver to try connecting, too.
    Doubt(Identity),
    /// Tells a fellow member that their cluster must merge into the described cluster.
    Yield(Box<ClusterDescription>),
    /// A message that coordinates stopping or restarting the whole cluster.
    Restart(RestartMessage),
    /// A query or reply with data for the console and `rondache advise`.
    Survey(SurveyMessage),
    /// A placeholder for a message of a later release, for upgrade tests.
    #[cfg(feature = "testing")]
    Next,
}

impl Control {
    /// Whether every member of a cluster with this version knows the message. 0: the version is not known yet.
    pub const fn is_supported_by_version(&self, version: u16) -> bool {
        let since = match self {
            Self::Members(_)
            | Self::Coordinator(_)
            | Self::Catalog(_)
            | Self::Report(_)
            | Self::DatagramKeys(_)
            | Self::Kill(_)
            | Self::Busy
            | Self::Datagram(_)
            | Self::Doubt(_)
            | Self::Yield(_)
            | Self::Restart(_)
            | Self::Survey(_) => version::FIRST_VERSION,
            #[cfg(feature = "testing")]
            Self::Next => VERSIONS.1 + 1,
        };
        since <= version || since <= VERSIONS.0
    }
}

/// A cluster, as one of its members describes it to a node that is not a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterDescription {
    /// The cluster's id and hash seed.
    pub facts: ClusterFacts,
    /// The answering member first. All other live members are listed too if the asker is outside the cluster and uses
    /// this member as a seed.
    pub members: Vec<MemberInfo>,
    /// How many members count for the cluster's quorum. 0 if it refuses writes for lack of one: it could not take another
    /// cluster's deletions, so it must not win a merge.
    pub(crate) counted: usize,
    /// The cluster's oldest live member.
    pub(crate) oldest: Identity,
    /// The processes that have missed a stop of this cluster. Those that still run are another cluster, which yields.
    pub(crate) missed_stop: Vec<Identity>,
    /// The other clusters that the answering member has found among its seeds.
    pub(crate) at_seeds: Vec<ClusterId>,
    /// The cluster version, if the answering member knows it.
    pub(crate) version: Option<u16>,
}

impl ClusterDescription {
    /// When two clusters merge, the one with the higher priority absorbs the other: the larger one, else the older one.
    pub(crate) fn merge_priority(&self) -> impl Ord + use<> {
        (self.counted, Reverse(self.oldest.generation), self.facts.id.0)
    }
}

/// The keys that clients have replaced or deleted in the sender's cluster. Sent when that cluster merges into the
/// receiver's. The receiver deletes these keys, because its own values may be outdated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutdatedKeys {
    /// The seed of the keys' hashes.
    pub hash_seed: u64,
    /// The changes of each slot.
    pub slots: Vec<(u16, Vec<Change>)>,
}

/// A one-off request on a connection of its own. It needs no control link, so it works before a node has joined, and
/// after it was declared dead.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Question {
    /// Asks for the receiver's cluster.
    Introduce {
        /// Whether the receiver is one of the seeds in the sender's `join` setting.
        is_seed: bool,
    },
    /// Asks to join this cluster.
    Join(ClusterId, Box<MemberInfo>),
    /// Asks the receiver to delete these keys in the slots that it owns.
    Outdate(OutdatedKeys),
    /// The copy of a gossip datagram, for a node to which there is no control link. It gets no answer.
    Datagram(Vec<u8>),
    /// The receiver has missed a stop of the described cluster, and must merge into it. It gets no answer.
    Yield(Box<ClusterDescription>),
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
        /// The cluster's members, the answering one included.
        members: Vec<MemberRecord>,
    },
    /// The answering node's cluster.
    Introduction(ClusterDescription),
    /// The reply to `Question::Outdate`: the slots in which the listed keys were deleted.
    Outdated(Vec<u16>),
    /// The answering node is not in a cluster itself, or not in the one that the question names.
    NoCluster,
    /// The joining node is not admitted, for this reason.
    Refused(String),
    /// The answering node stops with its cluster, or has restarted and is in none yet. It may have that cluster's keys.
    Returning,
}

/// Why a message could not be sent or read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MessageError {
    /// The message cannot be encoded or decoded, or is too long.
    #[error(transparent)]
    Codec(#[from] CodecError),
    /// The message is too long for a frame.
    #[error(transparent)]
    Frame(#[from] FrameError),
}

/// The message as a frame.
///
/// # Errors
/// The message is too long.
pub(crate) fn to_frame<T: Serialize>(kind: u8, message: &T) -> Result<Vec<u8>, MessageError> {
    let payload = codec::encode(message)?;
    let mut bytes = Vec::with_capacity(frame::HEADER_LEN + payload.len());
    frame::encode(&mut bytes, kind, 0, &payload, MESSAGE_LEN_MAX)?;
    Ok(bytes)
}
