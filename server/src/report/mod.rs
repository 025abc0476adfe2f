//! What a node records about its work: counters, slow commands, hot keys, its log and the audit log.

pub mod audit;
pub mod command_log;
pub mod histogram;
pub mod hot_keys;
pub mod latency;
pub mod logging;
pub(crate) mod redact;
pub mod stats;
