//! Encodes values.

use rondache_protocol::time::UnixTime;

use super::{Format, VERSION, VERSION_OF_PLAIN_TYPES, kind};
use crate::{
    entry::Value,
    object::{CollectionType, Object, encode_collection_piece},
    types::{hash::Hash, item::Item},
    util::number,
};

/// The deadline of a field that never expires.
const NO_DEADLINE: i64 = -1;
/// The maximum length of a 32-bit integer in decimal, with its sign.
const INT_TEXT_LEN_MAX: usize = 11;

/// Appends the type, the key if there is one, and the value. Returns the RDB version that a reader must support, or
/// `None` for a hash whose fields have all expired.
pub(super) fn value(
    out: &mut Vec<u8>,
    key: Option<&[u8]>,
    value: Value<'_>,
    format: Format,
    now: UnixTime,
) -> Option<u16> {
    match value {
        Value::String(bytes) => {
            type_and_key(out, kind::STRING, key);
            if bytes.len() <= INT_TEXT_LEN_MAX {
                byte_string(out, &bytes.joined());
            } else {
                len(out, bytes.len());
                bytes.append_to(out);
            }
        }
        Value::Flat(flat) => return self::value(out, key, Value::Object(&flat.to_object()), format, now),
        Value::Object(Object::List(list)) => {
            type_and_key(out, kind::LIST, key);
            len(out, list.len());
            list.iter().for_each(|element| byte_string(out, element));
        }
        Value::Object(Object::Set(set)) => {
            type_and_key(out, kind::SET, key);
            len(out, set.len());
            set.iter().for_each(|member| item_as_string(out, member));
        }
        Value::Object(Object::ZSet(zset)) => {
            type_and_key(out, kind::ZSET, key);
            len(out, zset.len());
            zset.iter().for_each(|(member, score)| member_and_score(out, member, score));
        }
        Value::Object(Object::Hash(hash)) => return self::hash(out, key, hash, format, now),
        Value::Object(Object::Stream(stream)) => {
            type_and_key(out, kind::STREAM_3, key);
            super::stream::encode(out, stream);
            return Some(VERSION);
        }
    }
    Some(VERSION_OF_PLAIN_TYPES)
}

/// As [`value`] for a replica: with expired fields, and with the members of a sorted set in their stored order.
pub(super) fn value_for_replica(out: &mut Vec<u8>, value: Value<'_>) -> Option<u16> {
    let Value::Object(Object::ZSet(zset)) = value else {
        return self::value(out, None, value, Format::Valkey, UnixTime::ZERO);
    };
    type_and_key(out, kind::ZSET, None);
    len(out, zset.len());
    zset.iter_stored_from(0).for_each(|(member, score)| member_and_score(out, member, score));
    Some(VERSION_OF_PLAIN_TYPES)
}

/// As [`value`] for a large collection, in pieces. Appends the piece that begins at `from`, and returns where the next
/// one begins. Expired fields are included, because counting the live ones would take too long.
pub(super) fn collection_piece(
    out: &mut Vec<u8>,
    key: &[u8],
    object: &Object,
    format: Format,
    from: usize,
) -> Option<usize> {
    let earliest = Hash::from_object(object).and_then(Hash::earliest_deadline).map(|earliest| (format, earliest));

    if from == 0 {
        match object {
            Object::List(_) => type_and_key(out, kind::LIST, Some(key)),
            Object::Set(_) => type_and_key(out, kind::SET, Some(key)),
            Object::ZSet(_) => type_and_key(out, kind::ZSET, Some(key)),
            Object::Hash(_) => hash_header(out, Some(key), earliest),
            Object::Stream(_) => type_and_key(out, kind::STREAM_3, Some(key)),
        }
        len(out, if let Object::Stream(stream) = object { stream.log.nodes().len() } else { object.len() });
    }

    let count = match object {
        Object::List(list) => encode_collection_piece(out, list.iter_from(from), byte_string),
        Object::Set(set) => encode_collection_piece(out, (from..).map_while(|at| set.at(at)), item_as_string),
        Object::ZSet(zset) => encode_collection_piece(out, zset.iter_stored_from(from), |out, (member, score)| {
            member_and_score(out, member, score)
        }),
        Object::Hash(hash) => {
            encode_collection_piece(out, hash.iter_stored_from(from), |out, next| hash_field(out, next, earliest))
        }
        Object::Stream(stream) => encode_collection_piece(out, stream.log.nodes().skip(from), super::stream::put_node),
    };

    if let (0, Object::Stream(stream)) = (count, object) {
        super::stream::put_metadata_and_groups(out, stream);
    }
    (count > 0).then_some(from + count)
}

fn member_and_score(out: &mut Vec<u8>, member: &[u8], score: f64) {
    byte_string(out, member);
    out.extend_from_slice(&score.to_le_bytes());
}

fn type_and_key(out: &mut Vec<u8>, kind: u8, key: Option<&[u8]>) {
    out.push(kind);
    key.into_iter().for_each(|key| byte_string(out, key));
}

fn hash(out: &mut Vec<u8>, key: Option<&[u8]>, hash: &Hash, format: Format, now: UnixTime) -> Option<u16> {
    let is_live = |deadline: Option<UnixTime>| deadline.is_none_or(|deadline| deadline > now);
    let live = || hash.iter_with_deadlines().filter(|(.., deadline)| is_live(*deadline));
    let count = Some(live().count()).filter(|count| *count > 0)?;
    let earliest = live().filter_map(|(.., deadline)| deadline).min().map(|earliest| (format, earliest));
    hash_header(out, key, earliest);
    len(out, count);
    live().for_each(|next| hash_field(out, next, earliest));
    Some(earliest.map_or(VERSION_OF_PLAIN_TYPES, |_| format.field_deadlines_version()))
}

/// Appends a hash's header. `earliest` holds the format and the earliest field deadline, if any field has one.
fn hash_header(out: &mut Vec<u8>, key: Option<&[u8]>, earliest: Option<(Format, UnixTime)>) {
    match earliest {
        None => type_and_key(out, kind::HASH, key),
        Some((Format::Valkey, _)) => type_and_key(out, kind::VALKEY_HASH_DEADLINES, key),
        Some((Format::Redis, earliest)) => {
            type_and_key(out, kind::HASH_DEADLINES, key);
            out.extend_from_slice(&earliest.to_le_bytes());
        }
    }
}

fn hash_field(
    out: &mut Vec<u8>,
    (field, value, deadline): (&[u8], &[u8], Option<UnixTime>),
    earliest: Option<(Format, UnixTime)>,
) {
    if let Some((Format::Redis, earliest)) = earliest {
        number(out, deadline.map_or(0, |deadline| deadline - earliest + 1));
    }

    byte_string(out, field);
    byte_string(out, value);

    if let Some((Format::Valkey, _)) = earliest {
        let deadline = deadline.map_or(NO_DEADLINE, |deadline| i64::try_from(deadline.as_ms()).unwrap_or(i64::MAX));
        out.extend_from_slice(&deadline.to_le_bytes());
    }
}

/// Appends a length.
pub(super) fn len(out: &mut Vec<u8>, len: usize) {
    number(out, len as u64);
}

/// Appends a number in RDB's length encoding: 6, 14, 32 or 64 bits.
pub(super) fn number(out: &mut Vec<u8>, number: u64) {
    match number {
        0..0x40 => out.push(number as u8),
        0x40..0x4000 => out.extend_from_slice(&(0x4000 | number as u16).to_be_bytes()),
        _ => match u32::try_from(number) {
            Ok(number) => {
                out.push(0x80);
                out.extend_from_slice(&number.to_be_bytes());
            }
            Err(_) => {
                out.push(0x81);
                out.extend_from_slice(&number.to_be_bytes());
            }
        },
    }
}

fn item_as_string(out: &mut Vec<u8>, item: Item<'_>) {
    byte_string(out, item.as_bytes(&mut itoa::Buffer::new()));
}

/// Appends a byte string. The text of a 32-bit integer is encoded as the integer.
pub(super) fn byte_string(out: &mut Vec<u8>, bytes: &[u8]) {
    let integer = if bytes.len() <= INT_TEXT_LEN_MAX { number::parse_i64(bytes) } else { None };
    if let Some(integer) = integer {
        if let Ok(byte) = i8::try_from(integer) {
            return out.extend_from_slice(&[0xc0, byte as u8]);
        }
        if let Ok(short) = i16::try_from(integer) {
            out.push(0xc1);
            return out.extend_from_slice(&short.to_le_bytes());
        }
        if let Ok(word) = i32::try_from(integer) {
            out.push(0xc2);
            return out.extend_from_slice(&word.to_le_bytes());
        }
    }

    len(out, bytes.len());
    out.extend_from_slice(bytes);
}
