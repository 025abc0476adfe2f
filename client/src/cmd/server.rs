//! Commands for the server. Where it makes sense, Rondache executes them for the whole cluster.

use std::collections::HashMap;

use super::commands;
use crate::{Cmd, ToArg};

commands! {
    /// Checks that a node replies.
    ping() -> () = Cmd::new("PING");
    /// Returns the number of keys.
    dbsize() -> u64 = Cmd::new("DBSIZE");
    /// Removes all keys of the database.
    flushdb() -> () = Cmd::new("FLUSHDB");
    /// Removes all keys of all databases.
    flushall() -> () = Cmd::new("FLUSHALL");
    /// Exchanges the keys of two databases.
    swapdb(a: u32, b: u32) -> () = Cmd::new("SWAPDB").arg(a).arg(b);
    /// Returns a section of a node's statistics. An empty name returns all default sections.
    info(section: &str) -> String = Cmd::new("INFO").optional((!section.is_empty()).then_some(section));
    /// Returns a node's clock as Unix time: seconds and microseconds.
    time() -> (u64, u64) = Cmd::new("TIME");
    /// Returns the names and values of the settings that match a pattern.
    config_get(pattern: impl ToArg) -> HashMap<String, String> = Cmd::new("CONFIG").arg("GET").arg(pattern);
    /// Changes a setting.
    config_set(name: impl ToArg, value: impl ToArg) -> () = Cmd::new("CONFIG").arg("SET").arg(name).arg(value);
}
