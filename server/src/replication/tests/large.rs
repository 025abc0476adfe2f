//! Large slots. No single step may keep a shard locked, or a worker busy, for long.

use std::time::Duration;

use rondache_protocol::bus::frame;
use rondache_store::evict::{Candidates, Scope};
use rustix::time::{ClockId, clock_gettime};

use super::*;
use crate::replication::link;

const KEYS: usize = 10_000_000;
const STEP_MAX: Duration = Duration::from_millis(1);

/// The processor time of each step of one kind.
#[derive(Default)]
struct Steps(Vec<Duration>);

impl Steps {
    fn time<R>(&mut self, step: impl FnOnce() -> R) -> R {
        let now = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).expect("a positive time");
        let (began, result) = (now(), step());
        self.0.push(now() - began);
        result
    }

    /// Prints the steps so far, and forgets them. Returns whether they were short enough.
    fn report(&mut self, what: &str) -> bool {
        let steps = std::mem::take(&mut self.0);
        let (longest, slow) = (steps.iter().max(), steps.iter().filter(|step| **step > STEP_MAX).count());
        eprintln!("{what}: {} steps, {slow} above {STEP_MAX:?}, the longest {longest:?}", steps.len());
        slow == 0
    }
}

#[test]
#[ignore = ".ci/ignored large"]
fn ten_million_keys_lock_their_shard_for_a_millisecond_at_most() {
    let (mut world, mut steps, mut rng) = (World::new(2, 1), Steps::default(), fastrand::Rng::with_seed(1));
    let (node, replica) = (world.0[0].node.clone(), world.id(1));
    let slot = node.store.database(WHOLE_DB).slot_of(b"");
    // Digests cover ranges of hashes, so the nodes need the same seed, as in a cluster.
    assert!(world.0[1].node.store.reseed(node.store.seed(), Default::default()));
    world.begin(slot);
    world.0[0].session.db = WHOLE_DB;
    node.store.set_evicting(true, Scope::All);

    (0..KEYS).for_each(|key| assert_eq!(steps.time(|| world.0[0].run(&format!("SET key:{key} value"))), "+OK|"));
    let mut is_fast = steps.report("SET with resizes");

    world.0[0].storage.order(slot, Order::Fill(replica));
    while steps.time(|| world.0[0].mover.step(0, NOW_MS)) != Step::Idle {
        world.pump(0, 1);
    }
    is_fast &= steps.report("copy");
    world.pump_all();
    assert_eq!(world.0[0].events(), [(slot, Event::Synced { epoch: 1, to: replica })]);
    world.0[0].storage.order(slot, Order::List(replica));

    for _ in 0..100 {
        steps.time(|| world.0[0].replication.compare(slot..=slot, NOW_MS));
        world.pump(0, 1);
    }
    is_fast &= steps.report("digest");

    let circumstances = Circumstances::at(NOW_MS);
    let mut ks = Keyspace::new(&node.store, &NoObserver, circumstances);
    for _ in 0..100_000 {
        assert!(steps.time(|| ks.evict_s3fifo(Candidates { scope: Scope::All, replica: None }, &mut rng)));
    }
    is_fast &= steps.report("eviction");
    world.pump_all();

    assert_eq!(steps.time(|| world.0[0].run("FLUSHDB ASYNC")), "+OK|");
    is_fast &= steps.report("FLUSHDB at the owner");
    steps.time(|| world.pump_all());
    is_fast &= steps.report("FLUSHDB at the replica");
    assert!(world.0[1].content(slot).is_empty());
    assert_eq!(world.0[0].events(), []);
    assert!(is_fast);
}

#[tokio::test]
async fn worker_serves_others_while_it_receives_a_large_slot() {
    let (mut world, slot) = (World::new(2, 1), slot_of(b"{t}"));
    let (owner, replica) = (world.id(0), world.id(1));
    world.begin(slot);
    (0..30_000).for_each(|key| drop(world.0[0].run(&format!("SET {{t}}{key} value"))));
    world.0[0].storage.order(slot, Order::Fill(replica));
    world.0[0].move_all();
    let (stream, mut frames, mut bytes) = (world.0[0].replication.outgoing(replica, slot), Vec::new(), Vec::new());
    stream.take_frames(&mut frames, usize::MAX);
    frames.iter().for_each(|taken| frame::encode(&mut bytes, link::KIND_RECORDS, 0, &taken.bytes, 1 << 20).unwrap());
    // A connection that never makes its reader wait.
    let connection = tokio::io::join(&bytes[..], Vec::new());
    tokio::select! {
        biased;
        ended = link::receive(&world.0[1].replication, owner, (stream.stream, stream.session), connection) => {
            panic!("no other task had a turn: {ended:?}");
        }
        () = async {} => assert!((1..30_000).contains(&world.0[1].content(slot).len())),
    }
}
