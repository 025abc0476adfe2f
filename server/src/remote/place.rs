//! Decides which node executes a command, if the node is in a cluster: this node, the owner of the command's slot, or
//! several nodes.

use rondache_protocol::{
    command::{CommandSpec, Flags, Group, Merge, Spread},
    slot::{Database, SLOTS},
};
use rondache_store::scan::SlotCursor;

use crate::{
    command::{CommandError, args::Args, generic, server::info},
    session::{
        execute::{Executor, Planned},
        keys::{for_each_slot, named_subcommand, slot_of_database, uses_all_slots},
    },
};

/// Begins with the text of Redis Cluster, which clients check.
pub(crate) const CROSS_SLOT: CommandError = CommandError::coded(
    "CROSSSLOT Keys in request don't hash to the same slot. Give them a common hash tag, such as {user:1}, or use a \
     whole database (by default 8 to 15), where any keys go together",
);

/// Where a command runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    /// On this node.
    Here,
    /// At the owner of this slot. That is another node, or was unknown when an earlier request of the batch was placed.
    Owner(u16),
    /// At the owner of this slot, as a transaction.
    Unit(u16),
    /// At the owners of several slots, as one transaction for each.
    Units,
    /// In one part per slot.
    Split(Split),
    /// At the owner of the first key that has an element.
    FirstReady,
    /// On every node.
    Everywhere(Merge),
}

/// How to divide a command that handles each of its keys independently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Split {
    /// How to merge the parts' replies.
    pub(crate) merge: Merge,
    /// The number of arguments per key.
    pub(crate) step: usize,
    /// The number of keys, if it is the first argument.
    pub(crate) count: Option<u32>,
}

/// How to divide a command over slots. `None` if that is not possible.
pub(crate) fn split_of(spec: &CommandSpec, args: &Args<'_>) -> Option<Split> {
    match spec.spread {
        Spread::Split(merge) if !spec.lacks_last_value(args.len()) => {
            Some(Split { merge, step: spec.legacy_keys.step as usize, count: None })
        }
        Spread::SplitCounted(merge) => {
            let split = Split { merge, step: 2, count: Some(args.integer(1).ok()?.try_into().ok()?) };
            // Every part repeats the options, so they are limited to one with a number.
            let options = split.key_args(args).end..args.len();
            let is_repeatable = |at| args.get(at).len() <= 20 && !args.is(at, "nx") && !args.is(at, "xx");
            (options.start <= options.end && options.len() <= 2 && options.clone().all(is_repeatable)).then_some(split)
        }
        _ => None,
    }
}

impl Split {
    /// The indexes of the keys and their values.
    pub(crate) fn key_args(self, args: &Args<'_>) -> std::ops::Range<usize> {
        self.count.map_or(1..args.len(), |count| 2..2 + count as usize * self.step)
    }
}

/// The slots of a command's keys, as far as routing needs them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Slots {
    /// There are no keys.
    #[default]
    None,
    /// All keys are in one slot.
    One(u16),
    /// The keys are in several slots.
    Many,
}

impl Slots {
    pub(crate) fn add(&mut self, slot: u16) {
        *self = match *self {
            Self::None => Self::One(slot),
            Self::One(one) if one == slot => Self::One(slot),
            _ => Self::Many,
        };
    }
}

/// The slots of a call's keys. Shard channels do not count, because every node gets their messages.
pub(crate) fn slots_of(db: Database, spec: &'static CommandSpec, args: &Args<'_>, mut visit: impl FnMut(u16)) -> Slots {
    let mut slots = Slots::None;
    if spec.group != Group::PubSub {
        for_each_slot(db, spec, args, |slot| {
            visit(slot);
            slots.add(slot);
        });
    }
    slots
}

impl Executor<'_, '_> {
    /// Decides where a command runs. The result may change until the shards are locked, so this must be called again
    /// afterwards.
    #[inline]
    pub(crate) fn place(&self, spec: &'static CommandSpec, planned: &Planned<'_>) -> Result<Place, CommandError> {
        if spec.single_key
            && let Some(first) = &planned.hashed.first
            && spec.group != Group::PubSub
        {
            return Ok(self.place_at(first.slot));
        }
        self.place_rarer(spec, planned)
    }

    #[inline]
    fn place_at(&self, slot: u16) -> Place {
        if self.runs(slot) { Place::Here } else { Place::Owner(slot) }
    }

    /// Whether this node executes a slot's commands, and no earlier request of the batch waits for the slot's owner.
    #[inline]
    fn runs(&self, slot: u16) -> bool {
        let routing = &self.node.cluster.routing;
        (routing.is_mine(slot) || self.reads_copy && routing.is_replica(slot)) && !self.refused.contains(slot)
    }

    fn place_rarer(&self, spec: &'static CommandSpec, planned: &Planned<'_>) -> Result<Place, CommandError> {
        let (db, args) = (self.ks.database(), &planned.args);
        if let Some(place) = self.place_walk(db, spec, args)? {
            return Ok(place);
        }
        let mut runs_here = true;
        match slots_of(db, spec, args, |slot| runs_here &= self.runs(slot)) {
            Slots::None => Ok(Place::Here),
            Slots::One(_) if runs_here => Ok(Place::Here),
            Slots::One(slot) => Ok(Place::Owner(slot)),
            Slots::Many => match split_of(spec, args) {
                Some(_) if runs_here => Ok(Place::Here),
                Some(split) => Ok(Place::Split(split)),
                None if spec.spread == Spread::FirstReady => Ok(Place::FirstReady),
                // The handler returns the error about the number of arguments before it accesses any key.
                None if spec.lacks_last_value(args.len()) => Ok(Place::Here),
                None => Err(CROSS_SLOT),
            },
        }
    }

    /// Places commands that use keys which they do not name. `None`: place the command by its keys.
    fn place_walk(
        &self,
        db: Database,
        spec: &'static CommandSpec,
        args: &Args<'_>,
    ) -> Result<Option<Place>, CommandError> {
        let place = match named_subcommand(spec, args).spread {
            _ if slot_of_database(db, spec).is_some() => return Ok(None),
            Spread::AllNodes(_) if self.caller.is_node() => Place::Here,
            Spread::AllNodes(Merge::Replicas) => generic::wait::place_wait(self.node, args)?,
            Spread::AllNodes(Merge::Keyspace) if !info::is_asked_for(args) => Place::Here,
            Spread::AllNodes(merge) => Place::Everywhere(merge),
            Spread::Cursor => self.place_at(SlotCursor::parse(args.get(1)).slot),
            Spread::Never => {
                return Err(CommandError::err(format_args!(
                    "{} is not allowed in a cluster: every node would have to run it at once",
                    spec.name.to_ascii_uppercase()
                )));
            }
            _ if spec.has_keys() && uses_all_slots(db, spec, args) => {
                return Err(CommandError::err(
                    "SORT with BY or GET patterns is not allowed in a cluster: the keys that they name may be on other \
                     nodes. Use a whole database",
                ));
            }
            _ => return Ok(None),
        };
        Ok(Some(place))
    }

    /// Decides where a transaction runs. `slots` are those of its keys and of the keys that the client watches, which
    /// are `watched`.
    pub(crate) fn place_unit(&self, slots: Slots, watched: Slots) -> Result<Place, CommandError> {
        match slots {
            // One unit decides for all whether watched keys have changed.
            Slots::Many if watched == Slots::Many || self.caller.is_node() => Err(CROSS_SLOT),
            Slots::Many => Ok(Place::Units),
            Slots::One(slot) if !self.runs(slot) => Ok(Place::Unit(slot)),
            _ => Ok(Place::Here),
        }
    }

    /// Checks that a command may be part of a transaction: all of its keys must be in one slot, unless it can be split,
    /// and it must not concern all nodes.
    pub(crate) fn check_queued(
        &self,
        db: Database,
        spec: &'static CommandSpec,
        args: &Args<'_>,
    ) -> Result<(), CommandError> {
        if slots_of(db, spec, args, |_| {}) == Slots::Many && split_of(spec, args).is_none() {
            return Err(CROSS_SLOT);
        }
        // In a transaction, INFO reports on the node that executes it.
        let may_walk = spec.flags.contains(Flags::WHOLE_KEYSPACE) && spec.spread != Spread::AllNodes(Merge::Keyspace);
        if may_walk && self.place_walk(db, spec, args)?.is_some() {
            return Err(CommandError::err(format_args!(
                "{} is not allowed in a transaction in a cluster: it concerns every node",
                spec.name.to_ascii_uppercase()
            )));
        }
        Ok(())
    }
}

/// The keys of a command that is to be divided: the slot of each and its index among the keys, sorted by slot.
pub(crate) fn keys_by_slot(db: Database, args: &Args<'_>, split: Split) -> Vec<(u16, u32)> {
    let indexes = split.key_args(args).step_by(split.step);
    let mut keys: Vec<_> = indexes.map(|index| db.slot_of(args.get(index))).zip(0..).collect();
    keys.sort_unstable();
    keys
}

/// Marks the slots of a divided command, so that later requests for them wait.
pub(crate) fn hold_back(refused: &mut SlotSet, keys: &[(u16, u32)]) {
    keys.iter().filter(|(slot, _)| *slot < SLOTS).for_each(|(slot, _)| refused.insert(*slot));
}

const WORD_BITS: usize = u64::BITS as usize;

/// A set of slots. A lookup is one load. Clearing costs only as much as was inserted.
#[derive(Debug)]
pub(crate) struct SlotSet {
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
    pub(crate) fn insert(&mut self, slot: u16) {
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
    pub(crate) fn contains(&self, slot: u16) -> bool {
        !self.members.is_empty()
            && self
                .words
                .get(usize::from(slot) / WORD_BITS)
                .is_some_and(|word| word & 1 << (usize::from(slot) % WORD_BITS) != 0)
    }

    /// Removes all slots.
    pub(crate) fn clear(&mut self) {
        for slot in self.members.drain(..) {
            if let Some(word) = self.words.get_mut(usize::from(slot) / WORD_BITS) {
                *word = 0;
            }
        }
    }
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
