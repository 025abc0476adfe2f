//! Protected keys through any node.

use rondache_protocol::slot::slot_of;
use rondache_server::config::{parameters, settings::Settings};

use super::{formed::Formed, support::Cluster};

/// Protects the keys of these tests. Waits are much longer than the tests.
fn protect(settings: &mut Settings) {
    let rules = parameters::lookup("shield-rules").expect("a setting");
    rules.set(settings, "key: WAIT 30s JITTER 0").expect("valid rules");
    settings.cluster.request_deadline_ms = 60_000;
}

const NIL: &str = "$-1\r\n";

#[test]
fn one_client_of_the_cluster_loads_a_missing_key() {
    let cluster = Cluster::start_with(2, protect);
    let key = cluster.key_of(1, 0);
    let (mut loads, mut waits, mut waits_at_owner) = (cluster.connect(0), cluster.connect(0), cluster.connect(1));
    loads.call(&format!("GET {key}"), NIL);
    waits.send_all(&[&format!("GET {key}")]);
    waits_at_owner.send_all(&[&format!("GET {key}")]);
    while cluster.nodes[1].node().blocked.len() < 2 {
        std::thread::yield_now();
    }
    loads.call(&format!("SET {key} v EX 1000"), "+OK\r\n");
    waits.expect("$1\r\nv\r\n");
    waits_at_owner.expect("$1\r\nv\r\n");
}

#[test]
fn further_byte_ends_a_wait_at_another_node() {
    let cluster = Cluster::start_with(2, protect);
    let key = cluster.key_of(1, 0);
    cluster.connect(0).call(&format!("GET {key}"), NIL);
    let mut waits = cluster.connect(0);
    waits.send_all(&[&format!("GET {key}")]);
    cluster.wait_for_blocked(1);
    waits.send_all(&["PING"]);
    waits.expect(&format!("{NIL}+PONG\r\n"));
}

#[test]
fn pipelined_reads_of_another_nodes_keys_do_not_wait() {
    let cluster = Cluster::start_with(2, protect);
    let key = cluster.key_of(1, 0);
    cluster.connect(0).call(&format!("GET {key}"), NIL);
    let get = format!("GET {key}");
    let mut client = cluster.connect(0);
    client.send_all(&[&get, &get, "PING"]);
    client.expect(&format!("{NIL}{NIL}+PONG\r\n"));
}

#[test]
fn holder_of_a_lease_is_known_at_another_node() {
    let cluster = Cluster::start_with(2, protect);
    let key = cluster.key_of(1, 0);
    let (mut holder, mut other) = (cluster.connect(0), cluster.connect(0));
    holder.call(&format!("GET {key}"), NIL);
    holder.call(&format!("GET {key}"), NIL);
    other.send_all(&[&format!("GET {key}")]);
    cluster.wait_for_blocked(1);
    holder.call(&format!("SET {key} v"), "+OK\r\n");
    other.expect("$1\r\nv\r\n");
}

#[test]
fn wait_continues_at_the_next_owner_where_nobody_loads() {
    let cluster = Cluster::start_with(2, protect);
    for (from, to) in [(1, 0), (0, 1)] {
        let key = cluster.key_of(from, 3);
        cluster.connect(0).call(&format!("GET {key}"), NIL);
        let mut waits = cluster.connect(0);
        waits.send_all(&[&format!("GET {key}")]);
        cluster.wait_for_blocked(from);
        cluster.assign(slot_of(key.as_bytes()), to);
        waits.expect(NIL);
    }
}

#[test]
fn deletion_is_on_the_replica_when_the_client_has_its_reply() {
    let formed = Formed::start(2, protect);
    for number in 0..40 {
        let key = format!("key:{number}");
        let mut client = formed.connect(number % 2);
        client.call(&format!("SET {key} v"), "+OK\r\n");
        client.call(&format!("DEL {key}"), ":1\r\n");
        let copy = formed.copy(slot_of(key.as_bytes())).expect("the slot has a copy");
        let mut reader = formed.connect_redirecting(copy);
        reader.call("READONLY", "+OK\r\n");
        reader.call(&format!("EXISTS {key}"), ":0\r\n");
    }
}

#[test]
fn rules_belong_to_the_whole_cluster() {
    let formed = Formed::start(2, |_| {});
    formed.connect(0).call("SHIELD SET user: LOADS 20", "+OK\r\n");
    formed.wait_until("the other node has the rule", |formed| {
        formed.nodes[1].node().settings.load().shield.of(b"user:1").is_some()
    });
}

#[test]
fn replica_replies_itself_that_a_key_without_a_rule_is_missing() {
    let formed = Formed::start(2, protect);
    let mut reader = formed.connect_redirecting(formed.copy(slot_of(b"other")).expect("the slot has a replica"));
    reader.call("READONLY", "+OK\r\n");
    reader.call("GET other", NIL);
}
