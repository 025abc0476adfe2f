//! The settings of a client.

pub(crate) mod observer;
pub(crate) mod seed;

use std::{pin::Pin, sync::Arc, time::Duration};

use parking_lot::Mutex;
use rondache_protocol::resp::decoder::ReplyLimits;
use tokio::sync::watch;

use crate::{
    error::{ConfigError, LinkError, ServerError},
    local::LocalExecutor,
    policy::{HedgeConfig, ReadPolicy},
};
use observer::ConnectionObserver;
use seed::HostPort;

/// A callback that returns a user's name and password.
type CredentialsProvider =
    dyn Fn() -> Pin<Box<dyn Future<Output = Result<(String, String), LinkError>> + Send>> + Send + Sync;

/// The behaviour of a call when a limit of its connection is reached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum WhenBusy {
    /// The call fails at once with [`ClientError::Busy`](crate::ClientError::Busy), so that the caller can shed load.
    #[default]
    Fail,
    /// The call waits for room until its deadline.
    Wait,
}

/// The settings of a client.
#[derive(Clone)]
pub(crate) struct Config {
    pub(crate) seeds: Vec<HostPort>,
    /// Whether the seed URLs ask for TLS. `None`: no seed is a URL.
    pub(crate) seeds_tls: Option<bool>,
    pub(crate) link: LinkConfig,
    pub(crate) deadline: Duration,
    pub(crate) attempt_timeout: Duration,
    pub(crate) connections_per_node: usize,
    pub(crate) blocking_connections_max: usize,
    pub(crate) redirects_max: u32,
    pub(crate) refresh_interval: Duration,
    pub(crate) command_len_max: usize,
    pub(crate) read_policy: ReadPolicy,
    pub(crate) hedge: Option<HedgeConfig>,
    pub(crate) zone: Option<String>,
    pub(crate) local: Option<Arc<dyn LocalExecutor>>,
}

/// The settings of one connection.
#[derive(Clone)]
pub(crate) struct LinkConfig {
    pub(crate) username: Option<String>,
    pub(crate) password: Option<String>,
    /// Takes the place of `username` and `password`.
    pub(crate) credentials: Option<Arc<CredentialsProvider>>,
    /// The first cluster id that a node has reported; empty until then. Connections to other clusters are rejected.
    pub(crate) cluster_id: Arc<Mutex<String>>,
    pub(crate) db: u32,
    pub(crate) name: Option<String>,
    pub(crate) tls: bool,
    #[cfg(feature = "tls")]
    pub(crate) tls_config: Option<Arc<tokio_rustls::rustls::ClientConfig>>,
    /// The name in every node's certificate. `None`: the host of the node's address.
    #[cfg(feature = "tls")]
    pub(crate) tls_name: Option<Arc<str>>,
    pub(crate) connect_timeout: Duration,
    pub(crate) backoff_min: Duration,
    pub(crate) backoff_max: Duration,
    /// A connection with outstanding requests is closed after this time without a received byte.
    pub(crate) silence_max: Duration,
    /// PING is sent after this time without traffic.
    pub(crate) keepalive: Duration,
    pub(crate) in_flight_max: usize,
    pub(crate) queued_bytes_max: usize,
    pub(crate) when_busy: WhenBusy,
    pub(crate) limits: ReplyLimits,
    pub(crate) observers: Vec<Arc<dyn ConnectionObserver>>,
    /// Whether replicas may serve reads. Then READONLY is sent on each new connection.
    pub(crate) reads_replicas: bool,
    /// The last address whose server has said that it is a replica. All connections of a client share it.
    pub(crate) demoted: watch::Sender<Option<(Arc<str>, ServerError)>>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            seeds: Vec::new(),
            seeds_tls: None,
            link: LinkConfig::default(),
            deadline: Duration::from_secs(3),
            attempt_timeout: Duration::from_millis(1000),
            connections_per_node: 1,
            blocking_connections_max: 64,
            redirects_max: 8,
            refresh_interval: Duration::from_secs(30),
            command_len_max: 512 * 1024 * 1024,
            read_policy: ReadPolicy::OwnerOnly,
            hedge: None,
            zone: None,
            local: None,
        }
    }
}

impl Default for LinkConfig {
    fn default() -> Self {
        Self {
            username: None,
            password: None,
            credentials: None,
            cluster_id: Arc::default(),
            demoted: watch::Sender::default(),
            db: 0,
            name: None,
            tls: false,
            #[cfg(feature = "tls")]
            tls_config: None,
            #[cfg(feature = "tls")]
            tls_name: None,
            connect_timeout: Duration::from_millis(1000),
            backoff_min: Duration::from_millis(10),
            backoff_max: Duration::from_millis(500),
            silence_max: Duration::from_secs(5),
            keepalive: Duration::from_secs(15),
            in_flight_max: 100_000,
            queued_bytes_max: 64 * 1024 * 1024,
            when_busy: WhenBusy::Fail,
            limits: ReplyLimits::default(),
            observers: Vec::new(),
            reads_replicas: false,
        }
    }
}

impl Config {
    /// Adds a seed. If it is a URL, also stores its login, database and use of TLS.
    pub(crate) fn add_seed(&mut self, text: &str) -> Result<(), ConfigError> {
        let parsed = seed::parse(text)?;
        let first = self.seeds.is_empty();
        let link = &mut self.link;

        if parsed.is_url {
            #[cfg(not(feature = "tls"))]
            if parsed.tls {
                return Err(ConfigError::NoTls);
            }
            if self.seeds_tls.is_some_and(|tls| tls != parsed.tls) {
                return Err(ConfigError::SeedsDiffer("their use of TLS"));
            }
            self.seeds_tls = Some(parsed.tls);
            // If the builder asked for TLS, a URL without TLS does not turn it off.
            link.tls |= parsed.tls;

            merge_seed_setting(&mut link.username, parsed.username, "the user name")?;
            merge_seed_setting(&mut link.password, parsed.password, "the password")?;
            match parsed.db {
                Some(db) if !first && db != link.db => return Err(ConfigError::SeedsDiffer("the database")),
                Some(db) => link.db = db,
                None => {}
            }
        }

        if !self.seeds.contains(&parsed.seed) {
            self.seeds.push(parsed.seed);
        }
        Ok(())
    }

    /// Returns an error for settings that cannot work.
    pub(crate) fn validate(&self) -> Result<(), ConfigError> {
        let wrong = |name, problem| Err(ConfigError::Value { name, problem });
        if self.seeds.is_empty() {
            return Err(ConfigError::NoSeeds);
        }
        if self.deadline.is_zero() || self.attempt_timeout.is_zero() || self.link.connect_timeout.is_zero() {
            return wrong("timeout", "must be above zero");
        }
        if self.connections_per_node == 0 || self.connections_per_node > 64 {
            return wrong("connections_per_node", "must be from 1 to 64");
        }
        if self.link.in_flight_max == 0 || self.link.queued_bytes_max < 1024 {
            return wrong("limits", "must let at least one request and 1024 bytes through");
        }

        if self.hedge.is_some() && self.read_policy == ReadPolicy::OwnerOnly {
            return wrong("hedge", "needs a read policy that reads from replicas");
        }
        if self.hedge.is_some_and(|hedge| !(0.5..1.0).contains(&hedge.quantile)) {
            return wrong("hedge.quantile", "must be from 0.5 to below 1");
        }
        if self.read_policy == ReadPolicy::SameZoneFirst && self.zone.is_none() {
            return wrong("read_policy", "same zone first needs the client's own zone");
        }
        Ok(())
    }
}

fn merge_seed_setting(
    setting: &mut Option<String>,
    found: Option<String>,
    name: &'static str,
) -> Result<(), ConfigError> {
    match (&setting, found) {
        (Some(old), Some(new)) if *old != new => Err(ConfigError::SeedsDiffer(name)),
        (_, Some(new)) => {
            *setting = Some(new);
            Ok(())
        }
        (_, None) => Ok(()),
    }
}
