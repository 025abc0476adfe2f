//! Checks that a DUMP payload is either rejected, or gives a value that is unchanged after encoding it again.
#![no_main]

use libfuzzer_sys::fuzz_target;
use rondache_protocol::time::UnixTime;
use rondache_store::{
    rdb::{RestoreChecks, RestoredValue, dump, restore},
    types::limits::EncodingLimits,
    util::crc64,
};

const NOW: UnixTime = UnixTime::from_ms(1_700_000_000_000);

/// The RDB version that supports the most value types.
const VERSION: u16 = 14;

fn dump_of(restored: &RestoredValue<'_>) -> Option<Vec<u8>> {
    dump(restored.as_value(), NOW)
}

fuzz_target!(|input: &[u8]| {
    let mut payload = input.to_vec();
    // Append a valid footer. Otherwise the checksum test would reject nearly every input.
    payload.extend_from_slice(&VERSION.to_le_bytes());
    payload.extend_from_slice(&crc64::checksum(&payload).to_le_bytes());
    let limits = EncodingLimits::default();
    let Ok(restored) = restore(&payload, &limits, RestoreChecks::ALL) else { return };
    // A hash whose fields have all expired has no payload.
    let Some(written) = dump_of(&restored) else { return };
    let again = restore(&written, &limits, RestoreChecks::ALL).expect("it was written here");
    assert_eq!(dump_of(&again), Some(written));
});
