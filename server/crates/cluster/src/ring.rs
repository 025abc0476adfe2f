//! The consistent-hashing ring: the order in which each slot prefers the nodes.
//!
//! Every node has many points (virtual nodes) on a circle of 64-bit positions. Slot *s* is at position *s* × 2⁵⁰. A
//! clockwise walk from the slot meets the nodes in the order in which the slot prefers them. A node that joins or
//! leaves changes the order only near its own points. Neighbouring slots mostly prefer the same node, so that ownership
//! comes in long ranges.

use rondache_protocol::{bus::identity::NodeId, slot::SLOTS};
use xxhash_rust::xxh3::xxh3_64;

use super::member::WEIGHT_ONE;

/// The number of points of a node with weight 1. With this many, the nodes' shares of the slots differ by about 8 %
/// before placement evens them out.
pub(crate) const POINTS_PER_WEIGHT: u64 = 160;

/// The largest number of points of a node: one for each slot. More points would not spread the slots more evenly, and
/// would only slow down the search along the ring.
pub(crate) const POINTS_PER_NODE_MAX: u64 = SLOTS as u64;

/// The largest number of points on a ring. If the weights ask for more, every node gets proportionally fewer, but at
/// least one. This limits time and memory for any combination of weights.
pub(crate) const POINTS_MAX: u64 = 1 << 20;

/// The largest number of nodes on a ring. Further nodes are left out.
pub(crate) const NODES_MAX: usize = u16::MAX as usize;

/// The distance between neighbouring slots, as a power of two.
const SLOT_SHIFT: u32 = u64::BITS - SLOTS.ilog2();

/// The position of a slot.
pub(crate) fn position_of(slot: u16) -> u64 {
    u64::from(slot) << SLOT_SHIFT
}

/// A virtual node: one of a node's points on the ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Point {
    /// The position.
    pub position: u64,
    /// The node, as its index in the list that the ring was made from.
    pub node: u16,
}

/// The points of all nodes, clockwise.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ring {
    points: Vec<Point>,
}

impl Ring {
    /// A ring of nodes with their weights in hundredths. Nodes of weight 0 have no points.
    ///
    /// A node's points depend only on its id, its weight and, if the ring would be too large, on the sum of the
    /// weights. If two nodes have a point at the same position, the first in the list is preferred.
    pub(crate) fn new(nodes: &[(NodeId, u32)]) -> Self {
        let nodes = nodes.get(..NODES_MAX).unwrap_or(nodes);
        let wanted: u64 = nodes.iter().map(|(_, weight)| point_count(*weight)).sum();
        let mut points = Vec::with_capacity(wanted.min(POINTS_MAX) as usize);
        for (node, (id, weight)) in (0u16..).zip(nodes) {
            let mut count = point_count(*weight);
            if wanted > POINTS_MAX && count > 0 {
                count = (u128::from(count) * u128::from(POINTS_MAX) / u128::from(wanted)).max(1) as u64;
            }
            points.extend((0..count).map(|index| Point { position: point_position(*id, index), node }));
        }
        points.sort_unstable();
        Self { points }
    }

    /// All points, clockwise from position 0.
    pub(crate) fn points(&self) -> &[Point] {
        &self.points
    }
}

/// The index of the first point at or after `position`. Returns `points.len()` if all points are before it.
pub(crate) fn first_point_at_or_after(points: &[Point], position: u64) -> usize {
    points.partition_point(|point| point.position < position)
}

/// The number of points for a weight.
fn point_count(weight: u32) -> u64 {
    (u64::from(weight) * POINTS_PER_WEIGHT).div_ceil(u64::from(WEIGHT_ONE)).min(POINTS_PER_NODE_MAX)
}

/// The position of a node's point. The byte order is fixed, so that all machines compute the same value.
fn point_position(id: NodeId, index: u64) -> u64 {
    let mut bytes = [0; 24];
    let (name, number) = bytes.split_at_mut(16);
    name.copy_from_slice(&id.0.to_le_bytes());
    number.copy_from_slice(&index.to_le_bytes());
    xxh3_64(&bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(count: u128) -> Vec<(NodeId, u32)> {
        (1..=count).map(|id| (NodeId(id * 0x9e37_79b9_7f4a_7c15), WEIGHT_ONE)).collect()
    }

    #[test]
    fn number_of_points_is_proportional_to_the_weight() {
        let ring = Ring::new(&[(NodeId(1), 0), (NodeId(2), 50), (NodeId(3), 300), (NodeId(4), 1)]);
        let count = |node| ring.points().iter().filter(|point| point.node == node).count();
        assert_eq!((count(0), count(1), count(2), count(3)), (0, 80, 480, 2));
    }

    #[test]
    fn size_of_the_ring_is_limited() {
        let mut all: Vec<_> = nodes(100).into_iter().map(|(id, _)| (id, u32::MAX)).collect();
        all.push((NodeId(1), 1));
        let ring = Ring::new(&all);
        assert!(ring.points().len() as u64 <= POINTS_MAX + 1);
        assert!(ring.points().iter().any(|point| point.node == 100), "even the lightest node stands somewhere");
    }

    /// For each slot, the node of the next point.
    fn preferred_nodes(ring: &Ring) -> Vec<u16> {
        let points = ring.points();
        (0..SLOTS).map(|slot| points[first_point_at_or_after(points, position_of(slot)) % points.len()].node).collect()
    }

    #[test]
    fn new_node_takes_its_share_and_moves_no_slot_between_the_others() {
        let [before, after] = [10, 11].map(|count| preferred_nodes(&Ring::new(&nodes(count))));
        assert!(before.iter().zip(&after).all(|(before, after)| before == after || *after == 10));
        let taken = after.iter().filter(|node| **node == 10).count();
        let fair = usize::from(SLOTS) / 11;
        assert!(taken > fair / 2 && taken < fair * 2, "{taken} of a fair {fair}");
    }

    #[test]
    fn ownership_comes_in_long_ranges() {
        let runs = preferred_nodes(&Ring::new(&nodes(3))).chunk_by(|a, b| a == b).count();
        assert!(runs < 500, "{runs} runs");
    }
}
