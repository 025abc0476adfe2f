//! Reads the topology from the nodes, at the start and whenever it may have changed.

use std::{
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use rondache_protocol::resp::value::Value;
use tokio::{
    sync::Notify,
    task::JoinSet,
    time::{sleep, timeout},
};

use super::{Link, ListedNode, SlotRange, Topology, parse::slot_ranges};
use crate::{
    Cmd,
    client::Inner,
    config::seed::Seed,
    conn::{ConnectionObserver, Outcome, Payload, refusal_error, request_error},
    error::{ClientError, LinkError, ServerError},
    policy::Backoff,
    runtime::NoRuntime,
};

/// The shortest time between two refreshes, so that many redirections cause only one.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
/// If a node does not reply within this time, the next one is asked too.
const IMPATIENCE: Duration = Duration::from_millis(150);

/// The push message for changed owners. Connections request it with `CLIENT CAPA`.
const TOPOLOGY: &[u8] = b"topology";

/// A node's reply to CLUSTER SLOTS.
enum Learnt {
    Cluster(Vec<SlotRange>),
    NoCluster,
}

/// The wait after a failed refresh. It is short at first, because soon a node will reply, or all are known to be down.
const PROBE: Backoff = Backoff { first: Duration::from_millis(5), longest: Duration::from_secs(1) };

/// Triggers refreshes. A single task executes them.
#[derive(Default)]
pub(crate) struct Refresher {
    wanted: Notify,
    is_wanted: AtomicBool,
    /// Whether the task is running.
    runs: AtomicBool,
}

/// Refreshes the topology when a node reports a change or a connection ends, so that no call has to fail first.
impl ConnectionObserver for Refresher {
    fn pushed(&self, _: &str, kind: &[u8], _: &[Value]) {
        if kind == TOPOLOGY {
            self.request();
        }
    }

    fn disconnected(&self, _: &str, _: &LinkError) {
        self.request();
    }
}

impl Refresher {
    /// Requests a refresh.
    pub(crate) fn request(&self) {
        // If a refresh is already requested, this only reads one cache line.
        if !self.is_wanted.load(Ordering::Relaxed) && !self.is_wanted.swap(true, Ordering::Relaxed) {
            self.wanted.notify_one();
        }
    }

    /// Waits for a request, at most for this time.
    async fn requested(&self, limit: Duration) {
        let _ = timeout(limit, self.wanted.notified()).await;
        self.is_wanted.store(false, Ordering::Relaxed);
    }
}

/// The task that keeps the topology up to date until the client is closed or dropped. It is dropped if its runtime
/// ends.
struct RefreshTask(Weak<Inner>);

impl Inner {
    /// Starts the task that keeps the topology up to date, unless it is running.
    pub(crate) fn start_refreshing(self: &Arc<Self>) -> Result<(), ClientError> {
        if self.refresher.runs.swap(true, Ordering::AcqRel) {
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
        let (refresher, interval) = (inner.refresher.clone(), inner.config.refresh_interval);
        let mut pause = if inner.is_ready() { interval } else { Duration::ZERO };
        drop(inner);
        let mut failures = 0;
        loop {
            refresher.requested(pause).await;
            let Some(inner) = self.0.upgrade().filter(|inner| !inner.is_closed()) else {
                return;
            };
            match learn(&inner).await {
                Ok(topology) => {
                    inner.learnt(topology);
                    failures = 0;
                    // The interval varies by a quarter, so that clients which started together do not refresh together.
                    pause = interval.mul_f64(0.75 + fastrand::f64() / 2.0);
                    drop(inner);
                    sleep(INTERVAL_MIN).await;
                }
                Err(error) => {
                    inner.not_learnt(&error);
                    drop(inner);
                    sleep(PROBE.delay(failures, &mut fastrand::Rng::new())).await;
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
            inner.refresher.runs.store(false, Ordering::Release);
            inner.not_refreshed();
        }
    }
}

/// Asks nodes until one replies: first those of the current topology, then the seeds, then all other known nodes.
pub(crate) async fn learn(inner: &Arc<Inner>) -> Result<Topology, ClientError> {
    let candidates = candidates(inner);
    let mut asked = JoinSet::new();
    let mut last = ClientError::Closed;
    let mut remaining = candidates.into_iter();
    loop {
        let Some(next) = remaining.next() else {
            break;
        };
        let limit = inner.config.link.connect_timeout * 2;
        asked.spawn(async move { (ask(&next, limit).await, next) });
        while let Ok(Some(answer)) = timeout(IMPATIENCE, asked.join_next()).await {
            match answer {
                Ok((Ok(learnt), node)) => return Ok(assemble(inner, learnt, node)),
                Ok((Err(error), _)) => last = error,
                Err(_) => {}
            }
        }
    }
    while let Some(answer) = asked.join_next().await {
        match answer {
            Ok((Ok(learnt), node)) => return Ok(assemble(inner, learnt, node)),
            Ok((Err(error), _)) => last = error,
            Err(_) => {}
        }
    }
    Err(last)
}

fn candidates(inner: &Inner) -> Vec<Arc<Link>> {
    let mut candidates: Vec<Arc<Link>> = Vec::new();
    let topology = inner.topology();
    let mut named: Vec<Arc<Link>> = topology.entries.iter().chain(&topology.nodes).cloned().collect();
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

/// Asks a Rondache node by its own command, which works at every port, and any other server by CLUSTER SLOTS.
async fn ask(link: &Link, limit: Duration) -> Result<Learnt, ClientError> {
    let conn = link.conn().ok_or(ClientError::Closed)?;
    for command in ["RONDACHE", "CLUSTER"] {
        let cmd = Cmd::new(command).arg("SLOTS");
        let unreadable = || ClientError::NotSent { node: conn.name().clone(), reason: LinkError::Unexpected };
        let reply = match conn.request(Payload::One(&cmd), Instant::now() + limit).await {
            Ok(Outcome::One(reply)) => reply,
            Ok(Outcome::Failed(failure)) => return Err(request_error(conn.name(), &failure, limit)),
            Ok(Outcome::Many(_)) => return Err(unreadable()),
            Err(refusal) => return Err(refusal_error(conn.name(), refusal)),
        };
        match reply.as_error().map(ServerError::parse) {
            // The user may have the permission for the second command only.
            Some(error) if error.is_retry_safe() || error.is_credentials() && command == "CLUSTER" => {
                return Err(ClientError::Server(error));
            }
            Some(_) => {}
            // The database is whole, and every node serves all of its keys.
            None if reply == Value::Null && command == "RONDACHE" => break,
            None => return slot_ranges(&reply, &link.addr).map(Learnt::Cluster).ok_or_else(unreadable),
        }
    }
    Ok(Learnt::NoCluster)
}

fn assemble(inner: &Inner, learnt: Learnt, node: Arc<Link>) -> Topology {
    let ranges = match learnt {
        Learnt::Cluster(ranges) => ranges,
        Learnt::NoCluster => return Topology::single(node),
    };
    let seeds = || inner.config.seeds.iter();
    let listed = || ranges.iter().flat_map(|range| [&range.owner].into_iter().chain(&range.replicas));
    let entries_forward = inner.saw_main_ports(listed().any(|node| node.main_port.is_some()));
    let mut entries: Vec<Arc<Link>> = Vec::new();
    let mut add = |seed: Seed| {
        if !entries.iter().any(|known| known.addr == seed) {
            entries.push(inner.registry.link(&seed));
        }
    };
    if entries_forward {
        let is_listed = |seed: &Seed| listed().any(|node| node.addr.port == seed.port);
        seeds().filter(|seed| !is_listed(seed)).cloned().for_each(&mut add);
        listed().filter_map(ListedNode::main).for_each(&mut add);
    } else {
        seeds().cloned().for_each(&mut add);
        if ranges.is_empty() {
            add(node.addr.clone());
        }
    }
    Topology::cluster(&ranges, entries, entries_forward, |seed| inner.registry.link(seed))
}
