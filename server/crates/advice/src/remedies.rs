//! The warning of an avalanche, the command that prevents the next one, and the one that softens this one.
//!
//! Each command is a rule for one prefix whose keys take part. `ttl-jitter` is never raised, because it also applies to
//! every long value, such as a session.

use rondache_common::shield::rules::{AUTO_LEASE_MS_MIN, Options};
use rondache_protocol::time::UnixTime;

use crate::{
    AdvisedCommand, Recommendation, ReportContext, Severity,
    forecast::{Avalanche, Cause, LOADS_PER_S_MIN},
    sentences::{format_count, recommendation},
    show_name,
};

/// A promised peak is this many times the expected one, for the errors of the sample and for chance.
const MARGIN: f64 = 1.35;
/// No lower peak is promised, because chance alone would exceed the margin.
const PROMISE_MIN: f64 = 300.0;
/// A remedy is offered only if the peak that it promises is at most this share of the expected one.
const REMAINING_SHARE_MAX: f64 = 2.0 / 3.0;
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

fn time_of_day(time: UnixTime) -> String {
    format!("{:02}:{:02}:{:02}", time.as_mins() / 60 % 24, time.as_mins() % 60, time.as_secs() % 60)
}

fn duration(seconds: u64) -> String {
    match seconds {
        ..300 => format!("{seconds} s"),
        300..18_000 => format!("{} min", seconds / 60),
        _ => format!("{} h", seconds / 3600),
    }
}

/// The prefixes, each in backticks.
fn names<'a>(causes: impl IntoIterator<Item = &'a Cause>) -> String {
    Vec::from_iter(causes.into_iter().map(|cause| format!("`{}`", show_name(&cause.prefix)))).join(", ")
}

fn protecting_options(prefix: &str, context: &ReportContext<'_>) -> Option<Options> {
    context.rules.protecting_rule(0, prefix.as_bytes()).map(|rule| rule.options)
}

fn set_rule(prefix: &str, options: Options, context: &ReportContext<'_>) -> AdvisedCommand {
    // Name the jitter also if it is the default.
    let others = (context.show_options)(&Options { jitter_percent: Options::default().jitter_percent, ..options });
    AdvisedCommand::call("SHIELD SET", prefix, &format!("{others} JITTER {}", options.jitter_percent))
}

/// Whether jitter for a prefix could end sessions, markers or counters early.
fn jitter_may_harm(prefix: &str, context: &ReportContext<'_>) -> bool {
    // Such as Django's `:1:`.
    let is_whole_cache = !prefix.contains(char::is_alphabetic);
    let stays_exempt = |other: &str| other.len() > prefix.len() && (context.jitter_percent)(other) == Some(0);
    is_whole_cache || context.sensitive_prefixes.iter().any(|other| other.starts_with(prefix) && !stays_exempt(other))
}

/// At least `percent`, because advice never lowers the jitter that keys have.
fn raised_jitter(prefix: &str, percent: u8, context: &ReportContext<'_>) -> u8 {
    percent.max((context.jitter_percent)(prefix).unwrap_or(context.ttl_jitter_percent))
}

/// The rate to which a remedy should spread an avalanche's loads.
fn wanted_loads_per_s(avalanche: &Avalanche) -> f64 {
    LOADS_PER_S_MIN.min(avalanche.loads_per_s as f64 / 2.0) / MARGIN
}

/// The peak to promise if a remedy leaves `loads_per_s` of an avalanche. `None`: that is no clear gain.
fn promised_peak(avalanche: &Avalanche, loads_per_s: f64) -> Option<f64> {
    let peak = (MARGIN * (loads_per_s + avalanche.other_loads_per_s)).max(PROMISE_MIN);
    (peak <= REMAINING_SHARE_MAX * avalanche.loads_per_s as f64).then_some(peak)
}

fn warning(avalanche: &Avalanche, context: &ReportContext<'_>) -> Recommendation {
    let Avalanche { prefix, causes, keys, from, until, loads_per_s, .. } = avalanche;
    let is_early = avalanche.can_load_early && protecting_options(prefix, context).is_some();
    let left = duration(from.ms_since(context.now) / 1000);

    let text = format!(
        "An avalanche is coming. About {} keys{} {} between {} and {} UTC, in {left}. Expect {} loads a second.",
        about(*keys as f64, f64::round),
        if causes.is_empty() { String::new() } else { format!(" of {}", names(causes)) },
        if is_early { "become due" } else { "expire" },
        time_of_day(*from),
        time_of_day(*until + 1000),
        about(*loads_per_s as f64, f64::round),
    );
    recommendation(Severity::Warn, text, None)
}

/// Jitter that clearly lowers the next avalanche.
struct Prevention<'a> {
    causes: Vec<&'a Cause>,
    percent: u8,
    peak: f64,
}

impl<'a> Prevention<'a> {
    fn plan(avalanche: &Avalanche, mut causes: Vec<&'a Cause>, context: &ReportContext<'_>) -> Option<Self> {
        causes.retain(|cause| cause.ttl_ms >= context.ttl_jitter_min_ms.max(1));
        let rate_under = |cause: &Cause, percent: u8| {
            let span_s = cause.ttl_ms as f64 / 1000.0 * f64::from(percent) / 100.0;
            cause.keys / span_s
        };

        let needed = causes.iter().map(|cause| rate_under(cause, 1)).sum::<f64>() / wanted_loads_per_s(avalanche);
        let percent = ((needed / 5.0).ceil() * 5.0).min(JITTER_PERCENT_MAX) as u8;

        let gain =
            |cause: &&Cause| cause.loads_per_s - rate_under(cause, raised_jitter(&cause.prefix, percent, context));
        let peak = promised_peak(avalanche, avalanche.loads_per_s as f64 - causes.iter().map(gain).sum::<f64>())?;
        Some(Self { causes, percent, peak })
    }

    /// A command for each family that lacks the jitter. The first one comes with the effect of all.
    fn recommendations(&self, context: &ReportContext<'_>) -> Vec<Recommendation> {
        let effect = format!(
            "jitter spreads their next TTLs, for fewer than {} loads a second. Scripts, NX and EXAT get no jitter, \
             and a table of the Rust client needs `ttl_of` instead",
            about(self.peak, f64::ceil)
        );

        let mut advice = Vec::new();
        for &cause in &self.causes {
            let jitter_percent = raised_jitter(&cause.prefix, self.percent, context);
            if (context.jitter_percent)(&cause.prefix) == Some(jitter_percent) {
                continue;
            }

            let condition = format!("if all keys of {} are cached values", names([cause]));
            let text = match self.causes.len() {
                _ if !advice.is_empty() => format!("And {condition}:"),
                1 => format!("To prevent the next one, {condition}: {jitter_percent} % of {effect}."),
                _ => format!("To prevent the next one, give each prefix a rule: {effect}. First, {condition}:"),
            };

            let only_jitter = Options { lease_ms: Some(0), ..Options::default() };
            let present = protecting_options(&cause.prefix, context).unwrap_or(only_jitter);
            let command = set_rule(&cause.prefix, Options { jitter_percent, ..present }, context);
            advice.push(recommendation(Severity::Ok, text, Some(command)));
        }

        if advice.is_empty() {
            advice.push(recommendation(Severity::Ok, format!("As it is set, {effect}."), None));
        }
        advice
    }
}

/// A rule under which clients load one family's keys early, one after the other.
fn softening(avalanche: &Avalanche, jitter_percent: u8, context: &ReportContext<'_>) -> Option<Recommendation> {
    let prefix = &avalanche.prefix;
    let rule = protecting_options(prefix, context);
    let has_exempt_keys = context.exempt_prefixes.iter().any(|exempt| exempt.starts_with(prefix.as_bytes()));
    if !avalanche.can_load_early || jitter_may_harm(prefix, context) || rule.is_none() && has_exempt_keys {
        return None;
    }

    let options = rule.unwrap_or_default();
    let keys = avalanche.keys as f64;
    let lease_s = f64::from(options.lease_ms.unwrap_or(AUTO_LEASE_MS_MIN)) / 1000.0;
    let left_s = avalanche.from.ms_since(context.now) as f64 / 1000.0;
    let early_s = (keys / wanted_loads_per_s(avalanche) + lease_s).ceil().min((EARLY_SHARE_MAX * left_s).floor());
    let early_ms = early_s as u32 * 1000;
    let is_new = options.loads_max == 0 || early_ms > options.early_ms;
    if !is_new || early_s <= lease_s {
        return None;
    }

    let peak = promised_peak(avalanche, keys / (early_s - lease_s))?;
    let loads_max = match options.loads_max {
        0 => (BURST_FACTOR * peak * LOAD_MS / 1000.0).ceil() as u32,
        present => present,
    };
    let text = format!(
        "To soften this one, send this before {}, if all these keys are cached values. One reader of each key then gets \
         nil in its last {early_s} s, and loads it: fewer than {} a second, if a load takes at most {:.0} ms.",
        time_of_day(avalanche.from - u64::from(early_ms)),
        about(peak, f64::ceil),
        f64::from(loads_max) * 1000.0 / peak / BURST_FACTOR,
    );

    let jitter_percent = raised_jitter(prefix, jitter_percent, context);
    let command = set_rule(prefix, Options { early_ms, loads_max, jitter_percent, ..options }, context);
    Some(recommendation(Severity::Ok, text, Some(command)))
}

/// Returns the warning, and the commands that clearly help. They keep the other options of the keys' rule, and the one
/// that softens includes the one that prevents.
pub(crate) fn advise(avalanche: &Avalanche, context: &ReportContext<'_>) -> Vec<Recommendation> {
    let (mixed, cached): (Vec<&Cause>, Vec<&Cause>) =
        avalanche.causes.iter().partition(|cause| jitter_may_harm(&cause.prefix, context));
    let prevention = Prevention::plan(avalanche, cached, context);

    let mut advice = vec![warning(avalanche, context)];
    advice.extend(prevention.iter().flat_map(|it| it.recommendations(context)));
    advice.extend(softening(avalanche, prevention.map_or(0, |it| it.percent), context));

    let limit = if !mixed.is_empty() {
        format!(
            "{} may also have sessions, markers or counters, which jitter would end early. Give the cached values a \
             prefix of their own, or exempt the others in ttl-jitter-keys. If all are cached values, name the prefix there.",
            names(mixed)
        )
    } else if avalanche.causes.is_empty() {
        "Jitter for these keys alone needs a prefix, and they have none that you may see.".to_owned()
    } else if advice.len() == 1 {
        "No rule would clearly lower this peak. Longer TTLs would leave more room for jitter.".to_owned()
    } else {
        return advice;
    };
    advice.push(recommendation(Severity::Ok, limit, None));
    advice
}
