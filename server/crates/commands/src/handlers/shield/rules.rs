//! SHIELD: manages the rules that protect keys, and reports their statistics.

use rondache_config::shield::{check_no_wildcard, check_prefix_len, formatted_options, rebuild_rules, set_option};
use rondache_peers::catalog::{Kind, SHIELD_RULES};
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
};
use rondache_store::shield::{
    rules::{Options, Rule, Rules},
    tally::Report,
};

use crate::handlers::{ctx::Ctx, help, resolve_subcommand};

/// `SHIELD SET | GET | LIST | DEL | STATS | HELP`
pub(super) fn shield(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    match resolve_subcommand(ctx.spec, args)?.name {
        "set" => return set(ctx, args),
        "get" => get(ctx, args),
        "list" => list(ctx),
        "del" => return del(ctx, args),
        "stats" => stats(ctx, args),
        _ => help::reply(
            ctx,
            args,
            &[
                (
                    "SET <prefix> [EARLY <10s>] [WAIT <auto>] [LEASE <auto>] [STALE <0>] [LOADS <0>] [JITTER <10>] [LAG <0>]",
                    "Protect the keys that begin with a prefix.",
                ),
                ("GET <key>", "Show the rule that applies to a key."),
                ("LIST", "Show all rules."),
                ("DEL <prefix>", "Remove a rule."),
                ("STATS [<prefix>]", "Show what the rules have done in the cluster."),
            ],
        ),
    }
    Ok(())
}

/// `SHIELD SET prefix [option value …]`: options that are not named get their defaults.
fn set(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    if args.len().is_multiple_of(2) {
        return Err(CommandError::Syntax);
    }

    let prefix = args.get(2);
    check_prefix_len(prefix).and_then(|()| check_no_wildcard(prefix)).map_err(CommandError::err)?;
    let mut options = Options::default();
    for at in (3..args.len()).step_by(2) {
        let [name, value] = [at, at + 1].map(|index| String::from_utf8_lossy(args.get(index)));
        set_option(&mut options, &name, &value).map_err(CommandError::err)?;
    }

    update_rules(ctx, |rules| {
        let others = rules.iter().map(|rule| (rule.prefix.clone(), rule.options));
        others.chain([(prefix.into(), options)]).collect()
    })?;
    ctx.reply.ok();
    Ok(())
}

/// `SHIELD DEL prefix`: replies with the number of removed rules.
fn del(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let prefix = args.get(2);
    let exists = ctx.node.settings.load().shield.by_exact_prefix(prefix).is_some();
    if exists {
        update_rules(ctx, |rules| {
            let others = rules.iter().filter(|rule| *rule.prefix != *prefix);
            others.map(|rule| (rule.prefix.clone(), rule.options)).collect()
        })?;
    }
    ctx.reply.integer(i64::from(exists));
    Ok(())
}

/// Changes the rules of the whole cluster.
fn update_rules(ctx: &Ctx<'_, '_>, change: impl FnOnce(&Rules) -> Vec<(Box<[u8]>, Options)>) -> CommandResult {
    ctx.node.check_may_change_catalog()?;
    ctx.node
        .settings
        .update(|settings| {
            settings.shield = rebuild_rules(change(&settings.shield), &settings.shield)?;
            Ok(())
        })
        .map_err(|refusal: String| CommandError::err(refusal))?;
    ctx.node.cluster.catalog.record_and_broadcast(&[(Kind::Setting, SHIELD_RULES.to_owned())], &ctx.node.settings);
    Ok(())
}

/// `SHIELD GET key`: returns the rule that covers the key. A rule's prefix works as the key, too.
fn get(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) {
    // Load the current settings instead of the batch's snapshot, because an earlier command of the batch may have
    // changed the rules.
    match ctx.node.settings.load().shield.applying_rule(ctx.session.db, args.get(2)) {
        Some(rule) => write_rule(ctx, rule),
        None => ctx.reply.null(),
    }
}

fn list(ctx: &mut Ctx<'_, '_>) {
    let settings = ctx.node.settings.load();
    ctx.reply.array(settings.shield.len());
    settings.shield.iter().for_each(|rule| write_rule(ctx, rule));
}

/// Writes a rule's prefix and options in the syntax of `SHIELD SET`.
fn write_rule(ctx: &mut Ctx<'_, '_>, rule: &Rule) {
    let options: Vec<_> = formatted_options(&rule.options).collect();
    ctx.reply.array(1 + 2 * options.len());
    ctx.reply.bulk(&rule.prefix);
    for (name, value) in options {
        ctx.reply.bulk(name.as_bytes());
        ctx.reply.bulk(value.as_bytes());
    }
}

/// `SHIELD STATS [prefix]`: the counters of one rule, or those of each.
fn stats(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) {
    let settings = ctx.node.settings.load();
    let now = ctx.now();
    if args.len() > 2 {
        return match settings.shield.by_exact_prefix(args.get(2)) {
            Some(rule) => write_rule_stats(ctx, &rule.report(now)),
            None => ctx.reply.null(),
        };
    }

    ctx.reply.map(settings.shield.len());
    for rule in settings.shield.iter() {
        ctx.reply.bulk(&rule.prefix);
        write_rule_stats(ctx, &rule.report(now));
    }
}

fn write_rule_stats(ctx: &mut Ctx<'_, '_>, report: &Report) {
    let fields = named_counters(report);
    ctx.reply.map(fields.len());
    for (name, value) in fields {
        ctx.reply.bulk(name.as_bytes());
        ctx.reply.integer(i64::try_from(value).unwrap_or(i64::MAX));
    }
}

/// The shield's counters in `report`, with the names that `SHIELD STATS` and INFO use.
pub(crate) fn named_counters(report: &Report) -> [(&'static str, u64); 12] {
    [
        ("hits", report.hits),
        ("loads", report.loads),
        ("loads_saved", report.saved),
        ("nils_without_lease", report.unleased),
        ("leases_without_value", report.fruitless),
        ("values_in_doubt", report.in_doubt),
        ("clients_waiting", report.waiting),
        ("loading", report.loading),
        ("load_p50_ms", report.load_p50_ms),
        ("load_p99_ms", report.load_p99_ms),
        ("lease_ms", report.lease_ms),
        ("wait_ms", report.wait_ms),
    ]
}
