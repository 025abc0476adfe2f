//! DEBUG: commands for tests.

use std::time::Duration;

use rondache_config::settings::{DebugCommandAccess, Settings};
use rondache_connections::client::Client;
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
};
use rondache_store::{
    DATABASES, SHARDS,
    entry::ACCESS_MAX,
    key::Key,
    keyspace::Ttl,
    lfu,
    observer::EventClass,
    rdb,
    replicate::content::{digest_parts, digest_value},
    util::glob,
};

use crate::handlers::{ctx::Ctx, generic, help};

/// The error if DEBUG is disabled, with Redis's text.
const DEBUG_DISABLED_ERROR: CommandError = CommandError::coded(
    "ERR DEBUG command not allowed. If the enable-debug-command option is set to \"local\", you can run it from a local \
     connection, otherwise you need to set this option in the configuration file, and then restart the server.",
);

/// The longest DEBUG SLEEP.
const SLEEP_S_MAX: f64 = 3600.0;
/// The number of hex digits of a digest. Clients expect the length of a SHA-1.
const DIGEST_DIGITS: usize = 40;
/// The length of the RDB version and checksum at the end of a DUMP payload.
const PAYLOAD_FOOTER_LEN: usize = 10;

/// Whether `enable-debug-command` lets a client call DEBUG.
///
/// # Errors
/// The client may not call DEBUG.
pub(crate) fn check_allowed(settings: &Settings, client: &Client) -> CommandResult {
    let is_allowed = match settings.debug_command {
        DebugCommandAccess::No => false,
        DebugCommandAccess::Yes => true,
        DebugCommandAccess::Local => client.addr.ip().to_canonical().is_loopback(),
    };
    if is_allowed { Ok(()) } else { Err(DEBUG_DISABLED_ERROR) }
}

/// `DEBUG subcommand [argument …]`
pub(super) fn debug(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    check_allowed(ctx.settings, &ctx.session.client)?;

    let name = args.get(1).to_ascii_lowercase();
    match (name.as_slice(), args.len()) {
        (b"help", 2) => reply_help(ctx, args),
        (b"sleep", 3) => return sleep(ctx, args),
        (b"set-active-expire", 3) => {
            let is_on = args.integer(2)? != 0;
            ctx.node.housekeeping.switch_active_expiry(is_on);
            ctx.reply.ok();
        }
        (b"set-disable-deny-scripts", 3) => {
            let allows_all = args.integer(2)? != 0;
            ctx.node.scripts.set_allows_all_commands(allows_all);
            ctx.reply.ok();
        }
        (b"set-skip-checksum-validation", 3) => {
            ctx.node
                .settings
                .update(|settings| args.integer(2).map(|skips| settings.payload_checks.checksum = skips == 0))?;
            ctx.reply.ok();
        }
        (b"pause-cron", 3) => {
            let pauses = args.integer(2)? != 0;
            ctx.node.housekeeping.pause(pauses);
            ctx.reply.ok();
        }
        (b"object", 3 | 4) => return object(ctx, args),
        (b"listpack", 3) => return listpack(ctx, args),
        // Accept and ignore these: they tune Redis internals that do not exist here.
        (b"quicklist-packed-threshold", 3) | (b"replybuffer", 4) => ctx.reply.ok(),
        (b"digest", 2) => digest_all(ctx),
        (b"digest-value", 2..) => digest_values(ctx, args),
        (b"protocol", 3) => return protocol(ctx, args),
        (b"error", 3) => return Err(CommandError::Other(String::from_utf8_lossy(args.get(2)).into_owned().into())),
        (b"populate", 3..=5) => return populate(ctx, args),
        (b"stringmatch-len", 4) => return stringmatch(ctx, args),
        (b"reload", _) => return reload(ctx),
        (b"loadaof", _) => return Err(CommandError::err("this server keeps no log that it could load")),
        _ => {
            return Err(CommandError::err(format_args!(
                "unknown subcommand or wrong number of arguments for '{}'. Try DEBUG HELP.",
                String::from_utf8_lossy(&args.get(1)[..args.get(1).len().min(128)])
            )));
        }
    }
    Ok(())
}

fn reply_help(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) {
    help::reply(
        ctx,
        args,
        &[
            ("DIGEST", "A digest of all keys with their values."),
            ("DIGEST-VALUE <key> [<key> ...]", "A digest of each key's value."),
            ("ERROR <text>", "Fails with this text."),
            ("LISTPACK <key>", "Whether the key's value is packed."),
            ("OBJECT <key>", "How the key's value is stored."),
            ("PAUSE-CRON <0|1>", "Suspends the node's housekeeping."),
            ("POPULATE <count> [<prefix>] [<size>]", "Creates keys that are not there yet."),
            ("PROTOCOL <type>", "A reply of this type."),
            ("QUICKLIST-PACKED-THRESHOLD <size>", "Accepted without effect."),
            ("RELOAD", "Builds every value anew from its serialized form."),
            ("REPLYBUFFER <option> <value>", "Accepted without effect."),
            ("SET-ACTIVE-EXPIRE <0|1>", "Whether keys expire without being asked for."),
            ("SET-DISABLE-DENY-SCRIPTS <0|1>", "Whether scripts may call every command."),
            ("SET-SKIP-CHECKSUM-VALIDATION <0|1>", "Whether RESTORE accepts a wrong checksum."),
            ("SLEEP <seconds>", "Blocks the thread that serves this connection."),
            ("STRINGMATCH-LEN <length> <pattern>", "Matches a text of that length against a pattern."),
        ],
    );
}

fn sleep(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let seconds = args.float(2)?;
    if !(0.0..=SLEEP_S_MAX).contains(&seconds) {
        return Err(CommandError::err("sleep is out of range"));
    }
    std::thread::sleep(Duration::from_secs_f64(seconds));
    ctx.reply.ok();
    Ok(())
}

/// Locks the key's shard unless it is already held. The executor does not lock the keys of DEBUG.
fn ensure_key_locked(ctx: &mut Ctx<'_, '_>, key: &Key<'_>) {
    if !ctx.ks.holds(key.shard()) {
        ctx.ks.hold_shard(key.shard());
    }
}

/// `DEBUG POPULATE count [prefix] [size]`
fn populate(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let count = u64::try_from(args.integer(2)?).map_err(|_| CommandError::NotInteger)?;
    let prefix: &[u8] = if args.len() > 3 { args.get(3) } else { b"key" };
    let size = match args.len() {
        5 => Some(usize::try_from(args.integer(4)?).map_err(|_| CommandError::NotInteger)?),
        _ => None,
    };
    if size.is_some_and(|size| size > ctx.settings.bulk_len_max) {
        return Err(CommandError::err("string exceeds maximum allowed size (proto-max-bulk-len)"));
    }

    for index in 0..count {
        let mut digits = itoa::Buffer::new();
        let index = digits.format(index).as_bytes();
        let name = [prefix, b":", index].concat();
        let key = ctx.ks.key(&name);
        ensure_key_locked(ctx, &key);
        if ctx.ks.exists(&key) {
            continue;
        }

        let mut value = [b"value:", index].concat();
        if let Some(size) = size {
            value.resize(size, 0);
        }
        ctx.ks.put_string(&key, &value, Ttl::Clear);
        ctx.ks.notify_change(&key, EventClass::STRING, "set");
    }

    ctx.reply.ok();
    Ok(())
}

/// `DEBUG OBJECT key [FAST]`
fn object(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.ks.key(args.get(2));
    ensure_key_locked(ctx, &key);
    let entry = ctx.ks.peek_including_expired(&key).ok_or(CommandError::NoSuchKey)?;

    let now = ctx.ks.now();
    let payload_len = rdb::dump(entry.value(), now).map_or(0, |payload| payload.len());
    let access = entry.access_clock();
    let idle_s = (now.as_secs() as u32 & ACCESS_MAX).wrapping_sub(access) & ACCESS_MAX;
    let frequency = lfu::decayed_count(access, now.as_mins() as u32, ctx.settings.lfu_decay_minutes);

    let text = format!(
        "Value at:0x0 refcount:1 encoding:{} serializedlength:{} lru:{access} lru_seconds_idle:{idle_s} \
         lfu_freq:{frequency} lfu_access_time_minutes:{}",
        generic::encoding(entry),
        payload_len.saturating_sub(PAYLOAD_FOOTER_LEN),
        access >> 8,
    );
    ctx.reply.simple(&text);
    Ok(())
}

/// `DEBUG LISTPACK key`
fn listpack(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.ks.key(args.get(2));
    ensure_key_locked(ctx, &key);
    let entry = ctx.ks.peek(&key).ok_or(CommandError::NoSuchKey)?;
    if generic::encoding(entry) != "listpack" {
        return Err(CommandError::err("Not a listpack encoded object."));
    }
    let text = format!("A listpack of {} bytes", entry.uncompressed_memory_usage());
    ctx.reply.simple(&text);
    Ok(())
}

/// `DEBUG STRINGMATCH-LEN length pattern`: whether a text of `length` letters `a` matches.
fn stringmatch(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let len = usize::try_from(args.integer(2)?).map_err(|_| CommandError::NotInteger)?;
    if len > ctx.settings.bulk_len_max {
        return Err(CommandError::err("string exceeds maximum allowed size (proto-max-bulk-len)"));
    }
    let matches = glob::matches(args.get(3), &vec![b'a'; len], false);
    ctx.reply.integer(i64::from(matches));
    Ok(())
}

/// `DEBUG DIGEST`: equal content gives an equal digest, whatever its encoding, and the order of keys and members.
fn digest_all(ctx: &mut Ctx<'_, '_>) {
    let now = ctx.ks.now();
    let mut digest = 0;
    for db in 0..DATABASES {
        ctx.ks.select_db(db);
        ctx.ks.for_each_entry(|entry| {
            digest ^= digest_parts(&[&db.to_le_bytes(), entry.key(), &digest_value(entry, now).to_le_bytes()]);
        });
    }
    ctx.reply.simple(&digest_to_hex(digest));
}

/// `DEBUG DIGEST-VALUE key [key …]`
fn digest_values(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) {
    ctx.reply.array(args.len() - 2);
    for bytes in args.from(2) {
        let key = ctx.ks.key(bytes);
        ensure_key_locked(ctx, &key);
        let digest = ctx.ks.peek(&key).map_or(0, |entry| digest_value(entry, ctx.ks.now()));
        ctx.reply.simple(&digest_to_hex(digest));
    }
}

fn digest_to_hex(digest: u128) -> String {
    format!("{digest:0>DIGEST_DIGITS$x}")
}

/// `DEBUG PROTOCOL type`
#[expect(clippy::approx_constant, reason = "clients' tests compare these very digits")]
fn protocol(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let reply = &mut ctx.reply;
    let name = args.get(2).to_ascii_lowercase();
    match name.as_slice() {
        b"string" => reply.bulk(b"Hello World"),
        b"integer" => reply.integer(12345),
        b"double" => reply.double(3.141),
        b"bignum" => reply.big_number("1234567999999999999999999999999999999"),
        b"null" => reply.null(),
        b"array" => {
            reply.array(3);
            (0..3).for_each(|number| reply.integer(number));
        }
        b"set" => {
            reply.set(3);
            (0..3).for_each(|number| reply.integer(number));
        }
        b"map" => {
            reply.map(3);
            for number in 0..3 {
                reply.integer(number);
                reply.boolean(number == 1);
            }
        }
        b"attrib" => {
            if reply.attribute(1) {
                reply.bulk(b"key-popularity");
                reply.array(2);
                reply.bulk(b"key:123");
                reply.integer(90);
            }
            reply.bulk(b"Some real reply following the attribute");
        }
        b"push" if !reply.is_resp3() => {
            return Err(CommandError::err("RESP2 is not supported by this command"));
        }
        b"push" => {
            reply.push_message_header(2);
            reply.bulk(b"server-cpu-usage");
            reply.integer(42);
            reply.bulk(b"Some real reply following the push reply");
        }
        b"verbatim" => reply.verbatim(*b"txt", b"This is a verbatim\nstring"),
        b"true" => reply.boolean(true),
        b"false" => reply.boolean(false),
        _ => {
            return Err(CommandError::err(
                "Wrong protocol type name. Please use one of the following: \
                 string|integer|double|bignum|null|array|set|map|attrib|push|verbatim|true|false",
            ));
        }
    }
    Ok(())
}

/// `DEBUG RELOAD [NOSAVE] [NOFLUSH] [MERGE]`: rebuilds every value from its serialized form, like a server that loads a
/// snapshot, but without a file. So the options have no effect.
fn reload(ctx: &mut Ctx<'_, '_>) -> CommandResult {
    for db in 0..DATABASES {
        ctx.ks.select_db(db);
        for name in key_names(ctx) {
            dump_and_restore_key(ctx, &name)?;
        }
    }
    ctx.reply.ok();
    Ok(())
}

fn key_names(ctx: &mut Ctx<'_, '_>) -> Vec<Box<[u8]>> {
    let mut names = Vec::with_capacity(SHARDS);
    ctx.ks.for_each_entry(|entry| names.push(entry.key().into()));
    names
}

fn dump_and_restore_key(ctx: &mut Ctx<'_, '_>, name: &[u8]) -> CommandResult {
    let key = ctx.ks.key(name);
    ensure_key_locked(ctx, &key);
    let now = ctx.ks.now();
    // The key may have been deleted since the list of names was made.
    let Some(entry) = ctx.ks.peek(&key) else { return Ok(()) };
    let access = entry.access_clock();
    let Some(payload) = rdb::dump(entry.value(), now) else { return Ok(()) };
    let value = rdb::restore(&payload, &ctx.settings.encoding, rdb::RestoreChecks::ALL)?;
    ctx.ks.put_restored(&key, value, Ttl::Keep);
    ctx.ks.set_access(&key, access);
    Ok(())
}
