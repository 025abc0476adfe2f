//! Strings in the store: short ones are inside their entries, long ones in separate blocks.

use std::{borrow::Cow, ops::Range};

pub(crate) use rondache_common::string::next_piece_len;
pub use rondache_common::string::{LongString, SharedString};

use super::compressed::Compressed;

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
    pub fn len(self) -> usize {
        match self {
            Self::Whole(bytes) => bytes.len(),
            Self::Split(begin, rest) => begin.len() + rest.len(),
            Self::Long(string) => string.len(),
            Self::Compressed(compressed) => compressed.len(),
        }
    }

    /// Whether the string is empty.
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// All bytes in one contiguous slice. They are copied if there are several pieces.
    #[inline]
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
    pub(crate) fn equals(self, bytes: &[u8]) -> bool {
        match self {
            _ if self.len() != bytes.len() => false,
            Self::Compressed(_) => *self.joined() == *bytes,
            _ => self.pieces().try_fold(bytes, |rest, piece| rest.strip_prefix(piece)).is_some(),
        }
    }

    /// A part of the bytes in one contiguous slice. It is copied if it spans several pieces. `range` must be within the
    /// string.
    pub fn substring(self, range: Range<usize>) -> Cow<'a, [u8]> {
        if let Self::Compressed(_) = self {
            return Cow::Owned(self.joined()[range].to_vec());
        }

        let mut part = Cow::Borrowed(&[][..]);
        let mut from = 0;
        for piece in self.pieces() {
            let to = from + piece.len();
            let start = range.start.clamp(from, to) - from;
            let end = range.end.clamp(from, to) - from;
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
    use std::sync::Arc;

    use super::*;

    fn patterned_bytes(len: usize) -> Vec<u8> {
        (0..=255).cycle().take(len).collect()
    }

    #[test]
    #[ignore = ".ci/ignored long"]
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
