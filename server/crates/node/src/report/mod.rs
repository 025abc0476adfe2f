//! What a node records about its work: counters, slow commands, its log and the audit log.

pub mod audit;
pub mod command_log;
pub mod histogram;
pub mod latency;
pub mod log_queue;
pub mod logging;
pub(crate) mod redact;
pub mod stats;
