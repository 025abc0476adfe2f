//! Locks the shards of a command's keys.

use rondache_protocol::{
    command::{CommandSpec, Flags, keys_of},
    slot::slot_of,
};
use rondache_store::{SHARDS, key::Key, keyspace::Keyspace};

use super::execute::{Executor, Planned};
use crate::command::{args::Args, ctx::HashedKeys, generic};

impl Executor<'_, '_> {
    /// Locks the shards of the command's keys, if it has any.
    #[inline]
    pub(crate) fn hold_keys(&mut self, spec: &'static CommandSpec, planned: &Planned<'_>) {
        if spec.single_key
            && let Some(first) = &planned.hashed.first
        {
            self.ks.hold_one(usize::from(first.slot) % SHARDS);
            return;
        }
        if !planned.hashed.all.is_empty() {
            self.shards.clear();
            self.shards.extend(planned.hashed.all.iter().map(|key| usize::from(key.slot) % SHARDS));
            self.ks.hold_many(&mut self.shards);
            return;
        }
        let mut shards = Vec::new();
        lock_keys(self.ks, spec, &planned.args, &mut shards);
        if shards.is_empty() {
            self.ks.release();
        } else if spec.flags.contains(Flags::WHOLE_KEYSPACE) && generic::reads_unnamed_keys(&planned.args) {
            // SORT with patterns locks all shards. SCAN and similar commands name no key, and lock one shard at a time.
            self.ks.hold_all();
        } else {
            self.ks.hold_many(&mut shards);
        }
    }
}

/// Deletes those of a command's keys that it found expired.
#[cold]
pub(crate) fn expire_keys_of(ks: &mut Keyspace<'_>, spec: &'static CommandSpec, args: &Args<'_>) {
    let spec = named_subcommand(spec, args);
    let found = keys_of(spec, args.len(), |index| args.get(index)).unwrap_or_default();
    let keys: Vec<Key<'_>> = found.iter().map(|key| ks.key(args.get(key.index))).collect();
    ks.expire_met(&keys);
}

/// Appends the shards of a command's keys to `shards`. If the keys cannot be found (an invalid numkeys), appends
/// nothing: the handler returns an error before it accesses any key.
pub(crate) fn lock_keys(ks: &Keyspace<'_>, spec: &'static CommandSpec, args: &Args<'_>, shards: &mut Vec<usize>) {
    // The container has no keys, but its subcommand may: MEMORY USAGE has one.
    let spec = named_subcommand(spec, args);
    if spec.has_keys()
        && let Ok(found) = keys_of(spec, args.len(), |index| args.get(index))
    {
        shards.extend(found.iter().map(|key| ks.key(args.get(key.index)).shard()));
    }
}

/// The entry that describes the keys: the subcommand's, if the command has subcommands (OBJECT, MEMORY …).
pub(crate) fn named_subcommand(spec: &'static CommandSpec, args: &Args<'_>) -> &'static CommandSpec {
    if spec.subcommands.is_empty() {
        return spec;
    }
    spec.subcommand(args.get(1)).map_or(spec, |(_, found)| found)
}

/// The slot of a command's first key.
#[inline]
pub(crate) fn first_slot_of(spec: &'static CommandSpec, args: &Args<'_>, hashed: &HashedKeys<'_>) -> Option<u16> {
    if let Some(first) = &hashed.first {
        return Some(first.slot);
    }
    let spec = named_subcommand(spec, args);
    let found = keys_of(spec, args.len(), |index| args.get(index)).ok()?;
    found.first().map(|key| slot_of(args.get(key.index)))
}
