//! Streams.

use std::collections::HashMap;

use redis::Value;
use rondache_test_kit::{
    lines::{call, expect_error, receive, receive_as, send, send_and_wait_until_blocked, wait_until_blocked},
    process::NodeProcess,
};

/// An entry: its id, and its fields and values.
type Entry = (String, Vec<String>);
/// The reply of XREAD and XREADGROUP.
type XreadReply = Vec<(String, Vec<Entry>)>;

fn entry(id: &str, pairs: &[&str]) -> Entry {
    (id.to_owned(), pairs.iter().map(|word| (*word).to_owned()).collect())
}

fn single_entry_reply(key: &str, id: &str, pairs: &[&str]) -> XreadReply {
    vec![(key.to_owned(), vec![entry(id, pairs)])]
}

fn xinfo_fields(connection: &mut redis::Connection, line: &str) -> HashMap<String, Value> {
    call(connection, line)
}

#[test]
fn entries_of_any_bytes_and_length_are_returned_unchanged() {
    let node = NodeProcess::start_standalone(&[]);
    let mut client = node.connect();
    let large: Vec<u8> = (0..1 << 20).map(|at| (at % 251) as u8).collect();

    let mut expected = Vec::new();
    for number in 0..300_u32 {
        let value: Vec<u8> = match number % 4 {
            0 => number.to_string().into_bytes(),
            1 => format!("-{number}000000000").into_bytes(),
            2 => b"\r\n\0".to_vec(),
            _ if number == 111 => large.clone(),
            _ => format!("0{number}").into_bytes(),
        };
        let field = if number % 10 == 0 { "other" } else { "field" };
        let id: String = redis::cmd("XADD").arg("s").arg("*").arg(field).arg(&value).query(&mut client).unwrap();
        expected.push((id, vec![field.as_bytes().to_vec(), value]));
    }

    type BinaryEntries = Vec<(String, Vec<Vec<u8>>)>;
    assert!(call::<BinaryEntries>(&mut client, "XRANGE s - +") == expected);
    expected.reverse();
    assert!(call::<BinaryEntries>(&mut client, "XREVRANGE s + -") == expected);

    assert_eq!(call::<i64>(&mut client, "XLEN s"), 300);
    assert_eq!(call::<String>(&mut client, "OBJECT ENCODING s"), "stream");
    assert_eq!(call::<String>(&mut client, "TYPE s"), "stream");
    assert!(call::<i64>(&mut client, "MEMORY USAGE s") > 1 << 20);
}

#[test]
fn trimming_keeps_the_newest_entries() {
    let node = NodeProcess::start_standalone(&[]);
    let mut client = node.connect();
    (1..=1000).for_each(|id| drop(call::<String>(&mut client, &format!("XADD s {id} f v"))));
    assert_eq!(call::<i64>(&mut client, "XTRIM s MAXLEN ~ 555"), 400);
    assert_eq!(call::<i64>(&mut client, "XTRIM s MAXLEN 555"), 45);
    assert_eq!(call::<i64>(&mut client, "XTRIM s MINID = 600"), 154);
    assert_eq!(call::<i64>(&mut client, "XTRIM s MAXLEN ~ 0 LIMIT 100"), 1);
    assert_eq!(call::<Vec<Entry>>(&mut client, "XRANGE s - + COUNT 1"), [entry("601-0", &["f", "v"])]);
    call::<String>(&mut client, "XADD s MAXLEN 0 2000 f v");
    assert_eq!((call::<i64>(&mut client, "XLEN s"), call::<i64>(&mut client, "EXISTS s")), (0, 1));
    assert!(expect_error(&mut client, "XADD s 2000 f v").contains("equal or smaller"));
}

#[test]
fn new_entry_reaches_all_waiting_readers() {
    let node = NodeProcess::start_standalone(&[]);
    let mut client = node.connect();
    call::<String>(&mut client, "XADD s 1 f old");
    let mut readers: Vec<_> = (0..3).map(|_| node.connect()).collect();
    for (already, reader) in readers.iter_mut().enumerate() {
        send_and_wait_until_blocked(&node, reader, "XREAD BLOCK 0 STREAMS none s $ $", already);
    }
    call::<String>(&mut client, "XADD s 2 f new");
    for reader in &mut readers {
        assert_eq!(receive_as::<XreadReply>(reader), single_entry_reply("s", "2-0", &["f", "new"]));
    }
}

#[test]
fn waiting_reader_gets_all_entries_of_a_transaction() {
    let node = NodeProcess::start_standalone(&[]);
    let mut client = node.connect();
    let mut reader = node.connect();
    send_and_wait_until_blocked(&node, &mut reader, "XREAD BLOCK 0 STREAMS s $", 0);
    for line in ["MULTI", "XADD s 1 f a", "XADD s 2 f b", "EXEC"] {
        call::<Value>(&mut client, line);
    }
    let entries = vec![entry("1-0", &["f", "a"]), entry("2-0", &["f", "b"])];
    assert_eq!(receive_as::<XreadReply>(&mut reader), [("s".to_owned(), entries)]);
}

#[test]
fn reader_waits_on_if_entries_are_gone_again() {
    let node = NodeProcess::start_standalone(&[]);
    let mut client = node.connect();
    let mut reader = node.connect();
    send_and_wait_until_blocked(&node, &mut reader, "XREAD BLOCK 0 STREAMS s $", 0);
    for line in ["MULTI", "XADD s 1 f v", "DEL s", "RPUSH s a", "EXEC", "DEL s"] {
        call::<Value>(&mut client, line);
    }
    wait_until_blocked(&mut client, 1);
    call::<String>(&mut client, "XADD s 1 f new");
    assert_eq!(receive_as::<XreadReply>(&mut reader), single_entry_reply("s", "1-0", &["f", "new"]));
    assert_eq!(call::<Value>(&mut reader, "XREAD BLOCK 5 STREAMS s $"), Value::Nil);
}

#[test]
fn waiting_consumers_get_one_entry_each_in_order_of_arrival() {
    let node = NodeProcess::start_standalone(&[]);
    let mut client = node.connect();
    call::<()>(&mut client, "XGROUP CREATE s g $ MKSTREAM");

    let mut consumers: Vec<_> = (0..3).map(|_| node.connect()).collect();
    for (already, consumer) in consumers.iter_mut().enumerate() {
        send_and_wait_until_blocked(
            &node,
            consumer,
            &format!("XREADGROUP GROUP g c{already} BLOCK 0 STREAMS s >"),
            already,
        );
    }

    for (id, consumer) in (1..).zip(&mut consumers) {
        call::<String>(&mut client, &format!("XADD s {id} f v"));
        assert_eq!(receive_as::<XreadReply>(consumer), single_entry_reply("s", &format!("{id}-0"), &["f", "v"]));
    }

    assert_eq!(call::<i64>(&mut client, "XACK s g 1-0 2-0"), 2);
    let (pending, _, _, _): (i64, String, String, Value) = call(&mut client, "XPENDING s g");
    assert_eq!(pending, 1);
}

#[test]
fn waiting_consumer_gets_an_error_if_its_group_is_gone() {
    let node = NodeProcess::start_standalone(&[]);
    let mut client = node.connect();
    let mut consumer = node.connect();

    for (end, error) in [
        ("XGROUP DESTROY s g", "NOGROUP"),
        ("DEL s", "NOGROUP"),
        ("SET s text", "WRONGTYPE"),
        ("FLUSHALL", "NOGROUP"),
        ("FLUSHDB", "NOGROUP"),
        ("SWAPDB 0 5", "NOGROUP"),
        ("EXPIRE s -1", "NOGROUP"),
        ("PEXPIRE s 20", "NOGROUP"),
    ] {
        call::<Value>(&mut client, "FLUSHALL");
        call::<()>(&mut client, "XGROUP CREATE s g $ MKSTREAM");
        send_and_wait_until_blocked(&node, &mut consumer, "XREADGROUP GROUP g c BLOCK 0 STREAMS s >", 0);
        call::<Value>(&mut client, end);
        let reply = receive(&mut consumer).expect_err(end).to_string();
        assert!(reply.contains(error), "{end}: {reply}");
    }
}

#[test]
fn every_entry_is_delivered_once_with_many_threads() {
    const PRODUCER_CONSUMER_PAIRS: usize = 4;
    const ENTRIES_PER_PRODUCER: usize = 300;

    let node = NodeProcess::start_standalone(&[]);
    call::<()>(&mut node.connect(), "XGROUP CREATE s g $ MKSTREAM");

    let delivered: Vec<String> = std::thread::scope(|scope| {
        let consumers: Vec<_> = (0..PRODUCER_CONSUMER_PAIRS)
            .map(|number| {
                let mut client = node.connect();
                let line = format!("XREADGROUP GROUP g c{number} COUNT 1 BLOCK 0 STREAMS s >");
                scope.spawn(move || {
                    let read = |_| call::<XreadReply>(&mut client, &line).remove(0).1.remove(0).0;
                    (0..ENTRIES_PER_PRODUCER).map(read).collect::<Vec<_>>()
                })
            })
            .collect();

        for _ in 0..PRODUCER_CONSUMER_PAIRS {
            let mut client = node.connect();
            scope.spawn(move || {
                (0..ENTRIES_PER_PRODUCER).for_each(|_| drop(call::<String>(&mut client, "XADD s * f v")))
            });
        }
        consumers.into_iter().flat_map(|consumer| consumer.join().expect("a thread that ends")).collect()
    });

    let distinct: std::collections::HashSet<&String> = delivered.iter().collect();
    assert_eq!(
        (delivered.len(), distinct.len()),
        (PRODUCER_CONSUMER_PAIRS * ENTRIES_PER_PRODUCER, PRODUCER_CONSUMER_PAIRS * ENTRIES_PER_PRODUCER)
    );
}

#[test]
fn requests_after_a_waiting_read_run_after_it() {
    let node = NodeProcess::start_standalone(&[]);
    let mut client = node.connect();
    send(&mut client, "XREAD BLOCK 0 STREAMS s $");
    send_and_wait_until_blocked(&node, &mut client, "XLEN s", 0);
    call::<String>(&mut node.connect(), "XADD s 1 f v");
    assert_eq!(receive_as::<XreadReply>(&mut client), single_entry_reply("s", "1-0", &["f", "v"]));
    assert_eq!(receive_as::<i64>(&mut client), 1);
}

#[test]
fn dump_copy_and_rename_keep_groups_and_ids() {
    let node = NodeProcess::start_standalone(&[]);
    let mut client = node.connect();
    for line in ["XADD s 1 f v", "XADD s 2 f v", "XADD s 3 f v", "XDEL s 3", "XGROUP CREATE s g 0"] {
        call::<Value>(&mut client, line);
    }
    call::<XreadReply>(&mut client, "XREADGROUP GROUP g c COUNT 1 STREAMS s >");

    let payload: Vec<u8> = call(&mut client, "DUMP s");
    redis::cmd("RESTORE").arg("restored").arg(0).arg(&payload).exec(&mut client).unwrap();
    assert_eq!(call::<i64>(&mut client, "COPY s copied"), 1);

    let original = xinfo_fields(&mut client, "XINFO STREAM s FULL");
    assert_eq!(original["last-generated-id"], Value::BulkString(b"3-0".to_vec()));
    call::<()>(&mut client, "RENAME s renamed");
    for key in ["restored", "copied", "renamed"] {
        assert_eq!(xinfo_fields(&mut client, &format!("XINFO STREAM {key} FULL")), original, "{key}");
    }
}

#[test]
fn lag_counts_the_entries_that_a_group_has_not_read() {
    let node = NodeProcess::start_standalone(&[]);
    let mut client = node.connect();
    (1..=5).for_each(|id| drop(call::<String>(&mut client, &format!("XADD s {id} f v"))));
    call::<()>(&mut client, "XGROUP CREATE s g 0");
    let mut lag = |line: &str| {
        call::<Value>(&mut client, line);
        let groups: Vec<HashMap<String, Value>> = call(&mut client, "XINFO GROUPS s");
        (groups[0]["entries-read"].clone(), groups[0]["lag"].clone())
    };

    assert_eq!(lag("PING"), (Value::Nil, Value::Int(5)));
    assert_eq!(lag("XREADGROUP GROUP g c COUNT 2 STREAMS s >"), (Value::Int(2), Value::Int(3)));
    assert_eq!(lag("XDEL s 4"), (Value::Int(2), Value::Nil));
    assert_eq!(lag("XREADGROUP GROUP g c STREAMS s >"), (Value::Int(5), Value::Int(0)));
}

#[test]
fn events_are_those_of_valkey() {
    let node = NodeProcess::start_standalone(&[]);
    let mut client = node.connect();
    let mut listener = node.connect();
    call::<()>(&mut client, "CONFIG SET notify-keyspace-events Et");
    let mut events = listener.as_pubsub();
    events.psubscribe("__keyevent@0__:*").unwrap();

    for line in [
        "XADD s 1 f v",
        "XADD s MAXLEN 1 2 f v",
        "XGROUP CREATE s g 0",
        "XREADGROUP GROUP g c STREAMS s >",
        "XACK s g 2",
        "XGROUP CREATECONSUMER s g d",
        "XGROUP DELCONSUMER s g d",
        "XGROUP SETID s g $",
        "XGROUP DESTROY s g",
        "XSETID s 9",
        "XDEL s 2",
        "XDEL s 2",
    ] {
        call::<Value>(&mut client, line);
    }

    let expected = [
        "xadd",
        "xadd",
        "xtrim",
        "xgroup-create",
        "xgroup-createconsumer",
        "xgroup-createconsumer",
        "xgroup-delconsumer",
        "xgroup-setid",
        "xgroup-destroy",
        "xsetid",
        "xdel",
    ];
    for event in expected {
        assert_eq!(events.get_message().unwrap().get_channel_name(), format!("__keyevent@0__:{event}"));
    }
}

#[test]
fn scan_finds_streams_by_their_type() {
    let node = NodeProcess::start_standalone(&[]);
    let mut client = node.connect();
    call::<String>(&mut client, "XADD s 1 f v");
    call::<()>(&mut client, "SET text v");

    let mut cursor = "0".to_owned();
    let mut found = Vec::new();
    loop {
        let keys: Vec<String>;
        (cursor, keys) = call(&mut client, &format!("SCAN {cursor} TYPE stream COUNT 1000"));
        found.extend(keys);
        if cursor == "0" {
            break;
        }
    }

    assert_eq!(found, ["s"]);
    assert!(expect_error(&mut client, "SORT s").contains("WRONGTYPE"));
}

#[test]
fn removal_of_entries_regards_the_groups_as_asked() {
    let node = NodeProcess::start_standalone(&[]);
    let mut wire = node.connect_raw();
    wire.send("XADD s 1 f v|XADD s 2 f v|XADD s 3 f v|XADD s 4 f v|XGROUP CREATE s a 0|XGROUP CREATE s b 0");
    wire.send("XREADGROUP GROUP a c STREAMS s >|XREADGROUP GROUP b c COUNT 3 STREAMS s >|PING");
    wire.read_until("PONG|");
    wire.assert_reply("XACKDEL s a ACKED IDS 3 1 4 9|XACKDEL s b ACKED IDS 2 1 4|XLEN s", "*3|:2|:2|:-1|*2|:1|:-1|:3|");
    wire.assert_reply("XDELEX s IDS 2 2 2|XDELEX s ACKED IDS 2 2 9|XACK s a 2", "*2|:1|:-1|*2|:2|:-1|:1|");
    wire.assert_reply("XDELEX s DELREF IDS 2 2 3|XACK s b 2 3|XACK s a 3", "*2|:-1|:1|:0|:0|");
    wire.assert_reply("XDELEX none IDS 1 4|XACKDEL s none IDS 1 4", "*1|:-1|*1|:-1|");
    wire.assert_reply("XDELEX s IDS 2 4|XDELEX s ACKED IDS 1", "-ERR syntax error|-ERR syntax error|");
    wire.assert_reply("XDELEX s IDS 2 4 x|XLEN s", "-ERR Invalid stream ID specified as stream command argument|:1|");
}

#[test]
fn count_of_added_entries_stays_within_what_xsetid_accepts() {
    let node = NodeProcess::start_standalone(&[]);
    let mut wire = node.connect_raw();
    wire.send(&format!("XADD s 1 f v|XSETID s 1 ENTRIESADDED {}|XADD s 2 f v|XINFO STREAM s|PING", i64::MAX));
    assert!(wire.read_until("+PONG|").contains(&format!("entries-added|:{}|", i64::MAX)));
}
