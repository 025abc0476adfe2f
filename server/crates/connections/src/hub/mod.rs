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

pub mod broadcasts;
pub mod channels;
pub mod counts;
pub mod late;
pub(crate) mod monitor;
pub mod tracking;

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use bytes::Bytes;
use parking_lot::RwLock;
use rondache_config::settings::{OutputLimit, Settings, SettingsCell};
use rondache_protocol::{
    bus::forward::ChannelKind,
    resp::writer::{ReplyWriter, RespVersion},
};
use rondache_store::observer::{EventClass, Interest, Observer};

use self::{
    broadcasts::BroadcastQueue,
    channels::Channels,
    counts::{Announcements, PeerCounts},
    monitor::Monitors,
    tracking::Tracking,
};
use super::client::Client;

/// The registries of subscribers.
#[derive(Debug)]
pub struct PushHub {
    /// Channels, patterns and shard channels.
    pub channels: Channels,
    /// The channels of the sentinel port. No client can publish there.
    pub sentinel_channels: Channels,
    /// Clients that use client-side caching.
    pub tracking: Tracking,
    /// Clients that use MONITOR.
    pub monitors: Monitors,
    /// Messages for the subscribers of other nodes.
    pub broadcasts: BroadcastQueue,
    /// The subscribers of this node that the others count.
    pub announcements: Arc<Announcements>,
    /// The subscribers of other nodes.
    pub peer_counts: PeerCounts,
    live: Arc<HubContext>,
}

/// The state that the hub's registries share: copies of the settings that each message needs, and the memory meter.
#[derive(Debug, Default)]
pub(crate) struct HubContext {
    interest: Interest,
    /// `notify-keyspace-events`: the event classes, and the `K` and `E` flags.
    notify_events: RwLock<EventClass>,
    push_limit: RwLock<OutputLimit>,
    tracked_keys_max: AtomicUsize,
    memory: Option<Box<dyn MessageMeter>>,
}

/// Counts the memory of messages.
pub trait MessageMeter: std::fmt::Debug + Send + Sync {
    /// Wraps a message for delivery to mailboxes. It counts as in-flight memory, so slow receivers cause no evictions.
    fn charge_message(&self, message: Vec<u8>) -> Bytes;
}

impl HubContext {
    fn charge_message(&self, message: Vec<u8>) -> Bytes {
        match &self.memory {
            Some(memory) => memory.charge_message(message),
            None => message.into(),
        }
    }

    fn apply_settings(&self, settings: &Settings) {
        *self.notify_events.write() = settings.notify_events;
        self.interest.set_events(settings.notify_events);
        *self.push_limit.write() = settings.output_limits.pubsub;
        self.tracked_keys_max.store(settings.tracking_keys_max, Ordering::Relaxed);
    }

    /// The limit for messages that wait for a client.
    fn pubsub_output_limit(&self) -> OutputLimit {
        *self.push_limit.read()
    }
}

impl PushHub {
    /// A hub that follows changes of the settings.
    pub fn new(settings: &SettingsCell, memory: Box<dyn MessageMeter>) -> Self {
        let live = Arc::new(HubContext { memory: Some(memory), ..HubContext::default() });
        let adopted = live.clone();
        settings.on_change(move |settings| adopted.apply_settings(settings));

        let announcements = Arc::new(Announcements::default());
        Self {
            channels: Channels::new(live.clone(), Some(announcements.clone())),
            sentinel_channels: Channels::new(live.clone(), None),
            tracking: Tracking::new(live.clone()),
            monitors: Monitors::new(live.clone()),
            broadcasts: BroadcastQueue::default(),
            announcements,
            peer_counts: PeerCounts::default(),
            live,
        }
    }

    /// Whether any client uses MONITOR.
    #[inline]
    pub fn has_monitors(&self) -> bool {
        self.monitors.len() > 0
    }
}

impl Observer for PushHub {
    fn interest(&self) -> &Interest {
        &self.live.interest
    }

    fn on_key_invalidated(&self, origin: u64, _db: usize, key: &[u8]) {
        self.tracking.invalidate(origin, key);
    }

    fn on_all_invalidated(&self, _origin: u64, _db: Option<usize>) {
        self.tracking.invalidate_all();
    }

    fn on_keyspace_event(&self, class: EventClass, event: &str, db: usize, key: &[u8]) {
        if self.channels.has_listeners() || self.broadcasts.has_peers() {
            let enabled = *self.live.notify_events.read();
            publish_keyspace_event(enabled, class, event, db, key, |channel, message| {
                self.channels.publish(channel, message);
                self.broadcasts.publish(ChannelKind::Event, channel, message);
            });
        }
    }
}

/// If `class` is enabled, calls `send(channel, message)` for the keyspace and keyevent channels that `enabled` selects.
fn publish_keyspace_event(
    enabled: EventClass,
    class: EventClass,
    event: &str,
    db: usize,
    key: &[u8],
    send: impl Fn(&[u8], &[u8]),
) {
    if !enabled.intersects(class) {
        return;
    }
    if enabled.contains(EventClass::KEYSPACE) {
        send(&channel_name(b"__keyspace@", db, key), event.as_bytes());
    }
    if enabled.contains(EventClass::KEYEVENT) {
        send(&channel_name(b"__keyevent@", db, event.as_bytes()), key);
    }
}

fn channel_name(prefix: &[u8], db: usize, about: &[u8]) -> Vec<u8> {
    let mut number = itoa::Buffer::new();
    [prefix, number.format(db).as_bytes(), b"__:", about].concat()
}

/// A message for many clients. It is encoded once per protocol version.
struct SharedMessage<W> {
    write: W,
    encoded: [Option<Bytes>; 2],
}

impl<W: Fn(&mut ReplyWriter<'_>)> SharedMessage<W> {
    /// A message that `write` encodes.
    fn new(write: W) -> Self {
        Self { write, encoded: [None, None] }
    }

    /// The message in the protocol version of `client`.
    fn encoded_for(&mut self, client: &Client, live: &HubContext) -> Bytes {
        let (version, at) = if client.is_resp3() { (RespVersion::V3, 1) } else { (RespVersion::V2, 0) };
        self.encoded[at].get_or_insert_with(|| live.charge_message(encode(version, &self.write))).clone()
    }
}

/// Encodes a message in one protocol version.
fn encode(version: RespVersion, write: impl Fn(&mut ReplyWriter<'_>)) -> Vec<u8> {
    let mut buf = Vec::new();
    write(&mut ReplyWriter::new(&mut buf, version));
    buf
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn channel_contains_the_database_and_the_key_or_event() {
        assert_eq!(channel_name(b"__keyspace@", 9, b"k"), b"__keyspace@9__:k");
    }
}
