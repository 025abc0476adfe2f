//! GETEX: reads a string, and changes its TTL.

use rondache_store::observer::EventClass;

use super::{
    super::{
        CommandResult,
        args::Args,
        ctx::Ctx,
        expire_args::{Expiry, TtlChange},
    },
    get,
};

/// `GETEX key [EX s | PX ms | EXAT s | PXAT ms | PERSIST]`
pub(super) fn getex(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let change = TtlChange::parse(args, args.len())?;
    let expiry = match change {
        TtlChange::Expire(form, ttl) => Some(Expiry::parse_positive(ctx.spec.name, form, ttl, ctx.now_ms())?),
        TtlChange::None | TtlChange::Persist => None,
    };
    get::reply_old(ctx, &key)?;
    let Some(old_deadline_ms) = ctx.ks.deadline_ms(&key) else { return Ok(()) };
    if let Some(expiry) = expiry {
        let deadline_ms = ctx.deadline_ms(key.bytes, expiry);
        ctx.expire_at(&key, deadline_ms);
    } else if matches!(change, TtlChange::Persist)
        && old_deadline_ms.is_some()
        && ctx.ks.admitted_deadline_ms(&key, None).is_none()
    {
        ctx.ks.set_deadline(&key, None);
        ctx.changed(&key, EventClass::GENERIC, "persist");
        ctx.ks.effect(&key, &[b"PERSIST", key.bytes]);
    }
    Ok(())
}
