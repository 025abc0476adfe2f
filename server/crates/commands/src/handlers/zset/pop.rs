//! ZPOPMIN, ZPOPMAX, ZMPOP, and the blocking variants.

use rondache_protocol::resp::writer::ReplyWriter;
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
    timeout,
    timeout::TimeoutReply,
};
use rondache_store::{key::Key, observer::EventClass, types::zset::ZSet, util::number::parse_i64};

use crate::handlers::ctx::Ctx;

/// The end at which members are popped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PopEnd {
    Min,
    Max,
}

impl PopEnd {
    fn parse(args: &Args<'_>, at: usize) -> Result<Self, CommandError> {
        if args.is(at, "min") {
            Ok(Self::Min)
        } else if args.is(at, "max") {
            Ok(Self::Max)
        } else {
            Err(CommandError::Syntax)
        }
    }

    fn event_name(self) -> &'static str {
        match self {
            Self::Min => "zpopmin",
            Self::Max => "zpopmax",
        }
    }
}

/// The form of the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReplyLayout {
    /// Alternating members and scores.
    Flat,
    /// An array of pairs.
    Pairs,
    /// The key, then alternating members and scores.
    KeyAndFlat,
    /// The key and an array of pairs.
    KeyAndPairs,
}

impl ReplyLayout {
    fn write_header(self, reply: &mut ReplyWriter<'_>, key: &[u8], members: usize) {
        match self {
            Self::Flat => reply.array(members.saturating_mul(2)),
            Self::Pairs => reply.array(members),
            Self::KeyAndFlat => {
                reply.array(members.saturating_mul(2).saturating_add(1));
                reply.bulk(key);
            }
            Self::KeyAndPairs => {
                reply.array(2);
                reply.bulk(key);
                reply.array(members);
            }
        }
    }

    fn write_member(self, reply: &mut ReplyWriter<'_>, member: &[u8], score: f64) {
        if matches!(self, Self::Pairs | Self::KeyAndPairs) {
            reply.array(2);
        }
        reply.bulk(member);
        reply.double(score);
    }
}

/// How many members to pop, from which end of the set, and the layout of the reply.
#[derive(Clone, Copy, Debug)]
struct PopRequest {
    end: PopEnd,
    count: usize,
    form: ReplyLayout,
}

impl PopRequest {
    /// Pops from the key and writes the reply. Returns `false`, and writes nothing, if there is no such key.
    fn run(self, ctx: &mut Ctx<'_, '_>, key: &Key<'_>) -> Result<bool, CommandError> {
        let recording = ctx.ks.records_effects();
        let Some(mut set) = ctx.ks.collection_mut::<ZSet>(key)? else { return Ok(false) };
        let count = self.count.min(set.len());
        self.form.write_header(&mut ctx.reply, key.bytes, count);

        let mut popped: Vec<Vec<u8>> = Vec::new();
        let mut visit = |member: &[u8], score| {
            self.form.write_member(&mut ctx.reply, member, score);
            if recording {
                popped.push(member.to_vec());
            }
        };
        match self.end {
            PopEnd::Min if count == set.len() => _ = set.remove_ranks(0..count, visit),
            // Remove one at a time, like the replicas' ZREM. A bulk removal would give owner and replicas different
            // ZSCAN orders.
            PopEnd::Min => (0..count).for_each(|_| _ = set.remove_ranks(0..1, &mut visit)),
            // The highest member must come first in the reply, so pop one at a time.
            PopEnd::Max => {
                for _ in 0..count {
                    let len = set.len();
                    set.remove_ranks(len - 1..len, &mut visit);
                }
            }
        }
        drop(set);

        if count > 0 {
            ctx.notify_changed(key, EventClass::ZSET, self.end.event_name());
            ctx.ks.remove_if_empty::<ZSet>(key);
        }
        if !popped.is_empty() {
            let mut effect: Vec<&[u8]> = vec![b"ZREM", key.bytes];
            effect.extend(popped.iter().map(Vec::as_slice));
            ctx.ks.record_effect(key, &effect);
        }
        Ok(true)
    }

    /// Pops from the first key that exists, and writes the reply. Returns `false` if none of the keys exists.
    fn run_on_first_existing_key<'k>(
        self,
        ctx: &mut Ctx<'_, '_>,
        keys: impl Iterator<Item = &'k [u8]>,
    ) -> Result<bool, CommandError> {
        for bytes in keys {
            let key = ctx.ks.key(bytes);
            if self.run(ctx, &key)? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// `ZPOPMIN key [count]`
pub(super) fn zpopmin(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    pop_from_single_key(ctx, args, PopEnd::Min)
}

/// `ZPOPMAX key [count]`
pub(super) fn zpopmax(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    pop_from_single_key(ctx, args, PopEnd::Max)
}

fn pop_from_single_key(ctx: &mut Ctx<'_, '_>, args: &Args<'_>, end: PopEnd) -> CommandResult {
    if args.len() > 3 {
        return Err(CommandError::Syntax);
    }
    let has_count = args.len() == 3;
    let count = if has_count { parse_at_least(args, 2, 0, "ERR value is out of range, must be positive")? } else { 1 };
    // With a count, RESP3 replies contain pairs. A single member is flat.
    let form = if has_count && count > 0 && ctx.reply.is_resp3() { ReplyLayout::Pairs } else { ReplyLayout::Flat };
    let key = ctx.key(args, 1);
    if !(PopRequest { end, count, form }).run(ctx, &key)? {
        ctx.reply.array(0);
    }
    Ok(())
}

/// Parses an integer of at least `least`. `refusal` is the error for anything else.
fn parse_at_least(args: &Args<'_>, at: usize, least: usize, refusal: &'static str) -> Result<usize, CommandError> {
    let number = parse_i64(args.get(at)).and_then(|number| usize::try_from(number).ok());
    number.filter(|&number| number >= least).ok_or(CommandError::coded(refusal))
}

/// `ZMPOP numkeys key [key …] MIN|MAX [COUNT count]`
pub(super) fn zmpop(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let (keys, pop) = parse_zmpop_args(args, 1)?;
    if !pop.run_on_first_existing_key(ctx, args.from(2).take(keys))? {
        ctx.reply.null_array();
    }
    Ok(())
}

/// `BZMPOP timeout numkeys key [key …] MIN|MAX [COUNT count]`
pub(super) fn bzmpop(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let (keys, pop) = parse_zmpop_args(args, 2)?;
    let timeout_ms = timeout::parse_seconds_timeout_ms(args, 1, ctx.now())?;
    pop_or_block(ctx, pop, args.from(3).take(keys), timeout_ms)
}

/// Parses `numkeys key [key …] MIN|MAX [COUNT count]`. Returns the number of keys, and what to pop.
fn parse_zmpop_args(args: &Args<'_>, count_at: usize) -> Result<(usize, PopRequest), CommandError> {
    let keys = parse_at_least(args, count_at, 1, "ERR numkeys should be greater than 0")?;
    let end_at = keys.checked_add(count_at + 1).filter(|&at| at < args.len()).ok_or(CommandError::Syntax)?;
    let end = PopEnd::parse(args, end_at)?;
    let count = match args.len() - end_at - 1 {
        0 => 1,
        2 if args.is(end_at + 1, "count") => parse_at_least(args, end_at + 2, 1, "ERR count should be greater than 0")?,
        _ => return Err(CommandError::Syntax),
    };
    Ok((keys, PopRequest { end, count, form: ReplyLayout::KeyAndPairs }))
}

/// `BZPOPMIN key [key …] timeout`
pub(super) fn bzpopmin(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    pop_one_or_block(ctx, args, PopEnd::Min)
}

/// `BZPOPMAX key [key …] timeout`
pub(super) fn bzpopmax(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    pop_one_or_block(ctx, args, PopEnd::Max)
}

fn pop_one_or_block(ctx: &mut Ctx<'_, '_>, args: &Args<'_>, end: PopEnd) -> CommandResult {
    let timeout_at = args.len() - 1;
    let timeout_ms = timeout::parse_seconds_timeout_ms(args, timeout_at, ctx.now())?;
    let pop = PopRequest { end, count: 1, form: ReplyLayout::KeyAndFlat };
    pop_or_block(ctx, pop, args.from(1).take(timeout_at - 1), timeout_ms)
}

fn pop_or_block<'k>(
    ctx: &mut Ctx<'_, '_>,
    pop: PopRequest,
    keys: impl Iterator<Item = &'k [u8]> + Clone,
    timeout_ms: Option<u64>,
) -> CommandResult {
    if !pop.run_on_first_existing_key(ctx, keys.clone())? {
        ctx.block(keys.map(Box::from).collect(), timeout_ms, TimeoutReply::NullArray);
    }
    Ok(())
}
