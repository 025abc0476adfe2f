//! Writes replies in the protocol version that the client has chosen.

use super::double::double_text;

/// The protocol version, which `HELLO` sets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum RespVersion {
    /// RESP2, the version of every new connection.
    #[default]
    V2,
    /// RESP3.
    V3,
}

/// Encoded replies that handlers use often.
pub mod shared {
    /// The line end.
    pub const CRLF: &[u8] = b"\r\n";
    /// OK.
    pub const OK: &[u8] = b"+OK\r\n";
    /// The reply to PING.
    pub const PONG: &[u8] = b"+PONG\r\n";
    /// The reply to a command inside MULTI.
    pub const QUEUED: &[u8] = b"+QUEUED\r\n";
    /// Zero, or no.
    pub const ZERO: &[u8] = b":0\r\n";
    /// One, or yes.
    pub const ONE: &[u8] = b":1\r\n";
    /// The missing string of RESP2.
    pub const NULL_BULK: &[u8] = b"$-1\r\n";
    /// The missing array of RESP2.
    pub const NULL_ARRAY: &[u8] = b"*-1\r\n";
    /// The missing value of RESP3.
    pub const NULL: &[u8] = b"_\r\n";
    /// An array without elements.
    pub const EMPTY_ARRAY: &[u8] = b"*0\r\n";
}

/// The longest header: a type byte, 20 digits, a line end.
const HEADER_LEN_MAX: usize = 24;

/// Appends replies to a buffer. Aggregates are written as a header with a count, then that many elements.
#[derive(Debug)]
pub struct ReplyWriter<'a> {
    buf: &'a mut Vec<u8>,
    version: RespVersion,
    len_max: usize,
    /// May raise `len_max`. It is expensive, so it is called only if `len_max` is exceeded.
    higher: Option<&'a dyn ReplyLimit>,
    is_cut: bool,
}

/// A limit on the length of replies that is too expensive to compute for every reply.
pub trait ReplyLimit: std::fmt::Debug {
    /// The largest length of the buffer, in bytes.
    fn len_max(&self) -> usize;
    /// Whether there is memory now for a buffer of `len` bytes. Called again and again while a reply grows.
    fn has_memory_for(&self, len: usize) -> bool;
}

/// An aggregate whose length is not known yet; see [`ReplyWriter::begin_aggregate`].
#[derive(Debug)]
#[must_use = "an aggregate that isn't ended has no header"]
pub struct OpenAggregate {
    at: usize,
}

impl<'a> ReplyWriter<'a> {
    /// A writer that appends to `buf`.
    #[inline]
    pub fn new(buf: &'a mut Vec<u8>, version: RespVersion) -> Self {
        Self { buf, version, len_max: usize::MAX, higher: None, is_cut: false }
    }

    /// Limits the buffer to `len_max` bytes. If that is exceeded, `higher` may raise the limit. The string that
    /// crosses the limit is still written. Later strings and arrays are left out, and the caller must discard the
    /// reply: see [`is_truncated`](Self::is_truncated).
    #[inline]
    #[must_use]
    pub fn with_len_limit(self, len_max: usize, higher: Option<&'a dyn ReplyLimit>) -> Self {
        Self { len_max, higher, ..self }
    }

    /// Whether `len` more bytes fit within the buffer's limit. If not, `is_truncated` returns true from then on.
    #[inline]
    pub fn has_room_for(&mut self, len: usize) -> bool {
        self.buf.len().saturating_add(len) <= self.len_max || self.raise_limit(len)
    }

    /// As [`has_room_for`](Self::has_room_for), for one string. It may cross the limit if there is memory for it.
    pub fn has_memory_for(&mut self, len: usize) -> bool {
        let wanted = self.buf.len().saturating_add(len);
        self.is_cut |= wanted > self.len_max && self.higher.is_some_and(|higher| !higher.has_memory_for(wanted));
        !self.is_cut
    }

    #[cold]
    fn raise_limit(&mut self, len: usize) -> bool {
        const STEP_BYTES: usize = 256 * 1024;
        let wanted = self.buf.len().saturating_add(len);
        if let Some(higher) = self.higher.filter(|higher| !self.is_cut && higher.has_memory_for(wanted)) {
            self.len_max = higher.len_max().min(wanted.saturating_add(STEP_BYTES));
        }
        self.is_cut |= wanted > self.len_max;
        !self.is_cut
    }

    /// Whether parts of the reply were left out because of the limit.
    #[inline]
    #[must_use]
    pub fn is_truncated(&self) -> bool {
        self.is_cut
    }

    /// The protocol version.
    #[inline]
    #[must_use]
    pub fn version(&self) -> RespVersion {
        self.version
    }

    /// Changes the protocol version (HELLO).
    pub fn set_version(&mut self, version: RespVersion) {
        self.version = version;
    }

    /// Whether the protocol version is RESP3.
    #[inline]
    #[must_use]
    pub fn is_resp3(&self) -> bool {
        self.version == RespVersion::V3
    }

    /// The buffer, to append encoded data.
    #[inline]
    pub fn buf(&mut self) -> &mut Vec<u8> {
        self.buf
    }

    /// The buffer's length, including the bytes that it held before this writer was created.
    #[inline]
    #[must_use]
    pub fn len(&self) -> usize {
        self.buf.len()
    }

    /// Whether the buffer is empty.
    #[inline]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.buf.is_empty()
    }

    /// Appends an encoded reply, such as those of [`shared`].
    #[inline]
    pub fn raw(&mut self, reply: &[u8]) {
        self.buf.extend_from_slice(reply);
    }

    /// As [`raw`](Self::raw), for bytes that `append` appends to the buffer.
    pub fn raw_with(&mut self, append: impl FnOnce(&mut Vec<u8>)) {
        append(self.buf);
    }

    /// `+OK`.
    #[inline]
    pub fn ok(&mut self) {
        self.raw(shared::OK);
    }

    /// A short text. Line ends are replaced with spaces.
    pub fn simple(&mut self, text: &str) {
        self.simple_bytes(text.as_bytes());
    }

    /// As [`simple`](Self::simple), for any bytes.
    pub fn simple_bytes(&mut self, text: &[u8]) {
        self.text_line(b'+', text);
    }

    /// An error: its code, a space, and a text. Line ends are replaced with spaces.
    pub fn error(&mut self, text: impl AsRef<[u8]>) {
        self.text_line(b'-', text.as_ref());
    }

    /// An error that may contain line ends. RESP2 has no such type, so they are replaced with spaces there.
    pub fn blob_error(&mut self, text: &[u8]) {
        if !self.is_resp3() {
            return self.error(text);
        }
        self.header(b'!', text.len());
        self.raw(text);
        self.raw(shared::CRLF);
    }

    /// An integer.
    #[inline]
    pub fn integer(&mut self, value: i64) {
        match value {
            0..=9 => self.buf.extend_from_slice(&[b':', b'0' + value as u8, b'\r', b'\n']),
            _ => self.number_line(b':', itoa::Buffer::new().format(value)),
        }
    }

    /// Writes a count as an integer reply, capped at `i64::MAX`.
    #[inline]
    pub fn count(&mut self, value: usize) {
        self.integer(i64::try_from(value).unwrap_or(i64::MAX));
    }

    /// A string of any bytes.
    #[inline]
    pub fn bulk(&mut self, bytes: &[u8]) {
        if !self.has_room_for(0) {
            return;
        }
        self.buf.reserve(bytes.len() + HEADER_LEN_MAX + shared::CRLF.len());
        self.header(b'$', bytes.len());
        self.buf.extend_from_slice(bytes);
        self.buf.extend_from_slice(shared::CRLF);
    }

    /// A string, or null.
    #[inline]
    pub fn optional_bulk(&mut self, bytes: Option<&[u8]>) {
        match bytes {
            Some(bytes) => self.bulk(bytes),
            None => self.null(),
        }
    }

    /// An integer as a string.
    pub fn bulk_integer(&mut self, value: i64) {
        self.bulk(itoa::Buffer::new().format(value).as_bytes());
    }

    /// The header of a string. The caller appends the string and a line end through [`buf`](Self::buf).
    #[inline]
    pub fn bulk_header(&mut self, len: usize) {
        self.header(b'$', len);
    }

    /// Writes a null. In RESP2 that is the null bulk string, `$-1`.
    #[inline]
    pub fn null(&mut self) {
        self.raw(if self.is_resp3() { shared::NULL } else { shared::NULL_BULK });
    }

    /// Writes a null in place of an array. In RESP2 that is the null array, `*-1`.
    #[inline]
    pub fn null_array(&mut self) {
        self.raw(if self.is_resp3() { shared::NULL } else { shared::NULL_ARRAY });
    }

    /// The header of an array.
    #[inline]
    pub fn array(&mut self, len: usize) {
        if !self.is_cut {
            self.header(b'*', len);
        }
    }

    /// The header of a map of `pairs`. In RESP2 an array of alternating keys and values.
    #[inline]
    pub fn map(&mut self, pairs: usize) {
        if self.is_resp3() {
            self.header(b'%', pairs);
        } else {
            self.header(b'*', pairs.saturating_mul(2));
        }
    }

    /// The header of a set. In RESP2 an array.
    #[inline]
    pub fn set(&mut self, len: usize) {
        self.header(if self.is_resp3() { b'~' } else { b'*' }, len);
    }

    /// The header of a push message, which is not the reply to a request. In RESP2 an array.
    #[inline]
    pub fn push_message_header(&mut self, len: usize) {
        self.header(if self.is_resp3() { b'>' } else { b'*' }, len);
    }

    /// The header of attributes, which precede their reply. RESP2 has none: if this returns `false`, leave the pairs
    /// out.
    #[must_use]
    pub fn attribute(&mut self, pairs: usize) -> bool {
        if self.is_resp3() {
            self.header(b'|', pairs);
        }
        self.is_resp3()
    }

    /// A floating-point number. In RESP2 a string.
    pub fn double(&mut self, value: f64) {
        let text = double_text(value);
        if self.is_resp3() {
            self.text_line(b',', text.as_bytes());
        } else {
            self.bulk(text.as_bytes());
        }
    }

    /// A boolean. In RESP2 one or zero.
    #[inline]
    pub fn boolean(&mut self, value: bool) {
        self.raw(match (self.version, value) {
            (RespVersion::V2, false) => shared::ZERO,
            (RespVersion::V2, true) => shared::ONE,
            (RespVersion::V3, false) => b"#f\r\n",
            (RespVersion::V3, true) => b"#t\r\n",
        });
    }

    /// An integer of any size, in decimal digits. In RESP2 a string.
    pub fn big_number(&mut self, digits: impl AsRef<[u8]>) {
        if self.is_resp3() {
            self.text_line(b'(', digits.as_ref());
        } else {
            self.bulk(digits.as_ref());
        }
    }

    /// A text for humans, with a format of three letters (`txt`, `mkd`). In RESP2 a string.
    pub fn verbatim(&mut self, format: [u8; 3], text: &[u8]) {
        if !self.is_resp3() {
            return self.bulk(text);
        }
        if !self.has_room_for(0) {
            return;
        }
        self.header(b'=', text.len() + format.len() + 1);
        self.raw(&format);
        self.raw(b":");
        self.raw(text);
        self.raw(shared::CRLF);
    }

    /// Starts an aggregate whose length is not known yet. Append its elements as usual, then call
    /// [`end_array`](Self::end_array), [`end_map`](Self::end_map) or [`end_set`](Self::end_set). That inserts the
    /// header, which moves the elements once.
    #[inline]
    pub fn begin_aggregate(&mut self) -> OpenAggregate {
        OpenAggregate { at: self.buf.len() }
    }

    /// Ends an array.
    pub fn end_array(&mut self, open: OpenAggregate, len: usize) {
        self.end_aggregate(open, |writer| writer.array(len));
    }

    /// Ends a map.
    pub fn end_map(&mut self, open: OpenAggregate, pairs: usize) {
        self.end_aggregate(open, |writer| writer.map(pairs));
    }

    /// Ends a set.
    pub fn end_set(&mut self, open: OpenAggregate, len: usize) {
        self.end_aggregate(open, |writer| writer.set(len));
    }

    fn end_aggregate(&mut self, open: OpenAggregate, header: impl FnOnce(&mut Self)) {
        let elements_end = self.buf.len();
        header(self);
        let header_len = self.buf.len() - elements_end;
        if let Some(aggregate) = self.buf.get_mut(open.at..) {
            aggregate.rotate_right(header_len);
        }
    }

    /// Writes a header line such as `*3`: the type byte, then the count.
    #[inline]
    fn header(&mut self, kind: u8, count: usize) {
        match count {
            0..=9 => self.buf.extend_from_slice(&[kind, b'0' + count as u8, b'\r', b'\n']),
            10..=99 => {
                let tens = count as u8 / 10;
                let units = count as u8 % 10;
                self.buf.extend_from_slice(&[kind, b'0' + tens, b'0' + units, b'\r', b'\n']);
            }
            _ => self.number_line(kind, itoa::Buffer::new().format(count)),
        }
    }

    fn number_line(&mut self, kind: u8, digits: &str) {
        self.buf.reserve(HEADER_LEN_MAX);
        self.buf.push(kind);
        self.buf.extend_from_slice(digits.as_bytes());
        self.buf.extend_from_slice(shared::CRLF);
    }

    fn text_line(&mut self, kind: u8, text: &[u8]) {
        self.buf.reserve(text.len() + 3);
        self.buf.push(kind);
        self.buf.extend(text.iter().map(|byte| match byte {
            b'\r' | b'\n' => b' ',
            other => *other,
        }));
        self.buf.extend_from_slice(shared::CRLF);
    }
}

#[cfg(test)]
mod tests {
    use super::{ReplyWriter, RespVersion};

    /// A reply in both versions, escaped.
    fn encode_in_both_versions(reply: impl Fn(&mut ReplyWriter<'_>)) -> (String, String) {
        let write = |version| {
            let mut buf = Vec::new();
            reply(&mut ReplyWriter::new(&mut buf, version));
            buf.escape_ascii().to_string().replace("\\r\\n", "|")
        };
        (write(RespVersion::V2), write(RespVersion::V3))
    }

    #[test]
    fn common_types_are_equal_in_both_versions() {
        type Reply = fn(&mut ReplyWriter<'_>);
        let cases: [(Reply, &str); 13] = [
            (|w| w.ok(), "+OK|"),
            (|w| w.simple("a\r\nb"), "+a  b|"),
            (|w| w.error("ERR x\ny"), "-ERR x y|"),
            (|w| w.error(b"ERR \xff"), "-ERR \\xff|"),
            (|w| w.integer(7), ":7|"),
            (|w| w.integer(-10), ":-10|"),
            (|w| w.integer(i64::MIN), ":-9223372036854775808|"),
            (|w| w.bulk(b"a\r\nb"), "$4|a|b|"),
            (|w| w.bulk(&[b'x'; 12]), "$12|xxxxxxxxxxxx|"),
            (|w| w.array(1000), "*1000|"),
            (|w| w.bulk_integer(-42), "$3|-42|"),
            (|w| w.array(0), "*0|"),
            (|w| w.array(99), "*99|"),
        ];

        for (reply, text) in cases {
            assert_eq!(encode_in_both_versions(reply), (text.to_owned(), text.to_owned()));
        }
    }

    #[test]
    fn types_of_resp3_are_replaced_in_resp2() {
        type Reply = fn(&mut ReplyWriter<'_>);
        let cases: [(Reply, &str, &str); 13] = [
            (|w| w.null(), "$-1|", "_|"),
            (|w| w.null_array(), "*-1|", "_|"),
            (|w| w.optional_bulk(None), "$-1|", "_|"),
            (|w| w.map(2), "*4|", "%2|"),
            (|w| w.set(2), "*2|", "~2|"),
            (|w| w.push_message_header(3), "*3|", ">3|"),
            (|w| assert_eq!(w.attribute(1), w.is_resp3()), "", "|1|"),
            (|w| w.double(3.5), "$3|3.5|", ",3.5|"),
            (|w| w.boolean(true), ":1|", "#t|"),
            (|w| w.boolean(false), ":0|", "#f|"),
            (|w| w.big_number("123"), "$3|123|", "(123|"),
            (|w| w.verbatim(*b"txt", b"hi"), "$2|hi|", "=6|txt:hi|"),
            (|w| w.blob_error(b"ERR a\r\nb"), "-ERR a  b|", "!8|ERR a|b|"),
        ];

        for (reply, resp2, resp3) in cases {
            assert_eq!(encode_in_both_versions(reply), (resp2.to_owned(), resp3.to_owned()));
        }
    }

    #[test]
    fn aggregate_of_unknown_length_gets_its_header() {
        let (resp2, resp3) = encode_in_both_versions(|w| {
            w.ok();
            let outer = w.begin_aggregate();
            let inner = w.begin_aggregate();
            w.integer(1);
            w.integer(2);
            w.end_map(inner, 1);
            let empty = w.begin_aggregate();
            w.end_array(empty, 0);
            w.end_set(outer, 2);
        });

        assert_eq!(resp2, "+OK|*2|*2|:1|:2|*0|");
        assert_eq!(resp3, "+OK|~2|%1|:1|:2|*0|");
    }
}
