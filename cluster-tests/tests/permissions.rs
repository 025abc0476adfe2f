//! An ACL or a `rename-command` that was written for Redis also covers Rondache's own commands.

use std::{fs, net::TcpStream, process::Command};

use rondache_test_kit::{
    lines::{call, expect_error},
    ports,
    process::{ClusterProcess, NodeProcess, binary},
};

/// A call of each own command, and a command of Redis without which it must be refused.
const CALLS: [(&str, &str); 18] = [
    ("FETCH app:1", "get"),
    ("FILL app:1 token value", "set"),
    ("RELEASE app:1 token", "set"),
    ("RELEASE app:1 all", "del"),
    ("INVALIDATE app:", "flushdb"),
    ("SHIELD SET app:", "config"),
    ("SHIELD DEL app:", "config"),
    ("SHIELD GET app:1", "config"),
    ("SHIELD LIST", "config"),
    ("SHIELD STATS", "info"),
    ("RONDACHE ADMIT", "config"),
    ("RONDACHE ADVISE", "info"),
    ("RONDACHE FORGET nobody", "config"),
    ("RONDACHE WEIGHT 2", "config"),
    ("RONDACHE SLOTS", "cluster"),
    ("RONDACHE STATUS", "cluster"),
    ("RONDACHE LEAVE", "shutdown"),
    ("RONDACHE STOP", "shutdown"),
];

const SCRIPTED_DELETION: &str = "EVAL return(redis.call('release',KEYS[1],'all')) 1 app:1";

/// The value, the token and the time that FETCH returns.
type Fetched = (Option<String>, Option<String>, i64);

fn connect_with_rules(node: &NodeProcess, rules: &str) -> redis::Connection {
    let mut link = node.connect();
    call::<()>(&mut link, &format!("ACL SETUSER app reset on >word {rules}"));
    call::<()>(&mut link, "AUTH app word");
    link
}

#[track_caller]
fn assert_refused(link: &mut redis::Connection, line: &str, reason: &str) {
    let error = expect_error(link, line);
    assert!(error.contains(reason), "{line}: {error}");
}

#[test]
fn own_command_needs_the_permission_of_its_counterpart() {
    let node = NodeProcess::start_standalone(&[]);
    let mut admin = node.connect();

    for (line, counterpart) in CALLS {
        let dry_run = format!("ACL DRYRUN app {line}");
        let mut app = connect_with_rules(&node, &format!("~app:* +@all -{counterpart}"));
        assert_refused(&mut app, line, "no permissions");
        assert_ne!(call::<String>(&mut admin, &dry_run), "OK");

        call::<()>(&mut app, "MULTI");
        assert_refused(&mut app, line, "no permissions");

        call::<()>(&mut admin, &format!("ACL SETUSER app +{counterpart}"));
        assert_eq!(call::<String>(&mut admin, &dry_run), "OK");
    }

    assert_refused(&mut connect_with_rules(&node, "~* +@all -del"), SCRIPTED_DELETION, "no permissions");
}

#[test]
fn rule_that_names_invalidate_allows_it_for_the_users_own_keys() {
    let node = NodeProcess::start_standalone(&[]);
    let mut app = connect_with_rules(&node, "~app:* ~v[0-9]:* %R~read:* ~one ~*:end +invalidate");

    for prefix in ["app:", "app:user:", "v1:"] {
        call::<u64>(&mut app, &format!("INVALIDATE {prefix}"));
    }
    for prefix in ["other:", "app", "read:", "one", "the:end"] {
        assert_refused(&mut app, &format!("INVALIDATE {prefix}"), "access a key");
    }
}

fn start_with_renames(renames: &[&str]) -> (NodeProcess, tempfile::TempDir) {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("redis.conf");
    fs::write(&file, format!("rename-command {}\n", renames.join("\nrename-command "))).expect("a file");

    let mut command = Command::new(binary());
    command.arg(&file);
    let mut node = NodeProcess::start_with(command, ([127, 0, 0, 1], ports::find_free()).into(), &[]);
    node.wait_until("listens", |node| TcpStream::connect(node.addr()).is_ok());
    (node, dir)
}

#[test]
fn own_command_is_disabled_with_its_renamed_counterpart() {
    let (node, _dir) = start_with_renames(&[
        "GET a",
        "SET b",
        "DEL c",
        "INFO d",
        "CLUSTER e",
        "CONFIG f",
        "FLUSHDB ''",
        "SHUTDOWN ''",
        "RONDACHE RONDACHE",
    ]);
    let mut link = node.connect();

    call::<redis::Value>(&mut link, "RONDACHE STATUS");
    for (line, _) in CALLS.into_iter().filter(|(line, _)| *line != "RONDACHE STATUS") {
        assert_refused(&mut link, line, "rename-command hides");
    }
    assert_refused(&mut link, SCRIPTED_DELETION, "rename-command");
}

#[test]
fn own_command_that_is_renamed_itself_stays_usable() {
    let (node, _dir) = start_with_renames(&["CONFIG ''", "SHIELD rules", "FLUSHDB ''", "INVALIDATE INVALIDATE"]);
    node.connect_raw().assert_reply("rules SET app:|INVALIDATE app:", "+OK|:0|");
}

#[test]
fn user_who_may_only_read_gets_no_lease_through_any_node() {
    let mut cluster = ClusterProcess::start(2, &["--threads", "1"]);
    let mut reader = connect_with_rules(&cluster.nodes[0], "~* +@read");
    let mut loader = cluster.nodes[0].connect();

    for key in (0..20).map(|number| format!("row:{number}")) {
        assert_refused(&mut reader, &format!("FETCH {key}"), "no lease");

        let (_, token, _): Fetched = call(&mut loader, &format!("FETCH {key} WAIT 0"));
        call::<()>(&mut loader, &format!("FILL {key} {} value", token.expect("the lease is free")));
        assert_eq!(call::<Fetched>(&mut reader, &format!("FETCH {key}")), (Some("value".to_owned()), None, -1));
        assert_refused(&mut reader, &format!("FETCH {key} RENEW"), "no lease");
    }

    // The rule makes these keys due. The reader that takes the lease of a due key gets nil.
    (0..20).for_each(|number| call::<()>(&mut loader, &format!("EXPIRE row:{number} 200")));
    call::<()>(&mut loader, "SHIELD SET row: EARLY 300s");
    cluster.nodes[1].wait_until("has the rule", |node| {
        call::<redis::Value>(&mut node.connect(), "SHIELD GET row:") != redis::Value::Nil
    });

    for get in (0..20).map(|number| format!("GET row:{number}")) {
        assert!(call::<Option<String>>(&mut reader, &get).is_some());
        assert!(call::<Option<String>>(&mut loader, &get).is_none());
    }
}

#[test]
fn denied_category_cancels_an_earlier_rule_that_names_a_command() {
    let node = NodeProcess::start_standalone(&[]);

    let mut denied = connect_with_rules(&node, "~* +invalidate -@dangerous +@write -flushdb");
    assert_refused(&mut denied, "INVALIDATE app:", "no permissions");

    let mut allowed = connect_with_rules(&node, "~* -@dangerous +invalidate +@write -flushdb");
    call::<u64>(&mut allowed, "INVALIDATE app:");
}

#[test]
fn user_who_may_only_read_misses_a_stale_value_and_leaves_it_to_others() {
    let mut node = NodeProcess::start_standalone(&[]);
    let mut reader = connect_with_rules(&node, "~* +@read");
    let mut loader = node.connect();
    call::<()>(&mut loader, "SHIELD SET row: STALE 1h");
    call::<()>(&mut loader, "SET row:1 old PX 500");

    node.wait_until("hides the stale value", |_| call::<Option<String>>(&mut reader, "GET row:1").is_none());
    assert_refused(&mut reader, "FETCH row:1", "no lease");
    assert_refused(&mut reader, "FETCH row:2", "no lease");
    node.wait_until("counts three misses", |_| {
        call::<String>(&mut loader, "INFO stats").contains("keyspace_misses:3\r")
    });

    let (value, _, _): Fetched = call(&mut loader, "FETCH row:1");
    assert_eq!(value.as_deref(), Some("old"));
}
