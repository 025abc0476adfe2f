//! Commands for scripts and functions: <https://valkey.io/commands/?group=scripting>. [`rondache_script`] runs them.

pub mod run;
pub mod sharing;
#[cfg(test)]
mod tests;

use rondache_node::Node;
use rondache_peers::catalog::Kind::{Library, Script};
use rondache_protocol::command::{CommandSpec, Flags};
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
};
use rondache_script::{
    Kind, RestorePolicy, ScriptCache, engine,
    flags::{ScriptFlags, parse_shebang},
    hex, parse_digest,
};
use rondache_store::{
    rdb::{RestoreError, libraries},
    util::glob,
};

use self::run::{EvalVariant, call_function, eval, load_libraries, load_script};
use super::{
    ctx::{Ctx, HandlerList},
    help, resolve_subcommand,
};

/// The handlers of this command family, by command name.
pub(super) const HANDLERS: HandlerList = &[
    ("eval", |ctx, args| eval(ctx, args, EvalVariant { is_by_digest: false, reads_only: false })),
    ("eval_ro", |ctx, args| eval(ctx, args, EvalVariant { is_by_digest: false, reads_only: true })),
    ("evalsha", |ctx, args| eval(ctx, args, EvalVariant { is_by_digest: true, reads_only: false })),
    ("evalsha_ro", |ctx, args| eval(ctx, args, EvalVariant { is_by_digest: true, reads_only: true })),
    ("fcall", |ctx, args| call_function(ctx, args, false)),
    ("fcall_ro", |ctx, args| call_function(ctx, args, true)),
    ("function", function),
    ("script", script),
];

/// Whether a command runs a script or a function with the flag `no-writes`.
pub(crate) fn declares_no_writes(node: &Node, spec: &CommandSpec, args: &Args<'_>) -> bool {
    let flags = match spec.name {
        "eval" => parse_shebang(args.get(1)).ok().map(|(flags, _)| flags),
        "evalsha" => node.scripts.flags_of_script(args.get(1)),
        "fcall" => node.scripts.flags_of_function(args.get(1)),
        _ => None,
    };
    flags.is_some_and(|flags| flags.contains(ScriptFlags::NO_WRITES))
}

/// Validates the ASYNC or SYNC option of SCRIPT FLUSH and FUNCTION FLUSH. Both behave alike: there is little to free.
fn check_flush_option(args: &Args<'_>, refusal: CommandError) -> CommandResult {
    match args.len() {
        2 => Ok(()),
        3 if args.is(2, "sync") || args.is(2, "async") => Ok(()),
        _ => Err(refusal),
    }
}

/// `SCRIPT LOAD | EXISTS | FLUSH | KILL | SHOW | DEBUG | HELP`
fn script(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let scripts = &ctx.node.scripts;
    match resolve_subcommand(ctx.spec, args)?.name {
        "load" => {
            if scripts.texts.find(&ScriptCache::digest_of(args.get(2))).is_none_or(|script| !script.is_loaded()) {
                check_code_memory_limit(ctx)?;
            }
            let digest = load_script(ctx.node, args.get(2))?;
            ctx.node.cluster.catalog.record_code_change((Script, hex(&digest)), Some(args.get(2)));
            ctx.reply.bulk(hex(&digest).as_bytes());
        }
        "exists" => {
            ctx.reply.array(args.len() - 2);
            for digest in args.from(2) {
                let is_known = parse_digest(digest).is_some_and(|digest| scripts.texts.find(&digest).is_some());
                ctx.reply.integer(is_known.into());
            }
        }
        "flush" => {
            check_flush_option(args, CommandError::err("SCRIPT FLUSH only support SYNC|ASYNC option"))?;
            scripts.texts.flush();
            ctx.node.cluster.catalog.record_code_flush(Script);
            engine::invalidate_engines(scripts, Kind::Script);
            ctx.reply.ok();
        }
        "kill" => kill_busy_script(ctx, Kind::Script)?,
        "show" => {
            let script = parse_digest(args.get(2)).and_then(|digest| scripts.texts.find(&digest));
            let script = script.ok_or(CommandError::coded("NOSCRIPT No matching script. Please use EVAL."))?;
            ctx.reply.bulk(&script.text);
        }
        "debug" if args.is(2, "no") => ctx.reply.ok(),
        "debug" => return Err(CommandError::err("this server has no debugger for scripts")),
        _ => help::reply(
            ctx,
            args,
            &[
                ("DEBUG NO", "Accepted without effect: there is no debugger."),
                ("EXISTS <sha1> [<sha1> ...]", "Which of these scripts are known."),
                ("FLUSH [ASYNC|SYNC]", "Forget all scripts."),
                ("KILL", "End the scripts that run for longer than busy-reply-threshold."),
                ("LOAD <script>", "Remember a script, to be run by its digest."),
                ("SHOW <sha1>", "The text of a script."),
            ],
        ),
    }
    Ok(())
}

/// `FUNCTION LOAD | DELETE | LIST | DUMP | RESTORE | FLUSH | STATS | KILL | HELP`
fn function(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let known = &ctx.node.scripts.libraries;
    let subcommand = resolve_subcommand(ctx.spec, args)?;
    if subcommand.flags.contains(Flags::WRITE) {
        ctx.node.check_may_change_catalog()?;
    }

    match subcommand.name {
        "load" => return function_load(ctx, args),
        "restore" => return function_restore(ctx, args),
        "list" => return function_list(ctx, args),
        "stats" => return function_stats(ctx),
        "delete" if !known.delete(args.get(2)) => return Err(CommandError::err("Library not found")),
        "delete" => {
            ctx.node
                .cluster
                .catalog
                .record_code_change((Library, String::from_utf8_lossy(args.get(2)).into_owned()), None);
            ctx.reply.ok();
        }
        "flush" => {
            if args.len() > 3 {
                return Err(wrong_arguments_error("flush"));
            }
            check_flush_option(args, CommandError::err("FUNCTION FLUSH only supports SYNC|ASYNC option"))?;

            known.flush();
            ctx.node.cluster.catalog.record_code_flush(Library);
            engine::invalidate_engines(&ctx.node.scripts, Kind::Function);
            ctx.reply.ok();
        }
        "dump" => {
            let payload = libraries::dump(known.all().libraries().map(|library| &*library.text));
            ctx.reply.bulk(&payload);
        }
        "kill" => kill_busy_script(ctx, Kind::Function)?,
        _ => help::reply(
            ctx,
            args,
            &[
                ("DELETE <library>", "Remove a library with its functions."),
                ("DUMP", "All libraries in a form that RESTORE reads."),
                ("FLUSH [ASYNC|SYNC]", "Remove all libraries."),
                ("KILL", "End the functions that run for longer than busy-reply-threshold."),
                ("LIST [LIBRARYNAME <pattern>] [WITHCODE]", "The libraries with their functions."),
                ("LOAD [REPLACE] <code>", "Create a library."),
                ("RESTORE <payload> [FLUSH|APPEND|REPLACE]", "Create the libraries that DUMP told of."),
                ("STATS", "Which function runs for too long, and how many there are."),
            ],
        ),
    }
    Ok(())
}

fn wrong_arguments_error(subcommand: &str) -> CommandError {
    CommandError::err(format_args!(
        "unknown subcommand or wrong number of arguments for '{subcommand}'. Try FUNCTION HELP."
    ))
}

/// The memory limit for scripts and libraries: an eighth of `maxmemory`, at least 1 MiB. Unlimited without eviction.
fn code_bytes_max(ctx: &Ctx<'_, '_>) -> usize {
    const BYTES_MIN: u64 = 1024 * 1024;
    if ctx.node.memory.evicts() { (ctx.settings.maxmemory_bytes / 8).max(BYTES_MIN) as usize } else { usize::MAX }
}

fn check_code_memory_limit(ctx: &Ctx<'_, '_>) -> CommandResult {
    let scripts = &ctx.node.scripts;
    let of_libraries: usize = scripts.libraries.all().libraries().map(|it| it.text.len()).sum();
    if scripts.texts.count_and_bytes().1 + of_libraries > code_bytes_max(ctx) {
        return Err(CommandError::coded("OOM scripts and functions fill an eighth of 'maxmemory'. See SCRIPT FLUSH."));
    }
    Ok(())
}

/// Fails if the node's memory, or its share for scripts and functions, is full. Subcommands must call this themselves,
/// because the executor checks `denyoom` only for top-level commands.
fn check_memory(ctx: &Ctx<'_, '_>) -> CommandResult {
    let memory = &ctx.node.memory;
    let is_full = if memory.evicts() { memory.is_exhausted() } else { !memory.has_room() };
    if is_full { Err(CommandError::OutOfMemory) } else { check_code_memory_limit(ctx) }
}

/// `FUNCTION LOAD [REPLACE] code`
fn function_load(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    check_memory(ctx)?;
    let last = args.len() - 1;
    for index in 2..last {
        if !args.is(index, "replace") {
            let option = String::from_utf8_lossy(args.get(index));
            return Err(CommandError::err(format_args!("Unknown option given: {option}")));
        }
    }

    for name in load_libraries(ctx.node, &[args.get(last)], None, last > 2)? {
        ctx.reply.bulk(name.as_bytes());
        ctx.node.cluster.catalog.record_code_change((Library, name), Some(args.get(last)));
    }
    Ok(())
}

/// `FUNCTION RESTORE payload [FLUSH | APPEND | REPLACE]`
fn function_restore(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    if args.len() > 4 {
        return Err(wrong_arguments_error("restore"));
    }
    check_memory(ctx)?;

    let policies =
        [("append", RestorePolicy::Append), ("replace", RestorePolicy::Replace), ("flush", RestorePolicy::Flush)];
    let policy = match args.len() {
        4 => policies.into_iter().find(|(name, _)| args.is(3, name)).map(|(_, policy)| policy),
        _ => Some(RestorePolicy::Append),
    };
    let policy = policy.ok_or_else(|| {
        CommandError::err("Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.")
    })?;

    let texts = libraries::restore(args.get(2)).map_err(|error| match error {
        RestoreError::Format => CommandError::err("given type is not a function"),
        error => error.into(),
    })?;
    let texts: Vec<&[u8]> = texts.iter().map(Vec::as_slice).collect();
    let names = load_libraries(ctx.node, &texts, Some(policy), false)?;

    let catalog = &ctx.node.cluster.catalog;
    if policy == RestorePolicy::Flush {
        catalog.record_code_flush(Library);
    }
    names.into_iter().zip(texts).for_each(|(name, text)| catalog.record_code_change((Library, name), Some(text)));
    ctx.reply.ok();
    Ok(())
}

/// `FUNCTION LIST [LIBRARYNAME pattern] [WITHCODE]`
fn function_list(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let mut pattern = None;
    let mut with_code = false;
    let mut index = 2;
    while index < args.len() {
        if !with_code && args.is(index, "withcode") {
            with_code = true;
        } else if pattern.is_none() && args.is(index, "libraryname") {
            index += 1;
            if index == args.len() {
                return Err(CommandError::err("library name argument was not given"));
            }
            pattern = Some(args.get(index));
        } else {
            let argument = String::from_utf8_lossy(args.get(index));
            return Err(CommandError::err(format_args!("Unknown argument {argument}")));
        }
        index += 1;
    }

    let all = ctx.node.scripts.libraries.all();
    let is_listed = |name: &str| pattern.is_none_or(|pattern| glob::matches(pattern, name.as_bytes(), true));
    let listed: Vec<_> = all.libraries().filter(|library| is_listed(&library.name)).collect();

    let reply = &mut ctx.reply;
    reply.array(listed.len());
    for library in listed {
        reply.map(if with_code { 4 } else { 3 });
        reply.bulk(b"library_name");
        reply.bulk(library.name.as_bytes());
        reply.bulk(b"engine");
        reply.bulk(b"LUA");
        reply.bulk(b"functions");
        reply.array(library.functions.len());
        for function in &library.functions {
            reply.map(3);
            reply.bulk(b"name");
            reply.bulk(function.name.as_bytes());
            reply.bulk(b"description");
            reply.optional_bulk(function.description.as_ref().map(|text| text.as_bytes()));
            reply.bulk(b"flags");
            reply.set(function.flags.names().count());
            function.flags.names().for_each(|name| reply.simple(name));
        }

        if with_code {
            reply.bulk(b"library_code");
            reply.bulk(&library.text);
        }
    }
    Ok(())
}

/// `FUNCTION STATS`
fn function_stats(ctx: &mut Ctx<'_, '_>) -> CommandResult {
    let scripts = &ctx.node.scripts;
    let overdue = scripts.busy.first();
    if let Some(overdue) = &overdue
        && overdue.kind == Kind::Script
    {
        return Err(overdue.kind.busy_error());
    }

    let reply = &mut ctx.reply;
    reply.map(2);
    reply.bulk(b"running_script");
    match overdue {
        Some(overdue) => {
            reply.map(3);
            reply.bulk(b"name");
            reply.bulk(overdue.name.as_bytes());
            reply.bulk(b"command");
            let command = overdue.command.as_args();
            reply.array(command.len());
            command.from(0).for_each(|word| reply.bulk(word));
            reply.bulk(b"duration_ms");
            reply.integer(overdue.began.elapsed().as_millis() as i64);
        }
        None => reply.null(),
    }

    let all = scripts.libraries.all();
    reply.bulk(b"engines");
    reply.map(1);
    reply.bulk(b"LUA");
    reply.map(2);
    reply.bulk(b"libraries_count");
    reply.count(all.libraries().count());
    reply.bulk(b"functions_count");
    reply.count(all.functions_len());
    Ok(())
}

/// `SCRIPT KILL`, `FUNCTION KILL`
fn kill_busy_script(ctx: &mut Ctx<'_, '_>, kind: Kind) -> CommandResult {
    let is_entry_node = ctx.node.clients.get(ctx.session.client.id).is_some();
    if is_entry_node {
        ctx.node.cluster.control.request_script_kill(kind);
    }
    ctx.node.scripts.busy.kill(kind)?;
    ctx.reply.ok();
    Ok(())
}
