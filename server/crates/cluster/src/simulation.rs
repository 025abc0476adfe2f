//! Helpers that all simulations share, including the simulations of other crates.

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    net::{Ipv4Addr, SocketAddr},
    panic,
    sync::LazyLock,
};

use rondache_protocol::{
    bus::identity::{Identity, NodeId},
    time::ComponentTime,
};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    coordinator::placement::Placer,
    member::{Addrs, MemberInfo, WEIGHT_ONE},
    table::SlotTable,
};

/// A member's description of itself, with addresses that follow from its id.
pub fn info(id: u128, generation: u64) -> MemberInfo {
    let ip = Ipv4Addr::from_bits(0x0a00_0000 + id as u32);
    let addr = |port| SocketAddr::from((ip, port));
    MemberInfo {
        identity: Identity { generation, id: NodeId(id) },
        version: 1,
        name: format!("node-{id}"),
        is_name_configured: false,
        addrs: Addrs {
            client: addr(6379),
            redirect: addr(7379),
            replica: addr(9379),
            bus: addr(16379),
            admin: addr(8379),
            tls: None,
        },
        weight: WEIGHT_ONE,
        capacity: Default::default(),
        dir_id: None,
        zone: "zone-a".to_owned(),
        is_leaving: false,
        is_slow: false,
        hostname: None,
        lagging: Default::default(),
        protocol: rondache_protocol::bus::hello::VERSIONS,
        release: [0; 3],
    }
}

/// The seeds of a scenario begin at a multiple of this number.
const SEEDS_PER_SCENARIO: u64 = 1_000_000;

/// The seeds of a scenario. `TEST_SEED` names a single one. Otherwise `RONDACHE_SIM_SEEDS` sets their number
/// (default: `usual`), and `RONDACHE_SIM_FIRST` the offset of the first.
fn seeds(scenario: u64, usual: u64) -> Vec<u64> {
    let number = |name: &str| env::var(name).ok().and_then(|value| value.parse().ok());
    if let Some(seed) = number("TEST_SEED") {
        return if seed / SEEDS_PER_SCENARIO == scenario { vec![seed] } else { Vec::new() };
    }
    let first = number("RONDACHE_SIM_FIRST").unwrap_or(0);
    let count = number("RONDACHE_SIM_SEEDS").unwrap_or(usual);
    (first..first + count).map(|offset| scenario * SEEDS_PER_SCENARIO + offset % SEEDS_PER_SCENARIO).collect()
}

/// Runs all seeds of a scenario, then panics if any failed. Returns the number of seeds. `run` returns a hash of its
/// trace, which `RONDACHE_SIM_DIGESTS` prints, to check that a refactoring keeps the behaviour.
pub fn run_all_seeds(scenario: u64, usual: u64, run: impl Fn(u64) -> u64 + panic::RefUnwindSafe) -> u64 {
    let shows_digests = env::var_os("RONDACHE_SIM_DIGESTS").is_some();
    let fails = |seed: &u64| match panic::catch_unwind(|| run(*seed)) {
        Ok(digest) => {
            if shows_digests {
                eprintln!("seed {seed} has the trace {digest:016x}");
            }
            false
        }
        Err(_) => true,
    };

    let seeds = seeds(scenario, usual);
    let failed: Vec<u64> = seeds.iter().copied().filter(fails).collect();
    assert!(failed.is_empty(), "seeds that failed: {failed:?}");
    seeds.len() as u64
}

/// Whether to print the steps of a run.
pub fn is_trace_enabled() -> bool {
    static IS_TRACE_ENABLED: LazyLock<bool> = LazyLock::new(|| env::var_os("RONDACHE_SIM_TRACE").is_some());
    *IS_TRACE_ENABLED
}

/// Places each slot on the nodes with the lowest hashes of slot and node. As a result, only a few slots move when a
/// node joins or leaves.
pub struct RendezvousPlacer;

impl Placer for RendezvousPlacer {
    fn place(&self, members: &[&MemberInfo], table: &SlotTable, replicas: usize) -> Vec<Vec<Identity>> {
        let nodes: Vec<Identity> =
            members.iter().filter(|member| !member.is_leaving).map(|member| member.identity).collect();
        let liking = |slot: u16, node: &Identity| xxh3_64(format!("{slot} {node:?}").as_bytes());
        let favourites = |slot| {
            let mut nodes = nodes.clone();
            nodes.sort_by_key(|node| liking(slot, node));
            nodes.truncate(replicas + 1);
            nodes
        };
        (0..table.slots()).map(favourites).collect()
    }
}

/// The kinds of messages between two hosts. Messages of one kind stay in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TrafficKind {
    /// Messages between coordinators.
    Control,
    /// Effects for replicas, and remote requests.
    Stream,
}

/// The state of all links.
#[derive(Debug, Default)]
pub struct Network {
    /// Directions (from, to) that deliver nothing.
    pub cut: BTreeSet<(usize, usize)>,
    /// Additional delays in ms, by direction.
    pub slow_ms: BTreeMap<(usize, usize), u64>,
    /// The percentage of lost control messages and datagrams.
    pub loss: u8,
    /// The percentage of datagrams that arrive late or twice.
    pub disorder: u8,
    last_arrival: BTreeMap<(TrafficKind, usize, usize), ComponentTime>,
}

/// The largest additional delay of a late datagram.
const LATE_DATAGRAM_DELAY_MS_MAX: u64 = 300;

impl Network {
    /// Returns when a message that is sent now will arrive. `None`: it is lost.
    pub fn arrival(
        &mut self,
        random: &mut fastrand::Rng,
        kind: TrafficKind,
        (from, to): (usize, usize),
        now: ComponentTime,
    ) -> Option<ComponentTime> {
        let is_lost = kind == TrafficKind::Control && random.u8(..100) < self.loss;
        if self.cut.contains(&(from, to)) || is_lost {
            return None;
        }

        let time = now + self.delay_ms(random, (from, to));
        let last_arrival = self.last_arrival.entry((kind, from, to)).or_default();
        *last_arrival = time.max(*last_arrival);
        Some(*last_arrival)
    }

    /// Returns when a datagram that is sent now will arrive: never, once or twice, and in any order with others.
    pub fn datagram_arrivals(
        &self,
        random: &mut fastrand::Rng,
        (from, to): (usize, usize),
        now: ComponentTime,
    ) -> Vec<ComponentTime> {
        let is_lost = random.u8(..100) < self.loss;
        if self.cut.contains(&(from, to)) || is_lost {
            return Vec::new();
        }

        let mut arrivals = vec![now + self.delay_ms(random, (from, to))];
        if random.u8(..100) < self.disorder {
            let late = arrivals[0] + random.u64(1..LATE_DATAGRAM_DELAY_MS_MAX);
            if random.bool() { arrivals[0] = late } else { arrivals.push(late) }
        }
        arrivals
    }

    /// The delay of a message that is sent now.
    pub fn delay_ms(&self, random: &mut fastrand::Rng, (from, to): (usize, usize)) -> u64 {
        random.u64(1..6) + self.slow_ms.get(&(from, to)).copied().unwrap_or(0)
    }

    /// Whether nothing arrives from one host at the other.
    pub fn is_cut(&self, from: usize, to: usize) -> bool {
        self.cut.contains(&(from, to))
    }

    /// Whether two hosts reach each other.
    pub fn is_connected_both_ways(&self, left: usize, right: usize) -> bool {
        !self.is_cut(left, right) && !self.is_cut(right, left)
    }

    /// Cuts the hosts in `side` off from all others. With `is_one_way`, they can still receive, but not send.
    pub fn cut_off(&mut self, side: &BTreeSet<usize>, hosts: usize, is_one_way: bool) {
        for from in 0..hosts {
            for to in 0..hosts {
                if side.contains(&from) && !side.contains(&to) {
                    self.cut.insert((from, to));
                    if !is_one_way {
                        self.cut.insert((to, from));
                    }
                }
            }
        }
    }

    /// Restores all links.
    pub fn heal(&mut self) {
        self.cut.clear();
        self.slow_ms.clear();
        self.loss = 0;
        self.disorder = 0;
    }
}
