//! Typed tables in front of a slow origin, such as a database.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use std::time::Duration;
//! use rondache_client::cache::{Cache, Table};
//!
//! let cache = Cache::in_memory(); // in a service: Cache::new(client)
//! let names: Table<u64, String> =
//!     cache.table("name", Duration::from_secs(60)).loader(|id| async move { Ok(format!("user {id}")) });
//! assert_eq!(names.get(&7).await?, "user 7"); // the key is `name:7`
//! names.invalidate(&7).await?;
//! # Ok(()) }
//! ```
//!
//! **A call that begins after [`Table::invalidate`] has returned never gets the older value, in any process.** The
//! [guide](crate::guide#how-old-a-value-can-be) names the limits.
//!
//! | problem | protection |
//! |---|---|
//! | many tasks miss the same key | one load in the process, and one among all processes |
//! | a hot key expires | it is refreshed in the background |
//! | many keys expire together | each TTL is shortened by up to a tenth |
//! | many different keys are missing | running and waiting loads are limited, the rest fail ([`TableError::Shed`]) |
//! | the origin fails | the expired value is returned for a while |
//! | the nodes fail | each process keeps what it has loaded for a second |
//! | a page depends on many rows | it has [tags](TableBuilder::tags) |
//! | two versions of the service run | a key holds a value for each [version](TableBuilder::version) |

// The steps of a read: local memory ─► GET ─► join or start a load ─► load limit ─► FETCH ─► loader ─► FILL

mod builder;
mod codec;
mod envelope;
mod error;
mod flight;
mod key;
mod limit;
mod load;
mod local;
mod shared;
mod store;
mod table;
mod tags;
#[cfg(test)]
mod tests;

use std::{fmt, sync::Arc, time::Duration};

pub use builder::{Loading, TableBuilder};
pub use codec::{Codec, CodecError, Json, MessagePack, Raw};
pub use error::{BoxError, LoaderError, TableError};
pub use key::{TableKey, ToKey};
pub use table::Table;

use crate::{Client, ClientError, metrics::TableSnapshot};
use limit::LoadLimit;
use shared::CacheState;
use store::{InMemory, RemoteStore, Store, Target};

/// The tables in front of one origin. They share a limit on loads. Cloning is cheap.
#[derive(Clone)]
pub struct Cache(Arc<CacheState>);

impl Cache {
    /// Creates a cache with the default limits. [`Cache::builder`] changes them.
    #[must_use]
    pub fn new(client: Client) -> Self {
        Self::builder().build(client)
    }

    /// Creates a cache without nodes, for unit tests. Its TTLs follow Tokio's clock, also a paused one. It evicts nothing.
    #[must_use]
    pub fn in_memory() -> Self {
        Self::builder().build_in_memory()
    }

    /// Returns a builder with the default settings.
    pub fn builder() -> CacheBuilder {
        CacheBuilder {
            prefix: String::new(),
            loads_max: 64,
            load_queue_max: 1024,
            read_timeout: Duration::from_millis(500),
        }
    }

    /// Begins a table whose values are valid for `ttl`. The key `7` of the table `user` is stored as `user:7`.
    ///
    /// Create each table once, and clone it. Avoid names such as `user` and `user:photo`, whose keys can be equal.
    pub fn table<K, V>(&self, name: &str, ttl: Duration) -> TableBuilder<K, V> {
        TableBuilder::new(Arc::clone(&self.0), name, ttl)
    }

    /// Invalidates all values that have one of these [tags](TableBuilder::tags), in all tables and processes.
    ///
    /// # Errors
    /// As [`Table::invalidate`].
    pub async fn invalidate_tags(&self, tags: impl IntoIterator<Item: fmt::Display>) -> Result<(), ClientError> {
        let names = Vec::from_iter(tags.into_iter().map(|tag| self.0.key_of_tag(tag)));
        self.0.tag_invalidations.record(&names);

        let targets = names.into_iter().map(Target::Key).collect();
        Arc::clone(&self.0).invalidate(targets, crate::runtime::clamp_duration(Duration::MAX)).await
    }

    /// Returns the counters of each table, in the order of their names.
    #[must_use]
    pub fn metrics(&self) -> Vec<TableSnapshot> {
        self.0.metrics.lock().iter().map(|(name, metrics)| metrics.snapshot(name)).collect()
    }
}

impl fmt::Debug for Cache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cache").field("prefix", &self.0.prefix).finish_non_exhaustive()
    }
}

/// The settings of a new cache. [`Cache::builder`] creates them.
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until `build` is called"]
pub struct CacheBuilder {
    prefix: String,
    loads_max: usize,
    load_queue_max: usize,
    read_timeout: Duration,
}

impl CacheBuilder {
    /// Sets a prefix for the keys of all tables. Default: empty.
    pub fn prefix(self, prefix: impl Into<String>) -> Self {
        Self { prefix: prefix.into(), ..self }
    }

    /// Sets how many loaders run at the same time, at least 1. Default 64. Choose this process's share of the
    /// concurrent queries that the origin can handle.
    pub fn loads_max(self, loads_max: usize) -> Self {
        Self { loads_max, ..self }
    }

    /// Sets how many further loads may wait. Beyond that, calls fail with [`TableError::Shed`]. Default 1,024.
    pub fn load_queue_max(self, load_queue_max: usize) -> Self {
        Self { load_queue_max, ..self }
    }

    /// Sets how long a node may take to reply. After a timeout, the node's keys are loaded directly from the origin
    /// until the node replies in time again. Default 500 ms. Keep it below the deadlines of your calls.
    pub fn read_timeout(self, read_timeout: Duration) -> Self {
        Self { read_timeout, ..self }
    }

    /// Creates the cache.
    #[must_use]
    pub fn build(self, client: Client) -> Cache {
        let remote = RemoteStore::new(client, self.read_timeout, format!("{}tag:", self.prefix));
        self.build_with_store(Store::Remote(remote))
    }

    /// Creates the cache without nodes. See [`Cache::in_memory`].
    #[must_use]
    pub fn build_in_memory(self) -> Cache {
        self.build_with_store(Store::InMemory(InMemory::new()))
    }

    fn build_with_store(self, store: Store) -> Cache {
        Cache(Arc::new(CacheState::new(store, self.prefix, LoadLimit::new(self.loads_max, self.load_queue_max))))
    }
}
