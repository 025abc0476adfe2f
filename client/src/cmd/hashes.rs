//! Commands for hashes.

use std::time::{Duration, SystemTime};

use super::commands;
use crate::{
    Cmd, ToArg, ToArgs,
    options::{ExpireIf, Expiry, SetOptions, nonzero_millis, unix_ms},
};

commands! {
    /// Returns the value of a field. Use `Option<T>` if it may be missing.
    hget<T>(key: impl ToArg, field: impl ToArg) -> T = Cmd::new("HGET").arg(key).arg(field);
    /// Stores a field, and returns how many fields are new: 0 or 1.
    hset(key: impl ToArg, field: impl ToArg, value: impl ToArg) -> u64 =
        Cmd::new("HSET").arg(key).arg(field).arg(value);
    /// Stores several fields, and returns how many are new.
    hset_many(key: impl ToArg, fields: impl IntoIterator<Item = (impl ToArg, impl ToArg)>) -> u64 =
        Cmd::new("HSET").arg(key).pairs(fields);
    /// Stores a field if it does not exist. Returns whether it was stored.
    hset_nx(key: impl ToArg, field: impl ToArg, value: impl ToArg) -> bool =
        Cmd::new("HSETNX").arg(key).arg(field).arg(value);
    /// Stores several fields with a TTL, a condition or both. The condition requires that all of the fields exist, or
    /// that none does. Returns whether the fields were stored.
    hset_with(key: impl ToArg, fields: impl IntoIterator<Item = (impl ToArg, impl ToArg)>, options: impl Into<SetOptions>) -> bool =
        options.into().add_to_hsetex(Cmd::new("HSETEX").arg(key)).counted_pairs("FIELDS", fields);
    /// Returns the values of several fields, in their order.
    hmget<T>(key: impl ToArg, fields: impl ToArgs) -> Vec<Option<T>> = Cmd::new("HMGET").arg(key).add_args(fields);
    /// Returns all fields with their values. `T` is a map or a `Vec` of pairs.
    hgetall<T>(key: impl ToArg) -> T = Cmd::new("HGETALL").arg(key);
    /// Returns the values of several fields, and changes when the fields expire.
    hget_ex<T>(key: impl ToArg, expiry: Expiry, fields: impl ToArgs) -> Vec<Option<T>> =
        expiry.add_to_getex(Cmd::new("HGETEX").arg(key)).arg("FIELDS").counted_args(fields);
    /// Returns the values of several fields, and removes the fields.
    hget_del<T>(key: impl ToArg, fields: impl ToArgs) -> Vec<Option<T>> =
        Cmd::new("HGETDEL").arg(key).arg("FIELDS").counted_args(fields);
    /// Returns all fields.
    hkeys<T>(key: impl ToArg) -> Vec<T> = Cmd::new("HKEYS").arg(key);
    /// Returns all values.
    hvals<T>(key: impl ToArg) -> Vec<T> = Cmd::new("HVALS").arg(key);
    /// Returns the number of fields.
    hlen(key: impl ToArg) -> u64 = Cmd::new("HLEN").arg(key);
    /// Returns the length of a field's value in bytes.
    hstrlen(key: impl ToArg, field: impl ToArg) -> u64 = Cmd::new("HSTRLEN").arg(key).arg(field);
    /// Returns whether a field exists.
    hexists(key: impl ToArg, field: impl ToArg) -> bool = Cmd::new("HEXISTS").arg(key).arg(field);
    /// Removes fields, and returns how many existed.
    hdel(key: impl ToArg, fields: impl ToArgs) -> u64 = Cmd::new("HDEL").arg(key).add_args(fields);
    /// Adds an integer to a field, and returns the sum.
    hincr_by(key: impl ToArg, field: impl ToArg, number: i64) -> i64 =
        Cmd::new("HINCRBY").arg(key).arg(field).arg(number);
    /// Adds a floating-point number to a field, and returns the sum.
    hincr_by_float(key: impl ToArg, field: impl ToArg, number: f64) -> f64 =
        Cmd::new("HINCRBYFLOAT").arg(key).arg(field).arg(number);
    /// Returns random fields. A positive `count` returns up to that many different fields. A negative one returns
    /// exactly that many, possibly with repetitions.
    hrandfield<T>(key: impl ToArg, count: i64) -> Vec<T> = Cmd::new("HRANDFIELD").arg(key).arg(count);
    /// Like [`hrandfield`], but also returns the values.
    hrandfield_with_values<T>(key: impl ToArg, count: i64) -> Vec<T> =
        Cmd::new("HRANDFIELD").arg(key).arg(count).arg("WITHVALUES");
    /// Sets the TTL of fields. Returns for each field: 1 if the TTL was set, 2 if the field expired at once, -2 if it
    /// does not exist.
    hexpire(key: impl ToArg, ttl: Duration, fields: impl ToArgs) -> Vec<i64> =
        Cmd::new("HPEXPIRE").arg(key).arg(nonzero_millis(ttl)).arg("FIELDS").counted_args(fields);
    /// Like [`hexpire`], but only on a condition. Also returns 0 for a field that does not meet the condition.
    hexpire_if(key: impl ToArg, ttl: Duration, condition: ExpireIf, fields: impl ToArgs) -> Vec<i64> =
        Cmd::new("HPEXPIRE").arg(key).arg(nonzero_millis(ttl)).arg(condition).arg("FIELDS").counted_args(fields);
    /// Sets the time at which fields expire. Returns the same values as [`hexpire`].
    hexpire_at(key: impl ToArg, time: SystemTime, fields: impl ToArgs) -> Vec<i64> =
        Cmd::new("HPEXPIREAT").arg(key).arg(unix_ms(time)).arg("FIELDS").counted_args(fields);
    /// Returns the TTL of fields in milliseconds: -1 if a field has none, -2 if it does not exist.
    hpttl(key: impl ToArg, fields: impl ToArgs) -> Vec<i64> =
        Cmd::new("HPTTL").arg(key).arg("FIELDS").counted_args(fields);
    /// Returns when fields expire, as Unix time in milliseconds: -1 if a field has no TTL, -2 if it does not exist.
    hpexpire_time(key: impl ToArg, fields: impl ToArgs) -> Vec<i64> =
        Cmd::new("HPEXPIRETIME").arg(key).arg("FIELDS").counted_args(fields);
    /// Removes the TTL of fields. Returns for each field: 1 if the TTL was removed, -1 if there was none, -2 if the
    /// field does not exist.
    hpersist(key: impl ToArg, fields: impl ToArgs) -> Vec<i64> =
        Cmd::new("HPERSIST").arg(key).arg("FIELDS").counted_args(fields);
}
