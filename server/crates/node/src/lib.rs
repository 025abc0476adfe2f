//! The state of a running node, which its threads share. [`Node`] holds all of it.
//!
//! This crate executes no command, and serves no client's socket. Each module imports only those below it:
//!
//! | module | holds |
//! |---|---|
//! | [`state`] | the `Node`: its store, blocked commands, unacknowledged writes |
//! | [`peers`] | the other nodes: routes of slots, gossip, connections, the catalog |
//! | [`advice`] | predictions from the members' samples |
//! | [`report`] | counters, slow commands, the log and the audit log |
//! | [`session`] | the state that only one connection uses |
//! | [`clients`] | the list of clients, pub/sub and tracking |
//! | [`memory`] | the memory in use, and its limit |
//! | [`tls`] | certificates and ciphers |

pub mod advice;
pub mod clients;
pub mod memory;
pub mod peers;
pub mod report;
pub mod session;
pub mod state;
pub mod tls;

pub use self::state::Node;
