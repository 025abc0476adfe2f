//! The sources of settings, in order of precedence: the command line, the environment, the file, the defaults.

use std::{
    ffi::OsString,
    fmt,
    path::{Path, PathBuf},
};

use crate::{cli, env, file, parameters, parameters::Parameter, redis, settings::Settings};

/// The source of a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SettingSource {
    /// A flag of the command line.
    CommandLine,
    /// An environment variable.
    Environment,
    /// A line of the file.
    File {
        /// The file's path.
        path: PathBuf,
        /// The line number, from 1.
        line: usize,
    },
}

/// A value that was given but not parsed yet.
#[derive(Clone, Debug)]
pub(crate) struct RawSetting {
    pub(crate) name: String,
    pub(crate) value: String,
    pub(crate) origin: SettingSource,
}

/// Why the configuration cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// No parameter has this name.
    #[error("{}: unknown parameter{}", ParameterInSource(origin, name), did_you_mean_hint(name, parameters::names()))]
    Unknown {
        /// The name.
        name: String,
        /// Where the name was given.
        origin: SettingSource,
    },
    /// A Redis directive is unsupported or invalid.
    #[error("{}: {problem}", ParameterInSource(origin, name))]
    Refused {
        /// The directive's name.
        name: String,
        /// The directive's source.
        origin: SettingSource,
        /// The reason, and the remedy.
        problem: String,
    },
    /// A value is invalid.
    #[error(transparent)]
    Unreadable(Box<InvalidValue>),
    /// The file cannot be read.
    #[error("{}: {source}", path.display())]
    File {
        /// The file's path.
        path: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// The file is not TOML.
    #[error("{}:{line}: {problem}", path.display())]
    Syntax {
        /// The file.
        path: PathBuf,
        /// The line number, from 1.
        line: usize,
        /// The TOML parser's message.
        problem: String,
    },
    /// Wrong usage of the command line, or a request for help. clap writes the text.
    #[error(transparent)]
    Usage(#[from] clap::Error),
}

/// An invalid value.
#[derive(Debug, thiserror::Error)]
#[error("{}: {problem} (expected {expected}, got '{got}')", ParameterInSource(origin, name))]
pub struct InvalidValue {
    /// The parameter.
    pub name: String,
    /// The value's source.
    pub(crate) origin: SettingSource,
    /// Why the value is invalid.
    pub(crate) problem: String,
    /// The expected form.
    pub expected: String,
    /// The value, unless it is a secret.
    pub(crate) got: String,
}

/// A parameter's name, in the notation of its source.
struct ParameterInSource<'a>(&'a SettingSource, &'a str);

impl fmt::Display for ParameterInSource<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            SettingSource::CommandLine => write!(f, "--{}", self.1),
            SettingSource::Environment => write!(f, "{}", env::variable_name(self.1)),
            SettingSource::File { path, line } => write!(f, "{}:{line}: {}", path.display(), self.1),
        }
    }
}

impl Settings {
    /// The settings that result from a command line, an environment, and the file that one of them names.
    ///
    /// # Errors
    /// A name is unknown, or a value or the file cannot be read.
    pub fn from_sources(
        args: impl IntoIterator<Item = OsString>,
        environment: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Self, ConfigError> {
        Self::from_sources_relative_to(&std::env::current_dir().unwrap_or_default(), args, environment)
    }

    /// As `Settings::from_sources`, for a program that was started in the directory `base`.
    ///
    /// # Errors
    /// As `Settings::from_sources`.
    pub fn from_sources_relative_to(
        base: &Path,
        args: impl IntoIterator<Item = OsString>,
        environment: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Self, ConfigError> {
        let args = Vec::from_iter(args);
        let environment = env::read(environment);
        let mut settings = Self::default();
        let sources = match redis::CommandLine::parse_if_redis_style(&args, environment.file.as_deref()) {
            // With a Redis-style command line the file overrides the environment: a container image's default variables
            // must not override the file's `bind`.
            Some(command_line) => vec![environment.given, command_line.read(base, &mut settings)?],
            None => {
                let command_line = cli::read(args)?;
                settings.file = command_line.file.or(environment.file).map(|path| base.join(path));
                let in_file = settings.file.as_deref().map(file::read).transpose()?.unwrap_or_default();
                vec![in_file, environment.given, command_line.given]
            }
        };

        for mut given in sources {
            // Resolve these paths against the start directory: they are used before the node changes to `dir`.
            let is_path = |name: &str| ["dir", "requirepass-file", "cluster-secret-file"].contains(&name);
            for RawSetting { value, .. } in
                given.iter_mut().filter(|given| is_path(&given.name) && !given.value.is_empty())
            {
                *value = base.join(&value).to_string_lossy().into_owned();
            }
            settings.apply(given)?;
        }

        if settings.as_redis.is_some() {
            redis::finalize_settings(&mut settings);
        }
        Ok(settings)
    }

    /// Applies a TOML file.
    ///
    /// # Errors
    /// The file cannot be read, or contains an invalid setting.
    #[cfg(test)]
    pub(crate) fn read_file(&mut self, path: &Path) -> Result<(), ConfigError> {
        self.apply(file::read(path)?)?;
        self.file = Some(path.to_owned());
        Ok(())
    }

    fn apply(&mut self, mut given: Vec<RawSetting>) -> Result<(), ConfigError> {
        // Apply the values in the order of the parameter table, so that `port` and `bind` modify the addresses from
        // `listen`, and `listen` does not overwrite them.
        given.sort_by_key(|given| parameters::all().position(|parameter| has_name_or_alias(parameter, &given.name)));
        for RawSetting { name, value, origin } in given {
            let Some(parameter) = parameters::lookup(&name) else { return Err(ConfigError::Unknown { name, origin }) };
            if let Err(problem) = parameter.set(self, &value) {
                let got = if parameter.is_secret { "(hidden)".to_owned() } else { value };
                let expected = parameter.form.describe();
                let unreadable = InvalidValue { name, origin, problem, expected, got };
                return Err(ConfigError::Unreadable(Box::new(unreadable)));
            }
            self.cluster.configured.push(parameter.name);
        }
        Ok(())
    }
}

fn has_name_or_alias(parameter: &Parameter, name: &str) -> bool {
    parameter.names().any(|known| known.eq_ignore_ascii_case(name))
}

/// The candidate most similar to `name`, if any is similar enough.
///
/// A third of the letters may differ. Two swapped letters are always accepted.
pub(crate) fn most_similar_name<'a>(name: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    /// Longer names get no suggestion: they are unlikely to be typos, and their edit distance is expensive to compute.
    const NAME_LEN_MAX: usize = 64;

    let length = name.chars().count();
    if length > NAME_LEN_MAX {
        return None;
    }

    let name = name.to_ascii_lowercase();
    let distance_max = (length / 3).clamp(1, 4);
    // Skip candidates whose set of letters differs too much, before computing the costly edit distance. One edit
    // changes that set by at most two letters.
    let letters_of = |word: &str| word.chars().fold(0_u64, |set, letter| set | 1 << (u32::from(letter) % 64));
    let letters = letters_of(&name);
    candidates
        .into_iter()
        .filter(|candidate| candidate.len().abs_diff(length) <= distance_max)
        .filter(|candidate| (letters_of(candidate) ^ letters).count_ones() as usize <= 2 * distance_max)
        .map(|candidate| (strsim::damerau_levenshtein(&name, candidate), candidate))
        .filter(|(distance, candidate)| *distance <= distance_max && *distance < candidate.len())
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, candidate)| candidate)
}

/// Returns a "did you mean" suffix for an error message, or an empty string.
pub fn did_you_mean_hint<'a>(name: &str, candidates: impl IntoIterator<Item = &'a str>) -> String {
    most_similar_name(name, candidates).map_or_else(String::new, |near| format!(" (did you mean '{near}'?)"))
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    fn settings_from(args: &[&str], environment: &[(&str, &str)]) -> Result<Settings, ConfigError> {
        let args = std::iter::once("rondache").chain(args.iter().copied()).map(OsString::from);
        Settings::from_sources(args, environment.iter().map(|(name, value)| (name.into(), value.into())))
    }

    fn file_with(text: &str) -> tempfile::NamedTempFile {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(text.as_bytes()).unwrap();
        file
    }

    #[test]
    fn precedence_is_command_line_then_environment_then_file() {
        let file = file_with("maxclients = 1\ntimeout = 1\nhz = 1\n");
        let path = file.path().to_str().unwrap();
        let settings = settings_from(
            &["--config", path, "--maxclients", "3"],
            &[("RONDACHE_MAXCLIENTS", "2"), ("RONDACHE_TIMEOUT", "2")],
        )
        .unwrap();
        assert_eq!((settings.clients_max, settings.idle_timeout_s), (3, 2));
        assert_eq!(parameters::lookup("hz").unwrap().get(&settings), "1");
        assert_eq!(settings.ttl_jitter_percent, Settings::default().ttl_jitter_percent);
    }

    #[test]
    fn invalid_value_in_the_file_is_reported_with_line_and_key() {
        let file = file_with("# a comment\nmaxclients = 10\n\nttl-jitter = 300\n");
        let error = settings_from(&["--config", file.path().to_str().unwrap()], &[]).unwrap_err().to_string();
        let expected = format!(
            "{}:4: ttl-jitter: argument must be between 0 and 100 inclusive (expected an integer from 0 to 100, got '300')",
            file.path().display()
        );
        assert_eq!(error, expected);
    }

    #[test]
    fn unknown_key_in_the_file_suggests_a_similar_one() {
        let file = file_with("maxclients = 10\nmaxmemry = \"1gb\"\n");
        let error = settings_from(&["--config", file.path().to_str().unwrap()], &[]).unwrap_err().to_string();
        assert!(error.ends_with(":2: maxmemry: unknown parameter (did you mean 'maxmemory'?)"), "{error}");
    }

    #[test]
    fn syntax_error_in_the_file_is_reported_with_its_line() {
        let file = file_with("maxclients = 10\nmaxmemory 1gb\n");
        let error = settings_from(&["--config", file.path().to_str().unwrap()], &[]).unwrap_err();
        assert!(matches!(error, ConfigError::Syntax { line: 2, .. }), "{error}");
    }

    #[test]
    fn invalid_variable_is_reported_by_its_name() {
        let error = settings_from(&[], &[("RONDACHE_TTL_JITTER", "x")]).unwrap_err().to_string();
        assert!(error.starts_with("RONDACHE_TTL_JITTER: "), "{error}");
        let error = settings_from(&[], &[("RONDACHE_TTL_JITER", "1")]).unwrap_err().to_string();
        assert_eq!(error, "RONDACHE_TTL_JITER: unknown parameter (did you mean 'ttl-jitter'?)");
    }

    #[test]
    fn variables_of_kubernetes_are_ignored() {
        let injected = [
            ("RONDACHE_SERVICE_HOST", "10.0.0.1"),
            ("RONDACHE_SERVICE_PORT", "6379"),
            ("RONDACHE_SERVICE_PORT_RESP", "6379"),
            ("RONDACHE_PORT", "tcp://10.0.0.1:6379"),
            ("RONDACHE_PORT_6379_TCP_ADDR", "10.0.0.1"),
        ];
        assert_eq!(settings_from(&[], &injected).unwrap().listen, Settings::default().listen);
    }

    #[test]
    fn errors_do_not_contain_secrets() {
        let file = file_with("requirepass = [\"top\", { secret = 1 }]\n");
        let error = settings_from(&["--config", file.path().to_str().unwrap()], &[]).unwrap_err().to_string();
        assert!(!error.contains("secret"), "{error}");
    }

    #[test]
    fn port_changes_the_listen_address() {
        let settings = settings_from(&["--port", "7000", "--listen", "127.0.0.2:1"], &[]).unwrap();
        assert_eq!(settings.listen, ["127.0.0.2:7000".parse().unwrap()]);
    }

    #[test]
    fn serve_is_optional() {
        assert_eq!(settings_from(&["serve", "--ttl-jitter", "0"], &[]).unwrap().ttl_jitter_percent, 0);
        assert_eq!(settings_from(&["--ttl-jitter", "0"], &[]).unwrap().ttl_jitter_percent, 0);
        assert!(settings_from(&["sreve"], &[]).is_err());
    }

    const NAMES: [&str; 4] = ["maxmemory", "maxmemory-policy", "maxclients", "ttl-jitter"];

    #[test]
    fn typing_mistake_finds_the_intended_name() {
        assert_eq!(most_similar_name("maxmemry", NAMES), Some("maxmemory"));
        assert_eq!(most_similar_name("TTL-JITER", NAMES), Some("ttl-jitter"));
        assert_eq!(most_similar_name("maxmemory-polcy", NAMES), Some("maxmemory-policy"));
    }

    #[test]
    fn unrelated_name_finds_nothing() {
        assert_eq!(most_similar_name("colour", NAMES), None);
        assert_eq!(most_similar_name("x", ["y", "z"]), None);
        assert_eq!(most_similar_name(&"m".repeat(1000), NAMES), None);
    }
}
