//! The Rondache cache node as a library.
//!
//! The `rondache` binary is a thin wrapper around this crate. A service can embed a whole node in the same way.
//! Requests flow in one direction: [`net`] → [`session`] → [`command`] → [`rondache_store`]. `ARCHITECTURE.md` lists
//! the modules in their order: each imports only those below it.

pub mod acl;
pub mod cli;
pub mod clients;
pub mod cluster;
pub mod command;
pub mod config;
pub mod memory;
pub mod net;
pub mod node;
pub mod remote;
pub mod replication;
pub mod report;
pub mod request;
pub mod runtime;
pub mod script;
pub mod session;
#[cfg(test)]
mod simulation;
pub mod system;
pub mod tls;
