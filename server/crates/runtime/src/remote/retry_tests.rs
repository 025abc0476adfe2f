//! Writes that are sent a second time because the reply to the first attempt was lost.

use std::sync::Arc;

use rondache_commands::executor::harness::show_reply;
use rondache_config::settings::Settings;
use rondache_node::Node;
use rondache_protocol::{
    bus::{
        forward::{ForwardEncoder, Reply, RequestOptions, Status, kind},
        frame::{self, Frame},
    },
    slot::slot_of,
    time::{BootTime, UnixTime},
};
use rondache_request::encode::{FRAME_LEN_MAX, write_request};
use rondache_system::{clock, clock::simulated::Times};

use super::{owner::LinkServer, worker::Worker};

const HOUR_MS: u64 = 3_600_000;
const WRITE_ID_ORIGIN: u64 = 2;

/// The owner of a slot. The test sets its clocks.
struct Owner {
    node: Arc<Node>,
    serving: LinkServer,
    times: Times,
}

impl Owner {
    fn new(request_deadline_ms: u64) -> Self {
        let times = Times { unix_time: UnixTime::from_ms(100 * HOUR_MS), boot_time: BootTime::from_ms(10 * HOUR_MS) };
        clock::simulated::set(Some(times));
        let mut settings = Settings::default();
        settings.cluster.request_deadline_ms = request_deadline_ms;
        let node = Node::new(settings);
        node.store.set_records_effects(true);
        node.store.with_slot_control(slot_of(b"k"), |control| control.become_owner(1, true, &[], times.unix_time));
        let addr = std::net::SocketAddr::from(([127, 0, 0, 1], 1));
        let serving = LinkServer::new(&node, node.clients.create_unregistered(addr, addr, UnixTime::ZERO));
        Self { node, serving, times }
    }

    /// Advances both clocks.
    fn advance_clocks(&mut self, ms: u64) {
        self.times.unix_time += ms;
        self.times.boot_time += ms;
        clock::simulated::set(Some(self.times));
    }

    /// Sets the wall clock forward, as an administrator might.
    fn step_wall_clock(&mut self, ms: u64) {
        self.times.unix_time += ms;
        clock::simulated::set(Some(self.times));
    }

    /// Sends `INCR k` as another node would. `tried_ms_ago`: the age of the first attempt if this is a retry.
    fn incr(&mut self, number: u64, tried_ms_ago: Option<u32>) -> (Status, String) {
        self.send("INCR k", number, tried_ms_ago)
    }

    fn send(&mut self, line: &str, number: u64, tried_ms_ago: Option<u32>) -> (Status, String) {
        let mut request = Vec::new();
        write_request(line.split(' ').map(str::as_bytes).collect::<Vec<_>>().into_iter(), &mut request);

        let mut payload = Vec::new();
        let mut out = Vec::new();
        let mut encoder = ForwardEncoder::begin(&mut payload, 1, WRITE_ID_ORIGIN);
        let request_options = RequestOptions {
            is_retry: tried_ms_ago.is_some(),
            age_ms: tried_ms_ago.unwrap_or(0),
            ..RequestOptions::default()
        };
        encoder.push_request(&mut payload, request_options, number, &request);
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
            out.drain(..len);
        }
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        clock::simulated::set(None);
    }
}

fn done_with_reply(reply: &str) -> (Status, String) {
    (Status::Done, reply.to_owned())
}

#[test]
fn retry_does_not_run_twice_after_a_change_of_the_wall_clock() {
    let mut owner = Owner::new(5000);
    assert_eq!(owner.incr(1, None), done_with_reply(":1|"));
    owner.step_wall_clock(HOUR_MS);
    assert_eq!(owner.incr(2, None), done_with_reply(":2|"));
    assert_eq!(owner.incr(1, Some(10)), done_with_reply(":1|"));
    assert_eq!(owner.incr(3, None), done_with_reply(":3|"));
}

#[test]
fn write_is_remembered_as_long_as_its_request_may_be_retried() {
    let mut owner = Owner::new(60_000);
    assert_eq!(owner.incr(1, None), done_with_reply(":1|"));
    owner.advance_clocks(59_000);
    assert_eq!(owner.incr(2, None), done_with_reply(":2|"));
    assert_eq!(owner.incr(1, Some(59_000)), done_with_reply(":1|"));
}

#[test]
fn retry_after_its_write_may_be_forgotten_has_an_unknown_outcome() {
    let mut owner = Owner::new(5000);
    assert_eq!(owner.incr(1, None), done_with_reply(":1|"));
    owner.advance_clocks(HOUR_MS);
    assert_eq!(owner.incr(2, None), done_with_reply(":2|"));
    assert_eq!(owner.incr(1, Some(HOUR_MS as u32)), (Status::Unknown, String::new()));
    assert_eq!(owner.incr(3, None), done_with_reply(":3|"));
}

#[test]
fn retried_pipeline_does_not_run_writes_again_that_changed_nothing() {
    let mut owner = Owner::new(5_000);
    let pipeline = ["DEL k", "SET k text", "INCR k", "SET k 5"];
    let mut send = |age_ms| pipeline.iter().zip(1..).map(|(line, at)| owner.send(line, at, age_ms)).collect::<Vec<_>>();
    assert_eq!(send(None), send(Some(0)));
    assert_eq!(owner.incr(5, None), done_with_reply(":6|"));
}
