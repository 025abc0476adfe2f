//! Simulates whole nodes in one thread, in virtual time. Clients send commands, and their histories are checked. One
//! seed always gives the same run.
//!
//! | module | holds |
//! |---|---|
//! | `booting` | former members that boot in any order, or before their network |
//! | `clients` | clients, and the replies that they got |
//! | `scenarios` | the faults of a run |
//! | `ailing` | one node that is frozen, blocked or lossy, with clients that give up |
//! | `lossy` | what lost packets do to datagrams and connections |
//! | `node` | the parts of one node, put together |
//! | `partition` | a cluster that is cut in two, and which replies its minority may send |
//! | `renames` | sessions that are renamed across slots, while owners change |
//! | `routine` | restarts in turn, replaced machines, thin links, slow nodes, changed configurations |
//! | `shield` | an application under a rule of the shield, while owners change |
//! | `wires` | connections: they deliver in order, or break |
//! | `world` | the hosts, the order of events, and the invariants |
//!
//! *Real* parts: `Membership`, the coordinator with thaws, leaves, stops and restarts, snapshots, routes, the guard,
//! replication, the store, sessions and batches
//! (`remote::entry`, `executor::batch`), remote requests and their links, `remote::owner`, and replies that wait for
//! acknowledgements. All of them read simulated clocks (`system::clock::simulated`).
//!
//! *Modelled* parts: the network; the disk; the loops of `lifecycle/`, `thread/` and `replication::link`; the checks at the bus
//! port; threads, which take turns here; and placements, because the real ones need 16384 slots. Clients send GET, SET,
//! INCR and DEL, the same for hashes, and in some scenarios also MGET, MSET, DEL of several slots, transactions and pipelines. Two of them
//! wait in BLPOP, one caches values, and an operator changes the catalog.
//!
//! `RONDACHE_SIM_SEEDS=500 cargo slow-test clusters::` runs many seeds.
//! `TEST_SEED=123` runs one again, and `RONDACHE_SIM_TRACE=1` shows its steps.

mod ailing;
mod booting;
mod clients;
mod lossy;
mod node;
mod partition;
mod renames;
mod routine;
mod scenarios;
mod shield;
mod wires;
mod world;

use std::{collections::BTreeSet, sync::Mutex};

use rondache_cluster::simulation;

use self::{
    scenarios::Scenario,
    world::{
        CoveragePoint::{
            self, Checked, EmptyBeginning, Eviction, Failover, Forgotten, MergedRead, Outdated, TwoOwners,
        },
        Guarantee::{Linearizable, NoOutdatedValue, OldKeysStay},
        World,
    },
};

/// Seeds per scenario, unless the environment asks for more.
const SEEDS: u64 = 6;
const SEEDS_OF_LONG_SCENARIO: u64 = 3;

/// Runs one cluster with its faults.
fn run(seed: u64, scenario: Scenario) -> World {
    let mut world = World::new(seed, scenario.options(&mut fastrand::Rng::with_seed(seed)));
    scenario.play(&mut world);
    world
}

/// Runs a scenario with each random seed. Fails unless each of the `situations` has occurred in some run.
fn run_all(scenario: Scenario, situations: &[CoveragePoint]) {
    run_seeds(scenario, SEEDS, situations);
}

/// As [`run_all`], for a scenario that needs another number of seeds.
fn run_seeds(scenario: Scenario, usual: u64, situations: &[CoveragePoint]) {
    let reached = Mutex::new(BTreeSet::new());
    let count = simulation::run_all_seeds(scenario as u64, usual, |seed| {
        let mut world = run(seed, scenario);
        reached.lock().unwrap().append(&mut world.reached);
        world.trace_digest()
    });
    let reached = reached.into_inner().unwrap();
    assert!(
        count < usual.min(SEEDS) || situations.iter().all(|wanted| reached.contains(wanted)),
        "only {reached:?} was reached"
    );
}

#[test]
fn single_faults_cause_no_error_and_no_inconsistent_read() {
    run_all(Scenario::Calm, &[Failover, MergedRead, Checked(Linearizable)]);
}

#[test]
fn guarantees_hold_under_arbitrary_faults() {
    run_all(Scenario::Rough, &[Failover, TwoOwners, Checked(NoOutdatedValue)]);
}

#[test]
fn clients_of_the_others_see_no_error_when_a_node_is_cut_off() {
    run_all(Scenario::Isolation, &[TwoOwners, Checked(Linearizable)]);
}

#[test]
fn acknowledged_writes_survive_a_partition_whose_minority_refuses_writes() {
    run_seeds(Scenario::Majority, SEEDS_OF_LONG_SCENARIO, &[Failover, Checked(Linearizable)]);
}

#[test]
fn commands_on_several_keys_and_pipelines_survive_single_faults() {
    run_all(Scenario::Several, &[Failover, Checked(Linearizable)]);
}

#[test]
fn reads_from_replicas_are_at_most_seconds_old() {
    run_all(Scenario::Replicas, &[Failover, Checked(Linearizable)]);
}

#[test]
fn node_that_falters_and_then_dies_costs_no_key() {
    run_seeds(Scenario::Faltering, SEEDS_OF_LONG_SCENARIO, &[Failover, Checked(Linearizable)]);
}

#[test]
fn survivors_make_replicas_again_until_one_is_left() {
    run_seeds(Scenario::Dwindling, SEEDS_OF_LONG_SCENARIO, &[Failover, Checked(Linearizable)]);
}

#[test]
fn clients_see_no_error_while_two_nodes_cannot_reach_each_other() {
    run_all(Scenario::SingleLinkCut, &[Checked(Linearizable)]);
}

#[test]
fn replicas_equal_their_owners_after_evictions_and_any_faults() {
    run_all(Scenario::Pressure, &[Eviction, Failover]);
}

#[test]
fn nodes_become_one_cluster_after_a_restart_of_all() {
    run_seeds(Scenario::Blackout, SEEDS_OF_LONG_SCENARIO, &[Checked(NoOutdatedValue)]);
}

#[test]
fn node_that_starts_its_cluster_again_yields_to_the_living_one() {
    run_seeds(Scenario::FalseStart, SEEDS_OF_LONG_SCENARIO, &[TwoOwners, Checked(Linearizable)]);
}

#[test]
fn replica_follows_its_owner_again_after_a_claim_whose_row_was_lost() {
    run_seeds(Scenario::LostClaim, SEEDS_OF_LONG_SCENARIO, &[Checked(Linearizable)]);
}

#[test]
fn nothing_that_either_side_of_a_partition_deleted_comes_back() {
    run_all(Scenario::Split, &[TwoOwners, EmptyBeginning, Outdated, Forgotten, Checked(OldKeysStay)]);
}

#[test]
fn node_that_returns_just_before_a_death_serves_no_old_value() {
    run_seeds(Scenario::Returning, SEEDS_OF_LONG_SCENARIO, &[Failover, EmptyBeginning, Checked(NoOutdatedValue)]);
}

#[test]
fn frozen_quorum_does_not_undo_the_writes_of_a_node_that_went_on() {
    run_all(Scenario::FrozenQuorum, &[EmptyBeginning, Checked(NoOutdatedValue)]);
}

#[test]
fn frozen_node_runs_no_write_that_has_waited_for_it() {
    run_all(Scenario::GivingUp, &[Failover, CoveragePoint::GivenUp, Checked(Linearizable), Checked(OldKeysStay)]);
}

#[test]
fn blocked_workers_cost_no_key() {
    run_all(Scenario::Blocked, &[Failover, CoveragePoint::GivenUp, Checked(OldKeysStay)]);
}

#[test]
fn lossy_node_costs_no_key() {
    run_all(Scenario::Lossy, &[Failover, TwoOwners, Checked(OldKeysStay)]);
}

#[test]
fn frozen_node_expires_no_living_key() {
    run_all(Scenario::Renewing, &[Failover, CoveragePoint::ExpiredEvent]);
}

#[test]
fn node_that_is_cut_off_again_and_again_revives_no_key() {
    run_seeds(Scenario::Flapping, SEEDS_OF_LONG_SCENARIO, &[TwoOwners, Outdated, Checked(OldKeysStay)]);
}

#[test]
fn death_while_three_sides_meet_again_revives_no_key() {
    run_seeds(Scenario::Shattered, 4 * SEEDS, &[TwoOwners, Outdated, Checked(NoOutdatedValue)]);
}

#[test]
fn upgrade_and_the_way_back_cause_no_error() {
    run_seeds(Scenario::Upgrade, SEEDS_OF_LONG_SCENARIO, &[CoveragePoint::VersionRaised, Checked(Linearizable)]);
}

#[test]
fn planned_stops_lose_no_write_and_crashes_revive_no_key() {
    run_seeds(Scenario::Restart, SEEDS_OF_LONG_SCENARIO, &[CoveragePoint::Restored, Checked(Linearizable)]);
}

#[test]
fn largest_number_of_replicas_is_reached_again_after_each_fault() {
    run_all(Scenario::FullRows, &[Checked(Linearizable)]);
}

#[test]
fn restarts_in_turn_lose_no_write() {
    run_all(Scenario::InTurn, &[Checked(Linearizable)]);
}

#[test]
fn new_node_with_a_late_network_founds_no_cluster() {
    run_all(Scenario::LateNetwork, &[Checked(Linearizable)]);
}

#[test]
fn machines_can_be_replaced_without_end() {
    run_all(Scenario::Autoscaling, &[Failover, Checked(Linearizable)]);
}

#[test]
fn thin_links_cost_a_second_of_writes_at_most() {
    run_seeds(Scenario::ThinLinks, SEEDS_OF_LONG_SCENARIO, &[Failover, Checked(OldKeysStay)]);
}

#[test]
fn slow_node_loses_its_slots_unless_all_are_slow() {
    run_seeds(Scenario::Slow, SEEDS_OF_LONG_SCENARIO, &[Failover, Checked(Linearizable)]);
}

#[test]
fn side_with_more_effects_keeps_a_whole_database() {
    run_all(Scenario::Rivals, &[TwoOwners]);
}

#[test]
fn cluster_follows_the_configuration_of_nodes_without_files() {
    run_all(Scenario::Reconfiguration, &[Checked(Linearizable)]);
}

/// A slow disk delays the founder's first tick. By its clock, the joiner may be the older node.
#[test]
fn node_that_joins_a_slow_founder_waits_for_its_slot_table() {
    for seed in 0..20 {
        let mut world = World::new(seed, world::Options { skew_ms_max: 100, ..Default::default() });
        world.start(2);
        world.set_clients_running(false);
        world.freeze(0, 400);
        world.drop_coordinator_messages_to(1);
        world.run(2_000);
        assert_eq!(world.reported_losses(), 0, "seed {seed}");
        world.heal();
        world.settle(scenarios::SETTLE_TIMEOUT_MS);
    }
}

/// Orders of events that only one of thousands of seeds has. A change of a scenario or of the timing can spoil them.
#[test]
fn seeds_that_have_found_rare_faults_pass() {
    run(1_100_112, Scenario::Rough);
    run(30_100_148, Scenario::Lossy);
    run(28_100_854, Scenario::GivingUp);
    run(17_102_050, Scenario::Restart);
    run(1_103_100, Scenario::Rough);
    run(23_103_556, Scenario::ThinLinks);
    run(30_104_203, Scenario::Lossy);
    run(1_811_199, Scenario::Rough);
    run(1_813_134, Scenario::Rough);
    run(13_812_041, Scenario::Split);
    run(14_811_232, Scenario::Returning);
}

#[test]
fn former_member_with_a_late_network_does_not_serve_alone() {
    run_seeds(Scenario::LateReboot, SEEDS_OF_LONG_SCENARIO, &[]);
}

#[test]
fn keys_of_a_stop_come_back_in_any_order_of_booting() {
    run_seeds(Scenario::BootOrder, SEEDS_OF_LONG_SCENARIO, &[CoveragePoint::Restored, Checked(Linearizable)]);
}

#[test]
fn quorum_that_stops_without_a_member_saves_all_keys() {
    run_seeds(Scenario::QuorumStop, SEEDS_OF_LONG_SCENARIO, &[CoveragePoint::Restored]);
}

#[test]
fn sides_that_boot_apart_lose_no_saved_key_and_revive_none() {
    run_seeds(Scenario::BootApart, 1, &[TwoOwners, Outdated]);
}

#[test]
fn cluster_that_boots_with_fewer_nodes_gets_a_quorum() {
    run_seeds(Scenario::BootFewer, 1, &[CoveragePoint::Restored]);
}

#[test]
fn one_seed_gives_one_trace() {
    let [first, again, other] = [1_000_007, 1_000_007, 1_000_008].map(|seed| run(seed, Scenario::Rough).trace_digest());
    assert!(first == again && first != other);
}
