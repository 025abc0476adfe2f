//! MEMORY: what memory is used for.

use rondache_config::sizes::human_size;
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
};
use tikv_jemalloc_ctl::stats_print;

use super::info::{MemoryUsage, ratio};
use crate::handlers::{ctx::Ctx, help, resolve_subcommand};

/// Below this memory use, MEMORY DOCTOR only says that there is too little to analyse.
const DOCTOR_BYTES_MIN: u64 = 5 * 1024 * 1024;
/// MEMORY DOCTOR reports fragmentation if resident memory exceeds used memory by this factor.
const FRAGMENTATION_WARNING_RATIO: f64 = 1.4;
/// MEMORY DOCTOR reports a high peak if it exceeds used memory by this factor.
const PEAK_WARNING_RATIO: f64 = 1.5;

/// Fields of Valkey's MEMORY STATS that are 0 here: the part does not exist, or is not counted separately.
const ALWAYS_ZERO_FIELDS: [&str; 10] = [
    "replication.backlog",
    "replicas.repl.buffer",
    "clients.slaves",
    "cluster.links",
    "cluster.slot_import",
    "cluster.slot_export",
    "aof.buffer",
    "overhead.db.hashtable.rehashing",
    "db.dict.rehashing.count",
    "allocator.muzzy",
];

/// `MEMORY DOCTOR | HELP | MALLOC-STATS | PURGE | STATS | USAGE key [SAMPLES count]`
pub(super) fn memory(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    match resolve_subcommand(ctx.spec, args)?.name {
        "doctor" => doctor(ctx),
        "malloc-stats" => return malloc_stats(ctx),
        // No effect: the allocator releases free pages by itself within a second.
        "purge" => ctx.reply.ok(),
        "stats" => stats(ctx),
        "usage" => return usage(ctx, args),
        _ => help::reply(
            ctx,
            args,
            &[
                ("DOCTOR", "Explain in words what uses memory."),
                ("MALLOC-STATS", "Show the allocator's own report."),
                ("PURGE", "Give free memory back; it is given back without being asked, too."),
                ("STATS", "Show what memory is used for."),
                ("USAGE <key> [SAMPLES <count>]", "Show how many bytes a key and its value take."),
            ],
        ),
    }
    Ok(())
}

fn usage(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    match args.len() {
        3 => {}
        5 if args.is(3, "samples") => {
            // Validate the `SAMPLES` count but ignore it: sizes are exact, or estimated from a sample that the
            // collection chooses.
            if args.integer(4)? < 0 {
                return Err(CommandError::Syntax);
            }
        }
        _ => return Err(CommandError::Syntax),
    }
    let key = ctx.ks.key(args.get(2));
    match ctx.ks.peek(&key).map(|entry| entry.uncompressed_memory_usage()) {
        Some(bytes) => ctx.reply.count(bytes),
        None => ctx.reply.null(),
    }
    Ok(())
}

fn malloc_stats(ctx: &mut Ctx<'_, '_>) -> CommandResult {
    let mut text = Vec::new();
    let mut options = stats_print::Options::default();
    options.skip_bin_size_classes = true;
    options.skip_per_arena = true;
    stats_print::stats_print(&mut text, options)
        .map_err(|error| CommandError::err(format_args!("the allocator has no report: {error}")))?;
    ctx.reply.verbatim(*b"txt", &text);
    Ok(())
}

fn stats(ctx: &mut Ctx<'_, '_>) {
    let figures = MemoryUsage::read(ctx.node);
    let sizes = ctx.ks.db_sizes();
    let overhead: u64 = sizes.iter().map(|size| size.table_bytes as u64).sum();
    let keys: u64 = sizes.iter().map(|size| size.keys as u64).sum();
    let dataset = figures.used.saturating_sub(overhead);
    let waiting: usize = ctx.node.clients.all().iter().map(|client| client.mailbox.waiting_bytes()).sum();

    let integers = [
        ("peak.allocated", figures.peak),
        ("total.allocated", figures.used),
        ("startup.allocated", ctx.node.startup_bytes()),
        ("clients.normal", waiting as u64),
        ("lua.caches", ctx.node.scripts.texts.count_and_bytes().1 as u64),
        ("functions.caches", ctx.node.scripts.libraries.all().code_bytes() as u64),
        ("overhead.db.hashtable.lut", overhead),
        ("overhead.total", overhead),
        ("keys.count", keys),
        ("keys.bytes-per-key", dataset / keys.max(1)),
        ("dataset.bytes", dataset),
        ("allocator.allocated", figures.allocated),
        ("allocator.active", figures.active),
        ("allocator.resident", figures.resident),
        ("allocator-fragmentation.bytes", figures.active.saturating_sub(figures.allocated)),
        ("allocator-rss.bytes", figures.resident.saturating_sub(figures.active)),
        ("rss-overhead.bytes", figures.rss.saturating_sub(figures.resident)),
        ("fragmentation.bytes", figures.rss.saturating_sub(figures.used)),
    ];
    let ratios = [
        ("dataset.percentage", ratio(dataset, figures.used) * 100.0),
        ("peak.percentage", ratio(figures.used, figures.peak) * 100.0),
        ("allocator-fragmentation.ratio", ratio(figures.active, figures.allocated)),
        ("allocator-rss.ratio", ratio(figures.resident, figures.active)),
        ("rss-overhead.ratio", ratio(figures.rss, figures.resident)),
        ("fragmentation", ratio(figures.rss, figures.used)),
    ];

    let open = ctx.reply.begin_aggregate();
    for (name, value) in integers.into_iter().chain(ALWAYS_ZERO_FIELDS.map(|name| (name, 0))) {
        ctx.reply.bulk(name.as_bytes());
        ctx.reply.integer(value as i64);
    }
    for (name, value) in ratios {
        ctx.reply.bulk(name.as_bytes());
        ctx.reply.double(value);
    }

    let mut pairs = integers.len() + ALWAYS_ZERO_FIELDS.len() + ratios.len();
    for (db, size) in sizes.iter().enumerate().filter(|(_, size)| size.keys > 0) {
        ctx.reply.bulk(format!("db.{db}").as_bytes());
        ctx.reply.map(2);
        ctx.reply.bulk(b"overhead.hashtable.main");
        ctx.reply.count(size.table_bytes);
        // There is no separate table of expiry times: deadlines are stored in the entries.
        ctx.reply.bulk(b"overhead.hashtable.expires");
        ctx.reply.count(0);
        pairs += 1;
    }
    ctx.reply.end_map(open, pairs);
}

fn doctor(ctx: &mut Ctx<'_, '_>) {
    let figures = MemoryUsage::read(ctx.node);
    let settings = ctx.node.settings.load();

    let mut text = String::new();
    if figures.used < DOCTOR_BYTES_MIN {
        text.push_str("Too little memory is used to say anything about it.\n");
    } else {
        if ratio(figures.peak, figures.used) > PEAK_WARNING_RATIO {
            text.push_str(&format!(
                "At its peak the node used {}, and now {}: what was freed goes back to the system within seconds.\n",
                human_size(figures.peak),
                human_size(figures.used)
            ));
        }
        if ratio(figures.rss, figures.used) > FRAGMENTATION_WARNING_RATIO {
            text.push_str(&format!(
                "The system counts {} for {} in use: pages are partly filled, as after many deletions.\n",
                human_size(figures.rss),
                human_size(figures.used)
            ));
        }
        if settings.maxmemory_bytes == 0 {
            text.push_str("There is no maxmemory: the node grows until the system has no more to give.\n");
        }
        if text.is_empty() {
            text.push_str("Nothing stands out.\n");
        }
    }

    ctx.reply.verbatim(*b"txt", text.as_bytes());
}
