//! The checks before a command: the connection's state, the login and the user's permissions. Only the entry node
//! checks permissions.

use rondache_acl::{call::Call, log::Context};
use rondache_node::session::{
    Session,
    transaction::{Transaction, end},
};
use rondache_peers::{applications, obstacles::ObstacleCause};
use rondache_protocol::{
    command::{CommandSpec, ConnectionEffect, Flags},
    slot::Database,
};
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
    keys::{Slots, selected_db, slots_of, subcommand_or_own_spec},
    table::LastCommand,
};

use super::{
    blocking,
    execute::{Executor, Outcome, PreparedCommand},
    place::{CROSS_SLOT, changes_session},
};
use crate::handlers::{
    acl::write_to_audit_log, connection, ctx::Command, resolve_subcommand, scripting, sentinel, server::debug,
};

/// The flags of commands that CLIENT PAUSE … WRITE delays.
const WRITE_PAUSE_FLAGS: Flags = Flags::WRITE.union(Flags::MAY_REPLICATE);

impl Executor<'_, '_> {
    /// Applies the state of the connection and the node to a command: refuses it, delays it, queues it in the open
    /// transaction, or executes that transaction at EXEC. Also shows it to MONITOR. `None`: the caller runs it.
    #[cold]
    pub(crate) fn intercept_by_session_state(
        &mut self,
        session: &mut Session,
        command: &Command,
        index: u16,
        args: &Args<'_>,
        out: &mut Vec<u8>,
    ) -> Result<Option<Outcome>, CommandError> {
        let spec = command.spec;
        self.check_login(session, spec)?;
        if session.caller.is_on_sentinel_port() {
            return Ok(None);
        }

        if let Some(refusal) =
            self.node.scripts.busy.busy_error_for(spec.flags | subcommand_or_own_spec(spec, args).flags)
        {
            if spec.connection == ConnectionEffect::Executes && session.transaction.is_some() {
                // A client that has sent EXEC assumes that its transaction is over, whatever the reply is.
                end(session, self.ks);
                return Err(CommandError::Other(
                    format!("EXECABORT Transaction discarded because of: {refusal}").into(),
                ));
            }
            return Err(refusal);
        }

        // Only a single node replies `LOADING`. In a cluster, requests wait until their slot is loaded.
        let is_loading = self.node.snapshots.is_loading() && !self.conditions.is_clustered;
        if is_loading && !subcommand_or_own_spec(spec, args).flags.contains(Flags::LOADING) {
            return Err(CommandError::coded("LOADING Redis is loading the dataset in memory"));
        }

        if session.is_resp2_subscriber() && !spec.connection.is_allowed_while_subscribed() {
            let prefix = match spec.connection {
                ConnectionEffect::Executes => "EXECABORT Transaction discarded because of:",
                _ => "ERR",
            };
            let name = LastCommand::of(index, args).name();
            let allowed = "(P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET";
            let text = format!("{prefix} Can't execute '{name}': only {allowed} are allowed in this context");
            return Err(CommandError::Other(text.into()));
        }

        if self.is_paused_for(session, spec, args) {
            return Ok(Some(Outcome::Paused));
        }

        if session.transaction.is_none() {
            self.node.monitor_command(session, spec, args);
            return Ok(None);
        }

        if subcommand_or_own_spec(spec, args).flags.contains(Flags::NO_MULTI) {
            let name = LastCommand::of(index, args).name();
            return Err(CommandError::err(format_args!("Command '{name}' not allowed inside a transaction")));
        }
        match spec.connection {
            ConnectionEffect::Executes => self.run_exec(session, spec, index, args, out),
            effect if !effect.is_queued_in_transaction() => {
                self.node.monitor_command(session, spec, args);
                Ok(None)
            }
            _ => self.queue_in_transaction(session, spec, index, args, out),
        }
    }

    fn run_exec(
        &mut self,
        session: &mut Session,
        spec: &'static CommandSpec,
        index: u16,
        args: &Args<'_>,
        out: &mut Vec<u8>,
    ) -> Result<Option<Outcome>, CommandError> {
        self.stats.count_call(index);
        let reply_from = out.len();
        let result = self.exec(session, out);
        // MONITOR shows EXEC after the commands of the transaction.
        self.node.monitor_command(session, spec, args);

        let outcome = result?;
        if !matches!(outcome, Outcome::Done) {
            return Ok(Some(outcome));
        }

        self.apply_reply_mode(session, reply_from, out);
        if self.ks.has_ready_keys() {
            blocking::serve_clients_of_ready_keys(self);
        }
        Ok(Some(Outcome::Done))
    }

    /// Checks a command, adds it to the open transaction, and replies `QUEUED`.
    fn queue_in_transaction(
        &mut self,
        session: &mut Session,
        spec: &'static CommandSpec,
        index: u16,
        args: &Args<'_>,
        out: &mut Vec<u8>,
    ) -> Result<Option<Outcome>, CommandError> {
        if spec.flags.contains(Flags::PROTECTED) {
            // Check `enable-debug-command` now, not only at EXEC. With `local` it depends on the client's address, and
            // the transaction may run on another node, which does not know that address.
            debug::check_allowed(self.settings, &session.client)?;
        }

        let needs_room = spec.flags.contains(Flags::DENYOOM) && self.node.memory.is_limited();
        if needs_room && !self.make_room() {
            return Err(CommandError::OutOfMemory);
        }

        if let Some(db) = selected_db(spec, args) {
            // Check the SELECT now, because it must not fail at EXEC. The commands after it are checked, and their
            // shards are locked, as if it had succeeded.
            connection::check_may_select(self.node, session, db)?;
        }

        let db = self.node.store.database(session.db_for_next_command());
        if !session.is_redirected(&self.node.store) || spec.is_flush() {
            let queued = self
                .check_allowed_in_cluster_transaction(db, spec, args)
                .map_err(|refusal| self.report_cluster_refusal(session, spec, args, refusal));
            let checked = queued.and_then(|()| self.check_session_change(session, db, spec, args));
            if !self.is_alone() {
                checked?;
            }
        }
        if session.is_redirected(&self.node.store) {
            self.check_transaction_redirect(session, std::iter::once((db, spec, *args)))?;
        }

        let Some(transaction) = &mut session.transaction else { return Ok(None) };
        let len = transaction.bytes() + args.encoded_len();
        self.node.memory.check_value_fits(len, len)?;
        Transaction::queue(transaction, index, args, self.settings.query_buffer_len_max)?;
        {
            let mut facts = session.client.facts();
            facts.queued = Some(transaction.len());
            facts.queued_bytes = transaction.bytes();
        }

        let reply_from = out.len();
        self.reply_writer(session, out).simple("QUEUED");
        self.apply_reply_mode(session, reply_from, out);
        Ok(Some(Outcome::Done))
    }

    /// Refuses a transaction that has keys and also changes connection state (like HELLO). Such a transaction may run
    /// on another node, which cannot change the client's connection.
    fn check_session_change(
        &self,
        session: &mut Session,
        db: Database,
        spec: &'static CommandSpec,
        args: &Args<'_>,
    ) -> CommandResult {
        let is_watching = session.watch.is_some() || session.remote.watched != Slots::None;
        let Some(transaction) = &mut session.transaction else { return Ok(()) };

        let changes_session = changes_session(subcommand_or_own_spec(spec, args));
        transaction.changes_session |= changes_session;
        transaction.has_keys =
            transaction.has_keys || is_watching || !changes_session && slots_of(db, spec, args, |_| {}) != Slots::None;

        if transaction.has_keys && transaction.changes_session {
            let name = "a transaction with keys that changes its connection's state";
            self.node.record_cluster_incompatibility(session, session.db, name, ObstacleCause::NeedsOneNode, None);
            return Err(CommandError::err(
                "a transaction with keys cannot change the state of its connection in a cluster: send HELLO, SUBSCRIBE, \
                 CLIENT TRACKING and their like before MULTI",
            ));
        }
        Ok(())
    }

    /// Whether CLIENT PAUSE delays the command.
    fn is_paused_for(&self, session: &Session, spec: &'static CommandSpec, args: &Args<'_>) -> bool {
        let pause = &self.node.pause;
        let may_write = |spec, args: &Args<'_>| {
            subcommand_or_own_spec(spec, args).flags.intersects(WRITE_PAUSE_FLAGS)
                && !scripting::declares_no_writes(self.node, spec, args)
        };
        let queued =
            || session.transaction.iter().flat_map(|open| open.specs()).any(|(spec, args)| may_write(spec, &args));
        let writes = || may_write(spec, args) || spec.connection == ConnectionEffect::Executes && queued();
        self.conditions.began_paused && writes()
            || pause.may_be_active() && pause.delays_command(writes(), self.ks.now())
    }

    /// Refuses a command of a client that must log in first.
    #[inline]
    pub(crate) fn check_login(&self, session: &Session, spec: &CommandSpec) -> CommandResult {
        let must_log_in =
            !session.login.is_authenticated && !self.settings.users.default_user().allows_login_without_password();
        match must_log_in && !spec.flags.contains(Flags::NO_AUTH) {
            true => Err(CommandError::NoAuth),
            false => Ok(()),
        }
    }

    /// Checks the permissions for a restricted user's command, or for an audited command. Returns whether the command
    /// belongs in the audit log.
    pub(crate) fn check_access(
        &mut self,
        session: &Session,
        command: &Command,
        args: &Args<'_>,
    ) -> Result<bool, CommandError> {
        self.check_login(session, command.spec)?;
        if !command.spec.subcommands.is_empty() && args.len() > 1 {
            // Reject an unknown subcommand before the ACL check. Client libraries probe for newer ones, which should
            // not fill ACL LOG.
            resolve_subcommand(command.spec, args)?;
        }
        let call = Call::new(command.index, args, session.db_for_next_command());
        if !call.spec().accepts_arg_count(args.len()) {
            // Check the arity first, or the ACL check would look for keys in missing arguments.
            return Err(CommandError::Arity(call.name()));
        }

        let is_open = session.caller.is_on_sentinel_port() && sentinel::is_open_to_all_users(args);
        if let Some(user) = session.login.user.as_ref().filter(|_| session.login.is_restricted && !is_open)
            && let Err(denial) = user.check(&call)
        {
            let is_script = call.spec().flags.contains(Flags::RUNS_COMMANDS);
            if is_script && self.node.record_denied_probe(session, &applications::Call::of_script(args)) {
                return Err(CROSS_SLOT);
            }

            let context = if session.transaction.is_some() { Context::Multi } else { Context::TopLevel };
            return Err(self.node.deny(&session.client, user, &call, denial, context));
        }
        Ok(call.spec().flags.contains(Flags::AUDITED) && !self.conditions.caller.is_node())
    }

    /// Adds an administrative command to the audit log, after it has run or was sent to other nodes.
    #[inline]
    pub(crate) fn audit_if_flagged(&self, session: &mut Session, planned: &PreparedCommand<'_>) {
        if std::mem::take(&mut session.login.needs_audit_line)
            && let Some(index) = planned.index
        {
            write_to_audit_log(self.node, session, index, &planned.args);
        }
    }
}

/// Whether a quick ACL check already allows a restricted user's command, so that the full check can be skipped. Not
/// inlined, because that would slow the commands of unrestricted users.
#[inline(never)]
pub(super) fn is_allowed_by_acl_fast_path(session: &Session, command: &Command, args: &Args<'_>) -> bool {
    session.login.is_authenticated
        && session.login.user.as_ref().is_some_and(|user| user.allows_fast_path(command.index, command.spec, args))
}
