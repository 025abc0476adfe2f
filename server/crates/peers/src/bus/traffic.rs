//! Counts the bytes that this node sends to each other node. Cloud providers charge for traffic between zones.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use parking_lot::Mutex;
use rondache_protocol::bus::identity::Identity;

/// Counts the bytes sent on each connection to another node. Bound: one counter for each connection that is open, or
/// was closed since the last `drain_sent_bytes`.
#[derive(Debug, Default)]
pub(crate) struct SentBytesCounters(Mutex<Vec<(Identity, Arc<AtomicU64>)>>);

impl SentBytesCounters {
    /// The counter for a new connection to `peer`.
    pub(super) fn new_counter(&self, peer: Identity) -> Arc<AtomicU64> {
        let meter = Arc::default();
        self.0.lock().push((peer, Arc::clone(&meter)));
        meter
    }

    /// Calls `add` for each connection, with the bytes sent since the previous drain. Drops the counters of closed
    /// connections.
    pub(crate) fn drain_sent_bytes(&self, mut add: impl FnMut(&Identity, u64)) {
        self.0.lock().retain(|(peer, meter)| {
            let is_open = Arc::strong_count(meter) > 1;
            add(peer, meter.swap(0, Relaxed));
            is_open
        });
    }
}
