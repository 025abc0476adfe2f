//! HOTKEYS: the keys that are read most, in the whole cluster. The console shows the same sample.
//!
//! Every node sends its hottest keys to the entry node, which adds up the rates of each key. The owner's rate alone
//! would be too low: replicas serve reads too, and entry nodes merge equal reads into one remote request.

use std::{cmp::Reverse, collections::BTreeMap};

use rondache_protocol::resp::{value::split_first_reply, writer::ReplyWriter};
use rondache_request::{args::Args, encode::parse_reply_header, error::CommandResult};
use rondache_store::sample::HOT_KEYS_MAX;

use crate::handlers::{ctx::Ctx, help, resolve_subcommand};

type DbAndKey = (usize, Vec<u8>);

/// `HOTKEYS GET | RESET | HELP`
pub(super) fn hotkeys(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    match resolve_subcommand(ctx.spec, args)?.name {
        "get" => {
            let keys = ctx.node.store.sampler().hot_keys().into_iter();
            let rates = Vec::from_iter(keys.map(|key| ((key.db, key.name), key.reads_per_s)));
            match ctx.session.caller.is_node() {
                true => write_partial_result(&mut ctx.reply, &rates),
                false => write_hot_keys(&mut ctx.reply, &rates),
            }
        }
        "reset" => {
            ctx.node.store.sampler().forget_hot_keys();
            ctx.reply.ok();
        }
        _ => help::reply(
            ctx,
            args,
            &[("GET", "Show the keys that were read most in the last seconds."), ("RESET", "Forget all samples.")],
        ),
    }
    Ok(())
}

fn write_hot_keys(reply: &mut ReplyWriter<'_>, rates: &[(DbAndKey, u64)]) {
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

/// Writes this node's partial result as one array: the maximum length of the merged reply, then key, database and rate
/// of each hot key.
fn write_partial_result(reply: &mut ReplyWriter<'_>, rates: &[(DbAndKey, u64)]) {
    reply.array(1 + 3 * rates.len());
    reply.count(HOT_KEYS_MAX);
    for ((db, key), rate) in rates {
        reply.bulk(key);
        reply.count(*db);
        reply.integer(*rate as i64);
    }
}

/// Writes the reply of `HOTKEYS GET` by merging `parts`, the hot keys that each node has reported.
pub fn merge_partial_results(parts: &[&[u8]], reply: &mut ReplyWriter<'_>) {
    let mut sums = BTreeMap::<DbAndKey, u64>::new();
    let mut top_k = 0;
    for (len_max, mut rest) in parts.iter().filter_map(|part| parse_reply_header(parse_reply_header(part)?.1)) {
        top_k = top_k.max(len_max);
        while let Some((name, rate)) = parse_next_key_rate(&mut rest) {
            let sum = sums.entry(name).or_default();
            *sum = sum.saturating_add(rate);
        }
    }

    let mut rates = Vec::from_iter(sums);
    rates.sort_by_key(|(_, rate)| Reverse(*rate));
    rates.truncate(top_k as usize);
    write_hot_keys(reply, &rates);
}

fn parse_next_key_rate(part: &mut &[u8]) -> Option<(DbAndKey, u64)> {
    let (key, rest) = split_first_reply(part)?;
    let (db, rest) = parse_reply_header(rest)?;
    let (rate, rest) = parse_reply_header(rest)?;
    *part = rest;
    Some(((db.try_into().ok()?, parse_reply_header(key)?.1.strip_suffix(b"\r\n")?.into()), rate.try_into().ok()?))
}
