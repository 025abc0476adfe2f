//! Collects the results of attempts to connect to other members. Any thread reports them, and the cluster thread uses
//! them for failure detection.

use parking_lot::Mutex;
use rondache_protocol::bus::identity::Identity;
use tokio::sync::Notify;

/// The maximum number of queued results. Further ones are dropped, because attempts are repeated.
const QUEUED_RESULTS_MAX: usize = 1024;

/// The result of an attempt to connect to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConnectOutcome {
    /// The member was reached directly.
    Direct,
    /// The member was reached through a third node.
    Relayed,
    /// There was no reply, or the connection broke.
    Silent,
    /// The connection was refused, or another node has the address.
    Refused,
}

/// The connection results that the cluster thread has not taken yet.
#[derive(Debug, Default)]
pub(crate) struct ConnectOutcomeQueue {
    found: Mutex<Vec<(Identity, ConnectOutcome)>>,
    has_news: Notify,
}

impl ConnectOutcomeQueue {
    pub(super) fn push(&self, to: Identity, path: ConnectOutcome) {
        let mut found = self.found.lock();
        if found.len() < QUEUED_RESULTS_MAX {
            found.push((to, path));
        }
        self.has_news.notify_one();
    }

    /// Waits for connection results, and takes them. Only one task may wait.
    pub(crate) async fn take(&self) -> Vec<(Identity, ConnectOutcome)> {
        self.has_news.notified().await;
        std::mem::take(&mut self.found.lock())
    }
}
