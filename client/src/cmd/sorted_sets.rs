//! Commands for sorted sets. If a command uses several sets, all must be in one slot.

use std::{ops::RangeBounds, time::Duration};

use super::commands;
use crate::{
    Aggregate, Cmd, ToArg, ToArgs, ZAdd, ZRange,
    options::{ScoreBound, score_bounds},
};

commands! {
    /// Sets the score of a member, and returns how many members are new: 0 or 1.
    zadd(key: impl ToArg, member: impl ToArg, score: f64) -> u64 = Cmd::new("ZADD").arg(key).arg(score).arg(member);
    /// Sets the scores of several members, each as score and member. Returns how many members are new, or with
    /// [`ZAdd::count_changed`] how many are new or changed.
    zadd_many(key: impl ToArg, options: ZAdd, members: impl IntoIterator<Item = (f64, impl ToArg)>) -> u64 =
        options.add_to(Cmd::new("ZADD").arg(key)).pairs(members);
    /// Removes members, and returns how many existed.
    zrem(key: impl ToArg, members: impl ToArgs) -> u64 = Cmd::new("ZREM").arg(key).add_args(members);
    /// Returns the score of a member.
    zscore(key: impl ToArg, member: impl ToArg) -> Option<f64> = Cmd::new("ZSCORE").arg(key).arg(member);
    /// Returns the scores of several members, in their order.
    zmscore(key: impl ToArg, members: impl ToArgs) -> Vec<Option<f64>> = Cmd::new("ZMSCORE").arg(key).add_args(members);
    /// Adds a number to the score of a member, and returns the sum.
    zincr_by(key: impl ToArg, number: f64, member: impl ToArg) -> f64 =
        Cmd::new("ZINCRBY").arg(key).arg(number).arg(member);
    /// Returns the number of members.
    zcard(key: impl ToArg) -> u64 = Cmd::new("ZCARD").arg(key);
    /// Returns the number of members with a score in a range, such as `1.0..=5.0`.
    zcount(key: impl ToArg, scores: impl RangeBounds<f64>) -> u64 =
        with_bounds(Cmd::new("ZCOUNT").arg(key), score_bounds(&scores));
    /// Returns the number of members between two bounds in byte order, for a set in which all scores are equal. See
    /// [`ZRange::members`] for the bounds.
    zlexcount(key: impl ToArg, min: impl ToArg, max: impl ToArg) -> u64 =
        Cmd::new("ZLEXCOUNT").arg(key).arg(min).arg(max);
    /// Returns the rank of a member. The smallest score has rank 0.
    zrank(key: impl ToArg, member: impl ToArg) -> Option<u64> = Cmd::new("ZRANK").arg(key).arg(member);
    /// Returns the rank of a member. The greatest score has rank 0.
    zrevrank(key: impl ToArg, member: impl ToArg) -> Option<u64> = Cmd::new("ZREVRANK").arg(key).arg(member);
    /// Returns the members in a [`ZRange`].
    zrange<T>(key: impl ToArg, range: ZRange) -> Vec<T> = range.add_to(Cmd::new("ZRANGE").arg(key));
    /// Like [`zrange`], but also returns the scores.
    zrange_with_scores<T>(key: impl ToArg, range: ZRange) -> Vec<(T, f64)> =
        range.add_to(Cmd::new("ZRANGE").arg(key)).arg("WITHSCORES");
    /// Stores the result of [`zrange`], and returns the number of its members.
    zrange_store(to: impl ToArg, from: impl ToArg, range: ZRange) -> u64 =
        range.add_to(Cmd::new("ZRANGESTORE").arg(to).arg(from));
    /// Removes the members with a score in a range, and returns how many.
    zremrange_by_score(key: impl ToArg, scores: impl RangeBounds<f64>) -> u64 =
        with_bounds(Cmd::new("ZREMRANGEBYSCORE").arg(key), score_bounds(&scores));
    /// Removes the members between two ranks, and returns how many. Both ends are included.
    zremrange_by_rank(key: impl ToArg, start: i64, end: i64) -> u64 =
        Cmd::new("ZREMRANGEBYRANK").arg(key).arg(start).arg(end);
    /// Removes the members between two bounds in byte order, and returns how many. See [`ZRange::members`] for the
    /// bounds.
    zremrange_by_lex(key: impl ToArg, min: impl ToArg, max: impl ToArg) -> u64 =
        Cmd::new("ZREMRANGEBYLEX").arg(key).arg(min).arg(max);
    /// Removes and returns up to `count` members with the smallest scores.
    zpopmin<T>(key: impl ToArg, count: u64) -> Vec<(T, f64)> = Cmd::new("ZPOPMIN").arg(key).arg(count);
    /// Removes and returns up to `count` members with the greatest scores.
    zpopmax<T>(key: impl ToArg, count: u64) -> Vec<(T, f64)> = Cmd::new("ZPOPMAX").arg(key).arg(count);
    /// Removes up to `count` members from the first set that is not empty: those with the greatest scores if `greatest`
    /// is true, otherwise those with the smallest. Returns the set's key and the members.
    zmpop<T>(keys: impl ToArgs, greatest: bool, count: u64) -> Option<(String, Vec<(T, f64)>)> =
        Cmd::new("ZMPOP").counted_args(keys).arg(min_or_max_keyword(greatest)).arg("COUNT").arg(count);
    /// Returns random members. A positive `count` returns up to that many different members. A negative one returns
    /// exactly that many, possibly with repetitions.
    zrandmember<T>(key: impl ToArg, count: i64) -> Vec<T> = Cmd::new("ZRANDMEMBER").arg(key).arg(count);
    /// Removes the member with the smallest score from the first set that is not empty. Returns the set's key, the
    /// member and its score.
    ///
    /// If all sets are empty, waits up to `timeout` for a member. Zero means no limit.
    bzpopmin<T>(keys: impl ToArgs, timeout: Duration) -> Option<(String, T, f64)> =
        Cmd::new("BZPOPMIN").add_args(keys).arg(timeout.as_secs_f64());
    /// Like [`bzpopmin`], but removes the member with the greatest score.
    bzpopmax<T>(keys: impl ToArgs, timeout: Duration) -> Option<(String, T, f64)> =
        Cmd::new("BZPOPMAX").add_args(keys).arg(timeout.as_secs_f64());
    /// Like [`zmpop`], but waits up to `timeout` for a member. Zero means no limit.
    bzmpop<T>(keys: impl ToArgs, greatest: bool, count: u64, timeout: Duration) -> Option<(String, Vec<(T, f64)>)> =
        Cmd::new("BZMPOP").arg(timeout.as_secs_f64()).counted_args(keys).arg(min_or_max_keyword(greatest)).arg("COUNT").arg(count);
    /// Returns the members that are in at least one of the sets.
    zunion<T>(keys: impl ToArgs) -> Vec<T> = Cmd::new("ZUNION").counted_args(keys);
    /// Like [`zunion`], but also returns the sums of the scores.
    zunion_with_scores<T>(keys: impl ToArgs) -> Vec<(T, f64)> = Cmd::new("ZUNION").counted_args(keys).arg("WITHSCORES");
    /// Returns the members that are in all sets.
    zinter<T>(keys: impl ToArgs) -> Vec<T> = Cmd::new("ZINTER").counted_args(keys);
    /// Like [`zinter`], but also returns the sums of the scores.
    zinter_with_scores<T>(keys: impl ToArgs) -> Vec<(T, f64)> = Cmd::new("ZINTER").counted_args(keys).arg("WITHSCORES");
    /// Returns the number of members that are in all sets. Counts up to `limit`; 0 means no limit.
    zintercard(keys: impl ToArgs, limit: u64) -> u64 = Cmd::new("ZINTERCARD").counted_args(keys).arg("LIMIT").arg(limit);
    /// Returns the members of the first set that are in none of the others.
    zdiff<T>(keys: impl ToArgs) -> Vec<T> = Cmd::new("ZDIFF").counted_args(keys);
    /// Like [`zdiff`], but also returns the scores.
    zdiff_with_scores<T>(keys: impl ToArgs) -> Vec<(T, f64)> = Cmd::new("ZDIFF").counted_args(keys).arg("WITHSCORES");
    /// Stores the result of [`zunion`], and returns the number of its members.
    zunionstore(to: impl ToArg, keys: impl ToArgs) -> u64 = Cmd::new("ZUNIONSTORE").arg(to).counted_args(keys);
    /// Like [`zunionstore`], but multiplies the scores of each set by a weight, and combines them with `aggregate`.
    zunionstore_weighted(to: impl ToArg, sets: impl IntoIterator<Item = (impl ToArg, f64)>, aggregate: Aggregate) -> u64 =
        with_weighted_sets(Cmd::new("ZUNIONSTORE").arg(to), sets, aggregate);
    /// Stores the result of [`zinter`], and returns the number of its members.
    zinterstore(to: impl ToArg, keys: impl ToArgs) -> u64 = Cmd::new("ZINTERSTORE").arg(to).counted_args(keys);
    /// Like [`zinterstore`], but multiplies the scores of each set by a weight, and combines them with `aggregate`.
    zinterstore_weighted(to: impl ToArg, sets: impl IntoIterator<Item = (impl ToArg, f64)>, aggregate: Aggregate) -> u64 =
        with_weighted_sets(Cmd::new("ZINTERSTORE").arg(to), sets, aggregate);
    /// Stores the result of [`zdiff`], and returns the number of its members.
    zdiffstore(to: impl ToArg, keys: impl ToArgs) -> u64 = Cmd::new("ZDIFFSTORE").arg(to).counted_args(keys);
}

fn with_bounds(cmd: Cmd, (min, max): (ScoreBound, ScoreBound)) -> Cmd {
    cmd.arg(min).arg(max)
}

fn min_or_max_keyword(greatest: bool) -> &'static str {
    if greatest { "MAX" } else { "MIN" }
}

fn with_weighted_sets(cmd: Cmd, sets: impl IntoIterator<Item = (impl ToArg, f64)>, aggregate: Aggregate) -> Cmd {
    let (keys, weights): (Vec<_>, Vec<f64>) = sets.into_iter().unzip();
    cmd.counted_args(keys).arg("WEIGHTS").add_args(weights).arg("AGGREGATE").arg(aggregate)
}
