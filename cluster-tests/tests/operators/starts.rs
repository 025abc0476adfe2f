//! First starts that could make several clusters.

use std::{
    net::IpAddr,
    path::Path,
    time::{Duration, Instant},
};

use rondache_test_kit::{
    process::{NodeProcess, binary, wait_until_slot_tables_agree},
    programs,
};

use super::{
    KillOnDrop, PORT, REMOTE_ACCESS_FLAGS, count_existing_keys, fill, network_or_skip, start_cluster_on, start_on,
    wait_for_log, words,
};

/// Checks that three one-node clusters, each with writes of its own, merge into the oldest. `meet` must bring them into
/// contact: it gets a function that makes a given machine resolve the seed's name to all three nodes.
fn assert_three_clusters_merge(meet: impl FnOnce(&mut [NodeProcess], &dyn Fn(usize))) {
    let Some(network) = network_or_skip(3) else { return };
    let all: Vec<IpAddr> = (0..3).map(|machine| network.addr(machine)).collect();
    let mut nodes = Vec::new();
    for machine in 0..3 {
        network.set_hosts_entry(machine, "cache", &all[machine..=machine]).expect("a hosts file");
        network.write_etc_file(machine, "host.conf", "multi on\n").expect("a file");
        nodes.push(start_on(&network, machine, "--join cache"));
        nodes[machine].wait_ready();
    }

    let oldest = nodes[0].cluster_id();
    fill(&mut nodes[0].connect_raw(), 0..300, 10);
    fill(&mut nodes[1].connect_raw(), 0..100, 20);
    (100..200).for_each(|key| assert_eq!(nodes[2].connect_raw().query_text(&format!("DEL key:{key}")), "0"));

    meet(&mut nodes, &|machine| network.set_hosts_entry(machine, "cache", &all).expect("a hosts file"));
    wait_until_slot_tables_agree(&mut nodes);

    assert!(nodes.iter().all(|node| node.cluster_id() == oldest));
    let logs: Vec<_> = nodes.iter().map(|node| node.log()).collect();
    assert_eq!(
        (count_existing_keys(&nodes[2], 0..200), count_existing_keys(&nodes[1], 200..300)),
        (Some(0), Some(100)),
        "{}",
        logs.join("\n")
    );
}

#[test]
fn clusters_of_one_merge_and_revive_no_key() {
    assert_three_clusters_merge(|_, introduce| (0..3).for_each(introduce));
}

#[test]
fn node_that_merges_slowly_reaches_the_members_that_have_joined_meanwhile() {
    assert_three_clusters_merge(|nodes, introduce| {
        [0, 2].into_iter().for_each(introduce);
        wait_for_log(&mut nodes[2], "merges into");
        nodes[2].freeze();
        introduce(1);
        wait_until_slot_tables_agree(&mut nodes[..2]);
        nodes[2].thaw();
    });
}

#[test]
fn cluster_that_is_only_a_seed_of_another_stays_apart_and_both_say_so() {
    let Some(network) = network_or_skip(2) else { return };
    network.set_hosts_entry(1, "cache", &[network.addr(1)]).expect("a hosts file");
    let mut nodes = [start_on(&network, 0, ""), start_on(&network, 1, "--join cache")];
    nodes[1].wait_ready();
    network.set_hosts_entry(1, "cache", &[network.addr(0)]).expect("a hosts file");
    nodes.iter_mut().for_each(|node| wait_for_log(node, "another cluster with the same name and secret"));
    assert_ne!(nodes[0].cluster_id(), nodes[1].cluster_id());
}

#[test]
fn nodes_of_srv_records_wait_for_the_expected_number() {
    let (Some(network), Some(dnsmasq)) = (network_or_skip(3), programs::find("dnsmasq")) else { return };

    let mut server = network.command(0, Path::new(&dnsmasq));
    server.args(["--keep-in-foreground", "--conf-file=", "--pid-file=", "--no-resolv", "--no-hosts", "--local=/test/"]);
    for machine in 0..3 {
        server.arg(format!("--srv-host=_cache._tcp.shop.test,pod{machine}.test,{PORT}"));
        server.arg(format!("--host-record=pod{machine}.test,{}", network.addr(machine)));
        let config = format!("nameserver {}\nsearch shop.test\n", network.addr(0));
        network.write_etc_file(machine, "resolv.conf", &config).expect("a file");
    }
    let _server = KillOnDrop(server.spawn().expect("dnsmasq starts"));

    let start = |machine| start_on(&network, machine, "--join dnssrv+_cache._tcp --expect-nodes 3");
    let mut nodes = vec![start(0), start(1)];
    wait_for_log(&mut nodes[0], "waits for 1 more");
    assert!(nodes.iter().all(|node| node.cluster_id().is_none()));

    nodes.push(start(2));
    wait_until_slot_tables_agree(&mut nodes);
}

#[test]
fn merge_revives_no_key_that_a_former_member_has_deleted() {
    let Some(network) = network_or_skip(3) else { return };
    let all: Vec<IpAddr> = (0..3).map(|machine| network.addr(machine)).collect();
    let mut nodes = Vec::new();
    for (machine, seed) in [(0, 0), (1, 1), (2, 1)] {
        network.set_hosts_entry(machine, "cache", &all[seed..=seed]).expect("a hosts file");
        network.write_etc_file(machine, "host.conf", "multi on\n").expect("a file");
        nodes.push(start_on(&network, machine, "--join cache --replicas 0"));
        nodes[machine].wait_ready();
    }
    wait_until_slot_tables_agree(&mut nodes[1..]);

    fill(&mut nodes[0].connect_raw(), 0..100, 10);
    (0..100).for_each(|key| assert_eq!(nodes[1].connect_raw().query_text(&format!("DEL key:{key}")), "0"));
    let deleted = Instant::now();
    nodes[2].wait_until("has trimmed its change lists", |_| deleted.elapsed() > Duration::from_secs(8));

    nodes[2].terminate();
    assert!(nodes[2].wait().success());

    (0..2).for_each(|machine| network.set_hosts_entry(machine, "cache", &all).expect("a hosts file"));
    wait_until_slot_tables_agree(&mut nodes[..2]);
    assert_eq!(count_existing_keys(&nodes[0], 0..100), Some(0));
}

#[test]
fn member_restarts_while_its_name_server_is_silent() {
    let Some(network) = network_or_skip(2) else { return };
    let mut nodes = start_cluster_on(&network, 2, "");
    nodes[1].kill();
    network.drop_incoming_packets(0, "udp dport 53").expect("a filter");
    let config = format!("nameserver {}\noptions timeout:30\n", network.addr(0));
    network.write_etc_file(1, "resolv.conf", &config).expect("a file");
    let flags = format!("{REMOTE_ACCESS_FLAGS} --bind 0.0.0.0 --join a.test,b.test,c.test,d.test,e.test,f.test");
    let began = Instant::now();
    nodes[1].start_again_with(network.command(1, &binary()), &words(&flags));
    nodes[1].wait_until("is in its cluster", |node| node.cluster_id().is_some());
    assert!(began.elapsed() < Duration::from_secs(30), "{}", nodes[1].log());
    assert_eq!(nodes[1].cluster_id(), nodes[0].cluster_id());
}
