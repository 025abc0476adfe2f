//! A bucket of the hash table: one cache line with nine lanes. Each lane has a one-byte tag and a 48-bit word.
//!
//! The word holds an entry's address (8-byte aligned, so 45 bits are enough) and three bits of eviction state. So
//! expiry and eviction can skip most entries without loading them. Compared with seven lanes of 64-bit pointers, nine
//! lanes of 48 bits save about 2 bytes per key.
//!
//! All fields are atomics with relaxed ordering. They change only under the shard's lock, but the prefetch pass of a
//! batch reads them without the lock.

use std::sync::atomic::Ordering::Relaxed;

use crate::sync::{AtomicU8, AtomicU16, AtomicU32, AtomicU64};

/// The number of lanes in a bucket. A lane holds one entry.
pub(crate) const LANES: usize = 9;

const META_SHIFT: u32 = 45;
const ADDRESS_MASK: u64 = (1 << META_SHIFT) - 1;

/// The bits that count an entry's accesses for S3-FIFO, from 0 to 3.
pub(crate) const META_FREQUENCY: u8 = 0b011;
/// The bit that is set while the entry is in S3-FIFO's small queue.
pub(crate) const META_IN_SMALL_QUEUE: u8 = 0b100;

#[derive(Default)]
#[repr(C, align(64))]
pub(crate) struct Bucket {
    /// The tags of lanes 0 to 7, one byte each. 0 marks an empty lane.
    tags: AtomicU64,
    last_tag: AtomicU8,
    /// How many entries found this bucket full on insertion, and are stored in a later one. A count that reaches 255
    /// stays there.
    overflow: AtomicU8,
    high: [AtomicU16; LANES],
    low: [AtomicU32; LANES],
}

#[cfg(not(loom))]
const _: () = assert!(std::mem::size_of::<Bucket>() == 64);

impl Bucket {
    /// The hash byte that a lookup compares before it loads an entry. Never 0, which marks an empty lane.
    #[inline]
    pub(crate) fn tag_of(hash: u64) -> u8 {
        (hash as u8).max(1)
    }

    /// The lanes with this tag, as a bit set.
    #[inline]
    pub(crate) fn matches(&self, tag: u8) -> LaneSet {
        const LOW_SEVEN: u64 = 0x7f7f_7f7f_7f7f_7f7f;
        let differing = self.tags.load(Relaxed) ^ (u64::from(tag) * 0x0101_0101_0101_0101);
        // Sets the top bit of exactly the zero bytes. No carry crosses a byte, because only the low seven bits are
        // added.
        let zero_bytes = !(((differing & LOW_SEVEN) + LOW_SEVEN) | differing | LOW_SEVEN);
        LaneSet { packed: zero_bytes, last: self.last_tag.load(Relaxed) == tag }
    }

    /// The lanes that hold an entry.
    #[inline]
    pub(crate) fn occupied(&self) -> LaneSet {
        let empty = self.matches(0);
        LaneSet { packed: !empty.packed & 0x8080_8080_8080_8080, last: !empty.last }
    }

    /// The first empty lane.
    #[inline]
    pub(crate) fn empty_lane(&self) -> Option<usize> {
        self.matches(0).next()
    }

    #[inline]
    pub(crate) fn address(&self, lane: usize) -> usize {
        ((self.word(lane) & ADDRESS_MASK) << 3) as usize
    }

    #[inline]
    pub(crate) fn meta(&self, lane: usize) -> u8 {
        (self.word(lane) >> META_SHIFT) as u8
    }

    #[inline]
    pub(crate) fn set_meta(&self, lane: usize, meta: u8) {
        let high = self.high[lane].load(Relaxed);
        self.high[lane].store((high & 0x1fff) | u16::from(meta) << 13, Relaxed);
    }

    /// Counts an access, up to 3. At 3 it writes nothing, so a hot bucket's cache line stays clean.
    #[inline]
    pub(crate) fn touch(&self, lane: usize) {
        let meta = self.meta(lane);
        if meta & META_FREQUENCY < META_FREQUENCY {
            self.set_meta(lane, meta + 1);
        }
    }

    pub(crate) fn set(&self, lane: usize, tag: u8, address: usize, meta: u8) {
        self.set_tag(lane, tag);
        self.set_word(lane, (address as u64 >> 3) | u64::from(meta) << META_SHIFT);
    }

    /// Replaces the entry in a lane by another with the same key. Tag and eviction state stay.
    pub(crate) fn set_address(&self, lane: usize, address: usize) {
        let meta = self.word(lane) & !ADDRESS_MASK;
        self.set_word(lane, (address as u64 >> 3) | meta);
    }

    pub(crate) fn clear(&self, lane: usize) {
        self.set_tag(lane, 0);
        self.set_word(lane, 0);
    }

    pub(crate) fn tag(&self, lane: usize) -> u8 {
        if lane == LANES - 1 { self.last_tag.load(Relaxed) } else { (self.tags.load(Relaxed) >> (lane * 8)) as u8 }
    }

    #[inline]
    pub(crate) fn overflowed(&self) -> bool {
        self.overflow.load(Relaxed) != 0
    }

    /// Whether 255 or more entries have overflowed from this bucket into later ones. That does not happen while hashes
    /// are evenly spread.
    pub(crate) fn is_overflow_saturated(&self) -> bool {
        self.overflow.load(Relaxed) == u8::MAX
    }

    pub(crate) fn increment_overflow(&self) {
        let count = self.overflow.load(Relaxed);
        self.overflow.store(count.saturating_add(1), Relaxed);
    }

    /// Undoes [`Bucket::increment_overflow`]. A count that has reached 255 stays there until the table is rebuilt.
    pub(crate) fn decrement_overflow(&self) {
        let count = self.overflow.load(Relaxed);
        if count != u8::MAX {
            self.overflow.store(count.saturating_sub(1), Relaxed);
        }
    }

    fn set_tag(&self, lane: usize, tag: u8) {
        if lane == LANES - 1 {
            self.last_tag.store(tag, Relaxed);
        } else {
            let tags = self.tags.load(Relaxed) & !(0xff << (lane * 8));
            self.tags.store(tags | u64::from(tag) << (lane * 8), Relaxed);
        }
    }

    #[inline]
    fn word(&self, lane: usize) -> u64 {
        u64::from(self.low[lane].load(Relaxed)) | u64::from(self.high[lane].load(Relaxed)) << 32
    }

    fn set_word(&self, lane: usize, word: u64) {
        self.low[lane].store(word as u32, Relaxed);
        self.high[lane].store((word >> 32) as u16, Relaxed);
    }
}

/// A set of lanes, iterated from the lowest.
#[derive(Clone, Copy)]
pub(crate) struct LaneSet {
    /// The top bit of byte *i* represents lane *i*.
    packed: u64,
    last: bool,
}

impl Iterator for LaneSet {
    type Item = usize;

    #[inline]
    fn next(&mut self) -> Option<usize> {
        if self.packed != 0 {
            let lane = self.packed.trailing_zeros() as usize / 8;
            self.packed &= self.packed - 1;
            return Some(lane);
        }
        std::mem::take(&mut self.last).then_some(LANES - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tag_is_found_in_exactly_its_lane() {
        for lane in 0..LANES {
            let bucket = Bucket::default();
            bucket.set(lane, 0x80, 0x7fff_1234_5678, 0b101);
            assert_eq!(bucket.matches(0x80).collect::<Vec<_>>(), [lane]);
            assert_eq!(bucket.matches(0x81).count(), 0);
            assert_eq!(bucket.occupied().collect::<Vec<_>>(), [lane]);
            assert_eq!((bucket.address(lane), bucket.meta(lane), bucket.tag(lane)), (0x7fff_1234_5678, 0b101, 0x80));
            bucket.clear(lane);
            assert_eq!(bucket.occupied().count(), 0);
        }
    }

    #[test]
    fn touching_saturates_at_three_and_keeps_the_queue_bit() {
        let bucket = Bucket::default();
        bucket.set(8, 1, 8, META_IN_SMALL_QUEUE);
        for _ in 0..5 {
            bucket.touch(8);
        }
        assert_eq!(bucket.meta(8), META_IN_SMALL_QUEUE | 3);
    }
}
