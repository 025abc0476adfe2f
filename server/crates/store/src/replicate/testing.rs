//! Records the effects that replicas would get, for tests.

use std::{collections::BTreeMap, sync::Arc};

use rondache_protocol::{
    bus::{
        identity::{Identity, NodeId},
        replicate::{Record, Records, SlotPosition, split_frame},
    },
    time::UnixTime,
};

use super::{
    FillStage, ReplicaLink, ShardSlotStates,
    content::{digest_parts, digest_value},
    outgoing::Outgoing,
    slot_index_in_shard,
};
use crate::{DATABASES, SHARDS, Store, entry::Value, object::Object};

/// Maps `(database, key)` to `(digest, deadline)`. The digest covers the value and the scan order of its members.
pub type KeyDigests = BTreeMap<(usize, Vec<u8>), (u128, Option<UnixTime>)>;

/// The digest and deadline of each key in a slot, in all databases.
pub fn slot_key_digests(store: &Store, slot: u16) -> KeyDigests {
    let shard = store.lock(usize::from(slot) % SHARDS);
    let mut content = KeyDigests::new();
    for db in 0..DATABASES {
        let Some(table) = shard.db(db).map(|content| &content.table) else { continue };
        let mut next = Some(0);
        while let Some(position) = next {
            next = table.scan(position, |entry| {
                if shard.database(db).slot_of(entry.key()) == slot {
                    let value =
                        (digest_value(entry, UnixTime::ZERO) ^ digest_scan_order(entry.value()), entry.deadline());
                    content.insert((db, entry.key().to_vec()), value);
                }
            });
        }
    }
    content
}

/// A digest of the order in which a scan returns a collection's members.
fn digest_scan_order(value: Value<'_>) -> u128 {
    let mut digest = 0_u128;
    let mut add = |member: &[u8]| digest = digest_parts(&[&digest.to_le_bytes(), member]);
    match value {
        Value::Flat(flat) => return digest_scan_order(Value::Object(&flat.to_object())),
        Value::Object(Object::Set(set)) => set.scan(0, usize::MAX, |item| add(item.as_bytes(&mut itoa::Buffer::new()))),
        Value::Object(Object::ZSet(zset)) => zset.scan(0, usize::MAX, |member, _| add(member)),
        Value::Object(Object::Hash(hash)) => hash.scan(0, usize::MAX, UnixTime::ZERO, |field, _| add(field)),
        _ => 0,
    };
    digest
}

/// The digest by which a replica compares a slot with its owner's.
pub fn digest_of(store: &Store, slot: u16) -> Option<u128> {
    store.lock(usize::from(slot) % SHARDS).digest_slot(slot)
}

/// One effect, as the slot's replicas apply it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordedEffect {
    /// The slot of the effect's keys.
    pub slot: u16,
    /// The effect's epoch and sequence number.
    pub at: SlotPosition,
    /// The effect's database.
    pub db: usize,
    /// The command and its arguments.
    pub args: Vec<Box<[u8]>>,
}

/// Receives the effects of all slots.
pub struct EffectTap(Arc<Outgoing>);

impl EffectTap {
    /// Registers the tap as a replica of every slot of `store`.
    pub fn new(store: &Store) -> Self {
        store.set_records_effects(true);
        let outgoing = Outgoing::new(Identity { generation: 1, id: NodeId(1) }, 0, Arc::default());

        for shard in 0..SHARDS {
            let slots: &mut ShardSlotStates = &mut ShardSlotStates::default();
            for slot in (shard as u16..rondache_protocol::slot::SLOTS).step_by(SHARDS) {
                let link = ReplicaLink {
                    outgoing: outgoing.clone(),
                    generation: 0,
                    stage: FillStage::Complete,
                    start_position: 0,
                    last: 0,
                    is_listed: true,
                    extras: None,
                };
                slots.states[slot_index_in_shard(slot)].replicas.push(link);
            }
            store.lock(shard).slots = Some(Box::new(std::mem::take(slots)));
        }
        Self(outgoing)
    }

    /// The effects since the last call, in the order of execution.
    pub fn drain(&self) -> Vec<RecordedEffect> {
        let mut frames = Vec::new();
        self.0.take_frames(&mut frames, usize::MAX);

        let effects = frames.iter().flat_map(|frame| {
            let (position, records) = split_frame(&frame.bytes).expect("a frame");
            self.0.acknowledge(position);
            Records::new(records).map(|record| match record {
                Ok(Record::Effect(effect)) => {
                    let mut ranges = Vec::new();
                    effect.words.append_word_ranges(&mut ranges).expect("whole words");
                    let words = ranges.iter().map(|range| Box::from(range.bytes_in(effect.words.bytes())));
                    let head = effect.head;
                    RecordedEffect { slot: head.slot, at: head.at, db: usize::from(head.db), args: words.collect() }
                }
                other => panic!("no effect: {other:?}"),
            })
        });
        effects.collect()
    }
}

impl super::control::SlotControl<'_> {
    /// Sets a replica's position.
    pub fn set_seq_for_test(&mut self, seq: u64) {
        self.state().at.seq = seq;
    }
}

/// Drops the old changes of a slot's shard, as the sweep for expired keys does.
pub fn trim_change_list(store: &Store, slot: u16) {
    store.with_slot_control(slot, |control| control.slots().trim_changes(store.changes()));
}
