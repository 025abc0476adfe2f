//! A table, and the part of a read that runs in the caller's task.
//!
//! After a miss the caller joins the key's *flight*, the load that all callers of the process share. The caller accepts
//! the flight's value only if the load or a successful FILL began after the call. Otherwise it reads again, because the
//! key may have been invalidated in between.

use std::{
    borrow::Borrow,
    cell::Cell,
    fmt::{self, Debug},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use rondache_protocol::time::UnixTime;
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};
use tracing::{Instrument, Span};

use super::{
    error::{BoxError, TableError},
    flight::{FlightProgress, LogicalTime, ValueWithExpiry},
    key::{TableKey, ToKey},
    limit::Permit,
    load::{LoadJob, LocalValue, TableState},
    store::{Failure, Target},
    tags,
};
use crate::{ClientError, RequestError, join::join_in_chunks, metrics::TableSnapshot, runtime::clamp_duration, trace};

/// How often a waiting caller reads the key again. Another process may store the value before this process's load ends.
const REREAD_INTERVAL: Duration = Duration::from_millis(500);
/// The longest time that a value stays cached in this process. The nodes do not see local hits, so without an
/// occasional read they might evict a hot key as unused.
const LOCAL_TTL_MAX: Duration = Duration::from_secs(60);

/// A batch loader may read its own table, which runs the loader again. This limits such recursion. At this depth a
/// cycle is assumed: the call joins the key's running load, so a real cycle ends in a timeout.
const LOADER_NESTING_MAX: usize = 16;
/// After a failed load, an expired value is returned for this time without another attempt.
const FAILED_LOAD_BACKOFF: Duration = Duration::from_secs(1);

/// Room for a number or a UUID, so that a key's name seldom has to grow.
const USUAL_KEY_LEN_MAX: usize = 40;

/// Values of type `V` by keys of type `K`, with a loader that fails with `E`. Cloning is cheap.
///
/// [`Cache::table`](super::Cache::table) creates one.
pub struct Table<K, V, E = BoxError> {
    core: Arc<TableState<K, V, E>>,
    deadline: Duration,
}

/// The state of one `get` or `get_many` call.
struct CallContext {
    began_at: LogicalTime,
    until: Instant,
    /// Set if the call comes from inside a loader: that loader's permit. Such calls bypass the in-process cache,
    /// because a result built from a stale value would be cached for a whole TTL.
    outer: Option<Arc<Permit>>,
}

/// The progress of one key in a `get` or `get_many` call.
struct KeyLookup<K, V, E> {
    key: K,
    name: Bytes,
    found: Option<ValueWithExpiry<V>>,
    /// Whether `found` was past its TTL when it was read.
    is_stale: bool,
    /// An expired value to fall back on if the load fails.
    expired: Option<ValueWithExpiry<V>>,
    /// The stored bytes, if a load must replace them: they are near or past expiry, or cannot be decoded.
    due: Option<Bytes>,
    flight: Option<watch::Receiver<FlightProgress<V, E>>>,
}

impl<K, V, E> Table<K, V, E>
where
    K: Clone + Send + Sync + 'static,
    V: Clone + Send + Sync + 'static,
    E: Debug + Send + Sync + 'static,
{
    pub(super) fn new(core: Arc<TableState<K, V, E>>) -> Self {
        // Allow for two loads: a call loads again if the key changes during the first load.
        Self { deadline: Duration::from_secs(20).max(2 * core.settings.load_timeout), core }
    }

    /// Returns the same table with another deadline for each call. When a call's deadline passes, its load continues
    /// for the other callers. Default: 20 s, or twice the [`load_timeout`](super::TableBuilder::load_timeout) if
    /// longer.
    #[must_use]
    pub fn with_deadline(&self, deadline: Duration) -> Self {
        Self { core: Arc::clone(&self.core), deadline: clamp_duration(deadline) }
    }

    /// Returns the value of a key, and loads it if it is missing.
    ///
    /// # Errors
    /// Fails if the value cannot be loaded in time, and none has expired
    /// [recently](super::TableBuilder::stale_if_error).
    pub async fn get<Q: TableKey<N> + ToOwned<Owned = K> + ?Sized, const N: usize>(
        &self,
        key: &Q,
    ) -> Result<V, TableError<E>> {
        if let Some(value) = self.get_local(key) {
            if trace::is_enabled() {
                trace::record_local_hit(&self.core.settings.name);
            }
            return Ok(value);
        }

        Ok(self.read_or_load_in_span(vec![(self.store_key(key), key.to_owned())]).await?.remove(0))
    }

    /// Returns the values of many keys, in their order. A [batch loader](super::TableBuilder::batch_loader) gets all
    /// missing keys at once, except for those that another caller or process is loading.
    ///
    /// # Errors
    /// As [`get`](Self::get), for the first key without a value. The values that were loaded stay cached.
    pub async fn get_many<const N: usize>(
        &self,
        keys: &[impl ToKey<K> + TableKey<N>],
    ) -> Result<Vec<V>, TableError<E>> {
        let local: Vec<Option<V>> = keys.iter().map(|key| self.get_local(key)).collect();
        let others = keys
            .iter()
            .zip(&local)
            .filter(|(_, value)| value.is_none())
            .map(|(key, _)| (self.store_key(key), key.to_key()))
            .collect();
        let mut others = self.read_or_load_in_span(others).await?.into_iter();
        Ok(local.into_iter().filter_map(|value| value.or_else(|| others.next())).collect())
    }

    /// Removes a key for all processes and versions, and keeps running loads from storing it. Call this after the
    /// origin has committed a change. Once it has begun, the removal goes on even if the future is dropped.
    ///
    /// # Errors
    /// Fails if the nodes may still have the stale value. The cache then keeps trying in the background, until that
    /// value has expired or the process ends. It does so for up to 100,000 keys.
    pub async fn invalidate<Q: TableKey<N> + ?Sized, const N: usize>(&self, key: &Q) -> Result<(), ClientError>
    where
        K: Borrow<Q>,
    {
        self.invalidate_store_keys(vec![self.store_key(key)]).await
    }

    /// Removes many keys.
    ///
    /// # Errors
    /// As [`invalidate`](Self::invalidate).
    pub async fn invalidate_many<const N: usize>(
        &self,
        keys: &[impl ToKey<K> + TableKey<N>],
    ) -> Result<(), ClientError> {
        let names = keys.iter().map(|key| self.store_key(key)).collect();
        self.invalidate_store_keys(names).await
    }

    /// Removes all keys of the table, as [`invalidate`](Self::invalidate) removes one. For the table `user` these are
    /// all keys that begin with `user:`, including those that other applications have stored.
    ///
    /// The nodes visit every key of the database, which takes seconds for each million. If you need this often, give
    /// all values a common [tag](super::TableBuilder::tags) instead.
    ///
    /// # Errors
    /// As [`invalidate`](Self::invalidate). Also fails, and does not try again, if the user may not send `INVALIDATE`,
    /// or if the table's name or prefix contains `*`.
    pub async fn invalidate_all(&self) -> Result<(), ClientError> {
        let prefix = self.core.prefix.clone();
        if prefix.contains('*') {
            return Err(RequestError::Arguments(format!("INVALIDATE: the prefix {prefix} contains *")).into());
        }

        self.invalidate_targets(vec![Target::Prefix(prefix)]).await
    }

    /// Returns the table's counters.
    #[must_use]
    pub fn metrics(&self) -> TableSnapshot {
        self.core.metrics.snapshot(&self.core.settings.name)
    }

    async fn invalidate_store_keys(&self, names: Vec<Bytes>) -> Result<(), ClientError> {
        self.core.metrics.counters.invalidations.add(names.len() as u64);
        self.invalidate_targets(names.into_iter().map(Target::Key).collect()).await
    }

    async fn invalidate_targets(&self, targets: Vec<Target>) -> Result<(), ClientError> {
        let TableState { cache, settings, .. } = &*self.core;
        let life = Duration::from_millis(settings.life_ms());
        let removed = tokio::time::timeout(self.deadline, Arc::clone(cache).invalidate(targets, life)).await;
        removed.unwrap_or_else(|_| {
            Err(ClientError::Timeout { node: "the owner".into(), sent: true, after: self.deadline })
        })
    }

    fn store_key<const N: usize>(&self, key: &(impl TableKey<N> + ?Sized)) -> Bytes {
        let mut name = String::with_capacity(self.core.prefix.len() + USUAL_KEY_LEN_MAX);
        name.push_str(&self.core.prefix);
        key.write_to(&mut name);
        name.into()
    }

    #[inline]
    fn get_local<const N: usize>(&self, key: &(impl TableKey<N> + ?Sized)) -> Option<V> {
        thread_local!(static NAME: Cell<String> = const { Cell::new(String::new()) });
        let local = self.core.local.as_ref().filter(|_| Permit::of_current_task().is_none())?;
        let mut name = NAME.take();
        name.clone_from(&self.core.prefix);
        key.write_to(&mut name);
        let entry = local.get(name.as_bytes());
        let now = Instant::now();
        NAME.set(name);
        let entry = entry.filter(|entry| now < entry.until && entry.tracked.is_valid_at(now))?;
        self.core.metrics.counters.local_hits.increment();
        Some(entry.value.clone())
    }

    fn read_or_load_in_span(&self, keys: Vec<(Bytes, K)>) -> impl Future<Output = Result<Vec<V>, TableError<E>>> {
        let span = trace::table_span(&self.core.settings.name);
        // Boxed to keep the future of a local hit small.
        Box::pin(self.read_or_load(keys, span.clone())).instrument(span)
    }

    async fn read_or_load(&self, keys: Vec<(Bytes, K)>, span: Span) -> Result<Vec<V>, TableError<E>> {
        let call = CallContext {
            began_at: LogicalTime::now(),
            until: Instant::now() + self.deadline,
            outer: Permit::of_current_task(),
        };
        let wanted =
            |(name, key)| KeyLookup { name, key, found: None, is_stale: false, expired: None, due: None, flight: None };
        let mut all: Vec<_> = keys.into_iter().map(wanted).collect();
        let _ = timeout_at(call.until, join_in_chunks(all.iter_mut(), |wanted| self.look_up(wanted, &call))).await;
        let (hits, mut misses): (Vec<_>, Vec<_>) = all.iter_mut().partition(|wanted| wanted.found.is_some());
        let TableState { cache, settings, metrics, .. } = &*self.core;
        metrics.counters.hits.add(hits.len() as u64);
        metrics.counters.misses.add(misses.len() as u64);
        // Load in chunks, so that one large call cannot fill the queue of loads.
        let turn_len = if settings.loads_batches { usize::MAX } else { cache.limit.loads_max };
        self.refresh_due_values(&hits, turn_len);

        let has_missed = !misses.is_empty();
        // Boxed to keep the future of a hit small.
        let loaded = if has_missed { Box::pin(self.load_in_turns(&mut misses, turn_len, &call)).await } else { Ok(()) };
        let outcome = match loaded {
            Err(_) => "error",
            Ok(()) if all.iter().any(|wanted| wanted.is_stale) => "stale",
            Ok(()) if has_missed => "miss",
            Ok(()) => "hit",
        };
        span.record("outcome", outcome);
        loaded?;

        let values = all.into_iter().filter_map(|wanted| wanted.found);
        Ok(values
            .inspect(|dated| call.outer.iter().for_each(|outer| outer.cap_expiry(dated.life)))
            .map(|dated| dated.value)
            .collect())
    }

    async fn load_in_turns(
        &self,
        misses: &mut [&mut KeyLookup<K, V, E>],
        turn_len: usize,
        call: &CallContext,
    ) -> Result<(), TableError<E>> {
        for (nth, turn) in misses.chunks_mut(turn_len).enumerate() {
            // Start the first chunk even after the deadline. Otherwise callers with short deadlines might never trigger
            // a load.
            if nth == 0 || Instant::now() < call.until {
                self.wait_for_loads(turn, call).await?;
            } else {
                turn.iter_mut().try_for_each(|wanted| {
                    self.use_result_or_stale_value(wanted, Err(TableError::TimedOut(self.deadline)))
                })?;
            }
        }
        Ok(())
    }

    /// Reads a key from the store. Falls back on a value that this process has just loaded but could not store.
    async fn look_up(&self, wanted: &mut KeyLookup<K, V, E>, call: &CallContext) {
        if wanted.found.is_some() {
            return;
        }

        let TableState { cache, local, metrics, unstored, .. } = &*self.core;
        let generation = local.as_ref().map(|local| local.generation(&wanted.name));
        let read = cache.store.get(&wanted.name, local.as_ref().map(|_| &cache.tables));
        let (read, stamps) = match self.core.tags_of(&wanted.key) {
            // Boxed to keep the future of a read without tags small.
            Some(tags) => Box::pin(async move { tokio::join!(read, tags::read(&cache.store, &tags)) }).await,
            None => (read.await, Ok(Some(0))),
        };
        let has_failed = read.is_err() || stamps.is_err();
        if has_failed {
            metrics.counters.read_failures.increment();
        }

        let now = cache.store.now();
        let (stored, tracked) = read.unwrap_or_default();
        wanted.due = stored;
        match wanted.due.as_ref().map(|stored| self.core.decode_stored(stored)) {
            Some(Some((_, envelope))) if stamps != Ok(Some(envelope.stamps)) => wanted.expired = None,
            Some(Some((dated, envelope))) if !dated.life.should_refresh(envelope.load_ms, now) => {
                if let Some((local, tracked)) = local.as_ref().zip(tracked) {
                    // Keep the local copy for half of the remaining TTL. So the store is read more often near expiry,
                    // and one of these reads triggers the refresh.
                    let until =
                        Instant::now() + LOCAL_TTL_MAX.min(Duration::from_millis((dated.life.fresh_until - now) / 2));
                    let entry = LocalValue { value: dated.value.clone(), until, tracked };
                    local.insert_if(&wanted.name, entry, 1, |present| Some(present) == generation);
                }
                wanted.found = Some(dated);
                wanted.due = None;
                return;
            }
            Some(Some((dated, _))) => self.use_due_value(wanted, dated, call, now),
            Some(None) => metrics.counters.undecodable.increment(),
            None => {}
        }

        if let Some(kept) = unstored.get(&wanted.name).filter(|_| call.outer.is_none())
            && (has_failed || kept.failure == Failure::Refused)
            && Instant::now() < kept.until
            && now < kept.dated.life.fresh_until
            && !cache.tag_invalidations.has_any_since(&kept.tags, kept.load_began_at)
        {
            wanted.found = Some(kept.dated.clone());
            wanted.due = None;
            wanted.is_stale = false;
        }
    }

    /// Decides whether a value near or past its TTL is returned at once, or only if its reload fails.
    fn use_due_value(
        &self,
        wanted: &mut KeyLookup<K, V, E>,
        dated: ValueWithExpiry<V>,
        call: &CallContext,
        now: UnixTime,
    ) {
        let life = dated.life;
        let since_failure = self.core.failed_at.get(&wanted.name).map_or(Duration::MAX, |at| at.elapsed());
        if now >= life.kept_until {
            return;
        }

        if now >= if call.outer.is_some() { life.fresh_until } else { life.stale_until } {
            // Wait for a reload only if no load has failed recently. Otherwise return the expired value at once.
            if since_failure > 2 * FAILED_LOAD_BACKOFF + self.core.settings.load_timeout {
                wanted.expired = Some(dated);
                return;
            }
            self.core.metrics.counters.stale_on_error.increment();
        }

        wanted.found = Some(dated);
        wanted.is_stale = now >= life.fresh_until;
        wanted.due.take_if(|_| since_failure < FAILED_LOAD_BACKOFF);
    }

    /// Starts loads in the background for up to `count_max` values that are due.
    fn refresh_due_values(&self, hits: &[&mut KeyLookup<K, V, E>], count_max: usize) {
        let jobs = hits.iter().filter(|hit| hit.due.is_some()).filter_map(|hit| {
            let (flight, is_new) = self.core.flights.join_or_create(&hit.name);
            is_new.then(|| LoadJob {
                key: hit.key.clone(),
                flight,
                stored: hit.due.clone(),
                may_wait: true,
                seen_stamps: Vec::new(),
            })
        });
        let jobs = jobs.take(count_max).inspect(|_| self.core.metrics.counters.refreshes.increment());
        self.core.spawn_jobs(jobs.collect(), None);
    }

    /// Starts or joins the loads of the missed keys, and waits until each key has a value.
    async fn wait_for_loads(
        &self,
        misses: &mut [&mut KeyLookup<K, V, E>],
        call: &CallContext,
    ) -> Result<(), TableError<E>> {
        loop {
            self.join_flights(misses, call);
            let until = call.until.min(Instant::now() + REREAD_INTERVAL);
            for wanted in misses.iter_mut() {
                if let (None, Some(flight)) = (&wanted.found, &mut wanted.flight) {
                    let _ = timeout_at(until, flight.wait_for(|progress| progress.is_over)).await;
                    self.take_flight_result(wanted, call)?;
                }
            }

            if misses.iter().all(|wanted| wanted.found.is_some()) {
                return Ok(());
            }
            let _ =
                timeout_at(call.until, join_in_chunks(misses.iter_mut(), |wanted| self.look_up(wanted, call))).await;
        }
    }

    fn join_flights(&self, misses: &mut [&mut KeyLookup<K, V, E>], call: &CallContext) {
        // A batch loader that reads its own table must not wait for other loads. Suppose it loads keys 1 and 2, and
        // reads key 2 from the table: it would wait for itself. Two batches could also wait for each other.
        let depth = call.outer.as_ref().map_or(0, |outer| outer.nesting_depth_in(Arc::as_ptr(&self.core).addr()));
        let may_wait = !(self.core.settings.loads_batches && (1..LOADER_NESTING_MAX).contains(&depth));

        let flights = &self.core.flights;
        let mut jobs = Vec::new();
        for wanted in misses.iter_mut().filter(|wanted| wanted.found.is_none() && wanted.flight.is_none()) {
            let (flight, is_new) = if may_wait {
                flights.join_or_create(&wanted.name)
            } else {
                (flights.create_unshared(&wanted.name), true)
            };
            wanted.flight = Some(flight.progress.subscribe());
            self.core.metrics.counters.coalesced.add(u64::from(!is_new));

            // Suppose a loader holds the last permit and reads a key whose load is queued for a permit. Each would wait
            // for the other. So a call from inside a loader always starts its own load task, which may borrow that
            // loader's permit.
            if is_new || self.core.cache.limit.borrowable_permit(call.outer.as_ref()).is_some() {
                jobs.push(LoadJob {
                    key: wanted.key.clone(),
                    flight,
                    stored: wanted.due.clone(),
                    may_wait,
                    seen_stamps: Vec::new(),
                });
            }
        }

        self.core.spawn_jobs(jobs, call.outer.as_ref());
    }

    /// Takes the result of the key's shared load, unless it may be outdated. A load that began before this call may
    /// have missed an invalidation. So the result must have been current at some time after this call began
    /// (`valid_at`). Otherwise keeps watching the load, unless the load is over.
    fn take_flight_result(&self, wanted: &mut KeyLookup<K, V, E>, call: &CallContext) -> Result<(), TableError<E>> {
        let Some(flight) = wanted.flight.take() else { return Ok(()) };
        let progress = flight.borrow();
        let result = match &progress.result {
            Some(result) if progress.valid_at > call.began_at => result.clone(),
            // The load failed, but began before this call. An error of the loader itself, such as "not found", may be
            // outdated by now. So load again, unless an expired value can be returned instead. Accept all other
            // failures: a timeout, a panic or a full queue.
            Some(Err(error)) if wanted.expired.is_some() || !matches!(error, TableError::Load(_)) => Err(error.clone()),
            _ if Instant::now() >= call.until => Err(TableError::TimedOut(self.deadline)),
            _ => {
                wanted.flight = (!progress.is_over).then(|| flight.clone());
                return Ok(());
            }
        };
        self.use_result_or_stale_value(wanted, result)
    }

    fn use_result_or_stale_value(
        &self,
        wanted: &mut KeyLookup<K, V, E>,
        result: Result<ValueWithExpiry<V>, TableError<E>>,
    ) -> Result<(), TableError<E>> {
        wanted.is_stale = result.is_err();
        let expired = |error| {
            wanted.expired.take().inspect(|_| self.core.metrics.counters.stale_on_error.increment()).ok_or(error)
        };
        wanted.found = Some(result.or_else(expired)?);
        Ok(())
    }
}

impl<K, V, E> Clone for Table<K, V, E> {
    fn clone(&self) -> Self {
        Self { core: Arc::clone(&self.core), deadline: self.deadline }
    }
}

impl<K, V, E> fmt::Debug for Table<K, V, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Table").field("prefix", &self.core.prefix).finish_non_exhaustive()
    }
}
