//! Requests for a new topology.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use rondache_protocol::resp::value::Value;
use tokio::{sync::Notify, time::timeout};

use crate::config::observer::ConnectionObserver;

/// The push message for changed owners. Connections request it with `CLIENT CAPA`.
const TOPOLOGY_PUSH_KIND: &[u8] = b"topology";

/// Triggers refreshes. A single task executes them.
#[derive(Default)]
pub(crate) struct RefreshTrigger {
    wanted: Notify,
    is_wanted: AtomicBool,
    /// Whether the task is running.
    pub(crate) runs: AtomicBool,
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
        // If a refresh is already requested, this only reads one cache line.
        if !self.is_wanted.load(Ordering::Relaxed) && !self.is_wanted.swap(true, Ordering::Relaxed) {
            self.wanted.notify_one();
        }
    }

    /// Waits for a request, at most for this time.
    pub(crate) async fn wait_for_request(&self, limit: Duration) {
        let _ = timeout(limit, self.wanted.notified()).await;
        self.is_wanted.store(false, Ordering::Relaxed);
    }
}
