//! Integers in the protocol's headers and in arguments.

/// Parses a decimal integer that fills `text` completely, in the one spelling the protocol allows: an optional `-`, no
/// `+`, no leading zeros, no blanks, no `-0`.
#[inline]
#[must_use]
pub fn parse_i64(text: &[u8]) -> Option<i64> {
    let (negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        digits => (false, digits),
    };
    match digits {
        [b'0'] if !negative => return Some(0),
        [b'1'..=b'9', ..] if digits.len() <= 19 => {}
        _ => return None,
    }

    let mut magnitude: u64 = 0;
    for &byte in digits {
        let digit = byte.wrapping_sub(b'0');
        if digit > 9 {
            return None;
        }
        // This cannot overflow: there are at most 19 digits, and a u64 holds 10^19.
        magnitude = magnitude * 10 + u64::from(digit);
    }

    if negative { 0i64.checked_sub_unsigned(magnitude) } else { i64::try_from(magnitude).ok() }
}

#[cfg(test)]
mod tests {
    use super::parse_i64;

    #[test]
    fn only_the_canonical_spelling_is_a_number() {
        assert_eq!(parse_i64(b"0"), Some(0));
        assert_eq!(parse_i64(b"-1"), Some(-1));
        assert_eq!(parse_i64(b"9223372036854775807"), Some(i64::MAX));
        assert_eq!(parse_i64(b"-9223372036854775808"), Some(i64::MIN));
        let refused: [&[u8]; 9] =
            [b"", b"-", b"-0", b"+1", b"01", b" 1", b"1 ", b"9223372036854775808", b"-9223372036854775809"];
        for text in refused {
            assert_eq!(parse_i64(text), None, "{}", text.escape_ascii());
        }
    }
}
