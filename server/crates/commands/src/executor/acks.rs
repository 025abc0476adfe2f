//! Conditions for a write: a quorum (`partition-policy`), replicas that acknowledge it (`write-acks`), and no
//! replica that is far behind.

use std::ops::Range;

use rondache_config::settings::Settings;
use rondache_node::{Node, session::Session, state::unacked::UnackedWrite};
use rondache_protocol::{
    command::{CommandSpec, Flags},
    slot::Database,
};
use rondache_request::{
    args::Args,
    error::CommandError,
    keys::{SlotSet, Slots, slots_of, split_of, whole_database_slot_for},
};
use rondache_store::keyspace::WrittenSlot;

use super::{execute::Executor, place::ExecutionTarget};

/// The error for a write without a quorum. It starts with Redis Cluster's text.
const NO_QUORUM_ERROR: CommandError = CommandError::coded(
    "CLUSTERDOWN The cluster is down and only accepts read commands: this node sees no majority of the members, and \
     partition-policy is 'majority'; nothing was executed",
);

fn too_few_replicas_error(in_sync: usize, wanted: usize) -> CommandError {
    CommandError::Other(
        format!(
            "NOREPLICAS Not enough good replicas to write: {in_sync} in sync, and write-acks is {wanted}; nothing was executed. \
             Start more nodes, or lower write-acks"
        )
        .into(),
    )
}

/// Whether a write may be refused, or may have to wait for replicas.
pub(super) fn writes_need_replication_checks(node: &Node, settings: &Settings) -> bool {
    settings.cluster.write_acks > 0
        || !node.cluster.may_write()
        || node.memory.has_replica_out_of_memory()
        || node.cluster.awaited.has_lagging_replica()
}

impl Executor<'_, '_> {
    /// Checks whether a write may run now (`Ok(None)`). Its shards must be locked. If the write must wait for a new
    /// replica, requests that replica with priority, and returns where to retry. Fails without a required quorum, if a
    /// replica is out of memory, or if there are too few replicas and waiting is not possible.
    #[cold]
    pub(super) fn check_quorum_and_replicas(
        &mut self,
        db: Database,
        spec: &'static CommandSpec,
        args: &Args<'_>,
    ) -> Result<Option<ExecutionTarget>, CommandError> {
        if !self.node.cluster.may_write() {
            return Err(NO_QUORUM_ERROR);
        }

        let awaited = &self.node.cluster.awaited;
        let wanted = self.settings.cluster.write_acks;
        if spec.is_flush() && whole_database_slot_for(db, spec).is_none() {
            return self.check_replicas_for_flush(wanted);
        }

        let mut fewest = wanted;
        let mut is_full = false;
        let slots = slots_of(db, spec, args, |slot| {
            if self.ks.holds(usize::from(slot) % rondache_store::SHARDS) {
                let replicas = self.ks.listed_replica_count(slot);
                if replicas < wanted {
                    awaited.insert(slot);
                }
                fewest = fewest.min(replicas);
                is_full |= self.ks.has_replica_out_of_memory(slot);
            }
        });

        if is_full && spec.flags.contains(Flags::DENYOOM) {
            return Err(CommandError::OutOfMemory);
        }
        if slots == Slots::None || fewest >= wanted {
            return Ok(None);
        }

        let place = match slots {
            Slots::One(slot) => Some(ExecutionTarget::Owner(slot)),
            _ => split_of(spec, args).map(ExecutionTarget::Split),
        };
        match place {
            Some(place) if self.conditions.is_clustered && awaited.achievable_replica_count() >= wanted => {
                Ok(Some(place))
            }
            _ => Err(too_few_replicas_error(fewest, wanted)),
        }
    }

    /// Checks that all slots of this node have `wanted` replicas, before a command empties them. Returns `Some` if the
    /// command must wait for new replicas.
    fn check_replicas_for_flush(&mut self, wanted: usize) -> Result<Option<ExecutionTarget>, CommandError> {
        let awaited = &self.node.cluster.awaited;
        let mut lacking = Vec::new();
        let mut fewest = wanted;
        self.ks.for_each_served_slot(|shard, slot| {
            let replicas = shard.listed_replica_count(slot);
            if replicas < wanted {
                lacking.push(slot);
            }
            fewest = fewest.min(replicas);
        });

        lacking.iter().for_each(|slot| awaited.insert(*slot));
        match lacking.is_empty() {
            true => Ok(None),
            // Defer the flush until the slots in `lacking` have enough replicas. The flush came from an entry node,
            // which sends it to every owner, and will send it to this node again.
            false if self.conditions.caller.is_node() && awaited.achievable_replica_count() >= wanted => {
                Ok(Some(ExecutionTarget::Here))
            }
            false => Err(too_few_replicas_error(fewest, wanted)),
        }
    }

    /// Whether the running command empties all slots of this node.
    pub(super) fn empties_all_slots(&self, spec: &CommandSpec) -> bool {
        spec.is_flush() && whole_database_slot_for(self.ks.database(), spec).is_none()
    }

    /// Makes the reply of FLUSHALL, FLUSHDB or INVALIDATE wait for the acknowledgements of all slots. If `invalidates`
    /// is set, it waits even with `write-acks 0`, for the slots that have a replica.
    #[cold]
    pub(super) fn hold_flush_reply_for_acks(&mut self, reply: Range<usize>, invalidates: bool) {
        let wanted = self.settings.cluster.write_acks;
        let nth = self.served.map(|served| served.nth);
        let needs_no_acks = wanted == 0 && !invalidates && !self.node.cluster.awaited.has_lagging_replica();
        if needs_no_acks {
            return;
        }

        let mut listed = Vec::new();
        let mut lagging = Vec::new();
        self.ks.for_each_served_slot(|shard, slot| {
            let written = WrittenSlot { slot, at: shard.position(slot) };
            listed.push((written, shard.listed_replica_stream_positions(slot)));
            lagging.push((written, shard.lagging_stream_positions(slot)));
        });
        listed.retain(|(_, replicas)| wanted > 0 || invalidates && !replicas.is_empty());
        lagging.retain(|(_, replicas)| !replicas.is_empty());

        let group = |slots: Vec<_>| UnackedWrite::group_by_replicas(slots.into_iter(), wanted.max(1), &reply, nth);
        self.scratch.unacked.extend(group(listed));
        self.scratch.unacked.extend(group(lagging).into_iter().map(UnackedWrite::for_lagging_replicas));
    }

    /// Returns and resets the flag that the last command has deleted or replaced a shielded key. If `true`, the reply
    /// must wait for a replica, or a failover could revive the stale value. Always `false` on a single node.
    #[inline]
    pub(super) fn take_shield_invalidation(&mut self, out: &mut Vec<u8>) -> bool {
        if !self.ks.take_invalidation_flag() || !self.conditions.is_clustered {
            return false;
        }
        // Copy the long strings that the replies only refer to into `out`, because only `out` is kept while the replies
        // wait for a replica.
        if let Some(long) = self.long.take().filter(|long| !long.is_empty()) {
            long.copy_into(out);
        }
        true
    }

    /// Makes writes that changed nothing wait for the replicas, too. Appends a no-op effect to each unchanged slot, so
    /// that [`Executor::hold_reply_for_acks`] has something to wait for. Suppose a DEL finds no key because of an
    /// earlier DEL that no replica has yet: a failover would bring the key back. A DEL may also find no key because
    /// this node has lost the slot without knowing it.
    #[cold]
    pub(super) fn append_noop_effects<'a>(
        &mut self,
        writes: impl IntoIterator<Item = (Database, &'static CommandSpec, &'a Args<'a>)>,
        invalidates: bool,
    ) {
        let needs_no_acks =
            self.settings.cluster.write_acks == 0 && !invalidates && !self.node.cluster.awaited.has_lagging_replica();
        if needs_no_acks {
            return;
        }

        let mut written = SlotSet::default();
        self.ks.written_slots().iter().for_each(|write| written.insert(write.slot));
        for (db, spec, args) in writes {
            slots_of(db, spec, args, |slot| {
                if !written.contains(slot) {
                    written.insert(slot);
                    self.ks.append_empty_effect(slot);
                }
            });
        }
    }

    /// Makes the last write's reply wait for the replicas' acknowledgements. The shards must be locked. With
    /// `invalidates` (a shielded key was deleted or replaced), it waits even with `write-acks 0`, if the slot has a
    /// replica.
    #[cold]
    pub(super) fn hold_reply_for_acks(&mut self, reply: Range<usize>, invalidates: bool) {
        let wanted = self.settings.cluster.write_acks;
        let nth = self.served.map(|served| served.nth);
        let unacked = &mut self.scratch.unacked;
        let may_lag = self.node.cluster.awaited.has_lagging_replica();

        self.ks.drain_written_slots(|shard, written| {
            let waiting_for = |replicas| UnackedWrite {
                written,
                others: Vec::new(),
                replicas,
                wanted: wanted.max(1),
                reply: reply.clone(),
                nth,
                is_lost: false,
                is_optional: wanted == 0,
            };

            let listed = shard.listed_replica_stream_positions(written.slot);
            if wanted > 0 || invalidates && !listed.is_empty() {
                unacked.push(waiting_for(listed));
            }

            let lagging = if may_lag { shard.lagging_stream_positions(written.slot) } else { Vec::new() };
            if !lagging.is_empty() {
                unacked.push(waiting_for(lagging).for_lagging_replicas());
            }
        });
    }

    /// Appends the first attempt's stored reply for a retried write. The reply waits for the replicas that `write-acks`
    /// requires.
    #[cold]
    pub(super) fn replay_reply(&mut self, session: &mut Session, slot: u16, reply: &[u8], out: &mut Vec<u8>) {
        let from = out.len();
        out.extend_from_slice(reply);
        self.ks.clear_written_slots();
        self.ks.note_retried_write(slot);
        self.record_write_positions(session);
        // With shield rules, wait for a replica even with `write-acks 0`: the first attempt may have changed a shielded
        // key.
        let may_invalidate = self.ks.is_shielding();
        if self.conditions.guards_writes || may_invalidate {
            self.hold_reply_for_acks(from..out.len(), may_invalidate);
        }
    }
}
