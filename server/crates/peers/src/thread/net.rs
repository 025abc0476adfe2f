//! The part of the cluster thread that other threads use.

use std::sync::Arc;

use rondache_cluster::{
    absence::AddressSurvey,
    member::{MemberInfo, View},
};
use rondache_protocol::bus::identity::NodeId;
use tokio::sync::{mpsc, oneshot, watch};

use crate::bus::{
    control::{Answer, ClusterDescription, OutdatedKeys},
    credentials::{ClusterFacts, Credentials},
    links::ControlLinks,
};

/// Commands to the driver.
pub(super) enum DriverCommand {
    Change(Box<dyn FnOnce(&mut MemberInfo) + Send>),
    Forget(NodeId),
    Depart(oneshot::Sender<()>),
}

/// A step of a merge of two clusters.
#[derive(Debug)]
pub enum ClusterMergeStep {
    /// This node's cluster has to merge into the described cluster.
    Yield(ClusterDescription),
    /// A node whose cluster merges into this one has changed these keys, so their values here are outdated and must be
    /// deleted. That node waits for the answer.
    Outdate(OutdatedKeys, oneshot::Sender<Answer>),
}

/// The cluster that the node is in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JoinedCluster {
    /// The cluster's id and hash seed.
    pub facts: ClusterFacts,
    /// How the node entered the cluster.
    pub role: JoinedAs,
}

/// How a node got into its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinedAs {
    /// The node joined an existing cluster.
    Member,
    /// The node started the cluster.
    Founder,
    /// The node restarted its previous cluster, because no other member could be reached.
    FounderAgain,
}

/// The handle through which other threads read the membership and send commands to the cluster thread. Cheap to clone.
#[derive(Clone)]
pub struct ClusterNet {
    /// The latest view.
    pub view: watch::Receiver<Arc<View>>,
    /// The cluster, once the node has joined or started one.
    pub joined: watch::Receiver<Option<JoinedCluster>>,
    /// The result of the latest poll of the seeds and the former members.
    pub addresses: watch::Receiver<AddressSurvey>,
    /// Sends control messages.
    pub links: ControlLinks,
    /// This node's credentials, to open connections with.
    pub credentials: Arc<Credentials>,
    pub(super) commands: mpsc::Sender<DriverCommand>,
}

impl std::fmt::Debug for ClusterNet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClusterNet").field("credentials", &self.credentials).finish_non_exhaustive()
    }
}

impl ClusterNet {
    /// The latest view.
    pub fn view(&self) -> Arc<View> {
        self.view.borrow().clone()
    }

    /// Changes this node's own info (weight, addresses, whether it is leaving …) and sends it to the others.
    pub async fn update_own_info(&self, change: impl FnOnce(&mut MemberInfo) + Send + 'static) {
        // Fails only when the thread has ended because the node shuts down.
        let _ = self.commands.send(DriverCommand::Change(Box::new(change))).await;
    }

    /// Removes a dead member from the quorum count, here and at the other members.
    pub async fn forget(&self, member: NodeId) {
        let _ = self.commands.send(DriverCommand::Forget(member)).await;
    }

    /// Leaves the cluster, after the node has handed over its slots. Returns once the others have been notified. From
    /// then on the node ignores their messages.
    pub async fn depart(&self) {
        let (sender, told) = oneshot::channel();
        if self.commands.send(DriverCommand::Depart(sender)).await.is_ok() {
            let _ = told.await;
        }
    }
}
