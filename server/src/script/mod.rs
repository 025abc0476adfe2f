//! Lua scripts and functions.
//!
//! ```text
//! EVAL, FCALL ── handler ── Run: checks each command, and runs it on the keys that the script may use
//!                   │         ▲
//!                   ▼         │ redis.call
//!                Engine ── Lua interpreter, one per worker thread ── prelude.lua: the sandbox
//!                   ▲
//! Texts, Libraries: scripts and functions of the node, shared by all threads; each thread compiles its own copy
//! ```
//! A script runs on its worker's thread, with the shards of its keys locked. Clients and replicas see it as one atomic
//! unit. Its effects are replicated, not its text.

mod api;
pub(crate) mod busy;
pub(crate) mod convert;
pub(crate) mod engine;
pub(crate) mod flags;
pub(crate) mod functions;
pub(crate) mod host;
mod json;
mod msgpack;
mod numbers;
mod patterns;
mod structs;
pub(crate) mod texts;

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

pub(crate) use self::{
    busy::{Busy, Kind},
    functions::{Libraries, RestorePolicy},
    texts::{Texts, hex, parse_digest},
};

/// The state of scripts and functions on a node.
#[derive(Debug, Default)]
pub struct Scripts {
    /// The known scripts.
    pub(crate) texts: Texts,
    /// The libraries of functions.
    pub(crate) libraries: Libraries,
    /// Scripts that have run longer than `busy-reply-threshold`.
    pub(crate) busy: Busy,
    /// The memory of all interpreters.
    interpreter_bytes: AtomicI64,
    /// Whether scripts may call every command. Set by DEBUG SET-DISABLE-DENY-SCRIPTS, for tests.
    allows_all: AtomicBool,
}

impl Scripts {
    /// The flags of the script with this digest, if the node knows it.
    pub(crate) fn flags_of_script(&self, digest: &[u8]) -> Option<flags::ScriptFlags> {
        Some(self.texts.find(&texts::parse_digest(digest)?)?.flags)
    }

    /// The flags of the function with this name, if there is one.
    pub(crate) fn flags_of_function(&self, name: &[u8]) -> Option<flags::ScriptFlags> {
        self.libraries.find(name).map(|(library, place)| library.functions[place].flags)
    }

    /// The memory of all threads' interpreters, in bytes.
    #[must_use]
    pub fn interpreter_bytes(&self) -> i64 {
        self.interpreter_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn allows_all(&self) -> bool {
        self.allows_all.load(Ordering::Relaxed)
    }

    pub(crate) fn allow_all(&self, allows_all: bool) {
        self.allows_all.store(allows_all, Ordering::Relaxed);
    }
}
