//! Members, and the view of them that a node has.

use std::{collections::BTreeMap, fmt, net::SocketAddr};

use hashbrown::{HashMap, HashSet};
pub use rondache_common::WEIGHT_ONE;
use rondache_protocol::bus::identity::{Identity, NodeId};
use serde::{Deserialize, Serialize};

/// A node's addresses, as others reach them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Addrs {
    /// The main port, where clients may use any key. It uses TLS if the node has no plaintext port.
    pub client: SocketAddr,
    /// The redirect port, which follows Redis Cluster's rules. Port 0: the node accepts only clients with TLS.
    pub redirect: SocketAddr,
    /// The port for reads from replicas, which follows Redis Cluster's rules.
    pub replica: SocketAddr,
    /// The port for other nodes, both TCP and UDP.
    pub bus: SocketAddr,
    /// HTTP for operators.
    pub admin: SocketAddr,
    /// The client ports with TLS. `None`: the node has no such port.
    pub tls: Option<ClientAddrs>,
}

/// A node's addresses for clients, either without TLS or with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ClientAddrs {
    /// The main port, where clients may use any key.
    pub main: SocketAddr,
    /// The redirect port, which follows Redis Cluster's rules.
    pub redirect: SocketAddr,
    /// The port for reads from replicas, which follows Redis Cluster's rules.
    pub replica: SocketAddr,
}

impl Addrs {
    /// The addresses for clients that use TLS, or for those that do not. `None`: the node has no such port.
    pub fn for_clients(&self, uses_tls: bool) -> Option<ClientAddrs> {
        if uses_tls {
            return self.tls;
        }
        let has_port = self.redirect.port() != 0;
        has_port.then_some(ClientAddrs { main: self.client, redirect: self.redirect, replica: self.replica })
    }
}

/// A port of a node, as clients are told to reach it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedAddr {
    /// The IP address and the port.
    pub addr: SocketAddr,
    /// See [`MemberInfo::hostname`].
    pub hostname: Option<String>,
}

impl NamedAddr {
    /// An address of the node with this host name.
    pub fn new(addr: SocketAddr, hostname: Option<&str>) -> Self {
        Self { addr, hostname: hostname.map(str::to_owned) }
    }

    /// The host name, or else the IP address. An IPv6 address has no brackets, as clients expect.
    pub fn host(&self) -> String {
        self.hostname.clone().unwrap_or_else(|| self.addr.ip().to_string())
    }

    /// The port.
    pub fn port(&self) -> u16 {
        self.addr.port()
    }
}

impl fmt::Display for NamedAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.hostname {
            Some(name) => write!(f, "{name}:{}", self.port()),
            None => self.addr.fmt(f),
        }
    }
}

/// The description that a member gossips about itself. Each change has a higher `version`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberInfo {
    /// The node's id and its generation (the start time of its process).
    pub identity: Identity,
    /// Grows whenever the member changes this info, so that receivers can keep the newest one.
    pub version: u32,
    /// A human-readable name.
    pub name: String,
    /// Whether an operator has set the name. If so, and this member dies, a node with the same name replaces it.
    pub is_name_configured: bool,
    /// A random number that the node keeps in its `dir`. If this member dies, a node with the same number replaces it.
    pub dir_id: Option<u64>,
    /// The member's addresses.
    pub addrs: Addrs,
    /// The name that clients get in place of the IP address. Other nodes never resolve it.
    #[serde(default)]
    pub hostname: Option<String>,
    /// The member's share of the slots in hundredths: 100 is weight 1, and a node with 0 owns nothing.
    pub weight: u32,
    /// The member's memory, by which the placement adjusts the weight.
    pub capacity: MemberMemory,
    /// The member's zone (rack, data centre). Replicas are placed in other zones if possible. Empty: none.
    pub zone: String,
    /// Whether the member is leaving: it hands off its slots and gets no new ones.
    pub is_leaving: bool,
    /// Whether the member's process keeps being held up, as by a starved or swapping machine.
    #[serde(default)]
    pub is_slow: bool,
    /// The members whose replicas lag, so that this member's writes may go on without them. Gossip carries that past
    /// the rows that drop those replicas, which take long on a thin link.
    #[serde(default)]
    pub lagging: NodeFilter,
    /// The oldest and the newest cluster version that the member speaks.
    pub protocol: (u16, u16),
    /// The release that the member runs, such as 0.2.0.
    pub release: [u16; 3],
}

/// A member's memory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberMemory {
    /// The member's `maxmemory`. 0: no limit.
    pub bytes: u64,
    /// Whether the member's weight is derived from `bytes`, because no operator has set a weight.
    pub sets_weight: bool,
    /// The large whole databases that the member holds: each one's slot, and about how many bytes it has.
    pub whole_databases: Vec<(u16, u64)>,
}

/// An address, name or directory that only one running node can have. A live member replaces a dead member with the
/// same one.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum ReplacementKey<'a> {
    Address(SocketAddr),
    Name(&'a str),
    Dir(u64),
}

impl MemberInfo {
    fn replacement_keys(&self) -> impl Iterator<Item = ReplacementKey<'_>> {
        std::iter::once(ReplacementKey::Address(self.addrs.bus))
            .chain(self.is_name_configured.then_some(ReplacementKey::Name(&self.name)))
            .chain(self.dir_id.map(ReplacementKey::Dir))
    }

    /// Whether this node replaces `other`: it started later, with the same address, configured name or `dir`.
    pub fn replaces(&self, other: &Self) -> bool {
        self.identity.generation > other.identity.generation
            && self.replacement_keys().any(|mine| other.replacement_keys().any(|its| its == mine))
    }
}

/// A set of nodes that fits into a datagram: a Bloom filter, which may also contain a node that was not added.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeFilter(u64);

impl NodeFilter {
    /// Returns the set with one more node. Ids are random, so their bytes serve as hashes.
    pub fn with(self, id: NodeId) -> Self {
        Self(id.0.to_le_bytes()[..4].iter().fold(self.0, |bits, byte| bits | 1 << (byte % 64)))
    }

    pub(crate) fn contains(self, id: NodeId) -> bool {
        self.with(id) == self
    }
}

/// The state of a member, as others see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Health {
    /// The member replies to probes.
    Alive,
    /// The member missed a probe. It can still refute the suspicion.
    Suspect,
    /// The member is gone, or cut off. Replicas may take over its slots.
    Dead,
    /// The member is dead, and its address has refused a connection. Its process has most likely ended.
    Ended,
}

/// Whether a node in the slot table is alive, and if not, whether it may come back with its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Standing {
    /// The member is alive, or only suspected.
    Alive,
    /// The member was declared dead, but may only be cut off or frozen, and come back with its data.
    Missing,
    /// The member is dead, and its address has refused a connection. Its process has most likely ended.
    Ended,
    /// The member has left, or was replaced.
    Gone,
    /// The member is not in the view: it has just joined, or it was forgotten.
    Unknown,
}

/// A member as this node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The member's own info.
    pub info: MemberInfo,
    /// The member's state.
    pub health: Health,
}

impl Member {
    /// Whether the member can own and replicate slots.
    pub fn may_serve(&self) -> bool {
        matches!(self.health, Health::Alive | Health::Suspect)
    }
}

/// The members that a node knows, itself included. Dead ones stay until they are forgotten.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct View {
    /// Counts this node's changes of its view.
    pub version: u64,
    /// The members by id. For a node that has restarted, only its latest known run.
    pub members: BTreeMap<NodeId, Member>,
}

impl View {
    /// The member with this identity. `None` also if the view has another run (generation) of that node.
    pub fn get(&self, identity: &Identity) -> Option<&Member> {
        self.members.get(&identity.id).filter(|member| member.info.identity == *identity)
    }

    /// Whether this run (generation) of the node is alive or only suspected.
    pub fn is_alive(&self, identity: &Identity) -> bool {
        self.get(identity).is_some_and(Member::may_serve)
    }

    /// The members that are alive or only suspected.
    pub fn live(&self) -> impl Iterator<Item = &Member> {
        self.members.values().filter(|member| member.may_serve())
    }

    /// The bus addresses of the live members, except `left_out`.
    pub fn bus_addrs_except(&self, left_out: &[Identity]) -> Vec<SocketAddr> {
        let members = self.live().map(|member| &member.info).filter(|info| !left_out.contains(&info.identity));
        members.map(|info| info.addrs.bus).collect()
    }

    /// The oldest live member. It publishes the placement.
    pub fn oldest(&self) -> Option<&Member> {
        self.live().min_by_key(|member| member.info.identity)
    }

    /// Each member, and whether it is alive, dead, or gone for good because it has left or was replaced.
    pub fn standings(&self) -> impl Iterator<Item = (&Member, Standing)> {
        let taken: HashSet<ReplacementKey<'_>> =
            self.live().flat_map(|member| member.info.replacement_keys()).collect();

        // Collect the addresses, names and dirs of members that are leaving or have left, too. Suppose B replaces the
        // dead member A, and later leaves. A must still count as replaced, not as missing.
        let mut left: HashMap<ReplacementKey<'_>, u64> = HashMap::new();
        for Member { info, .. } in self.members.values().filter(|member| member.info.is_leaving) {
            for place in info.replacement_keys() {
                let latest = left.entry(place).or_default();
                *latest = info.identity.generation.max(*latest);
            }
        }

        self.members.values().map(move |member| {
            let is_later = |generation: &u64| *generation > member.info.identity.generation;
            let is_replaced = || {
                member
                    .info
                    .replacement_keys()
                    .any(|place| taken.contains(&place) || left.get(&place).is_some_and(is_later))
            };
            let standing = match member.health {
                Health::Alive | Health::Suspect => Standing::Alive,
                _ if member.info.is_leaving || is_replaced() => Standing::Gone,
                Health::Dead => Standing::Missing,
                Health::Ended => Standing::Ended,
            };
            (member, standing)
        })
    }

    /// How many members count for a quorum: the live ones, and the dead ones that have neither left nor were replaced.
    /// Dead members that share an address, configured name or `dir` count as one.
    pub fn quorum_population(&self) -> usize {
        let mut replacement_keys = HashSet::new();
        let is_missing = |(_, standing): &(&Member, Standing)| matches!(standing, Standing::Missing | Standing::Ended);
        let mut counted = self.live().count();
        for (member, _) in self.standings().filter(is_missing) {
            counted += usize::from(
                member.info.replacement_keys().filter(|place| !replacement_keys.insert(*place)).count() == 0,
            );
        }
        counted
    }

    /// Whether more than half of the counted members are alive. Looks at every member, so callers on a hot path keep
    /// the result.
    pub fn has_quorum(&self) -> bool {
        self.live().count() * 2 > self.quorum_population()
    }

    /// Whether the whole cluster stops: all live members are leaving. Without a quorum, unreachable members may still be
    /// serving, so the live ones only leave.
    pub fn has_begun_to_stop(&self) -> bool {
        self.live().all(|member| member.info.is_leaving) && !self.is_cut_off()
    }

    /// Whether there is no quorum, and unreachable members may still be serving.
    pub fn is_cut_off(&self) -> bool {
        !self.has_quorum() && self.standings().any(|(_, standing)| standing == Standing::Missing)
    }

    /// Whether admitting `joiner` could give this side of a partition a quorum beside that of the other side.
    ///
    /// A member that has left counts no more, so its successor is a new member. It is admitted unless the missing
    /// members are a quorum, because a rolling restart must also work while a member is dead.
    pub fn could_make_second_quorum(&self, joiner: &MemberInfo) -> bool {
        let missing = self.standings().filter(|(_, standing)| *standing == Standing::Missing).count();
        let are_missing_a_quorum = missing * 2 > self.quorum_population();

        let has_place_for_joiner = |member: &Member| {
            let has_left = member.info.is_leaving && !member.may_serve();
            let may_be_replaced = !has_left || !are_missing_a_quorum;
            member.info.identity == joiner.identity || may_be_replaced && joiner.replaces(&member.info)
        };

        self.is_cut_off() && !self.members.values().any(has_place_for_joiner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simulation::info;

    /// Builds a view from tuples of node id, address number and health.
    fn view(members: &[(u128, u128, Health)]) -> View {
        let member = |(id, place, health): &(u128, u128, Health)| {
            let info = MemberInfo { identity: info(*id, 1).identity, ..info(*place, 1) };
            (info.identity.id, Member { info, health: *health })
        };
        View { version: 1, members: members.iter().map(member).collect() }
    }

    #[test]
    fn dead_members_count_until_they_are_replaced() {
        let alone = view(&[(1, 1, Health::Alive), (2, 2, Health::Dead), (3, 3, Health::Dead)]);
        assert!(alone.quorum_population() == 3 && !alone.has_quorum());
        let again = view(&[(1, 1, Health::Alive), (2, 2, Health::Dead), (3, 3, Health::Dead), (4, 2, Health::Suspect)]);
        assert!(again.quorum_population() == 3 && again.has_quorum());
        let faraway = view(&[(1, 1, Health::Alive), (2, 2, Health::Dead), (3, 3, Health::Dead), (4, 4, Health::Alive)]);
        assert!(
            faraway.quorum_population() == 4 && !faraway.has_quorum(),
            "nobody knows that it replaces one of the dead"
        );
    }

    #[test]
    fn configured_name_replaces_a_dead_member_at_another_address() {
        let mut view = view(&[(1, 1, Health::Alive), (2, 2, Health::Dead), (3, 3, Health::Alive)]);
        view.members.values_mut().skip(1).for_each(|member| member.info.name = "cache-1".to_owned());
        assert_eq!(view.quorum_population(), 3, "equal default names mean nothing");
        view.members.values_mut().for_each(|member| member.info.is_name_configured = true);
        assert_eq!(view.quorum_population(), 2);
    }

    #[test]
    fn same_dir_replaces_dead_members_at_other_addresses() {
        let mut view =
            view(&[(1, 1, Health::Alive), (2, 2, Health::Dead), (3, 3, Health::Dead), (4, 4, Health::Alive)]);
        view.members.values_mut().skip(1).for_each(|member| member.info.dir_id = Some(7));
        assert_eq!(view.quorum_population(), 2);
    }

    #[test]
    fn members_that_died_at_the_same_address_count_once() {
        let mut members = vec![(1, 1, Health::Alive), (2, 2, Health::Alive)];
        members.extend((3..9).map(|id| (id, 3, Health::Dead)));
        assert!(view(&members).quorum_population() == 3 && view(&members).has_quorum());
        members.push((9, 3, Health::Alive));
        assert_eq!(view(&members).quorum_population(), 3);
    }

    #[test]
    fn member_that_left_may_return_unless_the_missing_ones_are_a_quorum() {
        let successor_of = |place| MemberInfo { identity: info(9, 2).identity, ..info(place, 2) };
        let mut view =
            view(&[(1, 1, Health::Alive), (2, 2, Health::Ended), (3, 3, Health::Dead), (4, 4, Health::Dead)]);
        view.members.get_mut(&info(2, 1).identity.id).unwrap().info.is_leaving = true;
        assert!(view.could_make_second_quorum(&successor_of(2)));
        assert!(!view.could_make_second_quorum(&successor_of(3)));

        view.members.remove(&info(4, 1).identity.id);
        assert!(!view.could_make_second_quorum(&successor_of(2)));
        assert!(view.could_make_second_quorum(&info(9, 2)));
    }

    #[test]
    fn member_that_left_on_purpose_does_not_count() {
        let mut view = view(&[(1, 1, Health::Alive), (2, 2, Health::Dead)]);
        assert!(!view.has_quorum());
        view.members.values_mut().for_each(|member| member.info.is_leaving = !member.may_serve());
        assert!(view.quorum_population() == 1 && view.has_quorum());
    }
}
