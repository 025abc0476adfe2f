//! Keeps a slot's old data while this node is filled as a replica of that slot.
//!
//! A replica that is still being filled cannot replace its owner. If the owner dies before the fill is complete, the
//! old data may be the only data of the slot that is left. Then it is put back.

use std::fmt;

use rondache_protocol::bus::replicate::SlotPosition;

use super::{Role, ShardSlots, control::SlotControl, index_of};
use crate::{
    SHARDS,
    entry::EntryBox,
    shard::{Db, Shard},
};

/// The old keys of one slot, outside the tables. They are neither read nor evicted there.
pub(crate) struct SetAside {
    slot: u16,
    /// The slot's position in this data.
    at: SlotPosition,
    /// Each entry, with its database.
    entries: Vec<(usize, EntryBox)>,
    /// The whole database in this slot, with its number. It is too large to be moved key by key.
    whole: Option<(usize, Db)>,
}

impl fmt::Debug for SetAside {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} keys of slot {} at {:?}", self.entries.len(), self.slot, self.at)
    }
}

impl SlotControl<'_> {
    /// Sets the slot's present data aside, because the fill of a new replica begins.
    pub(super) fn set_aside(&mut self) {
        let (slot, at) = (self.slot, self.state().at);
        self.slots().recent.forget_slot(slot);
        self.shard.raise_watchers_of(ShardSlots::of(slot));
        let before = self.shard.len();
        let whole = (0..self.shard.db_count()).find(|db| self.shard.database(*db).whole_slot() == Some(slot));
        let whole = whole.and_then(|db| Some((db, self.shard.take(db)?)));
        let entries = self.shard.take_slot(slot);
        self.evictor.forget(usize::from(slot) % SHARDS, before - self.shard.len());
        self.slots().aside.push(SetAside { slot, at, entries, whole });
    }

    /// The position of the data that was set aside, if there is any.
    pub fn aside(&mut self) -> Option<SlotPosition> {
        let slot = self.slot;
        self.slots().aside.iter().find(|aside| aside.slot == slot).map(|aside| aside.at)
    }

    /// Discards what the replica has received so far, and puts the old data back as a spare. Returns `false` if nothing
    /// was set aside.
    pub(super) fn put_back(&mut self) -> bool {
        let Some(aside) = self.take_aside() else { return false };
        self.drop_content();
        for (db, entry) in aside.entries {
            self.shard.db_mut(db).adopt(entry, self.evictor);
        }
        if let Some((db, content)) = aside.whole {
            if self.evictor.is_on() {
                // The small queue may have dropped its records of these keys.
                content.clear_marks();
                self.evictor.count(usize::from(self.slot) % SHARDS, content.table.len());
            }
            *self.shard.db_mut(db) = content;
        }
        self.state().at = aside.at;
        self.set_role(Role::Spare);
        true
    }

    /// Discards the data that was set aside, because it is not needed any more.
    pub(super) fn drop_aside(&mut self) {
        if let Some(aside) = self.take_aside() {
            self.dropped.entries.extend(aside.entries.into_iter().map(|(_, entry)| entry));
            self.dropped.databases.extend(aside.whole.map(|(_, content)| content));
        }
    }

    fn take_aside(&mut self) -> Option<SetAside> {
        let slot = self.slot;
        let aside = &mut self.slots().aside;
        let at = aside.iter().position(|aside| aside.slot == slot)?;
        Some(aside.swap_remove(at))
    }
}

impl Shard {
    /// Removes the keys of a slot from all databases, and returns them.
    fn take_slot(&mut self, slot: u16) -> Vec<(usize, EntryBox)> {
        let mut taken = Vec::new();
        for db in 0..self.db_count() {
            let count = self.db(db).map_or(0, |content| content.slot_keys[index_of(slot)]);
            if count > 0 {
                let mut entries = Vec::with_capacity(count as usize);
                self.db_mut(db).drop_slots(ShardSlots::of(slot), &mut entries);
                taken.extend(entries.into_iter().map(|entry| (db, entry)));
            }
        }
        taken
    }
}
