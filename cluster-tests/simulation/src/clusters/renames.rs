//! RENAME across slots through handoffs and failovers, with `write-acks 1`. `clients::sessions` checks the replies.

use rondache_cluster::simulation;
use rondache_protocol::slot::slot_of;

use super::{
    SEEDS_OF_LONG_SCENARIO,
    clients::sessions::FLUSHING_CLIENT,
    scenarios::SETTLE_TIMEOUT_MS,
    world::{Options, STEP_MS, World},
};

/// The scenario id of these runs.
const SCENARIO_ID: u64 = 98;
/// Enough for all steps of a rename.
const FLUSH_DELAY_MS: u64 = 400;

#[test]
fn renamed_sessions_are_neither_lost_nor_revived() {
    simulation::run_all_seeds(SCENARIO_ID, SEEDS_OF_LONG_SCENARIO, |seed| {
        let mut world = World::new(seed, Options { has_sessions: true, clients: 12, ..Options::default() });
        world.set_clients_running(false);
        world.start(4);
        world.settle(SETTLE_TIMEOUT_MS);

        play_slow_flushes(&mut world);
        check_and_forget_sessions(&mut world);

        // A flush excuses every loss, so only some rounds have flushes.
        for sends_flushes in [false, true, false] {
            world.sessions.sends_flushes = sends_flushes;
            play_handoff_or_failover(&mut world);
            check_and_forget_sessions(&mut world);
        }
        world.trace_digest()
    });
}

/// Flushes reach one node much later than the others, so that its sessions have time to escape.
fn play_slow_flushes(world: &mut World) {
    // All clients have connected to the node that was ready first. Spread them over the others.
    let late = world.host_of_client(FLUSHING_CLIENT).expect("the cluster has settled");
    world.hosts_without_clients.insert(late);
    world.run(STEP_MS);

    let entry = world.host_of_client(FLUSHING_CLIENT).expect("the cluster has settled");
    world.network.slow_ms.insert((entry, late), FLUSH_DELAY_MS);

    world.sessions.sends_flushes = true;
    world.set_clients_running(true);
    world.run(15_000);

    world.set_clients_running(false);
    world.heal();
    world.hosts_without_clients.clear();
    world.settle(SETTLE_TIMEOUT_MS);
}

fn play_handoff_or_failover(world: &mut World) {
    world.degrade_links(0, 40);
    world.set_clients_running(true);
    world.run_for_random(1_500..2_500);

    let host = world.random_active_host();
    match world.random.u8(..4) {
        0 => world.terminate_if_enough_remain(host),
        1 => _ = world.try_add_node(),
        _ => assert!(world.kill_if_quorum_remains(host)),
    }
    world.run(4_000);

    world.heal();
    world.restart_all();
    world.settle(SETTLE_TIMEOUT_MS);
    world.set_clients_running(false);
}

fn check_and_forget_sessions(world: &mut World) {
    let sessions = std::mem::take(&mut world.sessions);
    assert!(sessions.rename_count > 0, "no rename has succeeded");

    let owners = world.serving_host_by_slot();
    sessions.check_keys(|name| world.run_at_host(owners[&slot_of(name.as_bytes())], &format!("LRANGE {name} 0 -1")));
    world.check_replica_contents();
}
