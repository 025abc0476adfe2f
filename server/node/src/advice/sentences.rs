//! Turns a prediction into sentences of advice for operators.

use super::{Advice, Family, Level, Scenario, Sentence, Size};

/// A change is worth its cost if it raises the hit ratio by at least this much.
const GAIN_MIN: f64 = 0.01;
/// This smaller gain is enough if the change also cuts the origin's load by the fraction `LOAD_CUT_MIN`.
const SMALL_GAIN_MIN: f64 = 0.002;
const LOAD_CUT_MIN: f64 = 0.2;
/// The observation time after which a cache counts as warm. Until then it may still be filling, so no advice suggests a
/// smaller cache or reports unread keys.
const WARM_UP_S: u64 = 15 * 60;
/// A young cache is reported as warming up if more than this fraction of its misses are for keys that were never
/// stored.
const FIRST_READS_SHARE_MIN: f64 = 0.3;
/// From this many stampedes on, the advice is a warning. Fewer are only mentioned.
const STAMPEDES_MIN: u64 = 3;
/// The advice mentions a key family if it accounts for this fraction of the misses or of the memory.
const SHARE_MIN: f64 = 0.15;
/// The largest number of families whose stampedes are named.
const STAMPEDES_NAMED_MAX: usize = 3;

/// Formats a number with thousands separators, such as `12,345`.
pub fn count(number: u64) -> String {
    match number / 1000 {
        0 => number.to_string(),
        thousands => format!("{},{:03}", count(thousands), number % 1000),
    }
}

/// Formats a fraction from 0 to 1 as a percentage, such as `91.4 %`.
pub fn percent(share: f64) -> String {
    format!("{:.1} %", share * 100.0)
}

/// Formats a number of bytes, such as `1.5 GiB`.
pub fn size(bytes: u64) -> String {
    let unit = (bytes.max(1).ilog2() as usize / 10).min(4);
    let number = bytes as f64 / 1024_f64.powi(unit as i32);
    format!("{number:.*} {}", usize::from(unit > 0 && number < 10.0), ["B", "KiB", "MiB", "GiB", "TiB"][unit])
}

pub(super) fn label(size: Size, nodes: usize) -> String {
    match size {
        Size::Quarter => "a quarter of the memory".to_owned(),
        Size::Half => "half the memory".to_owned(),
        Size::Now => "now".to_owned(),
        Size::Double => "twice the memory".to_owned(),
        Size::Unlimited => "without a limit".to_owned(),
        _ if nodes == 1 => "1 node".to_owned(),
        Size::OneFewer | Size::OneMore | Size::TwoMore => format!("{nodes} nodes"),
    }
}

fn sentence(level: Level, text: String, command: Option<String>) -> Sentence {
    Sentence { level, text, command }
}

/// Returns all advice, starting with the advice on the cluster's size. `bytes` is the total of all key families.
pub(super) fn all(advice: &Advice, bytes: u64, seed: &str) -> Vec<Sentence> {
    let mut all = advice.at(Size::Now).map_or_else(Vec::new, |now| on_size(advice, now, seed));
    let mut stampeded: Vec<&Family> = advice.families.iter().filter(|it| it.stampedes > 0 && !it.is_shielded).collect();
    stampeded.sort_by_key(|family| std::cmp::Reverse(family.stampedes));
    all.extend(stampeded.into_iter().filter_map(on_stampedes).take(STAMPEDES_NAMED_MAX));
    if advice.lacking.is_none() {
        let large = advice.families.iter().filter(|family| family.bytes as f64 > SHARE_MIN * bytes as f64);
        all.extend(large.filter_map(|family| on_waste(advice, family)));
    }
    all
}

fn is_gain(from: &Scenario, to: &Scenario) -> bool {
    let gain = to.hit_ratio - from.hit_ratio;
    gain >= GAIN_MIN || gain >= SMALL_GAIN_MIN && gain >= LOAD_CUT_MIN * (1.0 - from.hit_ratio)
}

fn on_size(advice: &Advice, now: &Scenario, seed: &str) -> Vec<Sentence> {
    let gaining = |size| advice.at(size).filter(|other| is_gain(now, other));
    let effect = |other: &Scenario| {
        let (hits, loads) =
            ([now, other].map(|it| percent(it.hit_ratio)), [now, other].map(|it| count(it.loads_per_s.round() as u64)));
        format!(
            "would raise hits from {} to {}, and lower the origin's loads from {} to {} a second",
            hits[0], hits[1], loads[0], loads[1]
        )
    };
    let limit = |size: Size| {
        let mebibytes = advice.memory_bytes as f64 * size.memory() / advice.nodes.max(1) as f64 / f64::from(1 << 20);
        Some(format!("CONFIG SET maxmemory {}mb", mebibytes.ceil()))
    };
    let (mut all, join) = (Vec::new(), Some(format!("rondache --join {seed}")));
    if let Some(other) = gaining(Size::OneMore) {
        all.push(sentence(Level::Warn, format!("{} node {}.", nth(advice.nodes + 1), effect(other)), join));
    } else if let Some(other) = gaining(Size::TwoMore) {
        let why = if advice.nodes <= advice.replicas { " The first of them would only hold replicas." } else { "" };
        all.push(sentence(Level::Warn, format!("Two more nodes {}.{why}", effect(other)), join));
    }
    if let Some(other) = gaining(Size::Double) {
        let place = if advice.nodes > 1 { " on each node" } else { "" };
        all.push(sentence(Level::Warn, format!("Twice the memory{place} {}.", effect(other)), limit(Size::Double)));
    } else if let Some(other) = gaining(Size::Unlimited).filter(|_| all.is_empty()) {
        let text = format!("Twice the memory would hardly help. Only a much larger cache {}.", effect(other));
        all.push(sentence(Level::Ok, text, None));
    } else if all.is_empty() {
        all.push(sentence(Level::Ok, why_not_more(advice, now), None));
    }
    if advice.window_s < WARM_UP_S && advice.causes.never_stored > FIRST_READS_SHARE_MIN {
        let share = advice.causes.never_stored * 100.0;
        let text = format!(
            "{share:.0} % of the misses were first reads. If the cache is still warming up, all these hit ratios will rise."
        );
        all.push(sentence(Level::Ok, text, None));
    }
    // The sample may miss a few large keys that fill the cache. So advise shrinking only if all data would still fit,
    // or if the cache already evicts among all keys.
    let is_safe = advice.used_bytes < advice.memory_bytes / 5 * 2 || advice.evicts_all && advice.evicted_keys > 0;
    let harmless =
        |size| advice.at(size).filter(|other| is_safe && advice.window_s >= WARM_UP_S && !is_gain(other, now));
    if let Some(other) = harmless(Size::Half).filter(|_| advice.is_limited) {
        let text =
            format!("Half the memory would still give {} hits, if all keys may be evicted.", percent(other.hit_ratio));
        all.push(sentence(Level::Ok, text, limit(Size::Half)));
    } else if let Some(other) = harmless(Size::OneFewer).filter(|_| advice.nodes > (advice.replicas + 1).max(3)) {
        let text =
            format!("One node fewer would still give {} hits, if all keys may be evicted.", percent(other.hit_ratio));
        all.push(sentence(Level::Ok, text, Some(format!("rondache leave --node {seed}"))));
    }
    all
}

fn why_not_more(advice: &Advice, now: &Scenario) -> String {
    let start = match advice.at(Size::Half) {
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
    match reasons.max_by(|a, b| a.0.total_cmp(&b.0)).filter(|(share, ..)| *share >= SHARE_MIN) {
        Some((share, cause, family)) => {
            format!("{start}: {:.0} % of the misses are {cause} {}.", share * 100.0, named(family))
        }
        None => format!("{start}."),
    }
}

/// Suggests a shield rule for a key family with stampedes. Skips names that suggest sessions, locks or queues, because
/// a rule harms keys that are not cached values.
fn on_stampedes(family: &Family) -> Option<Sentence> {
    const NO_CACHE: [&str; 7] = ["sess", "lock", "mutex", "limit", "throttl", "token", "queue"];
    let (prefix, name) = (family.name.strip_suffix('*')?, family.name.to_lowercase());
    if !name.contains(char::is_alphabetic) || NO_CACHE.iter().any(|word| name.contains(word)) {
        return None;
    }
    let (count, plural) = (count(family.stampedes), if family.stampedes == 1 { "" } else { "s" });
    let text = format!(
        "{} had {count} stampede{plural}: one key was loaded several times at once. A rule lets one client load it. Use it \
         only if these keys are cached values, and none is a session, a lock or a counter.",
        named(family)
    );
    let level = if family.stampedes < STAMPEDES_MIN { Level::Ok } else { Level::Warn };
    Some(sentence(level, text, Some(format!("SHIELD SET {}", quoted(prefix)))))
}

fn on_waste(advice: &Advice, family: &Family) -> Option<Sentence> {
    let share = |keys: u64| keys as f64 / family.keys.max(1) as f64;
    let start = format!("{} takes {}", named(family), size(family.bytes));
    let (unread, lasting) = (share(family.keys_never_read), share(family.keys_without_ttl));
    if advice.window_s >= WARM_UP_S && unread > 0.8 && family.hits < family.keys {
        let text = format!(
            "{start}, and {:.0} % of these keys were never read. A short TTL would free memory.",
            unread * 100.0
        );
        return Some(sentence(Level::Ok, text, None));
    }
    (!advice.is_limited && lasting > 0.5).then(|| {
        let text = format!(
            "{start}, and {:.0} % of these keys have no TTL. Without a limit they stay for ever.",
            lasting * 100.0
        );
        let mebibytes = (2 * advice.used_bytes / advice.nodes.max(1) as u64).div_ceil(1 << 20).next_power_of_two();
        sentence(Level::Warn, text, Some(format!("CONFIG SET maxmemory {}mb", mebibytes.max(256))))
    })
}

fn named(family: &Family) -> String {
    if family.name == "*" { "`*` (keys without a family)".to_owned() } else { format!("`{}`", family.name) }
}

fn nth(number: usize) -> String {
    const WORDS: [&str; 9] = ["second", "third", "fourth", "fifth", "sixth", "seventh", "eighth", "ninth", "tenth"];
    number.checked_sub(2).and_then(|at| WORDS.get(at)).map_or("One more".to_owned(), |word| format!("A {word}"))
}

/// Quotes an argument for redis-cli. Key names are untrusted, so every character that is special to a shell is escaped.
fn quoted(text: &str) -> String {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b":_-./=@".contains(byte);
    if text.as_bytes().iter().all(is_plain) {
        return text.to_owned();
    }
    let escape = |byte: u8| if is_plain(&byte) { char::from(byte).to_string() } else { format!("\\x{byte:02x}") };
    format!("\"{}\"", String::from_iter(text.bytes().map(escape)))
}
