//! A node that is embedded in a service, and a member of a cluster whose other nodes are separate processes.

use std::net::{Ipv4Addr, SocketAddr};

use rondache_client::Client;
use rondache_server::{Node, RunningNode, Settings};
use rondache_test_kit::{ports, process::ClusterProcess};

use crate::support::{Load, wait_until};

const KEYS: u32 = 1000;

/// Starts a node in this process that joins the others.
fn start_embedded_node(cluster: &ClusterProcess) -> RunningNode {
    let listen = vec![SocketAddr::from((Ipv4Addr::LOCALHOST, ports::find_free()))];
    let mut settings = Settings { listen, threads: 1, ..Settings::default() };
    settings.cluster.join = cluster.nodes.iter().map(|node| node.addr().to_string()).collect();
    Node::start(settings).expect("free ports")
}

/// A client that accesses the embedded node's own keys without the network.
async fn embedded_client(node: &RunningNode) -> Client {
    let local = node.local();
    let execute = move |name: &[u8], request: &[u8], reply: &mut Vec<u8>| local.execute(name, request, reply);
    Client::builder().seed(node.addr().to_string()).local(execute).build().await.expect("a node")
}

async fn client_of(addr: SocketAddr) -> Client {
    Client::builder().seed(addr.to_string()).build().await.expect("a node")
}

async fn write_keys(client: &Client, prefix: &str) {
    for number in 0..KEYS {
        client.set(format!("{prefix}:{number}"), number).await.expect("SET");
    }
}

async fn assert_all_keys_readable(client: &Client, prefix: &str) {
    for number in 0..KEYS {
        let found = client.get::<Option<u32>>(format!("{prefix}:{number}")).await.expect("GET");
        assert_eq!(found, Some(number), "{prefix}:{number}");
    }
}

/// The number of requests that the client has sent to each node.
fn requests_per_node(client: &Client) -> Vec<(String, u64)> {
    let nodes = client.metrics().nodes;
    nodes.iter().map(|node| (node.node.to_string(), node.families.iter().map(|of| of.requests()).sum())).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn embedded_client_uses_the_network_only_for_other_nodes_keys() {
    let mut cluster = ClusterProcess::start(2, &[]);
    let outside = client_of(cluster.nodes[0].addr()).await;
    write_keys(&outside, "outside").await;

    let node = start_embedded_node(&cluster);
    cluster.wait_settled(3);
    let inside = embedded_client(&node).await;
    wait_until("the client to know all nodes", || inside.nodes().len() == 3).await;

    write_keys(&inside, "inside").await;
    assert_all_keys_readable(&inside, "outside").await;
    assert_all_keys_readable(&outside, "inside").await;

    let own = node.redirect_addrs()[0].to_string();
    let sent = requests_per_node(&inside);
    assert!(sent.iter().all(|(addr, requests)| *addr != own || *requests == 0), "{own}: {sent:?}");

    // About two thirds of the requests go to the other nodes. The range allows for uneven shares.
    let requests: u64 = sent.iter().map(|(_, requests)| requests).sum();
    let all = 2 * u64::from(KEYS);
    assert!((all / 2..all * 5 / 6).contains(&requests), "{requests} of {all}: {sent:?}");

    node.shutdown();
    tokio::task::spawn_blocking(|| node.wait()).await.expect("no panic");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn death_of_another_node_causes_no_error_in_the_service() {
    let mut cluster = ClusterProcess::start(2, &[]);
    let node = start_embedded_node(&cluster);
    cluster.wait_settled(3);
    let inside = embedded_client(&node).await;
    wait_until("the client to know all nodes", || inside.nodes().len() == 3).await;
    write_keys(&inside, "k").await;

    let load = Load::start(&inside);
    load.wait_for_more_calls().await;
    cluster.nodes[1].kill();
    wait_until("the client to know of the death", || inside.nodes().len() == 2).await;
    load.wait_for_more_calls().await;

    load.stop().await.assert_no_errors();
    assert_all_keys_readable(&inside, "k").await;

    node.shutdown();
    tokio::task::spawn_blocking(|| node.wait()).await.expect("no panic");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopping_service_hands_its_slots_over() {
    let mut cluster = ClusterProcess::start(2, &[]);
    let node = start_embedded_node(&cluster);
    cluster.wait_settled(3);
    let inside = embedded_client(&node).await;
    write_keys(&inside, "k").await;
    node.shutdown();
    tokio::task::spawn_blocking(|| node.wait()).await.expect("no panic");
    cluster.wait_settled(2);
    assert_all_keys_readable(&client_of(cluster.nodes[0].addr()).await, "k").await;
}
