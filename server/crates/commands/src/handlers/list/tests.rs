use super::{resolve_index, resolve_range};
use crate::executor::harness::Harness;

#[test]
fn list_is_deleted_with_its_last_element() {
    let mut node = Harness::without_ttl_jitter();
    for emptying in ["LPOP l", "RPOP l 5", "LTRIM l 1 0", "LREM l 0 a", "LMPOP 1 l LEFT", "LMOVE l other LEFT LEFT"] {
        node.run_flattened("RPUSH l a");
        node.run_flattened(emptying);
        assert_eq!(node.run_flattened("EXISTS l"), ":0", "{emptying}");
    }
}

#[test]
fn move_within_a_list_rotates_it() {
    let mut node = Harness::without_ttl_jitter();
    node.run_flattened("RPUSH l a b c");
    assert_eq!(node.run_flattened("RPOPLPUSH l l"), "c");
    assert_eq!(node.run_flattened("LMOVE l l LEFT RIGHT"), "c");
    assert_eq!(node.run_flattened("LRANGE l 0 -1"), "a b c");
    node.run_flattened("RPUSH one x");
    assert_eq!(node.run_flattened("RPOPLPUSH one one"), "x");
    assert_eq!(node.run_flattened("LRANGE one 0 -1"), "x");
}

#[test]
fn move_to_a_key_of_another_type_changes_nothing() {
    let mut node = Harness::without_ttl_jitter();
    node.run_flattened("RPUSH l a");
    node.run_flattened("SET s v");
    assert!(node.run_flattened("LMOVE l s LEFT LEFT").starts_with("-WRONGTYPE"));
    assert_eq!(node.run_flattened("LRANGE l 0 -1"), "a");
    assert_eq!(node.run_flattened("LMOVE none s LEFT LEFT"), "$-1");
}

#[test]
fn move_records_one_effect_per_slot() {
    let mut node = Harness::without_ttl_jitter();
    node.run_flattened("RPUSH {t}a 1 2");
    node.take_effects();
    node.run_flattened("RPOPLPUSH {t}a {t}b");
    assert_eq!(node.take_effects(), ["LMOVE {t}a {t}b RIGHT LEFT"]);
    node.run_flattened("BLMOVE {t}b faraway LEFT RIGHT 0");
    let mut effects = node.take_effects();
    effects.sort_unstable();
    assert_eq!(effects, ["lpop {t}b", "rpush faraway 2"]);
}

#[test]
fn pops_are_recorded_for_the_key_that_was_chosen() {
    let mut node = Harness::without_ttl_jitter();
    node.run_flattened("RPUSH b 1 2 3 4");
    node.take_effects();
    node.run_flattened("LMPOP 2 a b LEFT COUNT 2");
    node.run_flattened("BRPOP a b 0");
    node.run_flattened("BLMPOP 0 2 a b RIGHT COUNT 9");
    assert_eq!(node.take_effects(), ["lpop b 2", "rpop b 1", "rpop b 1"]);
}

#[test]
fn blocking_command_waits_if_it_finds_nothing() {
    let mut node = Harness::without_ttl_jitter();
    for waiting in ["BLPOP a b 0", "BRPOP a 1", "BLMPOP 1 1 a LEFT", "BLMOVE a b LEFT LEFT 1", "BRPOPLPUSH a b 0.5"] {
        assert_eq!(node.run_flattened(waiting), "(blocked)", "{waiting}");
    }
    node.run_flattened("SET a v");
    assert!(node.run_flattened("BLPOP a 0").starts_with("-WRONGTYPE"));
}

#[test]
fn invalid_arguments_are_refused_with_the_texts_of_redis() {
    let mut node = Harness::without_ttl_jitter();
    node.run_flattened("RPUSH l a");
    for (line, refusal) in [
        ("LPOP l -1", "-ERR value is out of range, must be positive"),
        ("LPOP l x", "-ERR value is out of range, must be positive"),
        ("LPOP l 1 2", "-ERR wrong number of arguments for 'lpop' command"),
        ("LINSERT l NEXT a b", "-ERR syntax error"),
        ("LSET l 1 x", "-ERR index out of range"),
        ("LSET l -2 x", "-ERR index out of range"),
        ("LSET none 0 x", "-ERR no such key"),
        ("LPOS l a COUNT -1", "-ERR COUNT can't be negative"),
        ("LPOS l a MAXLEN -1", "-ERR MAXLEN can't be negative"),
        ("LMPOP 0 l LEFT", "-ERR numkeys should be greater than 0"),
        ("LMPOP 9223372036854775807 l LEFT", "-ERR syntax error"),
        ("LMPOP 1 l LEFT COUNT 0", "-ERR count should be greater than 0"),
        ("LMPOP 1 l LEFT COUNT 1 COUNT 1", "-ERR syntax error"),
        ("BLPOP none -1", "-ERR timeout is negative"),
        ("BLPOP none x", "-ERR timeout is not a float or out of range"),
    ] {
        assert_eq!(node.run_flattened(line), refusal, "{line}");
    }
    assert_eq!(node.run_flattened("LRANGE l 0 -1"), "a");
}

#[test]
fn positions_follow_rank_count_and_maxlen() {
    let mut node = Harness::without_ttl_jitter();
    node.run_flattened("RPUSH l a b c 1 2 3 c c");
    assert_eq!(node.run_flattened("LPOS l c"), ":2");
    assert_eq!(node.run_flattened("LPOS l c RANK -1"), ":7");
    assert_eq!(node.run_flattened("LPOS l c COUNT 0"), ":2 :6 :7");
    assert_eq!(node.run_flattened("LPOS l c COUNT 2 RANK -2"), ":6 :2");
    assert_eq!(node.run_flattened("LPOS l c COUNT 0 MAXLEN 3"), ":2");
    assert_eq!(node.run_flattened("LPOS l none"), "$-1");
    assert_eq!(node.run_flattened("LPOS l none COUNT 1"), "");
}

#[test]
fn negative_indexes_count_from_the_tail() {
    assert_eq!(resolve_index(-1, 3), Some(2));
    assert_eq!(resolve_index(-4, 3), None);
    assert_eq!(resolve_index(i64::MIN, 3), None);
    assert_eq!(resolve_index(7, 3), Some(7));
}

#[test]
fn ranges_are_cut_to_the_list() {
    assert_eq!(resolve_range(0, -1, 3), (0, 3));
    assert_eq!(resolve_range(-100, 100, 3), (0, 3));
    assert_eq!(resolve_range(1, 1, 3), (1, 1));
    assert_eq!(resolve_range(2, 1, 3).1, 0);
    assert_eq!(resolve_range(3, 5, 3).1, 0);
    assert_eq!(resolve_range(0, -4, 3).1, 0);
    assert_eq!(resolve_range(i64::MAX, i64::MAX, 3).1, 0);
    assert_eq!(resolve_range(0, i64::MAX, 3), (0, 3));
}
