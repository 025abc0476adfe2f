//! Nodes become idle, and each kind of work wakes them.

use std::{sync::mpsc, thread, time::Duration};

use rondache_node::Node;
use rondache_protocol::slot::slot_of;
use rondache_server::LocalNode;
use rondache_store::{
    SHARDS,
    expire::{EXPIRES_SOON_MS, Sweeper},
    keyspace::{CommandContext, Keyspace},
};
use rondache_system::clock;
use rondache_test_kit::TEST_TIMEOUT;

use super::{formed::FormedCluster, support::settings};

fn make_idle(node: &Node) {
    while !node.activity.is_idle() {
        node.activity.begin_round();
    }
}

fn wait_for_idle_state(formed: &FormedCluster, is_idle: bool) {
    formed.wait_until(if is_idle { "all nodes are idle" } else { "all nodes are awake" }, |formed| {
        formed.nodes.iter().all(|running| running.node().activity.is_idle() == is_idle)
    });
}

/// A thread must not miss a wake-up while it is going to sleep. If it did, it would sleep for as long as the node is
/// busy, because the periodic timer wakes threads only while the node is idle.
#[test]
fn activity_wakes_tasks_and_threads_that_are_just_going_to_sleep() {
    const WAKE_TIMEOUT: Duration = Duration::from_secs(5);
    let node = Node::new(settings());
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let of_rounds = node.clone();
    runtime.spawn(async move { of_rounds.run_idle_timer().await });

    for turn in 0..200 {
        make_idle(&node);
        let (done, woken) = mpsc::channel();
        let of_task = (node.clone(), done.clone());
        let of_thread = (node.clone(), done);
        runtime.spawn(async move {
            of_task.0.activity.ticks(TEST_TIMEOUT).tick().await;
            of_task.1.send(())
        });
        thread::spawn(move || {
            while of_thread.0.activity.park_if_idle() {}
            of_thread.1.send(())
        });

        (0..turn % 4).for_each(|_| thread::yield_now());
        node.stay_awake();
        (0..2).for_each(|_| woken.recv_timeout(WAKE_TIMEOUT).unwrap());
    }
}

#[test]
fn first_write_of_an_idle_node_is_listed_with_the_present_time() {
    let node = Node::new(settings());
    node.store.init_slot_states();
    node.store.set_records_effects(true);
    make_idle(&node);
    let before_ms = clock::boot_time();
    assert!(LocalNode::new(&node).execute(b"SET", b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n", &mut Vec::new()));
    let list = node.store.with_slot_control(slot_of(b"k"), |control| control.changes(usize::MAX, before_ms));
    assert_eq!(list.changes[0].age_ms, 0);
}

#[test]
fn freeze_wakes_an_idle_node_and_holds_its_requests() {
    let node = Node::new(settings());
    node.cluster.guard.arm(600, clock::boot_time() - 1000);
    make_idle(&node);
    node.record_freeze_guard_heartbeat();
    assert!(!node.activity.is_idle() && !node.cluster.guard.may_run_requests(clock::boot_time()));
}

#[test]
fn deadline_of_a_key_wakes_an_idle_node() {
    let formed = FormedCluster::start_single_node(|_| {});
    let node = formed.nodes[0].node();
    let mut client = formed.connect(0);

    node.housekeeping.pause(true);
    let deadline = clock::unix_time() + 2 * EXPIRES_SOON_MS;
    client.assert_reply(&format!("SET k v PXAT {deadline}"), "+OK|");
    wait_for_idle_state(&formed, true);

    for (before_ms, is_soon) in [(EXPIRES_SOON_MS + 1, false), (EXPIRES_SOON_MS, true)] {
        let mut ks = Keyspace::new(&node.store, &node.hub, CommandContext::background_at(deadline - before_ms));
        let mut sweeper = Sweeper::default();
        // Sweep all shards twice, because the sweeper skips a shard that happens to be locked.
        assert_eq!((0..2 * SHARDS).any(|_| sweeper.step(&mut ks).expires_soon), is_soon);
    }

    node.housekeeping.pause(false);
    wait_for_idle_state(&formed, false);
}

#[test]
fn write_wakes_its_entry_node_its_owner_and_its_replica() {
    let formed = FormedCluster::start(3, |_| {});
    let mut client = formed.connect(0);
    let key = formed.key_with_owner_and_replica(1, 2);
    wait_for_idle_state(&formed, true);
    client.assert_reply(&format!("SET {key} v"), "+OK|");
    wait_for_idle_state(&formed, false);
}

#[test]
fn worker_that_stalls_on_an_idle_node_is_detected() {
    let formed = FormedCluster::start_single_node(|_| {});
    wait_for_idle_state(&formed, true);
    let (_release, released) = mpsc::channel::<()>();
    let stall = formed.nodes[0].workers().spawn(0, async move { _ = released.recv() });
    tokio::runtime::Runtime::new().unwrap().block_on(stall);
    formed.wait_until("the stall is detected", |formed| formed.nodes[0].node().progress.stall_duration().is_some());
}
