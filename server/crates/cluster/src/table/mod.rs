//! The slot table: one row per slot, with its epoch, owner and replicas.
//!
//! Every node keeps the whole table. Rows arrive by broadcast and by the exchange of tables, in any order and more than
//! once. `supersedes` decides which of two rows of a slot wins. So all tables become equal, whatever messages were
//! lost.
//!
//! A table stores rows packed into 48 bytes each. `exchange` has the forms in which rows are sent and compared.

pub(crate) mod exchange;

use std::{
    collections::HashMap,
    hash::{Hash, Hasher},
    ops::Range,
};

pub(crate) use rondache_common::HOLDERS_MAX;
pub use rondache_common::REPLICAS_MAX;
use rondache_protocol::bus::identity::Identity;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3Default;

use self::exchange::{DIGEST_RANGE_COUNT, Digests, RowBatch};
use crate::interned::Interned;

/// The strength of a claim to a slot. The greater claim wins. The fields are compared in their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Claim {
    /// How many times a quorum has confirmed an owner of the slot.
    pub firm: u64,
    /// The number of failovers and disputes since a quorum last confirmed an owner. 0: the claim is firm.
    pub provisional: u32,
    /// Whether the slot has started empty under some owner, since a quorum last confirmed a claim. A node that still
    /// has the slot's keys may then win the slot back.
    pub is_empty: bool,
}

impl Claim {
    /// A claim that is not provisional. `firm` is the number of confirmations by a quorum.
    pub const fn firm(firm: u64) -> Self {
        Self { firm, provisional: 0, is_empty: false }
    }

    /// A claim that wins over this one, but loses to the next firm one.
    pub(crate) const fn next_provisional(self) -> Self {
        Self { provisional: self.provisional.saturating_add(1), ..self }
    }
}

/// One row of the slot table.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Row {
    /// The slot.
    pub slot: u16,
    /// Changes each time the slot gets another owner, or its owner resumes after a dispute: see `Row::next_epoch`.
    pub epoch: u64,
    /// Counts the owner's changes of the row within the epoch. 0: the owner has not accepted its handoff yet.
    pub version: u32,
    /// The owner's claim.
    pub claim: Claim,
    /// The one node that executes the slot's commands.
    pub owner: Identity,
    /// The nodes that are in sync, the most preferred first.
    pub replicas: Vec<Identity>,
    /// Nodes that are not in sync, but may take the slot over if no replica can. They are catching up, or no quorum has
    /// agreed yet to remove them.
    pub learners: Vec<Identity>,
}

impl Row {
    /// The first row of a slot.
    pub fn first(slot: u16, owner: Identity, claim: Claim) -> Self {
        let row = Self { slot, epoch: 0, version: 1, claim, owner, replicas: Vec::new(), learners: Vec::new() };
        Self { epoch: row.next_epoch(0, owner), ..row }
    }

    /// Returns a new epoch that is later than the row's epoch and than `after`. The high 32 bits are a counter. The low
    /// 32 bits are a hash of `maker` and this row, so that no epoch is used twice. If two nodes take the slot over on
    /// different sides of a partition, `maker` differs. If one node takes the slot over twice, the row differs, because
    /// a node replaces a given row only once.
    pub(crate) fn next_epoch(&self, after: u64, maker: Identity) -> u64 {
        let mut hash = Xxh3Default::new();
        (maker, self.epoch, self.version, self.claim).hash(&mut hash);
        (epoch_counter(self.epoch.max(after)) + 1).min(u32::MAX.into()) << u32::BITS | hash.finish() >> u32::BITS
    }

    /// Whether `epoch` is one that `maker` gets from [`Self::next_epoch`] when it replaces this row.
    pub(crate) fn is_next_epoch(&self, epoch: u64, maker: Identity) -> bool {
        epoch == self.next_epoch(epoch.saturating_sub(1 << u32::BITS), maker)
    }

    /// The owner, the replicas and the learners.
    pub fn holders(&self) -> impl Iterator<Item = &Identity> {
        std::iter::once(&self.owner).chain(&self.replicas).chain(&self.learners)
    }

    /// Whether the row names the node as owner, replica or learner.
    pub fn has_holder(&self, node: &Identity) -> bool {
        self.holders().any(|holder| holder == node)
    }

    /// The row by which the owner declines the slot. It names generation 0 of the owner, which every member considers
    /// dead, so the replicas take the slot over.
    pub(crate) fn with_owner_resigned(&self) -> Self {
        let owner = Identity { generation: 0, ..self.owner };
        Self { epoch: self.next_epoch(0, self.owner), version: 1, owner, ..self.clone() }
    }

    /// Whether the row is valid: its epoch is not 0, and its holders are not too many, and all different.
    pub fn is_well_formed(&self) -> bool {
        let is_new = |(at, node): (usize, &Identity)| self.holders().take(at).all(|earlier| earlier != node);
        self.epoch > 0 && self.holders().count() <= HOLDERS_MAX && self.holders().enumerate().all(is_new)
    }
}

/// The counter in an epoch's high 32 bits. Each new epoch of a slot raises it.
pub const fn epoch_counter(epoch: u64) -> u64 {
    epoch >> u32::BITS
}

/// The result of merging a row into a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MergeResult {
    /// The row won, and was stored.
    Newer,
    /// The table already contained exactly this row.
    Same,
    /// The row lost to the stored one, or is invalid: for example, its slot is not in this table, or it names too many
    /// nodes.
    Stale,
}

/// A row for each known slot.
#[derive(Debug)]
pub struct SlotTable {
    nodes: NodeInterner,
    rows: Interned<Option<PackedRow>>,
    digests: Digests,
    known: usize,
}

impl SlotTable {
    /// A table of `slots` slots without any rows.
    pub fn new(slots: u16) -> Self {
        Self { nodes: NodeInterner::default(), rows: Interned::new(slots), digests: Digests::default(), known: 0 }
    }

    /// The number of slots.
    pub fn slots(&self) -> u16 {
        self.rows.len() as u16
    }

    /// Whether there is a row for every slot.
    pub fn is_complete(&self) -> bool {
        self.known == self.rows.len()
    }

    /// The slot's row.
    pub fn row(&self, slot: u16) -> Option<Row> {
        self.packed(slot).map(|packed| self.nodes.unpack(slot, packed))
    }

    /// The slot's owner.
    pub fn owner(&self, slot: u16) -> Option<Identity> {
        self.packed(slot).map(|packed| self.nodes.get(packed.owner))
    }

    /// The epoch of the slot's owner; 0 if the slot is not known.
    pub fn epoch(&self, slot: u16) -> u64 {
        self.packed(slot).map_or(0, |packed| packed.epoch)
    }

    /// Whether the owner's claim is provisional: it stems from a failover or dispute, and no quorum has made it firm.
    pub fn is_provisional(&self, slot: u16) -> bool {
        self.packed(slot).is_some_and(|packed| packed.claim.provisional > 0)
    }

    /// The nodes that hold a replica of the slot in sync.
    pub fn replicas(&self, slot: u16) -> impl Iterator<Item = Identity> {
        self.packed(slot).into_iter().flat_map(|packed| packed.replicas()).map(|node| self.nodes.get(node))
    }

    /// The nodes that the slot's row names.
    pub fn holders(&self, slot: u16) -> impl Iterator<Item = Identity> {
        let learners = self.packed(slot).into_iter().flat_map(PackedRow::learners);
        self.node_indexes(slot).chain(learners).map(|node| self.nodes.get(node))
    }

    /// The nodes that the rows name. May also include nodes from rows that have since been replaced.
    pub fn nodes(&self) -> &[Identity] {
        self.nodes.all()
    }

    /// The slot's owner and then its replicas, as indexes into [`SlotTable::nodes`].
    pub(crate) fn node_indexes(&self, slot: u16) -> impl Iterator<Item = u16> {
        self.packed(slot).into_iter().flat_map(|packed| std::iter::once(packed.owner).chain(packed.replicas()))
    }

    /// Stores the row if it wins over the present one.
    pub fn merge(&mut self, row: &Row) -> MergeResult {
        if row.slot >= self.slots() || !row.is_well_formed() {
            return MergeResult::Stale;
        }

        let before = self.row(row.slot);
        match before.as_ref() {
            Some(before) if before == row => return MergeResult::Same,
            Some(before) if !supersedes(row, before) => return MergeResult::Stale,
            _ => {}
        }
        let Some(packed) = self.pack(row) else {
            return MergeResult::Stale;
        };

        match &before {
            Some(before) => self.digests.xor_row(self.slots(), before),
            None => self.known += 1,
        }
        self.digests.xor_row(self.slots(), row);
        self.rows.set(row.slot, Some(packed));
        MergeResult::Newer
    }

    /// The digests of the table's `DIGEST_RANGE_COUNT` ranges.
    pub fn digests(&self) -> &[u64; DIGEST_RANGE_COUNT] {
        self.digests.ranges()
    }

    /// One digest of the whole table.
    pub fn digest(&self) -> u64 {
        self.digests.combined_digest()
    }

    /// The slots of a range.
    pub(crate) fn slots_of_range(&self, range: usize) -> Range<u16> {
        exchange::slots_of_range(self.slots(), range)
    }

    /// The rows of some slots, in batches.
    pub(crate) fn row_batches(&self, slots: impl IntoIterator<Item = u16>) -> Vec<RowBatch> {
        RowBatch::split_into_batches(slots.into_iter().filter_map(|slot| self.row(slot)))
    }

    fn packed(&self, slot: u16) -> Option<&PackedRow> {
        (slot < self.slots()).then(|| self.rows.get(slot))?.as_ref()
    }

    /// Packs the row. If all node numbers are used up, first frees those of nodes that no row names any more.
    fn pack(&mut self, row: &Row) -> Option<PackedRow> {
        if let Some(packed) = self.nodes.pack(row) {
            return Some(packed);
        }
        let rows: Vec<Row> = (0..self.slots()).filter_map(|slot| self.row(slot)).collect();
        let mut nodes = NodeInterner::default();
        for kept in &rows {
            self.rows.set(kept.slot, nodes.pack(kept));
        }
        self.nodes = nodes;
        self.nodes.pack(row)
    }
}

/// The fields that decide which of a slot's rows wins, the most important first. The greatest row wins.
///
/// The claim comes before the epoch. A node that was cut off may have raised the epoch many times, but its rows still
/// lose to one firm failover. The replicas come last, only so that two different rows are never equal. In practice they
/// never decide, because only the owner makes new versions within its epoch.
fn rank(row: &Row) -> (Claim, u64, Identity, u32, &[Identity], &[Identity]) {
    (row.claim, row.epoch, row.owner, row.version, &row.replicas, &row.learners)
}

/// Whether `row` wins over `other`. A row does not win over itself.
pub fn supersedes(row: &Row, other: &Row) -> bool {
    rank(row) > rank(other)
}

/// Marks an unused place for a replica.
const NO_NODE: u16 = u16::MAX;

/// A row without its slot. Nodes are replaced by their numbers in [`NodeInterner`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct PackedRow {
    epoch: u64,
    claim: Claim,
    version: u32,
    owner: u16,
    /// The replicas, and then the learners.
    others: [u16; HOLDERS_MAX - 1],
    replicas_len: u8,
}

impl PackedRow {
    /// The numbers of the replicas.
    fn replicas(&self) -> impl Iterator<Item = u16> {
        self.others.into_iter().take(self.replicas_len.into())
    }

    /// The numbers of the learners.
    fn learners(&self) -> impl Iterator<Item = u16> {
        self.others.into_iter().skip(self.replicas_len.into()).take_while(|node| *node != NO_NODE)
    }
}

/// The nodes (each in one generation) that a table's rows name, by number. Bound: [`NO_NODE`] nodes.
#[derive(Debug, Default)]
struct NodeInterner {
    names: Vec<Identity>,
    numbers: HashMap<Identity, u16>,
}

impl NodeInterner {
    /// The node with a number from a packed row.
    fn get(&self, number: u16) -> Identity {
        self.names[usize::from(number)]
    }

    /// All nodes. A node's index is its number.
    fn all(&self) -> &[Identity] {
        &self.names
    }

    /// Packs a well-formed row. `None`: all node numbers are used up.
    fn pack(&mut self, row: &Row) -> Option<PackedRow> {
        let mut others = [NO_NODE; HOLDERS_MAX - 1];
        for (place, node) in others.iter_mut().zip(row.holders().skip(1)) {
            *place = self.intern(*node)?;
        }
        let owner = self.intern(row.owner)?;
        let replicas_len = row.replicas.len() as u8;
        Some(PackedRow { epoch: row.epoch, claim: row.claim, version: row.version, owner, others, replicas_len })
    }

    /// Restores the row.
    fn unpack(&self, slot: u16, packed: &PackedRow) -> Row {
        Row {
            slot,
            epoch: packed.epoch,
            version: packed.version,
            claim: packed.claim,
            owner: self.get(packed.owner),
            replicas: packed.replicas().map(|node| self.get(node)).collect(),
            learners: packed.learners().map(|node| self.get(node)).collect(),
        }
    }

    fn intern(&mut self, node: Identity) -> Option<u16> {
        if let Some(number) = self.numbers.get(&node) {
            return Some(*number);
        }
        let number = u16::try_from(self.names.len()).ok().filter(|number| *number != NO_NODE)?;
        self.names.push(node);
        self.numbers.insert(node, number);
        Some(number)
    }
}

#[cfg(test)]
mod tests;
