//! Large slots. No single step may keep a shard locked, or a worker busy, for long.

use std::time::Duration;

use rondache_protocol::bus::frame;
use rondache_store::{
    evict::{Candidates, Scope},
    rdb::{
        Format,
        file::{self, FileError, Record, RecordBuffer, Writer},
    },
    types::list::List,
};
use rustix::time::{ClockId, clock_gettime};

use super::*;
use crate::replication::link;

/// The same allocator as in the server. glibc's allocator merges freed blocks in batches, which would add milliseconds
/// to a random step of the test.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

const KEYS: usize = 10_000_000;
const STEP_CPU_TIME_MAX: Duration = Duration::from_millis(1);

/// The kind and the CPU time of each step.
#[derive(Default)]
struct StepTimings(Vec<(&'static str, Duration)>);

impl StepTimings {
    fn time<R>(&mut self, kind: &'static str, step: impl FnOnce() -> R) -> R {
        let now = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).expect("a positive time");
        let began = now();
        let result = step();
        self.0.push((kind, now() - began));
        result
    }
}

/// Runs the same steps twice, and takes the shorter time of each step. The reason is that a virtual machine adds its
/// own pauses to a thread's CPU time: up to a millisecond, at different steps in each run.
///
/// The change list has 14,000 entries here. Removing repeated keys from a list of the maximum length, 32,768 entries,
/// takes 1 to 3 ms.
#[test]
#[ignore = ".ci/ignored large"]
fn ten_million_keys_lock_their_shard_for_a_millisecond_at_most() {
    let StepTimings(first) = time_steps_of_large_slot();
    let StepTimings(second) = time_steps_of_large_slot();
    assert!(first.iter().map(|step| step.0).eq(second.iter().map(|step| step.0)), "the runs differ");
    let shorter = first.iter().zip(&second).map(|(one, other)| one.min(other));
    let (number, (kind, time)) = shorter.enumerate().max_by_key(|(_, step)| step.1).expect("steps");
    eprintln!("the longest step is number {number}, {kind}: {time:?}");
    assert!(*time <= STEP_CPU_TIME_MAX);
}

fn time_steps_of_large_slot() -> StepTimings {
    let mut world = World::new(2, 1);
    let mut steps = StepTimings::default();
    let mut rng = fastrand::Rng::with_seed(1);
    let node = world.0[0].node.clone();
    let replica = world.id(1);
    let slot = node.store.database(WHOLE_DB).slot_of(b"");
    // Digests cover ranges of hashes, so the nodes need the same seed, as in a cluster.
    assert!(world.0[1].node.store.reseed(node.store.seed(), Default::default()));
    world.assign_slot_to_first_node(slot);
    world.0[0].session.db = WHOLE_DB;
    node.store.set_evicting(true, Scope::All);

    (0..KEYS).for_each(|key| {
        assert_eq!(steps.time("SET with resizes", || world.0[0].run(&format!("SET key:{key} value"))), "+OK|")
    });

    world.0[0].storage.execute_order(slot, Order::Fill(replica));
    while steps.time("copy", || world.0[0].mover.step(0, NOW)) != Step::Idle {
        world.deliver_frames_and_acks(0, 1);
    }
    world.deliver_all_frames();
    assert_eq!(world.0[0].drain_events(), [(slot, Event::Synced { epoch: 1, to: replica })]);
    world.0[0].storage.execute_order(slot, Order::List(replica));

    for _ in 0..100 {
        steps.time("digest", || world.0[0].replication.send_slot_digests(slot..=slot, NOW));
        world.deliver_frames_and_acks(0, 1);
    }

    let command_context = CommandContext::background_at(NOW);
    let mut ks = Keyspace::new(&node.store, &NoObserver, command_context);
    for _ in 0..100_000 {
        assert!(steps.time("eviction", || ks.evict_s3fifo(Candidates::ALL, &mut rng)));
    }
    world.deliver_all_frames();

    assert_eq!(steps.time("FLUSHDB at the owner", || world.0[0].run("FLUSHDB ASYNC")), "+OK|");
    steps.time("FLUSHDB at the replica", || world.deliver_all_frames());
    assert!(world.0[1].content(slot).is_empty());
    assert_eq!(world.0[0].drain_events(), []);
    steps
}

/// For each type: the command that adds an element, and further writes. `#` is replaced with a number.
const COLLECTION_COMMANDS: [(&str, &[&str]); 6] = [
    ("HSET {t}hash # v#", &["HDEL {t}hash #", "HPEXPIRE {t}hash 9# FIELDS 1 #", "PEXPIRE {t}hash 9999#"]),
    ("SADD {t}set m#", &["SPOP {t}set", "SMOVE {t}set {t}few m#"]),
    ("ZADD {t}zset 0.# #", &["ZREM {t}zset #", "ZADD {t}zset -inf #", "COPY {t}zset {t}copy REPLACE"]),
    ("RPUSH {t}list #", &["LMOVE {t}list {t}other LEFT RIGHT"]),
    ("RPUSH {t}other #", &["LPOP {t}other"]),
    (
        "XADD {t}log #-1 f #",
        &["XGROUP CREATE {t}log g 0", "XREADGROUP GROUP g c COUNT 3 STREAMS {t}log >", "XDEL {t}log #-1"],
    ),
];

fn world_with_large_collections(seed: u64) -> World {
    let mut world = World::new(2, seed);
    world.assign_slot_to_first_node(slot_of(b"{t}"));
    for (add, writes) in COLLECTION_COMMANDS {
        let lines = (1..6000).map(|number| (add, number)).chain(writes.iter().copied().zip(1..));
        lines.for_each(|(line, number)| drop(world.0[0].run(&line.replace('#', &number.to_string()))));
    }
    world
}

fn write_to_a_collection(world: &mut World, rng: &mut fastrand::Rng) {
    let line = rng.choice(COLLECTION_COMMANDS).and_then(|(_, writes)| rng.choice(writes)).expect("a write");
    world.0[0].run(&line.replace('#', &rng.u32(1..6000).to_string()));
}

#[test]
#[ignore = ".ci/ignored long"]
fn large_collections_are_copied_in_pieces_while_they_change() {
    for seed in 0..6 {
        let mut world = world_with_large_collections(seed);
        let mut rng = fastrand::Rng::with_seed(seed);
        let slot = slot_of(b"{t}");
        let replica = world.id(1);
        world.0[0].storage.execute_order(slot, Order::Fill(replica));

        for _ in 0..1000 {
            if world.0[0].mover.step(0, NOW) == Step::Idle {
                break;
            }

            assert!(world.0[0].replication.get_or_open_stream(replica, slot).lag(UnixTime::ZERO).bytes < 64 * 1024);
            (0..rng.u64(..=seed)).for_each(|_| write_to_a_collection(&mut world, &mut rng));
            world.deliver_all_frames();

            // During the copy the replica must have the whole list or none of it, because a failover could expose it.
            let mut ks = Keyspace::new(&world.0[1].node.store, &NoObserver, CommandContext::background_at(NOW));
            let key = ks.key(b"{t}list");
            ks.hold_shard(key.shard());
            assert!(ks.read_collection::<List>(&key).unwrap().is_none_or(|list| list.len() > 5900));
        }

        assert_eq!(world.0[0].drain_events(), [(slot, Event::Synced { epoch: 1, to: replica })], "seed {seed}");
        world.assert_same(slot, 0, 1, &format!("seed {seed}"));
    }
}

#[test]
#[ignore = ".ci/ignored long"]
fn large_collections_are_saved_in_pieces_as_they_were() {
    let mut world = world_with_large_collections(1);
    let mut rng = fastrand::Rng::with_seed(1);
    let node = world.0[0].node.clone();

    let save = |between: &mut dyn FnMut()| {
        let mut ks = Keyspace::new(&node.store, &NoObserver, CommandContext::background_at(NOW));
        let mut snapshot = ks.begin_snapshot(Format::Redis, usize::MAX, |_| true);
        let mut writer = Writer::begin(Vec::new(), Some(Format::Redis)).unwrap();
        let mut records = RecordBuffer::default();

        while snapshot.step(&mut records).unwrap() {
            if records.bytes_len() > 0 {
                between();
            }
            writer.write(&mut records).unwrap();
            snapshot.take_saved_old_values(&mut records);
            writer.write(&mut records).unwrap();
        }

        let mut saved = Vec::new();
        file::read(&mut &writer.finish().unwrap()[..], &Default::default(), |record| {
            let Record::Key { key, deadline, value, .. } = record else { panic!("{record:?}") };
            saved.push((key.to_vec(), deadline, value.digest(NOW)));
            Ok::<_, FileError>(())
        })
        .unwrap();
        saved.sort();
        saved
    };

    let mut steps = 0;
    assert!(save(&mut || steps += 1).len() == 8 && steps > 8);
    for _ in 0..3 {
        assert_eq!(save(&mut || ()), save(&mut || write_to_a_collection(&mut world, &mut rng)));
    }
    assert_eq!(save(&mut || ()), save(&mut || drop(world.0[0].run("FLUSHALL"))));
}

#[tokio::test]
async fn worker_serves_others_while_it_receives_a_large_slot() {
    let mut world = World::new(2, 1);
    let slot = slot_of(b"{t}");
    let owner = world.id(0);
    let replica = world.id(1);
    world.assign_slot_to_first_node(slot);
    (0..30_000).for_each(|key| drop(world.0[0].run(&format!("SET {{t}}{key} value"))));
    world.0[0].storage.execute_order(slot, Order::Fill(replica));
    world.0[0].finish_slot_copies();
    let stream = world.0[0].replication.get_or_open_stream(replica, slot);
    let mut frames = Vec::new();
    let mut bytes = Vec::new();
    stream.take_frames(&mut frames, usize::MAX);
    frames.iter().for_each(|taken| frame::encode(&mut bytes, link::KIND_RECORDS, 0, &taken.bytes, 1 << 20).unwrap());
    // All input is ready at once, so other tasks run only if `receive` yields by itself.
    let connection = tokio::io::join(&bytes[..], Vec::new());

    // On a busy machine the first time slice can end before a whole frame is read.
    let first_keys = async {
        while world.0[1].content(slot).is_empty() {
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        biased;
        ended = link::receive(&world.0[1].replication, owner, (stream.stream, stream.session), connection) => {
            panic!("no other task had a turn: {ended:?}");
        }
        () = first_keys => assert!((1..30_000).contains(&world.0[1].content(slot).len())),
    }
}
