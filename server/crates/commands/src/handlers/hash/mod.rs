//! Hashes: <https://valkey.io/commands/?group=hash>.
//!
//! Reads do not see an expired field. A write must not see it either, because the field may not have expired yet on a
//! replica whose clock differs. So before a write the owner removes those of its fields that have expired, as a
//! separate effect. The commands here therefore change a hash only through `edit_hash` and `edit_or_insert_hash`.

mod deadlines;
mod fields;
#[cfg(test)]
mod tests;

use rondache_protocol::time::UnixTime;
use rondache_request::{args::Args, error::CommandError};
use rondache_store::{
    key::Key,
    keyspace::{ExpiryRole, Keyspace},
    object::WrongType,
    types::hash::Hash,
};

use super::ctx::{Ctx, HandlerList};

/// The handlers of this command family, by command name.
pub(super) const HANDLERS: HandlerList = &[
    ("hdel", fields::hdel),
    ("hexists", fields::hexists),
    ("hexpire", deadlines::hexpire),
    ("hexpireat", deadlines::hexpireat),
    ("hexpiretime", deadlines::hexpiretime),
    ("hget", fields::hget),
    ("hgetall", fields::hgetall),
    ("hgetdel", fields::hgetdel),
    ("hgetex", deadlines::hgetex),
    ("hincrby", fields::hincrby),
    ("hincrbyfloat", fields::hincrbyfloat),
    ("hkeys", fields::hkeys),
    ("hlen", fields::hlen),
    ("hmget", fields::hmget),
    ("hmset", fields::hmset),
    ("hpersist", deadlines::hpersist),
    ("hpexpire", deadlines::hpexpire),
    ("hpexpireat", deadlines::hpexpireat),
    ("hpexpiretime", deadlines::hpexpiretime),
    ("hpttl", deadlines::hpttl),
    ("hrandfield", fields::hrandfield),
    ("hscan", fields::hscan),
    ("hset", fields::hset),
    ("hsetex", deadlines::hsetex),
    ("hsetnx", fields::hsetnx),
    ("hstrlen", fields::hstrlen),
    ("httl", deadlines::httl),
    ("hvals", fields::hvals),
];

/// Deletes any expired fields among `names`, then runs `change` on the hash at `key`. Returns `None` if the hash does
/// not exist.
#[inline]
fn edit_hash<R>(
    ks: &mut Keyspace<'_>,
    key: &Key<'_>,
    names: impl IntoIterator<Item = impl AsRef<[u8]>>,
    change: impl FnOnce(&mut Hash) -> R,
) -> Result<Option<R>, WrongType> {
    let Some(mut hash) = ks.collection_mut::<Hash>(key)? else { return Ok(None) };
    let Some(earliest) = hash.earliest_deadline() else { return Ok(Some(change(&mut hash))) };
    drop(hash);

    remove_expired_fields(ks, key, names, earliest);
    let Some(mut hash) = ks.collection_mut::<Hash>(key)? else { return Ok(None) };
    let result = change(&mut hash);
    let has_deadlines = hash.earliest_deadline().is_some();
    drop(hash);

    if !has_deadlines {
        ks.forget_field_deadlines(key);
    }
    Ok(Some(result))
}

/// Like `edit_hash`, but creates a missing hash. The caller must not leave it empty.
#[inline]
fn edit_or_insert_hash<R>(
    ks: &mut Keyspace<'_>,
    key: &Key<'_>,
    names: impl IntoIterator<Item = impl AsRef<[u8]>>,
    change: impl FnOnce(&mut Hash) -> R,
) -> Result<R, WrongType> {
    let mut hash = ks.collection_or_insert::<Hash>(key)?;
    let Some(earliest) = hash.earliest_deadline() else { return Ok(change(&mut hash)) };
    drop(hash);

    remove_expired_fields(ks, key, names, earliest);
    let mut hash = ks.collection_or_insert::<Hash>(key)?;
    let result = change(&mut hash);
    let has_deadlines = hash.earliest_deadline().is_some();
    drop(hash);

    if !has_deadlines {
        ks.forget_field_deadlines(key);
    }
    Ok(result)
}

/// If a field is still in its hash this long after it expired, background expiry has fallen behind. Writes to the hash
/// then help to remove such fields.
const SWEEP_LAG_MAX_MS: u64 = 1000;

/// Removes the expired fields among `names`. It does not remove all expired fields of the hash, because that could lock
/// the shard for a second.
fn remove_expired_fields(
    ks: &mut Keyspace<'_>,
    key: &Key<'_>,
    names: impl IntoIterator<Item = impl AsRef<[u8]>>,
    earliest: UnixTime,
) {
    let now = ks.now();
    if ks.command_context().role == ExpiryRole::Replica || earliest > now {
        return;
    }

    ks.expire_fields(key, |hash| {
        let mut taken = Vec::new();
        for name in names {
            taken.extend(hash.take_if_expired(name.as_ref(), now));
            // Also remove up to two long-expired fields per name. The write adds at most one field per name, so expired
            // fields are removed faster than new fields arrive.
            taken.extend(hash.take_expired(now.saturating_sub(SWEEP_LAG_MAX_MS), 2));
        }
        taken
    });
}

/// Records an effect that consists of `words` and `fields`.
fn record_effect_with_fields(ctx: &mut Ctx<'_, '_>, key: &Key<'_>, words: &[&[u8]], fields: &[&[u8]]) {
    if ctx.ks.records_effects() {
        ctx.ks.record_effect(key, &[words, fields].concat());
    }
}

/// The error of most commands for an invalid count of fields.
const NUMFIELDS_ERROR: CommandError =
    CommandError::coded("ERR numfields should be greater than 0 and match the provided number of fields");

/// The arguments `FIELDS numfields field …`, with or without a value after each field.
#[derive(Clone, Copy, Debug)]
struct FieldArgs<'a> {
    args: Args<'a>,
    first: usize,
    count: usize,
    /// Arguments per field: 1 for names only, 2 for names with values.
    step: usize,
}

impl<'a> FieldArgs<'a> {
    /// The index of the word `FIELDS`, for a command whose options begin at `from`.
    fn keyword_index(args: &Args<'_>, from: usize) -> Result<usize, CommandError> {
        (from..args.len() - 1).find(|at| args.is(*at, "FIELDS")).ok_or(NUMFIELDS_ERROR)
    }

    /// Parses the fields, from the word `FIELDS` at `at` to the last argument. Each field takes `step` arguments. Fails
    /// with `bad_count` if `numfields` is not positive, or does not match the number of fields given.
    fn parse(args: &Args<'a>, at: usize, step: usize, bad_count: CommandError) -> Result<Self, CommandError> {
        if !args.is(at, "FIELDS") {
            return Err(CommandError::Syntax);
        }
        let first = at + 2;
        let count = usize::try_from(args.integer(at + 1)?)
            .ok()
            .filter(|count| *count > 0 && count.checked_mul(step) == Some(args.len().saturating_sub(first)))
            .ok_or(bad_count)?;
        Ok(Self { args: *args, first, count, step })
    }

    fn len(&self) -> usize {
        self.count
    }

    /// The names of the fields.
    fn names(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        self.args.from(self.first).step_by(self.step)
    }

    /// The names with their values.
    fn pairs(&self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        self.names().zip(self.args.from(self.first + 1).step_by(self.step))
    }
}
