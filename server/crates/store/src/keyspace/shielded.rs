//! Reads and writes of keys that the [shield](crate::shield) protects.
//!
//! Without rules, a command pays for one comparison with [`Keyspace::is_shielding`]. With rules, a read looks further
//! only if the key is missing, or so near expiry that it may be due.
//!
//! FETCH also works for keys without a rule. So once a client has used it, changes of such keys invalidate their lease
//! tokens.

use std::sync::atomic::Ordering;

use rondache_protocol::bus::forward::LoadWaitMode;

use super::*;
use crate::shield::{
    load::{
        EXISTENCE_SHOWN_GRACE_MS, FillOutcome, KeyState, Lease, LoadRecord, ReadVerdict, Reader, Token, WrappingTime,
    },
    records::{LoadRecords, record_id},
    rules::{LEASE_MS_MAX, Rule, RuleTimes, Rules},
    tally::{HITS_PER_SAMPLE, LoadEnd, WaitGuard},
};

/// The largest number of clients that are blocked on one key. Further ones get nil at once.
const WAITERS_MAX: usize = 4096;

/// The most deletions that a transaction remembers, so that the shield can treat DEL and a later write as one
/// overwrite.
const UNDOABLE_REMOVALS_MAX: usize = 256;

/// The number of ended connections that are remembered. The leases of older ones last until they expire.
const ENDED_HOLDERS_MAX: usize = 1024;

/// A client's id in load records. 32 bits are enough to tell the clients of one key apart.
fn holder_id(client: u64) -> u32 {
    (client.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as u32
}

impl Store {
    /// Lets the next FETCH of each key take over the lease of this client, whose connection has ended.
    pub fn end_leases_of(&self, client: u64) {
        let mut ended = self.ended_holders.lock();
        ended.truncate(ENDED_HOLDERS_MAX - 1);
        ended.push_front(holder_id(client));
    }
}

/// The client that stores a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriterKind {
    /// A client that has loaded the value from the origin, or has just changed the origin.
    Client,
    /// A client that stores only if the key is missing (SET NX). Unless the key is being loaded, the shield assumes
    /// that the client is taking a lock.
    Adding,
    /// A script. Its purpose is unknown, so its value is stored exactly as requested.
    Script,
}

/// The shield's view of the client that runs a command.
#[derive(Clone, Copy, Debug)]
pub struct ReadingClient {
    /// The id of the client's connection, or 0 if unknown.
    pub id: u64,
    /// Whether the client can wait for another client's load, and how.
    pub patience: LoadWaitMode,
    /// How long the request has already waited (ms).
    pub waited_ms: u32,
}

/// How to store a value of a protected key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShieldedTtl {
    /// The TTL, which is shorter than wanted if the value may be outdated.
    pub ttl: Ttl,
    /// The shield's flags to store with the value, such as "may be outdated".
    pub marks: Marks,
}

/// The options of a FETCH command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FetchOptions {
    /// How long to wait for another client's load (ms). `None`: as long as the key's rule says.
    pub wait_ms: Option<u32>,
    /// Whether the client wants to reload the value although it is not due yet.
    pub renews: bool,
    /// Another client's lease counts as expired once it is older than this (ms).
    pub lease_ms: Option<u32>,
}

impl ReadingClient {
    /// An unknown client that cannot wait.
    pub(crate) const NON_WAITING: Self = Self { id: 0, patience: LoadWaitMode::None, waited_ms: 0 };
}

/// The shield's state in a keyspace.
pub(super) struct Shield<'s> {
    /// A key with more TTL left than this cannot be due under any rule. 0 means that the shield is off.
    due_window_ms: u64,
    /// The protected keys that the running transaction has deleted, with their load records from before the deletion.
    pub(super) replaced: Vec<(u64, LoadRecord)>,
    /// Whether a command has deleted or replaced a protected value since the last [`Keyspace::take_invalidation_flag`].
    pub(super) is_invalidating: bool,
    /// The rule that `offer_free_lease` works on: it limits concurrent loads, and one of its leases may just have
    /// become free.
    offering_rule: Option<&'s Rule>,
}

impl Shield<'_> {
    #[inline]
    pub(super) fn new(store: &Store, rules: Option<&Rules>) -> Self {
        let has_tokens = || store.has_tokens.load(Ordering::Relaxed).into();
        let due_window_ms = rules.map_or(0, |rules| rules.due_window_ms().max(has_tokens()));
        Self { due_window_ms, replaced: Vec::new(), is_invalidating: false, offering_rule: None }
    }
}

impl<'s> Keyspace<'s> {
    /// Whether the shield is on: a rule protects some keys, or a client has used lease tokens.
    #[inline]
    pub fn is_shielding(&self) -> bool {
        self.shield.due_window_ms != 0
    }

    /// Whether the shield may change a read's reply, because the key is missing, near expiry or possibly outdated. Also
    /// counts a sample of the hits for the key's rule.
    #[inline]
    pub fn may_shield_change_reply(&self, key: &Key<'_>, found: Option<EntryRef<'_>>) -> bool {
        if !self.is_shielding() {
            return false;
        }
        let Some(entry) = found else { return true };
        // Count one in `HITS_PER_SAMPLE` hits. The offset is random because `hits` restarts with each batch.
        if self.lookups.hits.get().wrapping_add(self.lookups.random.get()).is_multiple_of(HITS_PER_SAMPLE) {
            self.count_sampled_hit(key);
        }
        entry.deadline().is_some_and(|deadline| {
            deadline <= self.command_context.now + self.shield.due_window_ms || entry.marks().contains(Marks::IN_DOUBT)
        })
    }

    #[cold]
    fn count_sampled_hit(&self, key: &Key<'_>) {
        if let Some(rule) = self.rule_of(key) {
            rule.tally.count_sampled_hit();
        }
    }

    pub(crate) fn rule_of(&self, key: &Key<'_>) -> Option<&'s Rule> {
        self.options.rules?.protecting_rule(self.command_context.db, key.bytes)
    }

    /// The rule that applies to a FETCH of the key. A key without a rule gets the default one.
    fn rule_of_fetched(&self, key: &Key<'_>) -> Option<&'s Rule> {
        Some(self.options.rules?.rule_for_fetch(self.command_context.db, key.bytes))
    }

    pub(super) fn wrapping_now(&self) -> WrappingTime {
        WrappingTime::from_unix(self.command_context.now)
    }

    fn load_records_mut(&mut self, key: &Key<'_>) -> &mut LoadRecords {
        let store = self.store;
        let loads = self.shard_mut(key.shard()).loads.get_or_insert_default();
        loads.enlarge_if_full(&store.enlarged_shards);
        loads
    }

    /// Returns the shield's load record for a key, if there is one.
    fn load_record_mut(&mut self, key: &Key<'_>) -> Option<&mut LoadRecord> {
        let db = self.command_context.db;
        let invalidated = &self.store.invalidated;
        let rule = self.rule_of_fetched(key)?;
        let load = self.shard_mut(key.shard()).loads.as_mut()?.get(record_id(db, key))?;
        invalidated.apply_missed_invalidations(load, db, key.bytes, rule.effective_times());
        Some(load)
    }

    /// Returns the shield's load record for a key, and creates it if needed. Returns `None` if there is no room for it.
    fn load_record_or_insert(&mut self, key: &Key<'_>, rule: &Rule) -> Option<&mut LoadRecord> {
        let db = self.command_context.db;
        let invalidated = &self.store.invalidated;
        let now = self.wrapping_now();
        let name = record_id(db, key);
        let random = (self.lookups.random.get() ^ name ^ self.now().as_ms()).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        let unix_time = self.now();
        let new = || invalidated.new_load_record(random as u32, rule.options.lag_ms, unix_time);
        let load = self.load_records_mut(key).get_or_add(name, rule, new, now)?;
        invalidated.apply_missed_invalidations(load, db, key.bytes, rule.effective_times());
        Some(load)
    }

    /// Whether an entry is past both its TTL and its rule's `STALE` period.
    #[cold]
    pub(super) fn is_past_stale_period(&self, entry: EntryRef<'_>) -> bool {
        removal_time(self.options.rules, self.command_context.db, entry).is_some_and(|end| end <= self.now())
    }

    /// Whether the key is past its TTL, but still within its rule's `STALE` period.
    #[cold]
    pub(super) fn is_stale(&self, key: &Key<'_>) -> bool {
        let is_late = |entry: EntryRef<'_>| entry.deadline().is_some_and(|deadline| deadline <= self.now());
        self.is_shielding()
            && self.peek_including_expired(key).is_some_and(|entry| is_late(entry) && !self.is_past_stale_period(entry))
    }

    /// Records that a command such as EXISTS has reported the key as present. The client then expects its GET to return
    /// a value, so the shield must not reply nil to trigger a reload. Returns whether the shield might have done so,
    /// because the value may be outdated or is nearly due.
    pub fn note_existence_shown(&mut self, key: &Key<'_>) -> bool {
        let Some(rule) = self.rule_of(key) else { return false };
        let now = self.wrapping_now();
        let soon = self.key_state_at(key, rule, self.now() + u64::from(EXISTENCE_SHOWN_GRACE_MS));
        let may_be_hidden = matches!(soon, Some(KeyState::Due | KeyState::InDoubt));
        if may_be_hidden && let Some(load) = self.load_record_or_insert(key, rule) {
            load.note_existence_shown(now);
        }
        may_be_hidden
    }

    /// Records a GET of a stale value, if nobody seems to reload it. `can_get_lease` is false in a transaction or script.
    pub fn note_stale_read(&mut self, key: &Key<'_>, can_get_lease: bool) {
        let Some(rule) = self.rule_of(key) else { return };
        let lease_ms = rule.effective_times().lease_ms;
        let now = self.wrapping_now();

        let is_neglected = match self.load_record_mut(key) {
            Some(load) if load.is_leased(lease_ms, now) => load.follows_fruitless_lease(),
            // Other reads only await their turn, as under `LOADS`.
            _ => !can_get_lease,
        };
        let stale_since = self.deadline(key).flatten();
        let is_overdue = stale_since.is_some_and(|since| since + u64::from(lease_ms) <= self.now());

        if is_neglected && is_overdue {
            rule.tally.symptoms.note_unreloaded_read(lease_ms, self.now());
        }
    }

    /// Called when a GET has returned a stale value. Suppose a client sends EXISTS before each GET, and reloads only if
    /// the key is missing. Its GET never gets the nil that would trigger a reload (see `note_existence_shown`), so the
    /// value would stay stale. This expires the key if its existence was just reported, its TTL ended at least one
    /// `LEASE` ago, and no client is reloading it.
    pub fn expire_unless_reloading(&mut self, key: &Key<'_>) {
        let Some(rule) = self.rule_of(key) else { return };
        let now = self.wrapping_now();
        let stale_ms = self.deadline(key).flatten().map_or(0, |deadline| self.now().ms_since(deadline));
        if stale_ms >= u64::from(rule.effective_times().lease_ms)
            && self
                .load_record_mut(key)
                .is_some_and(|load| load.was_existence_just_shown(now) && !load.has_pending_load(LEASE_MS_MAX, now))
        {
            self.expire_if_stale(key);
        }
    }

    /// Expires a key now if it is past its TTL and only kept by its rule's `STALE` period.
    pub fn expire_if_stale(&mut self, key: &Key<'_>) {
        if self.rule_of(key).is_some_and(|rule| rule.options.stale_ms > 0)
            && self.holds(key.shard())
            && self.is_stale(key)
            && self.may_expire(key)
            && let Some(place) = self.locate_for_write(key)
        {
            self.shield.is_invalidating = true;
            self.remove_expired_at(key, place);
        }
    }

    /// Whether a protected key is missing, due or possibly outdated. `None`: its value is fresh or is not a string.
    fn key_state(&self, key: &Key<'_>, rule: &Rule) -> Option<KeyState> {
        self.key_state_at(key, rule, self.now())
    }

    fn key_state_at(&self, key: &Key<'_>, rule: &Rule, time: UnixTime) -> Option<KeyState> {
        let Some(entry) = self.peek(key) else { return Some(KeyState::Nothing) };
        entry.value().as_string()?;
        let marks = entry.marks();
        let deadline = entry.deadline()?;
        if marks.contains(Marks::IN_DOUBT) {
            return Some(KeyState::InDoubt);
        }
        let early_ms = if marks.is_empty() { rule.early_ms(key.hash) } else { 0 };
        (deadline.ms_since(time) <= early_ms).then_some(KeyState::Due)
    }

    /// Decides the reply to a read of a protected key. Returns `None` if the normal reply applies.
    pub fn read_protected(&mut self, key: &Key<'_>, client: ReadingClient) -> Option<ReadVerdict> {
        let rule = self.rule_of(key)?;
        let found = self.key_state(key, rule)?;
        self.read_under_rule(rule, key, found, client, None)
    }

    /// Decides the reply to a FETCH. The key need not have a rule. Returns `None` if the normal reply applies.
    pub fn fetch(&mut self, key: &Key<'_>, client: ReadingClient, fetch: FetchOptions) -> Option<ReadVerdict> {
        self.enable_lease_tokens();
        let rule = self.rule_of_fetched(key)?;
        let found = match self.key_state(key, rule) {
            Some(KeyState::Nothing) => KeyState::Nothing,
            _ if fetch.renews && self.peek(key)?.value().as_string().is_some() => KeyState::Due,
            found => found?,
        };
        self.read_under_rule(rule, key, found, client, Some(fetch))
    }

    /// Turns on the tracking of lease tokens. From now on a change of a key invalidates its tokens, even later in this
    /// batch.
    fn enable_lease_tokens(&mut self) {
        self.store.has_tokens.store(true, Ordering::Relaxed);
        self.shield.due_window_ms = self.shield.due_window_ms.max(1);
    }

    /// Decides the reply to a read under `rule`, and grants a lease or queues the key for one. `fetch` is set if the
    /// command is FETCH. Returns `None`, for the normal reply, if there is no room for the key's load record. It also
    /// does so for a possibly outdated value while loads without a record may be running.
    fn read_under_rule(
        &mut self,
        rule: &Rule,
        key: &Key<'_>,
        found: KeyState,
        client: ReadingClient,
        fetch: Option<FetchOptions>,
    ) -> Option<ReadVerdict> {
        let now = self.wrapping_now();
        let db = self.command_context.db;
        let tally = &rule.tally;
        let share = self.store.local_share_of_limit(rule.options.loads_max);
        let times @ RuleTimes { lease_ms, .. } = rule.effective_times();
        if found == KeyState::InDoubt && self.load_records_mut(key).untracked_load_doubt_ms(times, now) > 0 {
            return None;
        }

        let waiters = self.shard(key.shard()).waiters.as_ref().map_or(0, |waiters| waiters.queue_len(db, key.bytes));
        let limit_ms = fetch.and_then(|fetch| fetch.wait_ms).unwrap_or(rule.options.queue_wait_ms());
        let reader = Reader {
            id: holder_id(client.id),
            wait_ms: match client.patience {
                LoadWaitMode::None => 0,
                _ if waiters >= WAITERS_MAX && client.waited_ms == 0 => 0,
                _ => limit_ms.saturating_sub(client.waited_ms),
            },
            blocks: client.patience == LoadWaitMode::Blocks,
            has_token: fetch.is_some(),
        };

        let times =
            RuleTimes { lease_ms: lease_ms.min(fetch.and_then(|fetch| fetch.lease_ms).unwrap_or(lease_ms)), ..times };
        let ended = &self.store.ended_holders;
        let load = self.load_record_or_insert(key, rule)?;
        if reader.has_token
            && let Some(lease) = load.take_lease_for_fetch(|holder| ended.lock().contains(&holder))
        {
            tally.end_load(lease, LoadEnd::Exchanged, lease_ms, now);
        }

        let verdict = load
            .decide_read(found, reader, times, now, || tally.try_begin_load(share, reader.has_token, lease_ms, now));
        let is_leased = load.is_leased(times.lease_ms, now);

        match verdict {
            ReadVerdict::Value if is_leased || found == KeyState::Due && !load.was_existence_just_shown(now) => {
                tally.count_avoided_load()
            }
            ReadVerdict::Nil if !reader.has_token => {
                tally.count_nil_without_lease();
                if is_leased && client.patience == LoadWaitMode::None {
                    tally.symptoms.note_cut_wait(client.waited_ms);
                }
            }
            ReadVerdict::Wait(wait_ms) if reader.blocks && !is_leased => {
                tally.queue_for_lease(db, key.bytes, now.after_ms(wait_ms), now);
            }
            _ => {}
        }
        Some(verdict)
    }

    /// Subtracts the hits and misses of a read that will be retried, so that they are not counted twice.
    pub fn subtract_hits_and_misses(&self, hits: u64, misses: u64) {
        self.lookups.hits.set(self.lookups.hits.get().saturating_sub(hits));
        self.lookups.misses.set(self.lookups.misses.get().saturating_sub(misses));
    }

    /// Records that a read has not found a field. For the shield that is a miss.
    pub fn note_missing_field(&self) {
        self.lookups.has_missed.set(true);
    }

    /// Whether a read has missed since the last call.
    #[inline]
    pub fn take_miss_flag(&self) -> bool {
        self.lookups.has_missed.take()
    }

    /// Records a miss for which the client got no lease. The client may load and store the value anyway, so the shield
    /// must expect its write. `is_get` means that the read was a GET.
    pub fn note_miss(&mut self, key: &Key<'_>, is_get: bool) {
        let Some(rule) = self.rule_of(key) else { return };
        let now = self.wrapping_now();
        match self.load_record_or_insert(key, rule) {
            Some(load) if is_get => load.note_get_miss(now, now),
            Some(load) => load.note_miss(now, now),
            None => {}
        }
    }

    /// Counts a client as waiting for another client's load of the key, until the returned guard is dropped.
    #[must_use]
    pub fn begin_wait_for_load(&self, key: &Key<'_>, timeout_ms: u32) -> Option<WaitGuard> {
        Some(self.rule_of_fetched(key)?.tally.begin_wait(key.hash, timeout_ms, self.wrapping_now()))
    }

    /// Counts an avoided load in the rule's statistics: a client has waited, and gets the value that another loaded.
    pub fn count_avoided_load(&self, key: &Key<'_>) {
        if let Some(rule) = self.rule_of_fetched(key) {
            rule.tally.count_avoided_load();
        }
    }

    /// Returns the state of the key's value if a client is loading a replacement for it.
    fn state_if_reloading(&mut self, key: &Key<'_>) -> Option<KeyState> {
        let rule = self.rule_of(key)?;
        let now = self.wrapping_now();
        let found = self.key_state(key, rule).filter(|found| *found != KeyState::Nothing)?;
        self.load_record_mut(key)?.is_leased(LEASE_MS_MAX, now).then_some(found)
    }

    /// Whether SET NX may replace the present value: it is due or possibly outdated, and a client is loading the key.
    pub fn is_being_reloaded(&mut self, key: &Key<'_>) -> bool {
        self.state_if_reloading(key).is_some()
    }

    /// Whether a client is reloading the key because its value is due, not because it may be outdated.
    pub fn is_being_reloaded_because_due(&mut self, key: &Key<'_>) -> bool {
        self.state_if_reloading(key) == Some(KeyState::Due)
    }

    /// Whether a client may be loading a protected key. If so, a SET NX stores a loaded value rather than taking a
    /// lock.
    pub fn may_be_loading(&mut self, key: &Key<'_>) -> bool {
        let Some(rule) = self.rule_of(key) else { return false };
        let now = self.wrapping_now();
        self.load_record_mut(key).is_some_and(|load| load.may_be_loading_string(rule.effective_times().lease_ms, now))
    }

    /// Call just before a string is written. Ends the key's lease, and returns the TTL and shield flags to store, or
    /// `None` if no rule protects the key. `value` is compared with the stored string to detect a write that changes
    /// nothing; `value: None` skips that comparison.
    pub fn prepare_protected_write(
        &mut self,
        key: &Key<'_>,
        value: Option<&[u8]>,
        ttl: Ttl,
        writer: WriterKind,
    ) -> Option<ShieldedTtl> {
        let Some(rule) = self.rule_of(key) else {
            self.note_unprotected_change(key);
            return None;
        };

        self.undo_removal(key);
        let times = rule.effective_times();
        let now = self.wrapping_now();
        self.shield.is_invalidating |= self.peek(key).is_some();
        let expects_set = self.load_record_mut(key).is_some_and(|load| load.expects_set(times.lease_ms, now));

        // With `LEASE auto`, some loads take longer than the lease. If the key has changed during such a load, the SET
        // that ends the load may bring the stale value, even after the lease has expired.
        let is_outdated = rule.options.lease_ms.is_none()
            && self.load_record_mut(key).is_some_and(|load| load.expects_outdated_set(now));

        let is_same = !expects_set && value.is_some_and(|value| self.holds_string(key, value));
        let is_lock = writer == WriterKind::Adding && !self.may_be_loading(key) && !self.is_being_reloaded(key);
        let fill =
            self.load_record_or_insert(key, rule).map(|load| load.record_set(is_same, times, now)).unwrap_or_default();
        self.end_successful_load(rule, fill);
        rule.tally.symptoms.note_set(key.hash, self.now());

        if writer == WriterKind::Script || is_lock {
            return Some(ShieldedTtl { ttl, marks: Marks::NEVER_DUE });
        }
        let doubt_ms =
            fill.doubt_ms.max(is_outdated.into()).max(self.load_records_mut(key).untracked_load_doubt_ms(times, now));
        Some(self.shielded_ttl(rule, key, ttl, doubt_ms))
    }

    fn end_successful_load(&mut self, rule: &'s Rule, fill: FillOutcome) {
        if let Some(load_ms) = fill.load_ms {
            rule.tally.record_load_time(load_ms, self.wrapping_now());
        }
        self.end_load(rule, fill.lease, LoadEnd::Loaded);
    }

    fn holds_string(&self, key: &Key<'_>, value: &[u8]) -> bool {
        let old = self.peek(key).and_then(|entry| entry.value().as_string());
        old.is_some_and(|old| old.equals(value))
    }

    /// Returns the TTL and shield flags to store with a value. With `doubt_ms` above 0 the value may be outdated, and
    /// its TTL is shortened. Otherwise the TTL stays. A TTL too short for an early refresh gets
    /// `Marks::TTL_TOO_SHORT_FOR_EARLY`.
    fn shielded_ttl(&self, rule: &Rule, key: &Key<'_>, ttl: Ttl, doubt_ms: u32) -> ShieldedTtl {
        let deadline = if ttl == Ttl::Keep { self.deadline(key).flatten() } else { ttl.deadline() };
        if doubt_ms > 0 {
            rule.tally.count_doubtful_value();
            let end = self.now() + rule.effective_times().doubtful_value_ttl_ms(doubt_ms);
            return ShieldedTtl { ttl: Ttl::At(end.min(deadline.unwrap_or(end))), marks: Marks::IN_DOUBT };
        }
        let is_brief = deadline.is_some_and(|deadline| deadline < self.now() + rule.options.early_refresh_ttl_ms_min());
        ShieldedTtl { ttl, marks: if is_brief { Marks::TTL_TOO_SHORT_FOR_EARLY } else { Marks::empty() } }
    }

    /// Called when a command has written a hash, and its effects are recorded. Shortens the TTL of the whole hash if
    /// the write may come from a load that began before the key was last deleted.
    pub fn finish_protected_hash_write(&mut self, key: &Key<'_>) {
        let Some(rule) = self.rule_of(key) else { return };
        let now = self.wrapping_now();
        self.undo_removal(key);

        let fill = self
            .load_record_mut(key)
            .map(|load| load.record_hash_write(rule.effective_times(), now))
            .unwrap_or_default();
        self.end_successful_load(rule, fill);

        let doubt_ms = fill.doubt_ms.max(self.untracked_change_doubt_ms(rule, key, now));
        if doubt_ms == 0 || self.peek(key).is_none_or(|entry| entry.marks().contains(Marks::IN_DOUBT)) {
            return;
        }

        let ShieldedTtl { ttl, marks } = self.shielded_ttl(rule, key, Ttl::Keep, doubt_ms);
        self.set_deadline(key, ttl.deadline());
        self.set_marks(key, marks);
        let deadline = ttl.deadline().unwrap_or(UnixTime::ZERO).to_string();
        self.append_standalone_effect(key.slot, &[b"PEXPIREAT", key.bytes, deadline.as_bytes()]);
    }

    /// For how many more ms a loaded value counts as possibly outdated. The key may have changed while the shard had no
    /// load record for it, and an origin with `LAG` returns the stale value for a while after a change. The result is
    /// at least 1 if the load `began` in that period of doubt, even if the period is over now.
    fn untracked_change_doubt_ms(&self, rule: &Rule, key: &Key<'_>, began: WrappingTime) -> u32 {
        let Some(loads) = &self.shard(key.shard()).loads else { return 0 };
        let [then_ms, left_ms] =
            [began, self.wrapping_now()].map(|at| loads.untracked_change_doubt_ms(rule.effective_times(), at));
        left_ms.max(then_ms.min(1))
    }

    /// Sets the shield's flags, such as "may be outdated", on a key that was just stored.
    pub fn set_marks(&mut self, key: &Key<'_>, marks: Marks) {
        if let Some(entry) = self.peek(key) {
            entry.set_marks(marks);
        }
    }

    /// Call before EXPIRE gives a key a deadline. If that is its first, and too near for an early refresh, flags the key
    /// as SET would. Otherwise each new value would be due at once.
    pub fn flag_short_first_ttl(&mut self, key: &Key<'_>, deadline: UnixTime) {
        if let Some((rule, entry)) = self.rule_of(key).zip(self.peek(key))
            && entry.deadline().is_none()
        {
            entry.set_marks(entry.marks() | self.shielded_ttl(rule, key, Ttl::At(deadline), 0).marks);
        }
    }

    /// Returns the deadline to set when a client asks for `wanted`. The TTL of a possibly outdated value cannot be
    /// extended.
    pub fn allowed_deadline(&self, key: &Key<'_>, wanted: Option<UnixTime>) -> Option<UnixTime> {
        if !self.is_shielding() {
            return wanted;
        }
        let entry = self.peek(key).filter(|entry| entry.marks().contains(Marks::IN_DOUBT));
        let Some(end) = entry.and_then(EntryRef::deadline) else { return wanted };
        Some(wanted.map_or(end, |wanted| wanted.min(end)))
    }

    /// Records that a client deletes a key, whether it exists or not: another client may be loading it.
    ///
    /// If the same transaction then writes the key, `undo_removal` takes this record back. Many clients store a loaded
    /// value by DEL and a write, and each such value would otherwise count as possibly outdated.
    #[cold]
    pub fn note_removal(&mut self, key: &Key<'_>) {
        let Some(rule) = self.rule_of(key) else {
            return self.note_unprotected_change(key);
        };
        let now = self.wrapping_now();

        self.shield.is_invalidating = true;
        let times = rule.effective_times();
        let Some(load) = self.load_record_or_insert(key, rule) else { return };
        let useless = load.end_lease_if_token_or_overdue(times, now);
        load.invalidate_tokens();
        let before = *load;
        load.note_change(times, now);
        self.end_load(rule, useless, LoadEnd::Fruitless);

        if self.effects.is_transaction && self.shield.replaced.len() < UNDOABLE_REMOVALS_MAX {
            self.shield.replaced.push((record_id(self.command_context.db, key), before));
        }
    }

    /// If the running transaction has deleted the key, restores the shield's load record from before that deletion.
    fn undo_removal(&mut self, key: &Key<'_>) {
        let name = record_id(self.command_context.db, key);
        if let Some(at) = self.shield.replaced.iter().position(|(deleted, _)| *deleted == name) {
            let (_, before) = self.shield.replaced.swap_remove(at);
            self.load_record_mut(key).into_iter().for_each(|load| *load = before);
        }
    }

    #[cold]
    pub(super) fn invalidate_tokens(&mut self, key: &Key<'_>) {
        self.load_record_mut(key).into_iter().for_each(LoadRecord::invalidate_tokens);
    }

    /// Invalidates any lease token that FETCH has issued for a key without a rule.
    fn note_unprotected_change(&mut self, key: &Key<'_>) {
        let now = self.wrapping_now();
        self.load_record_mut(key).into_iter().for_each(|load| load.note_change(RuleTimes::default(), now));
    }

    /// Whether a command has deleted or replaced the value of a protected key since the last call. A replica should
    /// have that write before the client gets its reply, or a failover could revive the stale value.
    #[inline]
    pub fn take_invalidation_flag(&mut self) -> bool {
        std::mem::take(&mut self.shield.is_invalidating)
    }

    /// Ends a lease. If clients wait because of the limit on loads, the first of them is served after the command.
    fn end_load(&mut self, rule: &'s Rule, lease: Option<Lease>, end: LoadEnd) {
        if let Some(lease) = lease {
            rule.tally.end_load(lease, end, rule.effective_times().lease_ms, self.wrapping_now());
            self.offer_leases_of(rule);
        }
    }

    /// If `rule` limits concurrent loads, offers a free lease to the key that has waited longest for one. Call it
    /// regularly, because leases also become free by timing out.
    pub fn offer_leases_of(&mut self, rule: &'s Rule) {
        if rule.options.loads_max > 0 {
            self.shield.offering_rule = Some(rule);
            self.offer_free_lease();
        }
    }

    /// Offers a lease to the key that has waited longest for one, if the `LOADS` limit allows another load. The key's
    /// blocked clients are then served after the command. Call this again after serving them: the lease is still free
    /// if they have all left or got their value.
    pub fn offer_free_lease(&mut self) {
        let Some(rule) = self.shield.offering_rule else { return };
        let share = self.store.local_share_of_limit(rule.options.loads_max);
        self.ready.extend(rule.tally.pop_queued_if_lease_free(
            share,
            rule.effective_times().lease_ms,
            self.wrapping_now(),
        ));
    }

    /// The token of the lease that [`Keyspace::fetch`] has just given.
    pub fn lease_token(&mut self, key: &Key<'_>) -> Option<Token> {
        self.load_record_mut(key).map(|load| load.token())
    }

    /// Returns the TTL and marks for a value that was loaded with a lease token. If the token is no longer valid,
    /// releases its lease and returns `None`.
    pub fn fill_with_token(&mut self, key: &Key<'_>, token: Token, ttl: Ttl) -> Option<ShieldedTtl> {
        let rule = self.rule_of_fetched(key)?;
        let now = self.wrapping_now();
        let Some(fill) = self.load_record_mut(key)?.fill_with_token(token, rule.effective_times(), now) else {
            if self.peek(key).is_none() {
                self.load_record_mut(key)?.note_refusal();
            }
            self.release_lease(key, token, None);
            return None;
        };

        self.end_successful_load(rule, fill);
        Some(self.shielded_ttl(
            rule,
            key,
            ttl,
            fill.doubt_ms.max(self.untracked_change_doubt_ms(rule, key, token.leased_at())),
        ))
    }

    /// Deletes a key and invalidates all of its lease tokens. Even if no rule protects the key, the reply waits until a
    /// replica has the deletion, so that a failover does not bring the stale value back. Returns whether it existed.
    pub fn invalidate_key(&mut self, key: &Key<'_>) -> bool {
        self.enable_lease_tokens();
        let existed = self.remove(key);
        if existed {
            self.notify_change(key, EventClass::GENERIC, "del");
            self.record_effect(key, &[b"DEL", key.bytes]);
        }
        self.shield.is_invalidating = true;
        existed
    }

    /// Records that a load has failed. Until the key is written, each FETCH then gets a token without waiting.
    pub fn note_failed_load(&mut self, key: &Key<'_>, token: Token) {
        let is_missing = self.peek(key).is_none();
        self.load_record_mut(key)
            .into_iter()
            .filter(|load| is_missing || load.accepts(token))
            .for_each(LoadRecord::note_failure);
    }

    /// Ends a load without a value, so that another client can load. With `absent_ms`, deletes any old value and
    /// remembers for that long that the origin has none (negative caching). Returns `false` if the token is no longer
    /// valid or, without `absent_ms`, does not belong to the current lease.
    pub fn release_lease(&mut self, key: &Key<'_>, token: Token, absent_ms: Option<u32>) -> bool {
        let Some(rule) = self.rule_of_fetched(key) else {
            return false;
        };
        let now = self.wrapping_now();
        let db = self.command_context.db;
        let gap_ms = self.untracked_change_doubt_ms(rule, key, token.leased_at());
        let Some(load) = self.load_record_mut(key) else { return false };

        // A lagging origin may not have a new row yet, so cache the absence only briefly.
        let doubt_ms = load.token_doubt_ms(token, rule.effective_times(), now).max(gap_ms);
        let absent_ms = absent_ms.map(|ms| if doubt_ms > 0 { ms.min(doubt_ms) } else { ms });

        let lease = load.release_lease(token);
        let absent_until = absent_ms.filter(|_| load.accepts(token)).map(|ms| now.after_ms(ms));
        absent_until.into_iter().for_each(|until| load.note_absent_at_origin(until));
        self.end_load(rule, lease, if absent_until.is_some() { LoadEnd::Loaded } else { LoadEnd::Fruitless });

        if let Some(place) = absent_until.and_then(|_| self.locate_for_write(key)) {
            let outdated = self.unlink_and_shrink(key, place);
            self.free_entry(outdated);
            self.notify_change(key, EventClass::GENERIC, "del");
            self.record_effect(key, &[b"DEL", key.bytes]);
        }

        if self.shard(key.shard()).waiters.as_ref().is_some_and(|waiters| waiters.has_waiters(db, key.bytes)) {
            self.ready.push((db, key.bytes.into()));
        }

        if absent_ms.is_some() { absent_until.is_some() } else { lease.is_some() }
    }
}

impl Store {
    /// Treats all keys as just changed, because a starting node does not know which ones really were. This matters for
    /// rules with `LAG`, whose origin may still return the stale value after a change.
    pub fn treat_all_keys_as_changed(&self, now: UnixTime) {
        (0..crate::DATABASES).for_each(|db| self.invalidated.add(db, b"", now));
    }
}

/// When an entry is removed: at its deadline, or `STALE` later. `None`: never.
pub(crate) fn removal_time(rules: Option<&Rules>, db: usize, entry: EntryRef<'_>) -> Option<UnixTime> {
    let deadline = entry.deadline()?;
    let may_be_stale =
        !entry.marks().intersects(Marks::NEVER_DUE | Marks::IN_DOUBT) && entry.value().as_string().is_some();
    let rule = rules.filter(|_| may_be_stale).and_then(|rules| rules.protecting_rule(db, entry.key()));
    Some(deadline.saturating_add(rule.map_or(0, |rule| rule.options.stale_ms.into())))
}

/// When an entry becomes due. `None`: not before its deadline. The result lies within the rules'
/// `due_window_ms` of the deadline, although a value in doubt may be due earlier.
pub(crate) fn due_time(rules: &Rules, db: usize, entry: EntryRef<'_>, key_hash: u64) -> Option<UnixTime> {
    entry.value().as_string()?;
    let rule = rules.protecting_rule(db, entry.key())?;

    let early_ms = match entry.marks() {
        marks if marks.contains(Marks::IN_DOUBT) => {
            rule.effective_times().doubtful_value_ttl_ms(0).min(rules.due_window_ms())
        }
        marks if marks.is_empty() => rule.early_ms(key_hash),
        _ => 0,
    };
    entry.deadline().filter(|_| early_ms > 0)?.checked_sub(early_ms)
}
