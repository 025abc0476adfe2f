use proptest::prelude::*;

use super::*;
use crate::{
    object::CollectionType,
    types::{
        hash::{FieldDeadline, Hash},
        item::Item,
        limits::ChunkLimit,
        list::List,
        set::Set,
        stream::{Entry, Id, Stream},
        zset::ZSet,
    },
};

const NOW: UnixTime = UnixTime::from_ms(1_700_000_000_000);

fn decode_hex(hex: &str) -> Vec<u8> {
    let digit = |byte: u8| (byte as char).to_digit(16).unwrap() as u8;
    hex.as_bytes().chunks(2).map(|pair| digit(pair[0]) << 4 | digit(pair[1])).collect()
}

fn restore_with_defaults(payload: &[u8]) -> Result<RestoredValue<'static>, RestoreError> {
    restore(payload, &EncodingLimits::default(), RestoreChecks::ALL)
}

/// The payload with a valid footer.
fn with_footer(body: &[u8]) -> Vec<u8> {
    let mut payload = body.to_vec();
    payload.extend_from_slice(&VERSION.to_le_bytes());
    payload.extend_from_slice(&crc64::checksum(&payload).to_le_bytes());
    payload
}

fn dump_payload(restored: &RestoredValue<'_>) -> Vec<u8> {
    dump(restored.as_value(), NOW).unwrap()
}

fn list(elements: &[&[u8]]) -> RestoredValue<'static> {
    let mut list = List::new();
    elements.iter().for_each(|element| list.push_back(element, &EncodingLimits::default()));
    RestoredValue::Object(list.into_object())
}

fn set(members: &[&[u8]]) -> RestoredValue<'static> {
    let mut set = Set::new();
    for member in members {
        set.add(member, &EncodingLimits::default());
    }
    RestoredValue::Object(set.into_object())
}

fn hash(pairs: &[(&[u8], &[u8])]) -> RestoredValue<'static> {
    let mut hash = Hash::default();
    for (field, value) in pairs {
        hash.insert(field, value, NOW, &EncodingLimits::default());
    }
    RestoredValue::Object(hash.into_object())
}

fn zset(pairs: &[(&[u8], f64)]) -> RestoredValue<'static> {
    let mut zset = ZSet::new();
    for (member, score) in pairs {
        zset.insert(member, *score, &EncodingLimits::default());
    }
    RestoredValue::Object(zset.into_object())
}

/// Asserts that a payload of Valkey 9.1 is decoded to `wanted`, and that encoding `wanted` gives a payload that is
/// decoded to the same value.
fn assert_decodes_and_round_trips(hex: &str, wanted: RestoredValue<'_>) {
    let restored = restore_with_defaults(&decode_hex(hex));
    assert_eq!(restored.as_ref(), Ok(&wanted), "{hex}");
    assert_eq!(restore_with_defaults(&dump_payload(&wanted)), Ok(wanted));
}

#[test]
fn strings_of_valkey_are_decoded_in_all_encodings() {
    let text = |bytes: &[u8]| RestoredValue::String(bytes.to_vec().into());
    assert_decodes_and_round_trips("000568656c6c6f5000ac5816e7fb6647fe", text(b"hello"));
    assert_decodes_and_round_trips("00c09c5000305d6a26f8ffb910", text(b"-100"));
    assert_decodes_and_round_trips("00c1d08a50001a5679883daa3ae4", text(b"-30000"));
    assert_decodes_and_round_trips("00c2006cca885000fad5672ce14f1d93", text(b"-2000000000"));
    assert_decodes_and_round_trips(
        "0013393232333337323033363835343737353830375000f54fb7051fba38d6",
        text(b"9223372036854775807"),
    );
    assert_decodes_and_round_trips(
        "00c313414008616263646566676861e0ff07e124070167685000b90234d46061fae5",
        text(&b"abcdefgh".repeat(40)),
    );
    assert_decodes_and_round_trips(
        "00c31243e8016161e0ff00e0ff00e0ff00e0c300016161500049e8db4acad3f9c8",
        text(&[b'a'; 1000]),
    );
}

#[test]
fn lists_of_valkey_are_decoded_in_all_encodings() {
    assert_decodes_and_round_trips(
        "12030213130000000400816102816202c12c02dffb02ff021f1f0000000400f270110104f3c0ab76ff05f400f2052a0100000009d06002ff02c31840b708b70000000200e06478e05a000366e04679e03c000148ff500079d37baf06f8c9c4",
        list(&[b"a", b"b", b"300", b"-5", b"70000", b"-9000000", b"5000000000", b"-4000", &[b'x'; 100], &[b'y'; 70]]),
    );

    let elements: Vec<String> = (0..12).map(|index| format!("elem{index}")).collect();
    let elements: Vec<&[u8]> = elements.iter().map(String::as_bytes).collect();
    assert_decodes_and_round_trips(
        "120302c31c230c23000000040085656c656d300660060031800600328006023306ff02c31c230c23000000040085656c656d340660060035800600368006023706ff02c320250c25000000040085656c656d3806600602390686400d023130078007023107ff500093b0e608e0a0a6d9",
        list(&elements),
    );

    assert_decodes_and_round_trips(
        "120201c3406f6328017878e0ff00e0ff00e0ff00e0ff00e0ff00e0ff00e0ff00e0ff00e0ff00e0ff00e0ff00e0ff00e0ff00e0ff00e0ff00e0ff00e0ff00e0ff00e0ff00e0ff00e0ff00e0ff00e0ff00e0ff00e0ff00e0ff00e0ff00e0ff00e0ff00e0ff00e0ff00e0ff00e0ff00e0ff00e00b00017878020a0a0000000100817302ff5000b00c71bad14f3375",
        list(&[&[b'x'; 9000], b"s"]),
    );
}

#[test]
fn sets_of_valkey_are_decoded_in_all_encodings() {
    assert_decodes_and_round_trips("0b0e0200000003000000fdff0100020050001e9d47482255a58b", set(&[b"1", b"2", b"-3"]));
    assert_decodes_and_round_trips("0b100400000002000000ffffffff701101005000759b0ff4207b9e42", set(&[b"70000", b"-1"]));
    assert_decodes_and_round_trips(
        "0b180800000002000000010000000000000000f2052a0100000050009bdf6bfb7955d208",
        set(&[b"5000000000", b"1"]),
    );
    assert_decodes_and_round_trips("02030161c001026262500033a8684e2eac2515", set(&[b"a", b"1", b"bb"]));
    assert_decodes_and_round_trips("02030161c001026262500033a8684e2eac2515", set(&[b"a", b"1", b"bb"]));
}

#[test]
fn hashes_of_valkey_are_decoded_in_all_encodings() {
    assert_decodes_and_round_trips(
        "101111000000040081660281760201010201ff5000d5673b86c059986f",
        hash(&[(b"f", b"v"), (b"1", b"2")]),
    );
    assert_decodes_and_round_trips(
        "04010166c3094046017676e0390001767650003d31339b9ca01368",
        hash(&[(b"f", &[b'v'; 70])]),
    );
}

#[test]
fn deadlines_of_fields_are_kept() {
    let payload = "16020161c00100d8c32cbb0300000162c002ffffffffffffffff50005f5f2bc0a7e3b8d3";
    let Ok(RestoredValue::Object(Object::Hash(hash))) = restore_with_defaults(&decode_hex(payload)) else {
        panic!("not a hash")
    };
    assert_eq!(hash.deadline(b"a", NOW), FieldDeadline::At(UnixTime::from_ms(4_102_444_800_000)));
    assert_eq!(hash.deadline(b"b", NOW), FieldDeadline::Unset);
    let again = dump(Value::Object(&hash.clone().into_object()), NOW).unwrap();
    let Ok(RestoredValue::Object(Object::Hash(again))) = restore_with_defaults(&again) else { panic!("not a hash") };
    assert_eq!(again.deadline(b"a", NOW), FieldDeadline::At(UnixTime::from_ms(4_102_444_800_000)));
    assert_eq!(dump(Value::Object(&hash.into_object()), UnixTime::MAX).map(|payload| payload[0]), Some(kind::HASH));
}

#[test]
fn sorted_sets_of_valkey_are_decoded_in_all_encodings() {
    assert_decodes_and_round_trips(
        "111d1d0000000600816202842d696e660581610283312e35048163020301ff5000e65a0c1e53b49bc5",
        zset(&[(b"a", 1.5), (b"b", f64::NEG_INFINITY), (b"c", 3.0)]),
    );
    assert_decodes_and_round_trips(
        "05020161000000000000f83fc3094046016262e03900016262000000000000f0ff5000af7bd1fd9de54879",
        zset(&[(b"a", 1.5), (&[b'b'; 70], f64::NEG_INFINITY)]),
    );
}

/// A payload of Valkey 9.1 with removed entries, two consumer groups and three consumers.
const STREAM_PAYLOAD_HEX: &str = "15011000000000000000010000000000000001c34082408912890000002900040101010201816102816202002009000020010a0101847465787405050103600d08f290eefe0481780205200d130401dfff020301856f7468657206f400f2052a0120480d098163028164028165028166020a204705f4ff67e5cf8b201a07090201c12c028179203d2015010068a0152045030401817a201500ff04810000018bcfe56801000101010205020167810000018bcfe568000381ffffffffffffffff0300000000000000010000000000000001b1b30685a20100000100000000000000050000000000000000b1b30685a2010000010000018bcfe568000000000000000003b1b30685a2010000010303616e6eb1b30685a2010000b1b30685a201000002000000000000000100000000000000010000000000000005000000000000000003626f62b1b30685a2010000b1b30685a2010000010000018bcfe56800000000000000000304636c656fb1b30685a2010000ffffffffffffffff000469646c65810000018bcfe568010081ffffffffffffffff00005000dca8fcfa333cb09a";

fn restore_stream(payload: &[u8]) -> Stream {
    let Ok(RestoredValue::Object(Object::Stream(stream))) = restore_with_defaults(payload) else {
        panic!("not a stream")
    };
    *stream
}

/// The entries, one a line.
fn entry_lines(stream: &Stream) -> Vec<String> {
    let text = |item: Item<'_>| String::from_utf8(item.to_vec()).unwrap();
    let line = |entry: Entry<'_>| {
        entry
            .pairs()
            .fold(entry.id.to_string(), |line, (field, value)| format!("{line} {}={}", text(field), text(value)))
    };
    stream.log.iter().map(line).collect()
}

#[test]
fn streams_of_valkey_are_decoded_with_their_groups() {
    let stream = restore_stream(&decode_hex(STREAM_PAYLOAD_HEX));
    let entries =
        ["1-1 a=1 b=text", "5-0 other=5000000000 c=d e=f", "1700000000000-3 a=300 b=y", "1700000000001-0 a=4 b=z"];
    assert_eq!(entry_lines(&stream), entries);

    let log = &stream.log;
    assert_eq!((log.added, log.max_removed_id, log.last_id.ms), (5, Id { ms: 1, seq: 2 }, 1_700_000_000_001));

    let group = stream.group(b"g").unwrap();
    assert_eq!((group.last_id, group.entries_read), (Id { ms: 1_700_000_000_000, seq: 3 }, None));
    let consumers: Vec<_> = group.consumers().map(|one| (one.name(), one.pending_len(), one.active_at)).collect();
    let active_at = Some(UnixTime::from_ms(1_797_528_138_673));
    assert_eq!(consumers, [(&b"ann"[..], 2, active_at), (b"bob", 1, active_at), (b"cleo", 0, None)]);

    let owner = group.pending(Id { ms: 5, seq: 0 }).and_then(|pending| group.consumer(pending.consumer));
    assert_eq!(owner.map(|owner| owner.name()), Some(&b"ann"[..]));
    assert_eq!(stream.group(b"idle").unwrap().last_id, log.last_id);
}

#[test]
fn stream_whose_node_has_only_removed_entries_is_decoded() {
    let payload = "15011000000000000000010000000000000000c327330e33000000140000010301010181660240080000200103817602046013e0000a0002a00a0101ff00030000000300030050001e374f8c6528340d";
    let stream = restore_stream(&decode_hex(payload));
    assert_eq!((stream.log.len(), stream.log.last_id, stream.log.added), (0, Id { ms: 3, seq: 0 }, 3));
}

#[test]
fn streams_of_earlier_versions_get_the_missing_counters() {
    // The entry 7-0 with f=v, a group that has read it, and a consumer that was seen at 9 ms.
    let id = [0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0, 0];
    let listpack = b"\x1d\0\0\0\x0a\0\x01\x01\0\x01\x01\x01\x81f\x02\0\x01\x02\x01\0\x01\0\x01\x81v\x02\x04\x01\xff";
    let nodes = [&b"\x01\x10"[..], &id, b"\x1d", listpack, b"\x01\x07\0"].concat();
    let time = [9, 0, 0, 0, 0, 0, 0, 0];
    let consumer = [&b"\x01"[..], &id, &time, b"\x01\x01\x01c", &time, b"\x01", &id].concat();
    let first = with_footer(&[&b"\x0f"[..], &nodes, b"\x01\x01g\x07\0", &consumer].concat());
    let second = with_footer(&[&b"\x13"[..], &nodes, b"\x07\0\0\0\x05\x01\x01g\x07\0\x04", &consumer].concat());

    for (payload, added, entries_read) in [(first, 1, 1), (second, 5, 4)] {
        let stream = restore_stream(&payload);
        let group = stream.group(b"g").unwrap();
        assert_eq!(entry_lines(&stream), ["7-0 f=v"]);
        assert_eq!((stream.log.added, group.entries_read), (added, Some(entries_read)));
        assert!(
            group
                .consumers()
                .all(|consumer| (consumer.pending_len(), consumer.active_at) == (1, Some(UnixTime::from_ms(9))))
        );
    }
}

#[test]
fn dump_of_a_restored_stream_stays_in_proportion_to_its_payload_and_memory() {
    let dump_of = |stream: &Stream| dump(Value::Object(&stream.clone().into_object()), NOW).unwrap();
    let one_node = ChunkLimit { max_bytes: usize::MAX, max_count: usize::MAX };
    for (name_len, value_len) in [(1000, 1), (1100, 1), (20_000, 1), (20_000, 500)] {
        let name = vec![b'f'; name_len];
        let value = vec![b'v'; value_len];
        let mut crafted = Stream::default();
        for ms in 1..=2000 {
            crafted.log.append(Id { ms, seq: 0 }, std::iter::once((&name[..], &value[..])), one_node);
        }

        let payload = dump_of(&crafted);
        let mut restored = restore_stream(&payload);
        assert!(restored == crafted);
        assert!(dump_of(&restored).len() < 3 * payload.len(), "{name_len} {value_len}");

        for ms in (1..=2000).filter(|ms| ms % 40 != 0) {
            assert!(restored.log.remove(Id { ms, seq: 0 }));
        }
        assert!(dump_of(&restored).len() < 12 * restored.log.memory_usage(), "{name_len} {value_len}");
    }
}

#[test]
fn encoded_stream_is_decoded_unchanged() {
    let mut before = restore_stream(&decode_hex(STREAM_PAYLOAD_HEX));
    let limit = EncodingLimits::default().stream_node_limit();
    let long = vec![b'x'; 70_000];
    for ms in 1_700_000_000_002..1_700_000_000_300_u64 {
        let value = if ms % 100 == 0 { &long[..] } else { b"4097" };
        let pairs: [(&[u8], &[u8]); 2] = [(b"a", value), (b"b", b"-129")];
        // Give every seventh entry other fields than its neighbours.
        let count = if ms % 7 == 0 { 1 } else { 2 };
        before.log.append(Id { ms, seq: ms % 3 }, pairs[..count].iter().copied(), limit);
    }
    let payload = dump(Value::Object(&before.clone().into_object()), NOW).unwrap();
    assert!(restore_stream(&payload) == before);
}

#[test]
fn encodings_of_earlier_versions_are_decoded() {
    // A ziplist of "ab", 5, -3, 1000, 70000 and 2^40.
    let entries: &[&[u8]] = &[
        b"\x00\x02ab",
        b"\x04\xf6",
        b"\x02\xfe\xfd",
        b"\x03\xc0\xe8\x03",
        b"\x04\xf0\x70\x11\x01",
        b"\x05\xe0\0\0\0\0\0\x01\0\0",
    ];

    let body = entries.concat();
    let mut packed = (body.len() as u32 + 11).to_le_bytes().to_vec();
    packed.extend_from_slice(&(body.len() as u32).to_le_bytes());
    packed.extend_from_slice(&(entries.len() as u16).to_le_bytes());
    packed.extend_from_slice(&body);
    packed.push(0xff);
    let wrapped = |kind: u8| with_footer(&[&[kind, packed.len() as u8], packed.as_slice()].concat());

    let elements: [&[u8]; 6] = [b"ab", b"5", b"-3", b"1000", b"70000", b"1099511627776"];
    assert_eq!(restore_with_defaults(&wrapped(kind::LIST_ZIPLIST)), Ok(list(&elements)));
    let nodes = with_footer(&[&[kind::LIST_OF_ZIPLISTS, 1, packed.len() as u8], packed.as_slice()].concat());
    assert_eq!(restore_with_defaults(&nodes), Ok(list(&elements)));

    let pairs: [(&[u8], &[u8]); 3] = [(b"ab", b"5"), (b"-3", b"1000"), (b"70000", b"1099511627776")];
    assert_eq!(restore_with_defaults(&wrapped(kind::HASH_ZIPLIST)), Ok(hash(&pairs)));

    let scored: [(&[u8], f64); 3] = [(b"ab", 5.0), (b"-3", 1000.0), (b"70000", 1_099_511_627_776.0)];
    assert_eq!(restore_with_defaults(&wrapped(kind::ZSET_ZIPLIST)), Ok(zset(&scored)));
    assert_eq!(
        restore_with_defaults(&with_footer(b"\x03\x02\x01a\xff\x01b\x031.5")),
        Ok(zset(&[(b"a", f64::NEG_INFINITY), (b"b", 1.5)]))
    );
}

#[test]
fn footer_and_value_have_different_errors() {
    let good = with_footer(b"\x00\x02ab");
    assert_eq!(restore_with_defaults(&good), Ok(RestoredValue::String(b"ab".to_vec().into())));

    for at in 0..good.len() {
        let mut bad = good.clone();
        bad[at] ^= 1;
        assert_eq!(restore_with_defaults(&bad), Err(RestoreError::Footer), "byte {at}");
    }

    assert_eq!(restore_with_defaults(b"short"), Err(RestoreError::Footer));
    assert_eq!(restore_with_defaults(&with_footer(b"")), Err(RestoreError::Format));
    assert_eq!(
        restore_with_defaults(&with_footer(b"\x00\x02abc")),
        Err(RestoreError::Format),
        "bytes behind the value"
    );
}

#[test]
fn impossible_values_are_malformed() {
    let bodies: [&[u8]; 11] = [
        b"\x02\x00",                                                           // an empty set
        b"\x02\x02\x01a\x01a",                                                 // a member twice
        b"\x04\x02\x01a\x01b\x01a\x01c",                                       // a field twice
        b"\x05\x01\x01a\0\0\0\0\0\0\xf8\x7f",                                  // a score that is no number
        b"\x12\x01\x03\x01a",                                                  // an unknown form of node
        b"\x0f\x01",                 // a stream without the node that it announces
        b"\x0f\x00\x01\x05\x00\x00", // a stream without the entry that it announces
        b"\x0f\x00\x00\x05\x00\x02\x01g\x00\x00\x00\x00\x01g\x00\x00\x00\x00", // a consumer group twice
        b"\x00\x81\xff\xff\xff\xff\xff\xff\xff\xff", // a string beyond memory
        b"\x01\x80\xff\xff\xff\xff", // a list of four thousand million elements
        b"\x00\xc3\x01\x81\x00\x00\x7f\xff\xff\xff\xff\xff\x00", // a byte that expands to all memory
    ];
    for body in bodies {
        assert_eq!(restore_with_defaults(&with_footer(body)), Err(RestoreError::Format), "{}", body.escape_ascii());
    }
}

fn arbitrary_element() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        any::<i64>().prop_map(|number| number.to_string().into_bytes()),
        (-70_000_i64..70_000).prop_map(|number| number.to_string().into_bytes()),
        prop::collection::vec(any::<u8>(), 0..80),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn encoded_value_is_decoded_unchanged(
        string in prop::collection::vec(any::<u8>(), 0..20_000),
        texts in prop::collection::vec(arbitrary_element(), 1..300),
        scores in prop::collection::vec(any::<f64>().prop_filter("a number", |score| !score.is_nan()), 300),
    ) {
        let refs: Vec<&[u8]> = texts.iter().map(Vec::as_slice).collect();
        let pairs: Vec<_> = refs.iter().map(|text| (*text, *text)).collect();
        let scored: Vec<_> = refs.iter().copied().zip(scores).collect();
        for value in [RestoredValue::String(string.into()), list(&refs), set(&refs), hash(&pairs), zset(&scored)] {
            prop_assert_eq!(restore_with_defaults(&dump_payload(&value)), Ok(value));
        }
    }

    #[test]
    fn no_body_causes_a_panic(kind in 0_u8..24, body in prop::collection::vec(any::<u8>(), 0..200)) {
        let mut whole = vec![kind];
        whole.extend_from_slice(&body);
        let _ = restore_with_defaults(&with_footer(&whole));
    }

    #[test]
    fn no_corruption_of_a_packed_value_causes_a_panic(
        which in 0_usize..6, at: prop::sample::Index, byte: u8,
    ) {
        let payloads = [
            "12030213130000000400816102816202c12c02dffb02ff021f1f0000000400f270110104f3c0ab76ff05f400f2052a0100000009d06002ff02c31840b708b70000000200e06478e05a000366e04679e03c000148ff500079d37baf06f8c9c4",
            "120302c31c230c23000000040085656c656d300660060031800600328006023306ff02c31c230c23000000040085656c656d340660060035800600368006023706ff02c320250c25000000040085656c656d3806600602390686400d023130078007023107ff500093b0e608e0a0a6d9",
            "111d1d0000000600816202842d696e660581610283312e35048163020301ff5000e65a0c1e53b49bc5",
            "16020161c00100d8c32cbb0300000162c002ffffffffffffffff50005f5f2bc0a7e3b8d3",
            "0b100400000002000000ffffffff701101005000759b0ff4207b9e42",
            STREAM_PAYLOAD_HEX,
        ];

        let mut body = decode_hex(payloads[which]);
        body.truncate(body.len() - 10);
        let at = at.index(body.len());
        body[at] = byte;
        let _ = restore_with_defaults(&with_footer(&body));
    }
}

#[test]
fn relaxed_check_accepts_the_old_types_of_a_later_version() {
    let of_later = |body: &[u8], version| {
        let mut payload = body.to_vec();
        append_footer(&mut payload, VERSION_REDIS_MAX + 1);
        restore(&payload, &EncodingLimits::default(), RestoreChecks { version, ..RestoreChecks::ALL })
    };
    assert_eq!(of_later(b"\0\x01v", true), Err(RestoreError::Footer));
    assert_eq!(of_later(b"\0\x01v", false), Ok(RestoredValue::String(b"v".to_vec().into())));
    assert_eq!(of_later(&[kind::HASH_DEADLINES, 0], false), Err(RestoreError::Footer));
}

#[test]
fn only_a_sound_payload_of_a_later_version_gets_a_known_one() {
    let of_version = |version| {
        let mut payload = b"\0\x01v".to_vec();
        append_footer(&mut payload, version);
        payload
    };
    for known in [VERSION_REDIS_MAX, 80] {
        assert_eq!(relabel_unknown_version(&of_version(known)), None);
        assert_eq!(relabel_unknown_version(&of_version(known + 1)), Some(of_version(known)));
        assert_eq!(relabel_unknown_version(&of_version(known + 1)[2..]), None);
    }
}

#[test]
fn stream_of_redis_8_8_keeps_the_entries_that_were_released() {
    let body = "1b01100000000000000001000000000000000128280000000f00020100010101816102000102010001000181620204010201000101018162020401ff\
                0201020101000002010167010202020000000000000001000000000000000100000000000000000100000000000000010000000000000002\
                8d5626b3a2010000010101638d5626b3a20100008d5626b3a201000001000000000000000100000000000000020100000000000000010000\
                00000000000140644064000000";
    let stream = restore_stream(&with_footer(&decode_hex(body)));
    let (_, group) = stream.groups().next().unwrap();
    let pending: Vec<_> = group.consumers().map(|consumer| (consumer.name(), consumer.pending_len())).collect();
    assert_eq!(pending, [(&b""[..], 1), (b"c", 1)]);
}
