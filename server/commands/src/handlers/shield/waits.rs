//! What all commands have in common with the shield: how a read waits, and what the shield learns from other commands.
//!
//! Only a single read is blocked. The keys of an MGET or a pipeline may be at several nodes. One node may give the
//! client a lease, and the client must then not wait for its other keys. So such a read is *pending*: it is not
//! executed, and its entry node runs it again after a pause. INVALIDATE uses the same outcome to work in steps, without
//! a task of its own.

use rondache_protocol::{
    bus::forward::Patience,
    command::{Flags, Group, KeyAccess, for_each_key, keys_of},
};
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
    timeout::TimeoutReply,
};
use rondache_store::{key::Key, keyspace::shielded::ReadingClient};

use crate::handlers::ctx::{BlockSpec, Ctx, Waiting};

impl Ctx<'_, '_> {
    /// The longest wait for a load (ms). It is half of the request deadline, at which an entry node gives up.
    fn load_wait_ms_max(&self) -> u64 {
        self.settings.cluster.request_deadline_ms / 2
    }

    /// The client of the running read.
    pub(crate) fn reader(&self) -> ReadingClient {
        let reader = self.ks.circumstances().reader;
        let has_waited_enough =
            self.session.read_wait.is_over || u64::from(reader.waited_ms) >= self.load_wait_ms_max();
        if has_waited_enough { ReadingClient { patience: Patience::None, ..reader } } else { reader }
    }

    /// Whether the read has already waited for a load.
    #[inline]
    pub(crate) fn has_waited(&self) -> bool {
        self.waiting == Waiting::Served || self.ks.circumstances().reader.waited_ms > 0
    }

    /// Lets the client wait for a value that another client is loading. The handler must return the result.
    ///
    /// # Errors
    /// [`CommandError::Pending`], if the read is one of several.
    pub(crate) fn wait_for_load(&mut self, key: &Key<'_>, wait_ms: u32, on_timeout: TimeoutReply) -> CommandResult {
        self.ks.forget_lookups(0, 1);
        if self.ks.circumstances().reader.patience != Patience::Blocks {
            return Err(CommandError::Pending);
        }
        self.blocked = Some(BlockSpec {
            keys: vec![key.bytes.into()],
            timeout_ms: Some(u64::from(wait_ms).min(self.load_wait_ms_max())),
            on_timeout,
            wakes_on_delete: true,
            resolved: None,
            load: self.ks.begin_wait(key),
            until: None,
        });
        Ok(())
    }

    /// Expires a write's stale keys before it runs. Otherwise a counter or a lock would outlive its TTL, and a replica,
    /// where the key has expired, would compute another result. Deletions are exempt so that they count the key, and
    /// FILL and RELEASE so that a failed load keeps it.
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

    /// Reports a finished command to the shield. A client that has found a key missing may load it, and a write of a
    /// hash may be the end of such a load. A client that has found a key may rely on its value.
    #[inline]
    pub(crate) fn report_to_shield(&mut self, args: &Args<'_>, changed: bool) -> CommandResult {
        let has_missed = self.ks.take_missed();
        let is_read = || self.spec.flags & (Flags::READONLY | Flags::SHIELDED) == Flags::READONLY;
        match self.spec.group {
            Group::Hash if changed => self.ks.protect_hash(&self.key(args, 1)),
            Group::Hash if has_missed && is_read() => return self.note_reads(args, true),
            Group::String | Group::Generic if is_read() => return self.note_reads(args, has_missed),
            _ => {}
        }
        Ok(())
    }

    #[cold]
    fn note_reads(&mut self, args: &Args<'_>, has_missed: bool) -> CommandResult {
        for found in keys_of(self.spec, args.len(), |index| args.get(index)).unwrap_or_default() {
            let key = self.key(args, found.index);
            if self.settings.shield.protecting(key.bytes).is_none() {
                continue;
            }
            let is_missed = has_missed && (self.spec.group == Group::Hash || !self.ks.exists(&key));
            if (is_missed || self.ks.note_shown(&key)) && !self.waiting.is_atomic() {
                self.require_owner(&key)?;
            }
            if is_missed {
                self.ks.note_miss(&key, false);
            }
        }
        Ok(())
    }
}
