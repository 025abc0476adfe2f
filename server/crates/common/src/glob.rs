//! Glob patterns, as in KEYS, SCAN and PSUBSCRIBE.
//!
//! `*` matches any number of bytes, `?` any one byte, `[a-c]` and `[^a]` one byte inside or outside of a set, and `\`
//! makes the next byte literal. Patterns match bytes, not characters.

/// Whether `pattern` matches the whole of `text`. With `nocase`, ASCII letters match in either case.
///
/// Takes at most `pattern.len() × text.len()` steps, and no recursion. Only the last `*` is ever retried, because
/// everything before it has already matched as early as possible.
pub fn matches(pattern: &[u8], text: &[u8], nocase: bool) -> bool {
    let mut at = 0;
    let mut position = 0;
    // The positions in the pattern and in the text just after the last `*`. After a mismatch, that `*` consumes one
    // more byte, and matching resumes from there.
    let mut retry: Option<(usize, usize)> = None;

    loop {
        if pattern.get(at) == Some(&b'*') {
            while pattern.get(at) == Some(&b'*') {
                at += 1;
            }
            if at == pattern.len() {
                return true;
            }
            retry = Some((at, position));
            continue;
        }

        let step = match text.get(position) {
            None if at == pattern.len() => return true,
            // The text has ended before the pattern. Do not backtrack: a longer `*` match would leave even less text.
            None => return false,
            Some(_) if at == pattern.len() => None,
            Some(&byte) => match_first_token(&pattern[at..], byte, nocase),
        };
        match (step, retry) {
            (Some(length), _) => {
                at += length;
                position += 1;
            }
            (None, Some((star, from))) => {
                retry = Some((star, from + 1));
                at = star;
                position = from + 1;
            }
            (None, None) => return false,
        }
    }
}

/// Whether the pattern has no special bytes, and so matches exactly one text.
pub fn is_literal(pattern: &[u8]) -> bool {
    memchr::memchr3(b'*', b'?', b'[', pattern).is_none() && memchr::memchr(b'\\', pattern).is_none()
}

/// Matches `byte` against the first element of a pattern, which must not be empty or start with a star. Returns the
/// element's length, or `None` if it does not match.
fn match_first_token(pattern: &[u8], byte: u8, nocase: bool) -> Option<usize> {
    match pattern {
        [b'?', ..] => Some(1),
        [b'[', rest @ ..] => {
            let (inside, length) = match_char_class(rest, byte, nocase);
            inside.then_some(length + 1)
        }
        [b'\\', literal, ..] => bytes_match(*literal, byte, nocase).then_some(2),
        [literal, ..] => bytes_match(*literal, byte, nocase).then_some(1),
        [] => None,
    }
}

/// Matches `byte` against a set whose opening bracket was removed. Returns whether it matches, and the set's length
/// including its closing bracket. A set without a closing bracket extends to the end of the pattern.
fn match_char_class(set: &[u8], byte: u8, nocase: bool) -> (bool, usize) {
    let negated = set.first() == Some(&b'^');
    let mut at = usize::from(negated);
    let mut found = false;
    loop {
        match &set[at..] {
            [] => break,
            [b'\\', literal, ..] => {
                // An escaped byte in a set is compared exactly, even with `nocase`, as in Redis.
                found |= *literal == byte;
                at += 2;
            }
            [b']', ..] => {
                at += 1;
                break;
            }
            [from, b'-', to, ..] => {
                found |= in_range(*from, *to, byte, nocase);
                at += 3;
            }
            [literal, ..] => {
                found |= bytes_match(*literal, byte, nocase);
                at += 1;
            }
        }
    }

    (found != negated, at)
}

/// Whether `byte` is between the two ends, which may be in either order.
fn in_range(from: u8, to: u8, byte: u8, nocase: bool) -> bool {
    let low = from.min(to);
    let high = from.max(to);
    if nocase {
        (low.to_ascii_lowercase()..=high.to_ascii_lowercase()).contains(&byte.to_ascii_lowercase())
    } else {
        (low..=high).contains(&byte)
    }
}

fn bytes_match(a: u8, b: u8, nocase: bool) -> bool {
    a == b || (nocase && a.eq_ignore_ascii_case(&b))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn matches_case_sensitive(pattern: &str, text: &str) -> bool {
        matches(pattern.as_bytes(), text.as_bytes(), false)
    }

    #[test]
    fn patterns_match_what_they_should() {
        let table = [
            ("", ""),
            ("*", ""),
            ("**", "abc"),
            ("foo*", "foobar"),
            ("*bar", "foobar"),
            ("f*o*r", "foobar"),
            ("h?llo", "hello"),
            ("h[ae]llo", "hallo"),
            ("h[^e]llo", "hallo"),
            ("h[a-c]llo", "hbllo"),
            ("h[c-a]llo", "hbllo"),
            ("a\\*c", "a*c"),
            ("a\\", "a\\"),
            ("[\\]]", "]"),
            ("[a", "a"),
            ("a[^", "ab"),
            ("*a*b", "aab"),
            ("*?", "a"),
            ("[a-]", "a"),
        ];
        for (pattern, text) in table {
            assert!(matches_case_sensitive(pattern, text), "{pattern} should match {text}");
        }
    }

    #[test]
    fn patterns_do_not_match_other_texts() {
        let table = [
            ("", "a"),
            ("a", ""),
            ("?", ""),
            ("h?llo", "hllo"),
            ("h[^e]llo", "hello"),
            ("h[a-b]llo", "hcllo"),
            ("a\\*c", "abc"),
            ("foo*", "fo"),
            ("*a", "ab"),
            ("[", "a"),
            ("[]", "a"),
            ("a*b", "a"),
        ];
        for (pattern, text) in table {
            assert!(!matches_case_sensitive(pattern, text), "{pattern} should not match {text}");
        }
    }

    #[test]
    fn case_is_ignored_only_when_asked() {
        assert!(matches(b"HeL[L-M]o*", b"hEllO!", true));
        assert!(!matches(b"HeLlo", b"hello", false));
    }

    #[test]
    fn many_stars_do_not_take_exponential_time() {
        let text = vec![b'a'; 50_000];
        let pattern = [b"a*".repeat(100), b"b".to_vec()].concat();
        assert!(!matches(&pattern, &text, false));
    }

    #[test]
    fn literals_are_distinguished_from_patterns() {
        assert!(is_literal(b"user:1"));
        for pattern in ["a*", "a?", "[a]", "a\\b"] {
            assert!(!is_literal(pattern.as_bytes()), "{pattern}");
        }
    }

    /// The obvious definition, which takes exponential time, for comparison.
    fn naive_matches(pattern: &[u8], text: &[u8]) -> bool {
        match (pattern, text) {
            ([], []) => true,
            ([b'*', rest @ ..], _) => {
                naive_matches(rest, text) || (!text.is_empty() && naive_matches(pattern, &text[1..]))
            }
            ([], _) | (_, []) => false,
            (_, [byte, after @ ..]) => {
                match_first_token(pattern, *byte, false).is_some_and(|length| naive_matches(&pattern[length..], after))
            }
        }
    }

    proptest! {
        #[test]
        fn retrying_only_the_last_star_loses_nothing(pattern in "[ab*?\\[\\]^\\\\-]{0,10}", text in "[ab]{0,10}") {
            prop_assert_eq!(matches(pattern.as_bytes(), text.as_bytes(), false), naive_matches(pattern.as_bytes(), text.as_bytes()));
        }
    }
}
