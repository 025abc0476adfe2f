use super::AddOptions;
use crate::executor::harness::Harness;

#[test]
fn scores_are_doubles_and_come_in_pairs_in_resp3() {
    let mut harness = Harness::without_ttl_jitter().with_resp3();
    harness.run("ZADD z 1.5 a 2 b 3 c");
    assert_eq!(harness.run("ZSCORE z a"), ",1.5|");
    assert_eq!(harness.run("ZRANGE z 0 1 WITHSCORES"), "*2|*2|$1|a|,1.5|*2|$1|b|,2|");
    assert_eq!(harness.run("ZRANK z b WITHSCORE"), "*2|:1|,2|");
    assert_eq!(harness.run("ZUNION 1 z WITHSCORES").matches(",").count(), 3);
    assert_eq!(harness.run("ZPOPMIN z"), "*2|$1|a|,1.5|");
    assert_eq!(harness.run("ZPOPMIN z 1"), "*1|*2|$1|b|,2|");
    assert_eq!(harness.run("ZMPOP 1 z MAX"), "*2|$1|z|*1|*2|$1|c|,3|");
    assert_eq!(harness.run("ZMPOP 1 z MAX"), "_|");
    harness.run("ZADD z 4 d");
    assert_eq!(harness.run("BZPOPMAX z 1"), "*3|$1|z|$1|d|,4|");
}

#[test]
fn scans_reply_scores_as_strings_in_both_versions() {
    for mut harness in [Harness::without_ttl_jitter(), Harness::without_ttl_jitter().with_resp3()] {
        harness.run("ZADD z 1.5 a");
        assert_eq!(harness.run("ZSCAN z 0"), "*2|$1|0|*2|$1|a|$3|1.5|");
        assert_eq!(harness.run("ZSCAN z 0 NOSCORES"), "*2|$1|0|*1|$1|a|");
    }
}

#[test]
fn effects_contain_results() {
    let mut harness = Harness::without_ttl_jitter();
    harness.run("ZADD z 1 a 2 b 3 c");
    harness.run("ZINCRBY z 0.1 a");
    harness.run("ZADD z NX 9 a");
    harness.run("ZPOPMAX z");
    harness.run("ZMPOP 1 z MIN COUNT 5");
    harness.run("ZPOPMIN z");
    let expected = ["ZADD z 1 a 2 b 3 c", "ZADD z 1.1 a", "ZREM z c", "ZREM z a b"];
    assert_eq!(harness.take_effects(), expected);
}

#[test]
fn stored_result_records_effects_on_the_destination_only() {
    let mut harness = Harness::without_ttl_jitter();
    harness.run("ZADD source 1 a 2 b");
    harness.take_effects();
    harness.run("ZRANGESTORE destination source 0 0");
    assert_eq!(harness.take_effects(), ["DEL destination", "ZADD destination 1 a"]);
    harness.run("ZUNIONSTORE destination 1 none");
    assert_eq!(harness.take_effects(), ["DEL destination"]);
    harness.run("ZUNIONSTORE destination 1 none");
    assert_eq!(harness.take_effects(), [""; 0]);
}

#[test]
fn replica_has_the_same_sets_as_its_owner() {
    let seed = fastrand::u64(..);
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut owner = Harness::without_ttl_jitter().with_seed(seed);
    let mut copy = Harness::without_ttl_jitter().with_seed(seed.wrapping_add(1));

    for _ in 0..3000 {
        let key = rng.u8(..4);
        let other = rng.u8(..4);
        let member = rng.u8(..40);
        let score = f64::from(rng.i8(..)) / 3.0;
        let line = match rng.u8(..12) {
            0..3 => format!("ZADD k{key} {score} m{member}"),
            3 => format!("ZADD k{key} GT CH {score} m{member} {score} n{member}"),
            4 => format!("ZINCRBY k{key} {score} m{member}"),
            5 => format!("ZPOPMIN k{key} {}", member % 4),
            6 => format!("BZPOPMAX k{key} k{other} 0.001"),
            7 => format!("ZUNIONSTORE k{key} 2 k{key} k{other} WEIGHTS 0.3 0.7"),
            8 => format!("ZRANGESTORE k{key} k{other} 0 20"),
            9 => format!("ZREMRANGEBYRANK k{key} 0 {}", member % 8),
            10 => format!("ZREM k{key} m{member} n{member}"),
            _ => format!("ZDIFFSTORE k{key} 2 k{key} k{other}"),
        };

        owner.run(&line);
        owner.replicate_to(&mut copy);
    }

    for key in 0..4 {
        let line = format!("ZRANGE k{key} 0 -1 WITHSCORES");
        assert_eq!(owner.run(&line), copy.run(&line), "seed {seed}");
    }
}

#[test]
fn options_decide_which_scores_are_taken() {
    let admits = |options: AddOptions, current, score| options.allows_score_change(current, score);
    assert!(admits(AddOptions::NX, None, 1.0) && !admits(AddOptions::NX, Some(1.0), 2.0));
    assert!(!admits(AddOptions::XX, None, 1.0) && admits(AddOptions::XX, Some(1.0), 2.0));
    assert!(admits(AddOptions::GT, Some(1.0), 2.0) && !admits(AddOptions::GT, Some(1.0), 1.0));
    assert!(admits(AddOptions::LT, Some(1.0), 0.0) && !admits(AddOptions::LT, Some(1.0), 1.0));
    assert!(admits(AddOptions::GT, None, -1.0) && admits(AddOptions::LT, None, 1.0));
}

#[test]
fn range_of_ranks_ignores_a_limit_without_a_count() {
    let mut harness = Harness::without_ttl_jitter();
    harness.run("ZADD z 1 a 2 b 3 c");
    for line in ["ZRANGE z 0 -1", "ZREVRANGE z 0 1", "ZRANGESTORE d z 1 2"] {
        for offset in [-1, 1, 9] {
            assert_eq!(harness.run(&format!("{line} LIMIT {offset} -1")), harness.run(line), "{line} {offset}");
        }
    }
}

#[test]
fn sorted_set_is_deleted_only_with_its_last_member() {
    let mut harness = Harness::without_ttl_jitter();
    for line in ["ZREM z a", "ZREMRANGEBYRANK z 0 0", "ZREMRANGEBYSCORE z 1 1", "ZREMRANGEBYLEX z - [a"] {
        for (members, exists) in [("1 a", ":0|"), ("1 a 2 b", ":1|")] {
            harness.run(&format!("ZADD z {members}"));
            assert_eq!(harness.run(line), ":1|", "{line}");
            assert_eq!(harness.run("DEL z"), exists, "{line}");
        }
    }
}
