//! Scripts that run for too long on another node.

use rondache_protocol::slot::slot_of;

use super::formed::Formed;

#[test]
fn endless_script_on_the_only_worker_is_killed_through_another_node() {
    let formed = Formed::start(2, |settings| (settings.threads, settings.busy_reply_ms) = (1, 10));
    formed
        .wait_until("no slot moves", |formed| formed.nodes.iter().all(|node| node.node().cluster_status().is_settled));
    let owner = formed.owner(slot_of(b"key")).expect("an owner");
    let [mut runner, mut neighbour, mut killer] = [owner, owner, 1 - owner].map(|at| formed.connect(at));
    neighbour.call("PING", "+PONG|");
    runner.send(r#"EVAL "while true do end" 1 key"#);
    assert!((0..100_000).any(|_| neighbour.ask("PING").starts_with("-BUSY")));
    assert_eq!(killer.ask("SCRIPT KILL"), "+OK");
    assert!(runner.line().starts_with("-ERR Script killed"));
    assert!(killer.ask("SCRIPT KILL").starts_with("-NOTBUSY"));
}

#[test]
fn busy_error_does_not_overtake_a_reply_from_another_node() {
    let formed = Formed::start(2, |settings| (settings.threads, settings.busy_reply_ms) = (1, 10));
    formed
        .wait_until("no slot moves", |formed| formed.nodes.iter().all(|node| node.node().cluster_status().is_settled));
    let keys = [formed.key_with(0, 1), formed.key_with(1, 0)];
    let keep_busy = |at: usize| {
        let [mut runner, mut killer] = [at, at].map(|at| formed.connect(at));
        killer.call("PING", "+PONG|");
        runner.send(&format!(r#"EVAL "while true do end" 1 {}"#, keys[at]));
        assert!((0..100_000).any(|_| killer.ask("PING").starts_with("-BUSY")));
        (runner, killer)
    };
    let mut reader = formed.connect(0);
    reader.call("PING", "+PONG|");
    let (mut at_owner, _) = keep_busy(1);
    reader.send_all(&[&format!("GET {}", keys[1])]);
    let (mut at_entry, mut killer) = keep_busy(0);
    reader.send_all(&["ECHO second"]);
    assert!(killer.ask("PING").starts_with("-BUSY"));
    assert_eq!(killer.ask("SCRIPT KILL"), "+OK");
    assert!(at_entry.line().contains("killed") && at_owner.line().contains("killed"));
    reader.expect("$-1|$6|second|");
}
