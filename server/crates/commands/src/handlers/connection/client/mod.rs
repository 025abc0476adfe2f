//! `CLIENT` and its subcommands.

mod filter;
mod tracking;

use std::sync::Arc;

use rondache_connections::{
    client::{Client, TOPOLOGY_CAPABILITY, write_client_list_line},
    mailbox::CloseReason,
};
use rondache_node::session::ReplyMode;
use rondache_protocol::time::UnixTime;
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
    table::LastCommand,
    timeout::TimeoutReply,
};
use rondache_store::util::number;
use tokio_util::sync::{CancellationToken, DropGuard};

use self::filter::Filter;
use crate::handlers::{
    ctx::{BlockSpec, Ctx},
    help, resolve_subcommand,
};

const HELP: &[(&str, &str)] = &[
    ("CACHING (YES|NO)", "Track, or don't track, the keys of the next command (OPTIN, OPTOUT)."),
    ("CAPA <option> ...", "Tell what the client is able to do."),
    ("GETNAME", "The connection's name."),
    ("GETREDIR", "The client that invalidations are redirected to."),
    ("ID", "The connection's number."),
    ("INFO", "What is known of this connection."),
    ("KILL <ip:port>", "Close the connection from this address."),
    ("KILL <option> <value> [...]", "Close the connections that LIST shows with these options, except this one."),
    (
        "LIST [<option> <value> ...]",
        "Show connections by MAXAGE, IDLE, SKIPME, and by ID, TYPE, USER, ADDR, LADDR, IP, NAME, LIB-NAME, LIB-VER, \
         DB, FLAGS, CAPA, which NOT- negates.",
    ),
    ("NO-EVICT (ON|OFF)", "Keep the connection when clients are closed to save memory."),
    ("NO-TOUCH (ON|OFF)", "Reads do not count as use of the keys."),
    ("PAUSE <timeout> [WRITE|ALL]", "Hold back commands for some milliseconds."),
    ("REPLY (ON|OFF|SKIP)", "Which replies the connection gets."),
    ("SETINFO <option> <value>", "Note LIB-NAME or LIB-VER."),
    ("SETNAME <name>", "Name the connection."),
    (
        "TRACKING (ON|OFF) [REDIRECT <id>] [BCAST] [PREFIX <prefix> [...]] [OPTIN] [OPTOUT] [NOLOOP]",
        "Be told when keys that were read change.",
    ),
    ("TRACKINGINFO", "What is tracked for this connection."),
    ("UNBLOCK <id> [TIMEOUT|ERROR]", "End another client's waiting."),
    ("UNPAUSE", "End a pause."),
];

/// `CLIENT subcommand …`
pub(super) fn client(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    match resolve_subcommand(ctx.spec, args)?.name {
        "caching" => tracking::caching(ctx, args),
        "capa" => {
            if (2..args.len()).any(|at| args.is(at, "redirect")) {
                ctx.session.client.facts().capabilities = "r";
            }
            ctx.session.modes.is_shared |= (2..args.len()).any(|at| args.is(at, "shared"));
            // Ignore unknown capabilities: they may belong to another server.
            if args.from(2).any(|capability| capability.eq_ignore_ascii_case(TOPOLOGY_CAPABILITY.as_bytes())) {
                ctx.session.client.subscribe_to_topology();
            }
            ctx.reply.ok();
            Ok(())
        }
        "getname" => getname(ctx),
        "getredir" => tracking::getredir(ctx),
        "id" => {
            let id = i64::try_from(ctx.session.client.id).unwrap_or(i64::MAX);
            ctx.reply.integer(id);
            Ok(())
        }
        "info" => info(ctx, args),
        "kill" => kill(ctx, args),
        "list" => list(ctx, args),
        "no-evict" => no_evict(ctx, args),
        "no-touch" => no_touch(ctx, args),
        "pause" => pause(ctx, args),
        "reply" => reply(ctx, args),
        "setinfo" => setinfo(ctx, args),
        "setname" => setname(ctx, args),
        "tracking" => tracking::tracking(ctx, args),
        "trackinginfo" => tracking::trackinginfo(ctx),
        "unblock" => unblock(ctx, args),
        "unpause" => unpause(ctx),
        _ => {
            help::reply(ctx, args, HELP);
            Ok(())
        }
    }
}

/// The maximum length of a client's name, which CLIENT LIST prints on one line.
const NAME_LEN_MAX: usize = 64 * 1024;

/// `CLIENT SETNAME name`
fn setname(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let name = checked_name(args.get(2))?;
    ctx.session.client.facts().name = name;
    ctx.reply.ok();
    Ok(())
}

/// `CLIENT GETNAME`
fn getname(ctx: &mut Ctx<'_, '_>) -> CommandResult {
    let facts = ctx.session.client.facts();
    ctx.reply.optional_bulk((!facts.name.is_empty()).then_some(facts.name.as_bytes()));
    Ok(())
}

/// `CLIENT SETINFO LIB-NAME|LIB-VER value`
fn setinfo(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let option = String::from_utf8_lossy(args.get(2));
    let is_name = args.is(2, "lib-name");
    if !is_name && !args.is(2, "lib-ver") {
        return Err(CommandError::err(format_args!("Unrecognized option '{option}'")));
    }
    let Some(value) = to_name_if_valid(args.get(3)) else {
        return Err(CommandError::err(format_args!("{option} cannot contain spaces, newlines or special characters.")));
    };

    let mut facts = ctx.session.client.facts();
    *(if is_name { &mut facts.lib_name } else { &mut facts.lib_ver }) = value;
    drop(facts);
    ctx.reply.ok();
    Ok(())
}

/// Checks a name for CLIENT LIST.
///
/// # Errors
/// It is too long, or contains spaces, line ends or control characters.
pub(in crate::handlers::connection) fn checked_name(name: &[u8]) -> Result<String, CommandError> {
    to_name_if_valid(name)
        .ok_or_else(|| CommandError::err("Client names cannot contain spaces, newlines or special characters."))
}

fn to_name_if_valid(text: &[u8]) -> Option<String> {
    let is_printable = text.len() <= NAME_LEN_MAX && text.iter().all(|byte| (b'!'..=b'~').contains(byte));
    is_printable.then(|| String::from_utf8_lossy(text).into_owned())
}

/// `CLIENT PAUSE timeout-ms [WRITE|ALL]`
fn pause(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    if args.len() > 4 {
        return Err(crate::handlers::unknown_subcommand_error(ctx.spec, args));
    }
    let all = args.len() == 3 || args.is(3, "all");
    if !all && !args.is(3, "write") {
        return Err(CommandError::err("CLIENT PAUSE mode must be WRITE or ALL"));
    }

    let timeout_ms =
        number::parse_i64(args.get(2)).ok_or_else(|| CommandError::err("timeout is not an integer or out of range"))?;
    let timeout_ms = u64::try_from(timeout_ms).map_err(|_| CommandError::err("timeout is negative"))?;
    let until = Some(ctx.now().saturating_add(timeout_ms))
        .filter(|until| *until <= UnixTime::SIGNED_MAX)
        .ok_or_else(|| CommandError::err("timeout is out of range"))?;

    ctx.node.pause.begin(until, all, ctx.now());
    ctx.reply.ok();
    Ok(())
}

/// `CLIENT UNPAUSE`
fn unpause(ctx: &mut Ctx<'_, '_>) -> CommandResult {
    ctx.node.pause.end();
    ctx.reply.ok();
    Ok(())
}

/// `CLIENT UNBLOCK id [TIMEOUT|ERROR]`
fn unblock(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    if args.len() > 4 {
        return Err(crate::handlers::unknown_subcommand_error(ctx.spec, args));
    }
    let with_error = args.len() == 4 && args.is(3, "error");
    if args.len() == 4 && !with_error && !args.is(3, "timeout") {
        return Err(CommandError::err("CLIENT UNBLOCK reason should be TIMEOUT or ERROR"));
    }

    let id = u64::try_from(args.integer(2)?).unwrap_or(0);
    let ending = RemoteUnblocks::new();
    let is_unblocked = ctx.node.blocked.unblock(&ctx.node.stats, id, with_error)
        || ctx
            .node
            .clients
            .get(id)
            .filter(|client| client.request_remote_unblock(with_error))
            .inspect(|client| ending.add_client_to_await(client))
            .is_some();
    ending.reply_when_unblocked(ctx, TimeoutReply::Count(is_unblocked.into()));
    Ok(())
}

/// Delays the reply to CLIENT KILL or CLIENT UNBLOCK until the affected clients' blocked commands at other nodes have
/// ended. Otherwise one of them could still pop an element that is pushed after the reply.
struct RemoteUnblocks {
    ended: CancellationToken,
    guard: Arc<DropGuard>,
}

impl RemoteUnblocks {
    /// How long to wait for the other nodes, which may never reply.
    const TIMEOUT_MS: u64 = 1000;

    fn new() -> Self {
        let ended = CancellationToken::new();
        Self { guard: Arc::new(ended.clone().drop_guard()), ended }
    }

    fn add_client_to_await(&self, client: &Client) {
        client.hold_during_remote_wait(&self.guard);
    }

    fn reply_when_unblocked(self, ctx: &mut Ctx<'_, '_>, on_timeout: TimeoutReply) {
        drop(self.guard);
        if self.ended.is_cancelled() || ctx.session.modes.closes {
            return on_timeout.write(&mut ctx.reply);
        }

        let keys = Vec::new();
        let timeout_ms = Some(Self::TIMEOUT_MS);
        let until = Some(self.ended);
        ctx.block_with_spec(BlockSpec {
            keys,
            timeout_ms,
            on_timeout,
            wakes_on_delete: false,
            resolved: None,
            load: None,
            until,
        });
    }
}

/// `CLIENT REPLY ON|OFF|SKIP`
fn reply(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    if args.is(2, "on") {
        ctx.session.modes.reply_mode = ReplyMode::On;
        ctx.reply.ok();
    } else if args.is(2, "off") {
        ctx.session.modes.reply_mode = ReplyMode::Off;
    } else if args.is(2, "skip") {
        if ctx.session.modes.reply_mode != ReplyMode::Off {
            ctx.session.modes.reply_mode = ReplyMode::SkipNext;
        }
    } else {
        return Err(CommandError::Syntax);
    }

    ctx.session.update_is_plain();
    Ok(())
}

/// `CLIENT NO-EVICT ON|OFF`
fn no_evict(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let on = parse_on_off(args)?;
    ctx.session.client.facts().no_evict = on;
    ctx.reply.ok();
    Ok(())
}

/// `CLIENT NO-TOUCH ON|OFF`
fn no_touch(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let on = parse_on_off(args)?;
    ctx.session.modes.no_touch = on;
    ctx.session.client.facts().no_touch = on;
    ctx.reply.ok();
    Ok(())
}

fn parse_on_off(args: &Args<'_>) -> Result<bool, CommandError> {
    match (args.is(2, "on"), args.is(2, "off")) {
        (true, _) => Ok(true),
        (_, true) => Ok(false),
        _ => Err(CommandError::Syntax),
    }
}

/// `CLIENT INFO`
fn info(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let client = ctx.session.client.clone();
    let mut text = String::new();
    append_client_info_line(&mut text, ctx, args, &client);
    ctx.reply.verbatim(*b"txt", text.as_bytes());
    Ok(())
}

/// `CLIENT LIST [filter value …]`
fn list(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let mut text = String::new();
    let filter = Filter::parse(ctx, args, false)?;
    for client in ctx.node.clients.all().iter().filter(|client| filter.selects(ctx, client)) {
        append_client_info_line(&mut text, ctx, args, client);
    }
    ctx.reply.verbatim(*b"txt", text.as_bytes());
    Ok(())
}

fn append_client_info_line(text: &mut String, ctx: &Ctx<'_, '_>, args: &Args<'_>, client: &Client) {
    let is_self = client.id == ctx.session.client.id;
    if client.mailbox.is_closing() && !is_self {
        return;
    }
    let running = rondache_protocol::command::lookup(ctx.spec.name.as_bytes())
        .filter(|_| is_self)
        .map(|index| LastCommand::of(index, args));
    write_client_list_line(text, client, ctx.now(), running);
    text.push('\n');
}

/// `CLIENT KILL addr | filter value [filter value …]`
fn kill(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let filter = if args.len() == 3 { Filter::of_addr(args.get(2)) } else { Filter::parse(ctx, args, true)? };

    let ending = RemoteUnblocks::new();
    let mut killed = 0;
    for client in ctx.node.clients.all() {
        if client.mailbox.is_closing() || !filter.selects(ctx, &client) {
            continue;
        }

        killed += 1;
        if client.id == ctx.session.client.id {
            // The connection closes after the reply.
            ctx.session.modes.closes = true;
        } else {
            client.mailbox.close(CloseReason::Killed);
            ending.add_client_to_await(&client);
        }
    }

    match args.len() {
        3 if killed == 0 => return Err(CommandError::err("No such client")),
        3 => ending.reply_when_unblocked(ctx, TimeoutReply::Ok),
        _ => ending.reply_when_unblocked(ctx, TimeoutReply::Count(killed)),
    }
    Ok(())
}
