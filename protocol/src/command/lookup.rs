//! Finds a command's index by its name, in any case. No allocation, one multiplication, usually one probe.

use super::{COUNT, spec::CommandSpec};

/// The number of buckets in the hash table: a power of two. Most of them stay empty.
const BUCKET_COUNT: usize = 1024;
const _: () = assert!(COUNT * 3 < BUCKET_COUNT && COUNT < VACANT as usize);
const VACANT: u16 = u16::MAX;

/// The part of a name that is hashed and compared: its length, and its first and last eight bytes in lowercase. For
/// names of up to 16 bytes that is the whole name.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Fingerprint {
    head: u64,
    tail: u64,
    len: usize,
}

const EXACT_FINGERPRINT_LEN_MAX: usize = 16;

impl Fingerprint {
    #[inline(always)]
    const fn of(name: &[u8]) -> Self {
        let len = name.len();
        let (head, tail) = match (name.first_chunk::<8>(), name.last_chunk::<8>()) {
            (Some(head), Some(tail)) => (u64::from_le_bytes(*head), u64::from_le_bytes(*tail)),
            _ => match (name.first_chunk::<4>(), name.last_chunk::<4>()) {
                (Some(head), Some(tail)) => (u32::from_le_bytes(*head) as u64, u32::from_le_bytes(*tail) as u64),
                _ => match name {
                    [a] => (*a as u64, 0),
                    [a, b] => (*a as u64, *b as u64),
                    [a, b, c] => (*a as u64 | (*b as u64) << 8, *c as u64),
                    _ => (0, 0),
                },
            },
        };
        Self { head: lowercase(head), tail: lowercase(tail), len }
    }

    #[inline(always)]
    const fn bucket_index(self) -> usize {
        let mixed = (self.head ^ self.tail.rotate_left(23) ^ self.len as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        (mixed >> 32) as usize % BUCKET_COUNT
    }
}

/// Folds `A`–`Z` in the eight bytes of a word to lowercase and leaves all other bytes alone.
#[inline(always)]
const fn lowercase(word: u64) -> u64 {
    const fn repeat_byte(byte: u8) -> u64 {
        u64::from_ne_bytes([byte; 8])
    }
    let low_bits = word & repeat_byte(0x7f);
    // `from_a` has the top bit set in each byte that is `A` or above. `beyond_z` has it set in each byte above `Z`.
    let from_a = low_bits + repeat_byte(0x80 - b'A');
    let beyond_z = low_bits + repeat_byte(0x80 - b'Z' - 1);
    let is_upper = (from_a ^ beyond_z) & !word & repeat_byte(0x80);
    word | is_upper >> 2
}

struct Bucket {
    fingerprint: Fingerprint,
    index: u16,
}

static TABLE: [Bucket; BUCKET_COUNT] = build_lookup_table(&super::COMMANDS);

const fn build_lookup_table(commands: &[CommandSpec]) -> [Bucket; BUCKET_COUNT] {
    let vacant = Fingerprint { head: 0, tail: 0, len: 0 };
    let mut table =
        [const { Bucket { fingerprint: Fingerprint { head: 0, tail: 0, len: 0 }, index: VACANT } }; BUCKET_COUNT];

    let mut index = 0;
    while index < commands.len() {
        let fingerprint = Fingerprint::of(commands[index].name.as_bytes());
        assert!(fingerprint.len > vacant.len, "a command without a name");

        let mut place = fingerprint.bucket_index();
        while table[place].index != VACANT {
            place = (place + 1) % BUCKET_COUNT;
        }
        table[place] = Bucket { fingerprint, index: index as u16 };
        index += 1;
    }
    table
}

/// The index of the command with this name, in any case.
#[inline(always)]
#[must_use]
pub fn lookup(name: &[u8]) -> Option<u16> {
    let fingerprint = Fingerprint::of(name);
    let mut place = fingerprint.bucket_index();
    loop {
        let Bucket { fingerprint: found, index } = &TABLE[place];
        if *index == VACANT {
            return None;
        }
        if *found == fingerprint
            && (name.len() <= EXACT_FINGERPRINT_LEN_MAX
                || super::spec(*index).name.as_bytes().eq_ignore_ascii_case(name))
        {
            return Some(*index);
        }
        place = (place + 1) % BUCKET_COUNT;
    }
}
