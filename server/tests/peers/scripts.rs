//! Scripts that run for too long on another node.

use rondache_protocol::slot::slot_of;

use super::formed::FormedCluster;

#[test]
fn endless_script_on_the_only_worker_is_killed_through_another_node() {
    let formed = FormedCluster::start(2, |settings| {
        settings.threads = 1;
        settings.busy_reply_ms = 10;
    });
    formed
        .wait_until("no slot moves", |formed| formed.nodes.iter().all(|node| node.node().cluster_status().is_settled));
    let owner = formed.owner(slot_of(b"key")).expect("an owner");
    let [mut runner, mut neighbour, mut killer] = [owner, owner, 1 - owner].map(|at| formed.connect(at));
    neighbour.assert_reply("PING", "+PONG|");
    runner.send(r#"EVAL "while true do end" 1 key"#);
    assert!((0..100_000).any(|_| neighbour.query_line("PING").starts_with("-BUSY")));
    assert_eq!(killer.query_line("SCRIPT KILL"), "+OK");
    assert!(runner.read_line().starts_with("-ERR Script killed"));
    assert!(killer.query_line("SCRIPT KILL").starts_with("-NOTBUSY"));
}

#[test]
fn busy_error_does_not_overtake_a_reply_from_another_node() {
    let formed = FormedCluster::start(2, |settings| {
        settings.threads = 1;
        settings.busy_reply_ms = 10;
    });
    formed
        .wait_until("no slot moves", |formed| formed.nodes.iter().all(|node| node.node().cluster_status().is_settled));
    let keys = [formed.key_with_owner_and_replica(0, 1), formed.key_with_owner_and_replica(1, 0)];

    let keep_busy = |at: usize| {
        let [mut runner, mut killer] = [at, at].map(|at| formed.connect(at));
        killer.assert_reply("PING", "+PONG|");
        runner.send(&format!(r#"EVAL "while true do end" 1 {}"#, keys[at]));
        assert!((0..100_000).any(|_| killer.query_line("PING").starts_with("-BUSY")));
        (runner, killer)
    };

    let mut reader = formed.connect(0);
    reader.assert_reply("PING", "+PONG|");
    let (mut at_owner, _) = keep_busy(1);
    reader.send_all(&[&format!("GET {}", keys[1])]);
    let (mut at_entry, mut killer) = keep_busy(0);
    reader.send_all(&["ECHO second"]);

    assert!(killer.query_line("PING").starts_with("-BUSY"));
    assert_eq!(killer.query_line("SCRIPT KILL"), "+OK");
    assert!(at_entry.read_line().contains("killed") && at_owner.read_line().contains("killed"));
    reader.expect("$-1|$6|second|");
}
