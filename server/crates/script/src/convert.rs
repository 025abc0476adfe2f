//! Converts replies of commands to Lua values, and results of scripts to replies.
//!
//! | reply | Lua |
//! |---|---|
//! | integer, string, array | number, string, table |
//! | status, error | `{ok = …}`, `{err = …}` |
//! | null | `false`, or `nil` in RESP3 |
//! | map, set (RESP3) | `{map = …}`, `{set = …}` |
//! | double, big number (RESP3) | `{double = …}`, `{big_number = …}` |
//! | verbatim string (RESP3) | `{verbatim_string = …}` |

use mlua::{Lua, LuaString, Table, Value};
use rondache_protocol::resp::writer::{ReplyWriter, RespVersion};

use crate::host::{Budget, Failure};

/// The deepest nesting of tables in a reply.
const DEPTH_MAX: usize = 200;

/// The number of values that are written between two checks whether the script was killed.
const VALUES_PER_KILL_CHECK: u32 = 4096;

/// The Lua strings, such as `ok` and `err`, that mark a table as a reply type. They are created once per interpreter.
#[derive(Debug)]
pub struct ReplyFieldNames {
    ok: LuaString,
    err: LuaString,
    ignore: LuaString,
    double: LuaString,
    big_number: LuaString,
    verbatim: LuaString,
    map: LuaString,
    set: LuaString,
}

impl ReplyFieldNames {
    pub(crate) fn new(lua: &Lua) -> mlua::Result<Self> {
        let name = |name: &str| lua.create_string(name);
        Ok(Self {
            ok: name("ok")?,
            err: name("err")?,
            ignore: name("ignore_error_stats_update")?,
            double: name("double")?,
            big_number: name("big_number")?,
            verbatim: name("verbatim_string")?,
            map: name("map")?,
            set: name("set")?,
        })
    }

    /// Creates a table with one field.
    fn single_field_table(&self, lua: &Lua, name: &LuaString, value: impl mlua::IntoLua) -> mlua::Result<Value> {
        let table = lua.create_table_with_capacity(0, 1)?;
        table.raw_set(name, value)?;
        Ok(Value::Table(table))
    }

    /// Creates the `{err = …}` table for a failed command, and marks it as already counted in the error statistics.
    pub(crate) fn counted_error_table(&self, lua: &Lua, text: &[u8]) -> mlua::Result<Value> {
        let table = lua.create_table_with_capacity(0, 2)?;
        table.raw_set(&self.err, lua.create_string(text)?)?;
        table.raw_set(&self.ignore, true)?;
        Ok(Value::Table(table))
    }

    /// Creates the `{err = …}` table for an error that the error statistics have not counted yet.
    pub(crate) fn uncounted_error_table(&self, lua: &Lua, text: &[u8]) -> mlua::Result<Value> {
        self.single_field_table(lua, &self.err, lua.create_string(text)?)
    }

    /// The text of an `{err = …}` table, and whether the error statistics have already counted this error.
    pub fn read_error_table(&self, table: &Table) -> Option<(Vec<u8>, bool)> {
        let text: LuaString = match table.raw_get(&self.err) {
            Ok(Value::String(text)) => text,
            _ => return None,
        };
        let is_counted = table.raw_get::<bool>(&self.ignore).unwrap_or(false);
        Some((text.as_bytes().to_vec(), is_counted))
    }
}

/// Converts replies to Lua values. The replies come from this node itself. A malformed one becomes nil.
pub(crate) struct ReplyReader<'r> {
    pub(crate) lua: &'r Lua,
    pub(crate) names: &'r ReplyFieldNames,
    pub(crate) rest: &'r [u8],
    pub(crate) budget: Budget<'r>,
}

impl<'r> ReplyReader<'r> {
    fn read_line(&mut self) -> &'r [u8] {
        let end = memchr::memchr(b'\r', self.rest).unwrap_or(self.rest.len());
        let line = &self.rest[..end];
        self.rest = self.rest.get(end + 2..).unwrap_or_default();
        line
    }

    fn read_bulk_payload(&mut self, len: usize) -> &'r [u8] {
        let bytes = self.rest.get(..len).unwrap_or_default();
        self.rest = self.rest.get(len + 2..).unwrap_or_default();
        bytes
    }

    fn read_array(&mut self, len: usize, depth: usize) -> Result<Value, Failure> {
        self.budget.check_limits(len * size_of::<u64>())?;
        let table = self.lua.create_table_with_capacity(len, 0)?;
        for index in 1..=len {
            let value = self.read(depth + 1)?;
            table.raw_set(index, value)?;
        }
        Ok(Value::Table(table))
    }

    pub(crate) fn read(&mut self, depth: usize) -> Result<Value, Failure> {
        self.budget.check_limits(0)?;

        let lua = self.lua;
        let names = self.names;
        let Some((kind, _)) = self.rest.split_first().filter(|_| depth < DEPTH_MAX) else { return Ok(Value::Nil) };
        let line = &self.read_line()[1..];
        let number = || std::str::from_utf8(line).ok().and_then(|text| text.parse::<i64>().ok());
        let len = || number().and_then(|len| usize::try_from(len).ok());

        Ok(match kind {
            b':' => Value::Integer(number().unwrap_or(0)),
            b'$' => match len() {
                Some(len) => Value::String(lua.create_string(self.read_bulk_payload(len))?),
                None => Value::Boolean(false),
            },
            b'+' => names.single_field_table(lua, &names.ok, lua.create_string(line)?)?,
            b'-' => names.counted_error_table(lua, line)?,
            b'*' | b'>' => match len() {
                Some(len) => self.read_array(len, depth)?,
                None => Value::Boolean(false),
            },
            b'#' => Value::Boolean(line == b"t"),
            b',' => {
                let text = std::str::from_utf8(line).unwrap_or_default();
                names.single_field_table(lua, &names.double, text.parse::<f64>().unwrap_or(f64::NAN))?
            }
            b'(' => names.single_field_table(lua, &names.big_number, lua.create_string(line)?)?,
            b'=' => {
                let text = self.read_bulk_payload(len().unwrap_or(0));
                let (format, text) = text.split_at_checked(4).unwrap_or_default();
                let verbatim = lua.create_table_with_capacity(0, 2)?;
                verbatim.raw_set("format", lua.create_string(format.get(..3).unwrap_or_default())?)?;
                verbatim.raw_set("string", lua.create_string(text)?)?;
                names.single_field_table(lua, &names.verbatim, verbatim)?
            }
            b'%' => {
                let pairs = len().unwrap_or(0);
                let map = lua.create_table_with_capacity(0, pairs)?;
                for _ in 0..pairs {
                    let key = self.read(depth + 1)?;
                    let value = self.read(depth + 1)?;
                    if !key.is_nil() {
                        map.raw_set(key, value)?;
                    }
                }
                names.single_field_table(lua, &names.map, map)?
            }
            b'~' => {
                let len = len().unwrap_or(0);
                let set = lua.create_table_with_capacity(0, len)?;
                for _ in 0..len {
                    let member = self.read(depth + 1)?;
                    if !member.is_nil() {
                        set.raw_set(member, true)?;
                    }
                }
                names.single_field_table(lua, &names.set, set)?
            }
            b'|' => {
                // Skip the RESP3 attributes, and give the script only the value that follows them.
                for _ in 0..len().unwrap_or(0) * 2 {
                    self.read(depth + 1)?;
                }
                self.read(depth + 1)?
            }
            _ => Value::Nil,
        })
    }
}

/// Why a result could not be converted to a reply.
#[derive(Debug)]
pub enum ResultWriteError {
    /// The result exceeds the limit for replies.
    TooLarge,
    /// The script was killed in the meantime.
    Stopped,
    /// The interpreter failed.
    Lua(mlua::Error),
}

impl From<mlua::Error> for ResultWriteError {
    fn from(error: mlua::Error) -> Self {
        Self::Lua(error)
    }
}

/// Converts a script's result to a reply.
pub struct ResultWriter<'w, 'b> {
    /// The special field names, such as `err`, that select a reply type.
    pub names: &'w ReplyFieldNames,
    /// The client's reply.
    pub reply: &'w mut ReplyWriter<'b>,
    /// The protocol version in which the script reads replies. In RESP2, `false` stands for null.
    pub reads: RespVersion,
    /// Checks whether the script may continue.
    pub goes_on: &'w mut dyn FnMut() -> bool,
    /// The number of values written so far. Initialise it to 0.
    pub written: u32,
}

impl ResultWriter<'_, '_> {
    /// Writes a value that is nested in `depth` tables.
    pub fn write(&mut self, value: &Value, depth: usize) -> Result<(), ResultWriteError> {
        self.written = self.written.wrapping_add(1);
        if self.written.is_multiple_of(VALUES_PER_KILL_CHECK) && !(self.goes_on)() {
            return Err(ResultWriteError::Stopped);
        }
        if !self.reply.has_room_for(0) {
            return Err(ResultWriteError::TooLarge);
        }

        match value {
            Value::String(text) => {
                let bytes = text.as_bytes();
                self.reply
                    .has_memory_for(bytes.len())
                    .then(|| self.reply.bulk(&bytes))
                    .ok_or(ResultWriteError::TooLarge)?;
            }
            Value::Integer(number) => self.reply.integer(*number),
            // Rounds towards zero, as Redis does.
            Value::Number(number) => self.reply.integer(*number as i64),
            Value::Boolean(true) if self.reads == RespVersion::V2 => self.reply.integer(1),
            Value::Boolean(false) if self.reads == RespVersion::V2 => self.reply.null(),
            Value::Boolean(is_true) => self.reply.boolean(*is_true),
            Value::Table(_) if depth > DEPTH_MAX => self.reply.error("ERR reached lua stack limit"),
            Value::Table(table) => return self.write_table(table, depth),
            _ => self.reply.null(),
        }
        Ok(())
    }

    fn write_table(&mut self, table: &Table, depth: usize) -> Result<(), ResultWriteError> {
        if let Some((text, _)) = self.names.read_error_table(table) {
            self.reply.error(text);
            return Ok(());
        }

        let expected = table.raw_len();
        if expected == 0 && self.try_write_typed_table(table, depth)? {
            return Ok(());
        }
        if let Value::String(text) = table.raw_get::<Value>(&self.names.ok)? {
            self.reply.simple_bytes(&text.as_bytes());
            return Ok(());
        }

        let header_at = self.reply.len();
        self.reply.array(expected);
        let header = header_at..self.reply.len();
        let mut len = 0;
        for value in table.sequence_values::<Value>() {
            self.write(&value?, depth + 1)?;
            len += 1;
        }

        if len != expected {
            // The array ends at its first nil, as in Redis. Correct the length in the header that is already written.
            let mut right = Vec::new();
            ReplyWriter::new(&mut right, self.reply.version()).array(len);
            self.reply.buf().splice(header, right);
        }
        Ok(())
    }

    /// Writes a table with a field such as `ok` or `double`. Returns `false` if it has none of them.
    fn try_write_typed_table(&mut self, table: &Table, depth: usize) -> Result<bool, ResultWriteError> {
        let names = self.names;
        if let Value::String(text) = table.raw_get::<Value>(&names.ok)? {
            self.reply.simple_bytes(&text.as_bytes());
            return Ok(true);
        }

        match table.raw_get::<Value>(&names.double)? {
            Value::Number(number) => {
                self.reply.double(number);
                return Ok(true);
            }
            Value::Integer(number) => {
                self.reply.double(number as f64);
                return Ok(true);
            }
            _ => {}
        }

        if let Value::String(digits) = table.raw_get::<Value>(&names.big_number)? {
            let digits: Vec<u8> =
                digits.as_bytes().iter().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { *byte }).collect();
            self.reply.big_number(digits);
            return Ok(true);
        }

        if let Value::Table(verbatim) = table.raw_get::<Value>(&names.verbatim)?
            && let (Value::String(format), Value::String(text)) =
                (verbatim.raw_get::<Value>("format")?, verbatim.raw_get::<Value>("string")?)
        {
            let mut three = *b"txt";
            three.iter_mut().zip(format.as_bytes().iter()).for_each(|(byte, given)| *byte = *given);
            self.reply.verbatim(three, &text.as_bytes());
            return Ok(true);
        }

        if let Value::Table(map) = table.raw_get::<Value>(&names.map)? {
            self.reply.map(map.pairs::<Value, Value>().count());
            for pair in map.pairs::<Value, Value>() {
                let (key, value) = pair?;
                self.write(&key, depth + 1)?;
                self.write(&value, depth + 1)?;
            }
            return Ok(true);
        }

        if let Value::Table(set) = table.raw_get::<Value>(&names.set)? {
            self.reply.set(set.pairs::<Value, Value>().count());
            for pair in set.pairs::<Value, Value>() {
                self.write(&pair?.0, depth + 1)?;
            }
            return Ok(true);
        }

        Ok(false)
    }
}
