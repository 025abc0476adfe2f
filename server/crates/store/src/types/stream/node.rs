//! A stream node: about a hundred consecutive entries in one allocation.
//!
//! Ids are stored as distances from the node's base, the id of its first entry. The entries of a stream mostly have the
//! same fields, so the names of these are stored once:
//!
//! ```text
//! | 0 | ms | seq | value | value | …                  an entry with the node's fields
//! | n | ms | seq | field | value | field | value | …  an entry with n fields of its own
//! ```
//! The numbers are varints: seven bits per byte, the lowest first. Each field and value is a cell: either a length
//! followed by that many bytes, or a binary integer that stands for its decimal text.

use std::{ops::ControlFlow, sync::Arc};

use super::id::Id;
use crate::{
    types::{item::Item, packed::Packed},
    util::number,
};

/// The first byte of a long field or value, whose length follows in four bytes. A first byte below this value is itself
/// the length.
const LONG_CELL_MARKER: u8 = 0xf0;
/// A value that is stored as an integer starts with one byte: this plus the integer's width in bytes.
const INTEGER_CELL_BASE: u8 = 0xf0;
/// Only texts with a length in this range are stored as integers.
const INTEGER_TEXT_LEN: std::ops::RangeInclusive<usize> = 2..=20;

/// The names of an entry's fields. Nodes share them.
#[derive(Clone, Debug)]
pub struct FieldNames {
    cells: Arc<[u8]>,
    count: usize,
}

impl FieldNames {
    /// Copies the names.
    pub(super) fn new<'a>(names: impl Iterator<Item = &'a [u8]>) -> Self {
        let mut cells = CellBuf::default();
        let count = names.map(|name| cells.push_name(name)).count();
        Self::from_cells(&cells, count)
    }

    /// The names in `cells`, of which there are `count`.
    pub(crate) fn from_cells(cells: &CellBuf, count: usize) -> Self {
        Self { cells: cells.0.as_slice().into(), count }
    }

    /// The number of fields.
    pub const fn len(&self) -> usize {
        self.count
    }

    /// Whether there are no fields.
    pub const fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The names in order.
    pub fn iter(&self) -> impl Iterator<Item = Item<'_>> {
        CellIter(&self.cells)
    }

    fn equals_names<'a>(&self, mut names: impl ExactSizeIterator<Item = &'a [u8]>) -> bool {
        self.count == names.len() && self.iter().all(|own| names.next().is_some_and(|name| own == Item::Bytes(name)))
    }

    /// A copy with an allocation of its own.
    pub(super) fn unshared(&self) -> Self {
        Self { cells: Arc::from(&*self.cells), count: self.count }
    }

    /// Whether `self` and `other` point to the same allocation.
    pub(super) fn is_shared_with(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.cells, &other.cells)
    }

    pub(super) fn memory_usage(&self) -> usize {
        self.cells.len() + 2 * size_of::<usize>()
    }
}

/// Encoded fields and values.
#[derive(Clone, Debug, Default)]
pub struct CellBuf(Vec<u8>);

impl CellBuf {
    /// Appends the name of a field. It is never stored as an integer, so that names are compared quickly.
    pub(crate) fn push_name(&mut self, name: &[u8]) {
        match u8::try_from(name.len()) {
            Ok(len) if len < LONG_CELL_MARKER => self.0.push(len),
            _ => {
                self.0.push(LONG_CELL_MARKER);
                // The cast is lossless, because an entry is smaller than 4 GiB.
                self.0.extend_from_slice(&(name.len() as u32).to_le_bytes());
            }
        }
        self.0.extend_from_slice(name);
    }

    /// Appends a value.
    pub(crate) fn push_value(&mut self, value: &[u8]) {
        let integer = if INTEGER_TEXT_LEN.contains(&value.len()) { number::parse_i64(value) } else { None };
        let Some(integer) = integer else { return self.push_name(value) };
        let bits = 65 - (integer ^ integer >> 63).leading_zeros();
        let width = bits.div_ceil(8) as usize;
        self.0.push(INTEGER_CELL_BASE + width as u8);
        self.0.extend_from_slice(&integer.to_le_bytes()[..width]);
    }

    /// Appends the cells of another buffer.
    pub(super) fn append(&mut self, other: &Self) {
        self.0.extend_from_slice(&other.0);
    }

    /// Bytes of all cells.
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Removes everything.
    pub fn clear(&mut self) {
        self.0.clear();
    }
}

/// Decodes consecutive cells, each of which is a field name or a value.
#[derive(Clone, Copy, Debug)]
struct CellIter<'a>(&'a [u8]);

impl<'a> Iterator for CellIter<'a> {
    type Item = Item<'a>;

    #[inline]
    fn next(&mut self) -> Option<Item<'a>> {
        let (&first, rest) = self.0.split_first()?;
        let (len, rest) = match first {
            LONG_CELL_MARKER => {
                rest.split_first_chunk().map(|(len, rest)| (u32::from_le_bytes(*len) as usize, rest))?
            }
            0..LONG_CELL_MARKER => (usize::from(first), rest),
            _ => (usize::from(first - INTEGER_CELL_BASE), rest),
        };
        let (bytes, rest) = rest.split_at_checked(len)?;
        self.0 = rest;
        Some(if first > INTEGER_CELL_BASE { Item::Int(decode_signed_le(bytes)) } else { Item::Bytes(bytes) })
    }
}

/// Decodes a signed little-endian integer of up to eight bytes.
fn decode_signed_le(bytes: &[u8]) -> i64 {
    let mut word = [0; 8];
    let unused = 8_usize.saturating_sub(bytes.len());
    word[unused..].copy_from_slice(&bytes[..8 - unused]);
    // The arithmetic shift extends the sign.
    i64::from_le_bytes(word) >> (8 * unused)
}

fn put_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

#[inline]
fn take_varint(rest: &mut &[u8]) -> u64 {
    let mut number = 0;
    let mut shift = 0;
    while let Some((&byte, behind)) = rest.split_first() {
        *rest = behind;
        number |= u64::from(byte & 0x7f).wrapping_shl(shift);
        if byte < 0x80 {
            break;
        }
        shift += 7;
    }
    number
}

/// An entry of a stream.
#[derive(Clone, Copy, Debug)]
pub struct Entry<'a> {
    /// The entry's id.
    pub id: Id,
    count: usize,
    /// The node's shared field names. `None` if the entry has its own names, interleaved with its values.
    names: Option<CellIter<'a>>,
    values: CellIter<'a>,
}

impl<'a> Entry<'a> {
    /// The number of fields.
    pub const fn len(&self) -> usize {
        self.count
    }

    /// Whether there are no fields, which is never the case.
    pub const fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The fields with their values.
    pub fn pairs(&self) -> impl Iterator<Item = (Item<'a>, Item<'a>)> + use<'a> {
        let mut names = self.names;
        let mut values = self.values;
        std::iter::from_fn(move || {
            let name = names.as_mut().unwrap_or(&mut values).next()?;
            Some((name, values.next()?))
        })
    }

    /// Whether the entry uses its node's shared field names.
    pub(crate) const fn has_shared_fields(&self) -> bool {
        self.names.is_some()
    }
}

impl PartialEq for Entry<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id && self.pairs().eq(other.pairs())
    }
}

/// A stream node: consecutive entries in one allocation.
#[derive(Clone, Debug)]
pub struct Node {
    /// The id that the entries' ids are stored relative to. No entry has a lower id.
    pub(super) base: Id,
    /// The field names of all entries that do not store their own.
    pub(super) fields: FieldNames,
    pub(super) entries: Packed,
}

impl Node {
    /// The id that the ids of the entries are relative to.
    pub(crate) const fn base_id(&self) -> Id {
        self.base
    }

    /// The field names of all entries that do not store their own.
    pub const fn fields(&self) -> &FieldNames {
        &self.fields
    }

    /// The number of entries.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether the node has no entries. A stream never keeps an empty node.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Appends an entry. `len` is the length of its fields and values in bytes.
    pub(super) fn push<'v, P>(&mut self, id: Id, pairs: P, len: usize)
    where
        P: ExactSizeIterator<Item = (&'v [u8], &'v [u8])> + Clone,
    {
        let has_own = !self.fields.equals_names(pairs.clone().map(|(name, _)| name));
        let own = if has_own { pairs.len() } else { 0 };
        self.push_with(id, own, len + 2 * pairs.len(), |cells| {
            for (name, value) in pairs {
                if has_own {
                    cells.push_name(name);
                }
                cells.push_value(value);
            }
        });
    }

    /// Appends an entry whose cells `write` produces. `own` is the number of field names that the entry stores itself,
    /// or 0 if it uses the node's shared names.
    pub(super) fn push_with(&mut self, id: Id, own: usize, len: usize, write: impl FnOnce(&mut CellBuf)) {
        let mut entry = CellBuf(Vec::with_capacity(len + 16));
        let ms = id.ms - self.base.ms;
        put_varint(&mut entry.0, own as u64);
        put_varint(&mut entry.0, ms);
        put_varint(&mut entry.0, if ms == 0 { id.seq - self.base.seq } else { id.seq });
        write(&mut entry);
        self.entries.push_back(&entry.0);
    }

    #[inline]
    fn take_id(&self, rest: &mut &[u8]) -> Id {
        let ms = take_varint(rest);
        let seq = take_varint(rest);
        Id { ms: self.base.ms.wrapping_add(ms), seq: if ms == 0 { self.base.seq.wrapping_add(seq) } else { seq } }
    }

    #[inline]
    fn id_of(&self, mut entry: &[u8]) -> Id {
        take_varint(&mut entry);
        self.take_id(&mut entry)
    }

    #[inline]
    fn decode_entry<'a>(&'a self, mut entry: &'a [u8]) -> Entry<'a> {
        let own = take_varint(&mut entry) as usize;
        let id = self.take_id(&mut entry);
        let (count, names) = match own {
            0 => (self.fields.count, Some(CellIter(&self.fields.cells))),
            own => (own, None),
        };
        Entry { id, count, names, values: CellIter(entry) }
    }

    /// The entries in order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = Entry<'_>> {
        self.entries.iter().map(|entry| self.decode_entry(entry))
    }

    /// The entries from an id on. Readers mostly want the last ones, so the search begins at the end.
    pub(super) fn iter_from(&self, from: Id) -> impl Iterator<Item = Entry<'_>> {
        let behind = if from <= self.base {
            self.entries.iter()
        } else {
            self.entries.iter_after_last_match(|entry| self.id_of(entry) < from)
        };
        behind.map(|entry| self.decode_entry(entry))
    }

    pub(super) fn first_id(&self) -> Option<Id> {
        self.entries.front().map(|entry| self.id_of(entry))
    }

    pub(super) fn last_id(&self) -> Option<Id> {
        self.entries.back().map(|entry| self.id_of(entry))
    }

    /// Removes the entry with this id. Returns whether there is one.
    pub(super) fn remove(&mut self, id: Id) -> bool {
        let found = self.entries.entries().try_for_each(|(at, entry)| match self.id_of(entry) {
            other if other < id => ControlFlow::Continue(()),
            other => ControlFlow::Break((other == id).then_some(at)),
        });
        let ControlFlow::Break(Some(at)) = found else { return false };
        self.entries.remove_at(at, 1);
        true
    }
}
