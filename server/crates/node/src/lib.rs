//! The state of a running node, which its threads share. [`Node`] holds all of it.
//!
//! This crate joins the store with the crates `memory`, `connections`, `peers` and `advice`. It executes no command, and
//! serves no client's socket. Each module imports only those below it:
//!
//! | module | holds |
//! |---|---|
//! | [`state`] | the `Node`: its store, blocked commands, unacknowledged writes |
//! | [`report`] | counters, slow commands, the log and the audit log |
//! | [`session`] | the state that only one connection uses |
//! | [`tls`] | certificates and ciphers |

pub mod report;
pub mod session;
pub mod state;
pub mod tls;

pub use self::state::Node;
