//! CLIENT TRACKING: see [Client-side caching](https://valkey.io/topics/client-side-caching/).
//!
//! When a client reads a key, the key is recorded while its shard is still locked. A change checks these records while
//! it holds the same lock. So no change can be missed between a read and its recording. Without tracking clients this
//! costs one bit test per change: see [`Interest`](rondache_store::observer::Interest).
//!
//! **In a cluster**, other nodes own most keys. A node with tracking clients follows all other nodes: each of them
//! sends an invalidation for every key that changes there. A key of another node is recorded before the read is sent.
//! Invalidations are written to the client only after the replies that it waits for. So an invalidation for a change
//! after the read always follows the read's reply. Where that is not enough (scripts, NOLOOP), the owner also reports
//! the read, in order with its invalidations.
//!
//! When a connection to another node ends, or a new one starts to send invalidations, changes may have been missed.
//! Then `sweep` sends each client the names of all its keys. This also covers the death of an owner, and the writes that
//! were lost with it. A slot that moves needs nothing special, because its new owner is followed, too. The null, which
//! stands for all keys, is only for a flush and for clients with unrecorded reads: some libraries ignore it.
//!
//! Unlike in Redis, an invalidation can closely follow a reply that is up to date: that of a sweep, or that of an earlier
//! change at another node. Lettuce may then evict the key first, and cache the reply afterwards. So after these two
//! kinds of invalidation, a key stays recorded for one more change.

mod broadcast;
mod sweep;
mod table;
mod tracker;

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
};

use dashmap::DashMap;
use parking_lot::{Mutex, RwLock};
use rondache_protocol::bus::forward::Invalidation;
use tokio::sync::Notify;

pub use self::tracker::{Options, Tracker};
use self::{
    broadcast::BcastPrefixes,
    sweep::Sweep,
    table::{Reader, Table},
    tracker::InvalidatedKeys,
};
use super::{
    HubContext,
    late::{DeferredFrameQueue, MISSED_CHANGES},
};

/// The most keys that one read removes from the table while the table exceeds its limit.
const KEYS_TRIMMED_PER_READ: usize = 16;

/// How many keys housekeeping removes at once, after the limit was lowered.
const KEYS_TRIMMED_PER_TICK: usize = 50_000;

/// A connection's state for CLIENT TRACKING.
#[derive(Debug)]
pub struct TrackingState {
    /// The part that other threads can access.
    pub tracker: Arc<Tracker>,
    /// Whether CLIENT CACHING applies to the next command.
    pub caching: bool,
    /// The prefixes of BCAST.
    pub prefixes: BTreeSet<Box<[u8]>>,
}

impl TrackingState {
    /// Whether the keys that the current command reads must be tracked, given BCAST, OPTIN, OPTOUT and CLIENT CACHING.
    pub fn records_reads(&self) -> bool {
        let options = &self.tracker.options;
        !options.broadcast && if options.optin { self.caching } else { !(options.optout && self.caching) }
    }
}

/// Which client and which node have changed a key.
#[derive(Clone, Copy, Debug)]
struct ChangeSource {
    /// The client that has made the change. 0: none.
    origin: u64,
    /// Whether this node has made the change, and not another one that owns the key.
    is_local: bool,
}

/// All tracking clients, and the keys that they may have cached.
#[derive(Debug)]
pub struct Tracking {
    trackers: DashMap<u64, Arc<Tracker>>,
    /// The number of trackers. The lock also guards updates of the tracking flag that every write checks.
    trackers_len: Mutex<usize>,
    table: Table,
    broadcast: BcastPrefixes,
    /// Whether the table may still contain ids of clients that have left.
    has_stale_ids: AtomicBool,
    /// Lock order: before the table's partitions.
    sweep: Mutex<Sweep>,
    /// Notified when a sweep needs further steps.
    sweep_started: Notify,
    /// Other nodes with tracking clients.
    subscribed_nodes: SubscribedNodeLinks,
    /// Notified whenever a client enables tracking. This node must then subscribe to the other nodes' invalidations.
    tracking_started: Notify,
    live: Arc<HubContext>,
}

impl Tracking {
    pub(super) fn new(live: Arc<HubContext>) -> Self {
        Self {
            trackers: DashMap::new(),
            trackers_len: Mutex::default(),
            table: Table::default(),
            broadcast: BcastPrefixes::default(),
            has_stale_ids: AtomicBool::new(false),
            sweep: Mutex::default(),
            sweep_started: Notify::new(),
            subscribed_nodes: SubscribedNodeLinks::default(),
            tracking_started: Notify::new(),
            live,
        }
    }

    /// Starts tracking for a connection, or changes its options. `prefixes` are added to the existing ones.
    pub fn enable<'a>(
        &self,
        tracker: Tracker,
        before: Option<Box<TrackingState>>,
        prefixes: impl Iterator<Item = &'a [u8]>,
    ) -> Box<TrackingState> {
        if before.as_ref().is_some_and(|state| state.tracker.relies_on_read_reports.load(Ordering::Relaxed)) {
            tracker.expect_read_reports();
        }

        let tracker = Arc::new(tracker);
        let Tracker { client, redirect, options, .. } = &*tracker;
        {
            let mut facts = client.facts();
            facts.is_tracking = true;
            facts.is_broadcast = options.broadcast;
            facts.redirect = redirect.as_ref().map_or(0, |redirect| redirect.id);
        }
        client.has_broken_redirect.store(false, Ordering::Relaxed);
        let mut all = before.map_or_else(BTreeSet::new, |state| state.prefixes);
        all.extend(prefixes.map(Box::from));
        if options.broadcast && all.is_empty() {
            all.insert(Box::default());
        }
        {
            let mut len = self.trackers_len.lock();
            *len += usize::from(self.trackers.insert(tracker.client.id, tracker.clone()).is_none());
            self.live.interest.set_tracking(true);
        }
        self.tracking_started.notify_one();
        all.iter().for_each(|prefix| self.broadcast.add(prefix, &tracker));
        Box::new(TrackingState { tracker, caching: false, prefixes: all })
    }

    /// Ends tracking for a connection. [`Tracking::run_housekeeping`] removes its id from the table later. Until then
    /// writes keep updating the table, so that its entries are still correct if the client enables tracking again.
    pub fn disable(&self, state: &TrackingState) {
        let client = &state.tracker.client;
        {
            let mut facts = client.facts();
            facts.is_tracking = false;
            facts.is_broadcast = false;
            facts.redirect = 0;
        }
        state.prefixes.iter().for_each(|prefix| self.broadcast.remove(prefix, client.id));
        *self.trackers_len.lock() -= usize::from(self.trackers.remove(&client.id).is_some());
        self.has_stale_ids.store(true, Ordering::Relaxed);
    }

    /// Records the keys that a client has read. If this node owns a key, its shard must still be locked, so that no
    /// change is missed. If the table is full, also removes some keys from it, and sends invalidations for them.
    pub fn record_reads<'a>(&self, client_id: u64, keys: impl Iterator<Item = &'a [u8]>) {
        keys.for_each(|key| self.table.insert(key, client_id));
        self.trim_table(KEYS_TRIMMED_PER_READ);
    }

    /// Records a read if `reader` is a client of this node. Otherwise reports it to all nodes with tracking clients, so
    /// that the client's entry node records it. The key's shard must be locked.
    pub fn record_or_forward_read(&self, reader: u64, key: &[u8]) {
        if !self.record_read_if_local_client(reader, key) {
            self.subscribed_nodes.send(Invalidation::ReadBy(reader, key));
        }
    }

    /// Records the read of `key` if `reader` is a tracking client of this node, and returns whether it is.
    pub fn record_read_if_local_client(&self, reader: u64, key: &[u8]) -> bool {
        let is_local = self.trackers.contains_key(&reader);
        if is_local {
            self.record_reads(reader, std::iter::once(key));
        }
        is_local
    }

    /// Sends invalidations for `key` to this node's clients and to other nodes. `origin` is the id of the client that
    /// changed the key, or 0 if no client did. The key's shard must be locked.
    pub(super) fn invalidate(&self, origin: u64, key: &[u8]) {
        self.subscribed_nodes.send(Invalidation::Key(origin, key));
        self.invalidate_local_clients(ChangeSource { origin, is_local: true }, key);
    }

    /// Sends invalidations to this node's clients for a key that was changed at another node.
    pub fn invalidate_remote_change(&self, origin: u64, key: &[u8]) {
        self.invalidate_local_clients(ChangeSource { origin, is_local: false }, key);
    }

    fn invalidate_local_clients(&self, change: ChangeSource, key: &[u8]) {
        let limit = self.live.pubsub_output_limit();
        let origin = change.origin;
        self.broadcast.record_change(key, change, &limit);

        let readers = if change.is_local { self.table.remove(key) } else { self.table.remove_or_keep_once(key) };
        if let Some(readers) = readers {
            self.invalidate_readers(&readers, origin, key);
        }
    }

    fn invalidate_readers(&self, readers: &[Reader], origin: u64, key: &[u8]) {
        let limit = self.live.pubsub_output_limit();
        for tracker in readers.iter().filter_map(|reader| self.key_tracker(reader.id)) {
            let is_own = tracker.options.noloop && tracker.client.id == origin;
            if !is_own {
                tracker.send(InvalidatedKeys::Key(key), &limit);
            }
        }
    }

    /// The tracker of a client in the table, unless the client has ended tracking or changed to broadcast mode.
    fn key_tracker(&self, id: u64) -> Option<Arc<Tracker>> {
        // Cloning releases the registry's guard before the mailbox is locked.
        self.trackers.get(&id).filter(|tracker| !tracker.options.broadcast).map(|entry| entry.value().clone())
    }

    /// Sends the collected invalidations of broadcast mode. Called at the end of a batch.
    #[inline]
    pub fn flush_bcast_invalidations(&self) {
        if self.broadcast.has_pending() {
            self.broadcast.flush(&self.live.pubsub_output_limit());
        }
    }

    /// Tells all tracking clients, also those of other nodes, to drop all cached keys, and clears the table. Call it
    /// after removing the keys from the store. Otherwise a client could cache a value between the call and the removal.
    pub(super) fn invalidate_all(&self) {
        self.subscribed_nodes.send(Invalidation::All);
        self.table.clear();
        self.send_null(|_| true);
    }

    /// Clears the table, and tells this node's clients to drop all cached keys, because another node was flushed. Skips
    /// clients that track only this node's changes.
    pub fn invalidate_after_remote_flush(&self) {
        self.table.clear();
        self.send_null(|tracker| !tracker.gets_local_changes_only);
    }

    /// Invalidates the cached keys of this node's clients, because changes at other nodes may have been missed.
    pub fn invalidate_after_missed_changes(&self) {
        self.begin_sweep();
        self.send_null(|tracker| tracker.may_have_unrecorded_reads() && !tracker.gets_local_changes_only);
    }

    /// Invalidates the cached keys of all clients, also those of other nodes, because this node's keys have changed
    /// without a command, as in a failover.
    pub fn invalidate_after_unreported_changes(&self) {
        if !self.live.interest.is_tracking() {
            return;
        }

        self.subscribed_nodes.send(MISSED_CHANGES);
        self.begin_sweep();
        self.send_null(Tracker::may_have_unrecorded_reads);
    }

    fn send_null(&self, is_affected: impl Fn(&Tracker) -> bool) {
        let limit = self.live.pubsub_output_limit();
        for entry in self.trackers.iter().filter(|entry| is_affected(entry.value())) {
            entry.value().send(InvalidatedKeys::All, &limit);
        }
    }

    /// Starts sending an invalidation to another node for every changed key.
    pub fn add_subscribed_node(&self, link: &Arc<DeferredFrameQueue>) {
        let len = self.trackers_len.lock();
        self.subscribed_nodes.add(link);
        self.live.interest.set_tracking(true);
        drop(len);
    }

    /// Stops sending invalidations to another node.
    pub fn remove_subscribed_node(&self, link: &Arc<DeferredFrameQueue>) {
        if self.subscribed_nodes.remove(link) {
            self.has_stale_ids.store(true, Ordering::Relaxed);
        }
    }

    /// Waits until a client has started to track since the last call.
    pub async fn wait_tracking_enabled(&self) {
        self.tracking_started.notified().await;
    }

    /// Housekeeping: sends pending BCAST invalidations, and trims the table to `tracking-table-max-keys`. Removes the
    /// ids of clients that no longer track. Turns off the store's tracking checks when no client or node needs them.
    pub fn run_housekeeping(&self) {
        self.flush_bcast_invalidations();
        self.trim_table(KEYS_TRIMMED_PER_TICK);
        if self.has_stale_ids.swap(false, Ordering::Relaxed) {
            // Even if no client tracks, check each id instead of clearing the table: a client may be enabling tracking
            // right now.
            self.table.retain_clients(|id| self.trackers.contains_key(&id));
            let len = self.trackers_len.lock();
            self.live.interest.set_tracking(*len > 0 || !self.subscribed_nodes.is_empty());
        }
    }

    /// Removes at most `effort` keys while there are more than `tracking-table-max-keys`. Their clients get
    /// invalidations, as if the keys had changed.
    fn trim_table(&self, effort: usize) {
        let keys_max = self.live.tracked_keys_max.load(Ordering::Relaxed);
        if keys_max == 0 {
            return;
        }
        for _ in 0..effort {
            if !self.table.exceeds(keys_max) {
                return;
            }
            let Some((key, readers)) = self.table.remove_any(fastrand::usize(..)) else { return };
            self.invalidate_readers(&readers, 0, &key);
        }
    }

    /// The number of tracking clients.
    pub fn client_count(&self) -> usize {
        *self.trackers_len.lock()
    }

    /// The number of recorded keys.
    pub fn key_count(&self) -> usize {
        self.table.key_count()
    }

    /// The number of recorded pairs of a key and a client.
    pub fn key_client_pair_count(&self) -> usize {
        self.table.key_client_pair_count()
    }

    /// The number of prefixes.
    pub fn prefix_count(&self) -> usize {
        self.broadcast.len()
    }
}

/// The links to the nodes that have tracking clients. Each gets an invalidation for every changed key.
///
/// Bound: one per other node.
#[derive(Debug, Default)]
struct SubscribedNodeLinks {
    len: AtomicUsize,
    /// Lock order: after a shard, before the connections' own locks.
    links: RwLock<Vec<Arc<DeferredFrameQueue>>>,
}

impl SubscribedNodeLinks {
    fn is_empty(&self) -> bool {
        self.len.load(Ordering::Acquire) == 0
    }

    /// Adds a connection, if it is not there yet.
    fn add(&self, link: &Arc<DeferredFrameQueue>) {
        let mut links = self.links.write();
        if !links.iter().any(|known| Arc::ptr_eq(known, link)) {
            links.push(link.clone());
        }
        self.len.store(links.len(), Ordering::Release);
    }

    /// Removes a connection. Returns `false` if it was not there.
    fn remove(&self, link: &Arc<DeferredFrameQueue>) -> bool {
        if self.is_empty() {
            return false;
        }
        let mut links = self.links.write();
        let before = links.len();
        links.retain(|known| !Arc::ptr_eq(known, link));
        self.len.store(links.len(), Ordering::Release);
        links.len() < before
    }

    fn send(&self, stale: Invalidation<'_>) {
        if !self.is_empty() {
            self.links.read().iter().for_each(|link| link.push_invalidation(stale));
        }
    }
}
