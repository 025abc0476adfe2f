//! The placement: which nodes should own and replicate each slot.
//!
//! The placement is a pure function of the live members, the present owners and replicas, and the number of replicas.
//! The same inputs give the same placement on every machine. If the table already matches the placement, the result is
//! the same placement again. Safety never depends on a placement, only balance does.
//!
//! | module | holds |
//! |---|---|
//! | `holders` | the owner and replicas of each slot, compactly; what moves between two placements |
//! | `shares` | how much each node should hold, and how much it holds |
//! | `assign` | chooses the owners, and then the replicas |
//! | `partners` | the few nodes that replicate each owner's slots |
//! | [`memory`] | weights by `maxmemory`, and the holders of large whole databases |
//!
//! **Owners** stay where they are as long as their node is alive, is not leaving, and holds at most 1.10 × its share. A
//! slot without an owner goes to a node with a replica if that node is not full, otherwise to the node with room that
//! the slot prefers. A node below 0.90 × its share gets slots from the fullest nodes until it has its share. It gets
//! the slots that are nearest to it on the ring.
//!
//! **Replicas** follow the same rules. Here a node's load is what it holds as owner and as replica together. A replica
//! goes to a zone that has no holder of its slot yet, as long as a node there is below 1.10 × its share. From six nodes
//! on, an owner's replicas are on about four *partners*. So a slot that gets another owner mostly gets another replica,
//! too.
//!
//! **Limits.** Balance comes before zones, and both come before partners. If one zone has more than 1 ÷ (1 + replicas) of the total weight, some of
//! its slots have two holders in it. A node may have so much weight that its share, as owner and replica together,
//! would exceed the number of slots. It then holds every slot once, and the other nodes share the rest.

mod assign;
mod holders;
pub mod memory;
mod partners;
mod shares;

#[cfg(test)]
mod tests;

use std::{cmp::Reverse, collections::BTreeMap};

use rondache_protocol::{bus::identity::Identity, slot::SLOTS};

pub use self::holders::{Holders, MoveCounts};
use self::{
    assign::{choose_owners, choose_replicas},
    holders::NO_NODE,
};
use crate::{
    ring::{NODES_MAX, Ring},
    table::REPLICAS_MAX,
};

/// A live node, with the properties that matter for a placement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// The node and its generation. If a node occurs in several generations, only the latest counts.
    pub identity: Identity,
    /// The node's weight in hundredths. 0: it holds nothing.
    pub weight: u32,
    /// The node's zone. Empty: it shares no zone with any other node.
    pub zone: String,
    /// Whether the node is leaving. Then it holds nothing.
    pub is_leaving: bool,
}

/// Chooses an owner and `replicas` replicas for every slot among the live `nodes`. `current` contains the present
/// owners and the replicas in sync.
///
/// With fewer than `replicas` + 1 nodes there are fewer replicas. If no node may own slots, because all are leaving or
/// have weight 0, every slot stays where it is.
pub fn place(nodes: &[Candidate], current: &Holders, replicas: usize) -> Holders {
    let replicas = replicas.min(REPLICAS_MAX);
    let newest = latest_generations(nodes);
    let able: Vec<&Candidate> = newest.iter().copied().filter(|node| node.weight > 0 && !node.is_leaving).collect();
    if able.is_empty() {
        return Draft::new(newest, current, replicas).finish_without_moves();
    }
    let mut draft = Draft::new(able, current, replicas);
    choose_owners(&mut draft);
    draft.group_owners_into_ranges();
    choose_replicas(&mut draft);
    draft.group_replicas_into_ranges();
    draft.finish()
}

/// Each node in its latest generation only.
fn latest_generations(nodes: &[Candidate]) -> Vec<&Candidate> {
    let mut nodes: Vec<&Candidate> = nodes.iter().collect();
    nodes.sort_unstable_by_key(|node| (node.identity.id, Reverse(node.identity.generation)));
    nodes.dedup_by_key(|node| node.identity.id);
    nodes
}

/// A placement that is being computed. `nodes` are the nodes that may hold slots, oldest first. All other fields refer
/// to a node by its index in `nodes`.
struct Draft {
    nodes: Vec<Identity>,
    weights: Vec<u32>,
    ring: Ring,
    /// The number of each node's zone. A node without a zone has a number of its own.
    zones: Vec<u16>,
    /// Whether any two nodes are in the same zone.
    has_zones: bool,
    /// How many replicas each slot gets.
    replica_count: usize,
    /// The present holders of each slot: the owner, then the replicas. No node occurs twice.
    held: Vec<Vec<u16>>,
    /// Whether the first holder of each slot is its owner.
    has_owner: Vec<bool>,
    /// The planned owner of each slot.
    owners: Vec<u16>,
    /// The planned replicas: `replica_count` entries per slot.
    replicas: Vec<u16>,
}

impl Draft {
    fn new(mut candidates: Vec<&Candidate>, current: &Holders, replicas_wanted: usize) -> Self {
        candidates.sort_unstable_by_key(|candidate| candidate.identity);
        candidates.truncate(NODES_MAX);

        let nodes: Vec<Identity> = candidates.iter().map(|candidate| candidate.identity).collect();
        let on_ring: Vec<_> = candidates.iter().map(|candidate| (candidate.identity.id, candidate.weight)).collect();
        let (zones, has_zones) = assign_zone_numbers(&candidates);
        let replica_count = replicas_wanted.min(nodes.len().saturating_sub(1));
        let (held, has_owner) = current_holders_among(&nodes, current);

        Self {
            weights: candidates.iter().map(|candidate| candidate.weight).collect(),
            ring: Ring::new(&on_ring),
            zones,
            has_zones,
            replica_count,
            held,
            has_owner,
            owners: vec![NO_NODE; usize::from(SLOTS)],
            replicas: vec![NO_NODE; usize::from(SLOTS) * replica_count],
            nodes,
        }
    }

    /// The slot's present owner, unless it is dead or otherwise excluded from this placement.
    fn current_owner(&self, slot: u16) -> Option<u16> {
        let slot = usize::from(slot);
        self.has_owner[slot].then(|| self.held[slot][0])
    }

    /// The slot's present owner and then its replicas, without nodes that are dead or excluded from this placement.
    fn current_holders(&self, slot: u16) -> &[u16] {
        &self.held[usize::from(slot)]
    }

    /// The slot's planned replicas. [`NO_NODE`] for a missing one.
    fn replicas_of(&self, slot: u16) -> &[u16] {
        let start = usize::from(slot) * self.replica_count;
        &self.replicas[start..start + self.replica_count]
    }

    /// Swaps planned owners between slots with the same present holders, so that adjacent slots get the same owner.
    fn group_owners_into_ranges(&mut self) {
        let kind = |slot: u16| (self.has_owner[usize::from(slot)], self.current_holders(slot));
        self.owners = group_into_ranges(kind, |slot| self.owners[usize::from(slot)]);
    }

    /// Swaps planned replicas between slots with the same present holders and the same planned owner, so that
    /// neighbours get the same replicas.
    fn group_replicas_into_ranges(&mut self) {
        let kind = |slot: u16| (self.owners[usize::from(slot)], self.current_holders(slot));
        self.replicas = group_into_ranges(kind, |slot| self.replicas_of(slot)).concat();
    }

    /// Returns a placement in which no data moves. If a slot's owner is gone, its first replica becomes the owner.
    fn finish_without_moves(mut self) -> Holders {
        for (slot, held) in self.held.iter().enumerate() {
            let Some((owner, replicas)) = held.split_first() else { continue };
            self.owners[slot] = *owner;
            let cells = self.replicas.iter_mut().skip(slot * self.replica_count).take(self.replica_count);
            cells.zip(replicas).for_each(|(cell, replica)| *cell = *replica);
        }
        self.finish()
    }

    fn finish(self) -> Holders {
        let mut placement = Holders::new(self.nodes.clone(), self.replica_count);
        for slot in 0..SLOTS {
            let replicas: Vec<u16> =
                self.replicas_of(slot).iter().copied().filter(|replica| *replica != NO_NODE).collect();
            placement.set(slot, self.owners[usize::from(slot)], &replicas);
        }
        placement
    }
}

/// Returns each node's zone number, and whether any two nodes share a zone. A node without a zone gets its own number.
fn assign_zone_numbers(candidates: &[&Candidate]) -> (Vec<u16>, bool) {
    let mut first_of: BTreeMap<&str, u16> = BTreeMap::new();
    let mut zones = Vec::with_capacity(candidates.len());
    let mut has_zones = false;
    for (node, candidate) in (0u16..).zip(candidates) {
        let first = if candidate.zone.is_empty() { node } else { *first_of.entry(&candidate.zone).or_insert(node) };
        has_zones |= first != node;
        zones.push(first);
    }
    (zones, has_zones)
}

/// The present holders of each slot among `nodes`, and whether the owner is among them.
fn current_holders_among(nodes: &[Identity], current: &Holders) -> (Vec<Vec<u16>>, Vec<bool>) {
    let index = |node: &Identity| nodes.binary_search(node).map_or(NO_NODE, |at| at as u16);
    let translated: Vec<u16> = current.nodes().iter().map(index).collect();
    let translate = |cell: &u16| translated.get(usize::from(*cell)).copied().filter(|node| *node != NO_NODE);
    let mut held = Vec::with_capacity(usize::from(SLOTS));
    let mut has_owner = Vec::with_capacity(usize::from(SLOTS));
    for slot in 0..SLOTS {
        let cells = current.holder_indexes(slot);
        has_owner.push(cells.first().and_then(translate).is_some());
        held.push(cells.iter().filter_map(translate).collect());
    }
    (held, has_owner)
}

/// Swaps the planned nodes among slots, so that adjacent slots get the same nodes. Long ranges of slots with the same
/// holders keep the slot table, the reply to `CLUSTER SLOTS` and the clients' caches small, because each of these has
/// one entry per range.
///
/// `gets` returns the planned nodes to swap. Only slots of the same `kind` swap: they have the same present holders
/// and, when replicas are swapped, the same planned owner. So a swap changes neither how many slots each node gets, nor
/// how much data has to move.
fn group_into_ranges<K: Ord, V: Ord + Copy>(kind: impl Fn(u16) -> K, gets: impl Fn(u16) -> V) -> Vec<V> {
    let mut kinds: BTreeMap<K, BTreeMap<V, u32>> = BTreeMap::new();
    for slot in 0..SLOTS {
        *kinds.entry(kind(slot)).or_default().entry(gets(slot)).or_default() += 1;
    }

    let mut gathered: Vec<V> = Vec::with_capacity(usize::from(SLOTS));
    for slot in 0..SLOTS {
        let left = kinds.entry(kind(slot)).or_default();
        let as_before = gathered.last().copied().filter(|value| left.contains_key(value));
        let most = || left.iter().max_by_key(|(value, count)| (**count, Reverse(**value))).map(|(value, _)| *value);
        let value = as_before.or_else(most).unwrap_or_else(|| gets(slot));

        if let Some(count) = left.get_mut(&value) {
            *count -= 1;
            if *count == 0 {
                left.remove(&value);
            }
        }
        gathered.push(value);
    }

    gathered
}
