//! How a function in Rust reaches the running script, raises errors in it, and keeps to its memory limit.
//!
//! [`with_host_installed`] sets the [`Host`] that such functions act on, for the time of one run.

use std::rc::Rc;

use mlua::{FromLuaMulti, Function, LightUserData, Lua, MultiValue, Value};
use rondache_protocol::resp::writer::RespVersion;
use rondache_request::args::Args;
use scoped_tls_hkt::{ReborrowMut, scoped_thread_local};

use crate::convert::ReplyFieldNames;

/// Whether a script may continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScriptControl {
    /// The script may continue.
    GoOn,
    /// The script must end, even if it catches the error.
    Stop,
}

/// The interface through which `redis.call` and similar functions reach the server during a script's run.
pub trait Host {
    /// Runs a command and writes its reply or error. A reply of more than `len_max` bytes becomes an error.
    fn call(&mut self, args: &Args<'_>, reply: &mut Vec<u8>, len_max: usize);
    /// Sets the protocol version in which the script reads replies.
    fn set_resp(&mut self, version: RespVersion);
    /// Called every thousand instructions. Decides whether the script may continue.
    fn check_interrupt(&mut self) -> ScriptControl;
    /// Whether the script's user may call a command. `None`: there is no such command.
    fn may_call(&mut self, args: &Args<'_>) -> Option<bool>;
}

struct HostRef<'h>(&'h mut (dyn Host + 'h));

impl<'a, 'h> ReborrowMut<'a> for HostRef<'h> {
    type Result = HostRef<'a>;

    fn reborrow_mut(&'a mut self) -> HostRef<'a> {
        HostRef(self.0)
    }
}

scoped_thread_local!(static mut HOST: for<'h> HostRef<'h>);

/// Runs `work`. Scripts that run in it act on `host`.
pub fn with_host_installed<R>(host: &mut dyn Host, work: impl FnOnce() -> R) -> R {
    HOST.set(HostRef(host), work)
}

pub(crate) fn with_host<R>(work: impl FnOnce(&mut dyn Host) -> R) -> Option<R> {
    HOST.is_set().then(|| HOST.with(|host| work(host.0)))
}

/// Calls [`Host::check_interrupt`] if a script is running.
pub(crate) fn check_interrupt() -> ScriptControl {
    with_host(|host| host.check_interrupt()).unwrap_or(ScriptControl::GoOn)
}

/// Why a Rust function that Lua called has failed.
#[derive(Debug)]
pub(crate) enum Failure {
    /// An error message. The script's source position is prepended.
    Text(String),
    /// A message about the argument with this number, counted from 1.
    Argument(usize, String),
    /// A value that is raised as it is.
    Value(Value),
    /// The script has reached its memory limit.
    Memory,
}

impl From<mlua::Error> for Failure {
    fn from(error: mlua::Error) -> Self {
        match error {
            mlua::Error::MemoryError(_) => Self::Memory,
            error => Self::Text(error.to_string()),
        }
    }
}

impl From<String> for Failure {
    fn from(text: String) -> Self {
        Self::Text(text)
    }
}

impl From<&str> for Failure {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

/// The result of a Rust function that Lua calls.
pub(crate) type CallbackResult = Result<MultiValue, Failure>;

/// The maximum number of return values. Lua limits a call's stack to 8,000 values.
pub(crate) const RESULTS_MAX: usize = 7990;

/// The Lua registry key of `sandbox.raising`, the wrapper that turns a Rust function's failure into a Lua error.
pub(crate) const RAISING_WRAPPER_KEY: &str = "raising";

/// Wraps `run` as a Lua function that raises errors as Lua's own functions do. The Rust side returns a failure as
/// marker values. `call_host` in `server/crates/lua-sys/c/sandbox.c` documents these values, and raises the Lua error.
pub(crate) fn create_raising_function(
    lua: &Lua,
    run: impl Fn(&Lua, MultiValue) -> CallbackResult + 'static,
) -> mlua::Result<Function> {
    create_padded_function(lua, 0, run)
}

/// As [`create_raising_function`]. The first `places` arguments of `run` are the caller's leading short strings, padded
/// with nil. Its other arguments follow.
pub(crate) fn create_padded_function<A: FromLuaMulti>(
    lua: &Lua,
    places: usize,
    run: impl Fn(&Lua, A) -> CallbackResult + 'static,
) -> mlua::Result<Function> {
    let function = lua.create_function(move |lua, args: A| {
        let text = |text: String, how: Value| match lua.create_string(text) {
            Ok(text) => (Value::String(text), how),
            Err(_) => (Value::Nil, Value::Boolean(false)),
        };
        let (value, how) = match run(lua, args) {
            Ok(values) => return Ok(values),
            Err(Failure::Text(message)) => text(message, Value::Boolean(true)),
            Err(Failure::Argument(number, message)) => text(message, Value::Integer(number as i64)),
            Err(Failure::Value(value)) => (value, Value::Nil),
            Err(Failure::Memory) => (Value::Nil, Value::Boolean(false)),
        };
        Ok(MultiValue::from_vec(vec![Value::LightUserData(LightUserData(std::ptr::dangling_mut())), value, how]))
    })?;
    lua.named_registry_value::<Function>(RAISING_WRAPPER_KEY)?.call((function, places))
}

/// Creates a function for Lua's `redis` table. It raises its error messages as `{err = …}` tables, as commands do.
pub(crate) fn create_redis_api_function(
    lua: &Lua,
    names: &Rc<ReplyFieldNames>,
    run: impl Fn(&Lua, MultiValue) -> CallbackResult + 'static,
) -> mlua::Result<Function> {
    let names = names.clone();
    create_raising_function(lua, move |lua, args| match run(lua, args) {
        Err(Failure::Text(text)) => {
            Err(Failure::Value(names.uncounted_error_table(lua, format!("ERR {text}").as_bytes())?))
        }
        returned => returned,
    })
}

/// The value as a number, whether the interpreter stores it as an integer or as a float.
pub(crate) fn number(value: &Value) -> Option<f64> {
    match value {
        Value::Integer(number) => Some(*number as f64),
        Value::Number(number) => Some(*number),
        _ => None,
    }
}

/// A single return value.
pub(crate) fn return_one(value: Value) -> CallbackResult {
    Ok(MultiValue::from_vec(vec![value]))
}

/// The name that Lua's `type` returns.
pub(crate) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Integer(_) => "number",
        Value::LightUserData(_) | Value::Error(_) | Value::Other(_) => "userdata",
        value => value.type_name(),
    }
}

fn wrong_type(args: &MultiValue, index: usize, expected: &str) -> Failure {
    Failure::Argument(index + 1, format!("{expected} expected, got {}", args.get(index).map_or("no value", type_name)))
}

/// An argument that must be a string. Numbers are converted, as in Lua.
pub(crate) fn string_arg(lua: &Lua, args: &MultiValue, index: usize) -> Result<mlua::LuaString, Failure> {
    lua.coerce_string(args.get(index).cloned().unwrap_or_default())?.ok_or_else(|| wrong_type(args, index, "string"))
}

/// An argument that must be a number. Strings are converted, as in Lua.
pub(crate) fn number_arg(lua: &Lua, args: &MultiValue, index: usize) -> Result<f64, Failure> {
    lua.coerce_number(args.get(index).cloned().unwrap_or_default())?.ok_or_else(|| wrong_type(args, index, "number"))
}

/// As [`number_arg`], for an argument that may be nil or missing.
pub(crate) fn optional_number_arg(lua: &Lua, args: &MultiValue, index: usize) -> Result<Option<f64>, Failure> {
    args.get(index).filter(|value| !value.is_nil()).map(|_| number_arg(lua, args, index)).transpose()
}

/// The memory limit of an interpreter. A script that needs more fails.
pub(crate) fn interpreter_bytes_max() -> usize {
    const SCRIPT_MEMORY_BYTES_MAX: u64 = 256 * 1024 * 1024;
    /// A script may use a sixth of the container's memory. A little more than a sixth is still free when the node has
    /// filled its default `maxmemory`.
    const CONTAINER_MEMORY_DIVISOR: u64 = 6;
    rondache_system::os::container_memory_limit_bytes()
        .map_or(SCRIPT_MEMORY_BYTES_MAX, |bytes| SCRIPT_MEMORY_BYTES_MAX.min(bytes / CONTAINER_MEMORY_DIVISOR))
        as usize
}

/// The bytes that the script may still allocate.
pub(crate) fn available_memory(lua: &Lua) -> usize {
    interpreter_bytes_max().saturating_sub(lua.used_memory())
}

/// Runs `work` with the interpreter's memory limit off, because its checks cost more than creating most values. `work`
/// must enforce the limit itself, with a [`Budget`].
pub(crate) fn without_memory_limit<R, E: From<mlua::Error>>(
    lua: &Lua,
    work: impl FnOnce() -> Result<R, E>,
) -> Result<R, E> {
    lua.set_memory_limit(0)?;
    let result = work();
    lua.set_memory_limit(interpreter_bytes_max())?;
    result
}

/// The number of steps after which a [`Budget`] checks the free memory and whether the script was killed.
const STEPS_PER_CHECK: u32 = 1024;

/// Keeps a Rust function that a script calls within the script's memory limit. Aborts the function if the script is
/// killed.
pub(crate) struct Budget<'l> {
    lua: &'l Lua,
    room: usize,
    steps: u32,
}

impl<'l> Budget<'l> {
    pub(crate) fn new(lua: &'l Lua) -> Self {
        Self { lua, room: available_memory(lua), steps: 0 }
    }

    /// Fails if the script was killed, or is short of memory. Call this for each converted value. `buffered` is the
    /// output's length including that value. Twice that much memory must be free, because the finished output is copied
    /// into the interpreter.
    pub(crate) fn check_limits(&mut self, buffered: usize) -> Result<(), Failure> {
        self.steps = self.steps.wrapping_add(1);
        if self.steps.is_multiple_of(STEPS_PER_CHECK) {
            self.room = available_memory(self.lua);
            if check_interrupt() == ScriptControl::Stop {
                return Err("the script was ended".into());
            }
        }
        if buffered < self.room / 2 { Ok(()) } else { Err(Failure::Memory) }
    }
}

/// The number of stack frames that are searched for the script's position. Errors are raised near the top.
pub(crate) const SEARCHED_STACK_FRAMES_MAX: usize = 16;

/// Returns the source and line of the innermost script function among the first `levels` callers.
pub(crate) fn script_source_location(lua: &Lua, levels: usize) -> Option<(String, usize)> {
    for level in 1..=levels {
        let found = lua.inspect_stack(level, |frame| {
            let source = frame.source();
            let is_script =
                source.what != "C" && source.source.as_deref().is_some_and(|source| source.starts_with('@'));
            is_script.then(|| (source.source.map(|source| source.into_owned()), frame.current_line()))
        });
        match found {
            Some(Some((Some(source), Some(line)))) => return Some((source, line)),
            Some(_) => {}
            None => break,
        }
    }
    None
}
