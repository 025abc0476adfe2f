//! Sockets and threads.
//!
//! ```text
//! listener thread: accepts ─► worker 0: runtime ── connection tasks ──► executor::batch ──► store
//!                          └► worker 1: …            (read, execute, write: never another thread)
//! ```
//! A connection stays on its worker, which executes its commands directly on the shared store. So a command needs no
//! hop to another core, and no channel. The cluster layer has its own thread and runtime, so that load on the workers
//! cannot delay it.

pub(crate) mod connection;
pub(crate) mod housekeeping;
pub(crate) mod listener;
mod standin;
pub mod tls;
mod transport;
mod unsent;
pub(crate) mod worker;
