//! Reads and changes fields: HGET, HSET, HDEL, HINCRBY, HRANDFIELD, HSCAN and their variants.

use rondache_protocol::resp::writer::ReplyWriter;
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
};
use rondache_store::{
    key::Key,
    keyspace::Keyspace,
    observer::EventClass,
    types::hash::{FieldDeadline, FieldValue, Hash},
    util::number::{self, LongDouble},
};

use super::{FieldArgs, NUMFIELDS_ERROR, edit_hash, edit_or_insert_hash, record_effect_with_fields};
use crate::handlers::{
    ctx::Ctx,
    scan_args,
    scan_args::{ScanArgs, ScannedType},
};

/// `HGET key field`
pub(super) fn hget(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let now = ctx.now();
    let hash = ctx.ks.read_collection::<Hash>(&key)?;
    let value = hash.as_deref().and_then(|hash| hash.get(args.get(2), now));
    reply_field(ctx.ks, &mut ctx.reply, value);
    Ok(())
}

fn reply_field(ks: &Keyspace<'_>, reply: &mut ReplyWriter<'_>, value: Option<&[u8]>) {
    if value.is_none() {
        ks.note_missing_field();
    }
    reply.optional_bulk(value);
}

/// `HMGET key field [field …]`
pub(super) fn hmget(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let now = ctx.now();
    let hash = ctx.ks.read_collection::<Hash>(&key)?;
    let fields = args.from(2);
    ctx.reply.array(fields.len());
    for field in fields {
        reply_field(ctx.ks, &mut ctx.reply, hash.as_deref().and_then(|hash| hash.get(field, now)));
    }
    Ok(())
}

/// `HEXISTS key field`
pub(super) fn hexists(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let now = ctx.now();
    let exists = ctx.ks.read_collection::<Hash>(&key)?.is_some_and(|hash| hash.contains(args.get(2), now));
    ctx.reply.integer(exists.into());
    Ok(())
}

/// `HSTRLEN key field`
pub(super) fn hstrlen(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let now = ctx.now();
    let hash = ctx.ks.read_collection::<Hash>(&key)?;
    let value = hash.as_deref().and_then(|hash| hash.get(args.get(2), now));
    ctx.reply.count(value.map_or(0, <[u8]>::len));
    Ok(())
}

/// `HLEN key`: as in Redis and Valkey, an expired field counts until it is removed. So HLEN is O(1).
pub(super) fn hlen(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let len = ctx.ks.read_collection::<Hash>(&key)?.as_deref().map_or(0, Hash::len_including_expired);
    ctx.reply.count(len);
    Ok(())
}

/// `HGETALL key`
pub(super) fn hgetall(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let now = ctx.now();
    let Some(hash) = ctx.ks.read_collection::<Hash>(&key)? else {
        ctx.reply.map(0);
        return Ok(());
    };
    ctx.reply.map(hash.len(now));
    for (field, value) in hash.iter(now) {
        ctx.reply.bulk(field);
        ctx.reply.bulk(value);
    }
    Ok(())
}

/// `HKEYS key`
pub(super) fn hkeys(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let now = ctx.now();
    let Some(hash) = ctx.ks.read_collection::<Hash>(&key)? else {
        ctx.reply.array(0);
        return Ok(());
    };
    ctx.reply.array(hash.len(now));
    hash.iter(now).for_each(|(field, _)| ctx.reply.bulk(field));
    Ok(())
}

/// `HVALS key`
pub(super) fn hvals(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let now = ctx.now();
    let Some(hash) = ctx.ks.read_collection::<Hash>(&key)? else {
        ctx.reply.array(0);
        return Ok(());
    };
    ctx.reply.array(hash.len(now));
    hash.iter(now).for_each(|(_, value)| ctx.reply.bulk(value));
    Ok(())
}

/// `HSET key field value [field value …]`
pub(super) fn hset(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let created = set_fields(ctx, args)?;
    ctx.reply.count(created);
    Ok(())
}

/// `HMSET key field value [field value …]`
pub(super) fn hmset(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    set_fields(ctx, args)?;
    ctx.reply.ok();
    Ok(())
}

/// Sets the fields and returns how many are new.
#[inline]
fn set_fields(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> Result<usize, CommandError> {
    if !args.len().is_multiple_of(2) {
        return Err(CommandError::Arity(ctx.spec.name.into()));
    }

    let key = ctx.key(args, 1);
    let now = ctx.now();
    let limits = &ctx.settings.encoding;
    let created = edit_or_insert_hash(ctx.ks, &key, args.from(2).step_by(2), |hash| {
        let mut created = 0;
        for at in (2..args.len()).step_by(2) {
            created += usize::from(hash.insert(args.get(at), args.get(at + 1), now, limits));
        }
        created
    })?;

    ctx.notify_changed(&key, EventClass::HASH, "hset");
    Ok(created)
}

/// `HSETNX key field value`
pub(super) fn hsetnx(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let field = args.get(2);
    let value = args.get(3);
    let now = ctx.now();
    let limits = &ctx.settings.encoding;

    let is_new = edit_or_insert_hash(ctx.ks, &key, [field], |hash| {
        !hash.contains(field, now) && hash.insert(field, value, now, limits)
    })?;

    if is_new {
        ctx.notify_changed(&key, EventClass::HASH, "hset");
    }
    ctx.reply.integer(is_new.into());
    Ok(())
}

/// `HDEL key field [field …]`
pub(super) fn hdel(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let now = ctx.now();
    let removed =
        edit_hash(ctx.ks, &key, args.from(2), |hash| args.from(2).filter(|field| hash.remove(field, now)).count())?;
    let removed = removed.unwrap_or(0);

    if removed > 0 {
        ctx.notify_changed(&key, EventClass::HASH, "hdel");
        ctx.ks.remove_if_empty::<Hash>(&key);
    } else {
        ctx.ks.record_write_to_absent(&key);
    }

    ctx.reply.count(removed);
    Ok(())
}

/// `HGETDEL key FIELDS numfields field [field …]`
pub(super) fn hgetdel(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let now = ctx.now();
    let fields = FieldArgs::parse(args, 2, 1, NUMFIELDS_ERROR)?;

    ctx.reply.array(fields.len());
    let reply = &mut ctx.reply;
    let removed = edit_hash(ctx.ks, &key, fields.names(), |hash| {
        let mut removed = Vec::new();
        for field in fields.names() {
            reply.optional_bulk(hash.get(field, now));
            if hash.remove(field, now) {
                removed.push(field);
            }
        }
        removed
    })?;

    if removed.as_ref().is_none_or(Vec::is_empty) {
        ctx.ks.record_write_to_absent(&key);
    }
    let Some(removed) = removed else {
        fields.names().for_each(|_| ctx.reply.null());
        return Ok(());
    };

    if !removed.is_empty() {
        record_effect_with_fields(ctx, &key, &[b"HDEL", key.bytes], &removed);
        ctx.notify_changed(&key, EventClass::HASH, "hdel");
        ctx.ks.remove_if_empty::<Hash>(&key);
    }
    Ok(())
}

/// `HINCRBY key field increment`
pub(super) fn hincrby(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let increment = args.integer(3)?;
    let key = ctx.key(args, 1);
    let field = args.get(2);
    let now = ctx.now();
    let limits = &ctx.settings.encoding;

    // Errors occur only for an existing field, so a failure never leaves a newly created hash empty.
    let new = edit_or_insert_hash(ctx.ks, &key, [field], |hash| {
        let old = hash.get(field, now).map_or(Some(0), number::parse_i64);
        let old = old.ok_or(CommandError::coded("ERR hash value is not an integer"))?;
        let new = old.checked_add(increment).ok_or(CommandError::coded("ERR increment or decrement would overflow"))?;
        hash.insert_keeping_deadline(field, itoa::Buffer::new().format(new).as_bytes(), now, limits);
        Ok::<_, CommandError>(new)
    })??;

    ctx.keep_first_ttl_exact(&key);
    ctx.notify_changed(&key, EventClass::HASH, "hincrby");
    ctx.reply.integer(new);
    Ok(())
}

/// `HINCRBYFLOAT key field increment`
pub(super) fn hincrbyfloat(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let increment = LongDouble::parse(args.get(3)).ok_or(CommandError::NotFloat)?;
    if !increment.is_finite() {
        return Err(CommandError::coded("ERR value is NaN or Infinity"));
    }

    let key = ctx.key(args, 1);
    let field = args.get(2);
    let now = ctx.now();
    let old = edit_hash(ctx.ks, &key, [field], |hash| match hash.get(field, now) {
        Some(value) => LongDouble::parse(value).ok_or(CommandError::coded("ERR hash value is not a float")),
        None => Ok(LongDouble::ZERO),
    })?;
    let sum = old.unwrap_or(Ok(LongDouble::ZERO))? + increment;
    if !sum.is_finite() {
        return Err(CommandError::coded("ERR increment would produce NaN or Infinity"));
    }

    let mut new = Vec::new();
    sum.write(&mut new);
    let expires = set_keeping_deadline(ctx, &key, field, &new)?;

    // Record the result, so that replicas do not depend on equal floating-point arithmetic.
    if expires {
        ctx.ks.record_effect(&key, &[b"HSETEX", key.bytes, b"KEEPTTL", b"FIELDS", b"1", field, &new]);
    } else {
        ctx.ks.record_effect(&key, &[b"HSET", key.bytes, field, &new]);
    }

    ctx.keep_first_ttl_exact(&key);
    ctx.notify_changed(&key, EventClass::HASH, "hincrbyfloat");
    ctx.reply.bulk(&new);
    Ok(())
}

/// Sets a field and keeps its deadline. Returns whether the field has a deadline.
fn set_keeping_deadline(
    ctx: &mut Ctx<'_, '_>,
    key: &Key<'_>,
    field: &[u8],
    value: &[u8],
) -> Result<bool, CommandError> {
    let now = ctx.now();
    let limits = &ctx.settings.encoding;
    Ok(edit_or_insert_hash(ctx.ks, key, [field], |hash| {
        let expires = matches!(hash.deadline(field, now), FieldDeadline::At(_));
        hash.insert_keeping_deadline(field, value, now, limits);
        expires
    })?)
}

/// `HRANDFIELD key [count [WITHVALUES]]`
pub(super) fn hrandfield(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    if args.len() == 2 {
        let now = ctx.now();
        let hash = ctx.ks.read_collection::<Hash>(&key)?;
        let drawn = hash.as_deref().and_then(|hash| hash.random(ctx.rng, now));
        ctx.reply.optional_bulk(drawn.map(|(field, _)| field));
        return Ok(());
    }

    let count = args.signed_count(2)?;
    let with_values = match args.len() {
        3 => false,
        4 if args.is(3, "WITHVALUES") => true,
        _ => return Err(CommandError::Syntax),
    };
    if with_values && !(-i64::MAX / 2..=i64::MAX / 2).contains(&count) {
        return Err(CommandError::coded("ERR value is out of range"));
    }

    reply_random_fields(ctx, &key, count, with_values)
}

/// Writes `count` distinct fields, or `|count|` fields with repetitions if it is negative.
fn reply_random_fields(ctx: &mut Ctx<'_, '_>, key: &Key<'_>, count: i64, with_values: bool) -> CommandResult {
    let now = ctx.now();
    let Some(hash) = ctx.ks.read_collection::<Hash>(key)?.filter(|hash| hash.len(now) > 0) else {
        ctx.reply.array(0);
        return Ok(());
    };

    let wanted = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    if count >= 0 {
        let drawn = hash.random_distinct(ctx.rng, wanted, now);
        write_pairs_header(&mut ctx.reply, drawn.len(), with_values);
        drawn.into_iter().for_each(|pair| write_pair(&mut ctx.reply, pair, with_values));
        return Ok(());
    }

    write_pairs_header(&mut ctx.reply, wanted, with_values);
    // If over a quarter of the fields have expired, collect the live ones once. Each random draw from the hash itself
    // might scan all of it to find a live field.
    let live = (hash.len(now) < hash.len_including_expired() / 4 * 3).then(|| Vec::from_iter(hash.iter(now)));
    for _ in 0..wanted {
        let drawn = match &live {
            Some(live) => ctx.rng.choice(live).copied(),
            None => hash.random(ctx.rng, now),
        };
        if let Some(pair) = drawn {
            write_pair(&mut ctx.reply, pair, with_values);
        }
        if ctx.reply.is_truncated() {
            break;
        }
    }
    Ok(())
}

/// Fields and values are pairs in RESP3, and alternate in RESP2.
fn write_pairs_header(reply: &mut ReplyWriter<'_>, count: usize, with_values: bool) {
    let is_flat = with_values && !reply.is_resp3();
    reply.array(if is_flat { count.saturating_mul(2) } else { count });
}

fn write_pair(reply: &mut ReplyWriter<'_>, (field, value): FieldValue<'_>, with_values: bool) {
    if with_values && reply.is_resp3() {
        reply.array(2);
    }
    reply.bulk(field);
    if with_values {
        reply.bulk(value);
    }
}

/// `HSCAN key cursor [MATCH pattern] [COUNT count] [NOVALUES]`
pub(super) fn hscan(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let cursor = scan_args::parse_cursor(args, 2)?;
    let key = ctx.key(args, 1);
    let now = ctx.now();
    let Some(hash) = ctx.ks.read_collection::<Hash>(&key)? else {
        scan_args::reply_empty_page(&mut ctx.reply);
        return Ok(());
    };

    let options = ScanArgs::parse(args, 3, ScannedType::Hash)?;
    scan_args::reply_page(&mut ctx.reply, |reply| {
        let mut written = 0;
        let next_cursor = hash.scan(cursor, options.count, now, |field, value| {
            if !options.matches(field) {
                return;
            }
            reply.bulk(field);
            written += 1;
            if !options.only_names {
                reply.bulk(value);
                written += 1;
            }
        });
        (next_cursor, written)
    });
    Ok(())
}
