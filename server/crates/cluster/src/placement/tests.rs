//! Properties that every placement must have, for any members and any slot table.

use std::collections::BTreeSet;

use proptest::prelude::*;
use rondache_protocol::{
    bus::{
        codec,
        identity::{Identity, NodeId},
    },
    slot::SLOTS,
};

use super::{
    Candidate, Holders, MoveCounts,
    holders::NO_NODE,
    place,
    shares::{LoadLevel, ShareThresholds, shares},
};
use crate::coordinator::placement::Placement;

fn identity(id: u64) -> Identity {
    Identity { generation: id, id: NodeId(u128::from(id) << 64 | 7) }
}

fn candidate(id: u64) -> Candidate {
    Candidate { identity: identity(id), weight: 100, zone: String::new(), is_leaving: false }
}

fn equal_weight_nodes(count: u64) -> Vec<Candidate> {
    (1..=count).map(candidate).collect()
}

fn in_zones(zones: &[&str]) -> Vec<Candidate> {
    (1..).zip(zones).map(|(id, zone)| Candidate { zone: (*zone).to_owned(), ..candidate(id) }).collect()
}

fn slots_owned_by(placement: &Holders, node: u64) -> Vec<u16> {
    (0..SLOTS).filter(|slot| placement.owner(*slot) == Some(identity(node))).collect()
}

fn slots_sharing_a_zone(placement: &Holders, nodes: &[Candidate]) -> usize {
    let zone = |holder: Identity| nodes.iter().find(|node| node.identity == holder).map(|node| &node.zone);
    let shares = |slot: &u16| {
        let zones: Vec<_> = placement.holders(*slot).map(zone).collect();
        (0..zones.len()).any(|at| zones[..at].contains(&zones[at]))
    };
    (0..SLOTS).filter(shares).count()
}

/// Nodes with any weight, zone and state. The table does not know some of them.
fn any_nodes() -> impl Strategy<Value = Vec<Candidate>> {
    let weight = prop_oneof![6 => 50u32..=400, 2 => Just(100), 1 => Just(0), 1 => 1u32..5000];
    let zone = prop_oneof![2 => Just(""), 1 => Just("a"), 1 => Just("b"), 1 => Just("c")];
    let node = (1u64..40, weight, zone, prop::bool::weighted(0.1)).prop_map(|(id, weight, zone, is_leaving)| {
        Candidate { identity: identity(id), weight, zone: zone.to_owned(), is_leaving }
    });
    prop::collection::vec(node, 1..14).prop_map(|mut nodes| {
        nodes.sort_by_key(|node| node.identity);
        nodes.dedup_by_key(|node| node.identity);
        nodes
    })
}

/// A table in any state: with dead owners, gaps, and too few or too many replicas, in long ranges or not.
fn any_table() -> impl Strategy<Value = Holders> {
    (1u64..40, 1u16..400, 0usize..4, any::<u64>()).prop_map(|(node_count, run, replica_count, seed)| {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut table = Holders::new((1..=node_count).map(identity).collect(), replica_count);
        let mut holders = Vec::new();
        for slot in 0..SLOTS {
            if slot % run == 0 {
                let count = rng.usize(0..=replica_count + 1);
                holders = rng.choose_multiple(0..node_count as u16, count);
                if holders.is_empty() || rng.u8(..) == 0 {
                    holders.insert(0, NO_NODE);
                }
            }
            table.set(slot, holders[0], &holders[1..]);
        }
        table
    })
}

fn eligible_nodes(nodes: &[Candidate]) -> Vec<&Candidate> {
    nodes.iter().filter(|node| node.weight > 0 && !node.is_leaving).collect()
}

/// How many slots each of `nodes` owns, and how many it holds as owner or replica.
fn owned_and_held_counts(placement: &Holders, nodes: &[&Candidate]) -> (Vec<u32>, Vec<u32>) {
    let mut owned = vec![0; nodes.len()];
    let mut held = vec![0; nodes.len()];
    let index = |node| nodes.iter().position(|candidate| candidate.identity == node).expect("an able node");
    for slot in 0..SLOTS {
        owned[index(placement.owner(slot).expect("an owner"))] += 1;
        placement.holders(slot).for_each(|node| held[index(node)] += 1);
    }
    (owned, held)
}

fn is_balanced(loads: &[u32], shares: &[ShareThresholds]) -> bool {
    let is_within = |(load, share): (&u32, &ShareThresholds)| {
        (share.slots_at(LoadLevel::Least)..=share.slots_at(LoadLevel::Most)).contains(load)
    };
    loads.iter().zip(shares).all(is_within)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: proptest_case_count(), ..ProptestConfig::default() })]

    #[test]
    fn every_slot_has_an_owner_and_as_many_replicas_as_there_can_be(
        nodes in any_nodes(), table in any_table(), replicas in 0usize..4,
    ) {
        let placement = place(&nodes, &table, replicas);
        let able = eligible_nodes(&nodes);
        prop_assume!(!able.is_empty());
        for slot in 0..SLOTS {
            let holders: Vec<Identity> = placement.holders(slot).collect();
            prop_assert_eq!(holders.len(), (replicas + 1).min(able.len()));
            prop_assert!(holders.iter().all(|holder| able.iter().any(|node| node.identity == *holder)));
            prop_assert!((1..holders.len()).all(|at| !holders[..at].contains(&holders[at])));
        }
    }

    #[test]
    fn every_node_holds_its_share(nodes in any_nodes(), table in any_table(), replicas in 0usize..4) {
        let able = eligible_nodes(&nodes);
        prop_assume!(!able.is_empty());
        let weights: Vec<u32> = able.iter().map(|node| node.weight).collect();
        let placement = place(&nodes, &table, replicas);
        let (owned, held) = owned_and_held_counts(&placement, &able);
        let fair_owned = shares(&weights, 1);
        let fair_held = shares(&weights, (replicas + 1).min(able.len()));
        prop_assert!(is_balanced(&owned, &fair_owned), "{owned:?} {fair_owned:?}");
        prop_assert!(is_balanced(&held, &fair_held), "{held:?} {fair_held:?}");
    }

    #[test]
    fn a_table_as_planned_is_planned_again(nodes in any_nodes(), table in any_table(), replicas in 0usize..4) {
        let placement = place(&nodes, &table, replicas);
        prop_assert_eq!(place(&nodes, &placement, replicas), placement);
    }

    #[test]
    fn the_order_of_the_members_does_not_matter(
        nodes in any_nodes(), table in any_table(), replicas in 0usize..3, seed in any::<u64>(),
    ) {
        let mut shuffled = nodes.clone();
        fastrand::Rng::with_seed(seed).shuffle(&mut shuffled);
        prop_assert_eq!(place(&shuffled, &table, replicas), place(&nodes, &table, replicas));
    }

    #[test]
    fn a_slot_only_leaves_an_owner_that_is_gone_or_has_more_than_its_share(
        nodes in any_nodes(), table in any_table(), replicas in 0usize..3,
    ) {
        let able = eligible_nodes(&nodes);
        let weights: Vec<u32> = able.iter().map(|node| node.weight).collect();
        let placement = place(&nodes, &table, replicas);
        for (node, share) in able.iter().zip(shares(&weights, 1)) {
            let before = (0..SLOTS).filter(|slot| table.owner(*slot) == Some(node.identity));
            let (kept, lost): (Vec<u16>, Vec<u16>) =
                before.partition(|slot| placement.owner(*slot) == Some(node.identity));
            prop_assert!(lost.is_empty() || kept.len() >= share.slots_at(LoadLevel::Fair) as usize);
        }
    }
}

/// The number of random cases per property. `PROPTEST_CASES` can raise it.
fn proptest_case_count() -> u32 {
    std::env::var("PROPTEST_CASES").ok().and_then(|cases| cases.parse().ok()).unwrap_or(6)
}

#[test]
fn a_node_alone_owns_everything() {
    let placement = place(&equal_weight_nodes(1), &Holders::default(), 1);
    assert!((0..SLOTS).all(|slot| placement.holders(slot).eq([identity(1)])));
}

#[test]
fn a_joiner_takes_its_share_and_nobody_else_gets_anything() {
    let before = place(&equal_weight_nodes(3), &Holders::default(), 1);
    let after = place(&equal_weight_nodes(4), &before, 1);
    let taken = slots_owned_by(&after, 4);
    assert_eq!(taken.len(), 4096);
    assert_eq!(MoveCounts::between(&before, &after), MoveCounts { owners: 4096, transfers: 8192 });
}

#[test]
fn a_dead_nodes_slots_go_to_their_replicas() {
    let before = place(&equal_weight_nodes(5), &Holders::default(), 1);
    let after = place(&equal_weight_nodes(4), &before, 1);
    let lost = slots_owned_by(&before, 5);
    assert_eq!(MoveCounts::between(&before, &after).owners, lost.len());
    let inherited = lost.iter().filter(|slot| before.replicas(**slot).eq(after.owner(**slot))).count();
    assert!(inherited * 10 > lost.len() * 9, "{inherited} of {}", lost.len());
}

#[test]
fn a_leaving_node_gets_nothing_and_gives_everything() {
    let before = place(&equal_weight_nodes(3), &Holders::default(), 1);
    let mut nodes = equal_weight_nodes(3);
    nodes[1].is_leaving = true;
    let after = place(&nodes, &before, 1);
    assert!((0..SLOTS).all(|slot| after.holders(slot).all(|node| node != identity(2))));
}

#[test]
fn the_last_node_keeps_its_slots_when_it_leaves() {
    let before = place(&equal_weight_nodes(2), &Holders::default(), 1);
    let mut nodes = equal_weight_nodes(2);
    nodes.iter_mut().for_each(|node| node.is_leaving = true);
    assert_eq!(place(&nodes, &before, 1), before);
    let alone = place(&nodes[1..], &before, 1);
    assert!((0..SLOTS).all(|slot| alone.holders(slot).eq([identity(2)])));
}

#[test]
fn without_nodes_nobody_owns_anything() {
    let before = place(&equal_weight_nodes(2), &Holders::default(), 1);
    let after = place(&[], &before, 1);
    assert!((0..SLOTS).all(|slot| after.owner(slot).is_none()));
}

#[test]
fn a_restarted_node_holds_nothing_of_its_former_life() {
    let before = place(&equal_weight_nodes(3), &Holders::default(), 1);
    let mut nodes = equal_weight_nodes(3);
    let reborn = Identity { generation: 99, ..nodes[0].identity };
    nodes.push(Candidate { identity: reborn, ..nodes[0].clone() });
    let after = place(&nodes, &before, 1);
    assert!((0..SLOTS).all(|slot| after.holders(slot).all(|node| node != identity(1))));
    assert!((0..SLOTS).any(|slot| after.owner(slot) == Some(reborn)));
}

#[test]
fn replicas_are_in_other_zones() {
    let nodes = in_zones(&["a", "a", "b", "b", "c", "c"]);
    let placement = place(&nodes, &Holders::default(), 2);
    assert_eq!(slots_sharing_a_zone(&placement, &nodes), 0);
}

#[test]
fn replicas_move_when_a_second_zone_appears() {
    let nodes = in_zones(&["a", "a", "b", "b"]);
    let before = place(&nodes[..2], &Holders::default(), 1);
    let after = place(&nodes, &before, 1);
    assert_eq!(slots_sharing_a_zone(&after, &nodes), 0);
}

#[test]
fn a_zone_with_most_of_the_weight_keeps_some_replicas_to_itself() {
    let nodes = in_zones(&["a", "a", "a", "b"]);
    let placement = place(&nodes, &Holders::default(), 1);
    let (_, held) = owned_and_held_counts(&placement, &nodes.iter().collect::<Vec<_>>());
    assert!(held[3] > 8192 && held[3] <= 9012, "b holds what balance allows, not a replica of all of a: {held:?}");
    assert_eq!(slots_sharing_a_zone(&placement, &nodes), usize::from(SLOTS) - held[3] as usize);
}

#[test]
#[expect(clippy::print_stdout, reason = "the table is what the test is run for by hand")]
fn slots_with_the_same_holders_come_in_runs() {
    let bounds = [(2, 2, 2), (3, 6, 8), (4, 12, 30), (5, 20, 70), (10, 90, 600), (50, 2500, 10_000)];
    // The largest size takes too long in an unoptimised build.
    let bounds = if cfg!(debug_assertions) { &bounds[..5] } else { &bounds };

    println!("nodes  runs if all start together  if one joins after the other");
    for &(count, together_max, in_turn_max) in bounds {
        let together = place(&equal_weight_nodes(count), &Holders::default(), 1).slot_range_count();
        let in_turn =
            (1..=count).fold(Holders::default(), |placement, count| place(&equal_weight_nodes(count), &placement, 1));
        println!("{count:5}  {together:27}  {:30}", in_turn.slot_range_count());

        assert!(together <= together_max, "{together} runs of {count} nodes that start together");
        assert!(
            in_turn.slot_range_count() <= in_turn_max,
            "{} runs of {count} nodes that join in turn",
            in_turn.slot_range_count()
        );
    }
}

#[test]
#[ignore = ".ci/ignored long"]
fn a_dead_nodes_slots_are_spread_evenly_from_the_first_moment() {
    for count in [3, 4, 5, 10] {
        let before =
            (1..=count).fold(Holders::default(), |placement, count| place(&equal_weight_nodes(count), &placement, 1));
        for dead in (1..=count).map(identity) {
            let heir = |slot| before.holders(slot).find(|node| *node != dead).expect("a replica");
            let load = |node| (0..SLOTS).filter(|slot| heir(*slot) == node).count() as f64;
            let heaviest = (1..=count).map(identity).map(load).fold(0.0, f64::max);
            let fair = f64::from(SLOTS) / (count - 1) as f64;
            assert!(heaviest < 1.2 * fair, "{heaviest} slots of a fair {fair} after a death of {count} nodes");
        }
    }
}

#[test]
fn a_placement_of_a_thousand_nodes_is_small_on_the_bus() {
    let nodes: Vec<Candidate> = (1..=1000).map(|id| candidate(id << 20)).collect();
    let placement = place(&nodes, &Holders::default(), 1);
    let slots: Vec<Vec<Identity>> = (0..SLOTS).map(|slot| placement.holders(slot).collect()).collect();
    let bytes = codec::encode(&Placement::new(7, identity(1), &slots)).unwrap().len();
    assert!(bytes < 200_000, "{bytes}");
}

#[test]
#[ignore = ".ci/ignored long"]
fn two_deaths_among_48_nodes_rarely_share_a_slot() {
    let together = place(&equal_weight_nodes(48), &Holders::default(), 1);
    let in_turn =
        (1..=48).fold(Holders::default(), |placement, count| place(&equal_weight_nodes(count), &placement, 1));
    let from_one = place(&equal_weight_nodes(48), &place(&equal_weight_nodes(1), &Holders::default(), 1), 1);
    for placement in [together, in_turn, from_one] {
        let pairs: BTreeSet<Vec<Identity>> = (0..SLOTS).map(|slot| placement.holders(slot).collect()).collect();
        let sharing: BTreeSet<_> = pairs.iter().map(|pair| (pair[0].min(pair[1]), pair[0].max(pair[1]))).collect();
        assert!(sharing.len() * 5 <= 48 * 47 / 2, "{} pairs share a slot", sharing.len());
        assert!((1..=48).all(|id| pairs.iter().filter(|pair| pair[0] == identity(id)).count() >= 4));
    }
}

#[test]
fn node_that_had_everything_keeps_no_more_than_its_fair_share() {
    let nodes = equal_weight_nodes(3);
    let placement = place(&nodes, &place(&nodes[..1], &Holders::default(), 1), 1);
    let (_, held) = owned_and_held_counts(&placement, &eligible_nodes(&nodes));
    assert!(held.iter().all(|count| count.abs_diff(10_923) < 110), "{held:?}");
}
