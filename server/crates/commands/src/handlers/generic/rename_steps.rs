//! The steps of a RENAME across slots, as other nodes run them for the entry node. `remote/batch/rename.rs` has their
//! order.
//!
//! Steps are not in the command table. An entry node forwards no unknown command, so a client cannot send one.
//!
//! The key travels as a *parcel*: the shield's marks in one byte, the deadline in eight, and the payload of DUMP.
//! Members may run different releases, so a step whose request or reply changes needs a new name.

use rondache_config::settings::Settings;
use rondache_peers::obstacles::ObstacleCause;
use rondache_protocol::{
    command::{CommandSpec, index_of},
    time::UnixTime,
};
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
};
use rondache_store::{entry::Marks, key::Key, keyspace::Ttl, observer::EventClass, rdb};

use crate::handlers::ctx::{Ctx, Handler};

/// The longest payload. A value is encoded and decoded in one piece, while its shard is locked.
const PAYLOAD_LEN_MAX: usize = 1024 * 1024;
/// A value that takes more memory is refused without being encoded.
const VALUE_MEMORY_MAX: usize = 8 * PAYLOAD_LEN_MAX;

const TOO_LARGE_ERROR: CommandError = CommandError::coded(
    "CROSSSLOT Keys in request don't hash to the same slot. RENAME moves at most 1 MB to another slot",
);

/// A request that the entry node sends for a RENAME across slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// `source`: returns the parcel.
    Read,
    /// `destination parcel`: stores the copy, or returns 0 if the key exists.
    Store,
    /// `source`: returns 0 if a client of this node is flushing the key.
    CheckFlushes,
    /// `source parcel`: deletes the key, or returns 0 if it has changed.
    Commit,
    /// `destination`: deletes the copy.
    Discard,
    /// `destination`: publishes the event `rename_to`.
    Announce,
}

impl Step {
    const ALL: [Self; 6] = [Self::Read, Self::Store, Self::CheckFlushes, Self::Commit, Self::Discard, Self::Announce];

    /// The first word of the request.
    pub const fn name(self) -> &'static [u8] {
        match self {
            Self::Read => b"RENAME.READ",
            Self::Store => b"RENAME.STORE",
            Self::CheckFlushes => b"RENAME.CHECK",
            Self::Commit => b"RENAME.COMMIT",
            Self::Discard => b"RENAME.DISCARD",
            Self::Announce => b"RENAME.ANNOUNCE",
        }
    }

    pub(crate) fn by_name(name: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|step| step.name() == name)
    }

    /// The step's handler, and the index of a similar command. The step is routed, locked, acknowledged and counted as
    /// that command is.
    pub(crate) fn handler_and_index(self) -> (Handler, u16) {
        match self {
            Self::Read => (read, const { index_of("dump") }),
            Self::Store => (store, const { index_of("setnx") }),
            Self::CheckFlushes => (check_flushes, const { index_of("echo") }),
            Self::Commit => (commit, const { index_of("delifeq") }),
            Self::Discard => (discard, const { index_of("unlink") }),
            Self::Announce => (announce, const { index_of("type") }),
        }
    }
}

/// Whether a command is a RENAME or RENAMENX, and both of its keys have one of the `rename-prefixes`.
pub(crate) fn may_cross_slots(settings: &Settings, spec: &CommandSpec, args: &Args<'_>) -> bool {
    let is_listed = |key: &[u8]| settings.rename_prefixes.iter().any(|prefix| key.starts_with(prefix));
    matches!(spec.name, "rename" | "renamenx") && args.from(1).all(is_listed)
}

/// On a single node, notes a RENAME that a cluster would refuse although its prefixes are listed.
pub(super) fn record_if_cluster_would_refuse(ctx: &mut Ctx<'_, '_>, args: &Args<'_>, from: &Key<'_>, to: &Key<'_>) {
    let would_take_steps = from.slot != to.slot
        && !ctx.waiting.is_in_transaction_or_script()
        && may_cross_slots(ctx.settings, ctx.spec, args);

    if would_take_steps && (ctx.ks.exists(to) || pack(ctx, from) == Err(TOO_LARGE_ERROR)) {
        let db = ctx.session.db;
        ctx.node.record_cluster_incompatibility(ctx.session, db, ctx.spec.name, ObstacleCause::SeveralSlots, None);
    }
}

/// Returns a key's parcel.
fn pack(ctx: &Ctx<'_, '_>, key: &Key<'_>) -> Result<Vec<u8>, CommandError> {
    let entry = ctx.ks.peek(key).ok_or(CommandError::NoSuchKey)?;
    // A key that only `STALE` keeps is missing for every write.
    if has_passed(ctx, entry.deadline()) {
        return Err(CommandError::NoSuchKey);
    }
    if entry.memory_usage() > VALUE_MEMORY_MAX {
        return Err(TOO_LARGE_ERROR);
    }

    let payload = rdb::dump(entry.value(), ctx.now()).ok_or(CommandError::NoSuchKey)?;
    if payload.len() > PAYLOAD_LEN_MAX {
        return Err(TOO_LARGE_ERROR);
    }

    let mut parcel = vec![entry.marks().bits()];
    parcel.extend(entry.deadline().unwrap_or(UnixTime::ZERO).to_le_bytes());
    parcel.extend(payload);
    Ok(parcel)
}

/// Returns a parcel's marks, deadline and payload.
fn unpack(parcel: &[u8]) -> Option<(Marks, Option<UnixTime>, &[u8])> {
    let (marks, rest) = parcel.split_first()?;
    let (deadline, payload) = rest.split_first_chunk::<8>()?;

    let deadline = Some(UnixTime::from_le_bytes(*deadline)).filter(|deadline| *deadline != UnixTime::ZERO);
    Some((Marks::from_bits_truncate(*marks), deadline, payload))
}

fn has_passed(ctx: &Ctx<'_, '_>, deadline: Option<UnixTime>) -> bool {
    deadline.is_some_and(|deadline| deadline <= ctx.now())
}

fn read(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let parcel = pack(ctx, &ctx.key(args, 1))?;
    ctx.reply.bulk(&parcel);
    Ok(())
}

fn store(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    if ctx.ks.exists(&key) {
        ctx.reply.integer(0);
        return Ok(());
    }

    let (marks, deadline, payload) = unpack(args.get(2)).ok_or(CommandError::Syntax)?;
    if has_passed(ctx, deadline) {
        return Err(CommandError::NoSuchKey);
    }
    let value = rdb::restore(payload, &ctx.settings.encoding, rdb::RestoreChecks::ALL)?;
    ctx.check_memory_for_growth(&key, 0, payload.len())?;

    ctx.ks.put_restored(&key, value, deadline.map_or(Ttl::Clear, Ttl::At));
    ctx.ks.set_marks(&key, marks);
    // An event without a class reaches watches and client-side caches, but no subscriber. The copy may yet be discarded.
    ctx.notify_changed(&key, EventClass::empty(), "rename_to");

    let deadline = deadline.unwrap_or(UnixTime::ZERO).to_string();
    ctx.ks.record_effect(&key, &[b"RESTORE", key.bytes, deadline.as_bytes(), payload, b"REPLACE", b"ABSTTL"]);
    ctx.reply.integer(1);
    Ok(())
}

fn check_flushes(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let is_being_flushed = ctx.node.cluster.flushes.cover(ctx.session.db, args.get(1));
    ctx.reply.integer(i64::from(!is_being_flushed));
    Ok(())
}

fn commit(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let is_unchanged = pack(ctx, &key).is_ok_and(|parcel| parcel == args.get(2));
    if is_unchanged {
        delete(ctx, &key, EventClass::GENERIC);
    }

    ctx.reply.integer(i64::from(is_unchanged));
    Ok(())
}

fn discard(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    // Spring Session would take the event `del` for a logout.
    let key = ctx.key(args, 1);
    delete(ctx, &key, EventClass::empty());

    ctx.reply.integer(1);
    Ok(())
}

fn delete(ctx: &mut Ctx<'_, '_>, key: &Key<'_>, class: EventClass) {
    if ctx.ks.remove(key) {
        ctx.notify_changed(key, class, "rename_from");
        ctx.ks.record_effect(key, &[b"DEL", key.bytes]);
    }
}

fn announce(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    ctx.ks.publish_event(&ctx.key(args, 1), EventClass::GENERIC, "rename_to");
    ctx.reply.integer(1);
    Ok(())
}
