//! The large form of a hash: an indexed table, and the deadlines of its fields if any has one.

use std::collections::BTreeSet;

use rondache_protocol::time::UnixTime;

use crate::types::indexed::{Entry, IndexedTable};

/// Fields by name. The deadlines take memory only if a field has one.
#[derive(Clone, Debug)]
pub(super) struct FieldTable {
    table: IndexedTable<Pair>,
    deadlines: Option<Box<Deadlines>>,
}

impl FieldTable {
    pub(super) fn with_capacity(capacity: usize) -> Self {
        Self { table: IndexedTable::with_capacity(capacity), deadlines: None }
    }

    /// Number of fields, expired ones included.
    #[inline]
    pub(super) fn len_including_expired(&self) -> usize {
        self.table.len()
    }

    pub(super) fn largest_heap_block(&self) -> Option<&[u8]> {
        let pairs = (0..self.len_including_expired()).filter_map(|index| self.table.at(index));
        let blocks =
            pairs.filter_map(|pair| if let Repr::Heap { bytes, .. } = &pair.0 { Some(&**bytes) } else { None });
        blocks.max_by_key(|block| block.len())
    }

    pub(super) fn expired_len(&self, now: UnixTime) -> usize {
        self.deadlines.as_ref().map_or(0, |deadlines| deadlines.expired_count(now))
    }

    #[inline]
    fn is_expired(&self, index: usize, now: UnixTime) -> bool {
        self.deadlines.as_ref().is_some_and(|deadlines| deadlines.has_passed(index, now))
    }

    /// Index of a field that has not expired.
    #[inline]
    pub(super) fn find(&self, field: &[u8], now: UnixTime) -> Option<usize> {
        self.table.find(field).filter(|&index| !self.is_expired(index, now))
    }

    /// The field at `index`, unless it expired.
    #[inline]
    pub(super) fn live_pair_at(&self, index: usize, now: UnixTime) -> Option<(&[u8], &[u8])> {
        self.table.at(index).filter(|_| !self.is_expired(index, now)).map(Pair::field_and_value)
    }

    /// The field at `index`, expired or not, with its deadline.
    pub(super) fn at_with_deadline(&self, index: usize) -> Option<(&[u8], &[u8], Option<UnixTime>)> {
        let (field, value) = self.table.at(index)?.field_and_value();
        Some((field, value, self.deadline(index)))
    }

    #[inline]
    pub(super) fn get(&self, field: &[u8], now: UnixTime) -> Option<&[u8]> {
        let index = self.find(field, now)?;
        self.table.at(index).map(Pair::value)
    }

    /// Sets a field's value. Returns whether it is new. Keeps the deadline only if `keeps_deadline` is set and the
    /// deadline has not passed.
    #[inline]
    pub(super) fn insert(&mut self, field: &[u8], value: &[u8], keeps_deadline: bool, now: UnixTime) -> bool {
        let (index, is_new) = self.table.find_or_insert_with(field, || Pair::new(field, value));
        if is_new {
            return true;
        }
        if let Some(pair) = self.table.at_mut(index) {
            pair.set_value(value);
        }
        let was_expired = self.is_expired(index, now);
        if was_expired || !keeps_deadline {
            self.clear_deadline(index);
        }
        was_expired
    }

    /// Removes a field. Returns whether it existed and had not expired.
    pub(super) fn remove(&mut self, field: &[u8], now: UnixTime) -> bool {
        let Some(index) = self.table.find(field) else {
            return false;
        };
        let was_live = !self.is_expired(index, now);
        self.remove_at(index);
        was_live
    }

    fn remove_at(&mut self, index: usize) -> Option<Pair> {
        let removed = self.table.swap_remove_at(index)?;
        if let Some(deadlines) = &mut self.deadlines {
            deadlines.on_swap_remove(removed.index, removed.moved_from);
        }
        self.drop_unused_deadlines();
        Some(removed.entry)
    }

    pub(super) fn deadline(&self, index: usize) -> Option<UnixTime> {
        self.deadlines.as_ref()?.get(index)
    }

    pub(super) fn set_deadline(&mut self, index: usize, deadline: UnixTime) {
        self.deadlines.get_or_insert_default().set(index, deadline);
    }

    /// Removes a field's deadline, and returns it.
    pub(super) fn clear_deadline(&mut self, index: usize) -> Option<UnixTime> {
        let cleared = self.deadlines.as_mut()?.clear(index);
        self.drop_unused_deadlines();
        cleared
    }

    fn drop_unused_deadlines(&mut self) {
        if self.deadlines.as_ref().is_some_and(|deadlines| deadlines.len() == 0) {
            self.deadlines = None;
        }
    }

    pub(super) fn earliest_deadline(&self) -> Option<UnixTime> {
        self.deadlines.as_ref()?.earliest()
    }

    pub(super) fn deadline_count(&self) -> usize {
        self.deadlines.as_ref().map_or(0, |deadlines| deadlines.len())
    }

    /// Removes up to `limit` expired fields, the earliest deadline first.
    pub(super) fn take_expired(&mut self, now: UnixTime, limit: usize, mut taken: impl FnMut(&[u8])) {
        for _ in 0..limit {
            let Some(index) = self.deadlines.as_ref().and_then(|deadlines| deadlines.first_expired_index(now)) else {
                return;
            };
            if let Some(pair) = self.remove_at(index) {
                taken(pair.field_and_value().0);
            }
        }
    }

    pub(super) fn scan(&self, cursor: u64, count: usize, now: UnixTime, mut visit: impl FnMut(&[u8], &[u8])) -> u64 {
        self.table.scan(cursor, count, |index, pair| {
            if !self.is_expired(index, now) {
                let (field, value) = pair.field_and_value();
                visit(field, value);
            }
        })
    }

    pub(super) fn memory_usage(&self) -> usize {
        let deadlines = self.deadlines.as_ref().map_or(0, |deadlines| deadlines.memory_usage());
        size_of::<Self>() + self.table.memory_usage() + deadlines
    }
}

/// Longest field and value together that need no allocation, in bytes.
const INLINE_MAX: usize = 29;

/// A field with its value: 32 bytes that hold short pairs inline, and longer ones in one allocation.
///
/// Keeping both together costs one allocation and one cache miss where two strings would cost two.
#[derive(Clone, Debug)]
struct Pair(Repr);

#[derive(Clone, Debug)]
enum Repr {
    Inline { field_len: u8, value_len: u8, bytes: [u8; INLINE_MAX] },
    Heap { field_len: usize, bytes: Box<[u8]> },
}

const _: () = assert!(size_of::<Pair>() == 32);

impl Pair {
    #[inline]
    fn new(field: &[u8], value: &[u8]) -> Self {
        let len = field.len() + value.len();
        if len <= INLINE_MAX {
            let mut bytes = [0; INLINE_MAX];
            bytes[..field.len()].copy_from_slice(field);
            bytes[field.len()..len].copy_from_slice(value);
            return Self(Repr::Inline { field_len: field.len() as u8, value_len: value.len() as u8, bytes });
        }
        let mut bytes = Vec::with_capacity(len);
        bytes.extend_from_slice(field);
        bytes.extend_from_slice(value);
        Self(Repr::Heap { field_len: field.len(), bytes: bytes.into_boxed_slice() })
    }

    #[inline]
    fn field_and_value(&self) -> (&[u8], &[u8]) {
        let (field_len, bytes) = match &self.0 {
            Repr::Inline { field_len, value_len, bytes } => {
                let len = usize::from(*field_len) + usize::from(*value_len);
                (usize::from(*field_len), bytes.get(..len).unwrap_or(bytes))
            }
            Repr::Heap { field_len, bytes } => (*field_len, &bytes[..]),
        };
        bytes.split_at_checked(field_len).unwrap_or((bytes, b""))
    }

    #[inline]
    fn value(&self) -> &[u8] {
        self.field_and_value().1
    }

    /// Replaces the value, in place if its length allows.
    #[inline]
    fn set_value(&mut self, value: &[u8]) {
        match &mut self.0 {
            Repr::Inline { field_len, value_len, bytes } if usize::from(*field_len) + value.len() <= INLINE_MAX => {
                let from = usize::from(*field_len);
                bytes[from..from + value.len()].copy_from_slice(value);
                *value_len = value.len() as u8;
            }
            Repr::Heap { field_len, bytes } if *field_len + value.len() == bytes.len() => {
                bytes[*field_len..].copy_from_slice(value);
            }
            _ => *self = Self::new(self.field_and_value().0, value),
        }
    }
}

impl Entry for Pair {
    #[inline]
    fn key(&self) -> &[u8] {
        self.field_and_value().0
    }

    fn heap_bytes(&self) -> usize {
        match &self.0 {
            Repr::Inline { .. } => 0,
            Repr::Heap { bytes, .. } => bytes.len(),
        }
    }
}

const NO_DEADLINE: UnixTime = UnixTime::MAX;

/// Whether a deadline has passed. It counts as passed from its own millisecond on.
#[inline]
pub(super) fn has_passed(deadline: UnixTime, now: UnixTime) -> bool {
    deadline <= now
}

/// Deadlines (unix, ms) by the index of their field, and the indexes in order of their deadlines.
#[derive(Clone, Debug, Default)]
struct Deadlines {
    by_index: Vec<UnixTime>,
    order: BTreeSet<(UnixTime, u32)>,
}

impl Deadlines {
    #[inline]
    fn get(&self, index: usize) -> Option<UnixTime> {
        self.by_index.get(index).copied().filter(|&deadline| deadline != NO_DEADLINE)
    }

    fn has_passed(&self, index: usize, now: UnixTime) -> bool {
        self.get(index).is_some_and(|deadline| has_passed(deadline, now))
    }

    /// Sets or changes a deadline. `UnixTime::MAX` is reserved for "no deadline", so it is stored as 1 ms earlier.
    fn set(&mut self, index: usize, deadline: UnixTime) {
        self.clear(index);
        let deadline = deadline.min(NO_DEADLINE - 1);
        if self.by_index.len() <= index {
            if self.by_index.capacity() <= index {
                self.by_index.reserve_exact(index + 1 + index / 2 - self.by_index.len());
            }
            self.by_index.resize(index + 1, NO_DEADLINE);
        }
        self.by_index[index] = deadline;
        self.order.insert((deadline, index as u32));
    }

    /// Removes a deadline, and returns it.
    fn clear(&mut self, index: usize) -> Option<UnixTime> {
        let deadline = self.get(index)?;
        self.by_index[index] = NO_DEADLINE;
        self.order.remove(&(deadline, index as u32));
        Some(deadline)
    }

    /// Updates the deadlines after a removal from the table: the field at `index` is gone, and the one at `moved_from`
    /// has its index now.
    fn on_swap_remove(&mut self, index: usize, moved_from: Option<usize>) {
        self.clear(index);
        if let Some(last) = moved_from
            && let Some(deadline) = self.clear(last)
        {
            self.set(index, deadline);
        }
        self.by_index.truncate(moved_from.unwrap_or(index));
    }

    fn earliest(&self) -> Option<UnixTime> {
        self.order.first().map(|&(deadline, _)| deadline)
    }

    /// Index of the field that expired first, if any did.
    fn first_expired_index(&self, now: UnixTime) -> Option<usize> {
        let &(deadline, index) = self.order.first()?;
        has_passed(deadline, now).then_some(index as usize)
    }

    fn expired_count(&self, now: UnixTime) -> usize {
        self.order.iter().take_while(|&&(deadline, _)| has_passed(deadline, now)).count()
    }

    fn len(&self) -> usize {
        self.order.len()
    }

    fn memory_usage(&self) -> usize {
        // A B-tree's nodes are about two thirds full.
        size_of::<Self>()
            + self.by_index.capacity() * size_of::<UnixTime>()
            + self.order.len() * size_of::<(UnixTime, u32)>() * 3 / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_of_any_length_replace_each_other() {
        let lens = [0, 3, 3, 10, 19, 20, 40, 40, 300, 5, 0];
        for field_len in [0, 1, 10, 29, 30, 300] {
            let field = vec![b'f'; field_len];
            let mut pair = Pair::new(&field, b"first");
            for len in lens {
                let value = vec![b'v'; len];
                pair.set_value(&value);
                assert_eq!(pair.field_and_value(), (&field[..], &value[..]));
            }
        }
    }
}
