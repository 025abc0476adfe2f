//! Reads the topology from the nodes, at the start and whenever it may have changed.
//!
//! A node of another cluster may get the address of a former member. So the client pins the id of its cluster, and each
//! new connection checks it. The id changes in two ways: a member reports a new one after a merge, or no member replies
//! and a seed belongs to another cluster, as after a restart of all nodes.

use std::{
    sync::{Arc, Weak, atomic::Ordering},
    time::{Duration, Instant},
};

use rondache_protocol::resp::value::Value;
use tokio::{
    task::JoinSet,
    time::{sleep, timeout, timeout_at},
};

use crate::{
    Cmd,
    config::{LinkConfig, seed::HostPort},
    conn::{
        Conn, Outcome, Payload, Refusal,
        connect::{cluster_id_in, cluster_id_request},
        refusal_error, request_error,
    },
    error::{ClientError, LinkError, ServerError},
    inner::{Inner, State},
    policy::Backoff,
    runtime::NoRuntime,
    topology::{ListedNode, NodeLink, SlotRange, Topology, parse_slot_ranges},
};

/// The shortest time between two refreshes, so that many redirections cause only one.
const TOPOLOGY_REFRESH_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// If a node does not reply within this time, the next one is asked too.
const ASK_NEXT_NODE_AFTER: Duration = Duration::from_millis(150);

/// Suppose the known nodes stop replying, and a seed now belongs to another cluster. The client switches to that
/// cluster only after this time, because silent nodes may only be frozen.
const SILENCE_BEFORE_CLUSTER_SWITCH: Duration = Duration::from_secs(30);

/// A node's reply to CLUSTER SLOTS.
enum SlotsReply {
    Cluster(Vec<SlotRange>),
    NoCluster,
    /// The ACL user lacks the permission to read the slot table.
    Forbidden,
}

/// The wait after a failed refresh. It starts short, so that the client soon either gets a reply or learns that all
/// nodes are down.
const FAILED_REFRESH_BACKOFF: Backoff = Backoff { first: Duration::from_millis(5), longest: Duration::from_secs(1) };

/// The task that keeps the topology up to date until the client is closed or dropped. The task is dropped if its Tokio
/// runtime ends.
struct RefreshTask(Weak<Inner>);

impl Inner {
    /// Waits until the topology is known. Only the first calls of a lazily built client wait.
    ///
    /// # Errors
    /// Fails if the client is closed, or no node can be reached.
    #[inline]
    pub(crate) async fn wait_until_ready(self: &Arc<Self>, deadline: Instant) -> Result<(), ClientError> {
        if self.is_ready() {
            return Ok(());
        }
        // Boxed to keep the future of a usual call small.
        Box::pin(self.wait_for_topology(deadline)).await
    }

    async fn wait_for_topology(self: &Arc<Self>, deadline: Instant) -> Result<(), ClientError> {
        if self.is_closed() {
            return Err(ClientError::Closed);
        }

        // If the runtime of the refresh task has ended, the task restarts in the caller's runtime.
        self.start_refreshing()?;

        let started = Instant::now();
        let mut state = self.watch_state();
        let known = timeout_at(deadline.into(), state.wait_for(|state| !matches!(state, State::Unknown))).await;
        let after = deadline.saturating_duration_since(started);
        match known {
            Err(_) => Err(ClientError::Timeout { node: "any node".into(), sent: false, after }),
            Ok(Err(_)) => Err(ClientError::Closed),
            Ok(Ok(state)) => state.check_usable(),
        }
    }

    /// Starts the task that keeps the topology up to date, unless it is running.
    pub(crate) fn start_refreshing(self: &Arc<Self>) -> Result<(), ClientError> {
        if self.refresher.is_task_running.swap(true, Ordering::AcqRel) {
            return Ok(());
        }
        let task = RefreshTask(Arc::downgrade(self));
        let spawned = self.runtime.spawn(task.run());
        spawned.map_err(|NoRuntime| ClientError::NotSent { node: "any node".into(), reason: LinkError::NoRuntime })
    }
}

impl RefreshTask {
    async fn run(self) {
        let Some(inner) = self.0.upgrade() else { return };
        let refresher = inner.refresher.clone();
        let interval = inner.config.refresh_interval;
        let mut pause = if inner.is_ready() { interval } else { Duration::ZERO };
        drop(inner);

        let mut failures = 0;
        let mut failing_since = None;
        loop {
            refresher.wait_for_request(pause).await;
            let Some(inner) = self.0.upgrade().filter(|inner| !inner.is_closed()) else {
                return;
            };

            match discover_topology(&inner, failing_since.get_or_insert_with(Instant::now).elapsed()).await {
                Ok(topology) => {
                    inner.on_topology_received(topology);
                    failures = 0;
                    failing_since = None;
                    // The interval varies by a quarter, so that clients which started together do not refresh together.
                    pause = interval.mul_f64(0.75 + fastrand::f64() / 2.0);
                    drop(inner);
                    sleep(TOPOLOGY_REFRESH_INTERVAL_MIN).await;
                }
                Err(error) => {
                    inner.on_refresh_failed(&error);
                    drop(inner);
                    sleep(FAILED_REFRESH_BACKOFF.delay(failures, &mut fastrand::Rng::new())).await;
                    failures += 1;
                    pause = Duration::ZERO;
                }
            }
        }
    }
}

impl Drop for RefreshTask {
    fn drop(&mut self) {
        if let Some(inner) = self.0.upgrade() {
            inner.refresher.is_task_running.store(false, Ordering::Release);
            inner.on_refresh_task_ended();
        }
    }
}

/// Reads the topology from a node of the client's cluster. If all its nodes are gone, and a seed now belongs to another
/// cluster, the client switches to that cluster.
pub(crate) async fn discover_topology(inner: &Arc<Inner>, failing_for: Duration) -> Result<Topology, ClientError> {
    let mut failures = match fetch_topology_from_any_node(inner).await {
        Ok(topology) => {
            // Give the listed nodes a moment to connect, so that the first calls need no detour.
            let until = Instant::now() + ASK_NEXT_NODE_AFTER;
            let connecting = || topology.nodes.iter().filter(|node| !node.is_responsive() && !node.is_down()).count();
            while (topology.entry_nodes_forward || inner.reads_replicas())
                && !inner.is_ready()
                && connecting() > 0
                && Instant::now() < until
            {
                sleep(Duration::from_millis(1)).await;
            }
            return Ok(topology);
        }
        Err(failures) => failures,
    };

    let is_silent = |(_, error): &(_, ClientError)| match error {
        ClientError::NotSent { reason: LinkError::Io { kind, .. }, .. } => {
            *kind != std::io::ErrorKind::ConnectionRefused
        }
        error => !matches!(error, ClientError::NotSent { reason: LinkError::OtherCluster, .. }),
    };
    let may_change = failing_for >= SILENCE_BEFORE_CLUSTER_SWITCH || !failures.iter().any(is_silent);

    for (link, error) in failures.iter().filter(|_| may_change) {
        if !matches!(error, ClientError::NotSent { reason: LinkError::OtherCluster, .. })
            || !inner.config.seeds.contains(&link.addr)
        {
            continue;
        }

        let unpinned = LinkConfig { cluster_id: Arc::default(), observers: Vec::new(), ..inner.config.link.clone() };
        let conn = Conn::new(link.addr.clone(), Arc::new(unpinned), inner.runtime.clone());
        if let Ok((id, learnt)) = fetch_cluster_id_and_slots(&conn, inner.config.link.connect_timeout * 2).await
 // An empty id means that the seed is still looking for its cluster.
 && id.as_deref() != Some("")
        {
            tracing::warn!(seed = %link.addr, cluster = id, "no member replies, so the client uses the seed's new cluster");
            *inner.config.link.cluster_id.lock() = id.unwrap_or_default();
            inner.registry.clear();
            inner.blocking.close();
            return Ok(build_topology(inner, learnt, inner.registry.link(&link.addr)));
        }
    }

    Err(failures.pop().map_or(ClientError::Closed, |(_, error)| error))
}

/// Asks nodes until one replies: first those of the current topology, then the seeds, then all other known nodes.
async fn fetch_topology_from_any_node(inner: &Arc<Inner>) -> Result<Topology, Vec<(Arc<NodeLink>, ClientError)>> {
    let mut remaining = nodes_to_query(inner).into_iter();
    let mut asked = JoinSet::new();
    let mut failures = Vec::new();
    let limit = inner.config.link.connect_timeout * 2;

    loop {
        if let Some(next) = remaining.next() {
            asked.spawn(async move { (fetch_cluster_id_and_slots(next.conn(), limit).await, next) });
        }
        match timeout(ASK_NEXT_NODE_AFTER, asked.join_next()).await {
            Ok(Some(Ok((Ok((id, learnt)), node)))) => {
                if let Some(id) = id.filter(|id| !id.is_empty()) {
                    *inner.config.link.cluster_id.lock() = id;
                }
                return Ok(build_topology(inner, learnt, node));
            }
            Ok(Some(Ok((Err(error), node)))) => failures.push((node, error)),
            Ok(None) => return Err(failures),
            Ok(Some(Err(_))) | Err(_) => {}
        }
    }
}

fn nodes_to_query(inner: &Inner) -> Vec<Arc<NodeLink>> {
    let mut candidates: Vec<Arc<NodeLink>> = Vec::new();
    let topology = inner.topology();
    let mut named: Vec<Arc<NodeLink>> = topology.entries.iter().chain(&topology.nodes).cloned().collect();
    fastrand::shuffle(&mut named);
    named.sort_by_key(|link| !link.is_up());

    let seeds = inner.config.seeds.iter().map(|seed| inner.registry.link(seed));
    for link in named.into_iter().chain(seeds).chain(inner.registry.all()) {
        if !candidates.iter().any(|known| Arc::ptr_eq(known, &link)) {
            candidates.push(link);
        }
    }

    // Nodes that could not be reached recently come last.
    candidates.sort_by_key(|link| link.is_down());
    candidates
}

/// Returns a node's cluster id and slot table. Tries RONDACHE SLOTS, which works at every port, then CLUSTER SLOTS.
async fn fetch_cluster_id_and_slots(conn: &Conn, limit: Duration) -> Result<(Option<String>, SlotsReply), ClientError> {
    let unreadable = || ClientError::NotSent { node: conn.name().clone(), reason: LinkError::Unexpected };
    let request = |cmd: Cmd| async move {
        match conn.request(Payload::One(&cmd), Instant::now() + limit).await {
            Ok(Outcome::One(reply)) => Ok(reply),
            Ok(Outcome::Failed(failure)) => Err(request_error(conn.name(), &failure, limit)),
            Ok(Outcome::Many(_)) => Err(unreadable()),
            Err(Refusal::Down(reason)) => Err(ClientError::NotSent { node: conn.name().clone(), reason }),
            Err(refusal) => Err(refusal_error(conn.name(), refusal)),
        }
    };

    let id = cluster_id_in(&request(cluster_id_request()).await?);
    let mut learnt = SlotsReply::NoCluster;
    for command in ["RONDACHE", "CLUSTER"] {
        let reply = request(Cmd::new(command).arg("SLOTS")).await?;
        match reply.as_error().map(ServerError::parse) {
            Some(error) if error.code() == "NOPERM" => learnt = SlotsReply::Forbidden,
            Some(error) if error.is_retry_safe() || error.is_credentials() => return Err(ClientError::Server(error)),
            Some(_) => {}
            // Null means that the selected database keeps all its keys in one slot, and that any node serves them. So
            // treat the node as a server without a cluster.
            None if reply == Value::Null && command == "RONDACHE" => break,
            None => {
                return Ok((id, SlotsReply::Cluster(parse_slot_ranges(&reply, conn.addr()).ok_or_else(unreadable)?)));
            }
        }
    }
    Ok((id, learnt))
}

fn build_topology(inner: &Inner, learnt: SlotsReply, node: Arc<NodeLink>) -> Topology {
    let ranges = match learnt {
        SlotsReply::Cluster(ranges) => ranges,
        SlotsReply::NoCluster | SlotsReply::Forbidden => {
            if matches!(learnt, SlotsReply::Forbidden) && !inner.is_ready() {
                tracing::warn!(
                    "the user may not read the slot table, so commands go through a seed, which is slower: \
                     allow +rondache|slots, or +cluster|slots on other servers"
                );
            }

            // Use the other seeds as substitutes for this node only if its cluster id is known. Without the id the
            // client cannot check that they serve the same keys.
            let has_id = !inner.config.link.cluster_id.lock().is_empty();
            let others = inner.config.seeds.iter().filter(|seed| has_id && **seed != node.addr);
            return Topology::single(node.clone(), others.map(|seed| inner.registry.link(seed)).collect());
        }
    };

    let seeds = || inner.config.seeds.iter();
    let listed = || ranges.iter().flat_map(|range| [&range.owner].into_iter().chain(&range.replicas));
    let entry_nodes_forward = inner.update_has_main_ports(listed().any(|node| node.main_port.is_some()));

    let mut entries: Vec<Arc<NodeLink>> = Vec::new();
    let mut add = |seed: HostPort| {
        if !entries.iter().any(|known| known.addr == seed) {
            entries.push(inner.registry.link(&seed));
        }
    };

    if entry_nodes_forward {
        let is_listed = |seed: &HostPort| listed().any(|node| node.addr.port == seed.port);
        seeds().filter(|seed| !is_listed(seed)).cloned().for_each(&mut add);
        listed().filter_map(ListedNode::main_addr).for_each(&mut add);
    } else {
        seeds().cloned().for_each(&mut add);
        if ranges.is_empty() {
            add(node.addr.clone());
        }
    }

    Topology::cluster(&ranges, entries, entry_nodes_forward, |seed| inner.registry.link(seed))
}
