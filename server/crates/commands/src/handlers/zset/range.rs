//! The commands on ranges of members: ZRANGE and its variants, ZCOUNT, ZLEXCOUNT and ZREMRANGEBY…. A range is given by
//! ranks, by scores, or by members.

use std::ops::Range;

use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
};
use rondache_store::types::zset::{Iter, LexRange, ScoreRange, ZSet};

use super::{remove_members, reply_members, store_zset_result};
use crate::handlers::ctx::Ctx;

/// Whether a range is given by ranks, by scores, or lexicographically.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RangeKind {
    Rank,
    Score,
    Lex,
}

/// A range of members.
#[derive(Clone, Copy, Debug)]
enum Bounds<'a> {
    /// Ranks of the first and the last member. Negative ones count from the end.
    Ranks {
        start: i64,
        stop: i64,
    },
    Scores(ScoreRange),
    Members(LexRange<'a>),
}

impl<'a> Bounds<'a> {
    /// Parses the range's lower and upper bound from the arguments at `min_at` and `max_at`.
    fn parse(by: RangeKind, args: &Args<'a>, min_at: usize, max_at: usize) -> Result<Self, CommandError> {
        let min = args.get(min_at);
        let max = args.get(max_at);
        match by {
            RangeKind::Rank => Ok(Self::Ranks { start: args.integer(min_at)?, stop: args.integer(max_at)? }),
            RangeKind::Score => ScoreRange::parse(min, max)
                .map(Self::Scores)
                .ok_or(CommandError::coded("ERR min or max is not a float")),
            RangeKind::Lex => LexRange::parse(min, max)
                .map(Self::Members)
                .ok_or(CommandError::coded("ERR min or max not valid string range item")),
        }
    }

    /// The ascending ranks of the range's members. With `reverse`, `start` and `stop` count from the highest score.
    fn ranks(&self, set: &ZSet, reverse: bool) -> Range<usize> {
        match self {
            Self::Scores(range) => set.ranks_in_score_range(range),
            Self::Members(range) => set.ranks_in_lex_range(range),
            Self::Ranks { start, stop } => {
                let ranks = resolve_index_range(*start, *stop, set.len());
                if reverse { set.len() - ranks.end..set.len() - ranks.start } else { ranks }
            }
        }
    }
}

/// The positions from `start` to `stop`, both inclusive, in a sequence of `len`.
fn resolve_index_range(start: i64, stop: i64, len: usize) -> Range<usize> {
    let clamp = |position: i64, offset: i64| {
        let len_signed = i64::try_from(len).unwrap_or(i64::MAX);
        let from_front = if position < 0 { position.saturating_add(len_signed) } else { position };
        usize::try_from(from_front.saturating_add(offset)).unwrap_or(0).min(len)
    };
    let start = clamp(start, 0);
    let end = clamp(stop, 1);
    start..end.max(start)
}

/// The parsed arguments of a range command.
#[derive(Clone, Copy, Debug)]
struct RangeQuery<'a> {
    bounds: Bounds<'a>,
    reverse: bool,
    with_scores: bool,
    /// LIMIT: how many members to skip. A negative number skips all.
    offset: i64,
    /// LIMIT: the largest number of members. A negative number means all.
    count: i64,
}

/// What the name of a range command already decides. ZREVRANGEBYSCORE, for example, implies BYSCORE and REV.
#[derive(Clone, Copy, Debug)]
struct RangeCommandSyntax {
    /// Index of the source key. The ends of the range follow it.
    source_at: usize,
    by: Option<RangeKind>,
    reverse: Option<bool>,
    may_have_scores: bool,
}

impl RangeCommandSyntax {
    const fn with_implied_options(by: RangeKind, reverse: bool) -> Self {
        Self { source_at: 1, by: Some(by), reverse: Some(reverse), may_have_scores: true }
    }

    fn parse<'a>(mut self, args: &Args<'a>) -> Result<RangeQuery<'a>, CommandError> {
        let mut with_scores = false;
        let mut offset = 0;
        let mut count = -1;
        let mut at = self.source_at + 3;
        while at < args.len() {
            if self.may_have_scores && args.is(at, "withscores") {
                with_scores = true;
            } else if args.is(at, "limit") && at + 2 < args.len() {
                offset = args.integer(at + 1)?;
                count = args.integer(at + 2)?;
                at += 2;
            } else if self.reverse.is_none() && args.is(at, "rev") {
                self.reverse = Some(true);
            } else if self.by.is_none() && args.is(at, "bylex") {
                self.by = Some(RangeKind::Lex);
            } else if self.by.is_none() && args.is(at, "byscore") {
                self.by = Some(RangeKind::Score);
            } else {
                return Err(CommandError::Syntax);
            }
            at += 1;
        }

        let by = self.by.unwrap_or(RangeKind::Rank);
        let reverse = self.reverse.unwrap_or(false);
        if count != -1 && by == RangeKind::Rank {
            return Err(CommandError::coded(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        // As in Valkey, a range of ranks accepts `LIMIT offset -1`, and ignores it.
        let offset = if by == RangeKind::Rank { 0 } else { offset };
        if with_scores && by == RangeKind::Lex {
            return Err(CommandError::coded("ERR syntax error, WITHSCORES not supported in combination with BYLEX"));
        }

        let ends = (self.source_at + 1, self.source_at + 2);
        // With REV, a score or lex range is given as `max min`, so swap the two arguments.
        let (min_at, max_at) = if reverse && by != RangeKind::Rank { (ends.1, ends.0) } else { ends };
        Ok(RangeQuery { bounds: Bounds::parse(by, args, min_at, max_at)?, reverse, with_scores, offset, count })
    }
}

impl RangeQuery<'_> {
    /// The selected ranks, from the lowest.
    fn ranks(&self, set: &ZSet) -> Range<usize> {
        let ranks = self.bounds.ranks(set, self.reverse);
        let skipped = usize::try_from(self.offset).unwrap_or(usize::MAX).min(ranks.len());
        let left = ranks.len() - skipped;
        let taken = usize::try_from(self.count).map_or(left, |count| count.min(left));
        if self.reverse {
            let end = ranks.end - skipped;
            end - taken..end
        } else {
            let start = ranks.start + skipped;
            start..start + taken
        }
    }

    fn select<'s>(&self, set: &'s ZSet) -> Iter<'s> {
        set.range(self.ranks(set), self.reverse)
    }
}

/// `ZRANGE key start stop [BYSCORE|BYLEX] [REV] [LIMIT offset count] [WITHSCORES]`
pub(super) fn zrange(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    reply_range(ctx, args, RangeCommandSyntax { source_at: 1, by: None, reverse: None, may_have_scores: true })
}

/// `ZREVRANGE key start stop [WITHSCORES]`
pub(super) fn zrevrange(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    reply_range(ctx, args, RangeCommandSyntax::with_implied_options(RangeKind::Rank, true))
}

/// `ZRANGEBYSCORE key min max [WITHSCORES] [LIMIT offset count]`
pub(super) fn zrangebyscore(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    reply_range(ctx, args, RangeCommandSyntax::with_implied_options(RangeKind::Score, false))
}

/// `ZREVRANGEBYSCORE key max min [WITHSCORES] [LIMIT offset count]`
pub(super) fn zrevrangebyscore(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    reply_range(ctx, args, RangeCommandSyntax::with_implied_options(RangeKind::Score, true))
}

/// `ZRANGEBYLEX key min max [LIMIT offset count]`
pub(super) fn zrangebylex(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    reply_range(ctx, args, RangeCommandSyntax::with_implied_options(RangeKind::Lex, false))
}

/// `ZREVRANGEBYLEX key max min [LIMIT offset count]`
pub(super) fn zrevrangebylex(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    reply_range(ctx, args, RangeCommandSyntax::with_implied_options(RangeKind::Lex, true))
}

fn reply_range(ctx: &mut Ctx<'_, '_>, args: &Args<'_>, form: RangeCommandSyntax) -> CommandResult {
    let key = ctx.key(args, 1);
    let query = form.parse(args)?;
    match ctx.ks.read_collection::<ZSet>(&key)? {
        Some(set) => reply_members(&mut ctx.reply, query.select(&set), query.with_scores),
        None => ctx.reply.array(0),
    }
    Ok(())
}

/// `ZRANGESTORE destination source min max [BYSCORE|BYLEX] [REV] [LIMIT offset count]`
pub(super) fn zrangestore(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let destination = ctx.key(args, 1);
    let source = ctx.key(args, 2);
    let query = RangeCommandSyntax { source_at: 2, by: None, reverse: None, may_have_scores: false }.parse(args)?;
    let limits = &ctx.settings.encoding;
    let mut stored = ZSet::new();
    if let Some(set) = ctx.ks.read_collection::<ZSet>(&source)? {
        for (member, score) in set.range(query.ranks(&set), false) {
            stored.insert(member, score, limits);
        }
    }
    store_zset_result(ctx, &destination, stored, "zrangestore");
    Ok(())
}

/// `ZCOUNT key min max`
pub(super) fn zcount(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    reply_count_in_range(ctx, args, RangeKind::Score)
}

/// `ZLEXCOUNT key min max`
pub(super) fn zlexcount(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    reply_count_in_range(ctx, args, RangeKind::Lex)
}

fn reply_count_in_range(ctx: &mut Ctx<'_, '_>, args: &Args<'_>, by: RangeKind) -> CommandResult {
    let key = ctx.key(args, 1);
    let bounds = Bounds::parse(by, args, 2, 3)?;
    let set = ctx.ks.read_collection::<ZSet>(&key)?;
    ctx.reply.count(set.as_deref().map_or(0, |set| bounds.ranks(set, false).len()));
    Ok(())
}

/// `ZREMRANGEBYRANK key start stop`
pub(super) fn zremrangebyrank(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    remove_range(ctx, args, RangeKind::Rank, "zremrangebyrank")
}

/// `ZREMRANGEBYSCORE key min max`
pub(super) fn zremrangebyscore(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    remove_range(ctx, args, RangeKind::Score, "zremrangebyscore")
}

/// `ZREMRANGEBYLEX key min max`
pub(super) fn zremrangebylex(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    remove_range(ctx, args, RangeKind::Lex, "zremrangebylex")
}

fn remove_range(ctx: &mut Ctx<'_, '_>, args: &Args<'_>, by: RangeKind, event: &str) -> CommandResult {
    let key = ctx.key(args, 1);
    let bounds = Bounds::parse(by, args, 2, 3)?;
    remove_members(ctx, &key, event, |set| set.remove_ranks(bounds.ranks(set, false), |_, _| {}))
}

#[cfg(test)]
mod tests {
    use super::resolve_index_range;

    #[test]
    fn positions_may_count_from_the_end() {
        assert_eq!(resolve_index_range(0, -1, 5), 0..5);
        assert_eq!(resolve_index_range(-2, -1, 5), 3..5);
        assert_eq!(resolve_index_range(1, 1, 5), 1..2);
    }

    #[test]
    fn positions_beyond_the_ends_are_cut() {
        assert_eq!(resolve_index_range(-9, 2, 5), 0..3);
        assert_eq!(resolve_index_range(3, 99, 5), 3..5);
        assert_eq!(resolve_index_range(i64::MIN, i64::MAX, 5), 0..5);
    }

    #[test]
    fn ranges_without_room_are_empty() {
        assert!(resolve_index_range(3, 2, 5).is_empty());
        assert!(resolve_index_range(5, 9, 5).is_empty());
        assert!(resolve_index_range(0, -9, 5).is_empty());
        assert!(resolve_index_range(0, -1, 0).is_empty());
    }
}
