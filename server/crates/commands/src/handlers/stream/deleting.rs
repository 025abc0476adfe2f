//! XDEL, XDELEX and XACKDEL: remove single entries. Replicas have the same groups, so they execute the commands as
//! they are.

use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
};
use rondache_store::{
    observer::EventClass,
    types::stream::{Id, Stream},
};

use crate::handlers::{ctx::Ctx, stream};

/// `XDEL key id [id …]`
pub(super) fn xdel(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let mut removed = 0;
    if let Some(stream) = ctx.ks.stream_mut(&key)? {
        let ids = stream::parse_id_list(args, 2)?;
        removed = ids.into_iter().filter(|id| stream.log.remove(*id)).count();
    }
    if removed > 0 {
        ctx.notify_changed(&key, EventClass::STREAM, "xdel");
    }
    ctx.reply.count(removed);
    Ok(())
}

/// `XDELEX key [KEEPREF | DELREF | ACKED] IDS numids id [id …]`
pub(super) fn xdelex(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    delete_each_id(ctx, args, 2, delete_entry)
}

/// `XACKDEL key group [KEEPREF | DELREF | ACKED] IDS numids id [id …]`
pub(super) fn xackdel(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    delete_each_id(ctx, args, 3, |stream, id, mode| {
        if !stream.group_mut(args.get(2)).is_some_and(|(group, _)| group.acknowledge(id)) {
            return DeleteOutcome::Missing;
        }
        match delete_entry(stream, id, mode) {
            DeleteOutcome::Missing | DeleteOutcome::Removed => DeleteOutcome::Removed,
            DeleteOutcome::Needed => DeleteOutcome::Needed,
        }
    })
}

/// How a removal treats the consumer groups.
#[derive(Clone, Copy)]
enum GroupRefPolicy {
    /// `KEEPREF`: the entry is deleted, but its id stays in the groups' pending lists.
    KeepPending,
    /// `DELREF`: the entry is deleted, and its id is removed from the pending lists of all groups.
    Acknowledge,
    /// `ACKED`: the entry is only removed if all groups have read and acknowledged it.
    IfAcknowledged,
}

/// The result of XDELEX or XACKDEL for one id. The discriminant is the code in the reply.
#[derive(Clone, Copy)]
enum DeleteOutcome {
    Missing = -1,
    Removed = 1,
    /// The entry stays, because a group has not read or not acknowledged it yet.
    Needed = 2,
}

fn delete_entry(stream: &mut Stream, id: Id, mode: GroupRefPolicy) -> DeleteOutcome {
    match mode {
        GroupRefPolicy::IfAcknowledged if stream.is_needed_by_any_group(id) => return DeleteOutcome::Needed,
        GroupRefPolicy::Acknowledge => stream.acknowledge_in_all_groups(id),
        GroupRefPolicy::KeepPending | GroupRefPolicy::IfAcknowledged => {}
    }
    if stream.log.remove(id) { DeleteOutcome::Removed } else { DeleteOutcome::Missing }
}

fn delete_each_id(
    ctx: &mut Ctx<'_, '_>,
    args: &Args<'_>,
    mode_at: usize,
    apply: impl Fn(&mut Stream, Id, GroupRefPolicy) -> DeleteOutcome,
) -> CommandResult {
    let (mode, ids) = parse_policy_and_ids(args, mode_at)?;
    let key = ctx.key(args, 1);
    ctx.reply.array(ids.len());
    let Some(stream) = ctx.ks.stream_mut(&key)? else {
        ids.iter().for_each(|_| ctx.reply.integer(DeleteOutcome::Missing as i64));
        return Ok(());
    };

    let pending = |stream: &Stream| stream.groups().map(|(_, group)| group.pending_len()).sum::<usize>();
    let len_before = stream.log.len();
    let pending_before = pending(stream);
    for id in ids {
        ctx.reply.integer(apply(stream, id, mode) as i64);
    }

    let has_removed = stream.log.len() < len_before;
    let acknowledged = pending_before - pending(stream);
    ctx.ks.record_silent_changes(&key, acknowledged as u64);
    if has_removed {
        ctx.notify_changed(&key, EventClass::STREAM, "xdel");
    }
    Ok(())
}

fn parse_policy_and_ids(args: &Args<'_>, mode_at: usize) -> Result<(GroupRefPolicy, Vec<Id>), CommandError> {
    let modes = [
        ("keepref", GroupRefPolicy::KeepPending),
        ("delref", GroupRefPolicy::Acknowledge),
        ("acked", GroupRefPolicy::IfAcknowledged),
    ];
    let mode = modes.into_iter().find(|(word, _)| args.is(mode_at, word)).map(|(_, mode)| mode);
    let at = mode_at + usize::from(mode.is_some());
    if !args.is(at, "ids") {
        return Err(CommandError::Syntax);
    }

    match args.integer(at + 1)? {
        ..=0 => Err(CommandError::err("The IDs argument must be a positive integer")),
        count if usize::try_from(count) != Ok(args.from(at + 2).len()) => Err(CommandError::Syntax),
        _ => Ok((mode.unwrap_or(GroupRefPolicy::KeepPending), stream::parse_id_list(args, at + 2)?)),
    }
}
