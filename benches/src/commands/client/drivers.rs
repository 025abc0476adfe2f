//! The clients that are compared, each used as its own documentation recommends: one client, cloned for every task.

use std::time::Duration;

use bytes::Bytes;
use clap::ValueEnum;
use rondache_client::cache::{Cache, Raw, Table};

use super::client_error;
use crate::error::Result;

/// A client that is measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Contender {
    /// This project's client
    Rondache,
    /// A hit in a table of this client, without local memory
    Table,
    /// redis-rs, asynchronous, for clusters
    Redis,
}

impl Contender {
    /// The client's name in reports and on the command line.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Rondache => "rondache",
            Self::Table => "table",
            Self::Redis => "redis",
        }
    }
}

/// A connected client.
#[derive(Clone)]
pub(super) enum ConnectedClient {
    Rondache(rondache_client::Client),
    Table(Table<String, Bytes>),
    Redis(Box<redis::cluster_async::ClusterConnection>),
}

impl ConnectedClient {
    pub(super) async fn connect(contender: Contender, seeds: &[String], value: Bytes) -> Result<Self> {
        let wrong = |error: &dyn std::fmt::Display| client_error(contender.name(), error);
        let own = rondache_client::Client::builder().seeds(seeds).build().await.map_err(|error| wrong(&error))?;

        // redis-rs needs the ports that reply with MOVED, as in Redis Cluster. Take their addresses from our client.
        let seeds = own.nodes();
        match contender {
            Contender::Rondache => Ok(Self::Rondache(own)),
            Contender::Table => {
                let table = Cache::new(own).table("table", Duration::from_secs(3600)).codec(Raw);
                Ok(Self::Table(table.loader_with(value, |value, _| async { Ok(value) })))
            }
            Contender::Redis => {
                let urls: Vec<String> = seeds.iter().map(|seed| format!("redis://{seed}")).collect();
                let client = redis::cluster::ClusterClient::new(urls).map_err(|error| wrong(&error))?;
                let connection = client.get_async_connection().await.map_err(|error| wrong(&error))?;
                Ok(Self::Redis(Box::new(connection)))
            }
        }
    }

    /// Returns whether the GET succeeded.
    pub(super) async fn get(&mut self, key: &str) -> bool {
        match self {
            Self::Rondache(client) => client.get::<Option<Bytes>>(key).await.is_ok(),
            Self::Table(table) => table.get(key).await.is_ok(),
            Self::Redis(connection) => {
                let reply = redis::cmd("GET").arg(key).query_async::<Option<Vec<u8>>>(connection.as_mut()).await;
                reply.is_ok()
            }
        }
    }

    /// Stores a value, which a table does by loading it. Returns whether that succeeded.
    pub(super) async fn set(&mut self, key: &str, value: &Bytes) -> bool {
        match self {
            Self::Rondache(client) => client.set(key, &value[..]).await.is_ok(),
            Self::Table(table) => table.get(key).await.is_ok(),
            Self::Redis(connection) => {
                let reply = redis::cmd("SET").arg(key).arg(&value[..]).query_async::<()>(connection.as_mut()).await;
                reply.is_ok()
            }
        }
    }
}
