//! Streams: logs of entries, which groups of consumers can share.
//!
//! | module | holds |
//! |---|---|
//! | `id` | the ids of entries |
//! | `node` | some hundred entries in one allocation |
//! | `log` | all entries of a stream |
//! | `group` | a consumer group with its pending entries |

mod group;
mod id;
mod log;
mod node;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

pub use self::{
    group::{Consumer, ConsumerKey, Group, PendingEntry},
    id::{Id, IdText},
    log::{Keep, Log, Trim},
    node::{CellBuf, Entry, FieldNames, Node},
};
use crate::types::bytestr::ByteStr;

/// A stream. It may be empty.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Stream {
    /// The entries.
    pub log: Log,
    groups: BTreeMap<ByteStr, Group>,
}

impl Stream {
    /// A stream with the same consumer groups, to which no entry was ever added.
    pub(crate) fn without_entries(&self) -> Self {
        Self { log: Log::default(), groups: self.groups.clone() }
    }

    /// The consumer groups, by name.
    pub fn groups(&self) -> impl ExactSizeIterator<Item = (&[u8], &Group)> {
        self.groups.iter().map(|(name, group)| (name.as_bytes(), group))
    }

    /// The consumer group with this name.
    pub fn group(&self, name: &[u8]) -> Option<&Group> {
        self.groups.get(name)
    }

    /// Returns a consumer group for mutation, together with the stream's entries.
    pub fn group_mut(&mut self, name: &[u8]) -> Option<(&mut Group, &Log)> {
        Some((self.groups.get_mut(name)?, &self.log))
    }

    /// Adds a consumer group. Returns `false` if there is one with this name already.
    pub fn add_group(&mut self, name: &[u8], group: Group) -> bool {
        if self.groups.contains_key(name) {
            return false;
        }
        self.groups.insert(name.into(), group);
        true
    }

    /// Removes a consumer group. Returns whether there was one.
    pub fn remove_group(&mut self, name: &[u8]) -> bool {
        self.groups.remove(name).is_some()
    }

    /// Whether an entry is pending in a group, or exists and a group has not read it yet.
    pub fn is_needed_by_any_group(&self, id: Id) -> bool {
        self.groups.values().any(|group| group.pending(id).is_some())
            || self.groups.values().any(|group| group.last_id < id) && self.log.get(id).is_some()
    }

    /// Acknowledges an entry in every group in which it is pending.
    pub fn acknowledge_in_all_groups(&mut self, id: Id) {
        for group in self.groups.values_mut() {
            group.acknowledge(id);
        }
    }

    /// The encoding's name for `OBJECT ENCODING`.
    pub const fn encoding(&self) -> &'static str {
        "stream"
    }

    /// Heap bytes, including those of the value itself.
    pub fn memory_usage(&self) -> usize {
        let groups = self.groups.iter();
        let groups =
            groups.map(|(name, group)| size_of::<(ByteStr, Group)>() + name.heap_bytes() + group.memory_usage());
        size_of::<Self>() + self.log.memory_usage() + groups.sum::<usize>()
    }
}
