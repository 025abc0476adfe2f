//! Frees flushed keys on a separate thread.
//!
//! The keys disappear at once, but their memory is freed a little later. If a write needs memory in the meantime, it
//! waits for this memory, and does not evict new keys instead.

use std::{sync::Arc, thread, time::Duration};

use parking_lot::{Condvar, Mutex};
use rondache_store::databases::Flushed;

use super::Memory;

/// Up to this many keys are freed on the calling thread, which takes less time than starting another one.
const FREED_INLINE_MAX: usize = 10_000;

/// How long a write waits before it checks again whether there is room.
const PROGRESS_WAIT: Duration = Duration::from_millis(1);

/// The background threads that free memory.
#[derive(Debug, Default)]
pub(super) struct Freeing {
    running: Mutex<usize>,
    progressed: Condvar,
}

/// Counts one such thread, from before its start to its end.
struct Running(Arc<Memory>);

impl Running {
    fn begin(memory: &Arc<Memory>) -> Self {
        *memory.freeing.running.lock() += 1;
        Self(memory.clone())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        *self.0.freeing.running.lock() -= 1;
        self.0.freeing.progressed.notify_all();
    }
}

impl Freeing {
    pub(super) fn is_running(&self) -> bool {
        *self.running.lock() > 0
    }

    /// Waits for a moment, or until more memory was freed. Returns `false` if nothing is being freed.
    pub(super) fn await_progress(&self) -> bool {
        let mut running = self.running.lock();
        if *running == 0 {
            return false;
        }
        self.progressed.wait_for(&mut running, PROGRESS_WAIT);
        true
    }
}

impl Memory {
    /// Frees flushed keys on a separate thread, if there are many.
    pub(crate) fn free_in_background(self: &Arc<Self>, flushed: Flushed) {
        if flushed.len() <= FREED_INLINE_MAX {
            return;
        }
        let running = Running::begin(self);
        // If no thread can be started, the closure is dropped. That frees the keys on this thread.
        let started = thread::Builder::new().name("free".to_owned()).spawn(move || {
            let memory = &running.0;
            let visit = memory.visit();
            flushed.free(|| {
                memory.publish();
                memory.freeing.progressed.notify_all();
            });
            drop(visit);
        });
        if let Err(error) = started {
            tracing::warn!(%error, "flushed keys were freed on the spot");
        }
    }
}
