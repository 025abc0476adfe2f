//! The ways of reading the cache that the `matrix` scenario compares, and a simulated origin.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use clap::ValueEnum;
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, cmd, pipe};
use rondache_client::cache::{Cache, Table};

pub(super) const CALLERS: usize = 100;
/// The number of simulated application processes, for the client kinds that use one connection per process.
const PROCESSES: usize = 4;
const TTL_S: u64 = 600;

type CachedRows = Table<String, Option<String>>;
pub(super) type BoxError = Box<dyn std::error::Error + Send + Sync>;
pub(super) type Fallible<T> = Result<T, BoxError>;

/// How the callers reach the cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum ClientKind {
    /// GET, with a connection for each caller
    Own,
    /// GET, with the connection that was free last
    Pool,
    /// GET, with one connection for each of four processes
    Shared,
    /// MGET of the key and of another one
    Mget,
    /// GET of the key and of another one, in one write
    Pipeline,
    /// GETEX
    Getex,
    /// HGET
    Hash,
    /// FETCH and FILL, on multiplexed connections
    Recipe,
    /// A table of the Rust client, in four processes
    Rust,
}

/// A simulated origin with one row. A loaded value consists of the row's version and a count of the loads so far, so no
/// two loads return the same bytes.
#[derive(Default)]
pub(super) struct Origin {
    pub(super) load_time: Duration,
    pub(super) version: AtomicU64,
    pub(super) loads: AtomicU64,
    pub(super) is_down: AtomicBool,
    pub(super) is_absent: AtomicBool,
}

impl Origin {
    async fn load(&self) -> Fallible<Option<String>> {
        let value = format!("{} {}", self.version.load(Relaxed), self.loads.fetch_add(1, Relaxed));
        tokio::time::sleep(self.load_time).await;
        if self.is_down.load(Relaxed) {
            return Err("the origin is down".into());
        }
        Ok((!self.is_absent.load(Relaxed)).then_some(value))
    }
}

/// The connections of the simulated callers that all read one key, in the way that `kind` says.
pub(super) struct Callers {
    kind: ClientKind,
    /// The second key in MGETs and pipelines. It has no TTL, so it is always a hit.
    other_key: String,
    connections: Vec<MultiplexedConnection>,
    /// The indexes of a pool's free connections.
    free: Mutex<Vec<usize>>,
    /// For each simulated process, the Rust client's cache and its table, which the first read creates.
    caches: Vec<(Cache, OnceLock<CachedRows>)>,
}

pub(super) async fn connect(addr: SocketAddr) -> Fallible<MultiplexedConnection> {
    let patience = Some(Duration::from_secs(10));
    let config = AsyncConnectionConfig::new().set_response_timeout(patience).set_connection_timeout(patience);
    Ok(redis::Client::open(format!("redis://{addr}"))?.get_multiplexed_async_connection_with_config(&config).await?)
}

impl Callers {
    pub(super) async fn connect(kind: ClientKind, addrs: &[SocketAddr], other_key: String) -> Fallible<Self> {
        let count = if matches!(kind, ClientKind::Shared | ClientKind::Recipe | ClientKind::Rust) {
            PROCESSES
        } else {
            CALLERS
        };

        let mut connections = Vec::new();
        let mut caches = Vec::new();
        for addr in addrs.iter().cycle().take(count) {
            connections.push(connect(*addr).await?);
            if kind == ClientKind::Rust {
                let client = rondache_client::Client::builder().seeds([addr.to_string()]).build().await?;
                caches.push((Cache::builder().read_timeout(Duration::from_secs(1)).build(client), OnceLock::new()));
            }
        }

        cmd("SET").arg(&other_key).arg("other").exec_async(&mut connections[0]).await?;
        Ok(Self { kind, other_key, connections, free: Mutex::new((0..count).collect()), caches })
    }

    /// Runs requests on a connection of the caller.
    async fn query<T: redis::FromRedisValue>(&self, caller: usize, requests: &redis::Pipeline) -> Fallible<T> {
        let free = || self.free.lock().unwrap_or_else(PoisonError::into_inner);
        let pooled = if self.kind == ClientKind::Pool { free().pop() } else { None };
        let mut connection = self.connections[pooled.unwrap_or(caller % self.connections.len())].clone();
        let reply = requests.query_async(&mut connection).await;
        free().extend(pooled);
        Ok(reply?)
    }

    /// Returns the value of a key from the cache, or from the origin.
    pub(super) async fn get_or_load(&self, caller: usize, key: &str, origin: &Arc<Origin>) -> Fallible<Option<String>> {
        let mut read = pipe();
        match self.kind {
            ClientKind::Recipe => return self.get_with_fetch_and_fill(caller, key, origin).await,
            ClientKind::Rust => {
                let (cache, table) = &self.caches[caller % PROCESSES];
                let origin = origin.clone();
                let (name, id) = key.rsplit_once(':').ok_or("a key without a prefix")?;
                let load = move |_| {
                    let origin = origin.clone();
                    async move { origin.load().await }
                };
                return Ok(table
                    .get_or_init(|| cache.table(name, Duration::from_secs(TTL_S)).loader(load))
                    .get(id)
                    .await?);
            }
            ClientKind::Own | ClientKind::Pool | ClientKind::Shared => read.get(key),
            ClientKind::Mget => read.cmd("MGET").arg(key).arg(&self.other_key),
            ClientKind::Pipeline => read.get(key).get(&self.other_key).ignore(),
            ClientKind::Getex => read.cmd("GETEX").arg(key),
            ClientKind::Hash => read.hget(key, "value"),
        };

        let cached = match self.kind {
            ClientKind::Mget => self.query::<((Option<String>, String),)>(caller, &read).await?.0.0,
            _ => self.query::<(Option<String>,)>(caller, &read).await?.0,
        };
        if cached.is_some() {
            return Ok(cached);
        }

        let Some(value) = origin.load().await? else { return Ok(None) };
        self.store(caller, key, &value).await?;
        Ok(Some(value))
    }

    pub(super) async fn store(&self, caller: usize, key: &str, value: &String) -> Fallible<()> {
        match self.kind {
            // Delete the key instead of writing it: a `Table` gets its values only from its loader.
            ClientKind::Rust => self.query(caller, pipe().del(key)).await,
            ClientKind::Hash => {
                self.query(caller, pipe().hset(key, "value", value).cmd("EXPIRE").arg(key).arg(TTL_S)).await
            }
            _ => self.query(caller, pipe().set_ex(key, value, TTL_S)).await,
        }
    }

    async fn get_with_fetch_and_fill(&self, caller: usize, key: &str, origin: &Origin) -> Fallible<Option<String>> {
        for pause_ms in (0..150).map(|round: u32| (5 << round.min(6)).min(200)) {
            let fetch = pipe().cmd("FETCH").arg(key).arg("WAIT").arg(0).clone();
            let ((old, token, ms),): ((Option<String>, Option<String>, i64),) = self.query(caller, &fetch).await?;
            let Some(token) = token else {
                if old.is_some() || ms > 0 {
                    return Ok(old);
                }
                tokio::time::sleep(Duration::from_millis(pause_ms)).await;
                continue;
            };

            let loaded = origin.load().await;
            let mut end = pipe();
            match &loaded {
                Err(_) if old.is_some() => return Ok(old),
                Err(_) => end.cmd("RELEASE").arg(key).arg(token),
                Ok(None) => end.cmd("RELEASE").arg(key).arg(token).arg("ABSENT").arg(5),
                Ok(Some(value)) => end.cmd("FILL").arg(key).arg(token).arg(value).arg("EX").arg(TTL_S),
            };
            self.query::<()>(caller, &end).await?;
            return loaded;
        }

        origin.load().await
    }
}
