//! The command line: one flag for every parameter.

use std::{ffi::OsString, path::PathBuf};

use clap::{Arg, ArgAction, ArgMatches, Command, builder::PathBufValueParser};

use crate::{
    parameters,
    parameters::{Parameter, ValueFormat},
    settings::Settings,
    source::{ConfigError, RawSetting, SettingSource},
};

/// A parsed command line.
#[derive(Debug)]
pub(crate) struct CommandLine {
    /// `--config`
    pub(crate) file: Option<PathBuf>,
    pub(crate) given: Vec<RawSetting>,
}

/// Parses a command line, which starts with the binary's name.
pub(crate) fn read(args: impl IntoIterator<Item = OsString>) -> Result<CommandLine, ConfigError> {
    let matches = command().try_get_matches_from(args)?;
    let matches = matches.subcommand().map_or(&matches, |(_, matches)| matches);
    let given = parameters::all().filter_map(|parameter| value_from_flag(parameter, matches)).collect();
    Ok(CommandLine { file: matches.get_one("config").cloned(), given })
}

fn value_from_flag(parameter: &'static Parameter, matches: &ArgMatches) -> Option<RawSetting> {
    let values: Vec<&str> = matches.get_many::<String>(parameter.name)?.map(String::as_str).collect();
    let separator = if matches!(parameter.form, ValueFormat::Lines(_)) { "\n" } else { " " };
    Some(RawSetting {
        name: parameter.name.to_owned(),
        value: values.join(separator),
        origin: SettingSource::CommandLine,
    })
}

/// The settings that `--help` shows, as (name, value placeholder, help text).
const SHORT_HELP_SETTINGS: [(&str, &str, &str); 12] = [
    ("listen", "ADDRESS:PORT", "Where clients connect [default: 127.0.0.1:6379]"),
    ("requirepass", "PASSWORD", "The password of clients"),
    ("join", "HOST[:PORT]", "A node of the cluster to join"),
    ("cluster-secret", "SECRET", "The secret that all nodes share"),
    ("maxmemory", "SIZE", "The memory for keys, such as 2gb"),
    ("port", "PORT", "Another port at the same address"),
    ("advertise", "HOST[:PORT]", "The address that others reach this node at"),
    ("replicas", "COUNT", "The replicas of each key [default: 1]"),
    ("dir", "DIRECTORY", "Where the keys stay during a restart"),
    ("ttl-jitter-keys", "KEYS", "What gets TTL jitter: all, or prefixes"),
    ("shield-rules", "RULES", "The prefixes to protect from stampedes"),
    ("keep", "KEYS", "Databases and prefixes never to evict"),
];

/// The subcommand that runs a node.
const SERVE_SUBCOMMAND: &str = "serve";
/// The subcommand that only checks the settings.
pub const CHECK_SUBCOMMAND: &str = "check";

/// The definition of the command line.
pub fn command() -> Command {
    let with_flags = |command: Command| {
        let help = Arg::new("help").short('h').long("help").action(ArgAction::HelpShort).help("Print this help");
        let all = Arg::new("help-all").long("help-all").action(ArgAction::HelpLong).help("Describe every setting");
        command.disable_help_flag(true).args(flags()).args([help, all]).after_long_help(
            "Every flag is also a key of the TOML file that --config names, and an environment variable: --ttl-jitter \
             is RONDACHE_TTL_JITTER. The command line outranks the environment, and that the file. Most can be changed \
             while the node runs: by CONFIG SET ttl-jitter 5, or in the file, followed by SIGHUP.",
        )
    };
    with_flags(Command::new("rondache"))
        .version(env!("CARGO_PKG_VERSION"))
        .about("A distributed cache that protects a database. It speaks the Redis protocol")
        .override_usage("rondache [OPTIONS | COMMAND]")
        .help_template("{about}\n\n{usage-heading} {usage}\n\n{all-args}{after-help}")
        .disable_version_flag(true)
        .arg(Arg::new("version").short('V').long("version").action(ArgAction::Version).help("Print the version"))
        .args_conflicts_with_subcommands(true)
        .disable_help_subcommand(true)
        .subcommand(with_flags(Command::new(SERVE_SUBCOMMAND)).about("Run a node, as without a command").hide(true))
        .subcommand(
            with_flags(Command::new(CHECK_SUBCOMMAND))
                .about("Read the settings, and report mistakes")
                .display_order(50),
        )
}

fn flags() -> Vec<Arg> {
    let config = Arg::new("config")
        .long("config")
        .value_name("FILE")
        .value_parser(PathBufValueParser::new())
        .help("A file with settings: TOML, or a redis.conf");
    let defaults = Settings::default();
    let sections = parameters::SECTIONS.iter().flat_map(|(heading, list)| list.iter().map(move |p| (*heading, p)));
    std::iter::once(config).chain(sections.map(|(heading, parameter)| flag(heading, parameter, &defaults))).collect()
}

/// Converts Markdown for a terminal: code is quoted, and a link becomes its text.
fn without_markdown(text: &str) -> String {
    let mut plain = text.replace('`', "'");
    while let Some((before, rest)) = plain.split_once("](") {
        let (before, name) = before.rsplit_once('[').unwrap_or((before, ""));
        plain = [before, name, rest.split_once(')').unwrap_or_default().1].concat();
    }
    plain
}

fn flag(heading: &'static str, parameter: &'static Parameter, defaults: &Settings) -> Arg {
    // Omit these two defaults: they depend on the machine that generates the help text.
    let default = if ["threads", "dir"].contains(&parameter.name) { String::new() } else { parameter.get(defaults) };
    let default = if default.is_empty() { default } else { format!("; default: {default}") };

    let action = if matches!(parameter.form, ValueFormat::Lines(_)) { ArgAction::Append } else { ArgAction::Set };
    let arg = Arg::new(parameter.name)
        .long(parameter.name)
        .short((parameter.name == "port").then_some('p'))
        .action(action)
        .allow_negative_numbers(true)
        .hide(parameter.has_no_effect())
        .long_help(without_markdown(&format!("{}\n\nValue: {}{default}", parameter.doc, parameter.form.describe())));

    let arg = match SHORT_HELP_SETTINGS.iter().find(|(name, ..)| *name == parameter.name) {
        Some((_, value, line)) => arg.value_name(value).help(line),
        None => arg.value_name("VALUE").help_heading(heading).hide_short_help(true),
    };

    // A switch without a value means `yes`.
    let arg =
        if parameter.form == ValueFormat::Switch { arg.num_args(0..=1).default_missing_value("yes") } else { arg };
    let arg = if ["save", "replicaof"].contains(&parameter.name) { arg.num_args(1..) } else { arg };
    match parameter.alias {
        Some(alias) => arg.alias(alias),
        None => arg,
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn command_line_definition_is_valid() {
        super::command().debug_assert();
    }
}
