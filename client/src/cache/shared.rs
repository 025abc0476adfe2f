//! The state that the tables of a cache share, and the delivery of invalidations.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, oneshot},
    time::{Instant, sleep},
};

use super::{
    limit::LoadLimit,
    store::{Listeners, Store},
};
use crate::{ClientError, join::join_in_chunks, metrics::cache::TableMetrics};

/// The largest number of keys whose invalidation is repeated in the background.
const RETRIED_KEYS_MAX: usize = 100_000;
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct CacheState {
    pub(super) store: Store,
    pub(super) prefix: String,
    pub(super) limit: LoadLimit,
    pub(super) tables: Arc<Listeners>,
    pub(super) metrics: Mutex<BTreeMap<String, Arc<TableMetrics>>>,
    retried_keys: Semaphore,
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
            metrics: Mutex::default(),
            retried_keys,
            late: Arc::default(),
            last_queued_invalidation: Mutex::default(),
        }
    }

    /// Deletes keys in a task that outlives the caller. After a failure the task retries for up to `patience`.
    pub(super) async fn invalidate(self: Arc<Self>, names: Vec<Bytes>, patience: Duration) -> Result<(), ClientError> {
        names.iter().for_each(|name| self.tables.for_each(|table| table.on_local_invalidation(name)));
        let (caller, first_result) = oneshot::channel();
        tokio::spawn(async move { self.deliver_invalidation(names, caller, Instant::now() + patience).await });
        first_result.await.unwrap_or(Err(ClientError::Closed))
    }

    /// Deletes the keys, with retries. An invalidation is *late* if its caller continues before it has succeeded.
    /// Suppose the invalidation of `user:7` is late, and the caller next invalidates `page:7`. A reader could rebuild
    /// the page from the old user. So while any invalidation is late, each new one runs at once, and runs again after
    /// all earlier ones have finished.
    async fn deliver_invalidation(
        &self,
        names: Vec<Bytes>,
        mut caller: oneshot::Sender<Result<(), ClientError>>,
        until: Instant,
    ) {
        let is_any_late = || Arc::strong_count(&self.late) > 1;
        let (was_any_late, mut left) = (is_any_late(), names.clone());
        let result = tokio::select! {
            result = self.delete(&mut left) => Some(result),
            () = caller.closed() => None,
        };
        let late = (!left.is_empty()).then(|| Arc::clone(&self.late));
        let room = (was_any_late || is_any_late())
            .then(|| self.retried_keys.try_acquire_many(names.len().try_into().ok()?).ok())
            .flatten();
        let (_until_done, done) = oneshot::channel();
        let before = room.as_ref().and_then(|_| self.last_queued_invalidation.lock().replace(done));
        let _ = result.map(|result| caller.send(result));
        self.delete_with_retries(left, if room.is_some() { until } else { Instant::now() }).await;
        drop(late);
        if let Some(before) = before {
            let _ = before.await;
            self.delete_with_retries(names, until).await;
        }
    }

    async fn delete_with_retries(&self, mut names: Vec<Bytes>, until: Instant) {
        let may_pass = |error: ClientError| !matches!(error, ClientError::Closed) && error.code() != Some("NOPERM");
        while self.delete(&mut names).await.is_err_and(may_pass) && Instant::now() < until {
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Deletes the keys once. Keys whose deletion failed stay in `names`.
    async fn delete(&self, names: &mut Vec<Bytes>) -> Result<(), ClientError> {
        let results = join_in_chunks(names.iter(), |name| self.store.delete(name)).await;
        // Drop the local copies again: a read during the deletion may have cached the old value.
        names.iter().for_each(|name| self.tables.for_each(|table| table.on_stored_value_changed(name)));
        let mut failures = results.iter().map(Result::is_err);
        names.retain(|_| failures.next() == Some(true));
        results.into_iter().collect()
    }
}
