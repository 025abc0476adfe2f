//! COMMAND: describes the command table to clients.

use rondache_protocol::{
    command::{self, Argument, BeginSearch, CommandSpec, FindKeys, Flags, KeyArgument, KeyFinder, KeySpec, keys_of},
    resp::writer::ReplyWriter,
};
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
};
use rondache_store::util::glob;

use crate::handlers::{ctx::Ctx, help, resolve_subcommand};

/// `COMMAND [COUNT | DOCS | GETKEYS | GETKEYSANDFLAGS | INFO | LIST | HELP]`
pub(super) fn command(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    if args.len() == 1 {
        reply_all_command_info(ctx);
        return Ok(());
    }
    match resolve_subcommand(ctx.spec, args)?.name {
        "count" => ctx.reply.count(command::COUNT),
        "docs" => docs(ctx, args),
        "getkeys" => return getkeys(ctx, args),
        "getkeysandflags" => return getkeysandflags(ctx, args),
        "info" => info(ctx, args),
        "list" => return list(ctx, args),
        _ => help(ctx, args),
    }
    Ok(())
}

fn help(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) {
    help::reply(
        ctx,
        args,
        &[
            ("(no subcommand)", "Describe all commands."),
            ("COUNT", "Count the commands."),
            ("DOCS [<command-name> ...]", "Explain some commands, or all."),
            ("GETKEYS <full-command>", "Find the keys of a call."),
            ("GETKEYSANDFLAGS <full-command>", "Find the keys of a call, with what is done to them."),
            ("INFO [<command-name> ...]", "Describe some commands, or all."),
            (
                "LIST [FILTERBY (MODULE <module-name>|ACLCAT <category>|PATTERN <pattern>)]",
                "List the names of all commands, or of some.",
            ),
        ],
    );
}

/// Looks up a full name such as `get` or `config|get`, ignoring case. Also returns a subcommand's parent name.
fn by_full_name(name: &[u8]) -> Option<(Option<&'static str>, &'static CommandSpec)> {
    let mut words = name.splitn(2, |byte| *byte == b'|');
    let spec = command::spec(command::lookup(words.next()?)?);
    match words.next() {
        None => Some((None, spec)),
        Some(word) => Some((Some(spec.name), spec.subcommand(word)?.1)),
    }
}

/// A command's full name.
fn full_name(parent: Option<&str>, spec: &CommandSpec) -> String {
    parent.map_or_else(|| spec.name.to_owned(), |parent| format!("{parent}|{}", spec.name))
}

/// The number of fields of one command: name, arity, flags, first key, last key, step, categories, tips, key specs,
/// subcommands.
const COMMAND_INFO_FIELD_COUNT: usize = 10;

/// `COMMAND`
fn reply_all_command_info(ctx: &mut Ctx<'_, '_>) {
    ctx.reply.array(command::COUNT);
    for spec in command::all() {
        write_command_info(&mut ctx.reply, None, spec);
    }
}

/// `COMMAND INFO [command-name …]`
fn info(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) {
    if args.len() == 2 {
        return reply_all_command_info(ctx);
    }
    ctx.reply.array(args.len() - 2);
    for name in args.from(2) {
        match by_full_name(name) {
            Some((parent, spec)) => write_command_info(&mut ctx.reply, parent, spec),
            None => ctx.reply.null_array(),
        }
    }
}

fn write_command_info(reply: &mut ReplyWriter<'_>, parent: Option<&str>, spec: &CommandSpec) {
    if !reply.has_room_for(0) {
        return;
    }

    reply.array(COMMAND_INFO_FIELD_COUNT);
    reply.bulk(full_name(parent, spec).as_bytes());
    reply.integer(i64::from(spec.arity));
    write_name_set(reply, spec.flags.reply_names());
    reply.integer(i64::from(spec.legacy_keys.first));
    reply.integer(i64::from(spec.legacy_keys.last));
    reply.integer(i64::from(spec.legacy_keys.step));
    write_name_set(reply, spec.acl.reply_names().map(|name| format!("@{name}")));

    reply.set(spec.tips.len());
    for tip in spec.tips {
        reply.bulk(tip.as_bytes());
    }

    reply.set(spec.keys.len());
    for keys in spec.keys {
        write_key_spec(reply, keys);
    }

    reply.array(spec.subcommands.len());
    for subcommand in spec.subcommands {
        write_command_info(reply, Some(spec.name), subcommand);
    }
}

/// Writes `names` as a set of simple strings.
fn write_name_set(reply: &mut ReplyWriter<'_>, names: impl Iterator<Item = impl AsRef<str>>) {
    let open = reply.begin_aggregate();
    let mut count = 0;
    for name in names {
        reply.simple(name.as_ref());
        count += 1;
    }
    reply.end_set(open, count);
}

fn write_key_spec(reply: &mut ReplyWriter<'_>, keys: &KeySpec) {
    reply.map(3);
    reply.bulk(b"flags");
    write_name_set(reply, keys.access.reply_names());

    reply.bulk(b"begin_search");
    match keys.begin {
        BeginSearch::Index(index) => {
            write_key_search_step(reply, "index", &[("index", index)]);
        }
        BeginSearch::Keyword { word, start_from } => {
            write_key_search_step_header(reply, "keyword", 2);
            reply.bulk(b"keyword");
            reply.bulk(word.as_bytes());
            reply.bulk(b"startfrom");
            reply.integer(i64::from(start_from));
        }
        BeginSearch::Unknown => write_key_search_step(reply, "unknown", &[]),
    }

    reply.bulk(b"find_keys");
    match keys.find {
        FindKeys::Range { last, step, limit } => {
            write_key_search_step(reply, "range", &[("lastkey", last), ("keystep", step), ("limit", limit)]);
        }
        FindKeys::Count { count_at, first, step } => {
            write_key_search_step(reply, "keynum", &[("keynumidx", count_at), ("firstkey", first), ("keystep", step)]);
        }
        FindKeys::Unknown => write_key_search_step(reply, "unknown", &[]),
    }
}

fn write_key_search_step_header(reply: &mut ReplyWriter<'_>, kind: &str, numbers: usize) {
    reply.map(2);
    reply.bulk(b"type");
    reply.bulk(kind.as_bytes());
    reply.bulk(b"spec");
    reply.map(numbers);
}

fn write_key_search_step(reply: &mut ReplyWriter<'_>, kind: &str, numbers: &[(&str, i16)]) {
    write_key_search_step_header(reply, kind, numbers.len());
    for (name, number) in numbers {
        reply.bulk(name.as_bytes());
        reply.integer(i64::from(*number));
    }
}

/// `COMMAND DOCS [command-name …]`
fn docs(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) {
    let open = ctx.reply.begin_aggregate();
    let mut count = 0;
    if args.len() == 2 {
        for spec in command::all() {
            write_command_docs(&mut ctx.reply, None, spec);
            count += 1;
        }
    }

    // Ignore unknown names, as Redis does.
    for (parent, spec) in args.from(2).filter_map(by_full_name) {
        write_command_docs(&mut ctx.reply, parent, spec);
        count += 1;
    }
    ctx.reply.end_map(open, count);
}

fn write_command_docs(reply: &mut ReplyWriter<'_>, parent: Option<&str>, spec: &CommandSpec) {
    if !reply.has_room_for(0) {
        return;
    }

    reply.bulk(full_name(parent, spec).as_bytes());
    let mut texts = vec![("summary", spec.summary), ("since", spec.since), ("group", spec.group.name())];
    if !spec.complexity.is_empty() {
        texts.push(("complexity", spec.complexity));
    }

    let pairs = texts.len() + spec.deprecated.map_or(0, |_| 3) + usize::from(!spec.subcommands.is_empty());
    reply.map(pairs + usize::from(!spec.syntax.is_empty()));
    for (name, text) in texts {
        reply.bulk(name.as_bytes());
        reply.bulk(text.as_bytes());
    }

    if let Some(deprecated) = spec.deprecated {
        reply.bulk(b"doc_flags");
        write_name_set(reply, ["deprecated"].into_iter());
        for (name, text) in [("deprecated_since", deprecated.since), ("replaced_by", deprecated.replaced_by)] {
            reply.bulk(name.as_bytes());
            reply.bulk(text.as_bytes());
        }
    }

    if !spec.syntax.is_empty() {
        write_argument_docs(reply, spec, &spec.arguments(), &mut 0);
    }
    if !spec.subcommands.is_empty() {
        reply.bulk(b"subcommands");
        reply.map(spec.subcommands.len());
        for subcommand in spec.subcommands {
            write_command_docs(reply, Some(spec.name), subcommand);
        }
    }
}

/// Writes the arguments for COMMAND DOCS. `keys` counts the key arguments so far, which are in the order of the key
/// specs.
fn write_argument_docs(reply: &mut ReplyWriter<'_>, spec: &CommandSpec, arguments: &[Argument], keys: &mut usize) {
    reply.bulk(b"arguments");
    reply.array(arguments.len());
    for argument in arguments {
        let name = argument.name();
        let type_name = argument.type_name();
        let is_group = !argument.parts().is_empty();
        let mut texts = vec![("name", name.as_str()), ("type", type_name)];
        texts.extend((!is_group).then_some(("display_text", name.as_str())));
        texts.extend(argument.token.map(|token| ("token", token)));

        let flags = [
            ("optional", argument.is_optional),
            ("multiple", argument.is_multiple),
            ("multiple_token", argument.repeats_token),
        ];
        let flags: Vec<_> = flags.into_iter().filter_map(|(flag, is_set)| is_set.then_some(flag)).collect();
        let is_key = type_name == "key" && spec.has_keys();

        reply.map(texts.len() + usize::from(is_key) + usize::from(!flags.is_empty()) + usize::from(is_group));
        for (field, text) in texts {
            reply.bulk(field.as_bytes());
            reply.bulk(text.as_bytes());
        }

        if is_key {
            // The n-th key argument normally has the n-th key spec. SORT has an extra spec for its patterns before that
            // of `destination`. So a `destination` that follows another key gets the last spec.
            let last = spec.keys.len() - 1;
            reply.bulk(b"key_spec_index");
            reply.count(if name == "destination" && *keys > 0 { last } else { last.min(*keys) });
            *keys += 1;
        }

        if !flags.is_empty() {
            reply.bulk(b"flags");
            write_name_set(reply, flags.into_iter());
        }
        if is_group {
            write_argument_docs(reply, spec, argument.parts(), keys);
        }
    }
}

/// The argument of COMMAND GETKEYS at which the examined command begins.
const EXAMINED_COMMAND_INDEX: usize = 2;

/// `COMMAND GETKEYS command [argument …]`
fn getkeys(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let keys = examined_command_keys(args)?;
    ctx.reply.array(keys.len());
    for key in keys {
        ctx.reply.bulk(args.get(EXAMINED_COMMAND_INDEX + key.index));
    }
    Ok(())
}

/// `COMMAND GETKEYSANDFLAGS command [argument …]`
fn getkeysandflags(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let keys = examined_command_keys(args)?;
    ctx.reply.array(keys.len());
    for key in keys {
        ctx.reply.array(2);
        ctx.reply.bulk(args.get(EXAMINED_COMMAND_INDEX + key.index));
        write_name_set(&mut ctx.reply, key.access.reply_names());
    }
    Ok(())
}

fn examined_command_keys(args: &Args<'_>) -> Result<Vec<KeyArgument>, CommandError> {
    let argc = args.len() - EXAMINED_COMMAND_INDEX;
    let Some(spec) = examined_command_spec(args) else { return Err(CommandError::err("Invalid command specified")) };
    if spec.keys.is_empty() && spec.finder == KeyFinder::Specs {
        return Err(CommandError::err("The command has no key arguments"));
    }
    if !spec.accepts_arg_count(argc) {
        return Err(CommandError::err("Invalid number of arguments specified for command"));
    }

    let found = keys_of(spec, argc, |index| args.get(EXAMINED_COMMAND_INDEX + index)).unwrap_or_default();
    if found.is_empty() && !spec.flags.contains(Flags::NO_MANDATORY_KEYS) {
        return Err(CommandError::err("Invalid arguments specified for command"));
    }
    Ok(found)
}

/// The command or subcommand whose keys COMMAND GETKEYS is asked for.
fn examined_command_spec(args: &Args<'_>) -> Option<&'static CommandSpec> {
    let spec = command::spec(command::lookup(args.get(EXAMINED_COMMAND_INDEX))?);
    if spec.subcommands.is_empty() || args.len() == EXAMINED_COMMAND_INDEX + 1 {
        return Some(spec);
    }
    Some(spec.subcommand(args.get(EXAMINED_COMMAND_INDEX + 1))?.1)
}

/// `COMMAND LIST [FILTERBY MODULE module-name|ACLCAT category|PATTERN pattern]`
fn list(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let wanted = args.get(4);
    let matches: &dyn Fn(&str, &CommandSpec) -> bool = match args.len() {
        2 => &|_, _| true,
        5 if !args.is(2, "filterby") => return Err(CommandError::Syntax),
        // No command belongs to a module.
        5 if args.is(3, "module") => &|_, _| false,
        5 if args.is(3, "aclcat") => &|_, spec| spec.acl.reply_names().any(|name| name.as_bytes() == wanted),
        5 if args.is(3, "pattern") => &|name, _| glob::matches(wanted, name.as_bytes(), true),
        _ => return Err(CommandError::Syntax),
    };

    let open = ctx.reply.begin_aggregate();
    let mut count = 0;
    for spec in command::all() {
        let own = std::iter::once((None, spec));
        for (parent, spec) in own.chain(spec.subcommands.iter().map(|sub| (Some(spec.name), sub))) {
            let name = full_name(parent, spec);
            if matches(&name, spec) {
                ctx.reply.bulk(name.as_bytes());
                count += 1;
            }
        }
    }
    ctx.reply.end_array(open, count);
    Ok(())
}
