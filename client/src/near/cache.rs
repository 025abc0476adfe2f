//! The public interface of the near cache.

use std::sync::Arc;

use bytes::Bytes;
use rondache_protocol::resp::value::Value;

use super::{config::NearConfig, keeper::TrackingObserver, reader::Near, store::NearStore};
use crate::{Client, ClientBuilder, ClientError, ConfigError, convert::FromValue, metrics::NearCounts};

/// A near cache. Cloning is cheap: clones share the entries and the client.
#[derive(Clone)]
pub struct NearCache {
    pub(super) inner: Arc<Near<Client>>,
}

/// The size and the counters of a near cache.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct NearSnapshot {
    /// The counters.
    pub counts: NearCounts,
    /// The approximate number of entries.
    pub entries: u64,
    /// The approximate memory of the entries in bytes.
    pub bytes: u64,
}

impl NearCache {
    /// Creates a near cache with a client of its own, built from `builder`, and connects it.
    ///
    /// # Errors
    /// Returns the errors of [`ClientBuilder::build`]. A server without `CLIENT TRACKING` refuses the connection.
    pub async fn connect(builder: ClientBuilder, config: NearConfig) -> Result<Self, ClientError> {
        let near = Self::lazy(builder, config)?;
        near.client().connect().await?;
        Ok(near)
    }

    /// Like [`connect`](Self::connect), but the client connects in the background. See [`ClientBuilder::build_lazy`].
    ///
    /// # Errors
    /// Returns a [`ConfigError`] if the settings are invalid. Unreachable nodes are not an error here.
    pub fn lazy(builder: ClientBuilder, config: NearConfig) -> Result<Self, ConfigError> {
        let store = Arc::new(NearStore::new(config));
        let observer = Arc::new(TrackingObserver::new(Arc::clone(&store)));
        // One connection per node, because a reply only proves that the reports of its own connection have arrived.
        let client = builder.owner_only().connections_per_node(1).observer(observer).build_lazy()?;
        Ok(Self { inner: Arc::new(Near::new(store, client)) })
    }

    /// Returns the value of a key, from memory if possible, otherwise from the owner. Use `Option<T>` if the key may be
    /// missing.
    ///
    /// # Errors
    /// Returns a [`ClientError`] if the value is not in memory and no node replies, or if it cannot be converted to
    /// `T`.
    pub async fn get<T: FromValue>(&self, key: impl AsRef<[u8]>) -> Result<T, ClientError> {
        let key = key.as_ref();
        let bytes = match self.get_cached(key) {
            Some(bytes) => bytes,
            // Boxed to keep the future of a hit small.
            None => Box::pin(self.inner.fetch(&Bytes::copy_from_slice(key))).await?,
        };
        Ok(T::from_value(bytes.map_or(Value::Null, Value::Bulk))?)
    }

    /// Returns the value of a key if it is in memory. `None` means that it is not. `Some(None)` means that the key is
    /// known to be missing.
    #[inline]
    #[must_use]
    pub fn get_cached(&self, key: impl AsRef<[u8]>) -> Option<Option<Bytes>> {
        self.inner.get_cached(key.as_ref())
    }

    /// Drops a key from memory. This is needed only if its value depends on something that the nodes do not know.
    pub fn forget(&self, key: impl AsRef<[u8]>) {
        self.inner.store.invalidate(key.as_ref());
    }

    /// Drops all entries from memory.
    pub fn clear(&self) {
        self.inner.store.drop_all();
    }

    /// Returns the near cache's own client. A write through it drops the entry when the owner reports the change. A
    /// write through a `Cache` on top of this near cache drops it at once.
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.inner.source
    }

    /// Returns the size and the counters.
    #[must_use]
    pub fn metrics(&self) -> NearSnapshot {
        let (entries, bytes) = self.inner.store.size();
        NearSnapshot { counts: self.inner.store.counters.snapshot(), entries, bytes }
    }
}

impl std::fmt::Debug for NearCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NearCache").field("config", &self.inner.store.config).finish_non_exhaustive()
    }
}
