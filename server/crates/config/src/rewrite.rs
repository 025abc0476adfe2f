//! `CONFIG REWRITE`: writes the settings in force to the file that they were read from.

use std::{
    fs::{OpenOptions, Permissions},
    io::{self, Write as _},
    os::unix::fs::{OpenOptionsExt, PermissionsExt},
    path::Path,
};

use toml_edit::{DocumentMut, TomlError};

use crate::{
    parameters,
    parameters::{Parameter, ValueFormat},
    redis,
    settings::Settings,
};

/// The mode of a file that contains a secret.
const SECRET_FILE_MODE: u32 = 0o600;

/// Rewrites the file. Lines whose parameter has a new value are replaced. All others stay, including comments.
/// Parameters that the file does not contain are appended if they differ from the default.
///
/// # Errors
/// The file cannot be read or replaced.
pub fn rewrite(path: &Path, settings: &Settings) -> io::Result<()> {
    let text = std::fs::read_to_string(path)?;
    let rewritten = if settings.as_redis.is_some() {
        let base = Path::new(&settings.dir);
        let args = ["redis-server".into(), path.into()];
        redis::rewritten_conf_text(
            &text,
            &Settings::from_sources_relative_to(base, args, []).map_err(io::Error::other)?,
            settings,
        )
    } else {
        rewritten_toml_text(&text, settings).map_err(io::Error::other)?
    };

    // Write a second file and rename it, so that a crash leaves either the old or the new one complete.
    let beside = path.with_extension("toml.new");
    let holds_secret = parameters::all().any(|parameter| {
        parameter.is_secret && !parameter.get(settings).is_empty() && !is_in_secret_file(parameter, settings)
    });
    let replaced = replace_file_atomically(path, &beside, &rewritten, holds_secret);
    if replaced.is_err() {
        // Remove the partly written temporary file. Ignore errors: it may never have been created.
        let _ = std::fs::remove_file(&beside);
    }
    replaced
}

fn replace_file_atomically(path: &Path, beside: &Path, text: &str, holds_secret: bool) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(SECRET_FILE_MODE).open(beside)?;
    file.write_all(text.as_bytes())?;
    let mode = std::fs::metadata(path)?.permissions().mode();
    file.set_permissions(Permissions::from_mode(if holds_secret { mode & SECRET_FILE_MODE } else { mode }))?;
    // Sync before the rename: some file systems report a full disk only at this point.
    file.sync_all()?;
    std::fs::rename(beside, path)
}

fn rewritten_toml_text(text: &str, settings: &Settings) -> Result<String, TomlError> {
    let mut document = text.parse::<DocumentMut>()?;
    let defaults = Settings::default();

    let mut named = Vec::new();
    for (name, item) in document.iter_mut() {
        let Some(parameter) = parameters::lookup(name.get()) else { continue };
        named.push(parameter.name);
        let line = format!("{} = {item}", parameter.name);
        if !line_has_current_value(&line, parameter, settings) && !is_in_secret_file(parameter, settings) {
            *item = current_value_as_toml(parameter, settings);
        }
    }

    for parameter in parameters::all().filter(|parameter| !named.contains(&parameter.name)) {
        let is_derived = match parameter.name {
            "port" | "bind" | "dir" | "tls-port" => true,
            "tls-listen" => false,
            name => name.ends_with("-listen"),
        };
        let is_changed = parameter.get(settings) != parameter.get(&defaults);
        if is_changed && !is_derived && !is_in_secret_file(parameter, settings) {
            document[parameter.name] = current_value_as_toml(parameter, settings);
        }
    }

    Ok(document.to_string())
}

/// Whether the value in force was read from a secret file, so that it must not be written to the configuration file.
fn is_in_secret_file(parameter: &Parameter, settings: &Settings) -> bool {
    match parameter.name {
        "requirepass" => {
            let file = &settings.password_file;
            !file.path().is_empty() && settings.users.is_default_user_password(file.secret())
        }
        "cluster-secret" | "cluster-second-secret" => {
            settings.cluster.secret_file.contains_secret(&parameter.get(settings))
        }
        _ => false,
    }
}

/// Whether the line already has the value in force, in any notation.
fn line_has_current_value(line: &str, parameter: &Parameter, settings: &Settings) -> bool {
    let Ok(given) = super::file::parse(line, Path::new("")) else { return false };
    let mut after = settings.clone();
    given.iter().all(|given| parameter.set(&mut after, &given.value).is_ok())
        && parameter.get(&after) == parameter.get(settings)
}

fn current_value_as_toml(parameter: &Parameter, settings: &Settings) -> toml_edit::Item {
    let value = parameter.get(settings);
    match parameter.form {
        ValueFormat::Lines(_) => toml_edit::value(toml_edit::Array::from_iter(value.lines())),
        _ => toml_edit::value(value),
    }
}

#[cfg(test)]
mod tests {
    use rondache_test_kit::programs;

    use super::*;

    #[test]
    fn only_changed_values_are_replaced() {
        let text = "# mine\nmaxmemory = \"1gb\"   # keep\nttl-jitter = 5\n\nlisten = [\n  \"127.0.0.1:1\",\n]\n";
        let settings = Settings {
            maxmemory_bytes: 1 << 30,
            ttl_jitter_percent: 7,
            idle_timeout_s: 9,
            listen: vec!["127.0.0.1:1".parse().unwrap()],
            ..Settings::default()
        };
        let expected = "# mine\nmaxmemory = \"1gb\"   # keep\nttl-jitter = \"7\"\n\nlisten = [\n  \"127.0.0.1:1\",\n]\n\
                        timeout = \"9\"\n";
        assert_eq!(rewritten_toml_text(text, &settings).unwrap(), expected);
    }

    #[test]
    fn rewritten_file_gives_the_same_settings() {
        let mut settings = Settings::default();
        let users = "a on ~x +get\nb off";
        let changes = [
            ("requirepass", "a\"b\\c"),
            ("user", users),
            ("save", "3600 1"),
            ("notify-keyspace-events", "KEA"),
            ("hz", "20"),
        ];
        for (name, value) in changes {
            parameters::lookup(name).unwrap().set(&mut settings, value).unwrap();
        }

        let file = tempfile::NamedTempFile::new().unwrap();
        rewrite(file.path(), &settings).unwrap();

        let mut read = Settings::default();
        read.read_file(file.path()).unwrap();
        for (name, _) in changes {
            let parameter = parameters::lookup(name).unwrap();
            assert_eq!(parameter.get(&read), parameter.get(&settings), "{name}");
        }
    }

    #[test]
    fn file_with_a_secret_can_be_read_only_by_its_owner() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mode = || std::fs::metadata(file.path()).unwrap().permissions().mode() & 0o777;
        std::fs::set_permissions(file.path(), Permissions::from_mode(0o644)).unwrap();
        rewrite(file.path(), &Settings { idle_timeout_s: 7, ..Settings::default() }).unwrap();
        assert_eq!(mode(), 0o644);
        let mut with_password = Settings::default();
        with_password.set_password("hush").unwrap();
        rewrite(file.path(), &with_password).unwrap();
        assert_eq!(mode(), 0o600);
    }

    #[test]
    fn secret_from_a_file_of_its_own_is_not_written() {
        let secret = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(secret.path(), "hush\n").unwrap();
        let mut settings = Settings::default();
        let set = |settings: &mut Settings, name: &str, value: &str| {
            parameters::lookup(name).unwrap().set(settings, value).unwrap();
        };

        set(&mut settings, "requirepass-file", secret.path().to_str().unwrap());
        assert!(settings.users.is_default_user_password("hush"));
        assert_eq!(
            rewritten_toml_text("", &settings).unwrap(),
            format!("requirepass-file = \"{}\"\n", secret.path().display())
        );

        set(&mut settings, "requirepass", "changed");
        assert!(rewritten_toml_text("", &settings).unwrap().contains("\nrequirepass = \"#"));
    }

    #[test]
    fn full_disk_leaves_the_file_unchanged() {
        if programs::skip_outside_linux("/dev/full") {
            return;
        }

        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.toml");
        std::fs::write(&path, "ttl-jitter = 5\n").unwrap();
        std::os::unix::fs::symlink("/dev/full", path.with_extension("toml.new")).unwrap();
        let error = rewrite(&path, &Settings { ttl_jitter_percent: 7, ..Settings::default() }).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "ttl-jitter = 5\n");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
