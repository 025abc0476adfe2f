//! Commands that use several slots, or all nodes.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use rondache_peers::routing::Route;
use rondache_protocol::slot::slot_of;
use rondache_test_kit::wire::Wire;

use super::{formed::FormedCluster, support::Cluster};

#[test]
fn strings_of_several_slots_are_written_and_read_in_one_command() {
    let cluster = Cluster::start(3);
    for at in 0..3 {
        let mut client = cluster.connect(at);
        client.assert_reply("MSET a 1 b 2 c 3 d 4 e 5", "+OK\r\n");
        client.assert_reply(
            "MGET e missing d a c a b",
            "*7\r\n$1\r\n5\r\n$-1\r\n$1\r\n4\r\n$1\r\n1\r\n$1\r\n3\r\n$1\r\n1\r\n$1\r\n2\r\n",
        );
        client.assert_reply("EXISTS a b a missing", ":3\r\n");
        client.assert_reply("TOUCH a b c d e f", ":5\r\n");
        client.assert_reply("DEL a b missing", ":2\r\n");
        client.assert_reply("UNLINK c d e", ":3\r\n");
    }
}

#[test]
fn divided_command_keeps_its_position_in_a_pipeline() {
    let cluster = Cluster::start(3);
    let mut client = cluster.connect(0);
    client.send_all(&["SET a 1", "MSET a 2 b 2 c 2", "GET a", "MGET a b c", "DEL a b c", "GET a"]);
    client.expect("+OK\r\n+OK\r\n$1\r\n2\r\n*3\r\n$1\r\n2\r\n$1\r\n2\r\n$1\r\n2\r\n:3\r\n$-1\r\n");
}

#[test]
fn incomplete_divided_write_reports_whether_anything_was_executed() {
    let cluster = Cluster::start_with(3, |settings| settings.cluster.request_deadline_ms = 50);
    let [mine, b, c] = [0, 1, 2].map(|owner| cluster.key_owned_by(owner, 0));
    let park = |key: &str| (0..3).for_each(|at| cluster.set_route(at, slot_of(key.as_bytes()), Route::Parked));
    let mut client = cluster.connect(0);
    client.assert_reply(&format!("SET {mine} 1"), "+OK\r\n");

    [&b, &c].into_iter().for_each(|key| park(key));
    for nothing in [format!("MSET {b} 1 {c} 1"), format!("DEL {c} {b}")] {
        assert!(client.query_line(&nothing).starts_with("-TRYAGAIN "), "{nothing}");
    }

    assert!(client.query_line(&format!("DEL {b} {mine}")).starts_with("-UNKNOWN "));
    client.assert_reply(&format!("GET {mine}"), "$-1\r\n");
    assert!(client.query_line(&format!("MSET {mine} 2 {c} 2")).starts_with("-UNKNOWN "));
    client.assert_reply(&format!("GET {mine}"), "$1\r\n2\r\n");
}

#[test]
fn wrong_number_of_arguments_is_refused_before_the_division() {
    let cluster = Cluster::start(2);
    let mut client = cluster.connect(0);
    client.assert_reply("MSET a 1 b", "-ERR wrong number of arguments for 'mset' command\r\n");
}

#[test]
fn other_commands_over_several_slots_are_refused() {
    let cluster = Cluster::start(2);
    let mut client = cluster.connect(0);
    for line in ["RENAME a b", "SINTERSTORE a b c", "MSETNX a 1 b 2", "PFMERGE a b"] {
        assert!(
            client.query_line(line).starts_with("-CROSSSLOT Keys in request don't hash to the same slot"),
            "{line}"
        );
    }
    client.assert_reply("MSETNX {t}a 1 {t}b 2", ":1\r\n");
    assert!(client.query_line("SWAPDB 0 1").starts_with("-ERR SWAPDB is not allowed"));
}

#[test]
fn scans_and_flushes_include_every_node() {
    let cluster = Cluster::start(3);
    let mut client = cluster.connect(0);
    let mut other = cluster.connect(2);
    for number in 0..100 {
        client.assert_reply(&format!("SET w{number} 1"), "+OK\r\n");
    }

    client.assert_reply("DBSIZE", ":100\r\n");
    assert_eq!(other.query_line("KEYS w*"), "*100");
    (0..200).for_each(|_| drop(other.read_line()));
    assert!(client.query_line("RANDOMKEY").starts_with('$'));
    client.read_line();

    client.send_all(&["SELECT 1", "FLUSHDB", "SELECT 0", "DBSIZE", "FLUSHALL", "DBSIZE"]);
    client.expect("+OK\r\n+OK\r\n+OK\r\n:100\r\n+OK\r\n:0\r\n");
    other.assert_reply("RANDOMKEY", "$-1\r\n");
}

/// Runs a full SCAN, and sends each call to the next node. Returns the keys found, including duplicates.
fn scan_through_rotating_nodes(cluster: &Cluster, mut between: impl FnMut(usize)) -> Vec<String> {
    let mut keys = Vec::new();
    let mut cursor = "0".to_owned();

    for call in 0.. {
        let mut client = cluster.connect(call % cluster.nodes.len());
        assert_eq!(client.query_line(&format!("SCAN {cursor} COUNT 10")), "*2");
        client.read_line();
        cursor = client.read_line();
        let count: usize = client.read_line().trim_start_matches('*').parse().expect("a count");
        for _ in 0..count {
            client.read_line();
            keys.push(client.read_line());
        }

        if cursor == "0" {
            break;
        }
        between(call);
    }
    keys
}

#[test]
fn scan_through_different_nodes_returns_every_key_once() {
    let cluster = Cluster::start(3);
    let mut client = cluster.connect(0);
    let names: BTreeSet<String> = (0..200).map(|number| format!("s{number}")).collect();
    names.iter().for_each(|name| client.assert_reply(&format!("SET {name} 1"), "+OK\r\n"));
    let keys = scan_through_rotating_nodes(&cluster, |_| {});
    assert_eq!(keys.len(), names.len());
    assert_eq!(keys.into_iter().collect::<BTreeSet<_>>(), names);
}

#[test]
fn cursor_from_before_the_cluster_restarts_the_scan() {
    let cluster = Cluster::start(2);
    let mut client = cluster.connect(0);
    client.assert_reply("SET key 1", "+OK\r\n");
    client.assert_reply(&format!("SCAN {} COUNT 1000000", 5_u64 << 32), "*2\r\n$15\r\n");
}

#[test]
fn info_counts_the_same_keys_as_dbsize() {
    let cluster = FormedCluster::start(3, |_| {});
    let mut client = cluster.connect(0);
    for owner in 0..3 {
        let key =
            (0..).map(|key: u32| key.to_string()).find(|key| cluster.owner(slot_of(key.as_bytes())) == Some(owner));
        client.assert_reply(&format!("SET {} v EX 100", key.unwrap()), "+OK\r\n");
    }

    for at in 0..3 {
        cluster.wait_until("all have reported", |cluster| cluster.connect(at).query_text("INFO").contains("keys=3"));
        let mut client = cluster.connect(at);
        client.assert_reply("DBSIZE", ":3\r\n");
        client.assert_reply(
            "INFO keyspace",
            "$71\r\n# Keyspace\r\ndb0:keys=3,expires=3,avg_ttl=0,keys_with_volatile_items=0\r\n\r\n",
        );

        client.send_all(&["INFO", "HELLO 3", "INFO", "ECHO end"]);
        let lines: Vec<String> = std::iter::from_fn(|| Some(client.read_line()).filter(|line| line != "end")).collect();
        assert_eq!(
            lines.iter().filter(|line| *line == "db0:keys=3,expires=3,avg_ttl=0,keys_with_volatile_items=0").count(),
            2,
            "{lines:?}"
        );
        assert_eq!(lines.iter().filter(|line| line.starts_with("used_memory:")).count(), 2, "{lines:?}");

        let mut redirected = cluster.connect_to_redirect_port(at);
        redirected.assert_reply("DBSIZE", ":1\r\n");
        redirected.assert_reply(
            "INFO keyspace",
            "$71\r\n# Keyspace\r\ndb0:keys=1,expires=1,avg_ttl=0,keys_with_volatile_items=0\r\n\r\n",
        );
    }
}

#[test]
fn any_node_reports_the_hot_keys_of_all_nodes() {
    let cluster = Cluster::start(3);
    let keys = [0, 1, 2].map(|owner| cluster.key_owned_by(owner, 0));

    // The entry node merges the 40 reads of the hotter key, so that key's owner sees only one. The report must still
    // rank the key first.
    let reads = [vec![format!("STRLEN {}", keys[2]); 40], vec![format!("STRLEN {}", keys[1]); 8]].concat().join("|");
    keys.iter().for_each(|key| cluster.connect(0).assert_reply(&format!("SET {key} v"), "+OK|"));

    let mut reader = cluster.connect(1);
    let mut operator = cluster.connect(0);
    let deadline = Instant::now() + Duration::from_secs(30);
    loop {
        reader.assert_reply(&reads, &":1|".repeat(48));
        let len: usize = operator.query_line("HOTKEYS GET")[1..].parse().expect("an array");
        let entries: Vec<Vec<String>> = (0..len).map(|_| (0..11).map(|_| operator.read_line()).collect()).collect();
        assert!(len <= 2 && Instant::now() < deadline, "{entries:?}");
        if entries.iter().map(|entry| &entry[4]).eq([&keys[2], &keys[1]]) {
            assert_eq!([2, 6, 7, 9].map(|at| entries[0][at].as_str()), ["key", "db", ":0", "qps"]);
            break;
        }
    }

    operator.assert_reply("HOTKEYS RESET", "+OK\r\n");
    reader.assert_reply("HOTKEYS GET", "*0\r\n");
}

#[test]
fn msetex_is_split_unless_it_has_a_condition() {
    let cluster = Cluster::start(3);
    let mut client = cluster.connect(0);
    client.assert_reply("MSETEX 4 a 1 b nx c 3 {a}x 4 EXAT 9000000000", ":1\r\n");
    client.send_all(&["MULTI", "MSETEX 2 a 5 c 6 KEEPTTL", "EXEC"]);
    client.expect("+OK\r\n+QUEUED\r\n*1\r\n:1\r\n");
    assert!(client.query_line("MSETEX 2 a 7 b 7 XX").starts_with("-CROSSSLOT"));
    assert!(client.query_line("MSETEX 2 a 7 b 7 EX 0").starts_with("-ERR invalid expire time"));
    for (key, value) in [("a", "5"), ("b", "nx"), ("c", "6"), ("{a}x", "4")] {
        client.assert_reply(&format!("EXPIRETIME {key}"), ":9000000000\r\n");
        client.assert_reply(&format!("DELIFEQ {key} {value}"), ":1\r\n");
    }
}

/// The keys of a whole CLUSTERSCAN, with a new connection for each call.
fn cluster_scan(options: &str, connect: impl Fn() -> Wire) -> BTreeSet<String> {
    let mut cursor = "0".to_owned();
    let mut keys = BTreeSet::new();

    for _ in 0..200 {
        let mut client = connect();
        assert_eq!(client.query_line(&format!("CLUSTERSCAN {cursor} {options}")), "*2");
        client.read_line();
        cursor = client.read_line();
        let len: usize = client.read_line()[1..].parse().expect("an array");
        keys.extend((0..2 * len).map(|_| client.read_line()).filter(|line| !line.starts_with('$')));
        if cursor == "0" {
            return keys;
        }
    }
    panic!("the scan does not end");
}

#[test]
fn clusterscan_visits_the_keys_of_all_nodes() {
    let cluster = Cluster::start(3);
    let keys: BTreeSet<String> = (0..50).map(|number| format!("k{number}")).collect();
    for db in [0, 8] {
        let connect = || {
            let mut client = cluster.connect(1);
            client.assert_reply(&format!("SELECT {db}"), "+OK\r\n");
            client
        };

        let mut client = connect();
        keys.iter().for_each(|key| client.assert_reply(&format!("SET {key} v"), "+OK\r\n"));
        assert_eq!(cluster_scan("COUNT 7", connect), keys);
        assert_eq!(cluster_scan("MATCH k1?", connect).len(), 10);
    }

    let of_slot = cluster_scan(&format!("SLOT {}", slot_of(b"k7")), || cluster.connect(0));
    assert_eq!(of_slot, ["k7".to_owned()].into());
    cluster.connect(0).assert_reply("CLUSTERSCAN 5", "-ERR Invalid cursor\r\n");
}
