//! The faults and changes that scenarios apply to hosts and links.

use std::collections::{BTreeMap, BTreeSet};

use rondache_config::cluster::PartitionPolicy;
use rondache_peers::thread::net::JoinedAs;
use rondache_protocol::{resp::value::Value, time::ComponentTime};

use super::{BlockedWorkers, Host, World};
use crate::clusters::{lossy::LossyHost, node::SimNode, scenarios::SETTLE_TIMEOUT_MS};

/// The largest number of hosts.
const HOSTS_MAX: usize = 7;
/// With a greater percentage of lost messages any node may be taken for dead.
const HARMLESS_LOSS_PERCENT_MAX: u8 = 5;

impl World {
    /// Adds a host with a node. The first node starts the cluster, and later ones join it.
    pub(in crate::clusters) fn add_host(&mut self) {
        let skew_ms_max = self.options.skew_ms_max;
        let skew_ms = self.random.i64(-skew_ms_max..=skew_ms_max);
        let skews_ms = vec![(self.now, skew_ms)];
        self.hosts.push(Host { skews_ms, ..Host::default() });
        self.cut_off_retired_hosts();
        self.start_node(self.hosts.len() - 1);
    }

    /// Starts a node on a host that has none. It has the name of the host's earlier nodes, but a new identity.
    fn start_node(&mut self, host: usize) {
        self.switch_to_host(host);
        let now = self.now();
        let mut node = SimNode::new(&self.options, host, now);
        if self.host_by_node.is_empty() {
            node.enter_cluster(now, Vec::new(), JoinedAs::Founder);
        }
        if self.options.has_subscribers {
            node.subscribe_to_expired_keys();
        }
        self.host_by_node.insert(node.identity, host);
        self.hosts[host].node = Some(Box::new(node));
        self.hosts[host].inbox.clear();
    }

    /// Ends a node's process, and breaks its connections to nodes and clients. Its disk loses what was not synced.
    pub(super) fn end_node_process(&mut self, host: usize) {
        let Some(node) = self.hosts[host].node.take() else { return };

        self.hosts[host].inbox.clear();
        self.hosts[host].frozen_until = ComponentTime::ZERO;
        self.history.end_absence(host, self.now);
        self.faults.ends += 1;
        self.ledger.note_node_end(&node);
        self.hosts[host].disk.lose_power();

        if self.faults.faulty.contains(&host) {
            self.faults.killed.insert(node.identity);
            self.faults.killed_at = self.now;
        } else if self.faults.is_cut_in_halves && self.options.policy == PartitionPolicy::Available {
            // Its successor may give the other half the quorum. Slots without a holder there stay empty: row 4 of the
            // guarantees.
            self.faults.faulty.insert(host);
        }

        self.end_wires_of(&node.identity);
        let now = self.now();
        for client in self.clients.iter_mut().filter(|client| client.host() == Some(host)) {
            client.disconnect(&mut self.history, now);
        }
    }

    /// The hosts whose nodes are members and are not leaving.
    pub(in crate::clusters) fn active_hosts(&self) -> Vec<usize> {
        let stays = |node: &SimNode| node.is_joined && !node.is_leaving;
        (0..self.hosts.len()).filter(|host| self.hosts[*host].node.as_deref().is_some_and(stays)).collect()
    }

    /// The host that executes each slot.
    pub(in crate::clusters) fn serving_host_by_slot(&self) -> BTreeMap<u16, usize> {
        let hosts = self.active_hosts().into_iter().flat_map(|host| {
            self.switch_to_host(host);
            let node = self.hosts[host].node.as_ref();
            let executes = move |slot: &u16| node.is_some_and(|node| node.serves_slot(*slot));
            (0..self.options.slots).filter(executes).map(move |slot| (slot, host))
        });
        hosts.collect()
    }

    /// A random host whose node is a member and is not leaving.
    pub(in crate::clusters) fn random_active_host(&mut self) -> usize {
        let staying = self.active_hosts();
        self.random.choice(staying).expect("scenarios leave some nodes")
    }

    /// Adds a node. Returns `false` if there are too many hosts.
    pub(in crate::clusters) fn try_add_node(&mut self) -> bool {
        let has_room = self.hosts.len() < HOSTS_MAX;
        if has_room {
            self.add_to_trace(&"join");
            self.add_host();
        }
        has_room
    }

    /// Kills a node, even if too few are left for a quorum.
    pub(in crate::clusters) fn kill(&mut self, host: usize) {
        self.add_to_trace(&("kill", host));
        self.faults.mark_faulty([host], self.now);
        self.end_node_process(host);
    }

    /// Kills a node if the others still have a quorum. Returns whether it did.
    pub(in crate::clusters) fn kill_if_quorum_remains(&mut self, host: usize) -> bool {
        let is_allowed = self.can_lose_one_node();
        if is_allowed {
            self.kill(host);
        }
        is_allowed
    }

    /// Whether the remaining nodes would keep a quorum if one node died. Nodes that died earlier still count as
    /// members.
    pub(in crate::clusters) fn can_lose_one_node(&self) -> bool {
        let up = self.active_hosts().len();
        up >= 3 && (up - 1) * 2 > self.largest_quorum_population()
    }

    /// The largest number of members that any node counts for the quorum.
    fn largest_quorum_population(&self) -> usize {
        let nodes = self.hosts.iter().filter_map(|host| host.node.as_ref());
        nodes.map(|node| node.view.quorum_population()).max().unwrap_or(0)
    }

    pub(in crate::clusters) fn restart(&mut self, host: usize) {
        self.add_to_trace(&("restart", host));
        self.start_node(host);
    }

    /// Starts a node on each host that has none.
    pub(in crate::clusters) fn restart_all(&mut self) {
        for host in 0..self.hosts.len() {
            if self.hosts[host].node.is_none() && !self.hosts[host].is_retired {
                self.restart(host);
            }
        }
    }

    /// Sends SIGTERM to a node, unless fewer than three would stay.
    pub(in crate::clusters) fn terminate_if_enough_remain(&mut self, host: usize) {
        if self.active_hosts().len() > 3 {
            self.terminate(host);
        }
    }

    /// Sends SIGTERM to a node, even if it is the last.
    pub(in crate::clusters) fn terminate(&mut self, host: usize) {
        self.add_to_trace(&("terminate", host));
        self.hosts[host].node.iter_mut().for_each(|node| node.leave());
    }

    /// Sends SIGTERM to a node, and runs until it has ended.
    pub(in crate::clusters) fn stop_and_wait(&mut self, host: usize) {
        self.terminate(host);
        self.run_while(SETTLE_TIMEOUT_MS, |world| world.hosts[host].node.is_some());
        if self.hosts[host].node.is_some() {
            self.fail("a node does not stop");
        }
    }

    /// Lets a machine vanish for good. Its address refuses no connection.
    pub(in crate::clusters) fn retire(&mut self, host: usize) {
        self.hosts[host].is_retired = true;
        self.cut_off_retired_hosts();
        self.kill(host);
    }

    fn cut_off_retired_hosts(&mut self) {
        for host in (0..self.hosts.len()).filter(|host| self.hosts[*host].is_retired) {
            self.network.cut_off(&BTreeSet::from([host]), self.hosts.len(), false);
        }
    }

    /// Lets these hosts stop again and again, in the same rhythm, until the faults end.
    pub(in crate::clusters) fn slow_down(&mut self, hosts: impl IntoIterator<Item = usize>) {
        let stop_ms = self.random.u64(500..1_000);
        let run_ms = self.random.u64(30..100);
        for host in hosts {
            self.hosts[host].stop_and_run_ms = Some((stop_ms, run_ms));
            self.freeze(host, stop_ms);
        }
    }

    /// Limits the replication streams from a host to a part of what its clients write, until the faults end.
    pub(in crate::clusters) fn thin_out_streams_of(&mut self, host: usize) {
        let bytes_per_s = self.random.u64(100..1_500);
        self.add_to_trace(&("thin out", host, bytes_per_s));
        self.faults.mark_faulty([host], self.now);
        self.faults.has_thin_links = true;
        self.wires.stream_bytes_per_s.insert(host, bytes_per_s);
    }

    /// Runs a command on the data of a host's node.
    pub(in crate::clusters) fn run_at_host(&self, host: usize, line: &str) -> Value {
        self.switch_to_host(host);
        self.hosts[host].node.as_ref().expect("a running node").run_now(0, line)
    }

    /// The sum of all losses that the nodes have reported.
    pub(in crate::clusters) fn reported_losses(&self) -> u64 {
        self.nodes().flat_map(|(_, node)| node.node.cluster.problems.losses().by_kind()).map(|(_, count)| count).sum()
    }

    /// Gives the disks to other hosts, as if the nodes got other addresses. No node may be running.
    pub(in crate::clusters) fn shuffle_disks(&mut self) {
        self.add_to_trace(&"swap disks");
        let mut disks: Vec<_> = self.hosts.iter().map(|host| host.disk.clone()).collect();
        self.random.shuffle(&mut disks);
        self.hosts.iter_mut().zip(disks).for_each(|(host, disk)| host.disk = disk);
    }

    /// Drops all coordinator messages to a host, until the network heals.
    pub(in crate::clusters) fn drop_coordinator_messages_to(&mut self, host: usize) {
        self.add_to_trace(&("unanswered", host));
        self.faults.mark_faulty(0..self.hosts.len(), self.now);
        self.host_without_coordinator_messages = Some(host);
    }

    pub(in crate::clusters) fn freeze(&mut self, host: usize, ms: u64) {
        self.add_to_trace(&("freeze", host, ms));
        self.faults.mark_faulty([host], self.now);
        self.faults.freezes.insert(self.now);
        self.hosts[host].frozen_until = self.now + ms;
        self.history.note_absence(host, self.now..self.now + ms);
    }

    /// Blocks workers of a host's node until the faults end. Its other threads go on.
    pub(in crate::clusters) fn block_workers(&mut self, host: usize, workers: BlockedWorkers) {
        self.add_to_trace(&("block", host, workers));
        self.faults.mark_faulty([host], self.now);
        self.faults.blocked_at = Some(self.now);
        self.hosts[host].node.iter_mut().for_each(|node| node.blocked_workers = workers);
    }

    /// Lets a host lose packets until the faults end in `ms`. At times it is then cut off, together with its clients.
    pub(in crate::clusters) fn make_lossy(&mut self, host: usize, ms: u64) {
        let lossy = LossyHost::new(host, self.now + ms, &mut self.random);
        self.add_to_trace(&("lose packets", &lossy));
        self.lossy = Some(lossy);

        self.faults.mark_faulty([host], self.now);
        self.faults.has_cut = true;
        self.faults.is_split = true;
    }

    /// Sets a host's clock.
    pub(in crate::clusters) fn set_clock_skew(&mut self, host: usize, skew_ms: i64) {
        self.add_to_trace(&("set clock", host, skew_ms));
        let now = self.now;
        self.hosts[host].skews_ms.push((now, skew_ms));
    }

    pub(in crate::clusters) fn cut_off(&mut self, side: &BTreeSet<usize>, is_one_way: bool) {
        self.add_to_trace(&("cut off", side, is_one_way));
        let rest: BTreeSet<usize> = (0..self.hosts.len()).filter(|host| !side.contains(host)).collect();
        let nodes_on =
            |hosts: &&BTreeSet<usize>| self.active_hosts().into_iter().filter(|host| hosts.contains(host)).count();
        let smaller = std::cmp::min_by_key(side, &rest, nodes_on);
        self.faults.is_cut_in_halves |= nodes_on(&side) == nodes_on(&&rest);
        self.faults.mark_faulty(smaller.iter().copied(), self.now);
        self.faults.has_cut = true;
        self.faults.is_split |= self.are_clients_on && !smaller.is_subset(&self.hosts_without_clients);
        self.network.cut_off(side, self.hosts.len(), is_one_way);
    }

    /// Cuts the connection between two hosts.
    pub(in crate::clusters) fn cut_link(&mut self, left: usize, right: usize) {
        self.add_to_trace(&("part", left, right));
        if left != right {
            self.network.cut.extend([(left, right), (right, left)]);
        }
    }

    /// Makes some links slow, and all of them lossy and unordered.
    pub(in crate::clusters) fn degrade_links(&mut self, loss_max: u8, slow_ms_max: u64) {
        self.add_to_trace(&"spoil links");
        if loss_max > HARMLESS_LOSS_PERCENT_MAX {
            self.faults.mark_faulty(0..self.hosts.len(), self.now);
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

    /// Ends all faults of the network, and lets slow hosts and blocked workers run again.
    pub(in crate::clusters) fn heal(&mut self) {
        self.add_to_trace(&"heal");
        self.network.heal();
        self.lossy = None;
        for node in self.hosts.iter_mut().filter_map(|host| host.node.as_mut()) {
            node.blocked_workers = BlockedWorkers::None;
        }
        self.faults.is_cut_in_halves = false;
        self.cut_off_retired_hosts();

        // Bytes that are queued on a thin link have their times of arrival already, so let them be sent anew.
        let thin = std::mem::take(&mut self.wires.stream_bytes_per_s);
        self.wires.streams_from(|host| thin.contains_key(&host)).into_iter().for_each(|wire| self.break_wire(wire));
        self.hosts.iter_mut().for_each(|host| host.stop_and_run_ms = None);
        self.host_without_coordinator_messages = None;
        self.host_with_stuck_rows = None;
    }
}
