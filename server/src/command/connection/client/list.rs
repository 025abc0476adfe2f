//! CLIENT LIST and CLIENT INFO.

use super::filter::Filter;
use crate::{
    command::{CommandResult, args::Args, ctx::Ctx},
    session::{
        client::{Client, LastCommand},
        describe::describe,
    },
};

/// `CLIENT INFO`
pub(super) fn info(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let client = ctx.session.client.clone();
    let mut text = String::new();
    append(&mut text, ctx, args, &client);
    ctx.reply.verbatim(*b"txt", text.as_bytes());
    Ok(())
}

/// `CLIENT LIST [filter value …]`
pub(super) fn list(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let mut text = String::new();
    let filter = Filter::parse(ctx, args, false)?;
    for client in ctx.node.clients.all().iter().filter(|client| filter.selects(ctx, client)) {
        append(&mut text, ctx, args, client);
    }
    ctx.reply.verbatim(*b"txt", text.as_bytes());
    Ok(())
}

fn append(text: &mut String, ctx: &Ctx<'_, '_>, args: &Args<'_>, client: &Client) {
    let is_self = client.id == ctx.session.client.id;
    if client.mailbox.is_closing() && !is_self {
        return;
    }
    let running = rondache_protocol::command::lookup(ctx.spec.name.as_bytes())
        .filter(|_| is_self)
        .map(|index| LastCommand::of(index, args));
    describe(text, client, ctx.now_ms(), running);
    text.push('\n');
}
