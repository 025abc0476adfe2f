//! Requests for a new topology.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use rondache_protocol::resp::value::Value;
use tokio::{sync::Notify, time::timeout};

use crate::config::observer::ConnectionObserver;

/// The kind of push message that a node sends when slots move. Connections request it with `CLIENT CAPA`.
const TOPOLOGY_PUSH_KIND: &[u8] = b"topology";

/// Wakes the background task that reads the slot table again.
#[derive(Default)]
pub(crate) struct RefreshTrigger {
    wanted: Notify,
    is_wanted: AtomicBool,
    /// Whether the task that refreshes the slot table has been started and has not ended.
    pub(crate) is_task_running: AtomicBool,
}

/// Refreshes the topology when a node reports a change or a connection ends, so that no call has to fail first.
impl ConnectionObserver for RefreshTrigger {
    fn on_push_message(&self, kind: &[u8], _: &[Value]) {
        if kind == TOPOLOGY_PUSH_KIND {
            self.request();
        }
    }

    fn on_disconnect(&self) {
        self.request();
    }
}

impl RefreshTrigger {
    /// Requests a refresh.
    pub(crate) fn request(&self) {
        // Load first, because a swap is a write. Many callers request a refresh at the same time, and their writes
        // would compete for the cache line.
        if !self.is_wanted.load(Ordering::Relaxed) && !self.is_wanted.swap(true, Ordering::Relaxed) {
            self.wanted.notify_one();
        }
    }

    /// Waits until a refresh is requested, at most for `limit`.
    pub(crate) async fn wait_for_request(&self, limit: Duration) {
        let _ = timeout(limit, self.wanted.notified()).await;
        self.is_wanted.store(false, Ordering::Relaxed);
    }
}
