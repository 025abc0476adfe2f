//! Features that depend on the outcome of earlier writes: retries and WAIT.

use std::time::Duration;

use rondache_node::state::{unacked, unacked::UnackedWrite};
use rondache_protocol::bus::identity::WriteId;
use rondache_store::replicate::recent::{Retention, RetryStatus};
use rondache_system::clock;

use super::*;

const KEY: &str = "{t}k";
const ACK_TIMEOUT: Duration = Duration::from_secs(1);

fn slot() -> u16 {
    slot_of(KEY.as_bytes())
}

impl TestNode {
    /// Runs a write as if another node had forwarded it, with this number in its write id.
    fn run_forwarded_write(&mut self, number: u64, line: &str) {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let command_context =
            CommandContext { write_id: Some(WriteId { origin: 9, number }), ..CommandContext::background_at(NOW) };
        run_on(&self.node, &mut self.session, &mut self.tools, &words, command_context);
    }

    fn retention(&self) -> Retention {
        self.node.settings.load().cluster.write_id_retention(clock::boot_time())
    }

    fn retry_status(&self, number: u64) -> RetryStatus {
        self.retry_status_at_age(number, 0)
    }

    fn retry_status_at_age(&self, number: u64, age_ms: u32) -> RetryStatus {
        let command_context = CommandContext::background_at(NOW);
        let options = rondache_store::keyspace::Options { retention: self.retention(), ..Default::default() };
        let mut keyspace = Keyspace::with_options(&self.node.store, &NoObserver, command_context, options);
        keyspace.hold_shard(usize::from(slot()) % rondache_store::SHARDS);
        keyspace.retry_status(slot(), WriteId { origin: 9, number }, age_ms)
    }

    /// How many replicas have confirmed all of these writes.
    fn confirming_replica_count(&self, written: &[WrittenSlot]) -> usize {
        let of = |written: &WrittenSlot| {
            self.node
                .store
                .with_slot_control(written.slot, |control| control.confirming_replica_count(Some(written.at)))
        };
        written.iter().map(of).min().unwrap_or(0)
    }

    fn record_last_write_position(&mut self) {
        let at = self.node.store.with_slot_control(slot(), |control| control.position());
        self.written = vec![WrittenSlot { slot: slot(), at }];
    }
}

/// A write that needs one acknowledgement, while its slot has no replica.
fn write_awaiting_one_ack(written: WrittenSlot) -> UnackedWrite {
    UnackedWrite {
        written,
        others: vec![],
        replicas: vec![],
        wanted: 1,
        reply: 0..0,
        nth: None,
        is_lost: false,
        is_optional: false,
    }
}

#[test]
fn a_retry_is_answered_by_the_owner_and_by_every_replica_however_it_was_made() {
    let mut world = World::new(2, 1);
    world.assign_slot_to_first_node(slot());
    world.0[0].run_forwarded_write(1, &format!("INCR {KEY}"));

    let replica = world.id(1);
    world.0[0].storage.execute_order(slot(), Order::Fill(replica));
    // The replica is not complete yet, and does not have this key.
    world.0[0].mover.step(0, NOW);
    world.0[0].run_forwarded_write(2, &format!("INCR {KEY}"));
    world.0[0].finish_slot_copies();
    world.deliver_all_frames();

    world.0[0].run_forwarded_write(3, &format!("INCR {KEY}"));
    world.0[0].run_forwarded_write(4, &format!("LPUSH {KEY} wrongtype"));
    world.deliver_all_frames();

    for node in &world.0 {
        let reply = |number: u64| RetryStatus::Done(format!(":{number}\r\n").into_bytes());
        for number in 1..4 {
            assert_eq!(node.retry_status(number), reply(number));
        }
        assert_eq!(node.retry_status(4), RetryStatus::NotExecuted, "what failed may be tried again");
    }
}

#[test]
fn new_replica_knows_up_to_when_the_owner_has_forgotten_writes() {
    const HOUR_MS: u32 = 3_600_000;
    let set_hour = |hour: u32| {
        clock::simulated::set(Some(clock::simulated::Times {
            unix_time: NOW,
            boot_time: BootTime::from_ms((hour * HOUR_MS).into()),
        }));
    };

    set_hour(1);
    let mut world = World::new(2, 1);
    world.assign_slot_to_first_node(slot());
    world.0[0].run_forwarded_write(1, &format!("INCR {KEY}"));

    set_hour(2);
    world.0[0].run_forwarded_write(2, &format!("INCR {KEY}"));
    world.replicate(slot(), 0, 1);

    for node in &world.0 {
        assert_eq!(node.retry_status_at_age(1, HOUR_MS), RetryStatus::Forgotten);
        assert_eq!(node.retry_status_at_age(3, HOUR_MS - 1), RetryStatus::NotExecuted);
    }

    clock::simulated::set(None);
}

#[test]
fn a_transaction_is_remembered_with_its_whole_reply() {
    let mut world = World::new(2, 1);
    world.assign_slot_to_first_node(slot());
    world.replicate(slot(), 0, 1);
    world.0[0].run("MULTI");
    world.0[0].run(&format!("INCR {KEY}"));
    world.0[0].run(&format!("INCR {KEY}"));
    world.0[0].run_forwarded_write(1, "EXEC");
    world.deliver_all_frames();
    for node in &world.0 {
        assert_eq!(node.retry_status(1), RetryStatus::Done(b"*2\r\n:1\r\n:2\r\n".to_vec()));
    }
}

#[test]
fn acknowledged_replicas_are_counted() {
    let mut world = World::new(3, 1);
    world.assign_slot_to_first_node(slot());
    world.replicate(slot(), 0, 1);
    world.replicate(slot(), 0, 2);
    world.0[0].run(&format!("INCR {KEY}"));
    world.0[0].record_last_write_position();
    let acked = |world: &World| world.0[0].confirming_replica_count(&world.0[0].written);
    assert_eq!(acked(&world), 0);
    world.deliver_frames_and_acks(0, 2);
    assert_eq!(acked(&world), 1);
    world.deliver_frames_and_acks(0, 1);
    assert_eq!(acked(&world), 2);
}

#[test]
fn replicas_count_for_nothing_while_their_owners_claim_is_in_doubt() {
    let mut world = World::new(2, 1);
    world.assign_slot_to_first_node(slot());
    world.replicate(slot(), 0, 1);
    world.0[0].run(&format!("INCR {KEY}"));
    world.0[0].record_last_write_position();
    world.deliver_all_frames();

    let counted = |world: &World| {
        let waited_for =
            world.0[0].node.store.with_slot_control(slot(), |control| control.required_ack_positions(&[]).len());
        (waited_for, world.0[0].confirming_replica_count(&world.0[0].written))
    };
    assert_eq!(counted(&world), (1, 1));

    world.0[0].storage.execute_order(slot(), Order::Doubt(true));
    assert_eq!(counted(&world), (0, 0));

    world.0[0].storage.execute_order(slot(), Order::Doubt(false));
    assert_eq!(counted(&world), (1, 1));
}

#[test]
fn a_write_that_was_lost_with_its_owner_counts_no_replicas() {
    let mut world = World::new(3, 1);
    world.assign_slot_to_first_node(slot());
    world.replicate(slot(), 0, 1);

    world.0[0].run(&format!("INCR {KEY}"));
    world.deliver_all_frames();
    world.0[0].record_last_write_position();
    let survived = world.0[0].written.clone();

    world.0[0].run(&format!("INCR {KEY}"));
    world.0[0].record_last_write_position();
    let lost = world.0[0].written.clone();

    world.0[1]
        .storage
        .execute_order(slot(), Order::Own { epoch: 2, start: EpochStartData::Continued, replicas: Vec::new() });
    world.replicate(slot(), 1, 2);
    for _ in 0..3 {
        world.0[1].run(&format!("INCR {KEY}"));
    }
    world.deliver_frames_and_acks(1, 2);

    assert_eq!((world.0[1].confirming_replica_count(&survived), world.0[1].confirming_replica_count(&lost)), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn a_write_that_waits_for_a_replica_is_confirmed_once_its_slot_is_handed_over() {
    let mut world = World::new(2, 1);
    world.assign_slot_to_first_node(slot());
    world.0[0].run(&format!("INCR {KEY}"));
    world.0[0].record_last_write_position();
    let written = world.0[0].written[0];
    let unacked = || vec![write_awaiting_one_ack(written)];

    let mut before = unacked();
    unacked::wait_for_replica_acks(&world.0[0].node, &mut before, ACK_TIMEOUT).await;
    assert_eq!(before.len(), 1, "there is no replica");

    // Neither call of `wait_for_replica_acks` sees node 1 as a replica, because the slot is copied and handed off
    // between them. So the handoff alone must confirm the write.
    world.replicate(slot(), 0, 1);
    world.hand_off(slot(), 0, 1, &[]);
    let mut after = unacked();
    unacked::wait_for_replica_acks(&world.0[0].node, &mut after, ACK_TIMEOUT).await;
    assert!(after.is_empty(), "{after:?}");
}

#[tokio::test(start_paused = true)]
async fn a_write_that_waits_for_a_replica_waits_no_more_once_its_slot_was_taken_away() {
    let mut world = World::new(2, 1);
    world.assign_slot_to_first_node(slot());
    world.0[0].run(&format!("INCR {KEY}"));
    world.0[0].record_last_write_position();
    let mut unacked = vec![write_awaiting_one_ack(world.0[0].written[0])];
    let other = world.id(1);
    world.0[0].discard_and_route_to(slot(), 2, Some(other));
    let began = tokio::time::Instant::now();
    unacked::wait_for_replica_acks(&world.0[0].node, &mut unacked, ACK_TIMEOUT).await;
    assert!(matches!(unacked.as_slice(), [UnackedWrite { is_lost: true, .. }]), "{unacked:?}");
    assert!(began.elapsed() < ACK_TIMEOUT);
}

#[tokio::test(start_paused = true)]
async fn a_write_that_waits_beside_one_whose_slot_was_taken_away_is_still_confirmed() {
    const KEPT_KEY: &str = "{kept}k";
    let mut world = World::new(2, 1);
    let kept = slot_of(KEPT_KEY.as_bytes());
    world.assign_slot_to_first_node(slot());
    world.assign_slot_to_first_node(kept);

    world.0[0].run(&format!("INCR {KEY}"));
    world.0[0].record_last_write_position();
    let lost = world.0[0].written[0];
    world.0[0].run(&format!("INCR {KEPT_KEY}"));
    let at = world.0[0].node.store.with_slot_control(kept, |control| control.position());
    let mut unacked = vec![write_awaiting_one_ack(lost), write_awaiting_one_ack(WrittenSlot { slot: kept, at })];

    let other = world.id(1);
    world.0[0].discard_and_route_to(slot(), 2, Some(other));

    let node = world.0[0].node.clone();
    let mut waits = Box::pin(unacked::wait_for_replica_acks(&node, &mut unacked, ACK_TIMEOUT));
    let began = tokio::time::Instant::now();
    let early = tokio::time::timeout(ACK_TIMEOUT / 2, &mut waits).await;
    assert!(early.is_err(), "one may still be confirmed");

    world.replicate(kept, 0, 1);
    waits.await;
    assert!(matches!(unacked.as_slice(), [UnackedWrite { is_lost: true, .. }]), "{unacked:?}");
    assert!(began.elapsed() < ACK_TIMEOUT);
}

#[tokio::test(start_paused = true)]
async fn write_does_not_wait_for_later_writes_of_its_slot() {
    let mut world = World::new(2, 1);
    world.assign_slot_to_first_node(slot());
    world.replicate(slot(), 0, 1);
    world.0[0].run(&format!("INCR {KEY}"));
    world.0[0].record_last_write_position();

    let node = world.0[0].node.clone();
    let mut unacked = vec![write_awaiting_one_ack(world.0[0].written[0])];
    unacked::wait_for_replica_acks(&node, &mut unacked, ACK_TIMEOUT).await;
    let (stream, position) = unacked[0].replicas[0].clone();

    // The slot gets another write while the acknowledgement is on its way.
    world.deliver_frames(0, 1, false);
    world.0[0].run(&format!("INCR {KEY}"));
    unacked::wait_for_replica_acks(&node, &mut unacked, ACK_TIMEOUT).await;
    assert_eq!(unacked.len(), 1);

    let mut acks = Vec::new();
    put_ack(&mut acks, &Ack::Applied { position });
    world.0[0].replication.on_acks(&stream, &acks).unwrap();
    unacked::wait_for_replica_acks(&node, &mut unacked, ACK_TIMEOUT).await;
    assert!(unacked.is_empty(), "{unacked:?}");
}

#[test]
fn former_owner_forgets_its_writes_when_it_becomes_a_replica_again() {
    let mut world = World::new(2, 1);
    world.assign_slot_to_first_node(slot());
    world.0[0].run_forwarded_write(1, &format!("INCR {KEY}"));
    let other = world.id(1);
    world.0[0].discard_and_route_to(slot(), 2, Some(other));
    world.0[1]
        .storage
        .execute_order(slot(), Order::Own { epoch: 2, start: EpochStartData::Empty, replicas: Vec::new() });
    world.0[1].run_forwarded_write(2, &format!("INCR {KEY}"));
    world.replicate(slot(), 1, 0);
    assert_eq!(world.0[0].retry_status(1), RetryStatus::NotExecuted);
    assert_eq!(world.0[0].retry_status(2), RetryStatus::Done(b":1\r\n".to_vec()));
}

#[test]
fn a_replica_is_counted_though_its_slot_is_written_to_all_the_time() {
    let mut world = World::new(2, 1);
    world.assign_slot_to_first_node(slot());
    world.replicate(slot(), 0, 1);
    world.0[0].run(&format!("INCR {KEY}"));
    world.0[0].record_last_write_position();
    let written = world.0[0].written.clone();
    // The first `confirming_replica_count` fixes the stream position to wait for. Later writes must not move it.
    world.0[0].run(&format!("INCR {KEY}"));
    assert_eq!(world.0[0].confirming_replica_count(&written), 0);
    world.deliver_all_frames();
    world.0[0].run(&format!("INCR {KEY}"));
    assert_eq!(world.0[0].confirming_replica_count(&written), 1);
}

#[test]
fn a_read_that_finds_a_key_expired_deletes_it_in_the_replica_and_is_no_effect_itself() {
    let slot = slot();
    let mut world = World::new(2, 1);
    world.assign_slot_to_first_node(slot);
    world.0[0].run("SET {t}stays v");
    world.0[0].run("SET {t}goes v PX 1000");
    world.replicate(slot, 0, 1);

    for read in ["GET {t}goes", "EXISTS {t}goes", "TTL {t}goes"] {
        world.0[0].run_at(NOW + 1001, read);
        world.0[0].run("SET {t}goes v PX 1000");
    }
    world.0[0].run_at(NOW + 1001, "EXISTS {t}goes");
    world.deliver_all_frames();

    assert_eq!(world.0[0].drain_events(), [], "the replica is whole");
    world.assert_same(slot, 0, 1, "after the reads");
    assert_eq!(world.0[1].content(slot).len(), 1);
}
