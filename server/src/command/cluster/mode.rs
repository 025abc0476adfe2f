//! ASKING, READONLY, READWRITE.

use super::super::{CommandResult, args::Args, ctx::Ctx};

/// `ASKING`: no effect, because no node ever returns ASK.
pub(super) fn asking(ctx: &mut Ctx<'_, '_>, _: &Args<'_>) -> CommandResult {
    ctx.reply.ok();
    Ok(())
}

/// `READONLY`
pub(super) fn readonly(ctx: &mut Ctx<'_, '_>, _: &Args<'_>) -> CommandResult {
    ctx.session.reads_copies = true;
    ctx.session.client.facts.lock().is_readonly = true;
    ctx.reply.ok();
    Ok(())
}

/// `READWRITE`
pub(super) fn readwrite(ctx: &mut Ctx<'_, '_>, _: &Args<'_>) -> CommandResult {
    ctx.session.reads_copies = false;
    ctx.session.client.facts.lock().is_readonly = false;
    ctx.reply.ok();
    Ok(())
}
