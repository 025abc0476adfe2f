//! CONFIG, over real sockets.

use std::process::Command;

use redis::{Connection, ErrorKind, RedisResult};
use rondache_test_kit::process::{NodeProcess, binary};

fn config_get(connection: &mut Connection, pattern: &str) -> Vec<(String, String)> {
    redis::cmd("CONFIG").arg("GET").arg(pattern).query(connection).unwrap()
}

fn config_set(connection: &mut Connection, args: &[&str]) -> RedisResult<()> {
    redis::cmd("CONFIG").arg("SET").arg(args).query(connection)
}

fn config_set_error(connection: &mut Connection, args: &[&str]) -> String {
    let error = config_set(connection, args).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Server(redis::ServerErrorKind::ResponseError));
    error.detail().unwrap_or_default().to_owned()
}

#[test]
fn changed_setting_is_returned() {
    let node = NodeProcess::start_standalone(&[]);
    let mut connection = node.connect();
    config_set(&mut connection, &["maxmemory", "10mb", "maxmemory-policy", "allkeys-lru"]).unwrap();
    assert_eq!(config_get(&mut connection, "maxmemory"), [("maxmemory".into(), "10485760".into())]);
    assert_eq!(config_get(&mut connection, "*Y-POLICY"), [("maxmemory-policy".into(), "allkeys-lru".into())]);
}

#[test]
fn alias_returns_the_same_setting() {
    let node = NodeProcess::start_standalone(&[]);
    let mut connection = node.connect();
    config_set(&mut connection, &["hash-max-ziplist-entries", "7"]).unwrap();
    assert_eq!(
        config_get(&mut connection, "hash-max-listpack-entries"),
        [("hash-max-listpack-entries".into(), "7".into())]
    );
}

#[test]
fn own_durations_need_a_unit_and_those_of_redis_have_none() {
    let node = NodeProcess::start_standalone(&[]);
    let mut connection = node.connect();

    for name in ["restore-max-age", "forget-after", "upgrade-delay"] {
        let checked = Command::new(binary()).args(["check", &format!("--{name}=3600")]).output().unwrap();
        assert_eq!(checked.status.code(), Some(2), "{checked:?}");
        assert!(config_set_error(&mut connection, &[name, "3600"]).contains("with a unit"));
        config_set(&mut connection, &[name, "7200s"]).unwrap();
        assert_eq!(config_get(&mut connection, name)[0].1, "2h");
    }

    for name in ["timeout", "busy-reply-threshold"] {
        config_set(&mut connection, &[name, "3600"]).unwrap();
        assert_eq!(config_get(&mut connection, name)[0].1, "3600");
    }
}

#[test]
fn invalid_value_changes_no_setting() {
    let node = NodeProcess::start_standalone(&[]);
    let mut connection = node.connect();
    let refusal = config_set_error(&mut connection, &["timeout", "7", "hz", "many"]);
    assert_eq!(
        refusal,
        "CONFIG SET failed (possibly related to argument 'hz') - argument couldn't be parsed into an integer"
    );
    assert_eq!(config_get(&mut connection, "timeout"), [("timeout".into(), "0".into())]);
}

#[test]
fn unknown_name_suggests_a_similar_one() {
    let node = NodeProcess::start_standalone(&[]);
    let refusal = config_set_error(&mut node.connect(), &["ttl-jiter", "5"]);
    assert_eq!(
        refusal,
        "Unknown option or number of arguments for CONFIG SET - 'ttl-jiter' (did you mean 'ttl-jitter'?)"
    );
}

#[test]
fn fixed_settings_cannot_be_changed() {
    let node = NodeProcess::start_standalone(&[]);
    let refusal = config_set_error(&mut node.connect(), &["port", "1"]);
    assert_eq!(refusal, "CONFIG SET failed (possibly related to argument 'port') - can't set immutable config");
}

#[test]
fn rewritten_file_contains_the_changes() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("node.toml");
    std::fs::write(&path, "# my node\ntimeout = 5\n").unwrap();
    let node = NodeProcess::start_standalone(&["--config", path.to_str().unwrap()]);
    let mut connection = node.connect();
    config_set(&mut connection, &["timeout", "9"]).unwrap();
    redis::cmd("CONFIG").arg("REWRITE").exec(&mut connection).unwrap();
    assert!(std::fs::read_to_string(&path).unwrap().starts_with("# my node\ntimeout = \"9\"\n"));
}

#[test]
fn rewrite_without_a_file_is_an_error() {
    let node = NodeProcess::start_standalone(&[]);
    let error = redis::cmd("CONFIG").arg("REWRITE").exec(&mut node.connect()).unwrap_err();
    assert_eq!(error.detail(), Some("The server is running without a config file"));
}

#[test]
fn setting_without_effect_is_logged() {
    let node = NodeProcess::start_standalone(&["--hz", "20"]);
    let mut connection = node.connect();
    let warnings = || node.log().matches("without effect here").count();
    assert_eq!(warnings(), 1, "{}", node.log());
    redis::cmd("CONFIG").arg(&["SET", "appendfsync", "always"]).exec(&mut connection).unwrap();
    redis::cmd("CONFIG").arg(&["SET", "activerehashing", "yes"]).exec(&mut connection).unwrap();
    assert!(node.log().contains("effect here: appendfsync") && warnings() == 2, "{}", node.log());
}

#[test]
fn rewrites_at_the_same_time_keep_the_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "# mine\nthreads = 4\n").unwrap();
    let node = NodeProcess::start_standalone(&["--config", file.path().to_str().unwrap()]);
    let mut wires = [(); 4].map(|()| node.connect_raw());
    wires.iter_mut().for_each(|wire| wire.send_all(&["CONFIG REWRITE"; 10]));
    wires.iter_mut().for_each(|wire| wire.expect(&"+OK|".repeat(10)));
    assert!(std::fs::read_to_string(file.path()).unwrap().starts_with("# mine\n"));
}

#[test]
fn immutable_setting_is_refused_before_its_file_is_read() {
    let node = NodeProcess::start_standalone(&[]);
    let refusal = config_set_error(&mut node.connect(), &["requirepass-file", "/missing"]);
    assert!(refusal.ends_with("can't set immutable config"), "{refusal}");
}

#[test]
fn refused_change_reads_no_file_and_logs_no_secret() {
    let node = NodeProcess::start_standalone(&["--slowlog-log-slower-than", "0"]);
    let mut wire = node.connect_raw();
    for name in ["requirepass-file", "cluster-secret-file"] {
        assert!(wire.query_line(&format!("CONFIG SET {name} /missing")).contains("immutable"), "{name}");
    }
    wire.send("CONFIG SET masterauth hush|CONFIG SET requirepas hush|SLOWLOG GET|PING");
    let replies = wire.read_until("+PONG|");
    assert!(replies.contains("(redacted)") && !replies.contains("hush"), "{replies}");
}
