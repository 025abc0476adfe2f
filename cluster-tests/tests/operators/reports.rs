//! Probes, warnings and reports of losses say what is true.

use rondache_test_kit::process::{ClusterProcess, NodeProcess, wait_until_slot_tables_agree};

use super::{count_existing_keys, fill, network_or_skip, run_doctor, start_cluster_on, wait_for_log, words};

#[test]
fn doctor_warns_of_a_crowded_zone_until_another_has_as_many_nodes() {
    let mut cluster = ClusterProcess::start(0, &[]);
    for zone in ["east", "east", "west"] {
        cluster.add_with(&["--zone", zone]);
    }
    wait_until_slot_tables_agree(&mut cluster.nodes);

    let warns = |node: &NodeProcess| run_doctor(node).1.contains("east");
    cluster.nodes[0].wait_until("warns", warns);

    cluster.add_with(&["--zone", "west"]);
    wait_until_slot_tables_agree(&mut cluster.nodes);
    cluster.nodes[0].wait_until("warns no more", |node| !node.status()["problems"].to_string().contains("zone"));
}

#[test]
fn single_node_is_healthy_only_when_its_snapshot_is_loaded() {
    let mut node = NodeProcess::start(&[]);
    node.wait_ready();
    fill(&mut node.connect_raw(), 0..50_000, 10);

    for _ in 0..3 {
        node.terminate();
        assert!(node.wait().success());
        node.start_again(&[]);

        node.wait_until("is healthy", |node| matches!(node.admin_get("/healthz"), Ok((200, _))));
        assert_eq!(node.connect_raw().query_text("EXISTS key:1"), "1");
    }
}

#[test]
fn empty_slots_are_a_loss_at_a_survivor_but_not_at_a_node_that_was_cut_off() {
    let Some(network) = network_or_skip(3) else { return };
    let mut nodes = start_cluster_on(&network, 3, "");
    let mut wire = nodes[0].connect_raw();
    fill(&mut wire, 0..600, 10);
    assert_eq!(wire.query_text("WAIT 1 0"), "1");

    (1..3).for_each(|other| network.cut_link(0, other).expect("a cut"));
    let has_reported_loss = |node: &NodeProcess| node.log().contains("began empty");
    nodes[0].wait_until("has empty slots", |node| has_reported_loss(node) || node.log().contains("without their keys"));
    (1..3).for_each(|other| network.restore_link(0, other).expect("a heal"));
    wait_until_slot_tables_agree(&mut nodes);
    assert_eq!(count_existing_keys(&nodes[0], 0..600), Some(600));
    assert!(!nodes.iter().any(has_reported_loss), "{}", nodes[0].log_tail());

    nodes[1..].iter().for_each(NodeProcess::freeze);
    nodes[1..].iter_mut().for_each(NodeProcess::kill);
    wait_for_log(&mut nodes[0], "began empty");
}

#[test]
fn old_snapshot_without_keys_is_no_loss() {
    let mut node = NodeProcess::start(&[]);
    node.wait_ready();
    node.terminate();
    assert!(node.wait().success());

    node.start_again(&words("--restore-max-age 1ms"));
    node.wait_ready();
    assert!(!node.log().contains("expect more loads"), "{}", node.log_tail());
}
