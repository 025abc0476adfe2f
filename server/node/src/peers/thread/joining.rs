//! Finds the cluster through its seeds, or starts a new one.
//!
//! 1. The node asks for the cluster at its seeds, and at the addresses of its former members. Those addresses may
//!    belong to anybody by now, so there only the node's own cluster counts.
//! 2. It chooses one cluster, checks that its members are reachable at their advertised addresses, and asks them to
//!    admit it.
//! 3. Those members connect back to the address that the node advertises, and then send their member lists.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use rondache_cluster::{
    member::{MemberInfo, View},
    membership::{exchange::MemberRecord, seal::DatagramKey},
};
use rondache_protocol::{
    bus::{
        hello::{HelloError, Refusal},
        identity::ClusterId,
    },
    slot::WholeDatabases,
};
use rondache_system::secret::secret_u64;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

use super::{
    net::JoinedAs,
    resolve::resolve,
    seeds::{Found, Founding, Seed},
};
use crate::peers::{
    bus::{
        control::{Answer, Introduction, Question},
        credentials::{ClusterFacts, Credentials},
        dial::{DialError, ask, check_advertised},
    },
    saved::SavedCluster,
};

/// The pause between two rounds of asking the seeds, while some seed replies.
const PAUSE_MIN: Duration = Duration::from_millis(300);
/// The maximum backoff between two rounds while no seed replies.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// How often the log says that the node is still looking for its cluster.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// How many former members are asked in a round.
const MEMBERS_AT_ONCE: usize = 16;
/// How many former members are asked in a round once the node has joined its cluster.
const MEMBERS_AT_ONCE_LATER: usize = 3;

/// The data that a node needs to enter a cluster that it has joined or started.
#[derive(Debug)]
pub(super) struct Welcome {
    pub(super) facts: ClusterFacts,
    /// The key with which this node encrypts its datagrams.
    pub(super) datagram_key: DatagramKey,
    /// The datagram keys of members that restarted the same cluster independently.
    pub(super) other_keys: Vec<DatagramKey>,
    pub(super) members: Vec<MemberRecord>,
    pub(super) role: JoinedAs,
}

/// Starts a new cluster with this node alone.
fn found(whole_databases: WholeDatabases) -> Welcome {
    let facts = ClusterFacts { id: ClusterId(fastrand::u128(..)), hash_seed: secret_u64(), whole_databases };
    Welcome {
        facts,
        datagram_key: DatagramKey::random(),
        other_keys: Vec::new(),
        members: Vec::new(),
        role: JoinedAs::Founder,
    }
}

/// Starts a cluster again that this node was in. The other members count as dead. So there is no quorum, and this
/// node's claims stay provisional, until enough of them are back at their addresses.
fn begin_again(saved: &SavedCluster) -> Welcome {
    let infos = saved.members.iter().map(|member| member.info.clone());
    let members = infos.map(|info| MemberRecord { info, renewal: 0, dead_for_ms: Some(0) }).collect();
    Welcome {
        facts: saved.facts,
        datagram_key: DatagramKey::random(),
        other_keys: Vec::new(),
        members,
        role: JoinedAs::FounderAgain,
    }
}

/// Where and how a node looks for its cluster.
#[derive(Clone, Debug)]
pub struct ClusterSearch {
    /// The seeds from the setting `join`.
    pub seeds: Vec<Seed>,
    /// The cluster that the node was in before, to which it returns.
    pub saved: Option<SavedCluster>,
    /// The setting `expect-nodes`: how many nodes a first start waits for.
    pub nodes_expected: usize,
    /// The whole databases of a cluster that this node starts.
    pub whole_databases: WholeDatabases,
}

/// The result of one round over the seeds and the former members.
#[derive(Debug, Default)]
struct Round {
    /// The members of clusters that have answered, each with the address at which it was asked.
    members: Vec<(SocketAddr, Introduction)>,
    /// The results at the addresses where no member of a cluster answered.
    found: Vec<Found>,
    /// Problems by address, for the log.
    troubles: Vec<String>,
    /// The `troubles` that are caused by incompatible versions.
    version_refusals: Vec<String>,
}

/// The result of a member's periodic poll of its seeds.
#[derive(Debug)]
pub(super) struct SeedPoll {
    /// The reply from a part of this node's own cluster that it had lost contact with, and has now rejoined.
    pub(super) welcome: Option<Welcome>,
    /// Other clusters.
    pub(super) others: Vec<Introduction>,
    /// An error text for each node with which this one has no cluster version in common.
    pub(super) version_refusals: Vec<String>,
}

impl ClusterSearch {
    /// Whether there is any address to ask.
    pub(super) fn has_addresses(&self) -> bool {
        !self.seeds.is_empty() || self.saved.as_ref().is_some_and(|saved| !saved.members.is_empty())
    }

    /// Restarts the node's previous cluster, or starts a new cluster if it had none.
    pub(super) fn begin(&self) -> Welcome {
        self.saved.as_ref().map_or_else(|| found(self.whole_databases), begin_again)
    }

    /// Looks for the cluster until one is found or started.
    pub(super) async fn join(self, credentials: Arc<Credentials>, me: MemberInfo) -> Welcome {
        let own = self.saved.as_ref().map(|saved| saved.facts.id);
        let mut founding = Founding::new(own.is_some(), self.nodes_expected);
        let (mut pause, began) = (PAUSE_MIN, Instant::now());
        let mut mentioned: Option<Instant> = None;
        loop {
            let mut round = self.look(&credentials, &me, own, MEMBERS_AT_ONCE, &[]).await;
            let clusters = round.members.iter().map(|(_, cluster)| cluster);
            if let Some(best) = clusters.max_by_key(|cluster| (Some(cluster.facts.id) == own, cluster.rank())) {
                if let Some(welcome) = round.enter(best.facts.id, &credentials, &me).await {
                    return welcome;
                }
                round.found.push(Found::Refusal);
            }
            if founding.should_start_cluster(me.identity, &round.found) {
                match own {
                    Some(cluster) => tracing::warn!(
                        %cluster,
                        "no other member of this node's cluster can be reached ({}): starting the cluster again; it \
                         yields to any living member",
                        round.troubles.join("; ")
                    ),
                    None => tracing::info!("no seed knows a cluster: this node starts one"),
                }
                return self.begin();
            }
            let is_answered =
                round.found.iter().any(|found| matches!(found, Found::Itself | Found::Former | Found::Seeker(_)));
            pause = if is_answered || own.is_some() { PAUSE_MIN } else { (pause * 2).min(PAUSE_MAX) };
            // Seeds that reply usually agree within a second or two, which is not worth a log line.
            let quiet_since = mentioned.or((is_answered && round.members.is_empty()).then_some(began));
            if quiet_since.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
                mentioned = Some(Instant::now());
                if let missing @ 1.. = founding.nodes_missing(&round.found) {
                    round.troubles.push(format!("a new cluster waits for {missing} more by expect-nodes"));
                }
                let seeds = self.seeds.iter().map(Seed::to_string);
                let names: Vec<String> = seeds.chain(own.map(|_| "its former members".to_owned())).collect();
                let troubles = round.troubles.join("; ");
                let way_out = if own.is_some() { "; --new-cluster begins another cluster" } else { "" };
                tracing::warn!("not in a cluster yet; still trying {} ({troubles}){way_out}", names.join(", "));
            }
            sleep(pause.mul_f64(0.75 + fastrand::f64() / 2.0)).await;
        }
    }

    /// Polls the seeds and former members after the node has joined, and rejoins any lost part of its own cluster that
    /// it finds. Skips the addresses of live members.
    pub(super) async fn poll_seeds(self, credentials: Arc<Credentials>, me: MemberInfo, view: Arc<View>) -> SeedPoll {
        let own = credentials.facts().map(|facts| facts.id);
        let mut round = self.look(&credentials, &me, own, MEMBERS_AT_ONCE_LATER, &view.bus_addrs_except(&[])).await;
        round.members.retain(|(_, cluster)| cluster.members.first().is_some_and(|info| !view.is_alive(&info.identity)));
        let welcome = match own {
            Some(own) => round.enter(own, &credentials, &me).await,
            None => None,
        };
        for trouble in round.troubles {
            tracing::debug!("a seed cannot be asked: {trouble}");
        }
        let clusters = round.members.into_iter().map(|(_, cluster)| cluster);
        let others = clusters.filter(|cluster| Some(cluster.facts.id) != own).collect();
        SeedPoll { welcome, others, version_refusals: round.version_refusals }
    }

    /// Asks the seeds, and up to `members_max` former members. Skips the addresses in `known`.
    async fn look(
        &self,
        credentials: &Arc<Credentials>,
        me: &MemberInfo,
        own: Option<ClusterId>,
        members_max: usize,
        known: &[SocketAddr],
    ) -> Round {
        let mut round = Round::default();
        let mut seeds = resolve(&self.seeds, &mut round.troubles).await;
        // Behind NAT a node may be unable to reach its own address.
        round.found.extend(seeds.extract_if(.., |addr| *addr == me.addrs.bus).map(|_| Found::Itself));
        let former = self.saved.iter().flat_map(|saved| &saved.members).map(|member| member.info.addrs.bus);
        let former = fastrand::choose_multiple(
            former.filter(|addr| !seeds.contains(addr) && !known.contains(addr)),
            members_max,
        );
        let mut asked = JoinSet::new();
        for addr in seeds.iter().copied().filter(|addr| !known.contains(addr)).chain(former) {
            let (credentials, is_seed) = (credentials.clone(), seeds.contains(&addr));
            asked.spawn(async move {
                (addr, is_seed, ask(addr, &credentials, None, &Question::Introduce { is_seed }).await)
            });
        }
        while let Some(answered) = asked.join_next().await {
            let Ok((addr, is_seed, answer)) = answered else { continue };
            let is_foreign = |cluster: Option<ClusterId>| !is_seed && cluster != own;
            let stranger = || (Found::Stranger, "a node of another cluster has this address now".to_owned());
            let (found, trouble) = match answer {
                Ok((_, Answer::Introduction(cluster))) if is_foreign(Some(cluster.facts.id)) => stranger(),
                Ok((_, Answer::Introduction(cluster))) => {
                    round.members.push((addr, cluster));
                    continue;
                }
                Ok((peer, answer)) => {
                    // A new node must not start a new cluster beside a former member, whose snapshot would be useless there.
                    let is_returning = answer == Answer::Returning;
                    let found = match is_returning == own.is_some() {
                        true => Found::Seeker(peer.identity),
                        false if is_returning => Found::Former,
                        false => Found::Nobody,
                    };
                    (found, "it is looking for a cluster too".to_owned())
                }
                Err(DialError::Hello(HelloError::Refusing(Refusal::Itself))) => {
                    round.found.push(Found::Itself);
                    continue;
                }
                Err(DialError::Hello(HelloError::Refused(Refusal::WrongSecret { mine }))) if is_foreign(mine) => {
                    stranger()
                }
                Err(DialError::Hello(HelloError::Refused(Refusal::NoSecret))) if !is_seed => stranger(),
                Err(DialError::Hello(HelloError::Refusing(refusal @ Refusal::NoCommonVersion { .. }))) => {
                    round.version_refusals.push(format!("{addr}: {refusal}"));
                    (Found::Refusal, refusal.to_string())
                }
                Err(error) => (found_by(&error), error.to_string()),
            };
            round.found.push(found);
            round.troubles.push(format!("{addr}: {trouble}"));
        }
        round
    }
}

fn found_by(error: &DialError) -> Found {
    match error {
        DialError::Hello(HelloError::Refused(Refusal::NotRondache) | HelloError::Refusing(Refusal::NotRondache)) => {
            Found::Stranger
        }
        DialError::Hello(HelloError::Refused(_) | HelloError::Refusing(_)) => Found::Refusal,
        _ if error.proves_absence() => Found::Nobody,
        _ => Found::Silence,
    }
}

impl Round {
    /// Sends a join request to each member of cluster `id` that has answered, and merges their replies. These members
    /// may not know each other yet, and this node then connects them. `None`: no member has admitted this node.
    async fn enter(&mut self, id: ClusterId, credentials: &Arc<Credentials>, me: &MemberInfo) -> Option<Welcome> {
        let mut asked = JoinSet::new();
        for (addr, cluster) in self.members.iter().filter(|(_, cluster)| cluster.facts.id == id) {
            let Some(member) = cluster.members.first().cloned() else { continue };
            let (addr, credentials, question) = (*addr, credentials.clone(), Question::Join(id, Box::new(me.clone())));
            asked.spawn(async move { (addr, ask_to_join(addr, &member, &credentials, &question).await) });
        }
        let mut joined: Option<Welcome> = None;
        while let Some(answered) = asked.join_next().await {
            match (answered, &mut joined) {
                (Ok((_, Ok(welcome))), None) => joined = Some(welcome),
                (Ok((_, Ok(welcome))), Some(joined)) => {
                    joined.other_keys.push(welcome.datagram_key);
                    joined.members.extend(welcome.members);
                }
                (Ok((addr, Err(trouble))), _) => self.troubles.push(format!("{addr}: {trouble}")),
                (Err(_), _) => {}
            }
        }
        joined
    }
}

async fn ask_to_join(
    addr: SocketAddr,
    member: &MemberInfo,
    credentials: &Credentials,
    question: &Question,
) -> Result<Welcome, String> {
    if member.addrs.bus != addr {
        check_advertised(member, credentials).await?;
    }
    match ask(addr, credentials, None, question).await.map_err(|error| error.to_string())?.1 {
        Answer::Welcome { facts, datagram_key, members } => {
            // This node must be able to communicate with all members.
            let mut live = members.iter().filter(|entry| entry.dead_for_ms.is_none());
            live.try_for_each(|entry| credentials.admits(entry.info.addrs.bus.ip())).map_err(|no| no.to_string())?;
            Ok(Welcome { facts, datagram_key, other_keys: Vec::new(), members, role: JoinedAs::Member })
        }
        Answer::Refused(reason) => Err(reason),
        _ => Err("it is not in that cluster any more".to_owned()),
    }
}
