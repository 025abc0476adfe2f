//! The parts that foca needs from its caller: how members are named and encoded in a datagram, timers and notifications, and
//! settings for a cluster of a given size.

use std::{
    cmp::Reverse,
    collections::BinaryHeap,
    net::{IpAddr, SocketAddr},
    num::{NonZeroU8, NonZeroUsize},
    time::Duration,
};

use bytes::{Buf, BufMut};
use foca::{Config, Header, Member, Message, Notification, OwnedNotification, PeriodicParams, Runtime, State, Timer};
use rondache_protocol::{
    bus::identity::{Identity, NodeId},
    time::ComponentTime,
};

use super::{
    directory::Directory,
    seal::{DATAGRAM_LEN_MAX, SEAL_OVERHEAD_LEN},
};

/// A member, as foca identifies it.
///
/// Foca cannot undo a death. A member that was declared dead while it was running (because of a partition or a freeze)
/// comes back with the next `renewal` number. It is still the same run of the process, so it still has its data and its
/// place in the slot table. A change of address takes a renewal as well.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct GossipId {
    pub(super) identity: Identity,
    pub(super) renewal: u32,
    pub(super) bus: SocketAddr,
}

impl GossipId {
    /// Orders the ids of one node: a greater value is from a later start, or from a later rejoin after a false death.
    pub(super) fn freshness(&self) -> (u64, u32) {
        (self.identity.generation, self.renewal)
    }

    pub(super) fn renewed(self) -> Self {
        Self { renewal: self.renewal.saturating_add(1), ..self }
    }
}

impl foca::Identity for GossipId {
    type Addr = NodeId;

    fn renew(&self) -> Option<Self> {
        Some(self.renewed())
    }

    fn addr(&self) -> NodeId {
        self.identity.id
    }

    fn win_addr_conflict(&self, adversary: &Self) -> bool {
        self.freshness() > adversary.freshness()
    }
}

/// The address without its IPv6 scope, which only has a meaning on this machine, so that equal addresses compare equal.
pub(super) fn without_scope(addr: SocketAddr) -> SocketAddr {
    SocketAddr::new(addr.ip(), addr.port())
}

/// Why bytes are not valid gossip.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum GossipError {
    /// The datagram has no room for another item.
    #[error("no room for another item")]
    NoRoom,
    /// The bytes end too early.
    #[error("it ends too early")]
    TooShort,
    /// A value is invalid.
    #[error("it holds a value that means nothing")]
    Unknown,
}

/// The wire format of foca, the SWIM library: fixed widths, big-endian. Foca believes every reported death, so a death
/// that this node has not confirmed is decoded as a suspicion (see [`deaths`](super::deaths)).
#[derive(Clone, Debug)]
pub(super) struct GossipCodec {
    pub(super) directory: Directory,
}

const IPV4_TAG: u8 = 4;
const IPV6_TAG: u8 = 6;

impl foca::Codec<GossipId> for GossipCodec {
    type Error = GossipError;

    fn encode_header(&mut self, header: &Header<GossipId>, mut buf: impl BufMut) -> Result<(), GossipError> {
        put_gossip_id(&mut buf, &header.src)?;
        put_if_room(&mut buf, 2, |buf| buf.put_u16(header.src_incarnation))?;
        put_gossip_id(&mut buf, &header.dst)?;

        let (kind, third, number) = match &header.message {
            Message::Ping(number) => (0, None, Some(*number)),
            Message::Ack(number) => (1, None, Some(*number)),
            Message::PingReq { target, probe_number } => (2, Some(target), Some(*probe_number)),
            Message::IndirectPing { origin, probe_number } => (3, Some(origin), Some(*probe_number)),
            Message::IndirectAck { target, probe_number } => (4, Some(target), Some(*probe_number)),
            Message::ForwardedAck { origin, probe_number } => (5, Some(origin), Some(*probe_number)),
            Message::Announce => (6, None, None),
            Message::Feed => (7, None, None),
            Message::Gossip => (8, None, None),
            Message::Broadcast => (9, None, None),
            Message::TurnUndead => (10, None, None),
        };

        put_if_room(&mut buf, 1, |buf| buf.put_u8(kind))?;
        third.map_or(Ok(()), |third| put_gossip_id(&mut buf, third))?;
        number.map_or(Ok(()), |number| put_if_room(&mut buf, 1, |buf| buf.put_u8(number)))
    }

    fn decode_header(&mut self, mut buf: impl Buf) -> Result<Header<GossipId>, GossipError> {
        let buf = &mut buf;
        let src = get_gossip_id(buf)?;
        let src_incarnation = buf.try_get_u16().map_err(|_| GossipError::TooShort)?;
        let dst = get_gossip_id(buf)?;

        let message = match get_u8(buf)? {
            0 => Message::Ping(get_u8(buf)?),
            1 => Message::Ack(get_u8(buf)?),
            2 => Message::PingReq { target: get_gossip_id(buf)?, probe_number: get_u8(buf)? },
            3 => Message::IndirectPing { origin: get_gossip_id(buf)?, probe_number: get_u8(buf)? },
            4 => Message::IndirectAck { target: get_gossip_id(buf)?, probe_number: get_u8(buf)? },
            5 => Message::ForwardedAck { origin: get_gossip_id(buf)?, probe_number: get_u8(buf)? },
            6 => Message::Announce,
            7 => Message::Feed,
            8 => Message::Gossip,
            9 => Message::Broadcast,
            10 => Message::TurnUndead,
            _ => return Err(GossipError::Unknown),
        };
        Ok(Header { src, src_incarnation, dst, message })
    }

    fn encode_member(&mut self, member: &Member<GossipId>, mut buf: impl BufMut) -> Result<(), GossipError> {
        // Check for room first, to avoid a partial write: foca continues to use the buffer after an error.
        if buf.remaining_mut() < gossip_id_len(member.id()) + 3 {
            return Err(GossipError::NoRoom);
        }
        put_gossip_id(&mut buf, member.id())?;
        buf.put_u16(member.incarnation());
        buf.put_u8(match member.state() {
            State::Alive => 0,
            State::Suspect => 1,
            State::Down => 2,
        });
        Ok(())
    }

    fn decode_member(&mut self, mut buf: impl Buf) -> Result<Member<GossipId>, GossipError> {
        let buf = &mut buf;
        let id = get_gossip_id(buf)?;
        let incarnation = buf.try_get_u16().map_err(|_| GossipError::TooShort)?;
        let state = match get_u8(buf)? {
            0 => State::Alive,
            1 => State::Suspect,
            2 if self.directory.with(|known| known.treats_as_suspicion(id)) => State::Suspect,
            2 => State::Down,
            _ => return Err(GossipError::Unknown),
        };
        Ok(Member::new(id, incarnation, state))
    }
}

fn put_if_room<B: BufMut>(buf: &mut B, len: usize, write: impl FnOnce(&mut B)) -> Result<(), GossipError> {
    if buf.remaining_mut() < len {
        return Err(GossipError::NoRoom);
    }
    write(buf);
    Ok(())
}

fn gossip_id_len(gossip_id: &GossipId) -> usize {
    let ip_len = if gossip_id.bus.is_ipv4() { 4 } else { 16 };
    16 + 8 + 4 + 1 + ip_len + 2
}

fn put_gossip_id(buf: &mut impl BufMut, gossip_id: &GossipId) -> Result<(), GossipError> {
    put_if_room(buf, gossip_id_len(gossip_id), |buf| {
        buf.put_u128(gossip_id.identity.id.0);
        buf.put_u64(gossip_id.identity.generation);
        buf.put_u32(gossip_id.renewal);
        match gossip_id.bus.ip() {
            IpAddr::V4(ip) => {
                buf.put_u8(IPV4_TAG);
                buf.put_slice(&ip.octets());
            }
            IpAddr::V6(ip) => {
                buf.put_u8(IPV6_TAG);
                buf.put_slice(&ip.octets());
            }
        }
        buf.put_u16(gossip_id.bus.port());
    })
}

fn get_u8(buf: &mut impl Buf) -> Result<u8, GossipError> {
    buf.try_get_u8().map_err(|_| GossipError::TooShort)
}

fn get_gossip_id(buf: &mut impl Buf) -> Result<GossipId, GossipError> {
    let short = |_| GossipError::TooShort;
    let id = NodeId(buf.try_get_u128().map_err(short)?);
    let generation = buf.try_get_u64().map_err(short)?;
    let renewal = buf.try_get_u32().map_err(short)?;
    let ip = match get_u8(buf)? {
        IPV4_TAG => IpAddr::from(buf.try_get_u32().map_err(short)?.to_be_bytes()),
        IPV6_TAG => IpAddr::from(buf.try_get_u128().map_err(short)?.to_be_bytes()),
        _ => return Err(GossipError::Unknown),
    };
    let port = buf.try_get_u16().map_err(short)?;
    Ok(GossipId { identity: Identity { generation, id }, renewal, bus: SocketAddr::new(ip, port) })
}

/// Collects the datagrams, notifications and timers that foca, the SWIM library, produces.
#[derive(Debug, Default)]
pub(super) struct FocaRuntime {
    pub(super) now: ComponentTime,
    pub(super) datagrams: Vec<(SocketAddr, Vec<u8>)>,
    pub(super) notifications: Vec<OwnedNotification<GossipId>>,
    /// Ordered by due time, then as foca orders simultaneous timers, then by insertion.
    timers: BinaryHeap<Reverse<(ComponentTime, Timer<GossipId>, u64)>>,
    timers_set: u64,
}

impl FocaRuntime {
    pub(super) fn new(now: ComponentTime) -> Self {
        Self { now, ..Self::default() }
    }

    /// Takes a timer that is due.
    pub(super) fn pop_due_timer(&mut self) -> Option<Timer<GossipId>> {
        if self.timers.peek()?.0.0 > self.now {
            return None;
        }
        self.timers.pop().map(|Reverse((_, timer, _))| timer)
    }

    /// When the next timer is due.
    pub(super) fn next_due(&self) -> Option<ComponentTime> {
        self.timers.peek().map(|Reverse((due_at, _, _))| *due_at)
    }

    /// Delays all timers by `by_ms`.
    pub(super) fn postpone_timers(&mut self, by_ms: u64) {
        let timers = std::mem::take(&mut self.timers).into_iter();
        self.timers = timers.map(|Reverse((due_at, timer, index))| Reverse((due_at + by_ms, timer, index))).collect();
    }
}

impl Runtime<GossipId> for FocaRuntime {
    fn notify(&mut self, notification: Notification<'_, GossipId>) {
        self.notifications.push(notification.to_owned());
    }

    fn send_to(&mut self, to: GossipId, data: &[u8]) {
        self.datagrams.push((to.bus, data.to_vec()));
    }

    fn submit_after(&mut self, event: Timer<GossipId>, after: Duration) {
        self.timers_set += 1;
        self.timers.push(Reverse((self.now + after.as_millis() as u64, event, self.timers_set)));
    }
}

/// The node's settings for membership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GossipSettings {
    /// How long dead members are remembered.
    pub forget_after: Duration,
    /// How often every member probes another. Fixed, because foca cannot change it while it runs.
    pub probe_period: Duration,
    /// How long a member of a small cluster stays suspect before it counts as dead. A longer time delays the failover
    /// of a node that vanishes without refusing connections. With half the default, nodes that are only slow on a busy
    /// machine would be declared dead.
    pub suspicion: Duration,
}

impl Default for GossipSettings {
    fn default() -> Self {
        Self {
            forget_after: Duration::from_secs(600),
            probe_period: Duration::from_millis(300),
            suspicion: Duration::from_millis(1200),
        }
    }
}

/// The share of a probe period that a direct reply may take. The rest of the period is left for indirect probes through
/// other members.
const DIRECT_PROBE_TIMEOUT_SHARE: f64 = 0.4;
/// How often new items are sent, to [`GOSSIP_FANOUT`] members each time, while there are any.
const GOSSIP_PERIOD: Duration = Duration::from_millis(200);
const GOSSIP_FANOUT: usize = 3;
/// How often this node tries to contact one of the members declared dead. This is how the sides of a partition find
/// each other again.
pub(super) const ANNOUNCE_TO_DEAD_PERIOD: Duration = Duration::from_secs(2);
/// How often this node asks a random member for its member list. This matters only just after the start; later the
/// periodic comparison of lists (push-pull) finds all members.
const ANNOUNCE_PERIOD: Duration = Duration::from_secs(30);
/// The least number of times that a member retransmits each gossip item.
const TRANSMISSIONS_MIN: u8 = 6;

/// How long a suspect has to refute the suspicion, in a cluster of `members` nodes. It grows with the logarithm of the
/// size, like the time that gossip takes to reach all nodes.
pub(super) fn suspicion_timeout(tuning: &GossipSettings, members: usize) -> Duration {
    tuning.suspicion.mul_f64((members.max(10) as f64).log10())
}

/// Foca's settings for a cluster of `members`.
///
/// The time until every member knows of a death is the sum of: the wait for some member's next probe (about 1.6 periods
/// at any size), the period until the probe has failed, the suspicion, and the time to spread the result (logarithmic
/// in the size).
pub(super) fn foca_config(members: usize, tuning: &GossipSettings) -> Config {
    let one = NonZeroUsize::MIN;
    let transmissions = ((members as f64 + 1.0).log10() * 4.0) as u8;
    Config {
        probe_period: tuning.probe_period,
        probe_rtt: tuning.probe_period.mul_f64(DIRECT_PROBE_TIMEOUT_SHARE),
        num_indirect_probes: one.saturating_add(2),
        max_transmissions: NonZeroU8::new(transmissions.max(TRANSMISSIONS_MIN)).unwrap_or(NonZeroU8::MIN),
        suspect_to_down_after: suspicion_timeout(tuning, members),
        remove_down_after: Some(tuning.forget_after),
        max_packet_size: one.saturating_add(DATAGRAM_LEN_MAX - SEAL_OVERHEAD_LEN - 1),
        notify_down_members: true,
        periodic_announce: Some(PeriodicParams { frequency: ANNOUNCE_PERIOD, num_members: one }),
        periodic_announce_to_down_members: Some(PeriodicParams {
            frequency: ANNOUNCE_TO_DEAD_PERIOD,
            num_members: one,
        }),
        periodic_gossip: Some(PeriodicParams {
            frequency: GOSSIP_PERIOD,
            num_members: one.saturating_add(GOSSIP_FANOUT - 1),
        }),
    }
}

#[cfg(test)]
mod tests {
    use foca::Codec;
    use proptest::prelude::*;

    use super::*;
    use crate::{
        membership::{Membership, Output},
        simulation::info,
    };

    fn codec() -> GossipCodec {
        GossipCodec { directory: Directory::new(NodeId(0)) }
    }

    /// The gossip id of `info(number, 1)`, in the encoding of cluster version 2.
    fn id_bytes(number: u8) -> Vec<u8> {
        [&[0; 15][..], &[number], &1_u64.to_be_bytes(), &[0; 4], &[4, 10, 0, 0, number], &16379_u16.to_be_bytes()]
            .concat()
    }

    /// Foca defines the bytes after the header. This test fails if an upgraded foca cannot read those of earlier
    /// releases.
    #[test]
    fn ping_of_version_2_is_acknowledged_and_its_news_is_passed_on() {
        let news = [id_bytes(3), vec![0, 5, 0]].concat();
        let ping = [id_bytes(2), vec![0, 0], id_bytes(1), vec![0, 7], vec![0, 1], news.clone()].concat();
        let ack = [id_bytes(1), vec![0, 0], id_bytes(2), vec![1, 7]].concat();
        let mut membership = Membership::new(info(1, 1), GossipSettings::default(), 1, ComponentTime::ZERO);
        membership.on_gossip_payload(ComponentTime::ZERO, &ping).unwrap();
        let is_ack = |payload: &[u8]| payload.starts_with(&ack) && payload.windows(news.len()).any(|part| part == news);
        let outputs = membership.take_outputs();
        assert!(outputs.iter().any(|output| matches!(output, Output::Datagram { payload, .. } if is_ack(payload))));
    }

    #[test]
    fn messages_keep_the_numbers_of_version_2() {
        let names = "Ping Ack PingReq IndirectPing IndirectAck ForwardedAck Announce Feed Gossip Broadcast TurnUndead";
        for (kind, name) in (0..).zip(names.split(' ')) {
            let bytes = [id_bytes(2), vec![0, 0], id_bytes(1), vec![kind], id_bytes(3), vec![7]].concat();
            let message = format!("{:?}", codec().decode_header(&bytes[..]).unwrap().message);
            assert_eq!(message.split(['(', ' ']).next(), Some(name));
        }
    }

    prop_compose! {
        fn gossip_id()(id: u128, generation: u64, renewal: u32, ip: IpAddr, port: u16) -> GossipId {
            GossipId { identity: Identity { generation, id: NodeId(id) }, renewal, bus: SocketAddr::new(ip, port) }
        }
    }

    fn any_message() -> impl Strategy<Value = Message<GossipId>> {
        (0..6_u8, gossip_id(), any::<u8>()).prop_map(|(kind, other, probe_number)| match kind {
            0 => Message::Ping(probe_number),
            1 => Message::PingReq { target: other, probe_number },
            2 => Message::IndirectPing { origin: other, probe_number },
            3 => Message::IndirectAck { target: other, probe_number },
            4 => Message::ForwardedAck { origin: other, probe_number },
            _ => Message::TurnUndead,
        })
    }

    proptest! {
        #[test]
        fn headers_and_members_decode_to_what_was_encoded(
            src in gossip_id(), dst in gossip_id(), message in any_message(), incarnation: u16,
        ) {
            let header = Header { src, src_incarnation: incarnation, dst, message };
            let member = Member::new(dst, incarnation, State::Suspect);
            let mut bytes = Vec::new();
            codec().encode_header(&header, &mut bytes).expect("room enough");
            codec().encode_member(&member, &mut bytes).expect("room enough");
            let mut rest = &bytes[..];
            prop_assert_eq!(codec().decode_header(&mut rest).expect("it was written"), header);
            prop_assert_eq!(codec().decode_member(&mut rest).expect("it was written"), member);
            prop_assert!(rest.is_empty());
        }

        #[test]
        fn member_without_room_leaves_the_buffer_unchanged(id in gossip_id(), room in 0_usize..60) {
            let mut buf = Vec::new().limit(room);
            let fits = codec().encode_member(&Member::alive(id), &mut buf).is_ok();
            prop_assert_eq!(buf.into_inner().is_empty(), !fits);
        }

        #[test]
        fn decoder_accepts_any_bytes_without_panic(bytes: Vec<u8>) {
            let _ = codec().decode_header(&bytes[..]);
            let _ = codec().decode_member(&bytes[..]);
        }
    }

    #[test]
    fn suspicion_lasts_1_2_s_in_a_small_cluster_and_at_most_5_s_in_one_of_a_thousand() {
        let tuning = GossipSettings::default();
        assert_eq!(suspicion_timeout(&tuning, 3), Duration::from_millis(1200));
        assert!(suspicion_timeout(&tuning, 1000) <= Duration::from_secs(5));
    }
}
