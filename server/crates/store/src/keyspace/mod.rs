//! Access to keys for command handlers.
//!
//! A [`Keyspace`] holds the locks of the shards that the running command uses, and offers lookups, typed access and
//! changes. It hides expired keys, counts accesses for eviction, and reports changes to watching, blocked and tracking
//! clients. So a handler cannot forget any of that.
//!
//! Lock order: shards by ascending index, then leaf locks (an eviction domain, the hub's registries, a mailbox). A
//! command locks exactly the shards of the keys that the command table finds in its arguments, before its handler runs.
//! Commands that use other keys lock all shards (SORT with patterns, transactions that contain a SCAN), or one shard at
//! a time (SCAN, KEYS, FLUSHALL, DBSIZE). No shard is locked across an await.

mod changing;
mod collection;
mod effects;
pub mod invalidation;
mod locks;
pub mod shielded;
pub(crate) mod snapshot;
mod string;

use std::{borrow::Cow, cell::Cell, ops::Range, sync::Arc};

pub use rondache_common::options::AccessPolicy;
use rondache_protocol::{
    bus::{changes::Kind as ChangeKind, identity::WriteId, replicate::SlotPosition},
    slot::Database,
    time::UnixTime,
};

pub use self::{
    collection::CollectionMut,
    locks::{Busy, ShardsToLock},
};
use self::{
    effects::Effects,
    locks::Locks,
    shielded::{ReadingClient, Shield},
};
pub use crate::entry::OwnedValue;
use crate::{
    SHARDS, Store,
    compact::{self, hot::READS_PER_REPORT, written::KeyHandle},
    entry::{EMBEDDED_LEN_MAX, EntryBox, EntryRef, Marks, Payload, Value},
    key::Key,
    object::{CollectionType, Kind, Object, WrongType},
    observer::{EventClass, Interest, Observer},
    rdb::RestoredValue,
    replicate::recent::{Retention, RetryStatus},
    shard::{Db, Shard, ShardGuard},
    shield::rules::Rules,
    string::{LongString, SharedString, StringRef},
    table::Location,
    waiters,
};

/// The TTL of a key after its value was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ttl {
    /// The key does not expire.
    Clear,
    /// The key keeps the deadline it has.
    Keep,
    /// The key expires at this time.
    At(UnixTime),
}

impl Ttl {
    /// The new deadline, if there is one.
    pub(crate) const fn deadline(self) -> Option<UnixTime> {
        match self {
            Self::At(deadline) => Some(deadline),
            Self::Clear | Self::Keep => None,
        }
    }
}

/// Which node decides that a key has expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpiryRole {
    /// This node decides: it deletes an expired key when a command accesses it.
    Owner,
    /// The slot's owner decides. This node only hides an expired key, and deletes it when the owner's effect arrives.
    Replica,
}

/// The context of one command, such as its database, time and client: see [`Keyspace::begin_command`].
#[derive(Clone, Copy, Debug)]
pub struct CommandContext {
    /// The database that the client selected.
    pub db: usize,
    /// The time of the command.
    pub now: UnixTime,
    /// The client's id. 0 marks work that no client requested, such as expiry and eviction.
    pub client_id: u64,
    /// Whether reads count as accesses (CLIENT NO-TOUCH disables it).
    pub touch: bool,
    /// Which node decides that keys have expired.
    pub role: ExpiryRole,
    /// The id of a remote write. Its reply is remembered under this id, for retries.
    pub write_id: Option<WriteId>,
    /// Which connection reads, and whether it can wait while another client loads a missing key.
    pub reader: ReadingClient,
}

impl CommandContext {
    /// The context for work that no client requested, in database 0.
    pub const fn background_at(now: UnixTime) -> Self {
        let role = ExpiryRole::Owner;
        let reader = ReadingClient::NON_WAITING;
        Self { db: 0, now, client_id: 0, touch: false, role, write_id: None, reader }
    }
}

/// The options that apply to all commands of a keyspace.
#[derive(Clone, Copy, Debug)]
pub struct Options<'s> {
    /// How an access to a key is recorded for eviction.
    pub access_policy: AccessPolicy,
    /// How long the replies of remote writes are kept for retries.
    pub retention: Retention,
    /// Whether large collections are freed in the background.
    pub frees_lazily: bool,
    /// The rules of the shield. `None`: the shield is off, as on a replica.
    pub rules: Option<&'s Rules>,
    /// A random seed for LFU counters, sampling and lease tokens.
    pub random: u64,
}

impl Default for Options<'_> {
    fn default() -> Self {
        let access_policy = AccessPolicy::Clock;
        let retention = Retention::default();
        Self { access_policy, retention, frees_lazily: true, rules: None, random: 0 }
    }
}

/// Counters of a keyspace. Its worker collects them after each batch.
#[derive(Clone, Copy, Debug, Default)]
pub struct KeyspaceCounts {
    /// Reads that found their key.
    pub hits: u64,
    /// Reads that did not find their key.
    pub misses: u64,
    /// Changes to keys.
    pub changes: u64,
    /// Expired keys that were removed.
    pub expired: u64,
    /// Expired fields of hashes that were removed.
    pub expired_fields: u64,
    /// Keys evicted for memory.
    pub evicted: u64,
    /// Relative TTLs that were shortened by jitter.
    pub ttls_jittered: u64,
}

/// The replication position of a slot after a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WrittenSlot {
    /// The slot.
    pub slot: u16,
    /// The slot's position.
    pub at: SlotPosition,
}

/// The counters and flags that reads update. They are cells, because reads take `&self`.
#[derive(Default)]
struct LookupState {
    /// Whether accesses are counted in the entries' two frequency bits (S3-FIFO).
    counts_frequency: bool,
    random: Cell<u64>,
    hits: Cell<u64>,
    misses: Cell<u64>,
    /// Whether a read has missed a key or a field since the last [`Keyspace::take_miss_flag`].
    has_missed: Cell<bool>,
    /// Whether a read has found an expired key, which a read cannot delete.
    found_expired: Cell<bool>,
}

/// The shards that a command has locked, and access to their keys.
pub struct Keyspace<'s> {
    store: &'s Store,
    pub(crate) observer: &'s dyn Observer,
    pub(crate) interest: &'s Interest,
    pub(crate) options: Options<'s>,
    pub(crate) command_context: CommandContext,
    locks: Locks<'s>,
    lookups: LookupState,
    /// The statistics since the last `take_counts`.
    pub(crate) counts: KeyspaceCounts,
    /// Changed keys that blocked clients wait for.
    pub(crate) ready: Vec<(usize, Box<[u8]>)>,
    pub(crate) effects: Effects,
    shield: Shield<'s>,
}

impl<'s> Keyspace<'s> {
    /// Access to `store` with the default options, without a locked shard.
    pub fn new(store: &'s Store, observer: &'s dyn Observer, command_context: CommandContext) -> Self {
        Self::with_options(store, observer, command_context, Options::default())
    }

    /// Access to `store`, without a locked shard.
    #[inline]
    pub fn with_options(
        store: &'s Store,
        observer: &'s dyn Observer,
        command_context: CommandContext,
        options: Options<'s>,
    ) -> Self {
        let counts_frequency = store.evictor.is_on();
        let random = Cell::new(options.random);
        Self {
            store,
            observer,
            interest: observer.interest(),
            options,
            command_context,
            locks: Locks::default(),
            lookups: LookupState { counts_frequency, random, ..LookupState::default() },
            counts: KeyspaceCounts::default(),
            ready: Vec::new(),
            effects: Effects::default(),
            shield: Shield::new(store, options.rules),
        }
    }

    /// Begins a command, and replaces the whole context of the previous one.
    #[inline]
    pub fn begin_command(&mut self, command_context: CommandContext) {
        self.command_context = command_context;
    }

    /// The context of the running command.
    #[inline]
    pub fn command_context(&self) -> &CommandContext {
        &self.command_context
    }

    /// The options that apply to all commands of this keyspace.
    pub fn options(&self) -> &Options<'s> {
        &self.options
    }

    /// Selects a database for the rest of the command.
    #[inline]
    pub fn select_db(&mut self, db: usize) {
        self.command_context.db = db;
    }

    /// Runs `work` in another database.
    pub fn in_database<R>(&mut self, db: usize, work: impl FnOnce(&mut Self) -> R) -> R {
        let selected = std::mem::replace(&mut self.command_context.db, db);
        let result = work(self);
        self.command_context.db = selected;
        result
    }

    /// The number of changes to keys since the last `take_counts`.
    #[inline]
    pub fn change_count(&self) -> u64 {
        self.counts.changes
    }

    /// Decrements the change counter.
    pub fn decrement_change_count(&mut self) {
        self.counts.changes -= 1;
    }

    /// Counts keys and fields that a command has deleted by setting a deadline in the past.
    pub fn count_expired(&mut self, keys: u64, fields: u64) {
        self.counts.expired += keys;
        self.counts.expired_fields += fields;
    }

    /// Counts a TTL that was shortened by jitter.
    pub fn count_jittered_ttl(&mut self) {
        self.counts.ttls_jittered += 1;
    }

    /// The underlying store.
    pub fn store(&self) -> &'s Store {
        self.store
    }

    /// Computes hash and slot of a key in the selected database.
    #[inline]
    pub fn key<'k>(&self, bytes: &'k [u8]) -> Key<'k> {
        self.store.key(self.command_context.db, bytes)
    }

    /// The selected database.
    #[inline]
    pub fn database(&self) -> Database {
        self.store.database(self.command_context.db)
    }

    /// The shards that may hold keys of a database.
    pub(crate) fn shards_of(&self, db: usize) -> Range<usize> {
        let only = self.store.database(db).whole_slot().map(|slot| usize::from(slot) % SHARDS);
        only.map_or(0..SHARDS, |shard| shard..shard + 1)
    }

    /// The time of the running command.
    pub fn now(&self) -> UnixTime {
        self.command_context.now
    }

    #[inline]
    fn insert(&mut self, key: &Key<'_>, entry: EntryBox) {
        self.insert_and_locate(key, entry);
    }

    fn insert_and_locate(&mut self, key: &Key<'_>, entry: EntryBox) -> Location {
        let db = self.db_mut(key);
        db.track_deadline_change(None, entry.as_ref().deadline());
        *db.slot_key_count_mut(key.slot) += 1;
        let is_volatile = entry.as_ref().deadline().is_some();
        let evictor = &self.store.evictor;
        let meta = if evictor.is_on() { evictor.admit(key.shard(), key.hash, is_volatile) } else { 0 };
        let place = self.db_mut(key).table.insert(key.hash, entry, meta);
        self.publish_event(key, EventClass::NEW, "new");
        place
    }

    fn unlink_and_shrink(&mut self, key: &Key<'_>, place: Location) -> EntryBox {
        let entry = self.unlink_at(key, place);
        self.db_mut(key).table.shrink_if_sparse();
        entry
    }

    fn unlink_at(&mut self, key: &Key<'_>, place: Location) -> EntryBox {
        if self.store.snapshot.is_on() {
            let db = self.command_context.db;
            self.shard_mut(key.shard()).snapshot_large_values_before_write(db, Some(key.bytes));
        }

        let db = self.db_mut(key);
        let entry = db.table.remove(key.hash, place);
        db.track_deadline_change(entry.as_ref().deadline(), None);
        db.forget_field_deadlines(key.bytes);
        *db.slot_key_count_mut(key.slot) -= 1;

        if self.store.evictor.is_on() {
            self.store.evictor.note_keys_removed(key.shard(), 1);
        }
        entry
    }

    /// Evicts the entry at a position of a locked shard. Replicas and clients are notified as for a deletion. Returns
    /// the key's hash.
    pub(crate) fn evict_at(&mut self, shard: usize, db: usize, place: Location) -> u64 {
        let bytes: Box<[u8]> = match self.shard(shard).db(db) {
            Some(content) => content.table.entry(place).key().into(),
            None => return 0,
        };
        let key = self.store.key(db, &bytes);
        let selected = std::mem::replace(&mut self.command_context.db, db);

        let entry = self.unlink_and_shrink(&key, place);
        self.store.note_eviction(db, entry.as_ref(), self.now());
        // Do not free the entry in the background: a write is waiting for this memory.
        self.locks.garbage.push(entry);

        self.counts.evicted += 1;
        self.record_background_effect(&key, &[crate::evict::EVICTION_EFFECT, &bytes]);
        self.notify_background_change(&key, EventClass::EVICTED, "evicted");
        self.command_context.db = selected;
        key.hash
    }

    /// Deletes an expired key. Does not shrink the table: the sweep does that once, at its end.
    pub(super) fn remove_expired_at(&mut self, key: &Key<'_>, place: Location) {
        let entry = self.unlink_at(key, place);
        self.free_entry(entry);
        self.counts.expired += 1;
        if self.command_context.role == ExpiryRole::Owner {
            self.record_background_effect(key, &[b"DEL", key.bytes]);
        }
        self.notify_background_change(key, EventClass::EXPIRED, "expired");
    }

    fn free_entry(&mut self, entry: EntryBox) {
        if matches!(
            entry.as_ref().value(),
            Value::String(StringRef::Whole(_) | StringRef::Split(..) | StringRef::Compressed(_)) | Value::Flat(_)
        ) {
            drop(entry);
        } else if self.options.frees_lazily
            && entry.as_ref().value().is_slow_to_free()
            && let Some(dispose) = self.store.disposer.get()
        {
            dispose(crate::databases::Flushed::of_entry(entry));
        } else {
            self.locks.garbage.push(entry);
        }
    }

    #[inline]
    fn note_access(&self, entry: EntryRef<'_>) {
        let access = match self.options.access_policy {
            AccessPolicy::Clock => self.initial_access_bits(),
            AccessPolicy::Lfu { log_factor, decay_minutes } => super::lfu::bits_after_access(
                entry.access_clock(),
                self.now_minutes(),
                log_factor,
                decay_minutes,
                self.next_random(),
            ),
        };
        entry.set_access_clock(access);
    }

    /// Returns a cheap pseudo-random number. Only its upper 32 bits are well distributed.
    fn next_random(&self) -> u64 {
        let random = self.lookups.random.get().wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_add(1);
        self.lookups.random.set(random);
        random
    }

    /// Reports a random sample of the reads of compressed strings, so that the compactor can find hot ones.
    #[cold]
    fn note_compressed_read(&self, key: &Key<'_>) {
        if self.next_random() < u64::MAX / READS_PER_REPORT {
            self.store.compaction.reports.add(self.handle_of(key));
        }
    }

    /// Reports a new value to the compactor, if the node is full enough to compress.
    #[inline]
    fn queue_for_compression(&self, key: &Key<'_>) {
        if self.store.compaction.written.is_open() {
            self.queue_if_compressible(key);
        }
    }

    #[inline(never)]
    fn queue_if_compressible(&self, key: &Key<'_>) {
        if let Some(len) = self.peek_including_expired(key).and_then(compact::compressible_len) {
            self.store.compaction.written.push(self.handle_of(key), len);
        }
    }

    fn handle_of(&self, key: &Key<'_>) -> KeyHandle {
        KeyHandle { shard: key.shard() as u16, db: self.command_context.db as u8, hash: key.hash }
    }

    /// The initial access clock of a new entry: the present second or, under LFU, the minute and the initial counter.
    #[inline]
    fn initial_access_bits(&self) -> u32 {
        match self.options.access_policy {
            AccessPolicy::Clock => self.command_context.now.as_secs() as u32 & super::entry::ACCESS_MAX,
            AccessPolicy::Lfu { .. } => super::lfu::initial_access_bits(self.now_minutes()),
        }
    }

    fn now_minutes(&self) -> u32 {
        self.command_context.now.as_mins() as u32
    }
}

impl<'s> Keyspace<'s> {
    /// The entry of `key`, unless it has expired. Counts as an access, and as a hit or a miss.
    #[inline]
    pub fn read(&self, key: &Key<'_>) -> Option<EntryRef<'_>> {
        self.read_with_touch_option(key, self.command_context.touch)
    }

    /// The entry of `key`, unless it has expired. Counts as a hit or a miss, and as an access only if `touch` is set.
    /// EXISTS and TTL do not set it, TOUCH always does.
    #[inline]
    pub fn read_with_touch_option(&self, key: &Key<'_>, touch: bool) -> Option<EntryRef<'_>> {
        self.read_and_count(key, touch, || true)
    }

    /// Like [`Keyspace::read`], but a miss counts only if `causes_load` returns true.
    #[inline(always)]
    pub fn read_counting_miss_if(&self, key: &Key<'_>, causes_load: impl FnOnce() -> bool) -> Option<EntryRef<'_>> {
        self.read_and_count(key, self.command_context.touch, causes_load)
    }

    /// Counts a miss for a key that exists, because a client loads it from the origin all the same.
    pub fn count_reload(&self, key: &Key<'_>) {
        let before = self.lookups.misses.replace(self.lookups.misses.get() + 1);
        self.sample_reload(key, before.wrapping_add(self.options.random));
    }

    #[inline(always)]
    fn read_and_count(&self, key: &Key<'_>, touch: bool, counts_miss: impl FnOnce() -> bool) -> Option<EntryRef<'_>> {
        let found = self.lookup_uncounted(key, touch);
        let count = |counter: &Cell<u64>| counter.replace(counter.get() + 1).wrapping_add(self.options.random);
        if found.is_some() {
            self.sample_read(key, found, touch, count(&self.lookups.hits));
            return found;
        }

        if counts_miss() {
            self.sample_miss(key, touch, count(&self.lookups.misses));
        }
        self.lookups.has_missed.set(true);
        if self.interest.events().contains(EventClass::KEY_MISS) {
            self.observer.on_keyspace_event(EventClass::KEY_MISS, "keymiss", self.command_context.db, key.bytes);
        }
        None
    }

    /// The entry of `key`, unless it has expired. Counts neither as an access nor as a hit or a miss.
    #[inline]
    pub fn peek(&self, key: &Key<'_>) -> Option<EntryRef<'_>> {
        self.lookup_uncounted(key, false)
    }

    /// The entry of `key`, unless it has expired. Counts as an access if `touch` is set, but never as a hit or a miss.
    #[inline(always)]
    pub fn lookup_uncounted(&self, key: &Key<'_>, touch: bool) -> Option<EntryRef<'_>> {
        let table = &self.db(key)?.table;
        let place = table.find(key.hash, key.bytes)?;
        let entry = table.entry(place);
        if self.has_expired(entry) {
            self.lookups.found_expired.set(true);
            return None;
        }

        if touch {
            self.note_access(entry);
            if self.lookups.counts_frequency {
                table.bucket(place.bucket).touch(place.lane);
            }
            if entry.is_compressed() {
                self.note_compressed_read(key);
            }
        }
        Some(entry)
    }

    /// Whether an entry is past its TTL and any `STALE` period. All commands treat such a key as missing.
    #[inline]
    pub(crate) fn has_expired(&self, entry: EntryRef<'_>) -> bool {
        entry.deadline().is_some_and(|deadline| deadline <= self.command_context.now)
            && self.is_past_stale_period(entry)
    }

    /// Reads a string. Returns `None` if the key does not exist.
    ///
    /// # Errors
    /// The key holds a collection.
    #[inline]
    pub fn read_string(&self, key: &Key<'_>) -> Result<Option<StringRef<'_>>, WrongType> {
        match self.read(key) {
            None => Ok(None),
            Some(entry) => entry.value().as_string().map(Some).ok_or(WrongType),
        }
    }

    /// A string's bytes in one slice, or `None` if the key does not exist. A split or compressed string is copied.
    ///
    /// # Errors
    /// The key holds a collection.
    pub fn read_bytes(&self, key: &Key<'_>) -> Result<Option<Cow<'_, [u8]>>, WrongType> {
        Ok(self.read_string(key)?.map(StringRef::joined))
    }

    /// The key's type. Does not count as an access.
    pub fn kind(&self, key: &Key<'_>) -> Option<Kind> {
        self.peek(key).map(|entry| entry.value().kind())
    }

    /// Whether the key exists. Does not count as an access.
    pub fn exists(&self, key: &Key<'_>) -> bool {
        self.peek(key).is_some()
    }

    /// The key's entry, even if it has expired.
    pub fn peek_including_expired(&self, key: &Key<'_>) -> Option<EntryRef<'_>> {
        let table = &self.db(key)?.table;
        table.find(key.hash, key.bytes).map(|place| table.entry(place))
    }

    /// When the key expires. `None`: there is no such key. `Some(None)`: it never expires.
    pub fn deadline(&self, key: &Key<'_>) -> Option<Option<UnixTime>> {
        self.peek(key).map(EntryRef::deadline)
    }
}

impl<'s> Keyspace<'s> {
    /// Reports that `key` was changed. Transactions that watch it will abort. Clients that are blocked on it are served
    /// after the command. Clients that have cached it get an invalidation. The event is published. Every handler that
    /// changes a key must call this once per event.
    #[inline]
    pub fn notify_change(&mut self, key: &Key<'_>, class: EventClass, event: &str) {
        // Invalidate the key's lease tokens. Skip deletions, because `note_removal` invalidates the tokens for them.
        // Also skip TTL changes, expiry and eviction, which do not mean that the origin's value has changed.
        if self.is_shielding()
            && (event == "restore"
                || !class.intersects(EventClass::GENERIC | EventClass::EXPIRED | EventClass::EVICTED))
        {
            self.invalidate_tokens(key);
        }

        if class == EventClass::HASH {
            self.queue_for_compression(key);
        }

        self.signal_modified_as(key, change_kind_of_event(event));
        self.sample_change(key, class, event);
        self.publish_event(key, class, event);
    }

    /// Reports a change that no client caused, such as an expiry or an eviction. It is reported with client id 0.
    /// Otherwise it would count as the current client's own change, for which NOLOOP suppresses the invalidation.
    pub(crate) fn notify_background_change(&mut self, key: &Key<'_>, class: EventClass, event: &str) {
        let met_by = std::mem::take(&mut self.command_context.client_id);
        self.notify_change(key, class, event);
        self.command_context.client_id = met_by;
    }

    /// Reports a change to watching, blocked and caching clients, but publishes no event. The change list records it as
    /// a `Touch`, which deletes no key on another node after a partition.
    #[inline]
    pub fn signal_modified(&mut self, key: &Key<'_>) {
        self.signal_modified_as(key, ChangeKind::Touch);
    }

    #[inline]
    fn signal_modified_as(&mut self, key: &Key<'_>, kind: ChangeKind) {
        self.counts.changes += 1;
        self.add_to_change_list(key, kind);

        let db = self.command_context.db;
        let shard = self.shard_mut(key.shard());
        let observed = shard.watchers.is_some() || shard.waiters.is_some();
        if observed {
            if let Some(watchers) = &mut shard.watchers
                && let Some(flags) = watchers.remove(&waiters::DbKeyRef(db, key.bytes))
            {
                flags.iter().for_each(waiters::WatchFlag::raise);
            }
            if shard.waiters.as_ref().is_some_and(|waiters| waiters.has_waiters(db, key.bytes)) {
                self.ready.push((db, key.bytes.into()));
            }
        }

        if self.interest.is_tracking() {
            self.observer.on_key_invalidated(self.command_context.client_id, db, key.bytes);
        }
    }

    /// Publishes a keyspace event.
    #[inline]
    pub fn publish_event(&self, key: &Key<'_>, class: EventClass, event: &str) {
        if self.interest.events().intersects(class) {
            self.observer.on_keyspace_event(class, event, self.command_context.db, key.bytes);
        }
    }

    /// If a read has found an expired key since the last call, deletes the expired keys among `keys` and returns
    /// `true`. On a replica it deletes nothing, and returns `false`.
    pub fn delete_found_expired(&mut self, keys: &[Key<'_>]) -> bool {
        if !self.lookups.found_expired.replace(false) || self.command_context.role == ExpiryRole::Replica {
            return false;
        }
        for key in keys {
            if self.may_expire(key) {
                self.locate_for_write(key);
            }
        }
        true
    }

    /// Whether a read has found an expired key since the last [`Keyspace::delete_found_expired`].
    pub fn has_found_expired(&self) -> bool {
        self.lookups.found_expired.get()
    }

    /// If clients wait to take something from `key`, marks them to be served after the command, as if the key had
    /// changed. Returns whether there are any.
    pub fn mark_ready_if_awaited(&mut self, key: &Key<'_>) -> bool {
        let db = self.command_context.db;
        let waiters = self.shard(key.shard()).waiters.as_ref();
        let is_awaited = waiters.is_some_and(|waiters| waiters.has_consuming_waiters(db, key.bytes));
        if is_awaited {
            self.ready.push((db, key.bytes.into()));
        }
        is_awaited
    }

    /// Takes the keys that changed while clients were blocked on them.
    pub fn take_ready_keys(&mut self) -> Vec<(usize, Box<[u8]>)> {
        std::mem::take(&mut self.ready)
    }

    /// Whether [`Keyspace::take_ready_keys`] would return any key.
    pub fn has_ready_keys(&self) -> bool {
        !self.ready.is_empty()
    }

    /// The counts since they were last taken, apart from hits and misses.
    pub fn counts(&self) -> KeyspaceCounts {
        self.counts
    }

    /// Returns the statistics counters, and resets them.
    pub fn take_counts(&mut self) -> KeyspaceCounts {
        let mut counts = std::mem::take(&mut self.counts);
        counts.hits += self.lookups.hits.take();
        counts.misses += self.lookups.misses.take();
        counts
    }
}

/// Classifies a keyspace event for the change list: whether it replaces the key's value, edits a part of a string or
/// hash, or only touches the key. `expired` counts as `Replace`, because a client can delete a key by setting a
/// deadline in the past. When a TTL simply runs out, `add_to_change_list` records a `Lapse` instead.
#[inline]
fn change_kind_of_event(event: &str) -> ChangeKind {
    match event {
        "set" | "del" | "expired" | "restore" | "rename_from" | "rename_to" | "move_from" | "move_to" | "copy_to" => {
            ChangeKind::Replace
        }
        "hset" | "hdel" | "hexpired" | "append" | "setrange" | "setbit" => ChangeKind::Edit,
        _ if event.ends_with("store") => ChangeKind::Replace,
        _ => ChangeKind::Touch,
    }
}
