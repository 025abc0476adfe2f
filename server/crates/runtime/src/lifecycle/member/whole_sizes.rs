//! Measures the whole databases that this node holds, so that the placement can take their bytes into account.

use std::time::{Duration, Instant};

use rondache_node::Node;
use rondache_store::{DATABASES, SHARDS};

/// A whole database's size is gossiped again only when it has changed by more than `maxmemory` divided by this. The
/// step is large because each announcement may move slots.
const REANNOUNCE_MAXMEMORY_DIVISOR: u64 = 12;
/// How long the measurement waits for shards that commands have locked.
const LOCK_TIMEOUT: Duration = Duration::from_millis(2);

#[derive(Clone, Copy, Debug, Default)]
struct DatabaseSize {
    slot: u16,
    /// A moving average of the estimates, because each comes from a sample.
    bytes: u64,
    announced_bytes: u64,
}

/// The estimated size of each whole database (one whose keys are all in one slot), by database number.
#[derive(Debug, Default)]
pub(super) struct WholeDatabaseSizes([DatabaseSize; DATABASES]);

impl WholeDatabaseSizes {
    /// Updates the size estimates. Call it about once a second.
    pub(super) fn measure(&mut self, node: &Node) {
        let step = node.settings.load().maxmemory_bytes / REANNOUNCE_MAXMEMORY_DIVISOR;
        let deadline = Instant::now() + LOCK_TIMEOUT;
        let mut rng = fastrand::Rng::new();
        for (db, size) in self.0.iter_mut().enumerate().filter(|_| step > 0) {
            let Some(slot) = node.store.database(db).whole_slot() else { continue };
            let Some(shard) = node.store.lock_until(usize::from(slot) % SHARDS, deadline) else { continue };
            let bytes = shard.db(db).map_or(0, |db| db.estimate_bytes(&mut rng)) as u64;
            size.slot = slot;
            size.bytes = if bytes == 0 { 0 } else { size.bytes.midpoint(bytes) };
            if size.bytes == 0 || size.bytes.abs_diff(size.announced_bytes) > step {
                size.announced_bytes = size.bytes;
            }
        }
    }

    /// The slot and the size in bytes of each whole database that is large enough to be announced to the cluster.
    pub(super) fn announced_sizes(&self) -> Vec<(u16, u64)> {
        self.0.iter().map(|size| (size.slot, size.announced_bytes)).filter(|(_, bytes)| *bytes > 0).collect()
    }
}
