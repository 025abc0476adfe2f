use super::*;

const THREE_NODES: ClusterShape = ClusterShape { nodes: 3, replicas: 1 };

/// A full node with 100,000 reads in 100 s.
fn full_node_observation(misses: u64, simulated: [u64; SIMULATED_SIZES]) -> NodeObservation {
    NodeObservation {
        window_ms: 100_000,
        hits: 100_000 - misses,
        misses,
        evicted: 1,
        simulated: SimulatedMisses { misses: simulated, keys: 500, weight: 8 },
        used_bytes: 100 << 20,
        limit_bytes: 100 << 20,
        evicts: true,
        evicts_all: true,
    }
}

fn advice_for(shape: ClusterShape, member: NodeObservation, families: &[sample::Family]) -> Advice {
    let mut advice = Advice::predict(shape, &vec![member; shape.nodes]);
    let reader = ReportContext {
        may_see: &|name| name != "secret:*",
        rules: &Rules::new([(b"safe:"[..].into(), Options::default())], &Rules::default()),
        show_options: |_| String::new(),
        jitter_percent: &|_| None,
        ttl_jitter_min_ms: 10_000,
        sensitive_prefixes: Vec::new(),
        ttl_jitter_percent: 10,
        exempt_prefixes: Vec::new(),
        now: UnixTime::ZERO,
        join_flags: vec!["--join".into(), "a:1".into()],
        join_hint: "",
    };
    advice.add_families_and_advice(families.iter(), &reader);
    advice
}

fn advice_lines(advice: &Advice) -> Vec<String> {
    let line = |it: &Recommendation| it.command.as_ref().map(|command| command.line(&[])).unwrap_or_default();
    advice.advice.iter().map(|it| format!("{} [{}]", it.text, line(it))).collect()
}

const MISSES_FALLING_WITH_SIZE: [u64; SIMULATED_SIZES] = [30_000, 20_000, 15_000, 10_000, 6000, 5000, 4000, 2000];

#[test]
fn change_of_the_sample_is_applied_to_the_real_misses() {
    assert_eq!(
        advice_lines(&advice_for(THREE_NODES, full_node_observation(9000, MISSES_FALLING_WITH_SIZE), &[])),
        [
            "A fourth node would raise hits from 91.0 % to 94.6 %, and lower the origin's loads from 270 to 162 a second. \
             [rondache --join a:1]",
            "Twice the memory on each node would raise hits from 91.0 % to 96.4 %, and lower the origin's loads from 270 to 108 \
             a second. [rondache call --all CONFIG SET maxmemory 200mb]",
        ]
    );
}

#[test]
fn second_node_adds_only_replicas() {
    let advice =
        advice_for(ClusterShape { nodes: 1, replicas: 1 }, full_node_observation(9000, MISSES_FALLING_WITH_SIZE), &[]);
    assert_eq!(
        advice.scenario_for(ScenarioSize::OneMore).map(|it| (it.capacity, it.hit_ratio)),
        Some((Some(1.0), 0.91))
    );
    assert!(
        advice.scenario_for(ScenarioSize::OneFewer).is_none()
            && advice_lines(&advice)[0].starts_with("Two more nodes would")
    );
}

#[test]
fn hot_key_that_is_always_missing_promises_no_gain() {
    let advice = advice_for(THREE_NODES, full_node_observation(60_000, MISSES_FALLING_WITH_SIZE), &[]);
    assert!(advice.scenario_for(ScenarioSize::Unlimited).is_some_and(|it| it.hit_ratio < 0.51), "{advice:?}");
}

#[test]
fn larger_cache_never_looks_worse() {
    let advice = advice_for(
        THREE_NODES,
        full_node_observation(10_000, [9000, 12_000, 9900, 10_000, 9000, 9500, 10_100, 8000]),
        &[],
    );
    assert!(
        advice.scenarios.is_sorted_by(|a, b| a.hit_ratio <= b.hit_ratio) && advice.scenarios.len() == SIMULATED_SIZES
    );
}

#[test]
fn few_reads_give_no_prediction() {
    let advice = advice_for(
        THREE_NODES,
        NodeObservation { hits: 1000, ..full_node_observation(0, MISSES_FALLING_WITH_SIZE) },
        &[],
    );
    assert_eq!(
        advice.lacking.as_deref(),
        Some("Not enough data yet: 3,000 of 10,000 reads since the size last changed.")
    );
    assert!(advice.scenarios.is_empty() && advice.advice.is_empty());
}

#[test]
fn families_are_named_only_to_those_who_may_see_them() {
    let family = |prefix: &str, misses, stampedes| sample::Family {
        prefix: prefix.to_owned(),
        misses,
        causes: [0, 1, 0, 0],
        stampedes,
        ..sample::Family::default()
    };
    let families = [
        family("page:", 80, 0),
        family("user:", 10, 14),
        family("secret:", 10, 99),
        family("safe:", 0, 9),
        family("$(x):", 0, 1),
    ];

    let advice = advice_for(THREE_NODES, full_node_observation(9000, [9000; SIMULATED_SIZES]), &families);
    let lines = advice_lines(&advice);

    assert_eq!(lines[0], "More memory will not help: 80 % of the misses are expiries of `page:*`. []");
    assert!(
        lines[1].starts_with("`user:*` had 14 stampedes") && lines[1].ends_with("[rondache call SHIELD SET user:]"),
        "{lines:?}"
    );
    assert!(
        lines[2].ends_with(r#"[rondache --escaped call SHIELD SET "\x24\x28x\x29:"]"#) && lines.len() == 3,
        "{lines:?}"
    );
    assert!(advice.hidden_families == 1 && !serde_json::to_string(&advice).unwrap().contains("secret"));
}

#[test]
fn sample_that_does_not_behave_as_the_cache_gives_no_prediction() {
    let advice = advice_for(THREE_NODES, full_node_observation(60_000, [100_000; SIMULATED_SIZES]), &[]);
    assert!(advice.lacking.is_some() && advice.advice.is_empty(), "{advice:?}");
}

#[test]
fn smaller_cache_is_advised_only_if_it_can_evict_what_does_not_fit() {
    let settled = NodeObservation { window_ms: 1_000_000, ..full_node_observation(9000, [9000; SIMULATED_SIZES]) };
    let advises_half = |member| {
        advice_lines(&advice_for(THREE_NODES, member, &[])).iter().any(|line| line.starts_with("Half the memory"))
    };
    assert!(advises_half(settled) && !advises_half(NodeObservation { evicts_all: false, ..settled }));
    assert!(!advises_half(NodeObservation { evicted: 0, used_bytes: 70 << 20, ..settled }));
}

#[test]
fn shield_is_not_advised_for_sessions_locks_or_a_whole_cache() {
    for prefix in ["PHPREDIS_SESSION:", "lock:", "ratelimit:", ":1:", ""] {
        let family = sample::Family { prefix: prefix.to_owned(), stampedes: 9, ..sample::Family::default() };
        assert!(
            !advice_lines(&advice_for(THREE_NODES, full_node_observation(9000, MISSES_FALLING_WITH_SIZE), &[family]))
                .concat()
                .contains("SHIELD"),
            "{prefix}"
        );
    }
}
