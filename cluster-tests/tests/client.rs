//! The Rust client against a cluster of real processes.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::{Duration, Instant},
};

use rondache_client::{
    Client, HedgeConfig, ReadPolicy,
    cache::{Cache, Table},
};
use rondache_test_kit::process::{ClusterProcess, wait_until_slot_tables_agree};

use crate::support::{Load, wait_until};

/// The longest that a call may take while its node dies.
const FAILOVER_LATENCY_MAX: Duration = Duration::from_millis(1200);

async fn client_seeded_with(cluster: &ClusterProcess, nodes: &[usize]) -> Client {
    let seeds = cluster.addrs(nodes);
    Client::builder().seeds(seeds.iter().map(ToString::to_string)).build().await.expect("a seed")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_sends_requests_to_owners_and_finds_every_key() {
    let cluster = ClusterProcess::start(3, &[]);
    let client = client_seeded_with(&cluster, &[0]).await;
    assert!(client.is_cluster());
    assert_eq!(client.nodes().len(), 3, "{client:?}");

    client.mset((0..1000).map(|number| (format!("k{number}"), number))).await.expect("MSET");
    let values: Vec<Option<u32>> = client.mget((0..1000).map(|number| format!("k{number}"))).await.expect("MGET");
    assert_eq!(values, (0..1000).map(Some).collect::<Vec<_>>());
    assert_eq!(client.dbsize().await.expect("DBSIZE"), 1000);

    let mut found = 0;
    let mut walk = client.scan::<String>("*", 100);
    while let Some(key) = walk.next_item().await {
        key.expect("SCAN");
        found += 1;
    }
    assert_eq!(found, 1000);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = ".ci/ignored alone"]
async fn death_of_the_only_seed_causes_no_error() {
    let mut cluster = ClusterProcess::start(3, &[]);
    let client = client_seeded_with(&cluster, &[0]).await;
    let load = Load::start(&client);
    load.wait_for_more_calls().await;
    cluster.nodes[0].kill();
    wait_until("the client to know", || client.nodes().len() == 2).await;
    load.wait_for_more_calls().await;
    let seen = load.stop().await;
    seen.assert_no_errors();
    assert!(seen.slowest < FAILOVER_LATENCY_MAX, "{seen}");
    assert_eq!(client.nodes().len(), 2, "{client:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn joining_node_gets_its_share_of_requests_without_an_error() {
    let mut cluster = ClusterProcess::start(2, &[]);
    let client = client_seeded_with(&cluster, &[0]).await;
    let load = Load::start(&client);
    load.wait_for_more_calls().await;

    cluster.add();
    wait_until("the client to know the new node", || client.nodes().len() == 3).await;
    cluster.wait_settled(3);
    load.wait_for_more_calls().await;
    let seen = load.stop().await;
    seen.assert_no_errors();

    let newcomer = cluster.nodes[2].redirect_addr().to_string();
    let metrics = client.metrics();
    assert!(metrics.nodes.iter().any(|node| *node.node == *newcomer), "{newcomer}: {metrics:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaving_node_causes_no_error() {
    let mut cluster = ClusterProcess::start(3, &[]);
    let client = client_seeded_with(&cluster, &[0, 1, 2]).await;
    let load = Load::start(&client);
    load.wait_for_more_calls().await;
    cluster.nodes[2].terminate();
    wait_until("the client to know", || client.nodes().len() == 2).await;
    assert!(cluster.nodes[2].wait().success());
    load.wait_for_more_calls().await;
    load.stop().await.assert_no_errors();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_survives_the_loss_of_all_seeds_but_one() {
    let mut cluster = ClusterProcess::start(3, &[]);
    let client = client_seeded_with(&cluster, &[0, 1, 2]).await;
    let load = Load::start(&client);
    load.wait_for_more_calls().await;

    for (lost, left) in [(0, 2), (1, 1)] {
        cluster.nodes[lost].kill();
        wait_until("the client to know", || client.nodes().len() == left).await;
        load.wait_for_more_calls().await;
        if left > 1 {
            // The replicas must be complete again before another node may be lost.
            for node in cluster.nodes.iter_mut().skip(1) {
                node.wait_settled(left);
            }
        }
    }
    load.stop().await.assert_no_errors();

    // A new client must find the remaining node.
    let late = client_seeded_with(&cluster, &[0, 1, 2]).await;
    late.set("late", 1).await.expect("SET");
    assert_eq!(late.get::<Option<u32>>("late").await.expect("GET"), Some(1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_serve_reads_under_every_policy() {
    let cluster = ClusterProcess::start(3, &["--zone", "east"]);
    let writer = client_seeded_with(&cluster, &[0]).await;
    writer.mset((0..300).map(|number| (format!("k{number}"), number))).await.expect("MSET");

    for policy in [
        ReadPolicy::RoundRobin,
        ReadPolicy::Random,
        ReadPolicy::Weighted,
        ReadPolicy::LeastOutstanding,
        ReadPolicy::Fastest,
        ReadPolicy::SameZoneFirst,
    ] {
        let builder = Client::builder().seed(cluster.addrs(&[0])[0].to_string()).read_policy(policy).zone("east");
        let client = builder.hedge(HedgeConfig::default()).build().await.expect("a seed");

        // Poll until all values are visible, because replicas lag slightly behind the acknowledged writes.
        let complete = async {
            loop {
                let mut values = Vec::new();
                for number in 0..300 {
                    values.push(client.get::<Option<u32>>(format!("k{number}")).await.expect("GET"));
                }
                if values.into_iter().eq((0..300).map(Some)) {
                    break;
                }
            }
        };
        tokio::time::timeout(Duration::from_secs(20), complete).await.expect("the replicas to have what was written");

        let refused: u64 = client.metrics().nodes.iter().flat_map(|node| &node.families).map(|f| f.errors).sum();
        assert_eq!(refused, 0, "{policy:?}: replicas sent reads away");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = ".ci/ignored alone"]
async fn reads_from_replicas_do_not_wait_for_a_frozen_owner() {
    let mut cluster = ClusterProcess::start(3, &[]);
    wait_until_slot_tables_agree(&mut cluster.nodes);
    let hedge = HedgeConfig::default().with_budget(1.0, 1000);
    let builder = Client::builder().seed(cluster.addrs(&[0])[0].to_string()).read_policy(ReadPolicy::RoundRobin);
    let client = builder.hedge(hedge).build().await.expect("a seed");
    client.mset((0..300).map(|number| (format!("k{number}"), number))).await.expect("MSET");

    // Warm up, so that the client has measured the latencies of all nodes.
    for _ in 0..3 {
        for number in 0..300 {
            client.get::<Option<u32>>(format!("k{number}")).await.expect("GET");
        }
    }

    cluster.nodes[1].freeze();
    let mut slowest = Duration::ZERO;
    for number in 0..300 {
        let began = Instant::now();
        client.get::<Option<u32>>(format!("k{number}")).await.expect("GET");
        slowest = slowest.max(began.elapsed());
    }
    cluster.nodes[1].thaw();
    assert!(slowest < Duration::from_millis(500), "{slowest:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tables_return_no_error_and_no_old_value_when_a_node_is_killed() {
    let mut cluster = ClusterProcess::start(3, &[]);
    let client = client_seeded_with(&cluster, &[0]).await;
    let cache = Cache::new(client.clone());

    let rounds = Arc::new(AtomicU64::new(0));
    let last_round = Arc::new(AtomicU64::new(u64::MAX));
    let mut tasks = tokio::task::JoinSet::new();
    for task in 0..16 {
        let version = Arc::new(AtomicU64::new(0));
        let rounds = rounds.clone();
        let last_round = last_round.clone();
        let origin = version.clone();
        let table = cache.table(&format!("table{task}"), Duration::from_secs(600)).local(task % 2 * 100);
        let table: Table<u8, u64> = table.loader(move |_| std::future::ready(Ok(origin.load(SeqCst))));

        tasks.spawn(async move {
            while rounds.fetch_add(1, SeqCst) < last_round.load(SeqCst) {
                let version = version.fetch_add(1, SeqCst) + 1;
                table.invalidate_many(&[1, 2, 3]).await.expect("an invalidation");
                for _ in 0..3 {
                    assert_eq!(table.get_many(&[1, 2, 3]).await.expect("a read"), [version; 3]);
                }
            }
        });
    }

    wait_until("some rounds", || rounds.load(SeqCst) > 200).await;
    cluster.nodes[0].kill();
    wait_until("the client to know", || client.nodes().len() == 2).await;
    last_round.store(rounds.load(SeqCst) + 200, SeqCst);
    tasks.join_all().await;
}
