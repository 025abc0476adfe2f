//! WAIT through any node, whichever nodes own the written slots.

use std::cell::RefCell;

use super::formed::FormedCluster;

#[test]
fn wait_in_a_transaction_returns_the_present_count() {
    let formed = FormedCluster::start(2, |_| {});
    let key = formed.key_with_owner_and_replica(0, 1);
    for at in 0..2 {
        let mut client = formed.connect(at);
        client.assert_reply(&format!("SET {key} 1"), "+OK\r\n");
        client.assert_reply("WAIT 1 20000", ":1\r\n");
        client.send_all(&["MULTI", &format!("INCR {key}"), "WAIT 2 0", &format!("DEL {key}"), "EXEC"]);
        client.expect("+OK\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n*3\r\n:2\r\n:1\r\n:1\r\n");
        client.send_all(&["MULTI", "WAIT 1 x", "EXEC"]);
        client.expect("+OK\r\n+QUEUED\r\n*1\r\n-ERR timeout is not an integer or out of range\r\n");
    }
}

#[test]
fn a_waiting_client_can_be_unblocked() {
    let formed = FormedCluster::start(2, |_| {});
    for (at, mode, end) in
        [(0, "TIMEOUT", ":1\r\n"), (1, "ERROR", "-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n")]
    {
        let mut waiting = formed.connect(at);
        let other = RefCell::new(formed.connect(at));
        let id = waiting.query_line("CLIENT ID");
        waiting.assert_reply(&format!("SET {} 1", formed.key_with_owner_and_replica(0, 1)), "+OK\r\n");
        waiting.assert_reply("WAIT 1 20000", ":1\r\n");

        waiting.send_all(&["WAIT 2 0", "PING"]);
        let unblock = format!("CLIENT UNBLOCK {} {mode}", id.trim_start_matches(':'));
        formed.wait_until("the client waits", |_| other.borrow_mut().query_line(&unblock) == ":1");
        waiting.expect(end);
        waiting.expect("+PONG\r\n");
    }
}

#[test]
fn client_with_its_reply_is_no_longer_blocked() {
    let formed = FormedCluster::start(2, |_| {});
    let mut waiting = formed.connect(0);
    let mut other = formed.connect(0);
    let id = waiting.query_line("CLIENT ID");
    let unblock = format!("CLIENT UNBLOCK {}", id.trim_start_matches(':'));
    waiting.assert_reply(&format!("SET {} 1", formed.key_with_owner_and_replica(0, 1)), "+OK\r\n");
    for _ in 0..2_000 {
        waiting.assert_reply("WAIT 1 20000", ":1\r\n");
        other.assert_reply(&unblock, ":0\r\n");
    }
}

#[test]
fn wait_continues_with_the_next_owner_and_ends_on_a_single_node() {
    let formed = FormedCluster::start(2, |_| {});
    let mut client = formed.connect(0);
    client.assert_reply(&format!("SET {} 1", formed.key_with_owner_and_replica(1, 0)), "+OK\r\n");
    client.assert_reply("WAIT 1 20000", ":1\r\n");
    formed.nodes[1].node().shutdown.cancel();
    // With the timeout 0, WAIT would block for ever if it did not notice that no replica is left.
    client.assert_reply("WAIT 1 0", ":0\r\n");
    formed.connect(0).assert_reply("WAIT 3 0", ":0\r\n");
}

#[test]
fn write_right_after_a_pause_reaches_the_replica() {
    let formed = FormedCluster::start(2, |_| {});
    let mut client = formed.connect(0);
    let key = formed.key_with_owner_and_replica(0, 1);
    client.assert_reply("CLIENT PAUSE 20000 WRITE", "+OK|");
    client.assert_reply(&format!("CLIENT UNPAUSE|SET {key} new|WAIT 1 20000"), "+OK|+OK|:1|");
    assert_eq!(formed.nodes[1].node().count_keys().copied, 1);
}
