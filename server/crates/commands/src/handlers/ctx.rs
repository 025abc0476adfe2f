//! The context of a command handler.

use rondache_config::settings::Settings;
use rondache_memory::budget::SMALL_BUFFER_BYTES_MAX;
use rondache_node::{
    Node,
    report::stats::WorkerStats,
    session::{Session, caller::Caller},
};
use rondache_protocol::{
    command::{CommandSpec, Flags, keys_of},
    resp::writer::ReplyWriter,
    time::UnixTime,
};
use rondache_request::{
    args::{Args, OwnedArgs},
    error::{CommandError, CommandResult},
    keys::{HashedKeys, first_slot_of, subcommand_or_own_spec},
    table,
    timeout::TimeoutReply,
};
use rondache_store::{key::Key, keyspace::Keyspace, observer::EventClass, shield::tally::WaitGuard, string::StringRef};
use tokio_util::sync::CancellationToken;

use super::{long_replies::StringReplyWriter, timing};

/// Everything that a handler needs: the keyspace, the client, the reply.
pub struct Ctx<'c, 's> {
    /// The keyspace. The shards of the command's keys are locked.
    pub(crate) ks: &'c mut Keyspace<'s>,
    /// The reply. If the handler fails, what it has written is discarded, and the error becomes the reply.
    pub reply: ReplyWriter<'c>,
    /// Writes strings of the store into the reply.
    pub strings: StringReplyWriter<'c>,
    /// The client's connection state.
    pub session: &'c mut Session,
    /// The node.
    pub node: &'s Node,
    /// The settings, as of the start of this batch.
    pub settings: &'c Settings,
    /// Random numbers for SPOP, RANDOMKEY, TTL jitter …
    pub(crate) rng: &'c mut fastrand::Rng,
    /// The worker's counters.
    pub(crate) stats: &'c WorkerStats,
    /// The command's entry in the command table.
    pub(crate) spec: &'static CommandSpec,
    /// The keys that were hashed before the batch started.
    pub(crate) hashed: HashedKeys<'c>,
    /// Set by [`Ctx::block`].
    pub(crate) blocked: Option<BlockSpec>,
    /// Whether the command may block, and whether it is a first or a repeated attempt.
    pub(crate) waiting: BlockingContext,
}

/// The situation in which a blocking command runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BlockingContext {
    /// The command's first attempt. It must let clients that already wait for the key go first.
    Arriving,
    /// A repeated attempt: one of its keys has changed, and it is this client's turn.
    Served,
    /// Inside a transaction: it never blocks.
    Never,
    /// Called by a script: it never blocks.
    Scripted,
}

impl BlockingContext {
    /// Whether the command runs inside a transaction or a script, where it must not block.
    pub(crate) const fn is_in_transaction_or_script(self) -> bool {
        matches!(self, Self::Never | Self::Scripted)
    }
}

/// What a blocked command waits for, and for how long.
#[derive(Debug)]
pub struct BlockSpec {
    /// A change of any of these keys repeats the command.
    pub keys: Vec<Box<[u8]>>,
    /// The time to wait, in ms from now. `None`: for ever.
    pub(crate) timeout_ms: Option<u64>,
    /// The reply to send on timeout.
    pub(crate) on_timeout: TimeoutReply,
    /// Whether the command also runs again when one of its keys is deleted or gets another type. XREADGROUP, for
    /// example, then returns an error.
    pub(crate) wakes_on_delete: bool,
    /// The arguments with which the command runs again, if they differ from the present ones. For example, XREAD's `$`
    /// must be replaced by the id that it stood for at the first execution. That id must be in the arguments, because
    /// the command may later wait at another node.
    pub(crate) resolved: Option<OwnedArgs>,
    /// Set if the command waits while another client loads its key from the origin. The wait ends early if the waiting
    /// client sends anything more.
    pub load: Option<WaitGuard>,
    /// Cancelling this token ends the wait early, with the timeout's reply.
    pub until: Option<CancellationToken>,
}

impl Ctx<'_, '_> {
    /// The key at an argument, with its hash and slot.
    #[inline]
    pub(crate) fn key<'a>(&self, args: &Args<'a>, index: usize) -> Key<'a> {
        match self.hashed.at(index) {
            Some(hashed) => Key { bytes: args.get(index), hash: hashed.hash, slot: hashed.slot },
            None => self.ks.key(args.get(index)),
        }
    }

    /// The strings at the keys from argument `from` on, `None` for a missing key. Callers should hold only one result
    /// of `StringRef::joined` at a time, because a decompressed copy may be far larger than the stored string.
    ///
    /// # Errors
    /// A key has another type.
    pub(crate) fn read_strings_from_arg(
        &self,
        args: &Args<'_>,
        from: usize,
    ) -> Result<Vec<Option<StringRef<'_>>>, CommandError> {
        (from..args.len()).map(|index| Ok(self.ks.read_string(&self.key(args, index))?)).collect()
    }

    /// Checks that there is memory for a value that grows from `old_len` to `len` bytes. A small request, such as
    /// SETRANGE, can add a lot.
    ///
    /// # Errors
    /// No eviction could make room. Replicated writes are never refused.
    pub(crate) fn check_memory_for_growth(&self, key: &Key<'_>, old_len: usize, len: usize) -> CommandResult {
        if self.session.caller == Caller::Replication {
            return Ok(());
        }
        let added = len.saturating_sub(old_len);
        if added > SMALL_BUFFER_BYTES_MAX && self.settings.keep.has(self.session.db, key.bytes) {
            self.node.memory.check_kept_growth(self.settings, added)?;
        }
        self.node.memory.check_value_fits(len, added)
    }

    /// Checks the memory limit of kept (never evicted) keys before an ordinary key, or one `member` of it, is moved or
    /// copied to a kept key.
    ///
    /// # Errors
    /// The destination is a kept key, and the memory for kept keys is used up.
    pub(crate) fn check_kept_memory_for_move(
        &self,
        from: &Key<'_>,
        to_db: usize,
        to: &[u8],
        member: Option<&[u8]>,
    ) -> CommandResult {
        let keep = &self.settings.keep;
        if !keep.has(to_db, to) || keep.has(self.session.db, from.bytes) || self.session.caller == Caller::Replication {
            return Ok(());
        }
        let Some(entry) = self.ks.peek(from) else { return Ok(()) };
        self.node.memory.check_kept_growth(self.settings, member.map_or_else(|| entry.memory_usage(), <[u8]>::len))
    }

    /// Lengthens a string from `old_len` to `len` bytes, or creates it.
    ///
    /// # Errors
    /// The key holds a collection, or see [`Ctx::check_memory_for_growth`].
    pub(crate) fn lengthen_string(&mut self, key: &Key<'_>, old_len: usize, len: usize) -> CommandResult {
        self.check_memory_for_growth(key, old_len, len)?;
        Ok(self.ks.resize_string(key, len)?)
    }

    /// Whether the node has ever had other members. If so, commands that visit all keys must skip the slots that it
    /// only replicates.
    pub(crate) fn is_clustered(&self) -> bool {
        self.node.cluster.routing.is_clustered()
    }

    /// The time of the command. It is the same throughout a batch and a transaction.
    pub(crate) fn now(&self) -> UnixTime {
        self.ks.now()
    }

    /// Reports a change: see [`Keyspace::notify_change`].
    #[inline]
    pub(crate) fn notify_changed(&mut self, key: &Key<'_>, class: EventClass, event: &str) {
        self.ks.notify_change(key, class, event);
    }

    /// Blocks the client until one of `keys` changes, and then runs the command again from its start. Inside a
    /// transaction it writes the timeout's reply instead. The handler must return `Ok` right after, without its own
    /// reply.
    pub(crate) fn block(&mut self, keys: Vec<Box<[u8]>>, timeout_ms: Option<u64>, on_timeout: TimeoutReply) {
        self.block_with_spec(BlockSpec {
            keys,
            timeout_ms,
            on_timeout,
            wakes_on_delete: false,
            resolved: None,
            load: None,
            until: None,
        });
    }

    /// As [`Ctx::block`], with all details.
    pub(crate) fn block_with_spec(&mut self, spec: BlockSpec) {
        if self.waiting.is_in_transaction_or_script() {
            spec.on_timeout.write(&mut self.reply);
        } else {
            self.blocked = Some(spec);
        }
    }

    /// Checks that this node owns a key, and does not only have its replica.
    ///
    /// # Errors
    /// [`CommandError::NeedsOwner`]
    pub(crate) fn require_owner(&self, key: &Key<'_>) -> CommandResult {
        let is_replica = self.is_clustered() && !self.node.cluster.routing.is_mine(key.slot);
        if is_replica { Err(CommandError::NeedsOwner) } else { Ok(()) }
    }

    /// Whether other clients are already blocked on `key`, which now has data. If so, the handler must treat the key as
    /// empty and call [`Ctx::block`]. The blocked clients are then served in their order of arrival.
    ///
    /// This happens when another thread has changed the key, and has not served the waiting clients yet. Without this
    /// check a new client could overtake them.
    pub(crate) fn must_yield_to_earlier_waiters(&mut self, key: &Key<'_>) -> bool {
        self.waiting == BlockingContext::Arriving && self.ks.mark_ready_if_awaited(key)
    }
}

/// Executes one command.
pub(crate) type Handler = fn(&mut Ctx<'_, '_>, &Args<'_>) -> CommandResult;

/// A command with its handler.
#[derive(Clone, Copy)]
pub struct Command {
    /// The command's index in the command table.
    pub index: u16,
    /// The command's entry in the command table.
    pub spec: &'static CommandSpec,
    /// The function that executes the command.
    pub handler: Handler,
    pub(crate) order: PipelineOrder,
}

/// Which earlier requests of its pipeline a command must not overtake in a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PipelineOrder {
    /// Only the requests for its own slots.
    BySlot,
    /// All requests, so that subscribers find the earlier writes. Later requests need not wait for the message.
    Message,
    /// Held messages, too. A script may publish, and a client's messages keep their order.
    AfterMessages,
    /// Held messages, and this node's parts of split commands. SUBSCRIBE, SCAN or SHUTDOWN would show the wrong order.
    AfterLocal,
    /// The same, but only for an administrative subcommand, such as CLIENT KILL.
    AfterLocalIfAdmin,
    /// All requests. They must not abort the transaction of a WATCH, and must end under the user who has sent them.
    AfterAll,
}

impl Command {
    /// Whether the reply may hold the last copy of something. SORT counts as a write only because of its STORE.
    #[inline]
    pub(crate) fn may_return_removed_data(&self) -> bool {
        self.spec.flags & (Flags::WRITE | Flags::WHOLE_KEYSPACE) == Flags::WRITE
    }
}

/// Handlers with their commands' names in the command table.
pub(crate) type HandlerList = &'static [(&'static str, Handler)];

impl Ctx<'_, '_> {
    /// Calls a handler and then `has_run`. After that it deletes the keys that the handler has found expired, remembers
    /// the keys that a tracking client has read, records the effects for the replicas, and informs the shield.
    #[inline(always)]
    pub(crate) fn run_handler(
        &mut self,
        handler: Handler,
        args: &Args<'_>,
        has_run: impl FnOnce(&mut Self),
    ) -> CommandResult {
        if self.ks.is_shielding() && self.spec.flags & (Flags::WRITE | Flags::SHIELDED) == Flags::WRITE {
            self.expire_stale_keys(args);
        }

        let reply_from = self.reply.len();
        let changes_before = self.ks.change_count();
        let result = handler(self, args);
        // `changed` reports the command as a write to the replicas and to the shield, so it is never set for a read or
        // a failed command. Expired keys that a read has found are deleted by a separate effect.
        let changed =
            self.spec.flags.contains(Flags::WRITE) && result.is_ok() && self.ks.change_count() != changes_before;
        has_run(self);

        if self.reply.is_truncated() {
            self.replace_oversized_reply(reply_from);
        }
        if self.ks.has_found_expired() {
            delete_expired_keys_of(self.ks, self.spec, args);
        }
        if !self.session.is_plain {
            track_read_keys(self.node, self.session, self.spec, args);
        }

        if self.ks.records_effects() {
            #[cfg(feature = "testing")]
            if changed {
                super::next_version::record_next_version_effect(self, args);
            }
            let db = self.ks.database();
            let verbatim = || Some((first_slot_of(db, self.spec, args, &self.hashed)?, args.from(0)));
            let reply = self.blocked.is_none().then(|| self.reply.buf().get(reply_from..).unwrap_or_default());
            self.ks.commit_effects(changed, verbatim, reply);
        }

        if self.ks.is_shielding() {
            self.report_to_shield(args, changed)?;
        }
        result
    }

    /// Replaces a reply that is too large with an error. The command's changes are not undone.
    #[cold]
    fn replace_oversized_reply(&mut self, reply_from: usize) {
        self.reply.buf().truncate(reply_from);
        self.strings.0.iter_mut().for_each(|long| long.truncate(reply_from));
        self.reply.error(CommandError::ReplyTooLarge.to_string());
    }
}

/// Records the keys that a command reads, for CLIENT TRACKING. Local shards must still be locked, so that no change is
/// missed. EVAL and FCALL are skipped: the commands that the script calls are recorded instead.
#[cold]
pub(crate) fn track_read_keys(node: &Node, session: &Session, spec: &'static CommandSpec, args: &Args<'_>) {
    let reads = spec.flags.contains(Flags::READONLY) && !spec.flags.contains(Flags::RUNS_COMMANDS);
    if !reads || !session.tracks_reads() {
        return;
    }
    let found = keys_of(spec, args.len(), |index| args.get(index)).unwrap_or_default();
    let keys = found.iter().map(|key| args.get(key.index));
    match session.caller.is_node() {
        true => keys.for_each(|key| node.hub.tracking.record_or_forward_read(session.client.id, key)),
        false => node.hub.tracking.record_reads(session.client.id, keys),
    }
}

impl Ctx<'_, '_> {
    /// Runs a command, and writes its reply. The shards of its keys must be locked. It never blocks.
    pub(crate) fn run_from_script(
        &mut self,
        command: &Command,
        args: &Args<'_>,
        hashed: HashedKeys<'_>,
        reply: ReplyWriter<'_>,
    ) -> CommandResult {
        let spec = command.spec;
        let reply_from = reply.len();
        self.ks.select_db(self.session.db);
        if self.node.hub.has_monitors() {
            self.node.monitor_script_command(self.session, spec, args);
        }

        let mut nested = Ctx {
            reply,
            strings: StringReplyWriter(None),
            ks: self.ks,
            session: self.session,
            node: self.node,
            settings: self.settings,
            rng: self.rng,
            stats: self.stats,
            spec,
            hashed,
            blocked: None,
            waiting: BlockingContext::Scripted,
        };

        let counted_as = table::counter_index_of(command.index, spec, args);
        let began = timing::is_timed_individually(self.settings, spec).then(std::time::Instant::now);
        let result = nested.run_handler(command.handler, args, |ctx| {
            if let Some(began) = began {
                let ns = began.elapsed().as_nanos() as u64;
                ctx.stats.add_time(counted_as, ns, 1, ctx.settings.latency_tracking);
                timing::report_if_slow(ctx.node, ctx.settings, ctx.session, spec, args, ns);
            }
        });

        self.stats.count_call(counted_as);
        nested.session.client.count_command();
        if let Err(error) = &result {
            nested.reply.buf().truncate(reply_from);
            self.stats.count_failure(counted_as, error);
        }
        result
    }
}

/// Deletes those of a command's keys that it found expired.
#[cold]
pub(crate) fn delete_expired_keys_of(ks: &mut Keyspace<'_>, spec: &'static CommandSpec, args: &Args<'_>) {
    let spec = subcommand_or_own_spec(spec, args);
    let found = keys_of(spec, args.len(), |index| args.get(index)).unwrap_or_default();
    let keys: Vec<Key<'_>> = found.iter().map(|key| ks.key(args.get(key.index))).collect();
    ks.delete_found_expired(&keys);
}
