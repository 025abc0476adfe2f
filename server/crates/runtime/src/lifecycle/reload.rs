//! Applies a configuration that was read again, as after SIGHUP.
//!
//! Only what differs from the previous reading is applied, so an unchanged file undoes no `CONFIG SET`. Users and the
//! settings of the whole cluster follow the rule for restarts: they change when all members have the same value.

use rondache_config::{parameters, parameters::Parameter, settings::Settings};
use rondache_node::{
    Node,
    report::audit::{Event, truncate_for_audit},
};

use super::start::load_and_validate_settings;

/// Applies the differences between two readings of the configuration. Logs each change, and which changes need a
/// restart.
///
/// # Errors
/// The reason why the node cannot run with the new configuration. Nothing has changed then.
pub fn reload(node: &Node, before: &Settings, after: &Settings) -> Result<(), String> {
    let _visit = node.memory.meter_current_thread();
    let mut after = after.clone();
    load_and_validate_settings(&mut after).map_err(|error| error.to_string())?;
    node.check_settings_admit_peers(&after).map_err(|refusal| refusal.to_string())?;

    let changed = parameters::all().filter(|parameter| !parameter.is_in_catalog());
    let changed = changed.filter(|parameter| parameter.get(before) != parameter.get(&after));
    let (fixed, live): (Vec<&Parameter>, Vec<_>) = changed.partition(|parameter| parameter.is_fixed);

    let users = node.settings.update(|settings| {
        let cluster = settings.cluster.clone();
        for parameter in &live {
            parameter.set(settings, &parameter.get(&after)).map_err(|error| format!("{}: {error}", parameter.name))?;
        }
        settings.cluster.check_secret_change_from(&cluster)?;
        Ok::<_, String>(settings.users.clone())
    })?;

    for parameter in live {
        let value = if parameter.is_secret { "(redacted)".to_owned() } else { parameter.get(&after) };
        tracing::info!(parameter = parameter.name, value, "a setting was changed");
        let client = "reload".to_owned();
        let setting = parameter.name;
        node.records.audit.add(&Event::SettingChanged { user: "", client, setting, value: truncate_for_audit(&value) });
    }
    for parameter in fixed {
        tracing::warn!("'{}' has changed, but applies only after a restart", parameter.name);
    }

    node.cluster.catalog.reconfigure(&after, &node.settings);
    node.enforce_acl_on_connections(&users);
    node.cluster.control.notify_settings_changed();
    node.notify_settings_changed();
    Ok(())
}
