//! Encodes values.

use super::{Format, VERSION, VERSION_PLAIN, kind};
use crate::{
    entry::Value,
    object::{Object, Typed, put_piece},
    types::{hash::Hash, item::Item},
    util::number,
};

/// The deadline of a field that never expires.
const NO_DEADLINE: i64 = -1;
/// The maximum length of a 32-bit integer in decimal, with its sign.
const INT_TEXT_LEN_MAX: usize = 11;

/// Appends the type, the key if there is one, and the value. Returns the version of the format that a reader must support, or `None` for a hash without
/// live fields.
pub(super) fn value(
    out: &mut Vec<u8>,
    key: Option<&[u8]>,
    value: Value<'_>,
    format: Format,
    now_ms: u64,
) -> Option<u16> {
    match value {
        Value::String(bytes) => {
            begin(out, kind::STRING, key);
            if bytes.len() <= INT_TEXT_LEN_MAX {
                text(out, &bytes.joined());
            } else {
                len(out, bytes.len());
                bytes.append_to(out);
            }
        }
        Value::Flat(flat) => return self::value(out, key, Value::Object(&flat.to_object()), format, now_ms),
        Value::Object(Object::List(list)) => {
            begin(out, kind::LIST, key);
            len(out, list.len());
            list.iter().for_each(|element| text(out, element));
        }
        Value::Object(Object::Set(set)) => {
            begin(out, kind::SET, key);
            len(out, set.len());
            set.iter().for_each(|member| item(out, member));
        }
        Value::Object(Object::ZSet(zset)) => {
            begin(out, kind::ZSET, key);
            len(out, zset.len());
            zset.iter().for_each(|(member, score)| scored(out, member, score));
        }
        Value::Object(Object::Hash(hash)) => return self::hash(out, key, hash, format, now_ms),
        Value::Object(Object::Stream(stream)) => {
            begin(out, kind::STREAM_3, key);
            super::stream::encode(out, stream);
            return Some(VERSION);
        }
    }
    Some(VERSION_PLAIN)
}

/// As [`value`] for a replica: with expired fields, and with the members of a sorted set in their stored order.
pub(super) fn copy(out: &mut Vec<u8>, value: Value<'_>) -> Option<u16> {
    let Value::Object(Object::ZSet(zset)) = value else { return self::value(out, None, value, Format::Valkey, 0) };
    begin(out, kind::ZSET, None);
    len(out, zset.len());
    zset.stored_from(0).for_each(|(member, score)| scored(out, member, score));
    Some(VERSION_PLAIN)
}

/// As [`value`] for a large collection, in pieces. Appends the piece that begins at `from`, and returns where the next
/// one begins. Expired fields are included, because counting the live ones would take too long.
pub(super) fn piece(out: &mut Vec<u8>, key: &[u8], object: &Object, format: Format, from: usize) -> Option<usize> {
    let earliest = Hash::from_object(object).and_then(Hash::earliest_deadline).map(|earliest_ms| (format, earliest_ms));
    if from == 0 {
        match object {
            Object::List(_) => begin(out, kind::LIST, Some(key)),
            Object::Set(_) => begin(out, kind::SET, Some(key)),
            Object::ZSet(_) => begin(out, kind::ZSET, Some(key)),
            Object::Hash(_) => begin_hash(out, Some(key), earliest),
            Object::Stream(_) => begin(out, kind::STREAM_3, Some(key)),
        }
        len(out, if let Object::Stream(stream) = object { stream.log.nodes().len() } else { object.len() });
    }
    let count = match object {
        Object::List(list) => put_piece(out, list.iter_from(from), text),
        Object::Set(set) => put_piece(out, (from..).map_while(|at| set.at(at)), item),
        Object::ZSet(zset) => put_piece(out, zset.stored_from(from), |out, (member, score)| scored(out, member, score)),
        Object::Hash(hash) => put_piece(out, hash.stored_from(from), |out, next| field(out, next, earliest)),
        Object::Stream(stream) => put_piece(out, stream.log.nodes().skip(from), super::stream::put_node),
    };
    if let (0, Object::Stream(stream)) = (count, object) {
        super::stream::put_end(out, stream);
    }
    (count > 0).then_some(from + count)
}

fn scored(out: &mut Vec<u8>, member: &[u8], score: f64) {
    text(out, member);
    out.extend_from_slice(&score.to_le_bytes());
}

fn begin(out: &mut Vec<u8>, kind: u8, key: Option<&[u8]>) {
    out.push(kind);
    key.into_iter().for_each(|key| text(out, key));
}

fn hash(out: &mut Vec<u8>, key: Option<&[u8]>, hash: &Hash, format: Format, now_ms: u64) -> Option<u16> {
    let is_live = |deadline_ms: Option<u64>| deadline_ms.is_none_or(|deadline_ms| deadline_ms > now_ms);
    let live = || hash.iter_with_deadlines().filter(|(.., deadline_ms)| is_live(*deadline_ms));
    let count = Some(live().count()).filter(|count| *count > 0)?;
    let earliest = live().filter_map(|(.., deadline_ms)| deadline_ms).min().map(|earliest_ms| (format, earliest_ms));
    begin_hash(out, key, earliest);
    len(out, count);
    live().for_each(|next| field(out, next, earliest));
    Some(earliest.map_or(VERSION_PLAIN, |_| format.version()))
}

/// Appends a hash's header. `earliest` holds the format and the earliest field deadline, if any field has one.
fn begin_hash(out: &mut Vec<u8>, key: Option<&[u8]>, earliest: Option<(Format, u64)>) {
    match earliest {
        None => begin(out, kind::HASH, key),
        Some((Format::Valkey, _)) => begin(out, kind::VALKEY_HASH_DEADLINES, key),
        Some((Format::Redis, earliest_ms)) => {
            begin(out, kind::HASH_DEADLINES, key);
            out.extend_from_slice(&earliest_ms.to_le_bytes());
        }
    }
}

fn field(out: &mut Vec<u8>, (field, value, deadline_ms): (&[u8], &[u8], Option<u64>), earliest: Option<(Format, u64)>) {
    if let Some((Format::Redis, earliest_ms)) = earliest {
        number(out, deadline_ms.map_or(0, |deadline_ms| deadline_ms - earliest_ms + 1));
    }
    text(out, field);
    text(out, value);
    if let Some((Format::Valkey, _)) = earliest {
        let deadline_ms = deadline_ms.map_or(NO_DEADLINE, |ms| i64::try_from(ms).unwrap_or(i64::MAX));
        out.extend_from_slice(&deadline_ms.to_le_bytes());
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

fn item(out: &mut Vec<u8>, item: Item<'_>) {
    text(out, item.as_bytes(&mut itoa::Buffer::new()));
}

/// Appends a byte string. The text of a 32-bit integer is encoded as the integer.
pub(super) fn text(out: &mut Vec<u8>, bytes: &[u8]) {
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
