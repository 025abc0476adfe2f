//! The server itself: <https://valkey.io/commands/?group=server>.

mod command;
mod command_log;
mod config;
pub(crate) mod debug;
pub mod hotkeys;
pub mod info;
mod latency;
mod memory;
mod saving;

use rondache_request::{
    REDIS_VERSION,
    args::Args,
    error::{CommandError, CommandResult},
    keys::parse_db_index,
};
use rondache_store::{slots::SlotMask, util::number};
use rondache_system::clock;

use super::{
    ctx::{Ctx, HandlerList},
    help, resolve_subcommand,
};

/// The handlers of this command family, by command name.
pub(super) const HANDLERS: HandlerList = &[
    ("bgsave", saving::bgsave),
    ("command", command::command),
    ("commandlog", command_log::commandlog),
    ("config", config::config),
    ("dbsize", dbsize),
    ("debug", debug::debug),
    ("flushall", flushall),
    ("flushdb", flushdb),
    ("hotkeys", hotkeys::hotkeys),
    ("info", info::info),
    ("lastsave", saving::lastsave),
    ("latency", latency::latency),
    ("lolwut", lolwut),
    ("memory", memory::memory),
    ("module", module),
    ("replicaof", replicaof),
    ("save", saving::save),
    ("shutdown", saving::shutdown),
    ("slaveof", replicaof),
    ("slowlog", command_log::slowlog),
    ("time", time),
    ("swapdb", swapdb),
];

/// `DBSIZE`
fn dbsize(ctx: &mut Ctx<'_, '_>, _: &Args<'_>) -> CommandResult {
    ctx.read_and_report_covered_slots(|ctx, slots| match slots {
        Some(slots) => ctx.reply.count(ctx.ks.len_in_slots(slots)),
        None => ctx.reply.count(ctx.ks.len()),
    });
    Ok(())
}

/// `FLUSHALL [ASYNC | SYNC]`
fn flushall(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    flush(ctx, args, None)?;
    // Start a snapshot now. Otherwise a crash would bring the flushed keys back from the previous one.
    if !ctx.settings.snapshots.points.is_empty() {
        ctx.node.snapshots.request_save(&mut ctx.node.snapshots.state());
    }
    Ok(())
}

/// `FLUSHDB [ASYNC | SYNC]`
fn flushdb(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let db = ctx.session.db;
    flush(ctx, args, Some(db))
}

fn flush(ctx: &mut Ctx<'_, '_>, args: &Args<'_>, db: Option<usize>) -> CommandResult {
    let waits = match args.len() {
        1 => false,
        2 if args.is(1, "sync") => true,
        2 if args.is(1, "async") => false,
        _ => return Err(CommandError::Syntax),
    };

    let mut slots = ctx.slots_requested_by_entry_node().unwrap_or_else(SlotMask::all);
    let flushed = ctx.ks.flush(db, &mut slots);
    let is_whole = db.is_some() && ctx.ks.database().whole_slot().is_some();
    if ctx.ks.command_context().write_id.is_some() && !is_whole {
        ctx.reply.bulk(slots.as_bytes());
    } else {
        ctx.reply.ok();
    }

    // Free a whole database (all keys in one slot) in the background even with SYNC. Its shard is still locked, so
    // freeing it here would block other clients.
    if waits && !is_whole {
        drop(flushed);
    } else {
        ctx.node.memory.free_in_background(flushed);
    }
    Ok(())
}

/// `SWAPDB index1 index2`
fn swapdb(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let index = |at: usize, refusal: &'static str| {
        number::parse_i64(args.get(at)).and_then(|index| i32::try_from(index).ok()).ok_or(CommandError::coded(refusal))
    };
    if ctx.session.caller.is_redirected() || !ctx.node.cluster.routing.is_alone() {
        return Err(CommandError::err("SWAPDB is not allowed in cluster mode"));
    }

    index(1, "ERR invalid first DB index")?;
    index(2, "ERR invalid second DB index")?;
    let first = parse_db_index(args, 1)?;
    let second = parse_db_index(args, 2)?;

    ctx.ks.swap_databases(first, second);
    ctx.reply.ok();
    Ok(())
}

/// `MODULE LIST | HELP`
fn module(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    match resolve_subcommand(ctx.spec, args)?.name {
        "list" => ctx.reply.array(0),
        _ => help::reply(ctx, args, &[("LIST", "List the modules. There are none.")]),
    }
    Ok(())
}

/// `REPLICAOF NO ONE`
fn replicaof(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    if !(args.is(1, "no") && args.is(2, "one")) {
        return Err(CommandError::err(
            "a cluster places its replicas itself; start the node with --join HOST:PORT, or copy from Redis by 'rondache import --follow'",
        ));
    }
    ctx.reply.ok();
    Ok(())
}

/// `TIME`
fn time(ctx: &mut Ctx<'_, '_>, _: &Args<'_>) -> CommandResult {
    const US_PER_S: u64 = 1_000_000;
    let now_us = clock::unix_us();
    ctx.reply.array(2);
    ctx.reply.bulk_integer((now_us / US_PER_S) as i64);
    ctx.reply.bulk_integer((now_us % US_PER_S) as i64);
    Ok(())
}

/// `LOLWUT [VERSION version] [argument …]`
fn lolwut(ctx: &mut Ctx<'_, '_>, _: &Args<'_>) -> CommandResult {
    let text =
        format!("{}\nRondache ver. {} (Redis ver. {REDIS_VERSION})\n", shield_ascii_art(), env!("CARGO_PKG_VERSION"));
    ctx.reply.verbatim(*b"txt", text.as_bytes());
    Ok(())
}

/// Draws a rondache: a round shield with a boss and rivets.
fn shield_ascii_art() -> String {
    const RADIUS: i32 = 8;
    let mut text = String::new();
    for y in -RADIUS..=RADIUS {
        for x in -2 * RADIUS..=2 * RADIUS {
            // A character is twice as high as it is wide.
            let distance = f64::from(x * x).mul_add(0.25, f64::from(y * y)).sqrt();
            text.push(match distance {
                d if d < 1.5 => '@',
                d if d < 6.5 => ['.', ':'][((x + 2 * y).rem_euclid(4) / 2) as usize],
                d if d < 7.5 => '#',
                d if d < 8.3 => 'o',
                _ => ' ',
            });
        }
        text.truncate(text.trim_end().len());
        text.push('\n');
    }
    text
}
