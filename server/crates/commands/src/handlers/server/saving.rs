//! SAVE, BGSAVE, LASTSAVE and SHUTDOWN. Another thread writes the snapshot, so none of them holds up other clients.

use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
};

use crate::handlers::ctx::Ctx;

/// `SAVE`
pub(super) fn save(ctx: &mut Ctx<'_, '_>, _: &Args<'_>) -> CommandResult {
    ctx.node.check_may_save()?;
    ctx.node
        .snapshots
        .poll_save_finished(ctx.session.client.id)
        .ok_or(CommandError::Pending)?
        .map_err(CommandError::err)?;
    ctx.reply.ok();
    Ok(())
}

/// `BGSAVE [SCHEDULE]`
pub(super) fn bgsave(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    if args.len() > 2 || args.len() == 2 && !args.is(1, "schedule") {
        return Err(CommandError::Syntax);
    }
    ctx.node.check_may_save()?;

    let snapshots = &ctx.node.snapshots;
    let client = ctx.session.client.id;
    if snapshots.state().is_saving_for_others(client) {
        return Err(CommandError::err("Background save already in progress"));
    }

    if ctx.waiting.is_in_transaction_or_script() {
        snapshots.request_save(&mut snapshots.state());
        ctx.reply.simple("Background saving scheduled");
    } else {
        // Reply only once the snapshot has begun, so that it contains no write from after the reply.
        snapshots.poll_save_started(client).ok_or(CommandError::Pending)?;
        ctx.reply.simple("Background saving started");
    }
    Ok(())
}

/// `LASTSAVE`
pub(super) fn lastsave(ctx: &mut Ctx<'_, '_>, _: &Args<'_>) -> CommandResult {
    let saved_at = ctx.node.snapshots.state().saved_at.unwrap_or(ctx.node.started_at);
    ctx.reply.integer(saved_at.as_secs() as i64);
    Ok(())
}

/// `SHUTDOWN [NOSAVE | SAVE] [NOW] [FORCE] [ABORT]`
pub(super) fn shutdown(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let asks = |word| (1..args.len()).any(|index| args.is(index, word));
    let known = ["nosave", "save", "now", "force", "abort"];
    let is_known = |arg: &[u8]| known.iter().any(|word| arg.eq_ignore_ascii_case(word.as_bytes()));
    if !args.from(1).all(is_known) || asks("save") && asks("nosave") || asks("abort") && args.len() > 2 {
        return Err(CommandError::Syntax);
    }
    if asks("abort") {
        return Err(CommandError::err("No shutdown in progress."));
    }

    // Save before stopping, while a failure such as a full disk can still cancel the shutdown. The node saves again if
    // keys change meanwhile.
    let saves = asks("save") || !asks("nosave") && !ctx.settings.snapshots.points.is_empty();
    if saves && ctx.node.check_may_save().is_ok() && !ctx.node.scripts.busy.is_busy() {
        let saved = ctx.node.snapshots.poll_save_finished(ctx.session.client.id).ok_or(CommandError::Pending)?;
        if saved.is_err() && !asks("force") {
            return Err(CommandError::err("Errors trying to SHUTDOWN. Check logs."));
        }
    }

    ctx.node.snapshots.state().saves_at_end = (saves || asks("nosave")).then_some(saves);
    tracing::info!(client = %ctx.session.client.addr, "shutting down because of SHUTDOWN");
    ctx.session.modes.closes = true;
    if asks("now") {
        ctx.node.shutdown.cancel();
    } else {
        ctx.node.stop();
    }
    Ok(())
}
