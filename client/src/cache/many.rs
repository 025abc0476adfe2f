//! Reads and loads many keys: in one call of the loader, or one by one to warm the cache.

use std::{
    collections::{HashMap, HashSet},
    error::Error,
    future::Future,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::Bytes;
use tokio::{
    sync::oneshot,
    task::JoinSet,
    time::{Instant, timeout_at},
};
use tracing::Instrument;

use super::{
    Backend, Cache, CacheError, Codec, LoadOptions, Shared, decode_outcome,
    flight::{Follower, Leader, Outer, Role},
    load::{Claim, Load},
    lookup::Found,
};
use crate::join::join_all;

/// A key that this call loads, and its index among the requested keys.
struct Led {
    at: usize,
    leader: Leader,
    load: Load,
}

/// The source of a key's value.
enum Source<T> {
    /// The cache.
    Found(Option<T>),
    /// The loader of this call.
    Loading { stale: Option<T> },
    /// A load that another call has started.
    Following { follower: Follower, stale: Option<T> },
}

/// The values that this call's loader returned, by index.
type Loaded<T> = Result<HashMap<usize, Option<T>>, CacheError>;

impl<B: Backend, C: Send + Sync + 'static> Cache<B, C> {
    /// Returns the values of many keys, in the order of the keys. A value is `None` if the loader returned that there
    /// is none.
    ///
    /// The cache is read once. The loader is called once, for all keys that are missing and not being loaded yet. It
    /// gets their indexes in `keys`, and must return one value for each, in the same order. The call counts as one load
    /// towards the limit. It does not wait for loads of other processes.
    ///
    /// # Errors
    /// Returns the [`CacheError`] of the first key without a value. Returns [`CacheError::Load`] if the loader returns
    /// the wrong number of values. Returns [`CacheError::Encode`] if another call loads one of the keys, and its value
    /// cannot be encoded or has another type.
    pub async fn get_many_or_load<K, T, E, F, Fut>(
        &self,
        keys: &[K],
        options: &LoadOptions,
        loader: F,
    ) -> Result<Vec<Option<T>>, CacheError>
    where
        K: AsRef<[u8]>,
        C: Codec<T>,
        T: Send + 'static,
        E: Into<Box<dyn Error + Send + Sync>>,
        F: FnOnce(Vec<usize>) -> Fut + Send + 'static,
        Fut: Future<Output = Result<Vec<Option<T>>, E>> + Send + 'static,
    {
        let (deadline, outer) = (Instant::now() + options.deadline, Outer::current());
        let stored_keys: Vec<Bytes> = keys.iter().map(|key| self.shared.key(key.as_ref())).collect();
        let (sources, led) = self.look_up_many::<T>(&stored_keys, options, outer.as_ref()).await;
        let (caller, loaded) = oneshot::channel();
        if !led.is_empty() {
            let batch =
                Batch { shared: Arc::clone(&self.shared), options: options.clone(), outer: outer.clone(), caller };
            let load = async move { batch.load::<C, E, F, Fut>(led, loader).await };
            tokio::spawn(load.instrument(tracing::debug_span!("cache_load_many")));
        }
        let is_loading = sources.iter().any(|source| matches!(source, Source::Loading { .. }));
        let timed_out = CacheError::TimedOut(options.deadline);
        let mut loaded: Loaded<T> = match is_loading {
            false => Ok(HashMap::new()),
            true => match timeout_at(deadline, loaded).await {
                Ok(loaded) => loaded.unwrap_or(Err(CacheError::Abandoned)),
                Err(_) => Err(timed_out.clone()),
            },
        };
        let mut values = Vec::with_capacity(sources.len());
        for (at, source) in sources.into_iter().enumerate() {
            let (outcome, stale) = match source {
                Source::Found(value) => (Ok(value), None),
                Source::Loading { stale } => {
                    let own = loaded.as_mut().map(|loaded| loaded.remove(&at).flatten());
                    (own.map_err(|error| error.clone()), stale)
                }
                Source::Following { follower, stale } => {
                    let outcome = follower.outcome(&self.shared.limit, outer.as_ref());
                    let outcome = timeout_at(deadline, outcome).await.unwrap_or_else(|_| Err(timed_out.clone()));
                    (outcome.and_then(|envelope| decode_outcome::<C, T>(&envelope, options)), stale)
                }
            };
            values.push(match (outcome, stale) {
                (Err(_), Some(stale)) => {
                    self.shared.metrics.counters.stale_on_error.increment();
                    Some(stale)
                }
                (outcome, _) => outcome?,
            });
        }
        Ok(values)
    }

    /// Reads the keys. Joins or starts a flight for each key that is missing or has to be refreshed.
    async fn look_up_many<T>(
        &self,
        keys: &[Bytes],
        options: &LoadOptions,
        outer: Option<&Arc<Outer>>,
    ) -> (Vec<Source<T>>, Vec<Led>)
    where
        C: Codec<T>,
    {
        let flights = &self.shared.flights;
        let marks: Vec<u64> = keys.iter().map(|key| flights.mark(key)).collect();
        let read = self.shared.read_many(keys).await;
        let (mut sources, mut led) = (Vec::with_capacity(keys.len()), Vec::new());
        for (at, key) in keys.iter().enumerate() {
            let held = read.as_ref().ok().and_then(|values| values.get(at)?.as_ref());
            let found = self.shared.judge::<C, T>(held, options);
            let load = |refreshes_ms| Load {
                mark: marks[at],
                could_read: read.is_ok(),
                refreshes_ms,
                options: options.clone(),
                outer: outer.cloned(),
            };
            let stale = match found {
                Found::Fresh { value } => {
                    sources.push(Source::Found(value));
                    continue;
                }
                Found::Aging { value, created_ms, is_stale } => {
                    if let Some(leader) = flights.try_lead(key) {
                        self.shared.count_refresh(is_stale);
                        led.push(Led { at, leader, load: load(Some(created_ms)) });
                    }
                    sources.push(Source::Found(value));
                    continue;
                }
                Found::Expired { value } => Some(value),
                Found::Missing => None,
            };
            sources.push(match flights.join(key) {
                Role::Leader(leader) => {
                    led.push(Led { at, leader, load: load(None) });
                    Source::Loading { stale }
                }
                Role::Follower(follower) => {
                    self.shared.metrics.counters.coalesced.increment();
                    Source::Following { follower, stale }
                }
            });
        }
        (sources, led)
    }
}

/// One call of a loader for several keys.
struct Batch<B, T> {
    shared: Arc<Shared<B>>,
    options: LoadOptions,
    outer: Option<Arc<Outer>>,
    /// Receives the values. The caller may have given up.
    caller: oneshot::Sender<Loaded<T>>,
}

impl<B: Backend, T: Send + 'static> Batch<B, T> {
    async fn load<C, E, F, Fut>(self, led: Vec<Led>, loader: F)
    where
        C: Codec<T>,
        E: Into<Box<dyn Error + Send + Sync>>,
        F: FnOnce(Vec<usize>) -> Fut + Send + 'static,
        Fut: Future<Output = Result<Vec<Option<T>>, E>> + Send + 'static,
    {
        let (shared, until) = (&self.shared, Instant::now() + self.options.load_timeout);
        let permit = match shared.permit(shared.limit.acquire(self.outer.as_ref()), &self.options, until).await {
            Ok(permit) => permit,
            Err(error) => return self.fail(&led, error),
        };
        let (led, mut loaded) = self.without_those_stored_meanwhile::<C>(led).await;
        if led.is_empty() {
            let _ = self.caller.send(Ok(loaded));
            return;
        }
        let claims = self.claim(&led).await;
        shared.metrics.counters.loads.add(led.len() as u64);
        let places: Vec<usize> = led.iter().map(|led| led.at).collect();
        let loader = async move {
            let asked = places.len();
            let values = loader(places).await.map_err(Into::into)?;
            let is_complete = values.len() == asked;
            let wrong = || format!("the loader returned {} values for {asked} keys", values.len()).into();
            if is_complete { Ok(values) } else { Err(wrong()) }
        };
        let (values, load_time) = shared.call(loader, &permit, &self.options, until).await;
        drop(permit);
        let values = match values {
            Ok(values) => values,
            Err(error) => {
                let shared = Arc::clone(shared);
                self.fail(&led, error);
                for (led, claim) in led.into_iter().zip(claims) {
                    shared.store(&led.leader, claim, None).await;
                }
                return;
            }
        };
        let mut to_store = Vec::with_capacity(led.len());
        for ((Led { at, leader, .. }, claim), value) in led.into_iter().zip(claims).zip(values) {
            let sealed = match value.as_ref().map(C::encode).transpose() {
                Ok(payload) => {
                    let sealed = shared.seal(C::ID, payload.map(Bytes::from), load_time, &self.options);
                    leader.publish(Ok(sealed.0.clone()));
                    Some(sealed)
                }
                Err(error) => {
                    shared.count_unencodable(&error);
                    leader.publish(Err(CacheError::Encode(error)));
                    None
                }
            };
            to_store.push((leader, claim, sealed));
            loaded.insert(at, value);
        }
        let _ = self.caller.send(Ok(loaded));
        // No caller waits any more, so the values are stored one by one to keep the connections free.
        for (leader, claim, sealed) in to_store {
            shared.store(&leader, claim, sealed).await;
        }
    }

    fn fail(self, led: &[Led], error: CacheError) {
        led.iter().for_each(|led| led.leader.publish(Err(error.clone())));
        let _ = self.caller.send(Err(error));
    }

    /// Reads those keys again for which another flight has ended since the first read, because its leader may have
    /// stored the value. Returns the keys that are still missing, and the values that were found.
    async fn without_those_stored_meanwhile<C: Codec<T>>(
        &self,
        led: Vec<Led>,
    ) -> (Vec<Led>, HashMap<usize, Option<T>>) {
        let mut found = HashMap::new();
        let (again, mut missing): (Vec<Led>, Vec<Led>) =
            led.into_iter().partition(|led| led.leader.may_be_cached_since(led.load.mark));
        let keys: Vec<Bytes> = again.iter().map(|led| led.leader.key().clone()).collect();
        let read = self.shared.read_many(&keys).await.unwrap_or_default();
        for (index, led) in again.into_iter().enumerate() {
            let bytes = read.get(index).and_then(Option::as_ref);
            let newer = bytes.and_then(|bytes| led.load.newer::<B, C, T>(&self.shared, bytes));
            match newer.map(|envelope| (decode_outcome::<C, T>(&envelope, &self.options), envelope)) {
                Some((Ok(value), envelope)) => {
                    led.leader.publish(Ok(envelope));
                    found.insert(led.at, value);
                }
                _ => missing.push(led),
            }
        }
        (missing, found)
    }

    /// Claims all keys at the same time, so that values which are invalidated during the load are not stored. Keys that
    /// another process has claimed are loaded too, but only that process stores them.
    async fn claim(&self, led: &[Led]) -> Vec<Claim> {
        let Some(lease) = self.options.lease else {
            return led.iter().map(|_| Claim::Always).collect();
        };
        let claims = led.iter().map(|led| async move {
            if !led.load.could_read {
                return Claim::Nothing;
            }
            let fetched = self.shared.fetch(led.leader.key(), lease.wait).await;
            fetched.ok().and_then(|fetched| fetched.token).map_or(Claim::Nothing, Claim::from)
        });
        join_all(claims).await
    }
}

/// The progress of [`Cache::warm`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct WarmProgress {
    /// The number of distinct keys.
    pub total: usize,
    /// The number of finished keys: the sum of the following fields.
    pub done: usize,
    /// The number of loaded keys.
    pub loaded: usize,
    /// The number of keys that were in the cache already, or that another task has loaded.
    pub present: usize,
    /// The number of keys whose load failed or was shed.
    pub failed: usize,
}

/// The result for one key.
enum Warmed {
    Loaded,
    Present,
    Failed,
}

impl<B: Backend, C: Send + Sync + 'static> Cache<B, C> {
    /// Loads those of the keys that are missing, for example before a service gets traffic. At most `at_once` keys are
    /// processed at the same time, at least one. `progress` is called after each key, and the final progress is
    /// returned.
    ///
    /// A key that fails does not stop the others. If the future is dropped, no further loads start, but the running
    /// ones continue.
    pub async fn warm<K, T, E, F, Fut>(
        &self,
        keys: impl IntoIterator<Item = K>,
        options: &LoadOptions,
        at_once: usize,
        loader: F,
        mut progress: impl FnMut(WarmProgress),
    ) -> WarmProgress
    where
        K: AsRef<[u8]> + Clone + Eq + std::hash::Hash + Send + Sync + 'static,
        C: Codec<T>,
        T: Send + 'static,
        E: Into<Box<dyn Error + Send + Sync>> + 'static,
        F: Fn(K) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<Option<T>, E>> + Send + 'static,
    {
        let keys: HashSet<K> = keys.into_iter().collect();
        let mut at = WarmProgress { total: keys.len(), ..WarmProgress::default() };
        let (loader, mut running) = (Arc::new(loader), JoinSet::new());
        for key in keys {
            while running.len() >= at_once.max(1) {
                at.count(running.join_next().await);
                progress(at);
            }
            let (cache, options, loader) = (self.clone(), options.clone(), Arc::clone(&loader));
            running.spawn(async move { cache.warm_one(key, &options, loader).await });
        }
        while let Some(ended) = running.join_next().await {
            at.count(Some(ended));
            progress(at);
        }
        at
    }

    async fn warm_one<K, T, E, F, Fut>(&self, key: K, options: &LoadOptions, loader: Arc<F>) -> Warmed
    where
        K: AsRef<[u8]> + Clone + Send + Sync + 'static,
        C: Codec<T>,
        T: Send + 'static,
        E: Into<Box<dyn Error + Send + Sync>> + 'static,
        F: Fn(K) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<Option<T>, E>> + Send + 'static,
    {
        let is_loaded = Arc::new(AtomicBool::new(false));
        let (flag, loader_key) = (Arc::clone(&is_loaded), key.clone());
        let load = move || {
            flag.store(true, Ordering::Relaxed);
            loader(loader_key)
        };
        let outcome: Result<Option<T>, CacheError> = self.get_or_load_optional(&key, options, load).await;
        match outcome {
            Ok(_) if is_loaded.load(Ordering::Relaxed) => Warmed::Loaded,
            Ok(_) => Warmed::Present,
            Err(error) => {
                tracing::debug!(%error, "a key cannot be warmed");
                Warmed::Failed
            }
        }
    }
}

impl WarmProgress {
    fn count(&mut self, ended: Option<Result<Warmed, tokio::task::JoinError>>) {
        self.done += 1;
        match ended {
            Some(Ok(Warmed::Loaded)) => self.loaded += 1,
            Some(Ok(Warmed::Present)) => self.present += 1,
            Some(Ok(Warmed::Failed) | Err(_)) | None => self.failed += 1,
        }
    }
}
