//! A cluster with `partition-policy majority` is cut in two, with clients on both sides.

use std::collections::{BTreeMap, BTreeSet};

use rondache_linearizable::Action;
use rondache_protocol::time::ComponentTime;

use super::{
    clients::{CheckedKey, MinorityReply},
    scenarios::SETTLE_TIMEOUT_MS,
    world::World,
};

/// After this time, every member has noticed that it has no quorum.
const QUORUM_LOSS_DETECTION_MS: u64 = 6_000;

/// Cuts off up to half of the nodes for a while, and checks the replies of the side without a quorum.
pub(super) fn cut_in_two(world: &mut World) {
    let hosts = world.active_hosts();
    let count = world.random.usize(1..=hosts.len() / 2);
    let side = BTreeSet::from_iter(world.random.choose_multiple(hosts.iter().copied(), count));
    let without_quorum = if count * 2 < hosts.len() { side.clone() } else { BTreeSet::from_iter(hosts) };
    world.history.cut_off.clone_from(&without_quorum);

    let cut_at = world.now;
    let is_one_way = world.random.u8(..4) == 0;
    // In a one-way cut the minority still gets slot table updates, and gives up its slots. So expect no node to keep
    // any.
    let owners = if is_one_way { BTreeMap::new() } else { world.serving_host_by_slot() };
    world.cut_off(&side, is_one_way);
    let ms = world.random.u64(500..4 * QUORUM_LOSS_DETECTION_MS);
    world.run(ms);

    world.heal();
    let healed_at = world.now;
    check_minority_replies(world, cut_at + QUORUM_LOSS_DETECTION_MS..healed_at, &owners);

    let ms = world.random.u64(0..3_000);
    world.run(ms);
    world.settle(SETTLE_TIMEOUT_MS);
}

/// Checks the replies of nodes without a quorum. Covers only requests sent after all these nodes had noticed the loss
/// of the quorum. The nodes must refuse writes. They may serve reads of slots that they owned before the cut, but the
/// values must not change.
fn check_minority_replies(world: &World, period: std::ops::Range<ComponentTime>, owners: &BTreeMap<u16, usize>) {
    let mut values: BTreeMap<(usize, CheckedKey), Action> = BTreeMap::new();
    for MinorityReply { host, ask, called_at, told_at, outcome } in &world.history.minority_replies {
        if !period.contains(called_at) || !period.contains(told_at) {
            continue;
        }

        let is_owner =
            ask.slots().iter().all(|slot| owners.get(&world.options.actual_slot_of_tag(*slot)) == Some(host));
        let is_right = match outcome {
            Err(error) => error.starts_with("CLUSTERDOWN ") && (ask.is_write() || !is_owner),
            Ok(_) if ask.is_write() => false,
            Ok(reads) => reads.iter().all(|(of, read)| *values.entry((*host, *of)).or_insert(*read) == *read),
        };

        if !is_right {
            world.fail(&format!(
                "host {host}, without a quorum, answered {ask:?} of {called_at} ms with {outcome:?} at {told_at} ms; owners \
                 were {owners:?}, and read was {values:?}"
            ));
        }
    }
}
