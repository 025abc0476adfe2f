//! A Lua interpreter. Each worker thread creates one for scripts and one for functions, when it first needs them.

use std::{
    cell::Cell,
    rc::Rc,
    sync::{Arc, atomic::Ordering},
};

use hashbrown::HashMap;
use mlua::{
    Either, Function, HookTriggers, Lua, LuaOptions, LuaString, StdLib, Table, Value, VmState, chunk::ChunkMode,
};
use rondache_request::{args::Args, error::CommandError};

use crate::{
    InterpreterCounters, Kind, Scripts, api,
    convert::ReplyFieldNames,
    functions::{Library, RegisteredFunction},
    host,
    host::{RAISING_WRAPPER_KEY, ScriptControl, interpreter_bytes_max, without_memory_limit},
    texts::{Digest, Script, ScriptCache},
};

/// If an interpreter uses more than this after a script, its garbage is collected at once.
const MEMORY_KEPT_MAX: usize = 16 * 1024 * 1024;

/// The largest number of compiled scripts that an interpreter keeps.
const COMPILED_SCRIPTS_MAX: usize = 2048;

/// The number of instructions between two calls of [`host::check_interrupt`].
const INSTRUCTIONS_PER_CHECK: u32 = 1000;

/// An interpreter updates the shared memory counter only when its memory has changed by this much. So most script runs
/// do not write to that counter.
const MEMORY_REPORT_THRESHOLD_BYTES: i64 = 64 * 1024;

/// How a script ended.
#[derive(Debug)]
pub enum ScriptOutcome {
    /// The script returned this value.
    Returned(Value),
    /// The script raised this error.
    Raised(Value),
    /// The interpreter itself failed, most likely because its memory limit was reached.
    Failed(String),
}

/// A library, and its compiled functions by lowercase name.
type LoadedLibrary = (Arc<Library>, HashMap<Box<str>, Function>);

/// An interpreter.
pub struct Engine {
    /// The interpreter, with its sandbox.
    pub lua: Lua,
    /// Interned field names, such as `ok` and `err`, that every call needs.
    pub names: Rc<ReplyFieldNames>,
    options: api::Options,
    function_globals: Table,
    run: Function,
    run_function: Function,
    load_library: Function,
    /// The scripts that this thread has compiled. Bound: [`COMPILED_SCRIPTS_MAX`].
    scripts: HashMap<Digest, (Arc<Script>, Function)>,
    /// The libraries that this thread has loaded. Removed and replaced ones are dropped when the next library is
    /// loaded.
    libraries: HashMap<Box<str>, LoadedLibrary>,
    /// [`InterpreterCounters::generation`] when this interpreter was created.
    generation: u64,
    reported_bytes: i64,
    /// Whether the interpreter itself has failed. Its state is unknown then, so it runs no further command.
    is_broken: Cell<bool>,
}

thread_local! {
    /// This thread's interpreters, indexed by [`Kind`].
    static ENGINES: [Cell<Option<Box<Engine>>>; 2] = const { [Cell::new(None), Cell::new(None)] };
}

/// Runs `work` with this thread's interpreter. If `work` panics, the interpreter is dropped, and the next script gets a
/// new one.
pub fn with_engine<R>(scripts: &Scripts, kind: Kind, work: impl FnOnce(&mut Engine) -> R) -> Result<R, CommandError> {
    let all = &scripts.interpreters[kind as usize];
    let mut engine = match take_engine_if_current(all, kind) {
        Some(engine) => engine,
        None => Engine::new(all.generation.load(Ordering::Relaxed))
            .map(Box::new)
            .map_err(|error| CommandError::err(format_args!("no interpreter: {error}")))?,
    };
    let result = work(&mut engine);
    if engine.clean_up_and_check_reusable(all) {
        ENGINES.with(|engines| engines[kind as usize].set(Some(engine)));
    }
    Ok(result)
}

/// Frees the compiled code after a flush: at once on this thread, and on other threads before their next call.
pub fn invalidate_engines(scripts: &Scripts, kind: Kind) {
    let all = &scripts.interpreters[kind as usize];
    all.generation.fetch_add(1, Ordering::Relaxed);
    take_engine_if_current(all, kind);
}

/// Takes this thread's interpreter. Drops it if it is older than the last flush.
fn take_engine_if_current(all: &InterpreterCounters, kind: Kind) -> Option<Box<Engine>> {
    let engine = ENGINES.with(|engines| engines[kind as usize].take())?;
    if engine.generation == all.generation.load(Ordering::Relaxed) {
        return Some(engine);
    }
    all.bytes.fetch_sub(engine.reported_bytes, Ordering::Relaxed);
    None
}

impl Engine {
    fn new(generation: u64) -> mlua::Result<Self> {
        let lua = Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH | StdLib::OS, LuaOptions::default())?;
        lua.set_named_registry_value(
            RAISING_WRAPPER_KEY,
            lua.globals().raw_get::<Table>("sandbox")?.raw_get::<Function>(RAISING_WRAPPER_KEY)?,
        )?;

        let names = Rc::new(ReplyFieldNames::new(&lua)?);
        let options = api::Options::default();
        let prelude = lua.load(include_str!("prelude.lua")).set_name("=prelude");
        let sandbox: Table = prelude.call(api::create_host_api_table(&lua, &names, &options)?)?;

        // Give code that a script compiles at run time the same sandboxed globals as the script.
        lua.set_globals(sandbox.raw_get("eval_globals")?)?;

        // Check regularly whether the script was killed. A killed script cannot go on by catching the error with
        // `pcall`: the next instruction raises the error again.
        lua.set_global_hook(HookTriggers::new().every_nth_instruction(INSTRUCTIONS_PER_CHECK), |_, _| {
            match host::check_interrupt() {
                ScriptControl::GoOn => Ok(VmState::Continue),
                ScriptControl::Stop => Err(mlua::Error::runtime("the script was ended")),
            }
        })?;
        lua.set_memory_limit(interpreter_bytes_max())?;

        Ok(Self {
            function_globals: sandbox.raw_get("function_globals")?,
            run: sandbox.raw_get("run")?,
            run_function: sandbox.raw_get("run_function")?,
            load_library: sandbox.raw_get("load_library")?,
            scripts: HashMap::new(),
            libraries: HashMap::new(),
            generation,
            reported_bytes: 0,
            is_broken: Cell::new(false),
            options,
            names,
            lua,
        })
    }

    /// Compiles a script's text.
    ///
    /// # Errors
    /// The syntax error.
    pub fn compile(&self, code: &[u8], name: &str) -> Result<Function, String> {
        let chunk = self.lua.load(code).set_name(name).set_mode(ChunkMode::Text);
        chunk.into_function().map_err(|error| match error {
            mlua::Error::SyntaxError { message, .. } => message,
            error => error.to_string(),
        })
    }

    /// Returns the compiled function of a script, and compiles it if this thread has not done so yet.
    pub fn get_or_compile(&mut self, script: &Arc<Script>) -> Result<Function, String> {
        if let Some((compiled, function)) = self.scripts.get(&script.digest)
            && Arc::ptr_eq(compiled, script)
        {
            return Ok(function.clone());
        }
        self.scripts.retain(|_, (script, _)| script.is_cached());
        if self.scripts.len() >= COMPILED_SCRIPTS_MAX {
            self.scripts.clear();
        }
        let function = self.compile(&script.text[script.code_at..], "@user_script")?;
        self.scripts.insert(script.digest, (script.clone(), function.clone()));
        Ok(function)
    }

    /// A script that this thread has compiled, if the node still knows it.
    pub fn find_compiled_script(&self, digest: &Digest, texts: &ScriptCache) -> Option<Arc<Script>> {
        self.scripts.get(digest).map(|(script, _)| script).filter(|script| script.is_cached_in(texts)).cloned()
    }

    /// Creates a table of the arguments from `from` up to `to`.
    fn args_table(&self, args: &Args<'_>, from: usize, to: usize) -> mlua::Result<Table> {
        // mlua pushes a `&str` directly, but first makes a handle for other bytes.
        let string = |arg| str::from_utf8(arg).map_or_else(|_| Either::Right(LuaString::wrap(arg)), Either::Left);
        self.lua.create_sequence_from((from..to).map(|index| string(args.get(index))))
    }

    /// Creates the tables KEYS and ARGV. The keys begin at argument 3.
    fn keys_and_argv_tables(&self, args: &Args<'_>, numkeys: usize) -> mlua::Result<(Table, Table)> {
        without_memory_limit(&self.lua, || {
            Ok((self.args_table(args, 3, 3 + numkeys)?, self.args_table(args, 3 + numkeys, args.len())?))
        })
    }

    /// Runs a script, or a function of a library.
    pub fn run(&self, kind: Kind, function: &Function, args: &Args<'_>, numkeys: usize) -> ScriptOutcome {
        let run = match kind {
            Kind::Script => &self.run,
            Kind::Function => &self.run_function,
        };
        self.options.reset();
        self.classify_outcome(
            self.keys_and_argv_tables(args, numkeys).and_then(|(keys, argv)| run.call((function, keys, argv))),
        )
    }

    fn classify_outcome(&self, outcome: mlua::Result<(bool, Value)>) -> ScriptOutcome {
        match outcome {
            Ok((true, value)) => ScriptOutcome::Returned(value),
            Ok((false, error)) => ScriptOutcome::Raised(error),
            Err(error) => {
                self.is_broken.set(true);
                ScriptOutcome::Failed(error.to_string())
            }
        }
    }

    /// Runs a library's code, and returns the functions that it registers.
    ///
    /// # Errors
    /// The code does not compile, or fails.
    pub(crate) fn load_library(&self, code: &[u8]) -> Result<Vec<RegisteredFunction>, String> {
        let chunk = self.lua.load(code).set_name("@user_function").set_mode(ChunkMode::Text);
        let chunk = chunk.set_environment(self.function_globals.clone());
        let chunk = chunk.into_function().map_err(|error| match error {
            mlua::Error::SyntaxError { message, .. } => format!("Error compiling function: {message}"),
            error => format!("Error compiling function: {error}"),
        })?;

        let (outcome, registered) = super::functions::collect_registrations(|| self.load_library.call(chunk));
        match self.classify_outcome(outcome) {
            ScriptOutcome::Returned(_) => Ok(registered),
            ScriptOutcome::Raised(Value::Table(error)) => {
                let text = self.names.read_error_table(&error).map(|(text, _)| text).unwrap_or_default();
                Err(format!("Error registering functions: {}", String::from_utf8_lossy(&text)))
            }
            ScriptOutcome::Raised(error) => Err(format!("Error registering functions: ERR {}", lua_error_text(&error))),
            ScriptOutcome::Failed(error) => Err(format!("Error registering functions: ERR {error}")),
        }
    }

    /// Returns a compiled function of a library. Loads the library first if this thread has not done so yet.
    ///
    /// # Errors
    /// The library cannot be loaded, or has no such function.
    pub fn get_or_load_function(&mut self, library: &Arc<Library>, name: &str) -> Result<Function, String> {
        let is_current = self.libraries.get(&library.name).is_some_and(|(loaded, _)| Arc::ptr_eq(loaded, library));
        if !is_current {
            let registered = self.load_library(library.code())?;
            let functions =
                registered.into_iter().map(|function| (function.lowercase_name(), function.callback)).collect();
            self.libraries.retain(|_, (library, _)| library.is_registered());
            self.libraries.insert(library.name.clone(), (library.clone(), functions));
        }
        let functions = self.libraries.get(&library.name).map(|(_, functions)| functions);
        functions.and_then(|functions| functions.get(name)).cloned().ok_or_else(|| "Function not found".to_owned())
    }

    /// Cleans up after a script. Returns `false` if the interpreter must be dropped.
    fn clean_up_and_check_reusable(&mut self, all: &InterpreterCounters) -> bool {
        let mut used = self.lua.used_memory();
        if used > MEMORY_KEPT_MAX {
            let collected = self.lua.gc_collect();
            used = self.lua.used_memory();
            *self.is_broken.get_mut() |= collected.is_err() || used > MEMORY_KEPT_MAX;
        }

        if self.is_broken.get() {
            all.bytes.fetch_sub(self.reported_bytes, Ordering::Relaxed);
            return false;
        }

        let grown = used as i64 - self.reported_bytes;
        if grown.abs() >= MEMORY_REPORT_THRESHOLD_BYTES || self.reported_bytes == 0 {
            all.bytes.fetch_add(grown, Ordering::Relaxed);
            self.reported_bytes = used as i64;
        }
        true
    }
}

/// The text of an error that is not a table.
pub fn lua_error_text(error: &Value) -> String {
    error.to_string().unwrap_or_else(|error| error.to_string())
}
