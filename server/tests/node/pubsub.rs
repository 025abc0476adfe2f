//! Channels, patterns, keyspace events, and subscribers that do not read.

use rondache_test_kit::{process::NodeProcess, wire::Wire};

#[test]
fn message_reaches_subscribers_of_channel_and_patterns() {
    let node = NodeProcess::start_standalone(&[]);
    let mut listener = node.connect_raw();
    let mut other = node.connect_raw();
    listener.assert_reply("SUBSCRIBE news", "*3|$9|subscribe|$4|news|:1|");
    listener.assert_reply("PSUBSCRIBE n*", "*3|$10|psubscribe|$2|n*|:2|");
    other.assert_reply("PUBLISH news hi", ":2|");
    listener.expect("*3|$7|message|$4|news|$2|hi|*4|$8|pmessage|$2|n*|$4|news|$2|hi|");
    other.assert_reply("PUBSUB NUMSUB news none", "*4|$4|news|:1|$4|none|:0|");
    other.assert_reply("PUBSUB NUMPAT", ":1|");
}

#[test]
fn shard_channels_are_separate_from_plain_ones() {
    let node = NodeProcess::start_standalone(&[]);
    let mut listener = node.connect_raw();
    let mut other = node.connect_raw();
    listener.assert_reply("SSUBSCRIBE news", "*3|$10|ssubscribe|$4|news|:1|");
    other.assert_reply("PUBLISH news no", ":0|");
    other.assert_reply("SPUBLISH news yes", ":1|");
    listener.expect("*3|$8|smessage|$4|news|$3|yes|");
    other.assert_reply("PUBSUB SHARDCHANNELS", "*1|$4|news|");
    other.assert_reply("PUBSUB CHANNELS", "*0|");
}

#[test]
fn resp2_subscriber_cannot_run_other_commands() {
    let node = NodeProcess::start_standalone(&[]);
    let mut wire = node.connect_raw();
    wire.assert_reply("SUBSCRIBE a", "*3|$9|subscribe|$1|a|:1|");
    wire.assert_reply("PING", "*2|$4|pong|$0||");
    wire.send("GET k|RESET");
    assert!(wire.read_until("RESET|").starts_with("-ERR Can't execute 'get': only"));
    wire.assert_reply("GET k", "$-1|");
}

#[test]
fn message_to_the_publisher_follows_the_reply() {
    let node = NodeProcess::start_standalone(&[]);
    let (mut wire, _) = Wire::connect_resp3(node.addr());
    wire.assert_reply("SUBSCRIBE a", ">3|$9|subscribe|$1|a|:1|");
    wire.assert_reply("PUBLISH a x|PING", ":1|>3|$7|message|$1|a|$1|x|+PONG|");
    wire.assert_reply("MULTI|PUBLISH a y|PING|EXEC", "+OK|+QUEUED|+QUEUED|*2|:1|+PONG|>3|$7|message|$1|a|$1|y|");
}

#[test]
fn no_message_follows_the_confirmation_of_unsubscribe() {
    let node = NodeProcess::start_standalone(&[]);
    let mut listener = node.connect_raw();
    let mut other = node.connect_raw();
    listener.assert_reply("SUBSCRIBE a b", "*3|$9|subscribe|$1|a|:1|*3|$9|subscribe|$1|b|:2|");
    listener.assert_reply("UNSUBSCRIBE a", "*3|$11|unsubscribe|$1|a|:1|");
    other.assert_reply("PUBLISH a lost", ":0|");
    listener.assert_reply("UNSUBSCRIBE", "*3|$11|unsubscribe|$1|b|:0|");
    listener.assert_reply("UNSUBSCRIBE", "*3|$11|unsubscribe|$-1|:0|");
    listener.assert_reply("PING", "+PONG|");
}

#[test]
fn client_reply_off_does_not_suppress_messages() {
    let node = NodeProcess::start_standalone(&[]);
    let mut listener = Wire::connect_resp3(node.addr()).0;
    let mut other = node.connect_raw();
    listener.assert_reply("CLIENT REPLY OFF|PING|SUBSCRIBE a", ">3|$9|subscribe|$1|a|:1|");
    other.assert_reply("PUBLISH a x", ":1|");
    listener.expect(">3|$7|message|$1|a|$1|x|");
    listener.assert_reply("CLIENT REPLY ON", "+OK|");
}

#[test]
fn keyspace_events_are_published_if_enabled() {
    let node = NodeProcess::start_standalone(&[]);
    let mut listener = node.connect_raw();
    let mut other = node.connect_raw();
    listener.assert_reply("PSUBSCRIBE __key*", "*3|$10|psubscribe|$6|__key*|:1|");
    other.assert_reply("SET k v", "+OK|");
    other.assert_reply("CONFIG SET notify-keyspace-events KEg", "+OK|");
    other.assert_reply("SET k v|DEL k", "+OK|:1|");
    listener.expect("*4|$8|pmessage|$6|__key*|$16|__keyspace@0__:k|$3|del|");
    listener.expect("*4|$8|pmessage|$6|__key*|$18|__keyevent@0__:del|$1|k|");
}

#[test]
fn subscriber_that_does_not_read_is_closed() {
    let node = NodeProcess::start_standalone(&[]);
    let mut slow = node.connect_raw();
    let mut other = node.connect_raw();
    other.assert_reply("CONFIG SET client-output-buffer-limit \"pubsub 2mb 0 0\"", "+OK|");
    slow.assert_reply("SUBSCRIBE a", "*3|$9|subscribe|$1|a|:1|");

    let message = "x".repeat(32 * 1024);
    let mut published = 0;
    loop {
        other.send(&format!("PUBLISH a {message}"));
        published += message.len();
        if other.read_until("|") == ":0|" {
            break;
        }
        assert!(published < 256 * 1024 * 1024, "the listener is never cut off");
        assert!(total_output_buffer_bytes(&mut other) <= 3 * 1024 * 1024, "the backlog outgrows its limit");
    }

    assert_eq!(total_output_buffer_bytes(&mut other), 0);
    slow.skip_until_closed();
}

/// The bytes in the output buffers of all clients together.
fn total_output_buffer_bytes(wire: &mut Wire) -> usize {
    wire.send("CLIENT LIST|PING");
    let list = wire.read_until("+PONG|");
    list.split([' ', '\n']).filter_map(|field| field.strip_prefix("omem=")?.parse::<usize>().ok()).sum()
}

#[test]
fn no_message_follows_the_end_of_a_slow_subscription() {
    let node = NodeProcess::start_standalone(&[]);
    let mut slow = node.connect_raw();
    let mut publisher = node.connect_raw();
    slow.query(&["SUBSCRIBE", "c"]);
    (0..200).for_each(|_| drop(publisher.query(&["PUBLISH", "c", &"m".repeat(100_000)])));
    slow.send("UNSUBSCRIBE");
    (0..200).for_each(|_| drop(slow.reply()));
    slow.expect("*3|$11|unsubscribe|$1|c|:0|");
}

#[test]
fn queued_messages_precede_a_transaction_that_ends_their_subscription() {
    let node = NodeProcess::start_standalone(&[]);
    let mut slow = Wire::connect_resp3(node.addr()).0;
    let mut publisher = node.connect_raw();
    for (commands, reply) in [("UNSUBSCRIBE", "*1|"), ("PING|UNSUBSCRIBE", "*2|+PONG|")] {
        slow.assert_reply("SUBSCRIBE c", ">3|$9|subscribe|$1|c|:1|");
        slow.assert_reply("MULTI", "+OK|");
        commands.split('|').for_each(|command| slow.assert_reply(command, "+QUEUED|"));
        (0..200).for_each(|_| drop(publisher.query(&["PUBLISH", "c", &"m".repeat(100_000)])));
        slow.send("EXEC");
        (0..200).for_each(|_| drop(slow.receive().unwrap()));
        slow.expect(&format!("{reply}>3|$11|unsubscribe|$1|c|:0|"));
    }
}
