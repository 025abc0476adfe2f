//! Decides which node executes a command: this node, the owner of the command's slot, or several nodes.

use rondache_node::session::Session;
use rondache_peers::{applications::Call, obstacles::ObstacleCause};
use rondache_protocol::{
    command::{CommandSpec, ConnectionEffect, Flags, Group, Merge, Spread},
    slot::Database,
};
use rondache_request::{
    args::Args,
    error::CommandError,
    keys::{Slots, Split, slots_of, split_of, subcommand_or_own_spec, uses_all_slots, whole_database_slot_for},
};
use rondache_store::scan::SlotCursor;

use super::execute::{Executor, PreparedCommand};
use crate::handlers::{generic, registry};

/// The error for keys in several slots. It begins with Redis Cluster's text, which clients check.
pub(crate) const CROSS_SLOT: CommandError = CommandError::coded(
    "CROSSSLOT Keys in request don't hash to the same slot. Give them a common hash tag, such as {user:1}, or use a \
     whole database (by default 8 to 15), where any keys go together",
);

/// Where a command runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExecutionTarget {
    /// On this node.
    Here,
    /// On this node, once the earlier requests of the batch have their replies.
    Held,
    /// At the owner of this slot. The owner may be this node: a local request takes this route if an earlier request
    /// for the slot still waits, so that it does not overtake that request.
    Owner(u16),
    /// At the owner of this slot, as a transaction.
    Unit(u16),
    /// At the owners of several slots, as one transaction for each.
    Units,
    /// Split into one request per slot, as for MGET.
    Split(Split),
    /// As for BLPOP over several slots: at the owner of the first key that has an element.
    FirstReady,
    /// A RENAME across slots: in steps, at the owners of its two keys.
    Rename,
    /// On every node.
    Everywhere(Merge),
    /// At all owners, so that each slot is covered exactly once.
    AllSlots(Merge),
}

impl Executor<'_, '_> {
    /// Decides where a command runs. The result may change until the shards are locked, so this must be called again
    /// afterwards. `reads_replica`: it may run on this node's replicas, too.
    #[inline(always)]
    pub(crate) fn route_command(
        &self,
        spec: &'static CommandSpec,
        planned: &PreparedCommand<'_>,
        reads_replica: bool,
    ) -> Result<ExecutionTarget, CommandError> {
        // Most parts of a split MGET have one key.
        if (spec.single_key || planned.hashed.all.len() == 1)
            && let Some(first) = &planned.hashed.first
            && spec.group != Group::PubSub
        {
            return Ok(self.route_to_slot(first.slot, reads_replica));
        }
        match self.route_general_case(spec, planned, reads_replica) {
            Err(_) | Ok(ExecutionTarget::FirstReady | ExecutionTarget::Rename) if self.is_alone() => {
                Ok(ExecutionTarget::Here)
            }
            routed => routed,
        }
    }

    /// Whether a command may use any keys, because this node has no other members.
    #[inline]
    pub(super) fn is_alone(&self) -> bool {
        !self.conditions.is_clustered || self.node.cluster.routing.is_alone()
    }

    #[inline]
    fn route_to_slot(&self, slot: u16, reads_replica: bool) -> ExecutionTarget {
        if self.can_run_slot_here(slot, reads_replica) { ExecutionTarget::Here } else { ExecutionTarget::Owner(slot) }
    }

    /// Whether this node executes a slot's commands, and no earlier request of the batch waits for the slot's owner.
    #[inline]
    fn can_run_slot_here(&self, slot: u16, reads_replica: bool) -> bool {
        let routing = &self.node.cluster.routing;
        (routing.is_mine(slot) || reads_replica && routing.is_replica(slot)) && !self.scratch.refused.contains(slot)
    }

    fn route_general_case(
        &self,
        spec: &'static CommandSpec,
        planned: &PreparedCommand<'_>,
        reads_replica: bool,
    ) -> Result<ExecutionTarget, CommandError> {
        if registry::publishes(spec) {
            return Ok(if self.conditions.holds_messages { ExecutionTarget::Held } else { ExecutionTarget::Here });
        }

        let db = self.ks.database();
        let args = &planned.args;
        if let Some(place) = self.route_keyspace_command(db, spec, args)? {
            return Ok(place);
        }

        let mut runs_here = true;
        let mut visit = |slot| runs_here &= self.can_run_slot_here(slot, reads_replica);
        let mut slots = Slots::None;
        if planned.hashed.all.is_empty() || spec.group == Group::PubSub {
            slots = slots_of(db, spec, args, visit);
        } else {
            for key in planned.hashed.all {
                visit(key.slot);
                slots.add(key.slot);
            }
        }

        match slots {
            Slots::None => Ok(ExecutionTarget::Here),
            Slots::One(_) if runs_here => Ok(ExecutionTarget::Here),
            Slots::One(slot) => Ok(ExecutionTarget::Owner(slot)),
            Slots::Many => match split_of(spec, args) {
                Some(_) if runs_here => Ok(ExecutionTarget::Here),
                Some(split) => Ok(ExecutionTarget::Split(split)),
                None if spec.spread == Spread::FirstReady => Ok(ExecutionTarget::FirstReady),
                None if generic::rename_steps::may_cross_slots(self.settings, spec, args) => {
                    Ok(ExecutionTarget::Rename)
                }
                // A key lacks its value, as in `MSET a 1 b`. Run it here, so that the handler returns the arity error.
                None if spec.has_key_without_value(args.len()) => Ok(ExecutionTarget::Here),
                None => Err(CROSS_SLOT),
            },
        }
    }

    /// On a single node, notes a command that a cluster would refuse, to warn the operator. Scripts are noted
    /// when they run.
    #[inline(never)]
    pub(super) fn record_if_cluster_would_refuse(
        &self,
        session: &mut Session,
        spec: &'static CommandSpec,
        planned: &PreparedCommand<'_>,
    ) {
        let always_works = matches!(spec.spread, Spread::Split(_) | Spread::FirstReady | Spread::AllNodes(_));
        if !always_works
            && !spec.flags.contains(Flags::RUNS_COMMANDS)
            && let Err(refusal) = self.route_general_case(spec, planned, false)
        {
            self.report_cluster_refusal(session, spec, &planned.args, refusal);
        }
    }

    /// Records a command that a cluster refuses, for `rondache doctor`. Returns the error for the client.
    #[cold]
    #[inline(never)]
    pub(super) fn report_cluster_refusal(
        &self,
        session: &mut Session,
        spec: &CommandSpec,
        args: &Args<'_>,
        refusal: CommandError,
    ) -> CommandError {
        let mut names_a_database = false;
        spec.databases.for_each_index(args.len(), |index| args.get(index), |_| names_a_database = true);
        let cause = match spec.flags.contains(Flags::WHOLE_KEYSPACE) {
            // Do not record WAIT: it is refused only for invalid arguments, which has nothing to do with the cluster.
            _ if spec.waits_for_replicas() => return refusal,
            _ if names_a_database => ObstacleCause::NeedsOneNode,
            false => ObstacleCause::SeveralSlots,
            true if spec.has_keys() => ObstacleCause::UnnamedKeys,
            true if spec.may_use_unnamed_keys() => ObstacleCause::AllKeys,
            true => ObstacleCause::NeedsOneNode,
        };

        let call = Call::of_command(spec, args, &session.client.facts().lib_name);
        self.node.record_cluster_incompatibility(session, session.db_for_next_command(), spec.name, cause, Some(&call));

        let needs_remedy = cause != ObstacleCause::NeedsOneNode && !self.is_alone();
        if needs_remedy { self.node.explain_refusal(refusal, &call) } else { refusal }
    }

    /// Decides where a command runs that uses keys it does not name, such as KEYS. Returns `None` if it is routed by
    /// its keys as usual.
    fn route_keyspace_command(
        &self,
        db: Database,
        spec: &'static CommandSpec,
        args: &Args<'_>,
    ) -> Result<Option<ExecutionTarget>, CommandError> {
        let place = match subcommand_or_own_spec(spec, args).spread {
            _ if whole_database_slot_for(db, spec).is_some() => return Ok(None),
            Spread::AllNodes(_) | Spread::AllSlots(_) if self.conditions.caller.is_node() => ExecutionTarget::Here,
            Spread::AllNodes(Merge::Replicas) => {
                generic::wait::validate_args(args)?;
                if self.node.cluster.routing.has_live_peers() {
                    ExecutionTarget::Everywhere(Merge::Replicas)
                } else {
                    ExecutionTarget::Here
                }
            }
            Spread::AllNodes(merge) => ExecutionTarget::Everywhere(merge),
            Spread::AllSlots(merge) => ExecutionTarget::AllSlots(merge),
            Spread::Cursor => self.route_to_slot(SlotCursor::parse(args.get(1)).slot, false),
            Spread::Never => {
                return Err(CommandError::err(format_args!(
                    "{} is not allowed in a cluster: every node would have to run it at once",
                    spec.name.to_ascii_uppercase()
                )));
            }
            _ if spec.has_keys() && uses_all_slots(db, spec, args) => {
                return Err(CommandError::err(
                    "SORT with BY or GET patterns is not allowed in a cluster: the keys that they name may be on other \
                     nodes. Use a whole database",
                ));
            }
            _ => return Ok(None),
        };
        Ok(Some(place))
    }

    /// Decides where a transaction runs. `slots` covers its keys and the client's watched keys. `watched` covers only
    /// the watched keys.
    pub(crate) fn route_transaction_slots(
        &self,
        slots: Slots,
        watched: Slots,
    ) -> Result<ExecutionTarget, CommandError> {
        match slots {
            Slots::Many if self.is_alone() => Ok(ExecutionTarget::Here),
            // The watched keys must share a slot, because one owner decides for the whole transaction whether they have
            // changed.
            Slots::Many if watched == Slots::Many || self.conditions.caller.is_node() => Err(CROSS_SLOT),
            Slots::Many => Ok(ExecutionTarget::Units),
            Slots::One(slot) if !self.can_run_slot_here(slot, false) => Ok(ExecutionTarget::Unit(slot)),
            _ => Ok(ExecutionTarget::Here),
        }
    }

    /// Checks that a command may be part of a transaction: all of its keys must be in one slot, unless it can be split,
    /// and it must not concern all nodes.
    pub(crate) fn check_allowed_in_cluster_transaction(
        &self,
        db: Database,
        spec: &'static CommandSpec,
        args: &Args<'_>,
    ) -> Result<(), CommandError> {
        let is_cross_slot =
            !spec.single_key && split_of(spec, args).is_none() && slots_of(db, spec, args, |_| {}) == Slots::Many;
        if is_cross_slot {
            return Err(CROSS_SLOT);
        }
        if spec.flags.contains(Flags::WHOLE_KEYSPACE) && self.route_keyspace_command(db, spec, args)?.is_some() {
            return Err(CommandError::err(format_args!(
                "{} is not allowed in a transaction in a cluster: it concerns every node",
                spec.name.to_ascii_uppercase()
            )));
        }
        Ok(())
    }
}

/// Whether a command without keys concerns the client's connection or its node, so that it must run at the entry node.
pub(super) fn must_run_on_entry_node(spec: &CommandSpec) -> bool {
    match spec.group {
        Group::Connection => !matches!(spec.connection, ConnectionEffect::Probes | ConnectionEffect::Selects),
        Group::PubSub => !spec.flags.contains(Flags::MAY_REPLICATE),
        Group::Server | Group::Cluster => true,
        _ => false,
    }
}

/// Whether a command changes how the later commands of its connection are run, or their replies written.
pub(super) const fn changes_session(spec: &CommandSpec) -> bool {
    use ConnectionEffect::{Configures, LogsIn, Monitors, Subscribes};
    matches!(spec.connection, Configures | LogsIn | Monitors | Subscribes)
}
