//! Which TTLs get jitter.

use rondache_test_kit::{process::NodeProcess, wire::Wire};

const TTL_MS: i64 = 1_000_000;

/// Whether the commands in `lines`, which set a TTL of [`TTL_MS`], get a shorter TTL because of jitter. In `lines`,
/// `KEY` stands for a new key, and `BIG` for a value of 512 bytes.
fn is_jittered(wire: &mut Wire, prefix: &str, lines: &[&str]) -> bool {
    // Try up to ten keys: with jitter, the chance that all lose less than 1 % of their TTL is 1 in 10 billion.
    (0..10).any(|_| {
        let key = format!("{prefix}{}", fastrand::u64(..));
        for line in lines {
            let line = line.replace("BIG", &"x".repeat(512)).replace("KEY ", &format!("{key} "));
            let reply = wire.query_text(line.trim_end());
            assert!(!reply.starts_with("ERR"), "{line}: {reply}");
        }
        let ttl_ms: i64 = wire.query_line(&format!("PTTL {key}")).trim_start_matches(':').parse().expect("an integer");
        assert!((TTL_MS * 89 / 100..=TTL_MS).contains(&ttl_ms), "{lines:?}: {ttl_ms}");
        ttl_ms < TTL_MS * 99 / 100
    })
}

#[test]
fn plain_set_of_a_long_value_gets_jitter() {
    let node = NodeProcess::start_standalone(&[]);
    let cached: [&[&str]; 5] = [
        &["SET KEY BIG EX 1000"],
        &["SETEX KEY 1000 BIG"],
        &["PSETEX KEY 1000000 BIG"],
        &["MSETEX 1 KEY BIG EX 1000"],
        &["MULTI", "SET KEY BIG PX 1000000", "EXEC"],
    ];
    for lines in cached {
        assert!(is_jittered(&mut node.connect_raw(), "k", lines), "{lines:?}");
    }
}

#[test]
fn markers_locks_counters_and_renewals_get_their_whole_ttl() {
    let node = NodeProcess::start_standalone(&[]);
    let marker = format!("SET KEY {} EX 1000", "x".repeat(511));
    let exact: [&[&str]; 13] = [
        &[&marker],
        &["SET KEY BIG NX EX 1000"],
        &["SET KEY BIG GET EX 1000"],
        &["SET KEY v", "SET KEY BIG XX EX 1000"],
        &["SET KEY v", "SET KEY BIG IFEQ v EX 1000"],
        &["SET KEY v", "SET KEY BIG IFNE w EX 1000"],
        &["MSETEX 1 KEY BIG NX EX 1000"],
        &["SETNX KEY BIG", "EXPIRE KEY 1000"],
        &["SET KEY BIG", "GETEX KEY EX 1000"],
        &["INCR KEY ", "PEXPIRE KEY 1000000"],
        &["INCREX KEY EX 1000"],
        &["SADD KEY BIG", "EXPIRE KEY 1000"],
        &["EVAL redis.call('SET',KEYS[1],ARGV[1],'EX',1000) 1 KEY BIG"],
    ];

    for lines in exact {
        assert!(!is_jittered(&mut node.connect_raw(), "k", lines), "{lines:?}");
    }
}

#[test]
fn short_ttls_points_in_time_and_fields_get_no_jitter() {
    let node = NodeProcess::start_standalone(&["--ttl-jitter", "100", "--ttl-jitter-keys", "all"]);
    let mut wire = node.connect_raw();
    for line in
        ["SET a v PX 9999", "SET b v EXAT 33177117420", "HSETEX h EX 1000 FIELDS 1 f v", "HEXPIRE h 2000 FIELDS 1 f"]
    {
        wire.query_text(line);
    }
    assert!(wire.query_text("INFO stats").contains("ttls_jittered:0\r"));
}

#[test]
fn named_keys_get_jitter_for_short_values_and_first_expire_but_not_for_locks_or_counters() {
    for rule in [
        "SHIELD SET page:",
        "SHIELD SET page: LEASE 0",
        "CONFIG SET ttl-jitter-keys all",
        "CONFIG SET ttl-jitter-keys page:",
    ] {
        let node = NodeProcess::start_standalone(&[]);
        let mut wire = node.connect_raw();
        wire.assert_reply(rule, "+OK|");

        let cases: [(&[&str], bool); 12] = [
            (&["SET KEY v EX 1000"], true),
            (&["SET KEY v", "EXPIRE KEY 1000"], true),
            (&["HSET KEY f v", "EXPIRE KEY 1000"], true),
            (&["GET KEY ", "SET KEY v NX EX 1000"], rule == "SHIELD SET page:"),
            (&["SET KEY v NX EX 1000"], false),
            (&["SETNX KEY v", "EXPIRE KEY 1000"], false),
            (&["SET KEY v EX 500", "EXPIRE KEY 1000"], false),
            (&["INCR KEY ", "EXPIRE KEY 1000"], false),
            (&["HINCRBY KEY f 1", "HSET KEY g v", "EXPIRE KEY 1000"], false),
            (&["INCRBYFLOAT KEY 0.5", "EXPIRE KEY 1000"], false),
            (&["SADD KEY v", "EXPIRE KEY 1000"], false),
            (&["EVAL redis.call('SET',KEYS[1],'v','EX',1000) 1 KEY "], false),
        ];

        for (lines, expected) in cases {
            assert_eq!(is_jittered(&mut wire, "page:", lines), expected, "{rule}: {lines:?}");
        }
    }
}

#[test]
fn longest_prefix_decides_on_jitter_and_only_a_rule_overrides_keep() {
    let node = NodeProcess::start_standalone(&[
        "--shield-rules=rule: LEASE 0 JITTER 0 rule:on: LEASE 0 kept:rule: LEASE 0",
        "--ttl-jitter-keys=all off:on: rule:named: kept:named: except off: rule:on:off:",
        "--keep=9 kept:",
    ]);
    let mut wire = node.connect_raw();

    for (expected, prefixes) in
        [(true, "k off:on: rule:on: rule:named: kept:rule:"), (false, "off: rule: rule:on:off: kept: kept:named:")]
    {
        for prefix in prefixes.split(' ') {
            assert_eq!(is_jittered(&mut wire, prefix, &["SETEX KEY 1000 BIG"]), expected, "{prefix}");
        }
    }
    assert!(!is_jittered(&mut wire, "k", &["SELECT 9", "SETEX KEY 1000 BIG"]));

    for mistake in ["yes", "all exept k:", "all except 'k:'", "a:,b:"] {
        assert!(
            wire.query(&["CONFIG", "SET", "ttl-jitter-keys", mistake]).is_some_and(|it| it.as_error().is_some()),
            "{mistake}"
        );
    }
}
