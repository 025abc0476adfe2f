//! The parser of requests: arrays of bulk strings (`*2\r\n$3\r\nGET\r\n$1\r\nk\r\n`) and inline lines (`GET k\r\n`).
//!
//! The parser returns byte ranges of the caller's buffer instead of copies. It reads each byte of a request once, even
//! if the request arrives in many reads. It allocates only for inline requests, and for requests that have not arrived
//! completely.

use super::{inline, number};

/// The position of one argument in the parsed buffer: byte offsets `[start, end)`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ArgRange {
    /// Offset of the argument's first byte.
    pub start: u32,
    /// Offset after the argument's last byte.
    pub end: u32,
}

impl ArgRange {
    /// The argument's bytes in the parsed buffer. Empty if `buf` is another, shorter buffer.
    #[inline]
    #[must_use]
    pub fn bytes_in<'a>(&self, buf: &'a [u8]) -> &'a [u8] {
        buf.get(self.start as usize..self.end as usize).unwrap_or_default()
    }
}

/// Limits for a client that has not authenticated yet, as in Redis.
const UNAUTHENTICATED_ARGS_MAX: usize = 10;
const UNAUTHENTICATED_BULK_LEN_MAX: usize = 16 * 1024;

/// If the list of an incomplete request's arguments grew beyond this length, its memory is released after the request.
const PARTIAL_CAPACITY_KEPT: usize = 1024;

/// Limits on what a client may send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestLimits {
    /// Longest bulk string in bytes (`proto-max-bulk-len`).
    pub bulk_len_max: usize,
    /// Most arguments of one request.
    pub args_max: usize,
    /// Longest inline request, and longest header line, in bytes.
    pub inline_len_max: usize,
}

impl RequestLimits {
    /// The highest `bulk_len_max` that a node uses. Such a value and its key fit into the largest replication record,
    /// which has 1 GiB.
    pub const BULK_LEN_CEILING: usize = 1000 * 1024 * 1024;

    /// The limits for parsing a request that its entry node has already accepted. They allow the longest possible
    /// argument, because that node's `proto-max-bulk-len` may have been higher than the present one here.
    #[must_use]
    pub fn for_accepted_requests() -> Self {
        Self { bulk_len_max: Self::BULK_LEN_CEILING, ..Self::default() }
    }

    /// The limits before authentication: enough for `HELLO … AUTH … SETNAME …`.
    #[must_use]
    pub const fn unauthenticated() -> Self {
        Self {
            bulk_len_max: UNAUTHENTICATED_BULK_LEN_MAX,
            args_max: UNAUTHENTICATED_ARGS_MAX,
            inline_len_max: 64 * 1024,
        }
    }

    /// Whether these are the limits for unauthenticated clients, which get other error texts. No flag is needed for
    /// that: `proto-max-bulk-len` cannot be set as low as `UNAUTHENTICATED_BULK_LEN_MAX`.
    const fn are_unauthenticated(&self) -> bool {
        self.bulk_len_max <= UNAUTHENTICATED_BULK_LEN_MAX && self.args_max <= UNAUTHENTICATED_ARGS_MAX
    }

    fn too_many_args_error(&self) -> ProtocolError {
        if self.are_unauthenticated() {
            ProtocolError::UnauthenticatedMultibulkLength
        } else {
            ProtocolError::InvalidMultibulkLength
        }
    }

    fn bulk_too_long_error(&self) -> ProtocolError {
        if self.are_unauthenticated() {
            ProtocolError::UnauthenticatedBulkLength
        } else {
            ProtocolError::InvalidBulkLength
        }
    }
}

impl Default for RequestLimits {
    /// Redis's defaults: 512 MB a bulk string, 1,048,576 arguments, 64 KB a line.
    fn default() -> Self {
        Self { bulk_len_max: 512 * 1024 * 1024, args_max: 1024 * 1024, inline_len_max: 64 * 1024 }
    }
}

/// A malformed request. The text is what Redis prints after `-ERR Protocol error: `. The position of the next request
/// is unknown, so the connection must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// The `*` line doesn't end within [`RequestLimits::inline_len_max`].
    #[error("too big mbulk count string")]
    TooBigMultibulkCount,
    /// More arguments than an unauthenticated client may send.
    #[error("unauthenticated multibulk length")]
    UnauthenticatedMultibulkLength,
    /// The count of arguments isn't a number, or above [`RequestLimits::args_max`].
    #[error("invalid multibulk length")]
    InvalidMultibulkLength,
    /// The `$` line doesn't end within [`RequestLimits::inline_len_max`].
    #[error("too big bulk count string")]
    TooBigBulkCount,
    /// A longer argument than an unauthenticated client may send.
    #[error("unauthenticated bulk length")]
    UnauthenticatedBulkLength,
    /// The length of an argument isn't a number, negative, or above [`RequestLimits::bulk_len_max`].
    #[error("invalid bulk length")]
    InvalidBulkLength,
    /// A header or an argument doesn't end in CRLF. Usually the client has announced a wrong length.
    #[error("invalid CRLF in request")]
    InvalidLineEnd,
    /// An argument begins with this byte instead of `$`.
    #[error("expected '$', got '{}'", line_end_to_space(*.0))]
    ExpectedDollar(u8),
    /// The line doesn't end within [`RequestLimits::inline_len_max`].
    #[error("too big inline request")]
    TooBigInline,
    /// A quote of an inline request isn't closed.
    #[error("unbalanced quotes in request")]
    UnbalancedQuotes,
}

impl ProtocolError {
    /// Whether the request was refused for exceeding the lower limits of unauthenticated clients.
    #[must_use]
    pub const fn needs_authentication(&self) -> bool {
        matches!(self, Self::UnauthenticatedMultibulkLength | Self::UnauthenticatedBulkLength)
    }
}

/// Replaces CR and LF with a space, as Redis does, because they would end an error reply early.
fn line_end_to_space(byte: u8) -> char {
    match byte {
        b'\r' | b'\n' => ' ',
        other => char::from(other),
    }
}

/// The result of [`RequestParser::next`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ParseStep {
    /// A request of `argc` arguments. Their ranges were appended to the list. Zero arguments are legal (an empty line,
    /// `*0`): skip the request.
    Request {
        /// The number of appended ranges.
        argc: usize,
        /// Offset after the request.
        end: usize,
    },
    /// An inline request. Its words are copies, because unescaping produces bytes that the buffer does not contain.
    Inline {
        /// The words, possibly none.
        args: Vec<Vec<u8>>,
        /// Offset after the line.
        end: usize,
    },
    /// More bytes are needed.
    Incomplete,
}

/// An argument that has arrived only in part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IncompleteBulk {
    /// The argument's index in the request.
    pub index: usize,
    /// Where the argument's bytes begin, relative to the request's start.
    pub start: usize,
    /// The argument's whole length in bytes.
    pub len: usize,
}

/// Finds the requests in a buffer that the caller fills and drains.
#[derive(Debug, Default)]
pub struct RequestParser {
    limits: RequestLimits,
    /// How far the incomplete request has been parsed.
    place: Cursor,
    /// The arguments of the incomplete request so far, as offsets from the request's start.
    partial: Vec<ArgRange>,
    bytes_wanted: usize,
}

/// How far a request has been parsed. Offsets count from the request's start, because the caller may move its bytes.
#[derive(Clone, Copy, Debug, Default)]
struct Cursor {
    /// The number of consumed bytes. 0: nothing is known about the request yet.
    pos: usize,
    /// The offset up to which the search for a line end has found none.
    scanned: usize,
    args_left: usize,
    /// The length of the argument at `pos`, if its header has been parsed.
    bulk_len: Option<usize>,
}

impl RequestParser {
    /// A parser at the start of a stream.
    #[must_use]
    pub fn new(limits: RequestLimits) -> Self {
        Self { limits, ..Self::default() }
    }

    /// Changes the limits, from the next header on.
    pub fn set_limits(&mut self, limits: RequestLimits) {
        self.limits = limits;
    }

    /// Forgets an incomplete request: the next call starts at a request's first byte. For a caller that parsed ahead,
    /// and then did not consume what it had parsed.
    pub fn restart(&mut self) {
        self.place = Cursor::default();
        self.partial.clear();
        self.bytes_wanted = 0;
    }

    /// The number of further bytes that the present argument is known to need, including its line end. 0 if unknown.
    /// The reader can size its buffer with it.
    #[must_use]
    pub fn bytes_wanted(&self) -> usize {
        self.bytes_wanted
    }

    /// The argument that has arrived only in part, if its length is known.
    #[must_use]
    pub fn incomplete_bulk(&self) -> Option<IncompleteBulk> {
        self.place.bulk_len.map(|len| IncompleteBulk { index: self.partial.len(), start: self.place.pos, len })
    }

    /// Removes the parsed part of an incomplete request from `buf`, which begins with that request.
    /// [`next`](Self::next) then still finds the request's end, but not its arguments.
    pub fn discard_parsed_part(&mut self, buf: &mut Vec<u8>) {
        let Cursor { pos: pos @ 1.., bulk_len, args_left, .. } = self.place else { return };
        let of_bulk = bulk_len.unwrap_or(0).min(buf.len().saturating_sub(pos));
        // `pos` 0 would tell the parser that a new request begins. So keep one parsed byte, and set `pos` to 1.
        buf.drain(..buf.len().min(pos + of_bulk - 1));
        self.place = Cursor { pos: 1, scanned: 0, args_left, bulk_len: bulk_len.map(|len| len - of_bulk) };
        self.partial.clear();
    }

    /// Parses the next request of `buf`, which begins at offset `from`.
    ///
    /// On [`ParseStep::Request`] the ranges of the arguments (offsets in `buf`) were appended to `args`. On
    /// [`ParseStep::Incomplete`] `args` is unchanged, and the parser keeps its position relative to `from`. The next
    /// call must pass a buffer that holds the same unconsumed bytes, and more of them, at its `from`. So a request that
    /// arrives in many reads is parsed only once.
    ///
    /// # Errors
    /// A [`ProtocolError`] ends the stream. Send it, close the connection, and drop the parser.
    #[inline(always)]
    pub fn next(&mut self, buf: &[u8], from: usize, args: &mut Vec<ArgRange>) -> Result<ParseStep, ProtocolError> {
        let rest = buf.get(from..).unwrap_or_default();
        if self.place.pos == 0
            && self.place.scanned == 0
            && let Some((argc, header_len)) = parse_short_header(b'*', rest)
            && argc.wrapping_sub(1) < self.limits.args_max
            && buf.len() <= u32::MAX as usize
        {
            let before = args.len();
            let mut place = Cursor { pos: header_len, args_left: argc, ..Cursor::default() };
            self.take_short_bulks(rest, from, &mut place, args);
            if place.args_left == 0 {
                return Ok(ParseStep::Request { argc, end: from + place.pos });
            }
            self.save_partial_request(place, from, args, before);
        }

        self.parse_general_path(buf, from, args)
    }

    /// The fast path: takes arguments that are complete and have headers of up to four digits, which is nearly all of
    /// them. Adds `base` to their offsets.
    #[inline(always)]
    fn take_short_bulks(&self, rest: &[u8], base: usize, place: &mut Cursor, args: &mut Vec<ArgRange>) {
        let bulk_len_max = self.limits.bulk_len_max;
        let mut pos = place.pos;
        let mut left = place.args_left;
        let mut unread = rest.get(pos..).unwrap_or_default();

        while left > 0 {
            let Some((len, header_len)) = parse_short_header(b'$', unread) else { break };
            let Some((b"\r\n", behind)) = unread.get(header_len + len..).and_then(<[u8]>::split_first_chunk) else {
                break;
            };
            if len > bulk_len_max {
                break;
            }

            let start = pos + header_len;
            let end = start + len;
            unread = behind;
            args.push(ArgRange { start: (base + start) as u32, end: (base + end) as u32 });
            pos = end + 2;
            left -= 1;
        }

        place.pos = pos;
        place.args_left = left;
    }

    /// Stores the position in a request that the fast path could not finish.
    #[cold]
    fn save_partial_request(&mut self, place: Cursor, from: usize, args: &mut Vec<ArgRange>, before: usize) {
        let from = from as u32;
        let taken = args.drain(before..);
        self.partial.extend(taken.map(|arg| ArgRange { start: arg.start - from, end: arg.end - from }));
        self.place = place;
    }

    /// The general path: starts or continues a request of any kind.
    fn parse_general_path(
        &mut self,
        buf: &[u8],
        from: usize,
        args: &mut Vec<ArgRange>,
    ) -> Result<ParseStep, ProtocolError> {
        let rest = buf.get(from..).unwrap_or_default();
        if buf.len() > u32::MAX as usize {
            return Err(ProtocolError::InvalidBulkLength);
        }

        self.bytes_wanted = 0;
        if self.place.pos == 0 {
            match rest.first() {
                None => return Ok(ParseStep::Incomplete),
                Some(b'*') => {}
                Some(_) => return self.take_inline(rest, from),
            }

            let Some((count, behind)) = self.take_header(rest, 0, ProtocolError::TooBigMultibulkCount)? else {
                return Ok(ParseStep::Incomplete);
            };
            let count = number::parse_i64(count).ok_or(ProtocolError::InvalidMultibulkLength)?;

            // Redis ignores negative counts, too.
            let argc = usize::try_from(count.max(0)).unwrap_or(usize::MAX);
            if argc == 0 {
                self.place = Cursor::default();
                return Ok(ParseStep::Request { argc: 0, end: from + behind });
            }
            if argc > self.limits.args_max {
                return Err(self.limits.too_many_args_error());
            }
            self.place = Cursor { pos: behind, args_left: argc, ..Cursor::default() };
        }

        self.take_bulks(rest, from, args)
    }

    /// Parses the remaining arguments of the request, from the position in `self.place`.
    fn take_bulks(&mut self, rest: &[u8], from: usize, args: &mut Vec<ArgRange>) -> Result<ParseStep, ProtocolError> {
        while self.place.args_left > 0 {
            let bulk_len = match self.place.bulk_len {
                Some(bulk_len) => bulk_len,
                None => match self.take_bulk_header(rest)? {
                    Some(bulk_len) => bulk_len,
                    None => return Ok(ParseStep::Incomplete),
                },
            };

            let start = self.place.pos;
            let end = start.saturating_add(bulk_len);
            // Reject an argument whose end would not fit into the 32-bit offsets of `ArgRange`.
            if end > u32::MAX as usize - 2 {
                return Err(ProtocolError::InvalidBulkLength);
            }
            if end + 2 > rest.len() {
                self.bytes_wanted = end + 2 - rest.len();
                return Ok(ParseStep::Incomplete);
            }
            if rest.get(end..end + 2) != Some(b"\r\n") {
                return Err(ProtocolError::InvalidLineEnd);
            }

            self.partial.push(ArgRange { start: start as u32, end: end as u32 });
            self.place = Cursor { pos: end + 2, args_left: self.place.args_left - 1, ..Cursor::default() };
        }

        let argc = self.partial.len();
        let shift = from as u32;
        args.extend(self.partial.drain(..).map(|arg| ArgRange { start: arg.start + shift, end: arg.end + shift }));
        self.partial.shrink_to(PARTIAL_CAPACITY_KEPT);

        let end = from + self.place.pos;
        self.place = Cursor::default();
        Ok(ParseStep::Request { argc, end })
    }

    /// Parses the `$` header of the next argument, and returns the argument's length. `None`: the header is incomplete.
    fn take_bulk_header(&mut self, rest: &[u8]) -> Result<Option<usize>, ProtocolError> {
        let pos = self.place.pos;
        match rest.get(pos) {
            None => return Ok(None),
            Some(b'$') => {}
            Some(other) => return Err(ProtocolError::ExpectedDollar(*other)),
        }

        let Some((length, behind)) = self.take_header(rest, pos, ProtocolError::TooBigBulkCount)? else {
            return Ok(None);
        };
        let length = number::parse_i64(length).ok_or(ProtocolError::InvalidBulkLength)?;
        let length = usize::try_from(length).map_err(|_| ProtocolError::InvalidBulkLength)?;
        if length > self.limits.bulk_len_max {
            return Err(self.limits.bulk_too_long_error());
        }

        self.place.pos = behind;
        self.place.bulk_len = Some(length);
        Ok(Some(length))
    }

    /// The header line at `pos`, without its first byte and its line end, and the offset after it. `None` while the
    /// line is incomplete.
    fn take_header<'a>(
        &mut self,
        rest: &'a [u8],
        pos: usize,
        too_big: ProtocolError,
    ) -> Result<Option<(&'a [u8], usize)>, ProtocolError> {
        let Some(end) = self.find_line_end(rest, pos, b'\r', too_big)? else { return Ok(None) };
        match rest.get(end + 1) {
            Some(b'\n') => Ok(Some((rest.get(pos + 1..end).unwrap_or_default(), end + 2))),
            Some(_) => Err(ProtocolError::InvalidLineEnd),
            None => Ok(None),
        }
    }

    /// The offset of the first `wanted` byte at or after `pos`, if it has arrived. Fails with `too_big` if the line is
    /// longer than `inline_len_max`. Bytes after the line do not count, so the result does not depend on how the stream
    /// was split into reads.
    fn find_line_end(
        &mut self,
        rest: &[u8],
        pos: usize,
        wanted: u8,
        too_big: ProtocolError,
    ) -> Result<Option<usize>, ProtocolError> {
        let searched_from = pos.max(self.place.scanned);
        let limit = pos.saturating_add(self.limits.inline_len_max).saturating_add(1);
        let window = rest.get(searched_from..rest.len().min(limit)).unwrap_or_default();

        match window.iter().position(|byte| *byte == wanted) {
            Some(offset) => {
                self.place.scanned = searched_from + offset;
                Ok(Some(searched_from + offset))
            }
            None if rest.len() >= limit => Err(too_big),
            None => {
                self.place.scanned = rest.len();
                Ok(None)
            }
        }
    }

    /// Reads an inline request.
    #[cold]
    fn take_inline(&mut self, rest: &[u8], from: usize) -> Result<ParseStep, ProtocolError> {
        let Some(newline) = self.find_line_end(rest, 0, b'\n', ProtocolError::TooBigInline)? else {
            return Ok(ParseStep::Incomplete);
        };
        let line = rest.get(..newline).unwrap_or_default();
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        let args = inline::split_words(line)?;
        self.place = Cursor::default();
        let end = from + newline + 1;
        if args.is_empty() { Ok(ParseStep::Request { argc: 0, end }) } else { Ok(ParseStep::Inline { args, end }) }
    }
}

/// Parses a header of up to four digits, such as `*3\r\n` or `$16\r\n`. Returns its number, and its length in bytes.
/// `None` means that the general path must parse the header, not that it is malformed. That is also the result if
/// `rest` has fewer than five bytes.
#[inline(always)]
fn parse_short_header(kind: u8, rest: &[u8]) -> Option<(usize, usize)> {
    let [first, a, b, c, d] = rest.first_chunk::<5>()?;
    let high = a.wrapping_sub(b'0');
    if *first != kind || high > 9 {
        return None;
    }
    if *b == b'\r' {
        return (*c == b'\n').then_some((usize::from(high), 4));
    }

    let low = b.wrapping_sub(b'0');
    if low > 9 || high == 0 {
        return None;
    }
    let number = usize::from(high) * 10 + usize::from(low);
    if *c == b'\r' {
        return (*d == b'\n').then_some((number, 5));
    }

    let append = |number: usize, digit: u8| number * 10 + usize::from(digit - b'0');
    match *rest.get(3..)? {
        [b'0'..=b'9', b'\r', b'\n', ..] => Some((append(number, *c), 6)),
        [b'0'..=b'9', b'0'..=b'9', b'\r', b'\n', ..] => Some((append(append(number, *c), *d), 7)),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
