//! Streams: <https://valkey.io/commands/?group=stream>.
//!
//! A change of a consumer group counts as a change of the key for replicas only. As in Valkey it neither aborts
//! transactions that WATCH the key, nor wakes clients that wait for entries.

mod claiming;
mod deleting;
mod entries;
mod groups;
mod ids;
mod info;
mod reading;
#[cfg(test)]
mod tests;

use rondache_store::{key::Key, observer::EventClass};

use super::{CommandError, ctx::Ctx, registry::HandlerList};

/// The family's handlers.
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

/// Reports a change that only concerns consumer groups, or the counters of the stream.
fn note_change(ctx: &mut Ctx<'_, '_>, key: &Key<'_>, event: &str) {
    ctx.ks.counts.changes += 1;
    ctx.ks.event(key, EventClass::STREAM, event);
}

/// The error for a missing consumer group. `behind` continues the text.
fn no_group(key: &[u8], group: &[u8], behind: &str) -> CommandError {
    let (key, group) = (String::from_utf8_lossy(key), String::from_utf8_lossy(group));
    CommandError::Other(format!("NOGROUP No such key '{key}' or consumer group '{group}'{behind}").into())
}

/// The same, in the words of the commands about consumer groups.
fn no_such_group(key: &[u8], group: &[u8]) -> CommandError {
    let (key, group) = (String::from_utf8_lossy(key), String::from_utf8_lossy(group));
    CommandError::Other(format!("NOGROUP No such consumer group '{group}' for key name '{key}'").into())
}
