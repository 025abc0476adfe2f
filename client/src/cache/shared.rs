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
}

impl Shared {
    pub(super) fn new(store: Store, prefix: String, limit: LoadLimit) -> Self {
        let retried_keys = Semaphore::new(RETRIED_KEYS_MAX);
        Self { store, prefix, limit, tables: Arc::default(), metrics: Mutex::default(), retried_keys }
    }

    /// Deletes keys in a task, which outlives the caller. After a failure it goes on trying for `patience`.
    pub(super) async fn invalidate(
        self: Arc<Self>,
        mut names: Vec<Bytes>,
        patience: Duration,
    ) -> Result<(), ClientError> {
        names.iter().for_each(|name| self.tables.each(|table| table.invalidated(name)));
        let (caller, first_result) = oneshot::channel();
        tokio::spawn(async move {
            let (began, mut result) = (Instant::now(), self.delete(&mut names).await);
            let _ = caller.send(result.clone());
            let Ok(_room) = self.retried_keys.try_acquire_many(names.len().try_into().unwrap_or(u32::MAX)) else {
                return;
            };
            while !matches!(result, Ok(()) | Err(ClientError::Closed)) && began.elapsed() < patience {
                sleep(RETRY_INTERVAL).await;
                result = self.delete(&mut names).await;
            }
        });
        first_result.await.unwrap_or(Err(ClientError::Closed))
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
