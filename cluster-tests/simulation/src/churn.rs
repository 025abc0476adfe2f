//! How even the shares stay, and how much data moves, during long random series of joins and leaves.
//!
//! `cargo slow-test churn:: -- --nocapture` prints the table. The environment variables `RONDACHE_CHURN_STEPS` (steps
//! per row) and `TEST_SEED` change the length and the random series.

use std::{collections::BTreeSet, fmt};

use rondache_protocol::{
    bus::identity::{Identity, NodeId},
    slot::SLOTS,
};

use rondache_cluster::placement::{Candidate, Holders, MoveCounts, place};

/// A cluster whose members change. Each placement is completed before the next change.
struct Churn {
    rng: fastrand::Rng,
    nodes: Vec<Candidate>,
    placement: Holders,
    replicas: usize,
    kind: NodeMix,
    born: u64,
    worst: WorstMetrics,
}

/// The nodes' weights and zones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NodeMix {
    Equal,
    /// Weights 0.5 to 4.
    Weighted,
    /// Weights 0.5 to 2, in three zones whose total weights are kept about equal.
    Zoned,
}

/// The worst values after any step.
#[derive(Clone, Copy, Debug)]
struct WorstMetrics {
    /// The lowest and the highest number of owned slots, in proportion to the node's share.
    owners: (f64, f64),
    /// As `owners`, for owned and replicated slots together.
    held: (f64, f64),
    /// How many slots changed their owner, in proportion to the necessary minimum.
    moved: RatioStats,
    /// How many slots had to be copied to a node, in proportion to the necessary minimum.
    transfers: RatioStats,
    /// The number of slots with two holders in one zone.
    zone_sharing: usize,
    /// The number of ranges of slots with the same holders.
    runs: usize,
    /// The number of other nodes with which a node shares a slot, on average.
    sharers: f64,
}

impl fmt::Display for WorstMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { owners, held, moved, transfers, zone_sharing, runs, sharers } = self;
        write!(f, "{:.3} {:.3} {:.3} {:.3}   ", owners.0, owners.1, held.0, held.1)?;
        write!(f, "{:.3} {:.3}  {:.3} {:.3} ", moved.most, moved.mean(), transfers.most, transfers.mean())?;
        write!(f, "{zone_sharing:5} {runs:5} {sharers:5.1}")
    }
}

/// The maximum and mean, over all steps, of the slots moved divided by the fewest that had to move.
#[derive(Clone, Copy, Debug, Default)]
struct RatioStats {
    most: f64,
    sum: f64,
    steps: f64,
}

impl RatioStats {
    fn add(&mut self, done: usize, least: f64) {
        let ratio = done as f64 / least;
        self.most = self.most.max(ratio);
        self.sum += ratio;
        self.steps += 1.0;
    }

    fn mean(&self) -> f64 {
        self.sum / self.steps
    }
}

impl Churn {
    fn new(kind: NodeMix, size: usize, replicas: usize, seed: u64) -> Self {
        let owners = (f64::MAX, 0.0);
        let held = (f64::MAX, 0.0);
        let moved = RatioStats::default();
        let transfers = RatioStats::default();
        let worst = WorstMetrics { owners, held, moved, transfers, zone_sharing: 0, runs: 0, sharers: 0.0 };

        let rng = fastrand::Rng::with_seed(seed);
        let mut churn = Self { rng, nodes: Vec::new(), placement: Holders::default(), replicas, kind, born: 0, worst };
        for _ in 0..size {
            let node = churn.newcomer();
            churn.nodes.push(node);
        }
        churn.placement = place(&churn.nodes, &churn.placement, replicas);
        churn
    }

    fn newcomer(&mut self) -> Candidate {
        self.born += 1;
        let identity = Identity { generation: self.born, id: NodeId(self.rng.u128(..)) };
        let weight = match self.kind {
            NodeMix::Equal => 100,
            NodeMix::Weighted => self.rng.u32(50..=400),
            NodeMix::Zoned => self.rng.u32(50..=200),
        };
        let zone = if self.kind == NodeMix::Zoned { self.weakest_zone() } else { String::new() };
        Candidate { identity, weight, zone, is_leaving: false }
    }

    fn zone_weight(&self, zone: &str) -> u32 {
        self.nodes.iter().filter(|node| node.zone == zone).map(|node| node.weight).sum()
    }

    fn weakest_zone(&self) -> String {
        ["a", "b", "c"].into_iter().min_by_key(|zone| self.zone_weight(zone)).unwrap_or_default().to_owned()
    }

    /// The index of a random node. With zones, it is from the zone with the most weight, to keep the zones about equal.
    fn pick_leaving_node(&mut self) -> usize {
        let strongest = ["a", "b", "c"].into_iter().max_by_key(|zone| self.zone_weight(zone)).unwrap_or_default();
        let may_go = |at: &usize| self.kind != NodeMix::Zoned || self.nodes[*at].zone == strongest;
        let all: Vec<usize> = (0..self.nodes.len()).filter(may_go).collect();
        all[self.rng.usize(0..all.len())]
    }

    /// One node joins, leaves or dies. The number of nodes stays near `size`.
    fn step(&mut self, size: usize) {
        let joins = self.nodes.len() < size || (self.nodes.len() == size && self.rng.bool());
        let (least_moved, least_transfers) = if joins {
            let node = self.newcomer();
            let weights: u32 = self.nodes.iter().map(|node| node.weight).sum::<u32>() + node.weight;
            let weight = node.weight;
            self.nodes.push(node);
            let fair = f64::from(SLOTS) * f64::from(weight) / f64::from(weights);
            (fair, fair_held_slot_counts(&self.nodes, self.replicas).last().copied().unwrap_or(0.0))
        } else {
            let at = self.pick_leaving_node();
            let gone = self.nodes[at].identity;
            if self.rng.bool() {
                self.nodes[at].is_leaving = true;
            } else {
                self.nodes.remove(at);
            }
            let (owned, held) = self.count_owned_and_held(gone);
            (owned as f64, held as f64)
        };

        let next = place(&self.nodes, &self.placement, self.replicas);
        let moved = MoveCounts::between(&self.placement, &next);
        self.placement = next;
        self.nodes.retain(|node| !node.is_leaving);
        self.update_worst_metrics(moved, least_moved, least_transfers);
    }

    fn count_owned_and_held(&self, node: Identity) -> (usize, usize) {
        let owned = (0..SLOTS).filter(|slot| self.placement.owner(*slot) == Some(node)).count();
        let held = (0..SLOTS).filter(|slot| self.placement.holders(*slot).any(|holder| holder == node)).count();
        (owned, held)
    }

    fn update_worst_metrics(&mut self, moved: MoveCounts, least_moved: f64, least_transfers: f64) {
        let mut worst = self.worst;
        worst.moved.add(moved.owners, least_moved);
        worst.transfers.add(moved.transfers, least_transfers);

        let weights: f64 = self.nodes.iter().map(|node| f64::from(node.weight)).sum();
        let fair_held = fair_held_slot_counts(&self.nodes, self.replicas);
        let mut owned = vec![0.0; self.nodes.len()];
        let mut held = vec![0.0; self.nodes.len()];
        let mut sharing = 0;
        let mut pairs = BTreeSet::new();

        for slot in 0..SLOTS {
            let holders: Vec<usize> = self.placement.holders(slot).filter_map(|node| self.index(node)).collect();
            owned[holders[0]] += 1.0;
            pairs.extend(holders[1..].iter().flat_map(|node| [(holders[0], *node), (*node, holders[0])]));
            holders.iter().for_each(|node| held[*node] += 1.0);
            let zone = |node: usize| &self.nodes[node].zone;
            let meets = |at: usize| holders[..at].iter().any(|node| zone(*node) == zone(holders[at]));
            sharing += usize::from(self.kind == NodeMix::Zoned && (0..holders.len()).any(meets));
        }

        worst.zone_sharing = worst.zone_sharing.max(sharing);
        worst.sharers = worst.sharers.max(pairs.len() as f64 / self.nodes.len() as f64);
        worst.runs = worst.runs.max(slot_range_count(&self.placement));
        for (node, candidate) in self.nodes.iter().enumerate() {
            let fair = f64::from(SLOTS) * f64::from(candidate.weight) / weights;
            widen_load_range(&mut worst.owners, owned[node], fair);
            widen_load_range(&mut worst.held, held[node], fair_held[node]);
        }
        self.worst = worst;
    }

    /// The node's index. Binary search works, because nodes are appended in the order of their identities.
    fn index(&self, node: Identity) -> Option<usize> {
        self.nodes.binary_search_by_key(&node, |candidate| candidate.identity).ok()
    }
}

/// The number of entries that CLUSTER SLOTS would have.
fn slot_range_count(placement: &Holders) -> usize {
    1 + (1..SLOTS).filter(|slot| !placement.holders(*slot).eq(placement.holders(slot - 1))).count()
}

/// Extends a range of load factors to include this node. A difference of one slot is ignored.
fn widen_load_range(range: &mut (f64, f64), load: f64, fair: f64) {
    range.0 = range.0.min((load + 1.0).min(fair).max(load) / fair);
    range.1 = range.1.max((load - 1.0).max(fair).min(load) / fair);
}

/// How many slots each node should hold as owner or replica: in proportion to the weights, but no slot twice.
fn fair_held_slot_counts(nodes: &[Candidate], replicas: usize) -> Vec<f64> {
    let slots = f64::from(SLOTS);
    let rounds = (replicas + 1).min(nodes.len());
    let mut is_full = vec![false; nodes.len()];
    loop {
        let full = is_full.iter().filter(|is_full| **is_full).count() as f64;
        let free = nodes.iter().zip(&is_full).filter(|(_, is_full)| !**is_full);
        let weights: f64 = free.map(|(node, _)| f64::from(node.weight)).sum();
        let fair = |node: &Candidate| (slots * (rounds as f64 - full)) * f64::from(node.weight) / weights;

        let over = (0..nodes.len()).find(|node| !is_full[*node] && fair(&nodes[*node]) > slots);
        match over {
            Some(node) => is_full[node] = true,
            None => {
                return nodes.iter().zip(&is_full).map(|(node, full)| if *full { slots } else { fair(node) }).collect();
            }
        }
    }
}

fn u64_from_env_var(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

#[test]
#[expect(clippy::print_stdout, reason = "the table is what the test is run for by hand")]
fn shares_stay_even_and_little_moves() {
    let seed = u64_from_env_var("TEST_SEED").unwrap_or(1);
    println!("seed {seed}, one replica; lightest and heaviest share; what moved against the minimum, worst and mean");
    println!(
        "nodes kind     steps owners      owners+copies owners moved data moved  slots within a zone, runs, sharers"
    );

    for (size, quick_steps) in [(3, 8), (4, 8), (10, 6), (50, 4), (200, 3), (1000, 1)] {
        for kind in [NodeMix::Equal, NodeMix::Weighted, NodeMix::Zoned] {
            let steps = u64_from_env_var("RONDACHE_CHURN_STEPS").unwrap_or(quick_steps);
            let mut churn = Churn::new(kind, size, 1, seed);
            (0..steps).for_each(|_| churn.step(size));
            let worst = churn.worst;
            println!("{size:5} {:8} {steps:5} {worst}", format!("{kind:?}"));

            for (lightest, heaviest) in [worst.owners, worst.held] {
                assert!(lightest >= 0.9 && heaviest <= 1.1, "{size} {kind:?} nodes, seed {seed}: {worst}");
            }

            // Allow more copying in larger clusters: each owner replicates to only a few nodes, so replicas move with
            // the owner.
            let transfers_max = match size {
                ..5 => 1.1,
                5..=50 => 1.8,
                51..=200 => 4.0,
                _ => 7.5,
            };
            assert!(
                worst.moved.most <= 1.1 && worst.transfers.mean() <= transfers_max,
                "{size} {kind:?}, seed {seed}: {worst}"
            );
        }
    }
}
