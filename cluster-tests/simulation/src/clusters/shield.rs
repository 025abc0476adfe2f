//! The shield through handoffs, failovers and cuts. `clients::look_aside` checks the replies.

use std::collections::BTreeSet;

use rondache_cluster::simulation;

use super::{
    SEEDS,
    clients::look_aside::{CONVERGENCE_TIME_MS, WAIT_MS},
    scenarios::SETTLE_TIMEOUT_MS,
    world::{Options, World},
};

/// The scenario id of these runs.
const SCENARIO_ID: u64 = 99;
/// The longest time by which a handoff, a crash or a partition may delay a request. In addition, a read may wait
/// for another client's load twice: at the old owner and at the new one.
const HANDOFF_DELAY_MS_MAX: u64 = 250;
const CRASH_DELAY_MS_MAX: u64 = 1_000;
const PARTITION_DELAY_MS_MAX: u64 = 3_500;

#[test]
fn shield_limits_loads_and_waits_and_converges_while_owners_change() {
    simulation::run_all_seeds(SCENARIO_ID, SEEDS, |seed| {
        let mut world =
            World::new(seed, Options { is_shielded: true, write_acks: 0, clients: 20, ..Options::default() });
        world.set_clients_running(false);
        world.start(4);
        world.settle(SETTLE_TIMEOUT_MS);
        world.set_clients_running(true);

        for allows_concurrent_loads in [false, true] {
            world.look_aside.allows_concurrent_loads = allows_concurrent_loads;
            play_handoff_or_failover(&mut world);
        }
        world.trace_digest()
    });
}

/// Causes a handoff or a failover while clients run. Writers stop shortly after it. Readers continue until the cache
/// must agree with the origin again, and a little longer.
fn play_handoff_or_failover(world: &mut World) {
    let host = world.random_active_host();
    let compared = world.look_aside.compared;
    world.look_aside.read_ms_max = 2 * WAIT_MS + HANDOFF_DELAY_MS_MAX;
    world.look_aside.is_writing = true;

    // Keep clients away from this host: a DEL that is lost with its entry node would leave a stale value, through no
    // fault of the cache.
    world.hosts_without_clients.insert(host);
    world.run(2_000);

    match world.random.u8(..4) {
        0 => world.terminate_if_enough_remain(host),
        1 => assert!(world.try_add_node()),
        2 => {
            world.look_aside.read_ms_max = 2 * WAIT_MS + CRASH_DELAY_MS_MAX;
            assert!(world.kill_if_quorum_remains(host));
        }
        _ => {
            world.look_aside.read_ms_max = 2 * WAIT_MS + PARTITION_DELAY_MS_MAX;
            world.cut_off(&BTreeSet::from([host]), false);
        }
    }

    let ms = world.random.u64(..1_500);
    world.run(ms);
    world.look_aside.is_writing = false;
    world.run(CONVERGENCE_TIME_MS + 1_000);

    world.heal();
    world.restart_all();
    world.settle(SETTLE_TIMEOUT_MS);
    world.hosts_without_clients.clear();
    assert!(world.look_aside.compared > compared + 50, "too few values were compared to show anything");
}
