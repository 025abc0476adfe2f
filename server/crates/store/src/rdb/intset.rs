//! Decodes sets of integers: the width of a number in bytes, the number of members, and the members in ascending order.

use super::reader::{Malformed, Reader};
use crate::types::item::Item;

/// Calls `visit` for each member in order. Stops at the first malformed one, or when `visit` returns an error.
pub(super) fn for_each<'a>(
    bytes: &'a [u8],
    visit: &mut dyn FnMut(Item<'a>) -> Result<(), Malformed>,
) -> Result<(), Malformed> {
    let mut reader = Reader::new(bytes);
    let width = u32::from_le_bytes(reader.read_array()?);
    let count = u32::from_le_bytes(reader.read_array()?);

    let mut last = None;
    for _ in 0..count {
        let member = match width {
            2 => i64::from(i16::from_le_bytes(reader.read_array()?)),
            4 => i64::from(i32::from_le_bytes(reader.read_array()?)),
            8 => i64::from_le_bytes(reader.read_array()?),
            _ => return Err(Malformed),
        };

        if last.is_some_and(|last| last >= member) {
            return Err(Malformed);
        }
        last = Some(member);
        visit(Item::Int(member))?;
    }

    if reader.is_at_end() { Ok(()) } else { Err(Malformed) }
}
