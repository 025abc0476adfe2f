//! Lists: <https://valkey.io/commands/?group=list>. The commands that pop elements are in `pop.rs`.

mod pop;
#[cfg(test)]
mod tests;

use rondache_protocol::resp::writer::shared;
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
};
use rondache_store::{
    observer::EventClass,
    types::{
        limits::EncodingLimits,
        list::{List, PositionQuery},
    },
};

use super::ctx::{Ctx, HandlerList};

/// The handlers of this command family, by command name.
pub(super) const HANDLERS: HandlerList = &[
    ("blmove", pop::blmove),
    ("blmpop", pop::blmpop),
    ("blpop", pop::blpop),
    ("brpop", pop::brpop),
    ("brpoplpush", pop::brpoplpush),
    ("lindex", lindex),
    ("linsert", linsert),
    ("llen", llen),
    ("lmove", pop::lmove),
    ("lmpop", pop::lmpop),
    ("lpop", pop::lpop),
    ("lpos", lpos),
    ("lpush", lpush),
    ("lpushx", lpushx),
    ("lrange", lrange),
    ("lrem", lrem),
    ("lset", lset),
    ("ltrim", ltrim),
    ("rpop", pop::rpop),
    ("rpoplpush", pop::rpoplpush),
    ("rpush", rpush),
    ("rpushx", rpushx),
];

/// The end at which elements are pushed or popped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ListEnd {
    Head,
    Tail,
}

impl ListEnd {
    /// `LEFT` or `RIGHT`.
    fn parse(args: &Args<'_>, index: usize) -> Result<Self, CommandError> {
        if args.is(index, "LEFT") {
            Ok(ListEnd::Head)
        } else if args.is(index, "RIGHT") {
            Ok(ListEnd::Tail)
        } else {
            Err(CommandError::Syntax)
        }
    }

    /// The argument that names this end in LMOVE and LMPOP.
    const fn keyword(self) -> &'static [u8] {
        match self {
            ListEnd::Head => b"LEFT",
            ListEnd::Tail => b"RIGHT",
        }
    }

    /// The event of a push, which is also the command's name.
    const fn push_event(self) -> &'static str {
        match self {
            ListEnd::Head => "lpush",
            ListEnd::Tail => "rpush",
        }
    }

    /// The event of a pop, which is also the command's name.
    const fn pop_event(self) -> &'static str {
        match self {
            ListEnd::Head => "lpop",
            ListEnd::Tail => "rpop",
        }
    }

    #[inline]
    fn push(self, list: &mut List, value: &[u8], limits: &EncodingLimits) {
        match self {
            ListEnd::Head => list.push_front(value, limits),
            ListEnd::Tail => list.push_back(value, limits),
        }
    }

    fn drop_from(self, list: &mut List, count: usize, limits: &EncodingLimits) {
        match self {
            ListEnd::Head => list.drop_front(count, limits),
            ListEnd::Tail => list.drop_back(count, limits),
        }
    }

    fn peek(self, list: &List) -> Option<&[u8]> {
        match self {
            ListEnd::Head => list.front(),
            ListEnd::Tail => list.back(),
        }
    }
}

/// `LPUSH key element [element …]`
fn lpush(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    push(ctx, args, ListEnd::Head)
}

/// `RPUSH key element [element …]`
fn rpush(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    push(ctx, args, ListEnd::Tail)
}

/// `LPUSHX key element [element …]`
fn lpushx(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    push_to_existing(ctx, args, ListEnd::Head)
}

/// `RPUSHX key element [element …]`
fn rpushx(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    push_to_existing(ctx, args, ListEnd::Tail)
}

#[inline]
fn push(ctx: &mut Ctx<'_, '_>, args: &Args<'_>, end: ListEnd) -> CommandResult {
    let key = ctx.key(args, 1);
    let mut list = ctx.ks.collection_or_insert::<List>(&key)?;
    for element in args.from(2) {
        end.push(&mut list, element, &ctx.settings.encoding);
    }
    let len = list.len();
    drop(list);
    ctx.notify_changed(&key, EventClass::LIST, end.push_event());
    ctx.reply.count(len);
    Ok(())
}

fn push_to_existing(ctx: &mut Ctx<'_, '_>, args: &Args<'_>, end: ListEnd) -> CommandResult {
    let key = ctx.key(args, 1);
    if !ctx.ks.has_collection::<List>(&key)? {
        ctx.reply.integer(0);
        return Ok(());
    }
    push(ctx, args, end)
}

/// Converts an index that may be negative to one from the head. `None`: it is before the head.
fn resolve_index(index: i64, len: usize) -> Option<usize> {
    if index < 0 {
        len.checked_sub(usize::try_from(index.unsigned_abs()).unwrap_or(usize::MAX))
    } else {
        Some(usize::try_from(index).unwrap_or(usize::MAX))
    }
}

/// Index of the first element and number of elements for a range. `start` and `stop` are inclusive, and may be
/// negative.
fn resolve_range(start: i64, stop: i64, len: usize) -> (usize, usize) {
    let first = resolve_index(start, len).unwrap_or(0);
    let Some(last) = resolve_index(stop, len) else { return (first, 0) };
    (first, last.saturating_add(1).min(len).saturating_sub(first))
}

/// `LLEN key`
fn llen(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let len = ctx.ks.read_collection::<List>(&key)?.as_deref().map_or(0, List::len);
    ctx.reply.count(len);
    Ok(())
}

/// `LINDEX key index`
fn lindex(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let Some(list) = ctx.ks.read_collection::<List>(&key)? else {
        ctx.reply.null();
        return Ok(());
    };
    let index = resolve_index(args.integer(2)?, list.len());
    ctx.reply.optional_bulk(index.and_then(|index| list.get(index)));
    Ok(())
}

/// `LRANGE key start stop`
fn lrange(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let start = args.integer(2)?;
    let stop = args.integer(3)?;
    let key = ctx.key(args, 1);
    let Some(list) = ctx.ks.read_collection::<List>(&key)? else {
        ctx.reply.raw(shared::EMPTY_ARRAY);
        return Ok(());
    };

    let (first, count) = resolve_range(start, stop, list.len());
    ctx.reply.array(count);
    if count > 0 {
        list.iter_from(first).take(count).for_each(|element| ctx.reply.bulk(element));
    }
    Ok(())
}

/// `LPOS key element [RANK rank] [COUNT num-matches] [MAXLEN len]`
fn lpos(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let (query, wants_array) = parse_lpos_options(args)?;
    let key = ctx.key(args, 1);
    let found = match ctx.ks.read_collection::<List>(&key)? {
        Some(list) => list.positions(args.get(2), query),
        None => Vec::new(),
    };

    if wants_array {
        ctx.reply.array(found.len());
        found.into_iter().for_each(|index| ctx.reply.count(index));
    } else {
        match found.first() {
            Some(&index) => ctx.reply.count(index),
            None => ctx.reply.null(),
        }
    }
    Ok(())
}

/// The parsed options of LPOS, and whether the reply is an array (`COUNT`).
fn parse_lpos_options(args: &Args<'_>) -> Result<(PositionQuery, bool), CommandError> {
    let mut query = PositionQuery { rank: 1, count: 1, max_len: 0 };
    let mut wants_array = false;
    let at_least_0 = |index, refusal| {
        let number = args.integer_at_least(index, 0, refusal)?;
        Ok::<_, CommandError>(usize::try_from(number).unwrap_or(usize::MAX))
    };

    for at in (3..args.len()).step_by(2) {
        if at + 1 == args.len() {
            return Err(CommandError::Syntax);
        }

        if args.is(at, "RANK") {
            query.rank = args.signed_count(at + 1)?;
            if query.rank == 0 {
                return Err(CommandError::coded(
                    "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... \
                     or use negative to start from the end of the list",
                ));
            }
        } else if args.is(at, "COUNT") {
            query.count = at_least_0(at + 1, "ERR COUNT can't be negative")?;
            wants_array = true;
        } else if args.is(at, "MAXLEN") {
            query.max_len = at_least_0(at + 1, "ERR MAXLEN can't be negative")?;
        } else {
            return Err(CommandError::Syntax);
        }
    }

    Ok((query, wants_array))
}

/// `LSET key index element`
fn lset(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let mut list = ctx.ks.collection_mut::<List>(&key)?.ok_or(CommandError::NoSuchKey)?;
    let index = resolve_index(args.integer(2)?, list.len()).ok_or(CommandError::IndexOutOfRange)?;
    if !list.set(index, args.get(3), &ctx.settings.encoding) {
        return Err(CommandError::IndexOutOfRange);
    }
    drop(list);
    ctx.notify_changed(&key, EventClass::LIST, "lset");
    ctx.reply.ok();
    Ok(())
}

/// `LINSERT key BEFORE|AFTER pivot element`
fn linsert(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let after = args.is(2, "AFTER");
    if !after && !args.is(2, "BEFORE") {
        return Err(CommandError::Syntax);
    }

    let key = ctx.key(args, 1);
    let Some(mut list) = ctx.ks.collection_mut::<List>(&key)? else {
        ctx.reply.integer(0);
        return Ok(());
    };
    if !list.insert_beside(args.get(3), after, args.get(4), &ctx.settings.encoding) {
        ctx.reply.integer(-1);
        return Ok(());
    }

    let len = list.len();
    drop(list);
    ctx.notify_changed(&key, EventClass::LIST, "linsert");
    ctx.reply.count(len);
    Ok(())
}

/// `LREM key count element`
fn lrem(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let count = args.signed_count(2)?;
    let key = ctx.key(args, 1);
    let removed = match ctx.ks.collection_mut::<List>(&key)? {
        Some(mut list) => list.remove(count, args.get(3), &ctx.settings.encoding),
        None => 0,
    };
    if removed > 0 {
        ctx.notify_changed(&key, EventClass::LIST, "lrem");
        ctx.ks.remove_if_empty::<List>(&key);
    }
    ctx.reply.count(removed);
    Ok(())
}

/// `LTRIM key start stop`
fn ltrim(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let start = args.integer(2)?;
    let stop = args.integer(3)?;
    let key = ctx.key(args, 1);
    let Some(mut list) = ctx.ks.collection_mut::<List>(&key)? else {
        ctx.reply.ok();
        return Ok(());
    };

    let (first, count) = resolve_range(start, stop, list.len());
    if count == 0 {
        drop(list);
        // Remove the key with the whole list, so that the list is freed after the lock is released.
        ctx.ks.remove(&key);
        ctx.notify_changed(&key, EventClass::LIST, "ltrim");
        ctx.ks.publish_event(&key, EventClass::GENERIC, "del");
    } else {
        list.trim(first, first + count - 1, &ctx.settings.encoding);
        drop(list);
        ctx.notify_changed(&key, EventClass::LIST, "ltrim");
    }

    ctx.reply.ok();
    Ok(())
}
