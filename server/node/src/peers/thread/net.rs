//! The part of the cluster thread that other threads use.

use std::{sync::Arc, time::Duration};

use rondache_cluster::member::{MemberInfo, View};
use rondache_protocol::bus::{
    hello::{HelloError, Refusal},
    identity::NodeId,
};
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::JoinSet,
    time::timeout,
};

use crate::peers::bus::{
    control::{Answer, Introduction, Outdated, Question},
    credentials::{ClusterFacts, Credentials},
    dial::{DialError, ask},
    links::ControlLinks,
};

/// How many members are asked whether this node is still a member.
const WITNESSES: usize = 3;
/// Limit for their answers.
const WITNESS_DEADLINE: Duration = Duration::from_millis(500);

/// Commands to the driver.
pub(super) enum Command {
    Change(Box<dyn FnOnce(&mut MemberInfo) + Send>),
    Forget(NodeId),
    Depart(oneshot::Sender<()>),
}

/// A step of a merge of two clusters.
#[derive(Debug)]
pub enum Merge {
    /// This node's cluster has to yield to that one.
    Yield(Introduction),
    /// A node of a cluster that yields to this one sends its changes, and waits for the answer.
    Outdate(Outdated, oneshot::Sender<Answer>),
}

/// How the other members currently see this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// There are no other members.
    Alone,
    /// At least one member sees it as alive, and no member that replied in time sees it as dead.
    Member,
    /// A member sees it as dead: others may have taken over its slots.
    Dead,
    /// No member replies: this node may be cut off, or all others are gone.
    Unknown,
}

/// The cluster that the node is in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Joined {
    /// The cluster's id and hash seed.
    pub facts: ClusterFacts,
    /// How the node got into it.
    pub role: JoinedAs,
}

/// How a node got into its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinedAs {
    /// It joined other members.
    Member,
    /// It started the cluster.
    Founder,
    /// It started a cluster again, because no other member could be reached.
    FounderAgain,
}

/// The cluster, as other threads use it. Cheap to clone.
#[derive(Clone)]
pub struct ClusterNet {
    /// The latest view.
    pub view: watch::Receiver<Arc<View>>,
    /// The cluster, once the node has joined or started one.
    pub joined: watch::Receiver<Option<Joined>>,
    /// Sends control messages.
    pub links: ControlLinks,
    /// This node's credentials, to open connections with.
    pub credentials: Arc<Credentials>,
    pub(super) commands: mpsc::Sender<Command>,
}

impl std::fmt::Debug for ClusterNet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClusterNet").field("credentials", &self.credentials).finish_non_exhaustive()
    }
}

impl ClusterNet {
    /// The latest view.
    #[must_use]
    pub fn view(&self) -> Arc<View> {
        self.view.borrow().clone()
    }

    /// Changes this node's own info (weight, addresses, whether it is leaving …) and sends it to the others.
    pub async fn change(&self, change: impl FnOnce(&mut MemberInfo) + Send + 'static) {
        // Fails only when the thread has ended because the node shuts down.
        let _ = self.commands.send(Command::Change(Box::new(change))).await;
    }

    /// Stops counting a dead member, here and at the other members.
    pub async fn forget(&self, member: NodeId) {
        let _ = self.commands.send(Command::Forget(member)).await;
    }

    /// Leaves the cluster, after the node has handed over its slots. Returns once the others have been notified. From
    /// then on the node ignores their messages.
    pub async fn depart(&self) {
        let (sender, told) = oneshot::channel();
        if self.commands.send(Command::Depart(sender)).await.is_ok() {
            let _ = told.await;
        }
    }

    /// Asks other members whether this node is still a member. The frozen-node guard needs to know. Takes at most 0.5
    /// s. Can be used on any thread with a runtime.
    pub async fn confirm_membership(&self) -> Standing {
        let me = self.credentials.identity();
        let others: Vec<_> = {
            let view = self.view();
            let others = view.live().filter(|member| member.info.identity != me);
            others.map(|member| (member.info.addrs.bus, member.info.identity)).collect()
        };
        if others.is_empty() {
            return Standing::Alone;
        }
        let mut asked = JoinSet::new();
        for (addr, who) in fastrand::choose_multiple(others, WITNESSES) {
            let credentials = self.credentials.clone();
            asked.spawn(async move { ask(addr, &credentials, Some(who), &Question::IsAlive(me)).await });
        }
        let mut standing = Standing::Unknown;
        let gathered = timeout(WITNESS_DEADLINE, async {
            while let Some(answered) = asked.join_next().await {
                match answered {
                    Ok(Ok((_, Answer::IsAlive(true)))) => standing = Standing::Member,
                    Ok(Ok((_, Answer::IsAlive(false))))
                    | Ok(Err(DialError::Hello(HelloError::Refused(Refusal::DeadIdentity)))) => return true,
                    _ => {}
                }
            }
            false
        });
        if gathered.await.unwrap_or(false) { Standing::Dead } else { standing }
    }
}
