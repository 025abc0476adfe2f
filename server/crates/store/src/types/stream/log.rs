//! The entries of a stream, and what is known about removed ones.

use std::{collections::VecDeque, ops::RangeInclusive};

use super::{
    id::Id,
    node::{CellBuf, Entry, FieldNames, Node},
};
use crate::types::{
    limits::ChunkLimit,
    packed::{PACKED_BYTES_MAX, Packed},
};

/// A new stream node preallocates as much as the previous one used, up to this size, so that it rarely reallocates.
const NODE_PREALLOCATION_MAX: usize = 4096;
/// Field names that take more bytes than this are copied into each stream node instead of being shared between nodes.
/// That keeps a stream's memory in proportion to its dump, which repeats the names in each node. If long names were
/// shared, a stream that is small in memory could have a huge dump.
const SHARED_NAMES_BYTES_MAX: usize = 1024;

/// Entries with ascending ids.
#[derive(Clone, Debug, Default)]
pub struct Log {
    /// The nodes in order of their ids. No node is empty.
    nodes: VecDeque<Node>,
    len: usize,
    /// The id of the entry that was added last. New entries have higher ids, even if it was removed.
    pub last_id: Id,
    /// The highest id that was deleted individually, as by XDEL. Trimming does not count, because it removes from the
    /// front.
    pub max_removed_id: Id,
    /// How many entries were ever added.
    pub added: u64,
}

/// Which entries a trim keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep {
    /// `MAXLEN`: this many of the newest entries.
    Last(usize),
    /// `MINID`: the entries from this id on.
    From(Id),
}

/// How to trim a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Trim {
    /// The entries to keep.
    pub keep: Keep,
    /// Whether only whole stream nodes are removed, as with XTRIM's `~`. That is cheap, but may keep extra entries.
    pub whole_nodes_only: bool,
    /// The largest number of entries to remove.
    pub max: usize,
}

impl Trim {
    /// An exact trim, without a limit on the number of removed entries.
    pub const fn exactly(keep: Keep) -> Self {
        Self { keep, whole_nodes_only: false, max: usize::MAX }
    }
}

impl Log {
    /// The number of entries.
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Whether there are no entries.
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The nodes that contain the entries.
    pub fn nodes(&self) -> impl ExactSizeIterator<Item = &Node> {
        self.nodes.iter()
    }

    /// The id of the first entry.
    pub fn first_entry_id(&self) -> Option<Id> {
        self.nodes.front().and_then(Node::first_id)
    }

    /// The id of the last entry. It is lower than [`last_id`](Self::last_id) if later entries were removed.
    pub fn last_entry_id(&self) -> Option<Id> {
        self.nodes.back().and_then(Node::last_id)
    }

    /// Appends an entry. Its id must be higher than [`last_id`](Self::last_id).
    pub fn append<'v, P>(&mut self, id: Id, pairs: P, limit: ChunkLimit)
    where
        P: ExactSizeIterator<Item = (&'v [u8], &'v [u8])> + Clone,
    {
        let len: usize = pairs.clone().map(|(name, value)| name.len() + value.len()).sum();
        if !self.last_node_has_room(len, limit) {
            let fields = self.intern_field_names(FieldNames::new(pairs.clone().map(|(name, _)| name)));
            self.begin_node(id, fields);
        }

        if let Some(node) = self.nodes.back_mut() {
            node.push(id, pairs, len);
        }
        self.added = (self.added + 1).min(i64::MAX as u64);
        self.note_appended(id);
    }

    /// Appends an already encoded entry, without counting it in `added`. Returns `false` unless `id` is higher than all
    /// others.
    ///
    /// `fields` are the field names that the entries of one stream node share. If the entry uses those names, `own` is
    /// 0 and `cells` has only its values. Otherwise `own` is its number of fields, and `cells` has names and values.
    ///
    /// If a new node needs its own copy of long names, `fields` is replaced with that copy. Pass the same `fields` with
    /// the next entry, so that the entry can join that node.
    pub(crate) fn append_encoded(
        &mut self,
        id: Id,
        fields: &mut FieldNames,
        own: usize,
        cells: &CellBuf,
        limit: ChunkLimit,
    ) -> bool {
        if id <= self.last_id {
            return false;
        }

        let shares_fields = self.nodes.back().is_some_and(|node| node.fields.is_shared_with(fields));
        // Each stream node has its own copy of long field names. So raise the node's size limit to at least the size of
        // the names. Otherwise the copies would take most of the stream's memory.
        let has_long_names = fields.memory_usage() > SHARED_NAMES_BYTES_MAX;
        let limit = if has_long_names {
            ChunkLimit {
                max_bytes: limit.max_bytes.max(fields.memory_usage()).min(PACKED_BYTES_MAX),
                max_count: usize::MAX,
            }
        } else {
            limit
        };

        if !shares_fields || !self.last_node_has_room(cells.len(), limit) {
            if shares_fields && has_long_names {
                *fields = fields.unshared();
            }
            self.begin_node(id, fields.clone());
        }

        if let Some(node) = self.nodes.back_mut() {
            node.push_with(id, own, cells.len(), |entry| entry.append(cells));
        }
        self.note_appended(id);
        true
    }

    fn note_appended(&mut self, id: Id) {
        self.len += 1;
        self.last_id = id;
    }

    fn last_node_has_room(&self, len: usize, limit: ChunkLimit) -> bool {
        self.nodes.back().is_some_and(|node| limit.admits(node.entries.used_bytes() + len, node.len() + 1))
    }

    /// Returns the last node's field names if they equal `fields`, to share their memory. Otherwise returns `fields`.
    pub(crate) fn intern_field_names(&self, fields: FieldNames) -> FieldNames {
        match self.nodes.back() {
            Some(node) if fields.memory_usage() <= SHARED_NAMES_BYTES_MAX && node.fields.iter().eq(fields.iter()) => {
                node.fields.clone()
            }
            _ => fields,
        }
    }

    fn begin_node(&mut self, base: Id, fields: FieldNames) {
        let entries = match self.nodes.back_mut() {
            Some(last) => {
                last.entries.shrink_to_fit();
                Packed::with_back_capacity(last.entries.memory_usage().min(NODE_PREALLOCATION_MAX))
            }
            None => Packed::new(),
        };
        self.nodes.push_back(Node { base, fields, entries });
    }

    /// The entries in a range of ids.
    pub fn range(&self, ids: RangeInclusive<Id>) -> impl Iterator<Item = Entry<'_>> {
        let (from, to) = ids.into_inner();
        let first = self.nodes.partition_point(|node| node.base <= from).saturating_sub(1);
        let found = self.nodes.get(first).into_iter().flat_map(move |node| node.iter_from(from));
        found.chain(self.nodes.iter().skip(first + 1).flat_map(Node::iter)).take_while(move |entry| entry.id <= to)
    }

    /// The entries in a range of ids, the last one first.
    pub fn range_back(&self, ids: RangeInclusive<Id>) -> impl Iterator<Item = Entry<'_>> {
        let (from, to) = ids.into_inner();
        let end = self.nodes.partition_point(|node| node.base <= to);
        let entries = self.nodes.iter().take(end).rev().flat_map(|node| node.iter().rev());
        entries.skip_while(move |entry| entry.id > to).take_while(move |entry| entry.id >= from)
    }

    /// All entries.
    pub fn iter(&self) -> impl Iterator<Item = Entry<'_>> {
        self.nodes.iter().flat_map(Node::iter)
    }

    /// The entry with this id.
    pub fn get(&self, id: Id) -> Option<Entry<'_>> {
        self.range(id..=id).next()
    }

    /// Removes an entry. Returns whether there was one.
    pub fn remove(&mut self, id: Id) -> bool {
        let at = self.nodes.partition_point(|node| node.base <= id).wrapping_sub(1);
        let Some(node) = self.nodes.get_mut(at) else { return false };
        if !node.remove(id) {
            return false;
        }
        if node.is_empty() {
            self.nodes.remove(at);
        }
        self.len -= 1;
        self.max_removed_id = self.max_removed_id.max(id);
        true
    }

    /// Removes the first entries. Returns how many.
    pub fn trim(&mut self, trim: Trim) -> usize {
        let before = self.len;
        while let Some(node) = self.nodes.front_mut() {
            let count = node.len();
            let surplus = match trim.keep {
                Keep::Last(len) => self.len.saturating_sub(len).min(count),
                Keep::From(id) if node.last_id().is_some_and(|last| last < id) => count,
                Keep::From(_) if trim.whole_nodes_only => 0,
                Keep::From(id) => node.iter().take_while(|entry| entry.id < id).count(),
            };

            let is_whole = surplus == count;
            if surplus == 0 || trim.whole_nodes_only && !is_whole || before - self.len + surplus > trim.max {
                break;
            }

            self.len -= surplus;
            if !is_whole {
                node.entries.drop_front(surplus);
                break;
            }
            self.nodes.pop_front();
        }

        before - self.len
    }

    /// Whether an entry at or after `id` was deleted individually.
    fn has_deletion_from(&self, id: Id) -> bool {
        !self.is_empty() && self.max_removed_id != Id::MIN && id <= self.max_removed_id
    }

    /// How many entries were ever added up to an id. `None`: that is not known any more.
    pub(crate) fn entries_added_up_to(&self, id: Id) -> Option<u64> {
        let trimmed = self.added.saturating_sub(self.len as u64);
        let Some(first) = self.first_entry_id() else {
            return (self.added == 0 || id <= self.last_id).then_some(self.added);
        };
        match id {
            _ if self.added == 0 => Some(0),
            _ if id != Id::MIN && id < self.max_removed_id || id > self.last_id => None,
            _ if id == self.last_id => Some(self.added),
            // An entry in the middle of the stream was deleted, so the count is unknown.
            _ if self.max_removed_id != Id::MIN && self.max_removed_id >= first => None,
            _ if id < first => Some(trimmed),
            _ if id == first => Some(trimmed + 1),
            _ => None,
        }
    }

    /// A consumer group's new `entries-read` after it reads `id`. `before` is its previous id, `read` its old counter.
    pub(super) fn entries_read_after_delivery(&self, read: Option<u64>, before: Id, id: Id) -> Option<u64> {
        // Adding 1 is right only if no entry between `before` and `id` was trimmed or deleted.
        let is_trimmed = self.first_entry_id().is_none_or(|first| before < first);
        match read {
            Some(read) if !is_trimmed && !self.has_deletion_from(before) => Some(read.saturating_add(1)),
            read if self.added == 0 => read,
            _ => self.entries_added_up_to(id),
        }
    }

    /// The lag of a group at `id` whose entries-read counter is `read`, or `None` if it is unknown. It is negative if
    /// `read` was set too high.
    pub(super) fn lag_at(&self, read: Option<u64>, id: Id) -> Option<i64> {
        if self.added == 0 {
            return Some(0);
        }
        let read = read.filter(|_| !self.has_deletion_from(id)).or_else(|| self.entries_added_up_to(id))?;
        Some(self.added.wrapping_sub(read) as i64)
    }

    /// Heap bytes.
    pub fn memory_usage(&self) -> usize {
        let mut bytes = self.nodes.capacity() * size_of::<Node>();
        let mut last: Option<&FieldNames> = None;
        for node in &self.nodes {
            bytes += node.entries.memory_usage();
            if last.is_none_or(|last| !last.is_shared_with(&node.fields)) {
                bytes += node.fields.memory_usage();
            }
            last = Some(&node.fields);
        }
        bytes
    }
}

impl PartialEq for Log {
    /// Compares entries and counters, and ignores how the entries are divided into nodes.
    fn eq(&self, other: &Self) -> bool {
        let known = |log: &Self| (log.len, log.last_id, log.max_removed_id, log.added);
        known(self) == known(other) && self.iter().eq(other.iter())
    }
}
