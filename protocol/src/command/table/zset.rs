//! Sorted sets.

use crate::command::{
    AclCategories as C, CommandSpec, Flags as F, Group, KeyAccess as A, KeySpec as K, Spread, TimeoutArg,
};

const fn command(name: &'static str, arity: i16, since: &'static str) -> CommandSpec {
    CommandSpec::new(name, arity, Group::SortedSet, since)
}

/// The family's commands.
pub(super) const COMMANDS: &[CommandSpec] = &[
    command("bzmpop", -5, "7.0.0")
        .syntax("timeout numkeys key… <MIN | MAX> [COUNT count]")
        .flags(&[F::WRITE, F::BLOCKING])
        .acl(&[C::SORTEDSET])
        .keys(&[K::counted(2, &[A::RW, A::ACCESS, A::DELETE])])
        .timeout(TimeoutArg::Seconds(1))
        .docs(
            "Pops the lowest or highest members of the first sorted set that has any. Waits until there are some.",
            "O(K+M*log(N)) for K keys and M of N members",
        ),
    command("bzpopmax", -3, "5.0.0")
        .syntax("key… timeout")
        .flags(&[F::WRITE, F::FAST, F::BLOCKING])
        .acl(&[C::SORTEDSET])
        .keys(&[K::range(1, -2, 1, &[A::RW, A::ACCESS, A::DELETE])])
        .timeout(TimeoutArg::Seconds(-1))
        .spread(Spread::FirstReady)
        .docs(
            "Pops the highest member of the first sorted set that has one. Waits until there is one.",
            "O(log(N)) for N members",
        ),
    command("bzpopmin", -3, "5.0.0")
        .syntax("key… timeout")
        .flags(&[F::WRITE, F::FAST, F::BLOCKING])
        .acl(&[C::SORTEDSET])
        .keys(&[K::range(1, -2, 1, &[A::RW, A::ACCESS, A::DELETE])])
        .timeout(TimeoutArg::Seconds(-1))
        .spread(Spread::FirstReady)
        .docs(
            "Pops the lowest member of the first sorted set that has one. Waits until there is one.",
            "O(log(N)) for N members",
        ),
    command("zadd", -4, "1.2.0")
        .syntax("key [NX | XX] [GT | LT] [CH] [INCR] <score member>…")
        .flags(&[F::WRITE, F::DENYOOM, F::FAST, F::IDEMPOTENT])
        .acl(&[C::SORTEDSET])
        .keys(&[K::one(1, &[A::RW, A::UPDATE])])
        .docs(
            "Adds members with scores to a sorted set, or changes their scores.",
            "O(log(N)) a member, for N members",
        ),
    command("zcard", 2, "1.2.0")
        .syntax("key")
        .flags(&[F::READONLY, F::FAST, F::IDEMPOTENT])
        .acl(&[C::SORTEDSET])
        .keys(&[K::one(1, &[A::RO])])
        .docs("Counts the members of a sorted set.", "O(1)"),
    command("zcount", 4, "2.0.0")
        .syntax("key min max")
        .flags(&[F::READONLY, F::FAST, F::IDEMPOTENT])
        .acl(&[C::SORTEDSET])
        .keys(&[K::one(1, &[A::RO, A::ACCESS])])
        .docs("Counts the members whose scores are in a range.", "O(log(N)) for N members"),
    command("zdiff", -3, "6.2.0")
        .syntax("numkeys key… [WITHSCORES]")
        .flags(&[F::READONLY, F::IDEMPOTENT])
        .acl(&[C::SORTEDSET])
        .keys(&[K::counted(1, &[A::RO, A::ACCESS])])
        .docs(
            "Returns the members of the first sorted set that no other given one has.",
            "O(L+(N-K)*log(N)) for L members in all sets, N in the first, K returned",
        ),
    command("zdiffstore", -4, "6.2.0")
        .syntax("destination numkeys key…")
        .flags(&[F::WRITE, F::DENYOOM])
        .acl(&[C::SORTEDSET])
        .keys(&[K::one(1, &[A::OW, A::UPDATE]), K::counted(2, &[A::RO, A::ACCESS])])
        .docs(
            "Stores the members of the first sorted set that no other given one has.",
            "O(L+(N-K)*log(N)) for L members in all sets, N in the first, K stored",
        ),
    command("zincrby", 4, "1.2.0")
        .syntax("key float member")
        .flags(&[F::WRITE, F::DENYOOM, F::FAST])
        .acl(&[C::SORTEDSET])
        .keys(&[K::one(1, &[A::RW, A::ACCESS, A::UPDATE])])
        .docs("Adds to a member's score; a missing member counts as 0.", "O(log(N)) for N members"),
    command("zinter", -3, "6.2.0")
        .syntax("numkeys key… [WEIGHTS weight…] [AGGREGATE <SUM | MIN | MAX>] [WITHSCORES]")
        .flags(&[F::READONLY, F::IDEMPOTENT])
        .acl(&[C::SORTEDSET])
        .keys(&[K::counted(1, &[A::RO, A::ACCESS])])
        .docs(
            "Returns the members that all given sorted sets have, with combined scores.",
            "O(N*K+M*log(M)) at worst for K sets, the smallest of N members, and M returned",
        ),
    command("zintercard", -3, "7.0.0")
        .syntax("numkeys key… [LIMIT limit]")
        .flags(&[F::READONLY, F::IDEMPOTENT])
        .acl(&[C::SORTEDSET])
        .keys(&[K::counted(1, &[A::RO, A::ACCESS])])
        .docs(
            "Counts the members that all given sorted sets have, up to a limit.",
            "O(N*K) at worst for K sets, the smallest of N members",
        ),
    command("zinterstore", -4, "2.0.0")
        .syntax("destination numkeys key… [WEIGHTS weight…] [AGGREGATE <SUM | MIN | MAX>]")
        .flags(&[F::WRITE, F::DENYOOM])
        .acl(&[C::SORTEDSET])
        .keys(&[K::one(1, &[A::OW, A::UPDATE]), K::counted(2, &[A::RO, A::ACCESS])])
        .docs(
            "Stores the members that all given sorted sets have, with combined scores.",
            "O(N*K+M*log(M)) at worst for K sets, the smallest of N members, and M stored",
        ),
    command("zlexcount", 4, "2.8.9")
        .syntax("key min max")
        .flags(&[F::READONLY, F::FAST, F::IDEMPOTENT])
        .acl(&[C::SORTEDSET])
        .keys(&[K::one(1, &[A::RO, A::ACCESS])])
        .docs("Counts the members whose names are in a range, where all scores are equal.", "O(log(N)) for N members"),
    command("zmpop", -4, "7.0.0")
        .syntax("numkeys key… <MIN | MAX> [COUNT count]")
        .flags(&[F::WRITE])
        .acl(&[C::SORTEDSET])
        .keys(&[K::counted(1, &[A::RW, A::ACCESS, A::DELETE])])
        .docs(
            "Pops the lowest or highest members of the first sorted set that has any.",
            "O(K+M*log(N)) for K keys and M of N members",
        ),
    command("zmscore", -3, "6.2.0")
        .syntax("key member…")
        .flags(&[F::READONLY, F::FAST, F::IDEMPOTENT])
        .acl(&[C::SORTEDSET])
        .keys(&[K::one(1, &[A::RO, A::ACCESS])])
        .docs("Returns the scores of several members, in their order.", "O(N) for N members requested"),
    command("zpopmax", -2, "5.0.0")
        .syntax("key [count]")
        .flags(&[F::WRITE, F::FAST])
        .acl(&[C::SORTEDSET])
        .keys(&[K::one(1, &[A::RW, A::ACCESS, A::DELETE])])
        .docs("Pops the members with the highest scores.", "O(M*log(N)) for M of N members"),
    command("zpopmin", -2, "5.0.0")
        .syntax("key [count]")
        .flags(&[F::WRITE, F::FAST])
        .acl(&[C::SORTEDSET])
        .keys(&[K::one(1, &[A::RW, A::ACCESS, A::DELETE])])
        .docs("Pops the members with the lowest scores.", "O(M*log(N)) for M of N members"),
    command("zrandmember", -2, "6.2.0")
        .syntax("key [count [WITHSCORES]]")
        .flags(&[F::READONLY, F::IDEMPOTENT])
        .acl(&[C::SORTEDSET])
        .keys(&[K::one(1, &[A::RO, A::ACCESS])])
        .tips(&["nondeterministic_output"])
        .docs("Returns random members of a sorted set.", "O(N) for N members returned"),
    command("zrange", -4, "1.2.0")
        .syntax("key min max [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]")
        .flags(&[F::READONLY, F::IDEMPOTENT])
        .acl(&[C::SORTEDSET])
        .keys(&[K::one(1, &[A::RO, A::ACCESS])])
        .docs("Returns the members in a range of ranks, scores or names.", "O(log(N)+M) for M of N members"),
    command("zrangebylex", -4, "2.8.9")
        .syntax("key min max [LIMIT offset count]")
        .flags(&[F::READONLY, F::IDEMPOTENT])
        .acl(&[C::SORTEDSET])
        .keys(&[K::one(1, &[A::RO, A::ACCESS])])
        .deprecated("6.2.0", "`ZRANGE` with `BYLEX`")
        .docs("Returns the members in a range of names, where all scores are equal.", "O(log(N)+M) for M of N members"),
    command("zrangebyscore", -4, "1.0.5")
        .syntax("key min max [WITHSCORES] [LIMIT offset count]")
        .flags(&[F::READONLY, F::IDEMPOTENT])
        .acl(&[C::SORTEDSET])
        .keys(&[K::one(1, &[A::RO, A::ACCESS])])
        .deprecated("6.2.0", "`ZRANGE` with `BYSCORE`")
        .docs("Returns the members in a range of scores.", "O(log(N)+M) for M of N members"),
    command("zrangestore", -5, "6.2.0")
        .syntax("destination source min max [BYSCORE | BYLEX] [REV] [LIMIT offset count]")
        .flags(&[F::WRITE, F::DENYOOM])
        .acl(&[C::SORTEDSET])
        .keys(&[K::one(1, &[A::OW, A::UPDATE]), K::one(2, &[A::RO, A::ACCESS])])
        .docs(
            "Stores the members in a range of ranks, scores or names under another key.",
            "O(log(N)+M) for M of N members",
        ),
    command("zrank", -3, "2.0.0")
        .syntax("key member [WITHSCORE]")
        .flags(&[F::READONLY, F::FAST, F::IDEMPOTENT])
        .acl(&[C::SORTEDSET])
        .keys(&[K::one(1, &[A::RO, A::ACCESS])])
        .docs("Returns a member's position, counted from the lowest score.", "O(log(N)) for N members"),
    command("zrem", -3, "1.2.0")
        .syntax("key member…")
        .flags(&[F::WRITE, F::FAST])
        .acl(&[C::SORTEDSET])
        .keys(&[K::one(1, &[A::RW, A::DELETE])])
        .docs("Removes members from a sorted set, and the set with its last member.", "O(M*log(N)) for M of N members"),
    command("zremrangebylex", 4, "2.8.9")
        .syntax("key min max")
        .flags(&[F::WRITE])
        .acl(&[C::SORTEDSET])
        .keys(&[K::one(1, &[A::RW, A::DELETE])])
        .docs("Removes the members in a range of names, where all scores are equal.", "O(log(N)+M) for M of N members"),
    command("zremrangebyrank", 4, "2.0.0")
        .syntax("key start stop")
        .flags(&[F::WRITE])
        .acl(&[C::SORTEDSET])
        .keys(&[K::one(1, &[A::RW, A::DELETE])])
        .docs("Removes the members in a range of positions.", "O(log(N)+M) for M of N members"),
    command("zremrangebyscore", 4, "1.2.0")
        .syntax("key min max")
        .flags(&[F::WRITE])
        .acl(&[C::SORTEDSET])
        .keys(&[K::one(1, &[A::RW, A::DELETE])])
        .docs("Removes the members in a range of scores.", "O(log(N)+M) for M of N members"),
    command("zrevrange", -4, "1.2.0")
        .syntax("key start stop [WITHSCORES]")
        .flags(&[F::READONLY, F::IDEMPOTENT])
        .acl(&[C::SORTEDSET])
        .keys(&[K::one(1, &[A::RO, A::ACCESS])])
        .deprecated("6.2.0", "`ZRANGE` with `REV`")
        .docs(
            "Returns the members in a range of positions, counted from the highest score.",
            "O(log(N)+M) for M of N members",
        ),
    command("zrevrangebylex", -4, "2.8.9")
        .syntax("key max min [LIMIT offset count]")
        .flags(&[F::READONLY, F::IDEMPOTENT])
        .acl(&[C::SORTEDSET])
        .keys(&[K::one(1, &[A::RO, A::ACCESS])])
        .deprecated("6.2.0", "`ZRANGE` with `REV` and `BYLEX`")
        .docs(
            "Returns the members in a range of names from its end, where all scores are equal.",
            "O(log(N)+M) for M of N members",
        ),
    command("zrevrangebyscore", -4, "2.2.0")
        .syntax("key max min [WITHSCORES] [LIMIT offset count]")
        .flags(&[F::READONLY, F::IDEMPOTENT])
        .acl(&[C::SORTEDSET])
        .keys(&[K::one(1, &[A::RO, A::ACCESS])])
        .deprecated("6.2.0", "`ZRANGE` with `REV` and `BYSCORE`")
        .docs("Returns the members in a range of scores, the highest first.", "O(log(N)+M) for M of N members"),
    command("zrevrank", -3, "2.0.0")
        .syntax("key member [WITHSCORE]")
        .flags(&[F::READONLY, F::FAST, F::IDEMPOTENT])
        .acl(&[C::SORTEDSET])
        .keys(&[K::one(1, &[A::RO, A::ACCESS])])
        .docs("Returns a member's position, counted from the highest score.", "O(log(N)) for N members"),
    command("zscan", -3, "2.8.0")
        .syntax("key cursor [MATCH pattern] [COUNT count] [NOSCORES]")
        .flags(&[F::READONLY, F::IDEMPOTENT])
        .acl(&[C::SORTEDSET])
        .keys(&[K::one(1, &[A::RO, A::ACCESS])])
        .tips(&["nondeterministic_output"])
        .docs(
            "Iterates over the members of a sorted set in small steps, with a cursor.",
            "O(1) per call, O(N) for all of N members",
        ),
    command("zscore", 3, "1.2.0")
        .syntax("key member")
        .flags(&[F::READONLY, F::FAST, F::IDEMPOTENT])
        .acl(&[C::SORTEDSET])
        .keys(&[K::one(1, &[A::RO, A::ACCESS])])
        .docs("Returns a member's score.", "O(1)"),
    command("zunion", -3, "6.2.0")
        .syntax("numkeys key… [WEIGHTS weight…] [AGGREGATE <SUM | MIN | MAX>] [WITHSCORES]")
        .flags(&[F::READONLY, F::IDEMPOTENT])
        .acl(&[C::SORTEDSET])
        .keys(&[K::counted(1, &[A::RO, A::ACCESS])])
        .docs(
            "Returns the members that any of the given sorted sets has, with combined scores.",
            "O(N+M*log(M)) for N members in all sets and M returned",
        ),
    command("zunionstore", -4, "2.0.0")
        .syntax("destination numkeys key… [WEIGHTS weight…] [AGGREGATE <SUM | MIN | MAX>]")
        .flags(&[F::WRITE, F::DENYOOM])
        .acl(&[C::SORTEDSET])
        .keys(&[K::one(1, &[A::OW, A::UPDATE]), K::counted(2, &[A::RO, A::ACCESS])])
        .docs(
            "Stores the members that any of the given sorted sets has, with combined scores.",
            "O(N+M*log(M)) for N members in all sets and M stored",
        ),
];
