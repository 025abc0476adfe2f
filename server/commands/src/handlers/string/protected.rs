//! GET and SET of keys that a rule of the [shield](rondache_store::shield) protects.

use rondache_request::{args::Args, error::CommandError, timeout::TimeoutReply};
use rondache_store::{
    entry::{EntryRef, Marks},
    key::Key,
    keyspace::{
        Ttl,
        shielded::{ShieldedTtl, Writer},
    },
    object::WrongType,
    observer::EventClass,
    shield::load::Verdict,
};

use super::set::put_argument;
use crate::handlers::ctx::{Ctx, Waiting};

/// Replies to a read of a key that is missing or near expiry. Returns whether the client has got a live value.
#[cold]
pub(super) fn get(ctx: &mut Ctx<'_, '_>, key: &Key<'_>) -> Result<bool, CommandError> {
    match decide(ctx, key)? {
        None | Some(Verdict::Value) => match reply_found(ctx, key)? {
            Some(Some(deadline_ms)) if deadline_ms <= ctx.now_ms() => {
                // Within a transaction or a script no key may expire.
                if ctx.waiting.is_atomic() {
                    return Ok(false);
                }
                ctx.ks.expire_if_never_loaded(key);
            }
            found => return Ok(found.is_some()),
        },
        Some(Verdict::Wait(wait_ms)) => ctx.wait_for_load(key, wait_ms, TimeoutReply::Null)?,
        Some(Verdict::Lease | Verdict::Nil | Verdict::Absent(_)) => ctx.reply.null(),
    }
    Ok(false)
}

/// Writes the string at a key, or nil. The read was already counted. Returns the string's deadline, as
/// [`Keyspace::deadline_ms`](rondache_store::keyspace::Keyspace::deadline_ms) does.
pub(crate) fn reply_found(ctx: &mut Ctx<'_, '_>, key: &Key<'_>) -> Result<Option<Option<u64>>, WrongType> {
    let found = ctx.ks.peek(key);
    match found {
        Some(entry) => ctx.strings.bulk(&mut ctx.reply, entry.value().as_string().ok_or(WrongType)?),
        None => ctx.reply.null(),
    }
    Ok(found.map(EntryRef::deadline_ms))
}

/// Asks the shield how to reply to a read. `None` means the normal reply.
fn decide(ctx: &mut Ctx<'_, '_>, key: &Key<'_>) -> Result<Option<Verdict>, CommandError> {
    if ctx.settings.shield.protecting(key.bytes).is_none() {
        return Ok(None);
    }
    if ctx.waiting.is_atomic() {
        if !ctx.ks.exists(key) {
            ctx.ks.note_miss(key, true);
        }
        return Ok(None);
    }
    ctx.require_owner(key)?;
    let verdict = ctx.ks.read_protected(key, ctx.reader());
    note_verdict(ctx, key, verdict);
    Ok(verdict)
}

/// Records what the shield has decided for a read. A client with a lease must not wait, because others wait for it.
pub(crate) fn note_verdict(ctx: &mut Ctx<'_, '_>, key: &Key<'_>, verdict: Option<Verdict>) {
    ctx.session.read_wait.is_over |= verdict == Some(Verdict::Lease);
    if verdict.is_none() && ctx.has_waited() {
        ctx.ks.count_saved(key);
    }
}

/// Stores an argument as a string, if a rule protects the key. Returns `false` if no rule does. `adds` is set for a
/// conditional write such as SET NX.
#[cold]
pub(super) fn store(ctx: &mut Ctx<'_, '_>, key: &Key<'_>, args: &Args<'_>, index: usize, ttl: Ttl, adds: bool) -> bool {
    let writer = match ctx.waiting {
        Waiting::Scripted => Writer::Script,
        _ if adds => Writer::Adding,
        _ => Writer::Client,
    };
    // Long values are not compared with the present one.
    let value = args.storable(index).is_none().then(|| args.get(index));
    let Some(protected) = ctx.ks.fill_protected(key, value, ttl, writer) else { return false };
    store_as(ctx, key, args, index, protected);
    true
}

/// Stores an argument as the shield has decided. Replicas get the final deadline and the marks, so that they mean the same
/// after a failover.
pub(crate) fn store_as(ctx: &mut Ctx<'_, '_>, key: &Key<'_>, args: &Args<'_>, index: usize, protected: ShieldedTtl) {
    let ShieldedTtl { ttl, marks } = protected;
    put_argument(ctx, key, args, index, ttl);
    ctx.ks.mark(key, marks);
    ctx.changed(key, EventClass::STRING, "set");
    let (mut deadline, mut bits) = (itoa::Buffer::new(), itoa::Buffer::new());
    let mut effect: Vec<&[u8]> = vec![b"SET", key.bytes, args.get(index)];
    match ttl {
        Ttl::Clear => {}
        Ttl::Keep => effect.push(b"KEEPTTL"),
        Ttl::At(deadline_ms) => {
            ctx.ks.event(key, EventClass::GENERIC, "expire");
            effect.extend([b"PXAT", deadline.format(deadline_ms).as_bytes()]);
        }
    }
    if marks != Marks::empty() {
        effect.extend([b"MARKS", bits.format(marks.bits()).as_bytes()]);
    }
    ctx.ks.effect(key, &effect);
}
