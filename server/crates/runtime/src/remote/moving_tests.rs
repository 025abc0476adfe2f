//! Transactions with watched keys, and blocked commands, whose slot moves to another node meanwhile. The new node does
//! not know about the watch: it may be another owner, or the client's own entry node.

use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use rondache_cluster::member::Addrs;
use rondache_commands::executor::{
    execute::ThreadResources,
    harness::{run_on, show_reply},
};
use rondache_config::settings::Settings;
use rondache_node::{Node, session::Session};
use rondache_peers::routing::{Peer, PeerIndex, Route};
use rondache_protocol::{
    bus::{
        forward::{ForwardEncoder, ForwardFrame, Reply, ReplyEncoder, RequestOptions, Status, encode_rewritten, kind},
        frame::{self, Frame},
        identity::{Identity, NodeId, WriteId},
        replicate::WriteWithReply,
    },
    resp::request::{RequestLimits, RequestParser},
    slot::slot_of,
    time::UnixTime,
};
use rondache_request::encode::FRAME_LEN_MAX;
use rondache_system::clock;

use super::{
    entry::{EntryNode, Progress},
    links::RemoteBatchKey,
    owner::LinkServer,
    worker::Worker,
};

const PEER: PeerIndex = PeerIndex(0);
/// A transaction that increments `k`.
const INCR_TRANSACTION: [&str; 3] = ["MULTI", "INCR k", "EXEC"];

fn test_key_slot() -> u16 {
    slot_of(b"k")
}

fn addr() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 1))
}

fn node(settings: Settings) -> Arc<Node> {
    let node = Node::new(settings);
    node.store.set_records_effects(true);
    node
}

/// Lets a node remember a write of the slot as executed, as replicas do.
fn record_executed_write(node: &Node, id: WriteId, reply: Option<&[u8]>) {
    let write = WriteWithReply { id, reply };
    node.store.with_slot_control(test_key_slot(), |control| {
        let epoch = control.position().epoch;
        control.remember_write(epoch, node.settings.load().cluster.write_id_retention(clock::boot_time()), &write);
    });
}

fn encode_requests(lines: &[&str]) -> Vec<u8> {
    let mut requests = Vec::new();
    for line in lines {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        rondache_request::encode::write_request(words.into_iter(), &mut requests);
    }
    requests
}

/// The owner of a slot, with a new link.
struct Owner {
    node: Arc<Node>,
    serving: LinkServer,
}

impl Owner {
    const ID: WriteId = WriteId { origin: 2, number: 3 };

    fn new() -> Self {
        let node = node(Settings::default());
        node.store.with_slot_control(test_key_slot(), |control| control.become_owner(1, true, &[], clock::unix_time()));
        let serving = LinkServer::new(&node, node.clients.create_unregistered(addr(), addr(), UnixTime::ZERO));
        Self { node, serving }
    }

    /// Sends the transaction over the link. Returns its status and reply.
    fn exec(&mut self, request_options: RequestOptions) -> (Status, String) {
        let mut payload = Vec::new();
        let mut out = Vec::new();
        let mut encoder = ForwardEncoder::begin(&mut payload, 1, Self::ID.origin);
        let request_options = RequestOptions { is_unit: true, client: 7, ..request_options };
        encoder.push_request(&mut payload, request_options, Self::ID.number, &encode_requests(&INCR_TRANSACTION));
        encoder.finish(&mut payload);

        let frame = Frame { kind: kind::FORWARD, flags: 0, payload: &payload };
        self.serving.handle_frame(&mut Worker::without_sockets(&self.node), frame, &mut out).unwrap();

        loop {
            let (frame, len) = frame::decode(&out, FRAME_LEN_MAX).unwrap().unwrap();
            if frame.kind == kind::REPLY {
                let reply = Reply::decode(frame.payload).unwrap();
                let (status, len) = reply.statuses_and_lens().next().unwrap();
                return (status, show_reply(&reply.bytes()[..len]));
            }
            // Skip the frame with replication positions, which precedes the reply frame.
            out.drain(..len);
        }
    }
}

fn plain_options() -> RequestOptions {
    RequestOptions::default()
}

fn watched_options() -> RequestOptions {
    RequestOptions { is_watched: true, ..plain_options() }
}

fn watched_retry_options() -> RequestOptions {
    RequestOptions { is_retry: true, ..watched_options() }
}

#[test]
fn owner_without_the_watch_aborts_a_transaction_that_did_not_run_before() {
    let in_resp3 = RequestOptions { is_resp3: true, ..watched_options() };
    for (request_options, aborted) in [(watched_options(), "*-1|"), (in_resp3, "_|"), (watched_retry_options(), "*-1|")]
    {
        let mut owner = Owner::new();
        assert_eq!(owner.exec(request_options), (Status::Done, aborted.to_owned()));
        assert_eq!(owner.exec(plain_options()), (Status::Done, "*1|:1|".to_owned()), "nothing was executed before");
    }
}

#[test]
fn owner_without_the_watch_returns_the_reply_of_a_transaction_that_ran_before() {
    let mut owner = Owner::new();
    assert_eq!(owner.exec(plain_options()), (Status::Done, "*1|:1|".to_owned()));
    assert_eq!(owner.exec(watched_retry_options()), (Status::Done, "*1|:1|".to_owned()));
    assert_eq!(owner.exec(plain_options()), (Status::Done, "*1|:2|".to_owned()), "it was executed once");
}

#[test]
fn retried_transaction_without_a_kept_reply_has_an_unknown_outcome() {
    let mut owner = Owner::new();
    record_executed_write(&owner.node, Owner::ID, None);
    assert_eq!(owner.exec(watched_retry_options()), (Status::Unknown, String::new()));
}

/// The node that a client is connected to. It knows one other node.
struct TestEntryNode {
    node: Arc<Node>,
    session: Session,
    worker: Worker,
    now: Instant,
}

impl TestEntryNode {
    fn new(settings: Settings) -> Self {
        // Stop this thread's clocks, so that time passes only when a test changes `now`.
        clock::simulated::set(Some(clock::simulated::Times {
            unix_time: clock::unix_time(),
            boot_time: clock::boot_time(),
        }));
        let node = node(settings);
        let addrs = Addrs { client: addr(), redirect: addr(), replica: addr(), bus: addr(), admin: addr(), tls: None };
        let identity = Identity { id: NodeId(7), generation: 1 };
        assert_eq!(node.cluster.routing.put_peer(Peer { identity, addrs, hostname: None, is_dead: false }), Some(PEER));
        node.cluster.routing.set_clustered(true);
        let session = Session::logged_in(node.clients.register(addr(), addr(), -1, UnixTime::ZERO));
        let worker = Worker::without_sockets(&node);
        Self { node, session, worker, now: clock::instant() }
    }

    /// An entry node whose client watches `k` at the other node.
    fn with_remote_watch() -> Self {
        let mut entry = Self::new(Settings::default());
        entry.set_route(Route::Peer(PEER));
        let watch = entry.start_waiting_batch(&["WATCH k"]);
        assert_eq!(entry.make_progress(watch), None);

        let frame = entry.take_frame();
        let mut reply = Vec::new();
        let mut encoder = ReplyEncoder::begin(&mut reply, frame, 1);
        reply.extend_from_slice(b"+OK\r\n");
        encoder.end_reply(&mut reply, Status::Done);
        encoder.finish(&mut reply, Status::Done);

        entry.worker.links.on_reply_frame(PEER, &reply, entry.now).unwrap();
        assert_eq!(entry.make_progress(watch).as_deref(), Some("+OK|"));
        entry
    }

    fn set_route(&self, route: Route) {
        self.node.cluster.routing.set(test_key_slot(), route, false);
        self.node.cluster.routing.notify_routes_changed();
    }

    /// Runs a batch whose last request has to wait.
    fn start_waiting_batch(&mut self, lines: &[&str]) -> RemoteBatchKey {
        self.run_batch(lines).expect("it waits")
    }

    /// Runs a batch. Returns the key of its remote batch, if requests are still waiting.
    fn run_batch(&mut self, lines: &[&str]) -> Option<RemoteBatchKey> {
        let mut parser = RequestParser::new(RequestLimits::default());
        let mut out = Vec::new();
        let mut entry = EntryNode::new(&self.node, &mut self.session, &mut self.worker);
        entry.execute_and_collect_remote(&mut parser, &encode_requests(lines), &mut 0, &mut out, || self.now).1
    }

    /// Continues a waiting batch. Returns the replies once all are available.
    fn make_progress(&mut self, key: RemoteBatchKey) -> Option<String> {
        let progress = EntryNode::new(&self.node, &mut self.session, &mut self.worker).make_progress(key, self.now);
        let Progress::Complete = progress else { return None };
        let remote = self.worker.links.remove(key).expect("it was there");
        let mut out = Vec::new();
        remote.assemble_replies(&mut out);
        Some(show_reply(&out))
    }

    /// Takes the frame that is queued for the other node and returns its id.
    fn take_frame(&mut self) -> u64 {
        self.take_requests().0
    }

    /// As [`TestEntryNode::take_frame`], but also returns the encoded requests of the frame's only group.
    fn take_requests(&mut self) -> (u64, Vec<u8>) {
        let queued = self.worker.links.queued(PEER).to_vec();
        let (frame, len) = frame::decode(&queued, FRAME_LEN_MAX).unwrap().unwrap();
        self.worker.links.consume_sent_bytes(PEER, len);
        if frame.kind == kind::PREFACE {
            return self.take_requests();
        }
        let forward = ForwardFrame::decode(frame.payload).unwrap();
        let group = forward.groups().next().unwrap().unwrap();
        (forward.id, group.requests.to_vec())
    }

    /// Sends a transaction to the other node, which dies before it replies. Then this node becomes the owner. `learn`
    /// sets what this node, as a replica, knows about the write with that id.
    fn exec_and_take_over(&mut self, learn: impl FnOnce(&Node, WriteId)) -> String {
        let exec = self.start_waiting_batch(&INCR_TRANSACTION);
        assert_eq!(self.make_progress(exec), None);
        self.take_frame();
        self.worker.links.on_link_lost(PEER, self.now);
        let links = &mut self.worker.links;
        let id = WriteId { origin: links.origin(), number: links.batch_mut(exec).unwrap().items[0].number };
        learn(&self.node, id);
        self.set_route(Route::Mine);
        self.make_progress(exec).expect("the slot is this node's own")
    }

    /// Runs a command of another client of this node.
    fn run_as_other_client(&self, line: &str) -> String {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let mut session = Session::logged_in(self.node.clients.register(addr(), addr(), -1, UnixTime::ZERO));
        show_reply(&run_on(
            &self.node,
            &mut session,
            &mut ThreadResources::new(1),
            &words,
            rondache_store::keyspace::CommandContext::background_at(rondache_commands::executor::harness::NOW),
        ))
    }
}

#[test]
fn transaction_is_aborted_if_its_slot_moves_to_the_entry_node_without_the_watch() {
    let mut entry = TestEntryNode::with_remote_watch();
    entry.set_route(Route::Parked);
    let exec = entry.start_waiting_batch(&INCR_TRANSACTION);
    assert_eq!(entry.make_progress(exec), None);
    entry.set_route(Route::Mine);
    assert_eq!(entry.make_progress(exec).as_deref(), Some("*-1|"));
    assert_eq!(entry.run_as_other_client("EXISTS k"), ":0|");
}

#[test]
fn entry_node_that_took_over_returns_the_reply_of_a_transaction_that_ran_before() {
    let mut entry = TestEntryNode::with_remote_watch();
    assert_eq!(entry.exec_and_take_over(|node, id| record_executed_write(node, id, Some(b"*1\r\n:1\r\n"))), "*1|:1|");
    assert_eq!(entry.run_as_other_client("EXISTS k"), ":0|", "it is not executed again");
}

#[test]
fn entry_node_that_took_over_aborts_a_transaction_that_did_not_run_before() {
    let mut entry = TestEntryNode::with_remote_watch();
    assert_eq!(entry.exec_and_take_over(|_, _| {}), "*-1|");
    assert_eq!(entry.run_as_other_client("EXISTS k"), ":0|");
}

#[test]
fn entry_node_that_took_over_without_the_kept_reply_reports_an_unknown_outcome() {
    let mut entry = TestEntryNode::with_remote_watch();
    let reply = entry.exec_and_take_over(|node, id| record_executed_write(node, id, None));
    assert!(reply.starts_with("-UNKNOWN The outcome"), "{reply}");
}

#[test]
fn transaction_that_waits_for_replicas_is_aborted_only_if_a_watched_key_changes() {
    for (change, reply) in [("SET other 1", "*1|:1|"), ("SET k 7", "*-1|")] {
        let mut settings = Settings::default();
        settings.cluster.write_acks = 1;
        let mut entry = TestEntryNode::new(settings);
        entry.node.cluster.awaited.set_achievable_replica_count(1);

        assert_eq!(entry.run_batch(&["WATCH k"]), None, "its own node watches");
        let exec = entry.start_waiting_batch(&INCR_TRANSACTION);
        assert_eq!(entry.make_progress(exec), None, "there is no replica yet");

        let lowered = entry.node.settings.update(|settings| {
            settings.cluster.write_acks = 0;
            Ok::<_, ()>(())
        });
        lowered.unwrap();
        entry.worker.runner.settings.refresh(&entry.node.settings);

        entry.run_as_other_client(change);
        entry.now = entry.worker.links.batch_mut(exec).unwrap().schedule.retry_at.unwrap();
        assert_eq!(entry.make_progress(exec).as_deref(), Some(reply), "{change}");
    }
}

#[test]
fn blocked_command_that_loses_its_owner_gets_the_full_deadline_again() {
    let mut entry = TestEntryNode::new(Settings::default());
    let deadline = Duration::from_millis(entry.node.settings.load().cluster.request_deadline_ms);
    entry.set_route(Route::Peer(PEER));
    let waits = entry.start_waiting_batch(&["BLPOP k 0"]);

    for _ in 0..2 {
        assert_eq!(entry.make_progress(waits), None);
        entry.take_frame();

        entry.now += 10 * deadline;
        entry.worker.links.on_link_lost(PEER, entry.now);
        entry.set_route(Route::Parked);
        assert_eq!(entry.make_progress(waits), None, "it waits for the slot's next owner");

        entry.now += deadline - Duration::from_millis(1);
        assert_eq!(entry.make_progress(waits), None);
        entry.set_route(Route::Peer(PEER));
    }

    assert_eq!(entry.make_progress(waits), None);
    entry.worker.links.on_link_lost(PEER, entry.now);
    entry.set_route(Route::Parked);
    assert_eq!(entry.make_progress(waits), None);

    entry.now += deadline;
    assert!(entry.make_progress(waits).is_some(), "no owner was to be reached");
}

#[test]
fn next_owner_gets_a_blocked_command_with_the_rest_of_its_timeout() {
    for (line, rewritten, rest) in [
        ("XREAD BLOCK 60000 STREAMS k $", Some("XREAD BLOCK 60000 STREAMS k 5-0"), "XREAD BLOCK 39000 STREAMS k 5-0"),
        ("BLMPOP 60 1 k LEFT", None, "BLMPOP 39.000 1 k LEFT"),
        ("BLPOP k 60", None, "BLPOP k 39.000"),
        ("BLPOP k 0", None, "BLPOP k 0"),
    ] {
        let mut entry = TestEntryNode::new(Settings::default());
        entry.set_route(Route::Peer(PEER));
        let waits = entry.start_waiting_batch(&[line]);
        assert_eq!(entry.make_progress(waits), None);

        let frame = entry.take_frame();
        if let Some(rewritten) = rewritten {
            let mut payload = Vec::new();
            encode_rewritten(frame, &encode_requests(&[rewritten]), &mut payload);
            entry.worker.links.on_rewritten_request_frame(PEER, &payload).unwrap();
        }

        entry.now += Duration::from_secs(20);
        entry.worker.links.on_link_lost(PEER, entry.now);
        entry.now += Duration::from_secs(1);

        assert_eq!(entry.make_progress(waits), None);
        assert_eq!(show_reply(&entry.take_requests().1), show_reply(&encode_requests(&[rest])), "{line}");
    }
}
