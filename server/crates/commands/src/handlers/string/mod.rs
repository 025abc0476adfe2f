//! Strings: <https://valkey.io/commands/?group=string>.

#[cfg(test)]
mod effect_tests;
mod increment;
mod lcs;
pub(crate) mod protected;
mod set;

use std::borrow::Cow;

use rondache_config::settings::Settings;
use rondache_protocol::tables::QUIET_GET;
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
};
use rondache_store::{
    key::Key,
    keyspace::{Keyspace, Ttl},
    object::WrongType,
    observer::EventClass,
    string::StringRef,
};

use self::set::{SetOptions, condition_holds, store, store_with_options};
use super::{
    byte_range,
    ctx::{Ctx, HandlerList},
    expire_args::{Expiry, TtlChange},
};

/// The handlers of this command family, by command name.
pub(super) const HANDLERS: HandlerList = &[
    ("append", append),
    ("decr", increment::decr),
    ("decrby", increment::decrby),
    ("delex", set::delex),
    ("delifeq", set::delifeq),
    ("get", get),
    ("getdel", getdel),
    ("getex", getex),
    ("getrange", getrange),
    ("getset", set::getset),
    ("incr", increment::incr),
    ("incrby", increment::incrby),
    ("incrbyfloat", increment::incrbyfloat),
    ("increx", increment::increx),
    ("lcs", lcs::lcs),
    ("mget", mget),
    ("mset", mset),
    ("msetex", msetex),
    ("msetnx", msetnx),
    ("psetex", set::psetex),
    ("set", set::set),
    ("setex", set::setex),
    ("setnx", set::setnx),
    ("setrange", setrange),
    ("strlen", strlen),
    ("substr", getrange),
];

/// Reads a string before a write, without counting an access. `None` if there is no such key.
///
/// # Errors
/// The key holds a collection.
pub(super) fn peek_string<'k>(ks: &'k Keyspace<'_>, key: &Key<'_>) -> Result<Option<StringRef<'k>>, WrongType> {
    match ks.peek(key) {
        None => Ok(None),
        Some(entry) => entry.value().as_string().map(Some).ok_or(WrongType),
    }
}

/// Returns `offset + len`, the length that a string needs for a write, if it is within the limit.
///
/// # Errors
/// The string would be longer than `proto-max-bulk-len` allows.
pub(super) fn checked_string_len(settings: &Settings, offset: usize, len: usize) -> Result<usize, CommandError> {
    offset
        .checked_add(len)
        .filter(|&total| total <= settings.bulk_len_max)
        .ok_or(CommandError::coded("ERR string exceeds maximum allowed size (proto-max-bulk-len)"))
}

/// `GET key`
fn get(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    reply_string(ctx, &ctx.key(args, 1), || args.get(0) != QUIET_GET.as_bytes()).map(drop)
}

/// Replies as GET does. Returns whether the reply was a value whose TTL has not passed.
#[inline(always)]
fn reply_string(
    ctx: &mut Ctx<'_, '_>,
    key: &Key<'_>,
    nil_causes_load: impl Fn() -> bool + Copy,
) -> Result<bool, CommandError> {
    let found = ctx.ks.read_counting_miss_if(key, nil_causes_load);
    if ctx.ks.may_shield_change_reply(key, found) {
        return protected::get(ctx, key, nil_causes_load());
    }
    match found.map(|entry| entry.value().as_string().ok_or(WrongType)).transpose()? {
        Some(value) => ctx.strings.bulk(&mut ctx.reply, value),
        None => ctx.reply.null(),
    }
    Ok(found.is_some())
}

/// Writes the string at a key, or nil, for a command that also changes the key. Bypasses the shield.
fn reply_old_value(ctx: &mut Ctx<'_, '_>, key: &Key<'_>) -> CommandResult {
    match ctx.ks.read_string(key)? {
        Some(value) => ctx.strings.bulk(&mut ctx.reply, value),
        None => ctx.reply.null(),
    }
    Ok(())
}

/// `GETDEL key`
fn getdel(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    reply_old_value(ctx, &key)?;
    if ctx.ks.remove(&key) {
        ctx.notify_changed(&key, EventClass::GENERIC, "del");
        ctx.ks.record_effect(&key, &[b"DEL", key.bytes]);
    }
    Ok(())
}

/// `STRLEN key`
fn strlen(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let len = ctx.ks.read_string(&key)?.map_or(0, StringRef::len);
    ctx.reply.count(len);
    Ok(())
}

/// `GETEX key [EX s | PX ms | EXAT s | PXAT ms | PERSIST]`
fn getex(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let change = TtlChange::parse(args, args.len())?;
    let expiry = match change {
        TtlChange::Expire(form, ttl) => Some(Expiry::parse_positive(ctx.spec.name, form, ttl, ctx.now())?),
        TtlChange::None | TtlChange::Persist => None,
    };

    if expiry.is_some_and(|expiry| ctx.deadline(expiry) <= ctx.now()) {
        reply_old_value(ctx, &key)?;
        ctx.delete_as_expired(&key);
        return Ok(());
    }

    let has_value = reply_string(ctx, &key, || true)?;
    if expiry.is_some() && !has_value {
        ctx.ks.record_write_to_absent(&key);
    }

    let Some(old_deadline) = ctx.ks.deadline(&key).filter(|_| has_value) else { return Ok(()) };
    if let Some(expiry) = expiry {
        let deadline = ctx.deadline(expiry);
        ctx.expire_at(&key, deadline);
    } else if matches!(change, TtlChange::Persist)
        && old_deadline.is_some()
        && ctx.ks.allowed_deadline(&key, None).is_none()
    {
        ctx.ks.set_deadline(&key, None);
        ctx.notify_changed(&key, EventClass::GENERIC, "persist");
        ctx.ks.record_effect(&key, &[b"PERSIST", key.bytes]);
    }
    Ok(())
}

/// `GETRANGE key start end`
fn getrange(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let start = args.integer(2)?;
    let end = args.integer(3)?;
    let key = ctx.key(args, 1);
    let value = ctx.ks.read_string(&key)?.unwrap_or_default();
    let part = match byte_range::resolve(start, end, value.len()) {
        Some(range) if !byte_range::is_reversed_negative_range(start, end) => {
            value.substring(*range.start()..range.end() + 1)
        }
        _ => Cow::Borrowed(&[][..]),
    };
    ctx.reply.bulk(&part);
    Ok(())
}

/// `SETRANGE key offset value`
fn setrange(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let offset = usize::try_from(args.integer(2)?).map_err(|_| CommandError::coded("ERR offset is out of range"))?;
    let key = ctx.key(args, 1);
    let part = args.get(3);
    let old_len = peek_string(ctx.ks, &key)?.map_or(0, StringRef::len);
    if part.is_empty() {
        ctx.reply.count(old_len);
        return Ok(());
    }

    let end = checked_string_len(ctx.settings, offset, part.len())?;
    if end > old_len {
        ctx.lengthen_string(&key, old_len, end)?;
    }
    if let Some(target) = ctx.ks.string_bytes_mut(&key)?.and_then(|bytes| bytes.get_mut(offset..end)) {
        target.copy_from_slice(part);
    }

    ctx.notify_changed(&key, EventClass::STRING, "setrange");
    ctx.reply.count(end.max(old_len));
    Ok(())
}

/// `APPEND key value`
fn append(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let tail = args.get(2);
    let total = match peek_string(ctx.ks, &key)?.map(StringRef::len) {
        None => {
            ctx.ks.put_string(&key, tail, Ttl::Clear);
            tail.len()
        }
        Some(old_len) => {
            let total = checked_string_len(ctx.settings, old_len, tail.len())?;
            ctx.lengthen_string(&key, old_len, total)?;
            if let Some(target) = ctx.ks.string_bytes_mut(&key)?.and_then(|bytes| bytes.get_mut(old_len..)) {
                target.copy_from_slice(tail);
            }
            total
        }
    };

    ctx.notify_changed(&key, EventClass::STRING, "append");
    ctx.reply.count(total);
    Ok(())
}

/// `MGET key [key …]`
fn mget(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    ctx.reply.array(args.len() - 1);
    let mut hits = 0;
    for index in 1..args.len() {
        match reply_string(ctx, &ctx.key(args, index), || true) {
            Ok(is_hit) => hits += u64::from(is_hit),
            // A key of another type counts as missing.
            Err(CommandError::WrongType(_)) => ctx.reply.null(),
            Err(runs_again) => {
                ctx.ks.subtract_hits_and_misses(hits, index as u64 - 1 - hits);
                return Err(runs_again);
            }
        }
    }
    Ok(())
}

/// `MSET key value [key value …]`
fn mset(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    check_key_value_arity(ctx, args)?;
    store_all_pairs(ctx, args, false);
    ctx.reply.ok();
    Ok(())
}

/// `MSETNX key value [key value …]`
fn msetnx(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    check_key_value_arity(ctx, args)?;
    let any_exists = (1..args.len()).step_by(2).any(|index| !set::is_absent_for_nx(ctx, &ctx.key(args, index)));
    if !any_exists {
        store_all_pairs(ctx, args, true);
    }
    ctx.reply.integer(i64::from(!any_exists));
    Ok(())
}

/// `MSETEX numkeys key value [key value …] [NX | XX] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL]`
///
/// Each key gets its own jitter, so that keys that were stored together do not expire together.
fn msetex(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    const NUMKEYS_ERROR: &str = "ERR invalid numkeys value or out of range";
    let count =
        i32::try_from(args.integer_at_least(1, 1, NUMKEYS_ERROR)?).map_err(|_| CommandError::coded(NUMKEYS_ERROR))?;
    let options_at = 2 + 2 * count as usize;
    let options = SetOptions::parse(args, options_at)?;
    if options_at > args.len() || !options.has_only_nx_xx_or_ttl() {
        return Err(CommandError::Syntax);
    }
    let expiry = options.expiry(ctx)?;

    for index in (2..options_at).step_by(2) {
        let key = ctx.key(args, index);
        if !condition_holds(ctx, &key, options.condition)? {
            ctx.reply.integer(0);
            return Ok(());
        }
    }

    for index in (2..options_at).step_by(2) {
        let key = ctx.key(args, index);
        store_with_options(ctx, &key, args, index + 1, &options, expiry);
    }
    ctx.reply.integer(1);
    Ok(())
}

fn check_key_value_arity(ctx: &Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    if args.len().is_multiple_of(2) {
        return Err(CommandError::Arity(ctx.spec.name.into()));
    }
    Ok(())
}

/// Stores all pairs. `adds` is set for MSETNX, which stores only missing keys.
fn store_all_pairs(ctx: &mut Ctx<'_, '_>, args: &Args<'_>, adds: bool) {
    for index in (1..args.len()).step_by(2) {
        let key = ctx.key(args, index);
        // One effect per key, because the keys may belong to different slots.
        store(ctx, &key, args, index + 1, Ttl::Clear, adds);
    }
}
