//! Counts the clients' work, so that a test can wait for it.

use std::sync::atomic::{
    AtomicU64, AtomicUsize,
    Ordering::{Relaxed, SeqCst},
};

use tokio::sync::Notify;

/// Counts the clients' steps (finished requests), and how many clients are still working.
#[derive(Debug)]
pub struct Progress {
    done: AtomicU64,
    working: AtomicUsize,
    /// The value of `done` that `wait_for_steps` waits for, or `u64::MAX` if no test is waiting.
    wanted: AtomicU64,
    reached: Notify,
}

impl Progress {
    /// Progress of this many clients.
    pub fn new(clients: usize) -> Self {
        Self {
            done: AtomicU64::new(0),
            working: AtomicUsize::new(clients),
            wanted: AtomicU64::new(u64::MAX),
            reached: Notify::new(),
        }
    }

    /// Records that a client has finished one request.
    pub fn record_step(&self) {
        // `SeqCst` prevents a lost wake-up: either this call sees the new `wanted`, or `wait_for_steps` sees this step
        // in `done`.
        if self.done.fetch_add(1, SeqCst) + 1 >= self.wanted.load(SeqCst) {
            self.reached.notify_waiters();
        }
    }

    /// Records that a client has ended.
    pub fn record_client_end(&self) {
        self.working.fetch_sub(1, SeqCst);
        self.reached.notify_waiters();
    }

    /// The number of steps so far.
    pub fn steps_done(&self) -> u64 {
        self.done.load(Relaxed)
    }

    /// Pauses a client between two requests, unless the test is waiting for them. The cluster then gets the CPU
    /// for the work that the test does wait for.
    pub async fn pace(&self) {
        if self.wanted.load(Relaxed) == u64::MAX {
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }
    }

    /// Waits for `count` more steps, or until no client is working any more. Only one caller at a time is supported.
    pub async fn wait_for_steps(&self, count: u64) {
        let wanted = self.done.load(SeqCst) + count;
        self.wanted.store(wanted, SeqCst);
        loop {
            let reached = self.reached.notified();
            if self.done.load(SeqCst) >= wanted || self.working.load(SeqCst) == 0 {
                break;
            }
            reached.await;
        }
        self.wanted.store(u64::MAX, SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[tokio::test]
    async fn wait_ends_with_the_last_wanted_step() {
        let progress = Arc::new(Progress::new(1));
        progress.record_step();
        let waiting = tokio::spawn({
            let progress = progress.clone();
            async move { progress.wait_for_steps(2).await }
        });
        while progress.wanted.load(SeqCst) == u64::MAX {
            tokio::task::yield_now().await;
        }

        progress.record_step();
        assert!(!waiting.is_finished());

        progress.record_step();
        waiting.await.unwrap();
        assert_eq!(progress.steps_done(), 3);
    }

    #[tokio::test]
    async fn wait_ends_when_all_clients_have_ended() {
        let progress = Progress::new(2);
        progress.record_client_end();
        progress.record_client_end();
        progress.wait_for_steps(1).await;
    }
}
