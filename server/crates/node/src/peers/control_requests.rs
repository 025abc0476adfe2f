//! Requests of operators to the cluster layer: to leave the cluster, to forget members, and to kill scripts.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use rondache_cluster::restart::NodeRun;
use rondache_protocol::bus::identity::{ClusterId, NodeId};
use rondache_script::busy::Kind;
use tokio::sync::Notify;

use super::bus::control::ClusterDescription;

/// Requests that wait for the cluster layer.
#[derive(Debug, Default)]
pub struct ControlRequests {
    is_leaving: AtomicBool,
    /// Whether the whole cluster has to stop, and not only this node.
    pub stops_all: AtomicBool,
    /// The node's cluster and its live members. `None`: the node is in no cluster yet.
    pub membership: Mutex<Option<Membership>>,
    /// How many times `/readyz` has said that the node is leaving.
    pub readyz_refusals: AtomicU64,
    /// The error message if the node exits with a failure: it could not hand off its slots, or load its snapshot.
    pub loss: std::sync::OnceLock<String>,
    /// Set if the node has stopped in order to join this other cluster.
    pub winner: std::sync::OnceLock<ClusterDescription>,
    /// SCRIPT KILL and FUNCTION KILL requests that the other members have not received yet. Bound: one of each kind.
    kills: Mutex<Vec<Kind>>,
    has_kills: Notify,
    /// Dead members that are to be forgotten. Bound: the members.
    forgotten: Mutex<Vec<NodeId>>,
    changed: Notify,
}

/// The cluster's id, this node, and the live members. A `NodeRun` identifies one start of a node, by its directory id
/// and generation.
pub(crate) type Membership = (ClusterId, Option<NodeRun>, Vec<NodeRun>);

impl ControlRequests {
    /// Returns the node's cluster and its live members. `None`: the node is in no cluster yet.
    pub fn membership(&self) -> Option<Membership> {
        self.membership.lock().clone()
    }

    /// Requests that the node hands off its slots and stops. Returns `false` if that was requested before.
    pub fn request_leave(&self) -> bool {
        let is_first = !self.is_leaving.swap(true, Ordering::AcqRel);
        self.changed.notify_one();
        is_first
    }

    /// Whether the node was asked to leave.
    #[must_use]
    pub fn is_leaving(&self) -> bool {
        self.is_leaving.load(Ordering::Acquire)
    }

    /// Requests that the other members kill their scripts, or their functions, that run for too long.
    pub fn request_script_kill(&self, kind: Kind) {
        let mut kills = self.kills.lock();
        if !kills.contains(&kind) {
            kills.push(kind);
        }
        self.has_kills.notify_one();
    }

    /// Waits for SCRIPT KILL or FUNCTION KILL requests, and takes them. Only one task may wait.
    pub async fn wait_for_script_kill_requests(&self) -> Vec<Kind> {
        self.has_kills.notified().await;
        std::mem::take(&mut self.kills.lock())
    }

    /// Waits for a request to leave or to forget a member, or for a change of the settings. Only one task may wait.
    pub async fn wait_for_request_or_settings_change(&self) {
        self.changed.notified().await;
    }

    /// Wakes the cluster layer. Call this after a change of a setting that it may use.
    pub fn notify_settings_changed(&self) {
        self.changed.notify_one();
    }

    /// Requests that a dead member is forgotten, so that it no longer counts for the quorum.
    pub fn request_forget(&self, member: NodeId) {
        let mut forgotten = self.forgotten.lock();
        if !forgotten.contains(&member) {
            forgotten.push(member);
        }
        self.changed.notify_one();
    }

    /// Takes the members that were passed to `request_forget`.
    pub fn take_forget_requests(&self) -> Vec<NodeId> {
        std::mem::take(&mut self.forgotten.lock())
    }
}
