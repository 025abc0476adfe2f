//! Transactions: <https://valkey.io/commands/?group=transactions>.

use rondache_node::session::{
    Watch,
    transaction::{begin, end, forget_watch},
};
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
};
use rondache_store::waiters::DbKeyRef;

use super::ctx::{Ctx, HandlerList};

/// The handlers of this command family, by command name.
pub(super) const HANDLERS: HandlerList =
    &[("discard", discard), ("exec", exec), ("multi", multi), ("unwatch", unwatch), ("watch", watch)];

/// `EXEC` outside of a transaction. Inside one, the session executes the queue.
fn exec(_: &mut Ctx<'_, '_>, _: &Args<'_>) -> CommandResult {
    Err(CommandError::err("EXEC without MULTI"))
}

/// `MULTI`
fn multi(ctx: &mut Ctx<'_, '_>, _: &Args<'_>) -> CommandResult {
    begin(ctx.session);
    ctx.reply.simple("OK");
    Ok(())
}

/// `DISCARD`
fn discard(ctx: &mut Ctx<'_, '_>, _: &Args<'_>) -> CommandResult {
    if ctx.session.transaction.take().is_none() {
        return Err(CommandError::err("DISCARD without MULTI"));
    }
    end(ctx.session, ctx.ks);
    ctx.reply.simple("OK");
    Ok(())
}

/// `WATCH key [key …]`
fn watch(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let db = ctx.session.db;
    let watch = ctx.session.watch.get_or_insert_with(Watch::default);
    for bytes in args.from(1) {
        if watch.keys.contains_key(&DbKeyRef(db, bytes)) {
            continue;
        }

        let key = ctx.ks.key(bytes);
        let was_live = ctx.ks.exists(&key);
        if !was_live {
            // If the key has already expired, delete it before the watch starts. Deleting it later would change a
            // watched key, and so abort the transaction.
            ctx.ks.delete_found_expired(&[key]);
        }

        let watchers = ctx.ks.shard_mut(key.shard()).watchers.get_or_insert_default();
        let flags = watchers.entry((db, Box::from(bytes))).or_default();
        flags.retain(|flag| !flag.is_abandoned());
        flags.push(watch.flag.clone());
        watch.keys.insert((db, Box::from(bytes)), was_live);
    }

    ctx.session.client.facts().watched = watch.keys.len();
    ctx.reply.simple("OK");
    Ok(())
}

/// `UNWATCH`
fn unwatch(ctx: &mut Ctx<'_, '_>, _: &Args<'_>) -> CommandResult {
    forget_watch(ctx.session, ctx.ks);
    ctx.reply.simple("OK");
    Ok(())
}
