//! The commands about entries: XADD, XLEN, XRANGE, XREVRANGE, XSETID, XTRIM.

use rondache_protocol::resp::writer::{ReplyWriter, shared};
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
};
use rondache_store::{
    key::Key,
    observer::EventClass,
    types::{
        limits::EncodingLimits,
        stream::{Entry, Id, Keep, Trim},
    },
};

use super::{RequestedId, note_metadata_change};
use crate::handlers::{ctx::Ctx, stream};

/// The largest sum of an entry's fields and values in bytes.
const ENTRY_LEN_MAX: usize = 1 << 30;

/// Without LIMIT, a trim with `~` removes up to this many stream nodes (blocks of entries).
const STREAM_NODES_TRIMMED_MAX: usize = 100;

/// `XADD key [NOMKSTREAM] [MAXLEN | MINID [= | ~] threshold [LIMIT count]] * | id field value [field value …]`
pub(super) fn xadd(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let options = AddOrTrimOptions::parse(args, true, &ctx.settings.encoding)?;
    let fields_at = options.id_at + 1;
    if args.len() < fields_at + 2 || !(args.len() - fields_at).is_multiple_of(2) {
        return Err(CommandError::Arity("xadd".into()));
    }
    if options.id == RequestedId::Exactly(Id::MIN) {
        return Err(CommandError::err("The ID specified in XADD must be greater than 0-0"));
    }
    if args.from(fields_at).map(<[u8]>::len).sum::<usize>() > ENTRY_LEN_MAX {
        return Err(CommandError::err("Elements are too large to be stored"));
    }

    let key = ctx.key(args, 1);
    let now = ctx.now();
    if options.needs_stream && ctx.ks.stream_mut(&key)?.is_none() {
        ctx.reply.null();
        return Ok(());
    }

    // It is safe to create the stream before checking the id: a new stream accepts every id, so no error can leave an
    // empty stream behind.
    let log = &mut ctx.ks.stream_or_insert(&key)?.log;
    let id = options.id.resolve(log.last_id, now)?;
    let pairs = (fields_at..args.len()).step_by(2).map(|at| (args.get(at), args.get(at + 1)));
    log.append(id, pairs, ctx.settings.encoding.stream_node_limit());
    let trimmed = options.trim.map_or(0, |trim| log.trim(trim));
    let len = log.len();

    ctx.notify_changed(&key, EventClass::STREAM, "xadd");
    if trimmed > 0 {
        ctx.ks.publish_event(&key, EventClass::STREAM, "xtrim");
    }

    let id = id.text();
    if ctx.ks.records_effects() {
        let mut digits = itoa::Buffer::new();
        let mut words: Vec<&[u8]> = vec![b"XADD", key.bytes];
        if trimmed > 0 {
            words.extend([&b"MAXLEN"[..], b"=", digits.format(len).as_bytes()]);
        }
        words.push(id.as_bytes());
        words.extend(args.from(fields_at));
        ctx.ks.record_effect(&key, &words);
    }

    ctx.reply.bulk(id.as_bytes());
    Ok(())
}

/// `XTRIM key MAXLEN | MINID [= | ~] threshold [LIMIT count]`
pub(super) fn xtrim(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let options = AddOrTrimOptions::parse(args, false, &ctx.settings.encoding)?;
    let key = ctx.key(args, 1);
    let Some((trim, stream)) = options.trim.zip(ctx.ks.stream_mut(&key)?) else {
        ctx.reply.integer(0);
        return Ok(());
    };

    let trimmed = stream.log.trim(trim);
    let len = stream.log.len();
    if trimmed > 0 {
        ctx.notify_changed(&key, EventClass::STREAM, "xtrim");
        // Replicate an exact trim. An approximate one removes whole blocks of entries, whose boundaries may differ on a
        // replica.
        let mut digits = itoa::Buffer::new();
        ctx.ks.record_effect(&key, &[b"XTRIM", key.bytes, b"MAXLEN", b"=", digits.format(len).as_bytes()]);
    }

    ctx.reply.count(trimmed);
    Ok(())
}

/// The options of XADD and XTRIM.
struct AddOrTrimOptions {
    trim: Option<Trim>,
    /// `NOMKSTREAM`: do not create a missing stream.
    needs_stream: bool,
    id: RequestedId,
    id_at: usize,
}

impl AddOrTrimOptions {
    /// Parses the options. `is_xadd` is set for XADD, where an id follows them.
    fn parse(args: &Args<'_>, is_xadd: bool, limits: &EncodingLimits) -> Result<Self, CommandError> {
        let mut keep = None;
        let mut whole_nodes_only = false;
        let mut limit = None;
        let mut needs_stream = false;
        let mut id = RequestedId::Now;
        let mut at = 2;

        while at < args.len() {
            let has_value = at + 1 < args.len();
            if is_xadd && args.get(at) == b"*" {
                break;
            } else if has_value && (args.is(at, "maxlen") || args.is(at, "minid")) {
                if keep.is_some() {
                    return Err(syntax_error("MAXLEN and MINID options at the same time are not compatible"));
                }
                let is_marked = at + 2 < args.len() && matches!(args.get(at + 1), b"=" | b"~");
                whole_nodes_only = is_marked && args.get(at + 1) == b"~";
                let value_at = at + 1 + usize::from(is_marked);
                keep = Some(match args.is(at, "maxlen") {
                    true => Keep::Last(parse_non_negative(args, value_at, "MAXLEN")?),
                    false => Keep::From(stream::parse_id(args.get(value_at), 0)?),
                });
                at = value_at;
            } else if has_value && args.is(at, "limit") {
                at += 1;
                limit = Some(parse_non_negative(args, at, "LIMIT")?);
            } else if is_xadd && args.is(at, "nomkstream") {
                needs_stream = true;
            } else if is_xadd {
                id = RequestedId::parse(args.get(at))?;
                break;
            } else {
                return Err(CommandError::Syntax);
            }
            at += 1;
        }

        if keep.is_none() && limit.is_some_and(|limit| limit > 0) {
            return Err(syntax_error("LIMIT cannot be used without specifying a trimming strategy"));
        }
        if keep.is_none() && !is_xadd {
            return Err(syntax_error("XTRIM must be called with a trimming strategy"));
        }
        if limit.is_some() && !whole_nodes_only {
            return Err(syntax_error("LIMIT cannot be used without the special ~ option"));
        }

        let max = match limit {
            None if whole_nodes_only => default_trim_limit(limits),
            None | Some(0) => usize::MAX,
            Some(limit) => limit,
        };
        let trim = keep.map(|keep| Trim { keep, whole_nodes_only, max });
        Ok(Self { trim, needs_stream, id, id_at: at })
    }
}

fn syntax_error(text: &str) -> CommandError {
    CommandError::err(format_args!("syntax error, {text}"))
}

fn parse_non_negative(args: &Args<'_>, index: usize, option: &str) -> Result<usize, CommandError> {
    usize::try_from(args.integer(index)?)
        .map_err(|_| CommandError::err(format_args!("The {option} argument must be >= 0.")))
}

/// The largest number of entries that a trim with `~` removes, if it has no LIMIT.
fn default_trim_limit(limits: &EncodingLimits) -> usize {
    match limits.stream_node_max_entries.saturating_mul(STREAM_NODES_TRIMMED_MAX) {
        0 => 10_000,
        max => max.min(1_000_000),
    }
}

/// `XLEN key`
pub(super) fn xlen(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let len = ctx.ks.read_stream(&key)?.map_or(0, |stream| stream.log.len());
    ctx.reply.count(len);
    Ok(())
}

/// `XSETID key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]`
pub(super) fn xsetid(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let last_id = stream::parse_id(args.get(2), 0)?;
    let mut added = None;
    let mut max_removed_id = Id::MIN;
    for at in (3..args.len()).step_by(2) {
        if at + 1 < args.len() && args.is(at, "entriesadded") {
            let positive = u64::try_from(args.integer(at + 1)?);
            added = Some(positive.map_err(|_| CommandError::err("entries_added must be positive"))?);
        } else if at + 1 < args.len() && args.is(at, "maxdeletedid") {
            max_removed_id = stream::parse_id(args.get(at + 1), 0)?;
            if last_id < max_removed_id {
                return Err(xsetid_too_small_error("ID", "provided max_deleted_entry_id"));
            }
        } else {
            return Err(CommandError::Syntax);
        }
    }

    let key = ctx.key(args, 1);
    let log = &mut ctx.ks.stream_mut(&key)?.ok_or(CommandError::NoSuchKey)?.log;
    if last_id < log.max_removed_id {
        return Err(CommandError::err("The ID specified in XSETID is smaller than current max_deleted_entry_id"));
    }
    if log.last_entry_id().is_some_and(|last| last_id < last) {
        return Err(xsetid_too_small_error("ID", "target stream top item"));
    }
    if !log.is_empty() && added.is_some_and(|added| added < log.len() as u64) {
        return Err(xsetid_too_small_error("entries_added", "target stream length"));
    }

    log.last_id = last_id;
    log.added = added.unwrap_or(log.added);
    if max_removed_id != Id::MIN {
        log.max_removed_id = max_removed_id;
    }

    note_metadata_change(ctx, &key, "xsetid");
    ctx.reply.ok();
    Ok(())
}

fn xsetid_too_small_error(what: &str, than: &str) -> CommandError {
    CommandError::err(format_args!("The {what} specified in XSETID is smaller than the {than}"))
}

/// `XRANGE key start end [COUNT count]`
pub(super) fn xrange(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    reply_range(ctx, args, false)
}

/// `XREVRANGE key end start [COUNT count]`
pub(super) fn xrevrange(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    reply_range(ctx, args, true)
}

fn reply_range(ctx: &mut Ctx<'_, '_>, args: &Args<'_>, is_reversed: bool) -> CommandResult {
    let ids = if is_reversed { stream::parse_id_range(args, 3, 2)? } else { stream::parse_id_range(args, 2, 3)? };
    let mut count = usize::MAX;
    for at in (4..args.len()).step_by(2) {
        if at + 1 == args.len() || !args.is(at, "count") {
            return Err(CommandError::Syntax);
        }
        count = stream::parse_count(args, at + 1)?;
    }

    let key = ctx.key(args, 1);
    match ctx.ks.read_stream(&key)? {
        None => ctx.reply.raw(shared::EMPTY_ARRAY),
        Some(_) if count == 0 => ctx.reply.null_array(),
        Some(stream) if is_reversed => reply_entries(&mut ctx.reply, stream.log.range_back(ids).take(count)),
        Some(stream) => reply_entries(&mut ctx.reply, stream.log.range(ids).take(count)),
    }
    Ok(())
}

/// Writes an array of entries.
pub(super) fn reply_entries<'a>(reply: &mut ReplyWriter<'_>, entries: impl Iterator<Item = Entry<'a>>) {
    let open = reply.begin_aggregate();
    let count = entries.map(|entry| reply_entry(reply, &entry)).count();
    reply.end_array(open, count);
}

/// Writes an entry: its id, and a list of its fields and values.
#[inline]
pub(super) fn reply_entry(reply: &mut ReplyWriter<'_>, entry: &Entry<'_>) {
    reply.array(2);
    reply.bulk(entry.id.text().as_bytes());
    reply.array(2 * entry.len());
    for (field, value) in entry.pairs() {
        reply.bulk(field.as_bytes(&mut itoa::Buffer::new()));
        reply.bulk(value.as_bytes(&mut itoa::Buffer::new()));
    }
}

/// Writes a deleted entry: its id, and nil in place of its fields.
pub(super) fn reply_deleted_entry(reply: &mut ReplyWriter<'_>, id: Id) {
    reply.array(2);
    reply.bulk(id.text().as_bytes());
    reply.null_array();
}

/// Writes the header of a stream in the reply of XREAD and XREADGROUP. Its entries follow.
pub(super) fn reply_stream_header(reply: &mut ReplyWriter<'_>, key: &Key<'_>) {
    // RESP2 wraps each stream's name and entries in an array. In RESP3 they are a key and a value of a map.
    if !reply.is_resp3() {
        reply.array(2);
    }
    reply.bulk(key.bytes);
}
