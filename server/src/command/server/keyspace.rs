//! DBSIZE, FLUSHALL, FLUSHDB, SWAPDB.

use rondache_store::util::number;

use super::super::{CommandError, CommandResult, args::Args, ctx::Ctx, generic::database};
/// `DBSIZE`
pub(super) fn dbsize(ctx: &mut Ctx<'_, '_>, _: &Args<'_>) -> CommandResult {
    let keys = ctx.ks.len();
    ctx.reply.count(keys);
    Ok(())
}

/// `FLUSHALL [ASYNC | SYNC]`
pub(super) fn flushall(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    flush(ctx, args, None)
}

/// `FLUSHDB [ASYNC | SYNC]`
pub(super) fn flushdb(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let db = ctx.session.db;
    flush(ctx, args, Some(db))
}

fn flush(ctx: &mut Ctx<'_, '_>, args: &Args<'_>, db: Option<usize>) -> CommandResult {
    let waits = match args.len() {
        1 => false,
        2 if args.is(1, "sync") => true,
        2 if args.is(1, "async") => false,
        _ => return Err(CommandError::Syntax),
    };
    let flushed = ctx.ks.flush(db);
    let is_whole = db.is_some() && ctx.ks.database().whole_slot().is_some();
    if ctx.ks.forwarded.is_some() && !is_whole {
        // The entry node needs the flushed slots, to detect one that moved meanwhile and was missed.
        ctx.reply.bulk(flushed.slots());
    } else {
        ctx.reply.ok();
    }
    // The shard of a whole database is still locked.
    if waits && !is_whole {
        drop(flushed);
    } else {
        ctx.node.memory.free_in_background(flushed);
    }
    Ok(())
}

/// `SWAPDB index1 index2`
pub(super) fn swapdb(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let index = |at: usize, refusal: &'static str| {
        number::parse_i64(args.get(at)).and_then(|index| i32::try_from(index).ok()).ok_or(CommandError::coded(refusal))
    };
    if ctx.session.caller.is_redirected() || ctx.node.cluster.routing.is_clustered() {
        return Err(CommandError::err("SWAPDB is not allowed in cluster mode"));
    }
    index(1, "ERR invalid first DB index")?;
    index(2, "ERR invalid second DB index")?;
    let (first, second) = (database(args, 1)?, database(args, 2)?);
    ctx.ks.swap_databases(first, second);
    ctx.reply.ok();
    Ok(())
}
