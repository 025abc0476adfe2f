//! The warning of an avalanche, the command that prevents the next one, and the one that softens this one.

use rondache_vocabulary::shield::rules::{AUTO_LEASE_MS_MIN, Options};

use crate::{
    AdvisedCommand, Recommendation, ReportContext, Severity,
    forecast::{Avalanche, LOADS_PER_S_MIN},
    sentences::{format_count, recommendation},
};

/// A promised peak is this many times the expected one, for the errors of the sample and for chance.
const MARGIN: f64 = 1.35;
/// No lower peak is promised, because chance alone would exceed the margin.
const PROMISE_MIN: f64 = 300.0;
/// More jitter would cause over a third more loads in all.
const JITTER_PERCENT_MAX: f64 = 50.0;
/// The share of the time before an avalanche that `EARLY` may take. The operator has the rest to send the command.
const EARLY_SHARE_MAX: f64 = 0.8;
/// The advised `LOADS` is enough for loads that take this long.
const LOAD_MS: f64 = 100.0;
/// Loads come in bursts, as from MGET. So `LOADS` must be this many times their average number.
const BURST_FACTOR: f64 = 2.0;

/// Formats an estimate with two significant digits, rounded by `round`.
fn about(number: f64, round: fn(f64) -> f64) -> String {
    let unit = 10_u64.pow((number as u64).max(10).ilog10() - 1);
    format_count(round(number / unit as f64) as u64 * unit)
}

fn time_of_day(unix_ms: u64) -> String {
    format!("{:02}:{:02}:{:02}", unix_ms / 3_600_000 % 24, unix_ms / 60_000 % 60, unix_ms / 1000 % 60)
}

fn duration(seconds: u64) -> String {
    match seconds {
        ..300 => format!("{seconds} s"),
        300..18_000 => format!("{} min", seconds / 60),
        _ => format!("{} h", seconds / 3600),
    }
}

fn warning(avalanche: &Avalanche, is_early: bool, now_ms: u64) -> Recommendation {
    let Avalanche { prefix, keys, from_ms, until_ms, loads_per_s, .. } = avalanche;
    let left = duration(from_ms.saturating_sub(now_ms) / 1000);
    let text = format!(
        "About {} keys{} {} between {} and {} UTC, in {left}. Expect {} loads a second.",
        about(*keys as f64, f64::round),
        if prefix.is_empty() { String::new() } else { format!(" of `{prefix}`") },
        if is_early { "become due" } else { "expire" },
        time_of_day(*from_ms),
        time_of_day(until_ms + 1000),
        about(*loads_per_s as f64, f64::round),
    );
    recommendation(Severity::Warn, text, None)
}

/// Returns the warning, and the commands that help. They keep the other options of the keys' rule, and each includes the
/// one before. `has_exempt_keys`: a rule for the prefix would also cover sessions or the like.
pub(crate) fn advise(avalanche: &Avalanche, has_exempt_keys: bool, context: &ReportContext<'_>) -> Vec<Recommendation> {
    let (prefix, keys, ttl_s) = (&avalanche.prefix, avalanche.keys as f64, avalanche.ttl_ms as f64 / 1000.0);
    let rule = context.rules.protecting_rule(0, prefix.as_bytes()).map(|rule| rule.options);
    let mut advice = vec![warning(avalanche, rule.is_some() && avalanche.can_load_early, context.now_ms)];
    let wanted_s = MARGIN * keys / LOADS_PER_S_MIN.min(avalanche.loads_per_s as f64 / 2.0);
    let peak_over = |span_s: f64| (MARGIN * (keys / span_s + avalanche.other_loads_per_s)).max(PROMISE_MIN);
    let helps = |span_s: f64| span_s > 0.0 && peak_over(span_s) < avalanche.loads_per_s as f64;
    let set_rule = |options: Options| {
        // Name the jitter also if it is the default.
        let others = (context.show_options)(&Options { jitter_percent: Options::default().jitter_percent, ..options });
        Some(AdvisedCommand::call("SHIELD SET", prefix, &format!("{others} JITTER {}", options.jitter_percent)))
    };

    let needed = ((20.0 * wanted_s / ttl_s).ceil() * 5.0).min(JITTER_PERCENT_MAX) as u8;
    let present = (context.jitter_percent)(prefix);
    let jitter_percent = needed.max(present.unwrap_or(context.ttl_jitter_percent));
    let span_s = ttl_s * f64::from(jitter_percent) / 100.0;
    let mut effect =
        format!("{jitter_percent} % of jitter spreads their next TTLs over {}", duration(span_s.round() as u64));
    if helps(span_s) {
        effect += &format!(", for fewer than {} loads a second", about(peak_over(span_s), f64::ceil));
    }
    effect += ". Scripts, NX and EXAT get no jitter";
    let (text, command) = if present == Some(jitter_percent) {
        (format!("As it is set, {effect}."), None)
    } else if prefix.is_empty() {
        let text = format!("To prevent the next one, if all your keys are cached values: {effect}.");
        (
            text,
            context.jitter_exceptions.as_ref().map(|exceptions| {
                let (keys, jitter) = (format!("all{exceptions}"), format!("ttl-jitter {jitter_percent}"));
                AdvisedCommand::call("CONFIG SET ttl-jitter-keys", &keys, &jitter)
            }),
        )
    } else {
        let options = rule.unwrap_or(Options { lease_ms: Some(0), ..Options::default() });
        let text = format!("To prevent the next one, if all keys of `{prefix}` are cached values: {effect}.");
        (text, set_rule(Options { jitter_percent, ..options }))
    };
    advice.push(recommendation(Severity::Ok, text, command));

    let options = rule.unwrap_or_default();
    let lease_s = f64::from(options.lease_ms.unwrap_or(AUTO_LEASE_MS_MIN)) / 1000.0;
    let left_s = avalanche.from_ms.saturating_sub(context.now_ms) as f64 / 1000.0;
    let early_s = (wanted_s + lease_s).ceil().min((EARLY_SHARE_MAX * left_s).floor());
    let (early_ms, peak) = (early_s as u32 * 1000, peak_over(early_s - lease_s));
    let is_new = options.loads_max == 0 || early_ms > options.early_ms;
    let is_harmless = rule.is_some() || !has_exempt_keys && prefix.contains(char::is_alphabetic);
    if avalanche.can_load_early && is_harmless && !prefix.is_empty() && is_new && helps(early_s - lease_s) {
        let loads_max = if options.loads_max > 0 {
            options.loads_max
        } else {
            (BURST_FACTOR * peak * LOAD_MS / 1000.0).ceil() as u32
        };
        let text = format!(
            "To soften this one, too, send this before {}. One reader of each key then gets nil in its last \
             {early_s} s, and loads it: fewer \
             than {} a second, if a load takes at most {:.0} ms.",
            time_of_day(avalanche.from_ms - u64::from(early_ms)),
            about(peak, f64::ceil),
            f64::from(loads_max) * 1000.0 / peak / BURST_FACTOR,
        );
        advice.push(recommendation(
            Severity::Ok,
            text,
            set_rule(Options { early_ms, loads_max, jitter_percent, ..options }),
        ));
    }
    advice
}
