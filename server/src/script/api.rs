//! The server's functions that scripts can call. They are created once per interpreter.

use std::{cell::RefCell, rc::Rc};

use mlua::{Lua, MultiValue, Table, Value};
use rondache_protocol::resp::{request::ArgRange, writer::RespVersion};
use rondache_store::util::number::write_f64;

use super::{
    convert::{Names, ReplyReader},
    functions,
    host::{
        self, LEVELS_MAX, MEMORY_MAX, Returned, answering, fallible, number, one, place, raise, string_arg,
        take_raised, with_host,
    },
    json, msgpack, numbers, patterns, structs,
    texts::{Texts, hex},
};
use crate::request::{REDIS_VERSION, args::Args};

/// Larger buffers are freed after a call.
const BUFFER_KEPT_MAX: usize = 64 * 1024;

/// Buffers for a command's arguments and reply. All calls share them.
#[derive(Default)]
struct Buffers {
    args: Vec<u8>,
    ranges: Vec<ArgRange>,
    reply: Vec<u8>,
}

impl Buffers {
    /// Stores the arguments of a call. Returns `false` if one is neither a string nor a number, or if they are too
    /// long.
    fn fill(&mut self, values: &MultiValue) -> bool {
        self.args.clear();
        self.ranges.clear();
        self.reply.clear();
        for value in values {
            let start = self.args.len() as u32;
            match value {
                Value::String(text) => self.args.extend_from_slice(&text.as_bytes()),
                Value::Integer(number) => self.args.extend_from_slice(itoa::Buffer::new().format(*number).as_bytes()),
                Value::Number(number) => write_f64(&mut self.args, *number),
                _ => return false,
            }
            self.ranges.push(ArgRange { start, end: self.args.len() as u32 });
        }
        // The ranges have 32-bit offsets.
        self.args.len() < u32::MAX as usize
    }

    fn shrink(&mut self) {
        if self.args.capacity() > BUFFER_KEPT_MAX || self.reply.capacity() > BUFFER_KEPT_MAX {
            *self = Self::default();
        }
    }
}

/// Runs a command for a script. Returns its reply and nil, or nil and its error.
fn call(lua: &Lua, names: &Names, buffers: &mut Buffers, args: &MultiValue) -> mlua::Result<(Value, Value)> {
    let refusal = |text: &[u8]| Ok((Value::Nil, names.error(lua, text)?));
    if args.is_empty() {
        return refusal(b"ERR Please specify at least one argument for this call");
    }
    if !buffers.fill(args) {
        return refusal(b"ERR Command arguments must be strings or integers");
    }
    let Buffers { args, ranges, reply } = buffers;
    let has_run = with_host(|host| host.call(&Args::new(args, ranges), reply)).is_some();
    if !has_run {
        return refusal(b"ERR commands can be called by running scripts only");
    }
    // The reply's length was limited when the command wrote it.
    host::without_limit(lua, || {
        let value = ReplyReader { lua, names, rest: reply }.read(0)?;
        Ok(if reply.starts_with(b"-") { (Value::Nil, value) } else { (value, Value::Nil) })
    })
}

/// `redis.log`
fn log(lua: &Lua, args: MultiValue) -> Returned {
    if args.len() < 2 {
        return Err("server.log() requires two arguments or more.".into());
    }
    let Some(level) = args.front().and_then(number) else {
        return Err("First argument must be a number (log level).".into());
    };
    let mut text = String::new();
    for value in args.iter().skip(1) {
        if let Some(part) = lua.coerce_string(value.clone())? {
            if !text.is_empty() {
                text.push(' ');
            }
            text.push_str(&part.to_string_lossy());
        }
    }
    match level as i64 {
        0 => tracing::trace!("script: {text}"),
        1 => tracing::debug!("script: {text}"),
        2 => tracing::info!("script: {text}"),
        3 => tracing::warn!("script: {text}"),
        _ => return Err("Invalid log level.".into()),
    }
    Ok(MultiValue::new())
}

fn set_resp(_: &Lua, args: MultiValue) -> Returned {
    if args.len() != 1 {
        return Err("server.setresp() requires one argument.".into());
    }
    let version = match args.front().and_then(number) {
        Some(2.0) => RespVersion::V2,
        Some(3.0) => RespVersion::V3,
        _ => return Err("RESP version must be 2 or 3.".into()),
    };
    with_host(|host| host.set_resp(version));
    Ok(MultiValue::new())
}

/// `redis.set_repl` checks its argument and does nothing else, because all effects are always replicated.
fn set_repl(_: &Lua, args: MultiValue) -> Returned {
    if args.len() != 1 {
        return Err("server.set_repl() requires one argument.".into());
    }
    match args.front().and_then(number) {
        Some(0.0..=3.0) => Ok(MultiValue::new()),
        _ => Err("Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.".into()),
    }
}

fn sha1hex(lua: &Lua, args: MultiValue) -> Returned {
    if args.len() != 1 {
        return Err("wrong number of arguments".into());
    }
    let text = lua.coerce_string(args[0].clone())?;
    let digest = Texts::digest_of(text.as_ref().map(|text| text.as_bytes()).as_deref().unwrap_or_default());
    one(Value::String(lua.create_string(hex(&digest))?))
}

fn acl_check_cmd(_: &Lua, args: MultiValue) -> Returned {
    let mut buffers = Buffers::default();
    if args.is_empty() {
        return Err("Please specify at least one argument for this call".into());
    }
    if !buffers.fill(&args) {
        return Err("Command arguments must be strings or integers".into());
    }
    match with_host(|host| host.may_call(&Args::new(&buffers.args, &buffers.ranges))).flatten() {
        Some(may_call) => one(Value::Boolean(may_call)),
        None => Err("Invalid command passed to server.acl_check_cmd()".into()),
    }
}

/// `string.rep`. Lua's own version is slow for many repetitions of a short text, and cannot be interrupted.
fn rep(lua: &Lua, args: MultiValue) -> Returned {
    let text = string_arg(lua, &args, 0, "rep")?;
    let times = numbers::number_arg(lua, &args, 1, "rep")?.max(0.0);
    if text.as_bytes().len() as f64 * times > MEMORY_MAX as f64 {
        return Err("not enough memory".into());
    }
    one(Value::String(lua.create_string(text.as_bytes().repeat(times as usize))?))
}

/// `redis.error_reply`: returns a table with an error that starts with a code.
fn error_reply(lua: &Lua, args: &MultiValue) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    let text = match (args.len(), args.front()) {
        (1, Some(Value::String(text))) => text.to_string_lossy(),
        _ => "ERR wrong number or type of arguments".to_owned(),
    };
    let text = text.strip_prefix('-').unwrap_or(&text).trim_end_matches(['\r', '\n']);
    // A single word is the message, not a code.
    let text = if text.contains(' ') { text.to_owned() } else { format!("ERR {text}") };
    table.raw_set("err", text)?;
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

/// Creates the table from which `prelude.lua` builds the sandbox.
pub(super) fn functions(lua: &Lua, names: &Rc<Names>) -> mlua::Result<Table> {
    let host = lua.create_table()?;
    let buffers = Rc::new(RefCell::new(Buffers::default()));
    let (of_call, names_of_call) = (buffers.clone(), names.clone());
    let run = lua.create_function(move |lua, args: MultiValue| {
        let mut buffers = of_call.borrow_mut();
        let outcome = call(lua, &names_of_call, &mut buffers, &args);
        buffers.shrink();
        match outcome? {
            (reply, Value::Nil) => Ok(reply),
            (_, error) => raise(lua, error),
        }
    })?;
    host.raw_set("call", run)?;
    let names_of_pcall = names.clone();
    let run = lua.create_function(move |lua, args: MultiValue| {
        let mut buffers = buffers.borrow_mut();
        let outcome = call(lua, &names_of_pcall, &mut buffers, &args);
        buffers.shrink();
        outcome.map(|(reply, error)| if error.is_nil() { reply } else { error })
    })?;
    host.raw_set("pcall", run)?;
    host.raw_set("error_reply", lua.create_function(|lua, args: MultiValue| error_reply(lua, &args))?)?;
    host.raw_set("status_reply", lua.create_function(|lua, args: MultiValue| status_reply(lua, &args))?)?;
    host.raw_set("where", lua.create_function(|lua, ()| Ok(place(lua, LEVELS_MAX).unzip()))?)?;
    host.raw_set("raised", lua.create_function(|lua, ()| Ok(take_raised(lua)))?)?;
    host.raw_set("log", answering(lua, names, log)?)?;
    host.raw_set("setresp", answering(lua, names, set_resp)?)?;
    host.raw_set("set_repl", answering(lua, names, set_repl)?)?;
    host.raw_set("sha1hex", answering(lua, names, sha1hex)?)?;
    host.raw_set("acl_check_cmd", answering(lua, names, acl_check_cmd)?)?;
    host.raw_set("register_function", answering(lua, names, functions::register)?)?;
    host.raw_set("rep", fallible(lua, rep)?)?;
    numbers::add_random(lua, &host)?;
    patterns::add(lua, &host)?;
    let libraries = lua.create_table()?;
    libraries.raw_set("bit", numbers::bit(lua)?)?;
    libraries.raw_set("cjson", json::library(lua)?)?;
    libraries.raw_set("cmsgpack", msgpack::library(lua)?)?;
    libraries.raw_set("struct", structs::library(lua)?)?;
    host.raw_set("libraries", libraries)?;
    host.raw_set("constants", constants(lua)?)?;
    Ok(host)
}

/// Converts a version such as `7.4.0` to a number, with one byte for each part.
fn version_number(version: &str) -> i64 {
    version.split('.').fold(0, |number, part| number << 8 | part.parse::<i64>().unwrap_or(0))
}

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
    let cjson = lua.create_table()?;
    cjson.raw_set("null", Value::NULL)?;
    cjson.raw_set("_NAME", "cjson")?;
    cjson.raw_set("_VERSION", "2.1.0")?;
    let cmsgpack = lua.create_table()?;
    cmsgpack.raw_set("_NAME", "cmsgpack")?;
    cmsgpack.raw_set("_VERSION", "lua-cmsgpack 0.4.0")?;
    let constants = lua.create_table()?;
    constants.raw_set("redis", redis)?;
    constants.raw_set("cjson", cjson)?;
    constants.raw_set("cmsgpack", cmsgpack)?;
    Ok(constants)
}
