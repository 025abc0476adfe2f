//! Eviction with shards of very different sizes.

use rondache_protocol::time::UnixTime;

use super::{Candidates, Scope, sampled::Criterion};
use crate::{
    Store,
    keyspace::{CommandContext, Keyspace, Ttl},
    observer::NoObserver,
};

type EvictFn = fn(&mut Keyspace<'_>, Candidates<'_>, &mut fastrand::Rng) -> bool;

const POLICIES: [EvictFn; 3] = [
    |ks, candidates, rng| ks.evict_s3fifo(candidates, rng),
    |ks, candidates, rng| ks.evict_sampled(candidates, Criterion::Idle, 16, rng),
    |ks, candidates, rng| ks.evict_sampled(candidates, Criterion::Random, 1, rng),
];

fn keyspace(store: &Store) -> Keyspace<'_> {
    Keyspace::new(store, &NoObserver, CommandContext::background_at(UnixTime::ZERO))
}

fn put(ks: &mut Keyspace<'_>, name: &str, ttl: Ttl) {
    let key = ks.key(name.as_bytes());
    ks.hold_shard(key.shard());
    ks.put_string(&key, b"v", ttl);
    ks.release();
}

#[test]
#[ignore = ".ci/ignored long"]
fn large_shard_loses_the_same_share_of_its_keys_as_the_others() {
    for (evict, is_on) in POLICIES.into_iter().flat_map(|policy| [(policy, false), (policy, true)]) {
        let store = Store::new(1);
        store.set_evicting(is_on, Scope::All);
        let mut ks = keyspace(&store);
        let mut rng = fastrand::Rng::with_seed(1);
        for number in 0..50_000 {
            let prefix = if number % 5 == 0 { "spread" } else { "{large}" };
            put(&mut ks, &format!("{prefix}:{number}"), Ttl::Clear);
        }

        assert!((0..25_000).all(|_| evict(&mut ks, Candidates::ALL, &mut rng)));
        let spread = 25_000 - store.lock(ks.key(b"large").shard()).len();
        assert!(spread.abs_diff(5000) < 300, "{spread} of 10,000 keys are left");
    }
}

#[test]
fn only_candidate_of_a_large_shard_is_found_although_the_census_lacks_it() {
    let candidates = Candidates { scope: Scope::Volatile, ..Candidates::ALL };
    let store = Store::new(1);
    let mut ks = keyspace(&store);
    let mut rng = fastrand::Rng::with_seed(1);
    (0..50_000).for_each(|number| put(&mut ks, &format!("{{large}}:{number}"), Ttl::Clear));
    for evict in POLICIES {
        assert!(!evict(&mut ks, candidates, &mut rng));
        put(&mut ks, "{large}:volatile", Ttl::At(UnixTime::from_ms(1000)));
        assert!(evict(&mut ks, candidates, &mut rng));
        assert_eq!(ks.len(), 50_000);
    }
}

#[test]
fn key_that_is_read_during_each_turn_of_the_hand_stays() {
    let store = Store::new(1);
    let mut ks = keyspace(&store);
    let mut rng = fastrand::Rng::with_seed(1);
    (0..50_000).for_each(|number| put(&mut ks, &number.to_string(), Ttl::Clear));
    store.set_evicting(true, Scope::All);
    let mut ks = keyspace(&store);

    let read_used = |ks: &mut Keyspace<'_>| {
        let is_hit = |name: &String| {
            let key = ks.key(name.as_bytes());
            ks.hold_shard(key.shard());
            ks.read_with_touch_option(&key, true).is_some()
        };
        (0..50_000).step_by(10).map(|number| number.to_string()).filter(is_hit).count()
    };

    assert_eq!(read_used(&mut ks), 5000);
    assert!((0..30_000).all(|_| ks.evict_s3fifo(Candidates::ALL, &mut rng)));
    // Allow a few of the read keys to be evicted: when a table shrinks, the clock hand passes some keys twice.
    assert!(read_used(&mut ks) > 4950);
}
