//! Simulates whole nodes in one thread, in virtual time. Clients send commands, and their histories are checked. One
//! seed always gives the same run.
//!
//! | module | holds |
//! |---|---|
//! | `clients` | clients, and the replies that they got |
//! | `faults` | the faults of a run |
//! | `node` | the parts of one node, put together |
//! | `partition` | a cluster that is cut in two, and which replies its minority may send |
//! | `shield` | an application under a rule of the shield, while owners change |
//! | `wires` | connections: they deliver in order, or break |
//! | `world` | the hosts, the order of events, and the invariants |
//!
//! *Real* parts: `Membership`, the coordinator, routes, the guard, replication, the store, sessions and batches
//! (`remote::entry`, `session::batch`), remote requests and their links, `remote::owner`, and replies that wait for
//! acknowledgements. All of them read simulated clocks (`system::clock::simulated`).
//!
//! *Modelled* parts: the network; the loops of `runtime/`, `thread/` and `replication::link`; the checks at the bus
//! port; threads, which take turns here; and placements, because the real ones need 16384 slots. Clients send GET, SET,
//! INCR and DEL, and in some scenarios also MGET, MSET, DEL of several slots, transactions and pipelines. Only reads
//! under a rule of the shield block.
//!
//! `RONDACHE_SIM_SEEDS=500 cargo test -p rondache-server --lib simulation::` runs many seeds.
//! `RONDACHE_SIM_SEED=123` runs one again, and `RONDACHE_SIM_TRACE=1` shows its steps.

mod clients;
mod faults;
mod node;
mod partition;
mod shield;
mod wires;
mod world;

use rondache_cluster::simulation;

use self::{faults::Scenario, world::World};

/// Seeds that have found a bug.
const REGRESSIONS: &[u64] = &[
    25, 39, 41, 420, 543, 578, 946, 1196, 1225, 1_000_030, 1_000_034, 1_000_544, 1_000_561, 1_000_692, 1_000_695,
    1_001_243, 2_000_006, 2_000_040, 2_000_331, 2_000_347, 2_000_414, 2_000_419, 2_000_450, 2_000_844, 3_000_060,
    3_000_067, 3_000_084, 4_001_222, 4_001_692, 5_000_021, 9_000_139, 2_000_540, 2_001_966, 3_000_547, 4_000_513,
    4_001_330, 4_001_600, 6_000_403, 6_000_491, 6_000_806, 6_001_698, 6_001_996, 5352, 3_005_499, 9_004_497, 9_005_351,
];
/// Seeds per scenario, unless the environment asks for more.
const SEEDS: u64 = 4;

/// Runs one cluster with its faults. Returns a digest of the trace.
fn run(seed: u64, scenario: Scenario) -> u64 {
    let mut random = fastrand::Rng::with_seed(seed);
    let mut world = World::new(seed, scenario.options(&mut random));
    world.start(random.usize(3..6));
    scenario.play(&mut world);
    world.trace()
}

fn run_all(number: u64, scenario: Scenario) {
    simulation::run_all(number, REGRESSIONS, SEEDS, |seed| run(seed, scenario));
}

#[test]
fn single_faults_cause_no_error_and_no_inconsistent_read() {
    run_all(0, Scenario::Calm);
}

#[test]
fn replicas_equal_their_owners_after_any_faults() {
    run_all(1, Scenario::Rough);
}

#[test]
fn clients_of_the_others_see_no_error_when_a_node_is_cut_off() {
    run_all(2, Scenario::Isolation);
}

#[test]
fn acknowledged_writes_survive_a_partition_whose_minority_refuses_writes() {
    run_all(3, Scenario::Majority);
}

#[test]
fn commands_on_several_keys_and_pipelines_survive_single_faults() {
    run_all(4, Scenario::Several);
}

#[test]
fn reads_from_replicas_are_at_most_seconds_old() {
    run_all(5, Scenario::Replicas);
}

#[test]
fn node_that_falters_and_then_dies_costs_no_key() {
    run_all(6, Scenario::Faltering);
}

#[test]
fn survivors_make_replicas_again_until_one_is_left() {
    run_all(7, Scenario::Dwindling);
}

#[test]
fn clients_see_no_error_while_two_nodes_cannot_reach_each_other() {
    run_all(8, Scenario::Parted);
}

#[test]
fn replicas_equal_their_owners_after_evictions_and_any_faults() {
    run_all(9, Scenario::Pressure);
}

#[test]
fn nodes_become_one_cluster_after_a_restart_of_all() {
    run_all(10, Scenario::Blackout);
}

#[test]
fn node_that_starts_its_cluster_again_yields_to_the_living_one() {
    run_all(11, Scenario::FalseStart);
}

#[test]
fn replica_follows_its_owner_again_after_a_claim_whose_row_was_lost() {
    run_all(12, Scenario::LostClaim);
}

#[test]
fn one_seed_gives_one_trace() {
    assert_eq!(run(1_000_007, Scenario::Rough), run(1_000_007, Scenario::Rough));
    assert_ne!(run(1_000_007, Scenario::Rough), run(1_000_008, Scenario::Rough));
}
