//! ZUNION, ZINTER, ZDIFF, their STORE variants, and ZINTERCARD. Their sources are sorted sets and plain sets. Members
//! of plain sets have a score of 1.

use std::{borrow::Cow, ops::ControlFlow};

use hashbrown::hash_map::Entry;
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
};
use rondache_store::{
    keyspace::Keyspace,
    object::{Kind, Object},
    types::{
        hashing::{KeyedHashBuilder, KeyedMap},
        item::Item,
        set::Set,
        zset::ZSet,
    },
    util::number::{parse_f64, parse_i64},
};

use super::{reply_members, store_zset_result};
use crate::handlers::{ctx::Ctx, sources::Sources};

/// How the scores of a member in several sets are combined.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Aggregate {
    #[default]
    Sum,
    Min,
    Max,
}

impl Aggregate {
    /// Combines two scores. The sum of opposite infinities is 0.
    fn combine(self, total: f64, score: f64) -> f64 {
        match self {
            Self::Sum => nan_to_zero(total + score),
            Self::Min if score < total => score,
            Self::Max if score > total => score,
            Self::Min | Self::Max => total,
        }
    }
}

fn nan_to_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

/// The options that a command accepts.
#[derive(Clone, Copy, Debug, Default)]
struct AcceptedOptions {
    /// WEIGHTS and AGGREGATE.
    weights: bool,
    /// WITHSCORES
    scores: bool,
    /// LIMIT
    limit: bool,
}

/// The options after the keys.
#[derive(Clone, Debug, Default)]
struct Options {
    /// The factor for the scores of each set. Empty if all are 1.
    weights: Vec<f64>,
    aggregate: Aggregate,
    with_scores: bool,
    /// The largest number of members to count. 0: no limit.
    limit: usize,
}

impl Options {
    /// Parses the options, from argument `at` on.
    fn parse(args: &Args<'_>, mut at: usize, keys: usize, accepts: AcceptedOptions) -> Result<Self, CommandError> {
        let mut options = Self::default();
        while at < args.len() {
            let behind = args.len() - at - 1;
            if accepts.weights && behind >= keys && args.is(at, "weights") {
                let weight =
                    |index| parse_f64(args.get(index)).ok_or(CommandError::coded("ERR weight value is not a float"));
                options.weights = (at + 1..=at + keys).map(weight).collect::<Result<_, _>>()?;
                at += keys;
            } else if accepts.weights && behind >= 1 && args.is(at, "aggregate") {
                at += 1;
                options.aggregate = match args.get(at) {
                    word if word.eq_ignore_ascii_case(b"sum") => Aggregate::Sum,
                    word if word.eq_ignore_ascii_case(b"min") => Aggregate::Min,
                    word if word.eq_ignore_ascii_case(b"max") => Aggregate::Max,
                    _ => return Err(CommandError::Syntax),
                };
            } else if accepts.scores && args.is(at, "withscores") {
                options.with_scores = true;
            } else if accepts.limit && behind >= 1 && args.is(at, "limit") {
                at += 1;
                options.limit = parse_i64(args.get(at))
                    .and_then(|limit| usize::try_from(limit).ok())
                    .ok_or(CommandError::coded("ERR LIMIT can't be negative"))?;
            } else {
                return Err(CommandError::Syntax);
            }
            at += 1;
        }

        Ok(options)
    }

    /// The factor for the scores of the set with this index.
    fn weight(&self, index: usize) -> f64 {
        self.weights.get(index).copied().unwrap_or(1.0)
    }
}

/// Parses the `numkeys` argument at `count_at`, and checks that at least so many arguments follow it.
fn parse_numkeys(args: &Args<'_>, count_at: usize, command: &str) -> Result<usize, CommandError> {
    let count = args.integer(count_at)?;
    if count < 1 {
        return Err(CommandError::err(format_args!("at least 1 input key is needed for '{command}' command")));
    }
    usize::try_from(count).ok().filter(|&count| count < args.len() - count_at).ok_or(CommandError::Syntax)
}

/// A member of a set or sorted set. It is `Cow::Owned` only if a set stores it as an integer, which must be formatted.
type Member<'a> = Cow<'a, [u8]>;
type ScoredMembers<'a> = Vec<(Member<'a>, f64)>;

/// The value of one source key: a set, a sorted set, or nothing.
#[derive(Clone, Copy)]
enum SourceSet<'a> {
    Nothing,
    Set(&'a Set),
    ZSet(&'a ZSet),
}

/// A source, with the factor for its scores.
#[derive(Clone, Copy)]
struct WeightedSource<'a> {
    held: SourceSet<'a>,
    weight: f64,
}

impl<'a> SourceSet<'a> {
    fn from_object(object: Option<&'a Object>) -> Self {
        match object {
            Some(Object::Set(set)) => Self::Set(set),
            Some(Object::ZSet(set)) => Self::ZSet(set),
            _ => Self::Nothing,
        }
    }

    fn len(self) -> usize {
        match self {
            Self::Nothing => 0,
            Self::Set(set) => set.len(),
            Self::ZSet(set) => set.len(),
        }
    }

    fn score(self, member: &[u8]) -> Option<f64> {
        match self {
            Self::Nothing => None,
            Self::Set(set) => set.contains(member).then_some(1.0),
            Self::ZSet(set) => set.score(member),
        }
    }

    /// Calls `visit` with each member and its score, until `visit` returns `Break`.
    fn for_each(self, mut visit: impl FnMut(Member<'a>, f64) -> ControlFlow<()>) {
        // The caller does not need to know whether `visit` stopped the iteration early.
        let _ = match self {
            Self::Nothing => ControlFlow::Continue(()),
            Self::Set(set) => set.iter().try_for_each(|item| match item {
                Item::Bytes(bytes) => visit(Cow::Borrowed(bytes), 1.0),
                Item::Int(_) => visit(Cow::Owned(item.to_vec()), 1.0),
            }),
            Self::ZSet(set) => set.iter().try_for_each(|(member, score)| visit(Cow::Borrowed(member), score)),
        };
    }
}

/// The operation on sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    Union,
    Intersection,
    Difference,
}

impl Operation {
    fn store_event_name(self) -> &'static str {
        match self {
            Self::Union => "zunionstore",
            Self::Intersection => "zinterstore",
            Self::Difference => "zdiffstore",
        }
    }

    /// Computes the result, sorted by score and member.
    fn apply<'a>(self, mut sources: Vec<WeightedSource<'a>>, options: &Options) -> ScoredMembers<'a> {
        let mut result = match self {
            Self::Difference => difference(&sources),
            // Sort the smallest source first. That limits the work of an intersection, and adds the floating-point
            // scores in the same order as Redis.
            Self::Union | Self::Intersection => {
                sources.sort_by_key(|source| source.held.len());
                if self == Self::Union { union(&sources, options) } else { intersection(&sources, options) }
            }
        };

        let order = |a: &(Member<'_>, f64), b: &(Member<'_>, f64)| {
            a.1.partial_cmp(&b.1).unwrap_or(std::cmp::Ordering::Equal).then_with(|| a.0.cmp(&b.0))
        };
        result.sort_unstable_by(order);
        result
    }
}

fn union<'a>(sources: &[WeightedSource<'a>], options: &Options) -> ScoredMembers<'a> {
    let capacity = sources.last().map_or(0, |largest| largest.held.len());
    let mut scores: KeyedMap<Member<'a>, f64> = KeyedMap::with_capacity_and_hasher(capacity, KeyedHashBuilder);
    for source in sources {
        source.held.for_each(|member, score| {
            let score = nan_to_zero(score * source.weight);
            match scores.entry(member) {
                Entry::Vacant(entry) => {
                    entry.insert(score);
                }
                Entry::Occupied(mut entry) => {
                    let total = options.aggregate.combine(*entry.get(), score);
                    entry.insert(total);
                }
            }
            ControlFlow::Continue(())
        });
    }

    scores.into_iter().collect()
}

fn intersection<'a>(sources: &[WeightedSource<'a>], options: &Options) -> ScoredMembers<'a> {
    let mut result = Vec::new();
    let Some((first, others)) = sources.split_first() else { return result };
    first.held.for_each(|member, score| {
        let total = others.iter().try_fold(nan_to_zero(score * first.weight), |total, other| {
            Some(options.aggregate.combine(total, other.held.score(&member)? * other.weight))
        });
        result.extend(total.map(|total| (member, total)));
        ControlFlow::Continue(())
    });
    result
}

fn difference<'a>(sources: &[WeightedSource<'a>]) -> ScoredMembers<'a> {
    let Some((first, others)) = sources.split_first() else { return Vec::new() };
    let mut left = KeyedMap::with_hasher(KeyedHashBuilder);
    first.held.for_each(|member, score| {
        left.insert(member, score);
        ControlFlow::Continue(())
    });

    // Iterate over the smaller of `left` and `other`, so that the time is linear in the total size of the sources.
    for other in others {
        if other.held.len() > left.len() {
            left.retain(|member, _| other.held.score(member).is_none());
            left.shrink_to(2 * left.len());
        } else {
            other.held.for_each(|member, _| {
                left.remove(&member);
                ControlFlow::Continue(())
            });
        }
    }

    left.into_iter().collect()
}

/// Parses the keys, whose number is at `count_at`, and the options after them.
fn read_sources_and_options<'k>(
    ks: &'k Keyspace<'_>,
    args: &Args<'_>,
    count_at: usize,
    accepts: AcceptedOptions,
    command: &str,
) -> Result<(Sources<'k>, Options), CommandError> {
    let keys = parse_numkeys(args, count_at, command)?;
    let first = count_at + 1;
    let found = Sources::read(ks, args.from(first).take(keys), &[Kind::Set, Kind::ZSet])?;
    Ok((found, Options::parse(args, first + keys, keys, accepts)?))
}

fn weighted_sources<'a>(found: &'a Sources<'_>, options: &Options) -> Vec<WeightedSource<'a>> {
    let held = found.iter().map(SourceSet::from_object);
    held.enumerate().map(|(index, held)| WeightedSource { held, weight: options.weight(index) }).collect()
}

fn reply_combined(ctx: &mut Ctx<'_, '_>, args: &Args<'_>, operation: Operation) -> CommandResult {
    let accepts = AcceptedOptions { weights: operation != Operation::Difference, scores: true, limit: false };
    let (found, options) = read_sources_and_options(ctx.ks, args, 1, accepts, ctx.spec.name)?;
    let sources = weighted_sources(&found, &options);
    let result = operation.apply(sources, &options);
    let entries = result.iter().map(|(member, score)| (member.as_ref(), *score));
    reply_members(&mut ctx.reply, entries, options.with_scores);
    Ok(())
}

fn store_combined(ctx: &mut Ctx<'_, '_>, args: &Args<'_>, operation: Operation) -> CommandResult {
    let accepts = AcceptedOptions { weights: operation != Operation::Difference, ..AcceptedOptions::default() };
    let (found, options) = read_sources_and_options(ctx.ks, args, 2, accepts, ctx.spec.name)?;
    let sources = weighted_sources(&found, &options);
    let mut set = ZSet::new();
    for (member, score) in operation.apply(sources, &options) {
        set.insert(&member, score, &ctx.settings.encoding);
    }
    let destination = ctx.key(args, 1);
    store_zset_result(ctx, &destination, set, operation.store_event_name());
    Ok(())
}

/// `ZUNION numkeys key [key …] [WEIGHTS weight …] [AGGREGATE SUM|MIN|MAX] [WITHSCORES]`
pub(super) fn zunion(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    reply_combined(ctx, args, Operation::Union)
}

/// `ZINTER numkeys key [key …] [WEIGHTS weight …] [AGGREGATE SUM|MIN|MAX] [WITHSCORES]`
pub(super) fn zinter(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    reply_combined(ctx, args, Operation::Intersection)
}

/// `ZDIFF numkeys key [key …] [WITHSCORES]`
pub(super) fn zdiff(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    reply_combined(ctx, args, Operation::Difference)
}

/// `ZUNIONSTORE destination numkeys key [key …] [WEIGHTS weight …] [AGGREGATE SUM|MIN|MAX]`
pub(super) fn zunionstore(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    store_combined(ctx, args, Operation::Union)
}

/// `ZINTERSTORE destination numkeys key [key …] [WEIGHTS weight …] [AGGREGATE SUM|MIN|MAX]`
pub(super) fn zinterstore(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    store_combined(ctx, args, Operation::Intersection)
}

/// `ZDIFFSTORE destination numkeys key [key …]`
pub(super) fn zdiffstore(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    store_combined(ctx, args, Operation::Difference)
}

/// `ZINTERCARD numkeys key [key …] [LIMIT limit]`
pub(super) fn zintercard(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let accepts = AcceptedOptions { limit: true, ..AcceptedOptions::default() };
    let (found, options) = read_sources_and_options(ctx.ks, args, 1, accepts, ctx.spec.name)?;
    let mut sources = weighted_sources(&found, &options);
    sources.sort_by_key(|source| source.held.len());

    let mut count = 0;
    if let Some((first, others)) = sources.split_first() {
        first.held.for_each(|member, _| {
            count += usize::from(others.iter().all(|other| other.held.score(&member).is_some()));
            if options.limit > 0 && count == options.limit { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
    }

    ctx.reply.count(count);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::Aggregate;

    #[test]
    fn opposite_infinities_sum_up_to_zero() {
        assert_eq!(Aggregate::Sum.combine(f64::INFINITY, f64::NEG_INFINITY), 0.0);
    }

    #[test]
    fn min_and_max_ignore_nan() {
        assert_eq!(Aggregate::Min.combine(2.0, f64::NAN), 2.0);
        assert_eq!(Aggregate::Max.combine(2.0, f64::NAN), 2.0);
        assert_eq!(Aggregate::Min.combine(2.0, 1.0), 1.0);
        assert_eq!(Aggregate::Max.combine(2.0, 3.0), 3.0);
    }
}
