//! The format of Redis's RDB files: whole files (see [`mod@file`]), and single values as DUMP and RESTORE exchange them.
//!
//! ```text
//! type (1 byte) | value | version (2 bytes, little endian) | CRC-64 of all before (8 bytes, little endian)
//! ```
//! Values are written with the plain types, which every version of Redis and Valkey can read, and streams with that of
//! Redis 7.2. All types can be read that Redis up to 8.8 and Valkey up to 9.1 write, except arrays and those of modules. No length
//! is trusted: a value grows only with the bytes that are really there.

mod decode;
mod encode;
pub mod file;
mod input;
mod intset;
pub mod libraries;
mod listpack;
mod lzf;
mod reader;
mod stream;
#[cfg(test)]
mod tests;
mod ziplist;
mod zipmap;

use std::borrow::Cow;

pub use rondache_common::errors::RestoreError;
pub use rondache_common::options::{Format, RestoreChecks};
use rondache_protocol::time::UnixTime;

use self::input::Input;
use crate::{entry::Value, object::Object, string::StringRef, types::limits::EncodingLimits, util::crc64};

/// The RDB version that is written by default: that of Redis 7.2 and Valkey 8.
const VERSION: u16 = 11;
/// The RDB version of Redis 5. It suffices for all that is written here, except streams and field deadlines.
const VERSION_OF_PLAIN_TYPES: u16 = 9;
/// The latest version of Redis whose types are known: that of 8.8.
const VERSION_REDIS_MAX: u16 = 14;

/// Returns the format of an RDB version, or `None` if the version is unknown.
fn format_of_version(version: u16) -> Option<Format> {
    match version {
        ..=VERSION_REDIS_MAX => Some(Format::Redis),
        _ => (version == Format::Valkey.field_deadlines_version()).then_some(Format::Valkey),
    }
}

/// Whether values with this type byte can be read.
fn supports_type(format: Format, kind: u8) -> bool {
    let last = if format == Format::Redis { kind::STREAM_5 } else { kind::VALKEY_HASH_DEADLINES };
    kind <= kind::ZSET || (kind::HASH_ZIPMAP..=last).contains(&kind)
}

/// The type bytes of values.
mod kind {
    pub(super) const STRING: u8 = 0;
    pub(super) const LIST: u8 = 1;
    pub(super) const SET: u8 = 2;
    pub(super) const ZSET_TEXT_SCORES: u8 = 3;
    pub(super) const HASH: u8 = 4;
    pub(super) const ZSET: u8 = 5;
    pub(super) const MODULE: u8 = 7;
    pub(super) const HASH_ZIPMAP: u8 = 9;
    pub(super) const LIST_ZIPLIST: u8 = 10;
    pub(super) const SET_INTSET: u8 = 11;
    pub(super) const ZSET_ZIPLIST: u8 = 12;
    pub(super) const HASH_ZIPLIST: u8 = 13;
    pub(super) const LIST_OF_ZIPLISTS: u8 = 14;
    pub(super) const STREAM: u8 = 15;
    pub(super) const HASH_LISTPACK: u8 = 16;
    pub(super) const ZSET_LISTPACK: u8 = 17;
    pub(super) const LIST_OF_LISTPACKS: u8 = 18;
    /// Redis 7.0: adds the counters from which a consumer group's lag is computed.
    pub(super) const STREAM_2: u8 = 19;
    pub(super) const SET_LISTPACK: u8 = 20;
    /// Redis 7.2: with the active time of consumers.
    pub(super) const STREAM_3: u8 = 21;
    /// Valkey 9: fields with values and deadlines.
    pub(super) const VALKEY_HASH_DEADLINES: u8 = 22;
    /// The release candidates of Redis 7.4: deadlines, fields and values.
    pub(super) const HASH_DEADLINES_PRE_GA: u8 = 22;
    pub(super) const HASH_DEADLINES_LISTPACK_PRE_GA: u8 = 23;
    /// Redis 7.4: as the `PRE_GA` types, but the hash begins with its earliest field deadline. In `HASH_DEADLINES` the
    /// fields' deadlines are relative to that earliest one.
    pub(super) const HASH_DEADLINES: u8 = 24;
    pub(super) const HASH_DEADLINES_LISTPACK: u8 = 25;
    /// Redis 8.6: adds the idempotency ids of XADD's IDMP option.
    pub(super) const STREAM_4: u8 = 26;
    /// Redis 8.8: with pending entries that have no consumer.
    pub(super) const STREAM_5: u8 = 27;
}

/// A decoded value.
#[derive(Clone, Debug, PartialEq)]
pub enum RestoredValue<'a> {
    /// A string.
    String(Cow<'a, [u8]>),
    /// A collection. A hash includes its expired fields, so that the result does not depend on a clock.
    Object(Object),
}

impl RestoredValue<'_> {
    /// Borrows the decoded value as a `Value`.
    pub fn as_value(&self) -> Value<'_> {
        match self {
            Self::String(bytes) => Value::String(StringRef::Whole(bytes)),
            Self::Object(object) => Value::Object(object),
        }
    }
}

/// Encodes a value as a DUMP payload. Leaves out fields that have expired by `now`. `None` if nothing remains.
pub fn dump(value: Value<'_>, now: UnixTime) -> Option<Vec<u8>> {
    encode_payload(value, Format::Valkey, VERSION, now)
}

/// As [`dump`], for RESTORE on another server. Uses that server's format, and labels the payload with the oldest RDB
/// version that supports the value's type, but at least with that of Redis 5.
pub fn dump_in_format(format: Format, value: Value<'_>, now: UnixTime) -> Option<Vec<u8>> {
    encode_payload(value, format, VERSION_OF_PLAIN_TYPES, now)
}

/// As [`dump`], but keeps expired fields and the stored order, so that a cursor of SSCAN, HSCAN or ZSCAN stays valid on
/// the replica.
pub(crate) fn dump_for_replica(value: Value<'_>) -> Option<Vec<u8>> {
    let mut payload = Vec::with_capacity(256);
    let version = encode::value_for_replica(&mut payload, value)?;
    append_footer(&mut payload, version.max(VERSION));
    Some(payload)
}

fn encode_payload(value: Value<'_>, format: Format, version_min: u16, now: UnixTime) -> Option<Vec<u8>> {
    let mut payload = Vec::new();
    let version = encode::value(&mut payload, None, value, format, now)?;
    append_footer(&mut payload, version.max(version_min));
    Some(payload)
}

fn append_footer(payload: &mut Vec<u8>, version: u16) {
    payload.extend_from_slice(&version.to_le_bytes());
    let checksum = crc64::checksum(payload);
    payload.extend_from_slice(&checksum.to_le_bytes());
}

/// Relabels a payload from a newer Redis or Valkey with the latest known version, so that only its type byte decides
/// whether it can be read. Returns `None` if the version is already known or the payload is corrupt.
pub fn relabel_unknown_version(payload: &[u8]) -> Option<Vec<u8>> {
    let (checked, checksum) = payload.split_last_chunk::<8>()?;
    let (body, version) = checked.split_last_chunk::<2>()?;
    let version = u16::from_le_bytes(*version);
    let valkey = Format::Valkey.field_deadlines_version();
    if format_of_version(version).is_some() || crc64::checksum(checked) != u64::from_le_bytes(*checksum) {
        return None;
    }
    let mut known = body.to_vec();
    append_footer(&mut known, if version < valkey { VERSION_REDIS_MAX } else { valkey });
    Some(known)
}

/// Whether a payload has a stream.
pub fn is_stream(payload: &[u8]) -> bool {
    matches!(payload, [kind::STREAM | kind::STREAM_2 | kind::STREAM_3 | kind::STREAM_4 | kind::STREAM_5, ..])
}

/// Whether a payload has a hash whose fields have deadlines.
pub fn has_field_deadlines(payload: &[u8]) -> bool {
    matches!(payload, [kind::HASH_DEADLINES_PRE_GA..=kind::HASH_DEADLINES_LISTPACK, ..])
}

/// Decodes a DUMP payload.
///
/// # Errors
/// See [`RestoreError`].
pub fn restore(
    payload: &[u8],
    limits: &EncodingLimits,
    checks: RestoreChecks,
) -> Result<RestoredValue<'static>, RestoreError> {
    let (body, format) = checked_body(payload, checks)?;
    let (kind, body) =
        body.split_first().filter(|(kind, _)| supports_type(format, **kind)).ok_or(RestoreError::Format)?;

    let mut input = Input::of_payload(body, checks.expanded_len_max);
    let value = decode::value(&mut input, *kind, format, limits).ok().flatten().map(|value| match value {
        RestoredValue::String(bytes) => RestoredValue::String(bytes.into_owned().into()),
        RestoredValue::Object(object) => RestoredValue::Object(object),
    });

    if input.expansion_left.is_none() && checks.expanded_len_max < RestoreChecks::ALL.expanded_len_max {
        return Err(RestoreError::TooLarge(checks.expanded_len_max));
    }
    value.filter(|_| input.rest().is_empty()).ok_or(RestoreError::Format)
}

/// Validates the footer. Returns the bytes before it, and their format.
fn checked_body(payload: &[u8], checks: RestoreChecks) -> Result<(&[u8], Format), RestoreError> {
    let (checked, checksum) = payload.split_last_chunk::<8>().ok_or(RestoreError::Footer)?;
    let (body, version) = checked.split_last_chunk::<2>().ok_or(RestoreError::Footer)?;
    let format = format_of_version(u16::from_le_bytes(*version));
    // Without the version check, accept an unknown version only for the type bytes that Redis 7.2 has. A higher type
    // byte may mean anything in an unknown version.
    if format.is_none() && (checks.version || body.first().is_some_and(|kind| *kind > kind::STREAM_3)) {
        return Err(RestoreError::Footer);
    }
    if checks.checksum && crc64::checksum(checked) != u64::from_le_bytes(*checksum) {
        return Err(RestoreError::Footer);
    }
    Ok((body, format.unwrap_or(Format::Redis)))
}
