//! The compact form: all entries of a small sorted set in one allocation, in order.
//!
//! ```text
//! | member's length: 6 bits, score's width: 2 bits | [length of a long member: u32] | score | member |
//! ```
//! A score is an integer of 2, 4 or 6 bytes, or an `f64`. Numbers are little endian. For small sets a linear search is
//! faster than an index.

use std::cmp::Ordering;

use crate::types::flat::{Buffer, FlatEncoding, FlatForm, fast_bytes_eq};

/// From this length on, a member's length has four bytes of its own.
const LONG_MEMBER_LEN_MIN: usize = 63;

/// Entries of a small sorted set.
#[derive(Clone, Debug, Default)]
pub(super) struct CompactZSet {
    buf: Buffer,
    len: usize,
}

/// The position and the content of an entry.
#[derive(Clone, Copy, Debug)]
pub(super) struct FoundEntry {
    offset: usize,
    /// Bytes of the entry, prefix included.
    size: usize,
    pub(super) rank: usize,
    pub(super) score: f64,
}

impl CompactZSet {
    #[inline]
    pub(super) fn unflatten(mut buf: Buffer, append: impl FnOnce(&mut Vec<u8>) -> usize) -> Self {
        let len = append(&mut buf.0);
        Self { buf, len }
    }

    #[inline]
    pub(super) fn flatten(&mut self) -> Option<FlatForm> {
        FlatForm::take_if_small(FlatEncoding::ZSet, self.len, &mut self.buf, 0)
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn heap_block(&self) -> &[u8] {
        &self.buf
    }

    pub(super) fn allocated_bytes(&self) -> usize {
        self.buf.memory_usage()
    }

    pub(super) fn iter(&self) -> CompactIter<'_> {
        CompactIter { rest: &self.buf }
    }

    /// Where the next entry of `entries` begins.
    fn offset_of(&self, entries: &CompactIter<'_>) -> usize {
        self.buf.len() - entries.rest.len()
    }

    pub(super) fn find(&self, member: &[u8]) -> Option<FoundEntry> {
        let mut entries = self.iter();
        let mut rank = 0;
        loop {
            let offset = self.offset_of(&entries);
            let (score, candidate) = entries.next_encoded()?;
            if fast_bytes_eq(candidate, member) {
                return Some(FoundEntry {
                    offset,
                    size: self.offset_of(&entries) - offset,
                    rank,
                    score: decode_score(score),
                });
            }
            rank += 1;
        }
    }

    /// Adds a member that is not present.
    pub(super) fn insert(&mut self, member: &[u8], score: f64) {
        let mut entries = self.iter();
        let mut offset = 0;
        while entries.next().is_some_and(|(candidate, other)| other < score || other == score && candidate < member) {
            offset = self.offset_of(&entries);
        }

        let (encoded, width) = encode_score(score);
        let is_long = member.len() >= LONG_MEMBER_LEN_MIN;
        let head_len = if is_long { 5 } else { 1 };
        let entry = self.buf.resize_range(offset..offset, head_len + width + member.len());

        entry[0] = ((member.len().min(LONG_MEMBER_LEN_MIN) << 2) | (width / 2 - 1)) as u8;
        if is_long {
            entry[1..head_len].copy_from_slice(&(member.len() as u32).to_le_bytes());
        }
        entry[head_len..head_len + width].copy_from_slice(&encoded[..width]);
        entry[head_len + width..].copy_from_slice(member);
        self.len += 1;
    }

    pub(super) fn remove(&mut self, found: FoundEntry) {
        self.buf.resize_range(found.offset..found.offset + found.size, 0);
        self.len -= 1;
    }

    /// Calls `removed` for every member in `ranks`, then removes them. Returns how many were removed.
    pub(super) fn remove_ranks(&mut self, ranks: std::ops::Range<usize>, mut removed: impl FnMut(&[u8], f64)) -> usize {
        let mut entries = self.iter();
        let count = ranks.end.min(self.len).saturating_sub(ranks.start);
        entries.by_ref().take(ranks.start).for_each(drop);
        let start = self.offset_of(&entries);
        entries.by_ref().take(count).for_each(|(member, score)| removed(member, score));
        let end = self.offset_of(&entries);
        self.buf.resize_range(start..end, 0);
        self.len -= count;
        count
    }

    /// The number of entries at the start for which `before` holds. `before` must hold for a prefix.
    pub(super) fn partition_point(&self, mut before: impl FnMut(&[u8], f64) -> bool) -> usize {
        self.iter().take_while(|(member, score)| before(member, *score)).count()
    }
}

/// Returns a score's bytes, and how many of them are stored.
fn encode_score(score: f64) -> ([u8; 8], usize) {
    let integer = score as i64;
    let fits = |width: &usize| matches!(integer >> (8 * width - 1), 0 | -1);
    // Store an integer only if it converts back to the same bits. Comparing with `==` would turn -0 into 0.
    match [2, 4, 6].into_iter().find(fits).filter(|_| (integer as f64).to_bits() == score.to_bits()) {
        Some(width) => (integer.to_le_bytes(), width),
        None => (score.to_le_bytes(), 8),
    }
}

#[inline]
fn decode_score(score: &[u8]) -> f64 {
    if let Some(bytes) = score.first_chunk() {
        return f64::from_le_bytes(*bytes);
    }
    let high = score.last_chunk().map_or(0, |bytes| i16::from_le_bytes(*bytes));
    match score.first_chunk() {
        None => f64::from(high),
        Some(low) if score.len() == 4 => f64::from(i32::from_le_bytes(*low)),
        Some(low) => ((i64::from(high) << 32) | i64::from(u32::from_le_bytes(*low))) as f64,
    }
}

/// The order of a sorted set: by score, then by member. Scores are never NaN; both zeros are equal.
pub(super) fn compare(a: (f64, &[u8]), b: (f64, &[u8])) -> Ordering {
    a.0.partial_cmp(&b.0).unwrap_or(Ordering::Equal).then_with(|| a.1.cmp(b.1))
}

/// Entries in ascending order.
#[derive(Clone, Debug)]
pub(super) struct CompactIter<'a> {
    rest: &'a [u8],
}

impl<'a> CompactIter<'a> {
    /// The bytes of the next score, and its member.
    #[inline]
    fn next_encoded(&mut self) -> Option<(&'a [u8], &'a [u8])> {
        let (&head, rest) = self.rest.split_first()?;
        let (len, rest) = match usize::from(head >> 2) {
            LONG_MEMBER_LEN_MIN => {
                rest.split_first_chunk().map(|(len, rest)| (u32::from_le_bytes(*len) as usize, rest))?
            }
            len => (len, rest),
        };
        let width = 2 * usize::from(head & 3) + 2;
        let (entry, rest) = rest.split_at_checked(width + len)?;
        self.rest = rest;
        Some(entry.split_at(width))
    }
}

impl<'a> Iterator for CompactIter<'a> {
    type Item = (&'a [u8], f64);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        self.next_encoded().map(|(score, member)| (member, decode_score(score)))
    }
}
