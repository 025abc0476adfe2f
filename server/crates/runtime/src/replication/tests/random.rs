//! Random commands while replicas are made and slots are handed off: owner and replica must hold the same data.

use super::*;

/// The number of keys on which most commands run. All belong to one slot.
const KEYS: u64 = 40;
/// The number of further keys. They make the slot so large that it is copied in several chunks.
const FILLER_KEY_COUNT: u64 = 3000;

fn key(rng: &mut fastrand::Rng) -> String {
    if rng.u8(..4) == 0 {
        format!("{{t}}filler{}", rng.u64(..FILLER_KEY_COUNT))
    } else {
        format!("{{t}}k{}", rng.u64(..KEYS))
    }
}

/// A random command on keys of one slot. Many fail because the key has another type.
fn command(rng: &mut fastrand::Rng, now: UnixTime, db: usize) -> String {
    let a = key(rng);
    let b = key(rng);
    let n = rng.u64(..50);
    let time = now + 1 + rng.u64(..3000);

    match rng.u8(..48) {
        0..4 => format!("SET {a} {n}"),
        4 => format!("SET {a} {n} PX {}", 1 + rng.u64(..2000)),
        5 => format!("SET {a} {n} KEEPTTL"),
        6 | 7 => format!("INCRBY {a} {n}"),
        8 => format!("APPEND {a} {n}"),
        9 | 10 => format!("DEL {a} {b}"),
        11 | 12 => format!("RENAME {a} {b}"),
        13 => format!("RENAMENX {a} {b}"),
        14 => format!("COPY {a} {b} REPLACE"),
        // In a whole database, replace COPY … DB, MOVE and SELECT with UNLINK: other databases' keys are in other
        // slots.
        15 | 16 | 46 if db == WHOLE_DB => format!("UNLINK {a}"),
        15 => format!("COPY {a} {b} DB 1"),
        16 => format!("MOVE {a} 1"),
        17..20 => format!("RPUSH {a} {n} {n}x"),
        20 => format!("LPOP {a}"),
        21 | 22 => format!("LMOVE {a} {b} LEFT RIGHT"),
        23 | 24 => format!("SADD {a} {n} m{n} 25"),
        25 => format!("SPOP {a}"),
        26 => format!("SMOVE {a} {b} {n}"),
        27 => format!("SUNIONSTORE {a} {a} {b}"),
        28 => format!("SINTERSTORE {a} {b}"),
        29 | 30 => format!("ZADD {a} {n} m{n} 25 a 60 b 0 c"),
        31 => format!("ZUNIONSTORE {a} 2 {a} {b}"),
        32 => format!("ZPOPMIN {a}"),
        33 | 34 => format!("HSET {a} f{n} {n}"),
        35 => format!("HDEL {a} f{n}"),
        36 => format!("HINCRBY {a} f{n} 1"),
        37 => format!("PEXPIREAT {a} {time}"),
        38 => format!("PERSIST {a}"),
        39 => format!("GETDEL {a}"),
        40 => format!("SETRANGE {a} 3 x{n}"),
        41 => format!("MSET {a} {n} {b} {n}"),
        42 => format!("HPEXPIREAT {a} {time} FIELDS 1 f{n}"),
        43 => format!("SORT {a} ALPHA STORE {b}"),
        44 => format!("INCRBYFLOAT {a} 0.5"),
        45 => format!("GET {a}"),
        46 => format!("SELECT {}", rng.u8(..2)),
        _ => format!("BITOP OR {a} {a} {b}"),
    }
}

/// Runs some commands, sometimes as a transaction.
fn run_random_commands(node: &mut TestNode, rng: &mut fastrand::Rng, now: &mut UnixTime) {
    let is_transaction = rng.u8(..4) == 0;
    if is_transaction {
        node.run_at(*now, "MULTI");
    }
    for _ in 0..rng.u8(1..8) {
        *now += u64::from(!is_transaction) * rng.u64(..20);
        let line = command(rng, *now, node.session.db);
        node.run_at(*now, &line);
    }
    if is_transaction {
        node.run_at(*now, "EXEC");
    }
}

fn add_filler_keys(node: &mut TestNode) {
    for index in 0..FILLER_KEY_COUNT {
        node.run(&format!("SET {{t}}filler{index} {index}"));
    }
}

/// Creates the nodes, and returns a slot that the first one owns. With an odd seed it is the slot of a whole database.
fn world_with_owned_slot(nodes: usize, seed: u64) -> (World, u16) {
    let mut world = World::new(nodes, seed);
    let db = if seed.is_multiple_of(2) { 0 } else { WHOLE_DB };
    world.0.iter_mut().for_each(|node| node.session.db = db);
    let slot = world.0[0].node.store.database(db).slot_of(b"{t}");
    world.assign_slot_to_first_node(slot);
    if seed % 4 >= 2 {
        world.lower_encoding_limits();
    }
    (world, slot)
}

fn copy_under_load(seed: u64) {
    let mut rng = fastrand::Rng::with_seed(seed);
    let (mut world, slot) = world_with_owned_slot(2, seed);
    add_filler_keys(&mut world.0[0]);

    let mut now = NOW;
    for _ in 0..50 {
        run_random_commands(&mut world.0[0], &mut rng, &mut now);
    }

    let replica = world.id(1);
    // For some seeds, copy the slot together with another slot of its shard, so that they share chunks.
    let mut filled = vec![slot];
    if seed.is_multiple_of(3) {
        filled.insert(0, slot ^ rondache_store::SHARDS as u16);
        world.assign_slot_to_first_node(filled[0]);
    }
    filled.iter().for_each(|slot| world.0[0].storage.execute_order(*slot, Order::Fill(replica)));

    loop {
        run_random_commands(&mut world.0[0], &mut rng, &mut now);
        match rng.u8(..4) {
            0 => drop(world.deliver_frames_and_acks(0, 1)),
            1 => world.reconnect(0, 1),
            _ => {
                if world.0[0].mover.step(0, now) == Step::Idle {
                    break;
                }
            }
        }
    }

    world.deliver_all_frames();
    let synced = Vec::from_iter(filled.iter().map(|slot| (*slot, Event::Synced { epoch: 1, to: replica })));
    assert_eq!(world.0[0].drain_events(), synced, "seed {seed}: the replica is made, and nothing else");
    world.assert_same(slot, 0, 1, &format!("seed {seed}, after the replica"));

    for _ in 0..20 {
        run_random_commands(&mut world.0[0], &mut rng, &mut now);
        if rng.bool() {
            world.deliver_frames_and_acks(0, 1);
        }
    }

    world.deliver_all_frames();
    world.assert_same(slot, 0, 1, &format!("seed {seed}, after live effects"));
    assert_eq!(world.0[0].drain_events(), [], "seed {seed}");
}

#[test]
fn a_replica_that_is_made_under_load_holds_what_its_owner_holds() {
    for seed in 0..12 {
        copy_under_load(seed);
    }
}

fn check_repeated_handoffs(seed: u64) {
    let mut rng = fastrand::Rng::with_seed(seed);
    let (mut world, slot) = world_with_owned_slot(3, seed);

    let mut now = NOW;
    for _ in 0..30 {
        run_random_commands(&mut world.0[0], &mut rng, &mut now);
    }
    world.replicate(slot, 0, 1);
    world.replicate(slot, 0, 2);

    let mut owner = 0;
    for round in 0..12 {
        for _ in 0..5 {
            run_random_commands(&mut world.0[owner], &mut rng, &mut now);
        }

        let taker = (owner + 1 + rng.usize(..2)) % 3;
        world.hand_off(slot, owner, taker, &[3 - owner - taker]);
        owner = taker;

        for _ in 0..3 {
            run_random_commands(&mut world.0[owner], &mut rng, &mut now);
        }
        world.deliver_all_frames();
        for other in (0..3).filter(|other| *other != owner) {
            world.assert_same(slot, owner, other, &format!("seed {seed}, round {round}"));
        }
    }

    assert!(world.0.iter_mut().all(|node| node.drain_events().is_empty()), "seed {seed}");
}

#[test]
fn owners_and_replicas_hold_the_same_through_many_handoffs() {
    for seed in 0..12 {
        check_repeated_handoffs(seed);
    }
}

#[test]
fn a_flush_reaches_the_replicas_also_while_they_are_made() {
    let slot = slot_of(b"{t}");
    let mut world = World::new(2, 1);
    world.assign_slot_to_first_node(slot);
    add_filler_keys(&mut world.0[0]);

    let replica = world.id(1);
    world.0[0].storage.execute_order(slot, Order::Fill(replica));
    for _ in 0..2 {
        assert_eq!(world.0[0].mover.step(0, NOW), Step::Sent);
    }

    world.0[0].run("FLUSHALL");
    world.0[0].run("SET {t}after 1");
    world.0[0].finish_slot_copies();
    world.deliver_all_frames();

    assert_eq!(world.0[1].content(slot).len(), 1);
    world.assert_same(slot, 0, 1, "after the flush");

    world.0[0].run("FLUSHDB");
    world.deliver_all_frames();
    assert!(world.0[1].content(slot).is_empty());
}

#[test]
fn discarded_keys_of_a_large_shard_go_with_a_sweep_or_before_the_next_role() {
    for becomes_owner in [false, true] {
        let (mut world, slot) = world_with_owned_slot(2, 0);
        add_filler_keys(&mut world.0[0]);
        world.replicate(slot, 0, 1);

        let replica = &mut world.0[1];
        replica.storage.execute_order(slot, Order::Discard);
        assert_eq!(replica.content(slot).len() as u64, FILLER_KEY_COUNT);

        match becomes_owner {
            true => replica.node.store.with_slot_control(slot, |control| control.become_owner(2, true, &[], NOW)),
            false => (0..32).for_each(|turn| {
                replica.mover.maintain(rondache_protocol::slot::SLOTS, BootTime::from_ms(turn * 100), NOW)
            }),
        }
        assert!(replica.content(slot).is_empty());
    }
}
