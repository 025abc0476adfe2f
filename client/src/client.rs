//! The client: the state that its clones share, and whether calls can be made.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use parking_lot::RwLock;
use rondache_protocol::resp::value::Value;
use tokio::{
    sync::watch,
    time::{timeout, timeout_at},
};

use crate::{
    ClientBuilder, Cmd,
    blocking::BlockingPool,
    config::Config,
    convert::FromValue,
    error::ClientError,
    policy::{BudgetConfig, ShareBudget},
    reads::Reads,
    runtime::Runtime,
    topology::{Refresher, Registry, Topology, learn},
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

/// The state that a client's clones share.
pub(crate) struct Inner {
    pub(crate) config: Config,
    pub(crate) registry: Registry,
    /// Locked only to copy or replace the pointer.
    topology: RwLock<Arc<Topology>>,
    pub(crate) refresher: Arc<Refresher>,
    pub(crate) retry_budget: ShareBudget,
    pub(crate) reads: Reads,
    pub(crate) blocking: Arc<BlockingPool>,
    main_ports: AtomicBool,
    pub(crate) runtime: Arc<Runtime>,
    state: watch::Sender<State>,
    /// Whether the state is [`State::Ready`]. While it is, calls read nothing else.
    is_ready: AtomicBool,
}

/// Whether calls can be made.
///
/// ```text
///             the topology is known
///   Unknown ──────────────────────────────► Ready ◄─────────┐
///      │  ▲                                   │             │ a node replies to a probe
///      │  └── the refreshing task has ended ──┤             │
///      └───────────── all nodes refuse ───────┴──► Unreachable
/// ```
#[derive(Clone, Debug)]
pub(crate) enum State {
    /// The topology is not known yet. Calls wait.
    Unknown,
    Ready,
    /// No node accepts connections, for this reason. Calls fail at once, and the refresh task keeps trying to connect.
    Unreachable(ClientError),
    /// The client was closed. This state is final.
    Closed,
}

/// Retries may be a fifth of the traffic. The burst covers the requests that are in flight when a node dies.
const RETRY_BUDGET: BudgetConfig = BudgetConfig { share: 0.2, burst: 10_000 };

impl Client {
    /// Returns a builder with the default settings.
    pub fn builder() -> ClientBuilder {
        ClientBuilder::default()
    }

    /// Creates a client that has not connected yet.
    pub(crate) fn new(mut config: Config) -> Self {
        let refresher = Arc::<Refresher>::default();
        config.link.observers.push(refresher.clone());
        let runtime = Arc::<Runtime>::default();
        let registry = Registry::new(&config, runtime.clone());
        let seeds = config.seeds.iter().map(|seed| registry.link(seed)).collect();
        let topology = Topology::cluster(&[], seeds, false, |seed| registry.link(seed));
        let deadline = config.deadline;
        let inner = Arc::new(Inner {
            blocking: Arc::new(BlockingPool::new(&config)),
            reads: Reads::new(&config),
            config,
            registry,
            topology: RwLock::new(Arc::new(topology)),
            refresher,
            retry_budget: ShareBudget::new(RETRY_BUDGET),
            main_ports: AtomicBool::new(false),
            runtime,
            state: watch::Sender::new(State::Unknown),
            is_ready: AtomicBool::new(false),
        });
        Self { inner, deadline }
    }

    /// Reads the topology, and starts the task that keeps it up to date.
    pub(crate) async fn connect(&self) -> Result<(), ClientError> {
        let topology = learn(&self.inner).await?;
        self.inner.learnt(topology);
        self.inner.start_refreshing()
    }

    /// Returns a client that shares everything with this one but has another deadline: the time that a call may take,
    /// including retries.
    #[must_use]
    pub fn with_deadline(&self, deadline: Duration) -> Self {
        Self { inner: self.inner.clone(), deadline }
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
        if trace::is_on() {
            // Boxed to keep the future of an untraced call small.
            return Box::pin(trace::call(self.inner.config.link.db, &cmd, self.inner.execute(&cmd, started, deadline)))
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
        const TICK: Duration = Duration::from_millis(2);
        self.inner.set_state(|_| Some(State::Closed));
        let until = Instant::now() + self.deadline;
        let busy = || self.inner.registry.all().iter().any(|link| link.in_flight() > 0);
        while busy() && Instant::now() < until {
            tokio::time::sleep(TICK).await;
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

impl Inner {
    /// Returns the current topology.
    pub(crate) fn topology(&self) -> Arc<Topology> {
        self.topology.read().clone()
    }

    /// Reads the current topology without copying the pointer.
    #[inline]
    pub(crate) fn with_topology<T>(&self, look: impl FnOnce(&Topology) -> T) -> T {
        look(&self.topology.read())
    }

    pub(crate) fn set_topology(&self, topology: Topology) {
        *self.topology.write() = Arc::new(topology);
    }

    /// Waits until the topology is known. Only the first calls of a lazily built client wait.
    ///
    /// # Errors
    /// Fails if the client is closed, or no node can be reached.
    #[inline]
    pub(crate) async fn ready(self: &Arc<Self>, deadline: Instant) -> Result<(), ClientError> {
        if self.is_ready() {
            return Ok(());
        }
        // Boxed to keep the future of a usual call small.
        Box::pin(self.wait_until_known(deadline)).await
    }

    async fn wait_until_known(self: &Arc<Self>, deadline: Instant) -> Result<(), ClientError> {
        if self.is_closed() {
            return Err(ClientError::Closed);
        }
        // If the runtime of the refresh task has ended, the task restarts in the caller's runtime.
        self.start_refreshing()?;
        let (started, mut state) = (Instant::now(), self.state.subscribe());
        let known = timeout_at(deadline.into(), state.wait_for(|state| !matches!(state, State::Unknown))).await;
        let after = deadline.saturating_duration_since(started);
        match known {
            Err(_) => Err(ClientError::Timeout { node: "any node".into(), sent: false, after }),
            Ok(Err(_)) => Err(ClientError::Closed),
            Ok(Ok(state)) => state.check(),
        }
    }

    /// Whether the topology is known and a node can be reached.
    #[inline]
    pub(crate) fn is_ready(&self) -> bool {
        self.is_ready.load(Ordering::Relaxed)
    }

    /// Returns an error if the call must not continue. The state can change between two attempts.
    #[inline]
    pub(crate) fn check(&self) -> Result<(), ClientError> {
        if self.is_ready() { Ok(()) } else { self.state.borrow().check() }
    }

    #[inline]
    pub(crate) fn is_closed(&self) -> bool {
        !self.is_ready() && matches!(*self.state.borrow(), State::Closed)
    }

    /// Waits before the next attempt of a call. Returns early if no node can be reached any more.
    pub(crate) async fn pause(&self, pause: Duration) {
        let mut state = self.state.subscribe();
        let _ = timeout(pause, state.wait_for(|state| state.check().is_err())).await;
    }

    /// Returns a receiver for state changes. Subscriptions use it, because they outlast a call.
    pub(crate) fn watch_state(&self) -> watch::Receiver<State> {
        self.state.subscribe()
    }

    /// Stores a topology that a node has sent.
    pub(crate) fn learnt(&self, topology: Topology) {
        self.set_topology(topology);
        let mut was_unreachable = false;
        self.set_state(|state| {
            was_unreachable = matches!(state, State::Unreachable(_));
            (!matches!(state, State::Closed | State::Ready)).then_some(State::Ready)
        });
        if was_unreachable {
            tracing::info!("nodes can be reached again");
        }
    }

    /// Handles a failed refresh. It changes the state only if no topology is known, or no node accepts connections.
    pub(crate) fn not_learnt(&self, error: &ClientError) {
        let is_unknown = matches!(*self.state.borrow(), State::Unknown);
        if is_unknown || self.with_topology(Topology::is_refused_by_all) {
            self.unreachable(error);
        }
    }

    /// Whether no node accepts connections, checked after a request could not be sent. If so, this call and the next
    /// ones fail without further attempts.
    pub(crate) fn is_refused_by_all(&self, error: &ClientError) -> bool {
        let is_refused = self.with_topology(Topology::is_refused_by_all);
        if is_refused {
            self.unreachable(error);
        }
        is_refused
    }

    fn unreachable(&self, error: &ClientError) {
        let mut is_new = false;
        self.set_state(|state| {
            is_new = matches!(state, State::Unknown | State::Ready);
            is_new.then(|| State::Unreachable(error.clone()))
        });
        if is_new {
            tracing::warn!(%error, "no node can be reached: calls fail at once until one replies");
        }
        self.refresher.request();
    }

    /// Handles the end of the refresh task, which ended with its runtime.
    pub(crate) fn not_refreshed(&self) {
        self.set_state(|state| (!matches!(state, State::Closed)).then_some(State::Unknown));
    }

    /// Changes the state if `change` returns a new one. Concurrent changes run one after the other.
    fn set_state(&self, change: impl FnOnce(&State) -> Option<State>) {
        self.state.send_if_modified(|state| {
            let Some(next) = change(state) else { return false };
            self.is_ready.store(matches!(next, State::Ready), Ordering::Relaxed);
            *state = next;
            true
        });
    }

    /// Whether the nodes have main ports, which serve every key. Stays true once `seen` was true.
    pub(crate) fn saw_main_ports(&self, seen: bool) -> bool {
        self.main_ports.fetch_or(seen, Ordering::Relaxed) || seen
    }
}

impl State {
    fn check(&self) -> Result<(), ClientError> {
        match self {
            Self::Unknown | Self::Ready => Ok(()),
            Self::Unreachable(error) => Err(error.clone()),
            Self::Closed => Err(ClientError::Closed),
        }
    }
}

/// Returns when the client is closed or its last clone was dropped.
pub(crate) async fn closed(mut state: watch::Receiver<State>) {
    // The result is an error if the last clone was dropped.
    let _ = state.wait_for(|state| matches!(state, State::Closed)).await;
}
