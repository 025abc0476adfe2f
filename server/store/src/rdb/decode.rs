//! Decodes values of any type. As in Redis, duplicate members and scores that are not numbers are malformed.

use super::{Format, Restored, input::Input, intset, kind, listpack, reader::Malformed, stream, ziplist, zipmap};
use crate::{
    object::{Object, Typed},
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
const BEFORE_ALL_MS: u64 = 0;

/// Decodes a value with this type byte. `None`: it is an empty collection, which no key may have.
pub(super) fn value<'i>(
    input: &'i mut Input<'_>,
    kind: u8,
    format: Format,
    limits: &EncodingLimits,
) -> Result<Option<Restored<'i>>, Malformed> {
    if kind == kind::STRING {
        return Ok(Some(Restored::String(input.string()?)));
    }
    let mut decoder = Decoder { input, limits };
    let object = match kind {
        kind::LIST | kind::LIST_ZIPLIST | kind::LIST_OF_ZIPLISTS | kind::LIST_OF_LISTPACKS => {
            unless_empty(decoder.list(kind)?)
        }
        kind::SET | kind::SET_INTSET | kind::SET_LISTPACK => unless_empty(decoder.set(kind)?),
        kind::ZSET | kind::ZSET_TEXT_SCORES => unless_empty(decoder.zset(kind)?),
        kind::ZSET_ZIPLIST => unless_empty(decoder.packed_zset(ziplist::for_each)?),
        kind::ZSET_LISTPACK => unless_empty(decoder.packed_zset(listpack::for_each)?),
        kind::HASH | kind::EARLY_HASH_DEADLINES | kind::HASH_DEADLINES => unless_empty(decoder.hash(kind, format)?),
        kind::HASH_ZIPMAP => unless_empty(decoder.packed_hash(zipmap::for_each)?),
        kind::HASH_ZIPLIST => unless_empty(decoder.packed_hash(ziplist::for_each)?),
        kind::HASH_LISTPACK => unless_empty(decoder.packed_hash(listpack::for_each)?),
        kind::EARLY_HASH_DEADLINES_LISTPACK | kind::HASH_DEADLINES_LISTPACK => {
            unless_empty(decoder.packed_hash_with_deadlines(kind)?)
        }
        kind::STREAM | kind::STREAM_2 | kind::STREAM_3 | kind::STREAM_4 | kind::STREAM_5 => {
            Some(stream::decode(decoder.input, kind, limits.stream_node())?.into_object())
        }
        _ => return Err(Malformed),
    };
    Ok(object.map(Restored::Object))
}

fn unless_empty(collection: impl Typed) -> Option<Object> {
    (!collection.is_empty()).then(|| collection.into_object())
}

struct Decoder<'d, 'a> {
    input: &'d mut Input<'a>,
    limits: &'d EncodingLimits,
}

/// Called for each element.
type Visit<'v, 'b> = &'v mut dyn FnMut(Item<'b>) -> Result<(), Malformed>;
/// A decoder for one of the packed formats, such as listpack or ziplist.
type Unpack = for<'v, 'b> fn(&'b [u8], Visit<'v, 'b>) -> Result<(), Malformed>;

/// A node that is not packed is a sequence of one element.
fn plain<'b>(bytes: &'b [u8], visit: Visit<'_, 'b>) -> Result<(), Malformed> {
    visit(Item::Bytes(bytes))
}

impl Decoder<'_, '_> {
    fn list(&mut self, kind: u8) -> Result<List, Malformed> {
        let mut list = List::new();
        let nodes = if kind == kind::LIST_ZIPLIST { 1 } else { self.input.len()? };
        for _ in 0..nodes {
            let unpack: Unpack = match kind {
                kind::LIST => plain,
                kind::LIST_OF_LISTPACKS => match self.input.len()? {
                    NODE_PLAIN => plain,
                    NODE_PACKED => listpack::for_each,
                    _ => return Err(Malformed),
                },
                _ => ziplist::for_each,
            };
            let node = self.input.string()?;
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
                for _ in 0..self.input.len()? {
                    add(Item::Bytes(&self.input.string()?))?;
                }
            }
            kind::SET_INTSET => intset::for_each(&self.input.string()?, &mut add)?,
            _ => listpack::for_each(&self.input.string()?, &mut add)?,
        }
        Ok(set)
    }

    fn zset(&mut self, kind: u8) -> Result<ZSet, Malformed> {
        let (mut zset, mut member) = (ZSet::new(), Vec::new());
        for _ in 0..self.input.len()? {
            self.input.string_into(&mut member)?;
            let score = if kind == kind::ZSET { f64::from_le_bytes(self.input.array()?) } else { self.text_score()? };
            add_scored(&mut zset, &member, score, self.limits)?;
        }
        Ok(zset)
    }

    /// A score as text with its length in front. The three highest lengths mean NaN and the infinities, which have no
    /// digits.
    fn text_score(&mut self) -> Result<f64, Malformed> {
        match self.input.byte()? {
            255 => Ok(f64::NEG_INFINITY),
            254 => Ok(f64::INFINITY),
            253 => Err(Malformed),
            len => number::parse_f64(self.input.bytes(usize::from(len))?).ok_or(Malformed),
        }
    }

    fn packed_zset(&mut self, unpack: Unpack) -> Result<ZSet, Malformed> {
        let packed = self.input.string()?;
        let mut zset = ZSet::new();
        for_each_pair(unpack, &packed, |member, score| {
            let score = number::parse_f64(score).ok_or(Malformed)?;
            add_scored(&mut zset, member, score, self.limits)
        })?;
        Ok(zset)
    }

    fn hash(&mut self, kind: u8, format: Format) -> Result<Hash, Malformed> {
        let (mut hash, mut field, mut value) = (Hash::default(), Vec::new(), Vec::new());
        let layout = (kind != kind::HASH).then_some(format);
        let earliest_ms = if kind == kind::HASH_DEADLINES { self.input.time()?.ok_or(Malformed)? } else { 1 };
        for _ in 0..self.input.len()? {
            let relative_ms = if layout == Some(Format::Redis) { self.input.number()?.checked_sub(1) } else { None };
            self.input.string_into(&mut field)?;
            self.input.string_into(&mut value)?;
            let deadline_ms = match layout {
                Some(Format::Valkey) => self.input.time()?,
                _ => relative_ms.map(|relative_ms| relative_ms.saturating_add(earliest_ms)),
            };
            add_field(&mut hash, (&field, &value), deadline_ms, self.limits)?;
        }
        Ok(hash)
    }

    fn packed_hash(&mut self, unpack: Unpack) -> Result<Hash, Malformed> {
        let packed = self.input.string()?;
        let mut hash = Hash::default();
        for_each_pair(unpack, &packed, |field, value| add_field(&mut hash, (field, value), None, self.limits))?;
        Ok(hash)
    }

    /// Decodes a hash from a listpack of (field, value, deadline) triples. A deadline of 0 means none.
    fn packed_hash_with_deadlines(&mut self, kind: u8) -> Result<Hash, Malformed> {
        if kind == kind::HASH_DEADLINES_LISTPACK {
            self.input.time()?;
        }
        let packed = self.input.string()?;
        let (mut hash, mut items) = (Hash::default(), listpack::Items::new(&packed)?);
        let [mut field_digits, mut value_digits] = [itoa::Buffer::new(); 2];
        while let Some(field) = items.next()? {
            let (value, deadline_ms) = (items.expect()?, u64::try_from(items.integer()?).map_err(|_| Malformed)?);
            let pair = (field.as_bytes(&mut field_digits), value.as_bytes(&mut value_digits));
            add_field(&mut hash, pair, Some(deadline_ms).filter(|ms| *ms > 0), self.limits)?;
        }
        Ok(hash)
    }
}

fn add_field(
    hash: &mut Hash,
    (field, value): (&[u8], &[u8]),
    deadline_ms: Option<u64>,
    limits: &EncodingLimits,
) -> Result<(), Malformed> {
    if !hash.insert(field, value, BEFORE_ALL_MS, limits) {
        return Err(Malformed);
    }
    if let Some(deadline_ms) = deadline_ms {
        hash.set_deadline(field, deadline_ms.clamp(BEFORE_ALL_MS + 1, i64::MAX as u64), BEFORE_ALL_MS);
    }
    Ok(())
}

fn add_scored(zset: &mut ZSet, member: &[u8], score: f64, limits: &EncodingLimits) -> Result<(), Malformed> {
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
    unpack: Unpack,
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
