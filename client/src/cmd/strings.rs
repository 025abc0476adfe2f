//! Commands for strings.

use std::time::Duration;

use super::commands;
use crate::{
    Cmd, ToArg, ToArgs,
    options::{Expiry, SetOptions, nonzero_millis},
};

commands! {
    /// Returns the value of a key. Use `Option<T>` if the key may be missing.
    get<T>(key: impl ToArg) -> T = Cmd::new("GET").arg(key);
    /// Stores a value without a TTL.
    set(key: impl ToArg, value: impl ToArg) -> () = Cmd::new("SET").arg(key).arg(value);
    /// Stores a value with a TTL. Rondache nodes shorten the TTL by a random share: see [`Expiry::In`].
    set_for(key: impl ToArg, value: impl ToArg, ttl: Duration) -> () =
        Expiry::In(ttl).add_to(Cmd::new("SET").arg(key).arg(value));
    /// Stores a value with an [`Expiry`], a [`Condition`](crate::Condition) or both ([`SetOptions`]). Returns `false`
    /// if the condition was not met.
    set_with(key: impl ToArg, value: impl ToArg, options: impl Into<SetOptions>) -> bool =
        options.into().add_to(Cmd::new("SET").arg(key).arg(value));
    /// Like [`set_with`], but returns the previous value.
    set_get<T>(key: impl ToArg, value: impl ToArg, options: impl Into<SetOptions>) -> Option<T> =
        options.into().add_to(Cmd::new("SET").arg(key).arg(value).arg("GET"));
    /// `SET … NX` with a TTL: stores a value if the key does not exist. Returns whether it was stored. Unlike with
    /// [`set_for`], the node does not shorten the TTL by a random share. The guide has a
    /// [recipe for a lock](crate::guide#take-a-lock).
    #[doc(alias("set_nx_ex", "setnx", "lock"))]
    set_nx(key: impl ToArg, value: impl ToArg, ttl: Duration) -> bool =
        Cmd::new("SET").arg(key).arg(value).arg("NX").arg("PX").arg(nonzero_millis(ttl));
    /// Stores a value if the present value is `expected` (`SET … IFEQ`). Returns whether it was stored. Requires
    /// Rondache, Valkey 8.1 or Redis 8.4. See also [`Client::update`](crate::Client::update).
    compare_and_set(key: impl ToArg, expected: impl ToArg, value: impl ToArg, expiry: Expiry) -> bool =
        expiry.add_to(Cmd::new("SET").arg(key).arg(value).arg("IFEQ").arg(expected));
    /// Returns the value of a key, and changes when the key expires.
    get_ex<T>(key: impl ToArg, expiry: Expiry) -> Option<T> = expiry.add_to_getex(Cmd::new("GETEX").arg(key));
    /// Returns the value of a key, and removes the key.
    get_del<T>(key: impl ToArg) -> Option<T> = Cmd::new("GETDEL").arg(key);
    /// Returns the values of several keys, in their order. Keys in several slots are allowed, but then the command is
    /// not atomic.
    mget<T>(keys: impl ToArgs) -> Vec<Option<T>> = Cmd::new("MGET").add_args(keys);
    /// Stores several values. Keys in several slots are allowed, but then the command is not atomic.
    mset(pairs: impl IntoIterator<Item = (impl ToArg, impl ToArg)>) -> () = Cmd::new("MSET").pairs(pairs);
    /// Stores several values if none of the keys exists. Returns whether they were stored. All keys must be in one
    /// slot.
    mset_nx(pairs: impl IntoIterator<Item = (impl ToArg, impl ToArg)>) -> bool = Cmd::new("MSETNX").pairs(pairs);
    /// Stores several values with an [`Expiry`], a [`Condition`](crate::Condition) or both. Returns `false` if a key
    /// did not meet the condition; none is stored then. With a condition all keys must be in one slot.
    mset_with(pairs: impl IntoIterator<Item = (impl ToArg, impl ToArg)>, options: impl Into<SetOptions>) -> bool = {
        let pairs: Vec<_> = pairs.into_iter().collect();
        options.into().add_to(Cmd::new("MSETEX").arg(pairs.len()).pairs(pairs))
    };
    /// Removes a key if its value is `expected`, for example to release a lock. Returns whether it was removed.
    del_if_eq(key: impl ToArg, expected: impl ToArg) -> bool = Cmd::new("DELIFEQ").arg(key).arg(expected);
    /// Removes a key unless its value is `kept`. Returns whether it was removed.
    del_if_ne(key: impl ToArg, kept: impl ToArg) -> bool = Cmd::new("DELEX").arg(key).arg("IFNE").arg(kept);
    /// Appends to a value, and returns its new length in bytes.
    append(key: impl ToArg, value: impl ToArg) -> u64 = Cmd::new("APPEND").arg(key).arg(value);
    /// Returns the length of a value in bytes.
    strlen(key: impl ToArg) -> u64 = Cmd::new("STRLEN").arg(key);
    /// Returns the bytes between two offsets. Both ends are included. Negative offsets count from the end.
    getrange<T>(key: impl ToArg, start: i64, end: i64) -> T = Cmd::new("GETRANGE").arg(key).arg(start).arg(end);
    /// Overwrites a part of a value, beginning at `offset`, and returns the value's length in bytes.
    setrange(key: impl ToArg, offset: u64, value: impl ToArg) -> u64 =
        Cmd::new("SETRANGE").arg(key).arg(offset).arg(value);
    /// Adds 1 to an integer, and returns the sum.
    incr(key: impl ToArg) -> i64 = Cmd::new("INCR").arg(key);
    /// Adds a number to an integer, and returns the sum.
    incr_by(key: impl ToArg, number: i64) -> i64 = Cmd::new("INCRBY").arg(key).arg(number);
    /// Adds a number to an integer, and sets its TTL. Returns the new value and the increment that was applied. The
    /// increment is 0 if the sum would overflow.
    incr_for(key: impl ToArg, number: i64, ttl: Duration) -> (i64, i64) =
        Expiry::In(ttl).add_to(Cmd::new("INCREX").arg(key).arg("BYINT").arg(number));
    /// Adds a floating-point number to a value, and returns the sum.
    incr_by_float(key: impl ToArg, number: f64) -> f64 = Cmd::new("INCRBYFLOAT").arg(key).arg(number);
    /// Subtracts 1 from an integer, and returns the difference.
    decr(key: impl ToArg) -> i64 = Cmd::new("DECR").arg(key);
    /// Subtracts a number from an integer, and returns the difference.
    decr_by(key: impl ToArg, number: i64) -> i64 = Cmd::new("DECRBY").arg(key).arg(number);
    /// Returns the longest common subsequence of two strings in the same slot.
    lcs<T>(a: impl ToArg, b: impl ToArg) -> T = Cmd::new("LCS").arg(a).arg(b);
    /// Returns the length in bytes of the result of [`lcs`].
    lcs_len(a: impl ToArg, b: impl ToArg) -> u64 = Cmd::new("LCS").arg(a).arg(b).arg("LEN");
}
