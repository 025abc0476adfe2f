//! The library `cjson`: JSON with the rules and error messages of lua-cjson 2.1.

use std::{cell::RefCell, rc::Rc};

use mlua::{Lua, MultiValue, Table, Value};

use super::{
    host::{Failure, Returned, check_memory, fallible, number, one, string_arg, without_limit},
    numbers::general,
};

/// The deepest nesting, even if a script sets a higher limit. It keeps the thread's stack from overflowing.
const DEPTH_MAX: i64 = 1000;

/// The number of values between two checks of the memory limit.
const VALUES_PER_CHECK: usize = 1024;

/// The options that scripts can set. They also apply to later scripts on the same thread.
#[derive(Clone, Debug)]
struct Options {
    sparse_converts: bool,
    sparse_ratio: i64,
    sparse_safe: i64,
    encode_depth_max: i64,
    decode_depth_max: i64,
    precision: i64,
    /// How NaN and infinities are encoded: as an error, as they are, or as null.
    encode_invalid: Invalid,
    decode_invalid: bool,
    keeps_buffer: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Invalid {
    Refused,
    Written,
    Null,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            sparse_converts: false,
            sparse_ratio: 2,
            sparse_safe: 10,
            encode_depth_max: DEPTH_MAX,
            decode_depth_max: DEPTH_MAX,
            precision: 14,
            encode_invalid: Invalid::Refused,
            decode_invalid: true,
            keeps_buffer: true,
        }
    }
}

type Shared = Rc<RefCell<Options>>;

/// The functions of the library.
pub(super) fn library(lua: &Lua) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    let options = Shared::default();
    let of_encode = options.clone();
    let encode = move |lua: &Lua, args: MultiValue| -> Returned {
        if args.len() != 1 {
            return Err("bad argument #1 to 'encode' (expected 1 argument)".into());
        }
        let mut out = Vec::new();
        Encoder { lua, options: &of_encode.borrow() }.write(&mut out, &args[0], 0)?;
        one(Value::String(lua.create_string(out)?))
    };
    library.raw_set("encode", fallible(lua, encode)?)?;
    let of_decode = options.clone();
    let decode = move |lua: &Lua, args: MultiValue| -> Returned {
        if args.len() != 1 {
            return Err("bad argument #1 to 'decode' (expected 1 argument)".into());
        }
        let text = string_arg(lua, &args, 0, "decode")?;
        let text = text.as_bytes();
        if text.len() >= 2 && text[..2].contains(&0) {
            return Err("JSON parser does not support UTF-16 or UTF-32".into());
        }
        let options = of_decode.borrow().clone();
        let mut decoder = Decoder { lua, options, text: &text, at: 0, values: 0, failure: None };
        let value = without_limit(lua, || Ok(decoder.document()))?;
        value.map(|value| MultiValue::from_vec(vec![value]))
    };
    library.raw_set("decode", fallible(lua, decode)?)?;
    library.raw_set("new", lua.create_function(|_, ()| Ok(()))?)?;
    add_options(lua, &library, &options)?;
    Ok(library)
}

/// Adds functions that set an option if they get an argument, and return its value.
fn add_options(lua: &Lua, library: &Table, options: &Shared) -> mlua::Result<()> {
    type Field = fn(&mut Options) -> &mut i64;
    let integers: [(&str, i64, Field); 3] = [
        ("encode_max_depth", DEPTH_MAX, |options| &mut options.encode_depth_max),
        ("decode_max_depth", DEPTH_MAX, |options| &mut options.decode_depth_max),
        ("encode_number_precision", 14, |options| &mut options.precision),
    ];
    for (name, max, field) in integers {
        let options = options.clone();
        let set = move |_: &Lua, args: MultiValue| -> Returned {
            let mut options = options.borrow_mut();
            let field = field(&mut options);
            if let Some(value) = args.front().filter(|value| !value.is_nil()) {
                let value = number(value).map(|value| value as i64).filter(|value| (1..=max).contains(value));
                *field = value
                    .ok_or_else(|| format!("bad argument #1 to '{name}' (expected integer between 1 and {max})"))?;
            }
            one(Value::Integer(*field))
        };
        library.raw_set(name, fallible(lua, set)?)?;
    }
    type Switch = fn(&mut Options) -> &mut bool;
    let switches: [(&str, Switch); 2] = [
        ("encode_keep_buffer", |options| &mut options.keeps_buffer),
        ("decode_invalid_numbers", |options| &mut options.decode_invalid),
    ];
    for (name, field) in switches {
        let options = options.clone();
        let set = move |_: &Lua, args: MultiValue| -> Returned {
            let mut options = options.borrow_mut();
            let field = field(&mut options);
            if let Some(Value::Boolean(value)) = args.front() {
                *field = *value;
            }
            one(Value::Boolean(*field))
        };
        library.raw_set(name, fallible(lua, set)?)?;
    }
    let of_invalid = options.clone();
    let invalid = move |lua: &Lua, args: MultiValue| -> Returned {
        let mut options = of_invalid.borrow_mut();
        match args.front() {
            Some(Value::Boolean(true)) => options.encode_invalid = Invalid::Written,
            Some(Value::Boolean(false)) => options.encode_invalid = Invalid::Refused,
            Some(Value::String(text)) if *text.as_bytes() == *b"null" => options.encode_invalid = Invalid::Null,
            _ => {}
        }
        match options.encode_invalid {
            Invalid::Null => one(Value::String(lua.create_string("null")?)),
            shown => one(Value::Boolean(shown == Invalid::Written)),
        }
    };
    library.raw_set("encode_invalid_numbers", fallible(lua, invalid)?)?;
    let of_sparse = options.clone();
    let sparse = move |_: &Lua, args: MultiValue| -> Returned {
        let mut options = of_sparse.borrow_mut();
        if let Some(Value::Boolean(converts)) = args.front() {
            options.sparse_converts = *converts;
        }
        let whole = |index: usize| args.get(index).and_then(number).map(|value| (value as i64).max(0));
        options.sparse_ratio = whole(1).unwrap_or(options.sparse_ratio);
        options.sparse_safe = whole(2).unwrap_or(options.sparse_safe);
        Ok(MultiValue::from_vec(vec![
            Value::Boolean(options.sparse_converts),
            Value::Integer(options.sparse_ratio),
            Value::Integer(options.sparse_safe),
        ]))
    };
    library.raw_set("encode_sparse_array", fallible(lua, sparse)?)
}

struct Encoder<'e> {
    lua: &'e Lua,
    options: &'e Options,
}

impl Encoder<'_> {
    fn write(&self, out: &mut Vec<u8>, value: &Value, depth: i64) -> Result<(), Failure> {
        match value {
            Value::Nil => out.extend_from_slice(b"null"),
            value if value.is_null() => out.extend_from_slice(b"null"),
            Value::Boolean(value) => out.extend_from_slice(if *value { b"true" } else { b"false" }),
            Value::Integer(value) => self.write_number(out, *value as f64)?,
            Value::Number(value) => self.write_number(out, *value)?,
            Value::String(text) => write_string(out, &text.as_bytes()),
            Value::Table(table) => self.write_table(out, table, depth + 1)?,
            value => return Err(format!("Cannot serialise {}: type not supported", value.type_name()).into()),
        }
        Ok(())
    }

    fn write_number(&self, out: &mut Vec<u8>, value: f64) -> Result<(), Failure> {
        if !value.is_finite() {
            match self.options.encode_invalid {
                Invalid::Refused => return Err("Cannot serialise number: must not be NaN or Inf".into()),
                Invalid::Null => out.extend_from_slice(b"null"),
                Invalid::Written => out.extend_from_slice(general(value, 14).as_bytes()),
            }
            return Ok(());
        }
        if value.fract() == 0.0 && value.abs() < 1e14 && self.options.precision == 14 {
            out.extend_from_slice(itoa::Buffer::new().format(value as i64).as_bytes());
        } else {
            out.extend_from_slice(general(value, self.options.precision as usize).as_bytes());
        }
        Ok(())
    }

    /// The length of the array that a table represents. `None`: the table is an object.
    fn array_len(&self, table: &Table) -> Result<Option<i64>, Failure> {
        let (mut max, mut items) = (0, 0);
        for pair in table.pairs::<Value, Value>() {
            match number(&pair?.0) {
                Some(key) if key >= 1.0 && key.fract() == 0.0 => max = max.max(key as i64),
                _ => return Ok(None),
            }
            items += 1;
        }
        let options = self.options;
        if options.sparse_ratio > 0 && max > items * options.sparse_ratio && max > options.sparse_safe {
            if !options.sparse_converts {
                return Err("Cannot serialise table: excessively sparse array".into());
            }
            return Ok(None);
        }
        Ok(Some(max).filter(|max| *max > 0))
    }

    fn write_table(&self, out: &mut Vec<u8>, table: &Table, depth: i64) -> Result<(), Failure> {
        if depth > self.options.encode_depth_max {
            return Err(format!("Cannot serialise, excessive depth ({depth})").into());
        }
        if let Some(len) = self.array_len(table)? {
            for index in 1..=len {
                out.push(if index == 1 { b'[' } else { b',' });
                self.write(out, &table.raw_get(index)?, depth)?;
            }
            out.push(b']');
            return Ok(());
        }
        out.push(b'{');
        let begins_at = out.len();
        for pair in table.pairs::<Value, Value>() {
            let (key, value) = pair?;
            if out.len() > begins_at {
                out.push(b',');
            }
            let key = match key {
                Value::String(_) | Value::Integer(_) | Value::Number(_) => self.lua.coerce_string(key)?,
                key => {
                    let kind = key.type_name();
                    return Err(format!("Cannot serialise {kind}: table key must be a number or string").into());
                }
            };
            write_string(out, key.as_ref().map(|key| key.as_bytes()).as_deref().unwrap_or_default());
            out.push(b':');
            self.write(out, &value, depth)?;
        }
        out.push(b'}');
        Ok(())
    }
}

fn write_string(out: &mut Vec<u8>, text: &[u8]) {
    out.reserve(text.len() + 2);
    out.push(b'"');
    for &byte in text {
        match byte {
            b'"' | b'\\' | b'/' => out.extend_from_slice(&[b'\\', byte]),
            8 => out.extend_from_slice(b"\\b"),
            b'\t' => out.extend_from_slice(b"\\t"),
            b'\n' => out.extend_from_slice(b"\\n"),
            12 => out.extend_from_slice(b"\\f"),
            b'\r' => out.extend_from_slice(b"\\r"),
            0..=31 | 127 => out.extend_from_slice(format!("\\u{byte:04x}").as_bytes()),
            _ => out.push(byte),
        }
    }
    out.push(b'"');
}

struct Decoder<'d> {
    lua: &'d Lua,
    options: Options,
    text: &'d [u8],
    at: usize,
    values: usize,
    /// Why the last token is invalid.
    failure: Option<&'static str>,
}

/// A token, with its value if it has one.
#[derive(Debug)]
enum Token {
    ObjectBegin,
    ObjectEnd,
    ArrayBegin,
    ArrayEnd,
    Text(Vec<u8>),
    Number(f64),
    Boolean(bool),
    Null,
    Colon,
    Comma,
    End,
    Error,
}

impl Token {
    /// The name in error messages.
    fn name(&self) -> &'static str {
        match self {
            Self::ObjectBegin => "T_OBJ_BEGIN",
            Self::ObjectEnd => "T_OBJ_END",
            Self::ArrayBegin => "T_ARR_BEGIN",
            Self::ArrayEnd => "T_ARR_END",
            Self::Text(_) => "T_STRING",
            Self::Number(_) => "T_NUMBER",
            Self::Boolean(_) => "T_BOOLEAN",
            Self::Null => "T_NULL",
            Self::Colon => "T_COLON",
            Self::Comma => "T_COMMA",
            Self::End => "T_END",
            Self::Error => "T_ERROR",
        }
    }
}

impl Decoder<'_> {
    fn document(&mut self) -> Result<Value, Failure> {
        let token = self.next();
        let value = self.value(token, 0)?;
        match self.next() {
            (Token::End, _) => Ok(value),
            found => Err(self.unexpected("the end", &found)),
        }
    }

    fn unexpected(&self, expected: &str, (found, at): &(Token, usize)) -> Failure {
        let found = self.failure.filter(|_| matches!(found, Token::Error)).unwrap_or_else(|| found.name());
        format!("Expected {expected} but found {found} at character {}", at + 1).into()
    }

    fn error(&mut self, why: &'static str) -> Token {
        self.failure = Some(why);
        Token::Error
    }

    /// Returns the next token, and where it begins.
    fn next(&mut self) -> (Token, usize) {
        while matches!(self.text.get(self.at), Some(b' ' | b'\t' | b'\n' | b'\r')) {
            self.at += 1;
        }
        let begins_at = self.at;
        let Some(&byte) = self.text.get(self.at) else { return (Token::End, begins_at) };
        let simple = match byte {
            b'{' => Some(Token::ObjectBegin),
            b'}' => Some(Token::ObjectEnd),
            b'[' => Some(Token::ArrayBegin),
            b']' => Some(Token::ArrayEnd),
            b':' => Some(Token::Colon),
            b',' => Some(Token::Comma),
            _ => None,
        };
        if let Some(token) = simple {
            self.at += 1;
            return (token, begins_at);
        }
        let words = [(&b"true"[..], Token::Boolean(true)), (b"false", Token::Boolean(false)), (b"null", Token::Null)];
        for (word, token) in words {
            if self.text[self.at..].starts_with(word) {
                self.at += word.len();
                return (token, begins_at);
            }
        }
        let token = match byte {
            b'"' => self.string(),
            b'-' | b'0'..=b'9' | b'+' | b'.' | b'i' | b'I' | b'n' | b'N' => self.number(),
            _ => self.error("invalid token"),
        };
        (token, begins_at)
    }

    fn number(&mut self) -> Token {
        let rest = &self.text[self.at..];
        let len = rest.iter().take_while(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(byte)).count();
        let text = std::str::from_utf8(&rest[..len]).unwrap_or_default();
        let is_plain = text.bytes().all(|byte| b"0123456789+-.eE".contains(&byte));
        let is_json = is_plain && !text.starts_with(['+', '.']);
        let digits = text.trim_start_matches('-');
        if !self.options.decode_invalid
            && (!is_json || digits.len() > 1 && digits.starts_with('0') && digits.as_bytes()[1].is_ascii_digit())
        {
            return self.error("invalid number");
        }
        let value = match is_plain {
            true => text.parse().ok(),
            false => rondache_store::util::number::parse_f64(text.as_bytes())
                .or_else(|| text.trim_start_matches(['-', '+']).eq_ignore_ascii_case("nan").then_some(f64::NAN)),
        };
        match value {
            Some(value) => {
                self.at += len;
                Token::Number(value)
            }
            None => self.error(if text.starts_with(|first: char| first.is_ascii_alphabetic()) {
                "invalid token"
            } else {
                "invalid number"
            }),
        }
    }

    fn string(&mut self) -> Token {
        let mut out = Vec::new();
        self.at += 1;
        loop {
            let rest = &self.text[self.at..];
            let plain = memchr::memchr3(b'"', b'\\', 0, rest).unwrap_or(rest.len());
            out.extend_from_slice(&rest[..plain]);
            self.at += plain;
            match rest.get(plain) {
                Some(b'"') => {
                    self.at += 1;
                    return Token::Text(out);
                }
                Some(b'\\') => {}
                _ => return self.error("unexpected end of string"),
            }
            let escaped = match rest.get(plain + 1) {
                Some(b'u') => match self.unicode(&mut out) {
                    true => continue,
                    false => return self.error("invalid unicode escape code"),
                },
                Some(byte @ (b'"' | b'\\' | b'/')) => *byte,
                Some(b'b') => 8,
                Some(b't') => b'\t',
                Some(b'n') => b'\n',
                Some(b'f') => 12,
                Some(b'r') => b'\r',
                _ => return self.error("invalid escape code"),
            };
            out.push(escaped);
            self.at += 2;
        }
    }

    /// Reads `\uXXXX`, or a surrogate pair of two of them.
    fn unicode(&mut self, out: &mut Vec<u8>) -> bool {
        let unit = |at: usize| {
            let digits = self.text.get(at..at + 6)?.strip_prefix(b"\\u")?;
            u32::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()
        };
        let Some(first) = unit(self.at) else { return false };
        let (code, len) = match first {
            0xd800..0xdc00 => match unit(self.at + 6) {
                Some(second @ 0xdc00..0xe000) => (0x10000 + ((first - 0xd800) << 10) + (second - 0xdc00), 12),
                _ => return false,
            },
            _ => (first, 6),
        };
        let Some(character) = char::from_u32(code) else { return false };
        out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        self.at += len;
        true
    }

    fn value(&mut self, (token, at): (Token, usize), depth: i64) -> Result<Value, Failure> {
        self.values += 1;
        if self.values.is_multiple_of(VALUES_PER_CHECK) {
            check_memory(self.lua)?;
        }
        Ok(match token {
            Token::Text(text) => Value::String(self.lua.create_string(text)?),
            Token::Number(value) => Value::Number(value),
            Token::Boolean(value) => Value::Boolean(value),
            Token::Null => Value::NULL,
            Token::ObjectBegin | Token::ArrayBegin if depth >= self.options.decode_depth_max => {
                return Err(format!("Found too many nested data structures ({})", depth + 1).into());
            }
            Token::ObjectBegin => self.object(depth + 1)?,
            Token::ArrayBegin => self.array(depth + 1)?,
            token => return Err(self.unexpected("value", &(token, at))),
        })
    }

    fn object(&mut self, depth: i64) -> Result<Value, Failure> {
        let table = self.lua.create_table()?;
        let mut token = self.next();
        if matches!(token.0, Token::ObjectEnd) {
            return Ok(Value::Table(table));
        }
        loop {
            let Token::Text(key) = &token.0 else { return Err(self.unexpected("object key string", &token)) };
            let key = self.lua.create_string(key)?;
            let colon = self.next();
            if !matches!(colon.0, Token::Colon) {
                return Err(self.unexpected("colon", &colon));
            }
            let first = self.next();
            let value = self.value(first, depth)?;
            table.raw_set(key, value)?;
            match self.next() {
                (Token::ObjectEnd, _) => return Ok(Value::Table(table)),
                (Token::Comma, _) => token = self.next(),
                found => return Err(self.unexpected("comma or object end", &found)),
            }
        }
    }

    fn array(&mut self, depth: i64) -> Result<Value, Failure> {
        let table = self.lua.create_table()?;
        let mut token = self.next();
        if matches!(token.0, Token::ArrayEnd) {
            return Ok(Value::Table(table));
        }
        for index in 1.. {
            let value = self.value(token, depth)?;
            table.raw_set(index, value)?;
            match self.next() {
                (Token::ArrayEnd, _) => break,
                (Token::Comma, _) => token = self.next(),
                found => return Err(self.unexpected("comma or array end", &found)),
            }
        }
        Ok(Value::Table(table))
    }
}
