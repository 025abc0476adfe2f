//! Checks that the input is either rejected as an RDB file, or gives values that can be encoded again.
#![no_main]

use libfuzzer_sys::fuzz_target;
use rondache_protocol::time::UnixTime;
use rondache_store::{
    rdb::{
        RestoreChecks, dump,
        file::{FileError, Record, read},
        restore,
    },
    types::limits::EncodingLimits,
};

fuzz_target!(|input: &[u8]| {
    let limits = EncodingLimits::default();
    for header in [b"REDIS0014", b"VALKEY080"] {
        let _ = read(&mut &[&header[..], input].concat()[..], &limits, |record| {
            if let Record::Key { value, .. } = record
                && let Some(payload) = dump(value.as_value(), UnixTime::ZERO)
            {
                restore(&payload, &limits, RestoreChecks::ALL).expect("it was written here");
            }
            Ok::<_, FileError>(())
        });
    }
});
