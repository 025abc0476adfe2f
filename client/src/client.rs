//! The client's handle.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use rondache_protocol::resp::value::Value;

use crate::{
    Cmd,
    convert::FromValue,
    error::ClientError,
    inner::{Inner, State},
    runtime::clamp_duration,
    trace,
};

/// A client of a node or a cluster. Cloning is cheap: clones share the connections and the slot table.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let settings = rondache_server::Settings { listen: vec!["127.0.0.1:0".parse()?], threads: 1, ..Default::default() };
/// # let node = rondache_server::Node::start(settings)?;
/// # let address = node.addr().to_string();
/// use rondache_client::{Client, Cmd};
///
/// let client = Client::builder().seeds([address]).build_lazy()?;
/// client.cmd(Cmd::new("SET").arg("greeting").arg("hello")).await?;
/// let greeting: Option<String> = client.query(Cmd::new("GET").arg("greeting")).await?;
/// assert_eq!(greeting.as_deref(), Some("hello"));
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Client {
    pub(crate) inner: Arc<Inner>,
    pub(crate) deadline: Duration,
}

impl Client {
    /// Returns a client that shares everything with this one but has another deadline: the time that a call may take,
    /// including retries.
    #[must_use]
    pub fn with_deadline(&self, deadline: Duration) -> Self {
        Self { inner: self.inner.clone(), deadline: clamp_duration(deadline) }
    }

    /// Sends a command to the owner of its keys, and returns the reply.
    ///
    /// If the keys are in several slots, the commands `MGET`, `MSET`, `DEL`, `UNLINK`, `EXISTS` and `TOUCH` are split.
    /// They are then not atomic. Blocking commands get connections of their own.
    ///
    /// # Errors
    /// Returns a [`ClientError`]. An error reply of a node is [`ClientError::Server`].
    pub async fn cmd(&self, cmd: Cmd) -> Result<Value, ClientError> {
        let started = Instant::now();
        let deadline = started + self.deadline;
        if trace::is_enabled() {
            // Boxed to keep the future of an untraced call small.
            return Box::pin(trace::in_call_span(
                self.inner.config.link.db,
                &cmd,
                self.inner.execute(&cmd, started, deadline),
            ))
            .await;
        }
        self.inner.execute(&cmd, started, deadline).await
    }

    /// Like [`cmd`](Self::cmd), but converts the reply to `T`.
    ///
    /// # Errors
    /// Returns the errors of [`cmd`](Self::cmd), and [`ClientError::Convert`] if the reply is not a `T`.
    pub async fn query<T: FromValue>(&self, cmd: Cmd) -> Result<T, ClientError> {
        Ok(T::from_value(self.cmd(cmd).await?)?)
    }

    /// Whether the nodes form a cluster, as far as the client knows now.
    #[must_use]
    pub fn is_cluster(&self) -> bool {
        self.inner.topology().is_cluster
    }

    /// Returns the addresses of the nodes that own slots, as far as the client knows now.
    #[must_use]
    pub fn nodes(&self) -> Vec<Arc<str>> {
        self.inner.topology().all_owners().iter().map(|link| link.name()).collect()
    }

    /// Returns the counters of each node that this client or one of its clones has sent a command to.
    #[cfg(feature = "metrics")]
    #[must_use]
    pub fn metrics(&self) -> crate::metrics::ClientSnapshot {
        let mut nodes: Vec<_> =
            self.inner.registry.all().iter().map(|link| link.metrics.snapshot(link.name())).collect();
        nodes.retain(|node| !node.families.is_empty());
        nodes.sort_unstable_by(|one, other| one.node.cmp(&other.node));
        crate::metrics::ClientSnapshot { nodes }
    }

    /// Closes the client and all its clones. New calls fail with [`ClientError::Closed`].
    ///
    /// Subscriptions end at once. Blocking commands (`BLPOP` …) fail at once with [`ClientError::MaybeExecuted`]. This
    /// function waits for all other calls, at most for the client's deadline, and then closes the connections.
    pub async fn close(&self) {
        const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(2);
        self.inner.set_state(|_| Some(State::Closed));
        let until = Instant::now() + self.deadline;
        let busy = || self.inner.registry.all().iter().any(|link| link.in_flight() > 0);
        while busy() && Instant::now() < until {
            tokio::time::sleep(DRAIN_POLL_INTERVAL).await;
        }
        self.inner.registry.all().iter().for_each(|link| link.close());
        self.inner.blocking.close();
        self.inner.refresher.request();
    }
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client").field("nodes", &self.nodes()).field("deadline", &self.deadline).finish()
    }
}
