//! Headers that announce more data than arrives.

use rondache_test_kit::{
    TEST_TIMEOUT,
    wire::{encode_request, text_of},
};

use super::victim::NodeUnderTest;

/// How much a node's memory may grow in the test. It allows for connection buffers and memory that the allocator keeps.
const MEMORY_GROWTH_BYTES_MAX: u64 = 32 << 20;

#[test]
fn a_header_beyond_a_limit_is_refused_and_the_connection_closed() {
    let victim = NodeUnderTest::start();
    for (header, error) in [
        ("*2\r\n$3\r\nGET\r\n$629145600\r\n", "ERR Protocol error: invalid bulk length"),
        ("*2\r\n$3\r\nGET\r\n$-2\r\n", "ERR Protocol error: invalid bulk length"),
        ("*2\r\n$3\r\nGET\r\n$99999999999999999999\r\n", "ERR Protocol error: invalid bulk length"),
        ("*2\r\n$3\r\nGET\r\n:1\r\n", "ERR Protocol error: expected '$', got ':'"),
        ("*1048577\r\n", "ERR Protocol error: invalid multibulk length"),
        ("*9223372036854775808\r\n", "ERR Protocol error: invalid multibulk length"),
        ("*x\r\n", "ERR Protocol error: invalid multibulk length"),
        ("GET \"a\r\n", "ERR Protocol error: unbalanced quotes in request"),
    ] {
        let mut wire = victim.connect();
        wire.send_bytes(header.as_bytes());
        assert_eq!(wire.last_reply_before_close(), error, "{header:?}");
        victim.assert_alive();
    }
}

#[test]
fn a_line_that_never_ends_is_refused() {
    let victim = NodeUnderTest::start();
    for (first, error) in [("*1", "too big mbulk count string"), ("a", "too big inline request")] {
        let mut wire = victim.connect();
        wire.send_bytes(first.as_bytes());
        wire.send_bytes(&[b'1'; 70_000]);
        assert_eq!(wire.last_reply_before_close(), format!("ERR Protocol error: {error}"));
    }
}

#[test]
fn announced_length_allocates_no_memory() {
    let victim = NodeUnderTest::start();
    victim.assert_alive();
    let before = victim.rss_bytes();
    let mut wires: Vec<_> = (0..100).map(|_| victim.connect()).collect();
    for (at, wire) in wires.iter_mut().enumerate() {
        let header: &[u8] =
            if at % 2 == 0 { b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$536870912\r\nbegin" } else { b"*1048576\r\n$3" };
        wire.send_bytes(header);
    }
    victim.assert_alive();
    let grown = victim.rss_bytes().saturating_sub(before);
    assert!(grown < MEMORY_GROWTH_BYTES_MAX, "grew by {grown} bytes");
}

#[test]
fn slowly_sent_request_with_a_million_arguments_is_executed() {
    let victim = NodeUnderTest::start();
    let mut wire = victim.connect();
    let mut bytes = b"*1048576\r\n$6\r\nEXISTS\r\n".to_vec();
    for _ in 1..1_048_576 {
        bytes.extend_from_slice(b"$1\r\nk\r\n");
    }

    for (number, piece) in bytes.chunks(100_003).enumerate() {
        wire.send_bytes(piece);
        if number % 10 == 0 {
            victim.assert_alive();
        }
    }

    // An unoptimised node needs seconds of CPU time for a million keys.
    wire.transport().set_read_timeout(Some(10 * TEST_TIMEOUT)).expect("a socket option");
    assert_eq!(wire.reply().map(|reply| text_of(&reply)).as_deref(), Some("0"));
}

#[test]
fn a_client_that_has_not_authenticated_may_send_little() {
    let victim = NodeUnderTest::start_with(&["--threads", "1", "--requirepass", "secret"]);
    let mut wire = victim.connect();
    wire.send_bytes(b"*100\r\n");
    assert_eq!(wire.last_reply_before_close(), "ERR Protocol error: unauthenticated multibulk length");

    let mut wire = victim.connect();
    wire.send_bytes(b"*2\r\n$4\r\nAUTH\r\n$100000\r\n");
    assert_eq!(wire.last_reply_before_close(), "ERR Protocol error: unauthenticated bulk length");

    let mut wire = victim.connect();
    assert_eq!(wire.query_text("GET k"), "NOAUTH Authentication required.");
    assert!(wire.query_text("AUTH wrong").starts_with("WRONGPASS"));
    assert_eq!(wire.query_text("AUTH secret"), "OK");
    wire.query(&[&b"SET"[..], b"k", &vec![b'v'; 100_000]]).expect("a reply");
    assert_eq!(wire.query_text("STRLEN k"), "100000");
}

#[test]
fn a_large_request_may_follow_authentication_in_the_same_packet() {
    let victim = NodeUnderTest::start_with(&["--requirepass", "secret"]);
    let value = "v".repeat(20_000);
    let mset = [vec!["MSET"], vec!["x"; 100]].concat();

    for (large, expected) in [(encode_request(&["ECHO", &value]), value.as_str()), (encode_request(&mset), "OK")] {
        let mut wire = victim.connect();
        wire.send_bytes(&[encode_request(&["AUTH", "secret"]), encode_request(&["PING"]), large].concat());
        for expected in ["OK", "PONG", expected] {
            assert_eq!(wire.reply().map(|reply| text_of(&reply)).as_deref(), Some(expected));
        }
    }

    // After a failed AUTH, the lower request size limit for unauthenticated clients still applies.
    let mut wire = victim.connect();
    wire.send_bytes(&[encode_request(&["AUTH", "wrong"]), encode_request(&["ECHO", &value])].concat());
    assert_eq!(wire.last_reply_before_close(), "ERR Protocol error: unauthenticated bulk length");
}
