//! Passes log lines to a thread of their own, so that a disk or a pipe that hangs stops no other thread.
//!
//! A thread that logs waits briefly until its line is written, so the line is usually out before a crash, or before the
//! reply that follows it. While the output is behind, no thread waits. The two buffers are allocated once, because the
//! writing thread belongs to no node, and its memory is not metered.

use std::{
    io,
    time::{Duration, Instant},
};

use parking_lot::{Condvar, Mutex, MutexGuard};

/// The queue's capacity. Lines that do not fit are dropped and counted.
const QUEUE_BYTES_MAX: usize = 64 * 1024;
/// How long a logging thread waits for its line to be written.
const LINE_WRITE_TIMEOUT: Duration = Duration::from_millis(20);
/// How long the process waits at exit for the remaining lines to be written.
const EXIT_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

struct Queue {
    lines: Vec<u8>,
    dropped: u64,
    /// Since when there have been unwritten lines.
    busy_since: Option<Instant>,
    /// When the running write began.
    writing_since: Option<Instant>,
}

static QUEUE: Mutex<Queue> = Mutex::new(Queue { lines: Vec::new(), dropped: 0, busy_since: None, writing_since: None });
static QUEUE_CHANGED: Condvar = Condvar::new();

/// A writer that queues log lines. Each write must be one whole line.
pub(super) struct QueueWriter;

impl io::Write for QueueWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut queue = QUEUE.lock();
        if queue.lines.len() + line.len() > QUEUE_BYTES_MAX {
            queue.dropped += 1;
        } else {
            queue.lines.extend_from_slice(line);
        }
        let until = *queue.busy_since.get_or_insert_with(Instant::now) + LINE_WRITE_TIMEOUT;
        QUEUE_CHANGED.notify_all();
        QUEUE_CHANGED.wait_while_until(&mut queue, |queue| queue.busy_since.is_some(), until);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns the closure that the log thread runs.
pub(super) fn log_thread_body(write: impl Fn(&[u8]) -> io::Result<()>) -> impl FnOnce() {
    QUEUE.lock().lines.reserve_exact(QUEUE_BYTES_MAX);
    move || {
        let mut lines = Vec::with_capacity(QUEUE_BYTES_MAX);
        let mut queue = QUEUE.lock();
        loop {
            QUEUE_CHANGED.wait_while(&mut queue, |queue| queue.busy_since.is_none());
            std::mem::swap(&mut lines, &mut queue.lines);
            queue.writing_since = Some(Instant::now());
            let dropped = std::mem::take(&mut queue.dropped);

            MutexGuard::unlocked(&mut queue, || {
                // Ignore write errors, such as a full disk: they could not be logged either.
                let _ = write(&lines);
                if dropped > 0 {
                    tracing::warn!("{dropped} lines of the log were dropped, because it could not be written in time");
                }
            });

            lines.clear();
            queue.writing_since = None;
            if queue.lines.is_empty() {
                queue.busy_since = None;
                QUEUE_CHANGED.notify_all();
            }
        }
    }
}

/// How long the current write to the log has been blocked.
pub fn current_write_duration() -> Duration {
    QUEUE.lock().writing_since.map(|since| since.elapsed()).unwrap_or_default()
}

/// Waits for the last lines, before the process ends.
pub fn flush() {
    QUEUE_CHANGED.wait_while_for(&mut QUEUE.lock(), |queue| queue.busy_since.is_some(), EXIT_FLUSH_TIMEOUT);
}
