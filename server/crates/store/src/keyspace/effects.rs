//! The effects of commands: what replicas of the slot apply.
//!
//! Every write to a slot with replicas records a deterministic effect, under the shard's lock. For example, deadlines
//! are absolute and include their jitter, SPOP becomes SREM, and floating-point additions become their results. Tests
//! of the command families apply the effects to a second node, and compare.

use rondache_protocol::time::BootTime;

use super::*;
use crate::replicate::{
    EMPTY_EFFECT,
    append::{RemoteWrite, SendersToWake},
    changes::{ChangeEntry, ChangeTime},
    pending::PendingEffects,
};

/// The effects of a keyspace on their way to the replicas' streams.
#[derive(Default)]
pub(crate) struct Effects {
    /// The effects of the running command, which are not yet in the streams.
    pending: PendingEffects,
    /// Replication senders to wake at the end of the batch.
    pub(crate) wakes: SendersToWake,
    /// Whether a transaction or a script is running. Its effects are held back, and sent together at its end.
    pub(super) is_transaction: bool,
    /// The slots written since this list was last taken, with their replication positions.
    written: Vec<WrittenSlot>,
}

impl<'s> Keyspace<'s> {
    /// Records an effect that is replicated instead of the command itself. Several calls append several effects.
    ///
    /// A handler needs this if the command is not deterministic (relative TTLs, random choices), or if it writes to
    /// keys of several slots. Then it must record one effect per key.
    ///
    /// A handler may record its effects before or after it changes the key. To allow both orders, this function first
    /// removes the key if it has expired. Otherwise the replicas could get the expiry after this effect, and delete the
    /// value that the effect has stored.
    pub fn record_effect(&mut self, key: &Key<'_>, args: &[&[u8]]) {
        if self.records_effects() {
            self.locate_for_write(key);
            self.effects.pending.is_explicit = true;
            self.add_to_change_list(key, ChangeKind::Lapse);
            self.push_effect(key.slot, args.iter().copied());
        }
    }

    /// Adds a change of a key to the slot's change list. If no client made the change (expiry, eviction), `kind` is
    /// replaced by `ChangeKind::Lapse`.
    #[inline]
    pub(crate) fn add_to_change_list(&mut self, key: &Key<'_>, kind: ChangeKind) {
        if !self.store.records_effects() {
            return;
        }

        let kind = if self.command_context.client_id == 0 { ChangeKind::Lapse } else { kind };
        let store = self.store;
        let changed_at = self.change_time();
        let db = self.command_context.db as u8;

        // The entry needs the sequence number of this change. An owner advances the slot's number only after the
        // command, so add 1 there. A replica has already advanced the number.
        let is_uncounted = self.command_context.role == ExpiryRole::Owner;
        let shard = self.shard_mut(key.shard());
        let seq = shard.position(key.slot).seq + u64::from(is_uncounted);
        shard.add_to_change_list(
            ChangeEntry { hash: key.hash, seq, changed_at, slot: key.slot, db, kind },
            store.changes(),
        );
        store.shards[key.shard()].slots_hint.publish_changes_end(shard.change_list_end_address());
    }

    pub(crate) fn change_time(&self) -> ChangeTime {
        match self.options.retention.now {
            BootTime::ZERO => self.store.changes().now(),
            now => ChangeTime::from_boot(now),
        }
    }

    /// Records that a client tried to delete or change a missing key or field. A node on the other side of a partition
    /// may still have it.
    pub fn record_write_to_absent(&mut self, key: &Key<'_>) {
        if self.command_context.role == ExpiryRole::Owner && self.command_context.client_id != 0 {
            self.add_to_change_list(key, ChangeKind::Absent);
        }
    }

    /// Records that a client has shortened the TTL of a key or a field. A node on the other side of a partition would
    /// otherwise keep the value for too long.
    pub fn record_shortened_ttl(&mut self, key: &Key<'_>) {
        self.add_to_change_list(key, ChangeKind::Absent);
    }

    /// Adds `count` to the keyspace's change counter, and the key to the change list. Does not notify watching, blocked
    /// or caching clients, so it suits changes such as those of a stream's consumer groups.
    pub fn record_silent_changes(&mut self, key: &Key<'_>, count: u64) {
        if count > 0 {
            self.counts.changes += count;
            self.add_to_change_list(key, ChangeKind::Touch);
        }
    }

    /// Keeps the command itself from being replicated. Effects that its handler records are still sent.
    pub(crate) fn skip_command_replication(&mut self) {
        self.effects.pending.is_explicit = true;
    }

    /// Whether effects are needed. Handlers check it before they build an expensive effect. A replica that applies
    /// effects records none.
    #[inline]
    pub fn records_effects(&self) -> bool {
        self.store.records_effects() && self.command_context.role == ExpiryRole::Owner
    }

    /// Records an effect that does not result from the running command, such as an expiry.
    pub(crate) fn record_background_effect(&mut self, key: &Key<'_>, args: &[&[u8]]) {
        if self.records_effects() {
            self.push_effect(key.slot, args.iter().copied());
        }
    }

    fn push_effect<'a>(&mut self, slot: u16, words: impl ExactSizeIterator<Item = &'a [u8]>) {
        self.effects.pending.push((slot, self.command_context.db, self.command_context.now), words);
    }

    /// Called after a command: appends its effects to the replicas' streams. If the command changed something but its
    /// handler recorded no effect, the command itself (`verbatim`) is replicated. `reply` is stored under the write id,
    /// for retries. A blocked command passes `None`, so that a retry runs it again.
    pub fn commit_effects<'a, W>(
        &mut self,
        changed: bool,
        verbatim: impl FnOnce() -> Option<(u16, W)>,
        reply: Option<&[u8]>,
    ) where
        W: ExactSizeIterator<Item = &'a [u8]>,
    {
        if changed
            && !self.effects.pending.is_explicit
            && self.records_effects()
            && let Some((slot, words)) = verbatim()
        {
            self.push_effect(slot, words);
        }
        self.effects.pending.is_explicit = false;
        if !self.effects.is_transaction {
            self.flush_effects(reply);
        }
    }

    /// Starts a transaction. Its effects stay together, so that replicas apply either all of them or none. All of its
    /// shards must stay locked until [`Keyspace::end_transaction`].
    pub fn begin_transaction(&mut self) {
        self.effects.is_transaction = true;
    }

    /// Ends a transaction, and appends its effects. `reply` is stored for retries.
    pub fn end_transaction(&mut self, reply: &[u8]) {
        self.effects.is_transaction = false;
        self.shield.replaced.clear();
        self.flush_effects(Some(reply));
    }

    /// Starts to group the effects of nested commands, such as a script's, into one unit. Returns whether a transaction
    /// is already grouping them.
    pub fn begin_effect_group(&mut self) -> bool {
        std::mem::replace(&mut self.effects.is_transaction, true)
    }

    /// Ends the grouping. `was_transaction` is the result of [`Keyspace::begin_effect_group`]. The effects are sent
    /// when the outer command ends. That command itself is not replicated.
    pub fn end_effect_group(&mut self, was_transaction: bool) {
        self.effects.is_transaction = was_transaction;
        if !was_transaction {
            self.shield.replaced.clear();
        }
        self.effects.pending.is_explicit = true;
    }

    /// The memory of the effects that wait for the end of the running transaction or script, in bytes.
    pub fn pending_effect_bytes(&self) -> usize {
        self.effects.pending.memory_usage()
    }

    /// Appends the pending effects to the streams of the slots' replicas. The shards must be locked. If `reply` is
    /// given, the effects belong to the running command and carry its write id.
    #[inline]
    pub(crate) fn flush_effects(&mut self, reply: Option<&[u8]>) {
        if !self.effects.pending.is_empty() {
            self.flush_pending(reply);
        }
    }

    #[cold]
    #[inline(never)]
    fn flush_pending(&mut self, reply: Option<&[u8]>) {
        let mut pending = std::mem::take(&mut self.effects.pending);
        let mut wakes = std::mem::take(&mut self.effects.wakes);
        let retention = self.options.retention;
        let forwarded =
            self.command_context.write_id.zip(reply).map(|(id, reply)| RemoteWrite { id, reply, retention });

        for &(_, slot) in &pending.sort_by_slot() {
            if !self.holds(usize::from(slot) % SHARDS) {
                continue;
            }
            let shard = self.shard_mut(usize::from(slot) % SHARDS);
            if let Some(at) = shard.append_effects(slot, &pending, forwarded, &mut wakes) {
                self.note_written_slot(WrittenSlot { slot, at });
            }
        }

        pending.clear();
        self.effects.pending = pending;
        self.effects.wakes = wakes;
    }

    /// Stores the reply of a remote write that has changed nothing, so that a retry does not run it again. Suppose
    /// `DEL k` finds no key, and the next command of the pipeline sets `k`. Running the DEL again would delete the new
    /// value.
    pub fn remember_noop_write_reply(&mut self, slot: u16, reply: &[u8]) {
        let shard = usize::from(slot) % SHARDS;
        let Some(id) = self.command_context.write_id.filter(|_| self.holds(shard)) else { return };
        let forwarded = RemoteWrite { id, reply, retention: self.options.retention };
        let now = self.now();
        let mut wakes = std::mem::take(&mut self.effects.wakes);
        self.shard_mut(shard).append_noop_write(slot, forwarded, now, &mut wakes);
        self.effects.wakes = wakes;
    }

    /// Appends an effect that changes nothing, if the slot's shard is locked. A replica that acknowledges it has all
    /// earlier effects, and still follows this node.
    pub fn append_empty_effect(&mut self, slot: u16) {
        self.push_effect(slot, std::iter::once(EMPTY_EFFECT));
        self.flush_effects(None);
    }

    /// Appends an extra effect after those of the running command. It carries no write id, so a retry of the command
    /// cannot match it.
    pub(super) fn append_standalone_effect(&mut self, slot: u16, words: &[&[u8]]) {
        if !self.records_effects() {
            return;
        }
        self.push_effect(slot, words.iter().copied());
        if !self.effects.is_transaction {
            self.flush_effects(None);
        }
    }

    fn note_written_slot(&mut self, written: WrittenSlot) {
        match self.effects.written.last_mut() {
            Some(last) if last.slot == written.slot => *last = written,
            _ => self.effects.written.push(written),
        }
    }

    /// The slots written since this list was last taken or cleared, with their replication positions.
    #[inline]
    pub fn written_slots(&self) -> &[WrittenSlot] {
        &self.effects.written
    }

    /// Clears the list of written slots.
    #[inline]
    pub fn clear_written_slots(&mut self) {
        self.effects.written.clear();
    }

    /// Empties the list of written slots. `visit` gets each slot whose shard is locked, with that shard.
    pub fn drain_written_slots(&mut self, mut visit: impl FnMut(&Shard, WrittenSlot)) {
        for written in std::mem::take(&mut self.effects.written) {
            let shard = usize::from(written.slot) % SHARDS;
            if self.holds(shard) {
                visit(self.shard(shard), written);
            }
        }
    }

    /// Lists the slot as written, for the retry of a write that has already run. The retry's reply then waits for the
    /// replicas' acknowledgements, like the original one.
    pub fn note_retried_write(&mut self, slot: u16) {
        let at = self.shard(usize::from(slot) % SHARDS).position(slot);
        self.note_written_slot(WrittenSlot { slot, at });
    }

    /// The number of replicas that could take the slot over. The slot's shard must be locked.
    pub fn listed_replica_count(&self, slot: u16) -> usize {
        self.shard(usize::from(slot) % SHARDS).listed_replica_count(slot)
    }

    /// Whether the slot's shard is locked, and one of its replicas has no memory for further writes.
    pub fn has_replica_out_of_memory(&self, slot: u16) -> bool {
        let shard = usize::from(slot) % SHARDS;
        self.holds(shard) && self.shard(shard).has_replica_out_of_memory(slot)
    }

    /// Looks up whether a retried remote write, first sent `age_ms` ago, has already run. The slot's shard must be
    /// locked.
    pub fn retry_status(&self, slot: u16, id: WriteId, age_ms: u32) -> RetryStatus {
        let tried_at = self.options.retention.now.saturating_sub(u64::from(age_ms));
        let slots = self.shard(usize::from(slot) % SHARDS).slots.as_ref();
        slots.map_or(RetryStatus::NotExecuted, |slots| slots.recent.find(slot, id, tried_at))
    }

    /// Whether this node may expire the key, which only the slot's owner does. The key's shard must be locked.
    #[inline]
    pub(crate) fn may_expire(&self, key: &Key<'_>) -> bool {
        self.command_context.role == ExpiryRole::Owner && self.shard(key.shard()).owned_slots().has(key.slot)
    }
}
