//! The library `struct`: converts values to and from C's memory layout, like Roberto Ierusalimschy's library of that
//! name.

use mlua::{Lua, MultiValue, Table, Value};

use crate::host::{
    Budget, CallbackResult, Failure, RESULTS_MAX, create_raising_function, number_arg, optional_number_arg, return_one,
    string_arg,
};

/// The longest integer, in bytes.
const INTEGER_LEN_MAX: usize = 32;
/// The alignment for `!` without a number.
const ALIGNMENT_MAX: usize = 8;

/// Creates the `struct` table with its functions.
pub(crate) fn library(lua: &Lua) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    library.raw_set("pack", create_raising_function(lua, pack)?)?;
    library.raw_set("unpack", create_raising_function(lua, unpack)?)?;
    library.raw_set("size", create_raising_function(lua, size)?)?;
    Ok(library)
}

/// Parses a format string.
struct Format<'f> {
    rest: &'f [u8],
    is_big_endian: bool,
    alignment: usize,
}

/// A format option that occupies bytes in the packed data.
struct Field {
    option: u8,
    /// The field's length in bytes. 0 for `c0`, and for `s`, whose length depends on the text.
    len: usize,
    /// The number of padding bytes before the field.
    padding: usize,
}

impl<'f> Format<'f> {
    fn new(format: &'f [u8]) -> Self {
        Self { rest: format, is_big_endian: false, alignment: 1 }
    }

    fn parse_optional_size(&mut self) -> Result<Option<usize>, Failure> {
        let digits = self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let (number, rest) = self.rest.split_at(digits);
        self.rest = rest;
        if digits == 0 {
            return Ok(None);
        }
        let number = std::str::from_utf8(number).ok().and_then(|number| number.parse::<i32>().ok());
        Ok(Some(number.ok_or("integral size overflow")? as usize))
    }

    /// Returns the next field. `position` is where it begins in the data, without padding.
    fn next(&mut self, position: usize) -> Result<Option<Field>, Failure> {
        loop {
            let Some((&option, rest)) = self.rest.split_first() else { return Ok(None) };
            self.rest = rest;
            let len = match option {
                b'b' | b'B' | b'x' => 1,
                b'h' | b'H' => 2,
                b'l' | b'L' | b'T' | b'd' => 8,
                b'f' => 4,
                b's' => 0,
                b'c' => self.parse_optional_size()?.unwrap_or(1),
                b'i' | b'I' => {
                    let len = self.parse_optional_size()?.unwrap_or(4);
                    if !(1..=INTEGER_LEN_MAX).contains(&len) {
                        let limit = INTEGER_LEN_MAX;
                        return Err(format!("integral size {len} is larger than limit of {limit}").into());
                    }
                    len
                }
                b' ' => continue,
                b'>' | b'<' => {
                    self.is_big_endian = option == b'>';
                    continue;
                }
                b'!' => {
                    self.alignment = self.parse_optional_size()?.unwrap_or(ALIGNMENT_MAX);
                    if !self.alignment.is_power_of_two() {
                        return Err(format!("alignment {} is not a power of 2", self.alignment).into());
                    }
                    continue;
                }
                _ => return Err(Failure::Argument(1, format!("invalid format option '{}'", option as char))),
            };

            let alignment = if matches!(option, b'c' | b's' | b'x') { 1 } else { len.min(self.alignment) };
            // Compute the padding with a mask, as Redis's `struct` library does. A modulo would give another result for
            // an alignment that is no power of two, such as 3.
            let mask = alignment.max(1) - 1;
            let padding = (mask + 1 - (position & mask)) & mask;
            return Ok(Some(Field { option, len, padding }));
        }
    }

    /// Converts a number's bytes between little-endian order and the format's order.
    fn apply_endianness(&self, mut bytes: Vec<u8>) -> Vec<u8> {
        if self.is_big_endian {
            bytes.reverse();
        }
        bytes
    }
}

fn pack(lua: &Lua, args: MultiValue) -> CallbackResult {
    let format = string_arg(lua, &args, 0)?;
    let format = format.as_bytes();
    let mut format = Format::new(&format);

    let mut out = Vec::new();
    let mut next = 1;
    let mut budget = Budget::new(lua);

    while let Some(field) = format.next(out.len())? {
        budget.check_limits(out.len() + field.padding)?;
        out.resize(out.len() + field.padding, 0);
        if field.option == b'x' {
            out.push(0);
            continue;
        }

        match field.option {
            b's' | b'c' => {
                let text = string_arg(lua, &args, next)?;
                let text = text.as_bytes();
                let len = if field.len == 0 { text.len() } else { field.len };
                let part = text.get(..len).ok_or_else(|| Failure::Argument(next + 1, "string too short".into()))?;
                budget.check_limits(out.len() + len)?;
                out.extend_from_slice(part);
                if field.option == b's' {
                    out.push(0);
                }
            }
            b'f' => {
                let value = number_arg(lua, &args, next)? as f32;
                out.extend(format.apply_endianness(value.to_le_bytes().to_vec()));
            }
            b'd' => {
                let value = number_arg(lua, &args, next)?;
                out.extend(format.apply_endianness(value.to_le_bytes().to_vec()));
            }
            _ => {
                let value = number_arg(lua, &args, next)?;
                let bits = if value < 0.0 { value as i64 as u64 } else { value as u64 };
                let mut bytes = bits.to_le_bytes().to_vec();
                bytes.resize(field.len, 0);
                out.extend(format.apply_endianness(bytes));
            }
        }
        next += 1;
    }

    return_one(Value::String(lua.create_string(out)?))
}

fn unpack(lua: &Lua, args: MultiValue) -> CallbackResult {
    let short = || Failure::Argument(2, "data string too short".into());
    let format = string_arg(lua, &args, 0)?;
    let format = format.as_bytes();
    let mut format = Format::new(&format);

    let data = string_arg(lua, &args, 1)?;
    let data = data.as_bytes();
    let from = optional_number_arg(lua, &args, 2)?.unwrap_or(1.0);
    if from < 1.0 {
        return Err(Failure::Argument(3, "offset must be 1 or greater".into()));
    }
    let mut at = from as usize - 1;
    if at > data.len() {
        return Err(short());
    }

    let mut values = Vec::new();
    while let Some(field) = format.next(at)? {
        if values.len() == RESULTS_MAX {
            return Err("stack overflow (too many results)".into());
        }

        at = at.saturating_add(field.padding);
        let len = match field.option {
            b'c' if field.len == 0 => {
                let previous = values.pop().map(|value| lua.coerce_number(value)).transpose()?.flatten();
                let len = previous.ok_or("format 'c0' needs a previous size")?;
                if len > -1.0 { len as usize } else { return Err(short()) }
            }
            _ => field.len,
        };
        let bytes = data.get(at..).and_then(|rest| rest.get(..len)).ok_or_else(short)?;
        at += len;

        match field.option {
            b'x' => {}
            b'c' => values.push(Value::String(lua.create_string(bytes)?)),
            b's' => {
                let rest = &data[at..];
                let end = memchr::memchr(0, rest).ok_or("unfinished string in data")?;
                values.push(Value::String(lua.create_string(&rest[..end])?));
                at += end + 1;
            }
            option => values.push(decode_number(option, &format.apply_endianness(bytes.to_vec()))),
        }
    }

    values.push(Value::Integer(at as i64 + 1));
    Ok(MultiValue::from_vec(values))
}

/// Reads a number from bytes in little-endian order.
fn decode_number(option: u8, bytes: &[u8]) -> Value {
    match (option, bytes) {
        (b'f', [a, b, c, d]) => return Value::Number(f32::from_le_bytes([*a, *b, *c, *d]).into()),
        (b'd', bytes) => return Value::Number(f64::from_le_bytes(bytes.try_into().unwrap_or_default())),
        _ => {}
    }

    let low = &bytes[..bytes.len().min(8)];
    let mut word = [0; 8];
    word[..low.len()].copy_from_slice(low);
    let bits = u64::from_le_bytes(word);

    if option.is_ascii_uppercase() {
        return i64::try_from(bits).map_or(Value::Number(bits as f64), Value::Integer);
    }
    let unused = 64 - 8 * low.len() as u32;
    Value::Integer((bits << unused) as i64 >> unused)
}

fn size(lua: &Lua, args: MultiValue) -> CallbackResult {
    let format = string_arg(lua, &args, 0)?;
    let format = format.as_bytes();
    let mut format = Format::new(&format);
    let mut size: usize = 0;
    while let Some(field) = format.next(size)? {
        match field.option {
            b's' => return Err(Failure::Argument(1, "option 's' has no fixed size".into())),
            b'c' if field.len == 0 => return Err(Failure::Argument(1, "option 'c0' has no fixed size".into())),
            _ => size = size.saturating_add(field.padding + field.len),
        }
    }
    return_one(Value::Integer(size as i64))
}
