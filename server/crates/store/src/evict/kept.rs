//! Kept keys: those that are never evicted.

pub use rondache_common::options::EvictionExemptions;

use crate::{SHARDS, Store};

/// The buckets that one step of a [`KeptKeysMeter`] reads under a shard's lock.
const STEP_BUCKETS: usize = 16;

/// Measures the memory of the keys that are exempt from eviction, replicated ones included. It scans all shards again
/// and again, because sampling would miss one huge list among millions of keys.
#[derive(Debug, Default)]
pub struct KeptKeysMeter {
    /// For each shard: the bytes of its keys that are exempt from eviction, the steps that measuring them took, and
    /// the bytes that their compression saves.
    shards: Vec<(u64, u64, u64)>,
    /// The sums over `shards`.
    total: (u64, u64, u64),
    /// The counts so far in the shard that is being measured.
    partial: (u64, u64, u64),
    /// The shard, the database, and the position in its table.
    cursor: (usize, usize, u32),
}

impl KeptKeysMeter {
    /// The memory of all kept keys in bytes, summed from the latest measurement of each shard.
    pub fn bytes(&self) -> u64 {
        self.total.0
    }

    /// The bytes that the kept keys would need more without compression.
    pub fn saved_bytes(&self) -> u64 {
        self.total.2
    }

    /// About how many calls of `step` it takes to measure the whole store once.
    pub fn steps_per_round(&self) -> u64 {
        self.total.1.max(self.partial.1).max(SHARDS as u64)
    }

    /// Measures some more keys. Returns `false` if their shard is locked.
    pub fn step(&mut self, store: &Store, keep: &EvictionExemptions) -> bool {
        let (index, db, position) = &mut self.cursor;
        let Some(shard) = store.try_lock(*index) else { return false };
        self.partial.1 += 1;

        for _ in 0..STEP_BUCKETS {
            if *db >= shard.db_count() {
                self.shards.resize(SHARDS, (0, 0, 0));
                let now = std::mem::take(&mut self.partial);
                let before = std::mem::replace(&mut self.shards[*index], now);
                self.total =
                    (self.total.0 + now.0 - before.0, self.total.1 + now.1 - before.1, self.total.2 + now.2 - before.2);
                self.cursor = ((*index + 1) % SHARDS, 0, 0);
                break;
            }

            let content = shard.db(*db).filter(|_| keep.exempts_database(*db) || !keep.prefixes.is_empty());
            let next = content.and_then(|content| {
                let table_bytes = content.table.memory_usage() / content.table.len().max(1);
                content.table.scan(*position, |entry| {
                    if keep.has(*db, entry.key()) {
                        self.partial.0 += (entry.memory_usage() + table_bytes) as u64;
                        self.partial.2 +=
                            entry.as_compressed().map_or(0, |it| it.len().saturating_sub(it.form.len())) as u64;
                    }
                })
            });
            (*db, *position) = next.map_or((*db + 1, 0), |position| (*db, position));
        }
        true
    }
}
