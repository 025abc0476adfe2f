//! The keys of single slots. All keys of a slot are in one shard, which also holds fifteen other slots.

use rondache_protocol::slot::SLOTS;

use super::{
    SHARDS,
    entry::EntryRef,
    keyspace::{ExpiryRole, Keyspace},
    replicate::ShardSlots,
    shard::Shard,
};

/// The slots that a keyspace-wide command, such as KEYS or FLUSHALL, has to cover. At each shard, the command removes
/// from the mask the slots that this node does not own at that moment. So afterwards the mask has exactly the slots
/// that were covered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotMask(Vec<[u8; 2]>);

impl SlotMask {
    /// The length of [`SlotMask::as_bytes`].
    pub const BYTES: usize = SLOTS as usize / 8;

    /// All slots.
    pub fn all() -> Self {
        Self(vec![[u8::MAX; 2]; SHARDS])
    }

    /// No slot.
    pub fn none() -> Self {
        Self(vec![[0; 2]; SHARDS])
    }

    /// Decodes a mask from the beginning of `bytes`. Returns `None` if `bytes` is too short.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Some(Self(bytes.get(..Self::BYTES)?.as_chunks().0.to_vec()))
    }

    /// One bit per slot: 16 bits for each shard in turn, little-endian.
    pub fn as_bytes(&self) -> &[u8] {
        self.0.as_flattened()
    }

    /// Adds a slot.
    pub fn insert(&mut self, slot: u16) {
        let shard = usize::from(slot) % SHARDS;
        self.0[shard] = (self.of_shard(shard).0 | ShardSlots::single(slot).0).to_le_bytes();
    }

    /// Removes the slots of another mask.
    pub fn remove_all(&mut self, other: &Self) {
        self.0.as_flattened_mut().iter_mut().zip(other.as_bytes()).for_each(|(own, other)| *own &= !other);
    }

    /// The slots, in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = u16> {
        (0..SLOTS).filter(|slot| self.of_shard(usize::from(*slot) % SHARDS).has(*slot))
    }

    pub(crate) fn of_shard(&self, index: usize) -> ShardSlots {
        ShardSlots(u16::from_le_bytes(self.0[index]))
    }

    /// Removes from the mask the shard's slots that are parked, or that this node does not own. Returns the shard's
    /// remaining slots.
    pub(crate) fn retain_owned_in_shard(&mut self, index: usize, shard: &Shard) -> ShardSlots {
        self.0[index] = self.of_shard(index).intersection(shard.owned_slots()).0.to_le_bytes();
        self.of_shard(index)
    }
}

impl Keyspace<'_> {
    /// The number of keys of the selected database in these slots, including expired ones that are still in memory.
    pub fn len_in_slots(&mut self, slots: &mut SlotMask) -> usize {
        let db = self.command_context.db;
        let mut len = 0;
        self.for_each_shard(|index, shard| {
            let slots = slots.retain_owned_in_shard(index, shard);
            len += shard.db(db).map_or(0, |db| db.len_in_slots(slots));
        });
        len
    }

    /// Visits the entries of the selected database in these slots, except expired ones. The caller must hold no shard
    /// lock. Each shard stays locked for its whole visit, so that no slot moves to another node halfway.
    pub fn for_each_entry_in(&mut self, slots: &mut SlotMask, mut visit: impl FnMut(EntryRef<'_>)) {
        for index in 0..SHARDS {
            self.hold_shard(index);
            self.visit_entries_of_shard(
                index,
                slots.retain_owned_in_shard(index, self.shard(index)),
                usize::MAX,
                &mut visit,
            );
            self.release();
        }
    }

    /// The number of keys of the selected database in a slot, including expired ones that are still in memory. 0 if
    /// this node does not serve the slot.
    pub fn count_keys_in_slot(&mut self, slot: u16) -> usize {
        let db = self.command_context.db;
        self.with_shard(usize::from(slot) % SHARDS, |shard| {
            let served = shard.served_slots().intersection(ShardSlots::single(slot));
            shard.db(db).map_or(0, |db| db.len_in_slots(served))
        })
    }

    /// Up to `count_max` keys of the selected database in a slot. Skips expired keys, but does not delete them, because
    /// this node may be a replica.
    pub fn keys_in_slot(&mut self, slot: u16, count_max: usize) -> Vec<Box<[u8]>> {
        let mut keys = Vec::new();
        let role = std::mem::replace(&mut self.command_context.role, ExpiryRole::Replica);
        self.visit_entries_of_shard(usize::from(slot) % SHARDS, ShardSlots::single(slot), count_max, |entry| {
            keys.push(entry.key().into());
        });
        self.command_context.role = role;
        keys.truncate(count_max);
        keys
    }

    /// [`Keyspace::count_keys_in_slot`] for each slot. Locks one shard at a time.
    pub fn count_keys_by_slot(&mut self) -> Vec<u32> {
        (0..SLOTS).map(|slot| self.count_keys_in_slot(slot) as u32).collect()
    }
}

#[cfg(test)]
mod tests {
    use rondache_protocol::{slot::slot_of, time::UnixTime};

    use super::*;
    use crate::{
        Store,
        keyspace::{CommandContext, Ttl},
        observer::NoObserver,
    };

    #[test]
    fn keys_are_found_by_their_slot() {
        let store = Store::new(1);
        let mut ks = Keyspace::new(
            &store,
            &NoObserver,
            CommandContext { touch: true, ..CommandContext::background_at(UnixTime::from_ms(1000)) },
        );
        let deadlines = [Ttl::Clear, Ttl::Clear, Ttl::At(UnixTime::from_ms(999))];
        for (name, ttl) in ["{a}1", "{a}2", "{a}3"].iter().zip(deadlines) {
            let key = ks.key(name.as_bytes());
            ks.hold_shard(key.shard());
            ks.put_string(&key, b"v", ttl);
            ks.release();
        }

        let slot = slot_of(b"a");
        assert_eq!(ks.count_keys_in_slot(slot), ks.len(), "an expired key counts as it does for DBSIZE");
        assert_eq!([0, 1, 2, 3].map(|count_max| ks.keys_in_slot(slot, count_max).len()), [0, 1, 2, 2]);

        // Another slot of the same shard.
        let neighbour = (usize::from(slot) + SHARDS) % usize::from(SLOTS);
        assert_eq!(ks.count_keys_in_slot(neighbour as u16), 0);

        let counts = ks.count_keys_by_slot();
        assert_eq!((counts[usize::from(slot)], counts.iter().sum::<u32>()), (3, 3));
    }
}
