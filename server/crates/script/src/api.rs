//! The server's functions that scripts can call. They are created once per interpreter.

use std::{cell::RefCell, rc::Rc};

use mlua::{BString, Lua, MultiValue, Table, Value};
use rondache_common::number::{parse_i64, write_f64};
use rondache_protocol::resp::{request::ArgRange, writer::RespVersion};
use rondache_request::{REDIS_VERSION, args::Args};

use crate::{
    convert::{ReplyFieldNames, ReplyReader},
    functions,
    host::{
        self, Budget, CallbackResult, Failure, SEARCHED_STACK_FRAMES_MAX, available_memory, create_padded_function,
        create_raising_function, create_redis_api_function, return_one, script_source_location, with_host,
    },
    json, msgpack, numbers, structs,
    texts::{ScriptCache, hex},
};

/// The buffers for a script's commands are freed after a call if one has grown beyond this many bytes.
const BUFFER_KEPT_MAX: usize = 64 * 1024;

/// A line that a script logs is cut after this many bytes, as in Redis.
const LOG_LEN_MAX: usize = 1024;

/// The leading short strings of a call. Copying one takes fewer instructions than making a [`Value`] of it.
type ShortArgs = [Option<BString>; SHORT_ARGS_MAX];
const SHORT_ARGS_MAX: usize = 4;

/// Buffers for a command's arguments and reply. All calls share them.
#[derive(Default)]
struct Buffers {
    args: Vec<u8>,
    ranges: Vec<ArgRange>,
    reply: Vec<u8>,
}

impl Buffers {
    /// Stores the arguments of a call. Returns `false` if one is neither a string nor a number.
    ///
    /// # Errors
    /// The arguments are longer than `room` bytes.
    fn set_args(&mut self, short: &ShortArgs, values: &MultiValue, room: usize) -> Result<bool, Failure> {
        self.args.clear();
        self.ranges.clear();
        self.reply.clear();

        for text in short.iter().flatten() {
            let start = self.args.len() as u32;
            self.args.extend_from_slice(text);
            self.ranges.push(ArgRange { start, end: self.args.len() as u32 });
        }

        for value in values {
            let start = self.args.len() as u32;
            match value {
                Value::String(text) => match text.as_bytes() {
                    text if self.args.len() + text.len() > room => return Err(Failure::Memory),
                    text => self.args.extend_from_slice(&text),
                },
                Value::Integer(number) => self.args.extend_from_slice(itoa::Buffer::new().format(*number).as_bytes()),
                // Adding zero removes the sign of −0.
                Value::Number(number) => write_f64(&mut self.args, *number + 0.0),
                _ => return Ok(false),
            }
            self.ranges.push(ArgRange { start, end: self.args.len() as u32 });
        }
        Ok(true)
    }

    fn shrink(&mut self) {
        if self.args.capacity() > BUFFER_KEPT_MAX || self.reply.capacity() > BUFFER_KEPT_MAX {
            *self = Self::default();
        }
    }
}

/// Runs a command for a script. Returns `(reply, nil)` on success, and `(nil, error)` if the command fails.
fn run_command(
    lua: &Lua,
    names: &ReplyFieldNames,
    buffers: &mut Buffers,
    short: &ShortArgs,
    args: &MultiValue,
) -> Result<(Value, Value), Failure> {
    let refusal = |text: &[u8]| Ok((Value::Nil, names.counted_error_table(lua, text)?));
    if short[0].is_none() && args.is_empty() {
        return refusal(b"ERR Please specify at least one argument for this call");
    }

    let room = available_memory(lua);
    if !buffers.set_args(short, args, room)? {
        return refusal(b"ERR Command arguments must be strings or integers");
    }

    let Buffers { args, ranges, reply } = buffers;
    let has_run =
        with_host(|host| host.call(&Args::new(args, ranges), reply, room.saturating_sub(args.len()))).is_some();
    if !has_run {
        return refusal(b"ERR commands can be called by running scripts only");
    }

    // The most common reply needs no memory.
    if let Some(number) = reply.strip_prefix(b":").and_then(|line| parse_i64(line.trim_ascii_end())) {
        return Ok((Value::Integer(number), Value::Nil));
    }

    host::without_memory_limit(lua, || {
        let value = ReplyReader { lua, names, rest: reply, budget: Budget::new(lua) }.read(0)?;
        Ok(if reply.starts_with(b"-") { (Value::Nil, value) } else { (value, Value::Nil) })
    })
}

/// `redis.log`
fn log(lua: &Lua, args: MultiValue) -> CallbackResult {
    if args.len() < 2 {
        return Err("server.log() requires two arguments or more.".into());
    }
    let Some(level) = lua.coerce_number(args[0].clone())? else {
        return Err("First argument must be a number (log level).".into());
    };

    let mut text = Vec::new();
    for value in args.iter().skip(1) {
        if let Some(part) = lua.coerce_string(value.clone())? {
            text.extend(part.as_bytes().iter().chain(b" ").take(LOG_LEN_MAX - text.len()));
        }
    }

    let text = String::from_utf8_lossy(text.trim_ascii_end());
    match level as i64 {
        0 => tracing::trace!("script: {text}"),
        1 => tracing::debug!("script: {text}"),
        2 => tracing::info!("script: {text}"),
        3 => tracing::warn!("script: {text}"),
        _ => return Err("Invalid log level.".into()),
    }
    Ok(MultiValue::new())
}

fn set_resp(lua: &Lua, args: MultiValue) -> CallbackResult {
    if args.len() != 1 {
        return Err("server.setresp() requires one argument.".into());
    }
    let version = match lua.coerce_number(args[0].clone())?.map(f64::trunc) {
        Some(2.0) => RespVersion::V2,
        Some(3.0) => RespVersion::V3,
        _ => return Err("RESP version must be 2 or 3.".into()),
    };
    with_host(|host| host.set_resp(version));
    Ok(MultiValue::new())
}

/// `redis.set_repl` checks its argument and does nothing else, because all effects are always replicated.
fn set_repl(lua: &Lua, args: MultiValue) -> CallbackResult {
    if args.len() != 1 {
        return Err("server.set_repl() requires one argument.".into());
    }
    match lua.coerce_number(args[0].clone())?.unwrap_or(0.0).trunc() {
        0.0..=3.0 => Ok(MultiValue::new()),
        _ => Err("Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.".into()),
    }
}

fn sha1hex(lua: &Lua, args: MultiValue) -> CallbackResult {
    if args.len() != 1 {
        return Err("wrong number of arguments".into());
    }
    let text = lua.coerce_string(args[0].clone())?;
    let digest = ScriptCache::digest_of(text.as_ref().map(|text| text.as_bytes()).as_deref().unwrap_or_default());
    return_one(Value::String(lua.create_string(hex(&digest))?))
}

fn acl_check_cmd(lua: &Lua, args: MultiValue) -> CallbackResult {
    let mut buffers = Buffers::default();
    if args.is_empty() {
        return Err("Please specify at least one argument for this call".into());
    }
    if !buffers.set_args(&ShortArgs::default(), &args, available_memory(lua))? {
        return Err("Command arguments must be strings or integers".into());
    }
    match with_host(|host| host.may_call(&Args::new(&buffers.args, &buffers.ranges))).flatten() {
        Some(may_call) => return_one(Value::Boolean(may_call)),
        None => Err("Invalid command passed to server.acl_check_cmd()".into()),
    }
}

/// `redis.error_reply`: returns a table with an error that starts with a code.
fn error_reply(lua: &Lua, args: &MultiValue) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    let text = match (args.len(), args.front()) {
        (1, Some(Value::String(text))) => text.as_bytes().to_vec(),
        _ => b"ERR wrong number or type of arguments".to_vec(),
    };

    let mut text = text.strip_prefix(b"-").unwrap_or(&text);
    while let [rest @ .., b'\r' | b'\n'] = text {
        text = rest;
    }

    // A text without a space has no error code of its own, so prefix it with `ERR`.
    let code: &[u8] = if text.contains(&b' ') { b"" } else { b"ERR " };
    table.raw_set("err", lua.create_string([code, text].concat())?)?;
    Ok(table)
}

/// `redis.status_reply`
fn status_reply(lua: &Lua, args: &MultiValue) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    match (args.len(), args.front()) {
        (1, Some(Value::String(text))) => table.raw_set("ok", text)?,
        _ => table.raw_set("err", "ERR wrong number or type of arguments")?,
    }
    Ok(table)
}

/// The `cjson` options and the random seed that a script has set. They are reset before the next script.
#[derive(Debug, Default)]
pub(crate) struct Options {
    json: json::SharedOptions,
    random: numbers::SeededRngState,
}

impl Options {
    pub(crate) fn reset(&self) {
        self.json.take();
        self.random.take();
    }
}

/// Creates the table from which `prelude.lua` builds the sandbox.
pub(crate) fn create_host_api_table(lua: &Lua, names: &Rc<ReplyFieldNames>, options: &Options) -> mlua::Result<Table> {
    let host = lua.create_table()?;

    let buffers = Rc::new(RefCell::new(Buffers::default()));
    for (name, raises) in [("call", true), ("pcall", false)] {
        let buffers = buffers.clone();
        let names = names.clone();
        let run = move |lua: &Lua, (name, first, second, third, rest)| {
            let mut buffers = buffers.borrow_mut();
            let outcome = run_command(lua, &names, &mut buffers, &[name, first, second, third], &rest);
            buffers.shrink();
            match outcome? {
                (reply, Value::Nil) => return_one(reply),
                (_, error) if raises => Err(Failure::Value(error)),
                (_, error) => return_one(error),
            }
        };
        host.raw_set(name, create_padded_function(lua, SHORT_ARGS_MAX, run)?)?;
    }

    host.raw_set(
        "error_reply",
        create_raising_function(lua, |lua, args| return_one(Value::Table(error_reply(lua, &args)?)))?,
    )?;
    host.raw_set(
        "status_reply",
        create_raising_function(lua, |lua, args| return_one(Value::Table(status_reply(lua, &args)?)))?,
    )?;
    host.raw_set(
        "where",
        lua.create_function(|lua, ()| Ok(script_source_location(lua, SEARCHED_STACK_FRAMES_MAX).unzip()))?,
    )?;

    host.raw_set("log", create_redis_api_function(lua, names, log)?)?;
    host.raw_set("setresp", create_redis_api_function(lua, names, set_resp)?)?;
    host.raw_set("set_repl", create_redis_api_function(lua, names, set_repl)?)?;
    host.raw_set("sha1hex", create_redis_api_function(lua, names, sha1hex)?)?;
    host.raw_set("acl_check_cmd", create_redis_api_function(lua, names, acl_check_cmd)?)?;
    host.raw_set("register_function", create_redis_api_function(lua, names, functions::register)?)?;
    host.raw_set("constants", lua.create_function(|lua, ()| constants(lua))?)?;

    numbers::add_random_functions(lua, &host, &options.random)?;
    host.raw_set("bit", numbers::bit_library(lua)?)?;
    host.raw_set("cjson", json::library(lua, &options.json)?)?;
    host.raw_set("cmsgpack", msgpack::library(lua)?)?;
    host.raw_set("struct", structs::library(lua)?)?;
    Ok(host)
}

/// Converts a version such as `7.4.0` to a number, with one byte for each part.
fn version_number(version: &str) -> i64 {
    version.split('.').fold(0, |number, part| number << 8 | part.parse::<i64>().unwrap_or(0))
}

/// A new table with the constants of `redis`.
fn constants(lua: &Lua) -> mlua::Result<Table> {
    let redis = lua.create_table()?;
    let numbers = [
        ("LOG_DEBUG", 0),
        ("LOG_VERBOSE", 1),
        ("LOG_NOTICE", 2),
        ("LOG_WARNING", 3),
        ("REPL_NONE", 0),
        ("REPL_AOF", 1),
        ("REPL_SLAVE", 2),
        ("REPL_REPLICA", 2),
        ("REPL_ALL", 3),
        ("REDIS_VERSION_NUM", version_number(REDIS_VERSION)),
    ];

    numbers.into_iter().try_for_each(|(name, value)| redis.raw_set(name, value))?;
    redis.raw_set("REDIS_VERSION", REDIS_VERSION)?;
    redis.raw_set("SERVER_NAME", "rondache")?;
    Ok(redis)
}
