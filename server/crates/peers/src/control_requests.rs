//! Requests of operators to the cluster layer: to leave the cluster, to forget members, and to kill scripts.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use rondache_cluster::restart::NodeRun;
use rondache_protocol::bus::identity::{ClusterId, NodeId};
use rondache_request::busy::Kind;
use tokio::sync::Notify;

use super::bus::control::ClusterDescription;

/// Requests that wait for the cluster layer.
#[derive(Debug, Default)]
pub struct ControlRequests {
    is_leaving: AtomicBool,
    /// Whether the whole cluster has to stop, and not only this node.
    stops_all: AtomicBool,
    /// The node's cluster and its live members. `None`: the node is in no cluster yet.
    membership: Mutex<Option<Membership>>,
    /// How many times `/readyz` has said that the node is leaving.
    readyz_refusals: AtomicU64,
    /// The error message if the node exits with a failure: it could not hand off its slots, or load its snapshot.
    loss: std::sync::OnceLock<String>,
    /// Set if the node has stopped in order to join this other cluster.
    winner: std::sync::OnceLock<ClusterDescription>,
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
    #[inline]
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

    /// Records the cluster that the node has joined or founded.
    pub fn enter_cluster(&self, id: ClusterId, me: Option<NodeRun>) {
        *self.membership.lock() = Some((id, me, Vec::new()));
    }

    /// Records this node's run and the live members, if the node is in a cluster.
    pub fn update_members(&self, run: Option<NodeRun>, live: Vec<NodeRun>) {
        if let Some((_, me, members)) = &mut *self.membership.lock() {
            *me = run;
            *members = live;
        }
    }

    /// Makes this node's stop a stop of the whole cluster.
    pub fn stop_all(&self) {
        self.stops_all.store(true, Ordering::Relaxed);
    }

    /// Whether the whole cluster has to stop, and not only this node.
    pub fn stops_all(&self) -> bool {
        self.stops_all.load(Ordering::Relaxed)
    }

    /// Counts a reply of `/readyz` that the node is leaving.
    pub fn count_readyz_refusal(&self) {
        self.readyz_refusals.fetch_add(1, Ordering::Relaxed);
    }

    /// How many times `/readyz` has said that the node is leaving.
    pub fn readyz_refusals(&self) -> u64 {
        self.readyz_refusals.load(Ordering::Relaxed)
    }

    /// Makes the node exit with a failure. The first message counts.
    pub fn record_loss(&self, message: String) {
        self.loss.get_or_init(|| message);
    }

    /// The error message, if the node exits with a failure.
    pub fn loss(&self) -> Option<&str> {
        self.loss.get().map(String::as_str)
    }

    /// Records the cluster that the node joins after its stop. The first one counts.
    pub fn record_winner(&self, winner: ClusterDescription) {
        self.winner.get_or_init(|| winner);
    }

    /// The other cluster, if the node has stopped in order to join it.
    pub fn winner(&self) -> Option<&ClusterDescription> {
        self.winner.get()
    }
}
