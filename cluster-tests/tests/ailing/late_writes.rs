//! A node that was away runs no write that has waited for it, and expires no key that was renewed meanwhile.

use std::{
    io::{BufRead, BufReader, Write},
    process::Stdio,
    thread,
    time::{Duration, Instant},
};

use rondache_test_kit::{
    process::{NodeProcess, wait_until_slot_tables_agree},
    wire::{Wire, encode_request},
};

use super::{LONG_FREEZE, count_existing, numbered_keys, run_until_it_succeeds, wait_for_failover};
use crate::{
    clients::javascript::node_js_with,
    harmless::{assert_contains, key_owned_by, three_nodes},
    operators::KillOnDrop,
};

/// With values of a kilobyte, this is more than the buffers of both sockets hold.
const LONG_PIPELINE_LEN: usize = 12_000;

fn accepted_connection(node: &NodeProcess) -> Wire {
    let mut wire = node.connect_raw();
    wire.assert_reply("PING", "+PONG|");
    wire
}

/// Does what clients do after their timeout at the frozen last node: they write the keys at another node, and later
/// delete them. Then the frozen node continues.
fn repeat_and_delete_and_thaw(nodes: &mut [NodeProcess], keys: &[String]) {
    nodes[2].leave_alone_for(LONG_FREEZE);
    wait_for_failover(&mut nodes[0]);
    run_until_it_succeeds(&mut nodes[0], &format!("MSET {} old", keys.join(" old ")));
    run_until_it_succeeds(&mut nodes[0], &format!("DEL {}", keys.join(" ")));

    nodes[2].thaw();
    wait_until_slot_tables_agree(nodes);
}

fn check_that_abandoned_writes_revive_no_key(arguments: &[&str]) {
    let mut nodes = three_nodes(arguments);
    let keys = numbered_keys("key", 20);
    let mut wires = Vec::from_iter((0..10).map(|_| accepted_connection(&nodes[2])));

    // The other half of the connections waits in the accept queue. Of both kinds, every second one is closed.
    nodes[2].freeze();
    wires.extend((0..10).map(|_| nodes[2].connect_raw()));
    wires.iter_mut().zip(&keys).for_each(|(wire, key)| wire.send(&format!("SET {key} old")));
    let mut open = Vec::from_iter(wires.into_iter().step_by(2));
    repeat_and_delete_and_thaw(&mut nodes, &keys);

    let replies = Vec::from_iter(open.iter_mut().map(Wire::read_line));
    assert_eq!(count_existing(&nodes[0], &keys), "0", "deleted keys are back");
    replies.iter().for_each(|reply| assert_contains(reply, "-TRYAGAIN"));
    open.iter_mut().for_each(|wire| wire.assert_reply("SET next write", "+OK|"));
}

#[test]
fn abandoned_writes_revive_no_key() {
    check_that_abandoned_writes_revive_no_key(&[]);
}

#[test]
fn abandoned_writes_revive_no_key_under_majority() {
    check_that_abandoned_writes_revive_no_key(&["--partition-policy", "majority", "--write-acks", "1"]);
}

#[test]
fn frozen_node_refuses_all_writes_that_waited_and_nothing_else() {
    let mut nodes = three_nodes(&[]);
    let keys = numbered_keys("key", 20);
    let [mut pipeline, mut whole, mut begun, mut reader, mut consumer, mut late_consumer, mut idle] =
        std::array::from_fn(|_| accepted_connection(&nodes[2]));
    idle.assert_reply("RPUSH orders a|SELECT 1|SET kept value|WAIT 1 0", ":1|+OK|+OK|:1|");
    begun.assert_reply("MULTI|SET key:0 old", "+OK|+QUEUED|");
    consumer.send("BLPOP jobs 0");
    nodes[2].wait_until("has the consumer", |node| node.connect_raw().query_text("CLIENT LIST").contains("cmd=blpop"));

    nodes[2].freeze();
    begun.send("EXEC");
    whole.send("MULTI|SET key:1 old|GET key:1|SET key:2 old|EXEC");
    reader.send("SELECT 1|DEL kept|GET kept");
    late_consumer.send("BLPOP mails 0");
    nodes[2].connect_raw().send("BLPOP orders 0");
    let mut timed_out_consumer = nodes[2].connect_raw();
    timed_out_consumer.send("BLPOP orders 1");
    let mut cluster_client = Wire::connect(nodes[2].redirect_addr());
    cluster_client.send("SET key:3 old");

    let value = "v".repeat(1_000);
    let requests = keys.iter().cycle().take(LONG_PIPELINE_LEN).map(|key| encode_request(&["SET", key, &value]));
    let requests = Vec::from_iter(requests).concat();
    let mut socket = pipeline.clone_stream();
    let sending = thread::spawn(move || socket.write_all(&requests));
    repeat_and_delete_and_thaw(&mut nodes, &keys);

    (0..LONG_PIPELINE_LEN).for_each(|_| assert_contains(&pipeline.read_line(), "-TRYAGAIN"));
    sending.join().expect("no panic").expect("the node reads the pipeline");
    assert_contains(&begun.read_line(), "-EXECABORT");
    whole.read_until("-EXECABORT");
    assert_eq!(count_existing(&nodes[0], &keys), "0", "deleted keys are back");

    assert_contains(&cluster_client.read_line(), "-UNKNOWN");
    timed_out_consumer.expect("*-1|");
    nodes[0].connect_raw().assert_reply("LLEN orders", ":1|");

    reader.expect("+OK|");
    assert_contains(&reader.read_line(), "-TRYAGAIN");
    reader.expect("$5|value|");

    idle.assert_reply("SELECT 0|RPUSH jobs a|RPUSH mails b", "+OK|:1|:1|");
    consumer.expect("*2|$4|jobs|$1|a|");
    late_consumer.expect("*2|$5|mails|$1|b|");
}

#[test]
fn writes_behind_a_command_that_stalls_the_node_are_refused() {
    let mut nodes = three_nodes(&["--enable-debug-command", "local"]);
    let keys = [key_owned_by(&nodes[2], "own"), key_owned_by(&nodes[0], "remote")];

    let mut wire = nodes[2].connect_raw();
    wire.assert_reply(&format!("DEBUG SLEEP 9|SET {} old|SET {} old", keys[0], keys[1]), "+OK|");
    keys.iter().for_each(|_| assert_contains(&wire.read_line(), "-TRYAGAIN"));

    wait_until_slot_tables_agree(&mut nodes);
    assert_eq!(count_existing(&nodes[0], &keys), "0");
}

#[test]
fn write_behind_a_long_script_is_refused_although_the_node_gossips() {
    let nodes = three_nodes(&["--busy-reply-threshold", "1000"]);
    let script = encode_request(&["EVAL_RO", "local t = os.clock() while os.clock() < t + 3 do end", "0"]);

    let mut wire = nodes[2].connect_raw();
    wire.send_bytes(&[script, encode_request(&["SET", "key", "old"])].concat());
    wire.expect("$-1|");
    assert_contains(&wire.read_line(), "-TRYAGAIN");
    wire.assert_reply("SET key new", "+OK|");
}

#[test]
fn node_that_is_alone_refuses_no_write_after_a_freeze() {
    let node = NodeProcess::start_standalone(&[]);
    let accepted = accepted_connection(&node);

    node.freeze();
    let mut wires = [accepted, node.connect_raw()];
    wires.iter_mut().for_each(|wire| wire.send("SET key value"));
    node.leave_alone_for(LONG_FREEZE);
    node.thaw();

    wires.iter_mut().for_each(|wire| wire.expect("+OK|"));
}

#[test]
fn ioredis_does_not_send_refused_writes_again() {
    let Some(mut node_js) = node_js_with("ioredis") else { return };
    let mut nodes = three_nodes(&[]);
    let keys = numbered_keys("key", 20);

    node_js.args(["-e", include_str!("ioredis.js"), "--", &nodes[2].port().to_string()]).args(&keys);
    let mut script = KillOnDrop(node_js.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it starts"));
    let mut input = script.0.stdin.take().expect("a pipe");
    let mut output = BufReader::new(script.0.stdout.take().expect("a pipe")).lines();
    let mut run_step = || {
        writeln!(input).expect("the script reads");
        output.next().and_then(Result::ok).expect("the script's errors are above")
    };
    assert_eq!(run_step(), "PONG");

    nodes[2].freeze();
    assert_eq!(run_step(), "sent");
    repeat_and_delete_and_thaw(&mut nodes, &keys);

    let outcome = run_step();
    assert_eq!(count_existing(&nodes[0], &keys), "0", "deleted keys are back");
    assert_eq!(outcome, "20 refused, then OK");
}

#[test]
fn frozen_node_sends_no_expired_event_for_renewed_keys() {
    const TTL: Duration = Duration::from_secs(10);
    let mut nodes = three_nodes(&["--notify-keyspace-events", "Ex"]);
    let keys = numbered_keys("session", 300);
    let mut subscriber = nodes[0].connect_raw();
    subscriber.send("SUBSCRIBE __keyevent@0__:expired");
    subscriber.read_until(":1|");

    let mut wire = nodes[0].connect_raw();
    keys.iter().for_each(|key| wire.send(&format!("SET {key} alive EX {}", TTL.as_secs())));
    wire.assert_reply("WAIT 1 0", &("+OK|".repeat(keys.len()) + ":1|"));
    let all_due = Instant::now() + TTL;

    nodes[2].freeze();
    wait_for_failover(&mut nodes[0]);
    keys.iter().for_each(|key| wire.send(&format!("EXPIRE {key} 600")));
    // On a busy machine a key may really expire before its renewal.
    let renewed = Vec::from_iter(keys.iter().filter(|_| wire.read_line() == ":1"));
    nodes[2].leave_alone_for(all_due.saturating_duration_since(Instant::now()));
    nodes[2].thaw();
    wait_until_slot_tables_agree(&mut nodes);

    // A node's events keep their order, so this one follows the false ones.
    let last = key_owned_by(&nodes[2], "last");
    wire.assert_reply(&format!("SET {last} value PX 1"), "+OK|");
    let events = subscriber.read_until(&format!("{last}|"));
    assert_eq!(renewed.iter().filter(|key| events.contains(&format!("|{key}|"))).count(), 0, "false events");
}
