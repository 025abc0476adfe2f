//! The builder of a `Table`: a typed cache that loads missing values from the origin.

use std::{collections::HashMap, fmt::Display, hash::Hash, marker::PhantomData, sync::Arc, time::Duration};

use super::{
    codec::{Codec, MessagePack, OptionCodec},
    envelope::clamp_duration,
    load::{Settings, TableState},
    shared::CacheState,
    table::Table,
};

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
pub struct TableBuilder<V, C = MessagePack> {
    cache: Arc<CacheState>,
    settings: Settings<V>,
    codec: PhantomData<C>,
}

impl<V, C> TableBuilder<V, C> {
    pub(super) fn new(cache: Arc<CacheState>, name: &str, ttl: Duration) -> Self {
        let settings = Settings {
            name: name.to_owned(),
            ttl,
            ttl_of: None,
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
    /// millisecond. If a connection fails without notice, an old value is returned for at most a second.
    pub fn local(mut self, entries: u64) -> Self {
        self.settings.local_entries = entries;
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
    pub fn codec<D>(self, _codec: D) -> TableBuilder<V, D> {
        TableBuilder { cache: self.cache, settings: self.settings, codec: PhantomData }
    }
}

impl<V: Clone + Send + Sync + 'static, C: Codec<V>> TableBuilder<V, C> {
    /// Completes the table with a function that loads one value. The function runs in its own task.
    ///
    /// Different keys must format as different strings ([`Display`]). Use `Option` as the value if a key may not exist.
    pub fn loader<K, E, F>(self, load: impl Fn(K) -> F + Send + Sync + 'static) -> Table<K, V, E>
    where
        K: Display + Clone + Send + Sync + 'static,
        E: Send + Sync + 'static,
        F: Future<Output = Result<V, E>> + Send + 'static,
    {
        Table::new(TableState::new::<C>(
            self.cache,
            self.settings,
            Box::new(move |mut keys: Vec<K>| {
                let value = load(keys.remove(0));
                Box::pin(async { Ok(vec![value.await?]) })
            }),
        ))
    }
}

impl<T: Clone + Send + Sync + 'static, C: Codec<T>> TableBuilder<Option<T>, C> {
    /// Completes the table with a function that loads many values at once. The function returns keys with their values,
    /// in any order. A key that it leaves out has the value `None`. Each call of the function counts as one load
    /// towards the cache's `loads_max`.
    pub fn batch_loader<K, E, F, Rows>(
        mut self,
        load: impl Fn(Vec<K>) -> F + Send + Sync + 'static,
    ) -> Table<K, Option<T>, E>
    where
        K: Display + Hash + Eq + Clone + Send + Sync + 'static,
        E: Send + Sync + 'static,
        F: Future<Output = Result<Rows, E>> + Send + 'static,
        Rows: IntoIterator<Item = (K, T)>,
    {
        self.settings.loads_batches = true;
        Table::new(TableState::new::<OptionCodec<C>>(
            self.cache,
            self.settings,
            Box::new(move |keys: Vec<K>| {
                let rows = load(keys.clone());
                Box::pin(async move {
                    let rows: HashMap<K, T> = rows.await?.into_iter().collect();
                    Ok(keys.iter().map(|key| rows.get(key).cloned()).collect())
                })
            }),
        ))
    }
}
