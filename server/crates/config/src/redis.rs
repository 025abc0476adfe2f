//! Redis's configuration file and command line, for a node that is started in the place of a Redis or a Valkey.

use std::{
    ffi::OsString,
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
};

use rondache_acl::rules::absent::is_unsupported_name;
use rondache_common::{DATABASES, glob, options::Format};
use rondache_protocol::resp::inline::split_words;

use crate::{
    parameters::{self, Parameter},
    settings::{EvictionPolicy, RedisCompat, Settings},
    source::{ConfigError, RawSetting, SettingSource, most_similar_name},
};

/// Files may include others up to this depth.
const INCLUDE_DEPTH_MAX: usize = 16;
/// Redis's default save points, as (seconds, changes).
const DEFAULT_SAVE_POINTS: [(u64, u64); 3] = [(3600, 1), (300, 100), (60, 10_000)];
/// A save point whose interval never passes. Its only effect is that the node saves at shutdown.
const SHUTDOWN_ONLY_SAVE_POINT: (u64, u64) = (u32::MAX as u64, 1);

/// A line of a file, or a flag with its values.
struct Directive {
    name: String,
    words: Vec<String>,
    origin: SettingSource,
}

/// A command line in the manner of Redis: a file, and then directives as flags.
pub struct CommandLine {
    format: Format,
    pub(crate) file: Option<PathBuf>,
    /// The words after the file's name.
    pub flags: Vec<String>,
}

pub(crate) fn has_conf_extension(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "conf")
}

impl CommandLine {
    /// Parses the command line in Redis's style if the binary is named `redis-server` or `valkey-server`, or is given
    /// a `.conf` file. Otherwise returns `None`. `named` is the file in `RONDACHE_CONFIG`.
    pub fn parse_if_redis_style(args: &[OsString], named: Option<&Path>) -> Option<Self> {
        let mut words: Vec<String> = args.iter().map(|arg| arg.to_string_lossy().into_owned()).collect();
        let program = Path::new(&words.drain(..1.min(words.len())).next()?).file_name()?.to_owned();
        let is_called = program == "redis-server" || program == "valkey-server";
        if !is_called && words.first().is_some_and(|first| ["serve", "check"].contains(&first.as_str())) {
            words.remove(0);
        }

        let file = match (words.first(), words.iter().position(|word| word == "--config")) {
            (Some(first), _) if !first.starts_with('-') || first == "-" => Some(words.remove(0).into()),
            (_, Some(at)) if at + 1 < words.len() => words.drain(at..at + 2).next_back().map(PathBuf::from),
            _ => named.map(Path::to_owned),
        };

        let format = if program == "valkey-server" { Format::Valkey } else { Format::Redis };
        (is_called || file.as_deref().is_some_and(has_conf_extension)).then_some(Self { format, file, flags: words })
    }

    /// Gives `settings` the defaults of Redis, and returns the values of file and flags.
    pub(crate) fn read(self, base: &Path, settings: &mut Settings) -> Result<Vec<RawSetting>, ConfigError> {
        settings.file = self.file.map(|path| base.join(path));
        let mut directives = Vec::new();
        if let Some(path) = &settings.file {
            read_file(path, base, 0, &mut directives)?;
        }
        for directive in read_flags(&self.flags)? {
            add_or_expand_include(directive, base, 0, &mut directives)?;
        }

        settings.maxmemory_policy = EvictionPolicy::NoEviction;
        settings.ttl_jitter_percent = 0;
        settings.snapshots.points = DEFAULT_SAVE_POINTS.to_vec();
        settings.listen = parameters::read_bind("* -::*", &settings.listen).unwrap_or_default();

        let mut redis = RedisCompat { format: self.format, ignored: Vec::new(), renamed: Vec::new() };
        let mut given: Vec<RawSetting> = Vec::new();
        for directive in directives {
            let refused = |problem| ConfigError::Refused {
                name: directive.name.clone(),
                origin: directive.origin.clone(),
                problem,
            };
            if apply_compat_rules(&directive, &mut redis).map_err(refused)? {
                merge_directive(directive, &mut given);
            }
        }

        redis.ignored.sort_unstable();
        redis.ignored.dedup();
        settings.as_redis = Some(redis);
        Ok(given)
    }
}

/// Adds a directive to `given`. A repeat replaces the earlier one, except that `save`, `user` and
/// `client-output-buffer-limit` accumulate.
fn merge_directive(Directive { name, words, origin }: Directive, given: &mut Vec<RawSetting>) {
    let value = words.join(" ");
    match given.iter_mut().find(|earlier| earlier.name == name) {
        Some(earlier) if name == "user" => earlier.value = format!("{}\n{value}", earlier.value),
        Some(earlier) if name == "save" && !value.is_empty() => earlier.value = format!("{} {value}", earlier.value),
        Some(earlier) if name != "client-output-buffer-limit" => *earlier = RawSetting { name, value, origin },
        _ => given.push(RawSetting { name, value, origin }),
    }
}

/// Records a renamed command or an ignored directive in `redis`. Returns `true` if the directive sets a parameter
/// instead.
///
/// # Errors
/// The directive is unsupported, and ignoring it would lose data or security. The text names the remedy.
fn apply_compat_rules(Directive { name, words, .. }: &Directive, redis: &mut RedisCompat) -> Result<bool, String> {
    let value = words.join(" ").to_ascii_lowercase();
    let is_ignored = match (name.as_str(), words.as_slice()) {
        ("rename-command", [old, new]) => {
            match redis.command_index(old.as_bytes()) {
                Some(index) => {
                    redis.renamed.retain(|(earlier, _)| *earlier != index);
                    redis.renamed.push((index, new.clone()));
                }
                None if is_unsupported_name(old) => redis.ignored.push(format!("rename-command {old}")),
                None => return Err(format!("there is no command '{old}'")),
            }
            return Ok(false);
        }
        // `requirepass` takes only one word. Otherwise, if the variable in `--requirepass $PASSWORD --port 7000` is
        // empty, the next flag would become the password.
        ("rename-command", _) | ("requirepass", [_, _, ..]) => return Err("wrong number of arguments".to_owned()),
        ("cluster-enabled", _) if value == "yes" => {
            return Err(
                "nodes form a cluster by --join; 'rondache import' copies the keys of a Redis Cluster".to_owned()
            );
        }
        ("sentinel", _) => return Err("nodes that --join each other replace a dead one themselves, and answer as Sentinels at their sentinel-port".to_owned()),
        ("loadmodule", _) => return Err("there are no modules; remove the line if no application uses it".to_owned()),
        ("min-replicas-to-write" | "min-slaves-to-write", _) if value != "0" => {
            return Err("use write-acks in a cluster instead".to_owned());
        }
        ("databases", _) if value.parse().is_ok_and(|count: usize| count > DATABASES) => {
            return Err(format!("there are {DATABASES}; remove the line if no application selects a higher one"));
        }
        ("databases", _) => value != DATABASES.to_string(),
        ("log-format", _) if !["text", "json"].contains(&value.as_str()) => true,
        _ => match parameters::lookup(name) {
            Some(parameter) if words.is_empty() && parameter.name != "save" => {
                return Err("wrong number of arguments".to_owned());
            }
            Some(parameter) => parameter.has_no_effect() && parameter.set(&mut Settings::default(), &value).is_err(),
            // Ignore unknown directives: Redis has hundreds, and adds more in each version. But reject likely typos, so
            // that a misspelt `requirepass` does not leave the node open.
            None => match most_similar_name(name, parameters::all().filter(|it| !it.has_no_effect()).map(|it| it.name)) {
                Some(near) if strsim::damerau_levenshtein(name, near) <= 2 => {
                    return Err(format!("unknown parameter (did you mean '{near}'?)"));
                }
                _ if name.contains("pass") => return Err("unknown parameter (did you mean 'requirepass'?)".to_owned()),
                _ => true,
            },
        },
    };

    redis.ignored.extend(is_ignored.then(|| name.clone()));
    Ok(!is_ignored)
}

fn words_of(line: &[u8]) -> Option<Vec<String>> {
    Some(split_words(line).ok()?.iter().map(|word| String::from_utf8_lossy(word).into_owned()).collect())
}

fn read_file(path: &Path, base: &Path, depth: usize, directives: &mut Vec<Directive>) -> Result<(), ConfigError> {
    let text = fs::read(path).map_err(|source| ConfigError::File { path: path.to_owned(), source })?;
    for (line, text) in (1..).zip(text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii)) {
        if text.is_empty() || text.starts_with(b"#") {
            continue;
        }

        let syntax = |problem: &str| ConfigError::Syntax { path: path.to_owned(), line, problem: problem.to_owned() };
        let mut words = words_of(text).filter(|words| !words.is_empty()).ok_or_else(|| syntax("unbalanced quotes"))?;
        if words.get(1).is_some_and(|word| word == "=") {
            return Err(syntax("this is TOML, and a file whose name ends in .conf is read as a redis.conf"));
        }

        let name = words.remove(0).to_ascii_lowercase();
        let origin = SettingSource::File { path: path.to_owned(), line };
        add_or_expand_include(Directive { name, words, origin }, base, depth, directives)?;
    }
    Ok(())
}

/// Adds a directive, or those of the files that it includes.
fn add_or_expand_include(
    directive: Directive,
    base: &Path,
    depth: usize,
    directives: &mut Vec<Directive>,
) -> Result<(), ConfigError> {
    let Directive { name, words, origin } = &directive;
    if name != "include" {
        directives.push(directive);
        return Ok(());
    }
    if depth >= INCLUDE_DEPTH_MAX {
        let problem = "the files include each other".to_owned();
        return Err(ConfigError::Refused { name: name.clone(), origin: origin.clone(), problem });
    }

    // Resolve includes against `dir`: Redis changes to that directory as soon as it reads the line.
    let dir = directives.iter().rfind(|earlier| earlier.name == "dir").map(|dir| dir.words.join(" "));
    let path = base.join(dir.unwrap_or_default()).join(words.join(" "));
    expand_glob(&path).iter().try_for_each(|path| read_file(path, base, depth + 1, directives))
}

/// The paths that match a pattern, in order. A path without wildcards stands for itself.
fn expand_glob(pattern: &Path) -> Vec<PathBuf> {
    let has_wildcards = |path: &Path| path.to_string_lossy().contains(['*', '?', '[']);
    let (true, Some(folder), Some(name)) = (has_wildcards(pattern), pattern.parent(), pattern.file_name()) else {
        return vec![pattern.to_owned()];
    };
    let entries = expand_glob(folder).into_iter().flat_map(fs::read_dir).flatten().flatten();
    let matches = |found: &[u8]| !found.starts_with(b".") && glob::matches(name.as_encoded_bytes(), found, false);
    let mut paths: Vec<_> =
        entries.filter(|entry| matches(entry.file_name().as_encoded_bytes())).map(|entry| entry.path()).collect();
    paths.sort_unstable();
    paths
}

/// Parses flags into directives. A flag takes all words up to the next flag. The word right after a flag is its value
/// even if it begins with `--`, except after `--save`, whose value is optional.
fn read_flags(args: &[String]) -> Result<Vec<Directive>, ConfigError> {
    let mut directives: Vec<Directive> = Vec::new();
    for arg in args {
        let origin = SettingSource::CommandLine;
        let refused = |name: &str, problem: &str| ConfigError::Refused {
            name: name.to_owned(),
            origin: SettingSource::CommandLine,
            problem: problem.to_owned(),
        };

        let wants_value = directives.last().is_some_and(|last| last.words.is_empty() && last.name != "save");
        match (arg.strip_prefix("--").filter(|_| !wants_value), directives.last_mut()) {
            (Some(flag), _) => {
                let (name, rest) = flag.split_at(flag.find([' ', '=']).unwrap_or(flag.len()));
                let words = match rest.strip_prefix('=') {
                    Some(value) => vec![value.to_owned()],
                    None => words_of(rest.as_bytes()).ok_or_else(|| refused(name, "unbalanced quotes"))?,
                };
                directives.push(Directive { name: name.to_ascii_lowercase(), words, origin });
            }
            (None, Some(last)) => last.words.push(arg.clone()),
            (None, None) => return Err(refused(arg.trim_start_matches('-'), "expected a file, and then --NAME VALUE")),
        }
    }
    Ok(directives)
}

/// Completes the settings once all values are applied.
///
/// Redis opens one port, and firewalls rely on that. So the node's other ports listen on loopback with random numbers,
/// unless they are configured or the node is meant for a cluster.
pub(crate) fn finalize_settings(settings: &mut Settings) {
    let asks_to_save =
        |name| settings.accepted.get(name).is_some_and(|words| words.split(' ').any(|word| word == "save"));
    if settings.snapshots.points.is_empty()
        && (asks_to_save("shutdown-on-sigterm") || asks_to_save("shutdown-on-sigint"))
    {
        settings.snapshots.points.push(SHUTDOWN_ONLY_SAVE_POINT);
    }

    if !settings.is_standalone_redis() {
        return;
    }

    let cluster = &mut settings.cluster;
    let tls = &mut settings.tls;
    let for_clients = [&mut cluster.redirect_listen, &mut cluster.replica_listen, &mut tls.redirect_listen];
    for addrs in
        for_clients.into_iter().chain([&mut tls.replica_listen, &mut cluster.admin_listen, &mut cluster.bus_listen])
    {
        if addrs.is_empty() {
            addrs.push(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
        }
    }
}

/// CONFIG REWRITE: replaces the lines of the parameters whose values differ from those in `started`.
pub(crate) fn rewritten_conf_text(text: &str, started: &Settings, settings: &Settings) -> String {
    // Do not write a cluster secret that did not come from this file: it was generated, or has its own file.
    let is_foreign = |it: &Parameter| {
        it.name.starts_with("cluster-")
            && (started.cluster.secret.is_empty() || settings.cluster.secret_file.contains_secret(&it.get(settings)))
    };
    let may_change = |it: &&Parameter| (!it.is_fixed || it.name == "user") && !is_foreign(it);
    let changed: Vec<_> =
        parameters::all().filter(may_change).filter(|it| it.get(started) != it.get(settings)).collect();

    let is_replaced = |line: &&str| {
        let parameter = line.split_ascii_whitespace().next().and_then(parameters::lookup);
        parameter.is_some_and(|parameter| changed.iter().any(|it| it.name == parameter.name))
    };
    let mut lines: Vec<String> = text.lines().filter(|line| !is_replaced(line)).map(str::to_owned).collect();

    for parameter in changed {
        let name = parameter.name;
        let value = parameter.get(settings);
        let is_plain =
            |byte: u8| byte.is_ascii_graphic() && !b"\"'\\".contains(&byte) || byte == b' ' && !parameter.is_secret;
        let quoted = |line: &str| match line.bytes().all(is_plain) && !line.is_empty() {
            true => format!("{name} {line}"),
            false => format!("{name} \"{}\"", line.as_bytes().escape_ascii()),
        };
        lines.extend(value.split('\n').filter(|line| name != "user" || !line.is_empty()).map(quoted));
    }

    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings_from(files: &[(&str, &str)], args: &[&str]) -> Result<Settings, String> {
        let dir = tempfile::tempdir().unwrap();
        files.iter().for_each(|(name, text)| fs::write(dir.path().join(name), text).unwrap());
        Settings::from_sources_relative_to(dir.path(), args.iter().map(OsString::from), [])
            .map_err(|error| error.to_string())
    }

    fn parameter_value(settings: &Settings, name: &str) -> String {
        parameters::lookup(name).unwrap().get(settings)
    }

    #[test]
    fn program_with_the_name_of_redis_has_its_defaults_and_one_public_port() {
        let settings = settings_from(&[], &["/usr/bin/redis-server"]).unwrap();
        let values = ["maxmemory-policy", "ttl-jitter", "save"].map(|name| parameter_value(&settings, name));
        assert_eq!(values, ["noeviction", "0", "3600 1 300 100 60 10000"]);
        assert!(settings.listen[0].ip().is_unspecified() && settings.admin_addrs()[0].ip().is_loopback());
        assert!(settings_from(&[], &["rondache", "--save", "60", "1"]).unwrap().as_redis.is_none());
    }

    #[test]
    fn file_has_includes_quotes_and_repeated_lines() {
        let main = "# a 'comment\nPORT 7000\nsave 900 1\r\nsave 300 10\ninclude *.part\nbind 127.0.0.1 -192.0.2.1\n\
                    requirepass \"a b\\x21\"\nrename-command KEYS \"\"\noom-score-adj no\nhz 9999\n\
                    client-output-buffer-limit normal 1 0 0\nclient-output-buffer-limit pubsub 2 0 0\n\
                    user a on nopass +get\nuser b off\n";
        let files = [("redis.conf", main), ("1.part", "maxmemory 1mb"), ("2.part", "maxmemory 2mb")];
        let settings = settings_from(&files, &["rondache", "redis.conf"]).unwrap();

        let values = ["listen", "save", "maxmemory"].map(|name| parameter_value(&settings, name));
        assert_eq!(values, ["127.0.0.1:7000", "900 1 300 10", "2097152"]);
        assert!(
            settings.users.is_default_user_password("a b!")
                && settings.users.get("a").is_some()
                && settings.users.get("b").is_some()
        );
        assert_eq!((settings.output_limits.normal.hard_bytes, settings.output_limits.pubsub.hard_bytes), (1, 2));
        assert_eq!(
            (settings.command_index(b"keys"), settings.command_index(b"get")),
            (None, rondache_protocol::command::lookup(b"get"))
        );
        assert_eq!(settings.as_redis.unwrap().ignored, ["hz", "oom-score-adj"]);
    }

    #[test]
    fn flags_have_several_words_or_are_one_word() {
        let args = ["valkey-server", "--save", "60", "1", "--loglevel warning", "--requirepass", "--x", "--port=1"];
        let settings = settings_from(&[], &args).unwrap();
        assert_eq!(["save", "loglevel", "port"].map(|name| parameter_value(&settings, name)), ["60 1", "warning", "1"]);
        assert!(settings.users.is_default_user_password("--x"));
        for args in [&["--save", ""][..], &["--save", "--port", "1"], &["--save 1 1", "--save \"\""]] {
            assert_eq!(
                parameter_value(&settings_from(&[], &[&["redis-server"], args].concat()).unwrap(), "save"),
                "",
                "{args:?}"
            );
        }
    }

    #[test]
    fn directive_whose_loss_would_cost_data_or_safety_is_refused_with_its_line() {
        for (line, remedy) in [
            ("replicaof 10.0.0.1 6379", "import --follow"),
            ("cluster-enabled yes", "--join"),
            ("loadmodule /json.so", "no modules"),
            ("min-replicas-to-write 1", "write-acks"),
            ("databases 64", "there are 16"),
            ("requirepas secret", "did you mean 'requirepass'"),
            ("requirepass \"secret", "unbalanced quotes"),
            ("requirepass --maxmemory secret", "wrong number of arguments"),
            ("password secret", "did you mean 'requirepass'"),
            ("rename-command FLUSHAL \"\"", "no command 'FLUSHAL'"),
            ("include redis.conf", "include each other"),
        ] {
            let error =
                settings_from(&[("redis.conf", &format!("\n{line}"))], &["rondache", "redis.conf"]).unwrap_err();
            assert!(error.contains("redis.conf:2") && error.contains(remedy) && !error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn rewritten_file_has_the_new_cluster_secret_if_it_had_the_old_one() {
        for text in ["cluster-secret the-secret-before-the-rotation-0\n", ""] {
            let before = settings_from(&[("redis.conf", text)], &["rondache", "redis.conf"]).unwrap();
            let mut after = before.clone();
            after.cluster.secret = "rotated".into();
            assert_eq!(rewritten_conf_text(text, &before, &after).contains("rotated"), !text.is_empty());
        }
    }

    #[test]
    fn rewritten_file_keeps_other_lines_and_gives_the_same_settings() {
        let text = "# mine\nsave 1 1\nsave 2 2\nsyslog-enabled no\n";
        let args = ["rondache", "redis.conf"];
        let before = settings_from(&[("redis.conf", text)], &args).unwrap();
        let mut after = before.clone();
        for (name, value) in [("save", ""), ("timeout", "7"), ("requirepass", "a \"b")] {
            parameters::lookup(name).unwrap().set(&mut after, value).unwrap();
        }

        let text = rewritten_conf_text(text, &before, &after);
        assert!(text.starts_with("# mine\nsyslog-enabled no\n"), "{text}");

        let again = settings_from(&[("redis.conf", &text)], &args).unwrap();
        assert!(
            again.snapshots.points.is_empty()
                && again.idle_timeout_s == 7
                && again.users.is_default_user_password("a \"b")
        );
    }
}
