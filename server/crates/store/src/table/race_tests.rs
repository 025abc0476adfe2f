//! Tests of the read without the lock against each kind of write.
//!
//! The read only prefetches, so it has no result to compare. `.ci/unsafe` runs these tests under two tools that watch
//! its accesses: AddressSanitizer, and loom, which tries the interleavings and the stale values that orderings allow.

use std::ops::Range;

use super::*;
use crate::{
    entry::Payload,
    shard::{Shard, ShardCell, ShardGuard},
    sync,
};

const SEED: u64 = 1;
/// The number of entries that fill the smallest array.
const FULL_LEN: u8 = 7;
/// The key that the reader looks for.
const KEY: u8 = 0;

fn hash(key: u8) -> u64 {
    hash_key(&[key], SEED)
}

fn entry(key: u8) -> EntryBox {
    EntryBox::new(&[key], Payload::Bytes(b"value"), None, 0)
}

fn main_table(shard: &mut Shard) -> &mut Table {
    &mut shard.db_mut(0).table
}

fn location_of(table: &Table, key: u8) -> Location {
    table.find(hash(key), &[key]).expect("it was added")
}

fn add(table: &mut Table, keys: Range<u8>) {
    for key in keys {
        table.insert(hash(key), entry(key), 0);
    }
}

/// A shard with the address of its table, as in a `Store`.
struct Published {
    cell: ShardCell,
    hint: TablePrefetchHint,
}

impl Published {
    fn with_keys(len: u8) -> Self {
        let shard = Self { cell: ShardCell::new(SEED, 0), hint: TablePrefetchHint::default() };
        add(main_table(&mut shard.lock()), 0..len);
        shard
    }

    fn lock(&self) -> ShardGuard<'_> {
        self.cell.lock(&self.hint, |mutex| mutex.try_lock()).expect("there is only one writer")
    }

    fn read(&self) {
        self.hint.prefetch_entry(hash(KEY), &sync::pin());
    }
}

/// Runs `write` on a shard with `len` keys while another thread reads. Its result is dropped after the unlock.
#[cfg(loom)]
fn race<R: 'static>(len: u8, write: fn(&mut Shard) -> R) {
    let mut model = loom::model::Builder::new();
    model.max_branches = 10_000;
    model.check(move || {
        let shard = std::sync::Arc::new(Published::with_keys(len));
        // The first pin creates a static. If the writer did that later, it would order the threads by accident.
        drop(sync::pin());

        let reader = loom::thread::spawn({
            let shard = shard.clone();
            move || shard.read()
        });
        let removed = write(&mut shard.lock());
        drop(removed);
        reader.join().unwrap();
    });
}

/// Runs `write` on a shard with `len` keys, and reads before and after the unlock, when all retired arrays are freed.
#[cfg(not(loom))]
fn race<R>(len: u8, write: fn(&mut Shard) -> R) {
    let shard = Published::with_keys(len);
    let mut guard = shard.lock();
    let removed = write(&mut guard);
    free_retired_arrays();
    shard.read();
    drop(guard);
    drop(removed);
    free_retired_arrays();
    shard.read();
}

/// Advances the epoch until crossbeam has run this thread's deferred functions, which it does in their order.
#[cfg(not(loom))]
fn free_retired_arrays() {
    let (sender, receiver) = std::sync::mpsc::channel();
    sync::pin().defer(move || sender.send(()));
    while receiver.try_recv().is_err() {
        sync::pin().flush();
        std::thread::yield_now();
    }
}

#[test]
fn read_is_safe_during_an_insertion() {
    race(0, |shard| add(main_table(shard), 0..2));
}

#[test]
fn read_is_safe_during_a_replacement() {
    race(1, |shard| {
        let table = main_table(shard);
        drop(table.replace(location_of(table, KEY), entry(KEY)));
    });
}

#[test]
fn read_is_safe_while_compaction_moves_the_entry() {
    race(1, |shard| {
        let table = main_table(shard);
        table.update(location_of(table, KEY), |entry| (entry.relocate(|_, _| true), ()));
    });
}

#[test]
fn read_is_safe_while_the_table_grows() {
    race(FULL_LEN, |shard| {
        let table = main_table(shard);
        add(table, FULL_LEN..FULL_LEN + 1);
        assert_eq!(table.bucket_count(), 2);
    });
}

#[test]
fn read_is_safe_while_the_table_grows_twice_under_one_lock() {
    race(1, |shard| [10, 30].map(|len| main_table(shard).reserve(len)));
}

#[test]
fn read_is_safe_while_deletions_shrink_the_table() {
    race(FULL_LEN + 1, |shard| {
        let table = main_table(shard);
        for key in 0..FULL_LEN {
            drop(table.remove(hash(key), location_of(table, key)));
            table.shrink_if_sparse();
        }
        assert_eq!(table.bucket_count(), 1);
    });
}

#[test]
fn read_is_safe_while_the_table_is_divided() {
    race(FULL_LEN + 1, |shard| main_table(shard).divide_into_parts());
}

#[test]
fn read_is_safe_during_a_flush() {
    race(1, |shard| shard.take_db(0));
}

#[test]
fn read_is_safe_while_a_grown_table_is_swapped_away() {
    race(1, |shard| {
        main_table(shard).reserve(10);
        shard.swap_dbs(0, 1);
        shard.take_db(1)
    });
}

/// Unlike the tests above, this one leaves it to the store when a table is published and when it is freed.
#[cfg(not(loom))]
#[test]
fn reading_thread_is_safe_beside_commands() {
    use rondache_protocol::{slot::WholeDatabases, time::UnixTime};

    use crate::{
        Store,
        keyspace::{CommandContext, Keyspace, Ttl},
        observer::NoObserver,
        slots::SlotMask,
    };

    let store = Store::new(SEED);
    assert!(store.reseed(SEED, WholeDatabases::from_bits(1)));
    let shard = store.key(0, b"").shard();

    let write = || {
        let mut ks = Keyspace::new(&store, &NoObserver, CommandContext::background_at(UnixTime::ZERO));
        for len in [10, 100, UNDIVIDED_LEN_MAX + 1] {
            for name in (0..len).map(usize::to_le_bytes) {
                let key = ks.key(&name);
                ks.hold_shard(shard);
                ks.put_string(&key, b"value", Ttl::Clear);
                ks.release();
            }

            // A transaction that swaps database 0 away and back, and flushes it.
            ks.hold_all();
            (0..2).for_each(|_| ks.swap_databases(0, 1));
            drop(ks.flush(None, &mut SlotMask::all()));
            free_retired_arrays();
            store.prefetch_entry(0, shard, &sync::pin());
            ks.release();
        }
    };

    std::thread::scope(|scope| {
        let writer = scope.spawn(write);
        let mut rng = fastrand::Rng::with_seed(SEED);
        while !writer.is_finished() {
            store.prefetch_entry(rng.u64(..), shard, &sync::pin());
        }
    });
}
