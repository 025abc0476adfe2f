//! Streams: <https://valkey.io/commands/?group=stream>.
//!
//! A change of a consumer group is replicated. But as in Valkey, it neither aborts transactions that WATCH the key, nor
//! wakes clients that wait for entries.

mod claiming;
mod deleting;
mod entries;
mod groups;
mod info;
mod reading;
#[cfg(test)]
mod tests;

use std::ops::RangeInclusive;

use rondache_protocol::time::UnixTime;
use rondache_request::{args::Args, error::CommandError};
use rondache_store::{key::Key, observer::EventClass, types::stream::Id};

use super::ctx::{Ctx, HandlerList};

/// The handlers of this command family, by command name.
pub(super) const HANDLERS: HandlerList = &[
    ("xack", groups::xack),
    ("xackdel", deleting::xackdel),
    ("xadd", entries::xadd),
    ("xautoclaim", claiming::xautoclaim),
    ("xclaim", claiming::xclaim),
    ("xdel", deleting::xdel),
    ("xdelex", deleting::xdelex),
    ("xgroup", groups::xgroup),
    ("xinfo", info::xinfo),
    ("xlen", entries::xlen),
    ("xpending", groups::xpending),
    ("xrange", entries::xrange),
    ("xread", reading::xread),
    ("xreadgroup", reading::xreadgroup),
    ("xrevrange", entries::xrevrange),
    ("xsetid", entries::xsetid),
    ("xtrim", entries::xtrim),
];

/// Records a change of the stream's consumer groups or counters, and publishes the keyspace event. Clients that watch
/// the key or are blocked on it are not notified.
fn note_metadata_change(ctx: &mut Ctx<'_, '_>, key: &Key<'_>, event: &str) {
    ctx.ks.record_silent_changes(key, 1);
    ctx.ks.publish_event(key, EventClass::STREAM, event);
}

/// The error for a missing consumer group. `behind` is appended to the text.
fn no_key_or_group_error(key: &[u8], group: &[u8], behind: &str) -> CommandError {
    let key = String::from_utf8_lossy(key);
    let group = String::from_utf8_lossy(group);
    CommandError::Other(format!("NOGROUP No such key '{key}' or consumer group '{group}'{behind}").into())
}

/// The error for a missing consumer group, as XGROUP and XINFO word it.
fn no_such_group_error(key: &[u8], group: &[u8]) -> CommandError {
    let key = String::from_utf8_lossy(key);
    let group = String::from_utf8_lossy(group);
    CommandError::Other(format!("NOGROUP No such consumer group '{group}' for key name '{key}'").into())
}

const INVALID_ID_ERROR: CommandError =
    CommandError::coded("ERR Invalid stream ID specified as stream command argument");

/// The id argument of XADD.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RequestedId {
    /// `*`: the present time.
    Now,
    /// `ms-*`: the next sequence number for this time.
    At(u64),
    /// An explicit id.
    Exactly(Id),
}

impl RequestedId {
    fn parse(text: &[u8]) -> Result<Self, CommandError> {
        match text.strip_suffix(b"-*") {
            // The text before `-*` must be a plain time, without a sequence number.
            Some(ms) if !ms.contains(&b'-') => parse_id(ms, 0).map(|id| Self::At(id.ms)),
            _ => parse_id(text, 0).map(Self::Exactly),
        }
    }

    /// The id of an entry that is added after `last`.
    fn resolve(self, last: Id, now: UnixTime) -> Result<Id, CommandError> {
        if last == Id::MAX {
            return Err(CommandError::err("The stream has exhausted the last possible ID, unable to add more items"));
        }
        let id = match self {
            Self::Now => last.next_at(now),
            Self::At(ms) if ms == last.ms => last.seq.checked_add(1).map(|seq| Id { ms, seq }),
            Self::At(ms) => Some(Id { ms, seq: 0 }),
            Self::Exactly(id) => Some(id),
        };
        id.filter(|id| *id > last).ok_or(CommandError::coded(
            "ERR The ID specified in XADD is equal or smaller than the target stream top item",
        ))
    }
}

/// Parses an id. If it has no sequence number, `missing_seq` is used.
fn parse_id(text: &[u8], missing_seq: u64) -> Result<Id, CommandError> {
    Id::parse(text, missing_seq).ok_or(INVALID_ID_ERROR)
}

/// Parses an id, or `-` or `+` for the lowest and the highest one.
fn parse_id_or_min_max(text: &[u8], missing_seq: u64) -> Result<Id, CommandError> {
    match text {
        b"-" => Ok(Id::MIN),
        b"+" => Ok(Id::MAX),
        _ => parse_id(text, missing_seq),
    }
}

/// Parses the start of a range. A leading `(` makes it exclusive.
fn parse_range_start(text: &[u8]) -> Result<Id, CommandError> {
    match text.strip_prefix(b"(") {
        Some(text) => parse_id(text, 0)?.next().ok_or(CommandError::coded("ERR invalid start ID for the interval")),
        None => parse_id_or_min_max(text, 0),
    }
}

/// Parses the end of a range. A leading `(` makes it exclusive.
fn parse_range_end(text: &[u8]) -> Result<Id, CommandError> {
    match text.strip_prefix(b"(") {
        Some(text) => {
            parse_id(text, u64::MAX)?.previous().ok_or(CommandError::coded("ERR invalid end ID for the interval"))
        }
        None => parse_id_or_min_max(text, u64::MAX),
    }
}

/// Parses a range of ids from two arguments.
fn parse_id_range(args: &Args<'_>, first_at: usize, last_at: usize) -> Result<RangeInclusive<Id>, CommandError> {
    Ok(parse_range_start(args.get(first_at))?..=parse_range_end(args.get(last_at))?)
}

/// Parses all arguments from `from` on as ids.
fn parse_id_list(args: &Args<'_>, from: usize) -> Result<Vec<Id>, CommandError> {
    args.from(from).map(|text| parse_id(text, 0)).collect()
}

/// Parses a limit for the number of entries. A negative one counts as 0.
fn parse_count(args: &Args<'_>, index: usize) -> Result<usize, CommandError> {
    Ok(usize::try_from(args.integer(index)?).unwrap_or(0))
}
