//! XCLAIM and XAUTOCLAIM: give pending entries to another consumer.

use rondache_protocol::{resp::writer::ReplyWriter, time::UnixTime};
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
};
use rondache_store::{
    key::Key,
    types::stream::{ConsumerKey, Group, Id, Log, PendingEntry},
};

use super::{
    entries::{reply_entries, reply_entry},
    no_key_or_group_error, note_metadata_change,
};
use crate::handlers::{ctx::Ctx, stream};

/// XAUTOCLAIM looks at up to this many entries for each one that it may return.
const AUTOCLAIM_ATTEMPTS_PER_ENTRY: usize = 10;

/// `XCLAIM key group consumer min-idle-time id [id …] [IDLE ms] [TIME unix-time-ms] [RETRYCOUNT count] [FORCE] [JUSTID]
/// [LASTID id]`
pub(super) fn xclaim(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let now = ctx.now();
    let missing = || no_key_or_group_error(key.bytes, args.get(2), "");
    let stream = ctx.ks.stream_mut(&key)?.ok_or_else(missing)?;
    let (group, log) = stream.group_mut(args.get(2)).ok_or_else(missing)?;

    let min_idle_ms = parse_min_idle_ms(args, "XCLAIM")?;
    let ids: Vec<Id> = args.from(5).map_while(|text| Id::parse(text, 0)).collect();
    let options = ClaimOptions::parse(args, 5 + ids.len(), now)?;

    let mut claim = ClaimingConsumer::begin(group, args.get(3), now);
    if options.last_id > claim.group.last_id {
        claim.group.last_id = options.last_id;
        claim.changes += 1;
    }

    let open = ctx.reply.begin_aggregate();
    let mut claimed = 0;
    for id in ids {
        let pending = claim.group.pending(id).copied();
        let Some(entry) = log.get(id) else {
            claim.remove_from_pending(id);
            continue;
        };

        let deliveries = match pending {
            Some(pending) if now.ms_since(pending.delivered_at) < min_idle_ms => continue,
            Some(pending) => pending.deliveries,
            None if options.forces => 1,
            None => continue,
        };
        let deliveries = options.deliveries.unwrap_or(deliveries.saturating_add(u64::from(!options.only_ids)));

        claim.claim_entry(id, options.delivered_at, deliveries);
        match options.only_ids {
            true => ctx.reply.bulk(id.text().as_bytes()),
            false => reply_entry(&mut ctx.reply, &entry),
        }
        claimed += 1;
    }
    ctx.reply.end_array(open, claimed);

    let is_new = claim.is_new;
    let changes = claim.changes;
    record_claim_changes(ctx, &key, is_new, changes);
    Ok(())
}

/// `XAUTOCLAIM key group consumer min-idle-time start [COUNT count] [JUSTID]`
pub(super) fn xautoclaim(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let min_idle_ms = parse_min_idle_ms(args, "XAUTOCLAIM")?;
    let start = stream::parse_range_start(args.get(5))?;
    let (count, only_ids) = parse_xautoclaim_options(args)?;

    let key = ctx.key(args, 1);
    let now = ctx.now();
    let missing = || no_key_or_group_error(key.bytes, args.get(2), "");
    let stream = ctx.ks.stream_mut(&key)?.ok_or_else(missing)?;
    let (group, log) = stream.group_mut(args.get(2)).ok_or_else(missing)?;

    let mut claim = ClaimingConsumer::begin(group, args.get(3), now);
    let found = claim.claim_idle_entries(log, start, count, min_idle_ms, only_ids);

    ctx.reply.array(3);
    ctx.reply.bulk(found.next.unwrap_or(Id::MIN).text().as_bytes());
    if only_ids {
        reply_ids(&mut ctx.reply, &found.claimed);
    } else {
        reply_entries(&mut ctx.reply, found.claimed.iter().filter_map(|id| log.get(*id)));
    }
    reply_ids(&mut ctx.reply, &found.removed);

    let is_new = claim.is_new;
    let changes = claim.changes;
    record_claim_changes(ctx, &key, is_new, changes);
    Ok(())
}

/// Records the number of changes that XCLAIM or XAUTOCLAIM has made, because only a command with changes is replicated.
/// `is_new` is set if the command has created the consumer.
fn record_claim_changes(ctx: &mut Ctx<'_, '_>, key: &Key<'_>, is_new: bool, changes: u64) {
    ctx.ks.record_silent_changes(key, changes);
    if is_new {
        note_metadata_change(ctx, key, "xgroup-createconsumer");
    }
}

fn reply_ids(reply: &mut ReplyWriter<'_>, ids: &[Id]) {
    reply.array(ids.len());
    ids.iter().for_each(|id| reply.bulk(id.text().as_bytes()));
}

/// Parses `min-idle-time`. A negative value counts as 0.
fn parse_min_idle_ms(args: &Args<'_>, command: &str) -> Result<u64, CommandError> {
    let min_idle_ms =
        args.integer(4).map_err(|_| CommandError::err(format_args!("Invalid min-idle-time argument for {command}")))?;
    Ok(u64::try_from(min_idle_ms).unwrap_or(0))
}

/// A consumer that takes over pending entries.
struct ClaimingConsumer<'g> {
    group: &'g mut Group,
    consumer: ConsumerKey,
    /// Whether the consumer was created by this command.
    is_new: bool,
    now: UnixTime,
    changes: u64,
}

impl<'g> ClaimingConsumer<'g> {
    fn begin(group: &'g mut Group, consumer: &[u8], now: UnixTime) -> Self {
        let (consumer, is_new) = group.find_or_add_consumer(consumer, now);
        Self { group, consumer, is_new, now, changes: 0 }
    }

    fn claim_entry(&mut self, id: Id, delivered_at: UnixTime, deliveries: u64) {
        self.group.assign_pending(id, PendingEntry { consumer: self.consumer, delivered_at, deliveries });
        if let Some(consumer) = self.group.consumer_mut(self.consumer) {
            consumer.active_at = Some(self.now);
        }
        self.changes += 1;
    }

    /// Removes an entry from the pending list because it was deleted from the stream.
    fn remove_from_pending(&mut self, id: Id) {
        self.changes += u64::from(self.group.acknowledge(id));
    }

    /// Claims up to `count` pending entries from `start` on that have been idle for at least `min_idle_ms`.
    fn claim_idle_entries(
        &mut self,
        log: &Log,
        start: Id,
        count: usize,
        min_idle_ms: u64,
        only_ids: bool,
    ) -> AutoClaimResult {
        let mut found = AutoClaimResult::default();
        let mut attempts = count.saturating_mul(AUTOCLAIM_ATTEMPTS_PER_ENTRY);
        let mut left = count;
        let mut from = Some(start);
        loop {
            let next = from.and_then(|from| self.group.pending_from(from).next());
            found.next = next.map(|(id, _)| id);
            let Some((id, pending)) = next.filter(|_| attempts > 0 && left > 0) else { return found };

            let idle_ms = self.now.ms_since(pending.delivered_at);
            let deliveries = pending.deliveries;
            attempts -= 1;
            from = id.next();
            if log.get(id).is_none() {
                self.remove_from_pending(id);
                found.removed.push(id);
            } else if idle_ms >= min_idle_ms {
                self.claim_entry(id, self.now, deliveries.saturating_add(u64::from(!only_ids)));
                found.claimed.push(id);
            } else {
                continue;
            }
            left -= 1;
        }
    }
}

#[derive(Default)]
struct AutoClaimResult {
    claimed: Vec<Id>,
    /// Entries that are not in the stream any more, and were pending until now.
    removed: Vec<Id>,
    /// Where the next call continues. `None`: the scan is complete.
    next: Option<Id>,
}

/// The options of XAUTOCLAIM: the largest number of entries, and whether only their ids are returned.
fn parse_xautoclaim_options(args: &Args<'_>) -> Result<(usize, bool), CommandError> {
    const COUNT_MAX: usize = i64::MAX as usize / size_of::<Id>();

    let mut count = 100;
    let mut only_ids = false;
    let mut at = 6;
    while at < args.len() {
        if args.is(at, "count") && at + 1 < args.len() {
            at += 1;
            let given = args.integer(at).ok().and_then(|count| usize::try_from(count).ok());
            let is_valid = |count: &usize| (1..=COUNT_MAX).contains(count);
            count = given.filter(is_valid).ok_or(CommandError::coded("ERR COUNT must be > 0"))?;
        } else if args.is(at, "justid") {
            only_ids = true;
        } else {
            return Err(CommandError::Syntax);
        }
        at += 1;
    }

    Ok((count, only_ids))
}

/// The options of XCLAIM.
struct ClaimOptions {
    /// The last-delivery time to set, from `IDLE` or `TIME`.
    delivered_at: UnixTime,
    /// `RETRYCOUNT`: the new delivery count. With `None` the count is incremented, unless `JUSTID` is given.
    deliveries: Option<u64>,
    /// `FORCE`: also claim entries that are not pending.
    forces: bool,
    /// Whether only ids are returned.
    only_ids: bool,
    /// `LASTID`: the group's last delivered id is raised to this id.
    last_id: Id,
}

impl ClaimOptions {
    fn parse(args: &Args<'_>, from: usize, now: UnixTime) -> Result<Self, CommandError> {
        let mut options =
            Self { delivered_at: now, deliveries: None, forces: false, only_ids: false, last_id: Id::MIN };
        let number = |at: usize, option: &str| {
            let error = |_| CommandError::err(format_args!("Invalid {option} option argument for XCLAIM"));
            args.integer(at).map_err(error)
        };
        // Replace a future or negative delivery time by now: the client's clock may differ from this node's.
        let past = |ms: i64| u64::try_from(ms).ok().map(UnixTime::from_ms).filter(|time| *time <= now).unwrap_or(now);

        let mut at = from;
        while at < args.len() {
            let has_value = at + 1 < args.len();
            if args.is(at, "force") {
                options.forces = true;
            } else if args.is(at, "justid") {
                options.only_ids = true;
            } else if args.is(at, "idle") && has_value {
                at += 1;
                options.delivered_at = past((now.as_ms() as i64).saturating_sub(number(at, "IDLE")?));
            } else if args.is(at, "time") && has_value {
                at += 1;
                options.delivered_at = past(number(at, "TIME")?);
            } else if args.is(at, "retrycount") && has_value {
                at += 1;
                options.deliveries = u64::try_from(number(at, "RETRYCOUNT")?).ok();
            } else if args.is(at, "lastid") && has_value {
                at += 1;
                options.last_id = stream::parse_id(args.get(at), 0)?;
            } else {
                let option = String::from_utf8_lossy(args.get(at));
                return Err(CommandError::err(format_args!("Unrecognized XCLAIM option '{option}'")));
            }
            at += 1;
        }

        Ok(options)
    }
}
