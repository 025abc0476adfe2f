//! CLIENT TRACKING: clients get invalidations for keys that they have read.

use rondache_test_kit::{process::NodeProcess, wire::Wire};

const INVALID_K: &str = ">2|$10|invalidate|*1|$1|k|";

fn tracking(node: &NodeProcess, options: &str) -> Wire {
    let (mut wire, _) = Wire::connect_resp3(node.addr());
    wire.call(&format!("CLIENT TRACKING ON {options}"), "+OK|");
    wire
}

#[test]
fn change_of_a_read_key_is_sent_once() {
    let node = NodeProcess::alone(&[]);
    let (mut reader, mut writer) = (tracking(&node, ""), node.wire());
    reader.call("GET k", "_|");
    writer.call("SET k 1|SET k 2|SET other 1", "+OK|+OK|+OK|");
    reader.expect(INVALID_K);
    reader.call("PING", "+PONG|");
    reader.call("GET k", "$1|2|");
    writer.call("DEL k", ":1|");
    reader.expect(INVALID_K);
}

#[test]
fn own_change_is_sent_after_the_reply_unless_noloop() {
    let node = NodeProcess::alone(&[]);
    let mut wire = tracking(&node, "");
    wire.call("GET k|SET k 1|PING", &format!("_|+OK|{INVALID_K}+PONG|"));
    wire.call("MULTI|GET k|SET k 2|PING|EXEC", "+OK|+QUEUED|+QUEUED|+QUEUED|*3|$1|1|+OK|+PONG|");
    wire.expect(INVALID_K);
    let mut quiet = tracking(&node, "NOLOOP");
    quiet.call("GET k|SET k 3|PING", "$1|2|+OK|+PONG|");
}

#[test]
fn broadcast_mode_sends_one_message_per_command() {
    let node = NodeProcess::alone(&[]);
    let (mut listener, mut writer) = (tracking(&node, "BCAST PREFIX a"), node.wire());
    writer.call("MSET a1 1 b1 1|PING", "+OK|+PONG|");
    listener.expect(">2|$10|invalidate|*1|$2|a1|");
    writer.call("MSET a1 2 b2 2 a2 2", "+OK|");
    listener.expect(">2|$10|invalidate|*2|$2|a");
    let keys = listener.read_until("|$2|") + &listener.read_until("|");
    assert!(keys == "1|$2|a2|" || keys == "2|$2|a1|", "{keys}");
}

#[test]
fn resp2_client_gets_invalidations_through_another_connection() {
    let node = NodeProcess::alone(&[]);
    let (mut listener, mut reader, mut writer) = (node.wire(), node.wire(), node.wire());
    listener.send("CLIENT ID");
    let id = listener.read_until("|");
    let id = id.trim_matches([':', '|']);
    listener.call("SUBSCRIBE __redis__:invalidate", "*3|$9|subscribe|$20|__redis__:invalidate|:1|");
    reader.call(&format!("CLIENT TRACKING ON REDIRECT {id}|GET k"), "+OK|$-1|");
    writer.call("SET k 1", "+OK|");
    listener.expect("*3|$7|message|$20|__redis__:invalidate|*1|$1|k|");
}

#[test]
fn end_of_the_redirect_connection_is_reported() {
    let node = NodeProcess::alone(&[]);
    let (mut listener, id) = Wire::connect_resp3(node.addr());
    let mut reader = tracking(&node, &format!("REDIRECT {id}"));
    let mut writer = node.wire();
    reader.call("GET k", "_|");
    listener.call("QUIT", "+OK|");
    listener.skip_to_end();
    writer.call("SET k 1", "+OK|");
    reader.expect(&format!(">2|$21|tracking-redir-broken|:{id}|"));
}

#[test]
fn optin_records_only_selected_keys() {
    let node = NodeProcess::alone(&[]);
    let (mut reader, mut writer) = (tracking(&node, "OPTIN"), node.wire());
    reader.call("GET other|CLIENT CACHING YES|GET k|GET another", "_|+OK|_|_|");
    writer.call("MSET other 1 another 1 k 1", "+OK|");
    reader.expect(INVALID_K);
    reader.call("PING", "+PONG|");
}

#[test]
fn flush_invalidates_everything() {
    let node = NodeProcess::alone(&[]);
    let (mut reader, mut writer) = (tracking(&node, ""), node.wire());
    reader.call("GET k", "_|");
    writer.call("FLUSHALL", "+OK|");
    reader.expect(">2|$10|invalidate|_|");
}

#[test]
fn keys_beyond_the_limit_are_invalidated() {
    let node = NodeProcess::alone(&[]);
    let (mut reader, mut other) = (tracking(&node, ""), node.wire());
    other.call("CONFIG SET tracking-table-max-keys 2", "+OK|");
    reader.call("GET a|GET b|PING", "_|_|+PONG|");
    reader.send("GET c");
    reader.expect("_|>2|$10|invalidate|*1|$1|");
}

#[test]
fn expiry_is_sent_even_to_the_client_that_caused_it() {
    let node = NodeProcess::alone(&[]);
    let mut wire = tracking(&node, "NOLOOP");
    wire.call("SET k v PX 1|GET k", "+OK|$1|v|");
    wire.expect(INVALID_K);
}

#[test]
fn invalidation_precedes_the_reply_that_a_later_push_causes() {
    let node = NodeProcess::alone(&["--threads", "1"]);
    let (mut reader, mut writer) = (tracking(&node, ""), node.wire());
    reader.call("GET k|BLPOP q 0", "_|");
    writer.call("SET k 1|RPUSH q job", "+OK|:1|");
    reader.expect(&format!("{INVALID_K}*2|$1|q|$3|job|"));
}
