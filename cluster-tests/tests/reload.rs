//! SIGHUP applies what has changed in the configuration, and nothing else.

use std::fs;

use rondache_test_kit::process::{ClusterProcess, NodeProcess};
use tempfile::NamedTempFile;

const SECRET: [&str; 2] = ["--cluster-secret", "a secret of these nodes, long enough for them"];

fn file_with(text: &str) -> (NamedTempFile, String) {
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, text).unwrap();
    let path = file.path().to_str().unwrap().to_owned();
    (file, path)
}

fn value(node: &NodeProcess, name: &str) -> String {
    let (_, value): (String, String) = redis::cmd("CONFIG").arg("GET").arg(name).query(&mut node.connect()).unwrap();
    value
}

#[test]
fn reload_applies_changed_lines_and_keeps_what_clients_have_set() {
    let (file, path) = file_with("maxmemory = \"100mb\"\ntimeout = 500\nslowlog-max-len = 5\nthreads = 1\n");
    let mut node = NodeProcess::alone(&["--config", &path]);
    node.wire().call("CONFIG SET timeout 600", "+OK|");
    fs::write(&file, "maxmemory = \"200mb\"\ntimeout = 500\nthreads = 2\nttl-jitter = 3\n").unwrap();
    assert!(node.reload().contains("'threads' has changed, but applies only after a restart"));
    let values = ["maxmemory", "timeout", "slowlog-max-len", "threads"].map(|name| value(&node, name));
    assert_eq!(values, ["209715200", "600", "128", "1"]);
    node.wait_until("has the shared setting", |node| value(node, "ttl-jitter") == "3");
}

#[test]
fn reload_of_a_faulty_file_changes_nothing() {
    let (file, path) = file_with("timeout = 500\n");
    let mut node = NodeProcess::alone(&["--config", &path]);
    fs::write(&file, "timeout = 600\nmaxmemry = 1\n").unwrap();
    assert!(node.reload().contains("did you mean 'maxmemory'"));
    assert_eq!(value(&node, "timeout"), "500");
}

#[test]
fn shared_setting_changes_when_all_members_have_reloaded_it() {
    let (file, path) = file_with("ttl-jitter = 5\n");
    let mut cluster = ClusterProcess::start(2, &["--config", &path]);
    fs::write(&file, "ttl-jitter = 7\n").unwrap();
    cluster.nodes[0].reload();
    cluster.nodes[0]
        .wait_until("warns", |node| node.log().contains("differs from that of other members in: ttl-jitter"));
    assert_eq!(value(&cluster.nodes[0], "ttl-jitter"), "5");
    cluster.nodes[1].reload();
    for node in &mut cluster.nodes {
        node.wait_until("has the new value", |node| value(node, "ttl-jitter") == "7");
    }
}

#[test]
fn password_changes_in_three_steps_without_a_restart() {
    let (file, path) = file_with("old\n");
    let mut cluster = ClusterProcess::start(2, &[SECRET[0], SECRET[1], "--requirepass-file", &path]);
    let accepted = |node: &NodeProcess| ["old", "new"].map(|word| node.wire().text(&format!("AUTH {word}")) == "OK");
    for (lines, expected) in [("old\nnew\n", [true, true]), ("new\n", [false, true])] {
        fs::write(&file, lines).unwrap();
        cluster.nodes[0].reload();
        assert_eq!(accepted(&cluster.nodes[0]), [true, true]);
        cluster.nodes[1].reload();
        for node in &mut cluster.nodes {
            node.wait_until("accepts the file's passwords", |node| accepted(node) == expected);
            node.wait_until("has no differences", |node| node.status()["problems"] == serde_json::json!([]));
        }
    }
}
