//! Deletes the keys that begin with a prefix, in steps that are too short to delay other clients.
//!
//! The shards are scanned one by one. A slot counts as done only if this node owned it throughout its shard's scan.

use super::*;
use crate::{
    replicate::{ShardSlots, changes::ChangeEntry},
    slots::SlotMask,
};

/// The work of one step, in visited entries. It takes about 100 µs if none of them is in the CPU cache.
const ENTRIES_PER_STEP: usize = 384;

/// Deleting a key, or visiting a shard, counts as this many entries towards `ENTRIES_PER_STEP`.
const DELETION_COST_IN_ENTRIES: usize = 12;

/// The progress of one invalidation at one node.
#[derive(Debug)]
pub struct PrefixInvalidation {
    prefix: Box<[u8]>,
    shard: usize,
    /// The position in the shard's table. `None`: before its first entry.
    position: Option<u32>,
    slots: SlotMask,
    deleted: u64,
}

impl PrefixInvalidation {
    /// An invalidation that has not begun.
    pub fn new(prefix: &[u8], slots: SlotMask) -> Self {
        Self { prefix: prefix.into(), shard: 0, position: None, slots, deleted: 0 }
    }

    /// The prefix of the keys to delete.
    pub fn prefix(&self) -> &[u8] {
        &self.prefix
    }

    /// The number of deleted keys.
    pub fn deleted_count(&self) -> u64 {
        self.deleted
    }

    /// The slots whose matching keys this node has deleted. Final only after the last step.
    pub fn covered_slots(&self) -> &SlotMask {
        &self.slots
    }
}

impl Keyspace<'_> {
    /// Deletes the next few keys with the prefix in the selected database, and returns whether all are done. The caller
    /// must hold no shard, except the one shard of a whole database, which stays locked.
    pub fn invalidate_prefix_step(&mut self, walk: &mut PrefixInvalidation) -> bool {
        let shards = self.shards_of(self.command_context.db);
        let mut work = 0;
        if walk.shard == 0 && walk.position.is_none() {
            self.store.invalidated.add(self.command_context.db, &walk.prefix, self.now());
            walk.shard = shards.start;
        }

        while walk.shard < shards.end && work < ENTRIES_PER_STEP {
            self.hold_shard(walk.shard);
            work += self.invalidate_in_shard(walk, ENTRIES_PER_STEP - work);
            self.flush_effects(None);
        }
        if shards.len() > 1 {
            self.release();
        }

        self.skip_command_replication();
        self.shield.is_invalidating = walk.shard == shards.end;
        self.shield.is_invalidating
    }

    /// Deletes the matching keys in the next part of the locked shard, and advances `walk`. Returns the work done, in
    /// the unit of `ENTRIES_PER_STEP`.
    fn invalidate_in_shard(&mut self, walk: &mut PrefixInvalidation, work_max: usize) -> usize {
        let db = self.command_context.db;
        let shard = walk.shard;
        let owned = walk.slots.retain_owned_in_shard(shard, self.shard(shard));

        let mut found = Vec::<Box<[u8]>>::new();
        let mut work = if owned.is_empty() { 1 } else { DELETION_COST_IN_ENTRIES };
        let content = self.shard(shard).db(db).filter(|content| content.table.len() > 0 && !owned.is_empty());
        walk.position = content.and_then(|content| {
            let mut position = walk.position.unwrap_or(0);
            loop {
                position = content.table.scan(position, |entry| {
                    work += 1;
                    if entry.key().starts_with(&walk.prefix) && owned.has_key(content.database, entry.key()) {
                        work += DELETION_COST_IN_ENTRIES;
                        found.push(entry.key().into());
                    }
                })?;
                if work >= work_max {
                    return Some(position);
                }
            }
        });

        for bytes in &found {
            let key = self.key(bytes);
            if self.remove(&key) {
                walk.deleted += 1;
                self.notify_change(&key, EventClass::GENERIC, "del");
                self.record_effect(&key, &[b"DEL", key.bytes]);
            }
        }

        if walk.position.is_none() {
            self.add_flush_to_change_lists(shard, owned);
            walk.shard += 1;
        }
        work
    }

    /// Records the invalidation in the change lists, because a node on the other side of a partition may have more keys
    /// with the prefix. A change list cannot hold a prefix, so it is recorded as a flush of the database.
    fn add_flush_to_change_lists(&mut self, shard: usize, slots: ShardSlots) {
        if !self.records_effects() || self.database().whole_slot().is_some() {
            return;
        }

        let limits = self.store.changes();
        let changed_at = self.change_time();
        let db = self.command_context.db as u8;
        self.flush_effects(None);

        for slot in slots.indexes().map(|index| (index * SHARDS + shard) as u16) {
            let seq = self.shard(shard).position(slot).seq + 1;
            self.shard_mut(shard).add_to_change_list(
                ChangeEntry { hash: 0, seq, changed_at, slot, db, kind: ChangeKind::Flush },
                limits,
            );
            self.append_empty_effect(slot);
        }
    }
}
