//! The server itself: <https://valkey.io/commands/?group=server>.

mod command;
mod command_log;
mod config;
pub(crate) mod debug;
pub(crate) mod hotkeys;
pub(crate) mod info;
mod keyspace;
mod latency;
mod memory;
mod process;

use super::registry::HandlerList;

/// The version of Redis whose commands and replies this node has, for clients that ask for a version.
pub(crate) const REDIS_VERSION: &str = "7.4.0";

/// The family's handlers.
pub(super) const HANDLERS: HandlerList = &[
    ("command", command::command),
    ("commandlog", command_log::commandlog),
    ("config", config::config),
    ("dbsize", keyspace::dbsize),
    ("debug", debug::debug),
    ("flushall", keyspace::flushall),
    ("flushdb", keyspace::flushdb),
    ("hotkeys", hotkeys::hotkeys),
    ("info", info::info),
    ("lastsave", process::lastsave),
    ("latency", latency::latency),
    ("lolwut", process::lolwut),
    ("memory", memory::memory),
    ("module", process::module),
    ("replicaof", process::replicaof),
    ("shutdown", process::shutdown),
    ("slaveof", process::replicaof),
    ("slowlog", command_log::slowlog),
    ("time", process::time),
    ("swapdb", keyspace::swapdb),
];
