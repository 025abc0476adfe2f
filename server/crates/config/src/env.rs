//! The environment: one `RONDACHE_…` variable for every parameter.

use std::{ffi::OsString, path::PathBuf};

use crate::source::{RawSetting, SettingSource};

const PREFIX: &str = "RONDACHE_";
const CONFIG_PATH_VARIABLE_SUFFIX: &str = "CONFIG";

/// The settings in an environment.
#[derive(Debug, Default)]
pub(crate) struct Environment {
    /// `RONDACHE_CONFIG`
    pub(crate) file: Option<PathBuf>,
    pub(crate) given: Vec<RawSetting>,
}

/// The name of a parameter's environment variable, such as `RONDACHE_TTL_JITTER`.
pub(crate) fn variable_name(name: &str) -> String {
    format!("{PREFIX}{}", name.to_ascii_uppercase().replace('-', "_"))
}

/// The configuration file that `RONDACHE_CONFIG` names.
pub fn config_file_path(variables: &[(OsString, OsString)]) -> Option<PathBuf> {
    read(variables.iter().cloned()).file
}

/// Reads the `RONDACHE_…` variables.
pub(crate) fn read(variables: impl IntoIterator<Item = (OsString, OsString)>) -> Environment {
    let mut environment = Environment::default();
    for (variable, value) in variables {
        let Some(name) = variable.to_str().and_then(|variable| variable.strip_prefix(PREFIX)) else { continue };
        if name == CONFIG_PATH_VARIABLE_SUFFIX {
            environment.file = Some(value.into());
            continue;
        }

        let value = value.to_string_lossy().into_owned();
        if is_kubernetes_service_variable(name, &value) {
            continue;
        }

        let name = name.to_ascii_lowercase().replace('_', "-");
        environment.given.push(RawSetting { name, value, origin: SettingSource::Environment });
    }
    environment
}

/// Whether Kubernetes injected this `RONDACHE_…` variable, as it does for a service named `rondache`. It is no setting.
fn is_kubernetes_service_variable(name: &str, value: &str) -> bool {
    name == "SERVICE_HOST"
        || name.starts_with("SERVICE_PORT")
        || name.ends_with("PORT") && value.contains("://")
        || name.strip_prefix("PORT_").is_some_and(|rest| rest.starts_with(|first: char| first.is_ascii_digit()))
}
