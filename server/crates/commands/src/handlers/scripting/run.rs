//! One run of a script or function: checks which commands it may call and on which keys, and writes its reply.
//!
//! A run locks the shards of its declared keys. In a cluster, a script may only use keys of their slot. On a single
//! node it may use any key, and more shards may be needed:
//!
//! - A script locks all shards from the start until it has run to its end once. It also does so if it has ever used
//!   undeclared keys.
//! - If a script uses an undeclared key for the first time and has not written anything yet, it starts again with all
//!   shards locked.
//! - If it has already written, it waits for the missing shard. Commands that hold several shards wait only briefly for
//!   another one (`store/keyspace/locks.rs`). So a deadlock needs two such scripts. It ends after `UNDECLARED_SHARD_WAIT`, when
//!   one of them fails.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use mlua::{Function, Value};
use rondache_acl::user::User;
use rondache_memory::{Memory, budget::SMALL_BUFFER_BYTES_MAX};
use rondache_node::Node;
use rondache_peers::{applications::Call, catalog, obstacles::ObstacleCause, routing::guard::HARMLESS_SCRIPT_MS_MAX};
use rondache_protocol::{
    command::{CommandSpec, Flags, Group},
    resp::writer::{ReplyLimit, ReplyWriter, RespVersion},
};
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
    keys::{HashedKey, HashedKeys, for_each_slot, subcommand_or_own_spec, uses_all_slots},
    table::LastCommand,
};
use rondache_script::{
    busy::{Kind, OverdueScript},
    convert::{ResultWriteError, ResultWriter},
    engine::{Engine, ScriptOutcome, lua_error_text, with_engine},
    flags::{ScriptFlags, parse_shebang},
    functions::{Library, RestorePolicy},
    host::{Host, ScriptControl, with_host_installed},
    texts::{Digest, KeyUsage, Script, ScriptCache, SharedKeyUsage, parse_digest},
};
use rondache_store::{
    SHARDS,
    keyspace::{Busy, ShardsToLock},
    util::number,
};
use smallvec::SmallVec;

use crate::handlers::{
    ctx::{Command, Ctx},
    registry,
};

/// How long a script that has already written waits for the shard of an undeclared key. A script that has not written
/// need not wait like this: it can start again with all shards locked.
const UNDECLARED_SHARD_WAIT: Duration = Duration::from_secs(1);

/// The time limit for running a library's code while it is loaded.
const LIBRARY_LOAD_TIMEOUT: Duration = Duration::from_millis(500);

const NO_SCRIPT: CommandError = CommandError::coded("NOSCRIPT No matching script. Please use EVAL.");

/// The variant of the EVAL command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EvalVariant {
    /// Whether the command names the script by its digest (EVALSHA).
    pub(crate) is_by_digest: bool,
    /// Whether the script may only read (the `_RO` variants).
    pub(crate) reads_only: bool,
}

/// Why a run ends early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StopReason {
    /// SCRIPT KILL or FUNCTION KILL has ended the script.
    Killed,
    /// The node shuts down.
    Shutdown,
    /// The script has used an undeclared key, and must start again with all shards locked.
    RestartWithAllShards,
    /// Another script has held a needed shard for too long.
    Busy,
}

struct ScriptRun<'r, 'c, 's> {
    ctx: &'r mut Ctx<'c, 's>,
    args: &'r Args<'r>,
    kind: Kind,
    name: &'r dyn Fn() -> String,
    resp: RespVersion,
    reads_only: bool,
    allows_oom: bool,
    /// The caller's ACL user. `None` if the user is unrestricted.
    user: Option<Arc<User>>,
    is_clustered: bool,
    /// In a cluster: the slot whose keys the script may use.
    slot: Option<u16>,
    /// The shards of the declared keys, sorted.
    declared: SmallVec<[usize; 8]>,
    /// Whether the script has called a command.
    has_called: bool,
    has_written: bool,
    /// Whether the script has written to a key that `keep` exempts from eviction, such as a job queue. Its later writes
    /// skip the memory limit for such keys, because failing halfway could lose a popped job.
    has_written_kept: bool,
    /// Whether the script has used keys that were not declared.
    used_undeclared_keys: bool,
    /// The caller's database.
    db: usize,
    /// Why this script cannot run in a cluster, if so. Also set on a single node, to warn the operator.
    obstacle: Option<ObstacleCause>,
    stop: Option<StopReason>,
    began: Instant,
    overdue: Option<Arc<OverdueScript>>,
    /// When the script last paused to let its thread serve other clients, as the time since `began`.
    served_at: Duration,
    /// The reply to the script's first TIME call. Later calls get the same reply: time stands still in a script.
    time: Option<Vec<u8>>,
}

/// `EVAL script numkeys [key …] [arg …]`, and its variants.
pub(crate) fn eval(ctx: &mut Ctx<'_, '_>, args: &Args<'_>, call: EvalVariant) -> CommandResult {
    show_to_monitors(ctx, args);
    let numkeys = parse_numkeys(args, CommandError::NotInteger)?;

    let scripts = &ctx.node.scripts;
    with_engine(scripts, Kind::Script, |engine| {
        let script = match call.is_by_digest {
            true => find_script_by_digest(engine, &scripts.texts, args.get(1))?,
            false => get_or_compile(ctx, engine, args.get(1))?,
        };

        scripts.texts.note_use(&script);
        if call.is_by_digest && scripts.texts.should_share_after_evalsha(&script) {
            ctx.node
                .cluster
                .catalog
                .record_code_change((catalog::Kind::Script, script.hex_digest()), Some(&script.text));
        }

        let function = engine.get_or_compile(&script).map_err(CommandError::err)?;
        let name = || script.hex_digest();
        let callee = CalledScript {
            kind: Kind::Script,
            name: &name,
            flags: script.flags,
            reads_only: call.reads_only,
            reach: &script.reach,
        };
        run_script(ctx, args, numkeys, &callee, engine, &function)
    })?
}

/// `FCALL function numkeys [key …] [arg …]`, `FCALL_RO …`
pub(crate) fn call_function(ctx: &mut Ctx<'_, '_>, args: &Args<'_>, reads_only: bool) -> CommandResult {
    show_to_monitors(ctx, args);
    let Some((library, place)) = ctx.node.scripts.libraries.find(args.get(1)) else {
        return Err(CommandError::err("Function not found"));
    };
    let numkeys = parse_numkeys(args, CommandError::coded("ERR Bad number of keys provided"))?;
    let info = &library.functions[place];

    with_engine(&ctx.node.scripts, Kind::Function, |engine| {
        let key = info.name.to_ascii_lowercase();
        let function = engine.get_or_load_function(&library, &key).map_err(CommandError::err)?;
        let name = || info.name.to_string();
        let callee =
            CalledScript { kind: Kind::Function, name: &name, flags: info.flags, reads_only, reach: &info.reach };
        run_script(ctx, args, numkeys, &callee, engine, &function)
    })?
}

fn show_to_monitors(ctx: &Ctx<'_, '_>, args: &Args<'_>) {
    // MONITOR clients must see the EVAL or FCALL itself before the commands that the script calls.
    if ctx.node.hub.has_monitors() {
        ctx.node.monitor_script_command(ctx.session, ctx.spec, args);
    }
}

fn parse_numkeys(args: &Args<'_>, refusal: CommandError) -> Result<usize, CommandError> {
    let numkeys = number::parse_i64(args.get(2)).ok_or(refusal)?;
    let numkeys = usize::try_from(numkeys).map_err(|_| CommandError::err("Number of keys can't be negative"))?;
    if numkeys > args.len() - 3 {
        return Err(CommandError::err("Number of keys can't be greater than number of args"));
    }
    Ok(numkeys)
}

fn find_script_by_digest(engine: &Engine, texts: &ScriptCache, digest: &[u8]) -> Result<Arc<Script>, CommandError> {
    let digest = parse_digest(digest).ok_or(NO_SCRIPT)?;
    engine.find_compiled_script(&digest, texts).or_else(|| texts.find(&digest)).ok_or(NO_SCRIPT)
}

/// Returns the cached script for an EVAL, or compiles it. Before compiling, evicts earlier EVAL scripts down to half of
/// the memory limit for scripts and functions.
fn get_or_compile(ctx: &Ctx<'_, '_>, engine: &Engine, text: &[u8]) -> Result<Arc<Script>, CommandError> {
    let texts = &ctx.node.scripts.texts;
    let digest = ScriptCache::digest_of(text);
    if let Some(script) = engine.find_compiled_script(&digest, texts).or_else(|| texts.find(&digest)) {
        return Ok(script);
    }
    texts.shrink_eval_scripts_to(super::code_bytes_max(ctx) / 2);
    compile_and_add(engine, texts, text, false)
}

fn compile_and_add(
    engine: &Engine,
    texts: &ScriptCache,
    text: &[u8],
    is_loaded: bool,
) -> Result<Arc<Script>, CommandError> {
    let (flags, code_at) = parse_shebang(text)?;
    engine
        .compile(&text[code_at..], "@user_script")
        .map_err(|problem| CommandError::err(format_args!("Error compiling script (new function): {problem}")))?;
    Ok(texts.add(ScriptCache::digest_of(text), text, flags, code_at, is_loaded))
}

/// Adds a script for EVALSHA, and returns its digest.
///
/// # Errors
/// The script does not compile.
pub(crate) fn load_script(node: &Node, text: &[u8]) -> Result<Digest, CommandError> {
    let scripts = &node.scripts;
    with_engine(scripts, Kind::Script, |engine| compile_and_add(engine, &scripts.texts, text, true))?
        .map(|script| script.digest)
}

/// Adds libraries of functions, and returns their names. If one of them fails, none is added.
///
/// # Errors
/// A library cannot be loaded, or conflicts with another one.
pub fn load_libraries(
    node: &Node,
    texts: &[&[u8]],
    policy: Option<RestorePolicy>,
    replaces: bool,
) -> Result<Vec<String>, CommandError> {
    let mut host = LibraryLoadHost { began: Instant::now(), is_late: false };
    let libraries = with_engine(&node.scripts, Kind::Function, |engine| {
        let read = || texts.iter().map(|text| Library::from_source(engine, text)).collect::<Result<Vec<_>, _>>();
        let libraries = with_host_installed(&mut host, read);
        // Free the compiled code that loading the libraries has left in the interpreter.
        let _ = engine.lua.gc_collect();
        if host.is_late {
            return Err(CommandError::err("Error registering functions: ERR FUNCTION LOAD timeout"));
        }
        libraries
    })??;

    let names = libraries.iter().map(|library| library.name.to_string()).collect();
    let known = &node.scripts.libraries;
    match policy {
        Some(policy) => known.restore(libraries, policy)?,
        None => libraries.into_iter().try_for_each(|library| known.add(library, replaces))?,
    }
    Ok(names)
}

/// Limits the time for loading a library.
struct LibraryLoadHost {
    began: Instant,
    is_late: bool,
}

impl Host for LibraryLoadHost {
    fn call(&mut self, _: &Args<'_>, reply: &mut Vec<u8>, _: usize) {
        reply.extend_from_slice(b"-ERR commands can be called by running functions only\r\n");
    }

    fn set_resp(&mut self, _: RespVersion) {}

    fn check_interrupt(&mut self) -> ScriptControl {
        self.is_late |= self.began.elapsed() > LIBRARY_LOAD_TIMEOUT;
        if self.is_late { ScriptControl::Stop } else { ScriptControl::GoOn }
    }

    fn may_call(&mut self, _: &Args<'_>) -> Option<bool> {
        None
    }
}

/// The script or function that a command runs, with its permissions.
struct CalledScript<'p> {
    kind: Kind,
    name: &'p dyn Fn() -> String,
    flags: ScriptFlags,
    /// Whether the calling command permits only reads.
    reads_only: bool,
    reach: &'p SharedKeyUsage,
}

impl CalledScript<'_> {
    fn note_cluster_obstacle(&self, ctx: &mut Ctx<'_, '_>, args: &Args<'_>, cause: ObstacleCause) {
        let kind = if self.kind == Kind::Script { "script" } else { "function" };
        ctx.node.record_cluster_incompatibility(
            ctx.session,
            ctx.session.db,
            &format!("{kind} {}", (self.name)()),
            cause,
            Some(&Call::of_script(args)),
        );
    }

    /// Checks the flags in the script's `#!lua` line. Without that line, each command is checked when it is called.
    fn check_flags(&self, ctx: &Ctx<'_, '_>) -> CommandResult {
        if self.flags.contains(ScriptFlags::NO_SHEBANG) {
            return Ok(());
        }
        if self.flags.contains(ScriptFlags::NO_CLUSTER) && !ctx.node.cluster.routing.is_alone() {
            return Err(CommandError::err("Can not run script on cluster, 'no-cluster' flag is set."));
        }

        let writes = !self.flags.contains(ScriptFlags::NO_WRITES);
        if writes && self.reads_only {
            return Err(CommandError::err("Can not execute a script with write flag using *_ro command."));
        }
        if writes && !self.flags.contains(ScriptFlags::ALLOW_OOM) && ctx.node.memory.is_exhausted() {
            return Err(CommandError::coded(
                "OOM allow-oom flag is not set on the script, can not run it when used memory > 'maxmemory'",
            ));
        }
        Ok(())
    }
}

/// Runs a script, and writes its reply.
fn run_script(
    ctx: &mut Ctx<'_, '_>,
    args: &Args<'_>,
    numkeys: usize,
    callee: &CalledScript<'_>,
    engine: &Engine,
    function: &Function,
) -> CommandResult {
    if callee.flags.contains(ScriptFlags::NO_CLUSTER) {
        callee.note_cluster_obstacle(ctx, args, ObstacleCause::NeedsOneNode);
    }
    callee.check_flags(ctx)?;

    let database = ctx.ks.database();
    let keys = || (3..3 + numkeys).map(|index| database.slot_of(args.get(index))).chain(database.whole_slot());
    let mut declared: SmallVec<[_; 8]> = keys().map(|slot| usize::from(slot) % SHARDS).collect();
    declared.sort_unstable();

    // A transaction that began before the last other member left has locked only the declared keys.
    let is_clustered =
        !ctx.node.cluster.routing.is_alone() || ctx.waiting.is_in_transaction_or_script() && !ctx.ks.holds_all();
    if !is_clustered && callee.reach.get() != KeyUsage::Declared {
        // Only a script's first run is examined, so that later runs pay nothing.
        if callee.reach.get() == KeyUsage::Unknown {
            ctx.node.record_application_at_risk(ctx.session, &Call::of_script(args));
        }
        lock_all_shards(ctx)?;
    }

    let db = ctx.session.db;
    let reply_from = ctx.reply.len();
    let mut run = ScriptRun {
        args,
        kind: callee.kind,
        name: callee.name,
        resp: RespVersion::V2,
        reads_only: callee.reads_only || callee.flags.contains(ScriptFlags::NO_WRITES),
        allows_oom: callee.flags.contains(ScriptFlags::ALLOW_OOM),
        user: ctx.session.login.user.as_ref().filter(|user| !user.is_unrestricted()).cloned(),
        is_clustered,
        slot: keys().next(),
        declared,
        has_called: false,
        has_written: false,
        has_written_kept: false,
        used_undeclared_keys: false,
        db,
        obstacle: (numkeys > 1 && keys().min() != keys().max()).then_some(ObstacleCause::SeveralSlots),
        stop: None,
        began: Instant::now(),
        overdue: None,
        served_at: Duration::ZERO,
        time: None,
        ctx,
    };

    let was_transaction = run.ctx.ks.begin_effect_group();
    let work = || engine.run(callee.kind, function, args, numkeys);
    let mut outcome = with_host_installed(&mut run, work);
    if run.stop == Some(StopReason::RestartWithAllShards) {
        run.stop = lock_all_shards(run.ctx).is_err().then_some(StopReason::Busy);
        run.has_called = false;
        run.resp = RespVersion::V2;
        restore_selected_db(run.ctx, db);
        if run.stop.is_none() {
            outcome = with_host_installed(&mut run, work);
        }
    }

    restore_selected_db(run.ctx, db);
    let failure = run.write_outcome(engine, outcome);
    run.ctx.ks.end_effect_group(was_transaction);
    run.finish(callee.reach);

    if let Some(cause) = run.obstacle {
        callee.note_cluster_obstacle(ctx, args, cause);
    }
    if let Some((text, is_counted)) = failure {
        ctx.reply.buf().truncate(reply_from);
        ctx.reply.error(&text);
        let error = CommandError::Other(String::from_utf8_lossy(&text).into_owned().into());
        let index = registry::by_name(args.get(0)).map_or(0, |(index, _)| index);
        ctx.stats.count_failed_script(index, (!is_counted).then_some(&error));
    }
    Ok(())
}

/// Locks all shards. After an error no shard is locked.
///
/// # Errors
/// Another script has held a shard for too long.
fn lock_all_shards(ctx: &mut Ctx<'_, '_>) -> CommandResult {
    ctx.ks.lock(ShardsToLock::All).map_err(|Busy| ctx.node.scripts.busy.shard_busy_error())
}

/// Restores the client's database. The script may have called SELECT.
fn restore_selected_db(ctx: &mut Ctx<'_, '_>, db: usize) {
    if ctx.session.db != db {
        ctx.session.db = db;
        ctx.session.client.facts().db = db;
    }
    ctx.ks.select_db(db);
}

/// The error for a `redis.call` that is rejected before its command runs.
fn refused_call_error(text: &'static str) -> CommandError {
    CommandError::coded(text)
}

impl ScriptRun<'_, '_, '_> {
    /// Writes the script's result. If the script failed, instead returns the error's text, and whether the error
    /// statistics already include it.
    fn write_outcome(&mut self, engine: &Engine, outcome: ScriptOutcome) -> Option<(Vec<u8>, bool)> {
        if let Some(stop) = self.stop {
            return Some((self.stop_error_text(stop), false));
        }

        match outcome {
            ScriptOutcome::Returned(Value::Table(table)) if let Some(error) = engine.names.read_error_table(&table) => {
                Some(error)
            }
            ScriptOutcome::Returned(value) => self.write_return_value(engine, &value),
            ScriptOutcome::Raised(Value::Table(table)) => {
                let (mut text, is_counted) =
                    engine.names.read_error_table(&table).unwrap_or((b"ERR unknown error".into(), false));
                let source = table.raw_get::<Option<String>>("source").ok().flatten();
                let line = table.raw_get::<Option<i64>>("line").ok().flatten();
                if let (Some(source), Some(line)) = (source, line) {
                    let name = (self.name)();
                    text.extend_from_slice(format!(" script: {name}, on {source}:{line}.").as_bytes());
                }
                Some((text, is_counted))
            }
            ScriptOutcome::Raised(error) => Some((format!("ERR {}", lua_error_text(&error)).into_bytes(), false)),
            ScriptOutcome::Failed(error) => Some((format!("ERR Error running script: {error}").into_bytes(), false)),
        }
    }

    fn write_return_value(&mut self, engine: &Engine, value: &Value) -> Option<(Vec<u8>, bool)> {
        let node = self.ctx.node;
        let reads = self.resp;
        let mut out = std::mem::take(self.ctx.reply.buf());
        let mut reply = node.memory.reply_writer(&mut out, self.ctx.reply.version(), false);
        let mut goes_on = || self.check_interrupt() == ScriptControl::GoOn;
        let mut writer =
            ResultWriter { names: &engine.names, reply: &mut reply, reads, goes_on: &mut goes_on, written: 0 };
        let written = writer.write(value, 0);
        let written = if reply.is_truncated() { Err(ResultWriteError::TooLarge) } else { written };
        *self.ctx.reply.buf() = out;

        let text = match (written, self.stop) {
            (Ok(()), _) => return None,
            (_, Some(stop)) => return Some((self.stop_error_text(stop), false)),
            (Err(ResultWriteError::TooLarge), None) => CommandError::ReplyTooLarge.to_string(),
            (Err(ResultWriteError::Stopped), None) => "ERR the script was ended".to_owned(),
            (Err(ResultWriteError::Lua(error)), None) => format!("ERR {error}"),
        };
        Some((text.into_bytes(), false))
    }

    fn stop_error_text(&self, stop: StopReason) -> Vec<u8> {
        let text = match stop {
            StopReason::Killed => self.kind.killed_message(),
            StopReason::Shutdown => "ERR the script was ended: the node shuts down",
            StopReason::Busy => return self.ctx.node.scripts.busy.shard_busy_error().to_string().into_bytes(),
            StopReason::RestartWithAllShards => "ERR the script used other keys each time that it ran",
        };
        format!("{text} script: {}", (self.name)()).into_bytes()
    }

    /// Records whether the script used undeclared keys, which decides what its next run locks. Also ends its `BUSY`
    /// state.
    fn finish(&mut self, reach: &SharedKeyUsage) {
        if self.used_undeclared_keys {
            reach.record(KeyUsage::Beyond);
        } else if self.stop.is_none() && !self.is_clustered && reach.get() == KeyUsage::Unknown {
            reach.record(KeyUsage::Declared);
        }
        if let Some(overdue) = self.overdue.take() {
            let node = self.ctx.node;
            node.scripts.busy.unregister(&overdue);
            node.store.set_script_overdue(node.scripts.busy.is_busy());

            if self.began.elapsed() > Duration::from_millis(HARMLESS_SCRIPT_MS_MAX) && !node.cluster.routing.is_alone()
            {
                self.ctx.session.mark_input_as_late();
            }
        }
    }

    /// Checks a command that the script calls, and locks its keys. An error comes with the command's index in the
    /// statistics, or with `None` if the command is unknown.
    fn check_and_lock_command(
        &mut self,
        args: &Args<'_>,
    ) -> Result<(&'static Command, HashedKeys<'static>), (Option<u16>, CommandError)> {
        let index = self.ctx.settings.command_index(args.get(0));
        let Some((index, command)) = index.and_then(|index| Some((index, registry::by_index(index)?))) else {
            return Err((None, refused_call_error("ERR Unknown command called from script")));
        };

        let spec = command.spec;
        let named = subcommand_or_own_spec(spec, args);
        let counted = rondache_request::table::counter_index_of(index, spec, args);
        let refused = |text| Err((Some(counted), refused_call_error(text)));
        if !spec.subcommands.is_empty() && args.len() > 1 && spec.subcommand(args.get(1)).is_none() {
            return Err((Some(counted), crate::handlers::unknown_subcommand_error(spec, args)));
        }
        if !spec.accepts_arg_count(args.len()) || !named.accepts_arg_count(args.len()) {
            return refused("ERR Wrong number of args calling command from script");
        }

        let flags = spec.flags | named.flags;
        if flags.contains(Flags::NOSCRIPT) && !self.ctx.node.scripts.allows_all_commands() {
            return refused("ERR This Redis command is not allowed from script");
        }
        if let Some(user) = &self.user {
            self.check_access(user, command, args).map_err(|error| (Some(counted), error))?;
        }

        let writes = flags.intersects(Flags::WRITE | Flags::MAY_REPLICATE);
        if self.reads_only && writes {
            return refused("ERR Write commands are not allowed from read-only scripts.");
        }

        let is_full = || {
            self.ctx.node.memory.is_exhausted()
                || self.ctx.node.memory.has_replica_out_of_memory()
                    && self.slot.is_some_and(|slot| self.ctx.ks.has_replica_out_of_memory(slot))
        };
        if flags.contains(Flags::DENYOOM) && !self.allows_oom && !self.has_written && is_full() {
            return Err((Some(counted), CommandError::OutOfMemory));
        }
        self.ctx.node.check_transaction_memory(self.ctx.ks, flags).map_err(|error| (Some(counted), error))?;

        let hashed = self.lock_command_keys(spec, named, args).map_err(|error| (Some(counted), error))?;
        let settings = self.ctx.settings;
        let db = self.ctx.session.db;
        if writes && !settings.keep.is_empty() {
            match self.ctx.node.memory.check_kept_keys_limit(settings, db, spec, args) {
                Ok(()) => self.has_written_kept |= args.from(1).take(2).any(|key| settings.keep.has(db, key)),
                Err(_) if self.allows_oom || self.has_written_kept => {}
                // This write does not free the later ones from the limit: a script that adds a job begins with INCR.
                Err(_) if !self.ctx.ks.in_database(db, |ks| crate::handlers::growth::may_grow(ks, spec, args)) => {}
                Err(error) => return Err((Some(counted), error)),
            }
        }

        if named.flags.contains(Flags::AUDITED) {
            crate::handlers::acl::write_to_audit_log(self.ctx.node, self.ctx.session, index, args);
        }

        self.has_called = true;
        if writes && !self.has_written {
            self.has_written = true;
            if let Some(overdue) = &self.overdue {
                overdue.has_written.store(true, Relaxed);
            }
        }
        Ok((command, hashed))
    }

    /// Checks whether the script's caller may run a command.
    fn check_access(&self, user: &User, command: &'static Command, args: &Args<'_>) -> CommandResult {
        let client = &self.ctx.session.client;
        let call = rondache_acl::call::Call::new(command.index, args, self.ctx.session.db);
        user.check(&call).map_err(|denial| {
            let running = LastCommand::of(registry::by_name(self.args.get(0)).map_or(0, |(index, _)| index), self.args);
            self.ctx.node.note_denial(client, user, &call, denial, rondache_acl::log::Context::Lua, running);
            CommandError::err(format_args!("ACL failure in script: {}", denial.reason(user.name(), &call)))
        })
    }

    /// Makes sure that the shards of a command's keys are locked.
    fn lock_command_keys(
        &mut self,
        spec: &'static CommandSpec,
        named: &'static CommandSpec,
        args: &Args<'_>,
    ) -> Result<HashedKeys<'static>, CommandError> {
        let db = self.ctx.node.store.database(self.ctx.session.db);
        if uses_all_slots(db, spec, args) {
            return self.ensure_all_locked(named).map(|()| HashedKeys::default());
        }
        if named.group == Group::PubSub {
            return Ok(HashedKeys::default());
        }

        if named.single_key {
            let index = named.first_key as usize;
            let key = self.ctx.node.store.key(self.ctx.session.db, args.get(index));
            self.ensure_slot_locked(key.slot)?;
            return Ok(HashedKeys { first: Some(HashedKey { index, hash: key.hash, slot: key.slot }), all: &[] });
        }

        let mut outcome = Ok(());
        for_each_slot(db, spec, args, |slot| {
            if outcome.is_ok() {
                outcome = self.ensure_slot_locked(slot);
            }
        });
        outcome.map(|()| HashedKeys::default())
    }

    fn ensure_slot_locked(&mut self, slot: u16) -> CommandResult {
        let shard = usize::from(slot) % SHARDS;
        if self.slot != Some(slot) && self.ctx.session.db != self.db {
            self.obstacle = Some(ObstacleCause::NeedsOneNode);
        } else if self.slot != Some(slot) {
            self.obstacle.get_or_insert(ObstacleCause::UnnamedKeys);
        }

        if self.is_clustered {
            let refusal = match self.slot {
                Some(held) if held == slot => return Ok(()),
                Some(_) => refused_call_error(CROSS_SLOT_ERROR),
                None => refused_call_error(NO_DECLARED_KEYS_ERROR),
            };
            return Err(self.ctx.node.explain_refusal(refusal, &Call::of_script(self.args)));
        }

        if self.declared.binary_search(&shard).is_ok() {
            return Ok(());
        }

        self.used_undeclared_keys = true;
        if self.ctx.ks.holds(shard) {
            return Ok(());
        }
        self.lock_more_shards(shard..shard + 1)
    }

    /// Locks all shards, for commands that access keys which are not among their arguments.
    fn ensure_all_locked(&mut self, spec: &'static CommandSpec) -> CommandResult {
        self.obstacle = self.obstacle.max(Some(if spec.may_use_unnamed_keys() {
            ObstacleCause::AllKeys
        } else {
            ObstacleCause::NeedsOneNode
        }));
        if self.is_clustered {
            return Err(CommandError::err(format_args!(
                "{} is not allowed in a script in a cluster: it concerns every node{}",
                spec.name.to_ascii_uppercase(),
                if spec.may_use_unnamed_keys() { ". Use a whole database (by default 8 to 15)" } else { "" }
            )));
        }
        self.used_undeclared_keys = true;
        if self.ctx.ks.holds_all() { Ok(()) } else { self.lock_more_shards(0..SHARDS) }
    }

    /// Locks shards in addition to those that the run started with.
    #[cold]
    fn lock_more_shards(&mut self, mut shards: std::ops::Range<usize>) -> CommandResult {
        if !self.has_called {
            return lock_all_shards(self.ctx).inspect_err(|_| self.stop = Some(StopReason::Busy));
        }
        if !self.has_written {
            self.stop = Some(StopReason::RestartWithAllShards);
            return Err(refused_call_error("ERR the script begins again"));
        }

        let deadline = Instant::now() + UNDECLARED_SHARD_WAIT;
        match shards.all(|shard| self.ctx.ks.try_hold_extra_shard(shard, deadline)) {
            true => Ok(()),
            false => Err(refused_call_error(
                "BUSY another script uses an undeclared key of this one; declare all keys, or try again",
            )),
        }
    }
}

impl ScriptRun<'_, '_, '_> {
    /// Whether shutdown may abort the script now. A script that has written gets until the shutdown timeout, because a
    /// snapshot must not contain only some of its writes.
    fn may_abort_for_shutdown(&self) -> bool {
        let saves = &mut self.ctx.node.snapshots.state().saves_at_end;
        if !self.has_written || *saves == Some(false) {
            return true;
        }
        let is_overdue = self.began.elapsed().as_secs() >= self.ctx.settings.shutdown_timeout_s;
        if is_overdue {
            tracing::warn!("a script that has written is ended, so this node saves no snapshot");
            *saves = Some(false);
        }
        is_overdue
    }
}

/// How often a script that runs for too long lets the other clients of its thread be served.
const SERVE_OTHER_CLIENTS_INTERVAL: Duration = Duration::from_millis(10);

const CROSS_SLOT_ERROR: &str = "CROSSSLOT A script in a cluster can only use keys of the slot that its declared keys are in. Give them a common \
                          hash tag, such as {user:1}, or use a whole database (by default 8 to 15)";

const NO_DECLARED_KEYS_ERROR: &str = "ERR A script in a cluster can only use keys of the slot that its declared keys are in, and it declares none. Declare \
                          them, or use a whole database (by default 8 to 15)";

/// Limits the reply of a `redis.call` to what the interpreter and the container have room for.
#[derive(Debug)]
struct CallReplyLimit<'m> {
    memory: &'m Memory,
    len_max: usize,
}

impl ReplyLimit for CallReplyLimit<'_> {
    fn len_max(&self) -> usize {
        self.len_max
    }

    fn has_memory_for(&self, len: usize) -> bool {
        self.memory.has_memory_for(len)
    }
}

impl Host for ScriptRun<'_, '_, '_> {
    fn call(&mut self, args: &Args<'_>, reply: &mut Vec<u8>, len_max: usize) {
        let outcome = match self.stop {
            Some(_) => Err(refused_call_error("ERR the script was ended")),
            None => match self.check_and_lock_command(args) {
                Ok((command, hashed)) => self.run_command(command, args, hashed, reply, len_max),
                Err((index, error)) => {
                    if self.stop.is_none() {
                        self.ctx.stats.count_rejection(index, &error);
                    }
                    Err(error)
                }
            },
        };

        if let Err(error) = outcome {
            reply.clear();
            ReplyWriter::new(reply, RespVersion::V2).error(error.to_string());
        }
    }

    fn set_resp(&mut self, version: RespVersion) {
        self.resp = version;
    }

    fn check_interrupt(&mut self) -> ScriptControl {
        if self.stop.is_some() {
            return ScriptControl::Stop;
        }
        if self.ctx.node.shutdown.is_cancelled() && self.may_abort_for_shutdown() {
            self.stop = Some(StopReason::Shutdown);
            return ScriptControl::Stop;
        }

        let node = self.ctx.node;
        let ran = self.began.elapsed();
        let mut threshold_ms = self.ctx.settings.busy_reply_ms;
        let request_deadline_ms = self.ctx.settings.cluster.request_deadline_ms;
        if threshold_ms == 0 {
            return ScriptControl::GoOn;
        }
        if threshold_ms <= request_deadline_ms && node.cluster.routing.is_clustered() {
            // Report the script as busy before remote requests time out, so that other nodes can reply `BUSY`.
            threshold_ms = threshold_ms.min(request_deadline_ms - request_deadline_ms / 10);
        }

        let is_overdue = ran >= Duration::from_millis(threshold_ms);
        if is_overdue && self.register_as_overdue().is_killed.load(Relaxed) {
            self.stop = Some(StopReason::Killed);
            return ScriptControl::Stop;
        }

        if ran > self.served_at + SERVE_OTHER_CLIENTS_INTERVAL {
            if !(is_overdue && self.has_written) {
                node.progress.note_killable_script();
            }
            node.store.run_busy_script_hook();
            self.served_at = self.began.elapsed();
        }
        ScriptControl::GoOn
    }

    fn may_call(&mut self, args: &Args<'_>) -> Option<bool> {
        let (_, command) = registry::by_name(args.get(0))?;
        let call = rondache_acl::call::Call::new(command.index, args, self.ctx.session.db);
        let exists =
            command.spec.subcommands.is_empty() || args.len() == 1 || command.spec.subcommand(args.get(1)).is_some();
        exists.then(|| self.user.as_ref().is_none_or(|user| user.check(&call).is_ok()))
    }
}

impl ScriptRun<'_, '_, '_> {
    fn run_command(
        &mut self,
        command: &Command,
        args: &Args<'_>,
        hashed: HashedKeys<'_>,
        reply: &mut Vec<u8>,
        len_max: usize,
    ) -> CommandResult {
        let is_time = command.index == const { rondache_protocol::command::index_of("time") };
        if is_time && let Some(time) = &self.time {
            reply.extend_from_slice(time);
            return Ok(());
        }

        let limit = CallReplyLimit { memory: &self.ctx.node.memory, len_max };
        let may_remove = command.may_return_removed_data();
        let allowed = if may_remove { len_max } else { len_max.min(SMALL_BUFFER_BYTES_MAX) };
        self.ctx.run_from_script(
            command,
            args,
            hashed,
            ReplyWriter::new(reply, self.resp).with_len_limit(allowed, Some(&limit)),
        )?;
        if is_time {
            self.time = Some(reply.clone());
        }
        Ok(())
    }

    /// Registers the script, once, as running longer than `busy-reply-threshold`, so that SCRIPT KILL can find it.
    fn register_as_overdue(&mut self) -> &OverdueScript {
        let node = self.ctx.node;
        let ks = &self.ctx.ks;
        self.overdue.get_or_insert_with(|| {
            let overdue = Arc::new(OverdueScript {
                kind: self.kind,
                name: (self.name)(),
                command: self.args.to_owned_args(),
                began: self.began,
                holds_all: ks.holds_all(),
                has_written: self.has_written.into(),
                is_killed: false.into(),
            });

            tracing::warn!(
                script = overdue.name,
                "a script runs for longer than busy-reply-threshold; SCRIPT KILL or FUNCTION KILL ends it"
            );
            node.scripts.busy.register(overdue.clone());
            node.store.set_script_overdue(true);
            overdue
        })
    }
}
