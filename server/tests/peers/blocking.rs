//! Blocking commands through any node.

use rondache_peers::routing::Route;
use rondache_protocol::slot::slot_of;

use super::support::Cluster;

#[test]
fn client_is_blocked_at_the_owner_and_served_by_any_push() {
    let cluster = Cluster::start(2);
    for at in 0..2 {
        let mut waits = cluster.connect(at);
        let mut pushes = cluster.connect(1 - at);
        waits.send_all(&["BLPOP {b}list 0", "PING"]);
        pushes.assert_reply("RPUSH {b}list v", ":1\r\n");
        waits.expect("*2\r\n$7\r\n{b}list\r\n$1\r\nv\r\n+PONG\r\n");
    }
}

#[test]
fn wait_at_another_node_ends_at_its_timeout() {
    let cluster = Cluster::start(2);
    for owner in 0..2 {
        let mut client = cluster.connect(0);
        client.assert_reply(&format!("BLPOP {} 0.05", cluster.key_owned_by(owner, 0)), "*-1\r\n");
    }
}

#[test]
fn client_unblock_ends_a_wait_at_another_node() {
    let cluster = Cluster::start(2);
    let mut waits = cluster.connect(0);
    let mut says = cluster.connect(0);
    let id = waits.query_line("CLIENT ID");
    waits.send_all(&[&format!("BLPOP {} 0", cluster.key_owned_by(1, 0))]);
    while says.query_line(&format!("CLIENT UNBLOCK {} ERROR", id.trim_start_matches(':'))) != ":1" {}
    assert!(waits.read_line().starts_with("-UNBLOCKED "));
    waits.assert_reply("PING", "+PONG\r\n");
}

#[test]
fn wait_continues_at_the_slots_next_owner() {
    let cluster = Cluster::start(2);
    for (from, to) in [(1, 0), (0, 1)] {
        let key = cluster.key_owned_by(from, 3);
        let slot = rondache_protocol::slot::slot_of(key.as_bytes());
        let mut waits = cluster.connect(0);
        waits.send_all(&[&format!("BLPOP {key} 0")]);
        cluster.wait_for_blocked(from);
        cluster.assign_slot(slot, to);
        let mut pushes = cluster.connect(1);
        pushes.assert_reply(&format!("RPUSH {key} v"), ":1\r\n");
        waits.expect(&format!("*2\r\n${}\r\n{key}\r\n$1\r\nv\r\n", key.len()));
    }
}

#[test]
fn disconnected_client_gets_no_element() {
    let cluster = Cluster::start(2);
    let key = cluster.key_owned_by(1, 0);
    let mut waits = cluster.connect(0);
    waits.send_all(&[&format!("BLPOP {key} 0")]);
    cluster.wait_for_blocked(1);
    drop(waits);
    while !cluster.nodes[1].node().blocked.is_empty() {
        std::thread::sleep(std::time::Duration::from_millis(1));
    }
    let mut client = cluster.connect(0);
    client.send_all(&[&format!("RPUSH {key} v"), &format!("LLEN {key}")]);
    client.expect(":1\r\n:1\r\n");
}

#[test]
fn xread_with_dollar_blocks_at_the_owner_and_gets_only_new_entries() {
    let cluster = Cluster::start(2);
    for owner in 0..2 {
        let key = cluster.key_owned_by(owner, 5);
        let mut waits = cluster.connect(0);
        let mut adds = cluster.connect(1);
        adds.assert_reply(&format!("XADD {key} 1 f old"), "$3\r\n1-0\r\n");
        waits.send_all(&[&format!("XREAD BLOCK 0 STREAMS {key} $")]);
        cluster.wait_for_blocked(owner);
        adds.assert_reply(&format!("XADD {key} 2 f new"), "$3\r\n2-0\r\n");
        waits.expect(&expected_xread_reply(&key, "2-0", "new"));
        waits.assert_reply(&format!("XREAD BLOCK 5 STREAMS {key} $"), "*-1\r\n");
    }
}

/// XREAD's reply for one entry whose field is `f`.
fn expected_xread_reply(key: &str, id: &str, value: &str) -> String {
    let entry = format!("*2\r\n${}\r\n{id}\r\n*2\r\n$1\r\nf\r\n${}\r\n{value}\r\n", id.len(), value.len());
    format!("*1\r\n*2\r\n${}\r\n{key}\r\n*1\r\n{entry}", key.len())
}

/// A blocked `XREAD … $` that follows its slot to a new owner must get the entry that was added there in the meantime.
#[test]
fn reader_gets_entries_that_came_while_its_slot_moved() {
    let cluster = Cluster::start(2);
    for (from, to) in [(1, 0), (0, 1)] {
        let key = cluster.key_owned_by(from, 6);
        let slot = rondache_protocol::slot::slot_of(key.as_bytes());
        let mut waits = cluster.connect(0);
        waits.send_all(&[&format!("XREAD BLOCK 0 STREAMS other{{{key}}} {key} $ $")]);
        cluster.wait_for_blocked(from);

        // Change the owner on one node at a time, so that the entry is added at the new owner while the reader still
        // waits at the old one. This test cluster moves no keys.
        cluster.set_owner_at_node(to, slot, to);
        cluster.connect(to).assert_reply(&format!("XADD {key} 7 f v"), "$3\r\n7-0\r\n");
        cluster.set_owner_at_node(from, slot, to);
        waits.expect(&expected_xread_reply(&key, "7-0", "v"));
    }
}

#[test]
fn consumer_waits_on_at_the_slots_next_owner() {
    let cluster = Cluster::start(2);
    for (from, to) in [(1, 0), (0, 1)] {
        let key = cluster.key_owned_by(from, 8);
        let slot = rondache_protocol::slot::slot_of(key.as_bytes());
        let create = format!("XGROUP CREATE {key} g $ MKSTREAM");
        let mut waits = cluster.connect(0);
        waits.assert_reply(&create, "+OK\r\n");

        waits.send_all(&[&format!("XREADGROUP GROUP g c BLOCK 0 STREAMS {key} >")]);
        cluster.wait_for_blocked(from);

        cluster.set_owner_at_node(to, slot, to);
        cluster.connect(to).assert_reply(&create, "+OK\r\n");
        cluster.set_owner_at_node(from, slot, to);
        cluster.wait_for_blocked(to);

        cluster.connect(1).assert_reply(&format!("XADD {key} 7 f v"), "$3\r\n7-0\r\n");
        waits.expect(&expected_xread_reply(&key, "7-0", "v"));
    }
}

#[test]
fn pop_over_several_slots_takes_one_element_of_the_first_key_that_has_any() {
    let cluster = Cluster::start(3);
    let mut waits = cluster.connect(0);
    let mut other = cluster.connect(0);
    let popped = |key: &str| format!("*2\r\n$1\r\n{key}\r\n$1\r\nv\r\n");

    other.send_all(&["RPUSH b v", "RPUSH c v"]);
    other.expect(":1\r\n:1\r\n");
    waits.send_all(&["PING", "BRPOP a c b 0", "BRPOP a c b 0", "BRPOP a c b 0.02", "BRPOP b c a 0", "PING"]);
    waits.expect(&format!("+PONG\r\n{}{}*-1\r\n", popped("c"), popped("b")));

    other.assert_reply("RPUSH a v", ":1\r\n");
    waits.expect(&format!("{}+PONG\r\n", popped("a")));
    assert!(waits.query_line("BZPOPMIN a b soon").starts_with("-ERR timeout"));

    let id = waits.query_line("CLIENT ID");
    waits.send_all(&["BZPOPMIN a b 0"]);
    while other.query_line(&format!("CLIENT UNBLOCK {} ERROR", id.trim_start_matches(':'))) != ":1" {}
    assert!(waits.read_line().starts_with("-UNBLOCKED "));
}

#[test]
fn client_that_ends_before_its_earlier_replies_are_sent_pops_nothing() {
    let cluster = Cluster::start(2);
    let key = cluster.key_owned_by(1, 0);
    let list = cluster.key_owned_by(0, 0);
    let mut client = cluster.connect(0);
    let mut other = cluster.connect(0);
    let slot = slot_of(key.as_bytes());

    client.send("PING");
    client.transport().peek(&mut [0]).expect("a reply, which stays unread so that the connection is reset");
    cluster.set_route(0, slot, Route::Parked);
    client.send(&format!("GET {key}|BLPOP {list} 0"));
    cluster.wait_for_blocked(0);

    drop(client);
    cluster.assign_slot(slot, 1);
    assert!((0..100_000).any(|_| other.query_text("CLIENT LIST TYPE normal").lines().count() == 1));
    other.assert_reply(&format!("RPUSH {list} job|LLEN {list}"), ":1|:1|");
}
