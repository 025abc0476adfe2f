//! Values in the format of Redis's RDB files, as DUMP and RESTORE exchange them.
//!
//! ```text
//! type (1 byte) | value | version (2 bytes, little endian) | CRC-64 of all before (8 bytes, little endian)
//! ```
//! Values are written with the plain types, which every version of Redis and Valkey can read, and streams with that of
//! Redis 7.2. All types can be read that Redis 2.6 to 7.2 and Valkey 7.2 to 9 write, except those of modules. No length
//! is trusted: a value grows only with the bytes that are really there.

mod decode;
mod encode;
mod intset;
pub mod libraries;
mod listpack;
mod lzf;
mod reader;
mod stream;
#[cfg(test)]
mod tests;
mod ziplist;

use crate::{entry::Value, object::Object, types::limits::EncodingLimits, util::crc64};

/// The version in the footer: that of Redis 7.2 and Valkey 8.
const VERSION: u16 = 11;
/// The version of Valkey 9, which hashes with field deadlines need.
const VERSION_FIELD_DEADLINES: u16 = 80;

/// The type bytes of values.
mod kind {
    pub(super) const STRING: u8 = 0;
    pub(super) const LIST: u8 = 1;
    pub(super) const SET: u8 = 2;
    pub(super) const ZSET_TEXT_SCORES: u8 = 3;
    pub(super) const HASH: u8 = 4;
    pub(super) const ZSET: u8 = 5;
    pub(super) const LIST_ZIPLIST: u8 = 10;
    pub(super) const SET_INTSET: u8 = 11;
    pub(super) const ZSET_ZIPLIST: u8 = 12;
    pub(super) const HASH_ZIPLIST: u8 = 13;
    pub(super) const LIST_OF_ZIPLISTS: u8 = 14;
    pub(super) const STREAM: u8 = 15;
    pub(super) const HASH_LISTPACK: u8 = 16;
    pub(super) const ZSET_LISTPACK: u8 = 17;
    pub(super) const LIST_OF_LISTPACKS: u8 = 18;
    /// Redis 7.0: with the counters from which the lag of groups follows.
    pub(super) const STREAM_2: u8 = 19;
    pub(super) const SET_LISTPACK: u8 = 20;
    /// Redis 7.2: with the active time of consumers.
    pub(super) const STREAM_3: u8 = 21;
    /// Valkey 9: fields with values and deadlines.
    pub(super) const HASH_FIELD_DEADLINES: u8 = 22;
}

/// A decoded value.
#[derive(Clone, Debug, PartialEq)]
pub enum Restored {
    /// A string.
    String(Vec<u8>),
    /// A collection. A hash includes its expired fields, so that the result does not depend on a clock.
    Object(Object),
}

/// Why a payload is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    /// The footer is missing, or has an unknown version or a wrong checksum.
    #[error("ERR DUMP payload version or checksum are wrong")]
    Footer,
    /// The checksum is right, but the value is malformed or has an unknown type.
    #[error("ERR Bad data format")]
    Format,
}

/// Encodes a value as a DUMP payload. Leaves out fields that have expired by `now_ms`. `None` if nothing remains.
#[must_use]
pub fn dump(value: Value<'_>, now_ms: u64) -> Option<Vec<u8>> {
    let mut payload = Vec::new();
    let version = encode::value(&mut payload, value, now_ms)?;
    append_footer(&mut payload, version);
    Some(payload)
}

fn append_footer(payload: &mut Vec<u8>, version: u16) {
    payload.extend_from_slice(&version.to_le_bytes());
    let checksum = crc64::checksum(payload);
    payload.extend_from_slice(&checksum.to_le_bytes());
}

/// The checks of a payload's footer. The value itself is always checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checks {
    /// Whether a payload of an unknown version is refused. Otherwise it may have the types of Redis 7.2.
    pub version: bool,
    /// Whether the checksum must be right.
    pub checksum: bool,
}

impl Checks {
    /// All checks.
    pub const ALL: Self = Self { version: true, checksum: true };
}

/// Decodes a DUMP payload.
///
/// # Errors
/// See [`RestoreError`].
pub fn restore(payload: &[u8], limits: &EncodingLimits, checks: Checks) -> Result<Restored, RestoreError> {
    decode::value(checked_body(payload, checks)?, limits).map_err(|_| RestoreError::Format)
}

/// The bytes before a valid footer.
fn checked_body(payload: &[u8], checks: Checks) -> Result<&[u8], RestoreError> {
    let (checked, checksum) = payload.split_last_chunk::<8>().ok_or(RestoreError::Footer)?;
    let (body, version) = checked.split_last_chunk::<2>().ok_or(RestoreError::Footer)?;
    let version = u16::from_le_bytes(*version);
    // Versions in between belong to later versions of Redis. Their new types have other meanings than Valkey's.
    let is_known = version <= VERSION || version == VERSION_FIELD_DEADLINES;
    if !is_known && (checks.version || body.first().is_some_and(|kind| *kind > kind::STREAM_3)) {
        return Err(RestoreError::Footer);
    }
    if checks.checksum && crc64::checksum(checked) != u64::from_le_bytes(*checksum) {
        return Err(RestoreError::Footer);
    }
    Ok(body)
}
