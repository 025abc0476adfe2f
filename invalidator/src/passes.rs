//! Deletes the keys of each batch of changes three times, and then confirms its WAL position to PostgreSQL.
//!
//! ```text
//! stream ─► delete ─► queue ─► visible? delete ─► queue ─► a second later: delete ─► confirm
//! ```
//!
//! The first pass removes stale values as early as possible. The second removes values that were loaded while queries
//! still saw the old row. The third removes values whose load was still running during the second pass. Batches keep
//! their order, and any error ends all passes.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeSet, VecDeque},
    convert::Infallible,
    time::Duration,
};

use tokio::{
    sync::{Notify, Semaphore, SemaphorePermit},
    time::{Instant, sleep, sleep_until},
};

use crate::{
    Result,
    cache::Cache,
    changes::{Batch, ChangeStream},
    config::Config,
    connection::{Lsn, Reader, Writer},
    servers::Servers,
    visibility::{CommitVisibility, POLL_INTERVAL},
};

pub(crate) const THIRD_PASS_DELAY: Duration = Duration::from_secs(1);
const CONFIRM_INTERVAL: Duration = Duration::from_millis(250);
/// The memory limit for batches that await their second or third deletion. Further changes wait in the WAL.
const QUEUED_BYTES_MAX: usize = 32 << 20;

struct QueuedBatch<'a> {
    batch: Batch<'a>,
    due: Instant,
    _room: SemaphorePermit<'a>,
}

#[derive(Default)]
struct DelayQueue<'a> {
    entries: RefCell<VecDeque<QueuedBatch<'a>>>,
    pushed: Notify,
}

impl<'a> DelayQueue<'a> {
    fn push(&self, entry: QueuedBatch<'a>) {
        self.entries.borrow_mut().push_back(entry);
        self.pushed.notify_one();
    }

    /// Returns the first batch slightly after its scheduled time. More batches may be ready by then, so that their keys
    /// can be deleted together.
    async fn pop_when_due(&self) -> QueuedBatch<'a> {
        loop {
            let first = self.entries.borrow_mut().pop_front();
            if let Some(entry) = first {
                sleep_until(entry.due + POLL_INTERVAL).await;
                return entry;
            }
            self.pushed.notified().await;
        }
    }

    /// Returns `first`, and pops the following entries as long as their time has come and `is_ready` accepts them.
    fn take_due_group(&self, first: QueuedBatch<'a>, is_ready: impl Fn(&Batch<'_>) -> bool) -> Vec<QueuedBatch<'a>> {
        let mut entries = self.entries.borrow_mut();
        let now = Instant::now();
        let count = entries.iter().take_while(|entry| entry.due <= now && is_ready(&entry.batch)).count();
        [first].into_iter().chain(entries.drain(..count)).collect()
    }
}

pub(crate) async fn run(
    config: &Config,
    servers: &Servers<'_>,
    cache: &Cache<'_>,
    (reader, writer): (Reader, Writer),
) -> Result<Infallible> {
    let mut changes = ChangeStream::new(config, servers, reader).await?;
    let mut visibility = CommitVisibility::new(servers).await?;
    let room = Semaphore::new(QUEUED_BYTES_MAX);
    let deleted_once = DelayQueue::default();
    let deleted_twice = DelayQueue::default();
    let done = Cell::new(0);

    // A prefix takes a visit of all keys, so the passes leave it to `prefixes`, and go on with the other tables.
    let due_prefixes = RefCell::new(BTreeSet::new());
    let confirmed = Cell::new(0);
    let prefixes = async {
        loop {
            let position = done.get();
            let began = Instant::now();
            cache.invalidate(due_prefixes.take()).await?;
            confirmed.set(position);
            sleep(CONFIRM_INTERVAL.max(began.elapsed())).await;
        }
    };

    let first_pass = async {
        loop {
            let batch = changes.next().await?;
            let due = Instant::now() + Duration::from_millis(config.postgres.delay_ms.into());
            due_prefixes.borrow_mut().extend(batch.prefixes.iter().copied());
            cache.delete([&batch].into_iter()).await?;

            // Count the entry four times: there are two queues, and each may have allocated twice the capacity that it
            // uses.
            let bytes = (batch.heap_bytes() + 4 * size_of::<QueuedBatch<'_>>()).min(QUEUED_BYTES_MAX);
            let _room = room.acquire_many(bytes as u32).await.expect("the semaphore is never closed");
            deleted_once.push(QueuedBatch { batch, due, _room });
        }
    };

    let second_pass = async {
        loop {
            let first = deleted_once.pop_when_due().await;
            visibility.wait_until_visible(&first.batch.commits).await?;
            let group = deleted_once.take_due_group(first, |batch| visibility.are_visible(&batch.commits));
            due_prefixes.borrow_mut().extend(group.iter().flat_map(|entry| &entry.batch.prefixes).copied());
            cache.delete(group.iter().map(|entry| &entry.batch)).await?;
            let due = Instant::now() + THIRD_PASS_DELAY;
            group.into_iter().for_each(|entry| deleted_twice.push(QueuedBatch { due, ..entry }));
        }
    };

    let third_pass = async {
        loop {
            let group = deleted_twice.take_due_group(deleted_twice.pop_when_due().await, |_| true);
            due_prefixes.borrow_mut().extend(group.iter().flat_map(|entry| &entry.batch.prefixes).copied());
            cache.delete(group.iter().map(|entry| &entry.batch)).await?;
            done.set(group.iter().map(|entry| entry.batch.end).fold(done.get(), Lsn::max));
        }
    };

    tokio::select! {
        error = first_pass => error,
        error = second_pass => error,
        error = third_pass => error,
        error = prefixes => error,
        error = confirm_position_periodically(writer, &confirmed) => error,
    }
}

pub(crate) async fn confirm_position_periodically(mut writer: Writer, done: &Cell<Lsn>) -> Result<Infallible> {
    loop {
        sleep(CONFIRM_INTERVAL).await;
        writer.confirm(done.get()).await?;
    }
}
