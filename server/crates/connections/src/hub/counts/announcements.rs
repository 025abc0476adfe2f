//! This node's subscriptions, as the other nodes count them.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use rondache_protocol::bus::{forward::kind, frame};
use rondache_request::encode::FRAME_LEN_MAX;
use rondache_store::types::hashing::KeyedMap;
use tokio::{
    sync::Notify,
    time::{Instant, sleep, timeout_at},
};

use super::{Count, announced_bytes_max, entry_bytes};
use crate::hub::{channels::SubscriptionKind, late::DeferredFrameQueue};

/// A subscription is announced at this age. Shorter ones, as of clients that wait for a lock, cause no traffic.
pub(super) const ANNOUNCED_AFTER: Duration = Duration::from_millis(100);

/// How long clients wait for another node to confirm a frame.
pub(super) const CONFIRMATION_TIMEOUT: Duration = Duration::from_millis(250);

const STEP_INTERVAL: Duration = Duration::from_millis(20);

/// The subscriptions of each kind that one step announces.
const STEP_LEN_MAX: usize = 1_000;

/// If more changes wait for a link, they are dropped, and its next frame has all counts.
pub(super) const CHANGES_BYTES_MAX: usize = 256 * 1024;

/// It takes this many clients to use up the memory for announced names.
const CLIENT_SHARES: usize = 4;

/// Identifies a subscription that is announced, or waits for that. Older ones have lower tickets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ticket(u64);

/// The memory that one client's subscriptions with a [`Ticket`] take, by kind.
#[derive(Debug, Default)]
pub(crate) struct ClientShare([usize; 3]);

impl ClientShare {
    pub(crate) fn is_half_free(&self, kind: SubscriptionKind) -> bool {
        self.0[kind as usize] <= announced_bytes_max(kind) / CLIENT_SHARES / 2
    }
}

/// The counts that this node sends to the others.
#[derive(Debug, Default)]
pub struct Announcements {
    /// Only the queues of links are locked while this lock is held.
    state: Mutex<State>,
    has_work: Notify,
    confirmed: Notify,
}

#[derive(Debug, Default)]
struct State {
    tables: [Table; 3],
    links: Links,
    tickets: u64,
}

/// The subscriptions of one kind.
#[derive(Debug, Default)]
struct Table {
    /// Subscriptions that are too young, or for which there is no room. Bound: a [`ClientShare`] for each client.
    waiting: BTreeMap<Ticket, Waiting>,
    /// Bound: [`announced_bytes_max`], and one name.
    announced: KeyedMap<Box<[u8]>, u32>,
    announced_bytes: usize,
}

#[derive(Debug)]
struct Waiting {
    name: Box<[u8]>,
    due_at: Instant,
}

#[derive(Debug, Default)]
struct Links {
    /// Bound: the open connections of other nodes.
    all: Vec<Link>,
    /// Grows with each change of a count.
    version: u64,
}

/// A node that has asked for the counts. One frame at most is on its way there.
#[derive(Debug)]
struct Link {
    queue: Arc<DeferredFrameQueue>,
    /// The entries of the next frame. `None`: it must have all counts. Bound: [`CHANGES_BYTES_MAX`].
    changes: Option<Vec<u8>>,
    sent_version: u64,
    confirmed_version: u64,
    /// Set while the last frame is not confirmed.
    sent_at: Option<Instant>,
}

impl Announcements {
    /// Registers a new subscription. Returns `None` if it exceeds its client's share.
    pub(crate) fn add(&self, share: &mut ClientShare, kind: SubscriptionKind, name: &[u8]) -> Option<Ticket> {
        let used_bytes = &mut share.0[kind as usize];
        if *used_bytes + entry_bytes(name) > announced_bytes_max(kind) / CLIENT_SHARES {
            return None;
        }
        *used_bytes += entry_bytes(name);

        let waiting = Waiting { name: name.into(), due_at: Instant::now() + ANNOUNCED_AFTER };
        let mut state = self.state.lock();
        state.tickets += 1;
        let ticket = Ticket(state.tickets);
        state.tables[kind as usize].waiting.insert(ticket, waiting);

        self.has_work.notify_one();
        Some(ticket)
    }

    /// Removes a subscription. Returns whether other nodes still count it: see [`Self::wait_for_confirmations`].
    pub(crate) fn withdraw(
        &self,
        share: &mut ClientShare,
        kind: SubscriptionKind,
        name: &[u8],
        ticket: Ticket,
    ) -> bool {
        share.0[kind as usize] -= entry_bytes(name);

        let state = &mut *self.state.lock();
        let table = &mut state.tables[kind as usize];
        if table.waiting.remove(&ticket).is_some() {
            return false;
        }

        state.links.record(Count { kind, subscribers: table.decrement(name), name });
        if !table.waiting.is_empty() {
            self.has_work.notify_one();
        }

        state.send_changes();
        !state.links.all.is_empty()
    }

    /// Announces subscriptions as they become old enough. Never returns.
    pub async fn run(&self) {
        loop {
            sleep(STEP_INTERVAL).await;
            if !self.step(Instant::now()) {
                self.has_work.notified().await;
            }
        }
    }

    /// Announces some subscriptions that are due. Returns whether others wait for a later step, and not for room.
    pub(super) fn step(&self, now: Instant) -> bool {
        let state = &mut *self.state.lock();
        let mut has_more = false;

        for (kind, table) in SubscriptionKind::ALL.into_iter().zip(&mut state.tables) {
            for _ in 0..STEP_LEN_MAX {
                let Some(name) = table.take_due(kind, now) else { break };
                state.links.record(Count { kind, subscribers: table.increment(&name), name: &name });
            }
            has_more |= table.has_room(kind) && !table.waiting.is_empty();
        }

        state.send_changes();
        has_more
    }

    /// Handles an ASK_COUNTS frame of the link with this queue.
    pub fn on_asked(&self, queue: &Arc<DeferredFrameQueue>) {
        let mut state = self.state.lock();
        let links = &mut state.links.all;
        match links.iter_mut().find(|link| Arc::ptr_eq(&link.queue, queue)) {
            Some(link) => {
                link.confirmed_version = link.sent_version;
                link.sent_at = None;
            }
            None => links.push(Link::new(queue.clone())),
        }

        state.send_changes();
        self.confirmed.notify_waiters();
    }

    /// Forgets a link that has ended. The node at its other end drops the counts by itself.
    pub fn remove_link(&self, queue: &Arc<DeferredFrameQueue>) {
        self.state.lock().links.all.retain(|link| !Arc::ptr_eq(&link.queue, queue));
        self.confirmed.notify_waiters();
    }

    /// Waits until the other nodes have applied all changes so far, for `CONFIRMATION_TIMEOUT` at most.
    pub async fn wait_for_confirmations(&self) {
        let began = Instant::now();
        let version = self.state.lock().links.version;

        loop {
            let confirmed = self.confirmed.notified();
            let Some(sent_at) = self.state.lock().links.last_sent_to_link_behind(version) else { return };

            // The time counts from the unconfirmed frame, so that a frozen node causes one wait, not one per command.
            let deadline = sent_at.min(began) + CONFIRMATION_TIMEOUT;
            if deadline <= Instant::now() || timeout_at(deadline, confirmed).await.is_err() {
                return;
            }
        }
    }
}

impl State {
    /// Sends a frame on each link that has news, and has confirmed its last frame.
    fn send_changes(&mut self) {
        for link in &mut self.links.all {
            let has_news = link.changes.as_ref().is_none_or(|changes| !changes.is_empty());
            if has_news && link.sent_at.is_none() {
                let changes = link.changes.replace(Vec::new());
                link.queue.push_frame(|out| write_frame(&self.tables, changes.as_deref(), out));
                link.sent_version = self.links.version;
                link.sent_at = Some(Instant::now());
            }
        }
    }
}

/// Appends a COUNTS frame with `changes`, or else with all counts.
fn write_frame(tables: &[Table; 3], changes: Option<&[u8]>, out: &mut Vec<u8>) {
    let begun = frame::begin(out, kind::COUNTS, 0);
    out.push(u8::from(changes.is_none()));

    if let Some(changes) = changes {
        out.extend_from_slice(changes);
    } else {
        for (kind, table) in SubscriptionKind::ALL.into_iter().zip(tables) {
            table.announced.iter().for_each(|(name, &subscribers)| Count { kind, subscribers, name }.encode(out));
        }
    }

    // Cannot fail: the bounds of the tables are far below that of a frame.
    let _ = frame::finish(out, begun, FRAME_LEN_MAX);
}

impl Table {
    fn has_room(&self, kind: SubscriptionKind) -> bool {
        self.announced_bytes < announced_bytes_max(kind)
    }

    fn take_due(&mut self, kind: SubscriptionKind, now: Instant) -> Option<Box<[u8]>> {
        let has_room = self.has_room(kind);
        let oldest = self.waiting.first_entry()?;
        (has_room && oldest.get().due_at <= now).then(|| oldest.remove().name)
    }

    /// Returns the new count.
    fn increment(&mut self, name: &[u8]) -> u32 {
        let subscribers = self.announced.entry(name.into()).or_default();
        if *subscribers == 0 {
            self.announced_bytes += entry_bytes(name);
        }

        *subscribers += 1;
        *subscribers
    }

    /// Returns the new count.
    fn decrement(&mut self, name: &[u8]) -> u32 {
        if let Some(subscribers) = self.announced.get_mut(name).filter(|subscribers| **subscribers > 1) {
            *subscribers -= 1;
            return *subscribers;
        }

        self.announced.remove(name);
        self.announced_bytes -= entry_bytes(name);
        0
    }
}

impl Links {
    fn record(&mut self, count: Count<'_>) {
        self.version += 1;
        for link in &mut self.all {
            link.changes.iter_mut().for_each(|changes| count.encode(changes));
            link.changes.take_if(|changes| changes.len() > CHANGES_BYTES_MAX);
        }
    }

    /// When the latest frame left for a node that has not confirmed `version`. `None`: all have.
    fn last_sent_to_link_behind(&self, version: u64) -> Option<Instant> {
        self.all.iter().filter(|link| link.confirmed_version < version).filter_map(|link| link.sent_at).max()
    }
}

impl Link {
    fn new(queue: Arc<DeferredFrameQueue>) -> Self {
        Self { queue, changes: None, sent_version: 0, confirmed_version: 0, sent_at: None }
    }
}
