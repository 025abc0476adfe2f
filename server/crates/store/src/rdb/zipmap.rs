//! Decodes zipmaps: the packed hashes of Redis before version 2.6.
//!
//! The format: a byte with the number of pairs, the pairs, and 0xff. A pair is the field's length, the field, the value's
//! length, a byte with the number of unused bytes, the value, and the unused bytes.

use super::reader::{Malformed, Reader};
use crate::types::item::Item;

const END: u8 = 0xff;
/// The length does not fit into a byte. Four bytes with it follow.
const LONG_LEN_MARKER: u8 = 0xfe;

/// Calls `visit` for fields and values in turn. Stops at the first malformed one, or when `visit` returns an error.
pub(super) fn for_each<'a>(
    bytes: &'a [u8],
    visit: &mut dyn FnMut(Item<'a>) -> Result<(), Malformed>,
) -> Result<(), Malformed> {
    let mut reader = Reader::new(bytes);
    reader.read_byte()?;

    while let Some(field_len) = read_length(&mut reader)? {
        visit(Item::Bytes(reader.read_bytes(field_len)?))?;
        let value_len = read_length(&mut reader)?.ok_or(Malformed)?;
        let unused = reader.read_byte()?;
        visit(Item::Bytes(reader.read_bytes(value_len)?))?;
        reader.read_bytes(unused.into())?;
    }

    if reader.is_at_end() { Ok(()) } else { Err(Malformed) }
}

/// Reads a length. Returns `None` at the end of the zipmap.
fn read_length(reader: &mut Reader<'_>) -> Result<Option<usize>, Malformed> {
    Ok(match reader.read_byte()? {
        END => None,
        LONG_LEN_MARKER => match u32::from_le_bytes(reader.read_array()?) {
            len if len < LONG_LEN_MARKER.into() => return Err(Malformed),
            len => Some(len as usize),
        },
        len => Some(len.into()),
    })
}
