//! Strings, bitmaps and HyperLogLogs.

use redis::Connection;
use rondache_test_kit::{
    lines::{call, expect_error},
    process::NodeProcess,
    wire::Wire,
};

fn call_for_text(connection: &mut Connection, line: &str) -> Option<String> {
    call(connection, line)
}

fn call_for_integer(connection: &mut Connection, line: &str) -> i64 {
    call(connection, line)
}

#[test]
fn set_writes_only_under_its_condition() {
    let node = NodeProcess::start_standalone(&[]);
    let connection = &mut node.connect();
    assert_eq!(call_for_text(connection, "SET k 1 XX"), None);
    assert_eq!(call_for_text(connection, "SET k 1 NX"), Some("OK".into()));
    assert_eq!(call_for_text(connection, "SET k 2 NX"), None);
    assert_eq!(call_for_text(connection, "SET k 2 XX"), Some("OK".into()));
    assert_eq!(call_for_text(connection, "SET k 3 IFEQ 1"), None);
    assert_eq!(call_for_text(connection, "SET k 3 IFEQ 2"), Some("OK".into()));
    assert_eq!(call_for_text(connection, "SET missing 3 IFEQ 2"), None);
    assert_eq!(call_for_text(connection, "GET k"), Some("3".into()));
    assert_eq!(call_for_integer(connection, "EXISTS missing"), 0);
}

#[test]
fn set_with_get_always_returns_the_old_value() {
    let node = NodeProcess::start_standalone(&[]);
    let connection = &mut node.connect();
    assert_eq!(call_for_text(connection, "SET k 1 GET"), None);
    assert_eq!(call_for_text(connection, "SET k 2 GET"), Some("1".into()));
    assert_eq!(call_for_text(connection, "SET k 3 NX GET"), Some("2".into()));
    assert_eq!(call_for_text(connection, "SET k 3 IFEQ 1 GET"), Some("2".into()));
    assert_eq!(call_for_text(connection, "GET k"), Some("2".into()));
    call::<()>(connection, "RPUSH list a");
    assert!(expect_error(connection, "SET list 1 GET").contains("WRONGTYPE"));
    assert!(expect_error(connection, "SET list 1 IFEQ a").contains("WRONGTYPE"));
    assert_eq!(call_for_integer(connection, "LLEN list"), 1);
}

#[test]
fn overflowing_ttl_is_refused() {
    let node = NodeProcess::start_standalone(&[]);
    let connection = &mut node.connect();

    for ttl in ["EX 0", "PX -1", "EX 9223372036854775", "PX 9223372036854775807", "EXAT 9223372036854775807"] {
        assert!(
            expect_error(connection, &format!("SET k v {ttl}")).contains("invalid expire time in 'set' command"),
            "{ttl}"
        );
    }
    assert!(expect_error(connection, "SETEX k 0 v").contains("invalid expire time in 'setex' command"));
    assert!(expect_error(connection, "PSETEX k -5 v").contains("invalid expire time in 'psetex' command"));

    call::<()>(connection, "SET k v");
    assert!(expect_error(connection, "GETEX k EX 0").contains("invalid expire time in 'getex' command"));
    assert!(expect_error(connection, "SET k v EX 1.5").contains("not an integer"));
    assert!(expect_error(connection, "SET k v EX 1 KEEPTTL").contains("syntax error"));
}

#[test]
fn a_deadline_that_has_passed_deletes_the_key() {
    let node = NodeProcess::start_standalone(&[]);
    let connection = &mut node.connect();
    call::<()>(connection, "SET k v");
    assert_eq!(call_for_text(connection, "SET k w EXAT 1"), Some("OK".into()));
    assert_eq!(call_for_integer(connection, "EXISTS k"), 0);
    call::<()>(connection, "SET k v");
    assert_eq!(call_for_text(connection, "GETEX k PXAT 1"), Some("v".into()));
    assert_eq!(call_for_integer(connection, "EXISTS k"), 0);
}

#[test]
fn getex_changes_the_ttl_only_on_request() {
    let node = NodeProcess::start_standalone(&[]);
    let connection = &mut node.connect();
    call::<()>(connection, "SET k v EX 500");
    assert_eq!(call_for_text(connection, "GETEX k"), Some("v".into()));
    assert!((1..=500).contains(&call_for_integer(connection, "TTL k")));
    assert_eq!(call_for_text(connection, "GETEX k PERSIST"), Some("v".into()));
    assert_eq!(call_for_integer(connection, "TTL k"), -1);
    call::<()>(connection, "GETEX k PXAT 33177117420000");
    assert_eq!(call_for_integer(connection, "PEXPIRETIME k"), 33_177_117_420_000);
    assert_eq!(call_for_text(connection, "GETEX missing EX 1"), None);
}

#[test]
fn counters_refuse_to_overflow() {
    let node = NodeProcess::start_standalone(&[]);
    let connection = &mut node.connect();
    call::<()>(connection, "SET k 9223372036854775806");
    assert_eq!(call_for_integer(connection, "INCR k"), i64::MAX);
    assert!(expect_error(connection, "INCR k").contains("increment or decrement would overflow"));
    assert!(expect_error(connection, "DECRBY k -9223372036854775808").contains("decrement would overflow"));
    assert_eq!(call_for_integer(connection, "DECRBY k 9223372036854775807"), 0);
    assert_eq!(call_for_integer(connection, "DECR k"), -1);
    call::<()>(connection, "SET k 1x");
    assert!(expect_error(connection, "INCR k").contains("not an integer"));
}

#[test]
fn a_counter_keeps_its_ttl_however_long_it_grows() {
    let node = NodeProcess::start_standalone(&[]);
    let connection = &mut node.connect();
    call::<()>(connection, "SET k 9 PXAT 33177117420000");
    assert_eq!(call_for_integer(connection, "INCRBY k 999999999999999999"), 1_000_000_000_000_000_008);
    assert_eq!(call_for_text(connection, "INCRBYFLOAT k 0.5"), Some("1000000000000000008.5".into()));
    assert_eq!(call_for_integer(connection, "PEXPIRETIME k"), 33_177_117_420_000);
}

#[test]
fn ranges_count_from_both_ends() {
    let node = NodeProcess::start_standalone(&[]);
    let connection = &mut node.connect();
    call::<()>(connection, "SET k 0123456789");
    for (range, part) in
        [("0 3", "0123"), ("-3 -1", "789"), ("5 100", "56789"), ("-100 1", "01"), ("7 3", ""), ("-1 -5", "")]
    {
        assert_eq!(call_for_text(connection, &format!("GETRANGE k {range}")), Some(part.into()), "{range}");
    }
    assert_eq!(call_for_text(connection, "GETRANGE missing 0 -1"), Some(String::new()));
}

#[test]
fn strings_grow_by_appending_and_overwriting_up_to_their_limit() {
    let node = NodeProcess::start_standalone(&[]);
    let connection = &mut node.connect();

    assert_eq!(call_for_integer(connection, "APPEND k abc"), 3);
    assert_eq!(call_for_integer(connection, "SETRANGE k 5 xyz"), 8);
    let value: Vec<u8> = call(connection, "GET k");
    assert_eq!(value, b"abc\0\0xyz");

    let long = "x".repeat(40_000);
    assert_eq!(call_for_integer(connection, &format!("APPEND k {long}")), 40_008);
    assert_eq!(call_for_text(connection, "GETRANGE k 5 8"), Some("xyzx".into()));

    assert!(expect_error(connection, "SETRANGE k 536870911 ab").contains("maximum allowed size"));
    assert!(expect_error(connection, "SETRANGE k 9223372036854775807 a").contains("maximum allowed size"));
    assert!(expect_error(connection, "SETRANGE k -1 a").contains("offset is out of range"));
    assert_eq!(call_for_integer(connection, "STRLEN k"), 40_008);
}

#[test]
fn mget_returns_null_for_other_types() {
    let node = NodeProcess::start_standalone(&[]);
    let connection = &mut node.connect();
    call::<()>(connection, "MSET a 1 b 2 c 3");
    call::<()>(connection, "RPUSH list x");
    let values: Vec<Option<String>> = call(connection, "MGET c missing list a a b");
    assert_eq!(values, [Some("3"), None, None, Some("1"), Some("1"), Some("2")].map(|v| v.map(String::from)));
}

#[test]
fn msetnx_writes_all_keys_or_none() {
    let node = NodeProcess::start_standalone(&[]);
    let connection = &mut node.connect();
    assert_eq!(call_for_integer(connection, "MSETNX a 1 b 2"), 1);
    assert_eq!(call_for_integer(connection, "MSETNX c 3 b 4"), 0);
    assert_eq!(call_for_integer(connection, "EXISTS a b c"), 2);
    assert!(expect_error(connection, "MSET a 1 b").contains("wrong number of arguments for 'mset' command"));
}

#[test]
fn lcs_returns_subsequence_length_and_positions() {
    let node = NodeProcess::start_standalone(&[]);
    let connection = &mut node.connect();
    call::<()>(connection, "MSET a ohmytext b mynewtext");
    assert_eq!(call_for_text(connection, "LCS a b"), Some("mytext".into()));
    assert_eq!(call_for_integer(connection, "LCS a b LEN"), 6);
    type LcsIdxReply = (String, Vec<((i64, i64), (i64, i64), i64)>, String, i64);
    let runs: LcsIdxReply = call(connection, "LCS a b IDX MINMATCHLEN 4 WITHMATCHLEN");
    assert_eq!(runs, ("matches".into(), vec![((4, 7), (5, 8), 4)], "len".into(), 6));
    assert!(expect_error(connection, "LCS a b LEN IDX").contains("please just use IDX"));
}

#[test]
fn bits_are_set_counted_and_found() {
    let node = NodeProcess::start_standalone(&[]);
    let connection = &mut node.connect();
    assert_eq!(call_for_integer(connection, "SETBIT k 100000 1"), 0);
    assert_eq!(call_for_integer(connection, "SETBIT k 100000 1"), 1);
    assert_eq!(call_for_integer(connection, "STRLEN k"), 12_501);
    assert_eq!(call_for_integer(connection, "GETBIT k 100000"), 1);
    assert_eq!(call_for_integer(connection, "BITCOUNT k"), 1);
    assert_eq!(call_for_integer(connection, "BITPOS k 1"), 100_000);
    assert_eq!(call_for_integer(connection, "BITPOS k 1 100001 -1 BIT"), -1);
    assert_eq!(call_for_integer(connection, "BITPOS missing 0"), 0);
    assert!(expect_error(connection, "SETBIT k 4294967296 1").contains("bit offset is not an integer or out of range"));
    assert!(expect_error(connection, "SETBIT k 1 2").contains("bit is not an integer or out of range"));
}

#[test]
fn bitop_of_nothing_deletes_its_destination() {
    let node = NodeProcess::start_standalone(&[]);
    let connection = &mut node.connect();
    call::<()>(connection, "MSET a abc b ab destination x");
    assert_eq!(call_for_integer(connection, "BITOP AND destination a b"), 3);
    let value: Vec<u8> = call(connection, "GET destination");
    assert_eq!(value, b"ab\0");
    assert_eq!(call_for_integer(connection, "BITOP OR destination missing"), 0);
    assert_eq!(call_for_integer(connection, "EXISTS destination"), 0);
    assert!(expect_error(connection, "BITOP NOT destination a b").contains("single source key"));
}

#[test]
fn bitfield_returns_null_for_an_overflow_with_fail() {
    let node = NodeProcess::start_standalone(&[]);
    let connection = &mut node.connect();
    let line =
        "BITFIELD k SET u8 0 255 INCRBY u8 0 1 OVERFLOW FAIL INCRBY u8 #1 256 OVERFLOW SAT INCRBY i5 16 100 GET u16 0";
    let answers: Vec<Option<i64>> = call(connection, line);
    assert_eq!(answers, [Some(0), Some(0), None, Some(15), Some(0)]);
    assert!(expect_error(connection, "BITFIELD_RO k SET u8 0 1").contains("only supports the GET subcommand"));
    assert!(expect_error(connection, "BITFIELD k GET u64 0").contains("Invalid bitfield type"));
    assert_eq!(call::<Vec<i64>>(connection, "BITFIELD_RO missing GET i64 1000"), [0]);
}

#[test]
fn hyperloglogs_count_distinct_elements() {
    let node = NodeProcess::start_standalone(&[]);
    let connection = &mut node.connect();

    assert_eq!(call_for_integer(connection, "PFADD a x y z"), 1);
    assert_eq!(call_for_integer(connection, "PFADD a x y z"), 0);
    assert_eq!(call_for_integer(connection, "PFADD b z 1"), 1);
    assert_eq!(call_for_integer(connection, "PFCOUNT a"), 3);
    assert_eq!(call_for_integer(connection, "PFCOUNT a b missing"), 4);

    call::<()>(connection, "PFMERGE c a b");
    call::<()>(connection, "PFMERGE empty");
    assert_eq!((call_for_integer(connection, "PFCOUNT c"), call_for_integer(connection, "PFCOUNT empty")), (4, 0));

    call::<()>(connection, "SET text abc");
    assert!(expect_error(connection, "PFCOUNT text").contains("WRONGTYPE"));
    assert!(expect_error(connection, "PFMERGE a text").contains("WRONGTYPE"));
}

#[test]
fn msetex_stores_all_keys_or_none() {
    let node = NodeProcess::start_standalone(&[]);
    let mut wire = node.connect_raw();
    wire.assert_reply("MSETEX 2 a 1 b 2 NX EXAT 9000000000|EXPIRETIME b", ":1|:9000000000|");
    wire.assert_reply("MSETEX 2 c 3 b 3 NX|MSETEX 2 b 3 c 3 XX|MGET b c", ":0|:0|*2|$1|2|$-1|");
    wire.assert_reply("MSETEX 1 a 4 KEEPTTL|MSETEX 1 b 4|EXPIRETIME a|TTL b", ":1|:1|:9000000000|:-1|");
    wire.assert_reply("MSETEX 0 a 1", "-ERR invalid numkeys value or out of range|");
    wire.assert_reply("MSETEX 1 a 1 EX 0", "-ERR invalid expire time in 'msetex' command|");
    for line in ["MSETEX 2 a 1 b", "MSETEX 1 a 1 GET", "MSETEX 1 a 1 IFEQ 4", "MSETEX 1 a 1 MARKS 1"] {
        wire.assert_reply(line, "-ERR syntax error|");
    }
}

#[test]
fn deletions_and_set_compare_the_value() {
    let node = NodeProcess::start_standalone(&[]);
    let mut wire = node.connect_raw();
    wire.assert_reply("SET k a IFNE a|SET k b IFNE a|SET k b IFNE b", "+OK|$-1|+OK|");
    wire.assert_reply("DELIFEQ k a|DELEX k IFEQ a|DELEX k IFNE b|DELIFEQ k b|DELEX k IFNE b", ":0|:0|:0|:1|:0|");
    wire.assert_reply("SET k a|DELEX k IFNE b|DELEX k IFEQ", "+OK|:1|-ERR syntax error|");
    wire.assert_reply("SADD s a|DELIFEQ s a", ":1|-WRONGTYPE Operation against a key holding the wrong kind of value|");
    wire.assert_reply("DELEX s", ":1|");
}

#[test]
fn increx_returns_the_value_and_the_applied_increment() {
    let node = NodeProcess::start_standalone(&[]);
    let mut wire = node.connect_raw();

    wire.assert_reply("INCREX n XX|INCREX n BYINT 5 EXAT 9000000000|INCREX n", "*2|$-1|:0|*2|:5|:5|*2|:6|:1|");
    wire.assert_reply(
        "INCREX n NX EX 1|INCREX n BYINT 9223372036854775807|EXPIRETIME n",
        "*2|:6|:0|*2|:6|:0|:9000000000|",
    );
    wire.assert_reply(
        "INCREX n BYFLOAT 0.5|INCREX n",
        "*2|$3|6.5|$3|0.5|-ERR value is not an integer or out of range|",
    );
    wire.assert_reply("INCREX n BYINT 1 BYFLOAT 1|INCREX n BYINT", "-ERR syntax error|-ERR syntax error|");
    Wire::connect_resp3(node.addr()).0.assert_reply("INCREX n BYFLOAT 1 PXAT 1|EXISTS n", "*2|,7.5|,1|:0|");
}

#[test]
fn deadline_in_the_past_counts_as_an_expiry() {
    let node = NodeProcess::start_standalone(&["--notify-keyspace-events", "Kgx"]);
    let mut client = node.connect();
    let mut listener = node.connect_raw();
    listener.assert_reply("SUBSCRIBE __keyspace@0__:k", "*3|$9|subscribe|$16|__keyspace@0__:k|:1|");
    for line in ["EXPIRE k -1", "GETEX k EXAT 1", "SET k w PXAT 1"] {
        call::<()>(&mut client, "SET k v");
        call::<()>(&mut client, line);
        listener.expect("*3|$7|message|$16|__keyspace@0__:k|$7|expired|");
    }
    assert!(call::<String>(&mut client, "INFO stats").contains("expired_keys:3\r"));
    assert!(expect_error(&mut client, "GETEX missing EX 0").contains("invalid expire time"));
}
