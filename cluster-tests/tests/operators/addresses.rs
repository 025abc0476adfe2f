//! Addresses that now belong to another node, and addresses that other nodes cannot reach.

use std::{
    net::{IpAddr, Ipv6Addr, SocketAddr},
    process::Command,
};

use rondache_test_kit::{
    ports,
    process::{ClusterProcess, NodeProcess, binary, wait_until_slot_tables_agree},
    programs,
};

use super::{
    PORT, REMOTE_ACCESS_FLAGS, count_existing_keys, fill, network_or_skip, start_on, wait_for_live_members,
    wait_for_log, words,
};

#[test]
fn restarted_node_ignores_another_cluster_at_the_address_of_a_former_member() {
    for strangers in [REMOTE_ACCESS_FLAGS, "--cluster-secret a-secret-of-other-test-nodes"] {
        let mut cluster = ClusterProcess::start(2, &Vec::from_iter(REMOTE_ACCESS_FLAGS.split(' ')));
        let own = cluster.nodes[0].cluster_id();
        let taken = cluster.nodes[1].port();
        cluster.nodes[0].wait_until("has saved the other", |node| {
            std::fs::read_to_string(node.cluster_file()).is_ok_and(|saved| saved.contains(&format!(":{taken}")))
        });
        cluster.nodes.iter_mut().for_each(NodeProcess::kill);

        let mut stranger = NodeProcess::start_on(taken, &words(strangers));
        stranger.wait_ready();
        let restarted = &mut cluster.nodes[0];
        restarted.start_again(&words(REMOTE_ACCESS_FLAGS));
        restarted.wait_ready();

        assert_eq!(restarted.cluster_id(), own);
        assert_eq!(stranger.status()["members"].as_array().map(Vec::len), Some(1));
    }
}

#[test]
fn crashed_node_replaces_itself_by_its_dir_at_other_addresses() {
    let mut cluster = ClusterProcess::start(3, &["--partition-policy", "majority"]);
    let [first, _, moving] = &mut cluster.nodes[..] else { unreachable!() };

    for host in 2..6 {
        moving.kill();
        wait_for_live_members(first, 2);
        let addr = SocketAddr::new([127, 0, 0, host].into(), moving.port());
        moving.start_again_at(addr, &words(&format!("--partition-policy majority --join {}", first.addr())));
        moving.wait_settled(3);
    }
    first.wait_until("is healthy", |node| matches!(node.admin_get("/healthz"), Ok((200, _))));

    moving.kill();
    wait_for_live_members(first, 2);
    assert_eq!(first.status()["has_majority"], true);
}

#[test]
fn node_that_advertises_an_unreachable_address_is_refused_with_the_reason() {
    let Some(network) = network_or_skip(2) else { return };
    let join = format!("--join {}", network.addr(0));
    for (of_seed, of_joiner) in [("", "--advertise 127.0.0.1"), ("--advertise 127.0.0.1", "")] {
        let mut seed = start_on(&network, 0, of_seed);
        seed.wait_ready();
        let mut joiner = start_on(&network, 1, &format!("{join} {of_joiner}"));
        wait_for_log(&mut joiner, "advertises 127.0.0.1:16379 for other nodes, but cannot be reached there");
        assert_eq!((joiner.cluster_id(), seed.status()["members"].as_array().map(Vec::len)), (None, Some(1)));
    }
}

#[test]
fn nodes_on_all_addresses_need_no_default_route() {
    let Some(network) = network_or_skip(2) else { return };
    let start = |machine, more: &str| start_on(&network, machine, &format!("--bind 0.0.0.0 {more}"));
    wait_until_slot_tables_agree(&mut [start(0, ""), start(1, &format!("--join {}", network.addr(0)))]);
}

#[test]
fn advertised_ports_may_differ_from_the_inner_ones() {
    let Some(network) = network_or_skip(2) else { return };

    let chain = "add table ip test; add chain ip test in { type nat hook prerouting priority 0; };";
    for (outer, inner) in [(7001, PORT), (8001, PORT + 1000), (30_000, PORT + 10_000)] {
        let rule = format!("add rule ip test in meta l4proto {{ tcp, udp }} th dport {outer} redirect to :{inner}");
        network.run(1, &format!("nft {chain} {rule}")).expect("a rule");
    }
    network
        .drop_incoming_packets(1, "meta l4proto { tcp, udp } ct direction original ct original proto-dst 16379")
        .expect("a rule");

    // The node is behind port forwarding, and cannot itself reach the address that it advertises.
    let outer = format!("{}:7001@30000", network.addr(1));
    let behind = start_on(&network, 1, &format!("--join {outer} --advertise {outer}"));
    let mut nodes = [start_on(&network, 0, &format!("--join {outer}")), behind];
    wait_until_slot_tables_agree(&mut nodes);

    fill(&mut nodes[0].connect_raw(), 0..100, 10);
    assert_eq!(count_existing_keys(&nodes[0], 0..100), Some(100));

    let mut cluster_client = rondache_test_kit::wire::Wire::connect(nodes[0].redirect_addr());
    let moved = format!(" {}:8001", network.addr(1));
    assert!((0..100).any(|key| cluster_client.query_text(&format!("GET key:{key}")).ends_with(&moved)));
}

#[test]
fn redis_cli_follows_moved_to_an_ipv6_address() {
    let Some(cli) = programs::find("redis-cli") else { return };
    let start = |arguments: &str| {
        let addr = SocketAddr::new(IpAddr::V6(Ipv6Addr::LOCALHOST), ports::find_free());
        NodeProcess::start_with(Command::new(binary()), addr, &words(arguments))
    };
    let first = start("");
    let mut nodes = [start(&format!("--join {}", first.addr())), first];
    wait_until_slot_tables_agree(&mut nodes);
    let lines: String = (0..20).map(|key| format!("SET key:{key} value\n")).collect();
    let port = nodes[0].redirect_addr().port().to_string();
    let output = programs::run(Command::new(cli).args(["-c", "-h", "::1", "-p", &port]), lines.as_bytes());
    assert_eq!(count_existing_keys(&nodes[1], 0..20), Some(20), "{output:?}");
}
