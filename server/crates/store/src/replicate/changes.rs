//! The change lists of a shard's slots: see [`rondache_protocol::bus::changes`].
//!
//! A node learns only seconds later that it was cut off, so owners and replicas record every change. While the cluster
//! is stable, they keep only recent changes. A list that exceeds its limit drops its older half, and a [`Kind::Flush`]
//! entry replaces the dropped changes.
//!
//! Expiry and eviction are listed, too, although they make no value wrong. Otherwise the loser of a partition would
//! keep keys that the winner no longer has.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering::Relaxed};

use hashbrown::HashMap;
use rondache_protocol::{
    bus::changes::{ALL_DATABASES, Change, ChangeList, Kind, SENT_CHANGES_MAX},
    slot::SLOTS,
    time::{BootTime, UnixTime},
};

use super::{
    EMPTY_EFFECT, Role, ShardSlotStates, ShardSlots, control::SlotControl, pending::PendingEffects, slot_index_in_shard,
};
use crate::{
    DATABASES, SHARDS, SLOTS_PER_SHARD, Store, entry::EntryRef, keyspace::WrittenSlot, shard::Shard,
    shield::load::WrappingTime, table::hash_key,
};

/// A shard's change list may always hold this many changes, whatever the memory limit.
const CHANGE_LIST_CAPACITY_MIN: usize = 16;
/// The maximum length of a shard's change list. It is limited because a write may scan the whole list under the shard's
/// lock. A full list drops its older half, which still leaves the `SENT_CHANGES_MAX` changes that another node can be
/// sent.
const CHANGE_LIST_CAPACITY_MAX: usize = 2 * SENT_CHANGES_MAX;

/// The safety margin when two nodes have changed the same key during a partition. This node keeps its value only if it
/// replaced the key more than this long after the other node's change. Otherwise it deletes the key. The margin is
/// needed because the changes' ages are inexact: the clock is coarse, and time on the network is not counted.
const OVERWRITE_MARGIN_MS: u64 = 1000;

/// Set in a slot's word of `SharedChangeListState::confirmed` when this node yields the slot to a competing owner. No
/// further write to such a *sealed* slot may be confirmed to a client.
const SEALED_BIT: u64 = 1 << 63;

#[derive(Clone, Copy, Debug)]
pub(crate) struct ChangeEntry {
    pub(crate) hash: u64,
    pub(crate) seq: u64,
    /// When the change happened.
    pub(crate) changed_at: ChangeTime,
    pub(crate) slot: u16,
    pub(crate) db: u8,
    pub(crate) kind: Kind,
}

/// The state that all shards' change lists share: their clock, their limits, and each slot's last confirmed write.
#[derive(Debug)]
pub struct SharedChangeListState {
    /// The [`ChangeTime`] of the last tick.
    now: AtomicU32,
    /// Changes that are older than this may be dropped.
    kept_ms: AtomicU32,
    /// The capacity of all lists in entries, and its limit.
    capacity: AtomicUsize,
    capacity_max: AtomicUsize,
    /// For each slot, the sequence number of the last effect that may have been confirmed to a client. Writes under
    /// `write-acks 0` wait for no replica, and do not raise it.
    confirmed: Box<[AtomicU64]>,
    waits_for_replicas: AtomicBool,
    /// Whether an overwrite or deletion has ever aged out of a change list on this node. `has_dropped_remotely`:
    /// whether that has happened on a member that is now gone.
    has_dropped_here: AtomicBool,
    has_dropped_remotely: AtomicBool,
}

impl Default for SharedChangeListState {
    fn default() -> Self {
        Self {
            now: AtomicU32::new(0),
            kept_ms: AtomicU32::new(u32::MAX),
            capacity: AtomicUsize::new(0),
            capacity_max: AtomicUsize::new(SHARDS * CHANGE_LIST_CAPACITY_MIN),
            confirmed: (0..SLOTS).map(|_| AtomicU64::new(0)).collect(),
            waits_for_replicas: false.into(),
            has_dropped_here: false.into(),
            has_dropped_remotely: false.into(),
        }
    }
}

impl SharedChangeListState {
    /// Sets the time. Changes from before `kept_from` may be dropped. Call it many times a second.
    pub fn tick(&self, now: BootTime, kept_from: BootTime) {
        self.kept_ms.store(u32::MAX, Relaxed);
        self.now.store(ChangeTime::from_boot(now).0, Relaxed);
        self.kept_ms.store(u32::try_from(now.ms_since(kept_from)).unwrap_or(u32::MAX), Relaxed);
    }

    /// Sets the memory limit of all lists together, and whether replies to writes wait for replicas.
    pub fn configure(&self, bytes_max: usize, waits_for_replicas: bool) {
        self.capacity_max.store(bytes_max / size_of::<ChangeEntry>(), Relaxed);
        self.waits_for_replicas.store(waits_for_replicas, Relaxed);
    }

    /// The memory of all lists in bytes.
    pub fn memory_usage(&self) -> usize {
        self.capacity.load(Relaxed) * size_of::<ChangeEntry>()
    }

    /// Records that replicas have confirmed a write. Returns `false` if the confirmation comes too late: this node has
    /// yielded the slot to a competing owner, and reported the write as unconfirmed. The write's client must then not
    /// get the reply.
    pub fn try_confirm_write(&self, written: WrittenSlot) -> bool {
        let raise = |known: u64| (known < written.at.seq).then_some(written.at.seq);
        let known = self.confirmed[usize::from(written.slot)].fetch_update(Relaxed, Relaxed, raise);
        known.err().is_none_or(|known| written.at.seq <= known & !SEALED_BIT)
    }

    /// Whether overwrites or deletions have aged out of a change list, on this node or on a member that is gone.
    pub fn has_dropped_changes(&self) -> bool {
        self.has_dropped_here.load(Relaxed) || self.has_dropped_remotely.load(Relaxed)
    }

    /// Records that overwrites or deletions had aged out of the change lists of a member that is now gone. Their slots
    /// are unknown, so `changes_for_other_cluster` then reports a flush for every slot.
    pub fn note_dropped_remotely(&self) {
        self.has_dropped_remotely.store(true, Relaxed);
    }

    pub(crate) fn now(&self) -> ChangeTime {
        ChangeTime(self.now.load(Relaxed))
    }
}

/// The low 32 bits of a [`BootTime`], which keep a [`ChangeEntry`] small. They wrap after 49 days.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ChangeTime(u32);

impl ChangeTime {
    pub(crate) const fn from_boot(time: BootTime) -> Self {
        Self(time.as_ms() as u32)
    }

    /// The time since this moment, or 0 if it is in the future.
    fn age_ms(self, now: Self) -> u32 {
        now.0.wrapping_sub(self.0).cast_signed().max(0).cast_unsigned()
    }

    const fn before_ms(self, ms: u32) -> Self {
        Self(self.0.wrapping_sub(ms))
    }

    fn later_of(self, other: Self) -> Self {
        Self(self.0.wrapping_add(self.age_ms(other)))
    }
}

impl Shard {
    /// The address of the change list's next entry, for a prefetch.
    #[inline]
    pub(crate) fn change_list_end_address(&self) -> usize {
        self.slots.as_deref().map_or(0, |slots| slots.changes.as_ptr_range().end.addr())
    }

    /// Appends a change to the change list. Merges it into the last entry if both describe the same write to a key.
    #[inline]
    pub(crate) fn add_to_change_list(&mut self, change: ChangeEntry, limits: &SharedChangeListState) {
        let Some(slots) = self.slots.as_deref_mut() else { return };

        let is_same = |last: &&mut ChangeEntry| {
            (last.hash, last.seq, last.slot, last.db) == (change.hash, change.seq, change.slot, change.db)
                && (last.kind == Kind::Absent) == (change.kind == Kind::Absent)
        };
        if let Some(last) = slots.changes.last_mut().filter(is_same) {
            last.kind = last.kind.max(change.kind);
            last.merge_latest(&change);
            return;
        }

        if slots.changes.len() == slots.changes.capacity() {
            self.make_room_for_changes(limits);
        }
        if let Some(slots) = self.slots.as_deref_mut() {
            slots.changes.push(change);
        }
    }

    /// Drops changes or grows the list until at least a third of it is free, so that this slow path runs rarely.
    #[cold]
    fn make_room_for_changes(&mut self, limits: &SharedChangeListState) {
        let whole = self.whole_database_mask();
        let Some(slots) = self.slots.as_deref_mut() else { return };
        let capacity = slots.changes.capacity();
        let has_room = |len: usize| len * 3 < capacity * 2;

        slots.drop_old_changes(limits);
        if has_room(slots.changes.len()) {
            return;
        }

        let more = (capacity / 2).min(CHANGE_LIST_CAPACITY_MAX.saturating_sub(capacity)).max(CHANGE_LIST_CAPACITY_MIN);
        let may_grow = capacity + more <= CHANGE_LIST_CAPACITY_MAX
            && limits.capacity.load(Relaxed) + more <= limits.capacity_max.load(Relaxed);
        if capacity > 0 && !may_grow {
            // Removing duplicates is slow, and the longest lists come from one busy slot. So skip it for a list of one
            // slot that has too many distinct keys: that list must be truncated anyway.
            let has_several_slots = slots.changes.iter().any(|change| change.slot != slots.changes[0].slot);
            if has_several_slots || has_room(distinct_keys_lower_bound(&slots.changes)) {
                dedup_changes(&mut slots.changes);
            }
            if !has_room(slots.changes.len()) {
                let lost = truncate_to_latest(&mut slots.changes, capacity / 2, whole);
                for (state, seq) in slots.states.iter_mut().zip(lost) {
                    state.changes_complete_after = state.changes_complete_after.max(seq);
                }
            }
        }

        if may_grow || slots.changes.len() >= capacity {
            slots.changes.reserve_exact(capacity + more - slots.changes.len());
            limits.capacity.fetch_add(slots.changes.capacity() - capacity, Relaxed);
        }
    }

    /// The slot's latest changes of the wanted kinds, at most about `len_max`.
    ///
    /// After a partition, the winning owner deletes the keys that this list reports as overwritten or deleted. It must
    /// keep its keys of a whole database. It must also keep a key whose write here was never confirmed to the client,
    /// because the write still awaited its replicas when this node yielded the slot. In both cases a change of a single
    /// key is omitted, or reported as a harmless `Kind::Touch`.
    fn changes_of(
        &mut self,
        slot: u16,
        limits: &SharedChangeListState,
        len_max: usize,
        is_wanted: impl Fn(Kind) -> bool,
        now: ChangeTime,
    ) -> ChangeList {
        let whole = self.whole_database_mask();
        let slots = self.slots.get_or_insert_default();

        let confirmed = limits.confirmed[usize::from(slot)].load(Relaxed);
        let is_final = confirmed & SEALED_BIT != 0 && limits.waits_for_replicas.load(Relaxed);
        let confirmed = if is_final { confirmed & !SEALED_BIT } else { u64::MAX };
        let weigh = |&change: &ChangeEntry| match change.kind {
            _ if change.seq <= confirmed && !is_whole_database(whole, change.db) => Some(change),
            Kind::Absent => None,
            Kind::Edit | Kind::Replace => Some(ChangeEntry { kind: Kind::Touch, ..change }),
            Kind::Lapse | Kind::Touch | Kind::Flush => Some(change),
        };

        let of_slot = slots.changes.iter().filter(|change| change.slot == slot);
        let mut listed: Vec<ChangeEntry> = of_slot.filter_map(weigh).filter(|change| is_wanted(change.kind)).collect();
        dedup_changes(&mut listed);
        let lost = truncate_to_latest(&mut listed, len_max, whole)[slot_index_in_shard(slot)];

        let change = |&ChangeEntry { hash, seq, changed_at, db, kind, .. }: &ChangeEntry| Change {
            hash,
            seq,
            age_ms: changed_at.age_ms(now),
            db,
            kind,
        };

        let state = slots.state_mut(slot);
        let history = state.history();
        let at = state.at;
        let complete_from = state.changes_complete_after.max(lost);
        let unconfirmed = at.seq.saturating_sub(confirmed);
        ChangeList { history, at, complete_from, unconfirmed, changes: listed.iter().map(change).collect() }
    }

    /// The slot's latest overwrites and deletions, which a replica inherits.
    pub(super) fn changes_for_replica(&mut self, slot: u16, limits: &SharedChangeListState) -> ChangeList {
        self.changes_of(slot, limits, SENT_CHANGES_MAX, Kind::outdates_earlier_value, limits.now())
    }

    /// A bit mask of the whole (single-slot) databases.
    fn whole_database_mask(&self) -> u16 {
        (0..DATABASES).filter(|db| self.database(*db).whole_slot().is_some()).fold(0, |bits, db| bits | 1 << db)
    }

    /// Visits the slot's keys whose hash has `position` as its upper 32 bits.
    pub(super) fn visit_keys_with_hash_prefix(
        &self,
        slot: u16,
        (db, position): (u8, u32),
        mut visit: impl FnMut(EntryRef<'_>),
    ) {
        let Some(content) = self.db(db.into()) else { return };
        content.table.scan(position, |entry| {
            let key = entry.key();
            if (content.table.hash(key) >> 32) as u32 == position && content.database.slot_of(key) == slot {
                visit(entry);
            }
        });
    }
}

impl ShardSlotStates {
    /// Drops old changes, and frees the room that a burst of them has needed.
    pub(crate) fn trim_changes(&mut self, limits: &SharedChangeListState) {
        // Wait until half of the list is old, because dropping the oldest entries moves all the others.
        let is_old = |change: &ChangeEntry| change.changed_at.age_ms(limits.now()) > limits.kept_ms.load(Relaxed);
        if self.changes.get(self.changes.len() / 2).is_some_and(is_old) {
            self.drop_old_changes(limits);
        }
        let capacity = self.changes.capacity();
        if self.changes.len() * 4 < capacity {
            self.changes.shrink_to(self.changes.len() * 2);
            limits.capacity.fetch_sub(capacity - self.changes.capacity(), Relaxed);
        }
    }

    fn drop_old_changes(&mut self, limits: &SharedChangeListState) {
        let now = limits.now();
        let kept_ms = limits.kept_ms.load(Relaxed);
        if self.changes.first().is_none_or(|oldest| oldest.changed_at.age_ms(now) <= kept_ms) {
            return;
        }

        let mut changes = std::mem::take(&mut self.changes);
        changes.retain(|change| {
            let is_apart = || matches!(self.states[slot_index_in_shard(change.slot)].role, Role::Parked | Role::Behind);
            let is_kept = change.changed_at.age_ms(now) <= kept_ms || is_apart();
            if !is_kept && change.kind.outdates_earlier_value() {
                let was_known =
                    std::mem::replace(&mut self.states[slot_index_in_shard(change.slot)].has_dropped_changes, true);
                if !was_known {
                    limits.has_dropped_here.store(true, Relaxed);
                }
            }

            if !is_kept && change.kind != Kind::Absent {
                let state = self.state_mut(change.slot);
                state.changes_complete_after = state.changes_complete_after.max(change.seq);
            }
            is_kept
        });
        self.changes = changes;
    }
}

impl ChangeEntry {
    /// Merges `other` into this entry, keeping the later sequence number and time. `other` may be older if it came from
    /// another node.
    fn merge_latest(&mut self, other: &Self) {
        self.seq = self.seq.max(other.seq);
        self.changed_at = self.changed_at.later_of(other.changed_at);
    }
}

/// A lower bound of the number of keys in `changes`, about a tenth too low. It takes far less time than
/// `dedup_changes`, because its bitmap stays in the CPU's first cache.
fn distinct_keys_lower_bound(changes: &[ChangeEntry]) -> usize {
    let mut seen = vec![0_u64; changes.len().div_ceil(16).next_power_of_two()];
    let mask = seen.len() - 1;
    for change in changes {
        seen[(change.hash / 64) as usize & mask] |= 1 << (change.hash % 64);
    }
    seen.iter().map(|bits| bits.count_ones() as usize).sum()
}

/// Keeps one change of each kind for each key, with the latest time.
fn dedup_changes(changes: &mut Vec<ChangeEntry>) {
    const VACANT: u32 = u32::MAX;

    // A hash table with linear probing, which holds the indexes of the kept changes. A `HashMap` would hash each key's
    // hash again.
    let mask = (4 * changes.len()).next_power_of_two() - 1;
    let mut places = vec![VACANT; mask + 1];
    let subject = |change: &ChangeEntry| (change.hash, change.slot, change.db, change.kind);
    let mut first_kept = changes.len();

    for at in (0..changes.len()).rev() {
        let change = changes[at];
        let mut probe = change.hash as usize & mask;
        while places[probe] != VACANT && subject(&changes[places[probe] as usize]) != subject(&change) {
            probe = (probe + 1) & mask;
        }

        if places[probe] == VACANT {
            first_kept -= 1;
            places[probe] = first_kept as u32;
            changes[first_kept] = change;
        } else {
            changes[places[probe] as usize].merge_latest(&change);
        }
    }

    changes.drain(..first_kept);
}

fn is_whole_database(whole: u16, db: u8) -> bool {
    whole.checked_shr(db.into()).is_some_and(|bits| bits & 1 == 1)
}

/// Truncates the list to its latest `len` changes. One flush entry per slot, meaning "any key may have changed",
/// replaces the dropped overwrites and deletions. Returns each slot's highest dropped sequence number.
fn truncate_to_latest(changes: &mut Vec<ChangeEntry>, len: usize, whole: u16) -> [u64; SLOTS_PER_SHARD] {
    let mut lost = [0; SLOTS_PER_SHARD];
    let mut flushes = [None; SLOTS_PER_SHARD];
    let dropped = ..changes.len().saturating_sub(len);

    for &change in &changes[dropped] {
        let index = slot_index_in_shard(change.slot);
        if change.kind != Kind::Absent {
            lost[index] = change.seq.max(lost[index]);
        }
        if change.kind.outdates_earlier_value() && !is_whole_database(whole, change.db) {
            let flush =
                flushes[index].get_or_insert(ChangeEntry { hash: 0, db: ALL_DATABASES, kind: Kind::Flush, ..change });
            flush.merge_latest(&change);
        }
    }

    changes.splice(dropped, flushes.into_iter().flatten());
    lost
}

impl SlotControl<'_> {
    fn change_list_state(&self) -> &SharedChangeListState {
        &self.store.changes
    }

    fn confirmed_seq(&self) -> &AtomicU64 {
        &self.change_list_state().confirmed[usize::from(self.slot)]
    }

    /// Sets whether this node has yielded the slot to a competing owner. If so, it confirms no more writes to clients.
    pub(super) fn set_sealed(&mut self, is_sealed: bool) {
        let confirmed = self.confirmed_seq();
        _ = if is_sealed { confirmed.fetch_or(SEALED_BIT, Relaxed) } else { confirmed.fetch_and(!SEALED_BIT, Relaxed) };
    }

    /// Whether this node has yielded the slot to a competing owner, and has since neither rejoined as a replica nor
    /// dropped its data.
    pub fn is_sealed(&self) -> bool {
        self.confirmed_seq().load(Relaxed) & SEALED_BIT != 0
    }

    /// Call when this node takes the slot over. Counts all effects so far as confirmed to clients, because the former
    /// owner may have replied to those writes. Clears `SEALED_BIT`.
    pub(super) fn confirm_all_effects(&mut self) {
        let seq = self.position().seq;
        self.confirmed_seq().store(seq, Relaxed);
    }

    /// Empties the slot's change list. Call it when the slot's data is replaced.
    pub(super) fn forget_changes(&mut self) {
        let slot = self.slot;
        self.slots().changes.retain(|change| change.slot != slot);
    }

    /// The slot's latest changes, at most about `len_max`.
    pub fn changes(&mut self, len_max: usize, boot_time: BootTime) -> ChangeList {
        self.shard.changes_of(self.slot, &self.store.changes, len_max, |_| true, ChangeTime::from_boot(boot_time))
    }

    /// Returns the slot's overwrites and deletions, for the cluster into which this one merges. If changes were dropped
    /// from the list, a flush entry replaces them.
    pub fn changes_for_other_cluster(&mut self, boot_time: BootTime) -> Vec<Change> {
        let mut changes = self.changes(SENT_CHANGES_MAX, boot_time).changes;
        changes.retain(|change| change.kind.outdates_earlier_value());
        let slot = self.slot;
        if self.change_list_state().has_dropped_remotely.load(Relaxed)
            || self.slots().state_mut(slot).has_dropped_changes
        {
            changes.push(Change { hash: 0, seq: 0, age_ms: 0, db: ALL_DATABASES, kind: Kind::Flush });
        }
        changes
    }

    /// Deletes the keys that another cluster's changes have outdated, and returns their number. That cluster hashes its
    /// keys with `their_seed`.
    pub fn merge_other_cluster_changes(
        &mut self,
        their_seed: u64,
        theirs: &[Change],
        now: UnixTime,
        boot_time: BootTime,
    ) -> usize {
        let (mut changes, of_keys): (Vec<Change>, Vec<Change>) =
            theirs.iter().partition(|change| change.kind == Kind::Flush);
        let of_keys: HashMap<_, _> = of_keys.into_iter().map(|change| ((change.db, change.hash), change)).collect();

        let whole = self.shard.whole_database_mask();
        for db in (0..DATABASES as u8).filter(|db| !is_whole_database(whole, *db)) {
            let Some(content) = self.shard.db(db.into()) else { continue };
            changes.extend(content.entries().filter_map(|entry| {
                let change = of_keys.get(&(db, hash_key(entry.key(), their_seed)))?;
                Some(Change { hash: content.table.hash(entry.key()), ..*change })
            }));
        }

        self.merge_peer_changes(&ChangeList { changes, ..ChangeList::default() }, now, boot_time)
    }

    /// Appends a no-op effect if the change list has entries beyond the slot's sequence number. Suppose a client sends
    /// HDEL of a missing field. It is listed under the next sequence number, but has no effect that advances the slot
    /// to that number. A replica that inherits the entry would later report it as a change that the owner has missed,
    /// and the owner would delete the key.
    pub(super) fn advance_seq_to_cover_changes(&mut self, now: UnixTime) {
        let slot = self.slot;
        let seq = self.position().seq;
        let mut listed = self.shard.slots.iter().flat_map(|slots| &slots.changes);
        if listed.any(|change| change.slot == slot && change.seq > seq) && self.role() == Role::Owner {
            let mut effects = PendingEffects::default();
            effects.push((slot, 0, now), std::iter::once(EMPTY_EFFECT));
            self.shard.append_effects(slot, &effects, None, self.wakes);
        }
    }

    /// Adds the owner's changes to this replica's list. Does nothing unless this node replicates the slot in `epoch`.
    pub fn inherit_changes(&mut self, epoch: u64, changes: &[Change]) {
        if matches!(self.role(), Role::Replica | Role::Filling) && self.follows_epoch(epoch) {
            let slot = self.slot;
            let limits = &self.store.changes;
            for &Change { hash, seq, age_ms, db, kind } in changes {
                let changed_at = limits.now().before_ms(age_ms);
                self.shard.add_to_change_list(ChangeEntry { hash, seq, changed_at, slot, db, kind }, limits);
            }
        }
    }

    /// Deletes the keys that the changes of another node have outdated, here and at the replicas. Returns their number.
    /// Also adds those changes to this node's list: if this node later loses the slot to a third node, that node must
    /// delete the outdated keys, too.
    pub fn merge_peer_changes(&mut self, theirs: &ChangeList, now: UnixTime, boot_time: BootTime) -> usize {
        if self.role() != Role::Owner {
            return 0;
        }

        let slot = self.slot;
        let mine = self.changes(usize::MAX, boot_time + OVERWRITE_MARGIN_MS);
        let outdated = mine.keys_outdated_by(theirs);
        let whole = self.shard.whole_database_mask();
        let seq = mine.at.seq + 1;
        let mut effects = PendingEffects::default();
        let mut listed: Vec<ChangeEntry> = Vec::new();

        // Suppose the peer changed a key, and this node overwrote that key later. Do not add the peer's change to this
        // node's list. A replica that inherits the list would report it as a deletion that followed the overwrite.
        let counts = |change: &&Change| change.kind == Kind::Flush || outdated.contains(change.db, change.hash);
        let missing = theirs.changes_missing_from(&mine).filter(counts).map(|change| (change, seq));

        // If the peer has dropped the slot's data, also copy old changes from its list, because a third node may still
        // lack them. Old means from before this node and the peer diverged, and so long ago that this node's own list
        // may have dropped them.
        let forgotten_until = mine.fork_seq(theirs).min(theirs.is_without_data().then_some(mine.complete_from));
        let forgotten =
            theirs.changes.iter().map(|change| (change, change.seq)).filter(|(_, seq)| Some(*seq) <= forgotten_until);

        for (change, seq) in forgotten.chain(missing).filter(|(change, _)| change.kind.outdates_earlier_value()) {
            let kind = if change.kind == Kind::Flush { Kind::Flush } else { Kind::Absent };
            let changed_at = ChangeTime::from_boot(boot_time).before_ms(change.age_ms);
            listed.push(ChangeEntry { hash: change.hash, seq, changed_at, slot, db: change.db, kind });
        }

        for db in (0..DATABASES as u8).filter(|db| !is_whole_database(whole, *db) && outdated.affects_database(*db)) {
            let Some(content) = self.shard.db(db.into()) else { continue };
            let is_wrong = |entry: &EntryRef<'_>| {
                use crate::object::Kind::{Hash, String};
                let is_outdated = match entry.value().kind() {
                    String | Hash => outdated.contains(db, content.table.hash(entry.key())),
                    _ => outdated.contains_collection(db, content.table.hash(entry.key())),
                };
                is_outdated && content.database.slot_of(entry.key()) == slot
            };
            let keys: Vec<Box<[u8]>> = content.entries().filter(is_wrong).map(|entry| entry.key().into()).collect();

            for key in &keys {
                effects.push((slot, db.into(), now), [&b"DEL"[..], key].into_iter());
                let hash = content.table.hash(key);
                let seq = mine.at.seq + effects.items().len() as u64;
                listed.push(ChangeEntry {
                    hash,
                    seq,
                    changed_at: ChangeTime::from_boot(boot_time),
                    slot,
                    db,
                    kind: Kind::Lapse,
                });
            }
            self.drop_keys(db.into(), &keys);
        }

        listed.into_iter().for_each(|change| self.shard.add_to_change_list(change, &self.store.changes));
        self.confirmed_seq().fetch_max(seq, Relaxed);
        self.shard.append_effects(slot, &effects, None, self.wakes);

        // Tell the shield that running loads may bring outdated values: the other node's clients may have invalidated
        // the keys that are being loaded.
        self.shard.loads.get_or_insert_default().note_untracked_activity(WrappingTime::from_unix(now));
        effects.items().len()
    }

    /// Removes keys without recording effects, and aborts the transactions that watch any key of the slot.
    pub(super) fn drop_keys(&mut self, db: usize, keys: &[Box<[u8]>]) {
        if keys.is_empty() {
            return;
        }
        self.shard.invalidate_watches_in_slots(ShardSlots::single(self.slot));
        self.shard.snapshot_large_values_before_write(db, None);
        let before = self.dropped.entries.len();
        self.shard.db_mut(db).drop_keys(keys, &mut self.dropped.entries);
        self.store.evictor.note_keys_removed(usize::from(self.slot) % SHARDS, self.dropped.entries.len() - before);
    }
}

impl Store {
    /// The clock and the limits of the change lists.
    pub fn changes(&self) -> &SharedChangeListState {
        &self.changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn older_change_from_another_node_does_not_hide_a_later_one() {
        let at = |seq, ms| ChangeEntry { hash: 1, seq, changed_at: ChangeTime(ms), slot: 0, db: 0, kind: Kind::Absent };
        let mut changes = vec![at(3, 900), at(4, 100)];
        dedup_changes(&mut changes);
        assert!(matches!(changes[..], [ChangeEntry { seq: 4, changed_at: ChangeTime(900), .. }]), "{changes:?}");
    }

    #[test]
    fn latest_change_of_each_key_stays_in_its_order() {
        let mut rng = fastrand::Rng::with_seed(1);
        for len in 0..200 {
            // Many of these hashes have the same low bits, so they collide in the table of `dedup_changes`.
            let random = |seq| ChangeEntry {
                hash: rng.u64(..9) << rng.u8(..12),
                seq,
                changed_at: ChangeTime(0),
                slot: 0,
                db: rng.u8(..2),
                kind: Kind::Edit,
            };
            let all = Vec::from_iter((0..len).map(random));
            let is_latest = |a: &&ChangeEntry| all.iter().all(|b| (a.hash, a.db) != (b.hash, b.db) || a.seq >= b.seq);

            let mut kept = all.clone();
            dedup_changes(&mut kept);
            assert!(distinct_keys_lower_bound(&all) <= kept.len());
            assert!(kept.iter().map(|change| change.seq).eq(all.iter().filter(is_latest).map(|change| change.seq)));
        }
    }
}
