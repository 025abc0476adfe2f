//! The Rust client on real networks.

use std::time::{Duration, Instant};

use rondache_client::{
    Client, SubscriptionEvent,
    cache::{Cache, Table},
};
use rondache_test_kit::{TEST_TIMEOUT, process::ClusterProcess};
use tokio::time::timeout;

use super::{network_or_skip, start_cluster_on};

#[tokio::test]
async fn subscriber_leaves_a_frozen_node() {
    let cluster = ClusterProcess::start(3, &[]);
    let builder = Client::builder().seed(cluster.nodes[0].addr().to_string()).silence_max(Duration::MAX);
    let client = builder.deadline(TEST_TIMEOUT).build().await.unwrap();
    let mut news = client.subscribe("news").await.unwrap();
    let at =
        cluster.nodes.iter().position(|node| node.connect_raw().query_text("CLIENT LIST").contains(" sub=1")).unwrap();
    cluster.nodes[at].freeze();
    news.add("sport");
    assert_eq!(timeout(Duration::from_secs(10), news.next_event()).await, Ok(Some(SubscriptionEvent::Resubscribed)));
    cluster.nodes[(at + 1) % 3].connect_raw().query_text("PUBLISH sport goal");
    assert_eq!(timeout(TEST_TIMEOUT, news.next_message()).await.unwrap().unwrap().payload, "goal");
}

#[tokio::test]
async fn one_main_port_behind_a_firewall_serves_tables_and_ends_their_leases() {
    let Some(network) = network_or_skip(2) else { return };
    let nodes = start_cluster_on(&network, 2, "");
    let from_here = format!("ip saddr {}", network.test_process_addr());
    network.drop_incoming_packets(0, &format!("{from_here} tcp dport != {}", nodes[0].port())).unwrap();
    network.drop_incoming_packets(1, &from_here).unwrap();
    let mut holder = nodes[0].connect_raw();
    holder.assert_reply("CLIENT CAPA shared", "+OK|");
    (0..20).for_each(|key| _ = holder.query_text(&format!("FETCH row:{key}")));
    drop(holder);

    let client =
        Client::builder().seed(nodes[0].addr().to_string()).connect_timeout(TEST_TIMEOUT).build().await.unwrap();
    let cache = Cache::builder().read_timeout(Duration::from_secs(2)).build(client);
    let rows: Table<u32, u32> = cache.table("row", TEST_TIMEOUT).loader(|key| async move { Ok(key) });
    let began = Instant::now();
    for key in (0..20).chain(0..20) {
        assert_eq!(rows.get(&key).await.unwrap(), key);
    }
    assert_eq!((rows.metrics().counts.hits, rows.metrics().counts.read_failures), (20, 0));
    assert!(began.elapsed() < Duration::from_millis(2500), "a lease has lasted for its three seconds");
}
