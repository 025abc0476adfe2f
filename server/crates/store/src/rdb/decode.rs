//! Decodes values of any type. As in Redis, duplicate members and scores that are not numbers are malformed.

use rondache_protocol::time::UnixTime;

use super::{Format, RestoredValue, input::Input, intset, kind, listpack, reader::Malformed, stream, ziplist, zipmap};
use crate::{
    object::{CollectionType, Object},
    types::{
        hash::Hash,
        item::Item,
        limits::EncodingLimits,
        list::List,
        set::Set,
        zset::{Upserted, ZSet},
    },
    util::number,
};

/// The encodings of a node in a list of listpacks.
const NODE_PLAIN: usize = 1;
const NODE_PACKED: usize = 2;

/// A time at which no field has expired.
const BEFORE_ANY_DEADLINE: UnixTime = UnixTime::ZERO;

/// Decodes a value with this type byte. `None`: it is an empty collection, which no key may have.
pub(super) fn value<'i>(
    input: &'i mut Input<'_>,
    kind: u8,
    format: Format,
    limits: &EncodingLimits,
) -> Result<Option<RestoredValue<'i>>, Malformed> {
    if kind == kind::STRING {
        return Ok(Some(RestoredValue::String(input.read_string()?)));
    }
    let mut decoder = Decoder { input, limits };
    let object = match kind {
        kind::LIST | kind::LIST_ZIPLIST | kind::LIST_OF_ZIPLISTS | kind::LIST_OF_LISTPACKS => {
            into_object_unless_empty(decoder.list(kind)?)
        }
        kind::SET | kind::SET_INTSET | kind::SET_LISTPACK => into_object_unless_empty(decoder.set(kind)?),
        kind::ZSET | kind::ZSET_TEXT_SCORES => into_object_unless_empty(decoder.zset(kind)?),
        kind::ZSET_ZIPLIST => into_object_unless_empty(decoder.packed_zset(ziplist::for_each)?),
        kind::ZSET_LISTPACK => into_object_unless_empty(decoder.packed_zset(listpack::for_each)?),
        kind::HASH | kind::HASH_DEADLINES_PRE_GA | kind::HASH_DEADLINES => {
            into_object_unless_empty(decoder.hash(kind, format)?)
        }
        kind::HASH_ZIPMAP => into_object_unless_empty(decoder.packed_hash(zipmap::for_each)?),
        kind::HASH_ZIPLIST => into_object_unless_empty(decoder.packed_hash(ziplist::for_each)?),
        kind::HASH_LISTPACK => into_object_unless_empty(decoder.packed_hash(listpack::for_each)?),
        kind::HASH_DEADLINES_LISTPACK_PRE_GA | kind::HASH_DEADLINES_LISTPACK => {
            into_object_unless_empty(decoder.packed_hash_with_deadlines(kind)?)
        }
        kind::STREAM | kind::STREAM_2 | kind::STREAM_3 | kind::STREAM_4 | kind::STREAM_5 => {
            Some(stream::decode(decoder.input, kind, limits.stream_node_limit())?.into_object())
        }
        _ => return Err(Malformed),
    };
    Ok(object.map(RestoredValue::Object))
}

fn into_object_unless_empty(collection: impl CollectionType) -> Option<Object> {
    (!collection.is_empty()).then(|| collection.into_object())
}

struct Decoder<'d, 'a> {
    input: &'d mut Input<'a>,
    limits: &'d EncodingLimits,
}

/// Called for each element.
type ItemVisitor<'v, 'b> = &'v mut dyn FnMut(Item<'b>) -> Result<(), Malformed>;
/// A decoder for one of the packed formats, such as listpack or ziplist.
type UnpackFn = for<'v, 'b> fn(&'b [u8], ItemVisitor<'v, 'b>) -> Result<(), Malformed>;

/// Visits a quicklist's plain node, whose bytes are a single list element.
fn unpack_plain_node<'b>(bytes: &'b [u8], visit: ItemVisitor<'_, 'b>) -> Result<(), Malformed> {
    visit(Item::Bytes(bytes))
}

impl Decoder<'_, '_> {
    fn list(&mut self, kind: u8) -> Result<List, Malformed> {
        let mut list = List::new();
        let nodes = if kind == kind::LIST_ZIPLIST { 1 } else { self.input.read_count()? };
        for _ in 0..nodes {
            let unpack: UnpackFn = match kind {
                kind::LIST => unpack_plain_node,
                kind::LIST_OF_LISTPACKS => match self.input.read_count()? {
                    NODE_PLAIN => unpack_plain_node,
                    NODE_PACKED => listpack::for_each,
                    _ => return Err(Malformed),
                },
                _ => ziplist::for_each,
            };

            let node = self.input.read_string()?;
            unpack(&node, &mut |element| {
                list.push_back(element.as_bytes(&mut itoa::Buffer::new()), self.limits);
                Ok(())
            })?;
        }
        Ok(list)
    }

    fn set(&mut self, kind: u8) -> Result<Set, Malformed> {
        let mut set = Set::new();
        let limits = self.limits;
        let mut add = |member: Item<'_>| {
            let is_new = set.add(member.as_bytes(&mut itoa::Buffer::new()), limits);
            if is_new { Ok(()) } else { Err(Malformed) }
        };

        match kind {
            kind::SET => {
                for _ in 0..self.input.read_count()? {
                    add(Item::Bytes(&self.input.read_string()?))?;
                }
            }
            kind::SET_INTSET => intset::for_each(&self.input.read_string()?, &mut add)?,
            _ => listpack::for_each(&self.input.read_string()?, &mut add)?,
        }
        Ok(set)
    }

    fn zset(&mut self, kind: u8) -> Result<ZSet, Malformed> {
        let mut zset = ZSet::new();
        let mut member = Vec::new();
        for _ in 0..self.input.read_count()? {
            self.input.read_string_into(&mut member)?;
            let score =
                if kind == kind::ZSET { f64::from_le_bytes(self.input.read_array()?) } else { self.read_text_score()? };
            add_scored_member(&mut zset, &member, score, self.limits)?;
        }
        Ok(zset)
    }

    /// Reads a score that is stored as text after a length byte. The lengths 253, 254 and 255 stand for NaN, +inf and
    /// -inf, and no text follows them.
    fn read_text_score(&mut self) -> Result<f64, Malformed> {
        match self.input.read_byte()? {
            255 => Ok(f64::NEG_INFINITY),
            254 => Ok(f64::INFINITY),
            253 => Err(Malformed),
            len => number::parse_f64(self.input.read_bytes(usize::from(len))?).ok_or(Malformed),
        }
    }

    fn packed_zset(&mut self, unpack: UnpackFn) -> Result<ZSet, Malformed> {
        let packed = self.input.read_string()?;
        let mut zset = ZSet::new();
        for_each_pair(unpack, &packed, |member, score| {
            let score = number::parse_f64(score).ok_or(Malformed)?;
            add_scored_member(&mut zset, member, score, self.limits)
        })?;
        Ok(zset)
    }

    fn hash(&mut self, kind: u8, format: Format) -> Result<Hash, Malformed> {
        let mut hash = Hash::default();
        let mut field = Vec::new();
        let mut value = Vec::new();
        let layout = (kind != kind::HASH).then_some(format);
        let earliest =
            if kind == kind::HASH_DEADLINES { self.input.read_time()?.ok_or(Malformed)? } else { UnixTime::from_ms(1) };

        for _ in 0..self.input.read_count()? {
            let relative_ms =
                if layout == Some(Format::Redis) { self.input.read_number()?.checked_sub(1) } else { None };
            self.input.read_string_into(&mut field)?;
            self.input.read_string_into(&mut value)?;
            let deadline = match layout {
                Some(Format::Valkey) => self.input.read_time()?,
                _ => relative_ms.map(|relative_ms| earliest.saturating_add(relative_ms)),
            };
            add_field(&mut hash, (&field, &value), deadline, self.limits)?;
        }

        Ok(hash)
    }

    fn packed_hash(&mut self, unpack: UnpackFn) -> Result<Hash, Malformed> {
        let packed = self.input.read_string()?;
        let mut hash = Hash::default();
        for_each_pair(unpack, &packed, |field, value| add_field(&mut hash, (field, value), None, self.limits))?;
        Ok(hash)
    }

    /// Decodes a hash from a listpack of (field, value, deadline) triples. A deadline of 0 means none.
    fn packed_hash_with_deadlines(&mut self, kind: u8) -> Result<Hash, Malformed> {
        if kind == kind::HASH_DEADLINES_LISTPACK {
            self.input.read_time()?;
        }

        let packed = self.input.read_string()?;
        let mut hash = Hash::default();
        let mut items = listpack::Items::new(&packed)?;
        let [mut field_digits, mut value_digits] = [itoa::Buffer::new(); 2];

        while let Some(field) = items.next()? {
            let value = items.next_required()?;
            let deadline_ms = u64::try_from(items.next_integer()?).map_err(|_| Malformed)?;
            let pair = (field.as_bytes(&mut field_digits), value.as_bytes(&mut value_digits));
            add_field(&mut hash, pair, (deadline_ms > 0).then_some(UnixTime::from_ms(deadline_ms)), self.limits)?;
        }
        Ok(hash)
    }
}

fn add_field(
    hash: &mut Hash,
    (field, value): (&[u8], &[u8]),
    deadline: Option<UnixTime>,
    limits: &EncodingLimits,
) -> Result<(), Malformed> {
    if !hash.insert(field, value, BEFORE_ANY_DEADLINE, limits) {
        return Err(Malformed);
    }
    if let Some(deadline) = deadline {
        hash.set_deadline(field, deadline.clamp(BEFORE_ANY_DEADLINE + 1, UnixTime::SIGNED_MAX), BEFORE_ANY_DEADLINE);
    }
    Ok(())
}

fn add_scored_member(zset: &mut ZSet, member: &[u8], score: f64, limits: &EncodingLimits) -> Result<(), Malformed> {
    if score.is_nan() {
        return Err(Malformed);
    }
    match zset.insert(member, score, limits) {
        Upserted::Added => Ok(()),
        _ => Err(Malformed),
    }
}

/// Calls `visit` with the first and second item, the third and fourth, and so on.
fn for_each_pair(
    unpack: UnpackFn,
    packed: &[u8],
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), Malformed>,
) -> Result<(), Malformed> {
    let mut first = None;
    unpack(packed, &mut |item| match first.take() {
        None => {
            first = Some(item);
            Ok(())
        }
        Some(first) => visit(first.as_bytes(&mut itoa::Buffer::new()), item.as_bytes(&mut itoa::Buffer::new())),
    })?;
    if first.is_none() { Ok(()) } else { Err(Malformed) }
}
