//! QUIT and RESET.

use rondache_protocol::resp::writer::RespVersion;

use super::super::{CommandResult, args::Args, ctx::Ctx};
use crate::session::{ReplyMode, transaction};

/// `QUIT`
pub(super) fn quit(ctx: &mut Ctx<'_, '_>, _: &Args<'_>) -> CommandResult {
    ctx.session.closes = true;
    ctx.reply.ok();
    Ok(())
}

/// `RESET`: restores the initial state of the connection, except for the reported library name.
pub(super) fn reset(ctx: &mut Ctx<'_, '_>, _: &Args<'_>) -> CommandResult {
    transaction::end(ctx.session, ctx.ks);
    ctx.node.hub.forget(ctx.session);
    // No further messages will arrive. Those that are already there must precede the reply: after it, the client would
    // take them for replies.
    let mailbox = &ctx.session.client.mailbox;
    while mailbox.is_filled() && mailbox.take(ctx.reply.buf()).is_none() {}
    let session = &mut *ctx.session;
    session.set_resp(RespVersion::V2);
    session.db = 0;
    session.no_touch = false;
    session.reads_copies = false;
    session.client.facts.lock().is_readonly = false;
    session.reply_mode = ReplyMode::On;
    session.log_out(&ctx.node.settings.load().users);
    {
        let mut facts = session.client.facts.lock();
        facts.name.clear();
        (facts.db, facts.no_touch, facts.no_evict) = (0, false, false);
    }
    session.refresh_mode();
    ctx.reply.set_version(RespVersion::V2);
    ctx.reply.simple("RESET");
    Ok(())
}
