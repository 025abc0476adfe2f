//! Keeps [late](rondache_peers::routing::guard) writes from running. They could undo newer ones.

use std::time::Duration;

use rondache_node::session::{Session, transaction::Transaction};
use rondache_protocol::command::{CommandSpec, Flags};
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
    failure::ForwardFailure,
    keys::subcommand_or_own_spec,
    timeout,
};
use rondache_system::clock;

use super::execute::{Executor, Outcome};

/// Cluster clients repeat a command after `TRYAGAIN` by themselves, and ioredis does so even if it has timed out.
const CLUSTER_CLIENT_ERROR: CommandError = CommandError::coded(
    "UNKNOWN This node was paused while the write waited, so the write may be outdated; this attempt was not executed",
);

impl Executor<'_, '_> {
    /// Whether the session's requests have waited while this node was away.
    #[inline(always)]
    pub(super) fn is_late(&self, session: &Session) -> bool {
        self.conditions.is_clustered && session.input_since < self.node.cluster.guard.away_until()
    }

    /// Refuses a late write. A blocking one times out instead, unless its client is still waiting. `None`: the caller
    /// runs the command.
    #[cold]
    pub(super) fn intercept_late_command(
        &mut self,
        session: &mut Session,
        spec: &'static CommandSpec,
        args: &Args<'_>,
        out: &mut Vec<u8>,
    ) -> Result<Option<Outcome>, CommandError> {
        if !changes_keys_or_catalog(spec, args) {
            return Ok(None);
        }
        if !timeout::may_block(spec, args) {
            return Err(if session.caller.is_redirected() {
                CLUSTER_CLIENT_ERROR
            } else {
                ForwardFailure::Late.into()
            });
        }
        if self.is_still_awaited(session, timeout::timeout(spec, args)) {
            return Ok(None);
        }

        let reply_from = out.len();
        self.reply_writer(session, out).null_array();
        self.apply_reply_mode(session, reply_from, out);
        Ok(Some(Outcome::Done))
    }

    fn is_still_awaited(&self, session: &Session, timeout: Option<Duration>) -> bool {
        let now = clock::boot_time();
        let waited_max = Duration::from_millis(now.ms_since(self.node.cluster.guard.long_gap_start(now)));
        // A command that follows its slot carries only the rest of its timeout.
        let was_blocked = session.previous_queue_position() != 0;

        !session.has_hung_up && (was_blocked || timeout.is_none_or(|timeout| timeout > waited_max))
    }

    /// Aborts a late transaction as a whole, if it writes.
    pub(super) fn check_late_transaction(&self, session: &Session, transaction: &Transaction) -> CommandResult {
        if self.is_late(session) && transaction.specs().any(|(spec, args)| changes_keys_or_catalog(spec, &args)) {
            let text = format!("EXECABORT Transaction discarded because of: {}", ForwardFailure::Late);
            return Err(CommandError::Other(text.into()));
        }
        Ok(())
    }
}

fn changes_keys_or_catalog(spec: &'static CommandSpec, args: &Args<'_>) -> bool {
    let subcommand = subcommand_or_own_spec(spec, args);
    let changes_catalog = matches!(
        (spec.name, subcommand.name),
        ("acl", "setuser" | "deluser" | "load") | ("config", "set") | ("shield", "set" | "del")
    );

    subcommand.flags.contains(Flags::WRITE) || changes_catalog
}
