//! Hashes.

use std::collections::HashMap;

use redis::Value;
use rondache_test_kit::{
    lines::{call, expect_error},
    process::NodeProcess,
};

#[test]
fn a_hash_changes_its_encoding_as_it_grows() {
    let node = NodeProcess::start_standalone(&[]);
    let mut client = node.connect();
    for field in 0..512 {
        call::<i64>(&mut client, &format!("HSET h field-{field} {field}"));
    }
    assert_eq!(call::<String>(&mut client, "OBJECT ENCODING h"), "listpack");
    call::<i64>(&mut client, "HSET h one-more 1");
    assert_eq!(call::<String>(&mut client, "OBJECT ENCODING h"), "hashtable");
    assert_eq!(call::<i64>(&mut client, "HGET h field-511"), 511);
    let all: HashMap<String, String> = call(&mut client, "HGETALL h");
    assert_eq!(all.len(), 513);
}

#[test]
fn replies_take_their_resp3_forms() {
    let node = NodeProcess::start_standalone(&[]);
    let mut client = node.connect();
    call::<Value>(&mut client, "HELLO 3");
    assert!(matches!(call(&mut client, "HGETALL h"), Value::Map(pairs) if pairs.is_empty()));
    call::<i64>(&mut client, "HSET h a 1");
    assert!(matches!(call(&mut client, "HGETALL h"), Value::Map(pairs) if pairs.len() == 1));
    let Value::Array(pairs) = call(&mut client, "HRANDFIELD h 2 WITHVALUES") else { panic!("not an array") };
    assert!(matches!(&pairs[..], [Value::Array(pair)] if pair.len() == 2));
    assert!(matches!(call(&mut client, "HGET h none"), Value::Nil));
}

#[test]
fn hset_wants_pairs() {
    let node = NodeProcess::start_standalone(&[]);
    let mut client = node.connect();
    assert!(expect_error(&mut client, "HSET h a 1 b").contains("wrong number of arguments for 'hset' command"));
    assert!(expect_error(&mut client, "HMSET h a 1 b").contains("wrong number of arguments for 'hmset' command"));
    assert_eq!(call::<i64>(&mut client, "HSET h a 1 a 2 b 3"), 2);
    assert_eq!(call::<i64>(&mut client, "HSETNX h a 9"), 0);
    assert_eq!(call::<Vec<i64>>(&mut client, "HMGET h a b"), [2, 3]);
}

#[test]
fn invalid_field_deadlines_are_refused() {
    let node = NodeProcess::start_standalone(&[]);
    let mut client = node.connect();
    call::<i64>(&mut client, "HSET h a 1");

    for (line, words) in [
        ("HEXPIRE h -1 FIELDS 1 a", "invalid expire time in 'hexpire' command"),
        ("HEXPIRE h x FIELDS 1 a", "value is not an integer or out of range"),
        ("HEXPIRE h 9223372036854775807 FIELDS 1 a", "invalid expire time in 'hexpire' command"),
        ("HEXPIRE h 10 FIELDS 0 a", "numfields should be greater than 0 and match"),
        ("HEXPIRE h 10 FIELDS 2 a", "numfields should be greater than 0 and match"),
        ("HEXPIRE h 10 NO FIELDS 1 a", "Unsupported option NO"),
        ("HEXPIRE h 10 NX GT FIELDS 1 a", "not compatible"),
        ("HGETEX h SOON FIELDS 1 a", "syntax error"),
        ("HSETEX h FNX FXX FIELDS 1 a 1", "syntax error"),
        ("HSETEX h EX 1 KEEPTTL FIELDS 1 a 1", "syntax error"),
    ] {
        assert!(expect_error(&mut client, line).contains(words), "{line}: {}", expect_error(&mut client, line));
    }

    assert_eq!(call::<Vec<i64>>(&mut client, "HTTL h FIELDS 1 a"), [-1]);
}

#[test]
fn fields_expire_without_an_access_and_publish_an_event() {
    let node = NodeProcess::start_standalone(&[]);
    let mut client = node.connect();
    let mut listener = node.connect();
    call::<()>(&mut client, "CONFIG SET notify-keyspace-events Khg");
    let mut listening = listener.as_pubsub();
    listening.subscribe("__keyspace@0__:h").expect("a subscription");

    call::<i64>(&mut client, "HSETEX h PX 1 FIELDS 2 a 1 b 2");
    let mut events = Vec::new();
    while events.last().is_none_or(|event| event != "del") {
        let message = listening.get_message().expect("an event");
        events.push(message.get_payload::<String>().expect("a name"));
    }
    assert_eq!(events, ["hset", "hexpire", "hexpired", "del"]);
}

#[test]
fn info_counts_hashes_with_deadlines_and_expired_fields() {
    let node = NodeProcess::start_standalone(&[]);
    let mut client = node.connect();
    for line in ["HPERSIST h FIELDS 1 a", "HSET h a 2", "HDEL h a", "HEXPIRE h 0 FIELDS 1 a"] {
        call::<()>(&mut client, "HSET h b 1");
        call::<()>(&mut client, "HSETEX h PXAT 9000000000400 FIELDS 1 a 1");
        assert_eq!(call::<Vec<i64>>(&mut client, "HEXPIRETIME h FIELDS 1 a"), [9_000_000_000]);
        assert!(call::<String>(&mut client, "INFO keyspace").contains("keys_with_volatile_items=1"));
        call::<()>(&mut client, line);
        assert!(call::<String>(&mut client, "INFO keyspace").contains("keys_with_volatile_items=0"), "{line}");
    }
    assert!(call::<String>(&mut client, "INFO stats").contains("expired_fields:1\r"));
}
