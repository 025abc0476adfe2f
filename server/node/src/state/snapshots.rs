//! The state of a node's snapshots, which commands and reports share with the threads that save and load them.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use rondache_cluster::restart::Run;
use rondache_protocol::bus::replicate::SlotPosition;
use tokio::sync::Notify;

/// A client that has not asked for the result of its SAVE for this long is gone.
const ABANDONED_AFTER: Duration = Duration::from_secs(2);

/// See the module.
#[derive(Debug, Default)]
pub struct Snapshots {
    /// Requests to save, and their results.
    pub state: Mutex<State>,
    /// Wakes the task that saves.
    pub is_wanted: Notify,
    /// Locked while a file is written. Lock order: before all others.
    pub saving: Mutex<()>,
    /// Locked while the `.run` file is written.
    pub recording: Mutex<()>,
    /// Whether a file is being loaded.
    pub is_loading: AtomicBool,
    /// The length of that file.
    pub bytes_total: AtomicU64,
    /// The progress of the running load.
    pub bytes_loaded: AtomicU64,
    /// The keys of the running save.
    pub keys_total: AtomicU64,
    /// The progress of the running save.
    pub keys_saved: AtomicU64,
    /// Whether the files from before the start may still be needed. No snapshot may replace them then.
    pub is_restarting: AtomicBool,
    /// Whether the cluster waits for members that may have snapshots.
    pub awaits_members: AtomicBool,
}

/// The part behind the lock.
#[derive(Debug, Default)]
pub struct State {
    /// Saves are numbered from 1. This is the last one that was asked for.
    pub wanted: u64,
    /// The number of the last save that has begun.
    pub begun: u64,
    /// The number of the last save whose content is fixed.
    pub fixed: u64,
    /// The number of the last save that has ended.
    pub ended: u64,
    /// When the last save began.
    pub began: Option<Instant>,
    /// The duration of the last save.
    pub took: Option<Duration>,
    /// Why that one has failed.
    pub failure: Option<String>,
    /// The end of the last successful save (Unix time).
    pub saved_ms: Option<u64>,
    /// The node's count of changes when that save began.
    pub saved_changes: u64,
    /// The keys that the last load has stored.
    pub loaded_keys: u64,
    /// The keys that the last load skipped because they had expired.
    pub expired_keys: u64,
    /// The run that the `.run` file named at the start. It still does if the file cannot be written.
    pub run_at_start: Option<Run>,
    /// SHUTDOWN SAVE or NOSAVE.
    pub saves_at_end: Option<bool>,
    /// How the node has parted from its cluster.
    pub parting: Option<Parting>,
    /// For each client that waits: its save, and when it last asked. Bound: the connections.
    waiting: BTreeMap<u64, (u64, Instant)>,
}

/// How a node has parted from its cluster.
#[derive(Debug)]
pub enum Parting {
    /// These members stay.
    Left(Vec<Run>),
    /// No member stays.
    Stopped(Stopped),
}

/// The outcome of a stop of all members.
#[derive(Debug, Default)]
pub struct Stopped {
    /// Those that have stopped together, this one included.
    pub members: Vec<Run>,
    /// See [`Header::absent`](rondache_cluster::restart::Header::absent).
    pub absent: Vec<Run>,
    /// Whether the members were no quorum.
    pub is_minority: bool,
    /// The last positions of the others' slots.
    pub positions: BTreeMap<u16, SlotPosition>,
}

impl State {
    /// Whether a save runs, or is about to.
    pub fn is_saving(&self) -> bool {
        self.wanted.max(self.begun) > self.ended
    }

    /// Whether a save runs that this client does not wait for.
    pub fn is_saving_without(&self, client: u64) -> bool {
        self.is_saving() && !self.waiting.contains_key(&client)
    }
}

impl Snapshots {
    /// Asks for a save that begins after this call. Returns its number.
    pub fn request(&self, state: &mut State) -> u64 {
        state.wanted = state.begun + 1;
        self.is_wanted.notify_one();
        state.wanted
    }

    /// Asks for a save at a client's first call. Returns its result once it has ended.
    pub fn poll(&self, client: u64) -> Option<Result<(), String>> {
        self.poll_until(client, |state| state.ended)
    }

    /// As [`Snapshots::poll`], until later writes cannot get into the snapshot any more.
    pub fn poll_begin(&self, client: u64) -> Option<()> {
        self.poll_until(client, |state| state.fixed.max(state.ended)).map(drop)
    }

    fn poll_until(&self, client: u64, reached: fn(&State) -> u64) -> Option<Result<(), String>> {
        let state = &mut *self.state.lock();
        state.waiting.retain(|_, (_, asked)| asked.elapsed() < ABANDONED_AFTER);
        let number = state.waiting.remove(&client).map_or_else(|| self.request(state), |(number, _)| number);
        if reached(state) < number {
            state.waiting.insert(client, (number, Instant::now()));
            return None;
        }
        Some(state.failure.clone().map_or(Ok(()), Err))
    }

    /// Whether a snapshot is being loaded.
    #[inline]
    pub fn is_loading(&self) -> bool {
        self.is_loading.load(Relaxed)
    }
}
