//! Clients that do not read their replies, stop in the middle of a request, or never stop sending.

use std::{io::Write, time::Duration};

use rondache_test_kit::wire::{Wire, encode_request, text_of};

use super::victim::NodeUnderTest;

/// How much a node's resident memory may grow while clients do not read their replies.
const UNREAD_BYTES_MAX: u64 = 64 << 20;

#[test]
fn client_that_never_reads_uses_bounded_memory() {
    let victim = NodeUnderTest::start();
    let mut working = victim.connect();
    working.query(&["SET".as_bytes(), b"big", &vec![b'v'; 1 << 20]]).expect("a reply");
    let before = victim.rss_bytes();

    let mut silent: Vec<_> = (0..4).map(|_| victim.connect()).collect();
    // Half a gigabyte of replies for each silent client.
    let pipeline = encode_request(&["GET", "big"]).repeat(500);
    for wire in &mut silent {
        wire.send_bytes(&pipeline);
    }

    let mut grown_max = 0;
    for _ in 0..2_000 {
        assert!(working.query_text("INCR n").parse::<u64>().is_ok(), "another client works on");
        grown_max = grown_max.max(victim.rss_bytes().saturating_sub(before));
    }
    assert!(grown_max < UNREAD_BYTES_MAX, "grew by {grown_max} bytes");

    // A silent client gets all replies when it reads again.
    let first = &mut silent[0];
    for _ in 0..500 {
        assert_eq!(first.reply().map(|reply| text_of(&reply).len()), Some(1 << 20));
    }
}

#[test]
fn incomplete_requests_use_little_memory() {
    let victim = NodeUnderTest::start();
    let before = victim.rss_bytes();

    let mut wires: Vec<_> = (0..300).map(|_| victim.connect()).collect();
    let whole = encode_request(&["SET", "key", "value"]);
    for (number, wire) in wires.iter_mut().enumerate() {
        wire.send_bytes(&whole[..number % whole.len()]);
    }

    victim.assert_alive();
    let grown = victim.rss_bytes().saturating_sub(before);
    assert!(grown < 300 * 100_000, "grew by {grown} bytes");

    // Each client can continue where it stopped.
    for (number, wire) in wires.iter_mut().enumerate() {
        wire.send_bytes(&whole[number % whole.len()..]);
        assert_eq!(wire.reply().map(|reply| text_of(&reply)).as_deref(), Some("OK"));
    }
}

#[test]
fn endless_pipeline_does_not_block_other_clients() {
    const REQUESTS: usize = 200_000;
    let victim = NodeUnderTest::start();
    let mut endless = victim.connect();
    let mut bystander = victim.connect();
    let before = victim.rss_bytes();

    let mut stream = endless.clone_stream();
    let writer = std::thread::spawn(move || {
        let good = encode_request(&["SET", "k", "v"]);
        let bad = [encode_request(&["NONSENSE", "a"]), encode_request(&["GET"]), encode_request(&["LPUSH", "k", "v"])];
        for number in 0..REQUESTS / 100 {
            let mut block = good.repeat(99);
            block.extend_from_slice(&bad[number % bad.len()]);
            stream.write_all(&block).expect("the node goes on reading");
        }
    });

    for number in 1..=REQUESTS {
        let reply = text_of(&endless.reply().expect("the connection stays"));
        assert_eq!(number % 100 == 0, reply != "OK", "{reply}");
        if number % 1000 == 0 {
            assert_eq!(bystander.query_text("PING"), "PONG");
        }
    }
    writer.join().expect("all was sent");

    let grown = victim.rss_bytes().saturating_sub(before);
    assert!(grown < UNREAD_BYTES_MAX, "grew by {grown} bytes");
}

#[test]
fn a_subscriber_that_never_reads_is_closed_at_its_limit() {
    let victim = NodeUnderTest::start();
    let mut silent = victim.connect();
    silent.query(&["SUBSCRIBE", "c"]);
    let mut publisher = victim.connect();
    let before = victim.rss_bytes();
    let message = "m".repeat(1 << 20);

    // Publish until the subscriber is closed, which takes its 32 MB output limit plus what the sockets buffer.
    let mut grown_max = 0;
    for _ in 0..200 {
        let receivers = text_of(&publisher.query(&["PUBLISH", "c", &message]).expect("a reply"));
        grown_max = grown_max.max(victim.rss_bytes().saturating_sub(before));
        if receivers == "0" {
            break;
        }
    }

    assert_eq!(text_of(&publisher.query(&["PUBLISH", "c", "last"]).expect("a reply")), "0");
    assert!(grown_max < 2 * UNREAD_BYTES_MAX, "grew by {grown_max} bytes");
}

#[test]
#[ignore = ".ci/ignored alone"]
fn one_busy_worker_does_not_stop_new_connections() {
    let victim = NodeUnderTest::start_with(&["--threads", "2", "--enable-debug-command", "local"]);
    let mut busy = victim.connect();
    busy.send_bytes(&encode_request(&["DEBUG", "SLEEP", "10"]));

    // The busy worker may get a few connections before it is known to be busy. They have to wait for it.
    let mut waiting = Vec::new();
    for _ in 0..100 {
        let mut wire = victim.connect();
        wire.send_bytes(&encode_request(&["PING"]));
        wire.clone_stream().set_read_timeout(Some(Duration::from_millis(50))).expect("a socket option");
        if wire.clone_stream().peek(&mut [0]).is_err() {
            waiting.push(wire);
        }
    }

    let has_no_reply = |wire: &Wire| {
        wire.clone_stream().set_nonblocking(true).expect("a socket option");
        wire.clone_stream().peek(&mut [0]).is_err()
    };
    waiting.retain(has_no_reply);
    assert!(has_no_reply(&busy), "the worker is busy no more");
    assert!(waiting.len() < 5, "{} connections wait", waiting.len());
}

#[test]
fn pipeline_beyond_the_socket_buffers_can_be_sent_before_any_reply_is_read() {
    let victim = NodeUnderTest::start();
    let mut wire = victim.connect();
    // Short and long arguments, which are received in different ways.
    let value = |number: usize| format!("{number:010}").repeat([1, 300, 12_000][number % 3]);
    for number in 0..600 {
        let requests = [encode_request(&["SET", "k", &value(number)]), encode_request(&["GET", "k"])].concat();
        wire.transport().write_all(&requests).expect("the node goes on reading");
    }
    for number in 0..600 {
        wire.expect("+OK|");
        assert!(wire.reply().is_some_and(|reply| text_of(&reply) == value(number)), "{number}");
    }
}
