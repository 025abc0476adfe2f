//! The handshake that opens every connection between nodes, as state machines without I/O.
//!
//! ```text
//! accepter                                                                dialer
//!   Greeting: magic, versions, ephemeral key ─────────────────────────────►
//!   ◄── Hello: ephemeral key, {version, purpose, cluster, identity}  (or Refuse)
//!   Answer: {cluster, identity} or {refusal} ─────────────────────────────►
//! ```
//! Parts in braces are encrypted. The cryptography is Noise's pattern NNpsk2 with the accepter as its initiator.
//! Its pre-shared key is derived from the cluster's secret ([`ClusterKey`]). This gives three properties:
//! - Each side proves to the other that it knows the secret. A proof cannot be replayed, and no message can be changed.
//! - The dialer proves it first. Connecting to a node, or listening on the network, yields nothing for an offline
//!   attack on the secret.
//! - The connection's keys come from ephemeral keys. A secret that leaks later does not decrypt recorded traffic.
//!
//! A cluster without a secret stays on one machine. Its handshake is the same, and what follows is not encrypted.
//!
//! **Padding.** Hello and Answer each fill a packet of the largest size. So a path that loses large packets, because
//! its MTU is wrong, fails in the handshake, and not in the middle of the data.
//!
//! **Versions.** The magic and the range of versions come first in `Greeting`, and must never move.

mod accept;
mod dial;
mod refusal;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};
use snow::{Builder, HandshakeState};

pub use self::{
    accept::{Accepter, PendingAdmission},
    dial::{Dialer, DialerAwaitingAnswer},
    refusal::{HelloError, Refusal},
};
use super::{
    frame,
    identity::{ClusterId, Identity},
    record::RecordCipher,
    secret::ClusterKey,
};

/// The first bytes of a handshake.
pub const MAGIC: [u8; 8] = *b"RONDACHE";

/// The oldest and the newest cluster version that this build supports. CONTRIBUTING.md says when they change.
pub const VERSIONS: (u16, u16) = (3, 3);

/// The longest payload of a handshake frame.
pub const HELLO_LEN_MAX: usize = 10 * 1024;

/// The bytes of padding in Hello and Answer: enough to fill a jumbo frame, so that a wrong MTU fails the handshake.
const PADDING_LEN: usize = 9000;

/// The longest name of a cluster, a node or a zone, in bytes.
pub const NAME_LEN_MAX: usize = 64;

/// The name of the protocol in Noise's notation. AES-256-GCM is the fastest cipher on CPUs with AES instructions.
const NOISE_PROTOCOL_NAME: &str = "Noise_NNpsk2_25519_AESGCM_SHA256";
/// The handshake message that mixes in the pre-shared key: the 2 in `NNpsk2`.
const PSK_POSITION: u8 = 2;

/// The kinds of handshake frames.
mod kind {
    pub(super) const GREETING: u8 = 1;
    pub(super) const HELLO: u8 = 2;
    pub(super) const ANSWER: u8 = 3;
    pub(super) const REFUSE: u8 = 4;
}

/// The purpose of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Purpose {
    /// One question and its answer, such as "may I join?" or "are you alive?". Only for this purpose may the two nodes
    /// be in different clusters.
    Ask,
    /// Control messages from the connecting node to the accepting one.
    Control,
    /// Requests for slots that the accepter owns, and their replies.
    Forward,
    /// A stream of effects from an owner, which dials, to a replica. The replica's first frame contains the position up
    /// to which it has applied the stream.
    Replicate {
        /// The stream's number among the owner's streams.
        stream: u16,
        /// The owner's number of streams.
        streams: u16,
        /// A random id, new whenever the owner starts the stream from the beginning.
        session: u64,
        /// The position in the stream of the oldest frame that the owner can still send.
        first: u64,
    },
    /// A tunnel to a member that the dialer cannot reach. The accepter connects to that member and relays the bytes.
    Relay {
        /// The member.
        to: Identity,
    },
}

/// This node, as it introduces itself in a handshake.
#[derive(Clone, Debug)]
pub struct LocalCredentials {
    /// The node's identity.
    pub identity: Identity,
    /// The cluster that the node is a member of, if any.
    pub cluster: Option<ClusterId>,
    /// The range of cluster versions that the node accepts: from its cluster's current one to the newest in
    /// [`VERSIONS`].
    pub versions: (u16, u16),
    /// The key that proves the node's membership.
    pub key: ClusterKey,
}

/// The node at the other end. It has proven that it knows the cluster's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The peer's identity.
    pub identity: Identity,
    /// The cluster that the peer is a member of, if any.
    pub cluster: Option<ClusterId>,
    /// The highest cluster version that both sides speak.
    pub version: u16,
    /// The purpose of the connection.
    pub purpose: Purpose,
}

/// The dialer's encrypted message.
#[derive(Debug, Serialize, Deserialize)]
struct HelloBody {
    version: u16,
    purpose: Purpose,
    cluster: Option<ClusterId>,
    from: Identity,
    padding: String,
}

/// The accepter's encrypted message, if it does not refuse.
#[derive(Debug, Serialize, Deserialize)]
struct AnswerBody {
    cluster: Option<ClusterId>,
    from: Identity,
    padding: String,
}

fn padding() -> String {
    " ".repeat(PADDING_LEN)
}

/// Checks that both nodes are in the same cluster, if the purpose requires it.
fn check_same_cluster(mine: Option<ClusterId>, theirs: Option<ClusterId>, purpose: Purpose) -> Result<(), Refusal> {
    match (mine, theirs) {
        _ if purpose == Purpose::Ask => Ok(()),
        (Some(mine), Some(theirs)) if mine != theirs => Err(Refusal::OtherClusterId { mine }),
        (Some(_), Some(_)) => Ok(()),
        _ => Err(Refusal::NoCluster),
    }
}

/// Creates the Noise state for either side. `opening`, the magic and versions that are sent in clear, becomes Noise's
/// prologue, so tampering with it fails the handshake.
fn start_noise_handshake(key: &ClusterKey, opening: &[u8], is_accepter: bool) -> Result<HandshakeState, snow::Error> {
    let builder = Builder::new(NOISE_PROTOCOL_NAME.parse()?).psk(PSK_POSITION, key.bytes())?.prologue(opening)?;
    if is_accepter { builder.build_initiator() } else { builder.build_responder() }
}

/// The cipher for the traffic after the handshake. `None` if the cluster has no secret, and so does not encrypt.
fn cipher_if_secret(noise: snow::TransportState, key: &ClusterKey) -> Option<RecordCipher> {
    key.has_secret().then(|| RecordCipher::new(noise))
}

fn encode_handshake_frame(kind: u8, payload: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    // Handshake messages are short, so the length limit cannot be reached.
    let _ = frame::encode(&mut out, kind, 0, payload, HELLO_LEN_MAX);
    out
}
