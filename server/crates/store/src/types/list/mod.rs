//! Lists.
//!
//! A short list is one packed sequence. A long list is a queue of such chunks. Each chunk is within the size that
//! `list_max_listpack_size` allows, or holds a single larger element. A list that shrank to one chunk of half that size
//! becomes one packed sequence again.

mod quick;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;

use self::quick::QuickList;
use super::{
    bytestr::ByteStr,
    flat::{Buffer, FlatEncoding, FlatForm, Flatten},
    limits::{ChunkLimit, EncodingLimits},
    packed::{self, Packed},
};

/// A list of byte strings.
#[derive(Clone, Debug)]
pub struct List(Repr);

#[derive(Clone, Debug)]
enum Repr {
    Packed(Packed),
    Quick(Box<QuickList>),
}

const _: () = assert!(size_of::<List>() <= 24);

/// The options of LPOS, for [`List::positions`].
#[derive(Clone, Copy, Debug)]
pub struct PositionQuery {
    /// Which match is the first to count: 1 = the first from the head, -1 = the first from the tail. Zero counts as 1.
    pub rank: i64,
    /// The maximum number of matches to return; zero for all.
    pub count: usize,
    /// The maximum number of elements to compare; zero for all.
    pub max_len: usize,
}

impl Default for List {
    fn default() -> Self {
        Self::new()
    }
}

impl List {
    /// An empty list.
    pub const fn new() -> Self {
        Self(Repr::Packed(Packed::new()))
    }

    /// Number of elements.
    #[inline]
    pub fn len(&self) -> usize {
        match &self.0 {
            Repr::Packed(packed) => packed.len(),
            Repr::Quick(quick) => quick.len(),
        }
    }

    /// Whether there are no elements.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Adds an element before the first.
    #[inline]
    pub fn push_front(&mut self, value: &[u8], limits: &EncodingLimits) {
        let limit = limits.list_chunk_limit();
        self.convert_to_quicklist_if_full(value.len(), limit);
        match &mut self.0 {
            Repr::Packed(packed) => packed.push_front(value),
            Repr::Quick(quick) => quick.push_front(value, limit),
        }
    }

    /// Adds an element behind the last.
    #[inline]
    pub fn push_back(&mut self, value: &[u8], limits: &EncodingLimits) {
        let limit = limits.list_chunk_limit();
        self.convert_to_quicklist_if_full(value.len(), limit);
        match &mut self.0 {
            Repr::Packed(packed) => packed.push_back(value),
            Repr::Quick(quick) => quick.push_back(value, limit),
        }
    }

    /// The first element.
    pub fn front(&self) -> Option<&[u8]> {
        self.iter().next()
    }

    /// The last element.
    pub fn back(&self) -> Option<&[u8]> {
        self.iter_back().next()
    }

    /// Removes and returns the first element.
    pub fn pop_front(&mut self, limits: &EncodingLimits) -> Option<ByteStr> {
        let value = ByteStr::new(self.front()?);
        self.drop_front(1, limits);
        Some(value)
    }

    /// Removes and returns the last element.
    pub fn pop_back(&mut self, limits: &EncodingLimits) -> Option<ByteStr> {
        let value = ByteStr::new(self.back()?);
        self.drop_back(1, limits);
        Some(value)
    }

    /// Removes the first `count` elements. Cheaper than popping them if their values were already read.
    pub fn drop_front(&mut self, count: usize, limits: &EncodingLimits) {
        match &mut self.0 {
            Repr::Packed(packed) => packed.drop_front(count),
            Repr::Quick(quick) => quick.drop_front(count),
        }
        self.convert_to_packed_if_small(limits.list_chunk_limit().halved());
    }

    /// Removes the last `count` elements.
    pub fn drop_back(&mut self, count: usize, limits: &EncodingLimits) {
        match &mut self.0 {
            Repr::Packed(packed) => packed.drop_back(count),
            Repr::Quick(quick) => quick.drop_back(count),
        }
        self.convert_to_packed_if_small(limits.list_chunk_limit().halved());
    }

    /// The element at `index` from the head; the caller resolves negative indexes.
    pub fn get(&self, index: usize) -> Option<&[u8]> {
        self.iter_from(index).next()
    }

    /// Replaces the element at `index`. Returns whether there is one.
    pub fn set(&mut self, index: usize, value: &[u8], limits: &EncodingLimits) -> bool {
        if index >= self.len() {
            return false;
        }
        let limit = limits.list_chunk_limit();
        self.convert_to_quicklist_if_full(value.len(), limit);
        match &mut self.0 {
            Repr::Packed(packed) => packed.replace_at(packed.position(index), value),
            Repr::Quick(quick) => quick.set(index, value, limit),
        }
        self.convert_to_packed_if_small(limit.halved());
        true
    }

    /// Inserts before the element at `index`, or at the end if `index` is beyond it.
    pub fn insert(&mut self, index: usize, value: &[u8], limits: &EncodingLimits) {
        let limit = limits.list_chunk_limit();
        self.convert_to_quicklist_if_full(value.len(), limit);
        match &mut self.0 {
            Repr::Packed(packed) => packed.insert_at(packed.position(index), value),
            Repr::Quick(quick) => quick.insert(index, value, limit),
        }
    }

    /// Inserts before or after the first element equal to `pivot`. Returns whether there is one.
    pub fn insert_beside(&mut self, pivot: &[u8], after: bool, value: &[u8], limits: &EncodingLimits) -> bool {
        let Some(index) = self.iter().position(|element| element == pivot) else {
            return false;
        };
        self.insert(index + usize::from(after), value, limits);
        true
    }

    /// Removes elements equal to `value`, and returns how many. A `count` of zero removes all. Otherwise it removes at
    /// most `|count|`, from the head if `count` is positive, from the tail if negative.
    pub fn remove(&mut self, count: i64, value: &[u8], limits: &EncodingLimits) -> usize {
        let limit = limits.list_chunk_limit();
        let most = match count.unsigned_abs() {
            0 => usize::MAX,
            most => usize::try_from(most).unwrap_or(usize::MAX),
        };
        let removed = match &mut self.0 {
            Repr::Packed(packed) => remove_equal_elements(packed, value, most, count < 0),
            Repr::Quick(quick) => quick.remove(value, most, count < 0, limit),
        };

        if removed > 0 {
            self.convert_to_packed_if_small(limit.halved());
        }
        removed
    }

    /// Keeps the elements from `start` to `end` (inclusive, both from the head) and removes all others.
    pub fn trim(&mut self, start: usize, end: usize, limits: &EncodingLimits) {
        let len = self.len();
        let kept = end.saturating_add(1).min(len).saturating_sub(start);
        if kept == 0 {
            *self = Self::new();
            return;
        }
        self.drop_back(len - start - kept, limits);
        self.drop_front(start, limits);
    }

    /// Indexes of the elements equal to `value`, in the order of the search.
    pub fn positions(&self, value: &[u8], query: PositionQuery) -> Vec<usize> {
        let skipped = usize::try_from(query.rank.unsigned_abs()).unwrap_or(usize::MAX).saturating_sub(1);
        let all_if_zero = |number| if number == 0 { usize::MAX } else { number };
        let count = all_if_zero(query.count);
        let max_len = all_if_zero(query.max_len);
        let last = self.len().saturating_sub(1);
        if query.rank < 0 {
            let matches = self.iter_back().take(max_len).enumerate().filter(|(_, element)| *element == value);
            matches.skip(skipped).take(count).map(|(back, _)| last - back).collect()
        } else {
            let matches = self.iter().take(max_len).enumerate().filter(|(_, element)| *element == value);
            matches.skip(skipped).take(count).map(|(index, _)| index).collect()
        }
    }

    /// All elements from head to tail.
    pub fn iter(&self) -> ListIter<'_> {
        self.iter_from(0)
    }

    /// The elements from `index` to the tail.
    pub fn iter_from(&self, index: usize) -> ListIter<'_> {
        match &self.0 {
            Repr::Packed(packed) => ListIter::packed(packed, index),
            Repr::Quick(quick) => quick.iter_from(index),
        }
    }

    /// All elements from tail to head.
    pub fn iter_back(&self) -> ListIterBack<'_> {
        self.iter_back_from(usize::MAX)
    }

    /// The elements from `index` (or the last, if it is beyond) back to the head.
    pub(crate) fn iter_back_from(&self, index: usize) -> ListIterBack<'_> {
        match &self.0 {
            Repr::Packed(packed) => ListIterBack::packed(packed, index),
            Repr::Quick(quick) => quick.iter_back_from(index),
        }
    }

    /// Converts a newly built list to a listpack if it is one chunk within the limit. A list that shrinks, by contrast,
    /// is converted only at half of the limit.
    pub fn compact(&mut self, limits: &EncodingLimits) {
        self.convert_to_packed_if_small(limits.list_chunk_limit());
    }

    /// Name of the encoding, as `OBJECT ENCODING` gives it.
    pub fn encoding(&self) -> &'static str {
        match &self.0 {
            Repr::Packed(_) => "listpack",
            Repr::Quick(_) => "quicklist",
        }
    }

    /// The list's heap block, if it has only one.
    pub(crate) fn single_heap_block(&self) -> Option<&[u8]> {
        match &self.0 {
            Repr::Packed(packed) => Some(packed.heap_block()),
            Repr::Quick(_) => None,
        }
    }

    /// Heap bytes owned.
    pub fn memory_usage(&self) -> usize {
        match &self.0 {
            Repr::Packed(packed) => packed.memory_usage(),
            Repr::Quick(quick) => quick.memory_usage(),
        }
    }

    /// Changes to a queue of chunks if one more element of `added_bytes` would exceed the limit of one chunk.
    #[inline]
    fn convert_to_quicklist_if_full(&mut self, added_bytes: usize, limit: ChunkLimit) {
        if let Repr::Packed(packed) = &mut self.0
            && !limit.admits(packed.used_bytes().saturating_add(added_bytes), packed.len() + 1)
        {
            packed.shrink_to_fit();
            self.0 = Repr::Quick(Box::new(QuickList::from_packed(std::mem::take(packed))));
        }
    }

    /// Changes to one packed sequence if the list is a single chunk within the limit.
    #[inline]
    fn convert_to_packed_if_small(&mut self, limit: ChunkLimit) {
        if let Repr::Quick(quick) = &mut self.0
            && let Some(packed) = quick.take_only_chunk(limit)
        {
            self.0 = Repr::Packed(packed);
        }
    }
}

impl Flatten for List {
    const EMPTY_ENCODING: FlatEncoding = FlatEncoding::List;

    #[inline]
    fn unflatten(_: FlatEncoding, buf: Buffer, append: impl FnOnce(&mut Vec<u8>) -> usize) -> Self {
        Self(Repr::Packed(Packed::unflatten(buf, append)))
    }

    #[inline]
    fn flatten(&mut self) -> Option<FlatForm> {
        match &mut self.0 {
            Repr::Packed(packed) => packed.flatten(FlatEncoding::List),
            Repr::Quick(_) => None,
        }
    }
}

/// Removes up to `most` elements equal to `value` from one end of a packed sequence.
fn remove_equal_elements(packed: &mut Packed, value: &[u8], most: usize, from_tail: bool) -> usize {
    let kept = if from_tail && most < packed.len() {
        packed.iter().filter(|element| *element == value).count().saturating_sub(most)
    } else {
        0
    };
    packed.remove_matches(value, kept, most)
}

/// Lists are equal if their elements are, whatever their encoding.
impl PartialEq for List {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.iter().eq(other.iter())
    }
}

impl Eq for List {}

/// The chunks that an iterator can move on to. `One`: none, because the list is a single listpack.
#[derive(Clone, Copy, Debug)]
enum Chunks<'a> {
    One,
    Many(&'a VecDeque<Packed>),
}

impl<'a> Chunks<'a> {
    #[inline]
    fn get(self, index: usize) -> Option<&'a Packed> {
        match self {
            Chunks::One => None,
            Chunks::Many(chunks) => chunks.get(index),
        }
    }
}

/// Iterates over a list's elements towards the tail.
#[derive(Clone, Debug)]
pub struct ListIter<'a> {
    chunks: Chunks<'a>,
    next_chunk: usize,
    current: packed::Iter<'a>,
}

impl<'a> ListIter<'a> {
    fn packed(packed: &'a Packed, index: usize) -> Self {
        Self { chunks: Chunks::One, next_chunk: 0, current: packed.iter_from(index) }
    }

    /// Iterates over the rest of `current`, and then over the chunks from index `next_chunk` on.
    fn chunked(chunks: &'a VecDeque<Packed>, next_chunk: usize, current: packed::Iter<'a>) -> Self {
        Self { chunks: Chunks::Many(chunks), next_chunk, current }
    }
}

impl<'a> Iterator for ListIter<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        loop {
            if let Some(element) = self.current.next() {
                return Some(element);
            }
            self.current = self.chunks.get(self.next_chunk)?.iter();
            self.next_chunk += 1;
        }
    }
}

/// Iterates over a list's elements towards the head.
#[derive(Clone, Debug)]
pub struct ListIterBack<'a> {
    chunks: Chunks<'a>,
    /// Chunks in front of the current one.
    chunks_left: usize,
    current: packed::Iter<'a>,
}

impl<'a> ListIterBack<'a> {
    fn packed(packed: &'a Packed, index: usize) -> Self {
        let current = packed.iter_until(index.saturating_add(1));
        Self { chunks: Chunks::One, chunks_left: 0, current }
    }

    fn chunked(chunks: &'a VecDeque<Packed>, chunks_left: usize, current: packed::Iter<'a>) -> Self {
        Self { chunks: Chunks::Many(chunks), chunks_left, current }
    }
}

impl<'a> Iterator for ListIterBack<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        loop {
            if let Some(element) = self.current.next_back() {
                return Some(element);
            }
            self.chunks_left = self.chunks_left.checked_sub(1)?;
            self.current = self.chunks.get(self.chunks_left)?.iter();
        }
    }
}
