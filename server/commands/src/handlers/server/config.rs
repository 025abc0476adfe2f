//! CONFIG: reads and changes settings.

use std::borrow::Cow;

use rondache_config::{parameters, parameters::Parameter, rewrite, settings::Settings, source};
use rondache_node::{
    peers::catalog::Kind,
    report::{
        audit::{Event, cut},
        logging,
    },
    tls::current::Loaded,
};
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
};
use rondache_store::util::glob;

use crate::handlers::{ctx::Ctx, help, subcommand};

/// `CONFIG GET | SET | RESETSTAT | REWRITE | HELP`
pub(super) fn config(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    match subcommand(ctx.spec, args)?.name {
        "get" => get(ctx, args),
        "set" => set(ctx, args),
        "resetstat" => {
            ctx.node.stats.reset();
            ctx.node.cluster.problems.obstacles.reset();
            ctx.node.restart_observation();
            ctx.node.memory.reset_freed_keys();
            ctx.node.scripts.texts.reset_evicted();
            ctx.node.records.log.reset_counts();
            ctx.reply.ok();
            Ok(())
        }
        "rewrite" => rewrite(ctx),
        _ => {
            help::reply(
                ctx,
                args,
                &[
                    ("GET <pattern> [<pattern> ...]", "Show the parameters whose names match, with their values."),
                    ("SET <parameter> <value> [<parameter> <value> ...]", "Change parameters, all or none."),
                    ("RESETSTAT", "Put the counters of INFO back to zero."),
                    ("REWRITE", "Write the parameters in force to the configuration file."),
                ],
            );
            Ok(())
        }
    }
}

fn get(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    // Load the current settings instead of the batch's snapshot, because an earlier command of the batch may have
    // changed a setting.
    let settings = ctx.node.settings.load();
    let matches = |name: &str| args.from(2).any(|pattern| glob::matches(pattern, name.as_bytes(), true));
    let mut found: Vec<_> = parameters::all()
        .filter(|parameter| !parameter.is_hidden)
        .flat_map(|parameter| parameter.names().map(move |name| (name, parameter)))
        .filter(|(name, _)| matches(name))
        .map(|(name, parameter)| (name, parameter.get(&settings)))
        .collect();
    // `cluster-enabled` is not a setting, but a property of the client's port.
    if matches("cluster-enabled") {
        found.push(("cluster-enabled", if ctx.session.caller.is_redirected() { "yes" } else { "no" }.to_owned()));
    }
    found.sort_unstable();
    ctx.reply.map(found.len());
    for (name, value) in found {
        ctx.reply.bulk(name.as_bytes());
        ctx.reply.bulk(value.as_bytes());
    }
    Ok(())
}

fn set(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    if !args.len().is_multiple_of(2) {
        return Err(CommandError::Syntax);
    }
    let changes = named(args)?;
    if let Some((parameter, ..)) = changes.iter().find(|(parameter, ..)| parameter.since > ctx.settings.cluster.version)
    {
        return Err(refused(
            parameter.name,
            &format!("it needs cluster version {}; see 'rondache status'", parameter.since),
        ));
    }
    // `partition-policy` may change without a quorum. Otherwise nodes that have lost their quorum for good could not
    // recover.
    if changes.iter().any(|(parameter, ..)| parameter.is_in_catalog() && parameter.name != "partition-policy") {
        ctx.node.check_catalog_change()?;
    }
    let tls = load_tls(ctx, &changes)?;
    let users = ctx.node.settings.update(|settings| {
        let (before, cluster) = (settings.users.clone(), settings.cluster.clone());
        apply(settings, &changes)?;
        settings.cluster.check_secrets_after(&cluster).map_err(|refusal| refused("cluster-secret", refusal))?;
        if changes.iter().any(|(parameter, ..)| parameter.name == "shield-rules") {
            rondache_config::shield::check_version(&settings.shield, cluster.version)
                .map_err(|refusal| refused("shield-rules", refusal))?;
        }
        // A failure of this check is always caused by a password, so report it for `requirepass`.
        ctx.node.check_trust(settings).map_err(|refusal| refused("requirepass", &refusal.to_string()))?;
        Ok::<_, CommandError>(before)
    })?;
    if tls.is_some() {
        ctx.node.tls.set(tls);
    }
    for (parameter, _, value) in &changes {
        let value = if parameter.is_secret { "(redacted)" } else { value.as_ref() };
        tracing::info!(parameter = parameter.name, value, "a setting was changed");
        audit(ctx, parameter, value);
        if parameter.name == "appendonly" {
            logging::warn_of_append_only(&ctx.node.settings.load());
        }
        if parameter.is_set_without_effect(&ctx.node.settings.load()) {
            logging::warn_without_effect(&[parameter.name]);
        }
    }
    ctx.node.follow_users(ctx.session, &users);
    notify_cluster(ctx, &changes);
    if !ctx.waiting.is_atomic() {
        ctx.node.apply_settings();
    } else {
        // The transaction's shards are locked, so the change cannot be applied here. The control thread applies it.
        ctx.node.settings_changed.notify_one();
    }
    ctx.reply.ok();
    Ok(())
}

fn audit(ctx: &Ctx<'_, '_>, parameter: &Parameter, value: &str) {
    let audit = &ctx.node.records.audit;
    if audit.is_on() {
        let (user, client) = (ctx.session.user_name(), ctx.session.client.addr.to_string());
        audit.add(&Event::SettingChanged { user, client, setting: parameter.name, value: cut(value) });
    }
}

/// Informs the cluster about changes of settings that it shares, and of others that it uses.
fn notify_cluster(ctx: &Ctx<'_, '_>, changes: &[Change<'_>]) {
    let shared = changes.iter().filter(|(parameter, ..)| parameter.is_cluster_wide);
    let items: Vec<_> = shared.map(|(parameter, ..)| (Kind::Setting, parameter.name.to_owned())).collect();
    ctx.node.cluster.catalog.note(&items, &ctx.node.settings);
    ctx.node.cluster.control.note_own_change();
}

type Change<'a> = (&'static Parameter, Cow<'a, str>, Cow<'a, str>);

/// The parameters in the arguments, each once.
fn named<'a>(args: &Args<'a>) -> Result<Vec<Change<'a>>, CommandError> {
    let mut changes: Vec<Change<'_>> = Vec::new();
    for index in (2..args.len()).step_by(2) {
        let name = String::from_utf8_lossy(args.get(index));
        let Some(parameter) = parameters::lookup(&name) else { return Err(unknown(&name)) };
        if changes.iter().any(|(known, ..)| std::ptr::eq(*known, parameter)) {
            return Err(refused(&name, "duplicate parameter"));
        }
        changes.push((parameter, name, String::from_utf8_lossy(args.get(index + 1))));
    }
    Ok(changes)
}

fn apply(settings: &mut Settings, changes: &[Change<'_>]) -> CommandResult {
    for (parameter, name, value) in changes {
        // The comparison below would let clients test guesses of a hidden value.
        if parameter.is_fixed && parameter.is_hidden {
            return Err(refused(name, "can't set immutable config"));
        }
        let before = parameter.is_fixed.then(|| parameter.get(settings));
        parameter.set(settings, value).map_err(|refusal| refused(name, &refusal))?;
        // Setting a fixed parameter to its present value is allowed, so that a saved CONFIG GET * can be restored.
        if before.is_some_and(|before| before != parameter.get(settings)) {
            return Err(refused(name, "can't set immutable config"));
        }
    }
    Ok(())
}

/// Reads the files for TLS if the changes concern them, so that settings that cannot be used are refused.
fn load_tls(ctx: &Ctx<'_, '_>, changes: &[Change<'_>]) -> Result<Option<Loaded>, CommandError> {
    let Some((_, name, _)) = changes.iter().find(|(parameter, ..)| parameter.name.starts_with("tls-")) else {
        return Ok(None);
    };
    let mut settings = Settings::clone(&ctx.node.settings.load());
    apply(&mut settings, changes)?;
    Loaded::load(&settings).map_err(|error| refused(name, &format!("Unable to update TLS configuration: {error}")))
}

fn unknown(name: &str) -> CommandError {
    let hint = source::hint(name, parameters::names());
    CommandError::err(format_args!("Unknown option or number of arguments for CONFIG SET - '{name}'{hint}"))
}

fn refused(name: &str, refusal: &str) -> CommandError {
    CommandError::err(format_args!("CONFIG SET failed (possibly related to argument '{name}') - {refusal}"))
}

fn rewrite(ctx: &mut Ctx<'_, '_>) -> CommandResult {
    let settings = ctx.node.settings.load();
    let Some(path) = &settings.file else {
        return Err(CommandError::err("The server is running without a config file"));
    };
    rewrite::rewrite(path, &settings).map_err(|error| {
        tracing::warn!(path = %path.display(), %error, "could not rewrite the configuration file");
        CommandError::err(format_args!("Rewriting config file: {error}"))
    })?;
    ctx.reply.ok();
    Ok(())
}
