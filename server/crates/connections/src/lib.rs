//! What a node knows of its clients, and how messages reach them.
//!
//! | module | holds |
//! |---|---|
//! | [`client`] | the state that other threads can use, and the list of all clients |
//! | [`mailbox`] | messages on their way to a client |
//! | [`hub`] | pub/sub, keyspace events, invalidations and MONITOR |
//! | `pause` | CLIENT PAUSE |

pub mod client;
pub mod hub;
pub mod mailbox;
pub mod pause;
