//! How a function in Rust reaches the running script, raises errors in it, and keeps to its memory limit.
//!
//! [`during`] sets the [`Host`] that such functions act on, for the time of one run.

use std::rc::Rc;

use mlua::{Lua, MultiValue, Value};
use rondache_protocol::resp::writer::RespVersion;
use scoped_tls_hkt::{ReborrowMut, scoped_thread_local};

use super::convert::Names;
use crate::request::args::Args;

/// Whether a script may continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// It may.
    GoOn,
    /// It must end, even if it catches the error.
    Stop,
}

/// The running script, as the server's functions use it.
pub(crate) trait Host {
    /// Runs a command and writes its reply, which may be an error.
    fn call(&mut self, args: &Args<'_>, reply: &mut Vec<u8>);
    /// Sets the protocol version in which the script reads replies.
    fn set_resp(&mut self, version: RespVersion);
    /// Called every few thousand instructions. Decides whether the script may continue.
    fn look(&mut self) -> Step;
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
pub(crate) fn during<R>(host: &mut dyn Host, work: impl FnOnce() -> R) -> R {
    HOST.set(HostRef(host), work)
}

pub(super) fn with_host<R>(work: impl FnOnce(&mut dyn Host) -> R) -> Option<R> {
    HOST.is_set().then(|| HOST.with(|host| work(host.0)))
}

/// Calls [`Host::look`] if a script is running.
pub(super) fn look() -> Step {
    with_host(|host| host.look()).unwrap_or(Step::GoOn)
}

/// Why a library's function failed: a message for the script, or an error of the interpreter.
#[derive(Debug)]
pub(super) enum Failure {
    Text(String),
    Lua(mlua::Error),
}

impl From<mlua::Error> for Failure {
    fn from(error: mlua::Error) -> Self {
        Self::Lua(error)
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

/// The return values of a library's function.
pub(super) type Returned = Result<MultiValue, Failure>;

/// The value that was raised last. Rust functions can only raise errors of the interpreter's own type. When the sandbox
/// catches such an error, it replaces the error by this value: see `caught` and `located` in `prelude.lua`.
struct Raised(Value);

pub(super) fn raise<T>(lua: &Lua, value: Value) -> mlua::Result<T> {
    lua.set_app_data(Raised(value));
    Err(mlua::Error::runtime("an error of the server"))
}

/// The value that was raised last.
pub(super) fn take_raised(lua: &Lua) -> Value {
    lua.remove_app_data::<Raised>().map_or(Value::Nil, |raised| raised.0)
}

/// Creates a library's function. Its errors are strings that begin with the script's position, as in Lua's own
/// libraries.
pub(super) fn fallible(
    lua: &Lua,
    run: impl Fn(&Lua, MultiValue) -> Returned + 'static,
) -> mlua::Result<mlua::Function> {
    lua.create_function(move |lua, args: MultiValue| match run(lua, args) {
        Ok(values) => Ok(values),
        Err(Failure::Text(text)) => {
            let text = match place(lua, 1) {
                Some((source, line)) => format!("{}:{line}: {text}", source.trim_start_matches('@')),
                None => text,
            };
            raise(lua, Value::String(lua.create_string(text)?))
        }
        Err(Failure::Lua(error)) => Err(error),
    })
}

/// Creates a function of `redis`. Its errors are tables, like the errors of commands.
pub(super) fn answering(
    lua: &Lua,
    names: &Rc<Names>,
    run: impl Fn(&Lua, MultiValue) -> Returned + 'static,
) -> mlua::Result<mlua::Function> {
    let names = names.clone();
    lua.create_function(move |lua, args: MultiValue| match run(lua, args) {
        Ok(values) => Ok(values),
        Err(Failure::Text(text)) => raise(lua, names.new_error(lua, format!("ERR {text}").as_bytes())?),
        Err(Failure::Lua(error)) => Err(error),
    })
}

/// The value as a number, whether the interpreter stores it as an integer or as a float.
pub(super) fn number(value: &Value) -> Option<f64> {
    match value {
        Value::Integer(number) => Some(*number as f64),
        Value::Number(number) => Some(*number),
        _ => None,
    }
}

/// A single return value.
pub(super) fn one(value: Value) -> Returned {
    Ok(MultiValue::from_vec(vec![value]))
}

/// An argument that must be a string. Numbers are converted, as in Lua.
pub(super) fn string_arg(lua: &Lua, args: &MultiValue, index: usize, name: &str) -> Result<mlua::LuaString, Failure> {
    let value = args.get(index).cloned().unwrap_or(Value::Nil);
    let found = if args.len() > index { value.type_name() } else { "no value" };
    lua.coerce_string(value)?
        .ok_or_else(|| format!("bad argument #{} to '{name}' (string expected, got {found})", index + 1).into())
}

/// The memory limit of an interpreter. A script that needs more fails.
pub(super) const MEMORY_MAX: usize = 256 * 1024 * 1024;

/// Runs `work` without the memory limit. Without a limit, the interpreter also skips checks that would cost more than
/// creating most values.
pub(super) fn without_limit<R>(lua: &Lua, work: impl FnOnce() -> mlua::Result<R>) -> mlua::Result<R> {
    lua.set_memory_limit(0)?;
    let result = work();
    lua.set_memory_limit(MEMORY_MAX)?;
    result
}

/// Returns an error if the interpreter exceeds its memory limit. For work that runs inside [`without_limit`].
pub(super) fn check_memory(lua: &Lua) -> Result<(), Failure> {
    if lua.used_memory() > MEMORY_MAX { Err("not enough memory".into()) } else { Ok(()) }
}

/// The number of stack frames that are searched for the script's position. Errors are raised near the top.
pub(crate) const LEVELS_MAX: usize = 16;

/// Returns the source and line of the innermost script function among the first `levels` callers.
pub(super) fn place(lua: &Lua, levels: usize) -> Option<(String, usize)> {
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
