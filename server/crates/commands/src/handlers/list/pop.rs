//! The commands that pop elements: LPOP, RPOP, LMPOP, LMOVE, RPOPLPUSH, and their blocking variants.

use rondache_protocol::resp::writer::shared;
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
    timeout,
    timeout::TimeoutReply,
};
use rondache_store::{
    key::Key,
    object::{Kind, WrongType},
    observer::EventClass,
    types::{bytestr::ByteStr, list::List},
};

use super::ListEnd;
use crate::handlers::ctx::Ctx;

/// `LPOP key [count]`
pub(super) fn lpop(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    pop(ctx, args, ListEnd::Head)
}

/// `RPOP key [count]`
pub(super) fn rpop(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    pop(ctx, args, ListEnd::Tail)
}

fn pop(ctx: &mut Ctx<'_, '_>, args: &Args<'_>, end: ListEnd) -> CommandResult {
    let count = match args.len() {
        2 => None,
        3 => Some(args.integer_at_least(2, 0, "ERR value is out of range, must be positive")?),
        _ => return Err(CommandError::Arity(ctx.spec.name.into())),
    };
    let key = ctx.key(args, 1);
    match count {
        None if pop_one(ctx, &key, end)? => {}
        None => ctx.reply.null(),
        Some(_) if !ctx.ks.has_collection::<List>(&key)? => ctx.reply.null_array(),
        Some(0) => ctx.reply.raw(shared::EMPTY_ARRAY),
        Some(count) => drop(pop_many(ctx, &key, end, usize::try_from(count).unwrap_or(usize::MAX))?),
    }
    Ok(())
}

/// Pops an element into the reply. Returns `false`, and writes nothing, if there is none.
fn pop_one(ctx: &mut Ctx<'_, '_>, key: &Key<'_>, end: ListEnd) -> Result<bool, CommandError> {
    let Some(mut list) = ctx.ks.collection_mut::<List>(key)? else { return Ok(false) };
    let Some(element) = end.peek(&list) else { return Ok(false) };
    ctx.reply.bulk(element);
    end.drop_from(&mut list, 1, &ctx.settings.encoding);
    let is_empty = list.is_empty();
    drop(list);
    finish_pop(ctx, key, end, is_empty);
    Ok(true)
}

/// Pops up to `count` elements into the reply, as an array, and returns their number. If it is 0, nothing was written.
fn pop_many(ctx: &mut Ctx<'_, '_>, key: &Key<'_>, end: ListEnd, count: usize) -> Result<usize, CommandError> {
    let Some(mut list) = ctx.ks.collection_mut::<List>(key)? else { return Ok(0) };
    let count = count.min(list.len());
    ctx.reply.array(count);
    match end {
        ListEnd::Head => list.iter().take(count).for_each(|element| ctx.reply.bulk(element)),
        ListEnd::Tail => list.iter_back().take(count).for_each(|element| ctx.reply.bulk(element)),
    }

    // If all elements are popped, remove the key with the whole list, so that it is freed after the lock is released.
    let is_whole = count == list.len();
    if !is_whole {
        end.drop_from(&mut list, count, &ctx.settings.encoding);
    }
    drop(list);
    finish_pop(ctx, key, end, is_whole);
    Ok(count)
}

/// Emits the keyspace events of a pop, and deletes the key if its last element was popped.
fn finish_pop(ctx: &mut Ctx<'_, '_>, key: &Key<'_>, end: ListEnd, was_last: bool) {
    if was_last {
        ctx.ks.remove(key);
    }
    ctx.notify_changed(key, EventClass::LIST, end.pop_event());
    if was_last {
        ctx.ks.publish_event(key, EventClass::GENERIC, "del");
    }
}

/// The arguments of LMPOP and BLMPOP, from `numkeys` on.
struct LmpopArgs<'a> {
    args: Args<'a>,
    /// Argument indexes of the keys.
    keys: std::ops::Range<usize>,
    end: ListEnd,
    count: usize,
}

impl<'a> LmpopArgs<'a> {
    /// `numkeys key [key …] LEFT|RIGHT [COUNT count]`
    fn parse(args: &Args<'a>, numkeys_at: usize) -> Result<Self, CommandError> {
        let numkeys = args.integer_at_least(numkeys_at, 1, "ERR numkeys should be greater than 0")?;
        let keys_from = numkeys_at + 1;
        let end_at = usize::try_from(numkeys)
            .ok()
            .and_then(|numkeys| numkeys.checked_add(keys_from))
            .filter(|&end_at| end_at < args.len())
            .ok_or(CommandError::Syntax)?;

        let end = ListEnd::parse(args, end_at)?;
        let count = match args.len() - end_at {
            1 => 1,
            3 if args.is(end_at + 1, "COUNT") => {
                args.integer_at_least(end_at + 2, 1, "ERR count should be greater than 0")?
            }
            _ => return Err(CommandError::Syntax),
        };
        Ok(Self { args: *args, keys: keys_from..end_at, end, count: usize::try_from(count).unwrap_or(usize::MAX) })
    }

    /// Pops from the first key that has elements and for which `may_pop` returns true. Returns `false`, and writes
    /// nothing, if there is none.
    fn pop_from_first_nonempty(
        self,
        ctx: &mut Ctx<'_, '_>,
        mut may_pop: impl FnMut(&mut Ctx<'_, '_>, &Key<'_>) -> bool,
    ) -> Result<bool, CommandError> {
        for index in self.keys {
            let key = ctx.key(&self.args, index);
            if !ctx.ks.has_collection::<List>(&key)? || !may_pop(ctx, &key) {
                continue;
            }

            ctx.reply.array(2);
            ctx.reply.bulk(key.bytes);
            let popped = pop_many(ctx, &key, self.end, self.count)?;
            record_pop_effect(ctx, &key, self.end, popped);
            return Ok(true);
        }
        Ok(false)
    }
}

/// Records a pop as an effect on the key that it changed.
fn record_pop_effect(ctx: &mut Ctx<'_, '_>, key: &Key<'_>, end: ListEnd, count: usize) {
    if ctx.ks.records_effects() {
        let mut digits = itoa::Buffer::new();
        ctx.ks.record_effect(key, &[end.pop_event().as_bytes(), key.bytes, digits.format(count).as_bytes()]);
    }
}

/// `LMPOP numkeys key [key …] LEFT|RIGHT [COUNT count]`
pub(super) fn lmpop(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    if !LmpopArgs::parse(args, 1)?.pop_from_first_nonempty(ctx, |_, _| true)? {
        ctx.reply.null_array();
    }
    Ok(())
}

/// `LMOVE source destination LEFT|RIGHT LEFT|RIGHT`
pub(super) fn lmove(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let from = ListEnd::parse(args, 3)?;
    let to = ListEnd::parse(args, 4)?;
    move_or_reply_null(ctx, args, from, to)
}

/// `RPOPLPUSH source destination`
pub(super) fn rpoplpush(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    move_or_reply_null(ctx, args, ListEnd::Tail, ListEnd::Head)
}

fn move_or_reply_null(ctx: &mut Ctx<'_, '_>, args: &Args<'_>, from: ListEnd, to: ListEnd) -> CommandResult {
    let source = ctx.key(args, 1);
    let destination = ctx.key(args, 2);
    if !move_element(ctx, &source, &destination, from, to)? {
        ctx.reply.null();
    }
    Ok(())
}

/// Moves an element and writes it as the reply. Returns `false`, and writes nothing, if the source does not exist.
fn move_element(
    ctx: &mut Ctx<'_, '_>,
    source: &Key<'_>,
    destination: &Key<'_>,
    from: ListEnd,
    to: ListEnd,
) -> Result<bool, CommandError> {
    let has_other_type = ctx.ks.kind(destination).is_some_and(|kind| kind != Kind::List);
    let Some(mut list) = ctx.ks.collection_mut::<List>(source)? else { return Ok(false) };
    let Some(element) = from.peek(&list).map(ByteStr::new) else { return Ok(false) };
    if has_other_type {
        return Err(WrongType.into());
    }

    let limits = &ctx.settings.encoding;
    from.drop_from(&mut list, 1, limits);
    // Do not delete an emptied source that is also the destination: the element is pushed back below.
    let was_last = list.is_empty() && source.bytes != destination.bytes;
    drop(list);
    to.push(&mut *ctx.ks.collection_or_insert::<List>(destination)?, element.as_bytes(), limits);
    ctx.reply.bulk(element.as_bytes());
    ctx.notify_changed(destination, EventClass::LIST, to.push_event());

    if was_last {
        ctx.ks.remove(source);
    }
    // `notify_changed` runs for both lists, but a move must add only 1 to `rdb_changes_since_last_save`.
    ctx.ks.decrement_change_count();
    ctx.notify_changed(source, EventClass::LIST, from.pop_event());
    if was_last {
        ctx.ks.publish_event(source, EventClass::GENERIC, "del");
    }

    record_move_effects(ctx, source, destination, (from, to), element.as_bytes());
    Ok(true)
}

/// Within one slot a move is one effect. Over two slots each slot gets its own effect.
fn record_move_effects(
    ctx: &mut Ctx<'_, '_>,
    source: &Key<'_>,
    destination: &Key<'_>,
    (from, to): (ListEnd, ListEnd),
    element: &[u8],
) {
    if source.slot == destination.slot {
        ctx.ks.record_effect(source, &[b"LMOVE", source.bytes, destination.bytes, from.keyword(), to.keyword()]);
    } else {
        ctx.ks.record_effect(source, &[from.pop_event().as_bytes(), source.bytes]);
        ctx.ks.record_effect(destination, &[to.push_event().as_bytes(), destination.bytes, element]);
    }
}

/// `BLPOP key [key …] timeout`
pub(super) fn blpop(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    pop_or_block(ctx, args, ListEnd::Head)
}

/// `BRPOP key [key …] timeout`
pub(super) fn brpop(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    pop_or_block(ctx, args, ListEnd::Tail)
}

fn pop_or_block(ctx: &mut Ctx<'_, '_>, args: &Args<'_>, end: ListEnd) -> CommandResult {
    let keys = 1..args.len() - 1;
    let timeout_ms = timeout::parse_seconds_timeout_ms(args, keys.end, ctx.now())?;

    for index in keys.clone() {
        let key = ctx.key(args, index);
        if !ctx.ks.has_collection::<List>(&key)? || ctx.must_yield_to_earlier_waiters(&key) {
            continue;
        }

        ctx.reply.array(2);
        ctx.reply.bulk(key.bytes);
        pop_one(ctx, &key, end)?;
        record_pop_effect(ctx, &key, end, 1);
        return Ok(());
    }

    ctx.block(keys.map(|index| args.get(index).into()).collect(), timeout_ms, TimeoutReply::NullArray);
    Ok(())
}

/// `BLMPOP timeout numkeys key [key …] LEFT|RIGHT [COUNT count]`
pub(super) fn blmpop(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let request = LmpopArgs::parse(args, 2)?;
    let timeout_ms = timeout::parse_seconds_timeout_ms(args, 1, ctx.now())?;
    let keys = request.keys.clone();
    if !request.pop_from_first_nonempty(ctx, |ctx, key| !ctx.must_yield_to_earlier_waiters(key))? {
        ctx.block(keys.map(|index| args.get(index).into()).collect(), timeout_ms, TimeoutReply::NullArray);
    }
    Ok(())
}

/// `BLMOVE source destination LEFT|RIGHT LEFT|RIGHT timeout`
pub(super) fn blmove(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let from = ListEnd::parse(args, 3)?;
    let to = ListEnd::parse(args, 4)?;
    let timeout_ms = timeout::parse_seconds_timeout_ms(args, 5, ctx.now())?;
    move_or_block(ctx, args, from, to, timeout_ms)
}

/// `BRPOPLPUSH source destination timeout`
pub(super) fn brpoplpush(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let timeout_ms = timeout::parse_seconds_timeout_ms(args, 3, ctx.now())?;
    move_or_block(ctx, args, ListEnd::Tail, ListEnd::Head, timeout_ms)
}

fn move_or_block(
    ctx: &mut Ctx<'_, '_>,
    args: &Args<'_>,
    from: ListEnd,
    to: ListEnd,
    timeout_ms: Option<u64>,
) -> CommandResult {
    let source = ctx.key(args, 1);
    let destination = ctx.key(args, 2);
    let is_there = ctx.ks.has_collection::<List>(&source)?;
    if is_there && !ctx.must_yield_to_earlier_waiters(&source) && move_element(ctx, &source, &destination, from, to)? {
        return Ok(());
    }
    ctx.block(vec![source.bytes.into()], timeout_ms, TimeoutReply::Null);
    Ok(())
}
