//! The store's part of replication: this node's role in each slot, and the streams of effects to replicas.
//!
//! | module | holds |
//! |---|---|
//! | [`outgoing`] | the stream to one replica: records that wait to be sent or acknowledged |
//! | `pending` | the effects of the running command |
//! | `append` | appends effects to the streams of their slot's replicas |
//! | `filling` | fills a new replica with a slot's content |
//! | `control` | changes this node's role in a slot |
//! | `following` | the replica's side: how records change a slot's state |
//! | [`recent`] | recently executed remote writes, for retries |
//! | `content` | deletes and compares all keys of a slot |
//! | `changes` | the keys that were changed lately, for nodes that come back with data |
//!
//! Everything here happens under the lock of the slot's shard, and so in the order of execution.

pub(crate) mod append;
pub(crate) mod changes;
pub mod content;
pub mod control;
pub mod filling;
pub(crate) mod following;
pub mod outgoing;
pub(crate) mod pending;
mod pieces;
pub mod recent;
#[cfg(any(test, feature = "testing"))]
pub mod testing;

use std::{
    mem::offset_of,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use rondache_protocol::{
    bus::{changes::EpochHistory, identity::Identity, replicate::SlotPosition},
    slot::Database,
};
use smallvec::SmallVec;

pub(crate) use self::append::append_flush;
use self::{filling::FillCursor, outgoing::Outgoing, recent::RecentWrites};
use super::{SHARDS, SLOTS_PER_SHARD, Store, prefetch::prefetch_read, shard::Shard};

/// The command that is replicated as a no-op effect.
pub const EMPTY_EFFECT: &[u8] = b"PING";

/// This node's role in a slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// This node executes the slot's commands.
    #[default]
    Owner,
    /// This node owns the slot, but commands wait until a handoff or a conflict with another owner has ended.
    Parked,
    /// This node is a replica: it has the same data as the owner, except for effects that are on their way.
    Replica,
    /// This node still has the data from its time as owner or replica, and gets no effects.
    Behind,
    /// This node is becoming a replica. Its keys have the owner's values, but some are missing.
    Filling,
    /// This node has no data of the slot.
    Nothing,
}

/// How much of a slot a replica was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FillStage {
    /// The keys before the cursor were sent.
    Filling(FillCursor),
    /// All keys were sent.
    Complete,
}

/// One replica of a slot that this node owns.
#[derive(Clone, Debug)]
pub(crate) struct ReplicaLink {
    pub(crate) outgoing: Arc<Outgoing>,
    /// The stream's overflow count when this replica was added. If the count changes, the replica has missed records.
    pub(crate) generation: u64,
    pub(crate) stage: FillStage,
    /// The stream position at which this replica was added. If the replica refuses a record from before this position,
    /// the refusal concerns an earlier copy of the slot.
    pub(crate) start_position: u64,
    /// The stream position of the slot's last record.
    pub(crate) last: u64,
    /// Whether the slot table lists the replica. Only then may it take the slot over, and only then do writes wait for
    /// it.
    pub(crate) is_listed: bool,
    /// Rarely used state. It is boxed to keep the fields that every write reads compact.
    pub(crate) extras: Option<Box<LinkExtras>>,
}

/// The state that only some replicas need.
#[derive(Clone, Debug, Default)]
pub(crate) struct LinkExtras {
    waited: AckProgress,
    /// During a partial resync: the sorted table positions of the keys that the replica lacks. `None`: it lacks all.
    pub(crate) lacking: Option<Vec<FillCursor>>,
    deferred: pieces::DeferredKeys,
}

/// Tracks, for WAIT, up to which sequence number a replica has the slot's effects. An acknowledgement names only a
/// stream position, so a checkpoint (`next`) pairs a position with a sequence number. WAIT cannot simply wait until all
/// effects are acknowledged: in a constantly written slot that never happens.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct AckProgress {
    /// The replica has the slot's effects up to this one.
    confirmed_seq: u64,
    /// The next checkpoint: a sequence number, and the stream position whose acknowledgement confirms that number.
    next: Option<(u64, u64)>,
}

impl ReplicaLink {
    /// Whether the replica has acknowledged the slot's effects up to `seq` (`None`: all). `slot_seq` is the slot's
    /// latest sequence number. Also hurries the stream's sender if any record of the slot is unacknowledged.
    fn has_confirmed(&mut self, seq: Option<u64>, slot_seq: u64) -> bool {
        let acked = self.outgoing.acked_position();
        if acked >= self.last {
            return true;
        }

        self.outgoing.request_immediate_send();
        let Some(seq) = seq else { return false };

        let waited = &mut self.extras.get_or_insert_default().waited;
        if let Some((next_seq, position)) = waited.next
            && acked >= position
        {
            *waited = AckProgress { confirmed_seq: next_seq, next: None };
        }

        if waited.confirmed_seq >= seq {
            return true;
        }
        waited.next.get_or_insert((slot_seq, self.last));
        false
    }

    pub(crate) fn replica_identity(&self) -> Identity {
        self.outgoing.to
    }
}

/// The links to a slot's replicas. The first one is stored inline.
pub(crate) type ReplicaLinks = SmallVec<[ReplicaLink; 1]>;

/// The replication state of a slot on this node.
///
/// Every write reads and changes it, and consecutive writes use different slots. The fields that a write needs are in
/// the first [`HOT_CACHE_LINES`] cache lines, which a batch prefetches.
#[derive(Debug, Default)]
#[repr(C, align(64))]
pub(crate) struct SlotState {
    pub(crate) role: Role,
    /// Whether the slot table has listed this node as a replica since it became one.
    pub(crate) is_listed: bool,
    /// Whether this node's ownership is provisional. Its replicas then do not count towards acknowledgements: the slot
    /// may have to go back to its former owner, which does not know these replicas.
    pub(crate) is_provisional: bool,
    /// Whether an overwrite or a deletion has ever aged out of the change list.
    has_dropped_changes: bool,
    /// The slot's replication position on this node.
    pub(crate) at: SlotPosition,
    /// The epoch of the slot table row that this node follows. Records with a lower one are refused.
    pub(crate) epoch_min: u64,
    /// The slot's replicas, if this node owns it. At most those in the slot table, plus those that are being filled.
    pub(crate) replicas: ReplicaLinks,
    /// The count of effects at which the present epoch began.
    start_seq: u64,
    /// The change list has the keys of all effects after this sequence number.
    changes_complete_after: u64,
    /// The slot's earlier epochs and last handoff. `None` if the data has had only one epoch.
    earlier: Option<Box<SlotHistory>>,
}

/// The history of a slot's data on this node.
#[derive(Clone, Debug, Default)]
struct SlotHistory {
    /// The epochs before the present one.
    history: EpochHistory,
    /// The slot's position when this node last handed it over.
    handed_off: SlotPosition,
    /// The count of effects at which an owner last dropped the slot's keys. The epochs do not show that.
    dropped_at: u64,
}

const CACHE_LINE_LEN: usize = 64;
/// The number of cache lines of a slot's state that a write uses.
const HOT_CACHE_LINES: usize = 2;

const _: () =
    assert!(size_of::<SlotState>() <= HOT_CACHE_LINES * CACHE_LINE_LEN, "an empty node has one for each slot");

impl SlotState {
    /// The epochs of the slot's data.
    pub(crate) fn history(&self) -> EpochHistory {
        let mut history = self.earlier.as_ref().map(|earlier| earlier.history.clone()).unwrap_or_default();
        if self.at.epoch > 0 {
            history.begin_epoch(SlotPosition { epoch: self.at.epoch, seq: self.start_seq });
        }
        history
    }

    /// Sets the slot's position, and the epochs that have led to it.
    pub(crate) fn set_history(&mut self, at: SlotPosition, EpochHistory(starts): &EpochHistory) {
        self.at = at;
        self.start_seq = starts.first().map_or(at.seq, |start| start.seq);
        let earlier = starts.get(1..).unwrap_or_default();
        if !earlier.is_empty() || self.earlier.is_some() {
            self.earlier.get_or_insert_default().history = EpochHistory(earlier.to_vec());
        }
    }

    /// Records that an epoch begins with the present data.
    pub(crate) fn begin_epoch(&mut self, epoch: u64) {
        let at = SlotPosition { epoch, ..self.at };
        let mut history = self.history();
        history.begin_epoch(at);
        self.set_history(at, &history);
    }

    /// Records that this node hands the slot over at its present position.
    pub(crate) fn note_handoff(&mut self) {
        self.earlier.get_or_insert_default().handed_off = self.at;
    }

    /// The slot's position when this node last handed it over.
    pub(crate) fn last_handoff_position(&self) -> SlotPosition {
        self.earlier.as_ref().map(|earlier| earlier.handed_off).unwrap_or_default()
    }

    pub(crate) fn dropped_at(&self) -> u64 {
        self.earlier.as_ref().map_or(0, |earlier| earlier.dropped_at)
    }

    pub(crate) fn set_dropped_at(&mut self, seq: u64) {
        if seq != self.dropped_at() {
            self.earlier.get_or_insert_default().dropped_at = seq;
        }
    }

    /// Whether the write at a position is part of the slot's present content.
    pub(crate) fn contains_write(&self, written: SlotPosition) -> bool {
        let is_in = |end: SlotPosition| end.epoch == written.epoch && end.seq >= written.seq;
        written.epoch == self.at.epoch
            || written.seq > self.dropped_at() && self.history().epoch_ends(self.at.seq).any(is_in)
    }
}

/// The addresses of a shard's slot states and of the end of its change list. The prefetch pass reads them without the
/// shard's lock.
#[derive(Debug, Default)]
pub(crate) struct SlotsPrefetchHint {
    slots: AtomicUsize,
    changes_end: AtomicUsize,
}

impl SlotsPrefetchHint {
    /// Stores the address of the shard's slot states (0 if it has none), for prefetching without the lock.
    #[inline]
    pub(crate) fn publish(&self, slots: Option<&ShardSlotStates>) {
        let address = slots.map_or(0, |slots| std::ptr::from_ref(slots).addr());
        if self.slots.load(Ordering::Relaxed) != address {
            self.slots.store(address, Ordering::Relaxed);
        }
    }

    /// Stores the address of the change list's next entry, for prefetching without the lock.
    #[inline]
    pub(crate) fn publish_changes_end(&self, address: usize) {
        self.changes_end.store(address, Ordering::Relaxed);
    }

    /// Prefetches the state that a write to the slot needs. If an address is outdated, the prefetch is useless but
    /// harmless.
    #[inline]
    pub(crate) fn prefetch(&self, slot: u16) {
        let slots = self.slots.load(Ordering::Relaxed);
        if slots != 0 {
            let state =
                slots + offset_of!(ShardSlotStates, states) + slot_index_in_shard(slot) * size_of::<SlotState>();
            (0..HOT_CACHE_LINES).for_each(|line| prefetch_read(state + line * CACHE_LINE_LEN));
            prefetch_read(slots + offset_of!(ShardSlotStates, changes));
            let end = self.changes_end.load(Ordering::Relaxed);
            prefetch_read(end.wrapping_sub(size_of::<changes::ChangeEntry>()));
            prefetch_read(end + size_of::<changes::ChangeEntry>() - 1);
        }
    }
}

/// The state of a shard's slots, guarded by the shard's lock.
#[derive(Debug)]
pub(crate) struct ShardSlotStates {
    states: [SlotState; SLOTS_PER_SHARD],
    pub(crate) recent: RecentWrites,
    /// The changes of all slots of the shard, oldest first. Bound: see [`changes`].
    changes: Vec<changes::ChangeEntry>,
    /// One bit per slot: whether this node decides on expiry and eviction of its keys.
    owned: u16,
    /// One bit per slot: whether commands such as SCAN and DBSIZE include its keys on this node.
    served: u16,
    /// One bit per slot: whether it was discarded, and its keys only wait for
    /// [`SlotControl::sweep_discarded_slots`](control::SlotControl::sweep_discarded_slots).
    discarded: u16,
}

impl Default for ShardSlotStates {
    fn default() -> Self {
        Self {
            states: std::array::from_fn(|_| SlotState::default()),
            recent: RecentWrites::default(),
            changes: Vec::new(),
            owned: u16::MAX,
            served: u16::MAX,
            discarded: 0,
        }
    }
}

const _: () = assert!(SLOTS_PER_SHARD == u16::BITS as usize, "a shard's slots fit a word");

/// The slot's index among those of its shard.
const fn slot_index_in_shard(slot: u16) -> usize {
    slot as usize / SHARDS
}

impl ShardSlotStates {
    pub(crate) fn state_mut(&mut self, slot: u16) -> &mut SlotState {
        &mut self.states[slot_index_in_shard(slot)]
    }

    fn set_role(&mut self, slot: u16, role: Role) {
        self.states[slot_index_in_shard(slot)].role = role;
        let bit = 1 << slot_index_in_shard(slot);
        let set = |mask: &mut u16, on: bool| *mask = if on { *mask | bit } else { *mask & !bit };
        set(&mut self.owned, role == Role::Owner);
        set(&mut self.served, matches!(role, Role::Owner | Role::Parked));
    }
}

/// A set of slots of one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardSlots(pub(crate) u16);

impl ShardSlots {
    pub(crate) const ALL: Self = Self(u16::MAX);

    /// A set of one slot.
    pub(crate) const fn single(slot: u16) -> Self {
        Self(1 << slot_index_in_shard(slot))
    }

    /// The slots of a shard that are `wanted`.
    pub(crate) fn filtered(shard: usize, wanted: impl Fn(u16) -> bool) -> Self {
        let indexes = (0..SLOTS_PER_SHARD).filter(|index| wanted((index * SHARDS + shard) as u16));
        Self(indexes.fold(0, |bits, index| bits | 1 << index))
    }

    /// The slots that are in both sets.
    pub(crate) const fn intersection(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    /// Whether the set contains every slot. Then keys need not be checked.
    #[inline]
    pub(crate) const fn is_all(self) -> bool {
        self.0 == u16::MAX
    }

    pub(crate) const fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Whether the set contains the slot.
    #[inline]
    pub(crate) const fn has(self, slot: u16) -> bool {
        self.0 & 1 << slot_index_in_shard(slot) != 0
    }

    /// Whether the set contains the key's slot.
    #[inline]
    pub(crate) fn has_key(self, database: Database, key: &[u8]) -> bool {
        self.is_all() || self.has(database.slot_of(key))
    }

    /// The indexes of the slots in the set.
    pub(crate) fn indexes(self) -> impl Iterator<Item = usize> {
        (0..SLOTS_PER_SHARD).filter(move |index| self.0 & 1 << index != 0)
    }
}

impl Store {
    /// Creates the state of all slots. A node needs it as soon as it is in a cluster.
    pub fn init_slot_states(&self) {
        for shard in 0..SHARDS {
            self.lock(shard).slots.get_or_insert_default();
        }
    }
}

impl Shard {
    /// The slots for which this node decides on expiry and eviction.
    #[inline]
    pub(crate) fn owned_slots(&self) -> ShardSlots {
        self.slots.as_ref().map_or(ShardSlots::ALL, |slots| ShardSlots(slots.owned))
    }

    /// The owned slots that are replicated to `replica`.
    pub(crate) fn slots_replicated_by(&self, replica: Identity) -> ShardSlots {
        let Some(slots) = &self.slots else { return ShardSlots(0) };
        let is_replicated =
            |&index: &usize| slots.states[index].replicas.iter().any(|link| link.replica_identity() == replica);
        ShardSlots(self.owned_slots().indexes().filter(is_replicated).fold(0, |bits, index| bits | 1 << index))
    }

    /// Whether a replica of the slot has no memory for further writes.
    pub(crate) fn has_replica_out_of_memory(&self, slot: u16) -> bool {
        let mut links = self.slots.iter().flat_map(|slots| &slots.states[slot_index_in_shard(slot)].replicas);
        links.any(|link| link.outgoing.is_replica_full())
    }

    /// The number of replicas that could take the slot over.
    pub fn listed_replica_count(&self, slot: u16) -> usize {
        self.slots.as_ref().map_or(0, |slots| slots.states[slot_index_in_shard(slot)].listed_replicas().count())
    }

    /// The streams of the replicas that could take the slot over, and the position of the slot's last record in each.
    pub fn listed_replica_stream_positions(&self, slot: u16) -> Vec<(Arc<Outgoing>, u64)> {
        let states = self.slots.as_ref().map(|slots| &slots.states[slot_index_in_shard(slot)]);
        let links = states.into_iter().flat_map(SlotState::listed_replicas);
        links.map(|link| (link.outgoing.clone(), link.last)).collect()
    }

    /// The slot's streams that lag, each with the position of the slot's last record. Replicas that are still being
    /// made count, too: they must not be far behind when the slot table lists them.
    pub fn lagging_stream_positions(&self, slot: u16) -> Vec<(Arc<Outgoing>, u64)> {
        let links = self.slots.iter().flat_map(|slots| &slots.states[slot_index_in_shard(slot)].replicas);
        links.filter(|link| link.outgoing.is_lagging()).map(|link| (link.outgoing.clone(), link.last)).collect()
    }

    /// This node's role in the slot.
    pub fn role(&self, slot: u16) -> Role {
        self.slots.as_ref().map(|slots| slots.states[slot_index_in_shard(slot)].role).unwrap_or_default()
    }

    /// The slot's replication position on this node.
    pub fn position(&self, slot: u16) -> SlotPosition {
        self.slots.as_ref().map(|slots| slots.states[slot_index_in_shard(slot)].at).unwrap_or_default()
    }

    /// The slots whose keys this node includes in commands such as SCAN and DBSIZE.
    #[inline]
    pub fn served_slots(&self) -> ShardSlots {
        self.slots.as_ref().map_or(ShardSlots::ALL, |slots| ShardSlots(slots.served))
    }
}
