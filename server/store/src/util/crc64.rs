//! CRC-64/Jones, the checksum at the end of a DUMP payload.

use crc::{CRC_64_REDIS, Crc, Table};

static CRC: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// The checksum of `data`.
pub fn checksum(data: &[u8]) -> u64 {
    CRC.checksum(data)
}
