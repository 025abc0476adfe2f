//! CLIENT KILL.

use super::filter::Filter;
use crate::{
    command::{CommandError, CommandResult, args::Args, ctx::Ctx},
    session::mailbox::CloseReason,
};

/// `CLIENT KILL addr | filter value [filter value …]`
pub(super) fn kill(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    if args.len() == 3 {
        let filter = Filter::of_addr(args.get(2));
        if kill_matching(ctx, &filter) == 0 {
            return Err(CommandError::err("No such client"));
        }
        ctx.reply.ok();
        return Ok(());
    }
    let filter = Filter::parse(ctx, args, true)?;
    let killed = kill_matching(ctx, &filter);
    ctx.reply.count(killed);
    Ok(())
}

fn kill_matching(ctx: &mut Ctx<'_, '_>, filter: &Filter<'_>) -> usize {
    let own_id = ctx.session.client.id;
    let mut killed = 0;
    for client in ctx.node.clients.all() {
        if client.mailbox.is_closing() || !filter.selects(ctx, &client) {
            continue;
        }
        killed += 1;
        if client.id == own_id {
            // The connection closes after the reply.
            ctx.session.closes = true;
        } else {
            client.mailbox.close(CloseReason::Killed);
        }
    }
    killed
}
