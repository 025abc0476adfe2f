//! CLIENT TRACKING: clients get invalidations for keys that they have read.

use rondache_test_kit::{lines::wait_until_blocked, process::NodeProcess, wire::Wire};

const INVALIDATION_PUSH_FOR_K: &str = ">2|$10|invalidate|*1|$1|k|";

fn connect_with_tracking(node: &NodeProcess, options: &str) -> Wire {
    let (mut wire, _) = Wire::connect_resp3(node.addr());
    wire.assert_reply(&format!("CLIENT TRACKING ON {options}"), "+OK|");
    wire
}

#[test]
fn change_of_a_read_key_is_sent_once() {
    let node = NodeProcess::start_standalone(&[]);
    let mut reader = connect_with_tracking(&node, "");
    let mut writer = node.connect_raw();
    reader.assert_reply("GET k", "_|");
    writer.assert_reply("SET k 1|SET k 2|SET other 1", "+OK|+OK|+OK|");
    reader.expect(INVALIDATION_PUSH_FOR_K);
    reader.assert_reply("PING", "+PONG|");
    reader.assert_reply("GET k", "$1|2|");
    writer.assert_reply("DEL k", ":1|");
    reader.expect(INVALIDATION_PUSH_FOR_K);
}

#[test]
fn own_change_is_sent_after_the_reply_unless_noloop() {
    let node = NodeProcess::start_standalone(&[]);
    let mut wire = connect_with_tracking(&node, "");
    wire.assert_reply("GET k|SET k 1|PING", &format!("_|+OK|{INVALIDATION_PUSH_FOR_K}+PONG|"));
    wire.assert_reply("MULTI|GET k|SET k 2|PING|EXEC", "+OK|+QUEUED|+QUEUED|+QUEUED|*3|$1|1|+OK|+PONG|");
    wire.expect(INVALIDATION_PUSH_FOR_K);
    let mut quiet = connect_with_tracking(&node, "NOLOOP");
    quiet.assert_reply("GET k|SET k 3|PING", "$1|2|+OK|+PONG|");
}

#[test]
fn broadcast_mode_sends_one_message_per_command() {
    let node = NodeProcess::start_standalone(&[]);
    let mut listener = connect_with_tracking(&node, "BCAST PREFIX a");
    let mut writer = node.connect_raw();
    writer.assert_reply("MSET a1 1 b1 1|PING", "+OK|+PONG|");
    listener.expect(">2|$10|invalidate|*1|$2|a1|");
    writer.assert_reply("MSET a1 2 b2 2 a2 2", "+OK|");
    listener.expect(">2|$10|invalidate|*2|$2|a");
    let keys = listener.read_until("|$2|") + &listener.read_until("|");
    assert!(keys == "1|$2|a2|" || keys == "2|$2|a1|", "{keys}");
}

#[test]
fn resp2_client_gets_invalidations_through_another_connection() {
    let node = NodeProcess::start_standalone(&[]);
    let mut listener = node.connect_raw();
    let mut reader = node.connect_raw();
    let mut writer = node.connect_raw();
    listener.send("CLIENT ID");
    let id = listener.read_until("|");
    let id = id.trim_matches([':', '|']);
    listener.assert_reply("SUBSCRIBE __redis__:invalidate", "*3|$9|subscribe|$20|__redis__:invalidate|:1|");
    reader.assert_reply(&format!("CLIENT TRACKING ON REDIRECT {id}|GET k"), "+OK|$-1|");
    writer.assert_reply("SET k 1", "+OK|");
    listener.expect("*3|$7|message|$20|__redis__:invalidate|*1|$1|k|");
}

#[test]
fn end_of_the_redirect_connection_is_reported() {
    let node = NodeProcess::start_standalone(&[]);
    let (mut listener, id) = Wire::connect_resp3(node.addr());
    let mut reader = connect_with_tracking(&node, &format!("REDIRECT {id}"));
    let mut writer = node.connect_raw();
    reader.assert_reply("GET k", "_|");
    listener.assert_reply("QUIT", "+OK|");
    listener.skip_until_closed();
    writer.assert_reply("SET k 1", "+OK|");
    reader.expect(&format!(">2|$21|tracking-redir-broken|:{id}|"));
}

#[test]
fn optin_records_only_selected_keys() {
    let node = NodeProcess::start_standalone(&[]);
    let mut reader = connect_with_tracking(&node, "OPTIN");
    let mut writer = node.connect_raw();
    reader.assert_reply("GET other|CLIENT CACHING YES|GET k|GET another", "_|+OK|_|_|");
    writer.assert_reply("MSET other 1 another 1 k 1", "+OK|");
    reader.expect(INVALIDATION_PUSH_FOR_K);
    reader.assert_reply("PING", "+PONG|");
}

#[test]
fn flush_invalidates_everything() {
    let node = NodeProcess::start_standalone(&[]);
    let mut reader = connect_with_tracking(&node, "");
    let mut writer = node.connect_raw();
    reader.assert_reply("GET k", "_|");
    writer.assert_reply("FLUSHALL", "+OK|");
    reader.expect(">2|$10|invalidate|_|");
}

#[test]
fn keys_beyond_the_limit_are_invalidated() {
    let node = NodeProcess::start_standalone(&[]);
    let mut reader = connect_with_tracking(&node, "");
    let mut other = node.connect_raw();
    other.assert_reply("CONFIG SET tracking-table-max-keys 2", "+OK|");
    reader.assert_reply("GET a|GET b|PING", "_|_|+PONG|");
    reader.send("GET c");
    reader.expect("_|>2|$10|invalidate|*1|$1|");
}

#[test]
fn expiry_is_sent_even_to_the_client_that_caused_it() {
    let node = NodeProcess::start_standalone(&[]);
    let mut wire = connect_with_tracking(&node, "NOLOOP");
    // No key expires during a transaction.
    wire.assert_reply("MULTI|SET k v PX 1|GET k|EXEC", "+OK|+QUEUED|+QUEUED|*2|+OK|$1|v|");
    wire.expect(INVALIDATION_PUSH_FOR_K);
}

#[test]
fn invalidation_precedes_the_reply_that_a_later_push_causes() {
    let node = NodeProcess::start_standalone(&["--threads", "1"]);
    let mut reader = connect_with_tracking(&node, "");
    let mut writer = node.connect_raw();
    reader.assert_reply("GET k|BLPOP q 0", "_|");
    writer.assert_reply("SET k 1|RPUSH q job", "+OK|:1|");
    reader.expect(&format!("{INVALIDATION_PUSH_FOR_K}*2|$1|q|$3|job|"));
}

#[test]
fn reply_follows_all_earlier_invalidations() {
    let node = NodeProcess::start_standalone(&[]);
    let mut reader = connect_with_tracking(&node, "");
    let mut writer = node.connect_raw();

    // The invalidations are longer than the buffers of the sockets.
    let keys = Vec::from_iter((0..400).map(|number| format!("{number:04}").repeat(8000)));
    for key in &keys {
        reader.query(&["GET", key]);
    }
    for key in &keys {
        writer.query(&["SET", key, "v"]);
    }

    reader.send("PING");
    assert_eq!(reader.read_until("+PONG|").matches("invalidate").count(), keys.len());
}

#[test]
fn own_change_hides_no_other_from_a_broadcast_with_noloop() {
    let node = NodeProcess::start_standalone(&["--threads", "1"]);
    let mut listener = connect_with_tracking(&node, "BCAST NOLOOP");
    listener.send("BLPOP k 0");
    wait_until_blocked(&mut node.connect(), 1);
    node.connect_raw().assert_reply("RPUSH k a b", ":2|");
    listener.read_until(INVALIDATION_PUSH_FOR_K);
}
