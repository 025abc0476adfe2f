//! Frees flushed keys and large collections on a separate thread.
//!
//! The keys disappear at once, but their memory is freed a little later. If a write needs memory in the meantime, it
//! waits for this memory, and does not evict new keys instead.

use std::{
    collections::VecDeque,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use parking_lot::{Condvar, Mutex, MutexGuard};
use rondache_store::databases::Flushed;
use rondache_system::{
    clock,
    quota::{self, Priority},
};

use super::Memory;

/// The most batches of removed keys that wait for the `free` thread. Beyond that, callers free the keys themselves.
const QUEUE_LEN_MAX: usize = 64;

/// The thread ends after this time without work.
const THREAD_IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a write waits before it checks again whether there is room.
const PROGRESS_WAIT: Duration = Duration::from_millis(1);

/// The background thread that frees memory.
#[derive(Debug, Default)]
pub(super) struct LazyFree {
    work: Mutex<FreeQueue>,
    /// Wakes the thread: keys have arrived, or a write waits.
    needed: Condvar,
    progressed: Condvar,
}

#[derive(Debug, Default)]
struct FreeQueue {
    /// Removed keys that wait to be freed. Bound: [`QUEUE_LEN_MAX`].
    waiting: VecDeque<Flushed>,
    has_thread: bool,
    /// The number of removed keys whose memory is not freed yet.
    pending_keys: usize,
    freed_keys: usize,
}

impl LazyFree {
    pub(super) fn has_pending_keys(&self) -> bool {
        self.work.lock().pending_keys > 0
    }
}

impl Memory {
    /// Waits for a moment, or until more memory was freed. Returns `false` if nothing is being freed.
    pub(super) fn await_freeing(&self) -> bool {
        let mut work = self.freeing.work.lock();
        if work.pending_keys == 0 {
            return false;
        }

        let began_ns = clock::monotonic_ns();
        self.freeing.needed.notify_one();
        self.freeing.progressed.wait_for(&mut work, PROGRESS_WAIT);
        self.waits.freeing.count(began_ns, clock::monotonic_ns());
        true
    }

    /// Hands the keys to the `free` thread, which is started on demand. Frees them on the calling thread if that is
    /// quick, or if the queue is full.
    pub fn free_in_background(self: &Arc<Self>, flushed: Flushed) {
        if !flushed.is_slow_to_free() {
            return;
        }

        let mut work = self.freeing.work.lock();
        if !work.has_thread {
            let memory = self.clone();
            match thread::Builder::new().name("free".to_owned()).spawn(move || memory.free_until_idle()) {
                Ok(_) => work.has_thread = true,
                Err(error) => tracing::warn!(%error, "removed keys are freed on the spot"),
            }
        }

        if work.has_thread && work.waiting.len() < QUEUE_LEN_MAX {
            work.pending_keys += flushed.len();
            work.waiting.push_back(flushed);
            self.freeing.needed.notify_one();
        }
    }

    fn free_until_idle(&self) {
        let _visit = self.meter_current_thread();
        let mut work = self.freeing.work.lock();
        loop {
            self.freeing.needed.wait_while_for(&mut work, |work| work.waiting.is_empty(), THREAD_IDLE_TIMEOUT);
            let Some(flushed) = work.waiting.pop_front() else { break };
            let keys = flushed.len();
            MutexGuard::unlocked(&mut work, || self.free_in_parts(flushed));
            work.pending_keys -= keys;
            work.freed_keys += keys;
            self.report_freed_memory();
        }
        work.has_thread = false;
    }

    /// Frees the keys. Rests for a CPU quota, but only while no write needs their memory.
    fn free_in_parts(&self, flushed: Flushed) {
        let mut began = Instant::now();
        flushed.free(|| {
            self.report_freed_memory();
            let rest = quota::rest_after(began.elapsed(), Priority::Required);
            if !rest.is_zero() && self.headroom_bytes() > 0 {
                self.freeing.needed.wait_for(&mut self.freeing.work.lock(), rest);
            }
            began = Instant::now();
        });
    }

    fn report_freed_memory(&self) {
        self.publish_thread_usage();
        self.freeing.progressed.notify_all();
    }

    /// The numbers of keys that the thread has yet to free, and that it has freed.
    pub fn lazy_free_counts(&self) -> (usize, usize) {
        let work = self.freeing.work.lock();
        (work.pending_keys, work.freed_keys)
    }

    /// Resets the number of freed keys (`CONFIG RESETSTAT`).
    pub fn reset_freed_key_count(&self) {
        self.freeing.work.lock().freed_keys = 0;
    }
}
