//! The indexed form: a table from members to scores, and an ordered tree.
//!
//! Each member is stored once, in a dense vector of slots. The hash index and the tree refer to it by its slot number.
//! Removing a member moves the last slot into its place. So the vector stays dense, and a scan from the last slot to
//! the first never misses an entry.

use std::ops::Range;

use hashbrown::HashTable;
use smallvec::{SmallVec, smallvec};

use super::Upserted;
use super::compact::CompactZSet;
use super::iter::entries_from;
use super::range::ScoreRange;
use super::tree::{ScorePosition, ScoredId, Tree};
use crate::types::{bytestr::ByteStr, hashing::MemberHasher};

/// The vector of members doubles up to this length. Beyond it, it grows by a quarter, to leave less memory unused.
const CAPACITY_DOUBLING_LEN_MAX: usize = 4096;
/// The table shrinks when its capacity is more than this many times its length.
const SHRINK_CAPACITY_RATIO: usize = 4;

/// With this many members the index is split into [`INDEX_PARTS`] tables. Each grows by itself, so no request waits for
/// long.
const INDEX_SPLIT_THRESHOLD: usize = 32 * 1024;
const INDEX_PARTS: usize = 256;

/// If a search has to compare more members than this, that indicates a hash-flooding attack. By chance it compares one
/// or two.
const HASH_COLLISIONS_MAX: usize = 16;

/// Marks a slot whose member is being removed. It is never a valid slot number.
const REMOVED_SLOT_ID: u32 = u32::MAX;

#[derive(Clone, Debug)]
struct MemberSlot {
    member: ByteStr,
    score: f64,
}

/// Entries of a large sorted set.
#[derive(Clone, Debug)]
pub(super) struct IndexedZSet {
    slots: Vec<MemberSlot>,
    /// One table, or [`INDEX_PARTS`].
    index: SmallVec<[HashTable<u32>; 1]>,
    hash: MemberHasher,
    tree: Tree,
    /// Heap bytes of the members that are too long to be stored in their slots.
    member_heap_bytes: usize,
}

impl IndexedZSet {
    /// The same entries in the indexed form, with room for one more.
    pub(super) fn from_compact(compact: &CompactZSet) -> Self {
        let capacity = compact.len() + 1;
        let mut indexed = Self {
            slots: Vec::with_capacity(capacity),
            index: smallvec![HashTable::with_capacity(capacity)],
            hash: MemberHasher::default(),
            tree: Tree::new(),
            member_heap_bytes: 0,
        };
        for (member, score) in compact.iter() {
            indexed.add(indexed.hash.hash_member(member), member, score);
        }
        indexed
    }

    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    pub(super) fn tree(&self) -> &Tree {
        &self.tree
    }

    pub(super) fn allocated_bytes(&self) -> usize {
        size_of::<Self>()
            + self.slots.capacity() * size_of::<MemberSlot>()
            + self.index.iter().map(HashTable::allocation_size).sum::<usize>()
            + self.tree.allocated_bytes()
            + self.member_heap_bytes
    }

    /// The member and score at index `id` of the member vector, which has no gaps.
    pub(super) fn entry_in_slot(&self, id: usize) -> Option<(&[u8], f64)> {
        self.slots.get(id).map(|slot| (slot.member.as_bytes(), slot.score))
    }

    pub(super) fn member(&self, id: u32) -> &[u8] {
        self.slots.get(id as usize).map_or(&[], |slot| slot.member.as_bytes())
    }

    /// Selects one of the tables in `index` by the hash's middle bits. The tables themselves use the lowest and the
    /// highest bits, so those must still vary among the members of one table.
    fn index_part_of(&self, hash: u64) -> usize {
        (hash >> 32) as usize & (self.index.len() - 1)
    }

    fn find(&self, member: &[u8]) -> Option<u32> {
        let hash = self.hash.hash_member(member);
        self.index[self.index_part_of(hash)].find(hash, |&id| self.member(id) == member).copied()
    }

    /// The hash of the member in a slot, for rebuilding the index.
    fn slot_id_hasher(slots: &[MemberSlot], hash: MemberHasher) -> impl Fn(&u32) -> u64 {
        move |&id| hash.hash_member(slots[id as usize].member.as_bytes())
    }

    #[cold]
    fn rebuild_index(&mut self) {
        let parts = if self.len() < INDEX_SPLIT_THRESHOLD { 1 } else { INDEX_PARTS };
        self.index = (0..parts).map(|_| HashTable::with_capacity(self.len() / parts + 1)).collect();
        for id in 0..self.len() as u32 {
            self.add_to_index(self.hash.hash_member(self.member(id)), id);
        }
    }

    fn add_to_index(&mut self, hash: u64, id: u32) {
        let part = self.index_part_of(hash);
        self.index[part].insert_unique(hash, id, Self::slot_id_hasher(&self.slots, self.hash));
    }

    pub(super) fn score(&self, member: &[u8]) -> Option<f64> {
        let id = self.find(member)?;
        Some(self.slots[id as usize].score)
    }

    pub(super) fn upsert(&mut self, member: &[u8], decide: impl FnOnce(Option<f64>) -> Option<f64>) -> Upserted {
        let mut hash = self.hash.hash_member(member);
        let mut compared = 0;
        let is_sought_entry = |id: &u32| {
            compared += 1;
            self.member(*id) == member
        };
        let found = self.index[self.index_part_of(hash)].find(hash, is_sought_entry).copied();

        let old_score = found.map(|id| self.slots[id as usize].score);
        let Some(score) = decide(old_score).filter(|score| !score.is_nan()) else {
            return Upserted::Refused;
        };

        match (found, old_score) {
            (Some(id), Some(old_score)) if old_score != score => {
                self.update_score(id, old_score, score);
                Upserted::Updated { old_score }
            }
            (Some(_), _) => Upserted::Unchanged,
            (None, _) => {
                if compared > HASH_COLLISIONS_MAX && self.hash == MemberHasher::Fast {
                    self.hash = MemberHasher::Strong;
                    self.rebuild_index();
                    hash = self.hash.hash_member(member);
                }
                self.add(hash, member, score)
            }
        }
    }

    /// Adds a member that is not present.
    fn add(&mut self, hash: u64, member: &[u8], score: f64) -> Upserted {
        // Slot numbers are 32 bits wide. A table with more members would need more memory than any node has.
        let Some(id) = u32::try_from(self.slots.len()).ok().filter(|&id| id != REMOVED_SLOT_ID) else {
            return Upserted::Refused;
        };

        if self.slots.len() == self.slots.capacity() && self.slots.len() >= CAPACITY_DOUBLING_LEN_MAX {
            self.slots.reserve_exact(self.slots.len() / 4);
        }
        let member = ByteStr::new(member);
        self.member_heap_bytes += member.heap_bytes();
        self.slots.push(MemberSlot { member, score });

        self.add_to_index(hash, id);
        if self.len() == INDEX_SPLIT_THRESHOLD && self.index.len() == 1 {
            self.rebuild_index();
        }
        self.insert_into_tree(id, score);
        Upserted::Added
    }

    fn insert_into_tree(&mut self, id: u32, score: f64) {
        let slots = &self.slots;
        let member = slots[id as usize].member.as_bytes();
        let before = ScorePosition { score, ties: |other: u32| slots[other as usize].member.as_bytes() < member };
        self.tree.insert(ScoredId { score, id }, &before);
    }

    fn remove_from_tree(&mut self, id: u32, score: f64) {
        let slots = &self.slots;
        let member = slots[id as usize].member.as_bytes();
        let upto =
            ScorePosition { score, ties: |other: u32| other == id || slots[other as usize].member.as_bytes() < member };
        self.tree.remove(&upto);
    }

    fn update_score(&mut self, id: u32, old_score: f64, score: f64) {
        self.remove_from_tree(id, old_score);
        self.slots[id as usize].score = score;
        self.insert_into_tree(id, score);
    }

    pub(super) fn remove(&mut self, member: &[u8]) -> Option<f64> {
        let id = self.find(member)?;
        self.remove_id(id).map(|slot| slot.1)
    }

    /// Removes the member at index `id` of `slots`. The last member moves there.
    pub(super) fn remove_id(&mut self, id: u32) -> Option<(ByteStr, f64)> {
        let score = self.slots.get(id as usize)?.score;
        self.remove_from_tree(id, score);

        let hash = self.hash.hash_member(self.member(id));
        let part = self.index_part_of(hash);
        if let Ok(entry) = self.index[part].find_entry(hash, |&other| other == id) {
            entry.remove();
        }

        let last = self.slots.len() as u32 - 1;
        if last != id {
            self.change_slot_id(last, id);
        }
        let slot = self.slots.swap_remove(id as usize);
        self.member_heap_bytes -= slot.member.heap_bytes();
        self.shrink_if_sparse();
        Some((slot.member, slot.score))
    }

    /// Removes the entries at `ranks` in one pass over all entries. For many entries this is cheaper than removing them
    /// one by one.
    ///
    /// The remaining entries keep their order and only move to lower slots, so that a scan misses none of them.
    pub(super) fn remove_ranks_in_bulk(&mut self, ranks: Range<usize>, mut removed: impl FnMut(&[u8], f64)) {
        let mut entries: Vec<ScoredId> = entries_from(self, 0).collect();
        let mut new_ids = vec![0; self.slots.len()];
        for entry in entries.drain(ranks) {
            new_ids[entry.id as usize] = REMOVED_SLOT_ID;
            removed(self.member(entry.id), entry.score);
        }

        for (new_id, id) in (0..).zip(new_ids.iter_mut().filter(|id| **id != REMOVED_SLOT_ID)) {
            *id = new_id;
        }
        let mut old_ids = new_ids.iter();
        let heap_bytes = &mut self.member_heap_bytes;
        self.slots.retain(|slot| {
            let stays = old_ids.next().is_some_and(|id| *id != REMOVED_SLOT_ID);
            *heap_bytes -= if stays { 0 } else { slot.member.heap_bytes() };
            stays
        });

        for table in &mut self.index {
            table.retain(|id| {
                *id = new_ids[*id as usize];
                *id != REMOVED_SLOT_ID
            });
        }

        entries.iter_mut().for_each(|entry| entry.id = new_ids[entry.id as usize]);
        self.tree = Tree::from_sorted(&entries);
        self.shrink_if_sparse();
    }

    /// Replaces slot number `from` with `to` in the index and in the tree.
    fn change_slot_id(&mut self, from: u32, to: u32) {
        let slots = &self.slots;
        let MemberSlot { member, score } = &slots[from as usize];
        let hash = self.hash.hash_member(member.as_bytes());
        let part = self.index_part_of(hash);
        if let Some(id) = self.index[part].find_mut(hash, |&other| other == from) {
            *id = to;
        }
        let upto =
            ScorePosition { score: *score, ties: |other: u32| other == from || slots[other as usize].member < *member };
        self.tree.replace_id(&upto, to);
    }

    fn shrink_if_sparse(&mut self) {
        let len = self.slots.len();
        if len >= CAPACITY_DOUBLING_LEN_MAX / 4 && len < self.slots.capacity() / SHRINK_CAPACITY_RATIO {
            self.slots.shrink_to(len * 2);
            self.rebuild_index();
        }
    }

    /// The number of entries at the start of the order for which `before` holds. `before` must hold for a prefix.
    pub(super) fn partition_point(&self, before: impl Fn(&[u8], f64) -> bool) -> usize {
        self.tree.partition_point(&|score, id| before(self.member(id), score))
    }

    /// The ranks at which a range of scores starts and ends. Reads no members.
    pub(super) fn rank_bounds_of_scores(&self, range: &ScoreRange) -> (usize, usize) {
        let start = ScorePosition { score: range.min, ties: |_| range.min_exclusive };
        let end = ScorePosition { score: range.max, ties: |_| !range.max_exclusive };
        (self.tree.partition_point(&start), self.tree.partition_point(&end))
    }

    pub(super) fn rank(&self, member: &[u8]) -> Option<(usize, f64)> {
        let id = self.find(member)?;
        let score = self.slots[id as usize].score;
        let slots = &self.slots;
        let before = ScorePosition { score, ties: |other: u32| slots[other as usize].member.as_bytes() < member };
        let rank = self.tree.partition_point(&before);
        Some((rank, score))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::hashing::tests::colliding_members;

    #[test]
    fn members_survive_the_split_of_the_index_and_its_end() {
        let mut set = IndexedZSet::from_compact(&CompactZSet::default());
        for at in 0..2 * INDEX_SPLIT_THRESHOLD {
            set.upsert(&at.to_le_bytes(), |_| Some(at as f64));
        }
        set.remove_ranks_in_bulk(0..100, |_, _| {});
        assert_eq!(set.index.len(), INDEX_PARTS);
        assert!(
            (0..2 * INDEX_SPLIT_THRESHOLD).all(|at| set.remove(&at.to_le_bytes()) == (at >= 100).then_some(at as f64))
        );
        assert_eq!(set.index.len(), 1);
    }

    #[test]
    fn colliding_members_do_not_slow_down_searches() {
        let members: Vec<_> = colliding_members(20_000, 24).collect();
        let mut set = IndexedZSet::from_compact(&CompactZSet::default());
        for member in &members {
            assert!(matches!(set.upsert(member, |_| Some(1.0)), Upserted::Added));
        }

        let compared = members.iter().map(|member| {
            let mut compared = 0;
            set.index[0].find(set.hash.hash_member(member), |_| {
                compared += 1;
                false
            });
            compared
        });
        assert!(compared.max() < Some(10));

        assert!(members.iter().all(|member| set.remove(member) == Some(1.0)));
        assert_eq!(set.len(), 0);
    }
}
