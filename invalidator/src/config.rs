//! The TOML file, whose settings docs/invalidator.md lists. Passwords come from the environment.

use std::{
    collections::BTreeMap,
    fs,
    net::Ipv4Addr,
    path::{Path, PathBuf},
};

use serde::Deserialize;

use crate::{Error, Result, template::Template};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Config {
    pub(crate) postgres: PostgresConfig,
    #[serde(default)]
    pub(crate) cache: CacheConfig,
    /// The configured tables, by their SQL names.
    pub(crate) tables: BTreeMap<String, TableConfig>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct PostgresConfig {
    /// The primary and its standbys, in any order.
    #[serde(default)]
    pub(crate) hosts: Vec<String>,
    /// `host` and `standbys` are added to `hosts`.
    host: Option<String>,
    pub(crate) user: String,
    pub(crate) database: String,
    pub(crate) ca_file: Option<PathBuf>,
    /// The name of the publication. The replication slot is named after it.
    #[serde(default = "default_publication")]
    pub(crate) publication: String,
    #[serde(default)]
    standbys: Vec<String>,
    /// The wait before keys are deleted a second time, to cover the lag of standbys that are not in `hosts`.
    #[serde(default)]
    pub(crate) delay_ms: u32,
    #[serde(default)]
    pub(crate) allow_unbounded_log: bool,
}

fn default_publication() -> String {
    "rondache".to_owned()
}

#[derive(Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct CacheConfig {
    pub(crate) nodes: Vec<String>,
    pub(crate) user: Option<String>,
    pub(crate) db: u32,
    pub(crate) ca_file: Option<PathBuf>,
}

impl CacheConfig {
    /// Returns the host name if `nodes` is exactly one DNS name. TLS then verifies all nodes against it, because a
    /// certificate cannot list the changing addresses of pods.
    pub(crate) fn tls_server_name(&self) -> Option<&str> {
        let [node] = self.nodes.as_slice() else { return None };
        let host = node.rsplit_once(':').map_or(node.as_str(), |(host, _)| host);
        (!node.contains(['/', '[']) && host.parse::<Ipv4Addr>().is_err()).then_some(host)
    }
}

impl Default for CacheConfig {
    fn default() -> Self {
        Self { nodes: vec!["127.0.0.1:6379".to_owned()], user: None, db: 0, ca_file: None }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct TableConfig {
    pub(crate) keys: Vec<Template>,
    /// The key prefixes that are invalidated when the changed rows are not known.
    pub(crate) prefixes: Vec<String>,
}

pub(crate) fn file_error(path: &Path, problem: impl ToString) -> Error {
    Error::File { path: path.to_owned(), problem: problem.to_string() }
}

impl Config {
    pub(crate) fn read(path: &Path) -> Result<Self> {
        let text = fs::read_to_string(path).map_err(|error| file_error(path, error))?;
        let mut config: Self = toml::from_str(&text).map_err(|error| {
            // Report only the line number and the message. The full TOML error quotes the line, which may hold a
            // password.
            let line =
                text.bytes().take(error.span().map_or(0, |span| span.start)).filter(|byte| *byte == b'\n').count();
            let is_dotted = error.message().ends_with("expected `keys` or `prefixes`");
            let hint =
                if is_dotted { ". Put a table with its schema into quotes: \"public.users\" = { … }" } else { "" };
            file_error(path, format_args!("line {}: {}{hint}", line + 1, error.message()))
        })?;

        let PostgresConfig { hosts, host, standbys, .. } = &mut config.postgres;
        hosts.extend(host.take().into_iter().chain(standbys.drain(..)));
        config.validation_error().map_or(Ok(config), |mistake| Err(file_error(path, mistake)))
    }

    pub(crate) fn prefixes(&self) -> impl Iterator<Item = &str> {
        self.tables.values().flat_map(|table| &table.prefixes).map(String::as_str)
    }

    /// Each template, with the name of its table.
    pub(crate) fn templates(&self) -> impl Iterator<Item = (&str, &Template)> {
        self.tables.iter().flat_map(|(name, table)| table.keys.iter().map(move |template| (name.as_str(), template)))
    }

    fn validation_error(&self) -> Option<String> {
        // Restrict the name, because it is inserted into SQL statements without escaping.
        let name = &self.postgres.publication;
        if !(1..=40).contains(&name.len()) || !name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'))
        {
            return Some("`publication` must have 1 to 40 of a-z, 0-9 and _".to_owned());
        }

        if self.postgres.hosts.is_empty() || self.postgres.hosts.iter().any(|host| host.contains(['/', '@', '='])) {
            return Some("write `hosts` as [\"host:port\"], and put the password into PGPASSWORD".to_owned());
        }
        if self.cache.nodes.iter().any(|node| node.contains('/')) {
            return Some("write `nodes` as host:port, and use `user`, `db` and `ca-file`".to_owned());
        }

        if self.tables.is_empty() || self.tables.values().any(|table| table.keys.is_empty()) {
            return Some("name at least one table, and `keys` for each".to_owned());
        }
        if self.prefixes().any(|prefix| prefix.is_empty() || prefix.ends_with('*')) {
            return Some("a prefix is neither empty nor a pattern: write it like \"user:\"".to_owned());
        }
        self.tables.iter().find_map(|(name, table)| {
            let key =
                table.keys.iter().find(|key| !table.prefixes.iter().any(|prefix| key.head.starts_with(prefix)))?;
            Some(format!(
                "each key of {name} must begin with one of its `prefixes`, but one begins with {:?}",
                key.head
            ))
        })
    }
}
