//! Strings in the store: short ones are inside their entries, long ones in separate blocks.
//!
//! The allocator's size classes are up to a quarter apart. A long string is therefore divided into *pieces*: the first
//! one fills its block, and the last one contains the rest. So little memory is unused.

use std::{borrow::Cow, ops::Range, sync::Arc};

use smallvec::SmallVec;

use super::{
    compressed::Compressed,
    size_class::{round_down, round_up},
};

/// A long string. Replies that are being sent share it.
pub type SharedString = Arc<LongString>;

/// A long string is split into pieces if a single allocation would leave more than 1/32 of the string's length unused.
const TOLERATED_WASTE_DIVISOR: usize = 32;

/// The rest of a long string is not divided into further pieces if it is shorter than this.
const SPLITTABLE_TAIL_LEN_MIN: usize = 4096;

/// The bytes of a long string, in pieces.
#[derive(Clone, Debug, Default)]
pub struct LongString {
    pub(super) pieces: SmallVec<[Vec<u8>; 2]>,
}

impl LongString {
    /// Creates a string from a copy of `bytes`.
    #[must_use]
    pub fn copy_from_slice(bytes: &[u8]) -> Self {
        let (mut pieces, mut rest) = (SmallVec::new(), bytes);
        while !rest.is_empty() {
            let (piece, behind) = rest.split_at(next_piece_len(rest.len()));
            pieces.push(piece.to_vec());
            rest = behind;
        }
        Self { pieces }
    }

    /// Uses the given buffer if little of its allocation is unused, and copies the bytes otherwise.
    #[must_use]
    pub fn from_vec(bytes: Vec<u8>) -> Self {
        if round_up(bytes.capacity()) - bytes.len() > bytes.len() / TOLERATED_WASTE_DIVISOR {
            return Self::copy_from_slice(&bytes);
        }
        Self::from_single_piece(bytes)
    }

    /// Uses the given buffer as a single piece, for changes in place.
    #[must_use]
    pub(crate) fn from_single_piece(bytes: Vec<u8>) -> Self {
        Self { pieces: SmallVec::from_iter([bytes]) }
    }

    /// The length in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.pieces.iter().map(Vec::len).sum()
    }

    /// Whether the string is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The pieces in order.
    pub fn pieces(&self) -> impl Iterator<Item = &[u8]> + Clone {
        self.pieces.iter().map(Vec::as_slice)
    }

    /// Joins the pieces into one, and returns it for mutation.
    pub(crate) fn make_contiguous(&mut self) -> &mut Vec<u8> {
        if self.pieces.len() != 1 {
            *self = Self::from_single_piece(self.pieces.concat());
        }
        &mut self.pieces[0]
    }

    /// Overwrites the string with one of the same length.
    pub(super) fn overwrite(&mut self, bytes: &[u8]) {
        let mut from = 0;
        for piece in &mut self.pieces {
            let to = from + piece.len();
            piece.copy_from_slice(&bytes[from..to]);
            from = to;
        }
    }

    /// Reallocates the last piece if `must_move` returns true for it. The other pieces fill whole pages, so they do not
    /// fragment memory.
    pub(super) fn relocate_last_piece_if(&mut self, must_move: impl FnOnce(*const u8, usize) -> bool) {
        if let Some(piece) =
            self.pieces.last_mut().filter(|piece| !piece.is_empty() && must_move(piece.as_ptr(), piece.len()))
        {
            *piece = piece.clone();
        }
    }

    /// Heap bytes owned.
    #[must_use]
    pub fn memory_usage(&self) -> usize {
        let list = if self.pieces.spilled() { self.pieces.capacity() * size_of::<Vec<u8>>() } else { 0 };
        self.pieces.iter().map(|piece| round_up(piece.capacity())).sum::<usize>() + round_up(list)
    }
}

/// The length of a string's next piece, if `len` bytes remain. That is `len` if the rest is short or nearly fills a
/// size class, and otherwise the largest size class below `len`.
pub(super) fn next_piece_len(len: usize) -> usize {
    if len < SPLITTABLE_TAIL_LEN_MIN || round_up(len) - len <= len / TOLERATED_WASTE_DIVISOR {
        len
    } else {
        round_down(len)
    }
}

/// A borrowed string.
#[derive(Clone, Copy, Debug)]
pub enum StringRef<'a> {
    /// One piece.
    Whole(&'a [u8]),
    /// Two pieces.
    Split(&'a [u8], &'a [u8]),
    /// A long string. Cloning the reference is cheap.
    Long(&'a SharedString),
    /// A compressed string. Each access to its bytes unpacks all of them.
    Compressed(Compressed<'a>),
}

impl Default for StringRef<'_> {
    fn default() -> Self {
        Self::Whole(&[])
    }
}

impl<'a> StringRef<'a> {
    /// The length in bytes.
    #[inline]
    #[must_use]
    pub fn len(self) -> usize {
        match self {
            Self::Whole(bytes) => bytes.len(),
            Self::Split(begin, rest) => begin.len() + rest.len(),
            Self::Long(string) => string.len(),
            Self::Compressed(compressed) => compressed.len(),
        }
    }

    /// Whether the string is empty.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// All bytes in one contiguous slice. They are copied if there are several pieces.
    #[inline]
    #[must_use]
    pub fn joined(self) -> Cow<'a, [u8]> {
        match self {
            Self::Whole(bytes) => Cow::Borrowed(bytes),
            Self::Long(string) => self.substring(0..string.len()),
            Self::Split(..) | Self::Compressed(_) => {
                let mut bytes = Vec::with_capacity(self.len());
                self.append_to(&mut bytes);
                Cow::Owned(bytes)
            }
        }
    }

    /// Appends all bytes.
    pub fn append_to(self, out: &mut Vec<u8>) {
        match self {
            Self::Compressed(compressed) => compressed.append_to(out),
            _ => self.pieces().for_each(|piece| out.extend_from_slice(piece)),
        }
    }

    /// Whether the string has these bytes.
    #[must_use]
    pub(crate) fn equals(self, bytes: &[u8]) -> bool {
        match self {
            _ if self.len() != bytes.len() => false,
            Self::Compressed(_) => *self.joined() == *bytes,
            _ => self.pieces().try_fold(bytes, |rest, piece| rest.strip_prefix(piece)).is_some(),
        }
    }

    /// A part of the bytes in one contiguous slice. It is copied if it spans several pieces. `range` must be within the
    /// string.
    #[must_use]
    pub fn substring(self, range: Range<usize>) -> Cow<'a, [u8]> {
        if let Self::Compressed(_) = self {
            return Cow::Owned(self.joined()[range].to_vec());
        }
        let mut part = Cow::Borrowed(&[][..]);
        let mut from = 0;
        for piece in self.pieces() {
            let to = from + piece.len();
            let (start, end) = (range.start.clamp(from, to) - from, range.end.clamp(from, to) - from);
            if start < end {
                match part.is_empty() {
                    true => part = Cow::Borrowed(&piece[start..end]),
                    false => part.to_mut().extend_from_slice(&piece[start..end]),
                }
            }
            from = to;
        }
        part
    }

    /// The byte at an offset. `None` beyond the end.
    #[must_use]
    pub fn byte_at(self, offset: usize) -> Option<u8> {
        (offset < self.len()).then(|| self.substring(offset..offset + 1)[0])
    }

    /// The pieces in order. A compressed string has none.
    fn pieces(self) -> impl Iterator<Item = &'a [u8]> {
        let (short, long) = match self {
            Self::Whole(bytes) => ([bytes, &[]], None),
            Self::Split(begin, rest) => ([begin, rest], None),
            Self::Long(string) => ([&[][..]; 2], Some(string.pieces())),
            Self::Compressed(_) => ([&[][..]; 2], None),
        };
        short.into_iter().chain(long.into_iter().flatten())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn patterned_bytes(len: usize) -> Vec<u8> {
        (0..=255).cycle().take(len).collect()
    }

    #[test]
    fn long_strings_waste_little_of_their_blocks() {
        for len in (16_385..3_000_000).step_by(40_001).chain(16_385..16_500).chain([50_000, 102_400, 1 << 20, 10 << 20])
        {
            let string = LongString::copy_from_slice(&patterned_bytes(len));
            assert_eq!(string.len(), len);
            let share = string.memory_usage() as f64 / len as f64;
            assert!(share < 1.045, "{len} bytes take {share:.3} times as many");
        }
    }

    #[test]
    fn parts_of_a_divided_string_equal_those_of_the_whole() {
        let whole = patterned_bytes(50_000);
        let long = Arc::new(LongString::copy_from_slice(&whole));
        assert_eq!(long.pieces().count(), 2);
        let string = StringRef::Long(&long);
        assert_eq!(string.joined(), whole);
        for range in [0..0, 0..1, 49_151..49_153, 100..49_152, 49_152..50_000, 49_999..50_000, 0..50_000] {
            assert_eq!(*string.substring(range.clone()), whole[range]);
        }
    }

    #[test]
    fn divided_string_is_joined_before_a_change() {
        let whole = patterned_bytes(50_000);
        let mut string = LongString::copy_from_slice(&whole);
        string.make_contiguous().push(1);
        assert_eq!((string.len(), string.pieces().count()), (50_001, 1));
        assert_eq!(string.pieces().next().map(|piece| &piece[..50_000]), Some(&whole[..]));
    }
}
