//! A host that loses packets. Datagrams vanish. TCP sends a packet again after a pause that doubles each time, and
//! gives the connection up after two seconds.

use std::{collections::BTreeMap, ops::Range};

use rondache_protocol::time::ComponentTime;

/// Linux's first pause before it sends a packet again, and the same for the first packet of a connection.
const RETRANSMISSION_MS: u64 = 200;
const SYN_RETRANSMISSION_MS: u64 = 1_000;
/// The time limit of an unacknowledged packet (`bus/relay.rs`), and of a handshake.
pub(super) const TCP_TIMEOUT_MS: u64 = 2_000;

#[derive(Debug)]
pub(super) struct LossyHost {
    pub(super) host: usize,
    percent: u8,
    /// When the fault ends. The time of a reconnection is drawn in advance, and must not outlast that.
    until: ComponentTime,
    /// Whether packets to the host are lost, too, and not only those from it.
    loses_incoming: bool,
    /// How many packets a control message needs. The rows of 16,384 slots need more than the few simulated ones.
    packets_per_message: u8,
    /// The control links from and to the host, by sender and receiver.
    links: BTreeMap<(usize, usize), ControlLink>,
}

#[derive(Debug, Default)]
struct ControlLink {
    /// Messages wait until this time behind a lost packet, or for a new connection.
    stalled_until: ComponentTime,
    /// Messages from before this time are lost with the connection.
    breaks_at: ComponentTime,
    /// From a failed handshake until one succeeds, the sender ignores the receiver's gossip: see `thread/reach.rs`.
    unreachable: Range<ComponentTime>,
}

impl LossyHost {
    pub(super) fn new(host: usize, until: ComponentTime, random: &mut fastrand::Rng) -> Self {
        Self {
            host,
            until,
            percent: random.u8(30..=35),
            loses_incoming: random.u8(..4) > 0,
            packets_per_message: random.u8(1..=6),
            links: BTreeMap::new(),
        }
    }

    pub(super) fn is_between(&self, (from, to): (usize, usize)) -> bool {
        from == self.host || to == self.host
    }

    fn loses_packet(&self, random: &mut fastrand::Rng) -> bool {
        random.u8(..100) < self.percent
    }

    /// The time until a packet and its acknowledgement have both arrived.
    fn backoff_ms(&self, random: &mut fastrand::Rng, first_pause_ms: u64) -> u64 {
        let mut waited_ms = 0;
        while waited_ms <= TCP_TIMEOUT_MS
            && (self.loses_packet(random) || self.loses_incoming && self.loses_packet(random))
        {
            waited_ms = 2 * waited_ms + first_pause_ms;
        }
        waited_ms
    }

    /// The delay of a packet on an open connection. Beyond [`TCP_TIMEOUT_MS`] the connection breaks.
    pub(super) fn packet_delay_ms(&self, random: &mut fastrand::Rng) -> u64 {
        self.backoff_ms(random, RETRANSMISSION_MS)
    }

    pub(super) fn handshake_delay_ms(&self, random: &mut fastrand::Rng) -> u64 {
        self.backoff_ms(random, SYN_RETRANSMISSION_MS) + self.packet_delay_ms(random) + self.packet_delay_ms(random)
    }

    /// When a control message gets through. `None`: it is lost with its connection.
    pub(super) fn control_passage(
        &mut self,
        random: &mut fastrand::Rng,
        hosts: (usize, usize),
        now: ComponentTime,
    ) -> Option<ComponentTime> {
        let mut link = self.links.remove(&hosts).unwrap_or_default();
        if now > link.stalled_until {
            let delays_ms = (0..self.packets_per_message).map(|_| self.packet_delay_ms(random));
            link = match delays_ms.max().unwrap_or(0) {
                delay_ms @ ..=TCP_TIMEOUT_MS => ControlLink { stalled_until: now + delay_ms, ..link },
                _ => self.reconnect(random, now + TCP_TIMEOUT_MS),
            };
        }

        let passage = (now >= link.breaks_at).then_some(link.stalled_until);
        self.links.insert(hosts, link);
        passage
    }

    fn reconnect(&self, random: &mut fastrand::Rng, breaks_at: ComponentTime) -> ControlLink {
        let mut open_at = breaks_at;
        loop {
            let delay_ms = if open_at < self.until { self.handshake_delay_ms(random) } else { 0 };
            open_at += delay_ms.min(TCP_TIMEOUT_MS);
            if delay_ms <= TCP_TIMEOUT_MS {
                let unreachable = breaks_at + TCP_TIMEOUT_MS..open_at;
                return ControlLink { stalled_until: open_at, breaks_at, unreachable };
            }
        }
    }

    /// When a datagram gets through, or else its copy on the control link. `None`: never, or the receiver ignores it.
    pub(super) fn datagram_passage(
        &mut self,
        random: &mut fastrand::Rng,
        (from, to): (usize, usize),
        now: ComponentTime,
    ) -> Option<ComponentTime> {
        let copy_at = self.control_passage(random, (from, to), now);
        let is_lost = (from == self.host || self.loses_incoming) && self.loses_packet(random);
        let passage = if is_lost { copy_at? } else { now };

        let is_ignored = self.links.get(&(to, from)).is_some_and(|link| link.unreachable.contains(&passage));
        (!is_ignored).then_some(passage)
    }
}
