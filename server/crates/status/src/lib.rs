//! The cluster's state as one node knows it, for users and operators: one snapshot, which `CLUSTER …`, INFO, the admin
//! port and `rondache status` read.
//!
//! This crate holds only plain data, so the command line can read it without a node.

pub mod evictions;
pub mod problems;
pub mod survey;

use rondache_cluster::member::{Addrs, NamedAddr, WEIGHT_ONE};
use rondache_protocol::{
    bus::{hello::VERSIONS, identity::Identity},
    slot::SLOTS,
    time::UnixTime,
};
use serde::{Deserialize, Serialize};

use self::{
    problems::{DataLossCounts, DataLossKind, Problem},
    survey::RecentTraffic,
};

/// The release of this binary.
pub const RELEASE: [u16; 3] = {
    const fn parse_version_part(digits: &str) -> u16 {
        let Ok(number) = u16::from_str_radix(digits, 10) else { panic!("Cargo checks versions") };
        number
    }
    [
        parse_version_part(env!("CARGO_PKG_VERSION_MAJOR")),
        parse_version_part(env!("CARGO_PKG_VERSION_MINOR")),
        parse_version_part(env!("CARGO_PKG_VERSION_PATCH")),
    ]
};

/// A cluster as one of its nodes sees it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ClusterStatus {
    /// The cluster's random id in hex. Empty if the node is not in a cluster yet.
    pub cluster_id: String,
    /// The setting `cluster-name`.
    pub cluster_name: String,
    /// The version of the messages and files that members may use. 0: not known yet.
    pub cluster_version: u16,
    /// `upgrade-delay`. `None`: the cluster version does not rise by itself.
    pub upgrade_delay_ms: Option<u64>,
    /// The index in `members` of the node that made this snapshot.
    pub myself: u16,
    /// Whether the node has ever known another member. From then on, commands with keys in several slots are
    /// restricted.
    pub is_clustered: bool,
    /// Whether more than half of the known members are alive.
    pub has_majority: bool,
    /// Whether the node has received all slots of its placement at least once, or is a single node. Stays `true` during
    /// later rebalancing.
    pub is_warm: bool,
    /// Whether nothing is left to move: every slot has the planned owner and replicas, for the current live members.
    #[serde(rename = "settled")]
    pub is_settled: bool,
    /// Members that are alive or only suspected.
    pub live_members: u32,
    /// The highest epoch of any slot.
    pub epoch: u64,
    /// Counts the changes of the node's member list (its view).
    pub view_version: u64,
    /// The number of the placement that the node knows. 0: none.
    pub plan_version: u64,
    /// The setting `replicas`.
    pub replicas: usize,
    /// The setting `write-acks`.
    #[serde(default)]
    pub write_acks: usize,
    /// The members. Dead ones are included until they are forgotten.
    pub members: Vec<MemberStatus>,
    /// Which members own and replicate the slots: consecutive slots with the same members form a range. The ranges are
    /// sorted and cover all slots.
    pub ranges: Vec<SlotRange>,
    /// Slots that are moving.
    pub rebalancing: Rebalancing,
    /// Failovers since the node started.
    pub takeovers: FailoverCounts,
    /// One entry for each other live member.
    pub links: Vec<LinkStatus>,
    /// Free bytes that the other members would have left if the largest node died. Negative if they have too few.
    /// Absent if a node has no `maxmemory`.
    pub headroom_bytes: Option<i64>,
    /// Whether `maxmemory-policy` evicts keys. Such a cache is meant to be full, so it needs no headroom.
    #[serde(default)]
    pub evicts: bool,
    /// What is wrong with the node that made this snapshot.
    pub problems: Vec<Problem>,
    /// For a single node: whether a second one may join.
    pub growth: Option<problems::Growth>,
    /// Observations that are problems for some applications only.
    pub hints: Vec<Problem>,
    /// The collections that the node has evicted. It names keys, so only `RONDACHE STATUS` fills it, for its user.
    #[serde(default)]
    pub evictions: evictions::Evictions,
}

/// The state of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MemberState {
    /// The member has joined and is receiving its slots.
    Joining,
    /// The member serves requests.
    Active,
    /// The member is handing off its slots.
    Leaving,
    /// The member has missed a gossip probe.
    Suspect,
    /// The member has failed without leaving gracefully.
    Dead,
    /// The member left gracefully, or was replaced after its death. No slot is missing.
    Left,
}

impl MemberState {
    /// The name of the state.
    pub fn name(self) -> &'static str {
        match self {
            Self::Joining => "joining",
            Self::Active => "active",
            Self::Leaving => "leaving",
            Self::Suspect => "suspect",
            Self::Dead => "dead",
            Self::Left => "left",
        }
    }

    /// Whether the member is gone.
    pub fn is_gone(self) -> bool {
        matches!(self, Self::Dead | Self::Left)
    }
}

/// One member.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MemberStatus {
    /// The member's id: 40 hex digits, as in `CLUSTER NODES`.
    pub id: String,
    /// When the member's current run began (Unix time in ms).
    pub generation: u64,
    /// The member's display name.
    pub name: String,
    /// The member's binary's release.
    pub release: String,
    /// The highest cluster version that the member supports.
    pub cluster_version_max: u16,
    /// The member's addresses.
    pub addrs: Addrs,
    /// The name that clients get in place of the IP address.
    pub hostname: Option<String>,
    /// The member's state.
    pub state: MemberState,
    /// The member's weight in hundredths.
    pub weight: u32,
    /// The member's zone; empty: none.
    pub zone: String,
    /// Slots that it owns.
    pub slots_owned: u32,
    /// The number of slots that the member should own according to the placement.
    pub slots_planned: u32,
    /// The number of slots for which the member is an in-sync replica.
    pub slots_copied: u32,
    /// The number of keys in the member's own slots, if known.
    pub keys: Option<u64>,
    /// The member's hits and misses, if known.
    pub reads: Option<HitsAndMisses>,
    /// The memory that the member uses, if known.
    pub memory_bytes: Option<u64>,
    /// The member's `maxmemory`, if known. 0: no limit.
    pub memory_bytes_max: Option<u64>,
    /// Memory that compression saves on the member, if known.
    pub saved_bytes: Option<u64>,
    /// The largest replication lag among the replicas of the member's slots (ms), if known.
    pub lag_ms: Option<u64>,
    /// How far the member's clock is ahead of this node's (ms), if known.
    pub clock_skew_ms: Option<i64>,
    /// The member's recent traffic, if known.
    #[serde(skip)]
    pub pulse: Option<RecentTraffic>,
}

impl MemberStatus {
    /// One of the member's addresses, with its host name.
    pub fn named(&self, addr: std::net::SocketAddr) -> NamedAddr {
        NamedAddr::new(addr, self.hostname.as_deref())
    }
}

/// The lookups of keys since a node's start, or since `CONFIG RESETSTAT`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HitsAndMisses {
    /// Lookups that found their key.
    pub hits: u64,
    /// Lookups that did not find their key.
    pub misses: u64,
}

/// Consecutive slots with the same owner and replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotRange {
    /// The first slot.
    pub first: u16,
    /// The last slot.
    pub last: u16,
    /// The owner's index in the members. Absent: the slots are changing their owner.
    pub owner: Option<u16>,
    /// The indexes of the members with a replica in sync, the most preferred first.
    pub replicas: Vec<u16>,
}

impl SlotRange {
    /// How many slots.
    pub fn len(&self) -> u32 {
        u32::from(self.last) - u32::from(self.first) + 1
    }

    /// Combines all slots into ranges. `holders` returns the owner and the replicas of a slot.
    pub fn group_slots_by_holders(mut holders: impl FnMut(u16) -> (Option<u16>, Vec<u16>)) -> Vec<Self> {
        let mut ranges: Vec<Self> = Vec::new();
        for slot in 0..SLOTS {
            let (owner, replicas) = holders(slot);
            match ranges.last_mut() {
                Some(range) if range.owner == owner && range.replicas == replicas => range.last = slot,
                _ => ranges.push(Self { first: slot, last: slot, owner, replicas }),
            }
        }
        ranges
    }
}

/// Slots that are moving between nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Rebalancing {
    /// Slots whose owner or replicas are not as planned yet.
    pub slots_left: u32,
    /// The part of `slots_left` that is being copied now.
    pub slots_moving: u32,
    /// Slots that have moved since this rebalancing began.
    pub slots_done: u32,
    /// Estimated bytes that have been sent since the rebalancing began.
    pub bytes_done: u64,
    /// Estimated bytes that are left.
    pub bytes_left: u64,
    /// Mean bytes per second since the rebalancing began.
    pub bytes_per_s: u64,
}

impl Rebalancing {
    /// Estimated seconds until the rebalancing is complete. `None`: nothing is moving, or the speed is unknown.
    pub fn seconds_left(&self) -> Option<u64> {
        (self.slots_left > 0).then(|| self.bytes_left.checked_div(self.bytes_per_s)).flatten()
    }

    /// The completed share, from 0 to 1. It is 1 if nothing is moving.
    pub fn share_done(&self) -> f64 {
        let all = f64::from(self.slots_left) + f64::from(self.slots_done);
        if self.slots_left == 0 { 1.0 } else { f64::from(self.slots_done) / all }
    }
}

/// Failovers in which this node took over the slots of dead nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailoverCounts {
    /// Failovers with a quorum.
    pub firm: u64,
    /// Failovers without a quorum. If another node took the same slot with a quorum, that node keeps it.
    pub provisional: u64,
    /// Slots that failed over with no replica left.
    pub cold: u64,
}

/// This node's connections to one other member, taken together.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkStatus {
    /// The other node's id, as [`MemberStatus::id`].
    pub node: String,
    /// Whether this node opened the connection.
    pub is_outgoing: bool,
    /// When the other member was first seen (Unix time in ms).
    #[serde(rename = "since_ms")]
    pub since: UnixTime,
    /// Bytes that wait to be sent.
    pub waiting_bytes: u64,
}

impl ClusterStatus {
    /// A cluster of one node.
    pub fn standalone(identity: &Identity, name: String, addrs: Addrs, cluster_name: String) -> Self {
        let slots = u32::from(SLOTS);
        let myself = MemberStatus {
            id: identity.id.to_string(),
            generation: identity.generation,
            name,
            release: env!("CARGO_PKG_VERSION").to_owned(),
            cluster_version_max: VERSIONS.1,
            addrs,
            hostname: None,
            state: MemberState::Active,
            weight: WEIGHT_ONE,
            zone: String::new(),
            slots_owned: slots,
            slots_planned: slots,
            slots_copied: 0,
            keys: None,
            reads: None,
            memory_bytes: None,
            memory_bytes_max: None,
            saved_bytes: None,
            lag_ms: None,
            clock_skew_ms: None,
            pulse: None,
        };
        Self {
            cluster_id: String::new(),
            cluster_name,
            cluster_version: 0,
            upgrade_delay_ms: None,
            myself: 0,
            is_clustered: false,
            has_majority: true,
            is_warm: true,
            is_settled: true,
            live_members: 1,
            epoch: 0,
            view_version: 0,
            plan_version: 0,
            replicas: 0,
            write_acks: 0,
            members: vec![myself],
            ranges: vec![SlotRange { first: 0, last: SLOTS - 1, owner: Some(0), replicas: Vec::new() }],
            rebalancing: Rebalancing::default(),
            takeovers: FailoverCounts::default(),
            links: Vec::new(),
            headroom_bytes: None,
            evicts: false,
            problems: Vec::new(),
            growth: None,
            hints: Vec::new(),
            evictions: evictions::Evictions::default(),
        }
    }

    /// Whether the node is still looking for its cluster. It then shows itself as a cluster of one.
    pub fn is_searching_for_cluster(&self) -> bool {
        self.cluster_id.is_empty() && !self.is_warm
    }

    /// The members with their indexes, without those that have left.
    pub fn known_members(&self) -> impl Iterator<Item = (u16, &MemberStatus)> {
        (0..).zip(&self.members).filter(|(_, member)| member.state != MemberState::Left)
    }

    /// Identifies a member for `rondache forget`: by its name, or by its address if another member has the same name.
    pub fn unique_name(&self, member: &MemberStatus) -> String {
        let is_shared = self.known_members().any(|(_, other)| other.name == member.name && other.addrs != member.addrs);
        if is_shared { member.addrs.client.to_string() } else { member.name.clone() }
    }

    /// The member that made this snapshot.
    pub fn me(&self) -> Option<&MemberStatus> {
        self.members.get(usize::from(self.myself))
    }

    /// The recent traffic figures of the other live members, and this node's `own`.
    pub fn recent_traffic_of_members(&self, own: RecentTraffic) -> Vec<RecentTraffic> {
        let others = self.known_members().filter(|(place, member)| *place != self.myself && !member.state.is_gone());
        others.filter_map(|(_, member)| member.pulse).chain([own]).collect()
    }

    /// The member with that index.
    pub fn member(&self, place: u16) -> Option<&MemberStatus> {
        self.members.get(usize::from(place))
    }

    /// The index of the member with this id of 40 hex digits.
    pub fn member_index_of(&self, id: &str) -> Option<u16> {
        let found = self.members.iter().position(|member| member.id.eq_ignore_ascii_case(id))?;
        u16::try_from(found).ok()
    }

    /// Slots whose owner is not dead.
    pub fn slots_served(&self) -> u32 {
        let is_served = |range: &&SlotRange| {
            range.owner.and_then(|owner| self.member(owner)).is_some_and(|owner| !owner.state.is_gone())
        };
        self.ranges.iter().filter(is_served).map(SlotRange::len).sum()
    }

    /// The number of slots with too few live replicas. The target is `replicas`, capped by the number of other members.
    pub fn slots_short_of_replicas(&self) -> u32 {
        let is_live = |place: &&u16| self.member(**place).is_some_and(|member| !member.state.is_gone());
        let holders = self.members.iter().filter(|member| member.state != MemberState::Left && member.weight > 0);
        let wanted = self.replicas.min(holders.count().saturating_sub(1));
        let short = self.ranges.iter().filter(|range| range.replicas.iter().filter(is_live).count() < wanted);
        short.map(SlotRange::len).sum()
    }

    /// Whether a key that is missing here may still exist on a member that this node cannot reach. That needs two
    /// things: this node has no quorum, and some slots have started empty or will do so. Slots are expected to start
    /// empty if more members are dead than a slot has replicas. So the result is `false` for the survivor of two nodes,
    /// which has all keys as their replica.
    pub fn may_be_cut_off_from_keys(&self, losses: DataLossCounts) -> bool {
        let dead = self.members.iter().filter(|member| member.state == MemberState::Dead).count();
        !self.has_majority && (dead > self.replicas || self.takeovers.cold + losses.of(DataLossKind::EmptySlots) > 0)
    }

    /// Why no further node should be stopped now. `None`: there is a quorum, all live members are active, and every
    /// slot has its planned owner and replicas.
    pub fn unhealthy_reason(&self) -> Option<String> {
        let short = self.slots_short_of_replicas();
        let unserved = u32::from(SLOTS) - self.slots_served();
        let changing =
            self.members.iter().find(|member| !member.state.is_gone() && member.state != MemberState::Active);
        Some(match changing {
            _ if self.is_searching_for_cluster() => "this node is not in a cluster yet".to_owned(),
            _ if !self.has_majority => "this node has no quorum".to_owned(),
            _ if unserved > 0 => format!("{unserved} slots have no live owner"),
            _ if short > 0 => format!("{short} slots are short of replicas"),
            Some(member) => format!("{} is {}", member.name, member.state.name()),
            None if !self.is_settled => "slots are moving".to_owned(),
            None => return None,
        })
    }
}

/// For tests: three nodes, each of which owns a range and replicates that of the previous node.
#[cfg(any(test, feature = "testing"))]
pub fn three_nodes() -> ClusterStatus {
    let addrs = |port: u16| {
        let at = |offset: u16| format!("127.0.0.1:{}", port + offset).parse().unwrap();
        Addrs { client: at(0), redirect: at(1000), replica: at(3000), bus: at(10_000), admin: at(2000), tls: None }
    };
    let identity = |id| Identity { generation: 1, id: rondache_protocol::bus::identity::NodeId(id) };

    let mut status = ClusterStatus::standalone(&identity(1), "a".to_owned(), addrs(7001), "test".to_owned());
    for (id, name, port) in [(2, "b", 7002), (3, "c", 7003)] {
        let other = ClusterStatus::standalone(&identity(id), name.to_owned(), addrs(port), String::new());
        status.members.extend(other.members);
    }

    status.is_clustered = true;
    status.ranges = SlotRange::group_slots_by_holders(|slot| {
        let owner = slot / 5462;
        (Some(owner), vec![(owner + 1) % 3])
    });
    for (place, member) in status.members.iter_mut().enumerate() {
        member.slots_owned = status.ranges[place].len();
        member.slots_planned = member.slots_owned;
        member.slots_copied = 5462;
    }
    status
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_cover_all_slots_once() {
        let ranges = three_nodes().ranges;
        let bounds: Vec<_> = ranges.iter().map(|range| (range.first, range.last)).collect();
        assert_eq!(bounds, [(0, 5461), (5462, 10_923), (10_924, 16_383)]);
        assert_eq!(ranges.iter().map(SlotRange::len).sum::<u32>(), u32::from(SLOTS));
    }

    #[test]
    fn status_survives_a_json_round_trip() {
        let status = three_nodes();
        let json = serde_json::to_string(&status).unwrap();
        assert_eq!(serde_json::from_str::<ClusterStatus>(&json).unwrap(), status);
        assert!(json.contains("\"state\":\"active\"") && json.contains("\"client\":\"127.0.0.1:7001\""), "{json}");
    }

    #[test]
    fn slots_of_dead_members_are_not_served() {
        let mut status = three_nodes();
        assert_eq!(status.slots_served(), 16_384);
        status.members[2].state = MemberState::Dead;
        assert_eq!(status.slots_served(), 10_924);
    }

    #[test]
    fn progress_is_estimated_from_the_speed() {
        let idle = Rebalancing::default();
        assert_eq!((idle.seconds_left(), idle.share_done()), (None, 1.0));
        let busy = Rebalancing { slots_left: 30, slots_done: 10, bytes_left: 100, bytes_per_s: 10, ..idle };
        assert_eq!((busy.seconds_left(), busy.share_done()), (Some(10), 0.25));
        assert_eq!(Rebalancing { bytes_per_s: 0, ..busy }.seconds_left(), None);
    }
}

/// For each database: all keys, those with a TTL, and the hashes in which a field has a TTL.
pub type KeysByDatabase = [[u64; 3]; 16];

/// The state of a member, as it reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberReport {
    /// Keys that it owns.
    pub keys: KeysByDatabase,
    /// The member's hits and misses.
    pub reads: HitsAndMisses,
    /// Memory that it uses.
    pub memory_bytes: u64,
    /// The member's `maxmemory`; 0: no limit.
    pub memory_bytes_max: u64,
    /// Memory that compression saves on the member.
    pub saved_bytes: u64,
    /// The memory of the member's kept keys, replicas included.
    pub kept_bytes: u64,
    /// The largest lag of the replicas of the member's slots, in ms.
    pub lag_ms: u64,
    /// The bytes that the member has sent to fill replicas, since its start.
    pub copied_bytes: u64,
    /// Whether the member's change lists are incomplete. A merge of two clusters needs them to find outdated keys.
    pub has_dropped_changes: bool,
    /// The member's clock (Unix time in ms).
    #[serde(rename = "now_ms")]
    pub now: UnixTime,
    /// The member's recent traffic.
    pub pulse: RecentTraffic,
}
