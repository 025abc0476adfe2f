use rondache_peers::routing::{Route, Routing};
use rondache_protocol::bus::forward::{self, ForwardFrame, ReplyEncoder, RequestOptions, Status};
use rondache_request::failure::ForwardFailure;

use super::{BadReply, RECONNECT_PAUSE, *};
use crate::remote::{
    PARKED_BYTES_MAX,
    batch::{NewRequest, State, Target},
};

const PEER: PeerIndex = PeerIndex(0);

fn routing() -> Routing {
    let routing = Routing::default();
    (0..8).for_each(|slot| routing.set(slot, Route::Peer(PEER), false));
    routing
}

fn insert_write_batch(links: &mut Links, slots: &[u16]) -> RemoteBatchKey {
    let mut remote = links.take_spare_batch();
    for slot in slots {
        let new_request = NewRequest {
            slot: *slot,
            target: Target::Owner,
            request_options: RequestOptions::default(),
            is_write: true,
            is_blocking: false,
            is_silent: false,
            lacks_replicas: false,
            at: 0,
        };
        remote.push(new_request, None, |requests| requests.extend_from_slice(format!("{slot};").as_bytes()));
    }
    links.insert(remote)
}

/// Takes the only queued frame. Returns its id and, for each group, the first number, whether it is a retry, and the
/// requests.
fn take_frame(links: &mut Links) -> (u64, Vec<(u64, bool, String)>) {
    let queued = links.queued(PEER).to_vec();
    let (frame, len) = frame::decode(&queued, FRAME_LEN_MAX).unwrap().unwrap();
    assert_eq!(len, queued.len(), "one frame");

    let forward = ForwardFrame::decode(frame.payload).unwrap();
    let groups = forward.groups().map(Result::unwrap);
    let groups = groups
        .map(|group| {
            (
                group.first.request_counter(),
                group.request_options.is_retry,
                String::from_utf8_lossy(group.requests).into_owned(),
            )
        })
        .collect();

    links.consume_sent_bytes(PEER, len);
    (forward.id, groups)
}

fn reply(id: u64, statuses: &[Status]) -> Vec<u8> {
    let mut payload = Vec::new();
    let mut encoder = ReplyEncoder::begin(&mut payload, id, statuses.len());
    statuses.iter().for_each(|status| encoder.end_reply(&mut payload, *status));
    encoder.finish(&mut payload, Status::Later);
    payload
}

fn done_flags(links: &mut Links, key: RemoteBatchKey) -> Vec<bool> {
    links.batch_mut(key).unwrap().items.iter().map(|item| matches!(item.state, State::Done { .. })).collect()
}

#[test]
fn requests_for_one_peer_are_sent_in_one_frame() {
    let mut links = Links::new(1);
    let routing = routing();
    let now = Instant::now();
    let key = insert_write_batch(&mut links, &[1, 100, 2]);
    let mut local_indexes = Vec::new();
    links.dispatch(key, &routing, now, &mut local_indexes);
    assert_eq!(local_indexes, [1]);
    let (id, groups) = take_frame(&mut links);
    assert_eq!(groups, [(1, false, "1;2;".to_owned())]);
    links.on_reply_frame(PEER, &reply(id, &[Status::Done, Status::Done]), now).unwrap();
    assert_eq!(done_flags(&mut links, key), [true, false, true]);
}

#[test]
fn rejected_write_keeps_its_number_and_is_not_marked_as_a_retry() {
    let mut links = Links::new(1);
    let routing = routing();
    let now = Instant::now();
    let key = insert_write_batch(&mut links, &[1, 2]);
    links.dispatch(key, &routing, now, &mut Vec::new());
    let (id, _) = take_frame(&mut links);
    links.on_reply_frame(PEER, &reply(id, &[Status::Done, Status::NotMine]), now).unwrap();
    assert!(links.batch_mut(key).unwrap().schedule.retry_at > Some(now));
    links.dispatch(key, &routing, now, &mut Vec::new());
    assert_eq!(take_frame(&mut links).1, [(2, false, "2;".to_owned())]);
}

#[test]
fn lost_write_is_retried_with_later_requests_of_its_slot() {
    let mut links = Links::new(1);
    let routing = routing();
    let now = Instant::now();
    let key = insert_write_batch(&mut links, &[1, 1, 2, 1]);
    links.batch_mut(key).unwrap().items[3].is_write = false;
    links.dispatch(key, &routing, now, &mut Vec::new());
    let (id, _) = take_frame(&mut links);
    links.on_reply_frame(PEER, &reply(id, &[Status::Done, Status::Lost, Status::Done, Status::Done]), now).unwrap();
    assert_eq!(done_flags(&mut links, key), [true, false, true, false]);
    assert_eq!(links.batch_mut(key).unwrap().unresolved, 2);
    links.dispatch(key, &routing, now, &mut Vec::new());
    assert_eq!(take_frame(&mut links).1, [(2, true, "1;".to_owned()), (4, false, "1;".to_owned())]);
}

#[test]
fn write_is_marked_as_a_retry_only_if_it_was_sent_before_the_link_broke() {
    let mut links = Links::new(1);
    let routing = routing();
    let now = Instant::now();

    let first = insert_write_batch(&mut links, &[1]);
    links.dispatch(first, &routing, now, &mut Vec::new());
    let (_, groups) = take_frame(&mut links);
    let second = insert_write_batch(&mut links, &[2]);
    links.dispatch(second, &routing, now, &mut Vec::new());

    links.on_link_lost(PEER, now);
    let later = now + RECONNECT_PAUSE;
    links.dispatch(first, &routing, later, &mut Vec::new());
    assert_eq!(take_frame(&mut links).1, [(groups[0].0, true, "1;".to_owned())]);
    links.dispatch(second, &routing, later, &mut Vec::new());
    assert!(!take_frame(&mut links).1[0].1);
}

#[test]
fn request_does_not_overtake_an_earlier_one_of_its_slot() {
    let mut links = Links::new(1);
    let routing = routing();
    let now = Instant::now();
    let key = insert_write_batch(&mut links, &[1, 1]);
    links.dispatch(key, &routing, now, &mut Vec::new());
    let (id, _) = take_frame(&mut links);
    links.batch_mut(key).unwrap().items[1].state = State::Waiting;
    links.dispatch(key, &routing, now, &mut Vec::new());
    assert!(links.queued(PEER).is_empty(), "the first is still under way");
    links.on_reply_frame(PEER, &reply(id, &[Status::Done]), now).unwrap();
    links.dispatch(key, &routing, now, &mut Vec::new());
    assert_eq!(take_frame(&mut links).1[0].2, "1;");
}

#[test]
fn batches_wait_while_the_queue_is_full() {
    let mut links = Links::new(1);
    let routing = routing();
    let now = Instant::now();

    let full = insert_write_batch(&mut links, &[1]);
    links.batch_mut(full).unwrap().requests.resize(LINK_QUEUE_BYTES_MAX, 0);
    links.batch_mut(full).unwrap().items[0].request = 0..LINK_QUEUE_BYTES_MAX;
    links.dispatch(full, &routing, now, &mut Vec::new());

    let key = insert_write_batch(&mut links, &[2]);
    links.dispatch(key, &routing, now, &mut Vec::new());
    assert!(links.batch_mut(key).unwrap().has_unsent_requests());

    let len = links.queued(PEER).len();
    links.consume_sent_bytes(PEER, len);
    assert_eq!(links.batch_mut(key).unwrap().schedule.retry_at, None);
    links.dispatch(key, &routing, now, &mut Vec::new());
    assert_eq!(take_frame(&mut links).1[0].2, "2;");
}

#[test]
fn requests_fail_at_once_if_no_replica_takes_over_their_slot() {
    let mut links = Links::new(1);
    let routing = routing();
    let now = Instant::now();
    routing.set(1, Route::Down, false);
    routing.set_refuses_writes(true);

    let key = insert_write_batch(&mut links, &[1, 2, 1, 100]);
    let mut local_indexes = Vec::new();
    links.dispatch(key, &routing, now, &mut local_indexes);

    let (id, groups) = take_frame(&mut links);
    assert_eq!(groups[0].2, "2;");
    links.on_reply_frame(PEER, &reply(id, &[Status::Done]), now).unwrap();

    assert_eq!(done_flags(&mut links, key), [false, true, false, false]);
    let remote = links.batch_mut(key).unwrap();
    assert_eq!((remote.reply(0), remote.reply(2)), (Err(ForwardFailure::Down), Err(ForwardFailure::Down)));
    assert_eq!(local_indexes, [3]);
}

#[test]
fn waiting_requests_fail_as_soon_as_failover_is_impossible() {
    let mut links = Links::new(1);
    let routing = routing();
    let now = Instant::now();

    let sent = insert_write_batch(&mut links, &[1]);
    links.dispatch(sent, &routing, now, &mut Vec::new());
    take_frame(&mut links);

    links.on_link_lost(PEER, now);
    routing.set(1, Route::Down, false);
    routing.notify_routes_changed();

    let unsent = insert_write_batch(&mut links, &[1]);
    for key in [sent, unsent] {
        links.dispatch(key, &routing, now, &mut Vec::new());
        assert!(
            links.batch_mut(key).unwrap().has_unsent_requests()
                && !links.batch_mut(key).unwrap().has_new_route(&routing)
        );
    }

    routing.set_refuses_writes(true);
    for (key, why) in [(sent, ForwardFailure::OutcomeUnknown), (unsent, ForwardFailure::Down)] {
        assert!(links.batch_mut(key).unwrap().has_new_route(&routing));
        links.dispatch(key, &routing, now, &mut Vec::new());
        assert_eq!(links.batch_mut(key).unwrap().reply(0), Err(why));
        assert_eq!(links.batch_mut(key).unwrap().unresolved, 0);
    }
}

#[test]
fn reply_for_an_ended_batch_is_ignored_and_an_unexpected_reply_is_an_error() {
    let mut links = Links::new(1);
    let routing = routing();
    let now = Instant::now();
    let key = insert_write_batch(&mut links, &[1]);
    links.dispatch(key, &routing, now, &mut Vec::new());
    let (id, _) = take_frame(&mut links);
    let ended = links.remove(key).unwrap();
    links.recycle_batch(ended);
    let next = insert_write_batch(&mut links, &[1]);
    assert_eq!(links.on_reply_frame(PEER, &reply(id, &[Status::Done]), now), Ok(()));
    assert!(links.batch_mut(next).unwrap().has_unsent_requests());
    assert_eq!(links.on_reply_frame(PEER, &reply(id, &[Status::Done]), now), Err(BadReply::Unasked));
}

#[test]
fn sent_requests_get_replies_when_too_many_bytes_wait() {
    let mut links = Links::new(1);
    let routing = routing();
    let now = Instant::now();
    routing.set(2, Route::Parked, false);
    links.parked_bytes = PARKED_BYTES_MAX;
    let key = insert_write_batch(&mut links, &[1, 2]);
    links.dispatch(key, &routing, now, &mut Vec::new());
    let (id, _) = take_frame(&mut links);
    assert_eq!(links.batch_mut(key).unwrap().reply(1), Err(ForwardFailure::TooManyWaitingRequests));
    links.on_reply_frame(PEER, &reply(id, &[Status::Done]), now).unwrap();
    assert_eq!(done_flags(&mut links, key), [true, false]);
}

#[test]
fn requests_that_run_here_have_unique_numbers() {
    let mut links = Links::new(1);
    let routing = routing();
    let now = Instant::now();
    let key = insert_write_batch(&mut links, &[100, 1, 101]);
    links.dispatch(key, &routing, now, &mut Vec::new());
    let mut numbers: Vec<_> = links.batch_mut(key).unwrap().items.iter().map(|item| item.number).collect();
    numbers.sort_unstable();
    numbers.dedup();
    assert_eq!(numbers.len(), 3);
    assert!(!numbers.contains(&0));
}

#[test]
fn rejected_request_is_retried_early_only_if_its_own_route_changes() {
    let mut links = Links::new(1);
    let routing = routing();
    let now = Instant::now();

    let key = insert_write_batch(&mut links, &[1]);
    links.dispatch(key, &routing, now, &mut Vec::new());
    let (id, _) = take_frame(&mut links);
    links.on_reply_frame(PEER, &reply(id, &[Status::NotMine]), now).unwrap();

    routing.set(2, Route::Mine, false);
    routing.notify_routes_changed();
    assert!(!links.batch_mut(key).unwrap().has_new_route(&routing));

    routing.set(1, Route::Peer(PeerIndex(1)), false);
    routing.notify_routes_changed();
    assert!(links.batch_mut(key).unwrap().has_new_route(&routing));

    links.dispatch(key, &routing, now, &mut Vec::new());
    assert!(!links.batch_mut(key).unwrap().has_new_route(&routing));
    assert!(!links.queued(PeerIndex(1)).is_empty());
}

#[test]
fn timer_task_runs_when_the_first_pause_ends() {
    let mut links = Links::new(1);
    let routing = routing();
    let now = Instant::now();
    links.tick(&routing, now);
    let planned = links.next_tick();

    routing.set(1, Route::Parked, false);
    let key = insert_write_batch(&mut links, &[1]);
    links.dispatch(key, &routing, now, &mut Vec::new());
    let pause_ends = links.batch_mut(key).unwrap().schedule.retry_at.unwrap();
    assert!(pause_ends < planned);
    assert_eq!(links.next_tick(), pause_ends);

    links.tick(&routing, now);
    assert_eq!(links.next_tick(), pause_ends, "a look in between does not put it off");
}

#[test]
fn links_to_new_peers_connect_before_the_first_request() {
    use rondache_cluster::member::Addrs;
    use rondache_peers::routing::Peer;
    use rondache_protocol::bus::identity::{Identity, NodeId};

    let mut links = Links::new(1);
    let routing = Routing::default();
    let now = Instant::now();
    let addr = std::net::SocketAddr::from(([127, 0, 0, 1], 1));
    let addrs = Addrs { client: addr, redirect: addr, replica: addr, bus: addr, admin: addr, tls: None };
    for (id, is_dead) in [(1, true), (2, false)] {
        routing.put_peer(Peer { identity: Identity { id: NodeId(id), generation: 1 }, addrs, hostname: None, is_dead });
    }
    links.tick(&routing, now);
    assert_eq!(links.take_peers_needing_task(), [PeerIndex(1)]);
    links.tick(&routing, now);
    assert!(links.take_peers_needing_task().is_empty());
}

#[test]
fn waiting_bytes_are_subtracted_exactly_once() {
    let mut links = Links::new(1);
    let routing = routing();
    let now = Instant::now();
    routing.set(1, Route::Parked, false);

    for _ in 0..3 {
        let key = insert_write_batch(&mut links, &[1]);
        links.dispatch(key, &routing, now, &mut Vec::new());
        assert_eq!(links.parked_bytes, "1;".len());

        // Grow the batch after it was parked, as the next stage of a transaction does.
        links.batch_mut(key).unwrap().requests.extend_from_slice(b"2;");
        let ended = links.remove(key).unwrap();
        links.recycle_batch(ended);
        assert_eq!(links.parked_bytes, 0);

        // Reuse the recycled batch for a request that is not parked. Its old bytes must not be subtracted again.
        let key = insert_write_batch(&mut links, &[2]);
        links.dispatch(key, &routing, now, &mut Vec::new());
        let ended = links.remove(key).unwrap();
        links.recycle_batch(ended);
        assert_eq!(links.parked_bytes, 0);
    }
}

#[test]
fn peer_is_asked_for_changes_again_after_the_link_was_lost() {
    let mut links = Links::new(1);
    let now = Instant::now();
    links.set_invalidation_subscription(PEER, true);
    let queued = links.queued(PEER).to_vec();
    let (frame, len) = frame::decode(&queued, FRAME_LEN_MAX).unwrap().unwrap();
    assert_eq!((frame.kind, forward::decode_track(frame.payload), len), (kind::TRACK, Ok(true), queued.len()));
    links.set_invalidation_subscription(PEER, true);
    assert_eq!(links.queued(PEER).len(), queued.len(), "it is asked once");
    assert!(links.on_link_lost(PEER, now));
    assert!(!links.on_link_lost(PEER, now));
    links.set_invalidation_subscription(PEER, true);
    assert!(links.queued(PEER).is_empty(), "the peer is left alone for a while");
}

#[test]
fn later_writes_settle_a_write_only_after_its_batch_has_ended() {
    let mut links = Links::new(7);
    let routing = routing();
    let now = Instant::now();
    let send = |links: &mut Links| {
        links.tick(&routing, now);
        let key = insert_write_batch(links, &[1]);
        links.dispatch(key, &routing, now, &mut Vec::new());
        (key, WriteId { origin: 7, number: links.batch_mut(key).unwrap().items[0].number })
    };

    let (waiting, first) = send(&mut links);
    for _ in 0..100 {
        let (key, later) = send(&mut links);
        assert!(!later.rules_out_retry_of(first));
        links.remove(key);
    }

    links.remove(waiting);
    assert!(send(&mut links).1.rules_out_retry_of(first));
}

/// Dispatches a batch for slot 1, in which `r` is a read and `w` a write.
fn dispatch_reads_and_writes(links: &mut Links, requests: &str, request_options: RequestOptions) -> RemoteBatchKey {
    let key = insert_write_batch(links, &vec![1; requests.len()]);
    let remote = links.batch_mut(key).unwrap();
    for (item, kind) in remote.items.iter_mut().zip(requests.bytes()) {
        remote.requests[item.request.start] = kind;
        item.is_write = kind == b'w';
        item.mergeable_as = (kind == b'r').then_some(0);
        item.request_options = request_options;
    }
    links.dispatch(key, &routing(), Instant::now(), &mut Vec::new());
    key
}

/// Takes all queued frames, and gives each request this reply. Returns the requests.
fn reply_to_all_queued(links: &mut Links, status: Status, bytes: &[u8]) -> String {
    let queued = links.queued(PEER).to_vec();
    let mut requests = String::new();
    links.consume_sent_bytes(PEER, queued.len());

    let each = |frame: frame::Frame<'_>| {
        let forward = ForwardFrame::decode(frame.payload).unwrap();
        let mut payload = Vec::new();
        let mut encoder = ReplyEncoder::begin(&mut payload, forward.id, forward.reply_count().unwrap());
        forward.groups().for_each(|group| requests += &String::from_utf8_lossy(group.unwrap().requests));
        for _ in 0..forward.reply_count().unwrap() {
            payload.extend_from_slice(bytes);
            encoder.end_reply(&mut payload, status);
        }
        encoder.finish(&mut payload, Status::Later);
        links.on_reply_frame(PEER, &payload, Instant::now()).map_err(std::io::Error::other)
    };

    crate::remote::socket::for_each_complete_frame(&queued, each).unwrap();
    requests
}

#[test]
fn equal_reads_in_the_queue_share_one_reply_also_if_their_leader_is_gone() {
    let mut links = Links::new(1);
    let [first, second] =
        ["rr", "rrr"].map(|requests| dispatch_reads_and_writes(&mut links, requests, RequestOptions::default()));
    links.remove(first);
    assert_eq!(reply_to_all_queued(&mut links, Status::Done, b"+v\r\n"), "r;");
    let mut out = Vec::new();
    links.batch_mut(second).unwrap().assemble_replies(&mut out);
    assert_eq!(out, b"+v\r\n".repeat(3));
}

#[test]
fn read_follows_neither_a_sent_one_nor_one_before_a_write_nor_one_of_another_database() {
    let mut links = Links::new(1);
    dispatch_reads_and_writes(&mut links, "r", RequestOptions::default());
    take_frame(&mut links);
    dispatch_reads_and_writes(&mut links, "rwr", RequestOptions::default());
    dispatch_reads_and_writes(&mut links, "r", RequestOptions { db: 1, ..RequestOptions::default() });
    assert_eq!(reply_to_all_queued(&mut links, Status::Done, b"+v\r\n"), "r;w;r;r;");
}

#[test]
fn write_does_not_overtake_a_follower_whose_leader_is_rejected() {
    let mut links = Links::new(1);
    let [_, key] =
        ["r", "rw"].map(|requests| dispatch_reads_and_writes(&mut links, requests, RequestOptions::default()));
    assert_eq!(reply_to_all_queued(&mut links, Status::NotMine, b""), "r;");
    links.dispatch(key, &routing(), Instant::now(), &mut Vec::new());
    assert_eq!(reply_to_all_queued(&mut links, Status::Done, b"+v\r\n"), "r;w;");
}

#[test]
fn merged_reads_between_writes_cost_only_one_more_round_trip() {
    let mut links = Links::new(1);
    let key = dispatch_reads_and_writes(&mut links, "rrwrrwrrw", RequestOptions::default());
    assert_eq!(reply_to_all_queued(&mut links, Status::Done, b"+v\r\n"), "r;");

    links.dispatch(key, &routing(), Instant::now(), &mut Vec::new());
    assert_eq!(reply_to_all_queued(&mut links, Status::Done, b"+v\r\n"), "w;r;r;w;r;r;w;");
}

#[test]
fn readers_whom_the_shield_knows_share_hits_only() {
    for (reply, is_shared) in [(&b"$1\r\nv\r\n"[..], true), (b"$-1\r\n", false)] {
        let mut links = Links::new(1);
        let keys = [1, 2, 3].map(|reader| {
            dispatch_reads_and_writes(&mut links, "r", RequestOptions { reader, ..RequestOptions::default() })
        });
        assert_eq!(reply_to_all_queued(&mut links, Status::Done, reply), "r;");
        assert_eq!(done_flags(&mut links, keys[2]), [is_shared]);
    }
}

#[test]
fn followers_wait_again_if_the_link_breaks() {
    let mut links = Links::new(1);
    let [_, key] =
        ["r", "r"].map(|requests| dispatch_reads_and_writes(&mut links, requests, RequestOptions::default()));
    take_frame(&mut links);
    links.on_link_lost(PEER, Instant::now());
    assert!(links.batch_mut(key).unwrap().has_unsent_requests());
}
