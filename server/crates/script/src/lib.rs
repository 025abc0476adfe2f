//! Lua scripts and functions.
//!
//! ```text
//! EVAL, FCALL ── handler ── Run: checks each command, and runs it on the keys that the script may use
//!                   │         ▲
//!                   ▼         │ redis.call
//!                Engine ── Lua interpreter of a worker thread ── prelude.lua: the sandbox
//!                   ▲
//! ScriptCache, Libraries: scripts and functions of the node, shared by all threads; each thread compiles its own copy
//! ```
//! A script runs on its worker's thread, with the shards of its keys locked. Clients and replicas see it as one atomic
//! unit. Its effects are replicated, not its text.
//!
//! The libraries `string`, `table` and `math` are Lua's own ([`rondache_lua_sys`]). Those that Redis adds are in this folder.

mod api;
pub mod busy;
pub mod convert;
pub mod engine;
pub mod flags;
pub mod functions;
pub mod host;
mod json;
mod msgpack;
mod numbers;
mod structs;
pub mod texts;

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use rondache_lua_sys as _;

pub use self::{
    busy::{BusyScripts, Kind},
    functions::{Libraries, RestorePolicy},
    texts::{ScriptCache, hex, parse_digest},
};

/// The state of scripts and functions on a node.
#[derive(Debug, Default)]
pub struct Scripts {
    /// The known scripts.
    pub texts: ScriptCache,
    /// The libraries of functions.
    pub libraries: Libraries,
    /// Scripts that have run longer than `busy-reply-threshold`.
    pub busy: BusyScripts,
    /// The interpreters' shared counters, indexed by [`Kind`].
    interpreters: [InterpreterCounters; 2],
    /// Whether scripts may call every command. Set by DEBUG SET-DISABLE-DENY-SCRIPTS, for tests.
    allows_all: AtomicBool,
}

/// The counters that all threads' Lua interpreters of one kind (scripts or functions) share.
#[derive(Debug, Default)]
struct InterpreterCounters {
    /// The total memory of these interpreters.
    bytes: AtomicI64,
    /// How many times SCRIPT FLUSH or FUNCTION FLUSH has run. An interpreter from before the last flush is dropped.
    generation: AtomicU64,
}

impl Scripts {
    /// The flags of the script with this digest, if the node knows it.
    pub fn flags_of_script(&self, digest: &[u8]) -> Option<flags::ScriptFlags> {
        Some(self.texts.find(&texts::parse_digest(digest)?)?.flags)
    }

    /// The flags of the function with this name, if there is one.
    pub fn flags_of_function(&self, name: &[u8]) -> Option<flags::ScriptFlags> {
        self.libraries.find(name).map(|(library, place)| library.functions[place].flags)
    }

    /// The memory of all threads' interpreters of a kind, in bytes.
    pub fn interpreter_bytes(&self, kind: Kind) -> u64 {
        self.interpreters[kind as usize].bytes.load(Ordering::Relaxed).max(0) as u64
    }

    /// Whether scripts may call every command.
    pub fn allows_all_commands(&self) -> bool {
        self.allows_all.load(Ordering::Relaxed)
    }

    /// Sets whether scripts may call every command (DEBUG SET-DISABLE-DENY-SCRIPTS).
    pub fn set_allows_all_commands(&self, allows_all: bool) {
        self.allows_all.store(allows_all, Ordering::Relaxed);
    }
}
