//! The commands about consumer groups: XACK, XGROUP, XPENDING.

use rondache_protocol::time::UnixTime;
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
};
use rondache_store::{
    key::Key,
    observer::EventClass,
    types::stream::{Group, Id},
};

use super::{no_key_or_group_error, no_such_group_error, note_metadata_change};
use crate::handlers::{ctx::Ctx, help, resolve_subcommand, stream};

/// `XACK key group id [id …]`
pub(super) fn xack(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let mut acknowledged = 0;
    let stream = ctx.ks.stream_mut(&key)?;
    if let Some((group, _)) = stream.and_then(|stream| stream.group_mut(args.get(2))) {
        let ids = stream::parse_id_list(args, 3)?;
        acknowledged = ids.into_iter().filter(|id| group.acknowledge(*id)).count();
    }
    ctx.ks.record_silent_changes(&key, acknowledged as u64);
    ctx.reply.count(acknowledged);
    Ok(())
}

/// `XGROUP CREATE | CREATECONSUMER | DELCONSUMER | DESTROY | SETID key group …`, `XGROUP HELP`
pub(super) fn xgroup(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let spec = resolve_subcommand(ctx.spec, args)?;
    if spec.name == "help" {
        help::reply(
            ctx,
            args,
            &[
                (
                    "CREATE <key> <group> <id|$> [MKSTREAM] [ENTRIESREAD <count>]",
                    "Creates a group that reads on after the id.",
                ),
                ("CREATECONSUMER <key> <group> <consumer>", "Creates a consumer."),
                ("DELCONSUMER <key> <group> <consumer>", "Removes a consumer with its pending entries."),
                ("DESTROY <key> <group>", "Removes a group."),
                ("SETID <key> <group> <id|$> [ENTRIESREAD <count>]", "Lets the group read on after another id."),
            ],
        );
        return Ok(());
    }

    let options = GroupOptions::parse(args, spec.name)?;
    let key = ctx.key(args, 2);
    let name = args.get(3);
    let now = ctx.now();
    let Some(stream) = ctx.ks.stream_mut(&key)? else {
        return if options.makes_stream { create(ctx, args, &key, &options) } else { Err(missing_key_error()) };
    };

    let last_id = stream.log.last_id;
    match (spec.name, stream.group_mut(name)) {
        ("create", _) => return create(ctx, args, &key, &options),
        ("destroy", None) => ctx.reply.integer(0),
        (_, None) => return Err(no_such_group_error(key.bytes, name)),
        ("destroy", Some(_)) => {
            stream.remove_group(name);
            // Wake the group's blocked consumers, so that they get an error.
            ctx.notify_changed(&key, EventClass::STREAM, "xgroup-destroy");
            ctx.reply.integer(1);
        }
        ("createconsumer", Some((group, _))) => {
            let is_new = group.create_consumer(args.get(4), now).is_some();
            if is_new {
                note_metadata_change(ctx, &key, "xgroup-createconsumer");
            }
            ctx.reply.integer(i64::from(is_new));
        }
        ("delconsumer", Some((group, _))) => {
            let removed = group.remove_consumer(args.get(4));
            if removed.is_some() {
                note_metadata_change(ctx, &key, "xgroup-delconsumer");
            }
            ctx.reply.count(removed.unwrap_or(0));
        }
        (_, Some((group, _))) => {
            let id = args.get(4);
            group.last_id = if id == b"$" { last_id } else { stream::parse_id_or_min_max(id, 0)? };
            group.entries_read = options.entries_read;
            note_metadata_change(ctx, &key, "xgroup-setid");
            ctx.reply.ok();
        }
    }
    Ok(())
}

fn missing_key_error() -> CommandError {
    CommandError::err(
        "The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option \
         to create an empty stream automatically.",
    )
}

/// Creates a group, and the stream if it is missing.
fn create(ctx: &mut Ctx<'_, '_>, args: &Args<'_>, key: &Key<'_>, options: &GroupOptions) -> CommandResult {
    let exact = match args.get(4) {
        b"$" => None,
        id => Some(stream::parse_id(id, 0)?),
    };

    let is_new = !ctx.ks.exists(key);
    let stream = ctx.ks.stream_or_insert(key)?;
    let group = Group::new(exact.unwrap_or(stream.log.last_id), options.entries_read);
    if !stream.add_group(args.get(3), group) {
        return Err(CommandError::coded("BUSYGROUP Consumer Group name already exists"));
    }

    if is_new {
        ctx.ks.signal_modified(key);
    }
    note_metadata_change(ctx, key, "xgroup-create");
    ctx.reply.ok();
    Ok(())
}

/// The options of XGROUP CREATE and XGROUP SETID.
struct GroupOptions {
    makes_stream: bool,
    entries_read: Option<u64>,
}

impl GroupOptions {
    fn parse(args: &Args<'_>, subcommand: &str) -> Result<Self, CommandError> {
        let mut options = Self { makes_stream: false, entries_read: None };
        let creates = subcommand == "create";
        let mut at = 5;
        while at < args.len() {
            if creates && args.is(at, "mkstream") {
                options.makes_stream = true;
            } else if (creates || subcommand == "setid") && args.is(at, "entriesread") && at + 1 < args.len() {
                at += 1;
                options.entries_read = match args.integer(at)? {
                    -1 => None,
                    count => Some(
                        u64::try_from(count)
                            .map_err(|_| CommandError::err("value for ENTRIESREAD must be positive or -1"))?,
                    ),
                };
            } else {
                return Err(wrong_arguments_error(args));
            }
            at += 1;
        }

        Ok(options)
    }
}

/// The error for invalid options of a subcommand.
pub(super) fn wrong_arguments_error(args: &Args<'_>) -> CommandError {
    let [name, subcommand] = [0, 1].map(|index| String::from_utf8_lossy(args.get(index)));
    CommandError::err(format_args!(
        "unknown subcommand or wrong number of arguments for '{subcommand}'. Try {} HELP.",
        name.to_uppercase()
    ))
}

/// `XPENDING key group [[IDLE min-idle-time] start end count [consumer]]`
pub(super) fn xpending(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let query = match args.len() {
        3 => None,
        6..=9 => Some(PendingQuery::parse(args)?),
        _ => return Err(CommandError::Syntax),
    };

    let key = ctx.key(args, 1);
    let now = ctx.now();
    let stream = ctx.ks.read_stream(&key)?;
    let group = stream.and_then(|stream| stream.group(args.get(2)));
    let group = group.ok_or_else(|| no_key_or_group_error(key.bytes, args.get(2), ""))?;

    let reply = &mut ctx.reply;
    let Some(query) = query else {
        let ends = group.pending_from(Id::MIN).next().map(|(id, _)| id).zip(group.last_pending());
        reply.array(4);
        reply.count(group.pending_len());
        let Some((first, last)) = ends else {
            reply.null();
            reply.null();
            reply.null_array();
            return Ok(());
        };
        reply.bulk(first.text().as_bytes());
        reply.bulk(last.text().as_bytes());

        let open = reply.begin_aggregate();
        let mut consumers = 0;
        for consumer in group.consumers().filter(|consumer| consumer.pending_len() > 0) {
            reply.array(2);
            reply.bulk(consumer.name());
            reply.bulk_integer(consumer.pending_len() as i64);
            consumers += 1;
        }
        reply.end_array(open, consumers);
        return Ok(());
    };

    let open = reply.begin_aggregate();
    let mut count = 0;
    query.for_each(group, now, |id, consumer, idle_ms, deliveries| {
        reply.array(4);
        reply.bulk(id.text().as_bytes());
        reply.bulk(consumer);
        reply.integer(idle_ms as i64);
        reply.integer(deliveries as i64);
        count += 1;
    });
    reply.end_array(open, count);
    Ok(())
}

/// Which pending entries XPENDING returns.
struct PendingQuery<'a> {
    ids: std::ops::RangeInclusive<Id>,
    min_idle_ms: u64,
    count: usize,
    consumer: Option<&'a [u8]>,
}

impl<'a> PendingQuery<'a> {
    fn parse(args: &Args<'a>) -> Result<Self, CommandError> {
        let mut min_idle_ms = 0;
        let mut at = 3;
        if args.is(3, "idle") {
            min_idle_ms = u64::try_from(args.integer(4)?).unwrap_or(0);
            if args.len() < 8 {
                return Err(CommandError::Syntax);
            }
            at = 5;
        }
        let count = stream::parse_count(args, at + 2)?;
        let ids = stream::parse_id_range(args, at, at + 1)?;
        Ok(Self { ids, min_idle_ms, count, consumer: (at + 3 < args.len()).then(|| args.get(at + 3)) })
    }

    /// Calls `visit` with the id of each entry, its consumer, the time since its last delivery, and the number of
    /// deliveries.
    fn for_each(&self, group: &Group, now: UnixTime, mut visit: impl FnMut(Id, &[u8], u64, u64)) {
        let owner = self.consumer.map(|name| group.find_consumer(name).and_then(|key| group.consumer(key)));
        let from = *self.ids.start();
        // If the query names a consumer, read only that consumer's pending list instead of the whole group's.
        let all = owner.is_none().then(|| group.pending_from(from).map(|(id, _)| id));
        let own = owner.flatten().map(|owner| owner.pending_from(from));
        let ids = all.into_iter().flatten().chain(own.into_iter().flatten());

        let found = ids.take_while(|id| id <= self.ids.end()).filter_map(|id| {
            let pending = group.pending(id)?;
            let idle_ms = now.ms_since(pending.delivered_at);
            (idle_ms >= self.min_idle_ms).then_some((id, pending, idle_ms))
        });
        for (id, pending, idle_ms) in found.take(self.count) {
            let name = group.consumer(pending.consumer).map_or(&[][..], |consumer| consumer.name());
            visit(id, name, idle_ms, pending.deliveries);
        }
    }
}
