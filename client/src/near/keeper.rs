//! The background task that enforces `max_staleness`. It tests the connections, and detects slots that have moved.

use std::{
    collections::HashMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use rondache_protocol::resp::value::Value;
use tokio::{task::JoinSet, time::Instant};

use super::{
    config::Tracking,
    source::{Route, Source},
    store::NearStore,
};
use crate::{Cmd, LinkError, conn::ConnectionObserver};

/// How often each connection is tested within `max_staleness`, so that one late reply does not invalidate the entries.
const TRIES: u32 = 4;

/// Runs until the near cache is dropped.
pub(super) async fn run<S: Source>(store: Weak<NearStore>, source: Arc<S>)
where
    S::Route: 'static,
{
    let mut digests: HashMap<Arc<str>, u64> = HashMap::new();
    loop {
        let Some(store) = store.upgrade() else { return };
        let interval = (store.config.max_staleness / TRIES).max(Duration::from_millis(1));
        let routes = source.routes();
        digests = drop_where_slots_moved(&store, &routes, &digests);
        let began = Instant::now();
        let mut pings = JoinSet::new();
        for (route, _) in routes {
            let (store, source) = (Arc::clone(&store), Arc::clone(&source));
            pings.spawn(async move {
                let node = store.node(&route.node());
                let (sent_at, epoch) = (Instant::now(), node.epoch());
                if source.ping(&route, store.config.max_staleness).await {
                    node.verify(sent_at, epoch);
                }
            });
        }
        drop(store);
        // The next test does not wait for nodes that do not reply.
        tokio::time::sleep_until(began + interval).await;
        pings.detach_all();
    }
}

/// Drops the entries of each node whose slots have changed, because the node may not report changes of slots that it no
/// longer owns.
fn drop_where_slots_moved<R: Route>(
    store: &NearStore,
    routes: &[(R, u64)],
    before: &HashMap<Arc<str>, u64>,
) -> HashMap<Arc<str>, u64> {
    let now: HashMap<Arc<str>, u64> = routes.iter().map(|(route, digest)| (route.node(), *digest)).collect();
    for (name, digest) in before {
        if now.get(name) != Some(digest) {
            store.drop_node(name);
        }
    }
    now
}

/// Turns on tracking on each new connection, and passes the reports to the store.
pub(super) struct TrackingObserver {
    store: Arc<NearStore>,
}

impl TrackingObserver {
    pub(super) fn new(store: Arc<NearStore>) -> Self {
        Self { store }
    }
}

impl ConnectionObserver for TrackingObserver {
    fn greeting(&self) -> Vec<Cmd> {
        vec![tracking_command(&self.store.config.tracking)]
    }

    /// Drops the node's entries, because changes between the last connection and this one were not reported.
    fn connected(&self, node: &str) {
        self.store.drop_node(node);
    }

    fn pushed(&self, node: &str, kind: &[u8], message: &[Value]) {
        if kind != b"invalidate" {
            return;
        }
        match message.first() {
            Some(Value::Array(keys)) => {
                for key in keys.iter().filter_map(Value::as_bytes) {
                    self.store.counters.invalidations.increment();
                    self.store.invalidate(key);
                }
            }
            // Null means all keys: the database was flushed, or the node's table is full. Unknown messages are treated
            // the same way, to be safe.
            _ => self.store.drop_node(node),
        }
    }

    fn disconnected(&self, node: &str, _: &LinkError) {
        self.store.drop_node(node);
    }
}

fn tracking_command(tracking: &Tracking) -> Cmd {
    let cmd = Cmd::new("CLIENT").arg("TRACKING").arg("ON");
    match tracking {
        Tracking::Reads => cmd,
        Tracking::Prefixes(prefixes) => {
            prefixes.iter().fold(cmd.arg("BCAST"), |cmd, prefix| cmd.arg("PREFIX").arg(&prefix[..]))
        }
    }
}

/// A node that entries were read from. It decides which of them are still valid, and for how long.
#[derive(Debug)]
pub(super) struct NearNode {
    started: Instant,
    /// Entries of an earlier epoch are invalid. So increasing the epoch drops all entries of the node without visiting
    /// them.
    epoch: AtomicU64,
    /// All invalidations that the node sent until this time have arrived. In milliseconds since `started`, plus one. 0
    /// means that nothing is known.
    verified_ms: AtomicU64,
}

impl NearNode {
    pub(super) fn new(now: Instant) -> Self {
        Self { started: now, epoch: AtomicU64::new(0), verified_ms: AtomicU64::new(0) }
    }

    #[inline]
    pub(super) fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::Acquire)
    }

    /// Drops all entries that were read from the node.
    pub(super) fn drop_all(&self) {
        self.epoch.fetch_add(1, Ordering::AcqRel);
        self.verified_ms.store(0, Ordering::Release);
    }

    /// Records that a request of this epoch, sent at `sent_at`, has got a reply. Replies and invalidations arrive in
    /// order on the same connection, so all invalidations up to `sent_at` have arrived.
    pub(super) fn verify(&self, sent_at: Instant, epoch: u64) {
        if epoch == self.epoch() {
            self.verified_ms.fetch_max(self.ms(sent_at) + 1, Ordering::AcqRel);
        }
    }

    /// Whether the node's entries may be returned now.
    #[inline]
    pub(super) fn is_trusted(&self, now: Instant, max_staleness: Duration) -> bool {
        let verified_ms = self.verified_ms.load(Ordering::Acquire);
        verified_ms > 0 && u128::from(self.ms(now).saturating_sub(verified_ms - 1)) <= max_staleness.as_millis()
    }

    #[inline]
    fn ms(&self, at: Instant) -> u64 {
        u64::try_from(at.saturating_duration_since(self.started).as_millis()).unwrap_or(u64::MAX - 1)
    }
}
