//! The memory usage that a node reports, and its behaviour at the memory limit.

use std::{
    io::{ErrorKind, Read, Write},
    net::{Ipv4Addr, TcpStream},
    process::Command,
    time::{Duration, Instant},
};

use redis::Connection;
use rondache_test_kit::{
    ports,
    process::{NodeProcess, binary},
};

/// An allowance for memory that the process allocates outside of its node, and that `used_memory` does not count.
const PROCESS_OVERHEAD_BYTES: u64 = 256 * 1024;

/// Long enough for a busy machine to free flushed keys.
const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

fn info_numbers<const N: usize>(connection: &mut Connection, fields: [&str; N]) -> [u64; N] {
    let info: String = redis::cmd("INFO").query(connection).expect("INFO");
    fields.map(|field| {
        let line = info.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
        line.and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("no {field} in {info}"))
    })
}

/// Runs a command for each of these keys.
fn pipeline_for_each_key(
    connection: &mut Connection,
    keys: std::ops::Range<usize>,
    command: impl Fn(usize) -> redis::Cmd,
) {
    let keys: Vec<usize> = keys.collect();
    for keys in keys.chunks(500) {
        let mut pipe = redis::pipe();
        for key in keys {
            pipe.add_command(command(*key)).ignore();
        }
        pipe.query::<()>(connection).expect("there is room, or there are keys to evict");
    }
}

fn set_random_values(connection: &mut Connection, keys: std::ops::Range<usize>, value_len: usize) {
    pipeline_for_each_key(connection, keys, |key| {
        // Random bytes, which the node cannot compress.
        let mut value = vec![0; value_len];
        fastrand::Rng::with_seed(key as u64).fill(&mut value);
        redis::cmd("SET").arg(format!("key:{key}")).arg(value).clone()
    });
}

fn key_count(connection: &mut Connection) -> usize {
    redis::cmd("DBSIZE").query(connection).expect("DBSIZE")
}

/// A node whose allocator has no per-thread caches. The allocator would count freed blocks in those caches as
/// allocated.
fn node_without_tcache(arguments: &[&str]) -> NodeProcess {
    let mut command = Command::new(binary());
    command.env("_RJEM_MALLOC_CONF", "tcache:false");
    let arguments: Vec<String> = arguments.iter().map(ToString::to_string).collect();
    let mut node = NodeProcess::start_with(command, (Ipv4Addr::LOCALHOST, ports::find_free()).into(), &arguments);
    node.wait_ready();
    node
}

/// Fails unless `used_memory` reaches a value within 2 % of the allocator's figure.
fn assert_used_memory_matches_allocator(connection: &mut Connection, after: &str) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let [used, allocated] = info_numbers(connection, ["used_memory", "allocator_allocated"]);
        if used.abs_diff(allocated) <= allocated / 50 + PROCESS_OVERHEAD_BYTES {
            return;
        }
        assert!(Instant::now() < deadline, "used_memory is {used}, allocated are {allocated} bytes, after: {after}");
    }
}

#[test]
#[ignore = ".ci/ignored heavy"]
fn flushed_node_holds_as_many_keys_as_before() {
    let node = NodeProcess::start_standalone(&["--maxmemory", "60mb"]);
    let mut connection = node.connect();
    let mut kept = Vec::new();
    for _ in 0..4 {
        set_random_values(&mut connection, 0..30_000, 1000);
        kept.push(key_count(&mut connection));
        redis::cmd("FLUSHALL").query::<()>(&mut connection).expect("FLUSHALL");
    }
    assert_eq!(kept, [30_000; 4]);
}

#[test]
#[ignore = ".ci/ignored heavy"]
fn used_memory_equals_the_allocators_figure() {
    let seed = fastrand::u64(..);
    eprintln!("seed {seed}");
    let mut rng = fastrand::Rng::with_seed(seed);

    let node = node_without_tcache(&["--maxmemory", "48mb", "--threads", "3"]);
    let mut connections: Vec<Connection> = (0..3).map(|_| node.connect()).collect();
    let mut steps = String::new();

    for _ in 0..60 {
        let connection = rng.choice(&mut connections).expect("there are some");
        let from = rng.usize(..40_000);
        let keys = from..from + rng.usize(1..20_000);
        let step = match rng.u32(..10) {
            0 => "FLUSHALL",
            1 => "FLUSHALL SYNC",
            2 => "FLUSHDB",
            3 => "UNLINK",
            4 => "SELECT",
            5 => "RPUSH",
            _ => "SET",
        };

        match step {
            "SET" => set_random_values(connection, keys.clone(), rng.usize(1..3000)),
            "UNLINK" => pipeline_for_each_key(connection, keys.clone(), |key| {
                redis::cmd("UNLINK").arg(format!("key:{key}")).clone()
            }),
            "RPUSH" => pipeline_for_each_key(connection, keys.clone(), |key| {
                redis::cmd("RPUSH").arg(format!("list:{}", key % 100)).arg([b'e'; 100].as_slice()).clone()
            }),
            "SELECT" => redis::cmd(step).arg(rng.u32(..3)).query(connection).expect("a database"),
            _ => {
                let mut words = step.split(' ');
                let mut command = redis::cmd(words.next().expect("a name"));
                for word in words {
                    command.arg(word);
                }
                command.query::<()>(connection).expect("a flush");
            }
        }

        steps += &format!("{step} {keys:?}; ");
        assert_used_memory_matches_allocator(connection, &steps);
    }
}

/// Writes new keys continuously to a full node. Returns the smallest and the largest number of keys that it holds.
fn key_count_range_while_writing(connection: &mut Connection, from: usize, rounds: usize) -> (usize, usize) {
    let counts = (0..rounds).map(|round| {
        let first = from + round * 1000;
        set_random_values(connection, first..first + 1000, 1000);
        key_count(connection)
    });
    counts.fold((usize::MAX, 0), |(least, most), count| (least.min(count), most.max(count)))
}

#[test]
#[ignore = ".ci/ignored heavy"]
fn a_full_node_keeps_a_steady_number_of_keys() {
    let node = NodeProcess::start_standalone(&["--maxmemory", "32mb"]);
    let mut connection = node.connect();
    set_random_values(&mut connection, 0..60_000, 1000);
    let (least, most) = key_count_range_while_writing(&mut connection, 60_000, 150);
    // Allow 1 % fewer keys, because the key sampler, which predicts hit ratios, may use 1 % of the memory.
    assert!(least > 24_000 / 100 * 99, "only {least} keys of 1 KB in 32 MB");
    assert!(most - least <= (most + least) / 50, "between {least} and {most} keys");
}

#[test]
#[ignore = ".ci/ignored heavy"]
fn lower_maxmemory_evicts_keys_and_refuses_no_write() {
    let node = NodeProcess::start_standalone(&["--maxmemory", "40mb"]);
    let mut connection = node.connect();
    set_random_values(&mut connection, 0..60_000, 1000);

    let mut written = 60_000;
    for (maxmemory_mb, before_mb) in [(37, 40), (24, 37)] {
        let before = key_count(&mut connection);
        redis::cmd("CONFIG")
            .arg("SET")
            .arg("maxmemory")
            .arg(format!("{maxmemory_mb}mb"))
            .query::<()>(&mut connection)
            .expect("a size");

        let (mut least, _) = key_count_range_while_writing(&mut connection, written, 100);
        least = least.min(key_count(&mut connection));
        written += 100_000;

        // A key with its value takes about 1 KiB.
        let expected = before - (before_mb - maxmemory_mb) * 1024;
        assert!(least.abs_diff(expected) <= before / 25, "{before} keys became {least}, not {expected}");
    }
}

const BIG_VALUE_LEN: usize = 32 * 1024 * 1024;

/// A client that requests the value at `big`, and reads only one byte of it.
fn client_with_unread_reply(node: &NodeProcess, before: &str) -> TcpStream {
    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, node.port())).expect("the node accepts connections");
    stream.write_all(format!("{before}GET big\r\n").as_bytes()).expect("the node reads");
    stream.read_exact(&mut [0]).expect("the reply has begun");
    stream
}

/// Whether the node has closed the connection. Discards incoming data, and returns `false` after a second of silence.
fn is_closed(stream: &mut TcpStream) -> bool {
    stream.set_read_timeout(Some(Duration::from_secs(1))).expect("a timeout");
    let mut buf = vec![0; 1 << 20];
    loop {
        match stream.read(&mut buf) {
            Ok(0) => return true,
            Ok(_) => {}
            Err(error) => return !matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut),
        }
    }
}

#[test]
#[ignore = ".ci/ignored heavy"]
fn replies_that_clients_do_not_read_evict_no_key() {
    let node = node_without_tcache(&["--maxmemory", "64mb"]);
    let mut connection = node.connect();
    set_random_values(&mut connection, 0..20_000, 1000);
    redis::cmd("SET").arg("big").arg(vec![b'b'; BIG_VALUE_LEN]).query::<()>(&mut connection).expect("there is room");
    let silent: Vec<TcpStream> = (0..12).map(|_| client_with_unread_reply(&node, "")).collect();
    set_random_values(&mut connection, 0..20_000, 1000);
    assert_eq!((key_count(&mut connection), info_numbers(&mut connection, ["evicted_keys"])), (20_001, [0]));
    drop(silent);
    assert_used_memory_matches_allocator(&mut connection, "clients with full buffers have gone");
    assert_eq!(key_count(&mut connection), 20_001);
}

#[test]
fn clients_with_the_largest_buffers_are_closed_beyond_maxmemory_clients() {
    let node = NodeProcess::start_standalone(&["--maxmemory", "600mb", "--maxmemory-clients", "10%"]);
    let mut connection = node.connect();
    redis::cmd("SET").arg("big").arg(vec![b'b'; BIG_VALUE_LEN]).query::<()>(&mut connection).expect("there is room");

    let mut protected = client_with_unread_reply(&node, "CLIENT NO-EVICT ON\r\n");
    let mut silent: Vec<TcpStream> = (0..5).map(|_| client_with_unread_reply(&node, "")).collect();

    let deadline = Instant::now() + WAIT_TIMEOUT;
    // Expect four of the six clients to be closed. Two 32 MB replies fit into the 60 MB limit, because socket buffers
    // hold a part of them. One of the two survivors is the NO-EVICT client.
    while info_numbers(&mut connection, ["evicted_clients"]) < [4] {
        assert!(Instant::now() < deadline, "too few clients were closed");
    }

    assert_eq!(info_numbers(&mut connection, ["evicted_clients"]), [4]);
    assert_eq!(silent.iter_mut().map(is_closed).filter(|is_closed| *is_closed).count(), 4);
    assert!(!is_closed(&mut protected));
}

#[test]
#[ignore = ".ci/ignored heavy"]
fn large_collection_is_freed_in_the_background() {
    let node = node_without_tcache(&[]);
    let mut connection = node.connect();
    let mut wire = node.connect_raw();
    for (removal, count) in ["UNLINK set", "PEXPIRE set 1", "FLUSHALL ASYNC", "SET set v"].into_iter().zip(1..) {
        pipeline_for_each_key(&mut connection, 0..50_000, |member| redis::cmd("SADD").arg("set").arg(member).clone());
        wire.query_line(removal);
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while info_numbers(&mut connection, ["lazyfree_pending_objects", "lazyfreed_objects"]) != [0, count] {
            assert!(Instant::now() < deadline, "{removal}");
        }
    }
    assert_used_memory_matches_allocator(&mut connection, "the removals");
}
