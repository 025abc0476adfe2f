//! Any node serves any key.

use rondache_peers::routing::Route;

use super::{formed::FormedCluster, support::Cluster};

#[test]
fn every_key_is_written_and_read_through_every_node() {
    let cluster = Cluster::start(2);
    let mut first = cluster.connect(0);
    let mut second = cluster.connect(1);
    for number in 0..50 {
        let key = format!("k{number}");
        first.assert_reply(&format!("SET {key} {number}"), "+OK\r\n");
        let value = number.to_string();
        second.assert_reply(&format!("GET {key}"), &format!("${}\r\n{value}\r\n", value.len()));
    }
}

#[test]
fn pipelined_requests_for_several_nodes_are_answered_in_order() {
    let cluster = Cluster::start(3);
    for at in 0..3 {
        let mut client = cluster.connect(at);
        let lines: Vec<String> = (0..300).map(|number| format!("SET p{number} v{number}")).collect();
        client.send_all(&lines.iter().map(String::as_str).collect::<Vec<_>>());
        client.expect(&"+OK\r\n".repeat(300));

        let lines: Vec<String> = (0..300).map(|number| format!("GET p{number}")).collect();
        client.send_all(&lines.iter().map(String::as_str).collect::<Vec<_>>());
        for number in 0..300 {
            let value = format!("v{number}");
            client.expect(&format!("${}\r\n{value}\r\n", value.len()));
        }
    }
}

#[test]
fn remote_requests_use_the_clients_database_and_protocol() {
    let cluster = Cluster::start(2);
    let mut client = cluster.connect(0);
    let key = cluster.key_owned_by(1, 0);

    client.send_all(&[
        &format!("SET {key} zero"),
        "SELECT 3",
        &format!("GET {key}"),
        "PING",
        "SELECT 0",
        &format!("GET {key}"),
    ]);
    client.expect("+OK\r\n+OK\r\n$-1\r\n+PONG\r\n+OK\r\n$4\r\nzero\r\n");

    client.send_all(&["HELLO 3"]);
    while client.read_line() != "$7" {}
    while client.read_line() != "*0" {}
    client.assert_reply(&format!("GET {}", cluster.key_owned_by(1, 1)), "_\r\n");
}

#[test]
fn large_values_are_forwarded_in_both_directions() {
    let cluster = Cluster::start(2);
    let mut client = cluster.connect(0);
    let key = cluster.key_owned_by(1, 0);
    let value = "x".repeat(3_000_000);
    client.assert_reply(&format!("SET {key} {value}"), "+OK\r\n");
    client.assert_reply(&format!("GET {key}"), &format!("${}\r\n{value}\r\n", value.len()));
    let gets: Vec<String> = (0..20).map(|_| format!("GET {key}")).collect();
    client.send_all(&gets.iter().map(String::as_str).collect::<Vec<_>>());
    for _ in 0..20 {
        client.expect(&format!("${}\r\n{value}\r\n", value.len()));
    }
}

#[test]
fn errors_of_the_owner_are_returned() {
    let cluster = Cluster::start(2);
    let mut client = cluster.connect(0);
    let key = cluster.key_owned_by(1, 0);
    client.assert_reply(&format!("SET {key} text"), "+OK\r\n");
    client.assert_reply(&format!("INCR {key}"), "-ERR value is not an integer or out of range\r\n");
    client.assert_reply(&format!("GET {key} extra"), "-ERR wrong number of arguments for 'get' command\r\n");
}

#[test]
fn request_for_a_slot_between_owners_waits_for_the_next_owner() {
    let cluster = Cluster::start(2);
    let key = cluster.key_owned_by(1, 0);
    let slot = rondache_protocol::slot::slot_of(key.as_bytes());
    cluster.set_route(0, slot, Route::Parked);
    cluster.set_route(1, slot, Route::Parked);
    let mut client = cluster.connect(0);
    client.send_all(&[&format!("INCR {key}"), &format!("INCR {key}"), "PING"]);
    cluster.assign_slot(slot, 0);
    client.expect(":1\r\n:2\r\n+PONG\r\n");
}

#[test]
fn request_is_retried_if_the_new_owner_does_not_know_yet() {
    let cluster = Cluster::start(2);
    let key = cluster.key_owned_by(1, 0);
    let slot = rondache_protocol::slot::slot_of(key.as_bytes());
    cluster.set_owner_at_node(1, slot, 0);
    let mut client = cluster.connect(0);
    client.send_all(&[&format!("INCR {key}"), &format!("INCR {key}")]);
    cluster.set_owner_at_node(0, slot, 0);
    client.expect(":1\r\n:2\r\n");
}

#[test]
fn missing_owner_is_reported_as_an_error() {
    let cluster = Cluster::start_with(2, |settings| settings.cluster.request_deadline_ms = 50);
    let key = cluster.key_owned_by(1, 0);
    let slot = rondache_protocol::slot::slot_of(key.as_bytes());
    cluster.set_route(0, slot, Route::Parked);
    let mut client = cluster.connect(0);
    assert!(client.query_line(&format!("INCR {key}")).starts_with("-TRYAGAIN "));
    client.assert_reply("PING", "+PONG\r\n");
}

#[test]
fn long_replies_of_several_nodes_keep_their_order() {
    let cluster = Cluster::start(2);
    let mut client = cluster.connect(0);
    let keys = [cluster.key_owned_by(0, 0), cluster.key_owned_by(1, 0), cluster.key_owned_by(0, 1)];
    let values = ["a".repeat(50_000), "b".repeat(200_000), "c".repeat(20_000)];
    let reply = |at: usize| format!("${}\r\n{}\r\n", values[at].len(), values[at]);
    for (key, value) in keys.iter().zip(&values) {
        client.assert_reply(&format!("SET {key} {value}"), "+OK\r\n");
    }

    for order in [[0, 1, 2], [1, 0, 2], [0, 2, 1], [2, 0, 0]] {
        let lines: Vec<String> = order.iter().map(|at| format!("GET {}", keys[*at])).collect();
        client.send_all(&lines.iter().map(String::as_str).collect::<Vec<_>>());
        order.iter().for_each(|at| client.expect(&reply(*at)));
    }
}

#[test]
fn other_members_learn_a_new_zone() {
    let formed = FormedCluster::start(2, |_| {});
    formed.connect(0).assert_reply("CONFIG SET availability-zone north", "+OK|");
    formed.wait_until("the zone is known", |formed| {
        formed.nodes[1].node().cluster_status().members.iter().any(|member| member.zone == "north")
    });
}

#[test]
fn merged_reads_see_their_own_writes_and_are_counted() {
    let cluster = Cluster::start(2);
    let mut client = cluster.connect(0);
    let key = cluster.key_owned_by(1, 0);
    let get = format!("GET {key}");

    for value in 0..10 {
        client.send_all(&[&format!("SET {key} {value}"), &get, &get, &get, &format!("INCR {key}"), &get, "PING"]);
        let old = format!("$1\r\n{value}\r\n").repeat(3);
        let next = (value + 1).to_string();
        client.expect(&format!("+OK\r\n{old}:{next}\r\n${}\r\n{next}\r\n+PONG\r\n", next.len()));
    }

    let count = |at, field: &str| {
        let info = cluster.connect(at).query_text("INFO stats");
        info.lines()
            .find_map(|line| line.strip_prefix(field)?.strip_prefix(':')?.parse::<u64>().ok())
            .expect("a number")
    };

    let began = std::time::Instant::now();
    while count(0, "keyspace_hits") + count(1, "keyspace_hits") != 40 {
        assert!(began.elapsed().as_secs() < 10, "the merged reads were not counted");
    }
    assert!(count(0, "merged_reads") > 0);
}
