//! Serialized values with errors.

use rondache_protocol::resp::value::Value;
use rondache_store::util::crc64;
use rondache_test_kit::wire::{Wire, text_of};

use super::victim::NodeUnderTest;

/// Commands that create values of every encoding.
const VALUE_SETUP_COMMANDS: [&str; 10] = [
    "SET text a-longer-text-a-longer-text-a-longer-text-a-longer-text",
    "SET number 12345",
    "RPUSH list a b c 1 2 3 70000",
    "SADD integers 1 2 3 70000",
    "SADD texts a b c",
    "HSET hash f v g w",
    "ZADD zset 1 a 2.5 b inf c",
    "PFADD hll a b c",
    "HSET volatile f v",
    "XADD stream 1-1 f v g 5",
];

fn dump_sample_values(wire: &mut Wire) -> Vec<Vec<u8>> {
    let keys = VALUE_SETUP_COMMANDS.map(|line| {
        wire.query_text(line);
        line.split(' ').nth(1).unwrap_or_default()
    });

    wire.query_text("HEXPIRE volatile 1000 FIELDS 1 f");
    for line in [
        "XADD stream 2-1 f 70000 g text",
        "XADD stream 3-0 other 1",
        "XGROUP CREATE stream group 0",
        "XREADGROUP GROUP group consumer COUNT 2 STREAMS stream >",
    ] {
        wire.query_text(line);
    }

    for number in 0..600 {
        wire.query_text(&format!("ZADD large {number} member:{number}"));
    }

    let keys = keys.into_iter().chain(["large"]);
    keys.map(|key| match wire.query(&["DUMP", key]) {
        Some(Value::Bulk(payload)) => payload.to_vec(),
        other => panic!("DUMP {key}: {other:?}"),
    })
    .collect()
}

/// Replaces the checksum of a changed payload with a valid one, so that RESTORE goes on to decode it.
fn recompute_checksum(payload: &mut Vec<u8>) {
    let body_len = payload.len().saturating_sub(8);
    payload.truncate(body_len);
    let checksum = crc64::checksum(payload);
    payload.extend_from_slice(&checksum.to_le_bytes());
}

fn mutate(payload: &mut Vec<u8>, rng: &mut fastrand::Rng) {
    for _ in 0..rng.usize(1..4) {
        // Pick a byte before the last ten, which are the version and the checksum.
        let at = rng.usize(..payload.len().saturating_sub(10).max(1));
        match rng.u8(..4) {
            0 => payload[at] = rng.u8(..),
            1 => payload[at] = [0, 1, 0x7f, 0x80, 0x81, 0xc0, 0xc3, 0xff][rng.usize(..8)],
            2 => payload.insert(at, rng.u8(..)),
            _ if payload.len() > 11 => drop(payload.remove(at)),
            _ => {}
        }
    }
}

#[test]
#[ignore = ".ci/ignored long"]
fn damaged_payload_is_refused_or_gives_a_valid_value() {
    let seed = fastrand::u64(..);
    eprintln!("seed {seed}");
    let mut rng = fastrand::Rng::with_seed(seed);

    let victim = NodeUnderTest::start_with(&["--threads", "1", "--enable-debug-command", "local"]);
    let mut wire = victim.connect();
    let payloads = dump_sample_values(&mut wire);
    let before = victim.rss_bytes();

    for _ in 0..5_000 {
        let mut payload = payloads[rng.usize(..payloads.len())].clone();
        mutate(&mut payload, &mut rng);
        recompute_checksum(&mut payload);

        let restore: [&[u8]; 5] = [b"RESTORE", b"restored", b"0", &payload, b"REPLACE"];
        let Some(reply) = wire.query(&restore) else { panic!("closed by {}", payload.escape_ascii()) };
        if text_of(&reply) != "OK" {
            continue;
        }

        for line in
            ["DEBUG DIGEST-VALUE restored", "DUMP restored", "OBJECT ENCODING restored", "COPY restored copied REPLACE"]
        {
            let words: Vec<&str> = line.split(' ').collect();
            assert!(wire.query(&words).is_some(), "{line} failed after {}", payload.escape_ascii());
        }
    }

    let grown = victim.rss_bytes().saturating_sub(before);
    assert!(grown < 64 << 20, "grew by {grown} bytes");
}
