//! Coordinates the loads of this process.
//!
//! *Single flight*: if several callers miss the same key, one of them (the leader) loads it, and the others (the
//! followers) wait for the result. The *limit* on concurrent loads protects the origin when many different keys are
//! missing.
//!
//! A loader may load other keys through the cache. Such an inner load borrows the permit of the outer one, which is
//! waiting anyway. If it needed a permit of its own, loads that hold all permits could wait for each other forever.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use xxhash_rust::xxh3::xxh3_64;

use super::{CacheError, envelope::Envelope};

/// The number of locks. With many, two keys rarely share one.
const SHARDS: usize = 64;

/// The result of a load: the value in its envelope, or an error.
pub(crate) type Outcome = Result<Envelope, CacheError>;

/// The running loads of this process.
#[derive(Debug)]
pub(crate) struct Flights {
    shards: Box<[Shard]>,
}

#[derive(Debug, Default)]
struct Shard {
    /// The running flight of each key. Held for nanoseconds, and never together with another lock.
    flights: Mutex<HashMap<Bytes, Arc<Flight>>>,
    /// How many flights of this shard have ended.
    ended: AtomicU64,
}

#[derive(Debug)]
struct Flight {
    outcome: watch::Sender<Option<Outcome>>,
    is_invalidated: AtomicBool,
    /// Permits that followers lend to a leader which is waiting for one. Closed once the leader has a permit.
    lent: Semaphore,
}

/// The role of a caller in a flight.
pub(crate) enum Role {
    /// This caller must load the key.
    Leader(Leader),
    /// Another caller is loading the key.
    Follower(Follower),
}

impl Flights {
    pub(crate) fn new() -> Self {
        Self { shards: (0..SHARDS).map(|_| Shard::default()).collect() }
    }

    /// Returns a mark, which must be taken before the cache is read. See [`Leader::may_be_cached_since`].
    pub(crate) fn mark(&self, key: &[u8]) -> u64 {
        self.shard(key).ended.load(Ordering::Acquire)
    }

    /// Joins the flight of a key, or starts one.
    pub(crate) fn join(self: &Arc<Self>, key: &Bytes) -> Role {
        let mut flights = self.shard(key).flights.lock();
        if let Some(flight) = flights.get(key) {
            return Role::Follower(Follower { outcome: flight.outcome.subscribe(), flight: Arc::clone(flight) });
        }
        let flight = Arc::new(Flight {
            outcome: watch::Sender::new(None),
            is_invalidated: AtomicBool::new(false),
            lent: Semaphore::new(0),
        });
        flights.insert(key.clone(), Arc::clone(&flight));
        Role::Leader(Leader { flights: Arc::clone(self), key: key.clone(), flight })
    }

    /// Starts a flight, unless the key has one.
    pub(crate) fn try_lead(self: &Arc<Self>, key: &Bytes) -> Option<Leader> {
        match self.join(key) {
            Role::Leader(leader) => Some(leader),
            Role::Follower(_) => None,
        }
    }

    /// Marks the value that is being loaded for a key as outdated, so that it is not stored. The callers that wait for
    /// it still get it. Later callers start a new load.
    pub(crate) fn invalidate(&self, key: &[u8]) {
        if let Some(flight) = self.shard(key).flights.lock().remove(key) {
            flight.is_invalidated.store(true, Ordering::Release);
        }
    }

    fn shard(&self, key: &[u8]) -> &Shard {
        &self.shards[xxh3_64(key) as usize % SHARDS]
    }
}

/// The caller that loads a key. If it is dropped without a result, because of a panic or an aborted task, the followers
/// get [`CacheError::Abandoned`], and the next caller can load the key.
pub(crate) struct Leader {
    flights: Arc<Flights>,
    key: Bytes,
    flight: Arc<Flight>,
}

impl Leader {
    pub(crate) fn key(&self) -> &Bytes {
        &self.key
    }

    /// Whether another flight has ended since the mark was taken. It may have stored the value after this caller had
    /// read the cache, so the caller should read again before it loads.
    pub(crate) fn may_be_cached_since(&self, mark: u64) -> bool {
        self.flights.mark(&self.key) != mark
    }

    /// Waits for a permit: one of the limit's, or one that a follower lends.
    pub(crate) async fn permit(&self, limit: &LoadLimit, outer: Option<&Arc<Outer>>) -> Result<Permit, CacheError> {
        let permit = tokio::select! {
            biased;
            permit = limit.acquire(outer) => permit,
            // The follower keeps the permit while it waits for the result.
            _ = self.flight.lent.acquire() => Ok(limit.permit(None, outer)),
        };
        self.flight.lent.close();
        permit
    }

    /// Sends the result to the followers. Callers that join before the leader is dropped get it too.
    pub(crate) fn publish(&self, outcome: Outcome) {
        self.flight.outcome.send_replace(Some(outcome));
    }

    /// Whether the loaded value must not be stored.
    pub(crate) fn is_invalidated(&self) -> bool {
        self.flight.is_invalidated.load(Ordering::Acquire)
    }
}

impl Drop for Leader {
    fn drop(&mut self) {
        let shard = self.flights.shard(&self.key);
        let mut flights = shard.flights.lock();
        // After an invalidation, the key may have a newer flight.
        if flights.get(&self.key).is_some_and(|flight| Arc::ptr_eq(flight, &self.flight)) {
            flights.remove(&self.key);
        }
        shard.ended.fetch_add(1, Ordering::Release);
        drop(flights);
        self.flight.outcome.send_if_modified(|outcome| {
            let is_abandoned = outcome.is_none();
            if is_abandoned {
                *outcome = Some(Err(CacheError::Abandoned));
            }
            is_abandoned
        });
    }
}

/// A caller that waits for the result of a flight.
pub(crate) struct Follower {
    outcome: watch::Receiver<Option<Outcome>>,
    flight: Arc<Flight>,
}

impl Follower {
    /// Waits for the result. Dropping this future does not affect the other callers.
    ///
    /// A caller inside another load lends the permit of that load to the leader. Otherwise the leader could wait for a
    /// permit behind loads that wait for this caller.
    pub(crate) async fn outcome(mut self, limit: &LoadLimit, outer: Option<&Arc<Outer>>) -> Outcome {
        let outcome = self.outcome.wait_for(Option::is_some);
        let mut outcome = std::pin::pin!(outcome);
        let mut _lent = None;
        if limit.is_inside(outer) && !self.flight.lent.is_closed() {
            tokio::select! {
                biased;
                outcome = &mut outcome => return settled(outcome.as_deref().ok()),
                permit = limit.acquire(outer) => {
                    _lent = permit.ok();
                    self.flight.lent.add_permits(1);
                }
            }
        }
        settled(outcome.await.as_deref().ok())
    }
}

fn settled(outcome: Option<&Option<Outcome>>) -> Outcome {
    outcome.cloned().flatten().unwrap_or(Err(CacheError::Abandoned))
}

tokio::task_local! {
    /// The load whose loader is running in this task.
    static OUTER: Arc<Outer>;
}

/// A running load, as seen by the loads inside it.
#[derive(Debug)]
pub(crate) struct Outer {
    /// The limit that its permit belongs to.
    limit: Arc<Semaphore>,
    /// Lends the permit to one inner load at a time.
    lends: Arc<Semaphore>,
    /// The load around this one.
    outer: Option<Arc<Self>>,
}

impl Outer {
    /// Returns the load whose loader is the caller. Returns `None` in a task that a loader has spawned.
    pub(crate) fn current() -> Option<Arc<Self>> {
        OUTER.try_with(Arc::clone).ok()
    }
}

/// The permission to load, until it is dropped.
#[derive(Debug)]
pub(crate) struct Permit {
    _held: Option<OwnedSemaphorePermit>,
    load: Arc<Outer>,
}

impl Permit {
    /// Runs a loader. Loads inside it use this permit.
    pub(crate) fn around<F: Future>(&self, loader: F) -> impl Future<Output = F::Output> + use<F> {
        OUTER.scope(Arc::clone(&self.load), loader)
    }
}

/// Limits how many loads run and how many wait. Further loads fail with [`CacheError::Shed`]. Inner loads are never
/// shed, because the running loaders limit their number.
#[derive(Debug)]
pub(crate) struct LoadLimit {
    permits: Arc<Semaphore>,
    running_max: usize,
    queued: AtomicUsize,
    queued_max: usize,
}

impl LoadLimit {
    pub(crate) fn new(running_max: usize, queued_max: usize) -> Self {
        let running_max = running_max.clamp(1, Semaphore::MAX_PERMITS);
        Self { permits: Arc::new(Semaphore::new(running_max)), running_max, queued: AtomicUsize::new(0), queued_max }
    }

    /// Waits for a permit. Callers get permits in the order of their arrival.
    pub(crate) async fn acquire(&self, outer: Option<&Arc<Outer>>) -> Result<Permit, CacheError> {
        let lends = self.lender(outer).map(|lender| Arc::clone(&lender.lends));
        for free in lends.iter().chain([&self.permits]) {
            if let Ok(permit) = Arc::clone(free).try_acquire_owned() {
                return Ok(self.permit(Some(permit), outer));
            }
        }
        let permit = match lends {
            Some(lends) => tokio::select! {
                permit = lends.acquire_owned() => permit,
                permit = Arc::clone(&self.permits).acquire_owned() => permit,
            },
            None => {
                let _place = self.queue()?;
                Arc::clone(&self.permits).acquire_owned().await
            }
        };
        // The semaphores are never closed.
        permit.map(|permit| self.permit(Some(permit), outer)).map_err(|_| CacheError::Abandoned)
    }

    /// Whether the caller runs inside a load that has a permit of this limit.
    pub(crate) fn is_inside(&self, outer: Option<&Arc<Outer>>) -> bool {
        self.lender(outer).is_some()
    }

    /// Returns the innermost load around the caller that holds a permit of this limit. Each cache has its own limit for
    /// its own origin, so the permits of other caches do not count.
    fn lender<'a>(&self, outer: Option<&'a Arc<Outer>>) -> Option<&'a Arc<Outer>> {
        std::iter::successors(outer, |load| load.outer.as_ref()).find(|load| Arc::ptr_eq(&load.limit, &self.permits))
    }

    fn permit(&self, held: Option<OwnedSemaphorePermit>, outer: Option<&Arc<Outer>>) -> Permit {
        let (limit, lends) = (Arc::clone(&self.permits), Arc::new(Semaphore::new(1)));
        Permit { _held: held, load: Arc::new(Outer { limit, lends, outer: outer.cloned() }) }
    }

    fn queue(&self) -> Result<Seat<'_>, CacheError> {
        let enter = |queued: usize| (queued < self.queued_max).then_some(queued + 1);
        match self.queued.fetch_update(Ordering::Relaxed, Ordering::Relaxed, enter) {
            Ok(_) => Ok(Seat(&self.queued)),
            Err(queued) => Err(CacheError::Shed { running: self.running_max, queued }),
        }
    }
}

/// A place in the queue. Dropping it frees the place.
struct Seat<'a>(&'a AtomicUsize);

impl Drop for Seat<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{pin::pin, task::Poll};

    const KEY: Bytes = Bytes::from_static(b"key");

    fn leader(flights: &Arc<Flights>) -> Leader {
        flights.try_lead(&KEY).expect("nobody leads yet")
    }

    async fn followed(flights: &Arc<Flights>) -> Outcome {
        match flights.join(&KEY) {
            Role::Follower(follower) => follower.outcome(&LoadLimit::new(1, 1), None).await,
            Role::Leader(_) => panic!("there is no flight to join"),
        }
    }

    /// Polls once, and returns whether the future is ready.
    async fn is_ready(future: impl Future) -> bool {
        let mut future = pin!(future);
        std::future::poll_fn(|cx| Poll::Ready(future.as_mut().poll(cx).is_ready())).await
    }

    #[tokio::test]
    async fn all_followers_get_the_leaders_outcome() {
        let flights = Arc::new(Flights::new());
        let leader = leader(&flights);
        let mut early = pin!(followed(&flights));
        assert!(!is_ready(early.as_mut()).await);
        leader.publish(Err(CacheError::Missing));
        assert!(matches!(followed(&flights).await, Err(CacheError::Missing)));
        drop(leader);
        assert!(matches!(early.await, Err(CacheError::Missing)));
    }

    #[tokio::test]
    async fn followers_of_a_leader_that_vanishes_do_not_wait_for_ever() {
        let flights = Arc::new(Flights::new());
        let leader = leader(&flights);
        let mut follower = pin!(followed(&flights));
        assert!(!is_ready(follower.as_mut()).await);
        drop(leader);
        assert!(matches!(follower.await, Err(CacheError::Abandoned)));
        assert!(flights.try_lead(&KEY).is_some());
    }

    #[test]
    fn an_invalidation_detaches_the_flight() {
        let flights = Arc::new(Flights::new());
        let old = leader(&flights);
        flights.invalidate(&KEY);
        assert!(old.is_invalidated());
        let new = leader(&flights);
        drop(old);
        assert!(flights.try_lead(&KEY).is_none(), "the end of the old flight ended the new one");
        assert!(!new.is_invalidated());
    }

    #[test]
    fn a_flight_that_ended_meanwhile_shows() {
        let flights = Arc::new(Flights::new());
        let mark = flights.mark(&KEY);
        drop(leader(&flights));
        assert!(leader(&flights).may_be_cached_since(mark));
        let mark = flights.mark(&KEY);
        assert!(!leader(&flights).may_be_cached_since(mark));
    }

    #[tokio::test]
    async fn what_exceeds_the_queue_is_shed() {
        let limit = LoadLimit::new(1, 1);
        let running = limit.acquire(None).await;
        let mut waiting = pin!(limit.acquire(None));
        assert!(!is_ready(waiting.as_mut()).await);
        assert!(matches!(limit.acquire(None).await, Err(CacheError::Shed { running: 1, queued: 1 })));
        drop(running);
        assert!(waiting.await.is_ok());
    }

    #[tokio::test]
    async fn a_caller_that_gives_up_waiting_gives_up_its_place() {
        let limit = LoadLimit::new(1, 1);
        let _running = limit.acquire(None).await;
        assert!(!is_ready(limit.acquire(None)).await);
        assert!(!is_ready(limit.acquire(None)).await, "the place of a cancelled waiter is still taken");
    }

    #[tokio::test]
    async fn a_load_lends_its_permit_to_one_inner_load_at_a_time() {
        let (limit, other_limit) = (LoadLimit::new(1, 0), LoadLimit::new(1, 0));
        let permit = limit.acquire(None).await.expect("a permit");
        permit
            .around(async {
                let outer = Outer::current();
                let inner = limit.acquire(outer.as_ref()).await.expect("the outer load's");
                let mut second = pin!(limit.acquire(outer.as_ref()));
                assert!(!is_ready(second.as_mut()).await, "two inner loads run on one permit");
                let innermost = inner.around(async { limit.acquire(Outer::current().as_ref()).await });
                assert!(innermost.await.is_ok());
                drop(inner);
                assert!(second.await.is_ok());
                let _taken = other_limit.acquire(None).await;
                let shed = other_limit.acquire(outer.as_ref()).await;
                assert!(matches!(shed, Err(CacheError::Shed { .. })), "the permit of one cache was used for another");
            })
            .await;
    }
}
