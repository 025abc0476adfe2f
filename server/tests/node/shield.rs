//! Protected keys, with clients that only know GET and SET.

use std::{
    collections::{HashMap, HashSet},
    sync::{
        Barrier,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use redis::{Connection, Value};
use rondache_test_kit::{
    TEST_TIMEOUT,
    lines::{call, receive, receive_as, send, send_and_wait_until_blocked, wait_until_blocked},
    process::NodeProcess,
    wire::Wire,
};

/// Starts a node with a rule for `page:` whose `WAIT` outlasts these tests. `options` are appended to the SHIELD SET
/// command.
fn start_node_with_shield_rule(options: &str) -> (NodeProcess, Connection) {
    let node = NodeProcess::start_standalone(&["--request-deadline", "60s"]);
    let mut client = node.connect();
    call::<()>(&mut client, format!("SHIELD SET page: WAIT 30s {options}").trim_end());
    (node, client)
}

/// Many clients GET a key at once. Each one that gets nil takes the new value from the origin, and SETs it. Returns the
/// number of these loads, and checks that all others got `value`.
fn count_loads_of_concurrent_gets(node: &NodeProcess, key: &str, value: &str) -> usize {
    const CLIENTS: usize = 50;
    let loads = AtomicUsize::new(0);
    let start = Barrier::new(CLIENTS);

    thread::scope(|scope| {
        for _ in 0..CLIENTS {
            scope.spawn(|| {
                let mut client = node.connect();
                start.wait();
                match call::<Option<String>>(&mut client, &format!("GET {key}")) {
                    Some(found) => assert_eq!(found, value),
                    None => {
                        loads.fetch_add(1, Ordering::Relaxed);
                        call::<()>(&mut client, &format!("SET {key} new EX 1000"));
                    }
                }
            });
        }
    });

    loads.into_inner()
}

#[test]
fn hot_key_near_its_end_is_loaded_once() {
    let (node, mut client) = start_node_with_shield_rule("EARLY 100s LEASE 60s");
    call::<()>(&mut client, "SET page:1 new EX 1000");
    assert_eq!(count_loads_of_concurrent_gets(&node, "page:1", "new"), 0);
    call::<i64>(&mut client, "EXPIRE page:1 90");
    assert_eq!(count_loads_of_concurrent_gets(&node, "page:1", "new"), 1);
}

#[test]
fn deleted_hot_key_is_loaded_once() {
    let (node, mut client) = start_node_with_shield_rule("LEASE 60s");
    call::<()>(&mut client, "SET page:1 old EX 1000");
    call::<i64>(&mut client, "DEL page:1");
    assert_eq!(count_loads_of_concurrent_gets(&node, "page:1", "new"), 1);
    // Poll until `clients_waiting` is 0: a client still counts for a moment after its reply was sent.
    let none = [Value::BulkString(b"clients_waiting".to_vec()), Value::Int(0)];
    let began = Instant::now();
    while !call::<Vec<Value>>(&mut client, "SHIELD STATS page:").windows(2).any(|pair| pair == none) {
        assert!(began.elapsed() < TEST_TIMEOUT, "clients still count as waiting");
    }
}

#[test]
fn further_byte_ends_the_wait() {
    let (node, mut client) = start_node_with_shield_rule("LEASE 60s");
    assert_eq!(call::<Value>(&mut client, "GET page:1"), Value::Nil);
    let mut waiting = node.connect();
    send_and_wait_until_blocked(&node, &mut waiting, "GET page:1", 0);
    send(&mut waiting, "PING");
    assert_eq!(receive(&mut waiting).unwrap(), Value::Nil);
    assert_eq!(receive_as::<String>(&mut waiting), "PONG");
}

#[test]
fn reads_before_another_command_never_wait() {
    let (node, mut client) = start_node_with_shield_rule("");
    assert_eq!(call::<Value>(&mut client, "GET page:1"), Value::Nil);
    let mut pipeline = redis::pipe();
    for _ in 0..10 {
        pipeline.cmd("GET").arg("page:1");
    }
    pipeline.cmd("PING");
    let replies: Vec<Value> = pipeline.query(&mut node.connect()).unwrap();
    assert_eq!(replies.iter().filter(|reply| **reply == Value::Nil).count(), 10);
}

#[test]
fn client_with_tokens_gets_the_lease_that_another_releases() {
    let (node, mut client) = start_node_with_shield_rule("LEASE 60s");
    let (_, token, _): (Value, String, i64) = call(&mut client, "FETCH page:1");
    let mut waiting = node.connect();
    send_and_wait_until_blocked(&node, &mut waiting, "FETCH page:1", 0);
    call::<()>(&mut client, &format!("RELEASE page:1 {token}"));
    assert!(receive_as::<(Value, Option<String>, i64)>(&mut waiting).1.is_some());
}

#[test]
fn lease_of_a_key_that_is_never_filled_passes_to_a_key_that_waits() {
    let (node, mut client) = start_node_with_shield_rule("LOADS 1");
    assert_eq!(call::<Value>(&mut client, "GET page:absent"), Value::Nil);
    assert_eq!(call::<Value>(&mut node.connect(), "GET page:real"), Value::Nil);
    assert_eq!([shield_stat(&mut client, "loads"), shield_stat(&mut client, "nils_without_lease")], [2, 0]);
}

#[test]
fn sweep_removes_a_value_only_when_it_is_no_longer_stale() {
    let (node, mut client) = start_node_with_shield_rule("STALE 1h LEASE 60s");
    call::<()>(&mut client, "SHIELD SET brief: STALE 50ms");
    call_pipelined(&mut client, &["SET page:1 old PX 1", "SET brief:1 old PX 1"]);
    let began = Instant::now();
    while call::<usize>(&mut client, "DBSIZE") > 1 {
        assert!(began.elapsed() < TEST_TIMEOUT, "the value stays");
    }
    assert_eq!(call::<Value>(&mut client, "GET page:1"), Value::Nil);
    assert_eq!(call::<String>(&mut node.connect(), "GET page:1"), "old");
}

#[test]
fn client_that_caches_a_value_learns_when_it_becomes_stale() {
    let (node, mut client) = start_node_with_shield_rule("STALE 1h");
    let (mut caches, _) = Wire::connect_resp3(node.addr());
    caches.assert_reply("CLIENT TRACKING ON BCAST NOLOOP", "+OK\r\n");
    caches.assert_reply("SET page:1 old PX 50", "+OK\r\n");
    caches.read_until("page:1\r\n");
    assert_eq!(call::<usize>(&mut client, "DBSIZE"), 1);
}

#[test]
fn disconnected_client_stops_waiting() {
    let (node, mut client) = start_node_with_shield_rule("LEASE 60s");
    assert_eq!(call::<Value>(&mut client, "GET page:1"), Value::Nil);
    let mut waiting = node.connect();
    send_and_wait_until_blocked(&node, &mut waiting, "GET page:1", 0);
    drop(waiting);
    wait_until_blocked(&mut client, 0);
    call::<()>(&mut client, "SET page:1 v");
    assert_eq!(call::<String>(&mut client, "GET page:1"), "v");
}

#[test]
fn lease_that_brings_nothing_passes_on() {
    let (node, mut client) = start_node_with_shield_rule("EARLY 10s LEASE 50ms");
    call::<()>(&mut client, "SET page:1 old EX 1000");
    call::<i64>(&mut client, "EXPIRE page:1 9");
    let mut first = node.connect();
    let mut second = node.connect();
    let began = Instant::now();
    assert_eq!(call::<Value>(&mut first, "GET page:1"), Value::Nil);
    while call::<Option<String>>(&mut second, "GET page:1").is_some() {}
    assert!(began.elapsed() >= Duration::from_millis(45), "{:?}", began.elapsed());
}

/// Starts a node that allows one load at a time, and begins a load. The returned string is the FILL that ends it.
fn start_node_at_load_limit() -> (NodeProcess, Connection, String) {
    let (node, mut client) = start_node_with_shield_rule("LOADS 1 LEASE 60s");
    // Backdate the token by 30 s, so that the FILL records a slow load. Later leases then count against `LOADS` for
    // that long, and do not time out during the test.
    let (_, token, _): (Value, String, i64) = call(&mut client, "FETCH page:1");
    let earlier = u64::from_str_radix(&token, 16).unwrap().wrapping_sub(30_000 << 32);
    (node, client, format!("FILL page:1 {earlier:016x} v"))
}

#[test]
fn limit_on_loads_lets_keys_wait_for_their_turn() {
    let (node, mut client, fill) = start_node_at_load_limit();
    let mut second = node.connect();
    let mut third = node.connect();
    send_and_wait_until_blocked(&node, &mut second, "GET page:2", 0);
    send_and_wait_until_blocked(&node, &mut third, "GET page:3", 1);
    call::<()>(&mut client, &fill);
    assert_eq!(receive(&mut second).unwrap(), Value::Nil);
    wait_until_blocked(&mut client, 1);
    call::<()>(&mut second, "SET page:2 v");
    assert_eq!(receive(&mut third).unwrap(), Value::Nil);
}

#[test]
fn client_with_tokens_waits_for_the_value_of_another() {
    let (node, mut client) = start_node_with_shield_rule("LEASE 60s");
    let (value, token, _): (Value, String, i64) = call(&mut client, "FETCH page:1");
    assert_eq!(value, Value::Nil);
    let mut waiting = node.connect();
    send_and_wait_until_blocked(&node, &mut waiting, "FETCH page:1", 0);
    call::<()>(&mut client, &format!("FILL page:1 {token} v EX 1000"));
    let (value, token, _): (String, Value, i64) = receive_as(&mut waiting);
    assert_eq!((value.as_str(), token), ("v", Value::Nil));
}

#[test]
fn rules_are_read_from_the_command_line() {
    let node = NodeProcess::start_standalone(&["--shield-rules", "page: WAIT 1s user: LEASE 0"]);
    let rules: Vec<Vec<String>> = call(&mut node.connect(), "SHIELD LIST");
    assert_eq!(rules.iter().map(|rule| rule[0].as_str()).collect::<Vec<_>>(), ["page:", "user:"]);
}

fn shield_stat(client: &mut Connection, name: &str) -> usize {
    call::<HashMap<String, usize>>(client, "SHIELD STATS page:")[name]
}

/// Sends commands without waiting between them, and returns their replies.
fn call_pipelined(client: &mut Connection, lines: &[&str]) -> Vec<Value> {
    let mut pipeline = redis::pipe();
    for line in lines {
        pipeline.add_command(redis::Cmd::new()).arg(line.split(' ').collect::<Vec<_>>());
    }
    pipeline.query(client).unwrap()
}

/// Calls MGET or MSET for `count` keys, a thousand at a time.
fn call_in_key_batches(client: &mut Connection, command: &str, count: usize, arguments: impl Fn(usize) -> String) {
    for first in (0..count).step_by(1000) {
        let arguments: Vec<String> = (first..first + 1000).map(&arguments).collect();
        call::<Value>(client, &format!("{command} {}", arguments.join(" ")));
    }
}

#[test]
fn hits_are_counted_without_pipelines() {
    let (_node, mut client) = start_node_with_shield_rule("");
    call::<()>(&mut client, "SET page:1 v");
    (0..4000).for_each(|_| call::<()>(&mut client, "GET page:1"));
    let hits = shield_stat(&mut client, "hits");
    assert!((1000..8000).contains(&hits), "{hits}");
}

#[test]
fn free_lease_skips_keys_for_which_no_client_waits_any_more() {
    let (node, mut client, fill) = start_node_at_load_limit();
    let mut others = [(); 4].map(|()| node.connect());
    for (already, (other, key)) in others.iter_mut().zip([2, 2, 3, 4]).enumerate() {
        send_and_wait_until_blocked(&node, other, &format!("GET page:{key}"), already);
    }

    let [mut loads, mut follows, leaves, mut last] = others;
    drop(leaves);
    wait_until_blocked(&mut client, 3);

    call::<()>(&mut client, &fill);
    assert_eq!(receive(&mut loads).unwrap(), Value::Nil);
    call::<()>(&mut loads, "SET page:2 v");
    assert_eq!(receive_as::<String>(&mut follows), "v");
    assert_eq!(shield_stat(&mut client, "loads"), 3);
    assert_eq!(receive(&mut last).unwrap(), Value::Nil);
}

/// Loads fifty keys with the given commands, in which K stands for the key. Returns their TTLs in s.
fn ttls_after_commands(client: &mut Connection, lines: &[&str]) -> HashSet<i64> {
    let load = |number| {
        let key = format!("page:{number}");
        lines.iter().for_each(|line| call::<()>(client, &line.replace('K', &key)));
        call(client, &format!("TTL {key}"))
    };
    (0..50).map(load).collect()
}

#[test]
fn values_that_are_added_after_a_miss_do_not_expire_together() {
    let (_node, mut client) = start_node_with_shield_rule("LEASE 60s");
    assert!(ttls_after_commands(&mut client, &["GET K", "SET K v NX EX 100000"]).len() > 40);
    call::<()>(&mut client, "SET page:lock 1 NX EX 100000");
    assert!(call::<i64>(&mut client, "TTL page:lock") > 99_900);
}

#[test]
fn large_jitter_spreads_keys_only_once() {
    let (_node, mut client) = start_node_with_shield_rule("JITTER 100 LEASE 60s");
    let first = ttls_after_commands(&mut client, &["GET K", "SET K v EX 100000000"]);
    assert!(first.iter().any(|ttl| *ttl < 50_000_000), "{first:?}");
    let renewed = ttls_after_commands(&mut client, &["EXPIRE K 9", "GET K", "SET K v EX 100000000"]);
    assert!(renewed.iter().all(|ttl| *ttl > 89_000_000), "{renewed:?}");
}

#[test]
fn value_that_is_added_after_two_changes_is_in_doubt() {
    let (_node, mut client) = start_node_with_shield_rule("");
    call_pipelined(&mut client, &["GET page:1", "SET page:1 new", "DEL page:1", "SET page:1 old NX EX 1000"]);
    assert!(call::<i64>(&mut client, "TTL page:1") <= 9);
}

/// If two loads store different values, the shield treats the value as possibly outdated and has it reloaded. For that
/// reload, only one of two pipelined GETs must get nil. Two nils would cause two loads again, and so on for ever.
#[test]
fn shared_connection_that_loaded_twice_gets_one_nil_the_next_time() {
    let (_node, mut client) = start_node_with_shield_rule("LEASE 1s");
    call_pipelined(&mut client, &["GET page:1", "GET page:1", "SET page:1 a EX 1000", "SET page:1 b EX 1000"]);
    let read_twice = |_| call_pipelined(&mut client, &["GET page:1", "GET page:1"]);
    let replies = (0..10_000_000).map(read_twice).find(|replies| replies[0] == Value::Nil);
    assert_eq!(replies, Some(vec![Value::Nil, Value::BulkString(b"b".to_vec())]));
}

#[test]
#[ignore = ".ci/ignored heavy"]
fn hundred_thousand_keys_are_loaded_at_once_also_in_one_slot() {
    for tag in ["", "{one}"] {
        let (_node, mut client) = start_node_with_shield_rule("LEASE 60s");
        call_in_key_batches(&mut client, "MGET", 100_000, |number| format!("page:{tag}{number}"));
        assert_eq!(shield_stat(&mut client, "loads"), 100_000);
        call_in_key_batches(&mut client, "MSET", 100_000, |number| format!("page:{tag}{number} v"));
        assert_eq!([shield_stat(&mut client, "loading"), shield_stat(&mut client, "values_in_doubt")], [0, 0]);
    }
}

#[test]
fn loaders_that_never_return_hold_others_up_for_their_wait_only() {
    let (node, mut client) = start_node_with_shield_rule("LOADS 2 LEASE 60s WAIT 50ms");
    call_pipelined(&mut client, &["FETCH page:a", "FETCH page:b"]);
    for number in 0..3 {
        assert_eq!(call::<Value>(&mut node.connect(), &format!("GET page:{number}")), Value::Nil);
    }
    assert_eq!([shield_stat(&mut client, "loading"), shield_stat(&mut client, "nils_without_lease")], [2, 3]);
    call::<()>(&mut client, "SHIELD SET page: LOADS 2 LEASE 50ms");
    assert_eq!([shield_stat(&mut client, "loading"), shield_stat(&mut client, "leases_without_value")], [0, 2]);
}

#[test]
fn waiting_client_gets_the_value_although_its_rule_changes() {
    for change in ["SHIELD DEL page:", "SHIELD SET page: LEASE 0", "SHIELD SET page:1 LOADS 1", "SHIELD SET p"] {
        let (node, mut client) = start_node_with_shield_rule("LEASE 60s");
        assert_eq!(call::<Value>(&mut client, "GET page:1"), Value::Nil);
        let mut waiting = node.connect();
        send_and_wait_until_blocked(&node, &mut waiting, "GET page:1", 0);
        call::<()>(&mut client, change);
        call::<()>(&mut client, "SET page:1 v");
        assert_eq!(receive_as::<String>(&mut waiting), "v", "{change}");
    }
}

#[test]
fn changed_rule_applies_to_keys_that_exist() {
    let (_node, mut client) = start_node_with_shield_rule("");
    call_pipelined(&mut client, &["SET page:1 v EX 100", "SET page:own:1 v EX 100"]);
    call::<()>(&mut client, "SHIELD SET page:own:");
    call::<()>(&mut client, "SHIELD SET page: EARLY 100s");
    let found: Vec<Option<String>> = call(&mut client, "MGET page:1 page:own:1");
    assert_eq!(found, [None, Some("v".to_owned())]);
}

/// The commands that frameworks send after a nil. The programs in `cluster-tests/tests/clients/remember/` run the real
/// frameworks, except Spring.
const FRAMEWORK_COMMANDS_AFTER_MISS: [(&str, &[&str]); 5] = [
    ("Laravel", &["SETEX page:1 1000 new"]),
    ("Django", &["SET page:1 new NX EX 1000", "GET page:1"]),
    ("Rails and Keyv", &["SET page:1 new PX 1000000"]),
    ("Spring with sync", &["GET page:1", "SET page:1 new PX 1000000"]),
    ("a pipeline", &["MULTI", "MSET page:1 new", "EXPIRE page:1 1000", "EXEC"]),
];

#[test]
fn commands_of_each_framework_renew_a_due_key() {
    for (framework, lines) in FRAMEWORK_COMMANDS_AFTER_MISS {
        let (node, mut client) = start_node_with_shield_rule("LEASE 60s");
        ["GET page:1", "SET page:1 old EX 100", "EXPIRE page:1 9"]
            .iter()
            .for_each(|line| call::<()>(&mut client, line));

        assert_eq!(call::<Value>(&mut client, "GET page:1"), Value::Nil);
        assert_eq!(call::<String>(&mut node.connect(), "GET page:1"), "old");
        for line in lines {
            assert_ne!(call::<Value>(&mut client, line), Value::BulkString(b"old".to_vec()), "{framework}: {line}");
        }

        assert_eq!(call::<String>(&mut client, "GET page:1"), "new", "{framework}");
        assert!(call::<i64>(&mut client, "TTL page:1") > 800, "{framework}");
    }
}

/// Rails and Keyv keep a deadline inside the value. If it has passed, they delete the key and load a new value,
/// although their GET did not return nil.
#[test]
fn client_that_deletes_what_it_finds_expired_serves_those_that_wait() {
    let (node, mut client) = start_node_with_shield_rule("LEASE 60s");
    call_pipelined(&mut client, &["SET page:1 old EX 1000", "GET page:1", "DEL page:1"]);
    assert_eq!(call::<Value>(&mut node.connect(), "GET page:1"), Value::Nil);
    let mut waiting = node.connect();
    send_and_wait_until_blocked(&node, &mut waiting, "GET page:1", 0);
    call::<()>(&mut client, "SET page:1 new PX 1000000");
    assert_eq!(receive_as::<String>(&mut waiting), "new");
}

#[test]
fn restore_of_a_missing_key_makes_its_token_void() {
    let node = NodeProcess::start_standalone(&[]);
    let mut client = node.connect();
    let mut wire = node.connect_raw();
    wire.assert_reply("SET source new", "+OK|");
    let dump: Vec<u8> = redis::cmd("DUMP").arg("source").query(&mut client).unwrap();
    wire.send("FETCH k|PING");
    let fetched = wire.read_until("+PONG|");
    let token = fetched.split('|').find(|part| part.len() == 16).expect("a token");
    wire.query(&["RESTORE".as_bytes(), b"k", b"0", &dump]);
    wire.assert_reply(&format!("FILL k {token} old EX 100|GET k"), "$-1|$3|new|");
}

#[test]
fn kept_keys_are_protected_only_by_a_rule_with_a_prefix_at_least_as_long() {
    let (_node, mut client) = start_node_with_shield_rule("");
    redis::cmd("CONFIG").arg(&["SET", "keep", "9 page:kept: page:ruled:"]).exec(&mut client).unwrap();
    for prefix in ["", "page:ruled:"] {
        redis::cmd("SHIELD").arg(&["SET", prefix]).exec(&mut client).unwrap();
    }

    for (db, key, is_protected) in
        [(0, "a", true), (9, "a", false), (9, "page:1", true), (0, "page:kept:1", false), (0, "page:ruled:1", true)]
    {
        call::<()>(&mut client, &format!("SELECT {db}"));
        // Under a rule, the value of a load that a deletion has overtaken lives only for seconds.
        for line in ["GET KEY", "DEL KEY", "SET KEY old EX 1000"] {
            call::<()>(&mut client, &line.replace("KEY", key));
        }
        assert_eq!(call::<i64>(&mut client, &format!("TTL {key}")) < 500, is_protected, "{db} {key}");
    }
}
