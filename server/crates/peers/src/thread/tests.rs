//! Whole cluster threads over real sockets.

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use rondache_cluster::{
    member::{Health, MemberInfo, View},
    membership::{
        GossipSettings,
        seal::{DatagramKey, Sealer},
    },
    simulation::info,
};
use rondache_protocol::{bus::identity::ClusterId, slot::WholeDatabases, time::UnixTime};
use tokio::{net::UdpSocket, time::timeout};
use tokio_util::sync::CancellationToken;

use super::{ClusterThreadHandles, Options, bind, joining::ClusterSearch, seeds::Seed, start};
use crate::{
    bus::credentials::ClusterFacts,
    saved::{SavedCluster, SavedMember},
    status::{GossipCount, GossipStats},
};

const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

struct Node {
    stats: Arc<GossipStats>,
    started: ClusterThreadHandles,
    shutdown: CancellationToken,
    me: MemberInfo,
    bus: SocketAddr,
}

impl Drop for Node {
    fn drop(&mut self) {
        self.shutdown.cancel();
    }
}

impl Node {
    fn seed(&self) -> Seed {
        seed(self.bus)
    }

    async fn wait_for_view(&self, what: impl Fn(&View) -> bool) {
        let mut view = self.started.net.view.clone();
        let seen = timeout(WAIT_TIMEOUT, view.wait_for(|view| what(view))).await;
        assert!(seen.is_ok(), "{:?} sees {:#?}", self.me.identity, self.started.net.view());
    }

    async fn wait_for_live_members(&self, count: usize) {
        self.wait_for_view(|view| view.live().count() == count).await;
    }

    async fn wait_until_joined(&self) -> ClusterFacts {
        let mut joined = self.started.net.joined.clone();
        let joined = timeout(WAIT_TIMEOUT, joined.wait_for(Option::is_some)).await.expect("it joins in time");
        joined.expect("the thread runs").expect("it was waited for").facts
    }
}

fn seed(bus: SocketAddr) -> Seed {
    Seed { host: bus.ip().to_string(), client_port: 1, bus_port: bus.port() }
}

fn options(id: u128, secret: &str, shutdown: &CancellationToken) -> (Options, SocketAddr) {
    let sockets = bind((Ipv4Addr::LOCALHOST, 0).into()).expect("a free port");
    let bus = sockets.addr().expect("a bound socket");
    let mut me = info(id, 1000 + id as u64);
    me.addrs.bus = bus;

    let options = Options {
        me,
        cluster_name: "shop".to_owned(),
        secret: secret.to_owned(),
        search: ClusterSearch {
            seeds: Vec::new(),
            saved: None,
            nodes_expected: Some(1),
            catalog: crate::Cluster::new(info(id, 0).identity.id, UnixTime::ZERO, &Default::default()).catalog,
            whole_databases: WholeDatabases::default(),
        },
        tuning: GossipSettings { forget_after: Duration::from_secs(60), ..GossipSettings::default() },
        sockets,
        admits: Arc::new(|_| Ok(())),
        on_stream: Arc::new(|_, _, _| {}),
        on_refusal: Arc::new(|_, _| {}),
        stats: Arc::default(),
        problems: Arc::default(),
        memory: Arc::new(()),
        shutdown: shutdown.clone(),
    };
    (options, bus)
}

fn start_node(id: u128, secret: &str, seeds: &[Seed]) -> Node {
    let shutdown = CancellationToken::new();
    let (mut options, bus) = options(id, secret, &shutdown);
    options.search.seeds = seeds.to_vec();
    start_node_with(options, &shutdown, bus)
}

fn start_node_with(options: Options, shutdown: &CancellationToken, bus: SocketAddr) -> Node {
    let me = options.me.clone();
    let stats = options.stats.clone();
    Node { started: start(options).expect("a thread"), shutdown: shutdown.clone(), me, bus, stats }
}

/// Ends the node's thread, which closes its sockets as a crash does.
async fn crash(node: Node) {
    node.shutdown.cancel();
    timeout(WAIT_TIMEOUT, async {
        while !node.started.thread.is_finished() {
            tokio::task::yield_now().await;
        }
    })
    .await
    .expect("it ends in time");
}

#[tokio::test]
async fn nodes_join_and_a_crash_is_detected_at_once() {
    // No suspicion runs out during the test, so only the closed sockets can prove the crash.
    let start_patient = |id, seeds: &[Seed]| {
        let shutdown = CancellationToken::new();
        let (mut options, bus) = options(id, "s", &shutdown);
        options.search.seeds = seeds.to_vec();
        options.tuning.suspicion = 3 * WAIT_TIMEOUT;
        start_node_with(options, &shutdown, bus)
    };

    let first = start_patient(1, &[]);
    let others = [start_patient(2, &[first.seed()]), start_patient(3, &[first.seed()])];
    first.wait_for_live_members(3).await;
    for other in &others {
        other.wait_for_live_members(3).await;
        assert_eq!(other.wait_until_joined().await, first.wait_until_joined().await);
    }

    let [second, third] = others;
    let victim = third.me.identity;
    crash(third).await;

    first.wait_for_view(|view| view.get(&victim).is_some_and(|member| member.health == Health::Dead)).await;
    second.wait_for_view(|view| !view.is_alive(&victim)).await;
}

#[tokio::test]
async fn nodes_that_start_with_the_same_seeds_form_one_cluster() {
    let shutdown = CancellationToken::new();
    let prepared: Vec<_> = (1..=3).map(|id| options(id, "s", &shutdown)).collect();
    let seeds: Vec<Seed> = prepared.iter().map(|(_, bus)| seed(*bus)).collect();
    let mut nodes = Vec::new();
    for (mut options, bus) in prepared {
        options.search.seeds.clone_from(&seeds);
        nodes.push(start_node_with(options, &shutdown, bus));
    }
    for node in &nodes {
        node.wait_for_live_members(3).await;
        assert_eq!(node.wait_until_joined().await, nodes[0].wait_until_joined().await);
    }
}

#[tokio::test]
async fn separately_restarted_parts_of_a_cluster_merge() {
    let facts = ClusterFacts { id: ClusterId(7), hash_seed: 3, whole_databases: WholeDatabases::ALL_BUT_DB_0 };
    let again = |id| {
        let shutdown = CancellationToken::new();
        let (mut options, bus) = options(id, "s", &shutdown);
        options.search.saved = Some(SavedCluster {
            name: "shop".to_owned(),
            facts,
            dir_id: None,
            members: Vec::new(),
            obstacles: Vec::new(),
        });
        start_node_with(options, &shutdown, bus)
    };

    let first = again(1);
    let second = again(2);
    assert_eq!((first.wait_until_joined().await, second.wait_until_joined().await), (facts, facts));

    let third = start_node(3, "s", &[first.seed(), second.seed()]);
    let nodes = [first, second, third];
    for node in &nodes {
        node.wait_for_live_members(3).await;
    }

    // Watch each node for 2 s, long enough to declare a member dead. All three must stay alive, which shows that they
    // can decrypt each other's datagrams.
    for node in &nodes {
        let mut view = node.started.net.view.clone();
        let missed = timeout(Duration::from_secs(2), view.wait_for(|view| view.live().count() < 3)).await;
        assert!(missed.is_err(), "{:?} sees {:#?}", node.me.identity, node.started.net.view());
    }
}

#[tokio::test]
async fn node_with_the_wrong_secret_does_not_join() {
    let first = start_node(1, "s", &[]);
    let stranger = start_node(2, "wrong", &[first.seed()]);
    let second = start_node(3, "s", &[first.seed()]);
    first.wait_for_live_members(2).await;
    second.wait_for_live_members(2).await;
    assert_eq!(*stranger.started.net.joined.borrow(), None);
}

#[tokio::test]
async fn changed_info_and_departure_reach_other_members() {
    let first = start_node(1, "s", &[]);
    let second = start_node(2, "s", &[first.seed()]);
    first.wait_for_live_members(2).await;
    let id = second.me.identity.id;
    second.started.net.update_own_info(|info| info.is_leaving = true).await;
    first.wait_for_view(|view| view.members.get(&id).is_some_and(|member| member.info.is_leaving)).await;
    second.started.net.depart().await;
    first.wait_for_view(|view| !view.is_alive(&second.me.identity)).await;
}

#[tokio::test]
async fn node_can_join_during_a_flood_of_invalid_datagrams() {
    let first = start_node(1, "s", &[]);
    let bus = first.bus;
    let ended = CancellationToken::new();

    // Flood with datagrams under a wrong key. They cost the receiver most, because only decryption exposes them.
    let garbage = Sealer::new(&DatagramKey::new([0; 32]), info(2, 1).identity).seal(&[0; 1300]).expect("a number");
    let floods: Vec<_> = (0..4)
        .map(|_| {
            let ended = ended.clone();
            let garbage = garbage.clone();
            std::thread::spawn(move || {
                let socket = std::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
                while !ended.is_cancelled() {
                    // Failed sends do not matter for the flood.
                    let _ = socket.send_to(&garbage, bus);
                }
            })
        })
        .collect();

    // The flood lasts until the node has joined, or the test has failed.
    let flooding = ended.drop_guard();
    let second = start_node(2, "s", &[first.seed()]);
    second.wait_until_joined().await;

    drop(flooding);
    floods.into_iter().for_each(|flood| flood.join().expect("no panic"));
}

#[tokio::test]
async fn forged_and_foreign_datagrams_are_dropped_and_counted() {
    let first = start_node(1, "s", &[]);
    first.wait_until_joined().await;

    let stranger = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a free port");
    let forged = Sealer::new(&DatagramKey::new([0; 32]), info(2, 1).identity).seal(b"you are dead").expect("a number");
    for datagram in [&b"garbage"[..], &forged, &[0; 3000]] {
        stranger.send_to(datagram, first.bus).await.expect("it is sent");
    }

    timeout(WAIT_TIMEOUT, async {
        while first.stats.get(GossipCount::DatagramsRefused) < 3 {
            tokio::task::yield_now().await;
        }
    })
    .await
    .expect("they are counted");
    assert_eq!(first.started.net.view().members.len(), 1);
}

#[tokio::test]
async fn node_that_restarted_the_cluster_alone_is_heard_by_a_member_without_seeds() {
    let first = start_node(1, "s", &[]);
    let facts = first.wait_until_joined().await;
    let shutdown = CancellationToken::new();

    // The proxy does not listen yet, so the second node cannot reach the first.
    let proxy = tokio::net::TcpSocket::new_v4().unwrap();
    proxy.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let mut saved = SavedMember { info: first.me.clone(), seen_at: rondache_system::clock::unix_time() };
    saved.info.addrs.bus = proxy.local_addr().unwrap();

    let (mut options, bus) = options(2, "s", &shutdown);
    options.search.saved = Some(SavedCluster {
        name: "shop".to_owned(),
        facts,
        dir_id: None,
        members: vec![saved],
        obstacles: Vec::new(),
    });
    let second = start_node_with(options, &shutdown, bus);
    second.wait_until_joined().await;

    let proxy = proxy.listen(8).unwrap();
    let target = first.bus;
    tokio::spawn(async move {
        while let Ok((mut near, _)) = proxy.accept().await {
            let mut far = tokio::net::TcpStream::connect(target).await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut near, &mut far).await });
        }
    });

    second.wait_for_live_members(2).await;
    first.wait_for_live_members(2).await;
}
