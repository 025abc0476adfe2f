//! Streams over connections.

use std::{
    future,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use tokio::{
    io::{self, AsyncReadExt},
    time::sleep,
};

use super::*;
use crate::replication::{inbound::CHECKS_UNTIL_ABANDONED, link};

/// Each new connection breaks this many bytes later than the previous one, so that every frame arrives in the end.
const EXTRA_BYTES_PER_CONNECTION: u64 = 1500;

/// Connects the first node's streams to the second. Connection number `n` breaks after `len_max(n)` bytes. Returns the
/// number of connections made.
fn connect_with_byte_limits(world: &World, len_max: fn(u64) -> u64) -> Arc<AtomicU64> {
    let owner = world.id(0);
    let receiver = world.0[1].replication.clone();
    let connections = Arc::new(AtomicU64::new(0));

    for stream in world.0[0].replication.streams() {
        let receiver = receiver.clone();
        let connections = connections.clone();
        let named = (stream.stream, stream.session);

        let dial = move |_| {
            let (near, far) = io::duplex(4096);
            let receiver = receiver.clone();
            let len_max = len_max(connections.fetch_add(1, Ordering::Relaxed));
            tokio::spawn(async move {
                let (reader, writer) = io::split(far);
                link::receive(&receiver, owner, named, io::join(reader.take(len_max), writer)).await
            });
            future::ready(Ok::<_, io::Error>(near))
        };
        tokio::spawn(link::send_with_reconnect(world.0[0].replication.clone(), stream, dial));
    }

    connections
}

#[tokio::test(start_paused = true)]
async fn a_stream_survives_connections_that_break() {
    let slot = slot_of(b"{t}");
    let mut world = World::new(2, 1);
    world.assign_slot_to_first_node(slot);
    world.0[0].run("SET {t}a 1");

    let replica = world.id(1);
    world.0[0].storage.execute_order(slot, Order::Fill(replica));
    world.0[0].finish_slot_copies();
    let connections = connect_with_byte_limits(&world, |before| EXTRA_BYTES_PER_CONNECTION * (1 + before));

    // Time is virtual here: it advances only while all tasks are idle.
    for number in 0..50 {
        world.0[0].run(&format!("SET {{t}}{number} {}", "v".repeat(3000)));
        sleep(Duration::from_millis(17)).await;
    }
    sleep(Duration::from_secs(60)).await;

    assert!(connections.load(Ordering::Relaxed) > 5, "{connections:?}");
    world.assert_same(slot, 0, 1, "after many connections");
    assert_eq!(world.0[0].drain_events(), [(slot, Event::Synced { epoch: 1, to: replica })]);
}

/// Keys of two slots whose effects travel in the same stream.
const KEYS: [&str; 2] = ["{b}k", "{f}k"];

fn slots() -> [u16; 2] {
    KEYS.map(|key| slot_of(key.as_bytes()))
}

/// The first node starts replicas of these slots on the second, over connections that do not break. The replicas are
/// never listed in the slot table.
fn begin_replicas(world: &mut World, slots: &[u16]) {
    let replica = world.id(1);
    slots.iter().for_each(|slot| world.0[0].storage.execute_order(*slot, Order::Fill(replica)));
    world.0[0].finish_slot_copies();
    connect_with_byte_limits(world, |_| u64::MAX);
}

/// Two nodes. The second has replicas that the slot table does not list.
async fn world_with_unlisted_replicas() -> World {
    let mut world = World::new(2, 1);
    slots().iter().for_each(|slot| world.assign_slot_to_first_node(*slot));
    KEYS.iter().for_each(|key| drop(world.0[0].run(&format!("SET {key} 1"))));
    begin_replicas(&mut world, &slots());
    run_for_seconds(&world, 1).await;
    slots().iter().for_each(|slot| world.assert_same(*slot, 0, 1, "once begun"));
    world
}

/// Lets this many seconds pass, and does the nodes' work of each second.
async fn run_for_seconds(world: &World, count: u8) {
    for _ in 0..count {
        for node in &world.0 {
            node.replication.send_heartbeats(NOW);
            node.replication.drop_abandoned_replicas();
        }
        sleep(Duration::from_secs(1)).await;
    }
}

/// The first node believes that the second is dead. The second does not notice that.
async fn declare_replica_dead_at_owner(world: &World) {
    let replica = world.id(1);
    world.0[0].replication.close_streams_of_peer(&replica);
    sleep(Duration::from_secs(1)).await;
}

/// How many keys the second node holds of each slot as a replica. 0 if its data is no longer in sync.
fn replica_key_counts(world: &World) -> [usize; 2] {
    slots().map(|slot| if world.0[1].is_behind(slot) { 0 } else { world.0[1].content(slot).len() })
}

#[tokio::test(start_paused = true)]
async fn unlisted_replica_stays_while_its_owner_feeds_it() {
    let mut world = world_with_unlisted_replicas().await;
    for _ in 0..3 {
        run_for_seconds(&world, CHECKS_UNTIL_ABANDONED).await;
        KEYS.iter().for_each(|key| drop(world.0[0].run(&format!("INCR {key}"))));
    }
    run_for_seconds(&world, 1).await;
    slots().iter().for_each(|slot| world.assert_same(*slot, 0, 1, "much later"));
}

#[tokio::test(start_paused = true)]
async fn unlisted_replica_is_abandoned_after_its_owner_declares_it_dead() {
    let world = world_with_unlisted_replicas().await;
    declare_replica_dead_at_owner(&world).await;
    run_for_seconds(&world, CHECKS_UNTIL_ABANDONED - 1).await;
    assert_eq!(replica_key_counts(&world), [1, 1], "its owner may come back");
    run_for_seconds(&world, 1).await;
    assert_eq!(replica_key_counts(&world), [0, 0]);
    for slot in slots() {
        assert!(!world.0[1].node.cluster.routing.is_replica(slot));
        assert!(world.0[1].is_behind(slot));
    }
}

#[tokio::test(start_paused = true)]
async fn listed_replica_stays_without_its_owner() {
    let mut world = world_with_unlisted_replicas().await;
    let owner = world.id(0);
    world.0[1].storage.execute_order(slots()[0], Order::Follow { epoch: 1, owner: Some(owner), is_replica: true });
    declare_replica_dead_at_owner(&world).await;
    run_for_seconds(&world, 3 * CHECKS_UNTIL_ABANDONED).await;
    assert_eq!(replica_key_counts(&world), [1, 0]);
    world.0[1]
        .storage
        .execute_order(slots()[0], Order::Own { epoch: 2, start: EpochStartData::Continued, replicas: Vec::new() });
    assert_eq!(world.0[1].run(&format!("GET {}", KEYS[0])), "$1|1|");
}

#[tokio::test(start_paused = true)]
async fn an_owner_that_comes_back_keeps_only_the_replicas_that_it_begins_anew() {
    let mut world = world_with_unlisted_replicas().await;
    declare_replica_dead_at_owner(&world).await;
    begin_replicas(&mut world, &slots()[..1]);
    run_for_seconds(&world, 2 * CHECKS_UNTIL_ABANDONED).await;
    assert_eq!(replica_key_counts(&world), [1, 0]);
    world.0[0].run(&format!("INCR {}", KEYS[0]));
    run_for_seconds(&world, 1).await;
    world.assert_same(slots()[0], 0, 1, "begun anew");
}

#[tokio::test(start_paused = true)]
async fn unlisted_replica_is_abandoned_after_its_stream_overflows() {
    let mut world = world_with_unlisted_replicas().await;
    world.0[0].replication.streams().iter().for_each(|stream| stream.discard_unacked());
    assert_eq!(world.0[0].drain_events().iter().filter(|event| matches!(event, (_, Event::Lost { .. }))).count(), 2);
    let replica = world.id(1);
    world.0[0].storage.execute_order(slots()[0], Order::Fill(replica));
    world.0[0].finish_slot_copies();
    run_for_seconds(&world, CHECKS_UNTIL_ABANDONED - 1).await;
    assert_eq!(replica_key_counts(&world), [1, 1]);
    run_for_seconds(&world, CHECKS_UNTIL_ABANDONED).await;
    assert_eq!(replica_key_counts(&world), [1, 0]);
}
