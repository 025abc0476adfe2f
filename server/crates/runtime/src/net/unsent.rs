//! Replies that are being sent to a client.

use std::{
    collections::VecDeque,
    io::{self, IoSlice},
};

use rondache_commands::handlers::long_replies::LongReplies;
use rondache_store::string::SharedString;
use smallvec::SmallVec;

use super::transport::Transport;

/// Buffers up to this size are kept for the next replies.
const RETAINED_BYTE_CAPACITY: usize = 1024;
const RETAINED_STRING_CAPACITY: usize = 8;

/// The largest number of pieces in one system call.
const SLICES_MAX: usize = 64;

/// Replies that the socket has not accepted yet: bytes, and long strings that are sent from the store's memory.
#[derive(Debug, Default)]
pub(super) struct Unsent {
    bytes: Vec<u8>,
    /// How many of `bytes` were sent.
    sent: usize,
    /// The long strings, each with the offset in `bytes` at which it is inserted when sending.
    strings: VecDeque<(usize, SharedString)>,
    /// How much of the first string was sent.
    string_sent: usize,
    len: usize,
}

impl Unsent {
    /// The number of bytes to send.
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.len
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The memory held, in bytes. Long strings count too, because the store may have dropped its own reference.
    #[inline]
    pub(super) fn memory_usage(&self) -> usize {
        if self.is_empty() { 0 } else { self.len.max(self.bytes.capacity()) }
    }

    /// Discards everything, and frees the buffers.
    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    pub(super) fn extend(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
        self.len += bytes.len();
    }

    /// The rest of `bytes` after a write of `sent` of them, without a copy.
    pub(super) fn rest_of(mut bytes: Vec<u8>, sent: usize) -> Self {
        bytes.shrink_to_fit();
        Self { len: bytes.len() - sent, bytes, sent, ..Self::default() }
    }

    /// Appends replies, with the long strings that they refer to.
    pub(super) fn append(&mut self, bytes: &[u8], long: Option<&mut LongReplies>) {
        let before = self.bytes.len();
        if let Some(long) = long {
            self.len += long.total_bytes();
            self.strings.extend(long.take().map(|(at, string)| (before + at, string)));
        }
        self.extend(bytes);
    }

    /// Sends as much as the socket accepts without blocking. Returns the number of bytes sent.
    pub(super) fn send(&mut self, transport: &Transport) -> io::Result<usize> {
        let sent = match self.strings.is_empty() {
            true => transport.try_write(&self.bytes[self.sent..])?,
            false => transport.try_write_vectored(&self.slices())?,
        };
        self.advance(sent);
        Ok(sent)
    }

    fn slices(&self) -> SmallVec<[IoSlice<'_>; SLICES_MAX]> {
        let mut slices = SmallVec::new();
        let mut from = self.sent;
        let mut skip = self.string_sent;

        for (at, string) in &self.strings {
            if from < *at {
                slices.push(IoSlice::new(&self.bytes[from..*at]));
            }
            for piece in string.pieces() {
                if skip < piece.len() {
                    slices.push(IoSlice::new(&piece[skip..]));
                }
                skip = skip.saturating_sub(piece.len());
            }

            if slices.len() >= SLICES_MAX {
                slices.truncate(SLICES_MAX);
                return slices;
            }
            from = *at;
        }

        slices.push(IoSlice::new(&self.bytes[from..]));
        slices
    }

    /// Removes what was sent. Strings that were sent completely are released.
    fn advance(&mut self, mut sent: usize) {
        self.len -= sent;
        if self.is_empty() {
            self.strings.clear();
            self.bytes.clear();
            self.sent = 0;
            self.string_sent = 0;
            self.bytes.shrink_to(RETAINED_BYTE_CAPACITY);
            self.strings.shrink_to(RETAINED_STRING_CAPACITY);
            return;
        }

        while let Some((at, string)) = self.strings.front() {
            let step = sent.min(at - self.sent);
            self.sent += step;
            sent -= step;

            let left = string.len() - self.string_sent;
            if self.sent < *at || sent < left {
                self.string_sent += sent;
                return;
            }

            sent -= left;
            self.string_sent = 0;
            self.strings.pop_front();
        }

        self.sent += sent;
    }
}
