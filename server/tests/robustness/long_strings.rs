//! Strings of all lengths, received and sent in pieces. What was written must be read unchanged, with every command and
//! for every way in which the stream is cut.

use std::collections::HashMap;

use rondache_protocol::resp::value::Value;
use rondache_test_kit::wire::{Wire, encode_request, text_of};

use super::victim::NodeUnderTest;

const ROUNDS: usize = 400;
const KEYS: [&str; 4] = ["{t}a", "{t}b", "{t}c", "{t}d"];

/// Lengths around those at which the storage format changes.
const BOUNDARY_LENGTHS: [usize; 18] = [
    0, 10, 300, 500, 2_000, 10_000, 16_383, 16_384, 16_385, 20_000, 50_000, 65_500, 65_536, 100_000, 131_072, 131_075,
    300_001, 1_048_576,
];

fn random_bytes(len: usize, rng: &mut fastrand::Rng) -> Vec<u8> {
    let begin = rng.u32(..);
    (0..len as u32).map(|at| (begin.wrapping_add(at).wrapping_mul(2_654_435_761) >> 24) as u8).collect()
}

/// Sends bytes in chunks. Some cuts are within a header or a line end.
fn send_in_random_chunks(wire: &mut Wire, mut bytes: &[u8], rng: &mut fastrand::Rng) {
    while !bytes.is_empty() {
        let len = [1, 7, 30, 1_000, 70_000, 1 << 20][rng.usize(..6)].min(bytes.len());
        wire.send_bytes(&bytes[..len]);
        bytes = &bytes[len..];
    }
}

fn read_bulk_reply(wire: &mut Wire) -> Option<Vec<u8>> {
    match wire.reply().expect("the node answers") {
        Value::Bulk(bytes) => Some(bytes.to_vec()),
        Value::Null => None,
        other => panic!("{other:?} is no string"),
    }
}

/// Returns random commands that write `key`, and the value that the key must have afterwards.
fn random_write_and_result(old: Option<&Vec<u8>>, key: &str, rng: &mut fastrand::Rng) -> (Vec<Vec<Vec<u8>>>, Vec<u8>) {
    let value = random_bytes(BOUNDARY_LENGTHS[rng.usize(..BOUNDARY_LENGTHS.len())], rng);
    let command = |words: &[&[u8]]| words.iter().map(|word| word.to_vec()).collect::<Vec<_>>();
    let key = key.as_bytes();
    let whole = |commands| (commands, value.clone());

    match rng.usize(..10) {
        0 => whole(vec![command(&[b"SET", key, &value, b"EX", b"1000"])]),
        1 => whole(vec![command(&[b"SETEX", key, b"1000", &value])]),
        2 => whole(vec![command(&[b"MSET", b"{t}other", b"x", key, &value])]),
        3 => whole(vec![command(&[b"MULTI"]), command(&[b"SET", key, &value]), command(&[b"EXEC"])]),
        4 => {
            let appended = [old.cloned().unwrap_or_default(), value.clone()].concat();
            (vec![command(&[b"APPEND", key, &value])], appended)
        }
        5 => {
            let mut changed = old.cloned().unwrap_or_default();
            changed.resize(changed.len().max(20_010), 0);
            changed[20_000..20_010].copy_from_slice(b"0123456789");
            (vec![command(&[b"SETRANGE", key, b"20000", b"0123456789"])], changed)
        }
        6 => whole(vec![
            command(&[b"SET", b"{t}source", &value]),
            command(&[b"COPY", b"{t}source", key, b"REPLACE"]),
            command(&[b"APPEND", b"{t}source", b"not in the copy"]),
        ]),
        _ => whole(vec![command(&[b"SET", key, &value])]),
    }
}

#[test]
fn strings_of_any_length_are_read_unchanged() {
    let victim = NodeUnderTest::start();
    let seed = fastrand::u64(..);
    eprintln!("seed {seed}");
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut wire = victim.connect();
    let mut held: HashMap<&str, Vec<u8>> = HashMap::new();

    for _ in 0..ROUNDS {
        let key = KEYS[rng.usize(..KEYS.len())];
        let (commands, value) = random_write_and_result(held.get(key), key, &mut rng);
        let len = value.len();
        held.insert(key, value);

        // Reads and writes in one pipeline: a long reply is sent after its value was replaced.
        let other = KEYS[rng.usize(..KEYS.len())];
        let mut pipeline: Vec<u8> = commands.iter().flat_map(|words| encode_request(words)).collect();
        pipeline.extend(encode_request(&["GET", other]));
        pipeline.extend(encode_request(&["SET", "{t}over", "short"]));
        pipeline.extend(encode_request(&["GETRANGE", key, "100", "-100"]));
        pipeline.extend(encode_request(&["STRLEN", key]));
        pipeline.extend(encode_request(&["MGET", key, "{t}over", other]));
        send_in_random_chunks(&mut wire, &pipeline, &mut rng);

        for words in &commands {
            let reply = wire.reply().expect("the node answers");
            assert!(!matches!(reply, Value::Error(_)), "{}: {}", words[0].escape_ascii(), text_of(&reply));
        }

        assert!(read_bulk_reply(&mut wire).as_ref() == held.get(other), "GET {other}");
        assert_eq!(wire.reply().map(|reply| text_of(&reply)).as_deref(), Some("OK"));
        let part = held[key].get(100..(len + 1).saturating_sub(100)).unwrap_or_default();
        assert!(read_bulk_reply(&mut wire).as_deref() == Some(part), "GETRANGE {key}");
        assert_eq!(wire.reply().map(|reply| text_of(&reply)), Some(len.to_string()));

        let Some(Value::Array(values)) = wire.reply() else { panic!("MGET gives an array") };
        for (value, wanted) in values.iter().zip([held.get(key), Some(&b"short".to_vec()), held.get(other)]) {
            let value = if let Value::Bulk(bytes) = value { Some(&bytes[..]) } else { None };
            assert!(value == wanted.map(Vec::as_slice), "MGET {key} {other}");
        }
    }
}

#[test]
fn long_reply_is_complete_after_its_key_was_overwritten_or_deleted() {
    let victim = NodeUnderTest::start();
    let mut slow = victim.connect();
    let mut writer = victim.connect();
    let value = random_bytes(8 << 20, &mut fastrand::Rng::with_seed(1));

    for then in ["SET big x", "DEL big", "SETRANGE big 0 0123456789", "APPEND big x"] {
        writer.query(&["SET".as_bytes(), b"big", &value]).expect("a reply");
        slow.send_bytes(&encode_request(&["GET", "big"]));

        // Wait for the reply's first byte without reading it, so that the key changes while the reply is being sent.
        let mut begin = [0; 1];
        slow.clone_stream().peek(&mut begin).expect("the reply begins");
        writer.query_text(then);
        assert!(read_bulk_reply(&mut slow).as_ref() == Some(&value), "after {then}");
    }
}
