//! EXEC: runs the queued commands of a [`Transaction`] as one step.

use rondache_acl::{call::Call, log::Context};
use rondache_node::session::{
    ReplyMode, Session, Watch,
    transaction::{Transaction, end},
};
use rondache_peers::obstacles::ObstacleCause;
use rondache_protocol::{
    command::{Flags, index_of},
    slot::Database,
};
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
    keys::{Slots, append_shards_of_keys, selected_db, slots_of, uses_all_slots},
    table::LastCommand,
};
use rondache_store::keyspace::{Busy, ShardsToLock};

use super::{
    execute::{Executor, Outcome},
    place::{ExecutionTarget, must_run_on_entry_node},
    redirect::{RedirectDecision, unforwardable_transaction_error},
};
use crate::handlers::{ctx::Command, generic, growth, registry};

/// A queued command with its entry in the command table.
struct QueuedCommand<'q> {
    command: &'static Command,
    index: u16,
    args: Args<'q>,
    db: Database,
}

impl QueuedCommand<'_> {
    fn has_flags(&self, flags: Flags) -> bool {
        self.command.spec.flags.contains(flags)
    }

    fn unsubscribes(&self) -> bool {
        const INDEXES: [u16; 3] = [index_of("unsubscribe"), index_of("punsubscribe"), index_of("sunsubscribe")];
        INDEXES.contains(&self.index)
    }
}

/// The queued commands of a transaction that begins in `db`.
fn resolve_queued_commands(transaction: &Transaction, mut db: Database) -> impl Iterator<Item = QueuedCommand<'_>> {
    transaction.commands().filter_map(move |(index, args)| {
        let command = registry::by_index(index)?;
        db = selected_db(command.spec, &args).map_or(db, |number| db.sibling_database(number));
        Some(QueuedCommand { command, index, args, db })
    })
}

impl Executor<'_, '_> {
    /// Decides where a transaction runs. The result may change until the shards are locked.
    fn route_transaction(&self, session: &Session, transaction: &Transaction) -> Result<ExecutionTarget, CommandError> {
        if !self.conditions.is_clustered || session.is_redirected(&self.node.store) {
            return Ok(ExecutionTarget::Here);
        }

        let watched = session.watched_slots(&self.node.store);
        let mut slots = watched;
        let mut has_own_part = false;
        for queued in resolve_queued_commands(transaction, self.node.store.database(session.db)) {
            let own = slots_of(queued.db, queued.command.spec, &queued.args, |slot| slots.add(slot));
            has_own_part |= own == Slots::None && must_run_on_entry_node(queued.command.spec);
        }
        if has_own_part && slots != Slots::None && !self.conditions.caller.is_node() {
            // Some commands must run on the entry node, and the others at their slot's owner. So the transaction has to
            // be split, like one that spans several slots.
            slots = Slots::Many;
        }

        let place = self.route_transaction_slots(slots, watched)?;
        if place == ExecutionTarget::Units {
            // Check the commands again: the node may have joined a cluster since they were queued.
            for queued in resolve_queued_commands(transaction, self.node.store.database(session.db)) {
                self.check_allowed_in_cluster_transaction(queued.db, queued.command.spec, &queued.args)?;
            }
        }
        Ok(place)
    }

    /// `EXEC`: executes the queue with all of its shards locked. Leaves it queued if it cannot run here and now.
    pub(super) fn exec(&mut self, session: &mut Session, out: &mut Vec<u8>) -> Result<Outcome, CommandError> {
        let Some(transaction) = session.transaction.take() else {
            return Err(CommandError::err("EXEC without MULTI"));
        };
        session.update_is_plain();

        let executed = match self.check_and_run_transaction(session, &transaction, out) {
            // Reply `UNKNOWN` to a retry: the error would imply that nothing ran, but the first attempt may have been
            // executed.
            Err(_) if self.retry_age_ms().is_some() => Ok(Outcome::Unknown),
            executed => executed,
        };

        self.ks.release();
        if let Ok(Outcome::Remote(_) | Outcome::Pending) = executed {
            session.transaction = Some(transaction);
            session.update_is_plain();
        } else {
            end(session, self.ks);
        }
        executed
    }

    fn check_and_run_transaction(
        &mut self,
        session: &mut Session,
        transaction: &Transaction,
        out: &mut Vec<u8>,
    ) -> Result<Outcome, CommandError> {
        if transaction.is_broken {
            return Err(CommandError::ExecAbort);
        }
        self.check_late_transaction(session, transaction)?;
        if session.login.is_restricted && transaction.users_version != session.login.users_version {
            self.recheck_permissions(session, transaction)?;
        }
        if session.watched_slots(&self.node.store) == Slots::Many && !session.is_redirected(&self.node.store) {
            self.node.record_cluster_incompatibility(session, session.db, "exec", ObstacleCause::Watch, None);
        }

        match self.route_transaction(session, transaction)? {
            ExecutionTarget::Here => {}
            place => return Ok(Outcome::remote(place)),
        }

        let mut commands = Vec::with_capacity(transaction.len());
        commands.extend(resolve_queued_commands(transaction, self.node.store.database(session.db)));
        let has = |flag| commands.iter().any(|queued| queued.has_flags(flag));
        // Evict now for scripts, too: a script cannot evict while it holds shards. Only `DENYOOM` commands fail here if
        // there is no room.
        let may_grow = has(Flags::DENYOOM) || has(Flags::RUNS_COMMANDS);
        if may_grow && !self.make_room() && has(Flags::DENYOOM) {
            return Err(CommandError::coded(
                "EXECABORT Transaction discarded because of: OOM command not allowed when used memory > 'maxmemory'.",
            ));
        }

        if let Some(wait) = commands.iter().find(|queued| queued.command.spec.waits_for_replicas()) {
            // Compute WAIT's reply before the transaction locks its shards: counting the replicas needs the locks of
            // the shards that the connection has written to earlier.
            self.ks.release();
            session.remote.acknowledged = generic::wait::acknowledged_replica_count(self.node, session, &wait.args);
        }

        self.lock_transaction_shards(session, &commands).map_err(|Busy| self.node.scripts.busy.shard_busy_error())?;
        if self.conditions.is_clustered {
            // Check the route again now that the shards are locked. It cannot change while they are.
            match self.route_transaction(session, transaction)? {
                ExecutionTarget::Here => {}
                place => return Ok(Outcome::remote(place)),
            }
            if self.retry_age_ms().is_some()
                && let Some(slot) = slot_of_first_single_slot_command(&commands)
                && let Some(executed) = self.deduplicate_retried_write(session, slot, out)
            {
                return Ok(executed);
            }
        }

        if session.is_redirected(&self.node.store) {
            let queued = commands.iter().map(|queued| (queued.db, queued.command.spec, queued.args));
            match self.check_transaction_redirect(session, queued)? {
                RedirectDecision::OnReplica => self.read_as_replica(),
                RedirectDecision::Proxied(slot) => return self.forward_as_one_unit(session, &commands, slot),
                _ => {}
            }
        }

        // Abort if a watched key has changed or expired. Also abort if the WATCH was set at the slot's former owner,
        // because that node does not see the key's later changes.
        let is_stale = session.remote.watched != Slots::None
            || session
                .watch
                .as_ref()
                .is_some_and(|watch| watch.flag.is_raised() || self.any_watched_key_expired(watch));
        if is_stale {
            self.reply_writer(session, out).null_array();
            return Ok(Outcome::Done);
        }

        let is_slowed = self.node.memory.slows_writes()
            && self.waits_for_defragmentation(commands.iter().map(|queued| (queued.command.spec, &queued.args)));
        let must_wait = is_slowed
            || !self.settings.keep.is_empty() && self.transaction_waits_for_kept_share(session.db, &commands)?;
        if must_wait {
            if let Some(slot) = slot_of_first_single_slot_command(&commands).filter(|_| session.caller.is_node()) {
                self.defer_later_requests_for_slot(ExecutionTarget::Unit(slot));
            }
            return Ok(Outcome::Pending);
        }

        self.run_transaction_commands(session, &commands, out)
    }

    /// Forwards a cluster client's transaction. It is refused if a part of it needs this node: such clients rely on
    /// atomicity, so it must not be split.
    fn forward_as_one_unit(
        &self,
        session: &Session,
        commands: &[QueuedCommand<'_>],
        slot: u16,
    ) -> Result<Outcome, CommandError> {
        let watches_other_slots = ![Slots::None, Slots::One(slot)].contains(&session.watched_slots(&self.node.store));
        let needs_this_node = |QueuedCommand { command, args, db, .. }: &QueuedCommand<'_>| {
            let has_keys = slots_of(*db, command.spec, args, |_| {}) != Slots::None;
            !has_keys && must_run_on_entry_node(command.spec)
                || self.check_allowed_in_cluster_transaction(*db, command.spec, args).is_err()
        };

        if watches_other_slots || commands.iter().any(needs_this_node) {
            return Err(unforwardable_transaction_error(self.node, session, slot));
        }
        Ok(Outcome::remote(ExecutionTarget::Unit(slot)))
    }

    /// Checks the writes against the share of the kept keys. Returns whether EXEC waits for their compression.
    fn transaction_waits_for_kept_share(
        &mut self,
        mut db: usize,
        commands: &[QueuedCommand<'_>],
    ) -> Result<bool, CommandError> {
        let memory = &self.node.memory;
        for QueuedCommand { command: Command { spec, .. }, args, .. } in commands {
            if let Err(error) = memory.check_kept_keys_limit(self.settings, db, spec, args)
                && self.ks.in_database(db, |ks| growth::may_grow(ks, spec, args))
            {
                if memory.awaits_kept_compression(self.settings, spec) {
                    return Ok(true);
                } else if spec.flags.contains(Flags::DENYOOM) {
                    return Err(CommandError::Other(
                        format!("EXECABORT Transaction discarded because of: {error}").into(),
                    ));
                }
            }

            db = selected_db(spec, args).unwrap_or(db);
        }
        Ok(false)
    }

    /// Checks the permissions for the queued commands again, because users have changed since MULTI.
    #[cold]
    fn recheck_permissions(&self, session: &Session, transaction: &Transaction) -> CommandResult {
        let Some(user) = &session.login.user else { return Ok(()) };

        let mut db = session.db;
        for queued in resolve_queued_commands(transaction, self.node.store.database(session.db)) {
            let call = Call::new(queued.command.index, &queued.args, db);
            if let Err(denial) = user.check(&call) {
                let exec = LastCommand { index: const { index_of("exec") }, subcommand: None };
                self.node.note_denial(&session.client, user, &call, denial, Context::Multi, exec);
                return Err(CommandError::Other(
                    format!(
                        "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. \
                         This command is no longer allowed for the following reason: {}",
                        denial.reason_at_exec()
                    )
                    .into(),
                ));
            }

            db = selected_db(queued.command.spec, &queued.args).unwrap_or(db);
        }
        Ok(())
    }

    /// Executes a transaction's commands. Their shards must be locked.
    fn run_transaction_commands(
        &mut self,
        session: &mut Session,
        commands: &[QueuedCommand<'_>],
        out: &mut Vec<u8>,
    ) -> Result<Outcome, CommandError> {
        let is_guarded = self.conditions.guards_writes && commands.iter().any(|queued| queued.has_flags(Flags::WRITE));
        if is_guarded && let Some(place) = self.check_quorum_and_replicas_for_all(commands)? {
            return Ok(Outcome::lacking_replicas(place));
        }

        let mut reply_from = out.len();
        self.ks.clear_written_slots();
        self.ks.begin_transaction();
        self.reply_writer(session, out).array(commands.len());

        // If the transaction unsubscribes, its reply needs a place among the push messages. Pub/sub messages that are
        // already in the mailbox go before the reply, which ends their subscription. Messages and invalidations that
        // the transaction itself causes go after it. To tell the two apart, run the leading unsubscribe commands, and
        // then note how many messages have arrived so far (`earlier_messages`).
        let (leading, rest) = commands.split_at(commands.iter().take_while(|queued| queued.unsubscribes()).count());
        let mut has_overflowed = false;
        for queued in leading {
            self.run_queued(session, queued.command, &queued.args, &mut has_overflowed, out);
        }
        let earlier_messages =
            commands.iter().any(QueuedCommand::unsubscribes).then(|| session.client.mailbox.received_count());
        for queued in rest {
            self.run_queued(session, queued.command, &queued.args, &mut has_overflowed, out);
        }

        // Insert the earlier messages before the reply, unless CLIENT REPLY would discard them along with the reply.
        if let Some(received) = earlier_messages
            && session.modes.reply_mode == ReplyMode::On
            && !session.caller.is_node()
        {
            let reply = out.split_off(reply_from);
            session.client.mailbox.take_up_to(received, out);
            reply_from = out.len();
            out.extend_from_slice(&reply);
        }

        self.ks.end_transaction(out.get(reply_from..).unwrap_or_default());
        let is_forwarded_noop_write = self.conditions.caller.is_node()
            && self.ks.written_slots().is_empty()
            && commands.iter().any(|queued| queued.has_flags(Flags::WRITE));
        if is_forwarded_noop_write && let Some(slot) = slot_of_first_single_slot_command(commands) {
            self.ks.remember_noop_write_reply(slot, &out[reply_from..]);
        }

        if self.conditions.is_clustered {
            self.record_write_positions(session);
        }
        let invalidates = self.take_shield_invalidation(out);
        if is_guarded || invalidates {
            let writes = commands.iter().filter(|queued| queued.has_flags(Flags::WRITE));
            self.append_noop_effects(writes.map(|queued| (queued.db, queued.command.spec, &queued.args)), invalidates);
            self.hold_reply_for_acks(reply_from..out.len(), invalidates);
        }
        Ok(Outcome::Done)
    }

    /// Checks the quorum and the replicas for each write of a transaction. Returns where to retry the transaction if it
    /// must wait for a new replica.
    fn check_quorum_and_replicas_for_all(
        &mut self,
        commands: &[QueuedCommand<'_>],
    ) -> Result<Option<ExecutionTarget>, CommandError> {
        for queued in commands.iter().filter(|queued| queued.has_flags(Flags::WRITE)) {
            if let Some(ExecutionTarget::Owner(slot)) =
                self.check_quorum_and_replicas(queued.db, queued.command.spec, &queued.args)?
            {
                return Ok(Some(ExecutionTarget::Unit(slot)));
            }
        }
        Ok(None)
    }

    /// Locks the shards of all queued commands and watched keys. Locks all shards if a command walks the keyspace, or
    /// if a script runs on a single node, where it may use any key.
    fn lock_transaction_shards(&mut self, session: &mut Session, commands: &[QueuedCommand<'_>]) -> Result<(), Busy> {
        let mut shards = Vec::new();
        for queued in commands {
            let needs_all_shards = uses_all_slots(queued.db, queued.command.spec, &queued.args)
                || queued.has_flags(Flags::RUNS_COMMANDS) && self.is_alone();
            if needs_all_shards {
                return self.ks.lock(ShardsToLock::All);
            }
            append_shards_of_keys(queued.db, queued.command.spec, &queued.args, &mut shards);
        }

        if shards.iter().any(|shard| *shard != shards[0]) && self.is_alone() {
            self.node.record_cluster_incompatibility(session, session.db, "exec", ObstacleCause::Isolation, None);
        }

        for (db, key) in session.watch.iter().flat_map(|watch| watch.keys.keys()) {
            shards.push(self.node.store.key(*db, key).shard());
        }
        self.ks.lock(ShardsToLock::Many(&mut shards))
    }

    /// Whether a watched key that existed when the watch started has expired since.
    fn any_watched_key_expired(&mut self, watch: &Watch) -> bool {
        watch.keys.iter().any(|((db, bytes), was_live)| {
            self.ks.select_db(*db);
            let key = self.ks.key(bytes);
            *was_live && !self.ks.exists(&key) && self.ks.peek_including_expired(&key).is_some()
        })
    }
}

/// The slot of the first command whose keys are all in one slot.
fn slot_of_first_single_slot_command(commands: &[QueuedCommand<'_>]) -> Option<u16> {
    commands.iter().find_map(|queued| match slots_of(queued.db, queued.command.spec, &queued.args, |_| {}) {
        Slots::One(slot) => Some(slot),
        _ => None,
    })
}
