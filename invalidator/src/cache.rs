//! Deletes keys and prefixes in the cache.

use std::{
    collections::{BTreeSet, HashMap},
    env,
    time::{Duration, Instant},
};

use rondache_client::{Client, ClientError, Cmd};

use crate::{
    Error, Result,
    changes::Batch,
    config::{Config, tls_config_from_ca_file},
    metrics,
};

const KEYS_PER_PIPELINE: usize = 2000;
/// An owner waits one second for its replica, and then replies anyway. So only a reply within this shorter time proves
/// that the replica has the deletion.
const REPLICA_ACK_TIME_MAX: Duration = Duration::from_millis(900);
const DELETE_ATTEMPTS: usize = 5;
/// The timeout is long, because INVALIDATE visits every key of the database. The client detects a frozen node
/// within 20 s regardless.
const INVALIDATE_TIMEOUT: Duration = Duration::from_secs(1800);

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
            builder = builder.tls(tls_config_from_ca_file(path)?);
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
        Ok(cache)
    }

    /// Deletes the batches' keys and prefixes. Returns when the replicas have the deletions.
    pub(crate) async fn delete<'b>(&self, batches: impl Iterator<Item = &'b Batch<'b>> + Clone) -> Result<()> {
        let mut keys = batches.clone().flat_map(Batch::keys).peekable();
        while keys.peek().is_some() {
            self.delete_keys_and_leases(&Vec::from_iter(keys.by_ref().take(KEYS_PER_PIPELINE))).await?;
        }
        self.invalidate(batches.flat_map(|batch| batch.prefixes.iter().copied()).collect()).await
    }

    async fn delete_keys_and_leases(&self, keys: &[&str]) -> Result<()> {
        for _ in 0..DELETE_ATTEMPTS {
            let commands =
                Vec::from_iter(keys.iter().map(|key| Cmd::new("RELEASE").arg(key).arg("ALL").returning::<i64>()));
            let began = Instant::now();
            self.client.pipeline(commands).await?;
            if began.elapsed() < REPLICA_ACK_TIME_MAX {
                metrics::DELETIONS.add(keys.len() as u64);
                return Ok(());
            }
        }
        Err(Error::SlowReplicas)
    }

    pub(crate) async fn invalidate(&self, prefixes: BTreeSet<&str>) -> Result<()> {
        let patient = self.client.with_deadline(INVALIDATE_TIMEOUT);
        for prefix in prefixes {
            self.check_no_overlap_with_kept_keys().await?;
            let send = || patient.query::<u64>(Cmd::new("INVALIDATE").arg(prefix));
            let keys = match send().await {
                // Retry with this client, which knows the other members. A new client could not connect if the failed
                // node is the only seed.
                Err(ClientError::MaybeExecuted { .. }) => send().await?,
                reply => reply?,
            };
            tracing::info!(prefix, keys, "invalidated");
            metrics::PREFIX_INVALIDATIONS.add(1);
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
