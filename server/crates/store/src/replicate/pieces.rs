//! Sends large collections to a new replica in pieces, after the slot's other keys.
//!
//! ```text
//! Entry (one element, expired) ─► HSET … ─► HSET … ─► PERSIST or PEXPIREAT
//! ```
//! The pieces are ordinary effects, so the replica serves clients between them. A replica that is half filled can become
//! the owner, and must not serve half a collection. So the key has a deadline in the past until its last piece, and the
//! effects have a time before that deadline.
//!
//! A write can move the elements of a collection. So after a write to the collection in transfer, all of its pieces are
//! sent again at once. A key that is written all the time would otherwise never arrive.
//!
//! Writes do not wait for the last piece instead, because a busy node copies slowly and they would miss their
//! deadlines.

use std::collections::BTreeSet;

use rondache_protocol::{
    bus::replicate::{EffectHead, put_effect, put_effect_words, put_word, put_words_count},
    resp::double::double_text,
    time::UnixTime,
};

use super::{
    ReplicaLink,
    append::SendersToWake,
    filling::{put_table_entry, put_value},
};
use crate::{
    entry::{ACCESS_MAX, EntryRef, Value},
    object::{CollectionType, Object, encode_collection_piece},
    shard::Shard,
    types::{hash::Hash, limits::EncodingLimits, list::List, set::Set, stream::Node, zset::ZSet},
};

/// Clients must not see a half-copied collection. So until its last piece, the key has a deadline in the past, and
/// looks expired. The effects that carry the pieces are backdated by this much, to just before that deadline, so they
/// still apply to the key. The amount is exactly one wrap-around of the access clock, so the key still counts as
/// recently used.
const EFFECT_BACKDATING_MS: u64 = (ACCESS_MAX as u64 + 1) * 1000;

/// A database, and a key in it.
pub(super) type DbAndKey = (usize, Vec<u8>);

/// The large collections that a replica lacks.
#[derive(Clone, Debug, Default)]
pub(crate) struct DeferredKeys {
    /// The collections whose transfer has not begun. Bound: the slot's large collections.
    waiting: BTreeSet<DbAndKey>,
    begun: Option<CollectionTransfer>,
}

#[derive(Clone, Debug)]
struct CollectionTransfer {
    key: DbAndKey,
    /// The index of the next element or stream node to send. `None` until the record that creates the key was sent.
    next: Option<usize>,
    /// The backdated time that the transfer's effects carry.
    dated_at: UnixTime,
}

impl CollectionTransfer {
    fn new(key: DbAndKey, now: UnixTime) -> Self {
        Self { key, next: None, dated_at: now.saturating_sub(EFFECT_BACKDATING_MS) }
    }
}

impl DeferredKeys {
    pub(super) fn add(&mut self, key: DbAndKey) {
        self.waiting.insert(key);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.begun.is_none()
    }

    pub(super) fn contains(&self, key: &DbAndKey) -> bool {
        self.waiting.contains(key) || self.is_in_transfer(key)
    }

    pub(super) fn is_in_transfer(&self, key: &DbAndKey) -> bool {
        self.begun.as_ref().is_some_and(|begun| begun.key == *key)
    }
}

impl Shard {
    /// Sends the next piece of a large collection to a new replica. Returns the number of bytes sent, or `None` if the
    /// stream overflowed.
    pub(super) fn send_piece(
        &self,
        slot: u16,
        link: &mut ReplicaLink,
        now: UnixTime,
        wakes: &mut SendersToWake,
    ) -> Option<usize> {
        let DeferredKeys { waiting, begun } = link.deferred_mut();
        let mut transfer = begun.take().or_else(|| Some(CollectionTransfer::new(waiting.pop_first()?, now)));
        let bytes = self.advance_transfer(slot, link, &mut transfer, now, wakes);
        link.deferred_mut().begun = transfer;
        bytes
    }

    /// Sends all of a large collection now, starting over from its first piece. Does nothing unless the key is queued
    /// or in transfer. Returns `false` if the stream has overflowed.
    pub(super) fn send_all_pieces(
        &self,
        slot: u16,
        link: &mut ReplicaLink,
        key: DbAndKey,
        now: UnixTime,
        wakes: &mut SendersToWake,
    ) -> bool {
        let DeferredKeys { waiting, begun } = link.deferred_mut();
        let is_deferred = waiting.remove(&key) || begun.take_if(|begun| begun.key == key).is_some();
        let mut transfer = is_deferred.then(|| CollectionTransfer::new(key, now));

        let mut sent = 0;
        while transfer.is_some() {
            let Some(bytes) = self.advance_transfer(slot, link, &mut transfer, now, wakes) else { return false };
            sent += bytes;
            link.outgoing.allow_excess(sent);
        }
        true
    }

    /// Sends one piece, and clears `transfer` after the last. Returns the bytes sent, or `None` if the replica is lost.
    fn advance_transfer(
        &self,
        slot: u16,
        link: &mut ReplicaLink,
        transfer: &mut Option<CollectionTransfer>,
        now: UnixTime,
        wakes: &mut SendersToWake,
    ) -> Option<usize> {
        let mut bytes = 0;
        let is_sent = link.append(now, wakes, |buf| {
            let from = buf.len();
            *transfer = transfer
                .take()
                .and_then(|it| Some(CollectionTransfer { next: Some(self.put_next_piece(buf, slot, &it)?), ..it }));
            bytes = buf.len() - from;
        });
        is_sent.then_some(bytes)
    }

    /// Writes the transfer's next piece. Returns the index at which the following piece begins, or `None` after the
    /// last.
    fn put_next_piece(&self, buf: &mut Vec<u8>, slot: u16, transfer: &CollectionTransfer) -> Option<usize> {
        let (db, key) = &transfer.key;
        let at = self.position(slot);
        let head = EffectHead { slot, at, db: *db as u8, now: transfer.dated_at, write: None };
        let Some(entry) = self.db(*db).and_then(|content| content.get(key)) else {
            put_effect_words(buf, &head, &[b"DEL", key]);
            return None;
        };

        if let (Some(from), Value::Object(object)) = (transfer.next, entry.value()) {
            let count = put_elements(buf, &head, key, object, from);
            if count == 0 {
                put_final_effects(buf, &head, entry);
            }
            return (count > 0).then_some(from + count);
        }

        let Some(first) = entry.value().as_large_collection().and_then(minimal_initial_value) else {
            put_table_entry(buf, (slot, at.epoch, *db), entry);
            return None;
        };
        put_value(buf, (slot, at.epoch, *db), entry, Value::Object(&first), Some(head.now + 1));
        // In a list, skip the element that was just sent. For the other types, sending it twice is harmless.
        Some(usize::from(matches!(first, Object::List(_))))
    }
}

/// The smallest value that creates the key: the first element, or a stream's consumer groups.
fn minimal_initial_value(object: &Object) -> Option<Object> {
    fn build_collection<T: CollectionType, R>(add: impl FnOnce(&mut T, &EncodingLimits) -> R) -> Object {
        let mut collection = T::default();
        add(&mut collection, &EncodingLimits::default());
        collection.into_object()
    }

    let digits = &mut itoa::Buffer::new();
    match object {
        Object::List(list) => {
            list.front().map(|first| build_collection(|new: &mut List, limits| new.push_back(first, limits)))
        }
        Object::Set(set) => {
            set.at(0).map(|first| build_collection(|new: &mut Set, limits| new.add(first.as_bytes(digits), limits)))
        }
        Object::ZSet(zset) => {
            let (member, score) = zset.iter_stored_from(0).next()?;
            Some(build_collection(|new: &mut ZSet, limits| new.insert(member, score, limits)))
        }
        Object::Hash(hash) => {
            let (field, ..) = hash.iter_stored_from(0).next()?;
            Some(build_collection(|new: &mut Hash, limits| new.insert(field, b"", UnixTime::ZERO, limits)))
        }
        Object::Stream(stream) => Some(stream.without_entries().into_object()),
    }
}

/// Writes the effects for one piece, from the index `from` on. Returns the number of its elements, or of stream nodes.
fn put_elements(buf: &mut Vec<u8>, head: &EffectHead<'_>, key: &[u8], object: &Object, from: usize) -> usize {
    let words = &mut Vec::new();
    let digits = &mut itoa::Buffer::new();
    let mut deadlines = Vec::new();

    let (name, words_each, count) = match object {
        Object::List(list) => ("RPUSH", 1, encode_collection_piece(words, list.iter_from(from), put_word)),
        Object::Set(set) => {
            let members = (from..).map_while(|at| set.at(at));
            (
                "SADD",
                1,
                encode_collection_piece(words, members, |words, member| put_word(words, member.as_bytes(digits))),
            )
        }
        Object::ZSet(zset) => {
            let count = encode_collection_piece(words, zset.iter_stored_from(from), |words, (member, score)| {
                put_word(words, double_text(score).as_bytes());
                put_word(words, member);
            });
            ("ZADD", 2, count)
        }
        Object::Hash(hash) => {
            let count =
                encode_collection_piece(words, hash.iter_stored_from(from), |words, (field, value, deadline)| {
                    put_word(words, field);
                    put_word(words, value);
                    if let Some(at) = deadline.map(|deadline| digits.format(deadline.as_ms()).as_bytes()) {
                        put_effect_words(&mut deadlines, head, &[b"HPEXPIREAT", key, at, b"FIELDS", b"1", field]);
                    }
                });
            ("HSET", 2, count)
        }
        Object::Stream(stream) => {
            return encode_collection_piece(buf, stream.log.nodes().skip(from), |buf, node| {
                put_stream_entries(buf, head, key, node)
            });
        }
    };

    if count > 0 {
        let mut command = Vec::with_capacity(words.len() + key.len() + 32);
        put_words_count(&mut command, 2 + count * words_each);
        [name.as_bytes(), key].into_iter().for_each(|word| put_word(&mut command, word));
        command.append(words);
        put_effect(buf, head, &command);
        buf.append(&mut deadlines);
    }
    count
}

fn put_stream_entries(buf: &mut Vec<u8>, head: &EffectHead<'_>, key: &[u8], node: &Node) {
    let words = &mut Vec::new();
    let digits = &mut itoa::Buffer::new();
    for entry in node.iter() {
        words.clear();
        put_words_count(words, 3 + 2 * entry.len());
        [b"XADD", key, entry.id.text().as_bytes()].into_iter().for_each(|word| put_word(words, word));
        entry.pairs().flat_map(<[_; 2]>::from).for_each(|item| put_word(words, item.as_bytes(digits)));
        put_effect(buf, head, words);
    }
}

/// Writes the last effects of a large collection's transfer. They set the key's real deadline in place of the backdated
/// one (see `EFFECT_BACKDATING_MS`), so the key no longer looks expired.
fn put_final_effects(buf: &mut Vec<u8>, head: &EffectHead<'_>, entry: EntryRef<'_>) {
    let key = entry.key();
    if let Value::Object(Object::Stream(stream)) = entry.value() {
        let log = &stream.log;
        let last = log.last_id.text();
        let added = log.added.to_string();
        let removed = log.max_removed_id.text();
        let last = last.as_bytes();
        let added = added.as_bytes();
        let removed = removed.as_bytes();
        put_effect_words(buf, head, &[b"XSETID", key, last, b"ENTRIESADDED", added, b"MAXDELETEDID", removed]);
    }

    match entry.deadline() {
        Some(deadline) => put_effect_words(buf, head, &[b"PEXPIREAT", key, deadline.to_string().as_bytes()]),
        None => put_effect_words(buf, head, &[b"PERSIST", key]),
    }
}
