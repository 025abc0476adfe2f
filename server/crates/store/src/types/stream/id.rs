//! The id of an entry: a time in milliseconds, and a number among the entries of that time.

use std::fmt;

use rondache_protocol::time::UnixTime;

/// Bytes of the longest id: twice the digits of a `u64`, and a hyphen.
const TEXT_LEN_MAX: usize = 41;

/// An entry's id. Ids of one stream always ascend.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Id {
    /// Usually the Unix time in milliseconds at which the entry was added.
    pub ms: u64,
    /// The number among the entries with the same time.
    pub seq: u64,
}

impl Id {
    /// The lowest id. No entry has it, so it also stands for "none".
    pub const MIN: Self = Self { ms: 0, seq: 0 };
    /// The highest id.
    pub const MAX: Self = Self { ms: u64::MAX, seq: u64::MAX };

    /// The id after this one.
    pub const fn next(self) -> Option<Self> {
        match (self.seq.checked_add(1), self.ms.checked_add(1)) {
            (Some(seq), _) => Some(Self { seq, ..self }),
            (None, Some(ms)) => Some(Self { ms, seq: 0 }),
            (None, None) => None,
        }
    }

    /// The id before this one.
    pub const fn previous(self) -> Option<Self> {
        match (self.seq.checked_sub(1), self.ms.checked_sub(1)) {
            (Some(seq), _) => Some(Self { seq, ..self }),
            (None, Some(ms)) => Some(Self { ms, seq: u64::MAX }),
            (None, None) => None,
        }
    }

    /// The id of an entry that is added at `now` behind the one with this id. Ids never go back, even if the clock
    /// does.
    pub const fn next_at(self, now: UnixTime) -> Option<Self> {
        if now.as_ms() > self.ms { Some(Self { ms: now.as_ms(), seq: 0 }) } else { self.next() }
    }

    /// Parses `ms-seq`, or `ms` alone with `missing_seq` as its sequence number.
    pub fn parse(text: &[u8], missing_seq: u64) -> Option<Self> {
        match text.iter().position(|&byte| byte == b'-') {
            Some(at) => Some(Self { ms: parse_number(&text[..at])?, seq: parse_number(&text[at + 1..])? }),
            None => Some(Self { ms: parse_number(text)?, seq: missing_seq }),
        }
    }

    /// The text `ms-seq`.
    pub fn text(self) -> IdText {
        let mut text = IdText { bytes: [0; TEXT_LEN_MAX], len: 0 };
        text.push(itoa::Buffer::new().format(self.ms).as_bytes());
        text.push(b"-");
        text.push(itoa::Buffer::new().format(self.seq).as_bytes());
        text
    }
}

/// Parses decimal digits. Unlike most numbers of commands, those of ids may begin with zeros.
fn parse_number(digits: &[u8]) -> Option<u64> {
    let add = |number: u64, byte: &u8| {
        let digit = byte.wrapping_sub(b'0');
        if digit > 9 {
            return None;
        }
        number.checked_mul(10)?.checked_add(u64::from(digit))
    };
    if digits.is_empty() { None } else { digits.iter().try_fold(0, add) }
}

/// The text of an id, without an allocation.
#[derive(Clone, Copy)]
pub struct IdText {
    bytes: [u8; TEXT_LEN_MAX],
    len: usize,
}

impl IdText {
    fn push(&mut self, part: &[u8]) {
        if let Some(place) = self.bytes.get_mut(self.len..self.len + part.len()) {
            place.copy_from_slice(part);
            self.len += part.len();
        }
    }

    /// The text.
    pub fn as_bytes(&self) -> &[u8] {
        self.bytes.get(..self.len).unwrap_or_default()
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.ms, self.seq)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_of_an_id_is_parsed_to_the_same_id() {
        for id in [Id::MIN, Id::MAX, Id { ms: 1_700_000_000_000, seq: 7 }] {
            assert_eq!(id.text().as_bytes(), id.to_string().as_bytes());
            assert_eq!(Id::parse(id.text().as_bytes(), 3), Some(id));
        }
        assert_eq!(Id::parse(b"007", 3), Some(Id { ms: 7, seq: 3 }));
        for invalid in ["", "-", "1-", "-1", "1-2-3", "1-x", " 1", "18446744073709551616", "1-18446744073709551616"] {
            assert_eq!(Id::parse(invalid.as_bytes(), 0), None, "{invalid}");
        }
    }

    #[test]
    fn neighbours_cross_the_millisecond() {
        let last = Id { ms: 4, seq: u64::MAX };
        assert_eq!(last.next(), Some(Id { ms: 5, seq: 0 }));
        assert_eq!(Id { ms: 5, seq: 0 }.previous(), Some(last));
        assert_eq!((Id::MAX.next(), Id::MIN.previous()), (None, None));
    }

    #[test]
    fn new_id_is_higher_even_if_the_clock_went_back() {
        let last = Id { ms: 100, seq: 4 };
        assert_eq!(last.next_at(UnixTime::from_ms(101)), Some(Id { ms: 101, seq: 0 }));
        assert_eq!(last.next_at(UnixTime::from_ms(100)), Some(Id { ms: 100, seq: 5 }));
        assert_eq!(last.next_at(UnixTime::from_ms(3)), Some(Id { ms: 100, seq: 5 }));
        assert_eq!(Id::MAX.next_at(UnixTime::from_ms(3)), None);
    }
}
