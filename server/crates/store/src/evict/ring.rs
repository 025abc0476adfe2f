//! The small queue: records of new keys in order of insertion, eight bytes each.

use std::collections::VecDeque;

/// Records in a chunk. A chunk is freed when all of its records were taken.
const CHUNK_LEN: usize = 512;

/// Identifies a new key by its shard and a part of its hash. That part is sufficient to find the key after the shard's
/// table was resized.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Record(u64);

const SHARD_BITS: u32 = super::super::SHARDS.trailing_zeros();
const TAG_BITS: u32 = 8;
const HIGH_BITS: u32 = 64 - SHARD_BITS - TAG_BITS;

impl Record {
    pub(super) fn new(shard: usize, hash: u64) -> Self {
        let high = hash >> (64 - HIGH_BITS);
        Self((shard as u64) << (64 - SHARD_BITS) | high << TAG_BITS | (hash & 0xff))
    }

    pub(super) fn shard(self) -> usize {
        (self.0 >> (64 - SHARD_BITS)) as usize
    }

    /// The key's hash with its middle bits zeroed. It still gives the same home bucket and tag as the full hash.
    pub(super) fn partial_hash(self) -> u64 {
        (self.0 << SHARD_BITS) >> (SHARD_BITS + TAG_BITS) << (64 - HIGH_BITS) | (self.0 & 0xff)
    }
}

/// S3-FIFO's small queue: a FIFO of records, allocated in chunks.
#[derive(Debug, Default)]
pub(super) struct Ring {
    chunks: VecDeque<Vec<Record>>,
    /// The number of records that were taken from the first chunk.
    taken: usize,
    len: usize,
}

impl Ring {
    pub(super) fn push(&mut self, record: Record) {
        match self.chunks.back_mut() {
            Some(chunk) if chunk.len() < CHUNK_LEN => chunk.push(record),
            _ => {
                let mut chunk = Vec::with_capacity(CHUNK_LEN);
                chunk.push(record);
                self.chunks.push_back(chunk);
            }
        }
        self.len += 1;
    }

    pub(super) fn pop(&mut self) -> Option<Record> {
        let chunk = self.chunks.front()?;
        let record = chunk.get(self.taken).copied()?;
        self.taken += 1;
        self.len -= 1;
        if self.taken == chunk.len() {
            self.chunks.pop_front();
            self.taken = 0;
        }
        Some(record)
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_taken_in_order_and_chunks_are_freed() {
        let mut ring = Ring::default();
        (0..1300).for_each(|n| ring.push(Record::new(n % 1024, n as u64)));
        for n in 0..1300 {
            assert_eq!(ring.len(), 1300 - n);
            assert_eq!(ring.pop(), Some(Record::new(n % 1024, n as u64)));
        }
        assert_eq!((ring.pop(), ring.chunks.len()), (None, 0));
    }

    #[test]
    fn record_contains_shard_home_bucket_and_tag() {
        let hash = 0xfedc_ba98_7654_3210;
        let record = Record::new(1023, hash);
        assert_eq!(record.shard(), 1023);
        assert_eq!(record.partial_hash() >> 32, hash >> 32);
        assert_eq!(record.partial_hash() & 0xff, hash & 0xff);
    }
}
