//! The node of the `rondache` binary, for a service that embeds it: see [`Node::start`].
//!
//! The libraries that make up a node are in `server/crates/`. `ARCHITECTURE.md` lists them.

pub use rondache_config::{
    ConfigError,
    cluster::{PartitionPolicy, ReadFrom},
    settings::Settings,
    tls::{ClientCertPolicy, TlsSettings},
};
pub use rondache_runtime::lifecycle::{local::LocalNode, start::RunningNode};

/// A node in this process. `Node::start(settings)` starts one.
pub type Node = RunningNode;
