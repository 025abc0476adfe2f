//! The slots that a request uses, and how it is split over them.

use rondache_common::{DATABASES, SHARDS};
use rondache_protocol::{
    command::{CommandSpec, ConnectionEffect, Flags, Group, Merge, Spread, for_each_key},
    slot::{Database, SLOTS},
};

use crate::{args::Args, error::CommandError};

/// Calls `visit` with the slot of each key of a call in the database `db`. If the keys cannot be found (an invalid
/// numkeys), the handler returns an error before it accesses any key.
pub fn for_each_slot(db: Database, spec: &'static CommandSpec, args: &Args<'_>, mut visit: impl FnMut(u16)) {
    // A container command has no keys, but its subcommand may: MEMORY USAGE has one.
    let spec = subcommand_or_own_spec(spec, args);
    if let Some(slot) = whole_database_slot_for(db, spec) {
        return visit(slot);
    }

    let mut last = None;
    let arg = |index| args.get(index);
    let _ = for_each_key(spec, args.len(), arg, |key| visit(db.slot_of(last.insert(arg(key.index)))));

    // MOVE and COPY write their last key to another database, so visit its slot there too: it may differ.
    spec.databases.for_each_index(args.len(), arg, |index| {
        if let (Some(key), Ok(other)) = (last, parse_db_index(args, index)) {
            visit(db.sibling_database(other).slot_of(key));
        }
    });
}

/// For a command that may use keys which its arguments do not name: the one slot that holds all keys of `db`. `None`
/// for any other command, or if `db` is not a whole database.
pub fn whole_database_slot_for(db: Database, spec: &CommandSpec) -> Option<u16> {
    db.whole_slot().filter(|_| spec.may_use_unnamed_keys())
}

/// Whether a call may use keys of any slot, without naming them.
pub fn uses_all_slots(db: Database, spec: &'static CommandSpec, args: &Args<'_>) -> bool {
    let named = subcommand_or_own_spec(spec, args);
    (spec.flags | named.flags).contains(Flags::WHOLE_KEYSPACE)
        && whole_database_slot_for(db, named).is_none()
        && (!named.has_keys() || reads_unnamed_keys(args))
}

/// Appends the shards of a command's keys to `shards`.
pub fn append_shards_of_keys(db: Database, spec: &'static CommandSpec, args: &Args<'_>, shards: &mut Vec<usize>) {
    for_each_slot(db, spec, args, |slot| shards.push(usize::from(slot) % SHARDS));
}

/// The slot of a command's first key.
#[inline]
pub fn first_slot_of(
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

/// The spec that describes a call's keys: the subcommand's spec if the call names one (OBJECT, MEMORY …), otherwise
/// `spec`.
pub fn subcommand_or_own_spec(spec: &'static CommandSpec, args: &Args<'_>) -> &'static CommandSpec {
    if spec.subcommands.is_empty() {
        return spec;
    }
    spec.subcommand(args.get(1)).map_or(spec, |(_, found)| found)
}

/// How to divide a command that handles each of its keys independently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Split {
    /// How to merge the parts' replies.
    pub merge: Merge,
    /// The number of arguments per key.
    pub(crate) step: usize,
    /// The command's `numkeys` argument, if it begins with one.
    pub(crate) count: Option<u32>,
}

/// How to divide a command over slots. `None` if that is not possible.
pub fn split_of(spec: &CommandSpec, args: &Args<'_>) -> Option<Split> {
    match spec.spread {
        Spread::Split(merge) if !spec.has_key_without_value(args.len()) => {
            Some(Split { merge, step: spec.legacy_keys.step as usize, count: None })
        }
        Spread::SplitCounted(merge) => {
            let split = Split { merge, step: 2, count: Some(args.integer(1).ok()?.try_into().ok()?) };
            // Split only if at most two short option words, such as `EX 10`, follow the keys: every part repeats them.
            let options = split.key_args(args).end..args.len();
            let is_repeatable = |at| args.get(at).len() <= 20 && !args.is(at, "nx") && !args.is(at, "xx");
            (options.start <= options.end && options.len() <= 2 && options.clone().all(is_repeatable)).then_some(split)
        }
        _ => None,
    }
}

impl Split {
    /// The range of argument indexes that holds the keys, including their values as in MSET.
    pub(crate) fn key_args(self, args: &Args<'_>) -> std::ops::Range<usize> {
        self.count.map_or(1..args.len(), |count| 2..2 + count as usize * self.step)
    }
}

/// The slots of a command's keys, as far as routing needs them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Slots {
    /// There are no keys.
    #[default]
    None,
    /// All keys are in one slot.
    One(u16),
    /// The keys are in several slots.
    Many,
}

impl Slots {
    /// Adds the slot of one more key.
    pub fn add(&mut self, slot: u16) {
        *self = match *self {
            Self::None => Self::One(slot),
            Self::One(one) if one == slot => Self::One(slot),
            _ => Self::Many,
        };
    }
}

/// The slots of a call's keys. Pub/sub shard channels are not treated as keys, because every node gets their messages.
pub fn slots_of(db: Database, spec: &'static CommandSpec, args: &Args<'_>, mut visit: impl FnMut(u16)) -> Slots {
    let mut slots = Slots::None;
    if spec.group != Group::PubSub {
        for_each_slot(db, spec, args, |slot| {
            visit(slot);
            slots.add(slot);
        });
    }
    slots
}

/// The keys of a command that is to be divided: the slot of each and its index among the keys, sorted by slot.
pub fn keys_by_slot(db: Database, args: &Args<'_>, split: Split) -> Vec<(u16, u32)> {
    let indexes = split.key_args(args).step_by(split.step);
    let mut keys: Vec<_> = indexes.map(|index| db.slot_of(args.get(index))).zip(0..).collect();
    keys.sort_unstable();
    keys
}

/// Adds the slots of a split command's keys to `refused`. Later requests of the batch for these slots then wait, so
/// that they do not overtake the command.
pub fn mark_slots_refused(refused: &mut SlotSet, keys: &[(u16, u32)]) {
    keys.iter().filter(|(slot, _)| *slot < SLOTS).for_each(|(slot, _)| refused.insert(*slot));
}

const WORD_BITS: usize = u64::BITS as usize;

/// A set of slots. A lookup is one load. Clearing costs only as much as was inserted.
#[derive(Debug)]
pub struct SlotSet {
    words: Box<[u64]>,
    members: Vec<u16>,
}

impl Default for SlotSet {
    fn default() -> Self {
        Self { words: vec![0; usize::from(SLOTS).div_ceil(WORD_BITS)].into(), members: Vec::new() }
    }
}

impl SlotSet {
    /// Inserts a slot. Numbers that are not slots are ignored.
    pub fn insert(&mut self, slot: u16) {
        if let Some(word) = self.words.get_mut(usize::from(slot) / WORD_BITS) {
            let bit = 1 << (usize::from(slot) % WORD_BITS);
            if *word & bit == 0 {
                *word |= bit;
                self.members.push(slot);
            }
        }
    }

    /// Whether the set contains the slot.
    #[inline]
    pub fn contains(&self, slot: u16) -> bool {
        !self.members.is_empty()
            && self
                .words
                .get(usize::from(slot) / WORD_BITS)
                .is_some_and(|word| word & 1 << (usize::from(slot) % WORD_BITS) != 0)
    }

    /// Removes all slots.
    pub fn clear(&mut self) {
        for slot in self.members.drain(..) {
            if let Some(word) = self.words.get_mut(usize::from(slot) / WORD_BITS) {
                *word = 0;
            }
        }
    }
}

/// Hash and slot of a key among a command's arguments.
#[derive(Clone, Copy, Debug)]
pub struct HashedKey {
    /// The key's position among the arguments.
    pub index: usize,
    /// The key's hash in the store.
    pub hash: u64,
    /// The key's slot.
    pub slot: u16,
}

/// The command's keys that were hashed in advance.
#[derive(Clone, Copy, Debug, Default)]
pub struct HashedKeys<'k> {
    /// The first key, which for most requests is the only one.
    pub first: Option<HashedKey>,
    /// All keys in order, for a command with several consecutive keys. Otherwise empty.
    pub all: &'k [HashedKey],
}

impl HashedKeys<'_> {
    /// The key at this position among the arguments, if it was hashed.
    #[inline]
    pub fn at(&self, index: usize) -> Option<&HashedKey> {
        match &self.first {
            Some(first) if first.index == index => Some(first),
            _ => self.all.binary_search_by_key(&index, |key| key.index).ok().map(|at| &self.all[at]),
        }
    }
}

/// Parses the number of a database.
///
/// # Errors
/// It is not an integer, or there is no such database.
pub fn parse_db_index(args: &Args<'_>, index: usize) -> Result<usize, CommandError> {
    let number = args.integer(index)?;
    usize::try_from(number)
        .ok()
        .filter(|&number| number < DATABASES)
        .ok_or(CommandError::coded("ERR DB index is out of range"))
}

/// Whether a SORT with these arguments reads keys that the arguments do not name. Then all shards must be locked. An
/// argument that only looks like an option may give `true` as well, which costs time but is safe.
pub(crate) fn reads_unnamed_keys(args: &Args<'_>) -> bool {
    sort_pattern_index(args).is_some()
}

/// The index of SORT's first `BY` or `GET` option whose pattern contains `*`.
pub fn sort_pattern_index(args: &Args<'_>) -> Option<usize> {
    (2..args.len()).find(|at| (args.is(*at, "by") || args.is(*at, "get")) && args.get(at + 1).contains(&b'*'))
}

/// The database that the command switches to, if it is a SELECT with a valid index.
pub fn selected_db(spec: &CommandSpec, args: &Args<'_>) -> Option<usize> {
    (spec.connection == ConnectionEffect::Selects).then(|| parse_db_index(args, 1).ok())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inserted_slots_are_in_the_set_until_it_is_cleared() {
        let mut set = SlotSet::default();
        for slot in [0, 63, 64, SLOTS - 1] {
            set.insert(slot);
        }
        assert!(set.contains(63) && set.contains(SLOTS - 1) && !set.contains(62));
        set.clear();
        assert!((0..SLOTS).all(|slot| !set.contains(slot)));
    }

    #[test]
    fn number_that_is_not_a_slot_is_ignored() {
        let mut set = SlotSet::default();
        set.insert(u16::MAX);
        assert!(!set.contains(u16::MAX));
    }
}
