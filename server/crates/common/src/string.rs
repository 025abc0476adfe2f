//! Long strings, which requests, the store and replies share without copying them.
//!
//! The allocator's size classes are up to a quarter apart. A long string is therefore divided into *pieces*: the first
//! one fills its block, and the last one contains the rest. So little memory is unused.

use std::sync::Arc;

use smallvec::SmallVec;

use crate::size_class::{round_down, round_up};

/// A long string. Replies that are being sent share it.
pub type SharedString = Arc<LongString>;

/// A long string is split into pieces if a single allocation would leave more than 1/32 of the string's length unused.
const TOLERATED_WASTE_DIVISOR: usize = 32;

/// The rest of a long string is not divided into further pieces if it is shorter than this.
const SPLITTABLE_TAIL_LEN_MIN: usize = 4096;

/// The bytes of a long string, in pieces.
#[derive(Clone, Debug, Default)]
pub struct LongString {
    pieces: SmallVec<[Vec<u8>; 2]>,
}

impl LongString {
    /// Creates a string from a copy of `bytes`.
    #[inline]
    pub fn copy_from_slice(bytes: &[u8]) -> Self {
        let mut pieces = SmallVec::new();
        let mut rest = bytes;
        while !rest.is_empty() {
            let (piece, behind) = rest.split_at(next_piece_len(rest.len()));
            pieces.push(piece.to_vec());
            rest = behind;
        }
        Self { pieces }
    }

    /// Uses the given buffer if little of its allocation is unused, and copies the bytes otherwise.
    #[inline]
    pub fn from_vec(bytes: Vec<u8>) -> Self {
        if round_up(bytes.capacity()) - bytes.len() > bytes.len() / TOLERATED_WASTE_DIVISOR {
            return Self::copy_from_slice(&bytes);
        }
        Self::from_single_piece(bytes)
    }

    /// Uses the given buffer as a single piece, for changes in place.
    #[inline]
    pub fn from_single_piece(bytes: Vec<u8>) -> Self {
        Self { pieces: SmallVec::from_iter([bytes]) }
    }

    /// The length in bytes.
    #[inline]
    pub fn len(&self) -> usize {
        self.pieces.iter().map(Vec::len).sum()
    }

    /// Whether the string is empty.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The pieces in order.
    #[inline]
    pub fn pieces(&self) -> impl Iterator<Item = &[u8]> + Clone {
        self.pieces.iter().map(Vec::as_slice)
    }

    /// The pieces, to receive a string into them.
    #[inline]
    pub fn pieces_mut(&mut self) -> &mut SmallVec<[Vec<u8>; 2]> {
        &mut self.pieces
    }

    /// Joins the pieces into one, and returns it for mutation.
    #[inline]
    pub fn make_contiguous(&mut self) -> &mut Vec<u8> {
        if self.pieces.len() != 1 {
            *self = Self::from_single_piece(self.pieces.concat());
        }
        &mut self.pieces[0]
    }

    /// Overwrites the string with one of the same length.
    #[inline]
    pub fn overwrite(&mut self, bytes: &[u8]) {
        let mut from = 0;
        for piece in &mut self.pieces {
            let to = from + piece.len();
            piece.copy_from_slice(&bytes[from..to]);
            from = to;
        }
    }

    /// Reallocates the last piece if `must_move` returns true for it. The other pieces fill whole pages, so they do not
    /// fragment memory.
    pub fn relocate_last_piece_if(&mut self, must_move: impl FnOnce(*const u8, usize) -> bool) {
        if let Some(piece) =
            self.pieces.last_mut().filter(|piece| !piece.is_empty() && must_move(piece.as_ptr(), piece.len()))
        {
            *piece = piece.clone();
        }
    }

    /// Heap bytes owned.
    #[inline]
    pub fn memory_usage(&self) -> usize {
        let list = if self.pieces.spilled() { self.pieces.capacity() * size_of::<Vec<u8>>() } else { 0 };
        self.pieces.iter().map(|piece| round_up(piece.capacity())).sum::<usize>() + round_up(list)
    }
}

/// The length of a string's next piece, if `len` bytes remain. That is `len` if the rest is short or nearly fills a
/// size class, and otherwise the largest size class below `len`.
#[inline]
pub fn next_piece_len(len: usize) -> usize {
    if len < SPLITTABLE_TAIL_LEN_MIN || round_up(len) - len <= len / TOLERATED_WASTE_DIVISOR {
        len
    } else {
        round_down(len)
    }
}
