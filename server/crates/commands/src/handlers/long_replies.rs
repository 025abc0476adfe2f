//! Long strings in replies. They are not copied into the buffer of replies, but sent from the store's memory.

use rondache_protocol::resp::writer::{ReplyWriter, shared::CRLF};
use rondache_store::string::{SharedString, StringRef};

/// References to the long strings that must be inserted into a reply buffer when it is sent.
///
/// Bound: a batch ends when its replies, including these strings, exceed
/// [`crate::executor::batch::REPLY_FLUSH_THRESHOLD_BYTES`].
#[derive(Debug, Default)]
pub struct LongReplies {
    /// Each string with its offset in the buffer.
    strings: Vec<(usize, SharedString)>,
    bytes: usize,
}

impl LongReplies {
    /// Whether no string waits to be sent.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.strings.is_empty()
    }

    /// The total length of the strings in bytes.
    #[inline]
    pub fn total_bytes(&self) -> usize {
        self.bytes
    }

    fn push(&mut self, at: usize, string: &SharedString) {
        self.strings.push((at, string.clone()));
        self.bytes += string.len();
    }

    /// Drops the strings whose offset in the reply buffer is `len` or more.
    pub fn truncate(&mut self, len: usize) {
        while let Some((_, string)) = self.strings.pop_if(|(at, _)| *at >= len) {
            self.bytes -= string.len();
        }
    }

    /// Takes all strings.
    pub fn take(&mut self) -> impl Iterator<Item = (usize, SharedString)> {
        self.bytes = 0;
        self.strings.drain(..)
    }

    /// Copies the strings into the reply buffer `out`, each at its offset.
    #[cold]
    pub(crate) fn copy_into(&mut self, out: &mut Vec<u8>) {
        let mut whole = Vec::with_capacity(out.len() + self.bytes);
        let mut from = 0;
        for (at, string) in self.take() {
            whole.extend_from_slice(&out[from..at]);
            string.pieces().for_each(|piece| whole.extend_from_slice(piece));
            from = at;
        }
        whole.extend_from_slice(&out[from..]);
        *out = whole;
    }
}

/// Writes strings of the store into a reply.
pub struct StringReplyWriter<'c>(pub(crate) Option<&'c mut LongReplies>);

impl StringReplyWriter<'_> {
    /// Writes a string. A long one is written by reference, if the reply goes directly to the client.
    #[inline]
    pub(crate) fn bulk(&mut self, reply: &mut ReplyWriter<'_>, string: StringRef<'_>) {
        match string {
            StringRef::Whole(bytes) => reply.bulk(bytes),
            _ if !reply.has_room_for(self.0.as_ref().map_or(0, |long| long.bytes)) => {}
            StringRef::Split(begin, rest) => {
                reply.bulk_header(begin.len() + rest.len());
                [begin, rest, CRLF].into_iter().for_each(|piece| reply.raw(piece));
            }
            StringRef::Long(string) => self.write_long_string(reply, string),
            StringRef::Compressed(_) => {
                reply.bulk_header(string.len());
                reply.raw_with(|out| string.append_to(out));
                reply.raw(CRLF);
            }
        }
    }

    #[inline(never)]
    fn write_long_string(&mut self, reply: &mut ReplyWriter<'_>, string: &SharedString) {
        if self.0.is_none() && !reply.has_memory_for(string.len()) {
            return;
        }
        reply.bulk_header(string.len());
        match &mut self.0 {
            Some(replies) => replies.push(reply.len(), string),
            None => string.pieces().for_each(|piece| reply.raw(piece)),
        }
        reply.raw(CRLF);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rondache_protocol::resp::writer::RespVersion;
    use rondache_store::string::LongString;

    use super::*;

    #[test]
    fn copied_replies_equal_those_by_reference() {
        let long = Arc::new(LongString::copy_from_slice(&[b'x'; 50_000]));
        let write = |mut strings: StringReplyWriter<'_>| {
            let mut out = b"before".to_vec();
            let mut reply = ReplyWriter::new(&mut out, RespVersion::V2);
            strings.bulk(&mut reply, StringRef::Long(&long));
            strings.bulk(&mut reply, StringRef::Whole(b"short"));
            strings.bulk(&mut reply, StringRef::Long(&long));
            out
        };

        let mut replies = LongReplies::default();
        let mut referring = write(StringReplyWriter(Some(&mut replies)));
        assert_eq!((referring.len(), replies.total_bytes()), (6 + 2 * 10 + 11, 100_000));

        replies.copy_into(&mut referring);
        assert_eq!(referring, write(StringReplyWriter(None)));
        assert!(replies.is_empty() && replies.total_bytes() == 0);
    }
}
