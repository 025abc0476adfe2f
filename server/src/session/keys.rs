//! The slots that a command uses, and the locks of their shards.

use rondache_protocol::{
    command::{CommandSpec, Flags, for_each_key, keys_of},
    slot::Database,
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
        self.shards.clear();
        if !planned.hashed.all.is_empty() {
            self.shards.extend(planned.hashed.all.iter().map(|key| usize::from(key.slot) % SHARDS));
            self.ks.hold_many(&mut self.shards);
            return;
        }
        let db = self.ks.database();
        add_shards(db, spec, &planned.args, &mut self.shards);
        if self.shards.is_empty() {
            // SCAN and similar commands name no key, and lock one shard at a time.
            self.ks.release();
        } else if uses_all_slots(db, spec, &planned.args) {
            self.ks.hold_all();
        } else {
            self.ks.hold_many(&mut self.shards);
        }
    }
}

/// Calls `visit` with the slot of each key of a call in the database `db`. If the keys cannot be found (an invalid
/// numkeys), the handler returns an error before it accesses any key.
pub(crate) fn for_each_slot(db: Database, spec: &'static CommandSpec, args: &Args<'_>, mut visit: impl FnMut(u16)) {
    // The container has no keys, but its subcommand may: MEMORY USAGE has one.
    let spec = named_subcommand(spec, args);
    if let Some(slot) = slot_of_database(db, spec) {
        return visit(slot);
    }
    let mut last = None;
    let arg = |index| args.get(index);
    let _ = for_each_key(spec, args.len(), arg, |key| visit(db.slot_of(last.insert(arg(key.index)))));
    // MOVE and COPY write their last key to another database.
    spec.databases.for_each(args.len(), arg, |index| {
        if let (Some(key), Ok(other)) = (last, generic::database(args, index)) {
            visit(db.other(other).slot_of(key));
        }
    });
}

/// The slot of a whole database, if the command may use any of its keys.
pub(crate) fn slot_of_database(db: Database, spec: &CommandSpec) -> Option<u16> {
    db.whole_slot().filter(|_| spec.reaches_whole_database())
}

/// Whether a call may use keys of any slot, without naming them.
pub(crate) fn uses_all_slots(db: Database, spec: &'static CommandSpec, args: &Args<'_>) -> bool {
    let named = named_subcommand(spec, args);
    (spec.flags | named.flags).contains(Flags::WHOLE_KEYSPACE)
        && slot_of_database(db, named).is_none()
        && (!named.has_keys() || generic::reads_unnamed_keys(args))
}

/// Appends the shards of a command's keys to `shards`.
pub(crate) fn add_shards(db: Database, spec: &'static CommandSpec, args: &Args<'_>, shards: &mut Vec<usize>) {
    for_each_slot(db, spec, args, |slot| shards.push(usize::from(slot) % SHARDS));
}

/// The slot of a command's first key.
#[inline]
pub(crate) fn first_slot_of(
    db: Database,
    spec: &'static CommandSpec,
    args: &Args<'_>,
    hashed: &HashedKeys<'_>,
) -> Option<u16> {
    let mut first = hashed.first.map(|key| key.slot);
    if first.is_none() {
        for_each_slot(db, spec, args, |slot| first = first.or(Some(slot)));
    }
    first
}

/// Deletes those of a command's keys that it found expired.
#[cold]
pub(crate) fn expire_keys_of(ks: &mut Keyspace<'_>, spec: &'static CommandSpec, args: &Args<'_>) {
    let spec = named_subcommand(spec, args);
    let found = keys_of(spec, args.len(), |index| args.get(index)).unwrap_or_default();
    let keys: Vec<Key<'_>> = found.iter().map(|key| ks.key(args.get(key.index))).collect();
    ks.expire_met(&keys);
}

/// The entry that describes the keys: the subcommand's, if the command has subcommands (OBJECT, MEMORY …).
pub(crate) fn named_subcommand(spec: &'static CommandSpec, args: &Args<'_>) -> &'static CommandSpec {
    if spec.subcommands.is_empty() {
        return spec;
    }
    spec.subcommand(args.get(1)).map_or(spec, |(_, found)| found)
}
