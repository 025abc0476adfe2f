//! Deadlines of fields: HEXPIRE and HTTL with their variants, HPERSIST, HGETEX and HSETEX.

use rondache_protocol::time::UnixTime;
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
};
use rondache_store::{
    key::Key,
    keyspace::ExpiryRole,
    observer::EventClass,
    types::hash::{FieldDeadline, Hash},
};

use super::{FieldArgs, NUMFIELDS_ERROR, edit_hash, edit_or_insert_hash, record_effect_with_fields};
use crate::handlers::{
    ctx::Ctx,
    expire_args::{ExpireForm, Expiry, TtlChange},
    expiry::ExpireCondition,
};

/// `HEXPIRE key seconds [NX | XX | GT | LT] FIELDS numfields field [field …]`
pub(super) fn hexpire(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    run_hexpire(ctx, args, ExpireForm::Seconds)
}

/// `HPEXPIRE key milliseconds [NX | XX | GT | LT] FIELDS numfields field [field …]`
pub(super) fn hpexpire(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    run_hexpire(ctx, args, ExpireForm::Milliseconds)
}

/// `HEXPIREAT key unix-time-seconds [NX | XX | GT | LT] FIELDS numfields field [field …]`
pub(super) fn hexpireat(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    run_hexpire(ctx, args, ExpireForm::AtSecond)
}

/// `HPEXPIREAT key unix-time-milliseconds [NX | XX | GT | LT] FIELDS numfields field [field …]`
pub(super) fn hpexpireat(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    run_hexpire(ctx, args, ExpireForm::AtMillisecond)
}

fn run_hexpire(ctx: &mut Ctx<'_, '_>, args: &Args<'_>, form: ExpireForm) -> CommandResult {
    let key = ctx.key(args, 1);
    let fields_at = FieldArgs::keyword_index(args, 3)?;
    let condition = ExpireCondition::parse(args, fields_at)?;
    let fields = FieldArgs::parse(args, fields_at, 1, NUMFIELDS_ERROR)?;
    let expiry = parse_expiry(ctx, form, args.get(2))?;

    let is_there = edit_hash(ctx.ks, &key, fields.names(), |_| ())?.is_some();
    let names: Vec<&[u8]> = fields.names().collect();
    let outcomes = if is_there {
        expire_fields(ctx, &key, &names, expiry, condition)?
    } else {
        ctx.ks.record_write_to_absent(&key);
        vec![FieldExpireOutcome::Missing; names.len()]
    };

    ctx.reply.array(outcomes.len());
    outcomes.into_iter().for_each(|outcome| ctx.reply.integer(outcome as i64));
    Ok(())
}

/// Parses an expiry time, which must not be negative.
fn parse_expiry(ctx: &Ctx<'_, '_>, form: ExpireForm, time: &[u8]) -> Result<Expiry, CommandError> {
    match Expiry::parse(ctx.spec.name, form, time, ctx.now())? {
        Expiry::At(..0) | Expiry::After(..0) => Err(CommandError::InvalidExpire(ctx.spec.name.into())),
        expiry => Ok(expiry),
    }
}

/// The outcome for a field, with its number in the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FieldExpireOutcome {
    /// There is no such field.
    Missing = -2,
    /// The condition does not hold.
    Refused = 0,
    /// The field expires at the new deadline.
    Set = 1,
    /// The deadline has passed, so the field was deleted.
    Deleted = 2,
}

/// Sets the deadline of fields of a hash. Returns the outcome for each, or nothing if there is no such hash.
///
/// All fields get the same deadline.
fn expire_fields(
    ctx: &mut Ctx<'_, '_>,
    key: &Key<'_>,
    fields: &[&[u8]],
    expiry: Expiry,
    condition: ExpireCondition,
) -> Result<Vec<FieldExpireOutcome>, CommandError> {
    let deadline = ctx.deadline(expiry);
    let now = ctx.now();
    // Only the owner deletes fields whose new deadline has passed. A replica stores the deadline, and waits for the
    // owner's HDEL.
    let is_past = deadline <= now && ctx.ks.command_context().role == ExpiryRole::Owner;

    let mut is_shortened = false;
    let mut expire_field = |hash: &mut Hash, field: &[u8]| {
        let old = match hash.deadline(field, now) {
            FieldDeadline::Missing => return FieldExpireOutcome::Missing,
            FieldDeadline::Unset => None,
            FieldDeadline::At(old) => Some(old),
        };
        if !condition.allows_deadline(old, deadline) {
            return FieldExpireOutcome::Refused;
        }
        if is_past {
            hash.remove(field, now);
            return FieldExpireOutcome::Deleted;
        }

        is_shortened |= old.is_none_or(|old| deadline < old);
        hash.set_deadline(field, deadline, now);
        FieldExpireOutcome::Set
    };

    let outcomes = edit_hash(ctx.ks, key, fields, |hash| {
        fields.iter().map(|field| expire_field(hash, field)).collect::<Vec<_>>()
    })?;
    let outcomes = outcomes.unwrap_or_default();

    if is_shortened {
        ctx.ks.record_shortened_ttl(key);
    } else if outcomes.contains(&FieldExpireOutcome::Missing) {
        ctx.ks.record_write_to_absent(key);
    }
    record_expire_outcomes(ctx, key, fields, &outcomes, deadline);
    Ok(outcomes)
}

/// Records the keyspace events and effects of setting the fields' deadlines. Deletes the hash if no field is left.
fn record_expire_outcomes(
    ctx: &mut Ctx<'_, '_>,
    key: &Key<'_>,
    fields: &[&[u8]],
    outcomes: &[FieldExpireOutcome],
    deadline: UnixTime,
) {
    if outcomes.contains(&FieldExpireOutcome::Deleted) {
        record_expired_fields(ctx, key, &fields_with_outcome(fields, outcomes, FieldExpireOutcome::Deleted));
    }

    if outcomes.contains(&FieldExpireOutcome::Set) {
        ctx.ks.note_field_deadline(key, deadline);
        if ctx.ks.records_effects() {
            let set = fields_with_outcome(fields, outcomes, FieldExpireOutcome::Set);
            let mut digits = itoa::Buffer::new();
            let mut count = itoa::Buffer::new();
            let deadline = digits.format(deadline.as_ms()).as_bytes();
            let count = count.format(set.len()).as_bytes();
            record_effect_with_fields(ctx, key, &[b"HPEXPIREAT", key.bytes, deadline, b"FIELDS", count], &set);
        }
        ctx.notify_changed(key, EventClass::HASH, "hexpire");
    }
}

/// Records the effect and the event for fields that were deleted because they got a deadline in the past.
fn record_expired_fields(ctx: &mut Ctx<'_, '_>, key: &Key<'_>, fields: &[&[u8]]) {
    record_effect_with_fields(ctx, key, &[b"HDEL", key.bytes], fields);
    ctx.ks.count_expired(0, fields.len() as u64);
    ctx.notify_changed(key, EventClass::HASH, "hexpired");
    ctx.ks.remove_if_empty::<Hash>(key);
}

fn fields_with_outcome<'a>(
    fields: &[&'a [u8]],
    outcomes: &[FieldExpireOutcome],
    wanted: FieldExpireOutcome,
) -> Vec<&'a [u8]> {
    fields.iter().zip(outcomes).filter(|(_, outcome)| **outcome == wanted).map(|(field, _)| *field).collect()
}

/// The reply for a missing field.
const NO_FIELD_REPLY: i64 = -2;
/// The reply for a field without a deadline.
const NO_DEADLINE_REPLY: i64 = -1;

/// `HTTL key FIELDS numfields field [field …]`
pub(super) fn httl(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let now = ctx.now();
    reply_deadlines(ctx, args, |deadline| nearest_second(deadline - now))
}

/// `HPTTL key FIELDS numfields field [field …]`
pub(super) fn hpttl(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let now = ctx.now();
    reply_deadlines(ctx, args, |deadline| deadline - now)
}

/// `HEXPIRETIME key FIELDS numfields field [field …]`
pub(super) fn hexpiretime(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    reply_deadlines(ctx, args, |deadline| nearest_second(deadline.as_ms()))
}

/// `HPEXPIRETIME key FIELDS numfields field [field …]`
pub(super) fn hpexpiretime(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    reply_deadlines(ctx, args, UnixTime::as_ms)
}

fn nearest_second(ms: u64) -> u64 {
    ms.saturating_add(500) / 1000
}

/// Replies with the result of `show` for each field's deadline, which is always later than now.
fn reply_deadlines(ctx: &mut Ctx<'_, '_>, args: &Args<'_>, show: impl Fn(UnixTime) -> u64) -> CommandResult {
    let key = ctx.key(args, 1);
    let now = ctx.now();
    let fields = FieldArgs::parse(args, 2, 1, CommandError::Syntax)?;
    let hash = ctx.ks.read_collection::<Hash>(&key)?;

    ctx.reply.array(fields.len());
    for field in fields.names() {
        ctx.reply.integer(match hash.as_deref().map_or(FieldDeadline::Missing, |hash| hash.deadline(field, now)) {
            FieldDeadline::Missing => NO_FIELD_REPLY,
            FieldDeadline::Unset => NO_DEADLINE_REPLY,
            FieldDeadline::At(deadline) => i64::try_from(show(deadline)).unwrap_or(i64::MAX),
        });
    }
    Ok(())
}

/// `HPERSIST key FIELDS numfields field [field …]`
pub(super) fn hpersist(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let fields = FieldArgs::parse(args, 2, 1, NUMFIELDS_ERROR)?;

    let is_there = edit_hash(ctx.ks, &key, fields.names(), |_| ())?.is_some();
    let names: Vec<&[u8]> = fields.names().collect();
    let before = if is_there { persist_fields(ctx, &key, &names)? } else { vec![FieldDeadline::Missing; names.len()] };

    ctx.reply.array(before.len());
    for deadline in before {
        ctx.reply.integer(match deadline {
            FieldDeadline::Missing => NO_FIELD_REPLY,
            FieldDeadline::Unset => NO_DEADLINE_REPLY,
            FieldDeadline::At(_) => 1,
        });
    }
    Ok(())
}

/// Removes deadlines, and returns what they were.
fn persist_fields(ctx: &mut Ctx<'_, '_>, key: &Key<'_>, fields: &[&[u8]]) -> Result<Vec<FieldDeadline>, CommandError> {
    let now = ctx.now();
    let before =
        edit_hash(ctx.ks, key, fields, |hash| fields.iter().map(|field| hash.persist(field, now)).collect::<Vec<_>>())?
            .unwrap_or_default();
    if before.iter().any(|deadline| matches!(deadline, FieldDeadline::At(_))) {
        let mut count = itoa::Buffer::new();
        let count = count.format(fields.len()).as_bytes();
        record_effect_with_fields(ctx, key, &[b"HPERSIST", key.bytes, b"FIELDS", count], fields);
        ctx.notify_changed(key, EventClass::HASH, "hpersist");
    }
    Ok(before)
}

/// The change that HGETEX makes to deadlines.
enum DeadlineChange {
    None,
    Persist,
    Expire(Expiry),
}

/// `HGETEX key [EX s | PX ms | EXAT s | PXAT ms | PERSIST] FIELDS numfields field [field …]`
pub(super) fn hgetex(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let (change, fields) = parse_hgetex(ctx, args)?;
    let key = ctx.key(args, 1);
    // Unlike Redis, HGETEX can fail for lack of memory: giving a field a TTL decompresses the hash permanently.
    if matches!(change, DeadlineChange::Expire(_))
        && ctx.ks.peek(&key).is_some_and(|entry| entry.is_compressed())
        && ctx.node.memory.exceeds_limit_by_one_nth(8)
    {
        return Err(CommandError::OutOfMemory);
    }

    let now = ctx.now();
    let names: Vec<&[u8]> = fields.names().collect();
    ctx.reply.array(names.len());
    let reply = &mut ctx.reply;
    let is_there = edit_hash(ctx.ks, &key, &names, |hash| {
        names.iter().for_each(|field| reply.optional_bulk(hash.get(field, now)));
    })?;

    if is_there.is_none() {
        if let DeadlineChange::Expire(_) = change {
            ctx.ks.record_write_to_absent(&key);
        }
        names.iter().for_each(|_| ctx.reply.null());
        return Ok(());
    }

    match change {
        DeadlineChange::None => {}
        DeadlineChange::Persist => drop(persist_fields(ctx, &key, &names)?),
        DeadlineChange::Expire(expiry) => drop(expire_fields(ctx, &key, &names, expiry, ExpireCondition::default())?),
    }
    Ok(())
}

fn parse_hgetex<'a>(ctx: &Ctx<'_, '_>, args: &Args<'a>) -> Result<(DeadlineChange, FieldArgs<'a>), CommandError> {
    let fields_at = FieldArgs::keyword_index(args, 2)?;
    let change = TtlChange::parse(args, fields_at)?;
    let fields = FieldArgs::parse(args, fields_at, 1, NUMFIELDS_ERROR)?;
    let change = match change {
        TtlChange::None => DeadlineChange::None,
        TtlChange::Persist => DeadlineChange::Persist,
        TtlChange::Expire(form, time) => DeadlineChange::Expire(parse_expiry(ctx, form, time)?),
    };
    Ok((change, fields))
}

/// The condition for HSETEX.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HsetexCondition {
    /// `FNX`: none of the fields exists.
    NoField,
    /// `FXX`: all of the fields exist.
    AllFields,
    /// `NX`: the hash does not exist.
    NoHash,
    /// `XX`: the hash exists.
    Hash,
}

/// The change that HSETEX makes to deadlines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HsetexTtlOption {
    Clear,
    Keep,
    Set(Expiry),
}

/// The options of HSETEX.
struct HsetexRequest<'a> {
    on_hash: Option<HsetexCondition>,
    on_fields: Option<HsetexCondition>,
    deadlines: HsetexTtlOption,
    fields: FieldArgs<'a>,
}

/// `HSETEX key [NX | XX] [FNX | FXX] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL] FIELDS numfields field value
/// [field value …]`
pub(super) fn hsetex(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let request = HsetexRequest::parse(ctx, args)?;
    let key = ctx.key(args, 1);
    if !request.conditions_hold(ctx, &key)? {
        if !ctx.ks.exists(&key) || request.on_fields == Some(HsetexCondition::AllFields) {
            ctx.ks.record_write_to_absent(&key);
        }
        ctx.reply.integer(0);
        return Ok(());
    }

    let deadline = match request.deadlines {
        HsetexTtlOption::Set(expiry) => Some(ctx.deadline(expiry)),
        _ => None,
    };
    // Only the owner deletes fields whose new deadline has passed. A replica stores the deadline, and waits for the
    // owner's HDEL.
    let may_be_past = ctx.ks.command_context().role == ExpiryRole::Owner;
    if may_be_past && deadline.is_some_and(|deadline| deadline <= ctx.now()) {
        delete_fields(ctx, &key, &request.fields)?;
    } else {
        set_fields(ctx, &key, &request, deadline)?;
    }

    ctx.reply.integer(1);
    Ok(())
}

/// Handles HSETEX with a deadline in the past: deletes the fields. Emits keyspace events as if the fields had been set
/// and had then expired.
fn delete_fields(ctx: &mut Ctx<'_, '_>, key: &Key<'_>, fields: &FieldArgs<'_>) -> CommandResult {
    let now = ctx.now();
    let names: Vec<&[u8]> = fields.names().collect();
    edit_or_insert_hash(ctx.ks, key, &names, |hash| {
        for field in &names {
            hash.remove(field, now);
        }
    })?;
    ctx.ks.publish_event(key, EventClass::HASH, "hset");
    ctx.ks.publish_event(key, EventClass::HASH, "hexpire");
    record_expired_fields(ctx, key, &names);
    Ok(())
}

fn set_fields(
    ctx: &mut Ctx<'_, '_>,
    key: &Key<'_>,
    request: &HsetexRequest<'_>,
    deadline: Option<UnixTime>,
) -> CommandResult {
    let now = ctx.now();
    let limits = &ctx.settings.encoding;
    edit_or_insert_hash(ctx.ks, key, request.fields.names(), |hash| {
        for (field, value) in request.fields.pairs() {
            if request.deadlines == HsetexTtlOption::Keep || deadline.is_some() {
                hash.insert_keeping_deadline(field, value, now, limits);
            } else {
                hash.insert(field, value, now, limits);
            }
            if let Some(deadline) = deadline {
                hash.set_deadline(field, deadline, now);
            }
        }
    })?;

    record_hsetex_effect(ctx, key, request, deadline);
    ctx.notify_changed(key, EventClass::HASH, "hset");
    if let Some(deadline) = deadline {
        ctx.ks.note_field_deadline(key, deadline);
        ctx.ks.publish_event(key, EventClass::HASH, "hexpire");
    }
    Ok(())
}

/// Records HSETEX for the replicas: with an absolute deadline, and without NX, XX, FNX or FXX, which the owner has
/// checked.
fn record_hsetex_effect(ctx: &mut Ctx<'_, '_>, key: &Key<'_>, request: &HsetexRequest<'_>, deadline: Option<UnixTime>) {
    if !ctx.ks.records_effects() {
        return;
    }

    let mut digits = itoa::Buffer::new();
    let mut count = itoa::Buffer::new();
    let mut words = vec![&b"HSETEX"[..], key.bytes];
    match deadline {
        Some(deadline) => words.extend([&b"PXAT"[..], digits.format(deadline.as_ms()).as_bytes()]),
        None if request.deadlines == HsetexTtlOption::Keep => words.push(b"KEEPTTL"),
        None => {}
    }
    words.extend([&b"FIELDS"[..], count.format(request.fields.len()).as_bytes()]);

    let pairs: Vec<&[u8]> = request.fields.pairs().flat_map(|(field, value)| [field, value]).collect();
    record_effect_with_fields(ctx, key, &words, &pairs);
}

impl<'a> HsetexRequest<'a> {
    fn parse(ctx: &Ctx<'_, '_>, args: &Args<'a>) -> Result<Self, CommandError> {
        let mut on_hash = None;
        let mut on_fields = None;
        let mut deadlines = HsetexTtlOption::Clear;
        let mut at = 2;
        let fields_at = FieldArgs::keyword_index(args, 2)?;

        while at < fields_at {
            if let Some(condition) = HsetexCondition::parse(args, at) {
                let slot = if condition.is_on_fields() { &mut on_fields } else { &mut on_hash };
                if slot.replace(condition).is_some_and(|other| other != condition) {
                    return Err(CommandError::Syntax);
                }
                at += 1;
                continue;
            }

            let form = ExpireForm::from_option_name(args.get(at)).filter(|_| at + 1 < fields_at);
            if form.is_none() && !args.is(at, "KEEPTTL") || deadlines != HsetexTtlOption::Clear {
                return Err(CommandError::Syntax);
            }
            match form {
                Some(form) => {
                    deadlines = HsetexTtlOption::Set(parse_expiry(ctx, form, args.get(at + 1))?);
                    at += 2;
                }
                None => {
                    deadlines = HsetexTtlOption::Keep;
                    at += 1;
                }
            }
        }

        Ok(Self { on_hash, on_fields, deadlines, fields: FieldArgs::parse(args, at, 2, NUMFIELDS_ERROR)? })
    }

    fn conditions_hold(&self, ctx: &mut Ctx<'_, '_>, key: &Key<'_>) -> Result<bool, CommandError> {
        let now = ctx.now();
        let fields = &self.fields;
        let found = edit_hash(ctx.ks, key, fields.names(), |hash| {
            fields.names().filter(|field| hash.contains(field, now)).count()
        })?;
        let holds = |condition| match condition {
            HsetexCondition::NoField => found.unwrap_or(0) == 0,
            HsetexCondition::AllFields => found == Some(fields.len()),
            HsetexCondition::NoHash => found.is_none(),
            HsetexCondition::Hash => found.is_some(),
        };
        Ok(self.on_hash.is_none_or(holds) && self.on_fields.is_none_or(holds))
    }
}

impl HsetexCondition {
    fn parse(args: &Args<'_>, index: usize) -> Option<Self> {
        [("FNX", Self::NoField), ("FXX", Self::AllFields), ("NX", Self::NoHash), ("XX", Self::Hash)]
            .into_iter()
            .find(|(word, _)| args.is(index, word))
            .map(|(_, condition)| condition)
    }

    const fn is_on_fields(self) -> bool {
        matches!(self, Self::NoField | Self::AllFields)
    }
}
