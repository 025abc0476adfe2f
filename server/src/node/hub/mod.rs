//! Messages that clients get without a request: pub/sub, keyspace events, invalidations, the output of MONITOR.
//!
//! ```text
//! PUBLISH ────────────┐
//! keyspace events ────┤ channels ─┐
//! changes of keys ────┤ tracking ─┼─→ mailboxes of the clients concerned ─→ their connections
//! commands ───────────┘ monitor  ─┘
//! ```
//! All of this may be called while shards are locked, so it must never access the store. Lock order: a shard of the
//! store, a registry's lock, a mailbox. Nothing waits for a client: if a mailbox exceeds its limit, the client is
//! closed.

pub mod channels;
pub mod events;
pub mod message;
pub mod monitor;
pub mod tracking;

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use parking_lot::RwLock;
use rondache_protocol::bus::forward::ChannelKind;
use rondache_store::observer::{EventClass, Interest, Observer};

use self::{channels::Channels, monitor::Monitors, tracking::Tracking};
use crate::{
    config::settings::{OutputLimit, Settings, SettingsCell},
    remote::broadcast::Broadcasts,
    session::Session,
};

/// The registries of subscribers.
#[derive(Debug)]
pub struct Hub {
    /// Channels, patterns and shard channels.
    pub channels: Channels,
    /// Clients that use client-side caching.
    pub tracking: Tracking,
    /// Clients that use MONITOR.
    pub monitors: Monitors,
    /// Messages for the subscribers of other nodes.
    pub broadcasts: Broadcasts,
    live: Arc<Live>,
}

/// Settings and state that are needed often, in a form that is fast to read.
#[derive(Debug, Default)]
pub(crate) struct Live {
    interest: Interest,
    /// `notify-keyspace-events`, including the kinds of channels.
    notify_events: RwLock<EventClass>,
    push_limit: RwLock<OutputLimit>,
    tracked_keys_max: AtomicUsize,
}

impl Live {
    fn adopt(&self, settings: &Settings) {
        *self.notify_events.write() = settings.notify_events;
        self.interest.set_events(settings.notify_events);
        *self.push_limit.write() = settings.output_limits.pubsub;
        self.tracked_keys_max.store(settings.tracking_keys_max, Ordering::Relaxed);
    }

    /// The limit for messages that wait for a client.
    fn push_limit(&self) -> OutputLimit {
        *self.push_limit.read()
    }
}

impl Hub {
    /// A hub that follows changes of the settings.
    #[must_use]
    pub fn new(settings: &SettingsCell) -> Self {
        let live = Arc::new(Live::default());
        let adopted = live.clone();
        settings.on_change(move |settings| adopted.adopt(settings));
        Self {
            channels: Channels::new(live.clone()),
            tracking: Tracking::new(live.clone()),
            monitors: Monitors::new(live.clone()),
            broadcasts: Broadcasts::default(),
            live,
        }
    }

    /// Whether any client uses MONITOR.
    #[inline]
    #[must_use]
    pub fn has_monitors(&self) -> bool {
        self.monitors.len() > 0
    }

    /// Removes all registrations of a connection, at its end and for RESET.
    pub fn forget(&self, session: &mut Session) {
        if let Some(subscriptions) = session.subscriptions.take() {
            self.channels.forget(session.client.id, &subscriptions);
        }
        self.tracking.disable(session);
        self.monitors.remove(&session.client);
        session.note_subscriptions();
    }
}

impl Observer for Hub {
    fn interest(&self) -> &Interest {
        &self.live.interest
    }

    fn invalidated(&self, origin: u64, _db: usize, key: &[u8]) {
        self.tracking.invalidate(origin, key);
    }

    fn invalidated_all(&self, _origin: u64, _db: Option<usize>) {
        self.tracking.invalidate_all();
    }

    fn event(&self, class: EventClass, event: &str, db: usize, key: &[u8]) {
        if self.channels.has_listeners() || self.broadcasts.is_on() {
            let enabled = *self.live.notify_events.read();
            events::publish(enabled, class, event, db, key, |channel, message| {
                self.channels.publish(channel, message);
                self.broadcasts.publish(ChannelKind::Event, channel, message);
            });
        }
    }
}
