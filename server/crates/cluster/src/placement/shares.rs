//! How many slots each node should hold, and how many it holds.

use rondache_protocol::slot::SLOTS;

/// Five levels of how full a node is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LoadLevel {
    /// 0.90 × the fair share. A node that holds less takes slots from others.
    Least,
    /// The fair share, rounded down.
    Fair,
    /// The fair share, rounded up.
    FairUp,
    /// 1.05 × the fair share. Nodes above it are the first to give slots to nodes that hold too few.
    Ample,
    /// 1.10 × the fair share. A node that holds more gives slots away.
    Most,
}

/// The number of slots for a node at each [`LoadLevel`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ShareThresholds([u32; 5]);

impl ShareThresholds {
    /// The share `total × weight / sum`, but at most all slots.
    fn new(total: u128, weight: u128, sum: u128) -> Self {
        let slots = u128::from(SLOTS);
        let part = |percent: u128| total * weight * percent / (100 * sum);
        let fair = part(100);
        let fair_up = (total * weight).div_ceil(sum);
        let least = (total * weight * 90).div_ceil(100 * sum).min(fair);
        let levels = [least, fair, fair_up, part(105).max(fair_up), part(110).max(fair_up)];
        Self(levels.map(|level| level.min(slots) as u32))
    }

    pub(super) fn slots_at(&self, level: LoadLevel) -> u32 {
        self.0[level as usize]
    }
}

/// Divides `rounds` copies of every slot among the nodes in proportion to their weights, none of which may be 0.
///
/// No node can hold a slot twice. If a heavy node's share would exceed the number of slots, the other nodes get the
/// excess.
pub(super) fn shares(weights: &[u32], rounds: usize) -> Vec<ShareThresholds> {
    let slots = u128::from(SLOTS);
    let mut total = slots * rounds as u128;
    let mut sum: u128 = weights.iter().map(|weight| u128::from(*weight)).sum();
    let mut by_weight: Vec<usize> = (0..weights.len()).collect();
    by_weight.sort_by_key(|node| std::cmp::Reverse(weights[*node]));

    let mut shares = vec![ShareThresholds([u32::from(SLOTS); 5]); weights.len()];
    for node in by_weight {
        let weight = u128::from(weights[node]);
        if total * weight >= slots * sum {
            shares[node] = ShareThresholds::new(slots, 1, 1);
            // This node holds every slot. The lighter nodes share the rest.
            total = total.saturating_sub(slots);
            sum = (sum - weight).max(1);
        } else {
            shares[node] = ShareThresholds::new(total, weight, sum);
        }
    }
    shares
}

/// How many slots each node holds, and its share.
#[derive(Clone, Debug)]
pub(super) struct Loads {
    pub(super) load: Vec<u32>,
    pub(super) share: Vec<ShareThresholds>,
}

impl Loads {
    pub(super) fn new(share: Vec<ShareThresholds>) -> Self {
        Self { load: vec![0; share.len()], share }
    }

    pub(super) fn add(&mut self, node: u16) {
        self.load[usize::from(node)] += 1;
    }

    pub(super) fn remove(&mut self, node: u16) {
        self.load[usize::from(node)] -= 1;
    }

    /// Makes each node above 110 % of its fair share give slots away until it is at 100 %, instead of stopping at
    /// 110 %. Otherwise the node would run out of memory long before the others, and the owners whose slots it
    /// replicates would have to evict keys.
    pub(super) fn cap_overloaded_at_fair_share(&mut self) {
        for (load, ShareThresholds(levels)) in self.load.iter().zip(&mut self.share) {
            if *load > levels[LoadLevel::Most as usize] {
                let fair = levels[LoadLevel::FairUp as usize];
                levels[LoadLevel::Ample as usize..].fill(fair);
            }
        }
    }

    pub(super) fn is_above(&self, node: u16, level: LoadLevel) -> bool {
        self.load[usize::from(node)] > self.share[usize::from(node)].slots_at(level)
    }

    pub(super) fn is_below(&self, node: u16, level: LoadLevel) -> bool {
        self.load[usize::from(node)] < self.share[usize::from(node)].slots_at(level)
    }

    /// How many slots each node can still take up to a level. 0 for nodes that are not `wanted`.
    pub(super) fn room_per_node(&self, level: LoadLevel, wanted: impl Fn(usize) -> bool) -> Vec<u32> {
        let room = |(node, load)| if wanted(node) { self.share[node].slots_at(level).saturating_sub(load) } else { 0 };
        self.load.iter().copied().enumerate().map(room).collect()
    }

    /// For each node, whether it holds less than [`LoadLevel::Least`].
    pub(super) fn underfull(&self) -> Vec<bool> {
        (0..self.load.len() as u16).map(|node| self.is_below(node, LoadLevel::Least)).collect()
    }

    /// The node that is least full in proportion to its fair share. The first of equal ones.
    pub(super) fn emptiest(&self, nodes: impl Iterator<Item = u16>) -> Option<u16> {
        let fullness = |node: &u16| {
            let node = usize::from(*node);
            let fair = u64::from(self.share[node].slots_at(LoadLevel::FairUp)).max(1);
            (u64::from(self.load[node]) << 32) / fair
        };
        nodes.min_by_key(fullness)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fair_shares(weights: &[u32], rounds: usize) -> Vec<u32> {
        shares(weights, rounds).iter().map(|share| share.slots_at(LoadLevel::Fair)).collect()
    }

    #[test]
    fn shares_follow_the_weights() {
        assert_eq!(fair_shares(&[100, 300], 1), [4096, 12288]);
        assert_eq!(fair_shares(&[100, 100, 100], 2), [10922; 3]);
    }

    #[test]
    fn no_share_is_more_than_all_slots() {
        assert_eq!(fair_shares(&[100, 300], 2), [16384, 16384]);
        assert_eq!(fair_shares(&[100, 1000, 100], 2), [8192, 16384, 8192]);
        assert_eq!(fair_shares(&[1, u32::MAX, u32::MAX, 1], 3), [8192, 16384, 16384, 8192]);
    }

    #[test]
    fn levels_are_ordered_and_within_a_tenth() {
        for weight in 1..200 {
            let share = shares(&[weight, 1000], 1)[0];
            assert!(share.0.is_sorted(), "{share:?}");
            assert!(share.slots_at(LoadLevel::Most) <= (f64::from(share.slots_at(LoadLevel::FairUp)) * 1.1) as u32);
        }
    }
}
