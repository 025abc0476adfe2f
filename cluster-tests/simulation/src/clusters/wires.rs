//! Connections between simulated nodes. Like TCP connections, they deliver everything in order, or break. Bytes that
//! are sent during a cut are delivered after it, unless the sender gives up before.

use std::collections::{BTreeMap, VecDeque};

use rondache_cluster::simulation::Network;
use rondache_protocol::{bus::identity::Identity, time::ComponentTime};

use super::lossy::{LossyHost, TCP_TIMEOUT_MS};

/// The purpose of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WirePurpose {
    /// A replication stream: its number and its session.
    Stream(u16, u64),
    /// A link for remote requests.
    Forward,
}

/// An event at one end of a simulated TCP connection.
#[derive(Clone, Debug)]
pub(super) enum WireEvent {
    /// Another node connects.
    Accept(WirePurpose, Identity),
    /// The other node has accepted.
    Opened,
    Bytes(Vec<u8>),
    /// The connection broke, was refused or was closed.
    Broken,
    /// Connecting took too long.
    TimedOut,
}

/// One end of a connection: the host, and the node that runs there.
pub(super) type Endpoint = (usize, Identity);

#[derive(Debug)]
pub(super) struct Wire {
    /// The node that connects, and the node that accepts.
    pub(super) ends: [Endpoint; 2],
    /// The node that passes the bytes on, if the two ends cannot reach each other.
    pub(super) via: Option<Endpoint>,
    pub(super) is_open: bool,
    pub(super) used_for: WirePurpose,
    /// For each sender: when its last bytes arrive.
    last_arrival: [ComponentTime; 2],
    /// For each sender: bytes that are delivered after the end of a cut.
    held: [VecDeque<Vec<u8>>; 2],
    held_since: Option<ComponentTime>,
    patience_ms: u64,
    /// When the connection breaks, because a packet was lost too often.
    breaks_at: Option<ComponentTime>,
}

/// How long a connection survives a partition with undelivered bytes: see `set_tcp_timeouts` in `bus/relay.rs`.
const SEND_TIMEOUT_MS: std::ops::Range<u64> = 1_000..2_200;

/// Bytes that a partition has held up: the connection's id, the sender's end (0 or 1), and the bytes.
pub(super) type DelayedBytes = (u64, usize, Vec<u8>);

#[derive(Debug, Default)]
pub(super) struct Wires {
    wires: BTreeMap<u64, Wire>,
    dialled: u64,
    /// The hosts whose replication streams are thin, each with the capacity of one stream.
    pub(super) stream_bytes_per_s: BTreeMap<usize, u64>,
}

impl Wires {
    pub(super) fn dial(
        &mut self,
        random: &mut fastrand::Rng,
        ends: [Endpoint; 2],
        via: Option<Endpoint>,
        used_for: WirePurpose,
    ) -> u64 {
        self.dialled += 1;
        let wire = Wire {
            ends,
            via,
            is_open: false,
            used_for,
            last_arrival: [ComponentTime::ZERO; 2],
            held: Default::default(),
            held_since: None,
            patience_ms: random.u64(SEND_TIMEOUT_MS),
            breaks_at: None,
        };
        self.wires.insert(self.dialled, wire);
        self.dialled
    }

    pub(super) fn get(&self, id: u64) -> Option<&Wire> {
        self.wires.get(&id)
    }

    pub(super) fn get_mut(&mut self, id: u64) -> Option<&mut Wire> {
        self.wires.get_mut(&id)
    }

    pub(super) fn remove(&mut self, id: u64) -> Option<Wire> {
        self.wires.remove(&id)
    }

    /// The id of a random open connection.
    pub(super) fn random_open(&self, random: &mut fastrand::Rng) -> Option<u64> {
        random.choice(self.wires.iter().filter(|(_, wire)| wire.is_open).map(|(id, _)| *id).collect::<Vec<_>>())
    }

    /// The ids of the replication streams from some hosts.
    pub(super) fn streams_from(&self, is_meant: impl Fn(usize) -> bool) -> Vec<u64> {
        let is_of = |wire: &Wire| wire.used_for != WirePurpose::Forward && is_meant(wire.ends[0].0);
        self.wires.iter().filter(|(_, wire)| is_of(wire)).map(|(id, _)| *id).collect()
    }

    /// The ids of a node's connections, including those that it relays.
    pub(super) fn involving_node(&self, node_identity: &Identity) -> Vec<u64> {
        let is_of = |wire: &Wire| wire.ends.iter().chain(&wire.via).any(|(_, identity)| identity == node_identity);
        self.wires.iter().filter(|(_, wire)| is_of(wire)).map(|(id, _)| *id).collect()
    }

    /// Returns the connections that have timed out in a partition, and the held bytes of those whose partition has
    /// healed.
    pub(super) fn poll_stalled_wires(
        &mut self,
        network: &Network,
        now: ComponentTime,
    ) -> (Vec<u64>, Vec<DelayedBytes>) {
        let mut given_up = Vec::new();
        let mut goes_on = Vec::new();
        for (id, wire) in &mut self.wires {
            if wire.breaks_at.is_some_and(|breaks_at| now >= breaks_at) {
                given_up.push(*id);
            }

            let Some(since) = wire.held_since else { continue };
            if now - since > wire.patience_ms {
                given_up.push(*id);
            } else if wire.is_path_up(network) {
                wire.held_since = None;
                for side in 0..2 {
                    goes_on.extend(wire.held[side].drain(..).map(|bytes| (*id, side, bytes)));
                }
            }
        }
        (given_up, goes_on)
    }
}

impl Wire {
    /// Whether the network between the two ends works.
    fn is_path_up(&self, network: &Network) -> bool {
        let left = self.ends[0].0;
        let right = self.ends[1].0;
        match self.via {
            Some((via, _)) => network.is_connected_both_ways(left, via) && network.is_connected_both_ways(via, right),
            None => network.is_connected_both_ways(left, right),
        }
    }

    /// Which end of the connection a node is: 0 if it has dialled, 1 if it has accepted.
    pub(super) fn side_of(&self, node_identity: &Identity) -> usize {
        usize::from(self.ends[0].1 != *node_identity)
    }

    /// May lose the packet that `side` sends now. Bytes that wait behind a lost packet arrive together with it.
    pub(super) fn risk_packet(
        &mut self,
        side: usize,
        lossy: &LossyHost,
        random: &mut fastrand::Rng,
        now: ComponentTime,
    ) {
        if !lossy.is_between((self.ends[0].0, self.ends[1].0)) || self.last_arrival[side] > now {
            return;
        }

        let delay_ms = lossy.packet_delay_ms(random);
        self.last_arrival[side] = now + delay_ms;
        if delay_ms > TCP_TIMEOUT_MS {
            self.breaks_at.get_or_insert(now + TCP_TIMEOUT_MS);
        }
    }

    /// Returns when bytes that `side` sends now will arrive. Returns `None` if they are held, together with all later
    /// ones, until a cut ends.
    pub(super) fn arrival(
        &mut self,
        side: usize,
        bytes: &mut Vec<u8>,
        (network, stream_bytes_per_s): (&Network, Option<u64>),
        random: &mut fastrand::Rng,
        now: ComponentTime,
    ) -> Option<ComponentTime> {
        let hosts = (self.ends[side].0, self.ends[1 - side].0);
        // Hold the bytes even if only the opposite direction is cut, because TCP needs its acknowledgements.
        if self.held_since.is_some() || !self.is_path_up(network) {
            self.held_since.get_or_insert(now);
            self.held[side].push_back(std::mem::take(bytes));
            return None;
        }

        let time = now + network.delay_ms(random, hosts);
        let bytes_per_s = stream_bytes_per_s.filter(|_| side == 0 && self.used_for != WirePurpose::Forward);
        let sending_ms = bytes_per_s.map_or(0, |bytes_per_s| bytes.len() as u64 * 1_000 / bytes_per_s);
        self.last_arrival[side] = self.last_arrival[side].max(time) + sending_ms;
        Some(self.last_arrival[side])
    }
}
