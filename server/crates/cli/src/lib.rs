//! The commands of the `rondache` binary. `serve` runs a node, and `demo` runs a whole cluster in one process.
//! `status`, `doctor`, `advise`, `call`, `admit`, `leave`, `stop`, `forget`, `weight`, `import` and `export` talk to a running node. `check` reads a configuration.
//! `secret`, `completions` and `manual` print what their names say.

pub mod advise;
pub mod client;
pub mod doctor;
pub mod orders;
pub mod output;
pub mod render;
pub mod secret;
pub mod status;
mod tls;
pub mod transfer;

use std::{ffi::OsString, net::Ipv6Addr, os::unix::ffi::OsStringExt, path::PathBuf, time::Duration};

use clap::{
    Arg, ArgAction, ArgMatches, Command,
    error::{ContextKind, ErrorKind},
    parser::ValueSource,
    value_parser,
};
use clap_complete::Shell;
use rondache_advice::{ESCAPED_FLAG, unescape};
use rondache_config::{ConfigError, cli as serve_cli, env, redis, secret_file::SecretFile, settings::Settings, sizes};
use rondache_request::REDIS_VERSION;
use rondache_status::{MemberStatus, problems::AdvisedCommand};

use self::{client::ClientError, orders::AdminCommand, status::StatusOptions};

/// The default port of the first node of a demo.
pub const DEMO_PORT: u16 = 7001;
/// The default number of nodes.
const DEMO_NODES: u16 = 3;
/// The largest number of nodes.
pub const DEMO_NODES_MAX: u16 = 32;
/// The highest `--port` of a demo. It leaves room for each node's cluster bus port, 10,000 above its main port.
const DEMO_PORT_MAX: u16 = u16::MAX - 10_000 - DEMO_NODES_MAX;

/// Commands that people try, and what to use instead.
const EXPECTED_COMMANDS: [(&[&str], &str); 4] = [
    (&["backup", "dump", "save"], "'rondache export backup.rdb' writes all keys to a file"),
    (&["restore", "migrate"], "'rondache import backup.rdb' copies keys from a file, or from a server"),
    (&["join", "start", "run"], "without a command, 'rondache' runs a node; '--join HOST:PORT' adds it to a cluster"),
    (&["cli", "ping", "get", "set", "info"], "use redis-cli, or 'rondache call PING'"),
];

/// Flags that people try, and what to use instead.
const EXPECTED_FLAGS: [(&str, &str); 4] = [
    ("-u", "give the parts of the URL by --node HOST:PORT, --user, -a and --tls"),
    ("-n", "the tools select no database; use redis-cli for that"),
    ("--insecure", "--cacert also takes a self-signed certificate, and --sni the name in it"),
    ("--ttl-jitter-min-size", "--ttl-jitter-keys names the keys that get jitter at any size"),
];
/// The flags that choose where a command runs: those of `rondache call`, and those of redis-cli.
const NODE_FLAGS: [&str; 9] = ["-h", "-p", "-s", "-n", "-u", "--host", "--port", "--node", "--all"];

/// Options of the demo.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DemoOptions {
    /// The number of nodes at the start.
    pub nodes: u16,
    /// The first node's main port. The other nodes have the next ports.
    pub port: u16,
}

/// A parsed command line.
#[derive(Debug)]
pub enum Invocation {
    /// Run a node.
    Serve(Box<Settings>),
    /// Check whether a node could start with these settings, without starting one.
    Check(Box<Settings>),
    /// Run a whole cluster in this process.
    Demo(DemoOptions),
    /// Show the status of a cluster.
    Status(StatusOptions),
    /// Check a cluster, and print its problems.
    Doctor(Target),
    /// Show predictions for other cluster sizes. `true`: as JSON.
    Advise(Target, bool),
    /// Send a command to a running node.
    Order(AdminCommand),
    /// Copy keys into a cluster, or out of it.
    Transfer(Box<transfer::Transfer>),
    /// Print a new secret for a cluster.
    Secret,
    /// Print this text.
    Print(Vec<u8>),
}

/// The node that a tool connects to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// `HOST:PORT` of the node's main port, or the path of its Unix socket.
    pub node: String,
    /// Whether `--node` was omitted. Read-only tools then also try the ports of `rondache demo`.
    pub(crate) is_default: bool,
    /// The node's password, if it has one.
    pub password: Option<String>,
    /// `REDISCLI_AUTH`. It may be meant for another server, so it is sent only if a login is needed and `password` is
    /// `None`.
    pub(crate) fallback_password: Option<String>,
    /// The user that the password belongs to. `None`: the default user.
    pub user: Option<String>,
    /// `None`: the port has no TLS.
    pub tls: Option<TargetTls>,
    /// The flags that let another tool log in alike, for advice. They never contain the password.
    pub(crate) login_flags: Vec<String>,
}

/// How a tool connects with TLS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TargetTls {
    /// The file with the certificates of the CAs that may have signed the node's certificate.
    pub(crate) authorities: PathBuf,
    /// The files with the tool's own certificate and key.
    pub identity: Option<(PathBuf, PathBuf)>,
    /// The name in the node's certificate. `None`: the host of its address.
    pub name: Option<String>,
}

/// The process's command line. If its first argument is `--escaped`, as in some advised commands, each `\xNN` in the
/// others stands for a byte.
pub fn arguments() -> impl Iterator<Item = OsString> {
    let mut args = Vec::from_iter(std::env::args_os());
    if args.get(1).is_some_and(|first| first == ESCAPED_FLAG) {
        args.remove(1);
        for arg in &mut args[1..] {
            *arg = OsString::from_vec(unescape(arg.as_encoded_bytes()));
        }
    }
    args.into_iter()
}

/// Parses a command line, which starts with the binary's name, and the environment.
///
/// # Errors
/// Wrong usage, a request for help, or settings that cannot be read.
pub fn parse(
    args: impl IntoIterator<Item = OsString>,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<Invocation, ConfigError> {
    let mut args: Vec<OsString> = args.into_iter().collect();
    let environment: Vec<_> = environment.into_iter().collect();
    let first = &*args.get(1).map(|first| first.to_string_lossy().into_owned()).unwrap_or_default();
    let is_tool =
        clap_command().get_subcommands().any(|it| it.get_name() == first && !["serve", "check"].contains(&first));

    if let Some(redis) = redis::CommandLine::parse_if_redis_style(&args, env::config_file_path(&environment).as_deref())
        .filter(|_| !is_tool)
    {
        match redis.flags.first().map(String::as_str) {
            Some("-v" | "--version") => {
                let version = format!("Redis server v={REDIS_VERSION} rondache={}\n", env!("CARGO_PKG_VERSION"));
                return Ok(Invocation::Print(version.into()));
            }
            Some("-h" | "--help") => return Ok(Invocation::Print(clap_command().render_help().to_string().into())),
            _ => {}
        }

        let invocation = if first == serve_cli::CHECK_SUBCOMMAND { Invocation::Check } else { Invocation::Serve };
        return Ok(invocation(Box::new(Settings::from_sources(args, environment)?)));
    }

    if let Some((_, tip)) = EXPECTED_COMMANDS.iter().find(|(names, _)| names.contains(&first)) {
        let message = format!("there is no command '{first}'\n\n  tip: {tip}");
        return Err(clap_command().error(ErrorKind::InvalidSubcommand, message).into());
    }

    // Otherwise `rondache -h HOST status` would print the help, and pass as a health check.
    let names_tool = |at: usize| args.get(at).is_some_and(|arg| clap_command().find_subcommand(arg).is_some());
    if first == "-h" && args.len() > 2 || ["-p", "-a", "--node"].contains(&first) && names_tool(3) {
        let message = "the command comes first, as in 'rondache status -h HOST -p PORT'";
        return Err(clap_command().error(ErrorKind::UnknownArgument, message).into());
    }

    // A tool's `-h` names a host, as that of redis-cli does. With nothing behind it, it asks for help.
    let may_ask = is_tool && (first != "call" || args.len() == 3);
    if let Some(last) = args.last_mut().filter(|last| may_ask && *last == "-h") {
        *last = "--help".into();
    }

    let matches = clap_command().try_get_matches_from(&args).map_err(with_tip_for_flag)?;
    let target = |matches| parse_target(matches, &environment);
    Ok(match matches.subcommand() {
        Some(("demo", matches)) => Invocation::Demo(DemoOptions {
            nodes: matches.get_one("nodes").copied().unwrap_or(DEMO_NODES),
            port: matches.get_one("port").copied().unwrap_or(DEMO_PORT),
        }),
        Some(("status", matches)) => Invocation::Status(StatusOptions {
            target: target(matches)?,
            watches: matches.get_flag("watch"),
            wait: matches.get_flag("wait").then(|| parse_timeout(matches)),
            is_json: matches.get_flag("json"),
        }),
        Some(("doctor", matches)) => Invocation::Doctor(target(matches)?),
        Some(("advise", matches)) => Invocation::Advise(target(matches)?, matches.get_flag("json")),
        Some(("call", matches)) => Invocation::Order(AdminCommand::Call {
            target: target(matches)?,
            words: parse_call_words(matches, &args)?,
            is_for_all: matches.get_flag("all"),
        }),
        Some(("admit", matches)) => Invocation::Order(AdminCommand::Admit(target(matches)?)),
        Some(("leave", matches)) => Invocation::Order(AdminCommand::Leave(target(matches)?, parse_timeout(matches))),
        Some(("stop", matches)) => Invocation::Order(AdminCommand::Stop(target(matches)?, parse_timeout(matches))),
        Some((name @ ("import" | "export"), matches)) => {
            let transfer = transfer::grammar::parse(name == "export", target(matches)?, matches);
            Invocation::Transfer(Box::new(
                transfer.map_err(|problem| clap_command().error(ErrorKind::InvalidValue, problem))?,
            ))
        }
        Some(("forget", matches)) => {
            let members = matches.get_many::<String>("member").into_iter().flatten().cloned().collect();
            Invocation::Order(AdminCommand::Forget {
                target: target(matches)?,
                members,
                is_forced: matches.get_flag("force"),
            })
        }
        Some(("weight", matches)) => {
            let weight: Option<&String> = matches.get_one("weight");
            Invocation::Order(AdminCommand::Weight(target(matches)?, weight.cloned()))
        }
        Some(("secret", _)) => Invocation::Secret,
        Some(("completions", matches)) => {
            let shell = matches.get_one("shell").copied().unwrap_or(Shell::Bash);
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut clap_command(), "rondache", &mut script);
            Invocation::Print(script)
        }
        Some(("manual", _)) => {
            let mut page = Vec::new();
            // Writing to a Vec cannot fail.
            let _ = clap_mangen::Man::new(clap_command()).render(&mut page);
            Invocation::Print(page)
        }
        Some((serve_cli::CHECK_SUBCOMMAND, _)) => {
            Invocation::Check(Box::new(Settings::from_sources(args, environment)?))
        }
        _ => Invocation::Serve(Box::new(Settings::from_sources(args, environment)?)),
    })
}

fn with_tip_for_flag(error: clap::Error) -> clap::Error {
    let unknown = error.get(ContextKind::InvalidArg).map(ToString::to_string).unwrap_or_default();
    match EXPECTED_FLAGS.iter().find(|(flag, _)| *flag == unknown) {
        Some((flag, tip)) => clap_command().error(error.kind(), format!("there is no flag '{flag}'\n\n  tip: {tip}")),
        None => error,
    }
}

/// Refuses `call DEL key -p 7001`, which would delete three keys at the default port.
fn parse_call_words(matches: &ArgMatches, args: &[OsString]) -> Result<Vec<String>, clap::Error> {
    let words: Vec<String> = matches.get_many("words").into_iter().flatten().cloned().collect();
    let is_escaped = args.iter().nth_back(words.len()).is_some_and(|arg| arg == "--");
    let begins_value = |letter: char| letter != '-' && !letter.is_alphabetic();
    let is_flag = |word: &&String| NODE_FLAGS.contains(&word.split(begins_value).next().unwrap_or_default());
    match words.iter().find(is_flag).filter(|_| !is_escaped) {
        Some(flag) => {
            let message = format!("write '{flag}' before '{}'; to send it as an argument, write '--' there", words[0]);
            Err(clap_command().error(ErrorKind::UnknownArgument, message))
        }
        None => Ok(words),
    }
}

fn parse_timeout(matches: &ArgMatches) -> Duration {
    Duration::from_millis(matches.get_one("timeout").copied().unwrap_or_default())
}

fn parse_target(matches: &ArgMatches, environment: &[(OsString, OsString)]) -> Result<Target, ConfigError> {
    let text = |name| matches.get_one::<String>(name).cloned();
    let path = |name| text(name).map(PathBuf::from);
    let tls = path("cacert").map(|authorities| TargetTls {
        authorities,
        identity: path("cert").zip(path("key")),
        name: text("sni"),
    });

    let from_file = |path: String| match SecretFile::read(&path) {
        Ok(file) => Ok(file.lines().next().unwrap_or_default().to_owned()),
        Err(error) => Err(ConfigError::File { path: path.into(), source: std::io::Error::other(error) }),
    };
    let is_given = |name| matches.value_source(name) == Some(ValueSource::CommandLine);
    let password = match is_given("askpass") {
        true => Some(output::ask_password().map_err(|source| ConfigError::File { path: "/dev/stdin".into(), source })),
        false => text("password").filter(|word| !word.is_empty()).map(Ok),
    };

    let mut login_flags = Vec::from_iter(tls.is_some().then(|| "--tls".to_owned()));
    for name in ["cacert", "cert", "key", "sni", "user", "password-file"].into_iter().filter(|name| is_given(name)) {
        login_flags.extend([format!("--{name}"), text(name).unwrap_or_default()]);
    }
    login_flags.extend((is_given("password") || is_given("askpass")).then(|| "--askpass".to_owned()));

    let host = text("host").map(|host| if host.parse::<Ipv6Addr>().is_ok() { format!("[{host}]") } else { host });
    let port = matches.get_one::<u16>("port").unwrap_or(&6379);
    let fallback = environment.iter().find(|(name, value)| name == "REDISCLI_AUTH" && !value.is_empty());
    Ok(Target {
        node: text("node").unwrap_or_else(|| format!("{}:{port}", host.as_deref().unwrap_or("127.0.0.1"))),
        is_default: !["node", "host", "port"].into_iter().any(is_given),
        password: password.or_else(|| text("password-file").map(from_file)).transpose()?,
        fallback_password: fallback.map(|(_, value)| value.to_string_lossy().into_owned()),
        user: text("user"),
        tls,
        login_flags,
    })
}

impl Target {
    /// A node of a demo.
    pub fn of_demo(port: u16) -> Self {
        Self {
            node: format!("127.0.0.1:{port}"),
            is_default: false,
            password: None,
            fallback_password: None,
            user: None,
            tls: None,
            login_flags: Vec::new(),
        }
    }

    /// The line that shows an advised command, with the flags that have reached this node.
    pub(crate) fn advise(&self, command: &AdvisedCommand) -> String {
        let node = if self.is_default { &[][..] } else { &["--node".to_owned(), self.node.clone()] };
        format!("{}{}\n", output::COMMAND_INDENT, command.line(&[node, &self.login_flags].concat()))
    }

    /// The same login at another member. Fails if it has no port with TLS, or none without, as this target has.
    pub(crate) fn at_member(&self, member: &MemberStatus) -> Result<Self, ClientError> {
        let Some(addrs) = member.addrs.for_clients(self.tls.is_some()) else {
            let node = member.named(member.addrs.client).to_string();
            return Err(ClientError::OtherKindOfPort { node, needs_tls: self.tls.is_none() });
        };
        let node = member.named(addrs.main).to_string();
        let mut target = Self { node, is_default: false, ..self.clone() };
        // If the member has no host name, verify its certificate against the one from `--node`, because the certificate
        // may not list the member's IP address.
        if let (Some(tls), Some((host, _)), None) = (&mut target.tls, self.node.rsplit_once(':'), &member.hostname) {
            tls.name.get_or_insert_with(|| host.trim_matches(['[', ']']).to_owned());
        }
        Ok(target)
    }
}

fn clap_command() -> Command {
    let nodes_max = i64::from(DEMO_NODES_MAX);
    let demo = Command::new("demo")
        .about("Run a whole cluster in this process, for a first look")
        .arg(
            Arg::new("nodes")
                .long("nodes")
                .value_name("COUNT")
                .value_parser(value_parser!(u16).range(1..=nodes_max))
                .help(format!("How many nodes [default: {}]", DEMO_NODES)),
        )
        .arg(
            Arg::new("port")
                .long("port")
                .value_name("PORT")
                .value_parser(value_parser!(u16).range(1..=i64::from(DEMO_PORT_MAX)))
                .help(format!("The first node's port; the others follow it [default: {}]", DEMO_PORT)),
        );

    let timeout = Arg::new("timeout")
        .long("timeout")
        .value_name("DURATION")
        .default_value("10m")
        .value_parser(|text: &str| sizes::parse_duration_ms(text).ok_or("expected a duration such as 30s or 2h"))
        .help("Stop waiting after this time, with exit code 1");

    let watch = Arg::new("watch").long("watch").action(ArgAction::SetTrue).help("Show it again every second");
    let status = Command::new("status")
        .about("Show a cluster: members, shares, hit ratio, what moves")
        .args(target_args())
        .arg(watch)
        .arg(Arg::new("json").long("json").action(ArgAction::SetTrue).help("Print one line of JSON, as /cluster does"))
        .arg(
            Arg::new("wait")
                .long("wait")
                .action(ArgAction::SetTrue)
                .help("First wait until every slot has its owner and its replicas"),
        )
        .arg(timeout.clone().requires("wait"));

    let doctor =
        Command::new("doctor").about("Check a cluster, and print each problem with its remedy").args(target_args());
    let advise = Command::new("advise")
        .about("Show coming avalanches, and what one more node would bring")
        .args(target_args())
        .arg(Arg::new("json").long("json").action(ArgAction::SetTrue).help("Print one line of JSON"));

    let leave = Command::new("leave")
        .about("Let a node give its keys to the others, and then end")
        .args(target_args())
        .arg(&timeout);

    let member = Arg::new("member").value_name("MEMBER").required(true).num_args(1..).help("Its name, address or id");
    let forget = Command::new("forget")
        .about("Stop waiting for dead members that will not come back")
        .args(target_args())
        .arg(Arg::new("force").long("force").action(clap::ArgAction::SetTrue).help("Also if the node has no quorum"))
        .arg(member);

    let weight = Arg::new("weight")
        .value_name("WEIGHT")
        .help("1 is an ordinary share, 0 none, auto by maxmemory; without it, shows the weight");
    let weight =
        Command::new("weight").about("Change a node's share against the other nodes'").args(target_args()).arg(weight);

    let secret = Command::new("secret").about("Print a new secret for --cluster-secret");
    let shell = Arg::new("shell").value_name("SHELL").required(true).value_parser(value_parser!(Shell));
    let completions = Command::new("completions").about("Print the completions for a shell").arg(shell).hide(true);
    let manual = Command::new("manual").about("Print the man page").hide(true);

    let all = Arg::new("cluster").long("cluster").action(ArgAction::SetTrue).required(true);
    let stop = Command::new("stop")
        .about("Stop all nodes; those with --dir save their keys")
        .arg(all.help("The whole cluster; 'rondache leave' ends one node"))
        .args(target_args())
        .arg(timeout);

    let admit = Command::new("admit")
        .about("Let a second node join, although some commands will fail then")
        .args(target_args());

    let call = Command::new("call")
        .about("Send a Redis command to one node, or to each")
        .after_help(r"After 'rondache --escaped call', each \xNN in an argument stands for a byte.")
        .arg(Arg::new("all").long("all").action(ArgAction::SetTrue).help("To each live member, in turn"))
        .args(target_args())
        .arg(Arg::new("words").value_name("COMMAND").required(true).num_args(1..).trailing_var_arg(true));

    let [import, export] = transfer::grammar::commands().map(|command| command.args(target_args()));
    let tools = [
        demo,
        status,
        doctor,
        advise,
        call,
        admit,
        leave,
        stop,
        forget,
        weight,
        import,
        export,
        secret,
        completions,
        manual,
    ];

    let help = Arg::new("help").long("help").action(ArgAction::Help).help("Print this help");
    serve_cli::command()
        .subcommands(tools.map(|tool| tool.arg(&help)))
        .after_help("Commands ask the node at 127.0.0.1:6379. For another one, write --node\nHOST:PORT or -h HOST -p PORT behind the command: rondache status -p 6380")
}

fn target_args() -> [Arg; 12] {
    let file = |name: &'static str| Arg::new(name).long(name).value_name("FILE").requires("tls");
    [
        Arg::new("node")
            .long("node")
            .value_name("HOST:PORT")
            .short_alias('s')
            .value_parser(|text: &str| match text.contains([':', '/']) && !text.contains("://") {
                true => Ok(text.to_owned()),
                false => {
                    Err("expected HOST:PORT, such as 127.0.0.1:7001, or the path of a Unix socket, such as ./node.sock")
                }
            })
            .help("The node to ask, by its main port, or by the path of its Unix socket [default: 127.0.0.1:6379]"),
        Arg::new("host").short('h').long("host").value_name("HOST").conflicts_with("node").help("The node's host"),
        Arg::new("port")
            .short('p')
            .long("port")
            .value_name("PORT")
            .value_parser(value_parser!(u16))
            .conflicts_with("node")
            .help("The node's main port"),
        Arg::new("askpass").long("askpass").action(ArgAction::SetTrue).help("Read the password from standard input"),
        Arg::new("password")
            .short('a')
            .alias("pass")
            .long("password")
            .env("RONDACHE_REQUIREPASS")
            .hide_env_values(true)
            .value_name("PASSWORD")
            .help("The node's password"),
        Arg::new("password-file")
            .long("password-file")
            .env("RONDACHE_REQUIREPASS_FILE")
            .value_name("FILE")
            .help("A file whose first line is the password"),
        Arg::new("user").long("user").value_name("NAME").help("The user of the password"),
        Arg::new("tls").long("tls").action(ArgAction::SetTrue).requires("cacert").help("Connect with TLS"),
        file("cacert").help("The CA certificate that verifies the node's certificate"),
        file("cert").requires("key").help("A certificate, for a node that asks for one"),
        file("key").requires("cert").help("The private key of that certificate"),
        Arg::new("sni").long("sni").value_name("NAME").requires("tls").help("The name in the node's certificate"),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(args: &[&str]) -> Result<Invocation, ConfigError> {
        parse(std::iter::once("rondache").chain(args.iter().copied()).map(OsString::from), [])
    }

    #[test]
    fn command_line_definition_is_valid() {
        clap_command().debug_assert();
    }

    #[test]
    fn help_fits_on_two_screens_and_long_help_has_no_markdown() {
        let short = clap_command().term_width(80).try_get_matches_from(["rondache", "--help"]).unwrap_err().to_string();
        assert!(short.lines().count() <= 48 && short.contains("--help-all"), "{short}");
        let long = clap_command().term_width(0).render_long_help().to_string();
        assert!(long.contains("--ttl-jitter-keys") && !long.contains('`') && !long.contains("]("), "{long}");
    }

    #[test]
    fn serve_is_the_default_command() {
        for args in [&["--ttl-jitter", "3"][..], &["serve", "--ttl-jitter", "3"]] {
            let Ok(Invocation::Serve(settings)) = parsed(args) else { panic!("{args:?}") };
            assert_eq!(settings.ttl_jitter_percent, 3);
        }
    }

    #[test]
    fn tools_read_node_and_password() {
        let Ok(Invocation::Status(options)) = parsed(&["status", "--node", "h:1", "--watch"]) else { panic!() };
        assert_eq!((options.target.node.as_str(), options.watches), ("h:1", true));
        let Ok(Invocation::Order(AdminCommand::Leave(target, _))) = parsed(&["leave", "--node", "h:1"]) else {
            panic!()
        };
        assert_eq!(target.node, "h:1");
        let Ok(Invocation::Order(AdminCommand::Weight(_, weight))) = parsed(&["weight", "2.5"]) else { panic!() };
        assert_eq!(weight.as_deref(), Some("2.5"));
        let Ok(Invocation::Demo(demo)) = parsed(&["demo", "--nodes", "5"]) else { panic!() };
        assert_eq!((demo.nodes, demo.port), (5, 7001));
    }

    #[test]
    fn habits_of_other_tools_work_or_get_a_tip() {
        let Ok(Invocation::Doctor(target)) = parsed(&["doctor", "-h", "::1", "-p", "7", "-a", "pw"]) else { panic!() };
        assert_eq!(target.advise(&AdvisedCommand::Leave).trim(), r#"rondache leave --node "[::1]:7" --askpass"#);

        let escaped = parsed(&["call", "-p", "7", "--", "GET", "-h"]);
        assert!(matches!(escaped, Ok(Invocation::Order(AdminCommand::Call { words, .. })) if words == ["GET", "-h"]));

        for (args, text) in [
            (&["doctor", "-h"][..], "--askpass"),
            (&["backup"], "rondache export"),
            (&["status", "-u", "redis://a"], "--node"),
            (&["call", "-n", "8", "DBSIZE"], "use redis-cli"),
            (&["call", "DEL", "a", "-p", "7"], "write '-p' before 'DEL'"),
            (&["call", "DEL", "a", "-p7"], "write '-p7'"),
            (&["call", "DEL", "a", "-n", "8"], "write '-n'"),
            (&["-h", "a", "status"], "comes first"),
        ] {
            assert!(parsed(args).is_err_and(|error| error.to_string().contains(text)), "{args:?}");
        }
    }

    #[test]
    fn wrong_usage_is_refused() {
        for args in [&["demo", "--nodes", "0"][..], &["demo", "--nodes", "99"], &["status", "--nodes", "1"], &["demi"]]
        {
            assert!(parsed(args).is_err(), "{args:?}");
        }
    }
}
