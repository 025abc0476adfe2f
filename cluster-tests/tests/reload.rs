//! SIGHUP applies the settings that have changed in the configuration, and no others.

use std::fs;

use rondache_test_kit::process::{ClusterProcess, NodeProcess};
use tempfile::NamedTempFile;

const CLUSTER_SECRET_ARGS: [&str; 2] = ["--cluster-secret", "a secret of these nodes, long enough for them"];

fn file_with(text: &str) -> (NamedTempFile, String) {
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, text).unwrap();
    let path = file.path().to_str().unwrap().to_owned();
    (file, path)
}

fn config_value(node: &NodeProcess, name: &str) -> String {
    let (_, value): (String, String) = redis::cmd("CONFIG").arg("GET").arg(name).query(&mut node.connect()).unwrap();
    value
}

#[test]
fn reload_applies_changed_lines_and_keeps_what_clients_have_set() {
    let (file, path) = file_with("maxmemory = \"100mb\"\ntimeout = 500\nslowlog-max-len = 5\nthreads = 1\n");
    let mut node = NodeProcess::start_standalone(&["--config", &path]);
    node.connect_raw().assert_reply("CONFIG SET timeout 600", "+OK|");
    fs::write(&file, "maxmemory = \"200mb\"\ntimeout = 500\nthreads = 2\nttl-jitter = 3\n").unwrap();
    assert!(node.reload_config().contains("'threads' has changed, but applies only after a restart"));
    let values = ["maxmemory", "timeout", "slowlog-max-len", "threads"].map(|name| config_value(&node, name));
    assert_eq!(values, ["209715200", "600", "128", "1"]);
    node.wait_until("has the shared setting", |node| config_value(node, "ttl-jitter") == "3");
}

#[test]
fn reload_of_a_faulty_file_changes_nothing() {
    let (file, path) = file_with("timeout = 500\n");
    let mut node = NodeProcess::start_standalone(&["--config", &path]);
    fs::write(&file, "timeout = 600\nmaxmemry = 1\n").unwrap();
    assert!(node.reload_config().contains("did you mean 'maxmemory'"));
    assert_eq!(config_value(&node, "timeout"), "500");
}

#[test]
fn shared_setting_changes_when_all_members_have_reloaded_it() {
    let (file, path) = file_with("ttl-jitter = 5\n");
    let mut cluster = ClusterProcess::start(2, &["--config", &path]);
    fs::write(&file, "ttl-jitter = 7\n").unwrap();
    cluster.nodes[0].reload_config();
    cluster.nodes[0]
        .wait_until("warns", |node| node.log().contains("differs from that of other members in: ttl-jitter"));
    assert_eq!(config_value(&cluster.nodes[0], "ttl-jitter"), "5");
    cluster.nodes[1].reload_config();
    for node in &mut cluster.nodes {
        node.wait_until("has the new value", |node| config_value(node, "ttl-jitter") == "7");
    }
}

#[test]
fn password_changes_in_three_steps_without_a_restart() {
    let (file, path) = file_with("old\n");
    let mut cluster =
        ClusterProcess::start(2, &[CLUSTER_SECRET_ARGS[0], CLUSTER_SECRET_ARGS[1], "--requirepass-file", &path]);
    let accepted =
        |node: &NodeProcess| ["old", "new"].map(|word| node.connect_raw().query_text(&format!("AUTH {word}")) == "OK");

    for (lines, expected) in [("old\nnew\n", [true, true]), ("new\n", [false, true])] {
        fs::write(&file, lines).unwrap();
        cluster.nodes[0].reload_config();
        assert_eq!(accepted(&cluster.nodes[0]), [true, true]);

        cluster.nodes[1].reload_config();
        for node in &mut cluster.nodes {
            node.wait_until("accepts the file's passwords", |node| accepted(node) == expected);
            node.wait_until("has no differences", |node| node.status()["problems"] == serde_json::json!([]));
        }
    }
}

#[test]
fn password_file_outranks_what_acl_save_has_stored() {
    let (passwords, path) = file_with("old\n \nnew\n");
    let (_users, acl) = file_with("user shop on >word ~* +@all\n");
    let mut node = NodeProcess::start_standalone(&["--requirepass-file", &path, "--aclfile", &acl]);
    let mut wire = node.connect_raw();
    assert!(wire.query(&["AUTH", " "]).unwrap().as_error().is_some());
    wire.assert_reply("AUTH old|ACL SAVE", "+OK|+OK|");
    fs::write(&passwords, "new\n").unwrap();
    node.reload_config();
    node.wait_until("refuses the old password", |node| node.connect_raw().query_text("AUTH old") != "OK");
    assert_eq!(wire.query_text("AUTH new"), "OK");
}

#[test]
fn new_password_does_not_undo_the_limits_of_the_default_user() {
    let (passwords, path) = file_with("old\n");
    let mut node = NodeProcess::start_standalone(&["--requirepass-file", &path]);
    let mut wire = node.connect_raw();
    wire.assert_reply("AUTH old|ACL SETUSER default -flushall", "+OK|+OK|");
    fs::write(&passwords, "new\n").unwrap();
    node.reload_config();
    node.wait_until("refuses the old password", |node| node.connect_raw().query_text("AUTH old") != "OK");
    assert_eq!(wire.query_text("AUTH new"), "OK");
    assert!(wire.query_text("FLUSHALL").starts_with("NOPERM"));
}

#[test]
fn rules_and_users_end_with_their_lines_and_those_of_commands_stay() {
    let (file, path) = file_with("shield-rules = \"page: lock:\"\nuser = [\"shop on >word\"]\n");
    let mut node = NodeProcess::start_standalone(&["--config", &path]);
    let mut wire = node.connect_raw();
    wire.assert_reply("SHIELD SET made:|ACL SETUSER made on >word", "+OK|+OK|");
    fs::write(&file, "shield-rules = \"page:\"\nuser = []\n").unwrap();
    node.reload_config();
    node.wait_until("refuses the user", |node| node.connect_raw().query_text("AUTH shop word") != "OK");
    assert_eq!(
        ["lock:", "page:", "made:"].map(|prefix| wire.query_text(&format!("SHIELD DEL {prefix}"))),
        ["0", "1", "1"]
    );
    assert_eq!(wire.query_text("AUTH made word"), "OK");
}

#[test]
fn change_that_waits_for_a_dead_member_is_a_problem() {
    let (file, path) = file_with("ttl-jitter = 5\n");
    let mut cluster = ClusterProcess::start(2, &["--config", &path]);
    cluster.nodes[1].kill();
    let node = &mut cluster.nodes[0];
    node.wait_until("sees the death", |node| node.status()["live_members"] == 1);
    fs::write(&file, "ttl-jitter = 7\n").unwrap();
    node.reload_config();
    node.wait_until("warns", |node| node.log().contains("until all members are alive"));
}
