//! The state of a node's snapshots, which commands and reports share with the threads that save and load them.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    time::{Duration, Instant},
};

use parking_lot::{Mutex, MutexGuard};
use rondache_cluster::restart::NodeRun;
use rondache_protocol::{bus::replicate::SlotPosition, time::UnixTime};
use tokio::sync::Notify;

/// A client that has not polled for the result of its SAVE for this long is assumed to be gone.
const SAVE_POLL_TIMEOUT: Duration = Duration::from_secs(2);

/// The shared state of saving and loading snapshots.
#[derive(Debug, Default)]
pub struct Snapshots {
    /// Requests to save, and their results.
    state: Mutex<State>,
    /// Wakes the task that saves.
    is_wanted: Notify,
    /// Locked while a file is written. Lock order: before all others.
    saving: Mutex<()>,
    /// Locked while the `.run` file, which identifies the node's latest run, is written.
    recording: Mutex<()>,
    /// Whether a file is being loaded.
    is_loading: AtomicBool,
    /// The length of the file that is being loaded.
    bytes_total: AtomicU64,
    /// The progress of the running load.
    bytes_loaded: AtomicU64,
    /// The number of keys that the running save has to write.
    keys_total: AtomicU64,
    /// The progress of the running save.
    keys_saved: AtomicU64,
    /// Whether the node may still need its snapshot from before the restart. No save may replace that file meanwhile.
    is_restarting: AtomicBool,
    /// Whether the cluster waits for members that may have snapshots.
    awaits_members: AtomicBool,
    /// Whether fewer nodes have met than a restart needs.
    lacks_nodes: AtomicBool,
}

/// The part of `Snapshots` that needs a lock.
#[derive(Debug, Default)]
pub struct State {
    /// Saves are numbered from 1. This is the last one that was asked for.
    pub wanted: u64,
    /// The number of the last save that has begun.
    pub begun: u64,
    /// The number of the last save whose point in time is fixed, so that later writes are not part of it.
    pub fixed: u64,
    /// The number of the last save that has ended.
    pub ended: u64,
    /// When the last save began.
    pub began: Option<Instant>,
    /// The duration of the last save.
    pub took: Option<Duration>,
    /// The error of the last save, if it failed.
    pub failure: Option<String>,
    /// The end of the last successful save.
    pub saved_at: Option<UnixTime>,
    /// The node's count of key changes when the last successful save began.
    pub saved_changes: u64,
    /// The keys that the last load has stored.
    pub loaded_keys: u64,
    /// The keys that the last load skipped because they had expired.
    pub expired_keys: u64,
    /// The node (`dir` id and generation) that the `.run` file named at startup, usually this node before its restart.
    /// At shutdown, an unknown generation in that file means that another node uses the same directory. This one counts
    /// as known, because it stays in the file if this node fails to rewrite it.
    pub run_at_start: Option<NodeRun>,
    /// `Some(true)` after a SHUTDOWN that saves, `Some(false)` after SHUTDOWN NOSAVE, and otherwise `None`.
    pub saves_at_end: Option<bool>,
    /// Whether the node has left a running cluster, or has stopped together with all members.
    pub parting: Option<ClusterExit>,
    /// For each client that waits for a save: the save's number, and when the client last polled. Bound: the
    /// connections.
    waiting: BTreeMap<u64, (u64, Instant)>,
}

/// How a node has left its cluster.
#[derive(Debug)]
pub enum ClusterExit {
    /// The node has left, and these members keep running.
    Left(Vec<NodeRun>),
    /// The whole cluster has stopped.
    Stopped(Stopped),
}

/// The outcome of a stop of all members.
#[derive(Debug, Default)]
pub struct Stopped {
    /// The members that have stopped together, including this node.
    pub members: Vec<NodeRun>,
    /// See [`Header::absent`](rondache_cluster::restart::SnapshotHeader::absent).
    pub absent: Vec<NodeRun>,
    /// Whether the members that stopped lacked a quorum.
    pub is_minority: bool,
    /// The final replication positions of the slots that other members own.
    pub positions: BTreeMap<u16, SlotPosition>,
}

impl State {
    /// Whether a save runs, or is about to.
    pub fn is_saving(&self) -> bool {
        self.wanted.max(self.begun) > self.ended
    }

    /// Whether a save runs that this client does not wait for.
    pub fn is_saving_for_others(&self, client: u64) -> bool {
        self.is_saving() && !self.waiting.contains_key(&client)
    }
}

impl Snapshots {
    /// Asks for a save that begins after this call. Returns its number.
    pub fn request_save(&self, state: &mut State) -> u64 {
        state.wanted = state.begun + 1;
        self.is_wanted.notify_one();
        state.wanted
    }

    /// Requests a save on a client's first call. Returns `None` until that save has ended, and then the result of the
    /// latest save.
    pub fn poll_save_finished(&self, client: u64) -> Option<Result<(), String>> {
        self.poll_save_until(client, |state| state.ended)
    }

    /// Requests a save on a client's first call. Returns `None` until the snapshot's point in time is fixed, or the
    /// save has ended.
    pub fn poll_save_started(&self, client: u64) -> Option<()> {
        self.poll_save_until(client, |state| state.fixed.max(state.ended)).map(drop)
    }

    fn poll_save_until(&self, client: u64, reached: fn(&State) -> u64) -> Option<Result<(), String>> {
        let state = &mut *self.state.lock();
        state.waiting.retain(|_, (_, asked)| asked.elapsed() < SAVE_POLL_TIMEOUT);
        let number = state.waiting.remove(&client).map_or_else(|| self.request_save(state), |(number, _)| number);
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

    /// Waits until a save is asked for.
    pub async fn wait_until_wanted(&self) {
        self.is_wanted.notified().await;
    }

    /// Admits one writer of the snapshot at a time. Lock order: before all others.
    pub fn lock_snapshot_file(&self) -> MutexGuard<'_, ()> {
        self.saving.lock()
    }

    /// Admits one writer of the `.run` file at a time.
    pub fn lock_run_file(&self) -> MutexGuard<'_, ()> {
        self.recording.lock()
    }

    /// Publishes whether a file is being loaded.
    pub fn publish_is_loading(&self, is_loading: bool) {
        self.is_loading.store(is_loading, Relaxed);
    }

    /// Ends the loading. Returns whether a file was being loaded.
    pub fn end_loading(&self) -> bool {
        self.is_loading.swap(false, Relaxed)
    }

    /// Records the length of the file that is being loaded.
    pub fn begin_file(&self, len: u64) {
        self.bytes_total.store(len, Relaxed);
    }

    /// Counts loaded bytes, and returns the earlier count.
    pub fn count_loaded(&self, bytes: u64) -> u64 {
        self.bytes_loaded.fetch_add(bytes, Relaxed)
    }

    /// The loaded bytes, and the file's length.
    pub fn load_progress(&self) -> (u64, u64) {
        (self.bytes_loaded.load(Relaxed), self.bytes_total.load(Relaxed))
    }

    /// Records how many keys the running save has to write.
    pub fn expect_keys(&self, keys: u64) {
        self.keys_total.store(keys, Relaxed);
    }

    /// Records how many keys the running save has written.
    pub fn note_keys_saved(&self, keys: u64) {
        self.keys_saved.store(keys, Relaxed);
    }

    /// The keys that the running save has written, and those that it has to write.
    pub fn save_progress(&self) -> (u64, u64) {
        (self.keys_saved.load(Relaxed), self.keys_total.load(Relaxed))
    }

    /// Protects the snapshot from before the restart: no save may replace it.
    pub fn begin_restart(&self) {
        self.is_restarting.store(true, Relaxed);
    }

    /// Allows saves again. Returns whether the node was restarting.
    pub fn end_restart(&self) -> bool {
        self.is_restarting.swap(false, Relaxed)
    }

    /// Whether the node may still need its snapshot from before the restart.
    pub fn is_restarting(&self) -> bool {
        self.is_restarting.load(Relaxed)
    }

    /// Publishes whether the cluster waits for members that may have snapshots.
    pub fn publish_awaits_members(&self, awaits_members: bool) {
        self.awaits_members.store(awaits_members, Relaxed);
    }

    /// Whether the cluster waits for members that may have snapshots.
    pub fn awaits_members(&self) -> bool {
        self.awaits_members.load(Relaxed)
    }

    /// Publishes whether fewer nodes have met than a restart needs.
    pub fn publish_lacks_nodes(&self, lacks_nodes: bool) {
        self.lacks_nodes.store(lacks_nodes, Relaxed);
    }

    /// Whether fewer nodes have met than a restart needs.
    pub fn lacks_nodes(&self) -> bool {
        self.lacks_nodes.load(Relaxed)
    }

    /// Locks the requests to save, and their results.
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Whether a thread holds [`Self::lock_snapshot_file`].
    pub fn is_writing_file(&self) -> bool {
        self.saving.is_locked()
    }
}
