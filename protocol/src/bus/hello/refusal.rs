//! Why a handshake fails.

use serde::{Deserialize, Serialize};

use super::{encode_handshake_frame, kind};
use crate::bus::{
    codec,
    frame::Frame,
    identity::{ClusterId, Identity},
};

/// Why a node refuses a connection. Sent to the peer before the connection is closed.
///
/// Add new reasons at the end: older nodes decode them as [`Refusal::Unclear`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// The other side does not speak this protocol.
    #[error("it does not speak Rondache's bus protocol")]
    NotRondache,
    /// The two ranges of versions do not overlap.
    #[error(
        "the binary of the {} node is too old: the connecting node speaks the cluster versions {} to {}, and the \
         accepting node {} to {}; start the \
         release that the cluster's members run, and upgrade as the changelog says",
        if dialer.1 < accepter.0 { "connecting" } else { "accepting" },
        dialer.0, dialer.1, accepter.0, accepter.1
    )]
    NoCommonVersion {
        /// The oldest and the newest version of the side that has connected.
        dialer: (u16, u16),
        /// The oldest and the newest version of the accepting side.
        accepter: (u16, u16),
    },
    /// The clusters have different ids.
    #[error("it belongs to another cluster: the refusing side's is {mine}")]
    OtherClusterId {
        /// The refusing side's cluster.
        mine: ClusterId,
    },
    /// The nodes have different cluster keys, so their cluster secrets or cluster names differ.
    #[error("its cluster-secret or its cluster-name is another")]
    WrongSecret {
        /// The refusing side's cluster. A restarted node needs it to tell its own cluster from another one
        /// at the address of a former member.
        mine: Option<ClusterId>,
    },
    /// One side is not a member of a cluster yet.
    #[error("one of both sides has not joined a cluster yet")]
    NoCluster,
    /// The refusing side does not know the node as a member (yet).
    #[error("it is not known as a member")]
    UnknownIdentity,
    /// The refusing side considers the node dead.
    #[error("it is held for dead")]
    DeadIdentity,
    /// Another node, or a restarted one, has the dialled address.
    #[error("{found:?} answers at its address")]
    OtherIdentity {
        /// The node that has the address.
        found: Identity,
    },
    /// The node has dialled itself.
    #[error("it is this node itself")]
    Itself,
    /// The nodes are on different machines, and the refusing side has no cluster secret.
    #[error(
        "without a cluster-secret nodes form a cluster on loopback addresses only: give all nodes the same --cluster-secret"
    )]
    NoSecret,
    /// The refusing side requires a password of clients but has no cluster secret. If it accepted other nodes, anyone
    /// could bypass the password by posing as a node.
    #[error(
        "a node whose clients need a password or have limited permissions accepts other nodes only if it has a \
         cluster-secret, too: give all nodes the same --cluster-secret"
    )]
    PasswordWithoutSecret,
    /// A reason that this version does not know.
    #[error("a reason that this version does not know")]
    Unclear,
}

impl Refusal {
    /// Encodes the refusal as a frame.
    #[must_use]
    pub fn to_frame(&self) -> Vec<u8> {
        encode_handshake_frame(kind::REFUSE, &codec::encode(self).unwrap_or_default())
    }

    /// Decodes a refusal that arrived unencrypted, and so may be forged. Reasons that could make this node act, such as
    /// `DeadIdentity`, are replaced by `Unclear`.
    pub(super) fn from_unencrypted(frame: Frame<'_>) -> Self {
        match codec::decode(frame.payload) {
            Ok(
                refusal @ (Self::NotRondache
                | Self::NoCommonVersion { .. }
                | Self::WrongSecret { .. }
                | Self::NoSecret
                | Self::PasswordWithoutSecret),
            ) => refusal,
            _ => Self::Unclear,
        }
    }
}

/// How a handshake failed.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum HelloError {
    /// The peer refuses this node.
    #[error("the peer refused this node: {0}")]
    Refused(Refusal),
    /// This node refuses the peer. Send [`Refusal::to_frame`], then close the connection.
    #[error("the peer is refused: {0}")]
    Refusing(Refusal),
    /// The cryptography failed, most likely because the system provides no randomness.
    #[error("the handshake failed: {0}")]
    Cryptography(#[from] snow::Error),
}
