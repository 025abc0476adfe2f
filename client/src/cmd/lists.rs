//! Commands for lists. An index counts from the head, beginning with 0. Negative indexes count from the tail: -1 is the
//! last element.

use std::time::Duration;

use super::commands;
use crate::{Cmd, Side, ToArg, ToArgs};

commands! {
    /// Inserts elements at the head, one after the other, and returns the length of the list.
    lpush(key: impl ToArg, values: impl ToArgs) -> u64 = Cmd::new("LPUSH").arg(key).add_args(values);
    /// Appends elements at the tail, and returns the length of the list.
    rpush(key: impl ToArg, values: impl ToArgs) -> u64 = Cmd::new("RPUSH").arg(key).add_args(values);
    /// Like [`lpush`], but only if the list exists. Otherwise returns 0.
    lpushx(key: impl ToArg, values: impl ToArgs) -> u64 = Cmd::new("LPUSHX").arg(key).add_args(values);
    /// Like [`rpush`], but only if the list exists. Otherwise returns 0.
    rpushx(key: impl ToArg, values: impl ToArgs) -> u64 = Cmd::new("RPUSHX").arg(key).add_args(values);
    /// Removes and returns the first element.
    lpop<T>(key: impl ToArg) -> Option<T> = Cmd::new("LPOP").arg(key);
    /// Removes and returns the last element.
    rpop<T>(key: impl ToArg) -> Option<T> = Cmd::new("RPOP").arg(key);
    /// Removes and returns up to `count` elements from the head.
    lpop_many<T>(key: impl ToArg, count: u64) -> Vec<T> = Cmd::new("LPOP").arg(key).arg(count);
    /// Removes and returns up to `count` elements from the tail.
    rpop_many<T>(key: impl ToArg, count: u64) -> Vec<T> = Cmd::new("RPOP").arg(key).arg(count);
    /// Returns the elements between two indexes. Both ends are included. Negative indexes count from the tail.
    lrange<T>(key: impl ToArg, start: i64, end: i64) -> Vec<T> = Cmd::new("LRANGE").arg(key).arg(start).arg(end);
    /// Returns the element at an index.
    lindex<T>(key: impl ToArg, index: i64) -> Option<T> = Cmd::new("LINDEX").arg(key).arg(index);
    /// Replaces the element at an index.
    lset(key: impl ToArg, index: i64, value: impl ToArg) -> () = Cmd::new("LSET").arg(key).arg(index).arg(value);
    /// Returns the number of elements.
    llen(key: impl ToArg) -> u64 = Cmd::new("LLEN").arg(key);
    /// Removes all elements outside a range of indexes. Both ends of the range are kept.
    ltrim(key: impl ToArg, start: i64, end: i64) -> () = Cmd::new("LTRIM").arg(key).arg(start).arg(end);
    /// Removes elements that are equal to `value`, and returns how many. A positive `count` removes the first `count`
    /// of them, a negative one the last, and 0 removes all.
    lrem(key: impl ToArg, count: i64, value: impl ToArg) -> u64 = Cmd::new("LREM").arg(key).arg(count).arg(value);
    /// Inserts an element before or after `pivot`, and returns the length of the list. Returns -1 if `pivot` is not in
    /// the list.
    linsert(key: impl ToArg, before: bool, pivot: impl ToArg, value: impl ToArg) -> i64 =
        Cmd::new("LINSERT").arg(key).arg(if before { "BEFORE" } else { "AFTER" }).arg(pivot).arg(value);
    /// Returns the index of the first element that is equal to `value`.
    lpos(key: impl ToArg, value: impl ToArg) -> Option<u64> = Cmd::new("LPOS").arg(key).arg(value);
    /// Returns the indexes of the first `count` elements that are equal to `value`. 0 returns all.
    lpos_many(key: impl ToArg, value: impl ToArg, count: u64) -> Vec<u64> =
        Cmd::new("LPOS").arg(key).arg(value).arg("COUNT").arg(count);
    /// Moves an element from one end of a list to one end of another list in the same slot, and returns it.
    lmove<T>(from: impl ToArg, to: impl ToArg, from_side: Side, to_side: Side) -> Option<T> =
        Cmd::new("LMOVE").arg(from).arg(to).arg(from_side).arg(to_side);
    /// Removes up to `count` elements from the first list that is not empty. Returns the list's key and the elements.
    /// All lists must be in one slot.
    lmpop<T>(keys: impl ToArgs, side: Side, count: u64) -> Option<(String, Vec<T>)> =
        Cmd::new("LMPOP").counted_args(keys).arg(side).arg("COUNT").arg(count);
    /// Removes the first element of the first list that is not empty. Returns the list's key and the element. All lists
    /// must be in one slot.
    ///
    /// If all lists are empty, waits up to `timeout` for an element. Zero means no limit.
    blpop<T>(keys: impl ToArgs, timeout: Duration) -> Option<(String, T)> =
        Cmd::new("BLPOP").add_args(keys).arg(timeout.as_secs_f64());
    /// Like [`blpop`], but removes the last element.
    brpop<T>(keys: impl ToArgs, timeout: Duration) -> Option<(String, T)> =
        Cmd::new("BRPOP").add_args(keys).arg(timeout.as_secs_f64());
    /// Like [`lmove`], but waits up to `timeout` for an element. Zero means no limit.
    blmove<T>(from: impl ToArg, to: impl ToArg, from_side: Side, to_side: Side, timeout: Duration) -> Option<T> =
        Cmd::new("BLMOVE").arg(from).arg(to).arg(from_side).arg(to_side).arg(timeout.as_secs_f64());
    /// Like [`lmpop`], but waits up to `timeout` for an element. Zero means no limit.
    blmpop<T>(keys: impl ToArgs, side: Side, count: u64, timeout: Duration) -> Option<(String, Vec<T>)> =
        Cmd::new("BLMPOP").arg(timeout.as_secs_f64()).counted_args(keys).arg(side).arg("COUNT").arg(count);
}
