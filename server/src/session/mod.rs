//! Executes the requests of a [`Session`](crate::clients::session::Session), without a socket.
//!
//! | module | holds |
//! |---|---|
//! | [`batch`] | parses the received requests, and prefetches their keys |
//! | [`execute`] | checks, locks and executes one command |
//! | `checks` | login, permissions and the connection's state |
//! | `place` | which node executes a command |
//! | `redirect` | the rules of Redis Cluster, at the redirect port |
//! | `acks` | conditions for a write: a quorum, and replicas |
//! | [`transaction`] | EXEC |
//! | [`blocking`] | serves commands that wait for keys |
//! | `foreign` | requests in other protocols |
//!
//! Requests for other nodes go on in [`remote`](crate::remote).

pub(crate) mod acks;
pub(crate) mod batch;
pub(crate) mod blocking;
mod checks;
pub(crate) mod execute;
mod foreign;
#[cfg(test)]
pub(crate) mod harness;
pub(crate) mod place;
pub(crate) mod redirect;
pub(crate) mod transaction;
