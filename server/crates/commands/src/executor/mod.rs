//! Executes the requests of a [`Session`](rondache_node::session::Session), without a socket.
//!
//! | module | holds |
//! |---|---|
//! | [`batch`] | parses the received requests, and prefetches their keys |
//! | [`execute`] | checks, locks and executes one command |
//! | `checks` | login, permissions and the connection's state |
//! | `late` | refuses writes that have waited while the node was away |
//! | `place` | which node executes a command |
//! | `redirect` | the rules of Redis Cluster, at the redirect port |
//! | `acks` | conditions for a write: a quorum, and replicas |
//! | `transaction` | EXEC |
//! | [`blocking`] | serves commands that wait for keys |
//! | `foreign` | requests in other protocols |
//!
//! Requests for other nodes are handled in the server's `remote/`.

pub(crate) mod acks;
pub mod batch;
pub mod blocking;
mod checks;
pub mod execute;
mod foreign;
#[cfg(any(test, feature = "testing"))]
pub mod harness;
mod late;
pub mod place;
pub(crate) mod redirect;
pub mod room;
pub(crate) mod transaction;
