//! Libraries of functions.
//!
//! A library is a text whose code registers functions when it is loaded. The node stores the texts, and the names and
//! flags of the registered functions. Each thread loads a library when it first calls one of its functions.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use mlua::{Function, Lua, MultiValue, Value};
use parking_lot::Mutex;
use rondache_common::hashing::KeyedMap;
use rondache_request::error::CommandError;

use crate::{
    engine::Engine,
    flags::ScriptFlags,
    host::{CallbackResult, Failure},
    texts::SharedKeyUsage,
};

/// A function as its library registers it.
pub(crate) struct RegisteredFunction {
    name: String,
    description: Option<String>,
    flags: ScriptFlags,
    pub(crate) callback: Function,
}

impl RegisteredFunction {
    /// The key for lookups. Names that differ only in case are the same.
    pub(crate) fn lowercase_name(&self) -> Box<str> {
        self.name.to_ascii_lowercase().into()
    }
}

thread_local! {
    /// The functions that the library being loaded has registered so far. `None`: no library is being loaded.
    static REGISTERED: RefCell<Option<Vec<RegisteredFunction>>> = const { RefCell::new(None) };
}

/// Runs `work`, and returns the functions that it registers.
pub(crate) fn collect_registrations<R>(work: impl FnOnce() -> R) -> (R, Vec<RegisteredFunction>) {
    REGISTERED.set(Some(Vec::new()));
    let result = work();
    (result, REGISTERED.take().unwrap_or_default())
}

const NAME_RULE: &str =
    "names can only contain letters, numbers, or underscores(_) and must be at least one character long";

fn is_valid_name(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

/// `redis.register_function(name, callback)`, or with a table of named arguments.
pub(crate) fn register(lua: &Lua, args: MultiValue) -> CallbackResult {
    if REGISTERED.with_borrow(Option::is_none) {
        return Err("server.register_function can only be called on FUNCTION LOAD command".into());
    }

    let function = match args.len() {
        1 => function_from_named_args(lua, &args[0])?,
        2 => function_from_positional_args(lua, &args)?,
        _ => return Err("wrong number of arguments to server.register_function".into()),
    };
    if !is_valid_name(&function.name) {
        return Err(format!("Function {NAME_RULE}").into());
    }

    REGISTERED.with_borrow_mut(|registered| {
        let registered = registered.get_or_insert_default();
        if registered.iter().any(|other| other.lowercase_name() == function.lowercase_name()) {
            return Err("Function already exists in the library".into());
        }
        registered.push(function);
        Ok(MultiValue::new())
    })
}

fn coerce_to_string(lua: &Lua, value: &Value) -> mlua::Result<Option<String>> {
    Ok(lua.coerce_string(value.clone())?.map(|text| text.to_string_lossy()))
}

fn function_from_positional_args(lua: &Lua, args: &MultiValue) -> Result<RegisteredFunction, Failure> {
    let name = coerce_to_string(lua, &args[0])?.ok_or("first argument to server.register_function must be a string")?;
    let Value::Function(callback) = &args[1] else {
        return Err("second argument to server.register_function must be a function".into());
    };
    Ok(RegisteredFunction { name, description: None, flags: ScriptFlags::empty(), callback: callback.clone() })
}

fn function_from_named_args(lua: &Lua, args: &Value) -> Result<RegisteredFunction, Failure> {
    let Value::Table(args) = args else {
        return Err("calling server.register_function with a single argument is only applicable to Lua table \
                    (representing named arguments)."
            .into());
    };

    let mut name = None;
    let mut description = None;
    let mut callback = None;
    let mut flags = ScriptFlags::empty();

    for pair in args.pairs::<Value, Value>() {
        let (key, value) = pair?;
        let key = coerce_to_string(lua, &key)?
            .ok_or("named argument key given to server.register_function is not a string")?;
        match key.to_ascii_lowercase().as_str() {
            "function_name" => {
                let given = coerce_to_string(lua, &value)?;
                name = Some(given.ok_or("function_name argument given to server.register_function must be a string")?);
            }
            "description" => {
                let given = coerce_to_string(lua, &value)?;
                description =
                    Some(given.ok_or("description argument given to server.register_function must be a string")?);
            }
            "callback" => match value {
                Value::Function(function) => callback = Some(function),
                _ => return Err("callback argument given to server.register_function must be a function".into()),
            },
            "flags" => flags = parse_flags_table(lua, &value)?,
            _ => return Err("unknown argument given to server.register_function".into()),
        }
    }

    Ok(RegisteredFunction {
        name: name.ok_or("server.register_function must get a function name argument")?,
        description,
        flags,
        callback: callback.ok_or("server.register_function must get a callback argument")?,
    })
}

fn parse_flags_table(lua: &Lua, value: &Value) -> Result<ScriptFlags, Failure> {
    let Value::Table(names) = value else {
        return Err("flags argument to server.register_function must be a table representing function flags".into());
    };
    let mut flags = ScriptFlags::empty();
    for name in names.sequence_values::<Value>() {
        let flag = coerce_to_string(lua, &name?)?.and_then(|name| ScriptFlags::named(name.as_bytes()));
        flags |= flag.ok_or("unknown flag given")?;
    }
    Ok(flags)
}

/// A function of a library.
#[derive(Debug)]
pub struct FunctionInfo {
    /// The name that FCALL takes.
    pub name: Box<str>,
    /// The text that FUNCTION LIST shows.
    pub description: Option<Box<str>>,
    /// The flags that the function was registered with.
    pub flags: ScriptFlags,
    /// Whether the function has ever accessed keys that FCALL did not list.
    pub reach: SharedKeyUsage,
}

/// A library.
#[derive(Debug)]
pub struct Library {
    /// The name from the library's `#!lua` line.
    pub name: Box<str>,
    /// The library's source code.
    pub text: Box<[u8]>,
    code_at: usize,
    /// The functions that the library registers.
    pub functions: Vec<FunctionInfo>,
    /// Cleared when the library is removed or replaced, so that threads drop their compiled functions.
    is_known: AtomicBool,
}

impl Library {
    /// The text after the first line.
    pub(crate) fn code(&self) -> &[u8] {
        self.text.get(self.code_at..).unwrap_or_default()
    }

    pub(crate) fn is_registered(&self) -> bool {
        self.is_known.load(Ordering::Relaxed)
    }

    /// Parses a library's text, and runs its code to find out which functions it registers.
    ///
    /// # Errors
    /// The text is not a valid library.
    pub fn from_source(engine: &Engine, text: &[u8]) -> Result<Self, CommandError> {
        let (name, code_at) = parse_library_shebang(text)?;
        let registered = engine.load_library(&text[code_at..]).map_err(CommandError::err)?;
        if registered.is_empty() {
            return Err(CommandError::err("No functions registered"));
        }

        let functions = registered.into_iter().map(|function| FunctionInfo {
            name: function.name.into(),
            description: function.description.map(Into::into),
            flags: function.flags,
            reach: SharedKeyUsage::default(),
        });
        Ok(Self {
            name: name.into(),
            text: text.into(),
            code_at,
            functions: functions.collect(),
            is_known: AtomicBool::new(true),
        })
    }
}

/// Reads `#!lua name=…`. Returns the library's name, and the offset of its code.
fn parse_library_shebang(text: &[u8]) -> Result<(String, usize), CommandError> {
    if !text.starts_with(b"#!") {
        return Err(CommandError::err("Missing library metadata"));
    }

    let Some(end) = memchr::memchr(b'\n', text) else { return Err(CommandError::err("Invalid library metadata")) };
    let line = String::from_utf8_lossy(&text[2..end]).replace(['"', '\''], "");
    let mut words = line.split(' ').filter(|word| !word.is_empty());
    let engine = if line.starts_with(' ') { "" } else { words.next().unwrap_or_default() };

    let mut name = None;
    for word in words {
        match word.split_once('=') {
            Some((key, _)) if key.eq_ignore_ascii_case("name") && name.is_some() => {
                return Err(CommandError::err("Invalid metadata value, name argument was given multiple times"));
            }
            Some((key, value)) if key.eq_ignore_ascii_case("name") => name = Some(value.to_owned()),
            _ => return Err(CommandError::err(format_args!("Invalid metadata value given: {word}"))),
        }
    }

    let name = name.ok_or_else(|| CommandError::err("Library name was not given"))?;
    if !is_valid_name(&name) {
        return Err(CommandError::err(format_args!("Library {NAME_RULE}")));
    }
    if !engine.eq_ignore_ascii_case("lua") {
        return Err(CommandError::err(format_args!("Engine '{engine}' not found")));
    }
    Ok((name, end))
}

/// The treatment of existing libraries by FUNCTION RESTORE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestorePolicy {
    /// Existing libraries are kept. A new library with the name of an existing one is an error.
    Append,
    /// New libraries replace existing ones with the same name.
    Replace,
    /// All existing libraries are removed.
    Flush,
}

/// A set of libraries. It is immutable while threads share it.
#[derive(Clone, Debug, Default)]
pub struct LibrarySet {
    by_name: BTreeMap<Box<str>, Arc<Library>>,
    /// For each function, by lowercase name: its library, and its index there.
    functions: KeyedMap<Box<str>, (Arc<Library>, usize)>,
}

impl LibrarySet {
    /// All libraries.
    pub fn libraries(&self) -> impl Iterator<Item = &Arc<Library>> {
        self.by_name.values()
    }

    /// The length of all source code.
    pub fn code_bytes(&self) -> usize {
        self.libraries().map(|library| library.text.len()).sum()
    }

    /// The number of functions in all libraries.
    pub fn functions_len(&self) -> usize {
        self.functions.len()
    }

    fn remove(&mut self, name: &str) -> Option<Arc<Library>> {
        let removed = self.by_name.remove(name)?;
        self.functions.retain(|_, (library, _)| !Arc::ptr_eq(library, &removed));
        Some(removed)
    }

    /// Checks that no other library already defines one of this library's function names.
    fn check_function_name_conflicts(&self, library: &Library) -> Result<(), CommandError> {
        for function in &library.functions {
            let found = self.functions.get(function.name.to_ascii_lowercase().as_str());
            if found.is_some_and(|(other, _)| other.name != library.name) {
                return Err(CommandError::err(format_args!("Function {} already exists", function.name)));
            }
        }
        Ok(())
    }

    /// Adds a library, and returns the one that it replaces. After an error nothing has changed.
    fn insert(&mut self, library: Arc<Library>) -> Result<Option<Arc<Library>>, CommandError> {
        self.check_function_name_conflicts(&library)?;
        let replaced = self.remove(&library.name);
        for (place, function) in library.functions.iter().enumerate() {
            self.functions.insert(function.name.to_ascii_lowercase().into(), (library.clone(), place));
        }
        self.by_name.insert(library.name.clone(), library);
        Ok(replaced)
    }
}

/// The libraries of a node. A failed change has no effect.
#[derive(Debug, Default)]
pub struct Libraries {
    current: Mutex<Arc<LibrarySet>>,
    /// Changes with each change of the libraries. Versions are unique in the process, because a process may run several
    /// nodes. 0: there has never been a library.
    version: AtomicU64,
}

static NEXT_VERSION: AtomicU64 = AtomicU64::new(1);

thread_local! {
    /// The libraries that this thread last used, with their version.
    static CACHED_LIBRARIES: RefCell<(u64, Arc<LibrarySet>)> = RefCell::default();
}

impl Libraries {
    /// All libraries.
    pub fn all(&self) -> Arc<LibrarySet> {
        self.current.lock().clone()
    }

    /// Finds a function by name, ignoring case. Returns its library, and its index in that library. Takes no lock
    /// unless the libraries have changed.
    pub fn find(&self, name: &[u8]) -> Option<(Arc<Library>, usize)> {
        let name = String::from_utf8_lossy(name).to_ascii_lowercase();
        let version = self.version.load(Ordering::Acquire);
        CACHED_LIBRARIES.with_borrow_mut(|(seen, set)| {
            if *seen != version {
                *seen = version;
                *set = self.all();
            }
            set.functions.get(name.as_str()).cloned()
        })
    }

    fn update_atomically<R>(
        &self,
        change: impl FnOnce(&mut LibrarySet) -> Result<R, CommandError>,
    ) -> Result<R, CommandError> {
        let mut current = self.current.lock();
        let mut changed = LibrarySet::clone(&current);
        let result = change(&mut changed)?;

        for library in current.libraries() {
            let stays = changed.by_name.get(&library.name).is_some_and(|other| Arc::ptr_eq(other, library));
            library.is_known.store(stays, Ordering::Relaxed);
        }

        *current = Arc::new(changed);
        self.bump_version();
        Ok(result)
    }

    /// Assigns a new version, so that each thread refreshes its `CACHED_LIBRARIES`. `current` must be locked.
    fn bump_version(&self) {
        self.version.store(NEXT_VERSION.fetch_add(1, Ordering::Relaxed), Ordering::Release);
    }

    /// Adds a library.
    ///
    /// # Errors
    /// A library with the same name exists and `replaces` is not set, or another library has a function of the same
    /// name.
    pub fn add(&self, library: Library, replaces: bool) -> Result<(), CommandError> {
        let mut current = self.current.lock();
        if !replaces && current.by_name.contains_key(&library.name) {
            return Err(CommandError::err(format_args!("Library '{}' already exists", library.name)));
        }
        // Copy on write: the set is cloned only while another reference to it exists. Cloning on every load would take
        // quadratic time.
        if let Some(replaced) = Arc::make_mut(&mut current).insert(Arc::new(library))? {
            replaced.is_known.store(false, Ordering::Relaxed);
        }
        self.bump_version();
        Ok(())
    }

    /// Removes a library. Returns `false` if there is none with that name.
    pub fn delete(&self, name: &[u8]) -> bool {
        let name = String::from_utf8_lossy(name);
        self.update_atomically(|set| set.remove(&name).ok_or(CommandError::Syntax)).is_ok()
    }

    /// Removes all libraries.
    pub fn flush(&self) {
        // This change cannot fail.
        let _ = self.update_atomically(|set| {
            *set = LibrarySet::default();
            Ok(())
        });
    }

    /// Adds all libraries. After an error, none is added.
    ///
    /// # Errors
    /// One of them conflicts with an existing library.
    pub fn restore(&self, libraries: Vec<Library>, policy: RestorePolicy) -> Result<(), CommandError> {
        self.update_atomically(|set| {
            if policy == RestorePolicy::Flush {
                *set = LibrarySet::default();
            }
            for library in &libraries {
                let existed = set.remove(&library.name).is_some();
                if existed && policy == RestorePolicy::Append {
                    return Err(CommandError::err(format_args!("Library {} already exists", library.name)));
                }
            }
            libraries.into_iter().try_for_each(|library| set.insert(Arc::new(library)).map(drop))
        })
    }
}
