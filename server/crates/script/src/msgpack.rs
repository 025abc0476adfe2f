//! The library `cmsgpack`: MessagePack, with the encodings that lua-cmsgpack chooses.

use mlua::{Lua, MultiValue, Table, Value};

use crate::host::{
    Budget, CallbackResult, Failure, RESULTS_MAX, create_raising_function, number, number_arg, optional_number_arg,
    return_one, string_arg, without_memory_limit,
};

/// Tables nested deeper than this are encoded as nil.
const ENCODE_DEPTH_MAX: usize = 16;

/// Decoding fails for values that are nested deeper than this.
const DECODE_DEPTH_MAX: usize = 200;

const MISSING_BYTES_ERROR: &str = "Missing bytes in input.";
const TOO_MANY_RESULTS_ERROR: &str =
    "stack overflow (too many return values at once; use unpack_one or unpack_limit instead.)";
const MALFORMED: &str = "Bad data format in input.";

/// Creates the `cmsgpack` table with its functions.
pub(crate) fn library(lua: &Lua) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    library.raw_set("pack", create_raising_function(lua, pack)?)?;
    library.raw_set("unpack", create_raising_function(lua, |lua, args| unpack(lua, &args, 0, 0))?)?;

    let unpack_one = |lua: &Lua, args: MultiValue| -> CallbackResult {
        let offset = optional_number_arg(lua, &args, 1)?.unwrap_or(0.0) as i64;
        unpack(lua, &args, 1, offset)
    };
    library.raw_set("unpack_one", create_raising_function(lua, unpack_one)?)?;

    let unpack_limit = |lua: &Lua, args: MultiValue| -> CallbackResult {
        let limit = number_arg(lua, &args, 1)? as i64;
        let offset = optional_number_arg(lua, &args, 2)?.unwrap_or(0.0) as i64;
        unpack(lua, &args, limit, offset)
    };
    library.raw_set("unpack_limit", create_raising_function(lua, unpack_limit)?)?;

    library.raw_set("_NAME", "cmsgpack")?;
    library.raw_set("_VERSION", "lua-cmsgpack 0.4.0")?;
    Ok(library)
}

fn pack(lua: &Lua, args: MultiValue) -> CallbackResult {
    if args.is_empty() {
        return Err(Failure::Argument(0, "MessagePack pack needs input.".into()));
    }
    let mut out = Vec::new();
    let mut budget = Budget::new(lua);
    for value in &args {
        write(&mut out, &mut budget, value, 0)?;
    }
    return_one(Value::String(lua.create_string(out)?))
}

/// Writes a type byte and a length. `kinds` has the type bytes for lengths of 8, 16 and 32 bits. The shortest available
/// encoding that can hold `len` is used.
fn write_len(out: &mut Vec<u8>, kinds: [Option<u8>; 3], len: usize) {
    match (kinds, len) {
        ([Some(kind), ..], 0..=0xff) => out.extend_from_slice(&[kind, len as u8]),
        ([_, Some(kind), _], 0..=0xffff) => {
            out.push(kind);
            out.extend_from_slice(&(len as u16).to_be_bytes());
        }
        ([.., kind], _) => {
            out.push(kind.unwrap_or(0));
            out.extend_from_slice(&(len as u32).to_be_bytes());
        }
    }
}

fn write(out: &mut Vec<u8>, budget: &mut Budget<'_>, value: &Value, depth: usize) -> Result<(), Failure> {
    budget.check_limits(out.len() + value.as_string().map_or(0, |text| text.as_bytes().len()))?;
    match value {
        Value::String(text) => {
            let text = text.as_bytes();
            match text.len() {
                len @ 0..32 => out.push(0xa0 | len as u8),
                len => write_len(out, [Some(0xd9), Some(0xda), Some(0xdb)], len),
            }
            out.extend_from_slice(&text);
        }
        Value::Boolean(value) => out.push(if *value { 0xc3 } else { 0xc2 }),
        Value::Integer(value) => write_integer(out, *value),
        Value::Number(value) if value.fract() == 0.0 && value.abs() < 9.2e18 => write_integer(out, *value as i64),
        Value::Number(value) if f64::from(*value as f32) == *value => {
            out.push(0xca);
            out.extend_from_slice(&(*value as f32).to_be_bytes());
        }
        Value::Number(value) => {
            out.push(0xcb);
            out.extend_from_slice(&value.to_be_bytes());
        }
        Value::Table(table) if depth < ENCODE_DEPTH_MAX => write_table(out, budget, table, depth + 1)?,
        _ => out.push(0xc0),
    }
    Ok(())
}

fn write_integer(out: &mut Vec<u8>, value: i64) {
    let (kind, len) = match value {
        -32..=127 => return out.push(value as u8),
        0x80..=0xff => (0xcc, 1),
        0x100..=0xffff => (0xcd, 2),
        0x1_0000..=0xffff_ffff => (0xce, 4),
        0x1_0000_0000.. => (0xcf, 8),
        -0x80..=-33 => (0xd0, 1),
        -0x8000..=-0x81 => (0xd1, 2),
        -0x8000_0000..=-0x8001 => (0xd2, 4),
        _ => (0xd3, 8),
    };
    out.push(kind);
    out.extend_from_slice(&value.to_be_bytes()[8 - len..]);
}

fn write_table(out: &mut Vec<u8>, budget: &mut Budget<'_>, table: &Table, depth: usize) -> Result<(), Failure> {
    let mut count = 0_usize;
    let mut max = 0.0_f64;
    let mut is_array = true;
    for pair in table.pairs::<Value, Value>() {
        match number(&pair?.0) {
            Some(key) if key >= 1.0 && key.fract() == 0.0 => max = max.max(key),
            _ => is_array = false,
        }
        count += 1;
    }

    if is_array && max == count as f64 {
        match count {
            0..16 => out.push(0x90 | count as u8),
            _ => write_len(out, [None, Some(0xdc), Some(0xdd)], count),
        }
        return (1..=count).try_for_each(|index| write(out, budget, &table.raw_get(index)?, depth));
    }

    match count {
        0..16 => out.push(0x80 | count as u8),
        _ => write_len(out, [None, Some(0xde), Some(0xdf)], count),
    }
    for pair in table.pairs::<Value, Value>() {
        let (key, value) = pair?;
        write(out, budget, &key, depth)?;
        write(out, budget, &value, depth)?;
    }
    Ok(())
}

/// Decodes up to `limit` values, starting at byte `offset`. Returns the next offset (-1 at the end), followed by the
/// values. If `limit` and `offset` are both 0, returns all values and no offset.
fn unpack(lua: &Lua, args: &MultiValue, limit: i64, offset: i64) -> CallbackResult {
    let text = string_arg(lua, args, 0)?;
    let text = text.as_bytes();
    let len = text.len();

    if offset < 0 || limit < 0 {
        return Err(format!("Invalid request to unpack with offset of {offset} and limit of {len}.").into());
    }
    let start = usize::try_from(offset).unwrap_or(usize::MAX);
    if start > len {
        return Err(format!("Start offset {offset} greater than input length {len}.").into());
    }

    let mut reader = Reader { lua, rest: &text[start..], budget: Budget::new(lua) };
    let mut values = Vec::new();
    let limit = (limit != 0 || offset != 0).then_some(limit as usize);
    without_memory_limit(lua, || {
        while !reader.rest.is_empty() && limit.is_none_or(|limit| values.len() < limit) {
            if values.len() == RESULTS_MAX {
                return Err(Failure::from(TOO_MANY_RESULTS_ERROR));
            }
            values.push(reader.read(0)?);
        }
        Ok(())
    })?;

    if limit.is_some() {
        let goes_on_at = if reader.rest.is_empty() { -1 } else { (len - reader.rest.len()) as i64 };
        values.insert(0, Value::Integer(goes_on_at));
    }
    Ok(MultiValue::from_vec(values))
}

struct Reader<'r> {
    lua: &'r Lua,
    rest: &'r [u8],
    budget: Budget<'r>,
}

impl Reader<'_> {
    fn read_bytes<const N: usize>(&mut self) -> Result<[u8; N], Failure> {
        let (bytes, rest) = self.rest.split_first_chunk().ok_or(MISSING_BYTES_ERROR)?;
        self.rest = rest;
        Ok(*bytes)
    }

    /// Reads an unsigned number of 1, 2 or 4 bytes.
    fn read_len(&mut self, bytes: u8) -> Result<usize, Failure> {
        Ok(match bytes {
            1 => usize::from(u8::from_be_bytes(self.read_bytes()?)),
            2 => usize::from(u16::from_be_bytes(self.read_bytes()?)),
            _ => u32::from_be_bytes(self.read_bytes()?) as usize,
        })
    }

    fn read_string(&mut self, len: usize) -> Result<Value, Failure> {
        let (text, rest) = self.rest.split_at_checked(len).ok_or(MISSING_BYTES_ERROR)?;
        self.rest = rest;
        Ok(Value::String(self.lua.create_string(text)?))
    }

    fn read_array(&mut self, len: usize, depth: usize) -> Result<Value, Failure> {
        let table = self.lua.create_table()?;
        for index in 1..=len {
            table.raw_set(index, self.read(depth + 1)?)?;
        }
        Ok(Value::Table(table))
    }

    fn read_map(&mut self, len: usize, depth: usize) -> Result<Value, Failure> {
        let table = self.lua.create_table()?;
        for _ in 0..len {
            let key = self.read(depth + 1)?;
            let value = self.read(depth + 1)?;
            if key.is_nil() || number(&key).is_some_and(f64::is_nan) {
                let text = if key.is_nil() { "table index is nil" } else { "table index is NaN" };
                return Err(Failure::Value(Value::String(self.lua.create_string(text)?)));
            }
            table.raw_set(key, value)?;
        }
        Ok(Value::Table(table))
    }

    fn read(&mut self, depth: usize) -> Result<Value, Failure> {
        self.budget.check_limits(0)?;
        if depth > DECODE_DEPTH_MAX {
            return Err(MALFORMED.into());
        }

        let [kind] = self.read_bytes()?;
        let integer = |value: i64| Ok(Value::Integer(value));
        match kind {
            0..=0x7f => integer(kind.into()),
            0xe0.. => integer((kind as i8).into()),
            0x80..=0x8f => self.read_map(usize::from(kind & 15), depth),
            0x90..=0x9f => self.read_array(usize::from(kind & 15), depth),
            0xa0..=0xbf => self.read_string(usize::from(kind & 31)),
            0xc0 => Ok(Value::Nil),
            0xc2 | 0xc3 => Ok(Value::Boolean(kind == 0xc3)),
            0xc4..=0xc6 => self.read_len(1 << (kind - 0xc4)).and_then(|len| self.read_string(len)),
            0xca => Ok(Value::Number(f32::from_be_bytes(self.read_bytes()?).into())),
            0xcb => Ok(Value::Number(f64::from_be_bytes(self.read_bytes()?))),
            0xcc => integer(u8::from_be_bytes(self.read_bytes()?).into()),
            0xcd => integer(u16::from_be_bytes(self.read_bytes()?).into()),
            0xce => integer(u32::from_be_bytes(self.read_bytes()?).into()),
            0xd0 => integer(i8::from_be_bytes(self.read_bytes()?).into()),
            0xd1 => integer(i16::from_be_bytes(self.read_bytes()?).into()),
            0xd2 => integer(i32::from_be_bytes(self.read_bytes()?).into()),
            // Read uint64 (0xcf) like int64, so values from 2⁶³ on become negative, as in Redis.
            0xcf | 0xd3 => integer(i64::from_be_bytes(self.read_bytes()?)),
            0xd9..=0xdb => self.read_len(1 << (kind - 0xd9)).and_then(|len| self.read_string(len)),
            0xdc | 0xdd => self.read_len(2 << (kind - 0xdc)).and_then(|len| self.read_array(len, depth)),
            0xde | 0xdf => self.read_len(2 << (kind - 0xde)).and_then(|len| self.read_map(len, depth)),
            _ => Err(MALFORMED.into()),
        }
    }
}
