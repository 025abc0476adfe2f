//! The Rust client of Rondache. It sends each command directly to the node that owns the key.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let settings = rondache_server::Settings { listen: vec!["127.0.0.1:0".parse()?], threads: 1, ..Default::default() };
//! # let node = rondache_server::Node::start(settings)?;
//! # let address = node.addr().to_string();
//! use std::time::Duration;
//!
//! let client = rondache_client::Client::builder().seeds([address]).build_lazy()?;
//! client.set_for("user:7", "Ann", Duration::from_secs(600)).await?;
//! let name: Option<String> = client.get("user:7").await?;
//! assert_eq!(name.as_deref(), Some("Ann"));
//! # Ok(()) }
//! ```
//!
//! | for | use |
//! |---|---|
//! | connecting | [`Client::builder`] with the address of any node |
//! | starting while the nodes are down | [`build_lazy`](ClientBuilder::build_lazy) |
//! | a command | a method of [`Client`], or [`Cmd`] with [`Client::query`] |
//! | many commands | [`Client::pipeline`], split among the owners; [`Client::transaction`], executed together |
//! | a change that depends on the old value | [`Client::update`], and [`Client::watch`] for several keys |
//! | a lock, `SET … NX EX` | [`Client::set_nx`], and the [recipe](guide#take-a-lock) |
//! | scripts | [`Script`] |
//! | iterating over keys | [`Client::scan`] and the other scans |
//! | messages | [`Client::subscribe`] and the other subscriptions |
//! | failures | [`ClientError`], which says whether the command may have been executed |
//! | caching what a database returns | [`cache::Table`] |
//!
//! The [guide] shows how to add a cache to a service. There are also guides for users of
//! [redis-rs](guide::from_redis_rs) and of [moka](guide::from_moka).
//!
//! # How a call is executed
//!
//! The client gets the slot table from any node, and sends each command directly to the owner of its key. All tasks
//! share one pipelined connection to each node. Commands that are sent at the same time leave in one write. Blocking
//! commands (`BLPOP` …) get connections of their own.
//!
//! Each call has one deadline, by default 3 seconds. Within it the client follows redirections and retries, with random
//! pauses and a limit on the share of retries. It retries only what is safe to retry:
//! - commands that were never sent,
//! - commands that a node refused for a temporary reason,
//! - reads,
//! - idempotent writes such as `SET` and `DEL` whose node has died, so that the first attempt can no longer run.
//!
//! If an owner cannot be reached, the client sends the command to the main port of another node, which forwards it. If
//! no node can be reached, calls fail at once, and the client keeps trying to connect in the background.
//!
//! A call can be cancelled by dropping its future. That does not affect other calls, but the command may still be
//! executed.
//!
//! The connections run in the Tokio runtime of the first call. When that runtime has ended, they move to the runtime of
//! the next call.

#![cfg_attr(docsrs, feature(doc_cfg))]

mod attempts;
mod blocking;
mod builder;
#[cfg(feature = "cache")]
pub mod cache;
mod call;
mod client;
pub mod cmd;
mod config;
mod conn;
mod convert;
mod error;
mod execute;
mod inner;
mod join;
mod local;
#[cfg(feature = "metrics")]
pub mod metrics;
#[cfg(not(feature = "metrics"))]
#[path = "metrics/off.rs"]
mod metrics;
mod options;
mod pipeline;
mod policy;
mod pool;
mod pubsub;
mod reads;
mod refresh;
mod request;
mod runtime;
mod scan;
mod script;
mod topology;
mod trace;
mod transaction;
mod tuples;
mod watch;

#[cfg(doc)]
#[doc = include_str!("../docs/service.md")]
pub mod guide {
    #[doc = include_str!("../docs/from-moka.md")]
    pub mod from_moka {}
    #[doc = include_str!("../docs/from-redis-rs.md")]
    pub mod from_redis_rs {}
}

/// The README. Its examples are compiled as tests.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
pub struct ReadMe;

pub use builder::ClientBuilder;
pub use bytes::Bytes;
pub use client::Client;
pub use config::WhenBusy;
pub use convert::{ConvertError, FromValue};
pub use error::{
    BusyLimit, ClientError, ConfigError, LinkError, RequestError, ServerError, ServerErrorKind, SharedError,
};
/// The trait that [`Scan`] and [`Subscription`] implement.
#[doc(no_inline)]
pub use futures_core::Stream;
pub use local::LocalExecutor;
pub use options::{
    Aggregate, BitFieldOp, BitInt, Condition, ExpireIf, Expiry, GeoSearch, GeoShape, GeoUnit, Overflow, ScoreUpdate,
    SetOptions, Side, SortOptions, ZAdd, ZRange,
};
pub use pipeline::Commands;
pub use policy::{HedgeConfig, ReadPolicy};
/// The metrics library, in the version whose registry takes a [`metrics::PrometheusCollector`].
#[cfg(feature = "prometheus")]
pub use prometheus_client;
pub use pubsub::{Message, Subscription, SubscriptionEvent};
pub use request::{Cmd, ToArg, ToArgs, TypedCmd};
pub use rondache_protocol::resp::value::Value;
pub use scan::Scan;
pub use script::Script;
/// The TLS library, in the version whose settings [`ClientBuilder::tls`] takes.
#[cfg(feature = "tls")]
pub use tokio_rustls::rustls;
pub use watch::Watch;
