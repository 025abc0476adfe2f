use std::ops::RangeInclusive;

use proptest::prelude::*;
use rondache_protocol::time::UnixTime;

use super::*;
use crate::types::{item::Item, limits::ChunkLimit};

const NODE_LIMIT: ChunkLimit = ChunkLimit { max_bytes: 300, max_count: 7 };

type Pairs = Vec<(Vec<u8>, Vec<u8>)>;

fn append(log: &mut Log, id: Id, pairs: &Pairs) {
    log.append(id, pairs.iter().map(|(name, value)| (name.as_slice(), value.as_slice())), NODE_LIMIT);
}

fn text(item: Item<'_>) -> Vec<u8> {
    item.to_vec()
}

fn to_owned_entry(entry: Entry<'_>) -> (Id, Pairs) {
    let pairs: Pairs = entry.pairs().map(|(name, value)| (text(name), text(value))).collect();
    assert_eq!(pairs.len(), entry.len());
    (entry.id, pairs)
}

#[derive(Clone, Debug)]
enum Op {
    /// Distance from the last id, and the fields.
    Append(u64, u64, Pairs),
    Remove(prop::sample::Index),
    Trim(usize, bool),
    TrimTo(prop::sample::Index, bool),
}

fn pairs() -> impl Strategy<Value = Pairs> {
    let value = prop_oneof![
        prop::collection::vec(any::<u8>(), 0..12),
        any::<i64>().prop_map(|number| number.to_string().into_bytes()),
        (-300_i64..70_000).prop_map(|number| number.to_string().into_bytes()),
        Just(b"007".to_vec()),
        Just(vec![b'x'; 240]),
        Just(vec![b'y'; 1000]),
    ];
    let same = value.clone().prop_map(|value| vec![(b"field".to_vec(), value)]);
    prop_oneof![3 => same, 1 => prop::collection::vec((prop::collection::vec(any::<u8>(), 0..4), value), 1..4)]
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        8 => (0_u64..3, 0_u64..300, pairs()).prop_map(|(ms, seq, pairs)| Op::Append(ms, seq, pairs)),
        2 => any::<prop::sample::Index>().prop_map(Op::Remove),
        1 => (0_usize..60, any::<bool>()).prop_map(|(len, whole_nodes_only)| Op::Trim(len, whole_nodes_only)),
        1 => (any::<prop::sample::Index>(), any::<bool>()).prop_map(|(at, whole_nodes_only)| Op::TrimTo(at, whole_nodes_only)),
    ]
}

/// Trims the log and the model. Checks that an approximate trim keeps less than one node more than an exact trim.
fn trim_and_check(log: &mut Log, model: &mut Vec<(Id, Pairs)>, trim: Trim) {
    let surplus = match trim.keep {
        Keep::Last(len) => model.len().saturating_sub(len),
        Keep::From(id) => model.iter().take_while(|(other, _)| *other < id).count(),
    };
    let removed = log.trim(trim);
    assert!(if trim.whole_nodes_only { removed <= surplus && surplus - removed < 7 } else { removed == surplus });
    model.drain(..removed);
}

fn apply(op: Op, log: &mut Log, model: &mut Vec<(Id, Pairs)>) {
    match op {
        Op::Append(ms, seq, pairs) => {
            let last = log.last_id;
            let id = if ms == 0 { Id { seq: last.seq + seq + 1, ..last } } else { Id { ms: last.ms + ms, seq } };
            append(log, id, &pairs);
            model.push((id, pairs));
        }
        Op::Remove(at) if !model.is_empty() => {
            let (id, _) = model.remove(at.index(model.len()));
            assert!(log.remove(id) && !log.remove(id));
        }
        Op::Remove(_) => assert!(!log.remove(Id { ms: 3, seq: 3 })),
        Op::Trim(len, whole_nodes_only) => {
            trim_and_check(log, model, Trim { whole_nodes_only, ..Trim::exactly(Keep::Last(len)) })
        }
        Op::TrimTo(at, whole_nodes_only) => {
            let from = model.get(at.index(model.len() + 1)).map_or(log.last_id, |(id, _)| *id);
            trim_and_check(log, model, Trim { whole_nodes_only, ..Trim::exactly(Keep::From(from)) });
        }
    }
}

fn in_range(model: &[(Id, Pairs)], ids: &RangeInclusive<Id>) -> Vec<(Id, Pairs)> {
    model.iter().filter(|(id, _)| ids.contains(id)).cloned().collect()
}

proptest! {
    #[test]
    fn any_sequence_of_changes_matches_a_list(
        ops in prop::collection::vec(op(), 1..120),
        bounds in prop::collection::vec((any::<prop::sample::Index>(), any::<prop::sample::Index>()), 4),
    ) {
        let mut log = Log::default();
        let mut model = Vec::new();

        for op in ops {
            apply(op, &mut log, &mut model);
            prop_assert_eq!(log.len(), model.len());
            prop_assert_eq!(log.first_entry_id(), model.first().map(|(id, _)| *id));
            prop_assert_eq!(log.last_entry_id(), model.last().map(|(id, _)| *id));
        }

        prop_assert_eq!(&log.iter().map(to_owned_entry).collect::<Vec<_>>(), &model);
        for (id, pairs) in &model {
            prop_assert_eq!(log.get(*id).map(to_owned_entry), Some((*id, pairs.clone())));
        }

        // The ends of the ranges are ids of entries, and their neighbours.
        let ends: Vec<Id> = model.iter().flat_map(|(id, _)| [id.previous(), Some(*id), id.next()]).flatten().collect();
        for (from, to) in bounds.into_iter().filter(|_| !ends.is_empty()) {
            let ids = ends[from.index(ends.len())]..=ends[to.index(ends.len())];
            let mut expected = in_range(&model, &ids);
            prop_assert_eq!(&log.range(ids.clone()).map(to_owned_entry).collect::<Vec<_>>(), &expected);
            expected.reverse();
            prop_assert_eq!(log.range_back(ids).map(to_owned_entry).collect::<Vec<_>>(), expected);
        }
    }

    #[test]
    fn pending_entries_belong_to_one_consumer_each(
        ops in prop::collection::vec((0_u8..4, 0_u64..20, 0_usize..3), 0..200),
    ) {
        let mut group = Group::default();
        let mut model = std::collections::BTreeMap::<Id, usize>::new();
        let names = ["a", "b", "a name that is too long for its place"];

        for (op, ms, name) in ops {
            let id = Id { ms, seq: 1 };
            match op {
                0 | 1 => {
                    let name_bytes = names[name].as_bytes();
                    let consumer = group.find_consumer(name_bytes).or_else(|| group.create_consumer(name_bytes, UnixTime::from_ms(5))).unwrap();
                    group.assign_pending(id, PendingEntry { consumer, delivered_at: UnixTime::from_ms(7), deliveries: 1 });
                    model.insert(id, name);
                }
                2 => prop_assert_eq!(group.acknowledge(id), model.remove(&id).is_some()),
                _ => {
                    let count = model.len();
                    model.retain(|_, owner| *owner != name);
                    prop_assert_eq!(group.remove_consumer(names[name].as_bytes()).unwrap_or(0), count - model.len());
                }
            }

            let owner = |pending: &PendingEntry| group.consumer(pending.consumer).unwrap().name().to_vec();
            let all: Vec<_> = group.pending_from(Id::MIN).map(|(id, pending)| (id, owner(pending))).collect();
            prop_assert_eq!(all, model.iter().map(|(id, of)| (*id, names[*of].into())).collect::<Vec<_>>());
            for consumer in group.consumers() {
                let own = model.iter().filter(|(_, of)| names[**of].as_bytes() == consumer.name()).map(|(id, _)| *id);
                prop_assert!(consumer.pending_from(Id::MIN).eq(own));
            }
        }

        prop_assert!(group.clone() == group);
    }
}

fn id(ms: u64) -> Id {
    Id { ms, seq: 0 }
}

fn log_with_entries(count: u64) -> Log {
    let mut log = Log::default();
    (1..=count).for_each(|ms| append(&mut log, id(ms), &vec![(b"f".to_vec(), b"v".to_vec())]));
    log
}

#[test]
fn lag_is_unknown_only_while_removed_entries_may_lie_ahead() {
    let mut log = log_with_entries(5);
    let mut group = Group::new(Id::MIN, None);
    assert_eq!(group.lag(&log), Some(5));

    group.advance(&log, id(1));
    assert_eq!((group.entries_read, group.lag(&log)), (Some(1), Some(4)));

    log.remove(id(3));
    assert_eq!(group.lag(&log), None);
    group.advance(&log, id(2));
    assert_eq!(group.entries_read, None);
    group.advance(&log, id(5));
    assert_eq!((group.entries_read, group.lag(&log)), (Some(5), Some(0)));

    // Once the stream is trimmed past the deleted entry 3, the lag is known again.
    log.trim(Trim::exactly(Keep::From(id(4))));
    assert_eq!(Group::new(Id::MIN, None).lag(&log), Some(2));
    assert_eq!(Group::new(id(9), None).lag(&log), None);
}

#[test]
fn group_counts_trimmed_entries_as_read_when_it_goes_on() {
    let mut log = log_with_entries(9);
    let mut group = Group::new(Id::MIN, None);
    group.advance(&log, id(1));
    log.trim(Trim::exactly(Keep::From(id(5))));
    group.advance(&log, id(5));
    assert_eq!((group.entries_read, group.lag(&log)), (Some(5), Some(4)));
}

#[test]
fn nodes_share_the_names_of_equal_fields() {
    let log = log_with_entries(100);
    let nodes: Vec<_> = log.nodes().collect();
    assert!(nodes.len() > 10);
    assert!(nodes.windows(2).all(|pair| pair[0].fields().is_shared_with(pair[1].fields())));
}

#[test]
fn an_entry_of_five_short_fields_needs_little_more_than_its_values() {
    let limit = crate::types::limits::EncodingLimits::default().stream_node_limit();
    let names: Vec<String> = (0..5).map(|index| format!("the-field{index}")).collect();
    let mut log = Log::default();
    for ms in 0..10_000 {
        let pairs = names.iter().map(|name| (name.as_bytes(), &b"ten-letter"[..]));
        log.append(id(1_700_000_000_000 + ms), pairs, limit);
    }
    let bytes = log.memory_usage() / log.len();
    assert!(bytes <= 66, "{bytes} bytes an entry, of which 50 are values");
}
