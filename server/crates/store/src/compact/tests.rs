//! Tests of compaction on a real store, in virtual time.

use std::{borrow::Cow, cell::Cell};

use rondache_protocol::time::UnixTime;

use super::*;
use crate::{
    keyspace::{CommandContext, Keyspace, Ttl},
    observer::{EventClass, NoObserver},
    rdb::{Format, file::RecordBuffer},
    types::{hash::Hash, limits::EncodingLimits},
};

const TASK: CompactionTask =
    CompactionTask { strings: CompressionScope::All, defragments: false, limit_bytes: 256 << 20 };

fn keyspace(store: &Store) -> Keyspace<'_> {
    Keyspace::new(store, &NoObserver, CommandContext { touch: true, ..CommandContext::background_at(UnixTime::ZERO) })
}

fn with_key<R>(
    ks: &mut Keyspace<'_>,
    name: &str,
    work: impl FnOnce(&mut Keyspace<'_>, &crate::key::Key<'_>) -> R,
) -> R {
    let key = ks.key(name.as_bytes());
    ks.hold_shard(key.shard());
    let result = work(ks, &key);
    ks.release();
    result
}

fn get(ks: &mut Keyspace<'_>, name: &str) -> Vec<u8> {
    with_key(ks, name, |ks, key| ks.read_bytes(key).unwrap().expect("the key exists").into_owned())
}

fn is_compressed(ks: &mut Keyspace<'_>, name: &str) -> bool {
    with_key(ks, name, |ks, key| ks.peek(key).expect("the key exists").is_compressed())
}

/// A record of about 500 bytes. Those of one `kind` have the same field names, which look random.
fn record(kind: u64, number: usize) -> Vec<u8> {
    let mut names = fastrand::Rng::with_seed(kind);
    let mut values = fastrand::Rng::with_seed(number as u64);
    let field = |_| format!("\"{}\":{},", String::from_iter((0..24).map(|_| names.alphanumeric())), values.u16(..));
    String::from_iter((0..15).map(field)).into_bytes()
}

fn incompressible_bytes(number: usize) -> Vec<u8> {
    let mut rng = fastrand::Rng::with_seed(number as u64);
    (0..500).map(|_| rng.u8(..)).collect()
}

fn fill(store: &Store, numbers: Range<usize>, pair: impl Fn(usize) -> (String, Vec<u8>)) {
    let mut ks = keyspace(store);
    for (name, value) in numbers.map(pair) {
        with_key(&mut ks, &name, |ks, key| ks.put_string(key, &value, Ttl::Clear));
    }
}

fn user_key_and_value(number: usize) -> (String, Vec<u8>) {
    (format!("user:{number}"), record(1, number))
}

/// Does all of the compactor's work, once for each second of virtual time in `seconds`. Defragmentation gets one round.
fn run_compaction_rounds(compactor: &mut Compactor<'_>, task: CompactionTask, seconds: Range<u64>) {
    for second in seconds {
        compactor.assign(task, BootTime::from_ms(second * 1000));
        while compactor.has_strings_to_compress() {
            while compactor.compress_written() || compactor.walk() {}
        }
        (0..ADDRESS_STRIPES).for_each(|_| while compactor.walk() {});
        compactor.decompress_hot_strings(u64::MAX);
    }
}

/// Fills the store with 3,000 users, and compresses them.
fn compactor_of_users(store: &Store, task: CompactionTask) -> Compactor<'_> {
    let mut compactor = Compactor::new(store, &NoDefragHints);
    fill(store, 0..3000, user_key_and_value);
    run_compaction_rounds(&mut compactor, task, 0..1);
    compactor.take_work();
    compactor
}

fn compression_ratio(store: &Store) -> f64 {
    store.savings().plain_bytes as f64 / store.savings().stored_bytes as f64
}

#[test]
fn strings_shrink_and_are_read_as_before() {
    let store = Store::new(1);
    let page = |number| (format!("page:{number}"), (0..100).flat_map(|part| record(2, number + part)).collect());
    fill(&store, 0..4000, user_key_and_value);
    fill(&store, 0..200, page);

    let mut ks = keyspace(&store);
    let usage =
        |ks: &mut Keyspace<'_>| with_key(ks, "user:7", |ks, key| ks.peek(key).unwrap().uncompressed_memory_usage());
    let before = usage(&mut ks);

    run_compaction_rounds(&mut Compactor::new(&store, &NoDefragHints), TASK, 0..3);
    assert_eq!((store.savings().values, store.savings().dictionaries), (4200, 2));
    assert!(compression_ratio(&store) > 4.0, "{}", compression_ratio(&store));
    assert!(
        (0..4000).map(user_key_and_value).chain((0..200).map(page)).all(|(name, value)| get(&mut ks, &name) == value)
    );
    assert_eq!(usage(&mut ks), before);

    drop(ks.flush(Some(0), &mut crate::slots::SlotMask::all()));
    assert_eq!(store.savings(), Savings::default());
}

#[test]
fn each_way_to_write_costs_the_compactor_one_visit() {
    let store = Store::new(1);
    let mut compactor = compactor_of_users(&store, TASK);
    let mut ks = keyspace(&store);
    let value = record(1, 0);

    fill(&store, 2900..3100, user_key_and_value);
    fill(&store, 2900..3100, user_key_and_value);
    fill(&store, 0..100, |number| (format!("short:{number}"), b"1".to_vec()));
    with_key(&mut ks, "user:restored", |ks, key| {
        ks.put_object(key, Object::Hash(session_key_and_hash(1).1), Ttl::Clear)
    });
    with_key(&mut ks, "user:edited", |ks, key| {
        ks.collection_or_insert::<Hash>(key).unwrap().insert(
            b"field",
            &value,
            UnixTime::ZERO,
            &EncodingLimits::default(),
        );
        ks.notify_change(key, EventClass::HASH, "hset");
    });
    // So many keys divide the table of a whole database.
    ks.select_db(8);
    for (name, value) in (0..3000).map(user_key_and_value) {
        with_key(&mut ks, &name, |ks, key| ks.put_string(key, &value, Ttl::Clear));
    }
    assert!(store.compression_backlog_bytes() > 1_000_000);

    run_compaction_rounds(&mut compactor, TASK, 1..5);
    assert_eq!(compactor.take_work().visited, 200 + 2 + 3000);
    assert_eq!(store.savings().values, 3100 + 2 + 3000);
    assert_eq!(store.compression_backlog_bytes(), 0);
}

#[test]
fn walk_finds_the_strings_that_the_queue_has_missed() {
    let store = Store::new(1);
    let task = CompactionTask { limit_bytes: 32 << 20, ..TASK };
    let mut compactor = compactor_of_users(&store, task);

    fill(&store, 3000..12_000, user_key_and_value);
    run_compaction_rounds(&mut compactor, task, 1..2);
    assert!(compactor.take_work().passes > 0, "the queue has overflowed");
    assert_eq!(store.savings().values, 12_000);

    for strings in [CompressionScope::None, CompressionScope::OfReplicas] {
        compactor.assign(CompactionTask { strings, ..task }, BootTime::from_ms(2000));
        fill(&store, 0..10, user_key_and_value);
        run_compaction_rounds(&mut compactor, CompactionTask { strings, ..task }, 2..3);
        assert_eq!(store.savings().values, 11_990);
        run_compaction_rounds(&mut compactor, task, 2..3);
        assert_eq!(store.savings().values, 12_000);
    }
}

#[test]
fn few_long_strings_get_a_dictionary_before_they_fill_the_node() {
    let store = Store::new(1);
    let task = CompactionTask { limit_bytes: 32 << 20, ..TASK };
    let mut compactor = compactor_of_users(&store, task);

    fill(&store, 0..20, |number| (format!("page:{number}"), record(2, number).repeat(400)));
    run_compaction_rounds(&mut compactor, task, 1..2);
    assert_eq!(store.savings().values, 3020);
}

#[test]
fn string_that_is_changed_in_place_stays_plain_until_it_is_replaced() {
    let store = Store::new(1);
    let mut compactor = Compactor::new(&store, &NoDefragHints);
    let mut ks = keyspace(&store);
    fill(&store, 0..3000, user_key_and_value);
    run_compaction_rounds(&mut compactor, TASK, 0..2);

    with_key(&mut ks, "user:1", |ks, key| ks.resize_string(key, 600).unwrap());
    with_key(&mut ks, "user:2", |ks, key| ks.string_bytes_mut(key).unwrap().unwrap()[0] = b'x');
    with_key(&mut ks, "user:3", |ks, key| ks.set_deadline(key, Some(UnixTime::from_ms(9))));
    assert!(is_compressed(&mut ks, "user:3"));

    run_compaction_rounds(&mut compactor, TASK, 2..3);
    assert!(
        get(&mut ks, "user:1").starts_with(&user_key_and_value(1).1)
            && get(&mut ks, "user:2")[1..] == user_key_and_value(2).1[1..]
    );
    assert_eq!(store.savings().values, 2998);

    fill(&store, 1..3, user_key_and_value);
    run_compaction_rounds(&mut compactor, TASK, 3..4);
    assert_eq!(store.savings().values, 3000);
}

#[test]
fn write_between_copy_and_replacement_is_kept() {
    let store = Store::new(1);
    let mut compactor = Compactor::new(&store, &NoDefragHints);
    fill(&store, 0..3000, user_key_and_value);
    run_compaction_rounds(&mut compactor, TASK, 0..2);
    fill(&store, 0..1, user_key_and_value);
    let key = store.compaction.written.take()[0];
    let (family, _) = compactor.copy_string(key).unwrap();
    let mut newer = user_key_and_value(0).1;
    newer[100] ^= 1;
    fill(&store, 0..1, |number| (user_key_and_value(number).0, newer.clone()));
    assert_eq!(compactor.encode_and_replace(key, family), None);
    assert_eq!(get(&mut keyspace(&store), "user:0"), newer);
}

#[test]
fn string_that_is_read_often_becomes_plain_if_there_is_room() {
    let store = Store::new(1);
    let mut compactor = Compactor::new(&store, &NoDefragHints);
    let mut ks = keyspace(&store);
    fill(&store, 0..3000, user_key_and_value);
    run_compaction_rounds(&mut compactor, TASK, 0..2);

    for (room_bytes, stays_compressed) in [(100, true), (1000, false)] {
        (0..100).for_each(|_| drop(get(&mut ks, "user:5")));
        (0..3000).for_each(|number| drop(get(&mut ks, &user_key_and_value(number).0)));
        compactor.assign(TASK, BootTime::from_ms(2000));
        compactor.decompress_hot_strings(room_bytes);
        assert_eq!(is_compressed(&mut ks, "user:5"), stays_compressed);
    }

    run_compaction_rounds(&mut compactor, TASK, 3..4);
    assert_eq!(store.savings().values, 2999);

    run_compaction_rounds(&mut compactor, TASK, 70..72);
    assert_eq!(store.savings().values, 3000);
}

#[test]
fn random_bytes_get_no_dictionary_and_do_not_spoil_other_strings() {
    let store = Store::new(1);
    let mut compactor = Compactor::new(&store, &NoDefragHints);

    fill(&store, 0..4000, |number| (format!("blob:{number}"), incompressible_bytes(number)));
    run_compaction_rounds(&mut compactor, TASK, 0..2);
    assert_eq!(store.savings(), Savings::default());

    fill(&store, 0..6000, |number| {
        if number % 2 == 0 {
            user_key_and_value(number)
        } else {
            (user_key_and_value(number).0, incompressible_bytes(number))
        }
    });
    run_compaction_rounds(&mut compactor, TASK, 2..5);

    let mut ks = keyspace(&store);
    assert!((0..6000).step_by(2).all(|number| is_compressed(&mut ks, &user_key_and_value(number).0)));
    assert_eq!(store.savings().dictionaries, 1);
}

#[test]
fn few_strings_are_tried_while_a_family_does_not_shrink() {
    let store = Store::new(1);
    let mut compactor = compactor_of_users(&store, TASK);
    let mut ks = keyspace(&store);

    fill(&store, 3000..7000, |number| (format!("user:{number}"), incompressible_bytes(number)));
    run_compaction_rounds(&mut compactor, TASK, 0..1);
    let has_failed =
        |number: &usize| with_key(&mut ks, &format!("user:{number}"), |ks, key| ks.peek(key).unwrap().is_raw());
    let tried = (3000..7000).filter(has_failed).count();
    assert!((100..500).contains(&tried), "{tried}");

    fill(&store, 3000..7000, user_key_and_value);
    run_compaction_rounds(&mut compactor, TASK, 0..1);
    assert!(store.savings().values > 6600, "{:?}", store.savings());
}

#[test]
fn countless_prefixes_share_one_dictionary() {
    let store = Store::new(1);
    let letters = |number: usize| String::from_iter(number.to_string().bytes().map(|digit| char::from(digit + 49)));
    fill(&store, 0..20_000, |number| (format!("{}:cart", letters(number)), record(1, number)));
    run_compaction_rounds(&mut Compactor::new(&store, &NoDefragHints), TASK, 0..2);
    assert_eq!((store.savings().values, store.savings().dictionaries), (20_000, 1));
}

#[test]
#[ignore = ".ci/ignored long"]
fn dictionaries_follow_the_values_and_stay_few() {
    let store = Store::new(1);
    let mut compactor = Compactor::new(&store, &NoDefragHints);
    let task = CompactionTask { limit_bytes: 32 << 20, ..TASK };
    let pair = |number: usize| (user_key_and_value(number).0, record(number as u64 / 4000, number));

    for kind in 0..8 {
        let before = store.savings().stored_bytes;
        fill(&store, kind * 4000..(kind + 1) * 4000, pair);
        run_compaction_rounds(&mut compactor, task, kind as u64 * 40..kind as u64 * 40 + 3);
        assert!(store.savings().dictionaries <= 5, "{:?}", store.savings());
        // Check the savings only for the first three record formats. Later, old dictionaries are retired, and the
        // strings that used them grow again.
        assert!(kind > 2 || store.savings().stored_bytes - before < 4000 * 500 / 3, "{kind}: {:?}", store.savings());
    }

    let mut ks = keyspace(&store);
    assert!((0..32_000).map(pair).all(|(name, value)| get(&mut ks, &name) == value));
}

#[test]
fn strings_that_are_deleted_during_a_snapshot_wait_for_it_compressed() {
    let store = Store::new(1);
    fill(&store, 0..3000, user_key_and_value);
    run_compaction_rounds(&mut Compactor::new(&store, &NoDefragHints), TASK, 0..2);
    let mut ks = keyspace(&store);
    let mut records = RecordBuffer::default();
    let mut snapshot = ks.begin_snapshot(Format::Redis, usize::MAX, |_| true);
    (0..3000).for_each(|number| assert!(with_key(&mut ks, &user_key_and_value(number).0, |ks, key| ks.remove(key))));
    snapshot.take_saved_old_values(&mut records);
    assert_eq!((records.bytes_len(), store.savings().values), (0, 3000));
    while snapshot.step(&mut records).unwrap() {}
    assert!(records.bytes_len() > (0..3000).map(|number| user_key_and_value(number).1.len()).sum());
    assert_eq!(store.savings().values, 0);
}

#[test]
fn no_dictionary_outlasts_flushall() {
    let store = Store::new(1);
    let mut compactor = Compactor::new(&store, &NoDefragHints);
    fill(&store, 0..3000, user_key_and_value);
    run_compaction_rounds(&mut compactor, TASK, 0..2);
    drop(keyspace(&store).flush(None, &mut crate::slots::SlotMask::all()));
    fill(&store, 0..10, user_key_and_value);
    run_compaction_rounds(&mut compactor, TASK, 1..2);
    assert_eq!(store.savings(), Savings::default());
}

#[test]
fn entries_of_each_form_are_the_same_after_their_blocks_have_moved() {
    #[derive(Default)]
    struct AllSparse(Cell<usize>);
    impl DefragHints for AllSparse {
        fn is_sparse(&self, _: *const u8) -> bool {
            true
        }

        fn use_arena_of(&self, _: *const u8) {
            self.0.set(self.0.get() + 1);
        }
    }

    let store = Store::new(1);
    let pages = AllSparse::default();
    let mut compactor = Compactor::new(&store, &pages);
    let mut ks = keyspace(&store);

    fill(&store, 0..3000, user_key_and_value);
    run_compaction_rounds(&mut compactor, TASK, 0..2);
    let sized =
        |number: usize| (format!("{number}"), incompressible_bytes(number).repeat(120)[..number * 131].to_vec());
    fill(&store, 0..400, sized);
    let mut hash = Hash::default();
    hash.insert(b"field", &incompressible_bytes(1), UnixTime::ZERO, &EncodingLimits::default());
    with_key(&mut ks, "hash", |ks, key| {
        ks.put_object(key, crate::object::Object::Hash(hash.clone()), Ttl::At(UnixTime::from_ms(7)))
    });

    let savings = store.savings();
    pages.0.set(0);
    run_compaction_rounds(
        &mut compactor,
        CompactionTask { strings: CompressionScope::None, defragments: true, ..TASK },
        2..3,
    );

    assert!(pages.0.get() > 3400);
    assert!(
        (0..3000).map(user_key_and_value).chain((0..400).map(sized)).all(|(name, value)| get(&mut ks, &name) == value)
    );
    with_key(&mut ks, "hash", |ks, key| {
        assert_eq!(
            (ks.read_collection(key), ks.deadline(key)),
            (Ok(Some(Cow::Borrowed(&hash))), Some(Some(UnixTime::from_ms(7))))
        )
    });
    assert_eq!(store.savings(), savings);
}

/// The key and hash of a test session. Every tenth hash is too long to be stored inside its entry without compression.
fn session_key_and_hash(number: usize) -> (String, Hash) {
    let mut hash = Hash::default();
    for field in 0..if number.is_multiple_of(10) { 6 } else { 1 } {
        hash.insert(&[field], &record(1, number + usize::from(field)), UnixTime::ZERO, &EncodingLimits::default());
    }
    (format!("session:{number}"), hash)
}

#[test]
fn compressed_hashes_are_read_changed_and_saved_as_plain_ones() {
    let store = Store::new(1);
    let mut compactor = Compactor::new(&store, &NoDefragHints);
    let mut ks = keyspace(&store);
    for (name, hash) in (0..2000).map(session_key_and_hash) {
        with_key(&mut ks, &name, |ks, key| ks.put_object(key, Object::Hash(hash), Ttl::At(UnixTime::from_ms(9))));
    }

    let save = |ks: &mut Keyspace<'_>, deleted: Range<usize>| {
        let mut snapshot = ks.begin_snapshot(Format::Redis, usize::MAX, |_| true);
        let mut records = RecordBuffer::default();
        deleted.for_each(|number| assert!(with_key(ks, &session_key_and_hash(number).0, |ks, key| ks.remove(key))));
        while snapshot.step(&mut records).unwrap() {}
        records.bytes_len()
    };

    let is_intact = |ks: &mut Keyspace<'_>, number: usize| {
        let (name, hash) = session_key_and_hash(number);
        with_key(ks, &name, |ks, key| {
            ks.read_collection::<Hash>(key).unwrap().is_some_and(|read| *read == hash && read.encoding() == "hashtable")
        })
    };

    let usage = |ks: &mut Keyspace<'_>| {
        ["session:0", "session:1"]
            .map(|name| with_key(ks, name, |ks, key| ks.peek(key).unwrap().uncompressed_memory_usage()))
    };

    let saved_bytes = save(&mut ks, 0..0);
    let plain_usage = usage(&mut ks);
    run_compaction_rounds(&mut compactor, TASK, 0..3);
    assert_eq!(usage(&mut ks), plain_usage);
    assert!(store.savings().values == 2000 && compression_ratio(&store) > 3.0, "{:?}", store.savings());

    for name in ["session:0", "session:1"] {
        with_key(&mut ks, name, |ks, key| {
            assert!(ks.collection_or_insert::<Hash>(key).unwrap().insert(
                b"new",
                b"",
                UnixTime::ZERO,
                &EncodingLimits::default()
            ));
            assert!(ks.collection_or_insert::<Hash>(key).unwrap().remove(b"new", UnixTime::ZERO));
        });
    }
    assert!((0..100).all(|_| is_intact(&mut ks, 10) && is_intact(&mut ks, 11)));
    run_compaction_rounds(&mut compactor, TASK, 3..4);
    assert_eq!(store.savings().values, 1998, "hot hashes are plain, and changed ones are not");

    (0..2000).for_each(|_| with_key(&mut ks, "session:0", |ks, key| drop(ks.collection_mut::<Hash>(key))));
    assert_eq!(store.savings().values, 1997, "a hash with many writes is plain");
    run_compaction_rounds(&mut compactor, TASK, 4..5);
    assert_eq!(store.savings().values, 1997, "and stays so for a minute");

    run_compaction_rounds(&mut compactor, TASK, 70..71);
    assert_eq!(store.savings().values, 2000);
    assert!((0..2000).all(|number| is_intact(&mut ks, number)));
    assert_eq!(save(&mut ks, 100..200), saved_bytes);
}
