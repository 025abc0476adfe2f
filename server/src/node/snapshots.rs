//! The state of a node's snapshots, which commands and reports share with the threads that save and load them.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use rondache_protocol::bus::replicate::SlotPosition;
use tokio::sync::Notify;

use crate::cluster::restart::Run;

/// A client that has not asked for the result of its SAVE for this long is gone.
const ABANDONED_AFTER: Duration = Duration::from_secs(2);

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Snapshots {
    pub(crate) state: Mutex<State>,
    /// Wakes the task that saves.
    pub(crate) is_wanted: Notify,
    /// Locked while a file is written. Lock order: before all others.
    pub(crate) saving: Mutex<()>,
    /// Whether a file is being loaded.
    pub(crate) is_loading: AtomicBool,
    /// The length of that file, and the bytes that were read.
    pub(crate) bytes_total: AtomicU64,
    pub(crate) bytes_loaded: AtomicU64,
    /// The keys of the running save, and those that are written.
    pub(crate) keys_total: AtomicU64,
    pub(crate) keys_saved: AtomicU64,
    /// Whether the files from before the start may still be needed. No snapshot may replace them then.
    pub(crate) is_restarting: AtomicBool,
    /// Whether the cluster waits for members that may have snapshots.
    pub(crate) awaits_members: AtomicBool,
}

/// The part behind the lock.
#[derive(Debug, Default)]
pub(crate) struct State {
    /// Saves are numbered from 1. These are the last one that was asked for, that has begun, and that has ended.
    pub(crate) wanted: u64,
    pub(crate) begun: u64,
    pub(crate) ended: u64,
    /// When the last save began, and how long the last one took that has ended.
    pub(crate) began: Option<Instant>,
    pub(crate) took: Option<Duration>,
    /// Why that one has failed.
    pub(crate) failure: Option<String>,
    /// The last good save: its end (Unix time in ms), and the node's count of changes at its beginning.
    pub(crate) saved_ms: Option<u64>,
    pub(crate) saved_changes: u64,
    /// The keys of the file that was loaded: those that were taken, and those that had expired.
    pub(crate) loaded_keys: u64,
    pub(crate) expired_keys: u64,
    /// SHUTDOWN SAVE or NOSAVE.
    pub(crate) saves_at_end: Option<bool>,
    /// How the node has parted from its cluster.
    pub(crate) parting: Option<Parting>,
    /// For each client that waits: its save, and when it last asked. Bound: the connections.
    waiting: BTreeMap<u64, (u64, Instant)>,
}

/// How a node has parted from its cluster.
#[derive(Debug)]
pub(crate) enum Parting {
    /// These members stay.
    Left(Vec<Run>),
    /// No member stays.
    Stopped(Stopped),
}

/// The outcome of a stop of all members.
#[derive(Debug, Default)]
pub(crate) struct Stopped {
    /// Those that have stopped together, this one included.
    pub(crate) members: Vec<Run>,
    /// See [`Header::absent`](crate::cluster::restart::Header::absent).
    pub(crate) absent: Vec<Run>,
    /// Whether the members were no quorum.
    pub(crate) is_minority: bool,
    /// The last positions of the others' slots.
    pub(crate) positions: BTreeMap<u16, SlotPosition>,
}

impl State {
    pub(crate) fn is_saving(&self) -> bool {
        self.wanted.max(self.begun) > self.ended
    }
}

impl Snapshots {
    /// Asks for a save that begins after this call. Returns its number.
    pub(crate) fn request(&self, state: &mut State) -> u64 {
        state.wanted = state.begun + 1;
        self.is_wanted.notify_one();
        state.wanted
    }

    /// Asks for a save at a client's first call. Returns its result once it has ended.
    pub(crate) fn poll(&self, client: u64) -> Option<Result<(), String>> {
        let state = &mut *self.state.lock();
        state.waiting.retain(|_, (_, asked)| asked.elapsed() < ABANDONED_AFTER);
        let number = state.waiting.remove(&client).map_or_else(|| self.request(state), |(number, _)| number);
        if state.ended < number {
            state.waiting.insert(client, (number, Instant::now()));
            return None;
        }
        Some(state.failure.clone().map_or(Ok(()), Err))
    }

    #[inline]
    pub(crate) fn is_loading(&self) -> bool {
        self.is_loading.load(Relaxed)
    }
}
