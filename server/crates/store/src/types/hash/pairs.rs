//! The small form of a hash: all fields and values in one buffer.
//!
//! ```text
//! | field's length: u8 | value's length: u8 | field | value |
//! | 255 | field's length: u32 | value's length: u32 | field | value |     if one of them is longer than 254 bytes
//! ```

use std::ops::Range;

use super::FieldValue;
use crate::types::flat::{Buffer, FlatEncoding, fast_bytes_eq};

const LONG_PAIR_MARKER: u8 = u8::MAX;
const LONG_HEAD_LEN: usize = 9;

/// Fields with their values, in the order of their insertion.
#[derive(Clone, Debug, Default)]
pub(super) struct Pairs {
    pub(super) buf: Buffer,
    pub(super) count: u32,
    /// Whether the hash has outgrown the `listpack` limits. It then mimics a `hashtable`'s field order and HSCAN
    /// cursors.
    pub(super) acts_as_table: bool,
}

impl Pairs {
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.count as usize
    }

    #[inline]
    pub(super) fn shape(&self) -> FlatEncoding {
        if self.acts_as_table { FlatEncoding::HashAsTable } else { FlatEncoding::Hash }
    }

    #[inline]
    pub(super) fn iter(&self) -> Iter<'_> {
        Iter(&self.buf)
    }

    #[inline]
    pub(super) fn get(&self, field: &[u8]) -> Option<&[u8]> {
        self.iter().find(|(name, _)| fast_bytes_eq(name, field)).map(|(_, value)| value)
    }

    /// The fields from an offset on, each with the place of its pair in the buffer.
    #[inline]
    fn fields_with_byte_ranges(&self, from: usize) -> impl Iterator<Item = (&[u8], Range<usize>)> {
        let mut rest = Iter(&self.buf[from..]);
        let end = self.buf.len();
        std::iter::from_fn(move || {
            let start = end - rest.0.len();
            Some((rest.next()?.0, start..end - rest.0.len()))
        })
    }

    #[inline]
    fn find(&self, field: &[u8]) -> Option<Range<usize>> {
        self.fields_with_byte_ranges(0).find(|(name, _)| fast_bytes_eq(name, field)).map(|(_, place)| place)
    }

    /// Sets a field. Returns whether it is new. Both lengths must fit into 32 bits.
    pub(super) fn insert(&mut self, field: &[u8], value: &[u8]) -> bool {
        let old = self.find(field);
        let end = self.buf.len();
        let is_new = old.is_none();

        let head_len = if field.len().max(value.len()) < usize::from(LONG_PAIR_MARKER) { 2 } else { LONG_HEAD_LEN };
        let pair = self.buf.resize_range(old.unwrap_or(end..end), head_len + field.len() + value.len());
        let (head, texts) = pair.split_at_mut(head_len);
        if let [field_len, value_len] = head {
            *field_len = field.len() as u8;
            *value_len = value.len() as u8;
        } else {
            head[0] = LONG_PAIR_MARKER;
            head[1..5].copy_from_slice(&(field.len() as u32).to_le_bytes());
            head[5..].copy_from_slice(&(value.len() as u32).to_le_bytes());
        }

        texts[..field.len()].copy_from_slice(field);
        texts[field.len()..].copy_from_slice(value);
        self.count += u32::from(is_new);
        is_new
    }

    /// Removes a field, and returns whether it existed. With `acts_as_table`, the last field moves into the hole.
    pub(super) fn remove(&mut self, field: &[u8]) -> bool {
        let Some(place) = self.find(field) else { return false };
        let last = if self.acts_as_table { self.fields_with_byte_ranges(place.end).last() } else { None };
        let moved_len = last.map_or(0, |(_, last)| last.len());
        self.buf.resize_range(place.clone(), moved_len);
        if moved_len > 0 {
            let end = self.buf.len() - moved_len;
            self.buf.copy_within(end.., place.start);
            self.buf.truncate(end);
        }
        self.count -= 1;
        true
    }
}

/// The pairs in their order.
#[derive(Clone, Debug)]
pub(super) struct Iter<'a>(&'a [u8]);

impl<'a> Iterator for Iter<'a> {
    type Item = FieldValue<'a>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let (field_len, value_len, texts) = match self.0.split_first_chunk::<2>()? {
            (&[LONG_PAIR_MARKER, _], _) => {
                let (field_len, rest) = self.0[1..].split_first_chunk()?;
                let (value_len, texts) = rest.split_first_chunk()?;
                (u32::from_le_bytes(*field_len) as usize, u32::from_le_bytes(*value_len) as usize, texts)
            }
            (&[field_len, value_len], texts) => (usize::from(field_len), usize::from(value_len), texts),
        };
        let (pair, rest) = texts.split_at_checked(field_len + value_len)?;
        self.0 = rest;
        Some(pair.split_at(field_len))
    }
}
