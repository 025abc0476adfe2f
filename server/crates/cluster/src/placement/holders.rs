//! The owner and replicas of each slot, in a compact form. It is used both for the present state and for placements.

use std::{borrow::Borrow, collections::BTreeSet};

use rondache_protocol::{bus::identity::Identity, slot::SLOTS};

use crate::{
    ring::NODES_MAX,
    table::{REPLICAS_MAX, Row},
};

/// Stands for a missing node.
pub(super) const NO_NODE: u16 = u16::MAX;

/// For each slot its owner and its replicas, as indexes into a list of nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holders {
    nodes: Vec<Identity>,
    replica_count: usize,
    /// For each slot its owner, then `replica_count` replicas. [`NO_NODE`] marks a missing node. Among the replicas it
    /// occurs only at the end.
    cells: Vec<u16>,
}

impl Default for Holders {
    /// No slot has an owner.
    fn default() -> Self {
        Self::new(Vec::new(), 0)
    }
}

impl Holders {
    pub(super) fn new(nodes: Vec<Identity>, replica_count: usize) -> Self {
        Self { nodes, replica_count, cells: vec![NO_NODE; usize::from(SLOTS) * (replica_count + 1)] }
    }

    /// The present state from rows of the slot table. A slot without a row has no owner. If there are several rows for
    /// a slot, the last one counts.
    pub(crate) fn of_rows(rows: impl IntoIterator<Item: Borrow<Row>, IntoIter: Clone>) -> Self {
        let rows = rows.into_iter().filter(|row| row.borrow().slot < SLOTS);
        let mut nodes = BTreeSet::<Identity>::new();
        let mut replica_count = 0;
        for row in rows.clone() {
            let row = row.borrow();
            nodes.extend(row.replicas.iter().chain([&row.owner]));
            replica_count = replica_count.max(row.replicas.len()).min(REPLICAS_MAX);
        }

        let mut placement = Self::new(nodes.into_iter().take(NODES_MAX).collect(), replica_count);
        for row in rows {
            let row = row.borrow();
            let index = |node| placement.nodes.binary_search(node).map_or(NO_NODE, |at| at as u16);
            let owner = index(&row.owner);
            let mut replicas: Vec<u16> = Vec::with_capacity(replica_count);
            for replica in row.replicas.iter().map(index) {
                if replica != NO_NODE && replica != owner && !replicas.contains(&replica) {
                    replicas.push(replica);
                }
            }
            placement.set(row.slot, owner, &replicas);
        }

        placement
    }

    /// Sets a slot's owner and replicas. Replicas beyond `replica_count` are ignored.
    pub(super) fn set(&mut self, slot: u16, owner: u16, replicas: &[u16]) {
        let replicas = replicas.iter().copied().chain(std::iter::repeat(NO_NODE));
        let start = usize::from(slot) * (self.replica_count + 1);
        for (cell, node) in
            self.cells[start..].iter_mut().zip(std::iter::once(owner).chain(replicas.take(self.replica_count)))
        {
            *cell = node;
        }
    }

    /// The nodes. Some of them may hold no slot.
    pub fn nodes(&self) -> &[Identity] {
        &self.nodes
    }

    /// The slot's owner.
    pub fn owner(&self, slot: u16) -> Option<Identity> {
        self.holder_indexes(slot).first().and_then(|owner| self.node(*owner))
    }

    /// The nodes that hold a replica, without the owner.
    pub fn replicas(&self, slot: u16) -> impl Iterator<Item = Identity> {
        self.holder_indexes(slot).iter().skip(1).map_while(|replica| self.node(*replica))
    }

    /// The owner, if there is one, and the replicas.
    pub fn holders(&self, slot: u16) -> impl Iterator<Item = Identity> {
        self.owner(slot).into_iter().chain(self.replicas(slot))
    }

    /// The number of ranges of slots with the same owner and replicas, as `CLUSTER SLOTS` would return them.
    #[cfg(test)]
    pub(super) fn slot_range_count(&self) -> usize {
        let holders = |slot| {
            let mut replicas: Vec<Identity> = self.replicas(slot).collect();
            replicas.sort_unstable();
            (self.owner(slot), replicas)
        };
        let all: Vec<_> = (0..SLOTS).map(holders).collect();
        all.chunk_by(|a, b| a == b).count()
    }

    /// The indexes of the slot's owner and replicas, including [`NO_NODE`].
    pub(super) fn holder_indexes(&self, slot: u16) -> &[u16] {
        let width = self.replica_count + 1;
        let start = usize::from(slot) * width;
        self.cells.get(start..start + width).unwrap_or_default()
    }

    fn node(&self, index: u16) -> Option<Identity> {
        self.nodes.get(usize::from(index)).copied()
    }
}

/// How much has to change between two placements.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MoveCounts {
    /// The number of slots that get another owner.
    pub owners: usize,
    /// The number of slots that have to be copied to a node. A slot counts once for each node that has to receive it.
    pub transfers: usize,
}

impl MoveCounts {
    /// Counts the differences.
    pub fn between(from: &Holders, to: &Holders) -> Self {
        let mut moved = Self::default();
        for slot in 0..SLOTS {
            moved.owners += usize::from(from.owner(slot) != to.owner(slot));
            moved.transfers += to.holders(slot).filter(|node| !from.holders(slot).any(|held| held == *node)).count();
        }
        moved
    }
}

#[cfg(test)]
mod tests {
    use rondache_protocol::bus::identity::NodeId;

    use super::*;
    use crate::table::Claim;

    fn node(id: u64) -> Identity {
        Identity { generation: id, id: NodeId(u128::from(id)) }
    }

    fn row(slot: u16, owner: u64, replicas: &[u64]) -> Row {
        let replicas = replicas.iter().map(|id| node(*id)).collect();
        Row { replicas, ..Row::first(slot, node(owner), Claim::default()) }
    }

    #[test]
    fn rows_become_a_placement() {
        let placement =
            Holders::of_rows(&[row(0, 3, &[1, 2]), row(7, 1, &[]), row(9, 2, &[2, 1, 1]), row(20_000, 4, &[])]);
        assert_eq!(placement.owner(0), Some(node(3)));
        assert_eq!(placement.replicas(0).collect::<Vec<_>>(), [node(1), node(2)]);
        assert_eq!(placement.owner(1), None);
        assert_eq!(placement.holders(7).collect::<Vec<_>>(), [node(1)]);
        assert_eq!(
            placement.replicas(9).collect::<Vec<_>>(),
            [node(1)],
            "neither the owner nor a replica counts twice"
        );
        assert_eq!(placement.owner(20_000), None);
    }

    #[test]
    fn a_promotion_moves_an_owner_but_no_data() {
        let from = Holders::of_rows(&[row(0, 1, &[2]), row(1, 1, &[2])]);
        let to = Holders::of_rows(&[row(0, 2, &[1]), row(1, 3, &[1])]);
        assert_eq!(MoveCounts::between(&from, &to), MoveCounts { owners: 2, transfers: 1 });
        assert_eq!(MoveCounts::between(&to, &to), MoveCounts::default());
    }
}
