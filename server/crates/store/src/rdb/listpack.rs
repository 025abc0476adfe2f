//! Listpacks: Redis's packed sequences of strings and integers.
//!
//! The format: six bytes of header (length in bytes, number of entries), the entries, and 0xff. Each entry is followed
//! by its own length, for reading backwards. See the
//! [specification](https://github.com/antirez/listpack/blob/master/listpack.md).

use super::reader::{Malformed, Reader};
use crate::types::item::Item;

/// The header stores this count if the listpack has 65,535 entries or more.
const COUNT_UNKNOWN: u16 = u16::MAX;
const END: u8 = 0xff;
const HEADER_LEN: usize = 6;

/// Calls `visit` for each entry in order. Stops at the first malformed one, or when `visit` returns an error.
pub(super) fn for_each<'a>(
    bytes: &'a [u8],
    visit: &mut dyn FnMut(Item<'a>) -> Result<(), Malformed>,
) -> Result<(), Malformed> {
    let mut items = Items::new(bytes)?;
    while let Some(item) = items.next()? {
        visit(item)?;
    }
    Ok(())
}

/// Reads the entries of a listpack one by one.
pub(super) struct Items<'a> {
    reader: Reader<'a>,
    /// The number of entries, if the header contains it.
    count: Option<u16>,
    read: usize,
}

impl<'a> Items<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        let total = u32::from_le_bytes(reader.read_array()?);
        let count = u16::from_le_bytes(reader.read_array()?);
        if total as usize != bytes.len() {
            return Err(Malformed);
        }
        Ok(Self { reader, count: Some(count).filter(|count| *count != COUNT_UNKNOWN), read: 0 })
    }

    /// Returns the next entry, or `None` at the listpack's valid end. Do not call it again after `None`.
    pub(super) fn next(&mut self) -> Result<Option<Item<'a>>, Malformed> {
        let first = self.reader.read_byte()?;
        if first == END {
            let is_counted_right = self.count.is_none_or(|count| usize::from(count) == self.read);
            return if self.reader.is_at_end() && is_counted_right { Ok(None) } else { Err(Malformed) };
        }
        let (item, len) = decode_entry(&mut self.reader, first)?;
        skip_back_length(&mut self.reader, len)?;
        self.read += 1;
        Ok(Some(item))
    }

    /// The next entry, which must exist.
    pub(super) fn next_required(&mut self) -> Result<Item<'a>, Malformed> {
        self.next()?.ok_or(Malformed)
    }

    /// The next entry, which must be an integer.
    pub(super) fn next_integer(&mut self) -> Result<i64, Malformed> {
        match self.next_required()? {
            Item::Int(integer) => Ok(integer),
            Item::Bytes(_) => Err(Malformed),
        }
    }

    /// Reads the next entry as a count. The count is untrusted, so do not preallocate memory for it.
    pub(super) fn next_count(&mut self) -> Result<usize, Malformed> {
        usize::try_from(self.next_integer()?).map_err(|_| Malformed)
    }
}

/// Decodes an entry whose first byte was already read. Returns it with its length.
fn decode_entry<'a>(reader: &mut Reader<'a>, first: u8) -> Result<(Item<'a>, usize), Malformed> {
    let string = |reader: &mut Reader<'a>, header_len: usize, len: usize| {
        Ok((Item::Bytes(reader.read_bytes(len)?), header_len.checked_add(len).ok_or(Malformed)?))
    };

    Ok(match first {
        0x00..=0x7f => (Item::Int(i64::from(first)), 1),
        0x80..=0xbf => string(reader, 1, usize::from(first & 0x3f))?,
        0xc0..=0xdf => {
            let bits = u16::from(first & 0x1f) << 8 | u16::from(reader.read_byte()?);
            // Sign extension of 13 bits: shift to the top and back.
            (Item::Int(i64::from((bits << 3) as i16 >> 3)), 2)
        }
        0xe0..=0xef => {
            let len = usize::from(first & 0x0f) << 8 | usize::from(reader.read_byte()?);
            string(reader, 2, len)?
        }
        0xf0 => {
            let len = u32::from_le_bytes(reader.read_array()?) as usize;
            string(reader, 5, len)?
        }
        0xf1 => (Item::Int(i64::from(i16::from_le_bytes(reader.read_array()?))), 3),
        0xf2 => {
            let [low, middle, high] = reader.read_array()?;
            (Item::Int(i64::from(i32::from_le_bytes([0, low, middle, high]) >> 8)), 4)
        }
        0xf3 => (Item::Int(i64::from(i32::from_le_bytes(reader.read_array()?))), 5),
        0xf4 => (Item::Int(i64::from_le_bytes(reader.read_array()?)), 9),
        0xf5..=0xff => return Err(Malformed),
    })
}

/// Reads the length that follows each listpack entry (seven bits per byte), and checks that it equals `len`.
fn skip_back_length(reader: &mut Reader<'_>, len: usize) -> Result<(), Malformed> {
    let first = reader.read_byte()?;
    // Redis writes the boundary lengths (16,383, 2,097,151, …) with an extra leading zero byte, and Valkey 9.1 without
    // it. Accept both.
    let is_short = first != 0 && len > 128 && back_length_width(len - 1) < back_length_width(len);
    let rest = reader.read_bytes(back_length_width(len) - 1 - usize::from(is_short))?;
    let value = rest.iter().fold(usize::from(first & 0x7f), |sum, byte| sum << 7 | usize::from(byte & 0x7f));
    if value == len { Ok(()) } else { Err(Malformed) }
}

const fn back_length_width(len: usize) -> usize {
    match len {
        0..128 => 1,
        128..16_383 => 2,
        16_383..2_097_151 => 3,
        2_097_151..268_435_455 => 4,
        _ => 5,
    }
}

/// A listpack that is being written.
#[derive(Default)]
pub(super) struct ListpackBuilder {
    entries: Vec<u8>,
    count: usize,
}

impl ListpackBuilder {
    /// The number of entries so far.
    pub(super) fn len(&self) -> usize {
        self.count
    }

    pub(super) fn push(&mut self, item: Item<'_>) {
        let bytes = match item {
            Item::Int(integer) => return self.push_integer(integer),
            Item::Bytes(bytes) => bytes,
        };

        let begin = self.entries.len();
        match bytes.len() {
            len @ 0..0x40 => self.entries.push(0x80 | len as u8),
            len @ 0x40..0x1000 => self.entries.extend_from_slice(&(0xe000 | len as u16).to_be_bytes()),
            len => {
                self.entries.push(0xf0);
                // The cast is lossless, because a stream entry is smaller than 4 GiB.
                self.entries.extend_from_slice(&(len as u32).to_le_bytes());
            }
        }
        self.entries.extend_from_slice(bytes);
        self.end_entry(begin);
    }

    pub(super) fn push_integer(&mut self, integer: i64) {
        let begin = self.entries.len();
        let bytes = integer.to_le_bytes();
        let (first, width) = match integer {
            0..0x80 => (bytes[0], 0),
            -0x1000..0x1000 => {
                self.entries.push(0xc0 | bytes[1] & 0x1f);
                (bytes[0], 0)
            }
            -0x8000..0x8000 => (0xf1, 2),
            -0x80_0000..0x80_0000 => (0xf2, 3),
            -0x8000_0000..0x8000_0000 => (0xf3, 4),
            _ => (0xf4, 8),
        };

        self.entries.push(first);
        self.entries.extend_from_slice(&bytes[..width]);
        self.end_entry(begin);
    }

    fn end_entry(&mut self, begin: usize) {
        let len = self.entries.len() - begin;
        for group in (0..back_length_width(len)).rev() {
            let continues = if group + 1 == back_length_width(len) { 0 } else { 0x80 };
            self.entries.push((len >> (7 * group)) as u8 & 0x7f | continues);
        }
        self.count += 1;
    }

    /// The whole listpack.
    pub(super) fn finish(self) -> Vec<u8> {
        let total = HEADER_LEN + self.entries.len() + 1;
        let mut listpack = Vec::with_capacity(total);
        listpack.extend_from_slice(&(total as u32).to_le_bytes());
        listpack.extend_from_slice(&u16::try_from(self.count).unwrap_or(COUNT_UNKNOWN).to_le_bytes());
        listpack.extend_from_slice(&self.entries);
        listpack.push(END);
        listpack
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_of_a_length_at_the_limit_of_its_width_are_read() {
        for (len, bytes) in [(128, &[1, 0x80][..]), (16_383, &[0, 0xff, 0xff]), (16_383, &[0x7f, 0xff])] {
            let mut reader = Reader::new(bytes);
            assert!(skip_back_length(&mut reader, len).is_ok() && reader.is_at_end(), "{bytes:?}");
        }
    }
}
