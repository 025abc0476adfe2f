//! MGET, MSET, MSETEX, MSETNX.

use rondache_store::keyspace::Ttl;

use super::{
    super::{CommandError, CommandResult, args::Args, ctx::Ctx},
    protected,
    set::{holds, store, store_with},
    set_options::SetOptions,
};

/// `MGET key [key …]`
pub(super) fn mget(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    ctx.reply.array(args.len() - 1);
    for index in 1..args.len() {
        let key = ctx.key(args, index);
        let found = ctx.ks.read(&key);
        if ctx.ks.is_shield_concerned(&key, found) {
            protected::get_now(ctx, &key);
            continue;
        }
        // A key of another type counts as missing.
        match found.and_then(|entry| entry.value().as_string()) {
            Some(value) => ctx.strings.bulk(&mut ctx.reply, value),
            None => ctx.reply.null(),
        }
    }
    Ok(())
}

/// `MSET key value [key value …]`
pub(super) fn mset(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    check_pairs(ctx, args)?;
    put_all(ctx, args, false);
    ctx.reply.ok();
    Ok(())
}

/// `MSETNX key value [key value …]`
pub(super) fn msetnx(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    check_pairs(ctx, args)?;
    let any_exists = (1..args.len()).step_by(2).any(|index| ctx.ks.exists(&ctx.key(args, index)));
    if !any_exists {
        put_all(ctx, args, true);
    }
    ctx.reply.integer(i64::from(!any_exists));
    Ok(())
}

/// `MSETEX numkeys key value [key value …] [NX | XX] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL]`
///
/// Each key gets its own jitter, so that keys that were stored together do not expire together.
pub(super) fn msetex(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    const BAD_COUNT: &str = "ERR invalid numkeys value or out of range";
    let count = i32::try_from(args.integer_from(1, 1, BAD_COUNT)?).map_err(|_| CommandError::coded(BAD_COUNT))?;
    let options_at = 2 + 2 * count as usize;
    let options = SetOptions::parse(args, options_at)?;
    if options_at > args.len() || !options.are_basic() {
        return Err(CommandError::Syntax);
    }
    let expiry = options.expiry(ctx)?;
    for index in (2..options_at).step_by(2) {
        let key = ctx.key(args, index);
        if !holds(ctx, &key, options.condition)? {
            ctx.reply.integer(0);
            return Ok(());
        }
    }
    for index in (2..options_at).step_by(2) {
        let key = ctx.key(args, index);
        store_with(ctx, &key, args, index + 1, &options, expiry);
    }
    ctx.reply.integer(1);
    Ok(())
}

fn check_pairs(ctx: &Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    if args.len().is_multiple_of(2) {
        return Err(CommandError::Arity(ctx.spec.name.into()));
    }
    Ok(())
}

/// Stores all pairs. `adds`: only because none of the keys existed.
fn put_all(ctx: &mut Ctx<'_, '_>, args: &Args<'_>, adds: bool) {
    for index in (1..args.len()).step_by(2) {
        let key = ctx.key(args, index);
        // One effect per key, because the keys may belong to different slots.
        store(ctx, &key, args, index + 1, Ttl::Clear, adds);
    }
}
