//! What cluster clients learn about owners while members come and go.

use std::time::{Duration, Instant};

use rondache_test_kit::{process::NodeProcess, wire::Wire};

fn join_arguments(seed: &NodeProcess) -> [String; 1] {
    [format!("--join={}", seed.addr())]
}

/// Reads `keys` at `old` again and again, until a quarter of them has moved. Follows each redirection at once, and
/// allows no second one. Returns the keys that have moved.
fn follow_handoffs(mut keys: Vec<String>, old: &NodeProcess, new: &NodeProcess) -> Vec<String> {
    let mut at_old = Wire::connect(old.redirect_addr());
    let mut at_new = Wire::connect(new.redirect_addr());
    let deadline = Instant::now() + Duration::from_secs(120);
    let wanted = keys.len() / 4;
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
    let first = NodeProcess::start(&[]);
    let mut second = NodeProcess::start(&join_arguments(&first));
    let keys = (0..200).map(|number| format!("key:{number}")).collect();
    let moved = follow_handoffs(keys, &first, &second);

    // A node without weight hands its slots off like one that leaves, but keeps its connections.
    second.wait_settled(2);
    second.connect_raw().assert_reply("RONDACHE WEIGHT 0", "+OK|");
    follow_handoffs(moved, &second, &first);
}
