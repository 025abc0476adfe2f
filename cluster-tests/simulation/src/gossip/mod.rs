//! Members in a simulated network: deaths, partitions, freezes, and what gossip costs.
//!
//! `cargo slow-test thousand_members -- --ignored --nocapture` measures how soon a thousand members know of a death, and
//! how many bytes that takes.

mod network;

use std::{net::Ipv4Addr, time::Duration};

use rondache_cluster::member::Health;

use self::network::Network;

const FORGET_DEAD_AFTER: Duration = Duration::from_secs(60);

#[test]
fn member_is_dead_when_two_others_find_its_address_refusing() {
    let mut net = Network::new(1, 3);
    net.run_ms(1000);
    let victim = net.identity(2);
    net.crash(2);
    net.report_refused_connection(0, 2);
    assert!(net.view(0).is_alive(&victim), "one finding is not enough");
    // Node 1 learns by gossip that node 0's connection was refused, and tries the victim's address itself. The
    // simulated network refuses that connection too, because the victim has crashed.
    net.run_ms(300);
    assert!(!net.view(0).is_alive(&victim) && !net.view(1).is_alive(&victim));
}

#[test]
fn member_reported_as_refusing_stays_alive_if_it_accepts_connections() {
    let mut net = Network::new(2, 3);
    net.run_ms(1000);
    let victim = net.identity(2);
    net.report_refused_connection(0, 2);
    net.run_ms(1000);
    assert!(net.view(0).is_alive(&victim), "it answers the others, so it lives");
}

#[test]
fn changed_info_reaches_all_members() {
    let mut net = Network::new(3, 10);
    net.run_ms(500);
    net.update_member_info(4, |info| info.weight = 250);
    net.run_ms(2000);
    for at in 0..10 {
        assert_eq!(net.view(at).members[&net.identity(4).id].info.weight, 250, "at {at}");
    }
}

#[test]
fn member_that_changes_its_address_stays_alive() {
    let mut net = Network::new(4, 5);
    net.run_ms(500);
    let mover = net.identity(3);
    net.change_address(3, Ipv4Addr::new(10, 9, 9, 9));
    for _ in 0..30 {
        net.run_ms(100);
        assert!(net.view(0).is_alive(&mover) && net.view(4).is_alive(&mover));
    }
    assert_eq!(net.view(0).members[&mover.id].info.addrs.bus.ip(), Ipv4Addr::new(10, 9, 9, 9));
}

#[test]
fn member_that_leaves_is_dead_at_once_and_soon_forgotten() {
    let mut net = Network::new(5, 5);
    net.run_ms(500);
    let leaver = net.identity(2);

    net.update_member_info(2, |info| info.is_leaving = true);
    net.run_ms(500);
    net.depart(2);
    net.run_ms(600);
    net.crash(2);
    for at in [0, 1, 3, 4] {
        let health = net.view(at).members.get(&leaver.id).map(|member| member.health);
        assert_eq!(health, Some(Health::Dead), "at {at}");
    }

    net.run_ms(12_000);
    assert!([0, 1, 3, 4].iter().all(|at| !net.view(*at).members.contains_key(&leaver.id)));
    assert!(net.view(0).has_quorum());
}

#[test]
fn dead_members_are_forgotten_only_with_a_quorum_or_by_an_operator() {
    let mut net = Network::new(6, 5);
    net.run_ms(500);
    for victim in [2, 3, 4] {
        net.crash(victim);
    }
    net.run_ms(FORGET_DEAD_AFTER.as_millis() as u64 + 15_000);
    assert!(!net.view(0).has_quorum() && net.view(0).members.len() == 5);

    let view = net.view(0);
    let me = net.view(0).oldest().expect("a member").info.identity.id;
    assert!(!net.forget(0, me));
    for dead in view.members.values().filter(|member| !member.may_serve()).take(2) {
        assert!(net.forget(0, dead.info.identity.id));
    }

    net.run_ms(5_000);
    assert!(net.view(0).has_quorum() && net.view(1).has_quorum());
    assert_eq!(net.view(1).members.len(), 3, "the quorum may not last");

    net.run_ms(7_000);
    assert_eq!(net.view(1).members.len(), 2, "with a quorum the third is forgotten by time");
}

#[test]
fn restarted_node_replaces_its_dead_run_in_the_quorum() {
    let mut net = Network::new(8, 3);
    net.run_ms(500);
    net.crash(1);
    net.crash(2);
    net.run_ms(5_000);
    assert!(!net.view(0).has_quorum());

    net.restart(2, 0);
    net.run_ms(1_000);
    for at in [0, 2] {
        let view = net.view(at);
        assert_eq!((view.members.len(), view.quorum_population(), view.live().count()), (4, 3, 2), "at {at}");
    }

    net.crash(2);
    net.run_ms(5_000);
    assert_eq!((net.view(0).quorum_population(), net.view(0).live().count()), (3, 1), "one place, whoever died there");
}

#[test]
fn repeated_crashes_of_one_node_do_not_cost_the_quorum() {
    let mut net = Network::new(9, 3);
    net.run_ms(500);
    for _ in 0..6 {
        net.crash(2);
        net.run_ms(5_000);
        assert!((0..2).all(|at| net.view(at).has_quorum()), "at {} ms", net.now());
        net.restart(2, 0);
        net.run_ms(2_000);
        assert!((0..3).all(|at| net.view(at).has_quorum()), "at {} ms", net.now());
    }
    assert_eq!(net.view(0).members.len(), 9, "none of the dead is forgotten yet");
}

#[test]
fn partition_heals_and_all_members_come_back() {
    let mut net = Network::new(7, 6);
    net.run_ms(500);
    net.partition(&[0, 1]);
    net.run_ms(15_000);
    assert_eq!((net.view(0).live().count(), net.view(5).live().count()), (2, 4));
    net.heal();
    net.run_ms(15_000);
    for at in 0..6 {
        assert!((0..6).all(|other| net.view(at).is_alive(&net.identity(other))), "at {at}");
    }
    assert!(net.refuted_deaths(0) > 0, "it can tell that it was held for dead");
}

#[test]
fn two_isolated_members_reconnect_without_a_third() {
    for seed in 0..20 {
        let mut net = Network::new(seed, 2);
        net.run_ms(500);
        net.partition(&[0]);
        net.run_ms(15_000);
        assert_eq!((net.view(0).live().count(), net.view(1).live().count()), (1, 1), "seed {seed}");
        net.heal();
        net.run_ms(5_000);
        assert_eq!((net.view(0).live().count(), net.view(1).live().count()), (2, 2), "seed {seed}");
    }
}

#[test]
fn isolated_node_does_not_make_others_declare_live_members_dead() {
    for seed in 100..200 {
        let mut net = Network::new(seed, 3);
        net.run_ms(2_000);
        net.partition(&[2]);
        net.run_ms(20_000);
        assert_eq!((net.view(0).live().count(), net.view(2).live().count()), (2, 1), "seed {seed}");

        net.heal();
        for _ in 0..200 {
            net.run_ms(50);
            let sees = |net: &mut Network, from: usize, to: usize| net.view(from).is_alive(&net.identity(to));
            assert!(sees(&mut net, 0, 1) && sees(&mut net, 1, 0), "seed {seed} at {} ms", net.now());
        }
        assert!((0..3).all(|at| net.view(at).live().count() == 3), "seed {seed}");
    }
}

/// A node probes one member at a time, so the time grows with the cluster. The bounds are those of docs/guarantees.md.
#[test]
fn smaller_side_of_a_partition_soon_knows_that_it_has_no_quorum() {
    for (members, cut_off, bound_ms) in [(3, 1, 3_000), (9, 1, 4_000), (9, 4, 4_000), (25, 1, 7_000), (25, 12, 7_000)] {
        for seed in 0..10 {
            let mut net = Network::new(seed, members);
            let side = Vec::from_iter(0..cut_off);
            net.run_ms(500 + 70 * seed);
            net.partition(&side);
            net.run_ms(bound_ms);
            assert!(side.iter().all(|at| !net.view(*at).has_quorum()), "{cut_off} of {members}, seed {seed}");
        }
    }
}

#[test]
fn no_member_is_suspect_five_seconds_after_a_partition_has_healed() {
    for seed in 0..100 {
        let mut random = fastrand::Rng::with_seed(seed);
        let count = random.usize(3..9);
        let mut net = Network::new(seed, count);
        net.run_ms(2_000);

        net.partition(&(0..random.usize(1..=count / 2)).collect::<Vec<_>>());
        net.run_ms(random.u64(1_000..40_000));
        net.heal();
        net.run_ms(5_000);

        for at in 0..count {
            let view = net.view(at);
            let unwell = view.members.values().filter(|member| member.health != Health::Alive);
            let unwell: Vec<_> = unwell.map(|member| (&member.info.name, member.health)).collect();
            assert!(unwell.is_empty(), "seed {seed}: node {at} of {count} sees {unwell:?}");
        }
    }
}

#[test]
fn frozen_member_comes_back_and_declares_no_live_member_dead() {
    let mut net = Network::new(8, 5);
    net.run_ms(500);
    net.freeze(1);
    net.run_ms(20_000);
    assert!(!net.view(0).is_alive(&net.identity(1)));
    net.thaw(1);
    for _ in 0..80 {
        net.run_ms(100);
        assert!([0, 2, 3, 4].iter().all(|at| net.view(0).is_alive(&net.identity(*at))), "it accused the living");
    }
    assert!(net.view(0).is_alive(&net.identity(1)));
}

#[test]
fn replayed_datagrams_declare_no_member_dead() {
    let mut net = Network::new(10, 4);
    net.run_ms(1000);

    net.recorded = Some(Vec::new());
    // Each member reports a refused connection only after the previous report has expired.
    for at in [0, 1, 2] {
        net.report_refused_connection(at, 3);
        net.run_ms(5000);
    }
    let deaths: u64 = (0..4).map(|at| net.refuted_deaths(at)).sum();
    assert!((0..4).all(|at| net.view(at).live().count() == 4));

    net.replay_recorded_datagrams();
    for _ in 0..50 {
        net.run_ms(50);
        assert!((0..4).all(|at| net.view(at).live().count() == 4), "at {} ms", net.now());
    }
    assert_eq!((0..4).map(|at| net.refuted_deaths(at)).sum::<u64>(), deaths);
}

#[test]
fn short_freeze_declares_no_member_dead() {
    let mut net = Network::new(9, 5);
    net.run_ms(2000);
    net.freeze(1);
    net.run_ms(900);
    net.thaw(1);
    for _ in 0..60 {
        net.run_ms(100);
        assert!((0..5).all(|at| (0..5).all(|other| net.view(at).is_alive(&net.identity(other)))));
    }
}

#[test]
fn refuted_suspicion_has_no_consequence() {
    let mut net = Network::new(1, 4);
    net.run_ms(1000);
    let suspect = net.identity(3);

    net.freeze(3);
    let is_suspected = |net: &mut Network| (0..3).any(|at| net.view(at).members[&suspect.id].health == Health::Suspect);
    let frozen_at = net.now();
    while !is_suspected(&mut net) {
        net.run_ms(10);
        assert!(net.now() < frozen_at + 2000, "nobody suspects it");
    }

    net.thaw(3);
    net.run_ms(5000);
    assert!((0..4).all(|at| net.view(at).is_alive(&suspect)));
    assert_eq!(net.refuted_deaths(3), 0, "nobody held it for dead");
}

/// All members must know of a death within this time (ms).
const DEATH_DETECTION_MS_MAX: u64 = 10_000;
/// The highest average gossip rate that a node may send (bytes/s).
const GOSSIP_BYTES_PER_S_MAX: u64 = 20_000;

struct DetectionTimeAndTraffic {
    known_ms: u64,
    calm_rate: u64,
    /// The rate of the node that sends most, in the seconds around the death.
    busy_rate: u64,
}

/// Crashes one node, and measures how long gossip alone takes to detect that, and its traffic. No refused connection is
/// reported, as if the machine had vanished.
fn measure_death_detection(seed: u64, count: usize, loss: f64) -> DetectionTimeAndTraffic {
    let mut net = Network::new(seed, count);
    net.loss = loss;
    net.run_ms(8000);

    let before = net.bytes_sent();
    net.run_ms(4000);
    let calm = net.bytes_sent();

    let victim = (seed as usize * 7) % count;
    let identity = net.identity(victim);
    net.crash(victim);
    let died_at = net.now();

    let others: Vec<usize> = (0..count).filter(|at| *at != victim).collect();
    let mut unaware = others.clone();
    while !unaware.is_empty() && net.now() < died_at + 60_000 {
        net.run_ms(100);
        unaware.retain(|at| net.view(*at).is_alive(&identity));
    }
    let known_ms = net.now() - died_at;

    net.run_ms(2000);
    let after = net.bytes_sent();
    let busy_ms = net.now() - died_at;
    let rate = |from: &[u64], to: &[u64], ms: u64| {
        others.iter().map(|at| (to[*at] - from[*at]) * 1000 / ms).max().unwrap_or_default()
    };

    let false_deaths = others.iter().filter(|at| net.refuted_deaths(**at) > 0).count();
    assert_eq!(false_deaths, 0, "seed {seed}: living members were held for dead");
    DetectionTimeAndTraffic { known_ms, calm_rate: rate(&before, &calm, 4000), busy_rate: rate(&calm, &after, busy_ms) }
}

fn assert_fast_detection_at_low_traffic(seed: u64, count: usize, loss: f64) {
    let DetectionTimeAndTraffic { known_ms, calm_rate, busy_rate } = measure_death_detection(seed, count, loss);
    eprintln!(
        "{count} members, {:.0} % loss, seed {seed}: a death is known everywhere after {:.1} s; the busiest node sends \
         {:.1} kB/s in calm, {:.1} kB/s around the death",
        loss * 100.0,
        known_ms as f64 / 1000.0,
        calm_rate as f64 / 1000.0,
        busy_rate as f64 / 1000.0
    );
    assert!(known_ms < DEATH_DETECTION_MS_MAX, "seed {seed}: {known_ms} ms");
    assert!(calm_rate.max(busy_rate) < GOSSIP_BYTES_PER_S_MAX, "seed {seed}: {calm_rate} and {busy_rate} bytes/s");
}

#[test]
fn death_is_known_soon_at_low_traffic_in_a_small_cluster() {
    assert_fast_detection_at_low_traffic(1, 3, 0.0);
    assert_fast_detection_at_low_traffic(2, 10, 0.01);
}

#[test]
fn death_is_known_soon_at_low_traffic_among_a_hundred_members() {
    assert_fast_detection_at_low_traffic(3, 100, 0.01);
}

#[test]
#[ignore = ".ci/ignored large"]
fn death_is_known_soon_at_low_traffic_among_a_thousand_members() {
    assert_fast_detection_at_low_traffic(4, 1000, 0.0);
    assert_fast_detection_at_low_traffic(5, 1000, 0.01);
}

#[test]
fn same_seed_produces_the_same_run() {
    let trace = |seed: u64| {
        let mut net = Network::new(seed, 8);
        net.loss = 0.2;
        net.run_ms(5000);
        net.bytes_sent()
    };
    assert_eq!(trace(11), trace(11));
    assert_ne!(trace(11), trace(12));
}
