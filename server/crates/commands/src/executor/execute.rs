//! Executes one command: checks, locks, the handler, and the steps after it.
//!
//! The steps of every command are always inlined, because each call would cost about 1 % of a GET.

use std::sync::Arc;

use crossbeam_utils::CachePadded;
use rondache_config::settings::Settings;
use rondache_node::{
    Node,
    report::stats::WorkerStats,
    session::{ReplyMode, Session, caller::Caller, take_reply_suppression},
    state::{blocked::BlockedHandle, unacked::UnackedWrite},
};
use rondache_protocol::{
    bus::{
        forward::{RequestGroup, Status},
        identity::WriteId,
    },
    command,
    command::{CommandSpec, ConnectionEffect, Flags},
    resp::writer::ReplyWriter,
};
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
    keys::{HashedKeys, SlotSet, Slots, append_shards_of_keys, first_slot_of, subcommand_or_own_spec, uses_all_slots},
    table,
};
use rondache_store::{
    SHARDS,
    keyspace::{Busy, CommandContext, ExpiryRole, Keyspace, ShardsToLock, WrittenSlot, shielded::ReadingClient},
    replicate::recent::RetryStatus,
};

use super::{blocking, checks, foreign, place::ExecutionTarget};
use crate::handlers::{
    ctx::{BlockSpec, BlockingContext, Command, Ctx, track_read_keys},
    generic::rename_steps::Step,
    growth,
    long_replies::{LongReplies, StringReplyWriter},
    registry, sentinel, timing,
    timing::{BatchTimer, UntimedCommandCounts},
    unknown_command_error,
};

/// The result of a command.
#[derive(Debug)]
pub(crate) enum Outcome {
    /// The command's reply is written. The next command may run.
    Done,
    /// The command is blocked, like BLPOP. No further command of this connection runs until it is served or times out.
    Blocked(BlockedHandle),
    /// The command was not executed, because CLIENT PAUSE delays it.
    Paused,
    /// The command has no reply yet, and must run again a little later: another client is loading its value, or it has
    /// further steps.
    Pending,
    /// The command was not executed, because other nodes have to run it, or because it waits for replicas.
    Remote(RemoteRoute),
    /// The command is a retry of a write, and it is unknown whether the first attempt was executed.
    Unknown,
}

/// Why a command does not run here and now, and where it runs instead.
#[derive(Clone, Copy, Debug)]
pub struct RemoteRoute {
    /// Where the request has to run.
    pub place: ExecutionTarget,
    /// Whether the request is a read that a replica may serve.
    pub reads_replica: bool,
    /// Whether the request could run here, except that its slot has too few replicas.
    pub lacks_replicas: bool,
}

impl Outcome {
    /// The outcome of a command that has to run at `place`.
    pub(super) fn remote(place: ExecutionTarget) -> Self {
        Self::Remote(RemoteRoute { place, reads_replica: false, lacks_replicas: false })
    }

    /// The outcome of a write that has to wait for new replicas.
    pub(super) fn lacking_replicas(place: ExecutionTarget) -> Self {
        Self::Remote(RemoteRoute { place, reads_replica: false, lacks_replicas: true })
    }
}

/// Executes the commands of one batch.
pub struct Executor<'e, 's> {
    /// The node that executes the commands.
    pub node: &'s Node,
    /// The settings of this batch.
    pub settings: &'e Settings,
    /// The keys, with the locks that are held.
    pub ks: &'e mut Keyspace<'s>,
    pub(crate) stats: &'e WorkerStats,
    pub(crate) timer: BatchTimer<'e>,
    /// Buffers that commands reuse.
    pub scratch: &'e mut Scratch,
    /// Long strings that the replies refer to instead of copying them. `None`: they must be copied into the reply
    /// buffer.
    pub(crate) long: Option<&'e mut LongReplies>,
    pub(crate) conditions: BatchConditions,
    /// Set if the running command is another node's request.
    pub(crate) served: Option<ForwardedRequestInfo>,
}

/// The conditions that apply to all commands of a batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchConditions {
    /// Where the requests come from.
    pub(crate) caller: Caller,
    /// Whether the node has ever had other members, so that each slot has an owner.
    pub(crate) is_clustered: bool,
    /// Whether writes need further checks: `write-acks` is set, the node lacks a required quorum, or a replica is full
    /// or far behind.
    pub(crate) guards_writes: bool,
    /// Whether reads may run on this node's replicas (`read-from`).
    pub(crate) reads_replicas: bool,
    /// Whether commands delete the expired keys that they find.
    pub(crate) role: ExpiryRole,
    /// Whether the batch began during CLIENT PAUSE. Such a batch runs with `ExpiryRole::Replica`, so that it deletes no
    /// expired keys. In that role a write would not be replicated. So the batch's writes must wait for the next batch,
    /// even if the pause ends meanwhile.
    pub(crate) began_paused: bool,
    /// Whether PUBLISH and SPUBLISH are held, because the batch has remote requests.
    pub(crate) holds_messages: bool,
    /// The size of request or reply from which [`Executor::log_large_request_or_reply`] must be called.
    logged_bytes_min: u64,
}

/// A request of another node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ForwardedRequestInfo {
    /// The request's index in the group that the other node sent.
    pub(crate) nth: usize,
    /// Set for a retry that an owner may already have executed: the time since the first attempt in ms.
    pub(crate) retry: Option<u32>,
}

/// A thread's reusable buffers for batches. The public fields are results of the last batch, which the caller must handle.
#[derive(Default)]
pub struct Scratch {
    pub(super) rng: fastrand::Rng,
    /// The shards of a command with several keys.
    shards: Vec<usize>,
    /// Slots for which an earlier request of the batch waits for another node. Later requests for them must wait, too.
    pub refused: SlotSet,
    /// Writes that replicas must acknowledge before the replies are sent.
    pub unacked: Vec<UnackedWrite>,
    /// The slots that another node's requests have written to, with their positions.
    pub written: Vec<WrittenSlot>,
}

impl Scratch {
    /// Clears the results of the last batch: `refused`, `unacked` and `written`.
    pub fn clear(&mut self) {
        self.refused.clear();
        self.unacked.clear();
        self.written.clear();
    }
}

/// A command that was looked up, with its hashed keys.
#[derive(Clone, Copy)]
pub struct PreparedCommand<'a> {
    /// The command's name and arguments.
    pub args: Args<'a>,
    /// The command's index in the table. `None`: its name is unknown.
    pub index: Option<u16>,
    pub(crate) hashed: HashedKeys<'a>,
}

impl<'e, 's> Executor<'e, 's> {
    /// An executor that runs every command here, and does not wait for replicas. Its `BatchConditions` may be changed
    /// before the first command.
    pub fn new(
        node: &'s Node,
        settings: &'e Settings,
        ks: &'e mut Keyspace<'s>,
        tools: &'e mut ThreadResources,
    ) -> Self {
        let logged_bytes_min = settings.request_log.effective_threshold().min(settings.reply_log.effective_threshold());
        let conditions = BatchConditions {
            caller: Caller::Replication,
            is_clustered: false,
            guards_writes: false,
            reads_replicas: false,
            role: ks.command_context().role,
            began_paused: false,
            holds_messages: false,
            logged_bytes_min,
        };

        let ThreadResources { stats, shared_runs, scratch } = tools;
        let timer = BatchTimer::start(settings, shared_runs);
        Self { node, settings, ks, stats, timer, scratch, long: None, conditions, served: None }
    }

    /// The keyspace context (database, client, time) for a session's next command.
    #[inline(always)]
    pub(super) fn keyspace_context_for(&self, session: &Session) -> CommandContext {
        let db = session.db;
        let client_id = session.client.id;
        let touch = !session.modes.no_touch;
        CommandContext {
            db,
            client_id,
            touch,
            role: self.conditions.role,
            ..CommandContext::background_at(self.ks.now())
        }
    }

    /// The age in ms of the running request, if an owner may have executed it before.
    #[inline]
    pub(super) fn retry_age_ms(&self) -> Option<u32> {
        self.served?.retry
    }

    /// Executes a command that [`Keyspace::begin_command`] has begun, and appends its reply to `out`. Push messages for
    /// the client may precede and follow it.
    #[inline(always)]
    pub(crate) fn run(&mut self, session: &mut Session, planned: &PreparedCommand<'_>, out: &mut Vec<u8>) -> Outcome {
        let outcome = self.run_command(session, planned, out);
        if !session.is_plain && !matches!(outcome, Outcome::Paused | Outcome::Pending) {
            let is_remote = matches!(outcome, Outcome::Remote(_));
            if is_remote {
                self.track_remote_read_keys(session, planned);
            }
            reset_caching_and_deliver_pushes(session, planned, is_remote, out);
        }
        outcome
    }

    #[inline(always)]
    fn run_command(&mut self, session: &mut Session, planned: &PreparedCommand<'_>, out: &mut Vec<u8>) -> Outcome {
        let args = &planned.args;
        if session.caller.is_on_sentinel_port()
            && !sentinel::uses_main_port_handler(args)
            && !foreign::is_http_command(args)
        {
            return self.run_sentinel_command(session, args, out);
        }
        let Some((index, command)) = planned.index.and_then(|index| Some((index, registry::by_index(index)?))) else {
            return self.run_unlisted_command(session, *args, out);
        };
        self.run_resolved_command(session, index, command, planned, out)
    }

    /// Handles a name that is not in the command table. From a node, it may be a step of a RENAME.
    #[cold]
    #[inline(never)]
    fn run_unlisted_command(&mut self, session: &mut Session, args: Args<'_>, out: &mut Vec<u8>) -> Outcome {
        if foreign::is_http_command(&args) {
            return self.close_other_protocol_client(session);
        }

        if self.conditions.caller.is_node()
            && let Some((handler, index)) = Step::by_name(args.get(0)).map(Step::handler_and_index)
            && let Some(similar) = registry::by_index(index)
        {
            let planned = PreparedCommand { args, index: Some(index), hashed: HashedKeys::default() };
            return self.run_resolved_command(session, index, &Command { handler, ..*similar }, &planned, out);
        }

        self.reject_before_handler(session, None, unknown_command_error(&args), out)
    }

    #[inline(always)]
    fn run_resolved_command(
        &mut self,
        session: &mut Session,
        index: u16,
        command: &Command,
        planned: &PreparedCommand<'_>,
        out: &mut Vec<u8>,
    ) -> Outcome {
        let args = &planned.args;
        let spec = command.spec;
        if !spec.accepts_arg_count(args.len()) {
            return self.reject_before_handler(session, Some(index), CommandError::Arity(spec.name.into()), out);
        }

        let needs_access_check = session.login.is_restricted
            && !checks::is_allowed_by_acl_fast_path(session, command, args)
            || spec.flags.contains(Flags::AUDITED);
        if needs_access_check {
            match self.check_access(session, command, args) {
                Ok(needs_audit_line) => session.login.needs_audit_line = needs_audit_line,
                Err(error) => return self.reject_before_handler(session, Some(index), error, out),
            }
        }

        let may_be_intercepted = !session.is_plain || self.conditions.began_paused || self.node.needs_command_checks();
        if may_be_intercepted {
            match self.intercept_by_session_state(session, command, index, args, out) {
                Ok(None) => {}
                Ok(Some(outcome)) => return outcome,
                // Reply `UNKNOWN` to a retry that may write: the error would imply that the first attempt did not run.
                // Inside a transaction, EXEC gives that reply instead.
                Err(_)
                    if self.retry_age_ms().is_some()
                        && session.transaction.is_none()
                        && !spec.flags.contains(Flags::READONLY) =>
                {
                    return Outcome::Unknown;
                }
                Err(error) => return self.reject_before_handler(session, Some(index), error, out),
            }
        }

        match self.check_and_lock(session, spec, planned, out) {
            Ok(None) => {}
            Ok(Some(outcome)) => return outcome,
            // Reply `UNKNOWN` to a retried write. The check's error would imply that nothing was executed, but the
            // first attempt may have run.
            Err(_) if self.retry_age_ms().is_some() && spec.flags.contains(Flags::WRITE) => return Outcome::Unknown,
            Err(error) => return self.reject_before_handler(session, Some(index), error, out),
        }

        let reply_from = out.len();
        self.ks.clear_written_slots();
        let (result, blocked) =
            self.call_handler(session, command, args, planned.hashed, BlockingContext::Arriving, out);
        match result {
            Err(CommandError::NeedsOwner) => return self.send_to_owner(session, command, planned, reply_from, out),
            Err(CommandError::Pending) => return self.defer_command(spec, planned, reply_from, out),
            _ => {}
        }

        // A blocked command is counted in the statistics only when its wait ends.
        if blocked.is_none() {
            self.stats.count_call(table::counter_index_of(index, spec, args));
        }
        let outcome = match (result, blocked) {
            (Err(error), _) => {
                self.discard_reply(reply_from, out);
                let outcome = self.reply_with_handler_error(session, index, error, out);
                self.store_noop_write_reply(spec, planned, reply_from, out);
                return outcome;
            }
            (Ok(()), Some(spec)) => Outcome::Blocked(blocking::block_on_keys(self, session, args, index, spec)),
            (Ok(()), None) => {
                self.store_noop_write_reply(spec, planned, reply_from, out);
                Outcome::Done
            }
        };

        let answered = matches!(outcome, Outcome::Done).then_some(args);
        self.finish_command(session, spec, answered, reply_from, out);
        outcome
    }

    #[cold]
    fn run_sentinel_command(&mut self, session: &mut Session, args: &Args<'_>, out: &mut Vec<u8>) -> Outcome {
        let reply_from = out.len();
        if let Err(error) = sentinel::run(self.node, session, args, &mut self.reply_writer(session, out)) {
            return self.reject_before_handler(session, None, error, out);
        }

        self.apply_reply_mode(session, reply_from, out);
        Outcome::Done
    }

    /// Checks that a command may run here and now, evicts keys to make room, and locks the command's shards. Returns
    /// `Some` if the handler must not run: the command is remote, waits for replicas, or is a retry that may have run.
    #[inline(always)]
    fn check_and_lock(
        &mut self,
        session: &mut Session,
        spec: &'static CommandSpec,
        planned: &PreparedCommand<'_>,
        out: &mut Vec<u8>,
    ) -> Result<Option<Outcome>, CommandError> {
        if self.is_late(session)
            && let Some(outcome) = self.intercept_late_command(session, spec, &planned.args, out)?
        {
            return Ok(Some(outcome));
        }

        let is_redirected = session.is_redirected(&self.node.store);
        let reads_replica = self.conditions.reads_replicas
            && is_servable_by_replica(spec)
            && !is_redirected
            && may_read_replicas(session);
        let remote = |place| Ok(Some(Outcome::Remote(RemoteRoute { place, reads_replica, lacks_replicas: false })));

        // Commands inside an open transaction are never forwarded.
        let is_routed = !is_redirected
            || !spec.single_key && subcommand_or_own_spec(spec, &planned.args).spans_cluster_at_any_port();
        if self.conditions.is_clustered && is_routed && session.transaction.is_none() {
            match self
                .route_command(spec, planned, reads_replica)
                .map_err(|refusal| self.report_cluster_refusal(session, spec, &planned.args, refusal))?
            {
                ExecutionTarget::Here => {}
                place => return remote(place),
            }
        }

        if !spec.single_key && self.is_alone() && !is_redirected {
            self.record_if_cluster_would_refuse(session, spec, planned);
        }

        // Evict before commands that may need memory. That includes scripts (whose commands get the OOM check one by
        // one) and all hash writes, which may decompress the hash.
        let may_grow =
            || spec.flags.intersects(Flags::DENYOOM | Flags::RUNS_COMMANDS) || spec.group == command::Group::Hash;
        let needs_room = spec.flags.intersects(Flags::WRITE | Flags::DENYOOM | Flags::RUNS_COMMANDS)
            && self.node.memory.is_limited()
            && may_grow();
        if needs_room {
            if self.node.memory.slows_writes() && self.waits_for_defragmentation([(spec, &planned.args)]) {
                return Ok(Some(self.defer_command(spec, planned, out.len(), out)));
            }
            let has_room = self.make_room();
            if spec.flags.contains(Flags::DENYOOM) {
                has_room.then_some(()).ok_or(CommandError::OutOfMemory)?;
            }
            if !self.settings.keep.is_empty() && self.waits_for_kept_share(session.db, spec, planned)? {
                return Ok(Some(self.defer_command(spec, planned, out.len(), out)));
            }
        }

        let has_pending_pushes = !session.is_plain && !session.caller.is_node() && session.client.mailbox.has_pending();
        if has_pending_pushes {
            write_pending_pushes(session, out);
        }

        self.lock_keys(spec, planned).map_err(|Busy| self.node.scripts.busy.shard_busy_error())?;
        if is_redirected {
            if let Some(slot) = self.check_redirect(session, spec, planned)? {
                return remote(ExecutionTarget::Owner(slot));
            }
        } else if self.conditions.is_clustered && session.transaction.is_none() {
            // Check the route again now that the shards are locked. It cannot change while they are.
            match self.route_command(spec, planned, reads_replica)? {
                ExecutionTarget::Here if reads_replica => self.read_as_replica(),
                ExecutionTarget::Here => {}
                place => return remote(place),
            }
            if self.retry_age_ms().is_some()
                && spec.flags.contains(Flags::WRITE)
                && let Some(slot) = first_slot_of(self.ks.database(), spec, &planned.args, &planned.hashed)
                && let Some(outcome) = self.deduplicate_retried_write(session, slot, out)
            {
                return Ok(Some(outcome));
            }
        }

        if self.conditions.guards_writes && spec.flags.contains(Flags::WRITE) {
            return Ok(self
                .check_quorum_and_replicas(self.ks.database(), spec, &planned.args)?
                .map(Outcome::lacking_replicas));
        }
        Ok(None)
    }

    /// Draws whether a command or a transaction is deferred near the container's memory limit. Only commands that may
    /// add data to keys count.
    #[cold]
    pub(super) fn waits_for_defragmentation<'a>(
        &mut self,
        commands: impl IntoIterator<Item = (&'static CommandSpec, &'a Args<'a>)>,
    ) -> bool {
        let adds_data = |&(spec, args): &(&'static CommandSpec, &Args<'_>)| {
            spec.flags.intersects(Flags::DENYOOM | Flags::RUNS_COMMANDS)
                && !spec.flags.intersects(Flags::READONLY | Flags::BLOCKING)
                && first_slot_of(self.ks.database(), spec, args, &HashedKeys::default()).is_some()
        };
        let len = commands.into_iter().filter(adds_data).map(|(_, args)| args.encoded_len()).sum();
        self.node.memory.defers_write(len, &mut self.scratch.rng)
    }

    /// Checks a write or a script against the share of the kept keys. Returns whether it waits for their compression.
    #[inline(never)]
    fn waits_for_kept_share(
        &mut self,
        db: usize,
        spec: &'static CommandSpec,
        planned: &PreparedCommand<'_>,
    ) -> Result<bool, CommandError> {
        let node = self.node;
        let args = &planned.args;
        let Err(error) = node.memory.check_kept_keys_limit(self.settings, db, spec, args) else { return Ok(false) };

        self.lock_keys(spec, planned).map_err(|Busy| node.scripts.busy.shard_busy_error())?;
        let has_moved = |slot| self.conditions.is_clustered && !node.cluster.routing.is_mine(slot);
        if first_slot_of(self.ks.database(), spec, args, &planned.hashed).is_some_and(has_moved)
            || !growth::may_grow(self.ks, spec, args)
        {
            return Ok(false);
        }

        let waits = node.memory.awaits_kept_compression(self.settings, spec);
        if waits || !spec.flags.contains(Flags::DENYOOM) { Ok(waits) } else { Err(error) }
    }

    /// Lets the running command hide expired keys instead of deleting them.
    pub(super) fn read_as_replica(&mut self) {
        self.ks.begin_command(CommandContext { role: ExpiryRole::Replica, ..*self.ks.command_context() });
    }

    /// If a forwarded write has changed nothing, stores its reply, so that a retry gets the same reply.
    #[inline(always)]
    fn store_noop_write_reply(
        &mut self,
        spec: &'static CommandSpec,
        planned: &PreparedCommand<'_>,
        reply_from: usize,
        out: &[u8],
    ) {
        if self.conditions.caller.is_node()
            && spec.flags.contains(Flags::WRITE)
            && self.ks.written_slots().is_empty()
            && let Some(slot) = first_slot_of(self.ks.database(), spec, &planned.args, &planned.hashed)
        {
            self.ks.remember_noop_write_reply(slot, &out[reply_from..]);
        }
    }

    /// Discards the partial reply of a command that will run again, and serves the clients that the command has
    /// unblocked. If the command came from another node, later requests for its slot must wait, too.
    #[cold]
    fn defer_command(
        &mut self,
        spec: &'static CommandSpec,
        planned: &PreparedCommand<'_>,
        from: usize,
        out: &mut Vec<u8>,
    ) -> Outcome {
        self.discard_reply(from, out);
        if self.conditions.caller.is_node()
            && let Some(slot) = first_slot_of(self.ks.database(), spec, &planned.args, &planned.hashed)
        {
            self.defer_later_requests_for_slot(ExecutionTarget::Owner(slot));
        }
        if self.ks.has_ready_keys() {
            blocking::serve_clients_of_ready_keys(self);
        }
        Outcome::Pending
    }

    /// Discards the reply of a read that ran on this node's copy of the slot, and forwards the read to the owner.
    #[cold]
    fn send_to_owner(
        &mut self,
        session: &mut Session,
        command: &Command,
        planned: &PreparedCommand<'_>,
        reply_from: usize,
        out: &mut Vec<u8>,
    ) -> Outcome {
        self.discard_reply(reply_from, out);
        match self.route_command(command.spec, planned, false) {
            Ok(place) => Outcome::remote(place),
            Err(error) => self.reject_before_handler(session, Some(command.index), error, out),
        }
    }

    /// Applies CLIENT REPLY to an executed command, makes a write wait for replicas, and serves unblocked clients. The
    /// reply starts at `reply_from`. `answered` holds the command's arguments, or `None` if the command is blocked.
    #[inline(always)]
    fn finish_command(
        &mut self,
        session: &mut Session,
        spec: &'static CommandSpec,
        answered: Option<&Args<'_>>,
        reply_from: usize,
        out: &mut Vec<u8>,
    ) {
        if session.modes.reply_mode != ReplyMode::On {
            self.apply_reply_mode(session, reply_from, out);
        }

        if spec.flags.contains(Flags::WRITE) {
            if self.conditions.is_clustered {
                self.record_write_positions(session);
            }

            let invalidates = self.take_shield_invalidation(out);
            if self.conditions.guards_writes || invalidates {
                if let Some(args) = answered.filter(|_| !spec.single_key || self.ks.written_slots().is_empty()) {
                    self.append_noop_effects([(self.ks.database(), spec, args)], invalidates);
                }
                match self.empties_all_slots(spec) {
                    true => self.hold_flush_reply_for_acks(reply_from..out.len(), invalidates),
                    false => self.hold_reply_for_acks(reply_from..out.len(), invalidates),
                }
            }
        }

        if self.ks.has_ready_keys() {
            blocking::serve_clients_of_ready_keys(self);
        }
    }

    /// Calls the handler, and records its effects and its duration. Returns its result and, if the command blocks, what
    /// it waits for.
    #[inline(always)]
    pub fn call_handler(
        &mut self,
        session: &mut Session,
        command: &Command,
        args: &Args<'_>,
        hashed: HashedKeys<'_>,
        waiting: BlockingContext,
        out: &mut Vec<u8>,
    ) -> (CommandResult, Option<BlockSpec>) {
        self.ks.select_db(session.db);
        let bytes_before = self.reply_bytes(out);
        let may_remove = command.may_return_removed_data()
            && !(waiting == BlockingContext::Never && self.node.memory.is_reply_full(out.len()));

        // Fail an unblocked read if replies already use too much memory: one write can unblock thousands of readers.
        let is_unblocked_read = waiting == BlockingContext::Served && command.spec.flags.contains(Flags::READONLY);
        if is_unblocked_read && self.node.memory.is_batch_too_large() {
            return (Err(CommandError::ReplyTooLarge), None);
        }

        let mut ctx = Ctx {
            reply: self.node.memory.reply_writer(out, session.resp, may_remove),
            strings: StringReplyWriter(if waiting == BlockingContext::Arriving {
                self.long.as_deref_mut()
            } else {
                None
            }),
            ks: self.ks,
            session,
            node: self.node,
            settings: self.settings,
            rng: &mut self.scratch.rng,
            stats: self.stats,
            spec: command.spec,
            hashed,
            blocked: None,
            waiting,
        };

        let began = self.timer.begin_command(command.spec);
        let result = ctx.run_handler(command.handler, args, |ctx| {
            let counter = table::counter_index_of(command.index, command.spec, args);
            match began {
                // A blocked command has not been executed yet. Its duration is recorded when it is served.
                _ if ctx.blocked.is_some() => {}
                Some(began) => {
                    let ns = self.timer.end_timed_command(ctx.stats, counter, began);
                    timing::report_if_slow(ctx.node, ctx.settings, ctx.session, command.spec, args, ns);
                }
                None => self.timer.count_untimed_command(counter),
            }
        });
        let blocked = ctx.blocked;

        let reply_len = self.reply_bytes(out).saturating_sub(bytes_before);
        let is_large = reply_len.max(args.encoded_len_bound()) as u64 >= self.conditions.logged_bytes_min;
        if is_large && blocked.is_none() {
            self.log_large_request_or_reply(session, command.spec, args, reply_len);
        }
        (result, blocked)
    }

    /// Records the replication positions of the slots just written, for a later WAIT. For a forwarded request they are
    /// collected for the entry node instead.
    #[inline]
    pub(super) fn record_write_positions(&mut self, session: &mut Session) {
        match self.conditions.caller.is_node() {
            true => self.scratch.written.extend_from_slice(self.ks.written_slots()),
            false => session.note_written(self.ks.written_slots()),
        }
    }

    /// Marks the slot of a deferred request, so that the batch's later requests for that slot cannot overtake it.
    #[cold]
    pub(super) fn defer_later_requests_for_slot(&mut self, place: ExecutionTarget) {
        if let ExecutionTarget::Owner(slot) | ExecutionTarget::Unit(slot) = place {
            self.scratch.refused.insert(slot);
        }
    }

    /// Executes a queued command of a transaction. Its shards are already locked.
    ///
    /// `has_overflowed` is set once the transaction's replies are too large. Commands that remove data then do not run,
    /// because the client may never see that data: `LRANGE queue 0 -1`, `DEL queue`.
    pub(super) fn run_queued(
        &mut self,
        session: &mut Session,
        command: &Command,
        args: &Args<'_>,
        has_overflowed: &mut bool,
        out: &mut Vec<u8>,
    ) {
        let reply_from = out.len();
        let index = command.index;
        *has_overflowed = *has_overflowed || self.node.memory.is_reply_full(reply_from);
        if self.node.needs_command_checks() {
            self.node.monitor_command(session, command.spec, args);
        }

        // Read the no-touch mode again for each command: an earlier one in the transaction may have been CLIENT
        // NO-TOUCH.
        self.ks.begin_command(CommandContext { touch: !session.modes.no_touch, ..*self.ks.command_context() });
        let result = self.node.check_transaction_memory(self.ks, command.spec.flags);
        let result = result.and_then(|()| {
            if *has_overflowed && removes_data(command.spec, args) {
                return Err(CommandError::coded(
                    "ERR not executed, because the reply exceeds the maximum allowed size",
                ));
            }
            self.call_handler(session, command, args, HashedKeys::default(), BlockingContext::Never, out).0
        });

        self.stats.count_call(table::counter_index_of(index, command.spec, args));
        if let Err(error) = result {
            out.truncate(reply_from);
            self.stats.count_failure(index, &error);
            self.reply_writer(session, out).error(error.to_string());
        } else if let Some([b'-', error @ ..]) = out.get(reply_from..) {
            *has_overflowed |= error.starts_with(CommandError::ReplyTooLarge.to_string().as_bytes());
        }
    }

    pub(super) fn reply_writer<'o>(&self, session: &Session, out: &'o mut Vec<u8>) -> ReplyWriter<'o> {
        ReplyWriter::new(out, session.resp)
    }

    /// Evicts keys until there is room. Returns `false` if that is impossible.
    pub(super) fn make_room(&mut self) -> bool {
        if !self.settings.keep.is_empty() {
            self.ks.release();
            self.node.memory.advance_kept_keys_scan(&self.node.store, self.settings, 0);
        }
        if self.node.memory.has_room() {
            return true;
        }
        self.ks.release();
        self.node.memory.make_room(self.ks, self.settings, &mut self.scratch.rng)
    }

    /// Closes the connection of a client that uses another protocol, without a reply: see
    /// [`foreign`](super::foreign).
    #[cold]
    pub(crate) fn close_other_protocol_client(&mut self, session: &mut Session) -> Outcome {
        self.node.incidents.log_cross_protocol_request(session.client.addr);
        session.modes.closes = true;
        Outcome::Done
    }

    /// Writes and counts an error from before the handler ran. An open transaction will fail at EXEC.
    #[cold]
    fn reject_before_handler(
        &mut self,
        session: &mut Session,
        index: Option<u16>,
        error: CommandError,
        out: &mut Vec<u8>,
    ) -> Outcome {
        if let Some(transaction) = &mut session.transaction {
            transaction.is_broken = true;
        }
        self.stats.count_rejection(index, &error);
        self.write_error(session, &error, out)
    }

    /// Writes and counts an error of the handler. An open transaction will fail at EXEC.
    #[cold]
    fn reply_with_handler_error(
        &mut self,
        session: &mut Session,
        index: u16,
        error: CommandError,
        out: &mut Vec<u8>,
    ) -> Outcome {
        if let Some(transaction) = &mut session.transaction {
            // MULTI or WATCH inside of MULTI is a bug of the client, so EXEC must fail.
            transaction.is_broken = true;
        }
        self.stats.count_failure(index, &error);
        self.write_error(session, &error, out)
    }

    fn write_error(&mut self, session: &mut Session, error: &CommandError, out: &mut Vec<u8>) -> Outcome {
        let reply_from = out.len();
        self.reply_writer(session, out).error(error.to_string());
        self.apply_reply_mode(session, reply_from, out);
        Outcome::Done
    }

    /// Discards the reply bytes and long strings from offset `reply_from` on.
    #[cold]
    fn discard_reply(&mut self, reply_from: usize, out: &mut Vec<u8>) {
        out.truncate(reply_from);
        if let Some(long) = &mut self.long {
            long.truncate(reply_from);
        }
    }

    /// The length of the replies in `out`, including the long strings that they refer to.
    #[inline]
    pub(crate) fn reply_bytes(&self, out: &[u8]) -> usize {
        out.len() + self.long.as_ref().map_or(0, |long| long.total_bytes())
    }

    /// Removes the reply from `reply_from` on, if the client does not want it (CLIENT REPLY).
    pub(super) fn apply_reply_mode(&mut self, session: &mut Session, reply_from: usize, out: &mut Vec<u8>) {
        if take_reply_suppression(session) {
            self.discard_reply(reply_from, out);
            // A suppressed reply gets an empty range, so that no error is sent in its place if the replicas do not
            // acknowledge.
            let of_it = self.scratch.unacked.iter_mut().rev().take_while(|write| write.reply.end > reply_from);
            of_it.for_each(|write| write.reply = reply_from..reply_from);
        }
    }

    /// If a retried write was already executed, appends the first attempt's reply. The slot's shard must be locked.
    /// Returns `None` if the write was never executed. Returns `Unknown` if the reply was too large to be stored, or if
    /// the record of the write may have been dropped.
    #[cold]
    pub(super) fn deduplicate_retried_write(
        &mut self,
        session: &mut Session,
        slot: u16,
        out: &mut Vec<u8>,
    ) -> Option<Outcome> {
        let id = self.ks.command_context().write_id?;
        let age_ms = self.retry_age_ms()?;
        match self.ks.retry_status(slot, id, age_ms) {
            RetryStatus::NotExecuted => None,
            RetryStatus::Done(reply) => {
                self.replay_reply(session, slot, &reply, out);
                Some(Outcome::Done)
            }
            RetryStatus::ReplyTooLarge | RetryStatus::Forgotten => Some(Outcome::Unknown),
        }
    }

    /// For CLIENT TRACKING, records the keys that a request will read at other nodes, before it is sent.
    #[cold]
    fn track_remote_read_keys(&self, session: &Session, planned: &PreparedCommand<'_>) {
        let Some(command) = planned.index.and_then(registry::by_index) else { return };
        track_read_keys(self.node, session, command.spec, &planned.args);
        for (spec, args) in session.transaction.iter().flat_map(|transaction| transaction.specs()) {
            track_read_keys(self.node, session, spec, &args);
        }
    }

    /// Locks the shards of the command's keys, if it has any.
    #[inline(always)]
    fn lock_keys(&mut self, spec: &'static CommandSpec, planned: &PreparedCommand<'_>) -> Result<(), Busy> {
        if (spec.single_key || planned.hashed.all.len() == 1)
            && let Some(first) = &planned.hashed.first
        {
            return self.ks.lock(ShardsToLock::One(usize::from(first.slot) % SHARDS));
        }

        let shards = &mut self.scratch.shards;
        let db = self.ks.database();
        shards.clear();
        shards.extend(planned.hashed.all.iter().map(|key| usize::from(key.slot) % SHARDS));
        if !shards.is_empty() {
            return self.ks.lock(ShardsToLock::Many(shards));
        }

        append_shards_of_keys(db, spec, &planned.args, shards);
        if shards.is_empty() {
            // SCAN and similar commands name no key, and lock one shard at a time.
            self.ks.release();
            return Ok(());
        }

        self.ks.lock(if uses_all_slots(db, spec, &planned.args) {
            ShardsToLock::All
        } else {
            ShardsToLock::Many(shards)
        })
    }

    /// Reports an executed command to the logs of large commands.
    #[cold]
    fn log_large_request_or_reply(&mut self, session: &Session, spec: &CommandSpec, args: &Args<'_>, reply_len: usize) {
        if self.conditions.caller == Caller::Replication {
            return;
        }

        let logs = &self.node.command_logs;
        let settings = self.settings;
        if args.encoded_len_bound() as u64 >= settings.request_log.effective_threshold() {
            logs.large_requests.add_if_over_threshold(
                spec,
                args,
                || session.client_addr_and_name(),
                args.encoded_len() as u64,
                settings.request_log,
            );
        }

        logs.large_replies.add_if_over_threshold(
            spec,
            args,
            || session.client_addr_and_name(),
            reply_len as u64,
            settings.reply_log,
        );
    }
}

#[cold]
fn removes_data(spec: &CommandSpec, args: &Args<'_>) -> bool {
    let keys = command::keys_of(spec, args.len(), |index| args.get(index)).unwrap_or_default();
    keys.iter().any(|key| key.access.contains(command::KeyAccess::DELETE))
}

/// Whether a replica may execute the command: any read, except those over all keys (they skip replicated slots) and
/// blocking ones (only owners wake blocked clients).
fn is_servable_by_replica(spec: &CommandSpec) -> bool {
    spec.flags.contains(Flags::READONLY) && !spec.flags.intersects(Flags::WHOLE_KEYSPACE | Flags::BLOCKING)
}

/// Whether the client may read slightly outdated data. It may not if it uses client-side caching or WATCH:
/// invalidations and watches are only correct for values that were read from the owner.
fn may_read_replicas(session: &Session) -> bool {
    session.pushes.tracking.is_none() && session.watch.is_none() && session.remote.watched == Slots::None
}

/// Runs after a command on a connection with special state, such as tracking: resets CLIENT CACHING and delivers push
/// messages.
#[cold]
fn reset_caching_and_deliver_pushes(
    session: &mut Session,
    planned: &PreparedCommand<'_>,
    is_remote: bool,
    out: &mut Vec<u8>,
) {
    let configures =
        |index| subcommand_or_own_spec(command::spec(index), &planned.args).connection == ConnectionEffect::Configures;
    // Reset CLIENT CACHING after one command or transaction. For a remote request, the forwarding code resets it.
    if session.transaction.is_none()
        && !is_remote
        && let Some(tracking) = &mut session.pushes.tracking
        && !planned.index.is_some_and(configures)
    {
        tracking.caching = false;
    }
    // Append pending push messages, except after a remote command: invalidations must not overtake its reply. If the
    // mailbox asks to close the connection, that is handled later.
    if !is_remote && !session.caller.is_node() && session.client.mailbox.has_pending() {
        session.client.mailbox.take(out);
    }
}

/// Writes the push messages that precede a command's reply.
///
/// A client with CLIENT TRACKING gets all of them, even invalidations of keys that were evicted for this command. Once
/// it has the reply, such a client assumes that no earlier invalidation is still to come.
///
/// Other clients get only as many messages as one call of `Mailbox::take` moves. This saves memory: the mailboxes of
/// all subscribers share one copy of a message, but each `out` needs its own copy.
#[cold]
fn write_pending_pushes(session: &Session, out: &mut Vec<u8>) {
    let mailbox = &session.client.mailbox;
    if session.pushes.tracking.is_some() {
        mailbox.take_up_to(mailbox.received_count(), out);
    } else {
        mailbox.take(out);
    }
}

/// The counters and buffers that an [`Executor`] borrows from its thread.
pub struct ThreadResources {
    /// The counters of this thread.
    pub stats: Arc<CachePadded<WorkerStats>>,
    shared_runs: UntimedCommandCounts,
    /// Buffers that commands reuse.
    pub scratch: Scratch,
}

impl ThreadResources {
    /// Creates resources whose commands do not count in the node's statistics. `seed` determines their random choices.
    pub fn new(seed: u64) -> Self {
        Self::with_stats(seed, Arc::default())
    }

    /// Creates resources whose commands count in `stats`. `seed` determines their random choices.
    pub(crate) fn with_stats(seed: u64, stats: Arc<CachePadded<WorkerStats>>) -> Self {
        let scratch = Scratch { rng: fastrand::Rng::with_seed(seed), ..Scratch::default() };
        Self { stats, shared_runs: UntimedCommandCounts::new(), scratch }
    }
}

/// Requests from another node, while they are executed.
#[derive(Debug)]
pub struct ForwardedGroupState {
    /// The outcome of each request, and the offset at which its reply ends.
    pub ends: Vec<(Status, usize)>,
    /// The id of the first request. The others have consecutive ids, except in a transaction, where all share it.
    pub first: WriteId,
    /// Whether the requests run as one transaction.
    pub is_unit: bool,
    /// Whether the requests may have been executed before, by this node or by an earlier owner.
    pub is_retry: bool,
    /// The time since the entry node first sent the requests.
    pub age_ms: u32,
    /// Whether this node may execute the requests on its replica.
    pub reads_replica: bool,
    /// For the shield: the remote client's id, and how it may wait while another client loads a missing key.
    pub reader: ReadingClient,
    /// If the replies become longer than this, the remaining requests are not executed, and the entry node sends them
    /// again.
    pub full_at: usize,
}

impl ForwardedGroupState {
    /// The state for executing `group`. `ends` is an empty buffer.
    pub fn new(ends: Vec<(Status, usize)>, group: &RequestGroup<'_>, full_at: usize) -> Self {
        let request_options = &group.request_options;
        let id = request_options.client | request_options.reader;
        Self {
            ends,
            first: group.first,
            is_unit: request_options.is_unit,
            is_retry: request_options.is_retry,
            age_ms: request_options.age_ms,
            reads_replica: request_options.reads_replica,
            reader: ReadingClient { id, patience: request_options.patience, waited_ms: request_options.age_ms },
            full_at,
        }
    }

    /// The id of the next request.
    #[inline]
    pub(crate) fn write_id(&self) -> WriteId {
        let behind = if self.is_unit { 0 } else { self.ends.len() as u64 };
        WriteId { origin: self.first.origin, number: self.first.number.wrapping_add(behind) }
    }
}
