//! Redis parameters without a meaning in Rondache.
//!
//! Clients, dashboards and test suites set them. So they are validated, stored and returned, and have no other effect.
//! Never list a parameter that concerns security here: such a setting must either work or be refused.

use super::{Parameter, ValueFormat};

const fn ignored_switch(name: &'static str, default: &'static str) -> Parameter {
    Parameter::without_effect(name, ValueFormat::Switch, default)
}

const fn ignored_integer(name: &'static str, min: i64, max: i64, default: &'static str) -> Parameter {
    Parameter::without_effect(name, ValueFormat::Integer { min, max }, default)
}

const fn ignored_count(name: &'static str, default: &'static str) -> Parameter {
    Parameter::without_effect(name, ValueFormat::i32_at_least(0), default)
}

const fn ignored_size(name: &'static str, default: &'static str) -> Parameter {
    Parameter::without_effect(name, ValueFormat::size(), default)
}

const fn ignored_choice(name: &'static str, words: &'static [&'static str], default: &'static str) -> Parameter {
    Parameter::without_effect(name, ValueFormat::Choice(words), default)
}

const fn ignored_text(name: &'static str, default: &'static str) -> Parameter {
    Parameter::without_effect(name, ValueFormat::Text("a text"), default)
}

pub(super) const PARAMETERS: &[Parameter] = &[
    ignored_switch("activedefrag", "no"),
    ignored_count("active-defrag-cycle-max", "25"),
    ignored_count("active-defrag-cycle-min", "1"),
    ignored_size("active-defrag-ignore-bytes", "104857600"),
    ignored_integer("active-defrag-max-scan-fields", 1, i64::MAX, "1000"),
    ignored_count("active-defrag-threshold-lower", "10"),
    ignored_count("active-defrag-threshold-upper", "100"),
    ignored_integer("active-expire-effort", 1, 10, "1"),
    ignored_switch("activerehashing", "yes"),
    ignored_switch("always-show-logo", "no").startup_only(),
    ignored_switch("aof-load-truncated", "yes"),
    ignored_switch("aof-rewrite-incremental-fsync", "yes"),
    ignored_switch("aof-timestamp-enabled", "no"),
    ignored_switch("aof-use-rdb-preamble", "yes"),
    ignored_text("appenddirname", "appendonlydir").startup_only(),
    ignored_text("appendfilename", "appendonly.aof").startup_only(),
    ignored_choice("appendfsync", &["everysec", "always", "no"], "everysec"),
    ignored_integer("auto-aof-rewrite-percentage", 0, i32::MAX as i64, "100"),
    ignored_size("auto-aof-rewrite-min-size", "67108864"),
    ignored_switch("close-on-oom", "yes"),
    ignored_switch("close-on-replica-write-error", "no"),
    ignored_switch("crash-log-enabled", "yes"),
    ignored_switch("crash-memcheck-enabled", "yes"),
    ignored_switch("disable-thp", "yes").startup_only(),
    ignored_switch("dynamic-hz", "yes"),
    // The `hotkeys-*` parameters have no effect here, but the catalog of cluster version 2 contains them.
    ignored_integer("hotkeys-sampling-percentage", 1, 100, "1").cluster_wide(),
    ignored_integer("hotkeys-top-k", 0, 1000, "0").cluster_wide(),
    ignored_integer("hotkeys-window-seconds", 1, 300, "1").cluster_wide(),
    ignored_integer("hz", 1, 500, "10"),
    ignored_switch("jemalloc-bg-thread", "yes"),
    ignored_switch("lazyfree-lazy-eviction", "yes"),
    ignored_switch("lazyfree-lazy-server-del", "yes"),
    ignored_switch("lazyfree-lazy-user-del", "yes"),
    ignored_switch("lazyfree-lazy-user-flush", "yes"),
    ignored_count("list-compress-depth", "0"),
    ignored_integer("maxmemory-eviction-tenacity", 0, 100, "10"),
    ignored_integer("maxmemory-samples", 1, 64, "5"),
    ignored_integer("max-new-connections-per-cycle", 1, 1000, "10"),
    ignored_count("min-replicas-max-lag", "10").alias("min-slaves-max-lag"),
    ignored_count("min-string-size-avoid-copy-reply", "16384"),
    ignored_count("min-string-size-avoid-copy-reply-threaded", "65536"),
    ignored_switch("no-appendfsync-on-rewrite", "no"),
    ignored_switch("rdbchecksum", "yes").startup_only(),
    ignored_switch("rdbcompression", "yes"),
    ignored_switch("rdb-save-incremental-fsync", "yes"),
    ignored_size("repl-backlog-size", "10485760"),
    ignored_count("repl-backlog-ttl", "3600"),
    ignored_switch("repl-diskless-sync", "yes"),
    ignored_count("repl-diskless-sync-delay", "5"),
    ignored_integer("repl-timeout", 1, i32::MAX as i64, "60"),
    ignored_switch("replica-lazy-flush", "yes").alias("slave-lazy-flush"),
    ignored_switch("replica-read-only", "yes").alias("slave-read-only"),
    ignored_switch("replica-serve-stale-data", "yes").alias("slave-serve-stale-data"),
    ignored_choice("sanitize-dump-payload", &["no", "yes", "clients"], "yes"),
    ignored_switch("set-proc-title", "yes").startup_only(),
    ignored_switch("stop-writes-on-bgsave-error", "yes"),
    ignored_choice("supervised", &["upstart", "systemd", "auto", "no"], "no").startup_only(),
    ignored_text("shutdown-on-sigint", "default"),
    ignored_text("shutdown-on-sigterm", "default"),
    // The cluster's secret encrypts all connections between nodes, regardless of these parameters.
    ignored_switch("tls-cluster", "no"),
    ignored_switch("tls-replication", "no"),
    ignored_text("tls-client-cert-file", ""),
    ignored_text("tls-client-key-file", ""),
    ignored_text("tls-client-key-file-pass", "").hidden(),
    // No supported cipher suite uses Diffie-Hellman parameters from a file.
    ignored_text("tls-dh-params-file", ""),
    // Ignored, because the node has no TLS session cache: clients keep their session tickets.
    ignored_count("tls-session-cache-size", "20480"),
    // Ignored, because certificate files are always checked for changes every second.
    ignored_count("tls-auto-reload-interval", "0"),
    ignored_integer("max-new-tls-connections-per-cycle", 1, 1000, "1"),
];
