use rondache_protocol::bus::{
    identity::NodeId,
    replicate::{Record, Records, put_heartbeat, split_frame},
};

use super::*;

const fn at_ms(ms: u64) -> UnixTime {
    UnixTime::from_ms(ms)
}

fn stream(limit: usize) -> Arc<Outgoing> {
    Outgoing::with_limit(Identity { generation: 1, id: NodeId(1) }, 0, Arc::default(), limit)
}

fn append_heartbeat(stream: &Outgoing, ms: u64) -> Result<Appended, Overflowed> {
    let now = at_ms(ms);
    stream.append(0, now, |buf| put_heartbeat(buf, now))
}

/// Takes all frames: their positions and heartbeats.
fn take_heartbeat_frames(stream: &Outgoing) -> Vec<(u64, Vec<u64>)> {
    let mut frames = Vec::new();
    stream.take_frames(&mut frames, usize::MAX);

    let beats = |records| {
        Records::new(records)
            .map(|record| match record {
                Ok(Record::Heartbeat { now }) => now.as_ms(),
                other => panic!("{other:?}"),
            })
            .collect()
    };

    frames
        .iter()
        .map(|frame| {
            let (position, records) = split_frame(&frame.bytes).unwrap();
            assert_eq!(position, frame.position);
            (position, beats(records))
        })
        .collect()
}

#[test]
fn heartbeats_are_sent_only_if_nothing_else_waits() {
    let stream = stream(1 << 20);
    stream.send_heartbeat_if_idle(at_ms(5));
    stream.send_heartbeat_if_idle(at_ms(6));
    assert_eq!(take_heartbeat_frames(&stream), [(1, vec![5])]);
    stream.send_heartbeat_if_idle(at_ms(7));
    assert_eq!(stream.lag(at_ms(9)).records, 1);
    stream.acknowledge(1);
    stream.send_heartbeat_if_idle(at_ms(8));
    assert_eq!(take_heartbeat_frames(&stream), [(2, vec![8])]);
}

#[test]
fn client_never_waits_for_a_delayed_acknowledgement() {
    struct WakeFlag(AtomicBool);
    impl std::task::Wake for WakeFlag {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    let stream = stream(1 << 20);
    let sender = Arc::new(WakeFlag(true.into()));
    let mut rng = fastrand::Rng::with_seed(1);
    let waker = Waker::from(sender.clone());
    let mut last = 0;
    let mut awaited = 0;
    let mut requested = 0;
    let mut delayed = 0;

    for step in 0..10_000 {
        match rng.u8(..10) {
            0 => {
                awaited = last;
                stream.request_immediate_send();
            }
            1 => {
                awaited = last;
                let _ = stream.poll_acked(last, &Context::from_waker(Waker::noop()));
            }
            2..5 => stream.acknowledge(requested),
            _ => {
                let appended = append_heartbeat(&stream, step).unwrap();
                last = appended.position;
                if appended.owes_wake {
                    stream.wake_sender();
                }
            }
        }

        let is_woken = sender.0.swap(false, Ordering::Relaxed);
        while is_woken && stream.poll_work(&Context::from_waker(&waker)).is_ready() {
            let mut frames = Vec::new();
            match stream.take_frames_with_ack_delay(&mut frames, usize::MAX, rng.u8(..4) > 0) {
                true => delayed += 1,
                false => requested = frames.last().unwrap().position,
            }
        }

        assert!(awaited <= stream.acked_position() || requested > stream.acked_position(), "step {step}");
    }

    assert!(delayed > 100, "{delayed}");
}

#[test]
fn records_of_a_batch_share_a_frame() {
    let stream = stream(1 << 20);
    assert_eq!(append_heartbeat(&stream, 5).unwrap().position, 1);
    assert_eq!(append_heartbeat(&stream, 6).unwrap().position, 1);
    assert_eq!(take_heartbeat_frames(&stream), [(1, vec![5, 6])]);
    assert_eq!(append_heartbeat(&stream, 7).unwrap().position, 2);
    assert_eq!(take_heartbeat_frames(&stream), [(2, vec![7])]);
    assert_eq!(take_heartbeat_frames(&stream), []);
}

#[test]
fn records_are_collected_while_a_frame_is_on_its_way() {
    let stream = stream(1 << 20);
    let cx = Context::from_waker(Waker::noop());
    assert!(stream.poll_work(&cx).is_pending());
    assert!(append_heartbeat(&stream, 1).unwrap().owes_wake, "an idle stream sends at once");
    assert!(stream.poll_work(&cx).is_ready());
    take_heartbeat_frames(&stream);
    assert!(stream.poll_work(&cx).is_pending());
    assert!(!append_heartbeat(&stream, 2).unwrap().owes_wake && !append_heartbeat(&stream, 3).unwrap().owes_wake);
    assert!(stream.poll_work(&cx).is_pending());
    stream.acknowledge(1);
    assert!(stream.poll_work(&cx).is_ready());
    assert_eq!(take_heartbeat_frames(&stream), [(2, vec![2, 3])]);
}

#[test]
fn full_frame_is_sent_at_once() {
    let stream = stream(1 << 20);
    let cx = Context::from_waker(Waker::noop());
    append_heartbeat(&stream, 1).unwrap();
    take_heartbeat_frames(&stream);
    while append_heartbeat(&stream, 2).unwrap().position == 2 {}
    assert!(stream.poll_work(&cx).is_ready());
}

#[test]
fn overflow_ends_all_waits() {
    let stream = stream(100);
    append_heartbeat(&stream, 1).unwrap();
    take_heartbeat_frames(&stream);
    stream.discard_unacked();
    stream.append(1, at_ms(9), |buf| put_heartbeat(buf, at_ms(9))).unwrap();
    assert!(stream.poll_work(&Context::from_waker(Waker::noop())).is_ready());
}

#[test]
fn unacknowledged_frames_are_sent_again_after_a_reconnect() {
    let stream = stream(1 << 20);
    for ms in 1..4 {
        append_heartbeat(&stream, ms).unwrap();
        take_heartbeat_frames(&stream);
    }
    stream.acknowledge(1);
    stream.resume(2);
    assert_eq!(take_heartbeat_frames(&stream), [(3, vec![3])]);
    stream.acknowledge(3);
    assert_eq!(stream.lag(at_ms(100)), StreamLag::default());
}

#[test]
fn overflow_loses_the_replicas_and_leaves_a_gap() {
    let stream = stream(100);
    while append_heartbeat(&stream, 1).is_ok() {}
    assert_eq!((append_heartbeat(&stream, 1), stream.overflow_count()), (Err(Overflowed), 1));
    let began = stream.append(1, at_ms(9), |buf| put_heartbeat(buf, at_ms(9))).unwrap();
    assert_eq!(take_heartbeat_frames(&stream), [(began.position, vec![9])]);
    assert!(began.position > 1);
}

#[test]
fn acknowledgement_after_an_overflow_confirms_no_discarded_record() {
    let stream = stream(1 << 20);
    let discarded = append_heartbeat(&stream, 1).unwrap().position;
    stream.discard_unacked();
    let later = stream.append(1, at_ms(9), |buf| put_heartbeat(buf, at_ms(9))).unwrap().position;
    take_heartbeat_frames(&stream);
    stream.acknowledge(later);
    assert_eq!([discarded, later].map(|position| stream.is_applied(0, position)), [false, true]);
}

#[test]
fn replica_with_a_lower_position_than_before_is_lost() {
    let stream = stream(1 << 20);
    append_heartbeat(&stream, 1).unwrap();
    take_heartbeat_frames(&stream);
    stream.acknowledge(1);
    stream.resume(0);
    assert_eq!(stream.overflow_count(), 1);
    assert_eq!(stream.take_discard_cause(), Some(DiscardCause::Reset));
}

#[test]
fn unsent_frames_cannot_be_acknowledged() {
    let stream = stream(1 << 20);
    append_heartbeat(&stream, 1).unwrap();
    stream.acknowledge(u64::MAX);
    assert_eq!(stream.acked_position(), 0);
    assert_eq!(take_heartbeat_frames(&stream), [(1, vec![1])]);
}

#[test]
fn event_is_reported_when_its_frame_was_applied() {
    let stream = stream(1 << 20);
    let event = StreamEvent::Synced { slot: 1, epoch: 2 };
    let position = append_heartbeat(&stream, 1).unwrap().position;
    stream.queue_event_on_ack(position, event);
    take_heartbeat_frames(&stream);
    assert_eq!(stream.take_events(), []);
    stream.acknowledge(position);
    assert_eq!(stream.take_events(), [event]);
    stream.queue_event_on_ack(position, event);
    assert_eq!(stream.take_events(), [event], "it is applied already");
}

#[test]
fn large_record_is_sent_in_parts() {
    let stream = stream(1 << 20);
    let large = vec![7_u8; 3 * PART_LEN_MAX / 2];
    append_heartbeat(&stream, 1).unwrap();
    let appended = stream.append(0, at_ms(2), |buf| buf.extend_from_slice(&large)).unwrap();

    let mut frames = Vec::new();
    stream.take_frames(&mut frames, usize::MAX);
    let mut whole = Vec::new();
    for frame in &frames[1..] {
        let (_, records) = split_frame(&frame.bytes).unwrap();
        for record in Records::new(records) {
            let Ok(Record::Part { bytes, .. }) = record else { panic!("{record:?}") };
            whole.extend_from_slice(bytes);
        }
    }

    assert_eq!((whole == large, frames.len(), appended.position), (true, 3, 3));
}

#[test]
fn acknowledgement_wakes_waiting_tasks() {
    let stream = stream(1 << 20);
    let position = append_heartbeat(&stream, 1).unwrap().position;
    take_heartbeat_frames(&stream);
    let cx = Context::from_waker(Waker::noop());
    assert!(stream.poll_acked(position, &cx).is_pending());
    stream.acknowledge(position);
    assert!(stream.poll_acked(position, &cx).is_ready());
}

#[test]
fn longest_stream_overflows_when_all_together_exceed_their_limit() {
    let backlog = Arc::new(Backlog::default());
    backlog.set_limit(4 << 20);
    let [slow, short] = [0, 1].map(|at| Outgoing::new(Identity { generation: 1, id: NodeId(1) }, at, backlog.clone()));
    let append =
        |stream: &Outgoing, len: usize| stream.append(0, UnixTime::ZERO, |buf| buf.resize(buf.len() + len, 0)).is_ok();
    assert!((0..10).all(|_| append(&short, 50_000)));
    while backlog.bytes() <= 4 << 20 {
        assert!(append(&slow, 50_000));
    }
    assert!(append(&short, 10) && !append(&slow, 10));
    assert!(append(&short, 8 << 20) && append(&short, 10), "one value may have any size");
    drop((slow, short));
    assert_eq!(backlog.bytes(), 0);
}
