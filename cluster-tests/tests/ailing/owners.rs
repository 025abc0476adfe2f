//! An owner that is the cause of a lag keeps its replicas.

use std::time::{Duration, Instant};

use rondache_protocol::slot::{WholeDatabases, slot_of};
use rondache_test_kit::{
    TEST_TIMEOUT,
    process::NodeProcess,
    wire::{Wire, encode_request},
};

use super::{count_existing, numbered_keys, run_until_it_succeeds};
use crate::harmless::{assert_contains, key_owned_by, three_nodes};

const UNTOUCHED_KEYS: usize = 3_000;

/// Writes keys to database 0, and a job to database 8.
pub(super) fn write_untouched_keys(node: &NodeProcess) {
    let pairs = numbered_keys("key", UNTOUCHED_KEYS).join(" old ");
    let commands = format!("MSET {pairs} old|SELECT 8|RPUSH jobs a|WAIT 1 0");
    node.connect_raw().assert_reply(&commands, "+OK|+OK|:1|:1|");
}

#[track_caller]
pub(super) fn assert_untouched_keys_exist(node: &mut NodeProcess) {
    let keys = numbered_keys("key", UNTOUCHED_KEYS);
    run_until_it_succeeds(node, &format!("EXISTS {}", keys.join(" ")));

    assert_eq!(count_existing(node, &keys), UNTOUCHED_KEYS.to_string(), "keys are lost");
    node.connect_raw().assert_reply("SELECT 8|LLEN jobs", "+OK|:1|");
}

/// Writes other keys through the node for as long as `goes_on` holds. No write waits for an earlier one.
pub(super) fn write_while(node: &NodeProcess, mut goes_on: impl FnMut() -> bool) {
    let line = format!("MSET {} new", numbered_keys("busy", 20).join(" new "));
    while goes_on() {
        node.connect_raw().send(&line);
        node.leave_alone_for(Duration::from_millis(100));
    }
}

/// Starts three nodes with keys. The first owns database 8, and runs a script that writes a key, and then computes for
/// `seconds`. Returns the nodes and the script's connection when the first node counts as dead.
pub(super) fn block_first_node(seconds: u32) -> (Vec<NodeProcess>, Wire) {
    let mut nodes = three_nodes(&["--threads", "2"]);
    write_untouched_keys(&nodes[0]);

    let slot = WholeDatabases::default().database(8).whole_slot();
    let beside = (0..u32::MAX).find(|key| Some(slot_of(key.to_string().as_bytes())) == slot).expect("a key");
    nodes.sort_by_cached_key(|node| Wire::connect(node.redirect_addr()).query_text(&format!("EXISTS {beside}")) != "0");

    let script =
        format!("redis.call('SET', KEYS[1], 'half') local t = os.clock() while os.clock() < t + {seconds} do end");
    let mut runner = nodes[0].connect_raw();
    runner.send_bytes(&encode_request(&["EVAL", &script, "1", &key_owned_by(&nodes[0], "script")]));

    let began = Instant::now();
    write_while(&nodes[0], || {
        assert!(began.elapsed() < 2 * TEST_TIMEOUT, "no failover: {}", nodes[0].log_tail());
        !nodes[1].log().contains("a member is dead")
    });
    (nodes, runner)
}

#[test]
fn endless_script_that_has_written_costs_no_key() {
    let (mut nodes, _runner) = block_first_node(u32::MAX);
    nodes[0].kill();
    assert_untouched_keys_exist(&mut nodes[1]);
}

#[test]
fn write_that_waits_for_a_lagging_replica_in_vain_gets_unknown() {
    let nodes = three_nodes(&["--suspicion-timeout", "60s"]);
    let line = format!("SET {} value", key_owned_by(&nodes[0], "key"));
    let mut wire = nodes[0].connect_raw();

    // No replica keeps up, so the owner drops none. Writes succeed until they are a second behind.
    nodes[1..].iter().for_each(NodeProcess::freeze);
    let began = Instant::now();
    let mut reply = wire.query_line(&line);
    while reply == "+OK" && began.elapsed() < TEST_TIMEOUT / 2 {
        nodes[0].leave_alone_for(Duration::from_millis(50));
        reply = wire.query_line(&line);
    }

    assert_contains(&reply, "-UNKNOWN");
}
