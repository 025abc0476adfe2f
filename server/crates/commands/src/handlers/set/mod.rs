//! Sets: <https://valkey.io/commands/?group=set>. Unions, intersections and differences are in `algebra.rs`.

mod algebra;
#[cfg(test)]
mod tests;

use rondache_protocol::resp::writer::ReplyWriter;
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
};
use rondache_store::{
    key::Key,
    object::{Kind, WrongType},
    observer::EventClass,
    types::{bytestr::ByteStr, item::Item, set::Set},
};

use super::{
    ctx::{Ctx, HandlerList},
    scan_args::{self, ScanArgs, ScannedType},
};

/// The handlers of this command family, by command name.
pub(super) const HANDLERS: HandlerList = &[
    ("sadd", sadd),
    ("scard", scard),
    ("sdiff", algebra::sdiff),
    ("sdiffstore", algebra::sdiffstore),
    ("sinter", algebra::sinter),
    ("sintercard", algebra::sintercard),
    ("sinterstore", algebra::sinterstore),
    ("sismember", sismember),
    ("smembers", smembers),
    ("smismember", smismember),
    ("smove", smove),
    ("spop", spop),
    ("srandmember", srandmember),
    ("srem", srem),
    ("sscan", sscan),
    ("sunion", algebra::sunion),
    ("sunionstore", algebra::sunionstore),
];

/// `SADD key member [member …]`
fn sadd(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let mut set = ctx.ks.collection_or_insert::<Set>(&key)?;
    let mut added = 0;
    for member in args.from(2) {
        added += usize::from(set.add(member, &ctx.settings.encoding));
    }
    drop(set);
    if added > 0 {
        ctx.notify_changed(&key, EventClass::SET, "sadd");
    }
    ctx.reply.count(added);
    Ok(())
}

/// `SREM key member [member …]`
fn srem(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let mut removed = 0;
    let mut is_empty = false;
    if let Some(mut set) = ctx.ks.collection_mut::<Set>(&key)? {
        for member in args.from(2) {
            removed += usize::from(set.remove(member));
        }
        is_empty = set.is_empty();
    }

    if removed > 0 {
        ctx.notify_changed(&key, EventClass::SET, "srem");
        if is_empty {
            ctx.ks.remove_if_empty::<Set>(&key);
        }
    }
    ctx.reply.count(removed);
    Ok(())
}

/// `SISMEMBER key member [XX]`
///
/// With XX a missing set gives -1, so that a client can tell a set that is not cached from a missing member.
fn sismember(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let if_missing = match args.len() {
        3 => 0,
        4 if args.is(3, "xx") => -1,
        _ => return Err(CommandError::Syntax),
    };
    let key = ctx.key(args, 1);
    let set = ctx.ks.read_collection::<Set>(&key)?;
    ctx.reply.integer(set.as_deref().map_or(if_missing, |set| set.contains(args.get(2)).into()));
    Ok(())
}

/// `SMISMEMBER key member [member …]`
fn smismember(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let set = ctx.ks.read_collection::<Set>(&key)?;
    let members = args.from(2);
    ctx.reply.array(members.len());
    for member in members {
        ctx.reply.integer(set.as_deref().is_some_and(|set| set.contains(member)).into());
    }
    Ok(())
}

/// `SCARD key`
fn scard(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let len = ctx.ks.read_collection::<Set>(&key)?.as_deref().map_or(0, Set::len);
    ctx.reply.count(len);
    Ok(())
}

/// `SMEMBERS key`
fn smembers(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let Some(set) = ctx.ks.read_collection::<Set>(&key)? else {
        ctx.reply.set(0);
        return Ok(());
    };
    ctx.reply.set(set.len());
    for item in &*set {
        reply_item(&mut ctx.reply, item);
    }
    Ok(())
}

/// `SMOVE source destination member`
fn smove(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let source = ctx.key(args, 1);
    let destination = ctx.key(args, 2);
    let member = args.get(3);

    if !ctx.ks.has_collection::<Set>(&source)? {
        ctx.reply.integer(0);
        return Ok(());
    }
    if source.bytes == destination.bytes {
        let is_member = ctx.ks.collection_mut::<Set>(&source)?.is_some_and(|set| set.contains(member));
        ctx.reply.integer(is_member.into());
        return Ok(());
    }
    if ctx.ks.kind(&destination).is_some_and(|kind| kind != Kind::Set) {
        return Err(WrongType.into());
    }
    ctx.check_kept_memory_for_move(&source, ctx.session.db, destination.bytes, Some(member))?;

    if !ctx.ks.collection_mut::<Set>(&source)?.is_some_and(|mut set| set.remove(member)) {
        ctx.reply.integer(0);
        return Ok(());
    }

    ctx.notify_changed(&source, EventClass::SET, "srem");
    ctx.ks.remove_if_empty::<Set>(&source);
    if ctx.ks.collection_or_insert::<Set>(&destination)?.add(member, &ctx.settings.encoding) {
        ctx.notify_changed(&destination, EventClass::SET, "sadd");
    }

    if source.slot != destination.slot {
        ctx.ks.record_effect(&source, &[b"SREM", source.bytes, member]);
        ctx.ks.record_effect(&destination, &[b"SADD", destination.bytes, member]);
    }

    ctx.reply.integer(1);
    Ok(())
}

/// `SPOP key [count]`
fn spop(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    match args.len() {
        2 => pop_one(ctx, &key),
        3 => {
            let count = args.integer_at_least(2, 0, "ERR value is out of range, must be positive")?;
            pop_many(ctx, &key, usize::try_from(count).unwrap_or(usize::MAX))
        }
        _ => Err(CommandError::Syntax),
    }
}

fn pop_one(ctx: &mut Ctx<'_, '_>, key: &Key<'_>) -> CommandResult {
    let Some(member) = ctx.ks.collection_mut::<Set>(key)?.and_then(|mut set| set.pop_random(ctx.rng)) else {
        ctx.reply.null();
        return Ok(());
    };
    ctx.ks.record_effect(key, &[b"SREM", key.bytes, &member]);
    ctx.notify_changed(key, EventClass::SET, "spop");
    ctx.ks.remove_if_empty::<Set>(key);
    ctx.reply.bulk(&member);
    Ok(())
}

fn pop_many(ctx: &mut Ctx<'_, '_>, key: &Key<'_>, count: usize) -> CommandResult {
    let wants_effect = ctx.ks.records_effects();
    let Some(mut set) = ctx.ks.collection_mut::<Set>(key)?.filter(|_| count > 0) else {
        ctx.reply.set(0);
        return Ok(());
    };

    if count >= set.len() {
        ctx.reply.set(set.len());
        set.iter().for_each(|item| reply_item(&mut ctx.reply, item));
        drop(set);

        ctx.ks.remove(key);
        // Replicate SPOP, not DEL. Replicas would record a DEL in their change lists as a change that makes other
        // copies of the key stale. When a partition heals, the other side would then delete its set, too.
        ctx.ks.record_effect(key, &[b"SPOP", key.bytes, itoa::Buffer::new().format(count).as_bytes()]);
        ctx.notify_changed(key, EventClass::SET, "spop");
        ctx.ks.publish_event(key, EventClass::GENERIC, "del");
        return Ok(());
    }

    ctx.reply.set(count);
    let mut popped: Vec<ByteStr> = Vec::new();
    for _ in 0..count {
        let Some(member) = set.pop_random(ctx.rng) else { break };
        ctx.reply.bulk(&member);
        if wants_effect {
            popped.push(member);
        }
    }
    drop(set);

    if wants_effect {
        let words = [&b"SREM"[..], key.bytes];
        let effect: Vec<&[u8]> = words.into_iter().chain(popped.iter().map(ByteStr::as_bytes)).collect();
        ctx.ks.record_effect(key, &effect);
    }
    ctx.notify_changed(key, EventClass::SET, "spop");
    Ok(())
}

/// `SRANDMEMBER key [count]`
fn srandmember(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    match args.len() {
        2 => {
            match ctx.ks.read_collection::<Set>(&key)?.as_deref().and_then(|set| set.random(ctx.rng)) {
                Some(item) => reply_item(&mut ctx.reply, item),
                None => ctx.reply.null(),
            }
            Ok(())
        }
        3 => reply_random_members(ctx, &key, args.signed_count(2)?),
        _ => Err(CommandError::Syntax),
    }
}

/// Writes `count` distinct members, or `|count|` members with repetitions if it is negative.
fn reply_random_members(ctx: &mut Ctx<'_, '_>, key: &Key<'_>, count: i64) -> CommandResult {
    let Some(set) = ctx.ks.read_collection::<Set>(key)? else {
        ctx.reply.array(0);
        return Ok(());
    };

    let wanted = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    if count >= 0 {
        let drawn = set.random_distinct(ctx.rng, wanted);
        ctx.reply.array(drawn.len());
        drawn.into_iter().for_each(|item| reply_item(&mut ctx.reply, item));
        return Ok(());
    }

    ctx.reply.array(wanted);
    for _ in 0..wanted {
        if let Some(item) = set.random(ctx.rng) {
            reply_item(&mut ctx.reply, item);
        }
        if ctx.reply.is_truncated() {
            break;
        }
    }
    Ok(())
}

/// `SSCAN key cursor [MATCH pattern] [COUNT count]`
fn sscan(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let cursor = scan_args::parse_cursor(args, 2)?;
    let key = ctx.key(args, 1);
    let Some(set) = ctx.ks.read_collection::<Set>(&key)? else {
        scan_args::reply_empty_page(&mut ctx.reply);
        return Ok(());
    };

    let options = ScanArgs::parse(args, 3, ScannedType::Set)?;
    scan_args::reply_page(&mut ctx.reply, |reply| {
        let mut written = 0;
        let mut digits = itoa::Buffer::new();
        let next_cursor = set.scan(cursor, options.count, |item| {
            let member = item.as_bytes(&mut digits);
            if options.matches(member) {
                reply.bulk(member);
                written += 1;
            }
        });
        (next_cursor, written)
    });
    Ok(())
}

/// Writes a member as a string.
#[inline]
fn reply_item(reply: &mut ReplyWriter<'_>, item: Item<'_>) {
    match item {
        Item::Bytes(bytes) => reply.bulk(bytes),
        Item::Int(number) => reply.bulk_integer(number),
    }
}
