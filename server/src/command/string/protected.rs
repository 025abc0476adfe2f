//! GET and SET of keys that a rule of the [shield](rondache_store::shield) protects.

use rondache_store::{
    entry::Marks,
    key::Key,
    keyspace::{
        Ttl,
        shielded::{Protected, Writer},
    },
    observer::EventClass,
    shield::load::Verdict,
};

use super::{peek_string, set::put_argument};
use crate::{
    command::ctx::{Ctx, Waiting},
    request::{args::Args, error::CommandResult, timeout::TimeoutReply},
};

/// The reply to a GET of a key that is missing or near its end.
#[cold]
pub(super) fn get(ctx: &mut Ctx<'_, '_>, key: &Key<'_>) -> CommandResult {
    match decide(ctx, key, true) {
        None | Some(Verdict::Value) => reply_present(ctx, key)?,
        Some(Verdict::Wait(wait_ms)) => ctx.wait_for_load(key, wait_ms, TimeoutReply::Null),
        Some(Verdict::Lease | Verdict::Nil | Verdict::Absent(_)) => ctx.reply.null(),
    }
    Ok(())
}

/// Writes the string at a key, or nil. The read was already counted.
pub(crate) fn reply_present(ctx: &mut Ctx<'_, '_>, key: &Key<'_>) -> CommandResult {
    match peek_string(ctx.ks, key)? {
        Some(value) => ctx.strings.bulk(&mut ctx.reply, value),
        None => ctx.reply.null(),
    }
    Ok(())
}

/// One of MGET's replies. MGET never waits. A key of another type counts as missing.
#[cold]
pub(super) fn get_now(ctx: &mut Ctx<'_, '_>, key: &Key<'_>) {
    let is_hidden = matches!(decide(ctx, key, false), Some(Verdict::Lease | Verdict::Nil));
    match peek_string(ctx.ks, key) {
        Ok(Some(value)) if !is_hidden => ctx.strings.bulk(&mut ctx.reply, value),
        _ => ctx.reply.null(),
    }
}

/// Decides what a client gets. `None`: what is there.
fn decide(ctx: &mut Ctx<'_, '_>, key: &Key<'_>, may_wait: bool) -> Option<Verdict> {
    ctx.settings.shield.protecting(key.bytes)?;
    if ctx.waiting.is_atomic() {
        if !ctx.ks.exists(key) {
            ctx.ks.note_plain_nil(key);
        }
        return None;
    }
    if ctx.ask_owner(key) {
        return None;
    }
    let verdict = ctx.ks.read_protected(key, may_wait);
    if ctx.waiting == Waiting::Served && verdict.is_none() {
        ctx.ks.count_saved(key);
    }
    verdict
}

/// Stores an argument as a string, if a rule protects the key. Returns `false` if there is none. `adds`: only because the
/// key was missing.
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
pub(crate) fn store_as(ctx: &mut Ctx<'_, '_>, key: &Key<'_>, args: &Args<'_>, index: usize, protected: Protected) {
    let Protected { ttl, marks } = protected;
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
