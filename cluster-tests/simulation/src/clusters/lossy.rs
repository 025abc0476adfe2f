//! A host that loses packets. Datagrams vanish. TCP sends a packet again after a pause that doubles each time, and
//! gives the connection up after two seconds.

use std::{collections::BTreeMap, ops::Range};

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
    until_ms: u64,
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
    stalled_until_ms: u64,
    /// Messages from before this time are lost with the connection.
    breaks_ms: u64,
    /// From a failed handshake until one succeeds, the sender ignores the receiver's gossip: see `thread/reach.rs`.
    unreachable_ms: Range<u64>,
}

impl LossyHost {
    pub(super) fn new(host: usize, until_ms: u64, random: &mut fastrand::Rng) -> Self {
        Self {
            host,
            until_ms,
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
    pub(super) fn control_passage_ms(
        &mut self,
        random: &mut fastrand::Rng,
        hosts: (usize, usize),
        now_ms: u64,
    ) -> Option<u64> {
        let mut link = self.links.remove(&hosts).unwrap_or_default();
        if now_ms > link.stalled_until_ms {
            let delays_ms = (0..self.packets_per_message).map(|_| self.packet_delay_ms(random));
            link = match delays_ms.max().unwrap_or(0) {
                delay_ms @ ..=TCP_TIMEOUT_MS => ControlLink { stalled_until_ms: now_ms + delay_ms, ..link },
                _ => self.reconnect(random, now_ms + TCP_TIMEOUT_MS),
            };
        }

        let passage_ms = (now_ms >= link.breaks_ms).then_some(link.stalled_until_ms);
        self.links.insert(hosts, link);
        passage_ms
    }

    fn reconnect(&self, random: &mut fastrand::Rng, breaks_ms: u64) -> ControlLink {
        let mut open_ms = breaks_ms;
        loop {
            let delay_ms = if open_ms < self.until_ms { self.handshake_delay_ms(random) } else { 0 };
            open_ms += delay_ms.min(TCP_TIMEOUT_MS);
            if delay_ms <= TCP_TIMEOUT_MS {
                let unreachable_ms = breaks_ms + TCP_TIMEOUT_MS..open_ms;
                return ControlLink { stalled_until_ms: open_ms, breaks_ms, unreachable_ms };
            }
        }
    }

    /// When a datagram gets through, or else its copy on the control link. `None`: never, or the receiver ignores it.
    pub(super) fn datagram_passage_ms(
        &mut self,
        random: &mut fastrand::Rng,
        (from, to): (usize, usize),
        now_ms: u64,
    ) -> Option<u64> {
        let copy_ms = self.control_passage_ms(random, (from, to), now_ms);
        let is_lost = (from == self.host || self.loses_incoming) && self.loses_packet(random);
        let passage_ms = if is_lost { copy_ms? } else { now_ms };

        let is_ignored = self.links.get(&(to, from)).is_some_and(|link| link.unreachable_ms.contains(&passage_ms));
        (!is_ignored).then_some(passage_ms)
    }
}
