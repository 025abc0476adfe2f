//! Keys of any type: <https://valkey.io/commands/?group=generic>.

mod dump;
#[cfg(test)]
mod effect_tests;
pub mod rename_steps;
mod scan;
mod sort;
pub mod wait;

use std::sync::Arc;

use rondache_config::settings::EvictionPolicy;
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
    keys::parse_db_index,
};
use rondache_store::{
    entry::{ACCESS_MAX, EntryRef, Value},
    keyspace::OwnedValue,
    lfu,
    observer::EventClass,
    string::{LongString, StringRef},
    util::number,
};

use super::{
    ctx::{Ctx, HandlerList},
    help, resolve_subcommand,
};

/// The handlers of this command family, by command name.
pub(super) const HANDLERS: HandlerList = &[
    ("clusterscan", scan::clusterscan),
    ("copy", copy),
    ("del", del),
    ("dump", dump::dump),
    ("exists", exists),
    ("keys", scan::keys),
    ("move", r#move),
    ("object", object),
    ("randomkey", scan::randomkey),
    ("rename", rename),
    ("renamenx", renamenx),
    ("restore", dump::restore),
    ("scan", scan::scan),
    ("sort", sort::sort),
    ("sort_ro", sort::sort_ro),
    ("touch", touch),
    ("type", r#type),
    ("unlink", del),
    ("wait", wait::wait),
];

/// `DEL key [key …]` and `UNLINK key [key …]`: both free large values after the locks are released.
fn del(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let mut count = 0;
    for index in 1..args.len() {
        let key = ctx.key(args, index);
        if ctx.ks.remove(&key) {
            ctx.notify_changed(&key, EventClass::GENERIC, "del");
            ctx.ks.record_effect(&key, &[b"DEL", key.bytes]);
            count += 1;
        }
    }
    ctx.reply.integer(count);
    Ok(())
}

/// `EXISTS key [key …]`
fn exists(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    reply_existing_key_count(ctx, args, false)
}

/// `TOUCH key [key …]`: counts as an access even for a client with CLIENT NO-TOUCH.
fn touch(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    reply_existing_key_count(ctx, args, true)
}

fn reply_existing_key_count(ctx: &mut Ctx<'_, '_>, args: &Args<'_>, touch: bool) -> CommandResult {
    let found =
        (1..args.len()).filter(|&index| ctx.ks.read_with_touch_option(&ctx.key(args, index), touch).is_some()).count();
    ctx.reply.count(found);
    Ok(())
}

/// `TYPE key`
fn r#type(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let name = ctx.ks.read_with_touch_option(&key, false).map_or("none", |entry| entry.value().kind().name());
    ctx.reply.simple(name);
    Ok(())
}

/// `RENAME key newkey`
fn rename(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    rename_key(ctx, args, true)?;
    ctx.reply.ok();
    Ok(())
}

/// `RENAMENX key newkey`
fn renamenx(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let moved = rename_key(ctx, args, false)?;
    ctx.reply.integer(i64::from(moved));
    Ok(())
}

/// Renames the key. Returns `false`, and changes nothing, if the new name exists and `replaces` is not set.
fn rename_key(ctx: &mut Ctx<'_, '_>, args: &Args<'_>, replaces: bool) -> Result<bool, CommandError> {
    let from = ctx.key(args, 1);
    let to = ctx.key(args, 2);
    if !ctx.ks.exists(&from) {
        return Err(CommandError::NoSuchKey);
    }
    if from.bytes == to.bytes || (!replaces && ctx.ks.exists(&to)) {
        return Ok(false);
    }
    ctx.check_kept_memory_for_move(&from, ctx.session.db, to.bytes, None)?;
    rename_steps::record_if_cluster_would_refuse(ctx, args, &from, &to);

    let Some((value, deadline, marks)) = ctx.ks.take(&from) else { return Err(CommandError::NoSuchKey) };
    ctx.ks.remove(&to);
    ctx.ks.put_owned_value(&to, value, deadline);
    ctx.ks.set_marks(&to, marks);
    ctx.notify_changed(&from, EventClass::GENERIC, "rename_from");
    ctx.notify_changed(&to, EventClass::GENERIC, "rename_to");
    Ok(true)
}

const SAME_OBJECT_ERROR: CommandError = CommandError::coded("ERR source and destination objects are the same");

/// `COPY source destination [DB destination-db] [REPLACE]`
fn copy(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let from_db = ctx.session.db;
    let mut to_db = from_db;
    let mut replaces = false;
    let mut at = 3;
    while at < args.len() {
        if args.is(at, "replace") {
            replaces = true;
        } else if args.is(at, "db") && at + 1 < args.len() {
            to_db = parse_db_index(args, at + 1)?;
            if ctx.session.caller.is_redirected() && to_db != from_db {
                return Err(CommandError::err("COPY to another database is not allowed in cluster mode"));
            }
            at += 1;
        } else {
            return Err(CommandError::Syntax);
        }
        at += 1;
    }

    let from = ctx.key(args, 1);
    let to = ctx.node.store.key(to_db, args.get(2));
    if from_db == to_db && from.bytes == to.bytes {
        return Err(SAME_OBJECT_ERROR);
    }

    ctx.check_kept_memory_for_move(&from, to_db, to.bytes, None)?;
    // Only collections count as growth: the copy of a long string shares the memory of the original.
    let object = ctx.ks.peek(&from).filter(|entry| entry.value().as_string().is_none());
    ctx.check_memory_for_growth(&to, 0, object.map_or(0, |entry| entry.uncompressed_memory_usage()))?;

    let source = ctx.ks.read(&from).map(|entry| {
        let value = match entry.value() {
            Value::String(StringRef::Long(string)) => OwnedValue::String(string.clone()),
            Value::String(string) => OwnedValue::String(Arc::new(LongString::copy_from_slice(&string.joined()))),
            Value::Object(object) => OwnedValue::Object(object.clone()),
            Value::Flat(flat) => OwnedValue::Object(flat.to_object()),
        };
        (value, entry.deadline(), entry.marks())
    });

    let copied = ctx.ks.in_database(to_db, |ks| {
        let Some((value, deadline, marks)) = source.filter(|_| replaces || !ks.exists(&to)) else { return false };
        ks.remove(&to);
        ks.put_owned_value(&to, value, deadline);
        ks.set_marks(&to, marks);
        ks.notify_change(&to, EventClass::GENERIC, "copy_to");
        true
    });

    ctx.reply.integer(i64::from(copied));
    Ok(())
}

/// `MOVE key db`
fn r#move(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    if ctx.session.caller.is_redirected() {
        return Err(CommandError::err("MOVE is not allowed in cluster mode"));
    }

    let from_db = ctx.session.db;
    let to_db = parse_db_index(args, 2)?;
    if from_db == to_db {
        return Err(SAME_OBJECT_ERROR);
    }

    let key = ctx.key(args, 1);
    let to = ctx.node.store.key(to_db, args.get(1));
    ctx.check_kept_memory_for_move(&key, to_db, to.bytes, None)?;

    let is_taken = ctx.ks.in_database(to_db, |ks| ks.exists(&to));
    let moved = if is_taken { None } else { ctx.ks.take(&key) };
    if let Some((value, deadline, marks)) = moved {
        ctx.notify_changed(&key, EventClass::GENERIC, "move_from");
        ctx.ks.in_database(to_db, |ks| {
            ks.remove(&to);
            ks.put_owned_value(&to, value, deadline);
            ks.set_marks(&to, marks);
            ks.notify_change(&to, EventClass::GENERIC, "move_to");
        });
        ctx.reply.integer(1);
    } else {
        ctx.reply.integer(0);
    }
    Ok(())
}

/// A string of up to this length is reported as `embstr`, as in Redis.
const EMBSTR_LEN_MAX: usize = 44;

/// `OBJECT ENCODING | FREQ | IDLETIME | REFCOUNT key`, `OBJECT HELP`
fn object(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let spec = resolve_subcommand(ctx.spec, args)?;
    if spec.name == "help" {
        help::reply(
            ctx,
            args,
            &[
                ("ENCODING <key>", "How the key's value is laid out."),
                ("FREQ <key>", "How often the key was used lately, logarithmically."),
                ("IDLETIME <key>", "For how many seconds the key has not been used."),
                ("REFCOUNT <key>", "How many references to the key's value there are."),
            ],
        );
        return Ok(());
    }

    let key = ctx.key(args, 2);
    let Some(entry) = ctx.ks.peek(&key) else {
        ctx.reply.null();
        return Ok(());
    };

    let counts_uses = matches!(ctx.settings.maxmemory_policy, EvictionPolicy::AllKeysLfu | EvictionPolicy::VolatileLfu);
    match spec.name {
        "encoding" => ctx.reply.bulk(encoding(entry).as_bytes()),
        "refcount" => ctx.reply.integer(1),
        "idletime" if counts_uses => {
            return Err(CommandError::err(
                "An LFU maxmemory policy is selected, idle time not tracked. Please note that when switching between \
                 policies at runtime LRU and LFU data will take some time to adjust.",
            ));
        }
        "idletime" => {
            let now_s = ctx.ks.now().as_secs() as u32 & ACCESS_MAX;
            ctx.reply.integer(i64::from(now_s.wrapping_sub(entry.access_clock()) & ACCESS_MAX));
        }
        "freq" if counts_uses => {
            let minute = ctx.ks.now().as_mins() as u32;
            ctx.reply.integer(i64::from(lfu::decayed_count(
                entry.access_clock(),
                minute,
                ctx.settings.lfu_decay_minutes,
            )));
        }
        _ => {
            return Err(CommandError::err(
                "An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when \
                 switching between policies at runtime LRU and LFU data will take some time to adjust.",
            ));
        }
    }
    Ok(())
}

/// The encoding's name in Redis.
pub(crate) fn encoding(entry: EntryRef<'_>) -> &'static str {
    match entry.value() {
        Value::Object(object) => object.encoding(),
        Value::Flat(flat) => flat.encoding(),
        Value::String(_) if entry.is_raw() => "raw",
        Value::String(string) if string.len() > EMBSTR_LEN_MAX => "raw",
        Value::String(string) if number::parse_i64(&string.joined()).is_some() => "int",
        Value::String(_) => "embstr",
    }
}
