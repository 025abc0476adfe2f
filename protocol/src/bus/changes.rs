//! Change lists, which two nodes exchange to reconcile their data of a slot after a partition or a freeze.
//!
//! ```text
//!                  ┌── SET a ── DEL b ──►  one node
//!  ── common ── fork
//!                  └── SET b ── INCR c ─►  the other
//! ```
//!
//! Each node lists the hashes of the keys that it has changed lately. The two histories show where the nodes' data
//! diverged. The changes after that point say which keys the winner must delete, and which the loser must fetch.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};

use super::replicate::SlotPosition;

/// The number of epochs that a [`EpochHistory`] keeps.
pub const HISTORY_EPOCHS_MAX: usize = 6;

/// The most changes of a slot that are sent to another node. One [`Kind::Flush`] ("any key may differ") replaces the
/// rest.
pub const SENT_CHANGES_MAX: usize = 16 * 1024;

/// Stands for all databases in a [`Kind::Flush`].
pub const ALL_DATABASES: u8 = u8::MAX;

/// The `hash` of a [`Kind::Flush`] that really deleted every key. A flush with any other hash only means "unknown keys
/// changed". A node that learns of such an unspecific flush from another node keeps its lists, sets, sorted sets and
/// streams, because they may be queues.
pub const FULL_FLUSH_HASH: u64 = 1;

/// The latest epochs of a slot's data, each with the count of effects at which it began. The present one comes first.
///
/// No two owners use the same epoch. So if an epoch is in the histories of two nodes, they had the same data up to the
/// lower of their two effect counts in that epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct EpochHistory(pub Vec<SlotPosition>);

impl EpochHistory {
    /// Records that an epoch begins.
    pub fn begin_epoch(&mut self, start: SlotPosition) {
        self.0.insert(0, start);
        self.0.truncate(HISTORY_EPOCHS_MAX);
    }

    /// Each epoch with the count of effects at its end. `seq` is the present count.
    pub fn epoch_ends(&self, seq: u64) -> impl Iterator<Item = SlotPosition> {
        let ends = std::iter::once(seq).chain(self.0.iter().map(|start| start.seq));
        self.0.iter().zip(ends).map(|(start, seq)| SlotPosition { epoch: start.epoch, seq })
    }
}

/// The kind of a change to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Kind {
    /// The key expired or was evicted.
    Lapse,
    /// A client changed the key by an increment, a push or a longer TTL. If that happens on one side of a partition,
    /// the other side's value of the key does not count as stale when the partition ends.
    Touch,
    /// A client tried to delete or change a missing key or field, or shortened a TTL. This is recorded even if no value
    /// changed here: the other side of a partition may still have the key, and its value is now stale.
    Absent,
    /// A client replaced or deleted a part of the key, such as a field.
    Edit,
    /// A client replaced or deleted the whole key.
    Replace,
    /// Any key of the database may have been replaced or deleted: by FLUSHDB, or by changes that did not fit the list.
    Flush,
}

impl Kind {
    /// Whether such a change makes an older value of the key on another node stale.
    #[must_use]
    pub fn outdates_earlier_value(self) -> bool {
        self >= Self::Absent
    }
}

/// One entry of a change list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Change {
    /// The key's hash, which is the same on all nodes of a cluster.
    pub hash: u64,
    /// The sequence number, within the slot, of the change's first effect.
    pub seq: u64,
    /// How long ago the change was made. Unlike timestamps, ages need no synchronised clocks. An age omits the time on
    /// the network, so a received change may wrongly seem newer than the receiver's own write of the key. At worst the
    /// receiver then deletes a key that could have stayed.
    pub age_ms: u32,
    /// The key's database.
    pub db: u8,
    /// The kind of the change.
    pub kind: Kind,
}

/// A node's recent changes of a slot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ChangeList {
    /// The slot's latest epochs on this node, to find where its data diverged from another node's.
    pub history: EpochHistory,
    /// The slot's current epoch and effect count on this node.
    pub at: SlotPosition,
    /// The list is complete for all effects after this sequence number.
    pub complete_from: u64,
    /// How many of the last writes no client has had acknowledged, and never will.
    pub unconfirmed: u64,
    /// The changes, oldest first.
    pub changes: Vec<Change>,
}

impl ChangeList {
    /// The list that a node keeps after it has dropped the slot's data: only the changes that outdate values. The list
    /// is marked as incomplete. Otherwise an owner would assume that the node still has the data, and send it only the
    /// keys that differ.
    #[must_use]
    pub fn without_data(&self) -> Self {
        let changes = self.changes.iter().copied().filter(|change| change.kind.outdates_earlier_value()).collect();
        Self {
            history: self.history.clone(),
            at: self.at,
            complete_from: u64::MAX,
            unconfirmed: self.unconfirmed,
            changes,
        }
    }

    /// Whether the list was made by [`Self::without_data`].
    #[must_use]
    pub fn is_without_data(&self) -> bool {
        self.complete_from == u64::MAX
    }

    /// The count of effects up to which both nodes had the same data. `None`: they share no history.
    #[must_use]
    pub fn fork_seq(&self, other: &Self) -> Option<u64> {
        self.history.epoch_ends(self.at.seq).find_map(|mine| {
            let theirs = other.history.epoch_ends(other.at.seq).find(|theirs| theirs.epoch == mine.epoch)?;
            Some(mine.seq.min(theirs.seq))
        })
    }

    /// The changes that `other` does not have.
    pub fn changes_missing_from<'a>(&'a self, other: &Self) -> impl Iterator<Item = &'a Change> + use<'a> {
        let fork = self.fork_seq(other);
        self.changes.iter().filter(move |change| fork.is_none_or(|fork| change.seq > fork))
    }

    /// About how many writes of clients `other` does not have. The list has one entry for many writes of a key, so the
    /// effects are counted, without those of expiry and eviction.
    #[must_use]
    pub fn writes_missing_from(&self, other: &Self) -> u64 {
        let lapses = self.changes_missing_from(other).filter(|change| change.kind == Kind::Lapse).count() as u64;
        let listed = self.changes_missing_from(other).count() as u64 - lapses;
        let effects = self.fork_seq(other).map_or(0, |fork| self.at.seq.saturating_sub(fork.saturating_add(lapses)));
        if listed == 0 { 0 } else { effects.max(listed) }
    }

    /// The databases and hashes of all keys in which the two nodes may differ. `None` if a list does not reach back to
    /// a common state, or contains a flush since then.
    #[must_use]
    pub fn differing_keys<'a>(&'a self, other: &'a Self) -> Option<impl Iterator<Item = (u8, u64)>> {
        let fork = self.fork_seq(other)?;
        let changes = || self.changes_missing_from(other).chain(other.changes_missing_from(self));
        let is_complete = self.complete_from.max(other.complete_from) <= fork;
        (is_complete && changes().all(|change| change.kind != Kind::Flush))
            .then(|| changes().filter(|change| change.kind != Kind::Absent).map(|change| (change.db, change.hash)))
    }

    /// The keys that this node must delete, because `loser`, a rival owner that gave up the slot, has changed them.
    #[must_use]
    pub fn keys_outdated_by(&self, loser: &Self) -> OutdatedKeys {
        let mut outdated = OutdatedKeys::default();
        let note = |ages: &mut HashMap<(u8, Option<u64>), u32>, change: &Change| {
            let hash = (change.kind != Kind::Flush).then_some(change.hash);
            let age_ms = ages.entry((change.db, hash)).or_insert(change.age_ms);
            *age_ms = change.age_ms.min(*age_ms);
        };

        loser
            .changes_missing_from(self)
            .filter(|change| change.kind.outdates_earlier_value())
            .for_each(|change| note(&mut outdated.theirs, change));
        loser
            .changes_missing_from(self)
            .filter(|change| {
                matches!((change.kind, change.hash), (Kind::Absent | Kind::Replace, _) | (Kind::Flush, FULL_FLUSH_HASH))
            })
            .for_each(|change| note(&mut outdated.of_any_type, change));

        self.changes_missing_from(loser)
            .filter(|change| change.kind == Kind::Replace)
            .for_each(|change| note(&mut outdated.mine, change));
        outdated
    }
}

/// The keys that a slot's winning owner must delete after a partition, because the losing owner has changed them. See
/// [`ChangeList::keys_outdated_by`].
#[derive(Debug, Default)]
pub struct OutdatedKeys {
    /// The age in ms of the losing owner's latest change, by database and key hash. The hash is `None` for a flush.
    theirs: HashMap<(u8, Option<u64>), u32>,
    /// As `theirs`, but used for lists, sets, sorted sets and streams. These may be queues, so fewer changes delete
    /// them: this map omits `Kind::Edit`, and flushes that only mean "unknown keys changed".
    of_any_type: HashMap<(u8, Option<u64>), u32>,
    /// How many ms ago the winning owner last replaced or deleted each key.
    mine: HashMap<(u8, Option<u64>), u32>,
}

impl OutdatedKeys {
    /// Whether the owner that lost the slot has invalidated the key, and the winning owner has not replaced it since.
    #[must_use]
    pub fn contains(&self, db: u8, hash: u64) -> bool {
        self.is_loser_change_latest(&self.theirs, db, hash)
    }

    /// As [`Self::contains`], for a list, set, sorted set or stream.
    #[must_use]
    pub fn contains_collection(&self, db: u8, hash: u64) -> bool {
        self.is_loser_change_latest(&self.of_any_type, db, hash)
    }

    fn is_loser_change_latest(&self, ages: &HashMap<(u8, Option<u64>), u32>, db: u8, hash: u64) -> bool {
        let causes = [(db, Some(hash)), (db, None), (ALL_DATABASES, None)];
        let theirs = causes.iter().filter_map(|cause| ages.get(cause)).min();
        theirs.is_some_and(|theirs| self.mine.get(&(db, Some(hash))).is_none_or(|mine| mine >= theirs))
    }

    /// Whether any key of the database may be outdated.
    #[must_use]
    pub fn affects_database(&self, db: u8) -> bool {
        self.theirs.keys().any(|(of, _)| [db, ALL_DATABASES].contains(of))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a change list. `starts` has each epoch with its first sequence number. A change is (hash, seq, age_ms,
    /// kind).
    fn change_list(starts: &[(u64, u64)], seq: u64, changes: &[(u64, u64, u32, Kind)]) -> ChangeList {
        let mut history = EpochHistory::default();
        starts.iter().for_each(|&(epoch, seq)| history.begin_epoch(SlotPosition { epoch, seq }));
        let at = SlotPosition { epoch: history.0[0].epoch, seq };
        let changes = changes.iter().map(|&(hash, seq, age_ms, kind)| Change { hash, seq, age_ms, db: 0, kind });
        ChangeList { history, at, changes: changes.collect(), ..ChangeList::default() }
    }

    #[test]
    fn nodes_part_where_the_first_of_them_leaves_their_last_common_epoch() {
        let owner = change_list(&[(1, 0), (2, 5)], 9, &[]);
        let claimant = change_list(&[(1, 0), (2, 5), (3, 7), (4, 20)], 30, &[]);
        assert_eq!((owner.fork_seq(&claimant), claimant.fork_seq(&owner)), (Some(7), Some(7)));
        assert_eq!(owner.fork_seq(&change_list(&[(8, 0)], 9, &[])), None);
    }

    #[test]
    fn only_a_later_replacement_protects_a_key_of_the_winner() {
        use Kind::{Absent, Edit, Replace, Touch};
        let theirs = [(1, 4, 90, Replace), (2, 6, 50, Replace), (3, 7, 50, Absent), (4, 7, 50, Edit), (5, 8, 9, Touch)];
        let loser = change_list(&[(1, 0)], 8, &theirs);
        let winner = change_list(&[(1, 0), (2, 5)], 8, &[(3, 6, 60, Replace), (2, 7, 40, Replace), (4, 8, 40, Edit)]);
        let outdated = winner.keys_outdated_by(&loser);
        assert_eq!(Vec::from_iter((1..=5).filter(|hash| outdated.contains(0, *hash))), [3, 4]);
        assert!(!outdated.contains(1, 3) && !outdated.affects_database(1));
    }

    #[test]
    fn flush_outdates_every_key_that_was_not_replaced_after_it() {
        let loser = change_list(&[(1, 0)], 6, &[(0, 6, 50, Kind::Flush)]);
        let winner = change_list(&[(1, 0), (2, 5)], 6, &[(2, 6, 40, Kind::Replace)]);
        let outdated = winner.keys_outdated_by(&loser);
        assert!(outdated.contains(0, 1) && !outdated.contains(0, 2));
        assert!(winner.differing_keys(&loser).is_none());
    }

    #[test]
    fn differences_are_known_only_if_both_lists_reach_back_to_the_fork() {
        let behind = change_list(&[(1, 0)], 5, &[(1, 5, 0, Kind::Replace)]);
        let owner = change_list(&[(1, 0)], 7, &[(2, 6, 0, Kind::Lapse), (3, 7, 0, Kind::Touch)]);
        assert_eq!(owner.differing_keys(&behind).map(Vec::from_iter), Some(vec![(0, 2), (0, 3)]));
        assert!(ChangeList { complete_from: 6, ..owner }.differing_keys(&behind).is_none());
    }
}
