//! Requests whose output is far larger than their input get an error, in bounded memory.

use std::fs;

use rondache_test_kit::{
    process::{ClusterProcess, NodeProcess, wait_until_slot_tables_agree},
    wire::{Wire, encode_request, text_of},
};

use super::{assert_contains, eval, key_owned_by, three_nodes};

/// The limit on a node's peak memory. Each request of these tests asks for more than twice as much output.
const PEAK_MIB_MAX: u64 = 900;

const TOO_LARGE: &str = "the reply exceeds the maximum allowed size";

#[track_caller]
fn assert_peak_rss_below(mib: u64, node: &NodeProcess, after: &str) {
    let status = fs::read_to_string(format!("/proc/{}/status", node.pid())).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("the node runs");
    let peak = line.trim_end_matches("kB").trim().parse::<u64>().unwrap() / 1024;
    assert!(peak < mib, "{peak} MiB after {after}");
}

/// Creates a string, a hash, a set and a sorted set with one element of 1 MiB each, and a list of 2,000 times "1".
fn fill_with_large_values(wire: &mut Wire, tag: &str) {
    let large = "x".repeat(1 << 20);
    let ones = " 1".repeat(2000);
    for line in ["SET s1 $", "HSET h f $", "SADD set $", "ZADD z 1 $", &format!("RPUSH l{ones}")] {
        let line = line.replacen(' ', &format!(" {tag}"), 1).replace('$', &large);
        assert!(!wire.query_line(&line).starts_with('-'));
    }
}

#[test]
fn commands_that_repeat_a_value_fail_through_any_node() {
    let nodes = three_nodes(&[]);
    let tag = format!("{{{}}}", key_owned_by(&nodes[0], "k"));
    fill_with_large_values(&mut nodes[0].connect_raw(), &tag);

    for entry in &nodes[..2] {
        let mut wire = entry.connect_raw();
        for line in [
            format!("HMGET {tag}h{}", " f".repeat(2000)),
            format!("MGET{}", format!(" {tag}s1").repeat(2000)),
            format!("HRANDFIELD {tag}h -2000 WITHVALUES"),
            format!("SRANDMEMBER {tag}set -2000"),
            format!("ZRANDMEMBER {tag}z -2000"),
        ] {
            assert_contains(&wire.query_line(&line), TOO_LARGE);
            assert_peak_rss_below(PEAK_MIB_MAX, &nodes[0], &line[..10]);
        }

        wire.assert_reply("MULTI", "+OK|");
        for _ in 0..2000 {
            wire.assert_reply(&format!("HGET {tag}h f"), "+QUEUED|");
        }
        assert_contains(&wire.query_text("EXEC"), TOO_LARGE);
        wire.assert_reply(&format!("STRLEN {tag}s1"), ":1048576|");
    }

    nodes.iter().for_each(|node| assert_peak_rss_below(PEAK_MIB_MAX, node, "all"));
}

#[test]
fn value_that_is_named_many_times_is_not_copied_each_time() {
    let node = NodeProcess::start_standalone(&[]);
    let mut wire = node.connect_raw();
    fill_with_large_values(&mut wire, "");
    for line in ["SORT l BY nosort GET s*", "SORT l BY nosort GET s* STORE copy", "SORT l BY s* ALPHA GET s*"] {
        assert!(wire.query_line(line).starts_with('-'), "{line}");
        assert_peak_rss_below(PEAK_MIB_MAX, &node, line);
    }
    wire.assert_reply(&format!("BITOP OR all{}", " s1".repeat(1000)), ":1048576|");
    for command in ["PFCOUNT", "PFMERGE union"] {
        assert_contains(&wire.query_line(&format!("{command}{}", " s1".repeat(2000))), "WRONGTYPE");
    }
    assert_peak_rss_below(PEAK_MIB_MAX, &node, "BITOP, PFCOUNT and PFMERGE");
}

#[test]
fn long_pipeline_passes_through_an_entry_node_in_pieces() {
    // A busy machine needs longer than the default deadline for 600 MiB.
    let nodes = three_nodes(&["--request-deadline", "1m"]);
    let tag = format!("{{{}}}", key_owned_by(&nodes[0], "k"));
    let mut wire = nodes[1].connect_raw();
    fill_with_large_values(&mut wire, &tag);
    wire.send_bytes(&encode_request(&["GET", &format!("{tag}s1")]).repeat(600));
    for _ in 0..600 {
        assert_eq!(text_of(&wire.reply().expect("a reply")).len(), 1 << 20);
    }
    nodes.iter().for_each(|node| assert_peak_rss_below(400, node, "the pipeline"));
}

#[test]
fn library_functions_keep_to_the_limit_of_a_script() {
    let node = NodeProcess::start_standalone(&["--threads", "1"]);
    let mut wire = node.connect_raw();
    fill_with_large_values(&mut wire, "");

    for call in [
        "cmsgpack.pack(t)",
        "cjson.encode(t)",
        "struct.pack(('c0'):rep(2000), unpack(t))",
        "table.concat(t)",
        "s:rep(2000)",
        "(('y'):rep(2000):gsub('y', s))",
        "string.format(('%s'):rep(2000), unpack(t))",
        "redis.call('EXISTS', unpack(t))",
        "redis.call('HMGET', 'h', unpack(f))",
        "t",
    ] {
        let script = format!(
            "local s, t, f = ('x'):rep(2^20), {{}}, {{}} for i = 1, 2000 do t[i], f[i] = s, 'f' end return {call}"
        );
        assert_contains(&eval(&mut wire, &script, "h"), "ERR");
        assert_peak_rss_below(PEAK_MIB_MAX, &node, call);
    }
}

#[test]
fn descriptions_of_commands_keep_to_the_limit_of_a_reply() {
    let node = NodeProcess::start_standalone(&[]);
    assert_contains(&node.connect_raw().query_line(&format!("COMMAND INFO{}", " client".repeat(500_000))), TOO_LARGE);
    assert_peak_rss_below(PEAK_MIB_MAX, &node, "COMMAND INFO");
}

#[test]
fn long_names_of_tracked_keys_count_against_the_limit_of_their_table() {
    let node = NodeProcess::start_standalone(&["--tracking-table-max-keys", "1000"]);
    let mut wire = node.connect_raw();
    wire.assert_reply("CLIENT TRACKING ON", "+OK|");
    eval(&mut wire, "local s = ('x'):rep(2^20) for i = 1, 300 do redis.call('GET', s .. i) end", "k");
    assert_peak_rss_below(200, &node, "the reads");
}

#[test]
fn script_that_writes_without_end_is_stopped_by_the_memory_limit() {
    let node = NodeProcess::start_standalone(&["--maxmemory", "64mb"]);
    let script = "local s = ('x'):rep(2^20) for i = 1, 2000 do redis.call('RPUSH', KEYS[1], s) end";
    assert_contains(&eval(&mut node.connect_raw(), script, "k"), "OOM");
    assert_peak_rss_below(PEAK_MIB_MAX, &node, script);
}

#[test]
fn request_that_has_seen_two_owners_die_is_not_sent_to_a_third() {
    let mut cluster = ClusterProcess::start(3, &["--request-deadline", "60s", "--replicas", "2", "--threads", "2"]);
    // Give the entry node no slots, because the test kills the key's owners.
    cluster.add_with(&["--weight", "0"]);
    cluster.wait_settled(4);
    let mut nodes = cluster.nodes;
    wait_until_slot_tables_agree(&mut nodes);
    nodes.rotate_right(1);

    let mut wire = nodes[0].connect_raw();
    wire.send_bytes(&encode_request(&["EVAL_RO", "redis.log(redis.LOG_WARNING, 'fatal') while true do end", "1", "k"]));
    for _ in 0..2 {
        let mut owner = None;
        let (entry, others) = nodes.split_first_mut().unwrap();
        entry.wait_until("the script runs", |_| {
            owner = others.iter().position(|node| node.log().contains("fatal"));
            owner.is_some()
        });
        nodes.remove(1 + owner.unwrap()).kill();
    }

    assert_contains(&wire.read_line(), "two");
    assert!(nodes.iter().all(|node| !node.log().contains("fatal")));
}
