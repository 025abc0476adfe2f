//! The compact encoding of small collections.
//!
//! One allocation holds a header and the elements. Each element is stored as its length, its bytes and its length
//! again, so that the sequence can be read from both ends:
//!
//! ```text
//! | start: u32 | count: u32 | gap … | len bytes len | len bytes len | … |
//! 0            4            8       start                              buf.len()
//! ```
//!
//! The gap makes a push at the front as cheap as one at the back. Start and count live in the buffer so that the
//! whole type is as small as a `Vec`.

mod codec;
#[cfg(test)]
mod tests;

use self::codec::{entry_size, write_entry};
use super::flat::{Buffer, FlatEncoding, FlatForm, fast_bytes_eq};

/// Bytes of the header inside the buffer.
pub(crate) const HEADER_LEN: usize = 8;

/// The size limit of a packed collection (1 GiB), far below the overflow of its offsets.
pub(super) const PACKED_BYTES_MAX: usize = 1 << 30;

/// A sequence of byte strings in one allocation. An unused one has no allocation.
#[derive(Clone, Default)]
pub(crate) struct Packed {
    buf: Buffer,
}

impl Packed {
    /// An empty sequence, without an allocation.
    pub(crate) const fn new() -> Self {
        Self { buf: Buffer(Vec::new()) }
    }

    /// An empty sequence with room for `bytes` (header included) that grows at its back.
    pub(crate) fn with_back_capacity(bytes: usize) -> Self {
        let mut buf = Vec::with_capacity(bytes.max(HEADER_LEN));
        buf.resize(HEADER_LEN, 0);
        let mut packed = Self { buf: Buffer(buf) };
        packed.set_start_offset(HEADER_LEN);
        packed
    }

    /// An empty sequence with room for `bytes` (header included) that grows at its front.
    pub(crate) fn with_front_capacity(bytes: usize) -> Self {
        let buf = vec![0; bytes.clamp(HEADER_LEN, PACKED_BYTES_MAX)];
        let start = buf.len();
        let mut packed = Self { buf: Buffer(buf) };
        packed.set_start_offset(start);
        packed
    }

    #[inline]
    pub(super) fn unflatten(mut buf: Buffer, append: impl FnOnce(&mut Vec<u8>) -> usize) -> Self {
        buf.extend_from_slice(&(HEADER_LEN as u64).to_le_bytes());
        let count = append(&mut buf.0);
        let mut packed = Self { buf };
        packed.set_header_field(4, count);
        packed
    }

    #[inline]
    pub(super) fn flatten(&mut self, shape: FlatEncoding) -> Option<FlatForm> {
        let count = self.len();
        let start = self.start_offset();
        FlatForm::take_if_small(shape, count, &mut self.buf, start)
    }

    /// Number of elements.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.header_field(4) as usize
    }

    /// Whether there are no elements.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Bytes in use: the header and the elements, without gaps.
    #[inline]
    pub(crate) fn used_bytes(&self) -> usize {
        HEADER_LEN + self.encoded_elements().len()
    }

    pub(crate) fn heap_block(&self) -> &[u8] {
        &self.buf
    }

    /// Heap bytes owned.
    pub(crate) fn memory_usage(&self) -> usize {
        self.buf.memory_usage()
    }

    /// Bytes that one more element of `len` bytes would use.
    #[inline]
    pub(crate) fn entry_bytes(len: usize) -> usize {
        entry_size(len)
    }

    /// Whether the sequence stays below its size limit of 1 GiB with `added_bytes` more.
    pub(crate) fn is_safe_to_add(&self, added_bytes: usize) -> bool {
        self.used_bytes().saturating_add(added_bytes) < PACKED_BYTES_MAX
    }

    /// Appends an element.
    pub(crate) fn push_back(&mut self, value: &[u8]) {
        let size = entry_size(value.len());
        self.reserve_back(size);
        let at = self.buf.len();
        codec::append_entry(&mut self.buf, value);
        debug_assert_eq!(self.buf.len(), at + size);
        self.add_count(1);
    }

    /// Prepends an element.
    pub(crate) fn push_front(&mut self, value: &[u8]) {
        let size = entry_size(value.len());
        if self.start_offset() - self.buf.len().min(HEADER_LEN) < size {
            self.reserve_front(size);
        }
        let start = self.start_offset() - size;
        write_entry(&mut self.buf[start..start + size], value);
        self.set_start_offset(start);
        self.add_count(1);
    }

    /// The first element.
    pub(crate) fn front(&self) -> Option<&[u8]> {
        self.iter().next()
    }

    /// The last element.
    pub(crate) fn back(&self) -> Option<&[u8]> {
        self.iter().next_back()
    }

    /// The element at `index`, searched from the nearer end.
    pub(crate) fn get(&self, index: usize) -> Option<&[u8]> {
        self.iter_from(index).next()
    }

    /// All elements in order.
    #[inline]
    pub(crate) fn iter(&self) -> Iter<'_> {
        Iter::new(self.encoded_elements())
    }

    /// The elements from `index` on.
    pub(crate) fn iter_from(&self, index: usize) -> Iter<'_> {
        Iter::new(&self.encoded_elements()[self.byte_offset_of(index)..])
    }

    /// The elements before `index`, for reading backwards from there.
    pub(crate) fn iter_until(&self, index: usize) -> Iter<'_> {
        Iter::new(&self.encoded_elements()[..self.byte_offset_of(index)])
    }

    /// The elements after the last one for which `is_before` returns true. Searches from the end.
    pub(crate) fn iter_after_last_match(&self, is_before: impl Fn(&[u8]) -> bool) -> Iter<'_> {
        let data = self.encoded_elements();
        let mut rest = data;
        while let Some((bytes, before)) = codec::split_last(rest)
            && !is_before(bytes)
        {
            rest = before;
        }
        Iter::new(&data[rest.len()..])
    }

    /// All elements with their positions, which stay valid until the next change.
    pub(crate) fn entries(&self) -> Entries<'_> {
        Entries::new(self.encoded_elements())
    }

    /// Position of the first element equal to `value`.
    pub(crate) fn find(&self, value: &[u8]) -> Option<Position> {
        let data = self.encoded_elements();
        let mut rest = data;
        while let Some((bytes, after)) = codec::split_first(rest) {
            if fast_bytes_eq(bytes, value) {
                return Some(Position(data.len() - rest.len()));
            }
            rest = after;
        }
        None
    }

    /// The element at a position, and the position behind it.
    pub(crate) fn entry_at(&self, at: Position) -> Option<(&[u8], Position)> {
        let rest = self.encoded_elements().get(at.0..)?;
        let (bytes, after) = codec::split_first(rest)?;
        Some((bytes, Position(at.0 + rest.len() - after.len())))
    }

    /// Position of the element at `index`; the end for an index beyond it.
    pub(crate) fn position(&self, index: usize) -> Position {
        Position(self.byte_offset_of(index))
    }

    /// Offset in the data of the element at `index`. Walks from the nearer end.
    fn byte_offset_of(&self, index: usize) -> usize {
        let count = self.len();
        let data = self.encoded_elements();
        if index >= count {
            return data.len();
        }

        let mut rest = data;
        if index <= count / 2 {
            for _ in 0..index {
                rest = codec::split_first(rest).map_or(&[][..], |(_, after)| after);
            }
            data.len() - rest.len()
        } else {
            for _ in index..count {
                rest = codec::split_last(rest).map_or(&[][..], |(_, before)| before);
            }
            rest.len()
        }
    }

    #[inline]
    fn encoded_elements(&self) -> &[u8] {
        self.buf.get(self.start_offset()..).unwrap_or_default()
    }

    #[inline]
    fn start_offset(&self) -> usize {
        self.header_field(0) as usize
    }

    #[inline]
    fn header_field(&self, at: usize) -> u32 {
        match self.buf.get(at..at + 4) {
            Some(&[a, b, c, d]) => u32::from_le_bytes([a, b, c, d]),
            _ => 0,
        }
    }

    #[inline]
    fn set_header_field(&mut self, at: usize, number: usize) {
        let number = u32::try_from(number).unwrap_or(u32::MAX);
        if let Some(field) = self.buf.get_mut(at..at + 4) {
            field.copy_from_slice(&number.to_le_bytes());
        }
    }

    #[inline]
    fn set_start_offset(&mut self, start: usize) {
        self.set_header_field(0, start);
    }

    #[inline]
    fn add_count(&mut self, added: usize) {
        self.set_header_field(4, self.len() + added);
    }
}

/// Where an element starts, until the next change of its sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position(usize);

impl PartialEq for Packed {
    fn eq(&self, other: &Self) -> bool {
        self.encoded_elements() == other.encoded_elements()
    }
}

impl Eq for Packed {}

impl std::fmt::Debug for Packed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.iter().map(|bytes| bytes.escape_ascii().to_string())).finish()
    }
}

/// The allocator's size class for `bytes`. The allocator would round up to it anyway, so using all of it is free.
///
/// There are four classes per doubling, so that repeated growth stays amortised.
pub(crate) fn size_class(bytes: usize) -> usize {
    if bytes <= 128 {
        return bytes.next_multiple_of(16);
    }
    let step = 1_usize << ((bytes - 1).ilog2() - 2);
    bytes.checked_next_multiple_of(step).unwrap_or(bytes)
}

/// The elements of a packed sequence, from either end.
#[derive(Clone, Debug, Default)]
pub(crate) struct Iter<'a> {
    rest: &'a [u8],
}

impl<'a> Iter<'a> {
    #[inline]
    fn new(data: &'a [u8]) -> Self {
        Self { rest: data }
    }
}

impl<'a> Iterator for Iter<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        let (bytes, after) = codec::split_first(self.rest)?;
        self.rest = after;
        Some(bytes)
    }
}

impl<'a> DoubleEndedIterator for Iter<'a> {
    #[inline]
    fn next_back(&mut self) -> Option<&'a [u8]> {
        let (bytes, before) = codec::split_last(self.rest)?;
        self.rest = before;
        Some(bytes)
    }
}

/// The elements of a packed sequence with their positions.
#[derive(Clone, Debug)]
pub(crate) struct Entries<'a> {
    rest: &'a [u8],
    total: usize,
}

impl<'a> Entries<'a> {
    fn new(data: &'a [u8]) -> Self {
        Self { rest: data, total: data.len() }
    }
}

impl<'a> Iterator for Entries<'a> {
    type Item = (Position, &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        let at = Position(self.total - self.rest.len());
        let (bytes, after) = codec::split_first(self.rest)?;
        self.rest = after;
        Some((at, bytes))
    }
}

impl Packed {
    /// Inserts an element before the one at `at`.
    pub(crate) fn insert_at(&mut self, at: Position, value: &[u8]) {
        let size = entry_size(value.len());
        self.resize_byte_range(at, 0, size);
        let offset = self.start_offset() + at.0;
        write_entry(&mut self.buf[offset..offset + size], value);
        self.add_count(1);
    }

    /// Replaces the element at `at`, if there is one.
    pub(crate) fn replace_at(&mut self, at: Position, value: &[u8]) {
        let Some((old, _)) = self.entry_at(at) else {
            return;
        };
        let old_size = entry_size(old.len());
        let size = entry_size(value.len());
        self.resize_byte_range(at, old_size, size);
        let offset = self.start_offset() + at.0;
        write_entry(&mut self.buf[offset..offset + size], value);
    }

    /// Removes up to `count` elements from the one at `at` on.
    pub(crate) fn remove_at(&mut self, at: Position, count: usize) {
        let rest = self.encoded_elements().get(at.0..).unwrap_or_default();
        let mut after = rest;
        let mut removed = 0;
        while removed < count
            && let Some((_, next)) = codec::split_first(after)
        {
            after = next;
            removed += 1;
        }

        let removed_bytes = rest.len() - after.len();
        let left = self.len() - removed;
        if at.0 == 0 {
            self.set_start_offset(self.start_offset() + removed_bytes);
        } else {
            self.resize_byte_range(at, removed_bytes, 0);
        }

        self.set_header_field(4, left);
        self.shrink_if_sparse();
    }

    /// Removes the first `count` elements.
    pub(crate) fn drop_front(&mut self, count: usize) {
        self.remove_at(Position(0), count);
    }

    /// Removes the last `count` elements.
    pub(crate) fn drop_back(&mut self, count: usize) {
        let left = self.len().saturating_sub(count);
        let at = self.byte_offset_of(left);
        self.buf.0.truncate(self.start_offset() + at);
        self.set_header_field(4, left);
        self.shrink_if_sparse();
    }

    /// Moves the elements from `index` on into a sequence of their own.
    pub(crate) fn split_off(&mut self, index: usize) -> Self {
        let count = self.len().saturating_sub(index);
        let at = self.byte_offset_of(index);
        let tail = Self::from_encoded_elements(&self.encoded_elements()[at..], count);
        self.drop_back(count);
        tail
    }

    /// Appends all elements of `other`.
    pub(crate) fn append(&mut self, other: &Self) {
        self.reserve_back(other.encoded_elements().len());
        self.buf.extend_from_slice(other.encoded_elements());
        self.add_count(other.len());
    }

    /// Removes elements equal to `value`: skips the first `skip` matches, then removes at most `limit`. Returns how
    /// many.
    pub(crate) fn remove_matches(&mut self, value: &[u8], skip: usize, limit: usize) -> usize {
        let start = self.start_offset();
        let mut read = start;
        let mut write = start;
        let mut seen = 0;
        let mut removed = 0;

        while let Some((bytes, after)) = codec::split_first(&self.buf[read..]) {
            let next = self.buf.len() - after.len();
            let matches = bytes == value;
            seen += usize::from(matches);
            if matches && seen > skip && removed < limit {
                removed += 1;
            } else {
                if read != write {
                    self.buf.copy_within(read..next, write);
                }
                write += next - read;
            }
            read = next;
        }

        self.buf.truncate(write);
        self.set_header_field(4, self.len() - removed);
        if removed > 0 {
            self.shrink_if_sparse();
        }
        removed
    }

    /// A sequence from elements that are encoded already.
    fn from_encoded_elements(data: &[u8], count: usize) -> Self {
        let mut packed = Self::with_back_capacity(HEADER_LEN + data.len());
        packed.buf.extend_from_slice(data);
        packed.set_header_field(4, count);
        packed
    }

    /// Resizes the `old` bytes at a position to `new` bytes, and moves what follows.
    fn resize_byte_range(&mut self, at: Position, old: usize, new: usize) {
        if new > old {
            self.reserve_back(new - old);
        }
        let hole = self.start_offset() + at.0;
        let end = self.buf.len();
        if new > old {
            self.buf.resize(end + new - old, 0);
        }
        self.buf.copy_within(hole + old..end, hole + new);
        self.buf.truncate(end + new - old);
    }

    /// Makes room for `added` bytes at the end. If the gap at the front could hold the data plus `added`, it moves the
    /// data there instead of growing the buffer. Without that, a queue that is filled at the back and drained at the
    /// front would grow without limit.
    #[inline]
    fn reserve_back(&mut self, added: usize) {
        if self.buf.capacity() - self.buf.len() < added || self.buf.is_empty() {
            self.grow_back(added);
        }
    }

    #[cold]
    fn grow_back(&mut self, added: usize) {
        if self.buf.is_empty() {
            *self = Self::with_back_capacity(size_class(HEADER_LEN + added));
            return;
        }

        let start = self.start_offset();
        let used = self.used_bytes();
        if start - HEADER_LEN >= used + added {
            self.buf.copy_within(start.., HEADER_LEN);
            self.buf.truncate(used);
            self.set_start_offset(HEADER_LEN);
            return;
        }

        let wanted = size_class(self.buf.len() + added);
        self.buf.0.reserve_exact(wanted - self.buf.len());
    }

    /// Makes room at the front for at least `added` bytes. A reallocation reserves as much as the elements take, up to
    /// `MAX_FRONT_ROOM`, so that pushes at the front are amortised.
    #[cold]
    fn reserve_front(&mut self, added: usize) {
        if self.buf.is_thread_spare() && self.buf.len() + added <= self.buf.capacity() {
            self.buf.resize_range(HEADER_LEN..HEADER_LEN, added);
            return self.set_start_offset(self.start_offset() + added);
        }

        let count = self.len();
        let data = self.encoded_elements();
        let room = added.max(data.len().min(MAX_FRONT_ROOM));
        let total = size_class(HEADER_LEN + room + data.len());
        let start = total - data.len();

        let mut buf = Vec::with_capacity(total);
        buf.resize(start, 0);
        buf.extend_from_slice(data);
        self.buf = Buffer(buf);
        self.set_start_offset(start);
        self.set_header_field(4, count);
    }

    /// Releases memory if less than a quarter of a large buffer is in use.
    fn shrink_if_sparse(&mut self) {
        if self.buf.is_sparse(self.used_bytes()) {
            *self = Self::from_encoded_elements(self.encoded_elements(), self.len());
        }
    }

    /// Releases unused room, for a sequence that is not expected to grow soon.
    pub(crate) fn shrink_to_fit(&mut self) {
        if size_class(self.used_bytes()) < self.buf.capacity() {
            *self = Self::from_encoded_elements(self.encoded_elements(), self.len());
        }
    }
}

/// The most extra space that is reserved at the front for later pushes (64 KiB).
const MAX_FRONT_ROOM: usize = 64 * 1024;
