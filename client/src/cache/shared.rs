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
use crate::{ClientError, join::join_in_turns, metrics::cache::TableMetrics};

/// The largest number of keys whose invalidation is repeated in the background.
const RETRIED_KEYS_MAX: usize = 100_000;
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct Shared {
    pub(super) store: Store,
    pub(super) prefix: String,
    pub(super) limit: LoadLimit,
    pub(super) tables: Arc<Listeners>,
    pub(super) metrics: Mutex<BTreeMap<String, Arc<TableMetrics>>>,
    retried_keys: Semaphore,
    /// Each late invalidation holds a clone.
    late: Arc<()>,
    /// Closed when the last invalidation in the line is done.
    last_in_line: Mutex<Option<oneshot::Receiver<()>>>,
}

impl Shared {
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
            last_in_line: Mutex::default(),
        }
    }

    /// Deletes keys in a task, which outlives the caller. After a failure it goes on trying for `patience`.
    pub(super) async fn invalidate(self: Arc<Self>, names: Vec<Bytes>, patience: Duration) -> Result<(), ClientError> {
        names.iter().for_each(|name| self.tables.each(|table| table.invalidated(name)));
        let (caller, first_result) = oneshot::channel();
        tokio::spawn(async move { self.deliver(names, caller, Instant::now() + patience).await });
        first_result.await.unwrap_or(Err(ClientError::Closed))
    }

    /// An invalidation is *late* if its caller goes on before it has succeeded. The caller's next one may be of a value
    /// that is made from this one, and that value could be made again from the old one. So invalidations form a line
    /// while one is late, and each is repeated after those before it.
    async fn deliver(&self, names: Vec<Bytes>, mut caller: oneshot::Sender<Result<(), ClientError>>, until: Instant) {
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
        let before = room.as_ref().and_then(|_| self.last_in_line.lock().replace(done));
        let _ = result.map(|result| caller.send(result));
        self.retry(left, if room.is_some() { until } else { Instant::now() }).await;
        drop(late);
        if let Some(before) = before {
            let _ = before.await;
            self.retry(names, until).await;
        }
    }

    async fn retry(&self, mut names: Vec<Bytes>, until: Instant) {
        let may_pass = |error: ClientError| !matches!(error, ClientError::Closed) && error.code() != Some("NOPERM");
        while self.delete(&mut names).await.is_err_and(may_pass) && Instant::now() < until {
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Leaves in `names` the keys that may still exist.
    async fn delete(&self, names: &mut Vec<Bytes>) -> Result<(), ClientError> {
        let results = join_in_turns(names.iter(), |name| self.store.delete(name)).await;
        // A read during the deletion may have put the old value into local memory again.
        names.iter().for_each(|name| self.tables.each(|table| table.changed(name)));
        let mut failures = results.iter().map(Result::is_err);
        names.retain(|_| failures.next() == Some(true));
        results.into_iter().collect()
    }
}
