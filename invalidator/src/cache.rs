//! Deletes keys and prefixes in the cache.

use std::{
    collections::{BTreeSet, HashMap},
    env,
    sync::atomic::Ordering::Relaxed,
    time::{Duration, Instant},
};

use rondache_client::{Bytes, Client, Cmd, Value};

use crate::{Error, Result, changes::Batch, config::Config, metrics, tables::Shapes, template::Template, tls};

const KEYS_PER_PIPELINE: usize = 2000;
/// An owner waits one second for its replica, and then replies anyway. So only a reply within this shorter time proves
/// that the replica has the deletion.
const REPLICA_ACK_TIME_MAX: Duration = Duration::from_millis(900);
const DELETE_ATTEMPTS: usize = 5;
/// The timeout is long, because INVALIDATE visits every key of the database. The client detects a frozen node
/// within 20 s regardless.
const INVALIDATE_TIMEOUT: Duration = Duration::from_secs(1800);

/// The hash that `rondache doctor` and the console read. They tell a report's age from its TTL.
const REPORTS_KEY: &str = "rondache:invalidators";
const REPORT_TTL_S: u64 = 24 * 3600;

/// `check` looks at the cache's keys for this long for each pattern.
const SAMPLE_TIME_MAX: Duration = Duration::from_secs(2);

pub(crate) struct Cache<'a> {
    config: &'a Config,
    client: Client,
}

impl<'a> Cache<'a> {
    pub(crate) async fn connect(config: &'a Config) -> Result<Self> {
        let nodes = &config.cache;
        let mut builder = Client::builder().seeds(&nodes.nodes).db(nodes.db).client_name("rondache-invalidator");
        if let Some(user) = &nodes.user {
            builder = builder.username(user);
        }
        if let Ok(password) = env::var("REDISCLI_AUTH") {
            builder = builder.password(password);
        }
        if let Some(path) = &nodes.ca_file {
            builder = builder.tls(tls::config_from_ca_file(path)?);
            if let Some(name) = nodes.tls_server_name() {
                builder = builder.tls_name(name);
            }
        }

        let cache = Self { config, client: builder.build().await? };
        cache.check_no_overlap_with_kept_keys().await?;
        for template in config.tables.values().flat_map(|table| &table.keys) {
            // Check the permission for RELEASE. With an invalid token the command changes nothing.
            cache.client.cmd(Cmd::new("RELEASE").arg(&template.head).arg("void")).await?;
        }
        cache.shapes().await?;
        Ok(cache)
    }

    fn own_name(&self) -> String {
        format!("{}/{}", self.config.postgres.database, self.config.postgres.publication)
    }

    fn shapes_key(&self) -> String {
        format!("rondache:invalidator:{}", self.own_name())
    }

    /// The shapes of the tables for which the cached keys are right.
    pub(crate) async fn shapes(&self) -> Result<Shapes> {
        let texts: HashMap<String, String> = self.client.query(Cmd::new("HGETALL").arg(self.shapes_key())).await?;
        Ok(texts.into_iter().filter_map(|(name, text)| Some((name, toml::from_str(&text).ok()?))).collect())
    }

    pub(crate) async fn store_shapes(&self, shapes: &Shapes) -> Result<()> {
        let fields = shapes.iter().flat_map(|(name, shape)| [name.clone(), toml::to_string(shape).unwrap_or_default()]);
        self.write_fields(&self.shapes_key(), fields.collect()).await
    }

    pub(crate) async fn forget_shapes(&self) -> Result<()> {
        Ok(self.client.cmd(Cmd::new("RELEASE").arg(self.shapes_key()).arg("ALL")).await.map(drop)?)
    }

    /// Forgets the shapes of tables that are not in the file, whose changes this instance ignores.
    pub(crate) async fn forget_other_shapes(&self) -> Result<()> {
        for name in self.shapes().await?.keys().filter(|name| !self.config.tables.contains_key(*name)) {
            self.client.cmd(Cmd::new("HDEL").arg(self.shapes_key()).arg(name)).await?;
        }
        Ok(())
    }

    pub(crate) async fn report(&self, report: String) -> Result<()> {
        self.write_fields(REPORTS_KEY, vec![self.own_name(), report]).await
    }

    pub(crate) async fn remove_report(&self) -> Result<()> {
        Ok(self.client.cmd(Cmd::new("HDEL").arg(REPORTS_KEY).arg(self.own_name())).await.map(drop)?)
    }

    /// A full or failing node must not hold up deletions, so only a missing permission is an error.
    async fn write_fields(&self, key: &str, fields: Vec<String>) -> Result<()> {
        let write =
            Cmd::new("HSETEX").arg(key).arg("EX").arg(REPORT_TTL_S).arg("FIELDS").arg(fields.len() / 2).args(fields);
        match self.client.cmd(write).await {
            Err(error) if error.code() == Some("NOPERM") => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Says if no cached key matches a template, or if its keys have no rule.
    pub(crate) async fn doubts_about(&self, template: &Template) -> Result<Vec<String>> {
        let source = &template.source;
        let pattern = template.pattern();
        let mut doubts = Vec::new();
        if self.find_key(&pattern).await?.is_none() {
            doubts.push(match self.find_key(&format!("*{pattern}*")).await? {
                Some(key) => format!(
                    "No cached key matches {source:?}, but there is {:?}. Does the template lack a part?",
                    String::from_utf8_lossy(&key)
                ),
                None => format!(
                    "No cached key matches {source:?}. If your application has run, check the template and `db`."
                ),
            });
        }

        let is_tag = source.contains("tag:") || source.contains("conj:");
        if !is_tag && self.client.cmd(Cmd::new("SHIELD").arg("GET").arg(&template.head)).await? == Value::Null {
            // A rule for the empty prefix would also cover sessions and locks.
            let remedy = match template.head.as_bytes() {
                [] => "Give these keys a prefix, and that a rule.".to_owned(),
                prefix => format!("In redis-cli, send: SHIELD SET \"{}\"", prefix.escape_ascii()),
            };
            doubts.push(format!("{source:?} has no rule, so a slow load can store a stale value. {remedy}"));
        }
        Ok(doubts)
    }

    async fn find_key(&self, pattern: &str) -> Result<Option<Bytes>> {
        let mut cursor: String = "0".to_owned();
        let mut keys: Vec<Bytes> = Vec::new();
        let began = Instant::now();
        while began.elapsed() < SAMPLE_TIME_MAX {
            (cursor, keys) =
                self.client.query(Cmd::new("SCAN").args([&cursor, "MATCH", pattern, "COUNT", "1000"])).await?;
            if cursor == "0" || !keys.is_empty() {
                break;
            }
        }
        Ok(keys.pop())
    }

    /// Deletes the batches' keys. Returns when the replicas have the deletions.
    pub(crate) async fn delete<'b>(&self, batches: impl Iterator<Item = &'b Batch<'b>>) -> Result<()> {
        let mut keys = batches.flat_map(Batch::keys).peekable();
        while keys.peek().is_some() {
            self.delete_keys_and_leases(&Vec::from_iter(keys.by_ref().take(KEYS_PER_PIPELINE))).await?;
        }
        Ok(())
    }

    async fn delete_keys_and_leases(&self, keys: &[(&str, &Template)]) -> Result<()> {
        for _ in 0..DELETE_ATTEMPTS {
            let commands =
                Vec::from_iter(keys.iter().map(|(key, _)| Cmd::new("RELEASE").arg(key).arg("ALL").returning::<u64>()));
            let began = Instant::now();
            for ((_, template), found) in keys.iter().zip(self.client.pipeline(commands).await?) {
                template.sent.fetch_add(1, Relaxed);
                template.found.fetch_add(found, Relaxed);
            }

            if began.elapsed() < REPLICA_ACK_TIME_MAX {
                metrics::DELETIONS.inc_by(keys.len() as u64);
                return Ok(());
            }
        }

        Err(Error::SlowReplicas)
    }

    pub(crate) async fn invalidate(&self, prefixes: BTreeSet<&str>) -> Result<()> {
        let patient = self.client.with_deadline(INVALIDATE_TIMEOUT);
        for prefix in prefixes {
            self.check_no_overlap_with_kept_keys().await?;
            let keys: u64 = patient.query(Cmd::new("INVALIDATE").arg(prefix)).await?;
            tracing::info!(prefix, keys, "invalidated");
            metrics::PREFIX_INVALIDATIONS.inc();
        }
        Ok(())
    }

    async fn check_no_overlap_with_kept_keys(&self) -> Result<()> {
        let setting: HashMap<String, String> = self.client.query(Cmd::new("CONFIG").arg("GET").arg("keep")).await?;
        for kept in setting.values().flat_map(|words| words.split_whitespace()) {
            let (first, last) = kept.split_once('-').unwrap_or((kept, kept));
            let overlaps = |prefix: &&str| match (first.parse::<u32>(), last.parse()) {
                (Ok(first), Ok(last)) => (first..=last).contains(&self.config.cache.db),
                _ => kept.starts_with(prefix) || prefix.starts_with(kept),
            };
            if let Some(prefix) = self.config.prefixes().find(overlaps) {
                return Err(Error::KeptKeys { prefix: prefix.to_owned(), kept: kept.to_owned() });
            }
        }
        Ok(())
    }
}
