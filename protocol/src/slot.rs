//! Slots: the 16,384 parts of the keyspace, computed as in Redis Cluster.

/// The number of slots.
pub const SLOTS: u16 = 16384;

/// The slot of a key in database 0: CRC16 of the key, or of its hash tag if it has one, modulo [`SLOTS`].
///
/// The hash tag is the text between the first `{` and the next `}`, unless it is empty. Keys with the same tag share a
/// slot: `{user1000}.followers` and `{user1000}.following`.
#[inline]
#[must_use]
pub fn slot_of(key: &[u8]) -> u16 {
    let (crc, has_brace) = crc16_and_has_brace(key);
    let crc = if has_brace { crc16(hashed_part(key)) } else { crc };
    crc & (SLOTS - 1)
}

/// The set of "whole" databases. Each keeps all its keys in one slot, so that a command may combine any of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "links", derive(serde::Serialize, serde::Deserialize))]
pub struct WholeDatabases(u16);

impl WholeDatabases {
    /// All but database 0.
    pub const ALL_BUT_DB_0: Self = Self::from_bits(!1);

    /// Builds the set from a bit mask: bit `n` is set if database `n` keeps all its keys in one slot.
    #[inline]
    #[must_use]
    pub const fn from_bits(bits: u16) -> Self {
        Self(bits)
    }

    /// One bit for each database.
    #[must_use]
    pub const fn bits(self) -> u16 {
        self.0
    }

    /// The database with this number.
    #[inline]
    #[must_use]
    pub const fn database(self, number: usize) -> Database {
        /// The distance between the slots of whole (unsharded) databases: [`SLOTS`] / golden ratio, which spreads them
        /// evenly over the slots.
        const STEP: usize = 10_126;
        let is_whole = number < u16::BITS as usize && self.0 >> number & 1 == 1;
        Database { whole: self, slot: if is_whole { Some((number * STEP % SLOTS as usize) as u16) } else { None } }
    }
}

impl Default for WholeDatabases {
    /// Databases 8 to 15.
    fn default() -> Self {
        Self(0xff00)
    }
}

/// A database, with the information needed to compute the slots of its keys. The default is database 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Database {
    whole: WholeDatabases,
    slot: Option<u16>,
}

impl Database {
    /// The slot of a key in this database.
    #[inline]
    #[must_use]
    pub fn slot_of(self, key: &[u8]) -> u16 {
        self.slot.unwrap_or_else(|| slot_of(key))
    }

    /// The single slot of a whole database. `None`: the keys are spread over all slots.
    #[inline]
    #[must_use]
    pub const fn whole_slot(self) -> Option<u16> {
        self.slot
    }

    /// Another database of the same cluster.
    #[must_use]
    pub const fn sibling_database(self, number: usize) -> Self {
        self.whole.database(number)
    }
}

/// The part of a key that decides its slot: the hash tag, or the whole key.
#[cold]
#[must_use]
pub fn hashed_part(key: &[u8]) -> &[u8] {
    let tag = || {
        let open = key.iter().position(|byte| *byte == b'{')?;
        let behind = key.get(open + 1..)?;
        let close = behind.iter().position(|byte| *byte == b'}')?;
        behind.get(..close).filter(|tag| !tag.is_empty())
    };
    tag().unwrap_or(key)
}

/// CRC16 in its XMODEM form (polynomial 0x1021, initial value 0, no reflection).
#[must_use]
pub fn crc16(bytes: &[u8]) -> u16 {
    crc16_and_has_brace(bytes).0
}

/// The checksum, and whether the bytes contain a `{`, in one pass of eight bytes a step.
#[inline(always)]
fn crc16_and_has_brace(bytes: &[u8]) -> (u16, bool) {
    // Leading zeros do not change a checksum that starts at zero. So pad the first `len % 8` bytes to a whole word.
    let odd = bytes.len() % 8;
    let (head, words) = bytes.split_at(odd);
    let first = match bytes.first_chunk::<8>() {
        // The guard avoids an overflowing shift by 64 when the length is a multiple of 8.
        Some(chunk) if odd > 0 => u64::from_be_bytes(*chunk) >> (64 - 8 * odd),
        _ => head.iter().fold(0, |word, byte| word << 8 | u64::from(*byte)),
    };

    let mut crc = if odd > 0 { crc16_step(0, first) } else { 0 };
    let mut braces = detect_zero_byte(first ^ OPEN_BRACE_IN_EVERY_BYTE);
    let (chunks, _) = words.as_chunks::<8>();
    for chunk in chunks {
        let word = u64::from_be_bytes(*chunk);
        crc = crc16_step(crc, word);
        braces |= detect_zero_byte(word ^ OPEN_BRACE_IN_EVERY_BYTE);
    }
    (crc, braces != 0)
}

const OPEN_BRACE_IN_EVERY_BYTE: u64 = u64::from_ne_bytes([b'{'; 8]);

/// Non-zero exactly if one of the word's bytes is zero.
#[inline(always)]
const fn detect_zero_byte(word: u64) -> u64 {
    const LOW_BITS: u64 = u64::from_ne_bytes([0x01; 8]);
    const HIGH_BITS: u64 = u64::from_ne_bytes([0x80; 8]);
    word.wrapping_sub(LOW_BITS) & !word & HIGH_BITS
}

/// Adds the eight bytes of a big-endian word to the checksum.
#[inline(always)]
fn crc16_step(crc: u16, word: u64) -> u16 {
    let [a, b, c, d, e, f, g, h] = (word ^ u64::from(crc) << 48).to_be_bytes();
    let table = |zeros: usize, byte: u8| TABLES[zeros][usize::from(byte)];
    table(7, a) ^ table(6, b) ^ table(5, c) ^ table(4, d) ^ table(3, e) ^ table(2, f) ^ table(1, g) ^ table(0, h)
}

/// `TABLES[zeros][byte]` is the checksum of a byte that is followed by this many zero bytes.
static TABLES: [[u16; 256]; 8] = build_crc16_tables();

const fn build_crc16_tables() -> [[u16; 256]; 8] {
    let mut tables = [[0u16; 256]; 8];
    let mut byte = 0;
    while byte < 256 {
        let mut crc = (byte as u16) << 8;
        let mut zeros = 0;
        while zeros < 8 {
            let mut bit = 0;
            while bit < 8 {
                crc = if crc & 0x8000 != 0 { crc << 1 ^ 0x1021 } else { crc << 1 };
                bit += 1;
            }
            tables[zeros][byte] = crc;
            zeros += 1;
        }
        byte += 1;
    }
    tables
}

#[cfg(test)]
mod tests {
    use super::{SLOTS, crc16, slot_of};
    use proptest::prelude::*;

    /// The checksum by its definition, bit by bit.
    fn crc16_by_bits(bytes: &[u8]) -> u16 {
        let mut crc = 0u16;
        for byte in bytes {
            crc ^= u16::from(*byte) << 8;
            for _ in 0..8 {
                crc = if crc & 0x8000 != 0 { crc << 1 ^ 0x1021 } else { crc << 1 };
            }
        }
        crc
    }

    #[test]
    fn checksum_is_crc16_xmodem() {
        assert_eq!(crc16(b"123456789"), 0x31C3);
    }

    #[test]
    fn slots_equal_those_of_redis_cluster() {
        assert_eq!(slot_of(b""), 0);
        assert_eq!(slot_of(b"foo"), 12182);
        assert_eq!(slot_of(b"bar"), 5061);
        assert_eq!(slot_of(b"{user1000}.following"), slot_of(b"user1000"));
        assert_eq!(slot_of(b"{user1000}.following"), 3443);
    }

    #[test]
    fn only_the_first_hash_tag_counts_and_only_if_not_empty() {
        let whole = |key: &[u8]| crc16_by_bits(key) % SLOTS;
        assert_eq!(slot_of(b"foo{}{bar}"), whole(b"foo{}{bar}"));
        assert_eq!(slot_of(b"foo{{bar}}zap"), whole(b"{bar"));
        assert_eq!(slot_of(b"foo{bar}{zap}"), whole(b"bar"));
        assert_eq!(slot_of(b"foo{bar"), whole(b"foo{bar"));
        assert_eq!(slot_of(b"}foo{bar}"), whole(b"bar"));
    }

    proptest! {
        #[test]
        fn checksum_equals_its_bitwise_definition(bytes in prop::collection::vec(any::<u8>(), 0..70)) {
            prop_assert_eq!(crc16(&bytes), crc16_by_bits(&bytes));
        }

        #[test]
        fn keys_with_equal_tags_share_a_slot(
            before in "[^{]{0,12}", tag in "[^}]{1,12}", behind in ".{0,12}",
        ) {
            prop_assert_eq!(slot_of(format!("{before}{{{tag}}}{behind}").as_bytes()), crc16(tag.as_bytes()) % SLOTS);
        }
    }
}
