//! Tests of the read policies, with fixed random seeds.

use super::*;
use proptest::prelude::*;

const POLICIES: [ReadPolicy; 7] = [
    ReadPolicy::OwnerOnly,
    ReadPolicy::RoundRobin,
    ReadPolicy::Random,
    ReadPolicy::Weighted,
    ReadPolicy::LeastOutstanding,
    ReadPolicy::Fastest,
    ReadPolicy::SameZoneFirst,
];

fn nodes(count: usize) -> Vec<Candidate> {
    (0..count)
        .map(|at| Candidate { is_owner: at == 0, is_available: true, weight: 1.0, ..Candidate::default() })
        .collect()
}

/// Returns how often each node is chosen in 1,000 reads.
fn reads_per_node(policy: ReadPolicy, nodes: &[Candidate]) -> Vec<usize> {
    let selector = ReadSelector::new(policy);
    let mut rng = fastrand::Rng::with_seed(3);
    let mut shares = vec![0; nodes.len()];
    (0..1000).filter_map(|_| selector.choose(nodes, &mut rng)).for_each(|at| shares[at] += 1);
    shares
}

#[test]
fn owner_only_reads_from_the_owner_even_when_it_is_not_available() {
    let mut nodes = nodes(3);
    nodes[0].is_available = false;
    assert_eq!(reads_per_node(ReadPolicy::OwnerOnly, &nodes), [1000, 0, 0]);
}

#[test]
fn round_robin_takes_all_in_turn() {
    assert_eq!(reads_per_node(ReadPolicy::RoundRobin, &nodes(4)), [250, 250, 250, 250]);
}

#[test]
fn random_spreads_evenly_over_the_available() {
    let mut nodes = nodes(3);
    nodes[1].is_available = false;
    let shares = reads_per_node(ReadPolicy::Random, &nodes);
    assert!(shares[1] == 0 && (430..570).contains(&shares[0]), "{shares:?}");
}

#[test]
fn weighted_follows_the_weights() {
    let mut nodes = nodes(2);
    nodes[1].weight = 3.0;
    let shares = reads_per_node(ReadPolicy::Weighted, &nodes);
    assert!((700..800).contains(&shares[1]), "{shares:?}");
}

#[test]
fn weights_of_zero_or_that_are_no_numbers_still_find_a_copy() {
    let mut nodes = nodes(2);
    nodes[0].weight = f64::NAN;
    nodes[1].weight = -1.0;
    assert_eq!(reads_per_node(ReadPolicy::Weighted, &nodes).iter().sum::<usize>(), 1000);
}

#[test]
fn least_outstanding_takes_the_idle_replica_and_spreads_ties() {
    let mut nodes = nodes(3);
    nodes[0].outstanding = 4;
    let shares = reads_per_node(ReadPolicy::LeastOutstanding, &nodes);
    assert!(shares[0] == 0 && (430..570).contains(&shares[1]), "{shares:?}");
}

#[test]
fn fastest_leaves_the_slowest_of_three_alone() {
    let mut nodes = nodes(3);
    for (node, us) in nodes.iter_mut().zip([100, 100, 900]) {
        node.latency = Some(Duration::from_micros(us));
    }
    assert_eq!(reads_per_node(ReadPolicy::Fastest, &nodes)[2], 0);
}

#[test]
fn fastest_tries_a_replica_of_which_nothing_is_known() {
    let mut nodes = nodes(2);
    nodes[0].latency = Some(Duration::from_micros(100));
    assert_eq!(reads_per_node(ReadPolicy::Fastest, &nodes), [0, 1000]);
}

#[test]
fn same_zone_first_leaves_the_zone_only_when_no_replica_is_there() {
    let mut nodes = nodes(3);
    nodes[2].is_same_zone = true;
    nodes[2].latency = Some(Duration::from_secs(1));
    assert_eq!(reads_per_node(ReadPolicy::SameZoneFirst, &nodes), [0, 0, 1000]);
    nodes[2].is_available = false;
    assert_eq!(reads_per_node(ReadPolicy::SameZoneFirst, &nodes)[2], 0);
}

proptest! {
    #[test]
    fn every_policy_finds_an_available_replica_if_there_is_one(
        available in prop::collection::vec(any::<bool>(), 1..6), at in 0..POLICIES.len(), seed: u64
    ) {
        let mut nodes = nodes(available.len());
        nodes.iter_mut().zip(&available).for_each(|(node, is_available)| node.is_available = *is_available);
        let mut rng = fastrand::Rng::with_seed(seed);
        let chosen = ReadSelector::new(POLICIES[at]).choose(&nodes, &mut rng);
        prop_assert!(chosen.is_some());
        if POLICIES[at] != ReadPolicy::OwnerOnly && available.contains(&true) {
            prop_assert!(chosen.is_some_and(|at| available[at]));
        }
    }

    #[test]
    fn a_hedge_never_goes_where_the_read_is_already(
        available in prop::collection::vec(any::<bool>(), 1..6), at in 0..POLICIES.len(), taken in 0usize..6, seed: u64
    ) {
        let mut nodes = nodes(available.len());
        nodes.iter_mut().zip(&available).for_each(|(node, is_available)| node.is_available = *is_available);
        let mut rng = fastrand::Rng::with_seed(seed);
        if let Some(other) = ReadSelector::new(POLICIES[at]).choose_other(&nodes, taken, &mut rng) {
            prop_assert!(other != taken && available[other]);
        }
    }
}
