//! Clients are blocked in BLPOP, through every node and for keys of every node, while the slots of these keys move.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use rondache_protocol::resp::value::Value;
use rondache_test_kit::process::{ClusterProcess, SETTLE_TIMEOUT};
use tokio::{
    task::JoinSet,
    time::{interval, timeout},
};

use crate::wire::{Conn, WireError, push_request};

/// Enough keys that a joining fourth node almost certainly gets one. It gets none once in a million runs.
const KEYS: usize = 48;
/// The nodes that the clients are connected to.
const ENTRY_NODES: [usize; 3] = [0, 1, 2];
/// The node that is frozen or killed.
const FAILING_NODE: usize = 2;
/// The pause between two elements that are pushed while slots move.
const PUSH_INTERVAL: Duration = Duration::from_millis(50);

/// What happens to the cluster while the clients are blocked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// A fourth node joins.
    Join,
    /// The fourth node leaves.
    Leave,
    /// One of the three nodes freezes for so long that the others take its slots over, and then continues.
    Freeze,
    /// One of the three nodes is killed, and its clients lose their connections.
    Kill,
}

impl Change {
    /// Whether an element that is popped during the event certainly reaches its client.
    fn is_orderly(self) -> bool {
        matches!(self, Self::Join | Self::Leave)
    }

    /// Executes the event, and waits until no slots are moving.
    fn apply_to(self, cluster: &mut ClusterProcess) {
        match self {
            Self::Join => {
                cluster.add();
                cluster.wait_settled(4);
            }
            Self::Leave => {
                cluster.nodes[3].terminate();
                cluster.nodes[3].wait();
                cluster.wait_settled(3);
            }
            Self::Freeze => {
                cluster.nodes[FAILING_NODE].freeze();
                cluster.nodes[..FAILING_NODE].iter_mut().for_each(|node| node.wait_settled(2));
                cluster.nodes[FAILING_NODE].thaw();
                cluster.wait_settled(3);
            }
            Self::Kill => {
                cluster.nodes[FAILING_NODE].kill();
                cluster.wait_settled(2);
            }
        }
    }
}

/// The result of one event.
#[derive(Debug)]
pub struct Report {
    /// The event.
    pub change: Change,
    /// The number of keys that got another owner.
    pub moved: usize,
    /// The number of blocked clients of surviving nodes. The same number of elements was pushed.
    pub waited: usize,
    /// The number of blocked clients of surviving nodes that got an element.
    pub served: usize,
    /// Elements that two clients got.
    pub twice: Vec<String>,
    /// Errors, and unexpected additional replies.
    pub errors: Vec<String>,
    /// Keys with elements that no client got.
    pub left: Vec<String>,
}

impl Report {
    /// Whether every client got exactly one element.
    pub fn each_client_served_once(&self) -> bool {
        self.served == self.waited && self.twice.is_empty() && self.errors.is_empty() && self.left.is_empty()
    }
}

/// Applies the changes in turn to a cluster of three nodes, and blocks new clients before each change. Stops after the
/// first change in which a client did not get exactly one element.
///
/// # Errors
/// A node that should serve requests does not.
pub async fn run(changes: &[Change]) -> Result<Vec<Report>, WireError> {
    let mut cluster = tokio::task::block_in_place(|| ClusterProcess::start(3, &[]));
    let mut reports = Vec::new();
    for change in changes {
        let report = run_change_with_blocked_clients(&mut cluster, *change).await?;
        let is_right = report.each_client_served_once();
        reports.push(report);
        if !is_right {
            break;
        }
    }
    Ok(reports)
}

/// A blocked client: the node that it is connected to, and its result.
type Waiter = (usize, Conn, Result<String, WireError>);

async fn run_change_with_blocked_clients(cluster: &mut ClusterProcess, change: Change) -> Result<Report, WireError> {
    let mut waiters: JoinSet<Waiter> = JoinSet::new();
    for entry in ENTRY_NODES {
        for key in keys() {
            let mut conn = Conn::open(cluster.nodes[entry].addr()).await?;
            // Test both no timeout and a timeout that never expires during the test.
            let timeout = if entry == 0 { "0" } else { "3600" };
            conn.send(|out| push_request(out, &[b"BLPOP", key.as_bytes(), timeout.as_bytes()])).await?;
            waiters.spawn(async move {
                let element = read_popped_element(&mut conn).await;
                (entry, conn, element)
            });
        }
    }
    wait_until_all_blocked(cluster, &mut waiters).await?;
    let owners_before = owner_of_each_key(cluster).await?;

    let living: Vec<usize> =
        ENTRY_NODES.into_iter().filter(|at| change != Change::Kill || *at != FAILING_NODE).collect();
    let addrs = cluster.addrs(&living);
    let mut conns = Vec::new();
    for addr in addrs {
        conns.push(Conn::open(addr).await?);
    }

    let last = living.len() - 1;
    let meanwhile = if change.is_orderly() { last } else { 0 };
    let pushing = tokio::spawn(async move {
        push_to_all_keys(&mut conns, 0..meanwhile).await?;
        Ok::<_, WireError>(conns)
    });
    tokio::task::block_in_place(|| change.apply_to(cluster));
    let mut conns = pushing.await.map_err(std::io::Error::other)??;

    let owners_after = owner_of_each_key(cluster).await?;
    // Count the frozen node's keys as moved even if it has got their slots back by now.
    let was_taken_over = |before| change == Change::Freeze && before == Some(FAILING_NODE);
    let pairs = owners_before.into_iter().zip(owners_after);
    let moved = pairs.filter(|&(before, after)| before != after || was_taken_over(before)).count();

    push_to_all_keys(&mut conns, meanwhile..living.len()).await?;
    let waited = living.len() * KEYS;
    let mut report =
        Report { change, moved, waited, served: 0, twice: Vec::new(), errors: Vec::new(), left: Vec::new() };
    collect_waiter_results(waiters, &living, &mut report).await;

    for key in keys() {
        if conns[0].call(&[b"LLEN", key.as_bytes()]).await? != Value::Integer(0) {
            report.left.push(key);
        }
    }
    Ok(report)
}

fn keys() -> impl Iterator<Item = String> {
    (0..KEYS).map(|number| format!("wait:{number}"))
}

/// Waits for the element without a timeout.
async fn read_popped_element(conn: &mut Conn) -> Result<String, WireError> {
    loop {
        match conn.read().await {
            Err(WireError::Silence) => {}
            Ok(Value::Array(pair)) if pair.len() == 2 => {
                return Ok(String::from_utf8_lossy(pair[1].as_bytes().unwrap_or_default()).into_owned());
            }
            Ok(other) => return Err(WireError::Refused(format!("{other:?}"))),
            Err(error) => return Err(error),
        }
    }
}

/// Waits until all clients are blocked at the owners of their keys.
async fn wait_until_all_blocked(cluster: &mut ClusterProcess, waiters: &mut JoinSet<Waiter>) -> Result<(), WireError> {
    let mut conns = Vec::new();
    for node in cluster.nodes.iter_mut().filter_map(|node| node.is_running().then_some(node)) {
        conns.push(Conn::open(node.addr()).await?);
    }

    let began = Instant::now();
    let mut looks = interval(Duration::from_millis(10));
    loop {
        let mut waiting = 0;
        for conn in &mut conns {
            let info = conn.call(&[b"INFO", b"clients"]).await?;
            let info = String::from_utf8_lossy(info.as_bytes().unwrap_or_default());
            let blocked = info.lines().find_map(|line| line.strip_prefix("blocked_clients:")?.trim().parse().ok());
            waiting += blocked.unwrap_or(0);
        }

        if waiting == ENTRY_NODES.len() * KEYS {
            return Ok(());
        }
        if let Some(Ok((entry, _, got))) = waiters.try_join_next() {
            return Err(WireError::Refused(format!("a client of node {entry} was not to wait: {got:?}")));
        }
        if began.elapsed() > SETTLE_TIMEOUT {
            return Err(WireError::Refused(format!("{waiting} clients wait, of {}", ENTRY_NODES.len() * KEYS)));
        }
        looks.tick().await;
    }
}

/// The owner of each key, which is the node whose redirect port accepts it.
async fn owner_of_each_key(cluster: &mut ClusterProcess) -> Result<Vec<Option<usize>>, WireError> {
    let mut owners = vec![None; KEYS];
    for (at, node) in cluster.nodes.iter_mut().enumerate() {
        if !node.is_running() {
            continue;
        }

        let mut conn = Conn::open(node.redirect_addr()).await?;
        for (key, owner) in keys().zip(&mut owners) {
            match conn.call(&[b"EXISTS", key.as_bytes()]).await {
                Ok(_) => *owner = Some(at),
                Err(WireError::Refused(_)) => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(owners)
}

/// For each of `numbers`, pushes the element `key/number` to every key. Uses the connections round-robin.
async fn push_to_all_keys(conns: &mut [Conn], numbers: std::ops::Range<usize>) -> Result<(), WireError> {
    let mut pace = interval(PUSH_INTERVAL);
    for (turn, (number, key)) in numbers.flat_map(|number| keys().map(move |key| (number, key))).enumerate() {
        pace.tick().await;
        let conn = turn % conns.len();
        conns[conn].call(&[b"RPUSH", key.as_bytes(), format!("{key}/{number}").as_bytes()]).await?;
    }
    Ok(())
}

/// Collects the results of the surviving nodes' clients, until each has one or no more arrive.
async fn collect_waiter_results(mut waiters: JoinSet<Waiter>, living: &[usize], report: &mut Report) {
    let mut seen = BTreeSet::new();
    let mut missing = report.waited;
    while missing > 0
        && let Ok(Some(Ok((entry, mut conn, got)))) = timeout(SETTLE_TIMEOUT, waiters.join_next()).await
    {
        if !living.contains(&entry) {
            continue;
        }

        missing -= 1;
        match got {
            Ok(element) => {
                report.served += 1;
                // Check with a PING that the client got no second element, which would arrive before the PONG.
                match conn.call(&[b"PING"]).await {
                    Ok(reply) if reply.as_bytes() == Some(b"PONG") => {}
                    other => report.errors.push(format!("behind {element}: {other:?}")),
                }
                if !seen.insert(element.clone()) {
                    report.twice.push(element);
                }
            }
            Err(error) => report.errors.push(format!("through node {entry}: {error}")),
        }
    }
}
