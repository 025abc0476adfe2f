//! Carries messages and bytes between the hosts.

use rondache_cluster::{
    absence::AddressSurvey, member::MemberInfo, membership::exchange::MemberRecord, simulation::TrafficKind,
};
use rondache_peers::{
    bus::control::Control,
    thread::{net::JoinedAs, seeds::SeedProbeResult},
};
use rondache_protocol::{bus::identity::Identity, time::ComponentTime};

use super::{BlockedWorkers, Event, NodeInput, World};
use crate::clusters::{
    node::{OutgoingMessage, SimNode, bus_addr, host_at},
    wires::{Endpoint, WireEvent, WirePurpose},
};

/// The time limit for a handshake.
const DIAL_DEADLINE_MS: u64 = 1_000;
/// How long a node tries to connect directly before it asks another node to relay, as in `bus/relay.rs`.
const RELAY_FALLBACK_DELAY_MS: u64 = 250;

impl World {
    pub(super) fn schedule_input(
        &mut self,
        time: ComponentTime,
        host: usize,
        node_identity: Option<Identity>,
        what: NodeInput,
    ) {
        self.sent += 1;
        self.queue.insert((time, self.sent), Event { host, node_identity, what });
    }

    /// Sends a control message. Messages between the same two hosts stay in order.
    fn send(&mut self, from: usize, to: usize, node_identity: Option<Identity>, what: NodeInput) {
        let via = self.relay_for(from, to);
        let first_hop = via.map_or(to, |(via, _)| via);
        let passage = match self.lossy.as_mut().filter(|lossy| lossy.is_between((from, to))) {
            Some(lossy) => lossy.control_passage(&mut self.random, (from, to), self.now),
            None => Some(self.now),
        };
        let Some(passage) = passage else { return };

        if let Some(time) = self.network.arrival(&mut self.random, TrafficKind::Control, (from, first_hop), passage) {
            self.schedule_input(time, to, node_identity, what);
        }
    }

    /// Returns a node that can relay between two hosts, if they cannot reach each other.
    fn relay_for(&self, from: usize, to: usize) -> Option<Endpoint> {
        if self.network.is_connected_both_ways(from, to) {
            return None;
        }
        let reaches_both = |via: &usize| {
            self.network.is_connected_both_ways(from, *via) && self.network.is_connected_both_ways(*via, to)
        };
        let via = (0..self.hosts.len()).find(|via| self.is_running(*via) && reaches_both(via))?;
        self.hosts[via].node.as_deref().filter(|node| node.is_joined).map(|node| (via, node.identity))
    }

    pub(super) fn flush_outbox(&mut self, host: usize, node: &mut SimNode) {
        for parcel in std::mem::take(&mut node.outbox) {
            match parcel {
                OutgoingMessage::Datagram(to, payload) => {
                    let to = host_at(&to);
                    let passage = match self.lossy.as_mut().filter(|lossy| lossy.is_between((host, to))) {
                        Some(lossy) => lossy.datagram_passage(&mut self.random, (host, to), self.now),
                        None => Some(self.now),
                    };
                    let Some(passage) = passage else { continue };

                    for time in self.network.datagram_arrivals(&mut self.random, (host, to), passage) {
                        self.schedule_input(time, to, None, NodeInput::Datagram(payload.clone()));
                    }
                }
                OutgoingMessage::Control(to, Control::Coordinator(_))
                    if self.host_without_coordinator_messages == Some(self.host_by_node[&to])
                        || self.host_with_stuck_rows == Some(host) => {}
                OutgoingMessage::Control(to, message) => {
                    self.send(host, self.host_by_node[&to], Some(to), NodeInput::Control(node.identity, message));
                }
                OutgoingMessage::Join(info) => self.search_for_cluster(host, node, &info),
                OutgoingMessage::Probe(of) => {
                    let place = self.host_by_node[&of];
                    let is_there = self.hosts[place].node.as_ref().is_some_and(|node| node.identity == of);
                    if !is_there && place != host && self.network.is_connected_both_ways(host, place) {
                        let time = self.now + 2 * self.network.delay_ms(&mut self.random, (host, place));
                        self.schedule_input(time, host, Some(node.identity), NodeInput::Absent(of));
                    }
                }
            }
        }
    }

    /// What a poll of the seeds shows to a host. One name lists all machines that have not vanished.
    fn survey_addresses(&self, host: usize) -> AddressSurvey {
        let listed = || (0..self.hosts.len()).filter(|to| !self.hosts[*to].is_retired);
        let refuses = |to: &usize| {
            *to != host && self.hosts[*to].node.is_none() && self.network.is_connected_both_ways(host, *to)
        };

        AddressSurvey {
            seeds: Some(listed().map(bus_addr).collect()),
            is_one_name: true,
            unused: listed().filter(refuses).map(bus_addr).collect(),
        }
    }

    /// Lets a node ask all hosts once for the cluster, as in `thread/joining.rs`. If it reaches no member, a former
    /// member may start the cluster again. A new node must not found one while most hosts run members. In other cases
    /// it may, but the simulation has only one cluster, so the node goes on waiting.
    fn search_for_cluster(&mut self, host: usize, node: &mut SimNode, me: &MemberInfo) {
        node.on_address_survey(self.survey_addresses(host));

        let mut found = vec![SeedProbeResult::Itself];
        for to in (0..self.hosts.len()).filter(|to| *to != host) {
            match &self.hosts[to].node {
                _ if !self.network.is_connected_both_ways(host, to) => found.push(SeedProbeResult::Silence),
                None => found.push(SeedProbeResult::Nobody),
                Some(other) if !other.is_joined => found.push(SeedProbeResult::SearchingNode(other.identity)),
                Some(_) => self.send(host, to, None, NodeInput::Join(Box::new(me.clone()))),
            }
        }
        if found.len() < self.hosts.len() {
            found.push(SeedProbeResult::Refusal);
        }

        if node.is_joined || !node.founding.should_start_cluster(me.identity, &found) {
            return;
        }
        if !node.was_member {
            if self.active_hosts().len() * 2 > self.hosts.len() {
                self.fail(&format!("host {host} founds a second cluster after {found:?}"));
            }
        } else {
            self.add_to_trace(&("starts the cluster again", host));
            let dead = |info| MemberRecord { info, renewal: 0, dead_for_ms: Some(0) };
            let members = node.saved.members.iter().map(|member| dead(member.info.clone())).collect();
            node.enter_cluster(self.now(), members, JoinedAs::FounderAgain);
        }
    }

    /// Whether a blocked worker would have to handle the input.
    pub(super) fn awaits_worker(&self, node: &SimNode, what: &NodeInput) -> bool {
        let NodeInput::Wire(wire, _) = what else { return false };
        match self.wires.get(*wire).map(|wire| wire.used_for) {
            Some(WirePurpose::Stream(stream, _)) => node.blocked_workers.contains(stream),
            _ => node.blocked_workers == BlockedWorkers::All,
        }
    }

    pub(super) fn handle(&mut self, host: usize, node: &mut SimNode, what: NodeInput) {
        let now = self.now();
        match what {
            NodeInput::Datagram(payload) => node.on_datagram(now, &payload),
            NodeInput::Control(from, message) => node.on_control(now, from, message),
            NodeInput::Join(info) if node.is_joined && joiner_supports_cluster_version(node, &info) => {
                let joiner = info.identity;
                if let Some(members) = node.on_joiner(now, *info) {
                    self.send(host, self.host_by_node[&joiner], Some(joiner), NodeInput::Welcome(members));
                }
            }
            NodeInput::Join(_) => {}
            NodeInput::Welcome(members) => node.enter_cluster(now, members, JoinedAs::Member),
            NodeInput::Absent(of) => node.on_probe_refused(now, of),
            NodeInput::Wire(wire, signal) => self.handle_wire_event(host, node, wire, signal),
        }
    }

    fn handle_wire_event(&mut self, host: usize, node: &mut SimNode, wire: u64, signal: WireEvent) {
        let now = self.now();
        match signal {
            WireEvent::Accept(used_for, from) => self.accept(host, node, wire, used_for, from),
            WireEvent::Opened => {
                if let Some(open) = self.wires.get_mut(wire) {
                    open.is_open = true;
                    node.on_link_open(wire);
                }
            }
            WireEvent::TimedOut => {
                if self.wires.get(wire).is_some_and(|wire| !wire.is_open) {
                    self.break_wire(wire);
                }
            }
            WireEvent::Broken => {
                node.on_stream_broken(now, wire);
                node.on_link_broken(now, wire);
            }
            // Bytes that were on their way when the wire broke are lost.
            WireEvent::Bytes(_) if self.wires.get(wire).is_none() => {}
            WireEvent::Bytes(bytes) => {
                let answer = node.on_stream_bytes(wire, &bytes);
                let answer = answer.or_else(|| node.on_link_bytes(now, wire, &bytes)).unwrap_or_default();
                self.send_bytes(wire, &node.identity, answer);
            }
        }
    }

    /// Accepts a connection if it comes from a live member. The real check is in `bus/listener.rs`.
    fn accept(&mut self, host: usize, node: &mut SimNode, wire: u64, used_for: WirePurpose, from: Identity) {
        let Some(dialled) = self.wires.get(wire) else { return };
        if !node.view.is_alive(&from) {
            return self.break_wire(wire);
        }

        let (dialler, node_identity) = dialled.ends[0];
        let time = self.now + self.network.delay_ms(&mut self.random, (host, dialler));
        self.schedule_input(time, dialler, Some(node_identity), NodeInput::Wire(wire, WireEvent::Opened));

        match used_for {
            WirePurpose::Forward => node.accept_link(dialler, wire),
            WirePurpose::Stream(stream, session) => {
                let hello = node.accept_stream(wire, from, (stream, session));
                self.send_bytes(wire, &node.identity, hello);
            }
        }
    }

    /// Opens the simulated connections that a node needs for replication and remote requests.
    pub(super) fn dial(&mut self, host: usize, node: &mut SimNode) {
        let now = self.now();
        for dialled in node.streams_to_dial(now) {
            let used_for = WirePurpose::Stream(dialled.stream, dialled.session);
            let wire = self.dial_one(host, node.identity, dialled.to, used_for);
            node.assign_wire_to_stream(dialled.at, wire);
        }
        for (peer, to) in node.links_to_dial(now) {
            let wire = self.dial_one(host, node.identity, to, WirePurpose::Forward);
            node.register_dialled_link(peer, wire);
        }
    }

    fn dial_one(&mut self, from: usize, me: Identity, to: Identity, used_for: WirePurpose) -> u64 {
        let place = self.host_by_node[&to];
        let via = self.relay_for(from, place);
        let wire = self.wires.dial(&mut self.random, [(from, me), (place, to)], via, used_for);

        if via.is_some() || self.network.is_connected_both_ways(from, place) {
            let head_start_ms = if via.is_some() { RELAY_FALLBACK_DELAY_MS } else { 0 };
            let lossy = self.lossy.as_ref().filter(|lossy| lossy.is_between((from, place)));
            let handshake_ms = lossy.map_or(0, |lossy| lossy.handshake_delay_ms(&mut self.random));
            let time = self.now + head_start_ms + handshake_ms + self.network.delay_ms(&mut self.random, (from, place));
            self.schedule_input(time, place, Some(to), NodeInput::Wire(wire, WireEvent::Accept(used_for, me)));
        }

        self.schedule_input(self.now + DIAL_DEADLINE_MS, from, Some(me), NodeInput::Wire(wire, WireEvent::TimedOut));
        wire
    }

    /// Sends the waiting bytes of a node's streams and links.
    pub(super) fn send_frames(&mut self, host: usize, node: &mut SimNode) {
        assert_eq!(bus_addr(host), node.membership.me().addrs.bus);
        let (frames, ended) = node.take_stream_frames();
        let (more, more_ended) = node.take_link_frames();
        for (wire, bytes) in frames.into_iter().chain(more) {
            self.send_bytes(wire, &node.identity, bytes);
        }
        ended.into_iter().chain(more_ended).for_each(|wire| self.break_wire(wire));
    }

    fn send_bytes(&mut self, wire: u64, from: &Identity, mut bytes: Vec<u8>) {
        let bytes_per_s = self.wires.stream_bytes_per_s.get(&self.host_by_node[from]).copied();
        let Some(used) = self.wires.get_mut(wire).filter(|_| !bytes.is_empty()) else { return };
        let side = used.side_of(from);
        let (place, node_identity) = used.ends[1 - side];
        if let Some(lossy) = &self.lossy {
            used.risk_packet(side, lossy, &mut self.random, self.now);
        }
        let arrival = used.arrival(side, &mut bytes, (&self.network, bytes_per_s), &mut self.random, self.now);
        if let Some(time) = arrival {
            self.schedule_input(time, place, Some(node_identity), NodeInput::Wire(wire, WireEvent::Bytes(bytes)));
        }
    }

    /// Breaks a simulated connection. Both ends are notified.
    pub(super) fn break_wire(&mut self, id: u64) {
        let Some(wire) = self.wires.remove(id) else { return };
        for (place, node_identity) in wire.ends {
            self.schedule_input(self.now + 1, place, Some(node_identity), NodeInput::Wire(id, WireEvent::Broken));
        }
    }

    /// Delivers bytes that a now healed partition has held up, and breaks connections that have timed out in one.
    pub(super) fn resume_or_break_stalled_wires(&mut self) {
        let (given_up, goes_on) = self.wires.poll_stalled_wires(&self.network, self.now);
        given_up.into_iter().for_each(|wire| self.break_wire(wire));
        for (wire, side, bytes) in goes_on {
            if let Some((_, from)) = self.wires.get(wire).map(|wire| wire.ends[side]) {
                self.send_bytes(wire, &from, bytes);
            }
        }
    }

    /// Breaks the connections of a node that has ended, except across a partition, where the other end cannot notice
    /// yet.
    pub(super) fn end_wires_of(&mut self, node_identity: &Identity) {
        for id in self.wires.involving_node(node_identity) {
            let Some(wire) = self.wires.get(id) else { continue };
            let was_passed_on = wire.via.is_some_and(|(_, via)| via == *node_identity);
            if was_passed_on || self.network.is_connected_both_ways(wire.ends[0].0, wire.ends[1].0) {
                self.break_wire(id);
            }
        }
    }

    /// Breaks a random open connection between two nodes.
    pub(in crate::clusters) fn break_random_wire(&mut self) {
        if let Some(wire) = self.wires.random_open(&mut self.random) {
            self.add_to_trace(&("break", wire));
            self.break_wire(wire);
        }
    }
}

/// Whether the joining node supports this member's cluster version.
fn joiner_supports_cluster_version(node: &SimNode, joiner: &MemberInfo) -> bool {
    let version = node.node.settings.load().cluster.version;
    version == 0 || rondache_peers::version::check_compatible(version, joiner.protocol).is_ok()
}
