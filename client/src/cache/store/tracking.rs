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

use super::reply::Target;
use crate::{
    Cmd, LinkError,
    config::{LinkConfig, observer::ConnectionObserver},
    conn::{Conn, Failure, FailureKind, Outcome, Payload, Refusal},
    inner::Inner,
    topology::{NodeLink, Topology},
};

const STALENESS_MAX: Duration = Duration::from_secs(1);
/// How often a tracking connection sends PING. Each reply proves that the earlier invalidations have arrived. Without a
/// reply for `STALENESS_MAX`, locally cached values become unusable, so this interval is much shorter.
const PING_INTERVAL: Duration = Duration::from_millis(250);

/// A table as a receiver of invalidations. It gets the keys of all tables, and picks its own by their prefix.
pub(crate) trait InvalidationListener: Send + Sync {
    /// Called when the stored value has changed.
    fn on_stored_value_changed(&self, name: &[u8]);
    /// Called when this process begins an invalidation, because the origin has changed.
    fn on_local_invalidation(&self, target: &Target);
    /// Called after each attempt to delete the target from the store.
    fn on_local_deletion(&self, target: &Target);
}

#[derive(Default)]
pub(crate) struct Listeners(RwLock<Vec<Weak<dyn InvalidationListener>>>);

impl Listeners {
    pub(crate) fn add(&self, listener: Weak<dyn InvalidationListener>) {
        let mut listeners = self.0.write();
        listeners.retain(|listener| listener.strong_count() > 0);
        listeners.push(listener);
    }

    pub(crate) fn for_each(&self, notify: impl Fn(&dyn InvalidationListener)) {
        self.0.read().iter().filter_map(Weak::upgrade).for_each(|listener| notify(&*listener));
    }
}

/// The state of the invalidation messages from one owner.
struct InvalidationStream {
    listeners: Arc<Listeners>,
    began: Instant,
    /// Counts the times that invalidations may have been missed. A value cached under an older count is no longer used.
    gaps: AtomicU64,
    /// All invalidations up to this time, in ms since `began`, have arrived.
    received_until_ms: AtomicU64,
}

/// Stored with a locally cached value. It is used to check that no invalidation message for the value was missed.
pub(crate) struct TrackingGuarantee {
    reports: Arc<InvalidationStream>,
    gaps: u64,
}

impl TrackingGuarantee {
    #[inline]
    pub(crate) fn is_valid_at(&self, now: Instant) -> bool {
        let InvalidationStream { began, gaps, received_until_ms, .. } = &*self.reports;
        now - *began < Duration::from_millis(received_until_ms.load(SeqCst)) + STALENESS_MAX
            && gaps.load(SeqCst) == self.gaps
    }
}

impl InvalidationStream {
    fn record_missed_invalidations(&self) {
        self.gaps.fetch_add(1, SeqCst);
    }
}

impl ConnectionObserver for InvalidationStream {
    fn setup_commands(&self) -> Vec<Cmd> {
        vec![Cmd::new("CLIENT").arg("TRACKING").arg("ON")]
    }

    fn on_push_message(&self, kind: &[u8], message: &[Value]) {
        match (kind, message.first()) {
            (b"invalidate", Some(Value::Array(names))) => {
                self.listeners.for_each(|table| {
                    names.iter().filter_map(Value::as_bytes).for_each(|name| table.on_stored_value_changed(name))
                });
            }
            (b"invalidate", _) => self.record_missed_invalidations(),
            _ => {}
        }
    }

    fn on_disconnect(&self) {
        self.record_missed_invalidations();
    }
}

/// The tracking connection to one owner.
struct TrackingConn {
    owner: Arc<NodeLink>,
    conn: Conn,
    reports: Arc<InvalidationStream>,
}

impl TrackingConn {
    /// Sends a request. Replies and invalidations arrive in order, so the reply proves that all invalidations from
    /// before the request have arrived.
    async fn request(&self, cmd: &Cmd) -> Result<Outcome, Refusal> {
        let sent_ms = self.reports.began.elapsed().as_millis() as u64;
        let outcome = self.conn.request(Payload::One(cmd), std::time::Instant::now() + STALENESS_MAX).await?;
        if matches!(outcome, Outcome::One(_)) {
            self.reports.received_until_ms.fetch_max(sent_ms, SeqCst);
        }
        Ok(outcome)
    }

    /// Sends periodic PINGs. Ends when the owner loses a slot, because it may no longer report that slot's changes.
    async fn ping_until_owner_changes(self: Arc<Self>, inner: Arc<Inner>, mut before: Arc<Topology>) {
        let owns =
            |topology: &Topology, slot| topology.owner(slot).is_some_and(|owner| Arc::ptr_eq(owner, &self.owner));

        while !inner.is_closed() {
            let next = Instant::now() + PING_INTERVAL;
            let topology = inner.topology();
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
    tracking_conns: Mutex<Vec<(Arc<TrackingConn>, AbortOnDropHandle<()>)>>,
    has_warned: OnceLock<()>,
}

impl Tracker {
    /// Sends a GET to the owner. Returns `None` if that fails, or if the node is no longer the owner.
    pub(super) async fn tracked_get(
        &self,
        inner: &Arc<Inner>,
        owner: &Arc<NodeLink>,
        listeners: &Arc<Listeners>,
        get: &Cmd,
    ) -> Option<(Option<Bytes>, TrackingGuarantee)> {
        if !inner.is_ready() || !owner.is_responsive() {
            return None;
        }

        let feed = self.connection_to(inner, owner, listeners);
        let tracked = TrackingGuarantee { reports: Arc::clone(&feed.reports), gaps: feed.reports.gaps.load(SeqCst) };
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

    fn connection_to(
        &self,
        inner: &Arc<Inner>,
        owner: &Arc<NodeLink>,
        listeners: &Arc<Listeners>,
    ) -> Arc<TrackingConn> {
        let mut tracking_conns = self.tracking_conns.lock();
        tracking_conns.retain(|(_, watcher)| !watcher.is_finished());
        if let Some((feed, _)) = tracking_conns.iter().find(|(feed, _)| Arc::ptr_eq(&feed.owner, owner)) {
            return Arc::clone(feed);
        }

        let reports = Arc::new(InvalidationStream {
            listeners: Arc::clone(listeners),
            began: Instant::now(),
            gaps: 0.into(),
            received_until_ms: 0.into(),
        });
        let mut config = LinkConfig { reads_replicas: false, ..inner.config.link.clone() };
        config.observers.push(reports.clone());
        let conn = Conn::new(owner.addr.clone(), Arc::new(config), Arc::clone(&inner.runtime));
        let feed = Arc::new(TrackingConn { owner: Arc::clone(owner), conn, reports });

        let watcher = tokio::spawn(Arc::clone(&feed).ping_until_owner_changes(Arc::clone(inner), inner.topology()));
        tracking_conns.push((Arc::clone(&feed), AbortOnDropHandle::new(watcher)));
        feed
    }
}
