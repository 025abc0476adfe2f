//! Sorted sets: <https://valkey.io/commands/?group=sorted-set>. Commands on ranges are in `range.rs`, those that pop
//! members in `pop.rs`, unions, intersections and differences in `algebra.rs`.

mod algebra;
mod pop;
mod range;
#[cfg(test)]
mod tests;

use bitflags::bitflags;
use rondache_protocol::resp::{double::double_text, writer::ReplyWriter};
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
};
use rondache_store::{
    key::Key,
    keyspace::{CollectionMut, Keyspace, Ttl},
    object::Object,
    observer::EventClass,
    types::zset::{Upserted, ZSet},
    util::number::parse_f64,
};

use super::{
    ctx::{Ctx, HandlerList},
    scan_args::{self, ScanArgs, ScannedType},
};

/// The largest number of members in one recorded ZADD, which limits the size of an effect.
const MEMBERS_PER_EFFECT: usize = 512;
/// Bytes that RESP adds to a member in a reply.
const REPLY_BYTES_PER_MEMBER: usize = 8;
/// ZRANDMEMBER with a negative count checks the size of its reply in advance only above this many members.
const REPLY_SIZE_CHECK_ABOVE_MEMBERS: usize = 4096;

/// The handlers of this command family, by command name.
pub(super) const HANDLERS: HandlerList = &[
    ("bzmpop", pop::bzmpop),
    ("bzpopmax", pop::bzpopmax),
    ("bzpopmin", pop::bzpopmin),
    ("zadd", zadd),
    ("zcard", zcard),
    ("zcount", range::zcount),
    ("zdiff", algebra::zdiff),
    ("zdiffstore", algebra::zdiffstore),
    ("zincrby", zincrby),
    ("zinter", algebra::zinter),
    ("zintercard", algebra::zintercard),
    ("zinterstore", algebra::zinterstore),
    ("zlexcount", range::zlexcount),
    ("zmpop", pop::zmpop),
    ("zmscore", zmscore),
    ("zpopmax", pop::zpopmax),
    ("zpopmin", pop::zpopmin),
    ("zrandmember", zrandmember),
    ("zrange", range::zrange),
    ("zrangebylex", range::zrangebylex),
    ("zrangebyscore", range::zrangebyscore),
    ("zrangestore", range::zrangestore),
    ("zrank", zrank),
    ("zrem", zrem),
    ("zremrangebylex", range::zremrangebylex),
    ("zremrangebyrank", range::zremrangebyrank),
    ("zremrangebyscore", range::zremrangebyscore),
    ("zrevrange", range::zrevrange),
    ("zrevrangebylex", range::zrevrangebylex),
    ("zrevrangebyscore", range::zrevrangebyscore),
    ("zrevrank", zrevrank),
    ("zscan", zscan),
    ("zscore", zscore),
    ("zunion", algebra::zunion),
    ("zunionstore", algebra::zunionstore),
];

bitflags! {
    /// ZADD's options.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub(super) struct AddOptions: u8 {
        /// Only add new members.
        const NX = 1;
        /// Only update existing members.
        const XX = 1 << 1;
        /// Only increase scores.
        const GT = 1 << 2;
        /// Only decrease scores.
        const LT = 1 << 3;
        /// Reply with the number of changed members instead of new ones.
        const CH = 1 << 4;
        /// Add to the score, and reply with the result.
        const INCR = 1 << 5;
    }
}

impl AddOptions {
    /// Parses the options, from argument 2 on. Returns them, and the index of the first argument after them.
    fn parse(args: &Args<'_>) -> (Self, usize) {
        let words = [
            ("nx", Self::NX),
            ("xx", Self::XX),
            ("gt", Self::GT),
            ("lt", Self::LT),
            ("ch", Self::CH),
            ("incr", Self::INCR),
        ];

        let mut options = Self::empty();
        let mut at = 2;
        while let Some((_, option)) = words.iter().find(|(word, _)| args.is(at, word)) {
            options |= *option;
            at += 1;
        }
        (options, at)
    }

    fn check_compatible(self, pairs: usize) -> CommandResult {
        if self.contains(Self::NX | Self::XX) {
            return Err(CommandError::coded("ERR XX and NX options at the same time are not compatible"));
        }
        let exclusive = [Self::GT, Self::LT, Self::NX];
        if exclusive.iter().filter(|&&option| self.contains(option)).count() > 1 {
            return Err(CommandError::coded("ERR GT, LT, and/or NX options at the same time are not compatible"));
        }
        if self.contains(Self::INCR) && pairs > 1 {
            return Err(CommandError::coded("ERR INCR option supports a single increment-element pair"));
        }
        Ok(())
    }

    /// Whether the options allow a change from the present score, if there is one, to `score`.
    #[inline]
    fn allows_score_change(self, current: Option<f64>, score: f64) -> bool {
        match current {
            None => !self.contains(Self::XX),
            Some(_) if self.contains(Self::NX) => false,
            Some(current) if score <= current && self.contains(Self::GT) => false,
            Some(current) if score >= current && self.contains(Self::LT) => false,
            Some(_) => true,
        }
    }
}

/// `ZADD key [NX|XX] [GT|LT] [CH] [INCR] score member [score member …]`
fn zadd(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    // Fast path for the most common form, `ZADD key score member`.
    if args.len() == 4
        && let Some(score) = parse_f64(args.get(2))
    {
        return add_members(ctx, &key, AddOptions::empty(), std::iter::once((score, args.get(3))));
    }

    let (options, first) = AddOptions::parse(args);
    let rest = args.len().saturating_sub(first);
    if rest == 0 || !rest.is_multiple_of(2) {
        return Err(CommandError::Syntax);
    }
    options.check_compatible(rest / 2)?;

    if options.contains(AddOptions::INCR) {
        return increment_score(ctx, &key, options, args.float(first)?, args.get(first + 1));
    }

    // Check all scores before adding the first member.
    let scores = (first..args.len()).step_by(2).map(|at| args.float(at)).collect::<Result<Vec<_>, _>>()?;
    add_members(ctx, &key, options, scores.into_iter().zip(args.from(first + 1).step_by(2)))
}

/// `ZINCRBY key increment member`
fn zincrby(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    increment_score(ctx, &key, AddOptions::INCR, args.float(2)?, args.get(3))
}

/// The sorted set to add to. `None` if there is none and `options` forbid to create one.
#[inline]
fn zset_to_add_to<'k, 's>(
    ks: &'k mut Keyspace<'s>,
    key: &'k Key<'k>,
    options: AddOptions,
) -> Result<Option<CollectionMut<'k, 's, ZSet>>, CommandError> {
    Ok(if options.contains(AddOptions::XX) { ks.collection_mut(key)? } else { Some(ks.collection_or_insert(key)?) })
}

/// Adds or updates the members in `entries`, which must not be empty. Replies with the number of new members, plus the
/// updated ones if `CH` is given.
#[inline]
pub(super) fn add_members<'m>(
    ctx: &mut Ctx<'_, '_>,
    key: &Key<'_>,
    options: AddOptions,
    entries: impl Iterator<Item = (f64, &'m [u8])>,
) -> CommandResult {
    let limits = &ctx.settings.encoding;
    let mut added = 0;
    let mut updated = 0;
    if let Some(mut set) = zset_to_add_to(ctx.ks, key, options)? {
        for (score, member) in entries {
            let outcome =
                set.upsert(member, limits, |current| options.allows_score_change(current, score).then_some(score));
            match outcome {
                Upserted::Added => added += 1,
                Upserted::Updated { .. } => updated += 1,
                Upserted::Unchanged | Upserted::Refused => {}
            }
        }
    }

    if added + updated > 0 {
        ctx.notify_changed(key, EventClass::ZSET, "zadd");
    }
    ctx.reply.integer(if options.contains(AddOptions::CH) { added + updated } else { added });
    Ok(())
}

/// Adds to a member's score, and replies with the sum, or with null if `options` forbid the change.
fn increment_score(
    ctx: &mut Ctx<'_, '_>,
    key: &Key<'_>,
    options: AddOptions,
    amount: f64,
    member: &[u8],
) -> CommandResult {
    let limits = &ctx.settings.encoding;
    let mut sum = None;
    let mut outcome = Upserted::Refused;
    if let Some(mut set) = zset_to_add_to(ctx.ks, key, options)? {
        outcome = set.upsert(member, limits, |current| {
            let score = current.map_or(amount, |current| current + amount);
            sum = options.allows_score_change(current, score).then_some(score);
            sum
        });
    }

    if sum.is_some_and(f64::is_nan) {
        return Err(CommandError::coded("ERR resulting score is not a number (NaN)"));
    }
    let Some(score) = sum else {
        ctx.reply.null();
        return Ok(());
    };

    if matches!(outcome, Upserted::Added | Upserted::Updated { .. }) {
        ctx.notify_changed(key, EventClass::ZSET, "zincr");
        // Record the sum, so that replicas do not depend on equal floating-point arithmetic.
        ctx.ks.record_effect(key, &[b"ZADD", key.bytes, double_text(score).as_bytes(), member]);
    }
    ctx.reply.double(score);
    Ok(())
}

/// `ZREM key member [member …]`
fn zrem(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    remove_members(ctx, &key, "zrem", |set| args.from(2).filter(|member| set.remove(member).is_some()).count())
}

/// Calls `remove`, which returns the number of removed members, and replies with that number. Deletes an emptied set.
fn remove_members(
    ctx: &mut Ctx<'_, '_>,
    key: &Key<'_>,
    event: &str,
    remove: impl FnOnce(&mut ZSet) -> usize,
) -> CommandResult {
    let (removed, is_empty) = match ctx.ks.collection_mut::<ZSet>(key)? {
        Some(mut set) => (remove(&mut set), set.is_empty()),
        None => (0, false),
    };

    if removed > 0 {
        ctx.notify_changed(key, EventClass::ZSET, event);
        // Check `is_empty` here, because `remove_if_empty` has to look the key up again.
        if is_empty {
            ctx.ks.remove_if_empty::<ZSet>(key);
        }
    }
    ctx.reply.count(removed);
    Ok(())
}

/// `ZCARD key`
fn zcard(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    ctx.reply.count(ctx.ks.read_collection::<ZSet>(&key)?.as_deref().map_or(0, ZSet::len));
    Ok(())
}

/// `ZSCORE key member`
fn zscore(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    match ctx.ks.read_collection::<ZSet>(&key)?.and_then(|set| set.score(args.get(2))) {
        Some(score) => ctx.reply.double(score),
        None => ctx.reply.null(),
    }
    Ok(())
}

/// `ZMSCORE key member [member …]`
fn zmscore(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let set = ctx.ks.read_collection::<ZSet>(&key)?;
    ctx.reply.array(args.len() - 2);
    for member in args.from(2) {
        match set.as_deref().and_then(|set| set.score(member)) {
            Some(score) => ctx.reply.double(score),
            None => ctx.reply.null(),
        }
    }
    Ok(())
}

/// `ZRANK key member [WITHSCORE]`
fn zrank(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    reply_rank(ctx, args, false)
}

/// `ZREVRANK key member [WITHSCORE]`
fn zrevrank(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    reply_rank(ctx, args, true)
}

fn reply_rank(ctx: &mut Ctx<'_, '_>, args: &Args<'_>, reverse: bool) -> CommandResult {
    let key = ctx.key(args, 1);
    if args.len() > 4 {
        return Err(CommandError::Arity(ctx.spec.name.into()));
    }
    let with_score = args.len() == 4;
    if with_score && !args.is(3, "withscore") {
        return Err(CommandError::Syntax);
    }

    let found = ctx.ks.read_collection::<ZSet>(&key)?.and_then(|set| set.rank(args.get(2), reverse));
    match found {
        Some((rank, score)) if with_score => {
            ctx.reply.array(2);
            ctx.reply.count(rank);
            ctx.reply.double(score);
        }
        Some((rank, _)) => ctx.reply.count(rank),
        None if with_score => ctx.reply.null_array(),
        None => ctx.reply.null(),
    }
    Ok(())
}

/// `ZRANDMEMBER key [count [WITHSCORES]]`
fn zrandmember(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    if args.len() == 2 {
        let set = ctx.ks.read_collection::<ZSet>(&key)?;
        let member = set.as_deref().and_then(|set| set.random(ctx.rng));
        ctx.reply.optional_bulk(member.map(|(member, _)| member));
        return Ok(());
    }

    let count = args.integer(2)?;
    if count == i64::MIN {
        return Err(CommandError::err(format_args!(
            "value is out of range, value must between -{0} and {0}",
            i64::MAX
        )));
    }
    let with_scores = args.len() > 3;
    if args.len() > 4 || (with_scores && !args.is(3, "withscores")) {
        return Err(CommandError::Syntax);
    }
    if with_scores && count.unsigned_abs() > i64::MAX as u64 / 2 {
        return Err(CommandError::coded("ERR value is out of range"));
    }

    let Some(set) = ctx.ks.read_collection::<ZSet>(&key)? else {
        ctx.reply.array(0);
        return Ok(());
    };

    let wanted = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    if count >= 0 && wanted >= set.len() {
        reply_members(&mut ctx.reply, set.iter(), with_scores);
        return Ok(());
    }
    if count >= 0 {
        let picked = set.random_distinct(wanted, ctx.rng);
        reply_members(&mut ctx.reply, picked.into_iter(), with_scores);
        return Ok(());
    }

    // Check the reply's size first: a negative count repeats members, so even a small set can give a huge reply.
    if wanted > REPLY_SIZE_CHECK_ABOVE_MEMBERS && !ctx.reply.has_room_for(estimated_reply_bytes(&set, wanted)) {
        return Err(CommandError::coded("ERR value is out of range"));
    }
    let picked = (0..wanted).map(|_| set.random(ctx.rng).unwrap_or_default());
    reply_members(&mut ctx.reply, picked, with_scores);
    Ok(())
}

/// The approximate length of a reply with this many members.
fn estimated_reply_bytes(set: &ZSet, members: usize) -> usize {
    let member_bytes = set.memory_usage() / set.len().max(1) + REPLY_BYTES_PER_MEMBER;
    members.saturating_mul(member_bytes)
}

/// `ZSCAN key cursor [MATCH pattern] [COUNT count] [NOSCORES]`
fn zscan(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let cursor = scan_args::parse_cursor(args, 2)?;
    let set = ctx.ks.read_collection::<ZSet>(&key)?;
    let Some(set) = set else {
        scan_args::reply_empty_page(&mut ctx.reply);
        return Ok(());
    };

    let options = ScanArgs::parse(args, 3, ScannedType::SortedSet)?;
    scan_args::reply_page(&mut ctx.reply, |reply| {
        let mut replies = 0;
        let next = set.scan(cursor, options.count, |member, score| {
            if !options.matches(member) {
                return;
            }
            reply.bulk(member);
            replies += 1;
            if !options.only_names {
                // Scores are strings in RESP3, too.
                reply.bulk(double_text(score).as_bytes());
                replies += 1;
            }
        });
        (next, replies)
    });
    Ok(())
}

/// Writes an array of members. With scores it is flat in RESP2, and contains pairs in RESP3.
fn reply_members<'e>(
    reply: &mut ReplyWriter<'_>,
    entries: impl ExactSizeIterator<Item = (&'e [u8], f64)>,
    with_scores: bool,
) {
    if !with_scores {
        reply.array(entries.len());
        entries.for_each(|(member, _)| reply.bulk(member));
        return;
    }

    let is_resp3 = reply.is_resp3();
    reply.array(if is_resp3 { entries.len() } else { entries.len().saturating_mul(2) });
    for (member, score) in entries {
        if is_resp3 {
            reply.array(2);
        }
        reply.bulk(member);
        reply.double(score);
    }
}

/// Replaces the value of `key` with `set`, or deletes the key if the set is empty. Replies with the number of members.
///
/// Replicas get the resulting members instead of the command, because they may lack source keys in other slots.
pub(super) fn store_zset_result(ctx: &mut Ctx<'_, '_>, key: &Key<'_>, set: ZSet, event: &str) {
    ctx.reply.count(set.len());
    if set.is_empty() {
        if ctx.ks.remove(key) {
            ctx.notify_changed(key, EventClass::GENERIC, "del");
            ctx.ks.record_effect(key, &[b"DEL", key.bytes]);
        }
        return;
    }

    if ctx.ks.records_effects() {
        record_result_as_effects(ctx, key, &set);
    }
    ctx.ks.put_object(key, Object::ZSet(set), Ttl::Clear);
    ctx.notify_changed(key, EventClass::ZSET, event);
}

fn record_result_as_effects(ctx: &mut Ctx<'_, '_>, key: &Key<'_>, set: &ZSet) {
    ctx.ks.record_effect(key, &[b"DEL", key.bytes]);

    // Replicate the members in storage order, so that a ZSCAN cursor means the same on a replica.
    let mut chunk = Vec::new();
    let mut left = set.len();
    set.iter_stored_from(0).for_each(|(member, score)| {
        chunk.push((double_text(score), member.to_vec()));
        left -= 1;
        if chunk.len() == MEMBERS_PER_EFFECT || left == 0 {
            let mut effect: Vec<&[u8]> = vec![b"ZADD", key.bytes];
            effect.extend(chunk.iter().flat_map(|(score, member)| [score.as_bytes(), member]));
            ctx.ks.record_effect(key, &effect);
            chunk.clear();
        }
    });
}
