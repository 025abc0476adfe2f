//! Fills a new replica with the content of a slot.
//!
//! The slot's keys are sent in small chunks, between the commands of clients: database by database, and within a
//! database in hash order. For keys before the cursor the replica gets all effects. Keys after the cursor need no
//! effects, because they will be sent with their latest value. A node that comes back with data is sent only the keys
//! that it lacks, and gets the effects on all others. Large collections come last, in pieces (`pieces.rs`).
//!
//! A shard's table mixes the keys of 16 slots, and reading a key is the main cost. So the fills of one shard that go to
//! the same replica and have the same cursor share their chunks.

use std::sync::Arc;

use rondache_protocol::{
    bus::{
        changes::ChangeList,
        replicate::{EffectWords, KeyRecord, put_changes, put_key_record, put_slot_copy_end, put_write_reply},
    },
    command::{self, keys_of},
    time::{BootTime, UnixTime},
};

use super::{
    FillStage, ReplicaLink, ShardSlots,
    append::SendersToWake,
    outgoing::StreamEvent,
    pieces::{DbAndKey, DeferredKeys},
};
use crate::{
    DATABASES, SHARDS,
    entry::{EntryRef, Value},
    rdb,
    shard::Shard,
    table::hash_key,
    types::limits::EncodingLimits,
    util::number,
};

/// The largest number of buckets that one chunk reads under the shard's lock.
const BUCKETS_PER_CHUNK: usize = 64;
/// The largest number of bytes that one chunk serialises under the shard's lock. The last entry may exceed it.
const BYTES_PER_CHUNK: usize = 16 * 1024;

/// How far the copy of a slot to a new replica has got. The keys before this position were sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FillCursor {
    /// The database. Only 32 bits, because every slot's state reserves space for a cursor.
    pub(crate) db: u32,
    pub(crate) position: u32,
}

/// The cursor after the last key.
const END_CURSOR: FillCursor = FillCursor { db: DATABASES as u32, position: 0 };

impl ReplicaLink {
    fn missing_key_positions(&self) -> Option<&[FillCursor]> {
        self.extras.as_ref()?.lacking.as_deref()
    }

    fn deferred(&self) -> Option<&DeferredKeys> {
        self.extras.as_ref().map(|extras| &extras.deferred).filter(|deferred| !deferred.is_empty())
    }

    pub(super) fn deferred_mut(&mut self) -> &mut DeferredKeys {
        &mut self.extras.get_or_insert_default().deferred
    }

    /// Whether the replica has the key's present state, and so can apply effects on it. `hash` is the key's hash.
    fn has_key(&self, key: &DbAndKey, hash: u64) -> bool {
        let FillStage::Filling(cursor) = self.stage else { return true };
        let at = FillCursor { db: key.0 as u32, position: (hash >> 32) as u32 };
        (at < cursor || self.missing_key_positions().is_some_and(|lacking| lacking.binary_search(&at).is_err()))
            && self.deferred().is_none_or(|deferred| !deferred.contains(key))
    }
}

/// What to send for one effect to a replica that is still being filled.
#[derive(Clone, Debug)]
pub(crate) enum FillAction {
    /// The effect itself.
    Effect,
    /// Nothing: the effect's key will be sent later.
    Nothing,
    /// The present values of these keys. The effect also uses keys that were not sent yet, so the replica cannot
    /// execute it.
    Keys(Vec<DbAndKey>),
}

/// The result of sending one chunk of a slot's keys to a new replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FillStep {
    /// More chunks follow. The field is the number of bytes sent.
    More(usize),
    /// The fill is complete. The field is the number of bytes sent.
    Done(usize),
    /// The replica is no longer wanted, or is lost.
    Gone,
}

impl Shard {
    /// Decides what to send for the effects of one command or transaction to a replica that is still being filled.
    ///
    /// Suppose the replica has list `a`, but not yet list `b`. It cannot apply an LMOVE from `b` to `a`, so it gets the
    /// current value of `a` instead. That value already includes all effects of the command or transaction. So the
    /// other effects are replaced by current values, too. Otherwise the replica would apply some changes twice.
    ///
    /// If such a current value is a large collection, its key is queued again to be sent in pieces. Returns an action
    /// for each effect, and the keys whose pieces must follow at once.
    pub(super) fn plan_fill_actions<'w>(
        &self,
        link: &mut ReplicaLink,
        effects: impl Iterator<Item = (usize, EffectWords<'w>)> + Clone,
    ) -> (Vec<FillAction>, Vec<DbAndKey>) {
        let touched = |(db, words): (usize, EffectWords<'_>)| {
            let mut ranges = Vec::new();
            match words.append_word_ranges(&mut ranges) {
                Ok(()) => {
                    touched_keys(db, &ranges.iter().map(|range| range.bytes_in(words.bytes())).collect::<Vec<_>>())
                }
                Err(_) => Vec::new(),
            }
        };

        let has_passed = |key: &DbAndKey| link.has_key(key, hash_key(&key.1, self.seed()));
        let each: Vec<Vec<DbAndKey>> = effects.map(touched).collect();
        if each.iter().all(|keys| keys.len() <= 1 || keys.iter().all(has_passed)) {
            let passes = |keys: &Vec<DbAndKey>| keys.first().is_none_or(has_passed);
            let needs =
                each.iter().map(|keys| if passes(keys) { FillAction::Effect } else { FillAction::Nothing }).collect();
            let is_on_its_way = |key: &DbAndKey| link.deferred().is_some_and(|deferred| deferred.is_in_transfer(key));
            return (needs, each.into_iter().flatten().filter(is_on_its_way).collect());
        }

        let mut keys: Vec<DbAndKey> = each.iter().flatten().filter(|key| has_passed(key)).cloned().collect();
        keys.sort_unstable();
        keys.dedup();
        let is_large =
            |(db, key): &&DbAndKey| self.db(*db).and_then(|it| it.get(key)?.value().as_large_collection()).is_some();
        keys.iter().filter(is_large).for_each(|key| link.deferred_mut().add(key.clone()));

        // Always send an effect without keys: it is a flush, which also concerns the keys that were already copied.
        let mut needs: Vec<FillAction> =
            each.iter().map(|keys| if keys.is_empty() { FillAction::Effect } else { FillAction::Nothing }).collect();
        if let Some(last) = each.iter().rposition(|keys| !keys.is_empty()) {
            needs[last] = FillAction::Keys(keys);
        }

        // If only large collections remain to be copied, the caller must send the touched ones in full now. Otherwise
        // repeated LMOVEs between two large lists could keep the copy from ever ending: while one list is in transfer,
        // each LMOVE queues the other, already sent list again.
        let is_ending = link.stage == FillStage::Filling(END_CURSOR);
        (needs, each.into_iter().flatten().filter(|_| is_ending).collect())
    }

    /// Sends the next keys of a slot to a replica. After the last key follow the writes that the owner remembers for
    /// retries, its change list, and the end of the fill.
    pub(crate) fn fill_chunk(
        &mut self,
        slot: u16,
        to: rondache_protocol::bus::identity::Identity,
        changes: impl FnOnce(&mut Self) -> ChangeList,
        now: UnixTime,
        boot_time: BootTime,
        wakes: &mut SendersToWake,
    ) -> FillStep {
        let Some(state) = self.slots.as_deref_mut().map(|slots| slots.state_mut(slot)) else { return FillStep::Gone };
        let at = state.at;
        let Some(index) = state.replicas.iter().position(|link| link.replica_identity() == to) else {
            return FillStep::Gone;
        };
        let FillStage::Filling(mut cursor) = state.replicas[index].stage else { return FillStep::Gone };

        let mut link = state.replicas.swap_remove(index);
        let lacking = link.extras.as_mut().and_then(|extras| extras.lacking.take());
        let start = link.stage;
        let stream = link.outgoing.clone();
        let shard = usize::from(slot) % SHARDS;

        let is_abreast = |other: &ReplicaLink| {
            Arc::ptr_eq(&other.outgoing, &stream)
                && other.stage == start
                && other.missing_key_positions().is_none()
                && !other.is_lost()
        };
        let links_of =
            |other| self.slots.iter().flat_map(move |slots| &slots.states[super::slot_index_in_shard(other)].replicas);
        let sharing =
            ShardSlots::filtered(shard, |other| other == slot || lacking.is_none() && links_of(other).any(is_abreast));

        let mut bytes = 0;
        let mut is_kept = true;
        let mut buckets = 0;
        let mut large = Vec::new();
        while is_kept && cursor < END_CURSOR && bytes < BYTES_PER_CHUNK && buckets < BUCKETS_PER_CHUNK {
            buckets += 1;
            is_kept = link.append(now, wakes, |buf| {
                let from = buf.len();
                let put = |slot, db, entry: EntryRef<'_>| match entry.value().as_large_collection() {
                    Some(_) => large.push((slot, (db, entry.key().to_vec()))),
                    None => put_table_entry(buf, (slot, self.position(slot).epoch, db), entry),
                };
                cursor = match &lacking {
                    None => self.fill_bucket(sharing, cursor, put),
                    Some(lacking) => {
                        self.fill_next_missing_key(slot, &lacking[lacking.partition_point(|key| *key < cursor)..], put)
                    }
                };
                bytes += buf.len() - from;
            });
        }

        large.extract_if(.., |(of, _)| *of == slot).for_each(|(_, key)| link.deferred_mut().add(key));
        if cursor == END_CURSOR && link.deferred().is_some() {
            let sent = self.send_piece(slot, &mut link, now, wakes);
            is_kept = sent.is_some();
            bytes += sent.unwrap_or(0);
        }

        let is_done = cursor == END_CURSOR && link.deferred().is_none();
        if let Some(extras) = link.extras.as_mut().filter(|_| !is_done) {
            extras.lacking = lacking;
        }
        link.stage = if is_done { FillStage::Complete } else { FillStage::Filling(cursor) };

        let listed = is_done.then(|| changes(self));
        let Some(slots) = self.slots.as_deref_mut() else { return FillStep::Gone };
        if let Some(listed) = listed.filter(|_| is_kept) {
            is_kept = link.append(now, wakes, |buf| {
                slots.recent.export_slot(slot, boot_time, |write| put_write_reply(buf, slot, at.epoch, write));
                put_changes(buf, slot, at.epoch, &listed.changes);
                put_slot_copy_end(buf, slot, at);
            });
            link.outgoing.queue_event_on_ack(link.last, StreamEvent::Synced { slot, epoch: at.epoch });
        }

        if !is_kept {
            link.outgoing.push_event(StreamEvent::Lost { slot, epoch: at.epoch });
            return FillStep::Gone;
        }

        for index in sharing.indexes() {
            for other in slots.states[index].replicas.iter_mut().filter(|other| is_abreast(other)) {
                other.stage = FillStage::Filling(cursor);
                other.last = link.last;
                let own = large.extract_if(.., |(of, _)| super::slot_index_in_shard(*of) == index);
                own.for_each(|(_, key)| other.deferred_mut().add(key));
            }
        }

        slots.state_mut(slot).replicas.push(link);
        if is_done { FillStep::Done(bytes) } else { FillStep::More(bytes) }
    }

    /// Passes the entries at the first position in `lacking` to `put`. Returns the second position, or `END_CURSOR`.
    fn fill_next_missing_key(
        &self,
        slot: u16,
        lacking: &[FillCursor],
        mut put: impl FnMut(u16, usize, EntryRef<'_>),
    ) -> FillCursor {
        if let Some(&FillCursor { db, position }) = lacking.first() {
            self.visit_keys_with_hash_prefix(slot, (db as u8, position), |entry| put(slot, db as usize, entry));
        }
        lacking.get(1).copied().unwrap_or(END_CURSOR)
    }

    /// Passes the entries of `slots` in the bucket at `cursor` to `put`. Returns the next cursor.
    fn fill_bucket(
        &self,
        slots: ShardSlots,
        cursor: FillCursor,
        mut put: impl FnMut(u16, usize, EntryRef<'_>),
    ) -> FillCursor {
        let next_db = FillCursor { db: cursor.db + 1, position: 0 };
        let db = cursor.db as usize;
        let Some(content) = self.db(db) else {
            // Skip a database that was never created. Keys that are written to it later are sent as effects.
            return next_db;
        };
        if content.len_in_slots(slots) == 0 {
            return next_db;
        }

        let next = content.table.scan(cursor.position, |entry| {
            let slot = content.database.slot_of(entry.key());
            if slots.has(slot) {
                put(slot, db, entry);
            }
        });
        next.map_or(next_db, |position| FillCursor { db: cursor.db, position })
    }
}

/// Writes an entry of the table. A hash is sent with its expired fields that were not deleted yet.
pub(super) fn put_table_entry(buf: &mut Vec<u8>, place: (u16, u64, usize), entry: EntryRef<'_>) {
    put_value(buf, place, entry, entry.value(), entry.deadline());
}

/// Writes a record with the key and access clock of `entry`, but with the given value and deadline.
pub(super) fn put_value(
    buf: &mut Vec<u8>,
    (slot, epoch, db): (u16, u64, usize),
    entry: EntryRef<'_>,
    value: Value<'_>,
    deadline: Option<UnixTime>,
) {
    let Some(payload) = rdb::dump_for_replica(value) else { return };
    let key = entry.key();
    let access = entry.packed_access_and_marks() | encoding_bits(entry);
    put_key_record(buf, &KeyRecord { slot, epoch, db: db as u8, deadline, access, key, payload: &payload });
}

/// Set in [`KeyRecord::access`] if the collection is a hashtable or skiplist on the owner. `PACKED_ENCODING_BIT` is set
/// for a listpack.
const TABLE_ENCODING_BIT: u32 = 1 << 31;
const PACKED_ENCODING_BIT: u32 = 1 << 30;

fn encoding_bits(entry: EntryRef<'_>) -> u32 {
    let encoding = match entry.value() {
        Value::String(_) => return 0,
        Value::Object(object) => object.encoding(),
        Value::Flat(flat) => flat.encoding(),
    };
    match encoding {
        "hashtable" | "skiplist" => TABLE_ENCODING_BIT,
        "listpack" => PACKED_ENCODING_BIT,
        _ => 0,
    }
}

/// Returns encoding limits that give the record's collection the same encoding as on its owner, from the first member
/// on. A conversion while decoding would reorder the members, and a scan cursor from the owner would then skip some.
pub fn limits_preserving_encoding(record: &KeyRecord<'_>, own: &EncodingLimits) -> EncodingLimits {
    let mut limits = *own;
    if record.access & (TABLE_ENCODING_BIT | PACKED_ENCODING_BIT) != 0 {
        limits.set_max_intset_entries = 0;
    }
    if record.access & TABLE_ENCODING_BIT != 0 {
        limits.set_max_listpack_entries = 0;
        limits.hash_max_listpack_entries = 0;
        limits.zset_max_listpack_entries = 0;
    }
    limits
}

/// The keys that an effect uses, with their databases. The result is empty if the effect concerns the whole slot.
fn touched_keys(db: usize, words: &[&[u8]]) -> Vec<DbAndKey> {
    let arg = |index: usize| words.get(index).copied().unwrap_or_default();
    let Some(spec) = command::lookup(arg(0)).map(command::spec) else { return Vec::new() };
    let found = keys_of(spec, words.len(), arg).unwrap_or_default();
    let mut touched: Vec<DbAndKey> = found.iter().map(|key| (db, arg(key.index).to_vec())).collect();

    // MOVE and COPY write their last key to another database.
    spec.databases.for_each_index(words.len(), arg, |index| {
        if let (Some(other), Some(key)) = (number::parse_u64(arg(index)), found.last()) {
            touched.push((other as usize, arg(key.index).to_vec()));
        }
    });

    touched.sort_unstable();
    touched.dedup();
    touched
}
