//! INFO and related commands, over real sockets.

use redis::Connection;
use rondache_test_kit::process::NodeProcess;

fn info(connection: &mut Connection, sections: &[&str]) -> String {
    redis::cmd("INFO").arg(sections).query(connection).unwrap()
}

fn field(report: &str, name: &str) -> String {
    let line = report.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    line.unwrap_or_else(|| panic!("no {name} in {report}")).to_owned()
}

#[test]
fn default_report_contains_the_fields_of_dashboards() {
    let node = NodeProcess::start_standalone(&[]);
    let report = info(&mut node.connect(), &[]);
    for name in ["redis_version", "connected_clients", "used_memory", "role", "used_cpu_sys", "cluster_enabled"] {
        assert_ne!(field(&report, name), "");
    }
    assert_eq!(field(&report, "tcp_port"), node.port().to_string());
    assert!(!report.contains("cmdstat_"));
}

#[test]
fn hits_and_misses_are_counted() {
    let node = NodeProcess::start_standalone(&[]);
    let mut connection = node.connect();
    redis::cmd("SET").arg("k").arg("v").exec(&mut connection).unwrap();
    for key in ["k", "k", "nothing"] {
        redis::cmd("GET").arg(key).exec(&mut connection).unwrap();
    }
    let report = info(&mut connection, &["stats", "keyspace"]);
    assert_eq!((field(&report, "keyspace_hits"), field(&report, "keyspace_misses")), ("2".into(), "1".into()));
    assert_eq!(field(&report, "db0"), "keys=1,expires=0,avg_ttl=0,keys_with_volatile_items=0");
}

#[test]
fn used_memory_follows_what_is_stored() {
    let node = NodeProcess::start_standalone(&[]);
    let mut connection = node.connect();
    let used =
        |connection: &mut Connection| field(&info(connection, &["memory"]), "used_memory").parse::<u64>().unwrap();
    let before = used(&mut connection);
    redis::cmd("SET").arg("k").arg(vec![b'x'; 4 << 20]).exec(&mut connection).unwrap();
    assert!(used(&mut connection) >= before + (4 << 20));
}

#[test]
fn commands_and_errors_are_counted_by_name() {
    let node = NodeProcess::start_standalone(&[]);
    let mut connection = node.connect();
    redis::cmd("SET").arg("k").arg("v").exec(&mut connection).unwrap();
    let _ = redis::cmd("LPUSH").arg("k").arg("v").exec(&mut connection);
    let _ = redis::cmd("GET").exec(&mut connection);
    let report = info(&mut connection, &["commandstats", "errorstats"]);
    assert!(report.contains("cmdstat_set:calls=1,"), "{report}");
    assert!(
        report.contains("cmdstat_get:calls=0,usec=0,usec_per_call=0.00,rejected_calls=1,failed_calls=0"),
        "{report}"
    );
    assert_eq!(field(&report, "errorstat_WRONGTYPE"), "count=1");
}

#[test]
fn long_or_unprintable_code_of_a_script_is_counted_as_err() {
    let node = NodeProcess::start_standalone(&[]);
    let mut connection = node.connect();
    redis::cmd("CONFIG").arg("RESETSTAT").exec(&mut connection).unwrap();

    for code in ["MY_CODE", "A\x0bB", "A\u{2028}B", &"A".repeat(1000)] {
        let script = "return {err = ARGV[1] .. ' it failed'}";
        redis::cmd("EVAL").arg(script).arg(0).arg(code).exec(&mut connection).unwrap_err();
    }

    let report = info(&mut connection, &["errorstats"]);
    assert_eq!(field(&report, "errorstat_MY_CODE"), "count=1");
    assert_eq!(field(&report, "errorstat_ERR"), "count=3");
}

#[test]
fn resetstat_resets_the_counters() {
    let node = NodeProcess::start_standalone(&[]);
    let mut connection = node.connect();
    redis::cmd("GET").arg("nothing").exec(&mut connection).unwrap();
    redis::cmd("INCR").arg("unsaved").exec(&mut connection).unwrap();
    redis::cmd("CONFIG").arg("RESETSTAT").exec(&mut connection).unwrap();
    assert_eq!(field(&info(&mut connection, &["persistence"]), "rdb_changes_since_last_save"), "1");
    assert_eq!(field(&info(&mut connection, &["stats"]), "keyspace_misses"), "0");
}

#[test]
fn slow_commands_are_logged_without_secrets() {
    let node = NodeProcess::start_standalone(&["--slowlog-log-slower-than", "0"]);
    let mut connection = node.connect();
    redis::cmd("CONFIG").arg(&["SET", "requirepass", ""]).exec(&mut connection).unwrap();
    type SlowlogEntry = (u64, u64, u64, Vec<String>, String, String);
    let entries: Vec<SlowlogEntry> = redis::cmd("SLOWLOG").arg("GET").query(&mut connection).unwrap();
    assert!(entries.iter().any(|entry| entry.3 == ["CONFIG", "SET", "requirepass", "(redacted)"]), "{entries:?}");
}

#[test]
fn unknown_command_suggests_a_similar_one() {
    let node = NodeProcess::start_standalone(&[]);
    let error = redis::cmd("GTE").arg("k").exec(&mut node.connect()).unwrap_err();
    assert_eq!(error.detail(), Some("unknown command 'GTE', with args beginning with: 'k' (did you mean 'get'?)"));
}

#[test]
fn the_keys_of_a_call_are_found() {
    let node = NodeProcess::start_standalone(&[]);
    let call = ["GETKEYS", "MSET", "a", "1", "b", "2"];
    let keys: Vec<String> = redis::cmd("COMMAND").arg(&call).query(&mut node.connect()).unwrap();
    assert_eq!(keys, ["a", "b"]);
}

#[test]
fn memory_usage_returns_the_size_of_a_key() {
    let node = NodeProcess::start_standalone(&[]);
    let mut connection = node.connect();
    redis::cmd("SET").arg("k").arg(vec![b'x'; 1000]).exec(&mut connection).unwrap();
    let usage = |connection: &mut Connection, key: &str| -> Option<u64> {
        redis::cmd("MEMORY").arg("USAGE").arg(key).query(connection).unwrap()
    };
    assert!(usage(&mut connection, "k").is_some_and(|bytes| (1000..2000).contains(&bytes)));
    assert_eq!(usage(&mut connection, "nothing"), None);
}

#[test]
fn probes_of_tools_and_libraries_get_replies() {
    let node = NodeProcess::start_standalone(&["--availability-zone", "west"]);
    let mut wire = node.connect_raw();
    wire.assert_reply("MODULE LIST|REPLICAOF NO ONE|CLIENT PAUSE 100000 WRITE", "*0|+OK|+OK|");
    wire.send("SLAVEOF localhost 1|HELLO");
    assert!(wire.read_until("availability_zone|$4|west|").contains("--join"));
    let report: String = redis::cmd("INFO").query(&mut node.connect()).unwrap();
    assert_eq!([field(&report, "availability_zone"), field(&report, "paused_actions")], ["west", "write"]);
    assert_ne!(field(&report, "used_memory_startup"), "0");
    wire.assert_reply("LASTSAVE", &format!(":{}|", field(&report, "rdb_last_save_time")));
}

#[test]
fn commandlog_has_large_requests_and_replies_with_their_sizes() {
    type SlowlogEntry = (u64, u64, u64, Vec<String>, String, String);
    let node = NodeProcess::start_standalone(&["--commandlog-execution-slower-than", "0"]);
    let mut client = node.connect();

    for (key, len) in [("small", 1_000_000), ("large", 2_000_000)] {
        redis::cmd("SET").arg(key).arg(vec![b'x'; len]).exec(&mut client).unwrap();
        redis::cmd("GET").arg(key).exec(&mut client).unwrap();
    }
    redis::cmd("EVAL").arg("redis.call('ECHO', 'nested')").arg(0).exec(&mut client).unwrap();

    let mut log = |name: &str| {
        let entries: Vec<SlowlogEntry> = redis::cmd("COMMANDLOG").arg(&["GET", "2", name]).query(&mut client).unwrap();
        entries.into_iter().map(|entry| (entry.3[..2].join(" "), entry.2)).collect::<Vec<_>>()
    };
    assert_eq!(log("slow")[1].0, "ECHO nested");
    assert_eq!(log("large-request"), [("SET large".to_owned(), 2_000_036)]);
    assert_eq!(log("large-reply"), [("GET large".to_owned(), 2_000_012)]);
}

#[test]
fn command_docs_describe_the_arguments() {
    let node = NodeProcess::start_standalone(&[]);
    let mut wire = node.connect_raw();
    wire.send("COMMAND DOCS lmpop|PING");
    wire.read_until("arguments|*4|");
    let reply = wire.read_until("+PONG");
    let words: Vec<_> = reply.split('|').filter(|line| !line.starts_with(['$', '*'])).collect();
    let expected = "name numkeys type integer display_text numkeys \
        name key type key display_text key key_spec_index :0 flags +multiple \
        name left_right type oneof arguments \
        name left type pure-token display_text left token LEFT name right type pure-token display_text right token RIGHT \
        name count type integer display_text count token COUNT flags +optional +PONG";
    assert_eq!(words.join(" "), expected);
}
