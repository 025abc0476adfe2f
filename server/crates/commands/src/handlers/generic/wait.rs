//! WAIT: how many replicas have the connection's writes.
//!
//! The entry node remembers the replication positions of the slots that the connection has written to. It asks their
//! owners repeatedly, until enough replicas have reached all positions or the timeout is over. An owner counts only
//! replicas that could take the slot over. If an owner died before its replicas had a write, that write is lost. WAIT
//! then returns 0 until the connection writes again.

use rondache_node::{
    Node,
    session::{Session, written, written::WAIT_SLOTS_PREFIX},
};
use rondache_protocol::bus::replicate::SlotPosition;
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
};

use crate::handlers::ctx::Ctx;

/// `WAIT numreplicas timeout` in the cases that reply at once: on a single node, in a transaction or script, and when
/// an entry node polls this node as the owner of some slots.
pub(super) fn wait(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    if ctx.waiting.is_in_transaction_or_script() {
        if parse_slot_positions(args).is_none() {
            validate_args(args)?;
        }
        // The replicas were counted before the transaction locked its shards.
        ctx.reply.integer(ctx.session.remote.acknowledged);
        return Ok(());
    }

    if let Some(slots) = parse_slot_positions(args) {
        ctx.ks.release();
        ctx.reply.integer(min_confirmed_replicas(ctx.node, slots.into_iter()));
        return Ok(());
    }

    validate_args(args)?;
    ctx.reply.integer(0);
    Ok(())
}

/// Computes the reply of a WAIT inside a transaction: how many replicas have the connection's earlier writes. Slots of
/// other nodes count as 0, because a transaction cannot ask them. The caller must hold no shard lock.
pub(crate) fn acknowledged_replica_count(node: &Node, session: &Session, args: &Args<'_>) -> i64 {
    match (parse_slot_positions(args), &session.remote.written) {
        (Some(slots), _) => min_confirmed_replicas(node, slots.into_iter()),
        (None, Some(written)) => min_confirmed_replicas(node, written.iter()),
        (None, None) => 0,
    }
}

/// Validates the arguments, with the errors of Redis.
pub fn validate_args(args: &Args<'_>) -> CommandResult {
    args.integer(1)?;
    let timeout_ms =
        args.integer(2).map_err(|_| CommandError::coded("ERR timeout is not an integer or out of range"))?;
    if timeout_ms < 0 {
        return Err(CommandError::coded("ERR timeout is negative"));
    }
    Ok(())
}

fn parse_slot_positions(args: &Args<'_>) -> Option<Vec<(u16, Option<SlotPosition>)>> {
    written::parse(args.get(2).strip_prefix(WAIT_SLOTS_PREFIX.as_bytes())?)
}

/// The minimum, over these slots, of the number of replicas that have the slot's writes. Without slots, returns the
/// configured number of replicas.
fn min_confirmed_replicas(node: &Node, slots: impl Iterator<Item = (u16, Option<SlotPosition>)>) -> i64 {
    let of_slot = |(slot, at): (u16, Option<SlotPosition>)| match slot < rondache_protocol::slot::SLOTS {
        true if node.cluster.routing.is_mine(slot) => {
            node.store.with_slot_control(slot, |control| control.confirming_replica_count(at))
        }
        _ => 0,
    };
    let least = slots.map(of_slot).min().unwrap_or(usize::MAX).min(node.settings.load().cluster.replicas);
    i64::try_from(least).unwrap_or(i64::MAX)
}
