//! Protected keys through any node.

use std::time::Duration;

use rondache_config::parameters::lookup as parameter;
use rondache_protocol::slot::slot_of;
use rondache_server::Settings;
use rondache_test_kit::wire::Wire;

use super::{formed::FormedCluster, support::Cluster};

/// Sets a shield rule for the prefix `key:`. Its `WAIT` and `LEASE` are so long that they never end during a test.
fn set_shield_rule(settings: &mut Settings) {
    let rules = parameter("shield-rules").expect("a setting");
    rules.set(settings, "key: WAIT 30s LEASE 60s JITTER 0").expect("valid rules");
    settings.cluster.request_deadline_ms = 60_000;
}

const NIL: &str = "$-1\r\n";

#[test]
fn one_client_of_the_cluster_loads_a_missing_key() {
    let cluster = Cluster::start_with(2, set_shield_rule);
    let key = cluster.key_owned_by(1, 0);
    let mut loads = cluster.connect(0);
    let mut waits = cluster.connect(0);
    let mut waits_at_owner = cluster.connect(1);

    loads.assert_reply(&format!("GET {key}"), NIL);
    waits.send_all(&[&format!("GET {key}")]);
    waits_at_owner.send_all(&[&format!("GET {key}")]);
    while cluster.nodes[1].node().blocked.len() < 2 {
        std::thread::sleep(Duration::from_millis(1));
    }

    loads.assert_reply(&format!("SET {key} v EX 1000"), "+OK\r\n");
    waits.expect("$1\r\nv\r\n");
    waits_at_owner.expect("$1\r\nv\r\n");
}

#[test]
fn further_byte_ends_a_wait_at_another_node() {
    let cluster = Cluster::start_with(2, set_shield_rule);
    let key = cluster.key_owned_by(1, 0);
    cluster.connect(0).assert_reply(&format!("GET {key}"), NIL);
    let mut waits = cluster.connect(0);
    waits.send_all(&[&format!("GET {key}")]);
    cluster.wait_for_blocked(1);
    waits.send_all(&["PING"]);
    waits.expect(&format!("{NIL}+PONG\r\n"));
}

#[test]
fn reads_before_another_command_do_not_wait_at_another_node() {
    let cluster = Cluster::start_with(2, set_shield_rule);
    let key = cluster.key_owned_by(1, 0);
    cluster.connect(0).assert_reply(&format!("GET {key}"), NIL);
    let get = format!("GET {key}");
    let mut client = cluster.connect(0);
    client.send_all(&[&get, &get, "PING"]);
    client.expect(&format!("{NIL}{NIL}+PONG\r\n"));
}

#[test]
fn connection_that_has_interrupted_a_wait_delays_no_hit_again() {
    const HIT: &str = "$1\r\nv\r\n";

    for (cold_owner, hot_owner) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
        let cluster = Cluster::start_with(2, set_shield_rule);
        let cold = cluster.key_owned_by(cold_owner, 0);
        let hot = cluster.key_owned_by(hot_owner, 1);
        let get_cold = format!("GET {cold}");
        let get_hot = format!("GET {hot}");

        let mut loader = cluster.connect(0);
        loader.assert_reply(&format!("SET {hot} v"), "+OK\r\n");
        loader.assert_reply(&get_cold, NIL);

        let mut callers = cluster.connect(0);
        callers.clone_stream().set_read_timeout(Some(Duration::from_secs(20))).expect("less than WAIT");
        callers.send_all(&[&get_cold]);
        cluster.wait_for_blocked(cold_owner);
        callers.assert_reply(&get_hot, &format!("{NIL}{HIT}"));

        callers.send_all(&[&get_cold, &get_hot]);
        callers.expect(&format!("{NIL}{HIT}"));
        callers.send_all(&[&get_hot, &get_cold]);
        callers.expect(HIT);
        callers.assert_reply("PING", &format!("{NIL}+PONG\r\n"));

        // A lone read still waits.
        callers.send_all(&[&get_cold]);
        cluster.wait_for_blocked(cold_owner);
        loader.assert_reply(&format!("SET {cold} v"), "+OK\r\n");
        callers.expect(HIT);
    }
}

/// Three ways to read two keys, each as (requests, reply if both keys hold `v`, reply if both are missing).
fn two_key_read_cases(first: &str, second: &str) -> [(Vec<String>, String, String); 3] {
    let two = "$1\r\nv\r\n".repeat(2);
    let nils = NIL.repeat(2);
    [
        (vec![format!("MGET {first} {second}")], format!("*2\r\n{two}"), format!("*2\r\n{nils}")),
        (vec![format!("GET {first}"), format!("GET {second}")], two.clone(), nils.clone()),
        (vec![format!("GETEX {first} EX 100"), format!("GETEX {second}")], two, nils),
    ]
}

/// Calls `check` for each case of `two_key_read_cases` and for several pairs of owners. `check` gets two unused keys,
/// the requests, and the two expected replies.
fn for_each_two_key_read(check: impl Fn(&Cluster, [&str; 2], &[&str], [&str; 2])) {
    let cluster = Cluster::start_with(3, set_shield_rule);
    let mut number = 0;
    for (owners, form) in
        [[0, 0], [0, 1], [1, 0], [1, 1], [1, 2]].into_iter().flat_map(|at| [(at, 0), (at, 1), (at, 2)])
    {
        number += 2;
        let first = cluster.key_owned_by(owners[0], number);
        let second = cluster.key_owned_by(owners[1], number + 1);
        let (lines, values, nils) = &two_key_read_cases(&first, &second)[form];
        check(&cluster, [&first, &second], &Vec::from_iter(lines.iter().map(String::as_str)), [values, nils]);
    }
}

#[test]
fn several_reads_wait_for_their_values_at_any_nodes() {
    for_each_two_key_read(|cluster, [first, second], lines, [values, _]| {
        let mut loads = cluster.connect(1);
        let mut waits = cluster.connect(0);
        loads.assert_reply(&format!("MGET {first} {second}"), &format!("*2\r\n{NIL}{NIL}"));
        waits.send_all(lines);
        (0..20).for_each(|_| cluster.connect(0).assert_reply("PING", "+PONG\r\n"));
        loads.assert_reply(&format!("MSET {first} v {second} v"), "+OK\r\n");
        waits.expect(values);
    });
}

#[test]
fn reads_with_a_lease_among_them_do_not_wait() {
    for_each_two_key_read(|cluster, [_, second], lines, [_, nils]| {
        cluster.connect(1).assert_reply(&format!("GET {second}"), NIL);
        let mut client = cluster.connect(0);
        client.send_all(lines);
        client.expect(nils);
    });
}

#[test]
fn further_byte_ends_the_wait_of_several_reads() {
    for_each_two_key_read(|cluster, [first, second], lines, [_, nils]| {
        cluster.connect(1).assert_reply(&format!("MGET {first} {second}"), &format!("*2\r\n{NIL}{NIL}"));
        let mut waits = cluster.connect(0);
        waits.send_all(lines);
        (0..20).for_each(|_| cluster.connect(0).assert_reply("PING", "+PONG\r\n"));
        waits.send_all(&["PING"]);
        waits.expect(&format!("{nils}+PONG\r\n"));
    });
}

#[test]
fn invalidation_is_on_all_owners_and_replicas_when_the_client_has_its_reply() {
    let formed = FormedCluster::start(3, set_shield_rule);
    for (at, db) in [(0, 0), (1, 9), (2, 9), (0, 9)] {
        let mut client = formed.connect(at);
        let pairs = String::from_iter((0..3000).map(|number| format!(" gone:{number} v")));
        client.assert_reply(&format!("SELECT {db}"), "+OK\r\n");
        client.assert_reply(&format!("MSET kept v{pairs}"), "+OK\r\n");

        client.assert_reply("INVALIDATE gone:", ":3000\r\n");
        for key in (0..100).map(|number| format!("gone:{number}")).filter(|_| db == 0) {
            let mut reader =
                formed.connect_to_redirect_port(formed.replica(slot_of(key.as_bytes())).expect("a replica"));
            reader.assert_reply("READONLY", "+OK\r\n");
            reader.assert_reply(&format!("EXISTS {key}"), ":0\r\n");
        }
        client.assert_reply("DBSIZE", ":1\r\n");
    }
}

#[test]
fn holder_of_a_lease_is_known_at_another_node() {
    let cluster = Cluster::start_with(2, set_shield_rule);
    let key = cluster.key_owned_by(1, 0);
    let mut holder = cluster.connect(0);
    let mut other = cluster.connect(0);
    holder.assert_reply(&format!("GET {key}"), NIL);
    holder.assert_reply(&format!("GET {key}"), NIL);
    other.send_all(&[&format!("GET {key}")]);
    cluster.wait_for_blocked(1);
    holder.assert_reply(&format!("SET {key} v"), "+OK\r\n");
    other.expect("$1\r\nv\r\n");
}

#[test]
fn stale_key_is_listed_and_deleted_through_another_node() {
    let cluster = Cluster::start_with(2, |settings| {
        parameter("shield-rules").expect("a setting").set(settings, "key: STALE 1h").expect("valid rules");
    });
    let key = cluster.key_owned_by(1, 0);
    let mut client = cluster.connect(0);
    client.assert_reply(&format!("SET {key} old PX 1"), "+OK\r\n");
    while client.query_text(&format!("GET {key}")) == "old" {}
    client.assert_reply("KEYS *", &format!("*1\r\n${}\r\n{key}\r\n", key.len()));
    for (command, reply) in [("EXISTS", ":1\r\n"), ("DEL", ":1\r\n"), ("EXISTS", ":0\r\n")] {
        client.assert_reply(&format!("{command} {key}"), reply);
    }
}

#[test]
fn tracked_key_is_invalidated_when_it_becomes_due() {
    let cluster = Cluster::start_with(2, |settings| {
        parameter("shield-rules").expect("a setting").set(settings, "key: EARLY 100s JITTER 0").expect("valid rules");
    });

    for owner in 0..2 {
        let key = cluster.key_owned_by(owner, 0);
        let mut writer = cluster.connect(0);
        writer.assert_reply(&format!("SET {key} v EX 1000"), "+OK\r\n");
        writer.assert_reply(&format!("PEXPIRE {key} 100700"), ":1\r\n");

        // Like a local cache, this client reads again only after an invalidation.
        let (mut caches, _) = Wire::connect_resp3(cluster.nodes[0].addr());
        caches.assert_reply("CLIENT TRACKING ON", "+OK\r\n");
        let gets_lease = (0..5).any(|_| {
            caches.send_all(&[&format!("GET {key}"), "PING"]);
            let replies = caches.read_until("+PONG\r\n");
            let Some((_, after_value)) = replies.split_once("$1|v|") else { return true };

            if !after_value.contains(&key) {
                caches.read_until(&format!("{key}\r\n"));
            }
            false
        });

        assert!(gets_lease);
        writer.assert_reply(&format!("EXISTS {key}"), ":1\r\n");
    }
}

#[test]
fn wait_continues_at_the_next_owner_where_nobody_loads() {
    let cluster = Cluster::start_with(2, set_shield_rule);
    for (from, to) in [(1, 0), (0, 1)] {
        let key = cluster.key_owned_by(from, 3);
        cluster.connect(0).assert_reply(&format!("GET {key}"), NIL);
        let mut waits = cluster.connect(0);
        waits.send_all(&[&format!("GET {key}")]);
        cluster.wait_for_blocked(from);
        cluster.assign_slot(slot_of(key.as_bytes()), to);
        waits.expect(NIL);
    }
}

#[test]
fn deletion_is_on_the_replica_when_the_client_has_its_reply() {
    let formed = FormedCluster::start(2, set_shield_rule);
    for number in 0..40 {
        let key = format!("key:{number}");
        let mut client = formed.connect(number % 2);
        client.assert_reply(&format!("SET {key} v"), "+OK\r\n");
        client.assert_reply(&format!("DEL {key}"), ":1\r\n");
        let replica = formed.replica(slot_of(key.as_bytes())).expect("the slot has a replica");
        let mut reader = formed.connect_to_redirect_port(replica);
        reader.assert_reply("READONLY", "+OK\r\n");
        reader.assert_reply(&format!("EXISTS {key}"), ":0\r\n");
    }
}

#[test]
fn rules_belong_to_the_whole_cluster() {
    let formed = FormedCluster::start(2, |_| {});
    formed.connect(0).assert_reply("SHIELD SET user: LOADS 20", "+OK\r\n");
    formed.wait_until("the other node has the rule", |formed| {
        formed.nodes[1].node().settings.load().shield.matching_rule(b"user:1").is_some()
    });
}

#[test]
fn replica_replies_itself_that_a_key_without_a_rule_is_missing() {
    let formed = FormedCluster::start(2, set_shield_rule);
    let mut reader =
        formed.connect_to_redirect_port(formed.replica(slot_of(b"other")).expect("the slot has a replica"));
    reader.assert_reply("READONLY", "+OK\r\n");
    reader.assert_reply("GET other", NIL);
}
