//! The shield's hooks for all commands: how a read waits for a load, and how commands report their reads and writes to
//! the shield.
//!
//! Only a single-key read outside a pipeline blocks. An MGET or a pipeline may get a lease for one key at one node, and
//! must then stop waiting for its other keys, because other clients wait for its load. So such a read returns `Pending`
//! instead, and its entry node retries it after a pause. INVALIDATE also returns `Pending`, to work in steps without a
//! task of its own.

use rondache_acl::call::Call;
use rondache_protocol::{
    bus::forward::LoadWaitMode,
    command::{Flags, Group, KeyAccess, for_each_key, keys_of, lookup},
};
use rondache_request::{
    args::{Args, OwnedArgs},
    error::{CommandError, CommandResult},
    timeout::TimeoutReply,
};
use rondache_store::{key::Key, keyspace::shielded::ReadingClient};

use crate::handlers::ctx::{BlockSpec, BlockingContext, Ctx};

impl Ctx<'_, '_> {
    /// How long a read may wait for another client's load (ms): half of the time after which an entry node gives up.
    fn load_wait_ms_max(&self) -> u64 {
        self.settings.cluster.request_deadline_ms / 2
    }

    /// Describes the reading client to the shield, including whether it may still wait for a load.
    pub(crate) fn reading_client(&self) -> ReadingClient {
        let reader = self.ks.command_context().reader;
        let has_waited_enough =
            self.session.read_wait.is_over || u64::from(reader.waited_ms) >= self.load_wait_ms_max();
        if has_waited_enough { ReadingClient { patience: LoadWaitMode::None, ..reader } } else { reader }
    }

    /// Whether the user may store the key with one of these commands. Otherwise its lease would only hold up the clients
    /// that can load the key.
    pub(crate) fn may_store_with(&self, commands: &[&str], key: &Key<'_>) -> bool {
        let Some(user) = self.session.login.user.as_ref().filter(|user| !user.is_unrestricted()) else { return true };

        commands.iter().any(|name| {
            let args = OwnedArgs::from_parts([name.as_bytes(), key.bytes, b"value"]);
            lookup(name.as_bytes())
                .is_some_and(|index| user.check(&Call::new(index, &args.as_args(), self.session.db)).is_ok())
        })
    }

    /// Whether the key is missing, or only kept by its rule's `STALE` period.
    pub(crate) fn is_missing_or_stale(&self, key: &Key<'_>) -> bool {
        let Some(entry) = self.ks.peek(key) else { return true };
        entry.deadline().is_some_and(|deadline| deadline <= self.now())
    }

    /// Whether the read has already waited for a load.
    #[inline]
    pub(crate) fn has_waited_for_load(&self) -> bool {
        self.waiting == BlockingContext::Served || self.ks.command_context().reader.waited_ms > 0
    }

    /// Lets the client wait for a value that another client is loading. The calling handler must return this function's
    /// result as its own.
    ///
    /// # Errors
    /// [`CommandError::Pending`] if the read cannot block, as in an MGET or a pipeline. It is then retried.
    pub(crate) fn wait_for_load(&mut self, key: &Key<'_>, wait_ms: u32, on_timeout: TimeoutReply) -> CommandResult {
        if self.ks.command_context().reader.patience != LoadWaitMode::Blocks {
            return Err(CommandError::Pending);
        }

        let timeout_ms = wait_ms.min(u32::try_from(self.load_wait_ms_max()).unwrap_or(u32::MAX));
        self.blocked = Some(BlockSpec {
            keys: vec![key.bytes.into()],
            timeout_ms: Some(timeout_ms.into()),
            on_timeout,
            wakes_on_delete: true,
            resolved: None,
            load: self.ks.begin_wait_for_load(key, timeout_ms),
            until: None,
        });
        Ok(())
    }

    /// Before a write, deletes those of its keys that the shield still serves past their TTL. Otherwise a counter or
    /// lock would outlive its TTL, and a replica, on which the key has expired, would compute another result. Commands
    /// such as DEL are exempt, so that their replies still count the key. FILL and RELEASE are exempt, so that a failed
    /// load keeps the stale value.
    #[inline(never)]
    pub(crate) fn expire_stale_keys(&mut self, args: &Args<'_>) {
        if self.spec.flags.contains(Flags::RUNS_COMMANDS) || matches!(self.spec.name, "fill" | "release" | "getdel") {
            return;
        }
        // Ignore errors: the handler reports malformed key arguments itself.
        let _ = for_each_key(
            self.spec,
            args.len(),
            |index| args.get(index),
            |found| {
                if !found.access.contains(KeyAccess::RM) {
                    self.ks.expire_if_stale(&self.key(args, found.index));
                }
            },
        );
    }

    /// Reports to the shield what a command has done, in three cases. If a read has missed a key, its client may now
    /// load the key from the origin. If a command has written a hash, that may end such a load. If a read such as
    /// EXISTS has found a key, the shield must not reply nil to the next GET to trigger a reload.
    #[inline]
    pub(crate) fn report_to_shield(&mut self, args: &Args<'_>, changed: bool) -> CommandResult {
        let has_missed = self.ks.take_miss_flag();
        let is_read = || self.spec.flags & (Flags::READONLY | Flags::SHIELDED) == Flags::READONLY;
        match self.spec.group {
            Group::Hash if changed => self.ks.finish_protected_hash_write(&self.key(args, 1)),
            Group::Hash if has_missed && is_read() => return self.note_protected_reads(args, true),
            Group::String | Group::Generic if is_read() => return self.note_protected_reads(args, has_missed),
            _ => {}
        }
        Ok(())
    }

    #[cold]
    fn note_protected_reads(&mut self, args: &Args<'_>, has_missed: bool) -> CommandResult {
        for found in keys_of(self.spec, args.len(), |index| args.get(index)).unwrap_or_default() {
            let key = self.key(args, found.index);
            if self.settings.shield.protecting_rule(self.session.db, key.bytes).is_none() {
                continue;
            }

            let is_missed = has_missed && (self.spec.group == Group::Hash || !self.ks.exists(&key));
            if (is_missed || self.ks.note_existence_shown(&key)) && !self.waiting.is_in_transaction_or_script() {
                self.require_owner(&key)?;
            }
            if is_missed {
                self.ks.note_miss(&key, false);
            }
        }
        Ok(())
    }
}
