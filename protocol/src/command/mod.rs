//! The command table. Dispatch, arity errors, routing, ACL, `COMMAND`, the client and the documentation all read it. A
//! new command is one entry in the file of its family, and one handler.
//!
//! A command's place in the table is its *index*, a small number by which arrays of handlers and counters are indexed.
//! It is stable within one build only, so messages between nodes contain names and never indices.

mod flags;
mod keys;
mod lookup;
pub mod numbers;
mod scope;
mod spec;
mod spread;
mod syntax;
mod table;

pub use flags::{AclCategories, Flags, Group};
pub use keys::{BeginSearch, FindKeys, KeyAccess, KeyArgument, KeyFinder, KeySpec, KeysError, for_each_key, keys_of};
pub use lookup::lookup;
pub use scope::{ChannelArgs, DatabaseArgs};
pub use spec::{CommandSpec, Deprecation, LegacyKeys, SecretArgs, TimeoutArg};
pub use spread::{ConnectionEffect, Merge, Spread};
pub use syntax::{Argument, ArgumentKind};
pub use table::COUNT;

use table::COMMANDS;

/// All commands, in the order of their indices.
pub fn all() -> impl Iterator<Item = &'static CommandSpec> {
    COMMANDS.iter()
}

/// The command at an index that [`lookup`] returned.
///
/// # Panics
/// If the index is [`COUNT`] or above, which `lookup` never returns.
#[inline]
#[must_use]
pub fn spec(index: u16) -> &'static CommandSpec {
    &COMMANDS[usize::from(index)]
}

/// The index of a command, for constants: `const GET: u16 = command::index_of("get");`.
///
/// # Panics
/// If there is no such command, which in a constant fails the build. Use [`lookup`] for names that come from outside.
#[must_use]
pub const fn index_of(name: &str) -> u16 {
    table::index_of(name)
}

#[cfg(test)]
mod tests;
