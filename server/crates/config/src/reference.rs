//! Generates the configuration reference, `docs/configuration.md`, from the parameter table.

use std::fmt::Write as _;

use crate::{env, parameters, parameters::Parameter, settings::Settings};

const PAGE_INTRO: &str = "\
# Configuration

Every parameter can be set in three ways: as a flag (`--ttl-jitter 5`), as an environment variable (`RONDACHE_TTL_JITTER=5`), and in
the TOML file that `--config FILE` or `RONDACHE_CONFIG` names (`ttl-jitter = 5`). Flags win over the environment, and the environment
over the file. An unknown name is an error that suggests the nearest one. An invalid value is an error with its file, line and key.

`CONFIG GET pattern` shows the current values. `CONFIG SET name value` changes parameters that are marked as live. It can change
several at once: all of them or none. `CONFIG REWRITE` writes the current values to the file.

Parameters that are live *for the whole cluster* have the same value on all nodes. `CONFIG SET` on one node changes them on all. A
node that joins takes the cluster's values, and logs each one that differs from its own.

Sizes are in bytes or have a unit: `100mb` is 100 × 1024 × 1024, `100m` is 100 × 1000 × 1000. Durations need a unit: `500ms`,
`10s`, `5m`, `1h`, `2d`. A number without one is refused, except 0. Only in a file is it read as milliseconds, with a warning. Redis's own
settings, such as `timeout`, are plain numbers in Redis's units.

<!-- Made from the parameter table: UPDATE_DOCS=1 cargo test --workspace reference -->
";

const NO_EFFECT_SECTION_INTRO: &str = "\
Parameters of Redis that have no effect here. Clients and tools set them, so their values are checked, stored and shown. None of
them concerns security.
";

/// The whole page.
pub(crate) fn markdown() -> String {
    let defaults = Settings::default();
    let mut page = PAGE_INTRO.to_owned();
    for (heading, parameters) in parameters::SECTIONS {
        // Writing to a String cannot fail.
        let _ = write!(page, "\n## {heading}\n\n");
        if parameters.iter().all(Parameter::has_no_effect) {
            page.push_str(NO_EFFECT_SECTION_INTRO);
            page.push_str("\n| name | values | default |\n|---|---|---|\n");
            for parameter in parameters {
                let form = parameter.form.describe();
                let _ = writeln!(
                    page,
                    "| {} | {form} | {} |",
                    format_name_and_alias(parameter),
                    format_default(parameter, &defaults)
                );
            }
        } else {
            for parameter in parameters {
                describe(&mut page, parameter, &defaults);
            }
        }
    }

    page
}

fn describe(page: &mut String, parameter: &Parameter, defaults: &Settings) {
    let when = match (parameter.is_fixed, parameter.is_cluster_wide) {
        (true, _) => "fixed at the start",
        (false, true) => "live, for the whole cluster",
        (false, false) => "live",
    };
    let _ = write!(
        page,
        "### {}\n\n{}\n\n{}; default {}; {when}; `{}`\n\n",
        format_name_and_alias(parameter),
        parameter.doc,
        capitalised(&parameter.form.describe()),
        format_default(parameter, defaults),
        env::variable_name(parameter.name)
    );
}

fn format_name_and_alias(parameter: &Parameter) -> String {
    match parameter.alias {
        Some(alias) => format!("`{}` (also `{alias}`)", parameter.name),
        None => format!("`{}`", parameter.name),
    }
}

/// Formats a parameter's default. A default that depends on the machine is described in words.
fn format_default(parameter: &Parameter, defaults: &Settings) -> String {
    match parameter.name {
        "threads" => "the number of CPUs".to_owned(),
        "dir" => "where the node was started".to_owned(),
        _ => match parameter.get(defaults).as_str() {
            "" => "empty".to_owned(),
            default => format!("`{default}`"),
        },
    }
}

fn capitalised(text: &str) -> String {
    let mut chars = text.chars();
    chars.next().map_or_else(String::new, |first| first.to_uppercase().chain(chars).collect())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    #[test]
    fn reference_is_up_to_date() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/configuration.md");
        let page = super::markdown();
        if std::env::var_os("UPDATE_DOCS").is_some() {
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(&path, &page).unwrap();
        }
        let written = std::fs::read_to_string(&path).unwrap_or_default();
        assert!(written == page, "{} is stale: run UPDATE_DOCS=1 cargo test --workspace reference", path.display());
    }
}
