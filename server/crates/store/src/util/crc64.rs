//! CRC-64/Jones, the checksum at the end of a DUMP payload and of an RDB file.

use crc::{CRC_64_REDIS, Crc, Table};

static CRC: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// The checksum of `data`.
pub fn checksum(data: &[u8]) -> u64 {
    CRC.checksum(data)
}

/// A checksum of bytes that come in parts.
pub(crate) type Digest = crc::Digest<'static, u64, Table<16>>;

pub(crate) fn new_digest() -> Digest {
    CRC.digest()
}
