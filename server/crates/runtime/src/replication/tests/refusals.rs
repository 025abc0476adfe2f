//! Records that cannot be applied are refused, and the replica is rebuilt.

use rondache_peers::status::ReplicationCount;
use rondache_store::replicate::outgoing::{Outgoing, UNACKED_BYTES_MAX};

use super::*;

const KEY: &str = "{t}k";

fn slot() -> u16 {
    slot_of(KEY.as_bytes())
}

fn world_with_replica() -> World {
    let mut world = World::new(2, 1);
    world.assign_slot_to_first_node(slot());
    world.0[0].run(&format!("SET {KEY} 1"));
    world.replicate(slot(), 0, 1);
    world
}

fn replica_lost_event(world: &World) -> (u16, Event) {
    (slot(), Event::Lost { epoch: 1, to: world.id(1) })
}

#[test]
fn a_refusal_whose_connection_broke_is_told_over_the_next_one() {
    let mut world = world_with_replica();
    let owner = world.id(0);
    world.0[1].discard_and_route_to(slot(), 1, Some(owner));

    world.0[0].run(&format!("SET {KEY} 2"));
    world.deliver_frames(0, 1, false);
    assert_eq!(world.0[0].drain_events(), []);

    world.reconnect(0, 1);
    assert_eq!(world.0[0].drain_events(), [replica_lost_event(&world)]);
    let is_confirmed =
        |stream: &Arc<Outgoing>| stream.acked_position() > 0 && stream.is_applied(slot(), stream.acked_position());
    assert!(!world.0[0].replication.streams().iter().any(is_confirmed), "what was refused is confirmed");

    world.replicate(slot(), 0, 1);
    world.reconnect(0, 1);
    assert_eq!(world.0[0].drain_events(), [], "the refusal of the replica before is told no more");
    world.assert_same(slot(), 0, 1, "made anew");
}

#[test]
fn an_overflow_loses_the_replica_and_it_is_made_anew() {
    let mut world = world_with_replica();
    let big = "x".repeat(64 * 1024 * 1024);
    for _ in 0..=UNACKED_BYTES_MAX / big.len() + 1 {
        world.0[0].run(&format!("SET {KEY} {big}"));
    }
    assert_eq!(world.0[0].drain_events(), [replica_lost_event(&world)]);
    world.0[0].run(&format!("SET {KEY} 2"));
    world.replicate(slot(), 0, 1);
    world.assert_same(slot(), 0, 1, "after the overflow");
}

#[test]
fn an_idle_slot_s_replica_is_lost_with_its_stream() {
    let mut world = world_with_replica();
    world.0[0].replication.streams().iter().for_each(|stream| stream.discard_unacked());
    assert_eq!(world.0[0].drain_events(), [replica_lost_event(&world)]);
    world.replicate(slot(), 0, 1);
    world.assert_same(slot(), 0, 1, "after the stream broke");
}

#[test]
fn refusal_of_an_earlier_replica_ends_the_next_one_if_their_frames_were_shared() {
    let mut world = World::new(2, 1);
    world.assign_slot_to_first_node(slot());
    world.0[0].run(&format!("SET {KEY} 1"));

    let owner = world.id(0);
    let replica = world.id(1);
    world.0[1].discard_and_route_to(slot(), 3, Some(owner));
    for epoch in [2, 3] {
        world.0[0]
            .storage
            .execute_order(slot(), Order::Own { epoch, start: EpochStartData::Continued, replicas: Vec::new() });
        world.0[0].storage.execute_order(slot(), Order::Fill(replica));
        world.0[0].finish_slot_copies();
    }
    world.0[0].drain_events();

    world.deliver_all_frames();
    assert_eq!(world.0[0].drain_events(), [(slot(), Event::Lost { epoch: 3, to: replica })]);
    assert!(world.0[1].is_behind(slot()), "one frame held both: the second stays, and nobody knows of it");
}

#[test]
fn late_effects_of_former_owner_do_not_harm_replica_of_new_owner() {
    let mut world = World::new(3, 1);
    world.assign_slot_to_first_node(slot());
    world.replicate(slot(), 0, 2);
    world.replicate(slot(), 0, 1);
    world.0[0].run(&format!("SET {KEY} lost"));

    let later = world.id(2);
    let replica = world.id(1);
    world.0[1].discard_and_route_to(slot(), 2, Some(later));
    world.0[2]
        .storage
        .execute_order(slot(), Order::Own { epoch: 2, start: EpochStartData::Continued, replicas: Vec::new() });

    world.0[2].run(&format!("SET {KEY} kept"));
    world.0[2].storage.execute_order(slot(), Order::Fill(replica));
    world.0[2].finish_slot_copies();
    world.deliver_frames_and_acks(2, 1);

    world.deliver_all_frames();
    assert!(world.0[0].drain_events().contains(&replica_lost_event(&world)), "the earlier owner is told");
    world.assert_same(slot(), 2, 1, "after the late effect");
    assert!(!world.0[1].content(slot()).is_empty());
}

#[test]
fn leftover_turn_of_a_completed_copy_does_not_empty_the_replica() {
    let mut world = World::new(2, 1);
    world.assign_slot_to_first_node(slot());
    world.0[0].run(&format!("SET {KEY} 1"));
    world.replicate(slot(), 0, 1);
    world.0[0].drain_events();

    let replica = world.id(1);
    world.0[0].replication.enqueue_slot_copy(slot(), replica);
    world.0[0].finish_slot_copies();
    world.deliver_all_frames();

    assert_eq!(world.0[0].drain_events(), []);
    world.assert_same(slot(), 0, 1, "after the leftover turn");
}

#[test]
fn a_gap_is_refused() {
    let mut world = world_with_replica();
    // Sets the replica's position back, so that the next effect comes after a gap.
    world.0[1].node.store.with_slot_control(slot(), |control| control.set_seq_for_test(0));
    world.0[0].run(&format!("INCR {KEY}"));
    world.deliver_all_frames();
    assert_eq!(world.0[0].drain_events(), [replica_lost_event(&world)]);
    assert!(world.0[1].is_behind(slot()));
    world.0[1].storage.execute_order(slot(), Order::Discard);
    world.replicate(slot(), 0, 1);
    world.assert_same(slot(), 0, 1, "after the gap");
}

#[test]
fn a_replica_that_differs_is_found_and_made_anew() {
    let mut world = world_with_replica();
    world.0[0].replication.send_slot_digests([slot()], NOW);
    world.deliver_all_frames();
    assert_eq!(world.0[0].drain_events(), []);

    let replica = &mut world.0[1];
    let node = replica.node.clone();
    let command_context = CommandContext::background_at(NOW);
    let mut keyspace = Keyspace::new(&node.store, &NoObserver, command_context);
    let key = keyspace.key(KEY.as_bytes());
    keyspace.hold_shard(key.shard());
    keyspace.put_string(&key, b"wrong", rondache_store::keyspace::Ttl::Clear);
    keyspace.release();

    world.0[0].replication.send_slot_digests([slot()], NOW);
    world.deliver_all_frames();
    assert_eq!(world.0[0].drain_events(), [replica_lost_event(&world)]);
    assert_eq!(world.0[1].replication.stats.get(ReplicationCount::Diverged), 1);

    world.replicate(slot(), 0, 1);
    world.assert_same(slot(), 0, 1, "after the comparison");
}

#[test]
fn a_node_that_owns_the_slot_refuses_to_be_its_replica() {
    let mut world = World::new(2, 1);
    world.assign_slot_to_first_node(slot());
    world.0[1]
        .storage
        .execute_order(slot(), Order::Own { epoch: 7, start: EpochStartData::Continued, replicas: Vec::new() });
    world.0[1].run(&format!("SET {KEY} mine"));
    let replica = world.id(1);
    world.0[0].storage.execute_order(slot(), Order::Fill(replica));
    world.0[0].finish_slot_copies();
    world.deliver_all_frames();
    assert_eq!(world.0[0].drain_events(), [replica_lost_event(&world)]);
    assert_eq!(world.0[1].content(slot()).len(), 1);
}

#[test]
fn a_large_value_is_copied_in_parts() {
    let mut world = World::new(2, 1);
    world.assign_slot_to_first_node(slot());
    let big = "y".repeat(3_000_000);
    world.0[0].run(&format!("SET {KEY} {big}"));
    world.replicate(slot(), 0, 1);
    world.0[0].run(&format!("APPEND {KEY} {big}"));
    world.deliver_all_frames();
    world.assert_same(slot(), 0, 1, "a large value");
}

#[test]
fn frames_that_come_twice_are_applied_once() {
    let mut world = world_with_replica();
    for _ in 0..10 {
        world.0[0].run(&format!("INCR {KEY}"));
        world.reconnect(0, 1);
    }
    world.deliver_all_frames();
    world.reconnect(0, 1);
    world.deliver_all_frames();
    world.assert_same(slot(), 0, 1, "after many connections");
    assert_eq!(world.0[0].drain_events(), []);
}

#[test]
fn the_pace_of_replicas_is_bounded() {
    let mut world = World::new(2, 1);
    world.assign_slot_to_first_node(slot());
    for index in 0..100 {
        world.0[0].run(&format!("SET {{t}}{index} {}", "z".repeat(10_000)));
    }

    let replica = world.id(1);
    world.0[0].storage.execute_order(slot(), Order::Fill(replica));
    let mut now = NOW;
    let mut waited_ms = 0;

    loop {
        match world.0[0].mover.step(1_000_000, now) {
            Step::Idle => break,
            Step::Sent => drop(world.deliver_frames_and_acks(0, 1)),
            Step::Wait(ms) => {
                now += ms;
                waited_ms += ms;
            }
        }
    }

    assert!((700..1300).contains(&waited_ms), "{waited_ms} ms for 1 MB at 1 MB/s");
}
