//! A sorted array of integers. All have the width that the widest of them needs: two, four or eight bytes.

use crate::types::flat::Buffer;

/// Sorted integers in one allocation: a byte for the width, then the little-endian numbers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct IntSet {
    pub(super) bytes: Buffer,
}

/// Bytes that a number needs.
fn width_of(number: i64) -> usize {
    if i16::try_from(number).is_ok() {
        2
    } else if i32::try_from(number).is_ok() {
        4
    } else {
        8
    }
}

fn write_int_le(out: &mut [u8], number: i64) {
    let width = out.len();
    out.copy_from_slice(&number.to_le_bytes()[..width]);
}

impl IntSet {
    #[inline]
    fn width(&self) -> usize {
        self.bytes.first().map_or(2, |&width| usize::from(width))
    }

    pub(super) fn len(&self) -> usize {
        self.bytes.len().saturating_sub(1) / self.width()
    }

    #[inline]
    pub(super) fn get(&self, index: usize) -> Option<i64> {
        let width = self.width();
        let at = 1 + index * width;
        match *self.bytes.get(at..at + width)? {
            [a, b] => Some(i64::from(i16::from_le_bytes([a, b]))),
            [a, b, c, d] => Some(i64::from(i32::from_le_bytes([a, b, c, d]))),
            [a, b, c, d, e, f, g, h] => Some(i64::from_le_bytes([a, b, c, d, e, f, g, h])),
            _ => None,
        }
    }

    /// Index of a number, or where it would be inserted.
    fn search(&self, number: i64) -> Result<usize, usize> {
        let mut low = 0;
        let mut high = self.len();
        while low < high {
            let middle = usize::midpoint(low, high);
            match self.get(middle) {
                Some(found) if found == number => return Ok(middle),
                Some(found) if found < number => low = middle + 1,
                _ => high = middle,
            }
        }
        Err(low)
    }

    pub(super) fn contains(&self, number: i64) -> bool {
        width_of(number) <= self.width() && self.search(number).is_ok()
    }

    /// Adds a number. Returns whether it is new.
    pub(super) fn insert(&mut self, number: i64) -> bool {
        let Err(index) = self.search(number) else {
            return false;
        };

        if self.bytes.is_empty() {
            self.bytes.push(width_of(number) as u8);
        }
        let width = self.width();
        if width_of(number) > width {
            self.widen_and_insert(index, number);
            return true;
        }

        let at = 1 + index * width;
        write_int_le(self.bytes.resize_range(at..at, width), number);
        true
    }

    /// Rewrites all numbers in the width of `number`, and inserts it at `index`.
    fn widen_and_insert(&mut self, index: usize, number: i64) {
        let width = width_of(number);
        let mut bytes = vec![0; 1 + (self.len() + 1) * width];
        bytes[0] = width as u8;
        let before = self.iter().take(index);
        let numbers = before.chain([number]).chain(self.iter().skip(index));
        for (out, number) in bytes[1..].chunks_exact_mut(width).zip(numbers) {
            write_int_le(out, number);
        }
        self.bytes = Buffer(bytes);
    }

    /// Removes a number. Returns whether it was present. The width never shrinks.
    pub(super) fn remove(&mut self, number: i64) -> bool {
        let Ok(index) = self.search(number) else {
            return false;
        };
        let width = self.width();
        let at = 1 + index * width;
        self.bytes.resize_range(at..at + width, 0);
        true
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = i64> {
        (0..self.len()).map_while(|index| self.get(index))
    }

    pub(super) fn memory_usage(&self) -> usize {
        self.bytes.memory_usage()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;
    use rondache_common::number::parse_i64;

    use super::*;

    fn number() -> impl Strategy<Value = i64> {
        prop_oneof![4 => -50..50_i64, 1 => any::<i32>().prop_map(i64::from), 1 => any::<i64>()]
    }

    proptest! {
        #[test]
        fn any_sequence_of_edits_matches_a_sorted_set(
            ops in proptest::collection::vec((any::<bool>(), number()), 0..200),
        ) {
            let mut set = IntSet::default();
            let mut model = BTreeSet::new();

            for (adds, number) in ops {
                if adds {
                    prop_assert_eq!(set.insert(number), model.insert(number));
                } else {
                    prop_assert_eq!(set.remove(number), model.remove(&number));
                }
                prop_assert_eq!(set.contains(number), adds);
                prop_assert_eq!(set.len(), model.len());
            }

            prop_assert!(set.iter().eq(model.iter().copied()));
        }

        #[test]
        fn only_canonical_texts_are_integers(text in "-?[0-9]{0,21}") {
            let canonical = text.parse::<i64>().ok().filter(|number| number.to_string() == text);
            prop_assert_eq!(parse_i64(text.as_bytes()), canonical);
        }
    }

    #[test]
    fn the_bounds_of_64_bits_parse() {
        for number in [i64::MIN, i64::MAX, 0, -1] {
            assert_eq!(parse_i64(number.to_string().as_bytes()), Some(number));
        }
        assert_eq!(parse_i64(b"9223372036854775808"), None);
        assert_eq!(parse_i64(b"+1"), None);
    }
}
