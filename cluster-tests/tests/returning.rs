//! Nodes that are started again with the same command line find their cluster again.

use std::fs;

use rondache_test_kit::process::{NodeProcess, wait_until_slot_tables_agree};

/// The id of a node's cluster. Waits until the node is in one.
fn wait_for_cluster_id(node: &mut NodeProcess) -> String {
    let mut id = None;
    node.wait_until("is in a cluster", |node| {
        id = node.cluster_id();
        id.is_some()
    });
    id.unwrap_or_default()
}

#[test]
fn single_node_returns_to_its_cluster_at_once() {
    let mut node = NodeProcess::start(&[]);
    let before = wait_for_cluster_id(&mut node);
    for _ in 0..3 {
        node.wait_until("has written its file", |node| node.cluster_file().is_file());
        node.kill();
        node.start_again(&[]);
        assert_eq!(wait_for_cluster_id(&mut node), before);
    }
    assert!(!node.log_tail().contains("no other member"), "nobody was looked for: {}", node.log_tail());
}

#[test]
fn new_cluster_starts_only_on_request() {
    let mut node = NodeProcess::start(&[]);
    let before = wait_for_cluster_id(&mut node);
    node.wait_until("has written its file", |node| node.cluster_file().is_file());
    node.kill();
    fs::write(node.cluster_file(), "garbage").expect("the node's directory is there");
    node.start_again(&[]);
    assert!(!node.wait().success());
    assert!(node.log_tail().contains("--new-cluster"), "{}", node.log_tail());
    node.start_again(&["--new-cluster".to_owned()]);
    assert_ne!(wait_for_cluster_id(&mut node), before);
}

#[test]
fn node_that_left_returns_without_a_seed_in_its_command_line() {
    let first = NodeProcess::start(&[]);
    let join = ["--join".to_owned(), first.addr().to_string()];
    let mut nodes = [first, NodeProcess::start(&join)];
    wait_until_slot_tables_agree(&mut nodes);
    let before = nodes[1].cluster_id();
    nodes[0].terminate();
    assert!(nodes[0].wait().success());
    nodes[0].start_again(&[]);
    wait_until_slot_tables_agree(&mut nodes);
    assert_eq!((nodes[0].cluster_id(), nodes[1].cluster_id()), (before.clone(), before));
}
