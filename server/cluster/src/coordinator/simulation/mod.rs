//! Simulates clusters of coordinators in one thread. The data plane and the network are models.
//!
//! | module | holds |
//! |---|---|
//! | `plane` | a data plane that keeps a list of writes for each slot |
//! | `members` | each node's view of the members |
//! | `world` | the nodes, the order of events, and the checks |
//!
//! `RONDACHE_SIM_SEEDS=500 cargo test --workspace --lib coordinator::simulation` runs many seeds.
//! `RONDACHE_SIM_SEED=123` runs one again.

mod members;
mod plane;
mod world;

use std::collections::BTreeSet;

use rondache_protocol::slot::SLOTS;

use self::world::{Options, World};
use crate::simulation;

/// Seeds that have found a bug, in the coordinator or in the model.
const REGRESSIONS: &[u64] = &[
    42, 89, 127, 152, 160, 181, 263, 267, 304, 353, 355, 375, 380, 874, 1_193, 3_000_029, 3_000_030, 3_000_040,
    1_000_017, 1_000_075, 1_000_080, 1_000_186, 1_000_725, 1_000_847, 1_000_908, 1_001_912, 2_000_019, 2_000_058,
    3_000_283, 3_000_375, 3_000_910, 1_001_198, 1_001_400, 1_001_748, 1_001_909, 1_001_960, 2_004_775,
];
/// Seeds per scenario, unless the environment asks for more.
const SEEDS: u64 = 12;

/// The scenarios.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scenario {
    /// One fault at a time: a node dies, restarts, joins or leaves. The cluster recovers before the next.
    Calm,
    /// Any faults at any time, but most nodes stay.
    Rough,
    /// A node is cut off from all others, takes slots over, and comes back.
    Isolation,
    /// Clients pause. A node freezes or is cut off, is back for less time than its slots need to be replicated, and
    /// then dies or is cut off again.
    Faltering,
    /// One node after the other dies, some of them a moment after they joined. Between two deaths there is time to
    /// replicate the slots.
    Dwindling,
    /// Two nodes cannot reach each other, but all others reach both.
    Parted,
}

impl Scenario {
    /// Whether no write may be lost that a replica has acknowledged.
    fn loses_nothing(self) -> bool {
        self != Self::Rough
    }

    fn play(self, world: &mut World) {
        world.is_strict = self == Self::Calm;
        world.settle(60_000);
        let faults = world.random.usize(4..9);
        for _ in 0..faults {
            match self {
                Self::Calm => calm(world),
                Self::Rough => rough(world),
                Self::Isolation => isolation(world),
                Self::Faltering => faltering(world),
                Self::Dwindling => return dwindling(world),
                Self::Parted => parted(world),
            }
        }
    }
}

fn calm(world: &mut World) {
    let busy_ms = world.random.u64(0..3_000);
    match world.random.u8(..4) {
        0 => world.crash(world.some_host()),
        1 => world.leave(world.some_host()),
        2 => world.join(),
        _ => {
            let host = world.some_host();
            world.crash(host);
            world.run(world.random.clone().u64(100..4_000));
            world.restart(host);
        }
    }
    // The next death may come during a join, but not right after another death.
    world.run(busy_ms);
    world.settle(60_000);
    if world.random.bool() {
        world.join();
        let while_moving_ms = world.random.u64(0..1_500);
        world.run(while_moving_ms);
    }
}

fn rough(world: &mut World) {
    match world.random.u8(..10) {
        0 | 1 => world.crash(world.some_host()),
        2 => world.restart_all(),
        3 => world.join(),
        4 => world.leave(world.some_host()),
        5 => {
            let ms = world.random.u64(500..8_000);
            world.freeze(world.some_host(), ms);
        }
        6 | 7 => {
            let (side, is_one_way) = (some_side(world), world.random.u8(..4) == 0);
            world.cut_off(&side, is_one_way);
        }
        8 => world.spoil_links(),
        _ => world.heal(),
    }
    let ms = world.random.u64(50..8_000);
    world.run(ms);
}

fn isolation(world: &mut World) {
    let side = BTreeSet::from([world.some_host()]);
    world.cut_off(&side, false);
    // Longer than the failover takes.
    let ms = world.random.u64(4_000..20_000);
    world.run(ms);
    world.heal();
    let ms = world.random.u64(0..3_000);
    world.run(ms);
    world.settle(60_000);
}

fn faltering(world: &mut World) {
    let ms = world.random.u64(0..2_000);
    world.run(ms);
    world.let_clients_write(false);
    world.settle(60_000);
    let host = world.some_host();
    let is_killed = world.random.bool();
    for _ in 0..if is_killed { 1 } else { 2 } {
        let ms = world.random.u64(1_700..3_000);
        if is_killed && world.random.bool() {
            world.freeze(host, ms);
        } else {
            world.cut_off(&BTreeSet::from([host]), false);
        }
        world.run(ms);
        world.heal();
        let ms = world.random.u64(100..500);
        world.run(ms);
    }
    if is_killed {
        world.crash(host);
    }
    world.settle(60_000);
    world.check_settled(true);
    world.let_clients_write(true);
    world.restart_all();
    world.settle(60_000);
}

/// After this time without a change of members every slot has its replicas, with or without a quorum.
const REPLICATED_AFTER_MS: u64 = 9_000;

fn dwindling(world: &mut World) {
    while world.up() > 1 {
        if world.random.u8(..3) == 0 {
            world.join();
            let ms = world.random.u64(10..1_000);
            world.run(ms);
            world.kill(world.hosts() - 1);
        } else {
            world.kill(world.some_host());
        }
        world.run(REPLICATED_AFTER_MS);
        world.check_replicated();
    }
}

fn parted(world: &mut World) {
    let (left, right) = (world.some_host(), world.some_host());
    world.part(left, right);
    world.run(REPLICATED_AFTER_MS);
    world.check_replicated();
    let ms = world.random.u64(0..8_000);
    world.run(ms);
    if world.random.bool() {
        world.crash(left);
        world.run(REPLICATED_AFTER_MS);
        world.check_replicated();
    }
    world.heal();
    world.settle(60_000);
}

fn some_side(world: &mut World) -> BTreeSet<usize> {
    let hosts = world.hosts();
    let count = world.random.usize(1..hosts.max(2));
    let mut side = BTreeSet::new();
    for _ in 0..count {
        side.insert(world.random.usize(..hosts));
    }
    side
}

/// Runs a cluster through the scenario's faults. Returns a digest of the trace.
fn run(seed: u64, scenario: Scenario) -> u64 {
    let mut world = World::new(seed, Options::default());
    world.start(3 + (seed % 3) as usize);
    scenario.play(&mut world);
    world.heal();
    world.settle(60_000);
    world.check_settled(scenario.loses_nothing());
    world.await_dropped_spares();
    world.trace()
}

fn run_all(number: u64, scenario: Scenario) {
    simulation::run_all(number, REGRESSIONS, SEEDS, |seed| run(seed, scenario));
}

#[test]
fn single_deaths_joins_and_leaves_lose_no_write() {
    run_all(0, Scenario::Calm);
}

#[test]
fn cluster_recovers_from_crashes_freezes_and_partitions() {
    run_all(1, Scenario::Rough);
}

#[test]
fn node_that_was_cut_off_costs_the_others_nothing_when_it_comes_back() {
    run_all(2, Scenario::Isolation);
}

#[test]
fn node_that_falters_and_then_dies_costs_no_key() {
    run_all(3, Scenario::Faltering);
}

#[test]
fn survivors_make_replicas_again_until_one_is_left() {
    run_all(4, Scenario::Dwindling);
}

#[test]
fn slots_keep_replicas_while_two_nodes_cannot_reach_each_other() {
    run_all(5, Scenario::Parted);
}

#[test]
fn all_16384_slots_move_within_seconds() {
    let options = Options { slots: SLOTS, starts_max: 1_000, uses_real_placer: true, ..Options::default() };
    let mut world = World::new(1, options);
    world.is_strict = true;
    world.start(3);
    world.settle(10_000);
    world.join();
    world.settle(10_000);
    world.crash(1);
    world.settle(10_000);
    world.leave(0);
    world.settle(10_000);
}

/// The time in which a cluster recovers from a partition. Provisional claims become firm after a second. Then a third
/// of the slots move.
const AGREED_AFTER_HEAL_MS: u64 = 4_000;

#[test]
fn node_that_comes_back_has_its_share_within_seconds() {
    let mut world = World::new(1, Options { slots: 1_024, starts_max: 64, ..Options::default() });
    world.start(3);
    world.settle(10_000);
    world.cut_off(&BTreeSet::from([2]), false);
    world.run(10_000);
    let lost = world.copies_lost(&[0, 1]);
    world.heal();
    world.settle(AGREED_AFTER_HEAL_MS);
    assert_eq!(world.copies_lost(&[0, 1]), lost, "copies that two nodes made of each other's slots");
}

#[test]
fn a_node_that_leaves_hands_each_slot_over_once() {
    for seed in 0..8 {
        let mut world = World::new(seed, Options::default());
        world.start(4);
        world.settle(10_000);
        let (before, owned) = (world.handovers(0), world.owned(2));
        world.leave(2);
        world.settle(10_000);
        assert_eq!(world.handovers(0) - before, owned, "seed {seed}: slots that were handed back");
    }
}

#[test]
fn one_seed_gives_one_trace() {
    assert_eq!(run(7, Scenario::Rough), run(7, Scenario::Rough));
    assert_ne!(run(7, Scenario::Rough), run(8, Scenario::Rough));
}
