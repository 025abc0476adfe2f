//! Combines the command table with the handlers.

use std::sync::LazyLock;

use rondache_protocol::command::{self, CommandSpec, ConnectionEffect, Flags, Spread};
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
    keys::subcommand_or_own_spec,
};

use super::{
    acl, bitmap, connection,
    ctx::{Command, Ctx, Handler, HandlerList, PipelineOrder},
    expiry, generic, geo, hash, hyperloglog, list, pubsub, scripting, server, set, shield, stream, string, topology,
    transaction, zset,
};

static COMMANDS: LazyLock<Box<[Option<Command>]>> = LazyLock::new(|| {
    command::all()
        .zip(0..)
        .map(|(spec, index)| {
            let handler = find_handler(spec)?;
            let handler: Handler = if has_counterparts(spec) { run_own_command } else { handler };
            Some(Command { index, spec, handler, order: pipeline_order(spec) })
        })
        .collect()
});

/// The handlers behind [`run_own_command`], by their commands' names.
static OWN_HANDLERS: LazyLock<Vec<(&str, Handler)>> = LazyLock::new(|| {
    let own = command::all().filter(|spec| has_counterparts(spec));
    own.filter_map(|spec| Some((spec.name, find_handler(spec)?))).collect()
});

fn find_handler(spec: &CommandSpec) -> Option<Handler> {
    let mut handlers = HANDLERS_BY_FAMILY.iter().flat_map(|list| list.iter());
    handlers.find(|(name, _)| *name == spec.name).map(|(_, handler)| *handler)
}

fn has_counterparts(spec: &CommandSpec) -> bool {
    spec.counterparts.is_some() || spec.subcommands.iter().any(has_counterparts)
}

/// Runs one of Rondache's own commands, unless `rename-command` hides a counterpart. As a handler, this check covers
/// scripts and transactions, and costs other commands nothing.
fn run_own_command(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    check_renamed_counterparts(ctx, args)?;

    let name = ctx.spec.name;
    match OWN_HANDLERS.iter().find(|(own, _)| *own == name) {
        Some((_, handler)) => handler(ctx, args),
        None => Err(super::unknown_command_error(args)),
    }
}

fn check_renamed_counterparts(ctx: &Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let Some(redis) = ctx.settings.as_redis.as_ref() else { return Ok(()) };
    let name = ctx.spec.name;
    let called = subcommand_or_own_spec(ctx.spec, args);

    // RONDACHE's subcommands have unrelated powers, so a new name for all of them enables none. STATUS always works,
    // because `rondache status` and `rondache doctor` need it.
    let is_rondache = name == "rondache";
    let is_exempt = if is_rondache { called.name == "status" } else { redis.has_renamed(name) };
    if is_exempt {
        return Ok(());
    }

    let counterparts = called.counterparts_of_call(|index| args.get(index));
    let Some(hidden) = counterparts.iter().find(|counterpart| redis.has_renamed(counterpart)) else { return Ok(()) };

    let remedy = if is_rondache { String::new() } else { format!(". To use it, rename '{name}', too") };
    Err(CommandError::err(format_args!("this command is disabled, because rename-command hides '{hidden}'{remedy}")))
}

fn pipeline_order(spec: &CommandSpec) -> PipelineOrder {
    use ConnectionEffect::{LogsIn, Resets, Subscribes, Watches};

    match spec.connection {
        LogsIn | Resets | Watches => PipelineOrder::AfterAll,
        Subscribes => PipelineOrder::AfterLocal,
        _ if publishes(spec) => PipelineOrder::Message,
        _ if spec.flags.contains(Flags::RUNS_COMMANDS) => PipelineOrder::AfterMessages,
        _ if spec.flags.contains(Flags::ADMIN) || spec.spread == Spread::Cursor => PipelineOrder::AfterLocal,
        _ if !spec.subcommands.is_empty() => PipelineOrder::AfterLocalIfAdmin,
        _ => PipelineOrder::BySlot,
    }
}

/// Whether the command is PUBLISH or SPUBLISH.
#[inline]
pub(crate) fn publishes(spec: &CommandSpec) -> bool {
    spec.flags.contains(Flags::PUBSUB.union(Flags::MAY_REPLICATE))
}

/// The command at an index that [`command::lookup`] returned.
#[inline]
pub fn by_index(index: u16) -> Option<&'static Command> {
    COMMANDS.get(usize::from(index))?.as_ref()
}

/// The command with this name, ignoring case, and its index.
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
