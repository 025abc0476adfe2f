use std::collections::{HashMap, HashSet};

use proptest::prelude::*;

use super::*;

#[derive(Clone, Debug)]
enum Op {
    Insert { field: u8, value: Vec<u8>, keeps: bool },
    Remove(u8),
    SetDeadline(u8, u64),
    Persist(u8),
    TakeExpired(usize),
    Wait(u64),
}

type Model = HashMap<Vec<u8>, (Vec<u8>, Option<UnixTime>)>;

const fn at_ms(ms: u64) -> UnixTime {
    UnixTime::from_ms(ms)
}

fn field_name(number: u8) -> Vec<u8> {
    format!("field:{number}").into_bytes()
}

fn field_numbers() -> std::ops::Range<u8> {
    0..40
}

fn op() -> impl Strategy<Value = Op> {
    let value = prop_oneof![
        5 => proptest::collection::vec(any::<u8>(), 0..30),
        1 => proptest::collection::vec(any::<u8>(), 60..70),
    ];
    prop_oneof![
        8 => (field_numbers(), value, any::<bool>()).prop_map(|(field, value, keeps)| Op::Insert { field, value, keeps }),
        2 => field_numbers().prop_map(Op::Remove),
        3 => (field_numbers(), 0..200_u64).prop_map(|(field, after_ms)| Op::SetDeadline(field, after_ms)),
        1 => field_numbers().prop_map(Op::Persist),
        1 => (0..5_usize).prop_map(Op::TakeExpired),
        2 => (0..40_u64).prop_map(Op::Wait),
    ]
}

fn is_live(deadline: Option<UnixTime>, now: UnixTime) -> bool {
    deadline.is_none_or(|deadline| deadline > now)
}

fn insert_in_model(model: &mut Model, field: Vec<u8>, value: Vec<u8>, keeps: bool, now: UnixTime) -> bool {
    let former = model.get(&field).filter(|(_, deadline)| is_live(*deadline, now)).cloned();
    let deadline = former.as_ref().filter(|_| keeps).and_then(|(_, deadline)| *deadline);
    model.insert(field, (value, deadline));
    former.is_none()
}

fn take_expired_from_model(model: &mut Model, fields: &[ByteStr], now: UnixTime) {
    let mut last = UnixTime::ZERO;
    for field in fields {
        let (_, deadline) = model.remove(&field[..]).expect("only fields of the hash expire");
        let deadline = deadline.expect("only fields with a deadline expire");
        assert!(deadline <= now && deadline >= last);
        last = deadline;
    }
}

fn apply(op: Op, hash: &mut Hash, model: &mut Model, clock: &mut UnixTime, limits: &EncodingLimits) {
    let now = *clock;
    let live = |model: &Model, field: &[u8]| model.get(field).is_some_and(|(_, deadline)| is_live(*deadline, now));

    match op {
        Op::Insert { field, value, keeps } => {
            let is_new = if keeps {
                hash.insert_keeping_deadline(&field_name(field), &value, now, limits)
            } else {
                hash.insert(&field_name(field), &value, now, limits)
            };
            assert_eq!(is_new, insert_in_model(model, field_name(field), value, keeps, now));
        }
        Op::Remove(field) => {
            assert_eq!(hash.remove(&field_name(field), now), live(model, &field_name(field)));
            model.remove(&field_name(field));
        }
        Op::SetDeadline(field, after_ms) => {
            let exists = live(model, &field_name(field));
            assert_eq!(hash.set_deadline(&field_name(field), now + after_ms, now), exists);
            if let Some(entry) = model.get_mut(&field_name(field)).filter(|_| exists) {
                entry.1 = Some(now + after_ms);
            }
        }
        Op::Persist(field) => {
            let former = hash.persist(&field_name(field), now);
            if live(model, &field_name(field))
                && let Some((_, deadline)) = model.get_mut(&field_name(field))
            {
                assert_eq!(former, deadline.take().map_or(FieldDeadline::Unset, FieldDeadline::At));
            } else {
                assert_eq!(former, FieldDeadline::Missing);
            }
        }
        Op::TakeExpired(limit) => {
            let expired = model.values().filter(|(_, deadline)| !is_live(*deadline, now)).count();
            let fields = hash.take_expired(now, limit);
            assert_eq!(fields.len(), expired.min(limit));
            take_expired_from_model(model, &fields, now);
        }
        Op::Wait(ms) => *clock += ms,
    }
}

fn assert_matches_model(hash: &Hash, model: &Model, now: UnixTime, rng: &mut fastrand::Rng) {
    let live: HashMap<&[u8], &[u8]> = model
        .iter()
        .filter(|(_, (_, deadline))| is_live(*deadline, now))
        .map(|(field, (value, _))| (&field[..], &value[..]))
        .collect();

    assert_eq!(hash.iter(now).collect::<HashMap<_, _>>(), live);
    assert_eq!((hash.len(now), hash.len_including_expired()), (live.len(), model.len()));
    assert_eq!(hash.earliest_deadline(), model.values().filter_map(|(_, deadline)| *deadline).min());
    for (field, (value, deadline)) in model {
        let value = Some(&value[..]).filter(|_| is_live(*deadline, now));
        assert_eq!(hash.get(field, now), value);
    }

    let some: HashMap<_, _> = hash.random_distinct(rng, 4, now).into_iter().collect();
    assert_eq!(some.len(), live.len().min(4));
    let picked = some.into_iter().chain(hash.random(rng, now));
    picked.for_each(|(field, value)| assert_eq!(live.get(field), Some(&value)));
    assert_eq!(hash.random(rng, now).is_some(), !live.is_empty());
}

proptest! {
    #[test]
    fn any_sequence_of_edits_matches_a_map_with_deadlines(
        ops in proptest::collection::vec(op(), 0..250),
        max_entries in 0..50_usize,
        seed in any::<u64>(),
    ) {
        let limits = EncodingLimits { hash_max_listpack_entries: max_entries, ..EncodingLimits::default() };
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut hash = Hash::new();
        let mut model = Model::new();
        let mut now = at_ms(1000);

        for (step, op) in ops.into_iter().enumerate() {
            apply(op, &mut hash, &mut model, &mut now, &limits);
            if step % 10 == 0 {
                assert_matches_model(&hash, &model, now, &mut rng);
            }
        }
        assert_matches_model(&hash, &model, now, &mut rng);
    }
}

fn hash_with_fields(fields: usize) -> Hash {
    let mut hash = Hash::new();
    for number in 0..fields {
        hash.insert(format!("f{number}").as_bytes(), b"v", UnixTime::ZERO, &EncodingLimits::default());
    }
    hash
}

#[test]
fn too_many_or_too_long_fields_make_a_table() {
    assert_eq!(hash_with_fields(512).encoding(), "listpack");
    assert_eq!(hash_with_fields(513).encoding(), "hashtable");
    let mut hash = hash_with_fields(1);
    hash.insert(b"f0", &[b'v'; 64], UnixTime::ZERO, &EncodingLimits::default());
    assert_eq!(hash.encoding(), "listpack");
    hash.insert(b"f0", &[b'v'; 65], UnixTime::ZERO, &EncodingLimits::default());
    assert_eq!(hash.encoding(), "hashtable");
    assert_eq!(hash.get(b"f0", UnixTime::ZERO).map(<[u8]>::len), Some(65));
}

#[test]
fn a_field_is_hidden_from_the_millisecond_of_its_deadline_on() {
    let mut hash = hash_with_fields(2);
    assert!(hash.set_deadline(b"f0", at_ms(100), UnixTime::ZERO));
    assert_eq!(hash.get(b"f0", at_ms(99)), Some(&b"v"[..]));
    assert_eq!(hash.get(b"f0", at_ms(100)), None);
    assert_eq!((hash.len(at_ms(100)), hash.len_including_expired()), (1, 2));
    assert_eq!(hash.take_expired(at_ms(100), 10), [ByteStr::new(b"f0")]);
    assert_eq!((hash.len_including_expired(), hash.deadline_count()), (1, 0));
}

#[test]
fn a_scan_skips_expired_fields_and_finds_all_others() {
    let mut hash = hash_with_fields(1000);
    for number in (0..1000).step_by(2) {
        hash.set_deadline(format!("f{number}").as_bytes(), at_ms(50), UnixTime::ZERO);
    }

    let mut cursor = 0;
    let mut seen = HashSet::new();
    loop {
        cursor = hash.scan(cursor, 10, at_ms(50), |field, _| {
            seen.insert(field.to_vec());
        });
        if cursor == 0 {
            break;
        }
    }

    assert_eq!(seen.len(), 500);
}

#[test]
fn a_copy_built_from_the_iterator_is_equal() {
    let mut hash = hash_with_fields(20);
    hash.set_deadline(b"f3", at_ms(500), UnixTime::ZERO);
    let mut copy = Hash::new();
    for (field, value, deadline) in hash.iter_with_deadlines() {
        copy.insert(field, value, UnixTime::ZERO, &EncodingLimits::default());
        if let Some(deadline) = deadline {
            copy.set_deadline(field, deadline, UnixTime::ZERO);
        }
    }
    assert_eq!(copy, hash);
    copy.persist(b"f3", UnixTime::ZERO);
    assert_ne!(copy, hash);
}

proptest! {
    #[test]
    fn packed_hash_that_acts_as_a_table_has_its_order_and_cursors(
        edits in proptest::collection::vec((field_numbers(), proptest::option::weighted(0.8, 0..400_usize)), 0..80),
        cursor in 0..40_u64,
        count in 0..12_usize,
    ) {
        let limits = EncodingLimits { hash_max_listpack_entries: 0, ..EncodingLimits::default() };
        let mut hashes = [Hash::new(), Hash::new()];
        hashes[1].become_table();

        for (field, len) in edits {
            let [packed, table] = hashes.each_mut().map(|hash| {
                let result = match len {
                    Some(len) => hash.insert(&field_name(field), &vec![field; len], UnixTime::ZERO, &limits),
                    None => hash.remove(&field_name(field), UnixTime::ZERO),
                };
                let mut page = Vec::new();
                (result, hash.scan(cursor, count, UnixTime::ZERO, |field, _| page.push(field.to_vec())), page)
            });

            prop_assert_eq!(packed, table);
            prop_assert!(hashes[0].iter(UnixTime::ZERO).eq(hashes[1].iter(UnixTime::ZERO)));
        }
    }
}
