//! CONFIG: reads and changes settings.

use std::borrow::Cow;

use rondache_config::{
    parameters::{self, Parameter},
    rewrite,
    settings::Settings,
    source,
};
use rondache_node::{
    report::{
        audit::{Event, truncate_for_audit},
        logging,
    },
    tls::current::LoadedTlsConfig,
};
use rondache_peers::catalog::Kind;
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
};
use rondache_store::util::glob;

use crate::handlers::{ctx::Ctx, help, resolve_subcommand};

/// `CONFIG GET | SET | RESETSTAT | REWRITE | HELP`
pub(super) fn config(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    match resolve_subcommand(ctx.spec, args)?.name {
        "get" => get(ctx, args),
        "set" => set(ctx, args),
        "resetstat" => {
            ctx.node.stats.reset();
            ctx.node.cluster.problems.obstacles.reset();
            ctx.node.reset_advice_stats();
            ctx.node.memory.reset_freed_key_count();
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

    // Add `cluster-enabled`, which is not a stored setting: it depends on the port that the client uses.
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

    let changes = parse_changes(args)?;
    if let Some((parameter, ..)) = changes.iter().find(|(parameter, ..)| parameter.since > ctx.settings.cluster.version)
    {
        return Err(set_failed_error(
            parameter.name,
            &format!("it needs cluster version {}; see 'rondache status'", parameter.since),
        ));
    }

    // Check that cluster-wide settings may change now, which can need a quorum. Exempt `partition-policy`, or nodes
    // that have lost their quorum for good could not recover.
    if changes.iter().any(|(parameter, ..)| parameter.is_in_catalog() && parameter.name != "partition-policy") {
        ctx.node.check_may_change_catalog()?;
    }

    let tls = load_tls(ctx, &changes)?;
    let users = ctx.node.settings.update(|settings| {
        let before = settings.users.clone();
        let cluster = settings.cluster.clone();
        apply_changes(settings, &changes)?;
        settings
            .cluster
            .check_secret_change_from(&cluster)
            .map_err(|refusal| set_failed_error("cluster-secret", refusal))?;

        // Refuse settings that would lock out the other members. Without a cluster secret, a node accepts members only
        // while clients have full access without a login. Setting a password ends that open access, so the error names
        // `requirepass`.
        ctx.node
            .check_settings_admit_peers(settings)
            .map_err(|refusal| set_failed_error("requirepass", &refusal.to_string()))?;
        Ok::<_, CommandError>(before)
    })?;

    if tls.is_some() {
        ctx.node.tls.set(tls);
    }

    for (parameter, _, value) in &changes {
        let value = if parameter.is_secret { "(redacted)" } else { value.as_ref() };
        tracing::info!(parameter = parameter.name, value, "a setting was changed");
        audit_setting_change(ctx, parameter, value);
        if parameter.name == "appendonly" {
            logging::warn_of_append_only(&ctx.node.settings.load());
        }
        if parameter.is_set_without_effect(&ctx.node.settings.load()) {
            logging::warn_of_ignored_settings(&[parameter.name]);
        }
    }

    ctx.node.propagate_user_changes(ctx.session, &users);
    share_changes_with_cluster(ctx, &changes);
    if !ctx.waiting.is_in_transaction_or_script() {
        ctx.node.apply_settings();
    } else {
        // The transaction's shards are locked, so the change cannot be applied here. The control thread applies it.
        ctx.node.notify_settings_changed();
    }

    ctx.reply.ok();
    Ok(())
}

fn audit_setting_change(ctx: &Ctx<'_, '_>, parameter: &Parameter, value: &str) {
    let audit = &ctx.node.records.audit;
    if audit.is_on() {
        let user = ctx.session.user_name();
        let client = ctx.session.client.addr.to_string();
        audit.add(&Event::SettingChanged { user, client, setting: parameter.name, value: truncate_for_audit(value) });
    }
}

/// Records the changed cluster-wide settings in the catalog, and wakes the cluster layer, which uses some local
/// settings, too.
fn share_changes_with_cluster(ctx: &Ctx<'_, '_>, changes: &[ParameterChange<'_>]) {
    let shared = changes.iter().filter(|(parameter, ..)| parameter.is_cluster_wide);
    let items: Vec<_> = shared.map(|(parameter, ..)| (Kind::Setting, parameter.name.to_owned())).collect();
    ctx.node.cluster.catalog.record_and_broadcast(&items, &ctx.node.settings);
    ctx.node.cluster.control.notify_settings_changed();
}

type ParameterChange<'a> = (&'static Parameter, Cow<'a, str>, Cow<'a, str>);

/// Parses the name-value pairs of CONFIG SET. An unknown or repeated parameter is an error.
fn parse_changes<'a>(args: &Args<'a>) -> Result<Vec<ParameterChange<'a>>, CommandError> {
    let mut changes: Vec<ParameterChange<'_>> = Vec::new();
    for index in (2..args.len()).step_by(2) {
        let name = String::from_utf8_lossy(args.get(index));
        let Some(parameter) = parameters::lookup(&name) else { return Err(unknown_parameter_error(&name)) };
        if changes.iter().any(|(known, ..)| std::ptr::eq(*known, parameter)) {
            return Err(set_failed_error(&name, "duplicate parameter"));
        }
        changes.push((parameter, name, String::from_utf8_lossy(args.get(index + 1))));
    }
    Ok(changes)
}

fn apply_changes(settings: &mut Settings, changes: &[ParameterChange<'_>]) -> CommandResult {
    for (parameter, name, value) in changes {
        // Setting an immutable parameter to its present value normally succeeds (see below). Two cases must fail before
        // the value is parsed. A hidden parameter always fails, or a client could test guesses of its value. A `-file`
        // parameter fails for any other path, because parsing would make the node read that file.
        let is_other_file = || parameter.name.ends_with("-file") && parameter.get(settings) != **value;
        if parameter.is_fixed && (parameter.is_hidden || is_other_file()) {
            return Err(set_failed_error(name, "can't set immutable config"));
        }

        let before = parameter.is_fixed.then(|| parameter.get(settings));
        parameter.set(settings, value).map_err(|refusal| set_failed_error(name, &refusal))?;
        // Setting a fixed parameter to its present value is allowed, so that a saved CONFIG GET * can be restored.
        if before.is_some_and(|before| before != parameter.get(settings)) {
            return Err(set_failed_error(name, "can't set immutable config"));
        }
    }
    Ok(())
}

/// Loads the TLS certificates and keys if `changes` concern TLS, so that CONFIG SET can refuse unusable files.
fn load_tls(ctx: &Ctx<'_, '_>, changes: &[ParameterChange<'_>]) -> Result<Option<LoadedTlsConfig>, CommandError> {
    let Some((_, name, _)) = changes.iter().find(|(parameter, ..)| parameter.name.starts_with("tls-")) else {
        return Ok(None);
    };
    let mut settings = Settings::clone(&ctx.node.settings.load());
    apply_changes(&mut settings, changes)?;
    LoadedTlsConfig::load(&settings)
        .map_err(|error| set_failed_error(name, &format!("Unable to update TLS configuration: {error}")))
}

fn unknown_parameter_error(name: &str) -> CommandError {
    let hint = source::did_you_mean_hint(name, parameters::names());
    CommandError::err(format_args!("Unknown option or number of arguments for CONFIG SET - '{name}'{hint}"))
}

fn set_failed_error(name: &str, refusal: &str) -> CommandError {
    CommandError::err(format_args!("CONFIG SET failed (possibly related to argument '{name}') - {refusal}"))
}

fn rewrite(ctx: &mut Ctx<'_, '_>) -> CommandResult {
    /// Lets only one CONFIG REWRITE run at a time, because all use the same temporary file.
    static REWRITING: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
    let _alone = REWRITING.lock();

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
