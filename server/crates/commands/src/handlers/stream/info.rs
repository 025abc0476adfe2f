//! XINFO: describes streams, their consumer groups and consumers.

use rondache_protocol::{resp::writer::ReplyWriter, time::UnixTime};
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
};
use rondache_store::types::stream::{Consumer, Entry, Group, Id, Log, Stream};

use super::{
    entries::{reply_entries, reply_entry},
    groups::wrong_arguments_error,
    no_such_group_error,
};
use crate::handlers::{ctx::Ctx, help, resolve_subcommand, stream};

/// Without COUNT, `XINFO STREAM FULL` returns at most this many entries of the stream and of each pending list.
const COUNT_DEFAULT: usize = 10;

/// `XINFO CONSUMERS key group`, `XINFO GROUPS key`, `XINFO STREAM key [FULL [COUNT count]]`, `XINFO HELP`
pub(super) fn xinfo(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let spec = resolve_subcommand(ctx.spec, args)?;
    if spec.name == "help" {
        help::reply(
            ctx,
            args,
            &[
                ("CONSUMERS <key> <group>", "Describes the consumers of a group."),
                ("GROUPS <key>", "Describes the consumer groups of a stream."),
                ("STREAM <key> [FULL [COUNT <count>]]", "Describes a stream."),
            ],
        );
        return Ok(());
    }

    let key = ctx.key(args, 2);
    let now = ctx.now();
    let stream = ctx.ks.read_stream(&key)?.ok_or(CommandError::NoSuchKey)?;

    let reply = &mut ctx.reply;
    match spec.name {
        "consumers" => {
            let group = stream.group(args.get(3)).ok_or_else(|| no_such_group_error(key.bytes, args.get(3)))?;
            reply.array(group.consumers_len());
            group.consumers().for_each(|consumer| describe_consumer(reply, consumer, now));
        }
        "groups" => {
            reply.array(stream.groups().len());
            for (name, group) in stream.groups() {
                reply.map(6);
                write_field_name(reply, "name").bulk(name);
                write_field_name(reply, "consumers").count(group.consumers_len());
                write_field_name(reply, "pending").count(group.pending_len());
                describe_group_progress(reply, group, &stream.log);
            }
        }
        _ => match parse_full_option(args)? {
            None => describe_stream(reply, stream),
            Some(count) => describe_stream_fully(reply, stream, count),
        },
    }
    Ok(())
}

/// The largest number of entries that `XINFO STREAM key FULL` returns. `None` if the FULL option is not given.
fn parse_full_option(args: &Args<'_>) -> Result<Option<usize>, CommandError> {
    match args.len() {
        3 => Ok(None),
        4 if args.is(3, "full") => Ok(Some(COUNT_DEFAULT)),
        6 if args.is(3, "full") && args.is(4, "count") => match args.integer(5)? {
            ..0 => Ok(Some(COUNT_DEFAULT)),
            0 => Ok(Some(usize::MAX)),
            _ => stream::parse_count(args, 5).map(Some),
        },
        _ => Err(wrong_arguments_error(args)),
    }
}

/// Writes the name of a field. Its value must follow.
fn write_field_name<'r, 'w>(reply: &'r mut ReplyWriter<'w>, name: &str) -> &'r mut ReplyWriter<'w> {
    reply.bulk(name.as_bytes());
    reply
}

fn write_id_field(reply: &mut ReplyWriter<'_>, name: &str, id: Id) {
    write_field_name(reply, name).bulk(id.text().as_bytes());
}

fn describe_consumer(reply: &mut ReplyWriter<'_>, consumer: &Consumer, now: UnixTime) {
    let inactive_ms = consumer.active_at.map_or(-1, |active_at| now.as_ms() as i64 - active_at.as_ms() as i64);
    reply.map(4);
    write_field_name(reply, "name").bulk(consumer.name());
    write_field_name(reply, "pending").count(consumer.pending_len());
    write_field_name(reply, "idle").integer(now.ms_since(consumer.seen_at) as i64);
    write_field_name(reply, "inactive").integer(inactive_ms);
}

/// Writes the three fields that show how far a group has read.
fn describe_group_progress(reply: &mut ReplyWriter<'_>, group: &Group, log: &Log) {
    write_id_field(reply, "last-delivered-id", group.last_id);
    for (name, count) in [("entries-read", group.entries_read.map(|read| read as i64)), ("lag", group.lag(log))] {
        match count {
            Some(count) => write_field_name(reply, name).integer(count),
            None => write_field_name(reply, name).null(),
        }
    }
}

/// Writes the seven fields that XINFO STREAM returns both with and without FULL.
fn write_common_stream_fields(reply: &mut ReplyWriter<'_>, log: &Log) {
    write_field_name(reply, "length").count(log.len());
    // There is no radix tree here. Report the number of entry blocks, which correspond to its keys in Redis.
    write_field_name(reply, "radix-tree-keys").count(log.nodes().len());
    write_field_name(reply, "radix-tree-nodes").count(log.nodes().len() + 1);
    write_id_field(reply, "last-generated-id", log.last_id);
    write_id_field(reply, "max-deleted-entry-id", log.max_removed_id);
    write_field_name(reply, "entries-added").integer(log.added as i64);
    write_id_field(reply, "recorded-first-entry-id", log.first_entry_id().unwrap_or(Id::MIN));
}

fn describe_stream(reply: &mut ReplyWriter<'_>, stream: &Stream) {
    let log = &stream.log;
    reply.map(10);
    write_common_stream_fields(reply, log);
    write_field_name(reply, "groups").count(stream.groups().len());
    write_entry_field(reply, "first-entry", log.iter().next());
    write_entry_field(reply, "last-entry", log.range_back(Id::MIN..=Id::MAX).next());
}

fn write_entry_field(reply: &mut ReplyWriter<'_>, name: &str, entry: Option<Entry<'_>>) {
    match entry {
        Some(entry) => reply_entry(write_field_name(reply, name), &entry),
        None => write_field_name(reply, name).null(),
    }
}

fn describe_stream_fully(reply: &mut ReplyWriter<'_>, stream: &Stream, count: usize) {
    reply.map(9);
    write_common_stream_fields(reply, &stream.log);
    reply_entries(write_field_name(reply, "entries"), stream.log.iter().take(count));

    write_field_name(reply, "groups").array(stream.groups().len());
    for (name, group) in stream.groups() {
        reply.map(7);
        write_field_name(reply, "name").bulk(name);
        describe_group_progress(reply, group, &stream.log);

        write_field_name(reply, "pel-count").count(group.pending_len());
        write_field_name(reply, "pending").array(group.pending_len().min(count));
        for (id, pending) in group.pending_from(Id::MIN).take(count) {
            reply.array(4);
            reply.bulk(id.text().as_bytes());
            reply.bulk(group.consumer(pending.consumer).map_or(&[][..], Consumer::name));
            reply.integer(pending.delivered_at.as_ms() as i64);
            reply.integer(pending.deliveries as i64);
        }

        write_field_name(reply, "consumers").array(group.consumers_len());
        for consumer in group.consumers() {
            describe_consumer_fully(reply, group, consumer, count);
        }
    }
}

fn describe_consumer_fully(reply: &mut ReplyWriter<'_>, group: &Group, consumer: &Consumer, count: usize) {
    reply.map(5);
    write_field_name(reply, "name").bulk(consumer.name());
    write_field_name(reply, "seen-time").integer(consumer.seen_at.as_ms() as i64);
    write_field_name(reply, "active-time").integer(consumer.active_at.map_or(-1, |active_at| active_at.as_ms() as i64));
    write_field_name(reply, "pel-count").count(consumer.pending_len());
    write_field_name(reply, "pending").array(consumer.pending_len().min(count));
    for (id, pending) in consumer.pending_from(Id::MIN).take(count).filter_map(|id| Some((id, group.pending(id)?))) {
        reply.array(3);
        reply.bulk(id.text().as_bytes());
        reply.integer(pending.delivered_at.as_ms() as i64);
        reply.integer(pending.deliveries as i64);
    }
}
