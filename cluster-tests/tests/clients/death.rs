//! A node dies, and clients of every kind continue.

use std::{
    io::{BufRead, BufReader, Lines, Write},
    process::{Child, ChildStdout, Command, Stdio},
};

use redis::AsyncTypedCommands;
use rondache_test_kit::{process::ClusterProcess, programs};

use super::{
    redis_rs::{connect, runtime, set_and_get},
    shared,
    tracking::{TrackingClient, keys, write},
};

const SCRIPT: &str = include_str!("redis_py_death.py");

/// The number of keys that are written well before the node is killed.
const KEYS: u32 = 300;

/// redis-py clients of the surviving nodes.
struct RedisPyClients {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl RedisPyClients {
    /// `None`: redis-py is not installed.
    fn start(cluster: &ClusterProcess) -> Option<Self> {
        let mut child = Command::new(programs::python_with("redis")?)
            .args(["-u", "-c", SCRIPT])
            .args(cluster.nodes[..2].iter().map(|node| node.port().to_string()))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("it starts");
        let lines = BufReader::new(child.stdout.take().expect("its output is a pipe")).lines();
        let mut users = Self { child, lines };
        assert_eq!(users.read_line(), "running");
        Some(users)
    }

    fn read_line(&mut self) -> String {
        self.lines.next().and_then(Result::ok).unwrap_or_default()
    }

    /// Stops the clients, and checks their results.
    fn stop_and_check(mut self) {
        let mut input = self.child.stdin.take().expect("its input is a pipe");
        writeln!(input, "settled").expect("it reads");
        let report = self.read_line();
        eprintln!("redis-py: {report}");
        assert!(self.child.wait().expect("it ends").success(), "{report}");
    }
}

#[test]
fn clients_of_survivors_see_no_error_and_no_missing_key() {
    // Take the shared cluster's lock only to keep its tests from running at the same time.
    let _turn = shared::lock_empty_cluster();
    let mut cluster = shared::start_new_cluster();
    let runtime = runtime();
    let mut following = runtime.block_on(connect(cluster.nodes[0].redirect_addr(), "resp2"));
    runtime.block_on(set_and_get(&mut following, "before", KEYS));
    let mut reader = TrackingClient::start(&cluster.nodes[0], &[]);
    let tracked = keys("tracked");
    write(&cluster.nodes[1], &tracked, "before");
    for key in &tracked {
        reader.query::<String>(&["GET", key]);
    }
    let users = RedisPyClients::start(&cluster);

    cluster.nodes[2].kill();
    reader.wait_for_invalidations(tracked.clone());
    cluster.nodes[..2].iter_mut().for_each(|node| node.wait_settled(2));

    for key in &tracked {
        assert_eq!(reader.query::<String>(&["GET", key]), "before");
    }
    write(&cluster.nodes[1], &tracked, "after");
    reader.wait_for_invalidations(tracked);
    runtime.block_on(async {
        set_and_get(&mut following, "after", KEYS).await;
        for number in 0..KEYS {
            let value = following.get(format!("before:{number}")).await.expect("GET");
            assert_eq!(value, Some(number.to_string()), "acknowledged long before the death");
        }
    });
    if let Some(users) = users {
        users.stop_and_check();
    }
}
