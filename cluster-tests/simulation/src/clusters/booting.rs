//! Former members that boot in any order, or before their network. Each public function plays one round of a scenario.

use std::collections::BTreeSet;

use rondache_protocol::resp::value::Value;

use super::{
    clients::hash_tag_of,
    scenarios::{SETTLE_TIMEOUT_MS, recover},
    world::World,
};

/// The default of `restore-wait`.
const RESTORE_WAIT_MS: u64 = 30_000;

/// A machine of a running cluster reboots, and its network comes up late.
pub(super) fn reboot_with_late_network(world: &mut World) {
    let host = world.random_active_host();
    if world.random.bool() {
        world.kill(host);
    } else {
        world.stop_and_wait(host);
    }

    world.hosts_without_clients.insert(host);
    world.cut_off(&BTreeSet::from([host]), false);
    world.restart(host);

    let serves = |world: &World| {
        let node = world.hosts[host].node.as_ref().expect("a running node");
        (0..world.options.slots).any(|slot| node.serves_slot(slot))
    };
    let late_ms = world.random.u64(..RESTORE_WAIT_MS * 3 / 2);
    world.run_while(late_ms, |world| !serves(world));
    if serves(world) {
        world.fail(&format!("host {host} serves alone beside its running cluster"));
    }

    recover(world);
    world.hosts_without_clients.clear();
}

/// Some nodes die, and the rest stop later. All boot in any order, the first one long before the second.
pub(super) fn boot_in_any_order(world: &mut World) {
    let mut hosts = world.active_hosts();
    world.random.shuffle(&mut hosts);

    for &host in &hosts[..world.random.usize(..3)] {
        world.kill_if_quorum_remains(host);
        world.settle(SETTLE_TIMEOUT_MS);
        world.end_round();
        // The keys of the new round must reach their replicas before the next death.
        world.run(1_000);
    }
    mark_slots_and_stop(world);

    // Otherwise the dead nodes boot first, which is the hardest order.
    if world.random.bool() {
        world.random.shuffle(&mut hosts);
    }
    for (at, host) in hosts.into_iter().enumerate() {
        world.restart(host);
        world.run_for_random(0..if at == 0 { 2 * RESTORE_WAIT_MS } else { RESTORE_WAIT_MS / 3 });
    }

    world.settle(SETTLE_TIMEOUT_MS);
    check_nothing_is_lost(world);
}

/// Six nodes stop, and boot as three against three, or two against four. Both sides serve before they meet.
pub(super) fn boot_on_two_sides(world: &mut World) {
    let mut hosts = world.active_hosts();
    world.random.shuffle(&mut hosts);
    mark_slots_and_stop(world);

    let side = BTreeSet::from_iter(hosts[..world.random.usize(2..4)].iter().copied());
    world.restart_all();
    world.cut_off(&side, false);
    world.run_for_random(2 * RESTORE_WAIT_MS..3 * RESTORE_WAIT_MS);

    recover(world);
    check_nothing_is_lost(world);
}

/// Six nodes stop, and only two or three come back. The other machines vanish, also from the seeds. Then the cluster
/// grows again.
pub(super) fn boot_fewer_nodes(world: &mut World) {
    let mut hosts = world.active_hosts();
    world.random.shuffle(&mut hosts);
    mark_slots_and_stop(world);

    let vanished = &hosts[world.random.usize(2..4)..];
    vanished.iter().for_each(|host| world.retire(*host));
    world.restart_all();
    world.settle(RESTORE_WAIT_MS + SETTLE_TIMEOUT_MS);

    vanished.iter().for_each(|_| world.add_host());
    world.settle(SETTLE_TIMEOUT_MS);
}

/// Two of three nodes stop without the third. The first may have handed off all slots when the second gets its signal.
pub(super) fn stop_while_a_member_is_cut_off(world: &mut World) {
    let mut hosts = world.active_hosts();
    world.random.shuffle(&mut hosts);
    mark_slots(world);

    world.cut_off(&BTreeSet::from([hosts[2]]), false);
    world.kill(hosts[2]);
    world.run_for_random(0..10_000);

    world.terminate(hosts[0]);
    world.run_for_random(0..1_000);
    world.stop_and_wait(hosts[1]);
    world.stop_and_wait(hosts[0]);

    recover(world);
    check_nothing_is_lost(world);
}

/// Writes a key to each slot, which no client changes.
fn mark_slots(world: &mut World) {
    for (slot, host) in world.serving_host_by_slot() {
        world.run_at_host(host, &format!("SET {}mark 1", hash_tag_of(slot)));
    }
    world.run(500);
}

fn mark_slots_and_stop(world: &mut World) {
    mark_slots(world);

    let hosts = world.active_hosts();
    hosts.iter().for_each(|host| world.terminate(*host));
    hosts.iter().for_each(|host| world.stop_and_wait(*host));
}

fn check_nothing_is_lost(world: &World) {
    for (slot, host) in world.serving_host_by_slot() {
        if world.run_at_host(host, &format!("EXISTS {}mark", hash_tag_of(slot))) != Value::Integer(1) {
            world.fail(&format!("slot {slot} has lost the keys of the stop"));
        }
    }
}
