//! COMMANDLOG, and SLOWLOG for its log of slow commands.

use rondache_node::report::command_log::CommandLog;
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
};

use crate::handlers::{ctx::Ctx, help, resolve_subcommand};

/// The number of entries that `SLOWLOG GET` returns by default.
const COUNT_DEFAULT: usize = 10;

/// `SLOWLOG GET [count] | LEN | RESET | HELP`
pub(super) fn slowlog(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let log = &ctx.node.command_logs.slow;
    match resolve_subcommand(ctx.spec, args)?.name {
        "get" if args.len() == 2 => reply_newest(ctx, log, COUNT_DEFAULT),
        "get" if args.len() == 3 => reply_newest(ctx, log, parse_entry_count(args)?),
        "get" => return Err(CommandError::Syntax),
        "len" => ctx.reply.count(log.len()),
        "reset" => {
            log.reset();
            ctx.reply.ok();
        }
        _ => help::reply(
            ctx,
            args,
            &[
                ("GET [<count>]", "Show the newest entries (10, or <count>; -1 for all)."),
                ("LEN", "Count the entries."),
                ("RESET", "Forget all entries."),
            ],
        ),
    }
    Ok(())
}

/// `COMMANDLOG GET count type | LEN type | RESET type | HELP`
pub(super) fn commandlog(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let logs = &ctx.node.command_logs;
    let log = match args.get(args.len() - 1).to_ascii_lowercase().as_slice() {
        b"slow" => Ok(&logs.slow),
        b"large-request" => Ok(&logs.large_requests),
        b"large-reply" => Ok(&logs.large_replies),
        _ => Err(CommandError::coded("ERR type should be one of the following: slow, large-request, large-reply")),
    };

    match resolve_subcommand(ctx.spec, args)?.name {
        "get" => reply_newest(ctx, log?, parse_entry_count(args)?),
        "len" => ctx.reply.count(log?.len()),
        "reset" => {
            log?.reset();
            ctx.reply.ok();
        }
        _ => help::reply(
            ctx,
            args,
            &[
                ("GET <count> <type>", "Show the newest entries (-1: all) of SLOW, LARGE-REQUEST or LARGE-REPLY."),
                ("LEN <type>", "Count the entries."),
                ("RESET <type>", "Forget all entries."),
            ],
        ),
    }
    Ok(())
}

fn parse_entry_count(args: &Args<'_>) -> Result<usize, CommandError> {
    let count = args.integer_at_least(2, -1, "ERR count should be greater than or equal to -1")?;
    Ok(usize::try_from(count).unwrap_or(usize::MAX))
}

fn reply_newest(ctx: &mut Ctx<'_, '_>, log: &CommandLog, count: usize) {
    let entries = log.newest(count);
    ctx.reply.array(entries.len());
    for entry in entries {
        ctx.reply.array(6);
        ctx.reply.integer(entry.id as i64);
        ctx.reply.integer(entry.time_s as i64);
        ctx.reply.integer(entry.amount as i64);
        ctx.reply.array(entry.args.len());
        for arg in &entry.args {
            ctx.reply.bulk(arg);
        }
        ctx.reply.bulk(entry.client_addr.as_bytes());
        ctx.reply.bulk(entry.client_name.as_bytes());
    }
}
