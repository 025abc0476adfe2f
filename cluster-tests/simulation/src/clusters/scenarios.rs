//! The scenarios. A run has several rounds. Each injects faults, ends them, and checks all replies that clients got.

use std::{collections::BTreeSet, time::Duration};

use rondache_cluster::table::REPLICAS_MAX;
use rondache_config::cluster::{PartitionPolicy, ReadFrom};

use super::{
    ailing, booting,
    partition::cut_in_two,
    routine,
    world::{CoveragePoint, Options, Workload, World},
};

/// The scenarios.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scenario {
    /// One fault at a time; the cluster recovers before the next. No client sees an error, and every key is
    /// linearizable.
    Calm,
    /// Random, overlapping faults under either `partition-policy`, but most nodes stay alive.
    Rough,
    /// A node is cut off from all others, takes slots over, and comes back. Clients of the others notice nothing.
    Isolation,
    /// The cluster is cut in two, and the side without a quorum refuses writes. No acknowledged write is lost.
    Majority,
    /// As `Calm`, with commands and transactions on several keys, and with pipelines.
    Several,
    /// As `Calm`, with reads from replicas.
    Replicas,
    /// While the clients pause, a node freezes or is cut off. It returns, but too briefly for its slots to be
    /// replicated. Then it dies or is cut off again.
    Faltering,
    /// One node after the other dies, some of them a moment after they joined. Between two deaths there is time to
    /// replicate the slots.
    Dwindling,
    /// Two nodes cannot reach each other, but all others reach both. No client sees an error.
    SingleLinkCut,
    /// As `Rough`, while replicas are short of memory and their owners evict.
    Pressure,
    /// All nodes are killed and started again in any order, sometimes during a partition. They must become one cluster.
    Blackout,
    /// A node with `expect-nodes 1` is restarted while it is cut off, and serves. The other nodes lose no write.
    FalseStart,
    /// A node claims a slot and sends one record to a replica, but its slot table update reaches no node. No write is
    /// lost.
    LostClaim,
    /// The cluster is cut in two with clients on both sides, sometimes for longer than `forget-after`.
    Split,
    /// One or two nodes are away while clients write. They return, and a moment later one node or all other nodes die.
    /// Or a returning node gets no replies from the coordinators.
    Returning,
    /// One node is cut off again and again while its clients write.
    Flapping,
    /// As `Calm`, during an upgrade, a rollback, another upgrade, and the rise of the cluster version.
    Upgrade,
    /// All nodes are stopped, together or in turn, and started in any order and at any address. They may be stopped again
    /// at any moment, or lose their power.
    Restart,
    /// The cluster is cut into three or more sides, which meet again one by one. Meanwhile a node dies.
    Shattered,
    /// As `Calm`, with the largest `replicas` that the settings accept, and with more nodes than fit into a row of the
    /// slot table.
    FullRows,
    /// Each node is restarted as soon as the one before has started.
    InTurn,
    /// A node is replaced by one without files, which cannot reach the others at first.
    LateNetwork,
    /// Machines vanish, and others with new addresses take their places.
    Autoscaling,
    /// A node's replicas fall behind, and the node dies.
    ThinLinks,
    /// One node, or all, run for only a small part of the time.
    Slow,
    /// Both sides of a partition write to a whole database.
    Rivals,
    /// Nodes without files are restarted with another configuration.
    Reconfiguration,
    /// Under `majority`, at least half of the nodes freeze. Another one fails when they continue.
    FrozenQuorum,
    /// A node freezes. Clients give up, and repeat their requests at other nodes.
    GivingUp,
    /// As `GivingUp`, but the node's workers are blocked while it gossips.
    Blocked,
    /// As `GivingUp`, but the node loses a third of its packets.
    Lossy,
    /// A node freezes while TTLs are renewed, and clients subscribe to keyspace events.
    Renewing,
    /// A node with files reboots, and cannot reach the others at first.
    LateReboot,
    /// Some nodes die, the others stop, and all boot in any order.
    BootOrder,
    /// All nodes stop, and boot on the two sides of a partition.
    BootApart,
    /// All nodes stop, and at most half of them come back.
    BootFewer,
    /// Two nodes stop while the third is unreachable.
    QuorumStop,
}

/// How long a cluster may take to recover.
pub(super) const SETTLE_TIMEOUT_MS: u64 = 60_000;
const HOUR_MS: i64 = 3_600_000;
const FORGET_AFTER: Duration = Duration::from_secs(12);

impl Scenario {
    pub(super) fn options(self, random: &mut fastrand::Rng) -> Options {
        let write_acks = usize::from(match self {
            Self::Several | Self::Replicas | Self::Dwindling | Self::Upgrade => true,
            Self::Rivals | Self::Renewing => false,
            Self::GivingUp => random.bool(),
            Self::ThinLinks | Self::FrozenQuorum | Self::Blocked | Self::Lossy => random.u8(..4) == 0,
            // Mostly use `write-acks 0` in these scenarios, because otherwise an isolated node could not write.
            Self::Rough | Self::Split | Self::Returning | Self::Flapping | Self::Restart | Self::Shattered => {
                random.u8(..3) == 0
            }
            _ => random.u8(..4) > 0,
        });

        let is_whole = random.u8(..if matches!(self, Self::Returning | Self::Restart) { 2 } else { 6 }) == 0;
        let skew_ms_max = if random.bool() { random.i64(0..2_000) } else { 0 };
        let replicas = 1 + usize::from(random.u8(..4) == 0);
        let options = Options { write_acks, skew_ms_max, replicas, is_whole, ..Options::default() };

        match self {
            Self::Majority => {
                let write_acks = random.usize(1..=replicas);
                let asks = if random.bool() { Workload::Several } else { Workload::One };
                Options { write_acks, asks, policy: PartitionPolicy::Majority, ..options }
            }
            Self::Rough | Self::Returning | Self::LateNetwork | Self::Autoscaling if random.u8(..3) == 0 => {
                Options { policy: PartitionPolicy::Majority, ..options }
            }
            Self::FrozenQuorum => Options { policy: PartitionPolicy::Majority, ..options },
            Self::GivingUp | Self::Blocked | Self::Lossy => {
                // A second replica would hide most losses.
                let replicas = if self == Self::Lossy { 1 } else { replicas };
                let policy = if random.u8(..4) == 0 { PartitionPolicy::Majority } else { PartitionPolicy::Available };
                let asks = if random.bool() && self == Self::GivingUp { Workload::Several } else { Workload::One };
                Options { replicas, policy, asks, client_timeout_ms: Some(random.u64(500..2_500)), ..options }
            }
            Self::Renewing => Options { has_subscribers: true, skew_ms_max: 0, ..options },
            Self::Split => Options { forget_after: FORGET_AFTER, ..options },
            Self::Pressure => Options { lacks_memory: true, ..options },
            Self::Blackout => Options { has_dir: true, may_start_alone: random.bool(), ..options },
            Self::FalseStart => Options { has_dir: true, may_start_alone: true, ..options },
            Self::Restart | Self::InTurn => Options { has_dir: true, ..options },
            Self::LateReboot => Options { has_dir: true, ..options },
            Self::BootOrder | Self::BootApart | Self::BootFewer | Self::QuorumStop => {
                Options { has_dir: true, write_acks: 0, is_whole: false, ..options }
            }
            Self::Rivals => Options { is_whole: true, ..options },
            Self::Reconfiguration => Options { configures_extras: random.bool(), ..options },
            Self::FullRows => Options { replicas: REPLICAS_MAX, ..options },
            Self::Several => Options { asks: Workload::Several, ..options },
            Self::Replicas => {
                let read_from = if random.bool() { ReadFrom::Replica } else { ReadFrom::Nearest };
                Options { read_from, ..options }
            }
            _ => options,
        }
    }

    pub(super) fn play(self, world: &mut World) {
        let nodes = world.random.usize(match self {
            Self::Split | Self::Returning | Self::Flapping | Self::Restart => 2..6,
            Self::GivingUp | Self::Blocked => 2..6,
            Self::Lossy => 3..5,
            Self::FullRows => 9..11,
            Self::InTurn | Self::ThinLinks => 2..5,
            Self::Autoscaling | Self::Reconfiguration | Self::QuorumStop => 3..4,
            Self::Rivals => 2..3,
            Self::BootApart | Self::BootFewer => 6..7,
            _ => 3..6,
        });

        world.set_clients_running(false);
        world.start(nodes);
        world.settle(SETTLE_TIMEOUT_MS);
        world.history.unfilled_slots = world.options.slots;
        world.write_canary_keys();
        world.place_clients();
        world.set_clients_running(true);

        world.is_strict = matches!(
            self,
            Self::Calm | Self::Several | Self::Replicas | Self::SingleLinkCut | Self::Upgrade | Self::FullRows
        );
        if self == Self::Upgrade {
            world.play_upgrade_and_rollback(|world| {
                play_single_fault(world);
                recover(world);
            });
        }

        for _ in 0..world.random.usize(2..4) {
            world.run(1_000);
            match self {
                Self::Calm | Self::Several | Self::Replicas | Self::Upgrade | Self::FullRows => {
                    play_single_fault(world)
                }
                Self::Rough | Self::Pressure => play_overlapping_faults(world),
                Self::Blackout => play_crash_of_all_nodes(world),
                Self::Restart => play_cluster_restart(world),
                Self::FalseStart => play_restart_while_isolated(world),
                Self::Isolation => play_node_isolation(world),
                Self::Majority => cut_in_two(world),
                Self::Faltering => play_brief_recovery_then_failure(world),
                Self::Dwindling => play_permanent_node_loss(world),
                Self::SingleLinkCut => play_single_link_cut(world),
                Self::LostClaim => play_lost_ownership_claim(world),
                Self::Split => play_partition(world),
                Self::Returning => play_return_then_crash(world),
                Self::FrozenQuorum => play_frozen_quorum(world),
                Self::GivingUp | Self::Renewing => ailing::freeze_one_node(world),
                Self::Blocked => ailing::block_workers(world),
                Self::Lossy => ailing::lose_packets(world),
                Self::Shattered => play_stepwise_heal_with_crash(world),
                Self::Flapping => play_repeated_isolation(world),
                Self::InTurn => routine::restart_in_turn(world),
                Self::LateNetwork => routine::replace_with_late_network(world),
                Self::Autoscaling => routine::replace_machine(world),
                Self::ThinLinks => routine::thin_out_links(world),
                Self::Slow if world.random.u8(..4) == 0 => routine::slow_down_all_nodes(world),
                Self::Slow => routine::slow_down_one_node(world),
                Self::Rivals => routine::push_on_both_sides(world),
                Self::Reconfiguration => routine::change_configuration(world),
                Self::LateReboot => booting::reboot_with_late_network(world),
                Self::BootOrder => booting::boot_in_any_order(world),
                Self::BootApart => booting::boot_on_two_sides(world),
                Self::BootFewer => booting::boot_fewer_nodes(world),
                Self::QuorumStop => booting::stop_while_a_member_is_cut_off(world),
            }

            world.end_round();
            world.history.cut_off.clear();
            world.history.minority_replies.clear();
        }

        recover(world);
        world.end_round();
        world.set_clients_running(false);
        world.check_replica_contents();
        assert!(world.history.answered > 100, "too little was asked to show anything: {}", world.history.answered);
    }
}

/// Ends all network faults, restarts the dead nodes, and waits until the cluster has settled.
pub(super) fn recover(world: &mut World) {
    world.heal();
    world.restart_all();
    world.settle(SETTLE_TIMEOUT_MS);
}

fn play_single_fault(world: &mut World) {
    let host = world.random_active_host();
    match world.random.u8(..8) {
        0 | 1 => drop(world.kill_if_quorum_remains(host)),
        2 => world.terminate_if_enough_remain(host),
        3 => drop(world.try_add_node()),
        4 => {
            if world.kill_if_quorum_remains(host) {
                world.run_for_random(100..4_000);
                world.restart_all();
            }
        }
        5 if world.can_lose_one_node() => {
            let ms = world.random.u64(100..3_500);
            world.freeze(host, ms);
            world.run(ms);
        }
        5 | 6 => {
            world.degrade_links(5, 20);
            for _ in 0..world.random.usize(1..6) {
                world.break_random_wire();
                world.run_for_random(0..400);
            }
        }
        _ => {
            // Keep the clock step small, or a retry may arrive after its write id was forgotten. Clients then get an
            // error.
            let skew_ms = world.random.i64(-5_000..5_000);
            world.set_clock_skew(host, skew_ms);
        }
    }

    world.run_for_random(200..2_000);
    world.settle(SETTLE_TIMEOUT_MS);
    world.heal();
}

fn play_overlapping_faults(world: &mut World) {
    // Any node may lose its quorum and serve stale reads, so exempt all hosts' reads from the linearizability check.
    world.history.cut_off.extend(0..u8::MAX.into());
    for _ in 0..world.random.usize(1..7) {
        let host = world.random_active_host();
        match world.random.u8(..13) {
            0 | 1 => drop(world.kill_if_quorum_remains(host)),
            2 => world.restart_all(),
            3 => drop(world.try_add_node()),
            4 => world.terminate_if_enough_remain(host),
            5 => {
                let ms = world.random.u64(500..8_000);
                world.freeze(host, ms);
            }
            6 | 7 => {
                let side = random_partition_side(world);
                let is_one_way = world.random.u8(..4) == 0;
                world.cut_off(&side, is_one_way);
            }
            8 => world.degrade_links(20, 400),
            9 => {
                let skew_ms = world.random.i64(-HOUR_MS..HOUR_MS);
                world.set_clock_skew(host, skew_ms);
            }
            10 => world.thin_out_streams_of(host),
            11 => world.slow_down([host]),
            _ => world.heal(),
        }

        world.break_random_wire();
        world.run_for_random(50..3_000);
    }

    recover(world);
}

fn play_partition(world: &mut World) {
    let side = random_partition_side(world);
    let is_one_way = world.random.u8(..4) == 0;
    world.cut_off(&side, is_one_way);
    let ms = world.random.u64(500..2 * FORGET_AFTER.as_millis() as u64);
    world.run(ms);

    if world
        .hosts
        .iter()
        .filter_map(|host| host.node.as_ref())
        .any(|node| node.view.quorum_population() < world.hosts.len())
    {
        world.reached.insert(CoveragePoint::Forgotten);
    }

    if world.random.u8(..5) == 0 {
        let host = world.random_active_host();
        world.churn_catalog(host);
    }
    recover(world);
}

fn play_repeated_isolation(world: &mut World) {
    let side = BTreeSet::from([world.random_active_host()]);
    for _ in 0..world.random.usize(2..5) {
        world.cut_off(&side, false);
        let cut_ms = world.random.u64(1_500..5_000);
        let whole_ms = world.random.u64(..1_500);
        world.run(cut_ms);
        world.heal();
        world.run(whole_ms);
    }
    recover(world);
}

/// After this time without faults and writes, all change lists are empty.
const CHANGE_LISTS_EMPTY_AFTER_MS: u64 = 7_000;

fn play_stepwise_heal_with_crash(world: &mut World) {
    // With two replicas, the check expects keys from before the partition to survive both the partition and the crash.
    // But a side that starts a slot without data treats every key in the other side's change list as changed during the
    // partition, so such a key may be lost. To avoid that, first pause the clients until the change lists are empty.
    if world.options.replicas > 1 {
        world.set_clients_running(false);
        world.run(CHANGE_LISTS_EMPTY_AFTER_MS);
        world.set_clients_running(true);
    }

    world.history.cut_off.extend(0..world.hosts.len());
    let mut hosts = world.active_hosts();
    world.random.shuffle(&mut hosts);
    for &host in &hosts[..2] {
        world.cut_off(&BTreeSet::from([host]), false);
        world.run_for_random(0..5_000);
    }

    // Heal in part: the two isolated nodes reach only each other, or one of them rejoins the rest, or both do.
    let side = BTreeSet::from_iter(hosts[..2].iter().copied().filter(|_| world.random.u8(..4) > 0));
    world.heal();
    world.cut_off(&side, false);

    let killed = hosts[world.random.usize(..3)];
    let ms = world.random.u64(..2_500);
    world.run(ms);
    world.kill(killed);
    let ms = world.random.u64(..4_000).saturating_sub(1_000);
    world.run(ms);
    recover(world);
}

fn play_return_then_crash(world: &mut World) {
    let host = world.random_active_host();
    let ms = world.random.u64(1_500..8_000);
    world.history.cut_off.extend(0..world.hosts.len());
    let away = BTreeSet::from([host, if world.random.u8(..3) == 0 { world.random_active_host() } else { host }]);

    if world.random.bool() {
        away.iter().for_each(|host| world.freeze(*host, ms));
    } else {
        world.cut_off(&away, false);
    }
    world.run(ms);
    world.heal();

    if world.random.u8(..6) == 0 {
        world.drop_coordinator_messages_to(host);
        world.run(8_000);
        return recover(world);
    }

    let any = world.random_active_host();
    let kills_others = world.random.u8(..3) == 0;
    let ms = world.random.u64(..600).saturating_sub(200);
    world.run(ms);
    let is_killed = |other: &usize| if kills_others { !away.contains(other) } else { *other == any };
    (0..world.hosts.len()).filter(is_killed).for_each(|other| world.kill(other));
    world.run_for_random(0..4_000);
    recover(world);
}

fn play_frozen_quorum(world: &mut World) {
    let mut hosts = world.active_hosts();
    let ms = world.random.u64(1_500..9_000);
    world.random.shuffle(&mut hosts);
    world.history.cut_off.extend(0..world.hosts.len());

    let awake = world.random.usize(1..=hosts.len() / 2);
    hosts[awake..].iter().for_each(|host| world.freeze(*host, ms));
    world.run(ms);

    match world.random.u8(..4) {
        0 => world.cut_off(&BTreeSet::from([hosts[0]]), false),
        _ => world.kill(hosts[0]),
    }
    world.run_for_random(0..15_000);
    recover(world);
}

fn play_node_isolation(world: &mut World) {
    if !world.can_lose_one_node() {
        return;
    }

    let host = world.random_active_host();
    world.hosts_without_clients.insert(host);
    // Let the commands in progress finish before the host is cut off.
    world.run(500);

    let side = BTreeSet::from([host]);
    world.cut_off(&side, false);
    // The cut may be shorter or longer than a failover takes.
    world.run_for_random(500..12_000);

    world.heal();
    world.run_for_random(0..3_000);
    world.settle(SETTLE_TIMEOUT_MS);
    world.hosts_without_clients.clear();
}

fn play_brief_recovery_then_failure(world: &mut World) {
    if !world.can_lose_one_node() {
        return;
    }

    world.run_for_random(500..2_000);
    world.set_clients_running(false);
    world.settle(SETTLE_TIMEOUT_MS);

    let host = world.random_active_host();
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
        world.run_for_random(100..500);
    }

    if is_killed {
        world.kill_if_quorum_remains(host);
    }
    world.settle(SETTLE_TIMEOUT_MS);
    world.set_clients_running(true);
    recover(world);
}

/// After this time without a change of members, every slot has its replicas, with or without a quorum.
const REPLICATED_AFTER_MS: u64 = 9_000;

fn play_permanent_node_loss(world: &mut World) {
    let host = world.random_active_host();
    match world.active_hosts().len() {
        1 => return,
        _ if world.random.u8(..3) == 0 && world.try_add_node() => {
            world.run_for_random(10..1_000);
            world.kill(world.hosts.len() - 1);
        }
        _ => world.kill(host),
    }
    world.run(REPLICATED_AFTER_MS);
    world.check_replica_counts();
}

fn play_single_link_cut(world: &mut World) {
    let left = world.random_active_host();
    let right = world.random_active_host();
    world.cut_link(left, right);
    world.run(REPLICATED_AFTER_MS);
    world.check_replica_counts();
    world.run_for_random(0..8_000);
    world.heal();
    world.settle(SETTLE_TIMEOUT_MS);
}

fn play_crash_of_all_nodes(world: &mut World) {
    let mut hosts = world.active_hosts();
    hosts.iter().for_each(|&host| world.kill(host));
    if world.random.u8(..3) == 0 {
        let side = random_partition_side(world);
        world.cut_off(&side, false);
    }

    world.random.shuffle(&mut hosts);
    for host in hosts {
        world.restart(host);
        let ms = if world.random.bool() { world.random.u64(..4_000) } else { 10 };
        world.run(ms);
    }

    world.heal();
    world.settle(SETTLE_TIMEOUT_MS);
}

/// Applies `act` to all hosts in a random order: at once, or with pauses.
fn for_each_host_in_random_order(world: &mut World, act: fn(&mut World, usize)) {
    let mut hosts = Vec::from_iter(0..world.hosts.len());
    let pause_ms_max = [0, 200, 5_000][world.random.usize(..3)];
    world.random.shuffle(&mut hosts);
    for host in hosts {
        act(world, host);
        let ms = world.random.u64(..=pause_ms_max);
        world.run(ms);
    }
}

fn play_cluster_restart(world: &mut World) {
    for stop in 0..world.random.usize(1..4) {
        if stop > 0 && world.random.u8(..4) == 0 {
            (0..world.hosts.len()).for_each(|host| world.kill(host));
        }

        world.hosts.iter().for_each(|host| host.disk.set_full(false));
        for_each_host_in_random_order(world, World::terminate);
        let is_running = |world: &World| world.hosts.iter().any(|host| host.node.is_some());
        world.run_while(SETTLE_TIMEOUT_MS, is_running);
        if is_running(world) {
            world.fail("a node does not stop");
        }

        if world.random.bool() {
            world.shuffle_disks();
        }
        world.hosts[0].disk.set_full(world.random.u8(..6) == 0);
        for_each_host_in_random_order(world, World::restart);

        // The wait for the last members is short, so a random time would hardly ever fall into it.
        let pause_ms = world.random.u64(..5_000);
        let stops_during_wait = world.random.u8(..3) == 0;
        world.run_while(pause_ms, |world| {
            let mut nodes = world.hosts.iter().filter_map(|host| host.node.as_ref());
            !stops_during_wait || !nodes.any(|node| node.node.snapshots.awaits_members())
        });
    }

    world.settle(SETTLE_TIMEOUT_MS);
}

fn play_restart_while_isolated(world: &mut World) {
    let host = world.random_active_host();
    world.hosts_without_clients.insert(host);
    world.run(500);
    world.cut_off(&BTreeSet::from([host]), false);
    world.kill(host);
    world.restart(host);
    world.run_for_random(500..10_000);
    world.heal();
    world.settle(SETTLE_TIMEOUT_MS);
    world.hosts_without_clients.clear();
}

/// Simulates a new owner that announces its epoch to one replica, and dies before any other node learns of that epoch.
/// Random faults never hit so short a window, so this raises the replica's epoch directly.
fn play_lost_ownership_claim(world: &mut World) {
    let slot = world.random.u16(..world.options.slots);
    let mut nodes = world.hosts.iter().filter_map(|host| host.node.as_ref());
    let replica = nodes.find(|node| node.node.cluster.routing.is_replica(slot)).expect("a settled cluster");
    replica.node.store.with_slot_control(slot, |control| {
        let at = control.position();
        assert_eq!(control.on_new_owner_epoch(at.epoch + 1, at), Ok(()));
    });
    world.run(REPLICATED_AFTER_MS);
    world.check_replica_counts();
    world.settle(SETTLE_TIMEOUT_MS);
}

fn random_partition_side(world: &mut World) -> BTreeSet<usize> {
    let hosts = world.hosts.len();
    let count = world.random.usize(1..hosts.max(2));
    (0..count).map(|_| world.random.usize(..hosts)).collect()
}
