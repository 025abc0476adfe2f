//! Compares stored collections with twins: reference copies outside the store, which are never flattened.

use std::fmt::Debug;

use proptest::prelude::*;
use rondache_protocol::time::UnixTime;

use super::*;
use crate::{
    observer::NoObserver,
    rdb,
    types::{hash::Hash, limits::EncodingLimits, list::List, set::Set, zset::ZSet},
};

/// One random edit: the code of the operation, its numeric argument and its text argument.
type EditStep = (u8, u8, Vec<u8>);

fn arbitrary_edit_steps() -> impl Strategy<Value = Vec<EditStep>> {
    let text = prop_oneof![
        12 => (0..40_u32).prop_map(|bits| (1_i64 << bits).to_string().into_bytes()),
        6 => proptest::collection::vec(any::<u8>(), 0..20),
        3 => (60..300_usize).prop_map(|len| vec![len as u8; len]),
        1 => (300..3000_usize).prop_map(|len| vec![len as u8; len]),
    ];
    proptest::collection::vec((0..8_u8, 0..8_u8, text), 1..40)
}

fn with_locked_empty_key(test: impl FnOnce(&mut Keyspace<'_>, &Key<'_>)) {
    thread_local!(static STORE: Store = Store::new(1));
    STORE.with(|store| {
        let mut ks = Keyspace::new(store, &NoObserver, CommandContext::background_at(UnixTime::ZERO));
        let key = store.key(0, b"key:00000000");
        ks.hold_shard(key.shard());
        ks.remove(&key);
        test(&mut ks, &key);
    });
}

fn assert_stored_matches_twin<T: CollectionType + Flatten + Clone + PartialEq + Debug>(
    steps: &[EditStep],
    apply: impl Fn(&mut T, &EditStep, &EncodingLimits),
) {
    let mut twin = T::default();
    let limits = EncodingLimits { list_max_listpack_size: 12, ..EncodingLimits::default() };

    with_locked_empty_key(|ks, key| {
        let mut deadline = None;
        for (at, step) in steps.iter().enumerate() {
            apply(&mut twin, step, &limits);
            apply(&mut *ks.collection_or_insert::<T>(key).unwrap(), step, &limits);
            assert_eq!(ks.remove_if_empty::<T>(key), twin.is_empty());
            if twin.is_empty() {
                twin = T::default();
                deadline = None;
                continue;
            }

            if at % 5 == 4 {
                deadline = deadline.xor(Some(UnixTime::from_ms(99)));
                ks.set_deadline(key, deadline);
            } else if at % 7 == 6 {
                let (taken, deadline, _) = ks.take(key).unwrap();
                ks.put_owned_value(key, taken, deadline);
            }

            let value = ks.peek(key).unwrap().value();
            let object = twin.clone().into_object();
            assert_eq!(
                (ks.read_collection::<T>(key).unwrap().as_deref(), ks.deadline(key)),
                (Some(&twin), Some(deadline))
            );
            assert_eq!(rdb::dump_for_replica(value), rdb::dump_for_replica(Value::Object(&object)));
            assert_eq!(value.as_object().unwrap().encoding(), object.encoding());
            assert!(!matches!(value, Value::Flat(flat) if flat.encoding() != object.encoding()));
        }
    });
}

proptest! {
    #[test]
    fn stored_list_equals_its_twin(steps in arbitrary_edit_steps()) {
        assert_stored_matches_twin::<List>(&steps, |list, (op, number, text), limits| match op {
            0 | 1 => list.push_front(text, limits),
            2 => list.push_back(text, limits),
            3 => list.insert(usize::from(*number), text, limits),
            4 => _ = list.set(usize::from(*number), text, limits),
            5 => _ = list.pop_front(limits),
            6 => _ = list.pop_back(limits),
            _ => _ = list.remove(0, text, limits),
        });
    }

    #[test]
    fn stored_set_equals_its_twin(steps in arbitrary_edit_steps()) {
        assert_stored_matches_twin::<Set>(&steps, |set, (op, number, text), limits| match op {
            0..5 => _ = set.add(text, limits),
            5 => _ = set.remove(text),
            _ => _ = set.pop_random(&mut fastrand::Rng::with_seed(u64::from(*number))),
        });
    }

    #[test]
    fn stored_sorted_set_equals_its_twin(steps in arbitrary_edit_steps()) {
        assert_stored_matches_twin::<ZSet>(&steps, |zset, (op, number, text), limits| match op {
            0..5 => _ = zset.insert(text, (-300.0_f64).powi(i32::from(*number)), limits),
            5 => _ = zset.remove(text),
            _ => _ = zset.remove_ranks(0..1, |_, _| ()),
        });
    }

    #[test]
    fn stored_hash_equals_its_twin(steps in arbitrary_edit_steps()) {
        assert_stored_matches_twin::<Hash>(&steps, |hash, (op, number, text), limits| match (op, number) {
            (0..5, _) => _ = hash.insert(&[*number], text, UnixTime::ZERO, limits),
            (5, 0) => _ = hash.set_deadline(&[0], UnixTime::from_ms(50), UnixTime::ZERO),
            _ => _ = hash.remove(&[*number], UnixTime::ZERO),
        });
    }
}

#[test]
fn flat_collection_is_never_taken_for_a_string() {
    for len in [5, 1024] {
        with_locked_empty_key(|ks, key| {
            ks.collection_or_insert::<Hash>(key).unwrap().insert(
                b"f",
                &vec![b'v'; len],
                UnixTime::ZERO,
                &EncodingLimits::default(),
            );
            let form = ks.peek(key).unwrap().stored_representation().as_bytes().expect("it is flat").into_owned();
            assert!(ks.read_string(key).is_err() && ks.string_bytes_mut(key).is_err());
            assert!(ks.resize_string(key, form.len()).is_err() && ks.collection_mut::<Set>(key).is_err());
            ks.put_string(key, &form, Ttl::Clear);
            assert_eq!(ks.read_bytes(key), Ok(Some(form.into())));
        });
    }
}

#[test]
fn pop_leaves_room_for_the_next_push() {
    with_locked_empty_key(|ks, key| {
        let limits = EncodingLimits::default();
        let len = |ks: &Keyspace<'_>| ks.peek(key).filter(|entry| !entry.is_compressed()).map(EntryRef::memory_usage);
        (0..3).for_each(|_| ks.collection_or_insert::<List>(key).unwrap().push_front(&[b'v'; 40], &limits));
        let before = len(ks);
        ks.collection_or_insert::<List>(key).unwrap().drop_back(1, &limits);
        assert_eq!(len(ks), before);
    });
}
