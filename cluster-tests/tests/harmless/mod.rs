//! One request must not harm other clients, and a connection behaves the same through any node.

mod connections;
mod large_output;
mod runaway_scripts;
mod sandbox;

use rondache_test_kit::{
    process::{ClusterProcess, NodeProcess, wait_until_slot_tables_agree},
    wire::{Wire, text_of},
};

/// Three nodes whose slots have stopped moving.
pub(crate) fn three_nodes(arguments: &[&str]) -> Vec<NodeProcess> {
    let mut nodes = ClusterProcess::start(3, arguments).nodes;
    wait_until_slot_tables_agree(&mut nodes);
    nodes
}

/// A key that begins with `prefix`, and that this node owns.
pub(crate) fn key_owned_by(node: &NodeProcess, prefix: &str) -> String {
    let mut wire = Wire::connect(node.redirect_addr());
    let mut keys = (0..1000).map(|number| format!("{prefix}{number}"));
    keys.find(|key| !wire.query_text(&format!("EXISTS {key}")).starts_with("MOVED")).expect("the node owns slots")
}

/// Runs a script on one key.
#[track_caller]
fn eval(wire: &mut Wire, script: &str, key: &str) -> String {
    text_of(&wire.query(&["EVAL", script, "1", key]).unwrap_or_else(|| panic!("{script} closed the connection")))
}

#[track_caller]
pub(crate) fn assert_contains(reply: &str, part: &str) {
    assert!(reply.contains(part), "expected {part:?} in {:?}", &reply[..reply.floor_char_boundary(300)]);
}
