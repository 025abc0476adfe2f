//! The keys of single slots. All keys of a slot are in one shard, which also holds fifteen other slots.

use rondache_protocol::slot::SLOTS;

use super::{
    SHARDS,
    keyspace::{ExpiryRole, Keyspace},
};

impl Keyspace<'_> {
    /// The number of keys of the selected database in a slot, without expired ones.
    pub fn count_keys_in_slot(&mut self, slot: u16) -> usize {
        let mut count = 0;
        self.for_each_key_of_shard(usize::from(slot) % SHARDS, |of, _| count += usize::from(of == slot));
        count
    }

    /// Up to `count_max` keys of the selected database in a slot.
    pub fn keys_in_slot(&mut self, slot: u16, count_max: usize) -> Vec<Box<[u8]>> {
        let mut keys = Vec::new();
        self.for_each_key_of_shard(usize::from(slot) % SHARDS, |of, key| {
            if keys.len() < count_max && of == slot {
                keys.push(key.into());
            }
        });
        keys
    }

    /// The number of keys of the selected database in each slot. Reads every key, and locks one shard at a time.
    pub fn count_keys_by_slot(&mut self) -> Vec<u32> {
        let mut counts = vec![0; usize::from(SLOTS)];
        for shard in 0..SHARDS {
            self.for_each_key_of_shard(shard, |slot, _| counts[usize::from(slot)] += 1);
        }
        counts
    }

    /// Deletes no expired keys, because this node may be a replica.
    fn for_each_key_of_shard(&mut self, shard: usize, mut visit: impl FnMut(u16, &[u8])) {
        let database = self.database();
        let role = std::mem::replace(&mut self.circumstances.role, ExpiryRole::Replica);
        self.for_each_entry_of_shard(shard, |entry| visit(database.slot_of(entry.key()), entry.key()));
        self.circumstances.role = role;
    }
}

#[cfg(test)]
mod tests {
    use rondache_protocol::slot::slot_of;

    use super::*;
    use crate::{
        Store,
        keyspace::{Circumstances, Ttl},
        observer::NoObserver,
    };

    #[test]
    fn keys_are_found_by_their_slot() {
        let store = Store::new(1);
        let mut ks = Keyspace::new(&store, &NoObserver, Circumstances { touch: true, ..Circumstances::at(1000) });
        let deadlines = [Ttl::Clear, Ttl::Clear, Ttl::At(999)];
        for (name, ttl) in ["{a}1", "{a}2", "{a}3"].iter().zip(deadlines) {
            let key = ks.key(name.as_bytes());
            ks.hold_one(key.shard());
            ks.put_string(&key, b"v", ttl);
            ks.release();
        }
        let slot = slot_of(b"a");
        assert_eq!(ks.count_keys_in_slot(slot), 2);
        assert_eq!(ks.keys_in_slot(slot, 1).len(), 1);
        // Another slot of the same shard.
        let neighbour = (usize::from(slot) + SHARDS) % usize::from(SLOTS);
        assert_eq!(ks.count_keys_in_slot(neighbour as u16), 0);
        let counts = ks.count_keys_by_slot();
        assert_eq!((counts[usize::from(slot)], counts.iter().sum::<u32>()), (2, 2));
    }
}
