//! The options and the reply of HSCAN, SSCAN and ZSCAN.

use rondache_protocol::resp::writer::ReplyWriter;
use rondache_request::{args::Args, error::CommandError};
use rondache_store::util::{glob, number};

/// The number of elements that a call without `COUNT` visits.
const COUNT_DEFAULT: usize = 10;

/// The type of collection, which decides the valid options.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ScannedType {
    /// `SSCAN`
    Set,
    /// `HSCAN`, which has `NOVALUES`.
    Hash,
    /// `ZSCAN`, which has `NOSCORES`.
    SortedSet,
}

/// The options of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ScanArgs<'a> {
    /// Return only elements that match this glob pattern.
    pub pattern: Option<&'a [u8]>,
    /// Visit about this many elements.
    pub count: usize,
    /// Leave out values or scores (`NOVALUES`, `NOSCORES`).
    pub(crate) only_names: bool,
}

impl<'a> ScanArgs<'a> {
    /// Parses the options, from the argument at `from` on.
    ///
    /// # Errors
    /// Unknown options, or a `COUNT` that is not a positive integer.
    pub(crate) fn parse(args: &Args<'a>, from: usize, scanned: ScannedType) -> Result<Self, CommandError> {
        let mut options = Self { pattern: None, count: COUNT_DEFAULT, only_names: false };
        let mut at = from;
        while at < args.len() {
            let has_value = at + 1 < args.len();
            if has_value && args.is(at, "COUNT") {
                let count = args.integer(at + 1)?;
                options.count = usize::try_from(count).ok().filter(|&count| count > 0).ok_or(CommandError::Syntax)?;
                at += 2;
            } else if has_value && args.is(at, "MATCH") {
                options.pattern = Some(args.get(at + 1)).filter(|&pattern| pattern != b"*");
                at += 2;
            } else if args.is(at, "NOVALUES") {
                if scanned != ScannedType::Hash {
                    return Err(CommandError::coded("ERR NOVALUES option can only be used in HSCAN"));
                }
                options.only_names = true;
                at += 1;
            } else if args.is(at, "NOSCORES") {
                if scanned != ScannedType::SortedSet {
                    return Err(CommandError::coded("ERR NOSCORES option can only be used in ZSCAN"));
                }
                options.only_names = true;
                at += 1;
            } else {
                return Err(CommandError::Syntax);
            }
        }

        Ok(options)
    }

    /// Whether an element matches the pattern.
    pub(crate) fn matches(&self, name: &[u8]) -> bool {
        self.pattern.is_none_or(|pattern| glob::matches(pattern, name, false))
    }
}

/// Parses a cursor.
///
/// # Errors
/// The argument is not a valid cursor.
pub(crate) fn parse_cursor(args: &Args<'_>, index: usize) -> Result<u64, CommandError> {
    number::parse_u64(args.get(index)).ok_or(CommandError::coded("ERR invalid cursor"))
}

/// The reply for a missing key: the scan is complete.
pub(crate) fn reply_empty_page(reply: &mut ReplyWriter<'_>) {
    reply.array(2);
    reply.bulk(b"0");
    reply.array(0);
}

/// Writes the reply of one scan call: a cursor and an array. `visit` writes the array's elements, and returns the next
/// cursor and the number of elements that it wrote.
pub(crate) fn reply_page(reply: &mut ReplyWriter<'_>, visit: impl FnOnce(&mut ReplyWriter<'_>) -> (u64, usize)) {
    let from = reply.len();
    let (next_cursor, count) = visit(reply);
    // The cursor is known only now. Append the header with it, then rotate the header in front of the elements.
    let elements_end = reply.len();
    reply.array(2);
    reply.bulk(itoa::Buffer::new().format(next_cursor).as_bytes());
    reply.array(count);
    let head_len = reply.len() - elements_end;
    if let Some(page) = reply.buf().get_mut(from..) {
        page.rotate_right(head_len);
    }
}

#[cfg(test)]
mod tests {
    use rondache_protocol::resp::writer::RespVersion;
    use rondache_request::args::OwnedArgs;

    use super::*;

    fn parse(words: &[&str], scanned: ScannedType) -> Result<(Option<Vec<u8>>, usize, bool), CommandError> {
        let owned = OwnedArgs::from_parts(words);
        let options = ScanArgs::parse(&owned.as_args(), 0, scanned)?;
        Ok((options.pattern.map(<[u8]>::to_vec), options.count, options.only_names))
    }

    #[test]
    fn options_are_read_in_any_order_and_case() {
        let expected = (Some(b"a*".to_vec()), 7, true);
        assert_eq!(parse(&["novalues", "Count", "7", "MATCH", "a*"], ScannedType::Hash), Ok(expected));
        assert_eq!(parse(&[], ScannedType::Set), Ok((None, COUNT_DEFAULT, false)));
    }

    #[test]
    fn a_count_below_one_is_refused() {
        assert_eq!(parse(&["COUNT", "0"], ScannedType::Set), Err(CommandError::Syntax));
        assert_eq!(parse(&["COUNT", "x"], ScannedType::Set), Err(CommandError::NotInteger));
        assert_eq!(parse(&["COUNT"], ScannedType::Set), Err(CommandError::Syntax));
    }

    #[test]
    fn options_of_other_collections_are_refused() {
        assert!(parse(&["NOVALUES"], ScannedType::Set).is_err());
        assert!(parse(&["NOSCORES"], ScannedType::Hash).is_err());
        assert_eq!(parse(&["NOSCORES"], ScannedType::SortedSet), Ok((None, COUNT_DEFAULT, true)));
    }

    #[test]
    fn the_cursor_comes_before_the_elements() {
        let mut out = b"+OK\r\n".to_vec();
        reply_page(&mut ReplyWriter::new(&mut out, RespVersion::V2), |reply| {
            reply.bulk(b"a");
            (12, 1)
        });
        assert_eq!(out, b"+OK\r\n*2\r\n$2\r\n12\r\n*1\r\n$1\r\na\r\n");
    }
}
