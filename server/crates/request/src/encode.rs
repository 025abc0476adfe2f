//! Encodes requests for other nodes.

use rondache_protocol::{
    command,
    resp::request::{ParseStep, RequestLimits, RequestParser},
};

use crate::{args::Args, keys::Split, timeout};

/// Encodes words as a request.
pub fn write_request<'a>(words: impl ExactSizeIterator<Item = &'a [u8]>, out: &mut Vec<u8>) {
    write_header(b'*', words.len(), out);
    words.for_each(|word| write_bulk_string(word, out));
}

fn write_header(kind: u8, count: usize, out: &mut Vec<u8>) {
    out.push(kind);
    out.extend_from_slice(itoa::Buffer::new().format(count).as_bytes());
    out.extend_from_slice(b"\r\n");
}

fn write_bulk_string(word: &[u8], out: &mut Vec<u8>) {
    write_header(b'$', word.len(), out);
    // Without some room behind a long value, its line end or an option would move it into a buffer of twice the size.
    out.reserve(word.len() + word.len() / 64);
    out.extend_from_slice(word);
    out.extend_from_slice(b"\r\n");
}

/// Encodes a multi-key command with only the keys of one slot. `of_slot` has the slot and the index of each such key.
pub fn write_subrequest_for_slot(args: &Args<'_>, split: Split, of_slot: &[(u16, u32)], out: &mut Vec<u8>) {
    let keys = split.key_args(args);
    write_header(b'*', args.len() - keys.len() + of_slot.len() * split.step, out);
    write_bulk_string(args.get(0), out);
    if split.count.is_some() {
        write_bulk_string(itoa::Buffer::new().format(of_slot.len()).as_bytes(), out);
    }
    for (_, key) in of_slot {
        let first = keys.start + *key as usize * split.step;
        (first..first + split.step).for_each(|index| write_bulk_string(args.get(index), out));
    }
    args.from(keys.end).for_each(|option| write_bulk_string(option, out));
}

/// The number in a reply's first line, and what follows the line.
pub fn parse_reply_header(reply: &[u8]) -> Option<(i64, &[u8])> {
    let end = memchr::memchr(b'\r', reply)?;
    let number = std::str::from_utf8(reply.get(1..end)?).ok()?.parse().ok()?;
    Some((number, reply.get(end + 2..)?))
}

/// Longest payload of a frame: the longest request or reply, and some headroom.
pub const FRAME_LEN_MAX: usize = 1 << 31;

/// Encodes a blocking command as a request with another timeout. `None`: for ever.
pub fn request_with_timeout(command: u16, args: &Args<'_>, timeout_ms: Option<u64>) -> Vec<u8> {
    let spec = command::spec(command);
    let at = spec.timeout_index(args.len(), |index| args.get(index));
    let timeout = timeout::timeout_text(spec, timeout_ms);
    let words = args.from(0).enumerate().map(|(index, word)| if Some(index) == at { timeout.as_bytes() } else { word });
    let mut request = Vec::new();
    write_request(words, &mut request);
    request
}

/// Re-encodes a blocking request with another timeout. Returns `None` if the request is invalid.
pub fn reencode_with_timeout(request: &[u8], timeout_ms: u64) -> Option<Vec<u8>> {
    let mut ranges = Vec::new();
    let parsed = RequestParser::new(RequestLimits::for_accepted_requests()).next(request, 0, &mut ranges);
    let Ok(ParseStep::Request { .. }) = parsed else { return None };
    let args = Args::new(request, &ranges);
    Some(request_with_timeout(command::lookup(args.get(0))?, &args, Some(timeout_ms)))
}
