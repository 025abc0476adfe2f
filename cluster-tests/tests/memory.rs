//! The memory limit of nodes that hold replicas.

use std::{
    ops::Range,
    time::{Duration, Instant},
};

use redis::{Cmd, RedisResult};
use rondache_test_kit::process::{ClusterProcess, NodeProcess};

const MIB: u64 = 1 << 20;
/// The bytes that may be in flight to a replica when its memory becomes full.
const IN_FLIGHT_BYTES: u64 = 4 * MIB;
const VALUE: &[u8] = &[b'v'; 4000];

fn start(count: usize, arguments: &[&str]) -> ClusterProcess {
    // Use `write-acks 1` to bound the writes in flight to a replica, even on a busy machine.
    ClusterProcess::start(count, &[&["--threads", "2", "--write-acks", "1", "--compression", "no"], arguments].concat())
}

fn configure(node: &NodeProcess, name: &str, value: &str) {
    redis::cmd("CONFIG").arg(&["SET", name, value]).exec(&mut node.connect()).expect("a valid setting");
}

fn memory_info(node: &NodeProcess, field: &str) -> u64 {
    let info: redis::InfoDict = redis::cmd("INFO").arg("memory").query(&mut node.connect()).expect("INFO");
    info.get(field).expect("a number")
}

fn owned_key_count(node: &NodeProcess) -> u64 {
    let (_, metrics) = node.admin_get("/metrics").expect("metrics");
    metrics.lines().find_map(|line| line.strip_prefix("rondache_keys ")?.parse().ok()).expect("a number of keys")
}

/// Runs a command for each key, up to the first error.
fn run_for_each_key(node: &NodeProcess, keys: Range<u32>, command: impl Fn(u32) -> Cmd) -> RedisResult<()> {
    let mut connection = node.connect();
    keys.collect::<Vec<_>>().chunks(25).try_for_each(|keys| {
        let mut pipe = redis::pipe();
        for &key in keys {
            pipe.add_command(command(key));
        }
        pipe.exec(&mut connection)
    })
}

fn set(key: u32) -> Cmd {
    Cmd::set(key, VALUE)
}

fn set_by_script(key: u32) -> Cmd {
    redis::cmd("EVAL").arg("return redis.call('SET', KEYS[1], ARGV[1])").arg(1).arg(key).arg(VALUE).clone()
}

fn is_within_memory_limit(node: &NodeProcess, maxmemory: u64) -> bool {
    // Allow up to 4 MiB more: with a small `maxmemory`, the node does not count its own base memory against the limit.
    let allowance = (24 * MIB).saturating_sub(maxmemory).min(4 * MIB);
    memory_info(node, "used_memory") <= maxmemory + allowance + MIB
}

/// Checks that the node's memory returns to its limit. A replica accepts writes in flight, and exceeds the limit until
/// the owners have evicted.
fn assert_memory_returns_to(node: &NodeProcess, maxmemory: u64) {
    assert!(is_within_memory_limit(node, maxmemory + IN_FLIGHT_BYTES));
    let began = Instant::now();
    while !is_within_memory_limit(node, maxmemory) {
        assert!(began.elapsed() < Duration::from_secs(10), "{} bytes are used", memory_info(node, "used_memory"));
    }
}

fn assert_keys_evenly_spread(cluster: &ClusterProcess, least: u64) {
    let keys: Vec<u64> = cluster.nodes.iter().map(owned_key_count).collect();
    let mean = keys.iter().sum::<u64>() / keys.len() as u64;
    assert!(mean > least && keys.iter().all(|count| count.abs_diff(mean) <= mean / 10), "own keys: {keys:?}");
}

#[test]
fn full_nodes_keep_equal_numbers_of_own_keys() {
    let mut cluster = start(3, &["--maxmemory", "40mb"]);
    run_for_each_key(&cluster.nodes[0], 0..50_000, set).expect("there are keys to evict");
    assert_keys_evenly_spread(&cluster, 2500);
    cluster.nodes.iter().for_each(|node| assert_memory_returns_to(node, 40 * MIB));
    cluster.nodes.iter().for_each(|node| configure(node, "maxmemory", "30mb"));
    for node in &mut cluster.nodes {
        node.wait_until("is within its new limit", |node| is_within_memory_limit(node, 30 * MIB));
    }
}

#[test]
fn owner_evicts_by_the_policy_for_a_smaller_replica() {
    let cluster = start(2, &["--maxmemory-policy", "volatile-lru"]);
    let large = &cluster.nodes[0];
    let small = &cluster.nodes[1];
    configure(small, "maxmemory", "32mb");
    run_for_each_key(large, 0..500, set).expect("there is room");
    run_for_each_key(large, 500..25_000, |key| Cmd::set_ex(key, VALUE, 3600)).expect("there are keys to evict");
    assert_memory_returns_to(small, 32 * MIB);
    assert_keys_evenly_spread(&cluster, 2000);
    assert_eq!(Cmd::exists((0..500).collect::<Vec<u32>>()).query(&mut large.connect()), Ok(500));
}

#[test]
fn small_writes_evict_few_large_collections_for_a_replica() {
    let cluster = start(2, &[]);
    let large = &cluster.nodes[0];
    let small = &cluster.nodes[1];
    configure(small, "maxmemory", "32mb");

    let is_owned = |&tag: &u32| run_for_each_key(large, tag..tag + 1, set).is_ok() && owned_key_count(large) > 0;
    let tag = (0..100).find(is_owned).expect("the node owns half of the slots");
    run_for_each_key(large, 0..10_000, |push| Cmd::rpush(format!("{{{tag}}}{}", push / 25), VALUE))
        .expect("keys to evict");

    let before = owned_key_count(large);
    run_for_each_key(large, 0..1000, |_| Cmd::append(tag, &VALUE[..1000])).expect("there are keys to evict");
    let after = owned_key_count(large);
    assert!(before > 150 && after + 50 > before, "1 MB of writes left {after} of {before} lists of 100 KB");
    assert_memory_returns_to(small, 32 * MIB);
}

#[test]
fn owner_that_cannot_evict_refuses_writes_while_its_replica_is_full() {
    let mut cluster = start(2, &[]);
    configure(&cluster.nodes[1], "maxmemory", "20mb");
    for (policy, command) in [("noeviction", set as fn(u32) -> Cmd), ("volatile-lru", set_by_script)] {
        cluster.nodes.iter().for_each(|node| configure(node, "maxmemory-policy", policy));
        let mut connection = cluster.nodes[0].connect();
        let errors: Vec<_> = (0..7000).filter_map(|key| command(key).exec(&mut connection).err()).collect();
        assert!(errors.iter().all(|error| error.code() == Some("OOM")), "{:?}", errors.first());
        assert!(is_within_memory_limit(&cluster.nodes[1], 20 * MIB), "with {policy}");
        assert_eq!(redis::cmd("DBSIZE").query(&mut connection), Ok(7000 - errors.len()));
        run_for_each_key(&cluster.nodes[0], 0..7000, Cmd::del).expect("deletions need no memory");
        cluster.nodes[0].wait_until("accepts writes again", |node| run_for_each_key(node, 0..100, command).is_ok());
    }
}

#[test]
fn full_node_that_cannot_evict_gets_further_replicas_only_when_it_has_room() {
    let mut cluster =
        ClusterProcess::start(2, &["--replicas", "0", "--maxmemory-policy", "noeviction", "--compression", "no"]);
    run_for_each_key(&cluster.nodes[0], 0..16_000, set).expect("there is no limit");

    let limit = memory_info(&cluster.nodes[1], "used_memory") + 8 * MIB;
    configure(&cluster.nodes[1], "maxmemory", &limit.to_string());
    configure(&cluster.nodes[0], "replicas", "1");

    // Wait until node 0 has all keys. Both nodes receive their replicas at the same pace, so node 1 would have all keys
    // too if it ignored its limit.
    let has_all = |node: &NodeProcess| memory_info(node, "used_memory") > 16_000 * VALUE.len() as u64;
    cluster.nodes[0].wait_until("has all keys", |node| has_all(node));
    assert!(is_within_memory_limit(&cluster.nodes[1], limit + IN_FLIGHT_BYTES));

    configure(&cluster.nodes[1], "maxmemory", "0");
    cluster.nodes[1].wait_until("has all keys", |node| has_all(node));
}

#[test]
fn scripts_get_no_oom_error_while_keys_can_be_evicted() {
    let cluster = ClusterProcess::start(1, &["--maxmemory", "12mb"]);
    run_for_each_key(&cluster.nodes[0], 0..6000, set_by_script).expect("there are keys to evict");
}

#[test]
fn used_memory_equals_the_allocators_figure_after_slots_have_moved() {
    let mut cluster = start(2, &[]);
    run_for_each_key(&cluster.nodes[0], 0..15_000, set).expect("there is no limit");
    let before = memory_info(&cluster.nodes[0], "used_memory");

    cluster.add();
    cluster.wait_settled(3);
    for node in &mut cluster.nodes {
        node.wait_until("holds only its share, and knows its memory", |node| {
            let used = memory_info(node, "used_memory");
            let allocated = memory_info(node, "allocator_allocated");
            // Allow some difference: the allocator also counts the free blocks in its per-thread caches.
            used < before - 10 * MIB && used.abs_diff(allocated) <= allocated / 50 + 6 * MIB
        });
    }
}

#[test]
fn burst_of_writes_without_effect_evicts_few_keys() {
    let cluster = start(2, &["--maxmemory", "32mb"]);
    let entry = &cluster.nodes[0];
    run_for_each_key(entry, 0..10_000, set).expect("there are keys to evict");
    let before = owned_key_count(entry);
    run_for_each_key(entry, 10_000..400_000, Cmd::del).expect("a deletion needs no room");
    let after = owned_key_count(entry);
    assert!(after > before * 9 / 10, "{after} of {before} keys are left");
}
