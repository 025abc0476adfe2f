//! What cluster clients learn about owners while members come and go.

use std::{
    net::TcpStream,
    time::{Duration, Instant},
};

use rondache_protocol::slot::SLOTS;
use rondache_test_kit::{process::NodeProcess, wire::Wire};

fn start_first() -> NodeProcess {
    let mut node = NodeProcess::start(&[]);
    node.wait_ready();
    node
}

fn start_joiner(seed: &NodeProcess) -> NodeProcess {
    let mut node = NodeProcess::start(&[format!("--join={}", seed.addr())]);
    node.wait_until("it listens", |node| TcpStream::connect(node.redirect_addr()).is_ok());
    node
}

/// Reads `keys` at `old` again and again, until `wanted` of them have moved. Follows each redirection at once, and
/// allows no second one. Returns the keys that have moved.
fn follow_handoffs(mut keys: Vec<String>, wanted: usize, old: &NodeProcess, new: &NodeProcess) -> Vec<String> {
    let mut at_old = Wire::connect(old.redirect_addr());
    let mut at_new = Wire::connect(new.redirect_addr());
    let deadline = Instant::now() + Duration::from_secs(120);
    let mut moved = Vec::new();

    while moved.len() < wanted {
        assert!(Instant::now() < deadline, "only {} keys have moved", moved.len());
        at_old.send(&Vec::from_iter(keys.iter().map(|key| format!("EXISTS {key}"))).join("|"));

        for key in keys.extract_if(.., |_| at_old.read_line().starts_with("-MOVED ")) {
            assert_eq!(at_new.query_line(&format!("EXISTS {key}")), ":0");
            moved.push(key);
        }
    }
    moved
}

#[test]
fn new_owner_never_sends_a_client_back() {
    let first = start_first();
    let second = start_joiner(&first);
    let keys = (0..200).map(|number| format!("key:{number}")).collect();
    let moved = follow_handoffs(keys, 16, &first, &second);

    // A node without weight hands its slots off like one that leaves, but keeps its connections.
    second.connect_raw().assert_reply("RONDACHE WEIGHT 0", "+OK|");
    follow_handoffs(moved, 8, &second, &first);
}

/// The number of slots in a reply to `CLUSTER NODES`.
fn count_slots(nodes: &str) -> u16 {
    let ranges = nodes.lines().flat_map(|line| line.split_whitespace().skip(8));
    let number = |text: &str| text.parse::<u16>().expect("a slot");
    ranges.map(|range| range.split_once('-').map_or(1, |(first, last)| number(last) - number(first) + 1)).sum()
}

#[test]
fn starting_node_gives_the_whole_map_or_none() {
    let first = start_first();
    first.freeze();
    let mut second = start_joiner(&first);
    let mut wire = Wire::connect(second.redirect_addr());
    for line in ["CLUSTER NODES", "CLUSTER SLOTS", "CLUSTER SHARDS"] {
        let reply = wire.query_text(line);
        assert!(reply.starts_with("LOADING "), "{line}: {reply}");
    }
    assert!(wire.query_text("CLUSTER INFO").contains("cluster_state:fail"));

    first.thaw();
    let mut map = String::new();
    second.wait_until("it has a map", |_| {
        map = wire.query_text("CLUSTER NODES");
        !map.starts_with("LOADING ")
    });
    assert_eq!(count_slots(&map), SLOTS, "{map}");
    assert!(map.contains(&first.redirect_addr().to_string()), "{map}");
}

#[test]
fn dead_member_is_no_shard_after_the_failover() {
    let mut first = start_first();
    let mut second = start_joiner(&first);
    second.wait_settled(2);
    let mut wire = Wire::connect(first.redirect_addr());

    second.kill();
    first.wait_until("it has taken all slots over", |_| {
        let map = wire.query_text("CLUSTER NODES");
        map.contains("master,fail ") && map.contains(" connected 0-16383")
    });
    let shards = wire.query_text("CLUSTER SHARDS");
    assert!(shards.contains("online") && !shards.contains("fail"), "{shards}");
}
