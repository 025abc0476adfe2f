//! ACL: users and their permissions. <https://valkey.io/commands/?group=server>.

use rondache_acl::{
    call::Call,
    category, file,
    log::LogEntry,
    rules,
    rules::SelectorFields,
    user::DEFAULT_USER,
    users::{UsersError, validate_user_name},
};
use rondache_node::{Node, report::audit::Event, session::Session};
use rondache_protocol::command::{self, AclCategories, CommandSpec, lookup};
use rondache_request::{
    args::{Args, OwnedArgs},
    error::{CommandError, CommandResult},
    table::LastCommand,
};

use super::{
    ctx::{Ctx, HandlerList},
    help, resolve_subcommand,
};

/// The handlers of this command family, by command name.
pub(super) const HANDLERS: HandlerList = &[("acl", acl)];

const HELP: &[(&str, &str)] = &[
    ("CAT [<category>]", "All categories, or the commands of one."),
    ("DELUSER <username> [<username> ...]", "Delete users and close their connections."),
    ("DRYRUN <username> <command> [<arg> ...]", "Whether the user may run the command, without running it."),
    ("GENPASS [<bits>]", "Make a password of 256 random bits, or of <bits>."),
    ("GETUSER <username>", "What is known of a user."),
    ("LIST", "All users with their rules."),
    ("LOAD", "Take the users from the ACL file."),
    ("LOG [<count> | RESET]", "The latest failed logins and denied commands."),
    ("SAVE", "Write the users to the ACL file."),
    ("SETUSER <username> <attribute> [<attribute> ...]", "Create or change a user."),
    ("USERS", "The names of all users."),
    ("WHOAMI", "The name of this connection's user."),
];

/// The error for too many arguments of a subcommand whose number of arguments varies.
fn too_many_arguments(args: &Args<'_>) -> CommandError {
    let name = String::from_utf8_lossy(args.get(1));
    CommandError::err(format_args!("unknown subcommand or wrong number of arguments for '{name}'. Try ACL HELP."))
}

/// `ACL subcommand …`
fn acl(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    match resolve_subcommand(ctx.spec, args)?.name {
        "cat" => cat(ctx, args),
        "deluser" => deluser(ctx, args),
        "dryrun" => dryrun(ctx, args),
        "genpass" => genpass(ctx, args),
        "getuser" => getuser(ctx, args),
        "list" => list(ctx),
        "load" => load(ctx),
        "log" => log(ctx, args),
        "save" => save(ctx),
        "setuser" => setuser(ctx, args),
        "users" => users(ctx),
        "whoami" => whoami(ctx),
        _ => {
            help::reply(ctx, args, HELP);
            Ok(())
        }
    }
}

/// `ACL SETUSER username [rule …]`
fn setuser(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let rules: Vec<&[u8]> = args.from(3).collect();
    let name = args.get(2);
    ctx.node.refresh_catalog()?;
    ctx.node.change_users(ctx.session, |users, settings| {
        users.apply_rules(name, &rules, settings.new_users_get_channels)
    })?;
    ctx.reply.ok();
    Ok(())
}

/// `ACL DELUSER username [username …]`
fn deluser(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    if args.from(2).any(|name| name == DEFAULT_USER.as_bytes()) {
        return Err(CommandError::err(UsersError::Default));
    }
    let deleted = ctx.node.change_users(ctx.session, |users, _| {
        let mut deleted = 0;
        for name in args.from(2).filter_map(|name| validate_user_name(name).ok()) {
            deleted += usize::from(users.remove(name)?);
        }
        Ok(deleted)
    })?;
    ctx.reply.count(deleted);
    Ok(())
}

/// `ACL LOAD`
fn load(ctx: &mut Ctx<'_, '_>) -> CommandResult {
    let settings = ctx.node.settings.load();
    let path = require_acl_file_path(&settings.acl_file)?;
    let loaded = file::load(path, settings.new_users_get_channels, &settings.users).map_err(CommandError::err)?;
    ctx.node.change_users(ctx.session, |users, _| {
        users.replace(loaded);
        Ok(())
    })?;
    ctx.reply.ok();
    Ok(())
}

/// `ACL SAVE`
fn save(ctx: &mut Ctx<'_, '_>) -> CommandResult {
    let settings = ctx.node.settings.load();
    let path = require_acl_file_path(&settings.acl_file)?;
    file::save(path, &settings.users).map_err(|error| {
        tracing::warn!(path, %error, "could not write the ACL file");
        CommandError::err(
            "There was an error trying to save the ACLs. Please check the server logs for more information",
        )
    })?;
    ctx.reply.ok();
    Ok(())
}

fn require_acl_file_path(path: &str) -> Result<&str, CommandError> {
    match path.is_empty() {
        false => Ok(path),
        true => Err(CommandError::err(
            "This instance is not configured to use an ACL file. You may want to specify users via the ACL SETUSER \
             command and then issue a CONFIG REWRITE (assuming you have a configuration file set) in order to store users \
             in the configuration.",
        )),
    }
}

/// The largest password that ACL GENPASS makes.
const GENPASS_BITS_MAX: usize = 4096;
/// The default size of a password from ACL GENPASS.
const GENPASS_BITS_DEFAULT: usize = 256;

/// `ACL WHOAMI`
fn whoami(ctx: &mut Ctx<'_, '_>) -> CommandResult {
    ctx.reply.bulk(ctx.session.user_name().as_bytes());
    Ok(())
}

/// `ACL USERS`
fn users(ctx: &mut Ctx<'_, '_>) -> CommandResult {
    let users = ctx.node.settings.load().users.clone();
    ctx.reply.array(users.iter().count());
    users.iter().for_each(|user| ctx.reply.bulk(user.name().as_bytes()));
    Ok(())
}

/// `ACL LIST`
fn list(ctx: &mut Ctx<'_, '_>) -> CommandResult {
    let users = ctx.node.settings.load().users.clone();
    ctx.reply.array(users.iter().count());
    for user in users.iter() {
        ctx.reply.bulk(format!("user {} {}", user.name(), rules::describe(user)).as_bytes());
    }
    Ok(())
}

/// `ACL GETUSER username`
fn getuser(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let settings = ctx.node.settings.load();
    let reply = &mut ctx.reply;
    let Some(user) = std::str::from_utf8(args.get(2)).ok().and_then(|name| settings.users.get(name)) else {
        reply.null();
        return Ok(());
    };

    let flags: Vec<&str> = rules::flags(user).collect();
    let hashes: Vec<String> = rules::password_hashes(user).collect();
    let facts: Vec<SelectorFields> = SelectorFields::of_user(user).collect();
    let Some((root, selectors)) = facts.split_first() else { return Ok(()) };

    let write_facts = |ctx: &mut Ctx<'_, '_>, facts: &SelectorFields| {
        let fields = [
            ("commands", &facts.commands),
            ("keys", &facts.keys),
            ("channels", &facts.channels),
            ("databases", &facts.databases),
        ];
        for (name, value) in fields {
            ctx.reply.bulk(name.as_bytes());
            ctx.reply.bulk(value.as_bytes());
        }
    };

    reply.map(7);
    reply.bulk(b"flags");
    reply.set(flags.len());
    flags.iter().for_each(|flag| reply.bulk(flag.as_bytes()));
    reply.bulk(b"passwords");
    reply.array(hashes.len());
    hashes.iter().for_each(|hash| reply.bulk(hash.as_bytes()));
    write_facts(ctx, root);

    ctx.reply.bulk(b"selectors");
    ctx.reply.array(selectors.len());
    for selector in selectors {
        ctx.reply.map(4);
        write_facts(ctx, selector);
    }
    Ok(())
}

/// `ACL CAT [category]`
fn cat(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let names: Vec<String> = match args.len() {
        2 => AclCategories::all().reply_names().collect(),
        3 => {
            let name = String::from_utf8_lossy(args.get(2));
            let category = category(&name).ok_or_else(|| {
                CommandError::err(format_args!("Unknown category '{}'", name.chars().take(128).collect::<String>()))
            })?;
            commands_of(category)
        }
        _ => return Err(too_many_arguments(args)),
    };

    ctx.reply.array(names.len());
    names.iter().for_each(|name| ctx.reply.bulk(name.as_bytes()));
    Ok(())
}

/// The names of a category's commands. For a command with subcommands, only the subcommands are listed.
fn commands_of(category: AclCategories) -> Vec<String> {
    let names = |spec: &'static CommandSpec| {
        let subcommands = spec.subcommands.iter().filter(move |subcommand| subcommand.acl.contains(category));
        let own = (spec.subcommands.is_empty() && spec.acl.contains(category)).then(|| spec.name.to_owned());
        own.into_iter().chain(subcommands.map(move |subcommand| format!("{}|{}", spec.name, subcommand.name)))
    };
    command::all().flat_map(names).collect()
}

/// `ACL GENPASS [bits]`
fn genpass(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let bits = match args.len() {
        2 => Some(GENPASS_BITS_DEFAULT),
        3 => usize::try_from(args.integer(2)?).ok(),
        _ => return Err(too_many_arguments(args)),
    };
    let bits = bits.filter(|bits| (1..=GENPASS_BITS_MAX).contains(bits)).ok_or_else(|| {
        CommandError::err(format_args!(
            "ACL GENPASS argument must be the number of bits for the output password, a positive number up to \
             {GENPASS_BITS_MAX}"
        ))
    })?;

    let mut random = vec![0; bits.div_ceil(8)];
    getrandom::fill(&mut random).map_err(|error| CommandError::err(format_args!("no random numbers: {error}")))?;
    let digits: String = random.iter().map(|byte| format!("{byte:02x}")).collect();
    ctx.reply.bulk(&digits.as_bytes()[..bits.div_ceil(4)]);
    Ok(())
}

/// `ACL DRYRUN username command [arg …]`
fn dryrun(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let settings = ctx.node.settings.load();
    let name = String::from_utf8_lossy(args.get(2));
    let user = settings.users.get(&name).ok_or_else(|| CommandError::err(format_args!("User '{name}' not found")))?;

    let words = OwnedArgs::from_parts(args.from(3));
    let words = words.as_args();
    let Some(command) = lookup(words.get(0)).filter(|index| has_no_unknown_subcommand(command::spec(*index), &words))
    else {
        let name = String::from_utf8_lossy(words.get(0));
        return Err(CommandError::err(format_args!("Command '{name}' not found")));
    };

    let call = Call::new(command, &words, ctx.session.db);
    if !call.spec().accepts_arg_count(words.len()) {
        return Err(CommandError::Arity(call.name()));
    }

    match user.check(&call) {
        Ok(()) => ctx.reply.ok(),
        Err(denial) => ctx.reply.bulk(denial.detailed_reason(user.name(), &call).as_bytes()),
    }
    Ok(())
}

/// Whether the first argument is a known subcommand. Also true if the command has no subcommands or no arguments.
fn has_no_unknown_subcommand(spec: &CommandSpec, words: &Args<'_>) -> bool {
    spec.subcommands.is_empty() || words.len() < 2 || spec.subcommand(words.get(1)).is_some()
}

/// The number of entries that `ACL LOG` returns by default.
const LOG_COUNT_DEFAULT: usize = 10;

/// `ACL LOG [count | RESET]`
fn log(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let count = match args.len() {
        2 => LOG_COUNT_DEFAULT,
        3 if args.is(2, "reset") => {
            ctx.node.records.log.reset();
            ctx.reply.ok();
            return Ok(());
        }
        3 => usize::try_from(args.integer(2)?).unwrap_or(0),
        _ => return Err(too_many_arguments(args)),
    };

    let entries = ctx.node.records.log.newest(count);
    ctx.reply.array(entries.len());
    for entry in &entries {
        write_log_entry(ctx, entry);
    }
    Ok(())
}

fn write_log_entry(ctx: &mut Ctx<'_, '_>, entry: &LogEntry) {
    let age_ms = ctx.now().ms_since(entry.updated_at);
    let reply = &mut ctx.reply;
    reply.map(10);
    reply.bulk(b"count");
    reply.integer(entry.count as i64);

    let texts = [
        ("reason", entry.event.reason.name()),
        ("context", entry.event.context.name()),
        ("object", entry.event.object.as_str()),
        ("username", entry.event.user.as_str()),
    ];
    for (name, text) in texts {
        reply.bulk(name.as_bytes());
        reply.bulk(text.as_bytes());
    }

    reply.bulk(b"age-seconds");
    reply.double(age_ms as f64 / 1000.0);
    reply.bulk(b"client-info");
    reply.bulk(entry.client.as_bytes());

    let numbers = [
        ("entry-id", entry.id),
        ("timestamp-created", entry.created_at.as_ms()),
        ("timestamp-last-updated", entry.updated_at.as_ms()),
    ];
    for (name, number) in numbers {
        reply.bulk(name.as_bytes());
        reply.integer(number as i64);
    }
}

/// Writes a command to the audit log, if there is one.
#[cold]
pub(crate) fn write_to_audit_log(node: &Node, session: &Session, index: u16, args: &Args<'_>) {
    if node.records.audit.is_on() {
        let client = session.client.addr.to_string();
        let command = LastCommand::of(index, args).name();
        node.records.audit.add(&Event::Command { user: session.user_name(), client, command: &command });
    }
}
