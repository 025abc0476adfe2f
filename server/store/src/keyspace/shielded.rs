//! Reads and writes of keys that the [shield](crate::shield) protects.
//!
//! Without rules, a command pays for one comparison with [`Keyspace::is_shielding`]. With rules, a read looks further
//! only if the key is missing, or so near its end that it may be due.
//!
//! FETCH also works for keys without a rule. So once a client has used it, changes of such keys make their tokens void.

use std::sync::atomic::Ordering;

use super::*;
use crate::shield::{
    load::{Found, Load, Moment, Reader, Verdict},
    loads::{Loads, token_of},
    rules::{Options, Rule, Rules},
    tally::{HITS_SAMPLED, LoadEnd, Wait},
};

/// The client that stores a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writer {
    /// A client that has loaded it, or has changed the origin.
    Client,
    /// A client that stores only what is missing. Unless the key is being loaded, this is a lock.
    Adding,
    /// A script. Nothing is known of its purpose, so it gets exactly what it asks for.
    Script,
}

/// The client that runs a command, for the shield.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReadingClient {
    /// Names its connection. 0: unknown.
    pub id: u64,
    /// Whether it can wait: it has sent nothing more, so that a wait holds up no other request.
    pub may_wait: bool,
}

/// How to store a value of a protected key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Protected {
    /// The TTL, which is shorter than wanted if the value may be outdated.
    pub ttl: Ttl,
    /// The marks of the entry.
    pub marks: Marks,
}

/// The request of a client that uses tokens.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fetch {
    /// How long to wait for another client's load (ms). `None`: as long as the key's rule says.
    pub wait_ms: Option<u32>,
    /// Whether it wants a new value although the present one is not due.
    pub renews: bool,
    /// If another client got its lease longer ago than this (ms), it is over.
    pub lease_ms: Option<u32>,
}

impl<'s> Keyspace<'s> {
    /// Protects keys by these rules from now on.
    #[inline]
    pub fn set_rules(&mut self, rules: &'s Rules) {
        self.rules = Some(rules);
        self.near_end_ms = rules.near_end_ms().max(self.store.has_tokens.load(Ordering::Relaxed).into());
    }

    /// Whether any keys are protected.
    #[inline]
    #[must_use]
    pub fn is_shielding(&self) -> bool {
        self.near_end_ms != 0
    }

    /// Whether the shield may have another reply to a read than what was found.
    #[inline]
    #[must_use]
    pub fn is_shield_concerned(&self, key: &Key<'_>, found: Option<EntryRef<'_>>) -> bool {
        if !self.is_shielding() {
            return false;
        }
        let Some(entry) = found else { return true };
        // The count begins anew with each batch, which may have only one read.
        if self.hits.get().wrapping_add(self.random.get()).is_multiple_of(HITS_SAMPLED) {
            self.count_sampled_hit(key);
        }
        entry.deadline_ms().is_some_and(|deadline_ms| deadline_ms <= self.circumstances.now_ms + self.near_end_ms)
    }

    #[cold]
    fn count_sampled_hit(&self, key: &Key<'_>) {
        if let Some(rule) = self.rule_of(key) {
            rule.tally.count_sampled_hit();
        }
    }

    fn rule_of(&self, key: &Key<'_>) -> Option<&'s Rule> {
        self.rules?.protecting(key.bytes)
    }

    /// The rule for a client with a token.
    fn rule_of_fetched(&self, key: &Key<'_>) -> Option<&'s Rule> {
        Some(self.rules?.of_fetched(key.bytes))
    }

    fn moment(&self) -> Moment {
        Moment::at(self.circumstances.now_ms)
    }

    fn loads_mut(&mut self, key: &Key<'_>) -> &mut Loads {
        let store = self.store;
        let loads = self.shard_mut(key.shard()).loads.get_or_insert_default();
        loads.widen_if_full(&store.wide_shards);
        loads
    }

    /// Whether a key is near its end, so that one client should load it again.
    fn is_key_due(&self, entry: EntryRef<'_>, options: &Options) -> bool {
        let (marks, Some(deadline_ms)) = (entry.marks(), entry.deadline_ms()) else { return false };
        let due_ms = options.due_ms(marks.contains(Marks::IN_DOUBT));
        !marks.contains(Marks::NEVER_DUE) && deadline_ms <= self.circumstances.now_ms + due_ms
    }

    /// Decides what a client gets that reads a protected key. `None`: what was found. `may_wait`: the client waits as long
    /// as the rule says, if its connection allows it.
    pub fn read_protected(&mut self, key: &Key<'_>, may_wait: bool) -> Option<Verdict> {
        let rule = self.rule_of(key)?;
        let wait_ms = if may_wait && self.reader.may_wait { rule.options.wait_ms } else { 0 };
        self.read_under(rule, &rule.options, key, wait_ms, None)
    }

    /// As [`Keyspace::read_protected`], for a client that uses tokens. The key need not have a rule.
    pub fn fetch(&mut self, key: &Key<'_>, fetch: Fetch) -> Option<Verdict> {
        self.store.has_tokens.store(true, Ordering::Relaxed);
        let rule = self.rule_of_fetched(key)?;
        let lease_ms = fetch.lease_ms.map_or(rule.options.lease_ms, |lease_ms| lease_ms.min(rule.options.lease_ms));
        let options = Options { lease_ms, ..rule.options };
        let wait_ms = if self.reader.may_wait { fetch.wait_ms.unwrap_or(options.wait_ms) } else { 0 };
        self.read_under(rule, &options, key, wait_ms, Some(fetch))
    }

    /// `fetch`: set if the client uses tokens.
    fn read_under(
        &mut self,
        rule: &Rule,
        options: &Options,
        key: &Key<'_>,
        wait_ms: u32,
        fetch: Option<Fetch>,
    ) -> Option<Verdict> {
        let (now, db) = (self.moment(), self.circumstances.db);
        let found = match self.peek(key) {
            None => Found::Nothing,
            Some(entry) if entry.value().as_string().is_none() => return None,
            Some(entry) if fetch.is_some_and(|fetch| fetch.renews) || self.is_key_due(entry, options) => Found::Due,
            Some(_) => return None,
        };
        let share = self.store.share_of(options.loads_max);
        let reader = Reader {
            // 32 bits are enough to tell the clients of one key apart.
            id: (self.reader.id.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as u32,
            wait_ms,
            has_token: fetch.is_some(),
        };
        // Leases are always counted with the rule's own length.
        let lease_ms = rule.options.lease_ms;
        let load = self.loads_mut(key).get_or_add(db, key, &rule.options, now)?;
        if reader.has_token
            && let Some(leased) = load.take_plain_lease()
        {
            rule.tally.end_load(leased, LoadEnd::Exchanged, lease_ms, now);
        }
        let verdict = load.read(found, reader, options, now, || rule.tally.begin_load(share, lease_ms, now));
        match verdict {
            Verdict::Value => rule.tally.count_saved(),
            Verdict::Wait(wait_ms) if !load.is_leased(options.lease_ms, now) => {
                rule.tally.queue(db, key.bytes, now.after_ms(wait_ms), now);
            }
            _ => {}
        }
        Some(verdict)
    }

    /// Records that a client read a missing key without the shield, in a transaction or a script. It may load the value
    /// and SET it all the same.
    pub fn note_plain_nil(&mut self, key: &Key<'_>) {
        let (Some(rule), now, db) = (self.rule_of(key), self.moment(), self.circumstances.db) else { return };
        if let Some(load) = self.loads_mut(key).get_or_add(db, key, &rule.options, now) {
            load.note_nil(now, now);
        }
    }

    /// Counts a client that waits for another one's load, until the result is dropped.
    #[must_use]
    pub fn begin_wait(&self, key: &Key<'_>) -> Option<Wait> {
        Some(self.rule_of_fetched(key)?.tally.wait())
    }

    /// Counts a client that has waited for another one's load, and gets the value.
    pub fn count_saved(&self, key: &Key<'_>) {
        if let Some(rule) = self.rule_of_fetched(key) {
            rule.tally.count_saved();
        }
    }

    /// Whether SET NX may replace the present value: the key is due, and a client is loading it.
    #[must_use]
    pub fn is_being_replaced(&mut self, key: &Key<'_>) -> bool {
        let (Some(rule), now, db) = (self.rule_of(key), self.moment(), self.circumstances.db) else { return false };
        self.peek(key).is_some_and(|entry| self.is_key_due(entry, &rule.options))
            && self.loads_mut(key).get(db, key).is_some_and(|load| load.is_leased(rule.options.lease_ms, now))
    }

    /// As [`Keyspace::is_being_replaced`], if the present value has lived for its whole TTL.
    #[must_use]
    pub fn is_being_renewed(&mut self, key: &Key<'_>) -> bool {
        self.is_being_replaced(key) && self.peek(key).is_some_and(|entry| !entry.marks().contains(Marks::IN_DOUBT))
    }

    /// Whether a client may be loading a protected key. Then SET NX stores its value, and is no lock.
    #[must_use]
    pub fn may_be_loading(&mut self, key: &Key<'_>) -> bool {
        let (Some(rule), now, db) = (self.rule_of(key), self.moment(), self.circumstances.db) else { return false };
        self.loads_mut(key).get(db, key).is_some_and(|load| load.may_be_loading(rule.options.lease_ms, now))
    }

    /// Decides how to store a value of a protected key, just before that happens. `None`: the key has no rule.
    /// `value` is compared with the present one; `None` counts as another.
    pub fn fill_protected(
        &mut self,
        key: &Key<'_>,
        value: Option<&[u8]>,
        ttl: Ttl,
        writer: Writer,
    ) -> Option<Protected> {
        let Some(rule) = self.rule_of(key) else {
            self.void_token(key);
            return None;
        };
        let (options, now, db) = (&rule.options, self.moment(), self.circumstances.db);
        let old_deadline_ms = self.deadline_ms(key);
        self.is_invalidating |= old_deadline_ms.is_some();
        let is_expected = self.loads_mut(key).get(db, key).is_some_and(|load| load.is_expected(options.lease_ms, now));
        let is_same = !is_expected && value.is_some_and(|value| self.holds_string(key, value));
        let is_lock = writer == Writer::Adding && !self.may_be_loading(key);
        let loads = self.loads_mut(key);
        let gap_ms = loads.gap_ms(options, now);
        let fill = loads.get_or_add(db, key, options, now).map(|load| load.fill(is_same, options, now));
        if let Some(leased) = fill.and_then(|fill| fill.lease) {
            self.end_load(rule, leased, LoadEnd::Loaded);
        }
        if writer == Writer::Script || is_lock {
            return Some(Protected { ttl, marks: Marks::NEVER_DUE });
        }
        let deadline_ms = if ttl == Ttl::Keep { old_deadline_ms.flatten() } else { ttl.deadline_ms() };
        let doubt_ms = fill.map_or(options.lease_ms, |fill| fill.doubt_ms.max(gap_ms));
        Some(self.protect(rule, ttl, deadline_ms, doubt_ms))
    }

    fn holds_string(&self, key: &Key<'_>, value: &[u8]) -> bool {
        let old = self.peek(key).and_then(|entry| entry.value().as_string());
        old.is_some_and(|old| old.len() == value.len() && *old.joined() == *value)
    }

    /// Shortens the life of a value that may be outdated. `doubt_ms`: see [`Fill`](crate::shield::load::Fill).
    fn protect(&self, rule: &Rule, ttl: Ttl, deadline_ms: Option<u64>, doubt_ms: u32) -> Protected {
        let (options, now_ms) = (&rule.options, self.circumstances.now_ms);
        let doubt_ends_ms = now_ms + options.life_in_doubt_ms(doubt_ms);
        if doubt_ms > 0 && options.doubt_ms > 0 && deadline_ms.is_none_or(|deadline_ms| deadline_ms > doubt_ends_ms) {
            rule.tally.count_in_doubt();
            return Protected { ttl: Ttl::At(doubt_ends_ms), marks: Marks::IN_DOUBT };
        }
        let is_short = deadline_ms.is_some_and(|deadline_ms| deadline_ms < now_ms + options.ttl_ms_min());
        Protected { ttl, marks: if is_short { Marks::NEVER_DUE } else { Marks::empty() } }
    }

    /// Sets the marks of a key that was just stored.
    pub fn mark(&mut self, key: &Key<'_>, marks: Marks) {
        if let Some(entry) = self.peek(key) {
            entry.set_marks(marks);
        }
    }

    /// The deadline that a key gets if a client wants this one. The life of a value in doubt cannot be lengthened.
    #[must_use]
    pub fn admitted_deadline_ms(&self, key: &Key<'_>, wanted_ms: Option<u64>) -> Option<u64> {
        if !self.is_shielding() {
            return wanted_ms;
        }
        let entry = self.peek(key).filter(|entry| entry.marks().contains(Marks::IN_DOUBT));
        let Some(end_ms) = entry.and_then(EntryRef::deadline_ms) else { return wanted_ms };
        Some(wanted_ms.map_or(end_ms, |wanted_ms| wanted_ms.min(end_ms)))
    }

    /// Records that a client deletes a key, whether it exists or not: another client may be loading it.
    #[cold]
    pub(super) fn note_removal(&mut self, key: &Key<'_>) {
        let (Some(rule), now, db) = (self.rule_of(key), self.moment(), self.circumstances.db) else {
            return self.void_token(key);
        };
        self.is_invalidating = true;
        if let Some(load) = self.loads_mut(key).get_or_add(db, key, &rule.options, now) {
            load.note_change(now);
        }
    }

    /// Makes the token void that a client may have for a key without a rule.
    fn void_token(&mut self, key: &Key<'_>) {
        let (now, db) = (self.moment(), self.circumstances.db);
        if let Some(loads) = &mut self.shard_mut(key.shard()).loads
            && let Some(load) = loads.get(db, key)
        {
            load.note_change(now);
        }
    }

    /// Whether a command has deleted or replaced the value of a protected key since the last call. A replica should have
    /// that before the client gets its reply, or a failover could revive the old value.
    #[inline]
    pub fn take_invalidating(&mut self) -> bool {
        std::mem::take(&mut self.is_invalidating)
    }

    /// Ends a lease. If clients wait because of the limit on loads, the first of them is served after the command.
    fn end_load(&mut self, rule: &'s Rule, leased: Moment, end: LoadEnd) {
        let (options, now) = (&rule.options, self.moment());
        rule.tally.end_load(leased, end, options.lease_ms, now);
        if options.loads_max > 0 {
            self.offering = Some(rule);
            self.offer_free_lease();
        }
    }

    /// Makes the key ready that has waited longest for a lease, if one has become free. Call it again after serving that
    /// key: its clients may be gone or may have their value, and then the lease is still free.
    pub fn offer_free_lease(&mut self) {
        let Some(Rule { options, tally, .. }) = self.offering else { return };
        let next = tally.next_queued(self.store.share_of(options.loads_max), options.lease_ms, self.moment());
        self.ready.extend(next);
    }

    /// The token of the lease that [`Keyspace::fetch`] has just given.
    #[must_use]
    pub fn token(&mut self, key: &Key<'_>) -> Option<u64> {
        let (db, secret) = (self.circumstances.db, self.store.seed());
        token_of(self.loads_mut(key).get(db, key)?, db, key, secret)
    }

    /// Whether a client may store what it has loaded with a token. If not, its lease ends.
    fn accepts_token(&mut self, key: &Key<'_>, token: u64) -> bool {
        let db = self.circumstances.db;
        let is_valid =
            self.token(key) == Some(token) && self.loads_mut(key).get(db, key).is_some_and(|load| !load.is_void());
        if !is_valid {
            self.release_lease(key, token);
        }
        is_valid
    }

    /// Decides how to store a value that was loaded with a token. `None`: the token is void.
    pub fn fill_with_token(&mut self, key: &Key<'_>, token: u64, ttl: Ttl) -> Option<Protected> {
        if !self.accepts_token(key, token) {
            return None;
        }
        let (rule, now, db) = (self.rule_of_fetched(key)?, self.moment(), self.circumstances.db);
        let fill = self.loads_mut(key).get(db, key)?.fill_with_token(&rule.options, now);
        if let Some(leased) = fill.lease {
            self.end_load(rule, leased, LoadEnd::Loaded);
        }
        Some(self.protect(rule, ttl, ttl.deadline_ms(), fill.doubt_ms))
    }

    /// Remembers for `absent_ms` that the origin has no value for the key. Returns `false` if the token is void.
    pub fn fill_absent(&mut self, key: &Key<'_>, token: u64, absent_ms: u32) -> bool {
        if !self.accepts_token(key, token) {
            return false;
        }
        let (Some(rule), now, db) = (self.rule_of_fetched(key), self.moment(), self.circumstances.db) else {
            return false;
        };
        let lease = self.loads_mut(key).get(db, key).and_then(|load| load.note_absent(now.after_ms(absent_ms)));
        if let Some(leased) = lease {
            self.end_load(rule, leased, LoadEnd::Loaded);
        }
        self.mark_ready_if_awaited(key);
        true
    }

    /// Ends a lease without a value, so that another client can load. Returns `false` if the token is not that of the
    /// present lease.
    pub fn release_lease(&mut self, key: &Key<'_>, token: u64) -> bool {
        let db = self.circumstances.db;
        if self.token(key) != Some(token) {
            return false;
        }
        let lease = self.loads_mut(key).get(db, key).and_then(Load::end_lease);
        if let (Some(leased), Some(rule)) = (lease, self.rule_of_fetched(key)) {
            self.end_load(rule, leased, LoadEnd::Fruitless);
        }
        self.mark_ready_if_awaited(key);
        true
    }
}
