//! The effects of string commands.

use rondache_config::settings::Settings;
use rondache_protocol::time::UnixTime;

use crate::executor::harness::{Harness, NOW, effects_of_last};

#[test]
fn relative_ttl_is_recorded_as_a_deadline() {
    let deadline = NOW + 100_000;
    let set = [format!("SET k v PXAT {deadline}")];
    for line in ["SET k v EX 100", "SET k v PX 100000", "SETEX k 100 v", "PSETEX k 100000 v", "SET k v GET XX EX 100"] {
        assert_eq!(effects_of_last(&["SET k old", line]), set, "{line}");
    }
    assert_eq!(effects_of_last(&["SET k v NX EX 100"]), set);
    assert_eq!(effects_of_last(&["MSETEX 1 k v NX EX 100"]), set);
    assert_eq!(
        effects_of_last(&["INCREX k EX 100"]),
        ["SET k 1 KEEPTTL".to_owned(), format!("PEXPIREAT k {deadline}")]
    );
    assert_eq!(effects_of_last(&["SET k v", "GETEX k EX 100"]), [format!("PEXPIREAT k {deadline}")]);
}

#[test]
fn recorded_deadline_includes_the_jitter() {
    let mut harness = Harness::new(Settings { ttl_jitter_percent: 50, ..Settings::default() });
    harness.run("CONFIG SET ttl-jitter-keys all");
    harness.run("SET k v EX 100");
    let reply = harness.run("PEXPIRETIME k");
    let deadline = reply.trim_start_matches(':').trim_end_matches("|");
    assert_eq!(harness.take_effects(), [format!("SET k v PXAT {deadline}")]);
    assert!(UnixTime::from_ms(deadline.parse().unwrap()) < NOW + 100_000);
}

#[test]
fn effects_omit_conditions_and_reply_options() {
    assert_eq!(effects_of_last(&["SET k v NX GET"]), ["SET k v"]);
    assert_eq!(effects_of_last(&["SETNX k v"]), ["SET k v"]);
    assert_eq!(effects_of_last(&["GETSET k v"]), ["SET k v"]);
    assert_eq!(effects_of_last(&["SET k v", "SET k w IFEQ v KEEPTTL"]), ["SET k w KEEPTTL"]);
    assert_eq!(effects_of_last(&["SET k v", "GETDEL k"]), ["DEL k"]);
    assert_eq!(effects_of_last(&["SET k v", "DELIFEQ k v"]), ["DEL k"]);
}

#[test]
fn commands_without_a_change_record_nothing() {
    for line in ["SET k w NX", "SET k w IFEQ x", "SETNX k w", "MSETNX k w l w", "GETEX k", "GETEX k PERSIST", "GET k"] {
        assert_eq!(effects_of_last(&["SET k v", line]), Vec::<String>::new(), "{line}");
    }
    assert_eq!(effects_of_last(&["GETDEL missing"]), Vec::<String>::new());
}

#[test]
fn deadline_in_the_past_is_recorded_as_a_deletion() {
    for line in ["SET k w EXAT 1", "GETEX k PXAT 1"] {
        assert_eq!(effects_of_last(&["SET k v", line]), ["DEL k"], "{line}");
    }
}

#[test]
fn every_key_has_its_own_effect() {
    let mut effects = effects_of_last(&["MSET a 1 b 2 c 3"]);
    effects.sort();
    assert_eq!(effects, ["SET a 1", "SET b 2", "SET c 3"]);
}

#[test]
fn effect_of_incrbyfloat_contains_the_result() {
    assert_eq!(effects_of_last(&["SET k 1.5", "INCRBYFLOAT k 0.1"]), ["SET k 1.6 KEEPTTL"]);
}

#[test]
fn write_to_an_expired_key_records_its_deletion_first() {
    let mut harness = Harness::new(Settings::default());
    harness.run("SET k 5 PX 100");
    harness.take_effects();
    harness.now += 100;
    assert_eq!(harness.run("INCR k"), ":1|");
    assert_eq!(harness.take_effects(), ["DEL k", "INCR k"]);
}
