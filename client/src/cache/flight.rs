//! Single flight: the callers of one process that miss a key share one load.
//!
//! A load may have read the origin before a change, and a caller may have begun after that change. So each result
//! carries the last moment at which its value was known to be valid. A caller accepts the value only if its call began
//! before that moment. That moment is the start of the loader, or the start of a FETCH that found the value, or of a
//! FILL that succeeded.

use std::{
    collections::HashMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{envelope::ExpiryTimes, error::TableError};

/// A logical timestamp that orders the events of this process. It is a counter, because two clock readings could be
/// equal.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LogicalTime(u64);

impl LogicalTime {
    pub(super) fn now() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Self(NEXT.fetch_add(1, SeqCst))
    }
}

/// A decoded value with its expiry times.
#[derive(Clone)]
pub(super) struct ValueWithExpiry<V> {
    pub(super) value: V,
    pub(super) life: ExpiryTimes,
}

/// The state of a shared load, which the waiting callers watch.
pub(super) struct FlightProgress<V, E> {
    /// The result of the load. It is set before the value is stored in the nodes, so that a caller whose deadline
    /// passes during that write still gets it.
    pub(super) result: Option<Result<ValueWithExpiry<V>, TableError<E>>>,
    pub(super) valid_at: LogicalTime,
    pub(super) is_over: bool,
}

type FlightsByKey<V, E> = Mutex<HashMap<Bytes, Weak<Flight<V, E>>>>;

/// A table's running loads by key, which further callers can join.
pub(super) struct Flights<V, E>(Arc<FlightsByKey<V, E>>);

/// The shared load of one key. Only the tasks that run the load hold strong references. So the flight ends with those
/// tasks, even if they are dropped because their runtime shuts down.
pub(super) struct Flight<V, E> {
    flights: Arc<FlightsByKey<V, E>>,
    pub(super) name: Bytes,
    pub(super) progress: watch::Sender<FlightProgress<V, E>>,
    /// Whether a task is fetching or loading the key. Other tasks for the same load then wait.
    pub(super) is_claimed: AtomicBool,
}

impl<V, E> Flights<V, E> {
    pub(super) fn new() -> Self {
        Self(Arc::default())
    }

    /// Returns the running load of a key, or registers a new one. The flag is true if it is new.
    pub(super) fn join_or_create(&self, name: &Bytes) -> (Arc<Flight<V, E>>, bool) {
        let mut flights = self.0.lock();
        if let Some(flight) = flights.get(name).and_then(Weak::upgrade) {
            return (flight, false);
        }
        let flight = self.create_unshared(name);
        flights.insert(name.clone(), Arc::downgrade(&flight));
        (flight, true)
    }

    /// Creates a load without registering it, so that other callers cannot find and join it.
    pub(super) fn create_unshared(&self, name: &Bytes) -> Arc<Flight<V, E>> {
        let progress = watch::Sender::new(FlightProgress { result: None, valid_at: LogicalTime(0), is_over: false });
        Arc::new(Flight { flights: Arc::clone(&self.0), name: name.clone(), progress, is_claimed: false.into() })
    }

    /// Unregisters the running load of an invalidated key, because it may have read the stale value. The load goes on,
    /// but later callers start a new one.
    pub(super) fn detach(&self, name: &[u8]) {
        self.0.lock().remove(name);
    }

    pub(super) fn detach_all(&self) {
        self.0.lock().clear();
    }
}

impl<V, E> Flight<V, E> {
    /// Whether callers can still join. `false` once the flight is over, or this process has invalidated the key.
    pub(super) fn is_joinable(&self) -> bool {
        self.flights.lock().get(&self.name).is_some_and(|open| std::ptr::eq(open.as_ptr(), self))
    }

    pub(super) fn publish(&self, result: Result<ValueWithExpiry<V>, TableError<E>>, valid_at: LogicalTime) {
        self.progress.send_modify(|progress| {
            progress.result = Some(result);
            progress.valid_at = valid_at;
        });
    }

    pub(super) fn end(&self) {
        let mut flights = self.flights.lock();
        if flights.get(&self.name).is_some_and(|open| std::ptr::eq(open.as_ptr(), self)) {
            flights.remove(&self.name);
        }
        drop(flights);
        self.progress.send_modify(|progress| progress.is_over = true);
    }
}

impl<V, E> Drop for Flight<V, E> {
    fn drop(&mut self) {
        self.end();
    }
}
