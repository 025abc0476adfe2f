//! Keys that outlast a process: snapshots, restarts, and the move from Redis and back.

mod files;
mod moving;
mod restarts;

use std::{
    net::{Ipv4Addr, SocketAddr, TcpStream},
    ops::Range,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use rondache_test_kit::{
    ports,
    process::{SETTLE_TIMEOUT, binary},
    programs,
    wire::Wire,
};
use tempfile::TempDir;

fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    while !holds() {
        assert!(Instant::now() < deadline, "never: {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

fn fill(wire: &mut Wire, keys: Range<u32>) {
    let pairs = keys.flat_map(|key| [format!("key:{key}"), format!("value:{key}")]);
    assert!(
        wire.query(&Vec::from_iter(["MSET".to_owned()].into_iter().chain(pairs)))
            .is_some_and(|it| it.as_error().is_none())
    );
}

/// Runs a tool of `rondache`. Returns whether it has succeeded, and all its output.
fn run_cli(line: &str) -> (bool, String) {
    let output = programs::run(Command::new(binary()).args(line.split(' ')), b"");
    (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

/// The paths of Redis 8.8 and Valkey 9.1, if installed, each with the `--format` value for the RDB files that it reads.
fn reference_servers() -> Vec<(PathBuf, &'static str)> {
    let redis =
        std::env::var_os("TEST_REDIS_SERVER").map(PathBuf::from).or_else(|| programs::skip_for_missing("Redis 8"));
    [(redis, "redis"), (programs::find("valkey-server"), "valkey")]
        .into_iter()
        .filter_map(|(path, name)| Some((path?, name)))
        .collect()
}

/// A server process that was started with the flags of `redis-server`. It is killed when the value is dropped.
struct ServerProcess {
    child: Child,
    addr: SocketAddr,
    dir: TempDir,
}

impl ServerProcess {
    /// Starts the server. `dump` is the content of the RDB file that it finds in its directory.
    fn spawn(program: &Path, dump: Option<&[u8]>, flags: &[&str]) -> Self {
        let dir = TempDir::new().expect("a directory");
        let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, ports::find_free()));
        dump.iter().for_each(|dump| std::fs::write(dir.path().join("dump.rdb"), dump).expect("a file"));
        let log = std::fs::File::create(dir.path().join("log")).expect("a file");
        let mut command = Command::new(program);
        command.args(flags).args(["--bind", "127.0.0.1", "--port", &addr.port().to_string()]).current_dir(&dir);
        command.stdin(Stdio::null()).stderr(log.try_clone().expect("a file")).stdout(log);
        Self { child: command.spawn().expect("it starts"), addr, dir }
    }

    /// Waits until the server serves requests. `false`: its process has ended.
    fn wait_until_serving(&mut self) -> bool {
        let mut has_ended = false;
        wait_until("it serves or ends", || {
            has_ended = self.child.try_wait().expect("a child").is_some();
            let reply = TcpStream::connect(self.addr).and_then(|stream| Wire::new(stream).try_query_line("PING"));
            has_ended || reply.is_ok_and(|reply| reply.starts_with("+PONG") || reply.starts_with("-NOAUTH"))
        });
        !has_ended
    }

    fn start(program: &Path, dump: Option<&[u8]>, flags: &[&str]) -> Self {
        let mut server = Self::spawn(program, dump, flags);
        assert!(server.wait_until_serving(), "{}", server.log());
        server
    }

    fn connect_raw(&self) -> Wire {
        Wire::connect(self.addr)
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }

    fn read_dump_file(&self) -> Vec<u8> {
        std::fs::read(self.dir.path().join("dump.rdb")).expect("a snapshot")
    }
}

impl Drop for ServerProcess {
    fn drop(&mut self) {
        // The process may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Creates a symlink `redis-server` to the Rondache binary. Returns its path, and the directory that holds it.
fn symlink_as_redis_server() -> (PathBuf, TempDir) {
    let dir = TempDir::new().expect("a directory");
    std::os::unix::fs::symlink(binary(), dir.path().join("redis-server")).expect("a link");
    (dir.path().join("redis-server"), dir)
}

const FUNCTION_LIBRARY: &str = "#!lua name=answers\nredis.register_function('answer', function() return 42 end)";

/// One random write of any type. Many have keys of several slots, or TTLs that end in a moment.
fn random_write(rng: &mut fastrand::Rng) -> String {
    let [a, b, n] = [rng.u32(..20), rng.u32(..20), rng.u32(..50)];
    let writes = [
        format!("SET s{a} v{n}"),
        format!("SET s{a} v{n} PX {}", 1 + n * 4),
        format!("SET s{a} v{n} EX 3600"),
        format!("APPEND s{a} x"),
        format!("PERSIST s{a}"),
        format!("PEXPIRE s{a} 3600000"),
        format!("RENAME s{a} s{b}"),
        format!("MSET s{a} m s{b} m"),
        format!("DEL s{a} l{b}"),
        format!("COPY s{a} s{b} DB 3 REPLACE"),
        format!("MOVE z{a} 9"),
        format!("INCRBY n{a} {n}"),
        format!("INCRBYFLOAT f{a} 0.{n}"),
        format!("SETBIT b{a} {n} 1"),
        format!("BITOP OR b{a} b{a} b{b}"),
        format!("RPUSH l{a} {n} x"),
        format!("LMOVE l{a} l{b} LEFT RIGHT"),
        format!("LPOP l{a}"),
        format!("SADD t{a} {n} m{n}"),
        format!("SPOP t{a}"),
        format!("SUNIONSTORE t{a} t{a} t{b}"),
        format!("ZINCRBY z{a} 1.5 m{n}"),
        format!("ZPOPMIN z{a}"),
        format!("GEOADD g{a} {n} {b} m{n}"),
        format!("HINCRBY h{a} f{b} {n}"),
        format!("HEXPIRE h{a} 3600 FIELDS 1 f{b}"),
        format!("HPEXPIRE h{a} {} FIELDS 1 f{b}", 1 + n * 4),
        format!("HPERSIST h{a} FIELDS 1 f{b}"),
        format!("PFADD p{a} {n}"),
        format!("XADD x{a} MAXLEN 30 * f {n}"),
        format!("XGROUP CREATE x{a} g 0 MKSTREAM"),
        format!("XREADGROUP GROUP g c{} COUNT 2 STREAMS x{a} >", n % 2),
        format!("EVAL redis.call('INCR',KEYS[1])redis.call('INCR',KEYS[2]) 2 n{a} n{b}"),
    ];
    writes[rng.usize(..writes.len())].clone()
}

/// Fills a server with keys of every type and a function library. Nothing expires during the test.
fn fill_with_every_type(wire: &mut Wire) {
    let mut rng = fastrand::Rng::with_seed(1);
    for write in
        (0..3000).map(|_| random_write(&mut rng)).filter(|write| !write.contains(" PX ") && !write.starts_with("HP"))
    {
        wire.query_text(&write);
    }
    wire.query(&["FUNCTION", "LOAD", FUNCTION_LIBRARY]);
}

/// Checks that a node has exactly the keys of a server.
#[track_caller]
fn assert_same_data(node: SocketAddr, server: SocketAddr) {
    let (is_same, output) = run_cli(&format!("import redis://{server} --node {node} --scan"));
    assert!(is_same && output.contains("Copied: 0 keys"), "{output}");
    wait_until("the numbers of keys are equal", || key_counts(node) == key_counts(server));
}

fn key_counts(addr: SocketAddr) -> Vec<String> {
    let info = Wire::connect(addr).query_text("INFO keyspace");
    info.lines().filter_map(|line| Some(line.split_once(',')?.0.to_owned())).collect()
}
