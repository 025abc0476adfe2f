//! Networks that carry only some packets, or carry them slowly.

use rondache_cluster_tests::netns::Network;
use rondache_test_kit::process::{NodeProcess, wait_until_slot_tables_agree};

use super::{
    count_existing_keys, fill, network_or_skip, run_doctor, start_cluster_on, wait_for_live_members, wait_for_log,
};

/// Drops the packets to the third of three nodes that match the nftables `condition`. Checks that the other two nodes
/// serve all keys, and that the third does again once the rule is removed.
fn assert_failover_on_packet_loss(condition: &str) {
    let Some(network) = network_or_skip(3) else { return };
    let mut nodes = start_cluster_on(&network, 3, "--write-acks 1");
    fill(&mut nodes[0].connect_raw(), 0..300, 3000);

    network.drop_incoming_packets(2, condition).expect("a rule");
    // Send large packets, so that their loss is noticed. Ignore the reply: the request may fail during the failover.
    nodes[0].connect_raw().query(&Vec::from_iter(
        (0..100).map(|at| if at == 0 { "EXISTS".to_owned() } else { at.to_string().repeat(500) }),
    ));

    nodes[..2].iter_mut().for_each(|node| node.wait_settled(2));
    assert_eq!(count_existing_keys(&nodes[1], 0..300), Some(300));
    wait_for_log(&mut nodes[0], "sends gossip, but TCP to");
    nodes[0].wait_until("tells the doctor", |node| run_doctor(node).1.contains("sends gossip, but TCP to"));

    network.run(2, "nft flush ruleset").expect("the rule is removed");
    wait_until_slot_tables_agree(&mut nodes);
    assert_eq!(count_existing_keys(&nodes[2], 0..300), Some(300));
}

#[test]
fn node_that_gets_no_tcp_is_failed_over() {
    assert_failover_on_packet_loss("tcp dport 16379");
}

#[test]
fn node_that_gets_no_large_packets_is_failed_over() {
    assert_failover_on_packet_loss("meta length > 1400");
}

fn block_udp(network: &Network, machines: usize) {
    (0..machines).for_each(|machine| network.drop_incoming_packets(machine, "meta l4proto udp").expect("a rule"));
}

#[test]
fn cluster_works_without_udp_and_says_so() {
    let Some(network) = network_or_skip(3) else { return };
    block_udp(&network, 3);
    let mut nodes = start_cluster_on(&network, 3, "--write-acks 1");
    fill(&mut nodes[0].connect_raw(), 0..300, 10);
    nodes.iter_mut().for_each(|node| wait_for_log(node, "so gossip uses TCP"));
    assert!(!nodes.iter().map(NodeProcess::log).any(|log| log.contains("a member is dead")));
    nodes[0].wait_until("tells the doctor", |node| run_doctor(node).1.contains("no UDP arrives from"));
    network.pull_cable(2).expect("a cut");
    wait_for_live_members(&mut nodes[0], 2);
    assert_eq!(count_existing_keys(&nodes[0], 0..300), Some(300));
    network.plug_cable(2).expect("a heal");
    wait_until_slot_tables_agree(&mut nodes);
}

#[test]
fn slow_link_costs_the_replicas_and_no_key() {
    let Some(network) = network_or_skip(2) else { return };
    let mut nodes = start_cluster_on(&network, 2, "--maxmemory 100mb");
    let mut wire = nodes[0].connect_raw();
    // Use a whole database: its keys have one owner, so only that owner's replication stream uses the link.
    assert_eq!(wire.query_text("SELECT 8"), "OK");
    fill(&mut wire, 0..1000, 10_000);

    let owner = nodes.iter().position(|node| {
        let status = node.status();
        status["members"][status["myself"].as_u64().unwrap_or(0) as usize]["keys"] == 1000
    });
    let owner = owner.expect("the database has an owner");
    network.run(owner, "tc qdisc add dev DEV root tbf rate 20mbit burst 32kb latency 50ms").expect("a slow link");

    let mut wire = nodes[owner].connect_raw();
    assert_eq!(wire.query_text("SELECT 8"), "OK");
    (0..30).for_each(|_| fill(&mut wire, 0..1000, 10_000));
    assert_eq!(wire.query_text("DBSIZE"), "1000");
    assert!(wire.query_text("INFO stats").contains("evicted_keys:0\r"));

    wait_for_log(&mut nodes[owner], "fell too far behind");
    nodes[owner].wait_until("has its replicas again", |node| matches!(node.admin_get("/healthz"), Ok((200, _))));
}
