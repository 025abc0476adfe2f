//! The stored form of a key: one *envelope* (an encoded value with its metadata) for each table version that has loaded
//! the key, the newest first.
//!
//! ```text
//! key       0xc7 'U'   envelope …   checksum (4 bytes, of all before it)
//! envelope  codec (1)  version (2)  load_ms (4)  stamps (8)  loaded_at (8)  life (3 × 8)  length (4)  payload …
//! ```
//! Numbers are little-endian. All versions share the key, so one deletion reaches all of them. For their forecast, the
//! nodes read the first envelope's times: see [`rondache_protocol::tables`].

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use rondache_protocol::{tables::VALUE_MAGIC as MAGIC, time::UnixTime};
use xxhash_rust::xxh3::xxh3_64;

use crate::runtime::clamp_duration;

/// The most versions of a value (see `TableBuilder::version`) that one key holds.
pub(super) const VERSIONS_MAX: usize = 4;

/// Until when a value may be used, by the clock of the process that loaded the value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ExpiryTimes {
    /// The end of the TTL.
    pub(super) fresh_until: UnixTime,
    /// Until this time the stale value is returned while a new one is loaded.
    pub(super) stale_until: UnixTime,
    /// Until this time the stale value is returned if a load fails.
    pub(super) kept_until: UnixTime,
}

impl ExpiryTimes {
    pub(super) fn all_at(end: UnixTime) -> Self {
        Self { fresh_until: end, stale_until: end, kept_until: end }
    }

    /// Whether this reader should refresh the value: `now + load time × −ln(random) ≥ end of the TTL`.
    ///
    /// This is XFetch, from A. Vattani, F. Chierichetti, K. Lowenstein: *Optimal Probabilistic Cache Stampede Prevention*,
    /// PVLDB 8(8), 2015. Each reader chooses at random how early it treats the value as expired. The times have an
    /// exponential distribution whose scale is the duration of a load. So about one reader refreshes a hot value shortly
    /// before it expires, without any communication between the readers.
    pub(super) fn should_refresh(self, load_ms: u32, now: UnixTime) -> bool {
        f64::from(load_ms) * -(1.0 - fastrand::f64()).ln() >= self.fresh_until.ms_since(now) as f64
    }

    pub(super) fn capped(self, cap: Self) -> Self {
        Self {
            fresh_until: self.fresh_until.min(cap.fresh_until),
            stale_until: self.stale_until.min(cap.stale_until),
            kept_until: self.kept_until.min(cap.kept_until),
        }
    }
}

pub(super) fn clamped_millis(duration: Duration) -> u64 {
    clamp_duration(duration).as_millis() as u64
}

/// An encoded value with its version and expiry times.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Envelope {
    pub(super) codec: u8,
    pub(super) version: u16,
    pub(super) load_ms: u32,
    /// The digest of the stamps that the value's tags had before its load. 0: the table has no tags.
    pub(super) stamps: u64,
    pub(super) loaded_at: UnixTime,
    pub(super) life: ExpiryTimes,
    pub(super) payload: Bytes,
}

impl Envelope {
    pub(super) fn encode_all(envelopes: &[Self]) -> Bytes {
        let mut bytes = MAGIC.to_vec();
        for Self { codec, version, load_ms, stamps, loaded_at, life, payload } in envelopes {
            bytes.put_u8(*codec);
            bytes.put_u16_le(*version);
            bytes.put_u32_le(*load_ms);
            bytes.put_u64_le(*stamps);
            [*loaded_at, life.fresh_until, life.stale_until, life.kept_until]
                .into_iter()
                .for_each(|time| bytes.put_u64_le(time.as_ms()));
            bytes.put_u32_le(payload.len() as u32);
            bytes.put_slice(payload);
        }

        bytes.put_u32_le(xxh3_64(&bytes) as u32);
        bytes.into()
    }

    /// Decodes each stored version of a key's value. Yields nothing if the magic bytes or the checksum are wrong.
    pub(super) fn decode_all(stored: &Bytes) -> impl Iterator<Item = Self> + use<> {
        let mut rest = match stored.split_last_chunk() {
            Some((body, sum)) if body.starts_with(MAGIC) && u32::from_le_bytes(*sum) == xxh3_64(body) as u32 => {
                stored.slice(MAGIC.len()..body.len())
            }
            _ => Bytes::new(),
        };

        std::iter::from_fn(move || {
            let codec = rest.try_get_u8().ok()?;
            let version = rest.try_get_u16_le().ok()?;
            let load_ms = rest.try_get_u32_le().ok()?;
            let stamps = rest.try_get_u64_le().ok()?;
            let mut time = || rest.try_get_u64_le().ok().map(UnixTime::from_ms);
            let loaded_at = time()?;
            let life = ExpiryTimes { fresh_until: time()?, stale_until: time()?, kept_until: time()? };

            let len = rest.try_get_u32_le().ok()? as usize;
            (len <= rest.len()).then(|| Self {
                codec,
                version,
                load_ms,
                stamps,
                loaded_at,
                life,
                payload: rest.split_to(len),
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn envelopes_are_decoded_unless_a_byte_has_changed(
            fields: Vec<(u8, u16, u32, [u64; 3], Vec<u8>)>, at: prop::sample::Index, xor in 1u8..
        ) {
            let envelope = |(codec, version, load_ms, times, payload): (_, _, _, [u64; 3], Vec<u8>)| {
                let [fresh_until, stale_until, kept_until] = times.map(UnixTime::from_ms);
                let life = ExpiryTimes { fresh_until, stale_until, kept_until };
                let loaded_at = UnixTime::from_ms(!times[0]);
                Envelope { codec, version, load_ms, stamps: !times[1], loaded_at, life, payload: payload.into() }
            };
            let envelopes: Vec<_> = fields.into_iter().map(envelope).collect();
            let stored = Envelope::encode_all(&envelopes);
            prop_assert_eq!(Envelope::decode_all(&stored).collect::<Vec<_>>(), envelopes);
            let mut damaged = stored.to_vec();
            damaged[at.index(stored.len())] ^= xor;
            prop_assert_eq!(Envelope::decode_all(&damaged.into()).count(), 0);
        }
    }
}
