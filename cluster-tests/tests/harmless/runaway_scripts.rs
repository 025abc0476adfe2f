//! A script that does not end can be found and killed, or its node is failed over.

use rondache_test_kit::{
    process::NodeProcess,
    wire::{Wire, encode_request},
};

use super::{assert_contains, eval, key_owned_by, three_nodes};

/// Starts a script, and returns when it runs.
fn start_script(script: &str, key: &str, entry: &mut Wire, owner: &mut NodeProcess) {
    let runs = |node: &NodeProcess| node.log().matches("the script has begun").count();
    let before = runs(owner);
    let script = format!("redis.log(redis.LOG_WARNING, 'the script has begun') {script}");
    entry.send_bytes(&encode_request(&["EVAL", &script, "1", key]));
    owner.wait_until("runs the script", |node| runs(node) > before);
}

#[test]
fn new_connection_kills_a_script_while_other_threads_wait_for_it() {
    let mut node = NodeProcess::start_standalone(&["--threads", "2", "--busy-reply-threshold", "100"]);
    // Repeat, because timing decides which thread gets a new connection, and when.
    for _ in 0..20 {
        let mut runner = node.connect_raw();
        let mut others: Vec<Wire> = (0..4).map(|_| node.connect_raw()).collect();
        others.iter_mut().for_each(|other| other.assert_reply("PING", "+PONG|"));

        start_script("while true do end", "k", &mut runner, &mut node);
        others.iter_mut().zip(["INFO", "DBSIZE", "GET k", "KEYS *"]).for_each(|(other, line)| other.send(line));
        assert_contains(&node.connect_raw().query_line("GET k"), "-BUSY");

        // With quotes the command is sent inline, as by `nc`.
        assert_eq!(node.connect_raw().query_line(r#"SCRIPT "KILL""#), "+OK");
        assert_contains(&runner.read_line(), "Script killed");
        assert!(others.iter_mut().all(|other| other.reply().is_some()));
    }
}

#[test]
fn script_cannot_hide_from_being_killed() {
    let mut node = NodeProcess::start_standalone(&["--threads", "1", "--busy-reply-threshold", "10"]);
    let mut runner = node.connect_raw();

    for script in [
        "local function f() while true do end end xpcall(f, f)",
        "while true do pcall(function() while true do end end) end",
        "while true do coroutine.resume(coroutine.create(function() while true do end end)) end",
        "table.sort({1, 2}, function() while true do end end)",
        "load(function() while true do end end)",
        "return ('a'):rep(60):find(('a*'):rep(30) .. 'b')",
        "return ('a'):rep(2^24):find(('a'):rep(2^23) .. 'b', 1, true)",
    ] {
        start_script(script, "k", &mut runner, &mut node);
        let mut killer = node.connect_raw();
        assert_contains(&killer.query_line("GET k"), "-BUSY");
        assert_eq!(killer.query_line("SCRIPT KILL"), "+OK", "{script}");
        assert_contains(&runner.read_line(), "killed");
        assert_eq!(eval(&mut runner, "return 1", "k"), "1");
    }
}

#[test]
fn with_default_settings_other_nodes_answer_busy_and_kill_the_script() {
    let mut nodes = three_nodes(&["--threads", "2"]);
    let key = key_owned_by(&nodes[0], "k");
    let elsewhere = key_owned_by(&nodes[2], "k");
    let mut runner = nodes[1].connect_raw();
    let mut watcher = nodes[0].connect_raw();

    start_script("while true do end", &key, &mut runner, &mut nodes[0]);
    watcher.send("INFO");

    let mut wire = nodes[2].connect_raw();
    assert_contains(&wire.query_line(&format!("GET {key}")), "-BUSY");
    wire.assert_reply(&format!("SET {elsewhere} v"), "+OK|");
    let warning = format!("ends it address={}", nodes[0].addr());
    nodes[2].wait_until("names the busy node", |node| node.log().contains(&warning));

    assert_eq!(wire.query_line("SCRIPT KILL"), "+OK");
    assert!(runner.read_line().starts_with('-'));
    nodes[2].wait_until("reaches the owner", |_| wire.query_line(&format!("EXISTS {key}")) == ":0");
}

#[test]
fn node_whose_script_cannot_be_killed_is_failed_over() {
    let mut nodes = three_nodes(&["--threads", "2", "--busy-reply-threshold", "300", "--write-acks", "1"]);
    let key = key_owned_by(&nodes[0], "k");
    let mut runner = nodes[0].connect_raw();
    runner.assert_reply(&format!("SET {key} before"), "+OK|");
    start_script("redis.call('SET', KEYS[1], 'half') while true do end", &key, &mut runner, &mut nodes[0]);
    let mut wire = nodes[1].connect_raw();
    nodes[1].wait_until("has the key again", |_| wire.query_text(&format!("GET {key}")) == "before");
    assert_eq!(nodes[0].admin_get("/livez").unwrap().0, 503);
}
