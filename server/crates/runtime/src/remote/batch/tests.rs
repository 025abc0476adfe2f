use std::ops::Range;

use rondache_peers::routing::PeerIndex;
use rondache_protocol::{
    bus::{forward::RequestOptions, replicate::SlotPosition},
    command::Merge,
};
use rondache_request::failure::ForwardFailure;

use super::*;
use crate::remote::merge::SplitCommand;

fn new_request(at: usize) -> NewRequest {
    NewRequest {
        slot: 1,
        target: Target::Owner,
        request_options: RequestOptions::default(),
        is_write: true,
        is_blocking: false,
        is_silent: false,
        lacks_replicas: false,
        at,
    }
}

fn resolve_with_reply(remote: &mut RemoteBatch, index: usize, reply: &[u8]) {
    let from = remote.replies.len();
    remote.replies.extend_from_slice(reply);
    remote.set_request_state(index, State::Done { from, len: reply.len() });
}

/// A running DBSIZE. The first peer owns slot 5. This node owns all other slots, and has counted 7 keys.
fn dbsize_in_progress() -> (RemoteBatch, Routing) {
    let mut remote = RemoteBatch::default();
    let routing = Routing::default();
    routing.set(5, Route::Peer(PeerIndex(0)), false);
    remote.push(new_request(0), Some(0), |requests| requests.extend_from_slice(b"DBSIZE"));
    remote.gathers.push(SplitCommand { merge: Merge::Sum, parts: 1, places: Vec::new(), is_resp3: false });
    remote.start_all_slots_fanout(&routing, None);
    remote.items.sort_by_key(|item| item.target != Target::Here);
    reply_covering_assigned_slots(&mut remote, 0, 7);
    (remote, routing)
}

/// Replies to request `index` that all its slots are covered. Returns the number of these slots.
fn reply_covering_assigned_slots(remote: &mut RemoteBatch, index: usize, keys: u32) -> u32 {
    let slots = remote.preface(remote.items[index].target).unwrap().slots;
    resolve_with_reply(remote, index, &[b"$2048\r\n", &slots[..], format!("\r\n:{keys}\r\n").as_bytes()].concat());
    slots.iter().map(|byte| byte.count_ones()).sum()
}

#[test]
fn only_the_slots_that_have_moved_or_lost_their_owner_are_asked_for_again() {
    for has_died in [false, true] {
        let (mut remote, routing) = dbsize_in_progress();
        match has_died {
            true => remote.drop_dead_targets(|peer| peer == PeerIndex(0)),
            false => resolve_with_reply(&mut remote, 1, &[b"$2048\r\n", &[0; 2048][..], b"\r\n:0\r\n"].concat()),
        }
        [5, 6].into_iter().for_each(|slot| routing.set(slot, Route::Peer(PeerIndex(1)), false));

        assert_eq!((remote.next_all_slots_round(&routing), remote.unresolved), (Some(true), 1));
        assert_eq!(
            (reply_covering_assigned_slots(&mut remote, 1, 3), remote.next_all_slots_round(&routing)),
            (1, None)
        );

        let mut out = Vec::new();
        remote.assemble_replies(&mut out);
        assert_eq!(out, b":10\r\n");
    }
}

#[test]
fn writes_without_enough_replicas_fail_and_later_reads_run() {
    let mut remote = RemoteBatch::default();
    let read = NewRequest { is_write: false, ..new_request(0) };
    remote.push(NewRequest { lacks_replicas: true, ..new_request(0) }, None, |_| {});
    remote.push(new_request(0), None, |_| {});
    remote.push(read, None, |_| {});
    remote.push(NewRequest { slot: 2, ..read }, None, |_| {});
    assert!(remote.fail_writes_lacking_replicas());
    let refused = Err(ForwardFailure::TooFewReplicas);
    assert_eq!((remote.reply(0), remote.reply(1), remote.unresolved), (refused, refused, 2));
    assert!(!remote.fail_writes_lacking_replicas());
}

#[test]
fn replies_are_written_in_the_order_of_the_requests() {
    let mut remote = RemoteBatch::default();
    remote.local.extend_from_slice(b"aabb");
    remote.push(new_request(2), None, |_| {});
    remote.push(new_request(2), None, |_| {});
    remote.push(new_request(4), None, |_| {});
    resolve_with_reply(&mut remote, 2, b"3");
    resolve_with_reply(&mut remote, 0, b"1");
    resolve_with_reply(&mut remote, 1, b"2");
    let mut out = Vec::new();
    remote.assemble_replies(&mut out);
    assert_eq!((out.as_slice(), remote.unresolved, remote.are_replies_in_order()), (&b"aa12bb3"[..], 0, false));
}

#[test]
fn replies_that_arrived_in_order_need_no_reordering() {
    let mut remote = RemoteBatch::default();
    remote.push(new_request(0), None, |_| {});
    remote.push(new_request(0), None, |_| {});
    resolve_with_reply(&mut remote, 0, b"1");
    resolve_with_reply(&mut remote, 1, b"22");
    assert!(remote.are_replies_in_order());
}

#[test]
fn lost_write_has_an_unknown_outcome_only_if_it_was_sent() {
    let mut remote = RemoteBatch::default();
    remote.push(new_request(0), None, |_| {});
    remote.push(new_request(0), None, |_| {});
    for (index, was_sent) in [(0_u16, true), (1, false)] {
        remote.items[usize::from(index)].state = State::Sent { peer: PeerIndex(0), frame: index };
        remote.requeue_lost_frame(index, was_sent);
    }
    remote.fail_all_unresolved(|_| ForwardFailure::BetweenOwners);
    let failures: Vec<_> = (0..2).map(|index| remote.reply(index)).collect();
    assert_eq!(failures, [Err(ForwardFailure::OutcomeUnknown), Err(ForwardFailure::BetweenOwners)]);
}

#[test]
fn too_long_frame_fails_only_its_own_requests() {
    let mut remote = RemoteBatch::default();
    (0..4).for_each(|_| remote.push(new_request(0), None, |_| {}));
    for (index, frame) in [(0, 0), (1, 1), (2, 1)] {
        remote.items[index].state = State::Sent { peer: PeerIndex(frame), frame };
    }
    remote.items[2].may_have_run = true;
    remote.fail_frame(1, ForwardFailure::TooLong);
    assert_eq!(remote.reply(1), Err(ForwardFailure::TooLong));
    assert_eq!(remote.reply(2), Err(ForwardFailure::OutcomeUnknown), "another owner may have executed it");
    assert!(matches!(remote.items[0].state, State::Sent { .. }) && remote.items[3].state == State::Waiting);
    assert_eq!(remote.unresolved, 2);
}

/// The result of one part of a split command.
type PartResult<'p> = Result<&'p [u8], ForwardFailure>;

/// The reply that the client gets for a split command with these parts.
fn merged_reply(merge: Merge, is_write: bool, parts: &[PartResult<'_>]) -> String {
    let mut remote = RemoteBatch::default();
    for index in 0..parts.len() {
        remote.push(NewRequest { slot: index as u16, is_write, ..new_request(0) }, Some(0), |_| {});
    }
    remote.gathers.push(SplitCommand { merge, parts: parts.len(), places: Vec::new(), is_resp3: false });

    for (index, part) in parts.iter().enumerate() {
        match part {
            Ok(reply) => resolve_with_reply(&mut remote, index, reply),
            Err(failure) => remote.set_request_state(index, State::Failed(*failure)),
        }
    }

    let mut out = Vec::new();
    remote.assemble_replies(&mut out);
    String::from_utf8(out).unwrap()
}

const DEL_MERGE: Merge = Merge::Sum;
const MSET_MERGE: Merge = Merge::AllOk;

#[test]
fn split_write_returns_the_combined_reply_if_all_parts_ran() {
    assert_eq!(merged_reply(DEL_MERGE, true, &[Ok(b":2\r\n"), Ok(b":0\r\n"), Ok(b":40\r\n")]), ":42\r\n");
    assert_eq!(merged_reply(MSET_MERGE, true, &[Ok(b"+OK\r\n"), Ok(b"+OK\r\n")]), "+OK\r\n");
}

#[test]
fn split_write_has_an_unknown_outcome_if_only_some_parts_ran() {
    let unknown = format!("-{}\r\n", ForwardFailure::OutcomeUnknown);
    let not_run: [PartResult<'_>; 4] = [
        Err(ForwardFailure::BetweenOwners),
        Err(ForwardFailure::TooFewReplicas),
        Err(ForwardFailure::TooLong),
        Ok(b"-OOM command not allowed when used memory > 'maxmemory'.\r\n"),
    ];

    for (merge, ran) in [(DEL_MERGE, &b":1\r\n"[..]), (MSET_MERGE, b"+OK\r\n")] {
        for not_run in not_run {
            for parts in [[Ok(ran), not_run], [not_run, Ok(ran)], [not_run, Err(ForwardFailure::OutcomeUnknown)]] {
                assert_eq!(merged_reply(merge, true, &parts), unknown, "{merge:?} {parts:?}");
            }
        }
    }
}

#[test]
fn split_write_reports_that_a_part_was_not_confirmed() {
    let unconfirmed = ForwardFailure::Unconfirmed;
    let parts: [PartResult<'_>; 3] = [Ok(b":1\r\n"), Err(unconfirmed), Err(ForwardFailure::BetweenOwners)];
    assert_eq!(merged_reply(DEL_MERGE, true, &parts), format!("-{unconfirmed}\r\n"));
}

#[test]
fn split_write_returns_the_first_error_if_no_part_ran() {
    let down = ForwardFailure::Down;
    let between = ForwardFailure::BetweenOwners;
    assert!(down.is_retryable() && between.is_retryable());
    for merge in [DEL_MERGE, MSET_MERGE] {
        assert_eq!(merged_reply(merge, true, &[Err(down), Err(between)]), format!("-{down}\r\n"));
        assert_eq!(merged_reply(merge, true, &[Ok(b"-OOM full\r\n"), Err(between)]), "-OOM full\r\n");
    }
}

#[test]
fn split_read_returns_the_error_of_a_failed_part() {
    let down = ForwardFailure::Down;
    assert_eq!(merged_reply(Merge::Sum, false, &[Ok(b":1\r\n"), Err(down)]), format!("-{down}\r\n"));
}

/// An unconfirmed write. It belongs to remote request `nth`, or else to the local reply at the byte range `reply`.
fn unconfirmed_write(nth: Option<usize>, reply: Range<usize>, is_lost: bool) -> UnackedWrite {
    let written = WrittenSlot { slot: 1, at: SlotPosition { epoch: 1, seq: 1 } };
    UnackedWrite { written, others: vec![], replicas: vec![], wanted: 1, reply, nth, is_lost, is_optional: false }
}

#[test]
fn lost_local_write_and_later_reads_are_sent_to_the_next_owner() {
    let mut remote = RemoteBatch::default();
    let read = NewRequest { is_write: false, ..new_request(0) };
    let new_request = [read, new_request(0), read, NewRequest { slot: 2, ..read }];
    new_request.into_iter().for_each(|new_request| remote.push(new_request, None, |_| {}));
    (0..4).for_each(|index| resolve_with_reply(&mut remote, index, b"+"));
    remote.retry_or_fail_unconfirmed_writes(&[unconfirmed_write(Some(1), 0..0, true)]);
    let waits: Vec<bool> = remote.items.iter().map(|item| item.state == State::Waiting).collect();
    assert_eq!((waits, remote.unresolved), (vec![false, true, true, false], 2));
    let retries: Vec<bool> = remote.items.iter().map(|item| item.may_have_run).collect();
    assert_eq!(retries, [false, true, false, false]);
}

#[test]
fn lost_write_does_not_run_after_a_later_confirmed_write() {
    let mut remote = RemoteBatch::default();
    (0..3).for_each(|_| remote.push(new_request(0), None, |_| {}));
    (0..3).for_each(|index| resolve_with_reply(&mut remote, index, b"+"));
    remote.retry_or_fail_unconfirmed_writes(&[
        unconfirmed_write(Some(2), 0..0, true),
        unconfirmed_write(Some(0), 0..0, true),
    ]);
    assert_eq!((remote.reply(0), remote.reply(1)), (Err(ForwardFailure::OutcomeUnknown), Ok(&b"+"[..])));
    assert_eq!((remote.items[2].state, remote.unresolved), (State::Waiting, 1));
}

#[test]
fn lost_write_without_an_id_has_an_unknown_outcome() {
    let mut remote = RemoteBatch::default();
    remote.local.extend_from_slice(b"+1\r\n+2\r\n");
    remote.push(NewRequest { slot: NO_SLOT, target: Target::Here, ..new_request(8) }, None, |_| {});
    resolve_with_reply(&mut remote, 0, b"+3\r\n");

    remote.retry_or_fail_unconfirmed_writes(&[
        unconfirmed_write(None, 0..4, false),
        unconfirmed_write(None, 4..8, true),
        unconfirmed_write(Some(0), 0..0, true),
    ]);

    let mut out = Vec::new();
    remote.assemble_replies(&mut out);
    let unconfirmed = ForwardFailure::Unconfirmed;
    let unknown = ForwardFailure::OutcomeUnknown;
    assert_eq!(String::from_utf8(out).unwrap(), format!("-{unconfirmed}\r\n-{unknown}\r\n-{unknown}\r\n"));
}
