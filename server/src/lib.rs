//! The Rondache cache node as a library.
//!
//! The `rondache` binary is a thin wrapper around this crate. A service can embed a whole node in the same way. Data
//! and control flow in one direction: [`net`] → [`session`] → [`command`] →
//! [`rondache_store`].

pub mod acl;
pub mod cli;
pub mod cluster;
pub mod command;
pub mod config;
pub mod net;
pub mod node;
pub mod remote;
pub mod script;
pub mod session;
