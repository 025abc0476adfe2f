//! The builder of a `Table`: a typed cache that loads missing values from the origin.

use std::{collections::HashMap, hash::Hash, marker::PhantomData, sync::Arc, time::Duration};

use super::{
    codec::{Codec, MessagePack, OptionCodec},
    error::LoaderError,
    key::TableKey,
    load::{Settings, TableState},
    shared::CacheState,
    table::Table,
};
use crate::runtime::clamp_duration;

/// The future that a loader returns. It yields `Result<V, E>`, and runs in its own task.
#[diagnostic::on_unimplemented(
    message = "a loader must return a future of `Result<{V}, {E}>`, not `{Self}`",
    note = "write `|key| async move {{ Ok(…) }}`, or pass an `async fn` that takes the key by value",
    note = "to use a pool or other state, write `.loader_with(pool, |pool, key| async move {{ … }})`"
)]
pub trait Loading<V, E>: Future<Output = Result<V, E>> + Send + 'static {}

#[diagnostic::do_not_recommend]
impl<V, E, F: Future<Output = Result<V, E>> + Send + 'static> Loading<V, E> for F {}

/// The settings of a new table, from [`Cache::table`](super::Cache::table). `loader` or `batch_loader` builds the
/// table.
///
/// ```text
/// loaded               end of the TTL
///   │  ttl, less jitter      │ stale_while_revalidate │        … stale_if_error        │
///   ├────────────────────────┼────────────────────────┼────────────────────────────────┤
///   │  returned              │ returned and refreshed │ returned only if a load fails  │  gone
/// ```
#[must_use = "a builder does nothing until it gets a loader"]
pub struct TableBuilder<K, V, C = MessagePack> {
    cache: Arc<CacheState>,
    settings: Settings<K, V>,
    codec: PhantomData<C>,
}

impl<K, V, C> TableBuilder<K, V, C> {
    pub(super) fn new(cache: Arc<CacheState>, name: &str, ttl: Duration) -> Self {
        let settings = Settings {
            name: name.to_owned(),
            ttl,
            ttl_of: None,
            tags: None,
            stale_while_revalidate: None,
            stale_if_error: None,
            load_timeout: Duration::from_secs(10),
            version: 0,
            local_entries: 0,
            loads_batches: false,
        };
        Self { cache, settings, codec: PhantomData }
    }

    /// Keeps about this many decoded values in this process, too. The nodes report changes, usually within a
    /// millisecond. If a connection fails without notice, a stale value is returned for at most a second.
    pub fn local(mut self, entries: u64) -> Self {
        self.settings.local_entries = entries;
        self
    }

    /// Names up to eight things that the value of a key depends on. [`Cache::invalidate_tags`](super::Cache::invalidate_tags)
    /// then invalidates it. A table with tags uses no [local memory](Self::local).
    pub fn tags<T: IntoIterator<Item: Into<String>>>(mut self, tags: impl Fn(&K) -> T + Send + Sync + 'static) -> Self {
        self.settings.tags = Some(Box::new(move |key| tags(key).into_iter().map(Into::into).collect()));
        self
    }

    /// Sets the version of the value's format or meaning. Default 0. A table reads only values of its own version, but
    /// an invalidation removes all versions. A key holds up to four versions.
    pub fn version(mut self, version: u16) -> Self {
        self.settings.version = version;
        self
    }

    /// Computes each value's TTL, up to the table's TTL. Use it, for example, to cache "not found" (`None`) only
    /// briefly. A value with a TTL of zero is not cached.
    pub fn ttl_of(mut self, ttl: impl Fn(&V) -> Duration + Send + Sync + 'static) -> Self {
        self.settings.ttl_of = Some(Box::new(ttl));
        self
    }

    /// Sets how long after its TTL a value is still returned while a new one is loaded. Default: a tenth of the TTL.
    pub fn stale_while_revalidate(mut self, window: Duration) -> Self {
        self.settings.stale_while_revalidate = Some(window);
        self
    }

    /// Sets how long after its TTL a value is returned instead of an error. Default: the TTL.
    pub fn stale_if_error(mut self, window: Duration) -> Self {
        self.settings.stale_if_error = Some(window);
        self
    }

    /// Sets the time after which a loader is cancelled. Default 10 s. [`Table::with_deadline`] limits a call instead.
    pub fn load_timeout(mut self, timeout: Duration) -> Self {
        self.settings.load_timeout = clamp_duration(timeout);
        self
    }

    /// Sets the encoding of values: [`Json`](super::Json), [`Raw`](super::Raw) or your own. Default: [`MessagePack`].
    pub fn codec<D>(self, _codec: D) -> TableBuilder<K, V, D> {
        TableBuilder { cache: self.cache, settings: self.settings, codec: PhantomData }
    }
}

impl<K, V: Clone + Send + Sync + 'static, C: Codec<V>> TableBuilder<K, V, C> {
    /// Completes the table with a function that loads one value. The function runs in its own task.
    ///
    /// Use `Option` as the value if a key may not exist.
    pub fn loader<E, F, Kind, const N: usize>(self, load: impl Fn(K) -> F + Send + Sync + 'static) -> Table<K, V, E>
    where
        K: TableKey<N> + Clone + Send + Sync + 'static,
        E: LoaderError<Kind>,
        F: Loading<V, E>,
    {
        Table::new(TableState::new::<C>(
            self.cache,
            self.settings,
            E::as_error,
            Box::new(move |mut keys: Vec<K>| {
                let value = load(keys.remove(0));
                Box::pin(async { Ok(vec![value.await?]) })
            }),
        ))
    }

    /// Like [`loader`](Self::loader), but each call also gets a clone of `state`, such as a pool of connections.
    pub fn loader_with<S, E, F, Kind, const N: usize>(
        self,
        state: S,
        load: impl Fn(S, K) -> F + Send + Sync + 'static,
    ) -> Table<K, V, E>
    where
        S: Clone + Send + Sync + 'static,
        K: TableKey<N> + Clone + Send + Sync + 'static,
        E: LoaderError<Kind>,
        F: Loading<V, E>,
    {
        self.loader(move |key| load(state.clone(), key))
    }
}

impl<K, T: Clone + Send + Sync + 'static, C: Codec<T>> TableBuilder<K, Option<T>, C> {
    /// Completes the table with a function that loads many values at once. The function returns keys with their values,
    /// in any order. A key that it leaves out has the value `None`. Each call of the function counts as one load
    /// towards the cache's `loads_max`.
    pub fn batch_loader<E, F, Rows, Kind, const N: usize>(
        mut self,
        load: impl Fn(Vec<K>) -> F + Send + Sync + 'static,
    ) -> Table<K, Option<T>, E>
    where
        K: TableKey<N> + Hash + Eq + Clone + Send + Sync + 'static,
        E: LoaderError<Kind>,
        F: Loading<Rows, E>,
        Rows: IntoIterator<Item = (K, T)>,
    {
        self.settings.loads_batches = true;
        Table::new(TableState::new::<OptionCodec<C>>(
            self.cache,
            self.settings,
            E::as_error,
            Box::new(move |keys: Vec<K>| {
                let rows = load(keys.clone());
                Box::pin(async move {
                    let rows: HashMap<K, T> = rows.await?.into_iter().collect();
                    Ok(keys.iter().map(|key| rows.get(key).cloned()).collect())
                })
            }),
        ))
    }

    /// Like [`batch_loader`](Self::batch_loader), but each call also gets a clone of `state`.
    pub fn batch_loader_with<S, E, F, Rows, Kind, const N: usize>(
        self,
        state: S,
        load: impl Fn(S, Vec<K>) -> F + Send + Sync + 'static,
    ) -> Table<K, Option<T>, E>
    where
        S: Clone + Send + Sync + 'static,
        K: TableKey<N> + Hash + Eq + Clone + Send + Sync + 'static,
        E: LoaderError<Kind>,
        F: Loading<Rows, E>,
        Rows: IntoIterator<Item = (K, T)>,
    {
        self.batch_loader(move |keys| load(state.clone(), keys))
    }
}
