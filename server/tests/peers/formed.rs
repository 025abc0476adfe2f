//! Clusters that form themselves: whole nodes in this process, on free ports.

use std::{
    thread,
    time::{Duration, Instant},
};

use rondache_peers::routing::Route;
use rondache_protocol::slot::{SLOTS, slot_of};
use rondache_server::{Node, RunningNode, Settings};
use rondache_test_kit::wire::Wire;

use super::support::settings;

/// A timeout that is long enough for a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Nodes that have formed a cluster.
pub(crate) struct FormedCluster {
    pub(crate) nodes: Vec<RunningNode>,
}

impl FormedCluster {
    /// A single node.
    pub(crate) fn start_single_node(change: impl Fn(&mut Settings)) -> Self {
        Self::start_without_waiting(1, change)
    }

    /// Starts nodes with one replica per slot, and waits until every slot has its replica and no slot is moving.
    pub(crate) fn start(count: usize, change: impl Fn(&mut Settings)) -> Self {
        let formed = Self::start_without_waiting(count, change);
        formed.wait_until("every node owns slots, and every slot has a replica", |formed| {
            let slots = || 0..SLOTS;
            let owns = |at| slots().filter(|slot| formed.owner(*slot) == Some(at)).count();
            let fair = usize::from(SLOTS) / count;
            let statuses = || formed.nodes.iter().map(|running| running.node().cluster_status());
            statuses().all(|status| status.is_settled && status.live_members as usize == count)
                && (0..count).all(|at| owns(at) * 2 > fair)
                && slots().all(|slot| formed.owner(slot).is_some() && formed.replica(slot).is_some())
        });
        formed
    }

    fn start_without_waiting(count: usize, change: impl Fn(&mut Settings)) -> Self {
        let mut formed = Self { nodes: Vec::new() };
        (0..count).for_each(|_| formed.add_node(&change));
        formed
    }

    /// Starts one more node, which joins the others.
    pub(crate) fn add_node(&mut self, change: impl Fn(&mut Settings)) {
        let mut settings = settings();
        // With a secret the connections between nodes are encrypted. Tests with real processes use unencrypted ones.
        settings.cluster.secret = "the secret of nodes in tests".to_owned();
        if let Some(first) = self.nodes.first() {
            let bus = first.node().settings.load().cluster.bus_listen[0].port();
            settings.cluster.join = vec![format!("{}@{bus}", first.addr())];
        }
        change(&mut settings);
        self.nodes.push(Node::start(settings).expect("loopback has ports"));
    }

    /// Polls for a condition that has no event to wait on, such as an agreement of all nodes.
    pub(crate) fn wait_until(&self, what: &str, is_so: impl Fn(&Self) -> bool) {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while !is_so(self) {
            assert!(Instant::now() < deadline, "not in time: {what}; {}", self.describe_slot_counts());
            thread::sleep(Duration::from_millis(5));
        }
    }

    /// The number of slots that each node owns and replicates.
    fn describe_slot_counts(&self) -> String {
        let slots = || 0..SLOTS;
        let shares = self.nodes.iter().map(|node| {
            let routing = &node.node().cluster.routing;
            let count = |is_so: &dyn Fn(u16) -> bool| slots().filter(|slot| is_so(*slot)).count();
            (count(&|slot| routing.is_mine(slot)), count(&|slot| routing.is_replica(slot)), routing.peers().len())
        });
        format!("(owned, copied, peers) {:?}", shares.collect::<Vec<_>>())
    }

    /// The node that executes a slot's commands.
    pub(crate) fn owner(&self, slot: u16) -> Option<usize> {
        self.nodes.iter().position(|node| node.node().cluster.routing.route(slot) == Route::Mine)
    }

    /// The index of a node that is an in-sync replica of the slot.
    pub(crate) fn replica(&self, slot: u16) -> Option<usize> {
        self.nodes.iter().position(|node| node.node().cluster.routing.is_replica(slot))
    }

    /// A key that one node owns and another replicates.
    pub(crate) fn key_with_owner_and_replica(&self, owner: usize, replica: usize) -> String {
        let fits = |key: &String| {
            let slot = slot_of(key.as_bytes());
            self.owner(slot) == Some(owner) && self.replica(slot) == Some(replica)
        };
        (0..100_000).map(|number| format!("key:{number}")).find(fits).expect("such a key is among so many")
    }

    /// A connection to a node's main port.
    pub(crate) fn connect(&self, at: usize) -> Wire {
        Wire::connect(self.nodes[at].addr())
    }

    /// A connection to a node's redirect port.
    pub(crate) fn connect_to_redirect_port(&self, at: usize) -> Wire {
        Wire::connect(self.nodes[at].redirect_addrs()[0])
    }
}

impl Drop for FormedCluster {
    fn drop(&mut self) {
        self.nodes.iter().for_each(RunningNode::shutdown);
    }
}
