//! The state that a client's clones share, and whether calls can be made.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use parking_lot::RwLock;
use rondache_protocol::slot::{Database, WholeDatabases};
use tokio::{sync::watch, time::timeout};

use crate::{
    config::Config,
    error::ClientError,
    policy::{BudgetConfig, ExtraRequestBudget, Hedger, ReadSelector},
    pool::BlockingPool,
    runtime::TaskSpawner,
    topology::{NodeRegistry, RefreshTrigger, Topology},
};

/// The state that a client's clones share.
pub(crate) struct Inner {
    pub(crate) config: Config,
    pub(crate) registry: NodeRegistry,
    /// Locked only to copy or replace the pointer.
    topology: RwLock<Arc<Topology>>,
    pub(crate) refresher: Arc<RefreshTrigger>,
    pub(crate) retry_budget: ExtraRequestBudget,
    pub(crate) selector: ReadSelector,
    pub(crate) hedger: Option<Hedger>,
    pub(crate) blocking: Arc<BlockingPool>,
    main_ports: AtomicBool,
    pub(crate) runtime: Arc<TaskSpawner>,
    state: watch::Sender<State>,
    /// Whether `state` is [`State::Ready`]. Lets calls check the usual case without a lock.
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

impl Inner {
    /// Creates a client that has not connected yet.
    pub(crate) fn new(mut config: Config) -> Self {
        // Each client remembers its own cluster id. Replace the `Arc`, which clones of a builder would share.
        config.link.cluster_id = Arc::default();
        let refresher = Arc::<RefreshTrigger>::default();
        config.link.observers.push(refresher.clone());

        let runtime = Arc::<TaskSpawner>::default();
        let registry = NodeRegistry::new(&config, runtime.clone());
        let seeds = config.seeds.iter().map(|seed| registry.link(seed)).collect();
        let topology = Topology::cluster(&[], seeds, false, |seed| registry.link(seed));

        Self {
            blocking: Arc::new(BlockingPool::new(&config)),
            selector: ReadSelector::new(config.read_policy),
            hedger: config.hedge.map(Hedger::new),
            config,
            registry,
            topology: RwLock::new(Arc::new(topology)),
            refresher,
            retry_budget: ExtraRequestBudget::new(RETRY_BUDGET),
            main_ports: AtomicBool::new(false),
            runtime,
            state: watch::Sender::new(State::Unknown),
            is_ready: AtomicBool::new(false),
        }
    }

    /// The selected database, for mapping keys to slots. Any database but 0 is assumed to have all its keys in one
    /// slot.
    #[inline]
    pub(crate) fn database(&self) -> Database {
        WholeDatabases::ALL_BUT_DB_0.database(self.config.link.db as usize)
    }

    /// Returns the current topology.
    pub(crate) fn topology(&self) -> Arc<Topology> {
        self.topology.read().clone()
    }

    /// Runs `look` on the current topology under the read lock, without cloning the `Arc`.
    #[inline]
    pub(crate) fn with_topology<T>(&self, look: impl FnOnce(&Topology) -> T) -> T {
        look(&self.topology.read())
    }

    pub(crate) fn set_topology(&self, topology: Topology) {
        *self.topology.write() = Arc::new(topology);
    }

    /// Whether the topology is known and a node can be reached.
    #[inline]
    pub(crate) fn is_ready(&self) -> bool {
        self.is_ready.load(Ordering::Relaxed)
    }

    /// Fails if the client is closed or no node can be reached. Checked before each attempt.
    #[inline]
    pub(crate) fn check_usable(&self) -> Result<(), ClientError> {
        if self.is_ready() { Ok(()) } else { self.state.borrow().check_usable() }
    }

    #[inline]
    pub(crate) fn is_closed(&self) -> bool {
        !self.is_ready() && matches!(*self.state.borrow(), State::Closed)
    }

    /// Waits before the next attempt of a call. Returns early if no node can be reached any more.
    pub(crate) async fn wait_before_retry(&self, pause: Duration) {
        let mut state = self.state.subscribe();
        let _ = timeout(pause, state.wait_for(|state| state.check_usable().is_err())).await;
    }

    /// Returns a receiver for state changes. Subscriptions use it, because they outlast a call.
    pub(crate) fn watch_state(&self) -> watch::Receiver<State> {
        self.state.subscribe()
    }

    /// Stores a topology that a node has sent.
    pub(crate) fn on_topology_received(&self, topology: Topology) {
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

    /// After a failed read of the slot table: makes calls fail at once if no table is known, or all nodes refuse
    /// connections.
    pub(crate) fn on_refresh_failed(&self, error: &ClientError) {
        let is_unknown = matches!(*self.state.borrow(), State::Unknown);
        if is_unknown || self.with_topology(Topology::are_all_nodes_unreachable) {
            self.mark_unreachable(error);
        }
    }

    /// If all nodes refuse connections, makes further calls fail at once with `error`, and returns `true`.
    pub(crate) fn mark_unreachable_if_all_refuse(&self, error: &ClientError) -> bool {
        let is_refused = self.with_topology(Topology::are_all_nodes_unreachable);
        if is_refused {
            self.mark_unreachable(error);
        }
        is_refused
    }

    fn mark_unreachable(&self, error: &ClientError) {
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

    /// Marks the topology as unknown, because the task that refreshes it was dropped with its Tokio runtime.
    pub(crate) fn on_refresh_task_ended(&self) {
        self.set_state(|state| (!matches!(state, State::Closed)).then_some(State::Unknown));
    }

    /// Changes the state if `change` returns a new one. Concurrent changes run one after the other.
    pub(crate) fn set_state(&self, change: impl FnOnce(&State) -> Option<State>) {
        self.state.send_if_modified(|state| {
            let Some(next) = change(state) else { return false };
            self.is_ready.store(matches!(next, State::Ready), Ordering::Relaxed);
            *state = next;
            true
        });
    }

    /// Returns whether any slot table so far has listed a main port, the port that forwards commands to owners. `seen`
    /// says whether the latest table lists one, and is remembered.
    pub(crate) fn update_has_main_ports(&self, seen: bool) -> bool {
        self.main_ports.fetch_or(seen, Ordering::Relaxed) || seen
    }
}

impl State {
    pub(crate) fn check_usable(&self) -> Result<(), ClientError> {
        match self {
            Self::Unknown | Self::Ready => Ok(()),
            Self::Unreachable(error) => Err(error.clone()),
            Self::Closed => Err(ClientError::Closed),
        }
    }
}

/// Waits until the client is closed or its last clone is dropped.
pub(crate) async fn wait_until_closed(mut state: watch::Receiver<State>) {
    // Ignore the error: it means that the client's last clone was dropped, which counts as closed.
    let _ = state.wait_for(|state| matches!(state, State::Closed)).await;
}
