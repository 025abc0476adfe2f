//! The HELP subcommands.

use rondache_request::args::Args;

use super::ctx::Ctx;

/// Replies with a description of each subcommand. `subcommands` contains pairs of syntax and purpose.
pub(crate) fn reply(ctx: &mut Ctx<'_, '_>, args: &Args<'_>, subcommands: &[(&str, &str)]) {
    let name = String::from_utf8_lossy(args.get(0)).to_uppercase();
    ctx.reply.array(subcommands.len() * 2 + 3);
    ctx.reply.simple(&format!("{name} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"));
    for (call, explanation) in subcommands {
        ctx.reply.simple(call);
        ctx.reply.simple(&format!("    {explanation}"));
    }
    ctx.reply.simple("HELP");
    ctx.reply.simple("    Print this help.");
}
