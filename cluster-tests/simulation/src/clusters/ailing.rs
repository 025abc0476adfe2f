//! One node is neither well nor dead. Each function plays one round of a scenario, with a single fault.

use super::{
    scenarios::recover,
    world::{BlockedWorkers, World},
};

/// A node stops gossiping when a worker has been blocked for this long: see `state/progress.rs`.
const STALL_TIMEOUT_MS: u64 = 3_600;
/// A script that has written counts as progress for this long.
const BUSY_SCRIPT_MS: u64 = 4_500;

/// A node freezes, for less time than a failover takes, or for more than a TTL.
pub(super) fn freeze_one_node(world: &mut World) {
    let host = world.random_active_host();
    let ms_max = if world.random.bool() { 3_000 } else { 12_000 };
    let ms = world.random.u64(500..ms_max);

    world.freeze(host, ms);
    world.run(ms);
    recover(world);
}

/// A command blocks workers of a node, which goes on gossiping at first. The command may never end.
pub(super) fn block_workers(world: &mut World) {
    let host = world.random_active_host();
    let workers = if world.random.bool() { BlockedWorkers::All } else { BlockedWorkers::First };
    let blocked_ms = world.random.u64(1_000..20_000);
    // A slow command, a script that has written, or a script that can be killed.
    let gossip_ms = [STALL_TIMEOUT_MS, BUSY_SCRIPT_MS + STALL_TIMEOUT_MS, blocked_ms][world.random.usize(..3)];

    world.block_workers(host, workers);
    world.run(gossip_ms.min(blocked_ms));

    if blocked_ms > gossip_ms {
        world.freeze(host, blocked_ms - gossip_ms);
        world.run(blocked_ms - gossip_ms);
        if world.random.u8(..3) == 0 {
            world.kill(host);
        }
    }
    recover(world);
}

/// A node loses a third of its packets.
pub(super) fn lose_packets(world: &mut World) {
    let host = world.random_active_host();
    // The node may not know that it has been failed over, and serve stale reads to the clients of any node.
    world.history.cut_off.extend(0..world.hosts.len());

    let ms = world.random.u64(10_000..30_000);
    world.make_lossy(host, ms);
    world.run(ms);
    recover(world);
}
