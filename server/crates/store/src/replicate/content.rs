//! Operations on all keys of a slot: deletion and comparison.

use rondache_protocol::time::UnixTime;
use xxhash_rust::xxh3::Xxh3;

use super::{ShardSlots, slot_index_in_shard};
use crate::{
    entry::{EntryBox, EntryRef, Value},
    key::Key,
    object::Object,
    prefetch::prefetch_read,
    rdb::RestoredValue,
    shard::{Db, Shard},
    types::stream::{Id, Stream},
};

/// The digest of a whole (single-slot) database covers a sample of about this many keys.
const KEYS_PER_DIGEST: usize = 512;
const DIGEST_STRING_LEN_MAX: usize = 4 * 1024 * 1024;
/// A slot gets no digest if a database that is spread over slots has more keys than this in the slot's shard. The
/// digest would read them all under the lock. Only a hash tag with very many keys, or more than 130 million keys on one
/// node, reach this limit.
const DIGEST_TABLE_LEN_MAX: usize = 128 * 1024;

/// Keys that were removed from a shard. They are freed after the lock is released.
#[derive(Default)]
pub(crate) struct DroppedKeys {
    pub(crate) databases: Vec<Db>,
    pub(crate) entries: Vec<EntryBox>,
    /// The total number of keys that `drop_slots` has removed, including those that a snapshot has taken over.
    pub(crate) len: usize,
}

impl Shard {
    /// Removes all keys of some slots from one database, or from all. A running snapshot gets those that it
    /// still needs. The caller must notify the evictor.
    pub(crate) fn drop_slots(&mut self, slots: ShardSlots, db: Option<usize>, dropped: &mut DroppedKeys) {
        for index in db.map_or(0..self.db_count(), |db| db..db + 1) {
            let Some(content) = self.db(index) else { continue };
            let count: usize = slots.indexes().map(|slot| content.slot_keys[slot] as usize).sum();
            if count == 0 {
                continue;
            }

            dropped.len += count;
            if count == content.table.len() {
                let taken = self.take_db(index);
                match self.unsaved.as_mut().filter(|unsaved| unsaved.flushed_table(index).is_none()) {
                    Some(unsaved) => unsaved.flushed.extend(taken.map(|content| (index, content))),
                    None => dropped.databases.extend(taken),
                }
                continue;
            }

            self.snapshot_large_values_before_write(index, None);
            let from = dropped.entries.len();
            let database = self.database(index);
            let seed = self.seed();
            self.db_mut(index).drop_slots(slots, &mut dropped.entries);

            let Some(unsaved) = &mut self.unsaved else { continue };
            for entry in dropped.entries.split_off(from) {
                let key = Key::new(database, entry.as_ref().key(), seed);
                match unsaved.claim_for_saving(index, key.slot, key.hash) {
                    true => unsaved.removed.push((index, entry)),
                    false => dropped.entries.push(entry),
                }
            }
        }
    }

    /// A digest of the keys of a slot, with their values and deadlines. It does not depend on encodings or order.
    ///
    /// A whole database is too large to digest under one lock. So its digest covers the number of keys, and only the
    /// keys in one range of hashes. The range is derived from the slot's replication position, which owner and replica
    /// share. Returns `None` if a value, or the table of a spread database, is too large to digest under the lock.
    pub(crate) fn digest_slot(&self, slot: u16) -> Option<u128> {
        let mut digest = 0;
        let mut has_large = false;

        for index in 0..self.db_count() {
            let Some(content) = self.db(index).filter(|content| content.slot_keys[slot_index_in_shard(slot)] > 0)
            else {
                continue;
            };

            digest ^= digest_parts(&[&index.to_le_bytes(), &content.slot_key_count(slot).to_le_bytes()]);
            let add = |entry: EntryRef<'_>| {
                has_large |= entry.value().as_large_collection().is_some()
                    || entry.value().as_string().is_some_and(|string| string.len() > DIGEST_STRING_LEN_MAX);
                if has_large {
                    return;
                }
                let deadline = entry.deadline().unwrap_or(UnixTime::ZERO).to_le_bytes();
                let value = digest_value(entry, UnixTime::ZERO).to_le_bytes();
                digest ^= digest_parts(&[&index.to_le_bytes(), entry.key(), &value, &deadline]);
            };

            match content.database.whole_slot() {
                Some(_) => content.visit_hash_range(self.position(slot).seq, add),
                None if content.table.len() > DIGEST_TABLE_LEN_MAX => return None,
                None => content.entries().filter(|entry| content.database.slot_of(entry.key()) == slot).for_each(add),
            }
        }

        (!has_large).then_some(digest)
    }
}

impl Db {
    /// Divides the hashes into ranges with about [`KEYS_PER_DIGEST`] keys, and visits the keys of the range `number`,
    /// modulo the number of ranges. The table must not be empty.
    fn visit_hash_range(&self, number: u64, mut visit: impl FnMut(EntryRef<'_>)) {
        let ranges = self.table.len().div_ceil(KEYS_PER_DIGEST) as u64;
        let [from, to] = [0, 1].map(|edge| ((number % ranges + edge) << 32) / ranges);
        let mut next = Some(from as u32);
        while let Some(position) = next.filter(|position| u64::from(*position) < to) {
            next = self.table.scan(position, |entry| {
                if self.table.hash(entry.key()) >> 32 < to {
                    visit(entry);
                }
            });
        }
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = EntryRef<'_>> {
        /// Entries are prefetched this many buckets ahead.
        const PREFETCH_AHEAD_BUCKETS: usize = 3;
        (0..self.table.bucket_count()).flat_map(move |bucket| {
            let ahead = self.table.bucket((bucket + PREFETCH_AHEAD_BUCKETS).min(self.table.bucket_count() - 1));
            ahead.occupied().for_each(|lane| prefetch_read(ahead.address(lane)));
            let occupied = self.table.bucket(bucket).occupied();
            occupied.map(move |lane| self.table.entry(crate::table::Location { bucket, lane }))
        })
    }

    fn drop_slots(&mut self, slots: ShardSlots, dropped: &mut Vec<EntryBox>) {
        let keys = self.entries().map(EntryRef::key).filter(|key| slots.has_key(self.database, key));
        let keys: Vec<Box<[u8]>> = keys.map(Box::from).collect();
        self.drop_keys(&keys, dropped);
    }

    pub(super) fn drop_keys(&mut self, keys: &[Box<[u8]>], dropped: &mut Vec<EntryBox>) {
        for key in keys {
            let hash = self.table.hash(key);
            let Some(place) = self.table.find(hash, key) else { continue };
            let entry = self.table.remove(hash, place);
            self.track_deadline_change(entry.as_ref().deadline(), None);
            self.forget_field_deadlines(key);
            *self.slot_key_count_mut(self.database.slot_of(key)) -= 1;
            dropped.push(entry);
        }
        self.table.shrink_if_sparse();
    }
}

/// A digest of several byte strings. It includes their lengths, so that "ab", "c" differs from "a", "bc".
pub fn digest_parts(parts: &[&[u8]]) -> u128 {
    let mut hasher = Xxh3::new();
    for part in parts {
        hasher.update(&part.len().to_le_bytes());
        hasher.update(part);
    }
    hasher.digest128()
}

/// A digest of an entry's value, which depends neither on its encoding, nor on the order of fields or set members.
/// Ignores fields that have expired by `now`.
pub fn digest_value(entry: EntryRef<'_>, now: UnixTime) -> u128 {
    let mut digest = digest_content(entry.value(), now);
    if let Value::Object(Object::Stream(stream)) = entry.value() {
        for consumer in stream.groups().flat_map(|(_, group)| group.consumers()) {
            digest = digest_parts(&[
                &digest.to_le_bytes(),
                consumer.name(),
                &consumer.active_at.unwrap_or(UnixTime::ZERO).to_le_bytes(),
            ]);
        }
    }
    digest_parts(&[&digest.to_le_bytes(), &[u8::from(entry.deadline().is_some())]])
}

impl RestoredValue<'_> {
    /// A digest that is the same for equal values from any server. It covers the deadlines of hash fields, and ignores
    /// fields that have expired by `now`.
    pub fn digest(&self, now: UnixTime) -> u128 {
        let content = digest_content(self.as_value(), now);
        let Self::Object(Object::Hash(hash)) = self else { return content };
        hash.iter_with_deadlines().fold(content, |digest, (field, _, deadline)| match deadline {
            Some(deadline) if deadline > now => digest ^ digest_parts(&[field, &deadline.to_le_bytes(), b""]),
            _ => digest,
        })
    }
}

/// A digest of a value, without consumers that have no pending entries, and without the times at which consumers were
/// active. Redis does not replicate those exactly.
fn digest_content(value: Value<'_>, now: UnixTime) -> u128 {
    let content = match value {
        Value::String(string) => digest_parts(&[&string.joined()]),
        Value::Flat(flat) => return digest_content(Value::Object(&flat.to_object()), now),
        Value::Object(Object::List(list)) => {
            list.iter().fold(0, |digest: u128, element| digest_parts(&[&digest.to_le_bytes(), element]))
        }
        Value::Object(Object::Set(set)) => {
            set.iter().fold(0, |digest, member| digest ^ digest_parts(&[member.as_bytes(&mut itoa::Buffer::new())]))
        }
        Value::Object(Object::ZSet(zset)) => {
            zset.iter().fold(0, |digest, (member, score)| digest ^ digest_parts(&[member, &score.to_le_bytes()]))
        }
        Value::Object(Object::Hash(fields)) => {
            fields.iter(now).fold(0, |digest, (field, value)| digest ^ digest_parts(&[field, value]))
        }
        Value::Object(Object::Stream(stream)) => digest_stream(stream),
    };
    digest_parts(&[value.kind().name().as_bytes(), &content.to_le_bytes()])
}

/// A digest of a stream. It omits when consumers last asked for entries, because a read that returns nothing is not
/// replicated.
fn digest_stream(stream: &Stream) -> u128 {
    let mut hasher = Xxh3::new();
    let mut add = |part: &[u8]| {
        hasher.update(&part.len().to_le_bytes());
        hasher.update(part);
    };

    let log = &stream.log;
    add(log.last_id.text().as_bytes());
    add(log.max_removed_id.text().as_bytes());
    add(&log.added.to_le_bytes());

    for entry in log.iter() {
        add(entry.id.text().as_bytes());
        for (field, value) in entry.pairs() {
            add(field.as_bytes(&mut itoa::Buffer::new()));
            add(value.as_bytes(&mut itoa::Buffer::new()));
        }
    }

    for (name, group) in stream.groups() {
        add(name);
        add(group.last_id.text().as_bytes());
        add(&group.entries_read.unwrap_or(u64::MAX).to_le_bytes());
        for consumer in group.consumers().filter(|consumer| consumer.pending_len() > 0) {
            add(consumer.name());
            for (id, pending) in consumer.pending_from(Id::MIN).filter_map(|id| Some((id, group.pending(id)?))) {
                add(id.text().as_bytes());
                add(&pending.delivered_at.to_le_bytes());
                add(&pending.deliveries.to_le_bytes());
            }
        }
    }

    hasher.digest128()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Store, entry::Payload};

    #[test]
    fn slot_in_a_very_large_table_has_no_digest() {
        let store = Store::new(1);
        let key = store.key(0, b"{tag}");
        let mut shard = store.lock(key.shard());
        for (numbers, has_digest) in [(0..100, true), (100..DIGEST_TABLE_LEN_MAX + 1, false)] {
            for number in numbers {
                let entry = EntryBox::new(format!("{{tag}}{number}").as_bytes(), Payload::Bytes(b""), None, 0);
                shard.db_mut(0).insert_moved_entry(entry, &store.evictor);
            }
            assert_eq!(shard.digest_slot(key.slot).is_some(), has_digest);
        }
    }
}
