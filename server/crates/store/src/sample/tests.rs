//! A real store with a look-aside client, in virtual time.

use super::*;
use crate::{
    evict::{Candidates, Scope},
    keyspace::{CommandContext, Options, Ttl},
    observer::NoObserver,
};

const CAPACITY_FACTORS: [f64; SIMULATED_SIZES] = [0.25, 0.5, 0.75, 1.0, 1.5, 2.0, 3.0, f64::INFINITY];
const CURRENT_SIZE_INDEX: usize = 3;
const LIMIT_BYTES: u64 = 32 << 20;

/// A cache that holds a number of keys. Each request takes a millisecond.
struct Cache {
    store: Store,
    len: usize,
    len_max: usize,
    now: UnixTime,
    misses: u64,
    rng: fastrand::Rng,
}

impl Cache {
    fn new(len_max: usize) -> Self {
        let store = Store::new(1);
        store.set_evicting(true, Scope::All);
        Self { store, len: 0, len_max, now: UnixTime::from_ms(1_000_000), misses: 0, rng: fastrand::Rng::with_seed(2) }
    }

    fn with_key<R>(&mut self, name: &str, work: impl FnOnce(&mut Keyspace<'_>, &Key<'_>) -> R) -> R {
        self.now += 1;
        if self.now.as_ms().is_multiple_of(100) {
            self.len = (0..SHARDS).map(|shard| self.store.lock(shard).len()).sum();
            let rooms = CAPACITY_FACTORS.map(|room| room * self.len_max as f64 / self.len.max(1) as f64);
            let limit_bytes = LIMIT_BYTES;
            let policy = Policy::default();
            let now = self.now;
            self.store.sampler.tick(&SamplerInputs { limit_bytes, rooms, policy, now });

            let mut ks = Keyspace::new(&self.store, &NoObserver, CommandContext::background_at(now));
            let mut sweeper = crate::expire::Sweeper::default();
            while !sweeper.step(&mut ks).ends_round {}
            self.len -= ks.counts().expired as usize;
        }

        let command_context = CommandContext { touch: true, client_id: 1, ..CommandContext::background_at(self.now) };
        let options = Options { random: self.rng.u64(..), ..Options::default() };
        let mut ks = Keyspace::with_options(&self.store, &NoObserver, command_context, options);
        while self.len > self.len_max && ks.evict_s3fifo(Candidates::ALL, &mut self.rng) {
            self.len -= 1;
        }

        let key = self.store.key(0, name.as_bytes());
        ks.hold_shard(key.shard());
        work(&mut ks, &key)
    }

    fn get(&mut self, name: &str) -> bool {
        let is_hit = self.with_key(name, |ks, key| ks.read(key).is_some());
        self.misses += u64::from(!is_hit);
        is_hit
    }

    fn set(&mut self, name: &str, ttl_ms: Option<u64>) {
        self.with_key(name, |ks, key| {
            ks.put_string(key, &[0; 100], ttl_ms.map_or(Ttl::Clear, |ttl_ms| Ttl::At(ks.now() + ttl_ms)));
            ks.notify_change(key, EventClass::STRING, "set");
        });
        self.len += 1;
    }

    fn delete(&mut self, name: &str) {
        self.with_key(name, |ks, key| ks.remove(key).then(|| ks.notify_change(key, EventClass::GENERIC, "del")));
    }

    /// Reads a key, and stores it after a miss. A hit takes as much virtual time as a miss.
    fn get_or_load(&mut self, name: &str, ttl_ms: Option<u64>) {
        if self.get(name) { self.with_key(name, |_, _| {}) } else { self.set(name, ttl_ms) }
    }

    fn family(&self, prefix: &str) -> Family {
        self.store.sampler.families().into_iter().find(|family| family.prefix == prefix).unwrap_or_default()
    }
}

#[test]
#[ignore = ".ci/ignored long"]
fn miniatures_predict_the_misses_at_other_sizes() {
    const READS: u64 = 60_000;
    for ttl_ms in [None, Some(15_000)] {
        let replay = |room: f64| {
            let mut cache = Cache::new((3000.0 * room.min(100.0)) as usize);
            let mut rng = fastrand::Rng::with_seed(3);
            (0..READS)
                .for_each(|_| cache.get_or_load(&format!("key:{}", (30_000.0 * rng.f64().powi(4)) as u64), ttl_ms));
            cache
        };

        let now = replay(1.0);
        let simulated = now.store.sampler.simulated_misses().misses;
        for size in [1, 5, UNLIMITED_SIZE_INDEX] {
            let predicted = now.misses as f64 * simulated[size] as f64 / simulated[CURRENT_SIZE_INDEX] as f64;
            let points = (predicted - replay(CAPACITY_FACTORS[size]).misses as f64) * 100.0 / READS as f64;
            assert!(
                points.abs() < 2.0,
                "{points:.1} points off at {} with a TTL of {ttl_ms:?}",
                CAPACITY_FACTORS[size]
            );
        }
    }
}

#[test]
fn misses_have_their_causes() {
    let mut cache = Cache::new(1000);
    let names = |prefix: &'static str, len| (0..len).map(move |number| format!("{prefix}{number}"));
    names("page:", 200).for_each(|name| cache.set(&name, Some(50)));
    names("cart:", 200).for_each(|name| cache.set(&name, None));
    names("gone:", 200).for_each(|name| cache.set(&name, None));
    names("cart:", 200).for_each(|name| cache.delete(&name));
    names("scan:", 2500).for_each(|name| cache.set(&name, None));

    // These keys were evicted, so only a larger cache would still hold them.
    names("scan:", 2500).skip(1200).take(400).for_each(|name| cache.delete(&name));

    let reads = ["page:", "cart:", "new:"].into_iter().flat_map(|prefix| names(prefix, 200));
    reads.for_each(|name| assert!(!cache.get(&name)));
    names("scan:", 1600).skip(800).for_each(|name| _ = cache.get(&name));

    let causes = |prefix| cache.family(prefix).causes.map(|misses| misses > 0);
    assert_eq!(causes("page:"), [false, true, false, false]);
    assert_eq!(causes("cart:"), [false, false, true, false]);
    assert_eq!(causes("new:"), [false, false, false, true]);
    assert_eq!(causes("scan:"), [true, false, true, false]);
}

#[test]
#[ignore = ".ci/ignored long"]
fn sample_stays_within_its_share_of_the_memory() {
    let mut cache = Cache::new(20_000);
    for _ in 0..100_000 {
        let name = format!("key:{}", cache.rng.u32(..200_000));
        cache.get_or_load(&name, None);
    }
    let bytes = cache.store.sampler.state.lock().miniatures.memory_usage() as u64;
    assert!(bytes + FIXED_OVERHEAD_BYTES <= LIMIT_BYTES / MAXMEMORY_TO_SAMPLE_BYTES_RATIO, "{bytes}");
    let family = cache.family("key:");
    assert!((17_000..23_000).contains(&family.keys) && family.keys_without_ttl == family.keys, "{family:?}");
    assert!((80_000..120_000).contains(&(family.hits + family.misses)), "{family:?}");
}

#[test]
fn census_finds_keys_that_came_and_went_without_a_command() {
    let mut cache = Cache::new(usize::MAX);
    let names = || (0..2000).map(|number| format!("key:{number}"));
    names().for_each(|name| cache.with_key(&name, |ks, key| ks.put_string(key, b"v", Ttl::Clear)));
    assert_eq!(cache.family("key:").keys, 0);
    cache.store.reconcile_sample_with_keys(cache.now);
    let family = cache.family("key:");
    assert!((1600..2400).contains(&family.keys) && family.keys_never_read == family.keys, "{family:?}");
    names().for_each(|name| _ = cache.with_key(&name, |ks, key| ks.take(key)));
    (0..2).for_each(|_| cache.store.reconcile_sample_with_keys(cache.now));
    assert_eq!(cache.family("key:").keys, 0);
}

#[test]
fn stampede_needs_several_misses_and_as_many_loads() {
    let mut cache = Cache::new(1000);
    for (name, misses, loads) in [("hot:1", 20, 20), ("hot:2", 4, 4), ("polled:1", 50, 1), ("updated:1", 1, 50)] {
        (0..misses).for_each(|_| assert!(!cache.get(name)));
        (0..loads).for_each(|_| cache.set(name, None));
    }
    assert_eq!(["hot:", "polled:", "updated:"].map(|prefix| cache.family(prefix).stampedes), [2, 0, 0]);
}

#[test]
fn hot_key_is_found_among_many() {
    let mut cache = Cache::new(1000);
    (0..12_000).for_each(|number| _ = cache.get(&format!("key:{}", if number % 5 == 0 { 0 } else { number })));
    let hot = cache.store.sampler.hot_keys();
    assert!(hot.len() == 1 && hot[0].name == b"key:0" && (130..270).contains(&hot[0].reads_per_s), "{hot:?}");
}
