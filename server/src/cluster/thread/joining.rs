//! Finds the cluster through its seeds, or starts a new one.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use rondache_cluster::{
    member::{Addrs, MemberInfo},
    membership::{exchange::Entry, seal::DatagramKey},
};
use rondache_protocol::{
    bus::{
        hello::{HelloError, Refusal},
        identity::ClusterId,
    },
    slot::WholeDatabases,
};
use tokio::{
    net::lookup_host,
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use super::{
    net::JoinedAs,
    seeds::{Found, Founding, Seed},
};
use crate::{
    cluster::{
        bus::{
            control::{Answer, Question},
            credentials::{ClusterFacts, Credentials},
            dial::{DialError, ask},
        },
        saved::SavedCluster,
    },
    system::secret::secret_u64,
};

/// The pause between two rounds while some seed replies …
const PAUSE_MIN: Duration = Duration::from_millis(300);
/// … and, if none does, up to this.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// How often the log says that the node is still looking for its cluster.
const MENTION_EVERY: Duration = Duration::from_secs(10);
/// How many former members are asked in a round.
const MEMBERS_AT_ONCE: usize = 16;
/// Limit for resolving a name.
const RESOLVE_DEADLINE: Duration = Duration::from_secs(5);

/// A cluster that this node can be in from now on.
#[derive(Debug)]
pub(super) struct Welcome {
    pub(super) facts: ClusterFacts,
    /// The key with which this node encrypts its datagrams.
    pub(super) datagram_key: DatagramKey,
    /// The keys of members that started the same cluster again separately.
    pub(super) other_keys: Vec<DatagramKey>,
    pub(super) members: Vec<Entry>,
    pub(super) role: JoinedAs,
}

/// Starts a new cluster with this node alone.
pub(super) fn found(whole_databases: WholeDatabases) -> Welcome {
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
pub(super) fn begin_again(saved: &SavedCluster) -> Welcome {
    let infos = saved.members.iter().map(|member| member.info.clone());
    let members = infos.map(|info| Entry { info, renewal: 0, dead_for_ms: Some(0) }).collect();
    Welcome {
        facts: saved.facts,
        datagram_key: DatagramKey::random(),
        other_keys: Vec::new(),
        members,
        role: JoinedAs::FounderAgain,
    }
}

/// The seeds, and the addresses of up to `members_max` random members of the cluster that this node was in.
pub(super) fn places(seeds: &[Seed], saved: Option<&SavedCluster>, members_max: usize) -> Vec<Seed> {
    let members = fastrand::choose_multiple(saved.into_iter().flat_map(|saved| &saved.members), members_max);
    let place = |addrs: &Addrs| Seed {
        host: addrs.bus.ip().to_string(),
        client_port: addrs.client.port(),
        bus_port: addrs.bus.port(),
    };
    seeds.iter().cloned().chain(members.into_iter().map(|member| place(&member.info.addrs))).collect()
}

/// The result of one round over the seeds.
#[derive(Debug, Default)]
struct Round {
    welcome: Option<Welcome>,
    found: Vec<Found>,
    /// Problems by address, for the log.
    troubles: Vec<String>,
}

impl Round {
    fn take_welcome(&mut self, facts: ClusterFacts, datagram_key: DatagramKey, members: Vec<Entry>) {
        match &mut self.welcome {
            None => {
                let role = JoinedAs::Member;
                self.welcome = Some(Welcome { facts, datagram_key, other_keys: Vec::new(), members, role });
            }
            // Both lists are of the same cluster, whose parts may not know each other yet. This node connects them.
            Some(welcome) if welcome.facts == facts => {
                welcome.other_keys.push(datagram_key);
                welcome.members.extend(members);
            }
            Some(_) => {}
        }
    }

    fn refusal(&mut self, addr: SocketAddr, refusal: &Refusal) -> Found {
        self.troubles.push(format!("{addr}: {refusal}"));
        Found::Refusal
    }
}

/// Looks for the cluster until one is found or started. `saved` is the one that the node was in before.
pub(super) async fn join(
    seeds: Vec<Seed>,
    saved: Option<SavedCluster>,
    credentials: Arc<Credentials>,
    me: MemberInfo,
    whole_databases: WholeDatabases,
) -> Welcome {
    let mut founding = Founding::new(saved.is_some());
    let mut pause = PAUSE_MIN;
    let began = Instant::now();
    let mut mentioned: Option<Instant> = None;
    loop {
        let places = places(&seeds, saved.as_ref(), MEMBERS_AT_ONCE);
        let round = look(&places, &credentials, &me).await;
        if let Some(welcome) = round.welcome {
            return welcome;
        }
        if founding.may_found(me.identity, &round.found) {
            if let Some(saved) = &saved {
                tracing::warn!(
                    cluster = %saved.facts.id,
                    "no other member of this node's cluster can be reached: starting the cluster again; it yields to \
                     any living member"
                );
                return begin_again(saved);
            }
            let welcome = found(whole_databases);
            tracing::info!(cluster = %welcome.facts.id, "no seed knows a cluster: this node starts one");
            return welcome;
        }
        let is_answered = round.found.iter().any(|found| matches!(found, Found::Itself | Found::Seeker(_)));
        pause = if is_answered || saved.is_some() { PAUSE_MIN } else { (pause * 2).min(PAUSE_MAX) };
        // Seeds that reply usually agree within a second or two, which is not worth a log line.
        let quiet_since = mentioned.or(is_answered.then_some(began));
        if quiet_since.is_none_or(|at| at.elapsed() >= MENTION_EVERY) {
            mentioned = Some(Instant::now());
            let names: Vec<String> = places.iter().map(Seed::to_string).collect();
            let troubles = round.troubles.join("; ");
            let way_out = if saved.is_some() { "; --new-cluster begins another cluster" } else { "" };
            tracing::warn!("not in a cluster yet; still trying {} ({troubles}){way_out}", names.join(", "));
        }
        sleep(pause.mul_f64(0.75 + fastrand::f64() / 2.0)).await;
    }
}

/// Asks the members at the seeds for members that this node may no longer know.
pub(super) async fn look_again(seeds: Vec<Seed>, credentials: Arc<Credentials>, me: MemberInfo) -> Option<Welcome> {
    let round = look(&seeds, &credentials, &me).await;
    for trouble in round.troubles {
        tracing::debug!("a seed cannot be asked: {trouble}");
    }
    round.welcome
}

async fn look(seeds: &[Seed], credentials: &Arc<Credentials>, me: &MemberInfo) -> Round {
    let mut round = Round::default();
    let mut asked = JoinSet::new();
    for addr in resolve(seeds, &mut round.troubles).await {
        let (credentials, question) = (credentials.clone(), Question::Join(Box::new(me.clone())));
        asked.spawn(async move { (addr, ask(addr, &credentials, None, &question).await) });
    }
    while let Some(answered) = asked.join_next().await {
        let Ok((addr, answer)) = answered else { continue };
        let found = match answer {
            Ok((_, Answer::Welcome { facts, datagram_key, members })) => {
                let live = members.iter().filter(|entry| entry.dead_for_ms.is_none());
                match live.map(|entry| credentials.admits(entry.info.addrs.bus.ip())).find_map(Result::err) {
                    None => {
                        round.take_welcome(facts, datagram_key, members);
                        continue;
                    }
                    // This node could not communicate with all members.
                    Some(refusal) => round.refusal(addr, &refusal),
                }
            }
            Ok((_, Answer::Refused(refusal))) => round.refusal(addr, &refusal),
            Ok((peer, _)) => {
                round.troubles.push(format!("{addr} is looking for a cluster too"));
                Found::Seeker(peer.identity)
            }
            Err(DialError::Hello(HelloError::Refusing(Refusal::Itself))) => Found::Itself,
            Err(error) => {
                round.troubles.push(format!("{addr}: {error}"));
                match &error {
                    DialError::Hello(HelloError::Refused(refusal) | HelloError::Refusing(refusal)) => match refusal {
                        Refusal::NotRondache => Found::Stranger,
                        _ => Found::Refusal,
                    },
                    _ if error.proves_absence() => Found::Nobody,
                    _ => Found::Silence,
                }
            }
        };
        round.found.push(found);
    }
    round
}

/// The bus addresses of all seeds, without duplicates.
async fn resolve(seeds: &[Seed], troubles: &mut Vec<String>) -> Vec<SocketAddr> {
    let mut addrs = Vec::new();
    for seed in seeds {
        match timeout(RESOLVE_DEADLINE, lookup_host((seed.host.as_str(), seed.bus_port))).await {
            Ok(Ok(found)) => addrs.extend(found),
            Ok(Err(error)) => troubles.push(format!("{} cannot be resolved: {error}", seed.host)),
            Err(_) => troubles.push(format!("{} does not resolve in time", seed.host)),
        }
    }
    addrs.sort_unstable();
    addrs.dedup();
    addrs
}
