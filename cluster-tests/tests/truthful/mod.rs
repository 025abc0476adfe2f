//! Deleted or replaced values must not come back when a frozen or cut-off node returns.

mod away;

use std::ops::Range;

use rondache_protocol::{
    resp::value::Value,
    slot::{WholeDatabases, slot_of},
};
use rondache_test_kit::{
    process::{ClusterProcess, NodeProcess, wait_until_slot_tables_agree},
    wire::Wire,
};

const CLUSTER_SECRET_ARGS: [&str; 2] = ["--cluster-secret", "a secret of these nodes, long enough for them"];

/// Runs a command with these keys, each followed by the value if there is one.
fn run_on_keys(node: &NodeProcess, command: &str, keys: Range<u32>, value: Option<&str>) -> Value {
    let words = keys.flat_map(|key| [format!("key:{key}")].into_iter().chain(value.map(str::to_owned)));
    let words: Vec<String> = [command.to_owned()].into_iter().chain(words).collect();
    let mut wire = node.connect_raw();
    let reply = wire.query(&words).expect("a reply");
    assert!(reply.as_error().is_none(), "{command}: {reply:?}\n{}", node.log_tail());
    // Wait until the replica has the old values. Otherwise a node that is frozen later would return with writes that
    // the other node lacks. It could then win the slot, and the other node's writes would be lost.
    if value == Some("old") {
        assert_eq!(wire.query_text("WAIT 1 0"), "1");
    }
    reply
}

fn count_keys_with_value(node: &NodeProcess, keys: Range<u32>, value: &str) -> usize {
    let Value::Array(values) = run_on_keys(node, "MGET", keys, None) else { panic!("MGET returns an array") };
    values.iter().filter(|found| found.as_bytes() == Some(value.as_bytes())).count()
}

fn wait_for_live_members(node: &mut NodeProcess, live: usize) {
    node.wait_until("sees so many members", |node| {
        node.admin_get("/cluster").is_ok_and(|(_, status)| status.contains(&format!("\"live_members\":{live},")))
    });
}

/// Freezes one of two nodes while the other deletes and replaces keys. Then thaws it, calls `between`, and kills the
/// other node. Returns how many of these keys have their old values at the survivor, and how many the new ones.
fn freeze_one_and_kill_the_other(between: impl FnOnce(&mut [NodeProcess])) -> (usize, usize) {
    let mut cluster = ClusterProcess::start(2, &[]);
    wait_until_slot_tables_agree(&mut cluster.nodes);
    let [stayed, frozen] = &mut cluster.nodes[..] else { unreachable!() };
    run_on_keys(stayed, "MSET", 0..3_000, Some("old"));

    frozen.freeze();
    wait_for_live_members(stayed, 1);
    run_on_keys(stayed, "DEL", 0..1_000, None);
    run_on_keys(stayed, "MSET", 1_000..2_000, Some("new"));

    frozen.thaw();
    between(&mut cluster.nodes);
    cluster.nodes[0].kill();

    let frozen = &mut cluster.nodes[1];
    wait_for_live_members(frozen, 1);
    (count_keys_with_value(frozen, 0..2_000, "old"), count_keys_with_value(frozen, 1_000..2_000, "new"))
}

#[test]
fn node_that_was_frozen_gets_the_new_values() {
    assert_eq!(freeze_one_and_kill_the_other(wait_until_slot_tables_agree), (0, 1_000));
}

#[test]
fn node_that_was_frozen_serves_no_old_value_if_the_other_dies_at_once() {
    assert_eq!(freeze_one_and_kill_the_other(|_| {}).0, 0);
}

#[test]
fn node_that_was_frozen_serves_no_old_value_if_the_other_is_replaced_at_once() {
    let mut cluster = ClusterProcess::start(2, &[]);
    wait_until_slot_tables_agree(&mut cluster.nodes);
    run_on_keys(&cluster.nodes[0], "MSET", 0..1_000, Some("old"));
    cluster.nodes[0].freeze();
    wait_for_live_members(&mut cluster.nodes[1], 1);
    run_on_keys(&cluster.nodes[1], "DEL", 0..1_000, None);
    cluster.nodes[1].kill();
    cluster.restart(1);
    cluster.nodes[1].wait_until("listens", |node| node.admin_get("/livez").is_ok());
    cluster.nodes[0].thaw();
    wait_until_slot_tables_agree(&mut cluster.nodes);
    assert_eq!(count_keys_with_value(&cluster.nodes[0], 0..1_000, "old"), 0);
}

#[test]
fn replica_that_was_dropped_in_a_freeze_within_the_suspicion_timeout_serves_no_old_value() {
    let mut cluster = ClusterProcess::start(2, &["--suspicion-timeout", "60s"]);
    wait_until_slot_tables_agree(&mut cluster.nodes);
    let [owner, frozen] = &mut cluster.nodes[..] else { unreachable!() };
    run_on_keys(owner, "MSET", 0..100, Some("old"));
    let mut direct = Wire::connect(owner.redirect_addr());
    let key = (0..100).find(|key| direct.query_text(&format!("GET key:{key}")) == "old").expect("an own key");

    frozen.freeze();
    owner.wait_until("has dropped the replica", |node| node.log().contains("fell too far behind"));
    run_on_keys(owner, "DEL", key..key + 1, None);

    owner.kill();
    frozen.thaw();
    wait_for_live_members(frozen, 1);
    assert_eq!(count_keys_with_value(frozen, key..key + 1, "old"), 0);
}

#[test]
fn node_that_was_frozen_serves_no_old_value_if_the_other_has_left_meanwhile() {
    let mut cluster = ClusterProcess::start(2, &[]);
    wait_until_slot_tables_agree(&mut cluster.nodes);
    let [left, frozen] = &mut cluster.nodes[..] else { unreachable!() };
    run_on_keys(left, "MSET", 0..1_000, Some("old"));
    frozen.freeze();
    wait_for_live_members(left, 1);
    run_on_keys(left, "DEL", 0..1_000, None);
    left.terminate();
    assert_eq!(left.wait().code(), Some(1));
    frozen.thaw();
    wait_for_live_members(frozen, 1);
    assert_eq!(count_keys_with_value(frozen, 0..1_000, "old"), 0);
}

#[test]
fn slots_of_dead_members_wait_under_majority_until_these_are_forgotten() {
    let mut cluster = ClusterProcess::start(3, &["--partition-policy", "majority", "--replicas", "0"]);
    wait_until_slot_tables_agree(&mut cluster.nodes);
    let dead = cluster.nodes[2].addr();
    assert!(cluster.nodes[0].connect_raw().query_text(&format!("RONDACHE FORGET {dead}")).contains("is alive"));

    cluster.nodes[2].kill();
    let node = &mut cluster.nodes[0];
    wait_for_live_members(node, 2);
    let keys: Vec<String> = (0..50).map(|key| format!("key:{key}")).collect();
    assert!(node.connect_raw().query_text(&format!("EXISTS {}", keys.join(" "))).starts_with("TRYAGAIN"));

    assert_eq!(node.connect_raw().query_text(&format!("RONDACHE FORGET {dead}")), "1");
    node.wait_until("serves all slots", |node| {
        node.connect_raw().query_text(&format!("DEL {}", keys.join(" "))) == "0"
    });
}

#[test]
fn forgotten_members_do_not_count_for_the_quorum_after_a_restart() {
    let mut cluster = ClusterProcess::start(3, &["--partition-policy", "majority", "--forget-after", "1s"]);
    wait_until_slot_tables_agree(&mut cluster.nodes);

    cluster.nodes[2].kill();
    let member_count = |node: &NodeProcess| node.status()["members"].as_array().map_or(0, Vec::len);
    for node in &mut cluster.nodes[..2] {
        node.wait_until("has forgotten the third", |node| member_count(node) == 2);
    }

    cluster.nodes[1].terminate();
    cluster.nodes[1].wait();
    cluster.nodes[0].terminate();
    cluster.nodes[0].wait();

    cluster.restart(0);
    cluster.nodes[0].wait_ready();
    cluster.nodes[0].connect_raw().assert_reply("SET key value", "+OK|");
}

#[test]
fn user_is_not_edited_without_a_quorum_and_later_changes_reach_a_node_that_was_away() {
    let mut cluster = ClusterProcess::start(2, &CLUSTER_SECRET_ARGS);
    wait_until_slot_tables_agree(&mut cluster.nodes);
    let [stayed, frozen] = &mut cluster.nodes[..] else { unreachable!() };

    let library = "#!lua name=late\nredis.register_function('late', function() return 7 end)";
    assert_eq!(frozen.connect_raw().query_text("ACL SETUSER app on >word +@all"), "OK");
    stayed.wait_until("has the user", |node| node.connect_raw().query_text("AUTH app word") == "OK");

    frozen.freeze();
    wait_for_live_members(stayed, 1);
    assert!(stayed.connect_raw().query_text("ACL SETUSER app >other").starts_with("CLUSTERDOWN"));
    assert_eq!(stayed.connect_raw().query_text("ACL DELUSER app"), "1");
    assert_eq!(stayed.connect_raw().query_text("SHIELD SET page:"), "OK");
    stayed.wait_until("loads a library", |node| {
        node.connect_raw()
            .query(&["FUNCTION", "LOAD", "REPLACE", library])
            .is_some_and(|reply| reply.as_error().is_none())
    });

    frozen.thaw();
    frozen.wait_until("has the library", |node| node.connect_raw().query_text("FCALL late 0") == "7");
    assert!(frozen.connect_raw().query_text("AUTH app word").starts_with("WRONGPASS"));
    assert_eq!(frozen.connect_raw().query_text("SHIELD DEL page:"), "1");
}

#[test]
fn rolling_restart_with_a_new_password_replaces_the_old_one() {
    let with = |password: &str| {
        [CLUSTER_SECRET_ARGS[0], CLUSTER_SECRET_ARGS[1], "--requirepass", password].map(str::to_owned).to_vec()
    };
    let accepts = |node: &NodeProcess, password: &str| {
        node.connect_raw().try_query_line(&format!("AUTH {password}")).is_ok_and(|reply| reply.starts_with("+OK"))
    };

    let first = NodeProcess::start(&with("old"));
    let join = vec!["--join".to_owned(), first.addr().to_string()];
    let mut nodes = [first, NodeProcess::start(&[with("old"), join].concat())];
    nodes.iter_mut().for_each(NodeProcess::wait_ready);

    nodes[1].kill();
    let join = vec!["--join".to_owned(), nodes[0].addr().to_string()];
    nodes[1].start_again(&[with("new"), join].concat());
    nodes[1].wait_ready();
    let accepted = nodes.each_ref().map(|node| ["old", "new"].map(|password| accepts(node, password)));
    assert_eq!(accepted, [[true, false], [true, true]], "{}\n{}", nodes[0].log_tail(), nodes[1].log_tail());

    nodes[0].kill();
    let join = vec!["--join".to_owned(), nodes[1].addr().to_string()];
    nodes[0].start_again(&[with("new"), join].concat());
    for node in &mut nodes {
        node.wait_ready();
        node.wait_until("accepts only the new password", |node| accepts(node, "new") && !accepts(node, "old"));
    }
}

#[test]
fn node_that_was_frozen_keeps_only_the_whole_database_of_a_slot() {
    let mut cluster = ClusterProcess::start(2, &[]);
    wait_until_slot_tables_agree(&mut cluster.nodes);
    let [stayed, frozen] = &mut cluster.nodes[..] else { unreachable!() };

    let beside = |db| {
        (0..u32::MAX)
            .map(|key| key.to_string())
            .find(|key| Some(slot_of(key.as_bytes())) == WholeDatabases::ALL_BUT_DB_0.database(db).whole_slot())
    };
    let keys: Vec<String> = (8..16).filter_map(beside).collect();
    for (db, key) in (8..).zip(&keys) {
        stayed
            .connect_raw()
            .assert_reply(&format!("SET {key} old|SELECT {db}|RPUSH jobs a|WAIT 1 0"), "+OK|+OK|:1|:1|");
    }

    frozen.freeze();
    wait_for_live_members(stayed, 1);
    assert_eq!(stayed.connect_raw().query_text(&format!("DEL {}", keys.join(" "))), "8");

    stayed.kill();
    frozen.thaw();
    wait_for_live_members(frozen, 1);

    for (db, key) in (8..).zip(&keys) {
        frozen.connect_raw().assert_reply(&format!("EXISTS {key}|SELECT {db}|LLEN jobs"), ":0|+OK|:1|");
    }
    frozen.wait_until("reports both", |node| {
        ["began empty", "may be old"].iter().all(|loss| node.status()["problems"].to_string().contains(loss))
    });
}

#[test]
fn user_and_library_stay_deleted_when_a_node_returns_after_many_more_deletions() {
    let mut cluster = ClusterProcess::start(2, &CLUSTER_SECRET_ARGS);
    let mut wire = cluster.nodes[0].connect_raw();
    let load = |wire: &mut Wire, name: &str| {
        let code = format!("#!lua name={name}\nredis.register_function('{name}', function() return 7 end)");
        assert_eq!(wire.query(&["FUNCTION", "LOAD", &code]).expect("a reply").as_error(), None);
    };

    load(&mut wire, "app");
    wire.assert_reply("ACL SETUSER app on >word +@all", "+OK|");
    cluster.nodes[1].wait_until("has the user", |node| node.connect_raw().query_text("AUTH app word") == "OK");

    cluster.nodes[1].terminate();
    cluster.nodes[1].wait();
    cluster.wait_settled(1);

    wire.assert_reply("ACL DELUSER app|FUNCTION DELETE app", ":1|+OK|");
    for name in (0..1_100).map(|number| format!("n{number}")) {
        load(&mut wire, &name);
        wire.assert_reply(&format!("ACL SETUSER {name}|ACL DELUSER {name}|FUNCTION DELETE {name}"), "+OK|:1|+OK|");
    }

    let file = cluster.nodes[0].cluster_file().with_extension("catalog");
    let is_compacted = |_: &NodeProcess| std::fs::read_to_string(&file).is_ok_and(|text| !text.contains("\"n1\""));
    cluster.nodes[0].wait_until("has dropped the first tombstones", is_compacted);

    cluster.restart(1);
    cluster.wait_settled(2);
    for mut wire in cluster.nodes.iter().map(NodeProcess::connect_raw) {
        assert!(wire.query_text("AUTH app word").starts_with("WRONGPASS"));
        assert!(wire.query_text("FCALL app 0").contains("not found"));
    }
}

#[test]
fn logins_are_as_configured_after_each_rolling_restart() {
    let mut nodes = ClusterProcess::start(2, &CLUSTER_SECRET_ARGS);
    let password = ["--requirepass", "word"];
    let users = ["--user", "default off", "--user", "app on >word +@all"];
    let logins = ["PING", "AUTH word", "AUTH app word"];

    for (flags, works) in [(&password[..], 1), (&users, 2), (&password, 1), (&[], 0)] {
        for at in 0..2 {
            let seed = nodes.nodes[1 - at].addr().to_string();
            let node = &mut nodes.nodes[at];
            node.terminate();
            node.wait();
            node.start_again(&Vec::from_iter(
                [&CLUSTER_SECRET_ARGS[..], &["--join", &seed], flags].concat().into_iter().map(str::to_owned),
            ));
            node.wait_ready();
        }

        for node in &mut nodes.nodes {
            let accepts = |node: &NodeProcess, at: usize| {
                node.connect_raw().try_query_line(logins[at]).is_ok_and(|reply| reply.starts_with('+'))
            };
            node.wait_until(&format!("follows {flags:?}"), |node| (0..3).all(|at| accepts(node, at) == (at == works)));
        }
    }
}

#[test]
fn slots_that_the_members_have_shown_unchanged_outlive_them() {
    let mut cluster = ClusterProcess::start(2, &[]);
    wait_until_slot_tables_agree(&mut cluster.nodes);
    run_on_keys(&cluster.nodes[0], "MSET", 0..3_000, Some("old"));
    // Freeze for longer than `suspicion-timeout`, so that each node must check with the others that it has missed no
    // writes.
    cluster.freeze_for(std::time::Duration::from_secs(2));
    cluster.nodes[1].wait_until("has its answer", |node| node.log().contains("has checked its slots"));
    cluster.nodes[0].kill();
    wait_for_live_members(&mut cluster.nodes[1], 1);
    assert_eq!(count_keys_with_value(&cluster.nodes[1], 0..3_000, "old"), 3_000);
}

#[test]
fn nodes_that_were_frozen_together_do_not_vouch_for_each_other() {
    let mut cluster = ClusterProcess::start(3, &[]);
    wait_until_slot_tables_agree(&mut cluster.nodes);
    let [stayed, frozen @ ..] = &mut cluster.nodes[..] else { unreachable!() };
    run_on_keys(stayed, "MSET", 0..1_000, Some("old"));

    frozen.iter().for_each(NodeProcess::freeze);
    wait_for_live_members(stayed, 1);

    // Avoid keys that share a slot with a whole database: such a slot stays unavailable until its owner or a replica
    // returns.
    let is_spread = |key: &u32| {
        (8..16).all(|db| {
            WholeDatabases::ALL_BUT_DB_0.database(db).whole_slot() != Some(slot_of(format!("key:{key}").as_bytes()))
        })
    };
    let keys = 0..(0..1_000).take_while(is_spread).count() as u32;
    assert_ne!(run_on_keys(stayed, "DEL", keys.clone(), None), Value::Integer(0));

    stayed.kill();
    frozen.iter().for_each(NodeProcess::thaw);
    frozen
        .iter_mut()
        .for_each(|node| node.wait_until("has reported its loss", |node| node.log().contains("began empty")));
    assert_eq!(count_keys_with_value(&frozen[0], keys, "old"), 0);
}

#[test]
fn frozen_quorum_does_not_undo_the_last_deletions_of_the_third_node() {
    let mut cluster = ClusterProcess::start(3, &["--partition-policy", "majority"]);
    wait_until_slot_tables_agree(&mut cluster.nodes);
    let [stayed, frozen @ ..] = &mut cluster.nodes[..] else { unreachable!() };
    run_on_keys(stayed, "MSET", 0..100, Some("old"));

    frozen.iter().for_each(NodeProcess::freeze);
    // With a connection for each key, those of the frozen nodes hold up no other.
    let deleted: Vec<u32> = std::thread::scope(|scope| {
        let delete = |key| {
            let mut wire = stayed.connect_raw();
            scope.spawn(move || (wire.query_line(&format!("DEL key:{key}")).starts_with(":1")).then_some(key))
        };
        Vec::from_iter((0..100).map(delete)).into_iter().filter_map(|it| it.join().expect("a reply")).collect()
    });
    assert!(!deleted.is_empty());

    stayed.kill();
    frozen.iter().for_each(NodeProcess::thaw);
    cluster.restart(0);
    wait_until_slot_tables_agree(&mut cluster.nodes);
    deleted.iter().for_each(|&key| assert_eq!(count_keys_with_value(&cluster.nodes[1], key..key + 1, "old"), 0));
}

#[test]
fn frozen_quorum_keeps_its_keys_if_the_third_node_could_not_write_alone() {
    let mut cluster = ClusterProcess::start(3, &["--partition-policy", "majority", "--write-acks", "1"]);
    wait_until_slot_tables_agree(&mut cluster.nodes);
    run_on_keys(&cluster.nodes[0], "MSET", 0..1_000, Some("old"));
    let mut last = cluster.nodes.pop().expect("three nodes");
    last.freeze();
    cluster.freeze_for(std::time::Duration::from_secs(3));
    last.kill();
    cluster.nodes.push(last);
    cluster.restart(2);
    wait_until_slot_tables_agree(&mut cluster.nodes);
    assert_eq!(count_keys_with_value(&cluster.nodes[0], 0..1_000, "old"), 1_000);
}

#[test]
fn slots_that_wait_for_a_proof_are_not_saved_at_a_stop() {
    let mut cluster = ClusterProcess::start(3, &["--partition-policy", "majority"]);
    wait_until_slot_tables_agree(&mut cluster.nodes);
    let [frozen, others @ ..] = &mut cluster.nodes[..] else { unreachable!() };
    run_on_keys(frozen, "MSET", 0..1_000, Some("old"));

    frozen.freeze();
    others.iter_mut().for_each(|node| wait_for_live_members(node, 2));
    run_on_keys(&others[0], "DEL", 0..1_000, None);

    // Freeze both nodes before killing them, so that neither records that it has lost its quorum.
    others.iter().for_each(NodeProcess::freeze);
    others.iter_mut().for_each(NodeProcess::kill);

    frozen.thaw();
    wait_for_live_members(frozen, 1);
    frozen.terminate();
    frozen.wait();

    (0..3).for_each(|at| cluster.restart(at));
    wait_until_slot_tables_agree(&mut cluster.nodes);
    assert_eq!(count_keys_with_value(&cluster.nodes[0], 0..1_000, "old"), 0);
}

#[test]
fn slots_wait_for_the_last_of_three_frozen_nodes() {
    for policy in ["available", "majority"] {
        let mut cluster = ClusterProcess::start(3, &["--partition-policy", policy]);
        wait_until_slot_tables_agree(&mut cluster.nodes);
        run_on_keys(&cluster.nodes[0], "MSET", 0..1_000, Some("old"));

        let last = cluster.nodes.pop().expect("three nodes");
        last.freeze();
        cluster.freeze_for(std::time::Duration::from_secs(4));
        let awaited = if policy == "majority" { "slots wait for other members" } else { "has checked its slots" };
        cluster.nodes[0].wait_until("has missed the last node", |node| node.log().contains(awaited));

        last.thaw();
        cluster.nodes.push(last);
        cluster.nodes.iter_mut().for_each(|node| wait_for_live_members(node, 3));
        wait_until_slot_tables_agree(&mut cluster.nodes);
        assert_eq!(count_keys_with_value(&cluster.nodes[0], 0..1_000, "old"), 1_000, "{policy}");
    }
}
