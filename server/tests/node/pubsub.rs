//! Channels, patterns, keyspace events, and subscribers that do not read.

use rondache_test_kit::{process::NodeProcess, wire::Wire};

#[test]
fn message_reaches_subscribers_of_channel_and_patterns() {
    let node = NodeProcess::alone(&[]);
    let (mut listener, mut other) = (node.wire(), node.wire());
    listener.call("SUBSCRIBE news", "*3|$9|subscribe|$4|news|:1|");
    listener.call("PSUBSCRIBE n*", "*3|$10|psubscribe|$2|n*|:2|");
    other.call("PUBLISH news hi", ":2|");
    listener.expect("*3|$7|message|$4|news|$2|hi|*4|$8|pmessage|$2|n*|$4|news|$2|hi|");
    other.call("PUBSUB NUMSUB news none", "*4|$4|news|:1|$4|none|:0|");
    other.call("PUBSUB NUMPAT", ":1|");
}

#[test]
fn shard_channels_are_separate_from_plain_ones() {
    let node = NodeProcess::alone(&[]);
    let (mut listener, mut other) = (node.wire(), node.wire());
    listener.call("SSUBSCRIBE news", "*3|$10|ssubscribe|$4|news|:1|");
    other.call("PUBLISH news no", ":0|");
    other.call("SPUBLISH news yes", ":1|");
    listener.expect("*3|$8|smessage|$4|news|$3|yes|");
    other.call("PUBSUB SHARDCHANNELS", "*1|$4|news|");
    other.call("PUBSUB CHANNELS", "*0|");
}

#[test]
fn resp2_subscriber_cannot_run_other_commands() {
    let node = NodeProcess::alone(&[]);
    let mut wire = node.wire();
    wire.call("SUBSCRIBE a", "*3|$9|subscribe|$1|a|:1|");
    wire.call("PING", "*2|$4|pong|$0||");
    wire.send("GET k|RESET");
    assert!(wire.read_until("RESET|").starts_with("-ERR Can't execute 'get': only"));
    wire.call("GET k", "$-1|");
}

#[test]
fn message_to_the_publisher_follows_the_reply() {
    let node = NodeProcess::alone(&[]);
    let (mut wire, _) = Wire::connect_resp3(node.addr());
    wire.call("SUBSCRIBE a", ">3|$9|subscribe|$1|a|:1|");
    wire.call("PUBLISH a x|PING", ":1|>3|$7|message|$1|a|$1|x|+PONG|");
    wire.call("MULTI|PUBLISH a y|PING|EXEC", "+OK|+QUEUED|+QUEUED|*2|:1|+PONG|>3|$7|message|$1|a|$1|y|");
}

#[test]
fn no_message_follows_the_confirmation_of_unsubscribe() {
    let node = NodeProcess::alone(&[]);
    let (mut listener, mut other) = (node.wire(), node.wire());
    listener.call("SUBSCRIBE a b", "*3|$9|subscribe|$1|a|:1|*3|$9|subscribe|$1|b|:2|");
    listener.call("UNSUBSCRIBE a", "*3|$11|unsubscribe|$1|a|:1|");
    other.call("PUBLISH a lost", ":0|");
    listener.call("UNSUBSCRIBE", "*3|$11|unsubscribe|$1|b|:0|");
    listener.call("UNSUBSCRIBE", "*3|$11|unsubscribe|$-1|:0|");
    listener.call("PING", "+PONG|");
}

#[test]
fn client_reply_off_does_not_suppress_messages() {
    let node = NodeProcess::alone(&[]);
    let (mut listener, mut other) = (Wire::connect_resp3(node.addr()).0, node.wire());
    listener.call("CLIENT REPLY OFF|PING|SUBSCRIBE a", ">3|$9|subscribe|$1|a|:1|");
    other.call("PUBLISH a x", ":1|");
    listener.expect(">3|$7|message|$1|a|$1|x|");
    listener.call("CLIENT REPLY ON", "+OK|");
}

#[test]
fn keyspace_events_are_published_if_enabled() {
    let node = NodeProcess::alone(&[]);
    let (mut listener, mut other) = (node.wire(), node.wire());
    listener.call("PSUBSCRIBE __key*", "*3|$10|psubscribe|$6|__key*|:1|");
    other.call("SET k v", "+OK|");
    other.call("CONFIG SET notify-keyspace-events KEg", "+OK|");
    other.call("SET k v|DEL k", "+OK|:1|");
    listener.expect("*4|$8|pmessage|$6|__key*|$16|__keyspace@0__:k|$3|del|");
    listener.expect("*4|$8|pmessage|$6|__key*|$18|__keyevent@0__:del|$1|k|");
}

#[test]
fn subscriber_that_does_not_read_is_closed() {
    let node = NodeProcess::alone(&[]);
    let (mut slow, mut other) = (node.wire(), node.wire());
    other.call("CONFIG SET client-output-buffer-limit \"pubsub 2mb 0 0\"", "+OK|");
    slow.call("SUBSCRIBE a", "*3|$9|subscribe|$1|a|:1|");
    let message = "x".repeat(32 * 1024);
    let mut published = 0;
    loop {
        other.send(&format!("PUBLISH a {message}"));
        published += message.len();
        if other.read_until("|") == ":0|" {
            break;
        }
        assert!(published < 256 * 1024 * 1024, "the listener is never cut off");
        assert!(backlog_bytes(&mut other) <= 3 * 1024 * 1024, "the backlog outgrows its limit");
    }
    assert_eq!(backlog_bytes(&mut other), 0);
    slow.skip_to_end();
}

/// Bytes that wait for all clients together.
fn backlog_bytes(wire: &mut Wire) -> usize {
    wire.send("CLIENT LIST|PING");
    let list = wire.read_until("+PONG|");
    list.split([' ', '\n']).filter_map(|field| field.strip_prefix("omem=")?.parse::<usize>().ok()).sum()
}
