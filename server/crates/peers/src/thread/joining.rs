//! Finds the cluster through its seeds, or starts a new one.
//!
//! 1. The node asks for the cluster at its seeds, and at the addresses of its former members. Those addresses may
//!    belong to anybody by now, so there only the node's own cluster counts.
//! 2. It chooses one cluster, checks that its members are reachable at their advertised addresses, and asks them to
//!    admit it.
//! 3. Those members connect back to the address that the node advertises, and then send their member lists.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use rondache_cluster::{
    absence::AddressSurvey,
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
use rondache_system::secret::secure_random_u64;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

use super::{
    net::JoinedAs,
    resolve::{ResolvedSeeds, resolve},
    seeds::{BootstrapDecider, Seed, SeedProbeResult},
};
use crate::{
    bus::{
        control::{Answer, ClusterDescription, Question},
        credentials::{ClusterFacts, Credentials},
        dial::{DialError, ask, check_advertised_addr},
    },
    saved::SavedCluster,
    shared_catalog::SharedCatalog,
};

/// The pause between two rounds of asking the seeds, while some seed replies.
const SEED_RETRY_BACKOFF_MIN: Duration = Duration::from_millis(300);
/// The maximum backoff between two rounds while no seed replies.
pub(super) const SEED_RETRY_BACKOFF_MAX: Duration = Duration::from_secs(5);
/// How often the log says that the node is still looking for its cluster.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// How many former members are asked in a round.
const FORMER_MEMBERS_PER_ROUND: usize = 16;
/// How many former members are asked in a round once the node is in a cluster with a quorum.
const FORMER_MEMBERS_PER_ROUND_AFTER_JOIN: usize = 3;

/// The data that a node needs to enter a cluster that it has joined or started.
#[derive(Debug)]
pub(super) struct JoinResult {
    pub(super) facts: ClusterFacts,
    /// The key with which this node encrypts its datagrams.
    pub(super) datagram_key: DatagramKey,
    /// The datagram keys of members that restarted the same cluster independently.
    pub(super) other_keys: Vec<DatagramKey>,
    pub(super) members: Vec<MemberRecord>,
    pub(super) role: JoinedAs,
}

/// Starts a new cluster with this node alone.
fn start_new_cluster(whole_databases: WholeDatabases) -> JoinResult {
    let facts = ClusterFacts { id: ClusterId(fastrand::u128(..)), hash_seed: secure_random_u64(), whole_databases };
    JoinResult {
        facts,
        datagram_key: DatagramKey::random(),
        other_keys: Vec::new(),
        members: Vec::new(),
        role: JoinedAs::Founder,
    }
}

/// Starts a cluster again that this node was in. The other members count as dead. So there is no quorum, and this
/// node's claims stay provisional, until enough of them are back at their addresses.
fn restart_saved_cluster(saved: &SavedCluster) -> JoinResult {
    let infos = saved.members.iter().map(|member| member.info.clone());
    let members = infos.map(|info| MemberRecord { info, renewal: 0, dead_for_ms: Some(0) }).collect();
    JoinResult {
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
    /// The setting `expect-nodes`: how many nodes a first start waits for. `None`, with `new-cluster`: it waits
    /// neither for nodes nor for silent seeds.
    pub nodes_expected: Option<usize>,
    /// The node's catalog, which lists the processes that have missed a stop of the cluster.
    pub catalog: Arc<SharedCatalog>,
    /// The setting `whole-databases` (databases that keep all keys in one slot), used if this node starts a new
    /// cluster.
    pub whole_databases: WholeDatabases,
}

/// The result of one round over the seeds and the former members.
#[derive(Debug, Default)]
struct SearchRound {
    /// The members of clusters that have answered, each with the address at which it was asked.
    members: Vec<(SocketAddr, ClusterDescription)>,
    /// The results at the addresses where no member of a cluster answered.
    found: Vec<SeedProbeResult>,
    /// The addresses of nodes that have missed a stop of the cluster, and still run.
    left_behind: Vec<SocketAddr>,
    /// Each address that was asked, and whether it is sure that no other member runs there.
    asked: Vec<(SocketAddr, bool)>,
    /// Problems by address, for the log.
    troubles: Vec<String>,
    /// The `troubles` that are caused by incompatible versions.
    version_refusals: Vec<String>,
    /// Whether a member that goes on serving has refused this node.
    is_refused: bool,
}

/// The result of a member's periodic poll of its seeds.
#[derive(Debug)]
pub(super) struct SeedPoll {
    /// Set if the poll found members of this node's own cluster that it had lost contact with. This node has asked to
    /// join them again, and this is their reply.
    pub(super) welcome: Option<JoinResult>,
    /// Where members may be running.
    pub(super) addresses: AddressSurvey,
    /// Other clusters.
    pub(super) others: Vec<ClusterDescription>,
    /// The addresses of nodes that have missed a stop of this cluster, and still run.
    pub(super) left_behind: Vec<SocketAddr>,
    /// The cluster that was restored from a stop which this node has missed.
    pub(super) successor: Option<ClusterDescription>,
    /// An error text for each node with which this one has no cluster version in common.
    pub(super) version_refusals: Vec<String>,
}

impl ClusterSearch {
    /// Whether there is any address to ask.
    pub(super) fn has_addresses(&self) -> bool {
        !self.seeds.is_empty() || self.saved.as_ref().is_some_and(|saved| !saved.members.is_empty())
    }

    /// Restarts the node's previous cluster, or starts a new cluster if it had none.
    pub(super) fn start_or_restart_cluster(&self) -> JoinResult {
        self.saved.as_ref().map_or_else(|| start_new_cluster(self.whole_databases), restart_saved_cluster)
    }

    /// Looks for the cluster until one is found or started.
    pub(super) async fn join_or_start_cluster(self, credentials: Arc<Credentials>, me: MemberInfo) -> JoinResult {
        let own = self.saved.as_ref().map(|saved| saved.facts.id);
        let mut founding = BootstrapDecider::new(own.is_some(), self.nodes_expected);
        let mut pause = SEED_RETRY_BACKOFF_MIN;
        let began = Instant::now();
        let mut mentioned = None::<Instant>;
        let mut was_refused = false;

        loop {
            let seeds = tokio::select! {
                seeds = resolve(&self.seeds) => seeds,
                Some(welcome) = self.rejoin_without_seeds(&credentials, &me) => return welcome,
            };
            let mut round = self.run_search_round(seeds, &credentials, &me, own, FORMER_MEMBERS_PER_ROUND, &[]).await;

            let clusters = round.members.iter().map(|(_, cluster)| cluster);
            if let Some(best) = clusters.max_by_key(|cluster| (Some(cluster.facts.id) == own, cluster.merge_priority()))
            {
                if let Some(welcome) = round.join_cluster(best.facts.id, &credentials, &me).await {
                    return welcome;
                }
                round.found.push(SeedProbeResult::Refusal);
            }

            // A member that has refused this node has newer keys and users, also while it restarts.
            was_refused |= round.is_refused;
            if !was_refused && founding.should_start_cluster(me.identity, &round.found) {
                match own {
                    Some(cluster) => tracing::warn!(
                        %cluster,
                        "no other member of this node's cluster can be reached ({}): starting the cluster again, and \
                         still looking for them",
                        round.troubles.join("; ")
                    ),
                    None => tracing::info!("no seed knows a cluster: this node starts one"),
                }
                return self.start_or_restart_cluster();
            }

            let is_answered = round.found.iter().any(|found| {
                matches!(
                    found,
                    SeedProbeResult::Itself | SeedProbeResult::ReturningMember | SeedProbeResult::SearchingNode(_)
                )
            });
            pause = if is_answered || own.is_some() {
                SEED_RETRY_BACKOFF_MIN
            } else {
                (pause * 2).min(SEED_RETRY_BACKOFF_MAX)
            };

            // Delay the first warning if the seeds reply but have no cluster yet. They usually form one in a second or
            // two.
            let quiet_since = mentioned.or((is_answered && round.members.is_empty()).then_some(began));
            if quiet_since.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
                mentioned = Some(Instant::now());
                let reason = founding.reason_to_wait(&round.found);
                let may_force = own.is_some() || reason.is_some();
                round.troubles.extend(reason);
                let seeds = self.seeds.iter().map(Seed::to_string);
                let names: Vec<String> = seeds.chain(own.map(|_| "its former members".to_owned())).collect();
                let troubles = round.troubles.join("; ");
                let way_out = if may_force { "; --new-cluster founds an empty cluster all the same" } else { "" };
                tracing::warn!("not in a cluster yet; still trying {} ({troubles}){way_out}", names.join(", "));
            }

            sleep(pause.mul_f64(0.75 + fastrand::f64() / 2.0)).await;
        }
    }

    /// While the DNS lookup of the seeds is slow, asks the former members until one admits this node. Never starts a
    /// cluster, because the seeds may still lead to one. `None`: this node was never in a cluster.
    async fn rejoin_without_seeds(&self, credentials: &Arc<Credentials>, me: &MemberInfo) -> Option<JoinResult> {
        let own = self.saved.as_ref()?.facts.id;
        loop {
            sleep(SEED_RETRY_BACKOFF_MIN).await;
            let seeds = ResolvedSeeds::default();
            let mut round =
                self.run_search_round(seeds, credentials, me, Some(own), FORMER_MEMBERS_PER_ROUND, &[]).await;
            if let Some(welcome) = round.join_cluster(own, credentials, me).await {
                return Some(welcome);
            }
        }
    }

    /// Polls the seeds and former members after the node has joined, and rejoins any lost part of its own cluster that
    /// it finds. Skips the addresses of live members. `addresses` is the result of the last poll.
    pub(super) async fn poll_seeds(
        self,
        credentials: Arc<Credentials>,
        me: MemberInfo,
        view: Arc<View>,
        mut addresses: AddressSurvey,
    ) -> SeedPoll {
        let own = credentials.facts().map(|facts| facts.id);
        let seeds = resolve(&self.seeds).await;
        let known = view.bus_addrs_except(&[]);
        let usable_seeds = seeds.addrs.iter().copied().filter(|addr| addr.is_ipv4() == me.addrs.bus.is_ipv4());
        addresses.seeds = seeds.troubles.is_empty().then(|| usable_seeds.collect());
        addresses.is_one_name = self.seeds.len() == 1;

        let members_max =
            if view.has_quorum() { FORMER_MEMBERS_PER_ROUND_AFTER_JOIN } else { FORMER_MEMBERS_PER_ROUND };
        let mut round = self.run_search_round(seeds, &credentials, &me, own, members_max, &known).await;

        // A round asks only some of the dead members, so keep the earlier results of the others.
        let is_of_dead_member =
            |addr| view.members.values().any(|it| it.info.addrs.bus == addr) && !known.contains(&addr);
        addresses.unused.retain(|addr| is_of_dead_member(*addr) && round.asked.iter().all(|(asked, _)| asked != addr));
        addresses.unused.extend(round.asked.iter().filter(|(_, is_unused)| *is_unused).map(|(addr, _)| *addr));

        round.members.retain(|(_, cluster)| cluster.members.first().is_some_and(|info| !view.is_alive(&info.identity)));
        let is_successor = |cluster: &ClusterDescription| {
            view.oldest().is_some_and(|it| cluster.missed_stop.contains(&it.info.identity))
        };
        let successor = round.members.iter().map(|(_, cluster)| cluster).find(|cluster| is_successor(cluster)).cloned();
        let welcome = match own.filter(|_| successor.is_none()) {
            Some(own) => round.join_cluster(own, &credentials, &me).await,
            None => None,
        };
        for trouble in round.troubles {
            tracing::debug!("a seed cannot be asked: {trouble}");
        }
        let clusters = round.members.into_iter().map(|(_, cluster)| cluster);
        let others = clusters.filter(|cluster| Some(cluster.facts.id) != own).collect();
        SeedPoll {
            welcome,
            addresses,
            others,
            left_behind: round.left_behind,
            successor,
            version_refusals: round.version_refusals,
        }
    }

    /// Asks the seeds, and up to `members_max` former members. Skips the addresses in `known`.
    async fn run_search_round(
        &self,
        seeds: ResolvedSeeds,
        credentials: &Arc<Credentials>,
        me: &MemberInfo,
        own: Option<ClusterId>,
        members_max: usize,
        known: &[SocketAddr],
    ) -> SearchRound {
        let found = vec![SeedProbeResult::Silence; seeds.troubles.len()];
        let mut round = SearchRound { found, troubles: seeds.troubles, ..SearchRound::default() };

        let mut seeds = seeds.addrs;
        // Do not dial a seed that is this node's own address: behind NAT it may be unreachable from here.
        round.found.extend(seeds.extract_if(.., |addr| *addr == me.addrs.bus).map(|_| SeedProbeResult::Itself));
        let former = self.saved.iter().flat_map(|saved| &saved.members).map(|member| member.info.addrs.bus);
        let former = fastrand::choose_multiple(
            former.filter(|addr| !seeds.contains(addr) && !known.contains(addr)),
            members_max,
        );

        let mut asked = JoinSet::new();
        for addr in seeds.iter().copied().filter(|addr| !known.contains(addr)).chain(former) {
            let credentials = credentials.clone();
            let is_seed = seeds.contains(&addr);
            asked.spawn(async move {
                (addr, is_seed, ask(addr, &credentials, None, &Question::Introduce { is_seed }).await)
            });
        }

        while let Some(answered) = asked.join_next().await {
            let Ok((addr, is_seed, answer)) = answered else { continue };
            let is_foreign = |cluster: Option<ClusterId>| !is_seed && cluster != own;
            let stranger =
                || (SeedProbeResult::ForeignProcess, "a node of another cluster has this address now".to_owned());

            let (found, trouble) = match answer {
                Ok((_, Answer::Introduction(cluster))) if is_foreign(Some(cluster.facts.id)) => stranger(),
                Ok((_, Answer::Introduction(cluster))) if self.catalog.missed_stop().contains(&cluster.oldest) => {
                    round.left_behind.push(addr);
                    (SeedProbeResult::ForeignProcess, "it has missed the cluster's stop".to_owned())
                }
                Ok((_, Answer::Introduction(cluster))) => {
                    round.members.push((addr, cluster));
                    round.asked.push((addr, false));
                    continue;
                }
                Ok((peer, answer)) => {
                    // Let a restarted member start the cluster, rather than a new node. A new node would create a new
                    // cluster, in which the member's snapshot is useless.
                    let is_returning = answer == Answer::Returning;
                    let found = match is_returning == own.is_some() {
                        true => SeedProbeResult::SearchingNode(peer.identity),
                        false if is_returning => SeedProbeResult::ReturningMember,
                        false => SeedProbeResult::Nobody,
                    };
                    (found, "it is looking for a cluster too".to_owned())
                }
                Err(DialError::Hello(HelloError::Refusing(Refusal::Itself))) => {
                    round.found.push(SeedProbeResult::Itself);
                    round.asked.push((addr, true));
                    continue;
                }
                Err(DialError::Hello(HelloError::Refused(Refusal::WrongSecret { mine }))) if is_foreign(mine) => {
                    stranger()
                }
                Err(DialError::Hello(HelloError::Refused(Refusal::NoSecret))) if !is_seed => stranger(),
                Err(DialError::Hello(HelloError::Refusing(refusal @ Refusal::NoCommonVersion { .. }))) => {
                    round.version_refusals.push(format!("{addr}: {refusal}"));
                    (SeedProbeResult::Refusal, refusal.to_string())
                }
                Err(error) => (classify_dial_error(&error), error.to_string()),
            };

            let is_no_member = matches!(found, SeedProbeResult::Nobody | SeedProbeResult::ForeignProcess);
            round.asked.push((addr, is_no_member && !round.left_behind.contains(&addr)));

            // A name may also have addresses of the IP version that this network does not carry.
            let is_usable = found != SeedProbeResult::Silence || addr.is_ipv4() == me.addrs.bus.is_ipv4();
            round.found.extend(is_usable.then_some(found));
            round.troubles.push(format!("{addr}: {trouble}"));
        }
        round
    }
}

fn classify_dial_error(error: &DialError) -> SeedProbeResult {
    match error {
        DialError::Hello(HelloError::Refused(Refusal::NotRondache) | HelloError::Refusing(Refusal::NotRondache)) => {
            SeedProbeResult::ForeignProcess
        }
        DialError::Hello(HelloError::Refused(_) | HelloError::Refusing(_)) => SeedProbeResult::Refusal,
        _ if error.proves_peer_is_gone() => SeedProbeResult::Nobody,
        _ => SeedProbeResult::Silence,
    }
}

impl SearchRound {
    /// Sends a join request to each member of cluster `id` that has answered, and merges their replies. These members
    /// may not know each other yet, and this node then connects them. `None`: no member has admitted this node.
    async fn join_cluster(
        &mut self,
        id: ClusterId,
        credentials: &Arc<Credentials>,
        me: &MemberInfo,
    ) -> Option<JoinResult> {
        let mut asked = JoinSet::new();
        for (addr, cluster) in self.members.iter().filter(|(_, cluster)| cluster.facts.id == id) {
            let Some(member) = cluster.members.first().cloned() else { continue };
            let addr = *addr;
            let credentials = credentials.clone();
            let question = Question::Join(id, Box::new(me.clone()));
            asked.spawn(async move { (addr, ask_to_join(addr, &member, &credentials, &question).await) });
        }

        let mut joined: Option<JoinResult> = None;
        while let Some(answered) = asked.join_next().await {
            match (answered, &mut joined) {
                (Ok((_, Ok(Ok(welcome)))), None) => joined = Some(welcome),
                (Ok((_, Ok(Ok(welcome)))), Some(joined)) => {
                    joined.other_keys.push(welcome.datagram_key);
                    joined.members.extend(welcome.members);
                }
                (Ok((addr, Ok(Err(reason)))), _) => {
                    self.is_refused = true;
                    self.troubles.push(format!("{addr}: {reason}"));
                }
                (Ok((addr, Err(trouble))), _) => self.troubles.push(format!("{addr}: {trouble}")),
                (Err(_), _) => {}
            }
        }
        joined
    }
}

/// The inner error is the member's refusal.
async fn ask_to_join(
    addr: SocketAddr,
    member: &MemberInfo,
    credentials: &Credentials,
    question: &Question,
) -> Result<Result<JoinResult, String>, String> {
    if member.addrs.bus != addr {
        check_advertised_addr(member, credentials).await?;
    }
    match ask(addr, credentials, None, question).await.map_err(|error| error.to_string())?.1 {
        Answer::Welcome { facts, datagram_key, members } => {
            // Do not join if this node's settings forbid the address of any live member.
            let mut live = members.iter().filter(|entry| entry.dead_for_ms.is_none());
            live.try_for_each(|entry| credentials.check_peer_allowed(entry.info.addrs.bus.ip()))
                .map_err(|no| no.to_string())?;
            Ok(Ok(JoinResult { facts, datagram_key, other_keys: Vec::new(), members, role: JoinedAs::Member }))
        }
        Answer::Refused(reason) => Ok(Err(reason)),
        Answer::Returning => Err("it is stopping".to_owned()),
        _ => Err("it is not in that cluster any more".to_owned()),
    }
}
