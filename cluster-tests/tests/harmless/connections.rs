//! A connection behaves the same whether or not its node owns the keys.

use rondache_test_kit::{
    process::NodeProcess,
    wire::{Wire, text_of},
};

use super::{assert_contains, eval, key_owned_by, three_nodes};

/// Reads and then changes each of 30 keys, and checks that the reader gets an invalidation each time. Up to two may be
/// "invalidate all keys": each of the other two nodes causes one when it starts to report changes.
fn assert_invalidated(options: &str, read: impl Fn(&mut Wire, &str)) {
    let nodes = three_nodes(&[]);
    let (mut reader, _) = Wire::connect_resp3(nodes[1].addr());
    let mut writer = nodes[2].connect_raw();
    let mut flushes = 0;
    reader.assert_reply(&format!("CLIENT TRACKING ON {options}"), "+OK|");
    for key in (10..40).map(|number| format!("k{number}")) {
        read(&mut reader, &key);
        writer.assert_reply(&format!("SET {key} 2"), "+OK|");
        let end = std::iter::repeat_with(|| reader.read_line()).find(|line| *line == key || line == "_");
        flushes += usize::from(end != Some(key));
    }
    assert!(flushes <= 2, "{flushes} flushes");
}

fn wait_until_blocked(entry: &mut NodeProcess, id: &str) {
    let mut wire = entry.connect_raw();
    entry.wait_until("blocks the client", |_| wire.query_text(&format!("CLIENT LIST ID {id}")).contains(" flags=b"));
}

#[test]
fn commands_about_connections_in_a_transaction_run_at_the_entry_node() {
    let nodes = three_nodes(&[]);
    let key = key_owned_by(&nodes[0], "k");
    let mut bystanders: Vec<Wire> = (0..20).map(|_| nodes[0].connect_raw()).collect();
    let ids: Vec<String> = bystanders.iter_mut().map(|wire| wire.query_text("CLIENT ID")).collect();

    let mut wire = nodes[1].connect_raw();
    let mut victim = nodes[1].connect_raw();
    let own = wire.query_text("CLIENT ID");
    let victims = victim.query_text("CLIENT ID");
    wire.send(&format!("MULTI|SET {key} 1|CLIENT ID|CLIENT SETNAME me|CLIENT KILL ID {victims}|EXEC"));
    wire.expect(&format!("+OK|{}*4|+OK|:{own}|+OK|:1|", "+QUEUED|".repeat(4)));
    victim.expect_closed();
    assert_eq!(wire.query_text("CLIENT GETNAME"), "me");

    for id in ids.iter().filter(|id| **id != own) {
        wire.assert_reply(&format!("MULTI|SET {key} 1|CLIENT KILL ID {id}"), "+OK|+QUEUED|+QUEUED|");
        wire.query_text("EXEC");
    }
    bystanders.iter_mut().for_each(|bystander| bystander.assert_reply("PING", "+PONG|"));

    wire.assert_reply(&format!("MULTI|SET {key} 2"), "+OK|+QUEUED|");
    assert!(wire.query_line("HELLO 3").starts_with("-ERR"));
    assert_contains(&wire.query_line("EXEC"), "EXECABORT");
}

#[test]
fn keys_that_a_forwarded_script_reads_are_invalidated() {
    assert_invalidated("", |reader, key| _ = eval(reader, "return redis.call('GET', KEYS[1])", key));
}

#[test]
fn key_that_is_read_after_an_own_write_is_invalidated_with_noloop() {
    assert_invalidated("NOLOOP", |reader, key| {
        reader.send(&format!("SET {key} 1|GET {key}"));
        assert_eq!([(); 2].map(|()| text_of(&reader.reply().unwrap())), ["OK", "1"]);
    });
}

#[test]
fn client_that_was_killed_or_unblocked_takes_no_element() {
    let mut nodes = three_nodes(&[]);
    let key = key_owned_by(&nodes[0], "k");
    for entry in &mut nodes[..2] {
        let mut operator = entry.connect_raw();
        for ending in ["KILL ID", "UNBLOCK"].repeat(10) {
            let mut waiter = entry.connect_raw();
            let id = waiter.query_text("CLIENT ID");
            waiter.send(&format!("BLPOP {key} 0"));
            wait_until_blocked(entry, &id);

            operator.assert_reply(&format!("CLIENT {ending} {id}|RPUSH {key} job"), ":1|:1|");
            assert_eq!(operator.query_text(&format!("LPOP {key}")), "job", "{ending}");
        }
    }
}

#[test]
fn client_with_watched_keys_can_wait_again() {
    let mut nodes = three_nodes(&[]);
    let key = key_owned_by(&nodes[0], "k");
    let mut waiter = nodes[1].connect_raw();
    let mut pusher = nodes[0].connect_raw();
    waiter.assert_reply(&format!("WATCH {key}"), "+OK|");
    for _ in 0..2 {
        waiter.send(&format!("BLPOP {key} 0"));
        nodes[0].wait_until("has the waiter", |_| pusher.query_text("INFO clients").contains("blocked_clients:1"));
        pusher.assert_reply(&format!("RPUSH {key} job"), ":1|");
        waiter.expect(&format!("*2|${}|{key}|$3|job|", key.len()));
    }
}
