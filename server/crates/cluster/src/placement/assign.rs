//! Chooses the owners and the replicas of a placement.
//!
//! Both are items that are assigned to nodes with room, in the order of the ring: see [`NodesWithRoom`].
//! [`OwnerAssigner`] and [`ReplicaAssigner`] decide which items stay, which have to move, and where they must not go.

use std::{cmp::Reverse, collections::BinaryHeap};

use rondache_protocol::slot::SLOTS;

use super::{
    Draft,
    holders::NO_NODE,
    partners::{self, ReplicaPartners},
    shares::{LoadLevel, Loads, shares},
};
use crate::ring::{Point, Ring, first_point_at_or_after, position_of};

/// Items to be assigned: slots that need an owner, or replicas that need a node.
trait AssignableItems {
    /// The item's slot.
    fn slot(&self, item: u32) -> u16;
    /// Whether the item still has to move.
    fn needs_move(&self, item: u32) -> bool;
    /// Replaces `keys` with the nodes that must not get the item, or with their zones if holders must be in different
    /// zones.
    fn excluded_nodes_or_zones(&self, item: u32, keys: &mut Vec<u16>);
    /// Gives the item to a node.
    fn assign_to(&mut self, item: u32, node: u16);
}

/// A hash ring of only those nodes that can take more slots.
///
/// Each node has a *key*, and an item may exclude some keys. The key is the node itself or, if a slot's holders must be
/// in different zones, its zone.
struct NodesWithRoom<'a> {
    points: Vec<Point>,
    /// For each point on the ring, the next point to try if its node is full. Searches shorten these chains.
    next: Vec<u32>,
    room: Vec<u32>,
    keys: &'a [u16],
    /// The distinct zones (or nodes, if zones are ignored) that still have room. `key_use` counts each one's nodes with
    /// room.
    open_keys: Vec<u16>,
    key_use: Vec<u32>,
}

impl<'a> NodesWithRoom<'a> {
    /// `room` and `keys` have one entry per node of the ring.
    fn new(ring: &Ring, room: Vec<u32>, keys: &'a [u16]) -> Self {
        let has_room = |point: &&Point| room[usize::from(point.node)] > 0;
        let points: Vec<Point> = ring.points().iter().filter(has_room).copied().collect();
        let count = points.len() as u32;
        let next = (1..count).chain([0]).take(points.len()).collect();

        let mut key_use = vec![0; keys.len()];
        let mut open_keys = Vec::new();
        for (key, _) in keys.iter().zip(&room).filter(|(_, room)| **room > 0) {
            let uses: &mut u32 = &mut key_use[usize::from(*key)];
            *uses += 1;
            if *uses == 1 {
                open_keys.push(*key);
            }
        }

        Self { points, next, room, keys, open_keys, key_use }
    }

    fn is_empty(&self) -> bool {
        self.open_keys.is_empty()
    }

    /// Assigns each queued slot or replica to the next eligible node on the ring, shortest distance first. Returns the
    /// items that no node can take.
    fn assign_items(&mut self, items: &mut impl AssignableItems, queue: Vec<u32>) -> Vec<u32> {
        if self.is_empty() {
            return queue;
        }

        let mut left = Vec::new();
        let mut excluded = Vec::new();
        let mut heap = BinaryHeap::with_capacity(queue.len());
        for item in queue {
            items.excluded_nodes_or_zones(item, &mut excluded);
            let slot_at = position_of(items.slot(item));
            match self
                .next_eligible_point(first_point_at_or_after(&self.points, slot_at) % self.points.len(), &excluded)
            {
                Some(point) => heap.push(self.heap_entry(slot_at, item, point)),
                None => left.push(item),
            }
        }

        while let Some(Reverse((_, item, point))) = heap.pop() {
            if !items.needs_move(item) {
                continue;
            }

            // Check the node again: since the item was queued, it may have become full, or got another copy of the same
            // slot.
            items.excluded_nodes_or_zones(item, &mut excluded);
            let node = self.points[point].node;
            if self.room[usize::from(node)] > 0 && !excluded.contains(&self.keys[usize::from(node)]) {
                self.take_room_on(node);
                items.assign_to(item, node);
                continue;
            }

            match self.next_eligible_point(point, &excluded) {
                Some(point) => heap.push(self.heap_entry(position_of(items.slot(item)), item, point)),
                None => left.push(item),
            }
        }

        left.sort_unstable();
        left
    }

    /// Builds a heap entry for an item and its candidate point on the ring. The shortest ring distance pops first.
    fn heap_entry(&self, slot_at: u64, item: u32, point: usize) -> Reverse<(u64, u32, usize)> {
        Reverse((self.points[point].position.wrapping_sub(slot_at), item, point))
    }

    /// The first point at or after `point`, around the circle, whose node has room and is not excluded.
    fn next_eligible_point(&mut self, point: usize, excluded: &[u16]) -> Option<usize> {
        // Return `None` if every node with room is excluded. Otherwise the loop below would never end.
        self.open_keys.iter().find(|key| !excluded.contains(key))?;
        let mut point = self.next_point_with_room(point);
        while excluded.contains(&self.keys[usize::from(self.points[point].node)]) {
            point = self.next_point_with_room(self.next_point(point));
        }
        Some(point)
    }

    /// The first point at or after `point` whose node has room. At least one node must have room.
    fn next_point_with_room(&mut self, point: usize) -> usize {
        let is_full = |receivers: &Self, point: usize| receivers.room[usize::from(receivers.points[point].node)] == 0;
        let mut found = point;
        while is_full(self, found) {
            found = self.next[found] as usize;
        }
        // Path compression: link the skipped points directly to `found`, so that later searches are faster.
        let mut passed = point;
        while is_full(self, passed) {
            passed = std::mem::replace(&mut self.next[passed], found as u32) as usize;
        }
        found
    }

    fn next_point(&self, point: usize) -> usize {
        (point + 1) % self.points.len()
    }

    /// Uses up room for one slot on a node.
    fn take_room_on(&mut self, node: u16) {
        let room = &mut self.room[usize::from(node)];
        *room -= 1;
        if *room > 0 {
            return;
        }
        let key = self.keys[usize::from(node)];
        let uses = &mut self.key_use[usize::from(key)];
        *uses -= 1;
        if *uses == 0 {
            self.open_keys.retain(|open| *open != key);
        }
    }
}

/// Chooses all owners. Present owners keep their slots, slots without an owner get one, and then the nodes' loads are
/// evened out.
pub(super) fn choose_owners(draft: &mut Draft) {
    let loads = Loads::new(shares(&draft.weights, 1));
    let mut owners = OwnerAssigner { draft, loads, donors_above: LoadLevel::Most };
    owners.keep_current_owners();
    owners.assign_ownerless();
    owners.even_out();
}

/// The slots as items to be assigned to owners.
struct OwnerAssigner<'a> {
    draft: &'a mut Draft,
    loads: Loads,
    /// Nodes above this level give slots away.
    donors_above: LoadLevel,
}

impl AssignableItems for OwnerAssigner<'_> {
    fn slot(&self, item: u32) -> u16 {
        item as u16
    }

    fn needs_move(&self, item: u32) -> bool {
        let owner = self.draft.owners[item as usize];
        owner == NO_NODE || self.loads.is_above(owner, self.donors_above)
    }

    fn excluded_nodes_or_zones(&self, _item: u32, keys: &mut Vec<u16>) {
        keys.clear();
    }

    fn assign_to(&mut self, item: u32, node: u16) {
        let owner = std::mem::replace(&mut self.draft.owners[item as usize], node);
        if owner != NO_NODE {
            self.loads.remove(owner);
        }
        self.loads.add(node);
    }
}

impl OwnerAssigner<'_> {
    fn keep_current_owners(&mut self) {
        for slot in 0..SLOTS {
            if let Some(owner) = self.draft.current_owner(slot) {
                self.assign_to(u32::from(slot), owner);
            }
        }
    }

    /// Gives each slot without an owner to a node: to one with a replica, otherwise to the next node with room on the
    /// ring.
    ///
    /// Nodes below 90 % of their fair share need more slots anyway. Enough ownerless slots are reserved for them, so
    /// that they need not take slots from live owners later.
    fn assign_ownerless(&mut self) {
        let mut ownerless: Vec<u32> =
            self.all_slots().filter(|slot| self.draft.owners[*slot as usize] == NO_NODE).collect();
        if ownerless.is_empty() {
            return;
        }

        let needed: u64 = self.loads.room_per_node(LoadLevel::Least, |_| true).into_iter().map(u64::from).sum();
        let mut spare = (ownerless.len() as u64).saturating_sub(needed);
        for level in [LoadLevel::Least, LoadLevel::Fair, LoadLevel::Ample] {
            ownerless.retain(|slot| {
                let Some(replica) = self.emptiest_replica(*slot, level) else { return true };
                if !self.loads.is_below(replica, LoadLevel::Least) {
                    if spare == 0 {
                        return true;
                    }
                    spare -= 1;
                }
                self.assign_to(*slot, replica);
                false
            });
        }

        for level in [LoadLevel::Least, LoadLevel::Fair, LoadLevel::FairUp] {
            ownerless = self.assign_items(ownerless, level, |_| true);
        }
    }

    /// Moves slots away from nodes that hold too many, and to nodes that hold too few. It moves no more than necessary,
    /// and the fullest nodes give first.
    fn even_out(&mut self) {
        let underfull = self.loads.underfull();
        let is_underfull = |node: usize| underfull[node];
        self.move_surplus_slots(LoadLevel::Most, LoadLevel::Fair, is_underfull);
        self.move_surplus_slots(LoadLevel::Most, LoadLevel::Fair, |_| true);
        self.move_surplus_slots(LoadLevel::Most, LoadLevel::FairUp, |_| true);
        for donors_above in [LoadLevel::Ample, LoadLevel::FairUp, LoadLevel::Fair] {
            self.move_surplus_slots(donors_above, LoadLevel::Fair, is_underfull);
        }
    }

    /// Moves slots from nodes loaded above `donors_above` to `receivers` loaded below `fill_to`. Prefers a node with a
    /// replica, because then no data has to move, and otherwise the next node on the ring.
    fn move_surplus_slots(&mut self, donors_above: LoadLevel, fill_to: LoadLevel, receivers: impl Fn(usize) -> bool) {
        self.donors_above = donors_above;
        let mut surplus: Vec<u32> = self.all_slots().filter(|slot| self.needs_move(*slot)).collect();
        if surplus.is_empty() || self.loads.room_per_node(fill_to, &receivers).iter().all(|room| *room == 0) {
            return;
        }

        surplus.retain(|slot| {
            if self.needs_move(*slot)
                && let Some(replica) = self.emptiest_replica(*slot, fill_to)
                && receivers(usize::from(replica))
            {
                self.assign_to(*slot, replica);
                return false;
            }
            true
        });
        self.assign_items(surplus, fill_to, receivers);
    }

    fn assign_items(&mut self, queue: Vec<u32>, fill_to: LoadLevel, receivers: impl Fn(usize) -> bool) -> Vec<u32> {
        if queue.is_empty() {
            return queue;
        }
        // `NodesWithRoom` needs an exclusion key per node. Any values do, because no node is excluded as an owner.
        let keys: Vec<u16> = (0..self.draft.nodes.len() as u16).collect();
        NodesWithRoom::new(&self.draft.ring, self.loads.room_per_node(fill_to, receivers), &keys)
            .assign_items(self, queue)
    }

    /// The emptiest of the nodes that hold a replica of the slot and are below a level.
    fn emptiest_replica(&self, slot: u32, below: LoadLevel) -> Option<u16> {
        let holders = self.draft.current_holders(slot as u16).iter().copied();
        let owner = self.draft.owners[slot as usize];
        self.loads.emptiest(holders.filter(|node| *node != owner && self.loads.is_below(*node, below)))
    }

    fn all_slots(&self) -> std::ops::Range<u32> {
        0..u32::from(SLOTS)
    }
}

/// How far a slot's holders must be apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Separation {
    /// The holders must be in different zones.
    Zones,
    /// The holders must be different nodes, and may share a zone.
    Nodes,
}

/// The largest number of attempts to even out the replicas. One may not be enough if a few heavy nodes leave little
/// choice.
const BALANCING_ROUNDS_MAX: usize = 8;

/// An owner spreads its replicas over a few nodes, its partners. This is the most that one partner may hold, in percent
/// of what it would get if the owner's replicas were split equally.
const PARTNER_SHARE_PERCENT_MAX: u32 = 130;

/// Chooses all replicas. Present replicas stay where they are. Missing ones are added, in other zones if these have
/// room. Then the nodes' loads (as owners and replicas together) are evened out.
pub(super) fn choose_replicas(draft: &mut Draft) {
    if draft.replica_count == 0 {
        return;
    }

    let mut loads = Loads::new(shares(&draft.weights, draft.replica_count + 1));
    for owner in draft.owners.iter().filter(|owner| **owner != NO_NODE) {
        loads.add(*owner);
    }
    let owned = loads.clone();

    let node_keys = (0..draft.nodes.len() as u16).collect();
    let mut replicas =
        ReplicaAssigner { draft, loads, node_keys, donors_above: LoadLevel::Most, apart: Separation::Nodes };
    replicas.keep_current_replicas();

    // Choose new partners (the few nodes that replicate an owner) only if some replicas must move anyway. A change of
    // partners would otherwise copy slots needlessly.
    if replicas.must_move_replicas()
        && let Some(partners) = partners::choose(replicas.draft, &owned)
    {
        replicas.assign_to_partners(&partners);
    } else if !replicas.draft.has_zones {
        replicas.loads.cap_overloaded_at_fair_share();
    }

    replicas.assign_missing_and_surplus();
    replicas.even_out();
    replicas.separate_zones();
}

/// The replicas as items to be assigned. An item is `slot * replica_count + index`.
struct ReplicaAssigner<'a> {
    draft: &'a mut Draft,
    /// The nodes' slots as owners and replicas together.
    loads: Loads,
    node_keys: Vec<u16>,
    /// Nodes above this level give replicas away.
    donors_above: LoadLevel,
    apart: Separation,
}

impl AssignableItems for ReplicaAssigner<'_> {
    fn slot(&self, item: u32) -> u16 {
        (item as usize / self.draft.replica_count) as u16
    }

    fn needs_move(&self, item: u32) -> bool {
        let node = self.draft.replicas[item as usize];
        node == NO_NODE || self.loads.is_above(node, self.donors_above)
    }

    fn excluded_nodes_or_zones(&self, item: u32, keys: &mut Vec<u16>) {
        let slot = self.slot(item);
        let start = usize::from(slot) * self.draft.replica_count;
        keys.clear();
        keys.push(self.draft.owners[usize::from(slot)]);
        // The replica must not go to its present node, but it may go to another node in the same zone.
        let others = self.draft.replicas_of(slot).iter().enumerate();
        let is_other = |at: usize| self.apart == Separation::Nodes || start + at != item as usize;
        keys.extend(others.filter(|(at, _)| is_other(*at)).map(|(_, node)| *node));
        keys.retain(|node| *node != NO_NODE);
        if self.apart == Separation::Zones {
            keys.iter_mut().for_each(|node| *node = self.draft.zones[usize::from(*node)]);
        }
    }

    fn assign_to(&mut self, item: u32, node: u16) {
        let before = std::mem::replace(&mut self.draft.replicas[item as usize], node);
        if before != NO_NODE {
            self.loads.remove(before);
        }
        self.loads.add(node);
    }
}

impl ReplicaAssigner<'_> {
    /// Keeps the present replicas. If a slot gets another owner, the old one has the data and counts as a replica. If
    /// there are too many, those in different zones and on the emptiest nodes stay.
    fn keep_current_replicas(&mut self) {
        let mut crowded = Vec::new();
        for slot in 0..SLOTS {
            let owner = self.draft.owners[usize::from(slot)];
            let kept: Vec<u16> =
                self.draft.current_holders(slot).iter().copied().filter(|node| *node != owner).collect();
            if kept.len() > self.draft.replica_count {
                crowded.push((slot, kept));
                continue;
            }
            for (item, node) in self.replica_indexes_of(slot).zip(kept) {
                self.assign_to(item, node);
            }
        }

        for (slot, kept) in crowded {
            self.keep_best(slot, kept);
        }
    }

    /// Chooses a slot's replicas from `kept`, which has more nodes than needed.
    fn keep_best(&mut self, slot: u16, mut kept: Vec<u16>) {
        let mut excluded = Vec::new();
        self.apart = Separation::Zones;
        for item in self.replica_indexes_of(slot) {
            self.excluded_nodes_or_zones(item, &mut excluded);
            let is_apart = |node: &u16| !excluded.contains(&self.draft.zones[usize::from(*node)]);
            let apart = self.loads.emptiest(kept.iter().copied().filter(is_apart));
            let Some(best) = apart.or_else(|| self.loads.emptiest(kept.iter().copied())) else { break };
            kept.retain(|node| *node != best);
            self.assign_to(item, best);
        }
    }

    fn must_move_replicas(&self) -> bool {
        self.draft.replicas.contains(&NO_NODE)
            || self.is_uneven()
            || (0..SLOTS).any(|slot| self.draft.current_owner(slot) != Some(self.draft.owners[usize::from(slot)]))
    }

    /// Assigns each replica to one of the few nodes that replicate its owner (`partners`), and evens out their loads.
    fn assign_to_partners(&mut self, partners: &[ReplicaPartners]) {
        // `counts[owner][i]`: how many of the owner's replicas are on `partners[owner].nodes[i]`.
        let mut counts: Vec<Vec<u32>> = partners.iter().map(|of| vec![0; of.nodes.len()]).collect();
        let items = 0..self.draft.replicas.len() as u32;
        let count_max = |owner: usize| (partners[owner].part * PARTNER_SHARE_PERCENT_MAX).div_ceil(100);
        let index_of = |owner: usize, node: u16| partners[owner].nodes.iter().position(|partner| *partner == node);

        for item in items.clone() {
            let owner = self.owner_of(item);
            let node = self.draft.replicas[item as usize];
            match index_of(owner, node).filter(|&at| counts[owner][at] < count_max(owner)) {
                Some(at) => counts[owner][at] += 1,
                None if node != NO_NODE => {
                    self.draft.replicas[item as usize] = NO_NODE;
                    self.loads.remove(node);
                }
                None => {}
            }
        }

        let mut excluded = Vec::new();
        self.apart = Separation::Zones;
        // Visit the slots in a scattered order, so that the owners take turns. Otherwise one owner could fill up a
        // partner that other owners need too. The stride (6007) is odd, so it reaches every slot.
        let mixed =
            |at: u32| (at / u32::from(SLOTS)) + (at * 6007 % u32::from(SLOTS)) * self.draft.replica_count as u32;
        let order: Vec<u32> = items.map(mixed).collect();

        for &item in order.iter().cycle().take(order.len() * 3) {
            let owner = self.owner_of(item);
            let node = self.draft.replicas[item as usize];
            self.excluded_nodes_or_zones(item, &mut excluded);
            let is_apart = |node: &u16| !excluded.contains(&self.draft.zones[usize::from(*node)]);
            let free = partners[owner].nodes.iter().zip(&counts[owner]).filter(|(_, count)| **count < count_max(owner));
            let free =
                free.map(|(node, _)| *node).filter(|node| !self.draft.replicas_of(self.slot(item)).contains(node));
            let best = match self.loads.emptiest(free.clone().filter(is_apart)) {
                None if node == NO_NODE || !is_apart(&node) => self.loads.emptiest(free),
                apart => apart,
            };

            // A replica that has to be copied anyway may go anywhere. An existing replica moves only to keep the loads
            // within their bounds.
            let is_better = |best: &u16| {
                let is_new = !self.draft.current_holders(self.slot(item)).contains(&node);
                self.loads.is_above(node, LoadLevel::Most) && self.loads.is_below(*best, LoadLevel::Most)
                    || self.loads.is_above(node, LoadLevel::Least) && self.loads.is_below(*best, LoadLevel::Least)
                    || is_new && self.loads.emptiest([node, *best].into_iter()) != Some(node)
            };
            let Some(best) = best.filter(|best| node == NO_NODE || is_better(best)) else { continue };

            index_of(owner, node).into_iter().for_each(|at| counts[owner][at] -= 1);
            index_of(owner, best).into_iter().for_each(|at| counts[owner][at] += 1);
            self.assign_to(item, best);
        }
    }

    fn owner_of(&self, item: u32) -> usize {
        usize::from(self.draft.owners[usize::from(self.slot(item))])
    }

    /// Adds missing replicas, and moves replicas away from nodes that hold too many.
    fn assign_missing_and_surplus(&mut self) {
        self.donors_above = LoadLevel::Most;
        let mut queue = self.items_to_move();
        for apart in self.separation_levels() {
            for level in [LoadLevel::Least, LoadLevel::Fair, LoadLevel::Most] {
                queue = self.assign_items(queue, self.loads.room_per_node(level, |_| true), *apart);
            }
        }
        // Assign the replicas that are still missing regardless of load and zones: a badly placed replica is better
        // than none.
        queue.retain(|item| self.draft.replicas[*item as usize] == NO_NODE);
        let no_limit = vec![u32::from(SLOTS); self.draft.nodes.len()];
        self.assign_items(queue, no_limit, Separation::Nodes);
    }

    /// Balances the nodes' loads by moving replicas. An overloaded node can be stuck, because every node with room
    /// already has a copy of its slots. Further rounds then move replicas among the other nodes, to make room on nodes
    /// that can take replicas from the overloaded one.
    fn even_out(&mut self) {
        self.balance_once();
        for _ in 0..BALANCING_ROUNDS_MAX {
            if !self.is_uneven() {
                break;
            }
            for donors_above in [LoadLevel::Ample, LoadLevel::FairUp] {
                self.move_surplus_replicas(donors_above, LoadLevel::Fair, Separation::Nodes, |_| true);
            }
            self.balance_once();
        }
    }

    /// Whether any node holds more or less than it should.
    fn is_uneven(&self) -> bool {
        (0..self.draft.nodes.len() as u16)
            .any(|node| self.loads.is_above(node, LoadLevel::Most) || self.loads.is_below(node, LoadLevel::Least))
    }

    /// Moves replicas away from nodes that hold too many, and to nodes that hold too few. The fullest nodes give first.
    fn balance_once(&mut self) {
        for apart in self.separation_levels() {
            for fill_to in [LoadLevel::Fair, LoadLevel::Most] {
                self.move_surplus_replicas(LoadLevel::Most, fill_to, *apart, |_| true);
            }
        }
        let underfull = self.loads.underfull();
        for apart in self.separation_levels() {
            for donors_above in [LoadLevel::Ample, LoadLevel::FairUp, LoadLevel::Fair] {
                self.move_surplus_replicas(donors_above, LoadLevel::Fair, *apart, |node| underfull[node]);
            }
        }
    }

    /// Moves replicas that share a zone with another holder of their slot, as far as other zones have room.
    fn separate_zones(&mut self) {
        if !self.draft.has_zones {
            return;
        }

        // Take replicas only from nodes above 90 % of their fair share, so that no node becomes too empty. Repeat until
        // nothing moves, so that the next placement has nothing left to change. The loop ends, because each move leaves
        // fewer replicas that share a zone.
        self.donors_above = LoadLevel::Least;
        for level in [LoadLevel::Fair, LoadLevel::Most] {
            loop {
                let sharing: Vec<u32> =
                    self.items_to_move().into_iter().filter(|item| self.shares_zone(*item)).collect();
                let count = sharing.len();
                if self.assign_items(sharing, self.loads.room_per_node(level, |_| true), Separation::Zones).len()
                    == count
                {
                    break;
                }
            }
        }
    }

    fn shares_zone(&self, item: u32) -> bool {
        let zone = |node: u16| self.draft.zones[usize::from(node)];
        let slot = self.slot(item);
        let own = self.draft.replicas[item as usize];
        if own == NO_NODE {
            return false;
        }
        let others = self.draft.replicas_of(slot).iter().chain([&self.draft.owners[usize::from(slot)]]);
        others.filter(|node| **node != own && **node != NO_NODE).any(|node| zone(*node) == zone(own))
    }

    fn move_surplus_replicas(
        &mut self,
        donors_above: LoadLevel,
        fill_to: LoadLevel,
        apart: Separation,
        receivers: impl Fn(usize) -> bool,
    ) {
        let room = self.loads.room_per_node(fill_to, receivers);
        if room.iter().all(|room| *room == 0) {
            return;
        }
        self.donors_above = donors_above;
        let queue = self.items_to_move();
        self.assign_items(queue, room, apart);
    }

    fn assign_items(&mut self, queue: Vec<u32>, room: Vec<u32>, apart: Separation) -> Vec<u32> {
        if queue.is_empty() {
            return queue;
        }
        self.apart = apart;
        let keys = match apart {
            Separation::Zones => self.draft.zones.clone(),
            Separation::Nodes => self.node_keys.clone(),
        };
        NodesWithRoom::new(&self.draft.ring, room, &keys).assign_items(self, queue)
    }

    /// The replicas that are missing, or on a node whose load is above `donors_above`.
    fn items_to_move(&self) -> Vec<u32> {
        (0..self.draft.replicas.len() as u32).filter(|item| self.needs_move(*item)).collect()
    }

    fn replica_indexes_of(&self, slot: u16) -> std::ops::Range<u32> {
        let start = u32::from(slot) * self.draft.replica_count as u32;
        start..start + self.draft.replica_count as u32
    }

    /// The constraints to try, strictest first: different zones if there are zones, then different nodes.
    fn separation_levels(&self) -> &'static [Separation] {
        if self.draft.has_zones { &[Separation::Zones, Separation::Nodes] } else { &[Separation::Nodes] }
    }
}
