//! Generates load: which keys, which commands, on what schedule.
//!
//! ```text
//! Distribution → key number → KeyFormat ┐
//! ValuePool ────────────────────────────┼→ Generator (a Workload) → Engine → sockets
//! Mix of operations ────────────────────┘
//!
//! Distribution → Item → Database → open_loop::Clients → sockets
//! ```
//!
//! The engine measures what a command costs, and skips the replies. The open loop is an application: it checks each
//! reply, and writes after a miss.

pub mod database;
pub mod distribution;
pub mod engine;
pub mod generator;
pub mod keys;
pub mod open_loop;
pub mod operation;
pub mod outcome;
pub mod prepare;
pub mod schedule;
#[cfg(test)]
mod tests;
pub mod values;

use std::sync::Arc;

/// Produces requests, one at a time.
pub trait Workload {
    /// Appends one operation to `out`: a request, or all requests of a transaction.
    fn encode(&mut self, out: &mut Vec<u8>);

    /// The number of requests that the last call of `encode` appended. A transaction consists of several.
    fn last_request_count(&self) -> u64 {
        1
    }

    /// Returns the long value that `encode` left out at the end of its last request, if any. The caller must send it
    /// after the encoded bytes. The value is shared, because copying it for every request would make the generator the
    /// bottleneck.
    fn take_shared_body(&mut self) -> Option<Arc<[u8]>> {
        None
    }
}
