//! After missed changes, sends each client the names of all keys that it may have cached.
//!
//! Any key can be stale then: the table knows neither a key's database nor the node that served the read. Each name
//! gets a message of its own, because Redis sends several only in broadcast mode.
//!
//! A full table has more names than a client's output limit allows. So the sweep goes in steps, and skips a client
//! whose mailbox has no room. That client's keys wait in the table for another pass.

use std::{collections::BTreeSet, time::Duration};

use super::{Tracking, table::PARTITION_COUNT, tracker::InvalidatedKeys};

/// A step ends with the partition in which it has visited this many pairs of a key and a client.
const PAIRS_PER_STEP: usize = 4096;

/// The pause between two steps, in which the connections send their messages.
const STEP_PAUSE: Duration = Duration::from_millis(1);

/// How often the skipped clients are checked for room.
const ROOM_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The progress of the sweep.
#[derive(Debug, Default)]
pub(super) struct Sweep {
    next_partition: usize,
    /// The number of partitions that the current pass has yet to visit.
    partitions_left: usize,
    /// The ids of the clients that need another pass. Bound: the clients in the table.
    skipped_clients: BTreeSet<u64>,
}

impl Sweep {
    /// A pass begins where the last one stopped, so that frequent restarts starve no partition.
    fn begin_pass(&mut self) {
        self.partitions_left = PARTITION_COUNT;
        self.skipped_clients.clear();
    }
}

impl Tracking {
    /// Begins to invalidate all reads so far. The first step runs at once, and completes the sweep of a small table.
    pub(super) fn begin_sweep(&self) {
        self.table.begin_generation();
        self.sweep.lock().begin_pass();

        if self.advance_sweep().is_some() {
            self.sweep_started.notify_one();
        }
    }

    /// Completes the sweeps that need more than one step. Never returns.
    pub async fn run_sweeps(&self) {
        loop {
            self.sweep_started.notified().await;
            while let Some(pause) = self.advance_sweep() {
                tokio::time::sleep(pause).await;
            }
        }
    }

    /// Runs one step, and returns the pause before the next. `None`: the sweep is complete.
    fn advance_sweep(&self) -> Option<Duration> {
        let limit = self.live.pubsub_output_limit();
        let mut sweep = self.sweep.lock();

        if sweep.partitions_left == 0 {
            let is_full = |id: &u64| self.key_tracker(*id).is_some_and(|tracker| !tracker.has_room(&limit));
            if sweep.skipped_clients.iter().all(is_full) {
                return (!sweep.skipped_clients.is_empty()).then_some(ROOM_CHECK_INTERVAL);
            }
            sweep.begin_pass();
        }

        let mut visited = 0;
        while sweep.partitions_left > 0 && visited < PAIRS_PER_STEP {
            visited += self.table.sweep_partition(sweep.next_partition, |id, key| {
                let Some(tracker) = self.key_tracker(id) else { return true };
                let has_room = tracker.has_room(&limit);
                if has_room {
                    tracker.send(InvalidatedKeys::Key(key), &limit);
                } else {
                    sweep.skipped_clients.insert(id);
                }
                has_room
            });
            sweep.next_partition = (sweep.next_partition + 1) % PARTITION_COUNT;
            sweep.partitions_left -= 1;
        }

        let is_complete = sweep.partitions_left == 0 && sweep.skipped_clients.is_empty();
        (!is_complete).then_some(STEP_PAUSE)
    }
}
