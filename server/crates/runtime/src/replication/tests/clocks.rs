//! Wall clocks that jump. Deadlines are points in time: a jump changes when they are reached, but not the deadlines.

use super::*;

const HOUR_MS: u64 = 3_600_000;

fn slot() -> u16 {
    slot_of(b"{t}")
}

/// An owner with a replica, and three keys: one expires after a minute, one after two hours, one never.
fn world_with_expiring_keys() -> World {
    let mut world = World::new(2, 1);
    world.assign_slot_to_first_node(slot());
    for line in ["SET {t}minute v EX 60", "SET {t}hours v EX 7200", "SET {t}ever v"] {
        assert_eq!(world.0[0].run(line), "+OK|");
    }
    world.replicate(slot(), 0, 1);
    world
}

/// The keys that exist on a node at this time.
fn existing_keys_at(world: &mut World, node: usize, now: UnixTime) -> Vec<&'static str> {
    let mut has = |key: &&str| world.0[node].run_at(now, &format!("EXISTS {{t}}{key}")) == ":1|";
    ["minute", "hours", "ever"].into_iter().filter(|key| has(key)).collect()
}

#[test]
fn a_clock_that_jumps_an_hour_ahead_ends_what_had_less_than_that_to_live_and_nothing_else() {
    let mut world = world_with_expiring_keys();
    assert_eq!(existing_keys_at(&mut world, 0, NOW + HOUR_MS), ["hours", "ever"]);
    world.deliver_all_frames();
    world.assert_same(slot(), 0, 1, "after the jump");
}

#[test]
fn a_clock_that_jumps_an_hour_back_lengthens_no_deadline() {
    let mut world = world_with_expiring_keys();
    let deadline = |world: &mut World, now| world.0[0].run_at(now, "PEXPIRETIME {t}minute");
    let before = deadline(&mut world, NOW);
    assert_eq!(before, format!(":{}|", NOW + 60_000));
    assert_eq!(deadline(&mut world, NOW - HOUR_MS), before);
    // Effects written after the jump carry an earlier time. The replica still applies them in their order.
    assert_eq!(world.0[0].run_at(NOW - HOUR_MS, "SET {t}later v EX 60"), "+OK|");
    world.deliver_all_frames();
    world.assert_same(slot(), 0, 1, "after the jump");
    assert_eq!(world.0[0].drain_events(), []);
    assert_eq!(existing_keys_at(&mut world, 0, NOW + 60_000), ["hours", "ever"]);
}

#[test]
fn a_slot_that_goes_to_a_node_whose_clock_is_ahead_keeps_its_deadlines() {
    let mut world = world_with_expiring_keys();
    let before = world.0[0].content(slot());
    world.hand_off(slot(), 0, 1, &[]);
    assert_eq!(world.0[1].content(slot()), before, "deadlines travel as points in time");
    assert_eq!(
        existing_keys_at(&mut world, 1, NOW + HOUR_MS),
        ["hours", "ever"],
        "by the new owner's clock from now on"
    );
}

#[test]
fn hash_whose_last_field_has_expired_is_gone_at_its_replica() {
    let mut world = world_with_expiring_keys();
    world.0[0].run("HSETEX {t}hash EX 1 FIELDS 1 field v");
    world.0[0].run_at(NOW + 1000, "HDEL {t}hash field");
    world.deliver_all_frames();
    assert_eq!(world.0[1].run("EXISTS {t}hash"), ":0|");
}
