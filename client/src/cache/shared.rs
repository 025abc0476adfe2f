//! The state that the tables of a cache share, and the delivery of invalidations.

use std::{
    collections::{BTreeMap, VecDeque},
    fmt::Display,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, oneshot},
    time::{Instant, sleep},
};

use super::{
    limit::LoadLimit,
    store::{Listeners, Store, Target},
    tags::TagInvalidations,
};
use crate::{ClientError, join::join_in_chunks, metrics::cache::TableMetrics};

/// The largest number of keys whose invalidation is repeated in the background.
const RETRIED_KEYS_MAX: usize = 100_000;
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The most retries that may fail in each interval. Those that succeed are not limited.
const FAILURES_PER_INTERVAL_MAX: usize = 256;

pub(super) struct CacheState {
    pub(super) store: Store,
    pub(super) prefix: String,
    pub(super) limit: LoadLimit,
    pub(super) tables: Arc<Listeners>,
    pub(super) tag_invalidations: TagInvalidations,
    pub(super) metrics: Mutex<BTreeMap<String, Arc<TableMetrics>>>,
    retried_keys: Semaphore,
    /// A retry takes a place for each key, and keeps it for an interval if it fails.
    retry_places: Semaphore,
    /// Counts the late invalidations: those that are being retried with no caller waiting. Each holds a clone of this
    /// `Arc`, so some are late if its reference count is above 1.
    late: Arc<()>,
    /// This channel closes when the last queued invalidation is done. The next one waits for that before it deletes its
    /// keys a second time: see `deliver_invalidation`.
    last_queued_invalidation: Mutex<Option<oneshot::Receiver<()>>>,
}

impl CacheState {
    pub(super) fn new(store: Store, prefix: String, limit: LoadLimit) -> Self {
        let retried_keys = Semaphore::new(RETRIED_KEYS_MAX);
        Self {
            store,
            prefix,
            limit,
            tables: Arc::default(),
            tag_invalidations: TagInvalidations::new(),
            metrics: Mutex::default(),
            retried_keys,
            retry_places: Semaphore::new(FAILURES_PER_INTERVAL_MAX),
            late: Arc::default(),
            last_queued_invalidation: Mutex::default(),
        }
    }

    pub(super) fn key_of_tag(&self, tag: impl Display) -> Bytes {
        format!("{}tag:{tag}", self.prefix).into()
    }

    /// Deletes keys in a task that outlives the caller. After a failure the task retries for up to `patience`.
    pub(super) async fn invalidate(
        self: Arc<Self>,
        targets: Vec<Target>,
        patience: Duration,
    ) -> Result<(), ClientError> {
        targets.iter().for_each(|target| self.tables.for_each(|table| table.on_local_invalidation(target)));
        let (caller, first_result) = oneshot::channel();
        tokio::spawn(async move { self.deliver_invalidation(targets, caller, Instant::now() + patience).await });
        first_result.await.unwrap_or(Err(ClientError::Closed))
    }

    /// Deletes the keys, with retries. An invalidation is *late* if its caller continues before it has succeeded.
    /// Suppose the invalidation of `user:7` is late, and the caller next invalidates `page:7`. A reader could rebuild
    /// the page from the old user. So while any invalidation is late, each new one runs at once, and runs again after
    /// all earlier ones have finished.
    async fn deliver_invalidation(
        &self,
        targets: Vec<Target>,
        mut caller: oneshot::Sender<Result<(), ClientError>>,
        until: Instant,
    ) {
        let is_any_late = || Arc::strong_count(&self.late) > 1;
        let was_any_late = is_any_late();
        let mut left = targets.clone();
        let result = tokio::select! {
            result = self.delete(&mut left) => Some(result),
            () = caller.closed() => None,
        };

        let late = (!left.is_empty()).then(|| Arc::clone(&self.late));
        let room = (was_any_late || is_any_late())
            .then(|| self.retried_keys.try_acquire_many(targets.len().try_into().ok()?).ok())
            .flatten();
        let (_until_done, done) = oneshot::channel();
        let before = room.as_ref().and_then(|_| self.last_queued_invalidation.lock().replace(done));
        let _ = result.map(|result| caller.send(result));

        self.delete_with_retries(left, if room.is_some() { until } else { Instant::now() }).await;
        drop(late);
        if let Some(before) = before {
            let _ = before.await;
            self.delete_with_retries(targets, until).await;
        }
    }

    async fn delete_with_retries(&self, mut targets: Vec<Target>, until: Instant) {
        let may_pass = |error: ClientError| !matches!(error, ClientError::Closed) && !error.is_command_unavailable();

        let mut goes_on = self.delete(&mut targets).await.is_err_and(may_pass);
        let mut targets = VecDeque::from(targets);
        while goes_on && !targets.is_empty() && Instant::now() < until {
            let mut turn = Vec::from_iter(targets.drain(..targets.len().min(FAILURES_PER_INTERVAL_MAX)));
            let _places = self.retry_places.acquire_many(turn.len() as u32).await;
            if let Err(error) = self.delete(&mut turn).await {
                goes_on = may_pass(error);
                sleep(RETRY_INTERVAL).await;
            }
            targets.extend(turn);
        }
    }

    /// Deletes the keys once. Keys whose deletion failed stay in `targets`.
    async fn delete(&self, targets: &mut Vec<Target>) -> Result<(), ClientError> {
        let results = join_in_chunks(targets.iter(), |target| self.store.delete(target)).await;
        // Drop the local copies again: a read during the deletion may have cached the stale value.
        targets.iter().for_each(|target| self.tables.for_each(|table| table.on_local_deletion(target)));
        let mut failures = results.iter().map(Result::is_err);
        targets.retain(|_| failures.next() == Some(true));
        results.into_iter().collect()
    }
}
