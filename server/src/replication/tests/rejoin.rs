//! Two nodes that have both served a slot become one again, by their change lists.

use rondache_cluster::table::{Claim, Row};

use super::*;

fn slot() -> u16 {
    slot_of(b"t")
}

/// Node 0 owns the slot and runs the `common` commands. Then node 1 takes it over, and node 0 does not notice.
fn parted(common: &[&str]) -> World {
    let mut world = World::new(2, 1);
    world.begin(slot());
    world.replicate(slot(), 0, 1);
    common.iter().for_each(|line| drop(world.0[0].run(line)));
    world.pump_all();
    let winner = world.id(1);
    world.0[0].replication.close_peer(&winner);
    world.0[1].storage.order(slot(), Order::Own { epoch: 2, start: Start::Failover, replicas: Vec::new() });
    world
}

/// Node 1 takes node 0 in. Returns the number of bytes that this has needed.
fn heal(world: &mut World) -> usize {
    let (loser, winner) = (world.id(0), world.id(1));
    world.0[0].storage.order(slot(), Order::Yield);
    let theirs = Arc::new(world.0[0].storage.changes(slot(), 1_000).expect("no lock is held"));
    let row = Row { epoch: 2, learners: vec![loser], ..Row::first(slot(), winner, Claim::default()) };
    world.0[1].storage.order(slot(), Order::Merge(theirs.clone()));
    world.0[1].storage.order(slot(), Order::Admit { to: loser, theirs, row });
    world.0[1].move_all();
    let bytes = world.0[1].replication.lag(NOW_MS).bytes;
    world.pump_all();
    bytes
}

#[test]
fn winner_deletes_only_the_strings_and_hashes_that_the_loser_has_replaced_or_deleted() {
    let mut world =
        parted(&["MSET {t}old 1 {t}set 1 {t}del 1 {t}incr 1 {t}ttl 1", "HSET {t}hash f 1", "RPUSH {t}list 1"]);
    world.0[1].run("SET {t}new 2");
    for line in ["SET {t}set 3", "DEL {t}del {t}new {t}list", "INCR {t}incr", "EXPIRE {t}ttl 99", "HDEL {t}hash f"] {
        world.0[0].run(line);
    }
    heal(&mut world);
    let keys = Vec::from_iter(world.0[1].content(slot()).into_keys().map(|(_, key)| String::from_utf8(key).unwrap()));
    assert_eq!(keys, ["{t}incr", "{t}list", "{t}old", "{t}ttl"]);
    world.assert_same(slot(), 1, 0, "after the heal");
    assert!(world.0[1].events().iter().any(|(_, event)| matches!(event, Event::Synced { .. })));
}

#[test]
fn loser_gets_only_the_keys_that_differ() {
    let common: Vec<String> = (0..500).map(|key| format!("SET {{t}}{key} {}", "v".repeat(100))).collect();
    let mut world = parted(&Vec::from_iter(common.iter().map(String::as_str)));
    world.0[1].run("SET {t}1 w");
    world.0[1].run("XADD {t}stream 1-1 f v");
    // Besides the two keys it gets the winner's change list, with 22 bytes for each entry.
    assert!(heal(&mut world) < 1_000 + 22 * common.len());
    world.assert_same(slot(), 1, 0, "after the heal");
}

#[test]
fn flush_of_the_loser_empties_only_its_database() {
    let mut world = parted(&["SET {t}k 0", "SELECT 1", "SET {t}k 1"]);
    world.0[0].run("FLUSHDB");
    heal(&mut world);
    assert_eq!(Vec::from_iter(world.0[1].content(slot()).into_keys()), [(0, b"{t}k".to_vec())]);
}

#[test]
fn list_that_overflows_outdates_all_strings() {
    let mut world = parted(&["SET {t}old 1", "RPUSH {t}list 1"]);
    world.0[0].node.store.changes().configure(0, false);
    (0..100).for_each(|key| drop(world.0[0].run(&format!("DEL {{t}}{key}"))));
    assert!(world.0[0].node.store.changes().bytes() < 1_000);
    heal(&mut world);
    assert_eq!(Vec::from_iter(world.0[1].content(slot()).into_keys()), [(0, b"{t}list".to_vec())]);
}

#[test]
fn write_that_no_replica_has_confirmed_outdates_nothing() {
    let mut world = parted(&["SET {t}k 1"]);
    world.0[0].node.store.changes().configure(1 << 20, true);
    world.0[0].run("SET {t}k 2");
    let written = Written { slot: slot(), at: world.0[0].position(slot()) };
    world.0[0].storage.order(slot(), Order::Yield);
    assert!(!world.0[0].node.store.changes().confirm(written), "nor may it be confirmed later");
    heal(&mut world);
    assert_eq!(world.0[1].run("GET {t}k"), "$1|1|");
    world.assert_same(slot(), 1, 0, "after the heal");
}

#[test]
fn refusal_of_an_earlier_record_does_not_end_a_rejoin() {
    let mut world = parted(&["SET {t}old 1"]);
    let loser = world.id(0);
    // The loser still owns the slot, and refuses the start of this epoch.
    world.0[1].storage.order(slot(), Order::Own { epoch: 3, start: Start::Continued, replicas: vec![loser] });
    world.0[1].storage.order(slot(), Order::Stop(loser));
    heal(&mut world);
    let events = world.0[1].events();
    assert!(matches!(events[..], [(_, Event::Synced { .. })]), "{events:?}");
}
