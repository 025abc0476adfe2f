//! HOTKEYS: the keys that commands use most, in the whole cluster.
//!
//! Every node sends its hottest keys to the entry node. That adds up the rates of a key, because replicas serve reads
//! too.

use std::collections::BTreeMap;

use rondache_protocol::resp::{value::split_value, writer::ReplyWriter};

use crate::{
    command::{ctx::Ctx, help, subcommand},
    report::hot_keys::{Name, hottest},
    request::{args::Args, encode::header, error::CommandResult},
};

/// `HOTKEYS GET | RESET | HELP`
pub(super) fn hotkeys(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    match subcommand(ctx.spec, args)?.name {
        "get" => {
            let settings = ctx.node.settings.load().hot_keys;
            let rates = ctx.node.hot_keys.report(settings, ctx.now_ms());
            match ctx.session.caller.is_node() {
                true => write_part(&mut ctx.reply, &rates, settings.top_k),
                false => write(&mut ctx.reply, &rates),
            }
        }
        "reset" => {
            ctx.node.hot_keys.reset();
            ctx.reply.ok();
        }
        _ => help::reply(
            ctx,
            args,
            &[
                ("GET", "Show the most used keys of the last window. Set hotkeys-top-k first."),
                ("RESET", "Forget all samples."),
            ],
        ),
    }
    Ok(())
}

fn write(reply: &mut ReplyWriter<'_>, rates: &[(Name, u64)]) {
    reply.array(rates.len());
    for ((db, key), rate) in rates {
        reply.map(3);
        reply.bulk(b"key");
        reply.bulk(key);
        reply.bulk(b"db");
        reply.count(*db);
        reply.bulk(b"qps");
        reply.integer(*rate as i64);
    }
}

/// A node's part is one array: the largest length of the merged reply, then key, database and rate in turns.
fn write_part(reply: &mut ReplyWriter<'_>, rates: &[(Name, u64)], top_k: usize) {
    reply.array(1 + 3 * rates.len());
    reply.count(top_k);
    for ((db, key), rate) in rates {
        reply.bulk(key);
        reply.count(*db);
        reply.integer(*rate as i64);
    }
}

/// Writes the client's reply from the parts of all nodes.
pub(crate) fn merge(parts: &[&[u8]], reply: &mut ReplyWriter<'_>) {
    let (mut sums, mut top_k) = (BTreeMap::<Name, u64>::new(), 0);
    for (len_max, mut rest) in parts.iter().filter_map(|part| header(header(part)?.1)) {
        top_k = top_k.max(len_max);
        while let Some((name, rate)) = take_rate(&mut rest) {
            let sum = sums.entry(name).or_default();
            *sum = sum.saturating_add(rate);
        }
    }
    write(reply, &hottest(sums.into_iter().collect(), top_k as usize));
}

fn take_rate(part: &mut &[u8]) -> Option<(Name, u64)> {
    let (key, rest) = split_value(part)?;
    let (db, rest) = header(rest)?;
    let (rate, rest) = header(rest)?;
    *part = rest;
    Some(((db.try_into().ok()?, header(key)?.1.strip_suffix(b"\r\n")?.into()), rate.try_into().ok()?))
}
