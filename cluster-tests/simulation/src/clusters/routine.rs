//! What operators and their machines do in an ordinary week. Each function plays one round of a scenario.

use std::collections::BTreeSet;

use rondache_protocol::resp::value::Value;

use super::{
    scenarios::{SETTLE_TIMEOUT_MS, recover},
    world::World,
};

/// After this time, a slow node has lost its slots.
const SLOW_NODE_REPLACED_MS: u64 = 10_000;

/// Restarts each node as soon as the one before has started, as `docker restart a b c` does.
pub(super) fn restart_in_turn(world: &mut World) {
    let pause_ms_max = [20, 700, 3_000][world.random.usize(..3)];
    for host in 0..world.hosts.len() {
        world.stop_and_wait(host);
        world.restart(host);
        world.run_for_random(0..pause_ms_max);
    }
    world.settle(SETTLE_TIMEOUT_MS);
}

/// Replaces a node by one without files, whose network comes up late.
pub(super) fn replace_with_late_network(world: &mut World) {
    let host = world.random_active_host();
    if world.random.bool() || !world.kill_if_quorum_remains(host) {
        world.stop_and_wait(host);
    }
    world.cut_off(&BTreeSet::from([host]), false);
    world.restart(host);
    world.run_for_random(0..15_000);
    recover(world);
}

/// A machine vanishes, and one with another address takes its place, as in an autoscaling group.
pub(super) fn replace_machine(world: &mut World) {
    world.retire(world.active_hosts()[0]);
    world.run_for_random(3_000..6_000);
    world.add_host();
    world.settle(SETTLE_TIMEOUT_MS);
}

/// The replication streams of a node get too thin for its writes. Then the node may die.
pub(super) fn thin_out_links(world: &mut World) {
    let host = world.random_active_host();
    world.thin_out_streams_of(host);
    world.host_with_stuck_rows = world.random.bool().then_some(host);
    world.run_for_random(1_000..15_000);
    if world.random.u8(..3) > 0 {
        world.kill(host);
        world.run(3_000);
    }
    recover(world);
}

/// A node stops again and again, but never for so long that it counts as dead.
pub(super) fn slow_down_one_node(world: &mut World) {
    let host = world.random_active_host();
    world.hosts_without_clients.insert(host);
    let answers_in_5_s = |world: &mut World| {
        let before = world.history.answered;
        world.run(5_000);
        world.history.answered - before
    };
    let usual = answers_in_5_s(world);

    world.slow_down([host]);
    world.run(SLOW_NODE_REPLACED_MS);
    let answers = answers_in_5_s(world);
    if answers < usual / 2 {
        world.fail(&format!("beside a slow node, clients of the others got {answers} replies in place of {usual}"));
    }

    recover(world);
    world.hosts_without_clients.clear();
}

/// All nodes stop again and again, as their machine does when it is overloaded.
pub(super) fn slow_down_all_nodes(world: &mut World) {
    let owners = world.serving_host_by_slot();
    world.slow_down(0..world.hosts.len());
    for _ in 0..2 * SLOW_NODE_REPLACED_MS / 100 {
        world.run(100);
        if world.serving_host_by_slot().iter().any(|(slot, host)| owners[slot] != *host) {
            world.fail("a slot has moved, although all nodes are slow");
        }
    }
    recover(world);
}

/// Two nodes are cut apart, and both push to a list of their whole database, one far more often than the other.
pub(super) fn push_on_both_sides(world: &mut World) {
    world.set_clients_running(false);
    world.settle(SETTLE_TIMEOUT_MS);
    world.cut_off(&BTreeSet::from([0]), false);
    world.run(5_000);

    let list = format!("jobs:{}", world.now);
    let losses = world.reported_losses();
    let mut pushes = [world.random.i64(1..5), world.random.i64(50..200)];
    world.random.shuffle(&mut pushes);
    for (host, count) in pushes.into_iter().enumerate() {
        (0..count).for_each(|_| drop(world.run_at_host(host, &format!("RPUSH {list} job"))));
        world.run_for_random(0..1_000);
    }

    recover(world);
    let length = world.run_at_host(world.serving_host_by_slot()[&0], &format!("LLEN {list}"));
    if length != Value::Integer(pushes[0].max(pushes[1])) || world.reported_losses() == losses {
        world.fail(&format!("after {pushes:?} pushes the list has {length:?}; losses: {:?}", world.reported_losses()));
    }
    world.set_clients_running(true);
}

/// A rolling restart of nodes without files adds items to the configuration, or removes them.
pub(super) fn change_configuration(world: &mut World) {
    world.options.configures_extras ^= true;
    for host in 0..world.hosts.len() {
        world.stop_and_wait(host);
        world.run_for_random(0..3_000);
        world.restart(host);
        world.settle(SETTLE_TIMEOUT_MS);
    }
    world.check_configured_extras();
}
