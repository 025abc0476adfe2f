//! A key with its hash and slot.

use rondache_protocol::slot::Database;

use super::{SHARDS, table::hash_key};

/// A key, its hash under the store's seed, and its slot.
#[derive(Clone, Copy, Debug)]
pub struct Key<'a> {
    /// The key itself.
    pub bytes: &'a [u8],
    /// XXH3 under the store's seed. It determines the position in the shard's table.
    pub hash: u64,
    /// The slot: CRC16 of the key or its hash tag, modulo 16384, or the slot of its whole database.
    pub slot: u16,
}

impl<'a> Key<'a> {
    /// Computes hash and slot of `bytes`.
    #[inline]
    pub fn new(database: Database, bytes: &'a [u8], seed: u64) -> Self {
        Self { bytes, hash: hash_key(bytes, seed), slot: database.slot_of(bytes) }
    }

    /// The shard that holds the key's slot. Neighbouring slots are in different shards. A node owns ranges of
    /// consecutive slots, so this spreads its keys over many locks.
    #[inline]
    pub const fn shard(&self) -> usize {
        self.slot as usize % SHARDS
    }
}
