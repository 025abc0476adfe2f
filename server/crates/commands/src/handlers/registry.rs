//! Combines the command table with the handlers.

use std::sync::LazyLock;

use rondache_protocol::command::{self, CommandSpec, ConnectionEffect, Flags};

use super::{
    acl, bitmap, connection,
    ctx::{Command, HandlerList},
    expiry, generic, geo, hash, hyperloglog, list, pubsub, scripting, server, set, shield, stream, string, topology,
    transaction, zset,
};

static COMMANDS: LazyLock<Box<[Option<Command>]>> = LazyLock::new(|| {
    let handlers: Vec<_> = HANDLERS_BY_FAMILY.iter().flat_map(|list| list.iter()).collect();
    command::all()
        .zip(0..)
        .map(|(spec, index)| {
            let (_, handler) = handlers.iter().find(|(name, _)| *name == spec.name)?;
            Some(Command { index, spec, handler: *handler, is_barrier: is_barrier(spec) })
        })
        .collect()
});

/// Whether a command must wait for the replies to the client's earlier remote requests. PUBLISH waits, so that
/// subscribers can read the earlier writes. WATCH waits, so that they do not abort its transaction. A login or RESET
/// waits, so that the earlier requests end under the user who has sent them.
fn is_barrier(spec: &CommandSpec) -> bool {
    use ConnectionEffect::{LogsIn, Resets, Watches};
    spec.flags.contains(Flags::PUBSUB | Flags::MAY_REPLICATE) || matches!(spec.connection, LogsIn | Resets | Watches)
}

/// The command at an index that [`command::lookup`] returned.
#[inline]
#[must_use]
pub fn by_index(index: u16) -> Option<&'static Command> {
    COMMANDS.get(usize::from(index))?.as_ref()
}

/// The command with this name, ignoring case, and its index.
#[must_use]
pub fn by_name(name: &[u8]) -> Option<(u16, &'static Command)> {
    let index = command::lookup(name)?;
    Some((index, by_index(index)?))
}

/// The handlers of every family.
pub(crate) const HANDLERS_BY_FAMILY: &[HandlerList] = &[
    acl::HANDLERS,
    bitmap::HANDLERS,
    topology::HANDLERS,
    connection::HANDLERS,
    expiry::HANDLERS,
    generic::HANDLERS,
    geo::HANDLERS,
    hash::HANDLERS,
    hyperloglog::HANDLERS,
    list::HANDLERS,
    pubsub::HANDLERS,
    scripting::HANDLERS,
    server::HANDLERS,
    set::HANDLERS,
    shield::HANDLERS,
    stream::HANDLERS,
    string::HANDLERS,
    transaction::HANDLERS,
    zset::HANDLERS,
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_table_entry_has_a_handler() {
        let missing: Vec<_> =
            command::all().zip(COMMANDS.iter()).filter(|(_, c)| c.is_none()).map(|(spec, _)| spec.name).collect();
        assert_eq!(missing, Vec::<&str>::new());
    }

    #[test]
    fn every_handler_has_a_table_entry() {
        for (name, _) in HANDLERS_BY_FAMILY.iter().flat_map(|list| list.iter()) {
            assert!(command::lookup(name.as_bytes()).is_some(), "{name} is not in the command table");
        }
    }
}
