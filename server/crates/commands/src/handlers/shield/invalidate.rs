//! INVALIDATE: deletes the keys with a prefix. Each run of the handler scans some keys. It runs again until this node's
//! scan is complete.

use rondache_config::shield::check_no_wildcard;
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
};
use rondache_store::{keyspace::invalidation::PrefixInvalidation, slots::SlotMask};

use crate::handlers::ctx::Ctx;

/// `INVALIDATE prefix`: replies with the number of deleted keys.
pub(super) fn invalidate(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let prefix = args.get(1);
    let now = ctx.now();
    check_no_wildcard(prefix).map_err(CommandError::err)?;
    if prefix.is_empty() {
        return Err(CommandError::err("the prefix must not be empty: FLUSHDB deletes all keys"));
    }

    // This handler runs once per scan step, so it needs an id to find its progress. The id is the write id if there is
    // one. Otherwise it is the client's id with its count of received bytes, which is the same in every step.
    let client = &ctx.session.client;
    let id =
        ctx.ks.command_context().write_id.map_or((client.id, client.received_bytes()), |id| (id.origin, id.number));
    let begun = ctx.node.resume_invalidation(id, now).filter(|walk| walk.prefix() == prefix);
    let mut walk = begun.unwrap_or_else(|| {
        PrefixInvalidation::new(prefix, ctx.slots_requested_by_entry_node().unwrap_or_else(SlotMask::all))
    });

    if !ctx.ks.invalidate_prefix_step(&mut walk) {
        ctx.node.suspend_invalidation(id, walk, now);
        return Err(CommandError::Pending);
    }

    if ctx.ks.command_context().write_id.is_some() && ctx.ks.database().whole_slot().is_none() {
        ctx.reply.bulk(&[walk.covered_slots().as_bytes(), &walk.deleted_count().to_le_bytes()].concat());
    } else {
        ctx.reply.count(walk.deleted_count() as usize);
    }
    Ok(())
}
