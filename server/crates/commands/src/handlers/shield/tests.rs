//! Replies to clients of a protected key, with a clock that the tests set.

use rondache_store::shield::load::{EXISTENCE_SHOWN_GRACE_MS, OWN_LEASE_WAIT_MS};

use crate::executor::harness::{Harness, NOW};

const NIL: &str = "$-1|";
const BLOCKED_REPLY: &str = "(blocked)";
const PENDING_REPLY: &str = "(pending)";

/// A node with a shield rule for the prefix `page:`. `options` is appended to its `SHIELD SET` command.
fn node_with_shield_rule(options: &str) -> Harness {
    let mut harness = Harness::without_ttl_jitter();
    assert_eq!(harness.run(format!("SHIELD SET page: JITTER 0 {options}").trim_end()), "+OK|");
    harness
}

fn run_as_new_client(harness: &mut Harness, line: &str) -> String {
    harness.switch_client();
    harness.run(line)
}

/// Repeats a command while it is pending, and returns its final reply.
fn run_to_completion(harness: &mut Harness, line: &str) -> String {
    (0..10_000).map(|_| harness.run(line)).find(|reply| reply != PENDING_REPLY).expect("it ends")
}

/// The rest of the key's TTL in ms.
fn ttl_ms(harness: &mut Harness, key: &str) -> i64 {
    harness.run(&format!("PTTL {key}")).trim_matches([':', '|']).parse().unwrap()
}

#[test]
fn one_client_loads_a_missing_key_while_the_others_wait() {
    let mut harness = node_with_shield_rule("");
    assert_eq!(harness.run("GET page:1"), NIL);
    assert_eq!(run_as_new_client(&mut harness, "GET page:1"), BLOCKED_REPLY);
    assert_eq!(run_as_new_client(&mut harness, "GET other:1"), NIL, "it has no rule");
    assert_eq!(run_as_new_client(&mut harness, "GET other:1"), NIL);
    harness.run("SET page:1 v EX 100");
    assert_eq!(harness.run("GET page:1"), "$1|v|");
    assert_eq!(ttl_ms(&mut harness, "page:1"), 100_000);
}

#[test]
fn short_first_ttl_from_expire_makes_no_key_due() {
    let mut harness = node_with_shield_rule("");
    assert_eq!(["SET page:1 v", "EXPIRE page:1 5", "GET page:1"].map(|line| harness.run(line))[2], "$1|v|");
}

#[test]
fn one_client_loads_a_due_key_while_the_others_get_the_old_value() {
    let mut harness = node_with_shield_rule("EARLY 10s");
    harness.run("SET page:1 old EX 100");
    harness.now += 89_999;
    assert_eq!(harness.run("GET page:1"), "$3|old|");
    harness.now += 1;
    assert_eq!(harness.run("GET page:1"), NIL);
    assert_eq!(run_as_new_client(&mut harness, "GET page:1"), "$3|old|");
    assert_eq!(harness.run("MGET page:1 page:2"), "*2|$3|old|$-1|");
    harness.run("SET page:1 new EX 100");
    assert_eq!(harness.run("GET page:1"), "$3|new|");
    assert_eq!(ttl_ms(&mut harness, "page:1"), 100_000);
}

#[test]
fn lease_that_brings_nothing_passes_to_one_other_client() {
    let mut harness = node_with_shield_rule("EARLY 10s LEASE 1s");
    harness.run("SET page:1 old EX 100");
    harness.now += 95_000;
    assert_eq!(harness.run("GET page:1"), NIL);
    harness.now += 999;
    assert_eq!(run_as_new_client(&mut harness, "GET page:1"), "$3|old|");
    harness.now += 1;
    assert_eq!(harness.run("GET page:1"), NIL);
    assert_eq!(run_as_new_client(&mut harness, "GET page:1"), "$3|old|");
}

#[test]
fn nobody_waits_for_a_key_that_is_never_filled() {
    let mut harness = node_with_shield_rule("LEASE 1s");
    assert_eq!(harness.run("GET page:1"), NIL);
    assert_eq!(run_as_new_client(&mut harness, "GET page:1"), BLOCKED_REPLY);
    for _ in 0..5 {
        harness.now += 1000;
        assert_eq!(run_as_new_client(&mut harness, "GET page:1"), NIL);
        assert_eq!(run_as_new_client(&mut harness, "GET page:1"), NIL);
    }
    harness.now += 4000;
    assert_eq!(harness.run("GET page:1"), NIL);
    assert_eq!(run_as_new_client(&mut harness, "GET page:1"), BLOCKED_REPLY, "it was forgotten");
}

#[test]
fn client_that_looks_twice_before_it_loads_gets_nil_twice() {
    let mut harness = node_with_shield_rule("EARLY 10s");
    assert_eq!([harness.run("GET page:1"), harness.run("GET page:1")], [NIL, NIL]);
    assert_eq!(harness.run("GET page:1"), BLOCKED_REPLY);
    harness.now += u64::from(OWN_LEASE_WAIT_MS);
    assert_eq!(harness.run("GET page:1"), NIL, "it is alone, and would wait for itself");
    harness.run("SET page:2 old EX 100");
    harness.now += 95_000;
    assert_eq!([harness.run("GET page:2"), harness.run("GET page:2")], [NIL, NIL]);
    assert_eq!(harness.run("GET page:2"), "$3|old|");
}

#[test]
fn value_that_was_loaded_before_a_deletion_lives_for_a_moment_only() {
    for deletion in
        ["DEL page:1", "UNLINK page:1", "GETDEL page:1", "EXPIRE page:1 0", "INVALIDATE page:", "SET page:1 new XX"]
    {
        let mut harness = node_with_shield_rule("");
        harness.run("GET page:1");
        harness.now += 500;
        run_to_completion(&mut harness, deletion);
        harness.now += 500;
        harness.run("SET page:1 old EX 100");

        let life_ms = ttl_ms(&mut harness, "page:1");
        assert_eq!(life_ms, 2000 + 2 * 3000, "{deletion}");

        for line in ["EXPIRE page:1 100", "PERSIST page:1", "GETEX page:1 EX 100", "GETEX page:1 PERSIST"] {
            harness.run(line);
            assert_eq!(ttl_ms(&mut harness, "page:1"), life_ms, "{line}");
        }

        harness.now += 1999;
        assert_eq!(harness.run("GET page:1"), "$3|old|");
        harness.now += 1;
        assert_eq!([harness.run("GET page:1"), run_as_new_client(&mut harness, "GET page:1")], [NIL, "$3|old|"]);
    }
}

#[test]
fn value_that_was_loaded_after_the_last_change_keeps_its_ttl() {
    let mut harness = node_with_shield_rule("");
    harness.run("SET page:1 old EX 100");
    harness.now += 5000;
    harness.run("DEL page:1");
    harness.now += 200;
    harness.run("GET page:1");
    harness.now += 50;
    harness.run("SET page:1 new EX 100");
    assert_eq!(ttl_ms(&mut harness, "page:1"), 100_000);
}

#[test]
fn locks_keep_their_ttl_and_are_never_due() {
    let mut harness = node_with_shield_rule("EARLY 10s");
    harness.run("SET page:lock 1 NX EX 100");
    harness.run("SETNX page:flag 1");
    harness.eval("return redis.call('SET', KEYS[1], '1', 'EX', '100')", "1 page:script");
    harness.run("SET page:short 1 EX 39");
    harness.now += 35_000;
    assert_eq!(harness.run("GET page:short"), "$1|1|");
    harness.now += 64_000;
    for key in ["page:lock", "page:flag", "page:script"] {
        assert_eq!(harness.run(&format!("GET {key}")), "$1|1|", "{key}");
    }
    assert_eq!(harness.run("SET page:lock 2 NX EX 100"), NIL);
}

#[test]
fn set_nx_replaces_a_due_value_that_a_client_is_loading() {
    let mut harness = node_with_shield_rule("EARLY 10s");
    harness.run("SET page:1 old EX 100");
    harness.now += 95_000;
    assert_eq!(harness.run("SET page:1 new NX EX 100"), NIL);
    harness.now += u64::from(EXISTENCE_SHOWN_GRACE_MS);
    assert_eq!(harness.run("GET page:1"), NIL);
    assert_eq!(harness.run("SET page:1 new NX EX 100"), "+OK|");
    assert_eq!(harness.run("GET page:1"), "$3|new|");
}

#[test]
fn reads_in_transactions_and_scripts_are_plain() {
    let mut harness = node_with_shield_rule("EARLY 10s");
    harness.run("SET page:1 old EX 100");
    harness.now += 95_000;
    let script = "return {redis.call('GET', KEYS[1]), redis.call('GET', KEYS[2])}";
    assert_eq!(harness.eval(script, "2 page:1 page:2"), "*2|$3|old|$-1|");
    for line in ["MULTI", "GET page:1", "GET page:2"] {
        harness.run(line);
    }
    assert_eq!(harness.run("EXEC"), "*2|$3|old|$-1|");
    assert_eq!(harness.run("GET page:1"), NIL, "nobody had the lease");
}

#[test]
fn commands_that_change_a_key_return_its_value_although_it_is_due() {
    let mut harness = node_with_shield_rule("EARLY 10s");
    harness.run("SET page:1 old EX 100");
    harness.now += 95_000;
    assert_eq!(harness.run("SET page:1 new GET"), "$3|old|");
    assert_eq!(harness.run("GETDEL page:1"), "$3|new|");
    harness.run("RPUSH page:list a");
    harness.run("EXPIRE page:list 5");
    assert!(harness.run("GET page:list").starts_with("-WRONGTYPE "));
}

#[test]
fn replica_has_the_final_deadline_and_knows_what_is_in_doubt() {
    let mut harness = node_with_shield_rule("");
    harness.run("GET page:1");
    harness.run("DEL page:1");
    harness.take_effects();

    harness.run("SET page:1 old EX 100");
    harness.run("SET page:lock 1 NX EX 100");
    let deadline = NOW + ttl_ms(&mut harness, "page:1") as u64;
    let mut replica = node_with_shield_rule("");
    harness.run("SET page:2 v EX 5");
    assert_eq!(
        harness.take_effects(),
        [
            format!("SET page:1 old PXAT {deadline} MARKS 2"),
            format!("SET page:lock 1 PXAT {} MARKS 1", NOW + 100_000),
            format!("SET page:2 v PXAT {} MARKS 4", NOW + 5000),
        ]
    );

    harness.run("GET page:3");
    harness.run("DEL page:3");
    harness.take_effects();
    harness.run("SET page:3 old EX 100");
    harness.replicate_to(&mut replica);

    replica.role = rondache_store::keyspace::ExpiryRole::Owner;
    replica.run("EXPIRE page:3 100");
    assert_eq!(ttl_ms(&mut replica, "page:3"), ttl_ms(&mut harness, "page:3"));
    assert_eq!(replica.run("SET k v MARKS 1"), "-ERR syntax error|");
}

#[test]
fn token_stores_a_value_once_for_its_own_key() {
    let mut harness = node_with_shield_rule("");
    for key in ["page:1", "other:1"] {
        let token = fetch_lease_token(&mut harness, key);
        assert_eq!(run_as_new_client(&mut harness, &format!("FETCH {key}")), BLOCKED_REPLY);
        assert_eq!(harness.run(&format!("FILL {key}2 {token} v EX 100")), NIL, "a token of another key");
        for forged in ["0000000000000000", "x", "+00000000000000f", ""] {
            assert_eq!(harness.run(&format!("FILL {key} {forged} v EX 100")), NIL);
        }
        assert_eq!(harness.run(&format!("FILL {key} {token} v EX 100")), "+OK|");
        assert_eq!(harness.run(&format!("FILL {key} {token} w EX 100")), NIL);
        assert_eq!(harness.run(&format!("FETCH {key}")), "*3|$1|v|$-1|:100000|");
    }
}

/// Gets a lease for the key with FETCH, and returns its token.
fn fetch_lease_token(harness: &mut Harness, key: &str) -> String {
    let reply = harness.run_flattened(&format!("FETCH {key} RENEW"));
    let token = reply.split(' ').find(|word| word.len() >= 16).map(str::to_owned);
    token.unwrap_or_else(|| panic!("no token: {reply}"))
}

#[test]
fn change_makes_a_token_void() {
    let changes = "DEL K|SET K new|SETEX K 100 new|MSET K new|GETDEL K|FLUSHALL|SWAPDB 0 1|INCR K|APPEND K a|\
                   SETRANGE K 1 a|SETBIT K 1 1|PFADD K a|RPUSH K a|HSET K f v|SADD K a|ZADD K 1 a|XADD K * f v|\
                   XGROUP CREATE K g $ mkstream";
    for change in changes.split('|') {
        let mut harness = node_with_shield_rule("");
        for key in ["page:1", "other:1"] {
            let token = fetch_lease_token(&mut harness, key);
            harness.run(&change.replace('K', key));
            assert_eq!(harness.run(&format!("FILL {key} {token} old EX 100")), NIL, "{change} {key}");
            assert_ne!(harness.run(&format!("GET {key}")), "$3|old|");
        }
    }
}

#[test]
fn released_key_is_loaded_by_the_next_client() {
    let mut harness = node_with_shield_rule("");
    let first = fetch_lease_token(&mut harness, "page:1");
    assert_eq!(harness.run("RELEASE page:1 0123456789abcdef"), ":0|");
    assert_eq!(harness.run(&format!("RELEASE page:1 {first}")), ":1|");
    let second = fetch_lease_token(&mut harness, "page:1");
    assert_ne!(first, second);
    assert_eq!(harness.run(&format!("RELEASE page:1 {second} ABSENT 30")), ":1|");
    assert_eq!(harness.run("FETCH page:1"), "*3|$-1|$-1|:30000|");
    assert_eq!(harness.run("GET page:1"), NIL);
}

#[test]
fn client_with_tokens_ends_a_lease_that_lasts_too_long_for_it() {
    let mut harness = node_with_shield_rule("");
    let first = fetch_lease_token(&mut harness, "page:1");
    harness.now += 1000;
    assert_eq!(harness.run("FETCH page:1 WAIT 0 LEASE 1001"), "*3|$-1|$-1|:0|");
    let reply = harness.run("FETCH page:1 WAIT 0 LEASE 1000");
    assert!(reply.starts_with("*3|$-1|$16|"), "{reply}");
    harness.now += 7000;
    assert_eq!(harness.run(&format!("FILL page:1 {first} v")), "+OK|", "the key has not changed");
    assert!(harness.run_flattened("SHIELD STATS page:").contains("lease_ms :16000"));
}

#[test]
fn rules_are_shown_in_the_words_that_set_them() {
    let mut harness = node_with_shield_rule("WAIT 1s LOADS 20");
    let rule = "page: EARLY 10s WAIT 1s LEASE auto STALE 0ms LOADS 20 JITTER 0 LAG 0ms";
    assert_eq!(harness.run_flattened("SHIELD GET page:7"), rule);
    assert_eq!(harness.run_flattened("SHIELD LIST"), rule);
    assert_eq!(harness.run("SHIELD GET pag"), NIL);
    assert_eq!(harness.run_flattened("CONFIG GET shield-rules"), "shield-rules page: WAIT 1s LOADS 20 JITTER 0");

    for line in [
        "SHIELD SET a: EARLY",
        "SHIELD SET a: EARLY x",
        "SHIELD SET a: LATE 1s",
        "SHIELD SET a: LEASE 5",
        "SHIELD SET a:*",
    ] {
        assert!(harness.run(line).starts_with("-ERR "), "{line}");
    }

    assert_eq!([harness.run("SHIELD DEL page:"), harness.run("SHIELD DEL page:")], [":1|", ":0|"]);
    assert_eq!(harness.run("SHIELD LIST"), "*0|");
}

#[test]
fn counters_show_what_the_shield_saves() {
    let mut harness = node_with_shield_rule("EARLY 10s");
    harness.run("GET page:1");
    harness.now += 40;
    harness.run("SET page:1 v EX 100");
    harness.now += 95_000;
    harness.run("GET page:1");
    (0..5).for_each(|_| drop(run_as_new_client(&mut harness, "GET page:1")));

    let stats = harness.run_flattened("SHIELD STATS page:");
    for field in ["loads :2", "loads_saved :5", "loading :1", "load_p50_ms :4"] {
        assert!(stats.contains(field), "{field} is not in {stats}");
    }

    let info = harness.run("INFO shield");
    assert!(info.contains("shield_loads_saved:5|") && info.contains("shield_rule0:prefix=page:,"), "{info}");
}

#[test]
fn conflicting_loads_cause_one_reload() {
    let mut harness = node_with_shield_rule("WAIT 0");
    assert_eq!([harness.run("MGET page:1"), run_as_new_client(&mut harness, "MGET page:1")], ["*1|$-1|"; 2]);
    harness.now += 1400;
    harness.run("SET page:1 a EX 300");
    harness.run("SET page:1 b EX 300");
    harness.now += 1600;
    assert_eq!([harness.run("GET page:1"), harness.run("GET page:1")], [NIL, "$1|b|"]);
    harness.now += 1400;
    harness.run("SET page:1 c EX 300");
    assert_eq!(ttl_ms(&mut harness, "page:1"), 300_000);
    assert!(harness.run_flattened("SHIELD STATS page:").contains("nils_without_lease :1"));
}

#[test]
fn writes_that_no_load_can_have_overtaken_keep_their_ttl() {
    let replace = |write| vec!["MULTI", "DEL page:1", write, "EXPIRE page:1 300", "EXEC"];
    for lines in [
        vec!["DEL page:1", "SET page:1 v EX 300"],
        vec!["SET page:1 a EX 300", "SET page:1 b EX 300", "SET page:1 c EX 300"],
        [vec!["GET page:1"], replace("SET page:1 v")].concat(),
        [vec!["HGETALL page:1"], replace("HSET page:1 f v")].concat(),
        vec!["DEL page:1", "HGETALL page:1", "HSET page:1 a 1", "HSET page:1 b 2", "EXPIRE page:1 300"],
    ] {
        let mut harness = node_with_shield_rule("");
        lines.iter().for_each(|line| drop(harness.run(line)));
        assert_eq!(ttl_ms(&mut harness, "page:1"), 300_000, "{lines:?}");
    }
}

#[test]
fn every_read_of_a_missing_key_may_begin_a_load() {
    let strings = ["GETEX page:1 EX 300", "EXISTS page:1", "STRLEN page:1"].map(|read| (read, "SET page:1 old"));
    let hashes = ["HMGET page:1 f", "HGETALL page:1", "EXISTS page:1"].map(|read| (read, "HSET page:1 f old"));
    for (read, write) in strings.into_iter().chain(hashes) {
        let mut harness = node_with_shield_rule("");
        let mut replica = node_with_shield_rule("");
        [read, "DEL page:1", write, "EXPIRE page:1 300"].iter().for_each(|line| drop(harness.run(line)));
        harness.replicate_to(&mut replica);
        assert_eq!([ttl_ms(&mut harness, "page:1"), ttl_ms(&mut replica, "page:1")], [9000; 2], "{read}");
    }
}

#[test]
fn lease_duration_adapts_to_hash_load_times() {
    let mut harness = node_with_shield_rule("");
    for (pause_ms, line) in
        [(0, "HGETALL page:1"), (7000, "HGETALL page:1"), (1000, "HSET page:1 a 1"), (9000, "HSET page:1 b 2")]
    {
        harness.now += pause_ms;
        harness.run(line);
    }
    assert!(harness.run_flattened("SHIELD STATS page:").contains("lease_ms :16000"));
}

#[test]
fn read_of_a_missing_field_may_begin_a_load() {
    let mut harness = node_with_shield_rule("");
    ["HSET page:1 a 1", "HGET page:1 b", "DEL page:1", "HSET page:1 b old"]
        .iter()
        .for_each(|line| drop(harness.run(line)));
    assert_eq!(ttl_ms(&mut harness, "page:1"), 9000);
}

#[test]
fn value_that_the_origin_has_lost_does_not_come_back() {
    let mut harness = node_with_stale_value();
    let token = fetch_lease_token(&mut harness, "page:1");
    assert_eq!(harness.run(&format!("RELEASE page:1 {token} ABSENT 1")), ":1|");
    assert_eq!([harness.run("FETCH page:1"), harness.run("DBSIZE")], ["*3|$-1|$-1|:1000|", ":1|"]);
}

#[test]
fn lock_that_follows_exists_is_never_due() {
    let mut harness = node_with_shield_rule("");
    assert_eq!([harness.run("EXISTS page:1"), harness.run("SET page:1 me NX EX 100")], [":0|", "+OK|"]);
    harness.now += 99_000;
    assert_eq!(harness.run("GET page:1"), "$2|me|");
}

#[test]
fn getex_is_a_get_and_renews_no_value_that_it_hides() {
    let mut harness = node_with_shield_rule("");
    assert_eq!(
        [harness.run("GETEX page:1 EX 100"), run_as_new_client(&mut harness, "GETEX page:1 EX 100")],
        [NIL, PENDING_REPLY]
    );
    harness.run("SET page:1 old EX 100");
    harness.now += 95_000;
    assert_eq!((harness.run("GETEX page:1 EX 100").as_str(), ttl_ms(&mut harness, "page:1")), (NIL, 5000));
    assert_eq!(run_as_new_client(&mut harness, "GETEX page:1"), "$3|old|");
}

#[test]
fn mget_waits_unless_it_has_got_a_lease() {
    let mut harness = node_with_shield_rule("");
    assert_eq!(harness.run("GET page:1"), NIL);
    assert_eq!(run_as_new_client(&mut harness, "MGET other page:1"), PENDING_REPLY);
    assert_eq!(run_as_new_client(&mut harness, "MGET page:2 page:1"), "*2|$-1|$-1|");
    harness.switch_client();
    assert_eq!([harness.run("CLIENT CAPA shared"), harness.run("GET page:1")], ["+OK|", NIL]);
}

#[test]
fn key_that_the_origin_lacks_costs_no_more_time_than_a_load() {
    let mut harness = node_with_shield_rule("LOADS 1");
    harness.run("GET page:real");
    harness.now += 5;
    harness.run("SET page:real v");

    assert_eq!(
        [harness.run("GET page:absent"), run_as_new_client(&mut harness, "GET page:absent")],
        [NIL, BLOCKED_REPLY]
    );

    harness.now += 110;
    assert_eq!([run_as_new_client(&mut harness, "GET page:absent"), harness.run("GET page:2")], [NIL, NIL]);

    harness.now += 1000;
    harness.run("DEL page:absent");
    assert_eq!(
        [harness.run("GET page:absent"), run_as_new_client(&mut harness, "GET page:absent")],
        [NIL, BLOCKED_REPLY]
    );
}

/// A node whose key `page:1` has just passed its TTL, but is still served because of the rule's `STALE` option.
fn node_with_stale_value() -> Harness {
    let mut harness = node_with_shield_rule("STALE 5m");
    harness.run("SET page:1 old EX 5");
    harness.run("SET page:lock me NX EX 5");
    harness.now += 5000;
    harness
}

#[test]
fn stale_value_serves_all_but_one_client_for_each_lease() {
    let mut harness = node_with_stale_value();
    for _ in 0..100 {
        assert_eq!(run_as_new_client(&mut harness, "GET page:1"), NIL);
        assert_eq!(run_as_new_client(&mut harness, "MGET page:1"), "*1|$3|old|");
        assert_eq!([harness.run("GETEX page:1 EX 100"), harness.run("GET page:1")], ["$3|old|"; 2]);
        for (line, reply) in
            [("EXISTS page:1", ":1|"), ("TTL page:1", ":0|"), ("PTTL page:1", ":1|"), ("KEYS *", "*1|$6|page:1|")]
        {
            assert_eq!(harness.run(line), reply);
        }
        assert_eq!(harness.eval("return redis.call('GET', KEYS[1])", "1 page:1"), "$3|old|");
        harness.now += 3000;
    }

    assert_eq!([harness.run("GET page:1"), run_as_new_client(&mut harness, "GET page:1")], [NIL, NIL]);
    assert_eq!(harness.run("DBSIZE"), ":0|");
}

#[test]
fn any_deletion_ends_a_stale_value() {
    for write in
        ["DEL page:1", "GETDEL page:1", "DELIFEQ page:1 old", "EXPIRE page:1 0", "INVALIDATE page:1", "RENAME page:1 x"]
    {
        let mut harness = node_with_stale_value();
        run_to_completion(&mut harness, write);
        assert_eq!(
            [harness.run("GET page:1"), run_as_new_client(&mut harness, "GET page:1")],
            [NIL, BLOCKED_REPLY],
            "{write}"
        );
    }
}

#[test]
fn locks_and_values_in_doubt_are_never_stale() {
    let mut harness = node_with_stale_value();
    ["GET page:2", "DEL page:2", "SET page:2 old EX 1"].iter().for_each(|line| drop(harness.run(line)));
    harness.now += 4000;
    for line in ["GET page:2", "GET page:lock"] {
        assert_eq!(harness.run(line), NIL);
        assert!([NIL, BLOCKED_REPLY].contains(&run_as_new_client(&mut harness, line).as_str()), "{line}");
    }
}

#[test]
fn invalidate_deletes_the_keys_of_a_prefix_in_steps() {
    for db in [0, 9] {
        let mut harness = node_with_shield_rule("");
        harness.run(&format!("SELECT {db}"));
        (0..3000).for_each(|number| drop(harness.run(&format!("MSET gone:{number} v"))));
        ["SADD gone:set a", "SET gon v", "GET page:1"].iter().for_each(|line| drop(harness.run(line)));
        let token = fetch_lease_token(&mut harness, "gone:new");
        let other = fetch_lease_token(&mut harness, "other");

        assert_eq!(
            [harness.run("INVALIDATE gone:"), run_to_completion(&mut harness, "INVALIDATE gone:")],
            [PENDING_REPLY, ":3001|"]
        );

        assert_eq!(harness.run(&format!("FILL gone:new {token} old")), NIL);
        assert_eq!(harness.run(&format!("FILL other {other} v")), "+OK|");

        harness.run("SET page:1 v EX 100");
        assert_eq!(ttl_ms(&mut harness, "page:1"), 100_000, "it has another prefix");

        assert_eq!(harness.take_effects().iter().filter(|effect| effect.starts_with("DEL gone:")).count(), 3001);
        assert_eq!(harness.run("DBSIZE"), ":3|");
        assert!(["INVALIDATE gone:*", "INVALIDATE "].iter().all(|line| harness.run(line).starts_with("-ERR ")));
    }
}

/// Commands that show whether `page:1` exists. If one of the first `DIRECT_CHECK_COUNT` finds the key, the next GET
/// must return its value.
const EXISTENCE_CHECKS: [&str; 17] = [
    "EXISTS page:1",
    "TYPE page:1",
    "STRLEN page:1",
    "TOUCH page:1",
    "GETRANGE page:1 0 0",
    "MULTI|EXISTS page:1|EXEC",
    "EVAL return(redis.call('EXISTS',KEYS[1])) 1 page:1",
    "MULTI|GET page:1|EXEC",
    "KEYS *",
    "SCAN 0 COUNT 100000",
    "RANDOMKEY",
    "EXISTS page:1|DBSIZE",
    "DEL page:1",
    "UNLINK page:1",
    "GETDEL page:1",
    "INVALIDATE page:",
    "HLEN page:1",
];
const DIRECT_CHECK_COUNT: usize = 7;

/// Compares the replies with those of a node without shield rules, on which each TTL is longer by `STALE`.
#[test]
#[ignore = ".ci/ignored long"]
fn key_exists_for_all_reads_and_deletions_or_for_none() {
    for seed in 0..4 {
        let mut random = fastrand::Rng::with_seed(seed);
        let stale_ms = seed % 2 * 2000;
        let mut nodes =
            [node_with_shield_rule(&format!("EARLY 1s WAIT 0 STALE {stale_ms}ms")), Harness::without_ttl_jitter()];

        for _ in 0..100 {
            for (node, ttl_ms) in nodes.iter_mut().zip([5000, 5000 + stale_ms]) {
                node.now += 100_000;
                node.run(&format!("SET page:1 v PX {ttl_ms}"));
                node.now += 3000;
            }

            for _ in 0..5 {
                let pause_ms = random.u64(..2000);
                let index = random.usize(..EXISTENCE_CHECKS.len());
                nodes.iter_mut().for_each(|node| node.now += pause_ms);
                for line in EXISTENCE_CHECKS[index].split('|') {
                    let [seen, wanted] = nodes.each_mut().map(|node| run_to_completion(node, line));
                    assert_eq!(seen, wanted, "{line}, seed {seed}");
                }

                let pause_ms = random.u64(..u64::from(EXISTENCE_SHOWN_GRACE_MS));
                nodes.iter_mut().for_each(|node| node.now += pause_ms);
                for (read, may_load) in [("GET page:1", index >= DIRECT_CHECK_COUNT), ("MGET page:1", false)] {
                    let [seen, wanted] = nodes.each_mut().map(|node| run_as_new_client(node, read));
                    assert!(
                        seen == wanted || may_load && seen == NIL,
                        "{read} after {}, seed {seed}",
                        EXISTENCE_CHECKS[index]
                    );
                }
            }
        }
    }
}

/// A write must treat a key that is served past its TTL (`STALE`) as missing, because on a replica it has expired.
#[test]
fn no_write_builds_on_a_stale_value() {
    let writes = "INCR K|INCRBYFLOAT K 1|APPEND K x|SETRANGE K 1 x|SETBIT K 1 1|BITFIELD K INCRBY u8 0 1|PFADD K a|\
                  SET K v KEEPTTL|SET K v NX|SET K v XX|GETSET K v|EXPIRE K 9|PERSIST K|RENAME K b|COPY K b|MOVE K 1|\
                  BITOP NOT b K|LPUSH K a|EVAL return(redis.call('INCR',KEYS[1])) 1 K";
    for write in writes.split('|').map(|write| format!("{write} ").replace(" K ", " page:1 ")) {
        let mut nodes = [node_with_stale_value(), Harness::without_ttl_jitter()];
        nodes[0].take_effects();
        for line in [write.trim(), "STRLEN page:1", "TTL page:1", "EXISTS b"] {
            let [seen, wanted] = nodes.each_mut().map(|node| run_to_completion(node, line));
            assert_eq!(seen, wanted, "{line} after {write}");
        }
        assert!(nodes[0].take_effects().contains(&"DEL page:1".to_owned()), "{write}");
    }
}

#[test]
fn client_that_always_asks_first_loads_a_stale_key_after_one_lease() {
    for (question, yes) in [("EXISTS page:1", ":1|"), ("TTL page:1", ":0|")] {
        let mut harness = node_with_stale_value();
        for _ in 0..=3 {
            assert_eq!([harness.run(question), harness.run("GET page:1")], [yes, "$3|old|"]);
            harness.now += 1000;
        }
        assert_eq!(harness.run("EXISTS page:1"), ":0|");
        assert!(harness.take_effects().contains(&"DEL page:1".to_owned()));
    }
}

/// Simulates a load from the origin: a GET that misses, a pause of `load_ms`, and a SET.
fn simulate_load(harness: &mut Harness, key: &str, load_ms: u64) {
    assert_eq!(run_as_new_client(harness, &format!("GET {key}")), NIL);
    harness.now += load_ms;
    harness.run(&format!("SET {key} v EX 300"));
}

#[test]
fn default_wait_is_short_and_slow_loads_bring_advice_instead() {
    let mut harness = node_with_shield_rule("");
    assert_eq!([harness.run("GET page:1"), run_as_new_client(&mut harness, "GET page:1")], [NIL, BLOCKED_REPLY]);
    harness.now += 100;
    assert_eq!(run_as_new_client(&mut harness, "GET page:1"), NIL);
    simulate_load(&mut harness, "page:2", 600);
    assert!(harness.node().cluster_status_with_own_stats(0).hints.is_empty());
    (0..4).for_each(|_| assert_eq!(run_as_new_client(&mut harness, "GET page:3"), NIL));
    assert!(harness.node().cluster_status_with_own_stats(0).hints[0].remedy.contains("WAIT 1200ms"));
}

#[test]
fn exceptionally_slow_load_is_in_doubt_without_a_longer_lease() {
    let mut harness = node_with_shield_rule("");
    (0..20).for_each(|number| simulate_load(&mut harness, &format!("page:{number}"), 5));
    harness.run("GET page:slow");
    harness.run("DEL page:slow");
    harness.now += 31_000;
    harness.run("SET page:slow old EX 300");
    assert_eq!(ttl_ms(&mut harness, "page:slow"), 1 + 2 * 3000);
}

#[test]
fn load_that_begins_within_lag_after_a_change_is_in_doubt() {
    let loads: [fn(&mut Harness); 3] = [
        |harness| simulate_load(harness, "page:1", 0),
        |harness| {
            ["HGETALL page:1", "HSET page:1 f v", "EXPIRE page:1 300"].iter().for_each(|line| drop(harness.run(line)))
        },
        |harness| {
            let token = fetch_lease_token(harness, "page:1");
            harness.run(&format!("FILL page:1 {token} v EX 300"));
        },
    ];

    for change in ["DEL page:1", "RELEASE page:1 ALL", "SET page:1 new PX 1", "INVALIDATE page:", "FLUSHDB"] {
        let certain_ms = if change == "FLUSHDB" { 23_000 } else { 20_000 };
        for (load, pause_ms) in loads.into_iter().flat_map(|load| [500, 19_999, certain_ms].map(|ms| (load, ms))) {
            let mut harness = node_with_shield_rule("LAG 20s");
            run_to_completion(&mut harness, change);
            harness.now += pause_ms;
            load(&mut harness);

            let wanted_ms = if pause_ms < certain_ms { 9000..=29_000 } else { 320_000..=323_000 };
            let end_ms = pause_ms as i64 + ttl_ms(&mut harness, "page:1");
            assert!(wanted_ms.contains(&end_ms), "{change} {pause_ms}: {end_ms}");
        }
    }
}

#[test]
fn lag_costs_one_load_for_each_lease_and_only_for_changed_keys() {
    let mut harness = node_with_shield_rule("LAG 5s");
    run_to_completion(&mut harness, "INVALIDATE page:1");
    ["page:1", "page:2"].iter().for_each(|key| simulate_load(&mut harness, key, 0));
    assert_eq!(ttl_ms(&mut harness, "page:2"), 300_000);

    let token = fetch_lease_token(&mut harness, "page:10");
    harness.run(&format!("RELEASE page:10 {token} ABSENT 300"));
    harness.now += 2999;
    assert_eq!([harness.run("GET page:1"), harness.run("FETCH page:10")], ["$1|v|", "*3|$-1|$-1|:1|"]);

    harness.now += 1;
    simulate_load(&mut harness, "page:1", 0);
    harness.now += 3000;
    simulate_load(&mut harness, "page:1", 5);
    assert_eq!(ttl_ms(&mut harness, "page:1"), 300_000);
}

#[test]
fn doubtful_value_keeps_its_short_life_under_another_name() {
    for command in ["RENAME", "COPY"] {
        let mut harness = node_with_shield_rule("");
        let lines = format!("GET page:1|DEL page:1|SET page:1 old|{command} page:1 page:2|EXPIRE page:2 1000");
        lines.split('|').for_each(|line| drop(harness.run(line)));
        assert!((1..10_000).contains(&ttl_ms(&mut harness, "page:2")), "{command}");
    }
}
