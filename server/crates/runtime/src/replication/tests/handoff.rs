//! Routes, roles and counters during handoffs and failovers.

use rondache_peers::routing::Route;
use rondache_protocol::slot::SLOTS;
use rondache_store::SHARDS;

use super::*;

const SLOT_KEY: &str = "{t}k";

fn slot() -> u16 {
    slot_of(SLOT_KEY.as_bytes())
}

#[test]
fn routes_follow_the_orders() {
    let mut world = World::new(2, 1);
    world.assign_slot_to_first_node(slot());
    let route = |world: &World, at: usize| world.0[at].node.cluster.routing.route(slot());
    let peer = |world: &World, at: usize, of: usize| {
        Route::Peer(world.0[at].node.cluster.routing.index_of(&world.id(of)).expect("a peer"))
    };

    assert_eq!((route(&world, 0), route(&world, 1)), (Route::Mine, peer(&world, 1, 0)));
    world.replicate(slot(), 0, 1);
    assert!(world.0[1].node.cluster.routing.is_replica(slot()));

    world.0[0].storage.execute_order(slot(), Order::Park);
    assert_eq!(route(&world, 0), Route::Parked);
    world.0[0].storage.execute_order(slot(), Order::Unpark);
    assert_eq!(route(&world, 0), Route::Mine);

    world.hand_off(slot(), 0, 1, &[]);
    assert_eq!((route(&world, 0), route(&world, 1)), (peer(&world, 0, 1), Route::Mine));
    assert!(world.0[0].node.cluster.routing.is_replica(slot()) && !world.0[1].node.cluster.routing.is_replica(slot()));
}

#[test]
fn slot_is_in_transit_until_the_handoff_is_accepted_and_the_route_has_changed() {
    let mut world = World::new(2, 1);
    world.assign_slot_to_first_node(slot());
    let follow = Order::Follow { epoch: 1, owner: Some(world.id(0)), is_replica: false };
    let node = world.0[1].node.clone();
    let storage = &mut world.0[1].storage;

    storage.set_handoff_pending(slot(), true);
    storage.execute_order(slot(), follow.clone());
    assert!(node.cluster.routing.is_in_transit(slot()));

    node.store.with_slot_control(slot(), |_| storage.execute_order(slot(), follow));
    storage.set_handoff_pending(slot(), false);
    assert!(node.cluster.routing.is_in_transit(slot()), "the order has found the shard locked");

    storage.retry_deferred();
    assert!(!node.cluster.routing.is_in_transit(slot()));
}

#[test]
fn only_owned_keys_are_counted_and_listed() {
    let mut world = World::new(2, 1);
    world.assign_slot_to_first_node(slot());
    world.0[0].run(&format!("SET {SLOT_KEY} v"));
    world.replicate(slot(), 0, 1);
    assert_eq!(world.0[1].content(slot()).len(), 1);
    for (at, count, keys) in [(0, ":1|", "*1|$4|{t}k|"), (1, ":0|", "*0|")] {
        assert_eq!((world.0[at].run("DBSIZE"), world.0[at].run("KEYS *")), (count.to_owned(), keys.to_owned()));
    }
    assert_eq!(world.0[1].run("RANDOMKEY"), "$-1|");
    world.hand_off(slot(), 0, 1, &[]);
    assert_eq!((world.0[0].run("DBSIZE"), world.0[1].run("DBSIZE")), (":0|".to_owned(), ":1|".to_owned()));
}

#[test]
fn replicas_leave_expiry_to_their_owner_and_take_it_over_with_the_slot() {
    let mut world = World::new(2, 1);
    world.assign_slot_to_first_node(slot());
    world.0[0].run(&format!("SET {SLOT_KEY} v PX 1000"));
    world.replicate(slot(), 0, 1);

    let sweep = |node: &TestNode| {
        let command_context = CommandContext::background_at(NOW + 2000);
        let mut keyspace = Keyspace::new(&node.node.store, &NoObserver, command_context);
        let mut sweeper = rondache_store::expire::Sweeper::default();
        let mut expired = 0;
        loop {
            let swept = sweeper.step(&mut keyspace);
            expired += swept.expired;
            if swept.ends_round {
                return expired;
            }
        }
    };

    assert_eq!((sweep(&world.0[1]), world.0[1].content(slot()).len()), (0, 1));

    world.hand_off(slot(), 0, 1, &[]);
    assert_eq!((sweep(&world.0[0]), sweep(&world.0[1])), (0, 1));
    world.deliver_all_frames();
    assert!(world.0[0].content(slot()).is_empty(), "the new owner's deletion reaches the giver");
}

#[test]
fn former_owner_drops_its_data_when_it_stops_being_a_replica() {
    let mut world = World::new(2, 1);
    world.assign_slot_to_first_node(slot());
    world.0[0].run(&format!("SET {SLOT_KEY} v"));
    world.replicate(slot(), 0, 1);
    world.hand_off(slot(), 0, 1, &[]);
    let owner = world.id(1);
    let giver = world.id(0);
    world.0[1].storage.execute_order(slot(), Order::Stop(giver));
    world.0[0].discard_and_route_to(slot(), 2, Some(owner));
    assert!(world.0[0].content(slot()).is_empty());
    assert_eq!(world.0[1].content(slot()).len(), 1);
}

#[test]
fn a_replica_that_is_not_listed_yet_survives_news_of_an_older_row() {
    let mut world = World::new(2, 1);
    world.assign_slot_to_first_node(slot());
    world.0[0].run(&format!("SET {SLOT_KEY} v"));

    let owner = world.id(0);
    let replica = world.id(1);
    world.0[0].storage.execute_order(slot(), Order::Fill(replica));
    world.0[0].finish_slot_copies();
    world.deliver_all_frames();

    world.0[1].storage.execute_order(slot(), Order::Follow { epoch: 1, owner: Some(owner), is_replica: false });
    assert_eq!(world.0[1].content(slot()).len(), 1);

    world.0[0].storage.execute_order(slot(), Order::Stop(replica));
    world.deliver_all_frames();
    assert!(world.0[1].is_behind(slot()), "its owner says when it is none any more");
}

#[test]
fn a_slot_is_down_where_its_owner_is_dead_and_nothing_is_taken_over() {
    let mut world = World::new(2, 1);
    world.assign_slot_to_first_node(slot());
    let routing = |world: &World| world.0[1].node.cluster.routing.route(slot());
    world.0[1].node.cluster.routing.set_refuses_writes(true);
    assert!(matches!(routing(&world), Route::Peer(_)));
    world.0[1].discard_and_route_to(slot(), 1, None);
    assert_eq!(routing(&world), Route::Down);
    world.0[1].discard_and_route_to(slot(), 0, None);
    assert_eq!(routing(&world), Route::Parked, "of a slot that it knows no owner of, none is dead");
}

#[test]
fn failover_continues_from_the_replicas_position() {
    let mut world = World::new(3, 1);
    world.assign_slot_to_first_node(slot());
    world.replicate(slot(), 0, 1);
    world.replicate(slot(), 0, 2);

    for _ in 0..5 {
        world.0[0].run(&format!("INCR {SLOT_KEY}"));
    }
    world.deliver_all_frames();

    world.0[0].run(&format!("INCR {SLOT_KEY}"));
    // The last write reaches only one replica before the owner dies.
    world.deliver_frames_and_acks(0, 1);

    let taker = world.id(1);
    let behind = world.id(2);
    let dead = world.id(0);
    assert!(world.0[1].position(slot()) > world.0[2].position(slot()));

    world.0[1]
        .storage
        .execute_order(slot(), Order::Own { epoch: 2, start: EpochStartData::Continued, replicas: vec![behind] });
    world.0[2].storage.execute_order(slot(), Order::Follow { epoch: 2, owner: Some(taker), is_replica: true });
    world.0[1].replication.close_streams_of_peer(&dead);

    assert_eq!(world.0[1].run(&format!("INCR {SLOT_KEY}")), ":7|");
    world.deliver_frames_and_acks(1, 2);
    assert_eq!(world.0[1].drain_events(), [(slot(), Event::Lost { epoch: 2, to: behind })]);
    assert!(world.0[2].is_behind(slot()), "a replica that stands at another position is none");

    world.0[2].storage.execute_order(slot(), Order::Discard);
    world.replicate(slot(), 1, 2);
    world.assert_same(slot(), 1, 2, "after it was made anew");
}

#[test]
fn a_cold_start_drops_what_was_there() {
    let mut world = World::new(1, 1);
    world.assign_slot_to_first_node(slot());
    world.0[0].run(&format!("SET {SLOT_KEY} v"));
    world.0[0]
        .storage
        .execute_order(slot(), Order::Own { epoch: 5, start: EpochStartData::Empty, replicas: Vec::new() });
    assert!(world.0[0].content(slot()).is_empty());
    assert_eq!(world.0[0].position(slot()).epoch, 5);
}

#[test]
fn routes_that_changed_together_are_published_once() {
    let mut world = World::new(1, 1);
    let node = world.0[0].node.clone();
    let routing = &node.cluster.routing;
    let before = routing.change_count();

    world.0[0]
        .storage
        .execute_order(slot(), Order::Own { epoch: 1, start: EpochStartData::Continued, replicas: Vec::new() });
    world.0[0]
        .storage
        .execute_order(slot() + 1, Order::Own { epoch: 1, start: EpochStartData::Continued, replicas: Vec::new() });
    assert_eq!(routing.change_count(), before);

    world.0[0].storage.publish_routes();
    world.0[0].storage.publish_routes();
    assert_eq!(routing.change_count(), before + 1);
}

#[test]
fn order_for_a_locked_shard_waits_and_delays_no_other() {
    let mut world = World::new(1, 1);
    let locked = slot();
    let free = (slot() + 1) % SLOTS;

    let node = world.0[0].node.clone();
    let guard = node.store.lock(usize::from(locked) % SHARDS);
    let storage = &mut world.0[0].storage;
    storage.execute_order(locked, Order::Own { epoch: 1, start: EpochStartData::Continued, replicas: Vec::new() });
    storage.execute_order(free, Order::Own { epoch: 1, start: EpochStartData::Continued, replicas: Vec::new() });

    assert_eq!(storage.local_data_state(locked), None);
    assert_eq!(storage.local_data_state(free).map(|held| held.data), Some(Data::Own));

    drop(guard);
    storage.retry_deferred();
    assert_eq!(storage.local_data_state(locked).map(|held| held.data), Some(Data::Own));
}

#[test]
fn write_that_changes_nothing_leaves_nothing_to_merge_after_a_copy_or_a_handoff() {
    for write in ["HDEL {t}k missing", "HEXPIRE {t}k 9 FIELDS 1 missing", "DEL {t}missing", "SET {t}missing v XX"] {
        let mut world = World::new(2, 1);
        world.assign_slot_to_first_node(slot());
        world.0[0].run("HSET {t}k f v");
        world.0[0].run(write);
        world.replicate(slot(), 0, 1);
        world.0[0].run(write);
        world.hand_off(slot(), 0, 1, &[]);
    }
}
