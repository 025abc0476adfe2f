//! Compression and defragmentation in real nodes.

use std::{ops::Range, process::Command, sync::LazyLock};

use redis::{Cmd, Connection};
use rondache_test_kit::{
    lines::call,
    process::{ClusterProcess, NodeProcess, binary},
};

const MIB: u64 = 1 << 20;

/// A value of about 1,100 bytes, which a dictionary compresses to a sixth.
fn compressible_value(number: u32) -> String {
    static NAMES: LazyLock<[String; 30]> = LazyLock::new(|| {
        let mut letters = fastrand::Rng::with_seed(1);
        std::array::from_fn(|_| (0..28).map(|_| letters.alphanumeric()).collect())
    });
    let mut values = fastrand::Rng::with_seed(number.into());
    NAMES.iter().map(|name| format!("\"{name}\":{},", values.u16(..))).collect()
}

fn info_number(node: &NodeProcess, field: &str) -> u64 {
    call::<redis::InfoDict>(&mut node.connect(), "INFO").get(field).expect("a number")
}

fn pipeline_for_keys<T: redis::FromRedisValue>(
    link: &mut Connection,
    keys: Range<u32>,
    command: impl Fn(u32) -> Cmd,
) -> Vec<T> {
    let batch = |keys: &[u32]| {
        let mut pipe = redis::pipe();
        keys.iter().for_each(|&key| _ = pipe.add_command(command(key)));
        pipe.query::<Vec<T>>(link).expect("no error")
    };
    Vec::from_iter(keys).chunks(50).flat_map(batch).collect()
}

/// Writes no faster than the nodes compress.
fn fill_at_compression_pace(nodes: &mut [NodeProcess], count: u32) {
    let mut link = nodes[0].connect();
    for first in (0..count).step_by(1000) {
        pipeline_for_keys::<()>(&mut link, first..first + 1000, |key| {
            Cmd::set(format!("user:{key}"), compressible_value(key))
        });
        for node in &mut *nodes {
            node.wait_until("has room", |node| {
                info_number(node, "used_memory") < info_number(node, "maxmemory") / 100 * 85
            });
        }
    }
}

fn assert_all_values_intact(node: &NodeProcess, count: u32) {
    let found =
        pipeline_for_keys::<Option<String>>(&mut node.connect(), 0..count, |key| Cmd::get(format!("user:{key}")));
    assert_eq!((0..count).zip(found).filter(|(key, value)| *value != Some(compressible_value(*key))).count(), 0);
}

#[test]
fn node_holds_more_than_its_memory_also_after_a_restart_and_forgets_it_at_flushall() {
    let arguments = ["--maxmemory", "32mb", "--maxmemory-policy", "noeviction"];
    let mut nodes = [NodeProcess::start_standalone(&arguments)];
    fill_at_compression_pace(&mut nodes, 55_000);
    let [mut node] = nodes;
    assert_all_values_intact(&node, 55_000);
    assert!(info_number(&node, "compression_saved_bytes") > 32 * MIB);

    call::<()>(&mut node.connect(), "SAVE");
    node.kill();
    node.start_again(&arguments.map(String::from));
    node.wait_ready();
    node.wait_until("has loaded its keys", |node| info_number(node, "loading") == 0);
    assert_all_values_intact(&node, 55_000);

    call::<()>(&mut node.connect(), "FLUSHALL");
    node.wait_until("has no dictionary", |node| info_number(node, "compression_dictionaries") == 0);
    assert_eq!(info_number(&node, "compressed_values"), 0);
}

#[test]
fn long_values_that_need_many_times_the_memory_are_imported_and_loaded() {
    let page = |key: u32| String::from_iter((0..180).map(|part| compressible_value(key + part % 20)));
    let source = NodeProcess::start_standalone(&[]);
    pipeline_for_keys::<()>(&mut source.connect(), 0..600, |key| Cmd::set(key, page(key)));

    let arguments = ["--maxmemory", "32mb", "--maxmemory-policy", "noeviction"];
    let mut node = NodeProcess::start_standalone(&arguments);
    let from = format!("redis://{}", source.addr());
    let to = node.addr().to_string();
    let import = Command::new(binary()).args(["import", &from, "--node", &to]).output().expect("it runs");
    assert!(import.status.success(), "{import:?}");

    call::<()>(&mut node.connect(), "SAVE");
    node.kill();
    node.start_again(&arguments.map(String::from));
    node.wait_ready();
    node.wait_until("has loaded its keys", |node| info_number(node, "loading") == 0);
    assert!(pipeline_for_keys::<String>(&mut node.connect(), 0..600, Cmd::get).into_iter().eq((0..600).map(page)));
}

#[test]
fn compressed_keys_survive_a_join_and_a_death() {
    let mut cluster = ClusterProcess::start(2, &["--maxmemory", "40mb", "--write-acks", "1"]);
    fill_at_compression_pace(&mut cluster.nodes, 60_000);
    cluster.add();
    cluster.wait_settled(3);
    assert!(info_number(&cluster.nodes[2], "compressed_values") > 0);
    assert!(cluster.nodes[2].admin_get("/metrics").expect("metrics").1.contains("rondache_compression_saved_bytes "));
    assert_all_values_intact(&cluster.nodes[2], 60_000);
    cluster.nodes[0].kill();
    cluster.nodes[2].wait_settled(2);
    assert_all_values_intact(&cluster.nodes[2], 60_000);
}

#[test]
fn lower_limit_is_reached_by_compression_and_changes_then_evict() {
    let mut nodes = [NodeProcess::start_standalone(&["--maxmemory", "100mb"])];
    fill_at_compression_pace(&mut nodes, 50_000);
    let [mut node] = nodes;
    assert_eq!(info_number(&node, "compressed_values"), 0);
    call::<()>(&mut node.connect(), "CONFIG SET maxmemory 40mb");
    node.wait_until("is within its new limit", |node| info_number(node, "used_memory") < 40 * MIB);
    assert_all_values_intact(&node, 50_000);

    pipeline_for_keys::<()>(&mut node.connect(), 0..50_000, |key| Cmd::append(format!("user:{key}"), "!"));
    assert!(info_number(&node, "evicted_keys") > 0 && info_number(&node, "used_memory") < 41 * MIB);
}

#[test]
fn nothing_is_compressed_if_that_is_off() {
    let node = NodeProcess::start_standalone(&["--maxmemory", "32mb", "--compression", "no"]);
    pipeline_for_keys::<()>(&mut node.connect(), 0..100_000, |key| Cmd::set(key, compressible_value(key)));
    assert_eq!(info_number(&node, "compressed_values"), 0);
}

#[test]
#[cfg(target_os = "linux")]
#[ignore = ".ci/ignored alone"]
fn pages_are_freed_when_values_grow_and_some_small_ones_stay() {
    let bytes = |seed: u32, len| {
        let mut bytes = vec![0; len];
        fastrand::Rng::with_seed(seed.into()).fill(&mut bytes);
        bytes
    };

    let as_string: fn(u32, Vec<u8>) -> Cmd = Cmd::set;
    for store in [as_string, |key, value| Cmd::hset(key, "field", value)] {
        let mut node = NodeProcess::start_standalone(&["--maxmemory", "64mb"]);
        let mut link = node.connect();
        pipeline_for_keys::<()>(&mut link, 0..80_000, |key| store(key, bytes(key, 400)));

        for round in 1..=16 {
            pipeline_for_keys::<()>(&mut link, 0..4000, |key| redis::cmd("TOUCH").arg(key * 20).clone());
            pipeline_for_keys::<()>(&mut link, round * 100_000..round * 100_000 + 1000, |key| {
                Cmd::set(key, bytes(key, 6000))
            });
            pipeline_for_keys::<()>(&mut link, round * 100_000..round * 100_000 + 1000, Cmd::get);
        }

        node.wait_until("has few gaps", |node| info_number(node, "allocator_frag_bytes") < 8 * MIB);
        assert!(info_number(&node, "active_defrag_hits") > 0 && info_number(&node, "used_memory") > 56 * MIB);
        let kept: u32 = pipeline_for_keys::<u32>(&mut link, 0..4000, |key| Cmd::exists(key * 20)).iter().sum();
        assert!(kept > 3700, "{kept} of the keys in use are left");
    }
}
