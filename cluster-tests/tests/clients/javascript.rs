//! ioredis and node-redis, reading from replicas.

use std::{
    env,
    io::{BufRead, BufReader, Lines, Write},
    path::PathBuf,
    process::{Child, ChildStdout, Command, Stdio},
};

use rondache_test_kit::{process::ClusterProcess, programs};

use super::shared;

const IOREDIS_READER_JS: &str = include_str!("ioredis.js");
const NODE_REDIS_READER_JS: &str = include_str!("node_redis.js");
const IOREDIS_LUA_TEST_JS: &str = include_str!("ioredis_scripts.js");

/// A command that runs Node.js with the packages in `TEST_NODE_MODULES`. `None`: Node.js or `package` is missing.
pub(crate) fn node_js_with(package: &str) -> Option<Command> {
    let modules = env::var_os("TEST_NODE_MODULES").map(PathBuf::from).filter(|modules| modules.join(package).is_dir());
    let Some(modules) = modules else {
        return programs::skip_for_missing(&format!("the package {package} for Node.js")).map(Command::new);
    };
    let mut command = Command::new(programs::find("node")?);
    command.env("NODE_PATH", modules);
    Some(command)
}

/// A Node.js process that reads all keys of the test at its start, and again for each line on its standard input.
struct ReaderProcess {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl ReaderProcess {
    /// Starts a script with the nodes' main ports as its arguments. `None`: the client is not installed.
    fn start(package: &str, script: &str, cluster: &ClusterProcess) -> Option<Self> {
        let mut child = node_js_with(package)?
            .args(["-e", script, "--"])
            .args(cluster.nodes.iter().map(|node| node.port().to_string()))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("it starts");
        let lines = BufReader::new(child.stdout.take().expect("its output is a pipe")).lines();
        Some(Self { child, lines })
    }

    /// Waits until the script prints "ready", which means that it has read the expected value of every key.
    fn wait_ready(&mut self) {
        let line = self.lines.next().and_then(Result::ok);
        assert_eq!(line.as_deref(), Some("ready"), "the script's errors are above");
    }

    /// Makes the script read every key.
    fn read_all(&mut self) {
        writeln!(self.child.stdin.as_mut().expect("its input is a pipe")).expect("it reads");
        self.wait_ready();
    }

    fn stop_and_check(mut self) {
        drop(self.child.stdin.take());
        assert!(self.child.wait().expect("it ends").success());
    }
}

/// Checks that a client library reads from replicas correctly, before and after slots move.
fn check_replica_reads(package: &str, script: &str) {
    let mut cluster = shared::start_new_cluster();
    let Some(mut reader) = ReaderProcess::start(package, script, &cluster) else { return };
    reader.wait_ready();
    cluster.add();
    cluster.wait_settled(4);
    reader.read_all();
    cluster.nodes[2].kill();
    for node in [0, 1, 3] {
        cluster.nodes[node].wait_settled(3);
    }
    reader.read_all();
    reader.stop_and_check();
}

#[test]
fn ioredis_reads_from_replicas_after_a_join_and_a_death() {
    check_replica_reads("ioredis", IOREDIS_READER_JS);
}

#[test]
fn node_redis_reads_from_replicas_after_a_join_and_a_death() {
    check_replica_reads("redis", NODE_REDIS_READER_JS);
}

#[test]
fn scripts_that_ioredis_defines_run_through_any_node() {
    let cluster = shared::lock_empty_cluster();
    let Some(mut node_js) = node_js_with("ioredis") else { return };
    let ports = cluster.nodes.iter().map(|node| node.port().to_string());
    let output = node_js.args(["-e", IOREDIS_LUA_TEST_JS, "--"]).args(ports).output().expect("it starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
