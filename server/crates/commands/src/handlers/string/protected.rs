//! GET and SET of keys that a rule of the [shield](rondache_store::shield) protects.

use rondache_protocol::time::UnixTime;
use rondache_request::{args::Args, error::CommandError, timeout::TimeoutReply};
use rondache_store::{
    entry::{EntryRef, Marks},
    key::Key,
    keyspace::{
        Ttl,
        shielded::{ShieldedTtl, WriterKind},
    },
    object::WrongType,
    observer::EventClass,
    shield::load::ReadVerdict,
};

use super::set::put_argument_as_string;
use crate::handlers::ctx::{BlockingContext, Ctx};

/// The commands with which clients store a value after a GET has returned nil.
const STORING_COMMANDS: &[&str] = &["set", "setex", "psetex", "setnx", "mset", "fill"];

/// Replies to a read of a shielded key that is missing or near expiry. Returns whether it sent an unexpired value.
#[cold]
pub(super) fn get(ctx: &mut Ctx<'_, '_>, key: &Key<'_>, nil_causes_load: bool) -> Result<bool, CommandError> {
    match shield_verdict(ctx, key)? {
        None | Some(ReadVerdict::Value) => match reply_value_and_get_deadline(ctx, key)? {
            Some(Some(deadline)) if deadline <= ctx.now() => {
                let runs_alone = !ctx.waiting.is_in_transaction_or_script();
                ctx.ks.note_stale_read(key, runs_alone);

                // No key may expire within a transaction or a script.
                if runs_alone {
                    ctx.ks.expire_unless_reloading(key);
                }
            }
            found => return Ok(found.is_some()),
        },
        Some(ReadVerdict::Wait(wait_ms)) => {
            // The read counts when its wait ends.
            ctx.ks.subtract_hits_and_misses(0, nil_causes_load.into());
            ctx.wait_for_load(key, wait_ms, TimeoutReply::Null)?;
        }
        // The client loads the key although it exists, so its read was no hit after all.
        Some(ReadVerdict::Lease | ReadVerdict::Nil) if ctx.ks.exists(key) => {
            ctx.ks.subtract_hits_and_misses(1, 0);
            if nil_causes_load {
                ctx.ks.count_reload(key);
            }
            ctx.reply.null();
        }
        Some(ReadVerdict::Lease | ReadVerdict::Nil | ReadVerdict::Absent(_)) => ctx.reply.null(),
    }
    Ok(false)
}

/// Writes the string at a key, or nil, without counting a hit or miss. Returns the string's deadline: `None` if the key
/// is missing, `Some(None)` if it has no TTL.
pub(crate) fn reply_value_and_get_deadline(
    ctx: &mut Ctx<'_, '_>,
    key: &Key<'_>,
) -> Result<Option<Option<UnixTime>>, WrongType> {
    let found = ctx.ks.peek(key);
    match found {
        Some(entry) => ctx.strings.bulk(&mut ctx.reply, entry.value().as_string().ok_or(WrongType)?),
        None => ctx.reply.null(),
    }
    Ok(found.map(EntryRef::deadline))
}

/// Asks the shield how to reply to a read. `None` means the normal reply.
fn shield_verdict(ctx: &mut Ctx<'_, '_>, key: &Key<'_>) -> Result<Option<ReadVerdict>, CommandError> {
    if ctx.settings.shield.protecting_rule(ctx.session.db, key.bytes).is_none() {
        return Ok(None);
    }

    if ctx.waiting.is_in_transaction_or_script() {
        if !ctx.ks.exists(key) {
            ctx.ks.note_miss(key, true);
        }
        return Ok(None);
    }
    ctx.require_owner(key)?;

    if !ctx.may_store_with(STORING_COMMANDS, key) {
        // This user triggers no reload, so it would get a stale value again and again.
        if !ctx.is_missing_or_stale(key) {
            return Ok(None);
        }

        // The application may store the value as another user, and that SET may be outdated.
        ctx.ks.note_miss(key, true);
        return Ok(Some(ReadVerdict::Nil));
    }

    let verdict = ctx.ks.read_protected(key, ctx.reading_client());
    note_shield_verdict(ctx, key, verdict);
    Ok(verdict)
}

/// Updates the session and the statistics after the shield's verdict on a read. A client that got a lease stops waiting
/// for loads of other keys. Other clients now wait for this client's load, which it cannot start until it has its
/// replies. If a read has waited for a load and now gets the normal reply (`None`), it counts as an avoided load.
pub(crate) fn note_shield_verdict(ctx: &mut Ctx<'_, '_>, key: &Key<'_>, verdict: Option<ReadVerdict>) {
    ctx.session.read_wait.is_over |= verdict == Some(ReadVerdict::Lease);
    if verdict.is_none() && ctx.has_waited_for_load() {
        ctx.ks.count_avoided_load(key);
    }
}

/// Stores an argument as a string, if a rule protects the key. Returns `false` if no rule does. `adds` is set for a
/// conditional write such as SET NX.
#[cold]
pub(super) fn store_if_protected(
    ctx: &mut Ctx<'_, '_>,
    key: &Key<'_>,
    args: &Args<'_>,
    index: usize,
    ttl: Ttl,
    adds: bool,
) -> bool {
    let writer = match ctx.waiting {
        BlockingContext::Scripted => WriterKind::Script,
        _ if adds => WriterKind::Adding,
        _ => WriterKind::Client,
    };

    // The shield compares the new value with the stored one, to detect a write that changes nothing. Pass `None` for a
    // long value, to skip that comparison.
    let value = args.long_arg_at(index).is_none().then(|| args.get(index));
    let Some(protected) = ctx.ks.prepare_protected_write(key, value, ttl, writer) else { return false };
    store_with_shield_ttl(ctx, key, args, index, protected);
    true
}

/// Stores an argument with the TTL and the flags (`Marks`) that the shield has chosen. Both are replicated, so that a
/// replica treats the value in the same way after a failover.
pub(crate) fn store_with_shield_ttl(
    ctx: &mut Ctx<'_, '_>,
    key: &Key<'_>,
    args: &Args<'_>,
    index: usize,
    protected: ShieldedTtl,
) {
    let ShieldedTtl { ttl, marks } = protected;
    put_argument_as_string(ctx, key, args, index, ttl);
    ctx.ks.set_marks(key, marks);
    ctx.notify_changed(key, EventClass::STRING, "set");

    let mut digits = itoa::Buffer::new();
    let mut bits = itoa::Buffer::new();
    let mut effect: Vec<&[u8]> = vec![b"SET", key.bytes, args.get(index)];
    match ttl {
        Ttl::Clear => {}
        Ttl::Keep => effect.push(b"KEEPTTL"),
        Ttl::At(deadline) => {
            ctx.ks.publish_event(key, EventClass::GENERIC, "expire");
            effect.extend([b"PXAT", digits.format(deadline.as_ms()).as_bytes()]);
        }
    }
    if marks != Marks::empty() {
        effect.extend([b"MARKS", bits.format(marks.bits()).as_bytes()]);
    }
    ctx.ks.record_effect(key, &effect);
}
