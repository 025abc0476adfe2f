//! The faults and changes that scenarios apply to hosts and links.

use std::collections::{BTreeMap, BTreeSet};

use rondache_node::peers::thread::net::JoinedAs;

use super::{Host, World};
use crate::simulation::node::SimNode;

/// The largest number of hosts.
const HOSTS_MAX: usize = 7;
/// With a greater percentage of lost messages any node may be taken for dead.
const HARMLESS_LOSS_MAX: u8 = 5;

impl World {
    /// Adds a host with a node. The first node starts the cluster, and later ones join it.
    pub(super) fn add_host(&mut self) {
        let skew_ms_max = self.options.skew_ms_max;
        let skew_ms = self.random.i64(-skew_ms_max..=skew_ms_max);
        let skews_ms = vec![(self.now_ms, skew_ms)];
        self.hosts.push(Host { node: None, frozen_until_ms: 0, inbox: Vec::new(), skews_ms, disk: Default::default() });
        self.begin(self.hosts.len() - 1);
    }

    /// Starts a node on a host that has none. It has the name of the host's earlier nodes, but a new identity.
    fn begin(&mut self, host: usize) {
        self.switch_to_host(host);
        let now = self.now();
        let mut node = SimNode::new(&self.options, host, now);
        if self.host_by_node.is_empty() {
            node.enter(now, Vec::new(), JoinedAs::Founder);
        }
        self.host_by_node.insert(node.identity, host);
        self.hosts[host].node = Some(node);
        self.hosts[host].inbox.clear();
    }

    /// Ends a node's process, with its wires and its clients' connections. Its disk loses what was not synced.
    pub(super) fn end(&mut self, host: usize) {
        let Some(node) = self.hosts[host].node.take() else { return };
        self.hosts[host].inbox.clear();
        self.hosts[host].frozen_until_ms = 0;
        self.faults.ends += 1;
        self.hosts[host].disk.lose_power();
        if self.faults.faulty.contains(&host) {
            self.faults.killed.insert(node.identity);
            self.faults.killed_ms = self.now_ms;
        }
        self.end_wires_of(&node.identity);
        let now = self.now();
        for client in self.clients.iter_mut().filter(|client| client.host() == Some(host)) {
            client.disconnect(&mut self.history, now);
        }
    }

    /// The hosts whose nodes are members and are not leaving.
    pub(in crate::simulation) fn staying(&self) -> Vec<usize> {
        let stays = |node: &SimNode| node.is_joined && !node.is_leaving;
        (0..self.hosts.len()).filter(|host| self.hosts[*host].node.as_ref().is_some_and(stays)).collect()
    }

    /// The host that executes each slot.
    pub(in crate::simulation) fn executors(&self) -> BTreeMap<u16, usize> {
        let hosts = self.staying().into_iter().flat_map(|host| {
            self.switch_to_host(host);
            let node = self.hosts[host].node.as_ref();
            let executes = move |slot: &u16| node.is_some_and(|node| node.executes(*slot));
            (0..self.options.slots).filter(executes).map(move |slot| (slot, host))
        });
        hosts.collect()
    }

    /// A random host whose node is a member and is not leaving.
    pub(in crate::simulation) fn some_host(&mut self) -> usize {
        let staying = self.staying();
        self.random.choice(staying).expect("scenarios leave some nodes")
    }

    /// Adds a node. Returns `false` if there are too many hosts.
    pub(in crate::simulation) fn join(&mut self) -> bool {
        let has_room = self.hosts.len() < HOSTS_MAX;
        if has_room {
            self.note(&"join");
            self.add_host();
        }
        has_room
    }

    /// Kills a node, even if too few are left for a quorum.
    pub(in crate::simulation) fn kill(&mut self, host: usize) {
        self.note(&("kill", host));
        self.faults.note([host], self.now_ms);
        self.end(host);
    }

    /// Kills a node if the others still have a quorum. Returns whether it did.
    pub(in crate::simulation) fn crash(&mut self, host: usize) -> bool {
        let is_allowed = self.has_spare_node();
        if is_allowed {
            self.kill(host);
        }
        is_allowed
    }

    /// Whether the others would have a quorum without one of the nodes. Nodes that died earlier still count as members.
    pub(in crate::simulation) fn has_spare_node(&self) -> bool {
        let up = self.staying().len();
        up >= 3 && (up - 1) * 2 > self.known()
    }

    /// The largest number of members that any node counts for the quorum.
    fn known(&self) -> usize {
        let nodes = self.hosts.iter().filter_map(|host| host.node.as_ref());
        nodes.map(|node| node.view.counted()).max().unwrap_or(0)
    }

    pub(in crate::simulation) fn restart(&mut self, host: usize) {
        self.note(&("restart", host));
        self.begin(host);
    }

    /// Starts a node on each host that has none.
    pub(in crate::simulation) fn restart_all(&mut self) {
        for host in 0..self.hosts.len() {
            if self.hosts[host].node.is_none() {
                self.restart(host);
            }
        }
    }

    /// Sends SIGTERM to a node, unless fewer than three would stay.
    pub(in crate::simulation) fn leave(&mut self, host: usize) {
        if self.staying().len() > 3 {
            self.terminate(host);
        }
    }

    /// Sends SIGTERM to a node, even if it is the last.
    pub(in crate::simulation) fn terminate(&mut self, host: usize) {
        self.note(&("terminate", host));
        self.hosts[host].node.iter_mut().for_each(SimNode::leave);
    }

    /// Gives the disks to other hosts, as if the nodes got other addresses. No node may be running.
    pub(in crate::simulation) fn swap_disks(&mut self) {
        self.note(&"swap disks");
        let mut disks: Vec<_> = self.hosts.iter().map(|host| host.disk.clone()).collect();
        self.random.shuffle(&mut disks);
        self.hosts.iter_mut().zip(disks).for_each(|(host, disk)| host.disk = disk);
    }

    /// Drops all coordinator messages to a host, until the network heals.
    pub(in crate::simulation) fn leave_unanswered(&mut self, host: usize) {
        self.note(&("unanswered", host));
        self.faults.note(0..self.hosts.len(), self.now_ms);
        self.unanswered = Some(host);
    }

    pub(in crate::simulation) fn freeze(&mut self, host: usize, ms: u64) {
        self.note(&("freeze", host, ms));
        self.faults.note([host], self.now_ms);
        self.faults.freezes_ms.insert(self.now_ms);
        self.hosts[host].frozen_until_ms = self.now_ms + ms;
    }

    /// Sets a host's clock.
    pub(in crate::simulation) fn set_clock(&mut self, host: usize, skew_ms: i64) {
        self.note(&("set clock", host, skew_ms));
        let now_ms = self.now_ms;
        self.hosts[host].skews_ms.push((now_ms, skew_ms));
    }

    pub(in crate::simulation) fn cut_off(&mut self, side: &BTreeSet<usize>, is_one_way: bool) {
        self.note(&("cut off", side, is_one_way));
        let rest: BTreeSet<usize> = (0..self.hosts.len()).filter(|host| !side.contains(host)).collect();
        let nodes_on =
            |hosts: &&BTreeSet<usize>| self.staying().into_iter().filter(|host| hosts.contains(host)).count();
        let smaller = std::cmp::min_by_key(side, &rest, nodes_on);
        self.faults.note(smaller.iter().copied(), self.now_ms);
        self.faults.has_cut = true;
        self.faults.is_split |= self.are_clients_on && !smaller.is_subset(&self.avoided);
        self.network.cut_off(side, self.hosts.len(), is_one_way);
    }

    /// Cuts the connection between two hosts.
    pub(in crate::simulation) fn part(&mut self, left: usize, right: usize) {
        self.note(&("part", left, right));
        if left != right {
            self.network.cut.extend([(left, right), (right, left)]);
        }
    }

    /// Makes some links slow, and all of them lossy and unordered.
    pub(in crate::simulation) fn spoil_links(&mut self, loss_max: u8, slow_ms_max: u64) {
        self.note(&"spoil links");
        if loss_max > HARMLESS_LOSS_MAX {
            self.faults.note(0..self.hosts.len(), self.now_ms);
            self.faults.has_cut = true;
        }
        self.network.loss = self.random.u8(..=loss_max);
        self.network.disorder = self.random.u8(..50);
        for from in 0..self.hosts.len() {
            for to in 0..self.hosts.len() {
                if self.random.u8(..4) == 0 {
                    let ms = self.random.u64(1..slow_ms_max);
                    self.network.slow_ms.insert((from, to), ms);
                }
            }
        }
    }

    /// Ends all faults of the network.
    pub(in crate::simulation) fn heal(&mut self) {
        self.note(&"heal");
        self.network.heal();
        self.unanswered = None;
    }
}
