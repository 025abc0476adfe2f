//! A consumer group: how far it has read, and which entries its consumers have not acknowledged yet.

use std::collections::{BTreeMap, BTreeSet};

use rondache_protocol::time::UnixTime;

use super::{id::Id, log::Log};
use crate::types::bytestr::ByteStr;

/// Identifies a consumer within its group. Valid until the consumer is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConsumerKey(u32);

/// A consumer of a group.
#[derive(Clone, Debug)]
pub struct Consumer {
    name: ByteStr,
    /// When the consumer last asked for entries.
    pub seen_at: UnixTime,
    /// When the consumer last received entries.
    pub active_at: Option<UnixTime>,
    /// The entries that the consumer has received but not acknowledged.
    pending: BTreeSet<Id>,
}

impl Consumer {
    /// The consumer's name.
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// The ids of the consumer's pending entries, from `id` on.
    pub fn pending_from(&self, id: Id) -> impl Iterator<Item = Id> {
        self.pending.range(id..).copied()
    }

    /// The number of the consumer's pending entries.
    pub fn pending_len(&self) -> usize {
        self.pending.len()
    }
}

/// An entry that a consumer has received but not acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PendingEntry {
    /// The consumer that the entry was delivered to.
    pub consumer: ConsumerKey,
    /// When the entry was last delivered.
    pub delivered_at: UnixTime,
    /// How many times the entry was delivered.
    pub deliveries: u64,
}

/// A consumer group.
#[derive(Clone, Debug, Default)]
pub struct Group {
    /// The id of the last entry that was delivered to the group.
    pub last_id: Id,
    /// The number of entries ever added to the stream up to `last_id`, or `None` if it is unknown.
    pub entries_read: Option<u64>,
    pending: BTreeMap<Id, PendingEntry>,
    keys: BTreeMap<ByteStr, ConsumerKey>,
    /// The consumers, indexed by `ConsumerKey`. `None`: the consumer was removed.
    consumers: Vec<Option<Consumer>>,
    /// The keys of removed consumers, for reuse.
    free: Vec<ConsumerKey>,
}

impl Group {
    /// Creates a group that starts reading after `last_id`.
    pub fn new(last_id: Id, entries_read: Option<u64>) -> Self {
        Self { last_id, entries_read, ..Self::default() }
    }

    /// The consumer with this name.
    pub fn find_consumer(&self, name: &[u8]) -> Option<ConsumerKey> {
        self.keys.get(name).copied()
    }

    /// Finds or creates the consumer, and marks it as seen now. Also returns whether it was created.
    pub fn find_or_add_consumer(&mut self, name: &[u8], now: UnixTime) -> (ConsumerKey, bool) {
        let Some(key) = self.find_consumer(name) else { return (self.add_consumer(name, now), true) };
        if let Some(consumer) = self.consumer_mut(key) {
            consumer.seen_at = now;
        }
        (key, false)
    }

    /// Creates a consumer. `None`: the name is in use.
    pub fn create_consumer(&mut self, name: &[u8], now: UnixTime) -> Option<ConsumerKey> {
        if self.find_consumer(name).is_some() { None } else { Some(self.add_consumer(name, now)) }
    }

    fn add_consumer(&mut self, name: &[u8], now: UnixTime) -> ConsumerKey {
        let consumer = Consumer { name: name.into(), seen_at: now, active_at: None, pending: BTreeSet::new() };
        let key = match self.free.pop() {
            Some(key) => {
                self.consumers[key.0 as usize] = Some(consumer);
                key
            }
            None => {
                self.consumers.push(Some(consumer));
                // The cast is lossless: 2³² consumers would not fit into memory.
                ConsumerKey(self.consumers.len() as u32 - 1)
            }
        };

        self.keys.insert(name.into(), key);
        key
    }

    /// Removes a consumer with its pending entries. Returns how many it had, or `None` if there is no such consumer.
    pub fn remove_consumer(&mut self, name: &[u8]) -> Option<usize> {
        let key = self.keys.remove(name)?;
        let consumer = self.consumers.get_mut(key.0 as usize)?.take()?;
        self.free.push(key);
        for id in &consumer.pending {
            self.pending.remove(id);
        }
        Some(consumer.pending.len())
    }

    /// The consumer with this key.
    pub fn consumer(&self, key: ConsumerKey) -> Option<&Consumer> {
        self.consumers.get(key.0 as usize)?.as_ref()
    }

    /// Returns the consumer with this key for mutation.
    pub fn consumer_mut(&mut self, key: ConsumerKey) -> Option<&mut Consumer> {
        self.consumers.get_mut(key.0 as usize)?.as_mut()
    }

    /// All consumers, sorted by name.
    pub fn consumers(&self) -> impl Iterator<Item = &Consumer> {
        self.keys.values().filter_map(|key| self.consumer(*key))
    }

    /// The number of consumers.
    pub fn consumers_len(&self) -> usize {
        self.keys.len()
    }

    /// The pending entries of all consumers, from an id on.
    pub fn pending_from(&self, id: Id) -> impl Iterator<Item = (Id, &PendingEntry)> {
        self.pending.range(id..).map(|(id, pending)| (*id, pending))
    }

    /// The highest id of a pending entry.
    pub fn last_pending(&self) -> Option<Id> {
        self.pending.last_key_value().map(|(id, _)| *id)
    }

    /// The number of pending entries.
    pub fn pending_len(&self) -> usize {
        self.pending.len()
    }

    /// The record of a pending entry.
    pub fn pending(&self, id: Id) -> Option<&PendingEntry> {
        self.pending.get(&id)
    }

    /// Counts a further delivery of a pending entry to its consumer.
    pub fn record_redelivery(&mut self, id: Id, now: UnixTime) {
        if let Some(pending) = self.pending.get_mut(&id) {
            pending.delivered_at = now;
            pending.deliveries = pending.deliveries.saturating_add(1);
        }
    }

    /// Adds an entry to the pending list, or updates it there. Takes it from any other consumer that had it.
    pub fn assign_pending(&mut self, id: Id, pending: PendingEntry) {
        let before = self.pending.insert(id, pending).map(|before| before.consumer);
        if before == Some(pending.consumer) {
            return;
        }
        if let Some(consumer) = before.and_then(|key| self.consumer_mut(key)) {
            consumer.pending.remove(&id);
        }
        if let Some(consumer) = self.consumer_mut(pending.consumer) {
            consumer.pending.insert(id);
        }
    }

    /// Removes an entry from the pending list. Returns whether it was pending.
    pub fn acknowledge(&mut self, id: Id) -> bool {
        let Some(pending) = self.pending.remove(&id) else { return false };
        if let Some(consumer) = self.consumer_mut(pending.consumer) {
            consumer.pending.remove(&id);
        }
        true
    }

    /// Advances the group to `id`, the next entry of `log`, which is being delivered.
    pub fn advance(&mut self, log: &Log, id: Id) {
        self.entries_read = log.entries_read_after_delivery(self.entries_read, self.last_id, id);
        self.last_id = id;
    }

    /// How many entries of `log` no consumer has got yet. `None`: that is not known, because entries were removed.
    pub fn lag(&self, log: &Log) -> Option<i64> {
        log.lag_at(self.entries_read, self.last_id)
    }

    /// Heap bytes, estimated from the number of consumers and of pending entries.
    pub(super) fn memory_usage(&self) -> usize {
        /// The nodes of a B-tree are two thirds full on average.
        const fn tree_bytes(entry_len: usize, count: usize) -> usize {
            entry_len * count * 3 / 2
        }
        let pending = size_of::<(Id, PendingEntry)>() + size_of::<Id>();
        let names: usize = self.consumers().map(|consumer| 2 * consumer.name.heap_bytes()).sum();
        tree_bytes(pending, self.pending.len())
            + tree_bytes(size_of::<(ByteStr, ConsumerKey)>(), self.keys.len())
            + self.consumers.capacity() * size_of::<Option<Consumer>>()
            + names
    }
}

impl PartialEq for Group {
    /// Compares consumers by name, and ignores their internal keys.
    fn eq(&self, other: &Self) -> bool {
        let pending = |group: &Self| {
            let by_name = group.pending.iter().map(|(id, pending)| {
                let name = group.consumer(pending.consumer).map(|consumer| consumer.name.clone());
                (*id, name, pending.delivered_at, pending.deliveries)
            });
            by_name.collect::<Vec<_>>()
        };
        let consumer = |consumer: &Consumer| (consumer.name.clone(), consumer.seen_at, consumer.active_at);
        (self.last_id, self.entries_read) == (other.last_id, other.entries_read)
            && self.consumers().map(consumer).eq(other.consumers().map(consumer))
            && pending(self) == pending(other)
    }
}
