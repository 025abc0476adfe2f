//! Commands for streams. An entry consists of its id and its fields: `(String, T)`, where `T` is a map or a `Vec` of
//! pairs.
//!
//! Several streams in one call must be in one slot.

use std::time::Duration;

use super::commands;
use crate::{Cmd, ToArg, ToArgs, options::nonzero_millis};

/// Appends `STREAMS key … id …`.
fn with_streams_clause<K: ToArg, I: ToArg>(cmd: Cmd, streams: impl IntoIterator<Item = (K, I)>) -> Cmd {
    let (keys, ids): (Vec<K>, Vec<I>) = streams.into_iter().unzip();
    cmd.arg("STREAMS").args(keys).args(ids)
}

/// Converts a timeout to the milliseconds that BLOCK expects. 0 means no limit.
fn block_ms(timeout: Duration) -> u64 {
    if timeout.is_zero() { 0 } else { nonzero_millis(timeout) }
}

/// Appends `ACKED IDS count id …`. ACKED removes an entry only if all groups have acknowledged it.
fn with_acked_ids(cmd: Cmd, ids: impl IntoIterator<Item = impl ToArg>) -> Cmd {
    let ids: Vec<_> = ids.into_iter().collect();
    cmd.arg("ACKED").arg("IDS").arg(ids.len()).args(ids)
}

commands! {
    /// Appends an entry with the present time as its id, and returns the id.
    xadd(key: impl ToArg, fields: impl IntoIterator<Item = (impl ToArg, impl ToArg)>) -> String =
        Cmd::new("XADD").arg(key).arg("*").pairs(fields);
    /// Like [`xadd`], but with an id. The id must be higher than all earlier ids of the stream.
    xadd_at(key: impl ToArg, id: impl ToArg, fields: impl IntoIterator<Item = (impl ToArg, impl ToArg)>) -> String =
        Cmd::new("XADD").arg(key).arg(id).pairs(fields);
    /// Like [`xadd`], and trims the oldest entries so that approximately `len` remain (`MAXLEN ~`).
    xadd_capped(key: impl ToArg, len: u64, fields: impl IntoIterator<Item = (impl ToArg, impl ToArg)>) -> String =
        Cmd::new("XADD").arg(key).arg("MAXLEN").arg("~").arg(len).arg("*").pairs(fields);
    /// Returns the number of entries.
    xlen(key: impl ToArg) -> u64 = Cmd::new("XLEN").arg(key);
    /// Returns the entries between two ids, up to `count` if it is given. Both ends are included. `-` and `+` are the
    /// lowest and the highest id; `(` in front of an id excludes it.
    xrange<T>(key: impl ToArg, start: impl ToArg, end: impl ToArg, count: Option<u64>) -> Vec<(String, T)> =
        Cmd::new("XRANGE").arg(key).arg(start).arg(end).pairs(count.map(|count| ("COUNT", count)));
    /// Like [`xrange`], but begins with the last entry.
    xrevrange<T>(key: impl ToArg, end: impl ToArg, start: impl ToArg, count: Option<u64>) -> Vec<(String, T)> =
        Cmd::new("XREVRANGE").arg(key).arg(end).arg(start).pairs(count.map(|count| ("COUNT", count)));
    /// Removes entries, and returns how many existed.
    xdel(key: impl ToArg, ids: impl ToArgs) -> u64 = Cmd::new("XDEL").arg(key).add_args(ids);
    /// Removes the first entries until `len` are left, and returns how many were removed.
    xtrim(key: impl ToArg, len: u64) -> u64 = Cmd::new("XTRIM").arg(key).arg("MAXLEN").arg(len);
    /// Removes the entries before an id, and returns how many there were.
    xtrim_before(key: impl ToArg, id: impl ToArg) -> u64 = Cmd::new("XTRIM").arg(key).arg("MINID").arg(id);
    /// Returns the entries after the given ids, up to `count` of each stream. `streams_after` are keys with ids. Streams
    /// without such entries are left out.
    xread<T>(streams_after: impl IntoIterator<Item = (impl ToArg, impl ToArg)>, count: u64) -> Vec<(String, Vec<(String, T)>)> =
        with_streams_clause(Cmd::new("XREAD").arg("COUNT").arg(count), streams_after);
    /// Like [`xread`], but waits up to `timeout` for an entry. Zero means no limit. The id `$` stands for the last entry
    /// at the time of the call.
    xread_blocking<T>(streams_after: impl IntoIterator<Item = (impl ToArg, impl ToArg)>, count: u64, timeout: Duration) -> Vec<(String, Vec<(String, T)>)> =
        with_streams_clause(Cmd::new("XREAD").arg("COUNT").arg(count).arg("BLOCK").arg(block_ms(timeout)), streams_after);
    /// Creates a consumer group that reads the entries after an id. `$` stands for the last entry. If the stream is
    /// missing, it is created.
    xgroup_create(key: impl ToArg, group: impl ToArg, id: impl ToArg) -> () =
        Cmd::new("XGROUP").arg("CREATE").arg(key).arg(group).arg(id).arg("MKSTREAM");
    /// Removes a consumer group, and returns whether it existed.
    xgroup_destroy(key: impl ToArg, group: impl ToArg) -> bool =
        Cmd::new("XGROUP").arg("DESTROY").arg(key).arg(group);
    /// Sets the id after which a consumer group continues to read.
    xgroup_set_id(key: impl ToArg, group: impl ToArg, id: impl ToArg) -> () =
        Cmd::new("XGROUP").arg("SETID").arg(key).arg(group).arg(id);
    /// Creates a consumer, and returns whether it is new. Reading creates consumers, too.
    xgroup_create_consumer(key: impl ToArg, group: impl ToArg, consumer: impl ToArg) -> bool =
        Cmd::new("XGROUP").arg("CREATECONSUMER").arg(key).arg(group).arg(consumer);
    /// Removes a consumer, and returns how many entries were pending for it. These entries are not delivered to another
    /// consumer.
    xgroup_delete_consumer(key: impl ToArg, group: impl ToArg, consumer: impl ToArg) -> u64 =
        Cmd::new("XGROUP").arg("DELCONSUMER").arg(key).arg(group).arg(consumer);
    /// Returns entries to a consumer of a group, up to `count` of each stream. `streams_after` pairs each key with an
    /// id. The id `>` asks for new entries. Any other id asks for this consumer's unacknowledged entries after that id.
    xreadgroup<T>(group: impl ToArg, consumer: impl ToArg, streams_after: impl IntoIterator<Item = (impl ToArg, impl ToArg)>, count: u64) -> Vec<(String, Vec<(String, T)>)> =
        with_streams_clause(Cmd::new("XREADGROUP").arg("GROUP").arg(group).arg(consumer).arg("COUNT").arg(count), streams_after);
    /// Like [`xreadgroup`], but waits up to `timeout` for a new entry. Zero means no limit.
    xreadgroup_blocking<T>(group: impl ToArg, consumer: impl ToArg, streams_after: impl IntoIterator<Item = (impl ToArg, impl ToArg)>, count: u64, timeout: Duration) -> Vec<(String, Vec<(String, T)>)> =
        with_streams_clause(
            Cmd::new("XREADGROUP").arg("GROUP").arg(group).arg(consumer).arg("COUNT").arg(count).arg("BLOCK").arg(block_ms(timeout)),
            streams_after,
        );
    /// Acknowledges entries, and returns how many of them were pending.
    xack(key: impl ToArg, group: impl ToArg, ids: impl ToArgs) -> u64 = Cmd::new("XACK").arg(key).arg(group).add_args(ids);
    /// Removes entries that all groups have read and acknowledged. Returns for each id: 1 if its entry was removed, 2
    /// if a group still needs it, -1 if there is none.
    xdel_acked(key: impl ToArg, ids: impl IntoIterator<Item = impl ToArg>) -> Vec<i64> =
        with_acked_ids(Cmd::new("XDELEX").arg(key), ids);
    /// Acknowledges entries, and then acts like [`xdel_acked`]. Returns -1 for an entry that was not pending.
    xack_del(key: impl ToArg, group: impl ToArg, ids: impl IntoIterator<Item = impl ToArg>) -> Vec<i64> =
        with_acked_ids(Cmd::new("XACKDEL").arg(key).arg(group), ids);
    /// Gives pending entries to another consumer, if they were delivered at least `min_idle` ago.
    xclaim<T>(key: impl ToArg, group: impl ToArg, consumer: impl ToArg, min_idle: Duration, ids: impl ToArgs) -> Vec<(String, T)> =
        Cmd::new("XCLAIM").arg(key).arg(group).arg(consumer).arg(min_idle.as_millis()).add_args(ids);
    /// Transfers pending entries to `consumer` if they were delivered at least `min_idle` ago. Begins at the id
    /// `start`, and transfers at most `count`. Returns three things: the `start` for the next call (`0-0` at the end),
    /// the transferred entries, and the ids of pending entries that do not exist any more.
    xautoclaim<T>(key: impl ToArg, group: impl ToArg, consumer: impl ToArg, min_idle: Duration, start: impl ToArg, count: u64) -> (String, Vec<(String, T)>, Vec<String>) =
        Cmd::new("XAUTOCLAIM").arg(key).arg(group).arg(consumer).arg(min_idle.as_millis()).arg(start).arg("COUNT").arg(count);
    /// Returns the number of pending entries, the first and the last id, and the number for each consumer.
    xpending(key: impl ToArg, group: impl ToArg) -> (u64, Option<String>, Option<String>, Vec<(String, u64)>) =
        Cmd::new("XPENDING").arg(key).arg(group);
    /// Returns up to `count` pending entries between two ids: for each the id, the consumer, the milliseconds since the
    /// last delivery, and the number of deliveries.
    xpending_range(key: impl ToArg, group: impl ToArg, start: impl ToArg, end: impl ToArg, count: u64) -> Vec<(String, String, u64, u64)> =
        Cmd::new("XPENDING").arg(key).arg(group).arg(start).arg(end).arg(count);
    /// Returns the properties of a stream, by their names.
    xinfo_stream<T>(key: impl ToArg) -> T = Cmd::new("XINFO").arg("STREAM").arg(key);
    /// Returns the properties of each consumer group, by their names.
    xinfo_groups<T>(key: impl ToArg) -> Vec<T> = Cmd::new("XINFO").arg("GROUPS").arg(key);
    /// Returns the properties of each consumer of a group, by their names.
    xinfo_consumers<T>(key: impl ToArg, group: impl ToArg) -> Vec<T> =
        Cmd::new("XINFO").arg("CONSUMERS").arg(key).arg(group);
}
