//! The library `cjson`: JSON with the rules and error messages of lua-cjson 2.1.

use std::{cell::RefCell, ops::RangeInclusive, rc::Rc};

use mlua::{Lua, MultiValue, Table, Value};

use crate::{
    host::{
        Budget, CallbackResult, Failure, create_raising_function, number, optional_number_arg, return_one, string_arg,
        type_name, without_memory_limit,
    },
    numbers::format_like_printf_g,
};

/// The deepest nesting, even if a script sets a higher limit. It keeps the thread's stack from overflowing.
const DEPTH_MAX: i64 = 1000;

/// The largest value of an option.
const INT_MAX: i64 = i32::MAX as i64;

/// A long string is encoded in pieces of this many bytes, with a check of the memory limit before each.
const STRING_CHUNK_LEN: usize = 64 * 1024;

/// The options that scripts can set.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    sparse_converts: bool,
    sparse_ratio: i64,
    sparse_safe: i64,
    encode_depth_max: i64,
    decode_depth_max: i64,
    precision: i64,
    /// How NaN and infinities are encoded: as an error, as they are, or as null.
    encode_invalid: NonFiniteEncoding,
    decode_invalid: bool,
    keeps_buffer: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NonFiniteEncoding {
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
            encode_invalid: NonFiniteEncoding::Refused,
            decode_invalid: true,
            keeps_buffer: true,
        }
    }
}

/// The options of one instance of `cjson`.
pub(crate) type SharedOptions = Rc<RefCell<Options>>;

/// Creates the `cjson` table with its functions.
pub(crate) fn library(lua: &Lua, options: &SharedOptions) -> mlua::Result<Table> {
    let library = lua.create_table()?;

    let of_encode = options.clone();
    let encode = move |lua: &Lua, args: MultiValue| -> CallbackResult {
        if args.len() != 1 {
            return Err(Failure::Argument(1, "expected 1 argument".into()));
        }

        let mut out = Vec::new();
        Encoder { lua, options: &of_encode.borrow(), budget: Budget::new(lua) }.write(&mut out, &args[0], 0)?;
        return_one(Value::String(lua.create_string(out)?))
    };
    library.raw_set("encode", create_raising_function(lua, encode)?)?;

    let of_decode = options.clone();
    let decode = move |lua: &Lua, args: MultiValue| -> CallbackResult {
        if args.len() != 1 {
            return Err(Failure::Argument(1, "expected 1 argument".into()));
        }

        let text = string_arg(lua, &args, 0)?;
        let text = text.as_bytes();
        if text.len() >= 2 && text[..2].contains(&0) {
            return Err("JSON parser does not support UTF-16 or UTF-32".into());
        }

        let options = of_decode.borrow().clone();
        let mut decoder = Decoder { lua, options, text: &text, at: 0, budget: Budget::new(lua), failure: None };
        return_one(without_memory_limit(lua, || decoder.parse_document())?)
    };
    library.raw_set("decode", create_raising_function(lua, decode)?)?;

    library.raw_set(
        "new",
        create_raising_function(lua, |lua, _| {
            return_one(Value::Table(self::library(lua, &SharedOptions::default())?))
        })?,
    )?;
    library.raw_set("null", Value::NULL)?;
    library.raw_set("_NAME", "cjson")?;
    library.raw_set("_VERSION", "2.1.0")?;

    add_option_functions(lua, &library, options)?;
    Ok(library)
}

/// Adds functions that set an option if they get an argument, and return its value.
fn add_option_functions(lua: &Lua, library: &Table, options: &SharedOptions) -> mlua::Result<()> {
    type OptionSetter = fn(&Lua, &MultiValue, &mut Options) -> Result<Vec<Value>, Failure>;
    let changes: [(&str, usize, OptionSetter); 7] = [
        ("encode_max_depth", 1, |lua, args, o| {
            Ok(vec![update_integer_option(lua, args, 0, 1..=INT_MAX, &mut o.encode_depth_max)?])
        }),
        ("decode_max_depth", 1, |lua, args, o| {
            Ok(vec![update_integer_option(lua, args, 0, 1..=INT_MAX, &mut o.decode_depth_max)?])
        }),
        ("encode_number_precision", 1, |lua, args, o| {
            Ok(vec![update_integer_option(lua, args, 0, 1..=14, &mut o.precision)?])
        }),
        ("encode_keep_buffer", 1, |lua, args, o| Ok(vec![update_bool_option(lua, args, &mut o.keeps_buffer)?])),
        ("decode_invalid_numbers", 1, |lua, args, o| Ok(vec![update_bool_option(lua, args, &mut o.decode_invalid)?])),
        ("encode_invalid_numbers", 1, |lua, args, o| {
            if let Some(choice) = parse_choice_arg(lua, args, &["off", "on", "null"])? {
                o.encode_invalid =
                    [NonFiniteEncoding::Refused, NonFiniteEncoding::Written, NonFiniteEncoding::Null][choice];
            }
            Ok(vec![match o.encode_invalid {
                NonFiniteEncoding::Null => Value::String(lua.create_string("null")?),
                shown => Value::Boolean(shown == NonFiniteEncoding::Written),
            }])
        }),
        ("encode_sparse_array", 3, |lua, args, o| {
            Ok(vec![
                update_bool_option(lua, args, &mut o.sparse_converts)?,
                update_integer_option(lua, args, 1, 0..=INT_MAX, &mut o.sparse_ratio)?,
                update_integer_option(lua, args, 2, 0..=INT_MAX, &mut o.sparse_safe)?,
            ])
        }),
    ];

    for (name, args_max, change) in changes {
        let options = options.clone();
        let run = move |lua: &Lua, args: MultiValue| -> CallbackResult {
            if args.len() > args_max {
                return Err(Failure::Argument(args_max + 1, "found too many arguments".into()));
            }
            change(lua, &args, &mut options.borrow_mut()).map(MultiValue::from_vec)
        };
        library.raw_set(name, create_raising_function(lua, run)?)?;
    }
    Ok(())
}

/// Sets `option` to the argument at `index`, unless that is nil or missing. Returns the option's resulting value.
fn update_integer_option(
    lua: &Lua,
    args: &MultiValue,
    index: usize,
    range: RangeInclusive<i64>,
    option: &mut i64,
) -> Result<Value, Failure> {
    match optional_number_arg(lua, args, index)?.map(|value| value as i64) {
        Some(value) if range.contains(&value) => *option = value,
        Some(_) => {
            return Err(Failure::Argument(
                1,
                format!("expected integer between {} and {}", range.start(), range.end()),
            ));
        }
        None => {}
    }
    Ok(Value::Integer(*option))
}

/// As [`update_integer_option`], for an option that is on or off.
fn update_bool_option(lua: &Lua, args: &MultiValue, option: &mut bool) -> Result<Value, Failure> {
    *option = parse_choice_arg(lua, args, &["off", "on"])?.map_or(*option, |choice| choice == 1);
    Ok(Value::Boolean(*option))
}

/// Looks up the first argument in `words`, and returns its index there. `false` gives 0, and `true` gives 1. `None`:
/// the argument is nil or missing.
fn parse_choice_arg(lua: &Lua, args: &MultiValue, words: &[&str]) -> Result<Option<usize>, Failure> {
    match args.front() {
        None | Some(Value::Nil) => Ok(None),
        Some(Value::Boolean(is_on)) => Ok(Some(usize::from(*is_on))),
        Some(_) => {
            let given = string_arg(lua, args, 0)?.to_string_lossy();
            let index = words.iter().position(|word| *word == given);
            index.map(Some).ok_or_else(|| Failure::Argument(1, format!("invalid option '{given}'")))
        }
    }
}

struct Encoder<'e> {
    lua: &'e Lua,
    options: &'e Options,
    budget: Budget<'e>,
}

impl Encoder<'_> {
    fn write(&mut self, out: &mut Vec<u8>, value: &Value, depth: i64) -> Result<(), Failure> {
        self.budget.check_limits(out.len())?;
        match value {
            Value::Nil => out.extend_from_slice(b"null"),
            value if value.is_null() => out.extend_from_slice(b"null"),
            Value::Boolean(value) => out.extend_from_slice(if *value { b"true" } else { b"false" }),
            Value::Integer(value) => self.write_number(out, *value as f64)?,
            Value::Number(value) => self.write_number(out, *value)?,
            Value::String(text) => self.write_string(out, &text.as_bytes())?,
            Value::Table(table) => self.write_table(out, table, depth + 1)?,
            value => return Err(format!("Cannot serialise {}: type not supported", type_name(value)).into()),
        }
        Ok(())
    }

    fn write_number(&self, out: &mut Vec<u8>, value: f64) -> Result<(), Failure> {
        if !value.is_finite() {
            match self.options.encode_invalid {
                NonFiniteEncoding::Refused => return Err("Cannot serialise number: must not be NaN or Inf".into()),
                NonFiniteEncoding::Null => out.extend_from_slice(b"null"),
                NonFiniteEncoding::Written => out.extend_from_slice(format_like_printf_g(value, 14).as_bytes()),
            }
            return Ok(());
        }
        if value.fract() == 0.0 && value != 0.0 && value.abs() < 1e14 && self.options.precision == 14 {
            out.extend_from_slice(itoa::Buffer::new().format(value as i64).as_bytes());
        } else {
            out.extend_from_slice(format_like_printf_g(value, self.options.precision as usize).as_bytes());
        }
        Ok(())
    }

    /// The length of the array that a table represents. `None`: the table is an object.
    fn array_len(&self, table: &Table) -> Result<Option<i64>, Failure> {
        let mut max = 0;
        let mut items = 0;
        for pair in table.pairs::<Value, Value>() {
            match number(&pair?.0) {
                Some(key) if key >= 1.0 && key.fract() == 0.0 => max = max.max(key as i64),
                _ => return Ok(None),
            }
            items += 1;
        }

        let options = self.options;
        if options.sparse_ratio > 0 && max > options.sparse_ratio.saturating_mul(items) && max > options.sparse_safe {
            if !options.sparse_converts {
                return Err("Cannot serialise table: excessively sparse array".into());
            }
            return Ok(None);
        }
        Ok(Some(max).filter(|max| *max > 0))
    }

    fn write_table(&mut self, out: &mut Vec<u8>, table: &Table, depth: i64) -> Result<(), Failure> {
        if depth > self.options.encode_depth_max.min(DEPTH_MAX) {
            return Err(format!("Cannot serialise, excessive nesting ({depth})").into());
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
                    let kind = type_name(&key);
                    return Err(format!("Cannot serialise {kind}: table key must be a number or string").into());
                }
            };
            self.write_string(out, key.as_ref().map(|key| key.as_bytes()).as_deref().unwrap_or_default())?;
            out.push(b':');
            self.write(out, &value, depth)?;
        }

        out.push(b'}');
        Ok(())
    }

    fn write_string(&mut self, out: &mut Vec<u8>, text: &[u8]) -> Result<(), Failure> {
        out.push(b'"');
        for piece in text.chunks(STRING_CHUNK_LEN) {
            self.budget.check_limits(out.len())?;
            escape(out, piece);
        }
        out.push(b'"');
        Ok(())
    }
}

fn escape(out: &mut Vec<u8>, text: &[u8]) {
    out.reserve(text.len());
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
}

struct Decoder<'d> {
    lua: &'d Lua,
    options: Options,
    text: &'d [u8],
    at: usize,
    budget: Budget<'d>,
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
    fn parse_document(&mut self) -> Result<Value, Failure> {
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

    fn error_token(&mut self, why: &'static str) -> Token {
        self.failure = Some(why);
        Token::Error
    }

    /// Returns the next token, and where it begins.
    fn next(&mut self) -> (Token, usize) {
        while matches!(self.text.get(self.at), Some(b' ' | b'\t' | b'\n' | b'\r')) {
            self.at += 1;
        }

        let begins_at = self.at;
        // As in C, a zero byte ends the text.
        let Some(&byte @ 1..) = self.text.get(self.at) else { return (Token::End, begins_at) };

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
            b'-' | b'0'..=b'9' | b'+' | b'i' | b'I' | b'n' | b'N' => self.number(),
            _ => self.error_token("invalid token"),
        };
        let at = if matches!(token, Token::Error) { self.at } else { begins_at };
        (token, at)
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
            return self.error_token("invalid number");
        }

        let value = match is_plain {
            true => text.parse().ok(),
            false => rondache_common::number::parse_f64(text.as_bytes())
                .or_else(|| text.trim_start_matches(['-', '+']).eq_ignore_ascii_case("nan").then_some(f64::NAN)),
        };
        match value {
            Some(value) => {
                self.at += len;
                Token::Number(value)
            }
            None => self.error_token(if text.starts_with(|first: char| first.is_ascii_alphabetic()) {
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
                _ => return self.error_token("unexpected end of string"),
            }

            let escaped = match rest.get(plain + 1) {
                Some(b'u') => match self.decode_unicode_escape(&mut out) {
                    true => continue,
                    false => return self.error_token("invalid unicode escape code"),
                },
                Some(byte @ (b'"' | b'\\' | b'/')) => *byte,
                Some(b'b') => 8,
                Some(b't') => b'\t',
                Some(b'n') => b'\n',
                Some(b'f') => 12,
                Some(b'r') => b'\r',
                _ => return self.error_token("invalid escape code"),
            };
            out.push(escaped);
            self.at += 2;
        }
    }

    /// Reads `\uXXXX`, or a surrogate pair of two of them.
    fn decode_unicode_escape(&mut self, out: &mut Vec<u8>) -> bool {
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
        self.budget.check_limits(0)?;
        Ok(match token {
            Token::Text(text) => Value::String(self.lua.create_string(text)?),
            Token::Number(value) => Value::Number(value),
            Token::Boolean(value) => Value::Boolean(value),
            Token::Null => Value::NULL,
            Token::ObjectBegin | Token::ArrayBegin if depth >= self.options.decode_depth_max.min(DEPTH_MAX) => {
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
