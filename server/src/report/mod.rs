//! What a node records about its work: counters, slow commands, hot keys, its log and the audit log.

pub(crate) mod audit;
pub(crate) mod command_log;
pub(crate) mod histogram;
pub(crate) mod hot_keys;
pub(crate) mod latency;
pub mod logging;
pub(crate) mod redact;
pub(crate) mod stats;
