//! What a node knows of its clients, and how messages reach them.
//!
//! | module | holds |
//! |---|---|
//! | [`session`] | the state that only a connection's own task uses |
//! | [`client`] | the state that other threads can use, and the list of all clients |
//! | [`caller`] | where a session's requests come from |
//! | `login` | a session's user |
//! | [`transaction`] | queued commands and watched keys |
//! | `written` | a session's writes, for WAIT |
//! | [`mailbox`] | messages on their way to a client |
//! | [`hub`] | pub/sub, keyspace events, invalidations and MONITOR |
//! | [`pause`] | CLIENT PAUSE |

pub(crate) mod caller;
pub(crate) mod client;
pub(crate) mod hub;
mod login;
pub(crate) mod mailbox;
pub(crate) mod pause;
pub(crate) mod session;
pub(crate) mod transaction;
pub(crate) mod written;
