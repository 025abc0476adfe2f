//! Turns a prediction into sentences of advice for operators.

use rondache_common::shield::rules::Options;

use super::{
    Advice, AdvisedCommand, KeyFamilyStats, Recommendation, ReportContext, Scenario, ScenarioSize, Severity, show_name,
};

/// A change is worth its cost if it raises the hit ratio by at least this much.
const HIT_RATIO_GAIN_MIN: f64 = 0.01;
/// A hit ratio gain this small still justifies a change that cuts the origin's load by `ORIGIN_LOAD_CUT_MIN`.
const SMALL_HIT_RATIO_GAIN_MIN: f64 = 0.002;
const ORIGIN_LOAD_CUT_MIN: f64 = 0.2;
/// The observation time after which a cache counts as warm. Until then it may still be filling, so no advice suggests a
/// smaller cache or reports unread keys.
const WARM_UP_S: u64 = 15 * 60;
/// A young cache is reported as warming up if more than this fraction of its misses are for keys that were never
/// stored.
const WARM_UP_MISS_SHARE_MIN: f64 = 0.3;
/// From this many stampedes on, the advice is a warning. Fewer are only mentioned.
const STAMPEDE_WARNING_THRESHOLD: u64 = 3;
/// The advice mentions a key family if it accounts for this fraction of the misses or of the memory.
const NOTABLE_FAMILY_SHARE_MIN: f64 = 0.15;
/// The most key families (keys with a common prefix) that get advice about stampedes.
const STAMPEDE_ADVICE_COUNT_MAX: usize = 3;

/// Formats a number with thousands separators, such as `12,345`.
pub fn format_count(number: u64) -> String {
    match number / 1000 {
        0 => number.to_string(),
        thousands => format!("{},{:03}", format_count(thousands), number % 1000),
    }
}

/// Formats a fraction from 0 to 1 as a percentage, such as `91.4 %`.
pub fn format_percent(share: f64) -> String {
    format!("{:.1} %", share * 100.0)
}

/// Formats a number of bytes, such as `1.5 GiB`.
pub fn format_bytes(bytes: u64) -> String {
    let unit = (bytes.max(1).ilog2() as usize / 10).min(4);
    let number = bytes as f64 / 1024_f64.powi(unit as i32);
    format!("{number:.*} {}", usize::from(unit > 0 && number < 10.0), ["B", "KiB", "MiB", "GiB", "TiB"][unit])
}

pub(super) fn scenario_label(size: ScenarioSize, nodes: usize) -> String {
    match size {
        ScenarioSize::Quarter => "a quarter of the memory".to_owned(),
        ScenarioSize::Half => "half the memory".to_owned(),
        ScenarioSize::Now => "now".to_owned(),
        ScenarioSize::Double => "twice the memory".to_owned(),
        ScenarioSize::Unlimited => "without a limit".to_owned(),
        _ if nodes == 1 => "1 node".to_owned(),
        ScenarioSize::OneFewer | ScenarioSize::OneMore | ScenarioSize::TwoMore => format!("{nodes} nodes"),
    }
}

pub(super) fn recommendation(level: Severity, text: String, command: Option<AdvisedCommand>) -> Recommendation {
    Recommendation { level, text, command }
}

/// Returns all advice, starting with the advice on the cluster's size. `bytes` is the total of all key families.
pub(super) fn all_recommendations(advice: &Advice, bytes: u64, reader: &ReportContext<'_>) -> Vec<Recommendation> {
    let mut all =
        advice.scenario_for(ScenarioSize::Now).map_or_else(Vec::new, |now| cluster_size_advice(advice, now, reader));
    let mut stampeded: Vec<&KeyFamilyStats> =
        advice.families.iter().filter(|it| it.stampedes > 0 && !it.is_shielded).collect();
    stampeded.sort_by_key(|family| std::cmp::Reverse(family.stampedes));
    all.extend(stampeded.into_iter().filter_map(|it| stampede_advice(it, reader)).take(STAMPEDE_ADVICE_COUNT_MAX));
    if advice.lacking.is_none() {
        let large =
            advice.families.iter().filter(|family| family.bytes as f64 > NOTABLE_FAMILY_SHARE_MIN * bytes as f64);
        all.extend(large.filter_map(|family| wasted_memory_advice(advice, family)));
    }
    all
}

fn is_worthwhile_gain(from: &Scenario, to: &Scenario) -> bool {
    let gain = to.hit_ratio - from.hit_ratio;
    gain >= HIT_RATIO_GAIN_MIN
        || gain >= SMALL_HIT_RATIO_GAIN_MIN && gain >= ORIGIN_LOAD_CUT_MIN * (1.0 - from.hit_ratio)
}

fn cluster_size_advice(advice: &Advice, now: &Scenario, reader: &ReportContext<'_>) -> Vec<Recommendation> {
    let gaining = |size| advice.scenario_for(size).filter(|other| is_worthwhile_gain(now, other));
    let effect = |other: &Scenario| {
        let hits = [now, other].map(|it| format_percent(it.hit_ratio));
        let loads = [now, other].map(|it| format_count(it.loads_per_s.round() as u64));
        format!(
            "would raise hits from {} to {}, and lower the origin's loads from {} to {} a second",
            hits[0], hits[1], loads[0], loads[1]
        )
    };
    let limit = |size: ScenarioSize| {
        let mebibytes =
            advice.memory_bytes as f64 * size.memory_factor() / advice.nodes.max(1) as f64 / f64::from(1 << 20);
        Some(AdvisedCommand::set_maxmemory(mebibytes.ceil() as u64))
    };

    let mut all = Vec::new();
    let join = Some(AdvisedCommand::Join(reader.join_flags.clone()));
    let hint = reader.join_hint;
    if let Some(other) = gaining(ScenarioSize::OneMore) {
        all.push(recommendation(
            Severity::Warn,
            format!("{} node {}.{hint}", ordinal_phrase(advice.nodes + 1), effect(other)),
            join,
        ));
    } else if let Some(other) = gaining(ScenarioSize::TwoMore) {
        let why = if advice.nodes <= advice.replicas { ", which would only hold replicas" } else { "" };
        let text = format!("Two more nodes {}. The command starts the first{why}.{hint}", effect(other));
        all.push(recommendation(Severity::Warn, text, join));
    }

    if let Some(other) = gaining(ScenarioSize::Double) {
        let place = if advice.nodes > 1 { " on each node" } else { "" };
        all.push(recommendation(
            Severity::Warn,
            format!("Twice the memory{place} {}.", effect(other)),
            limit(ScenarioSize::Double),
        ));
    } else if let Some(other) = gaining(ScenarioSize::Unlimited).filter(|_| all.is_empty()) {
        let text = format!("Twice the memory would hardly help. Only a much larger cache {}.", effect(other));
        all.push(recommendation(Severity::Ok, text, None));
    } else if all.is_empty() {
        all.push(recommendation(Severity::Ok, why_more_memory_will_not_help(advice, now), None));
    }

    if advice.window_s < WARM_UP_S && advice.causes.never_stored > WARM_UP_MISS_SHARE_MIN {
        let share = advice.causes.never_stored * 100.0;
        let text = format!(
            "{share:.0} % of the misses were first reads. If the cache is still warming up, all these hit ratios will rise."
        );
        all.push(recommendation(Severity::Ok, text, None));
    }

    // A few large keys may fill the cache without being in the sample, so the prediction can be wrong. Advise shrinking
    // only if all data would still fit, or if the cache already evicts and may evict any key.
    let is_safe = advice.used_bytes < advice.memory_bytes / 5 * 2 || advice.evicts_all && advice.evicted_keys > 0;
    let harmless = |size| {
        advice
            .scenario_for(size)
            .filter(|other| is_safe && advice.window_s >= WARM_UP_S && !is_worthwhile_gain(other, now))
    };
    if let Some(other) = harmless(ScenarioSize::Half).filter(|_| advice.is_limited) {
        let text = format!(
            "Half the memory would still give {} hits, if all keys may be evicted.",
            format_percent(other.hit_ratio)
        );
        all.push(recommendation(Severity::Ok, text, limit(ScenarioSize::Half)));
    } else if let Some(other) = harmless(ScenarioSize::OneFewer).filter(|_| advice.nodes > (advice.replicas + 1).max(3))
    {
        let text = format!(
            "One node fewer would still give {} hits, if all keys may be evicted.",
            format_percent(other.hit_ratio)
        );
        all.push(recommendation(Severity::Ok, text, Some(AdvisedCommand::Leave)));
    }

    all
}

fn why_more_memory_will_not_help(advice: &Advice, now: &Scenario) -> String {
    let start = match advice.scenario_for(ScenarioSize::Half) {
        _ if !advice.is_limited => "The memory has no limit, so no miss is due to its size",
        None => "Other sizes are not predicted, because maxmemory-policy evicts nothing",
        _ if advice.evicted_keys == 0 => "More memory will not help so far, because no key was evicted",
        _ => "More memory will not help",
    };

    let misses = (1.0 - now.hit_ratio) * advice.reads as f64;
    let reasons = advice.families.iter().flat_map(|family| {
        let causes = family.causes;
        [
            ("expiries of", causes.expired),
            ("deletions of", causes.deleted),
            ("reads of new or absent", causes.never_stored),
        ]
        .map(|(cause, share)| (share * family.misses as f64 / misses.max(1.0), cause, family))
    });

    match reasons.max_by(|a, b| a.0.total_cmp(&b.0)).filter(|(share, ..)| *share >= NOTABLE_FAMILY_SHARE_MIN) {
        Some((share, cause, family)) => {
            format!("{start}: {:.0} % of the misses are {cause} {}.", share * 100.0, family_display_name(family))
        }
        None => format!("{start}."),
    }
}

/// Whether a key or a prefix suggests sessions, locks, markers or queues, which a rule or jitter would harm.
pub fn suggests_other_than_cached_values(name: &[u8]) -> bool {
    const NAME_LEN_MAX: usize = 128;
    const WORDS: [&str; 11] =
        ["sess", "sid:", "lock", "mutex", "limit", "throttl", "token", "queue", "revoked", "blacklist", "denylist"];
    // A cached page has its query in its key, such as `?limit=10`.
    let name = name[..name.len().min(NAME_LEN_MAX)].split(|byte| *byte == b'?').next().unwrap_or_default();
    let name = String::from_utf8_lossy(name).to_ascii_lowercase().replace("block:", "");
    WORDS.iter().any(|word| name.contains(word))
}

/// Suggests a shield rule for a key family with stampedes. It keeps the jitter and the other options that the keys have.
fn stampede_advice(family: &KeyFamilyStats, reader: &ReportContext<'_>) -> Option<Recommendation> {
    let prefix = family.name.strip_suffix('*')?;
    if !prefix.contains(char::is_alphabetic) || suggests_other_than_cached_values(prefix.as_bytes()) {
        return None;
    }
    let count = format_count(family.stampedes);
    let plural = if family.stampedes == 1 { "" } else { "s" };
    let gain = if family.keys_without_ttl > family.keys / 2 {
        "Most of these keys have no TTL, so a rule can only let clients wait for the load of a missing key."
    } else {
        "A rule lets one client reload a key before it expires, and lets clients wait for the load of a missing key."
    };
    let text = format!(
        "{} had {count} stampede{plural}: one key was loaded several times at once. {gain} Callers on a multiplexed \
         connection (Spring's Lettuce, ioredis, rueidis) cannot wait, and need a recipe with FETCH and FILL: see \
         docs/spring.md or docs/shield.md. Use a rule only if these keys are cached values, and none is a session, a \
         lock or a counter.",
        family_display_name(family)
    );
    let level = if family.stampedes < STAMPEDE_WARNING_THRESHOLD { Severity::Ok } else { Severity::Warn };
    let present = reader.rules.applying_rule(0, prefix.as_bytes()).map(|rule| rule.options).unwrap_or_default();
    let jitter_percent = (reader.jitter_percent)(prefix).unwrap_or(reader.ttl_jitter_percent);
    let options = (reader.show_options)(&Options { lease_ms: None, jitter_percent, ..present });

    if let Some(covered) = sessions_below(prefix, reader) {
        let name = if (reader.may_see)(&format!("{covered}*")) { show_name(covered) } else { "…".to_owned() };
        let obstacle = if covered == prefix {
            "Some of them look like sessions or markers, so first give the cached values a prefix of their own."
                .to_owned()
        } else {
            format!("It would also cover `{name}`, so first give that prefix a rule with LEASE 0 JITTER 0.")
        };
        let text = format!(
            "{text} {obstacle} Integers and flags count as markers, unless ttl-jitter-keys names their prefix."
        );
        return Some(recommendation(level, text, None));
    }
    Some(recommendation(level, text, Some(AdvisedCommand::call("SHIELD SET", prefix, &options))))
}

/// A family with sessions, markers or counters that a rule for `prefix` would cover. The family of `prefix` itself
/// counts only if it is mixed: if it has nothing but integers, then these are what the stampedes have loaded.
fn sessions_below<'a>(prefix: &str, reader: &ReportContext<'a>) -> Option<&'a str> {
    let is_set_apart = |family: &[u8]| {
        let rule_len = reader.rules.matching_rule(family).map(|rule| rule.prefix.len());
        rule_len.max(reader.rules.keep.prefix_len(0, family)) > Some(prefix.len())
    };

    let below =
        reader.sensitive_prefixes.iter().copied().filter(|family| family.starts_with(prefix) && *family != prefix);
    below.map(|family| family.trim_end_matches('*')).find(|family| !is_set_apart(family.as_bytes()))
}

fn wasted_memory_advice(advice: &Advice, family: &KeyFamilyStats) -> Option<Recommendation> {
    let share = |keys: u64| keys as f64 / family.keys.max(1) as f64;
    let start = format!("{} takes {}", family_display_name(family), format_bytes(family.bytes));
    let unread = share(family.keys_never_read);
    let lasting = share(family.keys_without_ttl);

    if advice.window_s >= WARM_UP_S && unread > 0.8 && family.hits < family.keys {
        let text = format!(
            "{start}, and {:.0} % of these keys were never read. A short TTL would free memory.",
            unread * 100.0
        );
        return Some(recommendation(Severity::Ok, text, None));
    }

    (!advice.is_limited && lasting > 0.5).then(|| {
        let text = format!(
            "{start}, and {:.0} % of these keys have no TTL. Without a limit they stay for ever.",
            lasting * 100.0
        );
        let mebibytes = (2 * advice.used_bytes / advice.nodes.max(1) as u64).div_ceil(1 << 20).next_power_of_two();
        recommendation(Severity::Warn, text, Some(AdvisedCommand::set_maxmemory(mebibytes.max(256))))
    })
}

fn family_display_name(family: &KeyFamilyStats) -> String {
    if family.name == "*" { "`*` (keys without a family)".to_owned() } else { format!("`{}`", show_name(&family.name)) }
}

fn ordinal_phrase(number: usize) -> String {
    const ORDINALS: [&str; 9] = ["second", "third", "fourth", "fifth", "sixth", "seventh", "eighth", "ninth", "tenth"];
    number.checked_sub(2).and_then(|at| ORDINALS.get(at)).map_or("One more".to_owned(), |word| format!("A {word}"))
}
