//! Connections: <https://valkey.io/commands/?group=connection>.

mod client;

use rondache_acl::user::DEFAULT_USER;
use rondache_node::{
    Node,
    session::{ReplyMode, Session, transaction::end},
};
use rondache_protocol::{command::lookup, resp::writer::RespVersion};
use rondache_request::{
    REDIS_VERSION,
    args::Args,
    error::{CommandError, CommandResult, WRONG_PASSWORD},
    keys::parse_db_index,
    timeout::TimeoutReply,
};
use rondache_store::util::number;

use super::{
    ctx::{Ctx, HandlerList},
    topology::reported_master_addr,
};

/// The handlers of this command family, by command name.
pub(super) const HANDLERS: HandlerList = &[
    ("auth", auth),
    ("client", client::client),
    ("echo", echo),
    ("hello", hello),
    ("monitor", monitor),
    ("ping", ping),
    ("quit", quit),
    ("reset", reset),
    ("select", select),
];

/// `AUTH [username] password`
fn auth(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let is_logged_in = match args.len() {
        2 if ctx.settings.users.default_user().allows_login_without_password() => {
            return Err(CommandError::err(
                "AUTH <password> called without any password configured for the default user. Are you sure your \
                 configuration is correct?",
            ));
        }
        2 => log_in(ctx, args, DEFAULT_USER.as_bytes(), args.get(1))?,
        3 => log_in(ctx, args, args.get(1), args.get(2))?,
        _ => return Err(CommandError::Syntax),
    };
    if is_logged_in {
        ctx.reply.ok();
    }
    Ok(())
}

/// Logs the client in. Returns `false` if the password is wrong and the error is delayed, because too many logins from
/// this address have failed. Then the handler must return without a reply.
///
/// # Errors
/// The user or the password is wrong.
fn log_in(ctx: &mut Ctx<'_, '_>, args: &Args<'_>, name: &[u8], password: &[u8]) -> Result<bool, CommandError> {
    if ctx.waiting.is_in_transaction_or_script() {
        // A transaction may run on another node, which cannot log this connection in. A transaction also cannot wait,
        // so it would bypass the delay after wrong passwords.
        return Err(CommandError::err("a transaction cannot log in"));
    }

    // Load the current settings instead of the batch's snapshot, because an earlier command of the batch may have
    // changed the users.
    let users = ctx.node.settings.load().users.clone();
    if let Some(user) = users.log_in(name, password) {
        ctx.session.log_in(user, &users);
        ctx.node.note_login(&ctx.session.client, user);
        return Ok(true);
    }

    let delay_ms = ctx.node.note_failed_login(&ctx.session.client, args, name);
    if delay_ms == 0 {
        return Err(WRONG_PASSWORD);
    }

    if let Some(index) = lookup(args.get(0)) {
        ctx.stats.count_failure(index, &WRONG_PASSWORD);
    }
    ctx.block(Vec::new(), Some(delay_ms), TimeoutReply::WrongPassword);
    Ok(false)
}

/// The server's name. Clients derive from it which commands they may use, so it is that of Redis.
const REPORTED_SERVER_NAME: &str = "redis";

/// `HELLO [protover [AUTH username password] [SETNAME name] [SHARED] [CLUSTERID]]`
///
/// `SHARED` does the same as `CLIENT CAPA shared`. `CLUSTERID` adds the cluster's id to the reply. They are options of
/// HELLO, because ACLs never forbid HELLO.
fn hello(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let version = if args.len() > 1 { Some(protocol_version(args.get(1))?) } else { None };
    let mut credentials = None;
    let mut client_name = None;
    let mut wants_cluster_id = false;
    let mut index = 2;
    while index < args.len() {
        let more = args.len() - 1 - index;
        if args.is(index, "auth") && more >= 2 {
            credentials = Some((args.get(index + 1), args.get(index + 2)));
            index += 3;
        } else if args.is(index, "setname") && more >= 1 {
            client_name = Some(client::checked_name(args.get(index + 1))?);
            index += 2;
        } else if args.is(index, "shared") {
            ctx.session.modes.is_shared = true;
            index += 1;
        } else if args.is(index, "clusterid") {
            wants_cluster_id = true;
            index += 1;
        } else {
            let option = String::from_utf8_lossy(args.get(index));
            return Err(CommandError::err(format_args!("Syntax error in HELLO option '{option}'")));
        }
    }

    if let Some((user, password)) = credentials
        && !log_in(ctx, args, user, password)?
    {
        return Ok(());
    }
    if !ctx.session.login.is_authenticated && !ctx.settings.users.default_user().allows_login_without_password() {
        return Err(CommandError::coded(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> \
             <pass> option can be used to authenticate the client and select the RESP protocol version at the same time",
        ));
    }

    if let Some(client_name) = client_name {
        ctx.session.client.facts().name = client_name;
    }
    if let Some(version) = version {
        ctx.session.set_resp(version);
        ctx.reply.set_version(version);
    }

    write_hello_reply(ctx, wants_cluster_id);
    Ok(())
}

fn protocol_version(arg: &[u8]) -> Result<RespVersion, CommandError> {
    match number::parse_i64(arg) {
        Some(2) => Ok(RespVersion::V2),
        Some(3) => Ok(RespVersion::V3),
        Some(_) => Err(CommandError::coded("NOPROTO unsupported protocol version")),
        None => Err(CommandError::coded("ERR Protocol version is not an integer or out of range")),
    }
}

fn write_hello_reply(ctx: &mut Ctx<'_, '_>, wants_cluster_id: bool) {
    let is_resp3 = ctx.reply.is_resp3();
    let id = i64::try_from(ctx.session.client.id).unwrap_or(i64::MAX);
    let is_replica =
        ctx.session.caller.is_on_replica_port() && reported_master_addr(ctx, &ctx.node.cluster_status()).is_some();
    let role = if is_replica { "replica" } else { "master" };
    let mode = match ctx.session.caller {
        caller if caller.is_redirected() => "cluster",
        caller if caller.is_on_sentinel_port() => "sentinel",
        _ => "standalone",
    };

    let reply = &mut ctx.reply;
    let zone = &ctx.settings.cluster.zone;
    reply.map(7 + usize::from(!zone.is_empty()) + usize::from(wants_cluster_id));
    reply.bulk(b"server");
    reply.bulk(REPORTED_SERVER_NAME.as_bytes());
    reply.bulk(b"version");
    reply.bulk(REDIS_VERSION.as_bytes());
    reply.bulk(b"proto");
    reply.integer(if is_resp3 { 3 } else { 2 });
    reply.bulk(b"id");
    reply.integer(id);
    reply.bulk(b"mode");
    reply.bulk(mode.as_bytes());
    reply.bulk(b"role");
    reply.bulk(role.as_bytes());
    reply.bulk(b"modules");
    reply.array(0);

    if !zone.is_empty() {
        reply.bulk(b"availability_zone");
        reply.bulk(zone.as_bytes());
    }
    if wants_cluster_id {
        reply.bulk(b"cluster_id");
        reply.bulk(ctx.node.cluster_status().cluster_id.as_bytes());
    }
}

/// `MONITOR`
fn monitor(ctx: &mut Ctx<'_, '_>, _: &Args<'_>) -> CommandResult {
    if ctx.waiting.is_in_transaction_or_script() {
        return Err(CommandError::err("MONITOR isn't allowed for DENY BLOCKING client"));
    }
    ctx.node.hub.monitors.add(&ctx.session.client);
    ctx.reply.ok();
    Ok(())
}

/// `PING [message]`
fn ping(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    if args.len() > 2 {
        return Err(CommandError::Arity("ping".into()));
    }

    if ctx.session.is_resp2_subscriber() {
        // A RESP2 client with subscriptions expects only messages, so the reply has the form of a message.
        ctx.reply.array(2);
        ctx.reply.bulk(b"pong");
        ctx.reply.bulk(args.get(1));
    } else if args.len() == 2 {
        ctx.reply.bulk(args.get(1));
    } else {
        ctx.reply.simple("PONG");
    }
    Ok(())
}

/// `ECHO message`
fn echo(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    ctx.reply.bulk(args.get(1));
    Ok(())
}

/// `QUIT`
fn quit(ctx: &mut Ctx<'_, '_>, _: &Args<'_>) -> CommandResult {
    ctx.session.modes.closes = true;
    ctx.reply.ok();
    Ok(())
}

/// `RESET`: restores the initial state of the connection, except for the reported library name.
fn reset(ctx: &mut Ctx<'_, '_>, _: &Args<'_>) -> CommandResult {
    end(ctx.session, ctx.ks);
    ctx.session.unregister(&ctx.node.hub);

    // Write pending push messages before the reply. After RESET the client would mistake them for replies.
    let mailbox = &ctx.session.client.mailbox;
    while mailbox.has_pending() && mailbox.take(ctx.reply.buf()).is_none() {}

    let session = &mut *ctx.session;
    session.set_resp(RespVersion::V2);
    session.db = 0;
    session.modes.no_touch = false;
    session.modes.reads_replicas = false;
    session.client.facts().is_readonly = false;
    session.modes.reply_mode = ReplyMode::On;
    session.log_out(&ctx.node.settings.load().users);
    {
        let mut facts = session.client.facts();
        facts.name.clear();
        facts.db = 0;
        facts.no_touch = false;
        facts.no_evict = false;
    }
    session.update_is_plain();

    ctx.reply.set_version(RespVersion::V2);
    ctx.reply.simple("RESET");
    Ok(())
}

/// `SELECT index`
fn select(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let db = parse_db_index(args, 1)?;
    check_may_select(ctx.node, ctx.session, db)?;
    ctx.session.db = db;
    ctx.session.client.facts().db = db;
    ctx.reply.ok();
    Ok(())
}

pub(crate) fn check_may_select(node: &Node, session: &Session, db: usize) -> CommandResult {
    if session.caller.is_redirected() && db != 0 && node.store.database(db).whole_slot().is_none() {
        return Err(CommandError::err(
            "SELECT is not allowed in cluster mode, except for a whole database; on the main port it is",
        ));
    }
    Ok(())
}
