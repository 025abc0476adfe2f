//! Parameters of logs and metrics.

use super::{Parameter, ValueFormat, texts};
use crate::settings::{LOG_LEVELS, LogFormat};

pub(super) const PARAMETERS: &[Parameter] = &[
    Parameter::number(
        "log-format",
        ValueFormat::Choice(&["text", "json"]),
        |s| i64::from(s.log_format == LogFormat::Json),
        |s, index| s.log_format = if index == 1 { LogFormat::Json } else { LogFormat::Text },
        "The format of log lines: text for people, or one JSON object per line.",
    )
    .startup_only(),
    Parameter::number(
        "loglevel",
        ValueFormat::Choice(&LOG_LEVELS),
        |s| s.log_level as i64,
        |s, index| s.log_level = index as usize,
        "How much is logged.",
    )
    .alias("log-level"),
    Parameter::text(
        "notify-keyspace-events",
        ValueFormat::Text("letters out of Ag$lshzxeKEtmdn"),
        |s| texts::show_keyspace_events(s.notify_events),
        |s, text| texts::read_keyspace_events(text).map(|events| s.notify_events = events),
        "Which changes of keys are published: `KEA` for all. Empty: none.",
    )
    .cluster_wide(),
    Parameter::number(
        "slowlog-log-slower-than",
        ValueFormat::integer_at_least(-1),
        |s| s.slow_log.threshold,
        |s, us| s.slow_log.threshold = us,
        "Commands that run longer than this many µs are added to the slow log. 0: all, -1: none.",
    ).alias("commandlog-execution-slower-than"),
    Parameter::number(
        "slowlog-max-len",
        ValueFormat::integer_at_least(0),
        |s| s.slow_log.len_max as i64,
        |s, len| s.slow_log.len_max = len as usize,
        "The number of entries in the slow log. The oldest are removed first.",
    ).alias("commandlog-slow-execution-max-len"),
Parameter::number("commandlog-request-larger-than", ValueFormat::integer_at_least(-1), |s| s.request_log.threshold, |s, bytes| s.request_log.threshold = bytes, "Commands whose request has at least this many bytes are added to COMMANDLOG. -1: none."),
Parameter::number("commandlog-large-request-max-len", ValueFormat::integer_at_least(0), |s| s.request_log.len_max as i64, |s, len| s.request_log.len_max = len as usize, "The number of entries in the log `large-request`."),
Parameter::number("commandlog-reply-larger-than", ValueFormat::integer_at_least(-1), |s| s.reply_log.threshold, |s, bytes| s.reply_log.threshold = bytes, "Commands whose reply has at least this many bytes are added to COMMANDLOG. -1: none."),
Parameter::number("commandlog-large-reply-max-len", ValueFormat::integer_at_least(0), |s| s.reply_log.len_max as i64, |s, len| s.reply_log.len_max = len as usize, "The number of entries in the log `large-reply`."),
    Parameter::number(
        "busy-reply-threshold",
        ValueFormat::integer_at_least(0),
        |s| s.busy_reply_ms as i64,
        |s, ms| s.busy_reply_ms = ms as u64,
        "A script that runs for longer than this many ms can be killed, and commands that need its keys fail with BUSY. \
         0: never.",
    )
    .alias("lua-time-limit"),
    Parameter::number(
        "latency-monitor-threshold",
        ValueFormat::integer_at_least(0),
        |s| s.latency_threshold_ms as i64,
        |s, ms| s.latency_threshold_ms = ms as u64,
        "Events that take at least this many ms are kept for the LATENCY commands. 0: none.",
    ),
    Parameter::number(
        "latency-tracking",
        ValueFormat::Switch,
        |s| i64::from(s.latency_tracking),
        |s, on| s.latency_tracking = on != 0,
        "Whether the distribution of the commands' run times is recorded, for INFO latencystats and LATENCY \
         HISTOGRAM.",
    ),
    Parameter::text(
        "latency-tracking-info-percentiles",
        ValueFormat::Text("percentiles, separated by blanks"),
        |s| texts::show_percentiles(&s.latency_percentiles),
        |s, text| texts::read_percentiles(text).map(|percentiles| s.latency_percentiles = percentiles),
        "Which percentiles INFO latencystats shows.",
    ),
];
