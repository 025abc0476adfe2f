//! The flat form of a small collection: bytes that an entry stores as it stores a string.
//!
//! ```text
//! | elements, as their type packs them | padding | count: u16 | length of the padding: u8 |
//! ```
//! A command works on a copy of the elements in its thread's *spare* buffer, so it allocates nothing. A collection that
//! shrinks is padded, so that pushes and pops in turn need no new block.
//!
//! The form never leaves the node's memory, so it has no version.

use std::{
    cell::Cell,
    ops::{Deref, DerefMut, Range},
};

use crate::size_class::round_up;

/// The bytes after the padding: the element count and the padding's length.
pub(crate) const TRAILER_LEN: usize = 3;
/// The longest flat form of an empty collection: an integer set's width byte, the maximum padding, and the trailer.
pub(crate) const EMPTY_FORM_LEN_MAX: usize = 1 + u8::MAX as usize + TRAILER_LEN;
/// A collection whose elements take more bytes than this gets an allocation of its own. Each command copies a flat
/// collection, which would be slow for a large one.
const FLAT_COLLECTION_BYTES_MAX: usize = 256;
/// A hash with more bytes than this is not stored flat, inside its entry. The limit is high enough for a web session
/// that is stored as a hash with a value of 1 KB.
pub(crate) const FLAT_HASH_BYTES_MAX: usize = 1280;
/// The thread's reusable spare buffer is recognised by this capacity. It is not a size class, so other buffers seldom
/// have it.
const SPARE_BUFFER_CAPACITY: usize = 2039;
/// Buffers below this size are not worth shrinking.
const SHRINKABLE_CAPACITY_MIN: usize = 512;

thread_local! {
    static SPARE: Cell<Vec<u8>> = Cell::new(Vec::with_capacity(SPARE_BUFFER_CAPACITY));
}

/// The type and the encoding of a flat collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlatEncoding {
    /// A packed list.
    List,
    /// A set of integers.
    IntSet,
    /// A packed set.
    Set,
    /// A compact sorted set.
    ZSet,
    /// A packed hash.
    Hash,
    /// A packed hash beyond the `listpack` limits. It reports `hashtable`, and has a table's order and scan cursors.
    HashAsTable,
}

/// A collection type whose small values can be serialised into their entry (the *flat* form).
pub trait Flatten {
    /// The encoding of a new, empty collection.
    const EMPTY_ENCODING: FlatEncoding;

    /// Builds a collection of `count` elements in the empty `buf`. `append` appends the elements, and returns `count`.
    fn unflatten(shape: FlatEncoding, buf: Buffer, append: impl FnOnce(&mut Vec<u8>) -> usize) -> Self;

    /// Moves a small collection's elements out, to be stored inside its entry. After `Some`, `self` may only be
    /// dropped.
    fn flatten(&mut self) -> Option<FlatForm>;
}

/// The elements of a collection on their way into an entry.
pub struct FlatForm {
    pub(crate) shape: FlatEncoding,
    count: u16,
    buf: Buffer,
    start: usize,
}

impl FlatForm {
    /// Takes `buf`, whose elements begin at `start`. Returns `None` if they are too long to be stored inside an entry.
    /// In that case, if `buf` is the thread's reusable buffer, its bytes move to an allocation of their own.
    #[inline]
    pub(super) fn take_if_small(shape: FlatEncoding, count: usize, buf: &mut Buffer, start: usize) -> Option<Self> {
        let len_max = if matches!(shape, FlatEncoding::Hash | FlatEncoding::HashAsTable) {
            FLAT_HASH_BYTES_MAX
        } else {
            FLAT_COLLECTION_BYTES_MAX
        };
        if buf.len() - start <= len_max {
            return Some(Self { shape, count: count as u16, buf: std::mem::take(buf), start });
        }
        if buf.is_thread_spare() {
            buf.shrink_to_size_class();
        }
        None
    }

    /// Appends the trailer, and returns the bytes to store. If they are shorter than `old_len` by at most 255 bytes,
    /// they are padded to that length, so that the entry needs no new allocation.
    #[inline]
    pub(crate) fn finish(&mut self, old_len: usize) -> &[u8] {
        let end = self.buf.len();
        let padding = u8::try_from(old_len.saturating_sub(end - self.start + TRAILER_LEN)).unwrap_or(0);
        if padding > 0 {
            self.buf.resize(end + usize::from(padding), 0);
        }
        self.buf.extend_from_slice(&encode_trailer(self.count, padding));
        &self.buf[self.start..]
    }
}

#[inline]
pub(crate) fn encode_trailer(count: u16, padding: u8) -> [u8; TRAILER_LEN] {
    let [low, high] = count.to_le_bytes();
    [low, high, padding]
}

/// Returns the element count of a serialised collection, and the offset at which its elements end.
#[inline]
pub(crate) fn read_trailer(form: &[u8]) -> (usize, usize) {
    let &[low, high, padding] = form.last_chunk::<TRAILER_LEN>().expect("a form ends with its trailer");
    (u16::from_le_bytes([low, high]).into(), form.len() - TRAILER_LEN - usize::from(padding))
}

/// The bytes of a packed collection. If this is the thread's reusable spare buffer, dropping it returns it to the
/// thread.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Buffer(pub(super) Vec<u8>);

impl Buffer {
    /// An empty buffer for `len` bytes and a header: the thread's reusable one, if that is free and large enough.
    #[inline]
    pub(crate) fn take_spare_or_allocate(len: usize) -> Self {
        const HEADER_LEN_MAX: usize = 8;
        let len = len + HEADER_LEN_MAX;
        let spare = if len <= SPARE_BUFFER_CAPACITY { SPARE.take() } else { Vec::new() };
        Self(if spare.capacity() > 0 { spare } else { Vec::with_capacity(round_up(len)) })
    }

    /// Allocates a new reusable buffer for the thread, if a collection has grown the old one and kept it.
    pub(crate) fn replenish_thread_spare() {
        let mut spare = SPARE.take();
        spare.reserve_exact(SPARE_BUFFER_CAPACITY);
        SPARE.set(spare);
    }

    #[inline]
    pub(super) fn is_thread_spare(&self) -> bool {
        self.capacity() == SPARE_BUFFER_CAPACITY
    }

    /// Heap bytes owned. For the thread's reusable buffer, which is only borrowed, just the used bytes count.
    pub(super) fn memory_usage(&self) -> usize {
        if self.is_thread_spare() { self.len() } else { self.capacity() }
    }

    /// Whether the buffer is worth shrinking: it is large, not the thread's spare, and less than a quarter is `used`.
    #[inline]
    pub(super) fn is_sparse(&self, used: usize) -> bool {
        !self.is_thread_spare() && self.capacity() > SHRINKABLE_CAPACITY_MIN && used < self.capacity() / 4
    }

    /// Gives a part of the bytes a new length, and returns it for the caller to fill.
    #[inline]
    pub(super) fn resize_range(&mut self, part: Range<usize>, len: usize) -> &mut [u8] {
        let old_end = self.len();
        let end = self.len() - part.len() + len;

        if end > old_end {
            if end > self.capacity() {
                self.reserve_exact(round_up(end) - old_end);
            }
            self.resize(end, 0);
        }
        if end != old_end && part.end < old_end {
            self.copy_within(part.end..old_end, part.start + len);
        }
        if end < old_end {
            self.truncate(end);
            if self.is_sparse(end) {
                self.shrink_to_size_class();
            }
        }

        &mut self.0[part.start..part.start + len]
    }

    /// Moves the bytes to a block of their size class.
    fn shrink_to_size_class(&mut self) {
        let mut bytes = Vec::with_capacity(round_up(self.len()));
        bytes.extend_from_slice(&self.0);
        *self = Self(bytes);
    }
}

impl Drop for Buffer {
    #[inline]
    fn drop(&mut self) {
        if self.is_thread_spare() {
            self.clear();
            // Hand the buffer back for reuse. This fails only if the thread is ending, and then the buffer is freed.
            let _ = SPARE.try_with(|spare| spare.set(std::mem::take(&mut self.0)));
        }
    }
}

impl Deref for Buffer {
    type Target = Vec<u8>;
    #[inline]
    fn deref(&self) -> &Vec<u8> {
        &self.0
    }
}

impl DerefMut for Buffer {
    #[inline]
    fn deref_mut(&mut self) -> &mut Vec<u8> {
        &mut self.0
    }
}

/// As `==`, but compares the last bytes first. Names of equal length mostly differ there, which saves a `memcmp` call.
#[inline]
pub(super) fn fast_bytes_eq(a: &[u8], b: &[u8]) -> bool {
    a.len() == b.len() && a.last() == b.last() && a == b
}
