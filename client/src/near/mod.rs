//! A near cache keeps values in the memory of this process, and drops them when a node reports a change.
//!
//! ```no_run
//! # use rondache_client::{Client, near::{NearCache, NearConfig}};
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let near = NearCache::lazy(Client::builder().seeds(["127.0.0.1:6379"]), NearConfig::default())?;
//! let first: Option<String> = near.get("greeting").await?; // from the node
//! let second: Option<String> = near.get("greeting").await?; // from memory, in less than a microsecond
//! # drop((first, second)); Ok(())
//! # }
//! ```
//!
//! The near cache has a client of its own, whose connections ask the nodes to report changes (`CLIENT TRACKING`). Reads
//! through other clients are not tracked and cost the nodes nothing.
//!
//! How the near cache avoids outdated values:
//!
//! | case | what happens |
//! |---|---|
//! | a value changes while its reply is on the way | the value is not kept (`fills.rs`) |
//! | a connection is lost or replaced | all entries of its node are dropped at once (`node.rs`) |
//! | a connection fails without notice | entries count only if it was tested within `max_staleness` (`keeper.rs`) |
//! | a database was flushed, or the node's table of tracked keys is full | all entries of the node are dropped |
//! | slots move to another node | all entries of both nodes are dropped; the previous owner also reports the keys |
//! | a key expires, and the node has not reported it yet | an entry never outlives its key |
//! | this process changes a key | the entry is dropped before and after the write |

#[cfg(feature = "cache")]
mod backend;
mod cache;
mod config;
mod entry;
mod fills;
mod keeper;
mod reader;
mod source;
mod store;
#[cfg(test)]
mod tests;

pub use self::{
    cache::{NearCache, NearSnapshot},
    config::{NearConfig, Tracking},
};
