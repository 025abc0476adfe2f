//! Commands for keys of any type.

use std::time::{Duration, SystemTime};

use super::commands;
use crate::{
    Bytes, Cmd, ToArg, ToArgs,
    options::{ExpireIf, SortOptions, nonzero_millis, unix_ms},
};

commands! {
    /// Removes keys, and returns how many existed. Keys in several slots are allowed, but then the command is not
    /// atomic.
    del(keys: impl ToArgs) -> u64 = Cmd::new("DEL").add_args(keys);
    /// Like [`del`], but the node frees the memory in the background.
    unlink(keys: impl ToArgs) -> u64 = Cmd::new("UNLINK").add_args(keys);
    /// Returns how many of the keys exist. A key that occurs twice counts twice. Keys in several slots are allowed.
    exists(keys: impl ToArgs) -> u64 = Cmd::new("EXISTS").add_args(keys);
    /// Updates the last access time of keys, and returns how many exist. Keys in several slots are allowed.
    touch(keys: impl ToArgs) -> u64 = Cmd::new("TOUCH").add_args(keys);
    /// Sets the TTL of a key. Returns `false` if the key does not exist.
    expire(key: impl ToArg, ttl: Duration) -> bool = Cmd::new("PEXPIRE").arg(key).arg(nonzero_millis(ttl));
    /// Sets the TTL of a key on a condition. Returns whether it was set.
    expire_if(key: impl ToArg, ttl: Duration, condition: ExpireIf) -> bool =
        Cmd::new("PEXPIRE").arg(key).arg(nonzero_millis(ttl)).arg(condition);
    /// Sets the time at which a key expires. Returns `false` if the key does not exist.
    expire_at(key: impl ToArg, time: SystemTime) -> bool = Cmd::new("PEXPIREAT").arg(key).arg(unix_ms(time));
    /// Sets the time at which a key expires, on a condition. Returns whether it was set.
    expire_at_if(key: impl ToArg, time: SystemTime, condition: ExpireIf) -> bool =
        Cmd::new("PEXPIREAT").arg(key).arg(unix_ms(time)).arg(condition);
    /// Removes the TTL of a key. Returns `false` if the key has none or does not exist.
    persist(key: impl ToArg) -> bool = Cmd::new("PERSIST").arg(key);
    /// Returns the TTL of a key in seconds: -1 if it has none, -2 if the key does not exist.
    ttl(key: impl ToArg) -> i64 = Cmd::new("TTL").arg(key);
    /// Returns the TTL of a key in milliseconds: -1 if it has none, -2 if the key does not exist.
    pttl(key: impl ToArg) -> i64 = Cmd::new("PTTL").arg(key);
    /// Returns when a key expires, as Unix time in milliseconds: -1 if it has no TTL, -2 if the key does not exist.
    pexpire_time(key: impl ToArg) -> i64 = Cmd::new("PEXPIRETIME").arg(key);
    /// Returns the type of a key: `string`, `list`, `set`, `zset`, `hash` or `stream`, or `none` if the key does not
    /// exist.
    key_type(key: impl ToArg) -> String = Cmd::new("TYPE").arg(key);
    /// Renames a key. Both names must be in the same slot. An existing key with the new name is replaced.
    rename(key: impl ToArg, new: impl ToArg) -> () = Cmd::new("RENAME").arg(key).arg(new);
    /// Renames a key if the new name does not exist. Both names must be in the same slot. Returns whether it was
    /// renamed.
    rename_nx(key: impl ToArg, new: impl ToArg) -> bool = Cmd::new("RENAMENX").arg(key).arg(new);
    /// Copies the value of a key to the key `to` in the same slot. Returns `false` if `to` exists and `replace` is
    /// false.
    copy(key: impl ToArg, to: impl ToArg, replace: bool) -> bool =
        Cmd::new("COPY").arg(key).arg(to).flag("REPLACE", replace);
    /// Moves a key to another database. Returns `false` if the key does not exist, or the other database already has
    /// it.
    move_to_db(key: impl ToArg, db: u32) -> bool = Cmd::new("MOVE").arg(key).arg(db);
    /// Returns the serialized value of a key, for [`restore`].
    dump(key: impl ToArg) -> Option<Bytes> = Cmd::new("DUMP").arg(key);
    /// Stores a value that [`dump`] has returned. `ttl_ms` is in milliseconds, and 0 means no TTL.
    restore(key: impl ToArg, ttl_ms: u64, dump: impl ToArg, replace: bool) -> () =
        Cmd::new("RESTORE").arg(key).arg(ttl_ms).arg(dump).flag("REPLACE", replace);
    /// Returns the name of the value's internal encoding.
    object_encoding(key: impl ToArg) -> Option<String> = Cmd::new("OBJECT").arg("ENCODING").arg(key);
    /// Returns the time since the last access of a key, in seconds.
    object_idle_time(key: impl ToArg) -> Option<u64> = Cmd::new("OBJECT").arg("IDLETIME").arg(key);
    /// Returns how often a key is used, on a logarithmic scale. Requires an LFU eviction policy.
    object_frequency(key: impl ToArg) -> Option<u64> = Cmd::new("OBJECT").arg("FREQ").arg(key);
    /// Returns the memory of a key and its value in bytes.
    memory_usage(key: impl ToArg) -> Option<u64> = Cmd::new("MEMORY").arg("USAGE").arg(key);
    /// Returns a random key, from any node.
    random_key<T>() -> Option<T> = Cmd::new("RANDOMKEY");
    /// Returns all keys that match a pattern, from all nodes. This visits every key, so prefer
    /// [`Client::scan`](crate::Client::scan).
    keys<T>(pattern: impl ToArg) -> Vec<T> = Cmd::new("KEYS").arg(pattern);
    /// Returns the sorted elements of a list, set or sorted set. The options can select other values instead.
    sort<T>(key: impl ToArg, options: SortOptions) -> Vec<T> = options.add_to(Cmd::new("SORT_RO").arg(key));
    /// Stores the result of [`sort`] as a list in the same slot, and returns its length.
    sort_store(key: impl ToArg, to: impl ToArg, options: SortOptions) -> u64 =
        options.add_to(Cmd::new("SORT").arg(key)).arg("STORE").arg(to);
}
