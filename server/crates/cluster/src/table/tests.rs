use proptest::prelude::*;
use rondache_protocol::bus::identity::NodeId;

use super::{exchange::BATCH_ROWS_MAX, *};

const SLOTS: u16 = 100;

fn node(id: u128) -> Identity {
    Identity { generation: 10 + id as u64 % 3, id: NodeId(id) }
}

/// Rows with so few different values that many of them compete.
fn any_row() -> impl Strategy<Value = Row> {
    let replicas = proptest::collection::btree_set(5u128..9, 0..4);
    (0..SLOTS, 1u64..4, 0u32..3, 1u64..3, 0u32..2, 0u128..4, replicas).prop_map(
        |(slot, epoch, version, firm, provisional, owner, replicas)| Row {
            slot,
            epoch,
            version,
            claim: Claim { firm, provisional, is_empty: false },
            owner: node(owner),
            replicas: replicas.into_iter().map(node).collect(),
            learners: Vec::new(),
        },
    )
}

fn table_of<'a>(rows: impl IntoIterator<Item = &'a Row>) -> SlotTable {
    let mut table = SlotTable::new(SLOTS);
    for row in rows {
        table.merge(row);
    }
    table
}

fn all_rows(table: &SlotTable) -> Vec<Option<Row>> {
    (0..table.slots()).map(|slot| table.row(slot)).collect()
}

proptest! {
    #[test]
    fn tables_become_the_same_in_whatever_order_and_how_often_rows_come(
        rows in proptest::collection::vec(any_row(), 0..60),
        seed in any::<u64>(),
    ) {
        let mut shuffled: Vec<Row> = rows.iter().chain(&rows).cloned().collect();
        fastrand::Rng::with_seed(seed).shuffle(&mut shuffled);
        let left = table_of(&rows);
        let right = table_of(&shuffled);
        prop_assert_eq!(all_rows(&left), all_rows(&right));
        prop_assert_eq!(left.digests(), right.digests());
    }

    #[test]
    fn of_two_rows_that_differ_exactly_one_wins(mut left in any_row(), right in any_row()) {
        left.slot = right.slot;
        prop_assert_eq!(supersedes(&left, &right) as u8 + supersedes(&right, &left) as u8, (left != right) as u8);
    }

    #[test]
    fn winning_is_transitive(mut a in any_row(), mut b in any_row(), c in any_row()) {
        a.slot = c.slot;
        b.slot = c.slot;
        if supersedes(&a, &b) && supersedes(&b, &c) {
            prop_assert!(supersedes(&a, &c));
        }
    }

    #[test]
    fn digests_differ_exactly_in_the_ranges_whose_rows_differ(
        left in proptest::collection::vec(any_row(), 0..60),
        right in proptest::collection::vec(any_row(), 0..60),
    ) {
        let left = table_of(&left);
        let right = table_of(&right);
        for range in 0..DIGEST_RANGE_COUNT {
            let is_same = left.slots_of_range(range).all(|slot| left.row(slot) == right.row(slot));
            prop_assert_eq!(left.digests()[range] == right.digests()[range], is_same);
        }
        prop_assert_eq!(left.digest() == right.digest(), left.digests() == right.digests());
    }

    #[test]
    fn rows_round_trip_through_batches(rows in proptest::collection::vec(any_row(), 0..60)) {
        let table = table_of(&rows);
        let mut arrived = SlotTable::new(SLOTS);
        for batch in table.row_batches(0..SLOTS) {
            for row in batch.rows() {
                arrived.merge(&row);
            }
        }
        prop_assert_eq!(all_rows(&arrived), all_rows(&table));
    }
}

#[test]
fn a_firm_claim_wins_over_any_number_of_provisional_failovers() {
    let row = |epoch, firm, provisional| Row {
        slot: 1,
        epoch,
        version: 0,
        claim: Claim { firm, provisional, is_empty: false },
        owner: node(provisional.into()),
        replicas: vec![],
        learners: vec![],
    };
    assert!(supersedes(&row(6, 6, 0), &row(9, 5, 4)));
    assert!(supersedes(&row(9, 5, 4), &row(5, 5, 0)));
}

#[test]
fn every_slot_is_in_exactly_one_range() {
    for slots in [1, 7, 64, 100, 16384] {
        let table = SlotTable::new(slots);
        let all: Vec<u16> = (0..DIGEST_RANGE_COUNT).flat_map(|range| table.slots_of_range(range)).collect();
        assert_eq!(all, (0..slots).collect::<Vec<_>>());
    }
}

#[test]
fn malformed_row_or_row_of_unknown_slot_is_refused() {
    let good = Row { replicas: vec![node(2)], ..Row::first(1, node(1), Claim::default()) };
    let bad = [
        Row { slot: SLOTS, ..good.clone() },
        Row { epoch: 0, ..good.clone() },
        Row { learners: vec![node(2)], ..good.clone() },
        Row { replicas: vec![node(1)], ..good.clone() },
        Row { replicas: vec![node(2), node(2)], ..good.clone() },
        Row { replicas: (2..=1 + HOLDERS_MAX as u128).map(node).collect(), ..good.clone() },
    ];
    let mut table = SlotTable::new(SLOTS);
    assert!(bad.iter().all(|row| table.merge(row) == MergeResult::Stale));
    assert_eq!((table.merge(&good), table.merge(&good)), (MergeResult::Newer, MergeResult::Same));
}

#[test]
fn equal_rows_of_adjacent_slots_share_one_run() {
    let row = |slot| Row { replicas: vec![node(2)], ..Row::first(slot, node(1), Claim::default()) };
    let batches = RowBatch::split_into_batches((0..BATCH_ROWS_MAX as u16 * 2).map(row));
    assert_eq!(batches.len(), 2);
    assert!(batches.iter().all(|batch| batch.rows().count() == BATCH_ROWS_MAX && batch.row_run_count() == 1));
}

#[test]
fn numbers_of_nodes_that_are_gone_are_used_again() {
    let mut table = SlotTable::new(1);
    for epoch in 1..70_000u64 {
        let owner = Identity { generation: epoch, id: NodeId(1) };
        let claim = Claim::firm(epoch);
        assert_eq!(table.merge(&Row::first(0, owner, claim)), MergeResult::Newer);
    }
    assert_eq!(table.owner(0).map(|owner| owner.generation), Some(69_999));
}
