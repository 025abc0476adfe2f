//! Makes failure detection depend on TCP reachability, because requests and replication use TCP.
//!
//! Gossip travels by UDP, and data by TCP. A network may carry only one of the two.
//!
//! - **Without UDP.** Each datagram is also sent over the control link. The receiver uses the copy that arrives first.
//! - **Without TCP.** If a connection to a member fails, this node checks the path, and asks the other members to do
//!   the same. A node whose check fails ignores the member's gossip. A member whose gossip all nodes ignore is declared
//!   dead. Each further datagram of that member starts another check, and waits for it. So a path that works again
//!   loses nothing.
//!
//! A check is a handshake, directly or through a third node. It uses full-size packets, so it also detects MTU
//! problems.

use std::{collections::HashMap, net::SocketAddr, sync::Arc, time::Duration};

use rondache_cluster::member::View;
use rondache_protocol::bus::{
    hello::Purpose,
    identity::{Identity, NodeId},
};
use tokio::{task::JoinSet, time::Instant};

use crate::{
    bus::{credentials::Credentials, paths::ConnectOutcome, relay::dial_direct_or_relayed},
    problems::{self, Problems},
};

/// The maximum number of gossip payloads per member that wait for a reachability check. Further ones are dropped.
const HELD_PAYLOADS_MAX: usize = 16;
/// UDP from a member counts as blocked after this many datagrams have arrived only by TCP, over at least
/// [`UDP_SILENCE_MIN`].
const TCP_ONLY_DATAGRAMS_THRESHOLD: u32 = 5;
const UDP_SILENCE_MIN: Duration = Duration::from_secs(3);
/// A member that gossips but cannot be reached is remembered for this long after its last datagram.
const UNREACHABLE_MEMBER_RETENTION: Duration = Duration::from_secs(60);

/// How long a member is reported as reachable only through a third node. Slightly more than the minute after which such
/// a connection is reopened.
const RELAYED_STATE_TTL: Duration = Duration::from_secs(65);

#[derive(Debug)]
struct MemberReachability {
    identity: Identity,
    name: String,
    addr: SocketAddr,
    /// Whether the last check of the member's TCP reachability has failed.
    is_unreachable: bool,
    /// When the member last gossiped although it was unreachable.
    gossiped: Option<Instant>,
    /// The member's gossip, held back until the running check of its TCP reachability ends. `None`: no check runs.
    held: Option<Vec<Vec<u8>>>,
    /// When the member was last reached through a third node, unless it was reached directly since.
    relayed: Option<Instant>,
    /// The datagrams that arrived only by TCP since the last one by UDP: the time of the first, and their count.
    tcp_only_datagrams: Option<(Instant, u32)>,
}

/// Which members this node can reach by TCP. Bound: one entry per known member, and per forgotten member that still
/// gossips.
pub(super) struct Reachability {
    credentials: Arc<Credentials>,
    view: Arc<View>,
    members: HashMap<NodeId, MemberReachability>,
    checks: JoinSet<(NodeId, Option<ConnectOutcome>)>,
}

impl Reachability {
    pub(super) fn new(credentials: Arc<Credentials>) -> Self {
        Self { credentials, view: Arc::default(), members: HashMap::new(), checks: JoinSet::new() }
    }

    pub(super) fn set_view(&mut self, view: Arc<View>) {
        self.members.retain(|id, member| match view.members.get(id) {
            Some(known) => known.info.identity == member.identity,
            None => member.gossiped.is_some_and(|at| at.elapsed() < UNREACHABLE_MEMBER_RETENTION),
        });
        for info in view.members.values().map(|member| &member.info) {
            self.members.entry(info.identity.id).or_insert_with(|| MemberReachability {
                identity: info.identity,
                name: info.name.clone(),
                addr: info.addrs.bus,
                is_unreachable: false,
                gossiped: None,
                held: None,
                relayed: None,
                tcp_only_datagrams: None,
            });
        }
        self.view = view;
    }

    /// Handles the result of an attempt to connect to a member. A new failure starts a reachability check. Returns
    /// whether to ask the other members to try connecting to that member, too.
    pub(super) fn on_connect_outcome(&mut self, to: Identity, path: ConnectOutcome) -> bool {
        let Some(member) = self.members.get_mut(&to.id).filter(|member| member.identity == to) else { return false };
        if matches!(path, ConnectOutcome::Direct | ConnectOutcome::Relayed) {
            member.mark_reachable(path);
            return false;
        }
        let is_news = !member.is_unreachable && member.held.is_none();
        if is_news {
            self.start_check(to.id);
        }
        is_news && path == ConnectOutcome::Silent && self.view.is_alive(&to)
    }

    /// Starts a reachability check, unless one is running.
    pub(super) fn start_check(&mut self, id: NodeId) {
        let me = self.credentials.identity();
        let Some(member) = self.members.get_mut(&id).filter(|member| member.held.is_none() && id != me.id) else {
            return;
        };
        member.held = Some(Vec::new());
        let to = member.identity;
        let addr = member.addr;
        let credentials = self.credentials.clone();
        let others = self.view.bus_addrs_except(&[to, me]);
        self.checks
            .spawn(async move { (id, dial_direct_or_relayed(addr, &credentials, Purpose::Ask, to, others).await.0) });
    }

    /// Waits until a reachability check ends. If the member was reached, returns its gossip that was held back
    /// meanwhile. `None`: no check is running.
    pub(super) async fn next_released_payloads(&mut self) -> Option<Vec<Vec<u8>>> {
        let Ok((id, path)) = self.checks.join_next().await? else { return Some(Vec::new()) };
        let Some(member) = self.members.get_mut(&id) else { return Some(Vec::new()) };
        let payloads = member.held.take().unwrap_or_default();
        if matches!(path, Some(ConnectOutcome::Silent | ConnectOutcome::Refused)) {
            member.is_unreachable = true;
            member.gossiped = (!payloads.is_empty()).then(Instant::now).or(member.gossiped);
            return Some(Vec::new());
        }
        // A rejected handshake also proves that the member is reachable.
        member.mark_reachable(path.unwrap_or(ConnectOutcome::Direct));
        Some(payloads)
    }

    /// Whether the member's gossip is accepted.
    pub(super) fn accepts_gossip_of(&self, id: NodeId) -> bool {
        self.members.get(&id).is_none_or(|member| !member.is_unreachable)
    }

    /// Returns the gossip payload if its sender is reachable by TCP. Otherwise holds it back, and starts a reachability
    /// check. Gossip alone must not keep a member alive, because requests and replication need TCP.
    pub(super) fn accept_or_hold_gossip(&mut self, from: NodeId, payload: Vec<u8>) -> Option<Vec<u8>> {
        if self.accepts_gossip_of(from) {
            return Some(payload);
        }
        self.start_check(from);
        self.members.get_mut(&from)?.held.as_mut().filter(|held| held.len() < HELD_PAYLOADS_MAX)?.push(payload);
        None
    }

    /// Records that a datagram has arrived by UDP, or only by TCP (`is_via_tcp`).
    pub(super) fn note_datagram(&mut self, from: NodeId, is_via_tcp: bool) {
        if let Some(member) = self.members.get_mut(&from) {
            let (since, count) = member.tcp_only_datagrams.unwrap_or((Instant::now(), 0));
            member.tcp_only_datagrams = is_via_tcp.then_some((since, count.saturating_add(1)));
        }
    }

    /// Reports reachability problems. Call it at least once a second.
    pub(super) fn report_problems(&self, problems: &Problems) {
        for MemberReachability { identity, name, addr, gossiped, relayed, tcp_only_datagrams, .. } in
            self.members.values()
        {
            let raise = |what, remedy| problems.raise(problems::ONGOING_PROBLEM_TTL, what, remedy);
            if gossiped.is_some_and(|at| at.elapsed() < UNREACHABLE_MEMBER_RETENTION) {
                raise(
                    format!("{name} sends gossip, but TCP to {addr} fails, so this node counts it as unreachable"),
                    "open that port, and check that the network carries packets as large as the MTU",
                );
            } else if !self.view.is_alive(identity) {
                continue;
            }

            if relayed.is_some_and(|at| at.elapsed() < RELAYED_STATE_TTL) {
                raise(
                    format!("{name} at {addr} is reached only through a third node"),
                    "check routes, firewalls and the MTU between the two",
                );
            }
            if tcp_only_datagrams.is_some_and(|(since, count)| {
                count >= TCP_ONLY_DATAGRAMS_THRESHOLD && since.elapsed() >= UDP_SILENCE_MIN
            }) {
                raise(
                    format!("no UDP arrives from {name}, so gossip uses TCP"),
                    "the cluster works so, but lost packets delay its gossip more: open the bus port for UDP, too",
                );
            }
        }
    }
}

impl MemberReachability {
    fn mark_reachable(&mut self, path: ConnectOutcome) {
        self.is_unreachable = false;
        self.gossiped = None;
        self.relayed = (path == ConnectOutcome::Relayed).then(Instant::now);
    }
}
