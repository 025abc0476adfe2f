//! Decodes ziplists: the packed sequences of Redis before version 7.
//!
//! The format: ten bytes of header (length in bytes, offset of the last entry, number of entries), the entries, and
//! 0xff. Each entry starts with the length of the previous one.

use super::reader::{Malformed, Reader};
use crate::types::item::Item;

/// The header stores this count if the ziplist has 65,535 entries or more.
const COUNT_UNKNOWN: u16 = u16::MAX;
const END: u8 = 0xff;
/// The previous entry's length does not fit into a byte. Four bytes with it follow.
const LONG_PREVIOUS_LEN_MARKER: u8 = 0xfe;

/// Calls `visit` for each entry in order. Stops at the first malformed one, or when `visit` returns an error.
pub(super) fn for_each<'a>(
    bytes: &'a [u8],
    visit: &mut dyn FnMut(Item<'a>) -> Result<(), Malformed>,
) -> Result<(), Malformed> {
    let mut reader = Reader::new(bytes);
    let total = u32::from_le_bytes(reader.read_array()?);
    let _offset_of_last: [u8; 4] = reader.read_array()?;
    let count = u16::from_le_bytes(reader.read_array()?);
    if total as usize != bytes.len() {
        return Err(Malformed);
    }

    let mut visited = 0_usize;
    loop {
        match reader.read_byte()? {
            END => break,
            LONG_PREVIOUS_LEN_MARKER => drop(reader.read_array::<4>()?),
            _ => {}
        }
        visit(decode_entry(&mut reader)?)?;
        visited += 1;
    }

    let is_counted_right = count == COUNT_UNKNOWN || usize::from(count) == visited;
    if reader.is_at_end() && is_counted_right { Ok(()) } else { Err(Malformed) }
}

fn decode_entry<'a>(reader: &mut Reader<'a>) -> Result<Item<'a>, Malformed> {
    let first = reader.read_byte()?;
    let low = usize::from(first & 0x3f);
    Ok(match first {
        0x00..=0x3f => Item::Bytes(reader.read_bytes(low)?),
        0x40..=0x7f => {
            let len = low << 8 | usize::from(reader.read_byte()?);
            Item::Bytes(reader.read_bytes(len)?)
        }
        0x80..=0xbf => {
            let len = u32::from_be_bytes(reader.read_array()?) as usize;
            Item::Bytes(reader.read_bytes(len)?)
        }
        0xc0 => Item::Int(i64::from(i16::from_le_bytes(reader.read_array()?))),
        0xd0 => Item::Int(i64::from(i32::from_le_bytes(reader.read_array()?))),
        0xe0 => Item::Int(i64::from_le_bytes(reader.read_array()?)),
        0xf0 => {
            let [low, middle, high] = reader.read_array()?;
            Item::Int(i64::from(i32::from_le_bytes([0, low, middle, high]) >> 8))
        }
        0xfe => Item::Int(i64::from(reader.read_byte()? as i8)),
        0xf1..=0xfd => Item::Int(i64::from(first & 0x0f) - 1),
        _ => return Err(Malformed),
    })
}
