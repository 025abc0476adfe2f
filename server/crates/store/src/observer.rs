//! The interface through which the store reports changes.

use std::sync::atomic::{AtomicU32, Ordering};

pub use rondache_common::options::EventClass;

/// The events that an observer wants.
///
/// Keyspaces read it with one relaxed load per change, under the shard's lock. So if a client first registers its
/// interest and then reads a key under that lock, it is notified of every later change, whichever thread makes it.
#[derive(Debug, Default)]
pub struct Interest(AtomicU32);

/// The bit for client-side caching. It shares a word with the bits of [`EventClass`].
const TRACKING_BIT: u32 = 1 << 31;

impl Interest {
    /// No notifications.
    pub const fn none() -> Self {
        Self(AtomicU32::new(0))
    }

    /// The event classes to report to [`Observer::on_keyspace_event`].
    #[inline]
    pub fn events(&self) -> EventClass {
        EventClass::from_bits_truncate(self.0.load(Ordering::Relaxed))
    }

    /// Whether any client uses client-side caching.
    #[inline]
    pub fn is_tracking(&self) -> bool {
        self.0.load(Ordering::Relaxed) & TRACKING_BIT != 0
    }

    /// Sets the event classes to report, from `notify-keyspace-events`. None are reported unless the setting also
    /// contains `K` or `E`.
    pub fn set_events(&self, events: EventClass) {
        let channels = EventClass::KEYSPACE | EventClass::KEYEVENT;
        let bits = if events.intersects(channels) { events.difference(channels).bits() } else { 0 };
        self.update(|old| old & TRACKING_BIT | bits);
    }

    /// Sets whether any client uses client-side caching.
    pub fn set_tracking(&self, tracking: bool) {
        self.update(|old| old & !TRACKING_BIT | if tracking { TRACKING_BIT } else { 0 });
    }

    fn update(&self, change: impl Fn(u32) -> u32) {
        // Cannot fail, because the closure never returns `None`.
        let _ = self.0.fetch_update(Ordering::AcqRel, Ordering::Acquire, |old| Some(change(old)));
    }
}

/// Receives changes while the shard is locked, and so in the order of execution. Implementations must be fast, and must
/// not access the store.
pub trait Observer: Sync {
    /// The events to report at present. Keyspaces keep the reference.
    fn interest(&self) -> &Interest;
    /// `key` was changed by the client `origin` (0: by no client). Cached values of clients are stale.
    fn on_key_invalidated(&self, origin: u64, db: usize, key: &[u8]);
    /// All keys of a database (`None`: of all databases) were changed or removed. All cached values of clients are
    /// stale.
    fn on_all_invalidated(&self, _origin: u64, _db: Option<usize>) {}
    /// A keyspace event of `key`.
    fn on_keyspace_event(&self, class: EventClass, event: &str, db: usize, key: &[u8]);
}

/// Ignores everything. For stores outside of a node: tests, benches, replicas.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoObserver;

impl Observer for NoObserver {
    fn interest(&self) -> &Interest {
        static NONE: Interest = Interest::none();
        &NONE
    }
    fn on_key_invalidated(&self, _origin: u64, _db: usize, _key: &[u8]) {}
    fn on_keyspace_event(&self, _class: EventClass, _event: &str, _db: usize, _key: &[u8]) {}
}
