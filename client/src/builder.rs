//! The builder of a client.

use std::{sync::Arc, time::Duration};

use crate::{
    Client,
    config::{Config, WhenBusy},
    error::{ClientError, ConfigError, LinkError},
    inner::Inner,
    local::LocalExecutor,
    policy::{HedgeConfig, ReadPolicy},
    refresh::discover_topology,
    runtime::clamp_duration,
};

/// The settings of a new client. [`Client::builder`] creates them.
#[derive(Clone, Default)]
#[must_use = "a builder does nothing until `build_lazy` is called, or `build` awaited"]
pub struct ClientBuilder {
    config: Config,
    error: Option<ConfigError>,
}

impl Client {
    /// Returns a builder with the default settings.
    pub fn builder() -> ClientBuilder {
        ClientBuilder::default()
    }
}

impl ClientBuilder {
    /// Adds the addresses of nodes to connect to first, as `host:port` or `redis://user:password@host:port/db`. One
    /// reachable node is enough: the client learns the others from it.
    ///
    /// `rediss://` connects with TLS. It needs the feature `tls` and either `ClientBuilder::tls_authorities` or
    /// `ClientBuilder::tls`.
    ///
    /// An invalid address makes [`build`](Self::build) and [`build_lazy`](Self::build_lazy) fail.
    pub fn seeds<S: AsRef<str>>(mut self, seeds: impl IntoIterator<Item = S>) -> Self {
        for seed in seeds {
            if let Err(error) = self.config.add_seed(seed.as_ref()) {
                self = self.with_error(error);
            }
        }
        self
    }

    /// Keeps the first error, which [`build`](Self::build) returns.
    fn with_error(mut self, error: ConfigError) -> Self {
        self.error.get_or_insert(error);
        self
    }

    /// Adds the address of one node. See [`seeds`](Self::seeds).
    pub fn seed(self, seed: impl AsRef<str>) -> Self {
        self.seeds([seed])
    }

    /// Sets the user to log in as. Without it, the client logs in with the password alone, as the default user.
    pub fn username(mut self, username: impl Into<String>) -> Self {
        self.config.link.username = Some(username.into());
        self
    }

    /// Sets the password to log in with.
    pub fn password(mut self, password: impl Into<String>) -> Self {
        self.config.link.password = Some(password.into());
        self
    }

    /// Gets the user's name and password from a callback, so that they can rotate. The client calls it for each new
    /// connection, within the [`connect_timeout`](Self::connect_timeout). Open connections stay logged in.
    ///
    /// ```
    /// let builder = rondache_client::Client::builder().credentials(|| async {
    ///     let password = tokio::fs::read_to_string("/run/secrets/cache").await?;
    ///     Ok::<_, std::io::Error>(("shop".to_owned(), password.trim().to_owned()))
    /// });
    /// ```
    pub fn credentials<F, E>(mut self, credentials: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(String, String), E>> + Send + 'static,
        E: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        self.config.link.credentials = Some(Arc::new(move || {
            let credentials = credentials();
            Box::pin(async { credentials.await.map_err(|error| LinkError::of_credentials(error.into())) })
        }));
        self
    }

    /// Sets the number of the database. Default 0, which is spread over all nodes. In a cluster any other database must
    /// be one of the `whole-databases` (by default 8 to 15), where a command may use any keys.
    pub fn db(mut self, db: u32) -> Self {
        self.config.link.db = db;
        self
    }

    /// Sets the name that `CLIENT LIST` shows for the connections.
    pub fn client_name(mut self, name: impl Into<String>) -> Self {
        self.config.link.name = Some(name.into());
        self
    }

    /// Connects to all nodes with TLS, and trusts only certificates that these CAs have signed. `pem` contains
    /// the CA certificates.
    ///
    /// The certificate of a node must contain the name or address that the client connects to: that of the seed, and
    /// the one that the nodes announce to each other. `tls_name` changes that.
    #[cfg(feature = "tls")]
    pub fn tls_authorities(self, pem: impl AsRef<[u8]>) -> Self {
        match crate::conn::tls::config_from_ca_pem(pem.as_ref()) {
            Ok(config) => self.tls(Arc::new(config)),
            Err(error) => self.with_error(error),
        }
    }

    /// Connects with TLS, and expects this name in the certificate of every node, whatever the node's address. Use it
    /// if the nodes share one certificate, as pods do with that of their service.
    #[cfg(feature = "tls")]
    pub fn tls_name(mut self, name: &str) -> Self {
        self.config.link.tls = true;
        self.config.link.tls_name = Some(name.into());
        self
    }

    /// Connects to all nodes with TLS and these settings. Use this instead of `tls_authorities` for client certificates
    /// or for the CA certificates of the operating system. See [`rustls`](crate::rustls).
    #[cfg(feature = "tls")]
    pub fn tls(mut self, config: Arc<tokio_rustls::rustls::ClientConfig>) -> Self {
        self.config.link.tls = true;
        self.config.link.tls_config = Some(config);
        self
    }

    /// Sets how long a call may take, including retries. Default 3 s. [`Client::with_deadline`] changes it for some
    /// calls.
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.config.deadline = clamp_duration(deadline);
        self
    }

    /// Sets how long one attempt of a call may take before the client tries another node. Default 1 s. This applies
    /// only to reads. A write waits until its deadline, because its first attempt could still run.
    pub fn attempt_timeout(mut self, timeout: Duration) -> Self {
        self.config.attempt_timeout = clamp_duration(timeout);
        self
    }

    /// Sets how long connecting may take, including TLS and login. Default 1 s.
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.config.link.connect_timeout = clamp_duration(timeout);
        self
    }

    /// Sets the time without a received byte after which a connection with outstanding requests is closed. Default 5 s.
    /// It must be longer than the slowest command. Blocking commands, and `INVALIDATE` or a flush outside a pipeline,
    /// may take longer: they wait on a separate connection while the node replies to `PING`.
    pub fn silence_max(mut self, silence: Duration) -> Self {
        self.config.link.silence_max = clamp_duration(silence);
        self
    }

    /// Sets the time without traffic after which a connection is tested with `PING`. Default 15 s.
    pub fn keepalive(mut self, interval: Duration) -> Self {
        self.config.link.keepalive = clamp_duration(interval);
        self
    }

    /// Sets the number of connections to each node for ordinary commands, from 1 to 64. Default 1, which is best unless
    /// one connection keeps a whole CPU core busy.
    pub fn connections_per_node(mut self, connections: usize) -> Self {
        self.config.connections_per_node = connections;
        self
    }

    /// Sets the largest number of connections for blocking commands, over all nodes. Default 64.
    pub fn blocking_connections_max(mut self, connections: usize) -> Self {
        self.config.blocking_connections_max = connections;
        self
    }

    /// Sets the largest number of requests that wait for a reply on one connection. Default 100,000.
    pub fn in_flight_max(mut self, requests: usize) -> Self {
        self.config.link.in_flight_max = requests;
        self
    }

    /// Sets the largest number of bytes that wait to be written to one connection. Default 64 MiB.
    ///
    /// Commands and pipelines of 1 MiB and more use a separate connection, one after the other, so that they do not
    /// delay small commands.
    pub fn queued_bytes_max(mut self, bytes: usize) -> Self {
        self.config.link.queued_bytes_max = bytes;
        self
    }

    /// Sets what a call does when [`in_flight_max`](Self::in_flight_max) or
    /// [`queued_bytes_max`](Self::queued_bytes_max) is reached. Default: it fails.
    pub fn when_busy(mut self, when_busy: WhenBusy) -> Self {
        self.config.link.when_busy = when_busy;
        self
    }

    /// Sets how many redirections a call follows before it fails. Default 8.
    pub fn redirects_max(mut self, redirects: u32) -> Self {
        self.config.redirects_max = redirects;
        self
    }

    /// Sets how often the client reads the slot table when nothing suggests that it has changed. Default 30 s.
    pub fn refresh_interval(mut self, interval: Duration) -> Self {
        self.config.refresh_interval = clamp_duration(interval);
        self
    }

    /// Sets which nodes of a slot serve reads. Default: only the owner, which always has the latest value.
    ///
    /// With any other policy a read may miss a recent write, even one of the same caller. In return, reads go on
    /// without a pause when an owner fails. Writes, pipelines that contain a write, and tables always use the owners.
    pub fn read_policy(mut self, policy: ReadPolicy) -> Self {
        self.config.read_policy = policy;
        self.config.link.reads_replicas = policy != ReadPolicy::OwnerOnly;
        self
    }

    /// Sends a read that takes unusually long to a second node as well, and returns the first reply. Default: off. It
    /// needs a [`read_policy`](Self::read_policy) that reads from replicas.
    pub fn hedge(mut self, hedge: HedgeConfig) -> Self {
        self.config.hedge = Some(hedge);
        self
    }

    /// Sets the zone (rack, data centre) that the client runs in, for [`ReadPolicy::SameZoneFirst`]. Use the same names
    /// as for the nodes' option `--zone`.
    pub fn zone(mut self, zone: impl Into<String>) -> Self {
        self.config.zone = Some(zone.into());
        self
    }

    /// Sets a node that runs in this process. A single command for a key that this node owns is executed in the calling
    /// thread, without the network. See [`LocalExecutor`].
    pub fn local(mut self, local: impl LocalExecutor + 'static) -> Self {
        self.config.local = Some(Arc::new(local));
        self
    }

    /// Creates a client without waiting for a connection. It connects in the background, or at the latest with the
    /// first call, so that a service can start while its cache is down. While no node can be reached, calls fail at
    /// once, and the client keeps trying to connect.
    ///
    /// This can be called outside of a Tokio runtime, for example to initialize a static. The connections then run in
    /// the runtime of the first call.
    ///
    /// # Errors
    /// Returns a [`ConfigError`] if the settings are invalid. Unreachable nodes are not an error here.
    pub fn build_lazy(self) -> Result<Client, ConfigError> {
        let client = self.build_unconnected()?;
        // Outside of a runtime this fails, and the first call starts the task.
        let _ = client.inner.start_refreshing();
        Ok(client)
    }

    /// Creates a client, connects to the first seed that replies, and reads the slot table from it. Use this for
    /// programs that cannot work without the nodes. [`build_lazy`](Self::build_lazy) does not wait.
    ///
    /// # Errors
    /// Returns [`ClientError::Config`] if the settings are invalid. Returns [`ClientError::NotSent`], with the reason
    /// of the last seed, if no seed could be reached or all refused the login.
    pub async fn build(self) -> Result<Client, ClientError> {
        let client = self.build_unconnected()?;
        client.inner.on_topology_received(discover_topology(&client.inner, Duration::ZERO).await?);
        client.inner.start_refreshing()?;
        Ok(client)
    }

    fn build_unconnected(self) -> Result<Client, ConfigError> {
        #[cfg(feature = "tls")]
        if self.config.link.tls && self.config.link.tls_config.is_none() && self.error.is_none() {
            return self.tls(Arc::new(crate::conn::tls::config_from_system_roots()?)).build_unconnected();
        }
        match self.error {
            Some(error) => Err(error),
            None => self
                .config
                .validate()
                .map(|()| Client { deadline: self.config.deadline, inner: Arc::new(Inner::new(self.config)) }),
        }
    }
}
