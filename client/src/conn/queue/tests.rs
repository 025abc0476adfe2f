use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Wake, Waker},
    time::{Duration, Instant},
};

use proptest::prelude::*;
use rondache_protocol::resp::value::Value;

use super::{Failure, FailureKind, Outcome, Queue, QueueLimits, Refusal, Status};
use crate::error::{BusyLimit, LinkError};

#[derive(Default)]
struct WakeCounter(AtomicUsize);

impl Wake for WakeCounter {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

fn connected_queue() -> Queue {
    let mut queue = Queue::new(QueueLimits { in_flight: 100, bytes: 1000 });
    queue.status = Status::Up;
    queue
}

fn enqueue(queue: &mut Queue, commands: u32, deadline: Instant) -> u32 {
    let text = |out: &mut Vec<u8>| {
        out.extend_from_slice(&vec![b'x'; 10 * commands as usize]);
        10
    };
    queue.enqueue(commands, deadline, Waker::noop(), text).expect("there is room").0
}

fn deliver_integers(queue: &mut Queue, numbers: impl IntoIterator<Item = i64>) -> usize {
    let mut wakers = Vec::new();
    queue.deliver_replies(numbers.into_iter().map(Value::Integer), &mut wakers).expect("as many requests");
    wakers.len()
}

fn poll_integer_reply(queue: &mut Queue, slot: u32) -> Option<i64> {
    match queue.poll_reply_slot(slot, Waker::noop())? {
        Outcome::One(Value::Integer(number)) => Some(number),
        other => panic!("{other:?}"),
    }
}

fn plus_ms(now: Instant, ms: u64) -> Instant {
    now + Duration::from_millis(ms)
}

#[test]
fn replies_go_to_requests_in_order() {
    let mut queue = connected_queue();
    let now = Instant::now();
    let a = enqueue(&mut queue, 1, now);
    let b = enqueue(&mut queue, 1, now);
    assert_eq!(deliver_integers(&mut queue, [1]), 1);
    assert_eq!(poll_integer_reply(&mut queue, b), None);
    assert_eq!(poll_integer_reply(&mut queue, a), Some(1));
    deliver_integers(&mut queue, [2]);
    assert_eq!(poll_integer_reply(&mut queue, b), Some(2));
}

#[test]
fn an_abandoned_request_keeps_its_place_in_the_order() {
    let mut queue = connected_queue();
    let now = Instant::now();
    let a = enqueue(&mut queue, 1, now);
    let b = enqueue(&mut queue, 1, now);
    queue.abandon(a);
    // `c` reuses the `ReplySlot` of `a` before the reply to `a` has arrived.
    let c = enqueue(&mut queue, 1, now);
    assert_eq!(c, a);
    deliver_integers(&mut queue, [1, 2, 3]);
    assert_eq!(poll_integer_reply(&mut queue, b), Some(2));
    assert_eq!(poll_integer_reply(&mut queue, c), Some(3));
}

#[test]
fn several_commands_are_one_request_with_one_wake_up() {
    let mut queue = connected_queue();
    let now = Instant::now();
    let slot = enqueue(&mut queue, 3, now);
    assert_eq!(deliver_integers(&mut queue, [1, 2]), 0);
    assert_eq!(deliver_integers(&mut queue, [3]), 1);
    let Some(Outcome::Many(values)) = queue.poll_reply_slot(slot, Waker::noop()) else {
        panic!("three replies");
    };
    assert_eq!(values, [Value::Integer(1), Value::Integer(2), Value::Integer(3)]);
}

#[test]
fn the_driver_is_woken_once_for_many_requests() {
    let mut queue = connected_queue();
    let now = Instant::now();
    queue.register_driver_waker(&Waker::from(Arc::<WakeCounter>::default()));
    let nothing = |_: &mut Vec<u8>| 0;
    assert!(queue.enqueue(1, now, Waker::noop(), nothing).expect("room").1.is_some());
    assert!(queue.enqueue(1, now, Waker::noop(), nothing).expect("room").1.is_none());
}

#[test]
fn a_request_that_timed_out_does_not_shift_the_replies() {
    let mut queue = connected_queue();
    let now = Instant::now();
    let a = enqueue(&mut queue, 1, plus_ms(now, 10));
    let b = enqueue(&mut queue, 1, plus_ms(now, 50));
    assert_eq!(queue.earliest_deadline(), Some(plus_ms(now, 10)));

    let mut wakers = Vec::new();
    queue.fail_timed_out_requests(plus_ms(now, 20), &mut wakers);
    assert_eq!(wakers.len(), 1);
    assert_eq!(queue.earliest_deadline(), Some(plus_ms(now, 50)));

    let failed = queue.poll_reply_slot(a, Waker::noop());
    assert!(
        matches!(failed, Some(Outcome::Failed(Failure { kind: FailureKind::Timeout, sent: true, .. }))),
        "{failed:?}"
    );

    deliver_integers(&mut queue, [1, 2]);
    assert_eq!(poll_integer_reply(&mut queue, b), Some(2));
}

#[test]
fn a_request_that_was_not_wholly_written_was_not_executed() {
    let mut queue = connected_queue();
    let now = Instant::now();
    let slots = [1, 1, 2].map(|commands| enqueue(&mut queue, commands, now));

    let mut wakers = Vec::new();
    // Each command has ten bytes. The first was written completely, the second partly.
    queue.fail_all(&LinkError::ClosedByPeer, 19, &mut wakers);
    assert_eq!(wakers.len(), 3);

    let sent: Vec<bool> = slots
        .into_iter()
        .map(|slot| match queue.poll_reply_slot(slot, Waker::noop()) {
            Some(Outcome::Failed(failure)) => failure.sent,
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(sent, [true, false, false]);
}

#[test]
fn replies_that_came_before_a_loss_are_kept() {
    let mut queue = connected_queue();
    let now = Instant::now();
    let slot = enqueue(&mut queue, 2, now);
    deliver_integers(&mut queue, [1]);
    queue.fail_all(&LinkError::ClosedByPeer, 20, &mut Vec::new());
    let Some(Outcome::Failed(failure)) = queue.poll_reply_slot(slot, Waker::noop()) else {
        panic!("a failure");
    };
    assert_eq!(failure.replies, [Value::Integer(1)]);
}

#[test]
fn a_full_queue_refuses_and_tells_when_there_is_room() {
    let mut queue = connected_queue();
    let now = Instant::now();
    for _ in 0..100 {
        enqueue(&mut queue, 1, now);
    }
    queue.take_output(&mut Vec::new());
    queue.mark_output_written();
    let refused = queue.enqueue(1, now, Waker::noop(), |_| 0);
    assert!(matches!(refused, Err(Refusal::Busy(BusyLimit::InFlight(100)))), "{refused:?}");
    assert!(!queue.poll_has_room(Waker::noop()));
    assert_eq!(deliver_integers(&mut queue, [1]), 2);
    assert!(queue.poll_has_room(Waker::noop()));
}

#[test]
fn bytes_count_until_they_are_written() {
    let mut queue = connected_queue();
    let now = Instant::now();
    let long = |out: &mut Vec<u8>| {
        out.extend_from_slice(&[0; 2000]);
        2000
    };
    assert!(queue.enqueue(1, now, Waker::noop(), long).is_ok(), "alone, a long command passes");

    let mut taken = Vec::new();
    queue.take_output(&mut taken);
    let refused = queue.enqueue(1, now, Waker::noop(), long);
    assert!(matches!(refused, Err(Refusal::Busy(BusyLimit::QueuedBytes(1000)))), "{refused:?}");

    queue.mark_output_written();
    assert!(queue.enqueue(1, now, Waker::noop(), long).is_ok());
}

#[test]
fn a_reply_without_a_request_is_an_error() {
    let done = connected_queue().deliver_replies([Value::Null].into_iter(), &mut Vec::new());
    assert!(matches!(done, Err(LinkError::Unexpected)));
}

proptest! {
    /// Every caller gets the reply to its own request, even if others are abandoned or time out.
    #[test]
    fn every_caller_gets_its_own_reply(steps in proptest::collection::vec((0u8..5, 0usize..8), 1..200)) {
        let mut queue = Queue::new(QueueLimits { in_flight: 100, bytes: 10_000 });
        let start = Instant::now();
        queue.status = Status::Up;

        let mut next = 0i64;
        let mut answered = 0i64;
        let mut clock = 0u64;
        let mut waiting: Vec<(u32, i64)> = Vec::new();

        for (step, choice) in steps {
            // The output is written at once, so that the limit on queued bytes has no effect here.
            queue.take_output(&mut Vec::new());
            queue.mark_output_written();

            match step {
                0 | 1 if waiting.len() < 50 && next - answered < 90 => {
                    waiting.push((enqueue(&mut queue, 1, plus_ms(start, clock + 20 * choice as u64)), next));
                    next += 1;
                }
                2 if answered < next => {
                    deliver_integers(&mut queue, [answered]);
                    answered += 1;
                }
                3 if !waiting.is_empty() => {
                    let (slot, _) = waiting.swap_remove(choice % waiting.len());
                    queue.abandon(slot);
                }
                _ => {
                    clock += 5;
                    queue.fail_timed_out_requests(plus_ms(start, clock), &mut Vec::new());
                }
            }

            waiting.retain(|(slot, number)| match queue.poll_reply_slot(*slot, Waker::noop()) {
                None => true,
                Some(Outcome::One(value)) => {
                    assert_eq!(value, Value::Integer(*number));
                    false
                }
                Some(Outcome::Failed(_)) => false,
                Some(other) => panic!("{other:?}"),
            });
        }
    }
}

#[test]
fn equal_reads_that_are_not_sent_yet_share_a_value_but_no_null() {
    let mut queue = connected_queue();
    let now = Instant::now();
    let read = |queue: &mut Queue, text: &'static [u8]| {
        let encode = |out: &mut Vec<u8>| {
            out.extend_from_slice(text);
            text.len()
        };
        queue.enqueue_mergeable_get(now, Waker::noop(), encode).expect("there is room").0
    };
    let sent = |queue: &mut Queue| {
        let mut out = Vec::new();
        queue.take_output(&mut out);
        String::from_utf8(out).expect("text")
    };
    let slots = [b"a", b"a", b"a", b"b"].map(|text| read(&mut queue, text));
    let write = enqueue(&mut queue, 1, now);
    let behind = read(&mut queue, b"b");
    assert_eq!(sent(&mut queue), "abxxxxxxxxxxb");
    queue.abandon(slots[0]);
    deliver_integers(&mut queue, [1, 2, 3, 4]);
    assert_eq!(
        [slots[1], slots[2], slots[3], write, behind].map(|slot| poll_integer_reply(&mut queue, slot)),
        [1, 1, 2, 3, 4].map(Some)
    );

    let [first, second, third] = [b"b"; 3].map(|text| read(&mut queue, text));
    assert_eq!(sent(&mut queue), "b");
    queue.deliver_replies([Value::Null].into_iter(), &mut Vec::new()).expect("one request");
    assert!(matches!(queue.poll_reply_slot(first, Waker::noop()), Some(Outcome::One(Value::Null))));
    assert_eq!(sent(&mut queue), "bb");
    queue.abandon(second);
    deliver_integers(&mut queue, [5, 6]);
    assert_eq!((poll_integer_reply(&mut queue, third), queue.in_flight()), (Some(6), 0));
}
