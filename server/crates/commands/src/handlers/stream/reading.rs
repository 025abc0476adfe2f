//! XREAD and XREADGROUP.
//!
//! XREAD takes nothing away, so a new entry is sent to all clients that wait for it. Of the consumers of one group only
//! one gets it.
//!
//! An effect of XREADGROUP is the same command for one key, without waiting: a replica has the same entries, groups and
//! time, so it comes to the same result.

use std::ops::Range;

use rondache_protocol::{
    resp::writer::{OpenAggregate, ReplyWriter},
    time::UnixTime,
};
use rondache_request::{
    args::{Args, OwnedArgs},
    error::{CommandError, CommandResult},
    timeout,
    timeout::TimeoutReply,
};
use rondache_store::{
    key::Key,
    types::stream::{ConsumerKey, Group, Id, Log, PendingEntry},
};

use super::{
    entries::{reply_deleted_entry, reply_entries, reply_entry, reply_stream_header},
    no_key_or_group_error, note_metadata_change,
};
use crate::handlers::{
    ctx::{BlockSpec, Ctx},
    stream,
};

/// `XREAD [COUNT count] [BLOCK milliseconds] STREAMS key [key …] id [id …]`
pub(super) fn xread(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let request = ReadRequest::parse(args, false, ctx.now())?;

    let mut resolved = Vec::new();
    let open = ctx.reply.begin_aggregate();
    let mut served = 0;
    for index in request.keys.clone() {
        let key = ctx.key(args, index);
        let log = ctx.ks.read_stream(&key)?.map(|stream| &stream.log);
        let after = match args.get(request.id_index_for_key(index)) {
            b"$" => {
                let last_id = log.map_or(Id::MIN, |log| log.last_id);
                resolved.push((request.id_index_for_key(index), last_id.text()));
                last_id
            }
            // `+` reads the last entry. If the stream is empty, it reads the next entry that is added.
            b"+" => log.and_then(|log| log.last_id.previous()).unwrap_or(Id::MIN),
            b">" => {
                return Err(CommandError::err(
                    "The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
                ));
            }
            id => stream::parse_id(id, 0)?,
        };

        if let Some((log, from)) = log.zip(after.next())
            && log.last_entry_id().is_some_and(|last| last >= from)
        {
            reply_stream_header(&mut ctx.reply, &key);
            reply_entries(&mut ctx.reply, log.range(from..=Id::MAX).take(request.count));
            served += 1;
        }
    }

    if served > 0 {
        end_streams_reply(&mut ctx.reply, open, served);
        return Ok(());
    }

    let resolved = (!resolved.is_empty()).then(|| {
        let resolved_at =
            |at| Some(resolved[resolved.binary_search_by_key(&at, |(index, _)| *index).ok()?].1.as_bytes());
        OwnedArgs::from_parts(args.from(0).enumerate().map(|(at, arg)| resolved_at(at).unwrap_or(arg)))
    });
    request.block_or_reply_null(ctx, args, resolved);
    Ok(())
}

/// `XREADGROUP GROUP group consumer [COUNT count] [BLOCK milliseconds] [NOACK] STREAMS key [key …] id [id …]`
pub(super) fn xreadgroup(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let request = ReadRequest::parse(args, true, ctx.now())?;
    let mut wanted = Vec::with_capacity(request.keys.len());
    for index in request.keys.clone() {
        let key = ctx.key(args, index);
        let stream = ctx.ks.stream_mut(&key)?;
        if stream.and_then(|stream| stream.group_mut(request.group)).is_none() {
            return Err(no_key_or_group_error(key.bytes, request.group, " in XREADGROUP with GROUP option"));
        }
        wanted.push(match args.get(request.id_index_for_key(index)) {
            b">" => RequestedEntries::New,
            id @ (b"$" | b"+") => return Err(meaningless_id_error(id)),
            id => RequestedEntries::Pending(stream::parse_id(id, 0)?),
        });
    }

    let open = ctx.reply.begin_aggregate();
    let mut served = 0;
    for (index, wanted) in request.keys.clone().zip(wanted) {
        let key = ctx.key(args, index);
        served += usize::from(request.read_for_group(ctx, &key, args.get(request.id_index_for_key(index)), wanted)?);
    }

    match served {
        0 => request.block_or_reply_null(ctx, args, None),
        _ => end_streams_reply(&mut ctx.reply, open, served),
    }
    Ok(())
}

/// Ends the list of streams with entries. In RESP3 it is a map.
fn end_streams_reply(reply: &mut ReplyWriter<'_>, open: OpenAggregate, count: usize) {
    if reply.is_resp3() { reply.end_map(open, count) } else { reply.end_array(open, count) }
}

fn meaningless_id_error(id: &[u8]) -> CommandError {
    CommandError::err(format_args!(
        "The {} ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by \
         specifying a proper ID, or use the > ID to get new messages. The {0} ID would just return an empty result set.",
        String::from_utf8_lossy(id)
    ))
}

/// Which entries a consumer wants.
#[derive(Clone, Copy)]
enum RequestedEntries {
    /// Entries that were not yet delivered to any consumer of the group.
    New,
    /// The consumer's own pending entries after this id.
    Pending(Id),
}

/// The options of XREAD and XREADGROUP.
struct ReadRequest<'a> {
    /// Whether it is an XREADGROUP. Otherwise group and consumer are empty.
    is_group: bool,
    group: &'a [u8],
    consumer: &'a [u8],
    count: usize,
    /// `BLOCK`: how long to wait. `None` means not at all, and `Some(None)` for ever.
    timeout_ms: Option<Option<u64>>,
    /// `NOACK`: delivered entries do not become pending.
    no_ack: bool,
    /// The argument indexes of the keys. One id per key follows them.
    keys: Range<usize>,
}

impl<'a> ReadRequest<'a> {
    fn parse(args: &Args<'a>, is_group: bool, now: UnixTime) -> Result<Self, CommandError> {
        let mut request = Self {
            is_group,
            group: b"",
            consumer: b"",
            count: usize::MAX,
            timeout_ms: None,
            no_ack: false,
            keys: 0..0,
        };

        let mut has_group = false;
        let mut at = 1;
        while at < args.len() && request.keys.is_empty() {
            let behind = args.len() - at - 1;
            if args.is(at, "block") && behind > 0 {
                request.timeout_ms = Some(timeout::parse_integer_timeout_ms(args, at + 1, now)?);
                at += 2;
            } else if args.is(at, "count") && behind > 0 {
                // 0 means no limit.
                request.count =
                    Some(stream::parse_count(args, at + 1)?).filter(|count| *count > 0).unwrap_or(usize::MAX);
                at += 2;
            } else if args.is(at, "streams") && behind > 0 {
                if !behind.is_multiple_of(2) {
                    return Err(unbalanced_streams_error(is_group));
                }
                request.keys = at + 1..at + 1 + behind / 2;
            } else if args.is(at, "group") && behind > 1 {
                request.group = args.get(at + 1);
                request.consumer = args.get(at + 2);
                has_group = true;
                at += 3;
            } else if args.is(at, "noack") {
                request.no_ack = true;
                at += 1;
            } else {
                return Err(CommandError::Syntax);
            }

            if !is_group && (has_group || request.no_ack) {
                return Err(xreadgroup_only_error(if has_group { "GROUP" } else { "NOACK" }));
            }
        }

        if request.keys.is_empty() {
            return Err(CommandError::Syntax);
        }
        if is_group && !has_group {
            return Err(CommandError::err("Missing GROUP option for XREADGROUP"));
        }
        Ok(request)
    }

    /// The argument index of the id that belongs to the key at `key_at`.
    fn id_index_for_key(&self, key_at: usize) -> usize {
        key_at + self.keys.len()
    }

    /// Blocks the client if it gave `BLOCK`, and replies with nil otherwise.
    fn block_or_reply_null(self, ctx: &mut Ctx<'_, '_>, args: &Args<'_>, resolved: Option<OwnedArgs>) {
        let Some(timeout_ms) = self.timeout_ms else { return ctx.reply.null_array() };
        ctx.block_with_spec(BlockSpec {
            keys: self.keys.map(|index| args.get(index).into()).collect(),
            timeout_ms,
            on_timeout: TimeoutReply::NullArray,
            // Wake a blocked XREADGROUP when its stream is deleted, so that it gets an error.
            wakes_on_delete: self.is_group,
            resolved,
            load: None,
            until: None,
        });
    }

    /// Writes the requested entries of one stream to the reply. `id` is that stream's id argument. Returns whether the
    /// stream is part of the reply.
    fn read_for_group(
        &self,
        ctx: &mut Ctx<'_, '_>,
        key: &Key<'_>,
        id: &[u8],
        wanted: RequestedEntries,
    ) -> Result<bool, CommandError> {
        // A blocking read takes no new entries while other clients are already blocked on the stream: they come first.
        let is_behind_others = self.timeout_ms.is_some() && ctx.must_yield_to_earlier_waiters(key);
        let now = ctx.now();
        let stream = ctx.ks.stream_mut(key)?;
        let Some((group, log)) = stream.and_then(|stream| stream.group_mut(self.group)) else { return Ok(false) };

        let is_served = match wanted {
            RequestedEntries::New => !is_behind_others && log.last_entry_id().is_some_and(|last| last > group.last_id),
            RequestedEntries::Pending(_) => true,
        };
        let (consumer, is_new) = group.find_or_add_consumer(self.consumer, now);

        let mut read = GroupReadResult::default();
        if is_served {
            reply_stream_header(&mut ctx.reply, key);
            let open = ctx.reply.begin_aggregate();
            read = match wanted {
                RequestedEntries::New => self.deliver_new_entries(&mut ctx.reply, group, log, consumer, now),
                RequestedEntries::Pending(after) => {
                    self.redeliver_pending_entries(&mut ctx.reply, group, log, consumer, after, now)
                }
            };
            ctx.reply.end_array(open, read.entries);
        }

        if is_new {
            note_metadata_change(ctx, key, "xgroup-createconsumer");
        }

        if read.has_changed {
            ctx.ks.record_silent_changes(key, 1);
            let mut digits = itoa::Buffer::new();
            let count = digits.format(read.entries).as_bytes();
            let mut words: Vec<&[u8]> = vec![b"XREADGROUP", b"GROUP", self.group, self.consumer, b"COUNT", count];
            words.extend(self.no_ack.then_some(&b"NOACK"[..]));
            words.extend([b"STREAMS", key.bytes, id]);
            ctx.ks.record_effect(key, &words);
        } else if is_new {
            ctx.ks.record_effect(key, &[b"XGROUP", b"CREATECONSUMER", key.bytes, self.group, self.consumer]);
        }
        Ok(is_served)
    }

    /// Sends the entries that were not yet delivered to any consumer of the group.
    fn deliver_new_entries(
        &self,
        reply: &mut ReplyWriter<'_>,
        group: &mut Group,
        log: &Log,
        consumer: ConsumerKey,
        now: UnixTime,
    ) -> GroupReadResult {
        let from = group.last_id.next().unwrap_or(Id::MAX);
        let mut entries = 0;
        for entry in log.range(from..=Id::MAX).take(self.count) {
            group.advance(log, entry.id);
            reply_entry(reply, &entry);
            if !self.no_ack {
                group.assign_pending(entry.id, PendingEntry { consumer, delivered_at: now, deliveries: 1 });
            }
            entries += 1;
        }

        if let Some(consumer) = group.consumer_mut(consumer).filter(|_| !self.no_ack) {
            consumer.active_at = Some(now);
        }
        GroupReadResult { entries, has_changed: true }
    }

    /// Sends the consumer's pending entries again.
    fn redeliver_pending_entries(
        &self,
        reply: &mut ReplyWriter<'_>,
        group: &mut Group,
        log: &Log,
        consumer: ConsumerKey,
        after: Id,
        now: UnixTime,
    ) -> GroupReadResult {
        let pending = after.next().zip(group.consumer(consumer)).map(|(from, consumer)| consumer.pending_from(from));
        let ids: Vec<Id> = pending.into_iter().flatten().take(self.count).collect();

        let mut has_changed = false;
        for id in &ids {
            match log.get(*id) {
                Some(entry) => {
                    reply_entry(reply, &entry);
                    group.record_redelivery(*id, now);
                    has_changed = true;
                }
                None => reply_deleted_entry(reply, *id),
            }
        }
        GroupReadResult { entries: ids.len(), has_changed }
    }
}

/// The result of XREADGROUP for one stream.
#[derive(Default)]
struct GroupReadResult {
    /// The number of entries in the reply.
    entries: usize,
    /// Whether the read has changed the group's state.
    has_changed: bool,
}

fn unbalanced_streams_error(is_group: bool) -> CommandError {
    let (name, id) = if is_group { ("xreadgroup", '>') } else { ("xread", '$') };
    CommandError::err(format_args!(
        "Unbalanced '{name}' list of streams: for each stream key an ID or '{id}' must be specified."
    ))
}

fn xreadgroup_only_error(option: &str) -> CommandError {
    CommandError::err(format_args!("The {option} option is only supported by XREADGROUP. You called XREAD instead."))
}
