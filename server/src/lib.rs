//! The Rondache cache node as a library: its sockets, its threads, and the traffic between nodes.
//!
//! The `rondache` program is a thin wrapper around this crate. A service can embed a whole node in the same way: see
//! [`Node::start`]. Requests flow in one direction: `net` → [`rondache_commands`] → [`rondache_store`]. `ARCHITECTURE.md`
//! lists the crates and their modules.

mod net;
mod remote;
mod replication;
mod runtime;
#[cfg(test)]
mod simulation;

pub use rondache_config::{
    ConfigError,
    cluster::{PartitionPolicy, ReadFrom},
    settings::Settings,
    tls::{ClientCertPolicy, TlsSettings},
};

pub use self::runtime::{local::LocalNode, start::RunningNode};

/// A node in this process. `Node::start(settings)` starts one.
pub type Node = RunningNode;

/// What the `rondache` program needs besides a node. It may change in any version.
#[doc(hidden)]
pub mod program {
    pub use crate::runtime::{limits, member::finish_merge, reload::reload, start, systemd};
}

/// What tests and fuzz targets need. It may change in any version.
#[doc(hidden)]
pub mod testing {
    pub use rondache_node::clients::mailbox::CloseReason;

    pub use crate::{
        net::tls::decrypt_pieces,
        remote::owner::SocketlessLink,
        replication::{Replication, ReplicationReceivers, apply::Applier, storage::NodeStorage},
    };
}
