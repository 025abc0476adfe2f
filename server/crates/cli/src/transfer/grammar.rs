//! The command lines of `import` and `export`.

use std::path::{Path, PathBuf};

use clap::{Arg, ArgAction, ArgMatches, Command};
use percent_encoding::percent_decode_str;
use rondache_config::ports::Endpoint;
use rondache_store::rdb::Format;

use super::{FileOrServer, Transfer};
use crate::{Target, TargetTls};

/// The usual paths of the operating system's CA bundle.
const SYSTEM_CA_BUNDLE_PATHS: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

/// The definitions of `import` and `export`, without the arguments that name the node.
pub(crate) fn commands() -> [Command; 2] {
    let switch =
        |name: &'static str, help: &'static str| Arg::new(name).long(name).action(ArgAction::SetTrue).help(help);
    let of_server = |name: &'static str, value: &'static str, help: &'static str| {
        Arg::new(name).long(name).value_name(value).help(help).help_heading("The other server")
    };

    let command = |name: &'static str, about: &'static str| {
        Command::new(name).about(about).args([
            Arg::new("other")
                .value_name("FILE | URL")
                .required(true)
                .help("An RDB file, or redis://[USER:PASSWORD@]HOST[:PORT]; with TLS, rediss://"),
            switch(
                "follow",
                "Go on copying the source's writes until Ctrl-C or SIGTERM. The destination must be empty",
            ),
            // Hide `--verify` for `import`, which always verifies. The flag is still accepted for existing scripts.
            switch("verify", "Also compare a file's keys with the cluster, which must not change meanwhile")
                .hide(name == "import"),
            switch("replace", "Replace keys that the destination has already, or an existing file"),
            of_server("server-password", "PASSWORD", "Its password").env("REDISCLI_AUTH").hide_env_values(true),
            of_server("server-cacert", "FILE", "Its CA certificate [default: the system's]"),
            of_server("server-cert", "FILE", "A certificate, if it asks for one").requires("server-key"),
            of_server("server-key", "FILE", "The private key of that certificate").requires("server-cert"),
            of_server("server-sni", "NAME", "The name in its certificate"),
        ])
    };

    let format = Arg::new("format")
        .long("format")
        .value_parser(["redis", "valkey"])
        .help("For Redis from 7.4 on, or Valkey from 9 on. Only a file with hashes whose fields have TTLs needs it");

    [
        command("import", "Copy keys from an RDB file, a Redis or a Valkey")
            .arg(switch("scan", "Read by SCAN, not as a replica")),
        command("export", "Copy all keys to an RDB file or another server").arg(format),
    ]
}

/// # Errors
/// The URL is invalid. The error does not quote the URL, which may contain a password.
pub(crate) fn parse(is_export: bool, mut node: Target, matches: &ArgMatches) -> Result<Transfer, String> {
    let other = matches.get_one::<String>("other").map_or("", String::as_str);
    let other = match other.split_once("://") {
        Some(("redis" | "valkey", rest)) => FileOrServer::Server(parse_server_url(rest, false, matches)?),
        Some(("rediss" | "valkeys", rest)) => FileOrServer::Server(parse_server_url(rest, true, matches)?),
        Some(_) => return Err("a URL must begin with redis:// or rediss://".to_owned()),
        None if other == "-" => {
            return Err("name a file: the copy is read twice, so it cannot go through a pipe".to_owned());
        }
        None if !Path::new(other).exists()
            && other.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok()) =>
        {
            FileOrServer::Server(parse_server_url(other, false, matches)?)
        }
        None => FileOrServer::File(other.into()),
    };
    if matches!(other, FileOrServer::Server(_)) {
        // REDISCLI_AUTH is the other server's password, which the node must not get.
        node.fallback_password = None;
    }

    let format = is_export.then(|| matches.get_one::<String>("format")).flatten();
    Ok(Transfer {
        node,
        other,
        is_export,
        follows: matches.get_flag("follow"),
        verifies: matches.get_flag("verify"),
        replaces: matches.get_flag("replace"),
        scans: !is_export && matches.get_flag("scan"),
        format: format.map(|name| if name == "redis" { Format::Redis } else { Format::Valkey }),
    })
}

/// Parses a server's URL. `rest` is the URL without its scheme.
fn parse_server_url(rest: &str, uses_tls: bool, matches: &ArgMatches) -> Result<Target, String> {
    let text = |name| matches.get_one::<String>(name).cloned();
    let path = |name| text(name).map(PathBuf::from);

    let (login, place) = rest.rsplit_once('@').unwrap_or(("", rest));
    let (user, password) = login.split_once(':').unwrap_or(("", login));
    let decoded = |part: &str| (!part.is_empty()).then(|| percent_decode_str(part).decode_utf8_lossy().into_owned());
    let (place, database) = place.split_once('/').unwrap_or((place, ""));
    if !["", "0"].contains(&database) {
        return Err("all databases are copied, so the URL must end after its port".to_owned());
    }
    let place: Endpoint = place.parse().map_err(|_| "the URL has no valid HOST:PORT")?;

    let system = || SYSTEM_CA_BUNDLE_PATHS.iter().map(PathBuf::from).find(|path| path.exists()).unwrap_or_default();
    let tls = (uses_tls || text("server-cacert").is_some()).then(|| TargetTls {
        authorities: path("server-cacert").unwrap_or_else(system),
        identity: path("server-cert").zip(path("server-key")),
        // Verify all certificates against the URL's host name, because the masters of a cluster announce only IP
        // addresses.
        name: text("server-sni")
            .or_else(|| Some(place.host.clone()).filter(|host| host.parse::<std::net::IpAddr>().is_err())),
    });

    Ok(Target {
        login_flags: Vec::new(),
        node: Endpoint { port: place.port.or(Some(6379)), ..place }.to_string(),
        is_default: false,
        password: decoded(password).or_else(|| text("server-password").filter(|word| !word.is_empty())),
        fallback_password: None,
        user: decoded(user),
        tls,
    })
}
