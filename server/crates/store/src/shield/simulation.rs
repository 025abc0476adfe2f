//! One key of a look-aside cache, with readers and writers whose steps interleave at random.
//!
//! Readers GET the key, and on nil they load it from the origin and SET it. Writers change the origin, and then DEL or
//! SET the key; some delete it first, too. `LAG` and three `LEASE`s after the last write, the cache must have the origin's
//! value, and the origin must have seen hardly more loads than behind a plain cache.

use std::{cmp::Reverse, collections::BinaryHeap};

use rondache_protocol::time::{ComponentTime, UnixTime};

use super::{
    load::{FillOutcome, KeyState, LoadRecord, ReadVerdict, Reader, Token, WrappingTime},
    rules::{Options, RuleTimes},
    tally::LoadPercentiles,
};

const TTL_MS: u64 = 600_000;
const START: UnixTime = UnixTime::from_ms(1_700_000_000_000);

/// The parameters of one simulation run.
#[derive(Clone, Copy, Debug)]
struct Workload {
    writers: usize,
    /// The share of writers that SET the new value. The others delete the key.
    setters: f64,
    /// The average duration of a load.
    load_ms: f64,
    /// The longest load. It is also given to the shield as the slow load time from which `LEASE auto` is derived.
    load_ms_max: u32,
    /// The share of loads that never bring a value.
    lost: f64,
    /// The share of clients that do not wait, because they share their connection.
    hurried: f64,
    has_tokens: bool,
    wait_ms: Option<u32>,
    /// Loads read from replicas of the origin that are up to this far behind.
    lag_ms: u32,
}

const DEFAULT_WORKLOAD: Workload = Workload {
    writers: 3,
    setters: 0.3,
    load_ms: 1000.0,
    load_ms_max: 1500,
    lost: 0.0,
    hurried: 0.1,
    has_tokens: false,
    wait_ms: None,
    lag_ms: 0,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Get,
    /// The end of a wait.
    Timeout,
    /// A client reads the origin, and stores the value after some more time.
    ReadOrigin {
        then_ms: u64,
        ticket: Option<Token>,
    },
    FillOutcome {
        value: u32,
        ticket: Option<Token>,
    },
    Delete,
    Write {
        sets: bool,
        then_ms: u64,
    },
    Set {
        value: u32,
    },
}

#[derive(Clone, Copy, Debug)]
struct CachedValue {
    value: u32,
    deadline: ComponentTime,
    is_in_doubt: bool,
}

struct World {
    random: fastrand::Rng,
    clients: Workload,
    times: RuleTimes,
    /// Whether the store follows the rule, or is a plain cache.
    is_shielded: bool,
    now: ComponentTime,
    events: BinaryHeap<Reverse<(ComponentTime, u32, Event)>>,
    scheduled: u32,
    origin: u32,
    /// When the origin was changed.
    written_at: Vec<ComponentTime>,
    cached: Option<CachedValue>,
    load: LoadRecord,
    loads: u32,
    /// How many times a possibly outdated value became due for a reload.
    doubts: u32,
}

/// How a run has ended.
#[derive(Clone, Copy, Debug, Default)]
struct Outcome {
    is_wrong: bool,
    doubts: u32,
    loads: u32,
}

impl World {
    fn run(seed: u64, clients: Workload, is_shielded: bool) -> Outcome {
        let pace = LoadPercentiles { median_ms: clients.load_ms as u32, slow_ms: clients.load_ms_max };
        let times =
            Options { wait_ms: clients.wait_ms, lag_ms: clients.lag_ms, ..Options::default() }.effective_times(pace);
        let writing_ms = u64::from(times.lease_ms) * 4 / 3;
        let settled_at = ComponentTime::from_ms(writing_ms) + 150 + u64::from(times.lag_ms + 3 * times.lease_ms);

        let mut world = Self {
            random: fastrand::Rng::with_seed(seed),
            clients,
            times,
            doubts: 0,
            is_shielded,
            now: ComponentTime::ZERO,
            events: BinaryHeap::new(),
            scheduled: 0,
            origin: 0,
            written_at: Vec::new(),
            cached: None,
            load: LoadRecord::default(),
            loads: 0,
        };

        // Writers do not overlap, because no cache can know in which order two concurrent writers changed the origin.
        let turn_ms = writing_ms / clients.writers.max(1) as u64;
        for writer in 0..clients.writers as u64 {
            let time = ComponentTime::from_ms(writer * turn_ms) + world.random.u64(..turn_ms - 50);
            if world.random.f64() < 0.2 {
                world.schedule(time, Event::Delete);
            }
            let sets = world.random.f64() < clients.setters;
            let gap_ms = world.random.u64(..30);
            let then_ms = world.random.u64(..20);
            world.schedule(time + gap_ms, Event::Write { sets, then_ms });
        }

        let mut time = ComponentTime::ZERO;
        while time < settled_at {
            time += world.sample_exponential(60.0);
            world.schedule(time, Event::Get);
        }

        while let Some(Reverse((time, _, event))) = world.events.pop()
            && time <= settled_at
        {
            world.now = time;
            world.handle_event(event);
        }

        world.now = settled_at;
        let is_wrong = world.unexpired_value().is_some_and(|cached| cached.value != world.origin);
        Outcome { is_wrong, doubts: world.doubts, loads: world.loads }
    }

    fn schedule(&mut self, time: ComponentTime, event: Event) {
        self.scheduled += 1;
        self.events.push(Reverse((time, self.scheduled, event)));
    }

    fn sample_exponential(&mut self, average: f64) -> u64 {
        (-average * (1.0 - self.random.f64()).ln()) as u64
    }

    fn wrapping_now(&self) -> WrappingTime {
        WrappingTime::from_unix(START + self.now.as_ms())
    }

    fn unexpired_value(&self) -> Option<CachedValue> {
        self.cached.filter(|cached| cached.deadline > self.now)
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::Get => self.get(),
            Event::Timeout if self.unexpired_value().is_none() => self.start_origin_load(None),
            Event::Timeout => {}
            Event::ReadOrigin { then_ms, ticket } => {
                let behind_ms = if self.clients.lag_ms > 0 && self.random.bool() { self.clients.lag_ms } else { 0 };
                let value = self.written_at.partition_point(|&time| time + u64::from(behind_ms) <= self.now) as u32;
                self.schedule(self.now + then_ms, Event::FillOutcome { value, ticket });
            }
            Event::FillOutcome { value, ticket: None } | Event::Set { value } => self.set(value),
            Event::FillOutcome { value, ticket: Some(token) } => {
                match self.load.fill_with_token(token, self.times, self.wrapping_now()) {
                    Some(fill) => self.store(value, fill),
                    None => _ = self.load.release_lease(token),
                }
            }
            Event::Delete => {
                self.cached = None;
                self.load.end_lease_if_token_or_overdue(self.times, self.wrapping_now());
                self.load.note_change(self.times, self.wrapping_now());
            }
            Event::Write { sets, then_ms } => {
                self.origin += 1;
                self.written_at.push(self.now);
                let next = if sets { Event::Set { value: self.origin } } else { Event::Delete };
                self.schedule(self.now + then_ms, next);
            }
        }
    }

    fn get(&mut self) {
        let found = match self.unexpired_value() {
            Some(CachedValue { is_in_doubt: false, .. }) => return,
            Some(_) => KeyState::InDoubt,
            None if !self.is_shielded => return self.start_origin_load(None),
            None => KeyState::Nothing,
        };

        let wait_ms = if self.random.f64() < self.clients.hurried { 0 } else { self.times.wait_ms };
        let reader = Reader { id: self.random.u32(1..20), wait_ms, blocks: true, has_token: self.clients.has_tokens };
        match self.load.decide_read(found, reader, self.times, self.wrapping_now(), || true) {
            ReadVerdict::Lease => {
                self.doubts += u32::from(found == KeyState::InDoubt);
                self.start_origin_load(reader.has_token.then(|| self.load.token()));
            }
            ReadVerdict::Nil if !reader.has_token => self.start_origin_load(None),
            ReadVerdict::Wait(wait_ms) if !reader.has_token => {
                self.schedule(self.now + u64::from(wait_ms), Event::Timeout)
            }
            _ => {}
        }
    }

    /// A client loads the value. It reads the origin at some point during that time.
    fn start_origin_load(&mut self, ticket: Option<Token>) {
        self.loads += 1;
        if self.random.f64() < self.clients.lost {
            return;
        }
        let load_ms = self.sample_exponential(self.clients.load_ms).min(self.clients.load_ms_max.into());
        let read_ms = self.random.u64(..=load_ms);
        self.schedule(self.now + read_ms, Event::ReadOrigin { then_ms: load_ms - read_ms, ticket });
    }

    fn set(&mut self, value: u32) {
        let is_same = self.unexpired_value().is_some_and(|cached| cached.value == value);
        let fill = self.load.record_set(is_same, self.times, self.wrapping_now());
        self.store(value, fill);
    }

    fn store(&mut self, value: u32, fill: FillOutcome) {
        let is_in_doubt = self.is_shielded && fill.doubt_ms > 0;
        let life_ms = if is_in_doubt { self.times.doubtful_value_ttl_ms(fill.doubt_ms) } else { TTL_MS };
        self.cached = Some(CachedValue { value, deadline: self.now + life_ms, is_in_doubt });
    }
}

const SEEDS: u64 = 1000;

fn run_all_seeds(clients: Workload, is_shielded: bool) -> Vec<Outcome> {
    (0..SEEDS).map(|seed| World::run(seed, clients, is_shielded)).collect()
}

#[test]
#[ignore = ".ci/ignored long"]
fn cache_agrees_with_the_origin_and_causes_few_loads() {
    let kinds = [
        DEFAULT_WORKLOAD,
        Workload { setters: 1.0, ..DEFAULT_WORKLOAD },
        Workload { setters: 0.0, writers: 10, ..DEFAULT_WORKLOAD },
        Workload { writers: 0, ..DEFAULT_WORKLOAD },
        Workload { lost: 0.3, ..DEFAULT_WORKLOAD },
        Workload { hurried: 1.0, ..DEFAULT_WORKLOAD },
        Workload { has_tokens: true, ..DEFAULT_WORKLOAD },
        Workload { wait_ms: Some(800), ..DEFAULT_WORKLOAD },
        Workload { lag_ms: 5000, ..DEFAULT_WORKLOAD },
        Workload { lag_ms: 5000, has_tokens: true, ..DEFAULT_WORKLOAD },
    ];

    for (kind, load_ms_max) in kinds.into_iter().flat_map(|kind| [5, 300, 1500, 8000].map(|ms| (kind, ms))) {
        let clients = Workload { load_ms: f64::from(load_ms_max), load_ms_max, ..kind };
        let shielded = run_all_seeds(clients, true);
        let plain = run_all_seeds(clients, false);

        let wrong = shielded.iter().position(|outcome| outcome.is_wrong);
        assert_eq!(wrong, None, "the seed that ended with a wrong value: {clients:?}");
        let loads = |all: &[Outcome]| all.iter().map(|outcome| outcome.loads - outcome.doubts).sum::<u32>();
        assert!(10 * loads(&shielded) <= 13 * loads(&plain), "{} and {}: {clients:?}", loads(&shielded), loads(&plain));
        let doubts_max = shielded.iter().map(|outcome| outcome.doubts as usize).max();
        assert!(doubts_max <= Some(clients.writers + 4), "doubt has renewed itself: {doubts_max:?}, {clients:?}");
    }
}

#[test]
fn plain_cache_often_keeps_a_wrong_value() {
    let wrong = run_all_seeds(DEFAULT_WORKLOAD, false).iter().filter(|outcome| outcome.is_wrong).count();
    assert!(wrong > 100, "the simulation would not notice outdated values: {wrong}");
}
