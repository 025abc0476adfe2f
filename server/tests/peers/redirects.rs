//! Cluster clients at a node that has handed a slot off, and has no confirmation from the new owner yet.

use rondache_protocol::slot::slot_of;
use rondache_test_kit::wire::Wire;

use super::support::Cluster;

/// Two nodes, of which the first owns the slot of the hash tag `{b}`, and a cluster client of that node.
fn start() -> (Cluster, Wire) {
    let cluster = Cluster::start(2);
    let client = Wire::connect(cluster.nodes[0].redirect_addrs()[0]);
    (cluster, client)
}

/// Makes the two nodes point at each other.
fn hand_off(cluster: &Cluster) {
    cluster.routing(0).set_in_transit(slot_of(b"b"), true);
    cluster.set_owner_at_node(0, slot_of(b"b"), 1);
}

fn accept(cluster: &Cluster) {
    cluster.set_owner_at_node(1, slot_of(b"b"), 1);
}

fn confirm(cluster: &Cluster) {
    cluster.routing(0).set_in_transit(slot_of(b"b"), false);
    cluster.routing(0).notify_routes_changed();
}

#[test]
fn requests_are_forwarded_in_order_until_the_handoff_is_confirmed() {
    let (cluster, mut client) = start();
    hand_off(&cluster);

    client.send("INCR b|MULTI|INCR b|EXEC|INCR b");
    accept(&cluster);
    client.expect(":1|+OK|+QUEUED|*1|:2|:3|");

    confirm(&cluster);
    assert!(client.query_line("GET b").starts_with("-MOVED "));
}

#[test]
fn transaction_runs_here_if_the_slot_comes_back() {
    let (cluster, mut client) = start();
    hand_off(&cluster);
    client.assert_reply("MULTI|INCR b", "+OK|+QUEUED|");

    client.send("EXEC");
    cluster.assign_slot(slot_of(b"b"), 0);
    client.expect("*1|:1|");
}

#[test]
fn forwarded_transaction_obeys_its_watch() {
    let (cluster, mut client) = start();
    client.assert_reply("WATCH b", "+OK|");
    hand_off(&cluster);
    accept(&cluster);
    client.assert_reply("MULTI|INCR b|EXEC", "+OK|+QUEUED|*-1|");
    client.assert_reply("WATCH b|MULTI|INCR b|EXEC", "+OK|+OK|+QUEUED|*1|:1|");

    client.assert_reply("WATCH b", "+OK|");
    cluster.connect(1).assert_reply("INCR b", ":2|");
    client.assert_reply("MULTI|INCR b|EXEC", "+OK|+QUEUED|*-1|");
}

#[test]
fn transaction_that_needs_its_connection_is_not_forwarded() {
    let (cluster, mut client) = start();
    hand_off(&cluster);
    accept(&cluster);

    client.assert_reply("MULTI|INCR b|CLIENT SETNAME shop", "+OK|+QUEUED|+QUEUED|");
    assert!(client.query_line("EXEC").starts_with("-TRYAGAIN "));
    client.assert_reply("GET b", "$-1|");
}

#[test]
fn shard_subscription_stays_with_its_connection() {
    let (cluster, mut client) = start();
    hand_off(&cluster);
    client.assert_reply("SSUBSCRIBE b", "*3|$10|ssubscribe|$1|b|:1|");

    cluster.connect(0).query_line("SPUBLISH b m");
    client.expect("*3|$8|smessage|$1|b|$1|m|");
}

#[test]
fn blocked_client_is_redirected_once_the_handoff_is_confirmed() {
    let (cluster, mut client) = start();
    client.send("BLPOP b 0");
    cluster.wait_for_blocked(0);

    hand_off(&cluster);
    accept(&cluster);
    while !cluster.nodes[0].node().blocked.is_empty() {
        std::thread::sleep(std::time::Duration::from_millis(1));
    }

    confirm(&cluster);
    assert!(client.read_line().starts_with("-MOVED "));
}
