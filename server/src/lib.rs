//! The Rondache cache node as a library.
//!
//! The `rondache` binary is a thin wrapper around this crate. A service can embed a whole node in the same way: see
//! [`Node::start`]. Requests flow in one direction: `net` → `session` → `command` → [`rondache_store`]. `ARCHITECTURE.md`
//! lists the modules in their order: each imports only those below it.

mod acl;
#[doc(hidden)]
mod advice;
pub mod cli;
mod clients;
mod cluster;
mod command;
mod config;
mod memory;
mod net;
mod node;
mod remote;
mod replication;
mod report;
mod request;
mod runtime;
mod script;
mod session;
#[cfg(test)]
mod simulation;
mod system;
mod tls;

pub use self::{
    config::{
        ConfigError,
        cluster::{PartitionPolicy, ReadFrom},
        settings::Settings,
        tls::{ClientCertificates, TlsSettings},
    },
    node::Node,
    runtime::{local::LocalNode, start::RunningNode},
};

/// What the `rondache` program needs besides a node. It may change in any version.
#[doc(hidden)]
pub mod program {
    pub use rondache_store::compact::Pages;

    pub use crate::{
        memory::Allocator,
        report::logging,
        runtime::{limits, member::finish_merge, reload::reload, start, systemd},
        system::os,
    };
}

/// What tests and fuzz targets need. It may change in any version.
#[doc(hidden)]
pub mod testing {
    pub use crate::{
        acl::{rules, user::User},
        clients::mailbox::CloseReason,
        cluster::{
            bus::{
                control::{Answer, Control, Question},
                forwarding::PlainDial,
            },
            routing::{Peer, PeerIndex, Route, Routing},
        },
        config::parameters::lookup as parameter,
        net::tls::decrypt_pieces,
        remote::owner::Wire,
        replication::{Outlets, Replication, apply::Applier, storage::NodeStorage},
    };
}
