//! The limit on concurrent loads, and the handling of nested loads.
//!
//! A loader may read tables. Such an inner load may borrow the permit of the outer one, which is waiting anyway.
//! Otherwise loads that hold all permits could wait for each other forever.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use rondache_protocol::time::UnixTime;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::envelope::ExpiryTimes;

tokio::task_local! {
    /// The permit of the loader that runs in this task.
    static CURRENT_PERMIT: Arc<Permit>;
}

/// The permission to run one loader.
pub(super) struct Permit {
    _held: Option<OwnedSemaphorePermit>,
    /// The semaphore that limits the cache's loads. Compared by address, to check that two permits are of the same
    /// cache.
    limit: Arc<Semaphore>,
    /// Lets one nested load at a time (a miss inside this loader) run under this permit.
    nested_load_permit: Arc<Semaphore>,
    /// The address of the loader's `TableState`, to detect a loader that reads its own table.
    table: usize,
    outer: Option<Arc<Self>>,
    /// The earliest expiry of the cached values that this loader has read. The loader's result must expire no later.
    pub(super) expiry_cap: Mutex<ExpiryTimes>,
}

impl Permit {
    /// Returns the permit of the current task, if the task runs a loader. A task that a loader has spawned has none.
    #[inline]
    pub(super) fn of_current_task() -> Option<Arc<Self>> {
        CURRENT_PERMIT.try_with(Arc::clone).ok()
    }

    pub(super) fn scope<F: Future>(self: Arc<Self>, loader: F) -> impl Future<Output = F::Output> {
        CURRENT_PERMIT.scope(self, loader)
    }

    /// Counts how many of the nested loaders, including this one, belong to `table`.
    pub(super) fn nesting_depth_in(&self, table: usize) -> usize {
        std::iter::successors(Some(self), |permit| permit.outer.as_deref())
            .filter(|permit| permit.table == table)
            .count()
    }

    pub(super) fn cap_expiry(&self, cap: ExpiryTimes) {
        let mut expiry_cap = self.expiry_cap.lock();
        *expiry_cap = expiry_cap.capped(cap);
    }
}

pub(super) struct LoadLimit {
    pub(super) loads_max: usize,
    permits: Arc<Semaphore>,
    /// Limits the number of loads that run or wait. Each such load holds one place.
    places: Arc<Semaphore>,
}

impl LoadLimit {
    pub(super) fn new(loads_max: usize, queue_max: usize) -> Self {
        let loads_max = loads_max.max(1);
        let semaphore = |count: usize| Arc::new(Semaphore::new(count.min(Semaphore::MAX_PERMITS)));
        Self { loads_max, permits: semaphore(loads_max), places: semaphore(loads_max.saturating_add(queue_max)) }
    }

    /// Returns a place in the queue, or `None` if it is full.
    pub(super) fn try_reserve_queue_place(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.places).try_acquire_owned().ok()
    }

    /// Waits for a permit. Loads get permits in the order of their arrival.
    pub(super) async fn acquire_permit(&self, table: usize, outer: Option<&Arc<Permit>>) -> Arc<Permit> {
        let own = Arc::clone(&self.permits).acquire_owned();
        let held = match self.borrowable_permit(outer) {
            Some(lender) => tokio::select! {
                biased;
                borrowed = Arc::clone(&lender.nested_load_permit).acquire_owned() => borrowed,
                own = own => own,
            },
            None => own.await,
        };

        let limit = Arc::clone(&self.permits);
        let nested_load_permit = Arc::new(Semaphore::new(1));
        Arc::new(Permit {
            _held: held.ok(),
            table,
            limit,
            nested_load_permit,
            outer: outer.cloned(),
            expiry_cap: ExpiryTimes::all_at(UnixTime::MAX).into(),
        })
    }

    /// Returns the permit that a nested load may borrow: that of the innermost enclosing loader of the same cache.
    pub(super) fn borrowable_permit<'a>(&self, outer: Option<&'a Arc<Permit>>) -> Option<&'a Arc<Permit>> {
        std::iter::successors(outer, |permit| permit.outer.as_ref())
            .find(|permit| Arc::ptr_eq(&permit.limit, &self.permits))
    }
}

/// Limits a warning to one a minute.
#[derive(Default)]
pub(super) struct WarningLimit(Mutex<Option<Instant>>);

impl WarningLimit {
    pub(super) fn is_due(&self) -> bool {
        let mut last = self.0.lock();
        let is_due = last.is_none_or(|at| at.elapsed() > Duration::from_secs(60));
        *last = if is_due { Some(Instant::now()) } else { *last };
        is_due
    }
}
