//! Commands for sets. If a command uses several sets, all must be in one slot.

use super::commands;
use crate::{Cmd, ToArg, ToArgs};

commands! {
    /// Adds members, and returns how many are new.
    sadd(key: impl ToArg, members: impl ToArgs) -> u64 = Cmd::new("SADD").arg(key).add_args(members);
    /// Removes members, and returns how many existed.
    srem(key: impl ToArg, members: impl ToArgs) -> u64 = Cmd::new("SREM").arg(key).add_args(members);
    /// Returns all members. `T` is a `HashSet`, `BTreeSet` or `Vec`.
    smembers<T>(key: impl ToArg) -> T = Cmd::new("SMEMBERS").arg(key);
    /// Returns the number of members.
    scard(key: impl ToArg) -> u64 = Cmd::new("SCARD").arg(key);
    /// Returns whether a value is a member.
    sismember(key: impl ToArg, member: impl ToArg) -> bool = Cmd::new("SISMEMBER").arg(key).arg(member);
    /// Returns for each value whether it is a member.
    smismember(key: impl ToArg, members: impl ToArgs) -> Vec<bool> = Cmd::new("SMISMEMBER").arg(key).add_args(members);
    /// Moves a member to another set. Returns `false` if it does not exist.
    smove(from: impl ToArg, to: impl ToArg, member: impl ToArg) -> bool =
        Cmd::new("SMOVE").arg(from).arg(to).arg(member);
    /// Removes and returns up to `count` random members.
    spop<T>(key: impl ToArg, count: u64) -> Vec<T> = Cmd::new("SPOP").arg(key).arg(count);
    /// Returns random members. A positive `count` returns up to that many different members. A negative one returns
    /// exactly that many, possibly with repetitions.
    srandmember<T>(key: impl ToArg, count: i64) -> Vec<T> = Cmd::new("SRANDMEMBER").arg(key).arg(count);
    /// Returns the members that are in all sets.
    sinter<T>(keys: impl ToArgs) -> Vec<T> = Cmd::new("SINTER").add_args(keys);
    /// Returns the members that are in at least one of the sets.
    sunion<T>(keys: impl ToArgs) -> Vec<T> = Cmd::new("SUNION").add_args(keys);
    /// Returns the members of the first set that are in none of the others.
    sdiff<T>(keys: impl ToArgs) -> Vec<T> = Cmd::new("SDIFF").add_args(keys);
    /// Stores the result of [`sinter`], and returns the number of its members.
    sinterstore(to: impl ToArg, keys: impl ToArgs) -> u64 = Cmd::new("SINTERSTORE").arg(to).add_args(keys);
    /// Stores the result of [`sunion`], and returns the number of its members.
    sunionstore(to: impl ToArg, keys: impl ToArgs) -> u64 = Cmd::new("SUNIONSTORE").arg(to).add_args(keys);
    /// Stores the result of [`sdiff`], and returns the number of its members.
    sdiffstore(to: impl ToArg, keys: impl ToArgs) -> u64 = Cmd::new("SDIFFSTORE").arg(to).add_args(keys);
    /// Returns the number of members that are in all sets. Counts up to `limit`; 0 means no limit.
    sintercard(keys: impl ToArgs, limit: u64) -> u64 =
        Cmd::new("SINTERCARD").counted_args(keys).arg("LIMIT").arg(limit);
}
