//! Two nodes that have both served a slot reconcile their data, using their change lists.

use std::sync::{
    Barrier,
    atomic::{AtomicBool, Ordering::SeqCst},
};

use rondache_cluster::table::{Claim, Row};
use rondache_protocol::command::{self, Flags};

use super::*;

fn slot() -> u16 {
    slot_of(b"t")
}

/// Node 0 owns the slot and runs the `common` commands. Then node 1 takes it over, and node 0 does not notice.
fn split_brain_world(common: &[&str]) -> World {
    let mut world = World::new(2, 1);
    world.assign_slot_to_first_node(slot());
    world.replicate(slot(), 0, 1);
    common.iter().for_each(|line| drop(world.0[0].run(line)));
    world.deliver_all_frames();
    let winner = world.id(1);
    world.0[0].replication.close_streams_of_peer(&winner);
    world.0[1]
        .storage
        .execute_order(slot(), Order::Own { epoch: 2, start: EpochStartData::Failover, replicas: Vec::new() });
    world
}

/// Rejoins node 0 as a replica of node 1. Returns the number of bytes transferred.
fn heal_partition(world: &mut World) -> usize {
    let loser = world.id(0);
    let winner = world.id(1);
    world.0[0].storage.execute_order(slot(), Order::Yield);
    let theirs = Arc::new(world.0[0].storage.change_list(slot(), 1_000).expect("no lock is held"));
    let row = Row { epoch: 2, learners: vec![loser], ..Row::first(slot(), winner, Claim::default()) };
    world.0[1].storage.execute_order(slot(), Order::Merge(theirs.clone()));
    world.0[1].storage.execute_order(slot(), Order::Admit { to: loser, theirs, row });
    world.0[1].finish_slot_copies();
    let bytes = world.0[1].replication.lag(NOW).bytes;
    world.deliver_all_frames();
    bytes
}

/// Test cases for a healed partition. Each data type has three lists of commands. The first list creates the key `K`.
/// The second has writes on the losing side that must make the winner delete its `K`. The third has writes on the
/// losing side after which the winner must keep `K`. A write marked `!` is also tested with `K` missing on the losing
/// side. `O` is another key of the same type.
const CONFLICT_CASES_BY_TYPE: [(&str, &str, &str); 8] = [
    (
        "set K 1",
        "!set K 2, !set K 2 xx, !set K 2 ifeq 1, !set K 2 exat 1, !setex K 9 2, !psetex K 9 2, !getset K 2, !mset K 2, \
         !msetex 1 K 2 xx, !getdel K, !delifeq K 1, !delex K ifeq 1, !getex K ex 9, !getex K exat 1, !append K 2, \
         !setrange K 0 2, !setbit K 0 1, !bitfield K set u4 0 9, !bitop not K O, increx K ex 9",
        "set K 2 nx, setnx K 2, msetnx K 2, delifeq K 2, !getex K persist, !incr K, !decr K, !incrby K 2, !decrby K 2, \
         !incrbyfloat K 2, !increx K, !fill K token 2, !release K token",
    ),
    ("pfadd K a", "", "!pfadd K b, !pfmerge K O, pfdebug todense K"),
    (
        "hsetex K ex 99 fields 1 f 1",
        "!hset K f 2, !hmset K f 2, !hsetex K fxx fields 1 f 2, !hsetex K exat 1 fields 1 f 2, !hdel K f, \
         !hgetdel K fields 1 f, !hexpire K 9 fields 1 f, !hpexpire K 0 fields 1 f, !hexpireat K 1 fields 1 f, \
         !hpexpireat K 1 fields 1 f, !hgetex K ex 9 fields 1 f",
        "hsetnx K f 2, !hincrby K f 1, !hincrbyfloat K f 1, hexpire K 999 fields 1 f, !hpersist K fields 1 f",
    ),
    (
        "rpush K 1",
        "!sort O store K",
        "!lpush K 2, !rpush K 2, !lpushx K 2, !rpushx K 2, !lpop K, !rpop K, !lmpop 1 K left, blpop K 0, brpop K 0, \
         blmpop 0 1 K left, !lmove K O left left, blmove K O left left 0, !rpoplpush K O, brpoplpush K O 0, \
         !ltrim K 1 0, !lrem K 0 1, lset K 0 2, !linsert K before 1 2",
    ),
    (
        "sadd K 1",
        "!sunionstore K O, !sinterstore K O, !sdiffstore K O O",
        "!sadd K 2, !srem K 1, !spop K, !spop K 9, !smove K O 1",
    ),
    (
        "geoadd K 0 0 m",
        "!zunionstore K 1 O, !zinterstore K 1 O, !zdiffstore K 2 O O, !zrangestore K O 0 9, \
         !geosearchstore K O fromlonlat 0 0 byradius 9 km, !georadius O 0 0 9 km store K, !georadiusbymember O m 9 km store K",
        "!zadd K 2 m, !zadd K xx 2 m, !geoadd K 1 1 m, !zincrby K 1 m, !zrem K m, !zpopmin K, !zpopmax K, !zmpop 1 K min, bzpopmin K 0, \
         bzpopmax K 0, bzmpop 0 1 K min, !zremrangebyrank K 0 9, !zremrangebyscore K 0 inf, !zremrangebylex K - +",
    ),
    (
        "xadd K 1-1 f v, xgroup create K g 0",
        "",
        "!xadd K * f v, !xtrim K maxlen 0, !xdel K 1-1, xdelex K ids 1 1-1, xsetid K 2-2, xgroup destroy K g, \
         xreadgroup group g c streams K >, xack K g 1-1, xackdel K g ids 1 1-1, xclaim K g c 0 1-1 force, xautoclaim K g c 0 0",
    ),
    ("set K 1 ex 99", "", "expire K 999, expire K 9 nx, getex K ex 999"),
];
const GENERIC_INVALIDATING_WRITES: &str = "!del K, !unlink K, !release K all, !set K 2, !expire K 9, !pexpire K 0, !expireat K 1, \
                                !pexpireat K 1, rename K O, !rename O K, renamenx K O2, !copy O K replace, !flushdb, !flushall";
const GENERIC_NON_INVALIDATING_WRITES: &str = "!persist K, !expire K 999 gt, copy O K";
/// Writes that this test skips, because they need a payload, another database or several steps.
const SKIPPED_COMMANDS: [&str; 4] = ["restore", "move", "swapdb", "invalidate"];

#[test]
#[ignore = ".ci/ignored long"]
fn every_write_has_its_result_after_a_partition() {
    let lines = |text: &'static str| text.split(", ").filter(|line| !line.is_empty());
    let mut tried = SKIPPED_COMMANDS.to_vec();
    let mut wrong = Vec::new();

    for (create, outdating, sparing) in CONFLICT_CASES_BY_TYPE {
        let outdating = lines(outdating).chain(lines(GENERIC_INVALIDATING_WRITES)).map(|line| (line, ":0|"));
        for (marked, exists) in
            outdating.chain(lines(sparing).chain(lines(GENERIC_NON_INVALIDATING_WRITES)).map(|line| (line, ":1|")))
        {
            let line = marked.trim_start_matches('!');
            tried.extend(line.split(' ').next());

            for loser_lacks_key in [false, true].into_iter().filter(|lacks| !lacks || marked != line) {
                let common: &[&str] = if loser_lacks_key { &["{t}o"] } else { &["{t}o", "{t}k"] };
                let common =
                    Vec::from_iter(common.iter().flat_map(|key| lines(create).map(|line| line.replace('K', key))));
                let mut world = split_brain_world(&Vec::from_iter(common.iter().map(String::as_str)));
                lines(create)
                    .filter(|_| loser_lacks_key)
                    .for_each(|line| drop(world.0[1].run(&line.replace('K', "{t}k"))));

                let reply = world.0[0].run(&line.replace('K', "{t}k").replace('O', "{t}o"));
                heal_partition(&mut world);

                if reply.starts_with('-') || world.0[1].run("EXISTS {t}k") != exists {
                    wrong.push(format!("{line} after {create}, missing: {loser_lacks_key}: {reply}"));
                } else if !line.starts_with("flush") {
                    world.assert_same(slot(), 1, 0, line);
                }
            }
        }
    }

    let writes =
        command::all().filter(|spec| spec.flags.contains(Flags::WRITE) && !spec.flags.contains(Flags::RUNS_COMMANDS));
    wrong.extend(writes.filter(|spec| !tried.contains(&spec.name)).map(|spec| format!("{} has no result", spec.name)));
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn loser_gets_only_the_keys_that_differ() {
    let common: Vec<String> = (0..500).map(|key| format!("SET {{t}}{key} {}", "v".repeat(100))).collect();
    let mut world = split_brain_world(&Vec::from_iter(common.iter().map(String::as_str)));
    world.0[1].run("SET {t}1 w");
    world.0[1].run("XADD {t}stream 1-1 f v");
    // Only the two changed keys may be transferred, plus the new owner's change list at 22 bytes per entry.
    assert!(heal_partition(&mut world) < 1_000 + 22 * common.len());
    world.assert_same(slot(), 1, 0, "after the heal");
}

#[test]
fn flush_of_the_loser_empties_only_its_database() {
    let mut world = split_brain_world(&["SET {t}k 0", "SELECT 1", "SET {t}k 1"]);
    world.0[0].run("FLUSHDB");
    heal_partition(&mut world);
    assert_eq!(Vec::from_iter(world.0[1].content(slot()).into_keys()), [(0, b"{t}k".to_vec())]);
}

#[test]
fn list_that_overflows_outdates_all_strings() {
    let mut world = split_brain_world(&["SET {t}old 1", "RPUSH {t}list 1"]);
    world.0[0].node.store.changes().configure(0, false);
    (0..100).for_each(|key| drop(world.0[0].run(&format!("DEL {{t}}{key}"))));
    assert!(world.0[0].node.store.changes().memory_usage() < 1_000);
    heal_partition(&mut world);
    assert_eq!(Vec::from_iter(world.0[1].content(slot()).into_keys()), [(0, b"{t}list".to_vec())]);
}

#[test]
fn write_that_no_replica_has_confirmed_outdates_nothing() {
    let mut world = split_brain_world(&["SET {t}k 1"]);
    world.0[0].node.store.changes().configure(1 << 20, true);
    world.0[0].run("SET {t}k 2");
    let written = WrittenSlot { slot: slot(), at: world.0[0].position(slot()) };
    world.0[0].storage.execute_order(slot(), Order::Yield);
    assert!(!world.0[0].node.store.changes().try_confirm_write(written), "nor may it be confirmed later");
    heal_partition(&mut world);
    assert_eq!(world.0[1].run("GET {t}k"), "$1|1|");
    world.assert_same(slot(), 1, 0, "after the heal");
}

#[test]
fn refusal_of_an_earlier_record_does_not_end_a_rejoin() {
    let mut world = split_brain_world(&["SET {t}old 1"]);
    let loser = world.id(0);
    // Provoke a refusal: node 0 still believes that it owns the slot, so it refuses the record that starts epoch 3.
    world.0[1]
        .storage
        .execute_order(slot(), Order::Own { epoch: 3, start: EpochStartData::Continued, replicas: vec![loser] });
    world.0[1].storage.execute_order(slot(), Order::Stop(loser));
    heal_partition(&mut world);
    let events = world.0[1].drain_events();
    assert!(matches!(events[..], [(_, Event::Synced { .. })]), "{events:?}");
}

#[test]
fn slot_does_not_resume_before_the_rivals_deletions_are_merged() {
    let mut world = split_brain_world(&["SET {t}k old"]);
    world.0[0].run("DEL {t}k");
    let theirs = Arc::new(world.0[0].storage.change_list(slot(), 1_000).expect("no lock is held"));

    let TestNode { node, storage, .. } = &mut world.0[1];
    let is_done = AtomicBool::new(false);
    let began = Barrier::new(2);
    storage.execute_order(slot(), Order::Park);

    // The slot must not be served before `Merge` has deleted the stale key. Repeat `Unpark`, so that the other thread
    // has time to notice if it is.
    let orders = [vec![Order::Unpark; 100_000], vec![Order::Merge(theirs)]].concat();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            began.wait();
            while !is_done.load(SeqCst) {
                assert!(!node.cluster.routing.is_mine(slot()) || slot_key_digests(&node.store, slot()).is_empty());
            }
        });

        began.wait();
        storage.execute_orders(slot(), orders);
        is_done.store(true, SeqCst);
    });

    assert!(node.cluster.routing.is_mine(slot()));
}
