//! Chooses the few nodes that replicate each owner's slots: its *partners*.
//!
//! If every owner had replicas on every other node, nearly any two deaths at a time would lose a slot, and a batch of
//! writes would fall apart into one message for each write. With few partners, two deaths rarely share a slot, although
//! they then share more (Cidon et al., *Copysets: reducing the frequency of data loss in cloud storage*, ATC 2013).
//!
//! An owner's replicas are split into equal *parts*, one for each partner. The parts are balanced over the nodes:
//! 1. An owner keeps the partners that have most of its replicas.
//! 2. An owner with too few partners gets the emptiest nodes, from other zones first.
//! 3. Nodes that are too full give parts to those that are too empty.

use std::cmp::Reverse;

use rondache_protocol::slot::SLOTS;

use super::{
    Draft,
    holders::NO_NODE,
    shares::{LoadLevel, Loads},
};

/// The least number of nodes (partners) over which an owner spreads its replicas. If an owner with four partners dies,
/// each partner takes over a quarter of its slots, until the slots are rebalanced.
const PARTNERS_MIN: usize = 4;
/// An owner replaces one of its partners with another node if the partner is above `OVERLOADED_PERCENT` of its fair
/// share, or if the other node is below `UNDERLOADED_PERCENT`.
const OVERLOADED_PERCENT: u64 = 107;
const UNDERLOADED_PERCENT: u64 = 93;

/// The few nodes (partners) that replicate one owner's slots.
#[derive(Clone, Debug, Default)]
pub(super) struct ReplicaPartners {
    pub(super) nodes: Vec<u16>,
    /// How many of the owner's replicas each partner should hold.
    pub(super) part: u32,
}

/// Chooses for each owner the few nodes that replicate its slots. Returns `None` if the cluster is so small that all
/// nodes do. `loads` must count owned slots only.
pub(super) fn choose(draft: &Draft, loads: &Loads) -> Option<Vec<ReplicaPartners>> {
    let count = draft.nodes.len();
    let least = PARTNERS_MIN.max(2 * draft.replica_count);
    if count <= least + 1 {
        return None;
    }

    let mean = usize::from(SLOTS).div_ceil(count);
    // Give an owner with many slots more partners, so that each partner's part of its replicas fits on any node.
    let wanted = |owned: u32| (least * (owned as usize + mean / 8) / mean).clamp(least, count - 1);
    let wanted: Vec<usize> = loads.load.iter().map(|&owned| wanted(owned)).collect();
    let part = |(owned, wanted): (&u32, &usize)| (owned * draft.replica_count as u32).div_ceil(*wanted as u32);
    let all =
        loads.load.iter().zip(&wanted).map(|pair| ReplicaPartners { nodes: Vec::new(), part: part(pair) }).collect();

    let mut choice = PartnerChooser { draft, all, loads: loads.clone() };
    choice.keep_current_partners(&wanted);
    for (owner, &wanted) in (0..).zip(&wanted) {
        choice.add_missing_partners(owner, wanted);
    }

    // The loop would end by itself, because each replacement moves load from a fuller node to an emptier one. The bound
    // only limits the run time.
    (0..count * least).all(|_| choice.replace_one_partner());
    Some(choice.all)
}

struct PartnerChooser<'a> {
    draft: &'a Draft,
    all: Vec<ReplicaPartners>,
    /// Each node's load: the slots that it owns, plus the replicas that it gets as a partner.
    loads: Loads,
}

impl PartnerChooser<'_> {
    fn keep_current_partners(&mut self, wanted: &[usize]) {
        let replicas = (0..SLOTS).flat_map(|slot| {
            let owner = self.draft.owners[usize::from(slot)];
            self.draft.replicas_of(slot).iter().filter(|node| **node != NO_NODE).map(move |node| (owner, *node))
        });
        let mut pairs: Vec<(u16, u16)> = replicas.collect();
        pairs.sort_unstable();
        let mut counted: Vec<_> =
            pairs.chunk_by(|a, b| a == b).map(|run| (Reverse(run.len() as u32), run[0])).collect();
        counted.sort_unstable();

        for (Reverse(held), (owner, node)) in counted {
            let ReplicaPartners { nodes, part } = &self.all[usize::from(owner)];
            // Keep `node` as a partner of `owner` only if it already holds at least half of the replicas that a partner
            // should hold (`part`). A few replicas may just be left over from slots that changed their owner.
            if nodes.len() < wanted[usize::from(owner)] && held >= part / 2 && !self.shares_zone(owner, node) {
                self.add(owner, node);
            }
        }
    }

    fn add_missing_partners(&mut self, owner: u16, wanted: usize) {
        while self.all[usize::from(owner)].nodes.len() < wanted {
            let part = self.all[usize::from(owner)].part;
            let others = (0..self.all.len() as u16).filter(|&node| self.may_add(owner, node));
            let best = others.min_by_key(|&node| (self.zone_penalty(owner, node), self.load_percent_with(node, part)));
            self.add(owner, best.expect("there are more nodes than partners"));
        }
    }

    /// Improves the balance by replacing one of an owner's replica nodes (partners) with an emptier node. Returns
    /// whether it replaced one.
    fn replace_one_partner(&mut self) -> bool {
        const RECEIVERS_TRIED: usize = 8;
        let mut receivers: Vec<u16> = (0..self.all.len() as u16).collect();
        receivers.sort_by_key(|&node| self.load_percent_with(node, 0));

        let best_for = |to: u16| {
            let parts =
                (0..).zip(&self.all).flat_map(|(owner, of)| of.nodes.iter().map(move |from| (owner, *from, of.part)));
            let helps = |&(owner, from, part): &(u16, u16, u32)| {
                let is_needed = self.load_percent_with(from, 0) > OVERLOADED_PERCENT
                    || self.load_percent_with(to, 0) < UNDERLOADED_PERCENT;
                is_needed
                    && self.load_percent_with(to, part) + 2 < self.load_percent_with(from, 0)
                    && self.may_add(owner, to)
            };
            let is_apart = |owner, from| {
                self.draft.zones[usize::from(from)] == self.draft.zones[usize::from(to)]
                    || self.zone_penalty(owner, to) == 0
            };
            // Let a slot's holders share a zone only if `from` has over 110 % of its fair share, and `to` under 90 %.
            let is_forced =
                |from| self.loads.is_above(from, LoadLevel::Most) && self.loads.is_below(to, LoadLevel::Least);

            let possible = parts.filter(helps).filter(|&(owner, from, _)| is_apart(owner, from) || is_forced(from));
            let best =
                possible.max_by_key(|&(owner, from, _)| (is_apart(owner, from), self.load_percent_with(from, 0)));
            best.map(|(owner, from, _)| (owner, from, to))
        };

        let Some((owner, from, to)) = receivers.into_iter().take(RECEIVERS_TRIED).find_map(best_for) else {
            return false;
        };

        let partners = &mut self.all[usize::from(owner)];
        partners.nodes.retain(|node| *node != from);
        self.loads.load[usize::from(from)] -= partners.part;
        self.add(owner, to);
        true
    }

    fn add(&mut self, owner: u16, node: u16) {
        let partners = &mut self.all[usize::from(owner)];
        partners.nodes.push(node);
        self.loads.load[usize::from(node)] += partners.part;
    }

    fn may_add(&self, owner: u16, node: u16) -> bool {
        node != owner && !self.all[usize::from(owner)].nodes.contains(&node)
    }

    fn shares_zone(&self, one: u16, other: u16) -> bool {
        self.draft.zones[usize::from(one)] == self.draft.zones[usize::from(other)]
    }

    /// The penalty for putting `owner`'s replicas on `node`: 2 in the owner's zone, 1 in a zone that already gets one
    /// replica of each of the owner's slots, otherwise 0.
    fn zone_penalty(&self, owner: u16, node: u16) -> u8 {
        let nodes = &self.all[usize::from(owner)].nodes;
        let in_zone = nodes.iter().filter(|other| self.shares_zone(**other, node)).count();
        let replicas = self.draft.replica_count;
        let is_crowded = replicas > 1 && in_zone * replicas >= nodes.len().max(PARTNERS_MIN).max(2 * replicas);
        if self.shares_zone(owner, node) { 2 } else { u8::from(is_crowded) }
    }

    /// How full a node would be with `more` slots, in percent of its share.
    fn load_percent_with(&self, node: u16, more: u32) -> u64 {
        let node = usize::from(node);
        u64::from(self.loads.load[node] + more) * 100
            / u64::from(self.loads.share[node].slots_at(LoadLevel::FairUp).max(1))
    }
}
