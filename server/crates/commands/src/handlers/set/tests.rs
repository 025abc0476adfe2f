use crate::executor::harness::Harness;

fn sorted_members(reply: &str) -> Vec<&str> {
    let mut members: Vec<&str> = reply.split(' ').filter(|member| !member.is_empty()).collect();
    members.sort_unstable();
    members
}

#[test]
fn set_is_deleted_with_its_last_member() {
    let mut node = Harness::without_ttl_jitter();
    for emptying in ["SREM s a", "SPOP s", "SPOP s 3", "SMOVE s other a", "SINTERSTORE s s none"] {
        node.run_flattened("SADD s a");
        node.run_flattened(emptying);
        assert_eq!(node.run_flattened("EXISTS s"), ":0", "{emptying}");
    }
}

#[test]
fn unions_intersections_and_differences_are_stored() {
    let mut node = Harness::without_ttl_jitter();
    node.run_flattened("SADD a 1 2 3 x");
    node.run_flattened("SADD b 2 3 4");
    assert_eq!(node.run_flattened("SUNIONSTORE r a b"), ":5");
    assert_eq!(node.run_flattened("SINTERSTORE r a b"), ":2");
    assert_eq!(sorted_members(&node.run_flattened("SMEMBERS r")), ["2", "3"]);
    assert_eq!(node.run_flattened("SDIFFSTORE a a b none"), ":2");
    assert_eq!(sorted_members(&node.run_flattened("SMEMBERS a")), ["1", "x"]);
    assert_eq!(node.run_flattened("SINTERCARD 2 b r LIMIT 1"), ":1");
    assert_eq!(node.run_flattened("SINTERCARD 2 b none"), ":0");
}

#[test]
fn stored_result_replaces_a_value_of_any_type() {
    let mut node = Harness::without_ttl_jitter();
    node.run_flattened("SET r v");
    node.run_flattened("SADD a 1");
    assert_eq!(node.run_flattened("SUNIONSTORE r a"), ":1");
    assert_eq!(node.run_flattened("TYPE r"), "+set");
}

#[test]
fn source_of_another_type_is_an_error_and_changes_nothing() {
    let mut node = Harness::without_ttl_jitter();
    node.run_flattened("SET s v");
    node.run_flattened("SADD r 1");
    for line in ["SINTERSTORE r none s", "SUNIONSTORE r none s", "SDIFFSTORE r none s", "SINTER s none", "SMOVE r s 1"]
    {
        assert!(node.run_flattened(line).starts_with("-WRONGTYPE"), "{line}");
    }
    assert_eq!(node.run_flattened("SMEMBERS r"), "1");
}

#[test]
fn effect_of_spop_contains_the_popped_members() {
    let mut node = Harness::without_ttl_jitter();
    node.run_flattened("SADD s a b c");
    node.take_effects();
    let drawn = node.run_flattened("SPOP s");
    let effects = node.take_effects();
    assert_eq!(effects, [format!("SREM s {drawn}")]);
    let drawn = node.run_flattened("SPOP s 1");
    assert_eq!(node.take_effects(), [format!("SREM s {drawn}")]);
    node.run_flattened("SPOP s 9");
    assert_eq!(node.take_effects(), ["SPOP s 9"]);
    node.run_flattened("SPOP s");
    assert_eq!(node.take_effects(), Vec::<String>::new());
}

#[test]
fn stored_result_is_recorded_with_its_members() {
    let mut node = Harness::without_ttl_jitter();
    node.run_flattened("SADD a 1 2");
    node.take_effects();
    node.run_flattened("SUNIONSTORE faraway a");
    assert_eq!(node.take_effects(), ["DEL faraway", "SADD faraway 1 2"]);
    node.run_flattened("SUNIONSTORE {a}b a");
    assert_eq!(node.take_effects(), ["SUNIONSTORE {a}b a"]);
    node.run_flattened("SMOVE a faraway 1");
    let mut effects = node.take_effects();
    effects.sort_unstable();
    assert_eq!(effects, ["SADD faraway 1", "SREM a 1"]);
}

#[test]
fn negative_count_allows_repetitions() {
    let mut node = Harness::without_ttl_jitter();
    node.run_flattened("SADD s a");
    assert_eq!(node.run_flattened("SRANDMEMBER s -3"), "a a a");
    assert_eq!(node.run_flattened("SRANDMEMBER s 3"), "a");
    assert!(node.run_flattened("SRANDMEMBER s -9223372036854775808").starts_with("-ERR value is out of range"));
}

#[test]
fn scan_returns_every_member_once() {
    let mut node = Harness::without_ttl_jitter();
    for member in 0..300 {
        node.run_flattened(&format!("SADD s m{member}"));
    }

    let mut met = Vec::new();
    let mut cursor = "0".to_owned();
    loop {
        let page = node.run_flattened(&format!("SSCAN s {cursor} COUNT 7 MATCH m*"));
        let mut words = page.split(' ').map(str::to_owned);
        cursor = words.next().unwrap_or_default();
        met.extend(words);
        if cursor == "0" {
            break;
        }
    }

    assert_eq!(met.len(), 300);
    met.sort_unstable();
    met.dedup();
    assert_eq!(met.len(), 300);
}

#[test]
fn each_repetition_of_a_source_key_takes_part_in_the_result() {
    let mut node = Harness::without_ttl_jitter();
    node.run("SADD a x y");
    node.run("SADD b y z");
    let keys = ["a b"; 20].join(" ");
    for (command, len) in [("SUNIONSTORE", ":3|"), ("SINTERSTORE", ":1|"), ("SDIFFSTORE", ":0|")] {
        assert_eq!(node.run(&format!("{command} r {keys}")), len, "{command}");
    }
    node.run(&format!("ZUNIONSTORE r 42 {keys} none b"));
    assert_eq!(node.run("ZMSCORE r x y z"), "*3|$2|20|$2|41|$2|21|");
}
