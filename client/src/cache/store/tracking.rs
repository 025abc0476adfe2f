//! Reads with `CLIENT TRACKING`: the owner reports the key's next change. Local memory keeps only values that were read
//! this way.
//!
//! Tracked reads use a separate connection to each owner, so that the nodes spend no memory on tracking other reads.
//!
//! | event | what happens to the values of that connection |
//! |---|---|
//! | it is lost, a database is flushed, or the owner loses a slot | they are dropped |
//! | it fails without notice | they count only for [`STALENESS_MAX`] after the last request that got a reply |

use std::{
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use rondache_protocol::{resp::value::Value, slot::SLOTS};
use tokio::time::{Instant, sleep_until};
use tokio_util::task::AbortOnDropHandle;

use crate::{
    Cmd, LinkError,
    config::{LinkConfig, observer::ConnectionObserver},
    conn::{Conn, Failure, FailureKind, Outcome, Payload, Refusal},
    inner::Inner,
    topology::{Link, Topology},
};

const STALENESS_MAX: Duration = Duration::from_secs(1);
/// Well below `STALENESS_MAX`, so that one late reply to a PING does not disable local memory.
const PING_INTERVAL: Duration = Duration::from_millis(250);

/// A table as a receiver of invalidations. It gets the keys of all tables, and picks its own by their prefix.
pub(crate) trait Listener: Send + Sync {
    /// Called when the stored value has changed.
    fn changed(&self, name: &[u8]);
    /// Called when this process invalidates the key, because the origin has changed.
    fn invalidated(&self, name: &[u8]);
}

#[derive(Default)]
pub(crate) struct Listeners(RwLock<Vec<Weak<dyn Listener>>>);

impl Listeners {
    pub(crate) fn add(&self, listener: Weak<dyn Listener>) {
        let mut listeners = self.0.write();
        listeners.retain(|listener| listener.strong_count() > 0);
        listeners.push(listener);
    }

    pub(crate) fn each(&self, notify: impl Fn(&dyn Listener)) {
        self.0.read().iter().filter_map(Weak::upgrade).for_each(|listener| notify(&*listener));
    }
}

/// The state of the invalidation messages from one owner.
struct Reports {
    listeners: Arc<Listeners>,
    began: Instant,
    /// Incremented whenever invalidations may have been missed. This invalidates all local values from the owner
    /// without visiting them.
    gaps: AtomicU64,
    /// All invalidations up to this time, in ms since `began`, have arrived.
    complete_ms: AtomicU64,
}

/// The owner's promise to report the change of a value.
pub(crate) struct Tracked {
    reports: Arc<Reports>,
    gaps: u64,
}

impl Tracked {
    #[inline]
    pub(crate) fn holds(&self, now: Instant) -> bool {
        let Reports { began, gaps, complete_ms, .. } = &*self.reports;
        now - *began < Duration::from_millis(complete_ms.load(SeqCst)) + STALENESS_MAX && gaps.load(SeqCst) == self.gaps
    }
}

impl Reports {
    fn note_gap(&self) {
        self.gaps.fetch_add(1, SeqCst);
    }
}

impl ConnectionObserver for Reports {
    fn greeting(&self) -> Vec<Cmd> {
        vec![Cmd::new("CLIENT").arg("TRACKING").arg("ON")]
    }

    fn pushed(&self, kind: &[u8], message: &[Value]) {
        match (kind, message.first()) {
            (b"invalidate", Some(Value::Array(names))) => {
                self.listeners
                    .each(|table| names.iter().filter_map(Value::as_bytes).for_each(|name| table.changed(name)));
            }
            (b"invalidate", _) => self.note_gap(),
            _ => {}
        }
    }

    fn disconnected(&self) {
        self.note_gap();
    }
}

/// The tracking connection to one owner.
struct TrackingConn {
    owner: Arc<Link>,
    conn: Conn,
    reports: Arc<Reports>,
}

impl TrackingConn {
    /// Sends a request. Replies and invalidations arrive in order, so the reply proves that all invalidations from
    /// before the request have arrived.
    async fn request(&self, cmd: &Cmd) -> Result<Outcome, Refusal> {
        let sent_ms = self.reports.began.elapsed().as_millis() as u64;
        let outcome = self.conn.request(Payload::One(cmd), std::time::Instant::now() + STALENESS_MAX).await?;
        if matches!(outcome, Outcome::One(_)) {
            self.reports.complete_ms.fetch_max(sent_ms, SeqCst);
        }
        Ok(outcome)
    }

    /// Sends periodic PINGs. Ends when the owner loses a slot, because it may no longer report that slot's changes.
    async fn watch(self: Arc<Self>, inner: Arc<Inner>, mut before: Arc<Topology>) {
        let owns =
            |topology: &Topology, slot| topology.owner(slot).is_some_and(|owner| Arc::ptr_eq(owner, &self.owner));
        while !inner.is_closed() {
            let (next, topology) = (Instant::now() + PING_INTERVAL, inner.topology());
            let has_lost = !Arc::ptr_eq(&before, &topology)
                && (0..SLOTS).any(|slot| owns(&before, slot) && !owns(&topology, slot));
            if has_lost || !topology.nodes.iter().any(|node| Arc::ptr_eq(node, &self.owner)) {
                break;
            }
            before = topology;
            if self.conn.is_up() {
                let _ = self.request(&Cmd::new("PING")).await;
            }
            sleep_until(next).await;
        }
        self.conn.close();
    }
}

#[derive(Default)]
pub(super) struct Tracker {
    /// Each tracking connection with the task that watches it.
    feeds: Mutex<Vec<(Arc<TrackingConn>, AbortOnDropHandle<()>)>>,
    has_warned: OnceLock<()>,
}

impl Tracker {
    /// Sends a GET to the owner. Returns `None` if that fails, or if the node is no longer the owner.
    pub(super) async fn read(
        &self,
        inner: &Arc<Inner>,
        owner: &Arc<Link>,
        listeners: &Arc<Listeners>,
        get: &Cmd,
    ) -> Option<(Option<Bytes>, Tracked)> {
        if !inner.is_ready() || !owner.breaker.is_surely_closed() {
            return None;
        }
        let feed = self.feed(inner, owner, listeners);
        let tracked = Tracked { reports: Arc::clone(&feed.reports), gaps: feed.reports.gaps.load(SeqCst) };
        match feed.request(get).await {
            Ok(Outcome::One(Value::Bulk(value))) => return Some((Some(value), tracked)),
            Ok(Outcome::One(Value::Null)) => return Some((None, tracked)),
            Ok(Outcome::Failed(Failure { kind: FailureKind::Link(LinkError::Refused(error)), .. }))
                if self.has_warned.set(()).is_ok() =>
            {
                tracing::warn!(%error, "local memory is not used: it needs a connection with +client|tracking");
            }
            _ => {}
        }
        None
    }

    fn feed(&self, inner: &Arc<Inner>, owner: &Arc<Link>, listeners: &Arc<Listeners>) -> Arc<TrackingConn> {
        let mut feeds = self.feeds.lock();
        feeds.retain(|(_, watcher)| !watcher.is_finished());
        if let Some((feed, _)) = feeds.iter().find(|(feed, _)| Arc::ptr_eq(&feed.owner, owner)) {
            return Arc::clone(feed);
        }
        let reports = Arc::new(Reports {
            listeners: Arc::clone(listeners),
            began: Instant::now(),
            gaps: 0.into(),
            complete_ms: 0.into(),
        });
        let mut config = LinkConfig { reads_replicas: false, ..inner.config.link.clone() };
        config.observers.push(reports.clone());
        let conn = Conn::new(owner.addr.clone(), Arc::new(config), Arc::clone(&inner.runtime));
        let feed = Arc::new(TrackingConn { owner: Arc::clone(owner), conn, reports });
        let watcher = tokio::spawn(Arc::clone(&feed).watch(Arc::clone(inner), inner.topology()));
        feeds.push((Arc::clone(&feed), AbortOnDropHandle::new(watcher)));
        feed
    }
}
